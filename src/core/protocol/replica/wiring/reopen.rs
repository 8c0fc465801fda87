//! Connects changes on request (`epoch_change::reopen`) to the replica.
use ordain_types::{LocalTime, ServerSet};

use crate::configuration::Configuration;
use crate::epoch_change::choose::RequestedChanges;
use crate::epoch_change::roster::Roster;
use crate::interface::io::Now;
use crate::replica::Replica;
use crate::replication::acks::Acks;

impl<W: Copy> Replica<W> {
    /// The servers that have an open stream.
    pub fn writers(&self) -> ServerSet {
        self.configuration().map_or(ServerSet::EMPTY, Configuration::writers)
    }

    /// Whether this member has no stream, and wants one. One that is stopping or slow wants it for its last requests,
    /// or so that another can leave first.
    pub(crate) fn wants_open(&self) -> bool {
        if self.streams.own_row().is_some() || !self.is_up_to_date() {
            return false;
        }
        let takes_requests = !self.is_draining() && !self.steps_aside();
        takes_requests || !self.in_flight.is_empty() || !self.quorum.is_majority(self.writers())
    }

    pub(super) fn roster(&self) -> Roster {
        let suspects = self.state.failure_detector.suspects();
        let asking = (self.quorum.peers() - suspects).filter(|peer| self.state.peers[peer.index()].status.wants_open);
        Roster {
            quorum: self.quorum,
            writers: self.writers(),
            installed: self.acks().map_or(ServerSet::EMPTY, Acks::voters),
            no_vote: self.blocked_by_disk(),
            suspects,
            lagging: self.state.failure_detector.lagging(),
            aside: self.aside(),
            leavers: self.leavers(),
            want_stream: if self.wants_open() { asking.with(self.quorum.me()) } else { asking },
            crash_stall: self.timeouts().promise(),
        }
    }

    pub(crate) fn requested_changes(&self, now: Now) -> RequestedChanges {
        self.state.reopen.requested_changes(now.local, &self.roster(), &self.promotable(now))
    }

    /// When an epoch change is due that some server has asked for: to get a new stream, to have its stream closed, or
    /// to become a member. `NEVER` if there is no request that this server could act on.
    pub(crate) fn request_due(&self, now: Now) -> LocalTime {
        let has_promised_ballot = self.fence() != 0;
        if has_promised_ballot || !self.is_member() {
            // Only a member grants requests, and only while no epoch change is running.
            return LocalTime::NEVER;
        }
        if !self.handles_failures() && !self.wants_open() {
            // Without failure handling, streams are not closed and reopened. The one request that counts is this
            // server's own for a stream: after a restart from its journal, it may have become a member without a
            // stream.
            return LocalTime::NEVER;
        }
        // A shortcut for the usual case: every server has an open stream, and none is suspected, stopping or slow.
        let all_write = self.writers() - self.state.failure_detector.suspects() == self.quorum.all();
        if all_write && (self.state.peers.left | self.leavers() | self.aside()).is_empty() {
            return LocalTime::NEVER;
        }
        if self.leaves_requests_to_writers() {
            return LocalTime::NEVER;
        }
        self.state.reopen.due(&self.roster(), &self.promotable(now))
    }

    /// R-LEAD: a member without a stream may be far behind without knowing it. Its ballot would fence the writers until
    /// it holds the bases (S349). If the writers are a majority, every majority has one that can lead instead.
    fn leaves_requests_to_writers(&self) -> bool {
        let writers = self.writers();
        // Without failure handling, the writers grant no requests.
        self.handles_failures() && !writers.contains(self.quorum.me()) && self.quorum.is_majority(writers)
    }

    /// Whether there is a failure timeout, after which the servers go on without a silent server.
    #[inline(always)]
    fn handles_failures(&self) -> bool {
        self.bound().is_some()
    }
}
