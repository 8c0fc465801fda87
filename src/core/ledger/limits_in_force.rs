//! The limits in force. From a given position in the order, they decide which requests are numbered and what is
//! evicted.
//!
//! **Why separate from the table sizes.** Servers are reconfigured one at a time, so their tables differ in size for a
//! while, and that must not affect the order. So a ledger's tables are at least as large as the limits in force, and
//! only those limits affect its decisions.
//! **Lowering.** Records beyond the new limit are dropped at once. Excess sessions and participants stay, and no new
//! ones are added until the count is below the limit.
//! **Raising.** A longer time to live does not revive a session that was already too old ([`LimitsRow::oldest`]).
//! Otherwise a late duplicate of its request would be numbered again.
//! **Growing.** Members already have the capacity when a limit is raised, since they all offered it, and a learner
//! grows its tables before it installs a snapshot. In any other case a server copies its ledger into larger tables
//! while the order waits. That loses nothing, and takes as long as a snapshot. The caller first checks that the
//! host has the memory (R-MEMORY).
//! **Not here**: who proposes new limits, and when (`membership::settings_exchange`).

use ordain_types::Timestamp;
use ordain_wire::command::LeadingPiece;
use ordain_wire::frame::{EntryView, Purpose};
use ordain_wire::snapshot::{LimitsRow, Row};

use super::data::commands::Command;
use super::data::limits::DataLimits;
use super::limits::Limits;
use super::participants::ParticipantTable;
use super::records::{Records, Spare};
use super::sessions::Sessions;
use super::snapshot::SnapshotLoader;
use super::state::Ledger;

const fn with_smallest_tables(limits: Limits) -> Limits {
    Limits { retain_entries: 1, retain_parts: 64, sessions: 1, sessions_per_key: 1, participants: 1, ..limits }
}

impl Ledger {
    /// A ledger that reads like an empty one with these limits, but lacks the tables to deliver.
    #[must_use]
    pub fn placeholder(limits: Limits) -> Self {
        let mut ledger = Self::new(with_smallest_tables(limits));
        ledger.limits = limits;
        ledger
    }

    /// The limits in force.
    #[must_use]
    pub const fn limits(&self) -> &Limits {
        &self.limits
    }

    /// The capacity of the tables.
    #[must_use]
    pub const fn room(&self) -> &Limits {
        &self.capacity
    }

    /// Delivers an entry that puts `limits` in force; `None` if the entry's limits were invalid.
    ///
    /// # Panics
    /// If `ts` is before the last entry's timestamp.
    pub fn put_in_force(&mut self, ts: Timestamp, limits: Option<Limits>) {
        self.begin_control_entry(ts);
        let Some(limits) = limits.filter(|limits| *limits != self.limits) else { return };
        if self.capacity.or_larger(&limits) != self.capacity {
            self.move_into(limits.or_larger(&self.capacity), None);
        }
        self.apply(limits);
    }

    /// The most bytes that are allocated when this entry is delivered next.
    #[must_use]
    pub fn growth_for_entry(&self, entry: &EntryView<'_>, data: &[u8]) -> usize {
        // Growing copies the whole ledger, with its data.
        let bytes_of_copy = |capacity: Limits| {
            let allocated_and_in_force = self.data_capacity().into_iter().chain(self.data_limits());
            let largest = allocated_and_in_force.reduce(|one, other| one.with(other, usize::max));
            capacity.bytes() + largest.map_or(0, |limits| limits.bytes())
        };
        // `room_for_data` returns the room that has yet to be reserved, if any.
        let growth_for_data = || self.room_for_data(data.len()).map(|_| bytes_of_copy(self.capacity));
        let bytes = match (entry.purpose(), Command::of(entry, data)) {
            (Purpose::Order, _) => {
                Some(growth_for_data().unwrap_or(0) + self.growth_for_role(entry.participants, data))
            }
            (Purpose::Command, _) if LeadingPiece::of(entry).is_some() => {
                Some(growth_for_data().unwrap_or(0) + self.arena_for_growth().unwrap_or(0))
            }
            (Purpose::Limits, _) => {
                let capacity = Limits::of_entry(entry).map(|limits| limits.or_larger(&self.capacity));
                capacity.filter(|capacity| *capacity != self.capacity).map(bytes_of_copy)
            }
            (Purpose::Command, Some(command)) => self.room_for_add(command),
            _ => None,
        };
        bytes.unwrap_or(0)
    }

    /// Gives all tables these limits, for which they have the capacity.
    pub(super) fn apply(&mut self, limits: Limits) {
        self.counters.records_dropped += self.records.limit(limits.retain_entries, limits.retain_parts);
        self.participants.limit(limits.participants);
        self.sessions.limit(&limits, self.time);
        self.limits = limits;
    }

