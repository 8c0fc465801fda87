//! State transfer: the rows of a snapshot, as SNAP messages carry them. A row has a type of one byte, then its fields.
//!
//! | type | row | bytes |
//! |---|---|---|
//! | 1 | [`Head`]: the totals of all other rows | 56, then [`COUNTED`] counters of 8 |
//! | 2 | [`NodeRow`]: a participant | 28 |
//! | 3 | [`SessionRow`]: a session, and the first half of its window | 48, a mask of 4, then 8 for each slot in use |
//! | 4 | [`RecordRow`]: up to [`PIECE_PARTS`] parts of a record | 27, then 24 for each part |
//! | 5 | [`Slots`]: the second half of the window of the session before | a mask of 4, then 8 for each slot in use |
//! | 6 | the configuration that the sender had installed | as in [`super::config`] |
//! | 7 | [`Moment`]: where the order stood | 25 |
//! | 8 | [`StreamRow`]: a stream that is open, or not delivered to its end | 50 |
//! | 9 | a session that its client ended | 16 |
//! | 10 | [`LimitsRow`]: the limits in force, and the capacities that all other rows need | 104 |
//! | 11 | [`QuotaRow`]: a principal's count of participant ids | 14 |
//! | 12 | [`NodeRow`], then the [`QuotaRow::owner`] that the participant counts for | 30 |
//! | 13 | how many ids without a record follow; only after the head, and only if entries name a number | 8 |
//! | 14 | the timestamp and id of a transaction without a record; oldest first, between the records | 24 |
//! | 15 | [`DataRow`]: only after the head, and only if data is in force | 144 |
//! | 16 | [`RecordDataRow`]: the next piece of the data of the next record | 10, then up to [`PIECE_BYTES`] |
//! | 17 | [`BacklogRow`]: a registered participant | 76 |
//! | 18 | [`CellsRow`]: the next six cells of that backlog, less those that are gone | 18, then [`CELL`] for each |
//! | 19 | the cuts that lead to this instance: parent, order number, lossless; last, and only after a restore | 1, then 17 for each |
//! | 20 | as 17, for the whole order; after the participants' | 76 |
//! | 21 | how many cursors follow, and how many were ever dropped; after the backlogs, and only once a cursor has had a name | 16 |
//! | 22 | a cursor: participant, whole order, name, position of its add, mark, rule, since when it stands still | 77 |
//! | 23 | the [`Features`] that are in force for good; right after the head, and only if there are any | 4 |
//! | 24 | service time: the last timestamp, the length of all outages; whether archives relieve backlogs. After row 21, if the archive's format is required | 17 |
//! | 25 | then in place of 22: the same; when it last moved; its timestamp in the archive; since when its backlog is full, whether it is, and whether its quota is a cap | 103 |
//! | 26 | a server, the length of the long data that it has begun, and the next bytes of that; before the backlogs | 5, then up to [`PIECE_BYTES`] |
//! | 27 | how many services there are; after row 23, and only if some participant has a role | 8 |
//! | 28 | the next bytes of the roles and of the services' state, as `ledger::services::image` lays them out; after the rows 26 | 2, then up to [`PIECE_BYTES`] |
//!
//! **Why rows.** Tables have a different layout at every server (their seeds differ), so a table is sent as whole rows,
//! one by one. **Invariants**: every row fits the smallest allowed datagram. **Limits**: [`ROW_MAX`] bytes.
//! Journals store these rows, so every later release must read them.
use ordain_types::{
    FrameNo, NodeId, OrderNo, PARTICIPANTS_MAX, ParticipantSeq, Principal, Refusal, RequestNo, ServerId, SessionId,
    StreamId, Timestamp, TxId, WINDOW,
};

use super::bytes::{Few, Field as _, Fields, Reader};
use super::config::{CONFIG_LEN_MAX, ConfigBody};
use super::history::Ancestry;
use super::{Features, PAYLOAD_MIN, WireError, body_max};

mod data;

pub use data::{
    BacklogRow, CELL, Cap, CellsRow, CursorRow, DataRow, JoinRow, Mark, PIECE_BYTES, Piece, RecordDataRow, ServiceRow,
};

