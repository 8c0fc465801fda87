//! `ordain load`: sends requests at a given rate, and reports throughput and latency.
//!
//! **Files**: `args` has the flags, `data` reads the user's data, `incomplete` describes a workload,
//! `steps` runs a list of rates or a search, `search` chooses its rates, [`results`] holds what was measured, `targets`
//! has the thresholds, `assessment` judges the run, `description` is what its log says of it,
//! `roll_call` checks the servers that the load has not used,
//! `harm` warns of side effects, [`cpu`] measures processor time, [`show`] prints text and JSON,
//! `report` and `charts` write the HTML page, `breakdown` adds where the time goes to both,
//! `capacity` has the headline and the curve, and `machines` the hardware and settings.
//! **Why files come first.** A terminal or a pipe may have gone, or may block, by the end of a long run.
//! **Not here**: the generator ([`ordain_workload::load`]) and its results ([`ordain_workload::load::report`]).

mod args;
mod assessment;
mod breakdown;
mod capacity;
mod charts;
pub mod cpu;
mod data;
mod description;
mod harm;
mod incomplete;
mod machines;
mod report;
pub mod results;
mod roll_call;
mod search;
pub mod show;
mod steps;
mod targets;

use std::io::Write as _;
use std::path::PathBuf;
use std::process::ExitCode;

use ordain_client::Connector;
use ordain_client::sans_io::{Choice, Machine};
use ordain_client::{SubscriptionError, seed};
use ordain_engine::path::Path;
use ordain_hist::about::Load;
use ordain_hist::events;
use ordain_server::config::schema::Settings;
use ordain_server::config::{Config, environment};
use ordain_stats::read::Snapshot;
use ordain_types::{Refusal, Span, Timestamp};
use ordain_wire::auth::MONITOR;
use ordain_workload::load::report::Report;
use ordain_workload::load::workload::{Shape, WorkloadError};
use ordain_workload::load::{Files, Generator, LoadError, Phase, Plan};
use ordain_workload::output_file::{Kind, Output, OutputError};

pub use self::args::Args;
use self::args::Rate;
use self::assessment::{Assessment, Course};
use self::cpu::Processes;
use self::machines::Servers;
use self::results::LoadResult;
pub use self::steps::one;
use self::steps::{Runner, Search};
use crate::error::{Error, Status};
use crate::flags::{check_server, confirm_wait, instance};
use crate::out;
use crate::signals::Interrupt;

/// Runs the load and prints the report.
///
/// # Errors
/// Wrong usage, no servers, or files that cannot be written.
pub fn run(args: &Args) -> Result<ExitCode, Error> {
    args.check_rate()?;
    let workload = args.workload()?;
    let workload = workload.as_ref();
    let shape = args.shape(workload)?;
    let data = args.data_from.as_deref().map(data::read).transpose()?;
    let (plan, connector, config) = plan(args, shape)?;
    let search = Search::of(args, workload);
    if args.rate == Rate::Max {
        search.check()?;
    }
    let load = description::of(args, workload, shape);
    let (files, documents) = files(args, load.clone())?;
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

    // The servers are asked now, since the load may overwhelm them.
    let servers = if args.wants_curve() { Servers::ask(connector.cluster()) } else { Servers::default() };

    let (result, mut conditions) = match &args.rate {
        Rate::PerSecond(rate) => {
            let phase = Phase { rate: *rate, warmup: args.warmup, duration: args.duration };
            let report = one(&mut generator, phase, &processes, &stop)?;
            (LoadResult { report, ..LoadResult::default() }, generator.conditions().clone())
        }
        Rate::List(rates) => Runner::new(&mut generator, targets, &processes, &stop).list(rates, args)?,
        Rate::Max => Runner::new(&mut generator, targets, &processes, &stop).search(search)?,
    };

    // A failure is returned only after what was measured has been reported.
    let failure = generator.take_failure().or_else(|| workload?.forbidden_in(&result.report));
    let last_instance = generator.machine().instance();
    let instances = (last_instance != first_instance).then_some((first_instance, last_instance));
    // `--server N` is the way to test while another server is down, and an interrupted run should end at once.
    if args.server == Choice::Spread && !stop.is_set() {
        roll_call::ask_unused(&mut conditions, &connector, last_instance);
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
    let page_written = documents.write_page(&generator, &result, &verdict, &servers);
    let plot_written = documents.write_plot(&result, &verdict, &servers, &load);
    let printed = print(&if args.json { show::json(&result, &verdict) } else { show::text(&result, &verdict) });
    for warning in &verdict.warnings {
        out::note(format_args!("ordain: {warning}"));
    }
    page_written.and(plot_written)?;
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

/// The files that are written whole, after the run.
struct Documents {
    page: Option<Output>,
    plot: Option<Output>,
}

impl Documents {
    fn write_page(
        &self,
        generator: &Generator,
        result: &LoadResult,
        verdict: &Assessment,
        servers: &Servers,
    ) -> Result<(), Error> {
        let files = generator.files();
        let (Some(page), Some(log), Some(timeline)) = (&self.page, files.kept(), files.timeline()) else {
            return Ok(());
        };
        write_whole(page, &report::Page { result, verdict, log, timeline, servers }.html().map_err(Error::no)?)
    }

    fn write_plot(
        &self,
        result: &LoadResult,
        verdict: &Assessment,
        servers: &Servers,
        load: &Load,
    ) -> Result<(), Error> {
        let Some(plot) = &self.plot else { return Ok(()) };
        write_whole(plot, &capacity::picture(result, verdict, servers, load).svg().map_err(Error::no)?)
    }
}

fn write_whole(output: &Output, text: &str) -> Result<(), Error> {
    Ok(output.whole(|mut file| file.write_all(text.as_bytes()).map_err(|error| output.failed(error)))?)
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
fn files(args: &Args, load: Load) -> Result<(Files, Documents), Error> {
    let plan =
        |flag, path: &Option<PathBuf>, kind| path.as_deref().map(|path| Output::plan(flag, path, kind)).transpose();
    let trace = plan("--trace", &args.trace, Kind::Trace)?;
    let log = plan("--hist", &args.hist, Kind::Log)?;
    let page = plan("--report", &args.report, Kind::Report)?;
    let plot = plan("--plot", &args.plot, Kind::Picture)?;
    Output::apart(&trace.iter().chain(&log).chain(&page).chain(&plot).collect::<Vec<_>>())?;
    Ok((Files::default().trace(trace).log(log).describe(load).keep(page.is_some()), Documents { page, plot }))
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
