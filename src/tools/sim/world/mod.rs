//! One schedule: servers, network, clients, faults, and the heap of future events.
//!
//! **Invariants**: simultaneous events run in the order they were created; all random values come from one generator.
//! **Limits**: [`STEPS_MAX`], which a replica that never idles would exceed; [`FAULTS_END_NS`]; [`LIVENESS_NS`]. **Not
//! here**: the checks (`check`).
//!
//! **What adds to the time after the faults**: distances (`distances`), slow disks (`slow_disks`), a wait for a session
//! to expire (`faults::marathon`), and the timers of backlogs and archives (`archives::timers`). Beside a broken
//! minority, so do `journal.patience`, a slow server that is not yet set aside, and a late retry's wait for a broken
//! archive (`faults::lasting`). A flapping server's back-off adds only to the time for its return (`faults::backoffs`).
//! A journal's disk that writes less than the clients send counts as a fault, and ends with the others. A script checks
//! what holds while it lasts (S274).
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::rc::Rc;

use ordain_flow as flow;
use ordain_keys::keyring::Keyring;
use ordain_protocol::failure_detector::timeout;
use ordain_protocol::ledger::Limits;
use ordain_protocol::replica::{Insurance, Redundancy, Settings};
use ordain_types::{Instance, PARTICIPANTS_MAX, ServerId, Span};
use ordain_wire::PAYLOAD_MIN;
use ordain_wire::auth::ClusterKey;
use ordain_wire::encryption::Cipher;
use ordain_wire::peer::Terms;

use self::archives::{ArchiveEvent, Archives};
use self::conditions::Conditions;
use self::data::DataUse;
use self::datagrams::{BlackHoles, Datagram};
use self::disks::{DiskEvent, Disks};
use self::distances::Distances;
use self::faults::backoffs::{self, Backoffs};
use self::faults::lasting::Lasting;
use self::faults::swarm::Swarm;
use self::production::Production;
use self::replays::Replays;
use self::rights::Rights;
use self::servers::Server;
use self::slow_disks::SlowDisks;
use self::users::Users;
use super::check::{Broken, Checks};
use super::clock::{Clock, Resolution};
use super::net::Network;
use super::outbox::StepOutput;
use super::workload::Workload;
use super::{Faults, Mode, Schedule, Tally};

pub(crate) mod archives;
mod bursts;
mod conditions;
mod crashes;
mod data;
pub(crate) mod datagrams;
pub(crate) mod disasters;
mod disks;
mod distances;
pub(crate) mod faults;
mod memory;
pub(crate) mod production;
mod replays;
pub(crate) mod rights;
mod servers;
mod slow;
mod slow_disks;
mod storms;
mod stuck;
mod ticks;
mod users;

/// Faults stop no later than this, unless the servers are far apart (`distances`).
pub const FAULTS_END_NS: u64 = 2_000_000_000;
/// After the faults stop, every request must be answered within this time. All servers must be back within it too,
/// counted from the last step of a rolling restart if that is later. Distances add to it.
pub const LIVENESS_NS: u64 = 3_000_000_000;
/// The most that distances, slow disks, archives and back-offs add.
pub(super) const LIVENESS_MORE_NS: u64 = distances::LIVENESS_MORE_NS
    + slow_disks::LIVENESS_MORE_NS
    + archives::LIVENESS_MORE_NS
    + backoffs::LIVENESS_MORE_NS;
/// The failure timeouts to draw from. The shortest D (listed twice) is below many datagrams' delay, so all servers
/// are suspected and many lead changes at once.
const FAILURE_TIMEOUTS: [Insurance; 8] = [
    Insurance::Fixed(Span::micros(300)),
    Insurance::Fixed(Span::micros(300)),
    Insurance::Fixed(Span::millis(2)),
    Insurance::Fixed(Span::millis(10)),
    Insurance::Fixed(Span::millis(50)),
    Insurance::Measured,
    Insurance::Measured,
    Insurance::Measured,
];
/// The failure timeouts for deadline mode. D is more often short, and rarely measured, because a schedule ends before
/// a link has enough samples.
const DEADLINES: [Insurance; 8] = [
    Insurance::Fixed(Span::micros(300)),
    Insurance::Fixed(Span::micros(300)),
    Insurance::Fixed(Span::millis(1)),
    Insurance::Fixed(Span::millis(1)),
    Insurance::Fixed(Span::millis(2)),
    Insurance::Fixed(Span::millis(2)),
    Insurance::Fixed(Span::millis(10)),
    Insurance::Measured,
];
/// The least fixed D once the faults are over.
const CALM: Span = Span::millis(10);
/// How long a schedule continues after restarts. Sometimes that is long enough for bootstrap votes to expire.
const AFTER_RESTARTS_NS: [u64; 4] = [300_000_000, 300_000_000, 300_000_000, 7_000_000_000];
/// More steps than any schedule needs.
pub const STEPS_MAX: u64 = 1_000_000;

