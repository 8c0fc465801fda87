//! One server's clock: picks the peer to follow, steers cluster time, bounds its error, and decides whether it is
//! trusted.
//!
//! The caller sends requests when [`Clock::turn`] says so, replies to peers with [`Clock::answer`], and passes in their
//! replies with the most exact readings it has. It may read cluster time at any moment. A send reading that is too
//! early, or a receive reading that is too late, only widens the bound.
//! **Invariants**: cluster time never steps while trusted; on the reference, it has the rate of the oscillator.
//! A trusted server follows only lower ids and no server follows an untrusted one, so there are no cycles.
//! **Limits**: a peer is answered once in [`ANSWER_EVERY`]. **Not here**: the arithmetic of readings (`peer_offset`).

use ordain_types::{Incarnation, Reading, SERVERS_MAX, ServerId, ServerSet, Span, Timestamp, majority_of};
use ordain_wire::clock::{DelayRequest, FollowUp, Sync};

use super::line::{Line, SLEW_MAX_PPB, part};
use super::mutations::OmittedTerm;
use super::peer::{Peer, PeerTime};
use super::peer_offset::{Consistency, Drift, Exchange, half};
pub use super::types::{Counters, Now, Reason, Role, Settings, Standing};

/// The interval between requests while the clock is not trusted.
const UNTRUSTED_INTERVAL: Span = Span::millis(10);
/// A peer that asks more often is not answered.
pub const ANSWER_EVERY: Span = Span::millis(2);
/// After an inconsistent reading, a peer is not followed for this long, if there are alternatives.
const SUSPECT_FOR: Span = Span::secs(2);
/// A server without any time counts its tx timestamps from zero, and never gets this far.
const NO_TIME: Timestamp = Timestamp::new(1_000_000_000);
/// The allowance for rounding errors in a bound.
const ROUNDING: u64 = 8;

/// One server's clock.
#[derive(Clone, Debug)]
pub struct Clock {
    settings: Settings,
    drift: Drift,
    inc: Incarnation,
    peers: [Peer; SERVERS_MAX],
    line: Option<Line>,
    role: Role,
    distrust: Option<Reason>,
    is_member: bool,
    /// Since when this server has been eligible to start cluster time.
    eligible_since: Option<Reading>,
    /// While it follows no peer: its last error bound, and the time of that bound.
    carried: (Span, Reading),
    /// When all live peers last followed this server, and which peers those were.
    sure: Option<(Reading, ServerSet)>,
    /// The error bound against the previously followed peer, and when following it ended.
    left: Option<(Span, Reading)>,
    /// When trust was lost last.
    lost_at: Option<Reading>,
    last: Reading,
    ask_at: Reading,
    /// A new reading may change which peer to follow.
    has_new_reading: bool,
    /// The newest tx timestamp heard from a trusted server, and when that was heard: cluster time is past this.
    floor: Option<(Timestamp, Reading)>,
    /// The time to stamp with while no server has cluster time, and when it was taken.
    guess: Option<(Timestamp, Reading)>,
    /// Since when this server could have made the guess.
    guesser_since: Option<Reading>,
    /// The order's latest timestamp. No time is taken from a wall clock that is behind it.
    not_before: Timestamp,
    counters: Counters,
}

impl Clock {
    /// Creates a clock that has no readings yet.
    #[must_use]
    pub fn new(settings: Settings) -> Self {
        let drift = Drift::of(settings.drift_ppm, settings.mutation());
        Self {
            settings,
            drift,
            inc: Incarnation::default(),
            peers: core::array::from_fn(|_| Peer::new(drift)),
            line: None,
            role: Role::Free,
            distrust: Some(Reason::Starting),
            is_member: false,
            eligible_since: None,
            carried: (Span::default(), Reading::default()),
            sure: None,
            left: None,
            lost_at: None,
            last: Reading::default(),
            ask_at: Reading::default(),
            has_new_reading: false,
            floor: None,
            guess: None,
            guesser_since: None,
            not_before: Timestamp::default(),
            counters: Counters::default(),
        }
    }

    /// Sets this server's incarnation, and whether it is a member.
    pub fn set_member(&mut self, inc: Incarnation, is_member: bool) {
        if self.inc != inc {
            self.inc = inc;
            self.peers.iter_mut().for_each(|peer| peer.requests.clear());
        }
        self.is_member = is_member;
    }

