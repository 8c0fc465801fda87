//! Draws what servers have measured over time: the parts of a request on top of each other, and the hosts' pauses.
//!
//! **Why means.** Percentiles of the parts would not add up.

use std::collections::BTreeMap;
use std::ops::Range;

use ordain_types::Timestamp;
use plotters::prelude::*;

use super::axes::{TimeAxis, float, seconds};
use super::canvas::{Area, FONT, LEFT, PlotError};
use super::curves::COLOURS;
use super::panels::panel;
use super::text;
use crate::activity::{Activity, PARTS, part_name};
use crate::explain::words;
use crate::series::Log;

/// The most columns of a panel, and the shortest time that one stands for, which is that of a server's interval.
const COLUMNS_MAX: f64 = 300.0;
const COLUMN_S: f64 = 5.0;
/// The height of the line that names the colours.
const KEY: u32 = 22;

/// The intervals that fall into one column.
pub(super) struct Column<'a> {
    time: Range<f64>,
    activities: Vec<&'a Activity>,
}

/// The servers' intervals by column, in the order of time.
pub(super) fn columns<'a>(logs: &'a [(String, Log)], zeros: &[Timestamp], time: &Range<f64>) -> Vec<Column<'a>> {
    let width = ((time.end - time.start) / COLUMNS_MAX / COLUMN_S).ceil() * COLUMN_S;
    let mut columns: BTreeMap<u64, Column<'a>> = BTreeMap::new();
    for ((_, log), zero) in logs.iter().zip(zeros) {
        for activity in &log.activities {
            let start = seconds(activity.at, *zero).max(time.start);
            let end = seconds(activity.end(), *zero).min(time.end);
            if start >= end {
                continue;
            }
            // Servers cut their intervals by the wall clock, so columns are cut by it too.
            let phase = float(zero.get()) / 1e9 % width;
            let index = ((start.midpoint(end) + phase) / width).floor();
            // The bits of floats that are not negative are in the order of their values.
            let column = columns.entry(index.to_bits()).or_insert(Column { time: start..end, activities: Vec::new() });
            column.time = column.time.start.min(start)..column.time.end.max(end);
            column.activities.push(activity);
        }
    }
    columns.into_values().collect()
}

impl Column<'_> {
    /// The mean of each part, in microseconds.
    fn parts(&self) -> [f64; PARTS.len()] {
        let sampled = || self.activities.iter().filter(|activity| activity.samples > 0);
        let requests: f64 = sampled().map(|activity| float(activity.answered)).sum();
        let sum = |index: usize| sampled().map(|it| float(it.parts_us[index]) * float(it.answered)).sum::<f64>();
        std::array::from_fn(|index| sum(index) / requests.max(1.0))
    }

    /// The share of the time for which a server's host was paused.
    fn paused(&self, server: u8) -> Option<f64> {
        let own = || self.activities.iter().filter(|activity| activity.server == server);
        let ms: f64 = own().map(|activity| float(activity.ms)).sum();
        (ms > 0.0).then(|| (own().map(|activity| float(activity.paused_ms)).sum::<f64>() / ms).min(1.0))
    }
}

/// Names the colours, under a panel's title.
fn draw_key(area: &Area<'_>, names: impl Iterator<Item = String>) -> Result<(), PlotError> {
    let mut x = LEFT;
    for (name, colour) in names.zip(COLOURS) {
        area.draw(&Rectangle::new([(x, 42), (x + 12, 54)], colour.filled()))?;
        area.draw(&Text::new(name.as_str(), (x + 18, 42), FONT))?;
        x += text::pixels(&name) + 44;
    }
    Ok(())
}

pub(super) fn draw_parts(area: &Area<'_>, columns: &[Column<'_>], time: &TimeAxis) -> Result<(), PlotError> {
    let top = columns.iter().map(|column| column.parts().iter().sum()).fold(1.0, f64::max) * 1.05;
    let title = "Where requests spent their time in the cluster: the mean of each part";
    let mut chart = panel(area, title, KEY)?.build_cartesian_2d(time.axis(), 0.0..top)?;
    chart
        .configure_mesh()
        .light_line_style(TRANSPARENT)
        .y_labels(5)
        .x_label_formatter(&|at| time.label(*at))
        .y_label_formatter(&|us| words::time(*us))
        .label_style(FONT)
        .draw()?;
    draw_key(area, PARTS.into_iter().map(part_name))?;
    for column in columns {
        let mut bottom = 0.0;
        for (part, colour) in column.parts().into_iter().zip(COLOURS).filter(|(part, _)| *part > 0.0) {
            let corners = [(column.time.start, bottom), (column.time.end, bottom + part)];
            chart.draw_series([Rectangle::new(corners, colour.filled())])?;
            bottom += part;
        }
    }
    Ok(())
}

pub(super) fn draw_pauses(area: &Area<'_>, columns: &[Column<'_>], time: &TimeAxis) -> Result<(), PlotError> {
    let mut servers: Vec<u8> = columns.iter().flat_map(|it| &it.activities).map(|activity| activity.server).collect();
    servers.sort_unstable();
    servers.dedup();
    let shares = columns.iter().flat_map(|column| servers.iter().filter_map(|server| column.paused(*server)));
    let top = shares.fold(0.01, f64::max) * 1.05;
    let title = "Pauses on the servers' hosts: share of the time";
    let mut chart = panel(area, title, KEY)?.build_cartesian_2d(time.axis(), 0.0..top)?;
    chart
        .configure_mesh()
        .light_line_style(TRANSPARENT)
        .y_labels(4)
        .x_label_formatter(&|at| time.label(*at))
        .y_label_formatter(&|share| words::percent(*share))
        .label_style(FONT)
        .draw()?;
    draw_key(area, servers.iter().map(|server| format!("server {server}")))?;
    for (server, colour) in servers.iter().zip(COLOURS) {
        for column in columns {
            let Some(share) = column.paused(*server) else { continue };
            let step = vec![(column.time.start, share), (column.time.end, share)];
            chart.draw_series([PathElement::new(step, colour.stroke_width(3))])?;
        }
    }
    Ok(())
}
