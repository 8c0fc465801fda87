//! Serves BACKLOG ([`ordain_wire::data::backlog`]): shows and changes the registrations of participants.
//!
//! **Why after the readers.** A BACKLOG waits in the readers' queue, which limits each principal, and which is served
//! only while the ledger is up to date. But readers only borrow the ledger, and a change needs the replica.
//! **Why reads wait.** A client takes a state that it likes for the outcome of its change. So a show or a list is
//! answered only behind a barrier (R-BARRIER), and the client ignores replies that are older than that one.
//! **Limits**: [`WAITING_MAX`] reads wait, a quarter of them of one principal. More are refused as `overloaded`.
//! **Invariants**: a principal learns nothing of a participant unless it may read it, act for it or administer it.
//! **Not here**: what a change does (`protocol`).
use std::sync::Arc;

use ordain_protocol::replica::Outbox as _;
use ordain_types::{Instance, LocalTime, OrderNo, Refusal, RequestNo, Span, Timestamp};
use ordain_wire::client::Refused;
use ordain_wire::command::{Change, Declined};
use ordain_wire::data::backlog::{Action, Backlog, BacklogsHead};
use ordain_wire::data::cursor::CursorId;

use super::{Now, Order, Waiter, wide};
use crate::messages::{QuerySlot, Trust};
use crate::rights::Right;
use crate::rights::denials::Why;

/// How long a client should avoid a server that cannot answer.
const RETRY_AFTER_US: u32 = 50_000;
const WAITING_MAX: usize = 256;
/// A client turns to the next server after 250 ms, so it may miss a reply that takes this long. If ordering is that
/// slow, its next attempt here must not begin the wait anew.
const LATE: Span = Span::millis(100);
/// How long a read is kept for that attempt.
const KEEP: Span = Span::secs(5);

/// A BACKLOG that was taken from the queue of an ingress.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pending {
    waiter: Waiter,
    instance: Instance,
    message: Backlog,
    /// The transaction after the number in a change.
    next: Option<(OrderNo, Timestamp)>,
    is_of_subscriber: bool,
}

impl Pending {
    pub(super) fn new(ingress: usize, slot: &QuerySlot, message: Backlog, next: Option<(OrderNo, Timestamp)>) -> Self {
        let waiter = Waiter { ingress: u8::try_from(ingress).unwrap_or(u8::MAX), reply: slot.reply };
        Self { waiter, instance: slot.instance, message, next, is_of_subscriber: slot.seen.is_some() }
    }

    /// Every subscriber asks now and then what is in force. If it has no cursor, that is not worth a barrier each time,
    /// so it is told nothing that it could take for a fact.
    fn is_routine(&self) -> bool {
        self.is_of_subscriber && matches!(self.message.action, Action::Change(Change::Ack { seq }) if seq.get() == 0)
    }
}

/// A show or a list, and the barrier that it waits for.
#[derive(Clone, Copy, Debug)]
struct Read {
    pending: Pending,
    barrier: u64,
    /// When its latest attempt began.
    since: LocalTime,
    is_answered: bool,
}

/// The latest read of each client.
#[derive(Debug)]
pub(super) struct WaitingReads {
    reads: Vec<Read>,
    pub(super) refused: u64,
}

impl WaitingReads {
    pub(super) fn new() -> Self {
        Self { reads: Vec::with_capacity(WAITING_MAX), refused: 0 }
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.reads.is_empty()
    }

