//! Simulates ordering by deadline with resampled real delays, over enough entries to measure one error in a million.
//!
//! **Why.** Real sockets carry millions of entries a minute, but a rate of 1e-6 needs hundreds of millions. So each
//! entry's delay on each link is drawn at random from delays that real servers recorded. The servers' own estimator
//! computes D from them, and their own counter judges it. The only unrealistic part is that delays are independent.
//! **Retransmission.** An entry in flight for longer than eta is resent by its sender, and relayed by the others after
//! their own wait; the first copy to arrive counts. A stream is read in order, so an entry that overtakes another waits
//! for it.
//! **The true value is known**: the 99.99th percentile of the schedule that D bounds follows from the sampled
//! distributions.
//! **Limits**: three servers; no delay is longer than the longest recorded. **Not here**: recording (`case2`).

use ordain::protocol::failure_detector::deadline_misses::{Cause, DeadlineMisses, FrameArrival};
use ordain::protocol::failure_detector::timeout::{Bound, Hops, Limits, PUBLISH_EVERY};
use ordain::stats::cells::{BUCKETS, Distribution, bucket, bucket_end};
use ordain::stats::poisson_bounds::Share;
use ordain::types::{LocalTime, ServerId, Span};
use serde_json::{Value, json};

use crate::support::Failure;
use crate::support::metrics::{count, round};
use crate::support::process::thread_ns;

const SERVERS: usize = 3;
/// Entries per second, over all servers. At a higher rate, one late entry affects more others.
const RATE: f64 = 100_000.0;
/// Slots per level of a table. Each level subdivides the last slot of the previous level.
const SLOTS: usize = 1_024;
const LEVELS: usize = 4;
/// The fraction of cases that D may fail to cover.
const MISSED: f64 = 1e-4;

/// The recorded datagram delays by receiver and sender, and the servers' eta and eps.
pub(super) struct Recorded {
    pub(super) delays: Vec<Vec<Option<Distribution>>>,
    pub(super) eta: Span,
    pub(super) eps: Span,
}

/// An inverse distribution function, finer in the tail. A draw needs one lookup, or more in one case in a thousand.
struct Table([Box<[u32]>; LEVELS]);

impl Table {
    fn of(inverse: impl Fn(f64) -> u64) -> Self {
        let slots = count(SLOTS as u64);
        Self(std::array::from_fn(|level| {
            let part = slots.powi(-i32::try_from(level).unwrap_or(0));
            let at = |slot: usize| {
                let value = inverse(1.0 - part + part * (count(slot as u64) + 0.5) / slots);
                u32::try_from(value).unwrap_or(u32::MAX)
            };
            (0..SLOTS).map(at).collect()
        }))
    }

    fn draw(&self, rng: &mut fastrand::Rng) -> u64 {
        let mut bits = rng.u64(..);
        let mut slot = || {
            let slot = usize::try_from(bits % SLOTS as u64).unwrap_or(0);
            bits /= SLOTS as u64;
            slot
        };
        for level in &self.0[..LEVELS - 1] {
            let slot = slot();
            if slot < SLOTS - 1 {
                return u64::from(level[slot]);
            }
        }
        u64::from(self.0[LEVELS - 1][slot()])
    }

    /// Every value with its probability, rising.
    fn masses(&self) -> Vec<(u64, f64)> {
        let slots = count(SLOTS as u64);
        let mut masses = Vec::new();
        for (level, values) in (1..).zip(&self.0) {
            // The last slot of a level stands for the next level.
            let own = if level == LEVELS { SLOTS } else { SLOTS - 1 };
            let mass = slots.powi(-i32::try_from(level).unwrap_or(0));
            masses.extend(values[..own].iter().map(|value| (u64::from(*value), mass)));
        }
        masses
    }
}

/// The value that the sum of two independent delays exceeds with probability [`MISSED`].
fn sum_point(first: &Table, second: &Table) -> u64 {
    let (first, second) = (first.masses(), second.masses());
    let beyond = |limit: u64| {
        let (mut fits, mut rest, mut missed) = (second.len(), 0.0, 0.0);
        for (one, mass) in &first {
            while fits > 0 && one + second[fits - 1].0 > limit {
                fits -= 1;
                rest += second[fits].1;
            }
            missed += mass * rest;
        }
        missed
    };
    let (mut low, mut high) = (0, first.last().map_or(0, |last| last.0) + second.last().map_or(0, |last| last.0));
    while low < high {
        let middle = low + (high - low) / 2;
        if beyond(middle) <= MISSED { high = middle } else { low = middle + 1 }
    }
    low
}

/// What all threads share.
struct World {
    /// By sender, by receiver.
    links: Vec<Vec<Table>>,
    gaps: Table,
    limits: Limits,
    eta: Span,
    eps: Span,
    copies: bool,
}

/// One server, as a receiver.
struct Server {
    bound: Bound,
    counter: DeadlineMisses,
    d: Span,
    /// By sender: when its last entry was read here.
    read: [u64; SERVERS],
    /// When all entries stamped so far had arrived.
    complete: u64,
}

