//! Data and registered participants in the reference ledger (R-DATA, R-BACKLOG, R-CURSOR, R-DROP, R-ARCHIVED,
//! R-PIECES, R-FIT).
//!
//! A backlog here is only its cursors' positions in its participant's sequence: the model never drops a transaction.
use std::collections::BTreeMap;

use ordain_types::{Cause, NodeId, ParticipantSeq, Refusal, SERVERS_MAX, Span, TxId};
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

/// The least `retain_data` once long data is in force.
const RETAINED_WITH_LONG_DATA: u64 = 2 << 20;

const SECOND: u64 = 1_000_000_000;
/// In place of a cell, it marks a change about a number before the backlog.
const BEFORE: u64 = 1 << 63;

/// The kinds of commands, as the upper half of their session's nonce has them.
mod kind {
    pub(super) const OFFER: u64 = 1;
    pub(super) const ADD: u64 = 2;
    pub(super) const REMOVE: u64 = 3;
    pub(super) const ACK: u64 = 4;
    pub(super) const CURSOR: u64 = 5;
    pub(super) const REQUIRE: u64 = 6;
    pub(super) const HEALTH: u64 = 7;
    pub(super) const ARCHIVED: u64 = 8;
    pub(super) const PIECE: u64 = 11;
}

/// The part of a sequence that follows one of its numbers.
#[derive(Clone, Copy)]
struct Suffix {
    after: u64,
    /// What it takes of a quota.
    bytes: u64,
    is_retained: bool,
}

/// Where a client wants a new cursor, and what its server has found there.
#[derive(Clone, Copy)]
struct WantedStart {
    after: u64,
    /// When the backlog was added in which the server found that number.
    added_at: u64,
    /// [`BEFORE`] plus how far the archives reach, if no backlog had the number.
    cell: u64,
}

/// The numbers after which a cursor and its backlog begin.
#[derive(Clone, Copy)]
struct Start {
    cursor: u64,
    backlog: u64,
}

/// Whether a full backlog gets room.
#[derive(Clone, Copy)]
enum Room {
    Made,
    /// The archives, or a sign of life from another cursor, may yet make some.
    Pending,
    Denied,
}

/// A registered participant, or the whole order. Sizes are in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Registered {
    pub(crate) added_at: u64,
    changed_at: u64,
    pub(crate) quota: u64,
    pub(crate) last: u64,
    /// Memory has all after this number.
    pub(crate) start: u64,
    /// What that takes of the quota.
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

pub(crate) fn shown(state: &BacklogState) -> Shown {
    (
        state.cursor,
        [state.acked.get(), state.last.get(), state.bytes, state.quota, state.drop_after.map_or(0, Span::get)],
    )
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
    pub(crate) has_long_data: bool,
    pub(super) keeps_senders_apart: bool,
    shares_buffers: bool,
    /// The timestamp of the last entry that has shown service, and the outages so far.
    served_at: u64,
    paused: u64,
}

impl Data {
    fn cursors_of(&self, participant: Option<u32>) -> impl Iterator<Item = (&CursorId, &Cursor)> {
        self.cursors.iter().filter(move |(id, _)| owner(id) == participant)
    }

    pub(crate) fn slowest(&self, participant: Option<u32>) -> Option<Cursor> {
        self.cursors_of(participant).map(|(_, it)| *it).min_by_key(|it| it.acked)
    }

    pub(crate) fn shown(&self) -> impl Iterator<Item = Shown> {
        self.cursors.iter().map(|(id, cursor)| {
            let Registered { last, quota, .. } = self.registered[&owner(id)];
            (*id, [cursor.acked, last, cursor.used, quota, cursor.drop_after])
        })
    }

    /// The numbers of a sequence that cursors need, and only the archives must have.
    pub(crate) fn left_to_archives(&self, participant: Option<u32>) -> std::ops::RangeInclusive<u64> {
        let held = self.registered.get(&participant).copied().unwrap_or_default();
        self.slowest(participant).map_or(0, |it| it.acked).max(held.promised_after) + 1..=held.start
    }

    /// Adds the next transaction of a sequence.
    pub(super) fn append(&mut self, participant: Option<u32>, bytes: u64, ts: u64) {
        let Some(held) = self.registered.get_mut(&participant) else { return };
        for (_, cursor) in self.cursors.iter_mut().filter(|(id, _)| owner(id) == participant) {
            // A cursor that has read everything begins to stand still only now.
            if cursor.acked == held.last {
                cursor.still_since = ts - self.paused;
            }
            cursor.used += bytes;
        }
        held.last += 1;
        held.used += bytes;
    }

