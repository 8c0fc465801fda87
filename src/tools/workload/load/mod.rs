//! An open-loop load generator: requests start when they are due, whether or not earlier ones have finished.
//!
//! It uses one thread, one ring, and one socket for each server. A [`Generator`] opens its sessions once and then runs
//! phases. A phase is a warm-up and a measured time at one rate; then it waits for the requests still in flight.
//!
//! | file | job |
//! |---|---|
//! | `schedule` | start times and participants, from a seed |
//! | `submit` | hands the transactions that are due to the client |
//! | `data` | the id and the data of each transaction |
//! | [`workload`] | what may follow the order: subscribers, or calls |
//! | `tracker`, `pending` | follow each transaction of a workload to its end |
//! | `built_in` | the participants that a load plays itself, on a second thread |
//! | `recorder`, `samples` | record each request of a phase |
//! | [`report`], `timeline` | counts and latencies of a run; its rates and failovers over time |
//! | `interval_log`, `outages` | the rows of the load's own interval log, and its events |
//! | `breakdown` | where the latency goes |
//! | `conditions`, `hiccups` | which servers took part, and when this host paused |
//! | `error` | why a load cannot run |
//! | `outputs` | the trace and the interval log |
//!
//! **Why open.** A closed loop waits for the servers and so hides their stalls. Here latency counts from the intended
//! start ([`report`]). A request that cannot be sent on time is sent late; one that cannot be sent within the
//! timeout is `unanswered` and `never_sent`. A request that is due while the servers accept no more is dropped and
//! counted as refused ([`HELD_BACK`]), as a program under backpressure would do.
//! **Provisional answers** (`insurance.mode = deadline`) end a user's wait, so latency is measured up to them. A
//! request is finished and traced only when its place is certain.
//! **Why parked.** The generator shares processors with what it measures; it sleeps until the next start, an answer or
//! a retry. At low rates, where a late wake-up would be most of the latency, it wakes early and spins the last stretch.
//! **Invariants.** After construction a phase allocates nothing but for progress, rows of the log, the trace's file
//! and a workload.
//! **Not here**: the search for the highest rate, printing (`cli::load`).

pub mod breakdown;
mod built_in;
pub mod conditions;
mod data;
mod error;
mod hiccups;
mod interval_log;
mod outages;
mod outputs;
mod pending;
mod recorder;
pub mod report;
mod samples;
mod schedule;
mod submit;
pub mod timeline;
mod tracker;
mod units;
pub mod workload;

use ordain_client::Connector;
use ordain_client::cluster::Cluster;
use ordain_client::names::Names;
use ordain_client::sans_io::{Choice, Config, Counters, End, Event, Machine};
use ordain_client::tx_host::Caller;
use ordain_engine::backend::{Backend, Io as _, Received, SocketId};
use ordain_engine::path::{Backends, Path};
use ordain_engine::uring::UringConfig;
use ordain_engine::waker::{Sleeper, Waker};
use ordain_os::clock;
use ordain_os::net::refusal::{LastRefusal, RefusedSend};
use ordain_os::net::{Coalesce, Socket, SocketOptions};
use ordain_os::route::Fragments;
use ordain_types::{Instance, LocalTime, NodeId, SERVERS_MAX, ServerId, Span, Timestamp};
use ordain_wire::auth::NameError;
pub use report::HELD_BACK;

use self::breakdown::sampler::{Ending, Sampler};
use self::built_in::Owner;
use self::conditions::{Conditions, Observer};
use self::data::Data;
pub use self::data::{LinesError, Payloads};
pub use self::error::LoadError;
use self::hiccups::Meter;
pub use self::outputs::Files;
use self::recorder::PhaseRecorder;
pub use self::recorder::Progress;
use self::report::{Datagrams, Report, Silent, micros};
pub use self::schedule::{Arrival, Participants, Schedule, Skew};
use self::tracker::Tracker;
use self::workload::{Workload, WorkloadError};

