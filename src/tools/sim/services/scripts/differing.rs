//! Replicas whose functions or stores differ from those of their peers stop, or report it.
use ordain_client::{Call, Failure, Registry};
use ordain_types::{Fix, OrderNo, Span};
use ordain_wire::data::votes;
use ordain_wire::data::voting::Message;

use super::steps::{
    Returned, await_answer, call, expect_stop, has_stopped, has_warned, is_slow, messages, order_new, pause, raises,
    resume, rows, send, start, start_with, wait_ms,
};
use super::{OTHER, SHARD, assert_needed, assert_passes, calm_plan};
use crate::check::{Broken, hold};
use crate::services::bank::Kind;
use crate::services::database::Connection;
use crate::services::plan::{Plan, Retention, Trouble};
use crate::services::replicas::{Function, RAISED, sound};
use crate::services::world::{SPEED, World};

/// The words with which a replica stops if its checksum differs.
const DIFFERS: &str = "differs";

fn has_other_result(database: &mut Connection, call: &mut Call<'_>) -> Returned {
    sound(database, call).map(|_| b"another result".to_vec())
}

/// Decides a call while one replica is paused, and expects that one to stop.
fn expect_late_stop(world: &mut World, functions: &[Function], late: usize, words: &str) -> Result<(), Broken> {
    start_with(world, functions)?;
    pause(world, late);
    assert!(call(world, Kind::Sound, &world.plan.shard_ids())?.is_ok());
    expect_stop(world, late, words)?;
    assert_eq!(rows(world, late), 0);
    Ok(())
}

#[test]
fn a_replica_with_another_result_stops_before_it_commits() {
    assert_needed(calm_plan(1, 2), Fix::CompareDigests, "goes on", |world| {
        expect_late_stop(world, &[sound, has_other_result], 1, DIFFERS)
    });
}

#[test]
fn a_replica_whose_function_fails_despite_a_success_stops_with_that_reason() {
    assert_needed(calm_plan(1, 2), Fix::StopDespiteYes, "another reason", |world| {
        expect_late_stop(world, &[sound, raises], 1, RAISED)
    });
}

fn gives<const VERDICT: u8>(_: &mut Connection, call: &mut Call<'_>) -> Returned {
    call.give_verdict(&[VERDICT]).map(|()| Vec::new())
}

fn reads(_: &mut Connection, call: &mut Call<'_>) -> Returned {
    call.verdict_of(SHARD).map(|_| Vec::new())
}

#[test]
fn a_replica_with_another_verdict_stops_before_it_commits() {
    assert_needed(calm_plan(2, 2), Fix::CompareVerdicts, "goes on", |world| {
        expect_late_stop(world, &[gives::<1>, gives::<2>, reads, reads], 1, DIFFERS)
    });
}

#[test]
fn a_replica_that_reads_other_verdicts_stops_before_it_commits() {
    assert_needed(calm_plan(2, 2), Fix::CompareVerdictsRead, "goes on", |world| {
        let ignores: Function = |_, _| Ok(Vec::new());
        expect_late_stop(world, &[gives::<1>, gives::<1>, reads, ignores], 3, DIFFERS)
    });
}

#[test]
fn a_trusted_replica_goes_on_with_the_decided_checksum() {
    assert_passes(calm_plan(1, 2), |world| {
        expect_late_stop(world, &[has_other_result, sound], 1, DIFFERS)?;
        world.replicas[0].process.kill();
        world.replicas[1].trust_through = OrderNo::new(world.cluster.order.len() as u64);
        resume(world, 1);
        assert!(call(world, Kind::Sound, &[SHARD])?.is_ok());
        assert!(has_warned(world, 1, "trust_through"));
        Ok(())
    });
}

fn is_slow_and_wrong(database: &mut Connection, call: &mut Call<'_>) -> Returned {
    is_slow(database, call).map(|_| b"another result".to_vec())
}

/// After a start, a replica's batches are small. So it commits the first calls of a long vote before it can compare.
#[test]
fn a_late_replica_answers_nothing_that_it_has_yet_to_compare() {
    assert_needed(calm_plan(1, 2), Fix::AnswerAfterComparison, "is answered", |world| {
        start_with(world, &[sound, is_slow_and_wrong])?;
        world.replicas[1].process.kill();
        pause(world, 0);
        let first = send(world, 20, &[SHARD])?.remove(0);
        wait_ms(world, 10)?;
        resume(world, 0);
        world.run_until("the decision", |world| rows(world, 0) == 20)?;
        world.replicas[0].process.kill();

        let caller = world.caller("shop");
        world.add_program(move || caller.call_at_once(&[first]));
        let stopped = expect_stop(world, 1, DIFFERS);
        assert!(rows(world, 1) > 0);
        hold!(world.log.borrow().heard.is_empty(), "I52", "a call is answered with a result that was not compared");
        stopped
    });
}

