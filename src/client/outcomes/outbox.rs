//! Packs the messages for each server into datagrams that every path carries.
use ordain_types::{Instance, SERVERS_MAX, ServerId};
use ordain_wire::PAYLOAD_MIN;
use ordain_wire::data::relay::{Asker, Relay, Subject, Verb};

use crate::query::link::Link;

type Message = (Verb, Subject, Asker, Vec<u8>);

#[derive(Debug, Default)]
pub(super) struct Outbox([Vec<Message>; SERVERS_MAX]);

impl Outbox {
    pub(super) fn push(&mut self, to: ServerId, Relay { verb, subject, asker, bytes }: Relay<'_>) {
        self.0[to.index()].push((verb, subject, asker, bytes.to_vec()));
    }

    pub(super) fn send(&mut self, link: &mut Link) {
        for (server, messages) in (0..).map_while(ServerId::from_index).zip(&mut self.0) {
            let mut left = messages.drain(..).peekable();
            while left.peek().is_some() {
                // A route that is down or a firewall's veto is a loss like any other.
                drop(link.send(server, Instance::NONE, u16::try_from(PAYLOAD_MIN).unwrap_or(0), |body| {
                    let mut put = |&(verb, subject, asker, ref bytes): &Message| {
                        Relay { verb, subject, asker, bytes }.put(body).is_ok()
                    };
                    while left.next_if(&mut put).is_some() {}
                    Ok(())
                }));
            }
        }
    }
}
