//! What passes between the order thread and the archive's. Every job comes back, so its memory is allocated once.

use ordain_types::{Instance, LocalTime, OrderNo, ServerSet, Timestamp};
use ordain_wire::archive::Health;
use ordain_wire::history::Ancestry;
use ordain_wire::records::Lookup;

use crate::format::{self, CHECK_LEN, RECORD_MAX};
use crate::store::Walk;

#[derive(Debug)]
pub enum Job {
    /// Transactions that the ledger has numbered.
    Append(Batch),
    /// Transactions from a peer, for a hole.
    Patch(Batch),
    /// Transactions from a backlog, which need not be consecutive. Its id comes back as 0 unless all are synced.
    Backfill(Batch),
    Read(Box<Chunk>),
    Exchange(Box<Exchange>),
}

/// Memory whose pages are present, so that the order thread takes no page faults.
fn touched(bytes: usize) -> Vec<u8> {
    let mut memory = vec![1; bytes.max(2 * RECORD_MAX)];
    memory.clear();
    memory
}

/// Consecutive transactions, each behind the space for its checksum.
#[derive(Debug)]
pub struct Batch {
    /// The [`Status::feed`] or the [`Wanted::id`] that it belongs to.
    pub id: u64,
    pub(crate) bytes: Vec<u8>,
}

impl Batch {
    #[must_use]
    pub fn new(bytes: usize) -> Self {
        Self { id: 0, bytes: touched(bytes) }
    }

    #[inline]
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Whether any transaction fits.
    #[inline]
    #[must_use]
    pub const fn has_room(&self) -> bool {
        self.bytes.capacity() - self.bytes.len() >= RECORD_MAX
    }

    #[inline]
    pub fn push(&mut self, transaction: &[u8]) {
        self.bytes.extend_from_slice(&[0; CHECK_LEN]);
        self.bytes.extend_from_slice(transaction);
    }

    pub fn clear(&mut self) {
        self.bytes.clear();
    }

    /// Each transaction with its order number, and where its record ends.
    pub(crate) fn transactions(&self) -> impl Iterator<Item = (u64, &[u8], usize)> {
        let mut end = 0;
        std::iter::from_fn(move || {
            let start = end;
            end += format::record_len(&self.bytes[start..])?;
            let bytes = self.bytes.get(start + CHECK_LEN..end)?;
            Some((u64::from_le_bytes(*bytes.first_chunk()?), bytes, end))
        })
    }
}

/// What to read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ask {
    pub lookup: Lookup,
    /// For an id: its first place after this number. Otherwise its last place is found.
    pub after: Option<OrderNo>,
    /// About so many bytes are wanted.
    pub bytes: usize,
    /// The sequence may have begun again, so what lies before a hole need not belong to it.
    pub stops_at_holes: bool,
}

/// What is known of the numbers that an archive lacks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Gaps {
    /// It is fetching them.
    #[default]
    Filling,
    /// The servers that it could ask lack them too.
    Left,
    /// All servers lack them.
    Final,
}

/// What a read has found.
#[derive(Clone, Copy, Debug, Default)]
pub struct Found {
    /// The numbers of the transactions in the chunk, in the sequence that was read.
    pub from: u64,
    pub next: u64,
    /// The last order number that the archive has been given.
    pub through: OrderNo,
    /// For an id after a number: no transaction from there up to `through` is missing.
    pub is_whole: bool,
    pub gaps: Gaps,
    /// It has had no room for the newest, which are no gap yet.
    pub is_full: bool,
    /// [`View::keep_from`]. It does not look for what is older.
    pub keep_from: Option<Timestamp>,
}

/// One read.
#[derive(Debug)]
pub struct Chunk {
    pub ask: Ask,
    /// `None` if the archive cannot tell at the moment.
    pub found: Option<Found>,
    /// Encoded transactions.
    pub bytes: Vec<u8>,
    /// For the caller.
    pub slot: usize,
    pub(crate) walk: Option<Walk>,
}

impl Chunk {
    #[must_use]
    pub fn new(bytes: usize) -> Box<Self> {
        let ask = Ask { lookup: Lookup::Order(OrderNo::default()), after: None, bytes, stops_at_holes: false };
        Box::new(Self { ask, found: None, bytes: touched(bytes), slot: 0, walk: None })
    }

    pub(crate) fn has_room(&self) -> bool {
        self.bytes.len() < self.ask.bytes.max(1) && self.bytes.capacity() - self.bytes.len() >= RECORD_MAX
    }
}

/// What a member knows, and its archive needs.
#[derive(Clone, Copy, Debug, Default)]
pub struct View {
    pub instance: Instance,
    pub ancestry: Ancestry,
    /// It changes when the ledger is replaced.
    pub generation: u64,
    /// How many entries the ledger has delivered, and its last order number.
    pub delivered: u64,
    pub last: OrderNo,
    /// Cursors need the transactions from this timestamp on.
    pub keep_from: Option<Timestamp>,
    /// That includes every cursor that an earlier process has promised anything.
    pub is_current: bool,
    pub now: LocalTime,
    pub clock: Timestamp,
    /// The peers whose archives can be read.
    pub peers: ServerSet,
    /// The least [`Status::oldest`] among them, and the least [`Status::from`].
    pub peers_reach: [OrderNo; 2],
    /// All that was appended is to be synced now.
    pub syncs: bool,
    /// The [`Wanted::id`] that is done, and whether every peer has answered.
    pub fetched: Option<(u64, bool)>,
}

impl View {
    /// The last number that the files of an instance share with this history.
    pub(crate) fn shared_with(&self, instance: Instance) -> u64 {
        if instance == self.instance {
            u64::MAX
        } else {
            self.ancestry.cut_of(instance).map_or(0, |cut| cut.order.get())
        }
    }
}

/// Order numbers to fetch from the peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Wanted {
    pub id: u64,
    pub first: u64,
    pub last: u64,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Status {
    pub health: Health,
    /// When this changes, appending begins again: at `resume`, or as near to it as the ledger can.
    pub feed: u64,
    pub resume: OrderNo,
    /// [`View::delivered`].
    pub seen: u64,
    /// The oldest transaction; zeros if there is none.
    pub oldest: OrderNo,
    pub oldest_ts: Timestamp,
    /// All from the one number up to the other is synced.
    pub from: OrderNo,
    pub synced: OrderNo,
    /// How many transactions between the oldest and the newest are missing.
    pub missing: u64,
    /// The size of all files, of those that cursors need, and the most that setting and disk allow.
    pub bytes: u64,
    pub needed_bytes: u64,
    pub limit_bytes: u64,
    /// How many damaged files were found, and how many transactions were fetched.
    pub damaged: u64,
    pub fetched: u64,
    pub wanted: Option<Wanted>,
}

/// A view goes to the archive, and its status comes back.
#[derive(Debug, Default)]
pub struct Exchange {
    pub view: View,
    pub status: Status,
}
