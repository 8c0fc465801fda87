//! Restores and failovers, and the fresh reads and answers that cross them.
use std::rc::Rc;

use ordain_client::{Bookmark, CursorOptions, Registry, Ticket};
use ordain_journal::memory::Memory;
use ordain_protocol::mutations::RemovedRule;
use ordain_types::{Fix, Mutated, ParticipantSeq, Span};
use ordain_wire::data::cursor::CursorId;

use super::steps::{
    call, expect_stop, freeze_in, has_stopped, is_slow, order_new, pause, restore_from, resume, rows, send,
    settle_a_call, start, veto_last_call, wait_ms,
};
use super::{FOR_EVER, OTHER, SEEDS, SHARD, assert_needed, assert_passes, assert_passes_on, calm_plan, play, world_of};
use crate::check::{Broken, hold};
use crate::cluster::MS;
use crate::services::bank::Kind;
use crate::services::check::is_decision;
use crate::services::coverage::Tried;
use crate::services::database::Tables;
use crate::services::log::FreezePoint;
use crate::services::plan::{Disaster, OBSERVER, Plan};
use crate::services::readers::{Database, Reader};
use crate::services::world::World;
use crate::standby;

/// The first process of a replica opens its responder's socket second.
const RESPONDER_PORT: u16 = 2;

/// The checks then know that answers may be of two histories.
const fn plan(shards: u32, replicas: usize) -> Plan {
    Plan { disaster: Disaster::Restore, ..calm_plan(shards, replicas) }
}

#[test]
fn a_restore_that_is_cut_between_a_vote_and_its_decisions_splits_no_call() {
    for decisions_kept in [0, 1] {
        assert_passes(Plan { disaster: Disaster::RestoreToPoint, ..calm_plan(2, 1) }, |world| {
            start(world)?;
            let backup = world.backup();
            pause(world, 1);
            order_new(world, Kind::Sound, &[SHARD, OTHER])?;
            wait_ms(world, 10)?;
            let before = world.cluster.order.len();
            resume(world, 1);
            wait_ms(world, 30)?;
            let first = world.cluster.order[before..].iter().find(|ordered| is_decision(ordered)).unwrap().order;
            let restore = world.restore_servers(backup, Some(first.get() - 1 + decisions_kept))?;
            world.continue_after(restore)?;
            assert!(world.log.borrow().coverage.has(Tried::CutBeforeDecision));
            world.finish()
        });
    }
}

/// The limits of data are not in the archive, and the missing server cannot say how much memory it has.
#[test]
fn replicas_can_register_after_a_restore_from_before_the_first_data_while_a_server_is_missing() {
    assert_passes_on(3, Plan { disaster: Disaster::RestoreToPoint, ..calm_plan(2, 1) }, |world| {
        world.await_servers()?;
        wait_ms(world, 20)?;
        assert_eq!(world.cluster.ledger().unwrap().data_limits(), None);
        let backup = world.backup();
        send(world, 2, &[SHARD, OTHER])?;
        wait_ms(world, 50)?;
        let restore = world.restore_servers(backup, Some(2))?;
        assert_eq!(restore.cut, 2);
        world.cluster.machines[2].boots_at = FOR_EVER;
        world.restore = Some(restore);
        let now = world.cluster.now;
        world.replicas.iter_mut().for_each(|replica| replica.process.wake_at = now);
        world.run_until("the replicas' cursors", |world| {
            let has_cursor = |cursor| world.cluster.ledger().is_some_and(|ledger| ledger.backlog(cursor).is_some());
            world.replicas.iter().all(|replica| has_cursor(replica.cursor))
        })?;
        assert_eq!(world.cluster.ledger().unwrap().data_limits(), Some(world.cluster.options.data));
        world.cluster.machines[2].boots_at = world.cluster.now;
        world.run_until("both calls at both shards", |world| rows(world, 0) == 2 && rows(world, 1) == 2)
    });
}

#[test]
fn calls_that_name_an_observer_go_on_once_the_operator_repeats_a_declaration_that_a_restore_has_lost() {
    assert_passes(Plan { has_observer: true, ..plan(1, 1) }, |world| {
        world.await_servers()?;
        wait_ms(world, 20)?;
        let backup = world.backup();
        start(world)?;
        restore_from(world, backup)?;
        assert!(world.cluster.ledger().unwrap().role(OBSERVER).is_none());
        world.run_until("the declaration", |world| world.cluster.ledger().unwrap().role(OBSERVER).is_some())?;
        order_new(world, Kind::Sound, &[SHARD, OBSERVER])?;
        world.finish()
    });
}

