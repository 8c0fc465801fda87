//! Estimates the round trip of a path, and the timeouts that follow from it.
use ordain_types::Span;

/// Delays below this come from scheduling as often as from the network.
pub(super) const JITTER: Span = Span::millis(1);
/// An RTO doubles up to this, or not at all if it is longer.
const BACKOFF_MAX: Span = Span::millis(50);

/// The measured round trip, and the retransmission timeout that follows from it (RFC 6298).
#[derive(Clone, Copy, Debug)]
pub struct RttEstimator {
    smoothed: u64,
    deviation: u64,
    /// The deviation over many more samples. A few similar ones in a row do not make it forget a path's jitter.
    lasting_deviation: u64,
    is_measured: bool,
}

impl RttEstimator {
    /// `guess` is the timeout until the first sample.
    #[must_use]
    pub const fn new(guess: Span) -> Self {
        Self { smoothed: guess.get(), deviation: 0, lasting_deviation: 0, is_measured: false }
    }

    /// Adds a measured round trip.
    pub fn sample(&mut self, took: Span) {
        // One pause of either process must not inflate the timeout for long.
        let took = if self.is_measured() { took.get().min(2 * self.timeout(0).get()) } else { took.get() };
        if self.is_measured() {
            // The deviation is measured against the old mean.
            self.deviation = (self.deviation * 3 + self.smoothed.abs_diff(took)) / 4;
            self.lasting_deviation = (self.lasting_deviation * 31 + self.deviation) / 32;
            self.smoothed = (self.smoothed * 7 + took) / 8;
        } else {
            self.smoothed = took;
            self.deviation = took / 4;
            self.lasting_deviation = took / 8;
        }
        self.is_measured = true;
    }

    /// How long to wait for an answer after `tries` timeouts in a row.
    #[must_use]
    pub fn timeout(&self, tries: u32) -> Span {
        // On a steady path the deviation is nearly 0, so the margin has two lower bounds.
        let first = self.smoothed + (4 * self.deviation).max(self.smoothed / 8).max(JITTER.get());
        let backed_off = first << tries.min(8);
        Span::new(backed_off.min(first.max(BACKOFF_MAX.get())))
    }

    /// Whether there has been a sample.
    #[must_use]
    pub const fn is_measured(&self) -> bool {
        self.is_measured
    }

    /// How long a datagram may take although a later one has arrived. After that it counts as lost.
    #[must_use]
    pub fn reordering_limit(&self) -> Span {
        Span::new(self.smoothed + (4 * self.deviation().get()).max(self.smoothed / 4) + 1)
    }

    /// How much the round trips vary.
    #[must_use]
    pub fn deviation(&self) -> Span {
        Span::new(self.deviation.max(self.lasting_deviation))
    }
}
