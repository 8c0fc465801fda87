//! A standby passes its schedules, and each script fails without one of its rules.
use std::cell::Cell;
use std::io::Read as _;
use std::rc::Rc;

use ordain_archive::{Files as _, Kind};
use ordain_client::{Bookmark, Connector, Options};
use ordain_recovery::standby::{Folder as _, Stop};
use ordain_types::{Fix, Mutated, Span, TxId};
use ordain_wire::data::cursor::CursorId;

use super::coverage::Tried;
use super::plan::{Ending, Plan, TIGHT};
use super::users::{Change, PARTICIPANTS};
use super::world::{FOLLOWER, READER, TASKS, World};
use super::{follower, replay, run, run_all};
use crate::check::{Broken, hold};
use crate::cluster::{MS, Transit};
use crate::world::datagrams::Endpoint;
use crate::{AfterViolation, Faults, Schedule};

type Script = fn(&mut World) -> Result<(), Broken>;

const WITH_QUOTA: Plan = Plan { quota: Some(16 << 10), ..Plan::CALM };
/// Its backlogs soon move to the archives.
const RETAINS_AND_SPILLS: Plan = Plan { data_max: Plan::CALM.data_max, ..Plan::RETAINS_ALL };
const SMALL: Plan = Plan { size: TIGHT, ..Plan::CALM };

#[test]
fn a_standby_keeps_its_promises() {
    for (servers, schedules) in [(1, 20), (3, 15)] {
        let report = run_all(servers as u64, schedules, servers, AfterViolation::Stop, |_| {});
        if let Some(violation) = report.findings.first() {
            panic!("{}: {}\n{}", violation.broken.rule, violation.broken.what, replay(&violation.schedule));
        }
        assert_eq!(report.coverage.schedules, schedules);
    }
}

#[test]
fn a_seed_gives_the_same_schedule_again() {
    for seed in 0..3 {
        let schedule = Schedule::new(seed, 3, Faults::All);
        assert_eq!(run(&schedule).unwrap(), run(&schedule).unwrap());
    }
}

fn play(plan: Plan, script: Script) -> Result<(), Broken> {
    let mut world = World::new(&Schedule::new(1, 3, Faults::All), plan, fastrand::Rng::with_seed(1));
    let played = world.await_servers().and_then(|()| script(&mut world));
    played.map_err(|broken| Broken { what: broken.what + &world.describe(), ..broken })
}

/// The script passes with a rule, and without it breaks `invariant` with these words.
fn assert_needed(rule: Fix, invariant: &str, words: &str, plan: Plan, script: Script) {
    if let Err(broken) = play(plan, script) {
        panic!("{}: {}", broken.rule, broken.what);
    }
    Fix::undo(Mutated::new(rule));
    let played = play(plan, script);
    Fix::undo(Mutated::NONE);
    let broken = played.expect_err("the script does not miss the rule");
    let what = broken.what.lines().next().unwrap();
    assert!(broken.rule == invariant && what.contains(words), "{}: {}", broken.rule, broken.what);
}

macro_rules! needed {
    ($($name:ident: $rule:ident, $invariant:literal, $words:literal, $plan:expr, $script:expr;)*) => {$(
        #[test]
        fn $name() {
            assert_needed(Fix::$rule, $invariant, $words, $plan, $script);
        }
    )*};
}

