//! The roles and the services in a snapshot: one string of bytes, the *image*, which is sent in pieces.
//!
//! **Why a copy.** The state changes with every vote, and is small unless many services wait. So it is written out when
//! a snapshot begins.
//!
//! Numbers have 8 bytes and are little-endian. A text or a list has its length in bytes first. The image has the number
//! of ranges of observers, and the first and last id of each. Then come the services, in the order of their roles: id,
//! decided, passed, checksum, skipped, base, told, whether it is owed a decision, the order number of the last veto
//! that found no room; the voter's name, the pending entries, the outbox, the overruled replica and its peer; the
//! number of vetoes, and the message of each.
//!
//! Journals and backups store this, so every later release must read it.

use alloc::vec::Vec;

use ordain_types::{NodeId, OrderNo};
use ordain_wire::data::votes;
use ordain_wire::data::voting::{ENTRIES_BYTES_MAX, Entry, List, Message, Note, REPLICA_NAME_MAX, VETOES_MAX};
use ordain_wire::snapshot::{PIECE_BYTES, Piece, Row};

use super::slot::{Bounds, OUTBOX_MAX, Slot, VETO_BYTES_MAX};
use super::{OBSERVER_RANGES_MAX, SERVICES_MAX, Services};
use crate::data::backlog::narrow;

const WORD: usize = size_of::<u64>();
/// A service's numbers, with the lengths of its five texts and lists, and the number of its vetoes.
const SLOT_WORDS: usize = 9 + 5 + 1;
pub(super) const SLOT_BYTES_MAX: usize =
    SLOT_WORDS * WORD + 3 * REPLICA_NAME_MAX + ENTRIES_BYTES_MAX + OUTBOX_MAX + VETOES_MAX * (WORD + VETO_BYTES_MAX);

/// The most bytes of an image with so many services.
pub(super) const fn bytes_max(services: usize) -> usize {
    WORD + OBSERVER_RANGES_MAX * 2 * WORD + services * SLOT_BYTES_MAX
}

fn put_words<const N: usize>(image: &mut Vec<u8>, words: [u64; N]) {
    image.extend_from_slice(words.map(u64::to_le_bytes).as_flattened());
}

fn put_counted(image: &mut Vec<u8>, bytes: &[u8]) {
    put_words(image, [bytes.len() as u64]);
    image.extend_from_slice(bytes);
}

fn put_slot(image: &mut Vec<u8>, slot: &Slot, has_news: bool) {
    put_words(image, [slot.id.get().into(), slot.decided, slot.passed.get(), slot.checksum]);
    put_words(image, [slot.skipped, slot.base.get(), slot.told, has_news.into(), slot.lost_veto.get()]);
    put_counted(image, slot.voter.as_bytes());
    put_counted(image, slot.pending().bytes());
    put_counted(image, &slot.outbox);
    put_counted(image, slot.overruled.as_bytes());
    put_counted(image, slot.overruled_by.as_bytes());
    put_words(image, [slot.vetoes.len() as u64]);
    for veto in &slot.vetoes {
        put_counted(image, veto.data());
    }
}

/// The part of an image that is yet to be read.
struct Input<'a>(&'a [u8]);

impl<'a> Input<'a> {
    fn word(&mut self, most: u64) -> Option<u64> {
        let word = u64::from_le_bytes(self.0.split_off(..WORD)?.try_into().ok()?);
        (word <= most).then_some(word)
    }

    fn id(&mut self) -> Option<NodeId> {
        u32::try_from(self.word(u64::MAX)?).ok().map(NodeId::new)
    }

