//! Lets readers go on where the ledger ends: holds the chunks that the archive's thread has read, and asks for more.
//!
//! **When something is gone.** Only if this archive lacks it and is not fetching it. If a cursor needs it, all other
//! servers must have been asked too. Until then the reader is sent elsewhere.
//! **Limits**: [`Buffers::count`] chunks. A first read is short, and each read ahead is twice as long.

use ordain_archive::{Ask, Chunk, Found, Gaps, Job};
use ordain_protocol::ledger::Ledger;
use ordain_protocol::replica::Replica;
use ordain_types::{LocalTime, NodeId, OrderNo, Span, TxId};
use ordain_wire::archive::Health;
use ordain_wire::records::{Lookup, Page};
use ordain_wire::transaction::len_of;

use super::Buffers;
use super::feed::Feed;
use super::peers::Peers;
use crate::order::Waiter;

const FIRST_READ: usize = 16 << 10;
/// A chunk that is being read covers at least about so many transactions.
const NEAR: u64 = 8;
/// How many chunks are read ahead of a reader.
const AHEAD: usize = 2;
/// What an archive lacks may change, so that counts only for so long after its first use.
const LACK_LASTS: Span = Span::millis(20);
/// A chunk waits so long for the reader that has asked for it.
const RESERVED: Span = Span::millis(200);

/// Why there is no page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unread {
    /// The archive's thread is asked.
    Pending,
    /// Another server may have what this one cannot give.
    Elsewhere,
}

#[derive(Debug)]
struct Slot {
    /// `None` while the thread has it.
    chunk: Option<Box<Chunk>>,
    ask: Option<Ask>,
    is_sent: bool,
    /// The ledger's oldest record when it was sent.
    retained_from: OrderNo,
    /// When it came, and when it was first and last used.
    came: LocalTime,
    used: Option<(LocalTime, LocalTime)>,
    is_ahead: bool,
    /// Where the last page has ended: the number, and its offset.
    at: (u64, usize),
}

impl Slot {
    fn is_loading(&self) -> bool {
        self.ask.is_some() && (self.chunk.is_none() || !self.is_sent)
    }

    /// What has come for a sequence.
    fn loaded(&self, of: Option<NodeId>) -> Option<(&Chunk, Found)> {
        let chunk = self.chunk.as_deref().filter(|_| self.is_sent)?;
        (sequence(self.ask?.lookup)?.0 == of).then_some((chunk, chunk.found?))
    }

    /// Whether the archive had been given all that the ledger had dropped.
    fn is_up_to_date(&self, found: Found) -> bool {
        found.through.next() >= self.retained_from
    }

    fn is_spent(&self) -> bool {
        let is_read = |it: Found| self.used.is_some() && self.at.0 >= it.next;
        self.chunk
            .as_ref()
            .is_some_and(|chunk| self.ask.is_none() || (self.is_sent && chunk.found.is_some_and(is_read)))
    }
}

/// Whose sequence a lookup reads, and from which number.
fn sequence(lookup: Lookup) -> Option<(Option<NodeId>, u64)> {
    match lookup {
        Lookup::Tx(_) => None,
        Lookup::Participant(id, seq) => Some((Some(id), seq.get().max(1))),
        Lookup::Order(order) => Some((None, order.get().max(1))),
    }
}

#[derive(Debug, Default)]
pub(crate) struct Cache {
    slots: Vec<Slot>,
    bytes: usize,
    has_asks: bool,
    pub(crate) now: LocalTime,
    health: Health,
    /// Whether the archives of a majority, and of any peer, can be read.
    is_majority_readable: bool,
    is_any_readable: bool,
    /// No peer has synced more than this archive.
    has_newest: bool,
    may_renumber: bool,
    ids_forgotten: u64,
    /// The reads of the thread, and those that had to wait for a chunk or were sent elsewhere.
    pub(super) counts: [u64; 2],
}

