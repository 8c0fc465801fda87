//! A shard's database (`schema.sql`). Effects and bookmark are committed together, so a crash cannot separate them.

use std::collections::BTreeMap;
use std::mem::take;

use ordain::{Bookmark, OrderNo};
use tokio_postgres::{Client, Config, NoTls, Row, Statement};

use super::Result;
use super::outcomes::{Key, Side};
use super::transfer::Transfer;

/// One statement, so one round trip and one sync for any number of transfers.
const COMMIT: &str = "
    WITH entries AS (
        INSERT INTO entries
        SELECT * FROM unnest($1::int8[], $2::bool[], $3::int8[], $4::int8[], $5::int8[], $6::bool[])
        ON CONFLICT (order_no, debit) DO UPDATE SET paid = excluded.paid
    ), accounts AS (
        INSERT INTO accounts SELECT * FROM unnest($7::int8[], $8::int8[])
        ON CONFLICT (id) DO UPDATE SET balance = excluded.balance
    )
    UPDATE progress SET bookmark = $9, order_no = $10";

/// Rows of the three tables.
pub(crate) struct Rows {
    pub(crate) entries: BTreeMap<Key, (Transfer, Option<bool>)>,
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
        // There is one writer. This also waits for a commit that a killed predecessor has left running.
        db.execute("SELECT pg_advisory_lock(1)", &[]).await?;
        let number = |row: &Row, column: &str| row.get::<_, i64>(column).cast_unsigned();
        let row = db.query_one("SELECT * FROM progress", &[]).await?;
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
            rows.entries.insert(key, (Transfer { from: from?, to: to?, amount: amount? }, None));
        }
        let commit = db.prepare(COMMIT).await?;
        let paid = db.prepare("SELECT paid FROM entries WHERE order_no = $1 AND debit = $2").await?;
        Ok((Self { db, commit, paid }, rows))
    }

    pub(crate) async fn commit(&self, Rows { entries, balances, progress: (bookmark, order) }: &Rows) -> Result<()> {
        let column = |of: fn(&Transfer) -> u32| Vec::from_iter(entries.values().map(|entry| i64::from(of(&entry.0))));
        let values: [&(dyn tokio_postgres::types::ToSql + Sync); _] = [
            &Vec::from_iter(entries.keys().map(|(order, _)| order.get().cast_signed())),
            &Vec::from_iter(entries.keys().map(|(_, side)| *side == Side::Debit)),
            &column(|transfer| transfer.from),
            &column(|transfer| transfer.to),
            &column(|transfer| transfer.amount),
            &Vec::from_iter(entries.values().map(|(_, paid)| paid)),
            &Vec::from_iter(balances.keys().copied().map(i64::from)),
            &Vec::from_iter(balances.values()),
            &bookmark.to_string(),
            &order.get().cast_signed(),
        ];
        self.db.execute(&self.commit, &values).await?;
        Ok(())
    }

    pub(crate) fn is_connected(&self) -> bool {
        !self.db.is_closed()
    }

    /// The outcome of a committed entry. `None` if there is no such entry.
    pub(crate) async fn paid(&self, (order, side): Key) -> Result<Option<bool>> {
        let row = self.db.query_opt(&self.paid, &[&order.get().cast_signed(), &(side == Side::Debit)]).await?;
        Ok(row.and_then(|row| row.get(0)))
    }
}
