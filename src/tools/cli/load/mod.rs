//! `ordain load`: sends requests at a given rate, and reports throughput and latency.
//!
//! **Files**: `args` has the flags, `data` reads the user's data, `incomplete` describes a workload,
//! `search` finds the highest rate, [`results`] holds what was measured, `targets`
//! has the thresholds, `assessment` judges the run, `description` is what its log says of it,
//! `roll_call` checks the servers that the load has not used,
//! `harm` warns of side effects, [`cpu`] measures processor time, [`show`] prints text and JSON,
//! `report` and `charts` write the HTML page, and `breakdown` adds where the time goes to both.
//! **Why files come first.** A terminal or a pipe may have gone, or may block, by the end of a long run.
//! **Not here**: the generator ([`ordain_workload::load`]) and its results ([`ordain_workload::load::report`]).

mod args;
mod assessment;
mod breakdown;
mod charts;
pub mod cpu;
mod data;
mod description;
mod harm;
mod incomplete;
mod report;
pub mod results;
mod roll_call;
mod search;
pub mod show;
mod targets;

use std::cell::Cell;
use std::io::Write as _;
use std::path::PathBuf;
use std::process::ExitCode;

use ordain_client::Connector;
use ordain_client::sans_io::{Choice, Machine};
use ordain_client::{SubscriptionError, seed};
use ordain_engine::path::Path;
use ordain_hist::about::{Load, Remark};
use ordain_hist::events;
use ordain_os::clock;
use ordain_server::config::schema::Settings;
use ordain_server::config::{Config, environment};
use ordain_stats::read::Snapshot;
use ordain_types::{Refusal, Span, Timestamp};
use ordain_wire::auth::MONITOR;
use ordain_workload::load::conditions::Conditions;
use ordain_workload::load::report::{Report, seconds};
use ordain_workload::load::workload::{Shape, WorkloadError};
use ordain_workload::load::{Files, Generator, LoadError, Phase, Plan, Progress};
use ordain_workload::output_file::{Kind, Output, OutputError};

pub use self::args::Args;
use self::args::Rate;
use self::assessment::{Assessment, Course};
use self::cpu::Processes;
use self::results::{LoadResult, Step};
use self::search::Tried;
use self::show::Bar;
use self::targets::Targets;
use crate::error::{Error, Status};
use crate::flags::{check_server, confirm_wait, instance};
use crate::out;
use crate::signals::Interrupt;

