//! Speculation predicts the outcomes of the next undelivered entries, assuming that no other entry comes before them.
//!
//! **Why not a second ledger.** That would double the memory and the cost per entry. The speculative state holds only
//! the predicted records, numbered on from the ledger's last, and their participants' sequence numbers. Everything else
//! is read from the ledger.
//! **It never guesses.** If the ledger would or might refuse an entry (a full table, an eviction, a window, a backlog,
//! a role, the end of retention), [`Speculation::predict`] returns `None`. No later entry is answered until that one is
//! delivered. Entries with data are never predicted, so neither are messages of services and their decisions.
//! **Invariants**: if exactly these entries are then delivered, the ledger produces the predicted outcomes (a test
//! checks this). Histories match too, except that retention may have shortened them.
//! **Limits**: the number of entries given at construction, [`PARTS`] parts per entry, and as many distinct
//! participants; [`Speculation::new`] allocates all of it. Each prediction scans all predicted entries, which takes
//! half a microsecond for 1,024.
//! **Not here**: choosing the next entries, answering clients, and handling wrong predictions (`provisional`).

use alloc::collections::VecDeque;

use ordain_types::{OrderNo, PARTICIPANTS_MAX, Principal, RequestNo, ServerId, SessionId, Timestamp, WINDOW};
use ordain_wire::frame::{EntryView as Entry, IdShare, Since};

use super::hash::{self, TableHasher};
use super::participants::{self, ParticipantTable};
use super::records::{self, Extent, History, Part, Record, Records, Spare};
use super::sessions::RequestOutcome;
use super::state::Ledger;
use super::state::verdict::Outcome;

/// The average number of participants per entry that the tables are sized for.
pub(super) const PARTS: usize = 4;

/// An entry and its predicted outcome.
#[derive(Clone, Copy, Debug)]
pub struct Prediction {
    /// Its position in the merge.
    pub place: (Timestamp, ServerId),
    /// What will become of it: never a refusal.
    pub outcome: Outcome,
    /// Whether its client got a provisional answer.
    pub told: bool,
    principal: Principal,
    session: SessionId,
    request: RequestNo,
    /// Whether it creates its session, and how many of its participants are new.
    opens: bool,
    newcomers: u8,
}

/// What the ledger and the earlier predictions say of an entry.
struct Recalled {
    /// The existing or predicted record that will answer it, if any.
    answered: Option<OrderNo>,
    /// Whether it creates its session.
    opens: bool,
}

/// The predicted requests of one session.
struct PredictedInSession {
    /// The outcome of an earlier copy of the request in question.
    duplicate: Option<Outcome>,
    /// The highest of their numbers; `None` if there is no such request.
    highest: Option<RequestNo>,
}

/// The outcome cannot be predicted.
struct Unsure;

/// The predicted entries and their records.
#[derive(Debug)]
pub struct Speculation {
    capacity: usize,
    entries: VecDeque<Prediction>,
    records: Records,
    /// The participants of these records, and some of earlier ones. If a participant's last record is already in the
    /// ledger, its row here is a copy of the ledger's, possibly stale.
    participants: ParticipantTable,
    /// Totals over all entries: the sessions they create, and their new participants.
    opened: usize,
    newcomers: usize,
}

const fn parts(capacity: usize) -> usize {
    if capacity * PARTS < PARTICIPANTS_MAX { PARTICIPANTS_MAX } else { capacity * PARTS }
}

impl Speculation {
    /// Creates the speculative state for `capacity` entries at a time, hashed with `seed`.
    #[must_use]
    pub fn new(capacity: usize, seed: u64) -> Self {
        let hasher = TableHasher::new(seed);
        Self {
            capacity,
            entries: VecDeque::with_capacity(capacity),
            records: Records::new(capacity, parts(capacity), Spare::None, hasher),
            participants: ParticipantTable::new(parts(capacity), hasher),
            opened: 0,
            newcomers: 0,
        }
    }

    /// Memory it takes.
    #[must_use]
    pub const fn bytes(capacity: usize) -> usize {
        capacity * size_of::<Prediction>()
            + records::bytes(capacity, parts(capacity), Spare::None)
            + participants::bytes(parts(capacity))
    }

