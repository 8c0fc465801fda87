//! What happens in a schedule: faults at both sites for a while, and then one of the endings.
use std::cell::Cell;
use std::rc::Rc;

use ordain_journal::memory::Memory as JournalDisk;
use ordain_os::poll;
use ordain_protocol::ledger::Ledger;
use ordain_recovery::rules::Request;
use ordain_recovery::rules::plan::Plan;
use ordain_recovery::standby::{Marker, Move, Stop};
use ordain_types::{ServerSet, Span};
use ordain_wire::data::cursor::CursorId;

use super::check::unmet_needs;
use super::coverage::Tried;
use super::follower;
use super::plan::{AMPLE, Ending, pick};
use super::restore;
use super::users::{Change, PARTICIPANTS};
use super::world::{READER, World};
use crate::check::{Broken, hold};
use crate::cluster::{Fault, MS, needless};
use crate::operator::{Install, Restore, Restored, StateDir};

/// The disks of the first site at one moment.
pub(super) struct Snapshot {
    pub(super) journals: Vec<JournalDisk>,
    archives: Vec<ordain_archive::Memory>,
    /// How many transactions had been delivered. The journals may have more.
    delivered: usize,
}

fn audit_cursor() -> CursorId {
    CursorId::new(None, "audit").expect("the name is valid")
}

/// The cursors that a successor should have.
fn cursors_of(ledger: &Ledger) -> Vec<CursorId> {
    ledger.backlogs().map(|state| state.cursor).filter(|cursor| *cursor != follower::cursor()).collect()
}

impl World {
    pub(super) fn play(&mut self) -> Result<(), Broken> {
        self.await_servers()?;
        // A standby is often added to a cluster that has a history.
        for _ in 0..self.rng.u32(0..3) {
            self.change_some_cursor();
            self.add_load();
            self.pause(40 * MS)?;
        }
        self.start_follower();
        let participant = pick(&mut self.rng, &[None, Some(PARTICIPANTS[0])]);
        self.start_reader(participant);
        self.strike_for_a_while()?;
        match self.plan.ending {
            Ending::CatchUp => self.catch_up()?,
            Ending::Failover => self.fail_over_at_some_moment()?,
            Ending::Move => self.move_at_some_moment()?,
            ending => {
                let snapshot = self.snapshot()?;
                self.add_load();
                self.pause(30 * MS)?;
                self.take_first_site_back(snapshot, ending)?;
                self.strike_for_a_while()?;
                self.catch_up()?;
            }
        }
        self.count_transactions();
        for _ in 0..self.cluster.failed_journals {
            self.coverage.count(Tried::FailedJournal);
        }
        Ok(())
    }

    pub(super) fn await_servers(&mut self) -> Result<(), Broken> {
        self.run_until("the servers", |world| world.cluster.is_ready())
    }

    /// Lets a random time pass, in which the directory is checked.
    fn pause(&mut self, most_ns: u64) -> Result<(), Broken> {
        let until = self.cluster.now + self.rng.u64(0..most_ns);
        while self.cluster.now < until {
            self.run_for((until - self.cluster.now).min(4 * MS))?;
        }
        Ok(())
    }

    fn add_load(&mut self) {
        for _ in 0..self.rng.u32(1..=2) {
            let count = self.rng.u32(2..16);
            self.add_sender(count);
        }
    }

    fn strike_for_a_while(&mut self) -> Result<(), Broken> {
        for _ in 0..self.rng.u32(2..9) {
            self.add_load();
            if self.rng.bool() {
                self.change_some_cursor();
            }
            self.pause(30 * MS)?;
            self.strike_second_site()?;
            if self.plan.has_server_faults && self.rng.bool() {
                self.strike_servers();
            }
            self.pause(20 * MS)?;
            self.tend_follower()?;
        }
        Ok(())
    }

