//! R-QUIET: at light load, a server acknowledges a frame at once only to its author.
//!
//! **Why.** Only the author has a waiting client. The other servers get the acknowledgement with their next header from
//! this server, at most a beat later. Their own entries are not delayed: the header that acknowledges one also covers
//! all earlier entries. At 100,000 requests a second this saves 13 % of the median latency and 15 % of CPU time.
//! **Consent.** Every datagram says whether its sender can wait for acknowledgements ([`Features::QUIET`]). The cluster
//! is *quiet* while all servers can. A server that withdraws its consent broadcasts that, and its peers then broadcast
//! the headers that they have held back.
//! **Timers.** In a quiet cluster, only an entry's author expects prompt promises. So a missing promise causes no ASK,
//! relay or suspicion. The author ends the quiet period when its entry is late, and its ASK makes the others backdate
//! their timeouts by its wait. So they suspect a dead server as early as without this rule.
//! **Invariants**: the rule only withholds headers, as a network may. It cannot change what is delivered.
//! **Limits**: up to [`LIGHT`] entries in [`PERIOD`] are a light load; a server holds back the acknowledgements of at
//! most [`FRAMES_MAX`] frames.
//! **Not here**: sending headers (`speak`).
use crate::protocol::configuration::Configuration;
use crate::protocol::log::stream::Stream;
use crate::protocol::replica::Replica;
use crate::protocol::replica::io::{Now, Sender};
use crate::protocol::replica::settings::Redundancy;
use crate::types::{LocalTime, ServerId, Span};
use crate::wire::Features;

/// Maximum number of entries per [`PERIOD`] at light load. Above it, flow control needs the lag of every server.
const LIGHT: u64 = 2_048;
/// Up to this many entries per [`PERIOD`], a server sleeps between nearly any two.
const SPARSE: u64 = 64;
const PERIOD: Span = Span::millis(10);
/// Bounds what a peer has to deliver in one go, ahead of an entry of its own.
const FRAMES_MAX: u32 = 16;
/// How long a server withholds its consent after a late entry, after a heavy load, and after a reader.
const AFTER_LATE: Span = Span::millis(2);
const AFTER_LOAD: Span = Span::millis(100);
const AFTER_READER: Span = Span::secs(1);
/// The longest that a reader waits for the headers that were held back, beyond the round trip.
const CATCH_UP: Span = Span::millis(100);

/// Which peers need this server's next header at once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Audience {
    #[default]
    Nobody,
    Author(ServerId),
    All,
}

/// Whether the cluster is quiet, as this server sees it.
#[derive(Debug, Default)]
pub(crate) struct Quiet {
    is_on: bool,
    consents: bool,
    /// Bit k: the newest header of place k came with its consent.
    peers: u8,
    refuses_until: LocalTime,
    /// When the last quiet period ended, and when the timeouts of its entries start.
    ended: LocalTime,
    waits_from: LocalTime,
    /// A peer has sent an ASK in this round.
    is_asked: bool,
    /// When the present period began, and how many entries were delivered by then.
    period: (LocalTime, u64),
    audience: Audience,
    /// Frames accepted since the last broadcast.
    frames: u32,
}

impl Quiet {
    pub(crate) fn is_on(&self) -> bool {
        self.is_on
    }

    pub(crate) fn consents(&self) -> bool {
        self.consents
    }

    /// The earliest start of any timeout for a header.
    pub(crate) fn waits_from(&self) -> LocalTime {
        self.waits_from
    }

    /// Whether peers may have held back their acknowledgements of a frame that was accepted at this time.
    #[inline]
    pub(crate) fn covers(&self, accepted: LocalTime) -> bool {
        self.is_on || accepted < self.ended
    }

    /// How long an entry from the quiet period has waited, excluding the deliberate delay.
    pub(crate) fn waited(&self, now: LocalTime) -> Span {
        if self.is_on { Span::default() } else { now.since(self.waits_from) }
    }

    /// Takes a peer's consent from the datagram with its newest header.
    pub(crate) fn note_peer(&mut self, from: Sender) {
        let place = from.server.index();
        self.peers = self.peers & !(1 << place) | u8::from(from.speaks.has(Features::QUIET)) << place;
    }

    pub(crate) fn note_ask(&mut self) {
        self.is_asked = true;
    }

    /// A frame of `author` was accepted. `concerns_all`: another server may wait for its acknowledgement, too.
    pub(crate) fn note_frame(&mut self, author: ServerId, concerns_all: bool) {
        self.frames = self.frames.saturating_add(1);
        let is_alone = [Audience::Nobody, Audience::Author(author)].contains(&self.audience);
        let is_enough = is_alone && !concerns_all && self.frames <= FRAMES_MAX;
        self.audience = if is_enough { Audience::Author(author) } else { Audience::All };
    }

    pub(crate) fn audience(&self) -> Audience {
        if self.is_on { self.audience } else { Audience::All }
    }

    pub(crate) fn note_answered(&mut self) {
        self.audience = Audience::Nobody;
    }

    pub(crate) fn note_broadcast(&mut self) {
        (self.audience, self.frames) = (Audience::Nobody, 0);
    }

    fn refuse(&mut self, now: LocalTime, span: Span) {
        self.refuses_until = self.refuses_until.max(now.plus(span));
    }

    /// A round could not deliver all that was ready. For this server the load is not light, whatever its rate.
    pub(crate) fn note_backlog(&mut self, now: LocalTime) {
        self.refuse(now, AFTER_LOAD);
    }

