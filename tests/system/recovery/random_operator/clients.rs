//! A Tx host and a participant that live through all that the operator does, and judge what they are told.
use std::collections::{BTreeMap, BTreeSet};

use fastrand::Rng;
use ordain::{
    Ask, Bookmark, Client, Connector, Instance, NodeId, Options, OrderNo, Registry, RetryToken, SendError, Span,
    SubscriptionError, TxId,
};

use crate::support::{poll_until, tx_id};

const SHARD: NodeId = NodeId::new(1);
/// Twice so many other transactions make the servers forget all earlier ids.
const FILLERS: usize = 550;
const WAIT: Span = Span::millis(20);

/// Why a visit has ended early.
pub(super) enum Ended {
    /// The cluster does not order, or not in time.
    Unserved(String),
    Wrong(String),
}

fn unserved(error: impl std::fmt::Display) -> Ended {
    Ended::Unserved(format!("{error}"))
}

macro_rules! hold {
    ($condition:expr, $($text:tt)+) => {
        if !$condition {
            return Err(Ended::Wrong(format!($($text)+)));
        }
    };
}

#[derive(Default)]
pub(super) struct Clients {
    sent: u64,
    given: BTreeMap<(Instance, OrderNo), TxId>,
    /// What the Tx host has saved of each answered transaction.
    saved: Vec<(TxId, RetryToken, OrderNo)>,
    /// The participant's database.
    applied: Vec<(OrderNo, TxId, Bookmark)>,
    /// The instances of which the operator has said that they have ended.
    pub(super) ended: BTreeSet<String>,
    /// The operator has confirmed something false, so a lossless restore may have lost transactions.
    pub(super) is_misled: bool,
}

impl Clients {
    fn next_tx(&mut self) -> TxId {
        self.sent += 1;
        tx_id(self.sent)
    }

    pub(super) fn last_answered(&self, instance: &str) -> u64 {
        let numbers = self.given.keys().filter(|(of, _)| of.to_string() == instance);
        numbers.map(|(_, order)| order.get()).max().unwrap_or(0)
    }

    /// No mistake of the operator excuses this one.
    fn note(&mut self, instance: Instance, order: OrderNo, tx: TxId) -> Result<(), Ended> {
        let before = *self.given.entry((instance, order)).or_insert(tx);
        hold!(before == tx, "a number twice: instance {instance} gives number {order} to {before} and to {tx}");
        Ok(())
    }

    /// Sends, retries and reads. Returns the instance that has served.
    pub(super) fn visit(&mut self, cluster: &Connector, timeout: Span, rng: &mut Rng) -> Result<Instance, Ended> {
        let options = || Options { timeout, insist: true, in_flight_max: FILLERS, ..Options::default() };
        let mut client = cluster.connect(options()).map_err(unserved)?;
        let instance = client.instance();
        let is_over = self.ended.contains(&instance.to_string());
        self.is_misled |= is_over;
        Registry::from(cluster.reader(timeout).map_err(unserved)?).add(SHARD, Some(256 << 10)).map_err(unserved)?;
        let mut last = TxId::default();
        for _ in 0..rng.u32(1..4) {
            let tx = self.next_tx();
            let token = client.retry_token().map_err(unserved)?;
            let order = client.send_with(token, tx, &[SHARD], b"pay").map_err(unserved)?.order;
            self.note(instance, order, tx)?;
            self.saved.push((tx, token, order));
            last = tx;
        }
        let (history, error) = read(cluster, Bookmark::START, last);
        hold!(error.is_none(), "the participant's transactions cannot be read: {error:?}");
        for (order, tx, _) in history.iter() {
            self.note(instance, *order, *tx)?;
        }
        // Clients that have met its successor rightly refuse an instance that has ended.
        if !is_over {
            self.catch_up(cluster, &history)?;
            for _ in 0..3 {
                let (tx, token, first) = self.saved[rng.usize(..self.saved.len())];
                let result = cluster.connect(options()).map_err(unserved)?.send_with(token, tx, &[SHARD], b"pay");
                self.judge_retry(instance, tx, first, result.map(|place| place.order), &history)?;
            }
        }
        if rng.u32(0..6) == 0 {
            self.fill(&mut client).and_then(|()| self.fill(&mut client))?;
        }
        Ok(instance)
    }

