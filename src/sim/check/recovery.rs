//! Checks I13: a journal yields every vote that has left its server.

use ordain_protocol::epoch_change::Ballots;
use ordain_protocol::replica::Replica;
use ordain_server::order::Waiter;
use ordain_types::{Epoch, SERVERS_MAX};

use super::{Broken, Checks};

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
    /// A server's journal was set back or damaged, so it owes nothing.
    pub(crate) fn forgive(&mut self, server: usize) {
        self.voted[server] = Voted::default();
    }

    /// A process has started. If its server `holds_vote`, it must have recovered all of it. Otherwise it may be epochs
    /// behind, but in an epoch in which it is an heir it must know all votes.
    pub(crate) fn recovered(&self, server: usize, replica: &Replica<Waiter>, holds_vote: bool) -> Result<(), Broken> {
        let id = server + 1;
        let mut voted = self.voted[server];
        hold!(replica.configuration().is_some() || !holds_vote, "I13", "server {id} recovers nothing, after {voted:?}");
        let Some(installed) = replica.configuration().filter(|_| holds_vote || replica.is_heir()) else {
            return Ok(());
        };
        let epoch = installed.epoch;
        if !holds_vote {
            voted.acked = if voted.acked.0 == epoch { voted.acked } else { Default::default() };
            [voted.reported, voted.accepted] =
                [voted.reported, voted.accepted].map(|it| if it.0 == epoch { it } else { (epoch, 0) });
        }
        let Ballots { fence, accepted, .. } = replica.ballots();
        let has_ballots = (epoch, fence) >= voted.reported.max(voted.accepted) && (epoch, accepted) >= voted.accepted;
        hold!(has_ballots, "I13", "server {id} recovers ballots {fence}, {accepted} of epoch {epoch}, after {voted:?}");
        let lens: Vec<u64> = replica.streams().iter().map(|stream| stream.len().get()).collect();
        let has_frames = || lens.iter().zip(voted.acked.1).all(|(len, acked)| *len >= acked);
        let has_acks = epoch > voted.acked.0 || (epoch == voted.acked.0 && has_frames());
        hold!(has_acks, "I13", "server {id} recovers frames {lens:?} of epoch {epoch}, after {voted:?}");
        Ok(())
    }
}
