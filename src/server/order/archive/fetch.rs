//! Fills the archive's holes from the peers, and serves theirs.
//!
//! **How.** One peer at a time is asked for a burst from the first byte that is missing, by go-back-N. When all lack
//! that byte, the fetch goes on with the first transaction that any has.
//! **Limits**: [`BURST`] datagrams in a round trip, and in [`PACE`]. A peer that does not answer [`ATTEMPTS`] times
//! counts as not asked, so the archive asks for that hole again later.

use ordain_archive::{Batch, Job, Wanted};
use ordain_protocol::replica::{Outbox as _, To};
use ordain_protocol::transport::path_mtu::BASE_MTU;
use ordain_types::{LocalTime, OrderNo, SERVERS_MAX, ServerId, ServerSet, Span};
use ordain_wire::archive::{ArchiveMessage, Fetch, Fetched, Health};
use ordain_wire::bytes::HEAD_LEN;
use ordain_wire::data::read::Cursor;
use ordain_wire::records::Lookup;
use ordain_wire::transaction::{TRANSACTION_MAX, TransactionView};
use ordain_wire::{PAYLOAD_MAX, aegis, body_max};

use super::Buffers;
use super::cache::Unread;
use super::feed::Feed;
use super::peers::Peers;
use crate::order::Order;

pub(super) const BATCHES: usize = 2;
/// The bytes of a FETCHED besides its transactions.
pub(super) const OVERHEAD: usize = HEAD_LEN + Fetched::FIXED_LEN;
const BURST: usize = 32;
const PACE: Span = Span::micros(500);
/// How long a burst may take beyond the round trip. That doubles with each attempt.
const TIMEOUT: Span = Span::millis(20);
const ATTEMPTS: u32 = 5;
/// How long a new member waits for the reports of peers before it fetches without them.
const GATHER: Span = Span::millis(300);

/// Each peer's FETCH that is not answered yet, and when it came.
pub(super) type Serving = [Option<(Fetch, LocalTime)>; SERVERS_MAX];

/// One piece of a hole.
#[derive(Debug)]
struct Piece {
    wanted: Wanted,
    /// The next order number.
    next: u64,
    /// The peers that have not been asked for it, the one that is being asked, and the least number that any has after.
    left: ServerSet,
    peer: Option<ServerId>,
    later: u64,
    attempts: u32,
    has_asked_all: bool,
}

#[derive(Debug, Default)]
pub(super) struct Fetcher {
    /// The last is being filled.
    free: Vec<Batch>,
    piece: Option<Piece>,
    done: Option<(u64, bool)>,
    /// The beginning of the next transaction.
    partial: Vec<u8>,
    id: u32,
    asked_at: LocalTime,
    due: LocalTime,
    gather_until: Option<LocalTime>,
}

impl Fetcher {
    pub(super) fn new(buffers: Buffers) -> Self {
        let free = (0..BATCHES).map(|_| Batch::new(buffers.bytes)).collect();
        Self { free, partial: Vec::with_capacity(TRANSACTION_MAX + PAYLOAD_MAX), ..Self::default() }
    }

    /// The piece that was finished last, and whether every peer has answered.
    pub(super) const fn done(&self) -> Option<(u64, bool)> {
        self.done
    }

    pub(super) fn take_back(&mut self, mut batch: Batch) {
        batch.clear();
        self.free.insert(0, batch);
    }

    fn flush(&mut self, feed: &mut Feed) {
        if let Some(batch) = self.free.pop_if(|batch| !batch.is_empty()) {
            feed.link.send(Job::Patch(batch));
        }
    }

