//! A replica's database, which takes time, may crash at any step, and then loses its open batch.
//!
//! **Invariant** (I54): it notes every use that the contract of [`Store`] rules out.
use std::cell::RefCell;
use std::rc::Rc;

use ordain_client::{
    BatchLost, Bookmark, Commit, Failure, Kept, Record, Slice, Store, StoreError, StoredId, TableRange,
};
use ordain_os::poll;
use ordain_types::{NodeId, OrderNo, Span, Timestamp};

use super::bank::{Account, CONSTRAINT};
use super::coverage::Tried;
use super::log::{Committed, FreezePoint, Row, SharedLog};
use super::plan::one_in;
use crate::cluster::Crashed;

/// By a replica's clock. It outlasts a restore.
const FREEZE: Span = Span::secs(5);

#[derive(Clone, Debug, Default)]
pub(super) struct Tables {
    pub(super) account: Account,
    /// A table that no call reads or writes. It is 0 unless the database is damaged.
    pub(super) notes: u64,
    /// Those that have expired stay here, for the checks.
    pub(super) rows: Vec<Rc<Row>>,
    pub(super) expired_before: Timestamp,
    pub(super) ids: Vec<StoredId>,
    pub(super) bookmark: String,
    pub(super) votes: String,
}

/// What survives a crash.
pub(super) type Disk = Rc<RefCell<Tables>>;

/// How a store undoes the end of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rollback {
    Exact,
    /// It undoes a random number of further calls.
    Coarse,
    /// It undoes the whole batch.
    Whole,
    /// The same, and it asks that calls do not run again.
    Reluctant,
}

/// What a replica's process is given at its start.
pub(super) struct ProcessSetup {
    /// The index of its replica.
    pub(super) replica: usize,
    pub(super) shard: NodeId,
    pub(super) disk: Disk,
    pub(super) log: SharedLog,
    pub(super) rng: fastrand::Rng,
    pub(super) may_crash: bool,
    /// The store ends batches early, and loses them.
    pub(super) is_awkward: bool,
    pub(super) rollback: Rollback,
}

pub(super) struct Connection {
    pub(super) host: ProcessSetup,
    pub(super) crashed: Crashed,
    /// With the effects of the open batch.
    pub(super) account: Account,
    savepoint: Option<Account>,
    /// The account after each call that the batch has kept.
    pub(super) batch: Vec<Account>,
    /// It has returned [`Kept::Last`].
    is_batch_full: bool,
    /// The function's writes fail, and so does a test.
    pub(super) is_full: bool,
}

impl Connection {
    pub(super) fn open(host: ProcessSetup, crashed: Crashed) -> Self {
        let account = host.disk.borrow().account;
        Self { host, crashed, account, savepoint: None, batch: Vec::new(), is_batch_full: false, is_full: false }
    }

    fn count(&self, tried: Tried) {
        self.host.log.borrow_mut().coverage.count(tried);
    }

    fn require(&self, holds: bool, misuse: &str) {
        if !holds && !self.crashed.get() {
            let shard = self.host.shard;
            self.host.log.borrow_mut().misuse.get_or_insert_with(|| format!("a replica of shard {shard} {misuse}"));
        }
    }

    fn require_no_batch(&self) {
        self.require(self.batch.is_empty() && self.savepoint.is_none(), "reads its store amid a batch");
    }

    fn is_unlucky(&mut self, count: u32) -> bool {
        self.host.may_crash && !self.host.log.borrow().is_healed && one_in(&mut self.host.rng, count)
    }

    /// Takes some time, in which what was sent before leaves the host, and may end in a crash.
    pub(super) fn work(&mut self) -> Result<(), StoreError> {
        let most = if self.is_unlucky(40) { 200_000 } else { 3_000 };
        poll::pause(Span::micros(self.host.rng.u64(0..most)))?;
        if self.is_unlucky(150) {
            self.crashed.set(true);
        }
        if self.crashed.get() { Err("crashed".into()) } else { Ok(()) }
    }

