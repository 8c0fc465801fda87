//! Commands at delivery: a server's offer of limits, and adding, acknowledging and removing a registered participant
//! (R-BACKLOG), and what the archives contribute (R-ARCHIVED).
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
use crate::hash;
use crate::state::Ledger;

// The kinds of command, as the upper half of an entry's session nonce carries them.
const OFFER: u64 = 1;
const ADD: u64 = 2;
const REMOVE: u64 = 3;
const ACK: u64 = 4;
const NAMED: u64 = 5;
const ARCHIVES: u64 = 7;
const ARCHIVED: u64 = 8;
const PLACED: u64 = 9;
const LISTENS: u64 = 10;

/// A client's change, and where its server has found the number in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CursorChange {
    pub(super) id: CursorId,
    pub(super) change: Change,
    /// For an ack, when the cursor was added. For an add that starts in the backlog, when the backlog was added; for
    /// one that starts in the archives, the timestamp of its first transaction. Otherwise 0.
    pub(super) added_at: u64,
    /// The cell at which the transactions after the number begin, unless it has [`Self::FLAG`].
    pub(super) cell: u64,
}

impl CursorChange {
    /// No cell has this bit. With it, the change is about a number before the backlog.
    const FLAG: u64 = 1 << 63;

    /// A change that names no cell.
    pub(super) const fn new(id: CursorId, change: Change) -> Self {
        Self { id, change, added_at: 0, cell: 0 }
    }

    /// Makes this an ack within the archives, whose cursor still needs them from `ts` on. Such an ack has no cell to
    /// name, so `cell` carries the timestamp.
    pub(super) fn needing_archives_from(self, ts: Timestamp) -> Self {
        Self { cell: Self::FLAG | ts.get(), ..self }
    }

    /// For an ack: the timestamp that `needing_archives_from` has stored, if any.
    #[inline(always)]
    pub(super) fn archives_needed_from(self) -> Option<Timestamp> {
        self.flagged_cell().map(Timestamp::new)
    }

    /// Makes this an add whose cursor starts in the archives, at the transaction with timestamp `start_ts`. A majority
    /// has archived all from there up to `last_archived`. Such an add names no backlog and no cell, so those two fields
    /// carry these values.
    pub(super) fn starting_in_archives(self, start_ts: Timestamp, last_archived: OrderNo) -> Self {
        Self { added_at: start_ts.get(), cell: Self::FLAG | last_archived.get(), ..self }
    }

    /// For an add that starts in the archives: the timestamp that `starting_in_archives` has stored.
    pub(super) const fn start_timestamp(self) -> Timestamp {
        Timestamp::new(self.added_at)
    }

    /// For an add: the order number that `starting_in_archives` has stored, if any.
    pub(super) fn last_archived(self) -> Option<OrderNo> {
        self.flagged_cell().map(OrderNo::new)
    }

    /// The value of `cell` without `FLAG`, which is its top bit; `None` if that bit is not set.
    fn flagged_cell(self) -> Option<u64> {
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
    pub(super) participant: Option<NodeId>,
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
    /// A replica of this service listens at a server (R-DROP-VOTER).
    Listens(NodeId),
}

/// A cursor without a name has commands of its own.
impl From<CursorChange> for Command {
    fn from(command: CursorChange) -> Self {
        let unnamed = if command.id.is_named() { None } else { command.id.participant() };
        match (unnamed, command.change) {
            (Some(id), Change::Add { quota, seen }) => Self::Add { id, quota, seen },
            (Some(id), Change::Remove { seen }) => Self::Remove { id, seen },
            (Some(id), Change::Ack { seq }) => {
                Self::Ack { id, added_at: command.added_at, through: Mark::from_parts(seq.get(), command.cell) }
            }
            _ => Self::Named(command),
        }
    }
}

impl Command {
    /// The change of a cursor that this command makes; `None` if it is no add, remove or ack.
    pub(super) fn change(self) -> Option<CursorChange> {
        match self {
            Self::Offer { .. } | Self::Archives(_) | Self::Archived(_) | Self::Placed(..) | Self::Listens(_) => None,
            Self::Named(change) => Some(change),
            Self::Add { id, quota, seen } => Some(CursorChange::new(id.into(), Change::Add { quota, seen })),
            Self::Remove { id, seen } => Some(CursorChange::new(id.into(), Change::Remove { seen })),
            Self::Ack { id, added_at, through } => {
                let change = Change::Ack { seq: ParticipantSeq::new(through.seq) };
                Some(CursorChange { id: id.into(), change, added_at, cell: through.cell })
            }
        }
    }