impl Cache {
    pub(super) fn new(Buffers { count, bytes }: Buffers) -> Self {
        let slot = |_| {
            let (ask, is_sent, retained_from, came, used, is_ahead, at) = Default::default();
            Slot { chunk: Some(Chunk::new(bytes)), ask, is_sent, retained_from, came, used, is_ahead, at }
        };
        Self { slots: (0..count).map(slot).collect(), bytes, health: Health::Waiting, ..Self::default() }
    }

    pub(super) fn note(&mut self, health: Health, peers: &Peers, replica: &Replica<Waiter>) {
        (self.health, self.may_renumber) = (health, replica.may_renumber());
        self.is_majority_readable = peers.is_majority(|it| it.health.is_readable());
        self.has_newest = peers.has_newest();
        self.is_any_readable = !peers.readable().is_empty();
        if std::mem::replace(&mut self.ids_forgotten, replica.counters().ids_forgotten) != self.ids_forgotten {
            self.clear();
        }
    }

    pub(super) fn clear(&mut self) {
        self.slots.iter_mut().for_each(|slot| slot.ask = None);
    }

    #[inline]
    pub(super) const fn has_asks(&self) -> bool {
        self.has_asks
    }

    pub(super) fn send_asks(&mut self, feed: &mut Feed, ledger: &Ledger) {
        for (at, slot) in self.slots.iter_mut().enumerate().filter(|(_, slot)| self.has_asks && !slot.is_sent) {
            let Some((ask, mut chunk)) = slot.ask.and_then(|ask| Some((ask, slot.chunk.take()?))) else { continue };
            (chunk.ask, chunk.slot, slot.is_sent, slot.retained_from) = (ask, at, true, ledger.retained_from());
            feed.flush();
            feed.link.send(Job::Read(chunk));
            self.counts[0] += 1;
        }
        self.has_asks = false;
    }

    pub(super) fn take_back(&mut self, chunk: Box<Chunk>, now: LocalTime) {
        let slot = &mut self.slots[chunk.slot];
        (slot.came, slot.at) = (now, (chunk.found.map_or(0, |it| it.from), 0));
        slot.chunk = Some(chunk);
    }

    /// Whether only an archive can have the first transaction of a lookup.
    #[inline]
    pub(crate) fn is_concerned(&self, ledger: &Ledger, lookup: Lookup) -> bool {
        (self.health != Health::Off || self.is_any_readable || ledger.has_archive_format())
            && ledger.is_past_retention(lookup)
    }

    /// Like [`Ledger::read`], but goes on into the archive.
    pub(crate) fn read(
        &mut self,
        ledger: &Ledger,
        lookup: Lookup,
        most: usize,
        mut each: impl FnMut(&[u8]) -> bool,
    ) -> Result<Page, Unread> {
        if self.is_concerned(ledger, lookup)
            && let Some(page) = self.read_archived(ledger, lookup, (most, true), &mut each)?
        {
            return Ok(page);
        }
        Ok(ledger.read(lookup, most, each))
    }