/// The first byte of each row.
mod row_type {
    pub(super) const HEAD: u8 = 1;
    pub(super) const NODE: u8 = 2;
    pub(super) const SESSION: u8 = 3;
    pub(super) const RECORD: u8 = 4;
    pub(super) const SLOTS: u8 = 5;
    pub(super) const CONFIGURATION: u8 = 6;
    pub(super) const MOMENT: u8 = 7;
    pub(super) const STREAM: u8 = 8;
    pub(super) const ENDED: u8 = 9;
    pub(super) const LIMITS: u8 = 10;
    pub(super) const QUOTA: u8 = 11;
    pub(super) const OWNED_NODE: u8 = 12;
    pub(super) const IDS: u8 = 13;
    pub(super) const ID: u8 = 14;
    pub(super) const DATA: u8 = 15;
    pub(super) const RECORD_DATA: u8 = 16;
    pub(super) const BACKLOG: u8 = 17;
    pub(super) const CELLS: u8 = 18;
    pub(super) const ANCESTRY: u8 = 19;
    pub(super) const ORDER_BACKLOG: u8 = 20;
    pub(super) const CURSORS: u8 = 21;
    pub(super) const CURSOR: u8 = 22;
    pub(super) const REQUIRED: u8 = 23;
    pub(super) const SERVICE: u8 = 24;
    pub(super) const LONG_CURSOR: u8 = 25;
    pub(super) const JOIN: u8 = 26;
    pub(super) const ROLES: u8 = 27;
    pub(super) const ROLE_BYTES: u8 = 28;
}

/// Message type of SNAP, for errors.
const SNAP: u8 = 23;
/// The maximum number of parts of a record in one row.
pub const PIECE_PARTS: usize = 16;
/// Slots in half a window.
pub const HALF: usize = WINDOW / 2;
/// Half a window, by request number modulo the window; zero: not in use.
pub type Slots = [u64; HALF];
/// How many counters a head carries.
pub const COUNTED: usize = 6 + Refusal::ALL.len();
/// An upper bound on the length of any row.
const LONGEST_MAX: usize = 480;
/// Longest row of a ledger.
pub const ROW_MAX: usize = 1 + RECORD_LEN + PIECE_PARTS * PART_LEN;

const HEAD_LEN: usize = 7 * 8 + COUNTED * 8;
const NODE_LEN: usize = 28;
const SESSION_LEN: usize = 48 + MASK_LEN;
const MASK_LEN: usize = 4;
const RECORD_LEN: usize = 8 + TxId::LEN + 3;
const PART_LEN: usize = 24;
const MOMENT_LEN: usize = 25;
const STREAM_LEN: usize = 50;
const QUOTA_LEN: usize = 14;
const LIMITS_LEN: usize = 8 + 2 * LIMITS * 8;
/// How many limits a ledger has.
pub const LIMITS: usize = 6;
const _: () = assert!(SESSION_LEN + HALF * 8 < ROW_MAX && HEAD_LEN < ROW_MAX);
const _: () = assert!(1 + CONFIG_LEN_MAX < LONGEST_MAX && ROW_MAX < LONGEST_MAX);
const _: () = assert!(LONGEST_MAX + 48 <= body_max(PAYLOAD_MIN));

/// The totals of a snapshot: the first row.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Head {
    /// The last number given.
    pub last: OrderNo,
    /// The oldest number whose record follows; one past `last` if none does.
    pub first: OrderNo,
    /// Hash of all records so far.
    pub hash: u64,
    /// Timestamp of the last entry delivered.
    pub time: Timestamp,
    /// Parts of all records that follow.
    pub parts: u64,
    /// Participants that follow.
    pub nodes: u64,
    /// Sessions that follow.
    pub sessions: u64,
    /// The ledger's counters.
    pub counters: [u64; COUNTED],
}

impl Head {
    /// How many entries the ledger had delivered.
    #[must_use]
    pub const fn delivered(&self) -> u64 {
        self.counters[0]
    }
}

/// A participant.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeRow {
    /// The participant's id.
    pub id: NodeId,
    /// Where its newest anchors are.
    pub anchors: [u32; 2],
    /// Its latest sequence number.
    pub seq: ParticipantSeq,
    /// Its newest part: the order number in the low 56 bits, the index in that record above them.
    pub last: u64,
}

