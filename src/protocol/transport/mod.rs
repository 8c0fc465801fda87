//! The paths to all peers: sends and answers probes, and splits datagrams that are too large.
//!
//! **Why here.** Every message to a peer goes through [`Replica::send`], so no other code needs to know about sizes. A
//! datagram that is too large for a path (an existing frame, a snapshot, a report) is sent in pieces. New frames are
//! built and packed so that they fit every path whole.
//! **Why smaller frames are not enough.** A frame has the same bytes for all servers, and a server that lacks one
//! cannot continue.
//! **Versions.** A peer that does not support [`Features::PATHS`] is sent no probes and no pieces.
//! **Limits**: those of `path` and `pieces`. **Not here**: how a size is found (`path`).

pub mod anti_replay;
pub mod path_mtu;
pub mod peer_addresses;
pub(crate) mod reassembly;
pub(crate) mod round_trip;
use self::path_mtu::{LEAST, Path, Round};
use self::reassembly::Pieces;
use self::round_trip::PING_LEN;
use super::replica::Replica;
use super::replica::events::Event;
use super::replica::io::{Now, Outbox, Sender, To};
use crate::types::{LocalTime, SERVERS_MAX, ServerId};
use crate::wire::bytes::HEAD_LEN;
use crate::wire::header::HEADER_LEN_MAX;
use crate::wire::path::{PARTS_MAX, PathMessage, Piece, Probe, Probed};
use crate::wire::{BodyWriter, Features, OVERHEAD, PAYLOAD_MAX, PAYLOAD_MIN, body_max};
use alloc::boxed::Box;
use alloc::vec;

/// The longest body needs no more than the maximum number of pieces.
const _: () = assert!(body_max(PAYLOAD_MAX).div_ceil(body_max(LEAST) - Piece::BEFORE) <= PARTS_MAX);

/// All paths of a server.
#[derive(Debug)]
pub(super) struct Transport {
    of: [Path; SERVERS_MAX],
    /// Bit k: a datagram longer than [`LEAST`] went to place k since the last check.
    used: u8,
    /// The longest body that every peer can be sent whole.
    whole: usize,
    /// Bit k: the path to place k carries less than is configured.
    narrow: u8,
    /// When a probe is due.
    due: LocalTime,
    /// The number of datagrams split so far.
    cut: u64,
    pub(crate) pieces: Pieces,
    scratch: Box<[u8]>,
}

impl Transport {
    /// Allocates all its memory here.
    pub(super) fn new(servers: usize, longest: usize, rng: &mut fastrand::Rng) -> Self {
        let full = longest + OVERHEAD;
        Self {
            of: core::array::from_fn(|_| Path::new(full, rng.u64(..))),
            used: 0,
            whole: longest,
            narrow: 0,
            due: LocalTime::NEVER,
            cut: 0,
            // Another server's datagrams may be longer than this one's.
            pieces: Pieces::new(servers, body_max(PAYLOAD_MAX)),
            scratch: vec![0; longest].into_boxed_slice(),
        }
    }

    /// The number of bytes that `new` allocates.
    pub(super) const fn memory(servers: usize, longest: usize) -> usize {
        Pieces::memory(servers, body_max(PAYLOAD_MAX)) + longest
    }

    fn look_again(&mut self) {
        self.due = self.of.iter().map(Path::due).min().unwrap_or(LocalTime::NEVER);
        self.whole = self.of.iter().map(|path| body_max(path.carries())).min().unwrap_or_default();
        let narrow = self.of.iter().enumerate().filter(|(_, path)| path.is_narrow());
        self.narrow = narrow.fold(0, |bits, (place, _)| bits | (1 << place));
    }
}

/// The destinations of a datagram, as a bit mask of places.
fn bits(to: To, everybody_else: u8) -> u8 {
    match to {
        To::Others => everybody_else,
        To::One(server) => 1 << server.index(),
    }
}

impl<W: Copy> Replica<W> {
    /// The largest datagram that the path to a peer carries, as far as is known.
    #[must_use]
    pub fn carried_to(&self, server: ServerId) -> usize {
        self.transport.of.get(server.index()).map_or(0, Path::carries)
    }

    /// The peers whose paths carry less than the configured size, as a bit mask of places.
    #[must_use]
    pub fn narrow_paths(&self) -> u8 {
        self.transport.narrow
    }

    /// The maximum length of a broadcast body. It fits every path whole, unless a path is too narrow for a frame.
    pub(super) fn broadcast_body_max(&self) -> usize {
        self.transport.whole.max(body_max(PAYLOAD_MIN)).min(self.settings.body_max)
    }

    /// The maximum length of a body for one peer.
    pub(super) fn body_max_to(&self, server: ServerId) -> usize {
        body_max(self.carried_to(server)).max(body_max(PAYLOAD_MIN)).min(self.settings.body_max)
    }

    /// The largest frame that fits such a body beside a header.
    pub(super) fn frame_room(body: usize) -> usize {
        body.saturating_sub(HEADER_LEN_MAX + 2 * HEAD_LEN)
    }

