//! Passes the numbered transactions to the archive's thread, in batches.
//!
//! **Why the ledger is the queue.** If no batch is free, the feed falls behind and later catches up from what is
//! retained. Only what has left retention by then becomes a hole, which peers fill.
//! **Why it begins before the first status.** After a crash of all servers no peer could fill a hole. What was in
//! flight is delivered before the server is a member, and the requests that have piled up come while the thread loads
//! its files.

use ordain_archive::{Batch, Exchange, Job, Link, Status};
use ordain_protocol::ledger::Ledger;
use ordain_protocol::restore::Roster;
use ordain_types::{LocalTime, OrderNo, Span};
use ordain_wire::transaction::TRANSACTION_MAX;

use super::buffers::Buffers;

/// How many transactions it takes after a run of entries, and once more in a turn.
const MAX_PER_RUN: u64 = 128;
const MAX_PER_TURN: u64 = 1_024;
/// A batch that is not full is passed on after this time.
const GATHER: Span = Span::millis(10);
/// No ledger reaches this number.
const PAUSED: u64 = u64::MAX;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The thread has had no view of this ledger, and would drop its batches. So they are withheld.
    Unannounced,
    /// No status has come that knows of this feed.
    Announced,
    Confirmed,
}

#[derive(Debug)]
pub(crate) struct Feed {
    pub(super) link: Link,
    /// The last is being filled.
    free: Vec<Batch>,
    /// Filled before the first view, the oldest first.
    withheld: Vec<Batch>,
    /// The [`Status::feed_id`] that it follows; 0 until a status has come.
    id: u64,
    /// The next number to pass on, or [`PAUSED`].
    next: u64,
    stage: Stage,
    flush_at: Option<LocalTime>,
    /// Memory for the list of cursors; `None` while the thread has it.
    roster: Option<Vec<u8>>,
    /// The [`Roster::revision`] that was passed on last.
    roster_revision: Option<u64>,
}

impl Feed {
    pub(super) fn new(link: Link, buffers: Buffers) -> Box<Self> {
        let free = (0..buffers.count).map(|_| Batch::new(buffers.bytes)).collect();
        Box::new(Self {
            link,
            free,
            withheld: Vec::with_capacity(buffers.count),
            id: 0,
            next: PAUSED,
            stage: Stage::Unannounced,
            flush_at: None,
            roster: Some(Vec::with_capacity(Roster::LEN_MAX)),
            roster_revision: None,
        })
    }

    /// Stops until `begin`, and drops the withheld batches, because the ledger may get another history.
    pub(super) fn pause(&mut self) {
        self.restart(0, PAUSED, Stage::Unannounced);
        self.roster_revision = None;
        while let Some(batch) = self.withheld.pop() {
            self.take_back(batch);
        }
    }

    pub(super) fn is_announced(&self) -> bool {
        self.stage != Stage::Unannounced
    }

    /// Begins with what the ledger retains, unless it has begun.
    pub(super) fn begin(&mut self, ledger: &Ledger) {
        if self.next == PAUSED {
            self.next = ledger.retained_from().get().max(1);
        }
        self.take(ledger, MAX_PER_TURN);
    }

    fn restart(&mut self, id: u64, next: u64, stage: Stage) {
        self.flush();
        self.id = id;
        self.next = next;
        self.stage = stage;
    }

    /// Takes a status of the archive. If that names another feed, appending begins again where the archive asks.
    pub(super) fn follow_status(&mut self, status: &Status, ledger: &Ledger) {
        self.stage = Stage::Confirmed;
        if status.feed_id != self.id && status.is_readable {
            // If the archive is ahead, it still gets one transaction to compare its files with.
            let next = status.resume.min(ledger.last_order()).get().max(1);
            self.restart(status.feed_id, next, Stage::Announced);
        }
    }

    pub(super) fn is_new(&self) -> bool {
        self.stage != Stage::Confirmed
    }

    /// Whether the archive has named this feed, and a transaction after `order` has been put into a batch.
    pub(super) const fn has_passed(&self, order: u64) -> bool {
        self.id != 0 && self.next > order + 1
    }

    pub(super) const fn has_caught_up(&self, ledger: &Ledger) -> bool {
        self.id != 0 && self.next > ledger.last_order().get()
    }

    /// Whether it has taken numbers that this ledger does not have, which shows that the ledger has gone back.
    pub(super) const fn is_ahead_of(&self, ledger: &Ledger) -> bool {
        self.next != PAUSED && self.next > ledger.last_order().get() + 1
    }

    /// Whether the disk is so slow that half of what is retained waits for it.
    pub(super) fn is_behind(&self, ledger: &Ledger) -> bool {
        let first = ledger.retained_from().get();
        let last = ledger.last_order().get();
        // A ledger that still begins at 1 has dropped nothing yet, so its length says nothing about the room that is
        // left.
        first > 1 && self.next < first.midpoint(last) && self.free.is_empty()
    }

    /// What percentage of retention waits for a free batch. At 100, the archive gets a hole.
    pub(super) fn percent_waiting(&self, ledger: &Ledger) -> usize {
        if !self.free.is_empty() || self.next == PAUSED {
            return 0;
        }
        ledger.eighths_after(OrderNo::new(self.next - 1)) * 100 / 8
    }

    #[inline]
    pub(crate) fn on_run(&mut self, ledger: &Ledger) {
        if self.next <= ledger.last_order().get() {
            self.take(ledger, MAX_PER_RUN);
        }
    }

