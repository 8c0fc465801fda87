//! Turns the configuration into the sizes, addresses and settings of one server.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use ordain_clock::fault_injection::Hook;
use ordain_engine::affinity::{cpus, is_isolated};
use ordain_engine::device::{DeviceClock, clock_of};
use ordain_engine::path::Path;
use ordain_engine::tx_timestamps::TxTimestampSocket;
use ordain_engine::uring::{UringConfig, probe};
use ordain_engine::worker::{Running, Waiting, WorkerConfig};
use ordain_flow as flow;
use ordain_keys::accepted::ClientKeys;
use ordain_os::clock;
use ordain_os::net::{Coalesce, Socket, SocketOptions};
use ordain_os::route::Fragments;
use ordain_protocol::failure_detector::timeout::{self, Missed};
use ordain_protocol::ledger::DataLimits;
use ordain_protocol::mutations::Mutation;
use ordain_protocol::replica::{Event, Insurance, Redundancy, Replica, Settings};
use ordain_protocol::slow_servers::Policy;
use ordain_stats::file::Owner;
use ordain_stats::metrics;
use ordain_types::{DATA_MAX, SERVERS_MAX, ServerId, Span};
use ordain_wire::client::Refused;
use ordain_wire::frame::IdShare;
use ordain_wire::peer::Terms;
use ordain_wire::{Few, PAYLOAD_MAX, body_max};

use super::listen_addresses::{self, OwnAddress};
use super::retry::with_retries;
use super::{EVENTS, StartError};
use crate::config::server_list::{LOOKUP_TIMEOUT, mixed_families, names};
use crate::config::thread_map::{EGRESS, Map, Part, WorkerPlan};
use crate::config::value::is_loopback;
use crate::config::{Config, Origin, schema, shared};
use crate::host::addresses::{NOWHERE, with_port};
use crate::host::instance_file::Remembered;
use crate::messages::{Outgoing, PageSlot, QuerySlot, Reply, RequestSlot};
use crate::order::peer_resolver::{PeerAddresses, PeerResolver, track_peers};
use crate::order::{self, Waiter, queries};
use crate::reporting::stats_file::{self, Planned};
use crate::time::boot::BootDoubt;
use crate::time::rx_timestamps::{Device, Stamps};
use crate::{ingress, time};

/// This value divided by `drift_ppm` is the time in which two oscillators drift apart by at most 12.5 us.
const AGING: u64 = 12_500 * 1_000_000 / 2;
/// A server that is silent for this long (or seven heartbeats, if longer) no longer counts for cluster time.
const SILENCE: Span = Span::millis(70);
/// The standard default of `clock.sync_wait`.
const SYNC_WAIT: Span = Span::secs(30);
/// How long a worker spins before it sleeps, in `hybrid` mode.
const HYBRID: Span = Span::micros(50);

/// The sizes and thread layout of one server, read from its configuration.
pub(super) struct Plan<'a> {
    pub(super) config: &'a Config,
    pub(super) id: ServerId,
    pub(super) map: Map,
    /// The addresses at which it listens, once its sockets are bound.
    pub(super) own: Vec<OwnAddress>,
    /// Whether to give up waiting.
    pub(super) is_stopped: &'a dyn Fn() -> bool,
}

impl<'a> Plan<'a> {
    pub(super) fn new(config: &'a Config, id: ServerId, is_stopped: &'a dyn Fn() -> bool) -> Self {
        let mut plan = Self { config, id, map: Map::auto(1, 1), own: Vec::new(), is_stopped };
        let chosen = config.settings().engine.map.clone();
        plan.map = chosen.unwrap_or_else(|| Map::auto(cpus(), plan.local_servers()));
        plan
    }

    pub(super) fn engine(&self) -> &schema::Engine {
        &self.config.settings().engine
    }

    pub(super) fn journal(&self) -> &schema::Journal {
        &self.config.settings().journal
    }

    /// The size of the ring to the journal's thread. With the journal off it takes one record without a body.
    /// If records overflow it, a checkpoint replaces them.
    pub(super) fn journal_ring(&self) -> usize {
        match (self.journal().on, self.config.settings().ledger.profile) {
            (false, _) => 64,
            (true, schema::Profile::Laptop) => 4 << 20,
            (true, _) => 16 << 20,
        }
    }

    /// That size, if the journal is on.
    pub(super) fn used_ring(&self) -> Option<usize> {
        self.journal().on.then(|| self.journal_ring())
    }

