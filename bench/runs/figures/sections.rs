//! What each section measures, and its table. The page explains the methods, so a change here may need one there.

use std::fs;
use std::os::unix::fs::MetadataExt as _;

use ordain::types::Span;
use serde_json::Value;

use super::needs::Need::{self, Example, Program};
use super::needs::example;
use super::text::{cell, cell_at, number, rounded, table, whole, wrap};
use super::{PAGE, README, Run, Section};
use crate::runs::bindings::output;
use crate::runs::corosync::Corosync;
use crate::runs::crash::{self, Loss};
use crate::runs::journal::{self, etcd, restart, scratch, still_writes};
use crate::runs::production::{self, jetstream, replica, standby, timeline};
use crate::runs::redis::{Asked, Redis};
use crate::runs::{calls, case2, clock, crossing, networks, overload, recovery, together};
use crate::support::Failure;
use crate::support::cluster::{self};
use crate::support::floor::Floor;
use crate::support::load::{self, PLAIN, Shape};
use crate::support::metrics::Metrics;

type Text = Result<String, Failure>;

const fn section(
    name: &'static str,
    rounds: Option<u32>,
    needs: &'static [Need],
    measure: fn(&Run<'_>) -> Text,
) -> Section {
    Section { name, page: PAGE, rounds, needs, measure }
}

const PYTHON: Need = Program("python3", "python3-venv");
const REPLICAS: [Need; 3] = [PYTHON, Need::Python, Need::Postgres];
const PEERS: [Need; 6] = [
    Program("redis-server", "redis-server"),
    Program("redis-cli", "redis-tools"),
    Program("etcd", "etcd-server"),
    Program("nats-server", "nats-server"),
    Need::Root,
    Need::Corosync,
];

/// Those that are compared follow each other, since a host drifts.
pub(super) const SECTIONS: [Section; 17] = [
    Section { page: README, ..section("production", Some(3), &REPLICAS, production) },
    section("peak", Some(3), &[], peak),
    section("peers", Some(1), &PEERS, peers),
    section("light", Some(1), &[], light),
    section("python", Some(1), &[PYTHON, Need::Python], python),
    section(
        "instructions",
        None,
        &[Program("valgrind", "valgrind"), Example("ordain-measure", "budget")],
        instructions,
    ),
    section("crashes", Some(3), &[], crashes),
    section("latency", Some(3), &[], latency),
    section("overload", Some(1), &[], overload),
    section("networks", Some(1), &[Need::Root], networks),
    section("recovery", Some(3), &[], recovery),
    section("standby", Some(3), &[Need::Root], standby),
    section("postgres", None, &[Need::Postgres, Example("ordain", "postgres")], postgres),
    section("together", Some(3), &REPLICAS, together),
    section("crossing", Some(3), &[], crossing),
    section("case2", None, &[], case2),
    section("clock", None, &[], clock),
];

/// Requests a second of the light load.
const LIGHT: u32 = 1_000;
const PARK: (&str, &str) = ("engine.waiting", "park");

impl Run<'_> {
    /// Measures every case in each round. Returns each case with its rounds.
    fn interleaved<Case: Copy, const N: usize>(
        &self,
        cases: [Case; N],
        mut measure: impl FnMut(Case) -> Result<Metrics, Failure>,
    ) -> Result<[(Case, Vec<Metrics>); N], Failure> {
        let mut all = cases.map(|case| (case, Vec::new()));
        for _ in 0..self.rounds {
            for (case, runs) in all.iter_mut() {
                runs.push(measure(*case)?);
            }
        }
        Ok(all)
    }

    fn repeated(&self, measure: impl Fn() -> Result<Metrics, Failure>) -> Result<Vec<Metrics>, Failure> {
        (0..self.rounds).map(|_| measure()).collect()
    }
}

/// A label, and these metrics, each divided by its unit.
fn row(label: &str, runs: &[Metrics], metrics: &[(&str, f64)]) -> Text {
    metrics.iter().try_fold(label.to_owned(), |row, (name, unit)| Ok(format!("{row} | {}", cell(runs, name, *unit)?)))
}

/// The sentence below a section names only one file system, so the databases must be on that of the journals.
fn check_databases_disk(run: &Run<'_>) -> Result<(), Failure> {
    let databases = replica::databases_dir();
    if !run.args.quick && databases.metadata()?.dev() != run.disk.metadata()?.dev() {
        return Err(format!("{} is not on the disk that is measured: set TMPDIR or --disk", databases.display()).into());
    }
    Ok(())
}