/// A session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionRow {
    /// The session's id.
    pub id: SessionId,
    /// Its principal.
    pub principal: Principal,
    /// Ledger time of its last use.
    pub last_used: Timestamp,
    /// The delivery that used it last.
    pub touched: u64,
    /// The highest request number that was answered.
    pub highest: RequestNo,
    /// The first half of its window.
    pub slots: Slots,
}

/// A participant's place in a record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PartFields {
    /// The participant's id.
    pub id: NodeId,
    /// If this part is an anchor: the previous anchor.
    pub jump: u32,
    /// Its number in the participant's sequence.
    pub seq: ParticipantSeq,
    /// The participant's previous part: the order number in the low 56 bits, the index in that record above them.
    pub before: u64,
}

/// A record, or some of its parts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordRow {
    /// Timestamp.
    pub ts: Timestamp,
    /// The transaction.
    pub tx: TxId,
    /// How many parts it has.
    pub total: u8,
    /// Index of the first part in this row.
    pub from: u8,
    /// The parts.
    pub parts: Few<PartFields, PIECE_PARTS>,
}

/// The state of the order when the snapshot was taken.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Moment {
    /// The largest timestamp that the sender had given, accepted or promised.
    pub hlc: Timestamp,
    /// The largest timestamp of any entry it ever held.
    pub max_ts: Timestamp,
    /// Timestamp and server of the last entry delivered.
    pub merged: (Timestamp, ServerId),
}

/// A stream that is open, or not delivered to its end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StreamRow {
    /// The stream's id.
    pub stream: StreamId,
    /// All its timestamps are above this.
    pub ts0: Timestamp,
    /// Where it ends, if it is closed.
    pub fin: Option<FrameNo>,
    /// The frame whose entries are delivered next.
    pub next: FrameNo,
    /// The byte of that frame at which the next entry begins; zero: at its first.
    pub offset: u64,
    /// Timestamp of the last entry of the frame before.
    pub done_ts: Timestamp,
}

/// The limits that decide which requests a ledger numbers and what it forgets. Sent before the head.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LimitsRow {
    /// The limits in force, as `protocol::ledger::Limits` lists them.
    pub limits: [u64; LIMITS],
    /// The capacities that a ledger needs to hold the rows that follow.
    pub room: [u64; LIMITS],
    /// No session that is older can begin.
    pub oldest: Timestamp,
}

/// How many participant ids a principal has introduced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QuotaRow {
    /// The principal.
    pub principal: Principal,
    /// Its count.
    pub ids: u32,
    /// The short number by which participants refer to it, from 1.
    pub owner: u16,
}

/// A row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Row {
    /// The totals.
    Head(Head),
    /// A participant.
    Node(NodeRow),
    /// A session.
    Session(SessionRow),
    /// A record, or some of its parts.
    Record(RecordRow),
    /// The second half of the preceding session's window.
    Slots(Slots),
    /// The configuration that the sender had installed.
    Configuration(ConfigBody),
    /// Where the order stood.
    Moment(Moment),
    /// A stream.
    Stream(StreamRow),
    /// A session that its client ended.
    Ended(SessionId),
    /// The limits in force.
    Limits(LimitsRow),
    /// A principal's count of participant ids.
    Quota(QuotaRow),
    /// A participant, and the [`QuotaRow::owner`] that it counts for.
    OwnedNode(NodeRow, u16),
    /// How many transactions before the first record are remembered by their ids.
    Ids(u64),
    /// One of them.
    Id(Timestamp, TxId),
    /// The features that every server must support.
    Required(Features),
    /// The limits of data, and the totals of the three rows below.
    Data(DataRow),
    /// A piece of the next record's data.
    RecordData(RecordDataRow),
    /// The next bytes of a server's join buffer.
    Join(JoinRow),
    /// How many services there are.
    Roles(u64),
    /// The next bytes of the roles, and of the state of the services.
    RoleBytes(Piece),
    /// A registered participant.
    Backlog(BacklogRow),
    /// Cells of its backlog.
    Cells(CellsRow),
    /// How many cursors follow, and how many were ever dropped. Without this row, each backlog has one without a name.
    Cursors(u64, u64),
    /// One of them.
    Cursor(CursorRow),
    /// Service time.
    Service(ServiceRow),
    /// A cursor after that row, and what limits its backlog.
    LongCursor((CursorRow, Cap)),
    /// The instances that this one continues.
    Ancestry(Ancestry),
}

