//! Connects [loss recovery](crate::repair) to the replica: sends NACKs and retransmissions, and answers
//! NACKs.
//!
//! **Terms.** A PULL requests missing frames, and an ASK a missing promise or acknowledgement. *eta* is the
//! retransmission timeout, and *omega* the reordering window. A *row* is a stream's index in the log.
use ordain_types::{FrameNo, LocalTime, ServerId, ServerSet, Span, StreamId};
use ordain_wire::BodyWriter;
use ordain_wire::bytes::HEAD_LEN;
use ordain_wire::frame::put_frame;
use ordain_wire::path_mtu::BASE_MTU;
use ordain_wire::peer::{Ask, Gone, Own, Pull};

use crate::configuration::Configuration;
use crate::interface::events::SnapshotReason;
use crate::interface::io::{Now, Outbox, To};
use crate::interface::settings::Redundancy;
use crate::log::truncation::Truncation;
use crate::repair::nack::{AskTimer, BlockedEntry, Sources};
use crate::repair::retransmit::Scan;
use crate::repair::selective_repeat::Burst;
use crate::repair::timeout;
use crate::repair::view::View;
use crate::replica::Replica;
use crate::replication::blocked::Blocked;

impl<W: Copy> Replica<W> {
    /// The retransmission timeout for a peer: how long its acknowledgement may take before it counts as late.
    #[must_use]
    pub fn eta_of(&self, server: ServerId) -> Span {
        self.settings.delays.eta.unwrap_or_else(|| {
            let peer = self.state.peers.get(server.index());
            let round_trip = self.round_trip(server);
            timeout::eta(&self.settings, peer, self.delays.ack_delay_p99(server), round_trip.unwrap_or_default())
        })
    }

    /// The largest eta of a peer that ordering waits for: one with an open stream that is not suspected.
    #[must_use]
    pub fn eta(&self) -> Span {
        let writers = self.state.configuration.as_ref().map_or(self.quorum.all(), Configuration::writers);
        let awaited = (writers & self.quorum.peers()) - self.state.failure_detector.suspects();
        awaited.into_iter().map(|peer| self.eta_of(peer)).max().unwrap_or(timeout::ETA_MIN)
    }

