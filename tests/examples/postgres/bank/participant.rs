//! A shard's participant: applies the shard's transfers in Ordain's order. After any error, start it again.
//!
//! A transfer has two entries. The payer's shard decides the debit, and the credit waits for that verdict. Each entry
//! is a task that gets the balance from the account's previous entry, so a wait holds up only that account.

use std::cell::RefCell;
use std::collections::HashMap;
use std::mem::take;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use ordain::{Bookmark, Cluster, Connector, NodeId, OrderNo, Principal};
use tokio::sync::{Notify, oneshot, watch};
use tokio::task::{JoinSet, yield_now};

use super::Result;
use super::outcomes::{self, Key, Links, Side, Stage};
use super::store::{Rows, Store};
use super::transfer::{Transfer, shard_of};

pub(crate) struct Settings {
    pub(crate) me: NodeId,
    pub(crate) cluster: Cluster,
    pub(crate) database: tokio_postgres::Config,
    /// Where each participant answers questions, this one included.
    pub(crate) sockets: HashMap<NodeId, PathBuf>,
    /// Who may send transfers. It must be the same at all shards.
    pub(crate) tellers: Vec<Principal>,
}

/// How far an entry is, and whether it is paid. `None` while it waits.
type State = Option<(Stage, bool)>;

struct Shard {
    store: Store,
    peers: Links,
    /// What the next commit writes. No `await` comes between changes that belong together.
    changes: RefCell<Rows>,
    decided: Notify,
    /// Each account's balance after its latest entry, as soon as that is decided.
    balances: RefCell<HashMap<u32, oneshot::Receiver<i64>>>,
    /// The entries whose outcome is not in the database yet.
    open: RefCell<HashMap<Key, watch::Sender<State>>>,
    /// The latest transaction that has arrived.
    seen: watch::Sender<OrderNo>,
}

pub(crate) async fn run(Settings { me, cluster, database, sockets, tellers }: Settings) -> Result<()> {
    let (store, mut saved) = Store::open(&database).await?;
    let (waiting, (bookmark, seen)) = (take(&mut saved.entries), saved.progress);
    let shard = Rc::new(Shard {
        store,
        peers: Links::new(&sockets),
        balances: RefCell::new(take(&mut saved.balances).into_iter().map(|(id, sum)| (id, known(sum))).collect()),
        changes: RefCell::new(saved),
        decided: Notify::new(),
        open: RefCell::default(),
        seen: watch::Sender::new(seen),
    });
    let (committed, mut to_ack) = watch::channel(bookmark);
    let mut tasks = JoinSet::new();
    for (key, (transfer, _)) in waiting {
        tasks.spawn_local(shard.enter(key, transfer));
    }
    tasks.spawn_local(Rc::clone(&shard).keep_committing(committed));
    let answering = Rc::clone(&shard);
    let answer = move |key, stage| Rc::clone(&answering).answer(key, stage);
    tasks.spawn_local(outcomes::serve(sockets[&me].clone(), answer));

    let mut feed = Connector::from(cluster).subscribe(Some(me), bookmark)?.into_async()?;
    feed.acknowledge(bookmark)?; // A crash may have come between the last commit and its acknowledgement.
    loop {
        tokio::select! {
            batch = feed.next_batch(1000) => {
                let batch = batch?;
                for tx in batch.iter() {
                    shard.changes.borrow_mut().progress = (tx.bookmark(), tx.order);
                    shard.seen.send_replace(tx.order);
                    let Some(transfer) = Transfer::decode(&tx, &tellers) else { continue };
                    for (side, account) in [(Side::Debit, transfer.from), (Side::Credit, transfer.to)] {
                        if shard_of(account) == me {
                            tasks.spawn_local(shard.enter((tx.order, side), transfer));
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
    fn enter(self: &Rc<Self>, key: Key, transfer: Transfer) -> impl Future<Output = Result<()>> + use<> {
        let (shard, (order, side), amount) = (Rc::clone(self), key, i64::from(transfer.amount));
        let (account, change) = if side == Side::Debit { (transfer.from, -amount) } else { (transfer.to, amount) };
        let (pass_on, after) = oneshot::channel();
        let before = shard.balances.borrow_mut().insert(account, after).unwrap_or_else(|| known(0));
        shard.changes.borrow_mut().entries.insert(key, (transfer, None));
        shard.open.borrow_mut().insert(key, watch::Sender::new(None));
        async move {
            let (paid, balance) = match side {
                Side::Debit => before.await.map(|balance| (balance >= amount, balance))?,
                // The verdict need not be committed: after a crash, the payer's shard comes to the same one again.
                Side::Credit => {
                    let verdict = shard.peers.ask(shard_of(transfer.from), (order, Side::Debit), Stage::Decided);
                    (verdict.await?, before.await?)
                }
            };
            let balance = if paid { balance + change } else { balance };
            shard.changes.borrow_mut().entries.insert(key, (transfer, Some(paid)));
            shard.changes.borrow_mut().balances.insert(account, balance);
            shard.open.borrow()[&key].send_replace(Some((Stage::Decided, paid)));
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
                while self.changes.borrow().entries.values().any(|(_, paid)| paid.is_none()) {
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
            for (key, (_, paid)) in rows.entries {
                if let Some(paid) = paid
                    && let Some(entry) = self.open.borrow_mut().remove(&key)
                {
                    entry.send_replace(Some((Stage::Committed, paid)));
                }
            }
        }
    }

    /// Whether an entry is paid, once it has reached this stage. `None` if its transaction was skipped.
    async fn answer(self: Rc<Self>, key: Key, stage: Stage) -> Result<Option<bool>> {
        self.seen.subscribe().wait_for(|seen| *seen >= key.0).await?;
        let entry = self.open.borrow().get(&key).map(watch::Sender::subscribe);
        let Some(mut entry) = entry else { return self.store.paid(key).await };
        let state = entry.wait_for(|state| state.is_some_and(|(reached, _)| reached >= stage)).await?;
        Ok(state.map(|(_, paid)| paid))
    }
}
