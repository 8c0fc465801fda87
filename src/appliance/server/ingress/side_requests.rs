//! Takes the messages with which a sender asks for something other than a new place: RELAY, FIND and ECHO.
use ordain_types::{Refusal, RequestNo};
use ordain_wire::bytes::HEAD_LEN;
use ordain_wire::data::echo::Echo;
use ordain_wire::data::find::Find;
use ordain_wire::data::relay::Relay;
use ordain_wire::{BodyWriter, body_max};

use super::{Ingress, RESERVE_ONE_IN, Source};
use crate::messages::{Reply, Want};

impl Ingress {
    /// RELAY shares the ring with requests, under the same limits.
    #[cold]
    #[inline(never)]
    pub(super) fn on_relay(&mut self, reply: Reply, relay: Relay<'_>, source: Source) {
        let mut bytes = [0; HEAD_LEN + Relay::LEN_MAX];
        let mut body = BodyWriter::new(&mut bytes);
        // A heavy sender must leave the ring's reserve to the others, who need only one free slot.
        let reserved = if source.is_heavy { self.requests.ring().capacity() / RESERVE_ONE_IN } else { 1 };
        let encoded = relay.put(&mut body);
        if encoded.is_err() || !self.requests.has_room(reserved) {
            self.refuse(reply, RequestNo::default(), Refusal::Overloaded, 0);
            return;
        }
        let pushed = self.requests.push_with(|slot| {
            slot.reply = reply;
            slot.want = Want::Relay;
            slot.at = source.received_at;
            slot.set_payload(&body.bytes()[HEAD_LEN..]);
        });
        if pushed.is_err() {
            self.refuse(reply, RequestNo::default(), Refusal::Overloaded, 0);
        }
    }

    /// FIND shares the ring with requests, under the same limits.
    #[cold]
    #[inline(never)]
    pub(super) fn on_find(&mut self, reply: Reply, find: &Find, source: Source) {
        if self.room_for_tail(source.is_heavy).is_none() {
            return self.refuse(reply, find.request, Refusal::Overloaded, 0);
        }
        let pushed = self.requests.push_with(|slot| {
            slot.reply = reply;
            slot.instance = source.instance;
            slot.at = source.received_at;
            slot.is_retry = false;
            slot.set_find(find);
        });
        debug_assert!(pushed.is_ok(), "the ring has room");
    }

    /// ECHO is sent back if that fits this server's datagrams, and the path as far as the kernel knows it.
    #[cold]
    pub(super) fn on_echo(&mut self, reply: Reply, echo: Echo) {
        let on_path = if reply.room == 0 { usize::MAX } else { body_max(reply.room.into()) };
        let fits = Echo::BODY_MIN + echo.padding + reply.extras.nonce_len() <= self.packets.body_max.min(on_path);
        if fits && self.echoes.len() < self.echoes.capacity() {
            self.echoes.push((reply, echo));
        }
    }
}