impl Row {
    /// Bytes it takes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        1 + match self {
            Self::Head(_) => HEAD_LEN,
            Self::Node(_) => NODE_LEN,
            Self::Session(row) => SESSION_LEN + slots_len(&row.slots),
            Self::Slots(slots) => MASK_LEN + slots_len(slots),
            Self::Configuration(body) => body.len(),
            Self::Moment(_) => MOMENT_LEN,
            Self::Stream(_) => STREAM_LEN,
            Self::Ended(_) => SessionId::LEN,
            Self::Limits(_) => LIMITS_LEN,
            Self::Quota(_) => QUOTA_LEN,
            Self::OwnedNode(..) => NODE_LEN + 2,
            Self::Ancestry(ancestry) => ancestry.len(),
            Self::Ids(_) | Self::Roles(_) => 8,
            Self::RoleBytes(bytes) => bytes.len(),
            Self::Required(_) => Features::LEN,
            Self::Id(..) => 8 + TxId::LEN,
            Self::Data(_) => DataRow::LEN,
            Self::RecordData(row) => Principal::LEN + row.bytes.len(),
            Self::Join(row) => ServerId::LEN + u16::LEN + row.bytes.len(),
            Self::Backlog(_) => BacklogRow::LEN,
            Self::Cursors(..) => 16,
            Self::Cursor(_) => CursorRow::LEN,
            Self::Service(_) => ServiceRow::LEN,
            Self::LongCursor(_) => <(CursorRow, Cap)>::LEN,
            Self::Cells(row) => Mark::LEN + row.bytes.len(),
            Self::Record(row) => RECORD_LEN + PART_LEN * row.parts.len(),
        }
    }

    /// Writes it at the start of `buf`: returns its length, or `None` if it does not fit.
    #[must_use]
    pub fn write(&self, buf: &mut [u8]) -> Option<usize> {
        let len = self.bytes();
        let mut f = Fields::new(buf.get_mut(..len)?);
        let f = match self {
            Self::Head(row) => {
                f.field(row_type::HEAD)
                    .field(row.last)
                    .field(row.first)
                    .field(row.hash)
                    .field(row.time)
                    .field(row.parts);
                f.field(row.nodes).field(row.sessions).all(&row.counters)
            }
            Self::Node(row) => f.field(row_type::NODE).field(row.id).all(&row.anchors).field(row.seq).field(row.last),
            Self::Session(row) => {
                f.field(row_type::SESSION).field(row.id).field(row.principal).field(row.last_used).field(row.touched);
                write_slots(f.field(row.highest), &row.slots)
            }
            Self::Slots(slots) => write_slots(f.field(row_type::SLOTS), slots),
            Self::Configuration(body) => {
                body.write(f.field(row_type::CONFIGURATION));
                &mut f
            }
            Self::Moment(row) => {
                f.field(row_type::MOMENT).field(row.hlc).field(row.max_ts).field(row.merged.0).field(row.merged.1)
            }
            Self::Stream(row) => {
                f.field(row_type::STREAM)
                    .field(row.stream)
                    .field(row.ts0)
                    .field(u8::from(row.fin.is_some()))
                    .field(0_u8);
                f.field(row.fin.unwrap_or_default()).field(row.next).field(row.offset).field(row.done_ts)
            }
            Self::Ended(id) => f.field(row_type::ENDED).field(*id),
            Self::Limits(row) => f.field(row_type::LIMITS).all(&row.limits).all(&row.room).field(row.oldest),
            Self::Quota(row) => f.field(row_type::QUOTA).field(row.principal).field(row.ids).field(row.owner),
            Self::OwnedNode(row, owner) => f
                .field(row_type::OWNED_NODE)
                .field(row.id)
                .all(&row.anchors)
                .field(row.seq)
                .field(row.last)
                .field(*owner),
            Self::Required(features) => f.field(row_type::REQUIRED).field(*features),
            Self::Roles(services) => f.field(row_type::ROLES).field(*services),
            Self::RoleBytes(bytes) => bytes.write(f.field(row_type::ROLE_BYTES)),
            Self::Ids(count) => f.field(row_type::IDS).field(*count),
            Self::Id(ts, tx) => f.field(row_type::ID).field(*ts).field(*tx),
            Self::Data(row) => f.field(row_type::DATA).field(*row),
            Self::RecordData(row) => row.bytes.write(f.field(row_type::RECORD_DATA).field(row.sender)),
            Self::Join(row) => row.bytes.write(f.field(row_type::JOIN).field(row.server).field(row.total)),
            Self::Backlog(row) => {
                f.field(if row.is_order { row_type::ORDER_BACKLOG } else { row_type::BACKLOG }).field(*row)
            }
            Self::Cursors(count, dropped) => f.field(row_type::CURSORS).field(*count).field(*dropped),
            Self::Cursor(row) => f.field(row_type::CURSOR).field(*row),
            Self::Service(row) => f.field(row_type::SERVICE).field(*row),
            Self::LongCursor(row) => f.field(row_type::LONG_CURSOR).field(*row),
            Self::Cells(row) => row.bytes.write(f.field(row_type::CELLS).field(row.gone)),
            Self::Ancestry(ancestry) => ancestry.write(f.field(row_type::ANCESTRY)),
            Self::Record(row) => {
                f.field(row_type::RECORD)
                    .field(row.ts)
                    .field(row.tx)
                    .field(row.total)
                    .field(row.from)
                    .field(row.parts.count());
                for part in row.parts.as_slice() {
                    f.field(part.id).field(part.jump).field(part.seq).field(part.before);
                }
                &mut f
            }
        };
        f.done();
        Some(len)
    }
}

