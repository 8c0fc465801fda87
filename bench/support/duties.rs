//! What any ordering service with Ordain's promises must do beside moving datagrams, whatever its protocol.
//!
//! | duty | because of |
//! |---|---|
//! | datagrams have their real lengths and a MAC; those between servers have a header | wire version 1 |
//! | each server's ledger numbers each transaction | the answer |
//! | a timer for a lost frame, heartbeats | crashes |
//! | the delay of each datagram is sampled, and sketches are exchanged | D |
//! | the datagrams of the clock exchange, without their arithmetic | eps |
//!
//! The floor does this in its mode *dutiful*, with the product's code. It still orders nothing, checks for no replay,
//! controls no flow and keeps no metrics. So it bounds what a leaner server could gain with these parts.

use std::hint::black_box;

use ordain::types::{LocalTime, Principal, RequestNo, ServerId, SessionId, Span, Timestamp, TxId};
use ordain::wire::auth::{self, PeerKey, TAG_LEN};
use ordain::wire::header::Header;
use ordain::wire::peer::messages;
use ordain::wire::{BodyWriter, ENVELOPE_LEN, Few};
use ordain_protocol::failure_detector::timeout::{self, Bound, Hops, PUBLISH_EVERY};
use ordain_protocol::ledger::{Entry, Ledger, Limits, Participants};

/// The servers' default heartbeat.
const HEARTBEAT: Span = Span::millis(10);
/// About when a server on this kind of host sends a frame again.
const RESEND: Span = Span::micros(500);
const SESSIONS: u64 = 12;

/// Does the work of making or checking the MAC of a datagram.
pub(super) fn mac(datagram: &[u8]) {
    black_box(auth::tag(&PeerKey::from_bytes([7; 32]), &datagram[..datagram.len().saturating_sub(TAG_LEN)]));
}

/// Writes a header of three servers into a datagram.
pub(super) fn put_header(datagram: &mut [u8]) {
    let acks = Few::from_slice(&[Default::default(); 3]);
    let echo = Few::from_slice(&[Timestamp::default(); 3]);
    let header =
        black_box(Header { acks: acks.unwrap_or_default(), echo: echo.unwrap_or_default(), ..Header::default() });
    assert!(header.put(&mut BodyWriter::new(&mut datagram[ENVELOPE_LEN..])).is_ok(), "the datagram has room for it");
}

/// What goes to all peers at intervals.
#[derive(Clone, Copy)]
pub(super) enum Periodic {
    Beat,
    Sketches,
    Clock,
}

/// The state of one node.
pub(super) struct Duties {
    ledger: Ledger,
    bound: Bound,
    /// When it last sent a header.
    spoke: LocalTime,
    clock_at: LocalTime,
    is_waiting: bool,
}

impl Duties {
    pub(super) fn new() -> Self {
        let ledger = Ledger::new(Limits::laptop());
        // A server asks for huge pages too, and goes on without them.
        let _ = ordain_engine::huge_pages::advise();
        let bound = Bound::new(ServerId::default(), 3, timeout::Limits::DEFAULT, Hops::Independent);
        let clock_at = ordain_engine::clock::monotonic().plus(Span::new(ordain::client::seed() % PUBLISH_EVERY.get()));
        Self { ledger, bound, clock_at, spoke: LocalTime::default(), is_waiting: false }
    }

    /// Numbers a transaction with two of a thousand participants, and reads their histories if this node `answers` it.
    pub(super) fn number(&mut self, answers: bool) {
        let next = self.ledger.delivered() + 1;
        let ids = [1 + next * 7 % 500, 501 + next * 13 % 500].map(|id| u32::try_from(id).unwrap_or(1).to_le_bytes());
        self.ledger.deliver_entry(&Entry {
            ts: Timestamp::new(next),
            principal: Principal::new(1),
            session: SessionId { created: Timestamp::new(1), nonce: next % SESSIONS },
            request: RequestNo::new(1 + next / SESSIONS),
            tx: TxId::new(u128::from(next).to_be_bytes()),
            participants: Participants::held(&ids),
        });
        assert_eq!(self.ledger.last_order().get(), next, "every transaction is new");
        if let Some(record) = self.ledger.record(self.ledger.last_order()).filter(|_| answers) {
            for part in record.parts() {
                black_box(self.ledger.history(part, 1).next());
            }
            self.is_waiting = false;
        }
    }

    /// A frame goes to all peers.
    pub(super) fn note_frame(&mut self, now: LocalTime) {
        self.spoke = now;
        self.is_waiting = true;
    }

    /// Reads the header of the peer with this index, and samples the datagram's delay.
    pub(super) fn hear(&mut self, now: LocalTime, peer: usize, datagram: &[u8], delay: Span) {
        assert!(black_box(messages(&datagram[ENVELOPE_LEN..]).next()).is_some_and(|header| header.is_ok()));
        self.bound.sample(ServerId::from_index(peer + 1).unwrap_or_default(), delay, None, now);
    }

    /// An acknowledgement serves as a heartbeat.
    pub(super) fn note_acknowledged(&mut self, now: LocalTime) {
        self.spoke = now;
    }

    /// What goes to all peers now.
    pub(super) fn due(&mut self, now: LocalTime) -> Option<Periodic> {
        if now >= self.clock_at {
            // The default `clock.interval` is the same.
            self.clock_at = now.plus(PUBLISH_EVERY);
            Some(Periodic::Clock)
        } else if now >= self.bound.due() {
            self.bound.refresh(now);
            self.spoke = now;
            Some(Periodic::Sketches)
        } else if now >= self.spoke.plus(HEARTBEAT) {
            self.spoke = now;
            self.is_waiting = false;
            Some(Periodic::Beat)
        } else {
            None
        }
    }

    /// When the node wakes at the latest.
    pub(super) fn wake(&self, now: LocalTime) -> LocalTime {
        let timer = if self.is_waiting { now.plus(RESEND) } else { self.spoke.plus(HEARTBEAT) };
        timer.min(self.clock_at).min(self.bound.due())
    }
}