/// Freezes the first replica at new calls, which its peer has had decided.
fn freeze_at_calls(world: &mut World, place: FreezePoint) -> Result<(), Broken> {
    pause(world, 0);
    send(world, 2, &[SHARD])?;
    world.run_until("the peer", |world| rows(world, 1) == world.cluster.sequence(SHARD).count())?;
    resume(world, 0);
    freeze_in(world, place)
}

#[test]
fn calls_that_are_lost_while_a_replica_is_frozen_reach_no_new_history() {
    for place in [FreezePoint::FindIds, FreezePoint::Function, FreezePoint::FunctionAmidBatch, FreezePoint::Commit] {
        assert_passes(plan(1, 2), |world| {
            start(world)?;
            settle_a_call(world, &[SHARD])?;
            let backup = world.backup();
            freeze_at_calls(world, place)?;
            restore_from(world, backup)?;
            order_new(world, Kind::Sound, &[SHARD])?;
            wait_ms(world, 300)?;
            world.finish()?;
            assert!(place != FreezePoint::Commit || world.log.borrow().coverage.has(Tried::WriteAcrossRestore));
            Ok(())
        });
    }
}

#[test]
fn a_replica_drops_the_calls_in_its_hand_that_a_restore_has_lost() {
    assert_needed(plan(1, 2), Fix::CheckHeldCalls, "has committed a lost call", |world| {
        world.replicas[0].function = Some(is_slow);
        start(world)?;
        pause(world, 0);
        send(world, 24, &[SHARD])?;
        wait_ms(world, 20)?;
        let backup = world.backup();
        send(world, 2, &[SHARD])?;
        world.run_until("the peer", |world| rows(world, 1) == 26)?;
        resume(world, 0);
        // It has received all calls and decisions when the servers fail.
        world.run_until("the first commits", |world| rows(world, 0) >= 8)?;
        world.cluster.cut_all_power();
        wait_ms(world, 400)?;
        hold!((rows(world, 0) <= 24), "R-LOST-CALL", "the replica has committed a lost call");
        restore_from(world, backup)?;
        world.finish()
    });
}

#[test]
fn a_database_with_a_lost_call_votes_on_nothing_new() {
    assert_needed(plan(1, 1), Fix::StopBeyondCut, "has a lost call", |world| {
        start(world)?;
        settle_a_call(world, &[SHARD])?;
        let backup = world.backup();
        settle_a_call(world, &[SHARD])?;

        // The replica is away until its sequence is longer than its database's.
        world.replicas[0].process.kill();
        restore_from(world, backup)?;
        send(world, 2, &[SHARD])?;
        resume(world, 0);
        world.run_until("the stop", |world| has_stopped(world, 0))?;
        world.finish()
    });
}

/// Orders a call while the first replica is away, and has the operator fail it. Returns a backup that has the call, but
/// not the veto.
fn fail_a_call_after_a_backup(world: &mut World) -> Result<Memory, Broken> {
    start(world)?;
    settle_a_call(world, &[SHARD])?;
    pause(world, 0);
    order_new(world, Kind::Sound, &[SHARD])?;
    wait_ms(world, 10)?;
    let backup = world.backup();
    veto_last_call(world, SHARD)?;
    wait_ms(world, 20)?;
    resume(world, 0);
    Ok(backup)
}

fn lose_a_committed_failure(world: &mut World) -> Result<(), Broken> {
    let backup = fail_a_call_after_a_backup(world)?;
    world.run_until("the call to fail", World::have_calls_ended)?;
    // The call is kept, and succeeds this time. The old database has all calls, but not that success.
    restore_from(world, backup)?;
    world.finish()
}

#[test]
fn a_store_is_refused_if_a_restore_has_lost_the_decision_on_which_it_rests() {
    assert_needed(plan(1, 1), Fix::StoreVotePosition, "stops without cause", lose_a_committed_failure);
}

#[test]
fn a_replica_skips_no_message_that_has_the_number_of_one_which_a_restore_has_lost() {
    assert_needed(plan(1, 2), Fix::ReadFromBasis, "does not go on", |world| {
        start(world)?;
        world.replicas[1].process.kill();
        assert!(call(world, Kind::Sound, &[SHARD])?.is_ok());
        wait_ms(world, 10)?;
        let backup = world.backup();
        // The peer's hello gets a decision that changes nothing. The replica reads it before it commits.
        world.replicas[0].process.kill();
        resume(world, 0);
        wait_ms(world, 20)?;
        resume(world, 1);
        world.run_until("the commit", |world| rows(world, 1) == 1)?;

        world.replicas[0].process.kill();
        restore_from(world, backup)?;
        order_new(world, Kind::Sound, &[SHARD])?;
        wait_ms(world, 300)?;
        hold!((rows(world, 1) == 2), "stuck", "the replica does not go on");
        world.finish()
    });
}

