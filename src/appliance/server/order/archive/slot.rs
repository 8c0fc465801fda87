//! One chunk of the cache, from the read that is asked for to the last page that is served from it.

use std::num::NonZeroUsize;
use std::ops::Range;

use ordain_archive::holdings::Presence;
use ordain_archive::{Ask, Asker, Chunk, Found};
use ordain_protocol::ledger::Ledger;
use ordain_types::{LocalTime, NodeId, OrderNo, ParticipantSeq, Span, mutate};
use ordain_wire::records::Lookup;
use ordain_wire::transaction::len_of;

/// A chunk that is being read covers at least about so many transactions.
const NEAR: u64 = 8;
/// How long a "not found" is reused. The archive may fetch the transaction meanwhile.
const LACK_LASTS: Span = Span::millis(20);
/// A chunk waits so long for the reader that has asked for it.
const RESERVED: Span = Span::millis(200);

/// A number in a participant's sequence, or without a participant in the whole order.
#[derive(Clone, Copy, Debug)]
pub(in crate::order) struct Position {
    pub(in crate::order) participant: Option<NodeId>,
    pub(in crate::order) number: u64,
}

impl Position {
    /// Where a lookup begins; `None` for an id.
    pub(super) fn of(lookup: Lookup) -> Option<Self> {
        match lookup {
            Lookup::Tx(_) => None,
            Lookup::Participant(id, seq) => Some(Self { participant: Some(id), number: seq.get().max(1) }),
            Lookup::Order(order) => Some(Self { participant: None, number: order.get().max(1) }),
        }
    }

    pub(in crate::order) const fn lookup(self) -> Lookup {
        match self.participant {
            Some(id) => Lookup::Participant(id, ParticipantSeq::new(self.number)),
            None => Lookup::Order(OrderNo::new(self.number)),
        }
    }

    /// The first number from here on that the ledger has, or will give.
    pub(super) fn first_in(self, ledger: &Ledger) -> u64 {
        ledger.read_encoded(self.lookup(), 1, |_| false).from
    }