/// What one thread, or all of them, found.
struct Tally {
    judged: u64,
    found: u64,
    late_max: u64,
    /// The number of entries, and how many of them some server still lacked D + eps after their timestamp.
    entries: u64,
    over_d: u64,
    /// Processor time it took.
    cpu_ns: u64,
    /// How long it took until all servers had an entry.
    completions: Vec<u64>,
    /// The sum, count and maximum of the computed values of D, by receiver.
    d: [(u64, u64, u64); SERVERS],
}

impl Tally {
    fn new() -> Self {
        let completions = vec![0; BUCKETS];
        let d = [(0, 0, 0); SERVERS];
        Self { judged: 0, found: 0, late_max: 0, entries: 0, over_d: 0, cpu_ns: 0, completions, d }
    }

    fn plus(mut self, other: &Self) -> Self {
        self.judged += other.judged;
        self.found += other.found;
        self.late_max = self.late_max.max(other.late_max);
        self.entries += other.entries;
        self.over_d += other.over_d;
        self.cpu_ns += other.cpu_ns;
        self.completions.iter_mut().zip(&other.completions).for_each(|(mine, theirs)| *mine += theirs);
        for (mine, theirs) in self.d.iter_mut().zip(other.d) {
            *mine = (mine.0 + theirs.0, mine.1 + theirs.1, mine.2.max(theirs.2));
        }
        self
    }

    /// The completion time that only the fraction [`MISSED`] of the entries exceeded.
    fn completion_point(&self) -> u64 {
        let mut left = MISSED * count(self.completions.iter().sum());
        let beyond = |at: &usize| {
            left -= count(self.completions[*at]);
            left < 0.0
        };
        (0..BUCKETS).rev().find(beyond).map_or(0, bucket_end)
    }
}

impl World {
    /// The arrival time of an entry whose first transmission is late: the earliest of all transmissions.
    #[cold]
    fn with_retransmissions(&self, rng: &mut fastrand::Rng, from: usize, to: usize, first: u64) -> u64 {
        let eta = self.eta.get();
        let mut earliest = first.min(eta + self.links[from][to].draw(rng));
        for relay in (0..SERVERS).filter(|relay| *relay != from && *relay != to) {
            let rank = (relay + SERVERS - from) % SERVERS - 1;
            let put_off = self.limits.slot.get() * rank as u64 + rng.u64(0..=self.limits.jitter_max.get());
            let had = self.links[from][relay].draw(rng);
            let relayed = had + eta + self.limits.omega.get() + put_off + self.links[relay][to].draw(rng);
            earliest = earliest.min(relayed);
        }
        earliest
    }

    /// Recomputes each server's D, from its own links and from the others' reports of theirs.
    fn refresh(&self, servers: &mut [Server; SERVERS], now: u64, tally: &mut Tally) {
        let now = LocalTime::new(now);
        servers.iter_mut().for_each(|server| server.bound.refresh(now));
        for from in 0..SERVERS {
            let told: Vec<_> = servers[from].bound.sketches().map(|(link, n, points)| (link, n, *points)).collect();
            for (to, server) in servers.iter_mut().enumerate().filter(|(to, _)| *to != from) {
                for (link, samples, points) in told.iter().filter(|(link, ..)| link.index() != to) {
                    let taken = server.bound.take_sketch(server_id(from), *link, *samples, points, now);
                    assert!(taken.is_ok(), "a server's own sketch is refused: {taken:?}");
                }
            }
        }
        for (server, d) in servers.iter_mut().zip(&mut tally.d) {
            let parts = server.bound.parts(0b111, self.eta, now);
            server.d = parts.d;
            let timeout = Span::new(parts.d.get() + self.eps.get());
            server.counter.set(now, parts.hops.map(|_| timeout));
            if parts.hops.is_some() {
                *d = (d.0 + parts.d.get(), d.1 + 1, d.2.max(parts.d.get()));
            }
        }
    }

    fn replay(&self, entries: u64, seed: u64) -> Tally {
        let (begun, mut rng, mut tally) = (thread_ns(), fastrand::Rng::with_seed(seed), Tally::new());
        let mut servers: [Server; SERVERS] = std::array::from_fn(|me| Server {
            bound: Bound::new(server_id(me), SERVERS, self.limits, Hops::Independent),
            counter: DeadlineMisses::default(),
            d: self.limits.ceil,
            read: [0; SERVERS],
            complete: 0,
        });
        let (mut ts, mut refresh) = (1_000_000_000, 0);
        for _ in 0..entries {
            ts += self.gaps.draw(&mut rng);
            if ts >= refresh {
                self.refresh(&mut servers, ts, &mut tally);
                refresh = ts + PUBLISH_EVERY.get();
            }
            let from = rng.usize(0..SERVERS);
            let (mut took, mut is_over, mut is_judged) = (0, false, true);
            for (to, server) in servers.iter_mut().enumerate() {
                let mut at = ts;
                if to != from {
                    let mut delay = self.links[from][to].draw(&mut rng);
                    server.bound.sample(server_id(from), Span::new(delay), None, LocalTime::new(ts));
                    if self.copies && delay > self.eta.get() {
                        delay = self.with_retransmissions(&mut rng, from, to, delay);
                    }
                    at = server.read[from].max(ts + delay);
                    server.read[from] = at;
                }
                server.complete = server.complete.max(at);
                took = took.max(at - ts);
                is_over |= at - ts > server.d.get() + self.eps.get();
                is_judged &= server.counter.is_in_force();
                if server.counter.is_late(Span::new(server.complete - ts)) {
                    let came = FrameArrival { at: LocalTime::new(at), unread_ns: 0, cause: Cause::Link };
                    if let Some(miss) = server.counter.delivered(LocalTime::new(ts), came) {
                        tally.found += 1;
                        tally.late_max = tally.late_max.max(miss.late.get());
                    }
                }
            }
            if is_judged {
                tally.judged += SERVERS as u64;
                tally.entries += 1;
                tally.over_d += u64::from(is_over);
                tally.completions[bucket(took)] += 1;
            }
        }
        tally.cpu_ns = thread_ns() - begun;
        tally
    }

