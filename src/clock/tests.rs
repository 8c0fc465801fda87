//! Tests, with a simulated network and oscillators, that the clock's true error is always within its stated bound.
//!
//! Delays are asymmetric, heavy-tailed and change over time. Datagrams are lost and reordered, and kernel timestamps
//! are sometimes missing. Oscillators wander within the drift limit. Servers are paused, killed and restarted, or
//! suspended together with their oscillators. A clock jumps, or a server lies.
//!
//! The checks run at random instants. Two connected servers with trusted clocks differ by at most the sum of their eps.
//! Each server is within its eps of the reference it follows. Cluster time never steps while it is trusted.
//! **Not checked**: the clock that jumped, until it noticed; a liar's.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use ordain_types::{Incarnation, Reading, ServerId, Span, Timestamp};
use ordain_wire::clock::{DelayRequest, FollowUp, Sync};

use super::fault_injection::Hook;
use super::machine::{Clock, Now, Role, Settings};
use super::mutations::{Mutation, OmittedTerm};

const MS: u64 = 1_000_000;
const US: u64 = 1_000;
const DRIFT_PPM: u32 = 100;

/// An oscillator that wanders: a straight piece at a time.
struct Oscillator {
    at: u64,
    shows: u64,
    ppb: i64,
}

impl Oscillator {
    fn read(&self, now: u64) -> Reading {
        let hook = Hook { drift_ppb: self.ppb, ..Hook::default() };
        let (then, now) = (hook.reading(Reading::new(0)), hook.reading(Reading::new(now - self.at)));
        Reading::new(self.shows + now.since(then).get())
    }
    /// When it will show `due`, a little late.
    fn when(&self, due: Reading) -> u64 {
        let left = due.get().saturating_sub(self.shows).min(1 << 50);
        self.at + left + left / 5_000 + 1
    }
    fn bend(&mut self, now: u64, ppb: i64) {
        *self = Self { at: now, shows: self.read(now).get(), ppb };
    }
}

#[derive(Clone, Copy)]
enum Datagram {
    Heartbeat(Option<Timestamp>),
    Request(DelayRequest),
    Sync(Sync),
    FollowUp(FollowUp),
}

enum What {
    Turn(usize),
    Arrive { to: usize, from: usize, inc: u64, datagram: Datagram, read: u64, stamped: bool },
    Read { to: usize, from: usize, inc: u64, datagram: Datagram, stamp: Option<Reading> },
    Heartbeat(usize),
    Wander(usize),
    Routes,
    Fault,
    Wake(usize, u64),
    Check,
}

struct Event {
    at: u64,
    seq: u64,
    what: What,
}

impl PartialEq for Event {
    fn eq(&self, other: &Self) -> bool {
        (self.at, self.seq) == (other.at, other.seq)
    }
}
impl Eq for Event {}
impl PartialOrd for Event {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}
impl Ord for Event {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.at, self.seq).cmp(&(other.at, other.seq))
    }
}

struct Server {
    clock: Clock,
    oscillator: Oscillator,
    inc: u64,
    /// Stopped or dead until then.
    asleep: Option<u64>,
    /// Its oscillator stands still while it sleeps.
    frozen: bool,
    /// Its oscillator has jumped, and it has not noticed yet.
    deceived: bool,
    lost: u64,
    /// Cluster time and losses of trust when last checked while trusted.
    seen: Option<(u64, u64, u64)>,
    turn_at: u64,
}

/// The fault injected in a run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Fault {
    None,
    StopReference,
    KillReference,
    Suspends,
    Jumps,
    Noise,
    /// The last server's oscillator drifts at three times the limit.
    Runaway,
}

#[derive(Default, Debug)]
struct Found {
    samples: u64,
    violations: u64,
    steps: u64,
    /// Longest times until all trusted their clocks, and until another was the reference.
    trusted_after: u64,
    takeover: u64,
    first: Option<String>,
    eps: Vec<u64>,
    errors: Vec<u64>,
    losses: u64,
    /// Readings that could not be explained.
    odd: u64,
}

