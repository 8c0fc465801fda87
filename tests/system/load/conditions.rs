//! A load tells under which conditions it ran, in every output, and keeps its results when nobody reads them.
use std::fs;
use std::io;
use std::process::{Command, Output, Stdio};

use ordain::Span;
use serde_json::{Value, json};

use crate::support::load::{Load, command};
use crate::support::network::{in_own_network, lose};
use crate::support::status::{text, wait_all_safe};
use crate::support::{Cluster, Running, STEADY, UNLIMITED, keep_checking, ordain, signal, wait_for, wait_until};

const BRIEF: &str = "--rate 200 --arrival uniform --duration 600ms --warmup 0s --timeout 60s";
const FILES: &str = "--hist run.hlog --report run.html";

fn load(cluster: &Cluster, flags: &str) -> Command {
    cluster.command(&format!("load --config ordain.toml --test-ids {flags}"))
}

fn printed(cluster: &Cluster, words: &str) -> String {
    text(&cluster.command(words).output().unwrap().stdout)
}

/// A load that runs until it is told to end, and writes both files.
fn endless(cluster: &Cluster) -> Load {
    let mut load = command(ordain(), cluster, &FILES.split(' ').collect::<Vec<_>>());
    load.current_dir(cluster.dir());
    Load::endless_by(load, 200, &cluster.file("trace"))
}

#[test]
fn a_server_that_is_dead_throughout_is_in_every_output_and_misses_the_targets() {
    let mut cluster = Cluster::start_with(3, &[UNLIMITED]);
    wait_all_safe(&cluster);
    cluster.kill(3);
    let flags = format!("{BRIEF} {FILES} --target-ordered 100%");
    let Output { status, stdout, .. } = load(&cluster, &flags).output().unwrap();
    assert_eq!(status.code(), Some(1));
    assert!(text(&stdout).contains("2 of 3 servers answered"), "{}", text(&stdout));

    let report: Value =
        serde_json::from_slice(&load(&cluster, &format!("{flags} --json")).output().unwrap().stdout).unwrap();
    assert_eq!(
        (&report["targets_met"], &report["servers"][2]["state"]),
        (&json!(false), &json!("missing")),
        "{report}"
    );
    let answered = report["servers"].as_array().unwrap().iter().map(|server| server["answered"].as_u64().unwrap());
    assert_eq!(report["ordered"], answered.sum::<u64>(), "{report}");
    let page = fs::read_to_string(cluster.file("run.html")).unwrap();
    let heading = page.lines().find(|line| line.starts_with("<h1>")).unwrap().to_owned();
    let of_log = ["show", "plot"].map(|tool| printed(&cluster, &format!("hist {tool} run.hlog")));
    for output in [text(&stdout), report["warnings"].to_string(), heading].into_iter().chain(of_log) {
        assert!(output.contains("server 3 answered none of the requests"), "{output}");
    }
}

#[test]
fn targets_that_are_met_at_one_server_do_not_hide_that_another_may_be_dead() {
    const CAVEAT: &str = "server 3 was not used, and may be down";
    let mut cluster = Cluster::start_with(3, &[UNLIMITED]);
    wait_all_safe(&cluster);
    cluster.kill(3);
    let flags = format!("{BRIEF} {FILES} --server 1 --target-ordered 100%");
    let Output { stdout, stderr, .. } = load(&cluster, &flags).output().unwrap();
    let targets = text(&stdout).lines().find(|line| line.starts_with("targets")).unwrap().to_owned();
    let page = fs::read_to_string(cluster.file("run.html")).unwrap();
    for output in [targets, text(&stderr), page, printed(&cluster, "hist show run.hlog")] {
        // On a busy host the load may fail over, and so find out that the server is dead.
        assert!(output.contains(CAVEAT) || output.contains("server 3 answered none"), "{output}");
    }
}

#[test]
fn results_reach_the_page_and_stderr_if_the_reader_of_stdout_has_gone() {
    let cluster = Cluster::start_with(1, &[UNLIMITED]);
    for flags in ["", " --json", " --target-p99 1us"] {
        let (reader, writer) = io::pipe().unwrap();
        drop(reader);
        let Output { status, stderr, .. } =
            load(&cluster, &format!("{BRIEF} {FILES}{flags}")).stdout(writer).output().unwrap();
        assert!(status.code() == Some(1) && text(&stderr).contains("offered"), "{flags}: {}", text(&stderr));
        assert!(fs::read_to_string(cluster.file("run.html")).unwrap().ends_with("</html>\n"));
        fs::remove_file(cluster.file("run.html")).unwrap();
    }
}

