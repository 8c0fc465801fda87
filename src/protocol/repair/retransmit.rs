//! Resends this server's frames, and relays the frames of other servers.
//!
//! **Why.** A server that lacks a frame may not know that it exists, and its sender may be down. So the sender resends
//! a frame after eta to each peer that has not acknowledged it. After eta + omega, any other server that holds the
//! frame relays it. The server next to the sender goes first, and each further one a slot later, with random jitter. So
//! normally one server relays, and its success makes the other relays unnecessary.
//! **A probe first.** A peer that is merely behind also acknowledges late. If all n - 1 holders then sent it everything
//! again, it would fall further behind. So a server first sends only one datagram's worth of each stream. When the peer's
//! echo shows that it has read this far, the older frames that it still lacks are lost. The sender then resends them
//! all. Other servers do so only if the peer has not heard the sender since, or the sender is suspected. (TCP detects
//! losses in the same way: RFC 8985.)
//! **Recipients**: unsuspected members that have acknowledged something in this epoch. Learners and suspected or silent
//! servers get no copies. None are sent while this server has promised a ballot, because acknowledgements stop then.
//! **Invariants**: each server resends or relays a frame at most once to each peer.
//! **Limits**: [`FRAMES_MAX`] frames of a stream to a peer in a round. Only this limit applies to the second copies of
//! [`Redundancy::Always`].
//! **Cost**: the check runs when the earliest timeout expires, not in every round.
//! **Not here**: pulling missing frames (`repair`); frames sent during a change of epoch (`epoch`).
use crate::protocol::configuration::Configuration;
use crate::protocol::log::frame_ring::Held;
use crate::protocol::replica::Replica;
use crate::protocol::replica::io::{Now, Outbox};
use crate::protocol::replica::settings::Redundancy;
use crate::types::{FrameNo, LocalTime, SERVERS_MAX, ServerId, Span, StreamId, Timestamp};

/// Maximum number of frames of one stream that are resent to a peer in one round.
const FRAMES_MAX: u64 = 64;
/// The retry delay when the outbox was full.
const ROOM_WAIT: Span = Span::micros(200);

/// Copies that were sent to a peer without proof of a loss, and that it is not known to have read.
#[derive(Clone, Copy, Debug, Default)]
struct Probe {
    /// When the first was sent: the `sent` of its header, and the local time.
    began: Option<(Timestamp, LocalTime)>,
    /// Their bytes, by writer.
    bytes: [usize; SERVERS_MAX],
}

/// What a peer's answer to the last probe has shown.
#[derive(Clone, Copy, Debug, Default)]
struct Probed {
    /// When the probe was sent. The peer has read every earlier datagram of this server that reached it.
    until: LocalTime,
    /// By place: the `sent` of the newest header that it had read.
    heard: [Timestamp; SERVERS_MAX],
}

/// The progress of resending and relaying.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Retransmitter {
    /// The open stream of each place.
    of: [Option<StreamId>; SERVERS_MAX],
    /// By writer and peer: the last frame that this server has resent to the peer, or that the peer is known to hold.
    through: [[FrameNo; SERVERS_MAX]; SERVERS_MAX],
    /// By peer.
    probes: [Probe; SERVERS_MAX],
    probed: [Probed; SERVERS_MAX],
    /// By writer: the random delay of the next relay.
    jitter: [Span; SERVERS_MAX],
    /// Bit k: place k was a recipient at the last check.
    live: u8,
    /// From the last check: when the next copy is due, the time of the check, and the number of frames held then.
    due: LocalTime,
    looked: LocalTime,
    held: u64,
    /// The shortest eta. Frames that arrived after the last check are not due before `looked + least`.
    least: Span,
}

impl Retransmitter {
    /// Adapts to a new configuration. Every peer that has entered it holds its bases.
    pub(crate) fn on_install(&mut self, entered: &Configuration) {
        let mut of = [None; SERVERS_MAX];
        for row in entered.rows().iter().filter(|row| row.open) {
            let place = row.stream.server.index();
            of[place] = Some(row.stream);
            if self.of[place] != of[place] {
                self.through[place] = [FrameNo::default(); SERVERS_MAX];
            }
            self.through[place].iter_mut().for_each(|through| *through = (*through).max(row.base));
        }
        self.of = of;
        (self.live, self.probes) = Default::default();
        (self.due, self.held) = (LocalTime::default(), 0);
    }