    /// The memory between the order thread and the archive's, if the archive is on.
    pub(super) fn archive_buffers(&self) -> Option<order::archive::Buffers> {
        let settings = self.config.settings();
        let count = if settings.ledger.profile == schema::Profile::Laptop { 8 } else { 32 };
        (settings.archive.size > 0).then_some(order::archive::Buffers { count, bytes: 256 << 10 })
    }

    /// The slots for pages in the ring to an ingress. With many, each subscriber's pages leave in large batches.
    pub(super) fn page_slots(&self) -> usize {
        queries::PAGE_SLOTS * if self.config.settings().ledger.profile == schema::Profile::Laptop { 1 } else { 8 }
    }

    /// The thread `egress`, if the map has it and there are peers.
    pub(super) fn egress(&self) -> Option<WorkerConfig> {
        self.map.egress().filter(|_| self.config.servers().len() > 1).map(|thread| self.thread(EGRESS, thread.cpu))
    }

    pub(super) fn data_limits(&self) -> DataLimits {
        self.config.data_limits()
    }

    /// The most that payloads add to a checkpoint. Long data needs no disk space until the operator allows it.
    pub(super) fn checkpoint_data_bytes(&self) -> usize {
        let limits = self.data_limits();
        let allows_long_data = self.config.settings().write.data_max > DATA_MAX;
        if allows_long_data { limits.bytes() } else { limits.bytes_for_short_data() }
    }

    pub(super) fn slow_policy(&self) -> Policy {
        let schema::Slow { margin, keep } = self.config.settings().slow;
        Policy { margin, keeps_vote: keep == schema::Keep::Vote, ..Policy::default() }
    }

    pub(super) fn payload(&self) -> usize {
        self.config.settings().wire.payload
    }

    pub(super) fn uring(&self) -> UringConfig {
        let count = |n: usize| u16::try_from(n).unwrap_or(u16::MAX);
        UringConfig {
            receive_buffers: count(self.engine().receive_buffers),
            send_buffers: count(self.engine().send_buffers),
            // Other servers may be configured for longer datagrams, and this one may have to relay their frames.
            payload_max: PAYLOAD_MAX,
        }
    }

    pub(super) fn path(&self) -> Path {
        match self.engine().path {
            schema::NetworkPath::Auto => Path::Auto,
            schema::NetworkPath::IoUring => Path::IoUring,
            schema::NetworkPath::AfXdp => Path::AfXdp,
            schema::NetworkPath::Plain => Path::Plain,
        }
    }

    /// Whether datagrams carry the kernel's receive timestamps.
    pub(super) fn has_stamps(&self) -> bool {
        probe::has_rx_timestamps_on(self.path()) != Some(false)
    }

    /// How the worker on `cpu` waits.
    fn waiting(&self, cpu: Option<usize>) -> Waiting {
        // The servers of a host share one map, so a processor is one thread's own only if there is a single server.
        let is_alone = self.local_servers() * self.map.threads().filter(|thread| thread.cpu == cpu).count() == 1;
        match self.engine().waiting {
            schema::Waiting::Spin => Waiting::Spin,
            schema::Waiting::Hybrid => Waiting::Hybrid { spin: HYBRID },
            schema::Waiting::Park => Waiting::Park,
            schema::Waiting::Auto if is_alone && cpu.is_some_and(is_isolated) => Waiting::Hybrid { spin: HYBRID },
            schema::Waiting::Auto => Waiting::Auto.resolve(self.local_servers() * self.map.cores().count()),
        }
    }

    /// How many servers of this cluster share this host: they share its processors.
    pub(super) fn local_servers(&self) -> usize {
        let mine = &self.config.server(self.id).host;
        self.config.servers().iter().filter(|server| server.host == *mine).count().max(1)
    }

    /// Binds a port; waits for one that is in use.
    pub(super) fn socket(&self, own: OwnAddress, part: Part) -> Result<Socket, StartError> {
        let server = self.config.server(self.id);
        let (port, shared_port, fragments) = match part {
            Part::Order => (server.peer_port, false, Fragments::Never),
            _ => (server.client_port, self.map.ingresses() > 1, Fragments::LastResort),
        };
        let address = with_port(own.address, port);
        let bytes = Some(self.engine().socket_buffer);
        let coalesce = match self.engine().offload {
            schema::Offload::Both => Coalesce::Both,
            schema::Offload::Send => Coalesce::Send,
            schema::Offload::Off => Coalesce::Off,
        };
        let options = SocketOptions { receive_bytes: bytes, send_bytes: bytes, shared_port, coalesce };
        with_retries(self.is_stopped, || Ok(Socket::bind_with(address, options, fragments, own.is_here)?))
    }

