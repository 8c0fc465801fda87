//! Scripts of cases that random schedules seldom reach. Each passes with all rules, and fails without its own.
use ordain_os::simulated::Fix;
use ordain_protocol::mutations::RemovedRule;
use ordain_types::{Mutated, NodeId, ParticipantSeq};

use super::bank::Transfer;
use super::callers::deposit;
use super::log::Place;
use super::plan::{Coupling, Plan, Retention, Trouble};
use super::readers::Reader;
use super::world::World;
use crate::check::Broken;
use crate::journaled::MS;
use crate::{Faults, Schedule};

const SHARD: NodeId = NodeId::new(1);
/// A script's timing depends a little on its seed.
const SEEDS: u64 = 8;

type Script = fn(&mut World) -> Result<(), Broken>;

const fn calm_plan(replicas: usize) -> Plan {
    Plan {
        shards: 1,
        replicas,
        coupling: Coupling::Alone,
        trouble: Trouble::None,
        trouble_from: 0,
        retention: Retention::All,
        has_crashes: false,
        has_server_faults: false,
        has_restore: true,
    }
}

fn world_of(seed: u64, servers: usize, plan: Plan) -> World {
    World::with_plan(&Schedule::new(seed, servers, Faults::All), plan, fastrand::Rng::with_seed(seed))
}

fn play(seed: u64, replicas: usize, script: Script) -> Result<(), Broken> {
    play_in(world_of(seed, 1, calm_plan(replicas)), script)
}

fn play_in(mut world: World, script: Script) -> Result<(), Broken> {
    world.start_replicas()?;
    script(&mut world)?;
    world.finish()
}

fn assert_needed(rule: Fix, words: &str, replicas: usize, script: Script) {
    assert_needed_in(calm_plan(replicas), rule, words, script);
}

fn assert_needed_in(plan: Plan, rule: Fix, words: &str, script: Script) {
    let mut violations = Vec::new();
    for seed in 0..SEEDS {
        play_in(world_of(seed, 1, plan), script).unwrap();
        Fix::undo(Mutated::new(rule));
        let played = play_in(world_of(seed, 1, plan), script);
        Fix::undo(Mutated::NONE);
        violations.extend(played.err());
    }
    println!("{rule:?}: {violations:?}");
    assert!(violations.iter().any(|broken| broken.what.contains(words)));
}

fn order_a_call(world: &mut World) -> Result<(), Broken> {
    let before = world.cluster.sequence(SHARD).count();
    let transfer = deposit(&mut world.rng, SHARD);
    world.add_caller(vec![transfer]);
    world.run_until("the call to be ordered", |world| world.cluster.sequence(SHARD).count() > before)
}

#[test]
fn a_replica_that_was_frozen_through_a_restore_drops_the_calls_in_its_socket() {
    assert_needed(Fix::ConfirmCalls, "after a restore has lost it", 2, |world| {
        order_a_call(world)?;
        world.run_until("the call to settle", World::is_settled)?;
        let backup = world.cluster.backup();
        let wakes_at = world.cluster.now + 400 * MS;
        world.replicas[0].process.pause(wakes_at);
        order_a_call(world)?;
        world.advance_to(world.cluster.now + 20 * MS)?;
        world.restore_from(backup)
    });
}

/// Freezes the first replica at a new call. It has read its peer's yes by then, so it need not wait for a vote.
fn freeze_at_a_call(world: &mut World, place: Place) -> Result<(), Broken> {
    world.replicas[0].process.pause(world.cluster.now + 30 * MS);
    order_a_call(world)?;
    let calls = world.cluster.sequence(SHARD).count();
    world.run_until("the peer to commit", |world| world.replicas[1].disk.borrow().rows.len() == calls)?;
    world.log.borrow_mut().freezes_in = Some(place);
    world.run_until("the freeze", |world| world.log.borrow().freezes > 0)?;
    world.log.borrow_mut().freezes_in = None;
    Ok(())
}

fn lose_a_call_during_a_freeze(world: &mut World, place: Place) -> Result<(), Broken> {
    order_a_call(world)?;
    world.run_until("the call to settle", World::is_settled)?;
    let backup = world.cluster.backup();
    freeze_at_a_call(world, place)?;
    world.restore_from(backup)
}

#[test]
fn a_call_that_is_lost_during_a_freeze_before_the_function_is_dropped() {
    assert_needed(Fix::ConfirmCalls, "after a restore has lost it", 2, |world| {
        lose_a_call_during_a_freeze(world, Place::FindIds)
    });
}

#[test]
fn a_call_that_is_lost_during_a_freeze_in_the_function_is_undone() {
    assert_needed(Fix::ConfirmCalls, "after a restore has lost it", 2, |world| {
        lose_a_call_during_a_freeze(world, Place::Function)
    });
}

