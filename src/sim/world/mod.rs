//! One schedule: servers, network, clients, faults, and the heap of future events.
//!
//! **Why like an engine.** A server handles some of its queued inputs, then has its turn, and is called again at the
//! time it asked for, as under the real engine; so batching, `more_input` and timers are tried too.
//! **Invariants**: simultaneous events run in the order they were created; all random values come from one generator.
//! **Limits**: [`STEPS_MAX`], which a replica that never idles would exceed; [`FAULTS_END_NS`]; [`LIVENESS_NS`]. **Not
//! here**: the checks (`check`).
use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};

use ordain_flow as flow;
use ordain_protocol::failure_detector::timeout;
use ordain_protocol::ledger::{Limits, Participants};
use ordain_protocol::replica::{Insurance, Now, Redundancy, Replica, Request, Settings, Standing};
use ordain_types::{Instance, PARTICIPANTS_MAX, Principal, RequestNo, ServerId, SessionId, Span, Timestamp};
use ordain_wire::auth::{ClusterKey, PeerKey};
use ordain_wire::peer::Terms;
use ordain_wire::{Features, OVERHEAD, PAYLOAD_MIN};

use self::conditions::Conditions;
use self::data::{ChangeRequest, DataEvent, DataUse};
use self::datagrams::{BlackHoles, Datagram};
use self::disks::{DiskEvent, Disks};
use self::distances::Distances;
use self::replays::Replays;
use self::slow_disks::SlowDisks;
use super::check::{Broken, Checks};
use super::client::{Done, SimulatedClients};
use super::clock::{Clock, Resolution};
use super::net::{Network, OUTSIDE, chance};
use super::outbox::StepOutput;
use super::{Faults, Mode, Schedule, Tally};

mod conditions;
mod crashes;
mod data;
mod datagrams;
mod disks;
mod distances;
mod faults;
mod memory;
mod replays;
mod slow;
mod slow_disks;
mod storms;
mod stuck;

/// Faults stop no later than this, unless the servers are far apart (`distances`).
pub const FAULTS_END_NS: u64 = 2_000_000_000;
/// After the faults stop, every request must be answered within this time. All servers must be back within it too,
/// counted from the last step of a rolling restart if that is later. Distances add to it.
pub const LIVENESS_NS: u64 = 3_000_000_000;
/// The most that distances and slow disks add.
pub(super) const LIVENESS_MORE_NS: u64 = distances::LIVENESS_MORE_NS + slow_disks::LIVENESS_MORE_NS;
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
/// How long a client waits for a provisional answer's confirmation before it asks another server.
const CONFIRM_WAIT_NS: u64 = 20_000_000;
/// How long a schedule continues after restarts. Sometimes that is long enough for bootstrap votes to expire.
const AFTER_RESTARTS_NS: [u64; 4] = [300_000_000, 300_000_000, 300_000_000, 7_000_000_000];
/// More steps than any schedule needs.
pub const STEPS_MAX: u64 = 1_000_000;

/// A queued input of a server.
#[derive(Clone, Debug)]
enum Input {
    Datagram(Datagram),
    Open { client: usize },
    End { client: usize, session: SessionId },
    Ask { waiter: u32, depth: u8, session: SessionId, instance: Instance, is_retry: bool },
    Change(ChangeRequest),
}

/// A reply to a client.
#[derive(Clone, Copy, Debug)]
enum Reply {
    Opened { client: usize, session: SessionId },
    Answered { waiter: u32, standing: Standing },
    Confirmed { waiter: u32 },
    Refused { waiter: u32, why: ordain_types::Refusal, is_final: bool },
}

#[derive(Clone, Debug)]
enum Event {
    Arrive {
        server: usize,
        input: Input,
    },
    Wake {
        server: usize,
    },
    Reply(Reply),
    /// A client without a session asks for one.
    Open {
        client: usize,
    },
    /// A request is sent, or sent again, unless it is done.
    Send {
        ask: usize,
    },
    Fault,
    Restart {
        server: usize,
    },
    Storm(storms::StormStep),
    Slow(slow::Slowdown),
    Disk(DiskEvent),
    Data(DataEvent),
    /// An operator changes settings.
    Change,
    /// Recorded datagrams are sent again.
    Replay,
}

#[derive(Debug)]
struct Scheduled {
    at: u64,
    made: u64,
    what: Event,
}

impl PartialEq for Scheduled {
    fn eq(&self, other: &Self) -> bool {
        (self.at, self.made) == (other.at, other.made)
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
        (self.at, self.made).cmp(&(other.at, other.made))
    }
}

