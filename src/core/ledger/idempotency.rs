//! R-ONCE at delivery: a transaction is numbered only if the ledger can tell that it has no place yet.
//!
//! **How.** An entry names an order number from before its transaction's first attempt, so every place of the
//! transaction lies after that number. If the ledger remembers all ids from there on, and this one is not among them,
//! it is new.
//! **Ids outlive records.** Wide transactions drop records early (`retain_parts`), but their rows stay in the ring. So
//! the last `retain_entries` ids are remembered, at no cost in memory.
//! **In force** from an entry that names a number until one that names none, which only stored journals and upgrades
//! bring (`rules`). That entry drops the ids without a record.
//! **Not here**: when a server writes the number (`requests`).

use ordain_types::{OrderNo, Participants, Principal, Timestamp, TxId};
use ordain_wire::frame::Since;

use super::records::Record;
use super::state::Ledger;

impl Ledger {
    /// Sets the retry token of the entry that is delivered next (R-ONCE). The token is an order number that was given
    /// before the transaction was first sent.
    ///
    /// This also switches the retention of transaction ids. With a token, ids outlive their records. Without one, such
    /// ids are forgotten, as they were when that entry was first delivered.
    #[inline(always)]
    pub fn expect(&mut self, since: Option<Since>) {
        if let Some(since) = since {
            self.since = since;
            self.records.keep_ids(true);
        } else {
            core::hint::cold_path();
            self.records.keep_ids(false);
        }
    }

    /// Whether the entry being delivered may have a place whose id is forgotten.
    #[inline(always)]
    pub(super) fn may_have_forgotten(&self) -> bool {
        // More numbers were given since the entry's token than ids are remembered. While tokens are not checked, the
        // entry has no token, and `since` is not its own.
        self.since.behind(self.records.last()) > self.records.ids_len() as u64 && self.records.keeps_ids()
    }

    /// Whether the check of retry tokens (R-ONCE) is in force.
    #[must_use]
    pub const fn checks_retries(&self) -> bool {
        self.records.keeps_ids()
    }

    /// Whether a transaction id is remembered, with its record or without.
    #[must_use]
    pub fn has_id(&self, tx: TxId) -> bool {
        self.records.find(tx).is_some()
    }

    /// The number of a remembered transaction id.
    #[must_use]
    pub fn number_of(&self, tx: TxId) -> Option<OrderNo> {
        self.records.find(tx)
    }

    /// Whether this very transaction of this sender may have a place. The result never depends on another sender's
    /// data (R-SENDER).
    #[must_use]
    pub fn may_have(&self, sender: Principal, tx: TxId, participants: Participants<'_>, data: &[u8]) -> bool {
        let is_same = |record: Record<'_>| !record.is_of_other_than(sender) && record.matches(tx, participants, data);
        self.records.find(tx).is_some_and(|order| self.records.record(order).is_none_or(is_same))
    }

    /// Whether no id after this number is forgotten. The number may come from a client, and so have any value.
    #[inline]
    #[must_use]
    pub fn remembers_ids_after(&self, since: OrderNo) -> bool {
        since.get().saturating_add(1) >= self.ids_from().get()
    }

    /// The oldest number whose transaction id is remembered; one past [`Ledger::last_order`] if none is.
    #[must_use]
    pub const fn ids_from(&self) -> OrderNo {
        self.records.first_id()
    }

