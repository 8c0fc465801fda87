//! Draws the capacity curve of a load test: latency, and the rate that was ordered, against the rate that was offered.
//!
//! **Why brief steps stand apart.** Queues hide an overload for a moment, and one stall spoils a whole brief step. So
//! the lines join only the longer steps, and the others are hollow dots.
//! **Not here**: which rates were tried, and what the result is (`cli::load`).

use plotters::coord::ranged1d::Ranged as _;
use plotters::coord::types::RangedCoordf64;
use plotters::prelude::*;

use super::axes::{Axis, Scale, steps};
use super::canvas::{Area, FONT, LEFT, LINE, PlotError, RED, RIGHT, WIDTH, height, plain};
use super::curves::COLOURS;
use super::panels::{band, panel};
use super::{marked, text};
use crate::percentiles::{Percentile, Percentiles, grouped};

const LATENCY_PANEL: u32 = 400;
const RATE_PANEL: u32 = 270;
/// Rates that span more than this factor get a logarithmic axis.
const LINEAR_SPAN_MAX: f64 = 25.0;
const GREY: RGBColor = RGBColor(130, 130, 130);

/// A percentile that is drawn.
struct Line {
    name: &'static str,
    colour: RGBColor,
    value: fn(Percentiles) -> Percentile,
}

const LINES: [Line; 3] = [
    Line { name: "p50", colour: COLOURS[2], value: Percentiles::p50 },
    Line { name: "p99", colour: COLOURS[0], value: Percentiles::p99 },
    Line { name: "p99.9", colour: COLOURS[3], value: Percentiles::p999 },
];

/// What was measured at one rate.
#[derive(Clone, Copy, Debug)]
pub struct Step {
    /// Requests per second that were offered; above 0.
    pub rate: f64,
    /// Requests per second that were ordered.
    pub ordered_per_s: f64,
    /// The latency of all offered requests.
    pub latency: Percentiles,
    /// Whether it ran only for a moment.
    pub is_brief: bool,
    /// Whether it met its targets.
    pub has_passed: bool,
}

/// All that the picture shows.
#[derive(Debug, Default)]
pub struct Capacity {
    /// The lines of the heading.
    pub title: Vec<String>,
    /// In the order of their rates.
    pub steps: Vec<Step>,
    /// The names of percentiles, each with its target in nanoseconds.
    pub targets: Vec<(&'static str, u64)>,
    /// The highest rate that met the targets.
    pub best: Option<f64>,
    /// The lines under the picture.
    pub notes: Vec<String>,
}

/// Gives rates their places on an axis.
#[derive(Clone, Copy)]
struct Rates {
    lowest: f64,
    highest: f64,
    is_logarithmic: bool,
}

impl Rates {
    fn of(all: &[Step]) -> Self {
        let highest = all.iter().map(|step| step.rate).fold(1.0, f64::max);
        let lowest = all.iter().map(|step| step.rate).fold(highest, f64::min);
        // Brief steps count only if there are no others, since a search begins far below its result.
        let lowest_long = all.iter().filter(|step| !step.is_brief).map(|step| step.rate).reduce(f64::min);
        Self { lowest, highest, is_logarithmic: highest > LINEAR_SPAN_MAX * lowest_long.unwrap_or(lowest) }
    }

    fn place(self, rate: f64) -> f64 {
        // The axis of `steps` begins at 1, so rates count in hundredths. A rate of 0 is put on the edge.
        if self.is_logarithmic { (100.0 * rate.max(self.lowest / 1.5)).log10() } else { rate }
    }

    fn axis(self, labels_max: usize) -> Axis {
        let range = self.place(0.0)..self.place(self.highest * if self.is_logarithmic { 1.5 } else { 1.06 });
        let linear_labels = || RangedCoordf64::from(range.clone()).key_points(labels_max);
        let labels = if self.is_logarithmic { steps(&range) } else { linear_labels() };
        Axis::new(range, labels)
    }

