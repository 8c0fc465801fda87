//! A shard's participant: applies the shard's transfers in Ordain's order. After any error, start it again.
//!
//! A transfer has two entries. The payer's shard decides the debit, and the credit waits for that verdict. Each entry
//! is a task that gets the balance from the account's previous entry, so a wait holds up only that account.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, HashMap};
use std::mem::take;
use std::rc::Rc;
use std::time::Duration;

use ordain::{AsyncOutcomes, Bookmark, Connector, NodeId, OrderNo, Principal};
use tokio::sync::{Notify, oneshot, watch};
use tokio::task::{JoinSet, yield_now};

use super::Result;
use super::outcomes::{CREDITED, DEBITED, VERDICT, encode, is_paid};
use super::store::{Entry, Key, Rows, Side, Store};
use super::transfer::{Transfer, shard_of};

pub(crate) struct Settings {
    pub(crate) me: NodeId,
    pub(crate) cluster: Connector,
    pub(crate) database: tokio_postgres::Config,
    /// Who may send transfers. It must be the same at all shards.
    pub(crate) tellers: Vec<Principal>,
}

struct Shard {
    store: Store,
    outcomes: AsyncOutcomes,
    /// What the next commit writes. No `await` comes between changes that belong together.
    changes: RefCell<Rows>,
    decided: Notify,
    /// The database has no later transaction.
    stored: Cell<OrderNo>,
    /// The entries whose outcome is not in the database yet.
    open: RefCell<BTreeSet<Key>>,
    /// Each account's balance after its latest entry, as soon as that is decided.
    balances: RefCell<HashMap<u32, oneshot::Receiver<i64>>>,
}

pub(crate) async fn run(Settings { me, cluster, database, tellers }: Settings) -> Result<()> {
    let (store, mut saved) = Store::open(&database).await?;
    let waiting = take(&mut saved.entries);
    let (bookmark, stored) = saved.progress;
    let shard = Rc::new(Shard {
        store,
        outcomes: cluster.outcomes(Some(me))?.into_async()?,
        balances: RefCell::new(take(&mut saved.balances).into_iter().map(|(id, sum)| (id, known(sum))).collect()),
        changes: RefCell::new(saved),
        decided: Notify::new(),
        stored: Cell::new(stored),
        open: RefCell::default(),
    });
    let (committed, mut to_ack) = watch::channel(bookmark);
    let mut tasks = JoinSet::new();
    for (key, entry) in waiting {
        tasks.spawn_local(shard.enter(key, entry));
    }
    tasks.spawn_local(Rc::clone(&shard).keep_committing(committed));
    tasks.spawn_local(Rc::clone(&shard).keep_answering());

    let mut feed = cluster.subscribe(Some(me), bookmark)?.into_async()?;
    feed.acknowledge(bookmark)?; // A crash may have come between the last commit and its acknowledgement.
    loop {
        tokio::select! {
            batch = feed.next_batch(1000) => {
                let batch = batch?;
                for tx in batch.iter() {
                    shard.changes.borrow_mut().progress = (tx.bookmark(), tx.order);
                    let Some(transfer) = Transfer::decode(&tx, &tellers) else {
                        (VERDICT..=CREDITED).try_for_each(|n| shard.outcomes.give(&tx.ticket(), n, b"skipped"))?;
                        continue;
                    };
                    for (side, account) in [(Side::Debit, transfer.from), (Side::Credit, transfer.to)] {
                        if shard_of(account) == me {
                            let entry = Entry { transfer, ticket: tx.ticket(), paid: None };
                            tasks.spawn_local(shard.enter((tx.order, side), entry));
                        }
                    }
                }
            }
            Ok(()) = to_ack.changed() => feed.acknowledge(*to_ack.borrow())?,
            Some(ended) = tasks.join_next() => ended??,
        }
    }
}

fn known(balance: i64) -> oneshot::Receiver<i64> {
    let (sender, receiver) = oneshot::channel();
    sender.send(balance).ok();
    receiver
}

impl Shard {
    /// Queues an entry behind the earlier ones of its account. Returns the task that decides it.
    fn enter(self: &Rc<Self>, key: Key, entry: Entry) -> impl Future<Output = Result<()>> + use<> {
        let shard = Rc::clone(self);
        let (_, side) = key;
        let transfer = entry.transfer;
        let amount = i64::from(transfer.amount);
        let (account, change) = if side == Side::Debit { (transfer.from, -amount) } else { (transfer.to, amount) };
        let (pass_on, after) = oneshot::channel();
        let before = shard.balances.borrow_mut().insert(account, after).unwrap_or_else(|| known(0));
        shard.changes.borrow_mut().entries.insert(key, entry.clone());
        shard.open.borrow_mut().insert(key);
        async move {
            let (paid, balance) = match side {
                Side::Debit => {
                    let balance = before.await?;
                    // The verdict need not be committed: after a crash, this shard comes to the same one again.
                    shard.outcomes.give(&entry.ticket, VERDICT, encode(balance >= amount))?;
                    (balance >= amount, balance)
                }
                Side::Credit => {
                    let verdict = is_paid(&shard.outcomes, &entry.ticket, shard_of(transfer.from), VERDICT);
                    (verdict.await?, before.await?)
                }
            };
            let balance = if paid { balance + change } else { balance };
            shard.changes.borrow_mut().entries.insert(key, Entry { paid: Some(paid), ..entry });
            shard.changes.borrow_mut().balances.insert(account, balance);
            shard.decided.notify_one();
            pass_on.send(balance).ok();
            Ok(())
        }
    }

    /// Commits all that has changed during the previous commit.
    async fn keep_committing(self: Rc<Self>, committed: watch::Sender<Bookmark>) -> Result<()> {
        loop {
            // Nobody waits for the commit of an entry that is undecided, or of a skipped transaction.
            tokio::time::timeout(Duration::from_millis(100), self.decided.notified()).await.ok();
            yield_now().await; // Entries that are about to be decided join this commit.
            let verdicts = async {
                while self.changes.borrow().entries.values().any(|entry| entry.paid.is_none()) {
                    self.decided.notified().await;
                }
            };
            // A verdict is usually on its way. Waiting for it saves a commit, and writing its entry twice.
            tokio::time::timeout(Duration::from_millis(1), verdicts).await.ok();
            let rows = self.changes.borrow_mut().take();
            if rows.entries.is_empty() && rows.progress.0 == *committed.borrow() && self.store.is_connected() {
                continue;
            }
            self.store.commit(&rows).await?;
            committed.send_replace(rows.progress.0);
            self.stored.set(rows.progress.1);
            self.outcomes.give_all(rows.entries.iter().filter_map(|(key, entry)| {
                let outcome = encode(entry.paid?);
                self.open.borrow_mut().remove(key);
                Some((&entry.ticket, if key.1 == Side::Debit { DEBITED } else { CREDITED }, outcome))
            }))?;
        }
    }

    /// Gives older outcomes again, from the database.
    async fn keep_answering(self: Rc<Self>) -> Result<()> {
        loop {
            let question = self.outcomes.next_question().await?;
            let key = (question.order, if question.number == CREDITED { Side::Credit } else { Side::Debit });
            if question.order > self.stored.get() {
                // This transfer and all later transfers are uncommitted. Each gives its outcomes when it commits.
                tokio::time::sleep(Duration::from_millis(20)).await;
            } else if !self.open.borrow().contains(&key)
                && let Some((ticket, paid)) = self.store.paid(key).await?
            {
                self.outcomes.give(&ticket, question.number, encode(paid))?;
            }
        }
    }
}
