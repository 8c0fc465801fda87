//! Answers FIND: tells a client where its transaction was placed, or that it has no place (R-LATE).
//!
//! This is a read. It needs neither a quorum nor a stream, so any member can serve it.
//!
//! **Limits**: [`WAITING_MAX`] lookups wait for the archive, a quarter of them of one principal, each for up to
//! [`WAIT_MAX`]. Clients repeat the others.
//! **Not here**: how a search proceeds (`ordain_archive::rules::late`).

use std::collections::VecDeque;

use ordain_archive::rules::late::{Search, Step, Verdict};
use ordain_protocol::ledger::Ledger;
use ordain_protocol::mutations::Mutation;
use ordain_protocol::replica::{Answer, Now, Replica};
use ordain_protocol::requests::in_flight::RequestKey;
use ordain_types::{Instance, LocalTime, NodeId, OrderNo, ParticipantSeq, Principal, Refusal, Span, Timestamp, mutate};
use ordain_wire::answer::{AnswerHead, AnswerKind, put_parts};
use ordain_wire::client::Refused;
use ordain_wire::data::find::{Absent, Contents, Find};
use ordain_wire::history::Fit;
use ordain_wire::transaction::TransactionView;

use super::cache::{self, Cache, Unread};
use crate::limits::slots;
use crate::messages::RequestSlot;
use crate::order::readiness::Readiness;
use crate::order::{Out, Waiter};
use crate::rights::Right;

const WAITING_MAX: usize = 512;
/// So many of the oldest are looked at in one poll.
const AT_ONCE: usize = 32;
/// A lookup that its client has not repeated for this long is dropped.
const WAIT_MAX: Span = Span::secs(10);

#[derive(Clone, Copy, Debug)]
struct Lookup {
    find: Find,
    /// The instance that the client expects.
    instance: Instance,
    waiter: Waiter,
    search: Search,
    until: LocalTime,
}

/// The lookups that wait, oldest first.
#[derive(Debug)]
pub(crate) struct Lookups(VecDeque<Lookup>);

impl Lookups {
    pub(crate) const BYTES: usize = WAITING_MAX * size_of::<Lookup>();

    pub(in crate::order) fn new() -> Self {
        Self(VecDeque::with_capacity(WAITING_MAX))
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Lets all searches begin again, because what they have passed may have been of another history.
    pub(super) fn restart(&mut self) {
        for lookup in &mut self.0 {
            lookup.search = search_for(&lookup.find);
        }
    }
}

fn search_for(find: &Find) -> Search {
    Search::new(find.tx, find.after, find.landmark.cut())
}

/// The mutation `RetryAcrossHoles`: takes missing transactions for proof that the id is new.
fn wrongly_ignore_holes<T>(
    found: Result<cache::Search<T>, Unread>,
    ledger: &Ledger,
) -> Result<cache::Search<T>, Unread> {
    match found {
        Ok(cache::Search::Gone) | Err(Unread::Elsewhere) => Ok(cache::Search::Absent { through: ledger.last_order() }),
        other => other,
    }
}

/// A transaction with the id that is sought.
struct Candidate<'a, P> {
    order: OrderNo,
    ts: Timestamp,
    /// Only a transaction with data has one.
    sender: Option<Principal>,
    parts: P,
    data: &'a [u8],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Progress {
    /// It waits for the archive's thread, the peers' reports, or a barrier.
    Waits,
    /// It has taken a step, and can take the next at once.
    Advanced,
    Answered,
}

impl Out {
    /// Queues the FIND in `slot`.
    #[cold]
    pub(in crate::order) fn on_find(&mut self, slot: &RequestSlot, waiter: Waiter) {
        let find = slot.find();
        let waiting = &mut self.lookups.0;
        let until = self.now.plus(WAIT_MAX);
        let new = Lookup { find, instance: slot.instance, waiter, search: search_for(&find), until };
        let is_of_principal = |lookup: &Lookup| lookup.waiter.reply.principal == waiter.reply.principal;
        let is_repeat = |lookup: &Lookup| {
            lookup.find == find && is_of_principal(lookup) && lookup.waiter.reply.session == waiter.reply.session
        };
        if let Some(earlier) = waiting.iter_mut().find(|lookup| is_repeat(lookup)) {
            *earlier = Lookup { search: earlier.search, ..new };
        } else if waiting.len() < WAITING_MAX
            && waiting.iter().filter(|it| is_of_principal(it)).count() < WAITING_MAX / 4
        {
            waiting.push_back(new);
        } else {
            self.metrics.late_retries_dropped.add(1);
        }
    }

