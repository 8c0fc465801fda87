//! Scripts in which a replica is late, or has another function or other arguments than its peers.
//!
//! Where a faulty replica may win, no serial execution tells what is right. Those scripts have their own checks.
use ordain_client::{Call, CursorOptions, Failure, Registry};
use ordain_os::poll;
use ordain_os::simulated::Fix;
use ordain_types::{NodeId, OrderNo, ParticipantSeq, Span};
use ordain_wire::data::cursor::CursorId;

use super::bank::{Kind, Outcome, Transfer, failure_of, is_declined};
use super::callers::deposit;
use super::database::{Connection, Tables};
use super::plan::{Coupling, Plan, Retention};
use super::process::SPEED;
use super::replicas::{Function, transfer_of};
use super::scripts::{
    FOR_EVER, SHARD, assert_needed_in, assert_played_only_with, calm_plan, order_a_call, settle_a_call, veto_last_call,
    world_of,
};
use super::world::World;
use crate::check::{Broken, hold};
use crate::journaled::MS;

const OTHER: NodeId = NodeId::new(2);

type Returned = Result<Vec<u8>, Failure>;

const fn two_shards(replicas: usize) -> Plan {
    Plan { shards: 2, coupling: Coupling::Together, ..calm_plan(replicas) }
}

/// Like [`assert_needed_in`], without the serial execution. The replicas have these functions, and stay stopped.
fn assert_needed_among(
    plan: Plan,
    functions: &[Function],
    rule: Fix,
    words: &str,
    script: impl Fn(&mut World) -> Result<(), Broken>,
) {
    assert_played_only_with(rule, words, |seed| {
        let mut world = world_of(seed, 1, plan);
        assert_eq!(world.replicas.len(), functions.len());
        for (replica, function) in world.replicas.iter_mut().zip(functions) {
            replica.function = Some(*function);
            replica.stays_stopped = true;
        }
        world.start_replicas()?;
        script(&mut world)
    });
}

fn sound(database: &mut Connection, call: &mut Call<'_>) -> Returned {
    let outcome = database.open.account.apply(database.host.shard, &transfer_of(call));
    Ok(outcome.map_err(failure_of)?.into())
}

fn declines_all(_: &mut Connection, _: &mut Call<'_>) -> Returned {
    Err(Failure::Declined("by mistake".to_owned()))
}

fn transfer(world: &mut World, kind: Kind, shards: &[NodeId]) -> Transfer {
    Transfer { kind, shards: shards.to_vec(), ..deposit(&mut world.rng, SHARD) }
}

fn answers(world: &World) -> usize {
    world.log.borrow().heard.len()
}

fn last_answer(world: &World) -> Outcome {
    world.log.borrow().heard.last().expect("a call was answered").outcome.clone()
}

fn answer_to(world: &mut World, transfer: Transfer) -> Result<Outcome, Broken> {
    let before = answers(world);
    // A repeat must come from the same sender.
    world.add_caller_as("shop", vec![transfer]);
    world.run_until("the answer", |world| answers(world) > before)?;
    Ok(last_answer(world))
}

fn call(world: &mut World, kind: Kind, shards: &[NodeId]) -> Result<Outcome, Broken> {
    let transfer = transfer(world, kind, shards);
    answer_to(world, transfer)
}

fn begin_call(world: &mut World, kind: Kind, shards: &[NodeId]) {
    let transfer = transfer(world, kind, shards);
    world.add_caller(vec![transfer]);
}

fn rows(world: &World, replica: usize) -> usize {
    world.replicas[replica].disk.borrow().rows.len()
}

fn has_stopped(world: &World, replica: usize) -> bool {
    world.replicas[replica].last_stop.is_some()
}

fn has_warned(world: &World, replica: usize, words: &str) -> bool {
    world.replicas[replica].warnings.lock().unwrap().iter().any(|text| text.contains(words))
}

fn resume(world: &mut World, replica: usize) {
    world.replicas[replica].last_stop = None;
    world.replicas[replica].process.resume(world.cluster.now);
}

/// Runs until a replica has stopped, or has committed so many calls.
fn await_stop_or_rows(world: &mut World, replica: usize, count: usize) -> Result<(), Broken> {
    world.run_until("the replica", |world| has_stopped(world, replica) || rows(world, replica) >= count)
}

