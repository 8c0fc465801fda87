//! The replicas' programs, and what an operator does when one stops.
use std::convert::Infallible;
use std::rc::Rc;
use std::sync::{Arc, Mutex};

use ordain_client::{Call, Connector, Difference, Failure, RegistryError, ServeError, SubscriptionError, Transaction};
use ordain_types::{NodeId, OrderNo, ParticipantSeq, Span};
use ordain_wire::command::QUOTA_MIN;
use ordain_wire::data::cursor::CursorId;
use ordain_wire::data::votes;
use ordain_wire::snapshot::CELL;
use ordain_wire::transaction::transaction_len;

use super::bank::{DECLINED, Kind, Transfer, failure_of};
use super::coverage::Tried;
use super::database::{Connection, Disk, ProcessSetup, Rollback, Tables};
use super::log::FreezePoint;
use super::plan::{Disaster, Plan, Retention, Speculation, Trouble, one_in, pick};
use super::world::World;
use crate::check::{Broken, hold};
use crate::cluster::{MS, Process, Step};
use crate::standby;

/// What a wrong result has at its end.
pub(super) const WRONG: char = '!';
/// The reasons that faulty replicas give.
pub(super) const RAISED: &str = "no such table";
/// What a function raises while its disk is full.
const CANNOT_WRITE: &str = "cannot write";
pub(super) const DECLINED_BY_MISTAKE: &str = "ordain.Declined: by mistake";
/// By a replica's clock.
const VOTE_TIMEOUT: Span = Span::secs(2);
/// By the servers' clocks.
const SHORT_KEEP_RESULTS: Span = Span::millis(30);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Health {
    Sound,
    Raises,
    Declines,
    GivesWrongResult,
}

