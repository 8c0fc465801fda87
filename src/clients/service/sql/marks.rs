//! The savepoints that stay in a batch, so that it can be rolled back to one of its calls.
//!
//! Only a call to several shards gets one, since no other shard can fail a call to this one alone.
//!
//! **Limit.** Each slows the database a little, and holds a lock in PostgreSQL. So after the first [`DENSE_MAX`] they
//! are [`STRIDE`] calls apart, and a batch of 1,000 calls has fewer than 200.

const DENSE_MAX: usize = 64;
const STRIDE: usize = 8;

/// A savepoint, and what the dialect must know when it returns there.
pub(super) struct Mark<T> {
    /// How many calls were kept before it.
    pub(super) kept: usize,
    pub(super) state: T,
}

/// Nested savepoints, the outermost first.
#[derive(Default)]
pub(super) struct Marks<T>(Vec<Mark<T>>);

impl<T> Marks<T> {
    /// Whether a savepoint after `kept` calls is worth its cost.
    pub(super) fn has_room_at(&self, kept: usize) -> bool {
        let distance_min = if self.0.len() < DENSE_MAX { 1 } else { STRIDE };
        self.0.last().is_none_or(|newest| kept >= newest.kept + distance_min)
    }

    pub(super) fn push(&mut self, mark: Mark<T>) {
        assert!(self.0.last().is_none_or(|newest| newest.kept < mark.kept), "each mark follows more calls");
        self.0.push(mark);
    }

    /// Removes the newest mark that follows at most `count` calls, and all later ones. Also returns their number.
    pub(super) fn take_back_to(&mut self, count: usize) -> Option<(Mark<T>, usize)> {
        let index = self.0.iter().rposition(|mark| mark.kept <= count)?;
        let later = self.0.len() - index - 1;
        self.0.truncate(index + 1);
        Some((self.0.pop()?, later))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn marks_of(calls: std::ops::Range<usize>) -> Marks<()> {
        let mut marks = Marks::default();
        for kept in calls {
            if marks.has_room_at(kept) {
                marks.push(Mark { kept, state: () });
            }
        }
        marks
    }

    #[test]
    fn a_rollback_undoes_few_more_calls_than_it_must() {
        let depth = marks_of(0..1_000).0.len();
        assert!(depth < 200);
        for count in 0..1_000 {
            let mut marks = marks_of(0..1_000);
            let (mark, later) = marks.take_back_to(count).unwrap();
            let excess_max = if count < DENSE_MAX { 0 } else { STRIDE - 1 };
            assert!(count - mark.kept <= excess_max, "{count} goes back to {}", mark.kept);
            assert_eq!(marks.0.len() + 1 + later, depth);
        }
    }

    #[test]
    fn there_is_no_way_back_to_a_call_before_the_first_mark() {
        assert!(marks_of(5..9).take_back_to(4).is_none());
    }
}
