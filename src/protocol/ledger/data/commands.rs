//! Commands at delivery: a server's offer of limits, and adding, acknowledging and removing a registered participant
//! (R-BACKLOG).
//!
//! **Why no session.** A command says which state it was decided on (`seen`, or the registration that it acknowledges),
//! and does nothing if that is outdated. So a duplicate is harmless at any time, and nothing has to remember it.
//! **Why an ack names a cell.** A snapshot leaves out what was acknowledged while it was sent (`rows`). Its receiver
//! must still count the same bytes as everyone else when it delivers that ack.
use ordain_types::{NodeId, Principal, ServerId, ServerSet, SessionId, Timestamp, TxId};
use ordain_wire::command::{COMMAND_SESSION, Change, Declined, QUOTA_MIN, REGISTERED_MAX};
use ordain_wire::frame::EntryView as Entry;
use ordain_wire::snapshot::{BacklogRow, CELL, Mark};
use ordain_wire::transaction::TRANSACTION_MAX;

use super::backlog::{cells_of, narrow};
use super::limits::DataLimits;
use crate::ledger::records::Link;
use crate::ledger::state::Ledger;

/// The number of a new backlog's end. It leaves room for the retained transactions that are put before it.
const FIRST_CELL: u64 = 1 << 32;

const _: () = assert!(cells_of(TRANSACTION_MAX) <= (QUOTA_MIN / CELL) as u64, "an empty backlog takes any transaction");

/// An entry of [`ordain_wire::command`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Command {
    /// The offers of `vacant` servers lapse, or they would hold the limits down for ever.
    Offer {
        /// Who offers.
        server: ServerId,
        /// What it has memory for.
        limits: DataLimits,
        /// The servers without a member.
        vacant: ServerSet,
    },
    /// Registers a participant, or changes its quota.
    Add {
        /// The participant.
        id: NodeId,
        /// The most bytes that its backlog may take.
        quota: u64,
        /// The state that this was decided on.
        seen: u64,
    },
    /// Ends a registration, and frees its backlog.
    Remove {
        /// The participant.
        id: NodeId,
        /// The state that this was decided on.
        seen: u64,
    },
    /// Frees the beginning of a backlog.
    Ack {
        /// The participant.
        id: NodeId,
        /// The registration that is meant.
        added_at: u64,
        /// How far it has acknowledged.
        through: Mark,
    },
}

impl Command {
    /// The fields of its entry.
    pub(crate) fn fields(self) -> (Principal, SessionId, TxId) {
        let (kind, subject, first, [low, high]): (u64, u32, _, _) = match self {
            Self::Offer { server, limits, vacant } => (1, server.byte().into(), vacant.bits().into(), limits.words()),
            Self::Add { id, quota, seen } => (2, id.get(), seen, [quota, 0]),
            Self::Remove { id, seen } => (3, id.get(), seen, [0, 0]),
            Self::Ack { id, added_at, through } => (4, id.get(), added_at, [through.seq, through.cell]),
        };
        let session = SessionId { created: COMMAND_SESSION, nonce: kind << 32 | u64::from(subject) };
        (Principal::new(first), session, TxId::new((u128::from(high) << 64 | u128::from(low)).to_le_bytes()))
    }

    /// The command of an entry; `None` if it is invalid.
    pub(crate) fn of(entry: &Entry<'_>) -> Option<Self> {
        let subject = u32::try_from(entry.session.nonce & u64::from(u32::MAX)).ok()?;
        let (id, first) = (NodeId::new(subject), entry.principal.get());
        let [low, high] = crate::ledger::hash::tx_words(entry.tx);
        Some(match entry.session.nonce >> 32 {
            1 => Self::Offer {
                server: ServerId::from_index(usize::try_from(subject).ok()?)?,
                limits: DataLimits::from_words([low, high]),
                vacant: ServerSet::from_bits(u8::try_from(first).ok()?),
            },
            2 => Self::Add { id, quota: low, seen: first },
            3 => Self::Remove { id, seen: first },
            4 => Self::Ack { id, added_at: first, through: Mark::from_parts(low, high) },
            _ => return None,
        })
    }
}

impl Ledger {
    /// The limits that were last put into the order for a server.
    pub(crate) fn offer_of(&self, server: ServerId) -> Option<DataLimits> {
        self.data.offers[server.index()]
    }

    /// The command that makes a change under these limits; `None` if things are as wanted already.
    pub(crate) fn command_for(
        &self,
        id: NodeId,
        change: Change,
        limits: DataLimits,
    ) -> Result<Option<Command>, Declined> {
        let backlogs = &self.data.backlogs;
        match (change, backlogs.get(id)) {
            (Change::Add { quota, seen }, _) => {
                Ok(self.new_quota(id, quota, seen, limits)?.map(|_| Command::Add { id, quota, seen }))
            }
            (Change::Remove { .. }, None) => Ok(None),
            (Change::Remove { seen }, Some(backlog)) if backlogs.is_overtaken(backlog, seen) => Err(Declined::Stale),
            (Change::Remove { seen }, Some(_)) => Ok(Some(Command::Remove { id, seen })),
            (Change::Ack { .. }, None) => Err(Declined::NotRegistered),
            (Change::Ack { seq }, Some(backlog)) if seq.get() > backlog.row.end.seq => Err(Declined::PastTheEnd),
            (Change::Ack { seq }, Some(backlog)) => Ok((seq.get() > backlog.row.gone.seq).then(|| Command::Ack {
                id,
                added_at: backlog.row.added_at,
                through: backlogs.after(backlog, seq.get()),
            })),
            _ => Err(Declined::Unsupported),
        }
    }

