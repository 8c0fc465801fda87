//! Results that travel in pages.
use ordain_wire::data::relay::{OUTCOME_MAX, RESULT_MAX};

use super::*;
use crate::outcomes::{given, joins, pages};

/// One round trip without loss. Returns how many messages have come back.
fn exchange(ms: u64, caller: &mut Sides, replica: &mut Sides) -> usize {
    pass(at(ms), (caller, 1), replica, |_| true);
    pass(at(ms), (replica, 0), caller, |_| true).len()
}

fn result_of(caller: &mut Sides, id: u32) -> Option<Vec<u8>> {
    caller.questions.table.collect(id).map(|answer| answer.outcome.unwrap())
}

#[test]
fn eight_pages_take_one_round_trip_and_each_further_sixteen_one_more() {
    for (len, round_trips) in [(OUTCOME_MAX + 1, 1), (8_192, 1), (8_193, 2), (24_576, 2), (RESULT_MAX, 5)] {
        let mut caller = Sides::new(1, None);
        let mut replica = service(ID);
        let result = random_bytes(1, len);
        give(&mut replica, at(0), 1, Ok(&result));
        let id = call(&mut caller, at(0), 1);
        for _ in 0..round_trips {
            assert!(!caller.questions.table.has_result(id), "{len}");
            exchange(0, &mut caller, &mut replica);
        }
        assert_eq!(result_of(&mut caller, id), Some(result), "{len}");
        assert_eq!(questions(&mut replica), []);
    }
}

#[test]
fn only_the_result_of_a_service_may_be_long() {
    let mut replica = service(ID);
    let mut give = |number, len| {
        let reply = Reply { outcome: Ok(&vec![0; len]), declined_by: None, is_decided: true };
        replica.responder.as_mut().unwrap().give(at(0), &ticket(1), number, reply, &mut replica.outbox)
    };
    assert!(matches!(give(0, RESULT_MAX + 1), Err(OutcomeError::TooLong(_))));
    assert!(matches!(give(1, OUTCOME_MAX + 1), Err(OutcomeError::TooLong(_))));
    give(0, RESULT_MAX).unwrap();
    assert!(matches!(give(0, RESULT_MAX - 1), Err(OutcomeError::Changed)));
    assert!(matches!(Reply::by_hand(Ok(&[0; OUTCOME_MAX + 1])), Err(OutcomeError::TooLong(_))));
}

#[test]
fn an_outcome_with_the_number_of_a_page_is_still_the_programs_own() {
    let mut caller = Sides::new(1, None);
    let mut responder = Sides::new(1, Some(ID));
    give(&mut responder, at(0), 1, Ok(b"result"));
    for number in [192, 255] {
        let id = caller.questions.ask(ticket(1), ID, number, LocalTime::NEVER).unwrap();
        exchange(0, &mut caller, &mut responder);
        assert_eq!(questions(&mut responder), [Question { order: ticket(1).order(), number }]);
        let reply = Reply::by_hand(Ok(&[7; OUTCOME_MAX])).unwrap();
        responder.responder.as_mut().unwrap().give(at(0), &ticket(1), number, reply, &mut responder.outbox).unwrap();
        exchange(0, &mut caller, &mut responder);
        assert_eq!(result_of(&mut caller, id).unwrap(), [7; OUTCOME_MAX]);
    }
}

#[test]
fn a_watching_caller_needs_no_pause_whether_the_pages_come_before_or_after_its_place() {
    let mut replica = service(ID);
    let mut caller = watching(1, &mut replica);
    let result = random_bytes(1, 5_000);
    let after = call(&mut caller, at(2), 10);
    for order in [10, 11] {
        give(&mut replica, at(2), order, Ok(&result));
    }
    pass(at(2), (&mut replica, 0), &mut caller, |_| true);
    assert_eq!(result_of(&mut caller, after).unwrap(), result);
    let before = call(&mut caller, at(2), 11);
    exchange(2, &mut caller, &mut replica);
    assert_eq!(result_of(&mut caller, before).unwrap(), result);
}

