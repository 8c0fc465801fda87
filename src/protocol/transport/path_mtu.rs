//! Finds the largest datagram that the path to one peer carries, with probes as in RFC 8899 (path MTU discovery).
//!
//! **Why.** A tunnel, a VPN or an ICMP filter can silently drop large datagrams. Their frames would be lost, and the
//! order would stop.
//! **How.** While datagrams longer than [`LEAST`] go to a peer, a probe of the current size is sent every [`CHECK`]. A
//! short probe follows each one. A missing reply counts against the size only if the short probe is answered; otherwise
//! the cause may be loss, or a dead or busy peer. [`MISSES`] misses in a row, spread over 15 ms, indicate a black hole.
//! The size then drops to [`LEAST`] until a search, which tries several sizes at a time, finds the largest that
//! arrives. A path that carries less than the configured size is probed for more every [`RAISE`].
//! **Invariants**: a size is used only if it was configured or a probe confirmed it. Replies to the probes of an
//! earlier check or search are ignored.
//! **Limits**: [`SIZES`] probes per round trip and peer. A peer that answers none is tried [`TRIES`] times, then again
//! after a backoff that doubles up to a second. An idle path that carries the configured size is not probed.
//! **Not here**: the messages, and the handling of oversized datagrams (`paths`).
use crate::types::{LocalTime, Span};
use crate::wire::{Few, PAYLOAD_MIN};

/// The size that every path is assumed to carry: the 576 bytes that each IPv4 host must accept, minus the longest
/// headers.
pub const LEAST: usize = 508;
/// Maximum number of probes in a round, including the short probe.
pub const SIZES: usize = 8;
/// The interval between checks while large datagrams are sent.
pub const CHECK: Span = Span::millis(50);
/// How often a path that carries less than the configured size is probed for more.
pub const RAISE: Span = Span::secs(10);
/// A size is abandoned after this many consecutive probes are lost while the short ones arrive.
pub const MISSES: u32 = 5;
/// How often a peer that answers no probe is tried in a row.
pub const TRIES: u32 = 4;
/// The pause after the first trial that was lost; each further one doubles it.
const PAUSE: Span = Span::millis(1);
/// The initial and the maximum timeout for a reply, beyond the round trip.
const PATIENCE: Span = Span::millis(20);
const PATIENCE_MAX: Span = Span::secs(1);

const _: () = assert!(LEAST < PAYLOAD_MIN);

/// The probes to send now, the short one last. They have consecutive nonces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Round {
    /// The nonce of the first.
    pub first: u64,
    /// The size of each whole datagram, in bytes.
    pub sizes: Few<u16, SIZES>,
}

/// The purpose of the current probes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Aim {
    #[default]
    Nothing,
    /// Check that the current size still arrives. `misses` counts the lost probes.
    Check { misses: u32 },
    /// Search for the largest size that arrives, between the current size and `below`. `again`: this step's sizes have
    /// been tried once. `hopes`: no size larger than before has arrived yet.
    Search { below: usize, again: bool, hopes: bool },
}

/// The probing state of the path to one peer.
#[derive(Clone, Copy, Debug)]
pub struct Path {
    full: usize,
    carries: usize,
    /// The size that was last reported.
    told: usize,
    aim: Aim,
    /// The sizes of this step that were tried last.
    sizes: Few<u16, SIZES>,
    /// The largest size confirmed during the current check or search.
    came: usize,
    /// The first nonce of the current check or search, and the next nonce to use.
    since: u64,
    next: u64,
    /// A round is under way.
    waits: bool,
    tries: u32,
    patience: Span,
    /// The peer does not reply, so traffic triggers no probe before this time.
    quiet_until: LocalTime,
    /// When to probe for a larger size.
    raise_at: LocalTime,
    due: LocalTime,
}

impl Path {
    /// Creates a path that is assumed to carry the configured size. `nonce` is random, so that replies to an earlier
    /// incarnation are ignored.
    #[must_use]
    pub fn new(full: usize, nonce: u64) -> Self {
        Self {
            full,
            carries: full,
            told: full,
            aim: Aim::Nothing,
            sizes: Few::new(),
            came: 0,
            since: nonce,
            next: nonce,
            waits: false,
            tries: 0,
            patience: PATIENCE,
            quiet_until: LocalTime::default(),
            raise_at: LocalTime::NEVER,
            due: LocalTime::NEVER,
        }
    }

    /// The largest datagram to be sent whole.
    #[must_use]
    pub const fn carries(&self) -> usize {
        self.carries
    }

    /// Whether the path carries less than the configured size.
    #[must_use]
    pub const fn is_narrow(&self) -> bool {
        self.carries < self.full
    }

    /// When [`Path::round`] has something to do.
    #[must_use]
    pub const fn due(&self) -> LocalTime {
        self.due
    }

    /// Schedules a probe because the peer has a new process, whose route may differ.
    pub fn met(&mut self, now: LocalTime) {
        if self.aim == Aim::Nothing {
            (self.quiet_until, self.patience, self.due) = (now, PATIENCE, now);
            self.raise_at = if self.is_narrow() { now } else { LocalTime::NEVER };
        }
    }