    fn fill(&mut self, client: &mut Client) -> Result<(), Ended> {
        for _ in 0..FILLERS {
            let ask = Ask { tx: self.next_tx(), participants: &[NodeId::new(2)], depth: 0, user: 0 };
            client.try_send(&ask, &[]).map_err(unserved)?;
        }
        let mut results = Vec::new();
        poll_until(|| {
            while client.drive().unwrap() {}
            results.extend(std::iter::from_fn(|| client.next_sent()));
            (results.len() == FILLERS).then_some(())
        });
        let places = results.into_iter().filter_map(|sent| sent.result.ok());
        places.into_iter().try_for_each(|place| self.note(client.instance(), place.order, place.tx))
    }

    fn judge_retry(
        &mut self,
        instance: Instance,
        tx: TxId,
        first: OrderNo,
        result: Result<OrderNo, SendError>,
        history: &[(OrderNo, TxId, Bookmark)],
    ) -> Result<(), Ended> {
        match result {
            Ok(order) => {
                hold!(
                    order == first || self.is_misled,
                    "a second place: {tx} had number {first}, and its retry gets {order}"
                );
                self.note(instance, order, tx)
            }
            Err(error @ (SendError::BeyondCut { .. } | SendError::RolledBack { .. })) => {
                let is_kept = history.iter().any(|(order, kept, _)| (*order, *kept) == (first, tx));
                hold!(!is_kept, "kept, but called lost: {tx} has number {first}, and is told: {error}");
                Ok(())
            }
            Err(_) => Ok(()),
        }
    }

    /// The participant goes on if the cluster has all that it has applied. Otherwise it is told, and goes back.
    fn catch_up(&mut self, cluster: &Connector, history: &[(OrderNo, TxId, Bookmark)]) -> Result<(), Ended> {
        let ids =
            |all: &[(OrderNo, TxId, Bookmark)]| all.iter().map(|(order, tx, _)| (*order, *tx)).collect::<Vec<_>>();
        let shared = ids(&self.applied).iter().zip(ids(history)).take_while(|(own, other)| **own == *other).count();
        let bookmark = |all: &[(_, _, Bookmark)]| all.last().map_or(Bookmark::START, |it| it.2);
        let last = history[history.len() - 1].1;
        if shared < self.applied.len() {
            let (got, error) = read(cluster, bookmark(&self.applied), last);
            hold!(
                got.is_empty() && error.is_some(),
                "silently wrong: {} goes on in another history",
                bookmark(&self.applied)
            );
            self.applied.truncate(shared);
        }
        let (got, error) = read(cluster, bookmark(&self.applied), last);
        hold!(
            error.is_none(),
            "stranded: the cluster has all up to {}, which is told: {error:?}",
            bookmark(&self.applied)
        );
        self.applied.extend(got);
        hold!(ids(&self.applied) == ids(history), "silently wrong: the participant has {:?}", ids(&self.applied));
        Ok(())
    }
}

/// The participant's transactions after a bookmark, up to `last` or an error.
pub(super) fn read(
    cluster: &Connector,
    after: Bookmark,
    last: TxId,
) -> (Vec<(OrderNo, TxId, Bookmark)>, Option<SubscriptionError>) {
    let mut feed = cluster.subscribe(Some(SHARD), after).unwrap();
    let mut got = Vec::new();
    let end = poll_until(|| match feed.next_batch(1_000, WAIT) {
        Ok(batch) => {
            got.extend(batch.iter().map(|it| (it.order, it.tx, it.bookmark())));
            got.iter().any(|(_, tx, _)| *tx == last).then_some(None)
        }
        Err(error) => Some(Some(error)),
    });
    (got, end.expect("a cluster that orders serves its subscribers"))
}