#[test]
fn a_peer_that_catches_up_does_not_extend_the_wait() {
    let slow: Function = |database, call| {
        poll::pause(Span::secs(1)).map_err(|error| Failure::Store(error.into()))?;
        sound(database, call)
    };
    assert_needed_among(calm_plan(2), &[sound, slow], Fix::EndDoubt, "until its peer has caught up", |world| {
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
    assert_needed_in(calm_plan(2), Fix::SkipLatePeers, "waits again", |world| {
        for waits in [1, 2] {
            world.replicas[1].process.kill();
            for _ in 0..2 {
                call(world, Kind::Malformed, &[SHARD])?.unwrap_err();
                assert!(world.said('D').len() >= waits, "a peer that has caught up is awaited");
                hold!(world.said('D').len() == waits, "R-DOUBT", "a replica waits again for a dead peer");
            }
            resume(world, 1);
            world.run_until("the peer", World::is_settled)?;
            // A listing of the peers is used for a moment.
            world.advance_to(world.cluster.now + 10 * MS)?;
        }
        Ok(())
    });
}

#[test]
fn a_peer_that_has_doubted_too_is_awaited_at_the_next_call() {
    let faulty: Function = |_, _| Err("no such table".into());
    assert_needed_among(calm_plan(3), &[faulty, sound, sound], Fix::AwaitDoubters, "a sound call fails", |world| {
        world.replicas[2].process.kill();
        begin_call(world, Kind::Malformed, &[SHARD]);
        world.run_until("both doubts", |world| world.said('D').len() == 2)?;

        // The faulty replica gives up on the dead peer, and comes to the next call before the healthy one does.
        world.replicas[1].process.pause(FOR_EVER);
        order_a_call(world)?;
        await_stop_or_rows(world, 0, 1)?;
        world.advance_to(world.cluster.now + 40 * MS)?;
        resume(world, 1);
        world.run_until("both answers", |world| answers(world) == 2)?;
        let has_succeeded = world.log.borrow().heard.iter().any(|heard| heard.outcome.is_ok());
        hold!(has_succeeded, "R-DOUBT", "a sound call fails");
        Ok(())
    });
}

#[test]
fn a_cursor_for_a_new_replica_lets_no_repeat_be_applied() {
    let plan = Plan { retention: Retention::Archives, ..calm_plan(1) };
    assert_needed_in(plan, Fix::RecordStoredIds, "applies a repeat", |world| {
        // Release 0.1.2 has stored only the results and the bookmark.
        call(world, Kind::Sound, &[SHARD])?.unwrap();
        world.run_until("the call to settle", World::is_settled)?;
        world.replicas[0].process.kill();
        let mut tables = world.replicas[0].disk.borrow_mut();
        tables.ids.clear();
        tables.votes.clear();
        tables.notes.clear();
        drop(tables);
        resume(world, 0);
        let repeated = transfer(world, Kind::Sound, &[SHARD]);
        let first = answer_to(world, repeated.clone())?;

        let connector = world.cluster.connector("responder");
        world.add_program(move || {
            let options = CursorOptions::default().with_after(ParticipantSeq::new(2));
            Registry::from(connector.reader(Span::secs(60))?)
                .add_cursor(CursorId::new(Some(SHARD), "new")?, options)?;
            Ok(())
        });
        world.run_until("the cursor", World::have_calls_ended)?;
        world.replicas[0].process.kill();
        resume(world, 0);

        // The servers forget the id.
        for _ in 0..20 {
            call(world, Kind::Sound, &[SHARD])?.unwrap();
        }
        let second = answer_to(world, repeated)?;
        assert_eq!(world.cluster.sequence(SHARD).count(), 23, "the repeat has a place of its own");
        hold!(second == first, "R-ID-ONCE", "a replica applies a repeat: {second:?} after {first:?}");
        Ok(())
    });
}

/// The second of three shards commits a call with the first. It must then stop with this list, after this change.
fn assert_partner_is_kept(together: &[NodeId], change: fn(&mut Tables)) {
    let plan = Plan { shards: 3, ..two_shards(1) };
    assert_needed_in(plan, Fix::KeepPartners, "goes on without its partner", |world| {
        call(world, Kind::Sound, &[SHARD, OTHER])?.unwrap();
        world.run_until("the call to settle", World::is_settled)?;
        let replica = &mut world.replicas[1];
        replica.process.kill();
        change(&mut replica.disk.borrow_mut());
        let whole_list = std::mem::replace(&mut replica.together, together.to_vec());
        replica.stays_stopped = true;

        let before = rows(world, 1);
        resume(world, 1);
        begin_call(world, Kind::Sound, &[OTHER]);
        await_stop_or_rows(world, 1, before + 1)?;
        hold!(rows(world, 1) == before, "R-PARTNERS", "a shard goes on without its partner");
        assert!(world.replicas[1].last_stop.as_ref().is_some_and(|text| text.contains("partner for good")));

        world.replicas[1].together = whole_list;
        resume(world, 1);
        Ok(())
    });
}

#[test]
fn a_replica_whose_list_lacks_a_partner_does_not_start() {
    assert_partner_is_kept(&[OTHER, NodeId::new(3)], |_| {});
}

#[test]
fn a_replay_learns_the_partners() {
    assert_partner_is_kept(&[OTHER, NodeId::new(3)], |tables| *tables = Tables::default());
}

#[test]
fn a_store_without_notes_refuses_an_empty_list() {
    assert_partner_is_kept(&[], |tables| tables.notes.clear());
}

/// Release 0.1.3 has also stored the time of a call that failed for another shard's wrong list.
#[test]
fn the_operator_can_say_that_a_store_without_notes_has_no_partners() {
    let mut world = world_of(0, 1, calm_plan(1));
    world.replicas[0].stays_stopped = true;
    world.start_replicas().unwrap();
    settle_a_call(&mut world).unwrap();
    world.replicas[0].process.kill();
    let mut tables = world.replicas[0].disk.borrow_mut();
    tables.notes.clear();
    let mut words: Vec<_> = tables.votes.split(' ').collect();
    words[2] = "1";
    tables.votes = words.join(" ");
    drop(tables);

    begin_call(&mut world, Kind::Sound, &[SHARD]);
    resume(&mut world, 0);
    await_stop_or_rows(&mut world, 0, 2).unwrap();
    assert!(world.replicas[0].last_stop.as_ref().is_some_and(|text| text.contains("`trust_through`")));

    for (trust_through, count) in [(1 << 20, 2), (0, 3)] {
        world.replicas[0].trust_through = OrderNo::new(trust_through);
        resume(&mut world, 0);
        await_stop_or_rows(&mut world, 0, count).unwrap();
        assert_eq!(world.replicas[0].last_stop, None);
        world.run_until("the call to settle", World::is_settled).unwrap();
        world.replicas[0].process.kill();
        begin_call(&mut world, Kind::Sound, &[SHARD]);
    }
}

/// A faulty replica lets a transfer to another shard pass. The operator repairs the shard from its healthy peer.
fn assert_repair_needs(rule: Fix, words: &str) {
    let declines_nothing: Function = |_, _| Ok(b"paid".to_vec());
    assert_needed_among(two_shards(2), &[sound, declines_nothing, sound, sound], rule, words, |world| {
        world.replicas[0].process.kill();
        call(world, Kind::Unwanted, &[OTHER, SHARD])?.unwrap();
        let order = world.log.borrow().heard[0].call.0;
        resume(world, 0);
        await_stop_or_rows(world, 0, 1)?;
        assert!(world.replicas[0].last_stop.as_ref().is_some_and(|text| text.contains("`trust_through`")));

        world.replicas[1].process.kill();
        world.replicas[0].trust_through = OrderNo::new(u64::MAX);
        resume(world, 0);
        await_stop_or_rows(world, 0, 1)?;
        hold!(!has_stopped(world, 0), "R-TRUST", "a trusted replica stops");
        assert!(has_warned(world, 0, &format!("transaction {order} has no effect here")));
        assert!(has_warned(world, 0, "participants [2] keep"));

        world.replicas[0].process.kill();
        world.replicas[0].trust_through = OrderNo::default();
        let copy = world.replicas[0].disk.borrow().clone();
        *world.replicas[1].disk.borrow_mut() = copy;
        world.replicas[1].function = Some(sound);
        begin_call(world, Kind::Sound, &[SHARD, OTHER]);
        for replica in [0, 1] {
            resume(world, replica);
            await_stop_or_rows(world, replica, 2)?;
            hold!(!has_stopped(world, replica), "R-TRUST", "a repaired store needs the setting again");
        }
        let notes = world.replicas[1].disk.borrow().notes.clone();
        assert!(notes.starts_with(&format!("n1 {order} ")), "later calls are compared again: {notes}");
        Ok(())
    });
}

#[test]
fn trust_repairs_a_shard_that_commits_together() {
    assert_repair_needs(Fix::TrustAcrossShards, "a trusted replica stops");
}

#[test]
fn a_repaired_store_and_its_copy_need_the_setting_no_more() {
    assert_repair_needs(Fix::StoreTrust, "needs the setting again");
}

#[test]
fn a_decline_waits_for_no_peer() {
    assert_needed_in(two_shards(2), Fix::DeclineAtOnce, "which it declines", |world| {
        for peer in [1, 3] {
            world.replicas[peer].process.kill();
        }
        for shards in [&[SHARD][..], &[SHARD, OTHER]] {
            assert!(is_declined(&call(world, Kind::Unwanted, shards)?));
        }
        Ok(())
    });
}

#[test]
fn a_replica_that_has_declined_follows_a_no() {
    assert_needed_in(calm_plan(2), Fix::FollowNoAfterDecline, "stops without cause", |world| {
        settle_a_call(world)?;
        world.replicas[1].process.kill();
        // That socket sends the votes.
        world.replicas[0].process.block_newest_socket(FOR_EVER);
        assert!(is_declined(&call(world, Kind::Unwanted, &[SHARD])?));
        world.replicas[0].process.kill();
        veto_last_call(world)
    });
}

#[test]
fn of_a_replica_that_declines_and_one_that_succeeds_the_second_to_vote_stops() {
    for functions in [[sound, declines_all], [declines_all, sound]] {
        assert_needed_among(calm_plan(2), &functions, Fix::CompareDigests, "both go on", |world| {
            world.replicas[1].process.kill();
            order_a_call(world)?;
            world.run_until("the yes", |world| !world.said('Y').is_empty())?;
            resume(world, 1);
            await_stop_or_rows(world, 1, 1)?;
            hold!(has_stopped(world, 1), "R-DECLINE", "both go on");
            Ok(())
        });
    }
}

#[test]
fn among_shards_a_wrong_decline_counts_everywhere_or_stops_its_replica() {
    let functions = [sound, declines_all, sound, sound];
    assert_needed_among(two_shards(2), &functions, Fix::StopDespiteYes, "goes on", |world| {
        // The healthy replica succeeds, but its yes is held up.
        world.advance_to(world.cluster.now + 20 * MS)?;
        world.replicas[0].process.block_newest_socket(FOR_EVER);
        world.replicas[1].process.pause(world.cluster.now + 60 * MS);
        assert!(is_declined(&call(world, Kind::Sound, &[SHARD, OTHER])?));
        world.run_until("the call to end", World::have_calls_ended)?;
        assert!(world.replicas.iter().all(|replica| is_declined(&replica.disk.borrow().rows[0].outcome)));
        assert!(has_warned(world, 0, "a peer has declined it first (by mistake)"));
        assert!(!has_warned(world, 2, "declined"), "the other shard's replicas agree");

        world.replicas[0].process.block_newest_socket(world.cluster.now);
        world.replicas[1].process.pause(FOR_EVER);
        call(world, Kind::Sound, &[SHARD, OTHER])?.unwrap();
        resume(world, 1);
        await_stop_or_rows(world, 1, 2)?;
        hold!(has_stopped(world, 1), "R-DECLINE", "a replica that has declined goes on");
        Ok(())
    });
}

/// Takes so long that both replicas vote before they hear of each other.
fn sell<const PRICE: u8>(database: &mut Connection, call: &mut Call<'_>) -> Returned {
    poll::pause(Span::millis(300)).map_err(|error| Failure::Store(error.into()))?;
    database.open.account.remember(&[PRICE]);
    call.give_verdict(&[PRICE])?;
    Ok(b"booked".to_vec())
}

fn pay(database: &mut Connection, call: &mut Call<'_>) -> Returned {
    database.open.account.remember(call.verdict_of(SHARD)?);
    Ok(b"paid".to_vec())
}

#[test]
fn a_peer_that_waits_for_a_verdict_is_not_late() {
    let faulty: Function = |_, _| Err("no such table".into());
    let functions = [sell::<10>, sell::<10>, faulty, pay];
    assert_needed_among(two_shards(2), &functions, Fix::AwaitEarlierShards, "a sound call fails", |world| {
        world.advance_to(world.cluster.now + 100 * MS)?;
        for seller in [0, 1] {
            world.replicas[seller].process.kill();
        }
        begin_call(world, Kind::Sound, &[SHARD, OTHER]);
        world.run_until("the doubt", |world| world.said('D').len() == 1)?;
        world.advance_to(world.cluster.now + Span::secs(5).get() / SPEED)?;

        resume(world, 0);
        world.run_until("the answer", |world| answers(world) > 0)?;
        hold!(last_answer(world).is_ok(), "R-DOUBT", "a sound call fails");
        await_stop_or_rows(world, 2, 1)?;
        assert!(has_stopped(world, 2) && !has_stopped(world, 3), "only the faulty replica stops");
        Ok(())
    });
}

#[test]
fn a_doubt_does_not_wait_for_ever_for_an_earlier_shard() {
    assert_needed_among(two_shards(2), &[sound as Function; 4], Fix::GiveUpEarlierShards, "never votes", |world| {
        for dead in [0, 1, 3] {
            world.replicas[dead].process.kill();
        }
        begin_call(world, Kind::Malformed, &[SHARD, OTHER]);
        world.advance_to(world.cluster.now + Span::secs(35).get() / SPEED)?;
        hold!(!world.said('N').is_empty(), "R-DOUBT", "the later shard never votes");
        Ok(())
    });
}

/// The two replicas of a seller give different prices. Only with `rule` do all that commit use the same one.
fn assert_one_price_needs(rule: Fix) {
    assert_needed_among(two_shards(2), &[sell::<10>, sell::<99>, pay, pay], rule, "two prices", |world| {
        world.advance_to(world.cluster.now + 100 * MS)?;
        for buyer in [2, 3] {
            world.replicas[buyer].process.kill();
        }
        begin_call(world, Kind::Sound, &[SHARD, OTHER]);
        world.run_until("both votes", |world| world.said('Y').len() == 2)?;
        for buyer in [2, 3] {
            resume(world, buyer);
        }
        let mut accounts = Vec::new();
        for replica in 0..4 {
            await_stop_or_rows(world, replica, 1)?;
            if rows(world, replica) == 1 {
                accounts.push(world.replicas[replica].disk.borrow().account);
            }
        }
        hold!(accounts.iter().all(|account| *account == accounts[0]), "R-VERDICT", "two prices are committed");
        assert_eq!(accounts.len(), 3, "only the seller with the other price stops");
        Ok(())
    });
}

#[test]
fn all_shards_read_the_verdict_of_the_first_vote() {
    assert_one_price_needs(Fix::FirstVerdictCounts);
}

#[test]
fn a_replica_with_another_verdict_stops_before_it_commits() {
    assert_one_price_needs(Fix::CompareVerdicts);
}

#[test]
fn a_call_fails_if_a_shard_reads_a_later_verdict_or_one_that_is_not_given() {
    let reads_other: Function = |_, call| Ok(call.verdict_of(OTHER)?.to_vec());
    let reads_if_later: Function = |database, call| match call.parts().next() {
        Some((SHARD, _)) => pay(database, call),
        _ => Ok(Vec::new()),
    };
    assert_needed_among(
        two_shards(1),
        &[reads_other, reads_if_later],
        Fix::ReadEarlierVerdicts,
        "each other",
        |world| {
            assert!(call(world, Kind::Sound, &[OTHER, SHARD])?.unwrap_err().contains("gives no verdict"));
            begin_call(world, Kind::Sound, &[SHARD, OTHER]);
            world.advance_to(world.cluster.now + 200 * MS)?;
            hold!(answers(world) == 2, "R-VERDICT", "the shards wait for each other");
            assert!(last_answer(world).unwrap_err().contains("name participant 2 before 1"));
            Ok(())
        },
    );
}

#[test]
fn a_replay_reads_the_same_verdicts_and_stores_the_same_ids() {
    assert_needed_in(two_shards(1), Fix::KeepVerdictsOutOfIds, "other verdicts", |world| {
        // So the second shard has to wait for the verdict, which it finds at once in the replay.
        world.replicas[0].process.pause(world.cluster.now + 60 * MS);
        let priced = Transfer { has_verdicts: true, ..transfer(world, Kind::Sound, &[SHARD, OTHER]) };
        answer_to(world, priced)?.unwrap();
        world.finish()?;
        world.empty_all_databases();
        Ok(())
    });
}