    pub(super) fn on_fetched(&mut self, from: ServerId, got: &Fetched<'_>, feed: &mut Feed, now: LocalTime) {
        let Some(mut piece) = self.piece.take_if(|it| it.peer == Some(from) && got.id == self.id) else { return };
        if got.bytes.is_empty() && got.from.number > piece.next {
            (piece.peer, piece.later) = (None, piece.later.min(got.from.number));
        } else if (got.from.number, usize::from(got.from.offset)) == (piece.next, self.partial.len()) {
            self.partial.extend_from_slice(got.bytes);
            piece.attempts = 0;
            self.take_whole(&mut piece, feed);
        }
        if got.ends_burst {
            self.due = now.max(self.asked_at.plus(PACE));
        }
        self.piece = Some(piece);
    }

    fn take_whole(&mut self, piece: &mut Piece, feed: &mut Feed) {
        let mut taken = 0;
        loop {
            let (rest, last) = (&self.partial[taken..], piece.wanted.last);
            match (TransactionView::split(rest), self.free.last_mut()) {
                (Ok(None), _) => break,
                (Ok(Some((it, after))), Some(batch)) if it.order.get() == piece.next && piece.next <= last => {
                    batch.push(&rest[..rest.len() - after.len()]);
                    (batch.id, taken) = (piece.wanted.id, taken + rest.len() - after.len());
                    (piece.next, piece.later, piece.left) = (piece.next + 1, u64::MAX, ServerSet::from_bits(u8::MAX));
                    if !batch.has_room() {
                        self.flush(feed);
                    }
                }
                // It is asked for again.
                _ => taken = self.partial.len(),
            }
        }
        self.partial.drain(..taken);
    }

    /// The next FETCH, if one is due.
    fn poll(
        &mut self,
        wanted: Option<Wanted>,
        (peers, others): (&Peers, ServerSet),
        feed: &mut Feed,
        now: LocalTime,
    ) -> Option<(ServerId, Fetch)> {
        let is_gathering = now < *self.gather_until.get_or_insert(now.plus(GATHER)) && !peers.are_all_heard();
        let wanted =
            wanted.filter(|it| self.done.is_none_or(|(id, _)| id != it.id) && (!is_gathering || self.piece.is_some()));
        if self.piece.as_ref().map(|it| it.wanted) != wanted {
            self.flush(feed);
            let (left, later, has_asked_all) = (others, u64::MAX, true);
            self.piece = wanted.map(|wanted| Piece {
                wanted,
                next: wanted.first,
                left,
                peer: None,
                later,
                attempts: 0,
                has_asked_all,
            });
            self.due = now;
        }
        let piece = self.piece.as_mut().filter(|_| now >= self.due && !self.free.is_empty())?;
        if piece.attempts >= ATTEMPTS {
            (piece.peer, piece.has_asked_all) = (None, false);
        }
        while piece.peer.is_none() && piece.next <= piece.wanted.last {
            self.partial.clear();
            let Some(peer) = (piece.left & others).into_iter().next() else {
                (piece.next, piece.later, piece.left) = (piece.later, u64::MAX, others);
                continue;
            };
            (piece.left, piece.attempts) = (piece.left.without(peer), 0);
            match peers.of(peer) {
                Some(it) if it.health == Health::Off => {}
                Some(it) if it.health.is_readable() && it.oldest.get() > piece.wanted.last => {}
                Some(it) if it.health.is_readable() => piece.peer = Some(peer),
                _ => piece.has_asked_all = false,
            }
        }
        let Some(peer) = piece.peer.filter(|_| piece.next <= piece.wanted.last) else {
            self.done = self.piece.take().map(|it| (it.wanted.id, it.has_asked_all));
            self.partial.clear();
            self.flush(feed);
            return None;
        };
        (piece.left, piece.attempts) = (piece.left.without(peer), piece.attempts + 1);
        (self.id, self.asked_at) = (self.id.wrapping_add(1), now);
        self.due = now.plus(Span::new(TIMEOUT.get() << (piece.attempts - 1)));
        let from = Cursor::new(piece.next, u16::try_from(self.partial.len()).unwrap_or(0));
        Some((peer, Fetch { id: self.id, from, last: OrderNo::new(piece.wanted.last) }))
    }
}

