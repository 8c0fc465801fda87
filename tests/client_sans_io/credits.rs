//! A client keeps to its credits, retries a slow request at the same server, leaves a silent server, and ends its
//! sessions.

use std::collections::{BTreeMap, BTreeSet};

use ordain::{Refusal, ServerId, Span};
use ordain_client::sans_io::{Choice, Config, SubmitError};
use ordain_wire::Notice;

use super::fake_cluster::{Ended, Rig, Seen, server_id};

fn grant(grant: u16) -> Notice {
    Notice { grant, ends_sessions: true }
}

/// Configures a client that uses all servers in turn, up to their credits.
fn many(config: &mut Config) {
    config.choice = Choice::Spread;
    config.sessions = 30;
    config.in_flight_max = 1_920;
}

/// Submits until there is no more room; returns the requests that the servers see.
fn fill(rig: &mut Rig) -> Vec<Seen> {
    while rig.submit_with(&[1], 0).is_ok() {}
    assert_eq!(rig.submit_with(&[1], 0), Err(SubmitError::Full));
    rig.seen()
}

fn count(seen: &[Seen]) -> BTreeMap<u8, usize> {
    let mut servers = BTreeMap::new();
    for seen in seen.iter() {
        *servers.entry(seen.server.id()).or_default() += 1;
    }
    servers
}

/// Orders this many, one after the other, each within 300 us.
fn order(rig: &mut Rig, requests: u64) {
    for order in 1..=requests {
        rig.submit();
        let seen = rig.seen().remove(0);
        rig.pass(Span::micros(300));
        rig.answer(seen.server, &seen, order);
    }
}

/// 600 requests, 200 of them to each server.
fn submit_to_all(rig: &mut Rig) -> Vec<Seen> {
    let mut sent = Vec::new();
    for _ in 0..60 {
        for _ in 0..10 {
            assert!(rig.submit_with(&[1], 0).is_ok());
        }
        sent.extend(rig.seen());
    }
    assert_eq!(count(&sent), BTreeMap::from([(1, 200), (2, 200), (3, 200)]));
    sent
}

#[test]
fn requests_use_every_servers_credit_and_the_next_meets_backpressure() {
    let mut rig = Rig::open_with(grant(10), many);
    assert_eq!(rig.machine.held_back(), None);
    let seen = fill(&mut rig);
    assert_eq!(count(&seen), BTreeMap::from([(1, 10), (2, 10), (3, 10)]));
    let until = rig.machine.held_back().unwrap();
    assert!(until > rig.now && until <= rig.now.plus(Span::millis(100)));
    assert!(rig.machine.deadline() <= until, "a loop wakes up in time");
    // An answer makes room for one more, and says so.
    rig.answer(seen[0].server, &seen[0], 1);
    rig.pass(Span::default());
    assert_eq!(rig.machine.held_back(), None);
    assert_eq!(count(&fill(&mut rig)), BTreeMap::from([(seen[0].server.id(), 1)]));
}

#[test]
fn large_answers_in_flight_fit_the_socket_and_small_ones_are_not_counted() {
    let ids = [1, 2, 3];
    let open = |bytes| {
        Rig::open_with(grant(100), |config| {
            many(config);
            config.receive_buffer = bytes;
        })
    };
    // Each answer has 1,227 bytes. A buffer that is smaller than one still takes one from each server.
    for (bytes, each) in [(36_000, 10), (1, 1)] {
        let mut rig = open(bytes);
        let fill_large = |rig: &mut Rig| {
            while rig.submit_with(&ids, 16).is_ok() {}
            rig.seen()
        };
        let seen = fill_large(&mut rig);
        assert_eq!(count(&seen), BTreeMap::from([(1, each), (2, each), (3, each)]));
        assert!(rig.machine.held_back().is_some());
        rig.answer(seen[0].server, &seen[0], 1);
        assert_eq!(count(&fill_large(&mut rig)), BTreeMap::from([(seen[0].server.id(), 1)]));
    }
    assert_eq!(fill(&mut open(3_000)).len(), 300);
}

