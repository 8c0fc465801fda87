//! Simulated clients: Tx hosts that open a session each, send requests, lose answers, and retry elsewhere.
//!
//! **What they do wrong on purpose**: another request for the same transaction (a host that restarted), the same
//! transaction with other participants or data, the same request number for another transaction.
//! **First attempts.** For three transactions in four, every request names the last number answered before the first of
//! them was sent (R-ONCE). The others say nothing, like released clients.
//! **Invariants**: all attempts at a request carry the same body; only the depth may differ.
//! **Limits**: at most [`ASKS_MAX`] requests a client, so a session never outruns its window.
//! **Not here**: whether answers are right (`check::replies`).
use std::rc::Rc;

use ordain_types::{DATA_MAX, HISTORY_MAX, OrderNo, Refusal, SessionId, TxId, WINDOW};
use ordain_wire::command::Change;

use super::Faults;
use super::model::{Body, Key};

/// Maximum number of requests per client, and so per session.
pub(super) const ASKS_MAX: usize = WINDOW;

/// How a request ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Done {
    Answered,
    /// It got a provisional answer, which was confirmed.
    Confirmed,
    Refused(Refusal),
}

/// A request and its progress.
#[derive(Debug)]
pub(super) struct Ask {
    pub(super) client: usize,
    pub(super) request: u64,
    pub(super) body: Body,
    /// When it is first sent, counted from when its session is open.
    pub(super) start_ns: u64,
    /// The largest order number answered before the request was first sent; `None` until it is sent.
    pub(super) floor: Option<u64>,
    pub(super) done: Option<Done>,
    pub(super) tries: u32,
    /// After a provisional answer: until when the client waits before it asks another server.
    pub(super) held_until: Option<u64>,
}

/// A client: one principal, one session.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Client {
    pub(super) session: Option<SessionId>,
    pub(super) tries: u32,
}

/// All clients of a schedule.
#[derive(Debug)]
pub(super) struct SimulatedClients {
    pub(super) clients: Vec<Client>,
    pub(super) asks: Vec<Ask>,
    /// Attempts: which request, to which depth.
    attempts: Vec<(usize, u8)>,
    pub(super) open: usize,
    /// Whether servers of an older build take part, which do not read what requests name.
    pub(super) meets_older: bool,
    /// Whether a server has run that does not support data.
    pub(super) may_lack_data: bool,
    /// The changes of participants that were asked for.
    pub(super) changes: Vec<(u32, Change)>,
}

impl SimulatedClients {
    /// Draws clients and their requests.
    pub(super) fn draw(rng: &mut fastrand::Rng, faults: Faults) -> Self {
        let is_long = faults == Faults::Long;
        let clients = rng.usize(if is_long { 6..=14 } else { 1..=5 });
        let count = rng.usize(if is_long { 8 * clients..=ASKS_MAX / 2 * clients } else { 16..=ASKS_MAX });
        let participants = [3, 8, 40][rng.usize(0..3)];
        let most = [1, 3, 3, 12][rng.usize(0..4)].min(participants);
        let span = [1_000_000, 10_000_000, 40_000_000][rng.usize(0..3)] * if is_long { 20 } else { 1 };
        let odd = [0, 30_000, 150_000][rng.usize(0..3)];
        let mut asks: Vec<Ask> = Vec::with_capacity(count);
        let mut requests = vec![0; clients];
        for at in 0..count {
            let client = rng.usize(0..clients);
            if requests[client] == ASKS_MAX as u64 {
                continue;
            }
            requests[client] += 1;
            let mut request = requests[client];
            let mut body = Body { tx: tx(rng, at), participants: some(rng, participants, most), data: Rc::default() };
            if at > 0 && super::net::chance(rng, odd) {
                let other = &asks[rng.usize(0..asks.len())];
                match rng.u32(0..4) {
                    0 => body.participants.clone_from(&other.body.participants),
                    1 if other.client == client => request = other.request,
                    _ => {}
                }
                if request == requests[client] {
                    body.tx = other.body.tx;
                } else {
                    requests[client] -= 1;
                }
            }
            let start_ns = rng.u64(0..span);
            asks.push(Ask { client, request, body, start_ns, floor: None, done: None, tries: 0, held_until: None });
        }
        let open = asks.len();
        let (attempts, changes) = Default::default();
        Self {
            clients: vec![Client::default(); clients],
            asks,
            attempts,
            open,
            meets_older: false,
            may_lack_data: false,
            changes,
        }
    }

