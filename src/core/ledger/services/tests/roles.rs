//! R-ROLES.

use ordain_types::{Cause, Mutation, Refusal, RemovedRule, ServerId};
use ordain_wire::Features;
use ordain_wire::data::cursor::CursorId;
use ordain_wire::data::votes::MAGIC;
use ordain_wire::data::voting::{FORMAT, Message};
use ordain_wire::frame::IdShare;

use super::bench::{Bench, LIMITS, id, needs, sequence};
use crate::{DetailedOutcome, Ledger, Limits, OBSERVER_RANGES_MAX, Role, SERVICES_MAX, Speculation, Why};

const HELLO: Message<'_> = Message::Hello { replica: "a", process: 1 };

fn refused(why: impl Into<Why>) -> DetailedOutcome {
    DetailedOutcome::Refused(why.into())
}

#[test]
fn a_service_is_named_only_beside_participants_with_a_role() {
    needs(RemovedRule::OrderWithoutRoles, |bench| {
        bench.start(&[1]);
        bench.observe(10, 72);
        bench.call(&[2, 3, 10]);
        for seat in 0..64 {
            let mut ids: Vec<_> = (10..72).chain([1]).collect();
            ids.insert(seat.into(), 2);
            let ids: Vec<_> = ids.into_iter().map(u32::to_le_bytes).collect();
            let entry = bench.entry(&ids);
            assert_eq!(Speculation::new(64, 0).predict(&bench.ledger, &entry, IdShare::ALL, ServerId::default()), None);
            assert_eq!(bench.ledger.judge(&entry, IdShare::ALL, &[]), refused(Cause::NoRole(seat)));
            let known =
                bench.ledger.known(entry.principal, entry.session, entry.request, entry.tx, entry.participants, &[]);
            assert_eq!(known, Some(Err(Cause::NoRole(seat).into())), "the session remembers it");
        }
        bench.start(&[2]);
        bench.call(&[1, 2, 10]);
    });
}

#[test]
fn a_role_is_given_for_good() {
    let mut bench = Bench::new();
    bench.start(&[5]);
    assert_eq!(bench.observe(5, 5), refused(Cause::OtherRole));
    for (first, last) in [(4, 6), (9, 9), (20, u32::MAX), (7, 8), (0, 1)] {
        assert!(matches!(bench.observe(first, last), DetailedOutcome::Numbered(_)));
    }
    assert_eq!(bench.try_to_say(6, HELLO), refused(Cause::OtherRole));
    bench.start(&[5]);
    let roles = [1, 2, 4, 5, 9, 10, u32::MAX].map(|number| bench.ledger.role(id(number)));
    let observer = Some(Role::Observer);
    assert_eq!(roles, [observer, None, observer, Some(Role::Service), observer, None, observer]);
    assert_eq!(bench.ledger.services.roles.observers().len(), 3);
}

#[test]
fn the_tables_of_roles_have_limits() {
    let mut bench = Bench::with(Limits { participants: 4_000, ..LIMITS }, Mutation::NONE);
    bench.checks_snapshots = false;
    for number in 0..u32::try_from(OBSERVER_RANGES_MAX).unwrap() {
        bench.observe(10_000 + 2 * number, 10_000 + 2 * number);
    }
    assert_eq!(bench.observe(9_000, 9_998), refused(Cause::RolesFull));
    assert!(matches!(bench.observe(9_000, 9_999), DetailedOutcome::Numbered(_)));
    let services: Vec<_> = (1..).take(SERVICES_MAX).collect();
    bench.start(&services);
    assert_eq!(bench.try_to_say(0, HELLO), refused(Cause::RolesFull));
    bench.checks_snapshots = true;
    bench.start(&[1]);
}

