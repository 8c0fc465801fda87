//! `ordain sim`: schedules of real servers, clients and subscribers on simulated networks, disks and clocks.
//!
//! **Why a command.** Users can try to break the order before they trust it, without a network or a cluster.
//! **Invariants**: a violation, or an assertion of a replica, exits with 1 and prints the command that replays it.
//! **Not here**: the simulator ([`ordain_sim`]).

mod clusters;
mod rate;

use std::process::ExitCode;

use clap::ValueEnum;
use hdrhistogram::Histogram;
use indicatif::ProgressBar;
use ordain_os::clock;
use ordain_protocol::mutations::Mutation;
use ordain_sim::{self as sim, AfterViolation, Campaign, Findings, Report, Tally, Violation};
use serde::Serialize;

use self::clusters::Kind;
use crate::error::{Error, Status};
use crate::flags::number;
use crate::out;

const EXAMPLES: &str = "Examples:
  ordain sim --schedules 10000 --faults crash --json
  ordain sim --seed 7 --schedules 1 --servers 5 --faults loss
  ordain sim --mode deadline
  ordain sim --schedules 10000 --faults production --keep-going

A schedule is one simulated run of a cluster, determined by its seed. The second example replays one schedule \
exactly.

The values of --faults:
  none   Nothing fails, but clocks are inaccurate.
  loss   Datagrams are lost, duplicated, delayed and reordered. Links fail in
         one direction, the network partitions, servers pause, and clocks step
         back.
  crash  Like loss, but without link failures or pauses. A minority of the
         servers may be killed and never restarted.
  all    Like loss, and each schedule adds its own mix of crashes, power cuts,
         disk failures, overload and wrong suspicions.
  long   Like all, but longer.
  far    Like all, but always with round trips of 0.02 to 200 ms.
  production
         Every schedule has encryption, journals, payloads, archives and readers.
         Packets are lost, servers crash or lose power, and archives fail.
  services
         The replicas of a bank with two to eight shards crash, raise exceptions
         and diverge, while callers make mistakes and servers fail.
  standby
         A standby site crashes, loses power and is cut off, while servers fail
         and readers come and go.

docs/reference/commands.md lists the faults in full, and docs/internals/verification.md explains what the simulator \
checks.

The exit status is 1 if an invariant was violated. The output then includes the seed and a command to replay the \
schedule. A run of 1,000 schedules or more also exits with 1 if its coverage was too low.";

/// What `ordain sim` takes.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// How many servers: 1, 3, 5 or 7
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = servers)]
    servers: usize,
    /// How many schedules (simulated runs) to run [default: 1000, or 20000 with --mode deadline]
    #[arg(long, value_name = "N", value_parser = |text: &str| number(text, 1..=u64::MAX))]
    schedules: Option<u64>,
    /// The seed of the first schedule. The other seeds are derived from it [default: $ORDAIN_SEED, or a new seed]
    #[arg(long, value_name = "S", value_parser = |text: &str| number(text, 0..=u64::MAX))]
    seed: Option<u64>,
    /// Which faults to inject; see the list below [default: loss, or all with --mode deadline]
    #[arg(long, value_enum)]
    faults: Option<Faults>,
    /// What the servers do when a peer stops responding. In quorum mode, they wait until they have excluded the peer.
    /// In deadline mode, they give provisional answers in the meantime
    #[arg(long, value_enum, default_value_t = Mode::Quorum)]
    mode: Mode,
    /// Continue after a violation. At the end, print the failure rate and the violations of each invariant
    #[arg(long)]
    keep_going: bool,
    /// Print one JSON object
    #[arg(long)]
    json: bool,
}

