//! Scenarios of data and of registered participants (R-DATA, R-BACKLOG, R-CURSOR, R-DROP).
use ordain_protocol::ledger::{DataLimits, Ledger};
use ordain_protocol::mutations::RemovedRule;
use ordain_protocol::replica::Replica;
use ordain_types::{Cause, DATA_MAX, NodeId, OrderNo, ParticipantSeq, Refusal, Span};
use ordain_wire::archive::Health;
use ordain_wire::command::{Change, Declined, QUOTA_MIN};
use ordain_wire::data::cursor::CursorId;
use ordain_wire::peer::PeerMessage;
use ordain_wire::records::Lookup;
use ordain_wire::snapshot::{Row, rows};
use ordain_wire::transaction::TransactionView;

use super::durable::{all, among, ask, is_answered};
use crate::script::{A, B, C, Datagram, Sim};

mod decisions;
mod long;
mod small_datagrams;
mod voters;

/// The participant that every request of a script names.
pub(super) const ID: NodeId = NodeId::new(1);
const ADD: Change = Change::Add { quota: 0, seen: 0 };
/// So many of the longest transactions fit the smallest quota.
const FIT: u8 = 14;
const SOON: Span = Span::millis(5);

fn cluster(retain_data: usize, removed: Option<RemovedRule>) -> Sim {
    let mut sim = Sim::fresh(3, removed);
    sim.data_limits = Some(DataLimits::new(retain_data, QUOTA_MIN));
    sim.inflight = 16;
    sim.frame_bytes = 600_000;
    let mut sim = sim.form_with_disks();
    sim.replicas[A].keep_retention_small();
    sim.with_rules()
}

fn data_of(request: u8) -> Vec<u8> {
    vec![request; DATA_MAX]
}

/// Sends a request with data, and returns its place or the cause of its refusal.
pub(super) fn send(sim: &mut Sim, request: u8, arrives: impl Fn(&Datagram) -> bool) -> Result<u64, Option<Cause>> {
    sim.data = data_of(request);
    ask(sim, A, request.into());
    sim.pass_if(&arrives);
    sim.step(&arrives);
    let answer = sim.answers.iter().find(|(waiter, _)| *waiter == u32::from(request));
    answer.map(|(_, order)| *order).ok_or_else(|| {
        let (_, refused) = sim.refusals.last().expect("a reply");
        Cause::of(refused.why, refused.detail)
    })
}

pub(super) fn change(
    sim: &mut Sim,
    server: usize,
    change: Change,
    arrives: impl Fn(&Datagram) -> bool,
) -> Result<(), Declined> {
    let now = sim.at(server);
    let result = sim.replicas[server].change_cursor(now, ID.into(), change, None);
    sim.run(SOON, arrives);
    result
}

/// The sequence numbers and data that a ledger has of the participant.
pub(super) fn read(ledger: &Ledger) -> Vec<(u64, Vec<u8>)> {
    let mut found = Vec::new();
    ledger.read(Lookup::Participant(ID, ParticipantSeq::new(1)), usize::MAX, |bytes| {
        // A mutation may leave garbage in a backlog. The callers then see that the sequence is cut short.
        let Ok(Some((transaction, _))) = TransactionView::split(bytes) else { return false };
        let Some(seq) = transaction.seq_of(ID) else { return false };
        found.push((seq.get(), transaction.data.to_vec()));
        true
    });
    found
}

fn sequence(last: u8) -> Vec<(u64, Vec<u8>)> {
    (1..=last).map(|request| (request.into(), data_of(request))).collect()
}

/// A cluster whose participant is registered, and has no room for another transaction.
pub(super) fn with_full_backlog(retain_data: usize, removed: Option<RemovedRule>) -> Sim {
    let mut sim = cluster(retain_data, removed);
    change(&mut sim, A, ADD, all).unwrap();
    for request in 1..=FIT {
        assert_eq!(send(&mut sim, request, all), Ok(request.into()));
    }
    sim
}

fn rejoin(sim: &mut Sim, server: usize) {
    sim.restart(server);
    sim.run(Span::millis(1_500), all);
}

/// C stamps an entry with data and is cut off. Its stream is closed without that entry, so C stamps it again.
fn s100(removed: Option<RemovedRule>) -> [Vec<u8>; 3] {
    let mut sim = cluster(0, removed);
    assert_eq!(send(&mut sim, 1, all), Ok(1));
    sim.data = data_of(2);
    ask(&mut sim, C, 2);
    sim.run_until(among(&[A, B]), |sim| sim.epoch(A) > 0);
    sim.run_until(all, |sim| is_answered(sim, 2));
    sim.run(SOON, all);
    assert!(sim.replicas[C].counters().restamped > 0);
    [A, B, C].map(|server| sim.replicas[server].ledger().record(OrderNo::new(2)).unwrap().data().to_vec())
}

