//! R-SUSPECT: who keeps the order waiting for longer than D, and whether a majority is there.
//!
//! **Why by the wait.** A server is suspected when an entry held here waits for its promise longer than any promise took,
//! and when it was not heard at all for that long; one server's suspicion does nothing, a majority's begins a change.
//! **Invariants**: a suspicion only ever costs time. What this process slept through is not held against others, nor what
//! has come in and is not read yet.
//! **Limits**: looked at when the earliest deadline has come, and at every round while somebody is suspected.
use super::super::broadcast::REST_BEATS;
use super::super::machine::{Core, Event, Now, Outbox};
use super::super::{LocalTime, SERVERS_MAX, ServerId, Span};

/// Silence for so many beats of a cluster at rest is suspicion too, if that is longer than D. What an entry waits for, it
/// waits for no longer than D, however long the beat.
const BEATS: u64 = 4;
/// Fewer than a majority heard within so many times D, or so many beats if that is longer: there is no quorum. (A D of a
/// few hundred microseconds is no measure of how long an idle server may be unheard.)
const QUORUM_BOUNDS: u64 = 20;

/// How long somebody had been waited for when it was suspected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Waited {
    /// For so long.
    pub waited: Span,
    /// D and the clocks' error, which that is beyond.
    pub bound: Span,
    /// It had not been heard at all; else it had not promised what an entry waits for.
    pub silent: bool,
}

/// What is kept of the watch over the others.
#[derive(Clone, Copy, Debug, Default)]
pub(in super::super) struct Watch {
    /// Bit k: this server suspects place k.
    pub(super) suspects: u8,
    /// Bit k: it suspects place k, and does not hear it either.
    silent: u8,
    /// When the configuration was entered, or this process last went on after a pause: no wait began before.
    pub(super) since: LocalTime,
    /// When the earliest deadline comes.
    check_at: LocalTime,
    /// When the earliest deadline of somebody's silence or of an entry that waited at the last look comes.
    silent_at: LocalTime,
    /// When this server asked to be called.
    expected: Option<LocalTime>,
    /// By place: the wait behind the last suspicion in the configuration entered.
    waits: [Option<Waited>; SERVERS_MAX],
    /// By place: when the suspicion that stands was raised, and under which D.
    raised: [(LocalTime, Span); SERVERS_MAX],
    /// All that had come in by then was looked at.
    heard: LocalTime,
}

impl Watch {
    /// A configuration was entered: waits begin anew. Who has no open stream in it (`closed`) stays suspected until it
    /// is heard.
    pub(in super::super) fn enter(&mut self, now: LocalTime, closed: u8) {
        self.suspects &= closed;
        self.silent &= closed;
        self.waits = [None; SERVERS_MAX];
        self.since = now;
        self.check_at = now;
    }

    /// When the configuration was entered, or this process last went on after a pause.
    pub(in super::super) fn since(&self) -> LocalTime {
        self.since
    }

    /// The deadlines have changed.
    pub(in super::super) fn look_again(&mut self) {
        self.check_at = LocalTime::default();
    }

    /// When the core asked to be called again.
    pub(in super::super) fn expect(&mut self, at: LocalTime) {
        self.expected = Some(at);
    }

    /// Bit k: place k is suspected here.
    pub(in super::super) fn suspects_now(&self) -> u8 {
        self.suspects
    }

    /// Bit k: place k is suspected here, and nothing is heard of it.
    pub(in super::super) fn silent_now(&self) -> u8 {
        self.silent
    }

    /// How long this server waited for a place before it suspected it, if it did in this configuration.
    pub(super) fn waited_for(&self, place: usize) -> Option<Waited> {
        self.waits.get(place).copied().flatten()
    }

    /// A place without an open stream was heard.
    pub(in super::super) fn heard(&mut self, place: usize) {
        self.suspects &= !(1 << place);
        self.silent &= !(1 << place);
    }
}