    /// The data of its entry.
    #[must_use]
    pub fn data(self) -> Option<[u8; Backlog::LONG_LEN]> {
        let words = match self {
            Self::Named(named) => return Some(Backlog::long(0, named.id, Action::Change(named.change)).long_payload()),
            Self::Archived(Archived { changed_at, start, through, oldest, .. }) => {
                [changed_at, start, through.seq, through.cell, oldest.get()]
            }
            Self::Placed(principal, session, request, order) => {
                [principal.get(), session.created.get(), session.nonce, request.get(), order.get()]
            }
            _ => return None,
        };
        let mut data = [0; Backlog::LONG_LEN];
        for (bytes, word) in data.as_chunks_mut().0.iter_mut().zip(words) {
            *bytes = word.to_le_bytes();
        }
        Some(data)
    }

    /// The fields of its entry.
    #[must_use]
    pub fn fields(self) -> (Principal, SessionId, TxId) {
        match self {
            Self::Offer { server, limits, vacant } => {
                pack(OFFER, server.byte().into(), vacant.bits().into(), limits.words())
            }
            Self::Add { id, quota, seen } => pack(ADD, id.get(), seen, [quota, 0]),
            Self::Remove { id, seen } => pack(REMOVE, id.get(), seen, [0, 0]),
            Self::Ack { id, added_at, through } => pack(ACK, id.get(), added_at, [through.seq, through.cell]),
            Self::Named(named) => {
                // This word tells the commands in flight apart. The acks of one cursor count as one.
                let is_ack = matches!(named.change, Change::Ack { .. });
                let first = if is_ack { named.added_at } else { self.data_digest() };
                pack(NAMED, 0, first, [named.added_at, named.cell])
            }
            Self::Archives(health) => pack(ARCHIVES, 0, health as u64, [0, 0]),
            Self::Listens(service) => pack(LISTENS, service.get(), 0, [0, 0]),
            Self::Archived(archived) => Self::fields_of_archived(archived.participant),
            Self::Placed(principal, session, request, _) => {
                // The digest leaves out the place, so that all commands for one request count as one in flight.
                let without_place = Self::Placed(principal, session, request, OrderNo::default());
                pack(PLACED, 0, without_place.data_digest(), [0, 0])
            }
        }
    }

    /// All commands that free one backlog have the same fields, so they count as one in flight.
    #[must_use]
    pub fn fields_of_archived(participant: Option<NodeId>) -> (Principal, SessionId, TxId) {
        let is_order = participant.is_none();
        pack(ARCHIVED, participant.unwrap_or_default().get(), is_order.into(), [0, 0])
    }

    fn data_digest(self) -> u64 {
        self.data().map_or(0, |data| hash::data(0, &data))
    }

