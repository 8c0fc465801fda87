//! Bulk transfer by selective repeat: the receiver's side, for snapshots and for readers.
//!
//! **How.** The data has *positions*: rows of a snapshot, or numbers of records. The receiver requests many short
//! ranges at once. The sender answers each with one datagram, a *chunk*, that begins where the range begins and may end
//! early. So the sender keeps no state, and the window counts datagrams exactly. Chunks are reordered here.
//! **Limits on the rate.** [`Window`] finds the lost ranges, and says how many requests the path takes. The sender has
//! other work, so it is asked for no more than about one chunk per `CHUNK_TIME`, however much the path carries.
//! **Invariants**: chunks are delivered in order, once, and without a gap. The caller keeps their bytes in numbered
//! slots.
//! **Limits**: a fixed number of ranges, requested or waiting. Nothing is allocated after [`Transfer::new`].
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::ops::Range;

use ordain_types::{LocalTime, Span};

use super::congestion::{RttEstimator, Transmission, Window};

/// The most positions in one request.
pub const STRIDE_MAX: u64 = 1_024;
/// The window may grow by one chunk for each such part of the shortest round trip.
const CHUNK_TIME: Span = Span::micros(50);
/// How many bytes a limited lead has for each chunk that may be in flight. That is several windows of usual datagrams.
const LEAD_PER_CHUNK: u64 = 10 << 10;
/// Every datagram holds about this many bytes of a chunk.
const CHUNK_BYTES_MIN: u64 = super::body_max(super::PAYLOAD_MIN) as u64 - 48;

/// A range that was requested, or has arrived.
#[derive(Clone, Debug)]
struct Segment {
    range: Range<u64>,
    /// Where its chunk is kept, once that has arrived.
    slot: Option<usize>,
}

/// Estimates how many positions fill a datagram.
#[derive(Clone, Copy, Debug)]
struct Density {
    /// Decaying sums over recent chunks.
    positions: u64,
    bytes: u64,
    /// The longest chunk so far.
    longest: u64,
    /// A chunk has ended before its range did, so datagrams hold no more than that.
    was_full: bool,
}

impl Density {
    const UNKNOWN: Self = Self { positions: 8, bytes: CHUNK_BYTES_MIN, longest: CHUNK_BYTES_MIN, was_full: false };

    fn note(&mut self, positions: u64, bytes: u64) {
        // Each sum decays by an eighth. Only their ratio is used, so the factor 8 just keeps rounding errors small.
        self.positions = self.positions - self.positions / 8 + positions.min(STRIDE_MAX) * 8;
        self.bytes = self.bytes - self.bytes / 8 + bytes * 8;
        self.longest = self.longest.max(bytes);
    }

    /// How many positions to request at once. It leaves an eighth of a datagram free, because the rest of a range that
    /// does not fit costs another round trip. Until a datagram was full, it aims at twice the longest chunk.
    fn stride(&self) -> u64 {
        self.fitting(if self.was_full { self.longest - self.longest / 8 } else { 2 * self.longest })
    }

    fn fitting(&self, bytes: u64) -> u64 {
        // Rounding down would leave much of a datagram empty if only a few positions fit.
        ((self.positions * bytes + self.bytes / 2) / self.bytes.max(1)).clamp(1, STRIDE_MAX)
    }
}

/// The receiving side of a transfer.
#[derive(Debug)]
pub struct Transfer {
    /// The first position that was not delivered, and the end of what may be requested.
    next: u64,
    end: u64,
    /// Sorted and disjoint. What lies between them is still to be requested, but nothing below `covered`.
    segments: VecDeque<Segment>,
    covered: u64,
    /// Nothing from here on was ever requested.
    untouched: u64,
    /// How many more bytes may come without a request.
    unrequested: usize,
    slots: usize,
    free: Vec<usize>,
    /// The chunks in flight on the shortest path, and the most on any.
    usual: u64,
    chunks_max: u64,
    density: Density,
    /// How far requests may lead `next`, in positions.
    lead: u64,
    /// The ranges whose requests have no answer.
    window: Window<Range<u64>>,
}

impl Transfer {
    /// The memory for each segment in flight.
    pub const SLOT_BYTES: usize = size_of::<Segment>() + Window::<Range<u64>>::DATAGRAM_BYTES + size_of::<usize>();

    /// A receiver with this many slots, which may keep `usual` chunks in flight however short the round trip is.
    #[must_use]
    pub fn new(slots: usize, usual: u64, round_trip: RttEstimator) -> Self {
        Self {
            next: 0,
            end: 0,
            segments: VecDeque::with_capacity(slots),
            covered: 0,
            untouched: 0,
            unrequested: 0,
            slots,
            free: (0..slots).rev().collect(),
            usual,
            chunks_max: slots as u64,
            density: Density::UNKNOWN,
            lead: u64::MAX,
            window: Window::new(slots, usual, round_trip),
        }
    }