    fn counted(&mut self, most: usize) -> Option<&'a [u8]> {
        let len = narrow(self.word(most as u64)?);
        self.0.split_off(..len)
    }

    fn name(&mut self) -> Option<&'a str> {
        str::from_utf8(self.counted(REPLICA_NAME_MAX)?).ok()
    }

    /// Fills a slot, which has its id, from a ledger whose last order number is `last`. Returns whether it has news.
    fn slot(&mut self, slot: &mut Slot, last: OrderNo) -> Option<bool> {
        // No sequence is longer than the order.
        let bounds = Bounds { order: last.next(), last_call: last.get() };
        slot.decided = self.word(bounds.last_call)?;
        slot.passed = OrderNo::new(self.word(last.get())?);
        slot.checksum = self.word(u64::MAX)?;
        slot.skipped = self.word(slot.decided)?;
        slot.base = OrderNo::new(self.word(slot.passed.get())?);
        slot.told = self.word(slot.decided)?;
        let has_news = self.word(1)? == 1;
        slot.lost_veto = OrderNo::new(self.word(last.get())?);

        let voter = self.name()?;
        let entries = List::<Entry<'_>>::parse(self.counted(ENTRIES_BYTES_MAX)?)?;
        let calls: u64 = entries.map(|entry| u64::from(entry.calls)).sum();
        if !slot.may_follow(entries, bounds) || slot.decided + calls > bounds.last_call {
            return None;
        }
        slot.set_pending(voter, entries.bytes());
        slot.outbox.extend_from_slice(List::<Note<'_>>::parse(self.counted(OUTBOX_MAX)?)?.bytes());
        slot.on_overruled(self.name()?, self.name()?);
        for _ in 0..self.word(VETOES_MAX as u64)? {
            let data = self.counted(VETO_BYTES_MAX)?;
            let Message::Veto { call, order, .. } = Message::parse(data)? else { return None };
            let is_waiting = slot.decided < call && call <= bounds.last_call && order <= last;
            if !is_waiting || !slot.keep_veto(call, data) {
                return None;
            }
        }
        Some(has_news)
    }
}

impl Services {
    /// Writes the image for a snapshot that begins now. Returns the number of services, and the rows that the image
    /// takes; `None` if nobody has a role.
    pub(crate) fn keep(&mut self) -> Option<(u64, u64)> {
        self.image.clear();
        if self.roles.is_empty() {
            return None;
        }
        // The image is taken out, so that the rest can be read. It keeps its memory.
        let mut image = core::mem::take(&mut self.image);
        put_words(&mut image, [self.roles.observers().len() as u64]);
        for (first, last) in self.roles.observers() {
            put_words(&mut image, [first.get().into(), last.get().into()]);
        }
        for (index, slot) in self.used_slots().iter().enumerate() {
            put_slot(&mut image, slot, self.with_news.contains(index));
        }
        self.image = image;
        Some((self.roles.services() as u64, self.image.len().div_ceil(PIECE_BYTES) as u64))
    }

    /// One of the rows that [`Self::keep`] has counted.
    pub(crate) fn kept_row(&self, index: u64) -> Option<Row> {
        self.image.chunks(PIECE_BYTES).nth(narrow(index)).map(|bytes| Row::RoleBytes(Piece::of(bytes)))
    }

    /// Allocates for an image with so many services. Returns false if there cannot be so many.
    pub(crate) fn begin_loading(&mut self, services: usize) -> bool {
        if services > SERVICES_MAX {
            return false;
        }
        self.image.clear();
        self.reserve(services);
        true
    }

    /// Adds a piece of that image. Returns false if it becomes too long.
    pub(crate) fn load_piece(&mut self, services: usize, piece: &[u8]) -> bool {
        let fits = self.image.len() + piece.len() <= bytes_max(services);
        if fits {
            self.image.extend_from_slice(piece);
        }
        fits
    }

    /// Takes the state from the complete image, in a ledger whose last order number is `last`, and in which `exists`
    /// tells the participants. Returns false if no such ledger can have written it.
    pub(crate) fn finish_loading(&mut self, services: usize, last: OrderNo, exists: impl Fn(NodeId) -> bool) -> bool {
        let image = core::mem::take(&mut self.image);
        let mut input = Input(&image);
        let is_read = self.read_observers(&mut input).is_some()
            && (0..services).all(|_| self.read_service(&mut input, last, &exists).is_some());
        let is_whole = is_read && input.0.is_empty();
        self.image = image;
        is_whole
    }

    fn read_observers(&mut self, input: &mut Input<'_>) -> Option<()> {
        for _ in 0..input.word(OBSERVER_RANGES_MAX as u64)? {
            let first = input.id()?;
            let last = input.id().filter(|last| first <= *last)?;
            self.roles.add_observers(first, last);
        }
        Some(())
    }

    fn read_service(&mut self, input: &mut Input<'_>, last: OrderNo, exists: impl Fn(NodeId) -> bool) -> Option<()> {
        let id = input.id()?;
        // A decision must need no new row in the table of participants.
        if !exists(votes::sequence_of(id)?) || self.roles.index_of(id).is_some() {
            return None;
        }
        let index = self.roles.add_service(id);
        self.slots[index].reset(id);
        let has_news = input.slot(&mut self.slots[index], last)?;
        self.with_news.set(index, has_news);
        Some(())
    }
}