needed! {
    acknowledging_before_the_sync: SyncBeforeAck, "I60", "has promised", Plan::CALM, follow_some;
    acknowledging_behind_a_gap: AckOnlyWithinReach, "I60", "behind a gap", SMALL, lose_a_file;
    taking_over_another_cursor: RefuseForeignCursor, "stuck", "to refuse", Plan::CALM, meet_another_cursor;
    restoring_across_a_tear: EndAtTear, "I60", "archive is missing", Plan::CALM, cut_power_before_syncs;
    naming_a_backup_before_its_sync: SyncBackupFirst, "I60", "is not restored", Plan::CALM, follow_some;
    following_a_successor_without_its_backup: BackUpInSuccessor, "I60", "newer files", Plan::CALM, restore_first_site;
    deleting_files_after_the_backup: KeepFilesAfterBackup, "I60", "archive is missing", SMALL, fill_up_without_a_backup;
    deleting_files_that_a_cursor_needs: KeepFilesForCursors, "I61", "needs number", SMALL, fill_up_for_a_cursor;
    beginning_after_what_a_cursor_needs: FetchFilesForCursors, "I61", "needs number", Plan::CALM, begin_late;
    replacing_a_backup_that_alone_has_a_backlog: FetchFilesForCursors, "I61", "needs number", Plan::CALM, spill_a_backlog;
    restoring_a_backup_that_has_overtaken_the_files: KeepFallback, "I61", "needs number", Plan::CALM, overtake_the_files;
    following_before_looking_at_the_cursor: ListBeforeFollowing, "stuck", "to refuse", Plan::CALM, meet_a_rival;
    missing_a_file_that_was_cut_short: CheckFileSizes, "I60", "restore", Plan::CALM, cut_files_short;
    missing_a_damaged_file: VerifyFiles, "I60", "is not restored", Plan::CALM, damage_files;
    missing_a_new_cursor: BackUpChangedCursors, "stuck", "to catch up", Plan::CALM, add_a_cursor;
    resuming_from_a_bare_number: ResumeFromLandmark, "I60", "", Plan::RETAINS_ALL, roll_back_while_it_is_down;
    adding_the_cursor_to_another_history: ResumeFromLandmark, "I62", "the cursor is at", Plan::RETAINS_ALL, roll_back_amid_an_add;
    taking_a_backup_of_another_history: CheckBackupHistory, "I62", "is gone", Plan::RETAINS_ALL, roll_back_amid_a_backup;
    taking_a_backup_that_the_files_cannot_follow: CheckBackupTime, "I60", "differ", Plan::RETAINS_ALL, roll_back_to_a_backup;
    writing_what_cannot_follow_the_backup: CheckBackupTime, "I60", "differ", SMALL, deliver_after_a_rollback;
    stopping_for_a_stale_backup: DiscardStaleBackup, "I62", "has all", RETAINS_AND_SPILLS, roll_back_behind_a_draft;
    believing_a_server_that_is_behind: LocateAtMajority, "I61", "needs number", Plan::CALM, begin_beside_a_stale_server;
    restoring_without_a_mark: EndStandby, "I63", "has ended at", WITH_QUOTA, fail_over;
    following_despite_the_mark: StayEnded, "I63", "has ended at", WITH_QUOTA, fail_over;
    missing_the_first_site: ReportFirstSite, "stuck", "the alarm", WITH_QUOTA, fail_over;
    inheriting_the_standbys_cursor: RemoveStandbyCursor, "I64", "follower's cursor", WITH_QUOTA, back_up_and_fail_over;
}

impl World {
    fn send(&mut self, count: u32) -> Result<(), Broken> {
        self.add_sender(count);
        self.run_until("the sender", Self::is_first_site_idle)
    }

    /// Gives the first participant a cursor that nobody moves.
    fn add_idle_cursor(&mut self, name: &str) -> Result<(), Broken> {
        self.change_cursor(CursorId::new(Some(PARTICIPANTS[0]), name).unwrap(), Change::Add { after: None });
        self.run_until("the cursor", Self::is_first_site_idle)
    }

    /// Has a backup begin, and stall before it has its snapshot.
    fn stall_a_backup(&mut self) -> Result<(), Broken> {
        self.stalls_backups = true;
        self.add_idle_cursor("new")?;
        self.run_until("a backup to begin", |world| world.disk.folder.has_draft())
    }

    fn finish_backup(&mut self) -> Result<(), Broken> {
        self.release_backups();
        self.run_until("the backup", |world| !world.processes[TASKS].iter().any(|task| task.is_running()))
    }

    /// The follower's tasks still hear from the servers.
    fn deafen_subscriptions(&mut self) {
        self.cluster.is_lost = Box::new(|datagram| matches!(datagram.to, Endpoint::User(FOLLOWER, _)));
    }

