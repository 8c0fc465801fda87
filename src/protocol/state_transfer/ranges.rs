//! Requests the ranges of a snapshot, and keeps the pieces that arrive before their turn.
//!
//! **Limits**: the pieces take a [`SHARE`]th of the memory for frames; at least [`SLOTS_MIN`] and at most [`SLOTS_MAX`]
//! datagrams.
//! **Not here**: which range is due ([`crate::wire::transfer`]), what the rows mean (`take`).
use alloc::boxed::Box;
use alloc::vec;

use crate::protocol::replica::Replica;
use crate::protocol::replica::io::{Now, Outbox, To};
use crate::protocol::replica::settings::Settings;
use crate::types::{LocalTime, ServerId, Span};
use crate::wire::Few;
use crate::wire::peer::{Snap, SnapRange};
use crate::wire::transfer::{RttEstimator, Transfer};

const SHARE: usize = 16;
const SLOTS_MIN: usize = 128;
const SLOTS_MAX: usize = 4_096;
/// The datagrams in flight on a short path. They fit a default socket buffer.
const USUAL: u64 = 64;
/// Maximum number of requests in a datagram. If it carried a whole window, its loss would cost a timeout.
const REQUESTS: usize = 16;

/// The reorder buffer of a snapshot.
#[derive(Debug)]
pub(crate) struct Pieces {
    pub(crate) transfer: Transfer,
    bytes: Box<[u8]>,
    lens: Box<[usize]>,
    slot_len: usize,
}

impl Pieces {
    pub(crate) fn new(settings: &Settings) -> Self {
        let slots = Self::slots(settings);
        Self {
            transfer: Transfer::new(slots, USUAL, RttEstimator::new(Span::default())),
            bytes: vec![0; slots * settings.body_max].into_boxed_slice(),
            lens: vec![0; slots].into_boxed_slice(),
            slot_len: settings.body_max,
        }
    }

    fn slots(settings: &Settings) -> usize {
        let slots = (settings.frames / SHARE / settings.body_max).clamp(SLOTS_MIN, SLOTS_MAX);
        if settings.servers > 1 { slots } else { 0 }
    }

    /// The bytes that `new` allocates.
    pub(crate) fn memory(settings: &Settings) -> usize {
        Self::slots(settings) * (settings.body_max + size_of::<usize>() + Transfer::SLOT_BYTES)
    }

    /// Prepares for what follows a snapshot's first datagram.
    pub(crate) fn begin(&mut self, first: &Snap<'_>) {
        self.transfer.seek(first.to..first.end);
        self.transfer.slow_start();
    }

    /// Keeps a piece. Returns false if it is not needed.
    pub(crate) fn keep(&mut self, now: LocalTime, got: &Snap<'_>) -> bool {
        let len = got.rows.len();
        let slot = (len <= self.slot_len).then(|| self.transfer.arrived(now, got.from..got.to, len));
        let Some(slot) = slot.flatten() else { return false };
        self.bytes[slot * self.slot_len..][..len].copy_from_slice(got.rows);
        self.lens[slot] = len;
        true
    }

    /// Retransmitter the next piece into `rows`, if it has arrived. Returns its length.
    pub(crate) fn pop(&mut self, rows: &mut [u8]) -> Option<usize> {
        let slot = self.transfer.pop()?;
        let len = self.lens[slot];
        rows[..len].copy_from_slice(&self.bytes[slot * self.slot_len..][..len]);
        Some(len)
    }
}

impl<W: Copy> Replica<W> {
    /// Sends a datagram with the requests that are due. Returns when to call again.
    pub(crate) fn request_ranges(&mut self, now: Now, to: ServerId, id: u64, out: &mut impl Outbox<W>) -> LocalTime {
        let narrow = |number: u64| u16::try_from(number).unwrap_or(u16::MAX);
        let room = narrow(self.join.pieces.slot_len as u64);
        let transfer = &mut self.join.pieces.transfer;
        let mut ranges = Few::<_, REQUESTS>::new();
        for (range, is_repeated) in core::iter::from_fn(|| transfer.request(now.local)).take(REQUESTS) {
            self.counters.snapshot_retransmits += u64::from(is_repeated);
            let fits = ranges.push((range.start, narrow(range.end - range.start)));
            assert!(fits.is_ok(), "no more were taken than fit");
        }
        let again = if transfer.is_ready() { now.local } else { transfer.due().max(now.local) };
        if !ranges.is_empty() {
            self.send(To::One(to), out, |body, _| {
                let put = |&(from, positions)| SnapRange { id, from, positions, room }.put(body);
                let fits = ranges.as_slice().iter().try_for_each(put);
                assert!(fits.is_ok(), "the requests must fit a datagram");
            });
        }
        again
    }
}
