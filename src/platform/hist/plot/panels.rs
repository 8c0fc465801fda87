//! Draws the panels of a plot: latency by percentile, and over time latency, hiccups and lost requests.
//!
//! **Limits.** Rows narrower than a pixel are combined, and their maximum is drawn.

use std::ops::Range;

use ordain_types::Span;
use ordain_types::duration::readable;
use plotters::prelude::*;

use super::axes::{Axis, Scale, TimeAxis, digits, float, nines_axis, seconds, share};
use super::canvas::{Area, FONT, LEFT, PlotError, RED, RIGHT};
use super::curves::Curve;
use super::marks::{self, Mark};
use crate::percentiles::{Percentile, Percentiles, requests_needed};
use crate::series::Point;

/// Maximum number of points in a line. More would be narrower than a pixel.
const POINTS_MAX: usize = 800;
/// The height of a panel's title.
const TITLE: u32 = 42;

/// Writes the title, and leaves `above` more pixels free under it.
pub(super) fn panel<'a, 'b, 'c>(
    area: &'a Area<'c>,
    title: &str,
    above: u32,
) -> Result<ChartBuilder<'a, 'b, SVGBackend<'c>>, PlotError> {
    area.draw(&Text::new(title, (LEFT, 20), ("sans-serif", 15, FontStyle::Bold)))?;
    let mut builder = ChartBuilder::on(area);
    builder.margin_top(TITLE + above).margin_right(RIGHT).x_label_area_size(46).y_label_area_size(LEFT);
    Ok(builder)
}

/// The band for lost requests, if the scale has one.
pub(super) fn band(scale: &Scale, across: &Range<f64>) -> Option<Rectangle<(f64, f64)>> {
    let band = scale.band()?;
    Some(Rectangle::new([(across.start, band.start), (across.end, band.end)], RED.mix(0.12).filled()))
}

pub(super) fn draw_distribution(area: &Area<'_>, curves: &[Curve<'_>]) -> Result<(), PlotError> {
    let requests_max = curves.iter().map(|curve| curve.series.requests()).max().unwrap_or(1);
    // The axis counts nines, so it ends between 90 % and 99.99999 %.
    let nines_max = digits(requests_max).clamp(1.0, 7.0);
    let lines: Vec<_> = curves.iter().map(|curve| distribution(curve, nines_max)).collect();
    let scale = Scale::of(&lines.iter().flatten().map(|(_, percentile)| *percentile).collect::<Vec<_>>());
    let mut chart = panel(area, "Latency by percentile", 0)?.build_cartesian_2d(nines_axis(nines_max), scale.axis())?;
    chart
        .configure_mesh()
        .light_line_style(TRANSPARENT)
        .x_desc("percentile (not drawn where there are too few requests)")
        .x_label_formatter(&|nines| share(*nines))
        .y_label_formatter(&|height| scale.label(*height))
        .label_style(FONT)
        .axis_desc_style(FONT)
        .draw()?;
    chart.draw_series(band(&scale, &(0.0..nines_max)))?;
    for (curve, line) in curves.iter().zip(lines) {
        let points = line.into_iter().filter_map(|(nines, percentile)| Some((nines, scale.height(percentile)?)));
        chart.draw_series(LineSeries::new(points, curve.colour.stroke_width(2)))?;
    }
    Ok(())
}

/// Samples a curve's percentiles in 400 steps, up to `end` nines or as far as it has enough requests. Two nines stand
/// for 99 %, and three for 99.9 %.
fn distribution(curve: &Curve<'_>, end: f64) -> Vec<(f64, Percentile)> {
    let end = digits(curve.series.requests()).min(end);
    let lost = curve.series.losses().total();
    let answered = curve.series.total.histogram();
    let point = |step: u32| {
        let nines = end * f64::from(step) / 400.0;
        (nines, Percentile::at_share(&answered, lost, 1.0 - 10_f64.powf(-nines)))
    };
    (0..=400).map(point).collect()
}

/// Which percentile a line over time shows.
type Choice = fn(Percentiles) -> Percentile;

/// A line that is drawn over time for each curve.
#[derive(Clone, Copy)]
struct TimeLine {
    width: u32,
    choice: Choice,
}

impl TimeLine {
    const P99: Self = Self { width: 2, choice: Percentiles::p99 };
    const MEDIAN: Self = Self { width: 1, choice: Percentiles::p50 };
    const MAX: Self = Self { width: 2, choice: Percentiles::max };

    fn value_at(self, point: &Point) -> Percentile {
        (self.choice)(point.percentiles.or_max())
    }
}