    #[inline]
    fn repair_view(&self) -> View<'_> {
        View {
            settings: &self.settings,
            quorum: self.quorum,
            streams: &self.streams,
            acks: self.state.acks.as_ref(),
            peers: &self.state.peers,
            suspects: self.state.failure_detector.suspects(),
            broadcast_through: self.state.heartbeat.sent_through(),
            installed_at: self.state.failure_detector.since(),
            are_acks_delayed: self.delayed_acks.is_on(),
            waits_from: self.delayed_acks.waits_from(),
        }
    }

    /// Sends the PULLs and ASKs that are due. Returns when to call again.
    pub(crate) fn poll_nacks(&mut self, now: Now, out: &mut impl Outbox<W>) -> LocalTime {
        let mut next = LocalTime::NEVER;
        for row in 0..self.streams.live().len() {
            let Some(due) = self.pull_due(row) else { continue };
            if due <= now.local && !self.waits_for_queued_reply(now, row) {
                self.pull(now, row, out);
                if self.state.configuration.is_none() {
                    // A learner without a ledger has started over.
                    return now.local;
                }
            }
            self.cap_pull_backoff(now, row);
            next = next.min(self.pull_due(row).unwrap_or(LocalTime::NEVER));
        }
        next.min(self.poll_ask(now, out))
    }

    /// When to pull the missing frames of a stream, if there are any. R-BURST: those that may be queued behind long
    /// data get more time, unless an epoch change needs them.
    #[inline]
    fn pull_due(&self, row: usize) -> Option<LocalTime> {
        let stream = &self.streams[row];
        let due = stream.pull_due()?;
        let later = self.state.failure_detector.bursts.timeout_begins(due);
        let waits = later > due && !self.is_changing() && stream.may_be_queued();
        Some(if waits { later } else { due })
    }

    /// R-KEEP-UP: puts off the timeout of a PULL while datagrams keep arriving that its target sent before reading it.
    /// The reply is then still in this server's socket, and a repeat would only lengthen that queue with duplicates.
    /// Returns whether nothing is due any more.
    #[inline(never)]
    fn waits_for_queued_reply(&mut self, now: Now, row: usize) -> bool {
        let (repair, _) = self.streams[row].repair_mut();
        let Some((target, sent)) = repair.awaited() else { return false };
        let peer = self.state.peers.get(target.index()).filter(|peer| peer.echoed < sent);
        let Some((heard, echoed_at)) = peer.and_then(|peer| peer.heard.zip(peer.echoed_at)) else { return false };
        // An echo that stands still may also mean that the target no longer hears this server.
        let echo_expected_by = echoed_at.plus(self.settings.beat).plus(timeout::QUEUE_PAUSE_MAX);
        repair.wait_for_reply(heard.plus(timeout::QUEUE_PAUSE_MAX).min(echo_expected_by));
        self.pull_due(row).is_none_or(|due| due > now.local)
    }

    /// Caps the backoff of a stream's PULLs, so that one slow reply does not delay the next repair for long.
    #[inline(always)]
    fn cap_pull_backoff(&mut self, now: Now, row: usize) {
        let Some(failure_timeout) = self.bound() else { return };
        let heard = self.quorum.peers() - self.state.failure_detector.silent();
        let round_trip = self.transport.round_trips().max(heard, now.local);
        let backoff_max = timeout::pull_backoff_max(&self.settings, failure_timeout, round_trip);
        let (repair, _) = self.streams[row].repair_mut();
        repair.cap_timeout(now.local.plus(backoff_max));
    }

    /// Pulls the missing frames of a stream. That waits for room for a whole frame, except during an epoch change: the
    /// frames may be shorter.
    /// If no source is left for a frame that is needed, it turns to a snapshot, which may reset this process.
    #[inline(never)]
    fn pull(&mut self, now: Now, row: usize, out: &mut impl Outbox<W>) {
        let has_room = !self.streams[row].is_full() || self.is_changing();
        let frame = match self.streams[row].missing() {
            Some((first_missing, _)) if has_room => first_missing,
            _ => {
                self.streams[row].postpone_pull(now.local, self.settings.beat);
                return;
            }
        };
        let stream = self.streams[row].id;
        let (repair, received) = self.streams[row].repair_mut();
        if let Some((target, burst)) = repair.continue_sweep(&received, now.local) {
            self.send_pulls(now, row, target, &burst, out);
            return;
        }
        self.begin_pull_sweep(now, row, stream, frame, out);
    }

    /// Chooses a source for a stream's first missing `frame`, and sends it the first PULLs. Turns to a snapshot if the
    /// frame is needed and no source is left.
    #[inline(always)]
    fn begin_pull_sweep(&mut self, now: Now, row: usize, stream: StreamId, frame: FrameNo, out: &mut impl Outbox<W>) {
        // The servers whose messages in an epoch change show that they may hold the frame.
        let base_holders = self.base_holders(row, frame);
        let sources = Sources::new(&self.repair_view(), row, frame, self.is_member(), base_holders);
        let target = sources.target();
        let retransmit_timeout = self.eta().max(self.eta_of(target));
        let round_trip = self.round_trip(target).unwrap_or_default();
        let (repair, received) = self.streams[row].repair_mut();
        let burst = repair.begin_sweep(&received, target, now.local, retransmit_timeout, round_trip);
        self.send_pulls(now, row, target, &burst, out);
        // A later epoch, which is not installed here yet, may have closed the stream before this frame. Then the frame
        // is worth a snapshot only if a known configuration requires it.
        let has_later_epoch = self.is_behind();
        let is_needed = !has_later_epoch || frame <= self.required_len(row);
        let possible_senders = self.possible_senders(now);
        if is_needed && let Some(senders) = sources.exhausted(possible_senders) {
            self.catch_up_by_snapshot(now, SnapshotReason::Gone { stream, frame }, senders, out);
        }
    }

    /// The servers that this one counts on for a missing frame.
    #[inline(always)]
    fn possible_senders(&self, now: Now) -> ServerSet {
        // An heir has no failure detector, and the order waits for it. So it counts only on peers that it hears (S244).
        let is_awaited = self.is_heir() && self.fence() != 0;
        if is_awaited { self.snapshot_sources(now) } else { self.quorum.all() }
    }

    fn send_pulls(&mut self, now: Now, row: usize, target: ServerId, burst: &Burst, out: &mut impl Outbox<W>) {
        let header = self.header(now);
        let stream = self.streams[row].id;
        self.streams[row].repair_mut().0.on_burst_sent(header.sent);
        self.counters.pulls_sent += burst.len() as u64;
        self.send_message(To::One(target), out, |body| {
            header.put(body)?;
            for &(from, to) in burst.as_slice() {
                Pull { stream, from, to }.put(body)?;
            }
            Ok(())
        });
    }

    /// Once the next entry to deliver is late, sends ASKs, which request the promises and acknowledgements that the
    /// entry lacks. Returns when to call again.
    fn poll_ask(&mut self, now: Now, out: &mut impl Outbox<W>) -> LocalTime {
        let Blocked::Head { row, ts, unpromised, undecided } = self.blocked() else { return LocalTime::NEVER };
        // No ASK is sent if the entry has all promises and is decided, or while acknowledgements are delayed anyway.
        if (unpromised == 0 && !undecided) || self.delayed_acks.is_on() {
            return LocalTime::NEVER;
        }
        let accepted = self.streams[row].head_accepted().unwrap_or(now.local);
        let synced_by = accepted.plus(self.journal.sync_allowance());
        if unpromised == 0 && now.local < synced_by {
            // Only acknowledgements are missing, and those are probably waiting for the peers' disks.
            return synced_by;
        }
        // R-QUIET: peers may have withheld their acknowledgements of this entry.
        let was_quiet = self.delayed_acks.covers(accepted);
        if !self.state.ask_timer.runs_for(ts, row) {
            let since = accepted.max(self.delayed_acks.waits_from());
            let retransmit_timeout = self.eta();
            let reorder_window = self.settings.delays.omega;
            let due = if was_quiet {
                // The same sum as below, but at most half the failure timeout. The peers have been silent on purpose,
                // and need the other half to answer before they are suspected.
                since.plus(self.late_after(retransmit_timeout))
            } else {
                since.plus(retransmit_timeout).plus(reorder_window)
            };
            self.state.ask_timer = AskTimer::new(ts, row, due);
        }
        if now.local >= self.state.ask_timer.due() {
            self.send_asks(now, &BlockedEntry { row, accepted, unpromised, undecided, was_quiet }, out);
        }
        self.state.ask_timer.due()
    }

    /// Sends an ASK about each open stream whose writer the entry waits for.
    fn send_asks(&mut self, now: Now, entry: &BlockedEntry, out: &mut impl Outbox<W>) {
        let header = self.header(now);
        for row in self.streams.open_rows() {
            let Some(to) = self.state.ask_timer.target(&self.repair_view(), entry, row) else { continue };
            let ask = Ask { stream: self.streams[row].id };
            self.counters.asks_sent += 1;
            self.send_message(to, out, |body| {
                header.put(body)?;
                ask.put(body)
            });
        }
        let eta = self.eta();
        self.state.ask_timer.on_asks_sent(now.local, &self.settings, eta);
    }

    /// Retransmits and relays the frames that are due. Returns when to call again.
    pub(crate) fn poll_retransmit(&mut self, now: Now, out: &mut impl Outbox<W>) -> LocalTime {
        // During a change nothing is acknowledged, so every frame would look lost.
        let is_off = self.settings.redundancy == Redundancy::Off;
        if is_off || self.quorum.servers() == 1 || !self.is_member() || self.fence() != 0 {
            return LocalTime::NEVER;
        }
        if let Some(due) = self.state.retransmit.idle_until(now.local, &self.repair_view()) {
            return due;
        }
        let mut scan = Scan::begin(now.local, &self.repair_view());
        for peer in scan.recipients() {
            let eta = self.eta_of(peer);
            for row in self.streams.open_rows() {
                let batch = self.state.retransmit.due_frames(&mut scan, &self.repair_view(), row, peer, eta);
                let Some(batch) = batch else { continue };
                let frames_sent = self.send_frames(now, peer, row, batch.first, batch.last, out);
                if Some(row) == self.streams.own_row() {
                    self.counters.frames_again += frames_sent;
                } else {
                    self.counters.frames_relayed += frames_sent;
                    let jitter = Span::new(self.rng.u64(0..=self.settings.delays.jitter_max.get()));
                    self.state.retransmit.set_jitter(&batch, jitter);
                }
                self.state.retransmit.on_sent(&mut scan, &batch, frames_sent, self.state.heartbeat.last_sent());
            }
        }
        self.state.retransmit.end_scan(scan)
    }

    /// R-DISCARD: drops the delivered frames that no peer is expected to ask for.
    pub(crate) fn truncate_log(&mut self) {
        let Some(acks) = &self.state.acks else { return };
        let truncation = Truncation {
            quorum: self.quorum,
            acks,
            detector: &self.state.failure_detector,
            left: self.state.peers.left,
            has_timeout: self.bound().is_some(),
            redundancy: self.settings.redundancy,
            retransmit: &self.state.retransmit,
        };
        truncation.apply(&mut self.streams);
    }

    /// Handles GONE: the peer has truncated a frame that is missing here.
    pub(crate) fn on_gone(&mut self, now: Now, from: ServerId, gone: &Gone) {
        if let Some(row) = self.streams.row_of(gone.stream) {
            self.streams[row].gone_at(gone.s, from, now.local);
        }
    }

    /// Answers a PULL with the frames that are held, and with GONE if the first is truncated.
    pub(crate) fn on_pull(&mut self, now: Now, from: ServerId, pull: &Pull, out: &mut impl Outbox<W>) {
        let gone = Gone { stream: pull.stream, s: pull.from };
        // The reply has a header, whose promise must cover what this turn has stamped so far.
        self.streams.close_frame(now.local);
        let Some(row) = self.streams.row_of(pull.stream) else {
            // R-FINISHED: a past epoch's stream is forgotten only once it is delivered, so its frames are gone here.
            if self.is_member_or_heir() && pull.stream.opened <= self.epoch() {
                self.send_message(To::One(from), out, |body| gone.put(body));
            }
            return;
        };
        if pull.from < self.streams[row].store.first() {
            if !self.is_member_or_heir() {
                // A learner never held the frames before its snapshot, but the members may, so do not reply GONE.
                return;
            }
            let header = self.header(now);
            self.send_message(To::One(from), out, |body| {
                header.put(body)?;
                gone.put(body)
            });
        }
        let last = pull.to.min(self.streams[row].len());
        self.counters.frames_pulled += self.send_frames(now, from, row, pull.from, last, out);
    }

    /// Answers an ASK for the promise of `stream`. The stream's writer answers with a header. Any other server relays
    /// the newest promise that it holds from the writer, in the message OWN.
    pub(crate) fn on_ask(&mut self, now: Now, from: ServerId, stream: StreamId, out: &mut impl Outbox<W>) {
        self.delayed_acks.note_ask();
        // The reply has a header, whose promise must cover what this turn has stamped so far.
        self.streams.close_frame(now.local);
        let Some(held) = self.streams.open().iter().find(|held| held.id == stream) else { return };
        if self.streams.writes(stream) {
            self.state.heartbeat.schedule_header(from);
            return;
        }
        // A promise for one prefix of the stream also holds for any longer prefix.
        let relayed_promise = Own { stream, last: held.len(), promise: held.promise() };
        let header = self.header(now);
        self.send_message(To::One(from), out, |body| {
            header.put(body)?;
            relayed_promise.put(body)
        });
    }

    /// Sends those of the frames `first..=last` of a stream that are still held to one peer, as many per datagram as
    /// fit. Returns how many were sent.
    pub(crate) fn send_frames(
        &mut self,
        now: Now,
        to: ServerId,
        row: usize,
        first: FrameNo,
        last: FrameNo,
        out: &mut impl Outbox<W>,
    ) -> u64 {
        let header = self.header(now);
        let first = first.max(self.streams[row].store.first());
        // Datagrams are filled up to `path_max`, which the network path carries. `body_max` below is the hard limit.
        let path_max = self.transport.body_max_to(to);
        let mut next = first;
        while next <= last && out.room(To::One(to)) > 0 {
            let first_in_datagram = next;
            // A peer's frame may be longer than this server's settings allow. So the limit always has room for two
            // messages, the header and the first frame, each with a message head of `HEAD_LEN` bytes.
            let frame_bytes = self.streams[row].store.bytes(next).map_or(0, <[u8]>::len);
            let body_max = self.settings.body_max.max(header.len() + frame_bytes + 2 * HEAD_LEN);
            self.send_within(body_max, To::One(to), out, |body, replica| {
                header.put(body).expect("a header must fit a datagram");
                while next <= last {
                    let Some(bytes) = replica.streams[row].store.bytes(next) else { break };
                    // A single frame may exceed the path MTU, if it was built before that was known.
                    let is_full = next > first_in_datagram && body.len() + HEAD_LEN + bytes.len() > path_max;
                    if is_full || put_frame(body, bytes).is_err() {
                        break;
                    }
                    next = next.next();
                }
            });
            assert!(next > first_in_datagram, "frame {next} of {} does not fit a datagram", self.streams[row].id);
        }
        // If an epoch change is overdue, the cause may be that the path drops long datagrams.
        let may_exceed_mtu = next > first && self.overdue_change(now.local).is_some();
        if may_exceed_mtu {
            self.repeat_within_base_mtu(now, to, row, first, out);
        }
        next.get() - first.get()
    }

    /// Sends a frame again, in datagrams that every path carries.
    ///
    /// Under heavy loss, MTU discovery may not notice that a path drops all long datagrams. This server's short REPORT
    /// still gets through, and the epoch change may then wait for reported frames that only this server holds.
    #[cold]
    fn repeat_within_base_mtu(&mut self, now: Now, to: ServerId, row: usize, frame: FrameNo, out: &mut impl Outbox<W>) {
        let header = self.header(now);
        let mut scratch = core::mem::take(&mut self.scratch);
        let mut body = BodyWriter::new(&mut scratch);
        let bytes = self.streams[row].store.bytes(frame);
        header.put(&mut body).expect("a header must fit a datagram");
        put_frame(&mut body, bytes.unwrap_or_default()).expect("the frame has just fitted a datagram");
        let len = body.len();
        if len > ordain_wire::body_max(BASE_MTU) {
            self.send_fragments(to, BASE_MTU, &scratch[..len], out);
        } else {
            self.send_body(To::One(to), &scratch[..len], out);
        }
        self.scratch = scratch;
    }
}
