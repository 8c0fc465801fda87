//! Finds the largest datagram that the path to one peer carries, with probes as in RFC 8899 (path MTU discovery).
//!
//! **Why.** A tunnel, a VPN or an ICMP filter can silently drop large datagrams. Their frames would be lost, and the
//! order would stop.
//! **How.** While datagrams longer than [`BASE_MTU`] go to a peer, a probe of the current size is sent every
//! [`CHECK_INTERVAL`]. A short probe follows each one. A missing reply counts against the size only if the short probe
//! is answered; otherwise the cause may be loss, or a dead or busy peer. [`MISSES_MAX`] misses in a row, spread over 15
//! ms, indicate a black hole. The size then drops to [`BASE_MTU`] until a search, which tries several sizes at a time,
//! finds the largest that arrives. A path that carries less than the configured size is probed for more every
//! [`RAISE_INTERVAL`].
//! **Invariants**: a size is used only if it was configured or a probe confirmed it. Replies to the probes of an
//! earlier check or search are ignored.
//! **Limits**: [`PROBES_MAX`] probes per round trip and peer. A peer that answers none is tried [`TRIES_MAX`] times,
//! then again after a backoff that doubles up to a second. An idle path that carries the configured size is not probed.
//! **Not here**: the messages, and fragmentation (`protocol::transport`, `session::sans_io`).
use ordain_types::{LocalTime, Span};

use crate::path::Probe;
use crate::{Few, PAYLOAD_MIN, body_max};

/// The size that every path is assumed to carry: the 576 bytes that each IPv4 host must accept, minus the longest
/// headers.
pub const BASE_MTU: usize = 508;
/// Maximum number of probes in a round, including the short probe.
pub const PROBES_MAX: usize = 8;
/// The interval between checks while large datagrams are sent.
pub const CHECK_INTERVAL: Span = Span::millis(50);
/// How often a path that carries less than the configured size is probed for more.
pub const RAISE_INTERVAL: Span = Span::secs(10);
/// A size is abandoned after this many consecutive probes are lost while the short ones arrive.
pub const MISSES_MAX: u32 = 5;
/// How often a peer that answers no probe is tried in a row.
pub const TRIES_MAX: u32 = 4;
/// However many datagrams are lost, they cause at most one check in this time.
const SUSPECT_INTERVAL: Span = Span::millis(200);
/// The pause after the first lost probe; each further one doubles it.
const PAUSE: Span = Span::millis(1);
/// The initial and the maximum timeout for a reply, beyond the round trip.
const TIMEOUT: Span = Span::millis(20);
const TIMEOUT_MAX: Span = Span::secs(1);

const _: () = assert!(BASE_MTU < PAYLOAD_MIN);

/// The probes to send now, the short one last. They have consecutive nonces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Round {
    /// The nonce of the first.
    pub first: u64,
    /// The size of each whole datagram, in bytes.
    pub sizes: Few<u16, PROBES_MAX>,
}

impl Round {
    /// The messages with which a server sends them.
    pub fn probes(&self) -> impl Iterator<Item = Probe> {
        (0..).zip(self.sizes.as_slice()).map(|(index, size)| Probe {
            nonce: self.first.wrapping_add(index),
            padding: body_max(usize::from(*size)).saturating_sub(Probe::BODY_MIN),
        })
    }
}

/// The purpose of the current probes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Idle,
    /// Check that the current size still arrives. `misses` counts the lost probes.
    Check {
        misses: u32,
    },
    Search(Search),
}

/// One step of the search for the largest size that arrives, between the current size and `below`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Search {
    below: usize,
    /// This step's sizes have been tried once.
    is_retry: bool,
    /// It looks for more than the reported size, and has found none yet.
    is_raise: bool,
}

