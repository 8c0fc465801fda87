//! Flow control: how many requests each server accepts from this client at a time.
//!
//! A server sends its credit with its datagrams ([`Notice`]), and refuses requests beyond it as `overloaded`. A client
//! that stays within its credit learns at once that it must wait, at no cost to the server.
//!
//! **Light load never waits.** With nothing in flight at a server, the client may always send one request there, except
//! right after a refusal. An idle client whose credit is older than [`CREDIT_TTL`] may send at least [`FLOOR`]
//! requests, because the server may have recovered long ago. A client that still waits for answers may not, because the
//! server is slow.
//! **A refusal** within the credit means that other clients of the same principal use the same share. The client then
//! limits itself to the number of its requests still at that server, and raises the limit by one with every answer. If
//! none are left there, it sends nothing to that server before the advised time. If none are left at any server, it
//! sends nothing at all before then.
//! **Large answers** would overflow this client's socket long before a server is full. The kernel would drop them, and
//! a retry may find the record expired. So each server has a share of the socket's buffer, and gets no request while
//! its outstanding large answers fill that share.
//! **Long data** would wait in this client until it times out, since a credit counts requests. So a server gets no
//! request while this client has [`LONG_BYTES_MAX`] more for it than the path holds (R-UPLOAD).
//! **Invariants.** No other limit applies to a server that sends no credit.
//! **Not here**: which server a request goes to (`retries`).

use ordain_types::{LocalTime, Span};
use ordain_wire::Notice;
use ordain_wire::answer::{ANSWER_HEAD_LEN, part_len};

use super::bandwidth_delay::BandwidthDelay;

/// How long credit stays valid.
pub(super) const CREDIT_TTL: Span = Span::millis(100);
/// Expired credit is raised to at least this.
const FLOOR: u32 = 64;
const NO_LIMIT: u32 = u32::MAX;
/// Answers up to this length are not counted: the limit on requests in flight bounds them well enough.
const SMALL: usize = 256;
/// Eight of the longest requests. That is also about what a server of 0.1.5 takes in one burst.
const LONG_BYTES_MAX: usize = 512_000;

/// The bytes of the socket's buffer that the answer to a request needs.
#[inline]
pub(super) fn answer_bytes(participants: usize, depth: u8) -> u16 {
    let len = ANSWER_HEAD_LEN + participants * part_len(usize::from(depth));
    if len <= SMALL { 0 } else { u16::try_from(len).unwrap_or(u16::MAX) }
}

/// How many requests are in flight at one server, and how many may be.
#[derive(Clone, Copy, Debug)]
pub(super) struct Credits {
    in_flight: u32,
    /// The bytes that their answers need, and this server's share of the socket's buffer.
    answers: usize,
    answers_max: usize,
    /// The bytes of their long data.
    long_bytes: usize,
    /// The limit on those.
    long_bytes_max: usize,
    /// The latest credit, plus the bandwidth-delay product; `None` if the server sends no credit.
    credit: Option<u32>,
    /// When that credit arrived.
    updated: LocalTime,
    /// The client's own limit, set by the latest refusal.
    limit: u32,
    /// The time that the latest refusal advised.
    closed_until: LocalTime,
    pub(super) bdp: BandwidthDelay,
}

impl Credits {
    /// For a server whose large answers may take this many bytes of the socket's buffer.
    pub(super) fn new(answers_max: usize) -> Self {
        Self {
            in_flight: 0,
            answers: 0,
            // One answer is always allowed.
            answers_max: answers_max.max(1),
            long_bytes: 0,
            long_bytes_max: LONG_BYTES_MAX,
            credit: None,
            updated: LocalTime::default(),
            limit: NO_LIMIT,
            closed_until: LocalTime::default(),
            bdp: BandwidthDelay::default(),
        }
    }

    /// Records the credit in a datagram's envelope.
    pub(super) fn on_credit(&mut self, now: LocalTime, notice: Notice) {
        match notice.grant {
            // A grant of 0 means that the datagram does not specify a credit. The last credit then holds until it is
            // `CREDIT_TTL` old.
            0 if now.since(self.updated) < CREDIT_TTL => return,
            0 => self.credit = None,
            // Unlike `None`, this leaves flow control on, so the limit that a refusal sets still applies.
            Notice::FREELY => self.credit = Some(NO_LIMIT),
            // The grant counts only requests that the server holds. Those that are on the network come on top.
            credit => self.credit = Some(u32::from(credit).saturating_add(self.bdp.requests())),
        }
        self.updated = now;
    }

    /// One more request is at the server, or on its way there.
    #[inline]
    pub(super) const fn enter(&mut self, answer_bytes: u16) {
        self.enter_run(1, answer_bytes as usize);
    }

    /// The same for a run.
    #[inline]
    pub(super) const fn enter_run(&mut self, count: u32, answer_bytes: usize) {
        self.in_flight += count;
        self.answers += answer_bytes;
    }

    /// A request that is counted here has this many bytes of long data.
    #[inline]
    pub(super) const fn add_long_data(&mut self, len: usize) {
        self.long_bytes += len;
    }

    #[inline]
    pub(super) const fn remove_long_data(&mut self, len: usize) {
        self.long_bytes -= len;
    }

    /// The path to the server holds this many bytes of long data.
    pub(super) const fn set_path_bytes(&mut self, bytes: usize) {
        self.long_bytes_max = LONG_BYTES_MAX + bytes;
    }

    /// Whether the bytes in flight, in either direction, allow no further request.
    #[inline]
    fn is_out_of_bytes(&self) -> bool {
        self.answers >= self.answers_max || self.long_bytes >= self.long_bytes_max
    }