    /// Records a timestamp that the order has reached. After a restart of all servers their wall clocks may be behind
    /// it, even at 1970, and the order's time would stand still until they had caught up.
    pub fn not_before(&mut self, reached: Timestamp) {
        self.not_before = self.not_before.max(reached);
    }

    /// The counters.
    #[must_use]
    pub fn counters(&self) -> &Counters {
        &self.counters
    }

    /// Records a peer's datagram. `sent` is its tx timestamp in cluster time, if the peer trusts its clock. A datagram
    /// from a new, unmeasured incarnation does not prove that the followed one is alive.
    pub fn heard(&mut self, now: Reading, from: ServerId, inc: Incarnation, sent: Option<Timestamp>) {
        let Some(peer) = self.peers.get_mut(from.index()) else { return };
        if peer.report.is_some() && peer.inc != inc {
            return;
        }
        peer.heard = Some(now);
        if let Some(sent) = sent.filter(|_| self.distrust.is_some()) {
            self.floor = Some((sent, now));
        }
    }

    /// Records the tx timestamp of a peer that does not trust its clock. All guesses follow the one that is furthest
    /// ahead.
    pub fn heard_guess(&mut self, now: Reading, sent: Timestamp) {
        if self.line.is_none() && sent > self.guessed(now).unwrap_or(NO_TIME) {
            self.guess = Some((sent, now));
        }
    }

    fn guessed(&self, now: Reading) -> Option<Timestamp> {
        self.guess.map(|(time, at)| time.plus(now.since(at)))
    }

    /// What an untrusted clock stamps with: the [floor](Self::floor), or else the guess.
    #[must_use]
    pub fn rough(&self) -> Option<(Timestamp, Reading)> {
        self.floor.or(self.guess)
    }

    fn round_trip(&self, index: usize) -> Span {
        self.peers[index].round_trip.get().unwrap_or_default()
    }

    /// The longest round trip to a peer.
    fn farthest(&self) -> Span {
        self.others().map(|index| self.round_trip(index)).max().unwrap_or_default()
    }

    /// The largest error that is tolerated at this distance. A reading may be off by one round trip, and the followed
    /// peer's by another.
    fn limit(&self, round_trip: Span) -> Span {
        self.settings.limit.max(Span::new(2 * round_trip.get()))
    }

    fn live_for(&self) -> Span {
        self.settings.silence
    }

    fn is_live(&self, now: Reading, index: usize) -> bool {
        index == self.settings.me.index() || self.peers[index].heard.is_some_and(|at| now.since(at) < self.live_for())
    }

    fn others(&self) -> impl Iterator<Item = usize> + use<> {
        let me = self.settings.me.index();
        (0..self.settings.servers).filter(move |index| *index != me)
    }

    /// The peers that were heard recently.
    fn live_peers(&self, now: Reading) -> impl Iterator<Item = usize> {
        self.others().filter(move |index| self.is_live(now, *index))
    }

    fn live_set(&self, now: Reading) -> ServerSet {
        self.live_peers(now).filter_map(ServerId::from_index).collect()
    }

    fn hears_majority(&self, now: Reading) -> bool {
        1 + self.live_peers(now).count() >= majority_of(self.settings.servers)
    }

    /// Its role in keeping cluster time.
    #[must_use]
    pub const fn role(&self) -> Role {
        self.role
    }

    /// Whether cluster time is trusted here.
    #[must_use]
    pub fn is_trusted(&self) -> bool {
        self.distrust.is_none()
    }

    /// Cluster time at a reading, as the line says; none before it is known. Trust it only if [`Clock::is_trusted`].
    #[inline]
    #[must_use]
    pub fn cluster(&self, here: Reading) -> Option<Timestamp> {
        self.line.map(|line| line.at(here))
    }

    /// A cluster time that is certain not to be ahead. If the clock is trusted, this is the line's value. Otherwise it
    /// is the last time heard from a trusted server plus the time since, or `None` if there was none.
    #[inline]
    #[must_use]
    pub fn safe(&self, here: Reading) -> Option<Timestamp> {
        match (self.line, self.floor) {
            (Some(line), _) if self.is_trusted() => Some(line.at(here)),
            (_, Some((sent, at))) => Some(sent.plus(here.since(at))),
            _ => None,
        }
    }

