//! A cluster with default settings in which nothing fails.
use ordain::types::Span;
use serde_json::Value;

use crate::retry::until_no_stall_explains;
use crate::support::load::Load;
use crate::support::status::{fresh, wait_all_safe};
use crate::support::{Cluster, keep_checking};

/// Checks that no epoch begins during `work`. Only a stall of at least half of D excuses one: D covers two hops, and
/// a stall can hit both.
#[track_caller]
fn keeps_its_epoch(cluster: &Cluster, work: impl Fn()) {
    let look = || [1, 2, 3].map(|id| fresh(cluster, id));
    let epochs = |servers: &[Value; 3]| servers.each_ref().map(|server| server["epoch"].as_u64().unwrap());
    until_no_stall_explains(|| {
        wait_all_safe(cluster);
        let before = look();
        work();
        let after = look();
        if epochs(&before) == epochs(&after) {
            return Ok(());
        }
        let d_ns = before.iter().chain(&after).map(|server| server["d_ns"].as_u64().unwrap()).min().unwrap();
        let before = epochs(&before);
        let changes = &after[0]["epoch_changes"];
        Err((Span::new(d_ns / 2), format!("from the epochs {before:?} to {:?}: {changes}", epochs(&after))))
    });
}

#[ignore = "long"]
#[test]
fn a_healthy_cluster_keeps_its_epoch_at_rest_and_under_load() {
    let cluster = Cluster::start(3);
    // D begins at its ceiling and falls as delays are measured. So the high rate comes first, and rest last.
    for rate in ["20000", "200"] {
        keeps_its_epoch(&cluster, || {
            let report = Load::start(&cluster, &["--rate", rate, "--duration", "2s", "--warmup", "0s"]).report();
            assert!(report["ordered"].as_u64().unwrap() > 0, "{report}");
        });
    }
    keeps_its_epoch(&cluster, || keep_checking(Span::secs(2), || ()));
}
