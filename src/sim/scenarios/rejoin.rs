//! Scenarios of restarts, snapshots and admissions.
use super::all_delivered;
use crate::protocol::replica::mutations::RemovedRule;
use crate::protocol::replica::{Event, Replica, SnapshotReason};
use crate::sim::script::{A, B, C, D, E, Lab, Letter};
use crate::types::{Epoch, FrameNo, Span};
use crate::wire::peer::PeerMessage;

/// A restarted server remembers nothing: without insurance nobody closes its old stream, so it stays a learner, misorders
/// nothing, and nothing new is ordered.
#[test]
fn restarted_server_is_told_that_it_has_no_place_and_nothing_new_is_ordered() {
    let mut lab = Lab::formed(3, None);
    lab.ask(A, 'a', 1);
    lab.pass_all();
    all_delivered(&mut lab, "a");
    lab.restart(C);
    lab.delivered.insert(C, String::new());
    lab.ask(B, 'b', 2);
    lab.settle();
    assert_eq!((lab.order(A), lab.order(B), lab.order(C)), ("a", "a", ""));
    assert!(!lab.cores[C].is_member());
    let (instance, standing) = (lab.cores[A].instance(), lab.cores[A].configuration().unwrap().incarnations()[C]);
    assert!(lab.events.contains(&(C, Event::NotNamed { instance, standing })));
    // What was answered is still found at a majority: here in a survivor's ledger, and in the learner's.
    lab.ask(B, 'a', 1);
    assert_eq!(lab.answers.last().map(|(_, order)| *order), Some(1));
    assert_eq!(lab.cores[C].ledger().last_order().get(), 1);
}

/// A restarted server takes a snapshot, follows, is admitted in the place of its predecessor, and orders.
#[test]
fn s32_restarted_servers_are_members_again_one_after_the_other() {
    let mut lab = Lab::formed(3, None);
    lab.insure(Span::millis(100));
    let mut expected = String::new();
    for round in 0..9_u8 {
        let (victim, other) = (usize::from(round % 3), usize::from((round + 1) % 3));
        let tx = char::from(b'a' + round);
        lab.ask(other, tx, u64::from(round) + 1);
        expected.push(tx);
        lab.pass_all();
        lab.restart(victim);
        lab.delivered.insert(victim, String::new());
        let mut rounds = 0;
        while !lab.cores.iter().all(Replica::is_safe_to_stop) {
            lab.settle();
            rounds += 1;
            assert!(
                rounds < 50,
                "round {round}: not a member again: {:?}",
                lab.cores.iter().map(|core| core.changing()).collect::<Vec<_>>()
            );
        }
        // Entries in the snapshot are not delivered again.
        lab.delivered.insert(victim, expected.clone());
        for server in [A, B, C] {
            assert_eq!(lab.order(server), expected, "server {}", server + 1);
            assert_eq!(lab.cores[server].ledger().last_order().get(), u64::from(round) + 1);
            assert_eq!(lab.cores[server].ledger().hash(), lab.cores[A].ledger().hash());
        }
    }
}

/// Whether a datagram carries a frame or an OWN of a server's stream.
fn is_of(letter: &Letter, server: usize) -> bool {
    letter.has(|message| match message {
        PeerMessage::Own(own) => own.stream.server.index() == server,
        PeerMessage::Frame(frame) => frame.stream().server.index() == server,
        _ => false,
    })
}

