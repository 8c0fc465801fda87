//! What operators do: start, stop, reconfigure, upgrade and query.

pub(crate) mod cluster_stop;
pub(crate) mod lifecycle;
pub(crate) mod older_files;
pub(crate) mod queries;
pub(crate) mod restricted_hosts;
pub(crate) mod rolling_settings;
pub(crate) mod rolling_upgrade;
pub(crate) mod server_files;
pub(crate) mod systemd;
pub(crate) mod thread_map;
pub(crate) mod tuning;
