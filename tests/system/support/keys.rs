//! Runs commands and clients with a given key, for the tests that change keys.
use std::process::{Command, Stdio};

use serde_json::Value;

use super::load::Load;
use super::{Cluster, ordain, wait_until};

/// Hides the stats files from a command, so that it asks the servers as it does from another host.
pub(crate) const REMOTE: &str = "--set state_dir=elsewhere-{id}";

pub(crate) fn command(cluster: &Cluster, words: &str) -> Command {
    let mut command = ordain();
    command.current_dir(cluster.config().parent().unwrap()).args(words.split(' ')).stdin(Stdio::null());
    command
}

/// Runs a command with the cluster's configuration until it ends with `status` and prints `text`. A command that asks the
/// servers can miss one on a stalled machine.
#[track_caller]
pub(crate) fn expect(cluster: &Cluster, words: &str, status: i32, text: &str) {
    wait_until(&format!("`{words}` to end with {status} and say `{text}`"), || {
        let output = command(cluster, words).args(["--config", "ordain.toml"]).output().unwrap();
        let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(status == 0 || !output.status.success(), "`{words}` was not refused: {said}");
        output.status.code() == Some(status) && said.contains(text)
    });
}

pub(crate) fn client(cluster: &Cluster, key: &str, words: &str) -> Command {
    let servers = cluster.ids().map(|id| cluster.client_address(id).to_string()).collect::<Vec<_>>().join(",");
    command(cluster, &format!("{words} --servers {servers} --key {key}"))
}

pub(crate) fn orders(cluster: &Cluster, key: &str) -> bool {
    client(cluster, key, "order --participants 99999 --timeout 500ms").output().unwrap().status.success()
}

pub(crate) fn assert_served(cluster: &Cluster, key: &str) {
    wait_until("a place", || orders(cluster, key));
}

/// The client gets no place, and the reason is its key.
pub(crate) fn assert_refused(cluster: &Cluster, key: &str) {
    wait_until("a server to drop the client's datagrams", || {
        assert!(!orders(cluster, key), "{key} still orders");
        has_dropped(cluster, "client_tag")
    });
}

pub(crate) fn has_dropped(cluster: &Cluster, reason: &str) -> bool {
    let output = command(cluster, "status --json --config ordain.toml").output().unwrap();
    let mut reports = serde_json::Deserializer::from_slice(&output.stdout).into_iter::<Value>();
    reports.any(|report| !report.unwrap()["dropped"][reason].is_null())
}

/// A client with this key that orders until it is finished or dropped.
pub(crate) fn load(cluster: &Cluster, key: &str) -> Load {
    let trace = cluster.config().with_file_name(format!("{key}.trace"));
    Load::endless_by(client(cluster, key, "load --json --timeout 30s"), 200, &trace)
}
