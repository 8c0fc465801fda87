//! What happens in a schedule: faults for a while, perhaps a disaster, and then the end of all faults.
use std::rc::Rc;

use ordain_types::ParticipantSeq;
use ordain_wire::encryption::Encryption;

use super::callers::{deposit, draw_transfer, draw_transfers};
use super::check::is_decision;
use super::coverage::Tried;
use super::log::FreezePoint;
use super::plan::{Disaster, Legacy, OBSERVER, Retention, Speculation, Trouble, one_in, pick};
use super::readers::{Database, Reader};
use super::servers::Restore;
use super::world::{OPERATOR, World};
use crate::check::Broken;
use crate::cluster::MS;

impl World {
    pub(super) fn play(&mut self) -> Result<(), Broken> {
        self.count_options();
        self.await_servers()?;
        if self.plan.legacy != Legacy::None {
            self.play_earlier_release()?;
        }
        self.start_replicas()?;
        if self.plan.trouble == Trouble::DeadPeer {
            for replica in self.replicas.iter_mut().step_by(self.plan.replicas) {
                replica.process.kill();
            }
        }
        for _ in 0..self.rng.usize(1..3) {
            let transfers = draw_transfers(&self.plan, &mut self.rng);
            self.add_caller(transfers);
        }
        self.add_reader(self.databases(), Reader::read_some);
        self.strike_for_a_while()?;
        if self.plan.loses_shard() {
            self.lose_shard()?;
        }
        if self.plan.disaster != Disaster::None {
            self.suffer_disaster()?;
            self.strike_for_a_while()?;
        }
        if self.plan.trouble == Trouble::DamagedData {
            self.damage_a_database()?;
        }
        self.repeat_some_calls();
        self.finish()?;
        if self.plan.can_be_replayed() && one_in(&mut self.rng, 3) {
            self.empty_all_databases();
            self.add_burst();
            self.finish()?;
        }
        for _ in 0..self.cluster.failed_journals {
            self.count(Tried::FailedJournal);
        }
        Ok(())
    }

    fn count_options(&self) {
        let options = [
            (Tried::ManyShards, self.plan.shards > 4),
            (Tried::NoSpeculation, self.plan.speculation == Speculation::None),
            (Tried::SmallBacklogs, self.plan.has_small_backlogs),
            (Tried::Encryption, self.plan.encryption != Encryption::Off),
            (Tried::Journals, self.plan.has_journals),
            (Tried::Archives, self.plan.has_archives()),
        ];
        for (tried, is_on) in options {
            if is_on {
                self.count(tried);
            }
        }
    }

    pub(super) fn await_servers(&mut self) -> Result<(), Broken> {
        self.run_until("the servers", |world| world.cluster.is_ready())
    }

    /// Starts the replicas, and what they need. Unless they may be late, waits until each has said hello.
    pub(super) fn start_replicas(&mut self) -> Result<(), Broken> {
        self.await_servers()?;
        if self.plan.has_observer {
            let mut operator = self.caller("local");
            self.run_program("the observer's role", move || operator.declare_observer())?;
        }
        if self.plan.disaster == Disaster::Failover {
            self.start_standby()?;
        }
        let may_be_late = self.plan.has_crashes && self.plan.retention != Retention::Few && !self.plan.loses_shard();
        let most = if may_be_late { pick(&mut self.rng, &[1, 1, 20, 100]) } else { 1 };
        for replica in &mut self.replicas {
            replica.process.wake_at = self.cluster.now + self.rng.u64(0..most * MS);
        }
        self.run_until("the replicas to start", |world| {
            may_be_late || world.replicas.iter().all(|replica| world.has_said_hello(replica.cursor))
        })
    }

    /// Makes many calls at once, so that they share votes.
    fn add_burst(&mut self) {
        for _ in 0..self.rng.usize(2..5) {
            let count = self.rng.usize(1..4);
            let transfers: Vec<_> = (0..count).map(|_| draw_transfer(&self.plan, &mut self.rng)).collect();
            let caller = self.some_caller();
            let waits = self.rng.bool();
            self.add_program(move || if waits { caller.call_at_once(&transfers) } else { caller.send_all(&transfers) });
        }
    }

