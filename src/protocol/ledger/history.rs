//! Which history a ledger holds, and whether what a client has seen is part of it (R-LANDMARK).
//!
//! **Why it needs no state.** Timestamps rise along the order, and the ledger has those of all remembered ids and of
//! all backlogs.
//! **Invariants**: a landmark of this history is never [`Fit::Lost`], however far this ledger lags.
//! **Limits**: a lost landmark passes once the transaction that took its number is forgotten.

use ordain_types::{Cut, Instance, NodeId, OrderNo, ParticipantSeq, TxId};
use ordain_wire::history::{Ancestry, CUTS_MAX, Fit, History, Landmark};
use ordain_wire::records::Lookup;
use ordain_wire::transaction::TransactionView;

use super::state::Ledger;
use crate::mutations::RemovedRule;

/// The last transaction that a reader has seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Seen {
    /// Its number in the sequence that is read.
    pub seq: ParticipantSeq,
    /// [`Landmark::NONE`] if the reader knows only that number.
    pub landmark: Landmark,
}

impl Ledger {
    /// The instances that this one continues.
    #[must_use]
    pub const fn ancestry(&self) -> &Ancestry {
        &self.ancestry
    }

    /// Makes this ledger of `parent` the first state of a successor. The cut is its last number.
    pub fn succeed(&mut self, parent: Instance, is_lossless: bool) {
        self.ancestry = self.ancestry.then(Cut::new(parent, self.last_order(), is_lossless));
    }

    /// Takes the ancestry of a descendant, whose order this ledger is the beginning of.
    pub(crate) fn adopt_ancestry(&mut self, descendants: &Ancestry) {
        let last = self.last_order();
        self.ancestry = Ancestry::default();
        for cut in descendants.cuts() {
            // No ancestor shares more with this ledger than it has.
            let shared = if cut.order > last { Cut::new(cut.parent, last, false) } else { *cut };
            self.ancestry = self.ancestry.then(shared);
        }
    }

    /// Records where the order of a related instance, which is given up for this one, parts from this one's. So do the
    /// instances that only it continues. Ancestors are never pushed out for them.
    pub(crate) fn note_branch(&mut self, branch: Instance, its: &Ancestry) {
        let Some(shared) = self.ancestry.shared_with(its) else { return };
        for cut in its.then(Cut::new(branch, shared, false)).cuts().iter().rev() {
            if !self.ancestry.has(cut.parent) && self.ancestry.cuts().len() < CUTS_MAX {
                self.ancestry = self.ancestry.with_branch(cut.parent, cut.order.min(shared));
            }
        }
    }

    /// The last number that a reader of another instance is known to share with this ledger. For an instance that the
    /// ancestry lacks, such as another restore's, the reader's own transaction is the proof: it must be here, and from
    /// before this instance began. One from later shows a descendant, whose readers must not come back.
    #[must_use]
    pub fn cut_for_reader(&self, instance: Instance, participant: Option<NodeId>, seen: Seen) -> Option<Cut> {
        let (Seen { seq, landmark }, began) = (seen, self.ancestry.parent()?.order);
        self.ancestry.cut_of(instance).or_else(|| {
            let lookup = participant.map_or(Lookup::Order(landmark.order), |id| Lookup::Participant(id, seq));
            let own = || self.landmark(landmark.order).or_else(|| Some(self.first_from(lookup)?.1));
            let is_shared = landmark != Landmark::NONE && landmark.order <= began && own() == Some(landmark);
            is_shared.then(|| Cut::new(instance, landmark.order, false))
        })
    }

    /// The reply to a client that has named this landmark.
    #[must_use]
    pub fn history_for(&self, asked: Landmark, fit: Fit) -> History {
        History { asked, newest: self.landmark(self.last_order()).unwrap_or_default(), fit }
    }

    /// How a landmark fits the remembered ids.
    #[must_use]
    pub fn fit(&self, landmark: Landmark) -> Fit {
        if landmark == Landmark::NONE || self.data.backlogs.mutation.is(RemovedRule::IgnoreLandmarks) {
            return Fit::Held;
        }
        let is_lost = match self.landmark(landmark.order) {
            Some(own) => own != landmark,
            None if landmark.order <= self.last_order() => landmark.is_after(self.time),
            None if landmark.is_before(self.time) => true,
            None => return Fit::Ahead,
        };
        if is_lost { Fit::Lost } else { Fit::Held }
    }

