//! Flow control limits how many client requests a server has in flight, and shares them among principals.
//!
//! **Why.** Above a certain arrival rate, queues grow without bound, past delays no longer predict future ones, and D
//! becomes meaningless. So a server admits only what it can order within a target time, and refuses the rest at once.
//! Without that, slowed servers on a busy host collapsed under retries at a third of their capacity, and up to 7 % of
//! the entries were deadline misses.
//!
//! **How.** One number measures the cluster's load. The *lag* is the age of entries at delivery, plus the time requests
//! waited before processing, minus the same sum at light load. It covers every queue on the way. Each server states its
//! lag in its headers, and the largest lag of any live server governs, since the order waits for the slowest.
//! [`window`] turns that into a number of ordinary small requests, and [`shares`] divides the number among principals.
//! A large request counts as several (`cost`). Every answer carries a *credit*: how many requests like its recent ones
//! the client may have in flight ([`ordain_wire::features`]). Clients queue the rest; if they do not, the excess is
//! refused before stamping.
//!
//! **The brake.** A learner cannot copy a ledger that changes faster than it is sent. While the order is ahead of what
//! the copy allows, the server that sends it states the highest lag, and all servers admit only a few requests at a
//! time. A server whose buffers are about to overflow does the same (`backlogs`).
//!
//! **Source of the idea**: credits based on measured queueing delay (Cho et al., "Overload Control for us-scale RPCs
//! with Breakwater", OSDI 2020); the minimum delay of an interval distinguishes a standing queue from a burst (CoDel,
//! RFC 8289).
//!
//! **Files**: [`window`], [`shares`], `cost` and `backlogs`, as above; `tests` runs them against a simulated cluster.
//!
//! **Invariants**: a request that nobody else waits behind is always admitted; a principal below its share is never
//! refused for the sake of another. **Limits**: [`shares::PRINCIPALS`] principals with a share of their own.
//! **Not here**: what a refusal looks like (`protocol::requests`), what a client does with a credit
//! (`client::sans_io`).
#![cfg_attr(not(test), no_std)]

extern crate alloc;

use alloc::vec::Vec;
use core::ops::Range;

use ordain_types::{LocalTime, Principal, Span};
use ordain_wire::Notice;

mod backlogs;
mod cost;
pub mod shares;
pub mod window;

pub use backlogs::Work;
pub use cost::Cost;

use self::backlogs::Backlogs;
use self::shares::{Asker, Share, Shares};
use self::window::{ServerLag, Window};

/// A principal below its share may exceed the window by a quarter, plus this many requests.
const RESERVE: u32 = 4;
/// The stated lag that asks all servers to brake.
const BRAKE: u16 = u16::MAX;
/// The window while they do. A round of ordering then adds far fewer records than a round of copying sends.
const BRAKED_WINDOW: u32 = 8;
/// The brake outlasts its cause, so that the learner catches up, or starts its next copy on a calm cluster.
const BRAKE_HOLDS: Span = Span::millis(200);

/// How flow control is set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// If false, every request is admitted until the server's queues are full. Meant for comparisons.
    pub is_on: bool,
    /// The target lag; `None` to derive it from D.
    pub target: Option<Span>,
    /// The weight of each principal's share. Unlisted principals have weight 1.
    pub weights: Vec<(Principal, u16)>,
}

impl Default for Settings {
    fn default() -> Self {
        Self { is_on: true, target: None, weights: Vec::new() }
    }
}

/// The externally visible state of flow control.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct View {
    /// Ordinary small requests that may be in flight.
    pub window: u32,
    /// The target lag.
    pub target: Span,
    /// This server's own lag.
    pub lag: Span,
    /// The governing lag: the largest of all live servers.
    pub governing: Span,
    /// The index of the server whose lag that is.
    pub slowest: u8,
    /// The number of recently active principals.
    pub principals: u32,
}

/// What a principal may still be admitted.
struct Capacity {
    /// In ordinary requests.
    left: u32,
    /// The credit that its clients get in any case.
    credit_min: u32,
}

/// Flow control of one server.
#[derive(Debug)]
pub struct Control {
    is_on: bool,
    window: Window,
    shares: Shares,
    /// The cost of the requests in flight.
    in_flight: u32,
    /// The cost of the large answers that were repeated since the last update.
    repeated_answers_cost: u32,
    /// What the entries delivered since the last [`Control::record_cost`] cost beyond as many ordinary requests.
    delivered_extra: usize,
    /// From when until when this server asks for the brake, for the sake of a peer.
    brakes: Option<Range<LocalTime>>,
    backlogs: Backlogs,
    /// The limit that any server's brake puts on the window.
    cap: u32,
}