    fn release_backups(&mut self) {
        self.stalls_backups = false;
        for process in self.processes[TASKS].iter_mut().filter(|process| process.is_running()) {
            process.resume(self.cluster.now);
        }
    }
}

fn follow_some(world: &mut World) -> Result<(), Broken> {
    world.catch_up()?;
    world.send(10)?;
    world.catch_up()
}

/// Somebody deletes a file after the backup. Until there is a new backup, a restore would end before that file.
fn lose_a_file(world: &mut World) -> Result<(), Broken> {
    world.catch_up()?;
    world.send(25)?;
    world.catch_up()?;
    world.stop_follower()?;
    let acked = world.cursor().unwrap().acked;
    world.promises.is_suspended = true;
    let names = world.disk.files.list().unwrap();
    world.disk.files.delete(&names[names.len() - 2]).unwrap();
    world.stalls_backups = true;
    world.start_follower();
    world.send(5)?;
    world.run_for(50 * MS)?;
    hold!(world.cursor().unwrap().acked == acked, "I60", "the follower acknowledges behind a gap");
    world.release_backups();
    world.run_until("a new backup", |world| world.coverage.has(Tried::BackupAfterGap))?;
    world.promises.is_suspended = false;
    world.catch_up()
}

fn meet_another_cursor(world: &mut World) -> Result<(), Broken> {
    world.promises.is_suspended = true;
    world.change_cursor(follower::cursor(), Change::Add { after: None });
    world.run_until("the cursor", World::is_first_site_idle)?;
    world.start_follower();
    world.run_until("the follower to refuse", |world| matches!(world.stop, Some(Stop::ForeignCursor(_))))?;
    hold!(world.disk.version() == (0, 1), "I62", "the follower has written something");
    Ok(())
}

/// The power fails between the write of a batch and its sync. Some of these cuts leave transactions behind a tear.
fn cut_power_before_syncs(world: &mut World) -> Result<(), Broken> {
    for _ in 0..5 {
        world.catch_up()?;
        world.processes[FOLLOWER].pause(u64::MAX);
        world.send(12)?;
        world.disk.files.fail_after(Some(1));
        world.processes[FOLLOWER].resume(world.cluster.now);
        world.run_until("the sync to fail", |world| !world.is_following())?;
        world.cut_power()?;
    }
    world.catch_up()
}

fn restore_first_site(world: &mut World) -> Result<(), Broken> {
    follow_some(world)?;
    let snapshot = world.snapshot()?;
    world.take_first_site_back(snapshot, Ending::LosslessRestore)?;
    world.send(10)?;
    world.catch_up()?;
    assert!(world.coverage.has(Tried::BackupOfSuccessor));
    Ok(())
}

/// The backup that would make room stalls, so the follower must fall behind.
fn fill_up_without_a_backup(world: &mut World) -> Result<(), Broken> {
    world.catch_up()?;
    world.stalls_backups = true;
    world.send(150)?;
    let bytes = world.disk.files.bytes();
    world.check_directory(&world.disk.synced())?;
    assert!(bytes <= TIGHT && world.cursor().unwrap().acked.get() < 150, "{bytes} bytes");
    world.release_backups();
    world.catch_up()
}

fn fill_up_for_a_cursor(world: &mut World) -> Result<(), Broken> {
    world.add_idle_cursor("away")?;
    for _ in 0..8 {
        world.catch_up()?;
        world.send(20)?;
    }
    world.catch_up()?;
    assert!(world.coverage.has(Tried::SizeTooSmall));
    Ok(())
}

fn begin_late(world: &mut World) -> Result<(), Broken> {
    world.add_idle_cursor("away")?;
    world.send(80)?;
    world.catch_up()?;
    assert!(world.coverage.has(Tried::CheckWithNeeds));
    Ok(())
}