#[test]
fn own_limit_is_no_credit() {
    let mut rig = Rig::open_with(grant(Notice::FREELY), |config| config.sessions = 1);
    assert_eq!(fill(&mut rig).len(), 64);
    assert_eq!(rig.machine.held_back(), None);
}

#[test]
fn credits_are_followed_down_and_up() {
    let mut rig = Rig::open_with(grant(100), many);
    let mut in_flight = fill(&mut rig);
    assert_eq!(in_flight.len(), 300);
    let mut order = 0;
    for (granted, want) in [(20, 60), (5, 15), (200, 600)] {
        rig.notice = grant(granted);
        for seen in std::mem::take(&mut in_flight) {
            order += 1;
            rig.answer(seen.server, &seen, order);
        }
        in_flight = fill(&mut rig);
        assert_eq!((in_flight.len(), rig.machine.in_flight()), (want, want), "{granted} granted");
    }
}

#[test]
fn light_load_never_waits() {
    let mut rig = Rig::open_with(grant(1), many);
    for order in 1..=1_000 {
        let user = rig.submit_with(&[1], 0).expect("nothing is in flight");
        let seen = rig.seen().remove(0);
        rig.pass(Span::micros(100));
        rig.answer(seen.server, &seen, order);
        assert!(matches!(rig.notes.ended[&user], Ended::Ordered(..)));
    }
}

/// The server was overloaded when it was last heard, long ago.
#[test]
fn stale_credit_causes_no_backpressure() {
    let mut rig = Rig::open_with(grant(2), many);
    rig.pass(Span::millis(100));
    rig.notice = Notice::default();
    assert!(fill(&mut rig).is_empty(), "the requests wait for the reply to a probe");
    assert_eq!(count(&rig.seen()), BTreeMap::from([(1, 64), (2, 64), (3, 64)]));
}

#[test]
fn servers_that_send_no_credit_set_no_limit() {
    let mut rig = Rig::open(many);
    let seen = fill(&mut rig);
    assert_eq!((seen.len(), rig.machine.held_back()), (1_920, None));
    for (order, seen) in (1..).zip(&seen) {
        rig.answer(seen.server, seen, order);
    }
    let sessions = rig.machine.sessions();
    rig.end();
    assert_eq!(rig.over.len(), sessions, "every server takes END, whatever its notice says");
}

/// Others of the same principal use the share too.
#[test]
fn refused_client_sends_less_and_retries_when_it_was_advised_to() {
    let mut rig = Rig::open_with(grant(100), |config| {
        config.sessions = 30;
        config.in_flight_max = 1_920;
        config.servers = 1;
        config.insist = true;
    });
    let seen = fill(&mut rig);
    assert_eq!(seen.len(), 100);
    for seen in seen[10..].iter() {
        rig.refuse(seen, Refusal::Overloaded, false, 5_000);
    }
    assert!(rig.notes.ended.is_empty());
    assert!(fill(&mut rig).is_empty(), "ten are in flight: that is its own limit now");
    rig.pass(Span::micros(4_999));
    assert!(rig.seen().is_empty(), "sooner than advised");
    // Each answer makes room for two: those that were refused come first.
    rig.pass(Span::micros(2_501));
    for order in 1..=10 {
        rig.answer(server_id(1), &seen[usize::try_from(order).unwrap() - 1], order);
    }
    rig.pass(Span::default());
    let again = rig.seen();
    assert!(again.len() == 20 && again.iter().all(|seen| seen.retry), "{}", again.len());
}