/// Runs the load and prints the report.
///
/// # Errors
/// Wrong usage, no servers, or files that cannot be written.
pub fn run(args: &Args) -> Result<ExitCode, Error> {
    let workload = args.workload()?;
    let workload = workload.as_ref();
    let shape = args.shape(workload)?;
    let data = args.data_from.as_deref().map(data::read).transpose()?;
    let (plan, connector, config) = plan(args, shape)?;
    let (files, page) = files(args, description::of(args, workload, shape))?;
    let stop = Interrupt::catch()?;
    let processes = Processes::find(&plan.cluster.servers);
    let settings = match &config {
        Some(config) => config.settings().clone(),
        None => Settings::overridden(&environment::overrides(&args.target.set))?,
    };
    let test_ids = args.test_ids || settings.load.test_ids;
    let targets = args.targets();
    let ids = match workload {
        Some(workload) => harm::Ids::of_workload(workload, &plan.cluster.name, shape.participant_space),
        None => harm::Ids::of(test_ids, shape.participant_space),
    };
    let prepare = |mut generator: Generator| {
        if test_ids {
            generator.use_test_ids();
        }
        match data {
            Some(data) => generator.send_in_turn(data),
            None => generator.send_data(shape.data_bytes),
        }
        if let Some(workload) = workload {
            generator.begin(workload, &connector, &|| stop.is_set())?;
        }
        Ok(generator)
    };
    let mut generator = match connect(args, plan, &connector, files, &stop).and_then(prepare) {
        Ok(generator) => generator,
        Err(error) => {
            if args.json {
                // Scripts expect one JSON object even if the run fails.
                let nothing = LoadResult::default();
                let course = Course { interrupted: stop.is_set(), ..Course::default() };
                // If nobody reads that, the error still decides the exit status.
                drop(out::text(show::json(&nothing, &Assessment::of(&nothing, course, targets, ids))));
            }
            return Err(error);
        }
    };
    let first_instance = generator.machine().instance();
    instance::compare(config.as_ref(), first_instance);
    for note in harm::notes(args, workload, shape, ids, config.as_ref()) {
        out::note(format_args!("ordain: {note}"));
    }

    let (result, mut conditions) = match args.rate {
        Rate::PerSecond(rate) => {
            let phase = Phase { rate, warmup: args.warmup, duration: args.duration };
            let report = one(&mut generator, phase, &processes, &stop)?;
            (LoadResult { report, ..LoadResult::default() }, generator.conditions().clone())
        }
        Rate::Max => search(&mut generator, search::first_rate(workload), args.duration, targets, &processes, &stop)?,
    };

    // A failure is returned only after what was measured has been reported.
    let failure = generator.take_failure().or_else(|| workload?.forbidden_in(&result.report));
    let last_instance = generator.machine().instance();
    let instances = (last_instance != first_instance).then_some((first_instance, last_instance));
    // `--server N` is the way to test while another server is down, and an interrupted run should end at once.
    if args.server == Choice::Spread && !stop.is_set() {
        roll_call::mark_missing(&mut conditions, &connector, last_instance);
    }
    let course = Course { conditions, interrupted: stop.is_set() || failure.is_some(), instances };
    let mut verdict = Assessment::of(&result, course, targets, ids);
    finish_log(args, &mut generator, config.as_ref(), &verdict);
    verdict.warnings = all_warnings(&generator, &result.report, &verdict);

    let has_measured = result.report.has_latency() || result.steps.len() > 1;
    if !has_measured && let Some(failure) = failure {
        // An empty table and its warnings would only hide the cause.
        if args.json {
            print(&show::json(&result, &verdict));
        }
        return Err(failure.into());
    }
    let page_written = page.map_or(Ok(()), |page| write_page(&page, &generator, &result, &verdict, config.as_ref()));
    let printed = print(&if args.json { show::json(&result, &verdict) } else { show::text(&result, &verdict) });
    for warning in &verdict.warnings {
        out::note(format_args!("ordain: {warning}"));
    }
    page_written?;
    if let Some(failure) = failure {
        return Err(failure.into());
    }
    let has_lost_output = printed == Printed::OnStderr || !generator.files().lost().is_empty();
    let failed = !verdict.targets_missed.is_empty() || has_lost_output || instances.is_some();
    Ok(status(&result, failed, verdict.interrupted).into())
}

/// Where the results went.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Printed {
    OnStdout,
    OnStderr,
}

/// Prints the results. Unlike those of other commands, they cannot be had again, so they go to stderr if stdout fails.
fn print(results: &str) -> Printed {
    let Err(broken) = out::text(results) else { return Printed::OnStdout };
    out::note(format_args!("ordain: {broken}; printing the results to standard error instead"));
    out::notes(results.trim_end());
    Printed::OnStderr
}

/// Adds what is known only after the run to its log: the remarks on it, and the events of this host's servers.
fn finish_log(args: &Args, generator: &mut Generator, config: Option<&Config>, verdict: &Assessment) {
    for remark in &verdict.remarks {
        generator.files_mut().remark(remark);
    }
    let records_events = args.hist.is_some() || args.report.is_some();
    if records_events && let Some(config) = config {
        for (at, text) in server_events(config) {
            generator.files_mut().event(at, &text);
        }
    }
}

fn write_page(
    page: &Output,
    generator: &Generator,
    result: &LoadResult,
    verdict: &Assessment,
    config: Option<&Config>,
) -> Result<(), Error> {
    let (Some(log), Some(timeline)) = (generator.files().kept(), generator.files().timeline()) else { return Ok(()) };
    let html = report::Page { result, verdict, log, timeline, config }.html().map_err(Error::no)?;
    Ok(page.whole(|mut file| file.write_all(html.as_bytes()).map_err(|error| page.failed(error)))?)
}

/// All that went wrong in a run: in the measurement, the cluster, the targets and the output files.
fn all_warnings(generator: &Generator, report: &Report, verdict: &Assessment) -> Vec<String> {
    let mut warnings = show::warnings(report);
    warnings.extend(generator.machine().other_instances().map(|(server, named)| instance::foreign(server, named)));
    warnings.extend(generator.refused_send().map(|send| format!("during the run, this host {send}")));
    warnings.extend(verdict.warnings.iter().cloned());
    for error in generator.files().lost() {
        warnings.push(format!("{error}; the file is incomplete, but the results cover the whole run"));
    }
    warnings
}

