//! A service's votes in the order, and all that its replica has committed: bookmark, records, ids, and its place in
//! the votes (R-OLD-VOTES).
use std::collections::BTreeMap;
use std::thread;

use ordain::{
    Bookmark, Call, Commit, Connector, CursorId, Difference, Failure, Kept, NodeId, OrderNo, Record, ServeError,
    Service, Span, Store, StoreError, StoredId, Timestamp,
};
use serde::{Deserialize, Serialize};

use super::history::{SEVENTH, SIXTH};
use super::sample::{Kind, METRICS, Sample};
use crate::support::data::{connect, registry_at, servers};
use crate::support::outage::{JOURNAL, SMALL};
use crate::support::releases::Program;
use crate::support::{ordain, tx_id, wait_for, wait_until};

const BANK: NodeId = NodeId::new(1);
const MIRROR: NodeId = NodeId::new(2);
const SHARDS: [NodeId; 2] = [BANK, MIRROR];
const POLL: Span = Span::millis(20);

type Function = fn(&mut Account, &mut Call<'_>) -> Result<Vec<u8>, Failure>;

/// Replica `a` has voted for two deposits and against a third, and the operator has vetoed a fourth.
pub(super) const SERVICE: Kind = Kind {
    name: "service",
    since: SIXTH,
    servers: 1,
    settings: &[&SMALL, &[JOURNAL]],
    left_out: METRICS,
    write,
    check,
};

fn write(sample: &mut Sample, release: Program<'_>) {
    sample.start(release);
    for name in ["a", "late", "wrong"] {
        sample.run(release, &format!("participant add 1 --cursor {name} --timeout 60s --config ordain.toml"));
    }
    let mut client = connect(&sample.cluster, "alice");
    let mut replica = open(sample, "a", Account::default());
    for (number, amount) in [(1, 5), (2, 200), (3, 7)] {
        client.send(tx_id(number), &[BANK], &[amount]).unwrap();
        // Up to 0.1.5, a part of so long a reason needed a message of its own.
        let cautious = |account: &mut Account, call: &mut Call<'_>| match call.data {
            [200] => Err("too much; ".repeat(90).into()),
            _ => deposit(account, call),
        };
        serve_through(sample, &mut replica, "a", number, cautious);
    }
    let account = serde_json::to_value(replica.store()).unwrap();
    drop(replica);
    sample.keep("account", account);
    client.send(tx_id(4), &[BANK], &[50]).unwrap();
    sample.run(release, "participant fail 1 4 --reason poison --timeout 60s --config ordain.toml");
    sample.cluster.kill_all();
}

fn check(sample: &mut Sample) {
    sample.start(&ordain);
    let stored = Account::deserialize(sample.kept("account")).unwrap();

    // Only the release's votes can tell this replica that its function is wrong.
    let stop_of = |function: Function| {
        let mut wrong = open(sample, "wrong", Account::default());
        wait_for("the replica to stop", || wrong.poll(POLL, function).err())
    };
    let stopped = stop_of(|_, _| Ok(b"wrong".to_vec()));
    assert!(matches!(stopped, ServeError::Differs { how: Difference::OtherResults, .. }), "{stopped}");
    let stopped = stop_of(|_, _| Err("wrong".into()));
    assert!(matches!(stopped, ServeError::Differs { how: Difference::Raised(_), .. }), "{stopped}");

    // Its function would accept all four deposits.
    let mut late = open(sample, "late", Account::default());
    serve_through(sample, &mut late, "late", 4, deposit);
    let mut late_account = late.store().clone();
    drop(late);
    let (_, vetoed) = late_account.records.pop_last().unwrap();
    assert_eq!(vetoed.parse::<Record>().unwrap().result(), Err("poison"));
    assert_eq!((late_account.balance, &late_account.records), (12, &stored.records));
    assert_eq!(late_account.ids[..3], stored.ids);
    for text in stored.records.values() {
        assert_eq!(text.parse::<Record>().unwrap().to_string(), *text);
    }

    let mut resumed = open(sample, "a", stored);
    connect(&sample.cluster, "alice").send(tx_id(5), &[BANK], &[1]).unwrap();
    serve_through(sample, &mut resumed, "a", 5, deposit);
    assert_eq!((resumed.store().balance, resumed.store().records.len()), (13, 5));
}