    fn change_some_cursor(&mut self) {
        let participant = Some(pick(&mut self.rng, &PARTICIPANTS[..2]));
        let cursor = match self.rng.u32(0..4) {
            0 if self.plan.has_audit => audit_cursor(),
            0 => CursorId::new(participant, "second").expect("the name is valid"),
            _ => CursorId::new(participant, "first").expect("the name is valid"),
        };
        let state = self.cluster.ledger().and_then(|ledger| ledger.backlog(cursor));
        let change = match state {
            Some(_) if self.rng.u32(0..4) == 0 => Change::Remove,
            Some(state) => Change::Ack(self.rng.u64(state.acked.get()..=state.last.get())),
            None => Change::Add { after: pick(&mut self.rng, &[None, None, Some(0), Some(3)]) },
        };
        self.change_cursor(cursor, change);
    }

    fn strike_second_site(&mut self) -> Result<(), Broken> {
        let until = self.cluster.now + self.rng.u64(MS..40 * MS);
        match self.rng.u32(0..10) {
            0 | 1 => self.crash_follower()?,
            // The process ends at the failure, so these are crashes between any two changes of the disk.
            2 => self.disk.files.fail_after(Some(self.rng.u32(0..12))),
            3 => self.disk.folder.fail_after(Some(self.rng.u32(0..14))),
            4 => self.drill()?,
            5 | 6 => {
                self.coverage.count(Tried::Split);
                self.split_sites();
                // Together they send more than a backlog holds.
                self.add_sender(15);
                self.add_sender(15);
                self.pause(80 * MS)?;
                self.join_sites();
            }
            7 => {
                let user = self.rng.usize(..=READER);
                self.processes[user].pause(until);
            }
            _ => {}
        }
        Ok(())
    }

    /// Kills the follower, perhaps with its host, and checks what is left.
    fn crash_follower(&mut self) -> Result<(), Broken> {
        self.coverage.count(Tried::Crash);
        self.note("the follower is killed");
        self.kill_follower();
        if self.rng.bool() { self.cut_power() } else { self.check_directory(&self.disk.clone()).map(drop) }
    }

    pub(super) fn cut_power(&mut self) -> Result<(), Broken> {
        self.coverage.count(Tried::PowerCut);
        self.note("its host loses power");
        self.kill_follower();
        self.disk.cut_power(&mut self.rng);
        self.promises.on_power_cut();
        self.check_directory(&self.disk.synced()).map(drop)
    }

    pub(super) fn stop_follower(&mut self) -> Result<(), Broken> {
        if self.is_following() {
            self.mailbox.borrow_mut().has_sigterm = true;
            self.run_until("the follower to stop", |world| !world.is_following())?;
            self.coverage.count(Tried::CleanStop);
        }
        Ok(())
    }

    /// Restores the directory under another key, which must leave it as it is.
    fn drill(&mut self) -> Result<(), Broken> {
        self.stop_follower()?;
        let disk = self.disk.clone();
        let Some(plan) = self.check_directory(&disk)? else { return Ok(()) };
        let before = disk.version();
        restore::rehearse(&disk, plan).map_err(|refusal| needless(&refusal))?;
        self.coverage.count(Tried::Drill);
        hold!(disk.version() == before, "I63", "a drill has changed the directory");
        Ok(())
    }

    fn strike_servers(&mut self) {
        self.coverage.count(Tried::ServerFault);
        let fault = self.cluster.strike(&mut self.rng);
        self.note(format_args!("at the first site: {fault:?}"));
        if matches!(fault, Fault::ClockStep(_)) {
            self.coverage.count(Tried::ClockStep);
        }
    }

