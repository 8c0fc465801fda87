//! The programs that make fresh reads from the replicas' databases.
use ordain_client::{
    Bookmark, Commit, Failure, FreshError, FreshReader, Kept, Record, Store, StoreError, StoredId, SubscriptionError,
};
use ordain_os::poll;
use ordain_types::{NodeId, OrderNo, Span};

use super::callers::Exit;
use super::coverage::Tried;
use super::database::{Disk, Tables};
use super::log::{FreshRead, SharedLog};
use super::plan::pick;

/// How many reads one program tries.
const READS: usize = 6;
const MISUSE: &str = "a fresh read needs only the bookmark and the position among the decisions";

#[derive(Clone)]
pub(super) struct Database {
    pub(super) shard: NodeId,
    pub(super) disk: Disk,
}

/// A connection that only reads.
struct ReadOnly<'a> {
    disk: &'a Disk,
    /// The tables at the last reading of the bookmark. A program that reads later sees at least this.
    seen: Tables,
    readings: usize,
    /// Only a bookmark from before a restore needs more than one.
    readings_of_votes: usize,
}

impl Store for ReadOnly<'_> {
    fn bookmark(&mut self) -> Result<Bookmark, StoreError> {
        self.seen.clone_from(&self.disk.borrow());
        self.readings += 1;
        Ok(self.seen.bookmark.parse()?)
    }

    fn votes(&mut self) -> Result<String, StoreError> {
        self.readings_of_votes += 1;
        Ok(self.seen.votes.clone())
    }

    fn find(&mut self, _: OrderNo) -> Result<Option<Record>, StoreError> {
        Err(MISUSE.into())
    }

    fn find_ids(&mut self, _: &[i64]) -> Result<Vec<StoredId>, StoreError> {
        Err(MISUSE.into())
    }

    fn savepoint(&mut self) -> Result<(), StoreError> {
        Err(MISUSE.into())
    }

    fn check(&mut self) -> Result<(), Failure> {
        Err(MISUSE.into())
    }

    fn keep(&mut self) -> Result<Kept, Failure> {
        Err(MISUSE.into())
    }

    fn undo(&mut self) -> Result<(), StoreError> {
        Err(MISUSE.into())
    }

    fn roll_back(&mut self, _: usize) -> Result<usize, StoreError> {
        Err(MISUSE.into())
    }

    fn test_write(&mut self) -> Result<(), StoreError> {
        Err(MISUSE.into())
    }

    fn commit(&mut self, _: &Commit<'_>) -> Result<(), StoreError> {
        Err(MISUSE.into())
    }
}

pub(super) struct Reader {
    pub(super) fresh: FreshReader,
    pub(super) databases: Vec<Database>,
    pub(super) log: SharedLog,
    pub(super) rng: fastrand::Rng,
}

impl Reader {
    /// Reads amid faults. The short timeouts leave replies behind, which later reads must not take.
    pub(super) fn read_some(mut self) -> Exit {
        for _ in 0..READS {
            let most = pick(&mut self.rng, &[1, 30, 200]);
            poll::pause(Span::millis(self.rng.u64(0..most)))?;
            let database = &self.databases[self.rng.usize(..self.databases.len())];
            let timeout = Span::millis(pick(&mut self.rng, &[2, 100, 400, 2_000]));
            let read = self.read(database, timeout);
            let mut log = self.log.borrow_mut();
            match read {
                Ok(()) => {}
                Err(FreshError::Timeout(_)) => log.coverage.count(Tried::FreshTimeout),
                Err(FreshError::OtherHistory(SubscriptionError::BeyondCut { .. })) if log.restored_at.is_some() => {
                    log.coverage.count(Tried::FreshBeyondCut);
                }
                Err(FreshError::Differs) if log.is_damaged => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// Once the faults have ended, a read must succeed at every replica.
    pub(super) fn read_all(self) -> Exit {
        for database in &self.databases {
            self.read(database, Span::secs(60))?;
        }
        Ok(())
    }

    /// Reads three times, with pauses of 30 ms and 60 ms. A script makes the second read time out.
    #[cfg(test)]
    pub(super) fn read_after_timeout(self) -> Exit {
        let pause = |ms| poll::pause(Span::millis(ms * super::world::SPEED));
        let database = &self.databases[0];
        self.read(database, Span::secs(60))?;
        pause(30)?;
        assert!(matches!(self.read(database, Span::millis(2)), Err(FreshError::Timeout(_))));
        pause(60)?;
        Ok(self.read(database, Span::secs(60))?)
    }

    pub(super) fn read(&self, database: &Database, timeout: Span) -> Result<(), FreshError> {
        let shard = database.shard;
        let ordered = self.log.borrow().ordered;
        let is_after_restore = self.log.borrow().restored_at.is_some();
        let mut connection =
            ReadOnly { disk: &database.disk, seen: Tables::default(), readings: 0, readings_of_votes: 0 };
        self.fresh.wait_applied(shard, &mut connection, timeout)?;

        let mut log = self.log.borrow_mut();
        log.coverage.count(Tried::FreshRead);
        if connection.readings > 1 {
            log.coverage.count(Tried::FreshAfterWait);
        }
        if connection.readings_of_votes > 1 {
            log.coverage.count(Tried::FreshAcrossRestore);
        }
        let ended_at = log.now;
        log.fresh_reads.push(FreshRead { shard, ordered, is_after_restore, ended_at, rows: connection.seen.rows });
        Ok(())
    }
}
