//! Detects a lost instance, and ensures that only an operator can restart the numbering.
//!
//! **Why.** Order numbers restart from 1 in a new instance. So a server whose state directory names an instance joins
//! only that instance, and takes no part in any genesis. Once more than f places are known to be filled by processes
//! without state, the members can never form a majority again. The instance is then lost: every server reports this,
//! and an operator decides.
//! **Refinement**: a server remembers an instance only once a majority has entered one of its epochs. Nothing can have
//! been ordered before that, so a server that loses its peers earlier starts over by itself.
//! **Limits**: a process counts as fresh for [`FRESH_TTL`] after it said so. **Not here**: the file (`server::memory`).
use crate::protocol::replica::Replica;
use crate::protocol::replica::events::{Event, SnapshotReason};
use crate::protocol::replica::io::{Now, Outbox, Sender};
use crate::types::{Incarnation, Instance, LocalTime, SERVERS_MAX, ServerId, Span};

/// How long a process counts as having no state after it last said so.
const FRESH_TTL: Span = Span::secs(1);
/// Another process proves a member dead only if it is heard after this much of the member's silence. Before that it may
/// be a second process, or a predecessor.
const ALIVE: Span = Span::millis(500);

/// Longer than a datagram is under way, beyond the round trip.
const TOGETHER: Span = Span::millis(200);

/// What this process knows about which servers still have their state.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Memory {
    /// The instance this server belongs to, once that is certain. It comes from an earlier incarnation's file or from
    /// this run.
    remembered: Instance,
    /// By place: a process that the configuration does not name, and when it was last heard.
    fresh: [Option<(Incarnation, LocalTime)>; SERVERS_MAX],
    /// By place: when that process was first heard.
    appeared: [(Incarnation, LocalTime); SERVERS_MAX],
    /// By place: an instance that a process without a configuration belongs to; for the log.
    theirs: [Instance; SERVERS_MAX],
    /// A running instance that differs from the remembered one.
    other: Option<Instance>,
    lost: bool,
}

impl Memory {
    pub(crate) fn new(remembered: Instance) -> Self {
        Self { remembered, ..Self::default() }
    }

    /// This process leaves a configuration. What its members said before they became members must not count again.
    pub(crate) fn forget_members(&mut self, members: &[Incarnation]) {
        for (fresh, member) in self.fresh.iter_mut().zip(members) {
            fresh.take_if(|(inc, _)| inc == member);
        }
    }

    /// A configuration has given `place` to a new process. Whoever asked for it before proves nothing about that one.
    pub(crate) fn fill(&mut self, place: usize) {
        self.fresh[place] = None;
    }

    /// Whether a process has asked for `place` since that was last filled.
    pub(crate) fn was_asked_for(&self, place: usize) -> bool {
        self.fresh[place].is_some()
    }

    /// Notes that a configuration was entered, so the instance is not lost.
    pub(crate) fn goes_on(&mut self) {
        self.lost = false;
    }
}

impl<W: Copy> Replica<W> {
    /// The instance this server belongs to, and leaves only on an operator's command; none until that is certain.
    #[must_use]
    pub fn remembered(&self) -> Instance {
        self.instance_loss.remembered
    }

