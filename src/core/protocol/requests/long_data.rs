//! R-LONG: admits and stamps a request whose data is longer than an entry can carry.
//!
//! **How.** The leading pieces become commands, and the last piece is the data of an ordinary entry, the
//! *continuation*. The ledger joins them (R-PIECES). Only the continuation is in the in-flight table, so retries, flow
//! control and the answer see one request.
//! **Why pieces.** Repair, the reorder buffer and loss probes all assume that a frame fits a datagram.
//! **Invariants**: no other request's pieces come between those of one request. All are stamped in one step, and
//! nothing is admitted while entries wait to be stamped again.
//! **Limits**: `write.data_max`, and what the ring of this server's stream holds beside its reserve (R-ROOM).
use ordain_flow::Cost;
use ordain_types::{DATA_MAX, LONG_DATA_MAX, OrderNo, Refusal, Span, TxId};
use ordain_wire::command::LeadingPiece;
use ordain_wire::data::voting::MESSAGE_MAX;
use ordain_wire::frame::Since;

use super::admission::{Deferral, UNAVAILABLE};
use super::in_flight::RequestKey;
use crate::interface::io::{Now, Outbox, Request};
use crate::ledger::InSession;
use crate::replica::Replica;

/// What each piece of long data says about its request.
#[derive(Clone, Copy, Debug)]
pub struct UploadHead {
    /// The request that carries the data.
    pub key: RequestKey,
    /// Its transaction.
    pub tx: TxId,
    /// The order number of its retry token.
    pub since: Option<OrderNo>,
    /// The length of the whole data.
    pub len: usize,
    /// It names an id that is reserved for votes, so it may be a service's message.
    pub may_be_message: bool,
}

impl<W: Copy> Replica<W> {
    /// Lets this server admit up to so many bytes of data, within `DATA_MAX..=LONG_DATA_MAX`. Without this call it
    /// admits no long data, but follows the order of servers that do.
    pub fn allow_data(&mut self, bytes: usize) {
        self.commands.data_max = bytes.clamp(DATA_MAX, LONG_DATA_MAX);
    }

    /// The most bytes of data that this server admits. It refuses more as `data_too_long`.
    #[must_use]
    pub fn data_max(&self) -> usize {
        self.commands.data_max.min(self.data_max_of_ring())
    }

    /// The limit for one request. Services must be able to vote whatever `write.data_max` is.
    pub(super) fn data_max_for(&self, is_message: bool) -> usize {
        let for_messages = if is_message { MESSAGE_MAX.min(self.data_max_of_ring()) } else { 0 };
        self.data_max().max(for_messages)
    }

    /// The most bytes of data that the ring of this server's stream can ever hold for one request.
    pub(super) fn data_max_of_ring(&self) -> usize {
        self.streams.pieces_max() * DATA_MAX
    }

    /// R-UPLOAD-EARLY: refuses a request at its first piece if it would be refused once it is whole. Its data then takes
    /// neither a buffer nor the link, which the peers' frames share. Returns whether it was refused.
    pub fn refuse_upload_early(&mut self, now: Now, upload: &UploadHead, waiter: W, out: &mut impl Outbox<W>) -> bool {
        if self.is_owed_outcome(upload.key) {
            return false;
        }
        let Err(deferral) = self.judge_upload(now, upload) else { return false };
        self.refuse(upload.key, waiter, deferral.why, Some(deferral.retry_after), out);
        true
    }

    fn judge_upload(&mut self, now: Now, upload: &UploadHead) -> Result<(), Deferral> {
        // The few pieces of short data are on their way already.
        if upload.len <= DATA_MAX {
            return Ok(());
        }
        if self.refuses_all_requests() {
            return Err(Deferral::new(Refusal::NotMember, UNAVAILABLE));
        }
        if upload.len > self.data_max_for(upload.may_be_message) {
            self.judge_too_long(now, upload.tx, upload.since, upload.len)?;
        }
        if !self.keeps_up_with_majority(now) {
            // Its window is full of requests that wait for a quorum. `overloaded` would keep the client here.
            return Err(Deferral::new(Refusal::NoQuorum, UNAVAILABLE));
        }
        let cost = Cost::default().with_data(upload.len);
        if let Err(retry_after) = self.flow.check_capacity(now.local, upload.key.principal, cost) {
            return Err(Deferral::new(Refusal::Overloaded, retry_after));
        }
        // The ring may be full of frames that only a lagging server lacks. They can give way while the data arrives,
        // which spares the sender a refusal and a second upload.
        let _has_room = self.streams.request_room_for_pieces(upload.len.div_ceil(DATA_MAX));
        Ok(())
    }

    /// R-UPLOAD-BUFFER: refuses a request as `overloaded`, because there is no buffer for its data.
    pub fn refuse_upload_for_now(&mut self, key: RequestKey, retry_after: Span, waiter: W, out: &mut impl Outbox<W>) {
        if !self.is_owed_outcome(key) {
            self.refuse(key, waiter, Refusal::Overloaded, Some(retry_after), out);
        }
    }

    /// Whether a request is in flight here, or its session has settled it. Its pieces are then never refused.
    fn is_owed_outcome(&mut self, key: RequestKey) -> bool {
        self.in_flight.contains(&key)
            || self.ledger.in_session(key.principal, key.session, key.request) != InSession::Open
    }

    /// Stamps all entries of a long request. Returns false if there is no room for them.
    #[inline(never)]
    pub(super) fn stamp_long(&mut self, now: Now, request: &Request<'_>, since: OrderNo, data: &[u8]) -> bool {
        let piece_count = data.len().div_ceil(DATA_MAX);
        if !self.streams.request_room_for_pieces(piece_count) {
            return false;
        }
        let (leading, last_piece) = data.split_at((piece_count - 1) * DATA_MAX);
        for (index, bytes) in leading.chunks(DATA_MAX).enumerate() {
            let piece = LeadingPiece { server: self.settings.me, offset: index * DATA_MAX, total: data.len() };
            if !self.stamp_piece(now, piece, bytes) {
                // The pieces so far do no harm, since the next request's first piece replaces them.
                return false;
            }
        }
        if !self.stamp(now, request, since, last_piece) {
            return false;
        }
        self.streams.mark_continuation();
        true
    }

    /// Stamps a leading piece. Returns false if there is no room for it.
    pub(crate) fn stamp_piece(&mut self, now: Now, piece: LeadingPiece, bytes: &[u8]) -> bool {
        // R-BURST: peers look for a piece only at the start of a frame.
        self.streams.close_frame(now.local);
        self.state.failure_detector.bursts.on_piece(now.local, piece.total, self.settings.servers - 1);
        // A piece gets no number, but an entry without a retry token would switch R-ONCE off.
        let since = Since::of(self.ledger.last_order());
        let ts = self.hlc.stamp(self.capped_clock(now));
        self.streams.write(now.local, &piece.entry(ts), since, bytes, self.settings.id_share)
    }
}