impl Control {
    /// Creates flow control for the server at index `me`, for at most `most` requests in flight. Allocates all its
    /// memory here.
    #[must_use]
    pub fn new(settings: &Settings, most: usize, me: u8) -> Self {
        let most = u32::try_from(most).unwrap_or(u32::MAX);
        Self {
            is_on: settings.is_on,
            window: Window::new(settings.target, most, me),
            shares: Shares::new(&settings.weights),
            in_flight: 0,
            repeated_answers_cost: 0,
            delivered_extra: 0,
            brakes: None,
            backlogs: Backlogs::default(),
            cap: u32::MAX,
        }
    }

    /// Admits an ordinary request of this principal, or says when it may ask again.
    ///
    /// # Errors
    /// The retry delay, which grows with the number of recent refusals.
    #[inline]
    pub fn admit(&mut self, now: LocalTime, principal: Principal) -> Result<Share, Span> {
        self.admit_costing(now, principal, Cost::ONE)
    }

    /// Like [`Control::admit`], for a request of any cost. Any free capacity is enough, or large requests could starve.
    ///
    /// # Errors
    /// How long the client should wait, if there is no capacity.
    #[inline(always)]
    pub fn admit_costing(&mut self, now: LocalTime, principal: Principal, cost: Cost) -> Result<Share, Span> {
        let share = self.check_capacity(now, principal, cost)?;
        self.enter(share, 1);
        Ok(share)
    }

    /// Like [`Control::admit_costing`], but takes no capacity. This spares a link the data of a request that would only
    /// be refused.
    ///
    /// # Errors
    /// As [`Control::admit_costing`].
    #[inline(always)]
    pub fn check_capacity(&mut self, now: LocalTime, principal: Principal, cost: Cost) -> Result<Share, Span> {
        let share = self.shares.find_or_add(principal, now).costing(cost);
        if self.in_flight >= self.unreserved_window() && self.is_on && self.capacity(share).left == 0 {
            return Err(self.window.on_refused(cost.get()));
        }
        Ok(share)
    }

    /// Admits up to `most` more requests like the one that has just got `share`: as many as would be admitted one by
    /// one.
    #[inline]
    pub fn admit_more(&mut self, share: Share, most: usize) -> usize {
        let mut waiting = u32::try_from(most).unwrap_or(u32::MAX);
        while waiting > 0 {
            let unreserved_room = self.unreserved_window().saturating_sub(self.in_flight);
            let room = if !self.is_on {
                u32::MAX
            } else if unreserved_room > 0 {
                unreserved_room
            } else if self.shares.has_one_principal() {
                self.capacity(share).left
            } else {
                // Each request may be the one that takes the principal beyond its share.
                self.capacity(share).left.min(1)
            };
            if room == 0 {
                break;
            }
            // `room` is in units of cost. A request is admitted while any is left, so round up.
            let count = room.div_ceil(share.cost().get()).min(waiting);
            self.enter(share, count);
            waiting -= count;
        }
        most - waiting as usize
    }

    /// Whether a principal that asks now has lately had less than half of its share, or only a trickle. The archives'
    /// limit uses this to keep its last room for those who have not filled it.
    #[cold]
    pub fn is_light_user(&mut self, now: LocalTime, principal: Principal) -> bool {
        let share = self.shares.find_or_add(principal, now);
        // Shares show a flood only at the server that it goes to, and only while it is admitted.
        self.shares.is_light(share) || self.shares.is_trickling(share)
    }

    /// Something other than the window has no room for another request. Credits must say so, or clients keep sending.
    #[cold]
    pub fn shrink_to_in_flight(&mut self) {
        // Credits exceed the window by a quarter.
        self.window.shrink_to(self.in_flight - self.in_flight / 4);
    }

    /// Charges a request in flight anew, because a retry has changed what its answer costs.
    #[cold]
    pub fn recharge(&mut self, share: &mut Share, cost: Cost) {
        self.release(*share, 1);
        *share = share.costing(cost);
        self.enter(*share, 1);
    }

    /// Whether an answer that the ledger already has may be sent again now. A small one costs no more than a refusal.
    /// A large one counts towards its principal's share. A principal above its share is refused once the cost of all
    /// repeats since the last update of the window has reached the window's size.
    pub fn may_repeat(&mut self, now: LocalTime, principal: Principal, cost: Cost) -> bool {
        if cost == Cost::ONE || !self.is_on {
            return true;
        }
        let share = self.shares.find_or_add(principal, now).costing(cost);
        let fits = self.repeated_answers_cost < self.size() || self.shares.is_below(share);
        if fits {
            self.repeated_answers_cost += cost.get();
            self.shares.charge(share, 1);
        }
        fits
    }

