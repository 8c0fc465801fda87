//! `ordain load`: offer a cluster requests at a rate, and report what became of them.
//!
//! **Not here**: the generator ([`crate::client::load`]), the figures ([`crate::client::stats`]).

pub mod cpu;
mod report;
mod search;
pub mod show;

use std::io::Write as _;
use std::path::PathBuf;
use std::process::ExitCode;
use std::str::FromStr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use self::cpu::Processes;
use self::search::Search;
use self::show::{Bar, Step};
use super::serve::count_signals;
use super::target::{Target, confirm_wait, number, rate, span};
use super::{Error, Status, out};
use crate::client::load::{Arrival, Files, Generator, LoadError, Phase, Plan, Skew};
use crate::client::machine::Choice;
use crate::client::output::{Kind, Output, OutputError};
use crate::client::seed;
use crate::client::stats::{Report, human, micros, seconds};
use crate::engine::clock;
use crate::engine::net::Coalesce;
use crate::server::config::Config;
use crate::stats::file_name;
use crate::stats::read::Snapshot;
use crate::types::{PARTICIPANTS_MAX, Refusal, ServerId, Span, Timestamp};

const EXAMPLES: &str = "Examples:
  ordain load --config d/ordain.toml --rate 20000 --duration 10s
  ordain load --config d/ordain.toml --rate 10000 --hist run.hlog --trace run.trace --report run.html
  ordain load --config d/ordain.toml --rate max --duration 30s --target-p99 5ms --json

Latency counts from when each request was due, so that a stall shows, until its place was told, provisionally or not. \
Exit status 1: a number was given twice, all was refused, the target was missed, or the run was interrupted; 69: nothing was answered.";

/// What `ordain load` takes.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    target: Target,
    /// Requests a second, or `max`: search for the highest rate whose p99 stays under the target
    #[arg(long, value_name = "R|max")]
    rate: Rate,
    /// The measured time; with `max`, of the whole search
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = span)]
    duration: Span,
    /// Unmeasured time at the same rate before the measured time
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = span)]
    warmup: Span,
    /// Sessions; each has up to 64 requests in flight, and those of earlier runs count until ledger.session_ttl
    #[arg(long, value_name = "C", default_value_t = 64, value_parser = |text: &str| number(text, 1..=1_u32 << 20))]
    clients: u32,
    /// Participants of a transaction
    #[arg(long, value_name = "LO..HI", default_value = "1..3")]
    participants: Range,
    /// How many participants there are
    #[arg(long, value_name = "N", default_value_t = 1_000, value_parser = |text: &str| number(text, 1..=1_u32 << 24))]
    participant_space: u32,
    /// How participants are drawn: all alike, or the k-th with weight 1 / k^S
    #[arg(long, value_name = "uniform|zipf:S", default_value = "uniform", value_parser = skew)]
    skew: Skew,
    /// History depth
    #[arg(long, value_name = "H", default_value_t = 4, value_parser = |text: &str| number(text, 0..=16_u8))]
    history: u8,
    /// The server first asked; retries may go elsewhere
    #[arg(long, value_name = "N|spread", default_value = "spread", value_parser = choice)]
    server: Choice,
    /// Requests in one datagram at most; `auto`: what fits
    #[arg(long, value_name = "K|auto", default_value = "auto", value_parser = per_datagram)]
    per_datagram: PerDatagram,
    /// Coalesce datagrams to one server in the network stack: both ways, only when sending, or never
    #[arg(long, value_name = "both|send|off", default_value = "both", value_parser = offload)]
    offload: Coalesce,
    /// How the start times of requests are spread
    #[arg(long, value_name = "poisson|uniform", default_value = "poisson", value_parser = arrival)]
    arrival: Arrival,
    /// How long to wait for a request's answer
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = span)]
    timeout: Span,
    /// Write latencies second by second, in the HdrHistogram log format
    #[arg(long, value_name = "FILE")]
    hist: Option<PathBuf>,
    /// Write one JSON line a request, for `ordain verify`
    #[arg(long, value_name = "FILE")]
    trace: Option<PathBuf>,
    /// Write one page with figures, pictures, settings and machine, to send to a colleague
    #[arg(long, value_name = "FILE.html")]
    report: Option<PathBuf>,
    /// The p99 latency that must not be exceeded [with `max`: 10ms]
    #[arg(long, value_name = "TIME", value_parser = span)]
    target_p99: Option<Span>,
    /// Repeats starts and participants of an earlier run; sessions and transactions are new in every run
    #[arg(long, value_name = "S", value_parser = |text: &str| number(text, 0..=u64::MAX))]
    seed: Option<u64>,
    /// Print one JSON object
    #[arg(long)]
    json: bool,
}

