//! S31: answers at the deadline (R-PROVISIONAL), and what becomes of them (R-CONFIRM).
use crate::protocol::replica::mutations::RemovedRule;
use crate::sim::script::{A, B, C, End, Lab};
use crate::types::Span;

/// D of these scripts.
const D: Span = Span::micros(100);
/// The waiter for c, which is sent to C as request 2.
const WAITER: u32 = 2_002;

/// A stamps a, and only B gets it. C stamps c above it, decided by B and C, and answers at its deadline, knowing nothing of a.
fn s31(fault: Option<RemovedRule>) -> Lab {
    let mut lab = Lab::formed_to_answer_in(D, fault);
    lab.clocks = vec![2_000, 2_000, 2_005];
    lab.ask(A, 'a', 1);
    lab.pass(A, B);
    lab.lose(A, C);
    lab.ask(C, 'c', 2);
    lab.pass(C, B);
    lab.pass(B, C);
    assert_eq!((lab.ends.len(), lab.answers.len()), (0, 0), "answered before the deadline");
    lab.wait(D);
    lab.turn(C);
    assert_eq!(lab.ends, [(WAITER, End::Provisional(1))]);
    lab.ends.clear();
    lab
}

/// The replies that `WAITER` received.
fn told(lab: &Lab) -> Vec<End> {
    lab.ends.iter().filter(|(waiter, _)| *waiter == WAITER).map(|(_, end)| *end).collect()
}

/// (a) What A had sent arrives after all: C's client is told the true number.
#[test]
fn s31_a_smaller_entry_that_comes_late_corrects_the_answer() {
    let mut lab = s31(None);
    lab.pass_all();
    lab.settle();
    assert_eq!((told(&lab), lab.order(C)), (vec![End::Corrected(2)], "ac"));
    let counters = lab.cores[C].counters();
    assert_eq!((counters.provisional, counters.confirmed, counters.corrected, counters.misorders), (1, 0, 1, 1));
}

/// (a) A is gone, and the change that closes its stream brings a.
#[test]
fn s31_a_smaller_entry_that_a_change_brings_corrects_the_answer() {
    let mut lab = s31(None);
    lab.insure(Span::millis(50));
    for _ in 0..4 {
        lab.settle_if(|letter| letter.from != A && letter.to != A);
    }
    assert_eq!((told(&lab), lab.order(C)), (vec![End::Corrected(2)], "ac"));
}

/// R-CONFIRM without its corrections: the wrong answer stands.
#[test]
fn s31_without_corrections_the_wrong_answer_stands() {
    let mut lab = s31(Some(RemovedRule::WithholdCorrections));
    lab.pass_all();
    lab.settle();
    assert_eq!((told(&lab), lab.order(C)), (vec![], "ac"));
}

/// (b) C dies before it could compare: whoever asks B is told the certain number, and nothing else.
#[test]
fn s31_who_asks_another_when_the_server_died_is_told_the_certain_number() {
    let mut lab = s31(None);
    lab.restart(C);
    lab.insure(Span::millis(50));
    lab.answers.clear();
    lab.ask(B, 'c', 2);
    for _ in 0..4 {
        lab.settle_if(|letter| letter.from != C && letter.to != C);
    }
    assert!(lab.answers.contains(&(1_002, 2)), "{:?}", lab.answers);
    assert_eq!((lab.ends.as_slice(), lab.order(B)), (&[][..], "ac"));
}

/// (d) Cut off, C answers nothing more: nothing new gets decided.
#[test]
fn s31_who_is_cut_off_gives_no_further_provisional_answers() {
    let mut lab = s31(None);
    lab.ask(C, 'd', 3);
    for _ in 0..30 {
        lab.wait(D);
        lab.turn(C);
    }
    assert_eq!((lab.ends.len(), lab.answers.len()), (0, 0));
}

/// Nothing smaller was there: the answer is confirmed, and its client is told nothing else.
#[test]
fn an_answer_that_was_right_is_confirmed() {
    let mut lab = Lab::formed_to_answer_in(D, None);
    lab.clocks = vec![2_000; 3];
    lab.ask(C, 'c', 2);
    lab.pass(C, B);
    lab.pass(B, C);
    lab.wait(D);
    lab.turn(C);
    lab.pass_all();
    lab.settle();
    assert_eq!(lab.ends, [(WAITER, End::Provisional(1)), (WAITER, End::Confirmed)]);
    assert_eq!((lab.answers.len(), lab.order(A)), (0, "c"));
}

/// A retry gets only a certain answer, so no two servers ever answer one request provisionally.
#[test]
fn who_asks_again_is_told_what_is_certain_and_only_that() {
    let mut lab = Lab::formed_to_answer_in(D, None);
    lab.clocks = vec![2_000; 3];
    lab.ask(C, 'c', 2);
    lab.ask(C, 'c', 2);
    lab.pass(C, B);
    lab.pass(B, C);
    lab.wait(D);
    lab.turn(C);
    lab.pass_all();
    lab.settle();
    assert_eq!((lab.ends.as_slice(), lab.answers.as_slice()), (&[][..], &[(WAITER, 1)][..]));
}
