//! One server's clock: who is followed, how cluster time is steered, what its error can be, whether it is trusted.
//!
//! The caller asks ([`Clock::turn`] says when), answers others ([`Clock::answer`]), hands in what comes back with readings as
//! exact as it has them, and reads cluster time whenever it likes. Readings that are too early when sent, or too late when
//! received, only widen the bound.
//! **Invariants**: no step while trusted; the rate does not change while this server is the reference; who is trusted
//! follows only lower places, who is not trusted is followed by nobody, so nobody follows itself in a circle.
//! **Limits**: a peer is answered once in [`ANSWER_EVERY`]. **Not here**: the arithmetic of readings (`pair`).

use super::line::{Line, SLEW_MAX_PPB, part};
use super::loss::Loss;
use super::pair::{Drift, Exchange, Outcome, Pair, half};
use super::plant::OmittedTerm;
pub use super::words::{Counters, Now, Reason, Role, Settings, Standing};
use crate::types::{Incarnation, Reading, SERVERS_MAX, ServerId, Span, Timestamp};
use crate::wire::clock::{DelayRequest, FollowUp, Sync};

/// Questions follow each other so fast while the clock is not trusted.
const HURRY: Span = Span::millis(10);
/// A peer that asks more often is not answered.
pub const ANSWER_EVERY: Span = Span::millis(2);
/// Who was read as cannot be explained is not followed for so long, while others can be.
const DOUBT: Span = Span::secs(2);
/// What rounding may take from a bound.
const ROUNDING: u64 = 8;

/// What a peer said of its cluster time.
#[derive(Clone, Copy, Debug)]
struct PeerTime {
    /// Its oscillator's reading, and its cluster time then.
    at: Reading,
    cluster: Timestamp,
    rate_ppb: i64,
    eps: Option<Span>,
    reference: Option<ServerId>,
    is_member: bool,
    /// By the own oscillator: not before this.
    since: Reading,
}

#[derive(Clone, Debug)]
struct Peer {
    inc: Incarnation,
    pair: Pair,
    /// What was asked last and not answered: as it was written, and as it left.
    asked: Option<(Reading, Reading)>,
    /// The exchange taken last, and its `asked`.
    taken: Option<(Exchange, Reading)>,
    told: Option<PeerTime>,
    heard: Option<Reading>,
    answered: Option<Reading>,
    /// When it was last read as cannot be explained.
    odd_at: Option<Reading>,
    loss: Loss,
}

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
    /// Since when it could have begun cluster time, had it heard nobody.
    able_since: Option<Reading>,
    /// Follows nobody: what its error was at most, and when.
    carried: (Span, Reading),
    /// When all that are heard followed this server last, and who they were.
    sure: Option<(Reading, u8)>,
    /// Another was followed until then, within that error.
    left: Option<(Span, Reading)>,
    /// When trust was lost last.
    lost_at: Option<Reading>,
    last: Reading,
    ask_at: Reading,
    /// Something was read that may change whom to follow.
    stirred: bool,
    /// The newest send stamp heard from a trusted server, and when that was heard: cluster time is past this.
    floor: Option<(Timestamp, Reading)>,
    counters: Counters,
}

impl Clock {
    /// A clock that knows nothing; `inc` is its server's life.
    #[must_use]
    pub fn new(settings: Settings) -> Self {
        let drift = Drift::of(settings.drift_ppm, settings.plant);
        let peer = Peer {
            inc: Incarnation::default(),
            pair: Pair::new(drift),
            asked: None,
            taken: None,
            told: None,
            heard: None,
            answered: None,
            odd_at: None,
            loss: Loss::default(),
        };
        Self {
            settings,
            drift,
            inc: Incarnation::default(),
            peers: core::array::from_fn(|_| peer.clone()),
            line: None,
            role: Role::Free,
            distrust: Some(Reason::Starting),
            is_member: false,
            able_since: None,
            carried: (Span::default(), Reading::default()),
            sure: None,
            left: None,
            lost_at: None,
            last: Reading::default(),
            ask_at: Reading::default(),
            stirred: false,
            floor: None,
            counters: Counters::default(),
        }
    }