    /// How a reader of a participant's sequence, or of the whole order, fits. `cut`: it has read that ancestor.
    #[must_use]
    pub fn fit_of_reader(&self, participant: Option<NodeId>, Seen { seq, landmark }: Seen, cut: Option<Cut>) -> Fit {
        if self.data.backlogs.mutation.is(RemovedRule::IgnoreLandmarks) {
            return Fit::Held;
        }
        let is_within = |cut: Cut| match participant {
            _ if landmark != Landmark::NONE => landmark.order <= cut.order,
            Some(id) => seq.get() == 0 || self.is_within(id, seq, cut),
            None => seq.get() <= cut.order.get(),
        };
        if !cut.is_none_or(is_within) {
            return Fit::BeyondCut;
        }
        let is_forgotten = landmark != Landmark::NONE && landmark.order < self.ids_from();
        if is_forgotten
            && participant.is_none()
            && let Some((_, own)) = self.first_from(Lookup::Order(landmark.order))
            && own.order == landmark.order
        {
            return if own == landmark { Fit::Held } else { Fit::Lost };
        }
        let Some(id) = participant.filter(|_| is_forgotten) else { return self.fit(landmark) };
        match (self.participant(id).unwrap_or_default(), self.first_from(Lookup::Participant(id, seq))) {
            ((last, _), _) if last < seq => Fit::Ahead,
            ((last, order), _) if last == seq && order != landmark.order => Fit::Lost,
            (_, Some((found, own))) if found == seq && own != landmark => Fit::Lost,
            _ => Fit::Held,
        }
    }

    /// Whether a transaction is known to have a place at or before this number.
    pub(crate) fn has_place_through(&self, tx: TxId, last: OrderNo) -> bool {
        self.records.find(tx).is_some_and(|order| order <= last)
    }

    /// Whether ids are forgotten that a transaction may have had, if its place is after `since` and at or before `last`.
    pub(crate) fn has_forgotten_between(&self, since: OrderNo, last: OrderNo) -> bool {
        since < last && since.next() < self.ids_from()
    }

    /// Whether a number of a participant's sequence was given at or before a cut. In doubt, only if nothing was lost.
    fn is_within(&self, id: NodeId, seq: ParticipantSeq, cut: Cut) -> bool {
        let (last, order) = self.participant(id).unwrap_or_default();
        if last <= seq || order <= cut.order {
            return seq <= last && order <= cut.order;
        }
        match self.first_from(Lookup::Participant(id, seq)) {
            Some((found, at)) if found == seq || at.order <= cut.order => at.order <= cut.order,
            Some((found, at)) if found == seq.next() => {
                let part = self.record(at.order).and_then(|record| record.parts().find(|part| part.id == id));
                part.map_or(cut.is_lossless, |part| part.before.order() <= cut.order)
            }
            _ => cut.is_lossless,
        }
    }

    fn landmark(&self, order: OrderNo) -> Option<Landmark> {
        let (ts, tx) = self.records.held_id(order).filter(|_| order >= self.ids_from())?;
        Some(Landmark::of(order, ts, tx))
    }

    /// The first transaction of a lookup that is retained or in a backlog.
    fn first_from(&self, lookup: Lookup) -> Option<(ParticipantSeq, Landmark)> {
        let mut found = None;
        let page = self.read(lookup, 1, |bytes| {
            found = TransactionView::split(bytes).ok().flatten().map(|(it, _)| Landmark::of(it.order, it.ts, it.tx));
            true
        });
        Some((ParticipantSeq::new(page.from), found?))
    }
}

#[cfg(test)]
mod tests {
    use ordain_types::{Principal, RequestNo, SessionId, Timestamp};

    use super::*;
    use crate::ledger::{Command, Entry, Limits, Participants, SnapshotLoader};

    const ME: NodeId = NodeId::new(1);

    fn small() -> Ledger {
        Ledger::new(Limits { retain_entries: 8, participants: 10, ..Limits::laptop() })
    }

    /// Orders a transaction for a participant at this millisecond.
    fn order(ledger: &mut Ledger, ms: u64, participant: u8) -> Seen {
        let (ts, tx) = (Timestamp::new(ms * 1_000_000), TxId::new(u128::from(ms).to_le_bytes()));
        let (ids, session) = ([[participant, 0, 0, 0]], SessionId { created: Timestamp::new(1), nonce: 1 });
        let (principal, request, participants) = (Principal::new(1), RequestNo::new(ms), Participants::held(&ids));
        ledger.deliver_entry(&Entry { ts, principal, session, request, tx, participants });
        let (seq, order) = ledger.participant(NodeId::new(participant.into())).unwrap();
        Seen { seq, landmark: Landmark::of(order, ts, tx) }
    }

