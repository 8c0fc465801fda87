//! Records a server's last broadcast, to decide when its next header is due.
//!
//! **Why.** A server sends a header when its state differs from this record, or when a heartbeat (a *beat*) is due.
//! **Invariants**: the send times (`sent`) of an incarnation's headers rise strictly.
//! **Not here**: building and sending headers (`speak`).
//!
//! **Budget**: 250 instructions an entry to decide what is sent to whom, and when (`bench/budget.rs`).
use crate::protocol::log::Streams;
use crate::protocol::log::stream::Stream;
use crate::types::{Epoch, FrameNo, LocalTime, ROWS_MAX, SERVERS_MAX, ServerId, Span, Timestamp};

/// A cluster is idle (at rest) when, for this long, no entry was delivered or waiting, no change was in progress, and D
/// was known.
const REST: Span = Span::secs(1);

/// The number of beats between an idle server's headers, which only show that it is alive. Processor wake-ups are
/// nearly the whole cost of an idle cluster.
pub(crate) const REST_BEATS: u64 = 2;

/// The parts of a header, other than acknowledgements and promise, that peers act on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Stance {
    pub(crate) epoch: Epoch,
    pub(crate) fenced: bool,
    pub(crate) suspects: u8,
    pub(crate) wants_open: bool,
    pub(crate) leaves: bool,
    pub(crate) can_wait: bool,
}

/// The record of the last broadcast.
#[derive(Debug, Default)]
pub(crate) struct Broadcast {
    /// Every peer was sent a header at this time or later.
    at: LocalTime,
    /// By place: when the peer was last answered alone (R-QUIET).
    answered: [LocalTime; SERVERS_MAX],
    promise: Timestamp,
    acks: [FrameNo; ROWS_MAX],
    stance: Stance,
    /// A header has been broadcast.
    ever: bool,
    /// The `sent` of the last header, including those to single peers.
    sent: Timestamp,
    sent_through: FrameNo,
    /// Since when a due header has waited for a frame to ride on.
    waiting: Option<LocalTime>,
    /// Bit k: the peer at place k must be sent a header by the end of the round.
    owed_to: u8,
    /// A peer's header has woken this server since the last call of `next_beat`.
    woken: bool,
    /// Since when the cluster has been idle, as far as this server knows, and the last time stamp delivered by then.
    rest: (LocalTime, Timestamp),
}

impl Broadcast {
    /// Records a header that went to all peers. No peer is owed one after that.
    pub(crate) fn note_header(&mut self, now: LocalTime, stance: Stance, promise: Timestamp, acks: &[FrameNo]) {
        (self.at, self.stance, self.promise, self.ever) = (now, stance, promise, true);
        self.acks = [FrameNo::default(); ROWS_MAX];
        self.acks.iter_mut().zip(acks).for_each(|(to, from)| *to = *from);
        (self.waiting, self.owed_to) = (None, 0);
    }

    /// Whether a header is due: the acknowledgements or the stance have changed, or an entry waits for a higher promise.
    pub(crate) fn is_outdated(&self, stance: Stance, streams: &Streams) -> bool {
        let acks_changed = streams.open().iter().zip(&self.acks).any(|(stream, acked)| stream.len() != *acked);
        let unpromised = |stream: &Stream| stream.head().is_some() && stream.last_ts() > self.promise;
        (acks_changed && !stance.fenced) || stance != self.stance || streams.live().iter().any(unpromised)
    }

    pub(crate) fn has_told(&self, stance: Stance) -> bool {
        stance == self.stance
    }

    /// Records that the due header was sent to the only peer that needs it now. Such headers serve as a heartbeat once
    /// all `peers` have got one. Returns when the present beat began.
    pub(crate) fn note_answered(
        &mut self,
        now: LocalTime,
        author: ServerId,
        peers: impl Iterator<Item = ServerId>,
    ) -> LocalTime {
        self.waiting = None;
        self.owed_to &= !(1 << author.index());
        self.answered[author.index()] = now;
        self.at = self.at.max(peers.map(|peer| self.answered[peer.index()]).min().unwrap_or_default());
        self.at
    }

    /// Records that a header is due, and returns since when.
    pub(crate) fn waiting_since(&mut self, now: LocalTime) -> LocalTime {
        *self.waiting.get_or_insert(now)
    }

    pub(crate) fn is_header_waiting(&self) -> bool {
        self.waiting.is_some()
    }

    /// Schedules a header to a peer for the end of the round. Repeated calls yield one header, and a broadcast replaces
    /// it.
    pub(crate) fn schedule_header(&mut self, to: ServerId) {
        self.owed_to |= 1 << to.index();
    }

    /// Returns the peers that are owed a header (bit k: place k), and forgets them.
    pub(crate) fn take_owed(&mut self) -> u8 {
        core::mem::take(&mut self.owed_to)
    }

    /// The `sent` of the next header. It rises even if the clock is set back, because peers recognise new headers by it.
    pub(crate) fn next_sent(&mut self, clock: Timestamp) -> Timestamp {
        self.sent = self.sent.plus(Span::new(1)).max(clock);
        self.sent
    }

    /// The `sent` of the header that was made last.
    pub(crate) fn last_sent(&self) -> Timestamp {
        self.sent
    }

    /// The last frame of the open stream that was broadcast.
    pub(crate) fn sent_through(&self) -> FrameNo {
        self.sent_through
    }

    pub(crate) fn note_frames(&mut self, through: FrameNo) {
        self.sent_through = through;
    }

    /// This server's open stream has changed: no frame of the new one was broadcast.
    pub(crate) fn begin_stream(&mut self) {
        self.sent_through = FrameNo::default();
    }

    /// The current heartbeat interval: one beat, or [several](REST_BEATS) while the cluster is [idle](REST).
    pub(crate) fn beat(&mut self, now: LocalTime, beat: Span, is_busy: bool, delivered: Timestamp) -> Span {
        if is_busy || self.rest.1 != delivered {
            self.rest = (now, delivered);
        }
        if now.since(self.rest.0) >= REST { Span::new(beat.get() * REST_BEATS) } else { beat }
    }

    /// Returns when the next heartbeat is due, and whether to send it now. If a peer woke this server, half the
    /// interval is enough, unless entries came in that time: then a frame will probably take the heartbeat's place.
    pub(crate) fn next_beat(&mut self, now: LocalTime, beat: Span) -> (LocalTime, bool) {
        let ends = self.at.plus(beat);
        let joins_in =
            core::mem::take(&mut self.woken) && now >= self.at.max(self.rest.0).plus(Span::new(beat.get() / 2));
        (ends, joins_in || now >= ends || !self.ever)
    }

    pub(crate) fn restart(&mut self, now: LocalTime) {
        self.at = now;
    }

    pub(crate) fn note_woken(&mut self) {
        self.woken = true;
    }
}
