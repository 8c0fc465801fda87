//! Data and registered participants in the reference ledger (R-DATA, R-BACKLOG, R-CURSOR, R-DROP).
//!
//! A backlog here is only its cursors' positions in its participant's sequence: the model never drops a transaction.
use std::collections::BTreeMap;

use ordain_types::{Cause, NodeId, ParticipantSeq, SERVERS_MAX, Span, TxId};
use ordain_wire::command::{BacklogState, Change};
use ordain_wire::data::backlog::{Action, Backlog};
use ordain_wire::data::cursor::CursorId;

use super::{Body, Key, Model};

const CELL: u64 = 64;
const QUOTA_MIN: u64 = 16 << 10;
/// `retain_data` and `backlog` while no server has offered any.
const LEAST: [u64; 2] = [4 << 10, QUOTA_MIN];

/// A registered participant, or the whole order. Sizes are in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Registered {
    pub(crate) added_at: u64,
    changed_at: u64,
    pub(crate) quota: u64,
    pub(crate) last: u64,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Cursor {
    added_at: u64,
    used: u64,
    pub(crate) acked: u64,
    drop_after: u64,
    still_since: u64,
}

/// A cursor with its position, last number, bytes, quota and rule.
pub(crate) type Shown = (CursorId, [u64; 5]);

pub(crate) fn shown(it: &BacklogState) -> Shown {
    (it.cursor, [it.acked.get(), it.last.get(), it.bytes, it.quota, it.drop_after.map_or(0, Span::get)])
}

pub(crate) fn owner(id: &CursorId) -> Option<u32> {
    id.participant().map(NodeId::get)
}

/// The state at one position of the order.
#[derive(Clone, Debug, Default)]
pub(crate) struct Data {
    /// `retain_data` and `backlog`; `None` until data is in force.
    pub(crate) limits: Option<[u64; 2]>,
    pub(crate) registered: BTreeMap<Option<u32>, Registered>,
    pub(crate) cursors: BTreeMap<CursorId, Cursor>,
    /// The position of the first command for a named cursor.
    pub(crate) named_at: Option<u64>,
    pub(crate) dropped: u64,
    offers: [Option<[u64; 2]>; SERVERS_MAX],
    removed_at: u64,
}

impl Data {
    fn cursors_of(&self, of: Option<u32>) -> impl Iterator<Item = (&CursorId, &Cursor)> {
        self.cursors.iter().filter(move |(id, _)| owner(id) == of)
    }

    pub(crate) fn slowest(&self, of: Option<u32>) -> Option<Cursor> {
        self.cursors_of(of).map(|(_, it)| *it).min_by_key(|it| it.acked)
    }

    pub(crate) fn shown(&self) -> impl Iterator<Item = Shown> {
        self.cursors.iter().map(|(id, it)| {
            let Registered { last, quota, .. } = self.registered[&owner(id)];
            (*id, [it.acked, last, it.used, quota, it.drop_after])
        })
    }

    /// Adds the next transaction of a sequence.
    pub(super) fn append(&mut self, of: Option<u32>, bytes: u64, ts: u64) {
        self.registered.entry(of).and_modify(|it| it.last += 1);
        for (_, it) in self.cursors.iter_mut().filter(|(id, _)| owner(id) == of) {
            (it.used, it.still_since) = (it.used + bytes, if it.used == 0 { ts } else { it.still_since });
        }
    }
}

impl Body {
    /// What it takes of `retain_data`.
    pub(super) fn retained_bytes(&self) -> u64 {
        if self.data.is_empty() { 0 } else { (18 + self.data.len() as u64).next_multiple_of(CELL) }
    }

    /// What it takes of a quota.
    pub(super) fn backlog_bytes(&self) -> u64 {
        let data = if self.data.is_empty() { 0 } else { 8 + self.data.len() };
        ((35 + 12 * self.participants.len() + data) as u64).div_ceil(60) * CELL
    }
}

/// Whether the entry with this key is a command about data.
pub(crate) const fn is_command(key: &Key) -> bool {
    key.2 == 0 && key.1.created.get() == u64::MAX && !is_requirement(key)
}

/// Whether it puts a feature in force.
pub(super) const fn is_requirement(key: &Key) -> bool {
    key.2 == 0 && key.1.created.get() == u64::MAX && key.1.nonce >> 32 == 6
}

fn subject(key: &Key) -> u32 {
    u32::try_from(key.1.nonce % (1 << 32)).unwrap_or_default()
}