    /// `None` if the archive has nothing that comes before what the ledger has. A reader that `is_client` takes what a
    /// page skips for gone.
    pub(crate) fn read_archived(
        &mut self,
        ledger: &Ledger,
        lookup: Lookup,
        (most, is_client): (usize, bool),
        each: &mut dyn FnMut(&[u8]) -> bool,
    ) -> Result<Option<Page>, Unread> {
        let Some((of, asked)) = sequence(lookup) else { return self.read_tx(lookup, each) };
        let in_ledger = || ledger.read(lookup, 1, |_| false).from;
        if !self.health.is_readable() {
            let is_needed = ledger.is_needed(of, in_ledger() - 1);
            let may_come = is_needed || self.is_majority_readable || self.health == Health::Waiting;
            return if may_come || !is_client { Err(self.elsewhere()) } else { Ok(None) };
        }
        let has = |slot: &Slot| slot.loaded(of).is_some_and(|(_, it)| (it.from..it.next).contains(&asked));
        let at = match self.slots.iter().position(has) {
            Some(at) => at,
            None => self.answer_to(self.ask_for(ledger, lookup.at(asked), FIRST_READ))?,
        };
        let (slot, end) = (&self.slots[at], ledger.last_of(of) + 1);
        let Some((_, found)) = slot.loaded(of) else { return Err(self.elsewhere()) };
        if !(found.from..found.next).contains(&asked) {
            let (own, kept) = (if found.from < found.next { found.from } else { end }, in_ledger());
            let needed = ledger.slowest(of).map_or(u64::MAX, |it| it.acked.get() + 1);
            if is_client && asked < needed && needed < own.min(kept) && found.gaps > Gaps::Filling {
                // Whether that is gone too takes more to tell.
                return Ok(Some(Page { more: true, gone_below: true, from: needed, next: needed }));
            }
            let least = if needed < own.min(kept) { Gaps::Final } else { Gaps::Left };
            let may_be_newer = found.is_full && found.from == found.next && !self.has_newest;
            let may_be_older = found.keep_from.is_none_or(|ts| Some(ts) > ledger.keep_from());
            let gaps = if may_be_newer || may_be_older { found.gaps.min(Gaps::Left) } else { found.gaps };
            if !slot.is_up_to_date(found) || (is_client && gaps < least) {
                return Err(self.elsewhere());
            } else if kept <= own {
                return Ok(None);
            }
        }
        let from = asked.max(found.from);
        let next = self.serve(at, from..end.min(from.saturating_add(most.max(1) as u64)), each);
        self.read_ahead(ledger, at, lookup);
        Ok(Some(Page { more: next < end, gone_below: from > asked, from, next }))
    }

    fn read_tx(&mut self, lookup: Lookup, each: &mut dyn FnMut(&[u8]) -> bool) -> Result<Option<Page>, Unread> {
        let Lookup::Tx(tx) = lookup else { return Ok(None) };
        Ok(self
            .find(tx, None)?
            .and_then(|(bytes, _)| (!bytes.is_empty()).then(|| Page { more: !each(bytes), ..Page::default() })))
    }

    /// The transaction with this id, or no bytes if the archive has none. `None` if no server is likely to know.
    pub(super) fn find(&mut self, tx: TxId, after: Option<OrderNo>) -> Result<Option<(&[u8], Found)>, Unread> {
        if !self.health.is_readable() {
            let may_come = self.is_majority_readable || self.health == Health::Waiting;
            return if may_come { Err(self.elsewhere()) } else { Ok(None) };
        }
        let at = self.answer_to(Ask { lookup: Lookup::Tx(tx), after, bytes: 0, stops_at_holes: false })?;
        let slot = &self.slots[at];
        let is_sure = |chunk: &Chunk, it: Found| {
            (!chunk.bytes.is_empty() && (after.is_none() || it.is_whole))
                || (slot.is_up_to_date(it) && (it.gaps > Gaps::Filling || (after.is_some() && it.is_whole)))
        };
        if !slot.chunk.as_deref().is_some_and(|chunk| chunk.found.is_some_and(|it| is_sure(chunk, it))) {
            return Err(self.elsewhere());
        }
        Ok(self.slots[at].chunk.as_deref().and_then(|chunk| Some((&chunk.bytes[..], chunk.found?))))
    }

    /// Lets the next [`Self::find`] look again.
    pub(super) fn forget(&mut self, tx: TxId) {
        self.slots.iter_mut().for_each(|slot| _ = slot.ask.take_if(|ask| ask.lookup == Lookup::Tx(tx)));
    }

    fn elsewhere(&mut self) -> Unread {
        self.counts[1] += 1;
        Unread::Elsewhere
    }

    fn ask_for(&self, ledger: &Ledger, lookup: Lookup, bytes: usize) -> Ask {
        // A participant with a cursor is never forgotten.
        let is_needed = sequence(lookup).is_some_and(|(of, number)| ledger.is_needed(of, number));
        Ask { lookup, after: None, bytes: bytes.min(self.bytes), stops_at_holes: self.may_renumber && !is_needed }
    }

