//! Durations as text, for messages.

use ordain_types::Span;

/// Formats a duration in the largest unit that gives a whole number: 5 s, 1500 ms, 3 ns.
#[doc(hidden)]
#[must_use]
pub fn human(span: Span) -> String {
    let ns = span.get();
    let units = [(1_000_000_000, "s"), (1_000_000, "ms"), (1_000, "us")];
    let whole = units.iter().find(|(unit, _)| ns > 0 && ns.is_multiple_of(*unit));
    whole.map_or_else(|| format!("{ns} ns"), |(unit, name)| format!("{} {name}", ns / unit))
}
