//! What operators do: start, stop, reconfigure, upgrade and query.

mod cluster_stop;
mod config_check;
mod containers;
mod file_names;
mod lifecycle;
mod purge;
mod queries;
mod restricted_hosts;
mod rolling_settings;
mod rolling_upgrade;
mod server_files;
mod systemd;
mod thread_map;
mod tuning;
