//! Draws interval logs: how latencies are distributed, and how they went over time.
//!
//! **Percentiles** get as much space from 99 % to 99.9 % as from 90 % to 99 %, since problems show in the tail. The
//! latency axis is logarithmic. **Time** counts from the earliest start among logs that overlap, and from its own start
//! for any other log, so runs from different hours are overlaid.
//! **Limits.** Rows narrower than a pixel are combined, and their maximum is drawn.
//! **Not here**: reading ([`super::series`]), keeping text apart (`marks`).

mod marks;

use std::ops::Range;

use hdrhistogram::Histogram;
use ordain_types::{Span, Timestamp};
use plotters::coord::Shift;
use plotters::coord::ranged1d::{DefaultFormatting, KeyPointHint, Ranged};
use plotters::element::DashedPathElement;
use plotters::prelude::*;

use super::series::{Log, Point};
use super::time::is_dated;

/// A marker in every plot, which identifies files that may be overwritten.
pub const MARK: &str = "<desc>Made by ordain</desc>";

const WIDTH: u32 = 1_000;
const PANEL: u32 = 360;
const LINE: u32 = 20;
/// Maximum number of points in a line. More would be narrower than a pixel.
const POINTS_MAX: usize = 800;
/// Maximum number of events listed under the plot.
const EVENTS_MAX: usize = 40;
/// A palette that colour-blind people can distinguish (Okabe and Ito).
const COLOURS: [RGBColor; 7] = [
    RGBColor(0, 114, 178),
    RGBColor(213, 94, 0),
    RGBColor(0, 158, 115),
    RGBColor(204, 121, 167),
    RGBColor(86, 180, 233),
    RGBColor(230, 159, 0),
    RGBColor(90, 90, 90),
];

/// Why a plot could not be drawn.
#[derive(Debug, thiserror::Error)]
#[error("cannot be drawn: {0}")]
pub struct PlotError(String);

impl<E: std::error::Error + Send + Sync> From<DrawingAreaErrorKind<E>> for PlotError {
    fn from(error: DrawingAreaErrorKind<E>) -> Self {
        Self(error.to_string())
    }
}

type Area<'a> = DrawingArea<SVGBackend<'a>, Shift>;

/// An axis with explicitly placed labels.
struct Axis {
    range: Range<f64>,
    labels: Vec<f64>,
}

impl Ranged for Axis {
    type FormatOption = DefaultFormatting;
    type ValueType = f64;

    #[expect(clippy::cast_possible_truncation, reason = "a pixel within the limits")]
    fn map(&self, value: &f64, (from, to): (i32, i32)) -> i32 {
        let share = (value - self.range.start) / (self.range.end - self.range.start);
        from + (share * f64::from(to - from)).round() as i32
    }

    fn key_points<Hint: KeyPointHint>(&self, _: Hint) -> Vec<f64> {
        self.labels.clone()
    }

    fn range(&self) -> Range<f64> {
        self.range.clone()
    }
}

/// One curve, drawn in both panels.
struct Curve<'a> {
    name: String,
    colour: RGBColor,
    total: &'a Histogram<u64>,
    points: &'a [Point],
    /// The origin of its time axis.
    zero: Timestamp,
}

/// An event that the plot marks and lists.
struct Event {
    /// Its place on the time axis.
    seconds: f64,
    text: String,
}

/// The events within `time`, in order. Several servers report the same change, so a text that comes again within a
/// second is left out.
fn events_shown(mut events: Vec<Event>, time: &Range<f64>) -> Vec<Event> {
    events.retain(|event| (time.start..=time.end).contains(&event.seconds));
    events.sort_by(|one, two| one.seconds.total_cmp(&two.seconds));
    let mut last_seen = std::collections::BTreeMap::new();
    let mut shown = Vec::new();
    for event in events {
        let before = last_seen.insert(event.text.clone(), event.seconds);
        if before.is_none_or(|before| event.seconds - before >= 1.0) {
            shown.push(event);
        }
    }
    shown
}

/// Draws logs, each with its name, as one SVG.
///
/// # Errors
/// [`PlotError`], which only a defect of the drawing causes.
pub fn svg(logs: &[(String, Log)]) -> Result<String, PlotError> {
    svg_of_part(logs, &zeros(logs.iter().map(|(_, log)| log)), false)
}