    /// The size of the window within its cap.
    #[inline(always)]
    fn size(&self) -> u32 {
        self.window.size().min(self.cap)
    }

    /// The part of the window that any principal may fill.
    #[inline(always)]
    fn unreserved_window(&self) -> u32 {
        self.size() - self.size() / 4
    }

    /// Returns the capacity that is left for this principal, and the least credit that its clients get.
    #[inline(always)]
    fn capacity(&self, share: Share) -> Capacity {
        let size = self.size();
        let capacity = (size + size / 4 + RESERVE).saturating_sub(self.in_flight);
        if self.shares.has_one_principal() {
            // The only principal may exceed the window by a quarter plus `RESERVE`, and has credit for a small burst.
            Capacity { left: capacity, credit_min: shares::AHEAD }
        } else if self.shares.is_below(share) {
            // A principal below its share may do the same. If it is far below, its part of the window is reserved for
            // it, even while a window that has just shrunk is still full of other principals' requests.
            Capacity { left: capacity.max(self.shares.reserved(share, size)), credit_min: shares::AHEAD }
        } else {
            // A principal above its share leaves the last quarter of the window to the others.
            Capacity { left: self.unreserved_window().saturating_sub(self.in_flight), credit_min: 1 }
        }
    }

    /// Counts an entry that cannot be refused as in flight for this principal.
    pub fn force_admit(&mut self, now: LocalTime, principal: Principal) -> Share {
        let share = self.shares.find_or_add(principal, now);
        self.enter(share, 1);
        share
    }

    #[inline(always)]
    fn enter(&mut self, share: Share, count: u32) {
        self.in_flight += share.cost().get() * count;
        self.shares.enter(share, count);
        self.window.note_used(self.in_flight, share.cost().get() * count);
    }

    /// A request that was admitted is not in flight any more.
    #[inline]
    pub fn complete(&mut self, share: Share) {
        self.complete_many(share, 1);
    }

    /// The same for `count` requests.
    /// What they cost beyond ordinary requests is kept for `record_cost`, which measures the time per ordinary request.
    #[inline]
    pub fn complete_many(&mut self, share: Share, count: u32) {
        self.delivered_extra = self.delivered_extra.wrapping_add(share.cost().extra() as usize * count as usize);
        self.release(share, count);
    }

    #[inline]
    fn release(&mut self, share: Share, count: u32) {
        self.in_flight = self.in_flight.saturating_sub(share.cost().get() * count);
        self.shares.leave(share, count);
    }

    /// Records that `count` entries of another server were delivered, of `bytes` in all. Wide ones take longer.
    #[inline(always)]
    pub fn on_peer_entries(&mut self, count: u32, bytes: usize) {
        self.delivered_extra = self.delivered_extra.wrapping_add(Cost::extra_of_entries(count, bytes));
    }

    /// Records the age of `count` delivered entries.
    #[inline]
    pub fn on_delivered(&mut self, now: LocalTime, age: Span, count: u32) {
        self.window.on_delivered(now, age, count);
    }

    /// Excludes earlier entries from the lag, because they waited for an epoch change that has just ended.
    pub fn ignore_earlier_lag(&mut self, now: LocalTime) {
        self.window.ignore_earlier_lag(now);
    }

    /// Sets the round trip that ordering an entry takes.
    pub fn set_round_trip(&mut self, now: LocalTime, round_trip: Span) {
        self.window.set_round_trip(now, round_trip);
    }

    /// Records how long a request waited before it was processed.
    #[inline]
    pub fn record_wait(&mut self, wait: Span) {
        self.record_waits(wait, 1);
    }

    /// The same for `count` requests.
    pub fn record_waits(&mut self, wait: Span, count: u32) {
        self.window.record_wait(wait, count);
    }

    /// Records that `count` consecutive entries kept the processor busy for `busy`.
    pub fn record_cost(&mut self, busy: Span, count: u32) {
        let extra = u32::try_from(self.delivered_extra).unwrap_or(u32::MAX);
        self.delivered_extra = 0;
        self.window.record_cost(busy, count.saturating_add(extra));
    }

    /// Records what percentage of its buffer the backlog of this work fills.
    pub fn set_backlog(&mut self, work: Work, percent: usize) {
        self.backlogs.set(work, if self.is_on { percent as u64 } else { 0 });
    }

    /// Records by how much time the slowest live peer trails the order.
    pub fn set_slowest_peer_behind(&mut self, behind: Span) {
        let allowed = self.window.view().target.get() + self.window.pipe().get();
        self.set_backlog(Work::Delivery, backlogs::percent_of_lag(behind, Span::new(allowed)));
    }

