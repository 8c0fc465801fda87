//! An asker and responders, joined by a server that passes everything on.
use ordain_types::{Instance, LocalTime, NodeId, Principal, ServerId, Span, Timestamp, TxId};
use ordain_wire::client::ToClient;
use ordain_wire::data::relay::{Asker, Relay, Verb};

use super::responder::Reply;
use super::sides::Sides;
use super::{OutcomeError, Question, Ticket};

mod late_results;
mod long_results;
mod with_servers;

const ID: NodeId = NodeId::new(7);
const SENDER: u64 = 5;
const OLD: Instance = Instance::new(0x1111);
const RESTORED: Instance = Instance::new(0x2222);

/// Whether the message with this index arrives.
type Arrives = fn(usize) -> bool;

fn ticket(order: u64) -> Ticket {
    Ticket::new((order, order, TxId::default()), SENDER, [ID.get()])
}

fn at(ms: u64) -> LocalTime {
    LocalTime::default().plus(Span::millis(ms))
}

/// Passes on the messages that `arrives` lets through, from a process with this nonce. Returns the verbs of all.
fn pass(now: LocalTime, from: (&mut Sides, u64), to: &mut Sides, arrives: impl FnMut(usize) -> bool) -> Vec<Verb> {
    pass_in(OLD, now, from, to, arrives)
}

fn pass_in(
    instance: Instance,
    now: LocalTime,
    (from, nonce): (&mut Sides, u64),
    to: &mut Sides,
    mut arrives: impl FnMut(usize) -> bool,
) -> Vec<Verb> {
    from.questions.poll(now, &mut from.outbox);
    let mut verbs = Vec::new();
    from.outbox.take_all(|message| {
        let asker = Asker { principal: Principal::new(SENDER), nonce, id: message.asker.id };
        let bytes = if message.verb == Verb::Ask { &[] } else { message.bytes };
        if arrives(verbs.len()) {
            to.on_message(now, ServerId::default(), instance, &ToClient::Relay(Relay { asker, bytes, ..message }));
        }
        verbs.push(message.verb);
    });
    verbs
}

fn give(responder: &mut Sides, now: LocalTime, order: u64, outcome: Result<&[u8], &str>) {
    let reply = Reply { outcome, declined_by: None, is_decided: false };
    responder.responder.as_mut().unwrap().give(now, &ticket(order), 0, reply, &mut responder.outbox).unwrap();
}

/// A responder as a service's replica has it.
fn service(id: NodeId) -> Sides {
    let mut replica = Sides::new(1, Some(id));
    replica.responder.as_mut().unwrap().answer_only(OLD);
    replica
}

/// Takes what a responder asks of its program.
fn questions(responder: &mut Sides) -> Vec<Question> {
    std::mem::take(&mut responder.responder.as_mut().unwrap().questions).into_iter().collect()
}

fn random_bytes(seed: u64, len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    fastrand::Rng::with_seed(seed).fill(&mut bytes);
    bytes
}

fn call(caller: &mut Sides, now: LocalTime, order: u64) -> u32 {
    caller.questions.ask_for_call(now, LocalTime::NEVER, ticket(order), true, &mut caller.outbox).unwrap()
}

/// After two calls, which have asked.
fn watching(nonce: u64, responder: &mut Sides) -> Sides {
    let mut caller = Sides::new(1, None);
    for order in [2 * nonce, 2 * nonce + 1] {
        call(&mut caller, at(1), order);
        assert!(pass(at(1), (&mut caller, nonce), responder, |_| true).contains(&Verb::Ask));
        give(responder, at(1), order, Ok(b"asked"));
        pass(at(1), (responder, 0), &mut caller, |_| true);
    }
    assert_eq!(std::iter::from_fn(|| caller.questions.table.collect_next()).count(), 2);
    caller
}