    fn note_load(&mut self, now: LocalTime, delivered: u64) {
        if delivered.saturating_sub(self.period.1) > LIGHT {
            self.refuse(now, AFTER_LOAD);
        }
        if now.since(self.period.0) >= PERIOD {
            self.period = (now, delivered);
        }
    }
}

impl<W: Copy> Replica<W> {
    /// Withdraws consent to R-QUIET, because a client reads the order here and needs it up to date. Call it before
    /// [`turn`](Self::turn).
    pub fn note_reader(&mut self, now: LocalTime) {
        self.delayed_acks.refuse(now, AFTER_READER);
    }

    /// Whether the cluster is quiet, and has delivered only a few entries of late.
    #[must_use]
    pub fn is_nearly_idle(&self) -> bool {
        self.delayed_acks.is_on && self.counters.completions.saturating_sub(self.delayed_acks.period.1) <= SPARSE
    }

    /// The latest time until which readers should wait, if entries from a quiet period that just ended are still
    /// undelivered.
    #[must_use]
    pub fn catches_up_until(&self, now: LocalTime) -> Option<LocalTime> {
        let until = self.delayed_acks.ended.plus(CATCH_UP).plus(self.ordering_round_trip(now));
        (now < until && self.oldest_waiting().is_some_and(|accepted| accepted <= self.delayed_acks.ended))
            .then_some(until)
    }

    fn oldest_waiting(&self) -> Option<LocalTime> {
        self.streams.live().iter().filter_map(Stream::head_accepted).min()
    }

    /// Whether this server may consent. It may not with provisional answers, which need prompt relays, or without
    /// resends, because then only the peers' headers reveal a lost frame.
    pub(crate) fn may_be_quiet(&self) -> bool {
        let settings = &self.settings;
        let is_allowed = settings.provisional_max == 0 && settings.redundancy == Redundancy::Missing;
        let is_whole = || self.state.configuration.as_ref().map(Configuration::open_places) == Some(self.everybody());
        let is_calm = || self.is_member() && !self.draining && !self.is_fenced() && self.suspects() == 0;
        settings.speaks.has(Features::QUIET) && settings.servers > 1 && is_allowed && is_calm() && is_whole()
    }

    /// How long an author with this eta waits before it ends the quiet. At least half of D is left for the peers' answers.
    pub(crate) fn late_after(&self, eta: Span) -> Span {
        let half = self.bound().map_or(u64::MAX, |bound| bound.get() / 2);
        Span::new((eta.get() + self.settings.delays.omega.get()).min(half))
    }

    /// When the first waiting entry becomes late. Another server's entry gets an extra beat, so it is late only after a
    /// loss or a crash.
    fn late_at(&self) -> LocalTime {
        let Some(oldest) = self.oldest_waiting() else { return LocalTime::NEVER };
        let own = self.streams.own().and_then(Stream::head_accepted).unwrap_or(LocalTime::NEVER);
        own.min(oldest.plus(self.settings.beat)).plus(self.late_after(self.eta()))
    }

    /// Whether a quiet cluster still is, given that only requests, frames and headers have come and no timer is due.
    pub(crate) fn stays_quiet(&mut self, now: Now) -> bool {
        self.delayed_acks.note_load(now.local, self.counters.completions);
        let others = self.everybody_else();
        let stays = self.delayed_acks.peers & others == others
            && now.local >= self.delayed_acks.refuses_until
            && !self.draining
            && self.is_member();
        debug_assert!(!stays || (self.delayed_acks.is_on && self.may_be_quiet()));
        stays
    }

    /// Decides whether the cluster is quiet in this round.
    pub(crate) fn quiet_turn(&mut self, now: Now) {
        self.delayed_acks.note_load(now.local, self.counters.completions);
        let is_willing = now.local >= self.delayed_acks.refuses_until && self.may_be_quiet();
        let is_late = is_willing && now.local >= self.late_at() && (!self.delayed_acks.is_on || self.is_held_up());
        let others = self.everybody_else();
        let quiet = &mut self.delayed_acks;
        let (was_on, before) = (quiet.is_on, quiet.waits_from);
        if is_late {
            quiet.refuse(now.local, AFTER_LATE);
        }
        quiet.consents = is_willing && !is_late;
        quiet.is_on = quiet.consents && quiet.peers & others == others;
        if was_on && !quiet.is_on {
            (quiet.ended, quiet.waits_from) = (now.local, now.local);
        }
        if core::mem::take(&mut quiet.is_asked) || is_late {
            let waited = self.late_after(self.eta().max(self.bound_parts().eta));
            let began = LocalTime::new(now.local.get().saturating_sub(waited.get()));
            self.delayed_acks.waits_from = self.delayed_acks.waits_from.min(began);
        }
        if (was_on, before) != (self.delayed_acks.is_on, self.delayed_acks.waits_from) {
            self.state.failure_detector.reset_timer();
            self.state.retransmit.reset_timer();
            self.state.nack.reset();
        }
    }

    /// An entry that this very round can deliver is no reason to end the quiet.
    fn is_held_up(&self) -> bool {
        !matches!(self.blocked(), super::delivery::Blocked::Head { unpromised: 0, undecided: false, .. })
    }

    /// When the quiet ends unless something is delivered first.
    pub(crate) fn quiet_until(&self) -> LocalTime {
        if self.delayed_acks.is_on { self.late_at() } else { LocalTime::NEVER }
    }
}
