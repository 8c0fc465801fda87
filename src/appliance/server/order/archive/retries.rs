//! Lets a retry that may be older than the ledger's records wait until the archive has looked for it (R-LATE).
//!
//! **Invariant**: a request that was refused here meanwhile does not go on, since its client may rely on the refusal.
//! **Limits**: [`PER_CHUNK`] requests for each chunk wait, and one principal's searches may fill a quarter of that.
//! [`KEPT_FOR_FOUND`] more may wait if their places are known. Clients repeat the others.
//! **Not here**: what becomes of it (`ordain_archive::rules::late`).
//!
//! **Terms.** A request's *place* is where it stands in the order. Its *token* (`since`) is the last order number that
//! its client knew before sending it. A refusal is *withheld* if the ledger has the request's id without its record:
//! the session remembers the refusal, but the client is not told, since an archive may still have its place
//! (`Replica::leaves_to_archive`). Requests in a sender's order are always told.

use std::collections::VecDeque;
use std::net::SocketAddr;

use ordain_archive::rules::late::{Action, Finding, InLedger, Match, judge_match, judge_retry, search_after};
use ordain_archive::rules::reports::Reports;
use ordain_protocol::ledger::{InSession, Ledger};
use ordain_protocol::replica::{Now, Replica, Submission};
use ordain_protocol::requests::in_flight::RequestKey;
use ordain_types::{LocalTime, OrderNo, Principal, Span, TxId, mutate};
use ordain_wire::answer::{AnswerHead, AnswerKind, put_parts};
use ordain_wire::command::Declined;
use ordain_wire::frame::Tail;
use ordain_wire::transaction::TransactionView;

use super::cache::{Cache, Search, Unread};
use super::places::{ArchivedPlace, Contents, FoundPlaces, Query};
use crate::config::acl::Allowed;
use crate::messages::RequestSlot;
use crate::order::archive::Archive;
use crate::order::readiness::Readiness;
use crate::order::uploads::LongData;
use crate::order::{Out, Waiter, runs};
use crate::rights::Right;

const PER_CHUNK: usize = 32;
/// Further room in the queue, for retries whose places were found before.
const KEPT_FOR_FOUND: usize = 16;
/// So many of the oldest are looked at in one poll.
const AT_ONCE: usize = 32;
/// A request that its client has not repeated for this long is dropped.
const WAIT_MAX: Span = Span::secs(10);
/// For this long after a late retry, first attempts are looked up too. Repeats come in bursts, as when a program sends
/// its outbox again, and each that is not looked up costs its client a timeout.
const EXPECT_REPEATS_FOR: Span = Span::secs(10);

/// How a late retry begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::order) enum FirstStep {
    SearchAfter(OrderNo),
    /// The ledger judges it first, and the search follows if the refusal is withheld.
    Submit,
}

