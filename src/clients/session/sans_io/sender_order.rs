//! The state of a sender that keeps its order. `machine::in_order` drives it.

use ordain_types::{LocalTime, Refusal, ServerId};
use ordain_wire::client::Refused;

/// What an answer adds to the window. This bounds the retransmissions for each answer, however much is lost.
const GROWTH: u64 = 3;

#[derive(Debug, Default)]
pub(super) struct SenderOrder {
    pub(super) is_on: bool,
    /// A request has failed, and the program has not resumed.
    pub(super) is_stopped: bool,
    /// A request has failed, and no new chain has begun.
    pub(super) is_broken: bool,
    /// The server that answered last.
    pub(super) server: Option<ServerId>,
    /// How many requests may be sent, counted from the head.
    pub(super) window: u64,
    pub(super) first_held: Option<u32>,
    /// When a server has credit for that one.
    pub(super) due: Option<LocalTime>,
}

impl SenderOrder {
    #[inline(always)]
    pub(super) const fn on_answers(&mut self, server: ServerId, count: u32) {
        if self.is_on {
            self.server = Some(server);
            self.window = self.window.saturating_add(GROWTH * count as u64);
        }
    }

    /// The refusal as this client treats it.
    pub(super) fn understand(&self, refused: Refused) -> Refused {
        if self.is_on && refused.reason == Refusal::SessionUnknown && !refused.is_final {
            // The session is yet to become valid. `Overloaded` makes the client back off and retry in this session. If
            // it moved to another, attempts from this session could still be ordered behind later requests.
            return Refused { reason: Refusal::Overloaded, detail: 0, ..refused };
        }
        refused
    }
}
