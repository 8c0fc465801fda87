//! A running server: roles on cores, with the sockets, rings and memory they need.
//!
//! **Why here.** Roles know their links, cores know their roles; only this file knows both, and the configuration.
//! **Invariants**: all memory is taken before the first datagram is heard; the table of roles printed is what runs.
//! **Limits**: those of a [`Map`].
//! **Not here**: signals, readiness, the log (`run`).
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use super::config::Config;
use super::counts::Counts;
use super::figures::{self, House, Planned};
use super::ingress::{self, About, Ingress};
use super::map::{Map, Part};
use super::memory::{Memory, MemoryError, Remembered, make_dir};
use super::offers;
use super::order::{self, Gate, Order, Waiter};
use super::patience::until_there;
use super::readers::{self, Desk};
use super::room::{self, NoRoom};
use super::servers::addresses;
use super::settings;
use super::shortage::Shortage;
use super::slice::SLICE;
use super::slots::{Asked, Done, Inquiry, Kept, Outgoing, Reply, Sheet};
use super::stages::Stages;
use super::stamps::{Device, Stamps};
use super::timekeeper;
use super::whereabouts::{Lookout, NOWHERE, Whereabouts, whereabouts};
use crate::clock::hook::Hook;
use crate::engine::backend::SocketId;
use crate::engine::clock;
use crate::engine::cores::{CoreConfig, CoreError, CoreReport, CoreStats, Role, Running, Waiting, Worker};
use crate::engine::device::{DeviceClock, clock_of};
use crate::engine::link::{Outlet, link, local_link};
use crate::engine::names::Names;
use crate::engine::net::{Coalesce, Drops, Socket, SocketError, SocketOptions};
use crate::engine::pages::{self, Advised};
use crate::engine::place::{Placed, cpus};
use crate::engine::ring::{Consumer, ring};
use crate::engine::stamped::Stamped;
use crate::engine::stop::Stop;
use crate::engine::uring::probe;
use crate::engine::uring::{Uring, UringConfig, UringError};
use crate::engine::wake::Bell;
use crate::flow;
use crate::keys::KeyError;
use crate::protocol::bound::{self, Missed};
use crate::protocol::machine::{Core, Event, Insurance, Redundancy, Settings};
use crate::protocol::plant::Plant;
use crate::stats::digest::Digest;
use crate::stats::file::{FileError, Owner};
use crate::stats::metrics;
use crate::types::{Instance, SERVERS_MAX, ServerId, Span};
use crate::wire::auth::{ClusterKey, KeyCache};
use crate::wire::client::Refused;
use crate::wire::peer::Terms;
use crate::wire::{Few, PAYLOAD_MAX, Speaks, body_max};

/// Events that may wait for the log.
const EVENTS: usize = 256;
/// Divided by `drift_ppm`, the time in which two oscillators drift apart by 12.5 us at most.
const AGING: u64 = 12_500 * 1_000_000 / 2;
/// Who is not heard for so long has no part in cluster time; or for seven beats, if that is longer.
const SILENCE: Span = Span::millis(70);
/// How long a spinning core looks before it sleeps, when `hybrid` is asked for.
const HYBRID: Span = Span::micros(50);

