//! Healthy replicas commit only what is decided, and each id once.
use ordain_client::{Call, Failure};
use ordain_types::Fix;
use ordain_wire::data::voting::{Answer, Message};

use super::steps::{
    Returned, await_answer, call, has_stopped, has_warned, messages, order, order_new, pause, resume, rows, send,
    settle_a_call, start, start_with, transfer, veto_last_call, wait_ms,
};
use super::{OTHER, SHARD, assert_needed, assert_passes, calm_plan};
use crate::check::{Broken, hold};
use crate::services::bank::{Kind, Transfer, Verdicts, is_declined};
use crate::services::callers::UNAVAILABLE;
use crate::services::coverage::Tried;
use crate::services::database::Connection;
use crate::services::log::FreezePoint;
use crate::services::plan::{OBSERVER, Plan, Retention, Speculation, Trouble};
use crate::services::replicas::{Function, sound, transfer_of};
use crate::services::world::World;

#[test]
fn a_replica_commits_no_call_before_its_decision() {
    assert_needed(calm_plan(2, 1), Fix::CommitOnlyDecided, "before its decision", |world| {
        start_with(world, &[sound, sound])?;
        pause(world, 1);
        order_new(world, Kind::Sound, &[SHARD, OTHER])?;
        wait_ms(world, 100)?;
        hold!((rows(world, 0) == 0), "I51", "a call is committed before its decision");
        resume(world, 1);
        world.finish()
    });
}

#[test]
fn a_call_that_another_shard_declines_is_undone() {
    assert_needed(calm_plan(2, 1), Fix::UndoFailedCall, "commits other effects", |world| {
        start(world)?;
        pause(world, 1);
        order_new(world, Kind::Unwanted, &[SHARD, OTHER])?;
        wait_ms(world, 10)?;
        resume(world, 1);
        world.finish()
    });
}

#[test]
fn decided_calls_do_not_wait_for_a_shard_that_a_later_call_names() {
    assert_passes(calm_plan(2, 1), |world| {
        start(world)?;
        pause(world, 0);
        pause(world, 1);
        send(world, 2, &[SHARD])?;
        send(world, 6, &[SHARD, OTHER])?;
        resume(world, 0);
        world.run_until("the commit", |world| rows(world, 0) == 2)?;
        resume(world, 1);
        world.finish()
    });
}

/// It raises at any call that rests on one which is going to be declined.
fn raises_after_unwanted(database: &mut Connection, call: &mut Call<'_>) -> Returned {
    if transfer_of(call).kind == Kind::Sound && !database.batch.is_empty() {
        return Err("a false state".into());
    }
    sound(database, call)
}

#[test]
fn an_exception_on_a_false_state_fails_no_call() {
    assert_passes(calm_plan(2, 1), |world| {
        start_with(world, &[raises_after_unwanted, sound])?;
        pause(world, 0);
        pause(world, 1);
        for _ in 0..3 {
            order_new(world, Kind::Unwanted, &[SHARD, OTHER])?;
            order_new(world, Kind::Sound, &[SHARD, OTHER])?;
        }
        resume(world, 0);
        wait_ms(world, 10)?;
        resume(world, 1);
        world.finish()
    });
}

#[test]
fn the_longest_verdicts_pass_through_eight_shards() {
    assert_passes(calm_plan(8, 1), |world| {
        start(world)?;
        let all = transfer(world, Kind::Sound, &world.plan.shard_ids());
        order(world, Transfer { verdicts: Verdicts::Chain, output_len: 8_192, ..all })?;
        assert_eq!(await_answer(world)?.unwrap().len(), 8_192);
        world.finish()
    });
}

#[test]
fn a_call_fails_at_all_shards_if_one_reads_more_verdicts_than_fit_a_decision() {
    assert_passes(calm_plan(8, 1), |world| {
        start(world)?;
        let shards = world.plan.shard_ids();
        let all = transfer(world, Kind::Sound, &shards);
        order(world, Transfer { verdicts: Verdicts::All, output_len: 8_192, ..all })?;
        assert!(await_answer(world)?.unwrap_err().contains("bytes of verdicts"));
        settle_a_call(world, &shards)?;
        assert!(world.replicas.iter().all(|replica| replica.disk.borrow().rows[0].outcome.is_err()));
        Ok(())
    });
}

fn reads_the_other_shard(_: &mut Connection, call: &mut Call<'_>) -> Returned {
    call.give_verdict(b"mine")?;
    Ok(call.verdict_of(if call.participant == SHARD { OTHER } else { SHARD })?.to_vec())
}

#[test]
fn a_call_fails_if_a_shard_reads_the_verdict_of_a_later_one() {
    assert_needed(calm_plan(2, 1), Fix::ReadEarlierVerdicts, "wait for each other", |world| {
        start_with(world, &[reads_the_other_shard, reads_the_other_shard])?;
        order_new(world, Kind::Sound, &[SHARD, OTHER])?;
        wait_ms(world, 100)?;
        hold!(world.have_calls_ended(), "R-VERDICT", "the shards wait for each other");
        assert!(await_answer(world)?.unwrap_err().contains("listed before it"));
        Ok(())
    });
}