struct World {
    rng: fastrand::Rng,
    now: u64,
    seq: u64,
    events: BinaryHeap<Reverse<Event>>,
    servers: Vec<Server>,
    /// Least delay by link, and how often a datagram is late.
    routes: Vec<(u64, u32)>,
    /// A further delay of every datagram that goes to or comes from the server at this index.
    distances: Vec<u64>,
    /// Whether the clock's own datagrams are lost.
    is_blocked: bool,
    fault: Fault,
    liar: Option<usize>,
    /// When the reference fell silent; cleared when another takes over.
    vacant: Option<u64>,
    found: Found,
}

impl World {
    fn new(seed: u64, count: usize, fault: Fault, mutation: Mutation) -> Self {
        let mut rng = fastrand::Rng::with_seed(seed);
        let servers = (0..count).map(|index| Server::new(&mut rng, index, count, mutation)).collect();
        let liar = (fault == Fault::Noise).then(|| rng.usize(0..count));
        let mut world = Self {
            rng,
            now: 1_000 * MS,
            seq: 0,
            events: BinaryHeap::new(),
            servers,
            routes: vec![(0, 0); count * count],
            distances: vec![0; count],
            is_blocked: false,
            fault,
            liar,
            vacant: None,
            found: Found::default(),
        };
        if let Some(server) = world.servers.last_mut().filter(|_| fault == Fault::Runaway) {
            // Its stated bound is never checked.
            (server.deceived, server.lost) = (true, u64::MAX);
        }
        world.reroute();
        for index in 0..count {
            let at = world.now + world.rng.u64(0..20 * MS);
            world.servers[index].turn_at = at;
            [What::Turn(index), What::Heartbeat(index), What::Wander(index)]
                .into_iter()
                .for_each(|what| world.plan(at, what));
        }
        let (check, fault) = (world.now + MS, world.now + world.rng.u64(1_500 * MS..2_500 * MS));
        world.plan(check, What::Check);
        world.plan(fault, What::Fault);
        world.plan(check, What::Routes);
        world
    }

    fn plan(&mut self, at: u64, what: What) {
        self.seq += 1;
        self.events.push(Reverse(Event { at, seq: self.seq, what }));
    }

    fn reroute(&mut self) {
        for route in &mut self.routes {
            *route = ([2 * US, 20 * US, 200 * US, 800 * US][self.rng.usize(0..4)], self.rng.u32(1..60));
        }
    }

    /// Sends a datagram. Usually returns the kernel's send stamp.
    fn send(&mut self, from: usize, to: usize, datagram: Datagram) -> Option<u64> {
        let leaves = self.now + self.rng.u64(200..20 * US);
        let (least, late) = self.routes[from * self.servers.len() + to];
        let mut delay = least + self.rng.u64(0..least / 4 + 2);
        if self.rng.u32(0..100) < late {
            // A heavy tail: up to a thousand times as long.
            delay += (20_000 * US / self.rng.u64(1..1_000)).min(20 * MS);
        }
        if self.rng.u32(0..100) >= 4 && (!self.is_blocked || matches!(datagram, Datagram::Heartbeat(_))) {
            let arrives = leaves + delay + self.distances[from].max(self.distances[to]);
            let stamped = self.rng.u32(0..10) > 0;
            let read =
                arrives + if self.rng.u32(0..50) == 0 { self.rng.u64(0..5 * MS) } else { self.rng.u64(500..40 * US) };
            let inc = self.servers[from].inc;
            self.plan(arrives, What::Arrive { to, from, inc, datagram, read, stamped });
        }
        (self.rng.u32(0..10) > 0).then_some(leaves)
    }

    fn here(&self, index: usize, at: u64) -> Reading {
        self.servers[index].oscillator.read(at)
    }