impl<W: Copy> Core<W> {
    /// Whom this server suspects; bit k: place k.
    #[must_use]
    pub fn suspects(&self) -> u8 {
        self.watch.suspects
    }

    /// Whether one more server may be stopped: all places have entered the configuration with a stream of their own, and
    /// nobody is suspected.
    #[must_use]
    pub fn is_safe_to_stop(&self) -> bool {
        let all = self.everybody();
        let entered = self.acks.as_ref().map_or(0, |acks| acks.entered() | (1 << self.settings.me.place()));
        let open = self.configuration.as_ref().map_or(0, super::super::config::Configuration::open_places);
        let others = self.settings.servers > 1 && self.bound().is_some();
        others
            && self.is_member()
            && entered & open & all == all
            && self.watch.suspects == 0
            && self.change.fence() == 0
    }

    /// How long that is waited for: D and the clocks' error; twice D where this server's clock is not trusted.
    fn patience(&self, bound: Span) -> Span {
        let bound = if self.clock_is_trusted() { bound.get() } else { 2 * bound.get() };
        Span::new(bound + self.settings.eps.get())
    }

    /// Whether a majority, this server included, was in touch of late: was heard, and has heard this server. (Servers that
    /// each hear another one, and none that hears them, decide nothing: whoever asks them is to be told.)
    #[must_use]
    pub fn has_quorum(&self, now: Now) -> bool {
        let Some(bound) = self.bound() else { return true };
        let long = Span::new(bound.max(self.settings.beat).get() * QUORUM_BOUNDS);
        let heard = |server: &ServerId| self.peers[server.place()].heard.unwrap_or_default().max(self.watch.since);
        let of_late = |server: &ServerId| now.local.since(heard(server).min(self.heard_by(*server))) < long;
        self.others().filter(of_late).count() >= self.settings.servers / 2
    }

    /// When a peer last showed that it hears this server; not before the configuration was entered.
    #[must_use]
    pub fn heard_by(&self, server: ServerId) -> LocalTime {
        self.peers[server.place()].hears.unwrap_or_default().max(self.watch.since)
    }

    /// When a peer last showed that it hears this server, whatever this process slept through since; of one that never did,
    /// when the configuration was entered.
    #[must_use]
    pub fn last_heard_by(&self, server: ServerId) -> LocalTime {
        self.peers[server.place()].hears.unwrap_or(self.watch.since)
    }