impl FirstStep {
    /// For a first attempt that only its id shows to be a repeat. If it waited for a search, the ledger could forget
    /// that id meanwhile, and then number it again. A refusal in its session prevents that. In a sender's order, that
    /// refusal stands, which is still better than a second number.
    #[cold]
    pub(in crate::order) fn of_first_attempt(ledger: &Ledger, key: RequestKey, after: OrderNo) -> Self {
        match ledger.in_session(key.principal, key.session, key.request) {
            InSession::Open => Self::Submit,
            // A later attempt has overtaken this one, and the session has settled the request.
            _ => Self::SearchAfter(after),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Searching,
    /// Its entry is in flight. The ledger has its id without the record, and so will probably withhold a refusal.
    Submitted,
    /// Its session remembers that refusal, so no copy can be numbered any more. The archive tells what to reply.
    SearchingAfterRefusal,
}

#[derive(Clone, Debug)]
struct Waiting {
    slot: RequestSlot,
    contents: Contents,
    /// Its data, if that is too long for the slot. The upload's buffer is held until the retry leaves the queue.
    long_data: Option<LongData>,
    waiter: Waiter,
    stage: Stage,
    /// The archive has no place for it up to this number.
    after: OrderNo,
    /// Another transaction has used its id. An id may have been used several times, so the search goes on.
    is_id_taken: bool,
    until: LocalTime,
    /// Entries that were to tell its session the place.
    entries: u8,
}

impl Waiting {
    /// Submits it as `slot` has it, which may differ from its own in the token.
    fn submit_as(&self, slot: &RequestSlot, replica: &mut Replica<Waiter>, now: Now, out: &mut Out) {
        match &self.long_data {
            Some(data) => runs::submit_joined(replica, now, slot, data, self.waiter, out),
            None => runs::submit(replica, now, slot, self.waiter, out),
        }
    }

    /// R-SENDER: another sender's transaction counts as different, unless this principal may read it anyway.
    fn is_copy_of(&self, archived: &ArchivedPlace, readers: &Allowed) -> bool {
        let principal = self.slot.reply.principal;
        let may_know = archived.sender.is_none_or(|sender| sender == principal)
            || archived.parts().iter().any(|(id, _)| readers.names(principal, *id));
        may_know && self.contents == archived.contents
    }

    /// Takes the address, token and deadline of a newer attempt, and keeps the progress that still holds.
    fn replace_by_repeat(&mut self, mut repeat: Self) {
        let is_same = self.contents == repeat.contents;
        // Once its entry is delivered, the ledger's decision changes what the archive's transactions mean for it.
        if is_same && self.stage != Stage::Submitted {
            repeat.stage = self.stage;
            repeat.after = self.after;
            repeat.is_id_taken = self.is_id_taken;
        }
        // Entries name the request by its number, which both attempts share.
        repeat.entries = self.entries;
        *self = repeat;
    }

    fn query(&self) -> Query {
        Query { instance: self.slot.instance, tx: self.slot.tx, after: self.after }
    }

    fn key(&self) -> RequestKey {
        RequestKey {
            principal: self.slot.reply.principal,
            session: self.slot.reply.session,
            request: self.slot.request(),
        }
    }
}

#[derive(Debug)]
pub(crate) struct LateRetries {
    waiting: VecDeque<Waiting>,
    found: FoundPlaces,
}

impl LateRetries {
    pub(super) const fn bytes(chunks: usize) -> usize {
        (chunks * PER_CHUNK + KEPT_FOR_FOUND) * size_of::<Waiting>() + FoundPlaces::BYTES
    }

    pub(super) fn new(chunks: usize) -> Self {
        Self {
            waiting: VecDeque::with_capacity(chunks * PER_CHUNK + KEPT_FOR_FOUND),
            found: FoundPlaces::with_buffers(),
        }
    }

    /// For a server that leaves late retries to the archives of its peers. It takes no memory.
    pub(super) fn without_archive() -> Self {
        Self { waiting: VecDeque::new(), found: FoundPlaces::default() }
    }

    /// The remembered places are copies of chunks, and so must be dropped whenever those may be wrong.
    pub(super) fn forget_found_places(&mut self) {
        mutate!(ForgetPlacesWithChunks => return);
        self.found.clear();
    }

    /// Whether a retry may skip the queue, because it can be answered at once: its place was found before, its session
    /// needs no entry, and it need not keep its sender's order.
    fn needs_no_turn(&self, ledger: &Ledger, retry: &Waiting, readers: &Allowed) -> bool {
        let key = retry.key();
        let needs_entry = ledger.in_session(key.principal, key.session, key.request) == InSession::Open;
        if needs_entry {
            return false;
        }
        let Some(found) = self.found.get(retry.query()) else { return false };
        retry.is_copy_of(found, readers) && !retry.slot.request().is_in_order()
    }

    /// How many retries may wait for their turn. The rest of the queue is for those that need none.
    fn turns_max(&self) -> usize {
        self.waiting.capacity().saturating_sub(KEPT_FOR_FOUND)
    }

    /// Whether one more retry of `principal` may wait for its turn. Each principal may have a quarter of those.
    fn has_room_for(&self, principal: Principal) -> bool {
        let of_principal = self.waiting.iter().filter(|retry| retry.slot.reply.principal == principal);
        self.waiting.len() < self.turns_max() && of_principal.count() < self.turns_max() / 4
    }
}

/// If only an archive can tell whether a request with this token has a place, the number after which to look.
#[inline(never)]
pub(in crate::order) fn late_retry_after(replica: &mut Replica<Waiter>, new: &Submission<'_>) -> Option<OrderNo> {
    let token = new.since?;
    if !replica.may_be_late(new, token) {
        return None;
    }
    let request = &new.request;
    let key = RequestKey { principal: request.principal, session: request.session, request: request.request };
    search_after(token, InLedger::of(replica.ledger(), key, request.tx, replica.mutation()))
}

/// A copy of `run` that has only this one of its requests.
fn slot_with_only(submission: &Submission<'_>, run: &RequestSlot) -> RequestSlot {
    let request = &submission.request;
    let mut slot = run.clone();
    slot.number = request.request.get();
    slot.tx = request.tx;
    slot.set_payload(request.participants.bytes());
    let no_tail = |_: &mut [u8]| (0, 0);
    slot.set_run(submission.data, no_tail);
    slot
}

impl Out {
    #[inline]
    pub(super) fn has_late_retries(&self) -> bool {
        self.late.as_ref().is_some_and(|late| !late.waiting.is_empty())
    }

    pub(in crate::order) fn forget_late_retries(&mut self) {
        if let Some(late) = &mut self.late {
            late.waiting.clear();
            late.found.clear();
        }
    }

    #[inline]
    pub(in crate::order) fn forget_late_retry(&mut self, key: &RequestKey) {
        if let Some(late) = &mut self.late
            && let Some(at) = late.waiting.iter().position(|retry| retry.key() == *key)
        {
            late.waiting.remove(at);
        }
    }

    /// Queues one request of a slot until the archive has been searched for it.
    #[cold]
    pub(in crate::order) fn hold_late_retry(
        &mut self,
        replica: &mut Replica<Waiter>,
        now: Now,
        slot: &RequestSlot,
        submission: &Submission<'_>,
        first_step: FirstStep,
        waiter: Waiter,
    ) {
        let request = submission.request;
        let key = RequestKey { principal: request.principal, session: request.session, request: request.request };
        let until = now.local.plus(EXPECT_REPEATS_FOR);
        self.expects_repeats_until = until;
        if self.feed.is_none() {
            // Only other servers have an archive. This refusal makes the client try one of them.
            let cause = if replica.refuses_all_requests() { Unsettled::CannotServe } else { Unsettled::Gap };
            cause.tell(replica, key, waiter, self);
            return;
        }
        let (stage, after) = match first_step {
            FirstStep::SearchAfter(after) => {
                if self.turn_away_without_quorum(replica, now, key, waiter) {
                    return;
                }
                (Stage::Searching, after)
            }
            FirstStep::Submit => {
                replica.submit(now, submission, Tail::default(), waiter, self);
                if !may_be_withheld(replica, key, request.tx) {
                    return;
                }
                // `await_delivery` says where the search begins.
                (Stage::Submitted, OrderNo::default())
            }
        };
        // `late` is taken out only while `answer_late_retries` runs, and callers let no request wait then.
        let Some(late) = &mut self.late else { return };
        let until = self.now.plus(WAIT_MAX);
        let long_data = self.uploads.hold(slot);
        let slot = if slot.is_piece() { slot.clone() } else { slot_with_only(submission, slot) };
        let contents = Contents::of(request.tx, request.participants.iter(), submission.data);
        let new = Waiting { slot, contents, long_data, waiter, stage, after, is_id_taken: false, until, entries: 0 };
        if let Some(known) = late.waiting.iter_mut().find(|retry| retry.key() == key) {
            known.replace_by_repeat(new);
            self.turn_away_without_quorum(replica, now, key, waiter);
        } else if late.needs_no_turn(replica.ledger(), &new, self.guard.rights.to(Right::Read))
            && late.waiting.len() < late.waiting.capacity()
        {
            late.waiting.push_front(new);
        } else if late.has_room_for(request.principal) {
            late.waiting.push_back(new);
        } else {
            self.metrics.late_retries_dropped.add(1);
        }
    }

    /// Recording a retry's place takes a quorum. Without one, this tells the client to try another server, and returns
    /// true.
    fn turn_away_without_quorum(
        &mut self,
        replica: &mut Replica<Waiter>,
        now: Now,
        key: RequestKey,
        waiter: Waiter,
    ) -> bool {
        replica.refuse_repeat_without_quorum(now, key, waiter, self);
        !replica.has_quorum(now)
    }

    /// Sends a retry the place that the archive has found, without histories, in as many replies as its participants
    /// take.
    fn answer_from_archive(&mut self, retry: &Waiting, found: &ArchivedPlace) {
        let instance = retry.slot.instance;
        let total = u8::try_from(found.parts().len()).unwrap_or(u8::MAX);
        let head = AnswerHead {
            request: retry.slot.request(),
            order: found.order,
            ts: found.ts,
            instance,
            provisional: false,
        };
        let mut first = 0;
        while first < total {
            // If no reply can be sent, the client asks again.
            let mut next = total;
            self.reply(retry.waiter, instance, 0, |body| {
                let parts = found.parts().iter().skip(first.into()).map(|&(id, seq)| (id, seq, std::iter::empty()));
                next = put_parts(body, AnswerKind::Answer, &head, first..total, parts).unwrap_or(total);
            });
            first = next;
        }
        self.metrics.late_retries_answered.add(1);
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Progress {
    /// It waits for a read or an entry.
    Waits,
    /// It has taken a step, and can take the next at once.
    Advanced,
    /// It leaves the queue.
    Settled,
}

impl Archive {
    /// Tries to settle the first `AT_ONCE` waiting retries. One whose time is up ends without a reply.
    pub(super) fn answer_late_retries(
        &mut self,
        replica: &mut Replica<Waiter>,
        out: &mut Out,
        cache: &mut Cache,
        readiness: Readiness<'_>,
        now: Now,
    ) {
        if !out.has_late_retries() {
            return;
        }
        // While `out.late` is taken out, a retry that is submitted below cannot be made to wait a second time.
        let Some(mut late) = out.late.take() else { return };
        cache.now = now.local;
        out.instance = replica.instance();
        let mut index = 0;
        while index < late.waiting.len().min(AT_ONCE) {
            let key = late.waiting[index].key();
            let predecessor = key.request.predecessor().map(|request| RequestKey { request, ..key });
            let progress = if now.local >= late.waiting[index].until {
                Progress::Settled
            } else if late.waiting.iter().take(index).any(|other| Some(other.key()) == predecessor) {
                // It would be refused as out of turn.
                Progress::Waits
            } else if late.waiting[index].stage == Stage::Submitted {
                await_delivery(replica, now, &mut late.waiting[index], out)
            } else {
                self.settle(replica, out, cache, readiness, now, &mut late.waiting[index], &mut late.found)
            };
            match progress {
                Progress::Waits => index += 1,
                Progress::Advanced => {}
                Progress::Settled => {
                    late.waiting.remove(index);
                }
            }
        }
        out.late = Some(late);
    }

    /// Searches the archive for the next use of a late retry's id. The rules for late retries (R-LATE) then say whether
    /// to answer, submit or refuse the retry, or to search on.
    #[expect(clippy::too_many_arguments, reason = "each is a separate borrow")]
    fn settle(
        &self,
        replica: &mut Replica<Waiter>,
        out: &mut Out,
        cache: &mut Cache,
        readiness: Readiness<'_>,
        now: Now,
        retry: &mut Waiting,
        found_places: &mut FoundPlaces,
    ) -> Progress {
        let may_number = readiness.may_number(replica);
        let can_serve = may_number && !replica.refuses_all_requests() && retry.slot.instance == replica.instance();
        let tx = retry.slot.tx;
        let in_ledger = InLedger::of(replica.ledger(), retry.key(), tx, replica.mutation());
        let search = match search_once(cache, found_places, retry.slot.reply.address, retry.query()) {
            // Even a server that cannot serve now may be able to when the read ends.
            Err(Unread::Pending) => return Progress::Waits,
            result => result,
        };
        mutate!(RetryAcrossHoles in replica.mutation() => let search = wrongly_ignore_holes(search, in_ledger));
        if search.as_ref().is_ok_and(|search| is_needed_for(retry, search, replica.ledger(), &self.peers)) {
            replica.note_needed(now);
        }
        if !can_serve {
            return send_elsewhere(replica, retry, Unsettled::CannotServe, out);
        }
        // An error means that this archive lacks transactions which another may have.
        let Ok(search) = search else { return send_elsewhere(replica, retry, Unsettled::Gap, out) };

        let mut place = None;
        let finding = match search {
            Search::Gone => Finding::Gone,
            Search::Absent { through } => Finding::Absent(through.max(retry.after)),
            Search::Found(found) => {
                place = Some(found);
                let is_same = retry.is_copy_of(found, out.guard.rights.to(Right::Read));
                judge_match(Match { order: found.order, is_same }, retry.slot.since, retry.slot.cut(), in_ledger)
            }
        };
        // An id may have been used several times. Each search finds one use, so the retry remembers a foreign one.
        retry.is_id_taken |= matches!(finding, Finding::Taken(_));
        match judge_retry(finding, in_ledger, retry.is_id_taken) {
            Action::Answer => answer(replica, now, retry, place.expect("only a place is answered"), out),
            Action::SearchAfter(order) => {
                retry.after = order;
                cache.forget(tx);
                Progress::Advanced
            }
            Action::Submit => submit(replica, now, retry, out),
            Action::SubmitWithToken(token) => submit_with_token(replica, now, retry, token, out),
            Action::Refuse => {
                let contents_differ = true;
                replica.refuse_late(retry.key(), retry.waiter, contents_differ, out);
                Progress::Settled
            }
        }
    }
}

/// Whether no peer that takes requests could do the search that has succeeded here.
fn is_needed_for(retry: &Waiting, search: &Search<&ArchivedPlace>, ledger: &Ledger, archives: &Reports) -> bool {
    let after = match search {
        // Any archive can tell that, however recently it begins.
        Search::Gone => ledger.last_order(),
        Search::Found(_) | Search::Absent { .. } => retry.after,
    };
    !archives.has_serving_peer_with(after.next())
}

/// The mutation `RetryAcrossHoles`: takes missing transactions for proof that the id is new.
fn wrongly_ignore_holes(
    result: Result<Search<&ArchivedPlace>, Unread>,
    in_ledger: InLedger,
) -> Result<Search<&ArchivedPlace>, Unread> {
    match result {
        Ok(Search::Gone) | Err(_) => Ok(Search::Absent { through: in_ledger.least_token }),
        Ok(search) => Ok(search),
    }
}

/// Searches the archive, unless the result is remembered.
fn search_once<'a>(
    cache: &mut Cache,
    found_places: &'a mut FoundPlaces,
    client: SocketAddr,
    query: Query,
) -> Result<Search<&'a ArchivedPlace>, Unread> {
    // The borrow checker rejects `if let` here, since the other path changes `found_places`.
    if found_places.get(query).is_some() {
        return Ok(Search::Found(found_places.get(query).expect("it was just found")));
    }
    match cache.find(client, query.tx, Some(query.after))? {
        Search::Found(bytes) => {
            let Ok(Some((transaction, _))) = TransactionView::split(bytes) else { return Err(Unread::Elsewhere) };
            Ok(Search::Found(found_places.remember(query, &transaction)))
        }
        Search::Absent { through } => Ok(Search::Absent { through }),
        Search::Gone => Ok(Search::Gone),
    }
}

/// Submits a retry that has no place up to `token`. Keeps it if the ledger may withhold its refusal.
fn submit_with_token(
    replica: &mut Replica<Waiter>,
    now: Now,
    retry: &mut Waiting,
    token: OrderNo,
    out: &mut Out,
) -> Progress {
    // The retry keeps its client's token, by which a later search is judged.
    let mut slot = retry.slot.clone();
    slot.since = slot.since.max(Some(token));
    submit_slot(replica, now, retry, &slot, out)
}

/// Leaves a retry to the ledger as it has come. Keeps it if the ledger may withhold its refusal.
fn submit(replica: &mut Replica<Waiter>, now: Now, retry: &mut Waiting, out: &mut Out) -> Progress {
    let slot = retry.slot.clone();
    submit_slot(replica, now, retry, &slot, out)
}

/// Submits `slot` for a retry, which then stays in the queue until its client is sure to get a reply. A client that got
/// none would take this server for silent, and avoid it, although it may be the only one with an archive.
fn submit_slot(
    replica: &mut Replica<Waiter>,
    now: Now,
    retry: &mut Waiting,
    slot: &RequestSlot,
    out: &mut Out,
) -> Progress {
    // A copy that was in flight before has its own token, and its own way to the archive.
    let was_in_flight = replica.waiter(&retry.key()).is_some();
    retry.submit_as(slot, replica, now, out);
    if was_in_flight || !may_be_withheld(replica, retry.key(), slot.tx) {
        return Progress::Settled;
    }
    retry.stage = Stage::Submitted;
    Progress::Waits
}

/// Whether a request that was just submitted is in flight, and may end with a withheld refusal. Nothing would then
/// happen until its client's timeout, unless the request is kept here.
fn may_be_withheld(replica: &mut Replica<Waiter>, key: RequestKey, tx: TxId) -> bool {
    // In a sender's order the refusal is always sent, since it has put the requests behind it out of turn.
    replica.waiter(&key).is_some() && replica.ledger().has_id(tx) && !key.request.is_in_order()
}

/// Waits until a retry's entry is delivered. If its refusal was withheld, does what a retransmission would cause.
fn await_delivery(replica: &mut Replica<Waiter>, now: Now, retry: &mut Waiting, out: &mut Out) -> Progress {
    let key = retry.key();
    if replica.waiter(&key).is_some() {
        return Progress::Waits;
    }
    // Sending a refusal takes its retry out of the queue, so any that the session remembers was not sent.
    let is_withheld = replica.ledger().in_session(key.principal, key.session, key.request) == InSession::Refused;
    if !is_withheld {
        return Progress::Settled;
    }
    let in_ledger = InLedger::of(replica.ledger(), key, retry.slot.tx, replica.mutation());
    let Some(after) = retry.slot.since.and_then(|token| search_after(token, in_ledger)) else {
        // No archive can change the refusal, so the ledger repeats it from the session.
        return submit(replica, now, retry, out);
    };
    retry.stage = Stage::SearchingAfterRefusal;
    retry.after = after;
    Progress::Advanced
}

/// Why this server leaves a late retry to the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Unsettled {
    /// It takes no request at all now.
    CannotServe,
    /// It does not have all transactions after the token, and another archive may.
    Gap,
}

impl Unsettled {
    fn tell(self, replica: &mut Replica<Waiter>, key: RequestKey, waiter: Waiter, out: &mut Out) {
        match self {
            Self::CannotServe => replica.refuse_as_non_member(key, waiter, out),
            Self::Gap => replica.refuse_at_gap(key, waiter, out),
        }
    }
}

fn send_elsewhere(replica: &mut Replica<Waiter>, retry: &Waiting, cause: Unsettled, out: &mut Out) -> Progress {
    // A refusal says that nothing was begun here, so a retry that was begun ends without one.
    let was_begun = retry.stage != Stage::Searching || retry.entries > 0 || replica.waiter(&retry.key()).is_some();
    if !was_begun {
        cause.tell(replica, retry.key(), retry.waiter, out);
    }
    Progress::Settled
}

/// Tells a retry its place, once its session remembers that.
fn answer(
    replica: &mut Replica<Waiter>,
    now: Now,
    retry: &mut Waiting,
    place: &ArchivedPlace,
    out: &mut Out,
) -> Progress {
    match replica.confirm_place(now, retry.key(), place.order, &mut retry.entries) {
        Ok(true) => out.answer_from_archive(retry, place),
        Err(Declined::NotNow) => return Progress::Waits,
        Err(Declined::Stale) => {
            // The request is out of turn.
            let contents_differ = false;
            replica.refuse_late(retry.key(), retry.waiter, contents_differ, out);
        }
        // The session disagrees with this place, or cannot be told of it. So the ledger decides.
        Ok(false) | Err(_) => return submit(replica, now, retry, out),
    }
    Progress::Settled
}
