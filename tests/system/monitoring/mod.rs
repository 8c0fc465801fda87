//! Status, metrics, alerts and latency logs.

pub(crate) mod health;
pub(crate) mod hist_inputs;
pub(crate) mod journald;
pub(crate) mod latency_logs;
pub(crate) mod prometheus_and_alerts;
pub(crate) mod status;
pub(crate) mod top;
