//! Compares a replica's checksum with the decisions, and commits decided calls (R-SERVE, R-FOLLOW).
//!
//! A batch may have to end between two milestones, as when a call needs a commit of its own. Its calls are then
//! answered only after the next comparison.
use std::ops::RangeInclusive;

use ordain_types::duration::readable;
use ordain_types::{LocalTime, OrderNo, ParticipantSeq, Span, Timestamp, mutate};

use super::ServiceReplica;
use super::batch::{OpenBatch, Said};
use super::calls::Timing;
use super::seam::Seam;
use crate::ids::Identity;
use crate::position::{DataState, VotePosition};
use crate::record::{Record, original_in};
use crate::stop::{Difference, Stop};
use crate::store::{Commit, Store, StoreError};

/// The longest time between two deletions of expired results.
const EXPIRE_EVERY: Span = Span::secs(60);
/// A call is slow if it is decided this long after it was ordered.
const SLOW: Span = Span::secs(1);
/// The least time between two lines about slow calls.
const LOG_EVERY: Span = Span::secs(10);

/// The result of a comparison.
pub(super) struct Compared {
    pub(super) position: VotePosition,
    /// R-TRUST: some calls with these order numbers differ, but the operator has excused that.
    excused: Option<RangeInclusive<OrderNo>>,
}

impl ServiceReplica {
    /// The store's position after the batch's first `count` calls, which are decided and have been checked. Fails if
    /// the checksum differs at a milestone on the way.
    pub(super) fn compare(&self, count: usize) -> Result<Compared, Stop> {
        let mut position = self.position;
        let mut excused = None::<RangeInclusive<OrderNo>>;
        let mut order = self.bookmark.landmark.order;
        let mut first_uncompared = (position.compared < order).then(|| position.compared.next());
        let mut has_decline = false;
        let milestones = self.decisions.milestones.iter();
        let mut milestones = milestones.skip_while(|milestone| milestone.position < self.committed()).peekable();
        for done in 0..=count {
            if let Some(index) = done.checked_sub(1) {
                order = self.calls[index].order;
                first_uncompared.get_or_insert(order);
                position.checksum = position.checksum.map(|sum| sum.wrapping_add(self.decided_digest(index)));
                has_decline |= matches!(self.batch.tried[index].said, Said::Yes { result: Err(_), .. });
            }
            let Some(milestone) = milestones.next_if(|it| it.position == self.committed() + done as u64) else {
                continue;
            };
            let differs = position.checksum.is_some_and(|sum| sum != milestone.checksum);
            mutate!(CompareDigests => let differs = false);
            if differs {
                let Some(first) = first_uncompared.filter(|first| *first <= self.options.trust_through) else {
                    let how = if has_decline { Difference::OtherResultsOrDeclines } else { Difference::OtherResults };
                    return Err(Stop::Differs(order, how));
                };
                excused = Some(excused.map_or(first, |earlier| *earlier.start())..=order);
            }
            position.checksum = Some(milestone.checksum);
            position.compared = order;
            first_uncompared = None;
            has_decline = false;
        }
        if let Some(milestone) = self.decisions.milestone_through(self.committed() + count as u64) {
            // R-SEAM: until the store has a checksum, a restart needs this decision again.
            let is_needed = self.stored_position.checksum.is_none();
            mutate!(KeepAdoptedDecision => let is_needed = false);
            position.read = ParticipantSeq::new(milestone.last_read.get() - u64::from(is_needed));
        }
        Ok(Compared { position, excused })
    }

    /// What a decided call of the batch adds to the checksum.
    fn decided_digest(&self, index: usize) -> u64 {
        match self.batch.tried[index].said {
            Said::Yes { digest, .. } if self.decisions.counts(self.position_of(index)) => digest,
            _ => 0,
        }
    }

