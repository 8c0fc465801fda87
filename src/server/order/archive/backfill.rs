//! Archives the transactions of a backlog that have fallen into a hole of all archives, or came before their start.
//!
//! **Why.** A backlog is freed from its beginning. If no archive could get that, the backlog would stay full although
//! they all work: after they were full, or when they are first turned on.
//! **Limits**: one backlog at a time. Each run of consecutive numbers becomes a file, so a job has only [`RUNS`].

use ordain_archive::{Batch, Job, Link, Status};
use ordain_protocol::ledger::{Filling, Ledger};
use ordain_types::{NodeId, OrderNo, ParticipantSeq};
use ordain_wire::archive::Health;
use ordain_wire::records::Lookup;

use super::Buffers;

const RUNS: usize = 16;

/// A backlog in a report.
pub(super) fn code(of: Option<NodeId>) -> u64 {
    of.map_or(0, |id| u64::from(id.get()) + 1)
}

#[derive(Clone, Copy, Debug)]
struct Task {
    backlog: Filling,
    /// The archive's feed, and the number from which it had all.
    feed: u64,
    below: OrderNo,
    /// An archive that has seen so many entries does not delete what it gets.
    seen: u64,
    /// The next number of the sequence; `None` once all before `below` is passed on.
    next: Option<u64>,
}

impl Task {
    fn holds_for(&self, status: &Status) -> bool {
        self.feed == status.feed && status.from <= self.below
    }
}

#[derive(Debug, Default)]
pub(super) struct Backfill {
    /// `None` while the thread has it.
    batch: Option<Batch>,
    task: Option<Task>,
}

impl Backfill {
    pub(super) fn new(buffers: Buffers) -> Self {
        Self { batch: Some(Batch::new(buffers.bytes)), task: None }
    }

    pub(super) fn take_back(&mut self, mut batch: Batch) {
        self.task.take_if(|_| batch.id == 0);
        batch.clear();
        self.batch = Some(batch);
    }

    /// The backlog that is done, and its first order number; or zeros.
    pub(super) fn done(&self, status: &Status) -> (u64, OrderNo) {
        let done = self.task.filter(|it| it.next.is_none() && self.batch.is_some() && it.holds_for(status));
        done.map(|it| (code(it.backlog.of), it.backlog.first)).unwrap_or_default()
    }

    /// `stranded` is the first backlog whose beginning neither a majority of the archives has, nor this one.
    pub(super) fn poll(&mut self, stranded: Option<Filling>, status: &Status, ledger: &Ledger, link: &mut Link) {
        let is_unchanged = |it: &Task| (0..).map_while(|at| ledger.filling(at)).any(|now| now == Some(it.backlog));
        self.task.take_if(|it| !it.holds_for(status) || !is_unchanged(it));
        let is_free = status.health == Health::Working && status.wanted.is_none() && self.batch.is_some();
        if let Some(backlog) = stranded.filter(|_| is_free && self.task.is_none()) {
            let (feed, below, seen) = (status.feed, status.from, ledger.delivered());
            self.task = Some(Task { backlog, feed, below, seen, next: Some(backlog.seq) });
        }
        let Some(task) = self.task.as_mut().filter(|it| is_free && status.seen >= it.seen) else { return };
        let Some((next, mut batch)) = task.next.and_then(|next| Some((next, self.batch.take()?))) else { return };
        let of = |id| Lookup::Participant(id, ParticipantSeq::new(next));
        let (mut runs, mut last) = (0, 0);
        let page = ledger.read(task.backlog.of.map_or(Lookup::Order(OrderNo::new(next)), of), usize::MAX, |bytes| {
            let order = bytes.first_chunk().map_or(0, |order| u64::from_le_bytes(*order));
            runs += usize::from(std::mem::replace(&mut last, order) + 1 != order);
            let is_taken = order < task.below.get() && runs <= RUNS && batch.has_room();
            is_taken.then(|| batch.push(bytes)).is_some()
        });
        task.next = Some(page.next).filter(|_| page.more && last < task.below.get());
        batch.id = task.feed;
        link.send(Job::Backfill(batch));
    }
}
