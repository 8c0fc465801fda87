//! Latency logs: what `ordain load` and servers write, what other programs read of it, and what a full disk or a kill
//! leaves.
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use serde_json::Value;

use crate::support::load::Load;
use crate::support::{Cluster, RawClient, STEADY, UNLIMITED, ordain, wait_until};
use crate::untested::not_tested;

/// Reads a log with the format's reader in Python, and prints of every tag its rows, values, and the greatest.
const PYTHON: &str = r#"
import json, sys
from hdrh.histogram import HdrHistogram
from hdrh.log import HistogramLogReader
new = lambda: HdrHistogram(1, 3600000000000, 3)
reader, found = HistogramLogReader(sys.argv[1], new()), {}
while (row := reader.get_next_interval_histogram()) is not None:
    sums = found.setdefault(row.get_tag() or "", [0, new()])
    sums[0] += 1
    sums[1].add(row)
print(json.dumps({tag: [rows, sum.get_total_count(), sum.get_value_at_percentile(100)] for tag, (rows, sum) in found.items()}))
"#;

/// A Python with the package `hdrhistogram`: `ORDAIN_TEST_PYTHON`, which must have it, or else the system's if that has
/// it.
fn python() -> Option<String> {
    if let Ok(python) = std::env::var("ORDAIN_TEST_PYTHON") {
        return Some(python);
    }
    let found = Command::new("python3").args(["-c", "import hdrh"]).stderr(Stdio::null()).status();
    found.is_ok_and(|status| status.success()).then(|| "python3".to_owned())
}

/// `ordain load` of a cluster, in its directory.
fn load(cluster: &Cluster, args: &[&str]) -> Command {
    let mut command = cluster.command("load --config ordain.toml --json");
    command.args(args);
    command
}

fn done(mut command: Command) -> Output {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    output
}

/// What `ordain hist show` says of a log: by tag its rows, values, and the greatest in microseconds.
fn shown(path: &Path) -> BTreeMap<String, (u64, u64, f64)> {
    let mut command = ordain();
    command.args(["hist", "show", "--json"]).arg(path);
    let json: Value = serde_json::from_slice(&done(command).stdout).unwrap();
    let of = |log: &Value| {
        let tag = log["tag"].as_str().unwrap_or_default().to_owned();
        let max = log["latency_us"]["max"].as_f64().unwrap();
        (tag, (log["intervals"].as_u64().unwrap(), log["count"].as_u64().unwrap(), max))
    };
    json["logs"].as_array().unwrap().iter().map(of).collect()
}

/// A load and the servers write logs that the format's reader in Python reads alike; they are merged, compared, drawn,
/// reported.
#[ignore = "long"]
#[test]
fn logs_of_load_and_servers_are_read_merged_compared_and_drawn() {
    // A stall of the host must lose no request, or the comparison would fail.
    let cluster = Cluster::start_with(1, &[UNLIMITED]);
    let dir = cluster.dir();
    let flags = ["--rate", "500", "--warmup", "100ms", "--timeout", "60s", "--duration"];
    let run = |more: &[&str]| done(load(&cluster, &[&flags[..], more].concat()));
    let report: Value =
        serde_json::from_slice(&run(&["2s", "--hist", "a.hlog", "--report", "a.html", "--trace", "a.trace"]).stdout)
            .unwrap();
    run(&["1s", "--hist", "b.hlog"]);
    let own = dir.join("state-1/server-1.hlog");
    let parts = ["server_queues", "network_between_servers", "disk_sync", "slowest_peer"];
    wait_until("rows of every part", || {
        let tags = shown(&own);
        parts.iter().chain(&["total", "order"]).all(|tag| tags.contains_key(*tag))
    });
    let ordered = report["ordered"].as_u64().unwrap();
    assert_eq!(shown(&dir.join("a.hlog"))[""].1, ordered);
    // The parts of one request can fall into different rows.
    wait_until("no part to be longer than the whole", || {
        let tags = shown(&own);
        parts.iter().all(|part| tags[*part].2 <= tags["total"].2)
    });

    let hist = |args: &[&str]| {
        let mut command = ordain();
        command.current_dir(&dir).arg("hist").args(args);
        command
    };
    done(hist(&["merge", "a.hlog", "b.hlog", "-o", "m.hlog"]));
    assert_eq!(shown(&dir.join("m.hlog"))[""].1, ordered + shown(&dir.join("b.hlog"))[""].1);
    done(hist(&["plot", "a.hlog", "b.hlog", "state-1/server-1.hlog", "-o", "c.svg"]));
    let picture = fs::read_to_string(dir.join("c.svg")).unwrap();
    assert!(
        ["a.hlog", "b.hlog", "server-1.hlog: total", "Latency", "99 %", "disk sync"]
            .iter()
            .all(|word| picture.contains(word))
    );
    let single = done(hist(&["diff", "a.hlog", "b.hlog"]));
    assert!(
        String::from_utf8_lossy(&single.stdout)
            .contains("cannot tell: too few runs to separate a change from noise (1 before, 1 after)"),
        "{single:?}"
    );
    let page = fs::read_to_string(dir.join("a.html")).unwrap();
    let has_count = page.replace(',', "").contains(&format!("<td>{ordered}<"));
    assert!(page.contains("<svg") && has_count && !page.contains("http://ordain"));

    let Some(python) = python() else {
        return not_tested("there is no other reader: pip install hdrhistogram, or set ORDAIN_TEST_PYTHON");
    };
    // The server goes on writing, so both readers get a copy of its finished rows.
    let written = fs::read_to_string(own).unwrap();
    fs::write(dir.join("server.hlog"), &written[..=written.rfind('\n').unwrap()]).unwrap();
    // A server's log has one significant digit, and the two readers round differently.
    for (name, tolerance) in [("a.hlog", 1.0 / 50.0), ("m.hlog", 1.0 / 50.0), ("server.hlog", 1.0 / 16.0)] {
        let path = dir.join(name);
        let mut command = Command::new(&python);
        command.args(["-c", PYTHON]).arg(&path);
        let theirs: BTreeMap<String, (u64, u64, f64)> = serde_json::from_slice(&done(command).stdout).unwrap();
        let ours = shown(&path);
        assert!(ours.keys().eq(theirs.keys()), "{name}: {theirs:?}, but here {ours:?}");
        for (tag, (rows, count, max_ns)) in theirs {
            let (our_rows, our_count, max_us) = ours[&tag];
            assert_eq!((our_rows, our_count), (rows, count), "{name}: {tag}");
            assert!(
                (max_ns / 1_000.0 - max_us).abs() <= max_us * tolerance,
                "{name}: {tag}: {max_ns} ns, {max_us} us here"
            );
        }
    }
}