    /// Looks at all deadlines that may have come. Returns when the next one does.
    pub(super) fn watch(&mut self, now: Now, out: &mut impl Outbox<W>) -> LocalTime {
        let Some(bound) = self.bound().filter(|_| self.is_member()) else { return LocalTime::NEVER };
        let slept = self.watch.expected.is_some_and(|at| now.local.since(at).get() * 2 > bound.get());
        if slept {
            self.watch.since = now.local;
            self.watch.check_at = now.local;
        }
        if self.watch.suspects == 0 && now.local < self.watch.check_at {
            return self.watch_again_at();
        }
        // What was once known to have been read stays read.
        self.watch.heard = self.watch.heard.max(now.heard);
        let heard = self.watch.heard;
        let Some(configuration) = &self.configuration else { return LocalTime::NEVER };
        let vacant = configuration.vacant_places();
        let kept = self.watch.suspects & !configuration.open_places();
        let (mut suspects, mut next) = (kept | vacant, LocalTime::NEVER);
        let mut silent = suspects;
        for row in self.streams.open_rows().filter(|row| Some(*row) != self.streams.own_row()) {
            let place = self.streams[row].id.server.place();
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
                self.watch.waits[place].get_or_insert(Waited { waited, bound: allowed, silent: silence <= promise });
            } else {
                next = next.min(due);
            }
        }
        // Who has no stream keeps nobody waiting; but whoever is to fill its place must know whether it lives.
        let without =
            self.others().filter(|server| !configuration.open_places() & !vacant & (1 << server.place()) != 0);
        for server in without {
            let due = self.silence_of(server.place(), bound);
            if due <= heard {
                suspects |= 1 << server.place();
                silent |= 1 << server.place();
            } else {
                next = next.min(due);
            }
        }
        for server in (0..SERVERS_MAX).filter_map(ServerId::from_place) {
            if suspects & !self.watch.suspects & !vacant & (1 << server.place()) != 0 {
                self.counters.suspicions += 1;
                self.watch.raised[server.place()] = (now.local, bound);
                out.event(Event::Suspected { server, waited: self.watch.waited_for(server.place()) });
            }
        }
        (self.watch.suspects, self.watch.silent) = (suspects, silent);
        // What is accepted after now waits for D from then on.
        self.watch.silent_at = next;
        self.watch.check_at = next.min(now.local.plus(self.patience(bound)));
        self.watch_again_at()
    }

    /// When to look at the deadlines again: while no entry waits, only somebody's silence has one, and a server at rest
    /// is not woken for what may never be accepted.
    fn watch_again_at(&self) -> LocalTime {
        let waits = self.streams.has_undelivered() && !self.quiet.is_on();
        if waits { self.watch.check_at } else { self.watch.silent_at }
    }

    /// Under which D a place is judged; `None`: it is suspected, and nothing of it was heard since. A suspicion ends with
    /// what is heard, not with a D that has grown meanwhile or with a sleep of this process: a change that has begun
    /// because of it would find nothing to close, and all would wait for D again.
    fn unheard_since(&self, place: usize, bound: Span) -> Option<Span> {
        if self.watch.suspects & (1 << place) == 0 {
            return Some(bound);
        }
        let (raised, under) = self.watch.raised[place];
        let heard = self.peers.get(place).and_then(|peer| peer.heard).unwrap_or_default();
        (heard > raised).then(|| bound.min(under))
    }

    /// How long an idle server may be silent.
    fn silence_bound(&self, bound: Span) -> Span {
        Span::new(self.settings.beat.get() * REST_BEATS * BEATS).max(bound)
    }

    /// When the silence of a place has lasted too long.
    fn silence_of(&self, place: usize, bound: Span) -> LocalTime {
        let heard = self.peers.get(place).and_then(|peer| peer.heard).unwrap_or_default().max(self.watch.since);
        heard.plus(self.patience(self.silence_bound(bound)))
    }

    /// When the first entry that waits for the promise of `row` has waited too long. Any entry, not only the smallest: a
    /// second crash must not hide behind the first.
    fn promise_due(&self, now: Now, row: usize, bound: Span) -> LocalTime {
        if self.quiet.is_on() {
            return LocalTime::NEVER;
        }
        let promise = self.streams[row].promise();
        let mut due = LocalTime::NEVER;
        for stream in self.streams.live() {
            let Some((accepted, ts)) = stream.undelivered_above(promise) else { continue };
            // When the cluster's clock shows its time stamp, by the local one.
            // A clock that is not trusted says nothing: what counts is when the entry came.
            let most =
                if self.clock_is_trusted() { self.settings.max_ahead.get() + self.settings.eps.get() } else { 0 };
            let ahead = accepted.plus(Span::new(most));
            let shown = now.local.plus(ts.since(now.clock)).get().saturating_sub(now.clock.since(ts).get());
            let begins = accepted.max(LocalTime::new(shown).min(ahead)).max(self.watch.since);
            due = due.min(begins.max(self.quiet.waits_from()).plus(self.patience(bound)));
        }
        due
    }

    /// How many members suspect the place of this bit, as far as is known, and whom any of these suspect.
    pub(super) fn suspected_by(&self, bit: u8) -> (usize, u8) {
        let (mut count, mut whom) = (0, 0);
        for (place, peer) in self.peers.iter().enumerate().take(self.settings.servers) {
            let bits = if place == self.settings.me.place() { self.watch.suspects } else { peer.news.suspects };
            if bits & bit != 0 {
                count += 1;
                whom |= bits;
            }
        }
        (count, whom)
    }
}
