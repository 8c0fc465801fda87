//! The names that a server's `counted:` line can have.
//!
//! **Why.** The line leaves out what is zero, so without this list a wrong name would read as zero.
use ordain_engine::worker::WorkerReport;
use ordain_stats::cells::Kind;
use ordain_stats::metrics::{Block as _, Ingress, Metric, Order};

/// Fails unless a server counts something under this name.
#[track_caller]
pub(crate) fn assert_is_counter(name: &str) {
    let has = |metric: &Metric| match name.strip_prefix(metric.name) {
        Some(rest) if metric.elements.is_empty() => rest.is_empty(),
        Some(rest) => rest.strip_prefix('_').is_some_and(|element| metric.elements.contains(&element)),
        None => false,
    };
    let of_roles = Order::METRICS.iter().chain(Ingress::METRICS).filter(|metric| metric.kind == Kind::Counter).any(has);
    let of_workers = WorkerReport::default().named().any(|(known, _)| known == name);
    assert!(of_roles || of_workers || ["ordered", "core_turns"].contains(&name), "no counter is named {name}");
}
