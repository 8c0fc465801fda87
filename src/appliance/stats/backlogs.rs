//! How far registered participants lag, in the same terms for the log, `ordain status` and Prometheus.
//!
//! **Limits**: a server reports the [`FULLEST`] cursors, so the size of its metrics does not depend on how many
//! participants are registered. They include all that a verdict or an alert needs: the whole order if it is near its
//! quota, the oldest cursor, a stopped replica and a full backlog if there are any, and up to four standbys. A standby
//! is reported even while it keeps up, because an alert fires if it is missing.
//! `ordain participant list` shows all.
use std::cmp::Reverse;
use std::time::Duration;

use ordain_types::{NodeId, Timestamp};
use ordain_wire::command::{BacklogState, ROOM_LEAST};
use ordain_wire::data::cursor::CursorId;
use ordain_wire::data::votes;
use serde::{Serialize, Serializer};

use super::cells::{Gauge, real};
use super::metrics::{FULLEST, NAME_WORDS, Order};
use super::warnings::is_near;

pub mod standstills;

/// What is kept for a cursor.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct Lag {
    /// The participant's id; null for the whole order.
    pub participant: Option<u32>,
    /// The cursor, by its name; empty if it has none.
    #[serde(serialize_with = "name")]
    pub cursor: CursorId,
    /// The last sequence number that it has acknowledged.
    pub acked: u64,
    /// Its transactions after that one.
    pub transactions: u64,
    /// The bytes that they take.
    pub bytes: u64,
    /// The most that they may take.
    pub quota_bytes: u64,
    /// The share of the quota that is in use: 0.5 is half.
    pub share: f64,
    /// Whether the next transaction that names it may be refused.
    pub full: bool,
    /// The age of the oldest of them; null if there is none.
    pub age_s: Option<f64>,
    /// Whether archives keep what the backlog cannot. `bytes` and the quota then tell only of memory.
    pub archived: bool,
    /// For a cursor `stopped.NAME`, the peer whose decline has overruled that replica, if that is the reason.
    #[serde(serialize_with = "optional_name", skip_serializing_if = "Option::is_none")]
    pub overruled_by: Option<CursorId>,
}

fn optional_name<S: Serializer>(cursor: &Option<CursorId>, to: S) -> Result<S::Ok, S::Error> {
    cursor.as_ref().map(CursorId::name).serialize(to)
}

fn name<S: Serializer>(cursor: &CursorId, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_str(cursor.name())
}

/// Stands for the whole order in the gauge of participants.
const WHOLE_ORDER: u64 = 1 << 32;

/// A backlog as gauges, in the order of [`GAUGES`].
type Words = [u64; 6];

const GAUGES: [&str; 6] = [
    "backlog_participant",
    "backlog_acked",
    "backlog_transactions",
    "backlog_bytes",
    "backlog_quota_bytes",
    "backlog_age_ms",
];

fn words(state: &BacklogState, now: Timestamp) -> Words {
    let age_ms = state.oldest.map_or(0, |oldest| now.since(oldest).get() / 1_000_000);
    let acked = state.acked.get();
    let last = state.last.get();
    [
        state.cursor.participant().map_or(WHOLE_ORDER, |id| id.get().into()),
        acked,
        last.saturating_sub(acked),
        state.bytes,
        state.quota,
        age_ms,
    ]
}

/// The share of its quota that a backlog uses, as a whole number that can be sorted: 2^20 is all of it.
fn share(state: &BacklogState) -> u64 {
    (state.bytes << 20) / state.quota.max(1)
}

/// Whether a cursor is a standby's. Only its name tells it from that of another reader of the whole order.
/// The alerts in `docs/monitoring/alerts.yml` match the same names.
#[must_use]
pub fn is_standby(cursor: CursorId) -> bool {
    cursor.participant().is_none() && ["site", "standby"].iter().any(|prefix| cursor.name().starts_with(prefix))
}

/// How many standbys are sure of a row. Further ones compete with the other cursors.
const STANDBY_ROWS: usize = FULLEST / 2;
const _: () = assert!(STANDBY_ROWS + 4 <= FULLEST, "`Ranking::rows_with` needs rows for four more cursors");

/// The cursors that matter most.
#[derive(Default)]
struct Ranking {
    /// The highest rank comes first.
    ranked: [Option<(Rank, BacklogState)>; FULLEST],
    /// Those that are furthest behind, by the time of their oldest unacknowledged transaction.
    standbys: [Option<(Option<Reverse<Timestamp>>, BacklogState)>; STANDBY_ROWS],
}

