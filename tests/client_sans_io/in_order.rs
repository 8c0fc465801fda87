//! A client that keeps its order: go-back-N, failover, a forgotten session, and what a failure does to those behind it.

use ordain::{Refusal, Span};
use ordain_client::sans_io::Machine;
use ordain_types::{Cause, RequestNo};
use ordain_wire::client::Refused;

use crate::fake_cluster::{Ended, Rig, Seen, server_id, tx};

const NOW: Span = Span::new(0);
const OUT_OF_TURN: Ended = Ended::Refused(Cause::OutOfTurn.refusal(), NOW);

fn with_in_flight(count: usize) -> (Rig, Vec<Seen>) {
    let mut rig = Rig::of(
        |config| Machine::in_order(config).unwrap(),
        |config| {
            config.sessions = 16;
            config.in_flight_max = 1_000;
        },
    );
    rig.seen();
    for _ in 0..count {
        rig.submit();
    }
    let seen = rig.seen();
    assert_eq!(seen.len(), count);
    (rig, seen)
}

fn refuse(rig: &mut Rig, seen: &Seen, reason: Refusal, detail: u8, is_final: bool) {
    let refused = Refused { request: seen.request, retry_after_us: 0, reason, is_final, detail };
    rig.say(seen.server, seen.session, |body| refused.put(body).unwrap());
}

/// Answers all that comes, without letting time pass. That must be each of so many transactions once, in one chain.
fn serve(rig: &mut Rig, count: u64) -> Seen {
    let mut all = Vec::new();
    for _round_trip in 0..8 {
        rig.pass(NOW);
        for seen in rig.seen() {
            rig.answer(seen.server, &seen, 1 + all.len() as u64);
            all.push(seen);
        }
    }
    assert_eq!((all.len() as u64, rig.machine.in_flight()), (count, 0));
    for (at, seen) in (0..).zip(&all) {
        let request = RequestNo::new(RequestNo::FIRST_IN_ORDER.get() + at);
        assert_eq!(
            (seen.tx, seen.request, seen.server, seen.session),
            (tx(at), request, all[0].server, all[0].session)
        );
    }
    all.remove(0)
}

#[test]
fn a_loss_is_made_up_for_at_once_and_only_once() {
    let (mut rig, seen) = with_in_flight(500);
    for seen in seen[30..].iter() {
        refuse(&mut rig, seen, Cause::OutOfTurn.refusal(), Cause::OutOfTurn.detail(), false);
    }
    assert_eq!(serve(&mut rig, 500).server, server_id(1));
}

#[test]
fn all_follow_the_oldest_to_another_server() {
    let (mut rig, _) = with_in_flight(500);
    rig.pass(Span::millis(50));
    rig.submit();
    assert_eq!(serve(&mut rig, 501).server, server_id(2));
}

#[test]
fn all_move_to_a_new_session_in_their_order() {
    let (mut rig, seen) = with_in_flight(100);
    for seen in seen.iter().rev() {
        rig.refuse(seen, Refusal::SessionUnknown, true, 0);
    }
    assert_ne!(serve(&mut rig, 100).session, seen[0].session);
}

#[test]
fn a_refusal_fails_all_behind_it_until_the_program_resumes() {
    let (mut rig, seen) = with_in_flight(4);
    rig.answer(seen[0].server, &seen[0], 1);
    rig.refuse(&seen[1], Refusal::TxDiffers, true, 0);
    let ended: Vec<_> = rig.notes.ended.values().skip(1).cloned().collect();
    assert_eq!(ended, [Ended::Refused(Refusal::TxDiffers, NOW), OUT_OF_TURN, OUT_OF_TURN]);
    assert!(rig.submit_with(&[1], 0).is_err() && rig.machine.resume());
    rig.submit();
    let next = rig.seen().remove(0);
    assert_eq!((next.session, next.request.get()), (seen[0].session, seen[0].request.get() + RequestNo::CHAIN_LEN));
}

#[test]
fn behind_an_undecided_request_only_those_that_were_sent_are_undecided() {
    let (mut rig, _) = with_in_flight(2);
    rig.pass(Span::secs(1));
    rig.submit();
    rig.pass(Span::secs(4));
    assert!(rig.notes.ended.values().eq(&[Ended::Unanswered, Ended::Unanswered, OUT_OF_TURN]));
}

#[test]
fn followers_that_are_lost_with_the_head_show_that_the_path_is_narrow() {
    let mut rig = Rig::of(
        |config| Machine::in_order(config).unwrap(),
        |config| {
            config.servers = 1;
            config.sessions = 16;
            config.in_flight_max = 1_000;
        },
    );
    rig.echoes = true;
    rig.seen();
    rig.submit();
    let first = rig.seen().remove(0);
    rig.answer(first.server, &first, 1);
    for _ in 1..500 {
        rig.submit();
    }
    let mut answered = 1;
    while rig.machine.in_flight() > 0 {
        rig.pass(Span::millis(1));
        rig.flush();
        rig.sent.retain(|(_, datagram)| datagram.len() <= 600);
        // After a loss, the rest is out of turn.
        for seen in rig.seen() {
            if seen.tx == tx(answered) {
                answered += 1;
                rig.answer(seen.server, &seen, answered);
            }
        }
    }
    assert_eq!(answered, 500, "the others have timed out");
}
