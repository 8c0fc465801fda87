//! Draws interval logs: how latencies are distributed, how they went over time, when requests were lost, and when
//! the load's own host paused.
//!
//! **Time** counts from the earliest start among logs that overlap, and from its own start for any other log, so runs
//! from different hours are overlaid. The files of one server's log count as one log.
//!
//! | file | job |
//! |---|---|
//! | `subjects` | merges a cluster's logs, and chooses their stage |
//! | `curves` | colours and the legend |
//! | `panels`, `axes` | the charts |
//! | [`capacity`] | another picture: latency against rate |
//! | `parts` | the charts of what servers have measured |
//! | `marks` | events |
//! | `canvas`, `text` | sizes, and text that fits them |
//!
//! **Not here**: reading ([`super::series`]), how lost requests count ([`super::percentiles`]).

mod axes;
mod canvas;
pub mod capacity;
mod curves;
mod marks;
mod panels;
mod parts;
mod subjects;
mod text;

use std::ops::Range;

use ordain_types::{Span, Timestamp};
use plotters::prelude::*;

pub(crate) use self::axes::float;
use self::axes::{TimeAxis, seconds};
use self::canvas::{FONT, LEFT, LINE, WIDTH, height};
pub use self::canvas::{PlotError, plain};
use self::curves::Curve;
use self::marks::Mark;
pub use self::subjects::{Servers, Subjects};
use super::select::Source;
use super::series::{Log, Point};
use super::time::is_dated;

/// A marker in every plot, which identifies files that may be overwritten.
pub const MARK: &str = "<desc>Made by ordain</desc>";

/// The height of a panel of latencies, of that of lost requests, and of that of hiccups.
const PANEL: u32 = 340;
const LOSS_PANEL: u32 = 170;
const HICCUP_PANEL: u32 = 220;

/// Draws logs, each with its name, as one SVG.
///
/// # Errors
/// [`PlotError`], which only a defect of the drawing causes.
pub fn svg(logs: &[(String, Log)]) -> Result<String, PlotError> {
    svg_of_part(logs, &zeros(logs.iter().map(|(_, log)| log)), false, &[])
}

/// Draws logs whose times count from `zeros`, with `notes` under them. If they are a stretch of longer logs, the time
/// axis shows only that.
pub fn svg_of_part(
    logs: &[(String, Log)],
    zeros: &[Timestamp],
    is_stretch: bool,
    notes: &[String],
) -> Result<String, PlotError> {
    let curves = curves::of(logs, zeros);
    let legend = curves::legend(&curves);
    let mut marks = marks::of(logs, zeros);
    let time = time_shown(&curves, &marks, is_stretch);
    marks.retain(|mark| (time.start..=time.end).contains(&mark.seconds));
    let columns = parts::columns(logs, zeros, &time);
    let origin = curves.first().map(|first| first.zero);
    let origin = origin.filter(|zero| is_dated(*zero) && curves.iter().all(|curve| curve.zero == *zero));
    let time = TimeAxis { range: time, origin };
    let mut footnotes = marks::list(&marks);
    footnotes.extend(panels::note_on_stalls(&curves));
    footnotes.extend(panels::note_on_p99(&curves));
    footnotes.extend_from_slice(notes);
    let has_losses = curves.iter().any(|curve| curve.series.losses().total() > 0);
    let hiccups: Vec<Curve<'_>> = curves.iter().filter_map(Curve::hiccups).collect();

    let legend_height = height(legend.len()) + 10;
    let time_height = PANEL + marks::height_above(&marks);
    let loss_height = if has_losses { LOSS_PANEL } else { 0 };
    let hiccup_height = if hiccups.is_empty() { 0 } else { HICCUP_PANEL };
    let servers_height = if columns.is_empty() { 0 } else { PANEL + HICCUP_PANEL };
    let whole_height = legend_height
        + PANEL
        + time_height
        + servers_height
        + hiccup_height
        + loss_height
        + height(footnotes.len())
        + 16;
    let mut picture = String::new();
    {
        let root = SVGBackend::with_string(&mut picture, (WIDTH.cast_unsigned(), whole_height)).into_drawing_area();
        root.fill(&WHITE)?;
        let (legend_area, rest) = root.split_vertically(legend_height);
        let (distribution_area, rest) = rest.split_vertically(PANEL);
        let (time_area, rest) = rest.split_vertically(time_height);
        let (servers_area, rest) = rest.split_vertically(servers_height);
        let (hiccup_area, rest) = rest.split_vertically(hiccup_height);
        let (loss_area, footnote_area) = rest.split_vertically(loss_height);
        curves::draw_legend(&legend_area, &legend)?;
        panels::draw_distribution(&distribution_area, &curves)?;
        panels::draw_over_time(&time_area, &curves, &marks, &time)?;
        if !columns.is_empty() {
            let (parts_area, pauses_area) = servers_area.split_vertically(PANEL);
            parts::draw_parts(&parts_area, &columns, &time)?;
            parts::draw_pauses(&pauses_area, &columns, &time)?;
        }
        if !hiccups.is_empty() {
            panels::draw_hiccups(&hiccup_area, &hiccups, &time)?;
        }
        if has_losses {
            panels::draw_losses(&loss_area, &curves, &time)?;
        }
        for (y, footnote) in (12..).step_by(LINE as usize).zip(&footnotes) {
            footnote_area.draw(&Text::new(text::head(&plain(footnote), WIDTH - LEFT - 6), (LEFT, y), FONT))?;
        }
        root.present()?;
    }
    Ok(marked(&picture))
}

