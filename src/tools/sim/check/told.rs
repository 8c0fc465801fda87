//! Checks what the library tells its users against the reference ledger (I18, I20 to I22).
//!
//! **Why besides `replies`.** Every reply of every server may be true, and a client may still conclude the wrong thing.
use std::ops::Range;

use ordain_client::query::Record;
use ordain_client::{Batch, OrderError, Place, SendError};
use ordain_wire::command::BacklogState;
use ordain_wire::data::cursor::CursorId;
use ordain_wire::records::{Lookup, Page};

use super::{Broken, Checks, index};
use crate::model::data::{Data, Shown, shown};
use crate::model::{Key, Model};
use crate::workload::{Ask, Workload};

/// The cursors that a call is about.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Asked {
    One(CursorId),
    Unnamed,
    All,
}

impl Model {
    /// The last number of a participant's sequence, or of the whole order.
    pub(crate) fn last_of(&self, id: Option<u32>) -> u64 {
        id.map_or(self.last(), |id| self.sequence(id, u64::MAX).len() as u64)
    }

    /// The order number at a position of that sequence.
    pub(crate) fn order_at(&self, id: Option<u32>, seq: u64) -> Option<u64> {
        id.map_or(Some(seq), |id| self.sequence(id, u64::MAX).get(index(seq)).copied())
    }
}

impl Checks {
    /// I20: a place is that of the call which was sent under these keys. A lookup may find any place that
    /// the same transaction has.
    pub(crate) fn told_place(&self, ask: &Ask, keys: &[Key], was_sought: bool, place: &Place) -> Result<(), Broken> {
        if self.instances > 1 && self.configuration.is_none_or(|held| held.instance != place.instance) {
            // The reference ledger has gone with that instance.
            return Ok(());
        }
        let order = place.order.get();
        let is_its = (was_sought || keys.iter().any(|key| self.model.is_answer(key, order)))
            && self.model.record(order).is_some_and(|record| record.body == ask.body);
        hold!(is_its, "I20", "{ask:?}, sent as {keys:?}, is told {place:?}");
        let parts: Vec<_> = place.parts().map(|part| (part.id.get(), part.seq.get())).collect();
        self.record(order, place.ts.get(), place.tx, &parts)?;
        for part in place.parts() {
            // The server's history ends where its retention did, which was not past the reference ledger's.
            let history = |from| self.model.history(part.id.get(), order, ask.depth.into(), from);
            let most = history(0);
            let least = history(self.model.retained_from());
            let told: Vec<_> = part.history.iter().map(|(order, tx)| (order.get(), *tx)).collect();
            hold!(most.starts_with(&told) && told.starts_with(&least), "I20", "{place:?} has the history {most:?}");
        }
        Ok(())
    }

    /// I20: a call that is said to have no place has none, and never gets one.
    pub(crate) fn told_no_place(&mut self, keys: &[Key], error: &SendError, workload: &Workload) -> Result<(), Broken> {
        // The ledger remembers one outcome for a request number, so nothing is promised to two clients that share it.
        let is_own = |key: &&Key| workload.attempts(key).len() == 1;
        // `RequestDiffers` has a cause only if two requests were sent under one key.
        let is_wrong = match error {
            SendError::Order(OrderError::RequestDiffers) => keys.iter().all(|key| is_own(&key)),
            SendError::Order(
                OrderError::Malformed(_) | OrderError::Version { .. } | OrderError::InstanceChanged(_),
            ) => true,
            _ => false,
        };
        hold!(!is_wrong, "refusals", "{keys:?} is told for no cause: {error}");
        for key in keys.iter().filter(is_own) {
            self.without_place.insert(*key, error.to_string());
            self.stays_without_place(key)?;
        }
        Ok(())
    }

    pub(super) fn stays_without_place(&self, key: &Key) -> Result<(), Broken> {
        let Some((told, order)) = self.without_place.get(key).zip(self.model.answer(key)) else { return Ok(()) };
        Err(Broken {
            rule: "I20",
            what: format!("a call has number {order}, and is told that it has none: {told}; {key:?}"),
        })
    }

    /// I21: a batch holds exactly the transactions that follow number `last` of its sequence.
    pub(crate) fn told_batch(&self, id: Option<u32>, last: u64, batch: &Batch) -> Result<(), Broken> {
        let is_next = batch.position().seq.get() == last + batch.len() as u64 && batch.iter().count() == batch.len();
        hold!(is_next, "I21", "{batch:?} follows number {last} of {id:?}");
        for (tx, seq) in batch.iter().zip(last + 1..) {
            let order = self.model.order_at(id, seq);
            hold!(order == Some(tx.order.get()), "I21", "number {seq} of {id:?} is {order:?}, not {}", tx.order);
        }
        self.contents(batch).map(drop)
    }

    /// Checks each transaction with its data, and returns their records.
    fn contents(&self, batch: &Batch) -> Result<Vec<Record>, Broken> {
        let mut records = Vec::new();
        for read in batch.iter() {
            let record = Record { order: read.order, ts: read.ts, tx: read.tx, parts: read.parts().collect() };
            self.told_record(&record)?;
            self.record_data(read.order, read.sender, read.data)?;
            records.push(record);
        }
        Ok(records)
    }