    /// How many requests may certainly join those in flight, if no answer needs more than `answer_bytes`.
    pub(super) fn room(&self, answer_bytes: u16) -> usize {
        if self.is_out_of_bytes() {
            return 0;
        }
        let by_bytes = (self.answers_max - self.answers).checked_div(answer_bytes.into()).unwrap_or(usize::MAX);
        let allowed = self.credit.map_or(NO_LIMIT, |credit| credit.min(self.limit));
        by_bytes.min(allowed.saturating_sub(self.in_flight) as usize)
    }

    /// One request has left the server's count.
    #[inline]
    pub(super) const fn leave(&mut self, answer_bytes: u16) {
        self.leave_run(1, answer_bytes as usize);
    }

    /// The same for a run.
    #[inline]
    pub(super) const fn leave_run(&mut self, count: u32, answer_bytes: usize) {
        self.in_flight -= count;
        self.answers -= answer_bytes;
    }

    #[inline]
    pub(super) const fn answered(&mut self, count: u32) {
        self.limit = self.limit.saturating_add(count);
        self.bdp.answered(count);
    }

    /// Records an `overloaded` refusal with the advised time `until`. The refused request is already uncounted.
    pub(super) fn refused(&mut self, until: LocalTime) {
        self.limit = self.in_flight.max(1);
        self.close(until);
    }

    /// Blocks new requests to the server until this time, unless some are in flight there.
    pub(super) fn close(&mut self, until: LocalTime) {
        self.closed_until = self.closed_until.max(until);
    }

    /// Whether no request is in flight at the server.
    pub(super) const fn is_empty(&self) -> bool {
        self.in_flight == 0
    }

    /// Relaxes an expired credit and limit, if nothing is in flight.
    pub(super) fn refresh(&mut self, now: LocalTime) {
        if self.is_empty() && self.updated.plus(CREDIT_TTL) <= now {
            self.credit = self.credit.map(|credit| credit.max(FLOOR));
            self.limit = NO_LIMIT;
        }
    }

    pub(super) const fn has_credit(&self) -> bool {
        self.credit.is_some()
    }

    /// The same as [`Self::opens_at`] with nothing in flight.
    pub(super) fn opens_when_idle(&self) -> LocalTime {
        if self.has_credit() { self.closed_until } else { LocalTime::default() }
    }

    /// When one more request may be sent, unless a datagram changes that; [`LocalTime::NEVER`] means after an answer.
    pub(super) fn opens_at(&self) -> LocalTime {
        if self.is_out_of_bytes() {
            return LocalTime::NEVER;
        }
        // The default time means at once. A server that sends no credit sets no other limit.
        let Some(credit) = self.credit else { return LocalTime::default() };
        match self.in_flight {
            // With nothing in flight, one request may go whatever the credit, once a refusal's advised time has come.
            0 => self.closed_until,
            in_flight if in_flight < credit.min(self.limit) => LocalTime::default(),
            _ => LocalTime::NEVER,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: LocalTime = LocalTime::new(1_000_000_000);

    fn credit(grant: u16) -> Credits {
        let mut credits = Credits::new(usize::MAX);
        credits.on_credit(START, Notice { grant, ends_sessions: true });
        credits
    }

    /// Requests that may be sent at `now`, a thousand at most.
    fn fill(credits: &mut Credits, now: LocalTime) -> usize {
        (0..1_000)
            .take_while(|_| {
                credits.opens_at() <= now && {
                    credits.enter(0);
                    true
                }
            })
            .count()
    }

    #[test]
    fn requests_in_flight_are_limited_to_the_credit() {
        assert_eq!(
            [0, 1, 7, 300, Notice::FREELY].map(|grant| fill(&mut credit(grant), START)),
            [1_000, 1, 7, 300, 1_000]
        );
    }

    #[test]
    fn large_answers_are_limited_without_credit_too() {
        let mut credits = Credits::new(1_000);
        credits.enter(answer_bytes(64, 0));
        assert_eq!(credits.opens_at(), LocalTime::default());
        credits.enter(answer_bytes(64, 0));
        assert_eq!(credits.opens_at(), LocalTime::NEVER);
    }

    #[test]
    fn datagram_without_credit_keeps_the_previous_credit_until_it_expires() {
        let mut credits = credit(3);
        let silent = Notice::default();
        credits.on_credit(START.plus(Span::millis(99)), silent);
        assert_eq!(fill(&mut credits, START), 3);
        credits.on_credit(START.plus(CREDIT_TTL), silent);
        assert_eq!(fill(&mut credits, START), 1_000);
    }

    #[test]
    fn expired_credit_rises_to_the_floor_only_when_idle() {
        let mut credits = credit(3);
        let later = START.plus(CREDIT_TTL);
        assert_eq!(fill(&mut credits, START), 3);
        credits.refresh(later);
        assert_eq!((fill(&mut credits, later), credits.opens_at()), (0, LocalTime::NEVER), "answers are outstanding");
        for _ in 0..3 {
            credits.leave(0);
        }
        credits.refresh(later);
        assert_eq!(fill(&mut credits, later), 64);
    }

    #[test]
    fn refusal_limits_to_the_requests_in_flight_and_every_answer_adds_one() {
        let mut credits = credit(100);
        assert_eq!(fill(&mut credits, START), 100);
        for _ in 0..90 {
            credits.leave(0);
            credits.refused(START.plus(Span::millis(5)));
        }
        assert_eq!(fill(&mut credits, START), 0, "10 are in flight");
        credits.leave(0);
        credits.answered(1);
        assert_eq!(fill(&mut credits, START), 2);
        for _ in 0..11 {
            credits.leave(0);
        }
        assert_eq!((fill(&mut credits, START), credits.opens_at()), (0, START.plus(Span::millis(5))));
        assert_eq!(fill(&mut credits, START.plus(Span::millis(5))), 11);
    }
}
