//! Flow control: how many requests of its own clients a server has under way, and whose they are.
//!
//! **Why.** Past a threshold of arrivals, queues grow without end, delays stop resembling the past, and D loses its
//! meaning. So a server admits no more than it can have ordered within a target, and refuses the rest at once.
//!
//! **How.** One figure says how the cluster does: the *lag*, which is how old entries are when they are delivered, plus how
//! long requests waited before they were looked at, less what that takes at light load. It covers every queue on the way,
//! whichever is full. Each server states its own lag in its headers, and the largest of all living servers governs, since
//! the order waits for the slowest. [`window`] turns it into a number of requests, [`shares`] divides that among principals.
//! Clients are told with every answer how many requests they may have under way ([`crate::wire::speaks`]), and hold back
//! the rest themselves. Who does not is refused before anything is stamped.
//!
//! **Source of the idea**: credits from measured queueing delay (Cho et al., "Overload Control for us-scale RPCs with
//! Breakwater", OSDI 2020); a standing queue told from a burst by the least delay of an interval (CoDel, RFC 8289).
//!
//! **Invariants**: a request that nobody else waits behind is always admitted; a principal below its share is never refused
//! for the sake of another. **Limits**: [`shares::PRINCIPALS`] principals with a share of their own.
//! **Not here**: what a refusal looks like (`protocol::admit`), what a client does with a grant (`client::machine`).

use alloc::vec::Vec;

use crate::types::{LocalTime, Principal, Span};
use crate::wire::Notice;

pub mod shares;
pub mod window;

use shares::{Asker, Share, Shares};
use window::Window;

/// Places beside the window, and a quarter of it, for who was admitted less than its share.
const RESERVE: u32 = 4;

/// How flow control is set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Off: everything is admitted that there is room for. For comparison.
    pub is_on: bool,
    /// The lag that is aimed at; `None`: it follows from D.
    pub target: Option<Span>,
    /// The weight of each principal's share; who is not named has 1.
    pub weights: Vec<(Principal, u16)>,
}

impl Default for Settings {
    fn default() -> Self {
        Self { is_on: true, target: None, weights: Vec::new() }
    }
}

/// What can be seen of it from outside.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct View {
    /// Requests that may be under way.
    pub window: u32,
    /// The lag that is aimed at.
    pub target: Span,
    /// This server's own lag.
    pub lag: Span,
    /// The lag that governs.
    pub governing: Span,
    /// The place of the server whose lag that is.
    pub slowest: u8,
    /// Principals that have asked of late.
    pub principals: u32,
}

/// Flow control of one server.
#[derive(Debug)]
pub struct Control {
    is_on: bool,
    window: Window,
    shares: Shares,
    under_way: u32,
}

impl Control {
    /// With room for `most` requests under way, at the server at place `me`. Takes all its memory here.
    #[must_use]
    pub fn new(settings: &Settings, most: usize, me: u8) -> Self {
        let most = u32::try_from(most).unwrap_or(u32::MAX);
        Self {
            is_on: settings.is_on,
            window: Window::new(settings.target, most, me),
            shares: Shares::new(&settings.weights),
            under_way: 0,
        }
    }

    /// Admits a request of this principal, or says when it may ask again.
    ///
    /// # Errors
    /// How long to wait: the longer, the more was refused of late.
    #[inline]
    pub fn admit(&mut self, now: LocalTime, principal: Principal) -> Result<Share, Span> {
        let share = self.shares.of(principal, now);
        if self.is_on && self.under_way >= self.limit(share).0 {
            return Err(self.window.refused());
        }
        self.enter(share);
        Ok(share)
    }

    /// Up to how many requests under way this principal is admitted, and how many it may ask for at once in any case. Who was
    /// admitted more than its share of late leaves the last places of the window to the others, and these may take some more.
    /// Who asks for little always finds room: a window that has just become smaller is full of what others were admitted before.
    #[inline(always)]
    fn limit(&self, share: Share) -> (u32, u32) {
        let size = self.window.size();
        if !self.shares.is_below(share) {
            return (size - size / 4, 1);
        }
        let limit = size + size / 4 + RESERVE;
        let is_modest = self.shares.is_far_below(share, size);
        (if is_modest { limit.max(self.under_way + shares::AHEAD) } else { limit }, shares::AHEAD)
    }

