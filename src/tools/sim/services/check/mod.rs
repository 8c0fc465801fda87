//! Compares what the ledger has decided, replicas hold and callers have heard with a serial execution of the order.
//!
//! With a restore there are two histories, and each event is compared with the one in which it took place.
//! **Invariant**: an excuse covers only the calls that its reason can affect. `tests` shows where each one ends.
mod decisions;
mod lost_calls;
mod report;
mod serial;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use ordain_types::NodeId;
use ordain_wire::data::cursor::CursorId;
use ordain_wire::data::voting::Message;

pub(super) use self::decisions::{is_decision, message_in};
pub(super) use self::serial::calls_in;
use self::serial::{Fate, Serial};
use super::bank::is_declined;
use super::coverage::Tried;
use super::log::{Committed, FailedByVeto, FreshRead, Heard, Row};
use super::plan::Trouble;
use super::world::World;
use crate::check::{Broken, hold};

/// Whether a database may have this row, as its call with this index.
fn is_right(serial: &Serial<'_>, shard: NodeId, index: usize, row: &Row) -> bool {
    let is_in_place = serial.steps_of(shard).get(index).is_some_and(|(call, _)| *call == row.call);
    match serial.fates.get(&row.call) {
        Some(Fate::Repeat(original)) => is_in_place && row.original == Some(original.0),
        _ => is_in_place && row.original.is_none() && serial.allows(shard, row.call, &row.outcome),
    }
}

/// I52: if the operator is told that a call fails, it has no effects.
fn check_veto(serial: &Serial<'_>, failed: &FailedByVeto) -> Result<(), Broken> {
    let is_applied = matches!(serial.fates.get(&failed.call), Some(Fate::Success(_)));
    let FailedByVeto { shard, call: (order, _), .. } = failed;
    hold!(!is_applied, "I52", "the operator was told that call {order} fails at shard {shard}");
    Ok(())
}

/// I55: a fresh read sees a prefix of the serial execution, with every call up to the order number `delivered`.
/// Whatever an earlier call or read has shown was delivered, so this makes reads linearizable.
fn check_fresh_read(serial: &Serial<'_>, read: &FreshRead, delivered: usize) -> Result<(), Broken> {
    let shard = read.shard;
    for (index, row) in read.rows.iter().enumerate() {
        let order = row.call.0;
        hold!(serial.fates.contains_key(&row.call), "I55", "a fresh read sees call {order}, which is lost");
        hold!(
            is_right(serial, shard, index, row),
            "I55",
            "a fresh read sees the outcome {:.80?} of {order}",
            row.outcome
        );
    }
    if let Some(((missing, _), _)) = serial.steps_of(shard).get(read.rows.len()) {
        let is_later = missing.get() > delivered as u64;
        hold!(is_later, "I55", "a read of shard {shard} is stale: it lacks call {missing}");
    }
    Ok(())
}

impl World {
    pub(super) fn check(&self) -> Result<(), Broken> {
        let serial = self.execute_all(&self.cluster.order)?;
        for tried in serial.tried.iter().chain(&serial.decisions.tried) {
            self.count(*tried);
        }
        let before_restore = self.restore.as_ref().map(|restore| self.execute_all(&restore.old_order)).transpose()?;
        // Without a restore, all events count as later than it, so nothing is compared with `old`.
        let old = before_restore.as_ref().unwrap_or(&serial);
        let restored_at = self.restore.as_ref().map_or(0, |restore| restore.boots_at);

        let log = self.log.borrow();
        for commit in &log.commits {
            // A replica that was frozen goes on in the old history until it hears of the restore. Then it starts again.
            let is_old = self.restore.as_ref().is_some_and(|restore| commit.instance != restore.instance);
            self.check_commit(if is_old { old } else { &serial }, commit)?;
        }
        self.check_databases(&serial)?;
        // An answer from an old server may have been on its way for long.
        let is_lost = |heard: &Heard| self.restore.as_ref().is_some_and(|restore| restore.is_lost(heard.call));
        let (earlier, later): (Vec<_>, Vec<_>) = log.heard.iter().partition(|it| it.at < restored_at || is_lost(it));
        self.check_answers(old, &earlier)?;
        self.check_answers(&serial, &later)?;
        for read in &log.fresh_reads {
            match self.restore.as_ref().filter(|_| !read.is_after_restore) {
                None => check_fresh_read(&serial, read, read.ordered)?,
                Some(_) if read.ended_at < restored_at => check_fresh_read(old, read, read.ordered)?,
                // It spans the restore, so the servers of either history may have confirmed it.
                Some(restore) => check_fresh_read(old, read, read.ordered)
                    .or_else(|_| check_fresh_read(&serial, read, read.ordered.min(restore.cut)))?,
            }
        }
        for failed in &log.failed_by_veto {
            check_veto(if failed.at < restored_at { old } else { &serial }, failed)?;
        }
        let has_expired = log.coverage.has(Tried::Expired);
        hold!(self.plan.expires_results || !has_expired, "I52", "a result has expired before its time");
        let is_found = log.coverage.has(Tried::StopForName);
        hold!(self.plan.trouble != Trouble::Namesake || is_found, "I53", "two processes run under one name");
        Ok(())
    }