    fn run(&mut self, until: u64) {
        let until = self.now + until;
        while let Some(Reverse(event)) = self.events.pop() {
            if event.at > until {
                break;
            }
            self.now = event.at;
            match event.what {
                What::Turn(index) => self.turn(index),
                What::Arrive { to, from, inc, datagram, read, stamped } => {
                    self.arrive(to, from, inc, datagram, read, stamped)
                }
                What::Read { to, from, inc, datagram, stamp } => self.on_datagram(to, from, inc, datagram, stamp),
                What::Heartbeat(index) => self.heartbeat(index),
                What::Wander(index) => self.wander(index),
                What::Routes => {
                    self.reroute();
                    let at = self.now + self.rng.u64(300 * MS..3_000 * MS);
                    self.plan(at, What::Routes);
                }
                What::Fault => self.fault(),
                What::Wake(index, inc) => self.wake(index, inc),
                What::Check => self.check(),
            }
        }
    }

    fn wander(&mut self, index: usize) {
        let most = i64::from(DRIFT_PPM) * 1_000;
        let runs_away = self.fault == Fault::Runaway && index + 1 == self.servers.len();
        let ppb = if runs_away {
            3 * most
        } else if self.rng.bool() {
            self.rng.i64(-most..=most)
        } else {
            [most, -most][self.rng.usize(0..2)]
        };
        let (now, at) = (self.now, self.now + self.rng.u64(20 * MS..3_000 * MS));
        if !self.servers[index].frozen {
            self.servers[index].oscillator.bend(now, ppb);
        }
        self.plan(at, What::Wander(index));
    }

    fn heartbeat(&mut self, index: usize) {
        let at = self.now + 10 * MS;
        self.plan(at, What::Heartbeat(index));
        if self.servers[index].asleep.is_some() {
            return;
        }
        let here = self.here(index, self.now);
        let clock = &self.servers[index].clock;
        let sent = clock.cluster(here).filter(|_| clock.is_trusted());
        for to in 0..self.servers.len() {
            if to != index {
                self.send(index, to, Datagram::Heartbeat(sent));
            }
        }
    }

    fn turn(&mut self, index: usize) {
        if self.servers[index].asleep.is_some() || self.servers[index].turn_at > self.now {
            return;
        }
        let here = self.here(index, self.now);
        let wall = Timestamp::new(1_700_000_000_000_000_000 + here.get());
        let asks = self.servers[index].clock.turn(Now { here, wall });
        for to in (0..self.servers.len()).filter(|to| asks && *to != index) {
            let server = ServerId::from_index(to).expect("a server index");
            let request = self.servers[index].clock.ask(here, server);
            if let Some(leaves) = self.send(index, to, Datagram::Request(request)) {
                let left = self.here(index, leaves);
                self.servers[index].clock.left(server, request, left);
            }
        }
        let server = &mut self.servers[index];
        if server.deceived && server.clock.counters().losses > server.lost {
            server.deceived = false;
        }
        let late = if self.rng.u32(0..40) == 0 { self.rng.u64(0..6 * MS) } else { self.rng.u64(0..100 * US) };
        let at = server.oscillator.when(server.clock.due()).max(self.now) + late + 1;
        server.turn_at = at;
        self.plan(at, What::Turn(index));
    }

    fn arrive(&mut self, to: usize, from: usize, inc: u64, datagram: Datagram, read: u64, stamped: bool) {
        if self.servers[to].asleep.is_some() {
            return;
        }
        // Read later than it came: the kernel's stamp, if there is one, says when that was.
        let stamp = stamped.then(|| self.here(to, self.now));
        self.plan(read, What::Read { to, from, inc, datagram, stamp });
    }

