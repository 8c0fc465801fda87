//! Executes the whole order serially, as one bank in memory, and compares the shards and all answers with that.
//!
//! It shares no code with the participants: it reads the order from the servers, and decodes transfers by itself.

use std::collections::{BTreeMap, HashSet};

use ordain::{Bookmark, Position, Principal, Span, Subscription, Transaction};

use super::answers::Answer;
use super::site::{Site, TELLERS};
use super::{ACCOUNTS, OPENING_BALANCE, ensure, wait_until};
use crate::bank::{Result, store};

#[derive(Clone, Copy, Debug)]
struct Executed {
    id: u128,
    /// `None` if the transaction was skipped.
    transfer: Option<Booked>,
}

#[derive(Clone, Copy, Debug)]
struct Booked {
    /// The payer, the payee and the amount.
    content: [u32; 3],
    paid: bool,
}

/// What a shard's database must have.
#[derive(Clone, Copy, Default)]
struct Totals {
    transactions: u64,
    entries: u64,
    /// The sum of the order numbers of the entries that were paid.
    paid_orders: u64,
}

pub(super) struct Serial {
    tellers: Vec<Principal>,
    position: Position,
    balances: BTreeMap<u32, i64>,
    /// The transaction with order number 1 comes first.
    executed: Vec<Executed>,
    ids: HashSet<u128>,
    shards: [Totals; 3],
    answers: usize,
}

impl Serial {
    pub(super) fn new(site: &Site) -> Result<Self> {
        Ok(Self {
            tellers: TELLERS.iter().map(|name| Ok(site.layout.identity(name)?.principal())).collect::<Result<_>>()?,
            position: Position::START,
            balances: (0..ACCOUNTS).map(|account| (account, OPENING_BALANCE)).collect(),
            executed: Vec::new(),
            ids: HashSet::new(),
            shards: [Totals::default(); 3],
            answers: 0,
        })
    }

    fn execute(&mut self, tx: &Transaction<'_>) -> Result<()> {
        let id = u128::from_be_bytes(tx.tx.bytes());
        let order = tx.order.get();
        ensure(order == self.executed.len() as u64 + 1, || format!("the order has a gap or a repeat at {order}"))?;
        let is_new = self.ids.insert(id);
        ensure(is_new, || format!("{} is in the order twice", tx.tx))?;
        let named: Vec<usize> = tx.parts().map(|(id, _)| id.get() as usize - 1).collect();
        for shard in named.iter() {
            self.shards[*shard].transactions += 1;
        }
        let word = |at: usize| tx.data[at * 4..][..4].iter().fold(0, |word, byte| word << 8 | u32::from(*byte));
        let is_transfer = tx.sender.is_some_and(|sender| self.tellers.contains(&sender))
            && tx.data.len() == 12
            && (0..2).all(|at| named.contains(&(word(at) as usize % 3)));
        let transfer = if is_transfer { Some(self.book(order, word(0), word(1), word(2))) } else { None };
        self.executed.push(Executed { id, transfer });
        Ok(())
    }

    fn book(&mut self, order: u64, from: u32, to: u32, amount: u32) -> Booked {
        let content = [from, to, amount];
        let amount = i64::from(amount);
        let paid = self.balances.get(&from).copied().unwrap_or(0) >= amount;
        for (account, change) in [(from, -amount), (to, amount)] {
            // A declined transfer also opens its accounts, and leaves its entries.
            let balance = self.balances.entry(account).or_default();
            let totals = &mut self.shards[account as usize % 3];
            totals.entries += 1;
            if paid {
                *balance += change;
                totals.paid_orders += order;
            }
        }
        Booked { content, paid }
    }

    /// Waits until the shards have applied the whole order, and compares. No Tx host may be running.
    pub(super) async fn check(&mut self, site: &mut Site, answers: &[Answer]) -> Result<()> {
        let mut order = Subscription::of_order(site.layout.cluster("operator")?, self.position)?;
        let mut dbs = Vec::new();
        for shard in 1..=3 {
            dbs.push(store::connect(&site.layout.database(shard, "ordered")).await?);
        }
        let caught_up = async || {
            site.check_running()?;
            loop {
                let batch = order.next_batch(1000, Span::millis(50))?;
                for tx in batch.iter() {
                    self.execute(&tx)?;
                }
                if batch.is_empty() {
                    break;
                }
                self.position = batch.position();
            }
            let mut same = true;
            for (db, totals) in dbs.iter().zip(self.shards) {
                let query = "SELECT bookmark, NOT EXISTS (SELECT FROM entries WHERE paid IS NULL) FROM progress";
                let row = db.query_one(query, &[]).await?;
                let applied = row.get::<_, &str>(0).parse::<Bookmark>()?.position().seq;
                same &= applied.get() == totals.transactions && row.get::<_, bool>(1);
            }
            Ok(same)
        };
        wait_until("all shards to apply the whole order", caught_up).await?;

        let mut balances = BTreeMap::new();
        for (db, totals) in dbs.iter().zip(self.shards) {
            for row in db.query("SELECT id, balance FROM accounts", &[]).await? {
                let account = u32::try_from(row.get::<_, i64>(0))?;
                let has = row.get::<_, i64>(1);
                let serial = self.balances.get(&account);
                ensure(Some(&has) == serial, || format!("account {account} has {has}; serially it has {serial:?}"))?;
                let elsewhere = balances.insert(account, has);
                ensure(elsewhere.is_none(), || format!("account {account} is on two shards"))?;
            }
            let query = "SELECT count(*), coalesce(sum(order_no) FILTER (WHERE paid), 0)::int8 FROM entries";
            let row = db.query_one(query, &[]).await?;
            let found = [0, 1].map(|column| row.get::<_, i64>(column).cast_unsigned());
            let expected = [totals.entries, totals.paid_orders];
            ensure(found == expected, || format!("a shard's entries sum to {found:?}, not {expected:?}"))?;
        }
        ensure(balances == self.balances, || "an account is missing".into())?;
        answers.iter().try_for_each(|answer| self.check_answer(*answer))
    }

    fn check_answer(&mut self, answer: Answer) -> Result<()> {
        let (Answer::Placed { number, .. } | Answer::Done { number, .. }) = answer;
        let executed = self.executed.get(usize::try_from(number)? - 1).copied();
        let agrees = match (answer, executed) {
            (Answer::Placed { tx, transfer, .. }, Some(Executed { id, transfer: Some(booked) })) => {
                tx == id && transfer == booked.content
            }
            (Answer::Done { paid, .. }, Some(Executed { transfer: Some(booked), .. })) => paid == booked.paid,
            _ => false,
        };
        self.answers += usize::from(matches!(answer, Answer::Placed { .. }));
        ensure(agrees, || format!("a Tx host was told {answer:?}, but the order has {executed:?}"))
    }

    pub(super) fn skipped(&self) -> usize {
        self.executed.iter().filter(|tx| tx.transfer.is_none()).count()
    }

    pub(super) fn summary(&self) -> String {
        let declined = self.executed.iter().filter(|tx| tx.transfer.is_some_and(|booked| !booked.paid)).count();
        let all = self.executed.len();
        let skipped = self.skipped();
        let accounts = self.balances.len();
        format!(
            "The order has {all} transactions: {} paid, {declined} declined, {skipped} skipped.\n\
             All {} answered transfers are in it, and every outcome that a client was told is right.\n\
             {accounts} accounts were compared.",
            all - declined - skipped,
            self.answers,
        )
    }
}