/// B does not hear D, so it still holds A's entries a, b and c undelivered when A dies and its stream is closed. Also
/// returns a filter for the datagrams that B does not hear.
fn carried_at_b(fault: Option<RemovedRule>) -> (Lab, impl Fn(&Letter) -> bool + Copy, Vec<Letter>) {
    let mut lab = Lab::formed(5, fault);
    lab.insure(Span::millis(100));
    let unheard = |letter: &Letter| letter.to == B && (letter.from == D || is_of(letter, D));
    let mut frames = Vec::new();
    for (tx, request) in [('a', 1), ('b', 2), ('c', 3)] {
        lab.ask(A, tx, request);
        frames.extend(lab.table.iter().find(|letter| (letter.from, letter.to) == (A, B)).cloned());
        lab.pass_if(|letter| !unheard(letter));
    }
    assert_eq!((lab.order(B), lab.order(C)), ("", "abc"));
    // A dies, and its successor is not heard yet.
    lab.restart(A);
    lab.delivered.insert(A, String::new());
    while lab.epoch(B) == 0 {
        lab.settle_if(|letter| !unheard(letter) && letter.from != A && letter.to != A);
    }
    assert_eq!(lab.order(B), "");
    (lab, unheard, frames)
}

/// S39. A' takes the snapshot of B, in which A's old stream is carried. Then all open streams go on, with d of C, and of
/// the carried stream only the first `held` frames come.
fn s39(fault: Option<RemovedRule>, held: usize) -> (Lab, String) {
    let (mut lab, unheard, frames) = carried_at_b(fault);
    // B alone hears A', until A' has its ledger.
    let with_b = |letter: &Letter| [(A, B), (B, A)].contains(&(letter.from, letter.to));
    let of_old = |letter: &Letter| letter.to == A && is_of(letter, A);
    for _ in 0..20 {
        if lab.has_ledger(A) {
            break;
        }
        lab.settle_if(|letter| with_b(letter) && !of_old(letter));
    }
    assert_eq!(lab.cores[A].ledger().delivered(), 0);
    let sender = lab.cores[B].sender();
    frames.iter().take(held).for_each(|frame| lab.hand(&Letter { from: B, to: A, sender, ..frame.clone() }));
    // If d named c's number, R-ONCE would refuse it at a server that has passed over c, and hide the fault.
    lab.since = Some(Default::default());
    lab.ask(C, 'd', 4);
    for _ in 0..4 {
        lab.settle_if(|letter| !unheard(letter) && !of_old(letter));
    }
    assert_eq!(lab.order(C), "abcd");
    let then = lab.order(A).to_owned();
    (lab, then)
}

/// With all links working, A' (which may have had to rejoin) reaches the same state as the others.
fn comes_to_the_same(lab: &mut Lab) {
    (0..10).for_each(|_| lab.settle());
    assert_eq!(lab.order(B), "abcd");
    let [of_a, of_b] = [A, B].map(|server| lab.cores[server].ledger());
    assert_eq!((of_a.last_order().get(), of_a.hash()), (4, of_b.hash()));
}

/// R-DELIVER, second line: whoever lacks the next frame of a closed or carried stream delivers nothing.
#[test]
fn s39_nothing_is_delivered_past_a_carried_stream_of_which_nothing_is_held() {
    let (mut lab, then) = s39(None, 0);
    assert_eq!(then, "");
    comes_to_the_same(&mut lab);
}

/// The same with its first frames held: what comes after them is waited for too.
#[test]
fn s39_nothing_is_delivered_past_a_carried_stream_of_which_the_first_frames_are_held() {
    let (mut lab, then) = s39(None, 2);
    assert_eq!(then, "ab");
    comes_to_the_same(&mut lab);
}

/// Without that condition, every incarnation of A' skips the entries it lacks.
#[test]
fn s39_without_it_what_is_lacking_is_passed_over() {
    assert!(s39(Some(RemovedRule::DeliverPastLacking), 0).1.starts_with('d'));
    assert!(s39(Some(RemovedRule::DeliverPastLacking), 2).1.starts_with("abd"));
}