    fn on_datagram(&mut self, to: usize, from: usize, inc: u64, datagram: Datagram, stamp: Option<Reading>) {
        if self.servers[to].asleep.is_some() {
            return;
        }
        let here = self.here(to, self.now);
        let received = stamp.unwrap_or(here);
        let (peer, inc) = (ServerId::from_index(from).expect("a server index"), Incarnation::new(inc));
        let clock = &mut self.servers[to].clock;
        match datagram {
            Datagram::Heartbeat(sent) => clock.heard(here, peer, inc, sent),
            Datagram::Request(request) => {
                let Some(mut sync) = clock.answer(here, peer, inc, request, received) else { return };
                if self.liar == Some(to) && self.rng.u32(0..4) == 0 {
                    // The lie is large, because one within a reading's uncertainty would be believed.
                    let off = self.rng.i64(6_000_000..50_000_000) * [1, -1][self.rng.usize(0..2)];
                    sync.received = Reading::new(sync.received.get().saturating_add_signed(off));
                    sync.sent =
                        Reading::new(sync.sent.get().saturating_add_signed(self.rng.i64(-100_000..100_000) + off));
                } else if self.liar == Some(to) && self.rng.u32(0..4) == 0 {
                    // Report correct oscillator readings but a wrong cluster time.
                    let off = self.rng.i64(6_000_000..50_000_000_000) * [1, -1][self.rng.usize(0..2)];
                    sync.cluster = Timestamp::new(sync.cluster.get().saturating_add_signed(off));
                    sync.rate_ppb = if self.rng.bool() { self.rng.i32(..) } else { sync.rate_ppb };
                }
                if let Some(leaves) = self.send(to, from, Datagram::Sync(sync)) {
                    let sent = self.here(to, leaves);
                    let follow = FollowUp { asker: sync.asker, asked: sync.asked, sent };
                    if self.liar != Some(to) {
                        self.send(to, from, Datagram::FollowUp(follow));
                    }
                }
            }
            Datagram::Sync(sync) => {
                clock.take(here, peer, inc, &sync, received);
                self.servers[to].turn_at = self.now;
                self.turn(to);
            }
            Datagram::FollowUp(follow) => clock.follow_up(here, peer, inc, &follow),
        }
    }

    fn reference(&self) -> Option<usize> {
        let leads =
            |server: &Server| server.asleep.is_none() && server.clock.standing(Reading::new(0)).role == Role::Reference;
        self.servers.iter().position(leads)
    }

    fn fault(&mut self) {
        let at = self.now + self.rng.u64(700 * MS..2_000 * MS);
        self.plan(at, What::Fault);
        let now = self.now;
        match self.fault {
            Fault::None | Fault::Noise | Fault::Runaway => {}
            Fault::StopReference | Fault::KillReference => {
                let Some(index) = self.reference() else { return };
                let (now, inc) = (self.now, self.rng.u64(1..));
                let kills = self.fault == Fault::KillReference;
                let long = self.now + self.rng.u64(120 * MS..600 * MS);
                let server = &mut self.servers[index];
                server.asleep = Some(now);
                self.vacant = Some(now);
                let inc = if kills { inc } else { server.inc };
                self.plan(long, What::Wake(index, inc));
            }
            Fault::Suspends => {
                let (index, long) = (self.rng.usize(0..self.servers.len()), self.rng.u64(10 * MS..600 * MS));
                let server = &mut self.servers[index];
                if server.clock.is_trusted() && !server.deceived {
                    let ppb = server.oscillator.ppb;
                    server.oscillator.bend(now, ppb);
                    (server.asleep, server.frozen) = (Some(now), true);
                    (server.deceived, server.lost, server.seen) = (true, server.clock.counters().losses, None);
                    let inc = server.inc;
                    self.plan(now + long, What::Wake(index, inc));
                }
            }
            Fault::Jumps => {
                let index = self.rng.usize(0..self.servers.len());
                let by = self.rng.u64(3 * MS..10_000 * MS);
                let server = &mut self.servers[index];
                if server.clock.is_trusted() && !server.deceived {
                    let ppb = server.oscillator.ppb;
                    server.oscillator.bend(now, ppb);
                    server.oscillator.shows += by;
                    (server.deceived, server.lost, server.seen) = (true, server.clock.counters().losses, None);
                }
            }
        }
    }

