//! Paths that released programs use. Unit tests are built without them, so our own code cannot.
#![allow(missing_docs, reason = "hidden aliases")]

pub use crate::keys;
pub use crate::server::config::{
    acl as allowed, flow_weights as weights, schema as settings, template, units as quantity, value,
};
pub use crate::server::startup::socket_buffers as shortage;
pub use crate::server::supervisor::prometheus as scrape;

crate::types::macros::released_modules! {
    assembly = server::startup { socket_buffers::Shortage, * }
    fault = server::config::error { ConfigFault as Fault, ValueSource as Place, * }
    figures = server::supervisor::stats_file { StatsFile as House, * }
    map = server::config::thread_map { WorkerPlan as CorePlan, WorkerPlan as Place, * }
    memory = server::startup::instance_file { InstanceFile as Memory, InstanceFileError as MemoryError, * }
    offers = server::config::shared { publish as tell, * }
    readers = server::order::queries {
        PAGE_SLOTS as SHEETS, QUERY_SLOTS as INQUIRIES, ReaderLink as Desk, SUBSCRIBERS_MAX as FOLLOWERS_MAX, *
    }
    room = server::startup::memory_check { NotEnoughMemory as NoRoom, * }
    run = server::supervisor { POLL_EVERY as LOOK_EVERY, event_log::ALIKE_MAX, supervise as follow, * }
    servers = server::config::server_list { LOOKUP_TIMEOUT as NAMES_PATIENCE, * }
    slots = server::messages {
        Outgoing as Told, PAGE_MAX as SHEET_MAX, PageSlot as Sheet, QuerySlot as Inquiry, RequestSlot as Asked,
        SavedInstance as Kept, *
    }
    stages = server::supervisor::latency_logs { LatencyLogs as Stages, * }
    stamps = server::time::rx_timestamps { ReceiveStamps as Came, * }
    timekeeper = server::time { ClockView as Dial, TimekeeperSetup as Parts, * }
    whereabouts = server::order::peer_resolver {
        PeerAddresses as Whereabouts, UPDATES_MAX as NEWS, track_peers as whereabouts, *
    }
}

pub mod counts {
    pub use crate::server::supervisor::metrics_view::{RoleMetrics as Counts, *};

    pub fn take_over(from: &crate::protocol::replica::Counters, to: &crate::stats::metrics::Order) {
        to.publish_counters(from);
    }
}

#[doc(hidden)]
impl crate::server::time::ClockView {
    #[must_use]
    pub fn stamp(&self) -> (crate::types::Timestamp, u32) {
        let now = crate::engine::clock::oscillator();
        (self.at(now), self.eps_at(now))
    }
}

#[doc(hidden)]
impl crate::server::config::error::Faults {
    /// `value` if nothing is wrong.
    ///
    /// # Errors
    /// The faults, if there are any.
    pub fn none_or<T>(self, value: T) -> Result<T, Self> {
        if self.is_empty() { Ok(value) } else { Err(self) }
    }
}
