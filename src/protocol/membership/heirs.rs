//! Heirs (R-HEIR, R-ONE-MORE): a process that has read its predecessor's journal votes in that one's name.
//!
//! **Why that is safe.** Votes leave only once they are in the journal. So to the others, an heir is its predecessor
//! after a pause in which some packets were lost. It takes part in epoch changes, and nothing else: the predecessor may
//! have sent frames and promises that the journal lacks, so its stream must not go on (S91).
//! **Why one more.** Nobody can tell that a journal was set back, as by a backup. Two majorities of which one has f + 2
//! servers have two in common, and one of those remembers (S93).
//! **Limits**: [`PREDECESSORS_MAX`] restarts without becoming a member. To forget one of those only costs its vote.

use ordain_types::{Incarnation, LocalTime, SERVERS_MAX, ServerId, ServerSet, Span, Timestamp};
use ordain_wire::{Few, StateFlags};

use crate::configuration::Configuration;
use crate::interface::io::Sender;
use crate::quorum::Quorum;

const PREDECESSORS_MAX: usize = 250;

/// Whether `voters`, of which `heirs` speak from a journal, may choose or decide a value without waiting for another.
#[inline]
pub(crate) fn suffice(quorum: Quorum, voters: ServerSet, heirs: ServerSet) -> bool {
    quorum.is_majority(voters - heirs) || voters.len() > quorum.majority() || voters == quorum.all()
}

/// In whose name this process may vote, and which peers are heirs.
#[derive(Debug, Default)]
pub(crate) struct Heirs {
    /// The earlier incarnations that have written this process's journal, the oldest first.
    predecessors: Few<Incarnation, PREDECESSORS_MAX>,
    /// The installed configuration names one of them.
    is_heir: bool,
    /// By server: the heir whose settings were accepted, and when it was last heard.
    peers: [Option<(Incarnation, LocalTime)>; SERVERS_MAX],
    /// By server: the newest header of this process that an heir has echoed, and when that last rose.
    echoes: [Option<(Timestamp, LocalTime)>; SERVERS_MAX],
}

impl Heirs {
    #[inline]
    pub(crate) fn is_heir(&self) -> bool {
        self.is_heir
    }

    pub(crate) fn predecessors(&self) -> &[Incarnation] {
        self.predecessors.as_slice()
    }

    /// Adds a writer of the journal. If there are too many, the oldest goes for which `is_named` is false.
    pub(crate) fn inherit(&mut self, incarnation: Incarnation, is_named: impl Fn(Incarnation) -> bool) {
        if self.predecessors.push(incarnation).is_err() {
            let all = self.predecessors.as_mut_slice();
            let oldest = all.iter().position(|old| !is_named(*old)).unwrap_or(0);
            all[oldest] = incarnation;
            all[oldest..].rotate_left(1);
        }
    }

    /// Forgets the incarnations before the one that is named: they had ended by then, so no later epoch names them.
    pub(crate) fn on_install(&mut self, quorum: Quorum, installed: &Configuration, own: Incarnation) {
        let named = installed.incarnation(quorum.me());
        let at = self.predecessors().iter().chain([&own]).position(|it| Some(*it) == named);
        self.is_heir = at.is_some() && named != Some(own);
        if let Some(at @ 1..) = at {
            self.predecessors = Few::from_slice(&self.predecessors()[at..]).unwrap_or_default();
        }
        for (peer, named) in self.peers.iter_mut().zip(installed.incarnations()) {
            peer.take_if(|(heir, _)| heir == named);
        }
    }

    /// Handles a JOIN whose settings are acceptable. Returns true if it is of a new heir.
    pub(crate) fn on_join(&mut self, now: LocalTime, from: Sender) -> bool {
        let was_known = self.contains(from);
        self.peers[from.server.index()] = from.flags().has(StateFlags::HEIR).then_some((from.incarnation, now));
        !was_known && self.contains(from)
    }

    /// Handles a header of a process that the configuration does not name, and its `echo` of this one's headers.
    pub(crate) fn on_header(&mut self, now: LocalTime, from: Sender, echo: Timestamp) {
        if self.contains(from) {
            self.on_join(now, from);
            let newest = &mut self.echoes[from.server.index()];
            if echo > newest.unwrap_or_default().0 {
                *newest = Some((echo, now));
            }
        }
    }

    /// When an heir of `server` last showed that it hears this member.
    pub(crate) fn echoed_at(&self, server: ServerId) -> Option<LocalTime> {
        self.echoes[server.index()].map(|(_, at)| at)
    }

    /// Whether the sender is a known heir.
    pub(crate) fn contains(&self, from: Sender) -> bool {
        from.flags().has(StateFlags::HEIR)
            && self.peers[from.server.index()].is_some_and(|(heir, _)| heir == from.incarnation)
    }

    /// The peers of which an heir was heard `within` this time.
    pub(crate) fn heard(&self, now: LocalTime, within: Span) -> ServerSet {
        let is_recent = |(_, at): (Incarnation, LocalTime)| now.since(at) <= within;
        ServerSet::all(SERVERS_MAX).filter(|server| self.peers[server.index()].is_some_and(is_recent))
    }
}
