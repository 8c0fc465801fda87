//! Paths that released programs use. Unit tests are built without them, so our own code cannot.
#![allow(missing_docs, reason = "hidden aliases")]

use std::net::SocketAddr;

use ordain_engine::worker::Now as EngineNow;
pub use ordain_keys as keys;
use ordain_types::{Incarnation, LocalTime, Reading, ServerId, Timestamp};

pub use crate::config::{
    acl as allowed, flow_weights as weights, schema as settings, template, units as quantity, value,
};
use crate::order::peer_resolver::At;
use crate::reporting::{metrics_view::RoleMetrics, stats_file::StatsFile};
pub use crate::startup::socket_buffers as shortage;
pub use crate::supervisor::prometheus as scrape;
use crate::time::{ClockView, rx_timestamps::ReceiveStamps};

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
impl ClockView {
    #[must_use]
    pub fn stamp(&self) -> (Timestamp, u32) {
        let now = ordain_os::clock::oscillator();
        (self.at(now), self.eps_at(now))
    }
}

ordain_types::released_methods! {
    impl timekeeper::Timekeeper {
        fn dial(self: &Self) -> ClockView = clock_view;
        fn place(self: &mut Self, at: usize, address: SocketAddr) = set_address;
        fn look(self: &mut Self, now: EngineNow) = sample_clocks;
        fn heard(
            self: &mut Self, now: EngineNow, from: ServerId, inc: Incarnation, sent: Timestamp, eps_ns: u32,
        ) = on_peer_datagram;
        fn is_its(body: &[u8]) -> bool = is_clock_message;
        fn rests_until(self: &Self, now: EngineNow) -> Option<LocalTime> = next_turn_at;
    }
    impl timekeeper::Dial {
        fn shows(self: &Self) -> bool = is_known;
    }
    impl stamps::Stamps {
        fn look(self: &mut Self, now: Reading) = sample_clocks;
        fn came(self: &mut Self, stamps: ReceiveStamps) -> (Reading, Reading) = arrival_time;
        fn left(self: &mut Self, stamp: Timestamp) -> Option<Reading> = departure_time;
        fn wall_set(self: &Self) -> u64 = wall_steps;
    }
    impl whereabouts::Whereabouts {
        fn came(
            self: &mut Self, from: SocketAddr, sender: (ServerId, Incarnation, Timestamp), lives: bool, now: LocalTime,
        ) -> Option<At> = on_datagram;
    }
    impl whereabouts::PeerResolver {
        fn look(self: &mut Self, metrics: &RoleMetrics, stats: &mut StatsFile, now: LocalTime) = poll;
    }
    impl crate::messages::RequestSlot {
        fn participants(self: &Self) -> &[u8] = payload;
        fn set_participants(self: &mut Self, bytes: &[u8]) = set_payload;
    }
}
