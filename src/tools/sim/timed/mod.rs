//! A harness with simulated time, for the scenarios (listed in `super`) that depend on timing. A datagram arrives after
//! its link's delay or never, and servers are called when they asked to be.
use std::collections::BTreeMap;

use ordain_protocol::replica::{Insurance, Replica};
use ordain_types::{Span, TxId};

use super::script::{A, B, C, Datagram, End, Sim};

mod black_holes;
mod delayed_acks;
mod distances;
mod failover;
mod idle;
mod lagging;
mod long_data;
mod overload;
mod pace;
mod rejoin;
mod retransmit;
mod slow;
mod state_transfer;
mod stops;

const MS: u64 = 1_000_000;
const US: u64 = 1_000;

/// A cluster with simulated time.
struct Timed {
    sim: Sim,
    now: u64,
    /// By sender, by receiver; none: the link is cut.
    delay: Vec<Vec<Option<u64>>>,
    /// By sender and receiver: longer datagrams are silently dropped.
    longest: Vec<Vec<usize>>,
    /// How long each server's link takes to send a byte, and until when it is busy. Zero: no time at all.
    ns_per_byte: u64,
    sending_until: Vec<u64>,
    /// This percentage of the datagrams is lost. As many are duplicated, and as many are late.
    fault_percent: u32,
    random: fastrand::Rng,
    flying: BTreeMap<(u64, u64), Datagram>,
    count: u64,
    /// By how much each server's clock is ahead; wraps.
    off: Vec<u64>,
    /// How often each server reads its input, all in one turn, as on a host with too few cores. Zero: immediately.
    every: Vec<u64>,
    /// A period, and for how long at its start a server runs. It is stopped for the rest.
    stutter: Vec<Option<(u64, u64)>>,
    /// Datagrams sent.
    sent: u64,
    /// Each request's send time and server, and each answer's server and latency.
    asked: Vec<(u64, usize)>,
    took: Vec<(usize, u64)>,
}

impl Timed {
    /// A formed cluster whose links all take `delay`, and that measures D.
    fn formed(servers: usize, delay: u64) -> Self {
        Self::of(Sim::formed(servers, None), delay)
    }

    /// Like `formed`, with existing servers.
    fn of(mut sim: Sim, delay: u64) -> Self {
        let servers = sim.replicas.len();
        for replica in &mut sim.replicas {
            replica.set_insurance(Insurance::Measured);
        }
        sim.wake_at = vec![0; servers];
        Self {
            sim,
            now: 0,
            delay: vec![vec![Some(delay); servers]; servers],
            longest: vec![vec![usize::MAX; servers]; servers],
            ns_per_byte: 0,
            sending_until: vec![0; servers],
            fault_percent: 0,
            random: fastrand::Rng::with_seed(1),
            flying: BTreeMap::new(),
            count: 0,
            off: vec![0; servers],
            every: vec![0; servers],
            stutter: vec![None; servers],
            sent: 0,
            asked: Vec::new(),
            took: Vec::new(),
        }
    }

    fn cut(&mut self, from: usize, to: usize) {
        self.delay[from][to] = None;
        self.delay[to][from] = None;
    }

    /// Sets all clocks.
    fn at(&mut self, now: u64) {
        self.now = self.now.max(now);
        self.sim.local = 10_000 * MS + self.now;
        for (clock, off) in self.sim.clocks.iter_mut().zip(&self.off) {
            *clock = (20_000 * MS + self.now).wrapping_add(*off);
        }
    }

    /// Puts sent datagrams in flight, and records answers.
    fn collect(&mut self) {
        let mut queue = std::mem::take(&mut self.sim.queue);
        if self.ns_per_byte > 0 {
            queue = long_data::in_batches(queue);
        }
        for datagram in queue {
            self.sent += 1;
            let leaves_at = self.send_on_link(&datagram);
            let Some(delay) = self.delay[datagram.from][datagram.to] else { continue };
            if datagram.body.len() + ordain_wire::OVERHEAD > self.longest[datagram.from][datagram.to] {
                continue;
            }
            let is_lost = self.random.u32(0..100) < self.fault_percent;
            let is_twice = self.random.u32(0..100) < self.fault_percent;
            let is_late = self.random.u32(0..100) < self.fault_percent;
            let delay = delay + if is_late { self.random.u64(0..=delay.min(MS)) } else { 0 };
            if is_lost {
                continue;
            }
            let copies = if is_twice { 2 } else { 1 };
            let arrival = (leaves_at + delay).next_multiple_of(self.every[datagram.to].max(1));
            for datagram in std::iter::repeat_n(datagram, copies) {
                self.count += 1;
                self.flying.insert((self.runs_at(datagram.to, arrival), self.count), datagram);
            }
        }
        let early = std::mem::take(&mut self.sim.ends).into_iter();
        let early = early.filter(|(_, end)| matches!(end, End::Provisional(_))).map(|(waiter, _)| waiter);
        let certain = std::mem::take(&mut self.sim.answers).into_iter().map(|(waiter, _)| waiter);
        for waiter in early.chain(certain) {
            let (since, server) = self.asked[waiter as usize];
            self.took.push((server, self.now - since));
        }
    }

