//! The rows of a snapshot about data and backlogs. Their fields follow each other in the order given here.
use core::fmt;

use ordain_types::{NodeId, Principal, SERVERS_MAX, ServerId, Span, Timestamp};

use crate::WireError;
use crate::bytes::{Field, Fields, Reader};
use crate::data::cursor::CursorId;

/// Bytes of a cell of a backlog: the low half of a sequence number, then 60 bytes of that
/// [transaction](crate::transaction), padded with zeros.
pub const CELL: usize = 64;
/// Most bytes of data or cells in one row.
pub const PIECE_BYTES: usize = 6 * CELL;

const _: () = assert!(1 + Mark::LEN + u16::LEN + PIECE_BYTES <= super::ROW_MAX);

/// The limits of data, and totals.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct DataRow {
    /// Each server's offer of `retain_data` and `backlog`; zeros if it has made none.
    pub offers: [[u64; 2]; SERVERS_MAX],
    /// The position in the order at which a participant was last removed.
    pub removed_at: u64,
    /// Bytes that the data of all records takes.
    pub retained: u64,
    /// Registered participants.
    pub backlogs: u64,
    /// The sum of their quotas, in cells.
    pub quotas: u64,
}

impl DataRow {
    /// Builds it from its fields.
    #[must_use]
    pub const fn from_parts(
        offers: [[u64; 2]; SERVERS_MAX],
        removed_at: u64,
        retained: u64,
        backlogs: u64,
        quotas: u64,
    ) -> Self {
        Self { offers, removed_at, retained, backlogs, quotas }
    }
}

impl Field for DataRow {
    const LEN: usize = 8 * (2 * SERVERS_MAX + 4);

    fn read(r: &mut Reader<'_>, name: &'static str) -> Result<Self, WireError> {
        let mut offers = [[0; 2]; SERVERS_MAX];
        for offer in &mut offers {
            *offer = r.fields(name)?;
        }
        let [removed_at, retained, backlogs, quotas] = r.fields(name)?;
        Ok(Self { offers, removed_at, retained, backlogs, quotas })
    }

    fn write(self, f: &mut Fields<'_>) {
        f.all(self.offers.as_flattened()).all(&[self.removed_at, self.retained, self.backlogs, self.quotas]);
    }
}

/// A place between two transactions of a backlog.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct Mark {
    /// The sequence number before it.
    pub seq: u64,
    /// The number of the cell after it.
    pub cell: u64,
}

impl Mark {
    /// Builds it from its fields.
    #[must_use]
    pub const fn from_parts(seq: u64, cell: u64) -> Self {
        Self { seq, cell }
    }

    /// Whether it lies before `other`, or at it.
    #[must_use]
    pub const fn precedes(self, other: Self) -> bool {
        self.seq <= other.seq && self.cell <= other.cell
    }
}

impl Field for Mark {
    const LEN: usize = 16;

    fn read(r: &mut Reader<'_>, name: &'static str) -> Result<Self, WireError> {
        Ok(Self { seq: r.field(name)?, cell: r.field(name)? })
    }

    fn write(self, f: &mut Fields<'_>) {
        f.field(self.seq).field(self.cell);
    }
}

/// A registered participant.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct BacklogRow {
    /// Its id.
    pub id: NodeId,
    /// The position in the order at which it was registered.
    pub added_at: u64,
    /// The same for its quota.
    pub changed_at: u64,
    /// Its quota, in cells.
    pub quota: u64,
    /// How far all its cursors have acknowledged.
    pub acked: Mark,
    /// Where the cells that can be read begin. Past `acked` only if a snapshot left out what a later entry frees.
    pub gone: Mark,
    /// The end of its sequence.
    pub end: Mark,
    /// It is the backlog of the whole order, and `id` is 0. The row's type says so.
    pub is_order: bool,
}

impl BacklogRow {
    /// The participant, or `None` for the whole order.
    #[inline]
    #[must_use]
    pub const fn participant(&self) -> Option<NodeId> {
        if self.is_order { None } else { Some(self.id) }
    }

