//! Passes the numbered transactions to the archive's thread, in batches.
//!
//! **Why the ledger is the queue.** If no batch is free, the feed falls behind and later catches up from what is
//! retained. Only what has left retention by then becomes a hole, which peers fill.

use ordain_archive::{Batch, Exchange, Job, Link, Status};
use ordain_protocol::ledger::Ledger;
use ordain_types::{LocalTime, OrderNo, Span};
use ordain_wire::transaction::TRANSACTION_MAX;

use super::Buffers;

/// How many transactions it takes after a run of entries, and once more in a turn.
const AFTER_RUN: u64 = 128;
const IN_TURN: u64 = 1_024;
/// A batch that is not full is passed on after this time.
const GATHER: Span = Span::millis(10);

#[derive(Debug)]
pub(crate) struct Feed {
    pub(super) link: Link,
    /// The last is being filled.
    free: Vec<Batch>,
    /// The [`Status::feed`] that it follows; 0 while it is paused.
    id: u64,
    /// The next number to pass on.
    next: u64,
    /// No status has come that knows of this feed.
    exchanges_due: u8,
    flush_at: Option<LocalTime>,
    encoded: [u8; TRANSACTION_MAX],
}

impl Feed {
    pub(super) fn new(link: Link, buffers: Buffers) -> Box<Self> {
        let free = (0..buffers.count).map(|_| Batch::new(buffers.bytes)).collect();
        Box::new(Self {
            link,
            free,
            id: 0,
            next: u64::MAX,
            exchanges_due: 1,
            flush_at: None,
            encoded: [0; TRANSACTION_MAX],
        })
    }

    pub(super) fn pause(&mut self) {
        self.flush();
        (self.id, self.next, self.exchanges_due) = (0, u64::MAX, 1);
    }

    pub(super) fn follow_status(&mut self, status: &Status, ledger: &Ledger) {
        self.exchanges_due = self.exchanges_due.saturating_sub(1);
        if status.feed != self.id && status.health.is_readable() {
            self.flush();
            (self.id, self.next, self.exchanges_due) =
                (status.feed, status.resume.min(ledger.last_order()).get().max(1), 1);
        }
    }

    pub(super) const fn is_new(&self) -> bool {
        self.exchanges_due > 0
    }

    pub(super) const fn has_passed(&self, order: u64) -> bool {
        self.id != 0 && self.next > order + 1
    }

    pub(super) const fn is_ahead_of(&self, ledger: &Ledger) -> bool {
        self.id != 0 && self.next > ledger.last_order().get() + 1
    }

    /// Whether the disk is so slow that half of what is retained waits for it.
    pub(super) fn is_behind(&self, ledger: &Ledger) -> bool {
        let (first, last) = (ledger.retained_from().get(), ledger.last_order().get());
        first > 1 && self.next < first.midpoint(last) && self.free.is_empty()
    }

    #[inline]
    pub(crate) fn on_run(&mut self, ledger: &Ledger) {
        if self.next <= ledger.last_order().get() {
            self.take(ledger, AFTER_RUN);
        }
    }

    #[inline(never)]
    fn take(&mut self, ledger: &Ledger, most: u64) {
        if self.next < ledger.retained_from().get() {
            self.flush();
            self.next = ledger.retained_from().get();
        }
        for _ in 0..most {
            let (Some(record), Some(batch)) = (ledger.record(OrderNo::new(self.next)), self.free.last_mut()) else {
                return;
            };
            batch.push(record.encode(&mut self.encoded));
            self.next += 1;
            if !batch.has_room() {
                self.flush();
            }
        }
    }

    /// Returns when it is due again.
    pub(super) fn poll(&mut self, ledger: &Ledger, now: LocalTime) -> LocalTime {
        if self.id != 0 {
            self.take(ledger, IN_TURN);
        }
        if self.free.last().is_some_and(|batch| !batch.is_empty())
            && now >= *self.flush_at.get_or_insert(now.plus(GATHER))
        {
            self.flush();
        }
        let can_go_on = self.next <= ledger.last_order().get() && !self.free.is_empty();
        if can_go_on { LocalTime::default() } else { self.flush_at.unwrap_or(LocalTime::NEVER) }
    }

    pub(super) fn flush(&mut self) {
        if let Some(mut batch) = self.free.pop_if(|batch| !batch.is_empty()) {
            (batch.id, self.flush_at) = (self.id, None);
            self.link.send(Job::Append(batch));
        }
    }

    pub(super) fn exchange(&mut self, exchange: Box<Exchange>) {
        self.flush();
        self.link.send(Job::Exchange(exchange));
    }

    pub(super) fn take_back(&mut self, mut batch: Batch) {
        batch.clear();
        // Below the one that is being filled, so that few batches are in use, and stay in the processor's cache.
        self.free.insert(self.free.len().saturating_sub(1), batch);
    }

    pub(super) fn finish(mut self, ledger: &Ledger) -> Link {
        if self.id != 0 {
            self.take(ledger, u64::MAX);
        }
        self.flush();
        self.link
    }
}
