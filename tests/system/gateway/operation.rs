//! Starting, securing, watching and stopping a gateway, and the one that `ordain dev` runs.
use std::fs;
use std::net::{TcpListener, TcpStream};
use std::process::Command;

use serde_json::{Value, json};

use super::harness::{Gateway, PATIENT, Request, SECRET, run, start_cluster, write_secrets};
use crate::support::network::in_own_network;
use crate::support::service_manager::Manager;
use crate::support::status::text;
use crate::support::{Cluster, Running, keys, ordain, signal, wait_for, wait_until};

#[test]
fn every_route_under_v1_needs_a_secret_and_the_others_none() {
    let cluster = start_cluster(&[]);
    let gateway =
        Gateway::start_with(&cluster, "shop", &format!("the-next-secret-of-the-shop\n{SECRET}\n"), &[PATIENT]);
    let description = gateway.ask(&Request::get("/openapi.json").without("Authorization")).json();
    for (path, operations) in description["paths"].as_object().unwrap() {
        let method = operations.as_object().unwrap().keys().next().unwrap().to_uppercase();
        let request = Request::new(&method, path);
        for wrong in [request.clone().without("Authorization"), request.clone().with("Authorization", "Bearer wrong")] {
            let answer = gateway.insist(&wrong);
            if path.starts_with("/v1/") {
                answer.expect(401, "unauthorized");
                assert_eq!(answer.header("www-authenticate"), Some("Bearer"));
            } else {
                assert_eq!(answer.status, 200, "{path}");
            }
        }
        for right in [request.clone(), request.with("Authorization", "Bearer the-next-secret-of-the-shop")] {
            assert!([200, 400].contains(&gateway.insist(&right).status), "{path}");
        }
    }
    assert!(!gateway.log().contains("secret-of-the-shop"));
}

#[test]
fn a_token_outlasts_the_rotation_of_the_secret_and_of_the_key() {
    let cluster = start_cluster(&[]);
    let old = Gateway::start(&cluster);
    let send = Request::send("7", "before", &old.token());
    assert_eq!(old.insist(&send).order(), 1);
    drop(old);

    let old_key = fs::read(cluster.key_file("shop")).unwrap();
    for step in ["key add", "key reload", "key switch", "key reload"] {
        keys::expect(&cluster, step, 0, "");
    }
    fs::remove_file(cluster.key_file("shop")).unwrap();
    assert_ne!(fs::read(cluster.key_file("shop")).unwrap(), old_key);
    let new = Gateway::start_with(&cluster, "shop", "the-next-secret-of-the-shop", &[PATIENT]);
    new.ask(&send).expect(401, "unauthorized");
    assert_eq!(new.insist(&send.with("Authorization", "Bearer the-next-secret-of-the-shop")).order(), 1);
}

#[test]
fn a_gateway_that_cannot_start_says_how_to_fix_that() {
    let cluster = Cluster::prepare(1, &[]);
    let path = |name: &str| cluster.config().with_file_name(name).display().to_string();
    write_secrets(path("good").as_ref(), SECRET, 0o600);
    write_secrets(path("exposed").as_ref(), SECRET, 0o644);
    write_secrets(path("short").as_ref(), "hunter2", 0o600);
    let key = format!("--key {}", cluster.key_file("shop").display());
    let good = format!("--secret-file {}", path("good"));
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    for (flags, words) in [
        (good.clone(), "cannot use the cluster key"),
        (format!("{good} --key {}", path("cluster.key")), "keygen --client"),
        (format!("{key} --secret-file {}", path("missing")), "no such file. To generate a new secret, run"),
        (format!("{key} --secret-file {}", path("exposed")), "chmod 600"),
        (format!("{key} --secret-file {}", path("short")), "needs at least 16"),
        (format!("{key} {good} --listen {}", taken.local_addr().unwrap()), "choose another port with --listen"),
        (format!("{key} {good} --listen 7080"), "such as 127.0.0.1:7080"),
        (format!("{key} {good} --listen 127.0.0.1:0 --timeout 2h"), "timeout"),
    ] {
        let (status, said) = run(&cluster, &format!("gateway {flags}"));
        assert!(matches!(status, Some(2 | 77)) && said.contains(words), "{flags}: {status:?} {said}");
        assert_eq!(said.lines().count(), 1, "{said}");
    }
}

#[test]
fn it_warns_if_it_listens_beyond_the_loopback() {
    in_own_network(|_| {
        let cluster = Cluster::prepare(1, &[]);
        let gateway = Gateway::start_with(&cluster, "shop", SECRET, &["--listen", "0.0.0.0:0"]);
        wait_until("the warning", || gateway.log().contains("the gateway has no TLS"));
    });
}

