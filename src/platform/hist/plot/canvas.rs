//! What all parts of a plot share: sizes in pixels, the font, and the error.

use plotters::coord::Shift;
use plotters::prelude::*;

pub(super) const WIDTH: i32 = 1_000;
/// The space left of a panel, and right of it.
pub(super) const LEFT: i32 = 82;
pub(super) const RIGHT: i32 = 24;
/// The height of a line of text.
pub(super) const LINE: u32 = 20;
pub(super) const FONT: (&str, u32) = ("sans-serif", 14);
/// The colour of lost requests.
pub(super) const RED: RGBColor = RGBColor(190, 20, 20);

/// Why a plot could not be drawn.
#[derive(Debug, thiserror::Error)]
#[error("cannot draw the plot: {0}")]
pub struct PlotError(String);

impl<E: std::error::Error + Send + Sync> From<DrawingAreaErrorKind<E>> for PlotError {
    fn from(error: DrawingAreaErrorKind<E>) -> Self {
        Self(error.to_string())
    }
}

pub(super) type Area<'a> = DrawingArea<SVGBackend<'a>, Shift>;

/// The height of so many lines of text.
pub(super) fn height(lines: usize) -> u32 {
    u32::from(u16::try_from(lines).unwrap_or(u16::MAX)) * LINE
}

/// Replaces the characters that would make text from a file more than one line of text in a plot or page: control
/// characters, those that XML forbids, and those that reverse the direction of what follows.
#[must_use]
pub fn plain(text: &str) -> String {
    let is_special = |c: char| {
        c.is_control() || matches!(c, '\u{fffe}' | '\u{ffff}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
    };
    text.replace(is_special, " ")
}
