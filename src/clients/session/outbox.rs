//! Packs the RELAY messages for each server into datagrams that every path carries.
//!
//! **Why a repeat ends batching.** Nothing measures these paths. A message that has to be sent again may have been lost
//! with a batch or with a long reply, so for a while all datagrams go one by one and ask for short replies.
//! **Limits**: `QUEUED_MAX` messages wait for one server. More are lost like datagrams, and are repeated.
use std::collections::VecDeque;
use std::ops::Range;

use ordain_types::{LocalTime, SERVERS_MAX, ServerId, Span};
use ordain_wire::bulk::{Extras, pad};
use ordain_wire::data::relay::{Asker, Relay, Subject, Verb};
use ordain_wire::{ClientEnvelope, PAYLOAD_MAX, PAYLOAD_MIN};

use crate::channel::Channel;

/// For how long after a repeat the path is taken to be narrow.
const NARROW_FOR: Span = Span::millis(250);
const QUEUED_MAX: usize = 1 << 17;

/// A queued RELAY.
#[derive(Debug)]
struct Message {
    verb: Verb,
    subject: Subject,
    asker: Asker,
    /// Where its bytes are in [`Outbox::bytes`].
    range: Range<usize>,
}

impl Message {
    fn relay<'a>(&self, bytes: &'a [u8]) -> Relay<'a> {
        Relay { verb: self.verb, subject: self.subject, asker: self.asker, bytes: &bytes[self.range.clone()] }
    }
}

/// The messages that wait for each server.
#[derive(Debug, Default)]
pub struct Outbox {
    messages: [VecDeque<Message>; SERVERS_MAX],
    bytes: Vec<u8>,
    narrow_until: LocalTime,
    /// Whether a message has come since this was last cleared.
    pub has_news: bool,
}

/// Where a datagram goes, and what that server has announced.
pub struct Path {
    /// The server.
    pub server: ServerId,
    /// The extensions that it offers.
    pub offered: Extras,
    /// The envelope of datagrams to it.
    pub envelope: ClientEnvelope,
    /// The largest datagram that its path carries.
    pub payload_max: usize,
}

impl Outbox {
    /// Queues a message, unless too many wait for that server.
    pub fn push(&mut self, to: ServerId, Relay { verb, subject, asker, bytes }: Relay<'_>) {
        self.has_news = true;
        if self.messages[to.index()].len() < QUEUED_MAX {
            let start = self.bytes.len();
            self.bytes.extend_from_slice(bytes);
            self.messages[to.index()].push_back(Message { verb, subject, asker, range: start..self.bytes.len() });
        }
    }

    /// How many bytes the queued messages carry.
    #[must_use]
    pub const fn backlog(&self) -> usize {
        self.bytes.len()
    }

    /// Notes that a message had to be repeated. Datagrams then stay small for a while, in case the path is narrow.
    pub const fn note_repeat(&mut self, now: LocalTime) {
        self.narrow_until = now.plus(NARROW_FOR);
    }

    /// A server for which there is something to send.
    pub fn next_server(&self) -> Option<ServerId> {
        self.messages.iter().position(|messages| !messages.is_empty()).and_then(ServerId::from_index)
    }

    /// Takes all messages without packing them, for tests that pass them on directly.
    pub fn take_all(&mut self, mut each: impl FnMut(Relay<'_>)) {
        for message in self.messages.iter_mut().flat_map(|messages| messages.drain(..)) {
            each(message.relay(&self.bytes));
        }
        self.bytes.clear();
    }

    /// Whether datagrams leave in batches, and ask for long replies.
    #[must_use]
    pub fn is_bulk(&self, now: LocalTime) -> bool {
        now >= self.narrow_until
    }

    /// Moves queued messages for the server of `path` into one datagram, and returns its length.
    pub fn fill(&mut self, now: LocalTime, path: &Path, channel: &mut Channel, datagram: &mut [u8]) -> usize {
        let is_bulk = self.is_bulk(now);
        let reply_max = if is_bulk { path.payload_max.clamp(PAYLOAD_MIN, PAYLOAD_MAX) } else { PAYLOAD_MIN };
        let reply_max = u16::try_from(reply_max).unwrap_or(0);
        let queue = &mut self.messages[path.server.index()];
        let len = channel.seal_short(datagram, path.offered, &path.envelope, reply_max, |body, full| {
            while let Some(message) = queue.front() {
                let written = message.relay(&self.bytes).put(body);
                if written.is_err() {
                    break;
                }
                queue.pop_front();
            }
            // All datagrams of a batch but the last must have the same length.
            if !queue.is_empty() && is_bulk {
                pad(body, full);
            }
        });
        if self.next_server().is_none() {
            // The queues of all servers share these bytes, so they are freed only when all are empty.
            self.bytes.clear();
        }
        len
    }
}