    /// Between two batches: compares the store with the decisions on the calls that it has.
    pub(super) fn compare_committed(&mut self, store: &mut dyn Store) -> Result<(), Stop> {
        // Such a store is from an earlier release, which committed some calls before they were decided.
        if self.position.checksum.is_none() {
            for (_, failed) in self.decisions.failures.range(..=self.committed()) {
                mutate!(StopAfterFailedCall => break);
                let is_applied = store.find(failed.order)?.is_some_and(|record| record.result().is_ok());
                let is_repeat = original_in(&failed.reason).is_some();
                if is_applied && !is_repeat && failed.order > self.options.trust_through {
                    return Err(Stop::Differs(failed.order, Difference::AppliedFailedCall));
                }
            }
            self.find_checksum()?;
        }
        let compared = self.compare(0)?;
        self.adopt(compared);
        Ok(())
    }

    /// R-SEAM: a store without a checksum adopts the next milestone's only if no call on the way would go uncompared.
    fn find_checksum(&mut self) -> Result<(), Stop> {
        mutate!(CompareAcrossSeam => return Ok(()));
        let end = self.committed();
        let next = self.decisions.milestone_from(end).filter(|next| self.decisions.next_counted(end) <= next.position);
        let Some(next) = next else { return Ok(()) };
        let order = self.bookmark.landmark.order;
        self.position.checksum = self.seam.checksum_at(end, next);
        // A store that was trusted may have committed some of those calls since.
        let is_trusted = self.options.trust_through > order || self.position.compared > OrderNo::default();
        if self.position.checksum.is_none() && !is_trusted {
            let text = format!(
                "its store is from an earlier release, and its first new results cannot be compared with those of the \
                 replica that voted first. Start it from a copy of that replica's store, or set `trust_through` to {} \
                 to go on without this comparison",
                order.next()
            );
            return Err(Stop::Store(text.into()));
        }
        if self.position.compared == OrderNo::default() {
            self.position.compared = order;
        }
        Ok(())
    }

    fn adopt(&mut self, Compared { position, excused }: Compared) {
        self.position = position;
        if position.checksum.is_some() {
            self.seam = Seam::default();
        }
        self.decisions.forget_through(self.committed(), self.bookmark.landmark.order);
        if let Some(calls) = excused {
            self.warnings.push(format!(
                "at least one transaction from {} to {} has a different result or verdict here than at the replica \
                 whose vote counted. This replica continues only because `trust_through` is set. Other participants \
                 in those transactions will not roll back, so correct their data with a compensating call",
                calls.start(),
                calls.end()
            ));
        }
    }

    /// Commits the batch, all of whose calls are decided. Returns their number.
    pub(super) fn commit(&mut self, now: LocalTime, store: &mut dyn Store) -> Result<usize, Stop> {
        let count = self.batch.tried.len();
        assert!(count > 0, "a batch that is cut before its first call has ended");
        let mut compared = self.compare(count)?;
        // R-KEEP-VOTES: a later start notices if a restore has lost the decision.
        let basis = self.decisions.milestone_from(self.position_of(count - 1)).map(|milestone| milestone.decision);
        mutate!(StoreVotePosition => let basis = None);
        compared.position.basis = basis.unwrap_or(self.position.basis);
        compared.position.attempts = 0;
        // After a failed commit, the store may be in any state, so nothing more is written.
        self.is_attempting = false;
        self.log_slowest_call(now);

        let OpenBatch { tried, cost, wasted, .. } = std::mem::take(&mut self.batch);
        let mut records = Vec::with_capacity(count);
        let mut ids = Vec::with_capacity(count);
        for (index, tried) in tried.into_iter().enumerate() {
            let record = self.record_of(index, tried.said);
            // Only the first call with an id stores it, so that all repeats find that call.
            if let (Some(Identity::New(id)), None) = (&self.calls[index].identity, record.original()) {
                ids.push(*id);
            }
            records.push((self.calls[index].transaction().ts, record));
        }
        let bookmark = self.calls[count - 1].transaction().bookmark();
        let expire_before = self.next_expiry(records[count - 1].0);
        let votes = compared.position.to_string();
        // If the commit fails, the store is left amid its batch.
        self.batch.is_store_open = true;
        store.commit(&Commit { bookmark, records: &records, expire_before, ids: &ids, votes: &votes })?;
        self.batch.is_store_open = false;

        self.bookmark = bookmark;
        self.stored_position = compared.position;
        self.calls.on_committed(count);
        self.adopt(compared);
        self.unanswered.extend(records.into_iter().map(|(_, record)| record));
        self.pace.on_commit(count, cost, wasted);
        self.voting.on_committed(bookmark.landmark.order);
        Ok(count)
    }

