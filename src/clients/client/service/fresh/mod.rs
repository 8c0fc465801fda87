//! Fresh reads (R-APPLIED): waits until a replica's store has all that was answered before, without a transaction.
//!
//! | file | job |
//! |---|---|
//! | `mod`, `error` | what the user sees |
//! | `wait` | decides when the store is read, when the servers are asked, and when the wait ends |
//! | `asker` | asks the servers where a sequence ends, and whether it has a bookmark |
//! | `pool` | lends askers to the waits of all threads |
//!
//! **Why the store is read.** A replica's cursor lags its commits, and says nothing of what this connection can see.

mod asker;
mod error;
mod pool;
mod wait;

use std::sync::Arc;

use ordain_types::{LocalTime, NodeId, Span};

pub use self::error::FreshError;
use self::pool::Pool;
pub use self::wait::{FreshStep, FreshWait};
use crate::connector::Connector;
use ordain_service::Store;

/// Lets a program read from any replica's store, and see all that was answered before. Threads may share it.
#[derive(Clone, Debug)]
pub struct FreshReader {
    pool: Arc<Pool>,
}

impl Connector {
    /// Creates a [`FreshReader`]. It opens its sockets when it needs them.
    #[must_use]
    pub fn fresh_reader(&self) -> FreshReader {
        FreshReader { pool: Arc::new(Pool::new(self.clone())) }
    }
}

impl FreshReader {
    /// Waits until `store` has all calls to `service` that were ordered before now. The key must be allowed to read it.
    ///
    /// `store` is this reader's own connection to a replica's store. Only [`Store::bookmark`] and [`Store::votes`] are
    /// called, and they must read the latest commit each time.
    ///
    /// # Errors
    /// If that takes longer than `timeout`, if the store is of another service or another history, or if its data
    /// differs from another replica's.
    pub fn wait_applied(&self, service: NodeId, store: &mut impl Store, timeout: Span) -> Result<(), FreshError> {
        let mut wait = self.begin(service, timeout);
        loop {
            match wait.step()? {
                FreshStep::ReadBookmark => wait.on_bookmark(store.bookmark()?)?,
                FreshStep::ReadVotes => wait.on_votes(&store.votes()?)?,
                FreshStep::Sleep => wait.sleep(LocalTime::NEVER)?,
                FreshStep::Done => return Ok(()),
            }
        }
    }

    /// The same in steps that do not block, for other languages.
    #[doc(hidden)]
    #[must_use]
    pub fn begin(&self, service: NodeId, timeout: Span) -> FreshWait {
        FreshWait::new(Arc::clone(&self.pool), service, timeout)
    }
}