pub(super) fn draw_over_time(
    area: &Area<'_>,
    curves: &[Curve<'_>],
    marks: &[Mark],
    time: &TimeAxis,
) -> Result<(), PlotError> {
    // Among several curves, medians would double the lines.
    let (title, lines): (_, &[TimeLine]) = match curves {
        [_] => ("Latency over time: p99 (thick) and median (thin)", &[TimeLine::P99, TimeLine::MEDIAN]),
        _ => ("Latency over time: p99", &[TimeLine::P99]),
    };
    let rows = curves.iter().flat_map(|curve| curve.series.without_stub());
    let shown = rows.flat_map(|point| lines.iter().map(move |line| line.value_at(point)));
    let scale = Scale::of(&shown.collect::<Vec<_>>());
    let mut chart = panel(area, title, marks::height_above(marks))?.build_cartesian_2d(time.axis(), scale.axis())?;
    chart
        .configure_mesh()
        .light_line_style(TRANSPARENT)
        .x_desc(time.title())
        .x_label_formatter(&|at| time.label(*at))
        .y_label_formatter(&|height| scale.label(*height))
        .label_style(FONT)
        .axis_desc_style(FONT)
        .draw()?;
    chart.draw_series(band(&scale, &time.range))?;

    // Stalls are shaded over the whole height.
    let heights = chart.y_range();
    let shade = |time: Range<f64>| {
        Rectangle::new([(time.start, heights.start), (time.end, heights.end)], BLACK.mix(0.1).filled())
    };
    chart.draw_series(curves.iter().flat_map(stalls).map(shade))?;

    // The chart counts pixels from the corner of the whole plot, and the marks from that of `area`.
    let (left, top) = area.get_base_pixel();
    let mark_columns: Vec<i32> = marks.iter().map(|mark| chart.backend_coord(&(mark.seconds, 0.0)).0 - left).collect();
    let pixel_rows = chart.plotting_area().get_pixel_range().1;
    // The marks come first, because many of them would hide the curves.
    marks::draw(area, marks, &mark_columns, pixel_rows.start - top..pixel_rows.end - top)?;
    for curve in curves {
        for line in lines {
            draw_line(&mut chart, &scale, curve, *line)?;
        }
    }
    Ok(())
}

/// A chart of durations over time.
type TimeChart<'a, 'b> = ChartContext<'a, SVGBackend<'b>, Cartesian2d<Axis, Axis>>;

fn draw_line(chart: &mut TimeChart<'_, '_>, scale: &Scale, curve: &Curve<'_>, line: TimeLine) -> Result<(), PlotError> {
    // Where nothing was recorded there is a gap, not a line.
    let samples = plot_points(curve, |point| scale.height(line.value_at(point)));
    for stretch in samples.split(|(_, height)| height.is_none()).filter(|stretch| !stretch.is_empty()) {
        let points = stretch.iter().filter_map(|&(seconds, height)| Some((seconds, height?)));
        chart.draw_series(LineSeries::new(points.clone(), curve.colour.stroke_width(line.width)))?;
        // A line through one point would not be visible.
        if let [alone] = points.collect::<Vec<_>>()[..] {
            chart.draw_series([Circle::new(alone, line.width + 1, curve.colour.filled())])?;
        }
    }
    Ok(())
}

/// Draws how long the hosts of the loads paused. A peak that the latency shares is the host's, and not the cluster's.
pub(super) fn draw_hiccups(area: &Area<'_>, hiccups: &[Curve<'_>], time: &TimeAxis) -> Result<(), PlotError> {
    let rows = hiccups.iter().flat_map(|curve| curve.series.without_stub());
    let scale = Scale::of(&rows.map(|point| TimeLine::MAX.value_at(point)).collect::<Vec<_>>());
    let longest = hiccups.iter().map(|curve| curve.series.total.max()).max().unwrap_or(0);
    let title =
        format!("Pauses on the load generator's host: longest in each interval (maximum {})", readable(longest));
    let mut chart = panel(area, &title, 0)?.build_cartesian_2d(time.axis(), scale.axis())?;
    chart
        .configure_mesh()
        .light_line_style(TRANSPARENT)
        .x_label_formatter(&|at| time.label(*at))
        .y_label_formatter(&|height| scale.label(*height))
        .label_style(FONT)
        .draw()?;
    for curve in hiccups {
        draw_line(&mut chart, &scale, curve, TimeLine::MAX)?;
    }
    Ok(())
}

/// The times in which requests waited, and none was answered. A mere gap in the line would look like no load.
fn stalls(curve: &Curve<'_>) -> Vec<Range<f64>> {
    let has_victims = |point: &Point| point.losses.at_end().total() > 0;
    let stretches = curve.series.points.split(|point| point.count > 0).filter(|rows| rows.iter().any(has_victims));
    stretches.map(|rows| seconds(rows[0].at, curve.zero)..seconds(rows[rows.len() - 1].end(), curve.zero)).collect()
}