    /// Where a registered participant is among all, and whether an ack frees a quarter of its quota.
    pub(crate) fn weigh_ack(&self, id: NodeId, through: Mark) -> Option<(usize, bool)> {
        let at = self.data.backlogs.index(id).ok()?;
        let BacklogRow { acked, quota, .. } = self.data.backlogs.all()[at].row;
        Some((at, through.cell.saturating_sub(acked.cell) >= quota / 4))
    }

    /// The quota in cells that an add gives; `None` if the participant has it already.
    fn new_quota(&self, id: NodeId, bytes: u64, seen: u64, limits: DataLimits) -> Result<Option<u64>, Declined> {
        let (backlogs, cells) = (&self.data.backlogs, |bytes: usize| (bytes / CELL) as u64);
        let backlog = backlogs.get(id);
        let (before, used) = backlog.map_or((0, 0), |backlog| (backlog.row.quota, backlog.used()));
        let quota = match (bytes, backlog) {
            (0, Some(_)) => before,
            (0, None) => cells(limits.default_quota()),
            _ => bytes.div_ceil(CELL as u64),
        };
        if quota == before {
            Ok(None)
        } else if seen < backlog.map_or(self.data.removed_at, |backlog| backlog.row.changed_at) {
            Err(Declined::Stale)
        } else if quota < used.max(cells(QUOTA_MIN)) {
            Err(Declined::QuotaTooSmall)
        } else if backlog.is_none() && backlogs.all().len() == REGISTERED_MAX {
            Err(Declined::TooMany)
        } else if quota > before && backlogs.quotas() - before + quota > cells(limits.backlog) {
            Err(Declined::NoMemory)
        } else {
            Ok(Some(quota))
        }
    }

    /// Delivers a command; `None` if the entry's was invalid.
    ///
    /// # Panics
    /// As [`Ledger::deliver`].
    #[cold]
    pub fn deliver_command(&mut self, ts: Timestamp, command: Option<Command>) {
        assert!(ts >= self.time, "delivered {ts} after {}", self.time);
        if let Some(Command::Offer { server, limits, vacant }) = command {
            vacant.into_iter().for_each(|server| self.data.offers[server.index()] = None);
            self.data.offers[server.index()] = Some(limits);
        }
        if self.data.limits.is_none() || matches!(command, Some(Command::Offer { .. })) {
            self.apply_offers();
        }
        self.time = ts;
        self.counters.delivered += 1;
        match command {
            Some(Command::Add { id, quota, seen }) => self.add(id, quota, seen),
            Some(Command::Remove { id, seen }) => self.remove(id, seen),
            Some(Command::Ack { id, added_at, through }) => self.ack(id, added_at, through),
            Some(Command::Offer { .. }) | None => {}
        }
    }

    /// The bytes that all quotas take after an add, if the arena is too small for them.
    pub(crate) fn room_for_add(&self, id: NodeId, bytes: u64, seen: u64) -> Option<usize> {
        let quota = self.new_quota(id, bytes, seen, self.data.limits.unwrap_or(DataLimits::LEAST)).ok()??;
        let backlogs = &self.data.backlogs;
        let others = backlogs.quotas() - backlogs.get(id).map_or(0, |backlog| backlog.row.quota);
        Some(narrow(others + quota) * CELL).filter(|all| *all > backlogs.capacity())
    }

    fn add(&mut self, id: NodeId, bytes: u64, seen: u64) {
        if let Some(room) = self.room_for_add(id, bytes, seen) {
            self.data.backlogs.reserve(room);
        }
        let limits = self.data.limits.unwrap_or(DataLimits::LEAST);
        let (Ok(Some(quota)), position) = (self.new_quota(id, bytes, seen, limits), self.delivered()) else { return };
        let (end, backlogs) = (self.participants.sequence_end(id), &mut self.data.backlogs);
        let at = match backlogs.index(id) {
            Ok(at) => {
                backlogs.row_mut(at).changed_at = position;
                return backlogs.resize(at, quota);
            }
            Err(at) => at,
        };
        let mark = Mark::from_parts(end.map_or(0, |end| end.seq.get()), FIRST_CELL);
        let (added_at, changed_at) = (position, position);
        backlogs.insert(at, BacklogRow::from_parts(id, added_at, changed_at, quota, mark, mark, mark));
        // The participant may not have applied what is still retained. Half of the quota stays free for what comes next.
        let (mut link, mut buf) = (end.map_or(Link::NONE, |end| end.last), [0; TRANSACTION_MAX]);
        while let (Some(record), Some(part)) = (self.records.record(link.order()), self.records.linked(link))
            && backlogs.prepend(at, record.encode(&mut buf), quota / 2)
        {
            link = part.before;
        }
    }

    fn remove(&mut self, id: NodeId, seen: u64) {
        let backlogs = &mut self.data.backlogs;
        if let Ok(at) = backlogs.index(id)
            && !backlogs.is_overtaken(&backlogs.all()[at], seen)
        {
            backlogs.remove(at);
            self.data.removed_at = self.counters.delivered;
        }
    }

    fn ack(&mut self, id: NodeId, added_at: u64, through: Mark) {
        let Ok(at) = self.data.backlogs.index(id) else { return };
        let row = self.data.backlogs.row_mut(at);
        if row.added_at == added_at && row.acked.precedes(through) && through.precedes(row.end) {
            (row.acked, row.gone) = (through, row.gone.max(through));
        }
    }
}
