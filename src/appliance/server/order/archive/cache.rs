//! Lets readers go on where the ledger ends: holds the chunks that the archive's thread has read, and asks for more.
//!
//! **Limits**: [`Buffers::count`] chunks. Readers wait while half of them are being read. A first read is short, and
//! each read ahead is twice as long. The searches of late retries have [`SEARCH_CHUNKS`] small ones of their own.
//! **Growing holes.** If all archives are full, the ledger drops more transactions while the peers confirm a hole. Its
//! reader would never get a transaction, so the ledger's oldest ones are copied into a chunk beforehand.
//! **Not here**: what a reader is told of a transaction that is not found (`ordain_archive::rules::miss`).
//!
//! **Terms.** A *slot* holds one *chunk*, the result of one read. A *suspicion* is a finding of "gone" that the peers
//! must confirm. Bare numbers count in the sequence that is read: a participant's, or the whole order. `peers_seen`
//! counts entries.

use std::net::SocketAddr;
use std::ops::Range;

use ordain_archive::holdings::Presence;
use ordain_archive::rules::miss::{Lack, Miss, judge_miss};
use ordain_archive::rules::reports::Access;
use ordain_archive::rules::suspicions::{Confirmation, Sought, Suspicion, Suspicions};
use ordain_archive::{Ask, Asker, Chunk, Found, Job};
use ordain_protocol::ledger::{Encoded, Ledger};
use ordain_protocol::replica::Replica;
use ordain_types::{LocalTime, OrderNo, Span, TxId, mutate};
use ordain_wire::archive::SequenceStart;
use ordain_wire::records::{Lookup, Page};

use super::buffers::{Buffers, SEARCH_CHUNKS};
use super::feed::Feed;
use super::slot::{Position, Purpose, Slot};
use crate::order::Waiter;

const FIRST_READ: usize = 16 << 10;
/// How many chunks are read ahead of a reader.
const AHEAD: usize = 2;
/// After a peer has found no chunk, the next free one is kept for it for this long.
const KEPT_FOR_PEER: Span = Span::millis(20);

/// Why there is no page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unread {
    /// The archive's thread is asked, or the peers are about to confirm that the transaction is gone.
    Pending,
    /// This server cannot tell now. Another may.
    Elsewhere,
}

/// What the search for an id has shown.
#[derive(Clone, Copy, Debug)]
pub(super) enum Search<T> {
    /// Its transaction.
    Found(T),
    /// No transaction up to this number has it.
    Absent { through: OrderNo },
    /// Transactions that may have had it are gone.
    Gone,
}