    fn wake(&mut self, index: usize, inc: u64) {
        let now = self.now;
        let count = self.servers.len();
        let server = &mut self.servers[index];
        server.asleep = None;
        if std::mem::take(&mut server.frozen) {
            server.oscillator.at = now;
        }
        if server.inc != inc {
            server.inc = inc;
            server.clock = Server::clock(index, count, Mutation::NONE);
            server.clock.set_member(Incarnation::new(inc), true);
            server.seen = None;
        }
        server.turn_at = now;
        self.plan(now, What::Turn(index));
    }

    /// A server's cluster time and error bound, if that bound is required to hold.
    fn claim(&self, index: usize) -> Option<(u64, u64)> {
        let server = &self.servers[index];
        let here = self.here(index, self.now);
        let bad = server.asleep.is_some() || server.deceived || self.liar == Some(index) || !server.clock.is_trusted();
        let (cluster, eps) = (server.clock.cluster(here)?, server.clock.eps(here)?);
        (!bad).then_some((cluster.get(), eps.get()))
    }

    fn check(&mut self) {
        let next = self.now + self.rng.u64(10 * US..1_200 * US);
        self.plan(next, What::Check);
        if let Some(since) = self.vacant.filter(|_| self.reference().is_some()) {
            self.found.takeover = self.found.takeover.max(self.now - since);
            self.vacant = None;
        }
        if self.found.trusted_after == 0 && self.servers.iter().all(|server| server.clock.is_trusted()) {
            self.found.trusted_after = self.now - 1_000 * MS;
        }
        let claims: Vec<_> = (0..self.servers.len()).map(|index| self.claim(index)).collect();
        for (index, claim) in claims.iter().enumerate() {
            let Some((cluster, eps)) = *claim else {
                self.servers[index].seen = None;
                continue;
            };
            for (other, theirs) in claims.iter().enumerate().skip(index + 1) {
                let Some((their_cluster, their_eps)) = *theirs else { continue };
                self.hold(index, Some(other), cluster.abs_diff(their_cluster), eps + their_eps);
            }
            self.against_reference(index, cluster, eps);
            self.no_step(index, cluster);
        }
    }

    fn against_reference(&mut self, index: usize, cluster: u64, eps: u64) {
        let here = self.here(index, self.now);
        let Role::Follows(followed) = self.servers[index].clock.standing(here).role else { return };
        let reference = &self.servers[followed.index()];
        let there = self.here(followed.index(), self.now);
        let leads = reference.clock.standing(there).role == Role::Reference && reference.clock.is_trusted();
        let Some(truth) = reference.clock.cluster(there).filter(|_| leads && !reference.deceived) else { return };
        if self.liar != Some(followed.index()) {
            let error = cluster.abs_diff(truth.get());
            self.found.errors.push(error);
            self.found.eps.push(eps);
            self.hold(index, None, error, eps);
        }
    }

    fn no_step(&mut self, index: usize, cluster: u64) {
        let (now, losses) = (self.now, self.servers[index].clock.counters().losses);
        if let Some((then, was, lost)) = self.servers[index].seen
            && lost == losses
        {
            let (gone, shown) = (now - then, cluster.wrapping_sub(was));
            self.found.steps += u64::from(shown.abs_diff(gone) > gone / 500 + 4);
        }
        self.servers[index].seen = Some((now, cluster, losses));
    }

    fn hold(&mut self, index: usize, other: Option<usize>, error: u64, eps: u64) {
        self.found.samples += 1;
        if error > eps {
            self.found.violations += 1;
            if self.found.first.is_none() {
                let standing = |index: usize| self.servers[index].clock.standing(self.here(index, self.now));
                let text = format!(
                    "at {} us: {index} and {other:?} are {error} ns apart, stated {eps}: {:?}, {:?}",
                    self.now / US,
                    standing(index),
                    other.map(standing)
                );
                self.found.first = Some(text);
            }
        }
    }
}

impl Server {
    fn clock(index: usize, servers: usize, mutation: Mutation) -> Clock {
        Clock::new(Settings {
            me: ServerId::from_index(index).expect("a server index"),
            servers,
            drift_ppm: DRIFT_PPM,
            interval: Span::millis(if servers == 5 { 100 } else { 50 }),
            silence: Span::millis(70),
            limit: Span::millis(5),
            plant: mutation,
        })
    }

