//! What each section measures, and its table. The page explains the methods, so a change here may need one there.

use std::fs;
use std::os::unix::fs::MetadataExt as _;

use ordain::Span;
use serde_json::Value;

use super::needs::Need::{self, Example, Program};
use super::needs::example;
use super::text::{cell, cell_at, number, rounded, spread, table, whole, wrap};
use super::{README, Run, SUMMARY, Section, rewritten};
use crate::runs::bindings::output;
use crate::runs::corosync::Corosync;
use crate::runs::crash::{self, Loss};
use crate::runs::failover::{self, Comparison, plot::duration};
use crate::runs::journal::{self, etcd, restart, scratch, still_writes};
use crate::runs::production::client::DATA_BYTES;
use crate::runs::production::{self, jetstream, overload, replica, standby, timeline};
use crate::runs::redis::{Asked, Redis};
use crate::runs::{calls, case2, clock, crossing, networks, recovery, together};
use crate::support::Failure;
use crate::support::cluster::{self};
use crate::support::floor::Floor;
use crate::support::load::{self, PLAIN, Shape};
use crate::support::metrics::{self, Metrics};

type Text = Result<String, Failure>;

const fn section(
    name: &'static str,
    rounds: Option<u32>,
    needs: &'static [Need],
    measure: fn(&Run<'_>) -> Text,
) -> Section {
    Section { name, rounds, needs, measure }
}

const PYTHON: Need = Program("python3", "python3-venv");
const ETCD: Need = Program("etcd", "etcd-server");
const NATS: Need = Program("nats-server", "nats-server");
const REPLICAS: [Need; 3] = [PYTHON, Need::Python, Need::Postgres];
const PEERS: [Need; 6] = [
    Program("redis-server", "redis-server"),
    Program("redis-cli", "redis-tools"),
    ETCD,
    NATS,
    Need::Root,
    Need::Corosync,
];

/// Those that are compared follow each other, since a host drifts.
pub(super) const SECTIONS: [Section; 19] = [
    section("production", Some(3), &REPLICAS, production),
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
    section("failover", Some(3), &[ETCD, NATS], failover),
    section("crashes", Some(3), &[], crashes),
    section("latency", Some(3), &[], latency),
    section("overload", Some(1), &[], overload),
    section("networks", Some(1), &[Need::Root], networks),
    section("paths", None, &[Need::Root], super::paths::section),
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
        ("a Python replica commits it to SQLite and returns a result", through("sqlite")?),
        ("a Python replica commits it to PostgreSQL and returns a result", through("postgres")?),
        ("a participant without a database returns a result", measure("calls")?),
        ("two subscribers read and acknowledge it", measure("subscribers")?),
        ("it is ordered, but nobody reads it", measure("sends")?),
    ];
    let rows = cases.map(|(label, runs)| row(label, &runs, &[("per_s", 1.0), ("cpu_ns", 1e3)]));
    let rates =
        table("what happens to each transaction | transactions per second | CPU time per transaction, µs", rows)?;
    let light = measure("light")?;
    let answer = cell(&light, "answer_p50_us", 1e3)?;
    let subscriber = cell(&light, "subscriber_p50_us", 1e3)?;
    let latency = format!(
        "With one transaction in flight, and at most 1,000 per second, the median latency is {answer} ms until the \
         sender has its answer, and {subscriber} ms until a subscriber has the transaction."
    );
    Ok(format!("{rates}\n\n{}", wrap(&latency)))
}

/// What a cluster of `peak` does. Each includes those before it. The archive would be next, but that is the production
/// setting, which has a section of its own.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
enum Features {
    Bare,
    Data,
    Encryption,
    Journal,
}

