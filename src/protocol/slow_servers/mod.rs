//! R-ASIDE: a server that a majority finds slow gives up its stream, and stays a voter.
//!
//! **Why.** An entry needs the promise of every open stream, but the acknowledgements of only a majority. So the order is
//! as slow as its slowest writer, and a member without a stream delays nobody.
//! **How.** Every PING and PONG carries the sender's verdict on the receiver ([`detector`]). A server that a majority
//! finds slow refuses new requests, finishes those that it has, and says so ([`Features::ASIDE`]). An epoch then closes its
//! stream, as for a server that stops. It asks for a new one when the majority is gone.
//! **Why the slow server decides.** It must send its clients away and finish their requests in any case. And a verdict
//! that is lost or stale can then only cost time: closing and opening streams is safe at any moment.
//! **Invariants**: a server tells a verdict only while a majority of other streams is open, heard and staying. So at
//! most a minority is set aside, and it returns at once when it is needed.
//! **Limits**: PINGs are sent only while entries take longer than the margin or queue up, or a server is in doubt.
//! **Not here**: the change of configuration (`epoch`).
use self::detector::{Circumstances, Detector, Load};
use super::configuration::Configuration;
use super::replica::Replica;
use super::replica::events::Event;
use super::replica::io::{Now, Outbox, Sender, Stamps, To};
use super::replica::mutations::RemovedRule;
use super::replica::settings::Settings;
use crate::flow::window::UNIT;
use crate::types::{Incarnation, LocalTime, SERVERS_MAX, ServerId, ServerSet, Span};
use crate::wire::Features;
use crate::wire::peer::PeerMessage;
use crate::wire::ping::{Ping, Pong, Slow};

mod detector;
mod score;

pub(crate) use detector::Policy;

/// By this much longer than other servers, one that is set aside may be silent or behind, and still count as a voter
/// that keeps up.
const GRACE: Span = Span::secs(1);
/// A server that is set aside does not keep up if its lag stays above this.
const LAG_ALLOWED: Span = Span::millis(500);

/// What is given up for a server that cannot keep up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum GivenUp {
    /// The order waits for it.
    Speed = 1,
    /// It falls behind. If another server dies, the order waits until it has caught up.
    SpareVote = 2,
}

impl GivenUp {
    pub(crate) fn of_code(code: u64) -> Option<Self> {
        [Self::Speed, Self::SpareVote].into_iter().find(|what| *what as u64 == code)
    }

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Speed => "speed",
            Self::SpareVote => "spare_vote",
        }
    }
}

/// Who is slow, as this server finds and as its peers say.
#[derive(Debug)]
pub(super) struct SlowServers {
    detector: Detector,
    /// By place: the process that is measured, and its verdict on this server.
    of: [Incarnation; SERVERS_MAX],
    verdicts: [Option<Slow>; SERVERS_MAX],
    /// Bit k: the newest header of place k said that it is set aside.
    aside: u8,
    /// Bit k: the log has said that place k is set aside.
    reported: u8,
    /// Why a majority finds this server slow, if one does.
    own: Option<Slow>,
    /// Since the last round began: the longest that an entry took, and whether a peer has asked for a round.
    longest: Span,
    is_asked: bool,
    /// The answers given by the end of the last turn.
    answered: u64,
    /// Nothing is to be done before this time. An idle server is not woken for it.
    due: LocalTime,
    is_idle: bool,
}

impl SlowServers {
    pub(super) fn new(settings: &Settings) -> Self {
        Self {
            detector: Detector::new(settings.servers, settings.seed.rotate_left(32)),
            of: Default::default(),
            verdicts: Default::default(),
            aside: 0,
            reported: 0,
            own: None,
            longest: Span::default(),
            is_asked: false,
            answered: 0,
            due: LocalTime::default(),
            is_idle: true,
        }
    }

    /// Forgets what is known of the processes that this configuration replaces. Without one, forgets all.
    pub(super) fn enter(&mut self, entered: Option<&Configuration>) {
        let named = entered.map_or(&[][..], Configuration::incarnations);
        for (place, of) in self.of.iter_mut().enumerate() {
            let standing = named.get(place).copied().unwrap_or_default();
            if core::mem::replace(of, standing) != standing {
                self.detector.forget(place);
                self.verdicts[place] = None;
                self.aside &= !(1 << place);
            }
        }
        self.own = self.own.filter(|_| entered.is_some());
    }

    /// Records how long a delivered entry took.
    #[inline]
    pub(super) fn note_delivered(&mut self, took: Span) {
        self.longest = self.longest.max(took);
    }

    /// Takes from the datagram with a peer's newest header whether it is set aside.
    #[inline]
    pub(super) fn on_header(&mut self, from: Sender) {
        let place = from.server.index();
        self.aside = self.aside & !(1 << place) | u8::from(from.speaks.has(Features::ASIDE)) << place;
    }
}