/// Most requests in flight at once.
pub const IN_FLIGHT_MAX: usize = 1 << 16;
/// Maximum number of datagrams that one call takes from the backend.
const RECEIVE_BATCH: usize = 64;
/// Requests started in one turn beyond those that have just ended, so that answers are not left waiting while a backlog
/// is worked off.
const SUBMIT_BATCH: usize = 1_024;
/// Up to this rate the generator spins just before each start.
const SPIN_RATE_MAX: f64 = 2_000.0;
/// How early a spinning generator wakes, to cover the timer's lateness.
const SPIN: Span = Span::micros(40);
/// From this rate on, due requests are submitted at most once every [`PACE`], so that they share a datagram and a
/// system call.
const PACE_RATE_MIN: f64 = 5_000.0;
/// See [`PACE_RATE_MIN`].
const PACE: Span = Span::micros(64);
/// Interval between progress reports.
const PROGRESS: Span = Span::millis(200);
const SOCKET_BYTES: usize = 4 << 20;

/// The settings of a load run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The cluster.
    pub cluster: Cluster,
    /// Sessions.
    pub sessions: usize,
    /// Minimum and maximum number of participants of a transaction.
    pub participants: (usize, usize),
    /// How many participants there are in all.
    pub participant_space: u32,
    /// How they are drawn.
    pub skew: Skew,
    /// History depth.
    pub depth: u8,
    /// Which server to ask first.
    pub choice: Choice,
    /// Requests in one datagram at most.
    pub per_datagram: usize,
    /// Whether datagrams to one server are coalesced on their way through the network stack.
    pub offload: Coalesce,
    /// How starts are spread.
    pub arrival: Arrival,
    /// How long to wait for a server to confirm or correct a provisional answer.
    pub confirm_wait: Span,
    /// Time after which a request counts as unanswered.
    pub timeout: Span,
    /// Seed for start times and participants; sessions and transactions are new in every run.
    pub seed: u64,
    /// A random number that makes this run's transaction ids unique.
    pub run: u64,
}

/// A period of load at one rate.
#[derive(Clone, Copy, Debug)]
pub struct Phase {
    /// Requests a second.
    pub rate: f64,
    /// Time before measuring begins.
    pub warmup: Span,
    /// The measured time.
    pub duration: Span,
}

/// The generator: its sockets, its sessions, its progress in the plan.
#[derive(Debug)]
pub struct Generator {
    plan: Plan,
    machine: Machine,
    /// It has one socket for each server.
    backend: Box<dyn Backend>,
    /// Whether the generator polls instead of sleeping.
    spins: bool,
    last_refusals: Vec<LastRefusal>,
    /// Whether [`Generator::run`] breaks the latency down, and observes the conditions.
    diagnoses: bool,
    /// Those of the last phase.
    conditions: Conditions,
    /// How many measured requests of this phase have got their place from each server.
    answered_by: [u64; SERVERS_MAX],
    participants: Participants,
    /// The participants of the next transaction. They are kept until it is submitted, so that a seed gives the same
    /// transactions however often the client is full.
    ids: Vec<NodeId>,
    data: Data,
    transactions: u64,
    phases: u64,
    names: Names,
    files: Files,
    /// Ends the backend's sleep.
    waker: Waker,
    /// Present with a workload that goes on after the order.
    tracker: Option<Box<Tracker>>,
    /// Present if that workload makes calls.
    caller: Option<Box<Caller>>,
}

/// Whether due requests are still waiting to be submitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Backlog {
    None,
    /// Some wait until an answer frees capacity.
    Blocked,
    /// Some wait for the next turn.
    More,
}

/// The counts at the start of a phase, which its report leaves out.
struct Baseline {
    counters: Counters,
    datagrams: Datagrams,
}

/// Ends the sessions, so that they do not count against the next run's.
impl Drop for Generator {
    fn drop(&mut self) {
        let Self { machine, backend, plan, .. } = self;
        while let Some(server) = machine.ends_at() {
            let socket = SocketId::new(u16::from(server.byte()));
            let address = plan.cluster.servers[server.index()];
            if backend.send(socket, address, &mut |buf| machine.fill_ends(buf)).is_err() {
                break;
            }
        }
        backend.flush();
    }
}

impl Generator {
    /// Creates the sockets, allocates memory and opens the sessions. Waits at most `timeout`.
    ///
    /// # Errors
    /// [`LoadError`], which says what failed and how to fix it.
    pub fn connect(plan: Plan, files: Files, timeout: Span, stop: &dyn Fn() -> bool) -> Result<Self, LoadError> {
        Self::connect_to(Instance::NONE, Path::Auto, plan, files, timeout, stop)
    }