fn words(tx: TxId) -> [u64; 2] {
    [0, 1].map(|at| u64::from_le_bytes(tx.bytes().as_chunks().0[at]))
}

/// The cursor and the change that a command is for; `None` for an offer.
pub(crate) fn change_of(key: &Key, body: &Body) -> Option<(CursorId, Change)> {
    let tx = body.tx;
    let change = match key.1.nonce >> 32 {
        2 => Change::Add { quota: words(tx)[0], seen: key.0 },
        3 => Change::Remove { seen: key.0 },
        4 => Change::Ack { seq: ParticipantSeq::new(words(tx)[0]) },
        5 if let Ok(Backlog { cursor: Some(id), action: Action::Change(change), .. }) = Backlog::read(&body.data) => {
            return Some((id, change));
        }
        _ => return None,
    };
    Some((NodeId::new(subject(key)).into(), change))
}

impl Model {
    /// The order numbers of all transactions up to `last` that name a participant.
    pub(crate) fn sequence(&self, id: u32, last: u64) -> &[u64] {
        let all = self.sequences.get(&id).map_or(&[][..], Vec::as_slice);
        &all[..all.partition_point(|order| *order <= last)]
    }

    /// Whether a participant's sequence has ever begun again.
    pub(crate) fn was_forgotten(&self, id: u32) -> bool {
        self.sequence(id, u64::MAX).len() as u64 > self.known.get(&id).copied().unwrap_or(0)
    }

    /// Puts the smallest offers in force.
    pub(super) fn apply_offers(&mut self) {
        let limits = [0, 1].map(|at| self.data.offers.iter().flatten().map(|it| it[at]).min().unwrap_or(LEAST[at]));
        self.tally.data_limits += u64::from(self.data.limits.replace(limits) != Some(limits));
        self.drop_records();
    }

    pub(super) fn command(&mut self, key: &Key, body: &Body) {
        let tx = body.tx;
        if key.1.nonce >> 32 == 1 {
            let vacant = self.data.offers.iter_mut().enumerate().filter(|(server, _)| (key.0 >> server) & 1 == 1);
            vacant.for_each(|(_, offer)| *offer = None);
            self.data.offers[subject(key) as usize] = Some(words(tx));
        }
        self.apply_offers();
        let Some((id, change)) = change_of(key, body) else { return };
        self.data.named_at = self.data.named_at.or(id.is_named().then_some(self.delivered));
        let added_at = if id.is_named() { words(tx)[0] } else { key.0 };
        match change {
            Change::Add { quota, seen } => self.add(id, quota, seen, None, None),
            Change::AddCursor { quota, seen, after, drop_after } => {
                self.add(id, quota, seen, after.map(|seq| (seq.get(), added_at)), drop_after.map(Span::get));
            }
            Change::Remove { seen } => {
                if self.data.cursors.contains_key(&id) && seen >= self.data.registered[&owner(&id)].changed_at {
                    self.remove(id);
                    self.tally.registrations += 1;
                }
            }
            Change::Ack { seq } => self.ack(id, added_at, seq.get()),
            other => panic!("the model lacks {other:?}"),
        }
    }

    /// Each place in a sequence from its end backwards: the number before it, the bytes after it, and whether all after
    /// it is retained.
    fn places(&self, of: Option<u32>) -> impl Iterator<Item = (u64, u64, bool)> {
        let last = of.map_or(self.last(), |id| self.known.get(&id).copied().unwrap_or(0));
        let records = (0..=self.last()).rev().map_while(|order| Some((order, &self.record(order)?.body)));
        let own = records.filter(move |(_, body)| of.is_none_or(|id| body.participants.contains(&id)));
        let earlier = (0..last).rev().zip(own).scan(0, |used, (seq, (order, body))| {
            *used += body.backlog_bytes();
            Some((seq, *used, order >= self.retained_from()))
        });
        [(last, 0, true)].into_iter().chain(earlier)
    }