/// S22. As S39, but E dies too before A' takes B's snapshot: A's old stream was closed by an epoch before the last, so no
/// configuration that A' has lists it. Then its frames come.
fn s22(fault: Option<RemovedRule>) -> Lab {
    let (mut lab, unheard, _) = carried_at_b(fault);
    lab.restart(E);
    while lab.epoch(B) < 2 {
        lab.settle_if(|letter| !unheard(letter) && ![letter.from, letter.to].iter().any(|at| [A, E].contains(at)));
    }
    assert_eq!(lab.order(B), "");
    for _ in 0..20 {
        lab.settle_if(|letter| [(A, B), (B, A)].contains(&(letter.from, letter.to)) && !is_of(letter, A));
        if lab.has_ledger(A) {
            break;
        }
    }
    assert_eq!(lab.cores[A].ledger().delivered(), 0);
    assert!(lab.cores[A].configuration().unwrap().rows().iter().all(|row| row.stream.server.index() != A));
    (0..4).for_each(|_| lab.settle_if(|letter| ![letter.from, letter.to].contains(&E)));
    lab
}

/// R-ACCEPT: a stream that was closed before the last epoch, and is not delivered to its cut, takes frames up to it.
#[test]
fn s22_carried_streams_take_frames_below_their_cut() {
    assert_eq!(s22(None).order(A), "abc");
}

/// If such frames are refused, A' never delivers the entries that its snapshot announced.
#[test]
fn s22_with_frames_refused_nothing_is_delivered() {
    assert_eq!(s22(Some(RemovedRule::RefuseCarried)).order(A), "");
}

/// S33. Of five servers, A dies and B is unreachable. C leads the change that closes both streams. D and E accept, but
/// only C learns that. A' takes a snapshot from C, and C dies. The others, now including B, must reach the
/// configuration that A' follows.
fn s33(fault: Option<RemovedRule>) -> Lab {
    let mut lab = Lab::formed(5, fault);
    lab.insure(Span::millis(100));
    lab.ask(A, 'a', 1);
    lab.pass_all();
    while lab.epoch(C) == 0 {
        [C, D, E].into_iter().for_each(|server| lab.beat(server));
        while lab.epoch(C) == 0 && !lab.table.is_empty() {
            let letter = lab.table.remove(0);
            if [(C, D), (D, C), (C, E), (E, C)].contains(&(letter.from, letter.to)) {
                lab.hand(&letter);
            }
        }
    }
    lab.table.clear();
    assert_eq!([B, D, E].map(|server| lab.epoch(server)), [0; 3]);
    lab.restart(A);
    for _ in 0..20 {
        lab.settle_if(|letter| [(A, C), (C, A)].contains(&(letter.from, letter.to)));
        if lab.has_ledger(A) {
            break;
        }
    }
    assert_eq!(lab.epoch(A), 1);
    for _ in 0..20 {
        lab.settle_if(|letter| ![letter.from, letter.to].iter().any(|at| [A, C].contains(at)));
        if [B, D, E].iter().all(|server| lab.epoch(*server) > 0) {
            break;
        }
    }
    lab
}

/// R-CHOOSE: a value that may have been decided is adopted, so a learner that follows C agrees with all others.
#[test]
fn s33_what_one_server_learnt_before_it_died_is_what_all_come_to() {
    let mut lab = s33(None);
    let first = |lab: &Lab, server: usize| *lab.cores[server].kept(Epoch::new(1)).unwrap();
    assert!([A, B, D, E].iter().all(|server| first(&lab, *server) == first(&lab, C)));
    // And A' becomes a member.
    for _ in 0..50 {
        lab.settle_if(|letter| letter.from != C && letter.to != C);
        if lab.cores[A].is_member() {
            return;
        }
    }
    panic!("not admitted: {}", lab.cores[A].changing());
}

/// The same with accepted values forgotten: there are two configurations of one epoch.
#[test]
fn s33_forgotten_there_are_two_configurations_of_one_epoch() {
    let lab = s33(Some(RemovedRule::ForgetAccepted));
    assert_ne!(lab.cores[D].kept(Epoch::new(1)), lab.cores[A].kept(Epoch::new(1)));
}

