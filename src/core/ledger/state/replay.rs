//! Continues the ledger of a backup with the transactions that an archive holds after it (R-CUT).
//!
//! **Why not by delivery.** They have their numbers already. An archive has neither their sessions nor the commands
//! between them, so no rule may refuse one.
//! **Invariant**: each gets exactly the numbers that it had. The replay appends no decision of its own (R-DERIVED).

use ordain_types::{DATA_MAX, NodeId, PARTICIPANTS_MAX, Participants, mutate};
use ordain_wire::Features;
use ordain_wire::frame::EntryView as Entry;
use ordain_wire::transaction::TransactionView;

use super::Ledger;
use crate::limits::Limits;

impl Ledger {
    /// Appends the next transaction of the order. Returns false, and changes nothing, if it does not follow.
    #[expect(clippy::missing_panics_doc, reason = "no argument can break the invariant")]
    pub fn replay(&mut self, archived: &TransactionView<'_>) -> bool {
        let mut ids = [[0; 4]; PARTICIPANTS_MAX];
        for (bytes, (id, _)) in ids.iter_mut().zip(archived.parts()) {
            *bytes = id.get().to_le_bytes();
        }
        let participants = Participants::new(ids[..archived.parts().len()].as_flattened());
        if !self.is_next(archived) || participants.check().is_err() || !self.may_have_decided(archived, participants) {
            return false;
        }
        for (id, seq) in archived.parts() {
            // Number 1 begins a sequence, so an earlier use of this id must have been forgotten since the backup.
            if seq.get() == 1 {
                self.forget(id);
            }
        }
        self.prepare_for_message(archived, participants);
        self.grow_for_replay(archived, participants);
        self.append_replayed(archived, participants);
        self.replay_message(archived, participants);
        assert_eq!(self.last_order(), archived.order, "a replayed transaction keeps its number");
        true
    }

    /// Whether a transaction continues the order, and continues or restarts each of its sequences.
    fn is_next(&self, archived: &TransactionView<'_>) -> bool {
        let follows = archived.parts().all(|(id, seq)| seq.get() == 1 || seq.get() == self.last_of(Some(id)) + 1);
        follows && archived.order == self.last_order().next() && archived.ts >= self.time
    }

    /// Makes the tables large enough for a transaction's participants and data.
    fn grow_for_replay(&mut self, archived: &TransactionView<'_>, participants: Participants<'_>) {
        let new = participants.iter().filter(|id| self.participant(*id).is_none()).count();
        if new > self.participants.available() {
            // The limit was raised after the backup, or ids were forgotten.
            let participants = 2 * (self.participants.len() + new);
            self.put_in_force(archived.ts, Some(Limits { participants, ..self.limits }));
        }
        let is_long = archived.data.len() > DATA_MAX;
        mutate!(RequireLongDataInReplay => let is_long = false);
        if is_long {
            // R-LONG-REPLAY: unless long data is in force, `retain_data` may be too small for this transaction.
            self.require_for_restore(archived.ts, Features::LONG_DATA);
        }
        if !archived.data.is_empty() && self.may_grow_for_data() {
            self.grow_for_data(archived.data.len());
        }
    }

    /// Step 6 of delivery, for a transaction without a session.
    fn append_replayed(&mut self, archived: &TransactionView<'_>, participants: Participants<'_>) {
        let principal = archived.sender.unwrap_or_default();
        let entry = Entry {
            ts: archived.ts,
            principal,
            session: Default::default(),
            request: Default::default(),
            tx: archived.tx,
            participants,
        };
        self.note_delivery(&entry);
        // Nothing may refuse this transaction, so a full backlog leaves its older half to the archive.
        self.relieve(participants, archived.data.len());

        self.append_without_session(principal, archived.tx, participants, archived.data);
        if !self.data.backlogs.is_empty() {
            self.data.tick(archived.ts);
            self.replay_into_backlogs(archived);
        }
    }

    /// Forgets a participant, with its backlog and cursors. A restore calls this where a sequence begins again, which
    /// shows that the participant had been removed and had expired.
    pub(crate) fn forget(&mut self, id: NodeId) {
        if self.participant(id).is_some() {
            self.data.remove_all(Some(id), self.counters.delivered);
            self.quota.forget(&mut self.participants, |other, _| other == id);
        }
    }
}
