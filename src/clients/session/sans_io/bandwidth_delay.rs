//! Estimates the bandwidth-delay product of the path to a distant server, in requests.
//!
//! **Why.** Credit counts only the requests that the server holds. A distant client has far more in flight, and would
//! be limited to its credit in each round trip. So it adds the answers of the last round trip, and a quarter more, so
//! that the rate can grow.
//! **The round trip** is the shortest time that an OPEN took, which a server answers at once. The response time also
//! bounds it.
//! **Limits**: the estimate is zero for a server within [`NEAR`], so that queueing on a local network is not mistaken
//! for distance.
use ordain_types::{LocalTime, RoundTrip, Span};

const NEAR: Span = Span::millis(4);

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct BandwidthDelay {
    /// The nonce of the OPEN that is being timed, and when it was first sent to this server.
    timed: Option<(u64, LocalTime)>,
    round_trip: Option<Span>,
    /// The answers since `since`.
    answers: u32,
    since: LocalTime,
    requests: u32,
}

impl BandwidthDelay {
    /// Starts to time an OPEN, unless an earlier one may still be answered.
    pub(super) fn opens(&mut self, now: LocalTime, nonce: u64) {
        let is_timing = self.timed.is_some_and(|(_, sent)| now.since(sent) < RoundTrip::MAX);
        if !is_timing {
            self.timed = Some((nonce, now));
        }
    }

    pub(super) fn opened(&mut self, now: LocalTime, nonce: u64) {
        if let Some((timed_nonce, sent)) = self.timed
            && timed_nonce == nonce
        {
            self.timed = None;
            self.round_trip = Some(now.since(sent).min(self.round_trip.unwrap_or(RoundTrip::MAX)));
        }
    }

    /// An OPEN was refused, so its next attempt would seem slow.
    pub(super) const fn refused(&mut self) {
        self.timed = None;
    }

    pub(super) const fn answered(&mut self, count: u32) {
        self.answers = self.answers.wrapping_add(count);
    }

    /// Updates the estimate once a round trip. `usual` is the server's response time.
    pub(super) fn update(&mut self, now: LocalTime, usual: Option<Span>) {
        let Some(measured) = self.round_trip else { return };
        // A near server gets no estimate, so that queueing on a local network is not mistaken for distance.
        if measured <= NEAR || now.since(self.since) < measured {
            return;
        }
        // The measurement is too long if the first OPEN was lost. No response is faster than a round trip, so the
        // response time corrects it, and may show that the server is near after all.
        let trip = measured.min(usual.unwrap_or(measured));
        let answers_per_trip = u64::from(self.answers) * trip.get() / now.since(self.since).get();
        // A quarter more lets the rate grow.
        let requests = answers_per_trip * 5 / 4;
        // An estimate that overflows is implausible, and adds nothing to the credit.
        self.requests = if trip > NEAR { u32::try_from(requests).unwrap_or(0) } else { 0 };
        self.round_trip = Some(trip);
        self.answers = 0;
        self.since = now;
    }

    pub(super) const fn round_trip(&self) -> Option<Span> {
        self.round_trip
    }

    /// How many requests may be in flight beyond the credit.
    pub(super) const fn requests(&self) -> u32 {
        self.requests
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The estimate after 100 answers a millisecond, if an OPEN was sent twice and answered after `open_ms`.
    fn requests(open_ms: u64, response_ms: u64) -> u32 {
        let mut bdp = BandwidthDelay::default();
        let at = |millis: u64| LocalTime::new((5_000 + millis) * 1_000_000);
        for millis in [0, open_ms - 1] {
            bdp.opens(at(millis), 7);
        }
        bdp.opened(at(open_ms), 7);
        for millis in open_ms..1_000 {
            bdp.update(at(millis), Some(Span::millis(response_ms)));
            for _ in 0..100 {
                bdp.answered(1);
            }
        }
        bdp.requests()
    }

    #[test]
    fn only_distance_adds_to_the_credit() {
        assert_eq!(requests(100, 101), 12_500);
        assert_eq!(requests(1, 50), 0, "a near server that is overloaded");
        assert_eq!(requests(100, 1), 0, "a near server whose first OPEN was lost");
    }
}
