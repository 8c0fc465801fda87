//! Sends the datagrams that a turn has queued for peers, or hands them to the thread `egress`.
//!
//! **Invariant**: a broadcast is encrypted once for all peers, and no datagram leaves before that.
use std::net::SocketAddr;

use ordain_engine::backend::{Io, SocketId};
use ordain_os::net::offload::Segments;
use ordain_protocol::replica::To;
use ordain_types::{SERVERS_MAX, ServerId, ServerSet};

use super::peer_resolver::NOWHERE;
use super::{Out, wide};
use crate::time::sealer::finish;

impl Out {
    /// Sends the queued datagrams, each to one peer or to all. Returns their number.
    pub(super) fn send(&mut self, io: &mut dyn Io) -> usize {
        let count = self.waiting.len();
        self.metrics.out_high.raise(wide(count));
        let hands_over = self.egress.as_ref().is_some_and(|egress| egress.takes(count));
        let first = if hands_over { self.hand_over(io) } else { 0 };
        (first..count).for_each(|at| self.send_one(at, io));
        self.waiting.clear();
        self.to_unknown = None;
        self.heard = 0;
        count
    }

    fn recipients(&self, to: To) -> ServerSet {
        to.one().map_or(self.others, ServerSet::of)
    }

    /// Through which socket and to which address a queued datagram goes to a peer.
    #[inline]
    fn route(&self, at: usize, index: usize) -> Option<(SocketId, SocketAddr)> {
        let to_unknown = self.to_unknown.filter(|(which, ..)| *which == at).map(|(_, socket, to)| (socket, to));
        let route = to_unknown.or_else(|| self.peers[index].map(|peer| (self.sources.of(index), peer)));
        route.filter(|(_, address)| *address != NOWHERE)
    }

    #[inline]
    fn send_one(&mut self, at: usize, io: &mut dyn Io) {
        let (to, is_probe, start, end) = self.waiting[at];
        finish(self.sealer.aegis(), &mut self.bytes[start..end]);
        let datagram = &self.bytes[start..end];
        // Rotate the set, so that the peer heard last comes first.
        let mut left = self.recipients(to).bits().rotate_right(self.heard);
        let mut is_queued = false;
        while left != 0 {
            let index = ((left.trailing_zeros() + self.heard) % u8::BITS) as usize;
            left &= left - 1;
            let Some(server) = ServerId::from_index(index) else { continue };
            let Some((socket, address)) = self.route(at, index) else { continue };
            let mut fill = |buffer: &mut [u8]| {
                buffer[..datagram.len()].copy_from_slice(datagram);
                datagram.len()
            };
            let sent = if self.narrow.contains(server) || is_probe {
                io.send_alone(socket, address, &mut fill)
            } else if is_queued {
                io.send_again(socket, address, datagram)
            } else {
                io.send(socket, address, &mut fill)
            };
            is_queued = sent.is_ok();
            if sent.is_err() {
                self.metrics.peer_out_full.add(1);
            }
        }
    }

    /// Hands over datagrams in batches for as long as the ring takes them, and returns their number.
    #[inline(never)]
    fn hand_over(&mut self, io: &mut dyn Io) -> usize {
        let Some(mut egress) = self.egress.take() else { return 0 };
        // What an earlier round of this turn has queued must leave first.
        io.hurry();
        let mut at = 0;
        while let Some(&(to, _, start, end)) = self.waiting.get(at) {
            let may_batch = |at: usize| {
                let (other, is_probe, ..) = self.waiting[at];
                let is_usual = !is_probe && self.to_unknown.is_none_or(|(which, ..)| which != at);
                other == to && is_usual && (self.narrow & self.recipients(to)).is_empty()
            };
            let mut segments = Segments::of(end - start, may_batch(at));
            let mut later = self.waiting.iter().enumerate().skip(at + 1);
            while later.next().is_some_and(|(at, (.., start, end))| may_batch(at) && segments.add(end - start)) {}
            let mut routes = [None; SERVERS_MAX];
            for index in self.recipients(to).into_iter().map(ServerId::index) {
                routes[index] = self.route(at, index).map(|(socket, to)| (socket.index(), io.source(socket), to));
            }
            if !egress.push(routes, self.sealer.aegis().copied(), segments, &self.bytes[start..][..segments.bytes]) {
                break;
            }
            at += usize::from(segments.count);
        }
        self.metrics.peer_out_full.add(egress.flush());
        self.metrics.peer_handed_over.add(wide(at));
        self.egress = Some(egress);
        at
    }
}