#[derive(Debug)]
struct Server {
    replica: Replica<u32>,
    clock: Clock,
    /// The queued inputs, each with the server's clocks at its arrival.
    inbox: VecDeque<(Now, Input)>,
    /// When its loop runs next. A wake event for any other time is stale.
    wake_at: u64,
    paused_until: u64,
    /// Killed, for good.
    dead: bool,
    is_restarted: bool,
    /// This process has read a state from its disk.
    has_recovered: bool,
    /// Maximum number of inputs per turn.
    batch_max: usize,
}

impl Server {
    fn draw(settings: Settings, rng: &mut fastrand::Rng, resolution: Resolution) -> Self {
        Self {
            replica: Replica::new(settings),
            clock: Clock::draw(rng, resolution),
            inbox: VecDeque::new(),
            wake_at: 0,
            paused_until: 0,
            dead: false,
            is_restarted: false,
            has_recovered: false,
            batch_max: [1, 2, 8][rng.usize(0..3)],
        }
    }
}

/// A running schedule.
#[derive(Debug)]
pub struct World {
    schedule: Schedule,
    rng: fastrand::Rng,
    now: u64,
    made: u64,
    heap: BinaryHeap<Reverse<Scheduled>>,
    network: Network,
    servers: Vec<Server>,
    settings: Settings,
    workload: SimulatedClients,
    checks: Checks,
    tally: Tally,
    output: StepOutput,
    key: PeerKey,
    sealed: Vec<u8>,
    healed_at: Option<u64>,
    /// When the operator last stopped or killed a server for a rolling restart, which outlasts the other faults.
    rolled_at: u64,
    /// The server that is paused repeatedly.
    flapping: Option<usize>,
    /// With restarts: when the schedule ends, answered or not.
    ends_at: u64,
    instances: u32,
    conditions: Conditions,
    distances: Distances,
    holes: BlackHoles,
    replays: Option<Replays>,
    /// The generator of a stormy schedule.
    storm: Option<fastrand::Rng>,
    slowdowns: Option<slow::Slowdowns>,
    slow_disks: Option<SlowDisks>,
    disks: Option<Disks>,
    data: Option<DataUse>,
}

impl World {
    /// Draws everything a schedule begins with.
    #[must_use]
    pub fn new(asked: &Schedule) -> Self {
        Self::with(asked, data::is_drawn(asked))
    }

    /// The same with data or without, whatever the seed says.
    pub(super) fn with(asked: &Schedule, has_data: bool) -> Self {
        // Only `Distances` tells the two apart.
        let schedule =
            &Schedule { faults: if asked.faults == Faults::Far { Faults::All } else { asked.faults }, ..*asked };
        let mut rng = fastrand::Rng::with_seed(schedule.seed);
        let (holes, mut settings) = (BlackHoles::draw(schedule), draw_settings(&mut rng, schedule));
        // Profiles come with data.
        settings.speaks = holes.features().without(Features::PROFILES);
        let mut network = Network::draw(&mut rng, schedule.faults);
        let resolution = Resolution::draw(&mut rng);
        let mut workload = SimulatedClients::draw(&mut rng, schedule.faults);
        let storm = storms::draw(schedule, &mut settings, &mut workload);
        let slowdowns = slow::Slowdowns::draw(schedule, &mut workload);
        let conditions = Conditions::draw(schedule, &mut settings);
        let distances = Distances::draw(asked, conditions.is_upgrade(), &mut network, &mut settings, &mut workload);
        // A single server cannot be upgraded, and data waits for a second after an upgrade, which takes many steps.
        let has_data = has_data && (!conditions.is_upgrade() || (schedule.servers > 1 && schedule.seed % 4 == 1));
        let mut data = has_data.then(|| DataUse::draw(schedule, &mut settings, &mut workload));
        let older = data.as_mut().map_or(0, |data| data.first_older(schedule));
        workload.meets_older = conditions.is_upgrade();
        workload.may_lack_data = older != 0 || conditions.is_upgrade();
        let servers = (0..schedule.servers).filter_map(ServerId::from_index).map(|me| {
            let (seed, lacks) =
                (rng.u64(..), if (older >> me.index()) & 1 == 1 { Features::DATA } else { Features::NOTHING });
            let settings = Settings {
                me,
                seed,
                table_seed: seed,
                frames: storms::frames(&settings, storm.is_some(), seed),
                speaks: conditions
                    .first_features()
                    .and(settings.speaks)
                    .without(lacks)
                    .without(data.as_ref().map_or(Features::NOTHING, |data| data.memory.first_lacks(me))),
                ..settings.clone()
            };
            Server::draw(settings, &mut rng, resolution)
        });
        let mut world = Self {
            schedule: *schedule,
            now: 0,
            made: 0,
            heap: BinaryHeap::new(),
            network,
            servers: servers.collect(),
            checks: Checks::new(settings.limits),
            settings,
            workload,
            tally: Tally { schedules: 1, ..Tally::default() },
            output: StepOutput::default(),
            key: ClusterKey::PUBLIC.peer(),
            sealed: vec![0; OVERHEAD],
            healed_at: None,
            rolled_at: 0,
            ends_at: u64::MAX,
            instances: 0,
            disks: Disks::draw(schedule, conditions.is_upgrade(), asked.faults == Faults::Far),
            conditions,
            distances,
            holes,
            replays: Replays::draw(schedule),
            storm,
            slowdowns,
            slow_disks: None,
            data,
            flapping: None,
            rng,
        };
        world.begin();
        world
    }

