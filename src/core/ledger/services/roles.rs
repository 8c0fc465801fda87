//! R-ROLES: which participants are services, and which only listen. A role is given once, and for good.

use alloc::vec::Vec;
use core::ops::Range;

use ordain_types::{Cause, NodeId, Participants};
use ordain_wire::command::REGISTERED_MAX;
use ordain_wire::data::voting::Message;

/// The most services. Each needs a registration, so no more could run at once.
pub const SERVICES_MAX: usize = REGISTERED_MAX;
/// The most ranges of observers. Ranges that overlap or touch count as one.
pub const OBSERVER_RANGES_MAX: usize = REGISTERED_MAX;

const FILTER_WORDS: usize = 64;

/// What a participant does with the calls that name it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Its replicas vote on each.
    Service,
    /// It only listens, so no call waits for it.
    Observer,
}

#[derive(Debug)]
pub(super) struct Roles {
    /// Each service with the index of its slot, by id.
    services: Vec<(NodeId, usize)>,
    /// Inclusive ranges in rising order, with gaps between them. A service within one is no observer.
    observers: Vec<(NodeId, NodeId)>,
    /// A bit for the low bits of each service's id. It spares most other transactions a search.
    filter: [u64; FILTER_WORDS],
}

impl Default for Roles {
    fn default() -> Self {
        Self { services: Vec::new(), observers: Vec::new(), filter: [0; FILTER_WORDS] }
    }
}

/// An id's word in the filter, and its bit there.
#[inline(always)]
const fn filter_bit(id: NodeId) -> (usize, u64) {
    ((id.get() / u64::BITS) as usize % FILTER_WORDS, 1 << (id.get() % u64::BITS))
}

impl Roles {
    pub(super) const BYTES: usize =
        SERVICES_MAX * size_of::<(NodeId, usize)>() + OBSERVER_RANGES_MAX * size_of::<(NodeId, NodeId)>();

    pub(super) fn reserve(&mut self) {
        self.services.reserve_exact(SERVICES_MAX - self.services.len());
        self.observers.reserve_exact(OBSERVER_RANGES_MAX - self.observers.len());
    }

    pub(super) fn clear(&mut self) {
        self.services.clear();
        self.observers.clear();
        self.filter = [0; FILTER_WORDS];
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.services.is_empty() && self.observers.is_empty()
    }

    /// How many services there are.
    pub(super) const fn services(&self) -> usize {
        self.services.len()
    }

    pub(super) fn observers(&self) -> &[(NodeId, NodeId)] {
        &self.observers
    }

    /// False if none of these participants is a service.
    #[inline(always)]
    pub(super) fn may_include_service(&self, participants: Participants<'_>) -> bool {
        !self.services.is_empty() && participants.iter().map(filter_bit).any(|(word, bit)| self.filter[word] & bit != 0)
    }

    /// The index of a service's slot.
    pub(super) fn index_of(&self, id: NodeId) -> Option<usize> {
        let found = self.services.binary_search_by_key(&id, |(service, _)| *service).ok()?;
        Some(self.services[found].1)
    }

    pub(super) fn of(&self, id: NodeId) -> Option<Role> {
        if self.index_of(id).is_some() {
            return Some(Role::Service);
        }
        let (first, _) = self.observers.get(self.observers.partition_point(|(_, last)| *last < id))?;
        (*first <= id).then_some(Role::Observer)
    }

    /// If a transaction names a service, the seat of its first participant without a role.
    pub(super) fn first_without_role(&self, participants: Participants<'_>) -> Option<u8> {
        if !participants.iter().any(|id| self.index_of(id).is_some()) {
            return None;
        }
        participants.iter().zip(0..u8::MAX).find_map(|(id, seat)| self.of(id).is_none().then_some(seat))
    }

    /// Why the roles that a message asks for cannot be given.
    pub(super) fn objection(&self, service: NodeId, message: &Message<'_>) -> Option<Cause> {
        match *message {
            Message::Hello { .. } => match self.of(service) {
                Some(Role::Observer) => Some(Cause::OtherRole),
                None if self.services.len() == SERVICES_MAX => Some(Cause::RolesFull),
                Some(Role::Service) | None => None,
            },
            Message::Observers(first, last) if first == last && self.index_of(first).is_some() => {
                Some(Cause::OtherRole)
            }
            Message::Observers(first, last) => {
                let is_full = self.observers.len() == OBSERVER_RANGES_MAX && self.touched_by(first, last).is_empty();
                is_full.then_some(Cause::RolesFull)
            }
            _ => None,
        }
    }

    /// Makes a participant a service, and returns the index of its slot.
    pub(super) fn add_service(&mut self, id: NodeId) -> usize {
        let index = self.services.len();
        assert!(index < SERVICES_MAX, "participant {id} would be one service too many");
        let place = self.services.partition_point(|(service, _)| *service < id);
        self.services.insert(place, (id, index));
        let (word, bit) = filter_bit(id);
        self.filter[word] |= bit;
        index
    }

    /// Adds a range of observers, and joins it with those that it touches.
    pub(super) fn add_observers(&mut self, mut first: NodeId, mut last: NodeId) {
        let touched = self.touched_by(first, last);
        for (other_first, other_last) in self.observers.drain(touched.clone()) {
            first = first.min(other_first);
            last = last.max(other_last);
        }
        assert!(self.observers.len() < OBSERVER_RANGES_MAX, "{first}..{last} would be one range too many");
        self.observers.insert(touched.start, (first, last));
    }

    /// The ranges of observers that overlap or adjoin this one.
    fn touched_by(&self, first: NodeId, last: NodeId) -> Range<usize> {
        let start = self.observers.partition_point(|(_, end)| end.get().saturating_add(1) < first.get());
        let end = self.observers.partition_point(|(begin, _)| begin.get() <= last.get().saturating_add(1));
        start..end
    }
}