    /// A backlog without cells, of a participant or else of the whole order, whose sequence ends at `end`.
    #[must_use]
    pub fn empty(participant: Option<NodeId>, added_at: u64, quota: u64, end: Mark) -> Self {
        let id = participant.unwrap_or_default();
        Self { id, added_at, changed_at: added_at, quota, acked: end, gone: end, end, is_order: participant.is_none() }
    }
}

impl Field for BacklogRow {
    const LEN: usize = NodeId::LEN + 3 * 8 + 3 * Mark::LEN;

    fn read(r: &mut Reader<'_>, name: &'static str) -> Result<Self, WireError> {
        let id = r.field(name)?;
        let [added_at, changed_at, quota] = r.fields(name)?;
        let [acked, gone, end] = r.fields(name)?;
        Ok(Self { id, added_at, changed_at, quota, acked, gone, end, is_order: false })
    }

    fn write(self, f: &mut Fields<'_>) {
        f.field(self.id).all(&[self.added_at, self.changed_at, self.quota]).all(&[self.acked, self.gone, self.end]);
    }
}

/// A cursor.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CursorRow {
    /// Its participant and its name.
    pub id: CursorId,
    /// The position in the order at which it was added.
    pub added_at: u64,
    /// How far it has acknowledged.
    pub acked: Mark,
    /// How long it may stand still; zero: for ever.
    pub drop_after: Span,
    /// If it has such a rule: since when it has been behind, and has not moved.
    pub since: Timestamp,
    /// When it last moved, or was added. Only row 25 has this and the next two.
    pub moved_at: Timestamp,
    /// If it lies before its backlog: its next transaction has this timestamp, or a later one.
    pub oldest: Timestamp,
    /// It was added too late to keep the first transactions, and has not moved since. Nobody has acknowledged those.
    pub is_late: bool,
}

/// The flags of a cursor's row.
const IS_FULL: u8 = 1;
const IS_LATE: u8 = 2;

/// What limits a backlog.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cap {
    /// Its quota was asked for, so no archive relieves it.
    pub is_set: bool,
    /// Since when it has been full.
    pub full_since: Option<Timestamp>,
}

impl Field for (CursorRow, Cap) {
    const LEN: usize = CursorRow::LEN + 26;

    fn read(r: &mut Reader<'_>, name: &'static str) -> Result<Self, WireError> {
        let row = r.field(name)?;
        let [moved_at, oldest, full_since] = r.fields::<Timestamp, 3>(name)?;
        let flags: u8 = r.field(name)?;
        if flags > IS_FULL | IS_LATE {
            return Err(r.out_of_range(name, flags, 0, (IS_FULL | IS_LATE).into()));
        }
        let is_full = flags & IS_FULL != 0;
        let is_set = r.field(name)?;
        if !is_full && full_since != Timestamp::default() {
            return Err(r.not_zero("the backlog is not full, so its `full_since` field"));
        }
        let row = CursorRow { moved_at, oldest, is_late: flags & IS_LATE != 0, ..row };
        Ok((row, Cap { is_set, full_since: is_full.then_some(full_since) }))
    }

    fn write(self, f: &mut Fields<'_>) {
        let (row, Cap { is_set, full_since }) = self;
        let flags = (IS_FULL * u8::from(full_since.is_some())) | (IS_LATE * u8::from(row.is_late));
        f.field(row).all(&[row.moved_at, row.oldest, full_since.unwrap_or_default()]).field(flags).field(is_set);
    }
}

/// Service time, which leaves out outages, and whether archives relieve the backlogs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ServiceRow {
    /// The timestamp of the last entry that counts.
    pub last: Timestamp,
    /// The nanoseconds of all outages.
    pub paused: u64,
    /// Whether a majority of the servers has archives.
    pub is_archiving: bool,
}

impl Field for ServiceRow {
    const LEN: usize = 17;

