//! A simple reference ledger that the servers' ledgers are compared with. It uses unbounded lists and maps, and applies
//! the rules in the order in which `protocol::ledger` documents them.
//!
//! **Why a second one.** Seven servers with the same wrong ledger agree with each other; this one shares no code with
//! theirs. **Invariants**: it sees every entry once, in the order of the merge.
//! **Limits**: a schedule that lets sessions expire must not change their time to live, or fill the ring of ended ones.
//! **Not here**: how the order came about (`check`).
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use ordain_protocol::ledger::{Entry, Limits};
use ordain_types::{Cause, DATA_MAX, Refusal, SERVERS_MAX, SessionId, Timestamp, TxId, WINDOW};

use self::data::Data;
use self::decisions::Services;
use super::Tally;

pub(super) mod data;
mod decisions;

/// Which request.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    pub(super) principal: u64,
    pub(super) session: SessionId,
    pub(super) request: u64,
}

/// Without the names, since a violation must fit a screen.
impl std::fmt::Debug for Key {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "({}, {:?}, {})", self.principal, self.session, self.request)
    }
}

/// The request numbers of a chain (R-TURN).
const CHAIN: u64 = 1 << 20;

/// Whether a request keeps its sender's order, which the top byte of its number marks.
pub(super) const fn is_in_order(key: &Key) -> bool {
    key.request >> 56 == 0xfd
}

/// The limits that an entry without participants carries in its session and its transaction id.
fn limits_in(ts: u64, session: SessionId, tx: TxId) -> Option<Limits> {
    Limits::of_entry(&Entry {
        ts: Timestamp::new(ts),
        principal: Default::default(),
        session,
        request: Default::default(),
        tx,
        participants: Default::default(),
    })
}

/// What a request asks for.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Body {
    pub(super) tx: TxId,
    pub(super) participants: Vec<u32>,
    pub(super) data: Rc<[u8]>,
}

impl std::fmt::Debug for Body {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} for {:?} with {} bytes", self.tx, self.participants, self.data.len())
    }
}

/// A record: what got a number.
#[derive(Clone, Debug)]
pub(super) struct Record {
    pub(super) ts: u64,
    pub(super) body: Body,
    /// Its principal, if it has data.
    pub(super) sender: Option<u64>,
    /// Of each participant, its sequence number.
    pub(super) seqs: Vec<u64>,
}

/// What became of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Expected {
    Numbered(u64),
    Repeated(u64),
    Refused(Refusal),
    /// A backlog has no quota left, or its whole quota is too small.
    Backlogged(Cause),
    /// It ended its session, brought new limits, or was a command.
    Ended,
}

#[derive(Debug, Default)]
struct Session {
    /// Whether it was ended or evicted. It cannot be created again, and its answers are kept only for comparison.
    ended: bool,
    /// The timestamp and position of its last entry.
    last_ts: u64,
    last_position: u64,
    highest: u64,
    outcomes: BTreeMap<u64, Result<u64, (Expected, Body)>>,
    /// R-SENDER: for each request that was refused for it, the number of another sender's transaction with its id.
    foreign: BTreeMap<u64, u64>,
}

/// The reference ledger.
#[derive(Debug)]
pub(super) struct Model {
    limits: Limits,
    /// The number before the first.
    pub(crate) origin: u64,
    /// No number below is retained, whatever the limits are.
    gone: u64,
    /// The number that the next entry names (R-ONCE), and the last number whose id is forgotten.
    since: Option<u64>,
    forgotten: u64,
    /// The timestamp of the last entry.
    time: u64,
    /// How many entries it has seen.
    pub(crate) delivered: u64,
    pub(super) data: Data,
    services: Services,
    /// By server: the leading pieces of its newest long request.
    pieces: [Vec<u8>; SERVERS_MAX],
    /// What has happened in the order.
    pub(super) tally: Tally,
    sessions: BTreeMap<(u64, SessionId), Session>,
    records: Vec<Record>,
    /// Order numbers of each participant's records.
    sequences: BTreeMap<u32, Vec<u64>>,
    by_tx: BTreeMap<[u8; 16], u64>,
    /// The principal that introduced each participant under a quota.
    introduced: BTreeMap<u32, u64>,
    /// The last sequence number of each participant that is not forgotten.
    known: BTreeMap<u32, u64>,
    refusals: BTreeSet<(Key, TxId, Refusal, u8)>,
}

