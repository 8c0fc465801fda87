//! Packs the messages for each server into datagrams that every path carries.
//!
//! **Why a repeat ends batching.** Nothing measures these paths. A message that has to be sent again may have been lost
//! with a batch or with a long reply, so for a while all datagrams go one by one and ask for short replies.
use std::ops::Range;

use ordain_os::net::gather::Gather;
use ordain_types::{LocalTime, SERVERS_MAX, ServerId, Span};
use ordain_wire::data::relay::{Asker, Relay, Subject, Verb};

use crate::query::link::Link;

/// For how long after a repeat the path is taken to be narrow.
const NARROW_FOR: Span = Span::millis(250);

/// The range is in [`Outbox::bytes`].
type Message = (Verb, Subject, Asker, Range<usize>);

#[derive(Debug, Default)]
pub(super) struct Outbox {
    messages: [Vec<Message>; SERVERS_MAX],
    bytes: Vec<u8>,
    narrow_until: LocalTime,
}

impl Outbox {
    pub(super) fn push(&mut self, to: ServerId, Relay { verb, subject, asker, bytes }: Relay<'_>) {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(bytes);
        self.messages[to.index()].push((verb, subject, asker, start..self.bytes.len()));
    }

    pub(super) const fn note_repeat(&mut self, now: LocalTime) {
        self.narrow_until = now.plus(NARROW_FOR);
    }

    pub(super) fn send(&mut self, now: LocalTime, link: &mut Link, out: &mut Gather) {
        let queues = (0..).map_while(ServerId::from_index).zip(&mut self.messages);
        for (server, messages) in queues.filter(|(_, messages)| !messages.is_empty()) {
            let mut left = messages.drain(..).peekable();
            link.send_all(out, server, now < self.narrow_until, |body| {
                let mut put = |&(verb, subject, asker, ref range): &Message| {
                    Relay { verb, subject, asker, bytes: &self.bytes[range.clone()] }.put(body).is_ok()
                };
                while left.next_if(&mut put).is_some() {}
                left.peek().is_some()
            });
        }
        self.bytes.clear();
    }
}
