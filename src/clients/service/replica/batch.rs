//! The calls that have run since the last commit, on assumptions about the decisions.
//!
//! **Invariant**: the store's open transaction has the effects of exactly those tried calls that say so.
use ordain_types::{LocalTime, Span};
use ordain_wire::data::voting::VerdictsRead;

use crate::store::{Store, StoreError};

/// What a replica has made of a call.
#[derive(Debug)]
pub(super) enum Said {
    /// It has a result. For a call to this service alone, that may be a decline.
    Yes {
        result: Result<Vec<u8>, String>,
        verdict: Option<Vec<u8>>,
        digest: u64,
    },
    No(String),
    /// The function lacks a verdict, or need not run because an earlier shard is expected to say no.
    Missing,
    Abandon(String),
    /// The call had failed already.
    Nothing,
}

#[derive(Debug)]
pub(super) struct Tried {
    pub(super) said: Said,
    pub(super) read: VerdictsRead,
    /// The later calls assume that this one succeeds.
    pub(super) is_kept: bool,
    pub(super) has_effects: bool,
    /// The store takes no further call before its commit.
    pub(super) is_last: bool,
    /// It has followed its decision, and so rests on no assumption.
    pub(super) was_decided: bool,
    pub(super) cost: Span,
}

impl Tried {
    /// A call that is assumed to fail.
    pub(super) const fn without_effects(said: Said, read: VerdictsRead) -> Self {
        Self { said, read, is_kept: false, has_effects: false, is_last: false, was_decided: false, cost: Span::new(0) }
    }

    pub(super) const fn lacks_verdict(&self) -> bool {
        matches!(self.said, Said::Missing) && self.read.givers != 0
    }

    const fn result_len(&self) -> usize {
        match &self.said {
            Said::Yes { result: Ok(result), .. } => result.len(),
            _ => 0,
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct OpenBatch {
    /// How many calls it is to have; 0 between two batches.
    pub(super) end: usize,
    /// It was ended early, and may not grow again.
    pub(super) is_cut: bool,
    pub(super) tried: Vec<Tried>,
    /// Sums over `tried`.
    pub(super) cost: Span,
    pub(super) result_bytes: usize,
    /// The time of the runs that were undone.
    pub(super) wasted: Span,
    /// When the function began for the last tried call, until its cost is known.
    pub(super) last_run_at: Option<LocalTime>,
    /// The index of the first undecided call that lacks a verdict.
    pub(super) first_lacking: Option<usize>,
    /// Since when it has neither run a call nor had one decided.
    pub(super) waiting_since: Option<LocalTime>,
    pub(super) is_store_open: bool,
    pub(super) is_store_wanted: bool,
    /// An error has ended the last run, which may have been neither kept nor undone.
    pub(super) is_amid_call: bool,
}

impl OpenBatch {
    pub(super) fn push(&mut self, tried: Tried) {
        if tried.lacks_verdict() {
            self.first_lacking.get_or_insert(self.tried.len());
        }
        self.cost = Span::new(self.cost.get() + tried.cost.get());
        self.result_bytes += tried.result_len();
        self.waiting_since = None;
        self.tried.push(tried);
    }

    /// Makes the batch end after so many calls, or earlier if it does already.
    pub(super) fn cut_at(&mut self, count: usize) {
        self.end = self.end.min(count);
        self.is_cut = true;
    }

    /// The time that the calls from this index on have taken.
    pub(super) fn cost_from(&self, index: usize) -> Span {
        Span::new(self.tried.iter().skip(index).map(|tried| tried.cost.get()).sum())
    }

    /// Undoes the calls from `index` on, and returns the first of them, unless the store has undone earlier ones too.
    pub(super) fn roll_back(&mut self, index: usize, store: &mut dyn Store) -> Result<Option<Tried>, StoreError> {
        let effects_in = |tried: &[Tried]| tried.iter().filter(|tried| tried.has_effects).count();
        let wanted = effects_in(&self.tried[..index]);
        let mut left = wanted;
        // An empty batch also gives up the store's transaction, and with it any locks.
        if self.is_store_open && (index == 0 || effects_in(&self.tried[index..]) > 0) {
            left = store.roll_back(wanted)?;
            self.is_store_open = left > 0;
        }
        if left > wanted {
            return Err(format!("`Store::roll_back` has left {left} calls, but was asked to leave {wanted}").into());
        }
        let mut with_effects = (0..index).filter(|index| self.tried[*index].has_effects);
        let first_undone = with_effects.nth(left).unwrap_or(index);
        Ok(self.truncate(first_undone).filter(|_| first_undone == index))
    }

    /// The store has by itself rolled back all but the first `left` calls with effects.
    pub(super) fn on_lost(&mut self, left: usize) {
        self.is_store_open = left > 0;
        self.is_amid_call = false;
        let mut with_effects = (0..self.tried.len()).filter(|index| self.tried[*index].has_effects);
        let last_left = left.checked_sub(1).and_then(|place| with_effects.nth(place));
        self.truncate(last_left.map_or(0, |index| index + 1));
    }

    /// Forgets the calls from `index` on, and returns the first of them.
    fn truncate(&mut self, index: usize) -> Option<Tried> {
        self.wasted = Span::new(self.wasted.get() + self.cost_from(index).get());
        let first = self.tried.drain(index..).next();
        self.cost = self.cost_from(0);
        self.result_bytes = self.tried.iter().map(Tried::result_len).sum();
        self.first_lacking = self.first_lacking.filter(|lacking| *lacking < index);
        self.last_run_at = None;
        first
    }
}
