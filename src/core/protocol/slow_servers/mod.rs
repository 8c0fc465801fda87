//! Detection of slow servers (R-ASIDE), also known as gray failures or stragglers: a server that its peers find slow
//! gives up its stream, and stays a voter.
//!
//! **Why.** An entry needs the promise of every open stream, but the acknowledgements of only a majority. So the order
//! is as slow as its slowest writer, and a member without a stream delays nobody.
//! **How.** Every PING and PONG carries the sender's verdict on the receiver. A server that a majority finds slow, or
//! every peer that it has a link to, refuses new requests, finishes those in flight, and says so
//! ([`StateFlags::ASIDE`]). An epoch change then closes its stream, as for a server that stops. It asks for a new one
//! when those verdicts end.
//! **Why the slow server decides.** It must send its clients away and finish their requests in any case. And a verdict
//! that is lost or stale can then only cost time: closing and opening streams is safe at any moment.
//! **Invariants**: a server sends a verdict only while a majority of other streams is open, heard and staying. So at
//! most a minority is set aside, and it returns at once when it is needed.
//! **Limits**: PINGs are sent only while entries take longer than the margin or queue up, or a server is in doubt.
//!
//! | file | contents |
//! |---|---|
//! | `detector` | times rounds of PINGs, and finds the peers that are late or overwhelmed |
//! | `score` | hysteresis, so that verdicts do not flap |

mod detector;
mod score;

pub use detector::Policy;
use ordain_flow::window::UNIT;
use ordain_types::{LocalTime, SERVERS_MAX, ServerId, ServerSet, Span};
use ordain_wire::StateFlags;
use ordain_wire::ping::{Ping, Pong, Slow};

use self::detector::{Detector, Load, Observed};
use super::configuration::Configuration;
use super::failure_detector::FailureDetector;
use super::interface::io::{Now, Sender};
use super::interface::settings::Settings;
use super::peer::Peer;
use super::quorum::Quorum;

/// A server that is set aside does not keep up if its lag stays above this.
const LAG_ALLOWED: Span = Span::millis(500);
/// No verdict is awaited from a peer that has been out of touch for this long. That outlasts a short outage of a link,
/// and the second for which a deaf peer still counts as a quick writer.
const UNLINKED_AFTER: Span = Span::secs(2);

/// What is given up for a server that cannot keep up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum GivenUp {
    /// The order waits for it.
    Speed = 1,
    /// It falls behind. If another server dies, the order waits until it has caught up.
    SpareVote = 2,
}

impl GivenUp {
    /// Reads it from the value of a gauge.
    #[must_use]
    pub fn of_code(code: u64) -> Option<Self> {
        [Self::Speed, Self::SpareVote].into_iter().find(|what| *what as u64 == code)
    }

    /// Its word in status.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Speed => "speed",
            Self::SpareVote => "spare_vote",
        }
    }
}

/// What [`SlowServers`] reads of the replica.
pub(crate) struct View<'a> {
    pub(crate) settings: &'a Settings,
    pub(crate) peers: &'a [Peer; SERVERS_MAX],
    pub(crate) failure_detector: &'a FailureDetector,
    /// The servers with an open stream.
    pub(crate) writers: ServerSet,
    /// The voters that have no stream because they are slow.
    pub(crate) set_aside: ServerSet,
}

/// Who is slow, as this server finds and as its peers say.
#[derive(Debug)]
pub(crate) struct SlowServers {
    quorum: Quorum,
    detector: Detector,
    /// Whether this server judged its peers and heeded their verdicts at the last tally.
    is_enabled: bool,
    /// By peer: its verdict on this server.
    verdicts: [Option<Slow>; SERVERS_MAX],
    /// [`Observed::linked`] at the last poll.
    linked: ServerSet,
    /// Why the peers find this server slow, if enough of them do.
    joint_verdict: Option<Slow>,
    peers_aside: ServerSet,
    /// The servers that the log has reported as set aside.
    logged: ServerSet,
    /// Since the last round began: the longest that an entry took, and whether a peer has asked for a round.
    slowest_delivery: Span,
    is_asked: bool,
    /// The answers given by the end of the last turn.
    answered: u64,
    /// Nothing is to be done before this time. An idle server is not woken for it.
    due: LocalTime,
    is_idle: bool,
}

impl SlowServers {
    pub(crate) fn new(settings: &Settings) -> Self {
        let quorum = Quorum::new(settings.me, settings.servers);
        Self {
            quorum,
            detector: Detector::new(quorum, settings.seed.rotate_left(32)),
            is_enabled: false,
            verdicts: Default::default(),
            linked: ServerSet::EMPTY,
            joint_verdict: None,
            peers_aside: ServerSet::EMPTY,
            logged: ServerSet::EMPTY,
            slowest_delivery: Span::default(),
            is_asked: false,
            answered: 0,
            due: LocalTime::default(),
            is_idle: true,
        }
    }

