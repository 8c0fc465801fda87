//! Serves BACKLOG ([`ordain_wire::data::backlog`]): shows and changes the registrations of participants.
//!
//! **Why after the readers.** A BACKLOG waits in the readers' queue, which limits each principal, and which is served
//! only while the ledger is up to date. But readers only borrow the ledger, and a change needs the replica.
//! **Why reads wait.** A client takes a state that it likes for the outcome of its change. So a show or a list is
//! answered only behind a barrier (R-BARRIER), and the client ignores replies that are older than that one.
//! **Limits**: [`WAITING_MAX`] reads wait, a quarter of them of one principal. More are refused as `overloaded`.
//! **Invariants**: a principal learns nothing of a participant unless it may read it, act for it or administer it.
//! Any subscriber may ask where a cursor of the whole order stands, so that it can stay behind a standby (R-BEHIND).
//! **Not here**: what a change does (`protocol`).
use std::sync::Arc;

use ordain_protocol::replica::Outbox as _;
use ordain_protocol::replica::Replica;
use ordain_types::{Instance, LocalTime, OrderNo, Principal, Refusal, RequestNo, SERVERS_MAX, Span, Timestamp};
use ordain_wire::client::Refused;
use ordain_wire::command::{Change, Declined};
use ordain_wire::data::backlog::{Action, Backlog, BacklogsHead};
use ordain_wire::data::cursor::CursorId;

use super::{Now, Waiter, wide};
use crate::messages::{QuerySlot, Trust};
use crate::order::Out;
use crate::order::archive::Archive;
use crate::order::queries::Readers;
use crate::order::queries::claims::{Claim, Claims};
use crate::order::readiness::Readiness;
use crate::rights::Right;
use crate::rights::denials::Why;