    fn new(rng: &mut fastrand::Rng, index: usize, count: usize, mutation: Mutation) -> Self {
        let mut clock = Self::clock(index, count, mutation);
        let inc = rng.u64(1..);
        clock.set_member(Incarnation::new(inc), true);
        let shows = (1 << 60) + rng.u64(0..20_000 * MS);
        let oscillator = Oscillator { at: 0, shows, ppb: 0 };
        Self { clock, oscillator, inc, asleep: None, frozen: false, deceived: false, lost: 0, seen: None, turn_at: 0 }
    }
}

fn run(fault: Fault, mutation: Mutation, seeds: std::ops::Range<u64>, secs: u64) -> Found {
    let mut all = Found::default();
    for seed in seeds {
        let mut world = World::new(seed, [3, 3, 5][usize::try_from(seed % 3).expect("small")], fault, mutation);
        world.run(secs * 1_000 * MS);
        let found = world.found;
        all.samples += found.samples;
        all.violations += found.violations;
        all.steps += found.steps;
        all.eps.extend(found.eps);
        all.errors.extend(found.errors);
        all.trusted_after = all.trusted_after.max(found.trusted_after);
        all.takeover = all.takeover.max(found.takeover);
        all.losses += world.servers.iter().map(|server| server.clock.counters().losses).sum::<u64>();
        all.odd += world.servers.iter().map(|server| server.clock.counters().odd).sum::<u64>();
        if all.first.is_none() {
            all.first = found.first.map(|first| format!("seed {seed}: {first}"));
        }
    }
    all
}

fn quantile(values: &mut [u64], percent: usize) -> u64 {
    values.sort_unstable();
    values[(values.len() - 1) * percent / 100]
}

fn holds(fault: Fault, seeds: std::ops::Range<u64>) -> Found {
    let mut found = run(fault, Mutation::NONE, seeds, 12);
    let eps = [50, 99].map(|percent| quantile(&mut found.eps, percent));
    let errors = [50, 99].map(|percent| quantile(&mut found.errors, percent));
    println!(
        "{fault:?}: {} samples, {} violations, {} steps, {} losses, {} odd, trust after {}, takeover {} ns; eps p50, p99 {eps:?}, \
         errors {errors:?} ns; {:?}",
        found.samples,
        found.violations,
        found.steps,
        found.losses,
        found.odd,
        found.trusted_after,
        found.takeover,
        found.first
    );
    assert_eq!(found.violations, 0, "{:?}", found.first);
    assert_eq!(found.steps, 0, "cluster time stepped while it was trusted");
    found
}

#[test]
fn truth_is_within_eps_at_every_instant_of_a_million() {
    let found = holds(Fault::None, 0..12);
    assert!(found.samples > 1_000_000, "{}", found.samples);
    assert_eq!((found.losses, found.odd), (0, 0), "nothing gave reason to distrust");
    assert!(found.trusted_after > 0 && found.trusted_after < 1_500 * MS, "{} ns", found.trusted_after);
}

#[ignore = "long"]
#[test]
fn truth_is_within_eps_when_the_reference_is_stopped() {
    let found = holds(Fault::StopReference, 0..12);
    assert!(found.samples > 400_000);
    assert!(found.takeover > 0 && found.takeover < 100 * MS, "another took over after {} ns", found.takeover);
}

#[test]
fn truth_is_within_eps_when_the_reference_dies_and_comes_back() {
    let found = holds(Fault::KillReference, 0..12);
    assert!(found.samples > 400_000);
    assert!(found.takeover > 0 && found.takeover < 100 * MS, "another took over after {} ns", found.takeover);
}

#[test]
fn cluster_time_keeps_an_oscillators_rate_through_takeovers() {
    let mut world = World::new(1, 3, Fault::KillReference, Mutation::NONE);
    world.run(20_000 * MS);
    assert!(world.servers[1].clock.counters().handovers >= 10);
    let clock = &world.servers[world.reference().unwrap()].clock;
    let (start, second) = (world.here(0, world.now), Span::secs(1));
    assert_eq!(clock.cluster(start.plus(second)), Some(clock.cluster(start).unwrap().plus(second)));
}

