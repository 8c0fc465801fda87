//! Selective repeat for one stream: which missing frames to pull, and when.
//!
//! **When.** Under load everything is late. A frame that just became known is probably in flight, and so is the reply
//! to a PULL. Pulling either adds load, which can overwhelm a cluster. So a gap is first given the reordering window
//! omega, and a PULL is repeated only after a timeout.
//! **Which.** One gap, or 64 frames, a round trip would never catch up with a stream that grows faster than that. So a
//! *sweep* requests all missing frames within a window, in bursts that fit the sender's queue. The window is the
//! reorder buffer's reach, so a loss wastes nothing. It doubles after each sweep that was answered whole. A server that
//! is further behind than that reach drops new frames, so it also asks for those that are written while its request
//! travels.
//! **Limits**: a burst is [`PULLS`] PULLs or about [`DATAGRAMS`] datagrams of frames, one every [`PACE`].
//! **Not here**: whom to ask (`nack`).
use ordain_types::{FrameNo, LocalTime, ServerId, ServerSet, Span, Timestamp};
use ordain_wire::Few;
use ordain_wire::peer::PULL_MAX;

use super::timeout::PullTimeout;
use crate::log::frame_ring::FrameRing;
use crate::log::reorder_buffer::{REORDER_MAX, ReorderBuffer};

const PULLS: usize = 8;
const DATAGRAMS: u64 = 64;
const PACE: Span = Span::millis(1);

const _: () = assert!(PULL_MAX <= REORDER_MAX as u64);

/// The first and last frame of each PULL in a datagram.
pub(crate) type Burst = Few<(FrameNo, FrameNo), PULLS>;

/// What has been received of a stream.
pub(crate) struct Received<'a> {
    /// The frames held without a gap.
    pub(crate) len: FrameNo,
    /// Where the stream ends, if it is closed.
    pub(crate) fin: Option<FrameNo>,
    pub(crate) ring: &'a FrameRing,
    pub(crate) early: &'a ReorderBuffer,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    /// Nothing is missing.
    #[default]
    Idle,
    /// Frames are missing but may be in flight. They will be pulled at `due`.
    Reordering { due: LocalTime },
    /// Frames up to `to` were requested at `at`, when the stream was known to reach `known`. The retry is at `due`.
    Pulling { to: FrameNo, known: FrameNo, at: LocalTime, due: LocalTime, tries: u32 },
}

/// The latest sweep.
#[derive(Clone, Copy, Debug, Default)]
struct Sweep {
    window: u64,
    /// The frames that are still to be requested.
    next: u64,
    last: u64,
    target: ServerId,
    /// When the next burst is due.
    due: Option<LocalTime>,
    /// One round trip after it began. It cannot time out before, however fast earlier replies seemed.
    earliest_reply: LocalTime,
    /// The send time in the header of its latest burst, which the target echoes once it has read that.
    sent: Timestamp,
}

/// The missing frames of one stream, and the PULL in flight for them.
#[derive(Debug, Default)]
pub(crate) struct SelectiveRepeat {
    /// The furthest frame that any server is known to hold.
    known: FrameNo,
    phase: Phase,
    sweep: Sweep,
    timeout: PullTimeout,
    /// The next missing frame, and the peers that replied GONE for it.
    gone_frame: FrameNo,
    gone_peers: ServerSet,
    /// The PULLs since the last new GONE. Unlike `tries`, that does not begin again with the backoff.
    pulls_since_gone: u32,
}

impl SelectiveRepeat {
    #[inline]
    pub(crate) fn known(&self) -> FrameNo {
        self.known
    }

    /// When to pull, if anything is missing.
    #[inline]
    pub(crate) fn due(&self) -> Option<LocalTime> {
        match self.phase {
            Phase::Idle => None,
            Phase::Reordering { due } => Some(due),
            Phase::Pulling { due, .. } => {
                let times_out_at = due.max(self.sweep.earliest_reply);
                let next_burst_at = self.sweep.due.unwrap_or(LocalTime::NEVER);
                Some(times_out_at.min(next_burst_at))
            }
        }
    }

    /// How often the missing frames have been pulled without a reply.
    pub(crate) fn tries(&self) -> u32 {
        if let Phase::Pulling { tries, .. } = self.phase { tries } else { 0 }
    }

    /// How many PULLs for a frame that is gone from some peer have brought nothing.
    pub(crate) fn fruitless_pulls(&self) -> u32 {
        self.tries().max(self.pulls_since_gone)
    }

    /// The peers that replied GONE for frame `frame`, if that is the next missing frame.
    pub(crate) fn gone_from(&self, frame: FrameNo) -> ServerSet {
        if self.gone_frame == frame { self.gone_peers } else { ServerSet::EMPTY }
    }

