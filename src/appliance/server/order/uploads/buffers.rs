//! The buffers in which pieces of data are joined, and who gets one (R-UPLOAD-BUFFER).
//!
//! **Why a newcomer waits.** If it evicted an upload that still grows, slow senders would displace each other for ever.
//! **Invariants**: only pieces of one request from one address are joined. A request is submitted again only if its
//! client has sent some byte again, so an attempt that loses a piece here does not complete by itself.
//! **Limits**: [`BUFFERS`] buffers, the last [`SHARE`] of them for principals with fewer than that. Nothing is
//! allocated.
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;

use ordain_protocol::requests::in_flight::RequestKey;
use ordain_types::{DATA_MAX, LONG_DATA_MAX, LocalTime, Span, TxId};

use super::coverage::Coverage;
use crate::messages::{Reply, RequestSlot};

pub(super) const BUFFERS: usize = 32;
const SHARE: usize = 8;
/// An upload that has not grown for this long yields its buffer.
const STALL_TIMEOUT: Span = Span::secs(1);

/// The whole data of a request. It is shared, so that it can be submitted while the outbox with its buffer changes.
pub(super) type LongData = Arc<Vec<u8>>;
const LENT_ONLY_TO_SUBMIT: &str = "the data is shared only while it is submitted";

/// What the pieces of one request have in common.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct UploadId {
    pub(super) key: RequestKey,
    address: SocketAddr,
    tx: TxId,
    total: usize,
}

impl UploadId {
    pub(super) fn of(slot: &RequestSlot) -> Self {
        let Reply { principal, session, address, .. } = slot.reply;
        let key = RequestKey { principal, session, request: slot.request() };
        Self { key, address, tx: slot.tx, total: slot.piece().total }
    }
}

/// Whether the sender of a piece is told which bytes are missing, and sends only those again.
pub(super) fn is_acknowledged(slot: &RequestSlot) -> bool {
    slot.reply.extras.has_upload_acks() && slot.piece().total > DATA_MAX
}

/// What a newcomer would destroy by taking a buffer, from least to most.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Contents {
    Nothing,
    /// The data was submitted. The buffer stays with its request, so that a retry need not bring the data again, and
    /// late pieces occupy no new buffer.
    Submitted,
    Unfinished,
}

/// A request whose last missing piece has come.
pub(super) struct Whole {
    pub(super) data: LongData,
    /// Whether any piece was of a retry.
    pub(super) is_retry: bool,
    /// Whether any piece came behind a later datagram.
    pub(super) is_overtaken: bool,
}

#[derive(Debug)]
pub(super) struct Buffer {
    id: Option<UploadId>,
    contents: Contents,
    begun_at: LocalTime,
    grown_at: LocalTime,
    is_retry: bool,
    is_overtaken: bool,
    coverage: Coverage,
    data: LongData,
}

impl Buffer {
    fn new() -> Self {
        Self {
            id: None,
            contents: Contents::Nothing,
            begun_at: LocalTime::default(),
            grown_at: LocalTime::default(),
            is_retry: false,
            is_overtaken: false,
            coverage: Coverage::new(),
            data: Arc::new(Vec::with_capacity(LONG_DATA_MAX)),
        }
    }

    fn is_busy(&self) -> bool {
        self.contents == Contents::Unfinished
    }

    fn may_yield(&self, now: LocalTime, is_settled: impl Fn(RequestKey) -> bool) -> bool {
        let Some(id) = self.id.filter(|_| self.contents == Contents::Unfinished) else { return true };
        let has_stopped = now.since(self.grown_at) >= STALL_TIMEOUT;
        // The few pieces of short data follow each other at once, and every retry sends them all.
        let is_short = id.total <= DATA_MAX;
        // A client that gets no answer soon turns to another server, and never sends the missing piece here.
        has_stopped || is_short || is_settled(id.key)
    }

