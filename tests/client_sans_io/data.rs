//! Requests with data: packing, retries, and pieces on narrow paths.

use ordain::{DATA_MAX, NodeId, Refusal, Span};
use ordain_client::sans_io::Ask;
use ordain_types::Cause;
use ordain_wire::PAYLOAD_MIN;
use ordain_wire::client::Refused;

use super::fake_cluster::{Ended, Rig, Seen, server_id, tx};

fn data(user: u64, len: usize) -> Vec<u8> {
    let mut random = fastrand::Rng::with_seed(user);
    (0..len).map(|_| random.u8(..)).collect()
}

fn send(rig: &mut Rig, participants: u32, len: usize) -> u64 {
    let user = rig.next_user;
    let ids = (0..participants).map(NodeId::new).collect::<Vec<_>>();
    let ask = Ask { tx: tx(user), participants: &ids, depth: 0, user };
    rig.machine.send(rig.now, &ask, &data(user, len), None).unwrap();
    rig.next_user += 1;
    user
}

/// The data of a request, if these messages have all of it.
fn assembled(seen: &[Seen], user: u64) -> Option<Vec<u8>> {
    let pieces: Vec<_> = seen.iter().filter(|seen| seen.tx == tx(user)).flat_map(|seen| &seen.piece).collect();
    let mut whole = vec![None; pieces.first()?.total];
    for piece in pieces {
        for (to, byte) in whole[piece.offset..].iter_mut().zip(&piece.bytes) {
            *to = Some(*byte);
        }
    }
    whole.into_iter().collect()
}

fn refuse_for(rig: &mut Rig, seen: &Seen, cause: Cause) {
    let request = seen.request;
    let reason = cause.refusal();
    let detail = cause.detail();
    // In place of a delay, `forbidden` names the packet that it answers.
    let retry_after_us = if cause == Cause::Forbidden { rig.packet.short_number() } else { 0 };
    let refused = Refused { request, retry_after_us, reason, is_final: false, detail };
    rig.say(seen.server, seen.session, |body| refused.put(body).unwrap());
}

const MALFORMED: Ended = Ended::Refused(Refusal::Malformed, Span::new(0));

/// Runs a request to its end over a path that drops longer datagrams silently. Returns how many attempts were lost.
fn through(rig: &mut Rig, carries: usize, user: u64, len: usize) -> u64 {
    let retries = rig.counters().retries;
    while !rig.notes.ended.contains_key(&user) {
        rig.flush();
        rig.sent.retain(|(_, datagram)| datagram.len() <= carries);
        let seen = rig.serve_opens();
        match assembled(&seen, user) {
            Some(whole) => {
                assert_eq!(whole, data(user, len));
                rig.answer(seen[0].server, &seen[0], user + 1);
            }
            None => rig.pass(Span::millis(1)),
        }
    }
    assert!(matches!(rig.notes.ended[&user], Ended::Ordered(..)), "{len} bytes over a path of {carries}");
    rig.counters().retries - retries
}

#[test]
fn requests_with_and_without_data_share_datagrams_and_none_is_cut_to_fill_one() {
    let mut rig = Rig::open(|_| ());
    let lens = [256, 0, 1, 256, 256, 1_024, 0, 1_024];
    let users = lens.map(|len| send(&mut rig, 2, len));
    rig.flush();
    assert_eq!(rig.sent.iter().map(|(_, datagram)| datagram.len()).take(2).collect::<Vec<_>>(), [1_472; 2], "padded");
    assert_eq!(rig.sent.len(), 3);
    let seen = rig.seen();
    assert_eq!(seen.len(), lens.len());
    for (user, len) in users.into_iter().zip(lens) {
        assert_eq!(assembled(&seen, user), (len > 0).then(|| data(user, len)), "empty data is a plain REQUEST");
    }
}

#[test]
fn requests_with_data_share_a_datagram_after_a_pause_too() {
    let mut rig = Rig::open(|_| ());
    rig.pass(Span::millis(80));
    for _ in 0..5 {
        send(&mut rig, 2, 100);
    }
    rig.flush();
    assert_eq!((rig.sent.len(), rig.seen().len()), (1, 5));
}

