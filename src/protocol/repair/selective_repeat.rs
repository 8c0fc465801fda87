//! Pulls all gaps of a stream in one round trip: selective repeat for frames.
//!
//! **Why.** One gap, or 64 frames, a round trip would never catch up with a stream that grows faster than that.
//! **How.** A *sweep* requests the missing frames within a window, in bursts that fit the sender's queue. The window is the
//! reorder buffer's reach, so a loss wastes nothing. It doubles after each sweep that was answered whole. A server that is
//! further behind than that reach drops new frames, so it also asks for those that are written while its request travels.
//! **Limits**: a burst is [`PULLS`] PULLs or about [`DATAGRAMS`] datagrams of frames, one every [`PACE`].
//! **Not here**: when a sweep begins, and whom it asks (`repair`).
use crate::protocol::log::stream::{PULL_FRAMES, Pulling, Stream};
use crate::types::{FrameNo, LocalTime, ServerId, Span};
use crate::wire::Few;

const PULLS: usize = 8;
const DATAGRAMS: u64 = 64;
const PACE: Span = Span::millis(1);

/// The first and last frame of each PULL in a datagram.
pub(crate) type Burst = Few<(FrameNo, FrameNo), PULLS>;

/// The latest sweep.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Sweep {
    window: u64,
    /// The frames that are still to be requested.
    next: u64,
    last: u64,
    target: ServerId,
    /// When the next burst is due.
    pub(crate) due: Option<LocalTime>,
}

impl Stream {
    /// Begins a sweep at the first missing frame, and returns its first burst. Something must be missing.
    pub(crate) fn begin_sweep(&mut self, target: ServerId, now: LocalTime, eta: Span) -> Burst {
        let (len, reach) = (self.len().get(), self.early.reach());
        let lacks = self.gap.known.get().saturating_sub(len);
        let has_timed_out = matches!(self.gap.pulling, Pulling::Asked { .. });
        let window = if has_timed_out { reach } else { (2 * self.gap.sweep.window).min(2 * lacks).max(reach) };
        let wanted = if lacks > reach {
            2 * lacks
        } else {
            // Frames after the last early one may still be in transit.
            let early = (2..=lacks).rev().find(|ahead| self.early.get(FrameNo::new(len + ahead)).is_some());
            early.unwrap_or(lacks)
        };
        let last = (len + wanted.min(window)).min(self.fin.map_or(u64::MAX, FrameNo::get));
        self.gap.sweep = Sweep { window, next: len + 1, last, target, due: None };
        let burst = self.burst(now);
        self.pulled(burst.as_slice().last().map_or(self.len(), |(_, to)| *to), now, eta);
        burst
    }

    /// The next burst and whom it goes to, if the sweep has not timed out.
    pub(crate) fn continue_sweep(&mut self, now: LocalTime) -> Option<(ServerId, Burst)> {
        let Pulling::Asked { to, known, at, due, tries } = self.gap.pulling else { return None };
        self.gap.sweep.due.filter(|_| now < due.max(self.gap.answerable))?;
        let burst = self.burst(now);
        let to = burst.as_slice().last().map_or(to, |(_, to)| *to);
        self.gap.pulling = Pulling::Asked { to, known, at, due, tries };
        Some((self.gap.sweep.target, burst))
    }

    fn burst(&mut self, now: LocalTime) -> Burst {
        let frame_max = self.early.frame_max;
        let mut left = DATAGRAMS * (frame_max / self.store.mean_len().unwrap_or(frame_max).max(1)).max(1) as u64;
        let (mut burst, mut next, last) = (Burst::new(), self.gap.sweep.next, self.gap.sweep.last);
        // The very next frame may wait there too, for room in the store. It is taken only when it comes again.
        let first = self.len().get() + 1;
        let is_missing = |s: &u64| *s == first || self.early.get(FrameNo::new(*s)).is_none();
        while let Some(from) = (next.max(first)..=last).find(is_missing) {
            let count = (from..=last.min(from + PULL_FRAMES.min(left) - 1)).take_while(is_missing).count() as u64;
            if count == 0 || burst.push((FrameNo::new(from), FrameNo::new(from + count - 1))).is_err() {
                (self.gap.sweep.next, self.gap.sweep.due) = (from, Some(now.plus(PACE)));
                return burst;
            }
            (next, left) = (from + count, left - count);
        }
        self.gap.sweep.due = None;
        burst
    }
}
