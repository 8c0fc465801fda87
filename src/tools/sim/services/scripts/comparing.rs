//! Replicas find a difference in their data that no result shows.
use std::cell::Cell;
use std::rc::Rc;

use ordain_client::{FreshError, Registry};
use ordain_types::{Fix, Span};
use ordain_wire::data::votes;
use ordain_wire::data::voting::Message;

use super::steps::{
    call, expect_stop, has_stopped, has_warned, messages, order_new, pause, resume, rows, send, start_with, wait_ms,
};
use super::{OTHER, SHARD, assert_needed, assert_passes, calm_plan};
use crate::check::{Broken, hold};
use crate::services::bank::Kind;
use crate::services::readers::Reader;
use crate::services::replicas::{Function, sound};
use crate::services::world::{SPEED, World};

/// Five seconds by the replicas' clocks.
const SOON_MS: u64 = 5_000 / SPEED;
const NAMES_TABLE: &str = "table `notes`";

fn start_and_call(world: &mut World) -> Result<(), Broken> {
    start_with(world, &vec![sound as Function; world.replicas.len()])?;
    assert!(call(world, Kind::Sound, &[SHARD])?.is_ok());
    wait_ms(world, SOON_MS)
}

fn damage(world: &World, replica: usize) {
    world.replicas[replica].disk.borrow_mut().notes = 1;
}

fn copy_database(world: &mut World, from: usize, to: usize) {
    world.replicas[to].process.kill();
    let copy = world.replicas[from].disk.borrow().clone();
    *world.replicas[to].disk.borrow_mut() = copy;
    resume(world, to);
}

fn refuses_fresh_reads(world: &mut World, replica: usize) -> Result<bool, Broken> {
    let fresh = world.cluster.connector("responder").fresh_reader();
    let reader = Reader { fresh, databases: world.databases(), log: Rc::clone(&world.log), rng: world.rng.fork() };
    let is_refused = Rc::new(Cell::new(false));
    let seen = Rc::clone(&is_refused);
    world.run_program("a fresh read", move || match reader.read(&reader.databases[replica], Span::secs(60)) {
        Err(FreshError::Differs) => {
            seen.set(true);
            Ok(())
        }
        read => Ok(read?),
    })?;
    Ok(is_refused.get())
}

fn is_reported(world: &World, replica: usize) -> bool {
    world.cluster.ledger().unwrap().backlog(votes::stopped_cursor(world.replicas[replica].cursor)).is_some()
}

#[test]
fn the_one_of_three_replicas_that_differs_stops_whichever_it_is() {
    for damaged in 0..3 {
        assert_needed(calm_plan(1, 3), Fix::CompareData, "goes on", |world| {
            start_and_call(world)?;
            damage(world, damaged);
            expect_stop(world, damaged, NAMES_TABLE)?;
            wait_ms(world, SOON_MS)?;
            for replica in 0..3 {
                let is_damaged = replica == damaged;
                assert_eq!(has_stopped(world, replica), is_damaged);
                assert_eq!(is_reported(world, replica), is_damaged);
                assert_eq!(refuses_fresh_reads(world, replica)?, is_damaged);
            }
            copy_database(world, (damaged + 1) % 3, damaged);
            world.finish()
        });
    }
}

#[test]
fn the_first_hash_does_not_stop_a_healthy_replica() {
    assert_needed(calm_plan(1, 3), Fix::RequireMajority, "healthy", |world| {
        start_and_call(world)?;
        pause(world, 2);
        damage(world, 0);
        wait_ms(world, 2 * SOON_MS)?;
        hold!(!has_stopped(world, 1), "R-COMPARE", "a healthy replica stops");
        assert!(refuses_fresh_reads(world, 0)? && refuses_fresh_reads(world, 1)?);

        // The third replica settles the dispute.
        resume(world, 2);
        world.run_until("the stop", |world| has_stopped(world, 0))?;
        world.run_until("the end of the dispute", |world| !is_reported(world, 1))?;
        assert!(!has_stopped(world, 1) && !has_stopped(world, 2) && !refuses_fresh_reads(world, 1)?);
        Ok(())
    });
}