    /// The same over a network path, for a caller that may know the instance.
    ///
    /// # Errors
    /// As [`Generator::connect`].
    pub fn connect_to(
        instance: Instance,
        path: Path,
        plan: Plan,
        files: Files,
        timeout: Span,
        stop: &dyn Fn() -> bool,
    ) -> Result<Self, LoadError> {
        Self::connect_with(Machine::new, instance, path, plan, files, timeout, stop)
    }

    /// The same with another kind of client, such as [`Machine::in_order`].
    ///
    /// # Errors
    /// As [`Generator::connect`].
    pub fn connect_with(
        new_machine: fn(Config) -> Result<Machine, NameError>,
        instance: Instance,
        path: Path,
        plan: Plan,
        files: Files,
        timeout: Span,
        stop: &dyn Fn() -> bool,
    ) -> Result<Self, LoadError> {
        let Cluster { servers, payload_max, .. } = &plan.cluster;
        let mut config = Self::client_config(&plan, instance);
        let options = SocketOptions {
            receive_bytes: Some(SOCKET_BYTES),
            send_bytes: Some(SOCKET_BYTES),
            coalesce: plan.offload,
            shared_port: false,
        };
        let is_own_address = true;
        let bind = |local| Socket::bind_with(local, options, Fragments::LastResort, is_own_address);
        let sockets = servers.iter().copied().map(Cluster::local_for).map(bind);
        let sockets: Vec<Socket> = sockets.collect::<Result<_, _>>()?;
        let last_refusals = sockets.iter().map(Socket::last_refusal).cloned().collect();
        // Keep to one buffer's worth, as the library does with its one socket.
        config.receive_buffer = sockets.iter().map(|socket| socket.receive_buffer().got).min().unwrap_or(SOCKET_BYTES);
        let mut machine = new_machine(config)?;
        machine.read_answer_runs();
        plan.cluster.measure_paths(&mut machine);
        let uring = UringConfig { receive_buffers: 1024, send_buffers: 256, payload_max: *payload_max };
        let mut backends = Backends::open(path, &[sockets.iter().collect()], servers.first().copied())?;
        let sleeper = Sleeper::new()?;
        let waker = sleeper.waker();
        let mut backend = backends.make(uring, sockets, sleeper)?;
        backend.start()?;
        let (least, most) = plan.participants;
        let participants = Participants::new(plan.seed, least, most, plan.participant_space, plan.skew);
        let ids = Vec::with_capacity(most);
        let mut generator = Self {
            plan,
            machine,
            backend,
            last_refusals,
            spins: false,
            diagnoses: false,
            conditions: Conditions::default(),
            answered_by: [0; SERVERS_MAX],
            participants,
            ids,
            data: Data::default(),
            transactions: 0,
            phases: 0,
            names: Names::default(),
            files,
            waker,
            tracker: None,
            caller: None,
        };
        generator.open_sessions(timeout, stop)?;
        Ok(generator)
    }

    fn client_config(plan: &Plan, instance: Instance) -> Config {
        let Cluster { servers, name, key, payload_max } = &plan.cluster;
        let (_, participants_max) = plan.participants;
        let mut config = Config::new(servers.len(), name.clone(), *key, plan.run);
        config.instance = instance;
        config.choice = plan.choice;
        config.sessions = plan.sessions;
        config.in_flight_max = IN_FLIGHT_MAX;
        config.participants_max = participants_max;
        config.payload_max = *payload_max;
        config.requests_per_datagram = plan.per_datagram;
        config.confirm_wait = plan.confirm_wait;
        config.timeout = plan.timeout;
        config
    }

    /// The client that sends the requests.
    #[must_use]
    pub const fn machine(&self) -> &Machine {
        &self.machine
    }

    /// A send that this host has refused since the last call.
    #[must_use]
    pub fn refused_send(&self) -> Option<RefusedSend> {
        self.last_refusals.iter().find_map(LastRefusal::take)
    }

    /// Follows the servers' names from now on.
    pub fn follow(&mut self, names: Names) {
        self.names = names;
    }

    /// Names participants that are reserved for tests from now on, instead of those from 1.
    pub const fn use_test_ids(&mut self) {
        self.participants.begin_at(NodeId::FIRST_TEST);
    }

    /// Polls instead of sleeping from now on, which takes a whole processor.
    pub const fn spin(&mut self) {
        self.spins = true;
    }