    fn speaks_of_paths(&self, server: ServerId) -> bool {
        let peer = self.state.peers.get(server.index()).is_some_and(|peer| peer.speaks.1.has(Features::PATHS));
        peer && self.settings.speaks.has(Features::PATHS)
    }

    /// Sends a body: whole where its path carries it, else in pieces.
    pub(super) fn send_body(&mut self, to: To, body: &[u8], out: &mut impl Outbox<W>) {
        if body.len() > body_max(LEAST) {
            self.transport.used |= bits(to, self.everybody_else());
        }
        if body.len() <= self.transport.whole {
            return out.datagram(to, self.sender(), body);
        }
        let places = bits(to, self.everybody_else());
        for server in (0..self.settings.servers).filter_map(ServerId::from_index) {
            if places & (1 << server.index()) == 0 {
                continue;
            }
            let carried = body_max(self.carried_to(server));
            if body.len() <= carried || !self.speaks_of_paths(server) {
                out.datagram(To::One(server), self.sender(), body);
            } else {
                self.post_pieces(server, body, carried, out);
            }
        }
    }

    fn post_pieces(&mut self, to: ServerId, body: &[u8], carried: usize, out: &mut impl Outbox<W>) {
        let parts = body.len().div_ceil(carried - Piece::BEFORE);
        let narrow = |number: usize| u8::try_from(number).unwrap_or(u8::MAX);
        self.transport.cut += 1;
        self.counters.datagrams_cut += 1;
        let (id, whole) = (self.transport.cut, u16::try_from(body.len()).unwrap_or(u16::MAX));
        for part in 0..parts {
            let bytes = body.get(Piece::place(part, parts, body.len())).unwrap_or_default();
            let piece = Piece { id, part: narrow(part), parts: narrow(parts), whole, bytes };
            self.say(to, &PathMessage::Piece(piece), out);
        }
    }

    /// Sends a path message without splitting it.
    pub(super) fn say(&mut self, to: ServerId, message: &PathMessage<'_>, out: &mut impl Outbox<W>) {
        let mut scratch = core::mem::take(&mut self.transport.scratch);
        let mut body = BodyWriter::new(&mut scratch);
        let fits = message.put(&mut body);
        assert!(fits.is_ok(), "a path's messages are no longer than datagrams may be");
        out.datagram(To::One(to), self.sender(), body.bytes());
        self.transport.scratch = scratch;
    }

    /// Schedules a probe if the sender is a new incarnation that supports probes.
    pub(super) fn meet(&mut self, now: Now, from: &Sender) {
        let known = self.state.peers.get(from.server.index()).is_some_and(|peer| peer.speaks.0 == from.incarnation);
        if !known && self.settings.speaks.and(from.speaks).has(Features::PATHS) {
            if let Some(path) = self.transport.of.get_mut(from.server.index()) {
                path.met(now.local);
            }
            self.transport.look_again();
        }
    }

    /// Sends the probes that are due. Returns when to look again.
    pub(super) fn poll_transport(&mut self, now: Now, out: &mut impl Outbox<W>) -> LocalTime {
        let used = core::mem::take(&mut self.transport.used);
        if used == 0 && now.local < self.transport.due {
            return self.transport.due;
        }
        for server in (0..self.settings.servers).filter_map(ServerId::from_index) {
            let place = server.index();
            if !self.speaks_of_paths(server) {
                continue;
            }
            if used & (1 << place) != 0 {
                self.transport.of[place].used(now.local);
            }
            let Some(Round { first, sizes }) = self.transport.of[place].round(now.local) else { continue };
            let trip = self.farthest(1 << place, now.local);
            self.transport.of[place].allow_for(trip);
            for (at, size) in (0..).zip(sizes.as_slice()) {
                let padding = body_max(usize::from(*size)).saturating_sub(Probe::BODY_MIN);
                self.counters.probes_sent += 1;
                self.say(server, &PathMessage::Probe(Probe { nonce: first.wrapping_add(at), padding }), out);
            }
        }
        self.transport.look_again();
        self.transport.due
    }

    pub(crate) fn on_probed(&mut self, now: Now, from: ServerId, probed: Probed, out: &mut impl Outbox<W>) {
        let bytes = usize::try_from(probed.bytes).unwrap_or(usize::MAX);
        if bytes == PING_LEN {
            return self.pinged(now, from, probed.nonce);
        }
        let Some(path) = self.transport.of.get_mut(from.index()) else { return };
        let before = path.carries();
        let is_news = path.came(probed.nonce, bytes, now.local);
        let carries = path.carries();
        self.transport.look_again();
        if carries != before {
            self.streams.limit_frames(Self::frame_room(self.broadcast_body_max()));
        }
        if carries < before {
            // The large datagrams were lost. Resend their frames, now in pieces.
            self.state.retransmit.anew(self.settings.me, from);
        }
        if is_news {
            let configured = self.settings.body_max + OVERHEAD;
            out.event(Event::PathCarries { server: from, bytes: carries, configured });
        }
    }
}