    /// Forgets which frames of `writer` (this server) were resent to `peer`, so that resending begins anew with a probe.
    pub(crate) fn anew(&mut self, writer: ServerId, peer: ServerId) {
        self.through[writer.index()][peer.index()] = FrameNo::default();
        self.probes[peer.index()] = Probe::default();
        self.reset_timer();
    }

    /// Ends the probe at `peer` if its newest header shows that it has read this far. `mine` is this server's among its
    /// `echoes`.
    #[inline]
    pub(crate) fn on_echoes(&mut self, peer: ServerId, mine: Timestamp, echoes: &[Timestamp]) {
        let Some((_, until)) = self.probes[peer.index()].began.filter(|(sent, _)| *sent <= mine) else { return };
        let heard = core::array::from_fn(|place| echoes.get(place).copied().unwrap_or_default());
        (self.probes[peer.index()], self.probed[peer.index()]) = (Probe::default(), Probed { until, heard });
        self.reset_timer();
    }

    /// The waits have changed.
    pub(crate) fn reset_timer(&mut self) {
        self.due = LocalTime::default();
    }

    /// How far the stream of `writer` has gone to all peers a second time.
    pub(crate) fn sent_through(&self, writer: ServerId, servers: usize) -> FrameNo {
        let through = self.through[writer.index()].iter().enumerate().take(servers);
        let living = through.filter(|(place, _)| self.live & (1 << place) != 0);
        living.map(|(_, through)| *through).min().unwrap_or(FrameNo::new(u64::MAX))
    }
}

impl<W: Copy> Replica<W> {
    /// The peers that get second copies, as a bit mask of places.
    fn copied_to(&self) -> u8 {
        let Some(acks) = &self.state.acks else { return 0 };
        acks.entered() & self.everybody_else() & !self.suspects()
    }

    /// R-QUIET: in a quiet cluster, only the author knows who lacks a frame.
    fn is_copied(&self, row: usize) -> bool {
        !self.delayed_acks.is_on() || Some(row) == self.streams.own_row()
    }

    /// Whether somebody has yet to acknowledge something.
    fn is_owed_acks(&self) -> bool {
        let (Some(acks), live) = (&self.state.acks, self.state.retransmit.live) else { return false };
        let always = self.settings.redundancy == Redundancy::Always;
        let behind = |row: usize| {
            let stream = &self.streams[row];
            let twice = Some(row) == self.streams.own_row() && always;
            let through = if twice {
                self.state.retransmit.sent_through(stream.id.server, self.settings.servers)
            } else {
                acks.among(row, live)
            };
            through < stream.len() && self.is_copied(row)
        };
        live != 0 && self.streams.open_rows().any(behind)
    }

    /// Resends the frames that are due. Returns when to call again.
    pub(crate) fn poll_retransmit(&mut self, now: Now, out: &mut impl Outbox<W>) -> LocalTime {
        let off = self.settings.redundancy == Redundancy::Off;
        if off || self.settings.servers == 1 || !self.is_member() || self.fence() != 0 {
            return LocalTime::NEVER;
        }
        let held = self.streams.open().iter().map(|stream| stream.len().get()).sum();
        let newer = self.state.retransmit.looked.plus(self.state.retransmit.least);
        let due = if held == self.state.retransmit.held {
            self.state.retransmit.due
        } else {
            self.state.retransmit.due.min(newer)
        };
        if now.local < due {
            return if self.is_owed_acks() { due } else { LocalTime::NEVER };
        }
        let live = self.copied_to();
        let (mut least, mut next) = (self.settings.beat, LocalTime::NEVER);
        for peer in self.others().filter(|peer| live & (1 << peer.index()) != 0) {
            let eta = self.eta_of(peer);
            least = least.min(eta);
            for row in self.streams.open_rows() {
                if self.streams[row].id.server != peer && self.is_copied(row) {
                    next = next.min(self.copy(now, row, peer, eta, out));
                }
            }
        }
        let copies = &mut self.state.retransmit;
        (copies.live, copies.due, copies.looked, copies.held, copies.least) = (live, next, now.local, held, least);
        next
    }