#[test]
fn losses_are_made_up_for_also_if_the_end_of_every_burst_is_lost() {
    let mut random = fastrand::Rng::with_seed(1);
    let mut third_is_lost = |_| random.u8(..3) > 0;
    let mut end_is_lost = |index| index < 7;
    let paths: [&mut dyn FnMut(usize) -> bool; 2] = [&mut third_is_lost, &mut end_is_lost];
    for arrives in paths {
        let mut caller = Sides::new(1, None);
        let mut replica = service(ID);
        let result = random_bytes(1, RESULT_MAX);
        give(&mut replica, at(0), 1, Ok(&result));
        let id = call(&mut caller, at(0), 1);
        let joined = (0..5_000).find_map(|ms| {
            pass(at(ms), (&mut caller, 1), &mut replica, &mut *arrives);
            pass(at(ms), (&mut replica, 0), &mut caller, &mut *arrives);
            result_of(&mut caller, id)
        });
        assert!(joined == Some(result));
    }
}

#[test]
fn the_pages_of_replicas_that_differ_are_never_mixed() {
    let mut caller = Sides::new(1, None);
    let results = [1, 2].map(|seed| random_bytes(seed, 20_000));
    let mut replicas = [service(ID), service(ID)];
    for (replica, result) in replicas.iter_mut().zip(&results) {
        give(replica, at(0), 1, Ok(result));
    }
    let id = call(&mut caller, at(0), 1);
    // The first replica dies after its first answer.
    exchange(0, &mut caller, &mut replicas[0]);
    let joined = (0..1_000).find_map(|ms| {
        exchange(ms, &mut caller, &mut replicas[1]);
        result_of(&mut caller, id)
    });
    assert!(joined.as_ref() == Some(&results[1]));
}

#[test]
fn a_replica_that_has_restarted_is_asked_only_for_the_result() {
    let mut caller = Sides::new(1, None);
    let mut replica = service(ID);
    let result = random_bytes(1, 20_000);
    give(&mut replica, at(0), 1, Ok(&result));
    let id = call(&mut caller, at(0), 1);
    exchange(0, &mut caller, &mut replica);
    let mut restarted = service(ID);
    assert_eq!(exchange(0, &mut caller, &mut restarted), 0);
    assert_eq!(questions(&mut restarted), [Question { order: ticket(1).order(), number: 0 }]);
    give(&mut restarted, at(0), 1, Ok(&result));
    let joined = (0..200).find_map(|ms| {
        exchange(ms, &mut caller, &mut restarted);
        result_of(&mut caller, id)
    });
    assert!(joined == Some(result));
}

#[test]
fn a_page_goes_only_to_an_asker_that_may_know_the_result() {
    let mut caller = Sides::new(1, None);
    let mut replica = service(ID);
    let of_another = Ticket { sender: Some(Principal::new(SENDER + 1)), ..ticket(1) };
    let reply = Reply { outcome: Ok(&[7; 5_000]), declined_by: None, is_decided: true };
    replica.responder.as_mut().unwrap().give(at(0), &of_another, 0, reply, &mut replica.outbox).unwrap();
    caller.questions.ask(ticket(1), ID, pages::number_of(1), LocalTime::NEVER).unwrap();
    pass(at(0), (&mut caller, 1), &mut replica, |_| true);
    assert_eq!(pass(at(0), (&mut replica, 0), &mut caller, |_| true), [Verb::Forbidden]);
}

#[test]
fn more_results_than_either_side_keeps_all_come_and_cause_no_flood() {
    let count = (given::LONG_BYTES_MAX.max(joins::BYTES_MAX) / RESULT_MAX + 50) as u64;
    let mut caller = Sides::new(1, None);
    let mut replica = service(ID);
    let result = random_bytes(1, RESULT_MAX);
    for order in 1..=count {
        give(&mut replica, at(0), order, Ok(&result));
        call(&mut caller, at(0), order);
    }
    let (mut joined, mut lookups) = (0, 0);
    for step in 0..8_000 {
        let messages = exchange(step / 4, &mut caller, &mut replica);
        assert!(messages < 2_500, "{messages} messages at once");
        for Question { order, .. } in questions(&mut replica) {
            give(&mut replica, at(step / 4), order.get(), Ok(&result));
            lookups += 1;
        }
        while let Some((_, answer)) = caller.questions.table.collect_next() {
            assert!(answer.outcome.unwrap() == result);
            joined += 1;
        }
    }
    assert_eq!(joined, count);
    assert!((50..2 * count).contains(&lookups), "{lookups} lookups");
}