impl Model {
    pub(super) fn new(limits: Limits) -> Self {
        Self {
            limits,
            origin: 0,
            gone: 0,
            since: None,
            forgotten: 0,
            time: 0,
            delivered: 0,
            data: Data::default(),
            services: Services::default(),
            pieces: Default::default(),
            tally: Tally::default(),
            sessions: BTreeMap::new(),
            records: Vec::new(),
            sequences: BTreeMap::new(),
            by_tx: BTreeMap::new(),
            introduced: BTreeMap::new(),
            known: BTreeMap::new(),
            refusals: BTreeSet::new(),
        }
    }

    /// The last number given.
    pub(super) fn last(&self) -> u64 {
        self.origin + self.records.len() as u64
    }

    /// The oldest number retained now.
    pub(super) fn retained_from(&self) -> u64 {
        (self.last() + 1).saturating_sub(self.limits.retain_entries as u64).max(self.gone).max(self.origin + 1)
    }

    /// Notes the number that the next entry names.
    pub(super) fn expect(&mut self, since: Option<u64>) {
        // While consecutive entries name a number, the last `retain_entries` ids are kept even if their records are
        // gone. Otherwise an id is forgotten with its record.
        let by_count = self.last().saturating_sub(self.limits.retain_entries as u64).max(self.forgotten);
        self.forgotten = if since.and(self.since).is_some() { by_count } else { self.retained_from() - 1 };
        self.since = since;
    }

    /// Puts new limits in force. The simulation only ever reaches those on records and participants.
    fn limit(&mut self, limits: Limits) {
        self.gone = self.retained_from();
        self.tally.settings += u64::from(limits != self.limits);
        self.limits = limits;
        self.drop_records();
    }

    /// Drops the oldest records until their number, their participants and their data are within the limits.
    fn drop_records(&mut self) {
        self.gone = self.retained_from();
        let mut parts = 0;
        let mut bytes = 0;
        let [retain_data, _] = self.data.limits.unwrap_or_default();
        for order in (self.gone..=self.last()).rev() {
            let Some(record) = self.record(order) else { continue };
            parts += record.seqs.len();
            bytes += record.body.retained_bytes();
            if parts > self.limits.retain_parts || bytes > retain_data {
                self.gone = order + 1;
                return;
            }
        }
    }

    /// The record of a number.
    pub(super) fn record(&self, order: u64) -> Option<&Record> {
        usize::try_from(order.checked_sub(self.origin + 1)?).ok().and_then(|at| self.records.get(at))
    }

    /// The bodies that have got a place with this id, and are not retained any more.
    pub(super) fn archived_with(&self, tx: TxId) -> impl Iterator<Item = (u64, &Body)> {
        let old = (self.origin + 1..self.retained_from()).zip(&self.records);
        old.map(|(order, record)| (order, &record.body)).filter(move |(_, body)| body.tx == tx)
    }

    /// The number that answers a request, if one was given or found.
    pub(super) fn answer(&self, key: &Key) -> Option<u64> {
        match self.sessions.get(&(key.principal, key.session))?.outcomes.get(&key.request)? {
            Ok(order) => Some(*order),
            Err(_) => None,
        }
    }

