//! The changes of state that a core reports for the log.
use super::{Apart, SnapshotReason, Waited};
#[cfg(doc)]
use crate::protocol::ledger::Limits;
use crate::types::{Epoch, Incarnation, Instance, OrderNo, ServerId, Span};
use crate::wire::epoch_change::Reason;
#[cfg(doc)]
use crate::wire::peer::Terms;
use crate::wire::ping::Slow;

/// One step from a configuration to a later one, as a server saw it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Step {
    /// The reason for the change. If there are several, the one that delayed the other servers most.
    pub reason: Reason,
    /// How long the oldest waiting entry had waited here when the configuration was entered; 0 if none waited.
    pub blocked: Span,
}

/// A change of state worth telling an operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// A server shut down gracefully: its stream is closed at its full length.
    Left {
        /// Which server.
        server: ServerId,
        /// The configuration that goes on without it.
        epoch: Epoch,
    },
    /// A configuration was entered.
    Entered {
        /// The configuration's number.
        epoch: Epoch,
        /// The instance.
        instance: Instance,
        /// What changed; `None` for this process's first configuration.
        step: Option<Step>,
    },
    /// This process has no place in the running instance: it was restarted, and begins as a learner.
    NotNamed {
        /// The running instance.
        instance: Instance,
        /// The incarnation that fills this server's place in it.
        standing: Incarnation,
    },
    /// This process could not continue from its state. It discards the state and rejoins as a new incarnation.
    GaveUp {
        /// The reason.
        why: SnapshotReason,
    },
    /// This server is too far behind to pull what it lacks. It copies a snapshot, and keeps its state meanwhile.
    CatchesUp {
        /// The reason.
        why: SnapshotReason,
        /// From which server.
        source: ServerId,
    },
    /// That copy has failed, and will be tried again.
    CopyFailed {
        /// The reason.
        why: SnapshotReason,
    },
    /// That copy is installed.
    CaughtUp {
        /// The epoch reached.
        epoch: Epoch,
        /// The order number reached.
        order: OrderNo,
    },
    /// This server's instance is lost: its members can no longer form a majority.
    Lost {
        /// The instance.
        instance: Instance,
    },
    /// The running instance is not the one this server belongs to.
    OtherInstance {
        /// The one it belongs to.
        remembered: Instance,
        /// The running instance.
        living: Instance,
    },
    /// A peer without a configuration belongs to a different instance, so it takes no part in genesis.
    PeerRemembers {
        /// Which server.
        server: ServerId,
        /// Its instance.
        instance: Instance,
    },
    /// A peer's process is not the one in the configuration: it was restarted, and counts for nothing until admitted.
    PeerNotNamed {
        /// Which server.
        server: ServerId,
        /// The incarnation that asked.
        incarnation: Incarnation,
        /// The member at that place was also heard since, so two processes run as this server.
        is_second: bool,
    },
    /// A server is configured differently, and so kept out.
    SettingsDiffer {
        /// Which peer differs.
        server: ServerId,
        /// Which value: its place in [`Terms::settings`], or one of `SettingsMismatch`'s names.
        index: u8,
        /// This server's.
        mine: u64,
        /// The peer's.
        theirs: u64,
        /// Why it matters.
        why: Apart,
    },
    /// Participant ids ran short, and the ledger forgot idle ones.
    IdsForgotten {
        /// How many.
        count: u64,
    },
    /// A peer is kept out: its build does not know the quota of participant ids, which is in force.
    PeerTooOld {
        /// Which server.
        server: ServerId,
    },
    /// All members offered a new value for a ledger limit. It is in force from this position in the order.
    InForce {
        /// The limit's index in [`Limits::words`].
        limit: usize,
        /// The new value.
        value: u64,
    },
    /// This server has waited for another for longer than D; alone that changes nothing.
    Suspected {
        /// Which server.
        server: ServerId,
        /// How long this server has waited, if the suspect has a stream.
        waited: Option<Waited>,
    },
    /// A configuration closed a server's stream: it is not waited for any more.
    Closed {
        /// Whose.
        server: ServerId,
        /// By which configuration.
        epoch: Epoch,
        /// How long this server had waited for it, if it suspected it too.
        waited: Option<Waited>,
    },
    /// A slow server goes without a stream. It still votes.
    SetAside {
        /// Which server.
        server: ServerId,
        /// The current configuration.
        epoch: Epoch,
        /// Why it is slow.
        cause: Slow,
        /// How long its replies take, and those of the quickest peer; `None` if it is this server.
        responses: Option<[Span; 2]>,
    },
    /// A configuration opened a stream for a server whose stream had been closed.
    Opened {
        /// Whose.
        server: ServerId,
        /// By which configuration.
        epoch: Epoch,
    },
    /// A peer sent a frame or header that no server following the protocol sends.
    PeerDefect {
        /// Which server.
        server: ServerId,
    },
    /// The largest datagram size that reaches a peer has changed.
    PathCarries {
        /// Which server.
        server: ServerId,
        /// The largest datagram that arrives there.
        bytes: usize,
        /// The largest that is configured.
        configured: usize,
    },
}
