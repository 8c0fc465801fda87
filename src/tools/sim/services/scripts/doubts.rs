//! A replica's own fault fails no call that a healthy peer can answer (R-DOUBT).
use ordain_client::Call;
use ordain_types::Fix;
use ordain_wire::data::voting::Message;

use super::steps::{
    Returned, await_answer, expect_stop, messages, order, order_new, pause, raises, resume, rows, start, start_with,
    transfer, wait_ms,
};
use super::{OTHER, SHARD, assert_needed, calm_plan};
use crate::check::{Broken, hold};
use crate::services::bank::{Kind, Transfer, Verdicts};
use crate::services::database::Connection;
use crate::services::plan::{Plan, Trouble};
use crate::services::replicas::sound;
use crate::services::world::World;

const FAILS: &str = "a good call fails";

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
    assert_needed(calm_plan(1, 1), Fix::RunAgainBeforeDoubt, "goes on", |world| {
        start_with(world, &[raises_once])?;
        pause(world, 0);
        order_new(world, Kind::Sound, &[SHARD])?;
        expect_stop(world, 0, "a second run")?;
        resume(world, 0);
        expect_success(world)
    });
}

#[test]
fn a_peer_that_has_doubted_too_is_awaited_at_the_next_call() {
    assert_needed(calm_plan(1, 3), Fix::AwaitDoubters, FAILS, |world| {
        start_with(world, &[raises, sound, sound])?;
        world.replicas[2].process.kill();
        order_new(world, Kind::Malformed, &[SHARD])?;
        let is_doubt = |message: &Message<'_>| matches!(message, Message::Doubt { .. });
        world.run_until("both doubts", |world| messages(world, is_doubt) == 2)?;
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