#[test]
fn results_come_unasked_before_or_after_their_places_and_a_lost_one_is_asked_for() {
    let mut responder = Sides::new(1, Some(ID));
    let mut caller = watching(1, &mut responder);
    let late = call(&mut caller, at(2), 10);
    let lost = call(&mut caller, at(2), 12);
    assert_eq!(pass(at(2), (&mut caller, 1), &mut responder, |_| true), []);
    for order in [10, 11, 12] {
        give(&mut responder, at(2), order, Ok(&order.to_le_bytes()));
    }
    pass(at(2), (&mut responder, 0), &mut caller, |index| index < 2);
    let early = call(&mut caller, at(3), 11);
    assert_eq!(pass(at(30), (&mut caller, 1), &mut responder, |_| true), [Verb::Ask]);
    pass(at(30), (&mut responder, 0), &mut caller, |_| true);
    let results = [late, early, lost].map(|id| caller.questions.table.collect(id).unwrap().outcome.unwrap()[0]);
    assert_eq!(results, [10, 11, 12]);
}

#[test]
fn a_responder_forgets_its_outcomes_when_it_follows_a_restore() {
    let mut caller = Sides::new(1, None);
    let mut responder = Sides::new(1, Some(ID));
    responder.responder.as_mut().unwrap().answer_only(OLD);
    give(&mut responder, at(0), 1, Ok(b"old"));
    let id = call(&mut caller, at(0), 1);
    pass_in(RESTORED, at(0), (&mut caller, 1), &mut responder, |_| true);
    assert_eq!(pass_in(RESTORED, at(0), (&mut responder, 0), &mut caller, |_| true), []);

    responder.responder.as_mut().unwrap().answer_only(RESTORED);
    pass_in(RESTORED, at(100), (&mut caller, 1), &mut responder, |_| true);
    give(&mut responder, at(100), 1, Ok(b"new"));
    pass_in(RESTORED, at(100), (&mut responder, 0), &mut caller, |_| true);
    assert_eq!(caller.questions.table.collect(id).unwrap().outcome.as_ref().unwrap(), b"new");
}

#[test]
fn an_unasked_result_for_a_call_from_before_a_restore_is_not_taken() {
    let mut responder = Sides::new(1, Some(ID));
    let mut caller = watching(1, &mut responder);
    let before = call(&mut caller, at(2), 10);
    give(&mut responder, at(2), 10, Ok(b"old"));
    assert_eq!(pass_in(RESTORED, at(2), (&mut responder, 0), &mut caller, |_| true), [Verb::Outcome]);
    let after = call(&mut caller, at(3), 11);
    assert_eq!(pass_in(RESTORED, at(3), (&mut caller, 1), &mut responder, |_| true), [Verb::Ask]);
    give(&mut responder, at(3), 11, Ok(b"new"));
    pass_in(RESTORED, at(3), (&mut responder, 0), &mut caller, |_| true);
    assert_eq!([before, after].map(|id| caller.questions.table.has_result(id)), [false, true]);
}

#[test]
fn a_call_that_learns_its_place_after_a_restore_takes_no_unasked_result() {
    for instance in [OLD, RESTORED] {
        let mut responder = Sides::new(1, Some(ID));
        let mut caller = watching(1, &mut responder);
        give(&mut responder, at(2), 10, Err("taken back"));
        assert_eq!(pass_in(instance, at(2), (&mut responder, 0), &mut caller, |_| true), [Verb::Piece]);
        caller.questions.begin_in(RESTORED);
        call(&mut caller, at(3), 10);
        assert!(caller.questions.table.with_results().next().is_none(), "through a server of {instance:?}");
        assert_eq!(pass_in(RESTORED, at(3), (&mut caller, 1), &mut responder, |_| true), [Verb::Ask]);
    }
}

