//! R-WITNESS: a server that has seen a member acknowledge more than its heir's journal holds never counts that heir.
//!
//! **Why it cannot err.** An acknowledgement leaves only once recovery would reach it (R-SYNC).
//! **Why the heir states an old position.** As a learner it soon fetches all that the witness has seen. It would still
//! lack what only an absent server has seen, so what counts is where the journal was when the member ended.
//! **Why the heir is told.** It then discards the journal, so the evidence outlives the witness.

use ordain_types::{Incarnation, SERVERS_MAX, ServerId};
use ordain_wire::peer::Recovered;
use ordain_wire::{Features, Few};

use crate::configuration::Configuration;
use crate::interface::io::Sender;
use crate::replication::acks::Acks;

#[derive(Debug, Default)]
pub(crate) struct Witness {
    /// By server: its last acknowledgement before the installed epoch.
    earlier: [Option<Recovered>; SERVERS_MAX],
    /// By server: the last heir that has sent RECOVERED, and what it has stated.
    stated: [Option<(Incarnation, Recovered)>; SERVERS_MAX],
}

/// The installed configuration, and the acknowledgements in it.
pub(crate) type Installed<'a> = (&'a Configuration, &'a Acks);

impl Witness {
    /// Keeps the acknowledgements of an epoch that ends.
    pub(crate) fn on_leave(&mut self, installed: Installed<'_>) {
        for server in installed.1.voters() {
            self.earlier[server.index()] = self.seen(server, installed);
        }
    }

    /// The last acknowledgement of the member that is named for `server`.
    fn seen(&self, server: ServerId, (configuration, acks): Installed<'_>) -> Option<Recovered> {
        let member = configuration.incarnation(server)?;
        if acks.voters().contains(server) {
            let lens = Few::from_slice(acks.of(server)).unwrap_or_default();
            return Some(Recovered::from_parts(member, configuration.epoch, 0, lens));
        }
        self.earlier[server.index()].filter(|earlier| earlier.member == member)
    }

    /// A position to which other heirs have added does not replace the one that the first of them stated.
    pub(crate) fn on_recovered(&mut self, from: Sender, recovered: &Recovered) {
        let stated = &mut self.stated[from.server.index()];
        let first = stated.filter(|(_, first)| first.member == recovered.member && recovered.later_writers > 0);
        *stated = Some((from.incarnation, first.map_or(*recovered, |(_, first)| first)));
    }

    /// Whether an heir has yet to show that its journal holds all that was seen here. An older build cannot show it.
    pub(crate) fn doubts(&self, heir: Sender, installed: Installed<'_>) -> bool {
        let Some(seen) = self.seen(heir.server, installed) else { return false };
        match &self.stated[heir.server.index()] {
            Some((by, stated)) if *by == heir.incarnation => {
                let mut lens = stated.lens.as_slice().iter().zip(seen.lens.as_slice());
                stated.epoch < seen.epoch || (stated.epoch == seen.epoch && lens.any(|(held, acked)| held < acked))
            }
            _ => heir.supports(Features::WITNESS),
        }
    }
}