    /// This server is this life, and a member or not.
    pub fn set_member(&mut self, inc: Incarnation, is_member: bool) {
        if self.inc != inc {
            self.inc = inc;
            self.peers.iter_mut().for_each(|peer| peer.asked = None);
        }
        self.is_member = is_member;
    }

    /// What is counted.
    #[must_use]
    pub fn counters(&self) -> &Counters {
        &self.counters
    }

    /// A datagram of a peer came, written at `sent` by its cluster time, if it trusts that. A life of it that was not read
    /// yet does not show that the one followed lives.
    pub fn heard(&mut self, now: Reading, from: ServerId, inc: Incarnation, sent: Option<Timestamp>) {
        let Some(peer) = self.peers.get_mut(from.place()) else { return };
        if peer.told.is_some() && peer.inc != inc {
            return;
        }
        peer.heard = Some(now);
        if let Some(sent) = sent.filter(|_| self.distrust.is_some()) {
            self.floor = Some((sent, now));
        }
    }

    fn live_for(&self) -> Span {
        self.settings.silence
    }

    fn is_live(&self, now: Reading, place: usize) -> bool {
        place == self.settings.me.place() || self.peers[place].heard.is_some_and(|at| now.since(at) < self.live_for())
    }

    fn others(&self) -> impl Iterator<Item = usize> + use<> {
        let me = self.settings.me.place();
        (0..self.settings.servers).filter(move |place| *place != me)
    }