    /// Some server holds the frames up to `last`, and this one up to `len`.
    #[inline]
    pub(crate) fn on_known(&mut self, last: FrameNo, len: FrameNo, now: LocalTime, omega: Span) {
        self.known = self.known.max(last);
        if self.known > len && self.phase == Phase::Idle {
            self.pull_at(now.plus(omega));
        }
    }

    /// The stream has grown to `len`. Under load, peers' acknowledgements always run slightly ahead of the frames. So
    /// the reordering window starts again, or each frame would be pulled while in flight.
    #[inline]
    pub(crate) fn on_progress(&mut self, len: FrameNo, now: LocalTime, reorder_window: Span) {
        // After a repeated PULL, it is not known which one this frame answers (Karn's algorithm).
        if let Phase::Pulling { at, tries: 1, .. } = self.phase {
            self.timeout.sample(now.since(at));
        }
        match self.phase {
            _ if len >= self.known => self.phase = Phase::Idle,
            Phase::Idle | Phase::Reordering { .. } => self.pull_at(now.plus(reorder_window)),
            // The requested frames have arrived. Pull at once if more were already missing then; otherwise the rest is
            // in flight.
            Phase::Pulling { to, known: known_at_pull, .. } if len >= to => {
                self.pull_at(if len < known_at_pull { now } else { now.plus(reorder_window) })
            }
            Phase::Pulling { to, known, at, .. } => {
                // The rest of the reply is in flight. `tries` counts unanswered PULLs, so it returns to 0. That also
                // keeps the reply's later frames from being sampled above.
                let due = now.plus(self.timeout.get(reorder_window, 0));
                self.phase = Phase::Pulling { to, known, at, due, tries: 0 };
            }
        }
    }

    /// `peer` has truncated `frame`, the next missing frame. That is a reply, so the next holder is asked at once.
    pub(crate) fn on_gone(&mut self, frame: FrameNo, peer: ServerId, now: LocalTime) {
        let before = self.gone_from(frame);
        if before.contains(peer) {
            // A repeated GONE must not cause the next PULL, or the two would chase each other without a pause.
            return;
        }
        self.gone_frame = frame;
        self.gone_peers = before.with(peer);
        self.pulls_since_gone = 0;
        if let Phase::Pulling { due, tries, .. } = &mut self.phase {
            *due = now;
            // `tries` counts unanswered PULLs, and this one was answered.
            *tries = tries.saturating_sub(1);
        }
    }

    /// The stream was closed, so frames that were known to exist may lie past its end.
    pub(crate) fn on_close(&mut self) {
        *self = Self { gone_frame: self.gone_frame, gone_peers: self.gone_peers, ..Self::default() };
    }

    /// The frames up to `to` were pulled.
    pub(crate) fn on_pull_sent(&mut self, to: FrameNo, now: LocalTime, eta: Span) {
        let tries = self.tries();
        self.pulls_since_gone = self.pulls_since_gone.saturating_add(1);
        let due = now.plus(self.timeout.get(eta, tries));
        self.phase = Phase::Pulling { to, known: self.known, at: now, due, tries: tries + 1 };
    }

    /// Forgets the PULL in flight, and pulls at `due` if frames after `len` are missing.
    pub(crate) fn restart(&mut self, len: FrameNo, due: LocalTime) {
        self.phase = if len >= self.known { Phase::Idle } else { Phase::Reordering { due } };
    }

    /// Pulls at once if a PULL has been repeated in vain. A first PULL keeps its timeout: its reply may be in flight.
    pub(crate) fn reset_backoff(&mut self, now: LocalTime) {
        if self.tries() > 1 {
            self.pull_at(now);
        }
    }

    /// The PULL in flight times out at `latest` at the latest.
    pub(crate) fn cap_timeout(&mut self, latest: LocalTime) {
        if let Phase::Pulling { due, .. } = &mut self.phase {
            *due = latest.min(*due);
        }
    }

    /// Records the send time in the header of the burst that has just gone out.
    pub(crate) const fn on_burst_sent(&mut self, sent: Timestamp) {
        self.sweep.sent = sent;
    }

    /// The server whose reply is awaited, and the send time of the latest burst.
    pub(crate) fn awaited(&self) -> Option<(ServerId, Timestamp)> {
        matches!(self.phase, Phase::Pulling { .. }).then_some((self.sweep.target, self.sweep.sent))
    }

    /// The reply may still be queued, so the sweep does not time out before `earliest`.
    pub(crate) fn wait_for_reply(&mut self, earliest: LocalTime) {
        self.sweep.earliest_reply = self.sweep.earliest_reply.max(earliest);
    }

    fn pull_at(&mut self, due: LocalTime) {
        self.phase = Phase::Reordering { due };
    }