    /// I62: checks why the follower has ended, if it has, and starts it again unless that would be of no use.
    pub(super) fn tend_follower(&mut self) -> Result<(), Broken> {
        if self.is_following() {
            return Ok(());
        }
        match &self.stop {
            None => {}
            // Only a disk that was told to fail is ever full.
            Some(Stop::DiskFull) => {
                self.coverage.count(Tried::DiskFailure);
                self.crash_follower()?;
            }
            Some(Stop::Unreachable(_)) if Marker::read(&self.disk.folder).is_ok_and(|marker| marker.is_none()) => {}
            Some(Stop::BackupTooLarge { .. } | Stop::CursorsNeedMore { .. }) if self.size < AMPLE => {
                self.coverage.count(Tried::SizeTooSmall);
                self.size *= 2;
            }
            // `catch_up` checks that the first site has really lost something.
            Some(_) if self.has_stopped_for_history() => return Ok(()),
            Some(stop) => return Err(Broken { rule: "I62", what: format!("the follower stops needlessly: {stop}") }),
        }
        self.start_follower();
        Ok(())
    }

    fn has_stopped_for_history(&self) -> bool {
        matches!(self.stop, Some(Stop::RolledBack(_) | Stop::BeyondCut { .. } | Stop::OtherInstance { .. }))
    }

    /// Ends the faults. The standby must then come to hold all of the first site, or have stopped for a good reason.
    pub(super) fn catch_up(&mut self) -> Result<(), Broken> {
        self.cluster.network.heal();
        self.await_servers()?;
        self.work_until("the senders", |world| world.tend_follower().map(|()| world.is_first_site_idle()))?;
        if self.plan.has_audit {
            // While it holds more than the follower's quota, that cannot be set.
            self.change_cursor(audit_cursor(), Change::Ack(self.cluster.order.len() as u64));
        }
        self.add_sender(2);
        self.work_until("the standby to catch up", |world| {
            world.tend_follower()?;
            if !world.is_first_site_idle() {
                return Ok(false);
            }
            Ok(world.has_stopped_for_history() || world.holds_everything()?)
        })?;
        if self.has_stopped_for_history() {
            self.coverage.count(Tried::StopForHistory);
            self.check_directory(&self.disk.synced())?;
            hold!(self.holds_lost_transaction(), "I62", "the follower stops, though the first site has all");
        }
        Ok(())
    }

    fn ordered(&self) -> u64 {
        self.cluster.order.len() as u64
    }

    /// Whether the follower has acknowledged everything, and a successor would have all cursors with all that they
    /// need.
    fn holds_everything(&mut self) -> Result<bool, Broken> {
        if self.cursor().is_none_or(|cursor| cursor.acked.get() < self.ordered()) {
            return Ok(false);
        }
        let Some(plan) = self.check_directory(&self.disk.synced())? else { return Ok(true) };
        let has_cursors = self.cluster.ledger().map(cursors_of) == Some(cursors_of(plan.recovered.ledger()));
        let is_current = plan.recovered.instance() == self.cluster.settings.remembered;
        if has_cursors && unmet_needs(&plan, &self.cluster.order).is_empty() && (is_current || !self.was_restored()) {
            return Ok(true);
        }
        // The next backup takes a while.
        self.run_for(20 * MS).map(|()| false)
    }

    fn was_restored(&self) -> bool {
        self.cluster.ledger().is_some_and(|ledger| ledger.ancestry().parent().is_some())
    }

    pub(super) fn snapshot(&mut self) -> Result<Snapshot, Broken> {
        self.await_servers()?;
        Ok(Snapshot {
            journals: self.cluster.backups(),
            archives: self.cluster.machines.iter().map(|machine| machine.disk.files.synced()).collect(),
            delivered: self.cluster.order.len(),
        })
    }