    /// Repeats early calls, which the servers may have forgotten by now, and whose results may have expired.
    fn repeat_some_calls(&mut self) {
        let early: Vec<_> = self.log.borrow().sent.iter().take(12).cloned().collect();
        for (principal, transfer) in self.rng.choose_multiple(early, 3) {
            let caller = self.caller(principal);
            self.add_program(move || caller.call_at_once(&[transfer]));
        }
    }

    fn strike_for_a_while(&mut self) -> Result<(), Broken> {
        for strike in 0..self.rng.u32(1..7) {
            if strike == 0 || one_in(&mut self.rng, 4) {
                self.add_burst();
            }
            let most = pick(&mut self.rng, &[3, 10, 10, 40]);
            self.pause(most * MS)?;
            if self.plan.has_crashes && !one_in(&mut self.rng, 4) {
                self.strike_replica();
            }
            if self.plan.has_server_faults && self.rng.bool() {
                self.strike_servers();
            }
            if self.plan.trouble == Trouble::HastyOperator {
                self.veto_a_recent_call()?;
            }
        }
        Ok(())
    }

    /// Lets the operator fail one of a shard's last calls. Replicas are faster than the operator, so those of some
    /// shard may be paused meanwhile.
    fn veto_a_recent_call(&mut self) -> Result<(), Broken> {
        let paused = pick(&mut self.rng, &self.plan.shard_ids());
        if self.plan.has_crashes {
            for replica in self.replicas.iter_mut().filter(|replica| replica.shard == paused) {
                replica.process.pause(self.cluster.now + 30 * MS);
            }
            self.add_burst();
            self.pause(10 * MS)?;
        }
        let shard = if self.rng.bool() { paused } else { pick(&mut self.rng, &self.plan.shard_ids()) };
        let seq = (self.cluster.sequence(shard).count() as u64).saturating_sub(self.rng.u64(0..3));
        self.veto(shard, ParticipantSeq::new(seq));
        Ok(())
    }

    /// Kills the last shard amid calls. The others must finish all of theirs without it.
    fn lose_shard(&mut self) -> Result<(), Broken> {
        let shard = self.plan.last_shard();
        self.add_burst();
        self.pause(5 * MS)?;
        self.kill_shard(shard);
        if self.plan.trouble == Trouble::RetiredShard {
            let operator = self.caller("responder");
            self.add_program(move || operator.retire(shard));
        }
        self.strike_for_a_while()?;
        self.heal();
        self.run_until("the other shards to go on", Self::have_calls_ended)?;
        self.count(if self.plan.trouble == Trouble::RetiredShard { Tried::RetiredShard } else { Tried::DeadShard });
        if self.plan.trouble == Trouble::DeadShard {
            self.log.borrow_mut().dead_shard = None;
        }
        Ok(())
    }

    /// I53: the replica must stop, and only it. No replica is killed meanwhile, since its database might be copied.
    fn damage_a_database(&mut self) -> Result<(), Broken> {
        self.add_burst();
        self.heal();
        self.wake_replicas();
        self.await_stops_beyond_cut()?;
        self.replicas[0].disk.borrow_mut().notes = 1;
        self.log.borrow_mut().is_damaged = true;
        self.run_until("the damage to be found", |world| world.replicas[0].disk.borrow().notes == 0)
    }

    fn suffer_disaster(&mut self) -> Result<(), Broken> {
        self.await_servers()?;
        self.add_burst();
        self.pause(5 * MS)?;
        let backup = self.backup();
        let backed_up = self.cluster.order.len();
        self.add_burst();
        let most = pick(&mut self.rng, &[2, 20, 60]);
        self.pause(most * MS)?;
        if self.plan.has_crashes && one_in(&mut self.rng, 3) {
            self.freeze_next_commit()?;
        }
        let restore = match self.plan.disaster {
            Disaster::Failover => self.fail_over()?,
            Disaster::RestoreToPoint => {
                let decisions = self.cluster.order[backed_up..].iter().filter(|ordered| is_decision(ordered));
                let points: Vec<_> = decisions.map(|decision| decision.order.get() - 1).collect();
                let point = self.rng.choice(points);
                self.restore_servers(backup, point)?
            }
            Disaster::Restore | Disaster::None => self.restore_servers(backup, None)?,
        };
        self.continue_after(restore)
    }

