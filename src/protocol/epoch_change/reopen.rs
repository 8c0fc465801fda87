//! Opens and closes streams on request. A member whose stream was closed asks for a new one. A member that was asked to
//! stop has its stream closed once all of it is delivered, so that no server waits for it.
//!
//! **Why a back-off.** A change stalls all servers for about one and a half round trips, and a flapping server must
//! cost only a bounded share of the time (S35). The first reopening after a quiet minute is immediate.
//! **Why it never delays recovery.** It holds only while a majority writes, keeps up and stays. Otherwise the order
//! waits for the flapping server anyway, so that gets its stream at once (S64).
//! **Limits**: the back-off doubles from 10 ms to 10 s, and halves with every quiet minute. The lowest unsuspected
//! member with an open stream proposes the change; the others do so only if it fails to.
use super::choose::Wishes;
use crate::protocol::configuration::Configuration;
use crate::protocol::replica::Replica;
use crate::protocol::replica::io::Now;
use crate::protocol::replica::mutations::RemovedRule;
use crate::types::{LocalTime, SERVERS_MAX, Span};
use crate::wire::peer::Reason;

const WAIT_MIN: Span = Span::millis(10);
const WAIT_MAX: Span = Span::secs(10);
const QUIET: Span = Span::secs(60);

/// The reopening back-off of one place.
#[derive(Clone, Copy, Debug, Default)]
struct Openings {
    last: Option<LocalTime>,
    closed: LocalTime,
    wait: Span,
}

/// The back-off of every place, and since when a request for a stream has been pending.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Reopening {
    of: [Openings; SERVERS_MAX],
    wished: Option<LocalTime>,
    /// Bit k: the process at place k has left in good order.
    left: u8,
}

impl Reopening {
    /// Bit k: the process at place k has left in good order: nobody need wait for it, and another may take its place.
    pub(crate) fn left(&self) -> u8 {
        self.left
    }

    /// Updates the set on entering a configuration. `closed` are the places that left, and `open` those with an open
    /// stream.
    pub(crate) fn note_left(&mut self, closed: u8, open: u8) {
        self.left = (self.left | closed) & !open;
    }
}

impl<W: Copy> Replica<W> {
    /// Records which streams a newly entered configuration opened and closed.
    pub(crate) fn note_openings(&mut self, now: Now, entered: &Configuration) {
        self.state.reopening.wished = None;
        for row in entered.rows() {
            let Some(of) = self.state.reopening.of.get_mut(row.stream.server.index()) else { continue };
            if !row.open {
                of.closed = now.local;
            } else if row.stream.opened == entered.epoch && entered.epoch.get() > 0 {
                let passed = of.last.map_or(0, |last| now.local.since(last).get());
                // It grows only by time that has passed, so not when it was lifted.
                let wait = (2 * of.wait.get().min(passed)).max(of.wait.get());
                let wait = wait.clamp(WAIT_MIN.get(), WAIT_MAX.get()) >> (passed / QUIET.get()).min(63);
                of.wait = if wait < WAIT_MIN.get() { Span::default() } else { Span::new(wait) };
                of.last = Some(now.local);
            }
        }
    }

    /// This server has entered, has no stream, and wants one. One that is stopping or slow wants it for its last
    /// requests, or so that another can leave first.
    pub(crate) fn wants_open(&self) -> bool {
        let takes_requests = || !self.draining && !self.steps_aside();
        let is_useful = || takes_requests() || !self.in_flight.is_empty() || !self.is_majority(self.open_places());
        self.streams.own_row().is_none() && self.is_member() && !self.is_catching_up() && is_useful()
    }

