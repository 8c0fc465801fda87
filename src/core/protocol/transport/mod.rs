//! The links between servers: path MTU discovery, fragmentation, and round-trip times.
//!
//! Every body for a peer passes `Transport`, so no other code needs to know about sizes. New frames are built and
//! packed to fit every path whole. A body that does not (an existing frame, a snapshot, a report) is fragmented, into
//! PIECE messages. Smaller frames alone would not do: a frame has the same bytes for all servers, and a server that
//! lacks one cannot continue.
//!
//! | file | contents |
//! |---|---|
//! | `reassembly` | joins fragments |
//! | `round_trip` | the round trip to each peer, from pings |
//! | [`anti_replay`] | in front of the replica: which datagrams reach it |
//! | [`peer_addresses`] | beside the replica: where each peer is |
use alloc::boxed::Box;
use alloc::vec;

use ordain_types::{LocalTime, SERVERS_MAX, ServerId, ServerSet};
use ordain_wire::bytes::HEAD_LEN;
use ordain_wire::header::HEADER_LEN_MAX;
use ordain_wire::path::{PARTS_MAX, PathMessage, Piece, Probe, Probed};
use ordain_wire::path_mtu::{BASE_MTU, PathMtu, Round};
use ordain_wire::{BodyWriter, OVERHEAD, PAYLOAD_MAX, PAYLOAD_MIN, body_max};

use self::reassembly::{Reassembled, Reassembly};
use self::round_trip::{PING_LEN, RoundTrips, RttChange};
use super::interface::io::{Sender, To};
use super::interface::settings::Settings;
use super::membership::announcements::Announcement;
use super::quorum::Quorum;

pub mod anti_replay;
pub mod peer_addresses;
mod reassembly;
pub(crate) mod round_trip;

/// The longest body needs no more than the maximum number of fragments.
const _: () = assert!(body_max(PAYLOAD_MAX).div_ceil(body_max(BASE_MTU) - Piece::BEFORE) <= PARTS_MAX);

/// The largest frame that fits a body of this length beside a header.
pub(crate) const fn frame_max(body_max: usize) -> usize {
    body_max.saturating_sub(HEADER_LEN_MAX + 2 * HEAD_LEN)
}

/// What the reply to a probe has shown.
pub(crate) enum Measured {
    RoundTrip(RttChange),
    /// The path MTU before and after the reply. `is_result`: a search has ended with a size not yet reported.
    Mtu {
        before: usize,
        after: usize,
        is_result: bool,
    },
}

/// The links to all peers. It outlives a reset, because the network stays the same.
#[derive(Debug)]
pub(crate) struct Transport {
    quorum: Quorum,
    /// Whether probes and pings are sent. Only a test that scripts every datagram turns that off.
    pub(crate) sends_probes: bool,
    /// The configured length of a body.
    body_max: usize,
    /// The bytes that sealing may add to a body, and that a burst of frames leaves free for that.
    pub(crate) trailer: usize,
    paths: [PathMtu; SERVERS_MAX],
    /// The peers that were sent a datagram longer than [`BASE_MTU`] since the last poll.
    sent_large: ServerSet,
    /// Cached from `paths`: the longest body that all of them carry, those with a low MTU, and the earliest timer.
    common_body_max: usize,
    low_mtu: ServerSet,
    due: LocalTime,
    /// The number of bodies fragmented so far, which is also the id of the last.
    fragmented: u64,
    reassembly: Reassembly,
    round_trips: RoundTrips,
    scratch: Box<[u8]>,
}

impl Transport {
    /// Allocates all its memory here.
    pub(crate) fn new(settings: &Settings) -> Self {
        let mut rng = fastrand::Rng::with_seed(!settings.seed);
        let quorum = Quorum::new(settings.me, settings.servers);
        Self {
            quorum,
            sends_probes: true,
            body_max: settings.body_max,
            trailer: 0,
            paths: core::array::from_fn(|_| PathMtu::new(settings.body_max + OVERHEAD, rng.u64(..))),
            sent_large: ServerSet::EMPTY,
            common_body_max: settings.body_max,
            low_mtu: ServerSet::EMPTY,
            due: LocalTime::NEVER,
            fragmented: 0,
            // Another server's datagrams may be longer than this one's.
            reassembly: Reassembly::new(settings.servers, body_max(PAYLOAD_MAX)),
            round_trips: RoundTrips::new(quorum),
            scratch: vec![0; settings.body_max].into_boxed_slice(),
        }
    }

    /// The number of bytes that `new` allocates.
    pub(crate) const fn memory(settings: &Settings) -> usize {
        Reassembly::memory(settings.servers, body_max(PAYLOAD_MAX)) + settings.body_max
    }

    #[inline]
    pub(crate) fn round_trips(&self) -> &RoundTrips {
        &self.round_trips
    }

    /// The largest datagram that the path to a peer carries, as far as is known.
    pub(crate) fn mtu(&self, peer: ServerId) -> usize {
        self.paths.get(peer.index()).map_or(0, PathMtu::carries)
    }

    /// The peers whose paths carry less than the configured size.
    pub(crate) fn low_mtu(&self) -> ServerSet {
        self.low_mtu
    }

    /// The maximum length of a broadcast body. It fits every path whole, unless a path's MTU is too low for a frame.
    #[inline]
    pub(crate) fn broadcast_body_max(&self) -> usize {
        self.common_body_max.max(body_max(PAYLOAD_MIN)).min(self.body_max)
    }