#[test]
fn retry_has_its_own_data_while_other_slots_are_reused() {
    let mut rig = Rig::open(|_| ());
    let lost = send(&mut rig, 2, 700);
    let first = rig.seen().remove(0);
    for len in [1_024, 0, 3] {
        let user = send(&mut rig, 2, len);
        let seen = rig.seen();
        assert_eq!(assembled(&seen, user).unwrap_or_default(), data(user, len));
        rig.answer(server_id(1), &seen[0], user);
    }
    rig.pass(Span::millis(50));
    let again = rig.seen();
    assert!(again[0].retry && (again[0].session, again[0].request) == (first.session, first.request));
    assert_eq!(assembled(&again, lost), Some(data(lost, 700)));
}

#[test]
fn narrow_path_gets_pieces_at_once_and_they_are_one_attempt() {
    let mut rig = Rig::open(|config| config.payload_max = PAYLOAD_MIN);
    let user = send(&mut rig, 64, DATA_MAX);
    rig.flush();
    assert!(rig.sent.len() <= 6 && rig.sent.iter().all(|(_, datagram)| datagram.len() <= PAYLOAD_MIN));
    let seen = rig.seen();
    assert!(seen.iter().all(|seen| !seen.retry && seen.since == Some(0) && seen.ids.len() == 64));
    assert_eq!((assembled(&seen, user), rig.counters().retries), (Some(data(user, DATA_MAX)), 0));
    rig.refuse(&seen[0], Refusal::Overloaded, false, 0);
    assert_eq!(rig.notes.ended[&user], Ended::Refused(Refusal::Overloaded, Span::default()));
}

#[test]
fn lost_piece_is_repaired_by_a_retry_with_all_pieces() {
    let mut rig = Rig::open(|config| {
        config.servers = 1;
        config.payload_max = PAYLOAD_MIN;
    });
    let user = send(&mut rig, 2, DATA_MAX);
    rig.flush();
    rig.sent.remove(1);
    assert_eq!(assembled(&rig.serve_opens(), user), None);
    assert_eq!(through(&mut rig, PAYLOAD_MIN, user, DATA_MAX), 1);
}

/// The server may hold the other pieces from the attempt that it refused.
#[test]
fn retry_that_has_sent_one_piece_may_have_been_admitted() {
    let mut rig = Rig::open(|config| {
        config.servers = 1;
        config.payload_max = PAYLOAD_MIN;
        config.insist = true;
    });
    let user = send(&mut rig, 2, DATA_MAX);
    let first = rig.seen().remove(0);
    rig.refuse(&first, Refusal::Overloaded, false, 1_000);
    rig.now = rig.now.plus(Span::millis(90));
    rig.machine.tick(rig.now, &mut |event| panic!("{event:?}"));
    assert_eq!(rig.machine.fill(rig.now, server_id(1), &mut [0; PAYLOAD_MIN]), PAYLOAD_MIN);
    rig.pass(Span::secs(5));
    assert_eq!(rig.notes.ended[&user], Ended::Unanswered);
}

#[test]
fn black_hole_costs_two_retries_at_most_and_soon_none() {
    for (carries, participants) in [(PAYLOAD_MIN, 64), (PAYLOAD_MIN, 1), (1_000, 2), (1_232, 64), (1_400, 64)] {
        for servers in [1, 3] {
            let mut rig = Rig::open_with_echoes(|config| config.servers = servers);
            let mut lost = Vec::new();
            for _ in 0..20 {
                let user = send(&mut rig, participants, DATA_MAX);
                lost.push(through(&mut rig, carries, user, DATA_MAX));
            }
            assert!(lost[0] > 0 && lost.iter().all(|lost| *lost <= 2), "{carries}, {servers}: {lost:?}");
            assert_eq!(lost[10..], [0; 10], "{carries}, {servers}: {lost:?}");
        }
    }
}

/// Refuses for good whatever a path carries whole, until nothing is in flight. Returns how many ms that took.
fn refuse_all(rig: &mut Rig, carries: usize) -> usize {
    let is_done = |_: &usize| {
        rig.pass(Span::millis(1));
        rig.sent.retain(|(_, datagram)| datagram.len() <= carries);
        let seen = rig.serve_opens();
        for user in (0..rig.next_user).filter(|user| assembled(&seen, *user).is_some()) {
            rig.refuse(seen.iter().find(|seen| seen.tx == tx(user)).unwrap(), Refusal::ParticipantsFull, true, 0);
        }
        rig.machine.in_flight() == 0
    };
    (0..).find(is_done).unwrap()
}

