//! Gives a replica's results and verdicts, and asks for those of others.
//!
//! A replica says that a result has expired if it has finished the call, has no record of it, and has finished another
//! that is `keep_results` newer (R-OUTCOME).
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};

use ordain_types::{Instance, NodeId, OrderNo, Span, Timestamp};

use super::error::ServeError;
use super::settings::Settings;
use super::store::{Record, Store};
use crate::io_thread::lock;
use crate::outcomes::blocking::Outcomes;
use crate::outcomes::decline;
use crate::outcomes::error::OutcomeError;
use crate::outcomes::responder::Reply;
use crate::outcomes::ticket::Ticket;
use crate::subscription::batch::Transaction;

/// The numbers of the outcomes that a service gives.
pub(super) const RESULT: u8 = 0;
pub(super) const VERDICT: u8 = 1;
/// The most records that are looked up between two batches.
const LOOKUPS_MAX: usize = 1_000;

/// An outcome, or the reason of the failure in its place.
type Outcome = Result<Vec<u8>, String>;

/// What another thread gives during a long call.
pub(super) type Unsettled = Arc<Mutex<GivenRecords>>;

#[derive(Debug)]
pub(super) struct GivenRecords {
    /// The instance in which they hold.
    pub(super) instance: Instance,
    /// The records that were given, but are not yet settled, oldest first.
    pub(super) records: VecDeque<Record>,
}

/// The last calls whose outcomes may be given.
#[derive(Clone, Copy, Debug)]
pub(super) struct Through {
    pub(super) results: OrderNo,
    pub(super) verdicts: OrderNo,
    /// The timestamp up to which a missing result has expired.
    pub(super) expired: Timestamp,
}

#[derive(Debug)]
enum Question {
    Open(u32),
    Answered(Outcome),
}

#[derive(Debug)]
pub(super) struct Answers {
    pub(super) outcomes: Outcomes,
    /// Committed records that are yet to be given, oldest first.
    pub(super) committed: VecDeque<Record>,
    /// The last of those whose verdict was given ahead of its result.
    verdicts_given: OrderNo,
    pub(super) unsettled: Unsettled,
    /// The questions about the current call, by participant and number.
    questions: BTreeMap<(NodeId, u8), Question>,
    /// The current call's verdict, if that has left. It is stored only with the result.
    sent_verdict: Option<(Ticket, Vec<u8>)>,
}

impl Answers {
    pub(super) fn new(outcomes: Outcomes) -> Self {
        Self {
            outcomes,
            committed: VecDeque::new(),
            verdicts_given: OrderNo::default(),
            unsettled: Arc::new(Mutex::new(GivenRecords { instance: Instance::NONE, records: VecDeque::new() })),
            questions: BTreeMap::new(),
            sent_verdict: None,
        }
    }

    /// An outcome of the current call, once it has come. The first use asks for it.
    pub(super) fn ask(
        &mut self,
        call: &Transaction<'_>,
        participant: NodeId,
        number: u8,
    ) -> Result<Option<Outcome>, OutcomeError> {
        let key = (participant, number);
        let id = match self.questions.get(&key) {
            Some(Question::Answered(outcome)) => return Ok(Some(outcome.clone())),
            Some(Question::Open(id)) => *id,
            None => self.outcomes.ask(&call.ticket(), participant, number, Span::new(u64::MAX))?,
        };
        let outcome = match self.outcomes.take(id) {
            None => None,
            Some(Ok(bytes)) => Some(Ok(bytes)),
            Some(Err(OutcomeError::Failed(reason))) => Some(Err(reason)),
            Some(Err(OutcomeError::Declined(text))) => Some(Err(decline::reason_of(&text))),
            // An expired outcome is no failure of the call. Another replica may have it, so the next use asks again.
            Some(Err(OutcomeError::Expired)) => {
                self.questions.remove(&key);
                return Ok(None);
            }
            Some(Err(error)) => {
                self.questions.remove(&key);
                return Err(error);
            }
        };
        self.questions.insert(key, outcome.clone().map_or(Question::Open(id), Question::Answered));
        Ok(outcome)
    }

    pub(super) fn send_verdict(&mut self, ticket: Ticket, verdict: Vec<u8>) -> Result<(), OutcomeError> {
        self.outcomes.queue(&ticket, VERDICT, Ok(&verdict))?;
        self.sent_verdict = Some((ticket, verdict));
        Ok(())
    }

    pub(super) fn sent_verdict(&self) -> Option<&Vec<u8>> {
        self.sent_verdict.as_ref().map(|(_, verdict)| verdict)
    }

    pub(super) fn note_settled(&self, through: OrderNo) {
        let mut unsettled = lock(&self.unsettled);
        let count = unsettled.records.partition_point(|record| record.order() <= through);
        unsettled.records.drain(..count);
    }