    /// An entry shows that the cluster serves.
    pub(super) fn tick(&mut self, ts: u64) {
        if self.is_extended {
            let gap = ts - self.served_at;
            self.served_at = ts;
            // A longer silence may be an outage, which does not count against a cursor.
            if gap > SECOND {
                self.paused += gap;
            }
        }
    }

    /// Frees a backlog up to number `start`, which leaves `used` bytes in it.
    fn free(&mut self, participant: Option<u32>, start: u64, used: u64) {
        let Some(held) = self.registered.get_mut(&participant).filter(|held| held.start < start) else { return };
        held.start = start;
        held.used = used;
        held.full_since = None;
        for (_, cursor) in self.cursors.iter_mut().filter(|(id, _)| owner(id) == participant) {
            cursor.used = cursor.used.min(used);
        }
    }

    fn follow_cursors(&mut self, participant: Option<u32>) {
        if let Some(slowest) = self.slowest(participant) {
            self.free(participant, slowest.acked, slowest.used);
        }
    }

    /// The quota of a backlog for which none is asked: a sixteenth of the limit. With archives a backlog is only a
    /// buffer, so it gets a smaller share of what is free.
    fn usual_quota(&self, is_archiving: bool) -> u64 {
        let [_, limit] = self.limits.unwrap_or(LEAST);
        let free = limit.saturating_sub(self.registered.values().map(|it| it.quota).sum());
        let share = if is_archiving { free / (16 + self.registered.len() as u64) } else { limit / 16 };
        (share / CELL * CELL).max(QUOTA_MIN)
    }

    /// R-BUFFER: what each of the other backlogs can give to a registration.
    fn donors_for(&self, taker: Option<u32>) -> Vec<(u64, Option<u32>)> {
        let [_, limit] = self.limits.unwrap_or(LEAST);
        let mut donors = Vec::new();
        for (id, donor) in &self.registered {
            if self.shares_buffers && self.is_archiving && !donor.is_capped && *id != taker {
                let least = if id.is_none() { QUOTA_MIN.max(limit / 32 / CELL * CELL) } else { QUOTA_MIN };
                donors.push((donor.quota.saturating_sub(least.max(donor.used)), *id));
            }
        }
        donors
    }

    /// The quota of a new backlog for which none is asked. That of the whole order gets 1/32 of the limit if it can.
    fn first_quota(&self, participant: Option<u32>) -> u64 {
        let usual = self.usual_quota(self.is_archiving);
        if participant.is_some() || !self.shares_buffers || !self.is_archiving {
            return usual;
        }
        let [_, limit] = self.limits.unwrap_or(LEAST);
        let spare: u64 = self.donors_for(None).iter().map(|(spare, _)| spare).sum();
        let available = (limit + spare).saturating_sub(self.registered.values().map(|it| it.quota).sum());
        usual.max(available.min(limit / 32 / CELL * CELL))
    }

    /// Takes bytes from the donors that can give the most, for the entry at `position`.
    fn take_from(&mut self, mut donors: Vec<(u64, Option<u32>)>, mut missing: u64, position: u64) {
        donors.sort_unstable();
        while missing > 0 {
            let (spare, id) = donors.pop().expect("they have enough together");
            let given = spare.min(missing);
            self.resize(id, self.registered[&id].quota - given, position);
            missing -= given;
        }
    }

    fn resize(&mut self, participant: Option<u32>, quota: u64, position: u64) {
        let resized = self.registered.get_mut(&participant).expect("it is registered");
        resized.quota = quota;
        resized.changed_at = position;
        resized.full_since = None;
    }
}

impl Body {
    /// What it takes of `retain_data`: a head of 18 bytes and its data, in whole cells.
    pub(super) fn retained_bytes(&self) -> u64 {
        if self.data.is_empty() { 0 } else { (18 + self.data.len() as u64).next_multiple_of(CELL) }
    }

    /// What it takes of a quota.
    pub(super) fn backlog_bytes(&self) -> u64 {
        // A transaction has a head of 35 bytes, 12 for each participant, and 8 for the sender of any data. A cell holds
        // 60 of those bytes beside its tag.
        let data = if self.data.is_empty() { 0 } else { 8 + self.data.len() };
        ((35 + 12 * self.participants.len() + data) as u64).div_ceil(60) * CELL
    }
}

