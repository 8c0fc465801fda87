//! Times as people give them to `--from` and `--to`, and as messages name them. One without an offset is UTC.

use std::ops::Range;

use jiff::civil;
use jiff::fmt::strtime;
use jiff::tz::Offset;
use ordain_types::{Span, Timestamp};

const SECOND: u64 = 1_000_000_000;
const DAY: u64 = 86_400 * SECOND;
/// A [`Timestamp`] holds all of these years.
const YEARS: Range<i16> = 1970..2500;
/// The forms of a time, in the notation of strptime(3). Any of [`OFFSETS`] may follow.
const FORMS: [&str; 7] = ["%F", "%FT%R", "%FT%T%.f", "%F %R", "%F %T%.f", "%R", "%T%.f"];
/// A space also matches none. The last form reads `+01` and `+01:30`.
const OFFSETS: [&str; 4] = ["", " Z", " %z", " %:::z"];

/// The error for a time of day that does not say which day is meant.
pub(crate) const SEVERAL_DAYS: &str = "matches several days in these logs; give the date too, such as 2026-12-26T14:03";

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
    /// Reads `14:03`, `14:03:20.5`, `2026-12-26`, or a time by RFC 3339, such as `2026-12-26T15:03:20+01:00`. It also
    /// takes what `date` and databases print: a space for the `T`, a comma for the point, and offsets like `+01` or
    /// `-0500`.
    #[must_use]
    pub fn of_clock(text: &str) -> Option<Self> {
        let text = text.trim().to_ascii_uppercase().replace(',', ".");
        let text = text.trim_end_matches("UTC").trim_end();
        let mut formats = FORMS.iter().flat_map(|form| OFFSETS.map(|offset| format!("{form}{offset}")));
        let fields = formats.find_map(|format| strtime::parse(format, text).ok())?;
        let offset = fields.offset().unwrap_or(Offset::UTC);
        if fields.year().is_none() {
            // There is no date, only a time of day, which its offset may move across midnight.
            let time = fields.to_time().ok()?.wrapping_sub(offset.duration_since(Offset::UTC));
            let since_midnight = time.duration_since(civil::Time::midnight());
            return Some(Self::OfDay(Span::new(since_midnight.as_nanos().try_into().ok()?)));
        }
        let moment = fields.to_datetime().ok().filter(|moment| YEARS.contains(&moment.year()))?;
        let nanoseconds = offset.to_timestamp(moment).ok()?.as_nanosecond();
        Some(Self::At(Timestamp::new(nanoseconds.try_into().ok()?)))
    }

    /// The moment that it means in a log which counts from `zero`. `dated` is what the logs cover by the wall clock.
    /// For the end of a range, `after` is its beginning: a time of day then means the first such time from there on.
    pub(crate) fn at(
        self,
        zero: Timestamp,
        dated: Option<&Range<Timestamp>>,
        after: Option<Timestamp>,
    ) -> Result<Timestamp, &'static str> {
        let (time, dated) = match (self, dated) {
            (Self::After(span), _) => return Ok(Timestamp::new(zero.get().saturating_add(span.get()))),
            (_, None) => {
                return Err(
                    "cannot be a time of day, because the log does not record when it started; give seconds, such as \
                     30s",
                );
            }
            (Self::At(at), _) => return Ok(at),
            (Self::OfDay(time), Some(dated)) => (time.get(), dated),
        };
        let start = after.map_or(dated.start, |after| after.max(dated.start)).get();
        let end = dated.end.get();
        // The first time from `start` on that the clock shows `time`: on the same day, or else on the next.
        let start_midnight = start - start % DAY;
        let on_same_day = start_midnight + time % DAY;
        let next = if on_same_day >= start { on_same_day } else { on_same_day + DAY };
        if after.is_none() && next + DAY < end {
            return Err(SEVERAL_DAYS);
        }
        if next <= end {
            return Ok(Timestamp::new(next));
        }
        // The logs end before that time. Take it or the same time a day earlier, whichever is nearer to them.
        let previous = next.saturating_sub(DAY);
        let nearer = if next - end <= start - previous { next } else { previous };
        Ok(Timestamp::new(nearer))
    }
}