/// Why a server does not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The cluster key cannot be had.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// An address of the configuration does not resolve.
    #[error("server {id}: {host}: {cause}: write an IP address, or a name that this host can resolve")]
    Address {
        /// Whose address.
        id: ServerId,
        /// As configured.
        host: String,
        /// The resolver's answer.
        #[source]
        cause: std::io::Error,
    },
    /// A socket cannot be had.
    #[error(transparent)]
    Socket(#[from] SocketError),
    /// The ring cannot be had.
    #[error(transparent)]
    Ring(#[from] UringError),
    /// A core did not start.
    #[error(transparent)]
    Core(#[from] CoreError),
    /// Randomness or a descriptor is not to be had.
    #[error("{what}: {cause}")]
    System {
        /// What was wanted.
        what: &'static str,
        /// The system's answer.
        #[source]
        cause: std::io::Error,
    },
    /// What an earlier life of this server left cannot be taken over, or it runs already.
    #[error(transparent)]
    Memory(#[from] MemoryError),
    /// The tables find no memory.
    #[error(transparent)]
    Room(#[from] NoRoom),
    /// It was asked to stop while it waited for a port or a lock.
    #[error("asked to stop before it had started")]
    Stopped,
    /// There can be no stats file.
    #[error(transparent)]
    Stats(#[from] FileError),
    /// More settings must agree than a handshake can carry: a defect.
    #[error("{0} shared settings: at most {max} fit the handshake", max = crate::wire::peer::SETTINGS_MAX)]
    TooManyShared(usize),
}

/// A server that runs.
pub struct Assembly {
    /// Which one.
    pub id: ServerId,
    /// Its cores.
    pub cores: Vec<Running>,
    /// What it counts.
    pub counts: Counts,
    /// What `house` writes into the stats file.
    pub figures: House,
    /// Set once `order` has ended.
    pub done: Done,
    /// Changes of state, for the log.
    pub events: Consumer<Option<Event>>,
    /// Asks it to end.
    pub stop: Stop,
    /// What outlives it.
    pub memory: Memory,
    kept: Kept,
    /// Whether datagrams come with the kernel's receive stamps, as tried at start.
    pub stamped: bool,
    /// Socket buffers smaller than asked for.
    pub shortage: Option<Shortage>,
    /// How many servers there are.
    pub servers: usize,
    /// The processor wanted for `house`, the thread that follows the server.
    pub house_cpu: Option<usize>,
    /// Where `house` really runs, once it has been placed.
    pub house: Placed,
    /// Where Prometheus reads its figures; none: nowhere.
    pub metrics: Option<SocketAddr>,
    /// The names of the shared settings, as events number them.
    pub shared: Vec<&'static str>,
    /// Where the other servers are.
    pub lookout: Lookout,
    table: Table,
}

/// What runs where: printed at start.
struct Table {
    rows: Vec<Row>,
    bytes: usize,
    pages: Advised,
}

/// One role: where it runs, and with what.
struct Row {
    role: Part,
    core: usize,
    rings: String,
    socket: String,
}

impl Assembly {
    /// What all cores did since their start, together.
    #[must_use]
    pub fn report(&self) -> CoreReport {
        self.cores.iter().map(Running::report).fold(CoreReport::default(), |sum, core| sum.plus(&core))
    }

    /// Writes down which instance the server belongs to, once that is certain and not written yet: until then it admits
    /// nothing. True once it is.
    ///
    /// # Errors
    /// If it cannot be written.
    pub fn keep(&self) -> Result<bool, MemoryError> {
        let instance = Instance::new(self.counts.order.look(|order| order.remembered.get()));
        if instance != Instance::NONE && instance != self.kept.get() {
            self.memory.write(&Remembered { instance, vacant: 0 })?;
            self.kept.set(instance);
        }
        Ok(instance != Instance::NONE)
    }

    /// Whether cluster time was known here: no request is admitted before.
    #[must_use]
    pub fn knows_time(&self) -> bool {
        self.counts.order.look(|order| order.clock_known.get()) == 1
    }

    /// Bytes of all tables, rings and buffers.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.table.bytes
    }

    /// What was asked for and not granted, for the log.
    pub fn refusals(&self) -> impl Iterator<Item = String> + '_ {
        let cores = self.cores.iter().map(|core| (core.name(), core.placed()));
        cores
            .chain([("house", &self.house)])
            .filter(|(_, placed)| !placed.is_granted())
            .map(|(name, placed)| format!("{name} runs on {placed}"))
    }
}

impl fmt::Display for Assembly {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "{:<8} {:<11} {:<4} {:<8} {:<13} {:<36} socket",
            "role", "core", "cpu", "priority", "waiting", "rings (slots)"
        )?;
        let mut row = |role: &str, core: &str, placed: &Placed, waiting: &str, rings: &str, socket: &str| {
            let (cpu, priority) = (placed.processor(), placed.priority());
            let row = format!("{role:<8} {core:<11} {cpu:<4} {priority:<8} {waiting:<13} {rings:<36} {socket}");
            writeln!(f, "{}", row.trim_end())
        };
        for of in &self.table.rows {
            let Some(core) = self.cores.get(of.core) else { continue };
            let waiting = core.waiting().to_string();
            row(of.role.name(), core.name(), core.placed(), &waiting, &of.rings, &of.socket)?;
            if of.role == Part::Order {
                row("clock", core.name(), core.placed(), &waiting, "", "that of order")?;
            }
        }
        let events = format!("from order {EVENTS}");
        let waiting = format!("park {} ms", super::run::LOOK_EVERY.as_millis());
        row(Part::House.name(), "main", &self.house, &waiting, &events, "")?;
        self.cores.iter().try_for_each(|core| writeln!(f, "{core}"))?;
        let bytes = self.table.bytes;
        writeln!(f, "tables, rings and buffers: {bytes} bytes ({} MiB)", bytes.div_ceil(1 << 20))?;
        write!(f, "{}", self.table.pages)
    }
}

/// The sizes and places of one server, read from its configuration.
struct Plan<'a> {
    config: &'a Config,
    id: ServerId,
    map: Map,
    /// Whether to give up waiting.
    is_stopped: &'a dyn Fn() -> bool,
}

