//! A ledger with clients. After every step it checks that a snapshot and a replay both arrive at the same state.

use std::panic::{AssertUnwindSafe, catch_unwind};

use ordain_types::{
    Mutation, NodeId, OrderNo, Participants, Principal, RemovedRule, RequestNo, ServerId, ServerSet, SessionId, Span,
    Timestamp, TxId,
};
use ordain_wire::Features;
use ordain_wire::command::Change;
use ordain_wire::data::cursor::CursorId;
use ordain_wire::data::votes;
use ordain_wire::data::voting::{Answer, Decision, Entry, Failure, LEDGER, List, Message, Note, VerdictsRead, Vote};
use ordain_wire::frame::{EntryView, IdShare};
use ordain_wire::snapshot::Row;
use ordain_wire::transaction::{LONG_TRANSACTION_MAX, TransactionView};

use crate::{Command, DataLimits, DetailedOutcome, Ledger, Limits, SnapshotLoader};

pub(super) const LIMITS: Limits = Limits {
    retain_entries: 4_096,
    retain_parts: 8_192,
    sessions: 2,
    sessions_per_key: 2,
    session_ttl: Span::secs(3_600),
    participants: 2_048,
};
const DATA_LIMITS: DataLimits = DataLimits::new(2 << 20, 1 << 20);
pub(super) const CLIENT: Principal = Principal::new(9);

pub(super) fn id(number: u32) -> NodeId {
    NodeId::new(number)
}

pub(super) fn sequence(service: u32) -> u32 {
    votes::sequence_of(id(service)).unwrap().get()
}

/// Runs a scenario, and checks that it fails without the rule.
pub(super) fn needs(rule: RemovedRule, scenario: impl Fn(&mut Bench)) {
    scenario(&mut Bench::new());
    let mut without_rule = Bench::with(LIMITS, Mutation::new(rule));
    assert!(catch_unwind(AssertUnwindSafe(|| scenario(&mut without_rule))).is_err(), "{rule:?} goes unnoticed");
}

/// A call that has its place.
#[derive(Clone, Debug)]
pub(super) struct Call {
    pub(super) order: OrderNo,
    ids: Vec<[u8; 4]>,
}

impl Call {
    /// A call as somebody may claim it to be.
    pub(super) fn claimed(order: OrderNo, ids: &[u32]) -> Self {
        Self { order, ids: ids.iter().map(|id| id.to_le_bytes()).collect() }
    }

    pub(super) fn participants(&self) -> Participants<'_> {
        Participants::held(if self.ids.len() == 1 { &[] } else { &self.ids })
    }

    pub(super) fn answer<'a>(&'a self, answer: Answer<'a>) -> Entry<'a> {
        Entry {
            order: self.order,
            calls: 1,
            participants: self.participants(),
            answer,
            is_kept: matches!(answer, Answer::Yes { .. }),
            is_news: false,
            read: VerdictsRead::default(),
            strangers: 0,
        }
    }

    pub(super) fn yes(&self, digest: u64) -> Entry<'_> {
        self.answer(Answer::Yes { digest, verdict: None })
    }

    pub(super) fn gives<'a>(&'a self, verdict: &'a [u8]) -> Entry<'a> {
        self.answer(Answer::Yes { digest: 1, verdict: Some(verdict) })
    }

    pub(super) fn no(&self) -> Entry<'_> {
        self.answer(Answer::No("no"))
    }

    pub(super) fn veto(&self, position: u64) -> Message<'_> {
        Message::Veto { call: position, order: self.order, participants: self.participants(), reason: "vetoed" }
    }
}

pub(super) struct Bench {
    pub(super) ledger: Ledger,
    /// A ledger that has got nothing but the numbered transactions, not even the required features.
    replayed: Ledger,
    /// Whether each step is checked against a snapshot.
    pub(super) checks_snapshots: bool,
    now: u64,
    /// The bytes of all transactions.
    pub(super) archive: Vec<Vec<u8>>,
}

pub(super) fn view(bytes: &[u8]) -> TransactionView<'_> {
    TransactionView::split(bytes).unwrap().unwrap().0
}

pub(super) fn rows_of(ledger: &mut Ledger) -> Vec<Row> {
    let snapshot = ledger.begin_snapshot();
    let mut rows = Vec::new();
    let keep = |row: &Row| {
        rows.push(*row);
        true
    };
    assert_eq!(ledger.tell(&snapshot, 0, u64::MAX, keep), Ok(snapshot.end()));
    ledger.end_snapshot();
    rows
}

pub(super) fn load(limits: Limits, rows: &[Row]) -> Option<Ledger> {
    let mut ledger = Ledger::new(limits);
    let mut loader = SnapshotLoader::new();
    rows.iter().try_for_each(|row| loader.row(&mut ledger, row)).ok()?;
    loader.finish(&mut ledger).ok()?;
    Some(ledger)
}

/// The whole state of the services.
pub(super) fn image_of(ledger: &mut Ledger) -> Vec<u8> {
    ledger.services.keep();
    ledger.services.image.clone()
}

impl Bench {
    pub(super) fn new() -> Self {
        Self::with(LIMITS, Mutation::NONE)
    }

    pub(super) fn with(limits: Limits, mutation: Mutation) -> Self {
        let mut ledger = Ledger::new(limits).with_mutation(mutation);
        let now = Timestamp::new(1);
        ledger.require(now, Features::ALL);
        let offer = Command::Offer { server: ServerId::default(), limits: DATA_LIMITS, vacant: ServerSet::EMPTY };
        ledger.deliver_command(now, Some(offer));
        let replayed = Ledger::new(limits).with_mutation(mutation);
        Self { ledger, replayed, checks_snapshots: true, now: 1, archive: Vec::new() }
    }