    /// From now on, has the servers time some requests for [`Report::breakdown`], and observes [`Self::conditions`].
    pub const fn break_down(&mut self) {
        self.diagnoses = true;
    }

    /// The conditions of the last phase.
    #[must_use]
    pub const fn conditions(&self) -> &Conditions {
        &self.conditions
    }

    /// Sends this many bytes of data with each transaction from now on, at most [`ordain_types::LONG_DATA_MAX`].
    pub fn send_data(&mut self, bytes: usize) {
        self.data = Data::new(bytes);
    }

    /// Sends these pieces of data from now on, one with each transaction, and begins again after the last.
    ///
    /// # Panics
    /// If there is none. The caller must check this.
    pub fn send_in_turn(&mut self, all: Payloads) {
        assert!(!all.is_empty(), "the data was checked");
        self.data = Data::Given(all.into());
    }

    /// Runs this workload from now on, and returns once its participants are ready. The plan and the data must have the
    /// workload's shape already. `connector` must name the plan's cluster.
    ///
    /// # Errors
    /// If the key lacks a right, the servers a feature, or the user's service a replica.
    pub fn begin(
        &mut self,
        workload: &Workload,
        connector: &Connector,
        stop: &dyn Fn() -> bool,
    ) -> Result<(), WorkloadError> {
        let plan = &self.plan;
        let (first, last) = workload.ids(&plan.cluster.name, plan.participant_space);
        match workload {
            Workload::Service(ids) => self.participants.fix(ids),
            _ => self.participants.begin_at(first),
        }
        if *workload == Workload::Sends {
            return Ok(());
        }
        let connector = connector.clone().with_instance(self.machine.instance());
        let owner = Owner { run: plan.run, data: self.data.clone(), waker: self.waker.clone() };
        let participants = tracker::prepare(workload, first..=last, &connector, owner, plan.timeout, stop);
        let participants = participants.map_err(|error| workload.explain(error))?;
        let tracker = Tracker::new(workload.clone(), participants, self.transactions, plan.timeout);
        self.caller = tracker.makes_calls().then(|| Box::new(Caller::new(plan.cluster.servers.len())));
        self.tracker = Some(Box::new(tracker));
        Ok(())
    }

    /// Whether the workload cannot go on. That ends a phase early.
    #[must_use]
    pub fn has_failed(&self) -> bool {
        self.tracker.as_ref().is_some_and(|tracker| tracker.failure.is_some())
    }

    /// Why it cannot. No further phase may follow.
    pub fn take_failure(&mut self) -> Option<WorkloadError> {
        self.tracker.as_mut()?.failure.take()
    }

    /// The requests that have not ended, including those that wait for their participants.
    fn in_flight(&self) -> usize {
        self.tracker.as_ref().map_or_else(|| self.machine.in_flight(), |tracker| tracker.in_flight())
    }

    /// The output files and their errors.
    #[must_use]
    pub const fn files(&self) -> &Files {
        &self.files
    }

    /// The output files, for recording further events of the run.
    #[must_use]
    pub const fn files_mut(&mut self) -> &mut Files {
        &mut self.files
    }

    /// A description of the I/O backend.
    #[must_use]
    pub fn engine(&self) -> String {
        self.backend.describe()
    }

    /// Datagrams sent and received since the start.
    fn datagrams(&self) -> Datagrams {
        let counters = self.backend.counters();
        Datagrams { sent: counters.sent, received: counters.received, syscalls: counters.enters }
    }

    fn baseline(&self) -> Baseline {
        Baseline { counters: self.machine.counters(), datagrams: self.datagrams() }
    }

    fn open_sessions(&mut self, timeout: Span, stop: &dyn Fn() -> bool) -> Result<(), LoadError> {
        let wanted = self.machine.sessions();
        let give_up = clock::monotonic().plus(timeout);
        let mut version = None;
        loop {
            let now = self.receive(|_, _, event| {
                if let Event::OtherVersion(server, theirs) = event {
                    version = Some((server, theirs));
                }
            });
            if let Some((server, version)) = version {
                return Err(LoadError::Version { server, version });
            }
            if self.machine.sessions_open() == wanted {
                return Ok(());
            }
            if now > give_up {
                return Err(self.why_no_sessions(timeout));
            }
            if stop() {
                return Err(LoadError::Interrupted);
            }
            self.send(now);
            self.backend.wait(Some(self.machine.deadline().min(now.plus(PROGRESS))));
        }
    }