    pub(crate) fn set_policy(&mut self, policy: Policy) {
        self.detector.policy = policy;
    }

    /// Whether the order waits for a server that cannot keep up.
    pub(crate) fn keeps_vote(&self) -> bool {
        self.detector.policy.keeps_vote
    }

    /// Whether enough peers find this server slow.
    #[inline]
    pub(crate) fn steps_aside(&self) -> bool {
        self.joint_verdict.is_some()
    }

    /// The peers whose newest header said that they are set aside, or ready for that.
    #[inline]
    pub(crate) fn peers_aside(&self) -> ServerSet {
        self.peers_aside
    }

    /// How long this peer's replies to a PING take; zero if unknown.
    pub(crate) fn response_time(&self, server: ServerId) -> Span {
        self.detector.response_time(server)
    }

    /// The response time of a peer, and that of the quickest other peer.
    pub(crate) fn compare_response(&self, server: ServerId) -> Option<[Span; 2]> {
        let quickest = self.quorum.peers().without(server).into_iter().map(|other| self.response_time(other)).min()?;
        (server != self.quorum.me()).then(|| [self.response_time(server), quickest])
    }

    /// Why a server is set aside, if it is, as far as is known here.
    pub(crate) fn why_set_aside(&self, server: ServerId, view: &View<'_>) -> Option<Slow> {
        if !(view.set_aside - view.failure_detector.silent()).contains(server) {
            return None;
        }
        if server == self.quorum.me() { self.joint_verdict } else { Some(self.detector.cause(server)) }
    }

    /// What is given up because this peer cannot keep up, if it cannot.
    pub(crate) fn given_up_for(&self, server: ServerId, view: &View<'_>) -> Option<GivenUp> {
        let is_overwhelmed = self.detector.is_overwhelmed(server);
        if view.failure_detector.silent().contains(server) {
            // A silent peer counts as failed, and not as slow.
            None
        } else if view.writers.contains(server) {
            // Every entry needs the promise of this peer's stream, so the order slows down to its pace.
            is_overwhelmed.then_some(GivenUp::Speed)
        } else {
            // The order goes on without this peer. It falls behind, so its vote cannot at once replace a lost one.
            let lags = (view.set_aside & view.failure_detector.lagging()).contains(server);
            (is_overwhelmed || lags).then_some(GivenUp::SpareVote)
        }
    }

    /// The verdict that this server sends to a peer. There is none while the slow servers are needed. A mere suspicion
    /// does not make them needed, because one server's suspicions are often wrong.
    pub(crate) fn verdict_on(&self, server: ServerId, leaving: ServerSet, view: &View<'_>) -> Option<Slow> {
        let slow = self.quorum.peers().filter(|peer| self.detector.verdict(peer).is_some());
        let quick = view.writers - slow - view.failure_detector.silent() - leaving;
        let can_spare = self.quorum.is_majority(quick);
        if can_spare { self.detector.verdict(server) } else { None }
    }

    /// Forgets what is known of these servers, because other processes have replaced them.
    pub(crate) fn forget(&mut self, servers: ServerSet) {
        for server in servers {
            self.detector.forget(server);
            self.verdicts[server.index()] = None;
        }
        self.peers_aside -= servers;
    }

    /// This process resets, and so forgets the members of the configuration that it has `left`.
    pub(crate) fn on_reset(&mut self, left: &Configuration) {
        self.forget(self.quorum.all() - left.vacant());
        self.joint_verdict = None;
    }

    /// Records how long a delivered entry took.
    #[inline]
    pub(crate) fn on_delivered(&mut self, took: Span) {
        self.slowest_delivery = self.slowest_delivery.max(took);
    }

    /// Records that a turn spent `busy` on `count` entries, and that `answered` requests are answered so far.
    #[inline]
    pub(crate) fn on_work(&mut self, busy: Span, count: u32, answered: u64) {
        let has_answered = answered != self.answered;
        self.answered = answered;
        self.detector.on_work(busy, count, has_answered);
    }

    /// The datagram with a peer's newest header says whether that peer is set aside.
    #[inline]
    pub(crate) fn on_header(&mut self, from: Sender) {
        let others = self.peers_aside.without(from.server);
        self.peers_aside = if from.flags().has(StateFlags::ASIDE) { others.with(from.server) } else { others };
    }

    /// Returns the reply to a PING that has waited `unread` on this host, with the `verdict` on its sender.
    pub(crate) fn on_ping(&mut self, from: ServerId, ping: &Ping, unread: Span, verdict: Option<Slow>) -> Pong {
        self.is_asked |= ping.doubts != 0;
        self.verdicts[from.index()] = ping.verdict;
        let unread_us = u32::try_from(unread.get() / 1_000).unwrap_or(u32::MAX);
        let Load { cost_ns, busy } = self.detector.load();
        Pong { sent: ping.sent, verdict, unread_us, cost_ns, busy }
    }

