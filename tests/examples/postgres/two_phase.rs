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
    pub(crate) async fn transfer(&self, id: u64, transfer: Transfer) -> Result<bool> {
        let Transfer { from, to, amount } = transfer;
        let half = |account: u32, is_debit: bool| Half {
            shard: &self.shards[(account % SHARDS) as usize],
            booking: format!("EXECUTE book({id}, {is_debit}, {from}, {to}, {amount})"),
        };
        let debit = half(from, true);
        let credit = half(to, false);
        let (first, second) = if from % SHARDS < to % SHARDS { (debit, credit) } else { (credit, debit) };
        match self.variant {
            Variant::Parallel => commit_in_parallel(id, &first, &second).await,
            Variant::LastAgent => commit_by_last_agent(id, &first, &second).await,
        }
    }
}

/// One shard's part of a transfer.
struct Half<'a> {
    shard: &'a Client,
    /// The statement that books it.
    booking: String,
}

async fn commit_in_parallel(id: u64, first: &Half<'_>, second: &Half<'_>) -> Result<bool> {
    let is_booked = try_execute(first.shard, &format!("BEGIN; {}", first.booking)).await?;
    if !is_booked {
        first.shard.batch_execute("ROLLBACK").await?;
        return Ok(false);
    }
    let prepare = format!("PREPARE TRANSACTION '{id}'");
    let book_and_prepare = format!("BEGIN; {}; {prepare}", second.booking);
    let (_, paid) = tokio::try_join!(try_execute(first.shard, &prepare), try_execute(second.shard, &book_and_prepare))?;
    if paid {
        let commit = format!("COMMIT PREPARED '{id}'");
        tokio::try_join!(first.shard.batch_execute(&commit), second.shard.batch_execute(&commit))?;
    } else {
        // The second shard has failed before it could prepare.
        let rollback = format!("ROLLBACK PREPARED '{id}'");
        tokio::try_join!(first.shard.batch_execute(&rollback), second.shard.batch_execute("ROLLBACK"))?;
    }
    Ok(paid)
}

async fn commit_by_last_agent(id: u64, first: &Half<'_>, second: &Half<'_>) -> Result<bool> {
    let is_prepared =
        try_execute(first.shard, &format!("BEGIN; {}; PREPARE TRANSACTION '{id}'", first.booking)).await?;
    if !is_prepared {
        first.shard.batch_execute("ROLLBACK").await?;
        return Ok(false);
    }
    let paid = try_execute(second.shard, &second.booking).await?;
    let verb = if paid { "COMMIT" } else { "ROLLBACK" };
    first.shard.batch_execute(&format!("{verb} PREPARED '{id}'")).await?;
    Ok(paid)
}

/// Runs the statements, unless they would overdraw an account. Returns whether they have run.
async fn try_execute(shard: &Client, statements: &str) -> Result<bool> {
    match shard.batch_execute(statements).await {
        Ok(()) => Ok(true),
        Err(error) if error.code() == Some(&SqlState::CHECK_VIOLATION) => Ok(false),
        Err(error) => Err(error.into()),
    }
}
