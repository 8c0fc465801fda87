//! The network between simulated servers and clients: when a datagram arrives, how often, if at all.
//!
//! **Why integers only.** A seed must give the same schedule on every machine; logarithms differ between them.
//! **Invariants**: without faults every datagram arrives once and in order of sending on its link, unless the link
//! has a limited bandwidth and its queue is full.
//! **Limits**: two copies of a datagram. **Not here**: what is in a datagram.
use super::{Faults, Tally};

/// The endpoint of all clients. The endpoint of a server is its index.
pub(super) const OUTSIDE: usize = ordain_types::SERVERS_MAX;
const ENDPOINTS: usize = OUTSIDE + 1;

/// The rate of a link, and the queue in front of it, which drops what it cannot hold.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Bandwidth {
    pub(crate) mbits: u64,
    pub(crate) queue_bytes: u64,
}

impl Bandwidth {
    /// How long the link takes to send so many bytes.
    const fn time_ns(self, bytes: u64) -> u64 {
        bytes * 8_000 / self.mbits
    }
}

/// One direction between two endpoints.
#[derive(Clone, Copy, Debug, Default)]
struct Link {
    delay_ns: u64,
    /// A further delay that neither varies nor heals.
    distance_ns: u64,
    jitter_ns: u64,
    loss_ppm: u32,
    cut_until: u64,
    /// A further loss, and when it ends.
    leak_ppm: u32,
    leak_until: u64,
    /// A further delay, and when it ends.
    lag_ns: u64,
    lag_until: u64,
    /// When the last datagram arrives: an earlier arrival after it is a reordering.
    newest_arrival: u64,
    /// A limit that does not heal, and when the queue will be empty.
    bandwidth: Option<Bandwidth>,
    busy_until: u64,
}

impl Link {
    /// Queues a datagram, and returns when it has left the queue. `None` if the queue is full.
    fn enqueue(&mut self, len: usize, now: u64) -> Option<u64> {
        let Some(bandwidth) = self.bandwidth else { return Some(now) };
        let leaves_at = self.busy_until.max(now) + bandwidth.time_ns(len as u64);
        if leaves_at - now > bandwidth.time_ns(bandwidth.queue_bytes) {
            return None;
        }
        self.busy_until = leaves_at;
        Some(leaves_at)
    }
}

/// All links.
#[derive(Debug)]
pub(super) struct Network {
    links: [[Link; ENDPOINTS]; ENDPOINTS],
    faulty: bool,
    twice_ppm: u32,
    late_ppm: u32,
}

/// True `ppm` times in a million.
pub(super) fn chance(rng: &mut fastrand::Rng, ppm: u32) -> bool {
    rng.u32(0..1_000_000) < ppm
}

impl Network {
    /// Draws a random network: the schedule's overall delay and loss, and each link's variation.
    pub(super) fn draw(rng: &mut fastrand::Rng, faults: Faults) -> Self {
        let faulty = faults != Faults::None;
        let scale = [20_000, 20_000, 60_000, 200_000][rng.usize(0..4)];
        let loss_ppm = [10_000, 30_000, 80_000, 200_000][rng.usize(0..4)];
        let jitter = [1, 1, 3][rng.usize(0..3)];
        let mut links = [[Link::default(); ENDPOINTS]; ENDPOINTS];
        for link in links.iter_mut().flatten() {
            link.delay_ns = scale / 2 + rng.u64(0..scale);
            link.jitter_ns = jitter * scale;
            link.loss_ppm = if faulty { rng.u32(0..=loss_ppm) + loss_ppm / 2 } else { 0 };
            if faulty && rng.u32(0..16) == 0 {
                // A slow link: everything on it comes late, always.
                link.delay_ns *= rng.u64(5..40);
            }
        }
        let twice_ppm = if faulty { [5_000, 50_000, 150_000][rng.usize(0..3)] } else { 0 };
        let late_ppm = [2_000, 20_000, 100_000][rng.usize(0..3)];
        Self { links, faulty, twice_ppm, late_ppm }
    }

    /// Turns off the faults that are not kept.
    pub(super) fn keep_faults(&mut self, losses: bool, duplicates: bool, stragglers: bool) {
        if !losses {
            for link in self.links.iter_mut().flatten() {
                link.loss_ppm = 0;
            }
        }
        if !duplicates {
            self.twice_ppm = 0;
        }
        if !stragglers {
            self.late_ppm = 0;
        }
    }

    /// The faults end: what is sent from now on arrives, once and soon.
    pub(super) fn heal(&mut self) {
        self.faulty = false;
        self.late_ppm = 0;
        for link in self.links.iter_mut().flatten() {
            link.loss_ppm = 0;
            link.cut_until = 0;
            link.leak_until = 0;
            link.lag_until = 0;
            link.delay_ns = link.delay_ns.min(400_000);
            // New datagrams may overtake those still in transit, so that none waits behind a straggler.
            link.newest_arrival = 0;
        }
    }

    /// From now on, every datagram takes exactly this long.
    #[cfg(test)]
    pub(super) fn set_delay(&mut self, delay_ns: u64) {
        self.late_ppm = 0;
        for link in self.links.iter_mut().flatten() {
            link.delay_ns = delay_ns;
            link.jitter_ns = 0;
        }
    }

    /// Puts `to` this much further from `from`, for good.
    pub(super) fn lengthen(&mut self, from: usize, to: usize, distance_ns: u64) {
        self.links[from][to].distance_ns = distance_ns;
    }