    /// The successor of a cluster of which only this archive is left.
    pub(super) fn restored(archive: &[Vec<u8>]) -> Self {
        let mut bench = Self::new();
        for bytes in archive {
            assert!(bench.ledger.replay(&view(bytes)));
        }
        bench.now = bench.ledger.time().get();
        bench
    }

    pub(super) fn tick(&mut self) -> Timestamp {
        self.now += 1_000_000;
        Timestamp::new(self.now)
    }

    /// The entry of the next request.
    pub(super) fn entry<'a>(&mut self, ids: &'a [[u8; 4]]) -> EntryView<'a> {
        let ts = self.tick();
        EntryView {
            ts,
            principal: CLIENT,
            session: SessionId { created: Timestamp::new(1), nonce: 1 },
            request: RequestNo::new(ts.get() / 1_000_000),
            tx: TxId::new(u128::from(ts.get()).to_le_bytes()),
            participants: Participants::held(ids),
        }
    }

    pub(super) fn send(&mut self, ids: &[u32], data: &[u8]) -> DetailedOutcome {
        let ids: Vec<_> = ids.iter().map(|id| id.to_le_bytes()).collect();
        let entry = self.entry(&ids);
        self.deliver(&entry, data)
    }

    pub(super) fn deliver(&mut self, entry: &EntryView<'_>, data: &[u8]) -> DetailedOutcome {
        let outcome = self.ledger.judge(entry, IdShare::ALL, data);
        self.check();
        outcome
    }

    pub(super) fn check(&mut self) {
        let mut buffer = vec![0; LONG_TRANSACTION_MAX];
        while self.replayed.last_order() < self.ledger.last_order() {
            let record = self.ledger.record(self.replayed.last_order().next()).expect("a message stays retained");
            let bytes = record.encode(&mut buffer).to_vec();
            assert!(self.replayed.replay(&view(&bytes)));
            self.archive.push(bytes);
        }
        assert!(image_of(&mut self.replayed) == image_of(&mut self.ledger), "the replay differs");
        if self.checks_snapshots {
            let rows = rows_of(&mut self.ledger);
            let mut loaded = load(*self.ledger.limits(), &rows).expect("a ledger loads its own snapshot");
            assert!(rows_of(&mut loaded) == rows, "the snapshot differs");
        }
    }

    pub(super) fn call(&mut self, ids: &[u32]) -> Call {
        let DetailedOutcome::Numbered(order) = self.send(ids, &[]) else { panic!("{ids:?} is refused") };
        Call::claimed(order, ids)
    }

    pub(super) fn try_to_say(&mut self, service: u32, message: Message<'_>) -> DetailedOutcome {
        self.send(&[sequence(service)], &message.to_vec())
    }

    pub(super) fn say(&mut self, service: u32, message: Message<'_>) {
        assert!(matches!(self.try_to_say(service, message), DetailedOutcome::Numbered(_)));
    }

    pub(super) fn start(&mut self, services: &[u32]) {
        for service in services {
            self.say(*service, Message::Hello { replica: "a", process: 1 });
        }
    }

    pub(super) fn observe(&mut self, first: u32, last: u32) -> DetailedOutcome {
        self.try_to_say(first, Message::Observers(id(first), id(last)))
    }

    /// A vote from the position `after`, at which the replica has this checksum.
    pub(super) fn vote_at(&mut self, service: u32, after: u64, checksum: u64, entries: &[Entry<'_>]) {
        let mut bytes = Vec::new();
        for entry in entries {
            entry.write(&mut bytes);
        }
        let entries = List::parse(&bytes).unwrap();
        self.say(service, Message::Vote(Vote { replica: "a", after, checksum, entries }));
    }

    /// A vote on just what is decided.
    pub(super) fn vote(&mut self, service: u32, entries: &[Entry<'_>]) {
        let standing = self.ledger.standing(id(service)).unwrap();
        self.vote_at(service, standing.decided, standing.checksum, entries);
    }

    pub(super) fn change(&mut self, cursor: CursorId, change: Change) {
        let command = self.ledger.plan_change(cursor, change, None, DATA_LIMITS).unwrap();
        let ts = self.tick();
        self.ledger.deliver_command(ts, command);
    }

    /// All that a service has been told, oldest first.
    pub(super) fn decisions(&self, service: u32) -> Vec<Decision<'_>> {
        let transactions = self.archive.iter().map(|bytes| view(bytes));
        let own = transactions
            .filter(|it| it.sender == Some(LEDGER) && it.parts().all(|(to, _)| to.get() == sequence(service)));
        let parse =
            |data| if let Some(Message::Decision(decision)) = Message::parse(data) { decision } else { panic!() };
        own.map(|transaction| parse(transaction.data)).collect()
    }

    /// The position, the checksum and the number of pending calls in a service's last decision.
    pub(super) fn told(&self, service: u32) -> (u64, u64, u16) {
        let standing = self.decisions(service).last().unwrap().standing;
        (standing.decided, standing.checksum, standing.pending)
    }

    /// The notes of its last decision.
    pub(super) fn notes(&self, service: u32) -> Vec<Note<'_>> {
        self.decisions(service).last().unwrap().notes.collect()
    }

    /// The failures in all its decisions.
    pub(super) fn failures(&self, service: u32) -> Vec<Failure<'_>> {
        let notes = self.decisions(service).into_iter().flat_map(|decision| decision.notes);
        notes.filter_map(|note| if let Note::Failed(failure) = note { Some(failure) } else { None }).collect()
    }
}
