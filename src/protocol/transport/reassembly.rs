//! Reassembles datagrams that arrive in pieces.
//!
//! **Invariants**: pieces of different datagrams or processes are never mixed. Each datagram is returned once.
//! **Limits**: [`SLOTS`] incomplete datagrams per peer. A further one replaces the oldest, whose pieces were lost.
use crate::types::{Incarnation, SERVERS_MAX, ServerId};
use crate::wire::path::{PARTS_MAX, Piece};
use alloc::boxed::Box;
use alloc::vec;

/// How many datagrams of one peer can be reassembled at a time.
const SLOTS: usize = 8;
const _: () = assert!(PARTS_MAX <= u32::BITS as usize);

/// The reassembly buffer of one datagram.
#[derive(Debug, Default)]
struct Slot {
    of: Option<(Incarnation, u64)>,
    /// The number of pieces and the total length. `there` has a bit for each piece received.
    shape: (u8, u16),
    there: u32,
    bytes: Box<[u8]>,
}

/// The reassembly buffers for all peers.
#[derive(Debug)]
pub(crate) struct Pieces {
    slots: Box<[Slot]>,
    /// Which slot of each place is the oldest.
    oldest: [usize; SERVERS_MAX],
}

impl Pieces {
    /// Allocates all buffers for a cluster of `servers` servers.
    pub(crate) fn new(servers: usize, body_max: usize) -> Self {
        let slot = || Slot { bytes: vec![0; body_max].into_boxed_slice(), ..Slot::default() };
        let count = if servers > 1 { servers * SLOTS } else { 0 };
        Self { slots: (0..count).map(|_| slot()).collect(), oldest: [0; SERVERS_MAX] }
    }

    /// The number of bytes that `new` allocates.
    pub(crate) const fn memory(servers: usize, body_max: usize) -> usize {
        if servers > 1 { servers * SLOTS * (body_max + size_of::<Slot>()) } else { 0 }
    }

    /// Stores a piece. If that completes the datagram, returns the whole body, whose buffer must be returned with
    /// [`Pieces::give_back`].
    pub(crate) fn take(&mut self, from: ServerId, process: Incarnation, piece: &Piece<'_>) -> Option<Whole> {
        let (place, of) = (from.index(), Some((process, piece.id)));
        let own = place * SLOTS..(place + 1) * SLOTS;
        let slots = self.slots.get_mut(own)?;
        let at = slots.iter().position(|slot| slot.of == of).unwrap_or_else(|| {
            let oldest = self.oldest[place];
            self.oldest[place] = (oldest + 1) % SLOTS;
            let slot = &mut slots[oldest];
            (slot.of, slot.shape, slot.there) = (of, (piece.parts, piece.whole), 0);
            oldest
        });
        let slot = &mut slots[at];
        let (part, parts, whole) = (usize::from(piece.part), usize::from(piece.parts), usize::from(piece.whole));
        if slot.shape != (piece.parts, piece.whole) || slot.there & (1 << part) != 0 {
            return None;
        }
        slot.bytes.get_mut(Piece::place(part, parts, whole))?.copy_from_slice(piece.bytes);
        slot.there |= 1 << part;
        // The slot keeps its id, so that a duplicate piece does not start the datagram again.
        let is_whole = slot.there.count_ones() as usize == parts;
        is_whole.then(|| Whole { slot: place * SLOTS + at, len: whole, bytes: core::mem::take(&mut slot.bytes) })
    }

    /// Returns the buffer of a reassembled body to its slot.
    pub(crate) fn give_back(&mut self, whole: Whole) {
        if let Some(slot) = self.slots.get_mut(whole.slot) {
            slot.bytes = whole.bytes;
        }
    }
}

/// A reassembled body.
#[derive(Debug)]
pub(crate) struct Whole {
    slot: usize,
    len: usize,
    bytes: Box<[u8]>,
}

impl Whole {
    pub(crate) fn body(&self) -> &[u8] {
        self.bytes.get(..self.len).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn piece(id: u64, part: u8, body: &[u8]) -> Piece<'_> {
        let place = Piece::place(part.into(), 3, body.len());
        Piece { id, part, parts: 3, whole: u16::try_from(body.len()).unwrap(), bytes: &body[place] }
    }

    #[test]
    fn whole_comes_once_in_any_order_and_mixes_no_two() {
        let (from, process) = (ServerId::from_index(1).unwrap(), Incarnation::new(9));
        let (one, two) = ([1; 100], [2; 100]);
        let mut pieces = Pieces::new(3, 100);
        let mut take = |id, part, body: &[u8]| {
            let whole = pieces.take(from, process, &piece(id, part, body))?;
            let bytes = whole.body().to_vec();
            pieces.give_back(whole);
            Some(bytes)
        };
        assert_eq!(take(5, 2, &one), None);
        assert_eq!(take(6, 0, &two), None);
        assert_eq!(take(5, 2, &one), None, "twice");
        assert_eq!(take(5, 0, &one), None);
        assert_eq!(take(6, 1, &two), None);
        assert_eq!(take(5, 1, &one), Some(one.to_vec()));
        assert_eq!(take(5, 1, &one), None, "it was handed on");
        assert_eq!(take(6, 2, &two), Some(two.to_vec()));
    }

    #[test]
    fn lost_pieces_make_room_and_what_is_too_long_is_left() {
        let (from, process) = (ServerId::default(), Incarnation::new(9));
        let (body, long) = ([3; 99], [3; 120]);
        let mut pieces = Pieces::new(3, 100);
        for id in 0..100 {
            assert!(pieces.take(from, process, &piece(id, 0, &body)).is_none());
        }
        assert!(pieces.take(from, process, &piece(200, 2, &long)).is_none());
        assert!(pieces.take(from, process, &piece(99, 1, &body)).is_none());
        assert_eq!(pieces.take(from, process, &piece(99, 2, &body)).unwrap().body(), body);
    }
}