/// The first backup has a cursor's transactions in its backlog. By the second, they have moved to the archives.
fn spill_a_backlog(world: &mut World) -> Result<(), Broken> {
    world.add_idle_cursor("away")?;
    world.send(4)?;
    world.catch_up()?;
    world.send(60)?;
    let first = world.disk.folder.backups();
    world.add_idle_cursor("another")?;
    // Each step of the follower is followed by a restore, since the backups change places within one.
    while world.disk.folder.backups() == first {
        world.run_for(MS / 10)?;
    }
    world.check_directory(&world.disk.synced())?;
    world.catch_up()
}

/// A backup arrives long before the transactions that its cursors need, and then the power fails.
fn overtake_the_files(world: &mut World) -> Result<(), Broken> {
    world.add_idle_cursor("away")?;
    follow_some(world)?;
    let first = world.disk.folder.backups();
    world.stalls_backups = true;
    world.add_idle_cursor("another")?;
    world.run_until("a backup to begin", |world| world.disk.folder.has_draft())?;
    world.processes[FOLLOWER].pause(u64::MAX);
    world.send(80)?;
    world.release_backups();
    world.run_until("the backup", |world| !world.processes[TASKS].iter().any(|task| task.is_running()))?;
    world.processes[FOLLOWER].resume(world.cluster.now);
    while world.disk.folder.backups() == first {
        world.run_for(MS / 100)?;
    }
    world.cut_power()?;
    world.catch_up()?;
    assert_eq!(world.disk.folder.backups().len(), 1);
    Ok(())
}

/// Another host has taken the cursor over. The listing is slow, and the operator starts the follower twice.
fn meet_a_rival(world: &mut World) -> Result<(), Broken> {
    follow_some(world)?;
    world.stop_follower()?;
    world.promises.is_suspended = true;
    world.send(3)?;
    world.change_cursor(follower::cursor(), Change::Ack(world.cluster.order.len() as u64));
    world.run_until("the rival", World::is_first_site_idle)?;
    for _ in 0..2 {
        world.start_follower();
        while !world.processes[TASKS.start].is_running() {
            world.run_for(MS / 100)?;
        }
        world.processes[TASKS.start].pause(world.cluster.now + 30 * MS);
        world.run_until("the follower to refuse", |world| matches!(world.stop, Some(Stop::CursorAhead { .. })))?;
    }
    Ok(())
}

/// Spoils a closed file, an open one and the backup in turn. Each must be replaced within `wait_ns`.
fn spoil_files(world: &mut World, spoil: fn(&mut Vec<u8>), wait_ns: u64) -> Result<(), Broken> {
    for kind in [Some(Kind::Closed), Some(Kind::Open), None] {
        follow_some(world)?;
        world.stop_follower()?;
        follow_some(world)?;
        let mut bytes = Vec::new();
        if let Some(kind) = kind {
            let files = &mut world.disk.files;
            let name = files.list().unwrap().into_iter().rfind(|name| name.kind == kind).unwrap();
            bytes.resize(files.size(&name).unwrap().try_into().unwrap(), 0);
            files.read(&name, 0, &mut bytes).unwrap();
            spoil(&mut bytes);
            files.delete(&name).unwrap();
            files.create(&name).and_then(|()| files.append(&name, &bytes)).and_then(|()| files.sync(&name)).unwrap();
        } else {
            let folder = &world.disk.folder;
            let name = folder.backups().remove(0);
            folder.open(&name).unwrap().read_to_end(&mut bytes).unwrap();
            spoil(&mut bytes);
            folder.create(&name).and_then(|()| folder.append(&name, &bytes)).and_then(|()| folder.sync(&name)).unwrap();
        }
        world.promises.is_suspended = true;
        world.run_for(wait_ns)?;
        world.promises.is_suspended = false;
        // A power cut could bring the damaged backup back. The command passes over that, but this check would not.
        world.check_directory(&world.disk.clone())?;
    }
    Ok(())
}

fn cut_files_short(world: &mut World) -> Result<(), Broken> {
    spoil_files(world, |bytes| bytes.truncate(bytes.len() / 2), 150 * MS)
}

fn damage_files(world: &mut World) -> Result<(), Broken> {
    let flip = |bytes: &mut Vec<u8>| {
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
    };
    spoil_files(world, flip, 700 * MS)
}