    /// The line that maps any reading to cluster time.
    #[must_use]
    pub fn line(&self) -> Option<Line> {
        self.line
    }

    /// The maximum rate at which two oscillators drift apart, in 1e-9. A reading loses accuracy at this rate.
    #[must_use]
    pub fn aging_ppb(&self) -> i64 {
        self.drift.pair_ppb
    }

    /// What was last heard from a server that trusts its cluster time, and when: the base of [`Clock::safe`].
    #[must_use]
    pub fn floor(&self) -> Option<(Timestamp, Reading)> {
        self.floor
    }

    /// Bounds on this server's oscillator minus a peer's.
    #[must_use]
    pub fn apart(&self, now: Reading, server: ServerId) -> Option<(i64, i64)> {
        self.peers.get(server.index())?.offset.bounds(now)
    }

    /// Unanswered requests per million recent requests to a peer; `None` if there were too few.
    #[must_use]
    pub fn loss_ppm(&self, server: ServerId) -> Option<u32> {
        self.peers.get(server.index())?.requests.loss.ppm()
    }

    /// The clock's status at a reading.
    #[must_use]
    pub fn standing(&self, now: Reading) -> Standing {
        Standing {
            role: self.role,
            distrust: self.distrust,
            eps: self.eps(now),
            drift_ppb: -self.line.map_or(0, |line| line.rate_ppb()),
        }
    }

    /// Bound on the error of the own cluster time at a reading: how far it is from the reference's.
    #[must_use]
    pub fn eps(&self, now: Reading) -> Option<Span> {
        self.line?;
        let whole = match self.role {
            Role::Follows(server) => self.error_against(now, server.index())?.max(self.as_before(now)),
            Role::Reference if self.settings.servers == 1 => Span::default(),
            Role::Reference if self.is_sure(now) => Span::default(),
            Role::Reference | Role::Free => {
                let (carried, since) = self.carried;
                Span::new(carried.get().saturating_add(self.apart_after(now.since(since))))
            }
        };
        let halved = self.settings.mutation().is(OmittedTerm::HalvedBound);
        Some(if halved { Span::new(whole.get() / 2) } else { whole })
    }

    /// The error bound against the previously followed peer. Servers that hear that peer may rely on it for a while.
    fn as_before(&self, now: Reading) -> Span {
        let left = self.left.filter(|(_, at)| now.since(*at) < self.known_after());
        left.map_or(Span::default(), |(eps, at)| Span::new(eps.get().saturating_add(self.bent(now.since(at)))))
    }

    /// Whether it is certain that no live peer follows another server.
    fn is_sure(&self, now: Reading) -> bool {
        let Some((at, who)) = self.sure else { return false };
        now.since(at) < self.live_for() && who.contains_all(self.live_set(now))
    }

    /// Bounds on a peer's cluster time at a local reading, according to the line that the peer reported.
    fn cluster_of(&self, now: Reading, index: usize) -> Option<(u64, u64)> {
        let peer = &self.peers[index];
        let (report, (low, high)) = (peer.report?, peer.offset.bounds(now)?);
        let at = |apart: i64| {
            let gone = now.less(report.at).saturating_sub(apart);
            let gone = gone.saturating_add(part(gone, report.rate_ppb));
            report.cluster.get().saturating_add_signed(gone)
        };
        Some((at(high), at(low)))
    }

    /// Bounds the difference between this server's cluster time and that of the server at `index`, if that is a
    /// reference.
    fn reading_of(&self, now: Reading, index: usize) -> Option<u64> {
        let (mine, (low, high)) = (self.line?.at(now).get(), self.cluster_of(now, index)?);
        Some(mine.saturating_sub(low).max(high.saturating_sub(mine)))
    }

    /// Like `reading_of`, for a peer that follows another, so its line may have bent since its report.
    fn distance(&self, now: Reading, index: usize) -> Option<u64> {
        let report = self.peers[index].report?;
        Some(self.reading_of(now, index)?.saturating_add(self.bent(now.since(report.since))))
    }

    /// How far a line can deviate within `span`, if it changes from the fastest rate to the slowest.
    fn bent(&self, span: Span) -> u64 {
        part(span.get().min(i64::MAX.unsigned_abs()).cast_signed(), self.bend_ppb()).unsigned_abs()
    }

