//! Joins the pages of an asker's long results, and requests those that are missing (R-OUTCOME).
//!
//! A *window* is a request for up to [`WINDOW_PAGES`] missing pages. The last piece of its last page ends it, and the
//! join then queues for the next. If that piece is lost, the question's timer ends the window. If no piece comes at
//! all, the question is repeated, and its answer restarts the join.
//! **Why a queue.** Thousands of long results at once would overflow the servers' rings and the socket's buffer.
//! **Limits**: [`WINDOWS_MAX`] windows at a time, and [`BYTES_MAX`] of partial results. Further results are ignored,
//! and their questions are repeated.
use std::collections::VecDeque;

use ordain_types::ServerId;
use ordain_wire::data::relay::Piece;

use super::id_map::IdMap;
use super::pages::{Label, PAGES_MAX};

const WINDOW_PAGES: usize = 16;
const WINDOWS_MAX: usize = 4;
pub(super) const BYTES_MAX: usize = 32 << 20;
/// After so many repeats without any piece, a join gives its memory to others.
const SILENT_REPEATS_MAX: u8 = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// It waits for the answer to its question.
    Asked,
    /// It waits for its turn.
    Queued,
    /// It waits for the window that ends with this page.
    Fetching(usize),
}

#[derive(Debug)]
struct Join {
    label: Label,
    bytes: Vec<u8>,
    /// For each page, a bit for each piece that has yet to come.
    missing: [u8; PAGES_MAX],
    phase: Phase,
    /// The server that brought the latest piece.
    server: ServerId,
    /// How often its question has fallen due since a piece came.
    silent_repeats: u8,
}

impl Join {
    fn new(label: Label, server: ServerId) -> Self {
        let mut missing = [0; PAGES_MAX];
        for (page, pieces) in missing.iter_mut().enumerate().take(label.pages()) {
            *pieces = (1 << Piece::count(label.range(page).len())) - 1;
        }
        Self { label, bytes: vec![0; label.len()], missing, phase: Phase::Asked, server, silent_repeats: 0 }
    }

    fn missing_pages(&self) -> impl Iterator<Item = usize> {
        (0..PAGES_MAX).filter(|page| self.missing[*page] != 0)
    }

    /// Whether this piece is the last of those that the join waits for.
    fn is_ended_by(&self, page: usize, piece: &Piece<'_>) -> bool {
        let last_page = match self.phase {
            Phase::Asked => self.label.last_eager_page(),
            Phase::Fetching(last_page) => last_page,
            Phase::Queued => return false,
        };
        page == last_page && usize::from(piece.index) + 1 == Piece::count(piece.total.into())
    }
}

/// The pages to request for a question.
pub(super) struct Window {
    pub(super) question: u32,
    pub(super) server: ServerId,
    pub(super) pages: Vec<usize>,
}

/// The partial results, by question.
#[derive(Debug, Default)]
pub(super) struct Joins {
    all: IdMap<u32, Join>,
    /// Exactly the questions whose joins are `Queued`.
    queue: VecDeque<u32>,
    /// How many joins are `Fetching`.
    windows: usize,
    bytes: usize,
}

impl Joins {
    /// Takes a piece of a page, and returns the result if that is now whole.
    pub(super) fn add(&mut self, question: u32, from: ServerId, page: usize, piece: &Piece<'_>) -> Option<Vec<u8>> {
        let label = Label::read(page, piece)?;
        // Another replica's result takes over only if the replica that sent the earlier pieces may have gone.
        if self.all.get(&question).is_some_and(|join| join.label != label && join.silent_repeats > 1) {
            self.remove(question);
        }
        if !self.all.contains_key(&question) && self.bytes + label.len() <= BYTES_MAX {
            self.bytes += label.len();
            self.all.insert(question, Join::new(label, from));
        }
        let join = self.all.get_mut(&question).filter(|join| join.label == label)?;
        let start = label.range(page).start + usize::from(piece.index) * Piece::LEN;
        join.bytes[start..][..piece.bytes.len()].copy_from_slice(piece.bytes);
        join.missing[page] &= !(1 << piece.index);
        join.server = from;
        join.silent_repeats = 0;
        if join.missing_pages().next().is_none() {
            return self.remove(question);
        }
        if join.is_ended_by(page, piece) {
            self.set_phase(question, Phase::Queued);
        }
        None
    }

    /// Notes that a question has fallen due. Returns whether it must be repeated, as it need not while pages come.
    pub(super) fn needs_repeat(&mut self, question: u32) -> bool {
        let Some(join) = self.all.get_mut(&question) else { return true };
        join.silent_repeats += 1;
        match join.silent_repeats {
            // The end of its window may have been lost.
            1 => {
                if join.phase != Phase::Queued {
                    self.set_phase(question, Phase::Queued);
                }
                return false;
            }
            // A silent participant must not hold up the results of others.
            ..=SILENT_REPEATS_MAX => self.set_phase(question, Phase::Asked),
            _ => drop(self.remove(question)),
        }
        true
    }

    /// Whether [`Joins::next_window`] has one.
    pub(super) fn has_window(&self) -> bool {
        !self.queue.is_empty() && self.windows < WINDOWS_MAX
    }

    pub(super) fn next_window(&mut self) -> Option<Window> {
        let question = *self.queue.front().filter(|_| self.has_window())?;
        let join = &self.all[&question];
        let pages: Vec<_> = join.missing_pages().take(WINDOW_PAGES).collect();
        let server = join.server;
        let last_page = *pages.last().expect("a whole result has no join");
        self.set_phase(question, Phase::Fetching(last_page));
        Some(Window { question, server, pages })
    }

    /// Forgets a question's join, and returns its bytes.
    pub(super) fn remove(&mut self, question: u32) -> Option<Vec<u8>> {
        if self.all.is_empty() {
            return None;
        }
        self.set_phase(question, Phase::Asked);
        let join = self.all.remove(&question)?;
        self.bytes -= join.bytes.len();
        Some(join.bytes)
    }

    /// The only place that changes a phase, so that the queue and the number of windows follow.
    fn set_phase(&mut self, question: u32, phase: Phase) {
        let Some(join) = self.all.get_mut(&question) else { return };
        let before = std::mem::replace(&mut join.phase, phase);
        match before {
            Phase::Asked => {}
            Phase::Queued => {
                let index = self.queue.iter().position(|queued| *queued == question);
                self.queue.remove(index.expect("a queued join is in the queue"));
            }
            Phase::Fetching(_) => self.windows -= 1,
        }
        match phase {
            Phase::Asked => {}
            // A join that has had a window goes first, which frees its memory soonest.
            Phase::Queued if matches!(before, Phase::Fetching(_)) => self.queue.push_front(question),
            Phase::Queued => self.queue.push_back(question),
            Phase::Fetching(_) => self.windows += 1,
        }
    }
}
