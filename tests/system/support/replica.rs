//! A store with one balance, and a replica that serves it on a thread.
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{Builder, JoinHandle};

use ordain::{
    Ask, Bookmark, Call, Commit, Connector, CursorId, Failure, Kept, NodeId, OrderNo, Record, ServeError, Service,
    Span, Store, StoreError, StoredId, TxId,
};

use crate::support::data::{connect, registry_at, servers};
use crate::support::{Cluster, STEADY, tx_id, wait_for, wait_until};

pub(crate) const ONE: NodeId = NodeId::new(1);
pub(crate) const TWO: NodeId = NodeId::new(2);

#[derive(Clone, Debug, Default)]
struct Committed {
    balance: i64,
    bookmark: String,
    votes: String,
    records: BTreeMap<OrderNo, Record>,
    ids: BTreeMap<i64, StoredId>,
}

/// What outlasts a replica.
#[derive(Clone, Debug, Default)]
pub(crate) struct Disk(Arc<Mutex<Committed>>);

impl Disk {
    pub(crate) fn copy(&self) -> Self {
        Self(Arc::new(Mutex::new(self.0.lock().unwrap().clone())))
    }

    pub(crate) fn open(&self) -> Account {
        let balance = self.0.lock().unwrap().balance;
        let disk = self.clone();
        Account { balance, is_full: false, dies_after_commit: false, before: balance, before_kept: Vec::new(), disk }
    }

    /// The bookmark and the votes of the last commit.
    pub(crate) fn progress(&self) -> (String, String) {
        let committed = self.0.lock().unwrap();
        (committed.bookmark.clone(), committed.votes.clone())
    }

    /// How many calls are committed.
    pub(crate) fn calls(&self) -> usize {
        self.0.lock().unwrap().records.len()
    }

    /// The balance, once so many calls are committed.
    pub(crate) fn balance_after(&self, calls: usize) -> i64 {
        wait_for("the commits", || {
            let committed = self.0.lock().unwrap();
            (committed.records.len() == calls).then_some(committed.balance)
        })
    }
}

#[derive(Debug)]
pub(crate) struct Account {
    pub(crate) balance: i64,
    pub(crate) is_full: bool,
    pub(crate) dies_after_commit: bool,
    /// The balance before the running call, and before each call of the batch.
    before: i64,
    before_kept: Vec<i64>,
    disk: Disk,
}

impl Store for Account {
    fn bookmark(&mut self) -> Result<Bookmark, StoreError> {
        Ok(self.disk.0.lock().unwrap().bookmark.parse()?)
    }

    fn savepoint(&mut self) -> Result<(), StoreError> {
        self.before = self.balance;
        Ok(())
    }

    fn check(&mut self) -> Result<(), Failure> {
        Ok(())
    }

    fn keep(&mut self) -> Result<Kept, Failure> {
        self.before_kept.push(self.before);
        Ok(Kept::Shared)
    }

    fn roll_back(&mut self, count: usize) -> Result<usize, StoreError> {
        self.balance = self.before_kept.drain(count..).next().unwrap_or(self.balance);
        Ok(count)
    }

    fn undo(&mut self) -> Result<(), StoreError> {
        self.balance = self.before;
        Ok(())
    }

    fn test_write(&mut self) -> Result<(), StoreError> {
        if self.is_full { Err("the disk is full".into()) } else { Ok(()) }
    }

    fn commit(&mut self, commit: &Commit<'_>) -> Result<(), StoreError> {
        let mut committed = self.disk.0.lock().unwrap();
        self.before_kept.clear();
        committed.balance = self.balance;
        committed.bookmark = commit.bookmark.to_string();
        committed.votes = commit.votes.to_owned();
        committed.records.extend(commit.records.iter().map(|(_, record)| (record.order(), record.clone())));
        if let Some(time) = commit.expire_before {
            let Committed { records, ids, .. } = &mut *committed;
            for expired in ids.values().filter(|id| id.ts < time) {
                records.remove(&expired.order);
            }
        }
        committed.ids.extend(commit.ids.iter().map(|id| (id.key, *id)));
        if self.dies_after_commit && !commit.records.is_empty() { Err("killed".into()) } else { Ok(()) }
    }

    fn find(&mut self, order: OrderNo) -> Result<Option<Record>, StoreError> {
        Ok(self.disk.0.lock().unwrap().records.get(&order).cloned())
    }

