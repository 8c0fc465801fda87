//! Puts limits of data in force (R-DATA), allocates for them, and says what is kept.
use ordain_types::{OrderNo, mutate};
use ordain_wire::snapshot::CELL;
use ordain_wire::transaction::LONG_TRANSACTION_MAX;

use super::limits::{DataLimits, holds_long_data, smallest};
use super::ring::cells_of;
use crate::limits::Limits;
use crate::state::Ledger;
use ordain_types::Mutation;

impl Ledger {
    /// Allocates the memory for data and backlogs within `limits`, unless the ledger has as much. Without this, it is
    /// allocated when an entry needs it.
    pub fn reserve_data(&mut self, limits: DataLimits) {
        if !self.records.reserve_data(limits.retain_data) {
            // A ring that holds data cannot grow in place.
            self.move_into(self.capacity, Some(limits));
        }
        self.data.backlogs.reserve(limits.backlog);
        self.data.cursors.reserve();
        if holds_long_data(limits.retain_data) {
            self.data.joins.reserve();
            self.encoded.reserve_exact(LONG_TRANSACTION_MAX - self.encoded.len());
            self.encoded.resize(LONG_TRANSACTION_MAX, 0);
        }
    }

    /// Removes a rule of the ledger, in tests.
    #[must_use]
    pub const fn with_mutation(mut self, mutation: Mutation) -> Self {
        self.data.backlogs.mutation = mutation;
        self.sessions.mutation = mutation;
        self.services.mutation = mutation;
        self
    }

    /// What [`Ledger::reserve_data`] has allocated for.
    #[must_use]
    pub fn data_capacity(&self) -> Option<DataLimits> {
        let retain_data = self.records.data_capacity();
        (retain_data > 0).then(|| DataLimits::new(retain_data, self.data.backlogs.capacity()))
    }

    /// The limits in force; `None` until data is in force.
    #[must_use]
    pub const fn data_limits(&self) -> Option<DataLimits> {
        self.data.limits
    }

    /// The limits in force, if they come from the servers' offers. An archive has no offers, so a restore that replays
    /// the first data from one uses the least limits, which say nothing about any server's memory.
    #[must_use]
    pub fn agreed_data_limits(&self) -> Option<DataLimits> {
        self.data.limits.filter(|_| self.data.offers.iter().any(Option::is_some))
    }

    /// Bytes that the data of the retained records takes of `retain_data`. May still count some that has just expired.
    #[must_use]
    pub const fn data_retained(&self) -> usize {
        self.records.data_retained()
    }

    /// How many eighths of retention the records after this number fill, by the limit that they are nearest to.
    #[must_use]
    pub fn eighths_after(&self, order: OrderNo) -> usize {
        self.records.eighths_after(order)
    }

    /// The oldest record that would stay if the servers were configured with these limits.
    #[must_use]
    pub fn retained_under(&self, limits: &Limits, offer: DataLimits) -> OrderNo {
        let data = self.at_least_for_long_data(offer);
        let mut first = self.last_order().next();
        let mut parts = 0;
        let mut bytes = 0;
        // Take in records from the newest backwards, until one more would exceed a limit.
        for entries in 1.. {
            let Some(record) = self.record(OrderNo::new(first.get() - 1)) else { break };
            parts += usize::from(record.total());
            // Only a record with data has a sender, and takes cells of the ring.
            if record.sender().is_some() {
                bytes += cells_of(record.data().len()) * CELL;
            }
            if entries > limits.retain_entries || parts > limits.retain_parts || bytes > data.retain_data {
                break;
            }
            first = record.order();
        }
        first
    }

    /// Brings [`Ledger::data_retained`] up to date. Changes no outcome.
    pub fn expire_data(&mut self) {
        self.records.expire_data();
    }

    /// The quotas of all registered participants together, in bytes. Vote sequences do not count.
    #[must_use]
    pub fn quotas(&self) -> u64 {
        self.data.pool_of(None).quotas * CELL as u64
    }

    /// Whether the limit in force allows more data than the ring holds.
    #[inline]
    #[must_use]
    pub fn may_grow_for_data(&self) -> bool {
        self.data.limits.is_none_or(|limits| limits.retain_data > self.records.data_capacity())
    }

    /// What to [reserve](Ledger::reserve_data) before `len` bytes of data are added, if anything.
    #[inline]
    pub(crate) fn room_for_data(&self, len: usize) -> Option<DataLimits> {
        let is_full = || self.data_retained() + cells_of(len) * CELL > self.records.data_capacity();
        // A ring that is not full may still be too small for long data, so then growth does not wait.
        let must_grow = self.may_grow_for_data() && (self.has_long_data() || is_full());
        must_grow.then(|| self.data.limits.unwrap_or(self.at_least_for_long_data(DataLimits::LEAST)))
    }

    /// R-FIT: the limits that are in force if the servers offer `limits`. Once long data is in force, they are raised
    /// to the least that it needs.
    pub(super) fn at_least_for_long_data(&self, limits: DataLimits) -> DataLimits {
        mutate!(RetainTooLittle in self.data.backlogs.mutation => return limits);
        if self.has_long_data() { limits.with(DataLimits::LEAST_WITH_LONG_DATA, usize::max) } else { limits }
    }

    /// Puts the smallest offers in force. That allocates nothing, since a journal may put a large offer in force
    /// for only a moment.
    #[cold]
    pub(crate) fn apply_offers(&mut self) {
        let limits = self.at_least_for_long_data(smallest(self.data.offers));
        self.counters.records_dropped += self.records.limit_data(limits.retain_data);
        self.data.limits = Some(limits);
    }
}