#[derive(Clone, Debug)]
enum Event {
    Arrive {
        server: usize,
        datagram: Datagram,
    },
    Wake {
        server: usize,
    },
    /// A server's datagram reaches a user's port.
    Reply {
        server: usize,
        user: usize,
        port: u16,
        bytes: Rc<[u8]>,
    },
    /// A user's program goes on.
    User(usize),
    Fault,
    Restart {
        server: usize,
    },
    /// A broken minority does something more.
    Lasting,
    Storm(storms::StormStep),
    Slow(slow::Slowdown),
    Disk(DiskEvent),
    Archive(ArchiveEvent),
    /// An operator replaces a host.
    Operate,
    Rights,
    /// An operator changes settings.
    Change,
    /// Recorded datagrams are sent again.
    Replay,
}

#[derive(Debug)]
struct Scheduled {
    at: u64,
    /// Events of the same time happen in the order in which they were enqueued.
    serial: u64,
    what: Event,
}

impl PartialEq for Scheduled {
    fn eq(&self, other: &Self) -> bool {
        (self.at, self.serial) == (other.at, other.serial)
    }
}
impl Eq for Scheduled {}
impl PartialOrd for Scheduled {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}
impl Ord for Scheduled {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.at, self.serial).cmp(&(other.at, other.serial))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Progress {
    GoesOn,
    Over,
}

/// A running schedule.
#[derive(Debug)]
pub struct World {
    schedule: Schedule,
    rng: fastrand::Rng,
    now: u64,
    events_enqueued: u64,
    heap: BinaryHeap<Reverse<Scheduled>>,
    network: Network,
    servers: Vec<Server>,
    settings: Settings,
    workload: Workload,
    checks: Checks,
    tally: Tally,
    output: StepOutput,
    keyring: Keyring,
    /// To read what servers send each other.
    cipher: Cipher,
    users: Users,
    rights: Option<Rights>,
    /// Whether R-FRESH runs.
    checks_replays: bool,
    healed_at: Option<u64>,
    /// When the operator took the last step of a rolling restart or replacement, which outlasts the other faults.
    rolled_at: u64,
    /// When a server last refused a request for lack of room for its session.
    sessions_full_at: Option<u64>,
    /// The server that is paused repeatedly.
    flapping: Option<usize>,
    /// With restarts: when the schedule ends, answered or not.
    ends_at: u64,
    instances: u32,
    conditions: Conditions,
    distances: Distances,
    swarm: Swarm,
    lasting: Option<Lasting>,
    backoffs: Backoffs,
    holes: BlackHoles,
    replays: Option<Replays>,
    /// The generator of a stormy schedule.
    storm: Option<fastrand::Rng>,
    slowdowns: Option<slow::Slowdowns>,
    slow_disks: Option<SlowDisks>,
    disks: Option<Disks>,
    data: Option<DataUse>,
    archives: Option<Archives>,
    timers: archives::Timers,
    production: Option<Production>,
    ticks_after_steps: Option<u64>,
    splits: Option<bursts::Splits>,
    has_bursts: bool,
}

impl World {
    /// Draws everything a schedule begins with.
    #[must_use]
    pub fn new(asked: &Schedule) -> Self {
        Self::draw(asked, data::is_drawn(asked))
    }

