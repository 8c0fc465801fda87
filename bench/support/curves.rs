//! A plot of several panels, one above the other: curves over one horizontal axis, which is logarithmic.

use std::fmt::Write as _;

/// One line of a panel.
pub(crate) struct Curve {
    pub(crate) name: String,
    /// Which of the colours.
    pub(crate) colour: usize,
    pub(crate) is_dashed: bool,
    pub(crate) points: Vec<(f64, f64)>,
    /// Vertical bars: a position, and the least and the greatest value there.
    pub(crate) ranges: Vec<(f64, f64, f64)>,
}

/// One vertical axis and its curves.
pub(crate) struct Panel {
    pub(crate) title: &'static str,
    pub(crate) is_logarithmic: bool,
    pub(crate) curves: Vec<Curve>,
}

const WIDTH: f64 = 900.0;
const LEFT: f64 = 60.0;
const RIGHT: f64 = 610.0;
/// The height of a panel, including its title.
const HEIGHT: f64 = 250.0;
const TITLE: f64 = 40.0;
/// The space below the last panel.
const FOOT: f64 = 56.0;
/// Colours that colour-blind people can distinguish.
const COLOURS: [&str; 4] = ["#000000", "#0072b2", "#d55e00", "#009e73"];

/// The text of a drawing under construction.
struct Drawing(String);

impl Drawing {
    fn put(&mut self, text: &str) {
        self.0.push_str(text);
        self.0.push('\n');
    }

    fn text(&mut self, x: f64, y: f64, anchor: &str, text: &str) {
        let written = writeln!(self.0, "<text x=\"{x:.1}\" y=\"{y:.1}\" text-anchor=\"{anchor}\">{text}</text>");
        debug_assert!(written.is_ok(), "text takes text");
    }
}

/// Maps values to positions on the vertical axis, from 0 at the bottom to 1, and chooses its labels.
struct Scale {
    is_logarithmic: bool,
    least: f64,
    most: f64,
}

impl Scale {
    fn of(panel: &Panel) -> Self {
        let values = || panel.curves.iter().flat_map(|curve| &curve.points).map(|(_, value)| *value);
        let tops = panel.curves.iter().flat_map(|curve| &curve.ranges).map(|(.., top)| *top);
        let most = values().chain(tops).fold(0.0, f64::max).max(1e-3);
        if panel.is_logarithmic {
            let least = values().filter(|value| *value > 0.0).fold(most, f64::min);
            Self {
                is_logarithmic: true,
                least: 10_f64.powf(least.log10().floor()),
                most: 10_f64.powf(most.log10().ceil()),
            }
        } else {
            Self { is_logarithmic: false, least: 0.0, most: (most * 5.0).ceil() / 5.0 }
        }
    }

    fn place(&self, value: f64) -> f64 {
        if self.is_logarithmic {
            (value.max(self.least) / self.least).log10() / (self.most / self.least).log10()
        } else {
            value / self.most
        }
    }

    /// Values that are written at the axis.
    fn marks(&self) -> Vec<f64> {
        let step = |mark: f64| if self.is_logarithmic { mark * 10.0 } else { mark + 0.2 };
        let first = if self.is_logarithmic { self.least } else { 0.0 };
        std::iter::successors(Some(first), |mark| Some(step(*mark)))
            .take_while(|mark| *mark < self.most * 1.01)
            .collect()
    }
}

