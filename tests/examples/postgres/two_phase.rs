//! The same transfers by two-phase commit, on the same tables in another schema of the same servers.
//!
//! - Each client has its own connection to each shard, with the statement prepared.
//! - Accounts are locked in the order of their shards, so there are no deadlocks.
//! - The coordinator writes no log: an entry that is committed at one shard says how to resolve the other.
//! - Each step is one round trip. A declined transfer is not recorded.
//!
//! The recovery of transactions in doubt is not written, since nothing is killed while this runs.

use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, Config};

use crate::bank::transfer::{SHARDS, Transfer};
use crate::bank::{Result, store};

const BOOK: &str = "
    PREPARE book (bigint, boolean, bigint, bigint, bigint) AS
    WITH account AS (
        UPDATE accounts SET balance = balance + CASE WHEN $2 THEN -$5 ELSE $5 END
        WHERE id = CASE WHEN $2 THEN $3 ELSE $4 END
    )
    INSERT INTO entries VALUES ($1, $2, $3, $4, $5, true)";

/// How the shard that is locked last takes part.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) enum Variant {
    /// Both shards prepare side by side, and commit side by side: four syncs, two after another.
    Parallel,
    /// The second shard commits without preparing, which decides the transfer: three syncs, three round trips.
    LastAgent,
}

/// One client.
pub(crate) struct Coordinator {
    shards: Vec<Client>,
    variant: Variant,
}

impl Coordinator {
    pub(crate) async fn connect(databases: impl Iterator<Item = Config>, variant: Variant) -> Result<Self> {
        let mut shards = Vec::new();
        for database in databases {
            let shard = store::connect(&database).await?;
            shard.batch_execute(BOOK).await?;
            shards.push(shard);
        }
        Ok(Self { shards, variant })
    }

    /// Returns once both shards have committed, and says whether it was paid. The accounts are on different shards.
    pub(crate) async fn transfer(&self, id: u64, Transfer { from, to, amount }: Transfer) -> Result<bool> {
        let mut halves = [(from % SHARDS, true), (to % SHARDS, false)];
        halves.sort_unstable();
        let [(first, book_first), (second, book_second)] = halves.map(|(shard, debit)| {
            (&self.shards[shard as usize], format!("EXECUTE book({id}, {debit}, {from}, {to}, {amount})"))
        });
        let [prepare, commit, rollback] =
            ["PREPARE TRANSACTION", "COMMIT PREPARED", "ROLLBACK PREPARED"].map(|verb| format!("{verb} '{id}'"));
        let prepare_first = if self.variant == Variant::LastAgent { &prepare } else { "" };
        if !has_funds(first, &format!("BEGIN; {book_first}; {prepare_first}")).await? {
            first.batch_execute("ROLLBACK").await?;
            return Ok(false);
        }
        if self.variant == Variant::LastAgent {
            let paid = has_funds(second, &book_second).await?;
            first.batch_execute(if paid { &commit } else { &rollback }).await?;
            return Ok(paid);
        }
        let book_second = format!("BEGIN; {book_second}; {prepare}");
        let (_, paid) = tokio::try_join!(has_funds(first, &prepare), has_funds(second, &book_second))?;
        let (end_first, end_second) = if paid { (&*commit, &*commit) } else { (&*rollback, "ROLLBACK") };
        tokio::try_join!(first.batch_execute(end_first), second.batch_execute(end_second))?;
        Ok(paid)
    }
}

/// Runs the statements. False if they would overdraw an account.
async fn has_funds(shard: &Client, statements: &str) -> Result<bool> {
    match shard.batch_execute(statements).await {
        Ok(()) => Ok(true),
        Err(error) if error.code() == Some(&SqlState::CHECK_VIOLATION) => Ok(false),
        Err(error) => Err(error.into()),
    }
}