    pub(super) fn thread(&self, name: &str, cpu: Option<usize>) -> WorkerConfig {
        let priority = u8::try_from(self.engine().fifo_priority).unwrap_or(1);
        let fifo = self.engine().fifo.then_some(priority);
        WorkerConfig { cpu, fifo, waiting: self.waiting(cpu), ..WorkerConfig::new(format!("{name}-{}", self.id)) }
    }

    pub(super) fn depth(&self) -> usize {
        self.config.settings().limits.ring_depth
    }

    /// The replica's settings. `before` is what the instance file held at the start.
    pub(super) fn settings(&self, seed: u64, table_seed: u64, before: &Remembered) -> Result<Settings, StartError> {
        let configured = self.config.settings();
        let compared = self.config.shared();
        let shared: Vec<u64> = compared.pairs().iter().map(|(_, value)| *value).collect();
        let settings = Few::from_slice(&shared).ok_or(StartError::TooManyShared(shared.len()))?;
        let servers = self.config.servers().len();
        Ok(Settings {
            me: self.id,
            servers,
            seed,
            table_seed,
            body_max: body_max(self.payload()),
            beat: configured.broadcast.beat,
            ack_delay: configured.broadcast.ack_delay,
            redundancy: match configured.broadcast.redundancy {
                schema::Redundancy::Missing => Redundancy::Missing,
                schema::Redundancy::Always => Redundancy::Always,
                schema::Redundancy::Off => Redundancy::Off,
            },
            insurance: match (configured.insurance.mode, configured.insurance.fixed_d) {
                (schema::Mode::Off, _) => Insurance::Off,
                (_, Some(fixed)) => Insurance::Fixed(fixed),
                (_, None) => Insurance::Measured,
            },
            provisional_max: match configured.insurance.mode {
                schema::Mode::Deadline => configured.insurance.provisional_max,
                schema::Mode::Quorum | schema::Mode::Off => 0,
            },
            delays: timeout::Limits {
                // Clamp the floor to the ceiling.
                floor: configured.bound.floor.min(configured.bound.ceil),
                ceil: configured.bound.ceil,
                omega: configured.broadcast.omega,
                slot: configured.broadcast.slot,
                jitter_max: configured.broadcast.jitter_max,
                missed: match configured.bound.quantile {
                    schema::Quantile::P99 => Missed::Hundredth,
                    schema::Quantile::P999 => Missed::Thousandth,
                    schema::Quantile::P9999 => Missed::TenThousandth,
                },
                window: configured.bound.window,
                eta: configured.broadcast.eta,
            },
            // The clock sets this once it has a measurement.
            eps: Span::default(),
            max_ahead: configured.broadcast.max_ahead,
            min_gap: configured.epoch.min_gap,
            inflight: configured.limits.requests_in_flight,
            frames: self.config.frame_memory(),
            limits: self.config.ledger_limits(),
            flow: flow::Settings {
                is_on: configured.flow.enabled,
                target: configured.flow.target,
                weights: configured.flow.weights.0.clone(),
            },
            terms: Terms { servers: u8::try_from(servers).unwrap_or(0), vacant: before.vacant, settings },
            id_share: IdShare::percent(configured.ledger.participants_share).unwrap_or(IdShare::ALL),
            participant_ttl: configured.ledger.participant_ttl,
            differ: shared::differences(&compared),
            remembered: before.instance,
            mutation: Mutation::NONE,
        })
    }

    /// The setup of the timekeeper. Clock faults for tests are timed from the server's start.
    pub(super) fn clock(&self, probe: Owner<metrics::ClockProbe>) -> Result<time::TimekeeperSetup, StartError> {
        let configured = &self.config.settings().clock;
        let faults = &self.config.settings().clock_test;
        let now = clock::oscillator();
        let servers = self.config.servers().len();
        let hook = Hook {
            offset_ns: faults.offset,
            drift_ppb: faults.drift_ppm * 1_000,
            since: now,
            jump_at: faults.jump_at.map(|after| now.plus(after)),
            jump_ns: faults.jump,
        };
        let drift_ppm = u32::try_from(configured.drift_ppm).unwrap_or(u32::MAX);
        // Clocks are compared often enough that two oscillators drift apart by at most 12.5 us in between. At 50 ppm
        // each, that is every 125 ms.
        let interval_max = Span::new(AGING / u64::from(drift_ppm));
        // An idle peer may send only heartbeats, and the loss of a few must not make it count as down.
        let silence_min = Span::new(7 * self.config.settings().broadcast.beat.get());
        let settings = ordain_clock::Settings {
            me: self.id,
            servers,
            drift_ppm,
            interval: configured.interval.min(interval_max),
            silence: SILENCE.max(silence_min),
            limit: configured.trust_limit,
            mutation: ordain_clock::mutations::Mutation::NONE,
        };
        let address = self.own[0].address;
        let host = self.clock_bind_address();
        let socket = (servers > 1).then(|| TxTimestampSocket::bind(host)).transpose();
        let socket = socket.map_err(|cause| StartError::System { what: "a socket for the clock", cause })?;
        let device = match (configured.hardware, clock_of(address.ip())) {
            (schema::Hardware::Off, _) => Err(Device::Off),
            (schema::Hardware::Auto, None) => Err(Device::None),
            (schema::Hardware::Auto, Some(number)) => DeviceClock::open(number).map_err(|_| Device::Closed),
        };
        let wall = (faults.wall_offset, faults.wall_set_at.map(|after| now.plus(after)));
        // Only for tests is cluster time published at every change.
        let shown = faults.enabled.then_some(probe);
        Ok(time::TimekeeperSetup { settings, hook, stamps: Stamps::new(wall, device), socket, shown })
    }

