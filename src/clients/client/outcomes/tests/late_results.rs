//! What a caller learns while its result is late.
use ordain_session::shared::decline;

use super::*;

const OTHER: NodeId = NodeId::new(8);

fn shared_ticket() -> Ticket {
    Ticket::new((1, 1, TxId::default()), SENDER, [ID.get(), OTHER.get()])
}

fn call_both(caller: &mut Sides, deadline: LocalTime) -> u32 {
    caller.questions.ask_for_call(at(0), deadline, shared_ticket(), true, &mut caller.outbox).unwrap()
}

fn reply(responder: &mut Sides, outcome: Result<&[u8], &str>, is_decided: bool) {
    let reply = Reply { outcome, declined_by: Some(OTHER), is_decided };
    responder.responder.as_mut().unwrap().give(at(0), &shared_ticket(), 0, reply, &mut responder.outbox).unwrap();
}

/// Lets the caller reach only this responder for a second, which gives `why` for each question that it cannot answer.
/// Returns how many answers it has sent.
fn run(caller: &mut Sides, responder: &mut Sides, why: impl Fn(u64) -> String) -> usize {
    let mut answers = 0;
    for ms in 0..=1_000 {
        pass(at(ms), (caller, 1), responder, |_| true);
        for question in questions(responder) {
            responder.responder.as_ref().unwrap().tell_waiting(question, &why(ms), &mut responder.outbox);
        }
        answers += pass(at(ms), (responder, 0), caller, |_| true).len();
    }
    answers
}

fn error_of(caller: &mut Sides, id: u32) -> OutcomeError {
    caller.questions.table.collect(id).unwrap().outcome.unwrap_err()
}

#[test]
fn a_timeout_has_the_latest_reason_of_the_first_participant_or_else_of_another() {
    for participant in [ID, OTHER] {
        let mut caller = Sides::new(1, None);
        let id = call_both(&mut caller, at(1_000));
        let why = |ms| if ms < 500 { "it is queued".to_owned() } else { "é".repeat(300) };
        let answers = run(&mut caller, &mut service(participant), why);
        assert!(answers <= 10, "{answers} messages in a second");
        let error = error_of(&mut caller, id);
        assert!(matches!(&error, OutcomeError::Stalled(text) if *text == "é".repeat(240)), "{error}");
    }
}

#[test]
fn the_pieces_of_two_reasons_are_never_joined() {
    let mut caller = Sides::new(1, None);
    let mut replica = service(ID);
    let id = call_both(&mut caller, at(10));
    pass(at(0), (&mut caller, 1), &mut replica, |_| true);
    let question = questions(&mut replica)[0];
    for why in ["a", "b"] {
        replica.responder.as_ref().unwrap().tell_waiting(question, &why.repeat(400), &mut replica.outbox);
    }
    pass(at(0), (&mut replica, 0), &mut caller, |index| index == 0 || index == 3);
    caller.questions.poll(at(10), &mut caller.outbox);
    assert!(matches!(error_of(&mut caller, id), OutcomeError::Timeout));
}

#[test]
fn the_other_participants_are_not_asked_while_the_result_may_be_on_its_way() {
    let mut caller = Sides::new(1, None);
    let mut other = service(OTHER);
    call_both(&mut caller, LocalTime::NEVER);
    let first_asked = (0..1_000).find(|ms| {
        pass(at(*ms), (&mut caller, 1), &mut other, |_| true);
        !questions(&mut other).is_empty()
    });
    assert_eq!(first_asked, Some(300));
}

#[test]
fn a_decided_failure_of_another_service_ends_the_call() {
    let ended_by = |reason: &str| {
        let mut caller = Sides::new(1, None);
        let mut other = service(OTHER);
        reply(&mut other, Err(reason), true);
        let id = call_both(&mut caller, LocalTime::NEVER);
        run(&mut caller, &mut other, |_| unreachable!());
        let answer = caller.questions.table.collect(id).unwrap();
        (answer.outcome.unwrap_err(), answer.declined_by)
    };
    assert!(matches!(ended_by(&"x".repeat(1_000)), (OutcomeError::Failed(text), None) if text.len() == 1_000));
    assert!(matches!(ended_by(&decline::reason_of("no")), (OutcomeError::Declined(text), Some(OTHER)) if text == "no"));
    assert!(matches!(ended_by(&decline::unavailable(ID, "down")), (OutcomeError::Unavailable { shard: ID, .. }, None)));
}

#[test]
fn a_success_or_an_undecided_failure_of_another_participant_does_not_and_is_requested_once() {
    for (outcome, is_decided) in [(Ok(&b"done"[..]), true), (Err("only here"), false)] {
        let mut caller = Sides::new(1, None);
        let mut other = service(OTHER);
        reply(&mut other, outcome, is_decided);
        let id = call_both(&mut caller, at(1_000));
        assert_eq!(run(&mut caller, &mut other, |_| unreachable!()), 1);
        assert!(matches!(error_of(&mut caller, id), OutcomeError::Timeout));
    }
}

#[test]
fn a_question_for_one_participants_outcome_goes_to_no_other() {
    let mut caller = Sides::new(1, None);
    let mut other = service(OTHER);
    reply(&mut other, Err("failed"), true);
    let id = caller.questions.ask(shared_ticket(), ID, 0, at(1_000)).unwrap();
    assert_eq!(run(&mut caller, &mut other, |_| unreachable!()), 0);
    assert!(matches!(error_of(&mut caller, id), OutcomeError::Timeout));
}
