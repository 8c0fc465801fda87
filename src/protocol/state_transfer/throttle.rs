//! Slows clients down for a snapshot, only as far as it needs to succeed.
//!
//! **Why.** A copy fails if new records push out those that are still to be sent, or if the frames that follow the
//! snapshot outgrow the stores. So the order has an allowance of both, which grows with the copy's progress. Flow control
//! brakes while the order is past it, and no longer. Clients thus keep the rate at which the copy just succeeds.
//! **Limits**: only a copy that follows a failed one brakes, so a receiver that is merely slow costs the clients nothing.
//! **Not here**: what the brake does (`flow`).
use super::sender::Giving;
use crate::protocol::log::frame_ring::FRAME_BYTES_MIN;
use crate::protocol::replica::Replica;
use crate::protocol::replica::io::Now;

impl<W: Copy> Replica<W> {
    /// Runs whenever the snapshot that is being given makes progress.
    pub(crate) fn set_brake(&mut self, now: Now) {
        let may_brake = |giving: &&Giving| giving.is_again && self.slows_down_for(giving.to.server);
        let Some(giving) = self.state.sending.as_ref().filter(may_brake) else { return };
        if self.has_too_many_records(giving) || self.has_too_many_frames(giving) {
            self.flow.brake(now.local);
        } else {
            self.flow.release_brake();
        }
    }

    /// Records are kept for an eighth past retention, and each that is sent makes room for another. Half of both is
    /// allowed.
    fn has_too_many_records(&self, giving: &Giving) -> bool {
        let room = self.ledger.limits().retain_entries as u64 / 8 + giving.snapshot.records_before(giving.furthest);
        self.ledger.delivered().saturating_sub(giving.snapshot.delivered()) > room / 2
    }

    /// An eighth of a store is allowed at the start, and five eighths at the end. The rest is for catching up.
    fn has_too_many_frames(&self, giving: &Giving) -> bool {
        giving.streams.as_slice().iter().any(|then| {
            let Some(row) = self.streams.row_of(then.stream) else { return false };
            let store = &self.streams[row].store;
            let room = (store.size() / store.mean_len().unwrap_or(0).max(FRAME_BYTES_MIN)) as u64;
            let allowed = room / 8 + (room / 2).saturating_mul(giving.furthest) / giving.end();
            store.len().get().saturating_sub(then.next.get()) > allowed
        })
    }
}