    /// Where the clock's socket binds. With a choice of addresses, or a zone, that is the unspecified address, and each
    /// datagram names its source.
    fn clock_bind_address(&self) -> IpAddr {
        let first = self.own[0].address;
        let has_zone = matches!(first, SocketAddr::V6(v6) if v6.scope_id() != 0);
        if self.own.len() == 1 && !has_zone {
            first.ip()
        } else if self.own.iter().any(|own| own.address.is_ipv6()) {
            Ipv6Addr::UNSPECIFIED.into()
        } else {
            Ipv4Addr::UNSPECIFIED.into()
        }
    }

    /// Whether the wall clock of this timekeeper is doubted at first, and how long cluster time waits for that to end.
    pub(super) fn boot_doubt(&self, setup: &time::TimekeeperSetup) -> BootDoubt {
        let set_at = setup.stamps.fault_ends_at();
        let is_of_laptop = self.config.rows().any(|row| row.key == "clock.sync_wait" && row.origin == Origin::Profile);
        // The laptop profile waits for no real clock. But a test's clock stands for that of a real host.
        let wait = if is_of_laptop && set_at.is_some() { SYNC_WAIT } else { self.config.settings().clock.sync_wait };
        BootDoubt::new(wait, clock::uptime(), set_at)
    }

    /// The peers' addresses, by index. A name that does not resolve yet gets [`NOWHERE`] and is looked up again.
    pub(super) fn peers(&self) -> [Option<SocketAddr>; SERVERS_MAX] {
        let mut peers = [None; SERVERS_MAX];
        let servers = self.config.servers();
        let mut names = names(servers, |server| server.peer_port);
        let found = names.all(LOOKUP_TIMEOUT);
        if let Some(warning) = mixed_families(&names) {
            tracing::warn!("{warning}");
        }
        for (server, address) in servers.iter().zip(found).filter(|(server, _)| server.id != self.id) {
            peers[server.id.index()] = Some(address.unwrap_or(NOWHERE));
        }
        peers
    }

    /// Sets up tracking of later changes to the peers' addresses.
    pub(super) fn peer_tracking(&self, peers: [Option<SocketAddr>; SERVERS_MAX]) -> (PeerAddresses, PeerResolver) {
        let known = peers.into_iter().flatten().find(|peer| *peer != NOWHERE);
        track_peers(names(self.config.servers(), |server| server.peer_port).like(known), peers)
    }

