//! The processor time of an idle cluster.
use std::fs;

use ordain::types::Span;

use crate::retry::until_no_stall_explains;
use crate::support::{Cluster, wait_until};

/// The length of one measurement.
const WINDOW_NS: u64 = 3_000_000_000;

/// Heartbeats, both sent and received, and the clocks' exchanges come to about 400. A timer of 1 ms would exceed this.
const SLEEPS_PER_S_MAX: u64 = 750;

/// Processor time of every thread of a process, in nanoseconds: what ran, not what waited to run.
fn cpu_ns(pid: u32) -> u64 {
    let tasks = fs::read_dir(format!("/proc/{pid}/task")).unwrap();
    let spent = |task: fs::DirEntry| {
        let text = fs::read_to_string(task.path().join("schedstat")).unwrap();
        text.split_whitespace().next().unwrap().parse::<u64>().unwrap()
    };
    tasks.flatten().map(spent).sum()
}

/// Time since the system's start, in nanoseconds.
fn uptime_ns() -> u64 {
    ordain::engine::clock::monotonic().since(ordain::types::LocalTime::default()).get()
}

/// The time for which the host's processors were busy or stolen, in nanoseconds.
fn host_busy_ns() -> u64 {
    let text = fs::read_to_string("/proc/stat").unwrap();
    let ticks: Vec<u64> = text.split_whitespace().skip(1).take(8).map(|ticks| ticks.parse().unwrap()).collect();
    (ticks.iter().sum::<u64>() - ticks[3] - ticks[4]) * 10_000_000
}

/// Each server's share of a processor during one idle window.
fn share_of_a_window(cluster: &Cluster) -> [f64; 3] {
    let begun = uptime_ns();
    let before = [1, 2, 3].map(|id| cpu_ns(cluster.pid(id)));
    wait_until("a window of rest", || uptime_ns() - begun >= WINDOW_NS);
    let elapsed = uptime_ns() - begun;
    let after = [1, 2, 3].map(|id| cpu_ns(cluster.pid(id)));
    [0, 1, 2].map(|place| (after[place] - before[place]) as f64 / elapsed as f64)
}

/// An idle server costs at most 2 % of a processor, and no role spins: none reports work it has not done, or asks for a
/// turn at a time that is past.
#[ignore = "long"]
#[test]
fn an_idle_cluster_of_three_costs_at_most_two_percent_a_server() {
    let begun = uptime_ns();
    let mut cluster = Cluster::start(3);
    until_no_stall_explains(|| {
        let before = host_busy_ns();
        let shares = share_of_a_window(&cluster);
        // Other work leaves the caches cold, which inflates the shares. Without it, a short stall explains nothing. The
        // counts below do not grow with either, and get no second attempt.
        let is_host_busy = host_busy_ns() - before >= WINDOW_NS / 4;
        let miss = (Span::millis(if is_host_busy { 1 } else { 10 }), format!("shares of a processor: {shares:?}"));
        if shares.iter().all(|share| *share <= 0.02) { Ok(()) } else { Err(miss) }
    });
    for id in 1..=3 {
        cluster.signal(id, "-TERM");
    }
    for id in 1..=3 {
        assert_eq!(cluster.ended(id).code(), Some(0));
        let [turns, busy, sleeps, overdue] =
            ["core_turns", "busy_turns", "sleeps", "overdue"].map(|name| cluster.counted(id, name));
        let log = cluster.log(id);
        assert_eq!(overdue, 0, "{log}");
        assert!(sleeps <= SLEEPS_PER_S_MAX * (uptime_ns() - begun) / 1_000_000_000, "{log}");
        // A turn ends in sleep unless its last round did something: then there is one more.
        assert!(sleeps > 100 && turns <= 2 * sleeps + busy + 100, "{log}");
    }
}
