//! Ends requests: reports how each has ended, and frees its slot and its number.

use ordain_types::{OrderNo, Participants, RequestNo};

use super::Machine;
use crate::sans_io::in_flight::Queue;
use crate::sans_io::provisional::digest;
use crate::sans_io::types::{Completion, Early, End, Event, Handle, Measured, Proof};

impl Machine {
    /// Ends a request, and those that cannot go on without it.
    #[inline(always)]
    pub(super) fn finish(&mut self, slot: u32, end: End<'_>, order: OrderNo, sink: &mut impl FnMut(Event<'_>)) {
        if matches!(end, End::Unanswered) {
            self.note_if_left_at_gap(slot);
        }
        if !matches!(end, End::Ordered(_)) && self.order.is_on {
            return self.fail_from(slot, end, sink);
        }
        self.finish_one(slot, end, order, sink);
    }

    /// Reports how a request ended, and frees its slot.
    #[inline(always)]
    pub(super) fn finish_one(&mut self, slot: u32, end: End<'_>, order: OrderNo, sink: &mut impl FnMut(Event<'_>)) {
        let queue = self.pool.get(slot).queue;
        self.dequeue(slot);
        self.pool.ages.remove(&mut self.age, slot);
        let done = self.completion(slot, end);
        let corrected = done.early.is_some_and(|early| early.proof == Proof::Corrected);
        sink(Event::Done(done));
        self.counters.corrected += u64::from(corrected);
        let flight = self.pool.get(slot);
        let session = flight.session;
        let request = flight.request;
        if let Some(assembly) = flight.assembly {
            self.answers.release(assembly);
        }
        if let Some(kept) = flight.early.and_then(|early| early.kept) {
            self.store.release(kept);
        }
        self.pool.release_long_data(slot);
        self.pool.release(slot);
        // A request that waits for a session, or for its turn, may have no number to free.
        if queue != Queue::Sessionless && request.get() != 0 {
            self.release(session, request, order);
        }
    }

    /// Builds the report for a request that ends, or is answered provisionally, with `end`.
    #[inline(always)]
    pub(super) fn completion<'a>(&'a self, slot: u32, end: End<'a>) -> Completion<'a> {
        let flight = self.pool.get(slot);
        let early = flight.early.map(|early| {
            let proof = match end {
                End::Ordered(view) if view.head().provisional => Proof::Open,
                End::Ordered(view) if digest(&view) == early.digest => Proof::Confirmed,
                End::Ordered(_) | End::Refused(_) => Proof::Corrected,
                End::Unanswered | End::InstanceChanged(_) => Proof::Open,
            };
            Early { told: early.reported, proof }
        });
        let given = self.pool.token(slot);
        let token = match end {
            // In the new order, the next attempt is the first.
            End::InstanceChanged(_) => None,
            _ => given.or(flight.since.map(|since| self.token_since(since))),
        };
        let loss = match (end, given) {
            (End::Unanswered, Some(given)) => self.loss_of(slot, given),
            _ => None,
        };
        Completion {
            handle: Handle { slot, generation: flight.generation },
            user: flight.user,
            session: self.sessions.get(flight.session).id,
            request: self.sessions.shown(flight.request),
            tx: flight.tx,
            depth: flight.depth,
            participants: Participants::new(self.pool.participants(slot)),
            data_len: flight.data_len,
            // While most servers are silent, the limit of another says nothing about the outcome.
            data_max: if flight.have_enough_refused(self.config.servers) { flight.data_max } else { 0 },
            server: flight.first,
            instance: self.instance,
            submitted: flight.submitted,
            sent: flight.sent,
            attempts: flight.attempts,
            // A refusal at a gap only travels as `not_member`, and `data_too_long` as `malformed`. Both would mislead.
            said: flight
                .last_refusal
                .filter(|verdict| !verdict.is_at_gap() && flight.data_max == 0)
                .map(|verdict| verdict.refusal),
            early,
            token,
            loss,
            measured: if flight.is_timed { self.measured(flight) } else { Measured::Unasked },
            end,
        }
    }

    /// Frees a request number in its session's window.
    #[inline(always)]
    pub(super) fn release(&mut self, session: u32, request: RequestNo, order: OrderNo) {
        self.sessions.finish_request(session, request, order);
        self.renew_if_lost(session);
    }

    #[inline(always)]
    pub(super) fn renew_if_lost(&mut self, session: u32) {
        if self.sessions.renewable(session) {
            self.start_open(session);
        }
    }
}