    /// Whether a request may be answered with this number. Below its window, a request in order is found by its id,
    /// which can have got a second place from an attempt without a token (I12).
    pub(super) fn is_answer(&self, key: &Key, order: u64) -> bool {
        let end_of_window = Key { request: key.request + WINDOW as u64 - 1, ..*key };
        let is_by_id = is_in_order(key) && self.answer(&end_of_window).is_some();
        let body = |order| self.record(order).map(|record| &record.body);
        self.answer(key).is_some_and(|own| own == order || (is_by_id && own < order && body(own) == body(order)))
            || self.is_readers_answer(key, order)
    }

    /// R-SENDER: whether the ledger has refused a request that repeats another sender's transaction with this number.
    /// The servers then give its place to a principal that may read it, which every simulated one may.
    fn is_readers_answer(&self, key: &Key, order: u64) -> bool {
        let Some(record) = self.record(order) else { return false };
        let is_foreign = record.sender.is_some_and(|sender| sender != key.principal);
        is_foreign && !is_in_order(key) && self.was_refused(key, record.body.tx, Refusal::TxDiffers, 0)
    }

    /// R-SENDER: the number of another sender's transaction, if a request was last refused for having its id.
    pub(super) fn foreign_place(&self, key: &Key) -> Option<u64> {
        self.sessions.get(&(key.principal, key.session))?.foreign.get(&key.request).copied()
    }

    /// R-SENDER: whether a principal may not repeat the transaction with this number.
    fn is_foreign(&self, order: u64, principal: u64) -> bool {
        let sender = self.record(order).and_then(|record| record.sender);
        self.data.keeps_senders_apart && sender.is_some_and(|sender| sender != principal)
    }

    /// How many sessions have begun and were not ended.
    pub(super) fn sessions(&self) -> usize {
        self.sessions.values().filter(|held| !held.ended).count()
    }

    /// Whether a session was ended or evicted, or has grown too old to begin.
    pub(super) fn has_ended(&self, key: &Key) -> bool {
        let is_too_old = self.time.saturating_sub(key.session.created.get()) >= self.limits.session_ttl.get();
        self.sessions.get(&(key.principal, key.session)).map_or(is_too_old, |held| held.ended)
    }

    /// Whether a request with this transaction was ever refused for this reason on delivery.
    pub(super) fn was_refused(&self, key: &Key, tx: TxId, why: Refusal, detail: u8) -> bool {
        self.refusals.contains(&(*key, tx, why, detail))
    }

    /// The history of participant `id` before number `order`, newest first and up to `depth`, as a ledger that retains
    /// records starting at `from` would return it.
    pub(super) fn history(&self, id: u32, order: u64, depth: usize, from: u64) -> Vec<(u64, TxId)> {
        let sequence = self.sequences.get(&id).map_or(&[][..], Vec::as_slice);
        let before = sequence.iter().rev().filter(|other| **other < order).take(depth);
        let retained = before.take_while(|other| **other >= from);
        retained.filter_map(|other| self.record(*other).map(|record| (*other, record.body.tx))).collect()
    }

    /// Delivers the next entry of the order. Its principal must leave `leaves` percent of the participant ids to
    /// others.
    pub(super) fn deliver(&mut self, ts: u64, key: Key, body: &Body, leaves: u8) -> Expected {
        self.delivered += 1;
        self.time = ts;
        if !body.data.is_empty() {
            self.apply_offers();
        }
        let outcome = self.evaluate(ts, key, body, leaves);
        // A request without a quota ends the count of who has introduced which participant.
        if leaves == 0 && outcome != Expected::Ended {
            self.introduced.clear();
        }
        let (why, detail) = match outcome {
            Expected::Refused(why) => (why, 0),
            Expected::Backlogged(cause) => (cause.refusal(), cause.detail()),
            _ => return outcome,
        };
        self.refusals.insert((key, body.tx, why, detail));
        outcome
    }