/// How long a client should avoid a server that cannot answer.
const RETRY_AFTER_US: u32 = 50_000;
const WAITING_MAX: usize = 256;
/// A client turns to the next server after 250 ms, so it may miss a reply that takes this long. If ordering is that
/// slow, its next attempt here must not begin the wait anew.
const LATE: Span = Span::millis(100);
/// How long a read is kept for that attempt. The client first waits for every server in turn, and one more turn is
/// slack.
const KEEP: Span = Span::new(Backlog::TIMEOUT_MAX.get() * (SERVERS_MAX as u64 + 1));
/// In place of the default quota, this tells a client that has named no cursor that it must name one.
const QUOTA_NAME_REQUIRED: u64 = 0;
/// The replies to a BACKLOG take no part in flow control.
const NO_GRANT: u16 = 0;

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
        let waiter = Waiter { ingress: u8::try_from(ingress).unwrap_or(u8::MAX), reply: slot.reply, is_timed: false };
        Self { waiter, instance: slot.instance, message, next, is_of_subscriber: slot.seen.is_some() }
    }

    /// Whether this is a subscriber's periodic question of what is in force, which is an acknowledgement of 0. That is
    /// not worth a barrier each time, so the reply never states that its cursor is missing.
    fn is_subscriber_poll(&self) -> bool {
        self.is_of_subscriber && matches!(self.message.action, Action::Change(Change::Ack { seq }) if seq.get() == 0)
    }

    fn is_claim(&self) -> bool {
        self.is_subscriber_poll() && self.message.id >= Backlog::CLAIM_ID_MIN
    }

    fn is_of_same_client(&self, other: &Self) -> bool {
        let own = &self.waiter.reply;
        let other = &other.waiter.reply;
        own.principal == other.principal && own.session == other.session && own.address == other.address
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

/// The latest read of each client, and the latest claim of each cursor.
#[derive(Debug)]
pub(super) struct WaitingReads {
    reads: Vec<Read>,
    refused: u64,
    claims: Claims,
}

impl WaitingReads {
    pub(super) fn new() -> Self {
        Self { reads: Vec::with_capacity(WAITING_MAX), refused: 0, claims: Claims::new() }
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.reads.is_empty()
    }

    pub(super) const fn refused(&self) -> u64 {
        self.refused
    }

    /// Lets a read wait for `barrier`, or for that of its earlier attempt.
    fn add(&mut self, now: LocalTime, pending: Pending, barrier: u64) -> Result<(), Refusal> {
        let new = Read { pending, barrier, since: now, is_answered: false };
        if let Some(read) = self.reads.iter_mut().find(|read| read.pending.is_of_same_client(&pending)) {
            *read = match pending.message.id.wrapping_sub(read.pending.message.id) {
                // This is a copy of the attempt that waits.
                0 => Read { barrier: read.barrier, since: read.since, ..new },
                // This is a later attempt of the same read, which began before the earlier barrier.
                1..Backlog::IDS_APART => Read { barrier: read.barrier, ..new },
                _ => new,
            };
            return Ok(());
        }
        let principal = pending.waiter.reply.principal;
        if self.is_full_for(principal) {
            // Answered reads are kept only in case their replies were missed.
            self.reads.retain(|read| !read.is_answered);
        }
        if self.is_full_for(principal) {
            self.refused += 1;
            return Err(Refusal::Overloaded);
        }
        self.reads.push(new);
        debug_assert!(self.reads.len() <= WAITING_MAX);
        Ok(())
    }

    fn is_full_for(&self, principal: Principal) -> bool {
        let of_principal = self.reads.iter().filter(|read| read.pending.waiter.reply.principal == principal);
        self.reads.len() == WAITING_MAX || of_principal.count() >= WAITING_MAX / 4
    }
}

impl WaitingReads {
    /// Answers the BACKLOG messages that the readers have taken in this turn, by which clients show, list or change
    /// cursors. Returns whether an entry may have been appended, which only the next turn sends.
    pub(super) fn serve_backlogs(
        &mut self,
        replica: &mut Replica<Waiter>,
        out: &mut Out,
        readers: &mut Readers,
        archive: &Archive,
        readiness: Readiness<'_>,
        now: Now,
    ) -> bool {
        let mut may_have_appended = false;
        // A reader's landmark that this order lacks may show a rollback. `note_fit` may append a barrier to find out.
        while let Some((landmark, fit)) = readers.pop_misfit() {
            if readiness.may_number(replica) {
                may_have_appended |= replica.note_fit(now, landmark, fit);
            }
        }
        while let Some(pending) = readers.pop_backlog() {
            may_have_appended = true;
            match Self::why_not_backlog(replica, readiness, now, &pending) {
                Some(reason) => Self::refuse_backlog(replica, out, pending.waiter, reason),
                None if pending.is_claim() => self.answer_claim(replica, out, now, &pending),
                None if Self::needs_barrier(replica, &pending) => self.begin_read(replica, out, now, pending),
                None => Self::answer_backlog(replica, out, archive, now, &pending),
            }
        }
        if readers.past_the_end().has_waiting() {
            may_have_appended |= Self::poll_past_the_end(replica, readers, readiness, now);
        }
        may_have_appended |= self.finish_reads(replica, out, archive, readiness, now);
        may_have_appended
    }

    /// Advances the readers that have asked past the end of a sequence. Only a barrier shows that this server does not
    /// merely lag. Returns whether it has appended one for them.
    fn poll_past_the_end(
        replica: &mut Replica<Waiter>,
        readers: &mut Readers,
        readiness: Readiness<'_>,
        now: Now,
    ) -> bool {
        let is_needed = readers.past_the_end().poll(replica.barriers());
        is_needed && readiness.may_number(replica) && replica.append_barrier(now)
    }

    /// Whether the reply must wait for a barrier, as that to a show or a list does. So does the reply to an
    /// acknowledgement whose cursor is missing here, since a subscriber takes that for a fact.
    fn needs_barrier(replica: &Replica<Waiter>, pending: &Pending) -> bool {
        if pending.is_subscriber_poll() {
            return false;
        }
        let message = &pending.message;
        match message.action {
            Action::Change(Change::Ack { .. }) => {
                (pending.is_of_subscriber || message.cursor.is_some())
                    && replica.ledger().backlog(message.subject()).is_none()
            }
            Action::Change(_) | Action::EnableVotes => false,
            _ => true,
        }
    }

    /// R-SOLE. A claim takes the right to acknowledge, or a mere reader could interrupt the cursor's owner.
    fn answer_claim(&mut self, replica: &Replica<Waiter>, out: &mut Out, now: Now, pending: &Pending) {
        let client = &pending.waiter.reply;
        let cursor = pending.message.subject();
        let may_act = out.guard.rights.to(Right::Act).names(client.principal, cursor.participant());
        let declined = if may_act && client.trust == Trust::Proved {
            let number = Backlog::claim_number(pending.message.id).unwrap_or_default();
            let claim = Claim { subscriber: client.session.nonce, number, at: now.local };
            self.claims.is_contested(replica.ledger(), cursor, claim).then_some(Declined::Stale)
        } else {
            Some(Declined::Forbidden)
        };
        Self::send_backlogs(replica, out, pending, declined);
    }

    fn begin_read(&mut self, replica: &Replica<Waiter>, out: &mut Out, now: Now, pending: Pending) {
        let barrier = replica.barriers().next();
        if let Err(reason) = self.add(now.local, pending, barrier) {
            Self::refuse_backlog(replica, out, pending.waiter, reason);
        }
    }

    /// Answers the reads whose barrier is delivered. Returns whether it has appended one for the others.
    #[inline(never)]
    fn finish_reads(
        &mut self,
        replica: &mut Replica<Waiter>,
        out: &mut Out,
        archive: &Archive,
        readiness: Readiness<'_>,
        now: Now,
    ) -> bool {
        let mut reads = std::mem::take(&mut self.reads);
        reads.retain_mut(|read| Self::poll_read(replica, out, archive, readiness, now, read));
        let is_awaited = reads.iter().any(|read| !read.is_answered);
        self.reads = reads;
        if !is_awaited {
            return false;
        }
        replica.append_barrier(now)
    }

    /// Answers or refuses a waiting read if its time has come. Returns whether to keep it.
    fn poll_read(
        replica: &mut Replica<Waiter>,
        out: &mut Out,
        archive: &Archive,
        readiness: Readiness<'_>,
        now: Now,
        read: &mut Read,
    ) -> bool {
        if let Some(reason) = Self::why_not_backlog(replica, readiness, now, &read.pending) {
            if !read.is_answered {
                Self::refuse_backlog(replica, out, read.pending.waiter, reason);
            }
            return false;
        }
        if !read.is_answered && replica.barriers().is_passed(read.barrier) {
            Self::answer_backlog(replica, out, archive, now, &read.pending);
            read.is_answered = true;
        }
        let waited = now.local.since(read.since);
        // The client may have missed a late answer. The read then stays, so that its next attempt needs no new barrier.
        let was_answered_in_time = read.is_answered && waited < LATE;
        !was_answered_in_time && waited < KEEP
    }

    fn why_not_backlog(
        replica: &Replica<Waiter>,
        readiness: Readiness<'_>,
        now: Now,
        pending: &Pending,
    ) -> Option<Refusal> {
        if !readiness.may_number(replica) || replica.is_catching_up() || replica.steps_aside() {
            return Some(Refusal::NotMember);
        }
        if !replica.has_quorum(now) {
            return Some(Refusal::NoQuorum);
        }
        // Without its instance, a change could be replayed in the next one.
        let is_change = matches!(pending.message.action, Action::Change(_));
        (is_change && pending.instance != replica.instance()).then_some(Refusal::WrongInstance)
    }

    fn refuse_backlog(replica: &Replica<Waiter>, out: &mut Out, waiter: Waiter, reason: Refusal) {
        let is_final = reason == Refusal::WrongInstance;
        let retry_after_us = if is_final { 0 } else { RETRY_AFTER_US };
        let refused = Refused { request: RequestNo::default(), retry_after_us, reason, is_final, detail: 0 };
        out.reply(waiter, replica.instance(), NO_GRANT, |body| {
            let fits = refused.put(body);
            debug_assert!(fits.is_ok(), "a REFUSED fits every slot");
        });
    }

    fn lacks_memory(replica: &Replica<Waiter>, out: &mut Out, cursor: CursorId, add: Change) -> bool {
        replica.ledger().growth_for_add(cursor, add).is_some_and(|bytes| !out.has_memory(bytes))
    }

    /// The right that a principal would need for this message, and does not have.
    fn missing_right(replica: &Replica<Waiter>, out: &Out, principal: Principal, pending: &Pending) -> Option<Right> {
        let message = &pending.message;
        let rights = &out.guard.rights;
        let cursor = message.subject();
        let participant = cursor.participant();
        let unless_held = |right| (!rights.to(right).names(principal, participant)).then_some(right);
        match message.action {
            // A list leaves out what the principal may not see.
            Action::List => None,
            // Every reader learns how far the order has come from the numbers of its own transactions.
            _ if pending.is_subscriber_poll()
                && participant.is_none()
                && rights.to(Right::Read).names_any(principal) =>
            {
                None
            }
            Action::EnableVotes if participant.is_some_and(|id| rights.may_respond(principal, id)) => None,
            Action::EnableVotes => Some(Right::Act),
            // The replica meant here is a client: one copy of a replicated service. It needs no further right for the
            // cursors that accompany its own, such as that on its vote sequence.
            Action::Change(change) if rights.is_replicas_change(principal, cursor, change, replica.ledger()) => None,
            // Acknowledging 0 changes nothing: that is how a subscription asks what is in force.
            Action::Change(Change::Ack { seq }) if seq.get() > 0 => unless_held(Right::Act),
            Action::Show | Action::Change(Change::Ack { .. }) => {
                (!rights.may_see(principal, participant)).then_some(Right::Read)
            }
            _ => unless_held(Right::Admin),
        }
    }

    #[inline(never)]
    fn answer_backlog(replica: &mut Replica<Waiter>, out: &mut Out, archive: &Archive, now: Now, pending: &Pending) {
        let result = Self::act_on_backlog(replica, out, archive, now, pending);
        Self::send_backlogs(replica, out, pending, result.err());
    }

    /// Begins what a BACKLOG asks for. `Ok` does not say that it is done: the client sees that from the state.
    fn act_on_backlog(
        replica: &mut Replica<Waiter>,
        out: &mut Out,
        archive: &Archive,
        now: Now,
        pending: &Pending,
    ) -> Result<(), Declined> {
        let client = &pending.waiter.reply;
        if let Some(right) = Self::missing_right(replica, out, client.principal, pending) {
            let why = Why::Lacks(right, pending.message.subject().participant());
            out.guard.denials.note(now.local, client.principal, client.address, why);
            return Err(Declined::Forbidden);
        }
        match pending.message.action {
            // Vote sequences are part of the baseline, so they are enabled already.
            Action::List | Action::Show | Action::EnableVotes => Ok(()),
            // From an address that is not validated, it may be the replay of an old change.
            Action::Change(_) if client.trust != Trust::Proved => Err(Declined::Forbidden),
            Action::Change(change) => Self::begin_change(replica, out, archive, now, pending, change),
            _ => Err(Declined::Unsupported),
        }
    }

    /// Asks the replica to change a cursor. `Ok` means only that the client is not declined: the change may not be
    /// ordered yet, or not even begun.
    fn begin_change(
        replica: &mut Replica<Waiter>,
        out: &mut Out,
        archive: &Archive,
        now: Now,
        pending: &Pending,
        change: Change,
    ) -> Result<(), Declined> {
        let cursor = pending.message.subject();
        if let Change::Add { .. } | Change::AddCursor { .. } = change {
            if archive.update_is_archiving(replica, now).is_err() {
                // The command that must precede the cursor is not delivered yet. As with any change in flight, the
                // reply shows the old state, so the client asks again.
                return Ok(());
            }
            if Self::lacks_memory(replica, out, cursor, change) {
                // Once it is ordered, a server without the memory could deliver nothing more.
                return Err(Declined::NoMemory);
            }
        }
        // `next` is the transaction after the number in the change, which is the first that the cursor needs.
        let archived = pending.next.map(|(order, ts)| archive.in_archive(order, ts));
        match replica.change_cursor(now, cursor, change, archived) {
            // A subscriber's poll waits for no barrier, so the cursor may only be missing because this server lags.
            Err(Declined::NotRegistered) if pending.is_subscriber_poll() => Ok(()),
            // The change was declined, so nothing is in flight. But the archives may have that transaction in a moment,
            // so the client is told to ask again.
            Err(Declined::Gone) if pending.next.is_some_and(|(order, _)| archive.awaits_archives(replica, order)) => {
                Err(Declined::NotNow)
            }
            result => result,
        }
    }

    /// Replies with the state of the cursors that a BACKLOG is about.
    fn send_backlogs(replica: &Replica<Waiter>, out: &mut Out, pending: &Pending, declined: Option<Declined>) {
        let waiter = pending.waiter;
        let Backlog { id, action, .. } = pending.message;
        let cursor = pending.message.subject();
        let participant = cursor.participant();
        // Only a client that sends the long form can read the names of cursors.
        let is_long = pending.message.cursor.is_some();
        let rights = Arc::clone(&out.guard.rights);
        let may_see = |participant| rights.may_see(waiter.reply.principal, participant);
        let ledger = replica.ledger();
        let limits = replica.data_limits_or_offer();
        let is_list = action == Action::List;
        let shows_one_cursor = !is_list && declined != Some(Declined::Forbidden);
        let has_only_named_cursors =
            || !cursor.is_named() && ledger.backlog(cursor).is_none() && ledger.slowest(participant).is_some();
        let needs_name = shows_one_cursor && has_only_named_cursors();
        let default_quota = if needs_name { QUOTA_NAME_REQUIRED } else { ledger.default_quota(limits) };
        // Counting what other backlogs can spare takes a pass over all, and only this refusal needs the exact figure.
        let is_out_of_space = declined == Some(Declined::NoMemory);
        let spare = if is_out_of_space { ledger.spare_quota_for(participant, limits) } else { 0 };
        let free_quota = (wide(limits.backlog) + spare).saturating_sub(ledger.quotas());
        let head = BacklogsHead::from_parts(id, declined, ledger.delivered(), default_quota, free_quota);
        out.reply(waiter, replica.instance(), NO_GRANT, |body| {
            let fits = if is_list {
                let is_listed = |cursor: CursorId| (is_long || !cursor.is_named()) && may_see(cursor.participant());
                head.put_as(body, is_long, ledger.backlogs_from(cursor).filter(|state| is_listed(state.cursor)))
            } else {
                let state = match declined {
                    Some(Declined::Forbidden) => None,
                    // The slowest cursor's state shows the client which quotas are possible.
                    Some(Declined::NoMemory | Declined::QuotaTooSmall) => ledger.slowest(participant),
                    _ if pending.is_of_subscriber && id == Backlog::RESUME_ID => ledger.backlog_to_resume(cursor),
                    _ => ledger.backlog(cursor),
                };
                head.put_as(body, is_long, state)
            };
            debug_assert!(fits.is_ok(), "the head of a BACKLOGS fits every slot");
        });
    }
}
