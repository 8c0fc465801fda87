//! `ordain load`: sends requests at a given rate, and reports throughput and latency.
//!
//! **Files**: `search` finds the highest rate, `targets` decides pass or fail, `harm` warns of side effects, [`cpu`]
//! measures processor time, [`show`] prints text and JSON, `report` and `charts` write the HTML page.
//! **Not here**: the generator ([`ordain_workload::load`]) and its results ([`ordain_workload::load::report`]).

mod charts;
pub mod cpu;
mod harm;
mod report;
mod search;
pub mod show;
mod targets;

use std::cell::Cell;
use std::io::Write as _;
use std::path::PathBuf;
use std::process::ExitCode;
use std::str::FromStr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use ordain_client::names::Names;
use ordain_client::sans_io::{Choice, Machine};
use ordain_client::seed;
use ordain_engine::path::Path;
use ordain_os::clock;
use ordain_os::net::Coalesce;
use ordain_server::config::Config;
use ordain_stats::read::Snapshot;
use ordain_types::{DATA_MAX, PARTICIPANTS_MAX, Refusal, Span, Timestamp};
use ordain_wire::auth::MONITOR;
use ordain_workload::load::report::{Report, seconds};
use ordain_workload::load::{Arrival, Files, Generator, LoadError, Phase, Plan, Progress, Skew};
use ordain_workload::output_file::{Kind, Output, OutputError};

use self::cpu::Processes;
use self::search::Tried;
use self::show::{Bar, Step, Verdict};
use self::targets::{Share, Targets};
use super::serve::count_signals;
use super::target::instance::{self, Expected};
use super::target::{Target, check_server, confirm_wait, number, rate, server_id, span};
use super::{Error, Status, out};

const EXAMPLES: &str = "Examples:
  ordain load --config d/ordain.toml --test-ids --rate 20000 --duration 10s
  ordain load --config d/ordain.toml --test-ids --rate 10000 --hist run.hlog --trace run.trace --report run.html
  ordain load --config d/ordain.toml --test-ids --rate 10000 --target-p99 5ms --target-ordered 99.9%
  ordain load --config d/ordain.toml --test-ids --rate max --duration 30s --json

The transactions of a load are real. They take order numbers, and push older records out of retention. Each participant id \
stays in the servers' table (ledger.participants), and each of --clients holds a session while the load runs.

Latency counts from when each request was due, so that a stall shows, until it was answered, provisionally or not. \
Exit status 1: a number was given twice, all was refused, a target was missed, or the run was interrupted; 69: nothing was answered.";

