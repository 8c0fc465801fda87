//! A service's votes in the order, and all that its replica has committed: bookmark, records, ids and place in the votes.
use std::collections::BTreeMap;

use ordain::{
    Bookmark, Call, Commit, Connector, CursorId, Difference, Failure, NodeId, OrderNo, Record, ServeError, Service,
    Span, Store, StoreError, StoredId, Timestamp,
};
use serde::{Deserialize, Serialize};

use super::sample::{Kind, METRICS, Sample};
use crate::support::data::{connect, registry_at, servers};
use crate::support::outage::{JOURNAL, SMALL};
use crate::support::releases::{Program, SIXTH};
use crate::support::{ordain, tx_id, wait_for, wait_until};

const BANK: NodeId = NodeId::new(1);
const POLL: Span = Span::millis(20);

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
        // The reason is so long that a part of it needs a message of its own.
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

    // Only the release's votes can tell this replica that its results are wrong.
    let mut wrong = open(sample, "wrong", Account::default());
    let stopped = wait_for("the replica to stop", || wrong.poll(POLL, |_, _| Ok(b"wrong".to_vec())).err());
    assert!(matches!(stopped, ServeError::Differs { how: Difference::OtherResults, .. }), "{stopped}");
    drop(wrong);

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

fn open(sample: &Sample, name: &str, account: Account) -> Service<Account> {
    let cursor = CursorId::new(Some(BANK), name).unwrap();
    Connector::from(servers(&sample.cluster, "local")).service(cursor, account).unwrap()
}

/// Runs a replica until its cursor has passed so many calls.
fn serve_through(
    sample: &Sample,
    replica: &mut Service<Account>,
    name: &str,
    calls: u64,
    function: fn(&mut Account, &mut Call<'_>) -> Result<Vec<u8>, Failure>,
) {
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
    before: u64,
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
        self.before = self.balance;
        Ok(())
    }

    fn undo(&mut self) -> Result<(), StoreError> {
        self.balance = self.before;
        Ok(())
    }

    fn commit(&mut self, commit: &Commit<'_>) -> Result<(), StoreError> {
        self.bookmark = commit.bookmark.to_string();
        self.votes = commit.votes.to_owned();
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
