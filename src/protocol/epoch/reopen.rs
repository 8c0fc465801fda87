//! Who may write again, and when: a member whose stream was closed asks for a new one. And who leaves: a member that was asked
//! to stop has its stream closed, once all of it is delivered, so that nobody waits for it.
//!
//! **Why a back-off.** A step costs everybody a stall of about a round trip and a half; a server that flaps must cost a
//! bounded share of the time (S35). The first re-opening in a quiet minute is immediate.
//! **Limits**: waits from 10 ms to 10 s, doubling, halved per quiet minute. Proposed by the lowest unsuspected member
//! with an open stream; the others only when that one does not.
use super::super::config::Configuration;
use super::super::machine::{Core, Now};
use super::super::{LocalTime, SERVERS_MAX, Span};
use super::choose::Wishes;
use crate::wire::peer::Reason;

/// Why a server that was asked to leave is to stay for now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stays {
    /// It need not: its stream is closed, or all leave, or nobody is there to go on.
    No,
    /// A change is about to close its stream.
    UntilClosed,
    /// Without it too few would be left to remember the order: one that left before it, or was killed, must be a member
    /// again first. Or the instance would be lost, though a server that remembers all of it goes on.
    UntilReplaced,
}

const WAIT_MIN: Span = Span::millis(10);
const WAIT_MAX: Span = Span::secs(10);
const QUIET: Span = Span::secs(60);

/// What is known of a place's openings.
#[derive(Clone, Copy, Debug, Default)]
struct Openings {
    last: Option<LocalTime>,
    closed: LocalTime,
    wait: Span,
}

/// Of every place; and since when somebody may have a stream.
#[derive(Clone, Copy, Debug, Default)]
pub(in super::super) struct Reopening {
    of: [Openings; SERVERS_MAX],
    wished: Option<LocalTime>,
    /// Bit k: the process at place k has left in good order.
    left: u8,
}

impl Reopening {
    /// Bit k: the process at place k has left in good order: nobody need wait for it, and another may take its place.
    pub(in super::super) fn left(&self) -> u8 {
        self.left
    }

    /// A configuration was entered in which these are closed because they leave, and these are open.
    pub(super) fn note_left(&mut self, closed: u8, open: u8) {
        self.left = (self.left | closed) & !open;
    }
}

impl<W: Copy> Core<W> {
    /// A configuration was entered: which streams it opened and closed.
    pub(super) fn note_openings(&mut self, now: Now, entered: &Configuration) {
        self.reopening.wished = None;
        for row in entered.rows() {
            let Some(of) = self.reopening.of.get_mut(row.stream.server.place()) else { continue };
            if !row.open {
                of.closed = now.local;
            } else if row.stream.opened == entered.epoch && entered.epoch.get() > 0 {
                let quiet = of.last.map_or(0, |last| now.local.since(last).get() / QUIET.get()).min(63);
                let wait = (of.wait.get() * 2).max(WAIT_MIN.get()).min(WAIT_MAX.get()) >> quiet;
                of.wait = if wait < WAIT_MIN.get() { Span::default() } else { Span::new(wait) };
                of.last = Some(now.local);
            }
        }
    }

    /// This server has entered, has no stream, and wants one.
    pub(in super::super) fn wants_open(&self) -> bool {
        self.is_member() && self.streams.own_row().is_none() && (!self.draining || !self.inflight.is_empty())
    }

    /// When `place` may have a stream, if it asks for one.
    fn may_open(&self, place: usize) -> Option<LocalTime> {
        let asks = if place == self.settings.me.place() {
            self.wants_open()
        } else {
            self.peers[place].news.want_open && self.watch.suspects & (1 << place) == 0
        };
        let open = self.configuration.as_ref().map_or(0, Configuration::open_places);
        let of = &self.reopening.of[place];
        (asks && open & (1 << place) == 0).then(|| of.closed.plus(of.wait))
    }

    /// Bit k: place k writes, and is not suspected.
    fn writers(&self) -> u8 {
        self.configuration.as_ref().map_or(0, Configuration::open_places) & !self.watch.suspects
    }

    /// Bit k: place k says that it leaves.
    fn leavers(&self) -> u8 {
        let leaves = |place: &usize| {
            if *place == self.settings.me.place() { self.leaves() } else { self.peers[*place].news.leaves }
        };
        (0..self.settings.servers).filter(leaves).fold(0, |bits, place| bits | (1 << place))
    }