fn production(run: &Run<'_>) -> Text {
    check_databases_disk(run)?;
    let measure = |mode| production::sustained(mode, run.disk, run.stretch, run.rounds);
    let through = |database| replica::sustained(database, run.python, run.disk, run.stretch, run.rounds);
    let cases = [
        ("a Python replica commits it to SQLite, and returns a result", through("sqlite")?),
        ("a Python replica commits it to PostgreSQL, and returns a result", through("postgres")?),
        ("a participant without a database returns a result", measure("calls")?),
        ("two subscribers read and acknowledge it", measure("subscribers")?),
        ("nobody reads it", measure("sends")?),
    ];
    let rows = cases.map(|(label, runs)| row(label, &runs, &[("per_s", 1.0), ("cpu_ns", 1e3)]));
    let rates = table("after a transaction is ordered | transactions a second | CPU time of each, us", rows)?;
    let light = measure("light")?;
    let answer = cell(&light, "answer_p50_us", 1e3)?;
    let subscriber = cell(&light, "subscriber_p50_us", 1e3)?;
    let latency = format!(
        "One at a time, at up to 1,000 a second, the median latency is {answer} ms to its place, and {subscriber} ms \
         to a subscriber."
    );
    Ok(format!("{rates}\n\n{}", wrap(&latency)))
}

/// What a cluster of `peak` does. Each includes those before it. The archive would be next, but that is the production
/// setting, which has its rate in the README.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
enum Features {
    Bare,
    Data,
    Encryption,
    Journal,
}

fn peak(run: &Run<'_>) -> Text {
    let cases = [
        ("bare: no data, encryption, journal or archive", 3, Features::Bare),
        ("with 256 bytes of data", 3, Features::Data),
        ("with data and encryption", 3, Features::Encryption),
        ("with data, encryption and the journal", 3, Features::Journal),
        ("bare, 5 servers", 5, Features::Bare),
        ("bare, 7 servers", 7, Features::Bare),
    ];
    let all = run.interleaved(cases, |(_, servers, features)| {
        let dir = scratch(run.disk)?;
        let encryption = (features >= Features::Encryption).then_some(("encryption", "required"));
        let cluster = match servers {
            3 => journal::start(dir.path(), features >= Features::Journal, encryption.as_slice())?,
            _ => cluster::start(servers, &[PARK])?,
        };
        let shape = Shape { data_bytes: if features >= Features::Data { 256 } else { 0 }, ..PLAIN };
        let metrics = load::closed(&cluster, shape, run.stretch)?;
        still_writes(&cluster).map(|()| metrics)
    })?;
    let rows = all.map(|((label, ..), runs)| row(label, &runs, &[("ordered_per_s", 1.0), ("cpu_us", 1.0)]));
    table("setting | transactions a second | CPU time of each, us", rows)
}

fn peers(run: &Run<'_>) -> Text {
    let redis = Redis::start()?;
    let corosync = Corosync::start()?;
    let stretch = run.stretch;
    let seconds = std::time::Duration::from_nanos(run.stretch.get()).as_secs_f64();
    let in_redis = |asked, pipelined| {
        redis.run(asked, pipelined, Span::new(stretch.get() / 10)).and_then(|_| redis.run(asked, pipelined, stretch))
    };
    let in_etcd = || {
        let mut metrics = etcd::measure(scratch(run.disk)?.path(), LIGHT, stretch)?;
        metrics.insert("per_s", metrics["ordered_per_s"]);
        Ok(metrics)
    };
    let in_corosync = || {
        let large = corosync.run(1_024, 0, seconds)?;
        let small = corosync.run(64, 0, seconds)?;
        Ok(if large["per_s"] > small["per_s"] { large } else { small })
    };
    let nats = jetstream::version().ok_or("nats-server names no version")?.replace("nats-server: v", "");
    let rows = [
        (format!("Redis {}, `INCR` | bare", redis.version()), run.repeated(|| in_redis(Asked::Incr, 328))?),
        (format!("Redis {}, a script | bare", redis.version()), run.repeated(|| in_redis(Asked::Script, 16))?),
        (format!("corosync {} | bare", corosync.version()), run.repeated(in_corosync)?),
        (format!("etcd {} | with the journal", etcd::version()?), run.repeated(in_etcd)?),
        (
            format!("NATS JetStream {nats} | with the journal"),
            run.repeated(|| jetstream::sustained(run.disk, stretch))?,
        ),
    ];
    let rows = rows.map(|(label, runs)| row(&label, &runs, &[("per_s", 1.0), ("cpu_us", 1.0)]));
    table("system | Ordain's nearest setting | requests a second | CPU time of each, us", rows)
}

