//! Commands at delivery: a server's offer of limits, and adding, acknowledging and removing a registered participant
//! (R-BACKLOG), and what the archives contribute (R-ARCHIVED, R-LATE).
//!
//! **Why no session.** A command says which state it was decided on (`seen`, or the registration that it acknowledges),
//! and does nothing if that is outdated. So a duplicate is harmless at any time, and nothing has to remember it.
//! **Why an ack names a cell.** A snapshot leaves out what was acknowledged while it was sent (`rows`). Its receiver
//! must still count the same bytes as everyone else when it delivers that ack.
use ordain_types::{
    NodeId, OrderNo, ParticipantSeq, Principal, RequestNo, ServerId, ServerSet, SessionId, Timestamp, TxId,
};
use ordain_wire::archive::Health;
use ordain_wire::command::{COMMAND_SESSION, Change};
use ordain_wire::data::backlog::{Action, Backlog};
use ordain_wire::data::cursor::CursorId;
use ordain_wire::frame::EntryView as Entry;
use ordain_wire::snapshot::Mark;

use super::limits::DataLimits;
use crate::ledger::hash;
use crate::ledger::state::Ledger;

/// A client's change, and where its server has found the number in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CursorChange {
    pub(super) id: CursorId,
    pub(super) change: Change,
    /// For an ack, that of the cursor. For an add, that of the backlog, or 0 if the start was not in it.
    pub(super) added_at: u64,
    pub(super) cell: u64,
}

impl CursorChange {
    /// No cell has this bit. With it, the change is about a number before the backlog.
    pub(super) const FLAG: u64 = 1 << 63;

    /// What stands in place of the cell then: a timestamp for an ack, and an order number for an add.
    pub(super) fn flagged_cell(self) -> Option<u64> {
        self.cell.checked_sub(Self::FLAG)
    }
}

/// What a server's archive knows of the transaction after the number in a client's change.
#[derive(Clone, Copy, Debug)]
pub struct InArchive {
    /// Its timestamp.
    pub ts: Timestamp,
    /// A majority has archived all from that transaction up to this number.
    pub through: Option<OrderNo>,
}

/// The beginning of a backlog, which a majority has archived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Archived {
    pub(super) of: Option<NodeId>,
    /// The backlog's last change and its start, when this was decided.
    pub(super) changed_at: u64,
    pub(super) start: u64,
    pub(super) through: Mark,
    pub(super) oldest: Timestamp,
}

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
    /// Any of these three for a named cursor.
    Named(CursorChange),
    /// What a majority of the archives is doing.
    Archives(Health),
    /// Frees the beginning of a backlog, and leaves its cursors where they are.
    Archived(Archived),
    /// Lets a session remember the place that an archive has for a request, so that the next in its order can follow.
    Placed(Principal, SessionId, RequestNo, OrderNo),
}

/// The command that older builds know, if the cursor has no name.
impl From<CursorChange> for Command {
    fn from(it: CursorChange) -> Self {
        match (it.id.participant().filter(|_| !it.id.is_named()), it.change) {
            (Some(id), Change::Add { quota, seen }) => Self::Add { id, quota, seen },
            (Some(id), Change::Remove { seen }) => Self::Remove { id, seen },
            (Some(id), Change::Ack { seq }) => {
                Self::Ack { id, added_at: it.added_at, through: Mark::from_parts(seq.get(), it.cell) }
            }
            _ => Self::Named(it),
        }
    }
}

impl Command {
    /// What it changes for a client.
    pub(super) fn change(self) -> Option<CursorChange> {
        let (id, change, added_at, cell) = match self {
            Self::Offer { .. } | Self::Archives(_) | Self::Archived(_) | Self::Placed(..) => return None,
            Self::Named(change) => return Some(change),
            Self::Add { id, quota, seen } => (id, Change::Add { quota, seen }, 0, 0),
            Self::Remove { id, seen } => (id, Change::Remove { seen }, 0, 0),
            Self::Ack { id, added_at, through } => {
                (id, Change::Ack { seq: ParticipantSeq::new(through.seq) }, added_at, through.cell)
            }
        };
        Some(CursorChange { id: id.into(), change, added_at, cell })
    }

    /// The data of its entry.
    pub(crate) fn data(self) -> Option<[u8; Backlog::LONG_LEN]> {
        let words = match self {
            Self::Named(it) => return Some(Backlog::long(0, it.id, Action::Change(it.change)).long_payload()),
            Self::Archived(it) => [it.changed_at, it.start, it.through.seq, it.through.cell, it.oldest.get()],
            Self::Placed(principal, session, request, order) => {
                [principal.get(), session.created.get(), session.nonce, request.get(), order.get()]
            }
            _ => return None,
        };
        let mut data = [0; Backlog::LONG_LEN];
        data.as_chunks_mut().0.iter_mut().zip(words).for_each(|(bytes, word)| *bytes = word.to_le_bytes());
        Some(data)
    }