/// The probing state of the path to one peer.
#[derive(Clone, Copy, Debug)]
pub struct PathMtu {
    /// The configured size.
    configured: usize,
    mtu: usize,
    /// The size that was last reported.
    reported: usize,
    phase: Phase,
    /// The sizes of this step that were tried last.
    sizes: Few<u16, PROBES_MAX>,
    /// The largest size confirmed during the current check or search.
    confirmed: usize,
    /// The first nonce of the current check or search, and the next nonce to use.
    first_nonce: u64,
    next_nonce: u64,
    /// A round is in flight.
    is_in_flight: bool,
    tries: u32,
    timeout: Span,
    /// The peer does not reply, so traffic triggers no probe before this time.
    backoff_until: LocalTime,
    /// When to probe for a larger size.
    raise_at: LocalTime,
    due: LocalTime,
}

impl PathMtu {
    /// Creates a path that is assumed to carry the configured size. `nonce` is random, so that replies to an earlier
    /// incarnation are ignored.
    #[must_use]
    pub fn new(configured: usize, nonce: u64) -> Self {
        Self {
            configured,
            mtu: configured,
            reported: configured,
            phase: Phase::Idle,
            sizes: Few::new(),
            confirmed: 0,
            first_nonce: nonce,
            next_nonce: nonce,
            is_in_flight: false,
            tries: 0,
            timeout: TIMEOUT,
            backoff_until: LocalTime::default(),
            raise_at: LocalTime::NEVER,
            due: LocalTime::NEVER,
        }
    }

    /// The largest datagram to be sent whole.
    #[must_use]
    pub const fn carries(&self) -> usize {
        self.mtu
    }

    /// Whether the path carries less than the configured size.
    #[must_use]
    pub const fn is_narrow(&self) -> bool {
        self.mtu < self.configured
    }

    /// When [`PathMtu::round`] has something to do.
    #[must_use]
    pub const fn due(&self) -> LocalTime {
        self.due
    }

    /// Schedules a probe because the peer has a new incarnation, whose route may differ.
    pub fn on_new_incarnation(&mut self, now: LocalTime) {
        if self.phase == Phase::Idle {
            self.backoff_until = now;
            self.timeout = TIMEOUT;
            self.due = now;
            self.raise_at = if self.is_narrow() { now } else { LocalTime::NEVER };
        }
    }

    /// A datagram longer than [`BASE_MTU`] was sent.
    pub fn used(&mut self, now: LocalTime) {
        if self.phase == Phase::Idle {
            self.due = self.due.min(now.plus(CHECK_INTERVAL).max(self.backoff_until));
        }
    }

    /// A datagram was lost. This serves a sender that does not call [`PathMtu::used`], and so checks only for a reason.
    pub fn suspect(&mut self, now: LocalTime) {
        if self.phase == Phase::Idle && now >= self.backoff_until {
            self.backoff_until = now.plus(SUSPECT_INTERVAL);
            self.due = now;
        }
    }

    /// Puts off the probes that are due, since the peer could not answer them.
    pub fn postpone(&mut self, now: LocalTime) {
        if now >= self.due {
            self.due = now.plus(CHECK_INTERVAL);
        }
    }

    /// Begins the next round of probes if it is due, and returns it for the caller to send. A round that is still in
    /// flight then counts as timed out.
    pub fn round(&mut self, now: LocalTime) -> Option<Round> {
        if now < self.due {
            return None;
        }
        if self.is_in_flight {
            // No probe was answered, not even the short one.
            self.tries += 1;
            self.timeout = Span::new(self.timeout.get() * 2).min(TIMEOUT_MAX);
            if self.tries >= TRIES_MAX {
                self.back_off(now);
                return None;
            }
        }
        if self.phase == Phase::Idle {
            self.begin_search_or_check(now);
        }
        let sizes = self.next_sizes();
        let first = self.next_nonce;
        self.next_nonce = self.next_nonce.wrapping_add(sizes.len() as u64);
        self.sizes = sizes;
        self.is_in_flight = true;
        self.due = now.plus(self.timeout);
        Some(Round { first, sizes })
    }

