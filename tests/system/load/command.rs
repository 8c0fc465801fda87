//! `ordain load` as an operator uses it on a cluster that matters: which ids it takes, its thresholds, and its page.
use ordain_session::trace;
use std::fs;
use std::process::Command;

use ordain::NodeId;
use serde_json::{Value, json};

use crate::support::load::{Load, command};
use crate::support::{Cluster, Run, UNLIMITED, free_ports, ordain};

const BRIEF: [&str; 6] = ["--rate", "200", "--duration", "300ms", "--warmup", "0s"];

fn run(mut command: Command) -> (Option<i32>, Value, String) {
    let run = Run::of(&mut command);
    (run.status, run.json(), run.err)
}

fn load(cluster: &Cluster, more: &[&str]) -> (Option<i32>, Value, String) {
    run(command(ordain(), cluster, &[&BRIEF, more].concat()))
}

/// Orders a transaction of a participant, and returns its number in that participant's sequence.
fn sequence(cluster: &Cluster, participant: &str) -> Value {
    cluster.run(&format!("order --json --participants {participant}")).json()["parts"][0]["seq"].clone()
}

#[test]
fn load_of_a_cluster_on_real_hosts_leaves_real_participants_alone() {
    let mut cluster = Cluster::prepare(1, &["ledger.profile=laptop"]);
    let dir = cluster.dir();
    fs::remove_dir_all(&dir).unwrap();
    let port = free_ports(2).to_string();
    let init = ordain().arg("init").arg(&dir).args(["--hosts", "127.0.0.1", "--base-port", &port]).output().unwrap();
    assert!(String::from_utf8_lossy(&init.stderr).contains("--participants 4200000001"), "{init:?}");
    cluster.spawn(1, &[]);
    cluster.wait_log(1, "ready: instance");
    let (status, report, said) = load(&cluster, &["--participant-space", "3"]);
    assert_eq!(
        (status, &report["participant_ids"]),
        (Some(0), &json!({"first": 4_200_000_001_u32, "last": 4_200_000_003_u32}))
    );
    assert!(!said.contains("real participant"), "{said}");
    assert_eq!(sequence(&cluster, "1"), 1);
    assert!(sequence(&cluster, "4200000001").as_u64() > Some(1));
}

#[test]
fn load_without_a_configuration_takes_test_ids_unless_it_is_told_otherwise() {
    let cluster = Cluster::start(1);
    let path = cluster.file("trace");
    for test_ids in [false, true] {
        let mut load = ordain();
        load.args(["load", "--json", "--servers", &cluster.client_address(1).to_string()]).args(BRIEF);
        load.arg("--key").arg(cluster.key_file(&format!("tester-{test_ids}"))).arg("--trace").arg(&path);
        load.args((!test_ids).then_some("--set=load.test_ids=false"));
        let (status, _, said) = run(load);
        let is_warning =
            |line: &&str| line.contains("participants 1 to 1000. ") && line.contains("load.test_ids is false");
        let reported = said.lines().filter(is_warning).count();
        assert_eq!((status, reported), (Some(0), usize::from(!test_ids)), "{said}");
        let ids: Vec<NodeId> =
            trace::read(&path).unwrap().iter().flat_map(|line| &line.parts).map(|part| part.id).collect();
        assert!(
            !ids.is_empty() && ids.iter().all(|id| if test_ids { id.is_test() } else { id.get() <= 1_000 }),
            "{ids:?}"
        );
    }
}

#[test]
fn load_says_what_else_it_uses_up() {
    let limits = ["ledger.retain_entries=1000", "ledger.retain_parts=1000", "ledger.participants=5000"];
    let cluster = Cluster::start_with(1, &limits);
    let small: Vec<&str> = limits.into_iter().flat_map(|limit| ["--set", limit]).chain(["--test-ids"]).collect();
    let (_, _, said) = load(&cluster, &small);
    assert!(!said.contains("ledger."), "{said}");
    let wide = [&small[..], &["--participants", "50"]].concat();
    let (_, _, said) = load(&cluster, &wide);
    assert!(!said.contains("retries may be refused"), "the archive answers it: {said}");
    let (_, _, said) = load(&cluster, &[&wide[..], &["--set", "archive.size=0"]].concat());
    assert!(
        said.contains("up to 1,000 participant ids")
            && said.contains("capacity is 5,000 ids")
            && said.contains("transaction for only 0.1 s"),
        "{said}"
    );
}

