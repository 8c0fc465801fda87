//! The order number that requests name: where it comes from, that it never changes, and when a newer one is fetched.

use ordain::{Instance, NodeId, OrderNo, Refusal, RetryToken, Span};
use ordain_client::sans_io::{Ask, Machine, SubmitError};
use ordain_types::{RequestNo, SessionId};
use ordain_wire::client::Refused;

use super::fake_cluster::{Ended, INSTANCE, Rig, server_id, tx};

/// A client whose servers have given 500 numbers, and say so.
fn reported() -> Rig {
    let mut rig = Rig::new(|_| {});
    rig.last = 500;
    assert!(rig.seen().is_empty());
    rig
}

fn named(rig: &mut Rig) -> Vec<Option<u64>> {
    rig.seen().iter().map(|seen| seen.since).collect()
}

fn submit_with(machine: &mut Machine, now: ordain_types::LocalTime, token: RetryToken) -> Result<(), SubmitError> {
    machine.submit_with(now, &Ask { tx: tx(99), participants: &[NodeId::new(1)], depth: 0, user: 99 }, token).map(drop)
}

#[test]
fn a_token_comes_although_the_timeout_is_shorter_than_the_round_trip() {
    let mut rig = Rig::new(|config| config.timeout = Span::millis(2));
    rig.last = 500;
    assert!(rig.seen().is_empty());
    rig.pass(Span::secs(1));
    assert_eq!(rig.machine.retry_token(rig.now), None);
    for _ in 0..200 {
        rig.pass(Span::millis(1));
    }
    assert!(rig.seen().is_empty() && rig.machine.retry_token(rig.now).is_some());
}

#[test]
fn a_request_keeps_the_number_of_its_first_attempt_and_later_ones_name_newer_ones() {
    let mut rig = reported();
    let _both = [rig.submit(), rig.submit()];
    let seen = rig.seen();
    assert_eq!([seen[0].since, seen[1].since], [Some(500); 2]);
    rig.answer(server_id(1), &seen[1], 700);
    rig.pass(Span::millis(20));
    rig.submit();
    submit_with(&mut rig.machine, rig.now, RetryToken::new(INSTANCE, OrderNo::new(3))).unwrap();
    let mut seen: Vec<_> = rig.seen().iter().map(|seen| (seen.request.get(), seen.since)).collect();
    seen.sort_unstable();
    assert_eq!(seen, [(1, Some(500)), (3, Some(700)), (4, Some(3))]);
}

#[test]
fn an_idle_client_first_asks_all_servers_for_a_number_and_retries_if_that_is_lost() {
    let mut rig = reported();
    rig.pass(Span::secs(3_600));
    rig.last = 9_000_000;
    let _both = [rig.submit(), rig.submit()];
    rig.flush();
    assert_eq!(rig.sent.drain(..).map(|(server, _)| server).collect::<Vec<_>>(), [1, 2, 3].map(server_id));
    rig.pass(rig.machine.deadline().since(rig.now));
    assert_eq!((named(&mut rig), named(&mut rig)), (vec![], vec![Some(9_000_000); 2]));
    assert_eq!((rig.counters().late, rig.counters().retries, rig.machine.sessions_open()), (0, 0, 1));
}

#[test]
fn an_answer_that_waited_in_the_socket_is_no_recent_number() {
    let mut rig = reported();
    rig.submit();
    let seen = rig.seen().remove(0);
    rig.now = rig.now.plus(Span::secs(1));
    rig.answer(server_id(1), &seen, 501);
    rig.last = 800_000;
    assert_eq!(rig.machine.retry_token(rig.now), None);
    assert!(rig.seen().is_empty());
    assert_eq!(rig.machine.retry_token(rig.now), Some(RetryToken::new(INSTANCE, OrderNo::new(800_000))));
}

#[test]
fn a_number_that_the_servers_have_refused_as_too_old_is_not_used_again() {
    let mut rig = reported();
    let user = rig.submit();
    rig.last = 9_000_000;
    // The second attempt asks the servers to search their archives.
    while let Some(seen) = rig.seen().pop() {
        assert_eq!(seen.since, Some(500));
        rig.refuse(&seen, Refusal::WindowExceeded, true, 0);
    }
    assert!(rig.notes.ended.contains_key(&user));
    rig.submit();
    assert_eq!((named(&mut rig), named(&mut rig)), (vec![], vec![Some(9_000_000)]));
}

#[test]
fn requests_go_if_all_servers_refuse_a_number_and_the_asking_ends_with_the_last_request() {
    let mut rig = reported();
    rig.pass(Span::secs(1));
    let user = rig.submit();
    let refused = Refused {
        request: RequestNo::new(0),
        retry_after_us: 0,
        reason: Refusal::NotMember,
        is_final: false,
        detail: 0,
    };
    rig.flush();
    rig.sent.clear();
    for id in 1..=3 {
        rig.say(server_id(id), SessionId::default(), |body| refused.put(body).unwrap());
    }
    assert_eq!(named(&mut rig), [Some(500)]);
    for _ in 0..60 {
        rig.pass(Span::millis(100));
    }
    assert_eq!((&rig.notes.ended[&user], rig.machine.deadline()), (&Ended::Unanswered, ordain_types::LocalTime::NEVER));
}

#[test]
fn a_token_of_another_instance_is_refused() {
    let mut rig = Rig::open(|_| {});
    let other = RetryToken::new(Instance::new(1), OrderNo::new(3));
    assert_eq!(submit_with(&mut rig.machine, rig.now, other), Err(SubmitError::InstanceChanged(INSTANCE)));
    submit_with(&mut rig.machine, rig.now, RetryToken::new(INSTANCE, OrderNo::new(3))).unwrap();
    assert_eq!(named(&mut rig), [Some(3)]);
}