impl<'a> Plan<'a> {
    fn new(config: &'a Config, id: ServerId, is_stopped: &'a dyn Fn() -> bool) -> Self {
        let mut plan = Self { config, id, map: Map::auto(1, 1), is_stopped };
        let chosen = config.settings().engine.map.clone();
        plan.map = chosen.unwrap_or_else(|| Map::auto(cpus(), plan.local_servers()));
        plan
    }

    fn engine(&self) -> &settings::Engine {
        &self.config.settings().engine
    }

    fn payload(&self) -> usize {
        self.config.settings().wire.payload
    }

    fn uring(&self) -> UringConfig {
        let count = |n: usize| u16::try_from(n).unwrap_or(u16::MAX);
        UringConfig {
            receive_buffers: count(self.engine().receive_buffers),
            send_buffers: count(self.engine().send_buffers),
            // Other servers may be configured for longer datagrams, and their frames may have to be sent on.
            payload_max: PAYLOAD_MAX,
        }
    }

    fn waiting(&self) -> Waiting {
        match self.engine().waiting {
            settings::Waiting::Spin => Waiting::Spin,
            settings::Waiting::Hybrid => Waiting::Hybrid { spin: HYBRID },
            settings::Waiting::Park => Waiting::Park,
            settings::Waiting::Auto => Waiting::Auto.resolve(self.local_servers() * self.map.cores().count()),
        }
    }

    /// How many servers of this cluster share this host: they share its processors.
    fn local_servers(&self) -> usize {
        let mine = &self.config.server(self.id).host;
        self.config.servers().iter().filter(|server| server.host == *mine).count().max(1)
    }

    /// Binds a port; waits for one that is in use.
    fn socket(&self, address: SocketAddr, shared_port: bool) -> Result<Socket, StartError> {
        let bytes = Some(self.engine().socket_buffer);
        let coalesce = match self.engine().offload {
            settings::Offload::Both => Coalesce::Both,
            settings::Offload::Send => Coalesce::Send,
            settings::Offload::Off => Coalesce::Off,
        };
        let options = SocketOptions { receive_bytes: bytes, send_bytes: bytes, shared_port, coalesce };
        until_there(self.is_stopped, || Ok(Socket::bind(address, options)?))
    }

    fn core(&self, name: &str, cpu: Option<usize>) -> CoreConfig {
        let priority = u8::try_from(self.engine().fifo_priority).unwrap_or(1);
        let fifo = self.engine().fifo.then_some(priority);
        CoreConfig { cpu, fifo, waiting: self.waiting(), ..CoreConfig::new(format!("{name}-{}", self.id)) }
    }

    fn depth(&self) -> usize {
        self.config.settings().limits.ring_depth
    }