fn add_a_cursor(world: &mut World) -> Result<(), Broken> {
    follow_some(world)?;
    world.add_idle_cursor("new")?;
    world.catch_up()
}

fn expect_rollback_noticed(world: &mut World) -> Result<(), Broken> {
    world.catch_up()?;
    hold!(matches!(world.stop, Some(Stop::RolledBack(_))), "I62", "the follower ends with {:?}", world.stop);
    Ok(())
}

fn roll_back_while_it_is_down(world: &mut World) -> Result<(), Broken> {
    world.catch_up()?;
    let snapshot = world.snapshot()?;
    follow_some(world)?;
    world.stop_follower()?;
    world.take_first_site_back(snapshot, Ending::Rollback)?;
    world.send(30)?;
    expect_rollback_noticed(world)
}

/// The follower decides to add its cursor, and is frozen. Its task goes on when another history has that number.
fn roll_back_amid_an_add(world: &mut World) -> Result<(), Broken> {
    world.send(3)?;
    let snapshot = world.snapshot()?;
    follow_some(world)?;
    world.change_cursor(follower::cursor(), Change::Remove);
    // The turn that reports the loss also begins the task.
    while !world.coverage.has(Tried::CursorDropped) {
        world.run_for(MS / 100)?;
    }
    assert!(world.cursor().is_none() && world.processes[TASKS].iter().any(|task| task.is_running()));
    for process in world.processes[..TASKS.end].iter_mut().filter(|process| process.is_running()) {
        process.pause(u64::MAX);
    }
    world.take_first_site_back(snapshot, Ending::Rollback)?;
    world.send(30)?;
    world.release_backups();
    world.work_until("the task", |world| {
        let acked = world.cursor().map(|cursor| cursor.acked);
        hold!(acked.is_none(), "I62", "the cursor is at {acked:?} of another history");
        Ok(!world.processes[TASKS].iter().any(|task| task.is_running()))
    })?;
    world.processes[FOLLOWER].resume(world.cluster.now);
    expect_rollback_noticed(world)
}

/// The follower is frozen, so the backup arrives before the subscription has heard of the rollback.
fn roll_back_amid_a_backup(world: &mut World) -> Result<(), Broken> {
    world.catch_up()?;
    let snapshot = world.snapshot()?;
    follow_some(world)?;
    world.stalls_backups = true;
    world.add_idle_cursor("new")?;
    world.run_until("a backup to begin", |world| world.disk.folder.has_draft())?;
    world.processes[FOLLOWER].pause(u64::MAX);
    world.take_first_site_back(snapshot, Ending::Rollback)?;
    world.send(30)?;
    world.release_backups();
    world.run_until("the backup", |world| !world.processes[TASKS].iter().any(|task| task.is_running()))?;
    world.processes[FOLLOWER].resume(world.cluster.now);
    expect_rollback_noticed(world)
}

/// The files and the backup have no number in dispute, but the backup's last entry is later than the files' next.
fn roll_back_to_a_backup(world: &mut World) -> Result<(), Broken> {
    world.catch_up()?;
    world.stall_a_backup()?;
    let snapshot = world.snapshot()?;
    world.send(10)?;
    world.run_until("the files", |world| world.cursor().is_some_and(|cursor| cursor.acked == cursor.last))?;
    world.processes[FOLLOWER].pause(u64::MAX);
    world.take_first_site_back(snapshot, Ending::Rollback)?;
    world.finish_backup()?;
    world.processes[FOLLOWER].resume(world.cluster.now);
    expect_rollback_noticed(world)
}

/// The same, but the follower is full, so a lost transaction waits in its socket until the backup has made room.
fn deliver_after_a_rollback(world: &mut World) -> Result<(), Broken> {
    world.catch_up()?;
    world.stalls_backups = true;
    let snapshot = loop {
        let snapshot = world.snapshot()?;
        world.send(1)?;
        world.run_for(10 * MS)?;
        let plan = world.check_directory(&world.disk.synced())?.unwrap();
        if plan.recovered.ledger().last_order().get() < world.cluster.order.len() as u64 {
            break snapshot;
        }
    };
    world.take_first_site_back(snapshot, Ending::Rollback)?;
    world.release_backups();
    world.run_until("the backup", |world| world.coverage.has(Tried::BackupForSpace))?;
    world.run_for(20 * MS)?;
    world.catch_up()
}