    /// Simulated time.
    #[must_use]
    pub fn now(&self) -> u64 {
        self.now
    }

    fn begin(&mut self) {
        self.tally.overloads = u64::from(self.conditions.is_loaded());
        self.tally.distances = u64::from(self.distances.are_drawn());
        if self.schedule.faults.come_back() && self.rng.u32(0..4) == 0 && self.storm.is_none() {
            self.flapping = Some(self.rng.usize(0..self.servers.len()));
        }
        self.begin_data();
        for server in 0..self.servers.len() {
            let at = self.rng.u64(0..2_000_000);
            self.wake(server, at);
        }
        for client in 0..self.workload.clients.len() {
            let at = self.rng.u64(0..4_000_000);
            self.enqueue(at, Event::Open { client });
        }
        if self.schedule.faults != Faults::None {
            let at = self.rng.u64(0..4_000_000);
            self.enqueue(at, Event::Fault);
        }
        if self.disks.is_some() {
            self.slow_disks = SlowDisks::draw(&self.schedule);
            self.tally.with_slow_disks = self.slow_disks.is_some().into();
            self.tally.with_disks = 1;
            (0..self.servers.len()).try_for_each(|server| self.open_journal(server)).expect("the disks are empty");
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
        let latest = [2_000_000, 100_000_000, 5_500_000_000][self.rng.usize(0..3)];
        self.ends_at = latest + AFTER_RESTARTS_NS[self.rng.usize(0..4)];
        for _ in 0..self.schedule.restarts {
            let server = self.rng.usize(0..self.servers.len());
            let at = self.rng.u64(0..latest);
            self.enqueue(at, Event::Restart { server });
        }
    }

    fn enqueue(&mut self, at: u64, what: Event) {
        self.made += 1;
        self.heap.push(Reverse(Scheduled { at, made: self.made, what }));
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
        while !self.is_over()? {
            let Some(Reverse(next)) = self.heap.pop() else {
                return Err(self.stuck("nothing is left to happen"));
            };
            self.now = next.at;
            self.handle(next.what)?;
        }
        (0..self.servers.len())
            .filter(|at| !self.servers[*at].dead)
            .collect::<Vec<_>>()
            .into_iter()
            .for_each(|at| self.add_counters(at));
        self.tally.entries = self.checks.model.last();
        self.tally.epochs = self.checks.epochs();
        self.tally.add(&self.checks.model.tally);
        self.tally.recovery_ns = self.healed_at.map_or(0, |at| self.now - at);
        self.tally.instances = u64::from(self.checks.instances);
        self.checks.count_provisional(&mut self.tally, &self.workload)?;
        Ok(self.tally)
    }

    /// Whether the schedule has come to its end; ends the faults when all requests were sent.
    fn is_over(&mut self) -> Result<bool, Broken> {
        if self.schedule.restarts > 0 {
            return Ok(self.now >= self.ends_at || (self.workload.open == 0 && self.checks.is_level()));
        }
        let all_back = !self.schedule.faults.come_back() || (self.all_back() && !self.is_any_aside());
        if self.workload.open == 0 && self.checks.is_level() && all_back && self.is_settled() && self.is_data_settled()
        {
            return Ok(true);
        }
        // Requests must be answered during a rolling restart. Only its end lets the servers come to rest.
        let rolled_at = if self.workload.open == 0 { self.rolled_at } else { 0 };
        match self.healed_at.map(|at| at.max(rolled_at)) {
            None => {
                let all_sent = self.workload.asks.iter().all(|ask| ask.floor.is_some());
                if all_sent || self.now >= self.distances.faults_end() {
                    self.heal();
                }
            }
            Some(at) if self.now > at + self.distances.liveness() + self.time_for_slow_disks() => {
                return Err(self.stuck("faults have ceased"));
            }
            Some(_) if self.tally.steps > STEPS_MAX + self.steps_for_slow_disks() => {
                return Err(self.stuck("too many steps"));
            }
            Some(_) => {}
        }
        Ok(false)
    }

    /// Every server is a member again.
    fn all_back(&self) -> bool {
        let is_back = |replica: &Replica<u32>| {
            !replica.is_draining()
                && if self.servers.len() == 1 { replica.is_member() } else { replica.is_safe_to_stop() }
        };
        self.servers.iter().all(|server| !server.dead && is_back(&server.replica))
    }

    fn heal(&mut self) {
        self.crash_beside_slow_disks();
        self.healed_at = Some(self.now);
        self.network.heal();
        self.conditions.end();
        self.heal_disks();
        self.set_slow_policies();
        self.holes.heal(self.conditions.is_upgrade());
        // A fixed D that is too short for the delays is also a fault, so raise it.
        if let Insurance::Fixed(bound) = self.settings.insurance {
            self.settings.insurance = Insurance::Fixed(bound.max(Span::new(CALM.get() + self.distances.trips(4))));
            self.servers.iter_mut().for_each(|server| server.replica.set_insurance(self.settings.insurance));
        }
        for server in 0..self.servers.len() {
            if self.servers[server].paused_until > self.now {
                self.servers[server].paused_until = self.now;
                self.wake(server, self.now);
            }
        }
    }

    fn handle(&mut self, what: Event) -> Result<(), Broken> {
        match what {
            Event::Arrive { server, .. } | Event::Wake { server } if self.servers[server].dead => {}
            Event::Arrive { server, input } => {
                self.understands(server, &input)?;
                let node = &mut self.servers[server];
                node.inbox.push_back((node.clock.read(self.now), input));
                let soon = self.now + self.rng.u64(0..4_000);
                if self.servers[server].wake_at > soon {
                    self.wake(server, soon);
                }
            }
            Event::Wake { server } => {
                if self.servers[server].wake_at == self.now {
                    self.step(server)?;
                }
            }
            Event::Reply(reply) => self.reply(reply),
            Event::Open { client } => self.open(client),
            Event::Send { ask } => self.send(ask),
            Event::Fault => self.fault(),
            Event::Restart { server } if self.stays_away(server) => self.enqueue(self.now + 50_000_000, what),
            Event::Restart { server } => self.restart(server)?,
            Event::Disk(what) => self.on_disk_event(what)?,
            Event::Data(what) => self.on_data_event(what)?,
            Event::Storm(step) => self.advance_storm(step),
            Event::Slow(what) => self.slow_down(what),
            Event::Replay => self.replay(),
            Event::Change => self.change_settings(),
        }
        Ok(())
    }

    /// One turn of a server's loop, and all checks.
    fn step(&mut self, server: usize) -> Result<(), Broken> {
        self.tally.steps += 1;
        self.output.clear();
        self.output.slice = self.conditions.slice();
        self.poll_disk(server);
        let allocated = self.limit_memory(server);
        let node = &mut self.servers[server];
        let now = node.clock.read(self.now);
        let batch = self.rng.usize(1..=node.batch_max);
        let mut opened = Vec::new();
        for _ in 0..batch {
            let node = &mut self.servers[server];
            let Some((came, input)) = node.inbox.pop_front() else { break };
            match input {
                Input::End { client, session } => {
                    node.replica.end_session(now, Principal::new(SimulatedClients::principal(client)), session);
                }
                Input::Datagram(datagram) => self.receive(server, now, came, &datagram)?,
                Input::Change(request) => self.change_backlog(server, now, request),
                Input::Open { client } => {
                    opened.extend(node.replica.open_session(now).map(|session| (client, session)))
                }
                Input::Ask { waiter, depth, session, instance, is_retry } => {
                    let ask = &self.workload.asks[self.workload.ask_of(waiter)];
                    let mut ids = [[0; 4]; PARTICIPANTS_MAX];
                    ids.iter_mut().zip(&ask.body.participants).for_each(|(to, id)| *to = id.to_le_bytes());
                    let request = Request {
                        principal: Principal::new(SimulatedClients::principal(ask.client)),
                        session,
                        request: RequestNo::new(ask.request),
                        tx: ask.body.tx,
                        participants: Participants::held(&ids[..ask.body.participants.len()]),
                        depth,
                        instance,
                        is_retry,
                    };
                    let since = self.workload.since(request.tx);
                    node.replica.request_since(now, &request, since, &ask.body.data, waiter, &mut self.output);
                }
            }
        }
        let node = &mut self.servers[server];
        // Usually accurate, but a real loop may also expect input that does not come.
        let more_input = !node.inbox.is_empty() || chance(&mut self.rng, 50_000);
        let heard = node.inbox.front().map_or(now.local, |(came, _)| came.local);
        let again = node.replica.turn(Now { heard, ..now }, more_input, &mut self.output);
        let waits = !node.inbox.is_empty();
        let at = node.clock.when(again).max(self.now + 1);
        let at = if waits { self.now + self.rng.u64(500..10_000) } else { at.saturating_add(self.rng.u64(0..50_000)) };
        let at = at.max(self.busy_until(server, self.output.merged.len()));
        self.wake(server, at);
        self.checks.after(server, &self.servers[server].replica, &self.output, &self.workload)?;
        self.check_older_builds()?;
        self.check_memory(server, allocated)?;
        self.check_barrier(server)?;
        if self.checks.instances > self.instances {
            self.instances = self.checks.instances;
            if self.instances > 1 {
                self.workload.forget();
                self.checks.answered = 0;
            }
        }
        self.feed_disk(server)?;
        self.send_output(server, now.clock, opened);
        self.leave_if_free(server, now)
    }

    /// Passes the output of a step to the network.
    fn send_output(&mut self, server: usize, sent: Timestamp, opened: Vec<(usize, SessionId)>) {
        let output = std::mem::take(&mut self.output);
        self.renew_proofs(server);
        self.send_datagrams(server, sent, &output.datagrams);
        let opened = opened.into_iter().map(|(client, session)| Reply::Opened { client, session });
        let answers =
            output.answers.iter().map(|answer| Reply::Answered { waiter: answer.waiter, standing: answer.standing });
        let confirmed = output.confirmed.iter().map(|(waiter, _)| Reply::Confirmed { waiter: *waiter });
        let refusals = output.refusals.iter().map(|(waiter, refused)| Reply::Refused {
            waiter: *waiter,
            why: refused.why,
            is_final: refused.is_final,
        });
        self.tally.refusals += output.refusals.len() as u64;
        for reply in opened.chain(answers).chain(refusals).chain(confirmed) {
            let arrivals = self.network.send(&mut self.rng, &mut self.tally, server, OUTSIDE, self.now);
            for at in arrivals {
                self.enqueue(at, Event::Reply(reply));
            }
        }
        self.output = output;
    }

    fn ask_server(&mut self, server: usize, input: &Input) {
        let arrivals = self.network.send(&mut self.rng, &mut self.tally, OUTSIDE, server, self.now);
        for at in arrivals {
            self.enqueue(at, Event::Arrive { server, input: input.clone() });
        }
        if self.conditions.ends_sessions() && self.healed_at.is_none() && self.rng.u32(0..16) == 0 {
            // A duplicate that may arrive after the end of its session (S50).
            let at = self.now + self.rng.u64(0..40_000_000);
            self.enqueue(at, Event::Arrive { server, input: input.clone() });
        }
    }

    fn open(&mut self, client: usize) {
        if self.workload.clients[client].session.is_some() {
            return;
        }
        let server = self.rng.usize(0..self.servers.len());
        self.ask_server(server, &Input::Open { client });
        self.workload.clients[client].tries += 1;
        let wait = self.retry_timeout(self.workload.clients[client].tries);
        self.enqueue(self.now + wait, Event::Open { client });
    }

    /// A client's retry timeout. It is longer in deadline mode, because a retry never gets a provisional answer.
    fn retry_timeout(&mut self, tries: u32) -> u64 {
        let doublings = if self.schedule.mode == Mode::Deadline { tries.max(3) } else { tries };
        ((500_000 + self.rng.u64(0..2_000_000)) << doublings.min(5))
            + self.distances.trips(2)
            + self.retry_delay_for_slow_disks()
    }

    fn send(&mut self, at: usize) {
        let ask = &mut self.workload.asks[at];
        if ask.done.is_some() {
            return;
        }
        if let Some(until) = ask.held_until.filter(|until| *until > self.now) {
            return self.enqueue(until, Event::Send { ask: at });
        }
        let first = ask.floor.is_none();
        ask.floor.get_or_insert(self.checks.answered);
        let tries = ask.tries;
        let Some(session) = self.workload.clients[ask.client].session else { return };
        self.tally.retries += u64::from(!first);
        let (waiter, depth) = self.workload.try_again(at, &mut self.rng);
        let instance = self.checks.configuration.map_or(Instance::NONE, |held| held.instance);
        let instance = if self.rng.bool() { instance } else { Instance::NONE };
        let server = self.rng.usize(0..self.servers.len());
        self.ask_server(server, &Input::Ask { waiter, depth, session, instance, is_retry: !first });
        let wait = self.retry_timeout(tries);
        self.enqueue(self.now + wait, Event::Send { ask: at });
    }

    fn reply(&mut self, reply: Reply) {
        match reply {
            Reply::Opened { client, session } => {
                if self.workload.clients[client].session.is_some() {
                    return;
                }
                self.workload.clients[client].session = Some(session);
                for ask in 0..self.workload.asks.len() {
                    if self.workload.asks[ask].client == client {
                        let at = (self.now + self.workload.asks[ask].start_ns)
                            .min(self.distances.last_start().max(self.now));
                        self.enqueue(at, Event::Send { ask });
                    }
                }
            }
            Reply::Answered { waiter, standing: Standing::Provisional } => {
                let ask = self.workload.ask_of(waiter);
                if self.workload.asks[ask].done.is_none() {
                    self.workload.asks[ask].held_until = Some(self.now + CONFIRM_WAIT_NS + self.distances.trips(4));
                }
            }
            Reply::Answered { waiter, .. } => {
                let ask = self.workload.ask_of(waiter);
                self.workload.finish(ask, Done::Answered);
                self.end_session(ask);
            }
            Reply::Confirmed { waiter } => {
                let ask = self.workload.ask_of(waiter);
                // Ignore a confirmation whose provisional answer has not arrived.
                if self.workload.asks[ask].held_until.is_some() {
                    self.workload.finish(ask, Done::Confirmed);
                }
            }
            Reply::Refused { waiter, why, is_final } => {
                // A request past retention was numbered once, and further retries would get the same refusal.
                if is_final || why == ordain_types::Refusal::WindowExceeded {
                    self.workload.finish(self.workload.ask_of(waiter), Done::Refused(why));
                }
            }
        }
    }
}

/// Draws the servers' settings. Tables are small, so that they fill up and a schedule is cheap.
fn draw_settings(rng: &mut fastrand::Rng, schedule: &Schedule) -> Settings {
    let payload = [PAYLOAD_MIN, 640, 1_472][rng.usize(0..3)];
    let body_max = ordain_wire::body_max(payload);
    let limits = Limits {
        retain_entries: [8, 64, 256][rng.usize(0..3)],
        retain_parts: if schedule.seed.is_multiple_of(3) { PARTICIPANTS_MAX } else { 4_096 },
        sessions: 16,
        sessions_per_key: 4,
        session_ttl: Span::secs(3_600),
        participants: [10, 64, 64, 64][rng.usize(0..4)],
    };
    let (servers, is_early) = (schedule.servers, schedule.mode == Mode::Deadline);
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
        insurance: match schedule.faults {
            _ if is_early => DEADLINES[rng.usize(0..DEADLINES.len())],
            Faults::Crash => FAILURE_TIMEOUTS[rng.usize(2..FAILURE_TIMEOUTS.len())],
            Faults::All | Faults::Long | Faults::Far => FAILURE_TIMEOUTS[rng.usize(0..FAILURE_TIMEOUTS.len())],
            Faults::None | Faults::Loss => Insurance::Off,
        },
        provisional_max: if is_early { [4, 64][rng.usize(0..2)] } else { 0 },
        eps: Span::default(),
        max_ahead: Span::millis(2),
        min_gap: Span::millis(50),
        inflight: [4, 64][rng.usize(0..2)],
        frames: 2
            * servers
            * body_max
            * match schedule.faults {
                Faults::Long => [4, 10, 40][rng.usize(0..3)],
                Faults::None | Faults::Loss if !is_early => [3, 8, 40][rng.usize(0..3)],
                _ => 80,
            },
        limits,
        flow: flow::Settings::default(),
        speaks: Features::ALL,
        terms,
        differ: Default::default(),
        id_share: Default::default(),
        participant_ttl: None,
        remembered: Instance::NONE,
        plant: schedule.plant,
    }
}