    /// Whether [`Control::turn`] would update the window now.
    #[inline]
    #[must_use]
    pub fn is_due(&self, now: LocalTime) -> bool {
        self.window.is_due(now)
    }

    /// At the end of a turn, updates the window and the shares if that is due. `bound` is the failure timeout D. `lags`
    /// are the lags of the live servers, by server index, as `Control::advertised_lag` encodes them.
    #[inline]
    pub fn turn(&mut self, now: LocalTime, bound: Option<Span>, lags: impl Iterator<Item = (u8, u16)>) {
        if self.window.is_due(now) {
            if self.brakes.as_ref().is_some_and(|brakes| brakes.end <= now) {
                self.brakes = None;
            }
            let mut is_braked = false;
            let mut slowest_peer = ServerLag::default();
            for (server, stated) in lags {
                let lag = Span::new(u64::from(stated) * window::UNIT);
                if stated == BRAKE {
                    // This asks for the brake, and is no measurement.
                    is_braked = true;
                } else if server != self.window.me() && lag > slowest_peer.lag {
                    slowest_peer = ServerLag { server, lag };
                }
            }
            let target = self.window.view().target;
            self.window.update(now, bound, self.backlogs.lag(target), slowest_peer);
            self.backlogs.update(now, self.window.pipe());
            self.cap = if is_braked || self.is_braking() { BRAKED_WINDOW } else { u32::MAX };
            self.shares.update(now);
            self.repeated_answers_cost = 0;
        }
    }

    /// Asks all servers to admit very little for a moment.
    pub fn brake(&mut self, now: LocalTime) {
        let since = self.brakes.as_ref().map_or(now, |brakes| brakes.start);
        self.brakes = self.is_on.then(|| since..now.plus(BRAKE_HOLDS));
    }

    /// Passes on the brake of a process that is no member, if it has stated one. Only members' lags are heeded.
    pub fn relay_brake(&mut self, now: LocalTime, stated: u16) {
        if stated == BRAKE {
            self.brake(now);
        }
    }

    /// Whether this server has asked for the brake so long ago that all requests admitted before it have been ordered.
    #[must_use]
    pub fn has_slowed_down(&self, now: LocalTime) -> bool {
        self.brakes.as_ref().is_none_or(|brakes| now.since(brakes.start) >= self.window.drain_time())
    }

    /// Stops asking for the brake.
    pub const fn release_brake(&mut self) {
        self.brakes = None;
    }

    /// Whether this server asks for the brake.
    #[must_use]
    pub fn is_braking(&self) -> bool {
        self.brakes.is_some() || self.backlogs.is_braking()
    }

    /// This server's own lag, as headers state it.
    #[must_use]
    #[inline]
    pub fn advertised_lag(&self) -> u16 {
        let lag = u16::try_from(self.window.lag().get() / window::UNIT).unwrap_or(u16::MAX);
        if self.is_braking() { BRAKE } else { lag.min(BRAKE - 1) }
    }

    /// The credit: how many requests the clients of this share may have in flight; 0 if unspecified.
    #[must_use]
    #[inline(always)]
    pub fn credit(&self, share: Share) -> u16 {
        if !self.is_on {
            return 0;
        }
        let capacity = self.capacity(share);
        let credit = self.shares.requests_with(share, capacity.left).max(capacity.credit_min);
        // `FREELY` means credit without limit, so a count must stay below it.
        u16::try_from(credit).unwrap_or(u16::MAX).min(Notice::FREELY - 1)
    }

    /// Like `credit`, for a principal that may not have a share yet.
    #[must_use]
    #[inline]
    pub fn credit_of(&self, principal: Principal) -> u16 {
        self.credit(self.shares.find(principal))
    }

    /// Resets all in-flight counts to zero.
    #[inline]
    pub fn clear(&mut self) {
        self.in_flight = 0;
        self.shares.clear();
    }

    /// Whether the window is enforced.
    #[must_use]
    pub const fn is_on(&self) -> bool {
        self.is_on
    }

    /// The externally visible state.
    #[must_use]
    pub fn view(&self) -> View {
        View { principals: self.shares.active(), window: self.size(), ..self.window.view() }
    }

    /// Records the name that an active principal gives.
    pub fn record_name(&mut self, now: LocalTime, principal: Principal, name: &[u8]) {
        self.shares.find_or_add(principal, now);
        self.shares.record_name(principal, name);
    }

    /// Fills `found` with the busiest principals by recent admissions. Returns their number.
    pub fn busiest(&self, found: &mut [Asker]) -> usize {
        self.shares.busiest(self.window.size(), found)
    }

    /// Memory it takes.
    #[must_use]
    pub const fn memory() -> usize {
        Shares::memory()
    }
}

#[cfg(test)]
mod tests;