    /// Gives the buffer to another request, and returns what it had.
    fn begin(&mut self, now: LocalTime, id: UploadId) -> Contents {
        let data = Arc::get_mut(&mut self.data).expect(LENT_ONLY_TO_SUBMIT);
        // The old bytes may stay, since the data is whole only when each has been replaced.
        data.resize(id.total, 0);
        self.id = Some(id);
        self.begun_at = now;
        self.coverage.reset(id.total);
        self.is_retry = false;
        self.is_overtaken = false;
        std::mem::replace(&mut self.contents, Contents::Unfinished)
    }

    /// The bytes of its request that have not come.
    pub(super) fn missing(&self) -> impl Iterator<Item = Range<usize>> {
        self.coverage.gaps(self.data.len())
    }

    /// Takes a piece of its request. Returns the request if it is to be submitted now.
    pub(super) fn add(&mut self, now: LocalTime, slot: &RequestSlot) -> Option<Whole> {
        let piece = slot.piece();
        let range = piece.offset..piece.offset + piece.bytes.len();
        Arc::get_mut(&mut self.data).expect(LENT_ONLY_TO_SUBMIT)[range.clone()].copy_from_slice(piece.bytes);
        self.is_retry |= slot.is_retry;
        self.is_overtaken |= slot.arrival().is_overtaken;
        let is_last_of_retry = slot.is_retry && range.end == piece.total;
        let new_bytes = self.coverage.add(range);
        if new_bytes > 0 {
            self.grown_at = now;
        }
        // Data that was whole before is submitted once more for each retry, which ends with the last byte.
        let is_due = self.coverage.is_complete() && (new_bytes > 0 || is_last_of_retry);
        if !is_due {
            return None;
        }
        self.contents = Contents::Submitted;
        if !is_acknowledged(slot) {
            // Its sender repeats all pieces in each attempt, and expects each attempt to be submitted at most once.
            self.coverage.reset(piece.total);
        }
        let is_retry = std::mem::take(&mut self.is_retry);
        let is_overtaken = std::mem::take(&mut self.is_overtaken);
        Some(Whole { data: Arc::clone(&self.data), is_retry, is_overtaken })
    }
}

#[derive(Debug)]
pub(super) struct Buffers(Box<[Buffer]>);

impl Buffers {
    pub(super) const BYTES: usize = BUFFERS * (size_of::<Buffer>() + Coverage::BYTES + LONG_DATA_MAX);

    pub(super) fn new() -> Self {
        Self((0..BUFFERS).map(|_| Buffer::new()).collect())
    }

    pub(super) fn find(&mut self, id: UploadId) -> Option<&mut Buffer> {
        self.0.iter_mut().find(|buffer| buffer.id == Some(id))
    }

    /// Gives a buffer to a request that has none, and returns what that had. `None` if no buffer yields.
    pub(super) fn assign(
        &mut self,
        now: LocalTime,
        id: UploadId,
        is_settled: impl Fn(RequestKey) -> bool,
    ) -> Option<Contents> {
        let is_own = |buffer: &Buffer| buffer.id.is_some_and(|other| other.key.principal == id.key.principal);
        let busy = self.0.iter().filter(|buffer| buffer.is_busy());
        let has_its_share = busy.clone().filter(|buffer| is_own(buffer)).count() >= SHARE;
        // Beyond its share, a principal must leave the last buffers to others, and may only replace its own uploads.
        let must_replace = has_its_share && busy.count() >= BUFFERS - SHARE;
        let permitted = self.0.iter_mut().filter(|buffer| !must_replace || (is_own(buffer) && buffer.is_busy()));
        let yielding = permitted.filter(|buffer| buffer.may_yield(now, &is_settled));
        let cheapest = yielding.min_by_key(|buffer| (buffer.contents, buffer.grown_at))?;
        Some(cheapest.begin(now, id))
    }

    /// For how long the newest of the unfinished uploads has had its buffer.
    pub(super) fn since_last_newcomer(&self, now: LocalTime) -> Span {
        let unfinished = self.0.iter().filter(|buffer| buffer.contents == Contents::Unfinished);
        unfinished.map(|buffer| now.since(buffer.begun_at)).min().unwrap_or_default()
    }
}