/// The refused request blocks the window, and those that wait for a session have taken all the credit.
#[test]
fn requests_without_a_session_do_not_starve_a_retry() {
    let mut rig = Rig::new(|config| {
        config.servers = 1;
        config.sessions = 2;
        config.sessions_at_once = 1;
        config.insist = true;
    });
    rig.notice = grant(3);
    rig.seen();
    rig.submit();
    let first = rig.seen().remove(0);
    rig.refuse(&first, Refusal::NoQuorum, false, 50_000);
    order(&mut rig, 63);
    assert_eq!((0..4).take_while(|_| rig.submit_with(&[1], 0).is_ok()).count(), 3);
    rig.pass(Span::millis(75));
    assert_eq!(rig.serve_opens(), [Seen { retry: true, ..first }]);
}

#[test]
fn refused_client_with_nothing_in_flight_waits_as_advised() {
    let mut rig = Rig::open_with(grant(1), |config| config.servers = 1);
    rig.submit();
    let seen = rig.seen().remove(0);
    rig.refuse(&seen, Refusal::Overloaded, false, 20_000);
    assert_eq!((rig.notes.ended.len(), rig.submit_with(&[1], 0)), (1, Err(SubmitError::Full)));
    let until = rig.machine.held_back().unwrap();
    assert!((20..=30).contains(&(until.since(rig.now).get() / 1_000_000)), "{until:?}");
    assert_eq!(rig.machine.deadline(), until);
    rig.pass(until.since(rig.now));
    assert!(rig.machine.held_back().is_none() && rig.submit_with(&[1], 0).is_ok());
}

/// A retry at the same server is merged with the first attempt; at another it would add an entry for all servers.
#[test]
fn slow_answer_is_retried_at_the_same_server_while_that_one_lives() {
    let mut rig = Rig::open_with(grant(Notice::FREELY), |config| config.in_flight_max = 64);
    order(&mut rig, 50);
    rig.submit();
    let slow = rig.seen().remove(0);
    let mut asked = Vec::new();
    for number in 51..=85 {
        rig.submit();
        let mut seen = rig.seen();
        asked.extend(seen.extract_if(.., |seen| seen.retry));
        rig.pass(Span::micros(500));
        rig.answer(server_id(1), &seen[0], number);
        rig.pass(Span::default());
    }
    asked.extend(rig.seen());
    assert_eq!(asked, [Seen { retry: true, ..slow.clone() }, Seen { retry: true, ..slow }], "twice in 17 ms");
    assert_eq!(rig.counters().noticed, 0);
}

/// Its server answers everybody else: perhaps it cannot answer this one.
#[test]
fn another_server_is_asked_after_several_failed_attempts() {
    let mut rig = Rig::open_with(grant(Notice::FREELY), |config| config.sessions = 9);
    order(&mut rig, 50);
    rig.submit();
    let slow = rig.seen().remove(0);
    let mut asked = vec![slow.server.id()];
    for number in 51..=200 {
        rig.submit();
        let mut seen = rig.seen();
        asked.extend(seen.extract_if(.., |seen| seen.tx == slow.tx).map(|seen| seen.server.id()));
        rig.pass(Span::micros(500));
        rig.answer(server_id(1), &seen[0], number);
    }
    assert_eq!(asked[..4], [1, 1, 1, 2]);
}

/// The servers stay responsive but answer only one request in ten. The others must not be retried endlessly.
#[test]
fn answers_pay_for_retries() {
    let mut rig = Rig::open_with(grant(Notice::FREELY), |config| {
        config.sessions = 30;
        config.in_flight_max = 1_920;
        config.timeout = Span::millis(100);
    });
    let mut copies = 0;
    let mut requests = 0;
    let mut answers = 0;
    for _ in 0..3_000 {
        for _ in 0..10 {
            requests += u64::from(rig.submit_with(&[1], 0).is_ok());
        }
        rig.pass(Span::millis(1));
        for seen in rig.seen() {
            copies += u64::from(seen.retry);
            if !seen.retry && seen.tx.bytes()[0] % 10 == 0 {
                answers += 1;
                rig.answer(seen.server, &seen, answers);
            }
        }
    }
    assert!(requests > 25_000 && answers > 2_500, "{requests} requests, {answers} answers");
    // Beyond the initial credit, an answer pays for at most 0.4 retries, and one retry every 50 ms is free.
    assert!(copies < 64 + answers * 4 / 10 + 60, "{copies} copies of {requests} requests, {answers} answers");
}