    /// Bounds the difference between this server's cluster time and the reference's, when following the server at
    /// `index`.
    fn error_against(&self, now: Reading, index: usize) -> Option<Span> {
        let report = self.peers[index].report?;
        let (stated, age) = (report.eps?, now.since(report.since));
        let is_reference = report.reference.is_some_and(|server| server.index() == index);
        let mut more = 0;
        if !is_reference || stated.get() > 0 {
            more = stated.get().saturating_add(self.apart_after(age));
        }
        let reading = if is_reference { self.reading_of(now, index)? } else { self.distance(now, index)? };
        Some(Span::new(reading.saturating_add(more).saturating_add(ROUNDING)))
    }

    /// How far two unsteered cluster times can diverge within `span`. In the worst case each oscillator drifts at the
    /// maximum rate, in the same direction as its earlier rate correction.
    fn apart_after(&self, span: Span) -> u64 {
        let report = |index: usize| self.peers[index].report.map_or(0, |report| report.rate_ppb.abs());
        let theirs = self.others().map(report).max().unwrap_or(0).min(self.rate_max());
        let rates = theirs + self.line.map_or(0, |line| line.rate_ppb().abs());
        let rates = part(span.get().min(i64::MAX.unsigned_abs()).cast_signed(), rates).unsigned_abs();
        self.drift.over(span).unsigned_abs().saturating_mul(2).saturating_add(rates)
    }

    fn rate_max(&self) -> i64 {
        2 * self.drift.pair_ppb
    }

    fn bend_ppb(&self) -> i64 {
        2 * (self.rate_max() + SLEW_MAX_PPB)
    }

    /// Handles timeouts. Returns true if the caller must send a request to every peer now.
    pub fn turn(&mut self, now: Now) -> bool {
        let here = now.here;
        if here < self.last {
            self.distrust(here, Reason::Backwards);
            self.peers.iter_mut().for_each(|peer| {
                peer.offset.forget();
                peer.requests.clear();
                (peer.taken, peer.heard, peer.answered, peer.report) = (None, None, None, None);
            });
            (self.floor, self.eligible_since, self.ask_at) = (None, None, here);
        }
        (self.last, self.has_new_reading) = (here, false);
        self.choose(now);
        if self.is_trusted() && self.eps(here).is_none_or(|eps| eps > self.limit(self.farthest())) {
            self.distrust(here, Reason::Uncertain);
        }
        if self.settings.servers == 1 || here < self.ask_at {
            return false;
        }
        let is_urgent = !self.is_trusted() && self.hears_majority(here);
        let pause = if is_urgent { UNTRUSTED_INTERVAL.min(self.settings.interval) } else { self.settings.interval };
        self.ask_at = here.plus(pause);
        true
    }

    /// When to call `turn` again. That is immediately after a new reading.
    #[must_use]
    pub fn due(&self) -> Reading {
        if self.has_new_reading {
            return self.last;
        }
        let silent = match self.role {
            Role::Follows(server) => self.peers[server.index()].heard.map(|at| at.plus(self.live_for())),
            _ => None,
        };
        let next = if self.settings.servers == 1 { Reading::new(u64::MAX) } else { self.ask_at };
        silent.map_or(next, |silent| silent.max(self.last.plus(Span::millis(1))).min(next))
    }

    /// Whether the server at `index` can be followed.
    fn is_candidate(&self, now: Reading, index: usize) -> bool {
        let peer = &self.peers[index];
        let Some(report) = peer.report else { return false };
        let (me, tied) = (self.settings.me, self.is_trusted() && self.is_member);
        let lower = index < me.index() && report.is_member;
        // Do not start following a peer because of a report from before it fell silent.
        let followed = self.role == ServerId::from_index(index).map_or(Role::Free, Role::Follows);
        let recent = if followed { self.fresh_for() } else { self.settings.interval.max(self.live_for()) };
        self.is_live(now, index)
            && self.age(now, index, &report) < recent
            && report.eps.is_some()
            && report.reference != Some(me)
            && report.reference.is_some()
            && !self.suspects(now, index)
            && (lower || !tied)
            && peer.offset.bounds(now).is_some_and(|bounds| half(bounds) <= self.limit(self.round_trip(index)).get())
    }

