//! Connects the snapshot receiver (`state_transfer::receiver`, `state_transfer::lagging`) to the replica.
use ordain_types::{Epoch, FrameNo, LocalTime, ServerId, ServerSet, Span};
use ordain_wire::Features;
use ordain_wire::peer::Snap;

use crate::interface::events::{Event, SnapshotReason};
use crate::interface::io::{Now, Outbox, Sender, To};
use crate::mutations::RemovedRule;
use crate::replica::Replica;
use crate::state_transfer::lagging::Lag;
use crate::state_transfer::receiver::Arrival;

/// Maximum number of buffered datagrams applied at a time, so that a turn stays short when a gap has been filled.
const APPLY_MAX: usize = 16;

impl<W: Copy> Replica<W> {
    /// Whether this process has no ledger yet, because its first snapshot is still arriving.
    #[must_use]
    pub fn is_taking(&self) -> bool {
        self.snapshot_receiver.is_first()
    }

    /// Whether this server has state, and is behind: it is receiving a snapshot, or lacks the memory to deliver.
    #[must_use]
    pub fn is_catching_up(&self) -> bool {
        self.snapshot_receiver.lag().is_some() || self.state.shortage.is_some()
    }

    /// The bytes of memory that delivery waits for.
    #[must_use]
    pub fn memory_lacking(&self) -> usize {
        self.state.shortage.map_or(self.snapshot_receiver.memory_lacking(), |(bytes, _)| bytes)
    }

    /// Whether this server holds a second ledger, or its host is building one (R-SPARE).
    #[must_use]
    pub fn has_spare_ledger(&self) -> bool {
        !self.snapshot_receiver.spare.is_released()
    }

    /// Begins to fetch a snapshot from the nearest of `sources`. If that fails, the cause shows again.
    #[cold]
    pub(crate) fn catch_up_by_snapshot(
        &mut self,
        now: Now,
        why: SnapshotReason,
        sources: ServerSet,
        out: &mut impl Outbox<W>,
    ) {
        if self.is_taking() {
            return self.fail_transfer(now, why, out);
        }
        if self.settings.omits(RemovedRule::ForgetWhenBehind) {
            return self.reset(why, out);
        }
        self.snapshot_receiver.poll_memory(now.local, |bytes| out.has_memory(bytes));
        if self.snapshot_receiver.may_begin(now.local)
            && let untried = self.state.lagging.untried(now.local, sources & self.snapshot_sources(now))
            && let Some(source) =
                untried.into_iter().min_by_key(|source| self.round_trip(*source).map_or(u64::MAX, Span::get))
        {
            let lag = Lag { why, epoch: self.epoch(), delivered: self.ledger.delivered() };
            self.snapshot_receiver.begin_catch_up(self.instance(), source, lag);
            self.fast_turn.invalidate();
            out.event(Event::CatchesUp { why, source });
        }
    }

    /// The servers of which a member was heard recently. The failure detector cannot tell: it does not know the
    /// processes of later epochs.
    pub(crate) fn members_heard(&self, now: Now) -> ServerSet {
        self.quorum.all().filter(|server| {
            let peer = &self.state.peers[server.index()];
            peer.heard.max(peer.heard_in_future).is_some_and(|at| now.heard.since(at) <= self.timeouts().recent())
        })
    }

    pub(super) fn snapshot_sources(&self, now: Now) -> ServerSet {
        self.members_heard(now) | self.heirs_heard(now)
    }

    /// How far this server has come: its epoch, and the entries delivered.
    pub(crate) fn position(&self) -> (Epoch, u64) {
        (self.epoch(), self.ledger.delivered())
    }

    /// A frame has found no room. That stalls a change which needs it next.
    #[cold]
    pub(crate) fn on_no_room(&mut self, now: Now, from: ServerId, row: usize, frame: FrameNo) {
        if frame == self.streams[row].len().next() && frame <= self.required_len(row) {
            self.state.lagging.stall_at(now.local, self.position()).senders[row].insert(from);
        }
    }

    /// Fetches a snapshot whenever a stall has lasted for another timeout. Returns when to call again.
    pub(crate) fn poll_stalled_change(&mut self, now: Now, out: &mut impl Outbox<W>) -> LocalTime {
        let (position, timeout) = (self.position(), self.reply_timeout());
        if self.state.change.wanted().any(|next| !self.streams.has_room_for(next)) {
            self.state.lagging.stall_at(now.local, position);
        }
        let forgets = self.settings.omits(RemovedRule::StallPerBallot) && self.state.change.wanted().next().is_none();
        self.state.lagging.stall.take_if(|stall| stall.position != position || forgets);
        let Some(stall) = &mut self.state.lagging.stall else { return LocalTime::NEVER };
        if now.local < stall.since.plus(timeout) {
            return stall.since.plus(timeout);
        }
        stall.since = now.local;
        self.catch_up_by_snapshot(now, SnapshotReason::NoRoom { epoch: self.epoch().next() }, self.quorum.peers(), out);
        now.local
    }