fn mask(slots: &Slots) -> u32 {
    slots.iter().enumerate().filter(|(_, slot)| **slot != 0).fold(0, |mask, (index, _)| mask | (1 << index))
}

const _: () = assert!(HALF == 32, "a mask of half a window is one word");

fn slots_len(slots: &Slots) -> usize {
    8 * mask(slots).count_ones() as usize
}

fn write_slots<'f, 'b>(f: &'f mut Fields<'b>, slots: &Slots) -> &'f mut Fields<'b> {
    f.field(mask(slots));
    for slot in slots.iter().filter(|slot| **slot != 0) {
        f.field(*slot);
    }
    f
}

/// Reads a bit mask of the slots in use, and then their values. Zero means unused, so it is invalid as a value.
fn read_slots(r: &mut Reader<'_>) -> Result<Slots, WireError> {
    let mut slots = [0; HALF];
    let used: u32 = r.field("slots in use")?;
    for (index, slot) in slots.iter_mut().enumerate().filter(|(index, _)| used & (1 << index) != 0) {
        *slot = r.field("slot")?;
        if *slot == 0 {
            return Err(r.out_of_range("slot", u64::try_from(index).unwrap_or(0), 1, usize::MAX));
        }
    }
    Ok(slots)
}

/// The rows in these bytes, each validated when it is reached; stop at the first error.
pub fn rows(bytes: &[u8]) -> impl Iterator<Item = Result<Row, WireError>> {
    let mut r = Reader::new(SNAP, bytes);
    let mut failed = false;
    core::iter::from_fn(move || {
        if failed || r.rest().is_empty() {
            return None;
        }
        let row = read(&mut r);
        failed = row.is_err();
        Some(row)
    })
}

fn read_stream(r: &mut Reader<'_>) -> Result<StreamRow, WireError> {
    let stream = r.field("stream")?;
    let ts0 = r.field("stream ts0")?;
    let closed: u8 = r.field("closed")?;
    let zero: u8 = r.field("reserved")?;
    let fin: FrameNo = r.field("fin")?;
    if closed > 1 || zero != 0 || (closed == 0 && fin.get() != 0) {
        return Err(r.out_of_range("closed", closed, 0, 1));
    }
    Ok(StreamRow {
        stream,
        ts0,
        fin: (closed == 1).then_some(fin),
        next: r.field("next")?,
        offset: r.field("offset")?,
        done_ts: r.field("done ts")?,
    })
}

fn read_node(r: &mut Reader<'_>) -> Result<NodeRow, WireError> {
    Ok(NodeRow {
        id: r.field("node")?,
        anchors: r.fields("anchors")?,
        seq: r.field("node seq")?,
        last: r.field("node last")?,
    })
}

