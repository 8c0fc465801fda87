//! The processes of both sites, and whose turn it is.
use std::cell::RefCell;
use std::fmt::{Display, Write as _};
use std::net::SocketAddr;
use std::ops::Range;
use std::rc::Rc;

use ordain_client::Connector;
use ordain_recovery::standby::{Event, Folder as _, Occasion, Stop};
use ordain_types::NodeId;
use ordain_wire::command::BacklogState;
use ordain_wire::data::cursor::CursorId;

use super::check::Promises;
use super::coverage::{Coverage, Tried};
use super::disk::Disk;
use super::follower::{self, Mailbox};
use super::plan::Plan;
use super::users::{self, Change, Seen};
use crate::Schedule;
use crate::check::{Broken, hold};
use crate::cluster::{Cluster, MS, Process, Step, Transit};
use crate::world::datagrams::Endpoint;

/// The longest wait for anything.
const LIVENESS_NS: u64 = 10_000 * MS;
/// How many times too fast users' clocks run, so that a schedule does not spend its steps waiting for their timeouts.
const SPEED: u64 = 8;
/// The hosts of the second site come first: the follower, its two threads, and a reader.
pub(super) const FOLLOWER: usize = 0;
pub(super) const TASKS: Range<usize> = 1..3;
pub(super) const READER: usize = 3;
const FIRST_SITE: usize = 4;

pub(super) struct World {
    pub(super) plan: Plan,
    pub(super) rng: fastrand::Rng,
    pub(super) cluster: Cluster,
    pub(super) coverage: Coverage,
    pub(super) promises: Promises,
    pub(super) processes: Vec<Process<Result<(), Stop>>>,
    pub(super) seen: Rc<Seen>,
    pub(super) disk: Disk,
    pub(super) mailbox: Rc<RefCell<Mailbox>>,
    /// The `--size` of the next follower.
    pub(super) size: u64,
    /// Why the follower has ended, until somebody has dealt with that.
    pub(super) stop: Option<Stop>,
    /// Each backup stalls as soon as it has begun its draft.
    pub(super) stalls_backups: bool,
    /// How many transactions had been ordered when each thread's task began.
    task_starts: [usize; TASKS.end],
    /// What has happened at the second site, for the report of a violation.
    diary: Vec<(u64, String)>,
}

fn is_of_second_site(datagram: &Transit) -> bool {
    [datagram.from, datagram.to].into_iter().any(|end| matches!(end, Endpoint::User(user, _) if user < FIRST_SITE))
}

impl World {
    pub(super) fn new(schedule: &Schedule, plan: Plan, mut rng: fastrand::Rng) -> Self {
        Self {
            cluster: plan.cluster(schedule, rng.fork()),
            coverage: Coverage::default(),
            promises: Promises::default(),
            processes: (0..FIRST_SITE).map(|user| Process::new(user, rng.u64(..), SPEED)).collect(),
            seen: Rc::default(),
            disk: Disk::default(),
            mailbox: Rc::default(),
            size: plan.size,
            stop: None,
            stalls_backups: false,
            task_starts: Default::default(),
            diary: Vec::new(),
            plan,
            rng,
        }
    }

    pub(super) fn note(&mut self, what: impl Display) {
        self.diary.push((self.cluster.now, what.to_string()));
    }

    /// The plan, the last events and the directory.
    pub(super) fn describe(&self) -> String {
        let mut text = format!("\n{:?}", self.plan);
        for (at, what) in &self.diary[self.diary.len().saturating_sub(30)..] {
            _ = write!(text, "\n{:>6} ms  {what}", at / MS);
        }
        let names = ordain_archive::Files::list(&mut self.disk.files.clone()).unwrap_or_default();
        let files: Vec<_> = names.iter().map(|name| (name.first, name.last)).collect();
        let others = self.disk.folder.list().unwrap_or_default();
        _ = write!(text, "\n{} are ordered; the directory has {others:?} and {files:?}", self.cluster.order.len());
        text
    }

    pub(super) fn addresses(&self) -> Vec<SocketAddr> {
        self.cluster.connector("local").cluster().servers.clone()
    }

    /// The follower's cursor, at the server that has come furthest.
    pub(super) fn cursor(&self) -> Option<BacklogState> {
        self.cluster.ledger()?.backlog(follower::cursor())
    }

    pub(super) fn is_following(&self) -> bool {
        self.processes[FOLLOWER].is_running()
    }

    pub(super) fn start_follower(&mut self) {
        self.note("the follower starts");
        self.stop = None;
        let settings = follower::settings(&self.plan, self.size);
        let connector = self.cluster.connector("local");
        let disk = self.disk.clone();
        let mailbox = Rc::clone(&self.mailbox);
        self.processes[FOLLOWER].start(move |_| follower::run(settings, &connector, &disk, &mailbox));
    }

    /// Ends the follower's process with all its threads. The disk keeps all that they have written.
    pub(super) fn kill_follower(&mut self) {
        // The programs still run to their ends, and must change nothing on the way.
        self.disk.fail_after(Some(0));
        for process in &mut self.processes[..TASKS.end] {
            process.kill();
        }
        self.disk.fail_after(None);
        self.mailbox.take();
    }