    /// The round trip to the sender.
    #[must_use]
    pub const fn round_trip(&self) -> &RttEstimator {
        &self.window.round_trip
    }

    /// The same, for the samples of other requests.
    pub const fn round_trip_mut(&mut self) -> &mut RttEstimator {
        &mut self.window.round_trip
    }

    /// Drops all requests and chunks, and continues with `range`. Keeps what was learnt about the path.
    pub fn seek(&mut self, range: Range<u64>) {
        self.free.extend(self.segments.drain(..).filter_map(|segment| segment.slot));
        self.window.clear();
        self.next = range.start;
        self.covered = range.start;
        self.untouched = range.start;
        self.unrequested = 0;
        self.end = range.end;
        self.density.was_full = false;
    }

    /// The sender may also send the next so many bytes unasked. Such a chunk can pass for the answer to a request, and
    /// would give too short a round trip. The path would then seem to have a queue, and any loss would be congestion.
    pub const fn expect_unrequested(&mut self, bytes: usize) {
        self.unrequested = bytes;
    }

    /// Starts with a small window again.
    pub fn slow_start(&mut self) {
        self.window.slow_start();
        self.chunks_max = self.slots as u64;
        self.density = Density::UNKNOWN;
    }

    /// Keeps the requests close to the first missing position, for a sender that holds little in memory. Positions have
    /// `mean_len` bytes there. A length of 0 lifts the limit.
    pub fn limit_lead(&mut self, mean_len: u64) {
        self.lead =
            (self.chunks_for_path() * LEAD_PER_CHUNK).checked_div(mean_len).map_or(u64::MAX, |lead| lead.max(1));
    }

    /// The sender has refused a request because too many wait there.
    pub fn refused(&mut self) {
        self.chunks_max = self.chunks_max.min(self.window.in_flight() * 3 / 4).max(1);
    }

    /// Moves the end. What lies past it is dropped.
    pub fn set_end(&mut self, end: u64) {
        self.end = end;
        while self.segments.back().is_some_and(|last| last.range.start >= end) {
            self.drop_last();
        }
    }

    /// The first position that was not delivered.
    #[must_use]
    pub const fn next(&self) -> u64 {
        self.next
    }

    /// The end of what may be requested.
    #[must_use]
    pub const fn end(&self) -> u64 {
        self.end
    }

    /// The next range to request, and whether it is a retransmission. Call it until it returns `None`.
    pub fn request(&mut self, now: LocalTime) -> Option<(Range<u64>, bool)> {
        self.window.ceiling = self.chunks_for_path().min(self.chunks_max);
        self.window.detect_losses(now);
        let repeated = if self.window.has_timed_out(now) {
            // Nothing was answered, so the sender may just have stalled. Repeating the last request finds out.
            self.window.on_timeout();
            self.window.take_newest()
        } else if self.window.is_open(now) {
            self.window.take_lost()
        } else {
            return None;
        };
        let is_repeated = repeated.is_some();
        let range = repeated.or_else(|| self.take_fresh())?;
        let is_ambiguous = range.start < self.untouched || self.unrequested > 0;
        let transmission = if is_ambiguous { Transmission::Repeated } else { Transmission::First };
        self.window.on_sent(now, range.clone(), transmission);
        self.untouched = self.untouched.max(range.end);
        Some((range, is_repeated))
    }

    /// A longer path needs more chunks in flight for the same rate.
    fn chunks_for_path(&self) -> u64 {
        self.usual + self.window.base_round_trip().get() / CHUNK_TIME.get()
    }

    /// When [`Self::request`] may have something, if no chunk arrives.
    #[must_use]
    pub fn due(&self) -> LocalTime {
        self.window.due(self.next_gap().is_some())
    }

    /// Handles a datagram with only a part of the position `from`, whose next part the caller requests now. That
    /// request takes the place of the answered one, so that a long position does not count as lost.
    pub fn part_arrived(&mut self, now: LocalTime, from: u64) {
        if let Some(range) = self.acknowledge(now, from) {
            self.window.on_sent(now, range, Transmission::First);
        }
    }

    /// How many parts of one position the caller may request together: that position's share of the window.
    #[must_use]
    pub fn parts_at_once(&self) -> usize {
        usize::try_from(self.window.size() / self.window.in_flight().max(1)).unwrap_or(1)
    }