impl<W: Copy> Replica<W> {
    pub(crate) fn set_slow_policy(&mut self, policy: Policy) {
        self.slow_servers.detector.policy = policy;
    }

    /// Records that delivering `count` entries in one turn kept the processor busy for `busy`.
    #[inline]
    pub(crate) fn note_work(&mut self, busy: Span, count: u32) {
        self.flow.took(busy, count);
        let before = core::mem::replace(&mut self.slow_servers.answered, self.counters.answered);
        self.slow_servers.detector.note_work(busy, count, before != self.counters.answered);
    }

    /// Whether a majority finds this server slow, so that it takes no new requests.
    #[inline]
    pub(crate) fn steps_aside(&self) -> bool {
        self.slow_servers.own.is_some()
    }

    /// Whether this server's stream may be closed, or stay closed, because it is slow.
    #[inline]
    pub(super) fn is_aside(&self) -> bool {
        self.steps_aside() && !self.draining && self.is_finished()
    }

    /// Bit k: place k says that it is set aside, or ready for that.
    #[inline]
    pub(super) fn aside(&self) -> ServerSet {
        ServerSet::from_bits(self.slow_servers.aside | u8::from(self.is_aside()) << self.settings.me.index())
    }

    /// Bit k: place k is a voter without a stream, because it is slow.
    pub(super) fn set_aside(&self) -> u8 {
        self.aside().bits() & !self.open_places()
    }

    /// How much longer than others this place may be silent or behind.
    pub(super) fn grace(&self, place: usize) -> Span {
        if self.slow_servers.aside != 0 && self.set_aside() & (1 << place) != 0 { GRACE } else { Span::default() }
    }

    /// Whether clients may be held back so that this peer can catch up.
    pub(super) fn slows_down_for(&self, server: ServerId) -> bool {
        self.slow_servers.detector.policy.keeps_vote || self.set_aside() & (1 << server.index()) == 0
    }

    /// Why this server is set aside, if it is, as far as is known here.
    pub(crate) fn why_set_aside(&self, server: ServerId) -> Option<Slow> {
        let SlowServers { detector, own, .. } = &*self.slow_servers;
        let cause = if server == self.settings.me { *own } else { Some(detector.cause(server.index())) };
        cause.filter(|_| self.set_aside() & !self.state.failure_detector.silent().bits() & (1 << server.index()) != 0)
    }

    /// What is given up because this peer cannot keep up, if it cannot.
    pub(crate) fn given_up_for(&self, server: ServerId) -> Option<GivenUp> {
        let (detector, place) = (&self.slow_servers.detector, server.index());
        let has = |places: u8| places & (1 << place) != 0;
        let is_overwhelmed = detector.is_overwhelmed(place);
        if has(self.state.failure_detector.silent().bits()) {
            None
        } else if has(self.open_places()) {
            is_overwhelmed.then_some(GivenUp::Speed)
        } else {
            (is_overwhelmed || has(self.set_aside() & self.state.failure_detector.lagging().bits()))
                .then_some(GivenUp::SpareVote)
        }
    }

    /// How long this peer's replies to a PING take; zero if unknown.
    pub(crate) fn response_of(&self, server: ServerId) -> Span {
        self.slow_servers.detector.response(server.index())
    }

    /// Reports the servers that are newly set aside. That is not always when an epoch begins: a slow server may have lost
    /// its stream to a suspicion before.
    fn report_set_aside(&mut self, out: &mut impl Outbox<W>) {
        let set_aside = self.set_aside();
        let new = set_aside & !core::mem::replace(&mut self.slow_servers.reported, set_aside);
        for server in (0..SERVERS_MAX).filter(|place| new & (1 << place) != 0).filter_map(ServerId::from_index) {
            let Some(cause) = self.why_set_aside(server) else { continue };
            let others = self.others().filter(|other| *other != server).map(|other| self.response_of(other));
            let quickest = others.min().filter(|_| server != self.settings.me);
            let responses = quickest.map(|quickest| [self.response_of(server), quickest]);
            self.counters.set_asides += 1;
            out.event(Event::SetAside { server, epoch: self.epoch(), cause, responses });
        }
    }

    /// The verdict that this server tells a peer. There is none while the slow servers are needed. A mere suspicion does
    /// not make them needed, because one server's suspicions are often wrong.
    fn verdict_on(&self, server: ServerId) -> Option<Slow> {
        let detector = &self.slow_servers.detector;
        let slow = self.others().filter(|peer| detector.verdict(peer.index()).is_some());
        let slow = slow.fold(0, |bits, peer| bits | (1 << peer.index()));
        let quick = self.open_places() & !slow & !self.state.failure_detector.silent().bits() & !self.leavers();
        let can_spare = self.is_majority(quick) || self.settings.plant.is(RemovedRule::AsideThoughNeeded);
        detector.verdict(server.index()).filter(|_| can_spare)
    }