#[test]
fn truth_is_within_eps_though_virtual_machines_are_suspended() {
    let found = holds(Fault::Suspends, 0..12);
    assert!(found.samples > 400_000 && found.losses > 30, "{} {}", found.samples, found.losses);
}

#[test]
fn truth_is_within_eps_though_clocks_jump() {
    let found = holds(Fault::Jumps, 0..12);
    assert!(found.samples > 400_000 && found.losses > 30, "{} {}", found.samples, found.losses);
}

#[test]
fn truth_is_within_eps_among_the_honest_though_one_lies() {
    assert!(holds(Fault::Noise, 0..12).samples > 100_000);
}

/// Round trips of 20 to 200 ms, equal and unequal.
#[test]
fn distant_clocks_become_trusted_and_truth_is_within_eps() {
    let layouts = [[10; 3], [100; 3], [0, 0, 100], [100, 0, 0], [0, 30, 60]];
    for (seed, millis) in (0..).zip(layouts) {
        for fault in [Fault::None, Fault::KillReference] {
            let mut world = World::new(seed, 3, fault, Mutation::NONE);
            world.distances = millis.map(|millis| millis * MS).to_vec();
            world.run(8_000 * MS);
            let Found { violations, steps, trusted_after, first, .. } = world.found;
            assert_eq!((violations, steps), (0, 0), "{millis:?}, {fault:?}: {first:?}");
            let losses: u64 = world.servers.iter().map(|server| server.clock.counters().losses).sum();
            let is_steady = (1..2_000 * MS).contains(&trusted_after) && losses == 0;
            assert!(is_steady || fault != Fault::None, "{millis:?}: after {trusted_after} ns, {losses} losses");
        }
    }
}

/// The reference goes on from its guess, so time does not step when the readings come at last.
#[test]
fn without_any_reading_the_lowest_server_guesses_the_time() {
    let mut world = World::new(1, 3, Fault::None, Mutation::NONE);
    world.is_blocked = true;
    world.run(500 * MS);
    let guesses: Vec<_> = world.servers.iter().map(|server| server.clock.rough()).collect();
    let [Some((time, at)), None, None] = guesses[..] else { panic!("{guesses:?}") };
    let (here, other) = (world.here(1, world.now), &mut world.servers[1].clock);
    other.heard_guess(here, Timestamp::new(7));
    assert_eq!(other.rough(), None, "a count is no time");
    [time, Timestamp::new(time.get() - MS)].into_iter().for_each(|sent| other.heard_guess(here, sent));
    assert_eq!(other.rough(), Some((time, here)));
    world.is_blocked = false;
    world.run(1_000 * MS);
    assert!(world.servers.iter().all(|server| server.clock.is_trusted()));
    let here = world.here(0, world.now);
    assert_eq!(world.servers[0].clock.cluster(here), Some(time.plus(here.since(at))));
}

#[test]
fn the_next_server_guesses_the_time_if_no_guess_comes_from_the_lowest() {
    let mut world = World::new(1, 3, Fault::None, Mutation::NONE);
    world.is_blocked = true;
    world.run(1_100 * MS);
    assert!(world.servers[1].clock.rough().is_some() && world.servers[2].clock.rough().is_none());
}

/// All hosts boot with wall clocks that are behind the recovered order, with readings and without any.
#[test]
fn neither_cluster_time_nor_a_guess_starts_below_a_recovered_order() {
    let reached = Timestamp::new(9_000_000_000_000_000_000);
    for (count, is_blocked) in [(1, false), (3, false), (3, true)] {
        let mut world = World::new(1, count, Fault::None, Mutation::NONE);
        world.is_blocked = is_blocked;
        world.servers.iter_mut().for_each(|server| server.clock.not_before(reached));
        world.run(500 * MS);
        let clock = &world.servers[0].clock;
        assert_eq!(clock.is_trusted(), !is_blocked);
        let time = clock.cluster(world.here(0, world.now)).or(clock.rough().map(|(time, _)| time)).expect("a time");
        assert!(reached <= time && time < reached.plus(Span::secs(1)), "{time}");
    }
}