    /// Applies an entry by its kind. Only a request has participants; the other kinds are told apart by their keys.
    fn evaluate(&mut self, ts: u64, key: Key, body: &Body, leaves: u8) -> Expected {
        if data::is_requirement(&key) {
            self.require(&key);
        } else if data::is_command(&key) {
            self.command(&key, body);
        } else if !body.participants.is_empty() {
            return match self.enter(ts, key) {
                Ok(()) => self.evaluate_in_session(ts, key, body, leaves),
                Err(why) => Expected::Refused(why),
            };
        } else if key.request > 0 {
            self.end_session(ts, key);
        } else if key.session.created.get() == 0 {
            self.forget_participants(key.session.nonce);
        } else if let Some(limits) = limits_in(ts, key.session, body.tx) {
            self.limit(limits);
        }
        Expected::Ended
    }

    fn end_session(&mut self, ts: u64, key: Key) {
        if let Some(held) = self.sessions.get_mut(&(key.principal, key.session)) {
            held.ended = true;
        }
        if !self.data.registered.is_empty() {
            self.data.tick(ts);
        }
    }

    /// Forgets the participants that no record names which is retained or after `through`, unless they are registered
    /// or carry a service's votes.
    fn forget_participants(&mut self, through: u64) {
        let through = through.min(self.retained_from() - 1);
        self.known.retain(|id, _| {
            let is_needed = self.data.registered.contains_key(&Some(*id)) || self.services.sequences.contains(id);
            self.sequences[id].last() > Some(&through) || is_needed
        });
        self.introduced.retain(|id, _| self.known.contains_key(id));
    }

    /// Finds or begins the session of a request.
    fn enter(&mut self, ts: u64, key: Key) -> Result<(), Refusal> {
        let Key { principal, session, .. } = key;
        let created = session.created.get();
        let known = self.sessions.get(&(principal, session));
        let too_old = created <= ts && ts - created >= self.limits.session_ttl.get();
        let too_new = created.saturating_sub(ts) > 1_000_000_000;
        // A known session serves until it has ended. A new one must be younger than its time to live, and dated at most
        // a second ahead.
        if known.map_or(too_old || too_new, |held| held.ended) {
            return Err(Refusal::SessionUnknown);
        }
        if known.is_none() {
            self.make_room_for_session(principal, ts)?;
        }
        let held = self.sessions.entry((principal, session)).or_default();
        held.last_ts = ts;
        held.last_position = self.delivered;
        Ok(())
    }

    /// R-TURN: whether a request keeps its sender's order, and its predecessor in the chain has no place.
    fn is_out_of_turn(&self, key: Key) -> bool {
        let has_predecessor = is_in_order(&key) && !key.request.is_multiple_of(CHAIN);
        has_predecessor && self.answer(&Key { request: key.request - 1, ..key }).is_none()
    }

    /// Answers a request from what its session remembers. Otherwise judges it anew, and remembers the outcome.
    fn evaluate_in_session(&mut self, ts: u64, key: Key, body: &Body, leaves: u8) -> Expected {
        let Key { principal, session, request } = key;
        let held = &self.sessions[&(principal, session)];
        // A request in order is too old once a later chain has begun. Any other is once it has left the window.
        let is_old = if is_in_order(&key) {
            request / CHAIN < held.highest / CHAIN
        } else {
            request + WINDOW as u64 <= held.highest
        };
        if is_old {
            return Expected::Refused(Refusal::WindowExceeded);
        }
        if self.is_out_of_turn(key) {
            self.tally.out_of_turn += 1;
            return Expected::Refused(Refusal::RequestDiffers);
        }
        if let Some(order) = self.foreign_place(&key) {
            if order < self.retained_from() {
                return Expected::Refused(Refusal::WindowExceeded);
            }
            if self.record(order).is_some_and(|record| record.body.tx == body.tx) {
                return Expected::Refused(Refusal::TxDiffers);
            }
        }
        match held.outcomes.get(&request) {
            Some(Ok(order)) => {
                let order = *order;
                let same = self.record(order).is_some_and(|record| record.body == *body);
                return if order < self.retained_from() {
                    Expected::Refused(Refusal::WindowExceeded)
                } else if same {
                    Expected::Repeated(order)
                } else {
                    Expected::Refused(Refusal::RequestDiffers)
                };
            }
            Some(Err((why, refused))) if refused == body => return *why,
            _ => {}
        }
        let outcome = self.number(ts, principal, body, leaves);
        let remembered = match outcome {
            Expected::Numbered(order) | Expected::Repeated(order) => Ok(order),
            // The session does not remember an overload, so that a retry is judged anew.
            Expected::Ended | Expected::Refused(Refusal::Overloaded) => return outcome,
            Expected::Refused(_) | Expected::Backlogged(_) => Err((outcome, body.clone())),
        };
        let is_conflict = outcome == Expected::Refused(Refusal::TxDiffers) && !is_in_order(&key);
        let place = self.by_tx.get(&body.tx.bytes()).copied();
        let foreign = place.filter(|order| is_conflict && self.is_foreign(*order, principal));
        if let Some(held) = self.sessions.get_mut(&(principal, session)) {
            held.foreign.remove(&request);
            held.foreign.extend(foreign.map(|order| (request, order)));
            held.highest = held.highest.max(request);
            held.outcomes.insert(request, remembered);
        }
        outcome
    }

