//! What any ordering service with Ordain's promises must do beside moving datagrams, whatever its protocol.
//!
//! It checks and makes a tag for each datagram, numbers each transaction in each server's ledger, sets a timer for a lost
//! frame, and sends heartbeats. The floor does this in its mode *dutiful*, with the product's tag and ledger. It still
//! orders nothing, and its datagrams stay shorter than real ones. So it bounds what a leaner server could gain.

use std::hint::black_box;

use ordain::protocol::ledger::{Entry, Ledger, Limits, Participants};
use ordain::protocol::{LocalTime, Principal, RequestNo, SessionId, Span, Timestamp, TxId};
use ordain::wire::auth::{self, PeerKey, TAG_LEN};

/// The servers' default heartbeat.
const BEAT: Span = Span::millis(10);
/// About when a server on this kind of host sends a frame again.
const RESEND: Span = Span::micros(500);
const SESSIONS: u64 = 12;

/// Does the work of making or checking the tag of a datagram.
pub(super) fn tag(datagram: &[u8]) {
    black_box(auth::tag(&PeerKey::from_bytes([7; 32]), &datagram[..datagram.len().saturating_sub(TAG_LEN)]));
}

/// The state of one node.
pub(super) struct Duties {
    ledger: Ledger,
    /// When it last sent to all peers.
    spoke: LocalTime,
    is_waiting: bool,
}

impl Duties {
    pub(super) fn new() -> Self {
        let ledger = Ledger::new(Limits::laptop());
        let _as_a_server_does = ordain::engine::pages::advise();
        Self { ledger, spoke: LocalTime::default(), is_waiting: false }
    }

    /// Numbers a transaction with two of a thousand participants, and reads their histories if this node `answers` it.
    pub(super) fn number(&mut self, answers: bool) {
        let next = self.ledger.delivered() + 1;
        let ids = [1 + next * 7 % 500, 501 + next * 13 % 500].map(|id| u32::try_from(id).unwrap_or(1).to_le_bytes());
        self.ledger.deliver(&Entry {
            ts: Timestamp::new(next),
            principal: Principal::new(1),
            session: SessionId { created: Timestamp::new(1), nonce: next % SESSIONS },
            request: RequestNo::new(1 + next / SESSIONS),
            tx: TxId::new(u128::from(next).to_be_bytes()),
            participants: Participants::held(&ids),
        });
        assert_eq!(self.ledger.last_order().get(), next, "every transaction is new");
        if let Some(record) = self.ledger.record(self.ledger.last_order()).filter(|_| answers) {
            record.parts().for_each(|part| _ = black_box(self.ledger.history(part, 1).next()));
            self.is_waiting = false;
        }
    }

    /// A frame goes to all peers.
    pub(super) fn note_frame(&mut self, now: LocalTime) {
        (self.spoke, self.is_waiting) = (now, true);
    }

    /// Whether a heartbeat goes to all peers now.
    pub(super) fn beats(&mut self, now: LocalTime) -> bool {
        let is_due = now >= self.spoke.plus(BEAT);
        if is_due {
            (self.spoke, self.is_waiting) = (now, false);
        }
        is_due
    }

    /// When the node wakes at the latest.
    pub(super) fn wake(&self, now: LocalTime) -> LocalTime {
        if self.is_waiting { now.plus(RESEND) } else { self.spoke.plus(BEAT) }
    }
}