/// Whether the entry with this key is a command about data.
pub(crate) const fn is_command(key: &Key) -> bool {
    key.request == 0 && key.session.created.get() == u64::MAX && !is_requirement(key)
}

/// Whether it carries a leading piece of long data.
pub(crate) const fn is_piece(key: &Key) -> bool {
    is_command(key) && kind_of(key) == kind::PIECE
}

/// Whether it puts long data in force.
pub(crate) fn requires_long_data(key: &Key) -> bool {
    is_requirement(key) && subject(key) & 1 << 27 != 0
}

/// Whether it puts a feature in force.
pub(super) const fn is_requirement(key: &Key) -> bool {
    key.request == 0 && key.session.created.get() == u64::MAX && kind_of(key) == kind::REQUIRE
}

const fn kind_of(key: &Key) -> u64 {
    key.session.nonce >> 32
}

/// The participant or the server that a command is about.
fn subject(key: &Key) -> u32 {
    u32::try_from(key.session.nonce % (1 << 32)).unwrap_or_default()
}

fn words(tx: TxId) -> [u64; 2] {
    [0, 1].map(|at| u64::from_le_bytes(tx.bytes().as_chunks().0[at]))
}

/// The five words in the data of a command.
fn long_words(body: &Body) -> [u64; 5] {
    std::array::from_fn(|at| u64::from_le_bytes(body.data.as_chunks().0[at]))
}