    /// Whether a peer recently gave an inconsistent reading. If most live peers did, that is no evidence against them.
    fn suspects(&self, now: Reading, index: usize) -> bool {
        let odd = |index: usize| self.peers[index].inconsistent_at.is_some_and(|at| now.since(at) < SUSPECT_FOR);
        let live = self.live_peers(now);
        let (live, all) = live.fold((0, 0), |(live, all), index| (live + 1, all + usize::from(odd(index))));
        odd(index) && 2 * all <= live
    }

    /// Decides whom to follow.
    fn choose(&mut self, now: Now) {
        let here = now.here;
        let found = self.others().find(|index| self.is_candidate(here, *index));
        if let Some(index) = found {
            self.eligible_since = None;
            let Some(server) = ServerId::from_index(index) else { return };
            if self.role != Role::Follows(server) {
                self.counters.handovers += u64::from(self.line.is_some());
                self.left = self.eps(here).filter(|_| self.is_trusted()).map(|eps| (eps, here));
                self.role = Role::Follows(server);
                self.steer(here, index);
            }
            return;
        }
        if let Role::Follows(_) = self.role {
            let before = self.eps(here);
            self.leave(here, before);
        }
        let eligible = self.is_member && self.hears_majority(here) && !self.should_follow(here);
        if self.is_trusted() {
            self.lead(here, eligible);
        } else {
            self.begin(now, eligible);
        }
    }

    /// Stops following, and continues from the current cluster time and error bound.
    fn leave(&mut self, here: Reading, eps: Option<Span>) {
        let eps = eps.unwrap_or(Span::new(u64::from(u32::MAX)));
        (self.carried, self.sure, self.role) = ((eps, here), None, Role::Free);
        if let Some(line) = &mut self.line {
            line.straighten(here);
        }
    }

    /// Whether a server with a lower id is heard that may be trusted, though it cannot be followed now.
    fn should_follow(&self, here: Reading) -> bool {
        (0..self.settings.me.index()).filter(|index| self.is_live(here, *index)).any(|index| {
            !self.suspects(here, index)
                && self.fresh_report(here, index).is_some_and(|report| report.eps.is_some() && report.is_member)
        })
    }

    /// How long ago a peer's report arrived, if it was quick.
    fn age(&self, now: Reading, index: usize, report: &PeerTime) -> Span {
        now.since(report.since.plus(self.round_trip(index)))
    }

    fn fresh_report(&self, now: Reading, index: usize) -> Option<PeerTime> {
        self.peers[index].report.filter(|report| self.age(now, index, report) < self.fresh_for())
    }

    /// After this time no peer relies on an earlier report of this server, even if it measures a longer round trip.
    fn known_after(&self) -> Span {
        Span::new(self.fresh_for().get() + 2 * self.farthest().get())
    }

    /// How long a peer's report stays valid after its arrival.
    fn fresh_for(&self) -> Span {
        Span::new((3 * self.settings.interval.get()).max(2 * self.settings.silence.get()))
    }

    /// For a trusted clock with no peer to follow: becomes the reference if enough peers are heard.
    fn lead(&mut self, here: Reading, eligible: bool) {
        if eligible && self.role != Role::Reference {
            self.counters.handovers += 1;
            // The rate was an estimate. If references kept theirs, the errors would add up with each takeover. Peers still
            // take this line for a follower's, so their bounds allow for the bend.
            self.carried = self.eps(here).map_or(self.carried, |eps| (eps, here));
            if !self.settings.mutation().is(OmittedTerm::KeptRate) {
                self.line = self.cluster(here).map(|at| Line::through(here, at, 0));
            }
        }
        self.role = if eligible { Role::Reference } else { Role::Free };
        if eligible && self.is_followed_by_all(here) {
            // Any next reference is one of these peers, so bound how far they can get from this clock before a switch
            // shows.
            let until = Span::new(self.settings.silence.get() + self.settings.interval.get());
            let live = self.live_peers(here);
            let far = live
                .filter_map(|index| self.distance(here, index))
                .max()
                .map(|far| far.saturating_add(self.bent(until)));
            let who = self.live_set(here);
            (self.carried, self.sure) = ((Span::new(far.unwrap_or(0)), here), Some((here, who)));
        }
    }

    /// Whether a majority recently reported following this server, and no other live peer follows a different one.
    fn is_followed_by_all(&self, here: Reading) -> bool {
        let (mut following, mut all) = (1, true);
        for index in self.live_peers(here) {
            let report = self.fresh_report(here, index);
            let trusted = report.is_some_and(|report| report.eps.is_some());
            let follows = report.is_some_and(|report| report.reference == Some(self.settings.me));
            following += usize::from(trusted && follows);
            all &= report.is_some() && (follows || !trusted);
        }
        all && following >= majority_of(self.settings.servers)
    }

