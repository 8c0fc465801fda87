//! Numbers in the units that status shows.

pub(crate) fn ms(ns: u64) -> f64 {
    us(ns / 1_000)
}

/// Nanoseconds as microseconds.
#[expect(clippy::cast_precision_loss, reason = "times of a process are far below 2^53 ns")]
pub(crate) fn us(ns: u64) -> f64 {
    ns as f64 / 1e3
}

/// Microseconds in a readable unit.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "the cast saturates")]
pub(crate) fn readable_us(us: f64) -> String {
    ordain_hist::units::readable((us * 1e3).round() as u64)
}

pub(crate) fn or_dash<T: std::fmt::Display>(value: Option<T>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

pub(crate) fn micros(ns: u64) -> String {
    format!("{}.{}", ns / 1_000, ns % 1_000 / 100)
}

/// A duration as short text: in ms below 10 seconds, in seconds below 10 minutes, then in hours, then in days.
pub(crate) fn long(ms: f64) -> String {
    if ms < 1e4 {
        format!("{ms:.0} ms")
    } else if ms < 6e5 {
        format!("{:.1} s", ms / 1e3)
    } else if ms < 864e5 {
        format!("{:.1} h", ms / 36e5)
    } else {
        format!("{:.1} days", ms / 864e5)
    }
}
