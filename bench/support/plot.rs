//! Plots the rates of rare events on a logarithmic scale, with their confidence bounds.
//!
//! **What is shown.** A dot is an observed rate, and its bar spans the bounds (95 % each way). If no event was
//! observed, an open triangle at the upper bound points down.

use std::fmt::Write as _;

use ordain_stats::poisson_bounds::Share;

/// One line: its name, and the rates found at each position on the horizontal axis.
pub(crate) struct Line {
    pub(crate) name: String,
    pub(crate) points: Vec<(f64, Share)>,
}

/// What is written at the axes.
pub(crate) struct Axes {
    pub(crate) across: &'static str,
    pub(crate) up: &'static str,
}

const WIDTH: f64 = 860.0;
const HEIGHT: f64 = 460.0;
const LEFT: f64 = 70.0;
const RIGHT: f64 = 610.0;
const TOP: f64 = 20.0;
const BOTTOM: f64 = 400.0;
/// The number of decades that the vertical axis covers below 1.
const DECADES: i32 = 8;
/// Colours that colour-blind people can distinguish.
const COLOURS: [&str; 7] = ["#000000", "#0072b2", "#56b4e9", "#009e73", "#d55e00", "#cc79a7", "#e69f00"];

/// The drawing, as a file's text.
pub(crate) fn svg(axes: &Axes, lines: &[Line]) -> String {
    let places = lines.iter().flat_map(|line| &line.points).map(|(at, _)| *at);
    // A margin, since points stand side by side.
    let most = places.fold(1.0, f64::max) + 0.05;
    let x = |at: f64| LEFT + at / most * (RIGHT - LEFT);
    let y = |rate: f64| TOP - rate.log10().clamp(-f64::from(DECADES), 0.0) / f64::from(DECADES) * (BOTTOM - TOP);
    let mut out = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDTH} {HEIGHT}\" font-family=\"sans-serif\" \
         font-size=\"13\">\n<rect width=\"100%\" height=\"100%\" fill=\"white\"/>\n"
    );
    let mut put = |text: String| {
        let written = writeln!(out, "{text}");
        debug_assert!(written.is_ok(), "text takes text");
    };
    for decade in 0..=DECADES {
        let at = y(10_f64.powi(-decade));
        put(format!("<path d=\"M{LEFT} {at:.1}H{RIGHT}\" stroke=\"#ddd\"/>"));
        let label = if decade == 0 { "1".to_owned() } else { format!("1e-{decade}") };
        put(format!("<text x=\"{}\" y=\"{:.1}\" text-anchor=\"end\">{label}</text>", LEFT - 8.0, at + 4.0));
    }
    for tenth in (0..).step_by(2).map(f64::from).take_while(|tenth| *tenth <= most * 10.0) {
        let at = x(tenth / 10.0);
        put(format!("<path d=\"M{at:.1} {BOTTOM}v5\" stroke=\"black\"/>"));
        put(format!("<text x=\"{at:.1}\" y=\"{}\" text-anchor=\"middle\">{:.1}</text>", BOTTOM + 20.0, tenth / 10.0));
    }
    put(format!("<path d=\"M{LEFT} {TOP}V{BOTTOM}H{RIGHT}\" fill=\"none\" stroke=\"black\"/>"));
    let middle = f64::midpoint(LEFT, RIGHT);
    put(format!("<text x=\"{middle}\" y=\"{}\" text-anchor=\"middle\">{}</text>", BOTTOM + 42.0, axes.across));
    put(format!(
        "<text transform=\"translate(18 {}) rotate(-90)\" text-anchor=\"middle\">{}</text>",
        f64::midpoint(TOP, BOTTOM),
        axes.up
    ));
    for ((number, line), colour) in (0_u32..).zip(lines).zip(COLOURS.iter().cycle()) {
        // Side by side, where several lines have a point at one position.
        let aside = f64::from(number) * 4.0 - 12.0;
        let shown = |share: &Share| if share.rate > 0.0 { share.rate } else { share.rate_max };
        let path: Vec<String> =
            line.points.iter().map(|(at, share)| format!("{:.1} {:.1}", x(*at) + aside, y(shown(share)))).collect();
        put(format!("<path d=\"M{}\" fill=\"none\" stroke=\"{colour}\" stroke-opacity=\"0.5\"/>", path.join("L")));
        for (at, share) in &line.points {
            let across = x(*at) + aside;
            let up = y(shown(share));
            if share.rate > 0.0 {
                let high = y(share.rate_max);
                let low = y(share.rate_min);
                put(format!("<path d=\"M{across:.1} {high:.1}V{low:.1}\" stroke=\"{colour}\" stroke-width=\"2\"/>"));
                put(format!("<circle cx=\"{across:.1}\" cy=\"{up:.1}\" r=\"4\" fill=\"{colour}\"/>"));
            } else {
                put(format!("<path d=\"M{:.1} {up:.1}h10l-5 9z\" fill=\"white\" stroke=\"{colour}\"/>", across - 5.0));
            }
        }
        let row = TOP + 14.0 + f64::from(number) * 20.0;
        put(format!("<circle cx=\"{}\" cy=\"{}\" r=\"4\" fill=\"{colour}\"/>", RIGHT + 20.0, row - 4.0));
        put(format!("<text x=\"{}\" y=\"{row}\">{}</text>", RIGHT + 32.0, line.name));
    }
    let row = TOP + 26.0 + 20.0 * f64::from(u32::try_from(lines.len()).unwrap_or(0));
    put(format!("<path d=\"M{} {}h10l-5 9z\" fill=\"white\" stroke=\"black\"/>", RIGHT + 15.0, row - 8.0));
    put(format!("<text x=\"{}\" y=\"{row}\">no misses: upper bound</text>", RIGHT + 32.0));
    out.push_str("</svg>\n");
    out
}
