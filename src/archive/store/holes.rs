//! Decides what to fetch from the peers. A round passes over all holes once, from the newest to the oldest.
//!
//! **Why the newest first.** Backlogs wait for the newest transactions, and the oldest may not fit anyway.
//! **Limits**: one piece of at most [`PIECE_MAX`] numbers at a time. A round is repeated only if a peer did not answer,
//! or has got more.

use ordain_types::{LocalTime, Span};

use super::{PATCH, Store};
use crate::files::{Fault, Files};
use crate::jobs::{Gaps, Wanted};

const PIECE_MAX: u64 = 1 << 16;
const REPEAT_AFTER: Span = Span::secs(2);

#[derive(Debug, Default)]
pub(super) struct Round {
    /// The holes from this number on are done; `None` between rounds.
    below: Option<u64>,
    /// The current piece has brought something.
    pub(super) has_gained: bool,
    /// It has come up to this number. A fetch that begins again repeats some.
    pub(super) patched: u64,
    /// The piece before brought nothing, so the rest of its hole is tried at once.
    is_wide: bool,
    is_doubtful: bool,
    /// A peer has come, or has got older transactions, since the round began.
    has_news: bool,
    pub(super) gaps: Gaps,
    repeat_at: LocalTime,
}

impl<F: Files> Store<F> {
    /// There may be a new hole.
    pub(super) fn begin_round(&mut self) {
        self.held.round = Round { below: Some(u64::MAX), ..Round::default() };
        (self.held.hints, self.status.wanted) = Default::default();
    }

    pub(super) fn end_round(&mut self, is_doubtful: bool) {
        let gaps = if is_doubtful || self.held.round.is_doubtful { Gaps::Left } else { Gaps::Final };
        self.held.round = Round {
            gaps,
            has_news: self.held.round.has_news,
            repeat_at: self.view.now.plus(REPEAT_AFTER),
            ..Round::default()
        };
        (self.held.is_trusted, self.status.wanted) = (true, None);
    }

    pub(super) fn poll_round(&mut self, has_news: bool) -> Result<(), Fault> {
        let round = &mut self.held.round;
        round.has_news |= has_news;
        if let Some(wanted) = self.status.wanted {
            let Some((_, has_asked_all)) = self.view.fetched.filter(|(id, _)| *id == wanted.id) else { return Ok(()) };
            // A piece that begins right after a file has asked for that file's last number too.
            round.below = Some(wanted.first);
            (round.is_wide, round.is_doubtful) = (!round.has_gained, round.is_doubtful || !has_asked_all);
            self.status.wanted = None;
        } else if round.below.is_none()
            && (round.gaps == Gaps::Left && self.view.now >= round.repeat_at
                || round.gaps > Gaps::Filling && std::mem::take(&mut round.has_news))
        {
            round.below = Some(u64::MAX);
        }
        self.close_file(PATCH)?;
        let Some(below) = self.held.round.below else { return Ok(()) };
        let Some((at, first)) = self.hole_below(below) else {
            self.end_round(false);
            return Ok(());
        };
        // The oldest transactions are not worth the place of others, unless a cursor needs them.
        if at == 0 && !self.needs_older() && !self.fits(2)? {
            self.end_round(false);
            return Ok(());
        }
        let after = self.held.used[at];
        let last = after.name.first.min(below) - 1;
        let average = (after.size / (after.last + 1 - after.name.first)).max(1);
        let count = (self.file_size() / average * 7 / 8).clamp(1, PIECE_MAX);
        let is_whole = last - first < count || (self.held.round.is_wide && below < after.name.first);
        self.held.round.patched = 0;
        let first = if is_whole { first - u64::from(at > 0) } else { last + 1 - count };
        (self.held.round.has_gained, self.status.wanted) =
            (false, Some(Wanted { id: self.random.u64(..), first, last }));
        Ok(())
    }

    /// The newest hole with numbers before this one: the place of the file after it, and its first number.
    fn hole_below(&self, below: u64) -> Option<(usize, u64)> {
        let used = &self.held.used;
        let start = |at: usize| at.checked_sub(1).map_or(self.floor, |before| used[before].last) + 1;
        (0..used.len()).rev().map(|at| (at, start(at))).find(|(at, first)| *first < used[*at].name.first.min(below))
    }
}