    fn read(r: &mut Reader<'_>, name: &'static str) -> Result<Self, WireError> {
        Ok(Self { last: r.field(name)?, paused: r.field(name)?, is_archiving: r.field(name)? })
    }

    fn write(self, f: &mut Fields<'_>) {
        f.field(self.last).field(self.paused).field(self.is_archiving);
    }
}

impl Field for CursorRow {
    const LEN: usize = NodeId::LEN + CursorId::REST_LEN + Mark::LEN + 3 * 8;

    fn read(r: &mut Reader<'_>, name: &'static str) -> Result<Self, WireError> {
        let participant = r.field(name)?;
        let id = CursorId::read_rest(r, participant)?;
        let added_at = r.field(name)?;
        let acked = r.field(name)?;
        Ok(Self {
            id,
            added_at,
            acked,
            drop_after: Span::new(r.field(name)?),
            since: r.field(name)?,
            ..Self::default()
        })
    }

    fn write(self, f: &mut Fields<'_>) {
        f.field(self.id.id);
        self.id.write_rest(f).field(self.added_at).field(self.acked);
        f.field(self.drop_after.get()).field(self.since);
    }
}

/// A piece of the next record's data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RecordDataRow {
    /// The principal that sent the transaction.
    pub sender: Principal,
    /// The piece.
    pub bytes: Piece,
}

impl RecordDataRow {
    /// Builds it from its fields.
    #[must_use]
    pub const fn from_parts(sender: Principal, bytes: Piece) -> Self {
        Self { sender, bytes }
    }
}

/// The next bytes of a server's join buffer, which has the leading pieces of long data (R-PIECES).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct JoinRow {
    /// The server that has stamped the pieces.
    pub server: ServerId,
    /// The length that the data has with its last piece.
    pub total: u16,
    /// The bytes.
    pub bytes: Piece,
}

/// Cells of the last backlog.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CellsRow {
    /// The cells before this have been acknowledged by now, and are left out.
    pub gone: Mark,
    /// The others.
    pub bytes: Piece,
}

impl CellsRow {
    /// Builds it from its fields.
    #[must_use]
    pub const fn from_parts(gone: Mark, bytes: Piece) -> Self {
        Self { gone, bytes }
    }
}

/// Up to [`PIECE_BYTES`] bytes, after their count in two bytes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Piece {
    len: u16,
    bytes: [u8; PIECE_BYTES],
}

impl Piece {
    /// A copy of `bytes`.
    ///
    /// # Panics
    /// If they do not fit.
    #[must_use]
    pub fn of(bytes: &[u8]) -> Self {
        let mut piece = Self::default();
        piece.push(bytes);
        piece
    }

    /// Appends bytes.
    ///
    /// # Panics
    /// If they do not fit.
    pub fn push(&mut self, bytes: &[u8]) {
        self.bytes[self.len.into()..][..bytes.len()].copy_from_slice(bytes);
        self.len += u16::try_from(bytes.len()).unwrap_or(u16::MAX);
    }

    /// The bytes.
    #[must_use]
    pub fn as_slice(&self) -> &[u8] {
        &self.bytes[..self.len.into()]
    }

    pub(super) fn len(&self) -> usize {
        u16::LEN + usize::from(self.len)
    }

    pub(super) fn write<'f, 'b>(&self, f: &'f mut Fields<'b>) -> &'f mut Fields<'b> {
        f.field(self.len).bytes(self.as_slice())
    }

    pub(super) fn read(r: &mut Reader<'_>) -> Result<Self, WireError> {
        let len: u16 = r.field("bytes")?;
        r.within("bytes", len.into(), 0, PIECE_BYTES)?;
        r.slice(len.into()).map(Self::of)
    }
}

impl Default for Piece {
    fn default() -> Self {
        Self { len: 0, bytes: [0; PIECE_BYTES] }
    }
}

impl fmt::Debug for Piece {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.as_slice().fmt(f)
    }
}