    /// Like [`Self::new`], but the caller says whether requests should carry data.
    ///
    /// Each part adapts the settings and the workload that the earlier ones have left, and several share `rng`. So
    /// another order of the draws would give every seed another schedule.
    pub(super) fn draw(asked: &Schedule, wants_data: bool) -> Self {
        // `Faults::Far` is `Faults::All` over long distances. Only the distances and the disks tell the two apart.
        let is_far = asked.faults == Faults::Far;
        let faults = if is_far { Faults::All } else { asked.faults };
        let schedule = &Schedule { faults, ..*asked };
        let mut rng = fastrand::Rng::with_seed(schedule.seed);
        let holes = BlackHoles::draw(schedule);
        let mut settings = draw_settings(&mut rng, schedule);
        let mut network = Network::draw(&mut rng, schedule.faults);
        let mut workload = Workload::draw(&mut rng, schedule.faults);
        let production = Production::draw(schedule, &mut settings, &mut workload);
        if production.is_some() {
            network.draw_bandwidths(schedule.seed);
        }
        let storm = storms::draw(schedule, &mut settings, &mut workload);
        let slowdowns = slow::Slowdowns::draw(schedule, &mut workload);
        let conditions = Conditions::draw(schedule, &mut settings);
        let distances = Distances::draw(asked, &mut network, &mut settings, &mut workload);

        let data = wants_data.then(|| DataUse::draw(schedule, &mut settings, &mut workload));

        let mut server_settings = Vec::new();
        for me in (0..schedule.servers).filter_map(ServerId::from_index) {
            let seed = rng.u64(..);
            server_settings.push(Settings {
                me,
                seed,
                table_seed: seed,
                frames: storms::frames(&settings, storm.is_some(), seed),
                ..settings.clone()
            });
        }

        let keyring = Keyring::new(ClusterKey::PUBLIC);
        let mut world = Self {
            schedule: *schedule,
            now: 0,
            events_enqueued: 0,
            heap: BinaryHeap::new(),
            swarm: Swarm::draw(schedule, &mut network),
            lasting: None,
            backoffs: Backoffs::default(),
            network,
            servers: Vec::new(),
            checks: Checks::new(settings.limits),
            settings,
            workload,
            tally: Tally { schedules: 1, ..Tally::default() },
            output: StepOutput::default(),
            users: Users::new(&keyring),
            cipher: Cipher::of_peers(keyring.current()),
            keyring,
            rights: None,
            checks_replays: rng.bool(),
            healed_at: None,
            rolled_at: 0,
            sessions_full_at: None,
            ends_at: u64::MAX,
            instances: 0,
            disks: Disks::draw(schedule, is_far),
            conditions,
            distances,
            holes,
            replays: Replays::draw(schedule),
            storm,
            slowdowns,
            slow_disks: None,
            data,
            archives: None,
            timers: archives::Timers::default(),
            production,
            ticks_after_steps: ticks::draw(asked),
            has_bursts: false,
            splits: None,
            flapping: None,
            rng,
        };
        world.begin(server_settings);
        world
    }

    /// Whether it takes many steps for few faults.
    #[cfg(test)]
    pub(super) fn is_slow(&self) -> bool {
        self.slow_disks.is_some() || self.distances.are_drawn() || self.is_marathon()
    }

    #[cfg(test)]
    pub(super) fn synchronizes_clocks(&self) -> bool {
        self.servers[0].clock.set(&mut Default::default(), 0).is_none()
    }

    /// Whether servers fall far behind, while the others take long to deliver.
    #[cfg(test)]
    pub(super) fn lags_under_load(&self) -> bool {
        self.storm.is_some() && self.conditions.is_loaded() && (1..=3).contains(&self.conditions.slice())
    }

    /// Whether D is so short that many servers lead changes at once.
    #[cfg(test)]
    pub(super) fn has_rival_ballots(&self) -> bool {
        matches!(self.settings.insurance, Insurance::Fixed(d) if d < Span::millis(1))
    }

    /// Simulated time.
    #[must_use]
    pub fn now(&self) -> u64 {
        self.now
    }