/// All requests of a silent server move at once, including those sent just before it was last heard.
#[test]
fn requests_of_a_silent_server_move_at_once() {
    let mut rig = Rig::open_with(grant(Notice::FREELY), |config| {
        config.sessions = 30;
        config.in_flight_max = 1_920;
    });
    order(&mut rig, 50);
    let notice = rig.machine.peer(server_id(1)).notice;
    assert_eq!(notice, Span::millis(5));
    for _ in 0..200 {
        assert!(rig.submit_with(&[1], 0).is_ok());
    }
    let lost = rig.seen();
    rig.pass(Span::millis(1));
    rig.answer(server_id(1), &lost[0], 51);
    for _ in 0..200 {
        assert!(rig.submit_with(&[1], 0).is_ok());
    }
    assert_eq!(rig.seen().len(), 200);
    rig.pass(Span::new(notice.get() - 1));
    let early = rig.seen();
    assert!(early.iter().all(|seen| seen.server == server_id(1)));
    rig.pass(Span::new(1));
    let moved = rig.seen();
    assert_eq!(count(&moved), BTreeMap::from([(2, 399)]));
    assert!(rig.machine.peer(server_id(1)).silent);
}

/// Nobody answers for a while, as when a server died and the others find out: asking elsewhere would help nobody.
#[test]
fn stall_of_all_servers_makes_few_retries_elsewhere() {
    let mut rig = Rig::open_with(grant(Notice::FREELY), many);
    order(&mut rig, 60);
    let sent = submit_to_all(&mut rig);
    let mut copies: Vec<Seen> = Vec::new();
    for _ in 0..200 {
        rig.pass(Span::millis(1));
        copies.extend(rig.seen());
    }
    assert!(copies.len() < 30, "{} copies", copies.len());
    // They come back, one after the other, and answer what they have.
    for (number, seen) in (61..).zip(&sent) {
        rig.answer(seen.server, seen, number);
        if number % 100 == 0 {
            rig.pass(Span::micros(100));
            copies.extend(rig.seen());
        }
    }
    rig.pass(Span::millis(1));
    copies.extend(rig.seen());
    assert!(copies.len() < 30 && rig.machine.in_flight() == 0, "{} copies", copies.len());
}

/// The network lost all that was in flight: once the servers are heard again, everything is asked for soon.
#[test]
fn requests_lost_in_an_outage_are_retried_soon_after_it() {
    let mut rig = Rig::open_with(grant(Notice::FREELY), many);
    order(&mut rig, 60);
    submit_to_all(&mut rig);
    for _ in 0..300 {
        rig.seen();
        rig.pass(Span::millis(1));
    }
    let mut number = 60;
    let mut took = 0;
    while rig.machine.in_flight() > 0 {
        took += 1;
        assert!(took < 600, "{} are still in flight", rig.machine.in_flight());
        let seen = rig.seen();
        rig.pass(Span::millis(1));
        for seen in seen {
            number += 1;
            rig.answer(seen.server, &seen, number);
        }
    }
    assert!(rig.notes.ended.values().all(|end| matches!(end, Ended::Ordered(..))));
}