    /// The slot with the thread's answer, which is asked for if there is none.
    fn answer_to(&mut self, ask: Ask) -> Result<usize, Unread> {
        let (now, wanted) = (self.now, sequence(ask.lookup));
        for (at, slot) in self.slots.iter_mut().enumerate() {
            let Some(own) = slot.ask else { continue };
            let is_same = (own.lookup, own.after) == (ask.lookup, ask.after);
            let is_near =
                |(own, wanted): ((_, u64), (_, u64))| own.0 == wanted.0 && wanted.1.wrapping_sub(own.1) < NEAR;
            if slot.is_loading() && (is_same || sequence(own.lookup).zip(wanted).is_some_and(is_near)) {
                slot.is_ahead = false;
                return Err(Unread::Pending);
            }
            if is_same
                && now.since(slot.used.map_or(slot.came, |(first, _)| first))
                    < slot.used.map_or(RESERVED, |_| LACK_LASTS)
            {
                slot.used.get_or_insert((now, now));
                return Ok(at);
            }
            slot.ask.take_if(|_| is_same);
        }
        self.ask(ask, false);
        Err(Unread::Pending)
    }

    /// A read ahead takes no chunk that a reader may still want.
    fn ask(&mut self, ask: Ask, is_ahead: bool) {
        let last_use = |slot: &Slot| slot.used.map_or(slot.came, |(_, last)| last);
        let is_idle = |slot: &Slot| self.now.since(last_use(slot)) >= RESERVED;
        let may_go =
            |slot: &Slot| slot.is_spent() || is_idle(slot) || (!is_ahead && (slot.used.is_some() || slot.is_ahead));
        let free = self.slots.iter().enumerate().filter(|(_, it)| it.chunk.is_some() && !it.is_loading() && may_go(it));
        let Some((at, _)) = free.min_by_key(|(_, it)| (it.ask.is_some(), !it.is_spent(), last_use(it))) else {
            self.counts[1] += u64::from(!is_ahead);
            return;
        };
        let slot = &mut self.slots[at];
        (slot.ask, slot.is_sent, slot.used, slot.is_ahead, self.has_asks) = (Some(ask), false, None, is_ahead, true);
    }

    /// Passes on the transactions with these numbers, as far as the chunk has them. Returns the number after the last.
    fn serve(&mut self, at: usize, numbers: std::ops::Range<u64>, each: &mut dyn FnMut(&[u8]) -> bool) -> u64 {
        let Slot { chunk: Some(chunk), used, at: (number, offset), .. } = &mut self.slots[at] else {
            return numbers.start;
        };
        *used = Some((used.map_or(self.now, |(first, _)| first), self.now));
        if *number > numbers.start {
            (*number, *offset) = (chunk.found.map_or(0, |it| it.from), 0);
        }
        while *number < numbers.end
            && let Some(head) = chunk.bytes[*offset..].first_chunk()
            && let bytes = &chunk.bytes[*offset..][..len_of(head)]
            && (*number < numbers.start || each(bytes))
        {
            (*number, *offset) = (*number + 1, *offset + bytes.len());
        }
        (*number).max(numbers.start)
    }

    /// Once a reader is past the middle of a chunk that it has asked for, it is likely to go on.
    fn read_ahead(&mut self, ledger: &Ledger, mut at: usize, lookup: Lookup) {
        let (slot, Some((of, _))) = (&self.slots[at], sequence(lookup)) else { return };
        if !slot.is_ahead && slot.loaded(of).is_some_and(|(chunk, _)| slot.at.1 <= chunk.bytes.len() / 2) {
            return;
        }
        for _ in 0..AHEAD {
            let Some((chunk, found)) = self.slots[at].loaded(of).filter(|(_, it)| it.from < it.next) else { return };
            let (next, bytes) = (lookup.at(found.next), 2 * chunk.ask.bytes);
            match self.slots.iter().position(|slot| slot.ask.is_some_and(|ask| ask.lookup == next)) {
                Some(following) => at = following,
                None if ledger.is_past_retention(next) => return self.ask(self.ask_for(ledger, next, bytes), true),
                None => return,
            }
        }
    }
}