/// When a terminal hangs up, the load gets SIGHUP, and every write to its outputs fails.
#[test]
fn a_hangup_leaves_the_page_and_a_finished_log() {
    let cluster = Cluster::start_with(1, &[UNLIMITED]);
    let failing = || Stdio::from(fs::File::options().write(true).open("/dev/full").unwrap());
    let mut command = load(&cluster, &format!("--rate 200 --duration 600s --warmup 0s --timeout 60s {FILES}"));
    let mut load = Running(command.stdout(failing()).stderr(failing()).spawn().unwrap());
    wait_until("a row", || fs::read_to_string(cluster.file("run.hlog")).unwrap_or_default().contains("HISTF"));
    // Under `nohup`, SIGHUP stays ignored, and the load ends by the second signal in the same way.
    for name in ["-HUP", "-TERM"] {
        signal(name, [load.pid()]);
    }
    assert_eq!(wait_for("the load to end", || load.ended()).code(), Some(1));
    assert!(fs::read_to_string(cluster.file("run.html")).unwrap().contains("interrupted"));
    let shown = printed(&cluster, "hist show run.hlog");
    assert!(shown.contains("the run was interrupted") && !shown.contains("unfinished"), "{shown}");
}

#[test]
fn a_pause_of_the_loads_host_is_in_the_report_the_log_and_the_plot() {
    const PAUSE: Span = Span::millis(400);
    let cluster = Cluster::start_with(1, &[UNLIMITED]);
    let load = endless(&cluster);
    load.pause();
    keep_checking(PAUSE, || {});
    load.signal("-CONT");
    let report = load.assert_nothing_lost();
    // The thread may have been asleep for the first moments.
    let longest_us = report["host_hiccups_us"]["max"].as_f64().unwrap();
    assert!(longest_us > 390_000.0 && report["breakdown"]["mean"]["host_paused_us"].as_f64() > Some(0.0), "{report}");

    let shown: Value = serde_json::from_str(&printed(&cluster, "hist show --json run.hlog")).unwrap();
    let [requests, hiccups] = &shown["logs"].as_array().unwrap()[..] else { panic!("{shown}") };
    assert_eq!((&requests["count"], &requests["losses_counted"]), (&report["ordered"], &json!(true)));
    assert_eq!((&hiccups["tag"], &hiccups["offered_latency_us"]), (&json!("host_hiccups"), &report["host_hiccups_us"]));
    assert_eq!(shown["runs"][0]["loads"][0]["rate"], "200");
    let page = fs::read_to_string(cluster.file("run.html")).unwrap();
    assert!(page.contains("<td>host hiccups"), "{page}");
    for picture in [page, printed(&cluster, "hist plot run.hlog")] {
        assert!(picture.contains("Pauses on the load"), "{picture}");
    }
}

#[ignore = "long"]
#[test]
fn lost_answers_are_not_drawn_as_an_outage_of_their_server() {
    in_own_network(|network| {
        let cluster = Cluster::start_with(3, &[STEADY, UNLIMITED]);
        let load = endless(&cluster);
        lose(&format!("udp sport {}", cluster.client_address(3).port()));
        let mark = "the load failed over from server 3";
        wait_until("the mark", || fs::read_to_string(cluster.file("run.hlog")).unwrap().contains(mark));
        network.heal();
        load.assert_nothing_lost();
        let picture = printed(&cluster, "hist plot run.hlog");
        assert!(picture.contains(mark) && !picture.contains("stopped"), "{picture}");
    });
}

#[test]
fn fewer_sessions_than_servers_meet_their_targets_only_while_all_servers_are_up() {
    let mut cluster = Cluster::start_with(3, &[UNLIMITED]);
    wait_all_safe(&cluster);
    let run = |cluster: &Cluster, sessions: &str| {
        load(cluster, &format!("{BRIEF} {sessions} --target-ordered 100%")).output().unwrap()
    };
    let healthy = run(&cluster, "--clients 1");
    assert_eq!(healthy.status.code(), Some(0), "{}", text(&healthy.stderr));
    let said = text(&healthy.stdout) + &text(&healthy.stderr);
    assert!(!said.contains("may be down"), "{said}");
    cluster.kill(3);
    for sessions in ["--clients 1", "--clients 2"] {
        let Output { status, stderr, .. } = run(&cluster, sessions);
        let said = text(&stderr);
        assert!(status.code() == Some(1) && said.contains("server 3 answered none"), "{sessions}: {said}");
    }
}