    fn settings(&self, seed: u64, before: &Remembered) -> Result<Settings, StartError> {
        let held = self.config.settings();
        let compared = self.config.shared();
        let shared: Vec<u64> = compared.pairs().iter().map(|(_, value)| *value).collect();
        let settings = Few::from_slice(&shared).ok_or(StartError::TooManyShared(shared.len()))?;
        let servers = self.config.servers().len();
        Ok(Settings {
            me: self.id,
            servers,
            seed,
            body_max: body_max(self.payload()),
            beat: held.broadcast.beat,
            ack_delay: held.broadcast.ack_delay,
            redundancy: match held.broadcast.redundancy {
                settings::Redundancy::Missing => Redundancy::Missing,
                settings::Redundancy::Always => Redundancy::Always,
                settings::Redundancy::Off => Redundancy::Off,
            },
            insurance: match (held.insurance.mode, held.insurance.fixed_d) {
                (settings::Mode::Off, _) => Insurance::Off,
                (_, Some(fixed)) => Insurance::Fixed(fixed),
                (_, None) => Insurance::Measured,
            },
            provisional_max: match held.insurance.mode {
                settings::Mode::Deadline => held.insurance.provisional_max,
                settings::Mode::Quorum | settings::Mode::Off => 0,
            },
            delays: bound::Limits {
                // A floor above the ceiling is the ceiling.
                floor: held.bound.floor.min(held.bound.ceil),
                ceil: held.bound.ceil,
                omega: held.broadcast.omega,
                slot: held.broadcast.slot,
                jitter_max: held.broadcast.jitter_max,
                missed: match held.bound.quantile {
                    settings::Quantile::P99 => Missed::Hundredth,
                    settings::Quantile::P999 => Missed::Thousandth,
                    settings::Quantile::P9999 => Missed::TenThousandth,
                },
                window: held.bound.window,
                eta: held.broadcast.eta,
            },
            // The clock says, once it knows.
            eps: Span::default(),
            max_ahead: held.broadcast.max_ahead,
            min_gap: held.epoch.min_gap,
            inflight: held.limits.requests_in_flight,
            frames: held.ledger.frames,
            limits: self.config.ledger_limits(),
            flow: self.flow()?,
            speaks: Speaks::ALL,
            terms: Terms { servers: u8::try_from(servers).unwrap_or(0), vacant: before.vacant, settings },
            differ: offers::differences(&compared),
            remembered: before.instance,
            plant: Plant::NONE,
        })
    }

    fn flow(&self) -> Result<flow::Settings, StartError> {
        let held = &self.config.settings().flow;
        Ok(flow::Settings { is_on: held.enabled, target: held.target, weights: held.weights.0.clone() })
    }

    /// What keeps cluster time. Faults for tests begin with the server.
    fn clock(
        &self,
        address: SocketAddr,
        dial: Owner<metrics::Dial>,
    ) -> Result<timekeeper::TimekeeperSetup, StartError> {
        let (held, faults) = (&self.config.settings().clock, &self.config.settings().clock_test);
        let (now, servers) = (clock::oscillator(), self.config.servers().len());
        let hook = Hook {
            offset_ns: faults.offset,
            drift_ppb: faults.drift_ppm * 1_000,
            since: now,
            jump_at: faults.jump_at.map(|after| now.plus(after)),
            jump_ns: faults.jump,
        };
        let drift_ppm = u32::try_from(held.drift_ppm).unwrap_or(u32::MAX);
        let settings = crate::clock::Settings {
            me: self.id,
            servers,
            drift_ppm,
            interval: held.interval.min(Span::new(AGING / u64::from(drift_ppm))),
            silence: SILENCE.max(Span::new(7 * self.config.settings().broadcast.beat.get())),
            limit: held.trust_limit,
            plant: crate::clock::plant::Plant::NONE,
        };
        let socket = (servers > 1).then(|| Stamped::bind(address.ip())).transpose();
        let socket = socket.map_err(|cause| StartError::System { what: "a socket for the clock", cause })?;
        let device = match (held.hardware, clock_of(address.ip())) {
            (settings::Hardware::Off, _) => Err(Device::Off),
            (settings::Hardware::Auto, None) => Err(Device::None),
            (settings::Hardware::Auto, Some(number)) => DeviceClock::open(number).map_err(|_| Device::Closed),
        };
        let wall = (faults.wall_offset, faults.wall_set_at.map(|after| now.plus(after)));
        let shown = faults.enabled.then_some(dial);
        Ok(timekeeper::TimekeeperSetup { settings, hook, stamps: Stamps::new(wall, device), socket, shown })
    }

    /// Where the others are, by place; [`NOWHERE`] where a name has no address yet, which is looked up again.
    fn peers(&self) -> [Option<SocketAddr>; SERVERS_MAX] {
        let mut peers = [None; SERVERS_MAX];
        let servers = self.config.servers();
        for (server, address) in servers.iter().zip(addresses(servers, |server| server.peer_port)) {
            if server.id != self.id
                && let Some(peer) = peers.get_mut(server.id.place())
            {
                *peer = Some(address.unwrap_or(NOWHERE));
            }
        }
        peers
    }

