//! Sweeps the load from half to ten times the servers' capacity, with and without flow control.
//!
//! **How.** In each round, each kind of load has its own cluster. The load rises point by point, so each point starts
//! from the state that the previous one left, as in production.

use std::collections::BTreeMap;

use ordain::Span;
use ordain_workload::load::Phase;
use ordain_workload::load::report::Report;
use serde_json::{Value, json};

use super::samples::Samples;
use super::{SERVERS, slowed};
use crate::support::cluster::{self};
use crate::support::gauges::{Gauges, Troubles};
use crate::support::load::{self, PLAIN, Shape};
use crate::support::metrics::{Spread, count};
use crate::support::targets::{Target, Targets};
use crate::support::{Args, Failure};

/// The offered loads, as multiples of the servers' capacity.
const LOADS: [f64; 7] = [0.5, 0.8, 1.0, 1.5, 2.0, 3.0, 10.0];
const LOADS_QUICK: [f64; 4] = [0.8, 1.0, 3.0, 10.0];
/// The load whose latency is the baseline.
const CALM: f64 = 0.8;
/// Time at a load before it is measured.
const SETTLE: Span = Span::millis(200);
/// The request timeout. It is shorter than usual, so that a cluster that answers nothing does not delay every point.
const TIMEOUT: Span = Span::secs(2);

/// A kind of load.
#[derive(Clone, Copy, Debug)]
pub(super) struct Kind {
    sessions: usize,
    is_controlled: bool,
}

impl Kind {
    /// All of them, with flow control or without.
    pub(super) fn all(is_controlled: bool) -> impl Iterator<Item = Self> {
        [96, 512, 4_000].into_iter().map(move |sessions| Self { sessions, is_controlled })
    }

    /// Whether this run includes this kind.
    pub(super) const fn is_in(self, args: &Args) -> bool {
        !args.quick || self.sessions == 96
    }

    fn name(self) -> String {
        format!("{} sessions, flow control {}", self.sessions, if self.is_controlled { "on" } else { "off" })
    }

    fn point(self, load: f64) -> String {
        format!("{}, {load}", self.name())
    }

    /// One round.
    pub(super) fn measure(self, capacity: f64, args: &Args, samples: &mut Samples) -> Result<(), Failure> {
        let enabled = if self.is_controlled { "true" } else { "false" };
        let cluster = cluster::start(SERVERS, &slowed(&[("flow.enabled", enabled), ("ledger.profile", "standard")]))?;
        let gauges = Gauges::open(&cluster)?;
        let mut generator = load::generator(&cluster, Shape { sessions: self.sessions, timeout: TIMEOUT, ..PLAIN })?;
        let duration = Span::millis(if args.quick { 500 } else { 800 });
        for load in if args.quick { &LOADS_QUICK[..] } else { &LOADS } {
            let before = gauges.troubles();
            let report = load::run(&mut generator, Phase { rate: capacity * load, warmup: SETTLE, duration })?;
            let troubles = gauges.troubles().since(before);
            samples.add(self.point(*load), metrics(&report, troubles));
        }
        Ok(())
    }

    fn loads(self, samples: &Samples) -> impl Iterator<Item = f64> {
        LOADS.into_iter().filter(move |load| samples.rounds(&self.point(*load)).next().is_some())
    }

    /// The peak throughput of each round, at any load.
    fn peaks(self, samples: &Samples) -> Vec<f64> {
        let mut peaks = Vec::new();
        for load in self.loads(samples) {
            for (round, ordered) in samples.each(&self.point(load), "ordered_per_s").enumerate() {
                match peaks.get_mut(round) {
                    Some(peak) => *peak = ordered.max(*peak),
                    None => peaks.push(ordered),
                }
            }
        }
        peaks
    }

    /// The throughput at a load, relative to the peak of the same round.
    fn to_peak(self, samples: &Samples, load: f64) -> Spread {
        let peaks = self.peaks(samples);
        Spread::of(samples.each(&self.point(load), "ordered_per_s").zip(peaks).map(|(ordered, peak)| ordered / peak))
    }