    /// Queues a datagram on its sender's link, and returns when it has left.
    fn send_on_link(&mut self, datagram: &Datagram) -> u64 {
        /// The bytes of UDP, IP and Ethernet, with its preamble and gap.
        const FRAMING: usize = 66;
        let bytes = (datagram.body.len() + ordain_wire::OVERHEAD + FRAMING) as u64;
        let until = &mut self.sending_until[datagram.from];
        *until = self.now.max(*until) + bytes * self.ns_per_byte;
        *until
    }

    /// The first time from `at` on at which a server runs.
    fn runs_at(&self, server: usize, at: u64) -> u64 {
        match self.stutter[server] {
            Some((period, runs)) if at % period >= runs => at.checked_next_multiple_of(period).unwrap_or(u64::MAX),
            _ => at,
        }
    }

    /// Time goes on until `until`.
    fn run(&mut self, until: u64) {
        loop {
            let arrival = self.flying.first_key_value().map(|((at, _), _)| *at);
            // `wake_at` is in the replicas' local time, which is ahead of `self.now` by this much.
            let base = 10_000 * MS;
            let wakes = self.sim.wake_at.iter().enumerate();
            let (wake, server) =
                wakes.map(|(server, at)| (self.runs_at(server, at.saturating_sub(base)), server)).min().unwrap();
            let next = arrival.unwrap_or(u64::MAX).min(wake);
            if next > until {
                self.at(until);
                return;
            }
            self.at(next);
            if arrival == Some(next) {
                self.deliver_next();
            } else {
                self.sim.turn(server);
            }
            self.collect();
        }
    }

    /// Delivers the earliest datagram. A server that does not always run reads all that has waited for it in one turn.
    fn deliver_next(&mut self) {
        let ((at, _), first) = self.flying.pop_first().expect("one is in flight");
        let server = first.to;
        let mut batch = vec![first];
        if self.every[server] > 0 || self.stutter[server].is_some() {
            let together = self.flying.extract_if((at, 0)..(at + 1, 0), |_, other| other.to == server);
            batch.extend(together.map(|(_, datagram)| datagram));
        }
        self.sim.deliver_all(&batch);
    }

    fn ask_without_turn(&mut self, server: usize) {
        let waiter = u32::try_from(self.asked.len()).unwrap();
        self.asked.push((self.now, server));
        self.sim.ask_without_turn(server, Self::tx(waiter), u64::from(waiter) + 1, waiter);
    }

    fn ask(&mut self, server: usize) {
        self.ask_without_turn(server);
        self.sim.turn(server);
        self.collect();
    }

    /// The transaction of a request.
    fn tx(waiter: u32) -> TxId {
        let mut tx = [0; 16];
        tx[..4].copy_from_slice(&waiter.to_le_bytes());
        TxId::new(tx)
    }

    /// Requests at all of these servers in turn, one every `every`, for `length`.
    fn load(&mut self, servers: &[usize], every: u64, length: u64) {
        let until = self.now + length;
        for server in servers.iter().cycle() {
            if self.now >= until {
                break;
            }
            self.ask(*server);
            self.run(self.now + every);
        }
    }

    fn counters(&self, counter: impl Fn(&ordain_protocol::replica::Counters) -> u64) -> u64 {
        self.sim.replicas.iter().map(|replica| counter(replica.counters())).sum()
    }
}