#[test]
fn a_black_hole_is_found_on_every_path_even_if_all_requests_are_refused() {
    let mut rig = Rig::open_with_echoes(|config| config.choice = ordain::Choice::Spread);
    let took = [(); 9].map(|()| {
        send(&mut rig, 2, DATA_MAX);
        refuse_all(&mut rig, 800)
    });
    // The first request needs two retries, which have two paths probed. The third path costs one more.
    assert_eq!(rig.counters().retries, 2 + 1, "{took:?}");
    assert!(took[0] > 0 && took[4..] == [0; 5], "{took:?}");
}

/// Refusals earn no retries, so nearly all of these are free ones.
#[test]
fn burst_in_a_black_hole_is_retried_as_fast_as_replies_come() {
    let mut rig = Rig::open_with_echoes(|config| {
        config.sessions = 4;
        config.in_flight_max = 256;
    });
    for _ in 0..200 {
        send(&mut rig, 2, DATA_MAX);
    }
    let took = refuse_all(&mut rig, 800);
    assert!(took < 1_500 && rig.notes.ended.values().all(|end| matches!(end, Ended::Refused(..))), "{took} ms");
}

/// A path that drops the whole answer makes the server seem silent, so no other evidence would ever come.
#[test]
fn second_retry_asks_for_a_large_answer_in_the_shortest_datagrams() {
    let mut rig = Rig::open(|config| config.servers = 1);
    send(&mut rig, 64, 0);
    while rig.counters().retries < 2 {
        rig.pass(Span::millis(10));
        rig.flush();
    }
    assert_eq!(ordain_wire::path::room_of(&rig.sent.last().unwrap().1).map(usize::from), Some(PAYLOAD_MIN));
}

#[test]
fn stall_does_not_pass_for_a_black_hole() {
    let mut rig = Rig::open_with_echoes(|config| config.servers = 1);
    for _ in 0..10 {
        send(&mut rig, 2, DATA_MAX);
    }
    let stalled = rig.seen();
    for _ in 0..200 {
        rig.pass(Span::millis(1));
    }
    assert!(rig.counters().retries >= 20, "{:?}", rig.counters());
    for (order, seen) in (1..).zip(&stalled) {
        rig.answer(server_id(1), seen, order);
    }
    rig.sent.clear();
    let user = send(&mut rig, 2, DATA_MAX);
    let seen = [rig.seen(), rig.seen()].concat();
    assert_eq!((seen.len(), assembled(&seen, user)), (1, Some(data(user, DATA_MAX))));
}

/// One attempt or its refusal was lost.
#[test]
fn refusal_by_name_ends_a_retransmitted_request_at_once() {
    for (cause, end) in [(Cause::Forbidden, MALFORMED), (Cause::DataTooLong, Ended::Unanswered)] {
        let mut rig = Rig::open(|config| config.servers = 1);
        let user = send(&mut rig, 2, 9);
        rig.seen();
        rig.pass(Span::millis(50));
        let retry = rig.seen().remove(0);
        refuse_for(&mut rig, &retry, cause);
        assert_eq!(rig.notes.ended[&user], end, "{cause:?}");
    }
}

#[test]
fn refusal_that_depends_on_the_server_ends_a_request_only_if_no_attempt_can_be_admitted() {
    for cause in [Cause::Forbidden, Cause::DataTooLong, Cause::DataUnsupported] {
        let mut rig = Rig::open(|config| config.insist = true);
        let user = send(&mut rig, 2, 9);
        let only = rig.seen().remove(0);
        refuse_for(&mut rig, &only, cause);
        assert_eq!(rig.notes.ended[&user], MALFORMED, "{cause:?} is not retried");

        let user = send(&mut rig, 2, 9);
        let first = rig.seen().remove(0);
        rig.pass(Span::millis(50));
        let second = rig.seen().remove(0);
        refuse_for(&mut rig, &second, cause);
        assert!(!rig.notes.ended.contains_key(&user), "the first attempt may be in the order");
        rig.answer(first.server, &first, 1);
        assert!(matches!(rig.notes.ended[&user], Ended::Ordered(1, _)));
    }
}