    /// Stops the first site, and starts it again after a rollback to a snapshot, or a restore there.
    pub(super) fn take_first_site_back(&mut self, snapshot: Snapshot, how: Ending) -> Result<(), Broken> {
        self.await_servers()?;
        self.note(format_args!("{how:?} of the first site, from {} to {}", self.ordered(), snapshot.delivered));
        self.kill_first_site_programs();
        self.cluster.cut_all_power();
        self.promises.on_first_site_going_back(self.cluster.order.clone());
        self.run_for(20 * MS)?;
        // No datagram is in transit for as long as this takes in life.
        self.cluster.transit.clear();
        let journals = if how == Ending::Rollback {
            self.cluster.order.truncate(snapshot.delivered);
            for (machine, files) in self.cluster.machines.iter_mut().zip(snapshot.archives) {
                machine.disk.files = files;
            }
            snapshot.journals
        } else {
            let confirmed = [self.cluster.settings.remembered];
            let is_lossless = how == Ending::LosslessRestore;
            // The backup is an old journal, so it has no archive files.
            let request = Request { confirmed: &confirmed, is_lossless, allows_gaps: !is_lossless, to: None };
            let mut command = Restore { request, ..Restore::default() };
            if is_lossless {
                let hosts = ServerSet::all(self.cluster.settings.servers).into_iter().zip(&self.cluster.machines);
                command.state_dirs = hosts.map(|(id, machine)| StateDir::with(id, &machine.journal)).collect();
                // Cursors may need what only archives hold.
                let archive = command.archive.insert(ordain_archive::Memory::default());
                for machine in &self.cluster.machines {
                    archive.copy_from(&machine.disk.files);
                }
            } else {
                command.backups = snapshot.journals.into_iter().take(1).collect();
            }
            let file = self.cluster.try_restore(&command)?.map_err(|refusal| needless(&refusal))?;
            Install::at_once(&file).run(&file, &mut self.rng).map_err(|refusal| needless(&refusal))?
        };
        self.cluster.start_from(journals, self.cluster.now);
        self.await_servers()
    }

    fn fail_over_at_some_moment(&mut self) -> Result<(), Broken> {
        self.work_until("the standby to be ready", |world| {
            world.tend_follower()?;
            Ok(world.promises.acked.is_some() || world.plan.has_audit)
        })?;
        self.add_load();
        self.pause(20 * MS)?;
        let Some(file) = self.fail_over()? else {
            self.join_sites();
            return self.catch_up();
        };
        self.let_first_site_return()?;
        if self.rng.u32(0..3) == 0 {
            self.start_successor(&file)?;
        }
        Ok(())
    }

    /// Splits the sites, and restores the directory while the first site goes on. There is no successor if the
    /// directory has no backup yet.
    pub(super) fn fail_over(&mut self) -> Result<Option<Restored>, Broken> {
        self.split_sites();
        let count = self.rng.u32(2..40);
        self.add_sender(count);
        self.pause(20 * MS)?;
        self.crash_follower()?;
        let disk = self.disk.clone();
        if self.rng.u32(0..4) == 0
            && let Some(plan) = self.check_directory(&disk)?
        {
            // This restore is interrupted before it has written its successor.
            disk.folder.fail_after(Some(self.rng.u32(0..5)));
            drop(restore::execute(&disk, plan));
            self.cut_power()?;
        }
        let Some(plan) = self.check_directory(&disk)? else { return Ok(None) };
        let file = restore::execute(&disk, plan).map_err(|refusal| needless(&refusal))?;
        let cut = file.successor.ledger().last_order().get();
        self.note(format_args!("the directory is restored up to {cut}"));
        self.promises.ended_at = Some(cut);
        self.coverage.count(Tried::Failover);
        if self.seen.read.get() > 0 {
            self.coverage.count(Tried::ReaderAtFailover);
        }
        Ok(Some(file))
    }

    /// A planned move under load, during which the follower may fail once more.
    fn move_at_some_moment(&mut self) -> Result<(), Broken> {
        self.catch_up()?;
        self.add_load();
        let last = self.begin_move();
        self.pause(20 * MS)?;
        if self.rng.bool() {
            self.crash_follower()?;
        }
        let file = self.finish_move(&last)?;
        if self.rng.bool() {
            self.start_successor(&file)?;
        }
        Ok(())
    }