    /// The command of an entry; `None` if it is invalid.
    #[must_use]
    pub fn of(entry: &Entry<'_>, data: &[u8]) -> Option<Self> {
        // This undoes `pack`. The nonce has the kind in its high half, and a server or participant in its low half. The
        // principal and the transaction id carry three words, whose meaning depends on the kind.
        let subject = u32::try_from(entry.session.nonce & u64::from(u32::MAX)).ok()?;
        let id = NodeId::new(subject);
        let principal_word = entry.principal.get();
        let [tx_low, tx_high] = hash::tx_words(entry.tx);
        let data_words = data.as_chunks().0.first_chunk::<5>().map(|words| words.map(u64::from_le_bytes));
        Some(match entry.session.nonce >> 32 {
            OFFER => Self::Offer {
                server: ServerId::from_index(usize::try_from(subject).ok()?)?,
                limits: DataLimits::from_words([tx_low, tx_high]),
                vacant: ServerSet::from_bits(u8::try_from(principal_word).ok()?),
            },
            ADD => Self::Add { id, quota: tx_low, seen: principal_word },
            REMOVE => Self::Remove { id, seen: principal_word },
            ACK => Self::Ack { id, added_at: principal_word, through: Mark::from_parts(tx_low, tx_high) },
            NAMED => {
                let Ok(Backlog { cursor: Some(id), action: Action::Change(change), .. }) = Backlog::read(data) else {
                    return None;
                };
                Self::Named(CursorChange { id, change, added_at: tx_low, cell: tx_high })
            }
            ARCHIVES => Self::Archives(*Health::ALL.get(usize::try_from(principal_word).ok()?)?),
            ARCHIVED => {
                let [changed_at, start, seq, cell, oldest] = data_words?;
                let is_whole_order = principal_word != 0;
                let participant = if is_whole_order { None } else { Some(id) };
                let through = Mark::from_parts(seq, cell);
                let oldest = Timestamp::new(oldest);
                Self::Archived(Archived { participant, changed_at, start, through, oldest })
            }
            PLACED => {
                let [principal, created, nonce, request, order] = data_words?;
                let session = SessionId { created: Timestamp::new(created), nonce };
                Self::Placed(Principal::new(principal), session, RequestNo::new(request), OrderNo::new(order))
            }
            LISTENS => Self::Listens(id),
            _ => return None,
        })
    }
}

/// Packs a command into the fields of an entry: its kind and subject into the session, its first word into the
/// principal, and two more words into the transaction id.
fn pack(kind: u64, subject: u32, first: u64, [low, high]: [u64; 2]) -> (Principal, SessionId, TxId) {
    let session = SessionId { created: COMMAND_SESSION, nonce: kind << 32 | u64::from(subject) };
    let tx = TxId::new((u128::from(high) << 64 | u128::from(low)).to_le_bytes());
    (Principal::new(first), session, tx)
}

impl Ledger {
    /// The limits that were last put into the order for a server.
    #[must_use]
    pub fn offer_of(&self, server: ServerId) -> Option<DataLimits> {
        self.data.offers[server.index()]
    }

    /// Delivers a command; `None` if the entry's was invalid.
    ///
    /// # Panics
    /// If `ts` is before the last entry's timestamp.
    #[cold]
    pub fn deliver_command(&mut self, ts: Timestamp, command: Option<Command>) {
        assert!(ts >= self.time, "delivered {ts} after {}", self.time);
        if let Some(Command::Offer { server, limits, vacant }) = command {
            for server in vacant {
                self.data.offers[server.index()] = None;
            }
            self.data.offers[server.index()] = Some(limits);
        }
        // The first command of any kind puts data in force (R-DATA).
        if self.data.limits.is_none() || matches!(command, Some(Command::Offer { .. })) {
            self.apply_offers();
        }
        self.time = ts;
        self.counters.delivered += 1;
        self.data.cursors.are_named |= matches!(command, Some(Command::Named(_)));
        let now = self.data.tick(ts);
        let Some(command) = command else { return };
        if let Some(change) = command.change() {
            self.change_cursor(change);
        } else if let Command::Listens(service) = command {
            self.data.on_sign_of_life(service, now);
        } else if self.data.rules.has_archive_format() {
            self.deliver_archive_command(command, now);
        }
    }

    /// Delivers what the archives contribute, at service time `now`.
    fn deliver_archive_command(&mut self, command: Command, now: Timestamp) {
        match command {
            Command::Archives(health) => {
                self.data.service.is_archiving = health != Health::Off;
                if health == Health::Full {
                    self.data.drop_from_archive(now, self.counters.delivered);
                }
            }
            Command::Archived(archived) => self.data.on_archived(archived),
            Command::Placed(principal, session, request, order) => self.note_place(principal, session, request, order),
            _ => {}
        }
    }
}