#[test]
fn replicas_follow_the_votes_and_go_on_from_what_was_committed() {
    SERVICE.check_kept_samples();
}

/// Two shards have committed two deposits together, and the second shard has declined another.
pub(super) const PARTNERS: Kind =
    Kind { name: "partners", since: SEVENTH, write: write_partners, check: check_partners, ..SERVICE };

fn write_partners(sample: &mut Sample, release: Program<'_>) {
    sample.start(release);
    for shard in SHARDS {
        for name in ["a", "late"] {
            sample.run(release, &format!("participant add {shard} --cursor {name} --timeout 60s --config ordain.toml"));
        }
    }
    let mut client = connect(&sample.cluster, "alice");
    for (number, amount) in [(1, 5), (2, 200), (3, 7)] {
        client.send(tx_id(number), &SHARDS, &[amount]).unwrap();
    }
    let accounts = serve_pair_through(open_pair(sample, "a", Default::default()), 3);
    sample.keep("accounts", serde_json::to_value(accounts).unwrap());
    sample.cluster.kill_all();
}

fn check_partners(sample: &mut Sample) {
    sample.start(&ordain);
    let stored = <[Account; 2]>::deserialize(sample.kept("accounts")).unwrap();

    // New replicas compare their results, verdicts and declines with the release's votes.
    let late = serve_pair_through(open_pair(sample, "late", Default::default()), 3);
    for (late, stored) in late.iter().zip(&stored) {
        assert_eq!((late.balance, &late.ids), (12, &stored.ids));
        for paid in [1, 3] {
            assert_eq!(late.records[&paid], stored.records[&paid]);
        }
        // Since 0.1.5, the record of a decline also names the shard that has declined.
        let [now, then] = [late, stored].map(|account| account.records[&2].parse::<Record>().unwrap());
        assert!(then.result().is_err_and(|reason| reason.ends_with("too much")), "{then}");
        assert_eq!(now.result(), then.result());
    }

    connect(&sample.cluster, "alice").send(tx_id(4), &SHARDS, &[1]).unwrap();
    let resumed = serve_pair_through(open_pair(sample, "a", stored), 4);
    assert_eq!(resumed.map(|account| account.balance), [13, 13]);
}

#[test]
fn shards_follow_the_declines_and_verdicts_of_calls_that_they_have_committed_together() {
    PARTNERS.check_kept_samples();
}

fn open_pair(sample: &Sample, name: &str, [bank, mirror]: [Account; 2]) -> [Service<Account>; 2] {
    [open_shard(sample, BANK, name, bank), open_shard(sample, MIRROR, name, mirror)]
}

/// Runs a replica of each shard until both have committed so many calls, and returns their stores.
fn serve_pair_through([bank, mirror]: [Service<Account>; 2], calls: usize) -> [Account; 2] {
    let serve = |mut replica: Service<Account>, function: Function| {
        wait_until("the shard to commit", || {
            replica.poll(POLL, function).unwrap();
            replica.store().records.len() == calls
        });
        replica.store().clone()
    };
    // A replica keeps its batch open until the other has voted, so each needs a thread.
    thread::scope(|scope| {
        let bank = scope.spawn(|| serve(bank, deposit_and_tell));
        let mirror = serve(mirror, copy_balance);
        [bank.join().unwrap(), mirror]
    })
}

fn deposit_and_tell(account: &mut Account, call: &mut Call<'_>) -> Result<Vec<u8>, Failure> {
    let result = deposit(account, call)?;
    call.give_verdict(&account.balance.to_le_bytes())?;
    Ok(result)
}

