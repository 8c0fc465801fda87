//! The files of a host: configuration, instance file, metrics, traces, and the record of `ordain tune`.
use std::collections::BTreeMap;
use std::fs;
use std::process::Command;

use ordain::{Forwarding, Identity, NodeId};
use ordain_server::config::Config;
use ordain_support::choices;
use ordain_tune::host::{Host, Knob};
use ordain_tune::record::{self, Record, Undone};

use super::history::{FIRST, SECOND, SEVENTH};
use super::sample::{Kind, Sample};
use crate::support::load::{self, Load};
use crate::support::releases::Program;
use crate::support::{Run, ordain, printed, wait_until};

const VERIFY: &str = "verify --json run.trace";
const SHOW_LOAD: &str = "hist show --json run.hlog";
const STATUS: &str = "status --json state-1/server-1.stats";
const SHOW_SERVER: &str = "hist show --json state-1/server-1.hlog";
const DROP_IN: &str = "/etc/systemd/system/ordain@.service.d/50-tune.conf";

/// Without the saved state, a start shows what the instance file says.
pub(super) const BASICS: Kind = Kind {
    name: "basics",
    since: FIRST,
    servers: 1,
    settings: &[],
    left_out: &["journal", "lineage", "archive-1", "server-1.hlog*"],
    write: write_basics,
    check: check_basics,
};

fn write_basics(sample: &mut Sample, release: Program<'_>) {
    sample.run(release, "keygen --client bank-3 --config ordain.toml host.key");
    sample.run(release, "keygen --client bank-3 --participant 12 --config ordain.toml 12.key");
    sample.start(release);
    let load = "load --config ordain.toml --rate 30 --duration 1s --timeout 60s --trace run.trace --hist run.hlog";
    sample.run(release, load);
    wait_until("metrics", || sample.output(release, STATUS)[0]["n_ordered"].as_u64() > Some(0));
    sample.stop();
    for words in [VERIFY, SHOW_LOAD, STATUS] {
        sample.keep_output(release, words);
    }
}

fn check_basics(sample: &mut Sample) {
    sample.run(&ordain, "config check ordain.toml");
    let host = Identity::read(&sample.file("host.key")).unwrap();
    let participant = Forwarding::read(&sample.file("12.key")).unwrap();
    assert_eq!(host.key().expose(), Identity::derive(&sample.cluster.key(), "bank-3").unwrap().key().expose());
    assert_eq!(participant.key().expose(), host.forwarding(NodeId::new(12)).key().expose());
    for words in [VERIFY, SHOW_LOAD, STATUS] {
        sample.assert_same_output(words);
    }

    check_on_a_real_address(sample);

    let instance = sample.kept(STATUS)[0]["instance"].as_str().unwrap().to_owned();
    sample.cluster.spawn(1, &[]);
    sample.cluster.wait_log(1, &format!("instance {instance} is lost"));
}

/// The same file is refused on a real address. The lines that the error offers give what the file meant to the release
/// that wrote it, or else the production settings, and change nothing else.
fn check_on_a_real_address(sample: &Sample) {
    let keys =
        ["encryption", "bootstrap", "journal.on", "read.allowed", "write.allowed", "act.allowed", "admin.allowed"];
    let as_released = ["off", "auto", "false", "all", "all", "inherit", "inherit"];
    let production = ["required", "manual", "true", "none", "none", "none", "none"];
    let path = sample.file("real.toml");
    let host = Config::load(&sample.file("ordain.toml"), &[]).unwrap().servers()[0].host.clone();
    let stored = fs::read_to_string(sample.file("ordain.toml")).unwrap().replace(&host, "192.0.2.1");
    let rows = || Config::load(&path, &[]).unwrap().rows().map(|row| (row.key, row.value)).collect::<BTreeMap<_, _>>();
    for (heading, values) in [(choices::OPEN, as_released), (choices::PRODUCTION, production)] {
        fs::write(&path, &stored).unwrap();
        let mut expected = rows();
        // Some samples have turned the journal on themselves.
        let is_unset = |key: &str| key != "journal.on" || !stored.contains("\non = ");
        expected.extend(keys.into_iter().zip(values.map(str::to_owned)).filter(|(key, _)| is_unset(key)));
        let run = |words| Run::of(&mut sample.cluster.command(words));
        assert!(run("config check real.toml").expect(2, heading).contains("must set"));
        let refusal = run("serve --config real.toml --id 1");
        refusal.expect(2, heading);
        choices::add_lines(&path, &refusal.err, heading);
        assert_eq!(rows(), expected);
        // The settings are accepted now, so the check gets as far as the address, which is not this host's.
        run("config check real.toml").expect(2, "this host has no such address");
    }
}

#[test]
fn configuration_keys_metrics_and_traces_say_the_same() {
    BASICS.check_kept_samples();
}

/// Of the state directory, only the log is kept, so the next server begins a new order.
pub(super) const LATENCIES: Kind = Kind {
    name: "latencies",
    since: SECOND,
    servers: 1,
    settings: &[&["ledger.profile=laptop"]],
    left_out: &["journal", "lineage", "instance", "archive-1", "*.marker", "*.stats"],
    write: |sample, release| {
        order_one(sample, release);
        sample.keep_output(release, SHOW_SERVER);
    },
    check: |sample| {
        sample.assert_same_output(SHOW_SERVER);
        let before = logged_orders(sample);
        order_one(sample, &ordain);
        let after = logged_orders(sample);
        assert!(before > 0 && after > before, "{before} values, then {after}");
    },
};