    /// I51: a replica commits only calls that were decided by then, and with the effects of the serial execution.
    fn check_commit(&self, serial: &Serial<'_>, commit: &Committed) -> Result<(), Broken> {
        let Committed { shard, after, .. } = *commit;
        let cursor = self.replicas[commit.replica].cursor;
        for (index, row) in (after..).zip(&commit.rows) {
            let order = row.call.0;
            let Some(fate) = serial.fates.get(&row.call) else {
                let what = format!("{cursor} has committed call {order}, which is not of the history that it names");
                return Err(Broken { rule: "I51", what });
            };
            let was_decided = serial.decisions.told.get(&(shard, order)).is_some_and(|told| told.at <= commit.at);
            let is_old = order <= self.log.borrow().upgraded_at;
            hold!(was_decided || is_old, "I51", "{cursor} has committed call {order} before its decision");
            let outcome = &row.outcome;
            hold!(
                is_right(serial, shard, index, row),
                "I50",
                "{cursor} has {outcome:.80?} for {order}, not {fate:.80?}"
            );
        }
        let (last, expected) = serial.steps_of(shard)[after + commit.rows.len() - 1];
        let is_known = !matches!(serial.fates[&last], Fate::Unknown | Fate::Repeat(_));
        hold!(!is_known || commit.account == expected, "I50", "{cursor} has {:?}, not {expected:?}", commit.account);
        Ok(())
    }

    /// I50: each database has all calls, and the results and the account of the serial execution.
    fn check_databases(&self, serial: &Serial<'_>) -> Result<(), Broken> {
        for replica in self.live_replicas() {
            let (shard, cursor) = (replica.shard, replica.cursor);
            let tables = replica.disk.borrow();
            let steps = serial.steps_of(shard);
            hold!(tables.rows.len() == steps.len(), "I50", "{cursor} has other calls than the order");
            for (index, row) in tables.rows.iter().enumerate() {
                let fate = serial.fates.get(&row.call);
                let is_right = is_right(serial, shard, index, row) && !matches!(fate, Some(Fate::Unknown));
                hold!(is_right, "I50", "{cursor} has {:.80?} for {}, not {fate:.80?}", row.outcome, row.call.0);
            }
            let expected = steps.last().map(|(_, account)| *account).unwrap_or_default();
            hold!(tables.account == expected, "I50", "{cursor} has {:?}, not {expected:?}", tables.account);
        }
        for peers in self.replicas.chunks(self.plan.replicas) {
            // The operator sets `trust_through` only for a difference that a replica has found.
            let is_found = peers.iter().any(|replica| replica.trust_through.get() > 0);
            for replica in peers.iter().filter(|_| !is_found) {
                for (row, of_peer) in replica.disk.borrow().rows.iter().zip(&peers[0].disk.borrow().rows) {
                    let is_same = row.outcome == of_peer.outcome;
                    hold!(is_same, "I50", "replicas differ unseen: {:.80?}, {:.80?}", row.outcome, of_peer.outcome);
                }
            }
        }
        Ok(())
    }

    /// I52: a caller hears only what a store has, what the serial execution gives, and what earlier callers have heard.
    fn check_answers(&self, serial: &Serial<'_>, answers: &[&Heard]) -> Result<(), Broken> {
        let mut results = BTreeMap::new();
        for heard in answers {
            let Heard { shard, outcome, .. } = heard;
            let order = heard.call.0;
            let original = serial.original_of(heard.call);
            let fate = serial.fates.get(&original);
            let is_right = serial.allows(*shard, original, outcome);
            hold!(is_right, "I52", "call {order} is answered with {outcome:.80?}, not {fate:.80?}");
            hold!(self.was_committed(heard), "I52", "call {order} is answered before any commit");

            // A replica with `trust_through` answers with its own result.
            let is_trusted = self.replicas.iter().any(|it| it.shard == *shard && original.0 <= it.trust_through);
            let first = *results.entry((*shard, original)).or_insert(outcome.as_ref().ok());
            hold!(is_trusted || first == outcome.as_ref().ok(), "I52", "the answer to call {order} has changed");

            if let Some(Fate::Failure(failure)) = fate
                && is_declined(outcome)
                && !failure.has_any_reason
            {
                let gives_it =
                    |(by, reason): &(NodeId, String)| Some(*by) == heard.declined_by && Err(reason) == outcome.as_ref();
                // An earlier release has not always stored who declined.
                let is_unsaid = heard.declined_by.is_none() && original.0 <= self.log.borrow().upgraded_at;
                let is_true = is_unsaid || failure.reasons.iter().any(gives_it);
                hold!(is_true, "I56", "call {order} is said to be declined by {:?}", heard.declined_by);
            }
        }
        Ok(())
    }

    /// Whether a store had the call when it was answered. Any shard may tell of a failure.
    fn was_committed(&self, heard: &Heard) -> bool {
        let log = self.log.borrow();
        let may_answer = |commit: &&Committed| commit.shard == heard.shard || heard.outcome.is_err();
        let commits = log.commits.iter().take_while(|commit| commit.at <= heard.at).filter(may_answer);
        heard.call.0 <= log.upgraded_at || commits.flat_map(|commit| &commit.rows).any(|row| row.call == heard.call)
    }

    pub(super) fn has_said_hello(&self, cursor: CursorId) -> bool {
        self.cluster.order.iter().filter_map(message_in).any(|(service, message)| {
            let has_name = matches!(message, Message::Hello { replica, .. } if replica == cursor.name());
            has_name && cursor.participant() == Some(service)
        })
    }
}