    /// Where a new cursor starts, and the bytes after that. `after` comes with the backlog in which its server found it.
    fn start(&self, of: Option<u32>, quota: u64, after: Option<(u64, u64)>) -> Option<(u64, u64)> {
        let slowest = self.data.slowest(of);
        let Some((after, added_at)) = after else {
            let half = self.places(of).take_while(|(_, used, is_retained)| *is_retained && *used <= quota / 2).last();
            return slowest.map(|it| (it.acked, it.used)).or(half.map(|(seq, used, _)| (seq, used)));
        };
        let (_, used, is_retained) = self.places(of).find(|(seq, ..)| *seq == after)?;
        let is_possible = match slowest.filter(|it| it.acked <= after) {
            Some(slowest) => slowest.acked == after || self.data.registered[&of].added_at == added_at,
            None => is_retained && used <= quota,
        };
        is_possible.then_some((after, used))
    }

    fn add(&mut self, id: CursorId, quota: u64, seen: u64, after: Option<(u64, u64)>, drop_after: Option<u64>) {
        let (of, old, position) = (owner(&id), self.data.cursors.get(&id).copied(), self.delivered);
        let (held, [_, limit]) = (self.data.registered.get(&of).copied(), self.data.limits.unwrap_or(LEAST));
        let usual = held.map_or((limit / 16 / CELL * CELL).max(QUOTA_MIN), |held| held.quota);
        let quota = if quota == 0 { usual } else { quota.next_multiple_of(CELL) };
        let (before, changed_at) = held.map_or((0, self.data.removed_at), |held| (held.quota, held.changed_at));
        let others = self.data.registered.values().map(|other| other.quota).sum::<u64>() - before;
        let least = self.data.slowest(of).map_or(0, |it| it.used).max(QUOTA_MIN);
        let fits = quota >= least && (quota <= before || others + quota <= limit);
        let drop_after = drop_after.unwrap_or(old.map_or(0, |old| old.drop_after));
        if (quota == before && old.is_some_and(|old| old.drop_after == drop_after)) || seen < changed_at || !fits {
            return;
        }
        let Some((acked, used)) = old.map(|old| (old.acked, old.used)).or_else(|| self.start(of, quota, after)) else {
            return;
        };
        let added_at = old.map_or(position, |old| old.added_at);
        self.data.cursors.insert(id, Cursor { added_at, used, acked, drop_after, still_since: self.time });
        let (added_at, last) =
            (held.map_or(position, |held| held.added_at), self.places(of).next().unwrap_or_default().0);
        self.data.registered.insert(of, Registered { added_at, changed_at: position, quota, last });
        self.tally.registrations += 1;
        self.tally.cursors += u64::from(id.is_named() && old.is_none());
    }

    fn remove(&mut self, id: CursorId) {
        self.data.cursors.remove(&id);
        self.data.registered.entry(owner(&id)).and_modify(|held| held.changed_at = self.delivered);
        if self.data.slowest(owner(&id)).is_none() {
            self.data.registered.remove(&owner(&id));
            self.data.removed_at = self.delivered;
        }
    }

    fn ack(&mut self, id: CursorId, added_at: u64, seq: u64) {
        let Some(&held) = self.data.cursors.get(&id).filter(|it| it.added_at == added_at && it.acked < seq) else {
            return;
        };
        let Some((acked, used, _)) = self.places(owner(&id)).find(|(at, ..)| *at == seq) else { return };
        self.data.cursors.insert(id, Cursor { acked, used, still_since: self.time, ..held });
        self.tally.acks += 1;
        self.tally.cursor_acks += u64::from(id.is_named());
    }

    /// The first backlog that has no room for a transaction, and cannot drop the cursors that are in its way.
    pub(super) fn first_full(&mut self, body: &Body) -> Option<Cause> {
        let participants = (0..).zip(&body.participants).map(|(at, id)| (Some(*id), Cause::Backlogged(at)));
        for (of, cause) in participants.chain([(None, Cause::OrderBacklogged)]) {
            let Some(&Registered { quota, .. }) = self.data.registered.get(&of) else { continue };
            let stops_others = of.is_none() || self.data.cursors_of(of).any(|(_, it)| 2 * it.used <= quota);
            let may_go = |it: &Cursor| stops_others && (1..=self.time - it.still_since).contains(&it.drop_after);
            let in_the_way = self.data.cursors_of(of).filter(|(_, it)| it.used + body.backlog_bytes() > quota);
            let Some(dropped) = in_the_way.map(|(id, it)| may_go(it).then_some(*id)).collect::<Option<Vec<_>>>() else {
                return Some(cause);
            };
            self.data.dropped += dropped.len() as u64;
            self.tally.cursors_dropped += dropped.len() as u64;
            dropped.into_iter().for_each(|id| self.remove(id));
        }
        None
    }
}
