//! Anti-replay in a running server: sends the challenges and responses (CHECK), and acts on the verdicts.
//!
//! **Why a separate queue.** Anybody who replays datagrams can trigger challenges. These must not displace frames, and
//! challenges to unknown addresses must not displace those to known servers.
//! **Limits**: [`REPLIES_MAX`] replies per turn, at most half of them to unknown addresses; more are dropped and
//! counted.
//! **Not here**: the check itself ([`ordain_protocol::transport::anti_replay`]).
use std::hash::{BuildHasher as _, Hash, RandomState};
use std::net::SocketAddr;
use std::path::Path;

use ordain_engine::backend::{Io, SocketId};
use ordain_engine::vm_generation::Generation;
use ordain_os::clock;
use ordain_protocol::transport::anti_replay::{Arrival, Marker, REPLY_MAX, Reply, Verdict};
use ordain_types::{LocalTime, ServerId};
use ordain_wire::{ENVELOPE_LEN, OVERHEAD};

use super::Order;
use super::peer_resolver::NOWHERE;
use crate::time::ClockView;
use crate::time::sealer::Sealer;

/// Maximum number of challenges and responses queued in one turn.
const REPLIES_MAX: usize = 64;

/// Sealed replies that wait, each with its socket, address and length.
pub(super) struct Replies(Vec<((SocketId, SocketAddr), [u8; OVERHEAD + REPLY_MAX], usize)>);

impl Replies {
    pub(super) fn new() -> Self {
        Self(Vec::with_capacity(REPLIES_MAX))
    }

    /// Queues a reply, or returns false if `most` are queued. Seals it at once, because the receiver drops datagrams
    /// marked before an answer.
    fn push(
        &mut self,
        most: usize,
        to: (SocketId, SocketAddr),
        reply: &Reply,
        (clock_view, marker, sealer): (&ClockView, &mut Marker, &Sealer),
    ) -> bool {
        if self.0.len() >= most {
            return false;
        }
        let (mut datagram, body) = ([0; OVERHEAD + REPLY_MAX], reply.body());
        datagram[ENVELOPE_LEN..][..body.len()].copy_from_slice(body);
        let len = sealer.seal(clock_view, marker, &mut datagram, reply.sender, Some(reply.to), body.len());
        self.0.push((to, datagram, len));
        true
    }
}

impl Order {
    /// Makes the server discard its state and rejoin whenever this device shows that its virtual machine was restored.
    #[must_use]
    pub fn watching(self, device: &Path) -> Self {
        let generation = Generation::open(device).unwrap_or_else(|cause| {
            tracing::info!(
                "{}: {cause}. Only the other servers can notice a rollback of this virtual machine. Let this server read the \
                 device, or set `vm_clock` to /dev/null",
                device.display()
            );
            None
        });
        Self { generation, ..self }
    }

    /// Whether a datagram may reach the replica or the clock (R-FRESH).
    #[inline]
    pub(super) fn is_fresh(&mut self, now: LocalTime, got: &Arrival<'_, SocketAddr>, socket: SocketId) -> bool {
        if self.out.tap.as_ref().is_some_and(|tap| !tap.checks_replays()) {
            return true;
        }
        let (verdict, ref reply) = self.out.anti_replay.judge_at(now, self.out.me, || self.replica.sender(), got);
        let verdict = self.out.tap.as_mut().map_or(verdict, |tap| tap.verdict(got, verdict));
        reply.as_ref().inspect(|reply| self.reply(socket, got.source, reply));
        match verdict {
            Verdict::Fresh | Verdict::Checked => {}
            Verdict::Stale => self.out.metrics.peer_stale.add(1),
            Verdict::Met => self.replica.greet_again(),
            Verdict::Restored => self.restored(Some(got.from.server), got.postmark.mark.sent.get()),
        }
        verdict == Verdict::Fresh
    }

    /// Whether the sender of a fresh datagram has proved that it is reachable at the source address.
    #[inline]
    pub(super) fn is_at_source(&mut self, now: LocalTime, got: &Arrival<'_, SocketAddr>, socket: SocketId) -> bool {
        if self.out.peers[got.from.server.index()] == Some(got.source) {
            return true;
        }
        let (receives, question) = self.out.anti_replay.receives_at(now, self.replica.sender(), got);
        question.inspect(|question| self.reply(socket, got.source, question));
        receives
    }

    fn reply(&mut self, socket: SocketId, to: SocketAddr, reply: &Reply) {
        let out = &mut self.out;
        let most = if out.peers[reply.to.index()] == Some(to) { REPLIES_MAX } else { REPLIES_MAX / 2 };
        let has_room =
            self.replies.push(most, (socket, to), reply, (&out.clock_view, out.anti_replay.marker(), &out.sealer));
        out.metrics.checks_dropped.add(u64::from(!has_room));
    }

    /// Begins a turn: checks whether the virtual machine was restored, and sends the challenges and responses.
    pub(super) fn poll_anti_replay(&mut self, now: LocalTime, io: &mut dyn Io) {
        if let Some(generation) = self.generation.as_mut().and_then(Generation::changed) {
            self.restored(None, generation);
        }
        let Self { out, replies, replica, .. } = self;
        out.anti_replay.renew(now, replica.sender(), |marker, reply| {
            if let Some(to) = out.peers[reply.to.index()].filter(|to| *to != NOWHERE) {
                let to = (out.sources.of(reply.to.index()), to);
                let has_room = replies.push(REPLIES_MAX, to, reply, (&out.clock_view, marker, &out.sealer));
                out.metrics.checks_dropped.add(u64::from(!has_room));
            }
        });
        for ((socket, to), datagram, len) in &replies.0 {
            let sent = io.send_alone(*socket, *to, &mut |buffer| {
                buffer[..*len].copy_from_slice(&datagram[..*len]);
                *len
            });
            out.metrics.checks_dropped.add(u64::from(sent.is_err()));
        }
        replies.0.clear();
    }

    /// R-RESTORED. The kernel's randomness may be restored, too; `news` is a number that the snapshot does not hold.
    #[cold]
    fn restored(&mut self, witness: Option<ServerId>, news: impl Hash) {
        let seed = RandomState::new().hash_one((getrandom::u64().ok(), news, clock::monotonic().get()));
        self.out.waiting.clear();
        self.out.to_unknown = None;
        self.replica.restored(witness, seed, &mut self.out);
    }
}
