//! Times a sample of all requests, and measures the two ends of a timed request's stay in this server: its wait in the
//! socket, and its answer's wait in the ring.
//!
//! A sampled request is timed exactly like one for which a load test asks. Only its TIMING goes to the metrics, and not
//! to the client.
//! **Why by count.** One request in so many is sampled, and not one in so much time. Otherwise the burst after a pause
//! would get a single sample, and the slowest requests would count least.
//! **Limits**: about [`SAMPLES_PER_S`], and one in a datagram. **Not here**: all that lies between the two ends
//! (`order::timing`).
use ordain_os::clock;
use ordain_stats::metrics::Ingress;
use ordain_types::{LocalTime, RequestNo, Span, Timestamp};
use ordain_wire::BodyWriter;
use ordain_wire::timing::{Timed, Timing};

use crate::messages::{Outgoing, RequestSlot};

/// A sample costs a few microseconds. A minute has enough of them for a p99.
const SAMPLES_PER_S: u64 = 20;
/// How often the distance between samples is set by the rate.
const RATE_EVERY: Span = Span::secs(1);
/// The distance between samples grows by at most this factor at a time, since a burst says little about the rate.
const GROWTH_MAX: u64 = 16;
/// How many samples may be in flight that their clients have timed too.
const SHARED_MAX: usize = 64;

/// Chooses the requests that are sampled, and records their times.
#[derive(Debug)]
pub(super) struct Sampler {
    /// The next request is a sample.
    is_due: bool,
    /// How many more requests pass before one is due.
    countdown: u64,
    one_in: u64,
    /// The requests of the latest datagram that had any.
    burst: u64,
    /// The requests and samples since `one_in` was last set.
    requests: u64,
    samples: u64,
    since: LocalTime,
    random: fastrand::Rng,
    /// The echo of the samples that no client has asked for.
    own_echo: u64,
    /// The other samples, by request and echo.
    shared: Box<[Option<(RequestNo, u64)>; SHARED_MAX]>,
}

/// Who gets a TIMING.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Recipient {
    Client,
    Nobody,
}

impl Sampler {
    /// `process` is the same for all ingresses, because a request may be answered through another than it came by.
    pub(super) fn new(process: u64) -> Self {
        let mut random = fastrand::Rng::with_seed(process);
        Self {
            is_due: false,
            countdown: 1,
            one_in: 1,
            burst: 1,
            requests: 0,
            samples: 0,
            since: LocalTime::default(),
            own_echo: random.u64(..),
            random,
            shared: Box::new([None; SHARED_MAX]),
        }
    }

    /// Counts the requests of a datagram that has been read.
    #[inline(always)]
    pub(super) fn count(&mut self, requests: u64, now: LocalTime) {
        if requests == 0 {
            return;
        }
        self.requests += requests;
        self.burst = requests;
        if now.since(self.since) >= RATE_EVERY {
            self.follow_rate(now);
            // If the rate has fallen, the old countdown could last for hours.
            self.draw();
        }
        self.countdown = self.countdown.saturating_sub(requests);
        self.is_due = self.countdown == 0;
    }

    /// How a request is timed, if at all. `asked` is its client's wish.
    #[inline(always)]
    pub(super) fn choose(&mut self, request: RequestNo, asked: Option<Timed>, now: LocalTime) -> Option<Timed> {
        if self.is_due { Some(self.begin(request, asked, now)) } else { asked }
    }

    #[cold]
    fn begin(&mut self, request: RequestNo, asked: Option<Timed>, now: LocalTime) -> Timed {
        self.is_due = false;
        self.samples += 1;
        if self.samples > 2 * SAMPLES_PER_S {
            // The rate has jumped.
            self.follow_rate(now);
        }
        self.draw();
        let Some(asked) = asked else { return Timed { echo: self.own_echo } };
        self.shared[shared_index(request, asked.echo)] = Some((request, asked.echo));
        asked
    }

    /// Chooses how many requests pass until the next sample. A fixed distance could keep missing a periodic client.
    fn draw(&mut self) {
        // A sample is split from its run, so most datagrams with several requests are left whole, at any rate.
        let mean = self.one_in.max(2 * (self.burst - 1));
        self.countdown = self.random.u64(1..2 * mean);
    }

    /// Sets the distance between samples by the rate since the last call.
    #[cold]
    fn follow_rate(&mut self, now: LocalTime) {
        let per_s = self.requests.saturating_mul(1_000_000) / (now.since(self.since).get() / 1_000).max(1);
        let distance = self.requests / self.samples.max(1);
        self.one_in = (per_s / SAMPLES_PER_S).min(GROWTH_MAX * distance).max(1);
        self.requests = 0;
        self.samples = 0;
        self.since = now;
    }