    /// How long after its acceptance a frame of `writer` is sent to a peer again.
    fn copy_wait(&self, writer: ServerId, eta: Span) -> Span {
        let (n, me) = (self.settings.servers, self.settings.me);
        if writer == me {
            return eta;
        }
        let rank = (me.index() + n - writer.index()) % n - 1;
        let slots = self.settings.delays.slot.get() * rank as u64;
        let put_off = self.settings.delays.omega.get() + slots + self.state.retransmit.jitter[writer.index()].get();
        Span::new(eta.get() + put_off)
    }

    /// Whether a probe has shown that `peer` lacks this frame, and must get it from this server. `due` is when the frame
    /// became late.
    fn is_lost_at(&self, peer: ServerId, writer: ServerId, frame: &Held, due: LocalTime) -> bool {
        let Probed { until, heard } = &self.state.retransmit.probed[peer.index()];
        let is_cut_off = heard[writer.index()] < frame.last_ts || self.suspects() & (1 << writer.index()) != 0;
        due <= *until && (writer == self.settings.me || is_cut_off)
    }

    /// Sends the frames of `row` that are due to one peer. Returns when the next one is.
    fn copy(&mut self, now: Now, row: usize, peer: ServerId, eta: Span, out: &mut impl Outbox<W>) -> LocalTime {
        let stream = &self.streams[row];
        let writer = stream.id.server;
        let is_own = Some(row) == self.streams.own_row();
        let acked = self.state.acks.as_ref().and_then(|acks| acks.of(peer).get(row).copied()).unwrap_or_default();
        let done = self.state.retransmit.through[writer.index()][peer.index()];
        let always = is_own && self.settings.redundancy == Redundancy::Always;
        let known = if always { done } else { done.max(acked) };
        let first = known.next().max(stream.store.first());
        let mut last = if is_own { self.state.heartbeat.sent_through() } else { stream.len() };
        let wait = self.copy_wait(writer, eta);
        let since = if is_own {
            self.state.failure_detector.since()
        } else {
            self.state.failure_detector.since().max(self.delayed_acks.waits_from())
        };
        let (mut through, mut next) = (None, LocalTime::NEVER);
        let (mut s, mut probe_bytes) = (first, self.state.retransmit.probes[peer.index()].bytes[writer.index()]);
        while s <= last && s.get() - first.get() < FRAMES_MAX {
            let Some(held) = stream.store.held(s) else { break };
            // A frame could not be acknowledged in this epoch before the epoch was entered.
            let due = held.accepted.max(since).plus(wait);
            if due > now.local {
                next = due;
                break;
            }
            if !always && !self.is_lost_at(peer, writer, held, due) {
                let more = probe_bytes + held.range().len();
                if probe_bytes > 0 && more > self.settings.body_max {
                    // The peer's answer to the probe causes the next check.
                    last = through.unwrap_or_default();
                    break;
                }
                probe_bytes = more;
            }
            (through, s) = (Some(s), s.next());
        }
        let Some(through) = through else { return next };
        let sent = self.send_frames(now, peer, row, first, through, out);
        if is_own {
            self.counters.frames_again += sent;
        } else {
            self.counters.frames_relayed += sent;
            self.state.retransmit.jitter[writer.index()] =
                Span::new(self.rng.u64(0..=self.settings.delays.jitter_max.get()));
        }
        let copied = FrameNo::new(first.get() + sent - u64::from(sent > 0));
        if sent > 0 {
            self.state.retransmit.through[writer.index()][peer.index()] = copied;
        }
        if sent > 0 && probe_bytes > 0 {
            let probe = &mut self.state.retransmit.probes[peer.index()];
            probe.began.get_or_insert((self.state.heartbeat.last_sent(), now.local));
            probe.bytes[writer.index()] = probe_bytes;
        }
        if sent == 0 || copied < through || s <= last { next.min(now.local.plus(ROOM_WAIT)) } else { next }
    }
}
