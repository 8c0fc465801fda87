//! `ordain load` with subscribers and with calls: what it counts, what it leaves behind, and why it does not begin.
use std::fs;
use std::path::Path;
use std::process::{Command, Output};

use ordain::{Bookmark, Connector, NodeId, Outcomes, Span, Subscription};
use ordain_workload::load::workload::Workload;
use ordain_workload::load::{Files, Generator};
use serde_json::{Value, json};

use crate::support::data::{registry_at, servers};
use crate::support::load::{Load, assert_all_ordered, command, command_as};
use crate::support::network::{in_own_network, lose};
use crate::support::printed;
use crate::support::{Cluster, NO_ARCHIVE, Running, STEADY, UNLIMITED, assert_verified, ordain, wait_for, wait_until};

/// 150 requests. The timeout outlasts stalls of the host.
const BRIEF: &str = "--rate 500 --arrival uniform --duration 301ms --warmup 0s";
const PATIENT: &str = "--timeout 60s";
const SETTINGS: [&str; 3] = ["ledger.profile=laptop", STEADY, UNLIMITED];
const SERVICE: NodeId = NodeId::new(7);
const TEST_IDS: &str = "4200000001-4249999999";

struct Run {
    status: Option<i32>,
    report: Value,
    said: String,
}

fn run(mut load: Command, flags: &str) -> Run {
    let Output { status, stdout, stderr } = load.args(flags.split(' ')).output().unwrap();
    let said = String::from_utf8(stderr).unwrap();
    Run { status: status.code(), report: serde_json::from_slice(&stdout).expect(&said), said }
}

/// The command `load`, run in the directory of the configuration.
fn load(cluster: &Cluster) -> Command {
    let mut load = command(ordain(), cluster, &[]);
    load.current_dir(cluster.dir());
    load
}

fn keygen(cluster: &Cluster, name: &str, grants: &str) {
    printed(&mut cluster.command(&format!("keygen --config ordain.toml --client {name} {grants} {name}.key")));
}

fn ids(report: &Value) -> Vec<NodeId> {
    let id = |end: &str| u32::try_from(report["participant_ids"][end].as_u64().unwrap()).unwrap();
    (id("first")..=id("last")).map(NodeId::new).collect()
}

fn count(value: &Value) -> u64 {
    value.as_u64().unwrap_or_else(|| panic!("{value} is no count"))
}

#[test]
fn each_workload_completes_all_its_transactions_and_registers_nobody() {
    let cluster = Cluster::start_with(3, &SETTINGS);
    for workload in ["subscribers", "calls", "sends"] {
        let flags = format!("{BRIEF} {PATIENT} --workload {workload} --target-ordered 100% --trace {workload}");
        let Run { status, report, said } = run(load(&cluster), &flags);
        assert_eq!(status, Some(0), "{said}");
        assert_all_ordered(&report);
        assert!(ids(&report).len() == 4 && ids(&report).iter().all(|id| id.is_test()), "{report}");
        if workload != "sends" {
            let summary = &report["workload"];
            assert_eq!((&summary["name"], &summary["registered"]), (&json!(workload), &json!(false)), "{report}");
            assert_eq!(summary["incomplete"], json!({}), "{report}");
        }
    }
    assert_verified(&["subscribers", "calls", "sends"].map(|name| cluster.file(name)));
    assert_eq!(registry_at(&cluster, None).cursors().unwrap(), []);
}

/// This is how the benchmark `production` drives the workloads.
#[test]
fn closed_loop_finishes_every_transaction_of_each_turn() {
    let cluster = Cluster::start_with(1, &SETTINGS);
    let connector = Connector::from(servers(&cluster, "local"));
    let timeout = Span::secs(60);
    for workload in [Workload::Sends, Workload::Subscribers, Workload::Calls] {
        let shape = workload.shape();
        let plan = shape.plan(connector.cluster().clone(), 2, timeout);
        let mut generator = Generator::connect(plan, Files::default(), timeout, &|| false).unwrap();
        generator.send_data(shape.data_bytes);
        generator.begin(&workload, &connector, &|| false).unwrap();
        for (window, interval, most) in [(256, Span::default(), u64::MAX), (1, Span::millis(10), 10)] {
            // A stall of the host may leave a turn without a transaction.
            wait_until("a turn with transactions", || {
                let report = generator.run_window(Span::millis(100), window, interval).unwrap();
                assert!(report.ordered == report.offered && report.offered <= most, "{report:?}");
                report.offered > 0
            });
        }
    }
}

