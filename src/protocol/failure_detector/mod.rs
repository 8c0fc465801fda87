//! R-SUSPECT: detects servers that keep the order waiting for longer than D, and whether a majority is reachable.
//!
//! **Why waiting time counts.** A server is suspected when an entry held here has waited for its promise for longer
//! than promises take, or when it has been silent for that long. One server's suspicion has no effect; a majority's
//! starts a change.
//! **Invariants**: a suspicion only ever costs time. Time in which this process was stalled, or left its input unread,
//! does not count against peers, unless they stay silent over several stalls.
//! **Limits**: the check runs at the earliest deadline, and in every round while a server is suspected or lags.

pub mod deadline_misses;
pub mod histogram;
pub mod quantile;
pub(crate) mod sampling;
pub mod timeout;
use super::configuration::Configuration;
use super::log::stream::Stream;
use super::replica::Replica;
use super::replica::events::{Event, Waited};
use super::replica::io::{Now, Outbox};
use super::replication::heartbeat::IDLE_BEATS;
use crate::types::{FrameNo, LocalTime, SERVERS_MAX, ServerId, ServerSet, Span};

/// A server is suspected after this many idle beats of silence, or after D if that is longer. An entry never waits
/// longer than D, whatever the beat.
const BEATS: u64 = 4;
/// The quorum is lost if no majority was heard within this multiple of D or of the beat, whichever is longer. (A D of a
/// few hundred microseconds says nothing about how long an idle server may be silent.)
const QUORUM_BOUNDS: u64 = 20;

/// A peer that was not heard between so many stalls of this process is not given a new timeout. Otherwise a server that
/// stutters would never suspect a dead one.
const STALLS_EXCUSED: usize = 3;

/// The state of the failure detector.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct FailureDetector {
    /// Bit k: this server suspects place k.
    pub(super) suspects: u8,
    /// Bit k: it suspects place k, and does not hear it either.
    silent: u8,
    /// Bit k: place k did not keep up at the last check, suspected or not.
    pub(super) lagging: u8,
    /// When the configuration was entered, or this process last resumed after a stall. No timeout starts earlier.
    pub(super) since: LocalTime,
    /// When it resumed after its last few stalls in this configuration, the oldest first.
    stalls: [LocalTime; STALLS_EXCUSED],
    /// When the earliest deadline comes.
    check_at: LocalTime,
    /// The earliest deadline for a peer's silence, or for an entry that was waiting at the last check.
    silent_at: LocalTime,
    /// When this server asked to be called.
    expected: Option<LocalTime>,
    /// By place: the wait that caused the last suspicion in the current configuration.
    waits: [Option<Waited>; SERVERS_MAX],
    /// By place: when the current suspicion was raised, and the D at that time.
    raised: [(LocalTime, Span); SERVERS_MAX],
    /// The time up to which all received datagrams have been processed.
    heard: LocalTime,
    /// How long a majority may be out of touch; `None` if servers are never suspected.
    quorum_lapse: Option<Span>,
}

impl FailureDetector {
    /// Restarts the timeouts on entering a configuration. A server without an open stream (`closed`) stays suspected
    /// until it is heard.
    pub(super) fn on_install(&mut self, now: LocalTime, installed: &Configuration) {
        let closed = !installed.open_places();
        self.suspects &= closed;
        self.silent &= closed;
        (self.waits, self.stalls) = Default::default();
        self.restart(now);
    }

    /// Restarts the timeouts, because this server could not watch until now.
    pub(super) fn restart(&mut self, now: LocalTime) {
        (self.since, self.check_at) = (now, now);
    }

    /// When the configuration was entered, or this process last went on after a pause.
    pub(super) fn since(&self) -> LocalTime {
        self.since
    }

    /// The deadlines have changed.
    pub(super) fn reset_timer(&mut self) {
        self.check_at = LocalTime::default();
    }