/// D is the ceiling until a link has 100 samples. It then equals both hops plus the timeouts, a few hundred
/// microseconds on a fast network. Delays are published, so servers also know each other's links.
#[test]
fn d_is_the_ceiling_until_delays_are_known_and_then_follows_them() {
    let mut timed = Timed::formed(3, 50 * US);
    timed.run(50 * MS);
    assert!(timed.sim.replicas.iter().all(|replica| replica.bound() == Some(Span::millis(100))));
    timed.load(&[A, B, C], 500 * US, 1_000 * MS);
    for replica in &timed.sim.replicas {
        let parts = replica.bound_parts();
        let hops = parts.hops.unwrap().get();
        assert!((100 * US..=110 * US).contains(&hops), "two ways of 50 us each: {parts:?}");
        assert_eq!(replica.bound(), Some(parts.d));
        assert!(parts.d < Span::millis(1), "{parts:?}");
        let counters = replica.counters();
        assert!(counters.completions > 1_000 && counters.over_timeout == 0 && counters.suspicions == 0, "{counters:?}");
    }
}

/// A slower link raises D at every server that depends on it.
#[test]
fn d_follows_a_link_that_has_become_slow() {
    let mut timed = Timed::formed(3, 50 * US);
    timed.load(&[A, B, C], 500 * US, 1_000 * MS);
    let before = timed.sim.replicas[B].bound().unwrap();
    timed.delay[A][C] = Some(3 * MS);
    timed.load(&[A, B, C], 500 * US, 2_000 * MS);
    // B waits for what A sends to C and C passes on.
    let after = timed.sim.replicas[B].bound().unwrap();
    assert!(after.get() > before.get() + 2 * MS, "{before} then {after}");
}

/// S45: a clock steps by 10 ms for 50 ms. The statistics of its links restart, and D recovers within a second.
#[test]
fn s45_d_is_back_within_a_second_of_a_clock_that_stepped() {
    let mut timed = Timed::formed(3, 50 * US);
    timed.load(&[A, B, C], 500 * US, 1_000 * MS);
    let before: Vec<_> = timed.sim.replicas.iter().map(|replica| replica.bound().unwrap().get()).collect();
    assert!(before.iter().all(|bound| *bound < MS), "{before:?}");
    timed.off[A] = 10 * MS;
    timed.load(&[A, B, C], 500 * US, 50 * MS);
    timed.off[A] = 0;
    timed.load(&[A, B, C], 500 * US, 1_000 * MS);
    for (replica, before) in timed.sim.replicas.iter().zip(before) {
        let after = replica.bound().unwrap().get();
        assert!(after <= before + 100 * US, "{before} ns then {after} ns");
    }
    assert!(timed.sim.replicas[A].counters().clock_steps >= 2);
}

/// S43 (relays and ASK): A and B cannot hear each other, both reach C, for half a second. Nobody is suspected by a
/// majority, so there is no epoch; C relays what each of them lacks, and everything is answered within D.
#[test]
fn s43_two_that_do_not_hear_each_other_cost_no_epoch_and_answers_come_within_d() {
    let mut timed = Timed::formed(3, 50 * US);
    timed.load(&[A, B, C], 500 * US, 1_500 * MS);
    timed.run(timed.now + 5 * MS);
    let bounds: Vec<u64> = timed.sim.replicas.iter().map(|replica| replica.bound().unwrap().get()).collect();
    assert!(bounds.iter().all(|bound| *bound < MS), "{bounds:?}");
    timed.took.clear();
    timed.cut(A, B);
    timed.load(&[A, B, C], 500 * US, 500 * MS);
    timed.run(timed.now + 5 * MS);
    assert!(timed.took.len() >= 990, "{} answers", timed.took.len());
    assert!(timed.counters(|counters| counters.frames_relayed) > 0);
    assert!(timed.sim.replicas.iter().all(|replica| replica.configuration().unwrap().epoch.get() == 0), "an epoch");
    let (longest, server) = timed.took.iter().map(|(server, took)| (*took, *server)).max().unwrap();
    assert!(longest < bounds[server], "{longest} ns at index {server} of {bounds:?}");
}

/// S46: each peer has its own retransmission timeout, so frames to one distant peer are not all sent twice; at most 7
/// datagrams an entry.
#[test]
fn s46_one_distant_peer_costs_at_most_seven_datagrams_an_entry() {
    let mut timed = Timed::formed(3, 50 * US);
    timed.wait_for_the_slowest();
    for near in [A, B] {
        timed.delay[near][C] = Some(2 * MS);
        timed.delay[C][near] = Some(2 * MS);
    }
    timed.load(&[A, B], 5 * MS, 1_500 * MS);
    assert!(timed.sim.replicas[A].eta_of(timed.sim.replicas[B].sender().server) < Span::millis(1));
    assert!(timed.sim.replicas[A].eta_of(timed.sim.replicas[C].sender().server) > Span::millis(4));
    let sent = timed.sent;
    let asked = timed.asked.len() as u64;
    timed.load(&[A, B], 5 * MS, 1_000 * MS);
    let sent = timed.sent - sent;
    let entries = timed.asked.len() as u64 - asked;
    assert_eq!(entries, 200);
    assert!(sent <= 7 * entries, "{sent} datagrams, {entries} entries");
}