fn order_one(sample: &mut Sample, program: Program<'_>) {
    sample.start(program);
    sample.run(program, "order --participants 1 --timeout 60s --config ordain.toml");
    sample.stop();
}

fn logged_orders(sample: &Sample) -> u64 {
    let shown = sample.output(&ordain, SHOW_SERVER);
    let stage = shown[0]["logs"].as_array().unwrap().iter().find(|log| log["tag"] == "order");
    stage.unwrap_or_else(|| panic!("{shown}"))["count"].as_u64().unwrap()
}

#[test]
fn the_interval_log_of_a_server_is_read_and_continued() {
    LATENCIES.check_kept_samples();
}

/// The load was first answered, then refused because of a full backlog, and then lost its only server.
pub(super) const LOSSES: Kind = Kind {
    name: "losses",
    since: SEVENTH,
    servers: 1,
    settings: &[&["ledger.profile=laptop"]],
    left_out: &["state-1", "archive-1", "*.marker"],
    write: write_losses,
    check: check_losses,
};

fn write_losses(sample: &mut Sample, release: Program<'_>) {
    sample.start(release);
    sample.run(release, "participant add 1 --quota 16KiB --timeout 60s --config ordain.toml");
    let options = "--participants 1..1 --participant-space 1 --data-bytes 1024 --timeout 5s --hist run.hlog";
    let mut command = load::command(release(), &sample.cluster, &Vec::from_iter(options.split(' ')));
    command.current_dir(sample.cluster.dir());
    let trace = sample.file("run.trace");
    let load = Load::endless_by(command, 30, &trace);
    let is_traced = |outcome: &str| fs::read_to_string(&trace).unwrap().contains(outcome);
    wait_until("a refusal", || is_traced("backlogged"));
    sample.cluster.kill_all();
    wait_until("a request to time out", || is_traced("unanswered"));
    load.finish();
    for words in [VERIFY, SHOW_LOAD] {
        sample.keep_output(release, words);
    }
}

fn check_losses(sample: &mut Sample) {
    let log = &sample.kept(SHOW_LOAD)[0]["logs"][0];
    for field in ["count", "refused", "unanswered"] {
        assert!(log[field].as_u64() > Some(0), "the sample has no `{field}`: {log}");
    }
    for words in [VERIFY, SHOW_LOAD] {
        sample.assert_same_output(words);
    }
}

#[test]
fn the_interval_log_of_a_load_shows_the_same_losses() {
    LOSSES.check_kept_samples();
}

/// The directory `host` stands for the root of the tuned host.
pub(super) const TUNE: Kind = Kind {
    name: "tune",
    since: SECOND,
    servers: 1,
    settings: &[],
    left_out: &[],
    write: write_tune,
    check: check_tune,
};

/// The stage `service` writes only files, so a mount namespace keeps it from the real host.
fn write_tune(sample: &mut Sample, release: Program<'_>) {
    let script = r#"
        mkdir -p host/var/lib host/etc/systemd/system
        mount --bind host/var/lib /var/lib
        mount --bind host/etc/systemd /etc/systemd
        mount -t tmpfs none /run
        "$0" tune apply shared --stage service"#;
    let mut unshare = Command::new("unshare");
    unshare.args(["--map-root-user", "--mount", "sh", "-ec", script]).arg(release().get_program());
    printed(unshare.current_dir(sample.cluster.dir()));
}

fn check_tune(sample: &mut Sample) {
    let host = Host::at(&sample.file("host"));
    let mut record = Record::load(&host).unwrap().unwrap();
    assert_eq!((record.profile.as_str(), record.stages.len()), ("shared", 1));
    assert!(host.has(DROP_IN));
    record.revert(&host, |_| true, assert_restored).unwrap();
    assert!(record.changes.is_empty() && !host.has(DROP_IN), "{record:?}");
}

fn assert_restored(_: &record::Change, undone: &Undone) {
    assert!(matches!(undone, Undone::Restored), "{undone:?}");
}

#[test]
fn the_record_of_tune_is_read_and_reverted() {
    TUNE.check_kept_samples();
}

/// This record has a knob of each kind. Devices are always real ones, so their changes are only read.
#[test]
fn a_record_of_tune_with_each_kind_of_knob_is_read_and_reverted() {
    let root = tempfile::tempdir().unwrap();
    let host = Host::at(root.path());
    let write = |path: &str, text: &str| host.set(&Knob::File(path.to_owned()), Some(text)).unwrap();
    let kernel = "/proc/sys/net/core/rmem_max";
    write(record::PATH, include_str!("../../cases/tune-13f2b22.json"));
    write(kernel, "16777216");
    write(DROP_IN, "[Service]\nCPUAffinity=1\n");

    let mut record = Record::load(&host).unwrap().unwrap();
    assert_eq!((record.profile.as_str(), record.stages.len()), ("dedicated", 5));
    let is_of_device = |stage: &str| ["rings", "coalescing", "stamps"].contains(&stage);
    record.revert(&host, |stage| !is_of_device(stage), assert_restored).unwrap();
    assert_eq!((host.read(kernel).as_deref(), host.has(DROP_IN)), (Some("212992"), false));
    let left: Vec<_> = record.changes.iter().map(|change| (change.knob.clone(), change.before.as_deref())).collect();
    let device = || "eth0".to_owned();
    let knobs = [Knob::Rings(device()), Knob::Coalescing(device()), Knob::Stamps(device())];
    assert_eq!(left, knobs.into_iter().zip(["256 256", "50 50", "0 0"].map(Some)).collect::<Vec<_>>());
}