fn light(run: &Run<'_>) -> Text {
    let all = run.interleaved([("Ordain", true), ("bare sockets", false)], |(_, is_ordain)| {
        if is_ordain {
            load::open(&cluster::start(3, &[PARK])?, Shape { sessions: 12, ..PLAIN }, LIGHT.into(), run.stretch)
        } else {
            Floor::commit(3)?.open(LIGHT.into(), run.stretch)
        }
    })?;
    let metrics = [("latency_p50_us", 1.0), ("latency_p99_us", 1.0), ("cpu_us", 1.0)];
    let rows = all.map(|((label, _), runs)| row(label, &runs, &metrics));
    table("at 1,000 a second | p50, us | p99, us | CPU time of each, us", rows)
}

/// Compared with `light`, a call takes at least seven datagrams one after the other, where a send takes four.
fn python(run: &Run<'_>) -> Text {
    let measure = |is_many| calls::sustained(run.python, is_many, run.stretch);
    let runs = run.repeated(|| Ok(Metrics::from([("per_s", measure(true)?), ("p50_us", measure(false)?)])))?;
    let rows = [row("Python", &runs, &[("per_s", 1.0), ("p50_us", 1.0)])];
    table("caller | calls a second, 4,096 in flight | p50 of one call at a time, us", rows)
}

fn instructions(_: &Run<'_>) -> Text {
    let found = serde_json::from_slice(&output(example("run", "ordain-measure", "budget")?.args(["--", "--json"]))?)?;
    Ok(format!("A transaction takes {} instructions.", whole(number(&found, "/budgets/all/found")?)))
}

fn crashes(run: &Run<'_>) -> Text {
    let settle = if run.args.quick { run.stretch } else { crash::SETTLE };
    let all = run.interleaved([("killed", Loss::Kill), ("frozen", Loss::Stop)], |(_, loss)| {
        crash::lose(loss, crash::RATE.into(), settle, &mut String::new())
    })?;
    let metrics = ["d_ms", "stall_ms", "stall_own_ms", "unanswered"].map(|name| (name, 1.0));
    let rows = all.map(|((label, _), runs)| row(label, &runs, &metrics));
    let pauses = table("a server is | D, ms | pause for the others' clients, ms | for its own, ms | unanswered", rows)?;
    let cuts = run.repeated(|| {
        let dir = scratch(run.disk)?;
        let mut cluster = journal::start(dir.path(), true, &[])?;
        restart::fill(&cluster, run.args.records)?;
        restart::power_cut(&mut cluster, dir.path())
    })?;
    let records = records(run);
    let first = cell(&cuts, "first_answer_ms", 1e3)?;
    let cut =
        format!("After a power cut with {records} records, the first new answer comes {first} s after the restart.");
    Ok(format!("{pauses}\n\n{}", wrap(&cut)))
}

fn records(run: &Run<'_>) -> String {
    whole(crate::support::metrics::count(run.args.records))
}

fn latency(run: &Run<'_>) -> Text {
    fs::write(run.images.join("latency.svg"), timeline::plot(run.disk, run.rounds)?)?;
    Ok("![Latency by percentile and over time](../images/latency.svg)".to_owned())
}

fn overload(run: &Run<'_>) -> Text {
    let capacity = overload::capacity(run.args)?;
    let all = run.interleaved([(0.8, "on"), (3.0, "on"), (10.0, "on"), (10.0, "off")], |(times, control)| {
        overload::sustained(capacity * times, control == "on", run.stretch)
    })?;
    let rows = all.map(|((times, control), runs)| {
        let has_latency = runs.iter().all(|run| run["ordered_per_s"] > 0.0);
        let p99 = if has_latency { cell(&runs, "ordered_p99_us", 1e3)? } else { "none".to_owned() };
        let ordered = cell(&runs, "ordered_per_s", 1.0)?;
        let unanswered = cell(&runs, "unanswered", 1.0)?;
        Ok(format!("{times} | {control} | {ordered} | {p99} | {unanswered}"))
    });
    table("offered, times the capacity | flow control | ordered a second | their p99, ms | unanswered", rows)
}