    /// The entry that is delivered next, if the predictions hold.
    #[must_use]
    pub fn first(&self) -> Option<&Prediction> {
        self.entries.front()
    }

    /// The last prediction.
    #[must_use]
    pub fn last(&self) -> Option<&Prediction> {
        self.entries.back()
    }

    /// Predicts the outcome of the next entry, which `server` stamped. Returns `None`, and changes nothing, if the
    /// outcome is unpredictable or the tables are full.
    ///
    /// # Panics
    /// If the ledger has diverged from the predictions and [`Speculation::clear`] was not called.
    pub fn predict(&mut self, ledger: &Ledger, entry: &Entry<'_>, share: IdShare, server: ServerId) -> Option<Outcome> {
        if self.entries.len() == self.capacity || entry.request.get() == 0 || entry.participants.check().is_err() {
            return None;
        }
        if self.entries.is_empty() {
            self.begin(ledger.last_order());
        }
        let expected = OrderNo::new(ledger.last_order().get() + self.records.len() as u64);
        assert_eq!(self.records.last(), expected, "predicted numbers must follow the ledger's");
        let Recalled { answered, opens } = self.recall(ledger, entry).ok()?;
        let (outcome, newcomers) = match answered {
            Some(order) => (Outcome::Repeated(order), 0),
            None => self.number(ledger, entry, share)?,
        };
        let Entry { principal, session, request, .. } = *entry;
        let place = (entry.ts, server);
        self.entries.push_back(Prediction {
            place,
            outcome,
            told: false,
            principal,
            session,
            request,
            opens,
            newcomers,
        });
        self.opened += usize::from(opens);
        self.newcomers += usize::from(newcomers);
        Some(outcome)
    }

    /// Whether every record after the number that the next entry names will be retained when that entry is delivered.
    /// If not, its retry token may be refused as too old (R-ONCE).
    #[must_use]
    pub fn will_retain_since(&self, ledger: &Ledger, since: Since) -> bool {
        // After `clear`, old records stay here until the next prediction.
        let predicted = if self.entries.is_empty() { Extent::default() } else { self.records.extent() };
        let last = ledger.last_order().get();
        // So many records will follow the entry's number. The newest are the predicted ones, and the rest is in the
        // ledger.
        let behind = since.behind(OrderNo::new(last + predicted.records as u64));
        let delivered = match behind.saturating_sub(predicted.records as u64) {
            0 => Some(Extent::default()),
            count => ledger.records.since(OrderNo::new((last + 1).saturating_sub(count))),
        };
        delivered.is_some_and(|delivered| ledger.records.keeps(delivered.plus(predicted)))
    }

    /// Marks the last predicted entry as answered.
    pub fn mark_last_answered(&mut self) {
        if let Some(last) = self.entries.back_mut() {
            last.told = true;
        }
    }

    /// Removes the first entry, which was delivered as predicted.
    pub fn settle(&mut self) {
        let Some(settled) = self.entries.pop_front() else { return };
        self.opened -= usize::from(settled.opens);
        self.newcomers -= usize::from(settled.newcomers);
        if matches!(settled.outcome, Outcome::Numbered(_)) {
            self.records.drop_first();
        }
    }

    /// Forgets all predictions.
    pub fn clear(&mut self) {
        self.entries.clear();
        self.participants.clear();
        self.opened = 0;
        self.newcomers = 0;
    }

