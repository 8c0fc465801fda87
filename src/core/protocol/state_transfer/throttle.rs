//! Slows clients down for a snapshot, only as far as it needs to succeed.
//!
//! **Why.** A transfer fails if new records push out those that are still to be sent, or if the frames that follow the
//! snapshot outgrow the stores. So the order has an allowance of both, which grows with the transfer's progress. Flow
//! control brakes while the order is past it, and no longer. Clients thus keep the rate at which the transfer just
//! succeeds.
//! **Why a busy order brakes first.** The brake cannot recall the requests in flight, and under heavy load those alone
//! would use up the first allowance.
//! **Not here**: what the brake does (`flow`).
use ordain_types::{OrderNo, Span};
use ordain_wire::snapshot::StreamRow;

use crate::ledger::{Ledger, Snapshot};
use crate::log::Streams;

/// The order is busy if it takes less than this to replace a sixteenth of the ledger's records.
const BUSY_WITHIN: Span = Span::millis(50);

/// Whether the order advances so fast that it would overtake a snapshot before the brake could act.
pub(crate) fn is_busy(ledger: &Ledger) -> bool {
    let last = ledger.last_order().get();
    let first = ledger.retained_from().get();
    // A ledger that has dropped nothing yet still has room.
    let recent = ledger.record(OrderNo::new(last - last.saturating_sub(first) / 16)).filter(|_| first > 1);
    recent.is_some_and(|record| ledger.time().since(record.ts()) < BUSY_WITHIN)
}

/// Whether the order has outrun a snapshot that is sent up to position `sent`, and may soon push out its records.
/// Records are kept for an eighth past retention, and each that is sent makes room for another. Allows half of both.
pub(crate) fn has_too_many_records(ledger: &Ledger, snapshot: &Snapshot, retained: u64, sent: u64) -> bool {
    let capacity = retained / 8 + snapshot.records_before(sent);
    ledger.delivered().saturating_sub(snapshot.delivered()) > capacity / 2
}

/// Whether any stream has grown by more frames since the snapshot than its progress, `sent` of `end`, allows.
/// An eighth of a store is allowed at the start, and five eighths at the `end`. The rest is for catching up.
pub(super) fn has_too_many_frames(streams: &Streams, in_snapshot: &[StreamRow], sent: u64, end: u64) -> bool {
    in_snapshot.iter().any(|at_snapshot| {
        let Some(row) = streams.row_of(at_snapshot.stream) else { return false };
        let store = &streams[row].store;
        let capacity = store.capacity_in_frames();
        let allowed = capacity / 8 + (capacity / 2).saturating_mul(sent) / end;
        store.len().get().saturating_sub(at_snapshot.next.get()) > allowed
    })
}
