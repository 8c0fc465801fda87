//! Times as people give them to `--from` and `--to`, and as messages name them. All are UTC.

use std::ops::Range;

use ordain_types::{Span, Timestamp};

const SECOND: u64 = 1_000_000_000;
const DAY: u64 = 86_400 * SECOND;
const YEARS: Range<u64> = 1970..2500;

/// A time in a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Time {
    /// So long after the beginning.
    After(Span),
    /// So long after midnight, on the day that the logs cover.
    OfDay(Span),
    /// A date and a time.
    At(Timestamp),
}

impl Time {
    /// Reads `14:03`, `14:03:20.5` or `2026-12-26T14:03:20Z`.
    pub fn of_clock(text: &str) -> Option<Self> {
        let text = text.trim_end_matches("UTC").trim_end().trim_end_matches('Z');
        let Some((date, time)) = text.split_once(['T', ' ']) else { return of_day(text).map(Self::OfDay) };
        let date: Vec<u64> = date.split('-').map(|number| number.parse().ok()).collect::<Option<_>>()?;
        let [year, month, day] = date[..] else { return None };
        let months = || YEARS.flat_map(|year| (1..=12).map(move |month| (year, month)));
        let before = months().take_while(|earlier| *earlier < (year, month)).map(|(year, month)| days(year, month));
        let exists = YEARS.contains(&year) && (1..=12).contains(&month) && (1..=days(year, month)).contains(&day);
        let midnight = exists.then(|| (before.sum::<u64>() + day - 1) * DAY)?;
        Some(Self::At(Timestamp::new(midnight + of_day(time)?.get())))
    }

    /// The moment that it means in a log which counts from `zero`. `dated` is what the logs cover by the wall clock.
    /// A time of day that is an end comes within a day `after` its beginning.
    pub(crate) fn at(
        self,
        zero: Timestamp,
        dated: Option<&Range<Timestamp>>,
        after: Option<Timestamp>,
    ) -> Result<Timestamp, &'static str> {
        let (time, dated) = match (self, dated) {
            (Self::After(span), _) => return Ok(Timestamp::new(zero.get().saturating_add(span.get()))),
            (_, None) => return Err("needs a header with the time of day; give seconds, such as 30s"),
            (Self::At(at), _) => return Ok(at),
            (Self::OfDay(time), Some(dated)) => (time.get(), dated),
        };
        let (start, end) = (after.map_or(dated.start, |after| after.max(dated.start)).get(), dated.end.get());
        let next = start + (time + DAY - start % DAY) % DAY;
        if after.is_none() && next + DAY < end {
            return Err("is in these logs on several days; give the date too, such as 2026-12-26T14:03");
        }
        // Outside the logs, it is the nearer of the times before and after them.
        let before = next.saturating_sub(DAY);
        Ok(Timestamp::new(if next <= end || next - end <= start - before { next } else { before }))
    }
}

fn of_day(text: &str) -> Option<Span> {
    let (hour, rest) = text.split_once(':')?;
    let (minute, second) = rest.split_once(':').unwrap_or((rest, "0"));
    let (hour, minute): (u64, u64) = (hour.parse().ok()?, minute.parse().ok()?);
    let second = u64::try_from(std::time::Duration::try_from_secs_f64(second.parse().ok()?).ok()?.as_nanos()).ok()?;
    (hour < 24 && minute < 60 && second < 60 * SECOND).then(|| Span::new((hour * 60 + minute) * 60 * SECOND + second))
}

const fn days(year: u64, month: u64) -> u64 {
    match month {
        2 => 28 + (year.is_multiple_of(4) && (!year.is_multiple_of(100) || year.is_multiple_of(400))) as u64,
        4 | 6 | 9 | 11 => 30,
        _ => 31,
    }
}

/// Whether a time is by the wall clock. Without a header, rows count from 0, which would be in 1970.
#[must_use]
pub const fn is_dated(at: Timestamp) -> bool {
    at.get() > 365 * DAY
}

/// Writes a time as [`Time::of_clock`] reads it.
#[must_use]
pub fn utc(at: Timestamp) -> String {
    let (mut year, mut month, mut day) = (YEARS.start, 1, at.get() / DAY);
    while day >= days(year, month) {
        day -= days(year, month);
        (year, month) = if month == 12 { (year + 1, 1) } else { (year, month + 1) };
    }
    let second = at.get() % DAY / SECOND;
    format!("{year}-{month:02}-{:02}T{:02}:{:02}:{:02}", day + 1, second / 3_600, second / 60 % 60, second % 60)
}