fn networks(run: &Run<'_>) -> Text {
    let mut args = run.args.clone();
    args.rounds = Some(run.rounds);
    args.before = None;
    let found = Value::Object(networks::distances(&args)?.metrics);
    let rows = [1, 20, 100, 200].map(|ms| {
        let at = |metric| format!("/cases/round_trip_{ms}ms/{metric}");
        if number(&found, &at("served/min"))? < 0.95 {
            return Err(format!("at {ms} ms, too few requests were ordered for a median").into());
        }
        let of = |metric| cell_at(&found, &at(metric), run.rounds);
        Ok(format!("{ms} | {} | {}", of("above_client_ms")?, of("crash_pause_ms")?))
    });
    table("round trip between servers, ms | p50 less the client's own round trip, ms | pause after a kill, ms", rows)
}

fn standby(run: &Run<'_>) -> Text {
    let load = standby::Load::of(run.args);
    let runs = run.repeated(|| standby::round(run.disk, load, &mut String::new()))?;
    let rows = [
        ("the standby's lag at p50, ms", "lag_p50_ms", 1.0),
        ("its lag at p99, ms", "lag_p99_ms", 1.0),
        ("the clients' p50 without a standby, ms", "p50_without_us", 1e3),
        ("their p50 with a standby, ms", "p50_with_us", 1e3),
        ("ratio of these two", "p50_ratio", 1.0),
        ("answered transactions that a failover loses", "lost", 1.0),
        ("time from the kill to the successor's first answer, s", "failover_s", 1.0),
    ];
    let rows = rows.map(|(label, name, unit)| row(label, &runs, &[(name, unit)]));
    table(&format!("at {} transactions per second | result", whole(load.rate)), rows)
}

fn recovery(run: &Run<'_>) -> Text {
    let duration = Span::new(run.stretch.get() / 2);
    let runs =
        run.repeated(|| recovery::back_up_and_resize(run.disk, true, run.args.records, duration, &mut String::new()))?;
    let rows = [
        ("a backup, s", "backup_s", 1.0),
        ("the clients' p99 before it, ms", "p99_before_us", 1e3),
        ("their p99 during backups, ms", "p99_during_us", 1e3),
        ("pause for a resize from 3 servers to 5, s", "resize_up_s", 1.0),
        ("pause for a resize from 5 servers to 3, s", "resize_down_s", 1.0),
    ];
    let rows = rows.map(|(label, name, unit)| row(label, &runs, &[(name, unit)]));
    table(&format!("with {} records | result", records(run)), rows)
}

fn postgres(run: &Run<'_>) -> Text {
    let mut example = example("run", "ordain", "postgres")?;
    let said = String::from_utf8(output(example.arg("--").args(run.args.quick.then_some("--quick")))?)?;
    let rows = said.lines().skip_while(|line| !line.starts_with("clients ")).skip(1).map_while(|line| {
        let numbers: Vec<f64> = line.split("target").next()?.split_whitespace().flat_map(str::parse).collect();
        let [clients, accounts, _, their_p99, _, our_p99, times] = numbers[..] else { return None };
        Some(Ok(format!("{clients} | {} | {times:.1} | {our_p99:.1} | {their_p99:.1}", whole(accounts))))
    });
    let rows: Vec<_> = rows.collect();
    if rows.len() != 3 {
        return Err(format!("the example printed no table of three workloads: {said}").into());
    }
    table(
        "clients | accounts | Ordain's rate, times that of two-phase commit | Ordain's p99, ms | the other's p99, ms",
        rows,
    )
}

fn together(run: &Run<'_>) -> Text {
    check_databases_disk(run)?;
    let cases = together::measure(run.args, run.python, run.rounds)?;
    let row_of = |case: &together::Case, metrics: [&str; 2]| {
        let speculate = if case.speculate { "on" } else { "off" };
        row(&format!("{} | {speculate}", case.name), &case.rounds, &metrics.map(|name| (name, 1.0)))
    };
    let rows = cases.iter().map(|case| row_of(case, ["sqlite_per_s", "postgres_per_s"]));
    let rates = table("load | `speculate` | SQLite, calls/s | PostgreSQL, calls/s", rows)?;
    let compared = cases.iter().filter(|case| case.rounds.iter().any(|round| round.contains_key("two_phase_per_s")));
    let rows = compared.map(|case| row_of(case, ["two_phase_per_s", "times_two_phase"]));
    let head = "load on PostgreSQL | `speculate` | two-phase commit, transfers/s | Ordain's rate as a multiple of that";
    Ok(format!("{rates}\n\n{}", table(head, rows)?))
}