#[test]
fn a_store_of_this_release_that_is_ahead_of_the_decisions_has_no_call_skipped() {
    assert_needed(plan(1, 1), Fix::SkipOnlyOldCalls, "goes on", |world| {
        let backup = fail_a_call_after_a_backup(world)?;
        world.run_until("the call to fail", World::have_calls_ended)?;
        world.replicas[0].process.kill();
        // Without its basis, the store gets past the check of its history.
        let mut disk = world.replicas[0].disk.borrow_mut();
        disk.votes = format!("{} {}", disk.votes.rsplit_once(' ').unwrap().0, Bookmark::START);
        drop(disk);
        restore_from(world, backup)?;
        world.replicas[0].stays_stopped = true;
        expect_stop(world, 0, "have decided only")
    });
}

#[test]
fn a_fresh_read_refuses_a_failure_that_a_restore_has_taken_back() {
    assert_needed(plan(1, 1), Fix::ConfirmVotes, "a fresh read sees the outcome", lose_a_committed_failure);
}

#[test]
fn a_fresh_read_refuses_a_lost_call_whose_number_was_given_again() {
    assert_needed(plan(1, 1), Fix::ConfirmBookmark, "which is lost", |world| {
        start(world)?;
        let backup = world.backup();
        assert!(call(world, Kind::Sound, &[SHARD])?.is_ok());
        // Otherwise the lost decision alone would be a reason to refuse.
        world.replicas[0].process.kill();
        let old = Tables { votes: String::new(), ..world.replicas[0].disk.take() };
        restore_from(world, backup)?;
        // The reader comes only when the sequence is as long again as the old database's.
        order_new(world, Kind::Sound, &[SHARD])?;
        world.add_reader(vec![Database { shard: SHARD, disk: Rc::new(old.into()) }], Reader::read_some);
        world.finish()
    });
}

/// The frozen replica wakes, and its responder reaches the restored server before its subscriptions do.
fn wake_without_news(world: &mut World) -> Result<(), Broken> {
    world.replicas[0].process.only_port = Some(RESPONDER_PORT);
    pause(world, 0);
    wait_ms(world, 250)?;
    // It runs only for moments, so that its subscriptions do not give up on their server.
    for _ in 0..8 {
        resume(world, 0);
        world.advance_to(world.cluster.now + MS / 10)?;
        pause(world, 0);
        wait_ms(world, 50)?;
    }
    world.replicas[0].process.only_port = None;
    resume(world, 0);
    world.finish()
}

#[test]
fn a_caller_is_not_told_a_failure_that_a_restore_has_taken_back() {
    assert_needed(plan(1, 1), Fix::AnswerOwnInstance, "is answered with Err", |world| {
        let backup = fail_a_call_after_a_backup(world)?;
        freeze_in(world, FreezePoint::Commit)?;
        restore_from(world, backup)?;
        wake_without_news(world)
    });
}

#[test]
fn a_caller_takes_no_late_answer_to_a_question_from_before_a_restore() {
    assert_needed(plan(1, 1), Fix::TagQuestions, "failed by the operator", |world| {
        let backup = fail_a_call_after_a_backup(world)?;
        freeze_in(world, FreezePoint::Commit)?;

        // This question comes through the old server, and lies in the replica's socket during the restore.
        let call = world.cluster.sequence(SHARD).last().expect("a call has failed");
        let ticket = Ticket::new((call.order.get(), call.ts.get(), call.tx), 0, [SHARD.get()]);
        let connector = world.cluster.connector("responder");
        world.add_program(move || {
            connector.outcomes(None)?.wait(&ticket, SHARD, 0, Span::secs(60))?;
            Ok(())
        });
        wait_ms(world, 20)?;
        restore_from(world, backup)?;
        wake_without_news(world)
    });
}

#[test]
fn a_cursor_that_a_restore_has_lost_is_added_again() {
    assert_needed(plan(1, 2), Fix::AddLostCursor, "there is no cursor new", |world| {
        start(world)?;
        // Several round trips must fit into one wait of the replica.
        world.cluster.network.set_delay(MS / 50);
        world.replicas[0].process.kill();
        for _ in 0..3 {
            assert!(call(world, Kind::Sound, &[SHARD])?.is_ok());
        }
        wait_ms(world, 10)?;
        let backup = world.backup();
        world.replicas[0].cursor = CursorId::new(Some(SHARD), "new").expect("the name is valid");
        resume(world, 0);
        freeze_in(world, FreezePoint::Commit)?;
        restore_from(world, backup)?;
        world.finish()
    });
}