#[test]
fn thresholds_set_the_exit_status() {
    let cluster = Cluster::start_with(1, &["ledger.participants=10", UNLIMITED]);
    let (status, report, said) = load(&cluster, &["--participant-space", "3", "--target-ordered", "100%"]);
    assert_eq!(
        (status, &report["targets_met"], &report["targets_missed"]),
        (Some(0), &json!(true), &json!([])),
        "{said}"
    );
    // The table has no room for some of these ids.
    let crowded = ["--participants", "1", "--participant-space", "20"];
    let (status, report, _) = load(&cluster, &crowded);
    assert_eq!((status, &report["targets_met"]), (Some(0), &Value::Null));
    let (status, report, said) =
        load(&cluster, &[&crowded[..], &["--target-ordered", "99.5%", "--target-p99", "1us"]].concat());
    assert_eq!((status, &report["targets_met"]), (Some(1), &json!(false)), "{said}");
    assert_eq!(report["targets"], json!({"p99_us": 1.0, "ordered_percent": 99.5}));
    let missed: Vec<&str> = report["targets_missed"].as_array().unwrap().iter().filter_map(Value::as_str).collect();
    assert!(
        missed.len() == 2 && missed.iter().all(|why| said.contains(why)) && missed[1].contains("participants_full"),
        "{said}"
    );
}

/// With a timeout of a microsecond, requests expire in the generator.
#[test]
fn requests_that_were_never_sent_are_called_so() {
    let cluster = Cluster::start(1);
    let page = cluster.file("run.html");
    let flags = ["--rate", "20000", "--duration", "200ms", "--warmup", "0s", "--timeout", "1us", "--report"];
    let (_, report, said) = run(command(ordain(), &cluster, &[&flags[..], &[page.to_str().unwrap()]].concat()));
    let count = |name: &str| report[name].as_u64().unwrap();
    let refused: u64 = report["refused"].as_object().unwrap().values().filter_map(Value::as_u64).sum();
    let never_sent = count("never_sent");
    let held_back = report["refused"]["held_back"].as_u64().unwrap_or(0);
    assert_eq!(count("offered"), count("ordered") + refused + count("unanswered"), "{report}");
    assert!(never_sent > 0 && count("offered") == count("sent") + held_back + never_sent, "{report}");
    assert!(
        said.replace(',', "")
            .contains(&format!("{never_sent} of the {} unanswered requests were never sent", count("unanswered"))),
        "{said}"
    );
    let page = fs::read_to_string(page).unwrap();
    let has_count = page.replace(',', "").contains(&format!("<td>{never_sent} never sent"));
    assert!(has_count && page.contains("timed out, never sent"), "{page}");
}

#[ignore = "long"]
#[test]
fn page_shows_a_failover_without_the_servers_files_and_has_no_blank_cell() {
    let mut cluster = Cluster::start(3);
    let page = cluster.file("run.html");
    let trace = cluster.file("trace");
    let servers: Vec<String> = cluster.ids().map(|id| cluster.client_address(id).to_string()).collect();
    let mut load = ordain();
    load.args(["load", "--json", "--servers", &servers.join(","), "--key"]).arg(cluster.key_file("tester"));
    load.arg("--report").arg(&page);
    let load = Load::endless_by(load, 200, &trace);
    cluster.kill(2);
    load.assert_nothing_lost();
    let page = crate::support::wait_for("the page", || {
        fs::read_to_string(&page).ok().filter(|page| page.ends_with("</html>\n"))
    });
    let failover = page.lines().find(|line| line.contains("failover from server 2") && line.contains("until the end"));
    assert!(
        failover.is_some() && page.contains("\nrequests per second\n") && page.contains("lost requests per second"),
        "{page}"
    );
    for row in page.lines().filter(|line| line.starts_with("<tr><td")) {
        let mut cells = row.trim_end_matches("</tr>").split("<td").skip(1);
        assert!(cells.all(|cell| !cell.ends_with('>')), "{row}");
    }
}
