//! R-QUIET: at light load, a server acknowledges a frame at once only to its author.
//!
//! **Why.** Only the author has a client that waits. The others get the same news with the next header that reaches them, a
//! beat later at most. Their own entries lose nothing: the header that acknowledges one also covers all earlier entries.
//! **Consent.** Every datagram says whether its sender can wait ([`Speaks::QUIET`]). The cluster is *quiet* while all can. A
//! server that withdraws its consent broadcasts that, and its peers then broadcast what they have held back.
//! **Timers.** In a quiet cluster a missing promise means nothing, except to the author. So nobody asks for one, relays, or
//! suspects because of one. The author ends the quiet when its entry is late, and its ASK makes the others count the time
//! that it has waited. So they suspect a dead server as early as without this rule.
//! **Invariants**: the rule only withholds headers, as a network may. It cannot change what is delivered.
//! **Limits**: [`LIGHT`] entries in [`PERIOD`] are a light load; a server holds back the news of [`FRAMES_MAX`] frames at most.
//! **Not here**: sending headers (`speak`).
use super::config::Configuration;
use super::machine::{Core, Now, Redundancy, Sender};
use super::stream::Stream;
use super::{LocalTime, ServerId, Span};
use crate::wire::Speaks;

/// More entries in one [`PERIOD`] are no light load: flow control then needs the lag of every server.
const LIGHT: u64 = 128;
const PERIOD: Span = Span::millis(10);
/// Bounds what a peer has to deliver in one go, ahead of an entry of its own.
const FRAMES_MAX: u32 = 16;
/// How long a server withholds its consent after a late entry, after a heavy load, and after a reader.
const AFTER_LATE: Span = Span::millis(2);
const AFTER_LOAD: Span = Span::millis(100);
const AFTER_READER: Span = Span::secs(1);
/// The longest that a reader waits for the headers that were held back.
const CATCH_UP: Span = Span::millis(100);

/// Who must hear this server's news now.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Audience {
    #[default]
    Nobody,
    Author(ServerId),
    All,
}

/// Whether the cluster is quiet, as this server sees it.
#[derive(Debug, Default)]
pub(super) struct Quiet {
    is_on: bool,
    consents: bool,
    /// Bit k: the newest header of place k came with its consent.
    peers: u8,
    refuses_until: LocalTime,
    /// When the last quiet ended, and from when the waits of its entries count.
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
    pub(super) fn is_on(&self) -> bool {
        self.is_on
    }

    pub(super) fn consents(&self) -> bool {
        self.consents
    }

    /// No wait for a header counts from before this time.
    pub(super) fn waits_from(&self) -> LocalTime {
        self.waits_from
    }

    /// Whether peers may have held back their news of a frame that was accepted then.
    #[inline]
    pub(super) fn covers(&self, accepted: LocalTime) -> bool {
        self.is_on || accepted < self.ended
    }

    /// How long an entry that the quiet covers has waited in earnest.
    pub(super) fn waited(&self, now: LocalTime) -> Span {
        if self.is_on { Span::default() } else { now.since(self.waits_from) }
    }

    /// Takes a peer's consent from the datagram with its newest header.
    pub(super) fn note_peer(&mut self, from: Sender) {
        let place = from.server.place();
        self.peers = self.peers & !(1 << place) | u8::from(from.speaks.has(Speaks::QUIET)) << place;
    }

    pub(super) fn note_ask(&mut self) {
        self.is_asked = true;
    }

    /// A frame of `author` was accepted. `concerns_all`: another server may wait for its acknowledgement, too.
    pub(super) fn note_frame(&mut self, author: ServerId, concerns_all: bool) {
        self.frames = self.frames.saturating_add(1);
        let is_alone = [Audience::Nobody, Audience::Author(author)].contains(&self.audience);
        let is_enough = is_alone && !concerns_all && self.frames <= FRAMES_MAX;
        self.audience = if is_enough { Audience::Author(author) } else { Audience::All };
    }

