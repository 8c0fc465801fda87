//! Stores the frames of one stream in wire format, in a ring buffer allocated at start.
//!
//! **Why.** A frame is built or stored once, delivered in place, and retransmitted without being encoded again. A
//! stream's frames are added and removed in order, so a ring of bytes holds them without fragmentation.
//! **Invariants**: frames are dense; each is contiguous; nothing is overwritten before it is dropped.
//! **Limits**: the bytes and the number of frames are set at construction. The return value reports a full ring.
//! **Not here**: which frames are acceptable, when they may be dropped.
//!
//! A ring grows only to match a peer's larger `ledger.frames`.
use alloc::boxed::Box;
use alloc::vec;
use core::ops::Range;

use ordain_types::prefetch::prefetch_bytes;
use ordain_types::{FrameNo, LocalTime, Timestamp};

use crate::failure_detector::deadline_misses::{Cause, FrameArrival};

/// The minimum frame size assumed when the number of frames is derived from the bytes.
pub const FRAME_BYTES_MIN: usize = 96;

/// The metadata of a stored frame.
#[derive(Clone, Copy, Debug, Default)]
pub struct FrameMeta {
    start: usize,
    /// Timestamp of its last entry.
    pub last_ts: Timestamp,
    /// When it was accepted here.
    pub accepted: LocalTime,
    unread_ns: u32,
    len: u16,
    cause: Cause,
}

/// An index element takes half a cache line, so reading it costs one cache miss.
const _: () = assert!(size_of::<FrameMeta>() == 32);

impl FrameMeta {
    /// Where its bytes lie in the ring.
    #[must_use]
    #[inline]
    pub fn range(&self) -> Range<usize> {
        self.start..self.start + usize::from(self.len)
    }

    /// When and how the frame arrived.
    #[must_use]
    pub const fn arrival(&self) -> FrameArrival {
        FrameArrival { at: self.accepted, unread_ns: self.unread_ns, cause: self.cause }
    }
}

/// The frames `first..=last` of a stream.
#[derive(Debug)]
pub struct FrameRing {
    bytes: Box<[u8]>,
    frames: Box<[FrameMeta]>,
    /// Number of the first frame still held (one past `last` when none is).
    first: FrameNo,
    /// Number of the last frame held.
    last: FrameNo,
    /// Its place in `frames`. Those before it precede it there, so finding one needs no division.
    last_slot: usize,
    /// The bytes that are reserved for the frame that is being built; empty if there is none.
    draft: Range<usize>,
}

impl FrameRing {
    /// Creates a ring for `bytes` of frames. Allocates all its memory here.
    #[must_use]
    pub fn new(bytes: usize) -> Self {
        let frames = (bytes / FRAME_BYTES_MIN).max(16);
        Self {
            bytes: vec![0; bytes].into_boxed_slice(),
            frames: vec![FrameMeta::default(); frames].into_boxed_slice(),
            first: FrameNo::new(1),
            last: FrameNo::new(0),
            last_slot: 0,
            draft: 0..0,
        }
    }

    /// The memory that a ring of size `bytes` takes, including its index.
    #[must_use]
    pub fn memory(bytes: usize) -> usize {
        bytes + (bytes / FRAME_BYTES_MIN).max(16) * size_of::<FrameMeta>()
    }

    /// The length of the stream, including discarded frames.
    #[must_use]
    pub fn len(&self) -> FrameNo {
        self.last
    }

    /// Maximum number of frames that can be held.
    #[must_use]
    pub fn frames_max(&self) -> u64 {
        self.frames.len() as u64
    }

    /// The mean length of the frames that are held.
    pub(crate) fn mean_len(&self) -> Option<usize> {
        let used = self.used_from(self.first)?;
        let count = usize::try_from(self.last.get() - self.first.get() + 1).ok()?;
        Some(used / count)
    }

    /// About how many frames like the present ones the ring holds.
    pub(crate) fn capacity_in_frames(&self) -> u64 {
        (self.size() / self.mean_len().unwrap_or(0).max(FRAME_BYTES_MIN)).max(1) as u64
    }

