//! What this server currently knows about the members. Changes on request and graceful stops depend on it.
use ordain_types::{ServerSet, Span};

use crate::quorum::Quorum;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Roster {
    pub(crate) quorum: Quorum,
    /// Have an open stream.
    pub(crate) writers: ServerSet,
    /// Are known to have installed this configuration, and to have synced it. A learner that was just promoted may not.
    pub(crate) installed: ServerSet,
    /// Cannot vote because of their disks (R-DISK).
    pub(crate) no_vote: ServerSet,
    pub(crate) suspects: ServerSet,
    /// Do not keep up.
    pub(crate) lagging: ServerSet,
    /// Are slow, and take no new requests (R-ASIDE).
    pub(crate) aside: ServerSet,
    /// Were asked to stop, and have finished their requests.
    pub(crate) leavers: ServerSet,
    /// Ask for a stream, and are not suspected.
    pub(crate) want_stream: ServerSet,
    /// For how long the crash of a writer holds up the order.
    pub(crate) crash_stall: Span,
}

impl Roster {
    /// The servers that have installed this configuration, are not suspected, keep up, and can vote.
    #[inline]
    pub(crate) fn healthy(&self) -> ServerSet {
        self.installed - self.suspects - self.lagging - self.no_vote
    }

    /// The servers that leave or step aside, and whose streams may be closed now: a majority of healthy writers must
    /// remain. If there are several, the lowest go first.
    pub(super) fn closable(&self) -> ServerSet {
        let mut closable = ServerSet::EMPTY;
        for server in (self.leavers | self.aside) & self.writers {
            if self.quorum.is_majority((self.healthy() & self.writers) - closable.with(server)) {
                closable.insert(server);
            }
        }
        closable
    }

    /// Whether a majority writes, keeps up and stays.
    pub(super) fn has_enough_writers(&self) -> bool {
        self.quorum.is_majority(self.writers - self.suspects - self.lagging - self.leavers)
    }
}