    /// Between two batches: commits these two fields of the position. The others stay as they were stored, because
    /// their newer values rest on decisions that a restore may still lose unnoticed.
    pub(super) fn commit_marks(
        &mut self,
        data: DataState,
        attempts: u8,
        store: &mut dyn Store,
    ) -> Result<(), StoreError> {
        let position = VotePosition { data, attempts, ..self.stored_position };
        if position != self.stored_position {
            let bookmark = store.bookmark()?;
            let votes = position.to_string();
            store.commit(&Commit { bookmark, records: &[], expire_before: None, ids: &[], votes: &votes })?;
            self.stored_position = position;
            self.position = VotePosition { data, attempts, ..self.position };
        }
        Ok(())
    }

    fn record_of(&self, index: usize, said: Said) -> Record {
        let call = &self.calls[index];
        let ticket = call.transaction().ticket();
        match (self.decisions.failures.get(&self.position_of(index)), said) {
            // R-ID-ONCE: a repeat gets its original's outcome, whichever shard has failed it, and for whatever reason.
            (Some(failed), _) => {
                let reason = call.why_taken().unwrap_or(&failed.reason);
                Record::new(ticket, Err(reason.to_owned()), failed.service)
            }
            (None, Said::Yes { result, .. }) => Record::new(ticket, result, self.options.service),
            // Not reached, since a decided success without a result is run again before its commit.
            (None, _) => Record::new(ticket, Err("the call has not run".to_owned()), self.options.service),
        }
    }

    /// The time before which results have expired, if it is time to delete them.
    fn next_expiry(&mut self, newest: Timestamp) -> Option<Timestamp> {
        let keep_results = self.options.keep_results;
        if newest.since(self.expired_at) < EXPIRE_EVERY.min(keep_results) {
            return None;
        }
        self.expired_at = newest;
        Some(Timestamp::new(newest.get().saturating_sub(keep_results.get())))
    }

    /// No commit so far has deleted the result of a call with a later timestamp than this.
    #[must_use]
    pub fn expired_through(&self) -> Timestamp {
        // A landmark has a hash in place of its timestamp's low bits.
        let newest = self.bookmark.landmark.stamp | u64::from(u16::MAX);
        Timestamp::new(newest.saturating_sub(self.options.keep_results.get()))
    }

    /// Of the batch's slow calls, logs the one that has spent the most time here, and so has held up the others.
    fn log_slowest_call(&mut self, now: LocalTime) {
        if self.slow_call_logged_at.is_some_and(|logged_at| now.since(logged_at) < LOG_EVERY) {
            return;
        }
        let slow_calls = (0..self.batch.tried.len()).filter_map(|index| {
            let call = &self.calls[index];
            let milestone = self.decisions.milestone_from(self.position_of(index))?;
            // Both timestamps are in cluster time, so this host's clock does not matter.
            let total = milestone.ts.since(call.transaction().ts);
            let since_tried = milestone.read_at.since(call.timing.tried_at?);
            (total >= SLOW).then_some((index, total, since_tried.min(total)))
        });
        // All calls of a vote wait for its slowest, so the time in the function comes first.
        let blame = |index: usize| (self.calls[index].timing.awaited.is_some(), self.calls[index].timing.running);
        let rank = |(index, ..): &(usize, Span, Span)| (blame(*index).1 >= Span::new(SLOW.get() / 2), blame(*index));
        let Some((index, total, since_tried)) = slow_calls.max_by_key(rank) else { return };
        let Timing { running, awaited, .. } = self.calls[index].timing;
        let awaited = awaited.map_or("the decision".to_owned(), |shard| format!("service {shard}"));
        self.warnings.push(format!(
            "call {} (transaction {}) was slow. It took {}: {} in the queue, {} in the function, and {} waiting for \
             {awaited}",
            self.position_of(index),
            self.calls[index].order,
            readable(total.get()),
            readable(total.get() - since_tried.get()),
            readable(running.get()),
            readable(since_tried.get().saturating_sub(running.get())),
        ));
        self.slow_call_logged_at = Some(now);
    }
}
