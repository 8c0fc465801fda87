//! Joins the pieces of data that ingress passes on, tells their senders what is missing, and says when a request is
//! whole (R-UPLOAD).
//!
//! - `buffers` holds the data, and decides which upload yields to a newcomer.
//! - `coverage` tracks the bytes that have come.
//!
//! **Why here.** The ring from ingress has no slot for the whole data, and the replica needs it in one slice.
//! **Invariant**: a piece that is refused is dropped, so its attempt is not admitted here (R-REFUSAL).
//! **Not here**: what becomes of the whole request (`runs`).
use std::collections::VecDeque;

use ordain_protocol::ledger::InSession;
use ordain_protocol::replica::{Now, Replica};
use ordain_protocol::requests::in_flight::RequestKey;
use ordain_protocol::requests::long_data::UploadHead;
use ordain_types::{DATA_MAX, Instance, LocalTime, Participants, Span};
use ordain_wire::BodyWriter;
use ordain_wire::bytes::HEAD_LEN;
use ordain_wire::data::missing::Missing;
use ordain_wire::data::votes;

use self::buffers::{BUFFERS, Buffers, Contents, LongData, UploadId, is_acknowledged};
use super::{Out, Waiter};
use crate::messages::{Arrival, REPLY_MAX, RequestSlot};

mod buffers;
mod coverage;

/// How long a client that finds no buffer is told to wait at least. Its attempt's other pieces are dropped for as long.
const RETRY_AFTER: Span = Span::millis(5);
const RETRY_AFTER_MAX: Span = Span::millis(250);

const _: () = assert!(HEAD_LEN + Missing::LEN_MAX <= REPLY_MAX);

/// An attempt that was just refused. Its other pieces can complete nothing, so they must not take a buffer that has
/// become free meanwhile. They need no further refusal either.
#[derive(Clone, Copy, Debug)]
struct RefusedAttempt {
    id: UploadId,
    is_retry: bool,
    until: LocalTime,
}

#[derive(Debug)]
pub(crate) struct Uploads {
    buffers: Buffers,
    /// The latest [`BUFFERS`], oldest first.
    refused: VecDeque<RefusedAttempt>,
    /// The upload whose latest pieces are still to be acknowledged. Pieces that follow each other share one MISSING.
    unacknowledged: Option<(UploadId, Waiter)>,
    /// The replica's limit on data when the last piece came, for the refusal `data_too_long` to name.
    pub(super) data_max: usize,
}

impl Uploads {
    pub(crate) const BYTES: usize = Buffers::BYTES + BUFFERS * size_of::<RefusedAttempt>();

    pub(super) fn new() -> Self {
        let refused = VecDeque::with_capacity(BUFFERS);
        Self { buffers: Buffers::new(), refused, unacknowledged: None, data_max: DATA_MAX }
    }

    fn is_of_refused_attempt(&self, now: LocalTime, id: UploadId, is_retry: bool) -> bool {
        self.refused.iter().any(|attempt| attempt.id == id && attempt.is_retry == is_retry && now < attempt.until)
    }

    fn note_refusal(&mut self, now: LocalTime, id: UploadId, is_retry: bool) {
        if self.refused.len() == BUFFERS {
            self.refused.pop_front();
        }
        self.refused.push_back(RefusedAttempt { id, is_retry, until: now.plus(RETRY_AFTER) });
    }
}

/// A request with all of its data.
pub(super) struct Upload {
    /// The slot of its last piece, with what the other pieces have said of the request.
    pub(super) slot: RequestSlot,
    pub(super) data: LongData,
}

/// Takes a piece. Returns its request if that is whole now.
pub(super) fn take_piece(
    replica: &mut Replica<Waiter>,
    now: Now,
    slot: &RequestSlot,
    waiter: Waiter,
    out: &mut Out,
) -> Option<Upload> {
    out.metrics.upload_pieces.add(1);
    out.uploads.data_max = replica.data_max();
    let id = UploadId::of(slot);
    if out.uploads.unacknowledged.is_some_and(|(earlier, _)| earlier != id) {
        acknowledge(replica, out);
    }
    if out.uploads.buffers.find(id).is_none() {
        begin(replica, now, slot, waiter, out);
    }
    let whole = out.uploads.buffers.find(id)?.add(now.local, slot);
    if is_acknowledged(slot) {
        out.uploads.unacknowledged = Some((id, waiter));
    }
    let whole = whole?;
    // The sender learns that its data is whole before any refusal or answer.
    acknowledge(replica, out);
    out.metrics.uploads_completed.add(1);
    let mut slot = slot.clone();
    slot.is_retry = whole.is_retry;
    slot.set_arrival(Arrival { is_overtaken: whole.is_overtaken, ..slot.arrival() });
    Some(Upload { slot, data: whole.data })
}

/// Tells the sender of the latest pieces which bytes are missing, unless it has been told.
#[inline(always)]
pub(super) fn acknowledge(replica: &mut Replica<Waiter>, out: &mut Out) {
    if let Some((id, waiter)) = out.uploads.unacknowledged {
        out.uploads.unacknowledged = None;
        send_missing(id, waiter, replica.flow().credit_of(id.key.principal), out);
    }
}

#[inline(never)]
fn send_missing(id: UploadId, waiter: Waiter, grant: u16, out: &mut Out) {
    let buffer = out.uploads.buffers.find(id).expect("a buffer yields only after its pieces are acknowledged");
    let mut bytes = [0; HEAD_LEN + Missing::LEN_MAX];
    let mut message = BodyWriter::new(&mut bytes);
    Missing::put(id.key.request, buffer.missing(), &mut message).expect("the memory is of its size");
    out.reply(waiter, Instance::NONE, grant, |body| {
        let fits = body.put_payload(Missing::KIND, 0, &message.bytes()[HEAD_LEN..]);
        debug_assert!(fits.is_ok(), "a MISSING fits every slot");
    });
}

/// Finds a buffer for the request of a piece, or refuses it.
fn begin(replica: &mut Replica<Waiter>, now: Now, slot: &RequestSlot, waiter: Waiter, out: &mut Out) {
    let id = UploadId::of(slot);
    if out.uploads.is_of_refused_attempt(now.local, id, slot.is_retry) {
        return;
    }
    let may_be_message = votes::any_reserved(Participants::new(slot.payload()));
    let head = UploadHead { key: id.key, tx: slot.tx, since: slot.since, len: slot.piece().total, may_be_message };
    if replica.refuse_upload_early(now, &head, waiter, out) {
        out.uploads.note_refusal(now.local, id, slot.is_retry);
        return;
    }
    let ledger = replica.ledger();
    let is_settled = |key: RequestKey| ledger.in_session(key.principal, key.session, key.request) != InSession::Open;
    match out.uploads.buffers.assign(now.local, id, is_settled) {
        Some(Contents::Nothing | Contents::Submitted) => {}
        Some(Contents::Unfinished) => out.metrics.uploads_abandoned.add(1),
        None => {
            out.metrics.uploads_refused.add(1);
            out.uploads.note_refusal(now.local, id, slot.is_retry);
            // On a slow link buffers change hands rarely, and frequent retries would take that link from the uploads.
            let retry_after = out.uploads.buffers.since_last_newcomer(now.local).clamp(RETRY_AFTER, RETRY_AFTER_MAX);
            replica.refuse_upload_for_now(id.key, retry_after, waiter, out);
        }
    }
}
