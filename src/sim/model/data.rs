//! Data and registered participants in the reference ledger (R-DATA, R-BACKLOG).
//!
//! A backlog here is only a position in its participant's sequence: the model never drops a transaction.
use std::collections::BTreeMap;

use ordain_types::{ParticipantSeq, SERVERS_MAX, TxId};
use ordain_wire::command::Change;

use super::{Body, Key, Model};

const CELL: u64 = 64;
const QUOTA_MIN: u64 = 16 << 10;
/// `retain_data` and `backlog` while no server has offered any.
const LEAST: [u64; 2] = [4 << 10, QUOTA_MIN];

/// A registered participant. Sizes are in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Registered {
    pub(crate) added_at: u64,
    changed_at: u64,
    pub(crate) quota: u64,
    pub(crate) used: u64,
    pub(crate) acked: u64,
    pub(crate) last: u64,
}

/// The state at one position of the order.
#[derive(Clone, Debug, Default)]
pub(crate) struct Data {
    /// `retain_data` and `backlog`; `None` until data is in force.
    pub(crate) limits: Option<[u64; 2]>,
    pub(crate) registered: BTreeMap<u32, Registered>,
    offers: [Option<[u64; 2]>; SERVERS_MAX],
    removed_at: u64,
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

/// Whether the entry with this key is a command.
pub(crate) const fn is_command(key: &Key) -> bool {
    key.2 == 0 && key.1.created.get() == u64::MAX
}

fn subject(key: &Key) -> u32 {
    u32::try_from(key.1.nonce % (1 << 32)).unwrap_or_default()
}

fn words(tx: TxId) -> [u64; 2] {
    [0, 1].map(|at| u64::from_le_bytes(tx.bytes().as_chunks().0[at]))
}

/// The participant and the change that a command is for; `None` for an offer.
pub(crate) fn change_of(key: &Key, tx: TxId) -> Option<(u32, Change)> {
    let change = match key.1.nonce >> 32 {
        2 => Change::Add { quota: words(tx)[0], seen: key.0 },
        3 => Change::Remove { seen: key.0 },
        4 => Change::Ack { seq: ParticipantSeq::new(words(tx)[0]) },
        _ => return None,
    };
    Some((subject(key), change))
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

    pub(super) fn command(&mut self, key: &Key, tx: TxId) {
        let change = change_of(key, tx);
        if change.is_none() {
            let vacant = self.data.offers.iter_mut().enumerate().filter(|(server, _)| (key.0 >> server) & 1 == 1);
            vacant.for_each(|(_, offer)| *offer = None);
            self.data.offers[subject(key) as usize] = Some(words(tx));
        }
        self.apply_offers();
        match change {
            Some((id, Change::Add { quota, seen })) => self.add(id, quota.next_multiple_of(CELL), seen),
            Some((id, Change::Remove { seen })) => self.remove(id, seen),
            Some((id, Change::Ack { seq })) => self.ack(id, key.0, seq.get()),
            Some((_, other)) => panic!("the model lacks {other:?}"),
            None => {}
        }
    }

    /// The bytes of each of a participant's transactions from `first` on, newest first.
    fn sizes(&self, id: u32, first: u64) -> impl Iterator<Item = u64> {
        let orders = self.sequence(id, u64::MAX).iter().rev().take_while(move |order| **order >= first);
        orders.filter_map(|order| self.record(*order)).map(|record| record.body.backlog_bytes())
    }

    fn add(&mut self, id: u32, quota: u64, seen: u64) {
        let (held, [_, limit]) = (self.data.registered.get(&id).copied(), self.data.limits.unwrap_or(LEAST));
        let usual = held.map_or((limit / 16 / CELL * CELL).max(QUOTA_MIN), |held| held.quota);
        let quota = if quota == 0 { usual } else { quota };
        let (before, used, changed_at) =
            held.map_or((0, 0, self.data.removed_at), |held| (held.quota, held.used, held.changed_at));
        let others = self.data.registered.values().map(|other| other.quota).sum::<u64>() - before;
        let fits = quota >= used.max(QUOTA_MIN) && (quota < before || others + quota <= limit);
        if quota == before || seen < changed_at || !fits {
            return;
        }
        let new = held.unwrap_or_else(|| {
            let last = self.known.get(&id).copied().unwrap_or(0);
            let mut new = Registered { added_at: self.delivered, changed_at, quota, used: 0, acked: last, last };
            for size in self.sizes(id, self.retained_from()) {
                if new.used + size > quota / 2 {
                    break;
                }
                (new.used, new.acked) = (new.used + size, new.acked - 1);
            }
            new
        });
        self.data.registered.insert(id, Registered { quota, changed_at: self.delivered, ..new });
        self.tally.registrations += 1;
    }

    fn remove(&mut self, id: u32, seen: u64) {
        if self.data.registered.get(&id).is_some_and(|held| seen >= held.changed_at) {
            self.data.registered.remove(&id);
            self.data.removed_at = self.delivered;
            self.tally.registrations += 1;
        }
    }

    fn ack(&mut self, id: u32, added_at: u64, seq: u64) {
        let applies = |held: &&Registered| held.added_at == added_at && held.acked < seq && seq <= held.last;
        let Some(&held) = self.data.registered.get(&id).filter(applies) else { return };
        let used = self.sizes(id, 1).zip(seq..held.last).map(|(size, _)| size).sum();
        self.data.registered.insert(id, Registered { acked: seq, used, ..held });
        self.tally.acks += 1;
    }
}