    /// At a limit, evicts the least recently used session that counts against it, unless that is still in use.
    fn make_room_for_session(&mut self, principal: u64, ts: u64) -> Result<(), Refusal> {
        let own = self.sessions.iter().filter(|((owner, _), held)| *owner == principal && !held.ended).count();
        let is_below_key_limit = own < self.limits.sessions_per_key;
        if is_below_key_limit && self.sessions() < self.limits.sessions {
            return Ok(());
        }
        // A principal at its own limit must give up a session of its own. Otherwise the table is full, and any will do.
        let counted = self
            .sessions
            .iter_mut()
            .filter(|((owner, _), held)| !held.ended && (is_below_key_limit || *owner == principal));
        let oldest = counted.map(|(_, held)| held).min_by_key(|held| (held.last_ts, held.last_position));
        let Some(oldest) = oldest else { return Err(Refusal::SessionsFull) };
        // A session may be dated a second ahead. Only after that second too is it too old to begin again.
        if ts - oldest.last_ts < self.limits.session_ttl.get() + 1_000_000_000 {
            return Err(Refusal::SessionsFull);
        }
        oldest.ended = true;
        self.tally.sessions_evicted += 1;
        Ok(())
    }

    /// Judges a request that its session does not know: by its id, by R-ONCE, by the backlogs, and by the quota of ids.
    fn number(&mut self, ts: u64, principal: u64, body: &Body, leaves: u8) -> Expected {
        let earlier_place = self.by_tx.get(&body.tx.bytes()).copied();
        if let Some(order) = earlier_place.filter(|order| *order >= self.retained_from()) {
            let same =
                self.record(order).is_some_and(|record| record.body == *body) && !self.is_foreign(order, principal);
            return if same { Expected::Repeated(order) } else { Expected::Refused(Refusal::TxDiffers) };
        }
        if self.is_too_late(earlier_place) {
            return Expected::Refused(Refusal::WindowExceeded);
        }
        if let Some(refusal) = self.first_full(body) {
            self.tally.backlogged += u64::from(matches!(refusal, Expected::Backlogged(_)));
            self.tally.backlogs_waited += u64::from(refusal == Expected::Refused(Refusal::Overloaded));
            return refusal;
        }
        if self.exceeds_participant_quota(principal, body, leaves) {
            return Expected::Refused(Refusal::ParticipantsFull);
        }
        let order = self.append(ts, principal, body);
        self.answer_message(body);
        Expected::Numbered(order)
    }

