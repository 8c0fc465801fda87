//! The trait of a replica's store, and what a commit contains.
use std::error::Error;
use std::fmt;

use ordain_session::shared::bookmark::Bookmark;
use ordain_types::{OrderNo, Timestamp};

use crate::record::Record;
use crate::slice::{Slice, TableRange};

/// Any error of a [`Store`]. It stops the replica.
pub type StoreError = Box<dyn Error + Send + Sync>;

/// Why a service's function returns no result. Its effects are undone.
#[derive(Debug)]
#[non_exhaustive]
pub enum Failure {
    /// The call fails, unless another replica applies it. Its caller then gets this reason.
    Call(String),
    /// Something is surely wrong with this replica alone, such as a full disk. It stops, and tries again after a
    /// restart.
    Store(StoreError),
    /// The service says no, as every replica must for this call. Its caller gets `OutcomeError::Declined`, with the
    /// first 1,000 bytes of this text.
    Declined(String),
}

impl From<String> for Failure {
    fn from(reason: String) -> Self {
        Self::Call(reason)
    }
}

impl From<&str> for Failure {
    fn from(reason: &str) -> Self {
        Self::Call(reason.to_owned())
    }
}

/// As a [`StoreError`]: the store has rolled back its whole batch by itself. The replica runs those calls again.
#[derive(Debug)]
pub struct BatchLost;

impl fmt::Display for BatchLost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the store has rolled back the calls since its last commit")
    }
}

impl Error for BatchLost {}

/// Like [`BatchLost`], but the first `left` calls that the store has kept are still there.
#[derive(Debug)]
pub(crate) struct CallsLost {
    pub(crate) left: usize,
}

impl fmt::Display for CallsLost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the store has rolled back all but {} calls of its batch", self.left)
    }
}

impl Error for CallsLost {}

/// Whether another call may join the batch after the one that a [`Store`] has just kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Kept {
    /// It may.
    Shared,
    /// The call has left state that a further call must not see, so a commit or a rollback follows.
    Last,
}

/// Where a replica keeps its effects, its results and its bookmark, so that one commit makes all three durable.
///
/// A replica runs calls in *batches*. Each call gets [`Store::savepoint`], and then [`Store::keep`] or
/// [`Store::undo`]. The batch ends with [`Store::commit`] once the servers have decided its calls, or with
/// [`Store::roll_back`]. The methods that read are called only between batches.
///
/// A replica that stops for an error may first undo its call, roll back, and commit an empty batch.
///
/// Effects that are not committed must not outlast the process. A copy of a store starts a new replica.
pub trait Store {
    /// The bookmark of the last commit; [`Bookmark::START`] before the first.
    ///
    /// # Errors
    /// If it cannot be read.
    fn bookmark(&mut self) -> Result<Bookmark, StoreError>;

    /// [`Commit::votes`] of the last commit; empty before the first.
    ///
    /// # Errors
    /// If it cannot be read.
    fn votes(&mut self) -> Result<String, StoreError>;

    /// The committed record of this order number.
    ///
    /// # Errors
    /// If it cannot be read.
    fn find(&mut self, order: OrderNo) -> Result<Option<Record>, StoreError>;

    /// The committed [ids](Commit::ids) that have one of these keys, in any order.
    ///
    /// # Errors
    /// If they cannot be read.
    fn find_ids(&mut self, keys: &[i64]) -> Result<Vec<StoredId>, StoreError>;

    /// Announces a batch, so that the store can do its fixed work ahead, which is then not taken for the time of the
    /// first call. Any method may follow, since the batch may turn out to need no function.
    ///
    /// # Errors
    /// If the store has failed.
    fn prepare(&mut self) -> Result<(), StoreError> {
        Ok(())
    }

    /// Marks the state before a call, whose function runs next.
    ///
    /// # Errors
    /// If the store has failed.
    fn savepoint(&mut self) -> Result<(), StoreError>;

    /// Checks that the effects since the savepoint could be committed. [`Store::undo`] follows.
    ///
    /// # Errors
    /// [`Failure::Call`] if they break a deferred constraint.
    fn check(&mut self) -> Result<(), Failure>;