/// The line under the plot that explains the shade of stalls, if there are any.
pub(super) fn note_on_stalls(curves: &[Curve<'_>]) -> Option<String> {
    curves
        .iter()
        .any(|curve| !stalls(curve).is_empty())
        .then(|| "Grey marks the periods in which no request was answered.".to_owned())
}

/// The line under the plot that says where the line of p99 shows something else, if it does.
pub(super) fn note_on_p99(curves: &[Curve<'_>]) -> Option<String> {
    let mut rows = curves.iter().flat_map(|curve| curve.series.without_stub());
    let has_too_few = rows.any(|point| point.count > 0 && point.percentiles.p99() == Percentile::TooFew);
    let needed = requests_needed("p99");
    has_too_few
        .then(|| format!("For intervals with fewer than {needed} requests, the maximum is drawn instead of p99."))
}

/// How many rows make one point.
fn rows_together(points: &[Point]) -> usize {
    points.len().div_ceil(POINTS_MAX).max(1)
}

/// Converts a curve's rows to plot points. Rows that share a point contribute their maximum.
fn plot_points(curve: &Curve<'_>, height: impl Fn(&Point) -> Option<f64>) -> Vec<(f64, Option<f64>)> {
    let rows = curve.series.without_stub();
    let point = |points: &[Point]| {
        let middle = points[points.len() / 2];
        // The point lies in the middle of that row: half its length, converted from nanoseconds to seconds.
        let at = seconds(middle.at, curve.zero) + float(middle.length.get()) / 2e9;
        (at, points.iter().filter_map(&height).reduce(f64::max))
    };
    let mut drawn = Vec::new();
    let gap_begins = |last: &Point| last.at.get().saturating_add(last.length.get().saturating_mul(2));
    let mut previous_row = None;
    for points in rows.chunks(rows_together(rows)) {
        // Servers write no row for a second without requests. A point without a value breaks the line there.
        if previous_row.is_some_and(|last| points[0].at.get() > gap_begins(last)) {
            drawn.push((seconds(points[0].at, curve.zero), None));
        }
        drawn.push(point(points));
        previous_row = points.last();
    }
    drawn
}

pub(super) fn draw_losses(area: &Area<'_>, curves: &[Curve<'_>], time: &TimeAxis) -> Result<(), PlotError> {
    let bars: Vec<_> = curves.iter().map(loss_bars).collect();
    let top = bars.iter().flatten().map(|(_, per_s)| *per_s).fold(2.0, f64::max) * 1.1;
    let title = "Lost requests per second, at the time they were refused or timed out";
    let mut chart = panel(area, title, 0)?.build_cartesian_2d(time.axis(), 0.0..top)?;
    chart
        .configure_mesh()
        .light_line_style(TRANSPARENT)
        .y_labels(3)
        .x_label_formatter(&|at| time.label(*at))
        .y_label_formatter(&|per_s| format!("{per_s:.0}"))
        .label_style(FONT)
        .draw()?;
    // A single loss among many, or in a long run, must still be visible.
    let width_min = (time.range.end - time.range.start) / 400.0;
    let height_min = top / 25.0;
    for (curve, bars) in curves.iter().zip(bars) {
        let colour = if curves.len() == 1 { RED } else { curve.colour };
        chart.draw_series(bars.into_iter().map(|(Range { start, end }, per_s)| {
            Rectangle::new([(start.min(end - width_min), 0.0), (end, per_s.max(height_min))], colour.mix(0.6).filled())
        }))?;
    }
    Ok(())
}

/// The times in which a curve lost requests, and how many a second.
fn loss_bars(curve: &Curve<'_>) -> Vec<(Range<f64>, f64)> {
    let rows = &curve.series.points;
    let per_s = |point: &Point| {
        let is_last = rows.last().is_some_and(|last| std::ptr::eq(last, point));
        // What still waits in the last row never gets an answer, and so counts as lost.
        let losses = if is_last { point.losses.at_end() } else { point.losses };
        // A few timeouts in a short last row are no burst.
        float(losses.total()) * 1e9 / float(point.length.max(Span::millis(100)).get())
    };
    let bar = |points: &[Point]| {
        let time = seconds(points[0].at, curve.zero)..seconds(points[points.len() - 1].end(), curve.zero);
        (time, points.iter().map(per_s).fold(0.0, f64::max))
    };
    rows.chunks(rows_together(rows)).map(bar).filter(|(_, per_s)| *per_s > 0.0).collect()
}
