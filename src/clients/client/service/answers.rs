//! Gives a replica's results, tells callers why one is late, and probes the shards that the replica waits for.
//!
//! A replica says that a result has expired if it has finished the call, has no record of it, and has finished another
//! that is `keep_results` newer (R-OUTCOME).
//! **Limits**: [`LOOKUPS_MAX`] questions wait for the store.
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use ordain_service::{Presence, Record, ServiceReplica, Store};
use ordain_types::{Instance, LocalTime, NodeId, Span, Timestamp};

use super::error::ServeError;
use crate::io_thread::lock;
use crate::outcomes::Question;
use crate::outcomes::blocking::Outcomes;
use crate::outcomes::error::OutcomeError;
use crate::outcomes::responder::Reply;

/// The number of the only outcome that a service gives.
pub(super) const RESULT: u8 = 0;
const LOOKUPS_MAX: usize = 1_000;
/// Most questions come just before their results. So only a replica that has not committed for this long explains.
const EXPLAIN_AFTER: Span = Span::millis(100);
/// How long a probe waits for the shard, and the least time from one to the next.
pub(super) const PROBE_WAIT: Span = Span::millis(300);

/// What another thread gives during a long call.
pub(super) type LastGiven = Arc<Mutex<GivenRecords>>;

#[derive(Debug)]
pub(super) struct GivenRecords {
    /// The instance in which they hold.
    pub(super) instance: Instance,
    /// Those of the last batch, oldest first.
    pub(super) records: Vec<Record>,
}

#[derive(Debug)]
pub(super) struct Answers {
    pub(super) outcomes: Outcomes,
    pub(super) last_given: LastGiven,
    /// The questions about results that `outcomes` no longer has in memory.
    lookups: BTreeSet<Question>,
    /// When the replica last gave a result, or had no work.
    moved_at: LocalTime,
    probes: BTreeMap<NodeId, Probe>,
}

/// The last question to a shard that is awaited.
#[derive(Debug)]
struct Probe {
    /// Its id, until it has ended.
    question: Option<u32>,
    asked_at: LocalTime,
}

impl Answers {
    pub(super) fn new(outcomes: Outcomes) -> Self {
        Self {
            outcomes,
            last_given: Arc::new(Mutex::new(GivenRecords { instance: Instance::NONE, records: Vec::new() })),
            lookups: BTreeSet::new(),
            moved_at: LocalTime::default(),
            probes: BTreeMap::new(),
        }
    }

    /// R-SAME-INSTANCE: a start has verified the store against this instance. Nothing is answered during a start.
    pub(super) fn begin_in(&mut self, instance: Instance) {
        self.outcomes.answer_only(instance);
        *lock(&self.last_given) = GivenRecords { instance, records: Vec::new() };
    }

    /// Forgets all that a restore may have changed. The responder's memory follows in [`Self::begin_in`].
    pub(super) fn reset(&mut self) {
        self.lookups.clear();
        lock(&self.last_given).records.clear();
        for id in std::mem::take(&mut self.probes).into_values().filter_map(|probe| probe.question) {
            self.outcomes.cancel(id);
        }
    }

    /// Gives the new results, and answers the questions that have come.
    pub(super) fn answer(
        &mut self,
        replica: &mut ServiceReplica,
        store: &mut dyn Store,
        now: LocalTime,
    ) -> Result<(), ServeError> {
        if !replica.is_batch_open() {
            self.give_new_results(replica, store, now)?;
        }
        if let Some(order) = replica.knows_ids_after() {
            self.outcomes.know_ids_after(order);
        }
        if !replica.is_busy() {
            self.moved_at = now;
        }
        let is_held_up = now.since(self.moved_at) >= EXPLAIN_AFTER || replica.room_for_calls() == 0;
        for _ in 0..LOOKUPS_MAX {
            let Some(question) = self.outcomes.next_question()? else { break };
            if question.number != RESULT {
                continue;
            }
            // A question that is dropped here is repeated by its asker.
            if question.order <= replica.position().compared && self.lookups.len() < LOOKUPS_MAX {
                self.lookups.insert(question);
            } else if is_held_up {
                self.outcomes.tell_waiting(question, &replica.why_waiting(question.order));
            }
        }
        if !replica.is_batch_open() {
            while let Some(question) = self.lookups.pop_first() {
                self.look_up(question, store, replica.expired_through())?;
            }
        } else if !self.lookups.is_empty() {
            replica.on_store_wanted();
        }
        self.outcomes.flush();
        Ok(())
    }