    /// A datagram longer than [`LEAST`] was sent.
    pub fn used(&mut self, now: LocalTime) {
        if self.aim == Aim::Nothing {
            self.due = self.due.min(now.plus(CHECK).max(self.quiet_until));
        }
    }

    /// The next probes, if they are due.
    pub fn round(&mut self, now: LocalTime) -> Option<Round> {
        if now < self.due {
            return None;
        }
        if self.waits {
            // No probe was answered, not even the short one.
            self.tries += 1;
            self.patience = Span::new(self.patience.get() * 2).min(PATIENCE_MAX);
            if self.tries >= TRIES {
                self.quiet_until = now.plus(self.patience);
                if self.carries != self.told {
                    // The search is aborted without a result, so retry it after the backoff.
                    self.raise_at = self.quiet_until;
                }
                self.rest();
                return None;
            }
        }
        if self.aim == Aim::Nothing {
            let search = Aim::Search { below: self.full + 1, again: false, hopes: self.carries == self.told };
            self.take_up(if self.raise_at <= now { search } else { Aim::Check { misses: 0 } });
        }
        let sizes = self.next_sizes();
        let first = self.next;
        self.next = self.next.wrapping_add(sizes.len() as u64);
        (self.sizes, self.waits, self.due) = (sizes, true, now.plus(self.patience));
        Some(Round { first, sizes })
    }

    /// Extends the timeout of the round that was just sent by the path's round trip.
    pub(crate) fn allow_for(&mut self, round_trip: Span) {
        self.due = self.due.plus(round_trip);
    }

    /// Handles the reply to a probe of size `bytes`. Returns true if the path's size is now known and has changed.
    pub fn came(&mut self, nonce: u64, bytes: usize, now: LocalTime) -> bool {
        let (of_aim, asked) = (nonce.wrapping_sub(self.since), self.next.wrapping_sub(self.since));
        if self.aim == Aim::Nothing || of_aim >= asked || bytes > self.full {
            return false;
        }
        (self.patience, self.tries) = (PATIENCE, 0);
        self.came = self.came.max(bytes);
        let is_short = nonce.wrapping_add(1) == self.next;
        match self.aim {
            Aim::Check { .. } if self.came >= self.carries => self.rest(),
            Aim::Check { misses } if is_short => self.missed(misses + 1, now),
            Aim::Search { below, again, hopes } if is_short => return self.narrow(below, again, hopes, now),
            _ => {}
        }
        false
    }

    fn take_up(&mut self, aim: Aim) {
        (self.aim, self.since, self.came) = (aim, self.next, 0);
        (self.waits, self.tries) = (false, 0);
    }

    fn rest(&mut self) {
        self.take_up(Aim::Nothing);
        self.due = self.raise_at;
    }

    fn missed(&mut self, misses: u32, now: LocalTime) {
        self.waits = false;
        if misses < MISSES {
            self.aim = Aim::Check { misses };
            self.due = now.plus(Span::new(PAUSE.get() << (misses - 1)));
            return;
        }
        let below = self.carries + 1;
        self.carries = LEAST;
        self.take_up(Aim::Search { below, again: false, hopes: false });
        self.due = now;
    }

    /// The sizes to be tried in this round: those of a step are tried twice, unless a larger one has come back.
    fn next_sizes(&self) -> Few<u16, SIZES> {
        let mut sizes = Few::new();
        let mut push = |size: usize| {
            let fits = sizes.push(u16::try_from(size).unwrap_or(u16::MAX));
            debug_assert!(fits.is_ok(), "a round has room for its sizes");
        };
        match self.aim {
            Aim::Nothing => {}
            Aim::Check { .. } => push(self.carries),
            Aim::Search { again: true, .. } => {
                let above = |size: &&u16| usize::from(**size) > self.carries;
                self.sizes.as_slice().iter().filter(above).for_each(|size| push(usize::from(*size)));
            }
            Aim::Search { below, .. } => {
                let (steps, span) = (SIZES - 1, below - 1 - self.carries);
                let mut last = self.carries;
                for step in (1..=steps).map(|step| self.carries + span * step / steps) {
                    if step > last {
                        push(step);
                    }
                    last = step;
                }
            }
        }
        push(LEAST);
        sizes
    }

    /// Narrows the search when a round's short probe is answered. Probes still unanswered count as lost.
    fn narrow(&mut self, below: usize, again: bool, hopes: bool, now: LocalTime) -> bool {
        (self.waits, self.due) = (false, now);
        let hopes = hopes && self.came <= self.carries;
        self.carries = self.carries.max(self.came);
        let missing = self.sizes.as_slice().iter().map(|size| usize::from(*size)).find(|size| *size > self.carries);
        let Some(missing) = missing else {
            // The largest of this step arrives.
            return self.settle(now);
        };
        if !again {
            self.aim = Aim::Search { below, again: true, hopes };
        } else if hopes || missing == self.carries + 1 {
            return self.settle(now);
        } else {
            self.aim = Aim::Search { below: missing, again: false, hopes };
        }
        false
    }

