//! Serves BACKLOG ([`crate::wire::data::backlog`]): shows and changes the registrations of participants.
//!
//! **Why after the readers.** A BACKLOG waits in the readers' queue, which limits each principal, and which is served
//! only while the ledger is up to date. But readers only borrow the ledger, and a change needs the replica.
//! **Invariants**: a principal learns nothing of a participant that it may not read, and changes nothing of it.
//! **Not here**: what a change does (`protocol`).
use super::{Now, Order, Waiter, wide};
use crate::server::messages::{QuerySlot, Trust};
use crate::types::{Instance, Refusal, RequestNo};
use crate::wire::client::Refused;
use crate::wire::command::Declined;
use crate::wire::data::backlog::{Action, Backlog, BacklogsHead};

/// How long a client should avoid a server that cannot answer.
const RETRY_AFTER_US: u32 = 50_000;

/// A BACKLOG that was taken from the queue of an ingress.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pending {
    waiter: Waiter,
    instance: Instance,
    message: Backlog,
}

impl Pending {
    pub(super) fn new(ingress: usize, slot: &QuerySlot, message: Backlog) -> Self {
        let waiter = Waiter { ingress: u8::try_from(ingress).unwrap_or(u8::MAX), reply: slot.reply };
        Self { waiter, instance: slot.instance, message }
    }
}

impl Order {
    /// Answers the BACKLOGs that the readers have taken in this turn. Returns whether there were any: an entry may have
    /// been appended, which only the next turn sends.
    pub(super) fn serve_backlogs(&mut self, now: Now) -> bool {
        let mut has_served = false;
        while let Some(pending) = self.readers.next_backlog() {
            has_served = true;
            match self.why_not_backlog(now, &pending) {
                Some(reason) => self.refuse_backlog(pending.waiter, reason),
                None => self.answer_backlog(now, &pending),
            }
        }
        has_served
    }

    /// A client takes a state that it likes for the outcome of its change, so a server that may lag shows none.
    fn why_not_backlog(&self, now: Now, pending: &Pending) -> Option<Refusal> {
        let replica = &self.replica;
        if !self.may_number() || replica.is_catching_up() || replica.steps_aside() {
            return Some(Refusal::NotMember);
        }
        if !replica.has_quorum(now) {
            return Some(Refusal::NoQuorum);
        }
        // Without its instance, a change could be replayed in the next one.
        let is_change = matches!(pending.message.action, Action::Change(_));
        (is_change && pending.instance != replica.instance()).then_some(Refusal::WrongInstance)
    }

    fn refuse_backlog(&mut self, waiter: Waiter, reason: Refusal) {
        let is_final = reason == Refusal::WrongInstance;
        let retry_after_us = if is_final { 0 } else { RETRY_AFTER_US };
        let refused = Refused { request: RequestNo::default(), retry_after_us, reason, is_final, detail: 0 };
        self.out.reply(waiter, self.replica.instance(), 0, |body| {
            let fits = refused.put(body);
            debug_assert!(fits.is_ok(), "a REFUSED fits every slot");
        });
    }

    #[inline(never)]
    fn answer_backlog(&mut self, now: Now, pending: &Pending) {
        let Self { replica, readers, out, .. } = self;
        let Pending { waiter, message: Backlog { id, participant, action }, .. } = *pending;
        let may_read = |participant| readers.may_read(waiter.reply.principal, participant);
        let declined = match action {
            Action::List => None,
            _ if !may_read(participant) => Some(Declined::Forbidden),
            Action::Show => None,
            Action::Change(_) if waiter.reply.trust != Trust::Proved => Some(Declined::Forbidden),
            Action::Change(change) => replica.change_backlog(now, participant, change).err(),
        };
        let ledger = replica.ledger();
        let limits = replica.data_limits_or_offer();
        let (default_quota, free_quota) =
            (wide(limits.default_quota()), wide(limits.backlog).saturating_sub(ledger.quotas()));
        let head = BacklogsHead { id, declined, seen: ledger.delivered(), default_quota, free_quota };
        out.reply(waiter, replica.instance(), 0, |body| {
            let fits = if action == Action::List {
                head.put(body, ledger.backlogs().filter(|state| state.id >= participant && may_read(state.id)))
            } else {
                head.put(body, ledger.backlog(participant).filter(|_| declined != Some(Declined::Forbidden)))
            };
            debug_assert!(fits.is_ok(), "the head of a BACKLOGS fits every slot");
        });
    }
}