    /// Where they are later.
    fn whereabouts(&self, peers: [Option<SocketAddr>; SERVERS_MAX]) -> (Whereabouts, Lookout) {
        let hosts = self.config.servers().iter().map(|server| (server.host.clone(), server.peer_port));
        whereabouts(Names::new(hosts), peers)
    }

    /// Where this server listens. A name that leads to the loopback here, though others are elsewhere, says nothing of where
    /// they reach it: then that is every address of this host.
    fn own_address(&self, peers: &[Option<SocketAddr>]) -> Result<IpAddr, StartError> {
        let server = self.config.server(self.id);
        let found = server.peer_address();
        let found =
            found.map_err(|cause| StartError::Address { id: server.id, host: server.host.clone(), cause })?.ip();
        let elsewhere = |peer: &SocketAddr| *peer != NOWHERE && !peer.ip().is_loopback();
        if !found.is_loopback() || !peers.iter().flatten().any(elsewhere) {
            return Ok(found);
        }
        tracing::warn!(
            "server {}: its host {} leads to {found} here, which the other servers cannot reach (Debian writes so into \
             /etc/hosts): it listens on all addresses of this host instead",
            self.id,
            server.host
        );
        Ok(if found.is_ipv6() { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() })
    }

    /// Where figures are served. Servers of one host take one port after the other.
    fn metrics(&self) -> Result<Option<SocketAddr>, StartError> {
        let (held, server) = (&self.config.settings().metrics, self.config.server(self.id));
        let before =
            self.config.servers().iter().take(self.id.place()).filter(|other| other.host == server.host).count();
        let Some(port) = u16::try_from(held.port + before).ok().filter(|_| held.port > 0) else { return Ok(None) };
        let host = match held.listen {
            settings::Listen::Loopback => IpAddr::V4(Ipv4Addr::LOCALHOST),
            settings::Listen::Host => {
                let address = server.client_address();
                let fail = |cause| StartError::Address { id: server.id, host: server.host.clone(), cause };
                address.map_err(fail)?.ip()
            }
        };
        Ok(Some(SocketAddr::new(host, port)))
    }

    /// What each core is called, by what it runs.
    fn core_names(&self) -> Vec<String> {
        let mut ingresses = 0;
        let name = |place: &super::map::CorePlan| {
            if place.roles.contains(&Part::Order) {
                return "order".to_owned();
            }
            ingresses += 1;
            if ingresses == 1 { "ingress".to_owned() } else { format!("ingress{ingresses}") }
        };
        self.map.cores().map(name).collect()
    }

    fn figures(&self) -> Planned {
        Planned::new(&self.core_names(), self.map.ingresses())
    }

    /// Words about this server that do not change, for its stats file.
    fn labels(&self, cores: &[Running]) -> serde_json::Value {
        let limits = &self.config.settings().limits;
        serde_json::json!({
            "id": self.id.id(),
            "servers": self.config.servers().len(),
            "version": env!("CARGO_PKG_VERSION"),
            "wire": crate::wire::VERSION,
            "config": self.config.path().display().to_string(),
            "host": self.config.server(self.id).host,
            "cores": figures::core_labels(cores),
            "ring_depth": limits.ring_depth,
            "requests_in_flight": limits.requests_in_flight,
            "out_max": order::OUT_MAX,
            "followers_max": readers::FOLLOWERS_MAX,
        })
    }

    fn bytes(&self, protocol: &Settings) -> usize {
        let each = self.depth() * (size_of::<Asked>() + size_of::<Outgoing>())
            + readers::INQUIRIES * size_of::<Inquiry>()
            + readers::SHEETS * size_of::<Sheet>()
            + ingress::OPEN_MAX * self.payload()
            + ingress::refusals_max(self.payload()) * size_of::<(Reply, Refused)>()
            + size_of::<KeyCache>();
        let sockets = |place: &super::map::CorePlan| place.roles.len();
        let cores: usize = self.map.cores().map(|place| self.uring().bytes(sockets(place))).sum();
        let order = Core::<Waiter>::memory(protocol) + order::out_bytes(self.payload());
        let figures = self.figures().memory();
        order + self.map.ingresses() * each + cores + EVENTS * size_of::<Option<Event>>() + figures
    }
}