fn peak(run: &Run<'_>) -> Text {
    let cases = [
        ("in memory, without payload", 3, Features::Bare),
        ("in memory, with a 256-byte payload", 3, Features::Data),
        ("in memory, with payload and encryption", 3, Features::Encryption),
        ("with payload, encryption and the journal", 3, Features::Journal),
        ("in memory, without payload, on 5 servers", 5, Features::Bare),
        ("in memory, without payload, on 7 servers", 7, Features::Bare),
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
    table("configuration | transactions per second | CPU time per transaction, µs", rows)
}

fn peers(run: &Run<'_>) -> Text {
    let redis = Redis::start()?;
    let corosync = Corosync::start()?;
    let stretch = run.stretch;
    let seconds = std::time::Duration::from_nanos(run.stretch.get()).as_secs_f64();
    let in_redis = |asked, pipelined| {
        redis.run(asked, pipelined, Span::new(stretch.get() / 10)).and_then(|_| redis.run(asked, pipelined, stretch))
    };
    let in_corosync = || {
        let large = corosync.run(1_024, 0, seconds)?;
        let small = corosync.run(64, 0, seconds)?;
        Ok(if large["per_s"] > small["per_s"] { large } else { small })
    };
    let nats = jetstream::version().ok_or("nats-server names no version")?;
    let rows = [
        (
            format!("Redis {}, `INCR` | in memory, without payload", redis.version()),
            run.repeated(|| in_redis(Asked::Incr, 328))?,
        ),
        (
            format!("Redis {}, a script | in memory, without payload", redis.version()),
            run.repeated(|| in_redis(Asked::Script, 16))?,
        ),
        (format!("corosync {} | in memory, without payload", corosync.version()), run.repeated(in_corosync)?),
        (format!("etcd {}, {DATA_BYTES}-byte puts | with the journal", etcd::version()?), etcd_rates(run)?),
        (format!("NATS JetStream {nats} | with the journal"), jetstream::sustained(run.disk, stretch, run.rounds)?),
    ];
    let rows = rows.map(|(label, runs)| row(&label, &runs, &[("per_s", 1.0), ("cpu_us", 1.0)]));
    table("system | Ordain's closest configuration | requests per second | CPU time per request, µs", rows)
}

fn etcd_rates(run: &Run<'_>) -> Result<Vec<Metrics>, Failure> {
    let mut runs = etcd::sustained(scratch(run.disk)?.path(), DATA_BYTES, run.stretch, run.rounds)?;
    for metrics in &mut runs {
        metrics.insert("per_s", metrics["ordered_per_s"]);
    }
    Ok(runs)
}

fn light(run: &Run<'_>) -> Text {
    let all = run.interleaved([("Ordain", true), ("UDP only", false)], |(_, is_ordain)| {
        if is_ordain {
            load::open(&cluster::start(3, &[PARK])?, Shape { sessions: 12, ..PLAIN }, LIGHT.into(), run.stretch)
        } else {
            Floor::commit(3)?.open(LIGHT.into(), run.stretch)
        }
    })?;
    let metrics = [("latency_p50_us", 1.0), ("latency_p99_us", 1.0), ("cpu_us", 1.0)];
    let rows = all.map(|((label, _), runs)| row(label, &runs, &metrics));
    table("at 1,000 requests per second | p50 latency, µs | p99 latency, µs | CPU time per request, µs", rows)
}

/// Compared with `light`, a call takes at least seven datagrams one after the other, where a send takes four.
fn python(run: &Run<'_>) -> Text {
    let measure = |is_many| calls::sustained(run.python, is_many, run.stretch);
    let runs = run.repeated(|| Ok(Metrics::from([("per_s", measure(true)?), ("p50_us", measure(false)?)])))?;
    let rows = [row("Python", &runs, &[("per_s", 1.0), ("p50_us", 1.0)])];
    table("caller | calls per second, with 4,096 in flight | p50 latency with one call in flight, µs", rows)
}

fn instructions(_: &Run<'_>) -> Text {
    let found = serde_json::from_slice(&output(example("run", "ordain-measure", "budget")?.args(["--", "--json"]))?)?;
    Ok(format!("Ordering one transaction takes {} instructions.", whole(number(&found, "/budgets/all/found")?)))
}

/// Also writes the README's summary, so that its table and its plot come from the same rounds.
fn failover(run: &Run<'_>) -> Text {
    // The pauses come first, since the disk stays busy for a while after the highest rates.
    let found = Comparison::measure(run.disk, run.rounds)?;
    let rows = [
        ("Ordain".to_owned(), &found.ordain),
        (format!("etcd {}", found.etcd_version), &found.etcd),
        (format!("etcd {}, tuned", found.etcd_version), &found.tuned_etcd),
        (format!("NATS JetStream {}", found.jetstream_version), &found.jetstream),
    ];
    let metrics = ["pause_ms", "slowest_ms", "pause_before_ms"].map(|name| (name, 1.0));
    let rows = rows.map(|(label, rounds)| row(&label, &rounds.metrics(), &metrics));
    let load = whole(failover::RATE.into());
    let head = format!(
        "at {load} requests per second | pause, ms | slowest request, ms | longest pause before the freeze, ms"
    );
    let pauses = table(&head, rows)?;

    let sends = production::sustained("sends", run.disk, run.stretch, run.rounds)?;
    let systems = [
        ("Ordain, encrypted and synced to disk", sends, &found.ordain),
        ("etcd, synced to disk", etcd_rates(run)?, &found.etcd),
        ("NATS JetStream, not synced", jetstream::sustained(run.disk, run.stretch, run.rounds)?, &found.jetstream),
    ];
    let rows = systems.iter().map(|(label, rates, rounds)| {
        Ok(format!(
            "{label} | {} | {}",
            rounded(spread(rates, "per_s", 1.0)?.median),
            duration(rounds.median().pause())
        ))
    });
    let summary = table("system | transactions per second | pause after a crash", rows)?;
    let rows = systems.iter().map(|(label, rates, _)| row(label, rates, &[("per_s", 1.0)]));
    let rates = table("at full load, without a failure | transactions per second", rows)?;

    fs::write(run.root.join(README), rewritten(run.root, README, SUMMARY, &summary)?)?;
    fs::write(run.images.join("failover.svg"), found.svg()?)?;
    let plot =
        "![Requests completed per 10 ms while a server fails: Ordain, etcd and NATS JetStream](../images/failover.svg)";
    Ok(format!("{pauses}\n\n{plot}\n\n{rates}"))
}

fn crashes(run: &Run<'_>) -> Text {
    let settle = if run.args.quick { run.stretch } else { crash::SETTLE };
    let all = run.interleaved([("killed", Loss::Kill), ("frozen", Loss::Stop)], |(_, loss)| {
        crash::lose(loss, crash::RATE.into(), settle, &mut String::new())
    })?;
    let metrics = ["d_ms", "stall_ms", "stall_own_ms", "unanswered"].map(|name| (name, 1.0));
    let rows = all.map(|((label, _), runs)| row(label, &runs, &metrics));
    let pauses = table(
        "the server is | D, ms | pause for other servers' clients, ms | pause for its own clients, ms | unanswered requests",
        rows,
    )?;
    let cuts = run.repeated(|| {
        let dir = scratch(run.disk)?;
        let mut cluster = journal::start(dir.path(), true, &[])?;
        restart::fill(&cluster, run.args.records)?;
        restart::power_cut(&mut cluster, dir.path())
    })?;
    let records = records(run);
    let first = cell(&cuts, "first_answer_ms", 1e3)?;
    let cut = format!(
        "After a power cut, a cluster with {records} records needs {first} s from its restart to its first answer."
    );
    Ok(format!("{pauses}\n\n{}", wrap(&cut)))
}

fn records(run: &Run<'_>) -> String {
    whole(metrics::count(run.args.records))
}

fn latency(run: &Run<'_>) -> Text {
    fs::write(run.images.join("latency.svg"), timeline::plot(run.disk, run.rounds)?)?;
    Ok("![Latency by percentile and over time, above the host's own hiccups](../images/latency.svg)".to_owned())
}

fn overload(run: &Run<'_>) -> Text {
    let duration = if run.args.quick { run.stretch } else { Span::secs(60) };
    let mut capacity = 0.0;
    let mut points = Vec::new();
    let mut rows = Vec::new();
    for (is_controlled, control) in [(true, "on"), (false, "off")] {
        let servers = overload::Servers::start(is_controlled, run.disk)?;
        if is_controlled {
            capacity = servers.capacity()?;
        }
        for times in [0.5, 1.5, 3.0, 10.0] {
            let runs = run.repeated(|| servers.offer(capacity * times, duration))?;
            let median = |name| metrics::spread(&runs, name).median;
            let ordered_per_s = median("ordered_per_s");
            points.push(overload::Point { is_controlled, times, ordered_per_s, p99_ms: median("ordered_p99_ms") });
            let columns = [("ordered_per_s", 1.0), ("ordered_p99_ms", 1.0), ("upsets", 1.0)];
            rows.push(row(&format!("{times} | {control}"), &runs, &columns));
        }
    }
    fs::write(run.images.join("overload.svg"), overload::plot(&points)?)?;
    let head = "load as a multiple of capacity | flow control | ordered per second | p99 latency, ms | state transfers \
                and epochs";
    let capacity = rounded(capacity);
    let image = "![The ordered rate and the p99 latency against the offered load](../images/overload.svg)";
    Ok(format!("{}\n\nThe capacity was {capacity} transactions per second.\n\n{image}", table(head, rows)?))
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
    table(
        "round trip between servers, ms | p50 latency minus the client's round trip, ms | pause after a crash, ms",
        rows,
    )
}

fn standby(run: &Run<'_>) -> Text {
    let load = standby::Load::of(run.args);
    let runs = run.repeated(|| standby::round(run.disk, load, &mut String::new()))?;
    let rows = [
        ("p50 lag of the standby, ms", "lag_p50_ms", 1.0),
        ("p99 lag of the standby, ms", "lag_p99_ms", 1.0),
        ("p50 latency without a standby, ms", "p50_without_us", 1e3),
        ("p50 latency with a standby, ms", "p50_with_us", 1e3),
        ("ratio of the latency with a standby to that without", "p50_ratio", 1.0),
        ("acknowledged transactions lost in a failover", "lost", 1.0),
        ("time from the crash to the new cluster's first answer, s", "failover_s", 1.0),
    ];
    let rows = rows.map(|(label, name, unit)| row(label, &runs, &[(name, unit)]));
    table(&format!("at {} transactions per second | result", whole(load.rate)), rows)
}

fn recovery(run: &Run<'_>) -> Text {
    let duration = Span::new(run.stretch.get() / 2);
    let runs =
        run.repeated(|| recovery::back_up_and_resize(run.disk, true, run.args.records, duration, &mut String::new()))?;
    let rows = [
        ("duration of a backup, s", "backup_s", 1.0),
        ("p99 latency before the backups, ms", "p99_before_us", 1e3),
        ("p99 latency during the backups, ms", "p99_during_us", 1e3),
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
        "clients | accounts | throughput relative to two-phase commit | p99 with Ordain, ms | p99 with two-phase commit, ms",
        rows,
    )
}

fn together(run: &Run<'_>) -> Text {
    check_databases_disk(run)?;
    let cases = together::measure(run.args, run.python, run.rounds)?;
    let row_of =
        |case: &together::Case, metrics: [&str; 2]| row(&case.name, &case.rounds, &metrics.map(|name| (name, 1.0)));
    let rows = cases.iter().map(|case| row_of(case, ["sqlite_per_s", "postgres_per_s"]));
    let rates = table("workload | calls per second with SQLite | calls per second with PostgreSQL", rows)?;
    let compared = cases.iter().filter(|case| case.rounds.iter().any(|round| round.contains_key("two_phase_per_s")));
    let rows = compared.map(|case| row_of(case, ["two_phase_per_s", "times_two_phase"]));
    let head = "workload on PostgreSQL | transfers per second with two-phase commit | Ordain's relative throughput";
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
    let ratios = table(
        "nodes per transaction | throughput without batching | throughput with batching | p50 latency at light load",
        rows,
    )?;
    let point = |rate| match found.pointer(&format!("/crossings/paper/{rate}/nodes")) {
        Some(Value::Null) => Ok("at none of the sizes that were tried".to_owned()),
        _ => number(&found, &format!("/crossings/paper/{rate}/nodes"))
            .map(|nodes| format!("from {nodes:.1} nodes per transaction upward")),
    };
    let stall = |killed: &str, side: &str| {
        of("stalls", &|it| it["killed"] == killed && it["side"] == side, "/figures/longest_ms")
    };
    let deaths = [
        ("between two of its transactions", "node_between_its_transactions"),
        ("while it sends a transaction", "node_while_it_sends"),
    ];
    let rows = deaths
        .map(|(label, killed)| Ok(format!("{label} | {} | {}", stall(killed, "skeen")?, stall(killed, "ordain")?)));
    let stalls = table(
        "a node crashes | longest wait of other transactions with the baseline, ms | longest wait with Ordain, ms",
        rows,
    )?;
    let points = wrap(&format!(
        "Without batching, Ordain is faster than the baseline {}. On dedicated machines, we estimate that it would be \
         faster {}.",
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
        "At loads of up to 80 % of the peak throughput, {misses} of {judged} deliveries missed their deadline. With \
         95 % confidence, the probability of a miss is below {:.1e}.",
        number(&found, "/case2/rate_max")?
    ));
    fs::write(run.images.join("case2.svg"), plot)?;
    Ok(format!("{sentence}\n\n![Deadline misses by load, for several settings of D](../images/case2.svg)"))
}

fn clock(run: &Run<'_>) -> Text {
    let found = clock::steady("park", run.stretch, &mut String::new())?;
    let rows = [("idle", "idle"), ("20,000 requests per second", "under_load")].map(|(label, part)| {
        let of = |name| number(&found, &format!("/{part}/{name}"));
        if of("samples")? < 1.0 || of("eps_us/p99")? <= 0.0 {
            return Err("no clock was trusted".into());
        }
        let error = rounded(of("error_us/p99")?);
        let bound = rounded(of("eps_us/p99")?);
        Ok(format!("{label} | {error} | {bound} | {} | {}", whole(of("samples")?), whole(of("violations")?)))
    });
    table(
        "load | p99 of the true error, µs | p99 of the reported bound, µs | samples | samples that exceed the bound",
        rows,
    )
}