/// Opens the sessions. No load goes to another instance than the one given.
fn connect(args: &Args, plan: Plan, connector: &Connector, files: Files, stop: &Interrupt) -> Result<Generator, Error> {
    let given = args.expected.instance;
    let timeout = args.timeout.max(Span::secs(1));
    let client = if args.in_order { Machine::in_order } else { Machine::new };
    let is_stopped = || stop.is_set();
    let mut generator =
        Generator::connect_with(client, given.unwrap_or_default(), args.path, plan, files, timeout, &is_stopped)?;
    if !generator.engine().starts_with(Path::IoUring.name()) {
        out::note(format_args!("ordain: engine: {}", generator.engine()));
    }
    if args.spin {
        generator.spin();
    }
    // Have the servers time some requests, for the report's breakdown of the latency.
    generator.break_down();
    generator.follow(connector.names());
    match (given, generator.machine().instance()) {
        (Some(given), running) if given != running => Err(instance::differs(given, running)),
        _ => Ok(generator),
    }
}

fn plan(args: &Args, shape: Shape) -> Result<(Plan, Connector, Option<Config>), Error> {
    let (connector, config) = args.target.connector()?;
    let connector = connector.probed();
    let cluster = connector.cluster().clone();
    if cluster.name.starts_with(MONITOR) {
        let name = &cluster.name;
        return Err(Error::permission(format!(
            "--key: {name} is a monitoring key and cannot send transactions; create a client key with `ordain keygen \
             --client`"
        )));
    }
    let confirm_wait = confirm_wait(config.as_ref());
    let per_key = config.as_ref().map(|config| config.settings().ledger.sessions_per_key);
    let clients = usize::try_from(args.clients).unwrap_or(usize::MAX);
    // `--in-order` uses one session, however many clients there are.
    if let Some(per_key) = per_key.filter(|per_key| clients > *per_key && !args.in_order) {
        out::note(format_args!(
            "ordain: warning: --clients {clients} is more than ledger.sessions_per_key = {per_key}, so some sessions \
             will be refused"
        ));
    }
    if let Choice::Server(server) = args.server {
        check_server(&cluster, server)?;
    }
    if args.duration == Span::default() {
        return Err(Error::usage("--duration must be greater than zero, for example 10s"));
    }
    let run = seed();
    let plan = Plan {
        cluster,
        sessions: clients,
        participants: shape.participants,
        participant_space: shape.participant_space,
        skew: args.skew,
        depth: shape.depth,
        choice: args.server,
        per_datagram: args.per_datagram.0,
        offload: args.offload,
        arrival: args.arrival,
        confirm_wait,
        timeout: args.timeout,
        seed: args.seed.unwrap_or(run),
        run,
    };
    Ok((plan, connector, config))
}

/// The events known to this host's servers, with wall-clock times, for the marks of the plots.
fn server_events(config: &Config) -> Vec<(Timestamp, String)> {
    let mut reports = Vec::new();
    for server in config.servers() {
        // The files of other hosts' servers are missing here.
        let log = config.state_dir(server.id).join(format!("server-{}.hlog", server.id));
        reports.extend(events::read(&log).unwrap_or_default());
        // A server without an interval log still has the reasons of its epoch changes.
        let changes = Snapshot::read(&config.stats_path(server.id)).map(|snapshot| snapshot.changes);
        for change in changes.unwrap_or_default() {
            let reason = change.text.split(' ').next().unwrap_or_default();
            reports.push((Timestamp::new(change.first_ns), format!("epoch {}: {reason}", change.key)));
        }
    }
    events::once(reports)
}

/// Checks the output files that the flags name; they are opened when the run begins.
fn files(args: &Args, load: Load) -> Result<(Files, Option<Output>), Error> {
    let plan =
        |flag, path: &Option<PathBuf>, kind| path.as_deref().map(|path| Output::plan(flag, path, kind)).transpose();
    let trace = plan("--trace", &args.trace, Kind::Trace)?;
    let log = plan("--hist", &args.hist, Kind::Log)?;
    let page = plan("--report", &args.report, Kind::Report)?;
    Output::apart(&trace.iter().chain(&log).chain(&page).collect::<Vec<_>>())?;
    Ok((Files::default().trace(trace).log(log).describe(load).keep(page.is_some()), page))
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
    run_until_lost(generator, phase, processes, stop, &|_| false)
}