    /// The error for sessions that are still not open after `waited`.
    fn why_no_sessions(&self, waited: Span) -> LoadError {
        let machine = &self.machine;
        let Some(verdict) = machine.no_session() else {
            if let Some(send) = self.refused_send() {
                return LoadError::SendsRefused(send);
            }
            let servers: Vec<String> = self.plan.cluster.servers.iter().map(ToString::to_string).collect();
            return LoadError::Unreachable { servers: servers.join(", "), waited };
        };
        let said = self.plan.cluster.heard(machine.open_refusals(), machine.instance_reports(), machine.instance());
        LoadError::Refused { verdict, said, open: machine.sessions_open(), wanted: machine.sessions() }
    }

    /// Runs a phase to its end, or until `stop`, and returns its report. Calls `watch` with the progress a few times a
    /// second.
    ///
    /// # Errors
    /// [`LoadError::File`] if the trace or the log cannot be opened.
    pub fn run(
        &mut self,
        phase: Phase,
        stop: &dyn Fn() -> bool,
        watch: &mut dyn FnMut(&Progress),
    ) -> Result<Report, LoadError> {
        self.phases += 1;
        let meter = if self.diagnoses { Meter::start() } else { None };
        let start = clock::monotonic();
        self.files.open(start.plus(phase.warmup))?;
        let mut recorder = PhaseRecorder::new(phase, start, std::mem::take(&mut self.files), self.data.clone());
        let seed = self.plan.seed.wrapping_add(self.phases);
        if self.diagnoses {
            let ending = self.tracker.as_ref().map_or(Ending::Answer, |tracker| tracker.ending());
            // The seed is inverted so that the sampler does not draw the same numbers as the schedule.
            recorder.sampler = Sampler::new(phase.rate, ending, !seed);
            recorder.observer = Some(Observer::new(start.plus(phase.warmup), self.plan.cluster.servers.len(), meter));
        }
        // Two cursors go through the same schedule. The requests between them are due, but not yet submitted.
        let mut due = Schedule::new(seed, self.plan.arrival, phase.rate, start);
        let mut submitted = due.clone();
        let pace = if phase.rate >= PACE_RATE_MIN { PACE } else { Span::default() };
        let mut next_progress = start;
        let mut next_turn = start;
        let before = self.baseline();
        loop {
            // The cap is taken before receiving, so that a turn may replace all requests that end in it, and start one
            // batch more.
            let in_flight_max = self.machine.in_flight() + SUBMIT_BATCH;
            let now = self.receive_and_record(&mut recorder);
            let end = recorder.end_at(stop() || self.has_failed(), now);
            while due.next() <= now && due.next() < end {
                recorder.due(due.next());
                due.advance();
            }
            let mut backlog = Backlog::None;
            if now >= next_turn {
                backlog = self.submit_due(now, in_flight_max, &due, &mut submitted, &mut recorder);
                match backlog {
                    Backlog::Blocked => recorder.sampler.on_blocked(now),
                    Backlog::More => recorder.sampler.on_unblocked(now),
                    Backlog::None => recorder.sampler.on_caught_up(),
                }
                next_turn = now.plus(pace);
            }
            self.send(now);
            recorder.observe(&self.machine, self.plan.cluster.servers.len(), now);
            recorder.rows(now);
            if now >= next_progress {
                watch(&recorder.progress(now, self.in_flight()));
                next_progress = now.plus(PROGRESS);
            }
            let is_all_submitted = submitted.next() >= due.next().min(end);
            if now >= end && is_all_submitted && self.in_flight() == 0 {
                return Ok(self.close(recorder, now, end, &before));
            }
            let next_start = match backlog {
                // Room comes with a datagram or a timer, and either ends the sleep.
                Backlog::Blocked => LocalTime::NEVER,
                Backlog::More => next_turn,
                Backlog::None if submitted.next() < end => submitted.next().max(next_turn),
                Backlog::None => LocalTime::NEVER,
            };
            self.sleep(now, next_start, end, next_progress, phase.rate);
        }
    }