    /// Draws the remaining conditions, and starts the servers with these settings, the users and the faults.
    fn begin(&mut self, mut servers: Vec<Settings>) {
        self.checks_replays |= self.replays.is_some();
        if self.disks.is_some() {
            self.slow_disks = SlowDisks::draw(&self.schedule);
        }
        // Where rights change, senders have a timeout, which the servers must be able to meet.
        if self.slow_disks.is_none() && !self.distances.are_drawn() {
            self.rights = Rights::draw(&self.schedule);
        }
        let resolution =
            if self.is_production() { Resolution::draw_exact(&mut self.rng) } else { Resolution::draw(&mut self.rng) };
        self.has_bursts = bursts::are_drawn(self.schedule.seed, resolution.has_ties() && self.disks.is_some());
        self.draw_marathon(&mut servers, resolution);
        self.draw_bursts();
        self.draw_origin();
        self.draw_archives(resolution);
        for settings in servers {
            let clock = Clock::draw(&mut self.rng, resolution);
            let server = self.new_process(settings, clock);
            self.servers.push(server);
        }
        self.begin_senders();
        self.enqueue(0, Event::Rights);
        self.tally.overloads = u64::from(self.conditions.is_loaded());
        self.tally.distances = u64::from(self.distances.are_drawn());
        if self.schedule.faults.come_back() && self.rng.u32(0..4) == 0 && self.storm.is_none() {
            self.flapping = Some(self.rng.usize(0..self.servers.len()));
        }
        self.begin_data();
        self.begin_production();
        // Only now are all requests and their times known.
        self.hand_out(0);
        for server in 0..self.servers.len() {
            let at = self.rng.u64(0..2_000_000);
            self.wake(server, at);
        }
        self.begin_faults();
    }

    /// Plans the first event of each kind of fault that the schedule has. Each event plans the next of its kind.
    fn begin_faults(&mut self) {
        if self.schedule.faults != Faults::None {
            let at = self.rng.u64(0..4_000_000);
            self.enqueue(at, Event::Fault);
        }
        if self.disks.is_some() {
            self.tally.with_slow_disks = self.slow_disks.is_some().into();
            self.tally.with_disks = 1;
            for server in 0..self.servers.len() {
                self.open_journal(server).expect("the disks are empty");
            }
            // Disk faults are few, and most are skipped while no instance has formed, which takes some round trips.
            self.enqueue(4_000_000 + self.distances.trips(6), Event::Disk(DiskEvent::Fault));
        }
        if self.replays.is_some() {
            self.enqueue(0, Event::Replay);
        }
        if self.storm.is_some() {
            self.enqueue(5_000_000, Event::Storm(storms::StormStep::Begin));
        }
        if self.slowdowns.is_some() {
            self.set_slow_policies();
            self.enqueue(3_000_000, Event::Slow(slow::Slowdown::Begin));
        }
        if self.conditions.edits_settings() {
            self.enqueue(10_000_000, Event::Change);
        }
        let restarts_until = [2_000_000, 100_000_000, 5_500_000_000][self.rng.usize(0..3)];
        self.ends_at = restarts_until + AFTER_RESTARTS_NS[self.rng.usize(0..4)];
        for _ in 0..self.schedule.restarts {
            let server = self.rng.usize(0..self.servers.len());
            let at = self.rng.u64(0..restarts_until);
            self.enqueue(at, Event::Restart { server });
        }
    }

    fn enqueue(&mut self, at: u64, what: Event) {
        self.events_enqueued += 1;
        self.heap.push(Reverse(Scheduled { at, serial: self.events_enqueued, what }));
    }

    fn wake(&mut self, server: usize, at: u64) {
        let at = at.max(self.servers[server].paused_until).max(self.now);
        self.servers[server].wake_at = at;
        self.enqueue(at, Event::Wake { server });
    }

    /// Plays until every request is answered and all servers have caught up, or until an invariant is violated.
    ///
    /// # Errors
    /// The invariant that does not hold.
    pub fn play(&mut self) -> Result<Tally, Broken> {
        while self.take_stock()? == Progress::GoesOn {
            let Some(Reverse(next)) = self.heap.pop() else {
                return Err(self.stuck("nothing is left to happen"));
            };
            self.now = next.at;
            self.handle(next.what)?;
        }
        for server in 0..self.servers.len() {
            // Those of a dead process were added when it ended.
            if !self.servers[server].dead {
                self.add_counters(server);
            }
        }
        self.tally.entries = self.checks.model.last() - self.checks.model.origin;
        self.tally.epochs = self.checks.epochs();
        self.tally.add(&self.checks.runs());
        self.tally.long_data_cut = self.checks.cuts_amid_pieces();
        self.tally.add(&self.checks.model.tally);
        self.tally.recovery_ns = self.healed_at.map_or(0, |at| self.now - at);
        self.tally.instances = u64::from(self.checks.instances);
        self.tally.provisional = self.checks.given.len() as u64;
        Ok(self.tally)
    }

