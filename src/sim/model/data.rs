//! Data and registered participants in the reference ledger (R-DATA, R-BACKLOG, R-CURSOR, R-DROP, R-ARCHIVED).
//!
//! A backlog here is only its cursors' positions in its participant's sequence: the model never drops a transaction.
use std::collections::BTreeMap;

use ordain_types::{Cause, NodeId, ParticipantSeq, Refusal, SERVERS_MAX, SessionId, Span, Timestamp, TxId};
use ordain_wire::Features;
use ordain_wire::archive::Health;
use ordain_wire::command::{BacklogState, Change, NO_QUOTA};
use ordain_wire::data::backlog::{Action, Backlog};
use ordain_wire::data::cursor::CursorId;

use super::{Body, Expected, Key, Model};

const CELL: u64 = 64;
const QUOTA_MIN: u64 = 16 << 10;
/// `retain_data` and `backlog` while no server has offered any.
const LEAST: [u64; 2] = [4 << 10, QUOTA_MIN];

const SECOND: u64 = 1_000_000_000;
/// In place of a cell, it marks a change about a number before the backlog.
const BEFORE: u64 = 1 << 63;

/// A registered participant, or the whole order. Sizes are in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Registered {
    pub(crate) added_at: u64,
    changed_at: u64,
    pub(crate) quota: u64,
    pub(crate) last: u64,
    /// Memory has all after this number, which takes so much.
    pub(crate) start: u64,
    used: u64,
    /// What lay up to here in the archives when a cursor asked for it may have been deleted just before.
    pub(crate) promised_after: u64,
    is_capped: bool,
    full_since: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Cursor {
    added_at: u64,
    used: u64,
    pub(crate) acked: u64,
    drop_after: u64,
    still_since: u64,
    moved_at: u64,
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
    /// The archive's format is in force, and archives relieve the backlogs.
    pub(crate) is_extended: bool,
    is_archiving: bool,
    /// The timestamp of the last entry that has shown service, and the outages so far.
    served_at: u64,
    paused: u64,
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

    /// The numbers of a sequence that cursors need, and only the archives must have.
    pub(crate) fn left_to_archives(&self, of: Option<u32>) -> std::ops::RangeInclusive<u64> {
        let held = self.registered.get(&of).copied().unwrap_or_default();
        self.slowest(of).map_or(0, |it| it.acked).max(held.promised_after) + 1..=held.start
    }

    /// Adds the next transaction of a sequence.
    pub(super) fn append(&mut self, of: Option<u32>, bytes: u64, ts: u64) {
        let Some(held) = self.registered.get_mut(&of) else { return };
        for (_, it) in self.cursors.iter_mut().filter(|(id, _)| owner(id) == of) {
            it.still_since = if it.acked == held.last { ts - self.paused } else { it.still_since };
            it.used += bytes;
        }
        held.last = held.last + 1;
        held.used = held.used + bytes;
    }

    /// An entry shows that the cluster serves.
    pub(super) fn tick(&mut self, ts: u64) {
        if self.is_extended {
            let gap = ts - std::mem::replace(&mut self.served_at, ts);
            self.paused += if gap > SECOND { gap } else { 0 };
        }
    }

    /// Frees a backlog up to a number, after which there are so many bytes.
    fn free(&mut self, of: Option<u32>, start: u64, used: u64) {
        let Some(held) = self.registered.get_mut(&of).filter(|held| held.start < start) else { return };
        held.start = start;
        held.used = used;
        held.full_since = None;
        for (_, it) in self.cursors.iter_mut().filter(|(id, _)| owner(id) == of) {
            it.used = it.used.min(used);
        }
    }

    fn follow_cursors(&mut self, of: Option<u32>) {
        for it in self.slowest(of) {
            self.free(of, it.acked, it.used);
        }
    }

    fn usual_quota(&self, is_archiving: bool) -> u64 {
        let [_, limit] = self.limits.unwrap_or(LEAST);
        let free = limit.saturating_sub(self.registered.values().map(|it| it.quota).sum());
        let share = if is_archiving { free / (16 + self.registered.len() as u64) } else { limit / 16 };
        (share / CELL * CELL).max(QUOTA_MIN)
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

/// The five words in the data of a command.
fn long_words(body: &Body) -> [u64; 5] {
    std::array::from_fn(|at| u64::from_le_bytes(body.data.as_chunks().0[at]))
}

/// The request that a command gives a place from the archives, and that place.
pub(crate) fn placed_by(key: &Key, body: &Body) -> Option<(Key, u64)> {
    let [principal, created, nonce, request, order] =
        (is_command(key) && key.1.nonce >> 32 == 9).then(|| long_words(body))?;
    Some(((principal, SessionId { created: Timestamp::new(created), nonce }, request), order))
}

/// The cursor and the change that a command is for; `None` if no client has asked for it.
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
            for (_, offer) in vacant {
                *offer = None;
            }
            self.data.offers[subject(key) as usize] = Some(words(tx));
        }
        self.apply_offers();
        self.data.tick(self.time);
        let Some((id, change)) = change_of(key, body) else { return self.command_of_archives(key, body) };
        self.data.named_at = self.data.named_at.or(id.is_named().then_some(self.delivered));
        let added_at = if id.is_named() { words(tx)[0] } else { key.0 };
        let cell = words(tx)[1];
        match change {
            Change::Add { quota, seen } => self.add(id, quota, seen, None, None),
            Change::AddCursor { quota, seen, after, drop_after } => {
                self.add(id, quota, seen, after.map(|seq| [seq.get(), added_at, cell]), drop_after.map(Span::get));
            }
            Change::Remove { seen } => {
                let changed_at = |it: &Cursor| {
                    if self.data.is_extended { it.added_at } else { self.data.registered[&owner(&id)].changed_at }
                };
                if self.data.cursors.get(&id).is_some_and(|it| seen >= changed_at(it)) {
                    self.remove(id);
                    self.tally.registrations += 1;
                }
            }
            Change::Ack { seq } => self.ack(id, added_at, seq.get(), (1..BEFORE).contains(&cell)),
            other => panic!("the model lacks {other:?}"),
        }
    }

    /// Puts features in force.
    pub(super) fn require(&mut self, key: &Key) {
        let data = &mut self.data;
        if ordain_wire::command::required_by(key.1).is_some_and(|it| it.has(Features::AFTER_8CEFF1D))
            && !std::mem::replace(&mut data.is_extended, true)
            && data.limits.is_some()
        {
            let usual = data.usual_quota(false);
            data.served_at = self.time;
            data.registered
                .values_mut()
                .for_each(|it| (it.changed_at, it.is_capped) = (self.delivered, it.quota != usual));
        }
    }

    fn command_of_archives(&mut self, key: &Key, body: &Body) {
        match key.1.nonce >> 32 {
            _ if !self.data.is_extended => {}
            7 => {
                let health = Health::ALL[usize::try_from(key.0).unwrap_or_default()];
                self.data.is_archiving = health != Health::Off;
                for (of, held) in self.data.registered.clone() {
                    if health == Health::Full && self.data.slowest(of).is_some_and(|it| it.acked < held.start) {
                        let _they_may_stay = self.drop_cursors(of, |it| it.acked < held.start);
                    }
                }
            }
            8 => {
                let of = (key.0 == 0).then(|| subject(key));
                let [changed_at, start, through, ..] = long_words(body);
                let is_current =
                    |it: &Registered| (it.changed_at, it.start, it.is_capped) == (changed_at, start, false);
                let place = self.places(of).find(|(seq, ..)| *seq == through);
                if let Some((_, used, _)) = place
                    && self.data.is_archiving
                    && self.data.registered.get(&of).is_some_and(is_current)
                {
                    self.data.free(of, through, used);
                    self.tally.left_to_archives += through - start;
                }
            }
            _ => placed_by(key, body).into_iter().for_each(|(key, order)| self.note_place(key, order)),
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

    /// For a new cursor: where it starts, and where its backlog then does. `after` comes with the backlog in which its
    /// server found it, and with how far the archives reach if it did not.
    fn start(&self, of: Option<u32>, quota: u64, after: Option<[u64; 3]>) -> Option<[u64; 2]> {
        let slowest = self.data.slowest(of);
        let held = self.data.registered.get(&of);
        let kept = held.map_or_else(|| self.places(of).next().unwrap_or_default().0, |held| held.start);
        let Some([after, added_at, cell]) = after else {
            let half = self.places(of).take_while(|(_, used, is_retained)| *is_retained && *used <= quota / 2).last();
            return slowest.map(|it| [it.acked, kept]).or(half.map(|(seq, ..)| [seq, seq]));
        };
        let archived = cell.checked_sub(BEFORE).filter(|_| self.data.is_extended);
        if after >= kept {
            let is_seen = held.is_some_and(|held| held.added_at == added_at && after <= held.last);
            return (after == kept || is_seen).then_some([after, kept]);
        }
        if let Some(slowest) = slowest.filter(|it| it.acked < kept) {
            return (slowest.acked <= after || archived.is_some()).then_some([after, kept]);
        }
        let archived = archived.filter(|through| self.retained_from() <= through + 1);
        let is_archived = |seq| archived.is_some_and(|through| self.order_of(of, seq) <= through);
        let start = (after + 1..=kept).rev().find(|seq| is_archived(*seq)).unwrap_or(after);
        let (_, used, is_retained) = self.places(of).find(|(seq, ..)| *seq == start)?;
        (start == kept || (is_retained && used <= quota)).then_some([after, start])
    }

    /// The order number at a place of a sequence as it is now.
    pub(crate) fn order_of(&self, of: Option<u32>, seq: u64) -> u64 {
        let Some(id) = of else { return seq };
        let back = usize::try_from(self.known[&id] - seq).unwrap_or(usize::MAX);
        self.sequence(id, u64::MAX).iter().rev().nth(back).copied().unwrap_or(0)
    }

    fn add(&mut self, id: CursorId, quota: u64, seen: u64, after: Option<[u64; 3]>, drop_after: Option<u64>) {
        let of = owner(&id);
        let old = self.data.cursors.get(&id).copied();
        let position = self.delivered;
        let held = self.data.registered.get(&of).copied();
        let [_, limit] = self.data.limits.unwrap_or(LEAST);
        let usual = held.map_or(self.data.usual_quota(self.data.is_archiving), |held| held.quota);
        let before = held.unwrap_or(Registered {
            added_at: position,
            changed_at: self.data.removed_at,
            ..Registered::default()
        });
        let (quota, is_capped) = match quota {
            0 => (usual, before.is_capped),
            NO_QUOTA if self.data.is_archiving => (usual, false),
            _ => (quota.min(1 << 60).next_multiple_of(CELL), self.data.is_extended),
        };
        let others = self.data.registered.values().map(|other| other.quota).sum::<u64>() - before.quota;
        let fits = quota >= before.used.max(QUOTA_MIN) && (quota <= before.quota || others + quota <= limit);
        let drop_after = drop_after.unwrap_or(old.map_or(0, |old| old.drop_after));
        let is_same = (quota, is_capped) == (before.quota, before.is_capped);
        if (is_same && old.is_some_and(|old| old.drop_after == drop_after)) || seen < before.changed_at || !fits {
            return;
        }
        let Some([acked, start]) = old.map(|old| [old.acked, before.start]).or_else(|| self.start(of, quota, after))
        else {
            return;
        };
        let used = |from| self.places(of).find(|(seq, ..)| *seq == from).map_or(0, |(_, used, _)| used);
        let now = self.time - self.data.paused;
        let protected = self.data.slowest(of).map_or(start, |it| it.acked.min(start));
        let new = Cursor {
            added_at: position,
            used: used(acked.max(start)),
            acked,
            drop_after,
            still_since: now,
            moved_at: 0,
        };
        let registered = Registered {
            changed_at: if self.data.is_extended
                && is_same
                && old.is_none()
                && self.data.slowest(of).is_some_and(|it| it.acked <= acked)
            {
                before.changed_at
            } else {
                position
            },
            last: self.places(of).next().unwrap_or_default().0,
            used: used(start),
            promised_after: before.promised_after.max(if acked < protected { protected } else { 0 }),
            full_since: before.full_since.filter(|_| quota == before.quota),
            quota,
            start,
            is_capped,
            ..before
        };
        let new = Cursor { moved_at: if self.data.is_extended { now } else { 0 }, ..new };
        self.data.cursors.insert(id, old.map_or(new, |old| Cursor { drop_after, still_since: now, ..old }));
        self.data.registered.insert(of, registered);
        self.tally.registrations += 1;
        self.tally.cursors += u64::from(id.is_named() && old.is_none());
    }

    fn remove(&mut self, id: CursorId) {
        self.data.cursors.remove(&id);
        self.data.registered.entry(owner(&id)).and_modify(|held| held.changed_at = self.delivered);
        self.data.follow_cursors(owner(&id));
        if self.data.slowest(owner(&id)).is_none() {
            self.data.registered.remove(&owner(&id));
            self.data.removed_at = self.delivered;
        }
    }

    /// `is_in_backlog` is what its server has found.
    fn ack(&mut self, id: CursorId, added_at: u64, seq: u64, is_in_backlog: bool) {
        let Some(&held) = self.data.cursors.get(&id).filter(|it| it.added_at == added_at && it.acked < seq) else {
            return;
        };
        let of = owner(&id);
        let now = self.time - self.data.paused;
        let start = self.data.registered[&of].start;
        let place = self.places(of).find(|(at, ..)| *at == seq.max(start)).filter(|_| is_in_backlog || seq <= start);
        let Some((_, used, _)) = place else { return };
        let moved_at = if self.data.is_extended { now } else { 0 };
        self.data.cursors.insert(id, Cursor { acked: seq, used, still_since: now, moved_at, ..held });
        self.data.follow_cursors(of);
        self.tally.acks += 1;
        self.tally.cursor_acks += u64::from(id.is_named());
    }

    /// Drops the cursors that are in the way, if all of them may go. Otherwise says whether a sign of life would do.
    fn drop_cursors(&mut self, of: Option<u32>, is_in_the_way: impl Fn(&Cursor) -> bool) -> Result<(), bool> {
        let data = &self.data;
        let now = self.time - self.data.paused;
        let Registered { quota, last, .. } = data.registered[&of];
        let (dropped, others): (Vec<_>, Vec<_>) = data.cursors_of(of).partition(|(_, it)| is_in_the_way(it));
        if !dropped.iter().all(|(_, it)| (1..=now.saturating_sub(it.still_since)).contains(&it.drop_after)) {
            return Err(false);
        }
        let near: Vec<_> = others.into_iter().map(|(_, it)| it).filter(|it| 2 * it.used <= quota).collect();
        let is_alive = |it: &&Cursor| !data.is_extended || it.acked == last || now.saturating_sub(it.moved_at) < SECOND;
        if of.is_some() && !near.iter().any(is_alive) {
            return Err(!near.is_empty());
        }
        let dropped: Vec<_> = dropped.into_iter().map(|(id, _)| *id).collect();
        self.data.dropped += dropped.len() as u64;
        self.tally.cursors_dropped += dropped.len() as u64;
        for id in dropped {
            self.remove(id);
        }
        Ok(())
    }

    /// The refusal by the first backlog that has no room for a transaction, and cannot drop the cursors in its way.
    pub(super) fn first_full(&mut self, body: &Body) -> Option<Expected> {
        if !self.data.registered.is_empty() {
            self.data.tick(self.time);
        }
        let now = self.time - self.data.paused;
        let bytes = body.backlog_bytes();
        let participants = (0..).zip(&body.participants).map(|(at, id)| (Some(*id), Cause::Backlogged(at)));
        for (of, cause) in participants.chain([(None, Cause::OrderBacklogged)]) {
            let Some(held) = self.data.registered.get_mut(&of).filter(|it| it.used + bytes > it.quota) else {
                continue;
            };
            let is_early = self.data.is_extended && now - *held.full_since.get_or_insert(now) < 2 * SECOND;
            let waits = is_early && self.data.is_archiving && !held.is_capped;
            let quota = held.quota;
            match if waits { Err(true) } else { self.drop_cursors(of, |it| it.used + bytes > quota) } {
                Ok(()) => {}
                Err(true) if is_early => return Some(Expected::Refused(Refusal::Overloaded)),
                Err(_) => return Some(Expected::Backlogged(cause)),
            }
        }
        None
    }
}