    /// The timestamps of the oldest record and of the oldest id. Each is `None` until one of its kind has been dropped,
    /// or if none is held.
    #[must_use]
    pub fn oldest(&self) -> [Option<Timestamp>; 2] {
        [self.retained_from(), self.ids_from()].map(|first| {
            if first.get() <= 1 {
                return None;
            }
            let (ts, _) = self.records.held_id(first)?;
            Some(ts)
        })
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use ordain_types::{NodeId, Principal, Refusal, RequestNo, ServerId, SessionId};
    use ordain_wire::frame::IdShare;
    use ordain_wire::history::{Fit, Landmark};

    use super::*;
    use crate::history::Seen;
    use crate::{Entry, Limits, Outcome, Participants, SnapshotLoader, Speculation};

    const CANNOT_TELL: Outcome = Outcome::Refused(Refusal::WindowExceeded);
    const SMALL: Limits = Limits {
        retain_entries: 40,
        retain_parts: 128,
        sessions: 4,
        sessions_per_key: 4,
        session_ttl: ordain_types::Span::secs(60),
        participants: 64,
    };
    const IDS: [[u8; 4]; 64] = {
        let mut ids = [[0; 4]; 64];
        let mut id = 0_u8;
        while id < 64 {
            ids[id as usize][0] = id;
            id += 1;
        }
        ids
    };

    /// The entry at a position of the order, which is also its request number.
    fn entry(at: u64, tx: u64, width: usize) -> Entry<'static> {
        Entry {
            ts: Timestamp::new(at),
            principal: Principal::new(1),
            session: SessionId { created: Timestamp::new(1), nonce: 1 },
            request: RequestNo::new(at),
            tx: TxId::new(u128::from(tx).to_le_bytes()),
            participants: Participants::held(&IDS[..width]),
        }
    }

    fn ask(ledger: &mut Ledger, tx: u64, width: usize, since: Option<u64>) -> Outcome {
        ledger.expect(since.map(|since| Since::of(OrderNo::new(since))));
        ledger.deliver_entry(&entry(ledger.delivered() + 1, tx, width))
    }

    fn others(ledger: &mut Ledger, count: u64, width: usize) {
        for _ in 0..count {
            let last = ledger.last_order();
            assert_eq!(ask(ledger, 1_000 + last.get(), width, Some(last.get())), Outcome::Numbered(last.next()));
        }
    }

    #[test]
    fn wide_transactions_drop_a_record_and_leave_its_id() {
        let mut ledger = Ledger::new(SMALL);
        assert_eq!(ask(&mut ledger, 7, 1, Some(0)), Outcome::Numbered(OrderNo::new(1)));
        others(&mut ledger, 39, 64);
        assert_eq!((ledger.records_len(), ledger.by_tx(entry(1, 7, 1).tx)), (2, None));
        assert_eq!(ledger.oldest(), [Some(Timestamp::new(39)), None]);
        assert_eq!(ask(&mut ledger, 7, 1, Some(40)), CANNOT_TELL, "whatever number it names");
        assert_eq!(ask(&mut ledger, 8, 1, Some(0)), Outcome::Numbered(OrderNo::new(41)), "no id was forgotten");
        assert_eq!([7, 9].map(|tx| ask(&mut ledger, tx, 1, Some(0))), [CANNOT_TELL; 2]);
        assert_eq!(ask(&mut ledger, 8, 1, Some(0)), Outcome::Repeated(OrderNo::new(41)), "its record is there");
        assert_eq!(ask(&mut ledger, 9, 1, Some(1)), Outcome::Numbered(OrderNo::new(42)));
    }

    #[test]
    fn a_remembered_id_does_not_vouch_for_a_sequence_that_has_begun_again() {
        // Only the widest transactions name it.
        let idle = NodeId::new(63);
        let mut ledger = Ledger::new(SMALL);
        others(&mut ledger, 1, 64);
        let (seq, order) = ledger.participant(idle).unwrap();
        let seen = Seen { seq, landmark: ledger.history_for(Landmark::NONE, Fit::Held).newest };
        others(&mut ledger, 5, 63);
        assert_eq!(ledger.fit_of_reader(Some(idle), seen, None), Fit::Held);

        assert_eq!(ledger.forget_idle(ledger.time(), order), 1);
        others(&mut ledger, 1, 64);
        assert_eq!(ledger.ids_from(), order);
        assert_eq!(ledger.fit_of_reader(Some(idle), seen, None), Fit::Lost);
    }

    #[test]
    fn a_number_that_was_never_given_proves_nothing() {
        let mut ledger = Ledger::new(SMALL);
        others(&mut ledger, 3, 1);
        assert_eq!(ask(&mut ledger, 7, 1, Some(4)), CANNOT_TELL);
    }