    /// When `place` may have a stream, if it asks for one.
    fn may_open(&self, place: usize) -> Option<LocalTime> {
        let asks = if place == self.settings.me.index() {
            self.wants_open()
        } else {
            self.state.peers[place].news.want_open && self.state.failure_detector.suspects().bits() & (1 << place) == 0
        };
        if !asks || self.open_places() & (1 << place) != 0 {
            return None;
        }
        let of = &self.state.reopening.of[place];
        let is_needed =
            !self.is_majority(self.writers() & !self.state.failure_detector.lagging().bits() & !self.leavers());
        if is_needed && !self.settings.plant.is(RemovedRule::BackOffAlways) {
            return Some(of.closed);
        }
        // All would wait for the first promise of a server that still has much to pull.
        (self.state.failure_detector.lagging().bits() & (1 << place) == 0).then(|| of.closed.plus(of.wait))
    }

    /// Bit k: place k has an open stream.
    pub(crate) fn open_places(&self) -> u8 {
        self.state.configuration.as_ref().map_or(0, Configuration::open_places)
    }

    /// Bit k: place k writes, and is not suspected.
    pub(crate) fn writers(&self) -> u8 {
        self.open_places() & !self.state.failure_detector.suspects().bits()
    }

    /// The openings, departures and admissions that a change proposed now should include.
    pub(crate) fn wishes(&self, now: Now) -> Wishes {
        let may = |place: &usize| self.may_open(*place).is_some_and(|at| at <= now.local);
        let open = (0..self.settings.servers).filter(may).fold(0, |bits, place| bits | (1 << place));
        let mut wishes = Wishes { open, drain: self.drains(), ..Wishes::default() };
        for (place, inc) in wishes.admit.iter_mut().enumerate().take(self.settings.servers) {
            let admissible = self.admissible(now, place).filter(|(_, at)| *at <= now.local);
            *inc = admissible.map(|(inc, _)| inc).unwrap_or_default();
        }
        wishes
    }

    /// How many members would propose before this one. Slow ones come last, because all wait for the proposer.
    fn rank(&self) -> u64 {
        let (me, writers) = (1 << self.settings.me.index(), self.writers() & !self.aside().bits());
        let lower = (me - 1)
            & !self.state.failure_detector.suspects().bits()
            & !self.state.reopening.left()
            & !self.aside().bits();
        let before = if writers & me == 0 { writers | lower } else { writers & lower };
        before.count_ones().into()
    }

    /// When this server will propose the requested openings and closings, unless another does first.
    pub(crate) fn reopening_due(&self, now: Now) -> LocalTime {
        if self.state.change.fence() != 0
            || self.state.change.next().is_some()
            || !self.is_member()
            || self.bound().is_none()
        {
            return LocalTime::NEVER;
        }
        // Every round asks, and nearly always every place writes and none wants to leave or join.
        if self.writers() == self.everybody() && self.state.reopening.left() | self.leavers() | self.aside().bits() == 0
        {
            return LocalTime::NEVER;
        }
        let asked = |place| self.may_open(place).or(self.admissible(now, place).map(|(_, at)| at));
        let leaving = (self.drains() != 0).then(LocalTime::default);
        let first = (0..self.settings.servers).filter_map(asked).chain(leaving).min();
        let Some(first) = first else { return LocalTime::NEVER };
        let since = self.state.reopening.wished.unwrap_or(now.local).max(first);
        since.plus(Span::new(4 * self.rank() * self.pair().get()))
    }

    /// Proposes an epoch that opens or closes what is asked for, when it is this server's turn.
    pub(crate) fn consider_reopening(&mut self, now: Now) {
        let due = self.reopening_due(now);
        if due == LocalTime::NEVER {
            self.state.reopening.wished = None;
            return;
        }
        self.state.reopening.wished.get_or_insert(now.local);
        let wishes = self.wishes(now);
        let admits = wishes.admit.iter().any(|inc| inc.get() != 0);
        if due <= now.local && (wishes.open != 0 || wishes.drain != 0 || admits) {
            self.state.reopening.wished = None;
            let ballot = self.own_ballot();
            let reason = match wishes.drain {
                0 if admits => Reason::Admit,
                0 => Reason::Reopen,
                _ => Reason::Drain,
            };
            self.fence_under(now, ballot, reason);
        }
    }
}