/// Requests sent one at a time need only one session, and still reach each server in turn.
#[test]
fn sessions_are_opened_when_they_are_needed_and_ended_with_the_client() {
    let mut rig = Rig::new(|config| {
        many(config);
        config.sessions_at_once = 1;
    });
    rig.notice = grant(Notice::FREELY);
    assert!(rig.seen().is_empty());
    let mut asked: BTreeMap<ServerId, u64> = BTreeMap::new();
    for order in 1..=300 {
        rig.submit();
        let seen = rig.seen().remove(0);
        *asked.entry(seen.server).or_default() += 1;
        rig.answer(seen.server, &seen, order);
    }
    assert_eq!((rig.machine.sessions_open(), asked.into_values().collect::<Vec<_>>()), (1, vec![100; 3]));
    // A burst is taken whole, and sent as its sessions are opened.
    for _ in 0..1_000 {
        assert!(rig.submit_with(&[1], 0).is_ok());
    }
    let mut seen = rig.seen();
    rig.pass(Span::micros(200));
    seen.extend(rig.seen());
    assert_eq!((seen.len(), rig.machine.in_flight()), (1_000, 1_000));
    let open = rig.machine.sessions_open();
    assert!((16..=30).contains(&open), "{open} sessions");
    let last = seen.pop().unwrap();
    for (order, seen) in (301..).zip(&seen) {
        rig.answer(seen.server, seen, order);
    }
    rig.end();
    let over: BTreeSet<u64> = rig.over.iter().map(|(_, session)| session.nonce).collect();
    let mut used: BTreeSet<u64> = seen.iter().map(|seen| seen.session.nonce).collect();
    assert!(used.remove(&last.session.nonce), "it has a request in flight");
    assert_eq!((over.len(), &over), (rig.over.len(), &used), "each once");
    assert_eq!(rig.machine.sessions_open(), open - over.len());
}

#[test]
fn a_refused_request_passes_over_a_server_that_is_avoided_until_it_has_answered_a_check() {
    let mut rig = Rig::open_with(grant(10), |config| config.insist = true);
    rig.submit();
    let first = rig.seen().remove(0);
    let unknown = Seen { server: server_id(2), request: ordain_types::RequestNo::new(9), ..first.clone() };
    rig.refuse(&unknown, Refusal::NotMember, false, 0);
    rig.refuse(&first, Refusal::Overloaded, false, 1_000);
    rig.pass(Span::millis(2));
    let second = rig.seen().remove(0);
    assert_eq!(second.server, server_id(3));
    rig.refuse(&second, Refusal::Overloaded, false, 1_000_000);
    rig.pass(Span::millis(1_500));
    let third = rig.seen().remove(0);
    assert_eq!((third.server, rig.opens.last()), (server_id(1), Some(&server_id(2))));
    rig.refuse(&third, Refusal::Overloaded, false, 1_000);
    rig.pass(Span::millis(2));
    assert_eq!(rig.seen()[0].server, server_id(2));
}

#[test]
fn a_deadline_that_leaves_no_time_for_a_retry_has_the_path_probed() {
    let mut rig = Rig::open_with_echoes(|config| config.timeout = Span::millis(1));
    rig.submit();
    rig.seen();
    rig.pass(Span::millis(1));
    assert_eq!(rig.machine.in_flight(), 0);
    assert_eq!(rig.sent.iter().map(|(_, datagram)| datagram.len()).collect::<Vec<_>>(), [1_472, 508]);
}

#[test]
fn small_answers_that_stay_away_are_asked_for_in_the_smallest_datagrams_too() {
    let mut rig = Rig::open(|config| {
        config.servers = 1;
        config.timeout = Span::secs(60);
    });
    rig.submit();
    rig.seen();
    for _ in 0..3 {
        rig.pass(Span::secs(2));
    }
    let asked = rig.sent.iter().filter_map(|(_, datagram)| ordain_wire::path::room_of(datagram)).map(usize::from);
    assert_eq!(asked.collect::<Vec<_>>(), [ordain_wire::PAYLOAD_MIN; 2], "from the second retry on");
}

#[test]
fn server_that_refuses_a_session_as_no_member_gets_no_requests() {
    let mut rig = Rig::open_with(grant(Notice::FREELY), many);
    rig.submit();
    let open = Seen { request: Default::default(), ..rig.seen().remove(0) };
    rig.refuse(&open, Refusal::NotMember, false, 0);
    for _ in 0..9 {
        rig.submit();
        assert_ne!(rig.seen()[0].server, open.server);
    }
}
