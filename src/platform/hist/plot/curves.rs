//! The curves of a plot, their colours, and the legend that names them.

use ordain_types::Timestamp;
use plotters::prelude::*;

use super::canvas::{Area, FONT, LEFT, LINE, PlotError, RED, plain};
use super::text;
use crate::losses::Losses;
use crate::percentiles::{NAMES, Percentiles, grouped};
use crate::series::{Log, Series};
use crate::total::Total;

/// A palette that colour-blind people can distinguish (Okabe and Ito).
pub(super) const COLOURS: [RGBColor; 7] = [
    RGBColor(0, 114, 178),
    RGBColor(213, 94, 0),
    RGBColor(0, 158, 115),
    RGBColor(204, 121, 167),
    RGBColor(86, 180, 233),
    RGBColor(230, 159, 0),
    RGBColor(90, 90, 90),
];

/// Where the legend's second column begins.
const SUMMARY_X: i32 = 520;

/// One series of one log, drawn in each panel.
pub(super) struct Curve<'a> {
    name: String,
    pub(super) colour: RGBColor,
    pub(super) series: &'a Series,
    /// The origin of its time axis.
    pub(super) zero: Timestamp,
    hiccups: Option<&'a Series>,
}

impl Curve<'_> {
    /// The pauses of the host on which these requests were measured, in the same colour.
    pub(super) fn hiccups(&self) -> Option<Self> {
        Some(Self { name: self.name.clone(), series: self.hiccups?, hiccups: None, ..*self })
    }
}

/// A curve for each series that has requests. Curves with the same name have the same colour.
pub(super) fn of<'a>(logs: &'a [(String, Log)], zeros: &[Timestamp]) -> Vec<Curve<'a>> {
    let drawn = |log: &'a Log| log.latencies().filter(|series| series.requests() > 0);
    // With more curves than colours, runs such as `old-1` to `old-5` share one.
    let is_crowded = logs.iter().flat_map(|(_, log)| drawn(log)).count() > COLOURS.len();
    let mut names: Vec<String> = Vec::new();
    let mut curves = Vec::new();
    for ((name, log), zero) in logs.iter().zip(zeros) {
        let name = if is_crowded { without_number(name) } else { name.clone() };
        for series in drawn(log) {
            let name = plain(&series.tag.as_ref().map_or_else(|| name.clone(), |tag| format!("{name}: {tag}")));
            let index = names.iter().position(|known| *known == name).unwrap_or(names.len());
            if index == names.len() {
                names.push(name.clone());
            }
            // A load's requests have no tag.
            let hiccups = log.hiccups().filter(|_| series.tag.is_none());
            curves.push(Curve { name, colour: COLOURS[index % COLOURS.len()], series, zero: *zero, hiccups });
        }
    }
    curves
}

/// Puts a star in place of the last number in the name of a file, but not of its directory.
fn without_number(name: &str) -> String {
    let is_digit = |character: char| character.is_ascii_digit();
    match name.rfind(is_digit) {
        Some(last) if !name[last..].contains('/') => {
            format!("{}*{}", name[..last].trim_end_matches(is_digit), &name[last + 1..])
        }
        _ => name.to_owned(),
    }
}

/// A line of the legend: the curves of one name together.
pub(super) struct Entry<'a> {
    name: &'a str,
    colour: RGBColor,
    curves: usize,
    answered: Total,
    losses: Losses,
}

pub(super) fn legend<'a>(curves: &'a [Curve<'_>]) -> Vec<Entry<'a>> {
    let mut entries: Vec<Entry<'a>> = Vec::new();
    for Curve { name, colour, series, .. } in curves {
        let index = entries.iter().position(|entry| entry.name == name).unwrap_or(entries.len());
        if index == entries.len() {
            entries.push(Entry { name, colour: *colour, curves: 0, answered: Total::default(), losses: Losses::NONE });
        }
        let entry = &mut entries[index];
        entry.curves += 1;
        entry.answered.add(&series.total.histogram());
        entry.losses = entry.losses.plus(series.losses());
    }
    entries
}

pub(super) fn draw_legend(area: &Area<'_>, entries: &[Entry<'_>]) -> Result<(), PlotError> {
    for (y, entry) in (18..).step_by(LINE as usize).zip(entries) {
        let name = if entry.curves > 1 { format!("{} ({} runs)", entry.name, entry.curves) } else { entry.name.into() };
        area.draw(&PathElement::new(vec![(LEFT, y), (LEFT + 24, y)], entry.colour.stroke_width(3)))?;
        area.draw(&Text::new(text::tail(&name, SUMMARY_X - LEFT - 40), (LEFT + 32, y - 6), FONT))?;
        let colour = if entry.losses.total() > 0 { RED } else { BLACK };
        area.draw(&Text::new(entry.summary(), (SUMMARY_X, y - 6), FONT.into_font().color(&colour)))?;
    }
    Ok(())
}

impl Entry<'_> {
    fn summary(&self) -> String {
        let lost = self.losses.total();
        let requests = self.answered.len().saturating_add(lost);
        if lost > 0 {
            return format!("{} of {} requests lost: {}", grouped(lost), grouped(requests), self.losses);
        }
        let mut summary = format!("{} requests", grouped(requests));
        let percentiles = NAMES.into_iter().zip(Percentiles::of(&self.answered.histogram(), 0).all());
        for (name, value) in percentiles.filter(|(name, _)| ["p50", "p99", "max"].contains(name)) {
            if value.ns().is_some() {
                summary += &format!(", {name} {value}");
            }
        }
        summary
    }
}