/// For whom archived transactions are read.
#[derive(Clone, Copy, Debug)]
enum Recipient {
    Peer,
    Client(SocketAddr, Asker),
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Counters {
    /// The reads of the thread.
    pub(super) reads: u64,
    /// Those that had to wait for a chunk, or were sent elsewhere.
    pub(super) refused_reads: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Cache {
    /// The first `reader_slots` are for readers and peers, and the others for searches.
    slots: Vec<Slot>,
    reader_slots: usize,
    chunk_bytes: usize,
    has_queued_reads: bool,
    kept_for_peer_until: LocalTime,
    pub(crate) now: LocalTime,
    access: Access,
    pub(super) suspicions: Suspicions,
    may_renumber: bool,
    ids_forgotten: u64,
    pub(super) counters: Counters,
}

impl Cache {
    pub(super) fn new(buffers: Buffers) -> Self {
        let for_readers = (0..buffers.count).map(|_| Slot::new(buffers.bytes));
        let for_searches = (0..SEARCH_CHUNKS).map(|_| Slot::new(0));
        Self {
            slots: for_readers.chain(for_searches).collect(),
            reader_slots: buffers.count,
            chunk_bytes: buffers.bytes,
            access: Access::NotHere,
            ..Self::default()
        }
    }

    pub(super) fn note(&mut self, access: Access, replica: &Replica<Waiter>) {
        self.access = access;
        self.may_renumber = replica.may_renumber();
        if self.ids_forgotten != replica.counters().ids_forgotten {
            // A participant that was forgotten gets its numbers again.
            self.ids_forgotten = replica.counters().ids_forgotten;
            self.clear();
        }
    }

    pub(crate) const fn has_archive(&self) -> bool {
        !self.slots.is_empty()
    }

    pub(super) fn clear(&mut self) {
        self.slots.iter_mut().for_each(Slot::forget);
    }

    /// Drops the cached answers that deny a peer a transaction, since the archive has got some that it lacked. A peer
    /// would take a stale denial for one of the archive's new revision, and not ask again.
    pub(super) fn forget_denials(&mut self) {
        mutate!(ForgetLackAtRevision => return);
        for slot in self.slots.iter_mut().filter(|slot| slot.denies_peer()) {
            slot.forget();
        }
    }

    /// The archive's thread now judges by reports that have seen so many entries. If those confirm a suspicion, this
    /// drops the findings of "gone" that rest on older ones, so that the reader's next try has the thread look again.
    pub(super) fn note_peers_seen(&mut self, peers_seen: u64, now: LocalTime) {
        if self.suspicions.would_confirm(peers_seen) {
            let is_outdated = |found: Found| found.presence == Presence::Gone && found.peers_seen < peers_seen;
            for slot in &mut self.slots {
                if slot.loaded().is_some_and(|chunk| is_outdated(chunk.found)) {
                    slot.forget();
                }
            }
        }
        self.suspicions.note_peers_seen(peers_seen, now);
    }

    /// The ledger was replaced, and counts its entries anew.
    pub(super) fn forget_ledger(&mut self) {
        self.clear();
        self.suspicions = Suspicions::default();
    }

    #[inline]
    pub(in crate::order) const fn has_queued_reads(&self) -> bool {
        self.has_queued_reads
    }

    pub(super) fn send_reads(&mut self, feed: &mut Feed, ledger: &Ledger) {
        if !self.has_queued_reads {
            return;
        }
        self.has_queued_reads = false;
        // The archive can tell what it lacks only of what it has been given.
        feed.flush();
        for (index, slot) in self.slots.iter_mut().enumerate() {
            if let Some(mut chunk) = slot.take_queued(ledger) {
                chunk.slot = index;
                feed.link.send(Job::Read(chunk));
                self.counters.reads += 1;
            }
        }
    }

    pub(super) fn take_back(&mut self, chunk: Box<Chunk>, now: LocalTime) {
        self.slots[chunk.slot].take_back(chunk, now);
    }

    /// Whether only an archive can have the first transaction of a lookup.
    #[inline]
    pub(crate) fn is_concerned(&self, ledger: &Ledger, lookup: Lookup) -> bool {
        (self.access.may_any_be_on() || ledger.has_archive_format()) && self.is_past_retention(ledger, lookup)
    }

    /// The ledger has to walk back through a participant's sequence to tell. A chunk can spare each page that walk.
    fn is_past_retention(&self, ledger: &Ledger, lookup: Lookup) -> bool {
        let had_left =
            |at: Position| self.slots.iter().any(|slot| slot.has(at) && at.number < slot.ledger_first_at_send);
        let is_known = Position::of(lookup).is_some_and(|at| at.participant.is_some() && had_left(at));
        debug_assert!(!is_known || ledger.is_past_retention(lookup), "nothing returns to the ledger");
        is_known || ledger.is_past_retention(lookup)
    }

    /// Like [`Ledger::read_encoded`], but goes on into the archive. What the page skips is gone.
    pub(crate) fn read(
        &mut self,
        ledger: &Ledger,
        reader: SocketAddr,
        lookup: Lookup,
        most: usize,
        mut each: impl FnMut(Encoded<'_>) -> bool,
    ) -> Result<Page, Unread> {
        if self.is_concerned(ledger, lookup)
            && let Some(page) = self.read_for_client(ledger, reader, lookup, most, &mut |whole| each(whole.into()))?
        {
            return Ok(page);
        }
        Ok(ledger.read_encoded(lookup, most, each))
    }

    /// Reads the whole order from `number` on, for a peer's archive. To a peer, the page's `gone_below` says only that
    /// this server lacks the skipped numbers: another archive may have them.
    pub(super) fn read_for_peer(
        &mut self,
        ledger: &Ledger,
        number: u64,
        most: usize,
        each: &mut dyn FnMut(Encoded<'_>) -> bool,
    ) -> Result<Page, Unread> {
        let position = Position { participant: None, number: number.max(1) };
        // This is the first number from `position` on that is not past retention.
        let first_in_ledger = position.first_for(Asker::Peer, ledger);
        if first_in_ledger == position.number {
            return Ok(ledger.read_encoded(position.lookup(), most, each));
        }
        let page = self.read_archived(ledger, position, Recipient::Peer, most, &mut |whole| each(whole.into()))?;
        // If the archive has nothing for it, an empty page sends the peer on to where the ledger begins.
        Ok(page.unwrap_or(Page { more: true, gone_below: true, from: first_in_ledger, next: first_in_ledger }))
    }

    /// Answers a client's lookup from the archive. `None` if the ledger must answer instead.
    fn read_for_client(
        &mut self,
        ledger: &Ledger,
        reader: SocketAddr,
        lookup: Lookup,
        most: usize,
        each: &mut dyn FnMut(&[u8]) -> bool,
    ) -> Result<Option<Page>, Unread> {
        if let Some(position) = Position::of(lookup) {
            let is_needed = ledger.is_needed(position.participant, position.number);
            let asker = if is_needed { Asker::Cursor } else { Asker::Reader };
            return self.read_archived(ledger, position, Recipient::Client(reader, asker), most, each);
        }
        if let Lookup::Tx(tx) = lookup
            && let Search::Found(transaction) = self.find(reader, tx, None)?
        {
            let is_taken = each(transaction);
            return Ok(Some(Page { more: !is_taken, ..Page::default() }));
        }
        Ok(None)
    }

    /// Passes archived transactions from `position` on to `each`, and returns their page. `None` if all from there up
    /// to the ledger's first one is gone, so that the reader goes on in the ledger.
    fn read_archived(
        &mut self,
        ledger: &Ledger,
        position: Position,
        recipient: Recipient,
        most: usize,
        each: &mut dyn FnMut(&[u8]) -> bool,
    ) -> Result<Option<Page>, Unread> {
        let Position { participant, number: asked } = position;
        let asker = match recipient {
            Recipient::Peer => Asker::Peer,
            Recipient::Client(_, asker) => asker,
        };
        match self.access {
            Access::Here => {}
            Access::AllOff => {
                // With all archives off, what precedes the ledger counts as gone, unless a cursor needs some of it.
                // That comes back when the archives are turned on again, so the reader must not skip it.
                let last_before_ledger = position.first_in(ledger) - 1;
                let is_needed = ledger.is_needed(participant, last_before_ledger);
                return if is_needed { Err(self.refuse_read()) } else { Ok(None) };
            }
            // A peer has an archive, or has yet to say whether it has one.
            Access::NotHere | Access::Unheard => return Err(self.refuse_read()),
        }
        // A peer would take a copy from the ledger for part of this archive, and send its own readers here.
        let may_serve = |slot: &Slot| slot.has(position) && !(asker == Asker::Peer && slot.is_from_ledger);
        let index = match self.slots.iter().position(may_serve) {
            Some(index) => index,
            None => self.find_or_queue_read(self.ask_for(ledger, position, asker, FIRST_READ))?,
        };
        let mut from = asked;
        if !self.slots[index].has(position) {
            // The archive was read, and lacks the number that was asked for.
            let lack = self.note_lack(ledger, position, recipient, index)?;
            match judge_miss(lack) {
                Miss::AskElsewhere => return Err(self.refuse_read()),
                Miss::GoneBefore(next) => return Ok(Some(Page { more: true, gone_below: true, from: next, next })),
                Miss::ReadFromLedger => return Ok(None),
                Miss::ReadFromChunk => from = lack.resumes,
            }
        }
        let end = ledger.last_of(participant) + 1;
        let slot = &mut self.slots[index];
        slot.note_use(self.now);
        let page_end = end.min(from.saturating_add(most.max(1) as u64));
        let next = slot.serve(from..page_end, each);
        // Most readers stop at a hole, so nothing is read ahead for a page that has skipped numbers.
        let should_read_ahead = from == asked;
        if should_read_ahead {
            self.read_ahead(ledger, index, position, asker);
        }
        Ok(Some(Page { more: next < end, gone_below: from > asked, from, next }))
    }

    /// Gathers what is known of a number that the read in slot `index` has not found.
    ///
    /// For a client, a finding of "gone" counts as unknown until the peers have confirmed it. This fails while they are
    /// expected to do so in a moment.
    fn note_lack(
        &mut self,
        ledger: &Ledger,
        position: Position,
        recipient: Recipient,
        index: usize,
    ) -> Result<Lack, Unread> {
        let Position { participant, number: asked } = position;
        let slot = &self.slots[index];
        let Chunk { found, ask, .. } = *slot.loaded().expect("it has answered");
        // Where the ledger begins now, which may be later than when the read was sent.
        let in_ledger = position.first_for(ask.asker, ledger);
        // `resumes` is the first number after `asked` that may exist. The read says nothing of what has left the ledger
        // since it was sent, so that is at most where the ledger began then.
        let mut resumes = slot.ledger_first_at_send;
        let has_skipped_ahead = found.from > asked;
        if has_skipped_ahead {
            resumes = resumes.min(found.from);
        }
        let mut presence = found.presence;
        if let (Presence::Gone, Recipient::Client(reader, asker)) = (presence, recipient) {
            let sought = Sought::Sequence(participant);
            let peers_seen = found.peers_seen;
            let suspicion = Suspicion { reader, sought, asked, before: in_ledger, peers_seen, at: self.now };
            let has_hole_grown = self.suspicions.has_hole_grown(&suspicion);
            match self.suspicions.confirm(suspicion) {
                Confirmation::GoneBefore(confirmed) => resumes = resumes.min(confirmed),
                Confirmation::Awaited => {
                    if has_hole_grown {
                        self.copy_from_ledger(ledger, Position { participant, number: in_ledger }, asker);
                    }
                    return Err(Unread::Pending);
                }
                Confirmation::Missing => presence = Presence::Unknown,
            }
        }
        Ok(Lack {
            asked,
            presence,
            resumes,
            // An empty chunk has no first number.
            in_chunk: (found.from < found.next).then_some(found.from),
            in_ledger,
            needed_from: ledger.slowest(participant).map(|cursor| cursor.acked.get() + 1),
        })
    }

    /// Keeps the ledger's transactions from `position` on for a reader that will be told to go on there. If no slot is
    /// free, this is tried again when the reader finds that the hole has grown once more.
    #[cold]
    fn copy_from_ledger(&mut self, ledger: &Ledger, position: Position, asker: Asker) {
        let now = self.now;
        if now < self.kept_for_peer_until || self.slots.iter().any(|slot| slot.has(position)) {
            return;
        }
        let ask = self.ask_for(ledger, position, asker, self.chunk_bytes);
        let slots = self.slots[..self.reader_slots].iter_mut();
        let reusable = slots.filter_map(|slot| Some((slot.cost_of_reuse(Purpose::Awaited, now)?, slot)));
        if let Some((_, slot)) = reusable.min_by_key(|(cost, _)| *cost) {
            slot.copy_from_ledger(ledger, position, ask, now);
        }
    }

    /// Searches the archive for an id's first place after the number `after`, or without one for its last place.
    pub(super) fn find(
        &mut self,
        reader: SocketAddr,
        tx: TxId,
        after: Option<OrderNo>,
    ) -> Result<Search<&[u8]>, Unread> {
        match self.access {
            Access::Here => {}
            Access::NotHere | Access::Unheard => return Err(self.refuse_read()),
            Access::AllOff => return Ok(Search::Gone),
        }
        let index = self.find_or_queue_read(Ask { after, ..Ask::new(Lookup::Tx(tx), Asker::Reader, 0) })?;
        let chunk = self.slots[index].loaded().expect("it has answered");
        let Found { presence, through, peers_seen, .. } = chunk.found;
        // A finding of "gone" is only a suspicion until the peers confirm it. A suspicion covers all order numbers
        // below its `before`, and `asked` is the number that it must cover.
        let (sought, asked) = if after.is_some() {
            // The search has stopped at a missing number. Whether that number is gone does not depend on the id.
            (Sought::AnyId, through.get() + 1)
        } else {
            // The last place could be at any number, so any suspicion about this id will do. They all cover 0.
            (Sought::Id(tx), 0)
        };
        let before = chunk.retained_from.get();
        let confirmation = match presence {
            // The archive holds all numbers that were searched, and none of them has the id.
            Presence::Held if chunk.bytes.is_empty() => return Ok(Search::Absent { through }),
            Presence::Held => return Ok(Search::Found(&chunk.bytes)),
            Presence::Gone => {
                self.suspicions.confirm(Suspicion { reader, sought, asked, before, peers_seen, at: self.now })
            }
            Presence::Unknown => Confirmation::Missing,
        };
        match confirmation {
            Confirmation::GoneBefore(_) => Ok(Search::Gone),
            Confirmation::Awaited => Err(Unread::Pending),
            Confirmation::Missing => {
                self.counters.refused_reads += 1;
                Err(Unread::Elsewhere)
            }
        }
    }

    /// Lets the next [`Self::find`] look again.
    pub(super) fn forget(&mut self, tx: TxId) {
        for slot in &mut self.slots {
            if slot.ask().is_some_and(|ask| ask.lookup == Lookup::Tx(tx)) {
                slot.forget();
            }
        }
    }

    const fn refuse_read(&mut self) -> Unread {
        self.counters.refused_reads += 1;
        Unread::Elsewhere
    }

    /// Builds the read for the archive's thread. An id that has expired gets its numbers again, so a participant's read
    /// says where the current sequence has begun, if that is known exactly or the id may have expired.
    fn ask_for(&self, ledger: &Ledger, position: Position, asker: Asker, bytes: usize) -> Ask {
        let ask = Ask::new(position.lookup(), asker, bytes.min(self.chunk_bytes));
        match position.participant.map(|id| ledger.sequence_start(id)) {
            Some(start @ SequenceStart::At(_)) => Ask { start, ..ask },
            // A participant with a cursor is never forgotten.
            Some(start) if self.may_renumber && asker == Asker::Reader => Ask { start, ..ask },
            _ => ask,
        }
    }

    /// The slot with the thread's answer, which is asked for if there is none.
    fn find_or_queue_read(&mut self, ask: Ask) -> Result<usize, Unread> {
        for (index, slot) in self.slots.iter_mut().enumerate() {
            if slot.loaded().is_some() && slot.is_for(ask) {
                if slot.is_fresh(self.now) {
                    slot.note_use(self.now);
                    return Ok(index);
                }
                slot.forget();
            }
        }
        match self.likely_to_answer(ask) {
            Some(index) => self.slots[index].purpose = Purpose::Awaited,
            None => self.queue_read(ask, Purpose::Awaited),
        }
        Err(Unread::Pending)
    }

    /// The slot of a read in flight that makes this one needless. A client asks for several pages of a range at once,
    /// and a read for each of them would fetch the same transactions many times.
    fn likely_to_answer(&self, ask: Ask) -> Option<usize> {
        let usual_len = Position::of(ask.lookup).and_then(|at| self.slots.iter().find_map(|slot| slot.mean_len(at)));
        self.slots.iter().position(|slot| slot.will_answer(ask, usual_len))
    }

    /// Whether a read may take one of the readers' slots, although no peer waits for it.
    fn may_read_now(&self) -> bool {
        // Readers that keep asking for unknown numbers must not crowd out the fetches that would settle those.
        if self.now < self.kept_for_peer_until {
            return false;
        }
        // The archive's thread reads one at a time, so a longer queue would only evict chunks that are still served.
        let reads_in_flight = self.slots[..self.reader_slots].iter().filter_map(Slot::in_flight).count();
        reads_in_flight < self.reader_slots.div_ceil(2)
    }

    /// The slots among which a new read may choose. There are none if it must wait.
    fn slots_for(&self, ask: Ask, is_awaited_by_peer: bool) -> Range<usize> {
        let has_own_slots = ask.is_search();
        if has_own_slots {
            self.reader_slots..self.slots.len()
        } else if is_awaited_by_peer || self.may_read_now() {
            0..self.reader_slots
        } else {
            0..0
        }
    }

    /// Queues a read in the slot that is cheapest to reuse. A read that may not begin now, or finds no slot, is
    /// dropped.
    fn queue_read(&mut self, ask: Ask, purpose: Purpose) {
        let is_awaited_by_peer = ask.asker == Asker::Peer && purpose == Purpose::Awaited;
        let allowed = self.slots_for(ask, is_awaited_by_peer);
        let reusable =
            self.slots[allowed].iter_mut().filter_map(|slot| Some((slot.cost_of_reuse(purpose, self.now)?, slot)));
        let cheapest = reusable.min_by_key(|(cost, _)| *cost);
        // If a peer finds no slot, `may_read_now` refuses other reads for a while, so that the peer's retry finds one.
        if is_awaited_by_peer {
            self.kept_for_peer_until =
                if cheapest.is_some() { LocalTime::default() } else { self.now.plus(KEPT_FOR_PEER) };
        }
        if let Some((_, slot)) = cheapest {
            slot.begin_read(ask, purpose);
            self.has_queued_reads = true;
        } else if purpose == Purpose::Awaited {
            self.counters.refused_reads += 1;
        }
    }

    /// Queues the first missing one of the `AHEAD` chunks after that in slot `index`. If the reader has asked for that
    /// chunk itself, this waits until it is half read: only then is the reader likely to go on.
    fn read_ahead(&mut self, ledger: &Ledger, mut index: usize, position: Position, asker: Asker) {
        if self.slots[index].purpose == Purpose::Awaited && !self.slots[index].is_half_read() {
            return;
        }
        for _ in 0..AHEAD {
            let Some(chunk) = self.slots[index].loaded().filter(|chunk| !chunk.bytes.is_empty()) else { return };
            let next = Position { number: chunk.found.next, ..position };
            let is_next = |slot: &Slot| slot.has(next) || slot.ask().is_some_and(|ask| ask.lookup == next.lookup());
            if let Some(following) = self.slots.iter().position(is_next) {
                index = following;
                continue;
            }
            let ask = self.ask_for(ledger, next, asker, 2 * chunk.ask.bytes);
            if ledger.is_past_retention(next.lookup()) && self.likely_to_answer(ask).is_none() {
                self.queue_read(ask, Purpose::Ahead);
            }
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retries_leave_chunks_to_readers_and_both_leave_some_to_peers() {
        let mut cache = Cache::new(Buffers { count: 8, bytes: FIRST_READ });
        let read = |number: u8, asker| Ask::new(Lookup::Order(OrderNo::new(number.into())), asker, FIRST_READ);
        let mut in_flight_after_many = |ask: &dyn Fn(u8) -> Ask| {
            for number in 1..100 {
                cache.queue_read(ask(number), Purpose::Awaited);
            }
            cache.slots.iter().filter_map(Slot::in_flight).count()
        };
        let retry = |number| Ask {
            after: Some(OrderNo::default()),
            ..Ask::new(Lookup::Tx(TxId::new([number; 16])), Asker::Reader, 0)
        };
        assert_eq!(in_flight_after_many(&retry), SEARCH_CHUNKS);
        assert_eq!(in_flight_after_many(&|number| read(number, Asker::Reader)), SEARCH_CHUNKS + 4);
        assert_eq!(in_flight_after_many(&|number| read(number, Asker::Peer)), SEARCH_CHUNKS + 8);
        assert_eq!(cache.counters.refused_reads, 3 * 99 - 8 - SEARCH_CHUNKS as u64);
    }
}