/// Only a draft has what the rollback takes, and the files go on in the new history before it is complete.
fn roll_back_behind_a_draft(world: &mut World) -> Result<(), Broken> {
    world.add_idle_cursor("away")?;
    world.send(80)?;
    world.catch_up()?;
    let snapshot = world.snapshot()?;
    world.deafen_subscriptions();
    world.send(3)?;
    world.stall_a_backup()?;
    world.release_backups();
    while !world.disk.synced().folder.has_draft() {
        world.run_for(MS / 100)?;
    }
    for task in world.processes[TASKS].iter_mut().filter(|task| task.is_running()) {
        task.pause(u64::MAX);
    }
    world.take_first_site_back(snapshot, Ending::Rollback)?;
    world.join_sites();
    world.send(5)?;
    world.run_until("the files", |world| world.cursor().is_some_and(|cursor| cursor.acked == cursor.last))?;
    world.release_backups();
    world.run_for(50 * MS)?;
    world.catch_up()
}

/// The server that readers ask first is cut off from its peers, and has none of what a cursor needs.
fn begin_beside_a_stale_server(world: &mut World) -> Result<(), Broken> {
    world.add_idle_cursor("away")?;
    world.cluster.is_lost =
        Box::new(|&Transit { from, to, .. }| [from, to].iter().any(|end| matches!(end, Endpoint::ForPeers(0, _))));
    world.send(80)?;
    world.start_follower();
    world.run_until("the cursor", |world| world.cursor().is_some())?;
    world.check_directory(&world.disk.synced())?;
    assert!(world.coverage.has(Tried::CheckWithNeeds));
    Ok(())
}

/// A restore ends at the fallback, so only the newest backup shows that the follower is right to stop.
#[test]
fn a_rollback_is_noticed_that_only_a_waiting_backup_shows() {
    let script: Script = |world| {
        world.add_idle_cursor("away")?;
        follow_some(world)?;
        let snapshot = world.snapshot()?;
        world.deafen_subscriptions();
        world.send(80)?;
        world.add_idle_cursor("new")?;
        world.run_until("a fallback", |world| world.disk.folder.backups().len() == 2)?;
        assert!(!world.holds_lost_transaction());
        world.take_first_site_back(snapshot, Ending::Rollback)?;
        world.join_sites();
        expect_rollback_noticed(world)
    };
    play(RETAINS_AND_SPILLS, script).unwrap();
}

fn fail_over(world: &mut World) -> Result<(), Broken> {
    follow_some(world)?;
    let file = world.fail_over()?.unwrap();
    world.send(40)?;
    assert!(world.seen.refused.get() > 0, "the quota stops the first site");
    world.let_first_site_return()?;
    world.start_successor(&file)
}

/// Only a later backup than the first has the follower's cursor.
fn back_up_and_fail_over(world: &mut World) -> Result<(), Broken> {
    add_a_cursor(world)?;
    fail_over(world)
}

/// The operator has removed the cursor to release the first site, which has since ordered far more than the quota.
#[test]
fn a_cursor_with_a_quota_is_added_again_only_when_the_follower_has_caught_up() {
    let script: Script = |world| {
        follow_some(world)?;
        world.stop_follower()?;
        world.change_cursor(follower::cursor(), Change::Remove);
        world.run_until("the removal", World::is_first_site_idle)?;
        world.send(200)?;
        // The subscription is slower than a listing, since all of this comes from the archives.
        for machine in &mut world.cluster.machines {
            machine.is_disk_stalled = true;
        }
        world.start_follower();
        for _ in 0..10 {
            for machine in &mut world.cluster.machines {
                machine.step_archive(world.cluster.now);
            }
            world.run_for(5 * MS)?;
            assert!(world.cursor().is_none_or(|cursor| cursor.acked == cursor.last), "{:?}", world.cursor());
        }
        for machine in &mut world.cluster.machines {
            machine.is_disk_stalled = false;
        }
        world.catch_up()
    };
    play(WITH_QUOTA, script).unwrap();
}