    /// When the core asked to be called again.
    pub(super) fn expect_poll(&mut self, at: LocalTime) {
        self.expected = Some(at);
    }

    /// Bit k: place k is suspected here.
    pub(super) fn suspects(&self) -> ServerSet {
        ServerSet::from_bits(self.suspects)
    }

    /// Bit k: place k is suspected here, and nothing is heard of it.
    pub(super) fn silent(&self) -> ServerSet {
        ServerSet::from_bits(self.silent)
    }

    /// Bit k: place k did not keep up at the last check.
    pub(super) fn lagging(&self) -> ServerSet {
        ServerSet::from_bits(self.lagging)
    }

    /// How long this server waited for a place before it suspected it, if it did in this configuration.
    pub(super) fn waited_for(&self, server: ServerId) -> Option<Waited> {
        self.waits[server.index()]
    }

    /// A place without an open stream was heard.
    pub(super) fn on_heard(&mut self, server: ServerId) {
        let place = server.index();
        self.suspects &= !(1 << place);
        self.silent &= !(1 << place);
    }
}

impl<W: Copy> Replica<W> {
    /// Whom this server suspects; bit k: place k.
    #[must_use]
    pub fn suspects(&self) -> u8 {
        self.state.failure_detector.suspects
    }

    /// How old news of a peer may be, and still count as recent: twice as long as an idle server may be silent.
    pub(super) fn recently(&self) -> Span {
        Span::new(2 * self.patience(self.silence_bound(self.bound().unwrap_or_default())).get())
    }

    /// The peers that do not keep up, as a bit mask: they have not [recently](Self::recently) shown that they hear this
    /// server, or have not acknowledged a frame that arrived before that and is delivered here.
    pub(super) fn lagging_at(&self, now: LocalTime) -> ServerSet {
        let Some(acks) = &self.state.acks else { return ServerSet::EMPTY };
        let recently = self.recently();
        let lags = |peer: &ServerId| {
            let allowed = self.round_trip(*peer).unwrap_or_default().max(self.grace(peer.index()));
            let is_old = |at: LocalTime| now.since(at.plus(allowed)) > recently;
            let lacks = |(stream, acked): (&Stream, &FrameNo)| {
                acked.next() < stream.head_frame()
                    && stream.store.held(acked.next()).is_none_or(|held| is_old(held.accepted))
            };
            let has_entered = acks.entered() & (1 << peer.index()) != 0;
            is_old(self.last_heard_by(*peer))
                || (has_entered && self.streams.open().iter().zip(acks.of(*peer)).any(lacks))
        };
        self.others().filter(lags).collect()
    }

    /// The timeout: D plus the clock error. D is doubled if this server's clock is not trusted.
    fn patience(&self, bound: Span) -> Span {
        let bound = if self.clock_is_trusted() { bound.get() } else { 2 * bound.get() };
        Span::new(bound + self.settings.eps.get())
    }

    /// Whether a majority, including this server, was recently reachable in both directions. (Servers with only one-way
    /// links decide nothing, and their clients must be told so.)
    #[must_use]
    pub fn has_quorum(&self, now: Now) -> bool {
        let Some(long) = self.state.failure_detector.quorum_lapse else { return true };
        let heard = |server: &ServerId| {
            self.state.peers[server.index()].heard.unwrap_or_default().max(self.state.failure_detector.since)
        };
        let of_late = |server: &ServerId| now.local.since(heard(server).min(self.heard_by(*server))) < long;
        self.others().filter(of_late).count() >= self.settings.servers / 2
    }

    /// Adapts [`has_quorum`](Self::has_quorum) to a new D. The part of D that is distance does not vary, so it is not
    /// multiplied.
    pub(super) fn set_quorum_lapse(&mut self, round_trip: Span) {
        let distance = 3 * round_trip.max(self.majority_round_trip()).get();
        let varies = |bound: Span| bound.get().saturating_sub(distance).max(self.settings.beat.get());
        self.state.failure_detector.quorum_lapse =
            self.bound().map(|bound| Span::new(varies(bound) * QUORUM_BOUNDS + distance));
    }

