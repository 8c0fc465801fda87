//! When to try again what the kernel has refused: a receive, or a batch.
use ordain_types::{LocalTime, Span};

/// Backoff for a receive that failed. Trying again at once would cost a system call every turn.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Backoff {
    failures: u32,
    at: LocalTime,
}

impl Backoff {
    /// The first pause; each failure without a datagram in between doubles it, to about a second.
    const PAUSE: Span = Span::millis(1);
    const DOUBLINGS_MAX: u32 = 10;

    pub(crate) fn failed(&mut self, now: LocalTime) {
        let pause = Self::PAUSE.get() << self.failures.min(Self::DOUBLINGS_MAX);
        *self = Self { failures: self.failures.saturating_add(1), at: now.plus(Span::new(pause)) };
    }

    /// When it may be tried; `None`: now.
    pub(crate) fn due(&self) -> Option<LocalTime> {
        (self.failures > 0).then_some(self.at)
    }
}

/// Which datagrams of one turn to one destination leave as one batch.
///
/// **Why a length and a time.** The kernel refuses to split a batch into datagrams longer than the path's packets.
/// Shorter datagrams still work, and the path may change later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct GsoLimit {
    /// Only datagrams shorter than this are batched.
    below: usize,
    /// When the limit `below` expires.
    pub(crate) until: LocalTime,
    refusals: u32,
}

impl GsoLimit {
    /// How long to wait before retrying refused batches. Each further refusal doubles it, up to about a minute.
    const PAUSE: Span = Span::secs(1);
    const DOUBLINGS_MAX: u32 = 6;

    pub(crate) const fn new(is_supported: bool) -> Self {
        let below = if is_supported { usize::MAX } else { 0 };
        Self { below, until: LocalTime::NEVER, refusals: 0 }
    }

    pub(crate) const fn is_on(&self) -> bool {
        self.below == usize::MAX
    }

    /// Records that a batch of datagrams of length `segment` was refused.
    pub(crate) fn refused(&mut self, segment: usize, now: LocalTime) {
        let pause = Self::PAUSE.get() << self.refusals.min(Self::DOUBLINGS_MAX);
        let (below, refusals) = (self.below.min(segment), self.refusals.saturating_add(1));
        *self = Self { below, until: now.plus(Span::new(pause)), refusals };
    }

    /// The length below which datagrams are currently batched.
    #[inline]
    pub(crate) fn below(&mut self, now: impl FnOnce() -> LocalTime) -> usize {
        if !self.is_on() && self.refusals > 0 && now() >= self.until {
            self.below = usize::MAX;
        }
        self.below
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gso_pauses_only_for_the_refused_length_and_only_for_a_while() {
        let (now, mut gso) = (LocalTime::new(5), GsoLimit::new(true));
        assert_eq!(gso.below(|| now), usize::MAX);
        gso.refused(1_400, now);
        assert_eq!(gso.below(|| now), 1_400);
        gso.refused(900, now);
        assert_eq!(gso.below(|| now.plus(Span::millis(1_999))), 900);
        assert_eq!(gso.below(|| now.plus(Span::secs(2))), usize::MAX);
        assert_eq!(GsoLimit::new(false).below(|| LocalTime::NEVER), 0, "it was never on");
    }

    #[test]
    fn pauses_double_up_to_about_a_second() {
        let (mut backoff, now) = (Backoff::default(), LocalTime::new(5));
        assert_eq!(backoff.due(), None);
        for failures in 0..40_u32 {
            backoff.failed(now);
            assert_eq!(backoff.due(), Some(now.plus(Span::millis(1 << failures.min(10)))));
        }
    }
}
