//! The checks notice a schedule that was falsified after it had passed.
use std::rc::Rc;

use ordain_client::ServeError;
use ordain_types::ParticipantSeq;

use crate::cluster::Step;
use crate::services::bank::{Kind, Outcome};
use crate::services::callers::{VETO_REASON, deposit};
use crate::services::log::{FailedByVeto, FreshRead, Row};
use crate::services::plan::{Disaster, Plan};
use crate::services::replicas::WRONG;
use crate::services::scripts::steps::{call, order_new, restore_from, resume, settle_a_call, start};
use crate::services::scripts::{OTHER, SHARD, calm_plan, world_of};
use crate::services::world::World;

/// A success and then a decline, both of two shards with two replicas.
fn passed_schedule() -> World {
    let mut world = world_of(0, 1, calm_plan(2, 2));
    start(&mut world).unwrap();
    settle_a_call(&mut world, &[SHARD, OTHER]).unwrap();
    call(&mut world, Kind::Unwanted, &[SHARD, OTHER]).unwrap().unwrap_err();
    world.finish().unwrap();
    world
}

fn assert_noticed(rule: &str, words: &str, falsify: impl FnOnce(&mut World)) {
    let mut world = passed_schedule();
    falsify(&mut world);
    let broken = world.check().unwrap_err();
    assert!(broken.rule == rule && broken.what.contains(words), "{broken:?}");
}

fn change_row(world: &World, index: usize, change: impl FnOnce(Outcome) -> Outcome) {
    let row = &mut world.replicas[3].disk.borrow_mut().rows[index];
    *row = Rc::new(Row { outcome: change(row.outcome.clone()), record: String::new(), ..**row });
}

#[test]
fn a_call_that_is_split_is_noticed() {
    assert_noticed("I50", "not Some(Success", |world| change_row(world, 0, |_| Err(VETO_REASON.to_owned())));
    assert_noticed("I50", "not Some(Failure", |world| change_row(world, 1, |_| Ok(String::new())));
}

#[test]
fn a_reason_that_nobody_has_given_is_noticed() {
    assert_noticed("I50", VETO_REASON, |world| change_row(world, 1, |_| Err(VETO_REASON.to_owned())));
}

#[test]
fn a_wrong_result_that_no_replica_has_found_is_noticed() {
    assert_noticed("I50", "differ unseen", |world| change_row(world, 0, |it| it.map(|text| format!("{text}{WRONG}"))));
}

#[test]
fn a_commit_before_its_decision_is_noticed() {
    assert_noticed("I51", "before its decision", |world| world.log.borrow_mut().commits[0].at = 0);
}

#[test]
fn an_answer_before_its_commit_is_noticed() {
    assert_noticed("I52", "before any commit", |world| world.log.borrow_mut().heard[0].at = 0);
}

#[test]
fn an_answer_that_changes_is_noticed() {
    assert_noticed("I52", "has changed", |world| {
        let heard = &mut world.log.borrow_mut().heard;
        let mut again = heard[0].clone();
        again.outcome = again.outcome.map(|text| format!("{text}{WRONG}"));
        heard.push(again);
    });
}

#[test]
fn a_veto_that_has_had_no_effect_is_noticed() {
    assert_noticed("I52", "the operator was told", |world| {
        let mut log = world.log.borrow_mut();
        let call = log.heard[0].call;
        log.vetoed.insert(call);
        log.failed_by_veto.push(FailedByVeto { shard: SHARD, call, at: 0 });
    });
}

#[test]
fn a_good_call_that_fails_needs_an_excuse_of_its_own() {
    let mut world = passed_schedule();
    world.kill_shard(OTHER);
    let caller = world.caller("shop");
    let transfer = deposit(&mut world.rng, &[SHARD, OTHER]);
    world.run_program("the call", move || caller.send_all(&[transfer])).unwrap();
    world.veto(SHARD, ParticipantSeq::new(world.cluster.sequence(SHARD).count() as u64));
    world.finish().unwrap();

    let other_call = world.log.borrow().heard[0].call;
    world.log.borrow_mut().vetoed = [other_call].into();
    assert!(world.check().unwrap_err().what.contains("fails without a reason"));
}

/// A restore has lost the only call, and the replica has been rebuilt.
fn after_a_restore() -> World {
    let mut world = world_of(0, 1, Plan { disaster: Disaster::Restore, ..calm_plan(1, 1) });
    start(&mut world).unwrap();
    let backup = world.backup();
    settle_a_call(&mut world, &[SHARD]).unwrap();
    restore_from(&mut world, backup).unwrap();
    world.finish().unwrap();
    world
}

#[test]
fn what_the_operator_was_told_before_a_restore_is_checked() {
    let world = after_a_restore();
    let call = world.log.borrow().heard[0].call;
    world.log.borrow_mut().vetoed.insert(call);
    world.log.borrow_mut().failed_by_veto.push(FailedByVeto { shard: SHARD, call, at: 0 });
    assert!(world.check().unwrap_err().what.contains("the operator was told"));
}

#[test]
fn a_read_before_a_restore_must_have_seen_the_calls_that_were_then_lost() {
    let world = after_a_restore();
    let ordered = world.restore.as_ref().unwrap().old_order.len();
    let read = FreshRead { shard: SHARD, ordered, is_after_restore: false, ended_at: 0, rows: Vec::new() };
    world.log.borrow_mut().fresh_reads.push(read);
    assert!(world.check().unwrap_err().what.contains("is stale"));
}

/// Gives the rebuilt database its lost call again. The bookmark does not show that, so the replica goes on.
fn with_a_hidden_lost_call() -> World {
    let world = after_a_restore();
    let lost = Rc::clone(&world.log.borrow().commits[0].rows[0]);
    world.replicas[0].disk.borrow_mut().rows = vec![lost];
    world
}

#[test]
fn a_database_with_a_lost_call_must_vote_on_nothing_new_and_apply_nothing_new() {
    let mut world = with_a_hidden_lost_call();
    world.replicas[0].process.kill();
    order_new(&mut world, Kind::Sound, &[SHARD]).unwrap();
    resume(&mut world, 0);
    let broken = world.run_until("the call to end", World::have_programs_ended).unwrap_err();
    assert!(broken.rule == "I51" && broken.what.contains("votes in the new history"), "{broken:?}");

    let new = Rc::clone(&world.log.borrow().commits[1].rows[0]);
    world.replicas[0].disk.borrow_mut().rows.push(new);
    let broken = world.check_step(0, &Step::Waits).unwrap_err();
    assert!(broken.rule == "I51" && broken.what.contains("applies one of the new history"), "{broken:?}");
}

#[test]
fn a_replica_with_a_lost_call_must_stop_and_name_the_cut() {
    let mut world = with_a_hidden_lost_call();
    assert_eq!(world.check_step(0, &Step::Returned(ServeError::VotesGone)).unwrap_err().rule, "I51");
    assert_eq!(world.await_stops_beyond_cut().unwrap_err().rule, "I51");
}