fn servers(text: &str) -> Result<usize, String> {
    let number = text.parse().ok().filter(|number| sim::SERVERS.contains(number));
    number.ok_or_else(|| "a cluster has 1, 3, 5 or 7 servers".to_owned())
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Faults {
    // Nothing is lost; clocks are inaccurate.
    None,
    // Datagrams are lost, duplicated, delayed and reordered; links fail, servers pause, clocks step back.
    Loss,
    // Servers crash and stay down.
    Crash,
    // All of these.
    All,
    // All of these, for longer, with full memory.
    Long,
    // All, always with distances.
    Far,
    // Always journals, data, archives and cursors.
    Production,
    // Replicas of services, and their callers.
    Services,
    // A standby at a second site, and its restore.
    Standby,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Mode {
    // Final answers, after an epoch change.
    Quorum,
    // Timely but provisional answers.
    Deadline,
}

/// To prove anything, a run of `SCHEDULES_FULL` schedules with all faults needs these numbers of provisional and
/// corrected answers. Shorter runs need proportionally fewer; runs below [`SCHEDULES_SIGNIFICANT`] need none.
const SCHEDULES_FULL: u64 = 20_000;
const PROVISIONAL_MIN: u64 = 10_000;
const CORRECTED_MIN: u64 = 100;
const SCHEDULES_SIGNIFICANT: u64 = 1_000;

/// A message if the run had too few of the events that it is meant to test.
fn too_rare(campaign: &Campaign, tally: &Tally) -> Option<String> {
    // A single server has no host to spare, and a replay of one schedule is no campaign.
    if campaign.faults == sim::Faults::Production && campaign.servers != Some(1) && campaign.schedules > 1 {
        return sim::too_rare(tally);
    }
    if campaign.mode != sim::Mode::Deadline || campaign.faults != sim::Faults::All {
        return None;
    }
    let share = campaign.schedules.min(SCHEDULES_FULL);
    let least = |in_full_run: u64| in_full_run * share / SCHEDULES_FULL;
    let provisional = least(PROVISIONAL_MIN);
    let corrected = least(CORRECTED_MIN);
    (tally.provisional < provisional || tally.corrected < corrected).then(|| {
        format!(
            "too little coverage: {} provisional answers (expected at least {provisional}) and {} corrected ones \
             (expected at least {corrected}) in {} schedules",
            tally.provisional, tally.corrected, campaign.schedules
        )
    })
}

/// Plays the schedules and prints what happened.
///
/// # Errors
/// If the seed is invalid, or writing to stdout fails.
pub fn run(args: &Args) -> Result<ExitCode, Error> {
    let (mode, default_faults, default_schedules) = match args.mode {
        Mode::Quorum => (sim::Mode::Quorum, Faults::Loss, SCHEDULES_SIGNIFICANT),
        Mode::Deadline => (sim::Mode::Deadline, Faults::All, SCHEDULES_FULL),
    };
    let schedules = args.schedules.unwrap_or(default_schedules);
    let seed = match args.seed {
        Some(seed) => seed,
        None => seed_of_environment()?.unwrap_or_else(announce_new_seed),
    };
    let after = if args.keep_going { AfterViolation::KeepGoing } else { AfterViolation::Stop };
    keep_freed_memory();
    let faults = match args.faults.unwrap_or(default_faults) {
        Faults::Services if args.mode == Mode::Deadline => {
            return Err(Error::usage("--faults services does not support --mode deadline; leave out --mode"));
        }
        Faults::Standby if args.mode == Mode::Deadline => {
            return Err(Error::usage("--faults standby does not support --mode deadline; leave out --mode"));
        }
        Faults::Services => return clusters::run(Kind::Services, seed, schedules, args.servers, after, args.json),
        Faults::Standby => return clusters::run(Kind::Standby, seed, schedules, args.servers, after, args.json),
        Faults::None => sim::Faults::None,
        Faults::Loss => sim::Faults::Loss,
        Faults::Crash => sim::Faults::Crash,
        Faults::All => sim::Faults::All,
        Faults::Long => sim::Faults::Long,
        Faults::Far => sim::Faults::Far,
        Faults::Production => sim::Faults::Production,
    };
    let campaign =
        Campaign { seed, schedules, servers: Some(args.servers), faults, mode, restarts: 0, mutation: Mutation::NONE };
    let started = clock::monotonic();
    let bar = ProgressBar::new(schedules);
    let (report, findings) = sim::run_campaign(&campaign, after, |done| {
        if done % 64 == 0 {
            bar.set_position(done);
        }
    });
    bar.finish_and_clear();
    let ms = clock::monotonic().since(started).get() / 1_000_000;
    print_results(args, &campaign, &report, &findings, after, ms)?;
    if findings.violations() > 0 {
        return Ok(Status::No.into());
    }
    if let Some(shortfall) = too_rare(&campaign, &report.tally) {
        if campaign.schedules >= SCHEDULES_SIGNIFICANT {
            return Err(Error::no(shortfall));
        }
        out::note(format_args!(
            "ordain: warning: {shortfall}; with fewer than {SCHEDULES_SIGNIFICANT} schedules, this may be due to chance"
        ));
    }
    Ok(Status::Done.into())
}

/// Prints the summary of a campaign that took `ms` milliseconds, and then its violations.
fn print_results(
    args: &Args,
    campaign: &Campaign,
    report: &Report,
    findings: &Findings,
    after: AfterViolation,
    ms: u64,
) -> Result<(), Error> {
    let mut summary = match rate::seed_of_panic(findings, after) {
        Some(seed_of_panic) if args.json => summary_of_panic(report, seed_of_panic, ms),
        _ => summary(report, campaign.seed, ms),
    };
    if args.keep_going {
        summary.schedules = findings.schedules;
        summary.violations = findings.violations();
        summary.rate = Some(rate::json(findings));
    }
    if args.json {
        out::line(json(&summary))?;
    } else {
        out::text(text(&summary, campaign))?;
        if args.keep_going {
            out::text(findings.to_string())?;
        }
    }
    for group in rate::groups_to_show(findings, after) {
        out::notes(format_args!("ordain: {}", group.first));
    }
    Ok(())
}

/// Takes a seed from the clock. It is printed at once, because a run that is interrupted prints nothing else.
fn announce_new_seed() -> u64 {
    let seed = clock::realtime().get() % 1_000_000_000;
    out::note(format_args!("running with --seed {seed}"));
    seed
}

/// Each simulated process takes megabytes, and soon frees them. By default the GNU C library returns them to the
/// kernel, and the next process pays a fault for each page.
#[cfg(target_env = "gnu")]
#[expect(unsafe_code, reason = "no safe call sets these")]
fn keep_freed_memory() {
    let settings =
        [(libc::M_TRIM_THRESHOLD, 256 << 20), (libc::M_MMAP_THRESHOLD, 32 << 20), (libc::M_TOP_PAD, 16 << 20)];
    for (setting, bytes) in settings {
        // If the library refuses, only speed suffers.
        // SAFETY: these settings only change where later allocations lie.
        let _ = unsafe { libc::mallopt(setting, bytes) };
    }
}

#[cfg(not(target_env = "gnu"))]
const fn keep_freed_memory() {}

/// ORDAIN_SEED, if it is set: a number.
fn seed_of_environment() -> Result<Option<u64>, Error> {
    let Ok(text) = std::env::var("ORDAIN_SEED") else { return Ok(None) };
    let seed = text.parse().map_err(|_| {
        Error::usage(format!("ORDAIN_SEED={text:?} is not a number: unset it, or give a number from 0 to 2^64-1"))
    })?;
    Ok(Some(seed))
}

/// The fields of the JSON object, which are fixed for scripts; those that this version lacks stay zero.
#[derive(Debug, Serialize)]
struct Summary {
    schema: u32,
    seed: u64,
    schedules: u64,
    entries: u64,
    retries: u64,
    epochs: u64,
    crashes: u64,
    drains: u64,
    restarts: u64,
    losses: u64,
    duplicated: u64,
    reordered: u64,
    replays: u64,
    moves: u64,
    cuts: u64,
    partitions: u64,
    /// Always 0: a schedule that loses its majority is a violation.
    majorities_lost: u64,
    catch_ups: u64,
    /// Times that a server saw a slow one set aside.
    set_asides: u64,
    pauses: u64,
    with_slow_disks: u64,
    slow_syncs: u64,
    with_lasting_faults: u64,
    with_high_numbers: u64,
    marathons: u64,
    power_cuts: u64,
    power_cuts_of_all: u64,
    restores: u64,
    lossless_restores: u64,
    rollbacks: u64,
    losses_told: u64,
    stops_of_all: u64,
    recoveries: u64,
    checkpoints: u64,
    disk_failures: u64,
    journals_spoilt: u64,
    disks_missing: u64,
    disks_unreadable: u64,
    disks_swapped: u64,
    disks_back: u64,
    journals_outdated: u64,
    journals_trusted: u64,

    overloads: u64,
    /// Times that new limits of the ledger came into force.
    settings: u64,
    entries_in_tails: u64,
    runs_split_by_promises: u64,
    runs_split_by_cuts: u64,
    runs_split_by_snapshots: u64,
    runs_split_by_credit: u64,
    with_data: u64,
    entries_with_data: u64,
    with_long_data: u64,
    entries_with_long_data: u64,
    long_data_cut: u64,
    snapshots_amid_pieces: u64,
    data_limits: u64,
    registrations: u64,
    acks: u64,
    cursors: u64,
    cursor_acks: u64,
    cursors_dropped: u64,
    with_archives: u64,
    archive_faults: u64,
    archive_holes: u64,
    archive_stalls: u64,
    shared_holes: u64,
    archives_unreadable: u64,
    archives_full: u64,
    archives_short: u64,
    gone_checked: u64,
    hosts_replaced: u64,
    hosts_replaced_in_need: u64,
    left_to_archives: u64,
    late_retries: u64,
    backlogged: u64,
    read: u64,
    read_past_retention: u64,
    calls: u64,
    places: u64,
    without_place: u64,
    undecided: u64,
    failovers: u64,
    client_restarts: u64,
    acks_confirmed: u64,
    gaps_reported: u64,
    outcomes: u64,
    lost_tickets: u64,
    operator_calls: u64,
    revocations: u64,
    places_in_order: u64,
    out_of_turn: u64,
    resumes: u64,
    clock_references: u64,
    different_memory: u64,
    memory_refused: u64,
    clock_jumps: u64,
    provisional: u64,
    corrected: u64,
    undetected: u64,
    violations: u64,
    steps: u64,
    recovery_ms: Recovery,
    seconds: f64,
    #[serde(skip_serializing_if = "Option::is_none")]
    violation: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    replay: Option<String>,
    /// Only with `--keep-going`.
    #[serde(skip_serializing_if = "Option::is_none")]
    rate: Option<serde_json::Value>,
}

/// From the end of a schedule's faults until all was answered and every server a member again, in simulated time.
#[derive(Debug, Serialize)]
struct Recovery {
    p50: f64,
    p90: f64,
    p99: f64,
    p99_9: f64,
    max: f64,
}

impl Recovery {
    fn of(times_ns: &Histogram<u64>) -> Self {
        // Two digits after the point, of numbers below 2^32: exact enough.
        let ms = |ns: u64| f64::from(u32::try_from(ns / 10_000).unwrap_or(u32::MAX)) / 100.0;
        let at = |share| ms(times_ns.value_at_quantile(share));
        Self { p50: at(0.5), p90: at(0.9), p99: at(0.99), p99_9: at(0.999), max: ms(times_ns.max()) }
    }
}

#[expect(clippy::too_many_lines, reason = "one line for each field")]
fn summary(report: &Report, seed: u64, ms: u64) -> Summary {
    let Report { tally, recovery_ns, violation } = report;
    let violation = violation.as_deref();
    Summary {
        schema: 1,
        seed,
        schedules: tally.schedules,
        entries: tally.entries,
        retries: tally.retries,
        epochs: tally.epochs,
        crashes: tally.crashes,
        drains: tally.drains,
        restarts: tally.restarts,
        losses: tally.losses,
        duplicated: tally.duplicated,
        reordered: tally.reordered,
        replays: tally.replays,
        moves: tally.moves,
        cuts: tally.cuts,
        partitions: tally.partitions,
        majorities_lost: tally.majorities_lost,
        catch_ups: tally.catch_ups,
        set_asides: tally.set_asides,
        pauses: tally.pauses,
        with_slow_disks: tally.with_slow_disks,
        slow_syncs: tally.slow_syncs,
        with_lasting_faults: tally.with_lasting_faults,
        with_high_numbers: tally.with_high_numbers,
        marathons: tally.marathons,
        power_cuts: tally.power_cuts,
        power_cuts_of_all: tally.power_cuts_of_all,
        restores: tally.restores,
        lossless_restores: tally.lossless_restores,
        rollbacks: tally.rollbacks,
        losses_told: tally.losses_told,
        stops_of_all: tally.stops_of_all,
        recoveries: tally.recoveries,
        checkpoints: tally.checkpoints,
        disk_failures: tally.disk_failures,
        journals_spoilt: tally.journals_spoilt,
        disks_missing: tally.disks_missing,
        disks_unreadable: tally.disks_unreadable,
        disks_swapped: tally.disks_swapped,
        disks_back: tally.disks_back,
        journals_outdated: tally.journals_outdated,
        journals_trusted: tally.journals_trusted,

        overloads: tally.overloads,
        settings: tally.settings,
        entries_in_tails: tally.entries_in_tails,
        runs_split_by_promises: tally.runs_split_by_promises,
        runs_split_by_cuts: tally.runs_split_by_cuts,
        runs_split_by_snapshots: tally.runs_split_by_snapshots,
        runs_split_by_credit: tally.runs_split_by_credit,
        with_data: tally.with_data,
        entries_with_data: tally.entries_with_data,
        with_long_data: tally.with_long_data,
        entries_with_long_data: tally.entries_with_long_data,
        long_data_cut: tally.long_data_cut,
        snapshots_amid_pieces: tally.snapshots_amid_pieces,
        data_limits: tally.data_limits,
        registrations: tally.registrations,
        acks: tally.acks,
        cursors: tally.cursors,
        cursor_acks: tally.cursor_acks,
        cursors_dropped: tally.cursors_dropped,
        with_archives: tally.with_archives,
        archive_faults: tally.archive_faults,
        archive_holes: tally.archive_holes,
        archive_stalls: tally.archive_stalls,
        shared_holes: tally.shared_holes,
        archives_unreadable: tally.archives_unreadable,
        archives_full: tally.archives_full,
        archives_short: tally.archives_short,
        gone_checked: tally.gone_checked,
        hosts_replaced: tally.hosts_replaced,
        hosts_replaced_in_need: tally.hosts_replaced_in_need,
        left_to_archives: tally.left_to_archives,
        late_retries: tally.late_retries,
        backlogged: tally.backlogged,
        read: tally.read,
        read_past_retention: tally.read_past_retention,
        calls: tally.calls,
        places: tally.places,
        without_place: tally.without_place,
        undecided: tally.undecided,
        failovers: tally.failovers,
        client_restarts: tally.client_restarts,
        acks_confirmed: tally.acks_confirmed,
        gaps_reported: tally.gaps_reported,
        outcomes: tally.outcomes,
        lost_tickets: tally.lost_tickets,
        operator_calls: tally.operator_calls,
        revocations: tally.revocations,
        places_in_order: tally.places_in_order,
        out_of_turn: tally.out_of_turn,
        resumes: tally.resumes,
        clock_references: tally.clock_references,
        different_memory: tally.different_memory,
        memory_refused: tally.memory_refused,
        clock_jumps: tally.clock_jumps,
        provisional: tally.provisional,
        corrected: tally.corrected,
        undetected: u64::from(violation.is_some_and(|violation| violation.broken.rule == sim::STANDS)),
        violations: u64::from(violation.is_some()),
        steps: tally.steps,
        recovery_ms: Recovery::of(recovery_ns),
        // Milliseconds of a run fit 32 bits, so the quotient is exact enough.
        seconds: f64::from(u32::try_from(ms).unwrap_or(u32::MAX)) / 1_000.0,
        violation: violation.map(|violation| format!("{}: {}", violation.broken.rule, violation.broken.what)),
        replay: violation.map(Violation::replay),
        rate: None,
    }
}

/// Describes only the schedule that has panicked, whose counts are lost.
fn summary_of_panic(report: &Report, seed: u64, ms: u64) -> Summary {
    let tally = Tally { schedules: 1, ..Tally::default() };
    let alone = Report { tally, recovery_ns: sim::recovery_times(), violation: report.violation.clone() };
    summary(&alone, seed, ms)
}

fn json(summary: &Summary) -> String {
    serde_json::to_string(summary).expect("a summary has string keys only")
}

/// The summary for people.
fn text(summary: &Summary, campaign: &Campaign) -> String {
    let Summary { seed, schedules, entries, retries, losses, duplicated, reordered, replays, moves, .. } = summary;
    let Summary { power_cuts, power_cuts_of_all, stops_of_all, disk_failures, journals_spoilt, .. } = summary;
    let Summary { disks_missing, disks_unreadable, disks_swapped, disks_back, .. } = summary;
    let Summary { cuts, partitions, pauses, clock_jumps, steps, seconds, crashes, drains, epochs, violations, .. } =
        summary;
    let Summary {
        recovery_ms: Recovery { p50, p99, max, .. }, catch_ups, set_asides, slow_syncs, with_slow_disks, ..
    } = summary;
    let Summary { cursors, cursor_acks, cursors_dropped, with_archives, archive_faults, late_retries, .. } = summary;
    let Summary { entries_with_data, registrations, acks, backlogged, read, read_past_retention, .. } = summary;
    let Summary { with_long_data, entries_with_long_data, long_data_cut, snapshots_amid_pieces, .. } = summary;
    let Summary { calls, places, without_place, undecided, failovers, client_restarts, operator_calls, .. } = summary;
    let Summary { archive_holes, archives_unreadable, archives_full, archives_short, hosts_replaced, .. } = summary;
    let Summary { archive_stalls, shared_holes, .. } = summary;
    let Summary { restores, rollbacks, with_lasting_faults, .. } = summary;
    let early = match campaign.mode {
        sim::Mode::Quorum => String::new(),
        sim::Mode::Deadline => {
            let provisional = summary.provisional;
            let corrected = summary.corrected;
            format!("provisional   {provisional:>12}   answers; {corrected} of them were later corrected\n")
        }
    };
    let verdict = match violations {
        0 => "no invariant was violated",
        _ => "an invariant was violated",
    };
    let servers = campaign.servers.unwrap_or_default();
    format!(
        "seed          {seed:>12}\n\
         schedules     {schedules:>12}   {servers} servers, faults {}, {seconds:.1} s\n\
         transactions  {entries:>12}   ordered; {retries} retries\n\
         calls         {calls:>12}   by clients: {places} ordered, {without_place} not ordered, {undecided} undecided\n\
         failovers     {failovers:>12}   by clients; {client_restarts} client restarts, {operator_calls} registration \
         and read requests\n\
         payloads      {entries_with_data:>12}   ordered; {registrations} participant changes, {acks} acks, \
         {backlogged} requests refused because a backlog was full\n\
         long payloads {entries_with_long_data:>12}   in {with_long_data} schedules; {long_data_cut} payloads \
         interrupted, {snapshots_amid_pieces} snapshots loaded in the middle of a payload\n\
         readers       {cursors:>12}   registered; {cursor_acks} acks, {cursors_dropped} readers dropped \
         automatically\n\
         archives      {with_archives:>12}   schedules had archives; {archive_faults} archive faults, {late_retries} \
         late retries answered\n\
         archive gaps  {archive_holes:>12}   archives had gaps; {archives_unreadable} archives were unreadable, \
         {archives_full} full, {archives_short} very small, {hosts_replaced} on replaced hosts\n\
         stalls        {archive_stalls:>12}   times all archives stalled at once; {shared_holes} reports of a gap in \
         every archive\n\
         records read  {read:>12}   by subscribers; {read_past_retention} past retention\n\
         datagrams     {losses:>12}   lost; {duplicated} duplicated, {reordered} reordered\n\
         replays       {replays:>12}   of recorded datagrams; {moves} servers came back at another address\n\
         link failures {cuts:>12}   {partitions} partitions, {pauses} pauses\n\
         crashes       {crashes:>12}   {drains} graceful stops, {epochs} epochs, {clock_jumps} clock steps\n\
         power cuts    {power_cuts:>12}   {power_cuts_of_all} hit all servers; {stops_of_all} full shutdowns, \
         {disk_failures} failed disks, {journals_spoilt} damaged journals\n\
         slow syncs    {slow_syncs:>12}   of up to several seconds, in {with_slow_disks} schedules\n\
         disks         {disks_missing:>12}   were missing at startup; {disks_unreadable} were unreadable, \
         {disks_swapped} swapped, {disks_back} returned later\n\
         restores      {restores:>12}   from journals or backups; {rollbacks} rollbacks of all disks\n\
         lasting       {with_lasting_faults:>12}   schedules had a minority of the servers that stayed broken\n\
         catch-ups     {catch_ups:>12}   times a server was far behind and fetched a snapshot\n\
         exclusions    {set_asides:>12}   times a server saw a peer excluded as slow\n\
         recovery      {p50:>9.1} ms   median from the last fault to the last answer; p99 {p99:.1} ms, max {max:.1} \
         ms\n\
         {early}steps         {steps:>12}   each checked for violations\n\
         {verdict}\n",
        campaign.faults.name()
    )
}