    /// Limits the links between the clients and all servers, for good.
    pub(crate) fn limit_clients(&mut self, bandwidth: Bandwidth) {
        for server in 0..OUTSIDE {
            self.links[server][OUTSIDE].bandwidth = Some(bandwidth);
            self.links[OUTSIDE][server].bandwidth = Some(bandwidth);
        }
    }

    /// In a third of the schedules, limits the clients' links. In half of those, the servers' links are limited too.
    ///
    /// It has a generator of its own, so that the rest of a schedule is drawn as without limits.
    pub(super) fn draw_bandwidths(&mut self, seed: u64) {
        let mut random = fastrand::Rng::with_seed(seed ^ 0x6261_6e64);
        if random.u32(0..3) > 0 {
            return;
        }
        let mbits = [10, 30, 100][random.usize(0..3)];
        self.limit_clients(Bandwidth { mbits, queue_bytes: [12_000, 40_000, 300_000][random.usize(0..3)] });
        if random.bool() {
            self.limit_servers(Bandwidth { mbits: [100, 1_000][random.usize(0..2)], queue_bytes: 300_000 });
        }
    }

    /// Limits the links between all servers, for good.
    pub(crate) fn limit_servers(&mut self, bandwidth: Bandwidth) {
        for link in self.links[..OUTSIDE].iter_mut().flat_map(|from| &mut from[..OUTSIDE]) {
            link.bandwidth = Some(bandwidth);
        }
    }

    /// Nothing gets through from `from` to `to` before `until`.
    pub(super) fn cut(&mut self, from: usize, to: usize, until: u64) {
        self.links[from][to].cut_until = until;
    }

    /// A further share of the datagrams from `from` to `to` is lost before `until`.
    pub(super) fn leak(&mut self, from: usize, to: usize, loss_ppm: u32, until: u64) {
        self.links[from][to].leak_ppm = loss_ppm;
        self.links[from][to].leak_until = until;
    }

    /// All datagrams to and from `endpoint` take longer before `until`.
    pub(super) fn slow_down(&mut self, endpoint: usize, delay_ns: u64, until: u64) {
        for other in 0..ENDPOINTS {
            for (from, to) in [(endpoint, other), (other, endpoint)] {
                self.links[from][to].lag_ns = delay_ns;
                self.links[from][to].lag_until = until;
            }
        }
    }

    /// When the copies of a datagram of `len` bytes arrive that is sent now.
    pub(super) fn send(
        &mut self,
        rng: &mut fastrand::Rng,
        tally: &mut Tally,
        [from, to]: [usize; 2],
        len: usize,
        now: u64,
    ) -> impl Iterator<Item = u64> + use<> {
        let link = &mut self.links[from][to];
        let copies = 1 + usize::from(self.faulty && chance(rng, self.twice_ppm));
        let mut arrivals = [None; 2];
        let Some(leaves_at) = link.enqueue(len, now) else {
            tally.losses += 1;
            return arrivals.into_iter().flatten();
        };
        tally.duplicated += copies as u64 - 1;
        for arrival in arrivals.iter_mut().take(copies) {
            let leaks = now < link.leak_until && chance(rng, link.leak_ppm);
            if now < link.cut_until || leaks || (link.loss_ppm > 0 && chance(rng, link.loss_ppm)) {
                tally.losses += 1;
                continue;
            }
            let mut delay = link.delay_ns + rng.u64(0..=link.jitter_ns);
            if chance(rng, self.late_ppm) {
                // The delay doubles 1 to 8 times, each count half as likely as the one before. A byte has 56 leading
                // zeros or more.
                delay <<= 1 + rng.u64(1..256).leading_zeros().min(63).saturating_sub(56);
            }
            if now < link.lag_until {
                delay += link.lag_ns;
            }
            let mut at = leaves_at + link.distance_ns + delay;
            if at < link.newest_arrival {
                if self.faulty {
                    tally.reordered += 1;
                } else {
                    at = link.newest_arrival;
                }
            }
            link.newest_arrival = link.newest_arrival.max(at);
            *arrival = Some(at);
        }
        arrivals.into_iter().flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limited_link_spaces_datagrams_and_drops_those_that_its_queue_cannot_hold() {
        let mut rng = fastrand::Rng::with_seed(7);
        let mut tally = Tally::default();
        let mut network = Network::draw(&mut rng, Faults::None);
        network.set_delay(5);
        network.limit_clients(Bandwidth { mbits: 8, queue_bytes: 3_000 });
        let arrivals: Vec<_> =
            (0..5).flat_map(|_| network.send(&mut rng, &mut tally, [OUTSIDE, 0], 1_000, 0)).collect();
        assert_eq!(arrivals, [1_000_005, 2_000_005, 3_000_005]);
        assert_eq!(tally.losses, 2);
    }

    /// Otherwise a link could stay silent for seconds after the faults have ended.
    #[test]
    fn once_healed_nothing_waits_behind_a_straggler() {
        let mut rng = fastrand::Rng::with_seed(7);
        let mut tally = Tally::default();
        let mut network = Network::draw(&mut rng, Faults::All);
        network.late_ppm = 1_000_000;
        let most = (0..100).flat_map(|_| network.send(&mut rng, &mut tally, [0, 1], 100, 0)).max();
        network.heal();
        let soon = 400_000 + network.links[0][1].jitter_ns;
        assert!(most.is_some_and(|most| most > soon), "no straggler was made: {most:?}");
        let arrivals: Vec<_> = network.send(&mut rng, &mut tally, [0, 1], 100, 0).collect();
        assert!(matches!(arrivals[..], [at] if at <= soon), "sent after the faults: {arrivals:?}");
    }
}
