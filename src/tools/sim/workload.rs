//! The workload: the transactions that Tx hosts want ordered, and a record of what their clients have sent.
//!
//! **What they do wrong on purpose**: another request for the same transaction, also from another host, and the same
//! transaction with other participants or data.
//! **Not here**: sending them (`world::users`), and whether answers are right (`check`).
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Range, RangeInclusive};
use std::rc::Rc;

use ordain_client::RetryToken;
use ordain_types::{DATA_MAX, HISTORY_MAX, OrderNo, TxId, WINDOW};
use ordain_wire::command::Change;
use ordain_wire::data::cursor::CursorId;
use ordain_wire::data::votes;
use ordain_wire::data::voting::{List, Message, Vote};

use super::Faults;
use super::model::{Body, Key};

/// The most requests of a short schedule.
pub(super) const ASKS_MAX: usize = WINDOW;

/// The participants that may become services. No request names them, and every sender may speak for them.
const SERVICES: RangeInclusive<u32> = 1_000..=1_002;

/// A request and its progress.
#[derive(Debug)]
pub(super) struct Ask {
    pub(super) client: usize,
    pub(super) body: Body,
    pub(super) depth: u8,
    /// When it is first submitted, counted from when its client has a session.
    pub(super) start_ns: u64,
    /// How often it was submitted.
    pub(super) tries: u32,
    pub(super) is_done: bool,
}

/// What was sent under one session and request number.
#[derive(Clone, Debug)]
pub(super) struct Attempt {
    pub(super) client: usize,
    pub(super) port: u16,
    pub(super) body: Body,
    pub(super) depth: u8,
    /// The largest order number answered before it was submitted.
    pub(super) floor: u64,
    pub(super) since: Option<OrderNo>,
}

/// What makes the retries of a transaction idempotent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Token {
    /// Its hosts have saved this one.
    Saved(RetryToken),
    /// The client at this port keeps one for this request.
    Kept(u16, usize),
    /// Nothing: it was attempted again without its token.
    Lost,
}

/// All requests of a schedule.
#[derive(Debug, Default)]
pub(super) struct Workload {
    pub(super) clients: usize,
    pub(super) asks: Vec<Ask>,
    /// How many requests have no final result, and how many wait for the first session of their client.
    pub(super) open: usize,
    pub(super) unsent: usize,
    /// When the last of the others is due.
    pub(super) last_due: u64,
    /// How often a request is wrong on purpose.
    pub(super) odd_ppm: u32,
    attempts: BTreeMap<Key, Vec<Attempt>>,
    tokens: BTreeMap<TxId, Token>,
    /// The least data that any server has admitted at most.
    pub(super) lowest_data_max: Option<usize>,
    /// The changes of participants that were asked for.
    pub(super) changes: Vec<(CursorId, Change)>,
    /// The clients that have ever lacked the right to write.
    pub(super) were_revoked: BTreeSet<usize>,
}

impl Workload {
    /// Draws clients and their requests.
    pub(super) fn draw(rng: &mut fastrand::Rng, faults: Faults) -> Self {
        let is_long = faults == Faults::Long;
        let clients = rng.usize(if is_long { 6..=14 } else { 1..=5 });
        let count = rng.usize(if is_long { 8 * clients..=ASKS_MAX / 2 * clients } else { 16..=ASKS_MAX });
        let span = [1_000_000, 10_000_000, 40_000_000][rng.usize(0..3)] * if is_long { 20 } else { 1 };
        Self::of(rng, clients, count, span)
    }

    /// So many clients, with `count` requests together that begin within `span_ns`.
    pub(super) fn of(rng: &mut fastrand::Rng, clients: usize, count: usize, span_ns: u64) -> Self {
        let mut workload = Self { clients, odd_ppm: [0, 30_000, 150_000][rng.usize(0..3)], ..Self::default() };
        workload.add(rng, count, span_ns);
        workload
    }

    /// Adds requests that begin within `span_ns`.
    pub(super) fn add(&mut self, rng: &mut fastrand::Rng, count: usize, span_ns: u64) {
        let participants = [3, 8, 40][rng.usize(0..3)];
        let most = [1, 3, 3, 12][rng.usize(0..4)].min(participants);
        for at in self.asks.len()..self.asks.len() + count {
            let mut body =
                Body { tx: tx(rng, at), participants: draw_participants(rng, participants, most), data: Rc::default() };
            if let Some(other) = rng.choice(&self.asks)
                && super::net::chance(rng, self.odd_ppm)
            {
                // A few requests reuse an earlier id: a third with its participants, and the rest with their own.
                body.tx = other.body.tx;
                if rng.u32(0..3) == 0 {
                    body.participants.clone_from(&other.body.participants);
                }
            }
            let client = rng.usize(0..self.clients);
            let depth = u8::try_from(rng.usize(0..=HISTORY_MAX)).unwrap_or(0);
            self.asks.push(Ask { client, body, depth, start_ns: rng.u64(0..span_ns), tries: 0, is_done: false });
        }
        self.open += count;
        self.unsent += count;
    }