/// Server 1 has lost its journal, and may take long to catch up.
#[test]
fn the_lowest_member_guesses_the_time_while_a_lower_server_catches_up() {
    let mut world = World::new(1, 3, Fault::None, Mutation::NONE);
    let learner = &mut world.servers[0];
    learner.clock.set_member(Incarnation::new(learner.inc), false);
    world.run(600 * MS);
    let guesses: Vec<_> = world.servers.iter().map(|server| server.clock.rough().is_some()).collect();
    assert_eq!(guesses, [false, true, false]);
}

/// One oscillator exceeds the drift limit. The other servers' bounds still hold, and inconsistent readings are counted.
#[test]
fn an_oscillator_further_off_than_any_may_be_is_noticed() {
    let found = holds(Fault::Runaway, 0..12);
    assert!(found.samples > 100_000 && found.odd > 100, "{} {}", found.samples, found.odd);
}

/// n = 1: cluster time is the host's own, and cannot be wrong.
#[test]
fn one_server_alone_is_its_own_reference_at_once() {
    let mut clock = Server::clock(0, 1, Mutation::NONE);
    clock.set_member(Incarnation::new(1), true);
    let (here, wall) = (Reading::new(1 << 60), Timestamp::new(77));
    assert!(!clock.turn(Now { here, wall }) && clock.is_trusted());
    let later = here.plus(Span::secs(1_000));
    assert_eq!((clock.cluster(later), clock.eps(later)), (Some(wall.plus(Span::secs(1_000))), Some(Span::default())));
    assert_eq!(clock.due(), Reading::new(u64::MAX));
}

/// Whatever wall clocks show, cluster time is the one that the first reference began with.
#[test]
fn a_wall_clock_that_is_a_day_off_changes_nothing() {
    let mut clock = Server::clock(1, 3, Mutation::NONE);
    clock.set_member(Incarnation::new(5), true);
    let mut here = Reading::new(1 << 60);
    let (sent, lead) = (1_700_000_000_000_000_000_u64, ServerId::from_index(0).expect("a server index"));
    for n in 1..10_u64 {
        here = here.plus(Span::millis(10));
        clock.turn(Now { here, wall: Timestamp::new(sent + 86_400_000_000_000) });
        let request = clock.ask(here, lead);
        let sync = Sync {
            asker: Incarnation::new(5),
            asked: request.sent,
            received: Reading::new(7_000_000_000 + n * 10 * MS + 5 * US),
            sent: Reading::new(7_000_000_000 + n * 10 * MS + 6 * US),
            cluster: Timestamp::new(sent + n * 10 * MS + 6 * US),
            rate_ppb: 0,
            eps_ns: Some(0),
            reference: Some(lead),
            is_member: true,
        };
        here = here.plus(Span::new(11 * US));
        clock.take(here, lead, Incarnation::new(9), &sync, here);
        here = Reading::new(here.get() - 11 * US);
    }
    clock.turn(Now { here, wall: Timestamp::new(sent) });
    assert!(clock.is_trusted(), "{:?}", clock.standing(here));
    let shown = clock.cluster(here).expect("known");
    assert!(shown.get().abs_diff(sent + 90 * MS) < 20 * US, "{shown}");
    assert_eq!(clock.counters().steps, 0);
}

#[test]
fn every_mutation_of_the_bound_is_caught() {
    for fault in [OmittedTerm::HalvedBound, OmittedTerm::NoDrift, OmittedTerm::Symmetric] {
        let found = run(Fault::None, Mutation::new(fault), 0..4, 6);
        println!("{fault:?}: {} of {}: {:?}", found.violations, found.samples, found.first);
        assert!(found.violations > 0, "{fault:?} was not noticed in {} samples", found.samples);
    }
}