    /// Bit k: place k leaves, its stream is open, and a majority of places stays that writes, is not suspected, and has entered
    /// the configuration: who has only been admitted to it remembers nothing yet. Of several that leave at once, the lowest do.
    pub(in super::super) fn drains(&self) -> u8 {
        let entered = self.acks.as_ref().map_or(0, |acks| acks.entered()) | (1 << self.settings.me.place());
        let writers = self.writers() & entered;
        let mut spare = (writers.count_ones() as usize).saturating_sub(self.majority());
        let mut drains = 0;
        for place in (0..self.settings.servers).filter(|place| writers & self.leavers() & (1 << place) != 0) {
            if spare > 0 {
                drains |= 1 << place;
                spare -= 1;
            }
        }
        drains
    }

    /// Why a server that was asked to leave is to stay for now.
    #[must_use]
    pub fn stays(&self, now: Now) -> Stays {
        let me = 1 << self.settings.me.place();
        let writers = self.writers();
        if !self.is_member() || self.bound().is_none() || !self.has_quorum(now) || writers & me == 0 {
            return Stays::No;
        }
        if self.drains() & me != 0 {
            Stays::UntilClosed
        } else if writers & !self.leavers() & !me != 0 {
            Stays::UntilReplaced
        } else {
            Stays::No
        }
    }

    /// Whether the order ends with this server, which leaves: so does everybody else who writes.
    #[must_use]
    pub fn ends_order(&self) -> bool {
        let me = 1 << self.settings.me.place();
        self.is_member() && self.writers() & me != 0 && self.writers() & !self.leavers() & !me == 0
    }

    /// What a change proposed now should bring beside what is suspected.
    pub(super) fn wishes(&self, now: Now) -> Wishes {
        let may = |place: &usize| self.may_open(*place).is_some_and(|at| at <= now.local);
        let open = (0..self.settings.servers).filter(may).fold(0, |bits, place| bits | (1 << place));
        let mut wishes = Wishes { open, drain: self.drains(), ..Wishes::default() };
        for (place, inc) in wishes.admit.iter_mut().enumerate().take(self.settings.servers) {
            let admissible = self.admissible(now, place).filter(|(_, at)| *at <= now.local);
            *inc = admissible.map(|(inc, _)| inc).unwrap_or_default();
        }
        wishes
    }

    /// How many members would propose before this one.
    fn rank(&self) -> u64 {
        let open = self.configuration.as_ref().map_or(0, Configuration::open_places);
        let me = self.settings.me.place();
        let before = (0..me).filter(|place| self.watch.suspects & (1 << place) == 0);
        let ahead = if open & (1 << me) == 0 { self.settings.servers } else { 0 };
        let before = before.filter(|place| ahead > 0 || open & (1 << place) != 0).count();
        (before + ahead) as u64
    }

    /// When this server proposes to open or close what is asked for, if nobody does before.
    pub(super) fn reopening_due(&self, now: Now) -> LocalTime {
        if self.change.fence() != 0 || self.change.next().is_some() || !self.is_member() || self.bound().is_none() {
            return LocalTime::NEVER;
        }
        let asked = |place| self.may_open(place).or(self.admissible(now, place).map(|(_, at)| at));
        let leaving = (self.drains() != 0).then(LocalTime::default);
        let first = (0..self.settings.servers).filter_map(asked).chain(leaving).min();
        let Some(first) = first else { return LocalTime::NEVER };
        let since = self.reopening.wished.unwrap_or(now.local).max(first);
        since.plus(Span::new(4 * self.rank() * self.pair().get()))
    }

    /// Proposes an epoch that opens or closes what is asked for, when it is this server's turn.
    pub(super) fn consider_reopening(&mut self, now: Now) {
        let due = self.reopening_due(now);
        if due == LocalTime::NEVER {
            self.reopening.wished = None;
            return;
        }
        self.reopening.wished.get_or_insert(now.local);
        let wishes = self.wishes(now);
        let admits = wishes.admit.iter().any(|inc| inc.get() != 0);
        if due <= now.local && (wishes.open != 0 || wishes.drain != 0 || admits) {
            self.reopening.wished = None;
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
