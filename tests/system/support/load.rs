//! `ordain load` beside a test, and the checks of what it got: service is back after a fault, and nothing is lost.
use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use ordain::client::trace::{Line, Outcome};
use ordain::engine::clock;
use ordain::types::{LocalTime, Span};
use serde_json::Value;

use super::{Cluster, ordain, wait_for, wait_until};
use crate::retry::stalls::with_longest_stall;
use crate::retry::{STALL, until_undisturbed};

/// Service is judged in slices of this length.
const SLICE: Span = Span::millis(250);
/// It must be back within so many slices, and then stay for so many.
const BACK_WITHIN: usize = 8;
const STAYS_FOR: usize = 4;
/// The share of a slice's requests, in percent, that must be ordered. The rest allows for a generator that is late.
pub(crate) const SERVED: u64 = 95;
/// Up to this rate, even a busy host keeps up. Of a higher one, flow control rightly refuses most while other programs
/// have the processors, so a [`HostWatch`] measures when they do.
const LIGHT: u64 = 2_000;

/// Adds up the seconds in which the host has stalled. Its thread ends when it is dropped.
struct HostWatch {
    running: mpsc::Sender<()>,
    disturbed_ns: JoinHandle<u64>,
}

impl HostWatch {
    fn start() -> Self {
        let (running, ended) = mpsc::channel();
        let spawned = thread::Builder::new().name("host-watch".into()).spawn(move || {
            let mut disturbed_ns = 0;
            loop {
                let began = clock::monotonic();
                let (waited, stall) = with_longest_stall(|| ended.recv_timeout(Duration::from_secs(1)));
                if stall >= STALL {
                    disturbed_ns += clock::monotonic().since(began).get();
                }
                if waited != Err(RecvTimeoutError::Timeout) {
                    return disturbed_ns;
                }
            }
        });
        Self { running, disturbed_ns: spawned.unwrap() }
    }

    fn finish(self) -> Span {
        drop(self.running);
        Span::new(self.disturbed_ns.join().unwrap())
    }
}

/// A running load; it ends with the test.
pub(crate) struct Load {
    child: Child,
    /// The trace and the rate of an endless load.
    steady: Option<(PathBuf, u64)>,
    /// Only an endless load above [`LIGHT`] has one.
    watch: Option<HostWatch>,
}

impl Load {
    pub(crate) fn start(cluster: &Cluster, more: &[&str]) -> Self {
        Self::spawn(command(ordain(), cluster, more), None)
    }

    /// One of the principal `name`, with its own key.
    pub(crate) fn start_as(cluster: &Cluster, name: &str, more: &[&str]) -> Self {
        let servers: Vec<String> = cluster.ids().map(|id| cluster.client_address(id).to_string()).collect();
        let mut load = ordain();
        load.args(["load", "--json", "--servers", &servers.join(","), "--key"]).arg(cluster.key_file(name)).args(more);
        Self::spawn(load, None)
    }

    /// One that asks at even intervals until it is told to end.
    pub(crate) fn endless(cluster: &Cluster, rate: u64, trace: &Path, more: &[&str]) -> Self {
        Self::endless_by(command(ordain(), cluster, more), rate, trace)
    }

    /// The same, from a `load --json` command that names its servers.
    pub(crate) fn endless_by(mut load: Command, rate: u64, trace: &Path) -> Self {
        load.args(["--duration", "600s", "--warmup", "0s", "--arrival", "uniform", "--rate", &rate.to_string()]);
        load.arg("--trace").arg(trace);
        let load = Self::spawn(load, Some((trace.to_owned(), rate)));
        wait_for("the load to begin", || fs::metadata(trace).ok().filter(|file| file.len() > 0));
        load
    }

    fn spawn(mut load: Command, steady: Option<(PathBuf, u64)>) -> Self {
        let is_heavy = steady.as_ref().is_some_and(|(_, rate)| *rate > LIGHT);
        let child = load.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
        Self { child, steady, watch: is_heavy.then(HostWatch::start) }
    }

    pub(crate) fn is_running(&mut self) -> bool {
        self.child.try_wait().unwrap().is_none()
    }

    /// Waits for the load to end and returns its report.
    pub(crate) fn report(mut self) -> Value {
        serde_json::from_reader(BufReader::new(self.child.stdout.take().unwrap())).unwrap()
    }

    /// Ends the load, letting its requests in flight finish.
    pub(crate) fn finish(self) -> Value {
        assert!(Command::new("kill").args(["-INT", &self.child.id().to_string()]).status().unwrap().success());
        self.report()
    }

    /// Checks that an endless load is served, ends it, and checks its report, which it returns.
    #[track_caller]
    pub(crate) fn assert_nothing_lost(self) -> Value {
        assert_served(std::slice::from_ref(&self));
        self.assert_little_shed()
    }

