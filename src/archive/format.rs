//! The bytes of a file, version 1. `docs/reference/archive-format.md` has the layout.
//!
//! **Why a checksum for each transaction.** A reader of one participant then reads nothing but its own.
//! **Why it covers salt and offset.** After a crash, a file may show blocks of another file, or its own in other places.
//! The origin and the index have the inverted salt, so that neither passes for a transaction.
//! **Why the origin needs no new version.** Every release finds the first record by the index, or by its checksum.

use ordain_types::TxId;
use ordain_wire::transaction::{TRANSACTION_MAX, TransactionView, len_of};
use xxhash_rust::xxh3::xxh3_64;

use crate::name::Name;

const MAGIC: [u8; 8] = *b"ORDAINAR";
const VERSION: u32 = 1;
/// No file is larger: a server closes one at 32 MiB.
pub const FILE_MAX: u32 = 33 << 20;
pub(crate) const HEADER_LEN: u32 = 24;
pub(crate) const CHECK_LEN: usize = 4;
pub(crate) const RECORD_MAX: usize = CHECK_LEN + TRANSACTION_MAX;
/// The index has the offset of one in so many transactions.
pub(crate) const MARK_EVERY: u32 = 64;
/// The words of the index in one page, after its checksum.
pub(crate) const PAGE_WORDS: usize = 255;
pub(crate) const PAGE_LEN: usize = CHECK_LEN + 4 * PAGE_WORDS;
/// The words of one participant in the index: id, first sequence number (two), first offset's place, count.
pub(crate) const RUN_WORDS: u32 = 5;
pub(crate) const TRAILER_LEN: usize = 16;

pub(crate) fn header(name: &Name) -> Vec<u8> {
    [&MAGIC[..], &VERSION.to_le_bytes(), &name.salt.to_le_bytes(), &name.instance.get().to_le_bytes()].concat()
}

fn salted(hash: u64, salt: u64) -> u32 {
    ((hash ^ salt).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) as u32
}

/// A length or a count within a file.
pub(crate) fn narrow(count: usize) -> u32 {
    u32::try_from(count).expect("a file is far smaller")
}

fn checksum(salt: u32, offset: u32, bytes: &[u8]) -> [u8; CHECK_LEN] {
    salted(xxh3_64(bytes), u64::from(salt) << 32 | u64::from(offset)).to_le_bytes()
}

/// Writes the checksum of a block that lies at `offset` into its first bytes.
pub(crate) fn seal(salt: u32, offset: u32, block: &mut [u8]) {
    let (check, bytes) = block.split_at_mut(CHECK_LEN);
    check.copy_from_slice(&checksum(salt, offset, bytes));
}

/// The bytes of such a block after its checksum, if that is right.
pub(crate) fn unseal(salt: u32, offset: u32, block: &[u8]) -> Option<&[u8]> {
    let (check, bytes) = block.split_first_chunk()?;
    (checksum(salt, offset, bytes) == *check).then_some(bytes)
}

/// The length of the record that `bytes` begin with, checksum included.
pub(crate) fn record_len(bytes: &[u8]) -> Option<usize> {
    Some(CHECK_LEN + len_of(bytes.get(CHECK_LEN..)?.first_chunk()?))
}

pub(crate) fn view(transaction: &[u8]) -> Option<TransactionView<'_>> {
    Some(TransactionView::split(transaction).ok()??.0)
}

/// The transaction of the record that `bytes` begin with, if that is sound and belongs at this offset of this file.
pub(crate) fn record<'a>(name: &Name, offset: u32, bytes: &'a [u8]) -> Option<(&'a [u8], TransactionView<'a>)> {
    // A scan tries every byte of a damaged stretch, so the cheapest test comes first.
    let order = u64::from_le_bytes(*bytes.get(CHECK_LEN..)?.first_chunk()?);
    if order < name.first || order > name.most() {
        return None;
    }
    let encoded = unseal(name.salt, offset, bytes.get(..record_len(bytes)?)?)?;
    Some((encoded, view(encoded)?))
}

pub(crate) fn hash_of(salt: u32, tx: TxId) -> u32 {
    salted(xxh3_64(&tx.bytes()), salt.into())
}

pub(crate) fn word(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes.as_chunks().0[at])
}

/// Where the parts of a closed file are. Places in the index count its words.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Layout {
    /// The offset after the last record.
    pub(crate) end: u32,
    pub(crate) count: u32,
    pub(crate) participants: u32,
    /// How many offsets the participants have together.
    pub(crate) parts: u32,
}

impl Layout {
    pub(crate) const fn buckets(self) -> u32 {
        self.count / 32 + 1
    }

    /// Scales a hash to the number of buckets.
    pub(crate) fn bucket(self, hash: u32) -> u32 {
        ((u64::from(hash) * u64::from(self.buckets())) >> 32) as u32
    }

    /// Where the starts of the buckets are. The offset of every `MARK_EVERY`th record comes before them.
    pub(crate) const fn buckets_at(self) -> u32 {
        self.count.div_ceil(MARK_EVERY)
    }

    /// Where the ids are. They follow the start of each bucket, and the end of the last.
    pub(crate) const fn ids_at(self) -> u32 {
        self.buckets_at() + self.buckets() + 1
    }

    /// Where the participants' rows are. Each id before them takes two words: its hash and its offset.
    pub(crate) const fn runs_at(self) -> u32 {
        self.ids_at() + 2 * self.count
    }

    pub(crate) const fn parts_at(self) -> u32 {
        self.runs_at() + RUN_WORDS * self.participants
    }

    pub(crate) const fn words(self) -> usize {
        (self.parts_at() + self.parts) as usize
    }

    pub(crate) const fn file_len(self) -> u64 {
        let words = self.words();
        self.end as u64 + (4 * words + CHECK_LEN * words.div_ceil(PAGE_WORDS) + TRAILER_LEN) as u64
    }
}