/// Draws logs whose times count from `zeros`. If they are a stretch of longer logs, the time axis shows only that.
pub fn svg_of_part(logs: &[(String, Log)], zeros: &[Timestamp], is_stretch: bool) -> Result<String, PlotError> {
    let mut curves = Vec::new();
    let mut events = Vec::new();
    for ((name, log), zero) in logs.iter().zip(zeros) {
        for series in log.series.iter().filter(|series| !series.total.is_empty()) {
            let name = series.tag.as_ref().map_or_else(|| name.clone(), |tag| format!("{name}: {tag}"));
            let colour = COLOURS[curves.len() % COLOURS.len()];
            curves.push(Curve {
                name: plain(&name),
                colour,
                total: &series.total,
                points: series.without_stub(),
                zero: *zero,
            });
        }
        events.extend(log.events.iter().map(|(at, text)| Event { seconds: seconds(*at, *zero), text: plain(text) }));
    }
    let time = time_shown(&curves, &events, is_stretch);
    let events = events_shown(events, &time);
    let events_listed = events.len().min(EVENTS_MAX);
    let legend_height = rows(curves.len()) * LINE + 16;
    let list_height = if events.is_empty() { 8 } else { u32::try_from(events_listed + 1).unwrap_or(1) * LINE + 16 };
    let mut text = String::new();
    {
        let root =
            SVGBackend::with_string(&mut text, (WIDTH, legend_height + 2 * PANEL + list_height)).into_drawing_area();
        root.fill(&WHITE)?;
        let (legend_area, rest) = root.split_vertically(legend_height);
        let (distribution_area, rest) = rest.split_vertically(PANEL);
        let (time_area, list_area) = rest.split_vertically(PANEL);
        draw_legend(&legend_area, &curves)?;
        draw_distribution(&distribution_area, &curves)?;
        draw_over_time(&time_area, &curves, &events, time)?;
        draw_event_list(&list_area, &events)?;
        root.present()?;
    }
    Ok(text.replacen('>', &format!(">\n{MARK}"), 1))
}

/// The time origin of each log: the earliest start among the logs that overlap.
pub fn zeros<'a>(logs: impl Iterator<Item = &'a Log>) -> Vec<Timestamp> {
    let times = |log: &Log| {
        let start = log.points().map(|point| point.at).min().or_else(|| log.events.first().map(|(at, _)| *at));
        // A server's start comes just before its first row.
        let near = |at: &Timestamp| start.is_some_and(|start| start.since(*at) <= Span::secs(2));
        let start = log.events.iter().map(|(at, _)| *at).filter(near).chain(start).min();
        let end = log.points().map(Point::end).max();
        start.unwrap_or_default()..end.or(start).unwrap_or_default()
    };
    let mut all: Vec<(usize, Range<Timestamp>)> = logs.map(times).enumerate().collect();
    all.sort_by_key(|(_, time)| time.start);
    let mut zeros = vec![Timestamp::default(); all.len()];
    let mut zero = Timestamp::default();
    let mut until = Timestamp::default();
    for (index, Range { start, end }) in all {
        if start >= until {
            zero = start;
        }
        until = until.max(end);
        zeros[index] = zero;
    }
    zeros
}

/// Rows of the legend: two names each.
fn rows(curves: usize) -> u32 {
    u32::try_from(curves.div_ceil(2)).unwrap_or(u32::MAX / LINE / 2)
}

fn draw_legend(area: &Area<'_>, curves: &[Curve<'_>]) -> Result<(), PlotError> {
    for (index, curve) in (0_i32..).zip(curves) {
        let x = 70 + index % 2 * 460;
        let y = 16 + index / 2 * 20;
        area.draw(&PathElement::new(vec![(x, y), (x + 24, y)], curve.colour.stroke_width(3)))?;
        area.draw(&Text::new(marks::tail(&curve.name, 430), (x + 32, y - 7), ("sans-serif", 14)))?;
    }
    Ok(())
}