    /// Starts a program at the first site.
    pub(super) fn add_program(&mut self, principal: &str, program: impl FnOnce(&Connector) + 'static) {
        let idle = (FIRST_SITE..self.processes.len()).find(|user| !self.processes[*user].is_running());
        let user = idle.unwrap_or(self.processes.len());
        if idle.is_none() {
            self.processes.push(Process::new(user, self.rng.u64(..), SPEED));
        }
        let connector = self.cluster.connector(principal);
        self.processes[user].start(move |_| {
            program(&connector);
            Ok(())
        });
    }

    pub(super) fn add_sender(&mut self, count: u32) {
        let plan = self.plan;
        let rng = self.rng.fork();
        let seen = Rc::clone(&self.seen);
        self.add_program("shop", move |connector| users::send(connector, &plan, count, rng, &seen));
    }

    pub(super) fn change_cursor(&mut self, cursor: CursorId, change: Change) {
        self.note(format_args!("{cursor}: {change:?}"));
        self.add_program("local", move |connector| users::change(connector, cursor, change));
    }

    pub(super) fn start_reader(&mut self, participant: Option<NodeId>) {
        let connector = self.cluster.connector("local");
        let seen = Rc::clone(&self.seen);
        self.processes[READER].start(move |_| {
            users::read_behind(connector, participant, &seen);
            Ok(())
        });
    }

    pub(super) fn is_first_site_idle(&self) -> bool {
        !self.processes[FIRST_SITE..].iter().any(Process::is_running)
    }

    pub(super) fn kill_first_site_programs(&mut self) {
        for process in &mut self.processes[FIRST_SITE..] {
            process.kill();
        }
    }

    pub(super) fn split_sites(&mut self) {
        self.note("the sites are split");
        self.cluster.is_lost = Box::new(is_of_second_site);
    }

    pub(super) fn join_sites(&mut self) {
        self.note("the sites are joined");
        self.cluster.is_lost = Box::new(|_| false);
        self.cluster.lost.clear();
    }

    pub(super) fn run_for(&mut self, span_ns: u64) -> Result<(), Broken> {
        let until = self.cluster.now + span_ns;
        while self.cluster.now < until {
            let next = self.processes.iter().map(|process| process.wake_at).fold(until, u64::min);
            for datagram in self.cluster.advance(next)? {
                if let Endpoint::User(user, port) = datagram.to {
                    self.processes[user].receive(self.cluster.now, port, &datagram);
                }
            }
            for user in 0..self.processes.len() {
                if self.processes[user].is_running() && self.processes[user].wake_at <= self.cluster.now {
                    self.step(user)?;
                }
            }
        }
        self.check_if_due()
    }

    pub(super) fn run_until(&mut self, what: &str, holds: impl Fn(&Self) -> bool) -> Result<(), Broken> {
        self.work_until(what, |world| Ok(holds(world)))
    }

    /// The same for a condition that acts, or checks.
    pub(super) fn work_until(
        &mut self,
        what: &str,
        mut holds: impl FnMut(&mut Self) -> Result<bool, Broken>,
    ) -> Result<(), Broken> {
        let until = self.cluster.now + LIVENESS_NS;
        while !holds(self)? {
            hold!((self.cluster.now < until), "stuck", "waited for {what}");
            self.run_for(2 * MS)?;
        }
        Ok(())
    }

    fn step(&mut self, user: usize) -> Result<(), Broken> {
        let had_draft = self.stalls_backups && self.disk.folder.has_draft();
        let step = self.processes[user].step(&mut self.cluster);
        if TASKS.contains(&user) {
            if matches!(step, Step::Returned(_)) {
                self.promises.on_task(self.task_starts[user]);
            } else if self.stalls_backups && !had_draft && self.disk.folder.has_draft() {
                self.processes[user].pause(u64::MAX);
            }
        }
        if user != FOLLOWER {
            return Ok(());
        }
        let events = std::mem::take(&mut self.mailbox.borrow_mut().events);
        for event in events {
            self.on_event(&event)?;
        }
        if let Step::Returned(result) = step {
            self.note(result.as_ref().map_or_else(ToString::to_string, |()| "the follower has stopped".to_owned()));
            self.kill_follower();
            self.stop = result.err();
        }
        let tasks = std::mem::take(&mut self.mailbox.borrow_mut().tasks);
        for task in tasks {
            let thread = TASKS.into_iter().find(|user| !self.processes[*user].is_running());
            let thread = thread.expect("a follower has one backup and one inquiry in flight at most");
            self.task_starts[thread] = self.cluster.order.len();
            self.processes[thread].start(move |_| {
                task();
                Ok(())
            });
        }
        Ok(())
    }

    fn on_event(&mut self, event: &Event) -> Result<(), Broken> {
        self.note(event);
        match event {
            Event::BackedUp { occasion: Occasion::Gap, .. } => self.coverage.count(Tried::BackupAfterGap),
            Event::BackedUp { occasion: Occasion::Successor, .. } => self.coverage.count(Tried::BackupOfSuccessor),
            Event::BackedUp { occasion: Occasion::Cursors, .. } => self.coverage.count(Tried::BackupForCursors),
            Event::BackedUp { occasion: Occasion::Space, .. } => self.coverage.count(Tried::BackupForSpace),
            Event::CursorLost(_) => self.coverage.count(Tried::CursorDropped),
            Event::Lag { reach: Some(reach), lag } => self.promises.on_report(*reach, lag.as_ref().ok().copied())?,
            _ => {}
        }
        Ok(())
    }
}