/// Inserts a cursor by its key, the highest first. If all rows are taken, the lowest drops out.
fn insert<K: Ord + Copy>(rows: &mut [Option<(K, BacklogState)>], key: K, state: BacklogState) {
    if let Some(at) = rows.iter().position(|other| other.is_none_or(|(other, _)| other < key)) {
        rows[at..].rotate_right(1);
        rows[at] = Some((key, state));
    }
}

/// How much a cursor matters. An earlier field outweighs all later ones.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    stops_all: bool,
    is_stopped: bool,
    is_full: bool,
    is_near: bool,
    is_of_order: bool,
    share: u64,
}

/// Where a cursor stands among those of its participant. Only the slowest decides whether their quota is reached.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CursorPace {
    Slowest,
    Ahead,
}

impl Ranking {
    /// Keeps a cursor if it is among those that matter most so far.
    fn offer(&mut self, state: BacklogState, pace: CursorPace) {
        let is_slowest = pace == CursorPace::Slowest;
        let is_near = is_slowest && is_near(state.bytes, state.quota);
        // Many stopped replicas must not hide a full backlog.
        let has_room_for_stopped =
            || self.ranked.iter().flatten().filter(|(rank, _)| rank.is_stopped).count() < FULLEST / 2;
        let rank = Rank {
            stops_all: is_near && state.cursor.participant().is_none(),
            is_stopped: votes::is_stopped(state.cursor) && has_room_for_stopped(),
            is_full: is_slowest && state.is_full(),
            is_near,
            is_of_order: state.cursor.participant().is_none(),
            share: share(&state),
        };
        insert(&mut self.ranked, rank, state);
        if is_standby(state.cursor) || state.cursor == CursorId::MOVING {
            insert(&mut self.standbys, state.oldest.map(Reverse), state);
        }
    }

    /// Offers either `slowest`, its participant's slowest cursor so far, or the `next` cursor. Returns the other, whose
    /// pace is open until all cursors of its participant have been seen.
    fn offer_one_of(&mut self, slowest: BacklogState, next: BacklogState) -> BacklogState {
        if slowest.cursor.participant() != next.cursor.participant() {
            self.offer(slowest, CursorPace::Slowest);
            next
        } else if slowest.acked > next.acked {
            self.offer(slowest, CursorPace::Ahead);
            next
        } else {
            self.offer(next, CursorPace::Ahead);
            slowest
        }
    }

    /// The rows to publish: the cursors that a verdict or an alert needs, and then the others by their rank.
    fn rows_with(&self, oldest: Option<BacklogState>) -> [Option<BacklogState>; FULLEST] {
        let ranked = || self.ranked.iter().flatten().copied();
        let first = |is_of_kind: fn(Rank) -> bool| ranked().find(|(rank, _)| is_of_kind(*rank)).map(|(_, state)| state);
        let one_of_each_kind = [
            oldest,
            first(|rank| rank.stops_all),
            first(|rank| rank.is_stopped),
            // This is a full backlog, if there is one.
            first(|rank| !rank.stops_all && !rank.is_stopped),
        ];
        let standbys = self.standbys.iter().flatten().map(|(_, state)| *state);
        let wanted = one_of_each_kind.into_iter().flatten().chain(standbys).chain(ranked().map(|(_, state)| state));

        let mut fullest = [None; FULLEST];
        for state in wanted {
            // The rows fill from the top, so a cursor that is wanted twice finds its own row before an empty one.
            if let Some(row) = fullest.iter_mut().find(|row| row.is_none_or(|other| other == state)) {
                *row = Some(state);
            }
        }
        // The fullest comes first, equal shares go by cursor, and empty rows come last.
        fullest.sort_unstable_by_key(|row| Reverse(row.map(|state| (share(&state), Reverse(state.cursor)))));
        fullest
    }
}