    /// Takes the oldest lookups as far as they can go now.
    pub(super) fn answer_lookups(
        &mut self,
        replica: &mut Replica<Waiter>,
        cache: &mut Cache,
        readiness: Readiness<'_>,
        now: Now,
    ) {
        cache.now = now.local;
        let mut index = 0;
        while index < self.lookups.0.len().min(AT_ONCE) {
            let mut lookup = self.lookups.0[index];
            let progress = if now.local >= lookup.until {
                Progress::Answered
            } else if !replica.is_member() || !readiness.may_number(replica) {
                self.refuse_lookup(&lookup, Refusal::NotMember, 0)
            } else {
                self.advance(replica, cache, now, &mut lookup)
            };
            self.lookups.0[index] = lookup;
            match progress {
                Progress::Waits => index += 1,
                Progress::Advanced => {}
                Progress::Answered => {
                    self.lookups.0.remove(index);
                }
            }
        }
    }

    /// Takes one step of a lookup, if this server follows the client's history.
    fn advance(&mut self, replica: &mut Replica<Waiter>, cache: &mut Cache, now: Now, lookup: &mut Lookup) -> Progress {
        if lookup.instance != replica.instance() {
            return self.refuse_lookup(lookup, Refusal::WrongInstance, 0);
        }
        let principal = lookup.waiter.reply.principal;
        if [Right::Write, Right::Read].iter().all(|right| !self.guard.rights.to(*right).names_any(principal)) {
            // Even the verdict that an id is taken would tell something about other senders.
            return self.refuse_lookup(lookup, Refusal::WindowExceeded, Refused::UNKNOWN);
        }
        let landmark = lookup.find.landmark;
        if landmark.cut().is_none() {
            let fit = replica.ledger().fit(landmark);
            let awaits_barrier = replica.note_fit(now, landmark, fit);
            match fit {
                Fit::Held => {}
                Fit::Ahead if awaits_barrier => return Progress::Waits,
                Fit::Ahead => return self.refuse_lookup(lookup, Refusal::NotMember, 0),
                Fit::Lost | Fit::BeyondCut => {
                    return self.refuse_lookup(lookup, Refusal::WindowExceeded, Refused::ROLLED_BACK);
                }
            }
        }
        let ledger = replica.ledger();
        match lookup.search.next_step(ledger) {
            Step::InLedger(order) => self.compare_record(ledger, order, lookup),
            Step::InArchive(after) => self.search_archive(ledger, cache, after, lookup, replica.mutation()),
            Step::End(verdict) => self.tell_verdict(ledger, verdict, lookup),
        }
    }

    fn search_archive(
        &mut self,
        ledger: &Ledger,
        cache: &mut Cache,
        after: OrderNo,
        lookup: &mut Lookup,
        mutation: Mutation,
    ) -> Progress {
        let tx = lookup.find.tx;
        let found = cache.find(lookup.waiter.reply.address, tx, Some(after));
        mutate!(RetryAcrossHoles in mutation => let found = wrongly_ignore_holes(found, ledger));
        let progress = match found {
            Err(Unread::Pending) => return Progress::Waits,
            Err(Unread::Elsewhere) => return self.refuse_lookup(lookup, Refusal::NotMember, Refused::ARCHIVE_GAP),
            Ok(cache::Search::Gone) => return self.settle_across_gone(ledger, lookup),
            Ok(cache::Search::Absent { through }) => {
                lookup.search.pass_absent(through);
                Progress::Advanced
            }
            Ok(cache::Search::Found(bytes)) => {
                let Ok(Some((view, _))) = TransactionView::split(bytes) else {
                    return self.refuse_lookup(lookup, Refusal::NotMember, Refused::ARCHIVE_GAP);
                };
                let TransactionView { order, ts, sender, data, .. } = view;
                self.compare(ledger, &Candidate { order, ts, sender, parts: || view.parts(), data }, lookup)
            }
        };
        if progress == Progress::Advanced {
            // The next step may ask the same, once the archive has grown.
            cache.forget(tx);
        }
        progress
    }

    /// Transactions that the search needs are gone. Only a record in the ledger can still settle it.
    fn settle_across_gone(&mut self, ledger: &Ledger, lookup: &mut Lookup) -> Progress {
        // A record in the ledger may lie far ahead, so the verdict must be taken before the search passes it.
        let verdict = lookup.search.verdict_at_gone();
        let in_ledger = ledger.by_tx(lookup.find.tx);
        match in_ledger.map(|order| self.compare_record(ledger, order, lookup)) {
            Some(Progress::Answered) => Progress::Answered,
            _ => self.tell_verdict(ledger, verdict, lookup),
        }
    }

