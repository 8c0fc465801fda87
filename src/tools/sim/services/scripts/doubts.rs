//! A replica's own fault fails no call that a healthy peer can answer (R-DOUBT).
use ordain_client::{Call, Failure};
use ordain_os::poll;
use ordain_types::{Fix, Span};
use ordain_wire::data::voting::{Answer, Message};

use super::steps::{
    Returned, await_answer, call, messages, order, order_new, pause, raises, resume, rows, send, start, start_with,
    transfer, wait_ms,
};
use super::{OTHER, SHARD, assert_needed, assert_passes, calm_plan};
use crate::check::{Broken, hold};
use crate::services::bank::{Kind, Transfer, Verdicts, is_declined};
use crate::services::database::Connection;
use crate::services::plan::{Plan, Trouble};
use crate::services::replicas::sound;
use crate::services::world::World;

const FAILS: &str = "a good call fails";

fn doubts(world: &World) -> usize {
    messages(world, |message| matches!(message, Message::Doubt { .. }))
}

fn expect_success(world: &mut World) -> Result<(), Broken> {
    let answer = await_answer(world)?;
    hold!(answer.is_ok(), "I50", "{FAILS}: {answer:?}");
    Ok(())
}

#[test]
fn a_replica_whose_function_fails_waits_for_its_peer() {
    for rule in [Fix::DoubtFirst, Fix::AskPeers] {
        assert_needed(calm_plan(1, 2), rule, FAILS, |world| {
            start_with(world, &[raises, sound])?;
            pause(world, 1);
            order_new(world, Kind::Sound, &[SHARD])?;
            wait_ms(world, 80)?;
            resume(world, 1);
            expect_success(world)
        });
    }
}

#[test]
fn a_store_that_cannot_write_fails_no_call() {
    assert_needed(Plan { trouble: Trouble::Outage, ..calm_plan(1, 1) }, Fix::TestWrite, "cannot write", |world| {
        start(world)?;
        order_new(world, Kind::Sound, &[SHARD])?;
        wait_ms(world, 50)?;
        world.finish()
    });
}

fn raises_once(database: &mut Connection, call: &mut Call<'_>) -> Returned {
    let is_first_run = database.host.log.borrow_mut().wronged.insert((SHARD, (call.order, call.ts)));
    if is_first_run { raises(database, call) } else { sound(database, call) }
}

#[test]
fn a_function_that_fails_by_chance_fails_no_call() {
    assert_needed(calm_plan(1, 1), Fix::RunAgainBeforeDoubt, FAILS, |world| {
        start_with(world, &[raises_once])?;
        order_new(world, Kind::Sound, &[SHARD])?;
        expect_success(world)
    });
}

#[test]
fn a_decided_call_that_fails_once_stops_no_replica() {
    assert_passes(calm_plan(1, 2), |world| {
        start_with(world, &[sound, raises_once])?;
        world.replicas[1].process.kill();
        for _ in 0..7 {
            call(world, Kind::Sound, &[SHARD])?.unwrap();
        }
        resume(world, 1);
        world.run_until("the late replica", |world| rows(world, 1) == 7)
    });
}

#[test]
fn a_peer_that_has_doubted_too_is_awaited_at_the_next_call() {
    assert_needed(calm_plan(1, 3), Fix::AwaitDoubters, FAILS, |world| {
        start_with(world, &[raises, sound, sound])?;
        world.replicas[2].process.kill();
        order_new(world, Kind::Malformed, &[SHARD])?;
        world.run_until("both doubts", |world| doubts(world) == 2)?;
        pause(world, 1);
        world.run_until("the wait for the dead peer", |world| rows(world, 0) == 1 && world.have_programs_ended())?;

        order_new(world, Kind::Sound, &[SHARD])?;
        wait_ms(world, 50)?;
        resume(world, 1);
        expect_success(world)
    });
}

#[test]
fn a_peer_that_waits_for_a_verdict_is_not_late() {
    assert_needed(calm_plan(2, 2), Fix::AwaitEarlierShards, FAILS, |world| {
        start_with(world, &[sound, sound, raises, sound])?;
        pause(world, 0);
        pause(world, 1);
        let pair = transfer(world, Kind::Sound, &[SHARD, OTHER]);
        order(world, Transfer { verdicts: Verdicts::Chain, ..pair })?;
        wait_ms(world, 300)?;
        resume(world, 0);
        expect_success(world)
    });
}

fn takes_a_second(database: &mut Connection, call: &mut Call<'_>) -> Returned {
    poll::pause(Span::secs(1)).map_err(|error| Failure::Store(error.into()))?;
    sound(database, call)
}

#[test]
fn a_peer_that_catches_up_does_not_extend_the_wait() {
    assert_passes(calm_plan(1, 2), |world| {
        start_with(world, &[sound, takes_a_second])?;
        world.replicas[1].process.kill();
        for _ in 0..8 {
            call(world, Kind::Sound, &[SHARD])?.unwrap();
        }
        resume(world, 1);
        call(world, Kind::Malformed, &[SHARD])?.unwrap_err();
        assert!(rows(world, 1) > 0, "the peer catches up");
        hold!(rows(world, 1) < 7, "R-DOUBT", "a replica waits until its peer has caught up");
        Ok(())
    });
}

#[test]
fn a_dead_peer_costs_one_wait_and_another_only_after_it_has_caught_up() {
    assert_passes(calm_plan(1, 2), |world| {
        start(world)?;
        for waits in [1, 2] {
            world.replicas[1].process.kill();
            for _ in 0..2 {
                call(world, Kind::Malformed, &[SHARD])?.unwrap_err();
                assert!(doubts(world) >= waits, "a peer that has caught up is awaited");
                hold!(doubts(world) == waits, "R-DOUBT", "a replica waits again for a dead peer");
            }
            resume(world, 1);
            world.run_until("the peer", World::is_settled)?;
            // A listing of the peers is used for a moment.
            wait_ms(world, 10)?;
        }
        Ok(())
    });
}

#[test]
fn a_decline_waits_for_no_peer() {
    assert_passes(calm_plan(2, 2), |world| {
        start(world)?;
        for peer in [1, 3] {
            world.replicas[peer].process.kill();
        }
        for shards in [&[SHARD][..], &[SHARD, OTHER]] {
            assert!(is_declined(&call(world, Kind::Unwanted, shards)?));
        }
        assert_eq!(doubts(world), 0);
        Ok(())
    });
}

#[test]
fn a_doubt_does_not_wait_for_ever_for_an_earlier_shard() {
    assert_passes(calm_plan(2, 2), |world| {
        start_with(world, &[sound, sound, raises, sound])?;
        for dead in [0, 1, 3] {
            world.replicas[dead].process.kill();
        }
        send(world, 1, &[SHARD, OTHER])?;
        let says_no = |message: &Message<'_>| match message {
            Message::Vote(vote) => { vote.entries }.any(|entry| matches!(entry.answer, Answer::No(_))),
            _ => false,
        };
        world.run_until("the later shard's no", |world| messages(world, says_no) > 0)
    });
}