/// As [`one`], but ends as soon as the phase `is_lost`.
fn run_until_lost(
    generator: &mut Generator,
    phase: Phase,
    processes: &Processes,
    stop: &Interrupt,
    is_lost: &dyn Fn(&Progress) -> bool,
) -> Result<Report, LoadError> {
    let bar = Bar::new();
    let mut cpu_after_warmup = None;
    let lost = Cell::new(false);
    let must_end = || stop.is_set() || lost.get();
    let mut report = generator.run(phase, &must_end, &mut |progress| {
        if cpu_after_warmup.is_none() && progress.elapsed >= phase.warmup {
            cpu_after_warmup = Some(processes.seconds());
        }
        lost.set(lost.get() || is_lost(progress));
        bar.show(progress);
    })?;
    bar.clear();
    report.cpu_seconds = cpu_after_warmup.map(|before| processes.since(&before)).unwrap_or_default();
    Ok(report)
}

/// Runs the steps that the search asks for, for `time` in all. The conditions are those of the step that is reported.
fn search(
    generator: &mut Generator,
    first_rate: f64,
    time: Span,
    targets: Targets,
    processes: &Processes,
    stop: &Interrupt,
) -> Result<(LoadResult, Conditions), LoadError> {
    let end = clock::monotonic().plus(time);
    let mut tried = Vec::new();
    let mut result = LoadResult::default();
    let mut conditions = Conditions::default();
    let mut duplicates = 0;
    let mut contradictions = 0;
    while let Some((phase, confirms)) = search::next(first_rate, &tried, time, end.since(clock::monotonic())) {
        // A step that cannot pass any more leaves its time to the next, and spares the cluster.
        let planned = phase.rate * seconds(phase.duration);
        let was_swamped = Cell::new(false);
        let is_lost = |progress: &Progress| {
            was_swamped.set(was_swamped.get() || targets.is_swamped(progress));
            was_swamped.get() || targets.is_lost(progress.failed, planned)
        };
        let report = run_until_lost(generator, phase, processes, stop, &is_lost)?;
        let must_end = stop.is_set() || generator.has_failed();
        let missed = if must_end {
            Some("interrupted".to_owned())
        } else if was_swamped.get() {
            Some("the answers fell more than one second behind the requests".to_owned())
        } else if let Some(Remark::Flaw(mostly_declined)) = assessment::declines(&report) {
            Some(mostly_declined)
        } else {
            targets.step(&report, phase.duration)
        };
        duplicates += report.duplicates;
        contradictions += report.contradictions;
        let passed = missed.is_none();
        tried.push(Tried { rate: phase.rate, confirms, passed, ordered: report.ordered_per_s });
        result.steps.push(Step::of(phase.rate, confirms, &report, missed));
        result.best = search::confirmed(&tried);
        // The report is that of the best confirmed step, or of the latest step while none is confirmed.
        if (passed && confirms) || result.best.is_none() {
            result.report = report;
            conditions = generator.conditions().clone();
        }
        if must_end {
            break;
        }
    }
    // An order that broke in any step is broken, whichever step is reported.
    result.report.duplicates = duplicates;
    result.report.contradictions = contradictions;
    Ok((result, conditions))
}

/// The exit status. `missed` says that a target was missed, an output has failed, or the instance has changed.
fn status(result: &LoadResult, missed: bool, interrupted: bool) -> Status {
    let report = &result.report;
    if report.is_unanswered() {
        return Status::Unreachable;
    }
    let nothing = report.ordered == 0 && report.offered > 0;
    let broken = report.duplicates > 0 || report.contradictions > 0;
    if nothing || broken || missed || interrupted { Status::No } else { Status::Done }
}

/// Chooses the exit status for a workload that could not begin or go on.
impl From<WorkloadError> for Error {
    fn from(error: WorkloadError) -> Self {
        match error {
            WorkloadError::Query(error) => error.into(),
            WorkloadError::Registry(error) => error.into(),
            WorkloadError::Forbidden { .. } => Self::permission(error),
            WorkloadError::Absent(_) | WorkloadError::Subscription(SubscriptionError::Silent { .. }) => {
                Self::unreachable(error)
            }
            _ => Self::no(error),
        }
    }
}

/// Chooses the exit status for a load that could not run.
impl From<LoadError> for Error {
    fn from(error: LoadError) -> Self {
        if let LoadError::File(error) = error {
            return error.into();
        }
        let status = match &error {
            LoadError::Unreachable { .. } | LoadError::SendsRefused(_) => Status::Unreachable,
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