#[derive(Clone, Copy, Debug)]
enum Rate {
    PerSecond(f64),
    Max,
}

impl FromStr for Rate {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        if text == "max" {
            return Ok(Self::Max);
        }
        rate(text, 0.01, 100e6).map(Self::PerSecond).map_err(|allowed| format!("{allowed}, or max"))
    }
}

#[derive(Clone, Copy, Debug)]
struct Range(usize, usize);

impl FromStr for Range {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let (low, high) = text.split_once("..").or_else(|| text.split_once('-')).unwrap_or((text, text));
        let bound = |text: &str| text.parse::<usize>().ok().filter(|n| (1..=PARTICIPANTS_MAX).contains(n));
        match (bound(low), bound(high)) {
            (Some(low), Some(high)) if low <= high => Ok(Self(low, high)),
            _ => Err(format!("allowed: LO..HI with 1 <= LO <= HI <= {PARTICIPANTS_MAX}, or one number")),
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct PerDatagram(usize);

fn per_datagram(text: &str) -> Result<PerDatagram, String> {
    let count = if text == "auto" { Some(usize::MAX) } else { text.parse().ok().filter(|count| *count > 0) };
    count.map(PerDatagram).ok_or_else(|| "allowed: auto, or a number from 1".to_owned())
}

fn skew(text: &str) -> Result<Skew, String> {
    let exponent = text.strip_prefix("zipf:").and_then(|exponent| exponent.parse::<f64>().ok());
    match exponent.filter(|exponent| (0.0..=10.0).contains(exponent)) {
        Some(exponent) => Ok(Skew::Zipf(exponent)),
        None if text == "uniform" => Ok(Skew::Uniform),
        None => Err("allowed: uniform, or zipf:S with S from 0 to 10".to_owned()),
    }
}

fn choice(text: &str) -> Result<Choice, String> {
    let id = text.parse::<usize>().ok().and_then(|id| id.checked_sub(1)).and_then(ServerId::from_place);
    match id {
        Some(server) => Ok(Choice::Server(server)),
        None if text == "spread" => Ok(Choice::Spread),
        None => Err("allowed: spread, or a server's id from 1".to_owned()),
    }
}

fn offload(text: &str) -> Result<Coalesce, String> {
    match text {
        "both" => Ok(Coalesce::Both),
        "send" => Ok(Coalesce::Send),
        "off" => Ok(Coalesce::Off),
        _ => Err("allowed: both, send, off".to_owned()),
    }
}

fn arrival(text: &str) -> Result<Arrival, String> {
    match text {
        "poisson" => Ok(Arrival::Poisson),
        "uniform" => Ok(Arrival::Uniform),
        _ => Err("allowed: poisson, uniform".to_owned()),
    }
}

/// Runs the load and prints the report.
///
/// # Errors
/// Wrong usage, no servers, or files that cannot be written.
pub fn run(args: &Args) -> Result<ExitCode, Error> {
    let (plan, config) = plan(args)?;
    let (files, page) = files(args)?;
    let stop = Interrupt::catch()?;
    let processes = Processes::find(&plan.cluster.servers);
    let timeout = args.timeout.max(Span::secs(1));
    let mut generator = match Generator::connect(plan, files, timeout, &|| stop.is_set()) {
        Ok(generator) => generator,
        Err(error) => {
            if args.json {
                // Scripts expect one JSON object even if the run fails.
                out::text(show::outcome(&Outcome::default(), stop.is_set(), true))?;
            }
            return Err(error.into());
        }
    };
    let result = match args.rate {
        Rate::PerSecond(rate) => {
            let phase = Phase { rate, warmup: args.warmup, duration: args.duration };
            Outcome { report: one(&mut generator, phase, &processes, &stop)?, steps: Vec::new(), best: None }
        }
        Rate::Max => search(&mut generator, args, &processes, &stop)?,
    };
    let interrupted = stop.is_set();
    out::text(show::outcome(&result, interrupted, args.json))?;
    if let Some(config) = &config {
        changes(config).into_iter().for_each(|(at, text)| generator.files_mut().event(at, &text));
    }
    let mut warnings = show::warnings(&result.report);
    if interrupted {
        warnings.push("interrupted: the results are of a part of the run".to_owned());
    }
    let missed = target_missed(args, &result);
    warnings.extend(missed.clone());
    let lost = generator.files().lost();
    warnings.extend(lost.iter().map(|error| format!("{error}: it ends there; the figures are of the whole run")));
    warnings.iter().for_each(|warning| out::note(format_args!("ordain: {warning}")));
    if let (Some(page), Some(log)) = (page, generator.files().kept()) {
        let html = report::Page { outcome: &result, log, config: config.as_ref(), warnings: &warnings };
        let html = html.html().map_err(Error::no)?;
        page.whole(|mut file| file.write_all(html.as_bytes()).map_err(|error| page.failed(error)))?;
    }
    let failed = missed.is_some() || !lost.is_empty();
    Ok(status(&result, failed, interrupted).into())
}

/// The result of a run or a search.
#[derive(Debug, Default)]
pub struct Outcome {
    /// The run, or the best step of a search (the last one, if none passed).
    pub report: Report,
    /// The steps of a search.
    pub steps: Vec<Step>,
    /// The rate of the best step; `None` if none passed, or nothing was searched.
    pub best: Option<f64>,
}

fn plan(args: &Args) -> Result<(Plan, Option<Config>), Error> {
    let (cluster, config) = args.target.cluster_and_config()?;
    let confirm_wait = confirm_wait(config.as_ref());
    let per_key = config.as_ref().map(|config| config.settings().ledger.sessions_per_key);
    let clients = usize::try_from(args.clients).unwrap_or(usize::MAX);
    if let Some(per_key) = per_key.filter(|per_key| clients > *per_key) {
        out::note(format_args!(
            "ordain: warning: --clients {clients} is more than ledger.sessions_per_key = {per_key}: some will be refused"
        ));
    }
    let Range(least, most) = args.participants;
    if usize::try_from(args.participant_space).is_ok_and(|space| space < most) {
        let space = args.participant_space;
        return Err(Error::usage(format!("--participant-space {space}: fewer than the {most} of --participants")));
    }
    if let Choice::Server(server) = args.server
        && server.place() >= cluster.servers.len()
    {
        return Err(Error::usage(format!("--server {server}: the cluster has servers 1..{}", cluster.servers.len())));
    }
    if args.duration == Span::default() {
        return Err(Error::usage("--duration: nothing can be measured in no time"));
    }
    let run = seed();
    let plan = Plan {
        cluster,
        sessions: clients,
        participants: (least, most),
        participant_space: args.participant_space,
        skew: args.skew,
        depth: args.history,
        choice: args.server,
        per_datagram: args.per_datagram.0,
        offload: args.offload,
        arrival: args.arrival,
        confirm_wait,
        timeout: args.timeout,
        seed: args.seed.unwrap_or(run),
        run,
    };
    Ok((plan, config))
}

/// The configuration changes known to this host's servers, with wall-clock times, for annotating the latency plot.
fn changes(config: &Config) -> Vec<(Timestamp, String)> {
    let ids = config.servers().iter().map(|server| server.id);
    let read = ids.filter_map(|id| Snapshot::read(&config.state_dir(id).join(file_name(id.id()))).ok());
    let mut found: Vec<(Timestamp, String)> = Vec::new();
    for change in read.flat_map(|snapshot| snapshot.changes) {
        let text = format!("epoch {}: {}", change.key, change.text.split(' ').next().unwrap_or_default());
        match found.iter_mut().find(|(_, known)| *known == text) {
            Some((at, _)) => *at = Timestamp::new(change.first_ns.min(at.get())),
            None => found.push((Timestamp::new(change.first_ns), text)),
        }
    }
    found.sort();
    found
}

/// Checks the output files that the flags name; they are opened when the run begins.
fn files(args: &Args) -> Result<(Files, Option<Output>), Error> {
    let plan =
        |flag, path: &Option<PathBuf>, kind| path.as_deref().map(|path| Output::plan(flag, path, kind)).transpose();
    let (trace, log) = (plan("--trace", &args.trace, Kind::Trace)?, plan("--hist", &args.hist, Kind::Log)?);
    let page = plan("--report", &args.report, Kind::Report)?;
    Output::apart(&trace.iter().chain(&log).chain(&page).collect::<Vec<_>>())?;
    Ok((Files::default().trace(trace).log(log).keep(page.is_some()), page))
}

/// An unwritable file is a usage or permission error.
impl From<OutputError> for Error {
    fn from(error: OutputError) -> Self {
        match &error {
            OutputError::Io { flag, path, source } => Self::file(flag, path, source),
            _ => Self::usage(error),
        }
    }
}

/// Detects termination signals ([`count_signals`]).
#[derive(Clone, Debug)]
pub struct Interrupt(Arc<AtomicUsize>);

impl Interrupt {
    /// Installs the signal handlers.
    ///
    /// # Errors
    /// If the system refuses.
    pub fn catch() -> Result<Self, Error> {
        count_signals().map(Self)
    }

    /// Whether a signal has arrived.
    #[must_use]
    pub fn is_set(&self) -> bool {
        // Relaxed: counted by the signal handler, orders nothing else.
        self.0.load(Ordering::Relaxed) > 0
    }
}

/// Runs one phase with a progress bar, and accounts the processor time from the end of its warm-up on.
///
/// # Errors
/// If the trace or the log cannot be opened.
pub fn one(
    generator: &mut Generator,
    phase: Phase,
    processes: &Processes,
    stop: &Interrupt,
) -> Result<Report, LoadError> {
    let bar = Bar::new();
    let mut before = None;
    let mut report = generator.run(phase, &|| stop.is_set(), &mut |progress| {
        if before.is_none() && progress.elapsed >= phase.warmup {
            before = Some(processes.seconds());
        }
        bar.show(progress);
    })?;
    bar.clear();
    report.cpu_seconds = before.map(|before| processes.since(&before)).unwrap_or_default();
    Ok(report)
}

fn search(
    generator: &mut Generator,
    args: &Args,
    processes: &Processes,
    stop: &Interrupt,
) -> Result<Outcome, LoadError> {
    let target = target(args);
    let start = clock::monotonic();
    let mut search = Search::new(args.duration);
    let mut outcome = Outcome { report: Report::default(), steps: Vec::new(), best: None };
    loop {
        let left = Span::new(args.duration.get().saturating_sub(clock::monotonic().since(start).get()));
        let Some(phase) = search.step(left).filter(|_| !stop.is_set()) else { return Ok(outcome) };
        let report = one(generator, phase, processes, stop)?;
        let missed =
            if stop.is_set() { Some("interrupted".to_owned()) } else { missed(&report, phase.duration, target) };
        // A step with any refusals fails.
        let missed = missed.or_else(|| show::refused_counts(&report));
        let passed = missed.is_none();
        search.took(passed);
        outcome.steps.push(Step::of(phase.rate, &report, missed));
        if passed {
            outcome.best = Some(phase.rate);
        }
        if passed || outcome.best.is_none() {
            outcome.report = report;
        }
    }
}

fn target(args: &Args) -> Span {
    args.target_p99.unwrap_or(Span::millis(10))
}

/// Why a run missed the target, if it did. To pass, it must meet the latency target, order nearly all requests, and
/// finish close to its planned end.
fn missed(report: &Report, duration: Span, target: Span) -> Option<String> {
    if report.ordered == 0 || report.ordered < report.offered - report.offered / 100 {
        if let Some(refused) = show::refused_counts(report) {
            return Some(refused);
        }
        if report.unanswered == 0 {
            return Some(format!("{} of {} requests ordered", report.ordered, report.offered));
        }
    }
    if report.unanswered > 0 {
        return Some(format!("{} of {} requests unanswered", report.unanswered, report.offered));
    }
    if report.latency_us.p99 > micros(target.get()) {
        let (target, measured) = (human(target), report.latency_us.p99 / 1_000.0);
        return Some(format!("the 99 % point is {measured:.3} ms, the target {target}"));
    }
    let (took, planned) = (report.seconds, seconds(duration));
    (took > 1.05 * planned).then(|| format!("answers took {took:.3} s, the run was {planned} s"))
}

/// Why the target of a run at one rate, or of a whole search, was missed.
fn target_missed(args: &Args, outcome: &Outcome) -> Option<String> {
    match args.rate {
        Rate::Max if outcome.best.is_some() => None,
        Rate::Max => {
            let last = outcome.steps.last();
            let why = last.map(|step| format!("; {}/s last: {}", step.rate, step.missed.as_deref().unwrap_or("held")));
            Some(format!("no rate kept the target of {}{}", human(target(args)), why.unwrap_or_default()))
        }
        Rate::PerSecond(_) => {
            let why = missed(&outcome.report, args.duration, args.target_p99?)?;
            Some(format!("--target-p99 was missed: {why}"))
        }
    }
}

fn status(outcome: &Outcome, missed: bool, interrupted: bool) -> Status {
    let report = &outcome.report;
    if report.offered > 0 && report.ordered == 0 && report.refused.is_empty() {
        return Status::Unreachable;
    }
    let nothing = report.ordered == 0 && report.offered > 0;
    let broken = report.duplicates > 0 || report.contradictions > 0;
    if nothing || broken || missed || interrupted { Status::No } else { Status::Done }
}

/// Chooses the exit status for a load that could not run.
impl From<LoadError> for Error {
    fn from(error: LoadError) -> Self {
        if let LoadError::File(error) = error {
            return error.into();
        }
        let status = match &error {
            LoadError::Unreachable { .. } => Status::Unreachable,
            LoadError::Refused { verdict, .. } if matches!(verdict.refusal, Refusal::NotMember | Refusal::NoQuorum) => {
                Status::Unreachable
            }
            LoadError::Refused { .. } | LoadError::Interrupted => Status::No,
            LoadError::Io(source) => return Self::io("io_uring", source),
            LoadError::Name(_)
            | LoadError::Socket(_)
            | LoadError::Ring(_)
            | LoadError::Version { .. }
            | LoadError::File(_) => Status::Usage,
        };
        Self::new(status, error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_are_read_and_their_mistakes_named() {
        assert!(matches!(Rate::from_str("20_000"), Ok(Rate::PerSecond(rate)) if (rate - 20_000.0).abs() < 1e-9));
        assert!(matches!(Rate::from_str("max"), Ok(Rate::Max)) && Rate::from_str("-1").is_err());
        assert!(
            matches!(Range::from_str("1..64"), Ok(Range(1, 64))) && matches!(Range::from_str("3"), Ok(Range(3, 3)))
        );
        assert!(
            Range::from_str("2..1").is_err() && Range::from_str("1..65").is_err() && Range::from_str("0..1").is_err()
        );
        assert_eq!(skew("zipf:0.9"), Ok(Skew::Zipf(0.9)));
        assert!(skew("zipf:x").is_err() && skew("normal").is_err());
        assert_eq!(choice("spread"), Ok(Choice::Spread));
        assert!(choice("0").is_err() && choice("8").is_err() && choice("2").is_ok());
        assert!(per_datagram("0").is_err() && per_datagram("auto").is_ok());
    }
}