    /// R-ONCE: whether a request may have a place whose record is gone. `earlier_place` is its id's last one.
    fn is_too_late(&self, earlier_place: Option<u64>) -> bool {
        // The entry names a number from before its first attempt, so any place of that attempt comes after `since`.
        let Some(since) = self.since else { return false };
        let place_may_be_forgotten = since < self.forgotten;
        let only_id_is_left = earlier_place.is_some_and(|order| order > self.forgotten);
        place_may_be_forgotten || only_id_is_left
    }

    /// Whether a request would introduce more participants than its principal may have. Of the ids that others
    /// have not taken, it must leave `leaves` percent.
    fn exceeds_participant_quota(&self, principal: u64, body: &Body, leaves: u8) -> bool {
        let new = body.participants.iter().filter(|id| !self.known.contains_key(id)).count();
        let own = self.introduced.values().filter(|by| **by == principal).count();
        let not_of_others = (self.limits.participants + own).saturating_sub(self.known.len());
        let quota = (not_of_others * usize::from(100 - leaves)).div_ceil(100);
        // A principal that is over its quota may still name the participants that exist.
        new > 0 && own + new > quota
    }

    /// Adds the record of a new transaction, and returns its number.
    fn append(&mut self, ts: u64, principal: u64, body: &Body) -> u64 {
        let order = self.last() + 1;
        let mut seqs = Vec::with_capacity(body.participants.len());
        for id in &body.participants {
            self.sequences.entry(*id).or_default().push(order);
            let seq = self.known.entry(*id).or_default();
            if *seq == 0 {
                self.introduced.insert(*id, principal);
            }
            *seq += 1;
            seqs.push(*seq);
            self.data.append(Some(*id), body.backlog_bytes(), ts);
        }
        self.data.append(None, body.backlog_bytes(), ts);
        self.by_tx.insert(body.tx.bytes(), order);
        let sender = (!body.data.is_empty()).then_some(principal);
        self.tally.entries_with_data += u64::from(sender.is_some());
        self.tally.entries_with_long_data += u64::from(body.data.len() > DATA_MAX);
        self.records.push(Record { ts, body: body.clone(), sender, seqs });
        self.drop_records();
        order
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_retry_adds_no_record_and_another_body_is_refused() {
        let mut model = Model::new(Limits { participants: 3, retain_entries: 2, ..Limits::default() });
        let session = SessionId { created: Timestamp::new(5), nonce: 1 };
        let key = |request| Key { principal: 1, session, request };
        let body = |tx, ids: &[u32]| Body { tx: TxId::new([tx; 16]), participants: ids.to_vec(), data: Rc::default() };
        assert_eq!(model.deliver(6, key(1), &body(1, &[1, 2]), 0), Expected::Numbered(1));
        assert_eq!(model.deliver(7, key(1), &body(1, &[1, 2]), 0), Expected::Repeated(1));
        assert_eq!(model.deliver(8, key(1), &body(2, &[1, 2]), 0), Expected::Refused(Refusal::RequestDiffers));
        assert_eq!(model.deliver(9, key(2), &body(1, &[1, 2]), 0), Expected::Repeated(1));
        assert_eq!(model.deliver(10, key(3), &body(1, &[2]), 0), Expected::Refused(Refusal::TxDiffers));
        assert_eq!(model.deliver(11, key(4), &body(4, &[4, 5]), 0), Expected::Refused(Refusal::ParticipantsFull));
        assert_eq!(model.deliver(12, key(4), &body(5, &[2]), 0), Expected::Numbered(2));
        assert_eq!(model.deliver(13, key(5), &body(6, &[2, 3]), 0), Expected::Numbered(3));
        assert_eq!(
            model.history(2, 3, 16, model.retained_from()),
            [(2, TxId::new([5; 16]))],
            "number 1 is past retention"
        );
        assert_eq!(model.deliver(14, key(1), &body(1, &[1, 2]), 0), Expected::Refused(Refusal::WindowExceeded));
        assert_eq!(
            (model.answer(&key(4)), model.record(2).map(|record| record.seqs.clone())),
            (Some(2), Some(vec![2]))
        );
    }
}