    pub(crate) fn on_pong(&mut self, now: LocalTime, from: ServerId, pong: &Pong) {
        self.verdicts[from.index()] = pong.verdict;
        self.detector.on_pong(now, from, pong);
    }

    /// Combines the peers' verdicts into `joint_verdict`. While that is set, this server counts as slow and gives up
    /// its stream. `is_possible`: it is a member of a cluster that closes streams, and in which all let a slow server
    /// step aside.
    #[inline]
    pub(crate) fn tally(&mut self, is_possible: bool) {
        self.is_enabled = is_possible && self.detector.policy.margin.is_some();
        // The verdict that completes a majority stands for all.
        let of_majority = self.verdicts.iter().flatten().nth(self.quorum.majority() - 1).copied();
        // With a broken link, a majority of verdicts may never arrive. So it is enough if all reachable peers agree.
        let verdict = of_majority.or_else(|| self.verdict_of_all_linked());
        self.joint_verdict = if self.is_enabled { verdict } else { None };
    }

    /// The verdict of the peers to which the links work, if each has one. They may be too few for a majority.
    fn verdict_of_all_linked(&self) -> Option<Slow> {
        let mut verdict = None;
        for peer in self.linked {
            verdict = Some(self.verdicts[peer.index()]?);
        }
        verdict
    }

    /// Those of `set_aside` that were not at the last call. That need not be when an epoch begins: a slow server may
    /// have lost its stream to a suspicion before.
    pub(crate) fn newly_set_aside(&mut self, set_aside: ServerSet) -> ServerSet {
        let new = set_aside - self.logged;
        self.logged = set_aside;
        new
    }

    /// What the peers' headers show of them. `target` is the queueing delay that flow control aims for.
    pub(crate) fn observe(&self, now: Now, target: Span, view: &View<'_>) -> Observed {
        let lag = |peer: ServerId| u64::from(view.peers[peer.index()].status.lag) * UNIT;
        // Silence counts only up to `now.heard`, since datagrams that came later may still be unread.
        let silence = |peer: ServerId| now.heard.since(view.failure_detector.last_heard_by(&view.peers[peer.index()]));
        let Policy { interval, rounds, .. } = self.detector.policy;
        let verdict_duration_ns = interval.get() * u64::from(rounds);
        // A silent peer must drop out of touch well before its missed rounds of PINGs add up to the verdict "slow". But
        // four heartbeats are always allowed, so that an idle peer stays in touch.
        let recent = Span::new((verdict_duration_ns * 2 / 5).max(4 * view.settings.beat.get()));
        let peers = self.quorum.peers();
        Observed {
            // A round of PINGs waits for the replies of these peers.
            in_touch: peers.filter(|peer| silence(peer) < recent),
            // The verdicts of these peers on this server are awaited, even during a short outage.
            linked: peers.filter(|peer| silence(peer) < UNLINKED_AFTER.max(recent)),
            queued: peers.filter(|peer| lag(peer) >= target.get() / 2),
            far_behind: (peers & view.set_aside).filter(|peer| lag(peer) > LAG_ALLOWED.get()),
        }
    }

    #[inline]
    pub(crate) fn is_due(&self, now: LocalTime) -> bool {
        now >= self.due
    }

    #[inline]
    pub(crate) fn poll_at(&self) -> LocalTime {
        if self.is_idle { LocalTime::NEVER } else { self.due }
    }

    /// Judges the open round, after a [`tally`](Self::tally). If a new one begins, returns its PING, which every peer
    /// must get with the [verdict on it](Self::verdict_on).
    pub(crate) fn poll(&mut self, now: Now, observed: Observed) -> Option<Ping> {
        self.linked = observed.linked;
        self.detector.update_load(now.local);
        // Rounds are judged at `now.heard`, up to which all input is read, so that an unread reply is not called late.
        self.due = self.detector.judge(now.heard, observed);
        // A peer is in doubt while there is any evidence that it is late or overwhelmed.
        let doubts = self.detector.doubts(observed.in_touch);
        let are_entries_slow = self.detector.policy.margin.is_none_or(|margin| self.slowest_delivery > margin);
        let has_queues = !(observed.queued & observed.in_touch).is_empty();
        // Rounds cost datagrams, so they run only while something hints at a slow server, or a peer asks for one.
        let needs_rounds = doubts || are_entries_slow || has_queues || self.is_asked || self.steps_aside();
        self.is_idle = !self.is_enabled || !needs_rounds;
        if self.is_idle {
            // No round begins. The need for one is checked again after an interval.
            self.due = now.local.plus(self.detector.policy.interval);
            return None;
        }
        let may_begin_round = self.due <= now.heard;
        if !may_begin_round {
            return None;
        }
        // The PINGs leave at the present time, `now.local`. The next poll is due when their round can be judged.
        self.due = self.detector.begin(now.local, observed.in_touch);
        self.slowest_delivery = Span::default();
        self.is_asked = false;
        Some(Ping { sent: now.local.get(), verdict: None, doubts: doubts.into() })
    }
}
