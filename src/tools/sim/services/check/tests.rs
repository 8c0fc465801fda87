//! The checks notice a schedule that was falsified after it had passed.
use std::rc::Rc;

use ordain_types::ParticipantSeq;

use crate::services::bank::{Kind, Outcome};
use crate::services::callers::{VETO_REASON, deposit};
use crate::services::log::{FailedByVeto, Row};
use crate::services::replicas::WRONG;
use crate::services::scripts::steps::{call, settle_a_call, start};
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
