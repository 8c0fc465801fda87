//! Sends to the other archives: reports, and the answers to their FETCH.
//!
//! **Invariant**: each FETCH is answered: with transactions, with the next number that is here, or with "cannot tell".
//! **Limits**: [`BURST`] datagrams for each FETCH. One FETCH of each peer waits for the disk, for up to [`WAIT_MAX`].
//!
//! **Terms.** A *burst* is the datagrams that answer one FETCH. A `Cursor` here is an order number and a byte offset in
//! that transaction.

use ordain_protocol::ledger::Encoded;
use ordain_protocol::replica::Replica;
use ordain_protocol::replica::{Outbox as _, To};
use ordain_types::{LocalTime, ServerId, Span};
use ordain_wire::archive::{ArchiveMessage, Fetch, Fetched, Holding, Report};
use ordain_wire::bytes::HEAD_LEN;
use ordain_wire::data::read::Cursor;
use ordain_wire::path_mtu::BASE_MTU;
use ordain_wire::{BodyWriter, PAYLOAD_MAX, aegis, body_max};

use super::cache::Unread;
use crate::order::Out;
use crate::order::Waiter;
use crate::order::archive::Archive;
use crate::order::archive::cache::Cache;

const BURST: usize = 32;
const WAIT_MAX: Span = Span::millis(300);
/// In a FETCHED without bytes, this number says "cannot tell".
const UNKNOWN: u64 = 0;

/// What one peer fetches.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Serving {
    /// Its FETCH that is not answered yet, and when that came.
    waiting: Option<Fetch>,
    received_at: LocalTime,
    /// Where the last burst has begun.
    served_from: Cursor,
}

impl Serving {
    pub(super) const fn note(&mut self, fetch: Fetch, now: LocalTime) {
        self.waiting = Some(fetch);
        self.received_at = now;
    }
}

/// What there is for one datagram.
#[derive(Clone, Copy, Debug)]
enum Portion {
    Bytes {
        len: usize,
        next: Cursor,
    },
    /// This server has nothing before that number.
    LackingBefore(u64),
}

impl Archive {
    pub(super) fn serve_fetches(
        &mut self,
        replica: &Replica<Waiter>,
        out: &mut Out,
        cache: &mut Cache,
        now: LocalTime,
    ) {
        cache.now = now;
        for peer in out.others {
            let serving = self.serving[peer.index()];
            let Some(fetch) = serving.waiting else { continue };
            match self.send_burst(replica, out, cache, peer, fetch) {
                Ok(()) => self.serving[peer.index()].served_from = fetch.from,
                Err(Unread::Pending) if now.since(serving.received_at) < WAIT_MAX => continue,
                Err(_) => Self::end_burst(replica, out, peer, fetch, UNKNOWN),
            }
            self.serving[peer.index()].waiting = None;
        }
    }

    /// Answers a FETCH with up to `BURST` datagrams. A known lack is an answer too. Fails, with nothing sent, if the
    /// first transaction can neither be read now nor is known to be lacking.
    fn send_burst(
        &self,
        replica: &Replica<Waiter>,
        out: &mut Out,
        cache: &mut Cache,
        peer: ServerId,
        fetch: Fetch,
    ) -> Result<(), Unread> {
        // If nothing of the last burst has arrived, the path may drop long datagrams.
        let is_repeated = self.serving[peer.index()].served_from == fetch.from;
        let payload = if is_repeated { BASE_MTU } else { replica.carried_to(peer).min(out.payload_max) };
        let room = body_max(payload.max(BASE_MTU)) - aegis::NONCE_LEN - HEAD_LEN - Fetched::FIXED_LEN;
        // The order's own datagrams keep half of the queue.
        let burst = BURST.min(out.room(To::One(peer)) / 2);
        let last = fetch.last.min(replica.ledger().last_order()).get();
        if fetch.from.number > last {
            return Err(Unread::Elsewhere);
        }

        let mut bytes = [0; PAYLOAD_MAX];
        let mut from = fetch.from;
        for sent in 0..burst {
            let is_first = sent == 0;
            let (len, next) = match Self::read_portion(replica, cache, from, last, &mut bytes[..room]) {
                Ok(Portion::Bytes { len, next }) => (len, next),
                Err(unread) if is_first => return Err(unread),
                // Only a burst's first datagram may name a lack. If a datagram before it were lost, the peer would skip
                // the transactions that it still waits for.
                Ok(Portion::LackingBefore(number)) if is_first => {
                    Self::end_burst(replica, out, peer, fetch, number);
                    break;
                }
                Ok(Portion::LackingBefore(_)) | Err(_) => {
                    Self::end_burst(replica, out, peer, fetch, UNKNOWN);
                    break;
                }
            };
            let ends_burst = sent + 1 == burst || next.number > last;
            let fetched = Fetched { id: fetch.id, ends_burst, from, bytes: &bytes[..len] };
            Self::send_to_archive(replica, out, peer, &[ArchiveMessage::Fetched(fetched)]);
            if ends_burst {
                break;
            }
            from = next;
        }
        Ok(())
    }

