//! Paths that released programs use. Unit tests are built without them, so our own code cannot.
#![allow(missing_docs, reason = "hidden aliases")]

pub use crate::keys;
pub use crate::server::config::flow_weights as weights;
pub use crate::server::config::read_acl as allowed;
pub use crate::server::config::schema as settings;
pub use crate::server::config::template;
pub use crate::server::config::units as quantity;
pub use crate::server::config::value;
pub use crate::server::startup::socket_buffers as shortage;
pub use crate::server::supervisor::prometheus as scrape;

pub mod counts {
    pub use crate::server::supervisor::metrics_view::RoleMetrics as Counts;
    pub use crate::server::supervisor::metrics_view::*;

    pub fn take_over(from: &crate::protocol::replica::Counters, to: &crate::stats::metrics::Order) {
        to.publish_counters(from);
    }
}

pub mod figures {
    pub use crate::server::supervisor::stats_file::StatsFile as House;
    pub use crate::server::supervisor::stats_file::*;
}

pub mod map {
    pub use crate::server::config::thread_map::*;
    pub use crate::server::config::thread_map::{WorkerPlan as CorePlan, WorkerPlan as Place};
}

pub mod memory {
    pub use crate::server::startup::instance_file::*;
    pub use crate::server::startup::instance_file::{InstanceFile as Memory, InstanceFileError as MemoryError};
}

pub mod offers {
    pub use crate::server::config::shared::publish as tell;
    pub use crate::server::config::shared::*;
}

pub mod readers {
    pub use crate::server::order::queries::*;
    pub use crate::server::order::queries::{
        PAGE_SLOTS as SHEETS, QUERY_SLOTS as INQUIRIES, ReaderLink as Desk, SUBSCRIBERS_MAX as FOLLOWERS_MAX,
    };
}

pub mod room {
    pub use crate::server::startup::memory_check::NotEnoughMemory as NoRoom;
    pub use crate::server::startup::memory_check::*;
}

pub mod run {
    pub use crate::server::supervisor::event_log::ALIKE_MAX;
    pub use crate::server::supervisor::*;
    pub use crate::server::supervisor::{POLL_EVERY as LOOK_EVERY, supervise as follow};
}

pub mod servers {
    pub use crate::server::config::server_list::LOOKUP_TIMEOUT as NAMES_PATIENCE;
    pub use crate::server::config::server_list::*;
}

pub mod slots {
    pub use crate::server::messages::*;
    pub use crate::server::messages::{
        Outgoing as Told, PAGE_MAX as SHEET_MAX, PageSlot as Sheet, QuerySlot as Inquiry, RequestSlot as Asked,
        SavedInstance as Kept,
    };
}

pub mod stages {
    pub use crate::server::supervisor::latency_logs::LatencyLogs as Stages;
    pub use crate::server::supervisor::latency_logs::*;
}

pub mod timekeeper {
    pub use crate::server::time::*;
    pub use crate::server::time::{ClockView as Dial, TimekeeperSetup as Parts};
}

pub mod whereabouts {
    pub use crate::server::order::peer_resolver::*;
    pub use crate::server::order::peer_resolver::{
        PeerAddresses as Whereabouts, UPDATES_MAX as NEWS, track_peers as whereabouts,
    };
}

pub mod assembly {
    pub use crate::server::startup::socket_buffers::Shortage;
    pub use crate::server::startup::*;
}

pub mod fault {
    pub use crate::server::config::error::{ConfigFault as Fault, ValueSource as Place, *};
}

pub mod stamps {
    pub use crate::server::time::rx_timestamps::{ReceiveStamps as Came, *};
}

#[doc(hidden)]
impl crate::server::time::ClockView {
    #[must_use]
    pub fn stamp(&self) -> (crate::types::Timestamp, u32) {
        let now = crate::engine::clock::oscillator();
        (self.at(now), self.eps_at(now))
    }
}
