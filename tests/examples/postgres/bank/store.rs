//! A shard's database (`schema.sql`). Effects and bookmark are committed together, so a crash cannot separate them.

use std::collections::BTreeMap;
use std::mem::take;

use ordain::{Bookmark, OrderNo, Ticket};
use tokio_postgres::{Client, Config, NoTls, Row, Statement};

use super::Result;
use super::transfer::Transfer;

/// One statement, so one round trip and one sync for any number of transfers.
const COMMIT: &str = "
    WITH fence AS (
        UPDATE progress SET bookmark = $10, order_no = $11 WHERE writer = $12 RETURNING writer
    ), entries AS (
        INSERT INTO entries
        SELECT * FROM unnest($1::int8[], $2::bool[], $3::int8[], $4::int8[], $5::int8[], $6::bool[], $7::text[])
        WHERE EXISTS (SELECT FROM fence)
        ON CONFLICT (order_no, debit) DO UPDATE SET paid = excluded.paid
    ), accounts AS (
        INSERT INTO accounts SELECT * FROM unnest($8::int8[], $9::int8[]) WHERE EXISTS (SELECT FROM fence)
        ON CONFLICT (id) DO UPDATE SET balance = excluded.balance
    )
    SELECT FROM fence";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Side {
    Debit,
    Credit,
}

/// Names an entry.
pub(crate) type Key = (OrderNo, Side);

/// One half of a transfer.
#[derive(Clone)]
pub(crate) struct Entry {
    pub(crate) transfer: Transfer,
    pub(crate) ticket: Ticket,
    /// `None` while it waits.
    pub(crate) paid: Option<bool>,
}

/// Rows of the three tables.
pub(crate) struct Rows {
    pub(crate) entries: BTreeMap<Key, Entry>,
    pub(crate) balances: BTreeMap<u32, i64>,
    pub(crate) progress: (Bookmark, OrderNo),
}

impl Rows {
    /// Leaves only the progress.
    pub(crate) fn take(&mut self) -> Self {
        Self { entries: take(&mut self.entries), balances: take(&mut self.balances), progress: self.progress }
    }
}

pub(crate) struct Store {
    db: Client,
    commit: Statement,
    writer: i64,
    /// Lookups do not wait behind commits.
    lookups: Client,
    paid: Statement,
}

pub(crate) async fn connect(config: &Config) -> Result<Client> {
    let (client, connection) = config.connect(NoTls).await?;
    tokio::spawn(connection);
    Ok(client)
}

impl Store {
    /// Returns the balances, the entries that still wait, and the bookmark.
    pub(crate) async fn open(config: &Config) -> Result<(Self, Rows)> {
        let db = connect(config).await?;
        let number = |row: &Row, column: &str| row.get::<_, i64>(column).cast_unsigned();
        // Fences off every earlier process. The row's lock makes this wait for a commit that one has left running.
        let row = db.query_one("UPDATE progress SET writer = writer + 1 RETURNING *", &[]).await?;
        let bookmark = row.get::<_, &str>("bookmark").parse()?;
        let progress = (bookmark, OrderNo::new(number(&row, "order_no")));
        let mut rows = Rows { entries: BTreeMap::new(), balances: BTreeMap::new(), progress };
        for row in db.query("SELECT * FROM accounts", &[]).await? {
            rows.balances.insert(number(&row, "id").try_into()?, row.get("balance"));
        }
        for row in db.query("SELECT * FROM entries WHERE paid IS NULL", &[]).await? {
            let [from, to, amount] = ["payer", "payee", "amount"].map(|column| number(&row, column).try_into());
            let key =
                (OrderNo::new(number(&row, "order_no")), if row.get("debit") { Side::Debit } else { Side::Credit });
            let transfer = Transfer { from: from?, to: to?, amount: amount? };
            let ticket = row.get::<_, &str>("ticket");
            rows.entries.insert(key, Entry { transfer, ticket: ticket.parse()?, paid: None });
        }
        let commit = db.prepare(COMMIT).await?;
        let lookups = connect(config).await?;
        let paid = "SELECT ticket, paid FROM entries WHERE order_no = $1 AND debit = $2 AND paid IS NOT NULL";
        let store = Self { db, commit, writer: row.get("writer"), paid: lookups.prepare(paid).await?, lookups };
        // Fails if a successor may have written between the reads above. Verdicts would then rest on a mixed state.
        store.commit(&Rows { entries: BTreeMap::new(), balances: BTreeMap::new(), progress }).await?;
        Ok((store, rows))
    }

    pub(crate) async fn commit(&self, Rows { entries, balances, progress: (bookmark, order) }: &Rows) -> Result<()> {
        let column =
            |of: fn(&Transfer) -> u32| Vec::from_iter(entries.values().map(|entry| i64::from(of(&entry.transfer))));
        let values: [&(dyn tokio_postgres::types::ToSql + Sync); _] = [
            &Vec::from_iter(entries.keys().map(|(order, _)| order.get().cast_signed())),
            &Vec::from_iter(entries.keys().map(|(_, side)| *side == Side::Debit)),
            &column(|transfer| transfer.from),
            &column(|transfer| transfer.to),
            &column(|transfer| transfer.amount),
            &Vec::from_iter(entries.values().map(|entry| entry.paid)),
            &Vec::from_iter(entries.values().map(|entry| entry.ticket.to_string())),
            &Vec::from_iter(balances.keys().copied().map(i64::from)),
            &Vec::from_iter(balances.values()),
            &bookmark.to_string(),
            &order.get().cast_signed(),
            &self.writer,
        ];
        if self.db.execute(&self.commit, &values).await? == 0 {
            return Err("fenced off: another process has taken this shard over".into());
        }
        Ok(())
    }

    pub(crate) fn is_connected(&self) -> bool {
        !self.db.is_closed()
    }

    /// The outcome of a committed entry. `None` if there is no such entry.
    pub(crate) async fn paid(&self, (order, side): Key) -> Result<Option<(Ticket, bool)>> {
        let row = self.lookups.query_opt(&self.paid, &[&order.get().cast_signed(), &(side == Side::Debit)]).await?;
        row.map(|row| Ok((row.get::<_, &str>("ticket").parse()?, row.get("paid")))).transpose()
    }
}