    /// Adds the time that a TIMING has waited in its slot to its queues, and records it if it is of a sample.
    #[cold]
    pub(super) fn finish(&mut self, slot: &mut Outgoing, metrics: &Ingress) -> Recipient {
        let Some(mut timing) = Timing::of(slot.message()) else { return Recipient::Client };
        timing.queues = Span::new(timing.queues.get() + clock::monotonic().since(slot.at).get());
        if timing.echo == self.own_echo {
            record(&timing, metrics);
            return Recipient::Nobody;
        }
        let shared = &mut self.shared[shared_index(timing.request, timing.echo)];
        if *shared == Some((timing.request, timing.echo)) {
            *shared = None;
            record(&timing, metrics);
        }
        let fits = timing.put(&mut BodyWriter::new(&mut slot.bytes));
        debug_assert!(fits.is_ok(), "it takes its own place");
        Recipient::Client
    }
}

fn shared_index(request: RequestNo, echo: u64) -> usize {
    usize::from(request.get().wrapping_add(echo).to_le_bytes()[0]) % SHARED_MAX
}

fn record(timing: &Timing, metrics: &Ingress) {
    // In the order of `ordain_stats::metrics::PARTS`.
    let parts = [timing.queues, timing.network, timing.disk, timing.peer].map(Span::get);
    for (histogram, ns) in metrics.part_ns.iter().zip(parts) {
        histogram.record(ns);
    }
    metrics.request_ns.record(parts.iter().sum());
    for peer in timing.slow_peers {
        metrics.late_peer_ns[peer.index()].add(timing.peer.get());
    }
}

/// When a datagram reached this host. `stamp` is the kernel's timestamp of the datagram that was received last, and
/// `read_at` is when the worker got the one in question.
pub(super) fn arrival(stamp: Option<Timestamp>, read_at: LocalTime) -> LocalTime {
    // If the datagram has waited in the backlog, `stamp` is of a later one, and `read_at` is the nearer time.
    stamp.and_then(clock::arrival).map_or(read_at, |arrived| arrived.min(read_at))
}

/// Marks a request as timed.
#[cold]
pub(super) fn mark(slot: &mut RequestSlot, timed: Timed, stamp: Option<Timestamp>) {
    slot.set_timed(timed, arrival(stamp, slot.at));
}

#[cfg(test)]
mod tests {
    use ordain_stats::file::Owner;
    use ordain_types::ServerSet;

    use super::*;

    /// The samples among so many requests, which are spread evenly over one second.
    fn samples_in(sampler: &mut Sampler, second: u64, requests: u64) -> usize {
        let is_sampled = |index: &u64| {
            let now = LocalTime::new(Span::secs(second).get() + index * 1_000_000_000 / requests);
            let timed = sampler.choose(RequestNo::new(*index), None, now);
            sampler.count(1, now);
            timed.is_some()
        };
        (0..requests).filter(is_sampled).count()
    }

    #[test]
    fn the_samples_of_a_second_stay_few_at_any_rate() {
        let mut sampler = Sampler::new(1);
        assert_eq!([1, 2].map(|second| samples_in(&mut sampler, second, 10)), [9, 10]);
        let at_the_jump = samples_in(&mut sampler, 3, 100_000);
        assert!(at_the_jump < 200, "{at_the_jump}");
        let later: usize = (4..14).map(|second| samples_in(&mut sampler, second, 100_000)).sum();
        assert!((150..300).contains(&later), "{later}");
        let after_the_fall = [14, 15, 16, 17].map(|second| samples_in(&mut sampler, second, 10));
        assert_eq!(after_the_fall[3], 10, "{after_the_fall:?}");
    }

    #[test]
    fn only_samples_are_recorded_and_only_clients_that_asked_are_told() {
        let metrics = Owner::<Ingress>::in_memory();
        let mut sampler = Sampler::new(1);
        let request = RequestNo::new(5);
        let mut run = |is_due, asked| {
            sampler.is_due = is_due;
            let timed = sampler.choose(request, asked, LocalTime::default()).unwrap();
            let [queues, network, disk, peer] = [1, 2, 3, 4].map(Span::millis);
            let [slow_links, slow_disks, slow_peers] = [ServerSet::default(); 3];
            let timing =
                Timing { request, echo: timed.echo, queues, network, disk, peer, slow_links, slow_disks, slow_peers };
            let mut slot = Outgoing { at: LocalTime::NEVER, ..Outgoing::default() };
            let mut body = BodyWriter::new(&mut slot.bytes);
            timing.put(&mut body).unwrap();
            slot.len = body.len();
            (sampler.finish(&mut slot, &metrics), metrics.request_ns.sum() / 1_000_000)
        };
        assert_eq!(run(true, None), (Recipient::Nobody, 10));
        assert_eq!(run(true, Some(Timed { echo: 7 })), (Recipient::Client, 20));
        assert_eq!(run(false, Some(Timed { echo: 7 })), (Recipient::Client, 20));
    }
}