fn draw_distribution(area: &Area<'_>, curves: &[Curve<'_>]) -> Result<(), PlotError> {
    let count_max = curves.iter().map(|curve| curve.total.len()).max().unwrap_or(1);
    // The horizontal axis counts nines: 2 stands for 99 %, and 3 for 99.9 %.
    let end = digits(count_max).clamp(1.0, 7.0);
    let values = curves.iter().flat_map(|curve| [curve.total.min(), curve.total.max()]);
    let range = latencies(values);
    let shares = shares(end);
    let mut chart = ChartBuilder::on(area)
        .margin_left(8)
        .margin_right(24)
        .x_label_area_size(46)
        .y_label_area_size(74)
        .build_cartesian_2d(Axis { range: 0.0..end, labels: shares }, Axis { labels: steps(&range), range })?;
    chart
        .configure_mesh()
        .light_line_style(TRANSPARENT)
        .x_desc("share of requests that took no longer")
        .y_desc("latency")
        .x_label_formatter(&|nines| share(*nines))
        .y_label_formatter(&|at| latency(*at))
        .label_style(("sans-serif", 14))
        .axis_desc_style(("sans-serif", 14))
        .draw()?;
    for curve in curves {
        let end = digits(curve.total.len()).min(end);
        let points = (0..=400_u32).map(|step| {
            let nines = end * f64::from(step) / 400.0;
            (nines, log(curve.total.value_at_quantile(1.0 - 10_f64.powf(-nines))))
        });
        chart.draw_series(LineSeries::new(points, curve.colour.stroke_width(2)))?;
    }
    Ok(())
}

/// The title of the time axis. It names the time of day if all curves share their origin.
fn time_title(curves: &[Curve<'_>]) -> String {
    match curves.first().filter(|first| is_dated(first.zero) && curves.iter().all(|curve| curve.zero == first.zero)) {
        Some(first) => {
            let second = first.zero.get() / 1_000_000_000;
            format!("time, seconds since {:02}:{:02}:{:02} UTC", second / 3_600 % 24, second / 60 % 60, second % 60)
        }
        None => "time, seconds".to_owned(),
    }
}

fn draw_over_time(area: &Area<'_>, curves: &[Curve<'_>], events: &[Event], time: Range<f64>) -> Result<(), PlotError> {
    let values = curves.iter().flat_map(|curve| curve.points).filter(|point| point.count > 0);
    let range = latencies(values.flat_map(|point| [point.p50(), point.p99()]));
    let mut chart = ChartBuilder::on(area)
        .margin_top(34)
        .margin_left(8)
        .margin_right(24)
        .x_label_area_size(46)
        .y_label_area_size(74)
        .build_cartesian_2d(time, Axis { labels: steps(&range), range: range.clone() })?;
    chart
        .configure_mesh()
        .light_line_style(TRANSPARENT)
        .x_labels(10)
        .x_desc(time_title(curves))
        .y_desc("latency: p99 (thick), median (thin)")
        .x_label_formatter(&|at| format!("{}", (at * 1e3).round() / 1e3))
        .y_label_formatter(&|at| latency(*at))
        .label_style(("sans-serif", 14))
        .axis_desc_style(("sans-serif", 14))
        .draw()?;
    let (left, top) = area.get_base_pixel();
    let mark_columns: Vec<i32> =
        events.iter().map(|event| chart.backend_coord(&(event.seconds, range.end)).0 - left).collect();
    let pixel_rows = chart.plotting_area().get_pixel_range().1;
    // The marks come first, because many of them would hide the curves.
    draw_marks(area, &mark_columns, pixel_rows.start - top..pixel_rows.end - top)?;
    for curve in curves {
        for (width, percentile) in [(2, Point::p99 as fn(&Point) -> u64), (1, Point::p50)] {
            // Where nothing was recorded there is a gap, not a line.
            let samples = plot_points(curve, percentile);
            let stretches = samples.split(|(_, ns)| ns.is_none());
            for stretch in stretches.filter(|stretch| !stretch.is_empty()) {
                let points = stretch.iter().filter_map(|&(seconds, ns)| Some((seconds, log(ns?))));
                chart.draw_series(LineSeries::new(points.clone(), curve.colour.stroke_width(width)))?;
                // A line through one point would not be visible.
                if let [alone] = points.collect::<Vec<_>>()[..] {
                    chart.draw_series([Circle::new(alone, width + 1, curve.colour.filled())])?;
                }
            }
        }
    }
    Ok(())
}