    fn find_ids(&mut self, keys: &[i64]) -> Result<Vec<StoredId>, StoreError> {
        let committed = self.disk.0.lock().unwrap();
        Ok(keys.iter().filter_map(|key| committed.ids.get(key).copied()).collect())
    }

    fn votes(&mut self) -> Result<String, StoreError> {
        Ok(self.disk.0.lock().unwrap().votes.clone())
    }
}

pub(crate) type Returned = Result<Vec<u8>, Failure>;

/// Adds the call's amount, and returns the balance.
pub(crate) fn deposit(account: &mut Account, call: &mut Call<'_>) -> Returned {
    account.balance += String::from_utf8_lossy(call.data).parse::<i64>().map_err(|_| "no amount")?;
    Ok(account.balance.to_string().into())
}

pub(crate) fn lacks_table(_: &mut Account, _: &mut Call<'_>) -> Returned {
    Err("no such table".into())
}

pub(crate) fn start_cluster() -> Cluster {
    Cluster::start_with(1, &["ledger.profile=laptop", "ledger.retain_entries=1000", "archive.size=0", STEADY])
}

pub(crate) fn open(cluster: &Cluster, service: NodeId, name: &str, disk: &Disk) -> Service<Account> {
    open_with(&servers(cluster, "local").into(), service, name, disk)
}

pub(crate) fn open_with(connector: &Connector, service: NodeId, name: &str, disk: &Disk) -> Service<Account> {
    connector.service(CursorId::new(Some(service), name).unwrap(), disk.open()).unwrap()
}

/// Dropping it ends the replica, which must not have stopped.
pub(crate) struct Running {
    must_end: Arc<AtomicBool>,
    thread: Option<JoinHandle<Result<(), ServeError>>>,
}

pub(crate) fn run(
    mut service: Service<Account>,
    mut function: impl FnMut(&mut Account, &mut Call<'_>) -> Returned + Send + 'static,
) -> Running {
    let must_end = Arc::new(AtomicBool::new(false));
    let has_ended = Arc::clone(&must_end);
    let serve = move || {
        while !has_ended.load(Ordering::Relaxed) {
            service.poll(Span::millis(20), &mut function)?;
        }
        Ok(())
    };
    Running { must_end, thread: Some(Builder::new().spawn(serve).unwrap()) }
}

impl Running {
    pub(crate) fn stopped(mut self) -> ServeError {
        let thread = self.thread.take().unwrap();
        wait_until("the replica to stop", || thread.is_finished());
        thread.join().unwrap().unwrap_err()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.must_end.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take().filter(|_| !std::thread::panicking()) {
            thread.join().unwrap().unwrap();
        }
    }
}

/// How far the first cursor of this name has come.
pub(crate) fn cursor(cluster: &Cluster, name: &str) -> Option<u64> {
    let cursors = registry_at(cluster, None).cursors_with_votes().unwrap();
    cursors.iter().find(|state| state.cursor.name() == name).map(|state| state.acked.get())
}

pub(crate) fn await_cursor(cluster: &Cluster, name: &str, expected: Option<u64>) {
    wait_until(name, || cursor(cluster, name) == expected);
}

/// Waits until a service's replicas have caught up, by a call that changes nothing.
pub(crate) fn await_service(cluster: &Cluster, service: NodeId) {
    connect(cluster, "alice").call(TxId::random().unwrap(), &[service], b"0").unwrap();
}

/// Pushes all ids, and all that no cursor keeps, out of the servers' memory.
pub(crate) fn pass_retention(cluster: &Cluster) {
    let mut client = connect(cluster, "others");
    let ask = |number: u64| Ask {
        tx: tx_id(1_000_000 + number),
        participants: const { &[NodeId::new(99)] },
        depth: 0,
        user: 0,
    };
    let mut submitted = 0;
    let mut allowed = 0;
    while submitted < 2_100 || client.in_flight() > 0 {
        // A request that backs off must not be overtaken by more than the servers retain, or they refuse it.
        // `faults::idempotency` tests that refusal.
        if client.in_flight() == 0 {
            allowed = (submitted + 64).min(2_100);
        }
        while submitted < allowed && client.try_send(&ask(submitted), b"").is_ok() {
            submitted += 1;
        }
        client.poll(Span::millis(100)).unwrap();
        while let Some(sent) = client.next_sent() {
            sent.result.unwrap();
        }
    }
}