/// Clients that ask for no timings get their parts logged too, up to a server's last moment. A request that waits in
/// the socket of a paused server counts from its arrival there.
#[test]
#[expect(clippy::disallowed_methods, reason = "how long the server is to be stopped")]
fn a_servers_log_has_its_clients_and_its_pauses() {
    let mut cluster = Cluster::start_with(1, &[UNLIMITED]);
    let own = cluster.dir().join("state-1/server-1.hlog");
    let to = cluster.client_address(1);
    let mut client = RawClient::connect(&cluster, "billing", to);
    assert_eq!(client.order_run(to, &[(1, 1)]), [Ok(1)]);
    let pause = Duration::from_millis(300);
    cluster.stop(1);
    client.send(to, &client.request(2, 2, &[1], 0));
    std::thread::sleep(pause);
    cluster.signal(1, "-CONT");
    wait_until("the answer", || client.receive(|_, _| {}));
    cluster.terminate(1);

    let tags = shown(&own);
    assert_eq!(tags["order"].1, 2, "{tags:?}");
    for tag in ["total", "server_queues"] {
        assert!(tags[tag].2 >= pause.as_secs_f64() * 1e6, "{tag}: {tags:?}");
    }
    // An idle server sleeps for up to 100 ms, and a pause counts from when it should have woken.
    assert!(tags["host_pauses"].2 >= 150_000.0, "{tags:?}");
    assert!(fs::read_to_string(&own).unwrap().contains(r#""name":"billing""#));
}

/// The survivors log the epoch change, and the load notices the same failure by itself.
#[ignore = "long"]
#[test]
fn a_killed_server_is_named_in_the_plot_once() {
    let mut cluster = Cluster::start_with(3, &[STEADY]);
    let dir = cluster.dir();
    let has = |log: &str, words: &str| fs::read_to_string(dir.join(log)).unwrap_or_default().contains(words);
    let load = Load::endless_by(load(&cluster, &["--hist", "run.hlog"]), 200, &dir.join("trace"));
    cluster.kill(3);
    wait_until("the load's own mark", || has("run.hlog", "the load failed over from server 3"));
    let logs = ["state-1/server-1.hlog", "state-2/server-2.hlog"];
    wait_until("the servers' marks", || logs.iter().all(|log| has(log, "server 3 fell silent")));
    load.assert_nothing_lost();
    let mut plot = ordain();
    plot.current_dir(&dir).args(["hist", "plot", "run.hlog"]).args(logs);
    let picture = String::from_utf8(done(plot).stdout).unwrap();
    assert_eq!(picture.matches("server 3 fell silent").count(), 1, "{picture}");
    assert!(!picture.contains("suspected"), "{picture}");
}

/// A load that is killed leaves the seconds it had finished: whole rows, and a trace of whole lines.
#[ignore = "long"]
#[test]
fn what_a_killed_load_had_measured_is_there() {
    let cluster = Cluster::start_with(1, &[UNLIMITED]);
    let dir = cluster.dir();
    let files = ["--hist", "k.hlog", "--trace", "k.trace"];
    let mut command = load(
        &cluster,
        &["--rate", "200", "--warmup", "0s", "--duration", "60s", files[0], files[1], files[2], files[3]],
    );
    let mut child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    // Tagged rows, such as those of hiccups, hold no latencies of requests.
    let is_row = |line: &&str| line.contains("HISTF") && !line.starts_with("Tag=");
    let rows = || fs::read_to_string(dir.join("k.hlog")).unwrap_or_default().lines().filter(is_row).count();
    let traced = || fs::read_to_string(dir.join("k.trace")).unwrap_or_default().lines().count();
    wait_until("two rows, and their trace", || rows() >= 2 && traced() >= 200);
    child.kill().unwrap();
    child.wait().unwrap();
    let (intervals, count, _) = shown(&dir.join("k.hlog"))[""];
    assert!(intervals >= 2 && count >= 200, "{intervals} rows, {count} latencies");
    let mut show = ordain();
    show.current_dir(&dir).args(["hist", "show", "k.hlog"]);
    let table = String::from_utf8(done(show).stdout).unwrap();
    assert!(table.contains("k.hlog: unfinished"), "{table}");
    let trace = fs::read_to_string(dir.join("k.trace")).unwrap();
    let lines = trace.lines().count();
    assert!(lines >= 200 && trace.ends_with("}\n"), "{lines} lines, the last: {:?}", trace.lines().last());
}

/// Runs a command with files limited to `blocks` blocks of 512 bytes, as on a full disk.
fn with_file_size_limit(command: &Command, blocks: u32) -> Output {
    let mut shell = Command::new("sh");
    shell.arg("-c").arg(format!("trap '' XFSZ; ulimit -f {blocks}; exec \"$@\"")).arg("sh").arg(command.get_program());
    shell.args(command.get_args()).current_dir(command.get_current_dir().unwrap()).output().unwrap()
}

/// A full disk truncates the trace but leaves the run's metrics intact; a key file is complete or absent.
#[test]
fn a_full_disk_spoils_only_what_is_written_to_it() {
    let cluster = Cluster::start_with(1, &[UNLIMITED]);
    let dir = cluster.dir();
    let flags = ["--rate", "1000", "--warmup", "0s", "--duration", "1500ms", "--trace", "f.trace"];
    let output = with_file_size_limit(&load(&cluster, &flags), 64);
    let json = String::from_utf8_lossy(&output.stdout);
    let told = String::from_utf8_lossy(&output.stderr);
    let report: Value = serde_json::from_str(&json).unwrap_or_else(|_| panic!("{json}{told}"));
    assert!(report["ordered"].as_u64().unwrap() > 1_000 && told.contains("--trace f.trace: "), "{json}{told}");
    assert_eq!(output.status.code(), Some(1));
    let trace = fs::read_to_string(dir.join("f.trace")).unwrap();
    assert!(trace.len() > 10_000 && trace.ends_with("}\n"), "{} bytes", trace.len());

    let mut keygen = ordain();
    keygen.current_dir(&dir).args(["keygen", "new.key"]);
    assert!(!with_file_size_limit(&keygen, 0).status.success());
    assert!(!dir.join("new.key").exists());
    done(keygen);
}

/// A load that fails to start, or is given the wrong file, destroys no existing file.
#[test]
fn a_load_replaces_only_files_of_its_own_kind_and_only_when_it_runs() {
    let cluster = Cluster::start_with(1, &[]);
    let dir = cluster.dir();
    let flags = ["--rate", "100", "--warmup", "0s", "--duration", "100ms"];
    let run = |more: &[&str]| load(&cluster, &[&flags[..], more].concat()).output().unwrap();
    let key = fs::read(dir.join("cluster.key")).unwrap();
    for flag in ["--trace", "--hist", "--report"] {
        let refused = run(&[flag, "cluster.key"]);
        assert_eq!(refused.status.code(), Some(2));
        assert!(String::from_utf8_lossy(&refused.stderr).contains("cluster.key: this file is not "), "{refused:?}");
    }
    assert_eq!(fs::read(dir.join("cluster.key")).unwrap(), key);
    assert!(run(&["--trace", "a.trace"]).status.success());
    let earlier = fs::read(dir.join("a.trace")).unwrap();
    for wrong in [
        &["--hist", "none/x.hlog"][..],
        &["--hist", "a.trace"],
        &["--participants", "3..3", "--participant-space", "1"],
    ] {
        assert_eq!(run(&[&["--trace", "a.trace"], wrong].concat()).status.code(), Some(2));
        assert_eq!(fs::read(dir.join("a.trace")).unwrap(), earlier, "{wrong:?}");
    }
    assert!(run(&["--trace", "a.trace"]).status.success(), "a trace is replaced by the next");
}