    /// Starts the operator's command, which is repeated until it succeeds. The result then has the last order number.
    pub(super) fn begin_move(&mut self) -> Rc<Cell<Option<u64>>> {
        self.note("a move begins");
        let last = Rc::new(Cell::new(None));
        let result = Rc::clone(&last);
        let folder = self.disk.folder.clone();
        self.add_program("local", move |connector| {
            while result.get().is_none() && poll::pause(Span::millis(10)).is_ok() {
                result.set(Move::prepare(connector, &folder).and_then(Move::finish).ok());
            }
        });
        last
    }

    /// I66: waits for that command, and restores the directory after a power cut.
    pub(super) fn finish_move(&mut self, last: &Cell<Option<u64>>) -> Result<Restored, Broken> {
        self.work_until("the move", |world| world.tend_follower().map(|()| last.get().is_some()))?;
        self.cut_power()?;
        self.add_sender(2);
        self.run_for(20 * MS)?;
        let plan = self.plan_without_loss().map_err(|refusal| needless(&refusal))?;
        let cut = plan.recovered.ledger().last_order().get();
        let ordered = self.ordered();
        hold!(cut == ordered && last.get() == Some(cut), "I66", "a move ends at {cut}, but {ordered} are ordered");
        hold!(unmet_needs(&plan, &self.cluster.order).is_empty(), "I66", "a move loses what a cursor needs");
        let file = restore::execute(&self.disk, plan).map_err(|refusal| needless(&refusal))?;
        hold!(!file.successor.ledger().is_moving(), "I66", "the successor is still moving");
        self.promises.ended_at = Some(cut);
        self.coverage.count(Tried::Move);
        Ok(file)
    }

    pub(super) fn plan_without_loss(&mut self) -> Result<Plan<ordain_archive::Memory>, ordain_recovery::Error> {
        let request = Request { is_lossless: true, ..Request::default() };
        restore::plan_for(request, &self.disk, &self.addresses(), &mut self.rng.fork())
    }

    /// I63: the link returns, and the follower is started again, perhaps after a power cut.
    pub(super) fn let_first_site_return(&mut self) -> Result<(), Broken> {
        if self.rng.bool() {
            self.cut_power()?;
        }
        self.start_follower();
        self.pause(20 * MS)?;
        hold!(self.is_following(), "I63", "the watch ends while the first site is cut off: {:?}", self.stop);
        self.cluster.network.heal();
        self.join_sites();
        self.add_sender(2);
        self.run_until("the alarm", |world| !world.is_following())?;
        hold!(matches!(self.stop, Some(Stop::TwoClusters { .. })), "I63", "the watch ends with {:?}", self.stop);
        self.run_for(10 * MS)?;
        self.check_loss(self.promises.ended_at.expect("the directory has ended"))
    }

    /// Lets the successor take the first site's addresses. It must order more than any quota, and raise no alarm.
    pub(super) fn start_successor(&mut self, file: &Restored) -> Result<(), Broken> {
        self.coverage.count(Tried::SuccessorStarted);
        self.kill_first_site_programs();
        self.cluster.cut_all_power();
        self.cluster.transit.clear();
        let cut = file.successor.ledger().last_order();
        self.cluster.order.retain(|ordered| ordered.order <= cut);
        self.cluster.settings.remembered = file.header.instance;
        for machine in &self.cluster.machines {
            machine.disk.files.wipe();
            machine.disk.files.copy_from(&self.disk.files);
        }
        let journals = Install::at_once(file).run(file, &mut self.rng).map_err(|refusal| needless(&refusal))?;
        self.cluster.start_from(journals, self.cluster.now);
        self.start_follower();
        self.await_servers()?;
        let refused_before = self.seen.refused.get();
        self.add_sender(40);
        self.run_until("the successor's senders", Self::is_first_site_idle)?;
        hold!(self.is_following(), "I63", "the watch ends beside the successor: {:?}", self.stop);
        let has_refused = self.seen.refused.get() > refused_before;
        hold!(!has_refused || self.plan.has_audit, "I64", "the successor refuses transactions for the standby");
        Ok(())
    }
}
