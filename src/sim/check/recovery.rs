//! Checks I13: a journal yields every vote that has left its server.

use super::{Broken, Checks};
use crate::protocol::replica::Replica;
use crate::types::{Epoch, SERVERS_MAX};

/// The votes that have left the processes of one server since it last lost its state.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Voted {
    /// The epoch of its last acknowledgement, and the lengths by row.
    pub(super) acked: (Epoch, [u64; SERVERS_MAX]),
    /// The epoch and ballot of its last REPORT, and of its last ACCEPT or ACCEPTED.
    pub(super) reported: (Epoch, u32),
    pub(super) accepted: (Epoch, u32),
}

impl Checks {
    /// A process has started. If its server `holds_vote`, it must have recovered all of it.
    pub(crate) fn recovered(&mut self, server: usize, replica: &Replica<u32>, holds_vote: bool) -> Result<(), Broken> {
        if !holds_vote {
            self.voted[server] = Voted::default();
            return Ok(());
        }
        let (id, voted) = (server + 1, self.voted[server]);
        let Some(epoch) = replica.configuration().map(|installed| installed.epoch) else {
            return Err(Broken { rule: "I13", what: format!("server {id} recovers nothing, after {voted:?}") });
        };
        let (fence, accepted) = replica.ballots();
        let has_ballots = (epoch, fence) >= voted.reported.max(voted.accepted) && (epoch, accepted) >= voted.accepted;
        hold!(has_ballots, "I13", "server {id} recovers ballots {fence}, {accepted} of epoch {epoch}, after {voted:?}");
        let lens: Vec<u64> = replica.streams().iter().map(|stream| stream.len().get()).collect();
        let has_frames = || lens.iter().zip(voted.acked.1).all(|(len, acked)| *len >= acked);
        let has_acks = epoch > voted.acked.0 || (epoch == voted.acked.0 && has_frames());
        hold!(has_acks, "I13", "server {id} recovers frames {lens:?} of epoch {epoch}, after {voted:?}");
        Ok(())
    }
}