#[test]
fn s100_an_entry_that_is_stamped_again_keeps_its_data() {
    assert_eq!(s100(None), [2; 3].map(data_of));
    assert!(s100(Some(RemovedRule::RestampWithoutData)).iter().all(Vec::is_empty));
}

/// C stamps a remove and is cut off. The client's next attempt is ordered, and the participant is added again. Then C
/// stamps its copy again. Returns where the participant is registered after that.
fn s103(removed: Option<RemovedRule>) -> [bool; 3] {
    let mut sim = cluster(0, removed);
    let without_c = among(&[A, B]);
    change(&mut sim, A, ADD, all).unwrap();
    let remove = Change::Remove { seen: sim.replicas[C].ledger().delivered() };
    change(&mut sim, C, remove, without_c).unwrap();
    sim.run_until(without_c, |sim| sim.epoch(A) > 0);
    change(&mut sim, A, remove, without_c).unwrap();
    assert_eq!(sim.replicas[A].ledger().backlog(ID), None);
    let seen = sim.replicas[A].ledger().delivered();
    assert_eq!(change(&mut sim, A, ADD, without_c), Err(Declined::Stale), "a duplicate of the first add");
    change(&mut sim, A, Change::Add { quota: 0, seen }, without_c).unwrap();
    sim.run_until(all, |sim| sim.replicas.iter().all(|replica| replica.ledger().delivered() == seen + 2));
    [A, B, C].map(|server| sim.replicas[server].ledger().backlog(ID).is_some())
}

#[test]
fn s103_a_late_duplicate_of_a_remove_leaves_a_new_registration_alone() {
    assert_eq!((s103(None), s103(Some(RemovedRule::RemoveUnseen))), ([true; 3], [false; 3]));
}

#[test]
fn s104_a_full_backlog_refuses_for_good_and_outlasts_retention() {
    let mut sim = with_full_backlog(0, None);
    assert_eq!(send(&mut sim, FIT + 1, all), Err(Some(Cause::Backlogged(0))));
    for replica in &sim.replicas {
        assert_eq!((replica.ledger().records_len(), read(replica.ledger())), (3, sequence(FIT)));
    }
    change(&mut sim, B, Change::Ack { seq: ParticipantSeq::new(1) }, all).unwrap();
    assert_eq!(send(&mut sim, FIT + 1, all), Err(Some(Cause::Backlogged(0))), "its session remembers");
    assert_eq!(send(&mut sim, FIT + 2, all), Ok(u64::from(FIT) + 1));
}

#[test]
#[should_panic(expected = "backlog of participant 1")]
fn s104_without_the_check_the_backlog_overflows() {
    let _ = send(&mut with_full_backlog(0, Some(RemovedRule::IgnoreQuota)), FIT + 1, all);
}

/// C's snapshot begins with a full backlog. Before its cells arrive, all of them are acknowledged and used again.
/// Returns what C reads at the snapshot's position.
fn s105(removed: Option<RemovedRule>) -> Vec<(u64, Vec<u8>)> {
    let mut sim = with_full_backlog(4 * QUOTA_MIN, removed);
    let no_frames = |datagram: &Datagram| datagram.to != C || datagram.frames().is_empty();
    let has_cells = |message: &PeerMessage<'_>| match message {
        PeerMessage::Snap(snap) => rows(snap.rows).flatten().any(|row| matches!(row, Row::Cells(_))),
        _ => false,
    };
    let no_cells = |datagram: &Datagram| no_frames(datagram) && !datagram.has(has_cells);
    sim.restart(C);
    sim.run_until(no_cells, |sim| sim.replicas[C].awaits_first_snapshot() && sim.epoch(A) > 0);
    change(&mut sim, A, Change::Ack { seq: ParticipantSeq::new(FIT.into()) }, no_cells).unwrap();
    for request in FIT + 1..=2 * FIT {
        assert_eq!(send(&mut sim, request, no_cells), Ok(request.into()));
    }
    sim.run_until(no_frames, |sim| sim.has_ledger(C));
    assert_eq!(sim.replicas[C].ledger().last_order().get(), u64::from(FIT), "the snapshot did not begin again");
    let found = read(sim.replicas[C].ledger());
    sim.run_until(all, |sim| sim.replicas.iter().all(Replica::is_safe_to_stop));
    let [at_a, at_c] = [A, C].map(|server| sim.replicas[server].ledger());
    assert_eq!((at_c.backlog(ID), read(at_c)), (at_a.backlog(ID), sequence(2 * FIT)));
    found
}