#[test]
fn subscribers_acknowledge_for_their_own_participants_only_and_also_for_a_killed_load() {
    let cluster = Cluster::start_with(1, &SETTINGS);
    let flags = format!("{BRIEF} {PATIENT} --workload subscribers");
    let own = ids(&run(load(&cluster), &flags).report);
    let mut registry = registry_at(&cluster, None);
    for id in own.iter().chain([&NodeId::FIRST_TEST]) {
        registry.add(*id, None).unwrap();
    }
    run(load(&cluster), &format!("{BRIEF} {PATIENT} --workload sends"));
    // Dropping it sends SIGKILL.
    drop(Load::endless(&cluster, 200, &cluster.file("trace"), &["--workload", "subscribers"]));

    let Run { report, .. } = run(load(&cluster), &flags);
    assert_all_ordered(&report);
    assert_eq!(report["workload"]["registered"], true);
    let cursors = registry.cursors().unwrap();
    assert_eq!(cursors.len(), 5);
    for cursor in cursors {
        let acked = if own.contains(&cursor.id) { cursor.last.get() } else { 0 };
        assert!(cursor.last.get() > 0 && cursor.acked.get() == acked, "{cursor:?}");
    }
}

#[test]
fn loads_at_once_count_only_their_own_transactions() {
    let cluster = Cluster::prepare(1, &SETTINGS);
    keygen(&cluster, "apart", &format!("--act {TEST_IDS}"));
    let cluster = cluster.started();
    let other = Load::endless(&cluster, 200, &cluster.file("trace"), &["--workload", "calls"]);
    let Run { report: apart, .. } =
        run(command_as(&cluster, "apart", &[]), &format!("{BRIEF} {PATIENT} --workload calls"));
    assert_all_ordered(&apart);
    assert_eq!(apart["workload"]["foreign"], 0);
    for workload in ["subscribers", "calls"] {
        wait_until("a load to read the other's transactions", || {
            let Run { report, said, .. } = run(load(&cluster), &format!("{BRIEF} {PATIENT} --workload {workload}"));
            assert_all_ordered(&report);
            said.contains("transactions from another load test that uses the same key")
        });
    }
    let other = other.finish();
    assert_all_ordered(&other);
    assert!(ids(&other).iter().all(|id| !ids(&apart).contains(id)), "{other} {apart}");
}

#[ignore = "long"]
#[test]
fn transactions_that_reach_no_subscriber_are_unanswered() {
    in_own_network(|_| {
        let cluster = Cluster::start_with(1, &SETTINGS);
        // Answers are shorter than this, and pages with data are longer.
        lose(&format!("udp sport {} meta length > 500", cluster.client_address(1).port()));
        let flags = "--workload subscribers --data-bytes 1000 --rate 10 --duration 301ms --warmup 0s --clients 1";
        let Run { status, report, said } = run(load(&cluster), &format!("{flags} --arrival uniform --timeout 10s"));
        assert_eq!((status, count(&report["ordered"]), count(&report["unanswered"])), (Some(69), 0, 3), "{said}");
        assert_eq!(report["workload"]["incomplete"], json!({"not_read": 3}));
        assert!(
            said.contains("a subscriber did not receive those requests") && !said.contains("nothing was ordered"),
            "{said}"
        );
    });
}

#[ignore = "long"]
#[test]
fn subscribers_go_on_after_they_have_fallen_behind_retention() {
    let cluster = Cluster::start_with(1, &[&SETTINGS[..], &[NO_ARCHIVE, "ledger.retain_entries=1000"]].concat());
    let trace = cluster.file("trace");
    let stalled = Load::endless(&cluster, 100, &trace, &["--workload", "subscribers", "--timeout", "10s"]);
    stalled.signal("-STOP");
    // A load with the same key names the same participants. It outlasts what the server has sent ahead.
    let other = run(load(&cluster), &format!("--workload subscribers --rate 1000 --duration 6s --warmup 0s {PATIENT}"));
    stalled.signal("-CONT");
    stalled.assert_served();
    stalled.assert_served();
    let report = stalled.finish();
    let all_reads = 2 * count(&other.report["ordered"]);
    assert!((1..all_reads).contains(&count(&report["workload"]["foreign"])), "some are read, some gone: {report}");
}

/// A participant that does what a call's data says.
struct Service {
    feed: Subscription,
    responder: Outcomes,
    calls: Vec<Vec<u8>>,
}

impl Service {
    fn open(cluster: &Cluster) -> Self {
        let connector = Connector::from(servers(cluster, "local"));
        let feed = connector.subscribe(Some(SERVICE), Bookmark::START).unwrap();
        Self { feed, responder: connector.outcomes(Some(SERVICE)).unwrap(), calls: Vec::new() }
    }