    /// Lets one or two clients submit many similar requests at the moment of an earlier one. A few repeat a
    /// transaction.
    pub(super) fn add_bursts(&mut self, rng: &mut fastrand::Rng) {
        let Some(template) = rng.choice(&self.asks) else { return };
        let client = template.client;
        let start_ns = template.start_ns;
        let data = Rc::clone(&template.body.data);
        let depth = rng.u8(0..3);
        let clients = rng.usize(1..=2);
        let longest = data.len().min([40, 250][rng.usize(0..2)]);
        let count = [4, 10, 20, 40][rng.usize(0..4)];
        for index in self.asks.len()..self.asks.len() + count {
            // An odd byte makes `saves_token` false. Saved tokens name different numbers, which would end the run.
            let mut id = tx(rng, index).bytes();
            id[8] |= 1;
            let data = data[..rng.usize(longest.min(1)..=longest)].into();
            let mut body = Body { tx: TxId::new(id), participants: draw_participants(rng, 12, 4), data };
            if let Some(other) = rng.choice(&self.asks)
                && super::net::chance(rng, self.odd_ppm)
            {
                body = if rng.bool() { other.body.clone() } else { Body { tx: other.body.tx, ..body } };
            }
            let client = (client + index % clients) % self.clients;
            self.asks.push(Ask { client, body, depth, start_ns, tries: 0, is_done: false });
        }
        self.open += count;
        self.unsent += count;
    }

    /// Lets any clients repeat the earliest transactions that have a saved token, at times within `late_ns`.
    pub(super) fn add_retries(&mut self, rng: &mut fastrand::Rng, count: usize, late_ns: Range<u64>) {
        let mut earliest: Vec<&Ask> = self.asks.iter().filter(|ask| saves_token(ask.body.tx)).collect();
        earliest.sort_by_key(|ask| ask.start_ns);
        let bodies: Vec<Body> = earliest.iter().take(count).map(|ask| ask.body.clone()).collect();
        for body in bodies {
            let client = rng.usize(0..self.clients);
            self.asks.push(Ask {
                client,
                body,
                depth: 0,
                start_ns: rng.u64(late_ns.clone()),
                tries: 0,
                is_done: false,
            });
            self.open += 1;
            self.unsent += 1;
        }
    }

    /// Gives requests data, and makes many name a participant below `watched`. Some repeat an earlier transaction,
    /// with the same data or with other data.
    pub(super) fn add_data(&mut self, rng: &mut fastrand::Rng, watched: u32) {
        let len_min = [1, 1, 700, DATA_MAX][rng.usize(0..4)];
        let quarters_with_data = [1, 3, 4, 4][rng.usize(0..4)];
        for index in 0..self.asks.len() {
            let (earlier, [ask, ..]) = self.asks.split_at_mut(index) else { return };
            let len = if rng.bool() {
                rng.usize(len_min..=DATA_MAX)
            } else {
                rng.usize(len_min..=DATA_MAX.min(len_min + 60))
            };
            // With few requests, chance alone would leave some schedules without any data.
            let mut data = vec![0; if rng.u32(0..4) < quarters_with_data || index == 0 { len } else { 0 }];
            rng.fill(&mut data);
            let id = rng.u32(0..watched).min(rng.u32(0..watched));
            if rng.bool() && !ask.body.participants.contains(&id) {
                ask.body.participants[0] = id;
            }
            if let Some(other) = rng.choice(earlier.iter())
                && rng.u32(0..12) == 0
            {
                ask.body = other.body.clone();
                data = other.body.data.to_vec();
                match (rng.u32(0..3), rng.choice(data.iter_mut())) {
                    (0, Some(byte)) => *byte ^= 1,
                    (1, _) => data.truncate(data.len().saturating_sub(1)),
                    _ => {}
                }
            }
            ask.body.data = data.into();
        }
    }