    #[test]
    fn a_lost_landmark_is_told_from_one_ahead_and_stays_lost_in_a_backlog() {
        let [mut old, mut new] = [(); 2].map(|()| small());
        new.deliver_command(Timestamp::new(1), Some(Command::Add { id: ME, quota: 0, seen: 0 }));
        let [kept, _, lost] = [1, 2, 3].map(|ms| order(&mut old, ms, 1));
        let fits = |ledger: &Ledger| [kept, lost].map(|seen| ledger.fit_of_reader(Some(ME), seen, None));
        order(&mut new, 1, 1);
        assert_eq!(fits(&new), [Fit::Held, Fit::Ahead]);
        for ms in 10..40 {
            order(&mut new, ms, 1);
            assert_eq!(fits(&new), [Fit::Held, Fit::Lost], "{ms}");
        }
        assert_eq!(new.fit(lost.landmark), Fit::Held, "only the backlog still shows it");
        let same_time = Landmark::of(lost.landmark.order, old.time(), TxId::new([9; 16]));
        assert_eq!(old.fit(same_time), Fit::Lost);
    }

    #[test]
    fn a_bare_number_is_placed_on_its_side_of_the_cut_also_past_retention() {
        let mut ledger = small();
        order(&mut ledger, 1, 1);
        ledger.succeed(Instance::new(7), false);
        for ms in 2..20 {
            order(&mut ledger, ms, if ms < 16 { 2 } else { 1 });
            let seen = |seq| Seen { seq: ParticipantSeq::new(seq), landmark: Landmark::NONE };
            for of in [Some(ME), None] {
                let fits = [0, 1, 2, 3].map(|seq| ledger.fit_of_reader(of, seen(seq), ledger.ancestry().parent()));
                assert_eq!(fits, [Fit::Held, Fit::Held, Fit::BeyondCut, Fit::BeyondCut], "{ms}");
            }
        }
    }

    #[test]
    fn a_reader_of_another_restore_is_judged_where_the_two_orders_part() {
        let [parent, sibling, nephew] = [7, 8, 9].map(Instance::new);
        let [mut early, mut late] = [(); 2].map(|()| small());
        let shared = [&mut early, &mut late].map(|ledger| order(ledger, 1, 1))[0];
        assert_eq!(late.cut_for_reader(sibling, Some(ME), shared), None, "a parent serves no reader of its successor");
        order(&mut late, 2, 1);
        [&mut early, &mut late].into_iter().for_each(|ledger| ledger.succeed(parent, false));
        let (apart, own) = (order(&mut early, 10, 1), order(&mut late, 20, 1));
        let cuts = |ledger: &Ledger, of| {
            [shared, apart, own].map(|seen| Some(ledger.cut_for_reader(of, Some(ME), seen)?.order.get()))
        };
        assert_eq!(cuts(&late, sibling), [Some(1), None, None]);

        early.succeed(sibling, true);
        late.note_branch(nephew, early.ancestry());
        for of in [sibling, nephew] {
            assert_eq!(cuts(&late, of), [Some(1); 3]);
            let fits = [shared, apart].map(|seen| late.fit_of_reader(Some(ME), seen, late.ancestry().cut_of(of)));
            assert_eq!(fits, [Fit::Held, Fit::BeyondCut]);
        }
        let loss = late.ancestry().first_loss(parent, OrderNo::new(0));
        assert_eq!([loss, late.ancestry().parent()], [Some(Cut::new(parent, OrderNo::new(2), false)); 2]);
    }

    #[test]
    fn an_id_is_called_unknown_at_a_cut_only_if_none_that_it_could_have_is_forgotten() {
        let mut ledger = small();
        for ms in 1..=20 {
            order(&mut ledger, ms, 1);
        }
        let forgotten = |(since, cut)| ledger.has_forgotten_between(OrderNo::new(since), OrderNo::new(cut));
        assert_eq!(ledger.ids_from().get(), 13);
        assert_eq!([(11, 20), (12, 20), (4, 5), (5, 5)].map(forgotten), [true, false, true, false]);
    }

    #[test]
    fn a_snapshot_has_the_latest_cuts_and_a_loss_counts_for_all_earlier_ancestors() {
        let (mut ledger, mut copy, mut loader) = (small(), small(), SnapshotLoader::new());
        (0..=CUTS_MAX as u64).for_each(|parent| ledger.succeed(Instance::new(parent), parent != 5));
        let snapshot = ledger.begin_snapshot();
        ledger.tell(&snapshot, 0, u64::MAX, |row| loader.row(&mut copy, row).is_ok()).unwrap();
        assert_eq!((loader.finish(&mut copy), copy.ancestry()), (Ok(()), ledger.ancestry()));
        let loss = |of| copy.ancestry().first_loss(Instance::new(of), OrderNo::new(0)).map(|cut| cut.parent.get());
        assert_eq!([1, 5, 6].map(loss), [Some(5), Some(5), None]);
        assert!(!copy.ancestry().has(Instance::new(0)));
    }
}