    /// Stops probing for a while, because the peer answers nothing.
    fn back_off(&mut self, now: LocalTime) {
        self.backoff_until = now.plus(self.timeout);
        if self.has_unfinished_search() {
            // Search again after the backoff.
            self.raise_at = self.backoff_until;
        }
        self.stop();
    }

    /// Searches for a larger size if that is due, and otherwise checks the current one.
    fn begin_search_or_check(&mut self, now: LocalTime) {
        if self.raise_at <= now {
            let is_raise = !self.has_unfinished_search();
            self.begin(Phase::Search(Search { below: self.configured + 1, is_retry: false, is_raise }));
        } else {
            self.begin(Phase::Check { misses: 0 });
        }
    }

    /// A search changes the size as it goes, and reports it only at its end.
    const fn has_unfinished_search(&self) -> bool {
        self.mtu != self.reported
    }

    /// Extends the timeout of the round that was just sent by the path's round trip.
    pub fn extend_timeout(&mut self, round_trip: Span) {
        self.due = self.due.plus(round_trip);
    }

    /// Handles the reply to a probe of size `bytes`. Returns true if the path's size is now known and has changed.
    pub fn on_probe_reply(&mut self, nonce: u64, bytes: usize, now: LocalTime) -> bool {
        let offset = nonce.wrapping_sub(self.first_nonce);
        let sent = self.next_nonce.wrapping_sub(self.first_nonce);
        // Only replies to the current check or search count. An earlier nonce wraps around to a huge offset.
        if self.phase == Phase::Idle || offset >= sent || bytes > self.configured {
            return false;
        }
        self.timeout = TIMEOUT;
        self.tries = 0;
        self.confirmed = self.confirmed.max(bytes);
        // The short probe is the last of its round. Once it is answered, the others have had their time.
        let is_short = nonce.wrapping_add(1) == self.next_nonce;
        match self.phase {
            Phase::Check { .. } if self.confirmed >= self.mtu => self.stop(),
            Phase::Check { misses } if is_short => self.on_miss(misses + 1, now),
            Phase::Search(search) if is_short => return self.step_search(search, now),
            _ => {}
        }
        false
    }

    fn begin(&mut self, phase: Phase) {
        self.phase = phase;
        self.first_nonce = self.next_nonce;
        self.confirmed = 0;
        self.is_in_flight = false;
        self.tries = 0;
    }

    fn stop(&mut self) {
        self.begin(Phase::Idle);
        self.due = self.raise_at;
    }

    /// Handles a check whose short probe was answered but whose long one was not, for the `misses`th time in a row.
    fn on_miss(&mut self, misses: u32, now: LocalTime) {
        self.is_in_flight = false;
        if misses < MISSES_MAX {
            self.phase = Phase::Check { misses };
            self.due = now.plus(Span::new(PAUSE.get() << (misses - 1)));
            return;
        }
        // This is a black hole. Only the base size is safe until the search has confirmed more.
        let below = self.mtu + 1;
        self.mtu = BASE_MTU;
        self.begin(Phase::Search(Search { below, is_retry: false, is_raise: false }));
        self.due = now;
    }

    /// The sizes of this round's probes.
    fn next_sizes(&self) -> Few<u16, PROBES_MAX> {
        let mut sizes = Few::new();
        let mut push = |size: usize| {
            let fits = sizes.push(u16::try_from(size).unwrap_or(u16::MAX));
            debug_assert!(fits.is_ok(), "a round has room for its sizes");
        };
        match self.phase {
            Phase::Idle => {}
            Phase::Check { .. } => push(self.mtu),
            Phase::Search(Search { is_retry: true, .. }) => {
                // A probe may be lost by chance, so the last round's sizes above the confirmed one get a second try.
                for size in self.sizes.as_slice().iter().copied().map(usize::from) {
                    if size > self.mtu {
                        push(size);
                    }
                }
            }
            Phase::Search(Search { below, .. }) => {
                // The sizes are evenly spaced. In a narrow span several coincide, and are sent once.
                let steps = PROBES_MAX - 1;
                let span = below - 1 - self.mtu;
                let mut last = self.mtu;
                for step in 1..=steps {
                    let size = self.mtu + span * step / steps;
                    if size > last {
                        push(size);
                    }
                    last = size;
                }
            }
        }
        // The short probe goes last. Its reply shows that the peer is reachable, and that the others have had their
        // time.
        push(BASE_MTU);
        sizes
    }