    /// Keeps as many requests in flight as sessions and servers allow, for `duration`. This closed loop finds the
    /// highest rate. Its latencies count from the moment at which a request could be submitted, so they hide stalls.
    ///
    /// # Errors
    /// As [`Generator::run`].
    pub fn run_closed(&mut self, duration: Span) -> Result<Report, LoadError> {
        self.run_window(duration, usize::MAX, Span::default())
    }

    /// The same with at most `window` requests in flight, whose starts lie at least `interval` apart.
    ///
    /// # Errors
    /// As [`Generator::run`].
    pub fn run_window(&mut self, duration: Span, window: usize, interval: Span) -> Result<Report, LoadError> {
        let start = clock::monotonic();
        self.files.open(start)?;
        let phase = Phase { rate: f64::INFINITY, warmup: Span::default(), duration };
        let mut recorder = PhaseRecorder::new(phase, start, std::mem::take(&mut self.files), self.data.clone());
        let mut next_start = start;
        let before = self.baseline();
        loop {
            let now = self.receive_and_record(&mut recorder);
            let end = recorder.end_at(self.has_failed(), now);
            while (next_start..end).contains(&now) && self.in_flight() < window {
                let Ok(head) = self.submit(now, now, &mut recorder) else { break };
                // More requests may follow the head in one run. They all start with it, which an interval forbids.
                let has_interval = interval != Span::default();
                let followers_max = if has_interval { 0 } else { window.saturating_sub(self.in_flight()) };
                let followers = self.submit_behind(now, head, followers_max, || Some(now), &mut recorder);
                // The head counts too.
                for _ in 0..=followers {
                    recorder.due(now);
                }
                next_start = now.plus(interval);
            }
            self.send(now);
            recorder.rows(now);
            if now >= end && self.in_flight() == 0 {
                return Ok(self.close(recorder, now, end, &before));
            }
            let wake_at = if now < next_start { next_start } else { LocalTime::NEVER };
            self.sleep(now, wake_at, end, now.plus(PROGRESS), phase.rate);
        }
    }

    /// Ends a phase, and makes its report.
    fn close(&mut self, recorder: PhaseRecorder, now: LocalTime, end: LocalTime, before: &Baseline) -> Report {
        let counters = self.machine.counters();
        let answered_by = std::mem::take(&mut self.answered_by);
        let (files, mut report, conditions) = recorder.close(now, end, self.plan.cluster.servers.len(), answered_by);
        self.conditions = conditions;
        report.duplicates = counters.duplicates - before.counters.duplicates;
        report.retries = counters.retries - before.counters.retries;
        report.silent = Silent {
            noticed: counters.noticed - before.counters.noticed,
            notice_max_ms: micros(counters.notice_longest.get()) / 1_000.0,
        };
        report.engine = self.engine();
        report.workload = self.tracker.as_mut().map(|tracker| tracker.close_phase());
        let datagrams = self.datagrams();
        report.datagrams = Datagrams {
            sent: datagrams.sent - before.datagrams.sent,
            received: datagrams.received - before.datagrams.received,
            syscalls: datagrams.syscalls - before.datagrams.syscalls,
        };
        self.files = files;
        report
    }

    /// Sleeps until there is work, or only flushes if work is due now or very soon.
    fn sleep(&mut self, now: LocalTime, next_start: LocalTime, end: LocalTime, next_progress: LocalTime, rate: f64) {
        let mut until = next_start.min(self.machine.deadline()).min(next_progress);
        if let Some(tracker) = &self.tracker {
            until = until.min(tracker.deadline());
        }
        if let Some(caller) = &self.caller {
            until = until.min(caller.deadline());
        }
        if now < end {
            until = until.min(end);
        }
        // A timer may fire late. So at low rates the generator wakes `SPIN` before a start, and polls from then on.
        let wakes_early = rate <= SPIN_RATE_MAX;
        if self.spins || (wakes_early && next_start.since(now) <= SPIN) {
            return self.backend.flush();
        }
        if wakes_early && next_start != LocalTime::NEVER {
            until = until.min(LocalTime::new(next_start.get() - SPIN.get()));
        }
        if until <= now || self.machine.output().is_some() || self.backend.more() {
            self.backend.flush();
        } else {
            self.backend.wait(Some(until));
        }
    }