impl Order {
    /// Returns when it is due again.
    pub(super) fn poll_fetching(&mut self, now: LocalTime) -> LocalTime {
        for peer in self.out.others {
            if let Some((fetch, came)) = self.archive.serving[peer.index()].take()
                && self.serve_fetch(peer, fetch, now) == Err(Unread::Pending)
                && now.since(came) < GATHER
            {
                self.archive.serving[peer.index()] = Some((fetch, came));
            }
        }
        let (Some(feed), archive) = (&mut self.out.feed, &mut *self.archive) else { return LocalTime::NEVER };
        if let Some((peer, fetch)) =
            archive.fetcher.poll(archive.status.wanted, (&archive.peers, self.out.others), feed, now)
        {
            archive.fetcher.due = archive.fetcher.due.plus(self.replica.max_round_trip(now));
            self.out.send_to_archive(peer, self.replica.sender(), &ArchiveMessage::Fetch(fetch));
        }
        let fetcher = &archive.fetcher;
        if fetcher.piece.is_some() && !fetcher.free.is_empty() { fetcher.due } else { LocalTime::NEVER }
    }

    fn serve_fetch(
        &mut self,
        peer: ServerId,
        Fetch { id, mut from, last }: Fetch,
        now: LocalTime,
    ) -> Result<(), Unread> {
        let (me, ledger, cache) = (self.replica.sender(), self.replica.ledger(), self.readers.cache());
        // Nothing of the last burst has arrived, perhaps because the path drops long datagrams.
        let is_repeated = self.archive.served[peer.index()] == from;
        let payload = if is_repeated { 0 } else { self.replica.carried_to(peer) }.min(self.payload_max).max(BASE_MTU);
        let (room, burst) =
            (body_max(payload) - aegis::NONCE_LEN - OVERHEAD, BURST.min(self.out.room(To::One(peer)) / 2));
        let (mut bytes, last) = ([0; PAYLOAD_MAX], last.min(ledger.last_order()).get());
        cache.now = now;
        for sent in 0..if from.number <= last { burst } else { 0 } {
            let (lookup, mut len, mut offset) = (Lookup::Order(OrderNo::new(from.number)), 0, from.offset);
            let mut fill = |whole: &[u8]| {
                let rest = whole.get(usize::from(offset)..).unwrap_or_default();
                let count = rest.len().min(room - len);
                bytes[len..len + count].copy_from_slice(&rest[..count]);
                offset = if count == rest.len() { 0 } else { offset + u16::try_from(count).unwrap_or(0) };
                len += count;
                count == rest.len()
            };
            let most = usize::try_from(last + 1 - from.number).unwrap_or(usize::MAX);
            let archived =
                ledger.is_past_retention(lookup).then(|| cache.read_archived(ledger, lookup, (most, false), &mut fill));
            let page = match archived.unwrap_or(Ok(None)) {
                Err(unread) if sent == 0 => return Err(unread),
                Err(_) => None,
                Ok(page) => Some(page.unwrap_or_else(|| ledger.read(lookup, most, &mut fill))),
            };
            if sent == 0 {
                self.archive.served[peer.index()] = from;
            }
            let is_next = page.is_some_and(|page| !page.gone_below);
            let (next, start) =
                page.map_or((from, from), |it| (Cursor::new(it.next, offset), Cursor::new(it.from, from.offset)));
            // A lack counts only at the very number that the peer waits for.
            let (start, len) =
                if is_next { (start, len) } else { (if sent == 0 { start } else { Cursor::default() }, 0) };
            let ends_burst = !is_next || sent + 1 == burst || next.number > last;
            let fetched = Fetched { id, ends_burst, from: start, bytes: &bytes[..len] };
            self.out.send_to_archive(peer, me, &ArchiveMessage::Fetched(fetched));
            if ends_burst {
                break;
            }
            from = next;
        }
        Ok(())
    }
}