    /// Turns some requests into hellos and empty votes of [`SERVICES`], to which the ledger replies with decisions.
    pub(super) fn add_messages(&mut self, rng: &mut fastrand::Rng) {
        for (index, ask) in self.asks.iter_mut().enumerate() {
            if rng.u32(0..4) > 0 {
                continue;
            }
            let poll = Vote { replica: "a", after: 0, checksum: 0, entries: List::trusted(&[]) };
            let message = if rng.bool() { Message::Hello { replica: "a", process: 1 } } else { Message::Vote(poll) };
            let mut data = Vec::new();
            message.write(&mut data);
            let participants = vec![votes::FIRST_SEQUENCE.get() + rng.u32(SERVICES)];
            ask.body = Body { tx: tx(rng, index), participants, data: data.into() };
        }
    }

    /// The token to submit a transaction with, or `Some(None)` if it goes without: only half of them have one saved.
    /// `None` if it must wait, because `get` has no token to save yet.
    pub(super) fn token(&mut self, tx: TxId, get: impl FnOnce() -> Option<RetryToken>) -> Option<Option<RetryToken>> {
        if saves_token(tx) && !self.tokens.contains_key(&tx) {
            self.tokens.insert(tx, Token::Saved(get()?));
        }
        Some(if let Some(Token::Saved(token)) = self.tokens.get(&tx) { Some(*token) } else { None })
    }

    pub(super) fn lose_token(&mut self, tx: TxId) {
        self.tokens.insert(tx, Token::Lost);
    }

    /// Whether the hosts of a transaction have done what the manual asks for idempotent retries.
    pub(super) fn is_idempotent(&self, tx: TxId) -> bool {
        self.tokens.get(&tx) != Some(&Token::Lost)
    }

    /// A request has got the time at which it is due.
    pub(super) fn note_due(&mut self, at: u64) {
        self.unsent -= 1;
        self.last_due = self.last_due.max(at);
    }

    /// The client at this port has accepted a request.
    pub(super) fn note_call(&mut self, at: usize, port: u16, has_token: bool) {
        let tx = self.asks[at].body.tx;
        let kept = Token::Kept(port, at);
        self.asks[at].tries += 1;
        if has_token {
            return;
        }
        // Without a saved token, only a repeat of the same request through the same client is idempotent.
        let first = *self.tokens.entry(tx).or_insert(kept);
        if first != kept {
            self.lose_token(tx);
        }
    }

    pub(super) fn note_attempt(&mut self, key: Key, attempt: Attempt) {
        self.attempts.entry(key).or_default().push(attempt);
    }

    pub(super) fn note_change(&mut self, id: CursorId, change: Change) {
        if !self.changes.contains(&(id, change)) {
            self.changes.push((id, change));
        }
    }

    /// All that was sent under one key.
    pub(super) fn attempts(&self, key: &Key) -> &[Attempt] {
        self.attempts.get(key).map_or(&[], Vec::as_slice)
    }

    /// The retry token with which a request was last sent.
    pub(super) fn last_token(&self, ask: &Ask) -> Option<OrderNo> {
        let is_its = |attempt: &&Attempt| attempt.client == ask.client && attempt.body == ask.body;
        // Each new process has a higher port.
        self.attempts.values().flatten().filter(is_its).max_by_key(|attempt| attempt.port)?.since
    }

    /// The attempt that sent this body under this key.
    pub(super) fn sent(&self, key: &Key, body: &Body) -> Option<&Attempt> {
        self.attempts(key).iter().find(|attempt| attempt.body == *body)
    }

    /// Whether the session has sent a request that pushes this one out of its window.
    pub(super) fn is_overtaken(&self, key: &Key) -> bool {
        let first = Key { request: key.request + WINDOW as u64, ..*key };
        let last = Key { request: u64::MAX, ..*key };
        self.attempts.range(first..=last).next().is_some()
    }

    /// A request has its final result.
    pub(super) fn finish(&mut self, ask: usize) {
        self.asks[ask].is_done = true;
        self.open -= 1;
    }
}

/// Whether the hosts of a transaction save its retry token.
fn saves_token(tx: TxId) -> bool {
    tx.bytes()[8].is_multiple_of(2)
}

fn tx(rng: &mut fastrand::Rng, at: usize) -> TxId {
    // The index makes the id unique within the schedule, and the random part across schedules.
    TxId::new(((u128::from(rng.u64(..)) << 64) | at as u128).to_le_bytes())
}

/// Some distinct participants out of `space`, at most `most`.
fn draw_participants(rng: &mut fastrand::Rng, space: usize, most: usize) -> Vec<u32> {
    let mut ids: Vec<u32> = (0..space).filter_map(|id| u32::try_from(id).ok()).collect();
    rng.shuffle(&mut ids);
    ids.truncate(rng.usize(1..=most));
    ids
}