    /// Handles received datagrams and timers, tells `recorder` of the results, and returns the current time.
    ///
    /// Without a tracker, a request ends with the server's answer. There is a tracker if the workload goes on after
    /// that, until a transaction is read or a call has its result. So a `caller` exists only with a tracker.
    fn receive_and_record(&mut self, recorder: &mut PhaseRecorder) -> LocalTime {
        let Some(mut tracker) = self.tracker.take() else {
            return self.receive(
                #[inline(always)]
                |now, stamp, event| {
                    recorder.sampler.on_event(now, stamp, event);
                    recorder.on_event(now, event);
                },
            );
        };
        let now = self.receive(|now, stamp, event| {
            recorder.sampler.on_event(now, stamp, event);
            tracker.on_event(now, event, recorder);
        });
        if let Some(caller) = &mut self.caller {
            tracker.turn_calls(caller, &self.machine, now, recorder);
        }
        tracker.turn(now, recorder);
        self.tracker = Some(tracker);
        now
    }

    /// Handles received datagrams and the machine's timers. Reads the clock after each datagram has arrived, so that no
    /// answer is dated too early. `sink` also gets the kernel's timestamp of the datagram.
    fn receive(&mut self, mut sink: impl FnMut(LocalTime, Option<Timestamp>, Event<'_>)) -> LocalTime {
        let Self { machine, backend, plan, names, caller, answered_by, .. } = self;
        backend.fetch();
        let mut now = clock::monotonic();
        let mut on_datagram = |got: Received<'_>| {
            if let Some(server) = ServerId::from_index(got.socket.index())
                && plan.cluster.servers[server.index()] == got.from
            {
                now = clock::monotonic();
                names.on_reply(server);
                let mut sink = of_datagram(now, got.stamp, &mut answered_by[server.index()], &mut sink);
                match caller {
                    Some(caller) => caller.receive(machine, now, server, got.data, &mut sink),
                    None => machine.receive(now, server, got.data, &mut sink),
                }
            }
        };
        loop {
            let received = backend.receive(RECEIVE_BATCH, &mut on_datagram);
            if received != RECEIVE_BATCH {
                break;
            }
        }
        machine.tick(now, &mut |event| sink(now, None, event));
        // A load counts its failures, and goes on.
        machine.resume();
        now
    }

    fn send(&mut self, now: LocalTime) {
        let Self { machine, backend, plan, names, caller, .. } = self;
        let mut has_narrow_path = false;
        let all_sockets = u64::MAX;
        while backend.narrow_path(all_sockets).is_some() {
            has_narrow_path = true;
        }
        if has_narrow_path {
            plan.cluster.measure_paths(machine);
        }
        if machine.take_fallback() {
            for (socket, server) in (0..).map(SocketId::new).zip(&plan.cluster.servers) {
                backend.suspect_path(socket, *server);
            }
        }
        let mut send = |server: ServerId, is_alone: bool, fill: &mut dyn FnMut(&mut [u8]) -> usize| {
            let address = names.route(&mut plan.cluster, server, now);
            let socket = SocketId::new(u16::from(server.byte()));
            if is_alone { backend.send_alone(socket, address, fill) } else { backend.send(socket, address, fill) }
        };
        while let Some(server) = machine.output() {
            let sent = send(server, machine.sends_alone(server), &mut |buf| machine.fill(now, server, buf));
            if sent.is_err() {
                return;
            }
        }
        let Some(caller) = caller else { return };
        while let Some(server) = caller.output() {
            let is_alone = caller.sends_alone(now);
            let sent = send(server, is_alone, &mut |buf| caller.fill(machine, now, server, buf));
            if sent.is_err() {
                return;
            }
        }
    }
}

/// A sink for the events of one datagram. It passes each on together with `now` and `stamp`, and counts in `answered`
/// the measured requests that get their place.
///
/// Inlined, so that the parts of an event that the sink does not read are never put together.
fn of_datagram(
    now: LocalTime,
    stamp: Option<Timestamp>,
    answered: &mut u64,
    sink: &mut impl FnMut(LocalTime, Option<Timestamp>, Event<'_>),
) -> impl FnMut(Event<'_>) {
    #[inline(always)]
    move |event| {
        if let Event::Done(done) = event
            && matches!(done.end, End::Ordered(_))
        {
            *answered += u64::from(recorder::is_measured(done.user));
        }
        sink(now, stamp, event);
    }
}