    fn settle(&mut self, now: LocalTime) -> bool {
        self.raise_at = if self.is_narrow() { now.plus(RAISE) } else { LocalTime::NEVER };
        self.rest();
        core::mem::replace(&mut self.told, self.carries) != self.carries
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FULL: usize = 1_472;
    const TRIP: Span = Span::micros(200);

    /// A path over a link that drops datagrams longer than `carries`, and `loss` per thousand of the others in each
    /// direction.
    struct Link {
        path: Path,
        carries: usize,
        loss: u32,
        now: LocalTime,
        rng: fastrand::Rng,
        probes: usize,
        told: Vec<usize>,
    }

    impl Link {
        fn new(carries: usize, loss: u32) -> Self {
            let (path, now) = (Path::new(FULL, u64::MAX - 3), LocalTime::new(1_000_000));
            Self { path, carries, loss, now, rng: fastrand::Rng::with_seed(5), probes: 0, told: Vec::new() }
        }

        fn arrives(&mut self) -> bool {
            self.rng.u32(0..1_000) >= self.loss
        }

        /// Advances time. If `busy`, large datagrams are sent throughout.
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
                            let news = self.path.came(first.wrapping_add(at), size, back);
                            self.told.extend(news.then_some(self.path.carries()));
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
    fn hole_is_found_soon_to_the_byte_and_told_once() {
        for carries in [LEAST, 600, 1_232, 1_372, 1_471] {
            let mut link = Link::new(carries, 0);
            link.run(Span::millis(100), true);
            assert_eq!((link.path.carries(), &link.told[..]), (carries, &[carries][..]));
            link.run(Span::secs(30), true);
            assert_eq!(link.told, [carries]);
        }
    }

    #[test]
    fn whole_path_costs_a_probe_a_check_and_nothing_at_rest() {
        let mut link = Link::new(FULL, 0);
        link.run(Span::secs(10), true);
        assert!((100..=400).contains(&link.probes), "{} in 10 s", link.probes);
        link.run(Span::millis(100), false);
        let before = link.probes;
        link.run(Span::secs(1_000), false);
        assert_eq!((link.probes, link.path.due()), (before, LocalTime::NEVER));
        assert!(link.told.is_empty(), "{:?}", link.told);
    }

    #[test]
    fn path_that_carries_more_again_is_found_out_at_rest_too() {
        let mut link = Link::new(1_300, 0);
        link.run(Span::millis(200), true);
        link.carries = 1_400;
        link.run(RAISE.get().checked_add(Span::millis(100).get()).map(Span::new).unwrap(), false);
        link.carries = FULL;
        link.run(RAISE.get().checked_add(Span::millis(100).get()).map(Span::new).unwrap(), false);
        assert_eq!(link.told, [1_300, 1_400, FULL]);
    }

    #[test]
    fn loss_alone_is_no_hole() {
        for loss in [10, 50, 100] {
            let mut link = Link::new(FULL, loss);
            link.run(Span::secs(60), true);
            assert!(link.told.is_empty(), "{loss} in a thousand lost: {:?}", link.told);
        }
    }

    #[test]
    fn hole_is_found_under_loss() {
        let mut link = Link::new(1_372, 50);
        link.run(Span::secs(60), true);
        assert_eq!(link.path.carries(), 1_372);
    }

    /// A dead or unreachable peer is not a black hole. It costs a few probes a second under traffic, and none when
    /// idle.
    #[test]
    fn silent_peer_says_nothing_of_its_path_and_is_asked_ever_less() {
        let mut link = Link::new(0, 0);
        link.run(Span::secs(10), true);
        let first = link.probes;
        link.run(Span::secs(100), true);
        assert!(link.probes - first <= 2 * 100, "{} in 100 s", link.probes - first);
        assert_eq!(link.path.carries(), FULL);
        link.run(Span::secs(10), false);
        let before = link.probes;
        link.run(Span::secs(100), false);
        assert_eq!(link.probes, before);
        link.carries = 900;
        link.path.met(link.now);
        link.run(Span::millis(100), false);
        assert_eq!(link.told, [900]);
    }

    #[test]
    fn answer_to_an_earlier_trial_counts_for_nothing() {
        let mut path = Path::new(FULL, 7);
        let now = LocalTime::new(1);
        path.met(now);
        let round = path.round(now).unwrap();
        assert_eq!(round.sizes.as_slice(), [1_472, 508]);
        assert!(!path.came(round.first, FULL, now));
        path.met(now);
        let second = path.round(now).unwrap();
        path.came(round.first, FULL, now);
        path.came(second.first + 2, FULL, now);
        assert_ne!(path.due(), LocalTime::NEVER, "neither was of this trial");
        path.came(second.first, FULL, now);
        assert_eq!(path.due(), LocalTime::NEVER);
    }
}