/// Draws a line at each of `xs`, and above the lines their numbers.
fn draw_marks(area: &Area<'_>, xs: &[i32], ys: Range<i32>) -> Result<(), PlotError> {
    let grey = RGBColor(110, 110, 110).stroke_width(1);
    let mut apart = xs.to_vec();
    apart.dedup_by(|x, before| *x - *before < 3);
    for x in apart {
        area.draw(&DashedPathElement::new(vec![(x, ys.start), (x, ys.end)], 4, 4, grey))?;
    }
    for label in marks::labels(xs, WIDTH.cast_signed()) {
        let first = xs[label.marks.start];
        let last = xs[label.marks.end - 1];
        let bracket = vec![(first, ys.start), (first, ys.start - 4), (last, ys.start - 4), (last, ys.start)];
        area.draw(&PathElement::new(bracket, grey))?;
        area.draw(&Text::new(label.text, (label.pixels.start, ys.start - 17), ("sans-serif", 13)))?;
    }
    Ok(())
}

/// Draws the numbered list of events.
fn draw_event_list(area: &Area<'_>, events: &[Event]) -> Result<(), PlotError> {
    let decimals = if events.windows(2).any(|pair| pair[1].seconds - pair[0].seconds < 0.1) { 3 } else { 1 };
    let listed = (1..=EVENTS_MAX)
        .zip(events)
        .map(|(number, Event { seconds, text })| format!("{number}: {seconds:.decimals$} s, {text}"));
    let more = events.get(EVENTS_MAX).map(|Event { seconds, .. }| {
        format!(
            "and {} more from {seconds:.decimals$} s on: choose a shorter time with --from and --to",
            events.len() - EVENTS_MAX
        )
    });
    for (line, text) in (0_i32..).zip(listed.chain(more)) {
        area.draw(&Text::new(marks::head(&text, 920), (74, 12 + line * 20), ("sans-serif", 14)))?;
    }
    Ok(())
}

/// Converts a curve's rows to plot points. Rows that share a point contribute their maximum.
fn plot_points(curve: &Curve<'_>, value: fn(&Point) -> u64) -> Vec<(f64, Option<u64>)> {
    let together = curve.points.len().div_ceil(POINTS_MAX).max(1);
    let point = |points: &[Point]| {
        let middle = points[points.len() / 2];
        let at = seconds(middle.at, curve.zero) + float(middle.length.get()) / 2e9;
        (at, points.iter().filter(|point| point.count > 0).map(value).max())
    };
    let mut drawn = Vec::new();
    let gap_begins = |last: &Point| last.at.get().saturating_add(last.length.get().saturating_mul(2));
    let mut previous_row = None;
    for points in curve.points.chunks(together) {
        // Servers write no row for a second without requests. A point without a value breaks the line there.
        if previous_row.is_some_and(|last| points[0].at.get() > gap_begins(last)) {
            drawn.push((seconds(points[0].at, curve.zero), None));
        }
        drawn.push(point(points));
        previous_row = points.last();
    }
    drawn
}

fn seconds(at: Timestamp, zero: Timestamp) -> f64 {
    (float(at.since(zero).get()) - float(zero.since(at).get())) / 1e9
}

