//! What a subscriber is handed: batches of transactions, and the bookmark to save after each.

use std::fmt;

use ordain_types::{NodeId, OrderNo, ParticipantSeq, Principal, Timestamp, TxId};
use ordain_wire::transaction::TransactionView;

use super::bookmark::{Bookmark, Position};

/// An ordered transaction, with its data.
#[derive(Clone, Copy, Debug, Eq)]
#[non_exhaustive]
pub struct Transaction<'a> {
    /// Its order number.
    pub order: OrderNo,
    /// Its timestamp, in cluster time.
    pub ts: Timestamp,
    /// Its id.
    pub tx: TxId,
    /// Its number in the sequence that is being read. Without a participant, this is its order number.
    pub seq: ParticipantSeq,
    /// The principal that sent it, if it has data.
    pub sender: Option<Principal>,
    /// Its data; empty if it has none.
    pub data: &'a [u8],
    #[doc(hidden)]
    pub view: TransactionView<'a>,
    bookmark: Bookmark,
}

/// The sequence in which it was read does not count, only its number there.
impl PartialEq for Transaction<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.order == other.order
            && self.ts == other.ts
            && self.tx == other.tx
            && self.seq == other.seq
            && self.sender == other.sender
            && self.data == other.data
            && self.view == other.view
    }
}

impl<'a> Transaction<'a> {
    /// The bookmark after it, for a participant that commits each transaction by itself.
    #[must_use]
    pub const fn bookmark(&self) -> Bookmark {
        self.bookmark
    }

    /// Its participants in the order of the request, each with the transaction's number in its sequence.
    pub fn parts(&self) -> impl ExactSizeIterator<Item = (NodeId, ParticipantSeq)> + Clone + use<'a> {
        self.view.parts()
    }
}

/// Consecutive transactions of one sequence. It owns its bytes, so it can be kept, or sent to another thread.
#[derive(Clone, Eq)]
#[non_exhaustive]
pub struct Batch {
    /// Whole, validated transactions.
    bytes: Vec<u8>,
    len: usize,
    bookmark: Bookmark,
}

impl Batch {
    /// `len` encoded transactions, the last of which has the number of `bookmark`.
    #[doc(hidden)]
    #[must_use]
    pub const fn new(bytes: Vec<u8>, len: usize, bookmark: Bookmark) -> Self {
        Self { bytes, len, bookmark }
    }

    /// The transactions, in their order.
    pub fn iter(&self) -> impl Iterator<Item = Transaction<'_>> {
        split(&self.bytes).enumerate().map(|(index, (view, _))| self.numbered(index, view))
    }

    /// The transaction with this index, which begins at `offset` bytes, and the offset of the next.
    #[doc(hidden)]
    #[must_use]
    pub fn at(&self, index: usize, offset: usize) -> Option<(Transaction<'_>, usize)> {
        let (view, len) = split(&self.bytes[offset..]).next()?;
        Some((self.numbered(index, view), offset + len))
    }

    fn numbered<'a>(&self, index: usize, view: TransactionView<'a>) -> Transaction<'a> {
        let TransactionView { order, ts, tx, sender, data, .. } = view;
        let before = self.position().seq.get() - self.len as u64;
        let seq = ParticipantSeq::new(before + 1 + index as u64);
        Transaction { order, ts, tx, seq, sender, data, view, bookmark: self.bookmark.after(seq, order, ts, tx) }
    }

    /// Its transactions, as they are on the wire and in an archive.
    #[doc(hidden)]
    #[must_use]
    pub fn encoded(&self) -> &[u8] {
        &self.bytes
    }

    /// The number of transactions.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.len
    }

    /// Whether it has no transaction.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The position after its last transaction. That of an empty batch is the position so far.
    #[must_use]
    pub const fn position(&self) -> Position {
        self.bookmark.position()
    }

    /// The bookmark after its last transaction. That of an empty batch is the bookmark so far.
    #[must_use]
    pub const fn bookmark(&self) -> Bookmark {
        self.bookmark
    }
}

impl PartialEq for Batch {
    fn eq(&self, other: &Self) -> bool {
        self.position() == other.position() && self.bytes == other.bytes
    }
}

impl fmt::Debug for Batch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Batch").field("len", &self.len).field("position", &self.position()).finish_non_exhaustive()
    }
}

/// The whole and valid transactions at the start of `bytes`, each with the offset at which it ends.
#[doc(hidden)]
pub fn split(bytes: &[u8]) -> impl Iterator<Item = (TransactionView<'_>, usize)> {
    let mut rest = bytes;
    std::iter::from_fn(move || {
        let Ok(Some((view, after))) = TransactionView::split(rest) else { return None };
        rest = after;
        Some((view, bytes.len() - rest.len()))
    })
}