/// Whether the logs, which cover `dated`, have some of a period and also some of the same hours on the day before.
pub(crate) fn is_on_two_days(period: &Range<Timestamp>, dated: &Range<Timestamp>) -> bool {
    period.start < dated.end && period.end.get().saturating_sub(DAY) > dated.start.get()
}

/// Whether a time is by the wall clock. Without a header, rows count from 0, which would be in 1970.
#[must_use]
pub const fn is_dated(at: Timestamp) -> bool {
    at.get() > 365 * DAY
}

/// Writes a time by RFC 3339, so that [`Time::of_clock`] reads it back to the nanosecond.
#[must_use]
pub fn rfc3339(at: Timestamp) -> String {
    match at.get() % SECOND {
        0 => format!("{}Z", utc(at)),
        nanoseconds => format!("{}.{nanoseconds:09}Z", utc(at)),
    }
}

/// Writes a time in UTC for people, such as `2026-12-26 14:03:20`.
#[must_use]
pub fn readable(at: Timestamp) -> String {
    utc(at).replace('T', " ")
}

/// Writes a time in UTC to the second, without an offset.
#[must_use]
pub fn utc(at: Timestamp) -> String {
    // The calendar reaches to the year 9999, far beyond any `Timestamp`.
    let moment = jiff::Timestamp::from_second((at.get() / SECOND).cast_signed()).unwrap_or(jiff::Timestamp::MAX);
    Offset::UTC.to_datetime(moment).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_read_in_the_forms_that_tools_print() {
        for (text, expected) in [
            ("2026-12-26T14:03:20", "2026-12-26T14:03:20Z"),
            ("2026-12-26t14:03:20z", "2026-12-26T14:03:20Z"),
            ("2026-12-26 14:03 UTC", "2026-12-26T14:03:00Z"),
            ("2026-12-26", "2026-12-26T00:00:00Z"),
            ("2026-12-26T14:03:20+05:30", "2026-12-26T08:33:20Z"),
            ("2026-12-26 14:03:20.25+00", "2026-12-26T14:03:20.250000000Z"),
            ("2026-12-31T22:00:00-0500", "2027-01-01T03:00:00Z"),
            ("2028-03-01T00:30:00+01:00", "2028-02-29T23:30:00Z"),
            ("2026-12-26 14:03:20 +0000 UTC", "2026-12-26T14:03:20Z"),
            ("2026-12-26T14:03:59,999999999-00:00", "2026-12-26T14:03:59.999999999Z"),
            ("2016-12-31T23:59:60Z", "2016-12-31T23:59:59Z"),
        ] {
            let Some(Time::At(time)) = Time::of_clock(text) else { panic!("{text}") };
            assert_eq!(rfc3339(time), expected);
            assert_eq!(Time::of_clock(expected), Some(Time::At(time)));
        }
        assert_eq!(Time::of_clock("00:30+01:00"), Some(Time::OfDay(Span::secs(23 * 3_600 + 1_800))));
        assert_eq!(Time::of_clock("01:00UTC"), Some(Time::OfDay(Span::secs(3_600))));
    }

    #[test]
    fn a_time_without_exactly_one_meaning_is_refused() {
        for clock in
            ["", "14", "24:00", "14:03:61", "14:03+1", "14:03+26:00", "14:03Z+01", "14:03 CET", "14:03+1\u{e9}1"]
        {
            assert_eq!(Time::of_clock(&format!("2026-12-26T{clock}")), None, "{clock}");
        }
        for text in ["", "2026-02-29", "26-12-2026", "1970-01-01T00:00+01:00"] {
            assert_eq!(Time::of_clock(text), None, "{text}");
        }
    }
}