    /// The p99.99 of the schedule that D bounds at a receiver: both hops of the worst pair, and the waits.
    fn truth(&self, to: usize) -> u64 {
        let others = || (0..SERVERS).filter(|index| *index != to);
        let pairs =
            others().flat_map(|relay| others().filter(move |from| *from != relay).map(move |from| (from, relay)));
        let hops = pairs.map(|(from, relay)| sum_point(&self.links[from][relay], &self.links[relay][to])).max();
        let waits = 2 * self.eta.get() + self.limits.omega.get() + self.limits.put_off(SERVERS).get();
        hops.unwrap_or(0) + waits
    }
}

fn server_id(at: usize) -> ServerId {
    ServerId::from_index(at).expect("there are three servers")
}

/// Simulates `entries` entries, using all processors.
pub(super) fn run(recorded: &Recorded, entries: u64, copies: bool) -> Result<Value, Failure> {
    let mut links = Vec::new();
    for from in 0..SERVERS {
        let mut row = Vec::new();
        for to in 0..SERVERS {
            let delays = recorded.delays.get(to).and_then(|delays| delays.get(from)?.as_ref());
            if from != to && delays.is_none() {
                return Err(format!("no delays from server {} to {} were recorded", from + 1, to + 1).into());
            }
            row.push(Table::of(|share| delays.and_then(|delays| delays.quantile(share)).unwrap_or(0)));
        }
        links.push(row);
    }
    let gap = 1e9 / RATE;
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "nanoseconds between two entries")]
    let gaps = Table::of(|share| (-(1.0 - share).ln() * gap) as u64 + 1);
    let world = World { links, gaps, limits: Limits::DEFAULT, eta: recorded.eta, eps: recorded.eps, copies };
    let threads = std::thread::available_parallelism().map_or(1, std::num::NonZero::get) as u64;
    let found = std::thread::scope(|scope| {
        let running: Vec<_> = (0..threads)
            .map(|seed| {
                scope.spawn({
                    let world = &world;
                    move || world.replay(entries / threads, seed)
                })
            })
            .collect();
        running.into_iter().try_fold(Tally::new(), |sum, thread| thread.join().map(|found| sum.plus(&found)))
    });
    let tally = found.map_err(|_| "a thread of the simulation panicked")?;
    Ok(metrics(&world, &tally))
}

fn metrics(world: &World, tally: &Tally) -> Value {
    let us = |ns: u64| round(count(ns) / 1e3);
    let per_10000 = |share: f64| round(share * 1e4);
    let (case2, over) = (Share::of(tally.found, tally.judged), Share::of(tally.over_d, tally.entries));
    // The receiver where D is furthest from the truth.
    let beside = tally.d.iter().enumerate().map(|(to, (sum, times, most))| {
        let (mean, truth) = (count(*sum) / count((*times).max(1)), world.truth(to));
        (mean / count(truth.max(1)), mean, *most, truth)
    });
    let (ratio, mean, most, truth) = beside.max_by(|a, b| a.0.total_cmp(&b.0)).unwrap_or_default();
    json!({
        "rate_per_s": RATE,
        "entries": tally.entries,
        "judged": tally.judged,
        "found": tally.found,
        "case2": case2,
        "late_max_us": us(tally.late_max),
        "d_us": round(mean / 1e3),
        "d_max_us": us(most),
        "true_point_us": us(truth),
        "d_to_true_point": {"found": round(ratio), "target_max": 3.0, "reached": ratio <= 3.0},
        "completion_point_us": us(tally.completion_point()),
        "over_d_per_10000": over.map(|over| json!({
            "found": per_10000(over.rate), "at_most": per_10000(over.rate_max), "target_max": 2.0,
            "reached": over.rate_max <= 2e-4,
        })),
        "eta_us": us(world.eta.get()),
        "eps_us": us(world.eps.get()),
        "cpu_ns_an_entry": round(count(tally.cpu_ns) / count(tally.entries.max(1))),
    })
}