    /// Fills `bytes` with transactions up to the number `last`. The first and the last may be there only in part.
    fn read_portion(
        replica: &Replica<Waiter>,
        cache: &mut Cache,
        from: Cursor,
        last: u64,
        bytes: &mut [u8],
    ) -> Result<Portion, Unread> {
        let mut len = 0;
        let mut offset = from.offset;
        // `fill` returns whether the transaction has fitted to its end. If not, `offset` is where it goes on.
        let mut fill = |transaction: Encoded<'_>| {
            // The offset is the peer's, and may be of another history's transaction.
            let start = usize::from(offset).min(transaction.len());
            let count = transaction.copy_to(start, &mut bytes[len..]);
            len += count;
            let is_complete = start + count == transaction.len();
            offset = if is_complete { 0 } else { offset + u16::try_from(count).unwrap_or(0) };
            is_complete
        };
        let most = usize::try_from(last + 1 - from.number).unwrap_or(usize::MAX);
        let page = cache.read_for_peer(replica.ledger(), from.number, most, &mut fill)?;
        if page.gone_below {
            return Ok(Portion::LackingBefore(page.from));
        }
        Ok(Portion::Bytes { len, next: Cursor::new(page.next, offset) })
    }

    /// Ends a burst with a FETCHED without bytes. `number` is the next that this server has, or `UNKNOWN`.
    fn end_burst(replica: &Replica<Waiter>, out: &mut Out, peer: ServerId, fetch: Fetch, number: u64) {
        let fetched = Fetched { id: fetch.id, ends_burst: true, from: Cursor::new(number, 0), bytes: &[] };
        Self::send_to_archive(replica, out, peer, &[ArchiveMessage::Fetched(fetched)]);
    }

    /// Sends some messages in one datagram.
    pub(super) fn send_to_archive(
        replica: &Replica<Waiter>,
        out: &mut Out,
        peer: ServerId,
        messages: &[ArchiveMessage<'_>],
    ) {
        let payload_len = |message: &ArchiveMessage<'_>| match message {
            ArchiveMessage::Report(_) => Report::LEN,
            ArchiveMessage::Holding(_) => Holding::LEN,
            ArchiveMessage::Fetch(_) => Fetch::LEN,
            ArchiveMessage::Fetched(fetched) => Fetched::FIXED_LEN + fetched.bytes.len(),
        };
        let len = messages.iter().map(|message| HEAD_LEN + payload_len(message)).sum();
        let Some(space) = out.body_space(len) else {
            out.metrics.peer_out_full.add(1);
            return;
        };
        let mut body = BodyWriter::new(space);
        for message in messages {
            let written = message.put(&mut body);
            debug_assert!(written.is_ok(), "the space is of their size");
        }
        let len = body.len();
        out.datagram_in_place(To::One(peer), replica.sender(), len);
    }
}
