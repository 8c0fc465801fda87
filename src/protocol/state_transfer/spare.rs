//! R-SPARE: the ledger that a snapshot is loaded into, and its memory.
//!
//! **How.** A stateless process lends its own empty ledger, so it needs no more memory. Any other must keep its ledger
//! until the snapshot is whole. It asks its host for a second one, and gives back whichever is left over.
//! **Why the host builds it.** Clearing and freeing hundreds of megabytes would keep this server from voting.
//! **Limits**: one spare, which is kept for [`KEPT_FOR`] after a transfer, since a failed one is soon repeated.
use alloc::boxed::Box;

use ordain_types::{LocalTime, Span};

use crate::interface::io::Outbox;
use crate::interface::ledger_plan::LedgerPlan;
use crate::ledger::{DataLimits, Ledger};
use crate::mutations::RemovedRule;

const KEPT_FOR: Span = Span::secs(1);

#[derive(Debug)]
pub(crate) struct Spare {
    plan: LedgerPlan,
    /// When a transfer last needed the spare; `None` unless it is held, or being built.
    needed_at: Option<LocalTime>,
    held: Option<Box<Ledger>>,
    is_dirty: bool,
    /// A placeholder, or the server's own ledger while that `is_lent`. So nothing can read a ledger that is half loaded.
    aside: Box<Ledger>,
    is_lent: bool,
}

impl Spare {
    pub(super) fn new(plan: LedgerPlan) -> Self {
        let aside = Box::new(Ledger::placeholder(plan.limits));
        Self { plan, needed_at: None, held: None, is_dirty: false, aside, is_lent: false }
    }

    pub(crate) fn reserve_data(&mut self, limits: DataLimits) {
        self.plan.data = Some(limits);
    }

    /// Whether it takes no memory.
    #[inline]
    pub(crate) fn is_released(&self) -> bool {
        self.needed_at.is_none()
    }

    /// Asks the host for the spare. Returns whether it is there, or else the bytes that the host lacks.
    pub(super) fn acquire<W>(&mut self, now: LocalTime, out: &mut impl Outbox<W>) -> Result<bool, usize> {
        if self.is_released() && !self.plan.mutation.is(RemovedRule::SpareUnasked) && !out.has_memory(self.plan.bytes())
        {
            return Err(self.plan.bytes());
        }
        self.needed_at = Some(now);
        Ok(self.receive(out))
    }

    fn receive<W>(&mut self, out: &mut impl Outbox<W>) -> bool {
        if self.held.is_none() {
            (self.held, self.is_dirty) = (out.build_ledger(&self.plan), false);
        }
        self.held.is_some()
    }

    /// Gives the spare back once it is unused for long enough, also one that was still being built at the transfer's end.
    pub(super) fn release<W>(&mut self, now: LocalTime, out: &mut impl Outbox<W>) {
        if self.needed_at.is_some_and(|at| now >= at.plus(KEPT_FOR)) && self.receive(out) {
            self.needed_at = None;
            self.held.take().into_iter().for_each(|ledger| out.free_ledger(ledger));
        }
    }

    /// Empties the spare for a snapshot that begins. Returns false if there is none.
    pub(super) fn begin(&mut self) -> bool {
        let Some(held) = &mut self.held else { return false };
        if core::mem::replace(&mut self.is_dirty, true) {
            held.clear();
        }
        true
    }

    /// Takes the empty ledger of a stateless process, unless it has already.
    pub(super) fn borrow(&mut self, own: &mut Ledger) {
        if !core::mem::replace(&mut self.is_lent, true) {
            core::mem::swap(own, &mut self.aside);
        }
    }

    /// Returns that ledger, if it was taken.
    fn give_back(&mut self, own: &mut Ledger) -> bool {
        if self.is_lent {
            core::mem::swap(own, &mut self.aside);
        }
        core::mem::take(&mut self.is_lent)
    }

    /// The ledger that is being loaded.
    pub(super) fn ledger(&mut self) -> Option<&mut Ledger> {
        if self.is_lent { Some(&mut self.aside) } else { self.held.as_deref_mut() }
    }

    /// Puts the loaded ledger in service.
    pub(super) fn install(&mut self, own: &mut Ledger) {
        if !self.give_back(own) {
            own.swap_with(self.held.as_mut().expect("a snapshot was loaded into it"));
        }
    }

    /// Ends a transfer. A ledger that is still lent returns empty.
    pub(super) fn abort(&mut self, own: &mut Ledger) {
        if self.give_back(own) {
            own.clear();
        }
    }
}