    fn hears_majority(&self, now: Reading) -> bool {
        let live = 1 + self.others().filter(|place| self.is_live(now, *place)).count();
        live > self.settings.servers / 2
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

    /// Cluster time that may be relied on not to be ahead: the line's if it is trusted; else what was last heard from
    /// a server that trusts its own, and the time since. None before anything was.
    #[inline]
    #[must_use]
    pub fn safe(&self, here: Reading) -> Option<Timestamp> {
        match (self.line, self.floor) {
            (Some(line), _) if self.is_trusted() => Some(line.at(here)),
            (_, Some((sent, at))) => Some(sent.plus(here.since(at))),
            _ => None,
        }
    }

    /// The line, for who would know cluster time at any reading.
    #[must_use]
    pub fn line(&self) -> Option<Line> {
        self.line
    }

    /// How fast a reading ages, in 1e-9: two oscillators drift apart by no more.
    #[must_use]
    pub fn aging_ppb(&self) -> i64 {
        self.drift.pair_ppb
    }

    /// What was last heard from a server that trusts its cluster time, and when: the base of [`Clock::safe`].
    #[must_use]
    pub fn floor(&self) -> Option<(Timestamp, Reading)> {
        self.floor
    }

    /// Bounds on own less a peer's oscillator.
    #[must_use]
    pub fn apart(&self, now: Reading, server: ServerId) -> Option<(i64, i64)> {
        self.peers.get(server.place())?.pair.bounds(now)
    }

    /// Of a million questions to a peer of late, how many stayed without their answer; none: too few were asked.
    #[must_use]
    pub fn loss_ppm(&self, server: ServerId) -> Option<u32> {
        self.peers.get(server.place())?.loss.ppm()
    }

    /// How the clock stands at a reading.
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
            Role::Follows(server) => self.error_against(now, server.place())?.max(self.as_before(now)),
            Role::Reference if self.settings.servers == 1 => Span::default(),
            Role::Reference if self.is_sure(now) => Span::default(),
            Role::Reference | Role::Free => {
                let (carried, since) = self.carried;
                Span::new(carried.get().saturating_add(self.apart_after(now.since(since))))
            }
        };
        let halved = self.settings.plant.is(OmittedTerm::HalvedBound);
        Some(if halved { Span::new(whole.get() / 2) } else { whole })
    }

    /// How far it can be from the one that it followed before: whoever hears that may still rely on it for a while.
    fn as_before(&self, now: Reading) -> Span {
        let left = self.left.filter(|(_, at)| now.since(*at) < self.fresh_for());
        left.map_or(Span::default(), |(eps, at)| Span::new(eps.get().saturating_add(self.bent(now.since(at)))))
    }

    /// Whether nobody who is heard may follow another.
    fn is_sure(&self, now: Reading) -> bool {
        let Some((at, who)) = self.sure else { return false };
        now.since(at) < self.live_for()
            && self.others().filter(|place| self.is_live(now, *place)).all(|place| who & (1 << place) != 0)
    }

    /// Bounds on a peer's cluster time at an own reading, by its line as it told that.
    fn cluster_of(&self, now: Reading, place: usize) -> Option<(u64, u64)> {
        let peer = &self.peers[place];
        let (told, (low, high)) = (peer.told?, peer.pair.bounds(now)?);
        let at = |apart: i64| {
            let gone = now.less(told.at).saturating_sub(apart);
            let gone = gone.saturating_add(part(gone, told.rate_ppb));
            told.cluster.get().saturating_add_signed(gone)
        };
        Some((at(high), at(low)))
    }

    /// Bound on the own cluster time less that of the server at `place`, if that is a reference.
    fn reading_of(&self, now: Reading, place: usize) -> Option<u64> {
        let (mine, (low, high)) = (self.line?.at(now).get(), self.cluster_of(now, place)?);
        Some(mine.saturating_sub(low).max(high.saturating_sub(mine)))
    }

    /// The same if it follows: its line may have bent since it told it.
    fn distance(&self, now: Reading, place: usize) -> Option<u64> {
        let told = self.peers[place].told?;
        Some(self.reading_of(now, place)?.saturating_add(self.bent(now.since(told.since))))
    }

    /// How far a line can bend from where it went meanwhile: from as fast as can be to as slow as can be.
    fn bent(&self, span: Span) -> u64 {
        part(span.get().min(i64::MAX.unsigned_abs()).cast_signed(), self.bend_ppb()).unsigned_abs()
    }

    /// Bound on the own cluster time less that of the reference, if the server at `place` is followed.
    fn error_against(&self, now: Reading, place: usize) -> Option<Span> {
        let told = self.peers[place].told?;
        let (stated, age) = (told.eps?, now.since(told.since));
        let is_reference = told.reference.is_some_and(|server| server.place() == place);
        let mut more = 0;
        if !is_reference || stated.get() > 0 {
            more = stated.get().saturating_add(self.apart_after(age));
        }
        let reading = if is_reference { self.reading_of(now, place)? } else { self.distance(now, place)? };
        Some(Span::new(reading.saturating_add(more).saturating_add(ROUNDING)))
    }

    /// How far two cluster times that nobody steers run apart meanwhile: their oscillators may drift as far as they can, each
    /// in the direction that was corrected for before.
    fn apart_after(&self, span: Span) -> u64 {
        let told = |place: usize| self.peers[place].told.map_or(0, |told| told.rate_ppb.abs());
        let theirs = self.others().map(told).max().unwrap_or(0).min(self.rate_max());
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

    /// Looks after everything that time alone changes. True: ask all peers now.
    pub fn turn(&mut self, now: Now) -> bool {
        let here = now.here;
        if here < self.last {
            self.distrust(here, Reason::Backwards);
            self.peers.iter_mut().for_each(|peer| {
                peer.pair.forget();
                (peer.asked, peer.taken, peer.heard, peer.answered, peer.told) = (None, None, None, None, None);
            });
            (self.floor, self.able_since, self.ask_at) = (None, None, here);
        }
        (self.last, self.stirred) = (here, false);
        self.choose(now);
        if self.is_trusted() && self.eps(here).is_none_or(|eps| eps > self.settings.limit) {
            self.distrust(here, Reason::Uncertain);
        }
        if self.settings.servers == 1 || here < self.ask_at {
            return false;
        }
        let hurries = !self.is_trusted() && self.hears_majority(here);
        let pause = if hurries { HURRY.min(self.settings.interval) } else { self.settings.interval };
        self.ask_at = here.plus(pause);
        true
    }

    /// When to look again; at once after what was read.
    #[must_use]
    pub fn due(&self) -> Reading {
        if self.stirred {
            return self.last;
        }
        let silent = match self.role {
            Role::Follows(server) => self.peers[server.place()].heard.map(|at| at.plus(self.live_for())),
            _ => None,
        };
        let next = if self.settings.servers == 1 { Reading::new(u64::MAX) } else { self.ask_at };
        silent.map_or(next, |silent| silent.max(self.last.plus(Span::millis(1))).min(next))
    }

    /// Whether the server at `place` can be followed.
    fn is_candidate(&self, now: Reading, place: usize) -> bool {
        let peer = &self.peers[place];
        let Some(told) = peer.told else { return false };
        let (me, tied) = (self.settings.me, self.is_trusted() && self.is_member);
        let lower = place < me.place() && told.is_member;
        // What it said before it fell silent is no reason to begin to follow it.
        let followed = self.role == ServerId::from_place(place).map_or(Role::Free, Role::Follows);
        let recent = if followed { self.fresh_for() } else { self.settings.interval.max(self.live_for()) };
        self.is_live(now, place)
            && now.since(told.since) < recent
            && told.eps.is_some()
            && told.reference != Some(me)
            && told.reference.is_some()
            && !self.doubts(now, place)
            && (lower || !tied)
            && peer.pair.bounds(now).is_some_and(|bounds| half(bounds) <= self.settings.limit.get())
    }

    /// Whether it was read of late as cannot be explained. Once that is most of those who live, it says nothing of them.
    fn doubts(&self, now: Reading, place: usize) -> bool {
        let odd = |place: usize| self.peers[place].odd_at.is_some_and(|at| now.since(at) < DOUBT);
        let live = self.others().filter(|place| self.is_live(now, *place));
        let (live, all) = live.fold((0, 0), |(live, all), place| (live + 1, all + usize::from(odd(place))));
        odd(place) && 2 * all <= live
    }

    /// Decides whom to follow.
    fn choose(&mut self, now: Now) {
        let here = now.here;
        let found = self.others().find(|place| self.is_candidate(here, *place));
        if let Some(place) = found {
            self.able_since = None;
            let Some(server) = ServerId::from_place(place) else { return };
            if self.role != Role::Follows(server) {
                self.counters.handovers += u64::from(self.line.is_some());
                self.left = self.eps(here).filter(|_| self.is_trusted()).map(|eps| (eps, here));
                self.role = Role::Follows(server);
                self.steer(here, place);
            }
            return;
        }
        if let Role::Follows(_) = self.role {
            let before = self.eps(here);
            self.leave(here, before);
        }
        let able = self.is_member && self.hears_majority(here) && !self.should_follow(here);
        if self.is_trusted() {
            self.lead(here, able);
        } else {
            self.begin(now, able);
        }
    }

    /// Nobody is followed any more: on from here, with the error it has.
    fn leave(&mut self, here: Reading, eps: Option<Span>) {
        let eps = eps.unwrap_or(Span::new(u64::from(u32::MAX)));
        (self.carried, self.sure, self.role) = ((eps, here), None, Role::Free);
        if let Some(line) = &mut self.line {
            line.straighten(here);
        }
    }

    /// Whether a lower place is heard that may be trusted, though it cannot be followed now.
    fn should_follow(&self, here: Reading) -> bool {
        (0..self.settings.me.place()).filter(|place| self.is_live(here, *place)).any(|place| {
            let peer = &self.peers[place];
            let told = peer.told.filter(|told| here.since(told.since) < self.fresh_for());
            !self.doubts(here, place) && told.is_some_and(|told| told.eps.is_some() && told.is_member)
        })
    }

    /// What was told longer ago says nothing of now.
    fn fresh_for(&self) -> Span {
        Span::new((3 * self.settings.interval.get()).max(2 * self.settings.silence.get()))
    }

    /// Trusted, and nobody to follow: the reference, if enough are heard.
    fn lead(&mut self, here: Reading, able: bool) {
        self.counters.handovers += u64::from(self.role != Role::Reference && able);
        self.role = if able { Role::Reference } else { Role::Free };
        if able && self.is_followed_by_all(here) {
            // Should they follow another from now on, it is one of them: no further from here than it can get until then.
            let until = Span::new(self.settings.silence.get() + self.settings.interval.get());
            let live = self.others().filter(|place| self.is_live(here, *place));
            let far = live
                .filter_map(|place| self.distance(here, place))
                .max()
                .map(|far| far.saturating_add(self.bent(until)));
            let live = self.others().filter(|place| self.is_live(here, *place));
            let who = live.fold(0, |who, place| who | (1 << place));
            (self.carried, self.sure) = ((Span::new(far.unwrap_or(0)), here), Some((here, who)));
        }
    }

    /// Whether a majority said of late that it follows this server, and of the others who live nobody follows another.
    fn is_followed_by_all(&self, here: Reading) -> bool {
        let (mut following, mut all) = (1, true);
        for place in self.others().filter(|place| self.is_live(here, *place)) {
            let told = self.peers[place].told.filter(|told| here.since(told.since) < self.fresh_for());
            let trusted = told.is_some_and(|told| told.eps.is_some());
            let follows = told.is_some_and(|told| told.reference == Some(self.settings.me));
            following += usize::from(trusted && follows);
            all &= told.is_some() && (follows || !trusted);
        }
        all && following > self.settings.servers / 2
    }

    /// Not trusted, and nobody to follow: it begins cluster time if nobody lower does, after having listened.
    fn begin(&mut self, now: Now, able: bool) {
        let here = now.here;
        let lowest = (0..self.settings.me.place()).all(|place| !self.is_live(here, place));
        if !(able && lowest) {
            self.able_since = None;
            self.distrust = self.distrust.map(|why| if why == Reason::Gathering { Reason::Alone } else { why });
            return;
        }
        let since = *self.able_since.get_or_insert(here);
        let (mut without, mut ever, mut unknown) = (1, self.line.is_some() || self.floor.is_some(), 0);
        for place in self.others().filter(|place| self.is_live(here, *place)) {
            let Some(told) = self.peers[place].told else { continue };
            let none = told.eps.is_none() && here.since(told.since) < self.fresh_for();
            without += usize::from(none);
            unknown += usize::from(!none);
            ever |= told.cluster.get() > 0;
        }
        // Who is not trusted now may be as soon as it reads what another, who was, told it: no longer ago than that counts.
        let unheard = if ever || self.settings.me.place() > 0 { self.fresh_for() } else { Span::default() };
        let settled = self
            .others()
            .filter(|place| self.is_live(here, *place))
            .all(|place| self.peers[place].told.is_none_or(|told| told.since >= since.plus(unheard)));
        // A majority says that it has none: whoever has is not among them, and is lost to a majority.
        if unknown > 0 || without <= self.settings.servers / 2 || !settled {
            return;
        }
        let at = self.safe(here).or(self.cluster(here)).unwrap_or(now.wall);
        let rate = self.line.map_or(0, |line| line.rate_ppb());
        self.counters.steps += u64::from(self.line.is_some());
        self.line = Some(Line::through(here, at, rate));
        (self.role, self.distrust, self.able_since) = (Role::Reference, None, None);
        (self.carried, self.sure) = ((Span::default(), here), None);
    }

    fn distrust(&mut self, here: Reading, why: Reason) {
        if self.distrust.is_none() {
            self.counters.losses += 1;
            (self.ask_at, self.lost_at) = (here, Some(here));
            // What was read before says nothing of a clock that is not what it was.
            self.peers.iter_mut().for_each(|peer| peer.pair.prove_again());
        }
        self.distrust = Some(why);
        self.able_since = None;
        // Time goes on as it did, unless it is the oscillator that cannot be relied on.
        let goes_on = !matches!(why, Reason::Jumped | Reason::Backwards);
        self.floor = self.line.filter(|_| goes_on).map(|line| (line.at(here), here));
        if self.role == Role::Reference {
            self.role = Role::Free;
        }
    }

    /// What to ask a peer now.
    pub fn ask(&mut self, now: Reading, server: ServerId) -> DelayRequest {
        // Before it is trusted it asks faster than busy servers answer; and whoever is silent loses nothing.
        let counts = self.is_trusted() && self.is_live(now, server.place());
        if let Some(peer) = self.peers.get_mut(server.place()) {
            if counts && peer.asked.is_some() {
                peer.loss.note(true);
            }
            peer.asked = Some((now, now));
        }
        DelayRequest { sent: now }
    }

    /// When the kernel says that a request left.
    pub fn left(&mut self, server: ServerId, request: DelayRequest, left: Reading) {
        let Some(peer) = self.peers.get_mut(server.place()) else { return };
        if let Some((_, as_left)) = peer.asked.as_mut().filter(|(asked, _)| *asked == request.sent && *asked <= left) {
            *as_left = left;
        }
    }

    /// The answer to a peer's request that came at `received`, if it is due one.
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
        let peer = self.peers.get_mut(from.place())?;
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

    /// An answer came at `received`.
    pub fn take(&mut self, now: Reading, from: ServerId, inc: Incarnation, sync: &Sync, received: Reading) {
        let mine = self.inc;
        let Some(peer) = self.peers.get_mut(from.place()) else { return };
        let Some((_, left)) = peer.asked.filter(|(asked, _)| *asked == sync.asked && sync.asker == mine) else {
            self.counters.refused += 1;
            return;
        };
        peer.asked = None;
        peer.loss.note(false);
        if peer.inc != inc {
            if self.role == Role::Follows(from) {
                let before = self.eps(now);
                self.leave(now, before);
            }
            let peer = &mut self.peers[from.place()];
            peer.inc = inc;
            peer.pair.forget();
            peer.told = None;
        }
        let exchange = Exchange { t1: left, t2: sync.received, t3: sync.sent, t4: received.min(now) };
        let (before, is_false) = (self.eps(now), self.is_false(from.place(), sync));
        let peer = &mut self.peers[from.place()];
        let outcome = peer.pair.take(&exchange, false);
        self.note(outcome);
        if outcome == Outcome::Impossible {
            return;
        }
        if is_false {
            // What it told before stands until it is too old; meanwhile others are preferred.
            (self.peers[from.place()].odd_at, self.counters.odd) = (Some(now), self.counters.odd + 1);
            return;
        }
        if self.role == Role::Follows(from) && (sync.eps_ns.is_none() || sync.reference.is_none()) {
            // It says no more what its cluster time was worth: on from here with what it was worth before.
            self.leave(now, before);
        }
        let peer = &mut self.peers[from.place()];
        peer.taken = Some((exchange, sync.asked));
        peer.told = Some(PeerTime {
            at: sync.sent,
            cluster: sync.cluster,
            rate_ppb: i64::from(sync.rate_ppb),
            eps: sync.eps_ns.map(|eps| Span::new(u64::from(eps))),
            reference: sync.reference,
            is_member: sync.is_member,
            since: left,
        });
        peer.heard = Some(now);
        (self.counters.exchanges, self.stirred) = (self.counters.exchanges + 1, true);
        self.read(now, from.place(), outcome);
    }

    /// Whether what a server says of its cluster time cannot be: who trusts its own neither steps it nor runs it so fast.
    fn is_false(&self, place: usize, sync: &Sync) -> bool {
        if sync.eps_ns.is_none() {
            return false;
        }
        let is_too_fast = i64::from(sync.rate_ppb).abs() > self.rate_max() + SLEW_MAX_PPB;
        let told = self.peers[place].told.filter(|told| told.eps.is_some());
        // Trust is not regained sooner, and with it a step may come.
        let recent = |gone: &(PeerTime, i64)| gone.1.unsigned_abs() < self.fresh_for().get();
        let stepped = told.map(|told| (told, sync.sent.less(told.at))).filter(recent).is_some_and(|(told, gone)| {
            let ran = gone.saturating_add(part(gone, told.rate_ppb));
            let off = sync.cluster.get().abs_diff(told.cluster.get().saturating_add_signed(ran));
            off > self.bent(Span::new(gone.unsigned_abs())).saturating_add(ROUNDING)
        });
        is_too_fast || stepped
    }

    /// The answer taken last left then, its sender's kernel says.
    pub fn follow_up(&mut self, now: Reading, from: ServerId, inc: Incarnation, got: &FollowUp) {
        let mine = self.inc;
        let Some(peer) = self.peers.get_mut(from.place()).filter(|peer| peer.inc == inc) else { return };
        let Some((exchange, _)) = peer.taken.filter(|(_, asked)| *asked == got.asked && got.asker == mine) else {
            return;
        };
        peer.taken = None;
        let exact = Exchange { t3: got.sent, ..exchange };
        if got.sent < exchange.t3 {
            self.counters.refused += 1;
            return;
        }
        let outcome = peer.pair.take(&exact, true);
        self.note(outcome);
        self.read(now, from.place(), outcome);
    }

    fn note(&mut self, outcome: Outcome) {
        match outcome {
            Outcome::Fits => {}
            Outcome::Odd => self.counters.odd += 1,
            Outcome::Jumped(_) => self.counters.jumps += 1,
            Outcome::Impossible => self.counters.refused += 1,
        }
    }

    /// A reading was taken: what follows.
    fn read(&mut self, now: Reading, place: usize, outcome: Outcome) {
        let odd = matches!(outcome, Outcome::Odd | Outcome::Jumped(_));
        if odd {
            self.peers[place].odd_at = Some(now);
        }
        if odd && self.is_trusted() && self.most_are_odd(now) {
            self.distrust(now, Reason::Jumped);
        }
        if self.role == ServerId::from_place(place).map_or(Role::Free, Role::Follows) {
            self.steer(now, place);
        }
    }

    /// Whether readings of more than half of the live peers are off by more than can be lived with.
    fn most_are_odd(&self, now: Reading) -> bool {
        let (mut live, mut odd) = (0, 0);
        for place in self.others().filter(|place| self.is_live(now, *place)) {
            let pair = &self.peers[place].pair;
            live += 1;
            let wide = pair.bounds(now).is_some_and(|bounds| half(bounds) > self.settings.limit.get());
            odd += usize::from(wide && pair.is_odd());
        }
        2 * odd > live
    }

    /// Bends cluster time towards that of the server at `place`; steps there if it is not trusted; trusts it if it may.
    fn steer(&mut self, now: Reading, place: usize) {
        let peer = &self.peers[place];
        let (Some(told), Some((apart, slope))) = (peer.told, peer.pair.estimate(now)) else { return };
        let gone = now.less(told.at).saturating_sub(apart);
        let theirs = told.cluster.get().saturating_add_signed(gone.saturating_add(part(gone, told.rate_ppb)));
        let rate = told.rate_ppb.saturating_sub(slope).saturating_sub(part(told.rate_ppb, slope));
        let rate = rate.clamp(-self.rate_max(), self.rate_max());
        if let Some(line) = self.line.as_mut().filter(|_| self.distrust.is_none()) {
            let error = line.at(now).get().wrapping_sub(theirs).cast_signed();
            line.bend(now, rate, error);
            return;
        }
        // Who follows this server by what it said before it lost trust has heard that by then: only now may it step.
        let known = self.lost_at.is_none_or(|at| now.since(at) >= self.fresh_for());
        let usable = peer.pair.is_usable() && known;
        self.counters.steps += u64::from(self.line.is_some() && self.distrust != Some(Reason::Gathering));
        self.line = Some(Line::through(now, Timestamp::new(theirs), rate));
        let within = self.eps(now).is_some_and(|eps| eps <= self.settings.limit);
        self.distrust = match (usable, within) {
            (true, true) => None,
            (true, false) => Some(Reason::Uncertain),
            (false, _) => Some(Reason::Gathering),
        };
    }
}