    /// Stands still, if the schedule wants that at this place. Returns whether it has.
    pub(super) fn freeze_if_planned(&self, place: FreezePoint) -> Result<bool, StoreError> {
        let freezes = self.host.log.borrow().freezes_in == Some(place);
        if freezes {
            self.host.log.borrow_mut().freezes += 1;
            poll::pause(FREEZE)?;
        }
        Ok(freezes)
    }

    /// Also counts a commit that stays frozen across a restore. The replica has made its last check by now, so it
    /// cannot take the commit back.
    fn freeze_commit_if_planned(&self) -> Result<(), StoreError> {
        let was_restored = self.host.log.borrow().restored_at.is_some();
        let has_frozen = self.freeze_if_planned(FreezePoint::Commit)?;
        let mut log = self.host.log.borrow_mut();
        if has_frozen && !was_restored && log.restored_at.is_some_and(|restored_at| restored_at <= log.now) {
            log.coverage.count(Tried::WriteAcrossRestore);
        }
        Ok(())
    }

    fn truncate_batch(&mut self, count: usize) {
        self.batch.truncate(count);
        self.account = self.batch.last().copied().unwrap_or_else(|| self.host.disk.borrow().account);
        self.savepoint = None;
        self.is_batch_full = false;
    }

    /// Now and then, an awkward store rolls back by itself.
    fn maybe_lose_batch(&mut self) -> Result<(), StoreError> {
        if !self.host.is_awkward || !one_in(&mut self.host.rng, 50) {
            return Ok(());
        }
        self.truncate_batch(0);
        self.count(Tried::LostBatch);
        Err(Box::new(BatchLost))
    }

    fn write(&self, commit: &Commit<'_>) {
        let rows: Vec<_> = commit.records.iter().map(|(ts, record)| Rc::new(row_of(*ts, record))).collect();
        let mut disk = self.host.disk.borrow_mut();
        let after = disk.rows.len();
        disk.account = self.account;
        disk.rows.extend(rows.iter().cloned());
        disk.expired_before = disk.expired_before.max(commit.expire_before.unwrap_or_default());
        disk.ids.extend(commit.ids);
        disk.bookmark = commit.bookmark.to_string();
        commit.votes.clone_into(&mut disk.votes);

        if !rows.is_empty() {
            let ProcessSetup { replica, shard, .. } = self.host;
            let instance = commit.bookmark.position().instance;
            let mut log = self.host.log.borrow_mut();
            let at = log.now;
            log.commits.push(Committed { replica, shard, instance, after, rows, account: self.account, at });
        }
    }
}

pub(super) fn row_of(ts: Timestamp, record: &Record) -> Row {
    let outcome = record.result().map(|bytes| String::from_utf8_lossy(bytes).into()).map_err(str::to_owned);
    Row { call: (record.order(), ts), outcome, original: record.original(), record: record.to_string() }
}

impl Drop for Connection {
    fn drop(&mut self) {
        if self.crashed.get() && !self.batch.is_empty() {
            self.count(Tried::CrashAmidBatch);
        }
    }
}

impl Store for Connection {
    fn bookmark(&mut self) -> Result<Bookmark, StoreError> {
        self.require_no_batch();
        Ok(self.host.disk.borrow().bookmark.parse()?)
    }

    fn votes(&mut self) -> Result<String, StoreError> {
        self.require_no_batch();
        Ok(self.host.disk.borrow().votes.clone())
    }

    fn find(&mut self, order: OrderNo) -> Result<Option<Record>, StoreError> {
        self.require_no_batch();
        let disk = self.host.disk.borrow();
        let found = disk.rows.iter().find(|row| row.call.0 == order && row.call.1 >= disk.expired_before);
        found.map(|row| row.record.parse()).transpose()
    }

    fn find_ids(&mut self, keys: &[i64]) -> Result<Vec<StoredId>, StoreError> {
        self.require_no_batch();
        self.freeze_if_planned(FreezePoint::FindIds)?;
        Ok(self.host.disk.borrow().ids.iter().filter(|id| keys.contains(&id.key)).copied().collect())
    }