    fn label(self, place: f64) -> String {
        let rate = if self.is_logarithmic { 10_f64.powf(place) / 100.0 } else { place };
        grouped((rate * 100.0).round() / 100.0)
    }
}

impl Capacity {
    /// The picture as SVG.
    ///
    /// # Errors
    /// [`PlotError`], which only a defect of the drawing causes.
    pub fn svg(&self) -> Result<String, PlotError> {
        let rates = Rates::of(&self.steps);
        let title_height = height(self.title.len()) + 10;
        let whole_height = title_height + LATENCY_PANEL + RATE_PANEL + height(self.notes.len()) + 16;
        let mut picture = String::new();
        {
            let root = SVGBackend::with_string(&mut picture, (WIDTH.cast_unsigned(), whole_height)).into_drawing_area();
            root.fill(&WHITE)?;
            let (title_area, rest) = root.split_vertically(title_height);
            let (latency_area, rest) = rest.split_vertically(LATENCY_PANEL);
            let (rate_area, note_area) = rest.split_vertically(RATE_PANEL);
            draw_lines(&title_area, &self.title, &("sans-serif", 18, FontStyle::Bold).into())?;
            self.draw_latency(&latency_area, rates)?;
            self.draw_ordered(&rate_area, rates)?;
            draw_lines(&note_area, &self.notes, &FONT.into())?;
            root.present()?;
        }
        Ok(marked(&picture))
    }

    fn draw_latency(&self, area: &Area<'_>, rates: Rates) -> Result<(), PlotError> {
        let measured = self.steps.iter().flat_map(|step| LINES.map(|line| (line.value)(step.latency)));
        let targets = self.targets.iter().map(|(_, ns)| Percentile::Took(*ns));
        let scale = Scale::of(&measured.chain(targets).collect::<Vec<_>>());
        let across = rates.axis(0).range();
        let heights = scale.axis().range();
        let mut chart = panel(area, "Latency by rate", 0)?.build_cartesian_2d(rates.axis(10), scale.axis())?;
        chart
            .configure_mesh()
            .light_line_style(TRANSPARENT)
            .x_desc("offered requests per second")
            .x_label_formatter(&|place| rates.label(*place))
            .y_label_formatter(&|height| scale.label(*height))
            .label_style(FONT)
            .axis_desc_style(FONT)
            .draw()?;
        chart.draw_series(band(&scale, &across))?;
        let mut legend = Vec::new();
        for Line { name, colour, value } in LINES {
            let point = |step: &Step| Some((rates.place(step.rate), scale.height(value(step.latency))?));
            let long = self.steps.iter().filter(|step| !step.is_brief);
            chart.draw_series(LineSeries::new(long.filter_map(point), colour.stroke_width(2)))?;
            chart.draw_series(self.steps.iter().filter_map(|step| Some(dot(point(step)?, step, colour))))?;
            legend.push((name.to_owned(), colour, Stroke::Solid));

            let target = self.targets.iter().find(|(of, _)| *of == name);
            if let Some(height) = target.and_then(|(_, ns)| scale.height(Percentile::Took(*ns))) {
                chart.draw_series(dashed([(across.start, height), (across.end, height)], colour))?;
                legend.push((format!("{name} target"), colour, Stroke::Dashed));
            }
        }
        if let Some(best) = self.best {
            let place = rates.place(best);
            chart.draw_series(dashed([(place, heights.start), (place, heights.end)], BLACK))?;
            legend.push((format!("{}/s", grouped(best.round())), BLACK, Stroke::Dashed));
        }
        draw_legend(area, &legend)
    }