#[test]
fn an_id_that_the_servers_have_forgotten_takes_effect_once() {
    for expires_results in [false, true] {
        let plan = Plan { retention: Retention::Few, has_observer: true, expires_results, ..calm_plan(2, 1) };
        assert_needed(plan, Fix::ApplyIdOnce, "not Repeat", |world| {
            start(world)?;
            let first = transfer(world, Kind::Sound, &[SHARD, OBSERVER, OTHER]);
            order(world, first.clone())?;
            let answer = await_answer(world)?;
            send(world, 100, &[SHARD])?;
            wait_ms(world, 70)?;
            settle_a_call(world, &[SHARD])?;
            order(world, first)?;
            let again = await_answer(world)?;
            world.finish()?;
            assert_eq!(world.log.borrow().coverage.has(Tried::Expired), expires_results);
            assert!(expires_results || again == answer);
            Ok(())
        });
    }
}

#[test]
fn a_forgotten_id_that_comes_again_with_other_shards_fails_at_all_of_them() {
    assert_passes(Plan { retention: Retention::Few, ..calm_plan(2, 1) }, |world| {
        start(world)?;
        let first = send(world, 100, &[SHARD])?.remove(0);
        order(world, Transfer { participants: vec![OTHER, SHARD], ..first })?;
        assert!(await_answer(world)?.is_err());
        world.run_until("both shards", World::have_calls_ended)?;
        assert!(world.replicas.iter().all(|replica| replica.disk.borrow().rows.last().unwrap().outcome.is_err()));
        Ok(())
    });
}

#[test]
fn a_caller_gets_the_reason_from_the_shard_that_has_it() {
    assert_passes(Plan { trouble: Trouble::DeadShard, has_vote_timeout: true, ..calm_plan(2, 1) }, |world| {
        start(world)?;
        world.replicas[1].process.kill();
        let abandoned = transfer(world, Kind::Sound, &[OTHER, SHARD]);
        order(world, abandoned.clone())?;
        assert!(await_answer(world)?.unwrap_err().starts_with(UNAVAILABLE));
        resume(world, 1);
        world.run_until("the shard to catch up", World::have_calls_ended)?;
        let caller = world.caller("shop");
        world.add_program(move || caller.call_at_once(&[abandoned]));
        assert!(await_answer(world)?.unwrap_err().starts_with(UNAVAILABLE));
        world.finish()
    });
}

#[test]
fn a_guard_declines_a_call_that_names_a_stranger_but_none_that_names_an_observer() {
    assert_passes(Plan { has_guard: true, has_observer: true, ..calm_plan(2, 1) }, |world| {
        start(world)?;
        assert!(is_declined(&call(world, Kind::Sound, &[SHARD, OTHER])?));
        assert!(call(world, Kind::Sound, &[SHARD, OBSERVER])?.is_ok());
        world.finish()
    });
}

#[test]
fn a_replica_logs_which_shard_it_has_long_been_waiting_for() {
    assert_passes(calm_plan(2, 1), |world| {
        start(world)?;
        pause(world, 1);
        send(world, 1, &[SHARD, OTHER])?;
        wait_ms(world, 11_000)?;
        assert!(has_warned(world, 0, &format!("has waited 10 s for participant {OTHER}")));
        resume(world, 1);
        world.finish()
    });
}

#[test]
fn a_dead_shard_fails_only_the_calls_that_name_it_and_catches_up_with_few_votes() {
    assert_passes(Plan { trouble: Trouble::DeadShard, has_vote_timeout: true, ..calm_plan(2, 1) }, |world| {
        start(world)?;
        world.replicas[1].process.kill();
        assert!(call(world, Kind::Sound, &[SHARD, OTHER])?.unwrap_err().starts_with(UNAVAILABLE));
        send(world, 30, &[OTHER, SHARD])?;
        assert!(call(world, Kind::Sound, &[SHARD])?.is_ok());

        let has_yes = |message: &Message<'_>| match message {
            Message::Vote(vote) => { vote.entries }.any(|entry| matches!(entry.answer, Answer::Yes { .. })),
            _ => false,
        };
        let before = messages(world, has_yes);
        resume(world, 1);
        world.run_until("the shard to catch up", World::have_calls_ended)?;
        assert!(messages(world, has_yes) <= before + 2, "it runs calls that the other shard has passed");
        world.finish()
    });
}

#[test]
fn a_veto_at_one_shard_fails_the_call_at_all() {
    assert_passes(calm_plan(2, 1), |world| {
        start(world)?;
        world.replicas[1].process.kill();
        order_new(world, Kind::Poison, &[SHARD, OTHER])?;
        veto_last_call(world, OTHER)?;
        assert!(await_answer(world)?.is_err());
        world.finish()?;
        assert!(!world.log.borrow().coverage.has(Tried::Crash));
        Ok(())
    });
}

