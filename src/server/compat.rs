//! Paths that released programs use. Unit tests are built without them, so our own code cannot.
#![allow(missing_docs, reason = "hidden aliases")]

pub use ordain_keys as keys;

pub use crate::config::{
    acl as allowed, flow_weights as weights, schema as settings, template, units as quantity, value,
};
pub use crate::startup::socket_buffers as shortage;
pub use crate::supervisor::prometheus as scrape;

ordain_types::released_modules! {
    assembly = crate::startup { socket_buffers::Shortage, * }
    fault = crate::config::error { ConfigFault as Fault, ValueSource as Place, * }
    figures = crate::reporting::stats_file { StatsFile as House, * }
    map = crate::config::thread_map { WorkerPlan as CorePlan, WorkerPlan as Place, * }
    memory = crate::host::instance_file { InstanceFile as Memory, InstanceFileError as MemoryError, * }
    offers = crate::config::shared { publish as tell, * }
    readers = crate::order::queries {
        PAGE_SLOTS as SHEETS, QUERY_SLOTS as INQUIRIES, ReaderLink as Desk, SUBSCRIBERS_MAX as FOLLOWERS_MAX, *
    }
    room = crate::host::memory_check { NotEnoughMemory as NoRoom, * }
    run = crate::supervisor { POLL_EVERY as LOOK_EVERY, event_log::ALIKE_MAX, supervise as follow, * }
    servers = crate::config::server_list { LOOKUP_TIMEOUT as NAMES_PATIENCE, * }
    slots = crate::messages {
        Outgoing as Told, PAGE_MAX as SHEET_MAX, PageSlot as Sheet, QuerySlot as Inquiry, RequestSlot as Asked,
        SavedInstance as Kept, *
    }
    stages = crate::reporting::latency_logs { LatencyLogs as Stages, * }
    stamps = crate::time::rx_timestamps { ReceiveStamps as Came, * }
    timekeeper = crate::time { ClockView as Dial, TimekeeperSetup as Parts, * }
    whereabouts = crate::order::peer_resolver {
        PeerAddresses as Whereabouts, UPDATES_MAX as NEWS, track_peers as whereabouts, *
    }
}

pub mod counts {
    pub use crate::reporting::metrics_view::{RoleMetrics as Counts, *};

    pub fn take_over(from: &ordain_protocol::replica::Counters, to: &ordain_stats::metrics::Order) {
        to.publish_counters(from);
    }
}

#[doc(hidden)]
impl crate::time::Timekeeper {
    #[must_use]
    pub fn pairwise(&self, now: ordain_engine::worker::Now) -> ordain_types::Span {
        self.pairwise_among(now, ordain_types::ServerSet::all(ordain_types::SERVERS_MAX))
    }
}

#[doc(hidden)]
impl crate::time::ClockView {
    #[must_use]
    pub fn stamp(&self) -> (ordain_types::Timestamp, u32) {
        let now = ordain_os::clock::oscillator();
        (self.at(now), self.eps_at(now))
    }
}

#[doc(hidden)]
impl crate::messages::RequestSlot {
    #[must_use]
    pub fn participants(&self) -> &[u8] {
        self.payload()
    }

    pub fn set_participants(&mut self, bytes: &[u8]) {
        self.set_payload(bytes);
    }
}