/// S47. C' takes a snapshot while nothing of A's open stream is undelivered: the stream stays open there, and C' follows it
/// where it goes on.
#[test]
fn s47_an_open_stream_with_nothing_undelivered_stays_open_at_who_takes_a_snapshot() {
    let mut lab = Lab::formed(3, None);
    lab.insure(Span::millis(100));
    for (tx, request) in [('a', 1), ('b', 2)] {
        lab.ask(A, tx, request);
        lab.pass_all();
    }
    all_delivered(&mut lab, "ab");
    lab.restart(C);
    lab.delivered.insert(C, String::new());
    for _ in 0..100 {
        (0..3).for_each(|server| lab.beat(server));
        lab.pass_all();
        if lab.has_ledger(C) {
            break;
        }
    }
    assert!(lab.has_ledger(C) && !lab.cores[C].is_member());
    let of_a = |lab: &Lab| {
        let streams = lab.cores[C].streams().iter();
        streams
            .filter(|stream| stream.id.server.index() == A && stream.fin().is_none())
            .map(|stream| stream.len())
            .max()
    };
    assert_eq!(of_a(&lab), Some(FrameNo::new(2)));
    lab.ask(A, 'c', 3);
    lab.pass_all();
    assert_eq!(of_a(&lab), Some(FrameNo::new(3)));
    for _ in 0..20 {
        lab.settle();
    }
    assert_eq!((lab.order(A), lab.order(C)), ("abc", "c"));
}

/// S24. All clocks stand still, that of C far behind; C' takes a snapshot, is admitted, and reports to A.
fn s24(fault: Option<RemovedRule>) -> u64 {
    let mut lab = Lab::formed(3, fault);
    lab.insure(Span::millis(100));
    lab.clocks = vec![900_000, 900_000, 1_000];
    lab.ask(A, 'a', 1);
    lab.pass_all();
    lab.restart(C);
    for _ in 0..300 {
        [A, B, C].into_iter().for_each(|server| lab.beat(server));
        lab.pass_all();
    }
    assert!(lab.cores[C].is_member());
    // B is silent: C' reports to A, which leads.
    let mut told = None;
    for _ in 0..100 {
        [A, C].into_iter().for_each(|server| lab.beat(server));
        lab.pass_if(|letter| {
            letter.has(|message| {
                if let (PeerMessage::Report(report), C) = (message, letter.from) {
                    told.get_or_insert(report.max_ts.get());
                }
                false
            });
            letter.from != B && letter.to != B
        });
    }
    told.expect("C' reported")
}

/// R-SNAP: a snapshot carries its source's largest time stamp. The receiver reports at least that, whatever its own
/// clock shows.
#[test]
fn s24_a_snapshot_raises_the_clock_of_who_takes_it() {
    assert!(s24(None) >= 900_000);
}

/// The same with a snapshot that omits that time stamp.
#[test]
fn s24_without_it_less_is_reported_than_was_delivered() {
    assert!(s24(Some(RemovedRule::SnapshotWithoutClock)) < 900_000);
}

/// A request must echo a single-use nonce to start a snapshot, so replayed requests start none and keep no
/// server out.
#[test]
fn replayed_requests_for_a_snapshot_begin_none_and_keep_nobody_out() {
    let mut lab = Lab::formed(3, None);
    lab.insure(Span::millis(100));
    lab.ask(B, 'b', 1);
    lab.pass_all();
    let mut captured = Vec::new();
    for life in 0..2 {
        lab.restart(A);
        let mut rounds = 0;
        while !lab.cores[A].is_member() {
            [A, B, C].into_iter().for_each(|server| lab.beat(server));
            if life == 1 {
                captured.iter().for_each(|letter| lab.hand(letter));
            }
            let mut heard = Vec::new();
            lab.pass_if(|letter| {
                if letter.from == A && letter.has(|message| matches!(message, PeerMessage::SnapRequest(_))) {
                    heard.push(letter.clone());
                }
                true
            });
            captured.extend(heard.into_iter().filter(|_| life == 0));
            rounds += 1;
            assert!(rounds < 100, "life {life}: {}", lab.cores[A].changing());
        }
        assert!(!captured.is_empty());
        let given: u64 = [B, C].iter().map(|server| lab.cores[*server].counters().snapshots_given).sum();
        assert_eq!(given, life + 1);
    }
}