/// The range of the time axis: from 0 to the end of the last row, or all that there is of a stretch.
fn time_shown(curves: &[Curve<'_>], events: &[Event], is_stretch: bool) -> Range<f64> {
    let rows = curves.iter().flat_map(|curve| {
        curve.points.iter().flat_map(|point| [point.at, point.end()]).map(|at| seconds(at, curve.zero))
    });
    if !is_stretch {
        return 0.0..rows.fold(1.0, f64::max);
    }
    let times = rows.chain(events.iter().map(|event| event.seconds).filter(|seconds| *seconds >= 0.0));
    let start = times.clone().reduce(f64::min).unwrap_or(0.0);
    start..times.fold(start + 1.0, f64::max)
}

/// The range of the latency axis, in decimal logarithms of nanoseconds: the data plus a small margin.
fn latencies(values: impl Iterator<Item = u64>) -> Range<f64> {
    let mut least = f64::MAX;
    let mut most = f64::MIN;
    for value in values.map(log) {
        least = least.min(value);
        most = most.max(value);
    }
    if least > most { 3.0..6.0 } else { least - 0.1..most.max(least + 0.5) + 0.1 }
}

/// The decimal logarithm of a latency, which is raised to at least a microsecond.
fn log(value: u64) -> f64 {
    float(value.max(1_000)).log10()
}

#[expect(clippy::cast_precision_loss, reason = "for a picture")]
fn float(value: u64) -> f64 {
    value as f64
}

/// How many nines of percentile `count` values can resolve: 1,000 values resolve 99.9 %.
fn digits(count: u64) -> f64 {
    float(count.max(1)).log10()
}

/// Labels of the latency axis: 1, 2 and 5 of each decade, or fewer where there are many.
fn steps(range: &Range<f64>) -> Vec<f64> {
    let decades = range.end - range.start;
    let of_each: &[f64] = if decades > 5.0 {
        &[1.0]
    } else if decades > 3.0 {
        &[1.0, 3.0]
    } else {
        &[1.0, 2.0, 5.0]
    };
    let all = (0..=13).flat_map(|decade| of_each.iter().map(move |step| f64::from(decade) + step.log10()));
    all.filter(|step| range.contains(step)).collect()
}

/// Labels of the share axis: 0, 50, 90, 99, 99.9 % and so on.
fn shares(end: f64) -> Vec<f64> {
    let nines = (1..=7).map(f64::from);
    [0.0, 2_f64.log10()].into_iter().chain(nines).filter(|at| *at <= end).collect()
}

fn share(at: f64) -> String {
    let decimals = (2..=7).take_while(|nines| f64::from(*nines) < at.round()).count();
    format!("{:.decimals$} %", 100.0 - 100.0 * 10_f64.powf(-at))
}

fn latency(at: f64) -> String {
    let ns = 10_f64.powf(at);
    let (value, unit) = match ns {
        ..999.0 => (ns, "ns"),
        ..999e3 => (ns / 1e3, "us"),
        ..999e6 => (ns / 1e6, "ms"),
        _ => (ns / 1e9, "s"),
    };
    format!("{} {unit}", (value * 10.0).round() / 10.0)
}

/// Replaces control characters, so that text from a file fits on one line of a plot or page.
#[must_use]
pub fn plain(text: &str) -> String {
    text.chars().map(|c| if c.is_control() { ' ' } else { c }).collect()
}

#[cfg(test)]
mod tests {
    use ordain_types::Span;

    use super::*;
    use crate::histogram;
    use crate::series::Series;

    /// Ten seconds from `start_s` on, each with latencies from 100 us to 10 ms.
    fn log_from(start_s: u64) -> Log {
        let mut series = Series { tag: None, total: crate::sum(), points: Vec::new() };
        for second in 0..10 {
            let mut recorded = histogram();
            for value in 1..=100 {
                recorded.record(value * 100_000).unwrap();
            }
            let at = Timestamp::new((start_s + second) * 1_000_000_000);
            series.add(Span::secs(second), at, Span::secs(1), &recorded);
        }
        let events = vec![(Timestamp::new((start_s + 5) * 1_000_000_000), "epoch 2: <suspected>".to_owned())];
        Log { series: vec![series], events, is_cut: false }
    }

    #[test]
    fn picture_names_its_lines_axes_and_events_as_text() {
        let logs = [("a<b>.hlog".to_owned(), log_from(100)), ("b\u{1b}.hlog".to_owned(), log_from(1_000))];
        let picture = svg(&logs).unwrap();
        assert!(picture.starts_with("<svg") && picture.contains(MARK) && picture.trim_end().ends_with("</svg>"));
        for word in ["a&lt;b&gt;.hlog", "99.9 %", "5 ms", "time, seconds", "1: 5.0 s, epoch 2: &lt;suspected&gt;"] {
            assert!(picture.contains(word), "{word} is not in {picture}");
        }
        assert!(!picture.contains('\u{1b}'));
    }

    #[test]
    fn time_begins_with_the_earliest_of_logs_that_overlap() {
        let logs = [105, 100, 300].map(log_from);
        assert_eq!(zeros(logs.iter()), [100, 100, 300].map(|start| Timestamp::new(start * 1_000_000_000)));
    }

    #[test]
    fn labels_say_what_they_mean() {
        assert_eq!(
            [0.0, 2_f64.log10(), 1.0, 2.0, 3.0, 5.0].map(share),
            ["0 %", "50 %", "90 %", "99 %", "99.9 %", "99.999 %"]
        );
        assert_eq!([3.0, 5_f64.log10() + 5.0, 9.0].map(latency), ["1 us", "500 us", "1 s"]);
        assert_eq!(steps(&(3.0..4.1)).len(), 4);
    }
}