#[test]
fn a_follower_finds_a_gap_and_a_successor_at_once() {
    let script: Script = |world| {
        follow_some(world)?;
        world.stop_follower()?;
        world.send(40)?;
        let snapshot = world.snapshot()?;
        world.take_first_site_back(snapshot, Ending::LosslessRestore)?;
        world.catch_up()?;
        assert!(world.coverage.has(Tried::BackupOfSuccessor));
        Ok(())
    };
    play(Plan { has_archives: false, ..Plan::CALM }, script).unwrap();
}

/// While it is full it has no subscription, and its backups of the parent fail.
#[test]
fn a_full_follower_finds_the_successor_of_its_first_site() {
    let script: Script = |world| {
        world.catch_up()?;
        world.stalls_backups = true;
        world.send(150)?;
        let snapshot = world.snapshot()?;
        world.take_first_site_back(snapshot, Ending::LosslessRestore)?;
        world.release_backups();
        world.catch_up()
    };
    play(SMALL, script).unwrap();
}

#[test]
fn a_follower_that_was_dropped_bridges_the_gap_with_a_backup() {
    let script: Script = |world| {
        follow_some(world)?;
        world.stop_follower()?;
        world.send(60)?;
        assert_eq!(world.cursor(), None);
        world.catch_up()?;
        assert!(world.coverage.has(Tried::BackupAfterGap));
        Ok(())
    };
    play(Plan { has_archives: false, ..Plan::CALM }, script).unwrap();
}

#[test]
fn a_move_under_load_loses_no_transaction_and_no_cursor() {
    let script: Script = |world| {
        follow_some(world)?;
        assert!(world.plan_without_loss().is_err(), "the first site may have gone on");
        world.add_sender(60);
        world.add_idle_cursor("late")?;
        world.add_sender(200);
        let last = world.begin_move();
        let file = world.finish_move(&last)?;
        let ledger = file.successor.ledger();
        assert!(!world.is_first_site_idle(), "the move has met no load");
        assert!(ledger.ancestry().parent().unwrap().is_lossless);
        assert_eq!(ledger.backlogs().map(|state| state.cursor.name().to_owned()).collect::<Vec<_>>(), ["late"]);
        world.start_successor(&file)?;
        assert!(world.cluster.order.len() as u64 > ledger.last_order().get());
        Ok(())
    };
    play(Plan::CALM, script).unwrap();
}

#[test]
fn the_backup_of_a_move_that_was_called_off_does_not_pass_for_the_last_state() {
    let script: Script = |world| {
        follow_some(world)?;
        let first = world.begin_move();
        world.run_until("the move", |_| first.get().is_some())?;
        world.stalls_backups = true;
        world.change_cursor(CursorId::MOVING, Change::Remove);
        world.run_until("the removal", World::is_first_site_idle)?;
        world.send(5)?;
        world.run_until("the files", |world| world.cursor().is_some_and(|cursor| cursor.acked == cursor.last))?;
        assert!(world.plan_without_loss().is_err_and(|refusal| refusal.to_string().contains("would lose")));
        let ordinary = world.check_directory(&world.disk.synced())?.unwrap();
        assert!(!ordinary.recovered.is_moved() && !ordinary.recovered.ledger().is_moving());

        let second = world.begin_move();
        world.run_for(100 * MS)?;
        assert_eq!(second.get(), None);
        world.release_backups();
        world.finish_move(&second).map(drop)
    };
    play(Plan::CALM, script).unwrap();
}

