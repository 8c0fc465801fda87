//! How many requests each server accepts from this client at a time.
//!
//! A server sends a grant along with its datagrams ([`Notice`]), and refuses requests beyond it as `overloaded`. A
//! client that keeps to its grant learns at once that it must wait, at no cost to the server.
//!
//! **Light load never waits.** With nothing in flight at a server, the client may always send one request there, except
//! right after a refusal. An idle client whose grant is older than [`FRESH`] may send at least [`FLOOR`] requests,
//! because the server may have recovered long ago. A client that still waits for answers may not, because the server is
//! slow.
//! **A refusal** means that the server got too many requests although the client kept to its grant: other clients of
//! the same principal use the same share. The client then limits itself to the number of its requests still at that
//! server, and raises the limit by one with every answer. If none are left there, it sends nothing to that server
//! before the advised time. If none are left at any server, it sends nothing at all before then.
//! **Large answers** would overflow this client's socket long before a server is full. The kernel would drop them, and a
//! retry may find the record expired. So each server has a share of the socket's buffer, and gets no request while the
//! large answers that it owes fill that share.
//! **Invariants.** No other limit applies to a server that sends no grants, such as one of an older build.
//! **Not here**: which server a request goes to (`retries`).

use super::bandwidth_delay::Pipe;
use crate::types::{LocalTime, Span};
use crate::wire::Notice;
use crate::wire::answer::{ANSWER_HEAD_LEN, part_len};

/// How long a grant stays valid.
pub(super) const FRESH: Span = Span::millis(100);
/// An expired grant is raised to at least this.
const FLOOR: u32 = 64;
const NO_LIMIT: u32 = u32::MAX;
/// An answer up to this length takes no room from others: the number of requests in flight limits such answers well enough.
const SMALL: usize = 256;

/// The room in the socket's buffer that the answer to a request takes, in bytes.
#[inline]
pub(super) fn answer_room(participants: usize, depth: u8) -> u16 {
    let len = ANSWER_HEAD_LEN + participants * part_len(usize::from(depth));
    if len <= SMALL { 0 } else { u16::try_from(len).unwrap_or(u16::MAX) }
}

/// How many requests are in flight at one server, and how many may be.
#[derive(Clone, Copy, Debug)]
pub(super) struct ServerGrant {
    under_way: u32,
    /// The room that their answers take, and the room that there is.
    answers: usize,
    answers_max: usize,
    /// The server's latest grant, plus what the pipe holds; `None` if it sends no grants.
    granted: Option<u32>,
    /// When that grant arrived.
    told: LocalTime,
    /// The client's own limit, set by the latest refusal.
    limit: u32,
    /// The time that the latest refusal advised.
    closed_until: LocalTime,
    pub(super) pipe: Pipe,
    /// The server supports END.
    pub(super) ends_sessions: bool,
}

impl Default for ServerGrant {
    fn default() -> Self {
        let (told, closed_until) = Default::default();
        Self {
            under_way: 0,
            answers: 0,
            answers_max: usize::MAX,
            granted: None,
            told,
            limit: NO_LIMIT,
            closed_until,
            pipe: Pipe::default(),
            ends_sessions: false,
        }
    }
}

impl ServerGrant {
    /// For a server whose large answers may take this many bytes of the socket's buffer.
    pub(super) fn with_room(answers_max: usize) -> Self {
        // There is always room for one answer.
        Self { answers_max: answers_max.max(1), ..Self::default() }
    }

    /// Records the notice that came with a datagram of the server.
    pub(super) fn hear(&mut self, now: LocalTime, notice: Notice) {
        self.ends_sessions = notice.ends_sessions;
        match notice.grant {
            // Not every datagram carries a grant. Lift the limit only when none has come for a long time.
            0 if notice.ends_sessions && now.since(self.told) < FRESH => return,
            0 => self.granted = None,
            Notice::FREELY => self.granted = Some(NO_LIMIT),
            granted => self.granted = Some(u32::from(granted).saturating_add(self.pipe.holds())),
        }
        self.told = now;
    }

    /// One more request is at the server, or on its way there.
    pub(super) const fn enter(&mut self, answer_room: u16) {
        self.under_way += 1;
        self.answers += answer_room as usize;
    }

    /// One request has left the server's count.
    pub(super) const fn leave(&mut self, answer_room: u16) {
        self.under_way -= 1;
        self.answers -= answer_room as usize;
    }

    /// The server answered a request.
    pub(super) const fn answered(&mut self) {
        self.limit = self.limit.saturating_add(1);
        self.pipe.answered();
    }

    /// Records an `overloaded` refusal with the advised time `until`. The refused request is already uncounted.
    pub(super) fn refused(&mut self, until: LocalTime) {
        self.limit = self.under_way.max(1);
        self.close(until);
    }

    /// Blocks new requests to the server until this time, unless some are in flight there.
    pub(super) fn close(&mut self, until: LocalTime) {
        self.closed_until = self.closed_until.max(until);
    }

    /// Whether no request is in flight at the server.
    pub(super) const fn is_empty(&self) -> bool {
        self.under_way == 0
    }

    /// Relaxes an expired grant and limit, if nothing is in flight.
    pub(super) fn refresh(&mut self, now: LocalTime) {
        if self.is_empty() && self.told.plus(FRESH) <= now {
            self.granted = self.granted.map(|granted| granted.max(FLOOR));
            self.limit = NO_LIMIT;
        }
    }

    /// Whether the server sends grants.
    pub(super) const fn is_told(&self) -> bool {
        self.granted.is_some()
    }

    /// When one more request may be sent, unless a datagram changes that; [`LocalTime::NEVER`] means after an answer.
    pub(super) fn opens_at(&self) -> LocalTime {
        if self.answers >= self.answers_max {
            return LocalTime::NEVER;
        }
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

    fn granted(grant: u16) -> ServerGrant {
        let mut room = ServerGrant::default();
        room.hear(START, Notice { grant, ..Notice::default() });
        room
    }

    /// Requests that may be sent at `now`, a thousand at most.
    fn fill(room: &mut ServerGrant, now: LocalTime) -> usize {
        (0..1_000)
            .take_while(|_| {
                room.opens_at() <= now && {
                    room.enter(0);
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
    fn large_answers_are_limited_without_a_grant_too() {
        let mut room = ServerGrant::with_room(1_000);
        room.enter(answer_room(64, 0));
        assert_eq!(room.opens_at(), LocalTime::default());
        room.enter(answer_room(64, 0));
        assert_eq!(room.opens_at(), LocalTime::NEVER);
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
        (0..3).for_each(|_| room.leave(0));
        room.refresh(later);
        assert_eq!(fill(&mut room, later), 64);
    }

    #[test]
    fn refusal_leaves_what_is_under_way_and_every_answer_adds_one() {
        let mut room = granted(100);
        assert_eq!(fill(&mut room, START), 100);
        for _ in 0..90 {
            room.leave(0);
            room.refused(START.plus(Span::millis(5)));
        }
        assert_eq!(fill(&mut room, START), 0, "10 are under way");
        room.leave(0);
        room.answered();
        assert_eq!(fill(&mut room, START), 2);
        (0..11).for_each(|_| room.leave(0));
        assert_eq!((fill(&mut room, START), room.opens_at()), (0, START.plus(Span::millis(5))));
        assert_eq!(fill(&mut room, START.plus(Span::millis(5))), 11);
    }
}