#[test]
fn a_batch_that_ends_before_the_cut_does_not_stop_its_replica() {
    for seed in 0..SEEDS {
        let played = play(seed, 2, |world| {
            order_a_call(world)?;
            world.run_until("the call to settle", World::is_settled)?;
            world.replicas[0].process.pause(world.cluster.now + 1_000 * MS);
            for _ in 0..8 {
                order_a_call(world)?;
            }
            world.advance_to(world.cluster.now + 20 * MS)?;
            let backup = world.cluster.backup();
            freeze_at_a_call(world, Place::FunctionAmidBatch)?;
            world.restore_from(backup)?;
            world.run_until("the calls to end", World::have_calls_ended)?;
            assert_eq!(world.replicas[0].last_stop, None);
            Ok(())
        });
        played.unwrap();
    }
}

#[test]
fn a_function_that_is_always_slow_makes_progress() {
    for replicas in [1, 2] {
        let played = play(0, replicas, |world| {
            world.log.borrow_mut().freezes_in = Some(Place::Function);
            order_a_call(world)?;
            order_a_call(world)
        });
        played.unwrap();
    }
}

#[test]
fn held_calls_are_confirmed_after_a_long_listing() {
    assert_needed(Fix::ConfirmCalls, "after a restore has lost it", 2, |world| {
        // After a call, a replica lists its peers again, as soon as its last listing is old enough.
        order_a_call(world)?;
        world.run_until("the call to settle", World::is_settled)?;
        let backup = world.cluster.backup();

        // It finds the next call and its peer's yes in its sockets, and begins that listing.
        let lists_at = world.cluster.now + 62 * MS;
        world.replicas[0].process.pause(lists_at);
        order_a_call(world)?;
        world.advance_to(lists_at)?;

        // The listing ends only after a restore has lost that call.
        world.replicas[0].process.pause(lists_at + 300 * MS);
        world.restore_from(backup)
    });
}

#[test]
fn shards_that_replay_a_long_yes_do_not_wait_for_each_other_for_ever() {
    let plan = Plan { shards: 2, coupling: Coupling::Verdicts, ..calm_plan(1) };
    assert_needed_in(plan, Fix::GiveVerdictsWhileWaiting, "catch up", |world| {
        order_a_call(world)?;
        world.run_until("the call to settle", World::is_settled)?;
        // That socket sends the votes, so one yes will cover calls whose verdicts go both ways.
        world.replicas[0].process.block_newest_socket(world.cluster.now + 100 * MS);
        let mut shards = world.plan.shard_ids();
        for _ in 0..8 {
            shards.reverse();
            let transfer = Transfer { shards: shards.clone(), ..deposit(&mut world.rng, SHARD) };
            world.add_caller(vec![transfer]);
        }
        world.finish()?;
        world.empty_all_databases();
        Ok(())
    });
}

#[test]
fn a_fresh_read_refuses_a_failure_that_a_restore_has_taken_back() {
    assert_needed(Fix::ConfirmVotes, "a fresh read sees the outcome", 1, |world| {
        world.replicas[0].process.kill();
        order_a_call(world)?;
        let backup = world.cluster.backup();
        world.veto(SHARD, ParticipantSeq::new(1));
        world.run_until("the veto", |world| !world.log.borrow().failed_by_veto.is_empty())?;
        world.replicas[0].process.wake_at = world.cluster.now;
        world.run_until("the call to fail", World::have_calls_ended)?;
        // The call is kept, and succeeds this time. The old database has all calls, but not that success.
        world.restore_from(backup)
    });
}

#[test]
fn a_fresh_read_refuses_a_lost_call_whose_number_was_given_again() {
    assert_needed(Fix::ConfirmBookmark, "which is lost", 1, |world| {
        let backup = world.cluster.backup();
        order_a_call(world)?;
        world.run_until("the call to end", World::have_calls_ended)?;
        world.restore_from(backup)?;
        // The reader comes only when the sequence is as long again as the old database's.
        let reader = world.callers.last_mut().expect("a restore starts a reader");
        reader.pause(world.cluster.now + 100 * MS);
        order_a_call(world)
    });
}

/// A server that is cut off would tell a reader the end that it has last known.
#[test]
fn reading_without_a_barrier() {
    let script: Script = |world| {
        let until = world.cluster.now + 500 * MS;
        world.replicas[0].process.pause(until);
        world.cluster.isolate(world.rng.usize(..3), until);
        order_a_call(world)?;
        // Each reader picks its own server.
        for _ in 0..4 {
            world.add_reader(world.databases(), Reader::read_all);
        }
        world.run_until("the reads", World::have_calls_ended)
    };
    let mut violations = Vec::new();
    for seed in 0..SEEDS {
        play_in(world_of(seed, 3, calm_plan(1)), script).unwrap();
        let mut world = world_of(seed, 3, calm_plan(1));
        world.cluster.settings.plant = Mutated::new(RemovedRule::ReadWithoutBarrier);
        violations.extend(play_in(world, script).err());
    }
    println!("{violations:?}");
    assert!(violations.iter().any(|broken| broken.rule == "I55" && broken.what.contains("is stale")));
}
