//! Status, metrics, alerts and latency logs.

mod health;
mod hist_dialects;
mod hist_incidents;
mod hist_inputs;
mod hist_losses;
mod hist_runs;
mod journald;
mod latency_logs;
mod prometheus_and_alerts;
mod status;
mod status_and_log;
mod top;