    fn turn(&mut self) {
        for call in self.feed.next_batch(1_000, Span::default()).unwrap().iter() {
            match call.data {
                b"ignore" => {}
                b"fail" => self.responder.fail(&call.ticket(), 0, "no such\x1b account").unwrap(),
                b"decline" => self.responder.fail(&call.ticket(), 0, "ordain.Declined: sold_out").unwrap(),
                _ => self.responder.give(&call.ticket(), 0, b"done").unwrap(),
            }
            self.calls.push(call.data.to_vec());
        }
        self.responder.poll(Span::default()).unwrap();
    }

    /// Serves a load until that ends.
    fn serve(&mut self, cluster: &Cluster, flags: &str) -> Run {
        let [stdout, stderr] = ["stdout", "stderr"].map(|name| cluster.file(name));
        let mut command = load(cluster);
        command.args(flags.split(' '));
        command.stdout(fs::File::create(&stdout).unwrap()).stderr(fs::File::create(&stderr).unwrap());
        let mut load = Running(command.spawn().unwrap());
        let status = wait_for("the load to end", || {
            self.turn();
            load.ended()
        });
        let said = fs::read_to_string(stderr).unwrap();
        Run { status: status.code(), report: serde_json::from_slice(&fs::read(stdout).unwrap()).expect(&said), said }
    }
}

fn write(cluster: &Cluster, name: impl AsRef<Path>, text: impl AsRef<[u8]>) {
    let path = cluster.file(name);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, text).unwrap();
}

#[test]
fn service_gets_the_users_data_and_its_failures_miss_the_targets() {
    let cluster = Cluster::start_with(1, &SETTINGS);
    let mut service = Service::open(&cluster);
    write(&cluster, "calls/a", b"two\nlines\xff");
    write(&cluster, "calls/b", b"fail");
    write(&cluster, "calls/.b.swp", b"not a call");
    let flags = format!("{BRIEF} {PATIENT} --service 7 --data-from calls --target-p99 60s");
    let Run { status, report, said } = service.serve(&cluster, &flags);
    assert_eq!((status, &report["targets_met"]), (Some(1), &json!(false)), "{said}");
    assert_eq!((&report["ordered"], &report["refused"]), (&json!(75), &json!({"failed": 75})), "{report}");
    assert_eq!(report["workload"]["incomplete"], json!({"failed": 75}));
    assert!(said.contains("first reason: no such\\u{1b} account"), "{said}");
    assert_eq!(service.calls.iter().filter(|call| *call == b"two\nlines\xff").count(), 75);
}

#[test]
fn declined_calls_are_in_every_output_and_miss_the_targets_if_they_are_most() {
    let cluster = Cluster::start_with(1, &SETTINGS);
    let mut service = Service::open(&cluster);
    for (calls, declined, is_met) in [("decline", 150, false), ("decline\npay\npay", 50, true)] {
        write(&cluster, "calls.txt", calls);
        let files = "--data-from calls.txt --hist run.hlog --report run.html";
        let flags = format!("{BRIEF} {PATIENT} --service 7 {files} --target-ordered 100%");
        let Run { status, report, said } = service.serve(&cluster, &flags);
        assert_eq!((status == Some(0), &report["targets_met"]), (is_met, &json!(is_met)), "{said}");
        assert_eq!((count(&report["ordered"]), count(&report["workload"]["declined"])), (150, declined), "{report}");
        let page = fs::read_to_string(cluster.file("run.html")).unwrap();
        let shown = cluster.command("hist show run.hlog").output().unwrap();
        for output in [said, report["warnings"].to_string(), page, String::from_utf8(shown.stdout).unwrap()] {
            assert!(output.contains(&format!("declined {declined} of 150 calls (first reason: sold_out)")), "{output}");
        }
    }
}

#[ignore = "long"]
#[test]
fn calls_without_a_result_are_in_the_report_the_log_and_the_targets() {
    let cluster = Cluster::start_with(1, &SETTINGS);
    let mut service = Service::open(&cluster);
    write(&cluster, "calls.txt", "\u{feff}ignore\r\n\npay\npay");
    let flags = format!("{BRIEF} --timeout 5s --service 7 --data-from calls.txt --target-p99 60s --hist run.hlog");
    let Run { status, report, said } = service.serve(&cluster, &flags);
    assert_eq!((status, count(&report["ordered"]), count(&report["unanswered"])), (Some(1), 100, 50), "{said}");
    assert_eq!(report["workload"]["incomplete"], json!({"no_result": 50}));
    let warning = "50 of 150 requests got an order number, but their results did not arrive in time";
    assert!(said.contains(warning), "{said}");
    assert!(said.contains("--target-p99 was missed"), "{said}");
    let shown = cluster.command("hist show --json run.hlog").output().unwrap();
    let shown: Value = serde_json::from_slice(&shown.stdout).unwrap();
    assert_eq!(shown["logs"][0]["unanswered"], 50, "{shown}");
}