    /// Copies up to `most` transactions from the ledger into batches, for as long as one is free. Long ones are
    /// limited to about the bytes that so many short ones can have.
    #[inline(never)]
    fn take(&mut self, ledger: &Ledger, most: u64) {
        if self.next < ledger.retained_from().get() {
            // A batch has consecutive numbers.
            self.flush();
            self.next = ledger.retained_from().get();
        }
        let mut bytes_left = most.saturating_mul(TRANSACTION_MAX as u64);
        for _ in 0..most {
            let Some(record) = ledger.record(OrderNo::new(self.next)) else { return };
            let Some(batch) = self.free.last_mut() else { return };
            batch.push_with(|room| record.encode(room).len());
            self.next += 1;
            if !batch.has_room() {
                bytes_left = bytes_left.saturating_sub(batch.len() as u64);
                self.flush();
                if bytes_left == 0 {
                    return;
                }
            }
        }
    }

    /// Takes new transactions, and passes on a batch that has waited for `GATHER`. Returns when it is due again.
    pub(super) fn poll(&mut self, ledger: &Ledger, now: LocalTime) -> LocalTime {
        // The thread would drop batches until `exchange` has sent it the first view of this ledger.
        if !self.is_announced() {
            return LocalTime::NEVER;
        }
        self.pass_roster(ledger);
        self.take(ledger, MAX_PER_TURN);
        // While the thread is busy, the few batches must not be used up half empty.
        let is_thread_loading = self.id == 0;
        let is_thread_busy = is_thread_loading || 2 * self.free.len() <= self.free.capacity();
        if is_thread_busy {
            self.flush_at = None;
        } else if self.current_batch().is_some_and(|batch| !batch.is_empty()) {
            let flush_at = *self.flush_at.get_or_insert(now.plus(GATHER));
            if now >= flush_at {
                self.flush();
            }
        }
        let can_go_on = self.next <= ledger.last_order().get() && !self.free.is_empty();
        if can_go_on { LocalTime::default() } else { self.flush_at.unwrap_or(LocalTime::NEVER) }
    }

    /// The batch that is being filled; `None` if no batch is free.
    #[inline(always)]
    fn current_batch(&self) -> Option<&Batch> {
        self.free.last()
    }

    /// Sends the list of cursors to the archive's thread, if it has changed.
    fn pass_roster(&mut self, ledger: &Ledger) {
        let revision = Some(Roster::revision(ledger));
        if self.roster_revision == revision {
            return;
        }
        // There is one buffer. While the thread has it, the change waits for a later call.
        let Some(mut memory) = self.roster.take() else { return };
        Roster::write(ledger, &mut memory);
        self.roster_revision = revision;
        self.link.send(Job::Roster(memory));
    }

    pub(super) fn take_back_roster(&mut self, memory: Vec<u8>) {
        self.roster = Some(memory);
    }

    pub(super) fn flush(&mut self) {
        if let Some(mut batch) = self.free.pop_if(|batch| !batch.is_empty()) {
            batch.id = self.id;
            self.flush_at = None;
            match self.stage {
                Stage::Unannounced => self.withheld.push(batch),
                Stage::Announced | Stage::Confirmed => self.link.send(Job::Append(batch)),
            }
        }
    }

    /// Sends `exchange`, which holds a view of the ledger, to the archive's thread. The first view goes before all
    /// batches, since the thread would drop them without it. A later one follows the batch that was being filled.
    pub(super) fn exchange(&mut self, exchange: Box<Exchange>, ledger: &Ledger) {
        if self.is_announced() {
            self.flush();
            self.link.send(Job::Exchange(exchange));
            return;
        }
        self.stage = Stage::Announced;
        self.link.send(Job::Exchange(exchange));
        // Now follows all that has waited for the first view: the list of cursors, the batches that are already filled,
        // and the transactions that are in no batch yet.
        self.pass_roster(ledger);
        for batch in self.withheld.drain(..) {
            self.link.send(Job::Append(batch));
        }
        self.begin(ledger);
    }

    pub(super) fn take_back(&mut self, mut batch: Batch) {
        batch.clear();
        // Below the one that is being filled, so that few batches are in use, and stay in the processor's cache.
        self.free.insert(self.free.len().saturating_sub(1), batch);
    }

    pub(super) fn finish(mut self, ledger: &Ledger) -> Link {
        if self.next != PAUSED {
            self.take(ledger, u64::MAX);
        }
        self.flush();
        self.link
    }
}

#[cfg(test)]
mod tests {
    use ordain_archive::{Memory, View};
    use ordain_protocol::ledger::Limits;
    use ordain_types::Instance;

    use super::*;
    use crate::order::queries::tests::entry;

    #[test]
    fn what_a_recovery_delivers_before_the_first_view_is_archived_unless_the_ledger_is_given_up() {
        for is_given_up in [false, true] {
            let buffers = Buffers { count: 8, bytes: 16 << 10 };
            let limits = ordain_archive::Limits { size: 1 << 30, age: None };
            let (link, mut worker) = ordain_archive::link(Memory::default(), limits, 1, buffers.jobs());
            let mut feed = Feed::new(link, buffers);
            let mut ledger = Ledger::new(Limits { retain_entries: 100, ..Limits::laptop() });
            feed.begin(&ledger);
            for number in 1..=500 {
                ledger.deliver_entry(&entry(number));
                feed.on_run(&ledger);
            }
            if is_given_up {
                feed.pause();
            }

            let view = View { instance: Instance::new(1), last: ledger.last_order(), syncs: true, ..View::default() };
            let mut status = Status::default();
            for _ in 0..2 {
                feed.exchange(Box::new(Exchange { view, ..Exchange::default() }), &ledger);
                while worker.step(&|| {}) {}
                while let Some(job) = feed.link.receive() {
                    if let Job::Exchange(exchange) = job {
                        status = exchange.status;
                    }
                }
            }
            assert_eq!(status.from.get(), if is_given_up { 401 } else { 1 });
            assert_eq!(status.synced.get(), 500);
        }
    }
}
