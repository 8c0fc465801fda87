//! Answers a lookup with a chunk of transactions.
//!
//! **A participant's sequence.** Each file's index has the participant's offsets, so only its own transactions are
//! read. The right file is found by walking back from the newest, because a sequence that has begun again has its
//! numbers twice. Hints let a reader that goes on skip that walk.
//! **Limits**: a slice looks into [`SLICE_FILES`] files; [`HINTS`] hints.

use std::collections::VecDeque;
use std::ops::Range;

use ordain_types::{NodeId, OrderNo, TxId};
use ordain_wire::records::Lookup;
use ordain_wire::transaction::{TRANSACTION_HEAD_LEN, TransactionView};

use super::Store;
use crate::files::{Fault, Files};
use crate::jobs::{Chunk, Found};

const SLICE_FILES: usize = 32;
const HINTS: usize = 256;

/// How far a read has come.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Walk {
    /// The feed that it began in.
    feed: u64,
    /// The next file is the one at or beyond this order number.
    at: u64,
    is_forward: bool,
    /// Walking back: the oldest sequence number so far, and the first order number of its file.
    later: Option<(u64, u64)>,
    found: Found,
}

/// Sequence numbers that were read lately, with their order numbers.
#[derive(Debug, Default)]
pub(super) struct Hints(VecDeque<(NodeId, u64, u64)>);

impl Hints {
    pub(super) fn forget(&mut self, id: NodeId) {
        self.0.retain(|(of, ..)| *of != id);
    }

    fn nearest(&self, id: NodeId, seq: u64) -> Option<(u64, u64)> {
        let own = self.0.iter().filter(|(of, ..)| *of == id);
        own.map(|(_, seq, order)| (*seq, *order)).min_by_key(|(known, _)| known.abs_diff(seq))
    }

    fn note(&mut self, id: NodeId, read: Range<u64>, order: u64) {
        self.0.retain(|(of, seq, _)| *of != id || !read.contains(&(seq + 1)));
        self.0.truncate(HINTS - 1);
        self.0.push_front((id, read.end - 1, order));
    }
}

/// Adds a transaction to a chunk, unless that is full or the ledger has not come as far.
fn take(chunk: &mut Chunk, found: &mut Found, bytes: &[u8], it: &TransactionView<'_>) -> bool {
    let is_taken = it.order <= found.through && chunk.has_room();
    if is_taken {
        chunk.bytes.extend_from_slice(bytes);
        found.next += 1;
    }
    is_taken
}

impl<F: Files> Store<F> {
    /// The places of the files that may be read.
    fn readable(&self) -> Range<usize> {
        let end = self.held.used.partition_point(|it| it.name.first <= self.held.fed);
        if self.held.is_trusted { 0..end } else { self.place_of(self.held.from).min(end)..end }
    }

    /// Returns whether the read is done.
    pub(super) fn read_slice(&mut self, chunk: &mut Chunk) -> Result<bool, Fault> {
        let mut walk = chunk.walk.take().unwrap_or_else(|| self.begin_walk(chunk));
        (walk.found.through, walk.found.gaps) = (OrderNo::new(self.held.fed), self.held.round.gaps);
        (walk.found.is_full, walk.found.keep_from) = (self.held.is_full, self.view.keep_from);
        // Until the ledger has passed something on, or a round has ended, nothing shows whose history the files are.
        let is_checked = self.held.is_trusted || (self.held.fed > 0 && !self.held.is_full);
        // A peer would take that for a lack.
        let is_hidden = |order: OrderNo| self.place_of(order.get()) < self.readable().start;
        let is_hidden = matches!(chunk.ask.lookup, Lookup::Order(order) if is_hidden(order));
        if walk.feed != self.status.feed || !is_checked || is_hidden {
            chunk.found = None;
            return Ok(true);
        }
        let is_done = match chunk.ask.lookup {
            Lookup::Order(_) => self.read_order(chunk, &mut walk.found).map(|()| true)?,
            Lookup::Participant(id, _) if walk.is_forward => self.read_sequence(id, chunk, &mut walk)?,
            Lookup::Participant(id, _) => self.walk_back(id, chunk, &mut walk)?,
            Lookup::Tx(tx) => self.find(tx, chunk, &mut walk)?,
        };
        (chunk.found, chunk.walk) = (Some(walk.found), (!is_done).then_some(walk));
        Ok(is_done)
    }

    fn begin_walk(&self, chunk: &mut Chunk) -> Walk {
        chunk.bytes.clear();
        let (number, start) = match chunk.ask.lookup {
            Lookup::Order(order) => (order.get(), None),
            Lookup::Participant(id, seq) => {
                (seq.get(), self.held.hints.nearest(id, seq.get()).map(|(known, order)| (order, known <= seq.get())))
            }
            Lookup::Tx(_) => (0, chunk.ask.after.map(|after| (after.get().saturating_add(1), true))),
        };
        let (at, is_forward) = start.unwrap_or((u64::MAX, false));
        let found = Found { from: number, next: number, is_whole: true, ..Found::default() };
        Walk { feed: self.status.feed, at, is_forward, later: None, found }
    }

