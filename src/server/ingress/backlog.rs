//! Authenticated datagrams that wait for space in the ring to `order`.
//!
//! **Why.** A client may send its whole credit at once, and that can be more than the ring holds. A request takes a
//! tenth of the memory in its datagram that it takes in a slot. The wait counts towards the lag that flow control
//! measures.
//! **Limits**: [`Backlog::BYTES`]. Requests beyond that are refused as `overloaded`.
use std::collections::VecDeque;

use ordain_types::LocalTime;
use ordain_wire::ClientEnvelope;

use super::heavy_hitters::LEFT;
use super::{Ingress, requests_max};
use crate::messages::Reply;

/// A datagram without its body.
#[derive(Clone, Copy)]
struct Waiting {
    envelope: ClientEnvelope,
    reply: Reply,
    came: LocalTime,
    start: usize,
    len: usize,
}

/// A queue of datagrams. Each body has a slot of `stride` bytes.
#[derive(Default)]
pub(super) struct Backlog {
    waiting: VecDeque<Waiting>,
    bodies: Box<[u8]>,
    stride: usize,
}

impl Backlog {
    pub(super) const BYTES: usize = 448 << 10;

    pub(super) fn new(body_max: usize) -> Self {
        let slots = Self::BYTES / (body_max + size_of::<Waiting>());
        Self { waiting: VecDeque::with_capacity(slots), bodies: vec![0; slots * body_max].into(), stride: body_max }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Returns false if the queue is full.
    fn push(&mut self, envelope: ClientEnvelope, body: &[u8], reply: Reply, came: LocalTime) -> bool {
        if self.waiting.len() * self.stride == self.bodies.len() || body.len() > self.stride {
            return false;
        }
        let start = self.waiting.back().map_or(0, |last| (last.start + self.stride) % self.bodies.len());
        self.bodies[start..][..body.len()].copy_from_slice(body);
        self.waiting.push_back(Waiting { envelope, reply, came, start, len: body.len() });
        true
    }
}

impl Ingress {
    /// Reads a body from a validated address, now or when the ring has space. A light sender does not wait behind the
    /// others.
    pub(super) fn body_in_turn(&mut self, envelope: &ClientEnvelope, body: &[u8], reply: Reply) {
        let waits = !(self.backlog.is_empty() && self.has_space_for(body.len()))
            && self.heavy_hitters.is_heavy(reply.principal);
        if !(waits && self.backlog.push(*envelope, body, reply, self.now)) {
            self.body(envelope, body, reply, self.now);
        }
    }

    /// Reads the waiting datagrams for which the ring has space, and returns their number.
    pub(super) fn read_backlog(&mut self) -> usize {
        if self.backlog.is_empty() {
            return 0;
        }
        let (mut backlog, mut count) = (std::mem::take(&mut self.backlog), 0);
        while let Some(first) = backlog.waiting.pop_front_if(|first| self.has_space_for(first.len)) {
            self.body(&first.envelope, &backlog.bodies[first.start..][..first.len], first.reply, first.came);
            count += 1;
        }
        self.backlog = backlog;
        count
    }

    /// Whether the ring takes all requests that a body of this length can hold, or is empty.
    fn has_space_for(&mut self, body_len: usize) -> bool {
        let (capacity, requests) = (self.requests.ring().capacity(), requests_max(body_len));
        self.requests.has_room((capacity / LEFT + requests).min(capacity))
    }
}