    #[test]
    fn an_entry_of_an_older_build_leaves_what_an_older_build_has() {
        let mut ledger = Ledger::new(SMALL);
        ask(&mut ledger, 7, 1, Some(0));
        others(&mut ledger, 5, 64);
        assert_eq!(ask(&mut ledger, 7, 1, None), Outcome::Numbered(OrderNo::new(7)));
        assert_eq!((ledger.checks_retries(), ledger.ids_from()), (false, ledger.retained_from()));
        assert_eq!(ask(&mut ledger, 1_001, 64, Some(1)), CANNOT_TELL, "its id does not come back");
    }

    /// Retries of all ages and widths, while limits change and the ledger is replaced by its snapshot, which is read
    /// after the order has gone on.
    #[ignore = "long"]
    #[test]
    fn no_id_is_numbered_twice_and_a_snapshot_and_speculation_decide_as_the_ledger_does() {
        let mut refused = 0;
        let mut repeated = 0;
        let mut with_ids = 0;
        let mut predicted = 0;
        for seed in 0..200 {
            let mut random = fastrand::Rng::with_seed(seed);
            let mut ledger = Ledger::seeded(SMALL, seed);
            let mut twin = Ledger::seeded(SMALL, seed + 1);
            // Width, first number learnt, and place of each transaction.
            let mut txs: Vec<(usize, u64, Option<OrderNo>)> = Vec::new();
            for _ in 0..600 {
                if random.u32(..40) == 0 {
                    let retain_entries = random.usize(8..80);
                    let retain_parts = random.usize(64..200);
                    let limits = Some(Limits { retain_entries, retain_parts, ..SMALL });
                    for of in [&mut ledger, &mut twin] {
                        of.put_in_force(of.time(), limits);
                    }
                }
                let snapshot = (random.u32(..10) == 0).then(|| (twin.limits_row(), twin.begin_snapshot()));
                if txs.is_empty() || random.bool() {
                    txs.push(([1, 2, 9, 64][random.usize(..4)], ledger.last_order().get(), None));
                }
                let tx = txs.len() - 1 - random.usize(..txs.len().min(100)) * usize::from(random.bool());
                let (width, since, place) = &mut txs[tx];
                let mut speculation = Speculation::new(4, seed);
                let next = entry(ledger.delivered() + 1, tx as u64, *width);
                let will_retain_since = speculation.will_retain_since(&ledger, Since::of(OrderNo::new(*since)));
                let early = speculation
                    .predict(&ledger, &next, IdShare::ALL, ServerId::default())
                    .filter(|_| will_retain_since);
                let is_remembered = *since + 1 >= ledger.ids_from().get();
                let outcome = ask(&mut ledger, tx as u64, *width, Some(*since));
                assert_eq!(ask(&mut twin, tx as u64, *width, Some(*since)), outcome, "seed {seed}");
                assert!(early.is_none_or(|early| early == outcome), "seed {seed}");
                match outcome {
                    Outcome::Numbered(order) => assert_eq!(place.replace(order), None, "seed {seed}"),
                    Outcome::Repeated(order) => assert_eq!(*place, Some(order), "seed {seed}"),
                    Outcome::Refused(_) => assert!(place.is_some() || !is_remembered, "seed {seed}"),
                }
                refused += u64::from(outcome == CANNOT_TELL);
                repeated += u64::from(matches!(outcome, Outcome::Repeated(_)));
                predicted += u64::from(early.is_some());
                let Some((limits, snapshot)) = snapshot else { continue };
                let mut receiver = Ledger::seeded(SMALL, random.u64(..));
                let mut loader = SnapshotLoader::new();
                assert!(receiver.prepare(&limits));
                if twin.tell(&snapshot, 0, u64::MAX, |row| loader.row(&mut receiver, row).is_ok()).is_ok() {
                    assert_eq!(loader.finish(&mut receiver), Ok(()), "seed {seed}");
                    with_ids += u64::from(receiver.ids_from() < receiver.retained_from());
                    assert_eq!(ask(&mut receiver, tx as u64, *width, Some(*since)), outcome, "seed {seed}");
                    assert_eq!((receiver.ids_from(), receiver.oldest()), (ledger.ids_from(), ledger.oldest()));
                    twin = receiver;
                }
            }
            ledger.clear();
            assert_eq!((ledger.checks_retries(), ledger.ids_from()), (false, OrderNo::new(1)));
        }
        assert!([refused, repeated, with_ids, predicted].iter().all(|count| *count > 3_000));
    }
}