fn read_record(r: &mut Reader<'_>) -> Result<RecordRow, WireError> {
    let ts = r.field("ts")?;
    let tx = r.field("tx")?;
    let total: u8 = r.field("total")?;
    let from: u8 = r.field("from")?;
    let count: u8 = r.field("count")?;
    r.within("total", total.into(), 1, PARTICIPANTS_MAX)?;
    if count == 0 || u16::from(from) + u16::from(count) > u16::from(total) {
        return Err(r.out_of_range("count", count, 1, usize::from(total)));
    }
    let mut parts = Few::new();
    for _ in 0..count {
        let part = PartFields {
            id: r.field("part id")?,
            jump: r.field("part jump")?,
            seq: r.field("part seq")?,
            before: r.field("part before")?,
        };
        parts.push(part).map_err(|_| r.out_of_range("count", count, 1, PIECE_PARTS))?;
    }
    Ok(RecordRow { ts, tx, total, from, parts })
}

fn read(r: &mut Reader<'_>) -> Result<Row, WireError> {
    Ok(match r.field::<u8>("row type")? {
        row_type::HEAD => Row::Head(Head {
            last: r.field("last")?,
            first: r.field("first")?,
            hash: r.field("hash")?,
            time: r.field("time")?,
            parts: r.field("parts")?,
            nodes: r.field("nodes")?,
            sessions: r.field("sessions")?,
            counters: r.fields("counters")?,
        }),
        row_type::NODE => Row::Node(read_node(r)?),
        row_type::SESSION => Row::Session(SessionRow {
            id: r.field("session")?,
            principal: r.field("principal")?,
            last_used: r.field("last used")?,
            touched: r.field("touched")?,
            highest: r.field("highest")?,
            slots: read_slots(r)?,
        }),
        row_type::RECORD => Row::Record(read_record(r)?),
        row_type::SLOTS => Row::Slots(read_slots(r)?),
        row_type::CONFIGURATION => Row::Configuration(ConfigBody::read(r)?),
        row_type::MOMENT => Row::Moment(Moment {
            hlc: r.field("hlc")?,
            max_ts: r.field("max ts")?,
            merged: (r.field("merged ts")?, r.field("merged k")?),
        }),
        row_type::STREAM => Row::Stream(read_stream(r)?),
        row_type::ENDED => Row::Ended(r.field("ended session")?),
        row_type::LIMITS => {
            Row::Limits(LimitsRow { limits: r.fields("limit")?, room: r.fields("limit")?, oldest: r.field("oldest")? })
        }
        row_type::QUOTA => {
            Row::Quota(QuotaRow { principal: r.field("principal")?, ids: r.field("ids")?, owner: r.field("owner")? })
        }
        row_type::OWNED_NODE => Row::OwnedNode(read_node(r)?, r.field("owner")?),
        row_type::IDS => Row::Ids(r.field("ids")?),
        row_type::ID => Row::Id(r.field("ts")?, r.field("tx")?),
        row_type::DATA => Row::Data(r.field("data")?),
        row_type::RECORD_DATA => Row::RecordData(RecordDataRow { sender: r.field("sender")?, bytes: Piece::read(r)? }),
        row_type::BACKLOG => Row::Backlog(r.field("backlog")?),
        row_type::ORDER_BACKLOG => Row::Backlog(BacklogRow { is_order: true, ..r.field("backlog")? }),
        row_type::CELLS => Row::Cells(CellsRow { gone: r.field("gone")?, bytes: Piece::read(r)? }),
        row_type::ANCESTRY => Row::Ancestry(Ancestry::read(r)?),
        row_type::CURSORS => Row::Cursors(r.field("cursors")?, r.field("dropped")?),
        row_type::CURSOR => Row::Cursor(r.field("cursor")?),
        row_type::REQUIRED => Row::Required(r.field("features")?),
        row_type::SERVICE => Row::Service(r.field("service time")?),
        row_type::LONG_CURSOR => Row::LongCursor(r.field("cursor")?),
        row_type::JOIN => {
            Row::Join(JoinRow { server: r.field("k")?, total: r.field("total")?, bytes: Piece::read(r)? })
        }
        row_type::ROLES => Row::Roles(r.field("services")?),
        row_type::ROLE_BYTES => Row::RoleBytes(Piece::read(r)?),
        other => return Err(r.out_of_range("row type", other, row_type::HEAD.into(), row_type::ROLE_BYTES.into())),
    })
}

