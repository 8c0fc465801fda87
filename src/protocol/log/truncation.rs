//! R-DISCARD, log truncation: a frame is discarded once it is delivered here and every server holds it.
//!
//! When memory is short, all unsuspected servers are enough; when it is exhausted, a majority is. No fewer will do: a
//! server that lacks the frame needs a snapshot, and the order would wait for that if it were one of the last f + 1.
use ordain_types::FrameNo;

use crate::replica::Replica;
use crate::replica::settings::Redundancy;

const ALL_FRAMES: FrameNo = FrameNo::new(u64::MAX);

impl<W: Copy> Replica<W> {
    /// Gives each stream its three truncation points. The stream picks one by how full it is.
    pub(crate) fn truncate_log(&mut self) {
        let Some(acks) = self.state.acks.as_ref() else { return };
        let (me, left) = (self.quorum.me(), self.state.left);
        let unsuspected = self.quorum.all() - self.state.failure_detector.suspects() - left;
        // A peer that is still heard holds what it acknowledged, even while it is suspected for a late promise: the
        // promise may be late because this server has no room for the preceding frames. A leaving peer counts only if
        // there is no majority without it.
        let heard = self.quorum.all() - self.state.failure_detector.silent();
        let reachable = if self.quorum.is_majority(heard - left) { heard - left } else { heard };
        // No server relies on a learner's frames, or on frames that servers in a later epoch also hold.
        let (is_learner, is_behind) = (!self.is_member(), self.is_behind());
        // An epoch change cannot end without the frames that it lacks, so room for those comes first.
        let is_changing = self.is_changing();
        // Without a failure timeout, all wait for a server that lags.
        let has_timeout = self.bound().is_some();
        // If every frame is sent twice, keep it until it has been retransmitted to all peers.
        let sent_twice = self.streams.own_row().filter(|_| self.settings.redundancy == Redundancy::Always);
        let retransmitted = self.state.retransmit.sent_through(me);
        let streams = if is_learner { self.streams.live_mut() } else { self.streams.listed_mut() };
        for (row, stream) in streams.iter_mut().enumerate() {
            let needs_room = is_learner || is_behind || (is_changing && !stream.is_complete());
            let by_majority = || if needs_room { ALL_FRAMES } else { acks.held_by_majority(row, reachable, me) };
            let if_short =
                || if is_learner { ALL_FRAMES } else { acks.held_by_all(row, unsuspected).min(by_majority()) };
            let if_exhausted = || if has_timeout { by_majority() } else { FrameNo::default() };
            let everywhere = acks.everywhere(row);
            let always = if sent_twice == Some(row) { everywhere.min(retransmitted) } else { everywhere };
            stream.discard(always, if_short, if_exhausted);
        }
    }
}