    pub(super) fn audience(&self) -> Audience {
        if self.is_on { self.audience } else { Audience::All }
    }

    pub(super) fn note_answered(&mut self) {
        self.audience = Audience::Nobody;
    }

    pub(super) fn note_broadcast(&mut self) {
        (self.audience, self.frames) = (Audience::Nobody, 0);
    }

    fn refuse(&mut self, now: LocalTime, span: Span) {
        self.refuses_until = self.refuses_until.max(now.plus(span));
    }

    /// A round could not deliver all that was ready. For this server the load is not light, whatever its rate.
    pub(super) fn note_backlog(&mut self, now: LocalTime) {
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

impl<W: Copy> Core<W> {
    /// Somebody reads the order at this server, which therefore wants all news at once. Call it before [`turn`](Self::turn).
    pub fn note_reader(&mut self, now: LocalTime) {
        self.quiet.refuse(now, AFTER_READER);
    }

    /// Until when readers should wait at most, if this server has yet to deliver entries of a quiet that has just ended.
    #[must_use]
    pub fn catches_up_until(&self, now: LocalTime) -> Option<LocalTime> {
        let until = self.quiet.ended.plus(CATCH_UP);
        (now < until && self.oldest_waiting().is_some_and(|accepted| accepted <= self.quiet.ended)).then_some(until)
    }

    fn oldest_waiting(&self) -> Option<LocalTime> {
        self.streams.live().iter().filter_map(Stream::head_accepted).min()
    }

    /// Provisional answers rest on prompt relays. Without second copies, only the peers' headers show that a frame was lost.
    fn may_be_quiet(&self) -> bool {
        let settings = &self.settings;
        let is_allowed = settings.provisional_max == 0 && settings.redundancy == Redundancy::Missing;
        let is_whole = || self.configuration.as_ref().map(Configuration::open_places) == Some(self.everybody());
        let is_calm = || self.is_member() && !self.draining && !self.is_fenced() && self.suspects() == 0;
        settings.speaks.has(Speaks::QUIET) && settings.servers > 1 && is_allowed && is_calm() && is_whole()
    }

    /// How long an author with this eta waits before it ends the quiet. At least half of D is left for the peers' answers.
    pub(super) fn late_after(&self, eta: Span) -> Span {
        let half = self.bound().map_or(u64::MAX, |bound| bound.get() / 2);
        Span::new((eta.get() + self.settings.delays.omega.get()).min(half))
    }

    /// When the first entry is late. That of another server has a beat more, so it counts only after a loss or a crash.
    fn late_at(&self) -> LocalTime {
        let Some(oldest) = self.oldest_waiting() else { return LocalTime::NEVER };
        let own = self.streams.own().and_then(Stream::head_accepted).unwrap_or(LocalTime::NEVER);
        own.min(oldest.plus(self.settings.beat)).plus(self.late_after(self.eta()))
    }

    /// Decides whether the cluster is quiet in this round.
    pub(super) fn quiet_turn(&mut self, now: Now) {
        self.quiet.note_load(now.local, self.counters.completions);
        let is_willing = now.local >= self.quiet.refuses_until && self.may_be_quiet();
        let is_late = is_willing && now.local >= self.late_at() && (!self.quiet.is_on || self.is_held_up());
        let others = self.everybody_else();
        let quiet = &mut self.quiet;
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
            self.quiet.waits_from = self.quiet.waits_from.min(began);
        }
        if (was_on, before) != (self.quiet.is_on, self.quiet.waits_from) {
            self.watch.look_again();
            self.copies.look_again();
            self.ask = super::repair::Ask::default();
        }
    }

    /// An entry that this very round can deliver is no reason to end the quiet.
    fn is_held_up(&self) -> bool {
        !matches!(self.blocked(), super::merge::Blocked::Head { unpromised: 0, undecided: false, .. })
    }

    /// When the quiet ends unless something is delivered first.
    pub(super) fn quiet_until(&self) -> LocalTime {
        if self.quiet.is_on { self.late_at() } else { LocalTime::NEVER }
    }
}
