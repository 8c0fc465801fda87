//! The processes of one schedule, and whose turn it is.
use std::rc::Rc;

use ordain_client::WaitFor;
use ordain_types::{NodeId, ParticipantSeq};
use ordain_wire::data::votes;

use super::bank::Transfer;
use super::callers::{Caller, Exit};
use super::coverage::Tried;
use super::log::SharedLog;
use super::plan::{Disaster, Plan, Trouble, pick};
use super::readers::{Database, Reader};
use super::replicas::ReplicaProcess;
use super::servers::{Restore, draw_cluster};
use crate::Schedule;
use crate::check::{Broken, hold};
use crate::cluster::{Cluster, MS, Process, Step};
use crate::standby::Site;
use crate::world::datagrams::Endpoint;

/// The longest wait for anything.
const LIVENESS_NS: u64 = 10_000 * MS;
/// How many times too fast users' clocks run, so that a schedule does not spend its steps waiting for their timeouts.
pub(super) const SPEED: u64 = 16;
/// The index of the operator among the programs.
pub(super) const OPERATOR: usize = 0;

pub(super) struct World {
    pub(super) plan: Plan,
    pub(super) rng: fastrand::Rng,
    pub(super) cluster: Cluster,
    pub(super) restore: Option<Restore>,
    pub(super) log: SharedLog,
    /// By shard. In the network they come before the other programs.
    pub(super) replicas: Vec<ReplicaProcess>,
    /// Those of callers, readers, the operator and a standby.
    pub(super) programs: Vec<Process<Exit>>,
    /// The second site, with the index of its follower among the programs, and those of its threads.
    pub(super) standby: Option<(Site, usize)>,
    pub(super) standby_tasks: Vec<usize>,
}

impl World {
    pub(super) fn new(schedule: &Schedule) -> Self {
        let mut rng = fastrand::Rng::with_seed(schedule.seed);
        let plan = Plan::draw(&mut rng);
        Self::with_plan(schedule, plan, rng)
    }

    pub(super) fn with_plan(schedule: &Schedule, plan: Plan, mut rng: fastrand::Rng) -> Self {
        let mut replicas = Vec::new();
        for shard in plan.shard_ids() {
            for index in 0..plan.replicas {
                let process = Process::new(replicas.len(), rng.u64(..), SPEED);
                replicas.push(ReplicaProcess::new(&plan, shard, index, process));
            }
        }
        let operator = Process::new(replicas.len() + OPERATOR, rng.u64(..), SPEED);
        Self {
            cluster: draw_cluster(schedule, &plan, rng.fork()),
            plan,
            rng,
            restore: None,
            log: SharedLog::default(),
            replicas,
            programs: vec![operator],
            standby: None,
            standby_tasks: Vec::new(),
        }
    }

    pub(super) fn count(&self, tried: Tried) {
        self.log.borrow_mut().coverage.count(tried);
    }

    pub(super) fn caller(&mut self, principal: &'static str) -> Caller {
        // Across a restore, the checks could not tell of which history each of several results is.
        let waits_for_all = self.plan.disaster == Disaster::None && self.rng.bool();
        Caller {
            principal,
            connector: self.cluster.connector(principal),
            log: Rc::clone(&self.log),
            rng: self.rng.fork(),
            wait_for: if waits_for_all { WaitFor::AllResults } else { WaitFor::Result },
        }
    }

    pub(super) fn some_caller(&mut self) -> Caller {
        // Callers with a key of their own get their results without asking.
        let principal = pick(&mut self.rng, &["shop", "till", "web"]);
        self.caller(principal)
    }

    pub(super) fn add_caller(&mut self, transfers: Vec<Transfer>) {
        let mut caller = self.some_caller();
        self.add_program(move || caller.call_all(&transfers));
    }

    /// The replicas of the shards that are not dead.
    pub(super) fn live_replicas(&self) -> impl Iterator<Item = &ReplicaProcess> {
        self.replicas.iter().filter(|replica| !self.is_dead(replica.shard))
    }

    pub(super) fn databases(&self) -> Vec<Database> {
        self.live_replicas().map(|replica| Database { shard: replica.shard, disk: Rc::clone(&replica.disk) }).collect()
    }

    pub(super) fn add_reader(&mut self, databases: Vec<Database>, program: fn(Reader) -> Exit) {
        let fresh = self.cluster.connector("responder").fresh_reader();
        let reader = Reader { fresh, databases, log: Rc::clone(&self.log), rng: self.rng.fork() };
        self.add_program(move || program(reader));
    }

    /// The next program's number in the network.
    pub(super) const fn next_user(&self) -> usize {
        self.replicas.len() + self.programs.len()
    }