    fn prepare(&mut self) -> Result<(), StoreError> {
        self.require_no_batch();
        self.freeze_if_planned(FreezePoint::Prepare).map(drop)
    }

    fn savepoint(&mut self) -> Result<(), StoreError> {
        self.require(self.savepoint.is_none(), "begins a call before it has kept or undone the last");
        self.require(!self.is_batch_full, "begins a call after the last of a batch");
        self.maybe_lose_batch()?;
        self.savepoint = Some(self.account);
        Ok(())
    }

    fn check(&mut self) -> Result<(), Failure> {
        if self.account.breaks_constraint { Err(CONSTRAINT.into()) } else { Ok(()) }
    }

    fn keep(&mut self) -> Result<Kept, Failure> {
        self.require(self.savepoint.is_some(), "keeps a call that has not begun");
        self.check()?;
        self.maybe_lose_batch().map_err(Failure::Store)?;
        self.savepoint = None;
        self.batch.push(self.account);
        self.is_batch_full = self.host.is_awkward && one_in(&mut self.host.rng, 12);
        if self.is_batch_full {
            self.count(Tried::KeptLast);
        }
        Ok(if self.is_batch_full { Kept::Last } else { Kept::Shared })
    }

    fn undo(&mut self) -> Result<(), StoreError> {
        self.require(self.savepoint.is_some(), "undoes a call that has not begun");
        self.account = self.savepoint.take().unwrap_or(self.account);
        self.maybe_lose_batch()
    }

    fn roll_back(&mut self, count: usize) -> Result<usize, StoreError> {
        self.require(count <= self.batch.len(), "rolls back to a call that its batch lacks");
        let count = count.min(self.batch.len());
        let left = match self.host.rollback {
            Rollback::Exact => count,
            Rollback::Coarse => self.host.rng.usize(..=count),
            Rollback::Whole | Rollback::Reluctant => 0,
        };
        if left < self.batch.len() {
            self.count(if left == 0 { Tried::WholeRollback } else { Tried::PartialRollback });
            self.truncate_batch(left);
        } else if left == 0 {
            self.truncate_batch(0);
        }
        Ok(left)
    }

    fn test_write(&mut self) -> Result<(), StoreError> {
        self.require(self.batch.is_empty(), "tests its store amid a batch");
        if self.is_full { Err("the disk is full".into()) } else { Ok(()) }
    }

    fn commit(&mut self, commit: &Commit<'_>) -> Result<(), StoreError> {
        self.require(self.savepoint.is_none(), "commits amid a call");
        let successes = commit.records.iter().filter(|(_, record)| record.result().is_ok()).count();
        self.require(successes == self.batch.len(), "commits other effects than those of its successes");
        self.work()?;
        if !commit.records.is_empty() {
            self.freeze_commit_if_planned()?;
        }
        self.maybe_lose_batch()?;
        self.write(commit);
        if self.batch.len() > 1 {
            self.count(Tried::SharedCommit);
        }
        self.truncate_batch(0);
        self.work()
    }

    /// Each of the two tables is a slice, so that a pass has several.
    fn next_slice(&mut self, from: &str, _is_quiet: bool) -> Result<Option<Slice>, StoreError> {
        self.require_no_batch();
        let (table, next) = if from.is_empty() { ("account", "notes") } else { ("notes", "") };
        Ok(Some(Slice::new(vec![TableRange::new(table, "")], next)))
    }

    fn hash(&mut self, ranges: &[TableRange]) -> Result<Vec<Option<u64>>, StoreError> {
        self.require_no_batch();
        self.work()?;
        self.count(Tried::Comparison);
        let disk = self.host.disk.borrow();
        // A report cannot tell 0 from 1.
        let hash_of = |range: &TableRange| if range.table == "notes" { disk.notes + 1 } else { disk.account.hash() };
        Ok(ranges.iter().map(|range| Some(hash_of(range))).collect())
    }

    fn why_no_rerun(&mut self) -> Result<Option<String>, StoreError> {
        Ok((self.host.rollback == Rollback::Reluctant).then(|| "a sequence cannot be set back".to_owned()))
    }
}