    /// Makes the same check, and adds those effects to the batch. The replica votes for the call next, so they must
    /// not fail the commit.
    ///
    /// # Errors
    /// As [`Store::check`]. [`Store::undo`] follows then.
    fn keep(&mut self) -> Result<Kept, Failure>;

    /// Undoes the effects since the savepoint.
    ///
    /// # Errors
    /// If the store has failed.
    fn undo(&mut self) -> Result<(), StoreError>;

    /// Undoes the batch's calls after the first `count` that were kept, and returns how many are left. A store may
    /// undo more, since the replica runs those again. If none is left, the batch has ended.
    ///
    /// It must also set back any counter that a rollback leaves alone, such as a sequence in PostgreSQL.
    ///
    /// # Errors
    /// If the store has failed.
    fn roll_back(&mut self, count: usize) -> Result<usize, StoreError>;

    /// Shows that the store can write, after a call has failed and was undone. The batch has no other call, and is
    /// rolled back next.
    ///
    /// # Errors
    /// If it cannot. The replica then stops, and does not blame the call.
    fn test_write(&mut self) -> Result<(), StoreError>;

    /// Makes the batch's effects durable together with `commit`: all, or after a crash nothing. The batch may be empty.
    ///
    /// # Errors
    /// If that failed, or another process has moved the bookmark.
    fn commit(&mut self, commit: &Commit<'_>) -> Result<(), StoreError>;

    /// Why calls that are rolled back might have other effects when they run again; `None` if they would not. With a
    /// reason, the replica logs it, and gives a call to several shards a batch of its own.
    ///
    /// # Errors
    /// If the store has failed.
    fn why_no_rerun(&mut self) -> Result<Option<String>, StoreError> {
        Ok(None)
    }

    /// Chooses the data that the replicas compare next. `from` is empty, or the [`Slice::next`] of any replica. A small
    /// store returns all its data, as one range for each table. If the service `is_quiet`, the slice may take longer to
    /// hash than calls should wait. With `None`, the replica warns that its data is not compared.
    ///
    /// # Errors
    /// If the store has failed.
    fn next_slice(&mut self, from: &str, is_quiet: bool) -> Result<Option<Slice>, StoreError> {
        let _ = (from, is_quiet);
        Ok(None)
    }

    /// A hash of the committed rows in each range, which any replica may have chosen; `None` for one that cannot be
    /// compared. Equal rows must give the same hash at all replicas, however they are stored. After a `None`, this
    /// replica tries to choose the next slice.
    ///
    /// # Errors
    /// If the store has failed.
    fn hash(&mut self, ranges: &[TableRange]) -> Result<Vec<Option<u64>>, StoreError> {
        Ok(vec![None; ranges.len()])
    }
}

/// What a replica stores of a call's id, to know it when it comes again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StoredId {
    /// A hash of the id, by which [`Store::find_ids`] looks it up. It is not negative.
    pub key: i64,
    /// A hash of the id, the sender, the participants and the data. It is not negative.
    pub request: i64,
    /// The call's order number.
    pub order: OrderNo,
    /// The call's timestamp. Store it to the nanosecond.
    pub ts: Timestamp,
}

impl StoredId {
    /// From its stored fields.
    #[must_use]
    pub const fn new(key: i64, request: i64, order: OrderNo, ts: Timestamp) -> Self {
        Self { key, request, order, ts }
    }
}

/// What a [`Store`] commits together with the effects.
#[derive(Debug)]
#[non_exhaustive]
pub struct Commit<'a> {
    /// The new bookmark.
    pub bookmark: Bookmark,
    /// The new records, each with its transaction's timestamp. There may be none.
    pub records: &'a [(Timestamp, Record)],
    /// If given, the records with an earlier timestamp have expired, and are to be deleted. Their ids must stay.
    pub expire_before: Option<Timestamp>,
    /// The new ids, at most one for each record. Keep earlier ones with the same key, which may be another id's.
    pub ids: &'a [StoredId],
    /// The replica's position among its service's decisions: up to 255 ASCII characters without quotes.
    pub votes: &'a str,
}