/// How much of the memory each of the settings asks for that can ask for much.
fn shares(plan: &Plan<'_>, protocol: &Settings) -> Vec<(&'static str, usize)> {
    let all = plan.bytes(protocol);
    let without = |change: fn(&mut Settings)| {
        let mut less = protocol.clone();
        change(&mut less);
        all.saturating_sub(plan.bytes(&less))
    };
    let slots = plan.depth() * (size_of::<Asked>() + size_of::<Outgoing>()) * plan.map.ingresses();
    vec![
        ("ledger.retain_entries", without(|less| less.limits.retain_entries = 1)),
        ("ledger.retain_parts", without(|less| less.limits.retain_parts = 64)),
        ("ledger.sessions", without(|less| less.limits.sessions = 1)),
        ("ledger.participants", without(|less| less.limits.participants = 1)),
        ("ledger.frames", without(|less| less.frames = 1 << 20)),
        ("limits.requests_in_flight", without(|less| less.inflight = 64)),
        ("limits.ring_depth", slots),
        ("engine.receive_buffers", plan.uring().bytes(plan.map.ingresses() + 1)),
    ]
}

/// Random bits of the system: incarnations must never repeat.
fn seed() -> Result<u64, StartError> {
    let mut bytes = [0; 8];
    std::fs::File::open("/dev/urandom")
        .and_then(|mut source| std::io::Read::read_exact(&mut source, &mut bytes))
        .map_err(|cause| StartError::System { what: "/dev/urandom", cause })?;
    Ok(u64::from_le_bytes(bytes))
}

/// A bell for each core; the stop rings all of them.
fn bells(plan: &Plan<'_>, stop: &Stop) -> Result<Vec<Bell>, StartError> {
    let bell = |_| Bell::new().map_err(|cause| StartError::System { what: "an event descriptor", cause });
    let bells: Vec<Bell> = plan.map.cores().map(bell).collect::<Result<_, _>>()?;
    bells.iter().for_each(|bell| stop.watch(bell.waker()));
    Ok(bells)
}

/// Which of a core's roles this is.
fn at(place: &super::map::CorePlan, part: Part) -> Option<usize> {
    place.roles.iter().position(|role| *role == part)
}

/// A role with its socket, before it has a core.
struct Cast {
    role: Box<dyn Role>,
    socket: Socket,
}

/// The socket for the other servers; the first one of the client port, and as many more as share it.
fn sockets(plan: &Plan<'_>, own: IpAddr) -> Result<(Socket, Vec<Socket>), StartError> {
    let server = plan.config.server(plan.id);
    let peers = plan.socket(SocketAddr::new(own, server.peer_port), false)?;
    let address = SocketAddr::new(own, server.client_port);
    let shared = plan.map.ingresses() > 1;
    let first = plan.socket(address, shared)?;
    let mut sockets = vec![first];
    while sockets.len() < plan.map.ingresses() {
        sockets.push(plan.socket(address, shared)?);
    }
    Ok((peers, sockets))
}

/// What each role of a map is given: its core's bell, its socket, its rings.
fn rows(plan: &Plan<'_>, peer: &Socket, clients: &[Socket], stamped: bool) -> Vec<Row> {
    let depth = plan.depth();
    let about = |socket: &Socket| {
        let (receive, send) = (socket.receive_buffer().got >> 10, socket.send_buffer().got >> 10);
        let dated = if stamped && socket.stamps() { "dated by the kernel" } else { "dated when read" };
        format!("udp {}, buffers {receive} + {send} KiB, {dated}", socket.local())
    };
    let mut clients = clients.iter();
    let mut rows = Vec::new();
    for (core, place) in plan.map.cores().enumerate() {
        for role in &place.roles {
            let (rings, socket) = match role {
                Part::Order => (format!("to each ingress {depth}, to house {EVENTS}"), about(peer)),
                _ => (format!("to order {depth}"), clients.next().map(about).unwrap_or_default()),
            };
            rows.push(Row { role: *role, core, rings, socket });
        }
    }
    rows
}