#[test]
fn a_veto_at_one_shard_spares_the_others_the_call() {
    assert_passes(calm_plan(2, 1), |world| {
        let never: Function = |_, _| Err(Failure::Store("the vetoed call has run".into()));
        start_with(world, &[never, never])?;
        world.replicas[0].process.kill();
        world.replicas[1].process.kill();
        order_new(world, Kind::Poison, &[SHARD, OTHER])?;
        veto_last_call(world, SHARD)?;
        resume(world, 1);
        assert!(await_answer(world)?.is_err());
        assert!(!has_stopped(world, 1));
        Ok(())
    });
}

/// It gives the number of calls in its open batch.
fn gives_batch_size(database: &mut Connection, call: &mut Call<'_>) -> Returned {
    call.give_verdict(&[u8::try_from(database.batch.len()).unwrap()])?;
    Ok(Vec::new())
}

fn declines_unless_zero(_: &mut Connection, call: &mut Call<'_>) -> Returned {
    if call.verdict_of(SHARD)? == [0] { Ok(Vec::new()) } else { Err(Failure::Declined("a false verdict".to_owned())) }
}

#[test]
fn a_decline_that_rests_on_a_hinted_verdict_waits_for_a_dead_shard() {
    assert_needed(calm_plan(3, 1), Fix::AbandonOnDecidedVerdicts, "abandoned", |world| {
        let third = world.replicas[2].cursor.participant().unwrap();
        start_with(world, &[gives_batch_size, declines_unless_zero, sound])?;
        world.replicas[2].process.kill();
        pause(world, 0);
        // Batches end at round numbers, so some of these pairs share one.
        for _ in 0..3 {
            send(world, 1, &[SHARD, third])?;
        }
        send(world, 8, &[SHARD, OTHER, third])?;
        resume(world, 0);
        wait_ms(world, 8_000)?;
        let abandons = |message: &Message<'_>| match message {
            Message::Vote(vote) => { vote.entries }.any(|entry| matches!(entry.answer, Answer::Abandon(_))),
            _ => false,
        };
        hold!(messages(world, abandons) == 0, "R-UNAVAILABLE", "a call is abandoned for a verdict that may be false");
        Ok(())
    });
}

#[test]
fn a_function_that_is_always_slow_makes_progress() {
    for replicas in [1, 2] {
        assert_passes(calm_plan(2, replicas), |world| {
            start(world)?;
            world.log.borrow_mut().freezes_in = Some(FreezePoint::Function);
            order_new(world, Kind::Sound, &[SHARD, OTHER])?;
            order_new(world, Kind::Sound, &[SHARD])?;
            world.finish()
        });
    }
}

#[test]
fn a_store_that_is_slow_to_begin_a_batch_keeps_its_batches_large() {
    assert_passes(calm_plan(1, 1), |world| {
        start(world)?;
        world.log.borrow_mut().freezes_in = Some(FreezePoint::Prepare);
        send(world, 30, &[SHARD])?;
        world.run_until("the commits", |world| rows(world, 0) == 30)?;
        assert!(world.log.borrow().freezes <= 3);
        world.finish()
    });
}

#[test]
fn a_replica_raises_the_quota_of_its_votes_for_a_long_verdict() {
    assert_needed(Plan { has_small_backlogs: true, ..calm_plan(2, 1) }, Fix::RaiseVoteQuota, "no room", |world| {
        let gives: Function = |_, call| call.give_verdict(&[7; 8_192]).map(|()| Vec::new());
        let reads: Function = |_, call| Ok(call.verdict_of(SHARD)?.len().to_string().into());
        start_with(world, &[gives, reads])?;
        send(world, 1, &[SHARD, OTHER])?;
        wait_ms(world, 200)?;
        hold!(world.have_calls_ended(), "stuck", "the verdict finds no room");
        assert_eq!(world.replicas[1].disk.borrow().rows[0].outcome.as_deref(), Ok("8192"));
        Ok(())
    });
}

#[test]
fn a_replica_that_does_not_speculate_reads_no_hinted_verdict() {
    assert_needed(Plan { speculation: Speculation::None, ..calm_plan(3, 1) }, Fix::IgnoreHints, "a hint", |world| {
        let stops_at_verdict: Function = |_, call| {
            call.verdict_of(SHARD)?;
            Err(Failure::Store("the verdict has come".into()))
        };
        start_with(world, &[gives_batch_size, stops_at_verdict, sound])?;
        // The ledger tells the verdict only once all shards have voted.
        pause(world, 2);
        let shards = world.plan.shard_ids();
        send(world, 1, &shards)?;
        wait_ms(world, 50)?;
        hold!(!has_stopped(world, 1), "R-ASSUME", "the function has read a hint");
        resume(world, 2);
        world.run_until("the verdict", |world| has_stopped(world, 1))
    });
}