    /// The place of the file that a walk looks into next, and whether a hole lies before that.
    fn next_file(&self, walk: &Walk) -> Option<(usize, bool)> {
        let (readable, used) = (self.readable(), &self.held.used);
        if walk.is_forward {
            let at = Some(self.place_of(walk.at).max(readable.start)).filter(|at| *at < readable.end)?;
            return Some((at, used[at].name.first > walk.at));
        }
        let at = used.partition_point(|it| it.name.first <= walk.at).min(readable.end).checked_sub(1)?;
        (at >= readable.start).then(|| (at, used[at].last < walk.at.min(self.held.fed)))
    }

    fn pass(&self, at: usize, walk: &mut Walk) {
        let entry = &self.held.used[at];
        walk.at = if walk.is_forward { entry.last + 1 } else { entry.name.first - 1 };
    }

    fn read_order(&mut self, chunk: &mut Chunk, found: &mut Found) -> Result<(), Fault> {
        let readable = self.readable();
        let at = self.place_of(found.from).max(readable.start);
        if at < readable.end {
            found.from = found.from.max(self.held.used[at].name.first);
            found.next = found.from;
            let (mut segment, buf) = self.segment(at)?;
            segment.by_order((found.from, chunk.ask.bytes), buf, &mut |bytes, it| take(chunk, found, bytes, it))?;
        }
        Ok(())
    }

    /// Looks for the file that has the wanted number, or else for the first that has a later one.
    fn walk_back(&mut self, id: NodeId, chunk: &Chunk, walk: &mut Walk) -> Result<bool, Fault> {
        for _ in 0..SLICE_FILES {
            let next = self.next_file(walk).filter(|(_, is_hole)| !(*is_hole && chunk.ask.stops_at_holes));
            let mut has_ended = next.is_none();
            if let Some((at, _)) = next {
                self.pass(at, walk);
                let Some(run) = self.segment(at)?.0.run(id)? else { continue };
                has_ended = run.end() <= walk.found.from || walk.later.is_some_and(|(seq, _)| run.end() > seq);
                if !has_ended {
                    walk.later = Some((run.first, self.held.used[at].name.first));
                    has_ended = run.first <= walk.found.from;
                }
            }
            if has_ended {
                let Some((_, at)) = walk.later else { return Ok(true) };
                (walk.at, walk.is_forward) = (at, true);
                return Ok(false);
            }
        }
        Ok(false)
    }

    fn read_sequence(&mut self, id: NodeId, chunk: &mut Chunk, walk: &mut Walk) -> Result<bool, Fault> {
        let mut last_order = None;
        let mut is_done = false;
        for _ in 0..SLICE_FILES {
            let Some((at, _)) = self.next_file(walk).filter(|_| !is_done) else {
                is_done = true;
                break;
            };
            self.pass(at, walk);
            let (found, (mut segment, buf)) = (&mut walk.found, self.segment(at)?);
            let Some(run) = segment.run(id)?.filter(|run| run.end() > found.next) else { continue };
            if run.first > found.next && chunk.bytes.is_empty() {
                (found.from, found.next) = (run.first, run.first);
            }
            if run.first <= found.next {
                let most = chunk.ask.bytes.saturating_sub(chunk.bytes.len()) / TRANSACTION_HEAD_LEN + 1;
                let offsets = segment.offsets(run, found.next, most)?;
                segment.at(&offsets, buf, &mut |bytes, it| {
                    let is_taken = take(chunk, found, bytes, it);
                    last_order = is_taken.then_some(it.order.get()).or(last_order);
                    is_taken
                })?;
            }
            is_done = found.next != run.end() || !chunk.has_room();
        }
        last_order.into_iter().for_each(|order| self.held.hints.note(id, walk.found.from..walk.found.next, order));
        Ok(is_done || !chunk.bytes.is_empty())
    }

    fn find(&mut self, tx: TxId, chunk: &mut Chunk, walk: &mut Walk) -> Result<bool, Fault> {
        let after = chunk.ask.after.unwrap_or_default();
        for _ in 0..SLICE_FILES {
            let Some((at, is_hole)) = self.next_file(walk) else {
                walk.found.is_whole &= walk.at > self.held.fed;
                return Ok(true);
            };
            self.pass(at, walk);
            walk.found.is_whole &= !is_hole;
            let (mut segment, buf) = self.segment(at)?;
            let offsets = segment.candidates(tx)?;
            segment.at(&offsets, buf, &mut |bytes, it| {
                let is_wanted = it.tx == tx && it.order > after && it.order <= walk.found.through;
                if is_wanted {
                    chunk.bytes.clear();
                    chunk.bytes.extend_from_slice(bytes);
                }
                !(is_wanted && walk.is_forward)
            })?;
            if !chunk.bytes.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
