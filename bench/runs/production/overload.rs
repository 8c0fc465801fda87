//! Offers servers in the production setting more than they can order, through `ordain load`.
//!
//! **Why a ramp.** The capacity is the best rate of a rising open load. A closed loop would find less, since its
//! sessions share fewer datagrams.

use std::path::Path;

use ordain::Span;

use super::client::DATA_BYTES;
use super::site::Site;
use crate::support::Failure;
use crate::support::curves::{self, Curve, Panel};
use crate::support::gauges::Gauges;
use crate::support::metrics::{Metrics, seconds};
use crate::support::rig::{Job, Report};

const RAMP_FROM: f64 = 50_000.0;
const RAMP_FACTOR: f64 = 1.3;
const RAMP_STEP: Span = Span::secs(3);
/// The ramp ends after so many steps in a row that fell short, so that one slow moment does not lower the capacity.
const SHORT_STEPS: u32 = 3;
/// How long a load may take beyond its duration.
const SLACK: Span = Span::secs(60);

/// Three servers on one disk.
pub(crate) struct Servers {
    site: Site,
    gauges: Gauges,
}

impl Servers {
    pub(crate) fn start(is_controlled: bool, disk: &Path) -> Result<Self, Failure> {
        let site = Site::production_with(&[&format!("flow.enabled={is_controlled}"), "archive.size=512MiB"], disk)?;
        Ok(Self { gauges: Gauges::open(&site.cluster)?, site })
    }

    fn load(&self, rate: f64, duration: Span) -> Result<Report, Failure> {
        let arguments = format!(
            "load --config ordain.toml --json --participants 2..2 --history 0 --clients 256 --data-bytes {DATA_BYTES} \
             --warmup 1s --rate {rate:.0} --duration {:.0}s",
            seconds(duration)
        );
        Job::start(&self.site.cluster, "load", &arguments)?.report_within(Span::new(duration.get() + SLACK.get()))
    }

    /// The most that the servers order in a second.
    pub(crate) fn capacity(&self) -> Result<f64, Failure> {
        let mut best = 0.0;
        let mut short_steps = 0;
        let mut rate = RAMP_FROM;
        while short_steps < SHORT_STEPS {
            let ordered = self.load(rate, RAMP_STEP)?.of("/ordered_per_s");
            best = ordered.max(best);
            short_steps = if ordered >= 0.95 * rate { 0 } else { short_steps + 1 };
            rate *= RAMP_FACTOR;
        }
        Ok(best)
    }

    /// What one load achieves, and how many state transfers and epochs it causes.
    pub(crate) fn offer(&self, rate: f64, duration: Span) -> Result<Metrics, Failure> {
        let upsets = || self.gauges.sum("snapshots_given") + self.gauges.most("epochs");
        let before = upsets();
        let report = self.load(rate, duration)?;
        // Most requests are meant to be refused, so the question is how long the others take.
        Ok(Metrics::from([
            ("ordered_per_s", report.of("/ordered_per_s")),
            ("ordered_p99_ms", report.of("/latency_us/p99") / 1e3),
            ("upsets", upsets() - before),
        ]))
    }
}

/// One load of a plot.
pub(crate) struct Point {
    pub(crate) is_controlled: bool,
    /// The load as a multiple of the capacity.
    pub(crate) times: f64,
    pub(crate) ordered_per_s: f64,
    pub(crate) p99_ms: f64,
}

/// Plots the ordered rate and the p99 against the offered rate.
pub(crate) fn plot(points: &[Point]) -> Result<String, Failure> {
    let panel = |title, value: fn(&Point) -> f64| {
        let curve = |(is_controlled, name, colour): (bool, &str, usize)| {
            let own = points.iter().filter(|point| point.is_controlled == is_controlled);
            let points = own.map(|point| (point.times, value(point))).filter(|(_, y)| y.is_finite()).collect();
            Curve { name: name.to_owned(), colour, is_dashed: !is_controlled, points, ranges: Vec::new() }
        };
        Panel { title, curves: [(true, "with flow control", 1), (false, "without", 2)].map(curve).into() }
    };
    let panels = [
        panel("Transactions ordered per second, in thousands", |point| point.ordered_per_s / 1e3),
        panel("p99 latency of the ordered transactions, in seconds", |point| point.p99_ms / 1e3),
    ];
    curves::svg("offered load as a multiple of the capacity", &panels)
}
