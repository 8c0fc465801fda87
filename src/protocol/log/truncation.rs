//! R-DISCARD, log truncation: a frame is discarded once it is delivered here and every server holds it.
//!
//! Only a writer waits for its peers. When its memory is short, all unsuspected servers are enough; when it is
//! exhausted, a majority is. No fewer will do: a server that lacks the frame needs a snapshot, and the order would wait
//! for that if it were one of the last f + 1. At any other server, delivered frames give way to new ones (R-ROOM).
use ordain_types::FrameNo;

use crate::interface::settings::Redundancy;
use crate::replica::Replica;

impl<W: Copy> Replica<W> {
    pub(crate) fn truncate_log(&mut self) {
        let Some(acks) = self.state.acks.as_ref() else { return };
        let me = self.quorum.me();
        let own = self.streams.own_row();
        let detector = &self.state.failure_detector;
        // Without a failure timeout, all wait for a server that lags.
        let has_timeout = self.bound().is_some();
        for (row, stream) in self.streams.listed_mut().iter_mut().enumerate() {
            let mut everywhere = acks.everywhere(row);
            if Some(row) != own {
                let delivered = FrameNo::new(stream.head_frame().get() - 1);
                stream.store.drop_through(everywhere.min(delivered));
                continue;
            }
            if self.settings.redundancy == Redundancy::Always {
                // Every frame is sent twice, so it stays until its retransmission has left.
                everywhere = everywhere.min(self.state.retransmit.sent_through(me));
            }
            let by_majority = || acks.held_by_majority(row, self.quorum.all() - detector.silent(), me);
            let unsuspected = self.quorum.all() - detector.suspects() - self.state.left;
            let if_short = || acks.held_by_all(row, unsuspected).min(by_majority());
            let if_exhausted = || if has_timeout { by_majority() } else { FrameNo::default() };
            stream.discard(everywhere, if_short, if_exhausted);
        }
    }
}