#[test]
fn load_names_a_service_that_is_absent_and_makes_no_call() {
    let cluster = Cluster::start_with(1, &SETTINGS);
    let Run { status, report, said } = run(load(&cluster), &format!("{BRIEF} --timeout 1s --service 7 --data-bytes 1"));
    assert_eq!((status, count(&report["offered"])), (Some(69), 0), "{said}");
    let expected = "no replica of service 7 is responding. Check the service's id, and start a replica";
    assert!(said.contains(expected), "{said}");
}

#[test]
fn load_names_each_missing_right_and_the_command_that_grants_it() {
    let mut cluster = Cluster::prepare(1, &SETTINGS);
    let config = fs::read_to_string(cluster.config()).unwrap().replace("# allowed = \"all\"", "allowed = \"none\"");
    fs::write(cluster.config(), config + "\n[act]\nallowed = \"none\"\n").unwrap();
    let grant =
        |rights: &[&str]| rights.iter().map(|right| format!("--{right} {TEST_IDS}")).collect::<Vec<_>>().join(" ");
    let all = grant(&["write", "read", "act"]);
    let keys =
        [("write", grant(&["read", "act"])), ("read", grant(&["write", "act"])), ("act", grant(&["write", "read"]))];
    for (name, grants) in keys.iter().chain([&("all", all.clone())]) {
        keygen(&cluster, name, grants);
    }
    cluster = cluster.started();
    for workload in ["subscribers", "calls"] {
        let flags = format!("{BRIEF} {PATIENT} --workload {workload}");
        for (lacking, _) in &keys {
            let Run { status, said, .. } = run(command_as(&cluster, lacking, &[]), &flags);
            assert_eq!(status, Some(77), "{said}");
            assert!(said.contains(&format!("`{lacking}.allowed`")) && said.contains(&all), "{said}");
        }
        assert_all_ordered(&run(command_as(&cluster, "all", &[]), &flags).report);
    }
    for (flags, ids) in [("--service 7 --data-bytes 1", "7"), ("--workload sends", TEST_IDS)] {
        let Run { status, said, .. } = run(command_as(&cluster, "write", &[]), &format!("{BRIEF} {PATIENT} {flags}"));
        assert!(status == Some(77) && said.contains(&format!("--client NAME --write {ids} FILE")), "{said}");
    }
}

#[ignore = "long"]
#[test]
fn search_judges_its_steps_by_subscribers_and_results() {
    let cluster = Cluster::start_with(1, &SETTINGS);
    // No step can meet this target, so the search keeps to low rates.
    let search = format!("--rate max --duration 3s --target-p99 1us {PATIENT}");
    let mut runs = vec![Service::open(&cluster).serve(&cluster, &format!("{search} --service 7 --data-bytes 8"))];
    runs.extend(
        ["subscribers", "calls"].map(|workload| run(load(&cluster), &format!("{search} --workload {workload}"))),
    );
    for Run { status, report, said } in runs {
        assert!(status == Some(1) && said.contains("no rate met the targets"), "{said}");
        assert!(count(&report["ordered"]) > 0 && report["workload"]["incomplete"] == json!({}), "{report}");
        assert!(report["steps"].as_array().unwrap().iter().all(|step| step["passed"] == false), "{report}");
    }
}

#[test]
fn flags_and_data_are_checked_before_anything_is_sent() {
    let cluster = Cluster::prepare(1, &[]);
    write(&cluster, "empty", "\u{feff}\n");
    write(&cluster, "wide", b"\xff\xfea\0\n\0");
    write(&cluster, "binary", b"a\0bc\nd\0ef\n");
    write(&cluster, "long", format!("a\n{}\n", "b".repeat(64_001)));
    for (flags, why) in [
        ("--workload reads", "allowed: subscribers, calls, sends"),
        ("--workload calls --participant-space 65", "at most 64 participants"),
        ("--service 7", "give --data-from FILE"),
        ("--service 7,8,7 --data-bytes 1", "7 is given twice"),
        ("--service 7 --data-bytes 1 --workload subscribers", "leave out --workload subscribers"),
        ("--service 7 --data-bytes 1 --test-ids", "cannot be used with"),
        ("--service 7 --data-from missing", "--data-from missing: no such file"),
        ("--service 7 --data-from empty", "the input is empty"),
        ("--service 7 --data-from wide", "looks like UTF-16"),
        ("--service 7 --data-from binary", "use a directory for binary payloads"),
        ("--service 7 --data-from long", "line 2 has 64001 bytes"),
    ] {
        crate::support::Run::of(load(&cluster).args(["--rate", "1"]).args(flags.split(' '))).expect_err(2, why);
    }
}