/// The drawing, as a file's text.
pub(crate) fn svg(across: &str, panels: &[Panel]) -> String {
    let places: Vec<f64> = {
        let all = panels.iter().flat_map(|panel| &panel.curves).flat_map(|curve| &curve.points).map(|(at, _)| *at);
        let mut places: Vec<f64> = all.collect();
        places.sort_by(f64::total_cmp);
        places.dedup();
        places
    };
    let first = places.first().copied().unwrap_or(0.1);
    let last = places.last().copied().unwrap_or(1.0);
    let x = |at: f64| LEFT + 15.0 + (at / first).log10() / (last / first).log10().max(0.01) * (RIGHT - LEFT - 30.0);
    let bottom = panels.iter().fold(0.0, |bottom, _| bottom + TITLE + HEIGHT);
    let mut out = Drawing(format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDTH} {}\" font-family=\"sans-serif\" \
         font-size=\"13\">\n<rect width=\"100%\" height=\"100%\" fill=\"white\"/>\n",
        bottom + FOOT
    ));
    let mut top = 0.0;
    for panel in panels {
        top += TITLE;
        draw(&mut out, panel, top, &places, &x);
        top += HEIGHT;
    }
    for at in &places {
        out.text(x(*at), bottom + 18.0, "middle", &at.to_string());
    }
    out.text(f64::midpoint(LEFT, RIGHT), bottom + 42.0, "middle", across);
    if let Some(panel) = panels.first() {
        legend(&mut out, panel);
    }
    out.put("</svg>");
    out.0
}

fn draw(out: &mut Drawing, panel: &Panel, top: f64, places: &[f64], x: &dyn Fn(f64) -> f64) {
    let scale = Scale::of(panel);
    let bottom = top + HEIGHT;
    let y = |value: f64| bottom - scale.place(value) * HEIGHT;
    out.text(LEFT, top - 12.0, "start", panel.title);
    for mark in scale.marks() {
        out.put(&format!("<path d=\"M{LEFT} {:.1}H{RIGHT}\" stroke=\"#ddd\"/>", y(mark)));
        let label = if panel.is_logarithmic { mark.to_string() } else { format!("{mark:.1}") };
        out.text(LEFT - 8.0, y(mark) + 4.0, "end", &label);
    }
    for at in places {
        out.put(&format!("<path d=\"M{:.1} {bottom}v-5\" stroke=\"black\"/>", x(*at)));
    }
    out.put(&format!("<path d=\"M{LEFT} {top}V{bottom}H{RIGHT}\" fill=\"none\" stroke=\"black\"/>"));
    for (number, curve) in (0_u8..).zip(&panel.curves).filter(|(_, curve)| !curve.points.is_empty()) {
        for (at, least, most) in &curve.ranges {
            // Side by side, where several curves have a bar at one position.
            let x = x(*at) + 2.0 * f64::from(number) - 2.0;
            let low = y(*least);
            let high = y(*most);
            out.put(&format!("<path d=\"M{x:.1} {low:.1}V{high:.1}\" stroke=\"{}\"/>", curve.colour()));
        }
        // Zero cannot be shown on a logarithmic axis.
        let shown = curve.points.iter().filter(|(_, value)| *value > 0.0 || !scale.is_logarithmic);
        let points: Vec<(f64, f64)> = shown.map(|(at, value)| (x(*at), y(*value))).collect();
        let path: Vec<String> = points.iter().map(|(x, y)| format!("{x:.1} {y:.1}")).collect();
        out.put(&format!("<path d=\"M{}\" fill=\"none\" {}/>", path.join("L"), curve.stroke()));
        for (x, y) in points {
            out.put(&format!("<circle cx=\"{x:.1}\" cy=\"{y:.1}\" r=\"3\" fill=\"{}\"/>", curve.colour()));
        }
    }
}

/// The names of the curves, beside the first panel: all panels have the same.
fn legend(out: &mut Drawing, panel: &Panel) {
    let mut row = TITLE + 14.0;
    for curve in panel.curves.iter().filter(|curve| !curve.points.is_empty()) {
        out.put(&format!("<path d=\"M{} {}h34\" {}/>", RIGHT + 20.0, row - 4.0, curve.stroke()));
        out.text(RIGHT + 62.0, row, "start", &curve.name);
        row += 22.0;
    }
}

impl Curve {
    fn colour(&self) -> &'static str {
        COLOURS[self.colour % COLOURS.len()]
    }

    fn stroke(&self) -> String {
        let dashes = if self.is_dashed { " stroke-dasharray=\"6 4\"" } else { "" };
        format!("stroke=\"{}\" stroke-width=\"2\"{dashes}", self.colour())
    }
}