    /// The record predicted for a number.
    #[must_use]
    pub fn record(&self, order: OrderNo) -> Option<Record<'_>> {
        self.records.record(order)
    }

    /// The participant's predicted history before `part`, as [`Ledger::history`] would return it.
    #[must_use]
    pub fn history<'a>(&'a self, ledger: &'a Ledger, part: Part, depth: usize) -> History<'a> {
        History::over(&self.records, &ledger.records, part, depth)
    }

    fn begin(&mut self, last: OrderNo) {
        self.records.clear(last);
        // Stale rows do no harm, so the table is cleared only once it is more than half full.
        if self.participants.available() < self.participants.len() {
            self.participants.clear();
        }
    }

    /// Predicts steps 2 to 4 of delivery: the session, its window, and the transaction id.
    fn recall(&self, ledger: &Ledger, entry: &Entry<'_>) -> Result<Recalled, Unsure> {
        let Entry { principal, session, .. } = *entry;
        let predicted = self.predicted_in_session(entry)?;
        // The ledger will refuse an entry in another principal's session.
        let row = ledger.sessions.find(principal, session).transpose().map_err(|_| Unsure)?;
        let opens = row.is_none() && predicted.highest.is_none();
        if opens && !ledger.sessions.has_room(principal, session, entry.ts, self.opened) {
            // The ledger may refuse the new session, or have to evict another for it.
            return Err(Unsure);
        }

        let of_request = match predicted.duplicate {
            Some(Outcome::Numbered(order) | Outcome::Repeated(order)) => Some(order),
            // No refusal is ever predicted.
            Some(Outcome::Refused(_)) => return Err(Unsure),
            None => remembered_place(ledger, row, entry)?,
        };
        let answered = of_request.or_else(|| self.records.find(entry.tx)).or_else(|| ledger.records.find(entry.tx));
        if answered.is_some_and(|order| !self.will_answer(ledger, order, entry)) {
            // The record is of another body, or may have left retention by then.
            return Err(Unsure);
        }
        Ok(Recalled { answered, opens })
    }

    /// What the earlier predictions say of an entry's session.
    fn predicted_in_session(&self, entry: &Entry<'_>) -> Result<PredictedInSession, Unsure> {
        let Entry { principal, session, request, .. } = *entry;
        let mut duplicate = None;
        let mut highest = None;
        for other in self.entries.iter().filter(|other| other.session == session) {
            if other.principal != principal {
                // The session will be another principal's, so the ledger will refuse the entry.
                return Err(Unsure);
            }
            highest = highest.max(Some(other.request));
            if other.request == request {
                duplicate = Some(other.outcome);
            }
        }
        if highest.is_some_and(|highest| highest.get().saturating_sub(request.get()) >= WINDOW as u64) {
            // A predicted request will have moved the window past this one.
            return Err(Unsure);
        }
        Ok(PredictedInSession { duplicate, highest })
    }

    /// Whether a record is for this very body, and will be retained when the entry is delivered.
    fn will_answer(&self, ledger: &Ledger, order: OrderNo, entry: &Entry<'_>) -> bool {
        // The record stays if the limits have room for it and for all later ones, delivered or predicted.
        let since = self.records.since(order).or_else(|| {
            let delivered = ledger.records.since(order)?;
            Some(delivered.plus(self.records.extent()))
        });
        let record = self.record(order).or_else(|| ledger.record(order));
        since.is_some_and(|since| ledger.records.keeps(since))
            && record.is_some_and(|record| record.matches(entry.tx, entry.participants, &[]))
    }

    /// Assigns the next number, if all participants fit both here and in the ledger. Also returns how many of them are
    /// new.
    fn number(&mut self, ledger: &Ledger, entry: &Entry<'_>, share: IdShare) -> Option<(Outcome, u8)> {
        let participants = entry.participants;
        if ledger.may_concern_services(participants, &[]) {
            // The roles may stand against it.
            return None;
        }
        let new_to_ledger = self.copy_participants(ledger, entry)?;
        let free = ledger.participants.available();
        let available = if new_to_ledger == 0 { free } else { ledger.quota.available(entry.principal, share, free) };
        // The new participants of earlier predictions are all charged to this principal's quota, whoever brought them.
        // That is conservative: it may withhold a prediction, but never makes a wrong one.
        let new_in_all_predictions = self.newcomers + usize::from(new_to_ledger);
        if new_in_all_predictions > available || !self.records.has_room(participants.len()) {
            return None;
        }
        // The speculation's own table needs a row for each participant too.
        let found = self.participants.find_all(participants);
        if usize::from(found.new) > self.participants.available() {
            return None;
        }
        let order = self.records.last().next();
        let next_part = |index, id| self.participants.advance(&found, index, id, order);
        self.records.append(entry.ts, self.records.hashed(entry.tx), participants, next_part);
        Some((Outcome::Numbered(order), new_to_ledger))
    }

    /// Copies the ledger's rows of an entry's participants here, and returns how many of the participants are new.
    /// `None` if the entry would go into a backlog, or a row does not fit.
    #[inline(always)]
    fn copy_participants(&mut self, ledger: &Ledger, entry: &Entry<'_>) -> Option<u8> {
        let mut newcomers = 0;
        for id in entry.participants {
            if ledger.data.backlogs.get(id).is_some() || ledger.data.backlogs.has_order() {
                // A backlog may be full by then.
                return None;
            }
            // If a predicted record advanced this participant, its row here is ahead of the ledger.
            let is_ahead = |end: participants::SequenceEnd| end.last.order() > ledger.last_order();
            if self.participants.sequence_end(id).is_some_and(is_ahead) {
                continue;
            }
            let Some(end) = ledger.participants.sequence_end(id) else {
                newcomers += 1;
                continue;
            };
            let fits = self.participants.set(id, end);
            if !fits {
                return None;
            }
        }
        Some(newcomers)
    }
}

