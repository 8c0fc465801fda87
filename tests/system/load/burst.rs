//! Many requests at once: a burst that is larger than the ring, with padded datagrams and AES MACs, loses nothing.
use std::process::Stdio;

use ordain_keys::aes_mac::is_accelerated;

use crate::support::{Cluster, ordain};

#[test]
fn a_burst_waits_for_the_ring_and_every_long_datagram_is_read() {
    // Without flow control and failure handling, only the ring can refuse.
    let mut cluster = Cluster::start_with(3, &["limits.ring_depth=128", "flow.enabled=false", "insurance.mode=off"]);
    let trace = cluster.config().with_file_name("trace");
    let mut load = ordain();
    load.args("load --json --rate 5000000 --duration 4ms --warmup 0s --clients 8 --server 1 --timeout 60s".split(' '));
    load.arg("--trace").arg(&trace).arg("--config").arg(cluster.config());
    let report: serde_json::Value =
        serde_json::from_slice(&load.stderr(Stdio::null()).output().unwrap().stdout).unwrap();
    assert!(report["ordered"] == report["offered"] && report["ordered"].as_u64().unwrap() > 10_000, "{report}");
    assert!(ordain().arg("verify").arg(&trace).output().unwrap().status.success());
    for id in 1..=3 {
        cluster.signal(id, "-TERM");
    }
    for id in 1..=3 {
        cluster.ended(id);
    }
    let counted = |name| (1..=3).map(|id| cluster.counted(id, name)).sum::<u64>();
    assert!(counted("stamped_in_tails") > 0, "a new cluster has runs");
    assert_eq!(counted("client_aes_tags") > 0, is_accelerated());
    for name in ["client_dropped_tag", "client_dropped_kind", "client_dropped_malformed", "messages_refused"] {
        assert_eq!(counted(name), 0, "{name}");
    }
}
