//! R-PIECES: joins the pieces of long data, which a server stamps as commands before the transaction itself.
//!
//! **Why a buffer for each server.** The order interleaves the streams, and so the pieces of different servers. One
//! server's pieces never interleave, since it stamps all of a request in one step.
//! **Why a first piece resets it.** A server may die, or run out of space, between two pieces. No entry says so.
//! **Why an epoch change leaves them alone.** Servers install it at different points of the order.
//! **Invariants**: a buffer is empty, or has a proper beginning of one request's data. It depends on the delivered
//! entries alone, so snapshots carry it.
//! **Limits**: [`LONG_DATA_MAX`] bytes for each server, and as much again for a snapshot.
use alloc::vec::Vec;

use ordain_types::{DATA_MAX, LONG_DATA_MAX, SERVERS_MAX, ServerId, Timestamp, mutate};
use ordain_wire::command::LeadingPiece;
use ordain_wire::frame::EntryView as Entry;
use ordain_wire::snapshot::{JoinRow, PIECE_BYTES, Piece, Row};

use super::backlog::narrow;
use crate::hash::Format;
use crate::state::Ledger;
use crate::state::verdict::{DetailedOutcome, Why};

/// The pieces that one server has stamped of its newest long request.
#[derive(Debug, Default)]
struct Buffer {
    bytes: Vec<u8>,
    /// The length of the data with its last piece. It means nothing while `bytes` is empty.
    total: usize,
}

impl Buffer {
    /// Appends a leading piece. Returns false, and changes nothing, unless it is the next one.
    fn append(&mut self, piece: LeadingPiece, bytes: &[u8]) -> bool {
        let is_next = piece.offset == self.bytes.len() && (piece.offset == 0 || piece.total == self.total);
        let leaves_last_piece = piece.offset + bytes.len() < piece.total;
        if !is_next || !leaves_last_piece {
            return false;
        }
        self.total = piece.total;
        self.bytes.extend_from_slice(bytes);
        true
    }

    fn rows(&self) -> u64 {
        self.bytes.len().div_ceil(PIECE_BYTES) as u64
    }
}

/// The join buffers of all servers.
#[derive(Debug, Default)]
pub(crate) struct Joins {
    live: [Buffer; SERVERS_MAX],
    /// The buffers as they were when the current snapshot began.
    kept: [Buffer; SERVERS_MAX],
}

impl Joins {
    pub(super) const BYTES: usize = 2 * SERVERS_MAX * LONG_DATA_MAX;

    pub(super) fn reserve(&mut self) {
        for buffer in self.live.iter_mut().chain(&mut self.kept) {
            buffer.bytes.reserve_exact(LONG_DATA_MAX - buffer.bytes.len());
        }
    }

    pub(crate) fn clear(&mut self) {
        for buffer in &mut self.live {
            buffer.bytes.clear();
        }
    }
}

impl Ledger {
    /// Delivers a command that carries `bytes` as a leading piece of long data.
    ///
    /// # Panics
    /// If the entry's timestamp is below the previous one.
    pub fn deliver_piece(&mut self, ts: Timestamp, piece: LeadingPiece, bytes: &[u8]) {
        if !self.has_long_data() {
            // No server stamps a piece that early, and this ledger may have no memory for it.
            self.begin_control_entry(ts);
            return;
        }
        self.grow_for_piece();
        if let Some(bytes) = self.arena_for_growth() {
            self.data.backlogs.reserve(bytes);
        }
        self.begin_control_entry(ts);
        let is_first = piece.offset == 0;
        mutate!(FirstPieceAppends in self.data.backlogs.mutation => let is_first = false);
        let buffer = self.join_buffer(piece.server);
        if is_first {
            buffer.bytes.clear();
        }
        if !buffer.append(piece, bytes) {
            // Only a defective server leaves out a piece. Its continuation is then refused.
            buffer.bytes.clear();
        }
    }