/// A deadline miss. A's entry takes 3 ms to reach B, directly or via C. B's D is below 1 ms, so ordering by deadline
/// would have ordered B's next entry too early. There is no miss for the entry that B stamps less than D before A's
/// arrives, or at C, which had A's entry in time.
#[test]
fn a_deadline_miss_is_counted_only_where_it_happens() {
    let mut timed = Timed::formed(3, 50 * US);
    timed.load(&[A, B, C], 500 * US, 1_000 * MS);
    timed.run(timed.now + 5 * MS);
    assert!(timed.sim.replicas.iter().all(|replica| replica.bound().unwrap() < Span::millis(1)));
    let before = timed.sim.replicas[B].counters().judged;
    assert!(before > 1_000 && timed.counters(|counters| counters.case2.iter().sum()) == 0);
    timed.delay[A][B] = Some(3 * MS);
    timed.delay[C][B] = Some(3 * MS);
    timed.ask(A);
    timed.run(timed.now + 200 * US);
    timed.ask(B);
    timed.run(timed.now + 2_700 * US);
    timed.ask(B);
    timed.delay[A][B] = Some(50 * US);
    timed.delay[C][B] = Some(50 * US);
    timed.run(timed.now + 10 * MS);
    assert_eq!(timed.took.len(), timed.asked.len());
    let found: Vec<_> = timed.sim.replicas.iter().map(|replica| replica.counters().case2).collect();
    assert_eq!(found, [[0, 0, 0], [0, 1, 0], [0, 0, 0]]);
    let of_b = timed.sim.replicas[B].counters();
    assert_eq!(of_b.judged, before + 3);
    assert!((MS..3 * MS).contains(&of_b.case2_late_ns), "{} ns", of_b.case2_late_ns);
}

/// A frame that one peer has not acknowledged is retransmitted to it once, after the retransmission timeout.
#[test]
fn a_lost_frame_is_retransmitted_once_to_the_peer_that_lacks_it() {
    let mut timed = Timed::formed(3, 50 * US);
    timed.load(&[A], 500 * US, 500 * MS);
    timed.run(timed.now + 5 * MS);
    assert_eq!(timed.counters(|counters| counters.frames_again), 0, "nothing was late");
    timed.delay[A][B] = None;
    timed.ask(A);
    timed.delay[A][B] = Some(50 * US);
    timed.run(timed.now + 5 * MS);
    let of_a = timed.sim.replicas[A].counters();
    assert_eq!((of_a.frames_again, timed.took.len()), (1, timed.asked.len()));
}

/// If a sender dies after reaching some peers, one of them relays to the rest. Ranking ensures that only
/// one does.
#[test]
fn one_peer_relays_for_a_sender_that_died_after_its_first_send() {
    let mut timed = Timed::formed(5, 10 * US);
    timed.load(&[A, B, C, 3, 4], 500 * US, 1_000 * MS);
    timed.run(timed.now + 5 * MS);
    let before = timed.counters(|counters| counters.frames_relayed);
    timed.delay[A][4] = None;
    timed.ask(A);
    for other in 0..5 {
        timed.cut(A, other);
    }
    // The datagrams to B, C and the fourth are in flight: only what A would send next is lost.
    timed.run(timed.now + 300 * US);
    assert_eq!(timed.counters(|counters| counters.frames_relayed) - before, 1);
    let relayed: Vec<u64> = timed.sim.replicas.iter().map(|replica| replica.counters().frames_relayed).collect();
    assert!(relayed[B] > 0, "the next after A relays: {relayed:?}");
    assert!(timed.sim.replicas.iter().all(Replica::is_member));
}

