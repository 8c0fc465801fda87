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
use super::store::{Entry, Key, Progress, Rows, Side, Store};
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

pub(crate) async fn run(settings: Settings) -> Result<()> {
    let Settings { me, cluster, database, tellers } = settings;
    let (store, mut saved) = Store::open(&database).await?;
    let waiting = take(&mut saved.entries);
    let balances = take(&mut saved.balances);
    let Progress { bookmark, order: stored } = saved.progress;
    let shard = Rc::new(Shard {
        store,
        outcomes: cluster.outcomes(Some(me))?.into_async()?,
        balances: RefCell::new(balances.into_iter().map(|(id, sum)| (id, known(sum))).collect()),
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
                let batch = match batch {
                    // The database decides which of two processes may go on, and the other ends at its next commit.
                    Err(ordain::SubscriptionError::SharedCursor(_)) => continue,
                    batch => batch?,
                };
                for tx in batch.iter() {
                    shard.changes.borrow_mut().progress = Progress { bookmark: tx.bookmark(), order: tx.order };
                    let Some(transfer) = Transfer::decode(&tx, &tellers) else {
                        for number in [VERDICT, DEBITED, CREDITED] {
                            shard.outcomes.give(&tx.ticket(), number, b"skipped")?;
                        }
                        continue;
                    };
                    for (side, account) in [(Side::Debit, transfer.from), (Side::Credit, transfer.to)] {
                        if shard_of(account) == me {
                            let entry = Entry { transfer, ticket: tx.ticket(), paid: None };
                            tasks.spawn_local(shard.enter(Key { order: tx.order, side }, entry));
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
        let transfer = entry.transfer;
        let amount = i64::from(transfer.amount);
        let (account, change) = match key.side {
            Side::Debit => (transfer.from, -amount),
            Side::Credit => (transfer.to, amount),
        };
        let (pass_on, after) = oneshot::channel();
        let previous = shard.balances.borrow_mut().insert(account, after);
        // An account that was never used has 0.
        let before = previous.unwrap_or_else(|| known(0));
        shard.changes.borrow_mut().entries.insert(key, entry.clone());
        shard.open.borrow_mut().insert(key);
        async move {
            let (paid, balance) = match key.side {
                Side::Debit => {
                    let balance = before.await?;
                    // The verdict need not be committed: after a crash, this shard comes to the same one again.
                    shard.outcomes.give(&entry.ticket, VERDICT, encode(balance >= amount))?;
                    (balance >= amount, balance)
                }
                Side::Credit => {
                    let paid = is_paid(&shard.outcomes, &entry.ticket, shard_of(transfer.from), VERDICT).await?;
                    let balance = before.await?;
                    (paid, balance)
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
            let is_unchanged = rows.entries.is_empty() && rows.progress.bookmark == *committed.borrow();
            // Without a connection the commit fails, so that an idle shard also notices the loss of its database.
            if is_unchanged && self.store.is_connected() {
                continue;
            }
            self.store.commit(&rows).await?;
            committed.send_replace(rows.progress.bookmark);
            self.stored.set(rows.progress.order);
            self.announce(&rows)?;
        }
    }

    /// Gives the outcomes of the decided entries among these committed rows.
    fn announce(&self, rows: &Rows) -> Result<()> {
        let mut outcomes = Vec::new();
        for (key, entry) in &rows.entries {
            let Some(paid) = entry.paid else { continue };
            self.open.borrow_mut().remove(key);
            let number = if key.side == Side::Debit { DEBITED } else { CREDITED };
            outcomes.push((&entry.ticket, number, encode(paid)));
        }
        self.outcomes.give_all(outcomes)?;
        Ok(())
    }

    /// Gives older outcomes again, from the database.
    async fn keep_answering(self: Rc<Self>) -> Result<()> {
        loop {
            let question = self.outcomes.next_question().await?;
            let side = if question.number == CREDITED { Side::Credit } else { Side::Debit };
            let key = Key { order: question.order, side };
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