    fn still_lags(&self, lag: &Lag) -> bool {
        match lag.why {
            SnapshotReason::Gone { stream, frame } => self.streams.row_of(stream).is_some_and(|row| {
                self.streams[row].len() < frame && self.streams[row].fin().is_none_or(|fin| frame <= fin)
            }),
            SnapshotReason::NoRoom { .. } => (lag.epoch, lag.delivered) == self.position(),
            SnapshotReason::NoMemory { .. } => self.state.shortage.is_some(),
            _ => lag.epoch == self.epoch(),
        }
    }

    /// Applies buffered rows and requests more, unless the snapshot is no longer needed or its source has fallen
    /// silent. Returns when to call again.
    pub(crate) fn poll_snapshot_receiver(&mut self, now: Now, out: &mut impl Outbox<W>) -> LocalTime {
        let Some(source) = self.snapshot_receiver.source() else { return LocalTime::NEVER };
        if self.snapshot_receiver.lag().is_some_and(|lag| !self.still_lags(lag)) {
            self.finish_transfer(out);
        } else if self.is_catching_up() && !self.snapshot_sources(now).contains(source) {
            self.fail_transfer(now, SnapshotReason::Unanswered, out);
        }
        if !self.snapshot_receiver.poll_spare(now.local, out) {
            return self.snapshot_receiver.due();
        }
        self.apply_buffered_rows(now, out);
        if self.snapshot_receiver.poll_timeout(now, self.eta_of(source)) {
            self.fail_transfer(now, SnapshotReason::Unanswered, out);
        } else if let Some(request) = self.snapshot_receiver.poll_credit(now.local, self.state.nonces.echo_for(source))
        {
            self.send_message(To::One(source), out, |body| request.put(body));
        } else if let Some(requests) = self.snapshot_receiver.poll_ranges(now.local) {
            self.counters.snapshot_retransmits += requests.retransmits;
            self.send_message(To::One(source), out, |body| requests.put(body));
        }
        if self.snapshot_receiver.source().is_some() { self.snapshot_receiver.due() } else { now.local }
    }

    pub(crate) fn on_snap(&mut self, now: Now, from: Sender, snap: &Snap<'_>, out: &mut impl Outbox<W>) {
        let uses_ranges = self.settings.speaks.and(from.features()).has(Features::RANGES);
        match self.snapshot_receiver.on_snap(now.local, from, snap, uses_ranges) {
            Arrival::Ignored => {}
            Arrival::Aborted => self.fail_transfer(now, SnapshotReason::Overtaken, out),
            Arrival::InOrder => self.apply_rows(now, snap.rows, out),
            Arrival::Buffered => self.apply_buffered_rows(now, out),
        }
    }

    fn apply_buffered_rows(&mut self, now: Now, out: &mut impl Outbox<W>) {
        for _ in 0..APPLY_MAX {
            let Some(buffered) = self.snapshot_receiver.pop() else { break };
            self.apply_rows(now, buffered.rows(), out);
            self.snapshot_receiver.give_back(buffered);
        }
    }

    pub(crate) fn finish_transfer(&mut self, out: &mut impl Outbox<W>) {
        // Send first: until it has a configuration, a process takes the instance in its envelopes from the transfer.
        if let Some((source, request)) = self.snapshot_receiver.last_request() {
            self.send_message(To::One(source), out, |body| request.put(body));
        }
        self.snapshot_receiver.abort(&mut self.ledger);
    }

    /// A stateless process starts over. Any other keeps what it has, and will try another source.
    pub(crate) fn fail_transfer(&mut self, now: Now, why: SnapshotReason, out: &mut impl Outbox<W>) {
        let (Some(source), is_first) = (self.snapshot_receiver.source(), self.is_taking()) else { return };
        self.finish_transfer(out);
        if is_first {
            self.reset(why, out);
        } else {
            self.state.lagging.on_source_failed(now.local, source);
            out.event(Event::CopyFailed { why });
        }
        if let SnapshotReason::NoMemory { bytes } = why {
            self.snapshot_receiver.on_no_memory(now.local, bytes);
        }
    }
}