fn crossing(run: &Run<'_>) -> Text {
    let mut args = run.args.clone();
    let plot = tempfile::NamedTempFile::new()?;
    args.rounds = Some(run.rounds);
    args.plot = Some(plot.path().to_owned());
    let found = Value::Object(crossing::run(&args)?.metrics);
    let of = |list: &str, is_meant: &dyn Fn(&Value) -> bool, pointer: &str| {
        let meant = found[list].as_array().and_then(|all| all.iter().find(|it| is_meant(it)));
        cell_at(meant.ok_or_else(|| format!("a row of {list} was not measured"))?, pointer, run.rounds)
    };
    let sizes: &[f64] = if args.quick { &[2.0, 10.0] } else { &[2.0, 4.0, 6.0, 10.0] };
    let rows = sizes.iter().map(|nodes| {
        let ratio = |sweep: &str, metric| {
            of("table", &|it| it["sweep"] == sweep && it["nodes"] == *nodes, &format!("/ordain_to_skeen/{metric}"))
        };
        let paper = ratio("paper", "per_s")?;
        let batched = ratio("batched", "per_s")?;
        Ok(format!("{nodes} | {paper} | {batched} | {}", ratio("idle", "latency_p50_us")?))
    });
    let ratios =
        table("nodes a transaction | rate, unbatched as in the paper | rate, batched | p50 at light load", rows)?;
    let point = |rate| match found.pointer(&format!("/crossings/paper/{rate}/nodes")) {
        Some(Value::Null) => Ok("at no size that was tried".to_owned()),
        _ => number(&found, &format!("/crossings/paper/{rate}/nodes")).map(|nodes| format!("from {nodes:.1} nodes")),
    };
    let stall = |killed: &str, side: &str| {
        of("stalls", &|it| it["killed"] == killed && it["side"] == side, "/figures/longest_ms")
    };
    let deaths =
        [("between its transactions", "node_between_its_transactions"), ("while it sends", "node_while_it_sends")];
    let rows = deaths
        .map(|(label, killed)| Ok(format!("{label} | {} | {}", stall(killed, "skeen")?, stall(killed, "ordain")?)));
    let stalls = table("a node dies | longest wait of unrelated transactions: baseline, ms | with Ordain, ms", rows)?;
    let points = wrap(&format!(
        "Unbatched, Ordain is ahead {} as measured, and {} as derived for dedicated machines.",
        point("measured")?,
        point("dedicated")?
    ));
    fs::write(run.images.join("crossing.svg"), fs::read(&plot)?)?;
    Ok(format!(
        "{ratios}\n\n{points}\n\n![Ordain's throughput as a multiple of the baseline's](../images/crossing.svg)\n\n{stalls}"
    ))
}

fn case2(run: &Run<'_>) -> Text {
    let (found, plot) = case2::brief(run.args)?;
    let misses = whole(number(&found, "/found")?);
    let judged = whole(number(&found, "/judged")?);
    let sentence = wrap(&format!(
        "At up to 80 % of the peak rate, {misses} of {judged} deliveries were misses. With 95 % confidence, their share \
         is below {:.1e}.",
        number(&found, "/case2/rate_max")?
    ));
    fs::write(run.images.join("case2.svg"), plot)?;
    Ok(format!("{sentence}\n\n![Deadline misses by load, for several settings of D](../images/case2.svg)"))
}

fn clock(run: &Run<'_>) -> Text {
    let found = clock::steady("park", run.stretch, &mut String::new())?;
    let rows = [("idle", "idle"), ("20,000 requests a second", "under_load")].map(|(label, part)| {
        let of = |name| number(&found, &format!("/{part}/{name}"));
        if of("samples")? < 1.0 || of("eps_us/p99")? <= 0.0 {
            return Err("no clock was trusted".into());
        }
        let error = rounded(of("error_us/p99")?);
        let bound = rounded(of("eps_us/p99")?);
        Ok(format!("{label} | {error} | {bound} | {} | {}", whole(of("samples")?), whole(of("violations")?)))
    });
    table("load | p99 of the error, us | p99 of its bound, us | samples | samples beyond the bound", rows)
}
