//! Opens and closes streams on request. A member whose stream was closed asks for a new one. A member that was asked to
//! stop has its stream closed once all of it is delivered, so that no server waits for it.
//!
//! **Why a back-off.** A change stalls all servers for about one and a half round trips, and a flapping server must
//! cost only a bounded share of the time (S35). The first reopening after a quiet minute is immediate.
//! **Limits**: the back-off doubles from 10 ms to 10 s, and halves with every quiet minute. The lowest unsuspected
//! member with an open stream proposes the change; the others do so only if it fails to.
use super::super::config::Configuration;
use super::super::machine::{Core, Now};
use super::super::{LocalTime, SERVERS_MAX, Span};
use super::choose::Wishes;
use crate::wire::peer::Reason;

/// Why a server that was asked to leave must keep running for now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stays {
    /// It may stop: a majority goes on without it, or all servers are leaving, or none could continue.
    No,
    /// A change is about to close its stream, or too few of the others are known to have completed that change.
    UntilClosed,
    /// Without it, too few servers would hold the order. A server that left or was killed must rejoin first. Otherwise
    /// the instance would be lost, although a server with the full state keeps running.
    UntilReplaced,
}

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

    /// Updates the set on entering a configuration. `closed` are the places that left, and `open` those with an open
    /// stream.
    pub(super) fn note_left(&mut self, closed: u8, open: u8) {
        self.left = (self.left | closed) & !open;
    }
}

impl<W: Copy> Core<W> {
    /// Records which streams a newly entered configuration opened and closed.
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

    /// Bit k: place k writes, is not suspected, and was heard in this configuration.
    fn entered_writers(&self) -> u8 {
        self.writers() & (self.acks.as_ref().map_or(0, |acks| acks.entered()) | (1 << self.settings.me.place()))
    }

    /// Bit k: place k says that it leaves.
    fn leavers(&self) -> u8 {
        let leaves = |place: &usize| {
            if *place == self.settings.me.place() { self.leaves() } else { self.peers[*place].news.leaves }
        };
        (0..self.settings.servers).filter(leaves).fold(0, |bits, place| bits | (1 << place))
    }

    /// The leaving places whose open streams may be closed now, as a bit mask. A majority must remain that writes, is
    /// unsuspected, and has entered the configuration; a server that was only admitted does not count yet. If several
    /// leave at once, the lowest places go first.
    pub(in super::super) fn drains(&self) -> u8 {
        let writers = self.entered_writers();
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

    /// Why this server, which was asked to leave, must keep running for now.
    #[must_use]
    pub fn stays(&self, now: Now) -> Stays {
        let me = 1 << self.settings.me.place();
        let writers = self.writers();
        if !self.is_member() || self.bound().is_none() || !self.has_quorum(now) {
            return Stays::No;
        }
        if self.drains() & me != 0 {
            return Stays::UntilClosed;
        }
        let is_enough = |places: u8| places & me == 0 && places.count_ones() as usize >= self.majority();
        // A closed stream is not enough: a server that has just died is not suspected yet, but it never enters.
        if is_enough(self.entered_writers()) || writers & !self.leavers() & !me == 0 {
            Stays::No
        } else if is_enough(writers) {
            Stays::UntilClosed
        } else {
            Stays::UntilReplaced
        }
    }

    /// Whether the order ends when this server leaves, because all other writers are leaving too.
    #[must_use]
    pub fn ends_order(&self) -> bool {
        let me = 1 << self.settings.me.place();
        self.is_member() && self.writers() & me != 0 && self.writers() & !self.leavers() & !me == 0
    }

    /// The openings, departures and admissions that a change proposed now should include.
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

    /// When this server will propose the requested openings and closings, unless another does first.
    pub(super) fn reopening_due(&self, now: Now) -> LocalTime {
        if self.change.fence() != 0 || self.change.next().is_some() || !self.is_member() || self.bound().is_none() {
            return LocalTime::NEVER;
        }
        // Every round asks, and nearly always every place writes and none wants to leave or join.
        if self.writers() == self.everybody() && self.reopening.left() == 0 && self.leavers() == 0 {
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