    /// Begins a sweep at the first missing frame, and returns its first burst. Something must be missing.
    pub(crate) fn begin_sweep(
        &mut self,
        received: &Received<'_>,
        target: ServerId,
        now: LocalTime,
        retransmit_timeout: Span,
        round_trip: Span,
    ) -> Burst {
        let len = received.len.get();
        // The reorder buffer takes frames up to `reach` ahead of `len`. A sweep covers at most `window` frames.
        let reach = received.early.reach();
        let frames_behind = self.known.get().saturating_sub(len);
        // A full reply ends the phase `Pulling`. If the phase still lasts, the last sweep has timed out.
        let has_timed_out = matches!(self.phase, Phase::Pulling { .. });
        // After a timeout the window falls back to `reach`. Otherwise it doubles, up to twice the frames that are
        // missing, since no sweep asks for more than that.
        let window = if has_timed_out { reach } else { (2 * self.sweep.window).min(2 * frames_behind).max(reach) };
        let frames_wanted = if frames_behind > reach {
            // New frames are out of reach and are dropped, so also ask for those that will be written meanwhile.
            2 * frames_behind
        } else {
            Self::frames_through_last_buffered(received, frames_behind)
        };
        let stream_end = received.fin.map_or(u64::MAX, FrameNo::get);
        let last = (len + frames_wanted.min(window)).min(stream_end);
        let earliest_reply = now.plus(round_trip);
        self.sweep = Sweep { window, next: len + 1, last, target, due: None, earliest_reply, ..self.sweep };
        let burst = self.sweep.burst(received, now);
        self.on_pull_sent(burst.as_slice().last().map_or(received.len, |(_, to)| *to), now, retransmit_timeout);
        burst
    }

    /// The distance from the last accepted frame to the last one that is buffered behind a gap. Frames after that may
    /// still be in flight. If none is buffered behind a gap, it is `frames_behind`.
    #[inline(always)]
    fn frames_through_last_buffered(received: &Received<'_>, frames_behind: u64) -> u64 {
        let len = received.len.get();
        let is_buffered = |ahead: &u64| received.early.get(FrameNo::new(len + ahead)).is_some();
        // The very next frame, 1 ahead, shows no gap if it is buffered: it waits for room in the ring.
        (2..=frames_behind).rev().find(is_buffered).unwrap_or(frames_behind)
    }

    /// The next burst and whom it goes to, if the sweep has not timed out.
    pub(crate) fn continue_sweep(&mut self, received: &Received<'_>, now: LocalTime) -> Option<(ServerId, Burst)> {
        let Phase::Pulling { to: pulled_through, due: timeout_at, .. } = &mut self.phase else { return None };
        let has_timed_out = now >= self.sweep.earliest_reply.max(*timeout_at);
        let has_sent_all_bursts = self.sweep.due.is_none();
        if has_sent_all_bursts || has_timed_out {
            return None;
        }
        let burst = self.sweep.burst(received, now);
        if let Some(&(_, last_pulled)) = burst.as_slice().last() {
            *pulled_through = last_pulled;
        }
        Some((self.sweep.target, burst))
    }
}

impl Sweep {
    /// The next ranges of missing frames to pull. Sets when the following burst is due, unless the sweep is complete.
    fn burst(&mut self, received: &Received<'_>, now: LocalTime) -> Burst {
        let frame_max = received.early.frame_max();
        let frame_len = received.ring.mean_len().unwrap_or(frame_max).max(1);
        let frames_per_datagram = (frame_max / frame_len).max(1) as u64;
        let mut frames_left = DATAGRAMS * frames_per_datagram;
        // The very next frame may be buffered too, waiting for room in the ring. It is accepted only when it comes
        // again.
        let first = received.len.get() + 1;
        let is_missing = |frame: &u64| *frame == first || received.early.get(FrameNo::new(*frame)).is_none();
        let mut burst = Burst::new();
        let mut next = self.next;
        while let Some(from) = (next.max(first)..=self.last).find(is_missing) {
            if frames_left == 0 || burst.len() == PULLS {
                // The burst is full, and the next one goes on from here.
                self.next = from;
                self.due = Some(now.plus(PACE));
                return burst;
            }
            let furthest = self.last.min(from + PULL_MAX.min(frames_left) - 1);
            let count = (from..=furthest).take_while(is_missing).count() as u64;
            burst.push((FrameNo::new(from), FrameNo::new(from + count - 1))).expect("the burst has room");
            next = from + count;
            frames_left -= count;
        }
        self.due = None;
        burst
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A holder that flaps resets the backoff whenever it is heard again, and is asked in vain if it is also deaf.
    #[test]
    fn pulls_after_a_gone_are_counted_across_resets_of_the_backoff() {
        let mut repair = SelectiveRepeat::default();
        let frame = FrameNo::new(1);
        let now = LocalTime::default();
        repair.on_gone(frame, ServerId::default(), now);
        for _ in 0..6 {
            repair.on_pull_sent(frame, now, Span::millis(1));
            repair.on_gone(frame, ServerId::default(), now);
            repair.reset_backoff(now);
        }
        assert_eq!((repair.tries(), repair.fruitless_pulls()), (0, 6));
    }
}