    /// The limits that a snapshot's receiver needs before the first ledger row.
    #[must_use]
    pub fn limits_row(&self) -> LimitsRow {
        // After a limit was lowered, a table may still hold more than it allows, and the receiver needs room for that.
        let held = Limits {
            retain_entries: self.records.len(),
            retain_parts: self.records.parts_len(),
            sessions: self.sessions.len().max(self.sessions.tombstones().sessions()),
            participants: self.participants.len(),
            ..self.limits
        };
        let oldest = self.sessions.oldest();
        LimitsRow { limits: self.limits.words(), room: held.or_larger(&self.limits).words(), oldest }
    }

    /// The table sizes needed for the snapshot that `row` announces; `None` if they are invalid.
    #[must_use]
    pub fn room_for(&self, row: &LimitsRow) -> Option<Limits> {
        Some(Limits::from_words(row.room)?.or_larger(&self.capacity))
    }

    /// Prepares an empty ledger for the snapshot that `row` announces. Returns false if the row is invalid.
    pub fn prepare(&mut self, row: &LimitsRow) -> bool {
        let Some(limits) = Limits::from_words(row.limits) else { return false };
        let Some(capacity) = self.room_for(row) else { return false };
        if self.delivered() > 0 || capacity.or_larger(&limits) != capacity {
            return false;
        }
        if capacity != self.capacity {
            self.make_tables(capacity);
        }
        self.apply(limits);
        self.sessions.restore_oldest(row.oldest);
        true
    }

    /// Replaces the tables with empty ones of another size. Frees the old ones first, so that both never exist at once.
    fn make_tables(&mut self, capacity: Limits) {
        let least = with_smallest_tables(capacity);
        let data = self.data_capacity();
        let mutation = self.sessions.mutation;
        // Tiny tables stand in for a moment, which frees the old ones.
        self.sessions = Sessions::new(&least, self.hasher);
        self.participants = ParticipantTable::new(1, self.hasher);
        self.records = Records::new(1, 64, Spare::None, self.hasher);
        self.sessions = Sessions::new(&capacity, self.hasher);
        self.sessions.mutation = mutation;
        self.participants = ParticipantTable::growing(capacity.participants, self.hasher);
        self.records = Records::new(capacity.retain_entries, capacity.retain_parts, Spare::Eighth, self.hasher);
        self.capacity = capacity;
        if let Some(data) = data {
            self.reserve_data(data);
        }
    }

    /// Copies the ledger into larger tables. This aborts any snapshot that is being sent.
    pub(super) fn move_into(&mut self, capacity: Limits, data: Option<DataLimits>) {
        let mut larger = Self::with_hasher(capacity, self.hasher).with_mutation(self.data.backlogs.mutation);
        larger.configured = self.configured;
        for data in data.into_iter().chain(self.data_capacity()) {
            larger.reserve_data(data);
        }
        let limits_row = self.limits_row();
        let snapshot = self.begin_snapshot();
        let mut loader = SnapshotLoader::new();
        let prepared = larger.prepare(&limits_row);
        let mut load = |row: &Row| loader.row(&mut larger, row).is_ok();
        let sent = self.tell(&snapshot, 0, u64::MAX, &mut load);
        let whole = loader.finish(&mut larger);
        assert!(prepared && sent == Ok(snapshot.end()) && whole.is_ok(), "a ledger loads its own snapshot: {whole:?}");
        // No snapshot carries the following.
        larger.hashes_from = self.hashes_from;
        larger.snapshots = self.snapshots + 1;
        larger.since = self.since;
        core::mem::swap(&mut larger.hashes, &mut self.hashes);
        larger.sessions.mutation = self.sessions.mutation;
        *self = larger;
    }
}

#[cfg(test)]
mod tests {
    use ordain_types::{OrderNo, Principal, Refusal, RequestNo, SessionId, Span, TxId};

    use super::*;
    use crate::{Entry, Outcome, Participants};

    const SMALL: Limits = Limits {
        retain_entries: 8,
        retain_parts: 64,
        sessions: 4,
        sessions_per_key: 4,
        session_ttl: Span::secs(10),
        participants: 6,
    };

    fn deliver(ledger: &mut Ledger, at: u64, session: u64, request: u64, participant: u32) -> Outcome {
        let session = SessionId { created: Timestamp::new(session * 1_000_000_000), nonce: session };
        let principal = Principal::new(1);
        let request = RequestNo::new(request);
        let tx = TxId::new(at.to_be_bytes_twice());
        let ids = [participant.to_le_bytes()];
        let ts = Timestamp::new(at);
        let participants = Participants::held(&ids);
        ledger.deliver_entry(&Entry { ts, principal, session, request, tx, participants })
    }

    trait Twice {
        fn to_be_bytes_twice(self) -> [u8; 16];
    }
    impl Twice for u64 {
        fn to_be_bytes_twice(self) -> [u8; 16] {
            (u128::from(self) << 64 | u128::from(self)).to_be_bytes()
        }
    }

    const fn sec(at: u64) -> u64 {
        at * 1_000_000_000
    }