/// Publishes how many participants are registered, and the fullest of these cursors, which come by id.
/// `overruler_of` finds the peer that has overruled the replica which a cursor reports.
pub fn publish(
    states: impl Iterator<Item = BacklogState>,
    overruler_of: impl Fn(CursorId) -> Option<CursorId>,
    now: Timestamp,
    to: &Order,
) {
    let mut ranking = Ranking::default();
    // The current participant's slowest cursor so far. It is ranked once a slower one, or the next participant, comes.
    let mut slowest = None::<BacklogState>;
    let mut oldest = None::<BacklogState>;
    let mut cursors = 0;
    let mut participants = 0;
    let mut quotas = 0;
    let mut last_counted = None;
    for state in states {
        let participant = state.cursor.participant();
        slowest = Some(match slowest {
            Some(held) => ranking.offer_one_of(held, state),
            None => state,
        });
        // A participant's cursors share one quota, so it counts once. Vote sequences have room of their own.
        if last_counted != Some(participant) && !votes::is_vote_cursor(state.cursor) {
            last_counted = Some(participant);
            participants += u64::from(participant.is_some());
            quotas += state.quota;
        }
        cursors += 1;
        if lags_longer(&state, oldest.as_ref()) {
            oldest = Some(state);
        }
    }
    if let Some(state) = slowest {
        ranking.offer(state, CursorPace::Slowest);
    }
    let fullest = ranking.rows_with(oldest);
    to.cursors.set(cursors);
    to.registered_participants.set(participants);
    to.backlog_quotas_bytes.set(quotas);
    publish_fullest(&fullest, now, to);
    for (row, state) in fullest.iter().enumerate() {
        let peer = state.and_then(|state| overruler_of(state.cursor));
        publish_name(peer.unwrap_or_default(), &to.backlog_overruled_by[row * NAME_WORDS..]);
    }
}

/// Whether a cursor has an older unacknowledged transaction than the oldest cursor so far.
#[inline(always)]
fn lags_longer(state: &BacklogState, oldest_so_far: Option<&BacklogState>) -> bool {
    // A replica's own cursor shows its lag. The one for its votes stays a few behind, even while it is idle.
    if votes::service_of_companion(state.cursor).is_some() {
        return false;
    }
    let Some(ts) = state.oldest else { return false };
    oldest_so_far.is_none_or(|so_far| so_far.oldest > Some(ts))
}

fn publish_fullest(fullest: &[Option<BacklogState>; FULLEST], now: Timestamp, to: &Order) {
    let gauges = [
        &to.backlog_participant,
        &to.backlog_acked,
        &to.backlog_transactions,
        &to.backlog_bytes,
        &to.backlog_quota_bytes,
        &to.backlog_age_ms,
    ];
    for (row, state) in fullest.iter().enumerate() {
        let words = state.map(|state| words(&state, now)).unwrap_or_default();
        for (gauge, word) in gauges.iter().zip(words) {
            gauge[row].set(word);
        }
        to.backlog_archived[row].set(state.is_some_and(|state| state.is_archived).into());
        let cursor = state.map(|state| state.cursor).unwrap_or_default();
        publish_name(cursor, &to.backlog_cursor[row * NAME_WORDS..]);
    }
}

/// Publishes the first standby among some cursors that were dropped. Without a cursor it shows no lag.
pub fn publish_dropped_standby(mut dropped: impl Iterator<Item = CursorId>, to: &Order) {
    publish_name(dropped.find(|cursor| is_standby(*cursor)).unwrap_or_default(), &to.standby_dropped);
}

/// Reads that standby from a server's gauges, by name and element.
pub fn dropped_standby(gauge: impl Fn(&str, usize) -> Option<u64>) -> Option<CursorId> {
    read_name(None, |word| gauge("standby_dropped", word)).filter(CursorId::is_named)
}

fn read_name(participant: Option<NodeId>, word_at: impl Fn(usize) -> Option<u64>) -> Option<CursorId> {
    let name: [_; NAME_WORDS] = std::array::from_fn(|word| word_at(word).unwrap_or(0).to_le_bytes());
    CursorId::from_padded(participant, name.as_flattened())
}

fn publish_name(cursor: CursorId, gauges: &[Gauge]) {
    for (gauge, word) in gauges.iter().zip(cursor.padded().as_chunks().0) {
        gauge.set(u64::from_le_bytes(*word));
    }
}

impl Lag {
    /// How far a participant is behind at `now`.
    #[must_use]
    pub fn of(state: &BacklogState, now: Timestamp) -> Self {
        Self { archived: state.is_archived, ..Self::from_words(state.cursor, words(state, now)) }
    }

    /// Its participant as commands name it.
    #[must_use]
    pub fn sequence(&self) -> String {
        self.participant.map_or_else(|| "all".to_owned(), |id| id.to_string())
    }

    fn from_words(cursor: CursorId, [_, acked, transactions, bytes, quota_bytes, age_ms]: Words) -> Self {
        let share = real(bytes) / real(quota_bytes);
        let full = quota_bytes.saturating_sub(bytes) < ROOM_LEAST;
        let age_s = (transactions > 0).then(|| Duration::from_millis(age_ms).as_secs_f64());
        let participant = cursor.participant().map(NodeId::get);
        Self {
            participant,
            cursor,
            acked,
            transactions,
            bytes,
            quota_bytes,
            share,
            full,
            age_s,
            archived: false,
            overruled_by: None,
        }
    }

