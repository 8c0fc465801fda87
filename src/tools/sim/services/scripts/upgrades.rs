//! Stores of an earlier release go on, wherever they have stopped.
use ordain_client::Call;
use ordain_types::{Fix, Mutated, NodeId, OrderNo};

use super::steps::{
    Returned, call, expect_stop, has_stopped, has_warned, restore_from, resume, rows, send, settle_a_call, transfer,
    veto_last_call, wait_ms,
};
use super::{OTHER, SHARD, assert_needed, assert_passes, calm_plan};
use crate::check::{Broken, hold};
use crate::services::bank::{Kind, Transfer, Verdicts};
use crate::services::coverage::Tried;
use crate::services::database::Connection;
use crate::services::plan::{Plan, Retention};
use crate::services::replicas::sound;
use crate::services::world::World;

/// Orders calls of these kinds, of which the first `voted` get votes. Each store then applies so many.
fn leave_behind(
    world: &mut World,
    participants: &[NodeId],
    kinds: &[Kind],
    voted: usize,
    applied: &[usize],
) -> Result<(), Broken> {
    world.await_servers()?;
    let transfers: Vec<_> = kinds.iter().map(|kind| transfer(world, *kind, participants)).collect();
    world.order_old_calls(&transfers, |index, _| index < voted)?;
    world.apply_old_calls(applied, voted > 0)
}

#[test]
fn a_shard_that_has_applied_a_call_before_the_upgrade_is_left_out_of_its_vote() {
    assert_passes(calm_plan(2, 1), |world| {
        leave_behind(world, &[SHARD, OTHER], &[Kind::Sound; 4], 0, &[3, 1])?;
        world.start_replicas()?;
        settle_a_call(world, &[SHARD, OTHER])?;
        world.finish()?;
        assert!(world.log.borrow().coverage.has(Tried::Skip));
        world.empty_all_databases();
        world.finish()
    });
}

/// The replica counts an attempt at the second call in its store, but commits no call, since the other shard is down.
#[test]
fn an_old_store_stays_usable_if_a_restore_loses_only_its_skip() {
    assert_passes(calm_plan(2, 1), |world| {
        leave_behind(world, &[SHARD, OTHER], &[Kind::Sound; 2], 0, &[1, 1])?;
        wait_ms(world, 20)?;
        let backup = world.backup();
        resume(world, 0);
        world.run_until("the attempt", |world| world.replicas[0].disk.borrow().votes.starts_with("v3"))?;
        world.replicas[0].process.kill();
        restore_from(world, backup)?;
        world.finish()?;
        assert!(world.replicas[0].last_stop.is_none());
        Ok(())
    });
}

#[test]
fn an_empty_store_follows_a_skipped_call_that_raises() {
    assert_passes(calm_plan(1, 1), |world| {
        leave_behind(world, &[SHARD], &[Kind::Sound, Kind::Malformed, Kind::Sound], 0, &[3])?;
        world.finish()?;
        world.empty_all_databases();
        world.finish()?;
        assert!(has_warned(world, 0, "without a vote"));
        Ok(())
    });
}

#[test]
fn a_store_that_is_ahead_adopts_the_checksum_of_the_votes_that_its_peer_has_sent() {
    assert_passes(calm_plan(1, 2), |world| {
        leave_behind(world, &[SHARD], &[Kind::Sound, Kind::Unwanted, Kind::Sound, Kind::Sound], 0, &[1, 3])?;
        resume(world, 0);
        world.run_until("the first replica", |world| rows(world, 0) == 4)?;
        world.finish()
    });
}

/// Orders calls of these kinds, of which the second store has `ahead`, and lets the first replica decide them all.
fn overtake_old_store(world: &mut World, kinds: &[Kind], ahead: usize) -> Result<(), Broken> {
    leave_behind(world, &[SHARD], kinds, 0, &[1, ahead])?;
    resume(world, 0);
    world.run_until("the first replica", |world| rows(world, 0) == kinds.len())
}

/// Resumes a replica, which must reach so many calls without a stop.
fn expect_catch_up(world: &mut World, replica: usize, calls: usize) -> Result<(), Broken> {
    resume(world, replica);
    world.run_until("the replica to catch up", |world| rows(world, replica) == calls || has_stopped(world, replica))?;
    hold!(!has_stopped(world, replica), "I53", "a sound replica stops: {:?}", world.replicas[replica].last_stop);
    Ok(())
}

/// The first replica's votes double in size, so one of them covers the calls 9 to 16.
#[test]
fn a_store_that_ends_amid_a_decision_is_compared_from_its_first_new_call() {
    fn differs_once(database: &mut Connection, call: &mut Call<'_>) -> Returned {
        let result = sound(database, call)?;
        Ok(if call.seq.get() == 11 { b"another result".to_vec() } else { result })
    }
    assert_needed(calm_plan(1, 2), Fix::CompareAcrossSeam, "goes on", |world| {
        overtake_old_store(world, &[Kind::Sound; 20], 10)?;
        world.replicas[1].function = Some(differs_once);
        world.replicas[1].stays_stopped = true;
        expect_stop(world, 1, "differ from those of the replica that voted first")
    });
}