    /// Delivers a transaction of `server` whose data is that server's leading pieces, and then `last_piece`.
    ///
    /// # Panics
    /// If the entry's timestamp is below the previous one.
    #[inline(never)]
    pub fn deliver_continuation(
        &mut self,
        server: ServerId,
        entry: &Entry<'_>,
        last_piece: &[u8],
        format: Format,
    ) -> DetailedOutcome {
        // Growing replaces the ledger, so it must happen before the buffer is taken out.
        self.grow_for_piece();
        let buffer = self.join_buffer(server);
        if buffer.bytes.is_empty() || buffer.bytes.len() + last_piece.len() != buffer.total {
            // Pieces are missing. The session does not remember this refusal, so a retry is judged afresh.
            buffer.bytes.clear();
            self.begin_control_entry(entry.ts);
            return DetailedOutcome::Refused(Why::NoRoomYet { retry_after_ms: 0 });
        }
        let mut data = core::mem::take(&mut buffer.bytes);
        data.extend_from_slice(last_piece);
        let verdict = self.deliver_run(entry, &data, None, format);
        data.clear();
        self.join_buffer(server).bytes = data;
        verdict
    }

    fn grow_for_piece(&mut self) {
        if self.may_grow_for_data() {
            self.grow_for_data(DATA_MAX);
        }
    }

    fn join_buffer(&mut self, server: ServerId) -> &mut Buffer {
        mutate!(OneJoinBuffer in self.data.backlogs.mutation => let server = ServerId::default());
        &mut self.data.joins.live[server.index()]
    }

    /// How many bytes of leading pieces wait for their continuations.
    #[must_use]
    pub fn joining_bytes(&self) -> usize {
        self.data.joins.live.iter().map(|buffer| buffer.bytes.len()).sum()
    }

    /// Forgets all leading pieces. That is right only where no continuation can follow, as in a successor.
    pub fn forget_pieces(&mut self) {
        self.data.joins.clear();
    }

    /// Copies the buffers for a snapshot that begins now. Returns how many rows they take.
    pub(crate) fn keep_joins(&mut self) -> u64 {
        mutate!(SnapshotWithoutJoins in self.data.backlogs.mutation => return 0);
        let Joins { live, kept } = &mut self.data.joins;
        for (live, kept) in live.iter().zip(kept.iter_mut()) {
            kept.total = live.total;
            kept.bytes.clear();
            kept.bytes.extend_from_slice(&live.bytes);
        }
        kept.iter().map(Buffer::rows).sum()
    }

    /// One of the rows that [`Ledger::keep_joins`] has counted.
    pub(crate) fn kept_join_row(&self, mut index: u64) -> Option<Row> {
        let buffers = &self.data.joins.kept;
        mutate!(SnapshotOfLaterJoins in self.data.backlogs.mutation => let buffers = &self.data.joins.live);
        for (server, buffer) in buffers.iter().enumerate() {
            if let Some(bytes) = buffer.bytes.chunks(PIECE_BYTES).nth(narrow(index)) {
                let server = ServerId::from_index(server)?;
                let total = u16::try_from(buffer.total).ok()?;
                return Some(Row::Join(JoinRow { server, total, bytes: Piece::of(bytes) }));
            }
            index -= buffer.rows();
        }
        None
    }

    /// Loads such a row. Returns false if no ledger can have written it here.
    pub(crate) fn load_join_row(&mut self, row: &JoinRow) -> bool {
        let total = usize::from(row.total);
        // The buffers are allocated with the limits of data.
        let has_buffers = self.has_long_data() && self.data_limits().is_some();
        if !has_buffers || !(DATA_MAX + 1..=LONG_DATA_MAX).contains(&total) {
            return false;
        }
        let buffer = &mut self.data.joins.live[row.server.index()];
        buffer.append(LeadingPiece { server: row.server, offset: buffer.bytes.len(), total }, row.bytes.as_slice())
    }
}

#[cfg(test)]
mod tests;