/// A snapshot ends once it is fully received, so the next restarted server need not wait for it. Found in
/// simulation, where one schedule in forty took about a second until all were members again.
#[test]
fn restarted_server_does_not_wait_for_the_snapshot_that_another_has_taken() {
    let mut lab = Lab::formed(3, None);
    lab.insure(Span::millis(100));
    lab.ask(B, 'b', 1);
    lab.pass_all();
    let mut took = Vec::new();
    for victim in [C, A] {
        lab.restart(victim);
        let begun = lab.local;
        // The restarted server hears only B, so B sends both snapshots.
        let hears_b = |letter: &Letter| letter.to != victim || letter.from == B;
        while !lab.cores[victim].is_member() {
            (0..3).for_each(|server| lab.beat(server));
            lab.pass_if(hears_b);
            assert!(lab.local - begun < Span::secs(3).get(), "{victim}: {}", lab.cores[victim].changing());
        }
        took.push(Span::new(lab.local - begun));
    }
    assert_eq!(lab.cores[B].counters().snapshots_given, 2);
    assert!(took[1] < Span::millis(300), "{took:?}");
}

/// An EXISTS of an instance that has ended reaches two servers between their pledges and their first configuration.
#[test]
fn s53_servers_that_looked_for_another_instance_deliver_in_their_first() {
    let mut lab = Lab::formed(3, None);
    lab.restart(C);
    lab.table.clear();
    lab.turn(C);
    lab.pass(C, A);
    let old = lab.take(A, C);
    [A, B, C].into_iter().for_each(|server| lab.restart(server));
    lab.table.clear();
    lab.turn(A);
    for to in [B, C] {
        lab.pass(A, to);
        old.iter().for_each(|letter| lab.hand(&Letter { to, body: letter.body.clone(), ..*letter }));
        assert!(lab.cores[to].is_taking());
    }
    lab.pass_all();
    lab.ask(B, 'a', 1);
    lab.settle();
    all_delivered(&mut lab, "a");
}

/// The HELLOs from which the instance formed are less than a second old, and do not make it look lost.
#[test]
fn s54_restored_server_is_another_incarnation_and_takes_the_order_again() {
    let mut lab = Lab::formed(3, None);
    lab.ask(A, 'a', 1);
    lab.pass_all();
    let before = lab.cores[A].sender().incarnation;
    lab.cores[A].restored(None, 99, &mut crate::sim::outbox::CoreOutput::default());
    lab.turn(A);
    assert!(!lab.cores[A].is_lost() && lab.cores[A].sender().incarnation != before);
    lab.settle();
    assert_eq!(lab.cores[A].ledger().last_order().get(), 1);
}

/// C is paused, and a second process is promoted as C. Then that one dies, and the first resumes.
#[test]
fn r_removed_a_member_that_was_replaced_rejoins_as_a_new_incarnation() {
    let mut lab = Lab::formed(3, None);
    lab.insure(Span::millis(100));
    lab.ask(A, 'a', 1);
    lab.pass_all();
    let recover = |lab: &mut Lab| {
        let is_whole = (0..50).any(|_| {
            lab.settle();
            lab.cores.iter().all(Replica::is_safe_to_stop)
        });
        assert!(is_whole, "{}", lab.cores[C].changing());
    };
    let second = lab.process(C, 3);
    let first = core::mem::replace(&mut lab.cores[C], second);
    let replaced = first.sender().incarnation;
    recover(&mut lab);
    lab.ask(B, 'b', 2);
    lab.pass_all();

    lab.cores[C] = first;
    recover(&mut lab);
    assert!(lab.events.contains(&(C, Event::GaveUp { why: SnapshotReason::Replaced })));
    assert_ne!(lab.cores[C].sender().incarnation, replaced);
    lab.ask(C, 'c', 3);
    lab.settle();
    assert_eq!(lab.order(A), "abc");
    assert_eq!(lab.cores[C].ledger().hash(), lab.cores[A].ledger().hash());
}