    /// When a peer last showed that it hears this server; not before the configuration was entered.
    #[must_use]
    pub fn heard_by(&self, server: ServerId) -> LocalTime {
        self.state.peers[server.index()].hears.unwrap_or_default().max(self.state.failure_detector.since)
    }

    /// When a peer last showed that it hears this server, without allowance for stalls of this process. If it never
    /// did, when the configuration was entered.
    #[must_use]
    pub fn last_heard_by(&self, server: ServerId) -> LocalTime {
        self.state.peers[server.index()].hears.unwrap_or(self.state.failure_detector.since)
    }

    /// Checks all deadlines, and returns the next one.
    pub(super) fn poll_failure_detector(&mut self, now: Now, out: &mut impl Outbox<W>) -> LocalTime {
        let Some(bound) = self.bound().filter(|_| self.is_member()) else { return LocalTime::NEVER };
        let slept = self.state.failure_detector.expected.is_some_and(|at| now.local.since(at).get() * 2 > bound.get());
        if slept {
            self.state.failure_detector.restart(now.local);
            self.state.failure_detector.stalls.rotate_left(1);
            self.state.failure_detector.stalls[STALLS_EXCUSED - 1] = now.local;
        }
        if self.state.failure_detector.suspects | self.state.failure_detector.lagging == 0
            && now.local < self.state.failure_detector.check_at
        {
            return self.watch_again_at();
        }
        // This time never moves backwards.
        self.state.failure_detector.heard = self.state.failure_detector.heard.max(now.heard);
        let heard = self.state.failure_detector.heard;
        self.state.failure_detector.lagging = self.lagging_at(heard).bits();
        let Some(configuration) = &self.state.configuration else { return LocalTime::NEVER };
        let vacant = configuration.vacant_places();
        let kept = self.state.failure_detector.suspects & !configuration.open_places();
        let (mut suspects, mut next) = (kept | vacant, LocalTime::NEVER);
        let mut silent = suspects;
        for row in self.streams.open_rows().filter(|row| Some(*row) != self.streams.own_row()) {
            let place = self.streams[row].id.server.index();
            let Some(bound) = self.unheard_since(place, bound) else {
                suspects |= 1 << place;
                silent |= 1 << place;
                continue;
            };
            let (silence, promise) = (self.silence_of(place, bound), self.promise_due(now, row, bound));
            let due = silence.min(promise);
            if due <= heard {
                suspects |= 1 << place;
                silent |= u8::from(silence <= heard) << place;
                let allowed = self.patience(if silence <= promise { self.silence_bound(bound) } else { bound });
                let waited = Span::new(now.local.since(due).get() + allowed.get());
                self.state.failure_detector.waits[place].get_or_insert(Waited {
                    waited,
                    bound: allowed,
                    silent: silence <= promise,
                });
            } else {
                next = next.min(due);
            }
        }
        // A server without a stream blocks no entry, but admitting a successor depends on whether it is alive.
        let without =
            self.others().filter(|server| !configuration.open_places() & !vacant & (1 << server.index()) != 0);
        for server in without {
            let due = self.silence_of(server.index(), bound).plus(self.grace(server.index()));
            if due <= heard {
                suspects |= 1 << server.index();
                silent |= 1 << server.index();
            } else {
                next = next.min(due);
            }
        }
        for server in (0..SERVERS_MAX).filter_map(ServerId::from_index) {
            if suspects & !self.state.failure_detector.suspects & !vacant & (1 << server.index()) != 0 {
                self.counters.suspicions += 1;
                self.state.failure_detector.raised[server.index()] = (now.local, bound);
                out.event(Event::Suspected { server, waited: self.state.failure_detector.waited_for(server) });
            }
        }
        (self.state.failure_detector.suspects, self.state.failure_detector.silent) = (suspects, silent);
        // An entry accepted later cannot time out before D from now.
        self.state.failure_detector.silent_at = next;
        self.state.failure_detector.check_at = next.min(now.local.plus(self.patience(bound)));
        self.watch_again_at()
    }

