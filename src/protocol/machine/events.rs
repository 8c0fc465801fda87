//! The changes of state that a core reports for the log.
use super::{Apart, GaveUp, Waited};
use crate::types::{Epoch, Incarnation, Instance, ServerId, Span};
use crate::wire::change::Reason;
#[cfg(doc)]
use crate::{protocol::ledger::Limits, wire::peer::Terms};

/// One step from a configuration to a later one, as a server saw it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Step {
    /// What it was for; of several, what others had to wait for most.
    pub reason: Reason,
    /// How long the entry that had waited longest here had waited when it was entered; 0 if none waited.
    pub blocked: Span,
}

/// A change of state worth telling an operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// A server left in good order: its stream is closed at its full length.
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
        /// The life of the numbering.
        instance: Instance,
        /// What changed; `None`: it is this process's first.
        step: Option<Step>,
    },
    /// An instance lives in which this process has no place: it was restarted, and begins as a learner.
    NotNamed {
        /// The instance that lives.
        instance: Instance,
        /// The life that fills this server's place in it.
        standing: Incarnation,
    },
    /// This process could not go on from what it had: it begins anew, as another incarnation.
    GaveUp {
        /// What it lacked.
        why: GaveUp,
    },
    /// The memory of this server's instance is lost: no majority of members can be in touch any more.
    Lost {
        /// The instance.
        instance: Instance,
    },
    /// Another instance lives than the one this server belongs to.
    OtherInstance {
        /// The one it belongs to.
        remembered: Instance,
        /// The one that lives.
        living: Instance,
    },
    /// A peer without a configuration belongs to another instance than this server does: it helps to form none.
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
        /// The life that asked.
        incarnation: Incarnation,
        /// The process that has its place was heard meanwhile: there are two.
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
    /// All members offered another limit of the ledger: from this place of the order on it is in force.
    InForce {
        /// Which: its place in [`Limits::words`].
        limit: usize,
        /// The limit.
        value: u64,
    },
    /// This server has waited for another for longer than D; alone that changes nothing.
    Suspected {
        /// Which server.
        server: ServerId,
        /// For how long, if it has a stream.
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
    /// It was found that the path to a peer carries more or less than before.
    PathCarries {
        /// Which server.
        server: ServerId,
        /// The largest datagram that arrives there.
        bytes: usize,
        /// The largest that is configured.
        configured: usize,
    },
}