/// The cursor and the change that a command is for; `None` if no client has asked for it.
pub(crate) fn change_of(key: &Key, body: &Body) -> Option<(CursorId, Change)> {
    // A command has no sender and no transaction, so those fields carry its arguments.
    let [argument, _] = words(body.tx);
    let seen = key.principal;
    let change = match kind_of(key) {
        kind::ADD => Change::Add { quota: argument, seen },
        kind::REMOVE => Change::Remove { seen },
        kind::ACK => Change::Ack { seq: ParticipantSeq::new(argument) },
        kind::CURSOR => {
            let Ok(Backlog { cursor: Some(id), action: Action::Change(change), .. }) = Backlog::read(&body.data) else {
                return None;
            };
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
        let mut limits = [0, 1].map(|at| self.data.offers.iter().flatten().map(|it| it[at]).min().unwrap_or(LEAST[at]));
        if self.data.has_long_data {
            limits[0] = limits[0].max(RETAINED_WITH_LONG_DATA);
        }
        self.tally.data_limits += u64::from(self.data.limits != Some(limits));
        self.data.limits = Some(limits);
        self.drop_records();
    }

    /// The body of a continuation of this server, with the data of the pieces before it.
    pub(crate) fn join(&mut self, server: usize, last: &Body) -> Body {
        let data = [&std::mem::take(&mut self.pieces[server])[..], &last.data].concat();
        Body { data: data.into(), ..last.clone() }
    }

    pub(super) fn command(&mut self, key: &Key, body: &Body) {
        if is_piece(key) {
            // In place of a principal, a piece has its offset.
            let pieces = &mut self.pieces[subject(key) as usize];
            if key.principal == 0 {
                pieces.clear();
            }
            pieces.extend_from_slice(&body.data);
            return;
        }
        let tx = body.tx;
        if kind_of(key) == kind::OFFER {
            // In place of a principal, an offer has a bit for each server whose own offer no longer counts.
            for (server, offer) in self.data.offers.iter_mut().enumerate() {
                if (key.principal >> server) & 1 == 1 {
                    *offer = None;
                }
            }
            self.data.offers[subject(key) as usize] = Some(words(tx));
        }
        self.apply_offers();
        self.data.tick(self.time);
        let Some((id, change)) = change_of(key, body) else { return self.command_of_archives(key, body) };
        if id.is_named() {
            self.data.named_at.get_or_insert(self.delivered);
        }
        let [argument, cell] = words(tx);
        // A change names the registration that its server has found, in a field that depends on the kind of cursor.
        let added_at = if id.is_named() { argument } else { key.principal };
        match change {
            Change::Add { quota, seen } => self.add(id, quota, seen, None, None),
            Change::AddCursor { quota, seen, after, drop_after } => {
                let wanted = after.map(|seq| WantedStart { after: seq.get(), added_at, cell });
                self.add(id, quota, seen, wanted, drop_after.map(Span::get));
            }
            Change::Remove { seen } => {
                let Some(cursor) = self.data.cursors.get(&id) else { return };
                let changed_at =
                    if self.data.is_extended { cursor.added_at } else { self.data.registered[&owner(&id)].changed_at };
                // A late duplicate must not remove what was added since (S103).
                if seen >= changed_at {
                    self.remove(id);
                    self.tally.registrations += 1;
                }
            }
            // A cell in this range says that the server has found `seq` in the backlog.
            Change::Ack { seq } => self.ack(id, added_at, seq.get(), (1..BEFORE).contains(&cell)),
            other => panic!("the model lacks {other:?}"),
        }
    }

    /// Puts long data or the archive's format in force, if the command requires it. The model depends on no other
    /// feature.
    pub(super) fn require(&mut self, key: &Key) {
        if requires_long_data(key) {
            self.data.has_long_data = true;
            if self.data.limits.is_some() {
                self.apply_offers();
            }
        }
        let requires = |feature| ordain_wire::command::required_by(key.session).is_some_and(|it| it.has(feature));
        let data = &mut self.data;
        data.keeps_senders_apart |= requires(Features::LATEST);
        data.shares_buffers |= requires(Features::LATEST);
        let extends = requires(Features::ARCHIVE_FORMAT);
        if !extends || data.is_extended {
            return;
        }
        data.is_extended = true;
        if data.limits.is_none() {
            return;
        }
        let is_archiving = false;
        let usual = data.usual_quota(is_archiving);
        data.served_at = self.time;
        for registered in data.registered.values_mut() {
            registered.changed_at = self.delivered;
            // The older format does not say whether a quota was asked for. Any but the usual one is taken to be.
            registered.is_capped = registered.quota != usual;
        }
    }

    /// Applies HEALTH, ARCHIVED or PLACE. They count only once the archive's format is in force.
    fn command_of_archives(&mut self, key: &Key, body: &Body) {
        if !self.data.is_extended {
            return;
        }
        match kind_of(key) {
            // In place of a principal, the command has the index of the archives' health.
            kind::HEALTH => self.set_health(Health::ALL[usize::try_from(key.principal).unwrap_or_default()]),
            kind::ARCHIVED => self.leave_to_archives(key, body),
            _ => {}
        }
    }

    /// Notes whether archives relieve the backlogs. If they are full, drops the cursors that need them, where R-DROP
    /// allows.
    fn set_health(&mut self, health: Health) {
        self.data.is_archiving = health != Health::Off;
        if health != Health::Full {
            return;
        }
        for (participant, held) in self.data.registered.clone() {
            let needs_archives = |cursor: &Cursor| cursor.acked < held.start;
            if self.data.slowest(participant).as_ref().is_some_and(needs_archives) {
                // No transaction waits for the room, so nothing follows if the cursors stay.
                self.drop_cursors(participant, needs_archives);
            }
        }
    }

    /// Frees what a majority has archived of a backlog, unless that has changed since the command was made.
    fn leave_to_archives(&mut self, key: &Key, body: &Body) {
        // In place of a principal, the command says whether it is about the whole order.
        let participant = (key.principal == 0).then(|| subject(key));
        let [changed_at, start, through, ..] = long_words(body);
        let Some(held) = self.data.registered.get(&participant) else { return };
        let is_current = held.changed_at == changed_at && held.start == start;
        if !is_current || held.is_capped || !self.data.is_archiving {
            return;
        }
        if let Some(rest) = self.suffix_after(participant, through) {
            self.data.free(participant, through, rest.bytes);
            self.tally.left_to_archives += through - start;
        }
    }

    /// The last number of a sequence, counted from when it last began.
    fn last_seq(&self, participant: Option<u32>) -> u64 {
        participant.map_or(self.last(), |id| self.known.get(&id).copied().unwrap_or(0))
    }

    /// All suffixes of a sequence, beginning with the empty one.
    fn suffixes(&self, participant: Option<u32>) -> impl Iterator<Item = Suffix> {
        let last = self.last_seq(participant);
        let records = (0..=self.last()).rev().map_while(|order| Some((order, &self.record(order)?.body)));
        let own = records.filter(move |(_, body)| participant.is_none_or(|id| body.participants.contains(&id)));
        // Going backwards, each record of the sequence makes a suffix that is one longer, and adds its bytes.
        let longer = (0..last).rev().zip(own).scan(0, |bytes, (after, (order, body))| {
            *bytes += body.backlog_bytes();
            Some(Suffix { after, bytes: *bytes, is_retained: order >= self.retained_from() })
        });
        std::iter::once(Suffix { after: last, bytes: 0, is_retained: true }).chain(longer)
    }

    fn suffix_after(&self, participant: Option<u32>, seq: u64) -> Option<Suffix> {
        self.suffixes(participant).find(|suffix| suffix.after == seq)
    }

    /// Where a new cursor starts; `None` if what it wants cannot be kept for it.
    fn start(&self, participant: Option<u32>, quota: u64, wanted: Option<WantedStart>) -> Option<Start> {
        let slowest = self.data.slowest(participant);
        let held = self.data.registered.get(&participant);
        // Memory has all after this number. A new backlog is empty at first.
        let backlog_start = held.map_or(self.last_seq(participant), |held| held.start);
        let Some(WantedStart { after, added_at, cell }) = wanted else {
            if let Some(slowest) = slowest {
                // Without a wish, it joins the slowest cursor.
                return Some(Start { cursor: slowest.acked, backlog: backlog_start });
            }
            // The first cursor gets what is retained, up to half of its quota.
            let half = self.suffixes(participant).take_while(|it| it.is_retained && it.bytes <= quota / 2).last()?;
            return Some(Start { cursor: half.after, backlog: half.after });
        };
        let with_same_backlog = Start { cursor: after, backlog: backlog_start };
        if after >= backlog_start {
            // What its server has found counts only if this is still the same backlog.
            let is_in_same_backlog = held.is_some_and(|held| held.added_at == added_at && after <= held.last);
            return (after == backlog_start || is_in_same_backlog).then_some(with_same_backlog);
        }
        // It wants to start before the backlog. The command may say up to which order number the archives reach.
        let archived_through = if self.data.is_extended { cell.checked_sub(BEFORE) } else { None };
        if let Some(slowest) = slowest
            && slowest.acked < backlog_start
        {
            // The archives already keep all between that cursor and the backlog.
            return (slowest.acked <= after || archived_through.is_some()).then_some(with_same_backlog);
        }
        // The backlog must grow backwards by retained records, until it meets the archives or the cursor.
        // The archives help only if no gap lies between them and the retained records.
        let archived_through = archived_through.filter(|through| self.retained_from() <= through + 1);
        let is_archived = |seq| archived_through.is_some_and(|through| self.order_of(participant, seq) <= through);
        let backlog = (after + 1..=backlog_start).rev().find(|seq| is_archived(*seq)).unwrap_or(after);
        let suffix = self.suffix_after(participant, backlog)?;
        let fits = backlog == backlog_start || (suffix.is_retained && suffix.bytes <= quota);
        fits.then_some(Start { cursor: after, backlog })
    }

    /// The order number of a sequence number, counted from when the sequence last began.
    pub(crate) fn order_of(&self, participant: Option<u32>, seq: u64) -> u64 {
        let Some(id) = participant else { return seq };
        let back = usize::try_from(self.known[&id] - seq).unwrap_or(usize::MAX);
        self.sequence(id, u64::MAX).iter().rev().nth(back).copied().unwrap_or(0)
    }

    /// Adds a cursor, or changes its rule or its backlog's quota.
    /// It does nothing if the backlog has changed after position `seen`, or if quota or start cannot be granted.
    fn add(&mut self, id: CursorId, quota: u64, seen: u64, wanted: Option<WantedStart>, drop_after: Option<u64>) {
        let participant = owner(&id);
        let old_cursor = self.data.cursors.get(&id).copied();
        let position = self.delivered;
        let held = self.data.registered.get(&participant).copied();
        let [_, limit] = self.data.limits.unwrap_or(LEAST);
        let default_quota = held.map_or(self.data.first_quota(participant), |held| held.quota);
        // A new backlog counts as changed at the last removal, so that a late duplicate does not undo that.
        let before = held.unwrap_or(Registered {
            added_at: position,
            changed_at: self.data.removed_at,
            ..Registered::default()
        });
        // 0 asks for no particular quota. One that is asked for is a cap: the archives do not relieve that backlog.
        let (quota, is_capped) = match quota {
            0 => (default_quota, before.is_capped),
            NO_QUOTA if self.data.is_archiving => (default_quota, false),
            _ => (quota.min(1 << 60).next_multiple_of(CELL), self.data.is_extended),
        };
        let other_quotas = self.data.registered.values().map(|other| other.quota).sum::<u64>() - before.quota;
        // A quota must cover what is used. Only one that grows is checked against the limit for all backlogs.
        let missing = if quota > before.quota { (other_quotas + quota).saturating_sub(limit) } else { 0 };
        let donors = self.data.donors_for(participant);
        let fits = quota >= before.used.max(QUOTA_MIN) && missing <= donors.iter().map(|(spare, _)| spare).sum();
        let drop_after = drop_after.unwrap_or(old_cursor.map_or(0, |old_cursor| old_cursor.drop_after));
        let has_same_quota = quota == before.quota && is_capped == before.is_capped;
        let changes_nothing =
            has_same_quota && old_cursor.is_some_and(|old_cursor| old_cursor.drop_after == drop_after);
        let is_overtaken = seen < before.changed_at;
        if changes_nothing || is_overtaken || !fits {
            return;
        }
        let start = match old_cursor {
            Some(old_cursor) => Some(Start { cursor: old_cursor.acked, backlog: before.start }),
            None => self.start(participant, quota, wanted),
        };
        let Some(Start { cursor: acked, backlog: start }) = start else { return };

        let bytes_after = |after| self.suffix_after(participant, after).map_or(0, |suffix| suffix.bytes);
        let now = self.time - self.data.paused;
        let cursor = match old_cursor {
            Some(old_cursor) => Cursor { drop_after, still_since: now, ..old_cursor },
            None => Cursor {
                added_at: position,
                used: bytes_after(acked.max(start)),
                acked,
                drop_after,
                still_since: now,
                moved_at: if self.data.is_extended { now } else { 0 },
            },
        };
        let slowest = self.data.slowest(participant);
        // All after this number is kept, in memory or for another cursor. Nothing before it is promised.
        let kept_after = slowest.map_or(start, |slowest| slowest.acked.min(start));
        // One more cursor that needs nothing new leaves the backlog as it is, so it overtakes no other change.
        let only_joins =
            has_same_quota && old_cursor.is_none() && slowest.is_some_and(|slowest| slowest.acked <= acked);
        let registered = Registered {
            changed_at: if self.data.is_extended && only_joins { before.changed_at } else { position },
            last: self.last_seq(participant),
            used: bytes_after(start),
            promised_after: before.promised_after.max(if acked < kept_after { kept_after } else { 0 }),
            full_since: if quota == before.quota { before.full_since } else { None },
            quota,
            start,
            is_capped,
            ..before
        };
        self.data.take_from(donors, missing, position);
        self.data.cursors.insert(id, cursor);
        self.data.registered.insert(participant, registered);
        self.tally.registrations += 1;
        self.tally.cursors += u64::from(id.is_named() && old_cursor.is_none());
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

    /// Moves a cursor forward to `seq`. `is_in_backlog` says whether the server that was asked found that number there.
    fn ack(&mut self, id: CursorId, added_at: u64, seq: u64, is_in_backlog: bool) {
        // A late acknowledgement must neither move a cursor back, nor move one that was added anew since.
        let Some(&held) = self.data.cursors.get(&id).filter(|it| it.added_at == added_at && it.acked < seq) else {
            return;
        };
        let participant = owner(&id);
        let now = self.time - self.data.paused;
        let start = self.data.registered[&participant].start;
        // The backlog in memory begins after `start`, so only a later number must have been found in it.
        if seq > start && !is_in_backlog {
            return;
        }
        let Some(Suffix { bytes: used, .. }) = self.suffix_after(participant, seq.max(start)) else { return };
        let moved_at = if self.data.is_extended { now } else { 0 };
        self.data.cursors.insert(id, Cursor { acked: seq, used, still_since: now, moved_at, ..held });
        self.data.follow_cursors(participant);
        self.tally.acks += 1;
        self.tally.cursor_acks += u64::from(id.is_named());
    }

    /// Drops the cursors that are in the way, if all of them may go (R-DROP).
    fn drop_cursors(&mut self, participant: Option<u32>, is_in_the_way: impl Fn(&Cursor) -> bool) -> Room {
        let data = &self.data;
        let now = self.time - self.data.paused;
        let Registered { quota, last, .. } = data.registered[&participant];
        let (dropped, others): (Vec<_>, Vec<_>) =
            data.cursors_of(participant).partition(|(_, cursor)| is_in_the_way(cursor));
        let is_overdue =
            |cursor: &Cursor| cursor.drop_after > 0 && now.saturating_sub(cursor.still_since) >= cursor.drop_after;
        if !dropped.iter().all(|(_, cursor)| is_overdue(cursor)) {
            return Room::Denied;
        }
        // A participant must keep a replica that is alive, and near the end of the sequence.
        let near: Vec<_> =
            others.into_iter().map(|(_, cursor)| cursor).filter(|cursor| 2 * cursor.used <= quota).collect();
        let is_alive = |cursor: &&Cursor| {
            !data.is_extended || cursor.acked == last || now.saturating_sub(cursor.moved_at) < SECOND
        };
        if participant.is_some() && !near.iter().any(is_alive) {
            return if near.is_empty() { Room::Denied } else { Room::Pending };
        }
        let dropped: Vec<_> = dropped.into_iter().map(|(id, _)| *id).collect();
        self.data.dropped += dropped.len() as u64;
        self.tally.cursors_dropped += dropped.len() as u64;
        for id in dropped {
            self.remove(id);
        }
        Room::Made
    }

    /// R-FIT: a backlog must hold a transaction twice. One without a cap grows into what is free, and then into what
    /// the others without a cap do not use. `if_full` is the cause of a refusal that may pass.
    fn fit(&mut self, participant: Option<u32>, body: &Body, if_full: Cause) -> Result<(), Cause> {
        let data = &mut self.data;
        let twice = 2 * body.backlog_bytes();
        let Some(held) = data.registered.get(&participant).copied().filter(|it| it.quota < twice) else {
            return Ok(());
        };
        let too_small = match if_full {
            Cause::Backlogged(index) => Cause::QuotaTooSmall(index),
            _ => Cause::OrderQuotaTooSmall,
        };
        if !data.is_archiving || held.is_capped {
            return Err(too_small);
        }
        let wanted = twice.next_power_of_two().min(136 << 10);
        let [_, limit] = data.limits.unwrap_or(LEAST);
        let free = limit.saturating_sub(data.registered.values().map(|it| it.quota).sum());
        let missing = (wanted - held.quota).saturating_sub(free);

        let mut surplus = 0;
        let mut donors = Vec::new();
        for (id, donor) in data.registered.iter().filter(|(_, it)| !it.is_capped) {
            let gets_it = id.is_none_or(|id| body.participants.contains(&id));
            let least = if gets_it { wanted } else { QUOTA_MIN };
            surplus += donor.quota.saturating_sub(least);
            donors.push((donor.quota.saturating_sub(least.max(donor.used)), *id));
        }
        if surplus < missing {
            return Err(too_small);
        }
        if donors.iter().map(|(spare, _)| spare).sum::<u64>() < missing {
            return Err(if_full);
        }

        data.take_from(donors, missing, self.delivered);
        data.resize(participant, wanted, self.delivered);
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
        let backlogs: Vec<_> = participants.chain([(None, Cause::OrderBacklogged)]).collect();
        for (participant, if_full) in &backlogs {
            if let Err(cause) = self.fit(*participant, body, *if_full) {
                return Some(Expected::Backlogged(cause));
            }
        }
        for (participant, cause) in backlogs {
            let Some(held) = self.data.registered.get_mut(&participant).filter(|it| it.used + bytes > it.quota) else {
                continue;
            };
            // Once the archive's format is in force (`is_extended`), a full backlog that may yet get room refuses only
            // as overloaded for its first two seconds, so senders retry.
            let mut is_early = false;
            if self.data.is_extended {
                let full_since = *held.full_since.get_or_insert(now);
                is_early = now - full_since < 2 * SECOND;
            }
            let awaits_archives = is_early && self.data.is_archiving && !held.is_capped;
            let quota = held.quota;
            let room = if awaits_archives {
                Room::Pending
            } else {
                self.drop_cursors(participant, |it| it.used + bytes > quota)
            };
            match room {
                Room::Made => {}
                Room::Pending if is_early => return Some(Expected::Refused(Refusal::Overloaded)),
                Room::Pending | Room::Denied => return Some(Expected::Backlogged(cause)),
            }
        }
        None
    }
}
