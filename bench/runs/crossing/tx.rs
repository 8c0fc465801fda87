//! Transactions: their ids, sets of nodes, and the contents that a node holds.
//!
//! **Why slots.** A Tx host has [`IN_FLIGHT`] slots, and reuses one only when every participant has replied. So a table
//! with one row for each slot of each host holds all that is unfinished, and neither protocol needs a hash map.

use std::fmt;

/// Transaction nodes. Each is a Tx host and a participant.
pub(super) const NODES: u8 = 10;
/// Transactions that a Tx host has in flight at most.
pub(super) const IN_FLIGHT: u8 = 25;
/// Bytes of a transaction's content.
pub(super) const CONTENT_LEN: usize = 1_000;
/// Rows of a table that is indexed by [`Tx::row`].
pub(super) const ROWS: usize = NODES as usize * IN_FLIGHT as usize;

/// A set of nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Nodes(u16);

impl Nodes {
    pub(super) const ALL: Self = Self((1 << NODES) - 1);

    pub(super) fn with(self, node: u8) -> Self {
        Self(self.0 | 1 << node)
    }

    pub(super) fn without(self, node: u8) -> Self {
        Self(self.0 & !(1 << node))
    }

    pub(super) fn and(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }

    pub(super) fn has(self, node: u8) -> bool {
        self.0 & 1 << node != 0
    }

    pub(super) fn is_empty(self) -> bool {
        self.0 == 0
    }

    pub(super) fn iter(self) -> impl Iterator<Item = u8> {
        (0..NODES).filter(move |node| self.has(*node))
    }
}

/// A transaction's id: its number at its Tx host, its participants, the host and the slot. Of two ids in one slot, the
/// later is the larger. The default is no transaction.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Tx(pub(super) u64);

impl Tx {
    pub(super) fn new(number: u32, participants: Nodes, host: u8, slot: u8) -> Self {
        Self(u64::from(number) << 32 | u64::from(participants.0) << 16 | u64::from(host) << 8 | u64::from(slot))
    }

    /// The nodes that deliver it. Its Tx host is one of them.
    pub(super) fn participants(self) -> Nodes {
        let [_, _, low, high, ..] = self.0.to_le_bytes();
        Nodes(u16::from_le_bytes([low, high]))
    }

    pub(super) fn host(self) -> u8 {
        self.0.to_le_bytes()[1]
    }

    pub(super) fn slot(self) -> u8 {
        self.0.to_le_bytes()[0]
    }

    pub(super) fn row(self) -> usize {
        usize::from(self.host()) * usize::from(IN_FLIGHT) + usize::from(self.slot())
    }

    /// What it carries: its id, over and over.
    pub(super) fn content(self) -> [u8; CONTENT_LEN] {
        let mut content = [0; CONTENT_LEN];
        content.as_chunks_mut().0.fill(self.0.to_le_bytes());
        content
    }
}

impl fmt::Debug for Tx {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "transaction {} of node {}", self.0 >> 32, self.host())
    }
}

/// The latest content in each slot of each Tx host.
pub(super) struct Contents(Vec<(Tx, [u8; CONTENT_LEN])>);

impl Contents {
    pub(super) fn new() -> Self {
        Self(vec![(Tx::default(), [0; CONTENT_LEN]); ROWS])
    }

    /// Keeps a content, unless its slot has had this transaction or a later one.
    pub(super) fn put(&mut self, tx: Tx, content: &[u8]) {
        let (held, bytes) = &mut self.0[tx.row()];
        if tx > *held {
            *held = tx;
            bytes.copy_from_slice(content);
        }
    }

    pub(super) fn get(&self, tx: Tx) -> Option<&[u8]> {
        let (held, bytes) = &self.0[tx.row()];
        (*held == tx).then_some(bytes)
    }

    /// The transactions of one Tx host, with their contents.
    pub(super) fn of(&self, host: u8) -> impl Iterator<Item = (Tx, &[u8])> {
        let held = self.0.iter().filter(move |(tx, _)| *tx != Tx::default() && tx.host() == host);
        held.map(|(tx, bytes)| (*tx, &bytes[..]))
    }
}