/// Adds the standby's cursor if it is missing, and moves it to this order number.
fn move_standby(world: &mut World, through: u64) -> Result<(), Broken> {
    let cursor = CursorId::new(None, standby::NAME).expect("the name is valid");
    let through = ParticipantSeq::new(through);
    let connector = world.cluster.connector("standby");
    world.run_program("the standby", move || {
        let mut registry = Registry::from(connector.reader(Span::secs(60))?);
        registry.add_cursor(cursor, CursorOptions::default().with_after(through))?;
        registry.ack_cursor(cursor, through)?;
        Ok(())
    })
}

/// Lets the standby keep up for a while.
fn follow(world: &mut World) -> Result<(), Broken> {
    for _ in 0..30 {
        move_standby(world, world.cluster.order.len() as u64)?;
        wait_ms(world, 3)?;
    }
    Ok(())
}

#[test]
fn a_replica_behind_a_standby_commits_on_no_decision_that_the_standby_is_missing() {
    assert_needed(calm_plan(2, 2), Fix::StayBehindStandby, "ahead of", |world| {
        start(world)?;
        world.replicas[1].process.kill();
        world.replicas[1].is_behind_standby = true;
        resume(world, 1);
        follow(world)?;
        send(world, 3, &[SHARD, OTHER])?;
        world.run_until("the first site to commit", |world| rows(world, 0) == 3)?;
        // The standby has all three calls, but not the decision on the last.
        let last_call = world.cluster.sequence(SHARD).last().expect("a call was ordered").order;
        move_standby(world, last_call.get())?;
        wait_ms(world, 100)?;
        hold!((rows(world, 1) < 3), "R-BEHIND", "the replica is ahead of the standby");
        follow(world)?;
        hold!((rows(world, 1) == 3), "stuck", "the replica does not follow the standby");
        Ok(())
    });
}

#[test]
fn a_fresh_read_waits_for_the_last_call() {
    assert_needed(calm_plan(1, 1), Fix::AwaitLastCall, "is stale", |world| {
        start(world)?;
        pause(world, 0);
        send(world, 1, &[SHARD])?;
        world.add_reader(world.databases(), Reader::read_all);
        wait_ms(world, 20)?;
        resume(world, 0);
        world.finish()
    });
}

/// A read times out while the server stands still, and the next one finds that reply in its socket.
#[test]
fn a_fresh_read_takes_no_reply_to_an_earlier_question() {
    assert_needed(calm_plan(1, 1), Fix::MatchFreshReply, "is stale", |world| {
        start(world)?;
        pause(world, 0);
        let reader = world.programs.len();
        world.add_reader(world.databases(), Reader::read_after_timeout);
        wait_ms(world, 20)?;
        world.cluster.machines[0].paused_until = world.cluster.now + 30 * MS;
        wait_ms(world, 40)?;
        send(world, 1, &[SHARD])?;
        wait_ms(world, 100)?;
        resume(world, 0);
        world.run_until("the reader", |world| !world.programs[reader].is_running())?;
        world.finish()
    });
}

/// A server that is cut off would tell a reader the end that it has last known.
#[test]
fn reading_without_a_barrier() {
    let script = |world: &mut World| {
        start(world)?;
        let until = world.cluster.now + 500 * MS;
        world.replicas[0].process.pause(until);
        let victim = world.rng.usize(..3);
        world.cluster.isolate(victim, until);
        order_new(world, Kind::Sound, &[SHARD])?;
        // Each reader picks its own server.
        for _ in 0..8 {
            world.add_reader(world.databases(), Reader::read_all);
        }
        world.finish()
    };
    let mut violations = Vec::new();
    for seed in 0..SEEDS {
        play(world_of(seed, 3, calm_plan(1, 1)), script).unwrap();
        let mut world = world_of(seed, 3, calm_plan(1, 1));
        world.cluster.settings.mutation = Mutated::new(RemovedRule::ReadWithoutBarrier);
        violations.extend(play(world, script).err());
    }
    assert!(violations.iter().any(|broken| broken.rule == "I55" && broken.what.contains("is stale")));
}

#[test]
fn a_standby_that_finds_no_server_at_its_first_start_is_started_again() {
    assert_passes(Plan { disaster: Disaster::Failover, ..calm_plan(1, 1) }, |world| {
        world.await_servers()?;
        world.cluster.cut_power(0);
        world.cluster.machines[0].boots_at = world.cluster.now + 1_000 * MS;
        world.start_standby()
    });
}
