//! The settings of one server's core.
use super::{Differs, Insurance, Redundancy};
use crate::flow;
use crate::protocol::{bound, ledger::Limits, plant::Plant};
use crate::types::{Instance, ServerId, Span};
use crate::wire::Speaks;
use crate::wire::frame::IdShare;
use crate::wire::peer::{SETTINGS_MAX, Terms};

/// What a core is told at construction.
#[derive(Clone, Debug)]
pub struct Settings {
    /// This server's place.
    pub me: ServerId,
    /// How many places there are: 1, 3, 5 or 7.
    pub servers: usize,
    /// Randomness: incarnations and the instance are drawn from it. Never the same twice in production.
    pub seed: u64,
    /// Lays out the hash tables. It must be independent of `seed`, because clients see numbers that are drawn from that.
    pub table_seed: u64,
    /// Largest body of a datagram to a peer: the payload less envelope and tag.
    pub body_max: usize,
    /// A header when nothing else was sent for so long.
    pub beat: Span,
    /// Waits of repair and relays, and what D is at least and at most. Its omega is how long what is missing may still be on
    /// its way.
    pub delays: bound::Limits,
    /// How long an acknowledgement may wait for a frame to ride on, under load.
    pub ack_delay: Span,
    /// Who is sent a frame twice.
    pub redundancy: Redundancy,
    /// What is done about a server that keeps the order waiting.
    pub insurance: Insurance,
    /// Most provisional answers that are neither confirmed nor corrected; 0: none is given.
    pub provisional_max: usize,
    /// How far two clocks may be apart: added to D once.
    pub eps: Span,
    /// How far, beyond eps, time stamps may lie ahead of the others' clocks.
    pub max_ahead: Span,
    /// An admission waits so long after the last change of configuration.
    pub min_gap: Span,
    /// Most own requests under way.
    pub inflight: usize,
    /// Bytes of frames held, all streams together.
    pub frames: usize,
    /// The ledger's sizes.
    pub limits: Limits,
    /// The share of participant ids that a principal may introduce through this server.
    pub id_share: IdShare,
    /// How long a participant must be idle before it may be forgotten; `None`: never.
    pub participant_ttl: Option<Span>,
    /// How many requests are admitted, and whose.
    pub flow: flow::Settings,
    /// What this server says it speaks beyond wire version 1.
    pub speaks: Speaks,
    /// What this server is configured with, as far as others are told.
    pub terms: Terms,
    /// What follows if others are configured differently, for each of the terms' settings.
    pub differ: [Differs; SETTINGS_MAX],
    /// The instance this server belongs to by what an earlier life of it left; none: it may help to form one.
    pub remembered: Instance,
    /// A rule removed, in tests.
    pub plant: Plant,
}