    /// For an untrusted clock with no peer to follow: listens for a while, then starts cluster time unless a server
    /// with a lower id does.
    fn begin(&mut self, now: Now, eligible: bool) {
        let (here, wall) = (now.here, now.wall.max(self.not_before));
        self.guess_if_late(here, wall, eligible);
        let lowest = (0..self.settings.me.index()).all(|index| !self.is_live(here, index));
        if !(eligible && lowest) {
            self.eligible_since = None;
            self.distrust = self.distrust.map(|why| if why == Reason::Gathering { Reason::Alone } else { why });
            return;
        }
        let since = *self.eligible_since.get_or_insert(here);
        let (mut without, mut ever, mut unknown) = (1, self.line.is_some() || self.floor.is_some(), 0);
        for index in self.live_peers(here) {
            let Some(report) = self.peers[index].report else { continue };
            let none = report.eps.is_none() && self.age(here, index, &report) < self.fresh_for();
            without += usize::from(none);
            unknown += usize::from(!none);
            ever |= report.cluster.get() > 0;
        }
        // An untrusted peer may still become trusted through a formerly trusted server's report. Wait until such
        // reports have expired.
        let unheard = if ever || self.settings.me.index() > 0 { self.known_after() } else { Span::default() };
        let settled = self
            .live_peers(here)
            .all(|index| self.peers[index].report.is_none_or(|report| report.since >= since.plus(unheard)));
        // A majority must report having no cluster time. Any server that has it is then cut off from a majority.
        if unknown > 0 || without < majority_of(self.settings.servers) || !settled {
            return;
        }
        let at = self.safe(here).or(self.cluster(here)).or(self.guessed(here)).unwrap_or(wall);
        self.counters.steps += u64::from(self.line.is_some());
        self.line = Some(Line::through(here, at, 0));
        (self.role, self.distrust, self.eligible_since) = (Role::Reference, None, None);
        (self.carried, self.sure) = ((Span::default(), here), None);
    }

    /// The lowest live member guesses the time if cluster time is slow to start. Numbering must not wait for readings
    /// that may never come, nor for a server with a lower id that has yet to catch up.
    fn guess_if_late(&mut self, here: Reading, wall: Timestamp, eligible: bool) {
        let is_learner = |index| self.fresh_report(here, index).is_some_and(|report| !report.is_member);
        let lower = (0..self.settings.me.index()).filter(|index| self.is_live(here, *index) && !is_learner(*index));
        // One that is heard may be deaf, and so never guess. Each has a head start.
        let wait = Span::new(self.fresh_for().get() * (1 + 4 * lower.count() as u64));
        self.guesser_since = eligible.then(|| self.guesser_since.unwrap_or(here));
        let is_late = self.guesser_since.is_some_and(|since| here.since(since) >= wait);
        if is_late && self.line.is_none() && self.rough().is_none() {
            self.guess = Some((wall, here));
        }
    }

    fn distrust(&mut self, here: Reading, why: Reason) {
        if self.distrust.is_none() {
            self.counters.losses += 1;
            (self.ask_at, self.lost_at) = (here, Some(here));
            // Earlier readings say nothing about a clock that has changed.
            self.peers.iter_mut().for_each(|peer| peer.offset.start_probation());
        }
        (self.distrust, self.eligible_since, self.guess) = (Some(why), None, None);
        // Keep the current time as the floor, unless the oscillator itself is unreliable.
        let goes_on = !matches!(why, Reason::Jumped | Reason::Backwards);
        self.floor = self.line.filter(|_| goes_on).map(|line| (line.at(here), here));
        if self.role == Role::Reference {
            self.role = Role::Free;
        }
    }

    /// Builds the next request to a peer.
    pub fn ask(&mut self, now: Reading, server: ServerId) -> DelayRequest {
        // Count no loss while untrusted, when requests go out faster than busy servers reply, or if the peer is silent.
        let counts = self.is_trusted() && self.is_live(now, server.index());
        if let Some(peer) = self.peers.get_mut(server.index()) {
            peer.requests.add(now, counts);
        }
        DelayRequest { sent: now }
    }