/// What `ordain load` takes.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    expected: Expected,
    /// Requests a second, or `max`: search for the highest rate that meets the targets, and confirm it
    #[arg(long, value_name = "R|max")]
    rate: Rate,
    /// The measured time; with `max`, of the whole search
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = span)]
    duration: Span,
    /// Warm-up at the same rate, which is not measured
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
    /// Name participants reserved for tests, from 4200000001 on, not from 1; load.test_ids in the configuration does so
    /// too
    #[arg(long)]
    test_ids: bool,
    /// How participants are drawn: all alike, or the k-th with weight 1 / k^S
    #[arg(long, value_name = "uniform|zipf:S", default_value = "uniform", value_parser = skew)]
    skew: Skew,
    /// History depth
    #[arg(long, value_name = "H", default_value_t = 4, value_parser = |text: &str| number(text, 0..=16_u8))]
    history: u8,
    /// Bytes of data in each transaction, up to 1,024. The first such transaction keeps older builds out of the cluster
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = |text: &str| number(text, 0..=DATA_MAX))]
    data_bytes: usize,
    /// Have the transactions ordered as they are sent, in one session with as many in flight as --clients have. This
    /// keeps older builds out of the cluster
    #[arg(long)]
    in_order: bool,
    /// The server first asked; retries may go elsewhere
    #[arg(long, value_name = "N|spread", default_value = "spread", value_parser = choice)]
    server: Choice,
    /// Requests in one datagram at most; `auto`: what fits
    #[arg(long, value_name = "K|auto", default_value = "auto", value_parser = per_datagram)]
    per_datagram: PerDatagram,
    /// Coalesce datagrams to one server in the network stack (GSO, GRO): both ways, only when sending, or never
    #[arg(long, value_name = "both|send|off", default_value = "both", value_parser = offload)]
    offload: Coalesce,
    /// The generator's own network path, as engine.path is a server's; af_xdp needs root, or capabilities
    #[arg(long, value_name = "auto|io_uring|plain|af_xdp", default_value = "auto", value_parser = path)]
    path: Path,
    /// Poll instead of sleeping, which takes a whole processor
    #[arg(long)]
    spin: bool,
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
    /// Write a self-contained HTML page with the results, charts, settings and machine
    #[arg(long, value_name = "FILE.html")]
    report: Option<PathBuf>,
    /// The p99 latency that must not be exceeded [with `max`: 10ms]
    #[arg(long, value_name = "TIME", value_parser = span)]
    target_p99: Option<Span>,
    /// The share of the offered requests that must be ordered, such as 99.9% [with --target-p99: 99% and none
    /// unanswered; with `max`: 100%]
    #[arg(long, value_name = "PERCENT")]
    target_ordered: Option<Share>,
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
    match server_id(text) {
        Ok(server) => Ok(Choice::Server(server)),
        Err(_) if text == "spread" => Ok(Choice::Spread),
        Err(_) => Err("allowed: spread, or a server's id from 1".to_owned()),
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

fn path(text: &str) -> Result<Path, String> {
    Path::ALL
        .into_iter()
        .find(|path| path.name() == text)
        .ok_or_else(|| "allowed: auto, io_uring, plain, af_xdp".to_owned())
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
    let (plan, names, config) = plan(args)?;
    let (files, page) = files(args)?;
    let stop = Interrupt::catch()?;
    let processes = Processes::find(&plan.cluster.servers);
    let test_ids = args.test_ids || config.as_ref().is_some_and(|config| config.settings().load.test_ids);
    let (targets, ids) = (Targets::of(args), harm::Ids::of(test_ids, args.participant_space));
    let mut generator = match connect(args, plan, files, &stop) {
        Ok(generator) => generator,
        Err(error) => {
            if args.json {
                // Scripts expect one JSON object even if the run fails.
                let nothing = Outcome::default();
                out::text(show::json(&nothing, &Verdict::of(&nothing, targets, ids, stop.is_set())))?;
            }
            return Err(error);
        }
    };
    if test_ids {
        generator.use_test_ids();
    }
    if args.spin {
        generator.spin();
    }
    generator.follow(names);
    generator.send_data(args.data_bytes);
    let first = generator.machine().instance();
    instance::compare(config.as_ref(), first);
    harm::notes(args, ids, config.as_ref()).iter().for_each(|note| out::note(format_args!("ordain: {note}")));
    let result = match args.rate {
        Rate::PerSecond(rate) => {
            let phase = Phase { rate, warmup: args.warmup, duration: args.duration };
            Outcome { report: one(&mut generator, phase, &processes, &stop)?, ..Outcome::default() }
        }
        Rate::Max => search(&mut generator, args.duration, targets, &processes, &stop)?,
    };
    let interrupted = stop.is_set();
    let verdict = Verdict::of(&result, targets, ids, interrupted);
    out::text(if args.json { show::json(&result, &verdict) } else { show::text(&result, &verdict) })?;
    if let Some(config) = &config {
        changes(config).into_iter().for_each(|(at, text)| generator.files_mut().event(at, &text));
    }
    let mut warnings = show::warnings(&result.report);
    let last = generator.machine().instance();
    if last != first {
        warnings.push(format!("the order ended during the run: instance {first} was followed by {last}"));
    }
    warnings.extend(generator.machine().other_instances().map(|(server, named)| instance::foreign(server, named)));
    if interrupted {
        warnings.push("interrupted: the results are of a part of the run".to_owned());
    }
    warnings.extend(verdict.targets_missed.iter().cloned());
    let lost = generator.files().lost();
    warnings.extend(lost.iter().map(|error| format!("{error}: it ends there; the results are of the whole run")));
    warnings.iter().for_each(|warning| out::note(format_args!("ordain: {warning}")));
    if let (Some(page), Some(log), Some(timeline)) = (page, generator.files().kept(), generator.files().timeline()) {
        let (outcome, config) = (&result, config.as_ref());
        let html = report::Page { outcome, verdict: &verdict, log, timeline, config, warnings: &warnings };
        let html = html.html().map_err(Error::no)?;
        page.whole(|mut file| file.write_all(html.as_bytes()).map_err(|error| page.failed(error)))?;
    }
    let failed = !verdict.targets_missed.is_empty() || !lost.is_empty() || last != first;
    Ok(status(&result, failed, interrupted).into())
}

/// Opens the sessions. No load goes to another instance than the one given.
fn connect(args: &Args, plan: Plan, files: Files, stop: &Interrupt) -> Result<Generator, Error> {
    let (given, timeout) = (args.expected.instance, args.timeout.max(Span::secs(1)));
    let client = if args.in_order { Machine::in_order } else { Machine::new };
    let generator =
        Generator::connect_with(client, (given.unwrap_or_default(), args.path), plan, files, timeout, &|| {
            stop.is_set()
        })?;
    if !generator.engine().starts_with(Path::IoUring.name()) {
        out::note(format_args!("ordain: engine: {}", generator.engine()));
    }
    match (given, generator.machine().instance()) {
        (Some(given), running) if given != running => Err(instance::differs(given, running)),
        _ => Ok(generator),
    }
}

/// The result of a run or a search.
#[derive(Debug, Default)]
pub struct Outcome {
    /// The run, or the step that confirmed the best rate of a search (the last step, if none did).
    pub report: Report,
    /// The steps of a search.
    pub steps: Vec<Step>,
    /// The highest confirmed rate; `None` if there is none, or nothing was searched.
    pub best: Option<f64>,
}

fn plan(args: &Args) -> Result<(Plan, Names, Option<Config>), Error> {
    let (connector, config) = args.target.connector()?;
    let (names, cluster) = (connector.names(), connector.probed().cluster);
    if cluster.name.starts_with(MONITOR) {
        let name = &cluster.name;
        return Err(Error::permission(format!(
            "--key: {name} may only read status; make a key with `ordain keygen --client`"
        )));
    }
    let confirm_wait = confirm_wait(config.as_ref());
    let per_key = config.as_ref().map(|config| config.settings().ledger.sessions_per_key);
    let clients = usize::try_from(args.clients).unwrap_or(usize::MAX);
    if let Some(per_key) = per_key.filter(|per_key| clients > *per_key && !args.in_order) {
        out::note(format_args!(
            "ordain: warning: --clients {clients} is more than ledger.sessions_per_key = {per_key}: some will be refused"
        ));
    }
    let Range(least, most) = args.participants;
    if usize::try_from(args.participant_space).is_ok_and(|space| space < most) {
        let space = args.participant_space;
        return Err(Error::usage(format!("--participant-space {space}: fewer than the {most} of --participants")));
    }
    if let Choice::Server(server) = args.server {
        check_server(&cluster, server)?;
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
    Ok((plan, names, config))
}

/// The epoch changes known to this host's servers, with wall-clock times, for annotating the latency plot.
fn changes(config: &Config) -> Vec<(Timestamp, String)> {
    let ids = config.servers().iter().map(|server| server.id);
    let read = ids.filter_map(|id| Snapshot::read(&config.stats_path(id)).ok());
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
    until(generator, phase, processes, stop, &|_| false)
}

/// As [`one`], but ends as soon as the phase `is_lost`.
fn until(
    generator: &mut Generator,
    phase: Phase,
    processes: &Processes,
    stop: &Interrupt,
    is_lost: &dyn Fn(&Progress) -> bool,
) -> Result<Report, LoadError> {
    let bar = Bar::new();
    let (mut before, lost) = (None, Cell::new(false));
    let mut report = generator.run(phase, &|| stop.is_set() || lost.get(), &mut |progress| {
        if before.is_none() && progress.elapsed >= phase.warmup {
            before = Some(processes.seconds());
        }
        lost.set(lost.get() || is_lost(progress));
        bar.show(progress);
    })?;
    bar.clear();
    report.cpu_seconds = before.map(|before| processes.since(&before)).unwrap_or_default();
    Ok(report)
}

/// Runs the steps that the search asks for, for `time` in all.
fn search(
    generator: &mut Generator,
    time: Span,
    targets: Targets,
    processes: &Processes,
    stop: &Interrupt,
) -> Result<Outcome, LoadError> {
    let end = clock::monotonic().plus(time);
    let (mut tried, mut outcome) = (Vec::new(), Outcome::default());
    while let Some((phase, confirms)) = search::next(&tried, time, end.since(clock::monotonic())) {
        // A step that cannot pass any more leaves its time to the next, and spares the cluster.
        let planned = phase.rate * seconds(phase.duration);
        let report = until(generator, phase, processes, stop, &|progress| targets.is_lost(progress.failed, planned))?;
        let missed = if stop.is_set() { Some("interrupted".to_owned()) } else { targets.step(&report, phase.duration) };
        let passed = missed.is_none();
        tried.push(Tried { rate: phase.rate, confirms, passed, ordered: report.ordered_per_s });
        outcome.steps.push(Step::of(phase.rate, confirms, &report, missed));
        outcome.best = search::confirmed(&tried);
        if (passed && confirms) || outcome.best.is_none() {
            outcome.report = report;
        }
        if stop.is_set() {
            break;
        }
    }
    Ok(outcome)
}

fn status(outcome: &Outcome, missed: bool, interrupted: bool) -> Status {
    let report = &outcome.report;
    if report.is_unanswered() {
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
            LoadError::Path(path) if path.is_denied() => Status::Permission,
            LoadError::Io(source) => return Self::io("io_uring", source),
            LoadError::Name(_)
            | LoadError::Socket(_)
            | LoadError::Ring(_)
            | LoadError::Path(_)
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
