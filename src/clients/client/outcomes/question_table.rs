//! Keeps a client's questions until their results are collected: each by its id, the open ones by when they are due,
//! and the ended ones in the order of their ends. Once it has grown, it allocates nothing.
//!
//! **Why the queues keep outdated ids.** Most questions end long before their timers, and to find one in the middle of
//! a queue would cost more than to skip it later.
//! **Invariants.** An open question has one timer. The first id of each queue is never outdated.
//! **Limits**: a queue has at most twice as many ids as there are questions, and [`SLACK`] more.
use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};

use ordain_types::LocalTime;

use super::pieces::Answer;
use super::ring::Ring;

const SLACK: usize = 64;

#[derive(Debug)]
enum State<Q> {
    Open(Q),
    Ended(Answer),
}

/// `Q` is what is known of a question while it is open.
#[derive(Debug)]
pub(crate) struct QuestionTable<Q> {
    all: Ring<State<Q>>,
    open_count: usize,
    timers: BinaryHeap<Reverse<(LocalTime, u32)>>,
    ended: VecDeque<u32>,
}

impl<Q> Default for QuestionTable<Q> {
    fn default() -> Self {
        Self { all: Ring::default(), open_count: 0, timers: BinaryHeap::new(), ended: VecDeque::new() }
    }
}

impl<Q> QuestionTable<Q> {
    /// The number of open questions and uncollected results.
    pub(super) const fn len(&self) -> usize {
        self.all.len()
    }

    pub(super) const fn open_count(&self) -> usize {
        self.open_count
    }

    /// Adds an open question, and returns its id, which is never 0.
    pub(super) fn add(&mut self, question: Q, due: LocalTime) -> u32 {
        let id = self.all.insert(State::Open(question));
        self.open_count += 1;
        self.timers.push(Reverse((due, id)));
        id
    }

    /// Adds a question whose result is known already, and returns its id.
    pub(super) fn add_ended(&mut self, answer: Answer) -> u32 {
        let id = self.all.insert(State::Ended(answer));
        self.ended.push_back(id);
        id
    }

    pub(super) fn open(&mut self, id: u32) -> Option<&mut Q> {
        match self.all.get_mut(id)? {
            State::Open(question) => Some(question),
            State::Ended(_) => None,
        }
    }

    /// When the next open question is due, and its id.
    pub(super) fn next_due(&self) -> Option<(LocalTime, u32)> {
        self.timers.peek().map(|Reverse(timer)| *timer)
    }

    /// Sets a later time for the question that is due next.
    pub(super) fn postpone_next(&mut self, due: LocalTime) {
        if let Some(Reverse((_, id))) = self.timers.pop() {
            self.timers.push(Reverse((due, id)));
        }
        self.drop_outdated_timers();
    }

    /// Ends a question, if it is open.
    pub(super) fn end(&mut self, id: u32, answer: Answer) {
        if let Some(state @ State::Open(_)) = self.all.get_mut(id) {
            *state = State::Ended(answer);
            self.open_count -= 1;
            self.ended.push_back(id);
            self.drop_outdated_timers();
        }
    }

    pub(crate) fn has_result(&self, id: u32) -> bool {
        matches!(self.all.get(id), Some(State::Ended(_)))
    }

    /// The questions that have a result, in the order of their ends.
    pub(crate) fn with_results(&self) -> impl Iterator<Item = u32> {
        self.ended.iter().copied().filter(|id| self.has_result(*id))
    }

    /// Takes the result of a question, if it has one.
    pub(crate) fn collect(&mut self, id: u32) -> Option<Answer> {
        if self.has_result(id) { self.remove(id) } else { None }
    }

    /// Takes the oldest result.
    pub(crate) fn collect_next(&mut self) -> Option<(u32, Answer)> {
        let id = *self.ended.front()?;
        Some((id, self.remove(id)?))
    }

    /// Forgets a question, and returns its result if it had one.
    pub(super) fn remove(&mut self, id: u32) -> Option<Answer> {
        match self.all.remove(id)? {
            State::Open(_) => {
                self.open_count -= 1;
                self.drop_outdated_timers();
                None
            }
            State::Ended(answer) => {
                self.drop_outdated_ends();
                Some(answer)
            }
        }
    }

    fn drop_outdated_timers(&mut self) {
        let is_open = |Reverse((_, id)): &Reverse<(LocalTime, u32)>| matches!(self.all.get(*id), Some(State::Open(_)));
        if self.timers.len() > 2 * self.open_count + SLACK {
            self.timers.retain(is_open);
        }
        while self.timers.peek().is_some_and(|timer| !is_open(timer)) {
            self.timers.pop();
        }
    }

    fn drop_outdated_ends(&mut self) {
        let is_uncollected = |id: &u32| self.all.get(*id).is_some();
        if self.ended.len() > 2 * self.all.len() + SLACK {
            self.ended.retain(is_uncollected);
        }
        while self.ended.front().is_some_and(|id| !is_uncollected(id)) {
            self.ended.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ordain_session::shared::outcome_error::OutcomeError;

    #[test]
    fn the_queues_stay_short_behind_questions_that_stay() {
        let mut table = QuestionTable::default();
        let open = table.add((), LocalTime::new(1));
        let uncollected = table.add_ended(OutcomeError::Timeout.into());
        for due in 2..1_000 {
            let id = table.add((), LocalTime::new(due));
            assert!(table.collect(id).is_none());
            table.end(id, OutcomeError::Lost.into());
            assert!(table.with_results().eq([uncollected, id]));
            assert!(table.collect(id).is_some());
            assert!(table.timers.len().max(table.ended.len()) <= 2 * table.len() + SLACK);
        }
        table.postpone_next(LocalTime::new(5_000));
        assert_eq!(table.next_due(), Some((LocalTime::new(5_000), open)));
        assert!(table.remove(open).is_none());
        assert_eq!(table.collect_next().map(|(id, _)| id), Some(uncollected));
        assert_eq!((table.len(), table.open_count(), table.next_due()), (0, 0, None));
    }
}
