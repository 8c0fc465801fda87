//! What is known of each server: when it was last heard, how long its answers take, and from when on it counts as silent.
//!
//! **Time to notice.** An attempt is waited for for twice the longest that an answer of this server took in the last one to
//! two seconds ([`WINDOW`]), within [`super::Config::notice_min`] and [`super::Config::notice_max`]. Measured are attempts
//! whose server was asked once, so that it is known which of them was answered; of a server asked twice the time since the
//! first, which errs towards patience; and of one that another outran, how long it had been asked by then. So a cluster that
//! slows down is not made slower by retries, and one that is quick is missed quickly. A server that owes an answer and says
//! nothing for that long counts as silent.
//!
//! **Why the longest, not a mean with its deviation.** Answers come in bursts: thousands of quick ones make a mean forget
//! within milliseconds the stall before, and the next stall is then answered with a storm. (Measured on two processors
//! shared with compilers, 60,000 requests a second: 13 % of requests retried after twice the mean and four deviations.)
//!
//! **A bound on retries.** While all servers are silent (the cluster stalls), retries help nobody. To a server that says
//! nothing at most [`RETRIES_MAX`] are sent in [`RETRIES_SPAN`]; whatever it says frees the rest.
//!
//! **Not here**: which server is asked next (`retries`).

use super::Config;
use crate::types::{LocalTime, Span};

/// The longest of this and of the span before it counts.
const WINDOW: Span = Span::secs(1);
/// How long a silent server is passed over before it is tried again.
const PROBE: Span = Span::secs(1);
/// Retries sent to a server within [`RETRIES_SPAN`] while it says nothing.
pub(super) const RETRIES_MAX: u32 = 512;
/// See [`RETRIES_MAX`].
pub(super) const RETRIES_SPAN: Span = Span::millis(50);

/// What is known of a server.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Peer {
    /// When it was last heard.
    pub(super) heard: LocalTime,
    /// Its usual round trip; zero: none was measured.
    mean: Span,
    /// The longest since `window`, and in the window before.
    longest: [Span; 2],
    window: LocalTime,
    /// It did not answer in time, or is about to stop.
    pub(super) avoid: bool,
    /// It has said nothing for longer than an answer is waited for, and was found out then.
    pub(super) silent_since: Option<LocalTime>,
    /// When it last spoke again after it had been quiet.
    pub(super) back: LocalTime,
    /// From then on it counts as speaking steadily, and is asked again for what was sent before it was back.
    pub(super) steady: LocalTime,
    /// When it is next asked all the same, by one request.
    probe_at: LocalTime,
    /// Retries sent since `since`, and since it was last heard.
    retries: u32,
    since: LocalTime,
}

impl Peer {
    /// It said something.
    pub(super) fn hear(&mut self, now: LocalTime) {
        (self.heard, self.avoid, self.silent_since, self.retries) = (now, false, None, 0);
    }

    /// It speaks again after it had been quiet; `notice` is how long its answers were waited for before.
    pub(super) fn come_back(&mut self, now: LocalTime, notice: Span) {
        (self.back, self.steady) = (now, now.plus(Span::new(notice.get() / 2)));
    }

    /// It owes answers and says nothing.
    pub(super) fn fall_silent(&mut self, now: LocalTime) {
        self.silent_since = Some(now);
        self.avoid(now);
    }

    /// It is passed over from now on.
    pub(super) fn avoid(&mut self, now: LocalTime) {
        self.avoid = true;
        self.probe_at = now.plus(PROBE);
    }

    /// Whether it is avoided and may be tried; then only this once for a while.
    pub(super) fn probe(&mut self, now: LocalTime) -> bool {
        let due = self.avoid && self.probe_at <= now;
        if due {
            self.avoid(now);
        }
        due
    }

    /// An answer of it took this long.
    pub(super) fn measure(&mut self, now: LocalTime, took: Span) {
        let took = took.max(Span::new(1));
        let mean = if self.mean == Span::default() { took.get() } else { self.mean.get() };
        self.mean = Span::new((mean - mean / 8 + took.get() / 8).max(1));
        self.at_least(now, took);
    }