    /// Gives requests data, and makes many name a participant below `watched`. Some repeat an earlier transaction, or
    /// even its request, with the same data or with other data.
    pub(super) fn add_data(&mut self, rng: &mut fastrand::Rng, watched: u32) {
        let (least, of_four) = ([1, 1, 700, DATA_MAX][rng.usize(0..4)], [1, 3, 4, 4][rng.usize(0..4)]);
        for at in 0..self.asks.len() {
            let (earlier, [ask, ..]) = self.asks.split_at_mut(at) else { return };
            let len =
                if rng.bool() { rng.usize(least..=DATA_MAX) } else { rng.usize(least..=DATA_MAX.min(least + 60)) };
            let mut data = vec![0; if rng.u32(0..4) < of_four { len } else { 0 }];
            rng.fill(&mut data);
            let id = rng.u32(0..watched).min(rng.u32(0..watched));
            if rng.bool() && !ask.body.participants.contains(&id) {
                ask.body.participants[0] = id;
            }
            if let Some(other) = rng.choice(earlier.iter()).filter(|_| rng.u32(0..12) == 0) {
                ask.body = other.body.clone();
                data = other.body.data.to_vec();
                match (rng.u32(0..3), rng.choice(data.iter_mut())) {
                    (0, Some(byte)) => *byte ^= 1,
                    (1, _) => data.truncate(data.len().saturating_sub(1)),
                    _ => {}
                }
                if other.client == ask.client && *other.body.data != *data {
                    ask.request = other.request;
                }
            }
            ask.body.data = data.into();
        }
    }

    /// The principal of a client.
    pub(super) fn principal(client: usize) -> u64 {
        client as u64 + 1
    }

    /// The key of a request whose session is open.
    pub(super) fn key(&self, ask: &Ask) -> Option<Key> {
        Some((Self::principal(ask.client), self.clients[ask.client].session?, ask.request))
    }

    /// A new attempt at a request: its waiter, and the depth asked for.
    pub(super) fn try_again(&mut self, ask: usize, rng: &mut fastrand::Rng) -> (u32, u8) {
        let depth = u8::try_from(rng.usize(0..=HISTORY_MAX)).unwrap_or(0);
        self.attempts.push((ask, depth));
        self.asks[ask].tries += 1;
        (u32::try_from(self.attempts.len() - 1).unwrap_or(u32::MAX), depth)
    }

    /// The request that an attempt belongs to.
    pub(super) fn ask_of(&self, waiter: u32) -> usize {
        self.attempts[waiter as usize].0
    }

    /// An attempt's request key, body and depth.
    pub(super) fn attempt(&self, waiter: u32) -> (Key, &Body, u8) {
        let (ask, depth) = self.attempts[waiter as usize];
        let ask = &self.asks[ask];
        let key = self.key(ask).unwrap_or((0, SessionId::default(), 0));
        (key, &ask.body, depth)
    }

    /// The largest number answered before this request, for this transaction, was first sent.
    pub(super) fn floor(&self, key: &Key, tx: TxId) -> Option<u64> {
        let client = usize::try_from(key.0.checked_sub(1)?).ok()?;
        let same = |ask: &&Ask| ask.client == client && ask.request == key.2 && ask.body.tx == tx;
        self.asks.iter().filter(same).filter_map(|ask| ask.floor).min()
    }

    /// The number that the requests for a transaction name, if they name one.
    pub(super) fn since(&self, tx: TxId) -> Option<OrderNo> {
        let floors = self.asks.iter().filter(|ask| ask.body.tx == tx).filter_map(|ask| ask.floor);
        floors.min().filter(|_| !tx.bytes()[8].is_multiple_of(4)).map(OrderNo::new)
    }

    /// How many bodies were sent under one key.
    pub(super) fn bodies(&self, key: &Key) -> usize {
        self.asks.iter().filter(|ask| self.key(ask) == Some(*key)).count()
    }

    /// Whether this body was sent under this key.
    pub(super) fn has_sent(&self, key: &Key, body: &Body) -> bool {
        self.asks.iter().any(|ask| ask.body == *body && self.key(ask) == Some(*key))
    }

    /// Ends a request, once.
    pub(super) fn finish(&mut self, ask: usize, done: Done) {
        if self.asks[ask].done.is_none() {
            self.asks[ask].done = Some(done);
            self.open -= 1;
        }
    }

    /// A new instance numbers from 1: what was answered in the old one counts for nothing.
    pub(super) fn forget(&mut self) {
        for ask in &mut self.asks {
            ask.floor = ask.floor.map(|_| 0);
            ask.done = None;
        }
        self.open = self.asks.len();
    }
}

fn tx(rng: &mut fastrand::Rng, at: usize) -> TxId {
    // The index makes the id unique within the schedule, and the random part across schedules.
    TxId::new(((u128::from(rng.u64(..)) << 64) | at as u128).to_le_bytes())
}

/// Some distinct participants out of `space`, at most `most`.
fn some(rng: &mut fastrand::Rng, space: usize, most: usize) -> Vec<u32> {
    let mut ids: Vec<u32> = (0..space).filter_map(|id| u32::try_from(id).ok()).collect();
    rng.shuffle(&mut ids);
    ids.truncate(rng.usize(1..=most));
    ids
}
