//! The bytes of a file. `docs/reference/archive-format.md` has the layout.
//!
//! **Why a checksum for each transaction.** A reader of one participant then reads nothing but its own.
//! **Why it covers salt and offset.** After a crash, a file may show blocks of another file, or its own in other
//! places. The origin and the index have the inverted salt, so that neither passes for a transaction.
//!
//! **Old files.** Format 2 is written, and format 1 is read as well. It has the same layout, with another number in the
//! header, and with the checksums of its records not inverted. Only [`begins_header`] and [`record`] know of it.

use ordain_types::TxId;
use ordain_wire::transaction::{LONG_TRANSACTION_MAX, TRANSACTION_MAX, TransactionView, len_of};
use xxhash_rust::xxh3::xxh3_64;

use crate::name::Name;

const MAGIC: [u8; 8] = *b"ORDAINAR";
const FORMAT: u32 = 2;
/// No file is larger: a server closes one at 32 MiB.
pub const FILE_MAX: u32 = 33 << 20;
pub(crate) const HEADER_LEN: u32 = 24;
pub(crate) const CHECK_LEN: usize = 4;
/// The longest record without long data, and the longest of all.
pub(crate) const SHORT_RECORD_MAX: usize = CHECK_LEN + TRANSACTION_MAX;
pub(crate) const RECORD_MAX: usize = CHECK_LEN + LONG_TRANSACTION_MAX;
/// The index has the offset of one in so many transactions.
pub(crate) const MARK_EVERY: u32 = 64;
/// The words of the index in one page, after its checksum.
pub(crate) const PAGE_WORDS: usize = 255;
pub(crate) const PAGE_LEN: usize = CHECK_LEN + 4 * PAGE_WORDS;
/// The words of one participant in the index: id, first sequence number (two), first offset's place, count.
pub(crate) const RUN_WORDS: u32 = 5;
pub(crate) const TRAILER_LEN: usize = 16;

fn header_in(format: u32, name: &Name) -> Vec<u8> {
    [&MAGIC[..], &format.to_le_bytes(), &name.salt.to_le_bytes(), &name.instance.get().to_le_bytes()].concat()
}

/// The header of a new file.
pub(crate) fn header(name: &Name) -> Vec<u8> {
    header_in(FORMAT, name)
}

/// Whether `bytes` are this file's header in any format, or the beginning of that.
pub(crate) fn begins_header(name: &Name, bytes: &[u8]) -> bool {
    (1..=FORMAT).any(|format| header_in(format, name).starts_with(bytes))
}

/// The memory of a batch or a chunk that is full at about `bytes`. It has spare room for one long transaction, so that
/// whatever comes next fits a buffer that is not full.
#[must_use]
pub const fn buffer_len(bytes: usize) -> usize {
    let least = 2 * SHORT_RECORD_MAX;
    let for_short = if bytes < least { least } else { bytes };
    for_short + RECORD_MAX - SHORT_RECORD_MAX
}

fn salted(hash: u64, salt: u64) -> u32 {
    ((hash ^ salt).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) as u32
}

/// A length or a count within a file.
pub(crate) fn narrow(count: usize) -> u32 {
    u32::try_from(count).expect("a file is far smaller")
}

fn checksum(salt: u32, offset: u32, bytes: &[u8]) -> u32 {
    salted(xxh3_64(bytes), u64::from(salt) << 32 | u64::from(offset))
}

/// Writes the checksum of a block that lies at `offset` into its first bytes.
pub(crate) fn seal(salt: u32, offset: u32, block: &mut [u8]) {
    let (check, bytes) = block.split_at_mut(CHECK_LEN);
    check.copy_from_slice(&checksum(salt, offset, bytes).to_le_bytes());
}

/// Like [`seal`], for a record, whose checksum is inverted.
#[inline]
pub(crate) fn seal_record(salt: u32, offset: u32, record: &mut [u8]) {
    let (check, bytes) = record.split_at_mut(CHECK_LEN);
    check.copy_from_slice(&(!checksum(salt, offset, bytes)).to_le_bytes());
}

/// The bytes of a block after its checksum, if that is right.
pub(crate) fn unseal(salt: u32, offset: u32, block: &[u8]) -> Option<&[u8]> {
    let (check, bytes) = block.split_first_chunk()?;
    (checksum(salt, offset, bytes) == u32::from_le_bytes(*check)).then_some(bytes)
}

/// The length of the record that `bytes` begin with, checksum included.
pub(crate) fn record_len(bytes: &[u8]) -> Option<usize> {
    Some(CHECK_LEN + len_of(bytes.get(CHECK_LEN..)?.first_chunk()?))
}

pub(crate) fn view(transaction: &[u8]) -> Option<TransactionView<'_>> {
    Some(TransactionView::split(transaction).ok()??.0)
}

/// Whether `bytes` reach to the end of their first record, by the length that it claims.
#[inline(always)]
pub(crate) fn has_record(bytes: &[u8]) -> bool {
    record_len(bytes).is_some_and(|len| len <= bytes.len())
}

/// A record that has passed its checksum.
pub(crate) struct Sound<'a> {
    pub(crate) encoded: &'a [u8],
    pub(crate) transaction: TransactionView<'a>,
}

/// The record that `bytes` begin with, if that is sound and belongs at this offset of this file.
#[inline]
pub(crate) fn record<'a>(name: &Name, offset: u32, bytes: &'a [u8]) -> Option<Sound<'a>> {
    // A scan tries every byte of a damaged stretch, so the cheapest tests come first.
    let order = u64::from_le_bytes(*bytes.get(CHECK_LEN..)?.first_chunk()?);
    if order < name.first || order > name.most() {
        return None;
    }
    let (check, encoded) = bytes.get(..record_len(bytes)?)?.split_first_chunk()?;
    let transaction = view(encoded)?;
    let found = u32::from_le_bytes(*check);
    let in_format_1 = checksum(name.salt, offset, encoded);
    // Either form passes whatever the header says, so that a damaged header hides no record.
    let is_sound = found == !in_format_1 || found == in_format_1;
    is_sound.then_some(Sound { encoded, transaction })
}

pub(crate) fn hash_of(salt: u32, tx: TxId) -> u32 {
    hasher_of(tx)(salt)
}

/// Gives an id's hash in each of many files, by the file's salt.
#[inline]
pub(crate) fn hasher_of(tx: TxId) -> impl Fn(u32) -> u32 {
    let hash = xxh3_64(&tx.bytes());
    move |salt| salted(hash, salt.into())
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