/// Runs the cores of a map, each over the sockets of its roles.
fn run(
    plan: &Plan<'_>,
    bells: Vec<Bell>,
    mut order: Option<Cast>,
    ingresses: Vec<Cast>,
    stats: Vec<CoreStats>,
    stop: &Stop,
) -> Result<Vec<Running>, StartError> {
    let mut ingresses = ingresses.into_iter();
    let mut cores = Vec::new();
    for (((place, bell), name), counting) in plan.map.cores().zip(bells).zip(plan.core_names()).zip(stats) {
        let mut cast = Vec::new();
        for part in &place.roles {
            cast.extend(if *part == Part::Order { order.take() } else { ingresses.next() });
        }
        let (roles, sockets): (Vec<_>, Vec<_>) = cast.into_iter().map(|Cast { role, socket }| (role, socket)).unzip();
        let mut core =
            Worker::new(plan.core(&name, place.cpu), Uring::new(plan.uring(), sockets, bell)?).counting(counting);
        for (at, role) in (0..).zip(roles) {
            core = core.with(role, &[SocketId::new(at)]);
        }
        cores.push(core.spawn(stop)?);
    }
    Ok(cores)
}

/// An ingress' ends of its rings with `order`.
struct Near {
    asked: Outlet<Asked>,
    told: Consumer<Outgoing>,
    inquiries: Outlet<Inquiry>,
    sheets: Consumer<Sheet>,
}

impl Near {
    fn ingress(
        self,
        plan: &Plan<'_>,
        socket: SocketId,
        keys: KeyCache,
        counts: Owner<metrics::Ingress>,
        about: About,
        (done, stop): (Done, Stop),
    ) -> Ingress {
        let Self { asked, told, inquiries, sheets } = self;
        let payload_max = plan.payload();
        Ingress::new(ingress::IngressSetup {
            socket,
            keys,
            payload_max,
            asked,
            told,
            inquiries,
            sheets,
            counts,
            about,
            done,
            stop,
        })
    }
}

/// The rings between `order` and an ingress at `place`, whose cores have these bells.
fn rings(plan: &Plan<'_>, place: &super::map::CorePlan, order: &Bell, own: &Bell) -> (Gate, Near) {
    // A request is pushed before its core's round begins, and `order` has the first turn in it: no waking there.
    let here = place.roles.contains(&Part::Order);
    let (asked_in, asked) = if here { local_link(plan.depth()) } else { link(plan.depth(), order.waker()) };
    let (told_in, told) = if here { local_link(plan.depth()) } else { link(plan.depth(), own.waker()) };
    let (inquiries_in, inquiries) =
        if here { local_link(readers::INQUIRIES) } else { link(readers::INQUIRIES, order.waker()) };
    let (sheets_in, sheets) = if here { local_link(readers::SHEETS) } else { link(readers::SHEETS, own.waker()) };
    let gate = Gate { asked, told: told_in, desk: Desk { inquiries, sheets: sheets_in } };
    (gate, Near { asked: asked_in, told, inquiries: inquiries_in, sheets })
}

/// What the kernel did not grant a server's sockets, and what tells of datagrams that it drops there.
fn watched(clients: &[Socket], peer: &Socket) -> Result<(Option<Shortage>, Drops), StartError> {
    let sockets: Vec<&Socket> = clients.iter().chain([peer]).collect();
    let drops = Drops::of(sockets.iter().copied());
    let drops = drops.map_err(|cause| StartError::System { what: "descriptors to watch the sockets", cause })?;
    Ok((Shortage::of(&sockets), drops))
}

/// The server's figures, in a file. Once its ports are ours: one that another process writes is not replaced.
fn blocks(plan: &Plan<'_>) -> Result<figures::Blocks, StartError> {
    let dir = plan.config.state_dir(plan.id);
    make_dir(&dir)?;
    let blocks = plan.figures().make(&dir, plan.id.id())?;
    offers::tell(&plan.config.shared(), &blocks.order);
    Ok(blocks)
}

/// What operators are told of a server.
fn about(plan: &Plan<'_>, counts: &Counts, house: &House) -> About {
    let digest = Some(Digest::new(&counts.order, &house.view(), &counts.ingresses));
    let (servers, started_ns) = (plan.config.servers().len(), clock::realtime().get());
    About { server: plan.id, servers, started_ns, digest }
}