    fn told_record(&self, record: &Record) -> Result<(), Broken> {
        let parts: Vec<_> = record.parts.iter().map(|(id, seq)| (id.get(), seq.get())).collect();
        self.record(record.order.get(), record.ts.get(), record.tx, &parts)
    }

    /// I21: what a subscriber at `last` is said to have missed is neither retained, nor kept or archived for it.
    pub(crate) fn told_gone(&self, id: Option<u32>, last: u64, gone: Range<u64>) -> Result<(), Broken> {
        let registered = self.model.data.registered.get(&id);
        let archived = self.model.data.left_to_archives(id);
        // The gap follows `last` at once, and ends before retention, the backlog and the archives' part begin.
        let is_gone = gone.start == last + 1
            && !gone.is_empty()
            && self.model.order_at(id, gone.end - 1).is_some_and(|order| order < self.model.retained_from())
            && registered.is_none_or(|it| it.start >= gone.end - 1)
            && (archived.is_empty() || gone.end <= *archived.start());
        hold!(is_gone, "I21", "{gone:?} of {id:?} are said to be gone, after {last}; it is {registered:?}");
        Ok(())
    }

    /// I21: a page holds the records that were asked for, without a gap.
    pub(crate) fn told_records(&self, lookup: Lookup, page: Page, records: &[Record]) -> Result<(), Broken> {
        for (record, number) in records.iter().zip(page.from..) {
            let is_asked = match lookup {
                Lookup::Tx(tx) => record.tx == tx,
                Lookup::Order(_) => record.order.get() == number,
                Lookup::Participant(id, _) => record.seq(id).is_some_and(|seq| seq.get() == number),
            };
            hold!(is_asked, "I21", "{lookup:?} returns {page:?} with {record:?} as number {number}");
            self.told_record(record)?;
        }
        Ok(())
    }

    /// Like `told_records`, and checks the data too.
    pub(crate) fn told_transactions(&self, lookup: Lookup, page: Page, batch: &Batch) -> Result<(), Broken> {
        self.told_records(lookup, page, &self.contents(batch)?)
    }

    /// I22: an acknowledgement that is said to be in force has come into force.
    pub(crate) fn told_acknowledged(&self, id: CursorId, seq: u64) -> Result<(), Broken> {
        let holds = |data: &Data| data.cursors.get(&id).is_some_and(|it| it.acked >= seq);
        let now = self.model.data.cursors.get(&id);
        hold!(self.data_states.iter().rev().any(holds), "I22", "{seq} is confirmed to {id}; it is {now:?}");
        Ok(())
    }

    /// I18: the registrations that a call returns, of one cursor or of all, held at some moment of the call. `began` is
    /// how many entries had been delivered anywhere at its start. A list of several pages has a moment for each.
    pub(crate) fn told_registered(&self, began: u64, id: Asked, states: &[BacklogState]) -> Result<(), Broken> {
        let is_asked = |other: &CursorId| match id {
            Asked::One(id) => id == *other,
            Asked::Unnamed => !other.is_named(),
            Asked::All => true,
        };
        let held = |data: &Data| data.shown().filter(|(other, _)| is_asked(other)).collect();
        let empty = Data::default();
        // There is one state after each entry, and the empty one before all. The range only counts how many to take.
        let meanwhile = self.data_states.iter().rev().chain([&empty]).zip(began..=self.model.delivered);
        let mut moments: Vec<_> = meanwhile.map(|(data, _)| held(data)).collect();
        moments.reverse();
        let told: Vec<_> = states.iter().map(shown).collect();
        let is_true = if matches!(id, Asked::All) { is_paged_from(&moments, &told) } else { moments.contains(&told) };
        hold!(is_true, "I18", "a reader of {id:?} sees {states:?} after entry {began}");
        Ok(())
    }
}

/// How many cursors a server's reply has room for (`REPLY_MAX`). Lists with other pages fail the check.
const PAGE: usize = 4;

/// Whether each page of `told` held at one of the moments, and none at an earlier one than the page before.
fn is_paged_from(moments: &[Vec<Shown>], told: &[Shown]) -> bool {
    // Where a page may begin, and what is left to explain from there.
    let mut starts = vec![(CursorId::default(), told)];
    for all in moments {
        let mut at = 0;
        while let Some(&(from, left)) = starts.get(at) {
            let rest = &all[all.partition_point(|(id, _)| *id < from)..];
            if rest == left {
                return true;
            }
            // The last cursor of a page is read again with the next.
            if rest.len() > PAGE
                && let Some(left) = left.strip_prefix(&rest[..PAGE - 1])
                && !starts.contains(&(rest[PAGE - 1].0, left))
            {
                starts.push((rest[PAGE - 1].0, left));
            }
            at += 1;
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_moves_on_in_time_only_between_pages() {
        let list = |values: &[u64]| -> Vec<Shown> {
            (0..).zip(values).map(|(id, value)| (ordain_types::NodeId::new(id).into(), [*value; 5])).collect()
        };
        let is_true = |told: &[u64]| is_paged_from(&[list(&[1; 5]), list(&[2; 5])], &list(told));
        assert!(is_true(&[1; 5]) && is_true(&[1, 1, 1, 2, 2]));
        assert!(!is_true(&[2, 2, 2, 1, 1]) && !is_true(&[1, 2, 2, 2, 2]) && !is_true(&[1; 3]));
    }
}