    /// The bytes that the frames from `number` on take; `None` if `number` is not held.
    #[inline]
    pub(super) fn used_from(&self, number: FrameNo) -> Option<usize> {
        let oldest = self.held(number)?.start;
        let newest = self.held(self.last)?.range().end;
        Some(if newest > oldest { newest - oldest } else { self.bytes.len() - oldest + newest })
    }

    /// The bytes that no frame takes. They may lie at both ends of the ring.
    pub(super) fn free_bytes(&self) -> usize {
        self.size() - self.used_from(self.first).unwrap_or(0)
    }

    /// No frame is held (though some may have been).
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.first > self.last
    }

    /// The first frame still held; one past [`FrameRing::len`] when none is.
    #[must_use]
    #[inline]
    pub fn first(&self) -> FrameNo {
        self.first
    }

    /// The index in `frames` of a frame that is held.
    #[inline]
    #[expect(clippy::cast_possible_truncation, reason = "the index has a place for each frame that is held")]
    fn slot(&self, number: FrameNo) -> usize {
        // The frame lies `last - number` places before `last_slot`, around the ring.
        let (slot, wraps) = self.last_slot.overflowing_sub(self.last.get().wrapping_sub(number.get()) as usize);
        if wraps { slot.wrapping_add(self.frames.len()) } else { slot }
    }

    /// The metadata of frame `number`, if it is held.
    #[must_use]
    #[inline]
    pub fn held(&self, number: FrameNo) -> Option<&FrameMeta> {
        if number < self.first || number > self.last { None } else { self.frames.get(self.slot(number)) }
    }

    /// The bytes of frame `number`, if it is held.
    #[must_use]
    #[inline]
    pub fn bytes(&self, number: FrameNo) -> Option<&[u8]> {
        self.bytes_at(self.held(number)?.range())
    }

    /// The bytes of a frame that is still held, by its [`FrameMeta::range`].
    #[must_use]
    #[inline]
    pub fn bytes_at(&self, range: Range<usize>) -> Option<&[u8]> {
        self.bytes.get(range)
    }

    /// Takes out the bytes of all frames, so that they can be read while the rest of the replica changes. Until
    /// [`FrameRing::take_back`], no frame can be read here.
    #[inline]
    pub(crate) fn lend(&mut self) -> Box<[u8]> {
        core::mem::take(&mut self.bytes)
    }

    /// Ends [`FrameRing::lend`].
    #[inline]
    pub(crate) fn take_back(&mut self, bytes: Box<[u8]>) {
        self.bytes = bytes;
    }

    /// Where the next `len` bytes would lie, if there is room: after the newest frame, else from the start again.
    #[inline]
    fn next_offset(&self, len: usize) -> Option<usize> {
        if self.is_empty() {
            return (len <= self.bytes.len()).then_some(0);
        }
        // Each frame also needs a slot in `frames`, however many bytes are free.
        if self.last.get() - self.first.get() + 1 >= self.frames.len() as u64 {
            return None;
        }
        let head = self.held(self.first)?.start;
        let newest = self.held(self.last)?;
        let tail = newest.start + usize::from(newest.len);
        if newest.start >= head {
            // The frames do not wrap, so there is free space behind them and before them.
            if tail + len <= self.bytes.len() {
                return Some(tail);
            }
            // Strictly below the head, so that a full ring never looks empty.
            return (len < head).then_some(0);
        }
        // The frames wrap, so the only free space lies between the newest and the oldest.
        (tail + len < head).then_some(tail)
    }

    /// Whether a frame of `len` bytes would find room now.
    #[must_use]
    #[inline]
    pub fn has_room(&self, len: usize) -> bool {
        self.next_offset(len).is_some()
    }

    /// Appends the next frame of the stream. Returns false, and changes nothing, if there is no room.
    ///
    /// # Panics
    /// If that frame is being built here.
    pub fn push(&mut self, frame: &[u8], last_ts: Timestamp, arrival: FrameArrival) -> bool {
        assert!(self.draft.is_empty(), "frame {} is being built", self.last.next());
        self.append(frame.len(), last_ts, arrival, |bytes, offset| {
            bytes[offset..][..frame.len()].copy_from_slice(frame)
        })
    }

    /// Reserves `len` bytes in which to build the next frame. Returns false if there is no room.
    #[inline]
    pub(super) fn reserve(&mut self, len: usize) -> bool {
        let Some(start) = self.next_offset(len) else { return false };
        self.draft = start..start + len;
        true
    }

    /// The reserved bytes.
    #[inline(always)]
    pub(super) fn draft(&mut self) -> &mut [u8] {
        &mut self.bytes[self.draft.clone()]
    }

    /// Appends the first `len` reserved bytes as a frame. They move only if [`Self::push`] would now put them
    /// elsewhere, as into the ring's last bytes: so a frame takes the same room at its writer as at any other server.
    pub(super) fn commit(&mut self, len: usize, last_ts: Timestamp, arrival: FrameArrival) {
        let draft = core::mem::take(&mut self.draft);
        let move_into_place = |bytes: &mut [u8], offset| {
            if offset != draft.start {
                bytes.copy_within(draft.start..draft.start + len, offset);
            }
        };
        assert!(len <= draft.len(), "a frame of {len} bytes outgrew its reservation");
        let is_stored = self.append(len, last_ts, arrival, move_into_place);
        assert!(is_stored, "room for the frame was reserved before stamping");
    }

    /// Appends a frame, if there is room. `write` puts it into the ring's bytes, at the given offset.
    #[inline(always)]
    fn append(
        &mut self,
        len: usize,
        last_ts: Timestamp,
        arrival: FrameArrival,
        write: impl FnOnce(&mut [u8], usize),
    ) -> bool {
        let Some(start) = self.next_offset(len) else { return false };
        // A frame from a datagram always fits a `u16`.
        let Ok(len) = u16::try_from(len) else { return false };
        write(&mut self.bytes, start);
        // The next frame will probably lie right behind this one, and be about as long.
        prefetch_bytes(&self.bytes, start + usize::from(len), len.into());
        self.last = self.last.next();
        self.last_slot = if self.last_slot + 1 < self.frames.len() { self.last_slot + 1 } else { 0 };
        let FrameArrival { at: accepted, unread_ns, cause } = arrival;
        self.frames[self.last_slot] = FrameMeta { start, last_ts, accepted, unread_ns, len, cause };
        true
    }

    /// R-ROOM: makes room for `len` bytes, at the cost of the oldest frames before `keep`. Fails only if they and the
    /// frames from `keep` on would fit no ring of this size.
    #[inline(never)]
    pub(super) fn make_room(&mut self, len: usize, keep: FrameNo) -> bool {
        while !self.has_room(len) {
            if self.first >= keep || self.is_empty() {
                return self.compact_for(len);
            }
            self.first = self.first.next();
        }
        true
    }

    /// Moves the frames to the start of the ring, if `len` bytes fit behind them then.
    #[cold]
    fn compact_for(&mut self, len: usize) -> bool {
        let numbers = (self.first.get()..=self.last.get()).map(FrameNo::new);
        let mut used_bytes = 0;
        let mut end_offset = 0;
        for held in numbers.clone().filter_map(|number| self.held(number)) {
            used_bytes += held.range().len();
            end_offset = end_offset.max(held.range().end);
        }
        let frame_count = self.last.next().get() - self.first.get();
        if used_bytes + len > self.size() || frame_count >= self.frames_max() {
            return false;
        }
        // Rotating only up to the end of the highest frame also closes the gap where the ring wrapped.
        let head = self.held(self.first).map_or(0, |oldest| oldest.start);
        self.bytes[..end_offset].rotate_left(head);
        for number in numbers {
            let held = &mut self.frames[self.slot(number)];
            held.start = (held.start + end_offset - head) % end_offset;
        }
        true
    }

    /// The next frame held will be `number`: those before it count as held and dropped.
    pub fn skip_to(&mut self, number: FrameNo) {
        self.first = number;
        self.last = FrameNo::new(number.get() - 1);
    }

    /// Drops all frames after `number`, for good: the next one held will be `number + 1` again.
    pub fn truncate(&mut self, number: FrameNo) {
        if number < self.last {
            self.last_slot = if number < self.first { 0 } else { self.slot(number) };
            self.last = number;
            self.first = self.first.min(number.next());
        }
    }

    /// Forgets everything: a new stream begins at frame 1.
    pub fn clear(&mut self) {
        self.first = FrameNo::new(1);
        self.last = FrameNo::new(0);
        self.draft = 0..0;
    }

    /// The first frame held, from `from` on, whose last entry is stamped above `ts`.
    #[must_use]
    pub fn first_above(&self, from: FrameNo, ts: Timestamp) -> Option<&FrameMeta> {
        let mut low = from.max(self.first);
        let mut high = self.last.next();
        while low < high {
            let middle = FrameNo::new(low.get() + (high.get() - low.get()) / 2);
            if self.held(middle)?.last_ts > ts {
                high = middle;
            } else {
                low = middle.next();
            }
        }
        self.held(low)
    }

    /// More than three quarters of the bytes or of the index are in use.
    #[must_use]
    #[inline]
    pub fn is_nearly_full(&self) -> bool {
        let Some(first) = self.held(self.first) else { return false };
        let Some(last) = self.held(self.last) else { return false };
        let end = last.start + usize::from(last.len);
        let used = if last.start >= first.start { end - first.start } else { self.bytes.len() - first.start + end };
        used / 3 > self.bytes.len() / 4 || (self.last.get() - self.first.get()) / 3 > self.frames.len() as u64 / 4
    }

    /// Its capacity in bytes.
    pub(crate) fn size(&self) -> usize {
        self.bytes.len()
    }

    /// Moves the frames into a new ring of twice the size.
    pub(crate) fn enlarge(&mut self) {
        let mut larger = Self::new(2 * self.size());
        larger.skip_to(self.first);
        while let Some(held) = self.held(larger.last.next())
            && let Some(frame) = self.bytes_at(held.range())
        {
            let has_room = larger.push(frame, held.last_ts, held.arrival());
            assert!(has_room, "the frames fit a larger ring");
        }
        if !self.draft.is_empty() {
            let has_room = larger.reserve(self.draft.len());
            assert!(has_room, "the frame that is being built fits a larger ring");
            larger.draft().copy_from_slice(self.draft());
        }
        *self = larger;
    }

    /// Drops all frames up to and including `number`.
    #[inline]
    pub fn drop_through(&mut self, number: FrameNo) {
        self.first = self.first.max(number.min(self.last).next());
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_full_ring_refuses_and_changes_nothing() {
        let mut ring = FrameRing::new(100);
        assert!(ring.push(&[1; 60], Timestamp::new(1), FrameArrival::default()));
        assert!(!ring.push(&[2; 60], Timestamp::new(2), FrameArrival::default()));
        assert_eq!(ring.len(), FrameNo::new(1));
        ring.drop_through(FrameNo::new(1));
        assert!(ring.push(&[2; 60], Timestamp::new(2), FrameArrival::default()));
        assert_eq!(ring.bytes(FrameNo::new(2)), Some(&[2; 60][..]));
        assert_eq!(ring.bytes(FrameNo::new(1)), None);
    }

    proptest! {
        #[test]
        fn holds_what_a_queue_of_vectors_holds(steps in prop::collection::vec((0_u8..4, 1_usize..90), 1..200)) {
            let mut ring = FrameRing::new(400);
            let mut plain: VecDeque<Vec<u8>> = VecDeque::new();
            let mut first = 1_u64;
            for (n, (kind, len)) in steps.into_iter().enumerate() {
                if n == 150 {
                    ring.enlarge();
                }
                if kind == 0 && !plain.is_empty() {
                    ring.drop_through(FrameNo::new(first));
                    plain.pop_front();
                    first += 1;
                } else {
                    let frame = vec![u8::try_from(n % 251).unwrap(); len];
                    if ring.push(&frame, Timestamp::new(n as u64), FrameArrival::default()) {
                        plain.push_back(frame);
                    } else {
                        prop_assert!(plain.iter().map(Vec::len).sum::<usize>() + 2 * len + 90 > 400 || plain.len() >= 16);
                    }
                }
                for (at, frame) in plain.iter().enumerate() {
                    prop_assert_eq!(ring.bytes(FrameNo::new(first + at as u64)), Some(&frame[..]));
                }
            }
        }
    }

    #[test]
    fn a_frame_built_in_place_lies_where_a_pushed_one_would_whatever_happens_meanwhile() {
        let mut rng = fastrand::Rng::with_seed(1);
        let mut moved = 0;
        let ts = Default::default();
        let arrival = Default::default();
        for _ in 0..50 {
            let mut rings = [FrameRing::new(1_000), FrameRing::new(1_000)];
            let mut frames = Vec::new();
            for step in 0..200 {
                let frame: Vec<u8> = (0..rng.usize(24..=150)).map(|_| rng.u8(..)).collect();
                let fits = rings[0].reserve(150);
                assert_eq!(fits, rings[1].has_room(150));
                if fits {
                    rings[0].draft()[..frame.len()].copy_from_slice(&frame);
                }
                let event = rng.u8(..10);
                let s = FrameNo::new(rng.u64(rings[0].first.get() - 1..=rings[0].last.get()));
                for ring in &mut rings {
                    match event {
                        _ if step == 100 => ring.enlarge(),
                        0 | 1 => ring.drop_through(s),
                        2 if !fits => ring.truncate(s),
                        _ => {}
                    }
                }
                frames.retain(|(s, _)| rings[1].held(*s).is_some());
                let [built, pushed] = &mut rings;
                if fits {
                    moved += usize::from(built.next_offset(frame.len()) != Some(built.draft.start));
                    built.commit(frame.len(), ts, arrival);
                    assert!(pushed.push(&frame, ts, arrival));
                    frames.push((pushed.last, frame));
                }
                for (s, frame) in &frames {
                    assert_eq!(built.bytes(*s), Some(&frame[..]));
                    assert_eq!(built.held(*s).map(FrameMeta::range), pushed.held(*s).map(FrameMeta::range));
                }
            }
        }
        assert!((100..2_000).contains(&moved), "{moved}");
    }

    /// R-ROOM: whether frames fit depends only on their sizes, and not on what the ring has held before.
    #[test]
    fn frames_that_fit_one_ring_fit_every_ring_of_its_size() {
        let mut rng = fastrand::Rng::with_seed(1);
        let mut ring = FrameRing::new(2_000);
        let mut frames = Vec::<Vec<u8>>::new();
        let mut delivered = 0;
        let mut refused = 0;
        for _ in 0..20_000 {
            let longest = if frames.len() % 400 < 200 { 700 } else { 60 };
            let frame = vec![rng.u8(..); rng.usize(24..longest)];
            let kept = &frames[delivered..];
            let fits = kept.iter().chain([&frame]).map(Vec::len).sum::<usize>() <= 2_000 && kept.len() < 20;
            assert_eq!(ring.make_room(frame.len(), FrameNo::new(delivered as u64 + 1)), fits);
            assert_eq!(ring.push(&frame, Timestamp::default(), FrameArrival::own(LocalTime::default())), fits);
            frames.extend(fits.then_some(frame));
            for (at, frame) in frames.iter().enumerate().skip(delivered) {
                assert_eq!(ring.bytes(FrameNo::new(at as u64 + 1)), Some(&frame[..]));
            }
            if !fits {
                delivered = rng.usize(delivered..=frames.len());
                refused += 1;
            }
        }
        assert!(refused > 1_000, "{refused}");
    }
}
