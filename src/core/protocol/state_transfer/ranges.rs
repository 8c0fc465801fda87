//! Requests the ranges of a snapshot, and buffers those that arrive out of order.
//!
//! **Limits**: the buffer takes a [`SHARE`]th of the memory for frames; at least [`SLOTS_MIN`] and at most
//! [`SLOTS_MAX`] datagrams.
//! **Not here**: which range is due ([`ordain_wire::transfer`]), what the rows mean (`receiver`).
use alloc::boxed::Box;
use alloc::vec;
use core::ops::Range;

use ordain_types::{LocalTime, Span};
use ordain_wire::congestion::RttEstimator;
use ordain_wire::peer::{Snap, SnapRange};
use ordain_wire::transfer::Transfer;
use ordain_wire::{BodyWriter, Few, Full};

use crate::interface::settings::Settings;

const SHARE: usize = 16;
const SLOTS_MIN: usize = 128;
const SLOTS_MAX: usize = 4_096;
/// The datagrams in flight on a short path. They fit a default socket buffer.
const USUAL_WINDOW: u64 = 64;
/// Maximum number of requests in a datagram. If it carried a whole window, its loss would cost a timeout.
const REQUESTS_MAX: usize = 16;

/// The SNAP_RANGE messages of one datagram.
pub(crate) struct RangeRequests {
    id: u64,
    room: u16,
    /// The first position of each, and the number of its positions.
    ranges: Few<(u64, u16), REQUESTS_MAX>,
    pub(crate) retransmits: u64,
}

impl RangeRequests {
    pub(crate) fn put(&self, body: &mut BodyWriter<'_>) -> Result<(), Full> {
        let Self { id, room, .. } = *self;
        for &(from, positions) in self.ranges.as_slice() {
            SnapRange { id, from, positions, room }.put(body)?;
        }
        Ok(())
    }
}

/// The rows of one SNAP. It holds the buffer's memory, so that the replica can apply the rows without a copy.
pub(crate) struct Buffered {
    bytes: Box<[u8]>,
    range: Range<usize>,
}

impl Buffered {
    pub(crate) fn rows(&self) -> &[u8] {
        &self.bytes[self.range.clone()]
    }
}

#[derive(Debug)]
pub(super) struct Ranges {
    window: Transfer,
    bytes: Box<[u8]>,
    lens: Box<[usize]>,
    slot_len: usize,
}

impl Ranges {
    pub(super) fn new(settings: &Settings) -> Self {
        let slots = Self::slots(settings);
        Self {
            window: Transfer::new(slots, USUAL_WINDOW, RttEstimator::new(Span::default())),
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
    pub(super) fn memory(settings: &Settings) -> usize {
        Self::slots(settings) * (settings.body_max + size_of::<usize>() + Transfer::SLOT_BYTES)
    }

    pub(super) fn round_trip(&mut self) -> &mut RttEstimator {
        self.window.round_trip_mut()
    }

    /// Prepares for what follows a snapshot's first datagram, which is a part of a credit of so many bytes.
    pub(super) fn begin(&mut self, first: &Snap<'_>, credit: usize) {
        self.window.seek(first.to..first.end);
        self.window.expect_unrequested(credit);
        self.window.slow_start();
    }

    /// The requests that are due for snapshot `id`, and when to call again.
    pub(super) fn poll(&mut self, now: LocalTime, id: u64) -> (Option<RangeRequests>, LocalTime) {
        let narrow = |number: u64| u16::try_from(number).unwrap_or(u16::MAX);
        let mut requests = RangeRequests { id, room: narrow(self.slot_len as u64), ranges: Few::new(), retransmits: 0 };
        for _ in 0..REQUESTS_MAX {
            let Some((range, is_repeated)) = self.window.request(now) else { break };
            requests.retransmits += u64::from(is_repeated);
            let positions = narrow(range.end - range.start);
            requests.ranges.push((range.start, positions)).expect("no more were taken than fit");
        }
        let due = if self.window.is_ready() { now } else { self.window.due().max(now) };
        ((!requests.ranges.is_empty()).then_some(requests), due)
    }

    /// Buffers a SNAP. Returns false if it is not needed.
    pub(super) fn insert(&mut self, now: LocalTime, snap: &Snap<'_>) -> bool {
        let len = snap.rows.len();
        if len > self.slot_len {
            return false;
        }
        let Some(slot) = self.window.arrived(now, snap.from..snap.to, len) else { return false };
        self.bytes[slot * self.slot_len..][..len].copy_from_slice(snap.rows);
        self.lens[slot] = len;
        true
    }

    /// The next rows in order and the position at which they end, if they have arrived. They must be
    /// [given back](Self::give_back) before anything else is buffered.
    pub(super) fn pop(&mut self) -> Option<(Buffered, u64)> {
        let slot = self.window.pop()?;
        let start = slot * self.slot_len;
        let bytes = core::mem::take(&mut self.bytes);
        let buffered = Buffered { bytes, range: start..start + self.lens[slot] };
        Some((buffered, self.window.next()))
    }

    pub(super) fn give_back(&mut self, buffered: Buffered) {
        self.bytes = buffered.bytes;
    }
}
