//! R-LEAVE: when a server that was asked to stop may end.
//!
//! **How.** It finishes its requests, and says in its headers that it stops. An epoch then closes its stream, if a
//! majority of streams stays open. It ends once a majority with open streams has entered its epoch and keeps up.
//! **Why that keeps the order.** A server with an open stream cannot leave in that epoch, and one that has left enters
//! no later epoch. So the last to leave has counted only servers that stay, and of two that stop together, one waits
//! for the other's successor. Each of them has answered a header of this epoch, sent after the request to stop, so
//! none was dead or deaf then.
//! **Why words, and never silence.** The order ends only if an operator stops the whole cluster, or if every server has
//! said that it stops, and has answered after the last one did. A silent server may only be paused (S62), and one that
//! has left may have a successor that is not heard here.
//! **Limits**: none here; the caller decides how long a server may stay.
use crate::protocol::replica::Replica;
use crate::protocol::replica::io::{Now, Sender};
use crate::protocol::replica::mutations::RemovedRule;
use crate::types::{Incarnation, SERVERS_MAX, Timestamp};

/// Why a server that was asked to leave must keep running for now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stays {
    /// It may stop: a majority goes on without it, or the order ends anyway.
    No,
    /// A change is about to close its stream.
    UntilClosed,
    /// Without it, too few servers are known to hold the order. Another must rejoin, catch up or be heard first.
    UntilReplaced,
}

/// Who has said that it stops.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Leaving {
    /// The `sent` of this server's last header before it was asked to stop, or entered its epoch if that was later.
    asked: Timestamp,
    /// The same, for the last time that a process first said that it stops.
    last_news: Timestamp,
    /// An operator stops all servers.
    is_for_all: bool,
    /// By place: the process that has said so.
    stops: [Incarnation; SERVERS_MAX],
}

impl Leaving {
    pub(crate) fn enter(&mut self, last_sent: Timestamp) {
        self.asked = last_sent;
    }

    /// Notes that a process says that it stops. `last_sent` is that of this server's last header.
    pub(crate) fn on_stop_announced(&mut self, who: Sender, last_sent: Timestamp) {
        if core::mem::replace(&mut self.stops[who.server.index()], who.incarnation) != who.incarnation {
            self.last_news = last_sent;
        }
    }
}

impl<W: Copy> Replica<W> {
    /// Stops admitting requests. Requests in flight are still completed.
    pub fn drain(&mut self) {
        if !core::mem::replace(&mut self.draining, true) {
            self.leaving.asked = self.state.heartbeat.last_sent();
        }
    }

    /// Like [`drain`](Self::drain), as part of a stop of all servers. This server does not stay for the order's sake.
    pub fn drain_with_all(&mut self) {
        self.drain();
        self.leaving.is_for_all = true;
    }

    /// Whether this server was asked to leave.
    #[must_use]
    pub fn is_draining(&self) -> bool {
        self.draining
    }

    /// Whether this server has answered all its requests, and has sent the acknowledgements and the promise that its
    /// peers' requests wait for.
    #[must_use]
    pub fn is_drained(&self) -> bool {
        self.draining && self.in_flight.is_empty() && !self.state.heartbeat.is_header_waiting()
    }

    /// Whether this server was asked to leave and has delivered all its own entries. Its stream may then be closed at
    /// its current length, and no peer needs to wait for it. Headers carry this as the `draining` flag.
    pub(crate) fn leaves(&self) -> bool {
        self.draining && self.is_finished()
    }

    /// Whether this server has delivered all its own entries.
    pub(crate) fn is_finished(&self) -> bool {
        let is_delivered = || self.streams.own().is_none_or(|own| own.head().is_none());
        self.in_flight.is_empty() && !self.streams.has_backlog() && is_delivered()
    }

    /// Bit k: place k says that it leaves.
    pub(crate) fn leavers(&self) -> u8 {
        let leaves = |place: &usize| {
            if *place == self.settings.me.index() { self.leaves() } else { self.state.peers[*place].news.leaves }
        };
        (0..self.settings.servers).filter(leaves).fold(0, |bits, place| bits | (1 << place))
    }

    /// Bit k: place k has entered this configuration with an open stream, is not suspected, and keeps up. A server that
    /// was only admitted does not count yet.
    fn sound_writers(&self, lagging: u8) -> u8 {
        self.sound(self.open_places(), lagging)
    }

    fn sound(&self, places: u8, lagging: u8) -> u8 {
        places
            & !self.state.failure_detector.suspects().bits()
            & self.state.acks.as_ref().map_or(0, |acks| acks.entered())
            & !lagging
    }

    /// The places that leave or step aside and whose open streams may be closed now, as a bit mask: a majority of sound
    /// writers must remain. If there are several, the lowest places go first.
    pub(crate) fn drains(&self) -> u8 {
        let leavers = (self.leavers() | self.aside().bits()) & self.open_places();
        let sound = self.sound_writers(self.state.failure_detector.lagging().bits());
        let places = (0..self.settings.servers).map(|place| 1 << place).filter(|place| leavers & place != 0);
        places.fold(0, |drains, place| if self.is_majority(sound & !drains & !place) { drains | place } else { drains })
    }

    /// Whether any one server may be stopped: every place is a sound writer, or is set aside and keeps up, and no
    /// change is under way.
    #[must_use]
    pub fn is_safe_to_stop(&self) -> bool {
        self.bound().is_some()
            && self.is_member()
            && self.sound(self.open_places() | self.aside().bits(), self.state.failure_detector.lagging().bits())
                == self.everybody()
            && self.state.change.fence() == 0
            && !self.is_behind()
            && !self.is_catching_up()
    }

    /// Why this server, which was asked to leave, must keep running for now.
    #[must_use]
    pub fn stays(&self, now: Now) -> Stays {
        // No majority counts on a learner. Without insurance, no server is ever replaced.
        let counts = self.is_member() || self.state.was_member;
        if !counts || self.bound().is_none() || self.is_lost() || self.do_all_stop() {
            return Stays::No;
        }
        let me = 1 << self.settings.me.index();
        let has_answered = |place: &usize| self.state.peers[*place].echoed > self.leaving.asked;
        let answered = (0..self.settings.servers).filter(has_answered).fold(0, |bits, place| bits | (1 << place));
        let stay = match self.settings.plant.is(RemovedRule::LeaveOnOldNews) {
            false => self.sound_writers(self.lagging_at(now.local).bits()) & answered & !me,
            true => self.sound_writers(0) & !me,
        };
        match self.is_majority(stay) {
            false => Stays::UntilReplaced,
            true if self.open_places() & me != 0 || self.is_behind() => Stays::UntilClosed,
            true => Stays::No,
        }
    }

    /// Whether the order ends when this server leaves, because all servers stop.
    #[must_use]
    pub fn ends_order(&self) -> bool {
        self.is_member() && (self.settings.servers == 1 || self.do_all_stop())
    }

    fn do_all_stop(&self) -> bool {
        let stops = |(place, named): (usize, &Incarnation)| {
            let is_silent = self.state.failure_detector.silent().bits() & (1 << place) != 0;
            let is_there = place == self.settings.me.index() || self.state.peers[place].echoed > self.leaving.last_news;
            match named.get() {
                0 => !self.instance_loss.was_asked_for(place),
                _ if is_silent && self.settings.plant.is(RemovedRule::SilenceMeansStop) => true,
                _ => self.leaving.stops[place] == *named && is_there,
            }
        };
        self.leaving.is_for_all
            || self.state.configuration.as_ref().is_some_and(|held| held.incarnations().iter().enumerate().all(stops))
    }
}