    /// Whether this server's instance is lost, or another instance is running. The server then stops ordering, and an
    /// operator decides.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.instance_loss.lost || self.instance_loss.other.is_some()
    }

    /// Records a message from a process that has no place in the configuration.
    pub(crate) fn note_stateless(&mut self, now: Now, from: Sender, out: &mut impl Outbox<W>) {
        let place = from.server.index();
        self.instance_loss.fresh[place] = Some((from.incarnation, now.local));
        if self.instance_loss.appeared[place].0 != from.incarnation {
            self.instance_loss.appeared[place] = (from.incarnation, now.local);
        }
        let news = from.instance != Instance::NONE && from.instance != self.instance_loss.theirs[place];
        if news && self.state.configuration.is_none() {
            self.instance_loss.theirs[place] = from.instance;
            if from.instance != self.instance_loss.remembered {
                out.event(Event::PeerRemembers { server: from.server, instance: from.instance });
            }
        }
    }

    /// Whether this process may join the instance that a member has reported.
    pub(crate) fn may_join(&mut self, instance: Instance, out: &mut impl Outbox<W>) -> bool {
        let remembered = self.instance_loss.remembered;
        if remembered == Instance::NONE || remembered == instance {
            self.instance_loss.other = None;
            return true;
        }
        if self.instance_loss.other.replace(instance) != Some(instance) {
            out.event(Event::OtherInstance { remembered, living: instance });
        }
        false
    }

    /// Whether a process without a place is a duplicate: the member at that place was heard after the process appeared.
    pub(crate) fn is_second(&self, from: Sender) -> bool {
        let (inc, since) = self.instance_loss.appeared[from.server.index()];
        inc == from.incarnation && self.state.peers[from.server.index()].heard > Some(since)
    }

    /// How many places are known to be without their memory at the same time.
    fn forgetful(&self, now: Now) -> usize {
        let named =
            |place: usize| self.state.configuration.as_ref().and_then(|held| held.incarnations().get(place).copied());
        let peers = || self.others().map(ServerId::index);
        let is_vacant = |place: &usize| named(*place) == Some(Incarnation::default());
        let last_fresh = |place: usize| {
            let (inc, at) = self.instance_loss.fresh[place].filter(|_| !is_vacant(&place))?;
            let heard = self.state.peers[place].heard.filter(|_| named(place).is_some());
            let is_dead = heard.is_none_or(|heard| at.since(heard) >= ALIVE);
            (Some(inc) != named(place) && now.local.since(at) < FRESH_TTL && is_dead).then_some(at)
        };
        // One may have become a member before the next one died, so each must still be fresh after the last appeared.
        let fresh = peers().filter(|place| last_fresh(*place).is_some());
        let appeared = fresh.map(|place| self.instance_loss.appeared[place].1).max().unwrap_or_default();
        let is_later = |at: &LocalTime| at.since(appeared.plus(self.max_round_trip(now.local))) >= TOGETHER;
        let together = peers().filter_map(last_fresh).filter(is_later).count();
        together + peers().filter(is_vacant).count() + usize::from(!self.has_place())
    }

    /// Runs every round, and detects when the instance becomes certain or is lost.
    pub(crate) fn poll_instance_loss(&mut self, now: Now, out: &mut impl Outbox<W>) {
        if self.is_member() {
            let entered = self.state.acks.as_ref().map_or(0, |acks| acks.entered()) | (1 << self.settings.me.index());
            if entered.count_ones() as usize >= self.majority() {
                self.instance_loss.remembered = self.instance();
            }
        }
        let knows = self.state.configuration.is_some() || self.instance_loss.remembered != Instance::NONE;
        if self.instance_loss.lost || !knows || self.forgetful(now) <= self.settings.servers / 2 {
            return;
        }
        // A member that knows more may know a successor that was admitted.
        let hears_later =
            self.state.peers.iter().filter_map(|peer| peer.heard_later).any(|at| now.local.since(at) < FRESH_TTL);
        let is_outdated = hears_later || (self.state.configuration.is_none() && self.instance_being_joined().is_some());
        if is_outdated {
            return;
        }
        if self.is_member() && self.instance_loss.remembered == Instance::NONE && self.ledger.delivered() == 0 {
            // No server has ordered anything in this instance.
            self.reset(SnapshotReason::Unused, out);
            return;
        }
        self.instance_loss.lost = true;
        out.event(Event::Lost { instance: self.instance() });
    }

    /// Whether `server` is left out of genesis.
    pub(crate) fn left_out(&self, server: ServerId) -> bool {
        self.settings.terms.vacant & (1 << server.index()) != 0
    }
}
