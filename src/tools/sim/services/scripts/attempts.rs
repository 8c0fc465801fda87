//! A call that ends its replica's process fails after a few restarts, and no other call does.
use ordain_client::{Call, ENDS_PROCESS, Failure};
use ordain_types::Fix;

use super::steps::{
    Returned, await_answer, call, freeze_in, has_stopped, order_new, restore_from, resume, rows, send, start_with,
    wait_ms,
};
use super::{OTHER, SHARD, assert_needed, assert_passes, calm_plan};
use crate::check::{Broken, hold};
use crate::services::bank::Kind;
use crate::services::database::Connection;
use crate::services::log::FreezePoint;
use crate::services::plan::{Disaster, Plan};
use crate::services::replicas::{Function, sound, transfer_of};
use crate::services::world::World;

/// Unlike with the bank's function, no operator steps in.
fn dies_of_poison(database: &mut Connection, call: &mut Call<'_>) -> Returned {
    if transfer_of(call).kind_at(call.participant) == Kind::Poison {
        database.crashed.set(true);
        return Err(Failure::Store("crashed".into()));
    }
    sound(database, call)
}

#[test]
fn a_call_that_ends_every_process_fails_and_those_around_it_succeed() {
    for replicas in [1, 2] {
        assert_needed(calm_plan(2, replicas), Fix::CountAttempts, "keeps", |world| {
            start_with(world, &vec![dies_of_poison as Function; 2 * replicas])?;
            for replica in &mut world.replicas[replicas..] {
                replica.process.kill();
            }
            send(world, 20, &[SHARD, OTHER])?;
            order_new(world, Kind::Poison, &[SHARD, OTHER])?;
            send(world, 5, &[SHARD, OTHER])?;
            for replica in replicas..2 * replicas {
                resume(world, replica);
            }
            let until = world.cluster.now + 1_000 * crate::cluster::MS;
            world.run_until("the calls", |world| world.have_calls_ended() || world.cluster.now >= until)?;
            hold!(world.have_calls_ended(), "R-ATTEMPTS", "one call keeps its service down");
            assert_eq!(await_answer(world)?, Err(ENDS_PROCESS.to_owned()));
            let failures = world.replicas[0].disk.borrow().rows.iter().filter(|row| row.outcome.is_err()).count();
            assert_eq!(failures, 1);
            world.finish()
        });
    }
}

fn restart(world: &mut World, replica: usize) -> Result<(), Broken> {
    world.replicas[replica].process.kill();
    resume(world, replica);
    wait_ms(world, 40)
}

#[test]
fn a_lock_that_outlasts_many_restarts_fails_no_call() {
    assert_needed(calm_plan(1, 1), Fix::WithdrawAttempt, "fails", |world| {
        let is_locked_out: Function = |_, _| Err(Failure::Store("lock timeout".into()));
        start_with(world, &[is_locked_out])?;
        order_new(world, Kind::Sound, &[SHARD])?;
        for _ in 0..5 {
            restart(world, 0)?;
            hold!((rows(world, 0) == 0), "R-ATTEMPTS", "a call fails for another connection's lock");
            assert!(has_stopped(world, 0));
        }
        world.replicas[0].function = None;
        resume(world, 0);
        assert!(await_answer(world)?.is_ok());
        Ok(())
    });
}

/// The replica's first attempt ends with its process, and a restore makes it start over amid the second.
#[test]
fn a_restore_amid_an_attempt_fails_no_call() {
    assert_needed(Plan { disaster: Disaster::Restore, ..calm_plan(1, 1) }, Fix::WithdrawAttempt, "fails", |world| {
        start_with(world, &[sound])?;
        world.replicas[0].process.kill();
        order_new(world, Kind::Sound, &[SHARD])?;
        wait_ms(world, 20)?;
        let backup = world.backup();
        resume(world, 0);
        freeze_in(world, FreezePoint::Prepare)?;
        world.replicas[0].process.kill();
        resume(world, 0);
        freeze_in(world, FreezePoint::Prepare)?;
        restore_from(world, backup)?;
        world.run_until("the call", |world| rows(world, 0) == 1)?;
        hold!(world.replicas[0].disk.borrow().rows[0].outcome.is_ok(), "R-ATTEMPTS", "a call fails for a restore");
        world.finish()
    });
}

#[test]
fn a_replica_that_is_killed_while_it_waits_for_another_shard_fails_no_call() {
    assert_passes(calm_plan(2, 1), |world| {
        start_with(world, &[sound, sound])?;
        world.replicas[1].process.kill();
        order_new(world, Kind::Sound, &[SHARD, OTHER])?;
        for _ in 0..5 {
            restart(world, 0)?;
        }
        resume(world, 1);
        assert!(await_answer(world)?.is_ok());
        assert!(call(world, Kind::Sound, &[SHARD, OTHER])?.is_ok());
        Ok(())
    });
}
