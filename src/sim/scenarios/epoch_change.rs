//! Scenarios of a change of epoch.
use crate::protocol::configuration::{Configuration, Row};
use crate::protocol::replica::mutations::RemovedRule;
use crate::sim::script::{A, B, C, Lab};
use crate::types::{Epoch, Span};
use crate::wire::config::CONFIG_LEN_MAX;
use crate::wire::peer::Accept;

/// S13. A stamps a, which all get, and b, which nobody gets before A is closed; then b comes to C after all.
fn s13(fault: Option<RemovedRule>) -> u64 {
    let mut lab = Lab::formed(3, fault);
    lab.insure(Span::millis(100));
    lab.ask(A, 'a', 1);
    lab.pass_all();
    lab.ask(A, 'b', 2);
    let late = lab.take(A, C);
    assert!(late.iter().any(|letter| !letter.frames().is_empty()));
    lab.table.clear();
    while lab.epoch(C) == 0 {
        lab.settle_if(|letter| letter.from != A && letter.to != A);
    }
    late.iter().for_each(|letter| lab.hand(letter));
    let of_a =
        lab.cores[C].streams().iter().find(|stream| stream.id.server.index() == A).map(|stream| stream.store.len());
    assert_eq!((lab.order(B), lab.order(C)), ("a", "a"));
    of_a.unwrap().get()
}

/// R-ACCEPT: past its cut a stream takes nothing any more.
#[test]
fn s13_a_frame_past_the_cut_is_refused() {
    assert_eq!(s13(None), 1);
}

/// The same with such frames taken.
#[test]
fn s13_with_late_frames_taken_a_closed_stream_grows() {
    assert_eq!(s13(Some(RemovedRule::TakeFramesPastCut)), 2);
}

/// R-SUSPECT: a replay does not prove a server alive. B and C fall silent, and their old datagrams are replayed to A,
/// as anybody on the network could do. A still suspects both and has no quorum. A new header from B ends the suspicion,
/// and the next shows that B also hears A.
#[test]
fn r_suspect_a_replay_says_nothing_of_who_lives() {
    let mut lab = Lab::formed(3, None);
    lab.insure(Span::millis(100));
    let mut kept = Vec::new();
    for (server, tx) in [(A, 'a'), (B, 'b'), (C, 'c')] {
        lab.ask(server, tx, 1);
        while !lab.table.is_empty() {
            let letter = lab.table.remove(0);
            lab.hand(&letter);
            kept.extend((letter.to == A).then_some(letter));
        }
    }
    assert!(kept.iter().any(|letter| letter.from == B) && kept.iter().any(|letter| letter.from == C));
    let words = |lab: &Lab| (lab.cores[A].suspects(), lab.cores[A].has_quorum(lab.at(A)));
    assert_eq!(words(&lab), (0, true));
    // Longer than twenty times D.
    for _ in 0..250 {
        lab.clocks[A] += 10_000_000;
        lab.beat(A);
        kept.iter().for_each(|letter| lab.hand(letter));
        lab.table.clear();
    }
    assert_eq!(words(&lab), (0b110, false));
    lab.beat(B);
    lab.pass(B, A);
    assert_eq!(words(&lab), (0b100, false));
    for (from, to) in [(A, B), (B, A)] {
        lab.beat(from);
        lab.pass(from, to);
    }
    assert_eq!(words(&lab), (0b100, true));
}

/// S10 (e). Under the first ballot, which A owns, A proposes to B that nothing changes, and C proposes to A that C's
/// stream closes.
fn s10e(fault: Option<RemovedRule>) -> Lab {
    let mut lab = Lab::formed(3, fault);
    let entered = *lab.cores[A].configuration().unwrap();
    let next =
        |rows: &[Row]| Configuration::new(Epoch::new(1), entered.instance, entered.incarnations(), rows).unwrap();
    let [a, b, c] = entered.rows() else { panic!("three streams") };
    let closed = next(&[*a, *b, Row { open: false, ..*c }]);
    for (from, to, value) in [(A, B, next(entered.rows())), (C, A, closed)] {
        let mut buf = [0; CONFIG_LEN_MAX];
        let accept = Accept { epoch: Epoch::new(0), ballot: 3, value: value.body().view_in(&mut buf) };
        lab.forge(from, to, |body| accept.put(body).unwrap());
    }
    lab
}

/// R-AGREE: a ballot has one owner, and nobody else proposes under it.
#[test]
fn s10_what_another_than_the_ballots_owner_proposes_is_not_accepted() {
    let mut lab = s10e(None);
    assert_eq!((lab.epoch(A), lab.epoch(B)), (0, 1));
    lab.settle();
    let first = |server: usize| lab.cores[server].kept(Epoch::new(1)).copied();
    assert!(first(A).is_some() && first(A) == first(B) && first(B) == first(C));
}

/// If any server may propose under a ballot, one epoch gets two configurations.
#[test]
fn s10_under_one_ballot_of_two_owners_there_are_two_configurations() {
    let lab = s10e(Some(RemovedRule::TakeForeignBallots));
    assert_eq!((lab.epoch(A), lab.epoch(B)), (1, 1));
    assert_ne!(lab.cores[A].kept(Epoch::new(1)), lab.cores[B].kept(Epoch::new(1)));
}