    /// Counts something of this principal as under way that cannot be refused.
    pub fn enter_always(&mut self, now: LocalTime, principal: Principal) -> Share {
        let share = self.shares.of(principal, now);
        self.enter(share);
        share
    }

    #[inline]
    fn enter(&mut self, share: Share) {
        self.under_way += 1;
        self.shares.enter(share);
        self.window.note_used(self.under_way);
    }

    /// A request that was admitted is not under way any more.
    #[inline]
    pub fn leave(&mut self, share: Share) {
        self.under_way = self.under_way.saturating_sub(1);
        self.shares.leave(share);
    }

    /// An entry is delivered, so old.
    #[inline]
    pub fn delivered(&mut self, now: LocalTime, age: Span) {
        self.window.delivered(now, age);
    }

    /// A change of configuration is over, for which all that came before had to wait.
    pub fn excuse(&mut self, now: LocalTime) {
        self.window.excuse(now);
    }

    /// A request was looked at, so long after it had come.
    #[inline]
    pub fn waited(&mut self, wait: Span) {
        self.window.waited(wait);
    }

    /// `count` entries in a row kept the processor busy for so long.
    pub fn took(&mut self, busy: Span, count: u32) {
        self.window.took(busy, count);
    }

    /// The end of a round: looks at what was measured, if it is time to. `bound` is D; `lags` are what the living servers
    /// state, by place, as [`Control::stated`] encodes them.
    #[inline]
    pub fn turn(&mut self, now: LocalTime, bound: Option<Span>, lags: impl Iterator<Item = (u8, u16)>) {
        if self.window.is_due(now) {
            let lags = lags.map(|(place, lag)| (place, Span::new(u64::from(lag) * window::UNIT)));
            self.window.look(now, bound, lags);
            self.shares.look(now);
        }
    }

    /// This server's own lag, as headers state it.
    #[must_use]
    pub fn stated(&self) -> u16 {
        u16::try_from(self.window.lag().get() / window::UNIT).unwrap_or(u16::MAX)
    }

    /// How many requests of this share may be under way, for its clients; 0: that is not said.
    #[must_use]
    #[inline]
    pub fn grant(&self, share: Share) -> u16 {
        if !self.is_on {
            return 0;
        }
        let (limit, at_once) = self.limit(share);
        let grant = self.shares.under_way(share).saturating_add(limit.saturating_sub(self.under_way)).max(at_once);
        u16::try_from(grant).unwrap_or(u16::MAX).min(Notice::FREELY - 1)
    }

    /// The same for a principal, which need not have asked before.
    #[must_use]
    pub fn grant_of(&self, principal: Principal) -> u16 {
        self.grant(self.shares.find(principal))
    }

    /// Nothing is under way any more.
    pub fn clear(&mut self) {
        self.under_way = 0;
        self.shares.clear();
    }

    /// Whether anything is held against the window.
    #[must_use]
    pub const fn is_on(&self) -> bool {
        self.is_on
    }

    /// What can be seen from outside.
    #[must_use]
    pub fn view(&self) -> View {
        View { principals: self.shares.active(), ..self.window.view() }
    }

    /// Notes what a principal that asks now calls itself.
    pub fn name(&mut self, now: LocalTime, principal: Principal, name: &[u8]) {
        let share = self.shares.of(principal, now);
        self.shares.name(share, name);
    }

    /// Fills in the principals that were admitted most of late; how many there are.
    pub fn largest(&self, found: &mut [Asker]) -> usize {
        self.shares.largest(self.window.size(), found)
    }

    /// Memory it takes.
    #[must_use]
    pub const fn memory() -> usize {
        Shares::memory()
    }
}

#[cfg(test)]
mod trial;