    /// Records the kernel's tx timestamp of a request.
    pub fn left(&mut self, server: ServerId, request: DelayRequest, left: Reading) {
        if let Some(peer) = self.peers.get_mut(server.index()) {
            peer.requests.left(request.sent, left);
        }
    }

    /// Builds the reply to a request that arrived at `received`; `None` if no reply is due.
    pub fn answer(
        &mut self,
        now: Reading,
        from: ServerId,
        inc: Incarnation,
        request: DelayRequest,
        received: Reading,
    ) -> Option<Sync> {
        let (trusted, is_member, role) = (self.is_trusted(), self.is_member, self.role);
        let (cluster, rate) = self.line.map_or((Timestamp::default(), 0), |line| (line.at(now), line.rate_at(now)));
        let eps = self.eps(now).filter(|_| trusted);
        let peer = self.peers.get_mut(from.index())?;
        if from == self.settings.me || peer.answered.is_some_and(|at| now.since(at) < ANSWER_EVERY) {
            return None;
        }
        peer.answered = Some(now);
        Some(Sync {
            asker: inc,
            asked: request.sent,
            received: received.min(now),
            sent: now,
            cluster,
            rate_ppb: i32::try_from(rate).unwrap_or(if rate < 0 { i32::MIN } else { i32::MAX }),
            eps_ns: eps.map(|eps| u32::try_from(eps.get()).unwrap_or(u32::MAX - 1)),
            reference: match role {
                Role::Free => None,
                Role::Reference => Some(self.settings.me),
                Role::Follows(server) => Some(server),
            },
            is_member,
        })
    }

    /// Handles a reply that arrived at `received`.
    pub fn take(&mut self, now: Reading, from: ServerId, inc: Incarnation, sync: &Sync, received: Reading) {
        let mine = self.inc;
        let Some(peer) = self.peers.get_mut(from.index()) else { return };
        let Some(left) = (sync.asker == mine).then(|| peer.requests.answered(sync.asked)).flatten() else {
            self.counters.refused += 1;
            return;
        };
        if peer.inc != inc {
            if self.role == Role::Follows(from) {
                let before = self.eps(now);
                self.leave(now, before);
            }
            let peer = &mut self.peers[from.index()];
            peer.inc = inc;
            peer.offset.forget();
            peer.report = None;
        }
        let exchange = Exchange { t1: left, t2: sync.received, t3: sync.sent, t4: received.min(now) };
        let (before, is_impossible) = (self.eps(now), self.is_impossible(from.index(), sync));
        let peer = &mut self.peers[from.index()];
        let outcome = peer.offset.take(&exchange, false);
        self.note(outcome);
        if outcome == Consistency::Impossible {
            return;
        }
        if is_impossible {
            // The peer's previous report stays valid until it expires. Meanwhile other peers are preferred.
            (self.peers[from.index()].inconsistent_at, self.counters.odd) = (Some(now), self.counters.odd + 1);
            return;
        }
        if self.role == Role::Follows(from) && (sync.eps_ns.is_none() || sync.reference.is_none()) {
            // The followed peer no longer states an error bound. Continue with the last known bound.
            self.leave(now, before);
        }
        let peer = &mut self.peers[from.index()];
        peer.round_trip.note(exchange.round_trip());
        peer.taken = Some((exchange, sync.asked));
        peer.report = Some(PeerTime {
            at: sync.sent,
            cluster: sync.cluster,
            rate_ppb: i64::from(sync.rate_ppb),
            eps: sync.eps_ns.map(|eps| Span::new(u64::from(eps))),
            reference: sync.reference,
            is_member: sync.is_member,
            since: left,
        });
        peer.heard = Some(now);
        (self.counters.exchanges, self.has_new_reading) = (self.counters.exchanges + 1, true);
        self.read(now, from.index(), outcome);
    }

    /// Whether a peer's report is impossible: a trusted clock neither steps nor exceeds the maximum rate.
    fn is_impossible(&self, index: usize, sync: &Sync) -> bool {
        if sync.eps_ns.is_none() {
            return false;
        }
        let is_too_fast = i64::from(sync.rate_ppb).abs() > self.rate_max() + SLEW_MAX_PPB;
        let report = self.peers[index].report.filter(|report| report.eps.is_some());
        // After this time the peer may have lost and regained trust, which allows a step.
        let recent = |gone: &(PeerTime, i64)| gone.1.unsigned_abs() < self.fresh_for().get();
        let stepped =
            report.map(|report| (report, sync.sent.less(report.at))).filter(recent).is_some_and(|(report, gone)| {
                let ran = gone.saturating_add(part(gone, report.rate_ppb));
                let off = sync.cluster.get().abs_diff(report.cluster.get().saturating_add_signed(ran));
                off > self.bent(Span::new(gone.unsigned_abs())).saturating_add(ROUNDING)
            });
        is_too_fast || stepped
    }