    /// When to check the deadlines again. While no entry waits, only silence can time out, so an idle server is not
    /// woken for entries that may never arrive.
    fn watch_again_at(&self) -> LocalTime {
        let waits = self.streams.has_undelivered() && !self.delayed_acks.is_on();
        if waits { self.state.failure_detector.check_at } else { self.state.failure_detector.silent_at }
    }

    /// The D that applies to a place; `None` if it is suspected and has not been heard since. Only a message ends a
    /// suspicion, not a grown D or a stall of this process. Otherwise a change that is already running would find no
    /// stream to close, and all servers would wait for D again.
    fn unheard_since(&self, place: usize, bound: Span) -> Option<Span> {
        if self.state.failure_detector.suspects & (1 << place) == 0 {
            return Some(bound);
        }
        let (raised, under) = self.state.failure_detector.raised[place];
        let heard = self.state.peers.get(place).and_then(|peer| peer.heard).unwrap_or_default();
        (heard > raised).then(|| bound.min(under))
    }

    /// How long an idle server may be silent.
    fn silence_bound(&self, bound: Span) -> Span {
        Span::new(self.settings.beat.get() * IDLE_BEATS * BEATS).max(bound)
    }

    /// When the silence of a place has lasted too long.
    fn silence_of(&self, place: usize, bound: Span) -> LocalTime {
        let heard = self.state.peers.get(place).and_then(|peer| peer.heard).unwrap_or_default();
        let from = if heard < self.state.failure_detector.stalls[0] {
            self.state.failure_detector.stalls[0]
        } else {
            heard.max(self.state.failure_detector.since)
        };
        from.plus(self.patience(self.silence_bound(bound)))
    }

    /// When the first entry that waits for the promise of `row` has waited too long. Any entry, not only the smallest: a
    /// second crash must not hide behind the first.
    fn promise_due(&self, now: Now, row: usize, bound: Span) -> LocalTime {
        // A server that is far behind cannot take promises, which is nobody else's fault.
        if self.delayed_acks.is_on() || self.is_catching_up() {
            return LocalTime::NEVER;
        }
        let promise = self.streams[row].promise();
        let mut due = LocalTime::NEVER;
        for stream in self.streams.live() {
            let Some((accepted, ts)) = stream.undelivered_above(promise) else { continue };
            // Convert the entry's time stamp to local time. If the clock is not trusted, use the entry's arrival time
            // instead.
            let most =
                if self.clock_is_trusted() { self.settings.max_ahead.get() + self.settings.eps.get() } else { 0 };
            let ahead = accepted.plus(Span::new(most));
            let shown = now.local.plus(ts.since(now.clock)).get().saturating_sub(now.clock.since(ts).get());
            let begins = accepted.max(LocalTime::new(shown).min(ahead)).max(self.state.failure_detector.since);
            due = due.min(begins.max(self.delayed_acks.waits_from()).plus(self.patience(bound)));
        }
        due
    }

    /// How many members are known to suspect the place `bit`, and the union of their suspects.
    pub(super) fn suspected_by(&self, server: ServerId) -> (usize, ServerSet) {
        let (mut count, mut whom, bit) = (0, 0, 1 << server.index());
        for (place, peer) in self.state.peers.iter().enumerate().take(self.settings.servers) {
            let bits = if place == self.settings.me.index() {
                self.state.failure_detector.suspects
            } else {
                peer.news.suspects
            };
            if bits & bit != 0 {
                count += 1;
                whom |= bits;
            }
        }
        (count, ServerSet::from_bits(whom))
    }
}