#[test]
fn s105_a_snapshot_leaves_out_what_is_acknowledged_while_it_is_sent() {
    assert_eq!(s105(None), sequence(FIT));
    assert_ne!(s105(Some(RemovedRule::SnapshotOfFreedCells)), sequence(FIT));
}

fn change_cursor(sim: &mut Sim, name: &str, change: Change) -> Result<(), Declined> {
    let now = sim.at(A);
    let result = sim.replicas[A].change_cursor(now, CursorId::new(Some(ID), name).unwrap(), change, None);
    sim.run(SOON, all);
    result
}

fn add_cursor(sim: &mut Sim, name: &str) -> Result<(), Declined> {
    let seen = sim.replicas[A].ledger().delivered();
    let add = Change::AddCursor { quota: 0, seen, after: None, drop_after: Some(Span::secs(1)) };
    change_cursor(sim, name, add)
}

/// One replica has acknowledged all of a full backlog, and the other nothing.
fn with_dead_replica(removed: Option<RemovedRule>) -> Sim {
    let mut sim = cluster(0, removed);
    for name in ["dead", "live"] {
        add_cursor(&mut sim, name).unwrap();
    }
    for request in 1..=FIT {
        assert_eq!(send(&mut sim, request, all), Ok(request.into()));
    }
    change_cursor(&mut sim, "live", Change::Ack { seq: ParticipantSeq::new(FIT.into()) }).unwrap();
    sim
}

#[test]
fn s190_a_backlog_is_kept_for_the_slowest_cursor() {
    assert_eq!(read(with_dead_replica(None).replicas[C].ledger()), sequence(FIT));
    assert_eq!(read(with_dead_replica(Some(RemovedRule::KeepForFastest)).replicas[C].ledger()).len(), 3);
}

#[test]
fn s191_a_cursor_is_dropped_only_after_its_time_also_at_a_restarted_server() {
    let mut sim = with_dead_replica(None);
    assert_eq!(send(&mut sim, FIT + 1, all), Err(Some(Cause::Backlogged(0))));
    rejoin(&mut sim, C);
    // A cursor's time runs only while entries are ordered, so servers order barriers meanwhile.
    for _ in 0..4 {
        let now = sim.at(A);
        assert!(sim.replicas[A].append_barrier(now));
        sim.run(Span::millis(400), all);
    }
    assert_eq!(sim.replicas[C].ledger().backlogs().len(), 2, "time alone drops nothing");
    assert_eq!(send(&mut sim, FIT + 2, all), Ok(u64::from(FIT) + 1));
    sim.run(SOON, all);
    let dead = CursorId::new(Some(ID), "dead").ok();
    assert!(sim.replicas.iter().all(|replica| replica.ledger().dropped_cursors() == (1, dead)));

    assert!(send(&mut with_dead_replica(Some(RemovedRule::DropEarly)), FIT + 1, all).is_ok());
}

/// A backlog is full, and the archives never free it. A sender retries as it is advised, until it is refused for good.
/// Returns how many entries that has cost.
fn s276() -> u64 {
    let mut sim = cluster(0, None);
    // The first attempts only put data in force.
    for _ in 0..4 {
        let now = sim.at(A);
        sim.replicas[A].note_archives(now, Health::Working);
        sim.run(SOON, all);
    }
    assert!(sim.replicas[A].ledger().is_archiving());
    change(&mut sim, A, ADD, all).unwrap();
    for request in 1..=FIT {
        assert_eq!(send(&mut sim, request, all), Ok(request.into()));
    }

    let delivered = sim.replicas[A].ledger().delivered();
    let until = sim.local + Span::millis(2_100).get();
    while send(&mut sim, FIT + 1, all) != Err(Some(Cause::Backlogged(0))) {
        let (_, refused) = sim.refusals.pop().expect("it is refused");
        assert!(refused.why == Refusal::Overloaded && sim.local < until, "{refused:?}");
        sim.run(refused.retry_after, all);
    }
    sim.replicas[A].ledger().delivered() - delivered
}

#[test]
fn s276_a_backlog_that_stays_full_causes_no_storm_of_retries() {
    let entries = s276();
    assert!(entries < 70, "{entries}");
}
