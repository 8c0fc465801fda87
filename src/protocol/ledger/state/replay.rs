//! Continues the ledger of a backup with the transactions that an archive holds after it (R-CUT).
//!
//! **Why not by delivery.** They have their numbers already. An archive has neither their sessions nor the commands
//! between them, so no rule may refuse one.
//! **Invariant**: each gets exactly the numbers that it had.

use ordain_types::{NodeId, PARTICIPANTS_MAX, Participants};
use ordain_wire::frame::{EntryView as Entry, IdShare};
use ordain_wire::transaction::TransactionView;

use super::{Ledger, hash_slot};
use crate::ledger::hash::Format;
use crate::ledger::limits::Limits;

impl Ledger {
    /// Appends the next transaction of the order. Returns false, and changes nothing, if it does not follow.
    pub(crate) fn replay(&mut self, it: &TransactionView<'_>) -> bool {
        let mut ids = [[0; 4]; PARTICIPANTS_MAX];
        ids.iter_mut().zip(it.parts()).for_each(|(bytes, (id, _))| *bytes = id.get().to_le_bytes());
        let participants = Participants::new(ids[..it.parts().len()].as_flattened());
        let follows = it.parts().all(|(id, seq)| seq.get() == 1 || seq.get() == self.last_of(Some(id)) + 1);
        if !follows || it.order != self.last_order().next() || it.ts < self.time || participants.check().is_err() {
            return false;
        }
        it.parts().filter(|(_, seq)| seq.get() == 1).for_each(|(id, _)| self.forget(id));
        let new = participants.iter().filter(|id| self.participant(*id).is_none()).count();
        if new > self.participants.available() {
            // The limit was raised after the backup, or ids were forgotten.
            let participants = 2 * (self.participants.len() + new);
            self.put_in_force(it.ts, Some(Limits { participants, ..self.limits }));
        }
        if !it.data.is_empty() && self.may_grow_for_data() {
            self.grow_for_data(it.data.len());
        }
        let (principal, session, request) = (it.sender.unwrap_or_default(), Default::default(), Default::default());
        let entry = Entry { ts: it.ts, principal, session, request, tx: it.tx, participants };
        self.note_delivery(&entry);
        self.relieve(participants, it.data.len());

        let (share, prefix) = Format { share: IdShare::ALL, has_runs: false }.rules(&entry);
        let (first_part, head) = (self.records.parts_next(), prefix.head(self.hash, it.order, &entry));
        let digest = self.put_parts(participants, (principal, share), prefix, head).expect("the table has room");
        let tx = self.records.hashed(it.tx);
        self.counters.records_dropped += self.records.put_row(it.ts, tx, first_part, participants.len());
        if !it.data.is_empty() {
            self.counters.records_dropped += self.records.attach(principal, it.data);
        }
        if !self.data.backlogs.is_empty() {
            self.data.tick(it.ts);
            self.copy_to_backlogs(it.order);
        }
        self.hash = prefix.data(digest, it.data);
        self.hashes[hash_slot(it.order)] = self.hash;
        self.counters.numbered += 1;
        true
    }

    /// A sequence begins again, so its participant had been removed and had expired.
    pub(in crate::ledger) fn forget(&mut self, id: NodeId) {
        if self.participant(id).is_some() {
            self.data.remove_all(Some(id), self.counters.delivered);
            self.quota.forget(&mut self.participants, |other, _| other == id);
        }
    }
}