/// Puts the marker right after the opening `<svg>` tag.
fn marked(picture: &str) -> String {
    picture.replacen('>', &format!(">\n{MARK}"), 1)
}

/// The time origin of each log: the earliest start among the logs that overlap.
pub fn zeros<'a>(logs: impl Iterator<Item = &'a Log>) -> Vec<Timestamp> {
    origins(logs.map(time_covered))
}

/// The same for files. Those of one server's log share an origin, however long the gaps between them are.
#[must_use]
pub fn zeros_of_files(sources: &[Source]) -> Vec<Timestamp> {
    let covered: Vec<_> = sources.iter().map(|source| (source, time_covered(&source.log))).collect();
    let dated = || covered.iter().filter(|(_, time)| is_dated(time.start));
    origins(covered.iter().map(|(source, own)| {
        let of_log = dated().filter(|(other, _)| is_dated(own.start) && source.is_of_same_log(other));
        of_log.fold(own.clone(), |all, (_, time)| all.start.min(time.start)..all.end.max(time.end))
    }))
}

/// For each stretch of time, the earliest start among those that overlap.
fn origins(times: impl Iterator<Item = Range<Timestamp>>) -> Vec<Timestamp> {
    let mut all: Vec<(usize, Range<Timestamp>)> = times.enumerate().collect();
    all.sort_by_key(|(_, time)| time.start);
    let mut zeros = vec![Timestamp::default(); all.len()];
    let mut zero = Timestamp::default();
    let mut until = Timestamp::default();
    for (index, Range { start, end }) in all {
        // A log that overlaps none of the earlier ones gets an origin of its own.
        if start >= until {
            zero = start;
        }
        until = until.max(end);
        zeros[index] = zero;
    }
    zeros
}

/// The time from a log's start to the end of its last row. A log without rows ends where it starts.
fn time_covered(log: &Log) -> Range<Timestamp> {
    let event_times = || log.events.iter().map(|(at, _)| *at);
    let first_row = log.points().map(|point| point.at).chain(log.activities.iter().map(|it| it.at)).min();
    let Some(first) = first_row.or_else(|| event_times().next()) else {
        return Timestamp::default()..Timestamp::default();
    };
    // A server's start comes just before its first row.
    let start = event_times().filter(|at| first.since(*at) <= Span::secs(2)).fold(first, Ord::min);
    let end = log.points().map(Point::end).chain(log.activities.iter().map(|it| it.end())).max().unwrap_or(start);
    start..end
}

/// The range of the time axis, in seconds: from 0 to the end of the last row. If only a stretch of the logs is drawn,
/// it spans just those rows and marks. It is at least one second long.
fn time_shown(curves: &[Curve<'_>], marks: &[Mark], is_stretch: bool) -> Range<f64> {
    let rows = curves.iter().flat_map(|curve| {
        curve.series.without_stub().iter().flat_map(|point| [point.at, point.end()]).map(|at| seconds(at, curve.zero))
    });
    if !is_stretch {
        return 0.0..rows.fold(1.0, f64::max);
    }
    let times = rows.chain(marks.iter().map(|mark| mark.seconds).filter(|seconds| *seconds >= 0.0));
    let start = times.clone().reduce(f64::min).unwrap_or(0.0);
    start..times.fold(start + 1.0, f64::max)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::histogram;
    use crate::series::Series;

    /// Ten seconds from `start_s` on, each with latencies from 100 us to 10 ms.
    fn log_from(start_s: u64) -> Log {
        let mut series = Series::default();
        for second in 0..10 {
            let mut recorded = histogram();
            for value in 1..=100 {
                recorded.record(value * 100_000).unwrap();
            }
            let at = Timestamp::new((start_s + second) * 1_000_000_000);
            series.add(Span::secs(second), at, Span::secs(1), &recorded);
        }
        let events = vec![(Timestamp::new((start_s + 5) * 1_000_000_000), "epoch 2: <suspected>".to_owned())];
        Log { series: vec![series], events, ..Log::default() }
    }

    #[test]
    fn picture_names_its_lines_axes_and_events_as_text() {
        let logs = [("a<b>.hlog".to_owned(), log_from(100)), ("b\u{1b}.hlog".to_owned(), log_from(1_000))];
        let picture = svg(&logs).unwrap();
        assert!(picture.starts_with("<svg") && picture.contains(MARK) && picture.trim_end().ends_with("</svg>"));
        for word in ["a&lt;b&gt;.hlog", "99.9 %", "5 ms", "time in seconds", "epoch 2: &lt;suspected&gt;"] {
            assert!(picture.contains(word), "{word} is not in {picture}");
        }
        assert!(!picture.contains('\u{1b}'));
    }

    #[test]
    fn time_begins_with_the_earliest_of_logs_that_overlap() {
        let logs = [105, 100, 300].map(log_from);
        assert_eq!(zeros(logs.iter()), [100, 100, 300].map(|start| Timestamp::new(start * 1_000_000_000)));
    }
}
