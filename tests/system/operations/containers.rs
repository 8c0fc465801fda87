//! What an orchestrator needs: probes, names that come late, settings from the environment. See also `tests/container`.
use std::fs;
use std::process::Stdio;

use crate::support::probes::{get, metrics_port};
use crate::support::routed::on_routed;
use crate::support::status::wait_status;
use crate::support::{Cluster, Run, Running, ordain, wait_for, wait_until};

#[ignore = "long"]
#[test]
fn each_server_answers_the_probes_for_itself() {
    let mut cluster = Cluster::prepare(3, &["ledger.profile=laptop"]);
    let port = format!("metrics.port={}", cluster.peer_address(1).port());
    let answers = |cluster: &Cluster, id, code, words: &str| {
        let port = metrics_port(cluster, id);
        wait_for(words, || get(port, "/ready").filter(|(got, why)| *got == code && why.contains(words)));
        assert_eq!(get(port, "/live").unwrap().0, 200);
    };
    cluster.spawn(1, &[&port]);
    answers(&cluster, 1, 503, "not a member yet");
    for id in 2..=3 {
        cluster.spawn(id, &[&port]);
    }
    for id in cluster.ids() {
        answers(&cluster, id, 200, "ok");
    }
    cluster.kill(3);
    wait_status(&cluster, 1, |server| server["safe_to_stop"] == false);
    answers(&cluster, 1, 200, "ok");
    cluster.kill(2);
    answers(&cluster, 1, 503, "orders nothing");
    cluster.signal(1, "-TERM");
    answers(&cluster, 1, 503, "this server is stopping");
}

#[test]
fn a_late_name_is_waited_for_and_the_host_of_another_server_is_named() {
    on_routed(|net| {
        let cluster = Cluster::prepare(3, &[]).made_open();
        let serve = |host: fn(u8) -> String, more: &[&str]| {
            let mut command = ordain();
            command.args(["serve", "--config"]).arg(cluster.config()).args(more);
            net.on(2, command.args(cluster.ids().map(|id| format!("--set=server.{id}.host={}", host(id)))))
        };
        Run::of(&mut serve(|id| format!("10.8.{id}.2"), &["--id=1"])).expect_err(2, "this is the host of server 2");

        let log = cluster.file("log");
        let says = |words: &str| wait_until(words, || fs::read_to_string(&log).unwrap().contains(words));
        let mut late = serve(|id| format!("ord-{id}"), &[]);
        let _server = Running(late.stdout(Stdio::null()).stderr(fs::File::create(&log).unwrap()).spawn().unwrap());
        says("cannot start yet and will retry");
        net.name(2, |id| format!("10.8.{id}.2"));
        says("udp 10.8.2.2:");
    });
}

#[test]
fn the_environment_overrides_the_file_and_flags_override_both() {
    let cluster = Cluster::prepare(1, &[]);
    for (name, value, code, words) in [
        ("ORDAIN_SET_LEDGER_PROFILE", "standard", 0, "ledger.profile = \"standard\""),
        ("ORDAIN_SET_LEDGER_RETAIN_DATA", "8MiB", 0, "; ORDAIN_SET_LEDGER_RETAIN_DATA"),
        ("ORDAIN_SET_WIRE_PAYLOAD", "1300", 0, "wire.payload = 1400"),
        ("ORDAIN_SET_SERVER_1_PEER_PORT", "99", 0, "peer_port = 99"),
        ("ORDAIN_METRICS_PORT", "tcp://127.0.0.1:80", 0, "metrics.port = 0"),
        ("ORDAIN_SET_JOURNAL_ON", "1", 0, "journal.on = true"),
        ("ORDAIN_SET_JOURNAL_ON", "'0'\r", 0, "journal.on = false"),
        ("ORDAIN_SET_WRITE_ALLOWED", "None,", 0, "write.allowed = \"none\""),
        ("ORDAIN_SET_WRITE_ALLOWED", "\"audit=ALL, billing=7,\"", 0, "billing=7"),
        ("ORDAIN_SET_FLOW_WEIGHTS", "billing=4,", 0, "flow.weights = \"billing=4\""),
        ("ORDAIN_SET_STATE_DIR", "'/mnt/a'", 0, "state_dir = \"/mnt/a\""),
        ("ORDAIN_SET_STATE_DIR", "\"/mnt/a", 2, "a quote is not closed"),
        ("ORDAIN_SET_STATE_DIR", "/mnt/a # fast", 2, "cannot have a comment after a value"),
        ("ORDAIN_SET_JOURNAL_ON", "perhaps", 2, "ORDAIN_SET_JOURNAL_ON: "),
        ("ORDAIN_SET_JORNAL_ON", "true", 2, "`ORDAIN_SET_JOURNAL_ON`"),
    ] {
        let mut show = ordain();
        show.args(["config", "show", "--set", "wire.payload=1400"]).arg(cluster.config()).env(name, value);
        Run::of(&mut show).expect(code, words);
    }
}

#[test]
fn a_key_step_takes_the_status_from_a_pipe_where_no_server_can_be_reached() {
    let cluster = Cluster::start(3);
    let step = |words: &str, status: &[u8], code, said: &str| {
        let file = cluster.file("status");
        fs::write(&file, status).unwrap();
        let mut step = ordain();
        step.args(words.split(' ')).arg("--config").arg(cluster.config()).arg("--set=state_dir=elsewhere-{id}");
        step.args(cluster.ids().map(|id| format!("--set=server.{id}.host=127.0.9.{id}")));
        Run::of(step.stdin(fs::File::open(file).unwrap())).expect_err(code, said);
    };
    let status = || ordain().args(["status", "--json", "--config"]).arg(cluster.config()).output().unwrap().stdout;
    let roll_out = |field: &str| {
        for id in cluster.ids() {
            cluster.signal(id, "-HUP");
        }
        for id in cluster.ids() {
            wait_status(&cluster, id, |it| it["keys"][field].is_string());
        }
    };
    step("key add", b"", 0, "added");
    step("key switch", b"", 69, "into this command with --stdin");
    step("key switch --stdin", b"", 2, "the input has 0 JSON objects");
    step("key switch --stdin", b"orders", 2, "not JSON");
    step("key switch --stdin", &status(), 1, "does not accept the new key yet");
    roll_out("next");
    step("key switch --stdin", &status(), 0, "switched");
    step("key end --stdin", &status(), 1, "does not use the new key yet");
    roll_out("old");
    step("key end --stdin", &status(), 1, "--force");
    step("key end --stdin --quiet-for 0s", &status(), 0, "removed the old key");
}
