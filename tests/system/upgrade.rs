//! Servers of an older build and of this one form one cluster during an upgrade under load, and each can be downgraded.
//! Needs a build of the oldest commit that compatibility is promised with: `ORDAIN_TEST_BEFORE` names its program
//! (`.ci/run` makes it).
use std::path::PathBuf;
use std::process::Command;

use super::losses::Load;
use super::support::{Cluster, ordain, wait_for};

pub(crate) fn is_safe(cluster: &Cluster) -> bool {
    let status = ordain().args(["status", "--json", "--config"]).arg(cluster.config()).output().unwrap();
    String::from_utf8_lossy(&status.stdout).matches("\"safe_to_stop\":true").count() == 3
}

pub(crate) fn replace(cluster: &mut Cluster, id: u8, by: Command, settings: &[&str]) {
    assert!(cluster.terminate(id).success(), "server {id} did not end in good order:\n{}", cluster.log(id));
    cluster.spawn_by(by, id, settings);
    wait_for("all to be members again", || is_safe(cluster).then_some(()));
}

#[test]
fn a_cluster_is_upgraded_server_by_server_under_load_and_can_go_back() {
    let Some(before) = std::env::var_os("ORDAIN_TEST_BEFORE").map(PathBuf::from) else {
        println!("ORDAIN_TEST_BEFORE names no older program: nothing was tried");
        return;
    };
    let mut cluster = Cluster::prepare_by(Command::new(&before), 3, &[]);
    (1..=3).for_each(|id| cluster.spawn_by(Command::new(&before), id, &[]));
    (1..=3).for_each(|id| cluster.wait_log(id, "ready: instance"));
    wait_for("all to be members", || is_safe(&cluster).then_some(()));
    let traces = [cluster.config().with_file_name("old.trace"), cluster.config().with_file_name("new.trace")];
    let clients: Vec<_> = [Command::new(&before), ordain()]
        .into_iter()
        .zip(&traces)
        .map(|(program, trace)| {
            Load::start_by(
                program,
                &cluster,
                &["--rate", "500", "--duration", "600s", "--warmup", "0s", "--trace", trace.to_str().unwrap()],
            )
        })
        .collect();
    (1..=2).for_each(|id| replace(&mut cluster, id, ordain(), &[]));
    replace(&mut cluster, 2, Command::new(&before), &[]);
    (2..=3).for_each(|id| replace(&mut cluster, id, ordain(), &[]));
    // After the last upgrade, a server can go back only if the quota of participant ids is off.
    (1..=3).for_each(|id| replace(&mut cluster, id, ordain(), &["ledger.participants_share=100"]));
    replace(&mut cluster, 2, Command::new(&before), &[]);
    replace(&mut cluster, 2, ordain(), &[]);
    for client in clients {
        let report = client.finish();
        assert_eq!((&report["unanswered"], &report["contradictions"]), (&0.into(), &0.into()), "{report}");
        assert!(report["ordered"].as_u64().unwrap() > 100, "{report}");
    }
    let verdict = ordain().arg("verify").args(&traces).output().unwrap();
    assert!(verdict.status.success(), "{}", String::from_utf8_lossy(&verdict.stdout));
}