#[cfg(test)]
mod tests {
    use alloc::vec;
    use alloc::vec::Vec;

    use super::*;

    fn samples() -> Vec<Row> {
        let part = |id: u32| PartFields {
            id: NodeId::new(id),
            jump: id * 3,
            seq: ParticipantSeq::new(u64::from(id) + 1),
            before: u64::from(id) << 40,
        };
        let mut parts = Few::new();
        for id in 0..16 {
            parts.push(part(id)).unwrap();
        }
        let mut slots = [0; HALF];
        slots[0] = 5;
        slots[31] = u64::MAX;
        let session = SessionRow {
            id: SessionId { created: Timestamp::new(1), nonce: 2 },
            principal: Principal::new(3),
            last_used: Timestamp::new(4),
            touched: 5,
            highest: RequestNo::new(6),
            slots,
        };
        vec![
            Row::Head(Head { last: OrderNo::new(9), hash: 7, counters: [3; COUNTED], ..Head::default() }),
            Row::Node(NodeRow { id: NodeId::new(1), anchors: [2, 3], seq: ParticipantSeq::new(4), last: 5 }),
            Row::Session(session),
            Row::Slots(slots),
            Row::Moment(Moment { hlc: Timestamp::new(1), max_ts: Timestamp::new(2), ..Moment::default() }),
            Row::Stream(StreamRow { fin: Some(FrameNo::new(0)), next: FrameNo::new(1), ..StreamRow::default() }),
            Row::Stream(StreamRow { next: FrameNo::new(9), offset: 40, ..StreamRow::default() }),
            Row::Ended(SessionId { created: Timestamp::new(8), nonce: 9 }),
            Row::Required(Features::IN_ORDER),
            Row::Ancestry(Ancestry::default().then(ordain_types::Cut::default())),
            Row::Join(JoinRow { server: ServerId::default(), total: 2_000, bytes: Piece::of(&[1; PIECE_BYTES]) }),
            Row::Roles(2),
            Row::RoleBytes(Piece::of(&[2; PIECE_BYTES])),
            Row::Ids(3),
            Row::Id(Timestamp::new(4), TxId::new([5; 16])),
            Row::Quota(QuotaRow { principal: Principal::new(3), ids: 4, owner: 5 }),
            Row::OwnedNode(NodeRow { id: NodeId::new(1), last: 5, ..NodeRow::default() }, 6),
            Row::Limits(LimitsRow { limits: [1, 2, 3, 4, 5, 6], room: [7; LIMITS], oldest: Timestamp::new(8) }),
            Row::Record(RecordRow { ts: Timestamp::new(1), tx: TxId::new([2; 16]), total: 40, from: 8, parts }),
        ]
    }

    #[test]
    fn rows_come_back_as_they_were_written() {
        let mut bytes = vec![0; 9 * ROW_MAX];
        let mut len = 0;
        for row in samples() {
            assert!(row.bytes() <= ROW_MAX);
            assert_eq!(row.write(&mut bytes[len..len + row.bytes() - 1]), None, "too short");
            len += row.write(&mut bytes[len..]).unwrap();
        }
        let read: Vec<Row> = rows(&bytes[..len]).map(Result::unwrap).collect();
        assert_eq!(read, samples());
    }

    #[test]
    fn invalid_rows_are_refused_and_nothing_after_them_is_read() {
        let mut bytes = vec![0; 9 * ROW_MAX];
        let mut len = 0;
        for row in samples() {
            len += row.write(&mut bytes[len..]).unwrap();
        }
        for cut in 0..len {
            assert!(rows(&bytes[..cut]).filter(Result::is_err).count() <= 1);
        }
        let mut random = fastrand::Rng::with_seed(3);
        for _ in 0..20_000 {
            let mut spoilt = bytes[..len].to_vec();
            for _ in 0..random.usize(1..4) {
                spoilt[random.usize(0..len)] = random.u8(..);
            }
            assert!(rows(&spoilt).filter(Result::is_err).count() <= 1);
        }
        assert!(rows(&[15]).next().unwrap().is_err());
    }
}
