//! The functions, steps and observations of which scripts are made.
use ordain_client::{Call, Failure};
use ordain_journal::memory::Memory;
use ordain_os::poll;
use ordain_types::{NodeId, ParticipantSeq, Span};
use ordain_wire::data::voting::Message;

use crate::check::{Broken, hold};
use crate::cluster::MS;
use crate::services::bank::{Kind, Outcome, Transfer};
use crate::services::callers::deposit;
use crate::services::check::message_in;
use crate::services::database::Connection;
use crate::services::log::FreezePoint;
use crate::services::replicas::{Function, RAISED, sound};
use crate::services::world::World;

pub(super) type Returned = Result<Vec<u8>, Failure>;

pub(super) fn raises(_: &mut Connection, _: &mut Call<'_>) -> Returned {
    Err(RAISED.into())
}

pub(super) fn is_slow(database: &mut Connection, call: &mut Call<'_>) -> Returned {
    poll::pause(Span::millis(150)).map_err(|error| Failure::Store(error.into()))?;
    sound(database, call)
}

/// Starts the replicas with these functions. They stay stopped, and the script judges that.
pub(super) fn start_with(world: &mut World, functions: &[Function]) -> Result<(), Broken> {
    assert_eq!(world.replicas.len(), functions.len());
    for (replica, function) in world.replicas.iter_mut().zip(functions) {
        replica.function = Some(*function);
        replica.stays_stopped = true;
    }
    start(world)
}

/// Starts the replicas, and lets them become idle.
pub(in crate::services) fn start(world: &mut World) -> Result<(), Broken> {
    world.start_replicas()?;
    wait_ms(world, 20)
}

pub(super) fn wait_ms(world: &mut World, ms: u64) -> Result<(), Broken> {
    world.advance_to(world.cluster.now + ms * MS)
}

pub(super) fn transfer(world: &mut World, kind: Kind, participants: &[NodeId]) -> Transfer {
    Transfer { kind, ..deposit(&mut world.rng, participants) }
}

/// Starts a caller, and returns once its call has a place. All come from one sender, as a repeat must.
pub(super) fn order(world: &mut World, transfer: Transfer) -> Result<(), Broken> {
    let shard = transfer.participants[0];
    let before = world.cluster.sequence(shard).count();
    let caller = world.caller("shop");
    world.add_program(move || caller.call_at_once(&[transfer]));
    world.run_until("the call to be ordered", |world| world.cluster.sequence(shard).count() > before)
}

pub(in crate::services) fn order_new(world: &mut World, kind: Kind, participants: &[NodeId]) -> Result<(), Broken> {
    let transfer = transfer(world, kind, participants);
    order(world, transfer)
}

/// Has so many good calls ordered, for whose results nobody waits.
pub(super) fn send(world: &mut World, count: usize, participants: &[NodeId]) -> Result<Vec<Transfer>, Broken> {
    let transfers: Vec<_> = (0..count).map(|_| deposit(&mut world.rng, participants)).collect();
    let (caller, sent) = (world.caller("shop"), transfers.clone());
    world.run_program("the calls to be ordered", move || caller.send_all(&sent))?;
    Ok(transfers)
}

/// Waits for the callers, and returns the last answer.
pub(super) fn await_answer(world: &mut World) -> Result<Outcome, Broken> {
    world.run_until("the answer", World::have_programs_ended)?;
    Ok(world.log.borrow().heard.last().expect("a call was answered").outcome.clone())
}

pub(in crate::services) fn call(world: &mut World, kind: Kind, participants: &[NodeId]) -> Result<Outcome, Broken> {
    order_new(world, kind, participants)?;
    await_answer(world)
}

/// Makes a good call, and waits until all replicas have acknowledged it.
pub(in crate::services) fn settle_a_call(world: &mut World, participants: &[NodeId]) -> Result<(), Broken> {
    order_new(world, Kind::Sound, participants)?;
    world.run_until("the call to settle", |world| world.have_calls_ended() && world.is_settled())
}

pub(super) fn rows(world: &World, replica: usize) -> usize {
    world.replicas[replica].disk.borrow().rows.len()
}

pub(super) fn has_stopped(world: &World, replica: usize) -> bool {
    world.replicas[replica].last_stop.is_some()
}

pub(super) fn has_warned(world: &World, replica: usize, words: &str) -> bool {
    world.replicas[replica].warnings.lock().unwrap().iter().any(|text| text.contains(words))
}

/// How many messages in the order are of some kind.
pub(super) fn messages(world: &World, is_wanted: impl Fn(&Message<'_>) -> bool) -> usize {
    world.cluster.order.iter().filter_map(message_in).filter(|(_, message)| is_wanted(message)).count()
}

pub(super) fn pause(world: &mut World, replica: usize) {
    world.replicas[replica].process.pause(super::FOR_EVER);
}

/// Ends a replica's pause, or starts it again.
pub(in crate::services) fn resume(world: &mut World, replica: usize) {
    world.replicas[replica].last_stop = None;
    world.replicas[replica].process.resume(world.cluster.now);
}

/// Resumes a replica, which must soon stop with these words.
pub(super) fn expect_stop(world: &mut World, replica: usize, words: &str) -> Result<(), Broken> {
    resume(world, replica);
    let until = world.cluster.now + 400 * MS;
    world.run_until("the stop", |world| has_stopped(world, replica) || world.cluster.now >= until)?;
    let Some(stop) = &world.replicas[replica].last_stop else {
        return Err(Broken { rule: "I53", what: "the replica goes on".to_owned() });
    };
    hold!(stop.contains(words), "I53", "the replica stops for another reason: {stop}");
    Ok(())
}

pub(super) fn veto_last_call(world: &mut World, shard: NodeId) -> Result<(), Broken> {
    let before = world.log.borrow().failed_by_veto.len();
    world.veto(shard, ParticipantSeq::new(world.cluster.sequence(shard).count() as u64));
    world.run_until("the veto", |world| world.log.borrow().failed_by_veto.len() > before)
}

/// Runs until a replica freezes at this place.
pub(super) fn freeze_in(world: &mut World, place: FreezePoint) -> Result<(), Broken> {
    let before = world.log.borrow().freezes;
    world.log.borrow_mut().freezes_in = Some(place);
    world.run_until("the freeze", |world| world.log.borrow().freezes > before)?;
    world.log.borrow_mut().freezes_in = None;
    Ok(())
}

pub(in crate::services) fn restore_from(world: &mut World, backup: Memory) -> Result<(), Broken> {
    let restore = world.restore_servers(backup, None)?;
    world.continue_after(restore)
}