    /// Lets a read wait for `barrier`, or for that of its earlier attempt. Returns false if there is no room.
    fn add(&mut self, now: LocalTime, pending: Pending, barrier: u64) -> bool {
        let client = |of: &Pending| (of.waiter.reply.principal, of.waiter.reply.session, of.waiter.reply.address);
        let new = Read { pending, barrier, since: now, is_answered: false };
        if let Some(read) = self.reads.iter_mut().find(|read| client(&read.pending) == client(&pending)) {
            *read = match pending.message.id.wrapping_sub(read.pending.message.id) {
                0 => Read { barrier: read.barrier, since: read.since, ..new },
                1..Backlog::IDS_APART => Read { barrier: read.barrier, ..new },
                _ => new,
            };
            return true;
        }
        let is_own = |read: &&Read| read.pending.waiter.reply.principal == pending.waiter.reply.principal;
        let is_full =
            |reads: &[Read]| reads.len() == WAITING_MAX || reads.iter().filter(is_own).count() >= WAITING_MAX / 4;
        if is_full(&self.reads) {
            self.reads.retain(|read| !read.is_answered);
        }
        let has_room = !is_full(&self.reads);
        self.reads.extend(has_room.then_some(new));
        self.refused += u64::from(!has_room);
        has_room
    }
}

impl Order {
    /// Answers the BACKLOGs that the readers have taken in this turn. Returns whether there were any: an entry may have
    /// been appended, which only the next turn sends.
    pub(super) fn serve_backlogs(&mut self, now: Now) -> bool {
        let mut has_served = false;
        while let Some((landmark, fit)) = self.readers.next_misfit() {
            has_served |= self.may_number() && self.replica.note_fit(now, landmark, fit);
        }
        while let Some(pending) = self.readers.next_backlog() {
            has_served = true;
            match self.why_not_backlog(now, &pending) {
                Some(reason) => self.refuse_backlog(pending.waiter, reason),
                None if pending.is_routine() || !self.is_read(&pending.message) => self.answer_backlog(now, &pending),
                None => self.begin_read(now, pending),
            }
        }
        if self.readers.past_the_end().has_waiting() {
            let supported = self.replica.supports_data(now);
            let barriers = (supported != Err(Declined::Unsupported)).then(|| self.replica.barriers());
            let is_needed = self.readers.past_the_end().poll(barriers);
            has_served |= is_needed && supported.is_ok() && self.may_number() && self.replica.append_barrier(now);
        }
        self.finish_reads(now) || has_served
    }

    /// A subscriber takes it for a fact that its named cursor is missing, so that reply waits for a barrier too.
    fn is_read(&self, message: &Backlog) -> bool {
        match message.action {
            Action::Change(Change::Ack { .. }) => {
                message.cursor.is_some_and(|id| self.replica.ledger().backlog(id).is_none())
            }
            Action::Change(_) | Action::EnableVotes => false,
            _ => true,
        }
    }

    fn begin_read(&mut self, now: Now, pending: Pending) {
        match self.replica.supports_data(now) {
            Ok(()) if self.waiting_reads.add(now.local, pending, self.replica.barriers().next()) => {}
            // Nobody is registered while a member is that old, and it may not be able to read a barrier.
            Err(Declined::Unsupported) => self.answer_backlog(now, &pending),
            _ => self.refuse_backlog(pending.waiter, Refusal::Overloaded),
        }
    }

    /// Answers the reads whose barrier is delivered. Returns whether it has appended one for the others.
    #[inline(never)]
    fn finish_reads(&mut self, now: Now) -> bool {
        let mut reads = std::mem::take(&mut self.waiting_reads.reads);
        reads.retain_mut(|read| {
            let (waited, refusal) = (now.local.since(read.since), self.why_not_backlog(now, &read.pending));
            match refusal {
                _ if read.is_answered => {}
                Some(reason) => self.refuse_backlog(read.pending.waiter, reason),
                None if self.replica.barriers().is_passed(read.barrier) => {
                    self.answer_backlog(now, &read.pending);
                    read.is_answered = true;
                }
                None => {}
            }
            refusal.is_none() && waited < KEEP && (!read.is_answered || waited >= LATE)
        });
        let is_awaited = reads.iter().any(|read| !read.is_answered);
        self.waiting_reads.reads = reads;
        is_awaited && self.replica.append_barrier(now)
    }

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

    fn lacks_memory(&mut self, cursor: CursorId, add: Change) -> bool {
        self.replica.ledger().growth_for_add(cursor, add).is_some_and(|bytes| !self.out.has_memory(bytes))
    }