#[test]
fn a_sound_store_goes_on_wherever_it_ends_amid_a_decision() {
    let mut kinds = [Kind::Sound; 20];
    kinds[6] = Kind::Unwanted;
    kinds[12] = Kind::Malformed;
    let go_on = |world: &mut World, ahead| {
        overtake_old_store(world, &kinds, ahead)?;
        expect_catch_up(world, 1, kinds.len())?;
        world.finish()
    };
    for ahead in 2..=kinds.len() {
        assert_passes(calm_plan(1, 2), |world| go_on(world, ahead));
    }
    assert_needed(calm_plan(1, 2), Fix::SplitEntriesAtStart, "cannot be compared", |world| go_on(world, 10));
}

#[test]
fn a_store_that_ends_amid_a_shared_entry_stops_unless_it_is_trusted() {
    assert_passes(calm_plan(1, 2), |world| {
        // The first replica votes as it does on calls that come after its hello.
        Fix::undo(Mutated::new(Fix::SplitEntriesAtStart));
        let overtaken = overtake_old_store(world, &[Kind::Sound; 20], 10);
        Fix::undo(Mutated::NONE);
        overtaken?;
        world.replicas[1].stays_stopped = true;
        expect_stop(world, 1, "set `trust_through` to 11")?;
        world.replicas[1].trust_through = OrderNo::new(11);
        resume(world, 1);
        world.run_until("the second replica", |world| rows(world, 1) == 20)?;
        world.finish()
    });
}

/// The replica votes on the second call, and is away while that is decided and its vote leaves retention.
#[test]
fn an_old_store_goes_on_after_a_long_absence_between_its_skip_and_its_first_commit() {
    let plan = Plan { retention: Retention::Few, ..calm_plan(2, 1) };
    assert_needed(plan, Fix::KeepAdoptedDecision, "cannot be compared", |world| {
        leave_behind(world, &[SHARD, OTHER], &[Kind::Sound; 2], 0, &[1, 1])?;
        resume(world, 0);
        wait_ms(world, 1_000)?;
        world.replicas[0].process.kill();
        resume(world, 1);
        world.run_until("the decision", |world| rows(world, 1) == 2)?;
        send(world, 100, &[OTHER])?;
        wait_ms(world, 70)?;
        assert!(call(world, Kind::Sound, &[OTHER])?.is_ok());
        expect_catch_up(world, 0, 2)?;
        world.finish()
    });
}

#[test]
fn a_store_that_is_behind_follows_the_votes_of_the_first_format() {
    assert_passes(calm_plan(2, 2), |world| {
        let kinds = [Kind::Sound, Kind::Unwanted, Kind::Sound, Kind::ClosedAccount, Kind::Sound];
        leave_behind(world, &[SHARD, OTHER], &kinds, 4, &[4, 0, 1, 2])?;
        world.start_replicas()?;
        world.finish()?;
        world.empty_all_databases();
        world.finish()
    });
}

#[test]
fn a_call_on_which_only_one_shard_had_voted_when_the_replicas_were_killed_is_not_split() {
    for kind in [Kind::Sound, Kind::Unwanted] {
        for voter in [SHARD, OTHER] {
            assert_passes(calm_plan(2, 1), |world| {
                world.await_servers()?;
                let transfers = [Kind::Sound, kind, Kind::Sound].map(|kind| transfer(world, kind, &[SHARD, OTHER]));
                world.order_old_calls(&transfers, |index, shard| index == 0 || (index == 1 && shard == voter))?;
                world.apply_old_calls(&[1, 0], true)?;
                world.finish()?;
                world.empty_all_databases();
                world.finish()
            });
        }
    }
}

#[test]
fn a_replica_stops_if_it_needs_a_verdict_that_was_given_before_the_upgrade() {
    assert_passes(calm_plan(2, 1), |world| {
        world.await_servers()?;
        let pair = Transfer { verdicts: Verdicts::Chain, ..transfer(world, Kind::Sound, &[SHARD, OTHER]) };
        world.order_old_calls(&[pair], |_, _| false)?;
        world.apply_old_calls(&[1, 0], false)?;
        resume(world, 0);
        world.replicas[1].stays_stopped = true;
        expect_stop(world, 1, "verdict")?;
        assert_eq!(rows(world, 1), 0);
        Ok(())
    });
}

#[test]
fn a_store_that_has_applied_a_call_which_fails_after_the_upgrade_stops() {
    assert_needed(calm_plan(2, 2), Fix::StopAfterFailedCall, "goes on", |world| {
        leave_behind(world, &[SHARD, OTHER], &[Kind::Sound], 0, &[0, 1, 0, 0])?;
        // The operator does not know of the second store.
        world.log.borrow_mut().upgraded_at = OrderNo::default();
        resume(world, 0);
        world.run_until("the first replica", |world| world.has_said_hello(world.replicas[0].cursor))?;
        veto_last_call(world, SHARD)?;
        world.replicas[1].stays_stopped = true;
        expect_stop(world, 1, "applied")
    });
}

#[test]
fn an_empty_store_gets_past_a_first_call_that_raises_and_has_no_vote() {
    assert_passes(calm_plan(1, 1), |world| {
        world.await_servers()?;
        let transfers = [Kind::Malformed, Kind::Sound].map(|kind| transfer(world, kind, &[SHARD]));
        world.order_old_calls(&transfers, |index, _| index == 1)?;
        world.finish()
    });
}
