//! What the ledger keeps beyond places: the data of transactions, and the backlogs of registered participants.
//!
//! **In force** (R-DATA) from the first entry with data or the first command, for good. Until then the ledger, its
//! snapshots and its frames are those of an older build.
//! **Limits in force.** Each server offers its [`DataLimits`] in a command, and the smallest offers apply. So a limit
//! falls when one server is restarted with less, and rises when all offer more, at the same position at every server.
//! **Not here**: when a server appends a command (`requests::commands`).
//!
//! | file | holds |
//! |---|---|
//! | `ring` | the data of the retained records |
//! | `backlog` | the unacknowledged transactions of registered participants |
//! | `commands` | offers, and how participants are added, acknowledged and removed |
//! | `rows` | all of this in a snapshot |
use core::ops::RangeInclusive;

use self::backlog::Backlogs;
use super::state::Ledger;
use crate::protocol::replica::mutations::Mutation;
use crate::types::{NodeId, SERVERS_MAX};
use crate::wire::command::BacklogState;
use crate::wire::snapshot::CELL;

pub(super) mod backlog;
mod commands;
pub(super) mod ring;
pub(super) mod rows;
#[cfg(test)]
mod tests;

pub use crate::wire::command::{QUOTA_MIN, REGISTERED_MAX};
pub(crate) use commands::Command;

const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;

/// How many bytes a ledger keeps of data and of backlogs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DataLimits {
    /// The data of all retained records. At this limit, records are dropped before `retain_entries` is reached.
    pub retain_data: usize,
    /// The quotas of all registered participants together.
    pub backlog: usize,
}

impl DataLimits {
    /// The range of `retain_data`. A record finds its data by a cell number of 24 bits.
    pub const RETAIN_DATA: RangeInclusive<usize> = 4 * KIB..=896 * MIB;
    /// The range of `backlog`.
    pub const BACKLOG: RangeInclusive<usize> = QUOTA_MIN..=65_536 * MIB;
    /// The default.
    pub const DEFAULT: Self = Self::new(64 * MIB, 64 * MIB);
    /// For small machines.
    pub const LAPTOP: Self = Self::new(8 * MIB, 8 * MIB);
    /// What applies if data comes before any offer.
    const LEAST: Self = Self::new(0, 0);

    /// These limits, each moved into its range and rounded down to whole cells.
    #[must_use]
    pub const fn new(retain_data: usize, backlog: usize) -> Self {
        const fn within(bytes: usize, range: RangeInclusive<usize>) -> usize {
            let (least, most) = (*range.start(), *range.end());
            (if bytes < least {
                least
            } else if bytes > most {
                most
            } else {
                bytes
            }) / CELL
                * CELL
        }
        Self { retain_data: within(retain_data, Self::RETAIN_DATA), backlog: within(backlog, Self::BACKLOG) }
    }

    /// Bytes that one ledger allocates for them.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        ring::bytes(self.retain_data) + backlog::bytes(self.backlog)
    }

    /// Bytes that a server in a cluster of this size allocates for them. A spare ledger receives snapshots.
    #[must_use]
    pub const fn memory(&self, servers: usize) -> usize {
        self.bytes() * if servers > 1 { 2 } else { 1 }
    }

    /// The quota of a participant that is registered without one.
    #[must_use]
    pub fn default_quota(&self) -> usize {
        (self.backlog / 16 / CELL * CELL).max(QUOTA_MIN)
    }

    fn with(self, other: Self, choose: fn(usize, usize) -> usize) -> Self {
        Self { retain_data: choose(self.retain_data, other.retain_data), backlog: choose(self.backlog, other.backlog) }
    }

    const fn words(self) -> [u64; 2] {
        [self.retain_data as u64, self.backlog as u64]
    }

    fn from_words(words: [u64; 2]) -> Self {
        let [retain_data, backlog] = words.map(narrow);
        Self::new(retain_data, backlog)
    }
}

/// The smallest of the offers, or the least limits if there is none.
fn smallest(offers: [Option<DataLimits>; SERVERS_MAX]) -> DataLimits {
    offers.into_iter().flatten().reduce(|one, other| one.with(other, usize::min)).unwrap_or(DataLimits::LEAST)
}

fn narrow(count: u64) -> usize {
    usize::try_from(count).unwrap_or(usize::MAX)
}

/// The replicated state of this module, apart from the ring, which belongs to the records.
#[derive(Debug, Default)]
pub(super) struct DataState {
    /// `None` until data is in force.
    limits: Option<DataLimits>,
    offers: [Option<DataLimits>; SERVERS_MAX],
    /// The position of the last command that removed a participant.
    removed_at: u64,
    pub(super) backlogs: Backlogs,
}

impl DataState {
    pub(super) fn clear(&mut self) {
        (self.limits, self.offers, self.removed_at) = Default::default();
        self.backlogs.clear();
    }
}

impl Ledger {
    /// Allocates the memory for data and backlogs within `limits`, unless the ledger has as much. Without this, it is
    /// allocated when limits come into force.
    pub fn reserve_data(&mut self, limits: DataLimits) {
        if !self.records.reserve_data(limits.retain_data) {
            self.move_into(self.capacity, Some(limits));
        }
        self.data.backlogs.reserve(limits.backlog);
    }

    /// Removes a rule of the backlogs, in tests.
    pub(crate) const fn with_mutation(mut self, plant: Mutation) -> Self {
        self.data.backlogs.plant = plant;
        self
    }

    /// What [`Ledger::reserve_data`] has allocated for.
    pub(super) fn data_capacity(&self) -> Option<DataLimits> {
        let retain_data = self.records.data_capacity();
        (retain_data > 0).then(|| DataLimits::new(retain_data, self.data.backlogs.capacity()))
    }

    /// The limits in force; `None` until data is in force.
    #[must_use]
    pub const fn data_limits(&self) -> Option<DataLimits> {
        self.data.limits
    }

    /// Bytes that the data of the retained records takes of `retain_data`. May still count some that has just expired.
    #[must_use]
    pub const fn data_retained(&self) -> usize {
        self.records.data_retained()
    }

    /// Brings [`Ledger::data_retained`] up to date. Changes no outcome.
    pub(crate) fn expire_data(&mut self) {
        self.records.expire_data();
    }

    /// What is kept for a participant, if it is registered.
    #[must_use]
    pub fn backlog(&self, id: NodeId) -> Option<BacklogState> {
        self.data.backlogs.get(id).map(|backlog| self.data.backlogs.state(backlog))
    }

    /// All registered participants, by id.
    #[must_use]
    pub fn backlogs(&self) -> impl ExactSizeIterator<Item = BacklogState> + '_ {
        self.data.backlogs.all().iter().map(|backlog| self.data.backlogs.state(backlog))
    }

    /// The quotas of all registered participants together, in bytes.
    pub(crate) fn quotas(&self) -> u64 {
        self.data.backlogs.quotas() * CELL as u64
    }

    /// Puts the smallest offers in force.
    #[cold]
    pub(super) fn apply_offers(&mut self) {
        let limits = smallest(self.data.offers);
        self.reserve_data(limits);
        self.counters.records_dropped += self.records.limit_data(limits.retain_data);
        self.data.limits = Some(limits);
    }
}
