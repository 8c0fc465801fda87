//! The settings of one server's core.
use super::mutations::Mutation;
use crate::flow;
use crate::protocol::failure_detector::timeout;
use crate::protocol::ledger::Limits;
use crate::types::{Instance, ServerId, Span};
use crate::wire::Features;
use crate::wire::frame::IdShare;
use crate::wire::peer::{SETTINGS_MAX, Terms};

/// The settings that a core is constructed with.
#[derive(Clone, Debug)]
pub struct Settings {
    /// This server's place.
    pub me: ServerId,
    /// How many places there are: 1, 3, 5 or 7.
    pub servers: usize,
    /// The random seed for incarnations and the instance. It must never repeat in production.
    pub seed: u64,
    /// Lays out the hash tables. It must be independent of `seed`, because clients see numbers that are drawn from that.
    pub table_seed: u64,
    /// Largest body of a datagram to a peer: the payload less envelope and tag.
    pub body_max: usize,
    /// The heartbeat interval: a server sends a header when it has sent nothing for this long.
    pub beat: Span,
    /// The timeouts of repair and relays, and the minimum and maximum of D. Includes omega: how long a missing frame
    /// may still be in transit.
    pub delays: timeout::Limits,
    /// How long an acknowledgement may wait to be sent along with a frame, under load.
    pub ack_delay: Span,
    /// Which peers get a second copy of a frame.
    pub redundancy: Redundancy,
    /// What is done about a server that keeps the order waiting.
    pub insurance: Insurance,
    /// Maximum number of provisional answers that await confirmation or correction; 0 disables them.
    pub provisional_max: usize,
    /// How far two clocks may be apart: added to D once.
    pub eps: Span,
    /// How far, beyond eps, time stamps may lie ahead of the others' clocks.
    pub max_ahead: Span,
    /// Minimum time between a change of configuration and the next admission.
    pub min_gap: Span,
    /// Maximum number of this server's requests in flight.
    pub inflight: usize,
    /// Bytes of frames held, all streams together.
    pub frames: usize,
    /// The ledger's sizes.
    pub limits: Limits,
    /// The share of participant ids that a principal may introduce through this server.
    pub id_share: IdShare,
    /// How long a participant must be idle before it may be forgotten; `None`: never.
    pub participant_ttl: Option<Span>,
    /// The settings of flow control.
    pub flow: flow::Settings,
    /// The features beyond wire version 1 that this server advertises.
    pub speaks: Features,
    /// The settings that this server sends to its peers.
    pub terms: Terms,
    /// For each setting in `terms`: the consequence if a peer has a different value.
    pub differ: [Differs; SETTINGS_MAX],
    /// The instance that an earlier incarnation recorded. If there is none, this server may take part in genesis.
    pub remembered: Instance,
    /// A rule removed, in tests.
    pub plant: Mutation,
}

/// The consequence if two servers have different values for a compared setting.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Differs {
    /// They form no cluster.
    #[default]
    Never,
    /// Each server uses its own value.
    Freely,
    /// The setting is the ledger limit at this index of [`Limits::words`]. The value in force applies.
    Limit(usize),
}

/// Which peers get a second copy of a frame from its sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Redundancy {
    /// None, and there are no relays: missing frames are only pulled. Meant for comparisons.
    Off,
    /// Peers that have not acknowledged the frame.
    Missing,
    /// All peers, as in the paper.
    Always,
}

/// What is done about a server that keeps the order waiting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Insurance {
    /// Nothing: all servers wait until it responds again.
    Off,
    /// It is suspected after this fixed time, regardless of measured delays.
    Fixed(Span),
    /// It is suspected after D, which is computed from measured delays.
    Measured,
}