    /// R-SAME-INSTANCE: a start has verified the store against this instance. Nothing is answered during a start.
    pub(super) fn begin_in(&mut self, instance: Instance) {
        self.outcomes.answer_only(instance);
        let mut unsettled = lock(&self.unsettled);
        assert!(unsettled.records.is_empty(), "a start follows a reset");
        unsettled.instance = instance;
    }

    /// Forgets all that a restore may have changed. The responder's memory follows in [`Self::begin_in`].
    pub(super) fn reset(&mut self) {
        self.end_call();
        self.committed.clear();
        self.verdicts_given = OrderNo::default();
        lock(&self.unsettled).records.clear();
    }

    /// Forgets the current call.
    pub(super) fn end_call(&mut self) {
        self.sent_verdict = None;
        while let Some((_, question)) = self.questions.pop_first() {
            if let Question::Open(id) = question {
                self.outcomes.cancel(id);
            }
        }
    }

    pub(super) fn give(&mut self, settings: &Settings, record: &Record) -> Result<(), OutcomeError> {
        give_result(&mut self.outcomes, settings, record)?;
        give_verdict(&mut self.outcomes, record)
    }

    /// Gives the verdicts, up to `through`, of committed calls whose results may not be given yet.
    fn give_verdicts_ahead(&mut self, through: OrderNo) -> Result<(), OutcomeError> {
        let first = self.committed.partition_point(|record| record.order() <= self.verdicts_given);
        for record in self.committed.range(first..).take_while(|record| record.order() <= through) {
            give_verdict(&mut self.outcomes, record)?;
            self.verdicts_given = record.order();
        }
        Ok(())
    }

    /// Gives the new outcomes, and answers the questions about those that `outcomes` no longer has in memory. A
    /// question about a later call is dropped, and its asker repeats it.
    pub(super) fn answer(
        &mut self,
        settings: &Settings,
        store: &mut dyn Store,
        through: Through,
    ) -> Result<(), ServeError> {
        while self.committed.front().is_some_and(|record| record.order() <= through.results)
            && let Some(record) = self.committed.pop_front()
        {
            self.give(settings, &record)?;
            lock(&self.unsettled).records.push_back(record);
        }
        self.give_verdicts_ahead(through.verdicts)?;
        for _ in 0..LOOKUPS_MAX {
            let Some(question) = self.outcomes.next_question()? else { break };
            let last_order = if question.number == RESULT { through.results } else { through.verdicts };
            // The current call has no record or result yet. Any question about it gets all that there is so far: the
            // verdict, from memory.
            if let Some((ticket, verdict)) = &self.sent_verdict
                && ticket.order() == question.order
            {
                self.outcomes.queue(ticket, VERDICT, Ok(verdict))?;
            } else if matches!(question.number, RESULT | VERDICT) && question.order <= last_order {
                self.answer_from_store(settings, store, question, through.expired)?;
            }
        }
        self.outcomes.flush();
        Ok(())
    }

    /// Answers with the stored record of the call. `expired` is the time up to which a missing result has expired.
    fn answer_from_store(
        &mut self,
        settings: &Settings,
        store: &mut dyn Store,
        question: crate::outcomes::Question,
        expired: Timestamp,
    ) -> Result<(), ServeError> {
        match store.find(question.order)? {
            Some(record) if question.number == RESULT => give_result(&mut self.outcomes, settings, &record)?,
            Some(record) => self.outcomes.queue(&record.ticket, VERDICT, record.verdict())?,
            None if question.number == RESULT => self.outcomes.tell_expired(question, expired),
            None => {}
        }
        Ok(())
    }
}

pub(super) fn give_result(outcomes: &mut Outcomes, settings: &Settings, record: &Record) -> Result<(), OutcomeError> {
    let reply = Reply { outcome: record.result(), declined_by: decliner_of(settings, record), is_decided: false };
    outcomes.queue_reply(&record.ticket, RESULT, reply)
}

/// The shard that has declined a call, as far as its record tells.
fn decliner_of(settings: &Settings, record: &Record) -> Option<NodeId> {
    if !record.is_declined() {
        return None;
    }
    let is_partner = |id: &NodeId| *id != settings.service && settings.together.shards.contains(id);
    let may_be_partners_decline = record.ticket.participants.iter().any(is_partner);
    if may_be_partners_decline { record.declined_by } else { Some(settings.service) }
}

fn give_verdict(outcomes: &mut Outcomes, record: &Record) -> Result<(), OutcomeError> {
    if record.ticket.participants.len() > 1 {
        outcomes.queue(&record.ticket, VERDICT, record.verdict())?;
    }
    Ok(())
}