    /// The addresses at which metrics are served. Servers on the same host use consecutive ports.
    pub(super) fn metrics(&self) -> Vec<SocketAddr> {
        let configured = &self.config.settings().metrics;
        let server = self.config.server(self.id);
        let shares_address = |host: &str| {
            host == server.host
                || (configured.listen == schema::Listen::Loopback && is_loopback(host) && is_loopback(&server.host))
        };
        let before =
            self.config.servers().iter().take(self.id.index()).filter(|server| shares_address(&server.host)).count();
        if configured.port == 0 {
            return Vec::new();
        }
        let Ok(port) = u16::try_from(configured.port + before) else { return Vec::new() };
        match configured.listen {
            schema::Listen::Loopback => vec![SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), port)],
            schema::Listen::Host => listen_addresses::for_tcp(&self.own, port),
        }
    }

    /// The index of the worker that runs `order`.
    pub(super) fn order_worker(&self) -> usize {
        self.map.cores().position(|worker| worker.roles.contains(&Part::Order)).unwrap_or(0)
    }

    /// Names each worker after the roles it runs.
    pub(super) fn worker_names(&self) -> Vec<String> {
        let mut ingresses = 0;
        let name = |worker: &WorkerPlan| {
            if worker.roles.contains(&Part::Order) {
                return "order".to_owned();
            }
            ingresses += 1;
            if ingresses == 1 { "ingress".to_owned() } else { format!("ingress{ingresses}") }
        };
        self.map.cores().map(name).collect()
    }

    pub(super) fn stats_file(&self) -> Planned {
        Planned::new(&self.worker_names(), self.map.ingresses())
    }

    /// Constant labels that describe this server in its stats file.
    pub(super) fn labels(&self, workers: &[Running]) -> serde_json::Value {
        let limits = &self.config.settings().limits;
        serde_json::json!({
            "id": self.id.id(),
            "servers": self.config.servers().len(),
            "version": env!("CARGO_PKG_VERSION"),
            "wire": ordain_wire::VERSION,
            "config": self.config.path().display().to_string(),
            "host": self.config.server(self.id).host,
            "cores": stats_file::worker_labels(workers),
            "ring_depth": limits.ring_depth,
            "requests_in_flight": limits.requests_in_flight,
            "out_max": order::OUT_MAX,
            "followers_max": queries::SUBSCRIBERS_MAX,
        })
    }

    /// The part of [`Self::bytes`] that is taken only during a state transfer.
    pub(super) fn spare_bytes(&self, protocol: &Settings) -> usize {
        if protocol.servers > 1 { protocol.limits.bytes() + self.data_limits().bytes() } else { 0 }
    }

    /// The memory of this server's tables, rings and buffers.
    pub(super) fn bytes(&self, protocol: &Settings) -> usize {
        let per_ingress = self.depth() * (size_of::<RequestSlot>() + size_of::<Outgoing>())
            + queries::QUERY_SLOTS * (size_of::<QuerySlot>() + ingress::QUOTA_BYTES)
            + self.page_slots() * size_of::<PageSlot>()
            + ingress::PROOF_BYTES
            + ingress::BACKLOG_BYTES
            + ingress::OPEN_MAX * self.payload()
            + ingress::refusals_max(self.payload()) * size_of::<(Reply, Refused)>()
            + ClientKeys::BYTES;
        let sockets = |worker: &WorkerPlan| worker.roles.len() * self.own.len();
        let workers: usize = self.map.cores().map(|worker| self.uring().bytes(sockets(worker))).sum();
        let journal_buffer = if self.journal().on { ordain_journal::Dir::MEMORY } else { 0 };
        let order = Replica::<Waiter>::memory(protocol)
            + order::out_bytes(self.payload())
            + self.journal_ring()
            + journal_buffer
            + queries::READERS_BYTES
            + order::relay::Relays::BYTES
            + queries::claims::Claims::BYTES
            + order::uploads::Uploads::BYTES
            + order::archive::lookups::Lookups::BYTES
            + self.egress().map_or(0, |_| order::egress::BYTES)
            + self.archive_buffers().map_or(0, |buffers| buffers.memory() + ordain_archive::Dir::MEMORY);
        let stats = self.stats_file().memory();
        let data = self.data_limits().memory(protocol.servers);
        order + data + self.map.ingresses() * per_ingress + workers + EVENTS * size_of::<Option<Event>>() + stats
    }
}

/// How much memory each of the memory-intensive settings accounts for.
pub(super) fn shares(plan: &Plan<'_>, protocol: &Settings) -> Vec<(&'static str, usize)> {
    let all = plan.bytes(protocol);
    // A setting's share is what the total shrinks by when that setting is made very small.
    let without = |change: fn(&mut Settings)| {
        let mut less = protocol.clone();
        change(&mut less);
        all.saturating_sub(plan.bytes(&less))
    };
    let data = plan.data_limits();
    let slots = plan.depth() * (size_of::<RequestSlot>() + size_of::<Outgoing>()) * plan.map.ingresses();
    vec![
        ("ledger.retain_entries", without(|less| less.limits.retain_entries = 1)),
        ("ledger.retain_parts", without(|less| less.limits.retain_parts = 64)),
        ("ledger.retain_data", DataLimits::new(data.retain_data, 0).memory(protocol.servers)),
        ("ledger.backlog", DataLimits::new(0, data.backlog).memory(protocol.servers)),
        ("ledger.sessions", without(|less| less.limits.sessions = 1)),
        ("ledger.participants", without(|less| less.limits.participants = 1)),
        ("ledger.frames", without(|less| less.frames = 1 << 20)),
        ("limits.requests_in_flight", without(|less| less.inflight = 64)),
        ("limits.ring_depth", slots),
        ("engine.receive_buffers", plan.uring().bytes(plan.map.ingresses() + 1)),
    ]
}