    /// Handles PING and PONG.
    pub(crate) fn on_ping_or_pong(
        &mut self,
        now: Now,
        from: Sender,
        stamps: Stamps,
        message: &PeerMessage<'_>,
        out: &mut impl Outbox<W>,
    ) {
        if !self.is_named(from) {
            return;
        }
        let place = from.server.index();
        match *message {
            PeerMessage::Ping(Ping { sent, verdict, doubts }) => {
                self.slow_servers.is_asked |= doubts != 0;
                self.slow_servers.verdicts[place] = verdict;
                let unread_us = u32::try_from(now.clock.since(stamps.received).get() / 1_000).unwrap_or(u32::MAX);
                let Load { cost_ns, busy } = self.slow_servers.detector.load();
                let pong = Pong { sent, verdict: self.verdict_on(from.server), unread_us, cost_ns, busy };
                self.send_message(from.server, &PeerMessage::Pong(pong), out);
            }
            PeerMessage::Pong(pong) => {
                self.slow_servers.verdicts[place] = pong.verdict;
                self.slow_servers.detector.take_pong(now.local, place, &pong);
            }
            _ => {}
        }
        self.heed_verdicts(now);
    }

    fn send_message(&mut self, to: ServerId, message: &PeerMessage<'_>, out: &mut impl Outbox<W>) {
        self.send(To::One(to), out, |body, _| {
            let fits = message.put(body);
            assert!(fits.is_ok(), "a PING or PONG must fit a datagram");
        });
    }

    /// A part of every round. Returns when to call again.
    #[inline]
    pub(super) fn poll_slow_servers(&mut self, now: Now, out: &mut impl Outbox<W>) -> LocalTime {
        if now.local >= self.slow_servers.due {
            self.judge_and_ping(now, out);
        }
        if self.slow_servers.is_idle { LocalTime::NEVER } else { self.slow_servers.due }
    }

    #[inline(never)]
    fn judge_and_ping(&mut self, now: Now, out: &mut impl Outbox<W>) {
        self.heed_verdicts(now);
        self.report_set_aside(out);
        let known = self.circumstances(now);
        let takes_part = self.minds_slowness(now);
        let slowness = &mut *self.slow_servers;
        slowness.detector.update_load(now.local);
        slowness.due = slowness.detector.judge(now.heard, known);
        let doubts = slowness.detector.doubts(known.in_touch);
        let is_held_up = Some(slowness.longest) > slowness.detector.policy.margin || known.queued & known.in_touch != 0;
        slowness.is_idle = !(takes_part && (doubts || is_held_up || slowness.is_asked || slowness.own.is_some()));
        if slowness.is_idle {
            slowness.due = now.local.plus(slowness.detector.policy.interval);
        } else if slowness.due <= now.heard {
            slowness.due = slowness.detector.begin(now.local, known.in_touch);
            (slowness.longest, slowness.is_asked) = Default::default();
            for server in self.others() {
                let ping = Ping { sent: now.local.get(), verdict: self.verdict_on(server), doubts: doubts.into() };
                self.send_message(server, &PeerMessage::Ping(ping), out);
            }
        }
    }

    /// Whether this server judges its peers, and heeds their verdicts.
    fn minds_slowness(&self, now: Now) -> bool {
        let is_wanted = self.slow_servers.detector.policy.margin.is_some() && self.bound().is_some();
        is_wanted && self.is_member() && self.all_support(Features::SLOW, now)
    }

    /// Steps aside if a majority finds this server slow, and steps back if not.
    fn heed_verdicts(&mut self, now: Now) {
        let mut told = self.slow_servers.verdicts.iter().flatten();
        let verdict = told.nth(self.majority() - 1).copied();
        self.slow_servers.own = verdict.filter(|_| self.minds_slowness(now));
    }

    fn circumstances(&self, now: Now) -> Circumstances {
        let long = self.flow.view().target.get() / 2;
        let those = |are: &dyn Fn(ServerId) -> bool| {
            self.others().filter(|peer| are(*peer)).fold(0, |bits, peer| bits | (1 << peer.index()))
        };
        let lag = |peer: ServerId| u64::from(self.state.peers[peer.index()].news.lag) * UNIT;
        let policy = &self.slow_servers.detector.policy;
        // Less than half of the rounds of a verdict, but more than an idle peer is silent.
        let of_late = Span::new(policy.interval.get() * u64::from(policy.rounds) * 2 / 5)
            .max(Span::new(4 * self.settings.beat.get()));
        Circumstances {
            in_touch: those(&|peer| now.heard.since(self.last_heard_by(peer)) < of_late),
            queued: those(&|peer| lag(peer) >= long),
            far_behind: those(&|peer| lag(peer) > LAG_ALLOWED.get()) & self.set_aside(),
        }
    }
}