/// Has the second of two replicas differ, and checks that both say so.
fn begin_dispute(world: &mut World) -> Result<(), Broken> {
    start_and_call(world)?;
    damage(world, 1);
    wait_ms(world, SOON_MS)?;
    for replica in 0..2 {
        hold!(refuses_fresh_reads(world, replica)?, "R-COMPARE", "a database that may be wrong is read");
        assert!(is_reported(world, replica) && has_warned(world, replica, NAMES_TABLE) && !has_stopped(world, replica));
    }
    Ok(())
}

#[test]
fn two_replicas_that_differ_refuse_fresh_reads_until_the_operator_removes_one() {
    assert_needed(calm_plan(1, 2), Fix::MarkDifferingData, "is read", |world| {
        begin_dispute(world)?;
        assert!(call(world, Kind::Sound, &[SHARD])?.is_ok());
        world.replicas[0].process.kill();
        world.replicas[1].process.kill();
        resume(world, 0);
        wait_ms(world, SOON_MS)?;
        assert!(refuses_fresh_reads(world, 0)? && is_reported(world, 0));

        let connector = world.cluster.connector("responder");
        let cursor = world.replicas[1].cursor;
        world.run_program("the operator", move || {
            Registry::from(connector.reader(Span::secs(60))?).remove_cursor(cursor)?;
            Ok(())
        })?;
        wait_ms(world, SOON_MS)?;
        assert!(!refuses_fresh_reads(world, 0)? && !is_reported(world, 0));
        copy_database(world, 0, 1);
        world.finish()
    });
}

#[test]
fn a_dispute_ends_once_a_whole_pass_finds_no_difference() {
    assert_passes(calm_plan(1, 2), |world| {
        begin_dispute(world)?;
        copy_database(world, 0, 1);
        world.finish()
    });
}

#[test]
fn a_replica_that_was_outvoted_does_not_vote_after_a_restart() {
    assert_passes(calm_plan(1, 3), |world| {
        start_and_call(world)?;
        damage(world, 0);
        expect_stop(world, 0, NAMES_TABLE)?;
        pause(world, 1);
        pause(world, 2);
        resume(world, 0);
        order_new(world, Kind::Sound, &[SHARD])?;
        wait_ms(world, SOON_MS)?;
        assert!(rows(world, 0) == 1 && is_reported(world, 0));
        resume(world, 1);
        resume(world, 2);
        world.run_until("the second stop", |world| has_stopped(world, 0) && rows(world, 1) == 2)
    });
}

#[test]
fn a_difference_is_found_while_shards_are_busy_with_each_others_calls() {
    assert_passes(calm_plan(2, 3), |world| {
        start_and_call(world)?;
        damage(world, 4);
        let until = world.cluster.now + SOON_MS * crate::cluster::MS;
        while world.cluster.now < until {
            send(world, 4, &[SHARD, OTHER])?;
            wait_ms(world, 1)?;
        }
        assert!((0..6).all(|replica| has_stopped(world, replica) == (replica == 4)));
        Ok(())
    });
}

#[test]
fn an_idle_service_and_one_with_a_dead_replica_stop_sending_messages() {
    assert_passes(calm_plan(1, 2), |world| {
        let requests = |world: &World| messages(world, |message| matches!(message, Message::Compare(_)));
        start_and_call(world)?;
        let before = requests(world);
        wait_ms(world, 4 * SOON_MS)?;
        assert!(before > 0 && requests(world) == before);

        world.replicas[1].process.kill();
        assert!(call(world, Kind::Sound, &[SHARD])?.is_ok());
        wait_ms(world, 4 * SOON_MS)?;
        assert_eq!(requests(world), before + 1);
        Ok(())
    });
}