/// What an earlier life of this server left.
fn recall(config: &Config, id: ServerId, key: &ClusterKey) -> Result<(Memory, Remembered, Kept), MemoryError> {
    let memory = Memory::open(&config.state_dir(id), id, key)?;
    let before = memory.read()?;
    Ok((memory, before, Kept::of(before.instance)))
}

/// Starts server `id` of the cluster: binds its sockets, takes its memory, runs its cores.
///
/// # Errors
/// What cannot be had, and how to mend it.
pub fn start(config: &Config, id: ServerId) -> Result<Assembly, StartError> {
    start_unless(config, id, &|| false)
}

/// The same; gives up waiting for a port that is in use once `is_stopped` says so.
///
/// # Errors
/// As [`start`], and [`StartError::Stopped`].
pub fn start_unless(config: &Config, id: ServerId, is_stopped: &dyn Fn() -> bool) -> Result<Assembly, StartError> {
    let plan = Plan::new(config, id, is_stopped);
    let (key, peers) = (config.cluster_key()?, plan.peers());
    let (peer_socket, clients) = sockets(&plan, until_there(is_stopped, || plan.own_address(&peers))?)?;
    let (whereabouts, lookout) = plan.whereabouts(peers);
    let (shortage, drops) = watched(&clients, &peer_socket)?;
    let (done, stop, (events_in, events)) = (Done::default(), Stop::new(), ring(EVENTS));
    let mut blocks = blocks(&plan)?;
    let (memory, before, kept) = recall(config, id, &key)?;
    let protocol = plan.settings(seed()?, &before)?;
    room::check(plan.bytes(&protocol), &shares(&plan, &protocol))?;
    let stamped = probe::stamps_come() != Some(false);
    let (rows, bytes) = (rows(&plan, &peer_socket, &clients, stamped), plan.bytes(&protocol));
    let (counts, mut countings) = (figures::views(&blocks.order, &blocks.ingresses), blocks.ingresses.into_iter());

    let (about, bells) = (about(&plan, &counts, &blocks.house), bells(&plan, &stop)?);
    let order_core = plan.map.cores().position(|place| at(place, Part::Order).is_some()).unwrap_or(0);
    let (mut gates, mut ingresses, mut clients) = (Vec::new(), Vec::new(), clients.into_iter());
    for (place, bell) in plan.map.cores().zip(&bells) {
        for (index, _) in (0_u16..).zip(&place.roles).filter(|(_, role)| **role == Part::Ingress) {
            let (Some(socket), Some(counts)) = (clients.next(), countings.next()) else { break };
            let (gate, near) = rings(&plan, place, &bells[order_core], bell);
            gates.push(gate);
            let (keys, ends) = (KeyCache::new(&key), (done.clone(), stop.clone()));
            let role = Box::new(near.ingress(&plan, SocketId::new(index), keys, counts, about.clone(), ends));
            ingresses.push(Cast { role, socket });
        }
    }
    let order_at = plan.map.cores().nth(order_core).and_then(|place| at(place, Part::Order)).unwrap_or(0);
    let role = Box::new(Order::new(order::OrderSetup {
        settings: protocol,
        socket: SocketId::new(u16::try_from(order_at).unwrap_or(0)),
        peers,
        whereabouts,
        key: key.peer(),
        payload_max: plan.payload(),
        gates,
        events: events_in,
        counts: blocks.order,
        clock: plan.clock(peer_socket.local(), blocks.dial)?,
        kept: kept.clone(),
        done: done.clone(),
        stop: stop.clone(),
        slow: plan.config.settings().engine_test.slow,
        slice: SLICE,
    }));
    let pages = pages::advise();
    let cores = run(&plan, bells, Some(Cast { role, socket: peer_socket }), ingresses, blocks.cores, &stop)?;
    blocks.house.publish(&plan.labels(&cores))?;
    let mut figures = blocks.house;
    figures.watch(drops, Stages::new(&config.state_dir(id), id.id(), config.settings().hist.disk));
    Ok(Assembly {
        id,
        cores,
        counts,
        figures,
        done,
        events,
        stop,
        memory,
        kept,
        stamped,
        shortage,
        servers: config.servers().len(),
        house_cpu: plan.map.house_cpu(),
        house: Placed::default(),
        metrics: plan.metrics()?,
        shared: config.shared().names(),
        lookout,
        table: Table { rows, bytes, pages },
    })
}