    /// The same, as far as it counts for this asker. A peer is not served from the backlog of the whole order: it would
    /// send a participant's reader here for those transactions, and no lookup by participant finds them.
    pub(super) fn first_for(self, asker: Asker, ledger: &Ledger) -> u64 {
        mutate!(HideBacklogFromPeers => return self.first_in(ledger));
        match asker {
            Asker::Peer => self.number.max(ledger.retained_from().get()),
            Asker::Reader | Asker::Cursor => self.first_in(ledger),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// A reader waits for it.
    Awaited,
    /// A reader is expected to come to it.
    Ahead,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// Nobody wants what it has, or what the thread is still reading into it.
    Void,
    Queued(Ask),
    Reading(Ask),
    Loaded(Ask),
}

#[derive(Debug)]
pub(super) struct Slot {
    /// `None` while the thread has it.
    chunk: Option<Box<Chunk>>,
    state: State,
    pub(super) purpose: Purpose,
    /// The first number of the sequence that the ledger had when the read was sent.
    pub(super) ledger_first_at_send: u64,
    /// Its transactions were copied from the ledger, and the archive may not have them.
    pub(super) is_from_ledger: bool,
    first_used_at: Option<LocalTime>,
    /// When it was loaded, or a page was last served from it.
    touched_at: LocalTime,
    /// Where the last page has ended.
    next_number: u64,
    next_offset: usize,
    /// The furthest that an earlier page has ended.
    reached: u64,
}

impl Slot {
    pub(super) fn new(bytes: usize) -> Self {
        Self {
            chunk: Some(Chunk::new(bytes)),
            state: State::Void,
            purpose: Purpose::Awaited,
            ledger_first_at_send: 0,
            is_from_ledger: false,
            first_used_at: None,
            touched_at: LocalTime::default(),
            next_number: 0,
            next_offset: 0,
            reached: 0,
        }
    }

    pub(super) const fn ask(&self) -> Option<Ask> {
        match self.state {
            State::Void => None,
            State::Queued(ask) | State::Reading(ask) | State::Loaded(ask) => Some(ask),
        }
    }

    /// The read that the thread has yet to answer.
    pub(super) const fn in_flight(&self) -> Option<Ask> {
        match self.state {
            State::Queued(ask) | State::Reading(ask) => Some(ask),
            State::Void | State::Loaded(_) => None,
        }
    }

    pub(super) const fn forget(&mut self) {
        self.state = State::Void;
    }

    pub(super) fn begin_read(&mut self, ask: Ask, purpose: Purpose) {
        debug_assert!(self.chunk.is_some(), "the thread has the chunk");
        self.state = State::Queued(ask);
        self.purpose = purpose;
        self.is_from_ledger = false;
        self.first_used_at = None;
    }

    /// Loads as many of the ledger's transactions as fit the chunk, from `first` on. The ledger must have that one.
    pub(super) fn copy_from_ledger(&mut self, ledger: &Ledger, first: Position, ask: Ask, now: LocalTime) {
        self.begin_read(ask, Purpose::Awaited);
        let mut chunk = self.take_queued(ledger).expect("a slot that may be reused has its chunk");
        chunk.bytes.clear();
        let mut next = first;
        // The ledger reads one page at a time. The loop ends with the room, or with the ledger's transactions.
        while next.first_in(ledger) == next.number {
            let page = ledger.read(next.lookup(), usize::MAX, |transaction| {
                let fits = chunk.has_room();
                if fits {
                    chunk.bytes.extend_from_slice(transaction);
                }
                fits
            });
            if page.next <= next.number {
                break;
            }
            next.number = page.next;
        }
        chunk.found = Found { presence: Presence::Held, from: first.number, next: next.number, ..Found::default() };
        self.is_from_ledger = true;
        self.take_back(chunk, now);
        if next.number == first.number {
            // An empty chunk would say that the archive lacks the number.
            self.forget();
        }
    }

    /// The chunk for the thread, if a read is queued.
    pub(super) fn take_queued(&mut self, ledger: &Ledger) -> Option<Box<Chunk>> {
        let State::Queued(ask) = self.state else { return None };
        let mut chunk = self.chunk.take()?;
        chunk.ask = ask;
        chunk.retained_from = ledger.retained_from();
        self.ledger_first_at_send =
            Position::of(ask.lookup).map_or(0, |position| position.first_for(ask.asker, ledger));
        self.state = State::Reading(ask);
        Some(chunk)
    }

    pub(super) fn take_back(&mut self, chunk: Box<Chunk>, now: LocalTime) {
        if let State::Reading(ask) = self.state {
            self.state = State::Loaded(ask);
        }
        self.touched_at = now;
        self.next_number = chunk.found.from;
        self.next_offset = 0;
        self.reached = 0;
        self.chunk = Some(chunk);
    }

    pub(super) fn loaded(&self) -> Option<&Chunk> {
        if let State::Loaded(_) = self.state { self.chunk.as_deref() } else { None }
    }

    pub(super) fn has(&self, wanted: Position) -> bool {
        let Some(chunk) = self.loaded() else { return false };
        let is_same_sequence = Position::of(chunk.ask.lookup).is_some_and(|own| own.participant == wanted.participant);
        is_same_sequence && (chunk.found.from..chunk.found.next).contains(&wanted.number)
    }

    /// Whether it was read for a peer, and lacks the number that was asked for.
    pub(super) fn denies_peer(&self) -> bool {
        let Some(chunk) = self.loaded().filter(|chunk| chunk.ask.asker == Asker::Peer) else { return false };
        Position::of(chunk.ask.lookup).is_some_and(|asked| !self.has(asked))
    }

    /// Whether it was asked the same, whatever the length.
    pub(super) fn is_for(&self, wanted: Ask) -> bool {
        self.ask().is_some_and(|own| Ask { bytes: wanted.bytes, ..own } == wanted)
    }

    /// Whether the read that is in flight is likely to answer this one too, if transactions have about `usual_len`.
    pub(super) fn will_answer(&self, wanted: Ask, usual_len: Option<NonZeroUsize>) -> bool {
        let Some(own) = self.in_flight() else { return false };
        let reach = usual_len.map_or(0, |len| own.bytes / len) as u64;
        match Position::of(own.lookup).zip(Position::of(wanted.lookup)) {
            Some((own, wanted)) => {
                // A number before the start of the read wraps around, and so is not near.
                own.participant == wanted.participant && wanted.number.wrapping_sub(own.number) < reach.max(NEAR)
            }
            None => self.is_for(wanted),
        }
    }

    /// The mean length of its transactions, if it has some of the sequence that `position` counts in.
    pub(super) fn mean_len(&self, position: Position) -> Option<NonZeroUsize> {
        let chunk = self.loaded()?;
        Position::of(chunk.ask.lookup).filter(|own| own.participant == position.participant)?;
        let count = usize::try_from(chunk.found.next.checked_sub(chunk.found.from)?).ok()?;
        NonZeroUsize::new(chunk.bytes.len().checked_div(count)?)
    }

    /// Whether it is recent enough to say what the archive lacks.
    pub(super) fn is_fresh(&self, now: LocalTime) -> bool {
        match self.first_used_at {
            Some(used_at) => now.since(used_at) < LACK_LASTS,
            None => now.since(self.touched_at) < RESERVED,
        }
    }

    pub(super) fn note_use(&mut self, now: LocalTime) {
        self.first_used_at.get_or_insert(now);
        self.touched_at = now;
    }

    pub(super) fn is_half_read(&self) -> bool {
        self.loaded().is_some_and(|chunk| self.next_offset > chunk.bytes.len() / 2)
    }

    /// What it would cost to use it for another read; `None` if that is not allowed.
    pub(super) fn cost_of_reuse(&self, purpose: Purpose, now: LocalTime) -> Option<Reuse> {
        if self.state == State::Void && self.chunk.is_some() {
            return Some(Reuse::Void);
        }
        let chunk = self.loaded()?;
        let was_used = self.first_used_at.is_some();
        // A repeated query goes back in a chunk. If that protected it, the newest chunks would be reused first.
        let is_finished = was_used && self.next_number.max(self.reached) >= chunk.found.next;
        if is_finished || now.since(self.touched_at) >= RESERVED {
            return Some(Reuse::Spent(self.touched_at));
        }
        // A read ahead takes no chunk that a reader may still want.
        let yields = purpose == Purpose::Awaited && (was_used || self.purpose == Purpose::Ahead);
        yields.then_some(Reuse::Unfinished(self.touched_at))
    }

    /// Passes on the transactions with these numbers, as far as the chunk has them and `each` takes them. Returns the
    /// number after the last.
    pub(super) fn serve(&mut self, numbers: Range<u64>, each: &mut dyn FnMut(&[u8]) -> bool) -> u64 {
        let Some(chunk) = &self.chunk else { return numbers.start };
        // Transactions differ in length, so an earlier one can be found only from the chunk's start.
        if self.next_number > numbers.start {
            self.reached = self.reached.max(self.next_number);
            self.next_number = chunk.found.from;
            self.next_offset = 0;
        }
        while self.next_number < numbers.end {
            let rest = &chunk.bytes[self.next_offset..];
            let Some(head) = rest.first_chunk() else { break };
            let transaction = &rest[..len_of(head)];
            if self.next_number >= numbers.start && !each(transaction) {
                break;
            }
            self.next_number += 1;
            self.next_offset += transaction.len();
        }
        self.next_number.max(numbers.start)
    }
}

/// What is lost when a slot is used for another read, the least first, and when it was last touched.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reuse {
    Void,
    Spent(LocalTime),
    Unfinished(LocalTime),
}
