//! Paths that released programs use. Unit tests are built without them, so our own code cannot.

pub use crate::keys;
pub use crate::server::config::error as fault;
pub use crate::server::config::flow_weights as weights;
pub use crate::server::config::read_acl as allowed;
pub use crate::server::config::schema as settings;
pub use crate::server::config::server_list as servers;
pub use crate::server::config::shared as offers;
pub use crate::server::config::template;
pub use crate::server::config::thread_map as map;
pub use crate::server::config::units as quantity;
pub use crate::server::config::value;
pub use crate::server::messages as slots;
pub use crate::server::order::peer_resolver as whereabouts;
pub use crate::server::order::queries as readers;
pub use crate::server::startup as assembly;
pub use crate::server::startup::instance_file as memory;
pub use crate::server::startup::memory_check as room;
pub use crate::server::startup::socket_buffers as shortage;
pub use crate::server::supervisor as run;
pub use crate::server::supervisor::latency_logs as stages;
pub use crate::server::supervisor::metrics_view as counts;
pub use crate::server::supervisor::prometheus as scrape;
pub use crate::server::supervisor::stats_file as figures;
pub use crate::server::time as timekeeper;
pub use crate::server::time::rx_timestamps as stamps;