    /// The first positions not yet requested, and their index among the segments.
    fn next_gap(&self) -> Option<(usize, Range<u64>)> {
        let index = self.segments.partition_point(|segment| segment.range.start < self.covered);
        let end = self.segments.get(index).map_or(self.end, |segment| segment.range.start.min(self.end));
        // A gap behind a full list of segments must wait. For an earlier gap, the last segment gives way.
        let is_near = self.covered.saturating_sub(self.next) < self.lead;
        (self.covered < end && index < self.slots && is_near).then_some((index, self.covered..end))
    }

    /// Makes a segment of the next positions that were not requested yet.
    fn take_fresh(&mut self) -> Option<Range<u64>> {
        let (index, gap) = self.next_gap()?;
        let range = gap.start..gap.end.min(gap.start.saturating_add(self.density.stride()));
        self.insert(index, Segment { range: range.clone(), slot: None });
        Some(range)
    }

    /// Adds a segment. If all slots are taken the last one gives way, so that a gap can always be filled.
    fn insert(&mut self, index: usize, segment: Segment) {
        if self.segments.len() == self.slots {
            self.drop_last();
        }
        self.segments.insert(index, segment);
        // The new segment may have closed a gap, so `covered` moves past all that now follow without one.
        for segment in self.segments.range(index..) {
            if segment.range.start != self.covered {
                break;
            }
            self.covered = segment.range.end;
        }
    }

    /// Gives up the last segment, with its chunk or its request. Its range becomes a gap again.
    fn drop_last(&mut self) {
        let Some(Segment { range, slot }) = self.segments.pop_back() else { return };
        self.covered = self.covered.min(range.start);
        self.free.extend(slot);
        self.window.forget(|requested| *requested == range);
    }

    /// Handles a chunk of `bytes` bytes, requested or not. Returns the slot to keep it in; `None` if it is not needed.
    pub fn arrived(&mut self, now: LocalTime, range: Range<u64>, bytes: usize) -> Option<usize> {
        if range.is_empty() || range.start < self.next {
            return None;
        }
        let index = self.segments.partition_point(|segment| segment.range.end <= range.start);
        let overlapped = self.segments.get(index).filter(|segment| segment.range.start < range.end);
        match overlapped.cloned() {
            // No request waits for it, but it fills a gap. If the list of segments is full, `insert` evicts the last
            // one. So there is room for any chunk but one that would come behind a full list.
            None if index < self.slots => self.insert(index, Segment { range: range.clone(), slot: None }),
            // It answers a request. A segment has no slot until its chunk arrives.
            Some(Segment { range: asked, slot: None }) if asked.start == range.start && range.end <= asked.end => {
                self.acknowledge(now, range.start);
                if range.end < asked.end {
                    // The datagram was full, so the rest of the range is a gap again.
                    self.covered = self.covered.min(range.end);
                    self.density.was_full = true;
                }
            }
            // It is a duplicate, or does not line up with what is requested now, or there is no slot for it.
            _ => return None,
        }
        self.unrequested = self.unrequested.saturating_sub(bytes);
        self.density.note(range.end - range.start, bytes as u64);
        // A slot is always free here: there are no more segments than slots, and this segment has none yet.
        let slot = self.free.pop();
        self.segments[index] = Segment { range, slot };
        slot
    }

    /// Ends the request whose range begins at `from`, and returns that range.
    fn acknowledge(&mut self, now: LocalTime, from: u64) -> Option<Range<u64>> {
        let index = self.window.contents().position(|requested| requested.start == from)?;
        Some(self.window.acknowledge(now, index))
    }

    /// Whether the next chunk has arrived.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.segments.front().is_some_and(|first| first.range.start == self.next && first.slot.is_some())
    }

    /// Delivers the next chunk, if it has arrived. Its slot may be given out again by the next arrival.
    pub fn pop(&mut self) -> Option<usize> {
        if !self.is_ready() {
            return None;
        }
        let Segment { range, slot } = self.segments.pop_front()?;
        self.next = range.end;
        self.free.extend(slot);
        slot
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_round_trip_is_measured_while_a_chunk_may_have_come_unasked() {
        let mut transfer = Transfer::new(8, 8, RttEstimator::new(Span::secs(1)));
        transfer.seek(0..1_000);
        transfer.expect_unrequested(1_500);
        let measured = [0, 10, 20].map(|millis| {
            let now = LocalTime::default().plus(Span::millis(millis));
            let (range, _) = transfer.request(now).unwrap();
            transfer.arrived(now.plus(Span::millis(1)), range, 1_000).unwrap();
            transfer.round_trip().is_measured()
        });
        assert_eq!(measured, [false, false, true]);
    }
}
