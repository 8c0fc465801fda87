//! Interval logs: one latency histogram a row, in the HdrHistogram log format, readable by its other readers.
//!
//! ```text
//! #[Histogram log format version 1.3]
//! #[StartTime: 1700000000.000 (seconds since epoch)]
//! #[BaseTime: 1700000000.000 (seconds since epoch)]
//! #[MaxValueDivisor: 1000000.000]
//! "StartTimestamp","Interval_Length","Interval_Max","Interval_Compressed_Histogram"
//! #[Load: rate=600 workload=sends]
//! #[Run: began]
//! #[Lost: refused=0 unanswered=12]
//! Tag=answer,0.000,1.000,4.567,HISTFAAA...
//! #[Event: 0.612 epoch 2: server 3 fell silent]
//! #[Run: ended]
//! ```
//!
//! Values are nanoseconds, the third number of a row milliseconds; histograms are V2, deflated, in base64. Times count
//! from `BaseTime`. `Tag=` is there in logs that hold several histograms for one time. `#[Lost: ..]` ([`losses`]),
//! `#[Run: ..]` (`runs`), `#[Event: SECONDS TEXT]` ([`events`]) and the comments of [`about`] are this project's own;
//! other readers skip them. `Lost` may also have `waiting=N` for requests that have waited through the row,
//! `incomplete` after a merge with a log that has no counts, and `unfinished` after a merge with a run that has no end.
//! A server also writes `#[Activity: ..]` ([`activity`]), from which [`explain`] finds out why a period was slow.
//!
//! **Files.** [`mod@write`] writes a log, [`read`] reads it row by row (`decode`: a row's histogram; [`dialect`]: the
//! habits of other programs; `item`: what it yields), [`series`] keeps the data for summaries and plots
//! ([`total`]: its sums),
//! `select` chooses a part by `time` and tag (`tee`: from a pipe),
//! [`merge`] merges logs, [`compare`] tests whether runs differ beyond noise, and [`plot`] draws them.
//! [`percentiles`] has the rules for lost and for too few requests.
//! **Limits.** Latencies up to an hour, to three digits.
//! **Not here**: what is recorded (`workload::load`, `stats::metrics`).
#![expect(clippy::missing_errors_doc, reason = "an internal crate")]

pub mod about;
pub mod activity;
pub mod compare;
mod decode;
pub mod dialect;
pub mod events;
pub mod explain;
mod item;
pub mod losses;
pub mod merge;
pub mod percentiles;
pub mod plot;
pub mod read;
mod runs;
pub mod select;
pub mod series;
pub mod tee;
pub mod time;
pub mod total;
pub mod write;

use hdrhistogram::Histogram;

/// The largest latency that can be recorded: an hour.
pub const LATENCY_NS_MAX: u64 = 3_600_000_000_000;

/// The tag of the rows that hold the pauses of a load's own host. They are not requests.
pub const HICCUPS: &str = "host_hiccups";

/// An empty histogram of nanoseconds: three digits, up to [`LATENCY_NS_MAX`].
///
/// # Panics
/// Never: the range is valid.
#[must_use]
pub fn histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, LATENCY_NS_MAX, 3).expect("1 to an hour in three digits is a valid range")
}

/// An empty histogram that resizes itself, so that it accepts any value that another program recorded.
#[must_use]
pub fn sum() -> Histogram<u64> {
    let mut sum = histogram();
    sum.auto(true);
    sum
}