/// The number that the session in `row` remembers for this request; `None` if the request is new to it.
fn remembered_place(ledger: &Ledger, row: Option<u32>, entry: &Entry<'_>) -> Result<Option<OrderNo>, Unsure> {
    let Some(row) = row else { return Ok(None) };
    match ledger.sessions.recall(row, entry.request) {
        RequestOutcome::Answered(order) => Ok(Some(order)),
        RequestOutcome::Open => Ok(None),
        // A refusal holds only for the same body.
        RequestOutcome::Refused(_, body) if body != hash::body(entry.tx, entry.participants, &[]) => Ok(None),
        // No refusal is predicted, and a request below the window is refused too.
        RequestOutcome::Refused(..) | RequestOutcome::Foreign(_) | RequestOutcome::TooOld => Err(Unsure),
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use ordain_types::{Span, TxId};

    use super::*;
    use crate::{Limits, Participants};

    /// Draws random entries that repeat and contradict each other, for a ledger so small that every table fills up.
    fn drawn(random: &mut fastrand::Rng, at: u64, ids: &mut Vec<[u8; 4]>) -> Entry<'static> {
        ids.clear();
        let first = random.u32(0..12);
        ids.extend((0..random.u32(1..4)).map(|id| (first + id).to_le_bytes()));
        let session = SessionId { created: Timestamp::new(1), nonce: random.u64(0..7) };
        let request = RequestNo::new(at / 8 + random.u64(1..5) + if random.u32(0..40) == 0 { 70 } else { 0 });
        let tx = TxId::new([u8::try_from((at / 4 + random.u64(0..8)) % 256).unwrap(); 16]);
        let principal = Principal::new(session.nonce / 3);
        let participants = Participants::default();
        Entry { ts: Timestamp::new(at + 1), principal, session, request, tx, participants }
    }

    #[test]
    fn predictions_match_the_outcomes_of_delivery() {
        let limits = Limits {
            retain_entries: 24,
            retain_parts: 64,
            sessions: 6,
            sessions_per_key: 3,
            session_ttl: Span::secs(60),
            participants: 11,
        };
        let mut predicted = 0;
        let mut repeated = 0;
        let mut deepest = 0;
        for seed in 0..300 {
            let mut random = fastrand::Rng::with_seed(seed);
            let mut ledger = Ledger::new(limits);
            let mut speculation = Speculation::new(16, seed);
            let mut bodies = Vec::new();
            let entries: Vec<_> = (0..400)
                .map(|at| {
                    let mut ids = Vec::new();
                    let entry = drawn(&mut random, at, &mut ids);
                    bodies.push(ids);
                    entry
                })
                .collect();
            let entry = |at: usize| Entry { participants: Participants::held(&bodies[at]), ..entries[at] };
            let mut next = 0;
            for at in 0..entries.len() {
                next = next.max(at);
                while next < entries.len() && random.u32(0..8) != 0 {
                    let Some(outcome) = speculation.predict(&ledger, &entry(next), IdShare::ALL, ServerId::default())
                    else {
                        break;
                    };
                    if let Outcome::Numbered(order) = outcome {
                        let record = speculation.record(order).unwrap();
                        for part in record.parts() {
                            deepest = deepest.max(speculation.history(&ledger, part, 16).count());
                        }
                    }
                    next += 1;
                }
                let first = speculation.first().copied();
                let expected = first.filter(|first| matches!(first.outcome, Outcome::Numbered(_))).map(|first| {
                    let Outcome::Numbered(order) = first.outcome else { unreachable!() };
                    let record = speculation.record(order).unwrap();
                    let seqs: Vec<_> = record.parts().map(|part| (part.id, part.seq, part.before())).collect();
                    (record.ts(), record.tx(), seqs)
                });
                let outcome = ledger.deliver_entry(&entry(at));
                let Some(first) = first else { continue };
                assert_eq!((first.place.0, first.outcome), (entry(at).ts, outcome), "seed {seed}, entry {at}");
                if let (Outcome::Numbered(order), Some(expected)) = (outcome, expected) {
                    let record = ledger.record(order).unwrap();
                    let seqs: Vec<_> = record.parts().map(|part| (part.id, part.seq, part.before())).collect();
                    assert_eq!((record.ts(), record.tx(), seqs), expected, "seed {seed}, entry {at}");
                }
                speculation.settle();
                predicted += 1;
                repeated += u64::from(matches!(outcome, Outcome::Repeated(_)));
            }
        }
        assert!(predicted > 10_000 && repeated > 1_000 && deepest > 4, "{predicted} {repeated} {deepest}");
    }

    /// An entry with a fixed session and participant.
    fn entry(at: u64, request: u64) -> Entry<'static> {
        const IDS: &[[u8; 4]] = &[[1, 0, 0, 0]];
        Entry {
            ts: Timestamp::new(at),
            principal: Principal::new(1),
            session: SessionId { created: Timestamp::new(1), nonce: 1 },
            request: RequestNo::new(request),
            tx: TxId::new([u8::try_from(at).unwrap(); 16]),
            participants: Participants::held(IDS),
        }
    }

    /// Clients choose their request numbers, so the largest ones must not crash a server.
    #[test]
    fn the_largest_request_numbers_are_predicted_like_any_other() {
        let mut ledger = Ledger::new(Limits::laptop());
        let mut speculation = Speculation::new(8, 1);
        let entries = [entry(1, 1), entry(2, u64::MAX - 1), entry(3, u64::MAX), entry(4, u64::MAX - 63)];
        let predicted =
            entries.map(|entry| speculation.predict(&ledger, &entry, IdShare::ALL, ServerId::default()).unwrap());
        assert_eq!(
            speculation.predict(&ledger, &entry(5, u64::MAX - 64), IdShare::ALL, ServerId::default()),
            None,
            "below the window"
        );
        assert_eq!(entries.map(|entry| ledger.deliver_entry(&entry)), predicted);
    }

    /// A history continues from the predicted records into the ledger, and cleared predictions leave no trace.
    #[test]
    fn histories_lead_from_predicted_records_into_the_ledger() {
        let mut ledger = Ledger::new(Limits::laptop());
        let mut speculation = Speculation::new(4, 1);
        for at in 1..=3 {
            assert_eq!(ledger.deliver_entry(&entry(at, at)), Outcome::Numbered(OrderNo::new(at)));
        }
        for at in [5, 6] {
            speculation.predict(&ledger, &entry(at, at), IdShare::ALL, ServerId::default()).unwrap();
        }
        let expected = |speculation: &Speculation, order| {
            let part = speculation.record(OrderNo::new(order)).unwrap().part_at(0);
            let steps = speculation.history(&ledger, part, 16).map(|(order, tx)| (order.get(), tx.bytes()[0]));
            (part.seq.get(), steps.collect::<Vec<_>>())
        };
        assert_eq!(expected(&speculation, 5), (5, [(4, 5), (3, 3), (2, 2), (1, 1)].to_vec()));
        speculation.clear();
        speculation.predict(&ledger, &entry(6, 6), IdShare::ALL, ServerId::default()).unwrap();
        assert_eq!(expected(&speculation, 4), (4, [(3, 3), (2, 2), (1, 1)].to_vec()));
    }
}