    /// Refines the last exchange with the tx timestamp that the peer's kernel took for the reply.
    pub fn follow_up(&mut self, now: Reading, from: ServerId, inc: Incarnation, got: &FollowUp) {
        let mine = self.inc;
        let Some(peer) = self.peers.get_mut(from.index()).filter(|peer| peer.inc == inc) else { return };
        let Some((exchange, _)) = peer.taken.filter(|(_, asked)| *asked == got.asked && got.asker == mine) else {
            return;
        };
        peer.taken = None;
        let exact = Exchange { t3: got.sent, ..exchange };
        if got.sent < exchange.t3 {
            self.counters.refused += 1;
            return;
        }
        let outcome = peer.offset.take(&exact, true);
        self.note(outcome);
        self.read(now, from.index(), outcome);
    }

    fn note(&mut self, outcome: Consistency) {
        match outcome {
            Consistency::Fits => {}
            Consistency::Inconsistent => self.counters.odd += 1,
            Consistency::Jumped(_) => self.counters.jumps += 1,
            Consistency::Impossible => self.counters.refused += 1,
        }
    }

    /// Updates trust and steering after a reading.
    fn read(&mut self, now: Reading, index: usize, outcome: Consistency) {
        let odd = matches!(outcome, Consistency::Inconsistent | Consistency::Jumped(_));
        if odd {
            self.peers[index].inconsistent_at = Some(now);
        }
        if odd && self.is_trusted() && self.most_are_inconsistent(now) {
            self.distrust(now, Reason::Jumped);
        }
        if self.role == ServerId::from_index(index).map_or(Role::Free, Role::Follows) {
            self.steer(now, index);
        }
    }

    /// Whether more than half of the live peers have inconsistent readings that exceed the error limit.
    fn most_are_inconsistent(&self, now: Reading) -> bool {
        let (mut live, mut odd) = (0, 0);
        for index in self.live_peers(now) {
            let offset = &self.peers[index].offset;
            live += 1;
            let wide = offset.bounds(now).is_some_and(|bounds| half(bounds) > self.limit(self.round_trip(index)).get());
            odd += usize::from(wide && offset.is_inconsistent());
        }
        2 * odd > live
    }

    /// Slews cluster time towards that of the server at `index`. An untrusted clock steps instead, and becomes trusted
    /// if it qualifies.
    fn steer(&mut self, now: Reading, index: usize) {
        let peer = &self.peers[index];
        let (Some(report), Some((apart, slope))) = (peer.report, peer.offset.estimate(now)) else { return };
        let gone = now.less(report.at).saturating_sub(apart);
        let theirs = report.cluster.get().saturating_add_signed(gone.saturating_add(part(gone, report.rate_ppb)));
        let rate = report.rate_ppb.saturating_sub(slope).saturating_sub(part(report.rate_ppb, slope));
        let rate = rate.clamp(-self.rate_max(), self.rate_max());
        if let Some(line) = self.line.as_mut().filter(|_| self.distrust.is_none()) {
            let error = line.at(now).get().wrapping_sub(theirs).cast_signed();
            line.bend(now, rate, error);
            return;
        }
        // Wait until the peers that followed this clock have heard that trust was lost. Only then is a step safe.
        let known = self.lost_at.is_none_or(|at| now.since(at) >= self.known_after());
        let usable = peer.offset.is_usable() && known;
        self.counters.steps += u64::from(self.line.is_some() && self.distrust != Some(Reason::Gathering));
        self.line = Some(Line::through(now, Timestamp::new(theirs), rate));
        let within = self.eps(now).is_some_and(|eps| eps <= self.limit(self.farthest()));
        self.distrust = match (usable, within) {
            (true, true) => None,
            (true, false) => Some(Reason::Uncertain),
            (false, _) => Some(Reason::Gathering),
        };
    }
}