    pub(super) fn add_program(&mut self, program: impl FnOnce() -> Exit + 'static) {
        let mut process = Process::new(self.next_user(), self.rng.u64(..), SPEED);
        process.start(move |_| program());
        self.programs.push(process);
    }

    /// Runs a program to its end.
    pub(super) fn run_program(&mut self, what: &str, program: impl FnOnce() -> Exit + 'static) -> Result<(), Broken> {
        let index = self.programs.len();
        self.add_program(program);
        self.run_until(what, |world| !world.programs[index].is_running())
    }

    /// Lets the operator fail a call, unless it is busy.
    pub(super) fn veto(&mut self, shard: NodeId, seq: ParticipantSeq) {
        let found = (1..).zip(self.cluster.sequence(shard)).find(|(number, _)| *number == seq.get());
        let Some(call) = found.map(|(_, call)| (call.order, call.ts)) else { return };
        if !self.programs[OPERATOR].is_running() && call.0 > self.log.borrow().upgraded_at {
            let operator = self.caller("responder");
            self.programs[OPERATOR].start(move |_| operator.fail(shard, seq, call));
        }
    }

    /// Whether all programs have ended but a standby's.
    pub(super) fn have_programs_ended(&self) -> bool {
        self.programs.iter().enumerate().all(|(index, program)| !program.is_running() || self.is_of_standby(index))
    }

    /// Whether all programs have ended, and each database has as many calls as its shard's sequence.
    pub(super) fn have_calls_ended(&self) -> bool {
        let has_all =
            |replica: &ReplicaProcess| replica.disk.borrow().rows.len() >= self.cluster.sequence(replica.shard).count();
        self.have_programs_ended() && self.live_replicas().all(has_all)
    }

    /// Whether `ordain status` shows no replica as behind, and none as stopped that has not been overruled.
    pub(super) fn is_settled(&self) -> bool {
        let Some(ledger) = self.cluster.ledger() else { return false };
        self.live_replicas().all(|replica| {
            // That report stays for a minute.
            let may_be_overruled = self.log.borrow().wronged.iter().any(|(shard, _)| *shard == replica.shard)
                && self.plan.trouble == Trouble::Declines;
            replica.process.is_running()
                && ledger.backlog(replica.cursor).is_some_and(|state| state.acked == state.last)
                && (may_be_overruled || ledger.backlog(votes::stopped_cursor(replica.cursor)).is_none())
        })
    }

    /// Lets a random time pass.
    pub(super) fn pause(&mut self, most_ns: u64) -> Result<(), Broken> {
        let until = self.cluster.now + self.rng.u64(0..most_ns);
        self.advance_to(until)
    }

    pub(super) fn run_until(&mut self, what: &str, holds: impl Fn(&Self) -> bool) -> Result<(), Broken> {
        let until = self.cluster.now + LIVENESS_NS;
        while !holds(self) {
            hold!((self.cluster.now < until), "stuck", "waited for {what}");
            self.advance_to(self.cluster.now + MS)?;
        }
        Ok(())
    }

    pub(super) fn advance_to(&mut self, until: u64) -> Result<(), Broken> {
        while self.cluster.now < until {
            let of_replicas = self.replicas.iter().map(|replica| replica.process.wake_at);
            let next = of_replicas.chain(self.programs.iter().map(|program| program.wake_at)).fold(until, u64::min);
            for datagram in self.cluster.advance(next)? {
                let Endpoint::User(user, port) = datagram.to else { continue };
                match user.checked_sub(self.replicas.len()) {
                    None => self.replicas[user].process.receive(self.cluster.now, port, &datagram),
                    Some(program) => self.programs[program].receive(self.cluster.now, port, &datagram),
                }
            }
            self.step_users()?;
        }
        Ok(())
    }

    fn step_users(&mut self) -> Result<(), Broken> {
        let now = self.cluster.now;
        self.log.borrow_mut().now = now;
        let checked = std::mem::replace(&mut self.log.borrow_mut().ordered, self.cluster.order.len());
        self.check_authors(&self.cluster.order[checked..])?;
        for index in 0..self.replicas.len() {
            if self.replicas[index].process.wake_at <= now {
                self.step_replica(index)?;
            }
        }
        for program in self.programs.iter_mut().filter(|program| program.wake_at <= now) {
            if let Step::Returned(Err(error)) = program.step(&mut self.cluster) {
                return Err(Broken {
                    rule: "I52",
                    what: format!("a caller, a reader or the operator is told: {error}"),
                });
            }
        }
        self.start_standby_tasks();
        let deadly = self.log.borrow_mut().deadly.pop_first();
        if let Some((shard, seq)) = deadly {
            self.veto(shard, seq);
        }
        Ok(())
    }
}