#[test]
fn a_replica_that_a_peers_decline_overrules_reports_it_and_goes_on() {
    for rule in [Fix::CheckPeersDecline, Fix::ReportOverruled] {
        assert_needed(calm_plan(2, 2), rule, "unnoticed", |world| {
            let declines: Function = |_, _| Err(Failure::Declined("by mistake".to_owned()));
            start_with(world, &[declines, sound, sound, sound])?;
            pause(world, 1);
            assert!(call(world, Kind::Sound, &[SHARD, OTHER])?.is_err());
            resume(world, 1);
            wait_ms(world, 100)?;
            let reports = messages(world, |message| matches!(message, Message::Overruled { replica: "b", by: "a" }));
            let marker = world.cluster.ledger().unwrap().backlog(votes::stopped_cursor(world.replicas[1].cursor));
            hold!(reports == 1 && marker.is_some(), "R-DECLINE", "the decline goes unnoticed");
            assert!(rows(world, 1) == 1 && !has_stopped(world, 1) && has_warned(world, 1, "declined it first"));

            wait_ms(world, 1_000)?;
            pause(world, 1);
            assert!(call(world, Kind::Sound, &[SHARD, OTHER])?.is_err());
            resume(world, 1);
            wait_ms(world, 2_000)?;
            let marker = world.cluster.ledger().unwrap().backlog(votes::stopped_cursor(world.replicas[1].cursor));
            assert!(marker.is_some_and(|marker| marker.acked == marker.last), "the report holds a backlog");
            let report = votes::stopped_cursor(world.replicas[1].cursor);
            let is_reported = |world: &World| world.cluster.ledger().unwrap().backlog(report).is_some();
            wait_ms(world, 50_000 / SPEED - 2_000)?;
            assert!(is_reported(world), "the report stays for a minute");
            world.run_until("the report to be withdrawn", |world| !is_reported(world))
        });
    }
}

#[test]
fn a_reworded_decline_stops_a_replica_with_the_way_to_go_on() {
    assert_needed(calm_plan(1, 2), Fix::CompareDigests, "goes on", |world| {
        let declines: Function = |_, _| Err(Failure::Declined("no".to_owned()));
        let reworded: Function = |_, _| Err(Failure::Declined("in other words".to_owned()));
        start_with(world, &[declines, reworded])?;
        pause(world, 1);
        assert!(call(world, Kind::Sound, &[SHARD])?.is_err());
        let order = world.cluster.sequence(SHARD).last().expect("a call was ordered").order;
        expect_stop(world, 1, "a reworded decline")?;
        assert!(world.replicas[1].last_stop.as_ref().unwrap().contains(&format!("`trust_through` set to {order},")));

        world.replicas[1].trust_through = order;
        resume(world, 1);
        world.run_until("the replica to go on", World::is_settled)
    });
}

#[test]
fn the_later_of_two_processes_under_one_name_stops() {
    assert_needed(Plan { trouble: Trouble::Namesake, ..calm_plan(1, 2) }, Fix::FindNamesake, "one name", |world| {
        start(world)?;
        world.finish()
    });
}

/// Has the second replica miss a failure, and then so many transactions that the servers no longer retain it.
fn miss_a_failure(world: &mut World) -> Result<(), Broken> {
    send(world, 40, &[SHARD])?;
    order_new(world, Kind::Unwanted, &[SHARD, OTHER])?;
    assert!(await_answer(world)?.is_err());
    send(world, 100, &[OTHER])?;
    world.run_until("the other shard", |world| rows(world, 2) == 101)
}

#[test]
fn a_replica_that_has_missed_a_decision_stops() {
    let plan = Plan { retention: Retention::Few, ..calm_plan(2, 2) };
    assert_needed(plan, Fix::RequireAllDecisions, "the replica", |world| {
        start_with(world, &[sound, sound, sound, sound])?;
        world.replicas[1].process.kill();
        miss_a_failure(world)?;
        // The operator moves its vote cursor to the end.
        let cursor = votes::vote_cursor(world.replicas[1].cursor).unwrap();
        let last = world.cluster.ledger().unwrap().backlog(cursor).unwrap().last;
        let connector = world.cluster.connector("responder");
        world.run_program("the operator", move || {
            Registry::from(connector.reader(Span::secs(60))?).ack_cursor(cursor, last)?;
            Ok(())
        })?;
        expect_stop(world, 1, "no longer")?;
        hold!((rows(world, 1) == 0), "I50", "the replica has applied a call that has failed");
        Ok(())
    });
}

#[test]
fn the_servers_keep_the_decisions_for_a_replica_that_is_away() {
    assert_needed(
        Plan { retention: Retention::Few, ..calm_plan(2, 2) },
        Fix::KeepVotes,
        "stops without cause",
        |world| {
            start(world)?;
            world.replicas[1].process.kill();
            miss_a_failure(world)?;
            // It reads all decisions before it has followed them, and needs them again after a crash.
            world.replicas[1].function = Some(is_slow);
            resume(world, 1);
            world.run_until("the first commits", |world| rows(world, 1) > 20)?;
            world.replicas[1].process.kill();
            world.replicas[1].function = None;
            world.finish()
        },
    );
}