#[test]
fn it_is_live_without_a_cluster_and_ready_only_with_one() {
    let mut cluster = Cluster::prepare(3, &["ledger.profile=laptop"]);
    let (mut manager, command) = Manager::new();
    let gateway = Gateway::start_by(command, &cluster, "shop", SECRET, &[PATIENT]);
    manager.wait("READY=1");
    assert_eq!(gateway.ask(&Request::get("/live")).text(), "ok\n");
    gateway.ask(&Request::get("/ready")).expect(503, "unavailable");
    cluster.spawn_all();
    assert_eq!(gateway.insist(&Request::get("/ready")).text(), "ok\n");
    assert_eq!(gateway.order("7", "first"), 1);
    for id in [1, 2] {
        cluster.kill(id);
    }
    wait_until("the loss of the quorum to show", || gateway.ask(&Request::get("/ready")).status == 503);

    gateway.ask(&Request::get("/no/such/page")).expect(404, "not_found");
    assert_eq!(gateway.metric(r#"requests_total{route="send",status="200",code="ok"}"#), 1);
    assert_eq!(gateway.metric(r#"requests_total{route="unknown",status="404",code="not_found"}"#), 1);
    assert_eq!(gateway.metric(r#"request_seconds_count{route="live"}"#), 1);
    assert_eq!((gateway.metric("requests_in_flight_max"), gateway.metric("subscriptions_max")), (1_024, 256));
}

#[test]
fn sigterm_ends_waiting_reads_and_finishes_the_other_requests() {
    let cluster = start_cluster(&[]);
    let mut gateway = Gateway::start(&cluster);
    let send = Request::send("9", "in flight", &gateway.token()).bytes();
    let (_, bookmark) = gateway.insist(&Request::read(&json!({"participant": 7, "wait_ms": 0}))).batch();
    let mut idle = gateway.begin(&Request::get("/live"));
    idle.answer().text();
    let mut sending = gateway.connect();
    sending.write(&send[..send.len() - 1]);
    let mut reading = gateway.begin(&Request::read_after(&bookmark));
    gateway.wait_in_flight(1);

    gateway.signal("-TERM");
    let ended = reading.answer();
    assert_eq!((ended.batch(), ended.header("connection")), ((Vec::new(), bookmark), Some("close")));
    assert!(idle.answer_or_end().is_none());
    wait_until("the port to close", || TcpStream::connect(gateway.address).is_err());
    sending.write(&send[send.len() - 1..]);
    assert_eq!(sending.answer().order(), 1);
    assert!(gateway.ended().success());
}

#[test]
fn the_example_and_the_gateway_of_two_dev_clusters_work() {
    // The quotes in the commands must hold for any directory.
    let scratch = tempfile::Builder::new().prefix("it's a $dir ").tempdir().unwrap();
    let logs = ["first", "second"].map(|name| scratch.path().join(name));
    // At most one of them gets the usual port.
    let running = logs.each_ref().map(|log| {
        Running::start(ordain().args(["dev", "--servers", "1"]).env("TMPDIR", scratch.path()), log).unwrap()
    });
    for log in &logs {
        let shown = wait_for("the commands", || fs::read_to_string(log).ok().filter(|it| it.contains("ordain status")));
        let (introduction, commands) = shown.split_once("\n\n").unwrap();
        assert!(commands.starts_with("export ORDAIN_SERVERS="), "{shown}");
        let url = introduction.split_whitespace().find(|word| word.starts_with("http://")).unwrap();
        // The manual finds the gateway's secret beside the key.
        let script = format!(
            r#"ordain() {{ "$PROGRAM" "$@" >&2; }}
            {commands}
            auth="Authorization: Bearer $(cat "${{ORDAIN_KEY%.key}}.secret")"
            id=$(curl -sS -H "$auth" {url}/v1/new-id)
            curl -sS -H "$auth" -H "Idempotency-Key: $id" '{url}/v1/send?participants=7' --data-binary hello
            curl -sS -H "$auth" {url}/v1/read --data '{{"participant": 12}}'"#
        );
        // Each round orders two new transactions: one with the example, and one through this cluster's gateway.
        for order in [2, 4] {
            let mut shell = Command::new("sh");
            shell.args(["-ec", &script]).env("PROGRAM", env!("CARGO_BIN_EXE_ordain")).env("no_proxy", "127.0.0.1");
            let pasted = shell.output().unwrap();
            let lines: Vec<Value> = text(&pasted.stdout).lines().map(|it| serde_json::from_str(it).unwrap()).collect();
            assert!(pasted.status.success() && lines.len() == 2, "{script}\n{pasted:?}");
            assert_eq!(lines[0]["order"], order, "{lines:?}");
            assert_eq!(lines[1]["transactions"][0]["data"], "aGVsbG8=", "{lines:?}");
        }
        assert!(shown.lines().nth_back(2).unwrap().starts_with("export ORDAIN_SERVERS="), "{shown}");
    }
    for mut dev in running {
        signal("-TERM", [dev.pid()]);
        assert!(wait_for("dev to end", || dev.ended()).success());
    }
}
