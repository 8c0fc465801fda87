//! A replica starts, whatever happens meanwhile.
use std::cell::Cell;
use std::rc::Rc;

use ordain_journal::memory::Memory;
use ordain_types::{Fix, Mutated};
use ordain_wire::data::voting::Message;

use super::steps::{messages, order, restore_from, resume, rows, send, settle_a_call, start, transfer, wait_ms};
use super::{OTHER, SHARD, assert_passes, calm_plan, play, world_of};
use crate::check::{Broken, hold};
use crate::cluster::MS;
use crate::services::bank::{Kind, Transfer};
use crate::services::plan::{Disaster, Plan, Retention};
use crate::services::world::World;
use crate::world::datagrams::Endpoint;

fn hellos(world: &World) -> usize {
    messages(world, |message| matches!(message, Message::Hello { replica: "a", .. }))
}

/// Starts the first replica, and cuts it off once it has sent so many datagrams. Returns whether it is still starting.
fn start_and_cut_off(world: &mut World, datagrams: u64) -> Result<bool, Broken> {
    let sent = Rc::new(Cell::new(0));
    let counter = Rc::clone(&sent);
    world.cluster.is_lost = Box::new(move |datagram| {
        let is_of_replica = matches!(datagram.from, Endpoint::User(0, _));
        counter.set(counter.get() + u64::from(is_of_replica));
        is_of_replica && counter.get() > datagrams
    });
    let before = hellos(world);
    world.replicas[0].stays_stopped = true;
    resume(world, 0);
    world.run_until("the replica to be cut off", |_| sent.get() > datagrams)?;
    wait_ms(world, 2)?;
    Ok(hellos(world) == before)
}

fn reconnect(world: &mut World) -> Result<(), Broken> {
    world.cluster.is_lost = Box::new(|_| false);
    let before = hellos(world);
    world.run_until("the start", |world| hellos(world) > before || !world.replicas[0].process.is_running())?;
    let stop = &world.replicas[0].last_stop;
    hold!(stop.is_none(), "I53", "the replica stops: {stop:?}");
    world.finish()
}

/// Plays `prepare`, and then `disturb` after each datagram of the first replica's start in turn. The replica must get
/// through all of that. With `words`, it must stop with those at some point if it may not begin again.
fn assert_start_survives<T>(
    plan: Plan,
    words: Option<&str>,
    prepare: impl Fn(&mut World) -> Result<T, Broken>,
    disturb: impl Fn(&mut World, T) -> Result<(), Broken>,
) {
    let has_started = Cell::new(false);
    let play_with_cut_after = |datagrams| {
        play(world_of(0, 1, plan), |world| {
            world.cluster.network.set_delay(MS / 50);
            world.await_servers()?;
            let prepared = prepare(world)?;
            if !start_and_cut_off(world, datagrams)? {
                has_started.set(true);
                return Ok(());
            }
            disturb(world, prepared)?;
            reconnect(world)
        })
    };
    let mut unseen = words;
    for datagrams in (0..).take_while(|_| !has_started.get()) {
        if let Err(Broken { rule, what }) = play_with_cut_after(datagrams) {
            panic!("with a cut after {datagrams} datagrams, {rule}: {what}");
        }
        if let Some(words) = unseen {
            Fix::undo(Mutated::new(Fix::RepeatStart));
            let played = play_with_cut_after(datagrams);
            Fix::undo(Mutated::NONE);
            if played.is_err_and(|broken| broken.what.lines().next().unwrap().contains(words)) {
                unseen = None;
            }
        }
    }
    assert!(unseen.is_none(), "the start never has to begin again");
}

const RESTORED: Plan = Plan { disaster: Disaster::Restore, ..calm_plan(1, 1) };

/// Returns a backup, and then orders calls that the replica will read ahead.
fn back_up_and_send(world: &mut World) -> Result<Memory, Broken> {
    wait_ms(world, 10)?;
    let backup = world.backup();
    send(world, 2, &[SHARD])?;
    Ok(backup)
}

#[test]
fn an_empty_store_starts_although_a_restore_loses_its_cursors_and_what_it_has_read() {
    assert_start_survives(RESTORED, Some("the replica stops"), back_up_and_send, restore_from);
}

#[test]
fn a_store_starts_although_a_restore_loses_the_calls_after_its_own() {
    let prepare = |world: &mut World| {
        start(world)?;
        settle_a_call(world, &[SHARD])?;
        world.replicas[0].process.kill();
        back_up_and_send(world)
    };
    assert_start_survives(RESTORED, None, prepare, restore_from);
}

#[test]
fn a_store_of_an_earlier_release_starts_although_a_restore_loses_its_hello() {
    let prepare = |world: &mut World| {
        let transfers = [Kind::Sound, Kind::Unwanted, Kind::Sound].map(|kind| transfer(world, kind, &[SHARD]));
        world.order_old_calls(&transfers, |index, _| index < 2)?;
        world.apply_old_calls(&[1], true)?;
        back_up_and_send(world)
    };
    assert_start_survives(RESTORED, None, prepare, restore_from);
}

#[test]
fn an_empty_store_starts_although_the_first_messages_of_its_votes_leave_retention() {
    let prepare = |world: &mut World| {
        // Its cursor passes the first hello, since there is no call to commit.
        start(world)?;
        world.replicas[0].process.kill();
        Ok(())
    };
    let pass_retention = |world: &mut World, ()| send(world, 100, &[OTHER]).map(drop);
    let plan = Plan { retention: Retention::Few, ..calm_plan(2, 1) };
    assert_start_survives(plan, Some("too far behind"), prepare, pass_retention);
}

#[test]
fn a_replica_starts_although_a_round_trip_takes_longer_than_its_first_wait_for_the_registry() {
    assert_passes(calm_plan(1, 1), |world| {
        world.await_servers()?;
        // By the replica's clock, a round trip takes 1.6 s.
        world.cluster.network.set_delay(50 * MS);
        world.start_replicas()
    });
}

#[test]
fn a_replica_starts_once_the_operator_has_made_room_for_the_calls_from_before_its_cursor() {
    assert_passes(Plan { has_small_backlogs: true, ..calm_plan(2, 1) }, |world| {
        world.await_servers()?;
        for _ in 0..6 {
            let long = Transfer { memo_len: 3_000, ..transfer(world, Kind::Sound, &[SHARD, OTHER]) };
            order(world, long)?;
        }
        world.finish()?;
        let stop = world.replicas[0].last_stop.as_ref().unwrap();
        assert!(stop.contains("ordain participant add ID --cursor NAME --after 0 --quota"), "{stop}");
        assert!(rows(world, 0) > 6);
        Ok(())
    });
}