    #[inline(never)]
    fn answer_backlog(&mut self, now: Now, pending: &Pending) {
        let Pending { waiter, message: message @ Backlog { id, action, .. }, next, .. } = *pending;
        let (cursor, participant, is_long) =
            (message.subject(), message.subject().participant(), message.cursor.is_some());
        let (principal, rights) = (waiter.reply.principal, Arc::clone(&self.out.guard.rights));
        let may_see = |participant| rights.may_see(principal, participant);
        let lacks = |right| (!rights.to(right).names(principal, participant)).then_some(right);
        let missing = match action {
            Action::List => None,
            Action::EnableVotes if participant.is_some_and(|id| rights.may_respond(principal, id)) => None,
            Action::EnableVotes => Some(Right::Act),
            Action::Change(change) if rights.is_replicas_change(principal, cursor, change, self.replica.ledger()) => {
                None
            }
            // Acknowledging 0 changes nothing: that is how a subscription asks what is in force.
            Action::Change(Change::Ack { seq }) if seq.get() > 0 => lacks(Right::Act),
            Action::Show | Action::Change(Change::Ack { .. }) => (!may_see(participant)).then_some(Right::Read),
            _ => lacks(Right::Admin),
        };
        let declined = match action {
            _ if let Some(right) = missing => {
                self.out.guard.denials.note(now.local, principal, waiter.reply.address, Why::Lacks(right, participant));
                Some(Declined::Forbidden)
            }
            Action::List | Action::Show => None,
            Action::EnableVotes => self.replica.require_votes(now).err(),
            Action::Change(_) if waiter.reply.trust != Trust::Proved => Some(Declined::Forbidden),
            // The client asks again.
            Action::Change(Change::Add { .. } | Change::AddCursor { .. }) if self.prepare_for_cursors(now).is_err() => {
                None
            }
            // Once it is ordered, a server without the memory could deliver nothing more.
            Action::Change(add @ (Change::Add { .. } | Change::AddCursor { .. })) if self.lacks_memory(cursor, add) => {
                Some(Declined::NoMemory)
            }
            Action::Change(change) => {
                let archived = next.map(|(order, ts)| self.in_archive(order, ts));
                match self.replica.change_cursor(now, cursor, change, archived) {
                    Err(Declined::NotRegistered) if pending.is_routine() => None,
                    Err(Declined::Gone) if next.is_some_and(|(order, _)| self.awaits_archives(order)) => {
                        Some(Declined::NotNow)
                    }
                    changed => changed.err(),
                }
            }
            _ => Some(Declined::Unsupported),
        };
        let Self { replica, out, .. } = self;
        let ledger = replica.ledger();
        let limits = replica.data_limits_or_offer();
        let is_shown = action != Action::List && declined != Some(Declined::Forbidden);
        let lacks_name =
            is_shown && !cursor.is_named() && ledger.backlog(cursor).is_none() && ledger.slowest(participant).is_some();
        let default_quota = if lacks_name { 0 } else { ledger.default_quota(limits) };
        let free_quota = wide(limits.backlog).saturating_sub(ledger.quotas());
        let head = BacklogsHead::from_parts(id, declined, ledger.delivered(), default_quota, free_quota);
        out.reply(waiter, replica.instance(), 0, |body| {
            let fits = if action == Action::List {
                let is_listed = |it: CursorId| (is_long || !it.is_named()) && may_see(it.participant());
                head.put_as(body, is_long, ledger.backlogs_from(cursor).filter(|state| is_listed(state.cursor)))
            } else {
                let state = match declined {
                    Some(Declined::Forbidden) => None,
                    // It shows which quotas are possible.
                    Some(Declined::NoMemory | Declined::QuotaTooSmall) => ledger.slowest(participant),
                    _ => ledger.backlog(cursor),
                };
                head.put_as(body, is_long, state)
            };
            debug_assert!(fits.is_ok(), "the head of a BACKLOGS fits every slot");
        });
    }
}