/// The rival is never ahead, so no listing shows it.
#[test]
fn a_second_follower_that_keeps_in_step_is_noticed() {
    let script: Script = |world| {
        follow_some(world)?;
        world.add_program("local", |connector| {
            let mut rival = connector.subscribe_from_cursor(follower::cursor()).unwrap();
            while let Ok(batch) = rival.next_batch(1, Span::millis(100)) {
                rival.acknowledge(batch.bookmark()).unwrap();
            }
            // The follower may need another round of claims.
            while rival.next_batch(1, Span::secs(1)).is_ok() {}
        });
        world.run_until("the follower to refuse", |world| matches!(world.stop, Some(Stop::SharedCursor(_))))
    };
    play(Plan::CALM, script).unwrap();
}

/// The first transactions are only in the backup, and the replay evicts those and many more.
#[test]
fn a_successor_gets_every_survivor_that_its_ledger_has_evicted() {
    let script: Script = |world| {
        world.send(3)?;
        world.catch_up()?;
        world.send(60)?;
        world.catch_up()?;
        let plan = world.check_directory(&world.disk.synced())?.unwrap();
        let evicted = 1..plan.recovered.ledger().retained_from().get();
        let enclosed = plan.inherited.enclosed(u64::MAX);
        assert!(evicted.end > 30 && plan.inherited.needed().is_empty() && !plan.inherited.held().contains(1));
        assert!(evicted.into_iter().all(|number| enclosed.contains(number)), "{enclosed}");
        Ok(())
    };
    play(Plan::CALM, script).unwrap();
}

/// Runs a program of the process that `connector` belongs to, and returns whether it was served.
fn is_served(world: &mut World, connector: &Connector, program: fn(&Connector) -> bool) -> Result<bool, Broken> {
    let served = Rc::new(Cell::new(false));
    let result = Rc::clone(&served);
    let connector = connector.clone();
    world.processes[READER].start(move |_| {
        result.set(program(&connector));
        Ok(())
    });
    world.run_until("the program", |world| !world.processes[READER].is_running())?;
    Ok(served.get())
}

#[test]
fn a_process_that_has_seen_the_successor_in_any_way_ignores_the_first_site() {
    const WAIT: Span = Span::secs(1);
    const PROGRAMS: [fn(&Connector) -> bool; 3] = [
        |connector| connector.connect(Options { timeout: WAIT, ..Options::default() }).is_ok(),
        |connector| connector.reader(WAIT).is_ok_and(|mut reader| reader.tx(TxId::new([1; 16])).is_ok()),
        |connector| {
            let mut subscription = connector.subscribe(None, Bookmark::START).unwrap();
            let has_read = subscription.next_batch(usize::MAX, WAIT).is_ok_and(|batch| !batch.is_empty());
            has_read && (0..5).all(|_| subscription.next_batch(usize::MAX, Span::millis(50)).is_ok())
        },
    ];
    let script: Script = |world| {
        follow_some(world)?;
        let snapshot = world.snapshot()?;
        let parent = world.cluster.settings.remembered;
        let order = world.cluster.order.clone();
        let plan = world.check_directory(&world.disk.synced())?.unwrap();
        world.kill_follower();
        let file = super::restore::execute(&world.disk, plan).unwrap();
        world.start_successor(&file)?;
        world.kill_follower();
        let connectors = PROGRAMS.map(|_| world.cluster.connector("local"));
        for (connector, program) in connectors.iter().zip(PROGRAMS) {
            assert!(is_served(world, connector, program)?);
        }

        world.promises.is_suspended = true;
        world.cluster.cut_all_power();
        world.cluster.transit.clear();
        world.cluster.order = order;
        world.cluster.settings.remembered = parent;
        for machine in &world.cluster.machines {
            machine.disk.files.wipe();
        }
        world.cluster.start_from(snapshot.journals, world.cluster.now);
        world.await_servers()?;
        for (index, program) in PROGRAMS.into_iter().enumerate() {
            assert!(is_served(world, &world.cluster.connector("local"), program)?, "program {index} of a new process");
            for (seen_by, connector) in connectors.iter().enumerate() {
                assert!(!is_served(world, connector, program)?, "program {index} after program {seen_by}");
            }
        }
        Ok(())
    };
    play(Plan::RETAINS_ALL, script).unwrap();
}
