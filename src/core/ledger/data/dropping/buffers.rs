//! R-BUFFER: a backlog that the archives relieve is only a *buffer*, and gives its unused space to one that needs it.
//!
//! **Invariant**: the sum of the quotas never grows beyond `ledger.backlog`, and no buffer gives what it uses.
//! **Not here**: who may ask (`fitting` for long data, `changes` for a registration).

use ordain_types::NodeId;
use ordain_wire::command::{QUOTA_MIN, REGISTERED_MAX};
use ordain_wire::snapshot::CELL;
use ordain_wire::transaction::TRANSACTION_MAX;

use crate::data::backlog::{Backlog, cells_of};
use crate::data::limits::DataLimits;
use crate::data::state::DataState;
use crate::data::votes::Pool;
use crate::state::Ledger;

/// The bytes that a buffer keeps in a crowded pool.
pub(in crate::data) const BUFFER_MIN: usize = 4 << 10;
pub(in crate::data) const QUOTA_MIN_CELLS: u64 = (QUOTA_MIN / CELL) as u64;

const _: () = assert!(2 * cells_of(TRANSACTION_MAX) <= (BUFFER_MIN / CELL) as u64, "half of it takes any short data");
const _: () = assert!(2 * REGISTERED_MAX * BUFFER_MIN <= DataLimits::LAPTOP.backlog, "half stays for long data");

/// The cells that the buffer of the whole order gets, and keeps for itself when participants register. Every
/// transaction passes through it, so a small one would hold up all senders.
const fn share_of_order(limits: DataLimits) -> u64 {
    (limits.backlog / 32 / CELL) as u64
}

impl DataState {
    /// Whether a backlog's size is the ledger's to change, because it limits no sender and counts in `ledger.backlog`.
    pub(super) fn is_buffer(&self, backlog: &Backlog) -> bool {
        self.is_archived(backlog) && !self.is_reserved_for_votes(backlog.row.participant())
    }

    /// Whether a pool has so many backlogs that the smallest quotas alone could use up a small `ledger.backlog`.
    pub(in crate::data) const fn is_crowded(&self, pool: Pool) -> bool {
        self.rules.shares_buffers() && pool.backlogs >= REGISTERED_MAX / 4
    }

    /// The cells that a participant's buffer keeps when it gives space to another.
    pub(super) fn least_buffer(&self) -> u64 {
        if self.is_crowded(self.pool_of(None)) { (BUFFER_MIN / CELL) as u64 } else { QUOTA_MIN_CELLS }
    }

    /// What each buffer can give now, if it keeps the quota that `least_quota_of` says.
    pub(super) fn spares(
        &self,
        least_quota_of: impl Fn(&Backlog) -> u64,
    ) -> impl Iterator<Item = (u64, Option<NodeId>)> {
        self.backlogs.all().iter().filter(|backlog| self.is_buffer(backlog)).map(move |buffer| {
            let kept = least_quota_of(buffer).max(buffer.used());
            (buffer.row.quota.saturating_sub(kept), buffer.row.participant())
        })
    }

    /// The quota that each buffer keeps when `taker` registers, or raises its quota.
    fn least_beside(&self, taker: Option<NodeId>, limits: DataLimits) -> impl Fn(&Backlog) -> u64 + use<> {
        let least_buffer = self.least_buffer();
        move |buffer| match buffer.row.participant() {
            giver if giver == taker => buffer.row.quota,
            Some(_) => least_buffer,
            None => share_of_order(limits).max(QUOTA_MIN_CELLS),
        }
    }

    /// The cells that the other buffers can give to the backlog of `taker`.
    pub(in crate::data) fn spare_for(&self, taker: Option<NodeId>, limits: DataLimits) -> u64 {
        if !self.rules.shares_buffers() || self.is_reserved_for_votes(taker) {
            return 0;
        }
        self.spares(self.least_beside(taker, limits)).map(|(spare, _)| spare).sum()
    }

    /// The least that a new buffer of the whole order gets, in cells.
    pub(in crate::data) fn least_first_buffer_of_order(&self, limits: DataLimits) -> u64 {
        if !self.rules.shares_buffers() || !self.service.is_archiving {
            return 0;
        }
        let available =
            ((limits.backlog / CELL) as u64 + self.spare_for(None, limits)).saturating_sub(self.pool_of(None).quotas);
        share_of_order(limits).min(available)
    }
}

impl Ledger {
    /// The bytes that other backlogs would give up for a quota of this participant, or of the whole order.
    #[must_use]
    pub fn spare_quota_for(&self, participant: Option<NodeId>, limits: DataLimits) -> u64 {
        self.data.spare_for(participant, limits) * CELL as u64
    }

    /// Frees `cells` for the backlog of `taker`. The other buffers must have so many to spare.
    pub(in crate::data) fn shrink_buffers_for(&mut self, taker: Option<NodeId>, cells: u64) {
        let limits = self.data.limits.unwrap_or(DataLimits::LEAST);
        self.shrink_buffers(cells, self.data.least_beside(taker, limits));
    }

    /// Takes `cells` from the buffers, beginning with the one that has the most to spare.
    pub(super) fn shrink_buffers(&mut self, mut cells: u64, least_quota_of: impl Fn(&Backlog) -> u64) {
        while cells > 0 {
            let (spare, giver) = self.data.spares(&least_quota_of).max().unwrap_or_default();
            assert!(spare > 0, "the buffers have enough together");
            let given = spare.min(cells);
            let quota = self.data.backlogs.get(giver).expect("a giver has a backlog").row.quota;
            self.resize_buffer(giver, quota - given);
            cells -= given;
        }
    }

    pub(super) fn resize_buffer(&mut self, participant: Option<NodeId>, quota: u64) {
        let index = self.set_quota(participant, quota);
        // What the archives protect depends on the quota, so a command that frees the backlog is outdated (R-ARCHIVED).
        self.data.backlogs.row_mut(index).changed_at = self.delivered();
    }
}