    fn compare_record(&mut self, ledger: &Ledger, order: OrderNo, lookup: &mut Lookup) -> Progress {
        let record = ledger.record(order).expect("the caller has found it");
        let parts = || record.parts().map(|part| (part.id, part.seq));
        let candidate = Candidate { order, ts: record.ts(), sender: record.sender(), parts, data: record.data() };
        self.compare(ledger, &candidate, lookup)
    }

    /// Tells the client the candidate's place if that is its transaction. Otherwise the search passes it.
    fn compare<P, Parts>(&mut self, ledger: &Ledger, candidate: &Candidate<'_, P>, lookup: &mut Lookup) -> Progress
    where
        P: Fn() -> Parts,
        Parts: Iterator<Item = (NodeId, ParticipantSeq)>,
    {
        let principal = lookup.waiter.reply.principal;
        let ids = || (candidate.parts)().map(|(id, _)| id);
        let rights = &self.guard.rights;
        let may_read = ids().any(|id| rights.to(Right::Read).names(principal, id));
        let may_write = ids().all(|id| rights.to(Right::Write).names(principal, id));
        // R-SENDER: another sender's transaction counts as different, unless this principal may read it anyway.
        let is_foreign = candidate.sender.is_some_and(|sender| sender != principal) && !may_read;
        let is_same = !is_foreign && Contents::of(ids(), candidate.data) == lookup.find.contents;
        if !is_same || !lookup.search.counts(candidate.order) {
            lookup.search.pass_other(candidate.order);
            return Progress::Advanced;
        }
        if candidate.sender.is_none() && !may_read && !may_write {
            // It may be this principal's own, from before a change of rights. So it must not be called different.
            return self.refuse_lookup(lookup, Refusal::WindowExceeded, Refused::UNKNOWN);
        }
        self.tell_place(ledger, candidate, lookup);
        self.metrics.late_retries_answered.add(1);
        Progress::Answered
    }

    fn tell_place<P, Parts>(&mut self, ledger: &Ledger, place: &Candidate<'_, P>, lookup: &Lookup)
    where
        P: Fn() -> Parts,
        Parts: Iterator<Item = (NodeId, ParticipantSeq)>,
    {
        let &Candidate { order, ts, ref parts, .. } = place;
        let &Lookup { find: Find { request, depth, .. }, instance, waiter, .. } = lookup;
        if ledger.record(order).is_some() {
            let key = RequestKey { principal: waiter.reply.principal, session: waiter.reply.session, request };
            let answer = Answer::of_record(key, order, depth, instance, ledger);
            return self.queue_answers(waiter, &answer, 1, slots(parts().count(), depth.into()));
        }
        let head = AnswerHead { request, order, ts, instance, provisional: false };
        let total = u8::try_from(parts().count()).unwrap_or(u8::MAX);
        // An archived place has no histories. Its answer takes as many replies as its participants need.
        let mut first = 0;
        while first < total {
            // If no reply can be sent, the client asks again.
            let mut next = total;
            self.reply(waiter, instance, 0, |body| {
                let rest = parts().skip(first.into()).map(|(id, seq)| (id, seq, std::iter::empty()));
                next = put_parts(body, AnswerKind::Answer, &head, first..total, rest).unwrap_or(total);
            });
            first = next;
        }
    }

    fn tell_verdict(&mut self, ledger: &Ledger, verdict: Verdict, lookup: &Lookup) -> Progress {
        match verdict {
            Verdict::Taken => self.refuse_lookup(lookup, Refusal::TxDiffers, 0),
            Verdict::BeyondCut => self.refuse_lookup(lookup, Refusal::WindowExceeded, Refused::BEYOND_CUT),
            Verdict::Unknown => self.refuse_lookup(lookup, Refusal::WindowExceeded, Refused::UNKNOWN),
            Verdict::Absent => {
                let through = ledger.history_for(lookup.find.landmark, Fit::Held).newest;
                self.reply(lookup.waiter, lookup.instance, 0, |body| {
                    let fits = Absent { request: lookup.find.request, through }.put(body);
                    debug_assert!(fits.is_ok(), "an ABSENT fits every slot");
                });
                Progress::Answered
            }
        }
    }

    fn refuse_lookup(&mut self, lookup: &Lookup, reason: Refusal, detail: u8) -> Progress {
        let is_final = reason == Refusal::TxDiffers;
        let refused = Refused { request: lookup.find.request, retry_after_us: 0, reason, is_final, detail };
        self.reply(lookup.waiter, Instance::NONE, 0, |body| {
            let fits = refused.put(body);
            debug_assert!(fits.is_ok(), "a REFUSED fits every slot");
        });
        Progress::Answered
    }
}
