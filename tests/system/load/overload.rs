//! Overload: what is beyond a server's capacity is refused at once, and nothing else suffers.

use ordain_support::json::count;

use crate::support::load::Load;
use crate::support::{Cluster, STEADY, UNLIMITED, ordain, printed};

/// Slows every entry down, so that the servers order only some thousand a second on any machine.
const SLOW: [&str; 3] = ["engine.test.enabled=true", "engine.test.slow=150us", "ledger.sessions_per_key=64"];

fn load(cluster: &Cluster, args: &[&str]) -> serde_json::Value {
    cluster.run(&format!("load --json --warmup 500ms {}", args.join(" "))).json()
}

fn refused(report: &serde_json::Value) -> u64 {
    report["refused"].as_object().unwrap().values().map(|count| count.as_u64().unwrap()).sum()
}

#[ignore = "long"]
#[test]
fn ten_times_the_capacity_costs_the_excess_and_the_next_run_is_served() {
    let mut cluster = Cluster::start_with(3, &SLOW);
    let flood = load(&cluster, &["--rate", "60000", "--duration", "3s", "--clients", "48", "--timeout", "60s"]);
    assert_eq!(count(&flood, "unanswered"), 0, "{flood}");
    assert_eq!(count(&flood, "offered"), count(&flood, "ordered") + refused(&flood), "{flood}");
    assert!(refused(&flood) > count(&flood, "ordered") && count(&flood, "ordered") > 0, "{flood}");
    let trace = cluster.file("trace");
    Load::endless(&cluster, 200, &trace, &["--clients", "48"]).assert_nothing_lost();
    cluster.signal_together(&[1, 2, 3], "-TERM");
    for id in 1..=3 {
        assert!(cluster.ended(id).success());
        assert_eq!(cluster.counted(id, "answer_dropped"), 0, "an answer was lost in server {id}");
    }
}

/// A session that ended makes room at once: far more runs than a principal may have sessions, one after the other.
#[ignore = "long"]
#[test]
fn runs_of_order_one_after_the_other_never_use_up_the_sessions() {
    let cluster = Cluster::start_with(3, &["ledger.sessions=16", "ledger.sessions_per_key=4", STEADY, UNLIMITED]);
    for run in 0..24_u32 {
        let tx = format!("{run:032x}");
        let mut order = ordain();
        order
            .args(["order", "--participants", "1,2", "--timeout", "60s", "--tx", &tx, "--config"])
            .arg(cluster.config());
        printed(&mut order);
    }
}
