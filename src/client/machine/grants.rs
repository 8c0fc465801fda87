//! How many requests each server takes of this client at a time.
//!
//! A server grants a number with everything it sends ([`Notice`]), and refuses what is beyond it as `overloaded`. A client that
//! keeps to the number learns at once that it must wait, and costs the server nothing.
//!
//! **Light load never waits.** With nothing under way at a server one request may always be sent there, except right after a
//! refusal. A client that comes back when the grant is older than [`FRESH`] may send [`FLOOR`] at least: the server may have
//! recovered long ago. One that waits for answers may not: the server is slow.
//! **After a refusal** the server was asked too much although the client kept to its grant: others of the same principal use
//! the share too. So what the server still has then becomes the client's own limit, which grows by one with every answer. If
//! the server has nothing left, nothing is sent there before the time it advised; nor anywhere, if no server has anything left.
//! **Invariants.** A server that grants nothing, as one of an older build, is limited by nothing here.
//! **Not here**: which server a request goes to (`retries`).

use crate::types::{LocalTime, Span};
use crate::wire::Notice;

/// How long a grant is taken at its word.
pub(super) const FRESH: Span = Span::millis(100);
/// What an older one is worth at least.
const FLOOR: u32 = 64;
const NO_LIMIT: u32 = u32::MAX;

/// What may be under way at one server, and what is.
#[derive(Clone, Copy, Debug)]
pub(super) struct Room {
    under_way: u32,
    /// What the server granted last; `None`: it does not say.
    granted: Option<u32>,
    /// When it did.
    told: LocalTime,
    /// What the latest refusal left of it.
    limit: u32,
    /// The time that the latest refusal advised.
    closed_until: LocalTime,
    /// The server takes END.
    pub(super) ends_sessions: bool,
}

impl Default for Room {
    fn default() -> Self {
        let (told, closed_until) = Default::default();
        Self { under_way: 0, granted: None, told, limit: NO_LIMIT, closed_until, ends_sessions: false }
    }
}

impl Room {
    /// The server sent something, and this with it.
    pub(super) fn hear(&mut self, now: LocalTime, notice: Notice) {
        self.ends_sessions = notice.ends_sessions;
        match notice.grant {
            // Not every datagram brings a grant; a server that sends none for long has none to keep to.
            0 if notice.ends_sessions && now.since(self.told) < FRESH => return,
            0 => self.granted = None,
            Notice::FREELY => self.granted = Some(NO_LIMIT),
            granted => self.granted = Some(u32::from(granted)),
        }
        self.told = now;
    }

    /// One more request is at the server, or on its way there.
    pub(super) const fn enter(&mut self) {
        self.under_way += 1;
    }

    /// One less.
    pub(super) const fn leave(&mut self) {
        self.under_way -= 1;
    }

    /// The server answered a request.
    pub(super) const fn answered(&mut self) {
        self.limit = self.limit.saturating_add(1);
    }

    /// The server refused a request as `overloaded`, which has left already; it is to be asked again at `until`.
    pub(super) fn refused(&mut self, until: LocalTime) {
        self.limit = self.under_way.max(1);
        self.close(until);
    }

    /// Nothing new is sent there before this time, unless something is under way.
    pub(super) fn close(&mut self, until: LocalTime) {
        self.closed_until = self.closed_until.max(until);
    }

    /// Whether nothing is under way there.
    pub(super) const fn is_empty(&self) -> bool {
        self.under_way == 0
    }

    /// Forgets what was said too long ago.
    pub(super) fn refresh(&mut self, now: LocalTime) {
        if self.is_empty() && self.told.plus(FRESH) <= now {
            self.granted = self.granted.map(|granted| granted.max(FLOOR));
            self.limit = NO_LIMIT;
        }
    }

    /// Whether the server tells what it grants.
    pub(super) const fn is_told(&self) -> bool {
        self.granted.is_some()
    }

    /// From when on one more request may be sent if nothing is heard until then; [`LocalTime::NEVER`]: once one is answered.
    pub(super) fn opens_at(&self) -> LocalTime {
        let Some(granted) = self.granted else { return LocalTime::default() };
        match self.under_way {
            0 => self.closed_until,
            some if some < granted.min(self.limit) => LocalTime::default(),
            _ => LocalTime::NEVER,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: LocalTime = LocalTime::new(1_000_000_000);

    fn granted(grant: u16) -> Room {
        let mut room = Room::default();
        room.hear(START, Notice { grant, ..Notice::default() });
        room
    }

    /// Requests that may be sent at `now`, a thousand at most.
    fn fill(room: &mut Room, now: LocalTime) -> usize {
        (0..1_000)
            .take_while(|_| {
                room.opens_at() <= now && {
                    room.enter();
                    true
                }
            })
            .count()
    }

    #[test]
    fn as_many_are_sent_as_granted_and_one_at_least() {
        assert_eq!(
            [0, 1, 7, 300, Notice::FREELY].map(|grant| fill(&mut granted(grant), START)),
            [1_000, 1, 7, 300, 1_000]
        );
    }

    #[test]
    fn datagram_without_a_grant_leaves_the_one_before_for_a_while() {
        let (mut room, silent) = (granted(3), Notice { ends_sessions: true, ..Notice::default() });
        room.hear(START.plus(Span::millis(99)), silent);
        assert_eq!(fill(&mut room, START), 3);
        room.hear(START.plus(FRESH), silent);
        assert_eq!(fill(&mut room, START), 1_000);
    }

    #[test]
    fn old_grant_is_worth_the_floor_to_who_waits_for_nothing() {
        let (mut room, later) = (granted(3), START.plus(FRESH));
        assert_eq!(fill(&mut room, START), 3);
        room.refresh(later);
        assert_eq!((fill(&mut room, later), room.opens_at()), (0, LocalTime::NEVER), "it owes answers");
        (0..3).for_each(|_| room.leave());
        room.refresh(later);
        assert_eq!(fill(&mut room, later), 64);
    }

    #[test]
    fn refusal_leaves_what_is_under_way_and_every_answer_adds_one() {
        let mut room = granted(100);
        assert_eq!(fill(&mut room, START), 100);
        for _ in 0..90 {
            room.leave();
            room.refused(START.plus(Span::millis(5)));
        }
        assert_eq!(fill(&mut room, START), 0, "10 are under way");
        room.leave();
        room.answered();
        assert_eq!(fill(&mut room, START), 2);
        (0..11).for_each(|_| room.leave());
        assert_eq!((fill(&mut room, START), room.opens_at()), (0, START.plus(Span::millis(5))));
        assert_eq!(fill(&mut room, START.plus(Span::millis(5))), 11);
    }
}
