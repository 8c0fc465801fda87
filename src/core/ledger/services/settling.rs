//! Carries out the rulings of `judging`, and notes in each service's outbox what its replicas must know.

use alloc::vec::Vec;

use ordain_types::OrderNo;
use ordain_wire::data::voting::{Answer, Failure, FailureCause, Note};

use super::Services;
use super::judging::{Blame, Ruling};
use super::slot::OUTBOX_MAX;
use super::slot_set::SlotSet;

impl Services {
    /// Decides the calls of these services, and of all that this sets going, until each has to wait.
    ///
    /// Every ruling uses up an entry or a veto, so the work is bounded by what the services have sent.
    pub(super) fn decide(&mut self, mut woken: SlotSet) {
        while let Some(index) = woken.lowest_from(0) {
            match self.judge(index) {
                None => woken.remove(index),
                Some(Ruling::DropShared) => self.drop_pending(index),
                Some(Ruling::Stale(stale)) => {
                    self.note(stale, |services, outbox| services.write_stale(stale, outbox));
                    self.drop_pending(stale);
                }
                Some(Ruling::Decided { order, blame, settled, voters }) => {
                    self.settle(order, blame, settled);
                    woken = woken.with(voters);
                }
            }
        }
    }

    fn drop_pending(&mut self, index: usize) {
        self.slots[index].drop_pending();
        self.with_news.insert(index);
    }

    /// Decides a call for these services, in one step.
    fn settle(&mut self, order: OrderNo, blame: Option<(usize, Blame)>, settled: SlotSet) {
        // The notes quote the heads, so all are written before any head is removed.
        for index in settled.iter() {
            self.note(index, |services, outbox| services.write_outcome(index, order, blame, outbox));
        }
        for index in settled.iter() {
            self.slots[index].settle(order, blame.is_none(), self.mutation);
        }
        self.with_news = self.with_news.with(settled);
    }

    /// Lets `write` add to a service's outbox.
    fn note(&mut self, index: usize, write: impl FnOnce(&Self, &mut Vec<u8>)) {
        // The outbox is taken out, so that `write` can read all slots. It keeps its memory.
        let mut outbox = core::mem::take(&mut self.slots[index].outbox);
        write(self, &mut outbox);
        assert!(outbox.len() <= OUTBOX_MAX, "an outbox must fit one decision");
        self.slots[index].outbox = outbox;
    }

    fn write_stale(&self, index: usize, outbox: &mut Vec<u8>) {
        let head = self.slots[index].head().expect("a stale entry is a head");
        Note::Stale(head.order).write(outbox);
        self.write_verdicts(index, outbox);
    }

    fn write_outcome(&self, index: usize, order: OrderNo, blame: Option<(usize, Blame)>, outbox: &mut Vec<u8>) {
        // The service's other replicas must run the call as its voter did, if the outcome rests on that run.
        if blame.is_none() || blame == Some((index, Blame::No)) {
            self.write_verdicts(index, outbox);
        }
        let Some((culprit, blame)) = blame else { return };
        let is_own_vote = culprit == index && !matches!(blame, Blame::Veto | Blame::Passed);
        let failure = Failure {
            call: self.slots[index].decided + 1,
            order,
            service: self.slots[culprit].id,
            replica: if is_own_vote { &self.slots[index].voter } else { "" },
            cause: self.cause(culprit, blame),
        };
        Note::Failed(failure).write(outbox);
    }

    /// Writes the verdicts that a service's head has read or asked for.
    fn write_verdicts(&self, index: usize, outbox: &mut Vec<u8>) {
        let head = self.slots[index].head().expect("only a head reads verdicts");
        for (_, giver, verdict) in self.verdicts_for(index, &head) {
            Note::Verdict { order: head.order, giver, verdict }.write(outbox);
        }
    }

    fn cause(&self, culprit: usize, blame: Blame) -> FailureCause<'_> {
        let slot = &self.slots[culprit];
        match blame {
            Blame::Veto => {
                let (_, _, reason) = slot.due_veto().expect("the veto stays until the call is settled").fields();
                FailureCause::Reason(reason)
            }
            Blame::No | Blame::Abandon => match slot.head().map(|head| head.answer) {
                Some(Answer::No(reason) | Answer::Abandon(reason)) => FailureCause::Reason(reason),
                _ => unreachable!("the head stays until the call is settled"),
            },
            Blame::Passed => FailureCause::Passed { after: slot.base, through: slot.passed },
            Blame::Stranger(id) => FailureCause::Stranger(id),
            Blame::TooManyVerdicts => FailureCause::TooManyVerdicts,
        }
    }
}