    fn give_new_results(
        &mut self,
        replica: &mut ServiceReplica,
        store: &mut dyn Store,
        now: LocalTime,
    ) -> Result<(), ServeError> {
        let mut given = Vec::new();
        while let Some(record) = replica.next_answer() {
            self.moved_at = now;
            // If a repeat's original has expired, its caller hears that when it asks.
            if let Some(record) = with_outcome_of_original(record, store)? {
                give(&mut self.outcomes, &record)?;
                given.push(record);
            }
        }
        if !given.is_empty() {
            lock(&self.last_given).records = given;
        }
        Ok(())
    }

    /// Answers with the stored record of the call. `expired` is the time up to which a missing result has expired.
    fn look_up(&mut self, question: Question, store: &mut dyn Store, expired: Timestamp) -> Result<(), ServeError> {
        let Some(record) = store.find(question.order)? else {
            self.outcomes.tell_expired(question, expired);
            return Ok(());
        };
        match with_outcome_of_original(record, store)? {
            Some(record) => give(&mut self.outcomes, &record)?,
            None => self.outcomes.tell_expired(question, Timestamp::new(u64::MAX)),
        }
        Ok(())
    }

    /// Tells the replica what its probes have found, and begins the next ones.
    pub(super) fn probe(&mut self, replica: &mut ServiceReplica, now: LocalTime) -> Result<(), ServeError> {
        for (shard, probe) in &mut self.probes {
            if let Some(outcome) = probe.question.and_then(|id| self.outcomes.take(id)) {
                probe.question = None;
                if let Some(presence) = presence_in(outcome) {
                    replica.on_probe(*shard, presence, now);
                }
            }
        }
        self.probes.retain(|_, probe| probe.question.is_some() || now.since(probe.asked_at) < PROBE_WAIT);
        for (shard, ticket) in replica.probes() {
            if let Entry::Vacant(vacant) = self.probes.entry(shard) {
                let question = Some(self.outcomes.ask(ticket, shard, RESULT, PROBE_WAIT)?);
                vacant.insert(Probe { question, asked_at: now });
            }
        }
        Ok(())
    }
}

/// What the end of a probe says about its shard, if anything.
fn presence_in(outcome: Result<Vec<u8>, OutcomeError>) -> Option<Presence> {
    match outcome {
        Err(OutcomeError::Unattended(_)) => Some(Presence::Absent),
        Err(OutcomeError::Stalled(text)) => Some(Presence::Waiting(text)),
        // The servers may be down, or the shard's replica may be starting.
        Err(OutcomeError::Timeout) => None,
        _ => Some(Presence::Answering),
    }
}

/// R-ID-ONCE: a repeat has the outcome of its original. `None` if that has expired.
fn with_outcome_of_original(record: Record, store: &mut dyn Store) -> Result<Option<Record>, ServeError> {
    let Some(original) = record.original() else { return Ok(Some(record)) };
    let mut found = store.find(original)?;
    if let Some(found) = &mut found {
        found.ticket = record.ticket;
    }
    Ok(found)
}

pub(super) fn give(outcomes: &mut Outcomes, record: &Record) -> Result<(), OutcomeError> {
    let reply = Reply { outcome: record.result(), declined_by: record.declined_by, is_decided: true };
    outcomes.queue_reply(&record.ticket, RESULT, reply)
}