    /// Looks at the schedule between two events, and ends the faults when all requests are due.
    fn take_stock(&mut self) -> Result<Progress, Broken> {
        if self.schedule.restarts > 0 {
            // Such a schedule may have lost its order, so nothing has to be answered.
            let is_over = self.now >= self.ends_at || (self.workload.open == 0 && self.checks.is_level());
            return Ok(if is_over { Progress::Over } else { Progress::GoesOn });
        }
        if self.lasting.is_some() {
            // `prolong_faults` watches the time meanwhile.
            return Ok(Progress::GoesOn);
        }
        if self.is_at_rest() {
            self.check_archives()?;
            return Ok(Progress::Over);
        }
        let are_all_due = self.workload.unsent == 0 && self.now >= self.workload.last_due;
        if let Some(healed_at) = self.healed_at {
            self.check_liveness(healed_at)?;
        } else if are_all_due || self.now >= self.distances.faults_end() {
            self.heal();
            self.draw_lasting_faults();
        }
        Ok(Progress::GoesOn)
    }

    /// Whether all is answered, and no server, user or operator has anything left to do.
    fn is_at_rest(&self) -> bool {
        let all_back = || !self.schedule.faults.come_back() || (self.all_back() && !self.is_any_aside());
        self.workload.open == 0
            && self.checks.is_level()
            && all_back()
            && self.is_settled()
            && self.is_data_settled()
            && self.are_archives_filled()
            && self.are_hosts_replaced()
    }

    /// By when all must be done that is waited for from `since` on.
    fn deadline(&self, since: u64) -> u64 {
        let more_ns = self.time_for_slow_disks() + self.time_for_backlogs(since) + self.time_for_evictions(since);
        since + self.distances.liveness() + more_ns
    }

    /// Checks that a schedule whose faults have ended has time and steps left.
    fn check_liveness(&self, healed_at: u64) -> Result<(), Broken> {
        // Requests must be answered during a rolling restart. Only its end lets the servers come to rest.
        let deadline = if self.workload.open == 0 {
            let since = healed_at.max(self.rolled_at);
            self.deadline(since) + self.backoffs.time_after(since)
        } else {
            self.deadline(healed_at)
        };
        if self.now > deadline {
            return Err(self.stuck("faults have ceased"));
        }
        if self.tally.steps > STEPS_MAX + self.steps_for_slow_disks() {
            return Err(self.stuck("too many steps"));
        }
        Ok(())
    }

    /// Every server is a member again.
    fn all_back(&self) -> bool {
        (0..self.servers.len()).all(|server| self.is_back(server))
    }

    fn is_back(&self, server: usize) -> bool {
        let replica = &self.servers[server].replica;
        if self.servers[server].dead || replica.is_draining() {
            return false;
        }
        if self.servers.len() == 1 { replica.is_member() } else { replica.is_safe_to_stop() }
    }

    fn heal(&mut self) {
        self.crash_beside_slow_disks();
        self.healed_at = Some(self.now);
        self.network.heal();
        self.conditions.end();
        self.heal_disks();
        self.heal_archives();
        self.heal_users();
        self.set_slow_policies();
        self.holes.heal();
        // A fixed D that is too short for the delays is also a fault, so raise it.
        if let Insurance::Fixed(bound) = self.settings.insurance {
            self.settings.insurance = Insurance::Fixed(bound.max(Span::new(CALM.get() + self.distances.trips(4))));
            for server in &mut self.servers {
                server.replica.set_insurance(self.settings.insurance);
            }
        }
        for server in 0..self.servers.len() {
            if self.servers[server].paused_until > self.now {
                self.servers[server].paused_until = self.now;
                self.wake(server, self.now);
            }
        }
    }