    /// An answer of it that has not come yet takes this long or longer.
    pub(super) fn at_least(&mut self, now: LocalTime, took: Span) {
        if now.since(self.window) >= WINDOW {
            self.longest = [Span::default(), self.longest[0]];
            self.window = now;
        }
        self.longest[0] = self.longest[0].max(took);
    }

    /// Its usual round trip, if it was measured.
    pub(super) fn round_trip(&self) -> Option<Span> {
        (self.mean != Span::default()).then_some(self.mean)
    }

    /// How long the first attempt at it is waited for.
    pub(super) fn notice(&self, config: &Config) -> Span {
        if self.mean == Span::default() {
            return config.retry_after;
        }
        let longest = self.longest[0].max(self.longest[1]);
        Span::new(longest.get().saturating_mul(2)).min(config.notice_max).max(config.notice_min)
    }

    /// Whether one more retry may go to it now; if not, from when on.
    pub(super) fn takes_retry(&mut self, now: LocalTime) -> Result<(), LocalTime> {
        let end = self.since.plus(RETRIES_SPAN);
        if self.retries < RETRIES_MAX {
            self.since = if self.retries == 0 { now } else { self.since };
        } else if end <= now {
            (self.retries, self.since) = (0, now);
        } else {
            return Err(end);
        }
        self.retries += 1;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::auth::PrincipalKey;

    fn config() -> Config {
        Config::new(3, "x".to_owned(), PrincipalKey::from_bytes([1; 32]), 1)
    }

    /// The time to notice after answers that took this long, a millisecond apart.
    fn after(samples: impl IntoIterator<Item = Span>) -> Span {
        let mut peer = Peer::default();
        for (ms, took) in (10_000..).zip(samples) {
            peer.measure(LocalTime::default().plus(Span::millis(ms)), took);
        }
        peer.notice(&config())
    }

    #[test]
    fn time_to_notice_is_twice_the_longest_answer_within_its_bounds() {
        let config = config();
        assert_eq!(after([]), config.retry_after, "nothing is known yet");
        assert_eq!(after([Span::micros(200); 100]), config.notice_min);
        assert_eq!(after([Span::secs(9); 100]), config.notice_max);
        let shaky = (0..100).map(|at| Span::millis(10 + 20 * (at % 2)));
        assert_eq!(after(shaky), Span::millis(60));
    }

    #[test]
    fn stall_is_remembered_over_thousands_of_quick_answers_and_forgotten_after_seconds() {
        let quick = |count| std::iter::repeat_n(Span::micros(300), count);
        let stalled = |count| after(quick(50).chain([Span::millis(40)]).chain(quick(count)));
        assert_eq!((stalled(0), stalled(900)), (Span::millis(80), Span::millis(80)));
        assert_eq!(stalled(2_000), config().notice_min);
    }

    #[test]
    fn server_that_is_outrun_is_waited_for_longer() {
        let (mut peer, now) = (Peer::default(), LocalTime::new(9));
        peer.measure(now, Span::micros(300));
        assert_eq!(peer.notice(&config()), Span::millis(5));
        peer.at_least(now, Span::millis(6));
        assert_eq!(peer.notice(&config()), Span::millis(12));
    }

    #[test]
    fn retries_to_a_silent_server_are_bounded_and_hearing_it_frees_them() {
        let (mut peer, start) = (Peer::default(), LocalTime::new(1_000));
        let burst = |peer: &mut Peer, now| (0..2 * RETRIES_MAX).filter(|_| peer.takes_retry(now).is_ok()).count();
        let most = usize::try_from(RETRIES_MAX).unwrap();
        assert_eq!(burst(&mut peer, start), most);
        assert_eq!(peer.takes_retry(start.plus(Span::millis(1))), Err(start.plus(RETRIES_SPAN)));
        assert_eq!(burst(&mut peer, start.plus(RETRIES_SPAN)), most);
        peer.hear(start.plus(RETRIES_SPAN));
        assert_eq!(burst(&mut peer, start.plus(RETRIES_SPAN)), most);
    }
}
