//! The ledger decides each call to a service from the votes of its replicas, and tells the services the outcome.
//!
//! **Invariant** (R-DERIVED): this state is a function of the numbered transactions alone, which are the messages of
//! the vote sequences and the ledger's own decisions. So a replay of an archive arrives at the same state, wherever it
//! is cut. Nothing here may depend on limits, backlogs or time, except when `delivery` appends a decision.
//! **Untrusted input**: no message may cause a panic, or change a call that does not name its sender.
//! **Limits**: [`SERVICES_MAX`] services. Their buffers are allocated with their role (R-MEMORY), and never grow.
//! **Numbers.** A *position* counts a service's calls. An *index* identifies a service's slot, and a *seat* is a
//! participant's place in a call's list.
//!
//! | file | holds |
//! |---|---|
//! | `mod` | what each message does |
//! | `roles` | who is a service, and who only listens |
//! | `slot`, `slot_set` | the state of one service, and which of its votes count; sets of services |
//! | `judging`, `settling` | what becomes of a service's next call; how that is carried out |
//! | `telling` | the contents of a decision |
//! | `image` | all of this in a snapshot |
//! | `delivery` | the ledger's part: which transactions it refuses, and when it appends decisions |

mod delivery;
mod image;
mod judging;
mod roles;
mod settling;
mod slot;
mod slot_set;
mod telling;
#[cfg(test)]
mod tests;

use alloc::vec::Vec;

use ordain_types::{LONG_DATA_MAX, Mutation, NodeId, OrderNo};
use ordain_wire::data::voting::Message;

pub use self::delivery::DECISIONS_MAX;
use self::roles::Roles;
pub use self::roles::{OBSERVER_RANGES_MAX, Role, SERVICES_MAX};
use self::slot::{Bounds, Slot};
use self::slot_set::SlotSet;

/// The roles, and the state of every service.
#[derive(Debug, Default)]
pub(crate) struct Services {
    roles: Roles,
    /// In the order in which the services got their role. Those beyond their number are unused.
    slots: Vec<Slot>,
    /// The services that are owed a decision.
    with_news: SlotSet,
    /// Space for the decision that is being appended.
    decision: Vec<u8>,
    /// The state when the current snapshot began, or the part of a snapshot that has been loaded.
    image: Vec<u8>,
    pub(crate) mutation: Mutation,
}

/// A numbered transaction of a vote sequence.
#[derive(Clone, Copy, Debug)]
struct Numbered<'a> {
    /// The participant whose vote sequence it names.
    service: NodeId,
    message: Message<'a>,
    /// The bytes of `message`.
    data: &'a [u8],
    bounds: Bounds,
}

impl Services {
    /// The bytes that the first role allocates, and that each service adds.
    const TABLE_BYTES: usize = Roles::BYTES + LONG_DATA_MAX + image::bytes_max(0);
    const SERVICE_BYTES: usize = Slot::BYTES + image::SLOT_BYTES_MAX;

    /// The bytes that [`Self::reserve`] allocates.
    pub(crate) fn growth_for(&self, services: usize) -> usize {
        let tables = if self.decision.capacity() == 0 { Self::TABLE_BYTES } else { 0 };
        tables + services.min(SERVICES_MAX).saturating_sub(self.slots.len()) * Self::SERVICE_BYTES
    }

    /// Allocates for the roles, and for so many services.
    fn reserve(&mut self, services: usize) {
        self.roles.reserve();
        self.decision.reserve_exact(LONG_DATA_MAX - self.decision.len());
        self.image.reserve_exact(image::bytes_max(services).saturating_sub(self.image.len()));
        let missing = services.saturating_sub(self.slots.len());
        self.slots.reserve_exact(missing);
        self.slots.extend(core::iter::repeat_with(Slot::new).take(missing));
    }

    /// Forgets all roles, and keeps the memory.
    pub(crate) fn clear(&mut self) {
        self.roles.clear();
        self.with_news = SlotSet::default();
    }

    /// Applies a message, and decides all that can then be decided. Returns whether it is a vote that counts.
    fn apply(&mut self, numbered: Numbered<'_>) -> bool {
        let Numbered { service, message, data, bounds } = numbered;
        let mut has_roles_changed = false;
        if self.roles.objection(service, &message).is_none() {
            has_roles_changed = self.give_role(service, &message);
        }
        let mut is_counted_vote = false;
        let mut has_skipped = false;
        let mut woken = SlotSet::default();
        if let Some(index) = self.sender_of(service, &message) {
            let slot = &mut self.slots[index];
            match message {
                Message::Hello { replica, .. } => slot.on_hello(replica),
                Message::Vote(vote) => is_counted_vote = slot.on_vote(vote, bounds, self.mutation),
                Message::Skip { decided, through, order } => {
                    has_skipped = slot.on_skip(decided, through, order, bounds)
                }
                Message::Veto { .. } => slot.on_veto(data, bounds),
                Message::Overruled { replica, by } => slot.on_overruled(replica, by),
                Message::Decision(_) => slot.on_told(),
                Message::Rival(_) | Message::Doubt { .. } | Message::Observers(..) => {}
                Message::Compare(_) | Message::Hashes(_) => {}
            }
            // Every message is answered with a decision, even a void one.
            self.with_news.set(index, !matches!(message, Message::Decision(_)));
            woken.insert(index);
        }
        if has_roles_changed || has_skipped {
            // The voters of any call may have changed.
            woken = SlotSet::first(self.roles.services());
        }
        self.decide(woken);
        is_counted_vote
    }

    /// The service from which a message comes, or to which a decision goes.
    fn sender_of(&self, service: NodeId, message: &Message<'_>) -> Option<usize> {
        // A declaration of observers only borrows a vote sequence.
        if matches!(message, Message::Observers(..)) { None } else { self.roles.index_of(service) }
    }

    /// Gives the roles that a message asks for, to which there is no objection. Returns whether it has given any.
    fn give_role(&mut self, service: NodeId, message: &Message<'_>) -> bool {
        match *message {
            Message::Hello { .. } if self.roles.index_of(service).is_none() => {
                self.reserve(self.roles.services() + 1);
                let index = self.roles.add_service(service);
                self.slots[index].reset(service);
                true
            }
            Message::Observers(first, last) => {
                self.reserve(0);
                self.roles.add_observers(first, last);
                true
            }
            _ => false,
        }
    }

    /// The slots that are in use.
    fn used_slots(&self) -> &[Slot] {
        &self.slots[..self.roles.services()]
    }
}

/// Whether a call with this order number lies after `passed`, and before the message that speaks of it.
fn is_between(order: OrderNo, passed: OrderNo, bounds: Bounds) -> bool {
    passed < order && order < bounds.order
}
