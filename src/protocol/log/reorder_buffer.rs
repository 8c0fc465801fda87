//! The reorder buffer for frames that arrived before an earlier one.
//!
//! **Limits**: [`REORDER_MAX`] frames, or more beside a large store, since a long path has many in transit.
use alloc::boxed::Box;
use alloc::vec;

use super::stream::REORDER_MAX;
use crate::types::FrameNo;

/// The buffer takes at most this part of its store's bytes, unless it has the least size.
const SHARE: usize = 3;
const SLOTS_MAX: usize = 8_192;

#[derive(Debug)]
pub(crate) struct Early {
    bytes: Box<[u8]>,
    /// A power of two of them.
    lens: Box<[Option<(FrameNo, usize)>]>,
    pub(crate) frame_max: usize,
}

impl Early {
    pub(crate) fn new(store_bytes: usize, frame_max: usize) -> Self {
        let slots = Self::slots(store_bytes, frame_max);
        Self { bytes: vec![0; frame_max * slots].into_boxed_slice(), lens: vec![None; slots].into(), frame_max }
    }

    fn slots(store_bytes: usize, frame_max: usize) -> usize {
        1 << (store_bytes / SHARE / frame_max.max(1)).clamp(REORDER_MAX, SLOTS_MAX).ilog2()
    }

    pub(crate) fn memory(store_bytes: usize, frame_max: usize) -> usize {
        Self::slots(store_bytes, frame_max) * (frame_max + size_of::<Option<(FrameNo, usize)>>())
    }

    /// How far past the stream's length a frame can wait here.
    pub(crate) fn reach(&self) -> u64 {
        self.lens.len() as u64
    }

    fn slot(&self, s: FrameNo) -> usize {
        usize::try_from(s.get() & (self.reach() - 1)).unwrap_or(0)
    }

    pub(crate) fn put(&mut self, s: FrameNo, frame: &[u8]) -> bool {
        let slot = self.slot(s);
        if frame.len() > self.frame_max {
            return false;
        }
        let start = slot * self.frame_max;
        self.bytes[start..start + frame.len()].copy_from_slice(frame);
        self.lens[slot] = Some((s, frame.len()));
        true
    }

    pub(crate) fn clear(&mut self) {
        self.lens.fill(None);
    }

    pub(crate) fn get(&self, s: FrameNo) -> Option<&[u8]> {
        let slot = self.slot(s);
        let (held, len) = self.lens[slot]?;
        let start = slot * self.frame_max;
        (held == s).then(|| &self.bytes[start..start + len])
    }
}