#[test]
fn a_server_that_replies_in_a_new_instance_is_asked_again_at_once() {
    let mut caller = Sides::new(1, None);
    let mut responder = Sides::new(1, Some(ID));
    caller.questions.begin_in(OLD);
    for order in [1, 2] {
        give(&mut responder, at(0), order, Ok(b"new"));
        caller.questions.ask(ticket(order), ID, 0, LocalTime::NEVER).unwrap();
    }
    for ended in [0, 2] {
        assert_eq!(pass_in(RESTORED, at(0), (&mut caller, 1), &mut responder, |_| true), [Verb::Ask; 2]);
        pass_in(RESTORED, at(0), (&mut responder, 0), &mut caller, |_| true);
        assert_eq!(caller.questions.table.with_results().count(), ended);
    }
    assert_eq!(pass_in(RESTORED, at(0), (&mut caller, 1), &mut responder, |_| true), []);
}

#[test]
fn only_a_question_about_an_old_transaction_is_told_that_its_outcome_has_expired() {
    const OLD_CALL: u64 = 1 << 20;
    const NEW_CALL: u64 = 2 << 20;
    let mut responder = Sides::new(1, Some(ID));
    let mut caller = Sides::new(1, None);
    let old = caller.questions.ask(ticket(OLD_CALL), ID, 0, LocalTime::NEVER).unwrap();
    caller.questions.ask(ticket(NEW_CALL), ID, 0, LocalTime::NEVER).unwrap();
    pass(at(0), (&mut caller, 1), &mut responder, |_| true);
    let side = responder.responder.as_mut().unwrap();
    assert_eq!(side.questions.len(), 2);
    while let Some(question) = side.questions.pop_first() {
        side.tell_expired(question, Timestamp::new(OLD_CALL), &mut responder.outbox);
    }
    pass(at(1), (&mut responder, 1), &mut caller, |_| true);
    assert!(matches!(caller.questions.table.collect(old).unwrap().outcome, Err(OutcomeError::Expired)));
    assert!(caller.questions.table.with_results().next().is_none());
}

#[test]
fn callers_that_share_a_key_ask() {
    let mut responder = Sides::new(1, Some(ID));
    let _first = watching(1, &mut responder);
    let mut second = watching(2, &mut responder);
    call(&mut second, at(2), 10);
    assert_eq!(pass(at(2), (&mut second, 2), &mut responder, |_| true), [Verb::Ask]);
    give(&mut responder, at(2), 11, Ok(b""));
    assert_eq!(pass(at(2), (&mut responder, 0), &mut second, |_| true), []);
}

#[test]
fn the_pieces_of_replicas_that_differ_are_never_joined() {
    let mut caller = Sides::new(1, None);
    let mut replicas = [(); 2].map(|()| Sides::new(1, Some(ID)));
    give(&mut replicas[0], at(0), 1, Ok(&[1; 1_024]));
    give(&mut replicas[1], at(0), 1, Err(&"é".repeat(600)));
    let id = call(&mut caller, at(0), 1);
    let rounds: [(usize, Arrives); 3] = [(0, |index| index > 0), (1, |index| index < 3), (1, |index| index > 2)];
    for ((replica, arrives), ms) in rounds.into_iter().zip([0, 100, 200]) {
        assert!(caller.questions.table.with_results().next().is_none());
        pass(at(ms), (&mut caller, 1), &mut replicas[replica], |_| true);
        assert_eq!(pass(at(ms), (&mut replicas[replica], 0), &mut caller, arrives), [Verb::Piece; 5]);
    }
    assert!(
        matches!(&caller.questions.table.collect(id).unwrap().outcome, Err(OutcomeError::Failed(text)) if *text == "é".repeat(512))
    );
}

#[test]
fn a_long_wait_is_reported_after_ten_seconds_and_then_each_minute() {
    let mut caller = Sides::new(1, None);
    call(&mut caller, at(0), 1);
    let mut warns = |second: &u64| {
        caller.questions.poll(at(1_000 * second), &mut caller.outbox);
        caller.overdue(false).is_some_and(|text| text.contains("no server has answered"))
    };
    assert_eq!((0..100).filter(&mut warns).collect::<Vec<_>>(), [10, 70]);
}