    /// The latency of ordered requests at a load, relative to that at [`CALM`] in the same round.
    fn to_calm(self, samples: &Samples, load: f64) -> Spread {
        let calm = self.point(CALM);
        let calm = samples.each(&calm, "latency_p99_ms");
        Spread::of(samples.each(&self.point(load), "latency_p99_ms").zip(calm).map(|(at, calm)| at / calm))
    }

    /// A count that should be zero at every load, summed over each round.
    fn at_any(self, samples: &Samples, name: &str) -> Spread {
        let mut sums: Vec<f64> = Vec::new();
        for load in self.loads(samples) {
            for (round, found) in samples.each(&self.point(load), name).enumerate() {
                match sums.get_mut(round) {
                    Some(sum) => *sum += found,
                    None => sums.push(found),
                }
            }
        }
        Spread::of(sums)
    }

    /// Compares the results with their targets.
    pub(super) fn judge(self, samples: &Samples, targets: &mut Targets) {
        if !self.is_controlled {
            return;
        }
        let name = |what: &str| format!("{} sessions: {what}", self.sessions);
        targets.judge(name("goodput at 3x, of the peak"), self.to_peak(samples, 3.0), Target::Least(0.97));
        targets.judge(name("goodput at 10x, of the peak"), self.to_peak(samples, 10.0), Target::Least(0.90));
        targets.judge(name("p99 at 3x, of that at 0.8x"), self.to_calm(samples, 3.0), Target::Most(2.0));
        for (what, metric) in [
            ("changes of configuration", "epochs"),
            ("peer datagrams dropped", "peer_drops"),
            ("requests unanswered", "unanswered"),
        ] {
            targets.judge(name(what), self.at_any(samples, metric), Target::Most(0.0));
        }
    }

    /// Every point with all its metrics.
    pub(super) fn value(self, samples: &Samples) -> Option<(String, Value)> {
        let points: Vec<Value> = self
            .loads(samples)
            .map(|load| {
                json!({"load": load, "to_peak": self.to_peak(samples, load), "figures": samples.spreads(&self.point(load))})
            })
            .collect();
        (!points.is_empty()).then(|| (self.name(), json!(points)))
    }

    /// Rows of a table for people.
    pub(super) fn rows(self, samples: &Samples) -> Vec<String> {
        let row = |load: f64| {
            let at = self.point(load);
            let of = |name: &str| samples.spread(&at, name);
            let ordered = of("ordered_per_s");
            let p50 = of("latency_p50_ms");
            let p99 = of("latency_p99_ms");
            let control = if self.is_controlled { "on" } else { "off" };
            format!(
                "| {} | {control} | {load} | {:.0} ({:.0} to {:.0}) | {:.2} | {} | {} ({} to {}) | {} | {} |",
                self.sessions,
                ordered.median,
                ordered.min,
                ordered.max,
                self.to_peak(samples, load).median,
                p50.median,
                p99.median,
                p99.min,
                p99.max,
                of("unanswered").median,
                of("epochs").median,
            )
        };
        self.loads(samples).map(row).collect()
    }
}

fn metrics(report: &Report, troubles: Troubles) -> BTreeMap<String, f64> {
    let refused = report.refused.iter().map(|(why, number)| (format!("refused_{why}"), count(*number)));
    let others = [
        ("offered", count(report.offered)),
        ("ordered", count(report.ordered)),
        ("ordered_per_s", report.ordered_per_s),
        ("latency_p50_ms", report.latency_us.p50 / 1e3),
        ("latency_p99_ms", report.latency_us.p99 / 1e3),
        ("latency_max_ms", report.latency_us.max / 1e3),
        ("unanswered", count(report.unanswered)),
        ("retries", count(report.retries)),
        ("epochs", troubles.epochs),
        ("suspicions", troubles.suspicions),
        ("peer_drops", troubles.peer_drops),
    ];
    refused.chain(others.map(|(name, value)| (name.to_owned(), value))).collect()
}