pub(super) type Function = fn(&mut Connection, &mut Call<'_>) -> Result<Vec<u8>, Failure>;

pub(super) struct ReplicaProcess {
    pub(super) process: Process<ServeError>,
    pub(super) shard: NodeId,
    pub(super) cursor: CursorId,
    pub(super) disk: Disk,
    pub(super) health: Health,
    pub(super) trust_through: OrderNo,
    pub(super) is_behind_standby: bool,
    /// Its database has only calls that a replica behind the standby has applied.
    pub(super) has_stayed_behind: bool,
    /// A script's function, in place of the bank's.
    pub(super) function: Option<Function>,
    /// A script judges its stops, and starts it again.
    pub(super) stays_stopped: bool,
    pub(super) warnings: Arc<Mutex<Vec<String>>>,
    /// When its present or last process started.
    pub(super) started_at: u64,
    pub(super) last_stop: Option<String>,
}

impl ReplicaProcess {
    /// The replica of a shard that has this index among its peers.
    pub(super) fn new(plan: &Plan, shard: NodeId, index: usize, process: Process<ServeError>) -> Self {
        let health = match (plan.trouble, index) {
            (Trouble::Raises, 0) => Health::Raises,
            (Trouble::Raises, 1) if plan.replicas == 3 && plan.trouble_from.is_multiple_of(2) => Health::Raises,
            (Trouble::Declines, 0) => Health::Declines,
            (Trouble::WrongResult, 0) if shard.get() == 1 => Health::GivesWrongResult,
            _ => Health::Sound,
        };
        let is_namesake = plan.trouble == Trouble::Namesake && shard.get() == 1;
        let name = if is_namesake { "a" } else { ["a", "b", "c"][index] };
        let is_behind_standby = plan.disaster == Disaster::Failover && index == plan.replicas - 1;
        Self {
            process,
            shard,
            cursor: CursorId::new(Some(shard), name).expect("the name is valid"),
            disk: Disk::default(),
            health,
            trust_through: OrderNo::default(),
            is_behind_standby,
            has_stayed_behind: is_behind_standby,
            function: None,
            stays_stopped: false,
            warnings: Arc::default(),
            started_at: 0,
            last_stop: None,
        }
    }
}

pub(super) fn transfer_of(call: &Transaction<'_>) -> Transfer {
    Transfer::read(call.tx, call.parts().map(|(id, _)| id), call.data)
}

/// The bank's function, as a healthy replica has it.
pub(super) fn sound(database: &mut Connection, call: &mut Call<'_>) -> Result<Vec<u8>, Failure> {
    let transfer = transfer_of(call);
    let shard = call.participant;
    // If a verdict has yet to come, the function runs again, whatever it returns now.
    let verdicts: Vec<_> = transfer.informants_of(shard).iter().map(|giver| call.verdict_of(*giver).ok()).collect();
    let outcome = database.account.apply(shard, &transfer, &verdicts);
    if let Some(verdict) = database.account.verdict(&transfer) {
        call.give_verdict(&verdict)?;
    }
    Ok(outcome.map_err(failure_of)?.into())
}

/// A replica's command line.
struct Program {
    connector: Connector,
    cursor: CursorId,
    plan: Plan,
    health: Health,
    trust_through: OrderNo,
    speculates: bool,
    function: Option<Function>,
}

impl Program {
    fn serve(&self, database: Connection) -> Result<Infallible, ServeError> {
        let guard = self.plan.guard_of(database.host.shard);
        let mut service = self.connector.service(self.cursor, database)?;
        service = service.trust_through(self.trust_through).speculate(self.speculates);
        if let Some(shards) = guard {
            service = service.together(&shards)?;
        }
        if self.plan.has_vote_timeout {
            service = service.vote_timeout(VOTE_TIMEOUT);
        }
        if self.plan.expires_results {
            service = service.keep_results(SHORT_KEEP_RESULTS);
        }
        match self.function {
            Some(function) => service.serve(function),
            None => service.serve(|database, call| self.function(database, call)),
        }
    }

    /// The bank's function, with the faults that the plan asks for.
    fn function(&self, database: &mut Connection, call: &mut Call<'_>) -> Result<Vec<u8>, Failure> {
        database.work().map_err(Failure::Store)?;
        database.freeze_if_planned(FreezePoint::Function).map_err(Failure::Store)?;
        if !database.batch.is_empty() {
            database.freeze_if_planned(FreezePoint::FunctionAmidBatch).map_err(Failure::Store)?;
        }
        let mut returned = sound(database, call);

        let shard = database.host.shard;
        let transfer = transfer_of(call);
        let mut log = database.host.log.borrow_mut();
        if transfer.kind_at(shard) == Kind::Poison {
            log.deadly.insert((shard, call.seq));
            database.crashed.set(true);
            return Err(Failure::Store("crashed".into()));
        }
        if call.seq.get() < self.plan.trouble_from || call.order <= log.upgraded_at {
            return returned;
        }
        database.is_full |= self.plan.trouble == Trouble::Outage && !log.is_healed;
        if database.is_full {
            return Err(CANNOT_WRITE.into());
        }
        // Only some calls meet the fault, so that others succeed in between.
        let meets_fault = call.tx.bytes()[0].is_multiple_of(4);
        let reason = match self.health {
            Health::Raises if meets_fault => RAISED,
            Health::Declines if meets_fault && transfer.participants.len() > 1 => DECLINED_BY_MISTAKE,
            Health::GivesWrongResult if call.seq.get() == self.plan.trouble_from => {
                if let Ok(result) = &mut returned {
                    result.extend(WRONG.to_string().bytes());
                }
                return returned;
            }
            _ => return returned,
        };
        log.wronged.insert((shard, (call.order, call.ts)));
        Err(failure_of(reason.to_owned()))
    }
}

impl World {
    pub(super) fn step_replica(&mut self, index: usize) -> Result<(), Broken> {
        if !self.replicas[index].process.is_running() {
            self.start_replica(index);
        }
        let step = self.replicas[index].process.step(&mut self.cluster);
        self.check_step(index, &step)?;
        match step {
            Step::Waits => return Ok(()),
            Step::Crashed => self.count(Tried::Crash),
            Step::Returned(error) if self.replicas[index].stays_stopped => {
                self.replicas[index].last_stop = Some(error.to_string());
                return Ok(());
            }
            Step::Returned(error) => self.on_stop(index, &error)?,
        }
        self.plan_restart(index);
        Ok(())
    }

    /// Notes it if the replica's last process has ended amid an attempt at a call.
    fn note_death(&self, index: usize) {
        let ReplicaProcess { shard, ref disk, .. } = self.replicas[index];
        let is_amid_attempt = disk.borrow().votes.split(' ').nth(5).is_some_and(|attempts| attempts != "0");
        let is_current = disk.borrow().votes.starts_with("v3");
        if let Some(call) = self.cluster.sequence(shard).nth(disk.borrow().rows.len())
            && is_current
            && is_amid_attempt
        {
            *self.log.borrow_mut().deaths.entry((shard, (call.order, call.ts))).or_default() += 1;
        }
    }

    fn start_replica(&mut self, index: usize) {
        self.note_death(index);
        let ReplicaProcess { shard, cursor, health, trust_through, function, .. } = self.replicas[index];
        let warnings = Arc::clone(&self.replicas[index].warnings);
        let on_warning = move |text: &str| warnings.lock().expect("there is one thread").push(text.to_owned());
        let mut connector = self.cluster.connector("responder").on_warning(on_warning);
        if self.replicas[index].is_behind_standby {
            connector = connector.behind(standby::NAME).expect("the name is valid");
        }
        let speculates = match self.plan.speculation {
            Speculation::None => false,
            Speculation::All => true,
            Speculation::Mixed => !one_in(&mut self.rng, 3),
        };
        let program = Program { connector, cursor, plan: self.plan, health, trust_through, speculates, function };
        let is_awkward = self.plan.has_awkward_stores;
        let rollbacks = [Rollback::Exact, Rollback::Coarse, Rollback::Whole, Rollback::Whole, Rollback::Reluctant];
        let host = ProcessSetup {
            replica: index,
            shard,
            disk: Rc::clone(&self.replicas[index].disk),
            log: Rc::clone(&self.log),
            rng: self.rng.fork(),
            may_crash: self.plan.has_crashes,
            is_awkward,
            rollback: if is_awkward { pick(&mut self.rng, &rollbacks) } else { Rollback::Exact },
        };
        self.replicas[index].started_at = self.cluster.now;
        self.replicas[index].process.start(move |crashed| {
            let Err(stop) = program.serve(Connection::open(host, crashed));
            stop
        });
    }

    /// Draws how long a replica stays away, in ns. Some do so for longer than their peers wait for them.
    fn absence(&mut self) -> u64 {
        let may_be_long = self.plan.has_crashes && !self.log.borrow().is_healed;
        let most = if may_be_long { pick(&mut self.rng, &[5, 5, 20, 20, 20, 300]) } else { 20 };
        self.rng.u64(MS..most * MS)
    }

    fn plan_restart(&mut self, index: usize) {
        self.replicas[index].process.wake_at = self.cluster.now + self.absence();
    }

    /// Pauses, cuts off or kills a replica, wherever it waits.
    pub(super) fn strike_replica(&mut self) {
        let index = self.rng.usize(..self.replicas.len());
        if self.is_dead(self.replicas[index].shard) {
            return;
        }
        let until = self.cluster.now + self.absence();
        match self.rng.u32(0..3) {
            0 => self.replicas[index].process.pause(until),
            1 => self.replicas[index].process.block_socket(&mut self.rng, until),
            _ => self.kill_replica(index),
        }
    }

    pub(super) fn is_dead(&self, shard: NodeId) -> bool {
        self.log.borrow().dead_shard == Some(shard)
    }

    /// Kills all replicas of a shard. They stay away until they are woken.
    pub(super) fn kill_shard(&mut self, shard: NodeId) {
        self.log.borrow_mut().dead_shard = Some(shard);
        for replica in self.replicas.iter_mut().filter(|replica| replica.shard == shard) {
            replica.process.kill();
        }
    }

    pub(super) fn kill_replica(&mut self, index: usize) {
        self.replicas[index].process.kill();
        self.count(Tried::Crash);
        // Now and then it loses its database too, unless too few calls are retained for it to catch up.
        if self.plan.retention != Retention::Few && one_in(&mut self.rng, 3) {
            self.rebuild(index);
        }
        self.plan_restart(index);
    }

    /// Restarts all replicas with empty databases. All shards then catch up at once, and no peer that is ahead answers
    /// in their place.
    pub(super) fn empty_all_databases(&mut self) {
        for index in 0..self.replicas.len() {
            self.replicas[index].process.kill();
            *self.replicas[index].disk.borrow_mut() = Tables::default();
            self.count(Tried::EmptyStore);
            self.plan_restart(index);
        }
    }

    /// Gives a replica a copy of a peer's database, or an empty one.
    fn rebuild(&mut self, index: usize) {
        let first_peer = index - index % self.plan.replicas;
        let source = first_peer + self.rng.usize(..self.plan.replicas);
        let copy = if source == index { Tables::default() } else { self.replicas[source].disk.borrow().clone() };
        // Damage is not copied. It could then have a majority, which would rightly overrule the sound replica.
        *self.replicas[index].disk.borrow_mut() = Tables { notes: 0, ..copy };
        self.replicas[index].has_stayed_behind &= source == index;
        self.count(if source == index { Tried::EmptyStore } else { Tried::Copy });
    }

    /// I53: calls that were ordered while their shard had no cursor may exceed its quota. Only the operator may decide
    /// to spend more of the servers' memory on them.
    fn make_room(&mut self, index: usize, after: ParticipantSeq, error: &ServeError) -> Result<(), Broken> {
        let ReplicaProcess { shard, cursor, .. } = self.replicas[index];
        let calls = (1..).zip(self.cluster.sequence(shard)).filter(|(seq, _)| *seq > after.get());
        let lengths = calls.map(|(_, call)| transaction_len(call.participants.len(), call.data.len()));
        // Each cell of a backlog has a tag of four bytes.
        let bytes: u64 = lengths.map(|len| (len.div_ceil(CELL - 4) * CELL) as u64).sum();
        let exceeds_quota = self.plan.has_small_backlogs && bytes > QUOTA_MIN as u64;
        hold!(exceeds_quota, "I53", "{cursor} stops without cause: {error}");
        let operator = self.caller("responder");
        self.add_program(move || operator.make_room(cursor, after, bytes + QUOTA_MIN as u64));
        Ok(())
    }

    /// I53: checks that the replica had a reason to stop, and does what its message says.
    fn on_stop(&mut self, index: usize, error: &ServeError) -> Result<(), Broken> {
        let trouble = self.plan.trouble;
        let replica = &mut self.replicas[index];
        let cursor = replica.cursor;
        replica.last_stop = Some(error.to_string());
        let is_own_fault = |reason: &str| match replica.health {
            Health::Raises => reason.contains(RAISED),
            Health::Declines => reason.contains(&DECLINED_BY_MISTAKE[DECLINED.len()..]),
            Health::Sound | Health::GivesWrongResult => false,
        };
        let tried = match error {
            ServeError::Differs { how: Difference::Raised(reason), .. } if is_own_fault(reason) => {
                if self.rng.bool() {
                    replica.health = Health::Sound;
                }
                Tried::StopAfterRaising
            }
            ServeError::Differs { how: Difference::OtherResults | Difference::OtherResultsOrDeclines, order }
                if trouble == Trouble::WrongResult && replica.shard.get() == 1 =>
            {
                replica.trust_through = *order;
                Tried::StopForResults
            }
            ServeError::Differs { how: Difference::OtherData(table), .. }
                if table == "notes" && replica.disk.borrow().notes != 0 =>
            {
                let copy = self.replicas[index + 1].disk.borrow().clone();
                *self.replicas[index].disk.borrow_mut() = copy;
                Tried::StopForData
            }
            ServeError::NameInUse(_) if trouble == Trouble::Namesake && replica.shard.get() == 1 => {
                replica.cursor = CursorId::new(Some(replica.shard), "b").expect("the name is valid");
                Tried::StopForName
            }
            // A peer has voted for the call before its own disk was full.
            ServeError::Differs { how: Difference::Raised(reason), .. }
                if trouble == Trouble::Outage && reason == CANNOT_WRITE =>
            {
                Tried::StopForStore
            }
            ServeError::Store(cause)
                if trouble == Trouble::Outage && cause.to_string().contains("the disk is full") =>
            {
                Tried::StopForStore
            }
            ServeError::Subscription(SubscriptionError::BeyondCut { .. })
                if self.restore.is_some() && !replica.has_stayed_behind =>
            {
                self.rebuild(index);
                Tried::StopBeyondCut
            }
            ServeError::Cursor(RegistryError::Gone(after)) => return self.make_room(index, *after, error),
            _ => return Err(Broken { rule: "I53", what: format!("{cursor} stops without cause: {error}") }),
        };
        self.count(tried);
        if matches!(error, ServeError::Differs { .. }) && self.plan.is_calm() {
            let report = self.cluster.ledger().and_then(|ledger| ledger.backlog(votes::stopped_cursor(cursor)));
            hold!(report.is_some(), "I53", "{cursor} has not reported its stop: {error}");
        }
        Ok(())
    }
}