    /// Table size does not affect decisions, whether the tables were large from the start or grew midway.
    #[test]
    fn table_sizes_do_not_affect_outcomes_under_any_limits() {
        for seed in 0..200 {
            let mut random = fastrand::Rng::with_seed(seed);
            let wide = Limits { retain_entries: 64, retain_parts: 256, sessions: 32, participants: 40, ..SMALL };
            let mut ledgers = [Ledger::seeded(SMALL, seed), Ledger::seeded(wide, seed + 1)];
            ledgers[1].put_in_force(Timestamp::new(0), Some(SMALL));
            ledgers[0].put_in_force(Timestamp::new(0), None);
            for at in 1..600 {
                let ts = at * 100_000_000;
                if random.u32(0..30) == 0 {
                    let sessions = random.usize(1..32);
                    let limits = Limits {
                        retain_entries: random.usize(1..64),
                        retain_parts: random.usize(64..128),
                        sessions,
                        sessions_per_key: random.usize(1..=sessions),
                        session_ttl: Span::secs(random.u64(1..20)),
                        participants: random.usize(1..40),
                    };
                    for ledger in ledgers.iter_mut() {
                        ledger.put_in_force(Timestamp::new(ts), Some(limits));
                    }
                    continue;
                }
                let session = (at / 10).saturating_sub(random.u64(0..12)).max(1);
                let request = random.u64(1..80);
                let participant = random.u32(0..50);
                if random.u32(0..20) == 0 {
                    let id = SessionId { created: Timestamp::new(sec(session)), nonce: session };
                    for ledger in ledgers.iter_mut() {
                        ledger.end_session(Timestamp::new(ts), Principal::new(1), id);
                    }
                    continue;
                }
                let [one, other] = ledgers.each_mut().map(|ledger| deliver(ledger, ts, session, request, participant));
                assert_eq!(one, other, "seed {seed}, entry {at}");
            }
            let [one, other] = &ledgers;
            assert_eq!((one.hash(), one.retained_from()), (other.hash(), other.retained_from()));
            assert_eq!((one.sessions_len(), one.counters()), (other.sessions_len(), other.counters()));
            assert_eq!(
                one.hash_at(OrderNo::new(one.last_order().get() - 3)),
                other.hash_at(OrderNo::new(other.last_order().get() - 3))
            );
        }
    }

    /// A longer time to live does not revive an evicted session: its request would get a second number.
    #[test]
    fn a_longer_time_to_live_brings_no_session_back() {
        let mut ledger = Ledger::new(Limits { sessions: 1, sessions_per_key: 1, retain_entries: 1, ..SMALL });
        assert_eq!(deliver(&mut ledger, sec(1), 1, 1, 1), Outcome::Numbered(OrderNo::new(1)));
        assert_eq!(deliver(&mut ledger, sec(13), 13, 1, 1), Outcome::Numbered(OrderNo::new(2)), "the first is evicted");
        let longer = Limits { session_ttl: Span::secs(600), ..SMALL };
        ledger.put_in_force(Timestamp::new(sec(14)), Some(SMALL));
        ledger.put_in_force(Timestamp::new(sec(14)), Some(longer));
        assert_eq!(deliver(&mut ledger, sec(15), 1, 1, 1), Outcome::Refused(Refusal::SessionUnknown));
        assert_eq!(deliver(&mut ledger, sec(16), 5, 1, 1), Outcome::Numbered(OrderNo::new(3)), "it never was there");
    }

    #[test]
    fn a_receiver_grows_its_small_tables_and_then_decides_alike() {
        let wide = Limits { retain_entries: 64, retain_parts: 256, sessions: 32, participants: 40, ..SMALL };
        let mut sender = Ledger::new(wide);
        let mut receiver = Ledger::new(SMALL);
        let mut loader = SnapshotLoader::new();
        for at in 1..30 {
            let outcome = deliver(&mut sender, sec(5) + at, at % 4 + 1, at, u32::try_from(at).unwrap());
            assert_eq!(outcome, Outcome::Numbered(OrderNo::new(at)));
        }
        // Lower the limits, so that some tables hold more than they allow.
        sender.put_in_force(Timestamp::new(sec(6)), Some(Limits { sessions: 2, sessions_per_key: 1, ..SMALL }));
        let row = sender.limits_row();
        let snapshot = sender.begin_snapshot();
        assert!(receiver.prepare(&row));
        let sent = sender.tell(&snapshot, 0, u64::MAX, |row| loader.row(&mut receiver, row).is_ok());
        assert_eq!((sent, loader.finish(&mut receiver)), (Ok(snapshot.end()), Ok(())));
        assert_eq!((receiver.limits(), receiver.room().participants), (sender.limits(), 29));
        for at in 0..200 {
            let session = at / 10 + 1;
            let participant = u32::try_from(at % 40).unwrap();
            let outcomes =
                [&mut sender, &mut receiver].map(|of| deliver(of, sec(7 + at / 4) + at, session, at, participant));
            assert_eq!(outcomes[0], outcomes[1], "{at}");
        }
        receiver.clear();
        assert_eq!(receiver.limits(), &SMALL, "a cleared ledger has its configured limits");
    }
}