    /// Freezes the next replica that commits, for longer than a restore takes. A random pause hardly ever does both.
    fn freeze_next_commit(&mut self) -> Result<(), Broken> {
        // The other callers may have ended.
        let shard = pick(&mut self.rng, &self.plan.shard_ids());
        let transfer = deposit(&mut self.rng, &[shard]);
        self.add_caller(vec![transfer]);

        self.log.borrow_mut().freezes_in = Some(FreezePoint::Commit);
        let give_up_at = self.cluster.now + 80 * MS;
        self.run_until("a commit", |world| world.log.borrow().freezes > 0 || world.cluster.now >= give_up_at)?;
        self.log.borrow_mut().freezes_in = None;
        self.pause(20 * MS)
    }

    /// Waits for the restored servers.
    pub(super) fn continue_after(&mut self, restore: Restore) -> Result<(), Broken> {
        // The numbers that the operator knows may come to mean other calls.
        self.programs[OPERATOR].kill();
        assert!(self.restore.is_none(), "the checks know of two histories at most");
        self.log.borrow_mut().restored_at = Some(restore.boots_at);
        self.log.borrow_mut().ordered = restore.cut;
        self.restore = Some(restore);
        self.count(Tried::Restore);
        // Here a replica that stops is rebuilt at once. In life its old database stays readable, as these copies do.
        let mut databases = self.databases();
        for Database { shard, disk } in self.databases() {
            databases.push(Database { shard, disk: Rc::new((*disk).clone()) });
        }
        self.await_servers()?;
        // The manual tells the operator to repeat the commands that the restore has lost.
        if self.plan.has_observer && self.cluster.ledger().is_some_and(|ledger| ledger.role(OBSERVER).is_none()) {
            let mut operator = self.caller("local");
            self.add_program(move || operator.declare_observer());
        }
        self.add_reader(databases, Reader::read_some);
        Ok(())
    }

    fn heal(&mut self) {
        self.cluster.network.heal();
        self.log.borrow_mut().is_healed = true;
    }

    fn wake_replicas(&mut self) {
        let dead_shard = self.log.borrow().dead_shard;
        for replica in &mut self.replicas {
            if !replica.process.is_running() && Some(replica.shard) != dead_shard {
                replica.process.wake_at = self.cluster.now;
            }
        }
    }

    /// Ends the faults, lets all work end, and checks it.
    pub(super) fn finish(&mut self) -> Result<(), Broken> {
        self.heal();
        if self.plan.trouble == Trouble::DeadPeer {
            self.run_until("all calls to end without the dead replicas", Self::have_programs_ended)?;
            // While it catches up, it has read more decisions than it has followed, and needs them again after a crash.
            self.wake_replicas();
            self.pause(30 * MS)?;
            self.kill_replica(0);
        }
        self.wake_replicas();
        self.await_stops_beyond_cut()?;
        self.run_until("all replicas to catch up", Self::have_calls_ended)?;

        // Every service must still work, and a replica that has stopped must get further.
        let shards: Vec<_> = self.plan.shard_ids().into_iter().filter(|shard| !self.is_dead(*shard)).collect();
        let deposits: Vec<_> = shards.iter().map(|shard| deposit(&mut self.rng, &[*shard])).collect();
        let caller = self.some_caller();
        self.add_program(move || caller.call_at_once(&deposits));
        self.run_until("all replicas to settle all calls", |world| world.have_calls_ended() && world.is_settled())?;
        self.add_reader(self.databases(), Reader::read_all);
        self.run_until("fresh reads at all replicas", Self::have_calls_ended)?;
        self.check()
    }
}