    /// The fullest backlogs, from a server's gauges by name and element; the fullest comes first.
    pub fn read(gauge: impl Fn(&str, usize) -> Option<u64>) -> Vec<Self> {
        let mut found: Vec<Self> = Vec::new();
        for row in 0..FULLEST {
            let words = GAUGES.map(|name| gauge(name, row));
            // `WHOLE_ORDER` does not fit 32 bits, and so becomes `None`.
            let participant = words[0].and_then(|id| u32::try_from(id).ok()).map(NodeId::new);
            let cursor_in = |gauges| read_name(participant, |word| gauge(gauges, row * NAME_WORDS + word));
            let Some(cursor) = cursor_in("backlog_cursor") else { continue };
            let overruled_by = cursor_in("backlog_overruled_by").filter(CursorId::is_named);
            let lag = Self::from_words(cursor, words.map(Option::unwrap_or_default));
            // The gauges are not read at one instant, so a participant that moves up may show twice.
            let is_new = found.iter().all(|other| other.cursor != cursor);
            // A digest that was cut off lacks some gauges, and an unused row has no quota.
            if !words.contains(&None) && lag.quota_bytes > 0 && is_new {
                found.push(Self { archived: gauge("backlog_archived", row) == Some(1), overruled_by, ..lag });
            }
        }
        found
    }

    /// The warning, if any of these backlogs is near its quota. It names the fullest, and the fix.
    #[must_use]
    pub fn warning(fullest: &[Self]) -> Option<String> {
        let mut near = fullest.iter().filter(|lag| is_near(lag.bytes, lag.quota_bytes));
        let lag @ Self { cursor, transactions, quota_bytes, share, full, .. } = *near.next()?;
        let more = if near.next().is_some() { " (other backlogs are near their quotas too)" } else { "" };
        if lag.archived {
            let state = if full {
                format!("{cursor} is backlogged")
            } else {
                format!("new transactions for {cursor} may soon be refused")
            };
            return Some(format!(
                "{state}, because most servers' archives cannot store any more transactions. The backlog of {cursor} \
                 holds {transactions} unacknowledged transactions{more}. Check whether the archives are full or have \
                 failed, or let {cursor} catch up"
            ));
        }

        let id = lag.sequence();
        let quota = size(quota_bytes);
        let name = if cursor.is_named() { format!(" --cursor {}", cursor.name()) } else { String::new() };
        let what = if full {
            format!(
                "{cursor} is backlogged: {transactions} unacknowledged transactions fill its quota of {quota}, so new \
                 ones may be refused"
            )
        } else {
            format!("{cursor} has used {:.0} % of its quota of {quota}", (share * 100.0).floor())
        };

        let or_remove = if cursor.is_named() { ". If its reader is gone for good, remove the cursor" } else { "" };
        Some(format!(
            "{what}{more}. Let it catch up, or raise the quota with `ordain participant add {id}{name} --quota \
             SIZE`{or_remove}"
        ))
    }
}

/// What to say of a server whose next entry or snapshot needs more memory than its host has.
#[must_use]
pub fn lacks_memory(server: &str, bytes: u64) -> String {
    format!(
        "{server} is not serving clients, because it needs {} more memory. This can happen when it copies another \
         server's state, or when the cluster's limits are higher than its own settings. Free up memory on its host, \
         and the server will resume automatically",
        size(bytes)
    )
}