    /// The fields of its entry.
    pub(crate) fn fields(self) -> (Principal, SessionId, TxId) {
        let (kind, subject, first, [low, high]): (u64, u32, _, _) = match self {
            Self::Offer { server, limits, vacant } => (1, server.byte().into(), vacant.bits().into(), limits.words()),
            Self::Add { id, quota, seen } => (2, id.get(), seen, [quota, 0]),
            Self::Remove { id, seen } => (3, id.get(), seen, [0, 0]),
            Self::Ack { id, added_at, through } => (4, id.get(), added_at, [through.seq, through.cell]),
            Self::Named(it) => {
                // This word tells the commands in flight apart. The acks of one cursor count as one.
                let is_ack = matches!(it.change, Change::Ack { .. });
                let first = self.data().filter(|_| !is_ack).map_or(it.added_at, |data| hash::data(0, &data));
                (5, 0, first, [it.added_at, it.cell])
            }
            Self::Archives(health) => (7, 0, health as u64, [0, 0]),
            Self::Archived(it) => (8, it.of.unwrap_or_default().get(), it.of.is_none().into(), [0, 0]),
            Self::Placed(principal, session, request, _) => {
                // All for one request count as one.
                let data = Self::Placed(principal, session, request, OrderNo::default()).data();
                (9, 0, data.map_or(0, |data| hash::data(0, &data)), [0, 0])
            }
        };
        let session = SessionId { created: COMMAND_SESSION, nonce: kind << 32 | u64::from(subject) };
        (Principal::new(first), session, TxId::new((u128::from(high) << 64 | u128::from(low)).to_le_bytes()))
    }

    /// The command of an entry; `None` if it is invalid.
    pub(crate) fn of(entry: &Entry<'_>, data: &[u8]) -> Option<Self> {
        let subject = u32::try_from(entry.session.nonce & u64::from(u32::MAX)).ok()?;
        let (id, first) = (NodeId::new(subject), entry.principal.get());
        let [low, high] = hash::tx_words(entry.tx);
        let words = data.as_chunks().0.first_chunk::<5>().map(|words| words.map(u64::from_le_bytes));
        Some(match entry.session.nonce >> 32 {
            1 => Self::Offer {
                server: ServerId::from_index(usize::try_from(subject).ok()?)?,
                limits: DataLimits::from_words([low, high]),
                vacant: ServerSet::from_bits(u8::try_from(first).ok()?),
            },
            2 => Self::Add { id, quota: low, seen: first },
            3 => Self::Remove { id, seen: first },
            4 => Self::Ack { id, added_at: first, through: Mark::from_parts(low, high) },
            5 => {
                let Ok(Backlog { cursor: Some(id), action: Action::Change(change), .. }) = Backlog::read(data) else {
                    return None;
                };
                Self::Named(CursorChange { id, change, added_at: low, cell: high })
            }
            7 => Self::Archives(*Health::ALL.get(usize::try_from(first).ok()?)?),
            8 => {
                let ([changed_at, start, seq, cell, oldest], of) = (words?, (first == 0).then_some(id));
                let (through, oldest) = (Mark::from_parts(seq, cell), Timestamp::new(oldest));
                Self::Archived(Archived { of, changed_at, start, through, oldest })
            }
            9 => {
                let [principal, created, nonce, request, order] = words?;
                let session = SessionId { created: Timestamp::new(created), nonce };
                Self::Placed(Principal::new(principal), session, RequestNo::new(request), OrderNo::new(order))
            }
            _ => return None,
        })
    }
}

impl Ledger {
    /// The limits that were last put into the order for a server.
    pub(crate) fn offer_of(&self, server: ServerId) -> Option<DataLimits> {
        self.data.offers[server.index()]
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
        self.data.cursors.are_named |= matches!(command, Some(Command::Named(_)));
        let now = self.data.tick(ts);
        match command {
            Some(command) if let Some(change) = command.change() => self.change_cursor(change),
            _ if !self.data.is_extended => {}
            Some(Command::Archives(health)) => {
                self.data.service.is_archiving = health != Health::Off;
                if health == Health::Full {
                    self.data.drop_from_archive(now, self.counters.delivered);
                }
            }
            Some(Command::Archived(it)) => self.data.on_archived(it),
            Some(Command::Placed(principal, session, request, order)) => {
                self.note_place(principal, session, request, order)
            }
            _ => {}
        }
    }
}