    /// Narrows the search at the end of a round. Returns whether the search has ended with a new size.
    ///
    /// A round ends with the reply to its last probe, which is short enough for any path. Probes still unanswered then
    /// count as lost. A "raise" is the periodic search that tests whether a narrow path has grown.
    fn step_search(&mut self, search: Search, now: LocalTime) -> bool {
        self.is_in_flight = false;
        self.due = now;
        // A raise that finds a larger size goes on as an ordinary search.
        let has_grown = self.confirmed > self.mtu;
        let is_raise = search.is_raise && !has_grown;
        self.mtu = self.mtu.max(self.confirmed);
        let smallest_lost_size =
            self.sizes.as_slice().iter().map(|size| usize::from(*size)).find(|size| *size > self.mtu);
        let Some(smallest_lost_size) = smallest_lost_size else {
            // The largest of this step arrives.
            return self.end_search(now);
        };
        if !search.is_retry {
            // That probe may have been lost by chance.
            self.phase = Phase::Search(Search { below: search.below, is_retry: true, is_raise });
            return false;
        }
        // The retry has lost that size again, so it is too large. For a raise, this shows that the path has not grown.
        let is_known_to_the_byte = smallest_lost_size - 1 == self.mtu;
        if is_raise || is_known_to_the_byte {
            return self.end_search(now);
        }
        self.phase = Phase::Search(Search { below: smallest_lost_size, is_retry: false, is_raise });
        false
    }