/// R-SUSPECT: a suspicion ends when the awaited message arrives, not when D grows. Otherwise a change that it started
/// would find no stream to close.
#[test]
fn a_suspicion_ends_with_what_is_heard_and_not_with_a_longer_d() {
    let mut sim = Sim::formed(3, None);
    sim.set_failure_timeout(Span::millis(50));
    for _ in 0..19 {
        sim.local += 5 * MS;
        sim.turn(A);
    }
    assert_eq!(sim.replicas[A].suspects(), 0b110);
    sim.replicas[A].set_insurance(Insurance::Fixed(Span::millis(500)));
    sim.local += 5 * MS;
    sim.turn(A);
    assert_eq!(sim.replicas[A].suspects(), 0b110);
    sim.heartbeat(B);
    sim.pass(B, A);
    assert_eq!(sim.replicas[A].suspects(), 0b100);
}

/// A leaving server finishes its requests. One change then closes its stream at full length, without
/// a suspicion or a wait for D. The others continue after it stops.
#[test]
fn a_server_that_leaves_is_closed_by_one_change_and_nobody_waits_for_it() {
    let mut timed = Timed::formed(3, 50 * US);
    timed.load(&[A, B, C], 500 * US, 1_000 * MS);
    timed.ask(C);
    timed.sim.replicas[C].drain();
    timed.sim.turn(C);
    timed.collect();
    assert!(!timed.sim.replicas[C].is_drained(), "its last entry is in flight");
    let before = timed.took.len();
    timed.load(&[A, B], 100 * US, 5 * MS);
    let me = timed.sim.replicas[C].sender().server;
    for replica in &timed.sim.replicas {
        let held = replica.configuration().unwrap();
        assert_eq!((held.epoch.get(), held.open_row(me)), (1, None));
        let cut = held.rows().iter().find(|row| !row.open).unwrap();
        assert_eq!(
            (cut.stream.server, cut.base.get()),
            (me, timed.asked.iter().filter(|(_, at)| *at == C).count() as u64)
        );
    }
    assert!(timed.sim.replicas[C].is_drained());
    assert_eq!(timed.counters(|counters| counters.suspicions), 0);
    for other in 0..3 {
        timed.cut(C, other);
    }
    timed.load(&[A, B], 500 * US, 200 * MS);
    timed.run(timed.now + 5 * MS);
    assert_eq!(timed.took.len(), timed.asked.len());
    // A change adds one and a half round trips to an entry's own round trip.
    let longest = timed.took[before..].iter().map(|(_, took)| *took).max().unwrap();
    assert!(longest <= 400 * US, "{longest} ns");
}

/// A majority of streams stays open. If two of three servers leave at once, only one is closed.
#[test]
fn of_servers_that_leave_at_once_only_as_many_are_closed_as_leave_a_majority() {
    let mut timed = Timed::formed(3, 50 * US);
    timed.load(&[A, B, C], 500 * US, 1_000 * MS);
    for server in [B, C] {
        timed.sim.replicas[server].drain();
    }
    timed.run(timed.now + 50 * MS);
    let held = *timed.sim.replicas[A].configuration().unwrap();
    assert_eq!((held.epoch.get(), held.open_places()), (1, 0b101));
    timed.load(&[A], 500 * US, 10 * MS);
    timed.run(timed.now + 5 * MS);
    assert_eq!(timed.took.len(), timed.asked.len(), "whoever is not closed helps until it goes");
}

/// R-PROVISIONAL: after a crash clients of the survivors wait for D, and not for the epoch change that then begins.
#[test]
fn at_the_deadline_a_crash_costs_d_and_no_more() {
    let mut timed = Timed::of(Sim::formed_to_answer_in(Span::millis(50), None), 25 * US);
    timed.load(&[A, B, C], 200 * US, 1_000 * MS);
    assert_eq!(timed.counters(|counters| counters.provisional), 0, "nothing took longer than D");
    for other in 0..3 {
        timed.cut(C, other);
    }
    let before = timed.took.len();
    let bound = timed.sim.replicas[A].bound().max(timed.sim.replicas[B].bound()).unwrap().get();
    timed.load(&[A, B], 20 * US, 100 * MS);
    timed.run(timed.now + 5 * MS);
    let longest = timed.took[before..].iter().map(|(_, took)| *took).max().unwrap();
    // The change alone takes two round trips, 100 us.
    assert!((bound - 20 * US..=bound + 5 * US).contains(&longest), "{longest} ns of {bound}");
    let given = timed.counters(|counters| counters.provisional);
    let confirmed = timed.counters(|counters| counters.confirmed);
    assert!(given > 1 && given == confirmed, "{given} {confirmed}");
    assert_eq!(timed.counters(|counters| counters.misorders), 0);
}