fn copy_balance(account: &mut Account, call: &mut Call<'_>) -> Result<Vec<u8>, Failure> {
    account.balance = u64::from_le_bytes(call.verdict_of(BANK)?.try_into().unwrap());
    if account.balance > 100 {
        return Err(Failure::Declined("too much".to_owned()));
    }
    Ok(b"copied".to_vec())
}

fn open(sample: &Sample, name: &str, account: Account) -> Service<Account> {
    open_shard(sample, BANK, name, account)
}

fn open_shard(sample: &Sample, shard: NodeId, name: &str, account: Account) -> Service<Account> {
    let cursor = CursorId::new(Some(shard), name).unwrap();
    Connector::from(servers(&sample.cluster, "local")).service(cursor, account).unwrap()
}

/// Runs a replica until its cursor has passed so many calls.
fn serve_through(sample: &Sample, replica: &mut Service<Account>, name: &str, calls: u64, function: Function) {
    let mut registry = registry_at(&sample.cluster, None);
    wait_until("the replica to acknowledge", || {
        replica.poll(POLL, function).unwrap();
        registry.cursors().unwrap().iter().any(|state| state.cursor.name() == name && state.acked.get() == calls)
    });
}

fn deposit(account: &mut Account, call: &mut Call<'_>) -> Result<Vec<u8>, Failure> {
    account.balance += u64::from(call.data[0]);
    Ok(account.balance.to_string().into())
}

/// A store that has only texts and numbers, as a database does. Samples hold it as JSON, so its fields must stay.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Account {
    balance: u64,
    /// The balance before each call of the open batch.
    #[serde(skip)]
    savepoints: Vec<u64>,
    bookmark: String,
    votes: String,
    /// By order number.
    records: BTreeMap<u64, String>,
    ids: Vec<IdRow>,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
struct IdRow {
    key: i64,
    request: i64,
    order: u64,
    ts: u64,
}

impl Store for Account {
    fn bookmark(&mut self) -> Result<Bookmark, StoreError> {
        Ok(self.bookmark.parse()?)
    }

    fn savepoint(&mut self) -> Result<(), StoreError> {
        self.savepoints.push(self.balance);
        Ok(())
    }

    fn check(&mut self) -> Result<(), Failure> {
        Ok(())
    }

    fn keep(&mut self) -> Result<Kept, Failure> {
        Ok(Kept::Shared)
    }

    fn undo(&mut self) -> Result<(), StoreError> {
        self.balance = self.savepoints.pop().unwrap();
        Ok(())
    }

    fn roll_back(&mut self, count: usize) -> Result<usize, StoreError> {
        self.balance = self.savepoints.get(count).copied().unwrap_or(self.balance);
        self.savepoints.truncate(count);
        Ok(count)
    }

    fn test_write(&mut self) -> Result<(), StoreError> {
        Ok(())
    }

    fn commit(&mut self, commit: &Commit<'_>) -> Result<(), StoreError> {
        self.bookmark = commit.bookmark.to_string();
        self.votes = commit.votes.to_owned();
        self.savepoints.clear();
        for (_, record) in commit.records {
            self.records.insert(record.order().get(), record.to_string());
        }
        for id in commit.ids {
            self.ids.push(IdRow { key: id.key, request: id.request, order: id.order.get(), ts: id.ts.get() });
        }
        Ok(())
    }

    fn find(&mut self, order: OrderNo) -> Result<Option<Record>, StoreError> {
        self.records.get(&order.get()).map(|text| text.parse()).transpose()
    }

    fn find_ids(&mut self, keys: &[i64]) -> Result<Vec<StoredId>, StoreError> {
        let rows = self.ids.iter().filter(|row| keys.contains(&row.key));
        Ok(rows
            .map(|row| StoredId::new(row.key, row.request, OrderNo::new(row.order), Timestamp::new(row.ts)))
            .collect())
    }

    fn votes(&mut self) -> Result<String, StoreError> {
        Ok(self.votes.clone())
    }
}