#[test]
fn no_client_sends_a_decision_or_an_invalid_message() {
    let mut bench = Bench::new();
    bench.start(&[1]);
    let decision = Message::Decision(bench.decisions(1)[0]).to_vec();
    let garbage = [&MAGIC[..], &[FORMAT, b'?']].concat();
    for data in [decision, garbage, Message::Observers(id(3), id(2)).to_vec()] {
        assert_eq!(bench.send(&[sequence(1)], &data), refused(Refusal::Malformed));
    }
    assert_eq!(bench.send(&[sequence(2), sequence(3)], &HELLO.to_vec()), refused(Refusal::Malformed));
}

#[test]
fn votes_of_the_first_format_end_with_a_services_first_hello() {
    needs(RemovedRule::AcceptOldVotes, |bench| {
        let old_vote = [&MAGIC[..], &[1, 0]].concat();
        let ids = [sequence(1), sequence(2)];
        bench.start(&[3]);
        assert!(matches!(bench.send(&ids, &old_vote), DetailedOutcome::Numbered(_)));
        bench.start(&[2]);
        assert_eq!(bench.send(&ids, &old_vote), refused(Cause::Forbidden));
    });
}

#[test]
fn ids_with_a_role_never_expire() {
    needs(RemovedRule::ExpireRoles, |bench| {
        bench.start(&[1]);
        bench.observe(2, 2);
        bench.call(&[1, 2]);
        bench.call(&[3]);
        let ts = bench.tick();
        bench.ledger.put_in_force(ts, Some(Limits { retain_entries: 1, ..LIMITS }));
        bench.call(&[4]);
        let ts = bench.tick();
        bench.ledger.forget_idle(ts, bench.ledger.last_order());
        let stays = [1, sequence(1), 2, 3].map(|number| bench.ledger.participant(id(number)).is_some());
        assert_eq!(stays, [true, true, true, false]);
    });
}

#[test]
fn a_message_has_no_effect_until_the_rule_is_required() {
    let mut bench = Bench::new();
    let mut ledger = Ledger::new(LIMITS);
    ledger.require(bench.tick(), Features::BASELINE);
    let ids = [sequence(1).to_le_bytes()];
    for data in [HELLO.to_vec(), [&MAGIC[..], &[FORMAT]].concat()] {
        assert!(matches!(ledger.judge(&bench.entry(&ids), IdShare::ALL, &data), DetailedOutcome::Numbered(_)));
    }
    assert_eq!((ledger.role(id(1)), ledger.last_order().get()), (None, 2));
}

#[test]
fn only_a_new_role_needs_memory() {
    let mut bench = Bench::new();
    bench.send(&[7], b"data is in force");
    let mut growth = Vec::new();
    for (service, message) in [(1, HELLO), (1, HELLO), (2, HELLO), (3, Message::Observers(id(3), id(3)))] {
        let ids = [sequence(service).to_le_bytes()];
        let entry = bench.entry(&ids);
        growth.push(bench.ledger.growth_for_entry(&entry, &message.to_vec()));
        bench.deliver(&entry, &message.to_vec());
    }
    let [first, again, second, observers] = growth[..] else { unreachable!() };
    assert!(first > second && second > 100_000 && again == 0 && observers == 0, "{growth:?}");
}

#[test]
fn an_overruled_replica_is_remembered_until_it_starts_again() {
    let mut bench = Bench::new();
    bench.start(&[1]);
    bench.say(1, Message::Overruled { replica: "a", by: "b" });
    bench.say(1, Message::Hello { replica: "b", process: 2 });
    let cursor = |name| CursorId::new(Some(id(1)), name).unwrap();
    let overrulers =
        |bench: &Bench| ["stopped.a", "stopped.b", "a"].map(|name| bench.ledger.overruler_of(cursor(name)));
    assert_eq!(overrulers(&bench), [Some(cursor("b")), None, None]);
    bench.start(&[1]);
    assert_eq!(overrulers(&bench), [None; 3]);
    bench.say(1, Message::Overruled { replica: "a", by: "no \"name\"" });
    assert_eq!(overrulers(&bench), [None; 3]);
}