    /// Ends an endless load, and checks that at most a quarter of its whole run was shed, and one second for its faults.
    /// A heavy load is not judged for the seconds in which the host has stalled. Returns its report.
    #[track_caller]
    pub(crate) fn assert_little_shed(mut self) -> Value {
        let &(_, rate) = self.steady.as_ref().expect("an endless load");
        let watch = self.watch.take();
        let report = self.finish();
        let disturbed = watch.map_or(Span::default(), HostWatch::finish);
        let (offered, shed) = offered_and_shed(&report);
        let excused = offered.min(rate * disturbed.get() / Span::secs(1).get());
        let most = (offered - excused) / 4 + rate + excused;
        let seen = format!("{shed} of {offered} were shed, and stalls of the host excuse {excused}");
        println!("{seen}");
        assert!(shed < most, "{seen}: {report}");
        assert!(offered - shed > 100 && shed < offered * 9 / 10, "too few are left to prove anything: {seen}");
        report
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

/// `load --json` of this program against a cluster.
pub(crate) fn command(mut program: Command, cluster: &Cluster, more: &[&str]) -> Command {
    program.args(["load", "--json", "--config"]).arg(cluster.config()).args(more);
    program
}

/// Checks a report: every request was ordered once, except those that flow control refused by name. Returns how many
/// were offered, and how many were so refused.
#[track_caller]
fn offered_and_shed(report: &Value) -> (u64, u64) {
    let reasons = report["refused"].as_object().unwrap().iter();
    let shed = reasons.filter(|(reason, _)| ["overloaded", "held_back"].contains(&reason.as_str()));
    let shed: u64 = shed.map(|(_, count)| count.as_u64().unwrap()).sum();
    let ordered = report["ordered"].as_u64().unwrap();
    assert_eq!(report["offered"], ordered + shed, "{report}");
    assert!(ordered + shed > 100, "{report}");
    assert_eq!((&report["duplicates"], &report["contradictions"]), (&0.into(), &0.into()), "{report}");
    (ordered + shed, shed)
}

/// Checks that every request was ordered once or shed, and returns whether `percent` of them were ordered. A stall of
/// the host can cause a miss.
#[must_use]
#[track_caller]
pub(crate) fn has_ordered(report: &Value, percent: u64) -> bool {
    let (offered, shed) = offered_and_shed(report);
    (offered - shed) * 100 >= offered * percent
}

/// Checks that each of these endless loads gets its whole rate again within two seconds, and keeps it for a second.
#[track_caller]
pub(crate) fn assert_served(loads: &[Load]) {
    until_undisturbed(|| {
        let services: Vec<Service> = loads.iter().map(Service::from_now).collect();
        let verdicts: Vec<(bool, String)> = services.into_iter().map(Service::judge).collect();
        let seen: Vec<&str> = verdicts.iter().map(|(_, seen)| seen.as_str()).collect();
        (verdicts.iter().all(|(is_served, _)| *is_served), seen.join("; "))
    });
}

/// What a load gets from one moment on, as its trace grows.
struct Service {
    trace: BufReader<File>,
    /// The line that is being read.
    text: String,
    from: LocalTime,
    /// Requests that are due in one slice.
    due: u64,
    /// Requests that were ordered, by the slice in which they were sent.
    ordered: [u64; BACK_WITHIN + STAYS_FOR],
    /// When the last request that was read ended.
    read_until: LocalTime,
}

impl Service {
    fn from_now(load: &Load) -> Self {
        let (path, rate) = load.steady.as_ref().expect("an endless load");
        let mut trace = BufReader::new(File::open(path).unwrap());
        trace.seek(SeekFrom::End(-1)).unwrap();
        let from = clock::monotonic();
        let due = rate * SLICE.get() / Span::secs(1).get();
        wait_until("a line of the trace to end", || {
            let mut rest = String::new();
            trace.read_line(&mut rest).unwrap();
            rest.ends_with('\n')
        });
        Self { trace, text: String::new(), from, due, ordered: Default::default(), read_until: from }
    }

    /// Whether service came back and stayed, and what was seen.
    fn judge(mut self) -> (bool, String) {
        let back = (0..BACK_WITHIN).find(|slice| self.is_served(*slice));
        let stays = back.is_some_and(|back| (back..back + STAYS_FOR).all(|slice| self.is_served(slice)));
        let judged = &self.ordered[..back.map_or(BACK_WITHIN, |back| back + STAYS_FOR)];
        (stays, format!("of {} requests in each slice, these were ordered: {judged:?}", self.due))
    }

    fn is_served(&mut self, slice: usize) -> bool {
        let least = self.due * SERVED / 100;
        // The last requests of a slice have another slice to be answered.
        let answered_by = self.from.plus(Span::new((slice as u64 + 2) * SLICE.get()));
        wait_until("requests to end, with or without an answer", || {
            self.read();
            self.ordered[slice] >= least || self.read_until >= answered_by
        });
        self.ordered[slice] >= least
    }

    fn read(&mut self) {
        while self.trace.read_line(&mut self.text).unwrap() > 0 && self.text.ends_with('\n') {
            let line = Line::parse(&std::mem::take(&mut self.text)).unwrap();
            self.read_until = LocalTime::new(line.done_ns);
            let slice = line.sent_ns.checked_sub(self.from.get()).map(|ns| usize::try_from(ns / SLICE.get()).unwrap());
            if let Some(ordered) = slice.and_then(|slice| self.ordered.get_mut(slice)) {
                *ordered += u64::from(line.certain() == Outcome::Ordered);
            }
        }
    }
}
