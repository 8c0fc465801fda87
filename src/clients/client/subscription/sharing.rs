//! Notices another subscriber that acknowledges on the same cursor (R-SOLE).
//!
//! Two such subscribers either apply each transaction twice, or let the servers delete what the slower one still needs.
//! There are two signs:
//! - The cursor moves past all that this subscription has acknowledged. That shows a rival which has come and gone.
//! - A server says again and again that somebody else has renewed a *claim* on the cursor since this subscription did.
//!   That shows   a rival which keeps in step. Claims go to every server, because the two may read from different ones.

use ordain_types::{LocalTime, ParticipantSeq, SERVERS_MAX, ServerId, ServerSet, Span};

const CLAIM_EVERY: Span = Span::millis(500);
/// So many claims in a row must be contested, since a predecessor's last ones may arrive late.
const CONTESTED_MIN: u8 = 3;

#[derive(Debug)]
pub(super) struct Sharing {
    servers: ServerSet,
    /// The servers that are still to get this round's claim, and those that have not answered theirs.
    unsent: ServerSet,
    unanswered: ServerSet,
    round: u16,
    next_round: LocalTime,
    /// For each server, how many of the latest claims were contested.
    contested: [u8; SERVERS_MAX],
    /// The furthest position that the cursor was seen at.
    furthest: Option<ParticipantSeq>,
    is_shared: bool,
}

impl Sharing {
    pub(super) fn new(servers: ServerSet) -> Self {
        Self {
            servers,
            unsent: ServerSet::EMPTY,
            unanswered: ServerSet::EMPTY,
            round: 0,
            next_round: LocalTime::default(),
            contested: [0; SERVERS_MAX],
            furthest: None,
            is_shared: false,
        }
    }

    pub(super) const fn is_shared(&self) -> bool {
        self.is_shared
    }

    /// Forgets the evidence once the caller is told, so that only new evidence is reported again.
    pub(super) const fn note_reported(&mut self) {
        self.is_shared = false;
        self.contested = [0; SERVERS_MAX];
    }

    /// When the next claim is due.
    pub(super) const fn due(&self) -> LocalTime {
        if self.unsent.is_empty() { self.next_round } else { LocalTime::new(0) }
    }

    /// The server to send a claim to now, if any, and the claim's number.
    pub(super) fn poll(&mut self, now: LocalTime) -> Option<(ServerId, u16)> {
        if now >= self.next_round {
            self.round = self.round.wrapping_add(1);
            self.next_round = now.plus(CLAIM_EVERY);
            self.unsent = self.servers;
            self.unanswered = self.servers;
        }
        let server = self.unsent.into_iter().next()?;
        self.unsent.remove(server);
        Some((server, self.round))
    }

    pub(super) fn on_claim_reply(&mut self, server: ServerId, number: u16, is_contested: bool) {
        // The network may delay or duplicate a reply.
        if number != self.round || !self.unanswered.contains(server) {
            return;
        }
        self.unanswered.remove(server);
        let count = &mut self.contested[server.index()];
        *count = if is_contested { count.saturating_add(1) } else { 0 };
        self.is_shared |= *count >= CONTESTED_MIN;
    }

    /// Notes where a server shows the cursor, or that it has none. `own` is the furthest position that this
    /// subscription has acknowledged or was opened at.
    pub(super) fn on_position(&mut self, shown: Option<ParticipantSeq>, own: ParticipantSeq) {
        let Some(shown) = shown else {
            // The cursor may be added again anywhere.
            self.furthest = None;
            return;
        };
        // The first position proves nothing, because a subscriber may begin before its cursor on purpose.
        self.is_shared |= self.furthest.is_some_and(|furthest| shown > furthest.max(own));
        self.furthest = self.furthest.max(Some(shown));
    }
}