    /// The maximum length of a body for one peer.
    pub(crate) fn body_max_to(&self, peer: ServerId) -> usize {
        body_max(self.mtu(peer)).max(body_max(PAYLOAD_MIN)).min(self.body_max)
    }

    /// Whether every path carries a body of this length whole.
    #[inline]
    pub(crate) fn carries_whole(&self, len: usize) -> bool {
        len <= self.common_body_max
    }

    #[inline]
    pub(crate) fn recipients(&self, to: To) -> ServerSet {
        to.one().map_or(self.quorum.peers(), ServerSet::of)
    }

    /// Records that a body is sent. A large one has its paths probed.
    #[inline]
    pub(crate) fn on_send(&mut self, to: To, len: usize) {
        if len + self.trailer > body_max(BASE_MTU) {
            self.sent_large |= self.recipients(to);
        }
    }

    /// The fragments of a body for a path with this MTU.
    pub(crate) fn fragment<'a>(&mut self, mtu: usize, body: &'a [u8]) -> impl Iterator<Item = Piece<'a>> + use<'a> {
        let path_body_max = body_max(mtu);
        self.fragmented += 1;
        let id = self.fragmented;
        let whole = u16::try_from(body.len()).unwrap_or(u16::MAX);
        let parts = body.len().div_ceil(path_body_max - Piece::BEFORE);
        let byte = |number: usize| u8::try_from(number).unwrap_or(u8::MAX);
        (0..parts).map(move |part| {
            let bytes = body.get(Piece::place(part, parts, body.len())).unwrap_or_default();
            Piece { id, part: byte(part), parts: byte(parts), whole, bytes }
        })
    }

    /// The body of a datagram that holds only this message. It is never fragmented.
    pub(crate) fn encode(&mut self, message: &PathMessage<'_>) -> &[u8] {
        let mut body = BodyWriter::new(&mut self.scratch);
        message.put(&mut body).expect("a probe or fragment must fit a datagram");
        let len = body.len();
        &self.scratch[..len]
    }

    /// Stores a fragment. If that completes a body, returns it; the caller must then [`Self::recycle`] it.
    pub(crate) fn on_fragment(&mut self, from: &Sender, fragment: &Piece<'_>) -> Option<Reassembled> {
        self.reassembly.insert(from.server, from.incarnation, fragment)
    }

    pub(crate) fn recycle(&mut self, body: Reassembled) {
        self.reassembly.recycle(body);
    }

    /// A peer's new incarnation may have another route, so its path is probed.
    #[cold]
    pub(crate) fn on_new_incarnation(&mut self, now: LocalTime, peer: ServerId) {
        if self.sends_probes {
            self.paths[peer.index()].on_new_incarnation(now);
            self.update_cache();
        }
    }

    /// A ping for a peer that was just heard, if one is due.
    #[inline]
    pub(crate) fn poll_ping(&mut self, now: LocalTime, peer: ServerId) -> Option<Probe> {
        let is_due = self.round_trips.is_ping_due(peer, now) && self.sends_probes;
        is_due.then(|| self.round_trips.ping(peer, now))
    }

    /// Handles the reply to a probe or a ping.
    pub(crate) fn on_probed(&mut self, now: LocalTime, from: ServerId, probed: Probed) -> Option<Measured> {
        let bytes = usize::try_from(probed.bytes).unwrap_or(usize::MAX);
        if bytes == PING_LEN {
            return self.round_trips.on_reply(from, now, probed.nonce).map(Measured::RoundTrip);
        }
        let path = self.paths.get_mut(from.index())?;
        let before = path.carries();
        let is_result = path.on_probe_reply(probed.nonce, bytes, now);
        let after = path.carries();
        self.update_cache();
        Some(Measured::Mtu { before, after, is_result })
    }

    /// When the next probe is due.
    #[inline]
    pub(crate) fn due(&self) -> LocalTime {
        self.due
    }

    #[inline]
    pub(crate) fn needs_poll(&self, now: LocalTime) -> bool {
        !self.sent_large.is_empty() || now >= self.due
    }

    /// Runs the timers of one path. Returns the probes to send there. Call it for each server, then [`Self::end_poll`].
    pub(crate) fn poll(&mut self, now: LocalTime, peer: ServerId, last: Announcement) -> Option<Round> {
        if last.is_missing() || !self.sends_probes {
            // No process is known there, but the timer may be left from before a reset.
            // One that stayed due would keep this server from sleeping.
            self.paths[peer.index()].postpone(now);
            return None;
        }
        let path = &mut self.paths[peer.index()];
        if self.sent_large.contains(peer) {
            path.used(now);
        }
        let round = path.round(now)?;
        path.extend_timeout(self.round_trips.max(ServerSet::of(peer), now));
        Some(round)
    }

    pub(crate) fn end_poll(&mut self) {
        self.sent_large = ServerSet::EMPTY;
        self.update_cache();
    }

    fn update_cache(&mut self) {
        self.due = self.paths.iter().map(PathMtu::due).min().unwrap_or(LocalTime::NEVER);
        self.common_body_max = self.paths.iter().map(|path| body_max(path.carries())).min().unwrap_or_default();
        self.low_mtu = self.quorum.all().filter(|peer| self.paths[peer.index()].is_narrow());
    }
}
