//! Finds the longest gap between answers in a trace, around the moment at which the servers were disturbed.
//!
//! **Why from the trace.** A report's longest gap covers the whole run, but the cost of a crash is the gap at the
//! crash.
//! **Invariants**: a gap counts only while some request is in flight. A provisional answer ends a gap, because its user
//! stops waiting.
//! **Not here**: judging the result (`cli`, the benchmarks).
use ordain_client::trace::Line;
use ordain_types::{LocalTime, Span};

/// A gap that begins later than this after a loss has another cause.
const COST: Span = Span::secs(1);

/// The longest gaps that the loss of a server cost, for clients of the others and for its own.
#[derive(Clone, Copy, Debug)]
pub struct Stalls {
    /// For clients of the other servers.
    pub others: Span,
    /// For clients of the lost server, which had to ask another.
    pub own: Span,
}

/// The gaps caused by the loss of `server` at `at`: those that ended after it, and began at most a second later.
#[must_use]
pub fn of_loss(lines: &[Line], server: u8, at: LocalTime) -> Stalls {
    let own = lines.iter().filter(|line| line.server == server);
    let others = lines.iter().filter(|line| line.server != server);
    let until_ns = at.plus(COST).get();
    Stalls { others: longest_gap(others, at.get(), until_ns), own: longest_gap(own, at.get(), until_ns) }
}

/// The time for which the user of one request waited.
struct Wait {
    sent_ns: u64,
    ended_ns: u64,
    /// Whether it ended with a place, rather than with a refusal or a timeout.
    is_answered: bool,
}

impl Wait {
    fn of(line: &Line) -> Self {
        let answered = line.answered_ns();
        Self { sent_ns: line.sent_ns, ended_ns: answered.unwrap_or(line.done_ns), is_answered: answered.is_some() }
    }
}

/// The longest time during which some of `lines` waited and none got a place. Counts only gaps that ended after
/// `from_ns` and began before `until_ns`. Times are those of the lines: `CLOCK_MONOTONIC`.
#[must_use]
fn longest_gap<'a>(lines: impl IntoIterator<Item = &'a Line>, from_ns: u64, until_ns: u64) -> Span {
    let mut waits: Vec<Wait> = lines.into_iter().map(Wait::of).filter(|wait| wait.sent_ns <= wait.ended_ns).collect();
    waits.sort_unstable_by_key(|wait| wait.ended_ns);
    // For each wait, find the earliest send among it and all that end later.
    let mut earliest_sends: Vec<u64> = waits.iter().map(|wait| wait.sent_ns).collect();
    for index in (1..earliest_sends.len()).rev() {
        earliest_sends[index - 1] = earliest_sends[index - 1].min(earliest_sends[index]);
    }
    let mut longest = 0;
    let mut last_answer = 0;
    for (wait, earliest_send) in waits.into_iter().zip(earliest_sends) {
        let began = earliest_send.max(last_answer);
        if wait.ended_ns > from_ns && began < until_ns {
            longest = longest.max(wait.ended_ns.saturating_sub(began));
        }
        if wait.is_answered {
            last_answer = wait.ended_ns;
        }
    }
    Span::new(longest)
}

#[cfg(test)]
mod tests {
    use ordain_client::trace::Outcome;

    use super::*;

    fn line(sent_ns: u64, done_ns: u64, outcome: Outcome) -> Line {
        Line { sent_ns, done_ns, outcome, ..Line::default() }
    }

    fn gap(lines: &[Line], from: u64, until: u64) -> u64 {
        longest_gap(lines, from, until).get()
    }

    #[test]
    fn gap_is_between_answers_and_counts_only_while_something_waits() {
        let done = Outcome::Ordered;
        // Answers at 10, 20, 75 (asked at 25), then nothing asked until 500.
        let lines = [line(0, 10, done), line(25, 75, done), line(5, 20, done), line(500, 510, done)];
        assert_eq!(gap(&lines, 0, 1_000), 50);
        // One that waits all the time: the gap is from answer to answer.
        let held = [line(0, 10, done), line(5, 20, done), line(25, 75, done), line(12, 510, done)];
        assert_eq!(gap(&held, 0, 1_000), 435);
    }

    #[test]
    fn gaps_that_ended_before_or_began_after_are_others() {
        let done = Outcome::Ordered;
        let lines = [line(0, 100, done), line(90, 130, done), line(120, 190, done), line(185, 400, done)];
        assert_eq!(gap(&lines, 0, 1_000), 210);
        assert_eq!(gap(&lines, 100, 190), 60, "of 100 to 130 and 130 to 190; 190 to 400 began too late");
        assert_eq!(gap(&lines, 400, 1_000), 0);
    }

    #[test]
    fn loss_costs_its_own_clients_and_those_of_others_apart() {
        let of = |server, sent_ns, done_ns| Line { server, ..line(sent_ns, done_ns, Outcome::Ordered) };
        let lines = [of(1, 0, 10), of(2, 0, 10), of(2, 5, 30), of(1, 5, 90), of(2, 25, 40)];
        let Stalls { others, own } = of_loss(&lines, 1, LocalTime::new(20));
        assert_eq!((others.get(), own.get()), (20, 80));
    }

    #[test]
    fn provisional_place_ends_a_gap() {
        let provisional = Line { told_ns: Some(30), ..line(5, 90, Outcome::Ordered) };
        let lines = [line(0, 10, Outcome::Ordered), provisional, line(60, 95, Outcome::Ordered)];
        assert_eq!(gap(&lines, 0, 1_000), 35);
    }

    #[test]
    fn timeout_ends_a_gap_but_is_not_an_answer() {
        let lines = [line(0, 10, Outcome::Ordered), line(5, 40, Outcome::Unanswered), line(6, 100, Outcome::Ordered)];
        assert_eq!(gap(&lines, 0, 1_000), 90);
        assert_eq!(gap(&lines[..2], 0, 1_000), 30);
        assert_eq!(gap(&[], 0, 1_000), 0);
    }
}