    fn handle(&mut self, event: Event) -> Result<(), Broken> {
        match event {
            Event::Arrive { server, .. } | Event::Wake { server } if self.servers[server].dead => {}
            Event::Arrive { server, datagram } => self.arrive(server, datagram),
            Event::Wake { server } => {
                if self.servers[server].wake_at == self.now {
                    self.set_origin(server);
                    self.step(server)?;
                }
            }
            Event::Reply { server, user, port, bytes } => self.reach_user(server, user, port, bytes),
            Event::User(user) => self.step_user(user)?,
            Event::Fault => self.fault(),
            Event::Restart { server } if self.stays_away(server) => self.enqueue(self.now + 50_000_000, event),
            Event::Restart { server } => self.restart(server)?,
            Event::Disk(event) => self.on_disk_event(event)?,
            Event::Archive(event) => self.on_archive_event(event)?,
            Event::Operate => self.operate()?,
            Event::Rights => self.change_rights(),
            Event::Lasting => self.prolong_faults()?,
            Event::Storm(step) => self.advance_storm(step),
            Event::Slow(event) => self.slow_down(event),
            Event::Replay => self.replay(),
            Event::Change => self.change_settings(),
        }
        Ok(())
    }
}

fn draw_failure_timeout(rng: &mut fastrand::Rng, schedule: &Schedule) -> Insurance {
    if schedule.mode == Mode::Deadline {
        return DEADLINES[rng.usize(0..DEADLINES.len())];
    }
    let choices = match schedule.faults {
        Faults::None | Faults::Loss => return Insurance::Off,
        // This leaves out the first two, which are so short that live servers are suspected all the time.
        Faults::Crash => 2..FAILURE_TIMEOUTS.len(),
        Faults::All | Faults::Long | Faults::Far | Faults::Production => 0..FAILURE_TIMEOUTS.len(),
    };
    FAILURE_TIMEOUTS[rng.usize(choices)]
}

fn draw_frames_per_stream(rng: &mut fastrand::Rng, schedule: &Schedule) -> usize {
    match schedule.faults {
        Faults::Long => [4, 10, 40][rng.usize(0..3)],
        Faults::None | Faults::Loss if schedule.mode == Mode::Quorum => [3, 8, 40][rng.usize(0..3)],
        _ => 80,
    }
}

/// Draws the servers' settings. Tables are small, so that they fill up and a schedule is cheap.
pub(crate) fn draw_settings(rng: &mut fastrand::Rng, schedule: &Schedule) -> Settings {
    // With the production setting, most transactions fill a datagram, and a shorter one would need fragments for each.
    let is_default = schedule.faults == Faults::Production && rng.u32(0..4) > 0;
    let payload = if is_default { 1_472 } else { [PAYLOAD_MIN, 640, 1_472][rng.usize(0..3)] };
    let body_max = ordain_wire::body_max(payload);
    let limits = Limits {
        retain_entries: [8, 64, 256][rng.usize(0..3)],
        retain_parts: if schedule.seed.is_multiple_of(3) { PARTICIPANTS_MAX } else { 4_096 },
        sessions: 256,
        sessions_per_key: 64,
        session_ttl: Span::secs(3_600),
        participants: [10, 64, 64, 64][rng.usize(0..4)],
    };
    let servers = schedule.servers;
    let terms = Terms { servers: u8::try_from(servers).unwrap_or(0), ..Terms::default() };
    Settings {
        me: ServerId::default(),
        servers,
        seed: 0,
        table_seed: 0,
        body_max,
        beat: [Span::millis(10), Span::millis(2)][rng.usize(0..2)],
        delays: timeout::Limits {
            omega: [Span::micros(100), Span::micros(20), Span::millis(1)][rng.usize(0..3)],
            floor: Span::millis(1),
            ceil: Span::millis(50),
            ..timeout::Limits::DEFAULT
        },
        ack_delay: [Span::micros(20), Span::micros(0), Span::micros(200)][rng.usize(0..3)],
        redundancy: if schedule.seed.is_multiple_of(8) { Redundancy::Always } else { Redundancy::Missing },
        insurance: draw_failure_timeout(rng, schedule),
        provisional_max: if schedule.mode == Mode::Deadline { [4, 64][rng.usize(0..2)] } else { 0 },
        eps: Span::default(),
        max_ahead: Span::millis(2),
        min_gap: Span::millis(50),
        inflight: [4, 64][rng.usize(0..2)],
        frames: 2 * servers * body_max * draw_frames_per_stream(rng, schedule),
        limits,
        flow: flow::Settings::default(),
        terms,
        differ: Default::default(),
        id_share: Default::default(),
        participant_ttl: None,
        remembered: Instance::NONE,
        mutation: schedule.mutation,
    }
}