    fn end_search(&mut self, now: LocalTime) -> bool {
        self.raise_at = if self.is_narrow() { now.plus(RAISE_INTERVAL) } else { LocalTime::NEVER };
        self.stop();
        let has_changed = self.reported != self.mtu;
        self.reported = self.mtu;
        has_changed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONFIGURED: usize = 1_472;
    const TRIP: Span = Span::micros(200);

    /// A path over a link that drops datagrams longer than `carries`, and `loss` per thousand of the others in each
    /// direction.
    struct Link {
        path: PathMtu,
        carries: usize,
        loss: u32,
        now: LocalTime,
        rng: fastrand::Rng,
        probes: usize,
        reported: Vec<usize>,
    }

    impl Link {
        fn new(carries: usize, loss: u32) -> Self {
            let path = PathMtu::new(CONFIGURED, u64::MAX - 3);
            let now = LocalTime::new(1_000_000);
            Self { path, carries, loss, now, rng: fastrand::Rng::with_seed(5), probes: 0, reported: Vec::new() }
        }

        fn arrives(&mut self) -> bool {
            self.rng.u32(0..1_000) >= self.loss
        }

        /// Advances time, while large datagrams are sent throughout.
        fn run_busy(&mut self, span: Span) {
            self.run(span, true);
        }

        fn run_idle(&mut self, span: Span) {
            self.run(span, false);
        }

        fn run(&mut self, span: Span, busy: bool) {
            let end = self.now.plus(span);
            while self.now < end {
                if busy {
                    self.path.used(self.now);
                }
                if let Some(Round { first, sizes }) = self.path.round(self.now) {
                    self.probes += sizes.len();
                    let back = self.now.plus(TRIP);
                    for (at, size) in (0..).zip(sizes.as_slice()) {
                        let size = usize::from(*size);
                        if size <= self.carries && self.arrives() && self.arrives() {
                            let news = self.path.on_probe_reply(first.wrapping_add(at), size, back);
                            self.reported.extend(news.then_some(self.path.carries()));
                        }
                    }
                    self.now = back;
                }
                let next = if busy { self.now.plus(TRIP) } else { self.path.due().max(self.now.plus(TRIP)) };
                self.now = next.min(end);
            }
        }
    }

    #[test]
    fn black_hole_is_found_soon_to_the_byte_and_reported_once() {
        for carries in [BASE_MTU, 600, 1_232, 1_372, 1_471] {
            let mut link = Link::new(carries, 0);
            link.run_busy(Span::millis(100));
            assert_eq!((link.path.carries(), &link.reported[..]), (carries, &[carries][..]));
            link.run_busy(Span::secs(30));
            assert_eq!(link.reported, [carries]);
        }
    }

    #[test]
    fn healthy_path_costs_a_probe_per_check_and_nothing_when_idle() {
        let mut link = Link::new(CONFIGURED, 0);
        link.run_busy(Span::secs(10));
        assert!((100..=400).contains(&link.probes), "{} in 10 s", link.probes);
        link.run_idle(Span::millis(100));
        let before = link.probes;
        link.run_idle(Span::secs(1_000));
        assert_eq!((link.probes, link.path.due()), (before, LocalTime::NEVER));
        assert!(link.reported.is_empty(), "{:?}", link.reported);
    }

    #[test]
    fn raised_mtu_is_found_even_when_idle() {
        let mut link = Link::new(1_300, 0);
        link.run_busy(Span::millis(200));
        link.carries = 1_400;
        link.run_idle(RAISE_INTERVAL.get().checked_add(Span::millis(100).get()).map(Span::new).unwrap());
        link.carries = CONFIGURED;
        link.run_idle(RAISE_INTERVAL.get().checked_add(Span::millis(100).get()).map(Span::new).unwrap());
        assert_eq!(link.reported, [1_300, 1_400, CONFIGURED]);
    }

    #[test]
    fn loss_alone_is_no_black_hole() {
        for loss in [10, 50, 100] {
            let mut link = Link::new(CONFIGURED, loss);
            link.run_busy(Span::secs(60));
            assert!(link.reported.is_empty(), "{loss} in a thousand lost: {:?}", link.reported);
        }
    }

    #[test]
    fn black_hole_is_found_under_loss() {
        let mut link = Link::new(1_372, 50);
        link.run_busy(Span::secs(60));
        assert_eq!(link.path.carries(), 1_372);
    }

    /// A dead or unreachable peer is not a black hole. It costs a few probes a second under traffic, and none when
    /// idle.
    #[test]
    fn silent_peer_keeps_its_mtu_and_is_probed_with_backoff() {
        let mut link = Link::new(0, 0);
        link.run_busy(Span::secs(10));
        let first = link.probes;
        link.run_busy(Span::secs(100));
        assert!(link.probes - first <= 2 * 100, "{} in 100 s", link.probes - first);
        assert_eq!(link.path.carries(), CONFIGURED);
        link.run_idle(Span::secs(10));
        let before = link.probes;
        link.run_idle(Span::secs(100));
        assert_eq!(link.probes, before);
        link.carries = 900;
        link.path.on_new_incarnation(link.now);
        link.run_idle(Span::millis(100));
        assert_eq!(link.reported, [900]);
    }

    #[test]
    fn reply_to_an_earlier_check_is_ignored() {
        let mut path = PathMtu::new(CONFIGURED, 7);
        let now = LocalTime::new(1);
        path.on_new_incarnation(now);
        let round = path.round(now).unwrap();
        assert_eq!(round.sizes.as_slice(), [1_472, 508]);
        assert!(!path.on_probe_reply(round.first, CONFIGURED, now));
        path.on_new_incarnation(now);
        let second = path.round(now).unwrap();
        path.on_probe_reply(round.first, CONFIGURED, now);
        path.on_probe_reply(second.first + 2, CONFIGURED, now);
        assert_ne!(path.due(), LocalTime::NEVER, "neither was of this check");
        path.on_probe_reply(second.first, CONFIGURED, now);
        assert_eq!(path.due(), LocalTime::NEVER);
    }
}