/// A number of bytes, short.
#[must_use]
pub fn size(bytes: u64) -> String {
    match [("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)].into_iter().find(|(_, unit)| bytes >= *unit) {
        Some((name, unit)) if bytes.is_multiple_of(unit) => format!("{} {name}", bytes / unit),
        Some((name, unit)) => format!("{:.1} {name}", real(bytes) / real(unit)),
        None => format!("{bytes} bytes"),
    }
}

#[cfg(test)]
mod tests {
    use ordain_types::ParticipantSeq;

    use super::*;
    use crate::file::Builder;
    use crate::read::InMemory;

    const NOW: Timestamp = Timestamp::new(5_000_000_000);

    fn state(id: u32, kib: u64, quota_kib: u64) -> BacklogState {
        let acked = ParticipantSeq::new(3);
        let last = ParticipantSeq::new(3 + kib);
        let oldest = (kib > 0).then_some(Timestamp::new(3_500_000_000));
        BacklogState::from_parts(NodeId::new(id), acked, last, kib << 10, quota_kib << 10, oldest)
    }

    #[test]
    fn the_fullest_are_published_by_their_share_and_the_rest_is_counted() {
        let mut builder = Builder::default();
        let slot = builder.block::<Order>("");
        let directory = builder.in_owners();
        let mut stats = builder.in_memory().unwrap();
        let order = stats.owner(slot);
        let metrics = InMemory::new(stats.mirror(), directory, 0);
        let read = || Lag::read(|name, at| metrics.read().block("order")?.metric(name)?.value(at));
        // Participant 0 holds the least, in the smallest quota.
        let states = [state(0, 9, 16)].into_iter().chain((1..=20).map(|id| state(id, 10 + u64::from(id), 100)));
        publish(states, |_| None, NOW, &order);
        assert_eq!(
            read().iter().map(|lag| lag.participant.unwrap()).collect::<Vec<_>>(),
            [0, 20, 19, 18, 17, 16, 15, 14]
        );
        assert_eq!((read()[0].transactions, read()[0].age_s, read()[0].share), (9, Some(1.5), 0.5625));
        assert_eq!((order.registered_participants.get(), order.backlog_quotas_bytes.get()), (21, 2_016 << 10));
        publish([state(4, 0, 16)].into_iter(), |_| None, NOW, &order);
        assert_eq!(read().iter().map(|lag| (lag.participant, lag.age_s)).collect::<Vec<_>>(), [(Some(4), None)]);
    }

    fn of_order(name: &str, kib: u64) -> BacklogState {
        let mut state = state(0, kib, 100);
        state.cursor = CursorId::new(None, name).unwrap();
        state
    }

    #[test]
    fn standbys_are_published_beside_any_number_of_full_backlogs_and_an_older_reader() {
        let audit = of_order("audit", 2);
        let (dead, keeping_up) = (of_order("site-b", 1), of_order("standby", 0));
        let mut ranking = Ranking::default();
        ranking.offer(audit, CursorPace::Slowest);
        ranking.offer(dead, CursorPace::Ahead);
        ranking.offer(keeping_up, CursorPace::Ahead);
        for id in 0..20 {
            ranking.offer(state(id, 16, 16), CursorPace::Slowest);
        }
        let rows = ranking.rows_with(Some(audit));
        assert_eq!(rows[FULLEST - 3..], [audit, dead, keeping_up].map(Some));
    }

    #[test]
    fn many_standbys_hide_neither_the_slowest_of_them_nor_any_other_kind_of_trouble() {
        let mut ranking = Ranking::default();
        for id in 0..20 {
            let mut stopped = state(100 + id, 0, 16);
            stopped.cursor = CursorId::new(Some(stopped.id), "stopped.a").unwrap();
            ranking.offer(stopped, CursorPace::Ahead);
            ranking.offer(of_order(&format!("site-{id}"), 2), CursorPace::Ahead);
        }
        let mut slowest_standby = of_order("site-z", 1);
        slowest_standby.oldest = Some(Timestamp::new(1));
        ranking.offer(slowest_standby, CursorPace::Ahead);
        let (whole_order, full, oldest) = (of_order("audit", 90), state(1, 16, 16), state(2, 1, 100));
        for state in [whole_order, full, oldest] {
            ranking.offer(state, CursorPace::Slowest);
        }
        let rows = ranking.rows_with(Some(oldest));
        for needed in [slowest_standby, whole_order, full, oldest] {
            assert!(rows.contains(&Some(needed)), "{needed:?} is not in {rows:?}");
        }
        assert!(rows.iter().flatten().any(|state| votes::is_stopped(state.cursor)), "{rows:?}");
    }

    #[test]
    fn stopped_replicas_and_full_backlogs_do_not_hide_each_other() {
        let mut ranking = Ranking::default();
        for id in 0..20 {
            let mut stopped = state(100 + id, 0, 16);
            stopped.cursor = CursorId::new(Some(stopped.id), "stopped.a").unwrap();
            ranking.offer(state(id, 16, 16), CursorPace::Slowest);
            ranking.offer(stopped, CursorPace::Ahead);
        }
        let stopped = ranking.ranked.iter().flatten().filter(|(_, state)| votes::is_stopped(state.cursor));
        assert_eq!(stopped.count(), FULLEST / 2);
    }

    #[test]
    fn the_warning_names_the_fullest_from_four_fifths_on() {
        let warning = |kib: &[u64]| {
            Lag::warning(&(7..).zip(kib).map(|(id, kib)| Lag::of(&state(id, *kib, 100), NOW)).collect::<Vec<_>>())
        };
        assert_eq!(warning(&[79]), None);
        assert!(warning(&[80, 79]).unwrap().starts_with("participant 7 has used 80 % of its quota of 100 KiB. Let"));
        let both = warning(&[99, 80]).unwrap();
        assert!(both.starts_with("participant 7 is backlogged: 99 "), "{both}");
        assert!(both.contains("other backlogs are near"), "{both}");
    }
}