    fn draw_ordered(&self, area: &Area<'_>, rates: Rates) -> Result<(), PlotError> {
        let across = rates.axis(0).range();
        // An overloaded cluster may order less than the lowest rate that was offered.
        let ordered = self.steps.iter().map(|step| step.ordered_per_s).filter(|ordered| *ordered > 0.0);
        let heights = Rates { lowest: ordered.fold(rates.lowest, f64::min), ..rates };
        let mut chart = panel(area, "Ordered per second", 0)?.build_cartesian_2d(rates.axis(10), heights.axis(6))?;
        chart
            .configure_mesh()
            .light_line_style(TRANSPARENT)
            .x_desc("offered requests per second")
            .x_label_formatter(&|place| rates.label(*place))
            .y_label_formatter(&|place| rates.label(*place))
            .label_style(FONT)
            .axis_desc_style(FONT)
            .draw()?;
        chart.draw_series(dashed([(across.start, across.start), (across.end, across.end)], GREY))?;
        // By chance, a few more requests may be due in a step than its rate says.
        let point = |step: &Step| (rates.place(step.rate), heights.place(step.ordered_per_s).min(across.end));
        let long = self.steps.iter().filter(|step| !step.is_brief);
        chart.draw_series(LineSeries::new(long.map(point), GREY.stroke_width(2)))?;
        let colour = |step: &Step| if step.has_passed { COLOURS[0] } else { RED };
        chart.draw_series(self.steps.iter().map(|step| dot(point(step), step, colour(step))))?;
        let legend =
            [("passed", COLOURS[0], Stroke::Dot), ("missed", RED, Stroke::Dot), ("all ordered", GREY, Stroke::Dashed)];
        draw_legend(area, &legend.map(|(name, colour, stroke)| (name.to_owned(), colour, stroke)))
    }
}

fn dot(at: (f64, f64), step: &Step, colour: RGBColor) -> Circle<(f64, f64), u32> {
    Circle::new(at, 4, if step.is_brief { colour.stroke_width(1) } else { colour.filled() })
}

/// A dashed line between two points of a chart.
fn dashed([from, to]: [(f64, f64); 2], colour: RGBColor) -> impl Iterator<Item = PathElement<(f64, f64)>> {
    const DASHES: u32 = 50;
    let at = move |dashes: f64| {
        let share = dashes / f64::from(DASHES);
        (from.0 + share * (to.0 - from.0), from.1 + share * (to.1 - from.1))
    };
    (0..DASHES).map(f64::from).map(move |dash| PathElement::new([at(dash), at(dash + 0.6)], colour))
}

/// How an entry of a legend is drawn.
#[derive(Clone, Copy)]
enum Stroke {
    Solid,
    Dashed,
    Dot,
}

/// Writes the legend beside a panel's title, so that it ends at the panel's right edge.
fn draw_legend(area: &Area<'_>, entries: &[(String, RGBColor, Stroke)]) -> Result<(), PlotError> {
    const Y: i32 = 26;
    let width = |name: &str| text::pixels(name) + 44;
    let mut x = WIDTH - RIGHT - entries.iter().map(|(name, ..)| width(name)).sum::<i32>();
    for (name, colour, stroke) in entries {
        match stroke {
            Stroke::Solid => area.draw(&PathElement::new([(x, Y), (x + 22, Y)], colour.stroke_width(3)))?,
            Stroke::Dashed => {
                area.draw(&PathElement::new([(x, Y), (x + 8, Y)], colour))?;
                area.draw(&PathElement::new([(x + 14, Y), (x + 22, Y)], colour))?;
            }
            Stroke::Dot => area.draw(&Circle::new((x + 16, Y), 4, colour.filled()))?,
        }
        area.draw(&Text::new(name.as_str(), (x + 28, Y - 6), FONT))?;
        x += width(name);
    }
    Ok(())
}

fn draw_lines(area: &Area<'_>, lines: &[String], font: &FontDesc<'_>) -> Result<(), PlotError> {
    for (y, line) in (12..).step_by(LINE as usize).zip(lines) {
        area.draw(&Text::new(text::head(&plain(line), WIDTH - LEFT - 6), (LEFT, y), font.clone()))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn step(rate: f64, lost: u64) -> Step {
        let mut answered = crate::histogram();
        answered.record_n(2_000_000, 1_000).unwrap();
        let latency = Percentiles::of(&answered, lost);
        Step { rate, ordered_per_s: if lost > 0 { 0.0 } else { rate }, latency, is_brief: false, has_passed: lost == 0 }
    }

    #[test]
    fn any_steps_make_a_picture_whose_words_are_text() {
        for (rates, label) in [(&[][..], "1"), (&[500.0], "500"), (&[1e3, 4e3], "4,000"), (&[0.5, 1e6], "100,000")] {
            let steps = rates.iter().zip([0, 500]).map(|(rate, lost)| step(*rate, lost)).collect();
            let title = vec!["a<b>\u{ffff}\u{1b}".to_owned()];
            let capacity = Capacity { title, steps, targets: vec![("p99.9", 5_000_000)], ..Capacity::default() };
            let picture = capacity.svg().unwrap();
            for words in ["a&lt;b&gt;", "p99.9 target", super::super::MARK, &format!("\n{label}\n")] {
                assert!(picture.contains(words), "{words} is not in {picture}");
            }
            assert_eq!(picture.contains("\nlost\n"), rates.len() > 1);
            assert!(!picture.contains(['\u{ffff}', '\u{1b}']));
        }
    }
}
