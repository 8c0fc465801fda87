//! Assembles a running server: puts roles on worker threads, with the sockets, rings and memory they need.
//!
//! **Why here.** Roles know their links and workers know their roles. Only this file knows both, and the configuration.
//! **Invariants**: all memory is allocated before the first datagram is read; the printed table of roles shows what
//! actually runs.
//! **Limits**: those of a [`Map`](super::config::thread_map::Map).
//! **Not here**: signals, readiness, the log (`run`).
use std::fmt;
use std::net::SocketAddr;

use self::instance_file::{Memory, MemoryError, Remembered, make_dir};
use self::memory_check::NoRoom;
use self::retry::until_there;
use self::socket_buffers::Shortage;
use super::config::thread_map::Part;
use super::config::{Config, shared};
use super::ingress::{self, About, Ingress};
use super::key_rotation::Reload;
use super::messages::{Done, Inquiry, Outgoing, PageSlot, RequestSlot, SavedInstance};
use super::order::delivery_budget::SLICE;
use super::order::peer_resolver::PeerResolver;
use super::order::queries::{self, ReaderLink};
use super::order::{self, IngressLink, Order, PeerSocket};
use super::supervisor::latency_logs::Stages;
use super::supervisor::metrics_view::Counts;
use super::supervisor::stats_file::{self, House};
use crate::engine::affinity::Placement;
use crate::engine::backend::SocketId;
use crate::engine::clock;
use crate::engine::huge_pages::{self, Advised};
use crate::engine::link::{Outlet, link, local_link};
use crate::engine::net::{Drops, Socket, SocketError};
use crate::engine::ring::{Consumer, ring};
use crate::engine::stop::Stop;
use crate::engine::uring::{Uring, UringError, probe};
use crate::engine::waker::Sleeper;
use crate::engine::worker::{Role, Running, Worker, WorkerError, WorkerReport, WorkerStats};
use crate::keys::KeyError;
use crate::keys::accepted::{ClientKeys, PeerKeys};
use crate::keys::keyring::{KeyId, Keyring};
use crate::protocol::replica::Event;
use crate::stats::digest::Digest;
use crate::stats::file::{FileError, Owner};
use crate::stats::metrics;
use crate::types::{Instance, ServerId};

pub mod instance_file;
pub(crate) mod listen_addresses;
pub mod memory_check;
pub(crate) mod permissions;
pub(crate) mod retry;
mod sizing;
pub mod socket_buffers;

use self::sizing::{Plan, shares};

/// Maximum number of events queued for the log.
const EVENTS: usize = 256;

/// Why a server does not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The cluster key cannot be read.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// An address of the configuration does not resolve.
    #[error("server {id}: {host}: {cause}: write an IP address, or a name that this host can resolve")]
    Address {
        /// The server whose address it is.
        id: ServerId,
        /// As configured.
        host: String,
        /// The resolver's answer.
        #[source]
        cause: std::io::Error,
    },
    /// A socket cannot be opened.
    #[error(transparent)]
    Socket(#[from] SocketError),
    /// The `io_uring` cannot be set up.
    #[error(transparent)]
    Ring(#[from] UringError),
    /// A worker thread did not start.
    #[error(transparent)]
    Core(#[from] WorkerError),
    /// The system did not provide random bytes or a file descriptor.
    #[error("{what}: {cause}")]
    System {
        /// The resource that was needed.
        what: &'static str,
        /// The system's answer.
        #[source]
        cause: std::io::Error,
    },
    /// The state left by an earlier incarnation cannot be used, or the server is already running.
    #[error(transparent)]
    Memory(#[from] MemoryError),
    /// There is not enough memory for the tables.
    #[error(transparent)]
    Room(#[from] NoRoom),
    /// It was asked to stop while it waited for a port or a lock.
    #[error("asked to stop before it had started")]
    Stopped,
    /// The stats file cannot be created.
    #[error(transparent)]
    Stats(#[from] FileError),
    /// There are more shared settings than a handshake can carry. This is a bug.
    #[error("{0} shared settings: at most {max} fit the handshake", max = crate::wire::peer::SETTINGS_MAX)]
    TooManyShared(usize),
}

/// A server that runs.
pub struct Assembly {
    /// The server's id.
    pub id: ServerId,
    /// Its worker threads.
    pub cores: Vec<Running>,
    /// Its metrics.
    pub counts: Counts,
    /// What `house` writes into the stats file.
    pub figures: House,
    /// Set once `order` has ended.
    pub done: Done,
    /// Changes of state, for the log.
    pub events: Consumer<Option<Event>>,
    /// Asks the server to stop.
    pub stop: Stop,
    /// The state on disk that survives a restart.
    pub memory: Memory,
    kept: SavedInstance,
    /// What the instance file said at start.
    before: Remembered,
    /// Whether datagrams carry the kernel's receive time stamps, as probed at start.
    pub stamped: bool,
    /// Socket buffers smaller than asked for.
    pub shortage: Option<Shortage>,
    /// How many servers there are.
    pub servers: usize,
    /// The processor requested for `house`, the thread that monitors the server.
    pub house_cpu: Option<usize>,
    /// Where `house` really runs, once it has been placed.
    pub house: Placement,
    /// The address at which Prometheus reads the metrics; `None` if disabled.
    pub metrics: Option<SocketAddr>,
    /// All such addresses, if the server has several.
    pub(super) all_metrics: Vec<SocketAddr>,
    /// The names of the shared settings, in the order by which events index them.
    pub shared: Vec<&'static str>,
    /// Tracks the addresses of the other servers.
    pub lookout: PeerResolver,
    pub(crate) reload: Reload,
    table: Table,
}

/// What runs where: printed at start.
struct Table {
    rows: Vec<Row>,
    bytes: usize,
    pages: Advised,
}

/// One role, with its worker, rings and socket.
struct Row {
    role: Part,
    core: usize,
    rings: String,
    socket: String,
}

impl Assembly {
    /// The counters of all workers since their start, added up.
    #[must_use]
    pub fn report(&self) -> WorkerReport {
        self.cores.iter().map(Running::report).fold(WorkerReport::default(), |sum, core| sum.plus(&core))
    }

    /// Saves to disk which instance the server belongs to, if that is certain and not yet saved. Until then the server
    /// admits no request. Returns true once the instance is saved.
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

    /// What the instance file must say.
    pub(super) fn saved(&self) -> Remembered {
        let instance = self.kept.get();
        if instance == Instance::NONE { self.before } else { Remembered { instance, vacant: 0 } }
    }

    /// Whether this server has learned cluster time. It admits no request before that.
    #[must_use]
    pub fn knows_time(&self) -> bool {
        self.counts.order.look(|order| order.clock_known.get()) == 1
    }

    /// Bytes of all tables, rings and buffers.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.table.bytes
    }

    /// Log lines about requested processors or priorities that the system did not grant.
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
        let mut row = |role: &str, core: &str, placed: &Placement, waiting: &str, rings: &str, socket: &str| {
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
        let waiting = format!("park {} ms", super::supervisor::LOOK_EVERY.as_millis());
        row(Part::House.name(), "main", &self.house, &waiting, &events, "")?;
        self.cores.iter().try_for_each(|core| writeln!(f, "{core}"))?;
        let bytes = self.table.bytes;
        writeln!(f, "tables, rings and buffers: {bytes} bytes ({} MiB)", bytes.div_ceil(1 << 20))?;
        write!(f, "{}", self.table.pages)
    }
}

/// A random seed from the system, because incarnation numbers must never repeat.
fn seed() -> Result<u64, StartError> {
    getrandom::u64().map_err(|cause| StartError::System { what: "getrandom", cause: cause.into() })
}

/// Creates a sleeper for each worker. A stop request wakes all of them.
fn sleepers(plan: &Plan<'_>, stop: &Stop) -> Result<Vec<Sleeper>, StartError> {
    let sleeper = |_| Sleeper::new().map_err(|cause| StartError::System { what: "an event descriptor", cause });
    let sleepers: Vec<Sleeper> = plan.map.cores().map(sleeper).collect::<Result<_, _>>()?;
    sleepers.iter().for_each(|sleeper| stop.watch(sleeper.waker()));
    Ok(sleepers)
}

/// The index of `part` among a worker's roles.
fn at(place: &super::config::thread_map::CorePlan, part: Part) -> Option<usize> {
    place.roles.iter().position(|role| *role == part)
}

/// A role with its sockets, one for each address, before it is assigned to a worker.
struct Cast {
    role: Box<dyn Role>,
    sockets: Vec<Socket>,
}

/// Binds the sockets of `order`, and those of each ingress, at every address of the server. It needs only the first.
fn sockets(plan: &mut Plan<'_>, peers: &[Option<SocketAddr>]) -> Result<(Vec<Socket>, Vec<Vec<Socket>>), StartError> {
    let mut roles: Vec<Vec<Socket>> = (0..=plan.map.ingresses()).map(|_| Vec::new()).collect();
    for own in until_there(plan.is_stopped, || listen_addresses::addresses(plan.config.server(plan.id), peers))? {
        let parts = (0..roles.len()).map(|at| if at == 0 { Part::Order } else { Part::Ingress });
        match parts.map(|part| plan.socket(own, part)).collect::<Result<Vec<_>, _>>() {
            Ok(sockets) => {
                roles.iter_mut().zip(sockets).for_each(|(role, socket)| role.push(socket));
                plan.own.push(own);
            }
            Err(StartError::Socket(error)) if !plan.own.is_empty() => {
                tracing::warn!("server {} listens only at its other addresses: {error}", plan.id);
            }
            Err(error) => return Err(error),
        }
    }
    Ok((roles.remove(0), roles))
}

/// The id of the first socket of a worker's role. The role's other sockets follow it.
fn first_socket(plan: &Plan<'_>, role: usize) -> u16 {
    u16::try_from(role * plan.own.len()).unwrap_or(0)
}

/// The sockets of `order`, whose place among its worker's roles is `role`.
fn peer_sockets(plan: &Plan<'_>, role: usize) -> Vec<PeerSocket> {
    let all = (first_socket(plan, role)..).map(SocketId::new).zip(&plan.own);
    all.map(|(id, own)| PeerSocket { id, address: own.address.ip(), is_here: own.is_here }).collect()
}

/// The table row of each role in the map: its worker, rings and socket.
fn rows(plan: &Plan<'_>, peer: &[Socket], clients: &[Vec<Socket>], stamped: bool) -> Vec<Row> {
    let depth = plan.depth();
    let about = |sockets: &[Socket]| {
        let (socket, all) = (&sockets[0], sockets.iter().map(|socket| socket.local().to_string()));
        let (receive, send) = (socket.receive_buffer().got >> 10, socket.send_buffer().got >> 10);
        let dated = if stamped && socket.stamps() { "dated by the kernel" } else { "dated when read" };
        format!("udp {}, buffers {receive} + {send} KiB, {dated}", all.collect::<Vec<_>>().join(" and "))
    };
    let mut clients = clients.iter().map(Vec::as_slice);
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

/// Starts the workers of a map, each with the sockets of its roles, once all their memory is in place.
fn run(
    plan: &Plan<'_>,
    sleepers: Vec<Sleeper>,
    mut order: Option<Cast>,
    ingresses: Vec<Cast>,
    stats: Vec<WorkerStats>,
    stop: &Stop,
) -> Result<(Vec<Running>, Advised), StartError> {
    let mut ingresses = ingresses.into_iter();
    let mut cores = Vec::new();
    for (((place, sleeper), name), counting) in plan.map.cores().zip(sleepers).zip(plan.core_names()).zip(stats) {
        let mut cast = Vec::new();
        for part in &place.roles {
            cast.extend(if *part == Part::Order { order.take() } else { ingresses.next() });
        }
        let (roles, sockets): (Vec<_>, Vec<_>) = cast.into_iter().map(|Cast { role, sockets }| (role, sockets)).unzip();
        let uring = Uring::new(plan.uring(), sockets.into_iter().flatten().collect(), sleeper)?;
        let mut core = Worker::new(plan.core(&name, place.cpu), uring).counting(counting);
        for (at, role) in roles.into_iter().enumerate() {
            let sockets: Vec<_> = (first_socket(plan, at)..first_socket(plan, at + 1)).map(SocketId::new).collect();
            core = core.with(role, &sockets);
        }
        cores.push(core);
    }
    let pages = huge_pages::advise();
    Ok((cores.into_iter().map(|core| core.spawn(stop)).collect::<Result<_, _>>()?, pages))
}

/// An ingress' ends of its rings with `order`.
struct Near {
    asked: Outlet<RequestSlot>,
    told: Consumer<Outgoing>,
    inquiries: Outlet<Inquiry>,
    sheets: Consumer<PageSlot>,
}

impl Near {
    fn ingress(
        self,
        plan: &Plan<'_>,
        socket: SocketId,
        keys: ClientKeys,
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
            queries_per_key: plan.config.settings().read.queries_per_key,
            sheets,
            counts,
            about,
            done,
            stop,
        })
    }
}

/// Creates the rings between `order` and an ingress at `place`. The sleepers are those of their two workers.
fn rings(
    plan: &Plan<'_>,
    place: &super::config::thread_map::CorePlan,
    order: &Sleeper,
    own: &Sleeper,
) -> (IngressLink, Near) {
    // A shared worker needs no wake-up: requests are pushed before the round begins, and `order` has the first turn.
    let here = place.roles.contains(&Part::Order);
    let (asked_in, asked) = if here { local_link(plan.depth()) } else { link(plan.depth(), order.waker()) };
    let (told_in, told) = if here { local_link(plan.depth()) } else { link(plan.depth(), own.waker()) };
    let (inquiries_in, inquiries) =
        if here { local_link(queries::INQUIRIES) } else { link(queries::INQUIRIES, order.waker()) };
    let (sheets_in, sheets) = if here { local_link(queries::SHEETS) } else { link(queries::SHEETS, own.waker()) };
    let gate = IngressLink { asked, told: told_in, desk: ReaderLink { inquiries, sheets: sheets_in } };
    (gate, Near { asked: asked_in, told, inquiries: inquiries_in, sheets })
}

/// Creates every ingress of the map with `make`, each with its sockets, its metrics and its link to `order`.
fn ingresses(
    plan: &Plan<'_>,
    sleepers: &[Sleeper],
    order_core: usize,
    parts: impl Iterator<Item = (Vec<Socket>, Owner<metrics::Ingress>)>,
    mut make: impl FnMut(Near, SocketId, Owner<metrics::Ingress>, &Sleeper) -> Ingress,
) -> (Vec<IngressLink>, Vec<Cast>) {
    let places = plan.map.cores().zip(sleepers).flat_map(|(place, sleeper)| {
        (0..place.roles.len()).filter(|at| place.roles[*at] == Part::Ingress).map(move |at| (place, sleeper, at))
    });
    let cast = places.zip(parts).map(|((place, sleeper, at), (sockets, counts))| {
        let (gate, near) = rings(plan, place, &sleepers[order_core], sleeper);
        (gate, Cast { role: Box::new(make(near, SocketId::new(first_socket(plan, at)), counts, sleeper)), sockets })
    });
    cast.unzip()
}

/// Returns the buffer space that the kernel did not grant the sockets, and a reader of their drop counters.
fn watched(clients: &[Vec<Socket>], peer: &[Socket]) -> Result<(Option<Shortage>, Drops), StartError> {
    let sockets: Vec<&Socket> = clients.iter().flatten().chain(peer).collect();
    let drops = Drops::of(sockets.iter().copied());
    let drops = drops.map_err(|cause| StartError::System { what: "descriptors to watch the sockets", cause })?;
    Ok((Shortage::of(&sockets), drops))
}

/// Creates the stats file. Call this after binding the ports, so that a running server's file is not replaced.
fn blocks(plan: &Plan<'_>, keyring: &Keyring) -> Result<stats_file::Blocks, StartError> {
    let dir = plan.config.state_dir(plan.id);
    make_dir(&dir)?;
    let blocks = plan.figures().make(&dir, plan.id.id())?;
    shared::tell(&plan.config.shared(), &blocks.order);
    super::key_rotation::usage::show_keys(keyring, blocks.house.block());
    Ok(blocks)
}

/// The information about this server that operators can query.
fn about(plan: &Plan<'_>, counts: &Counts, house: &House) -> About {
    let digest = Some(Digest::new(&counts.order, &house.view(), &counts.ingresses));
    let (servers, started_ns) = (plan.config.servers().len(), clock::realtime().get());
    About { server: plan.id, servers, started_ns, digest }
}

/// Reads the state left by an earlier incarnation of this server.
fn recall(
    config: &Config,
    id: ServerId,
    keyring: &Keyring,
) -> Result<(Memory, Remembered, SavedInstance), MemoryError> {
    let memory = Memory::open(&config.state_dir(id), id, keyring)?;
    let (before, named_by) = memory.read_with_key()?;
    // A file that names the second key counts as unwritten, so the server rewrites it before that key is removed.
    let written = if named_by == KeyId::of(keyring.current()) { before.instance } else { Instance::NONE };
    Ok((memory, before, SavedInstance::of(written)))
}

/// Starts server `id` of the cluster: binds its sockets, allocates its memory and starts its workers.
///
/// # Errors
/// If a resource is not available. The error says how to fix that.
pub fn start(config: &Config, id: ServerId) -> Result<Assembly, StartError> {
    start_unless(config, id, &|| false)
}

/// Like `start`, but stops waiting for a port that is in use once `is_stopped` returns true.
///
/// # Errors
/// As [`start`], and [`StartError::Stopped`].
pub fn start_unless(config: &Config, id: ServerId, is_stopped: &dyn Fn() -> bool) -> Result<Assembly, StartError> {
    let mut plan = Plan::new(config, id, is_stopped);
    let (keyring, peers) = (config.keyring()?, plan.peers());
    let (for_peers, clients) = sockets(&mut plan, &peers)?;
    let (whereabouts, lookout) = plan.whereabouts(peers);
    let (shortage, drops) = watched(&clients, &for_peers)?;
    let (done, stop, (events_in, events)) = (Done::default(), Stop::new(), ring(EVENTS));
    let mut blocks = blocks(&plan, &keyring)?;
    let (memory, before, kept) = recall(config, id, &keyring)?;
    let protocol = plan.settings(seed()?, seed()?, &before)?;
    memory_check::check(plan.bytes(&protocol), &shares(&plan, &protocol))?;
    let stamped = probe::stamps_come() != Some(false);
    let (rows, bytes) = (rows(&plan, &for_peers, &clients, stamped), plan.bytes(&protocol));
    let counts = stats_file::views(&blocks.order, &blocks.ingresses);

    let (about, sleepers) = (about(&plan, &counts, &blocks.house), sleepers(&plan, &stop)?);
    let order_core = plan.map.cores().position(|place| at(place, Part::Order).is_some()).unwrap_or(0);
    let mut reload = Reload::new(config, &keyring);
    let ingress = |near: Near, socket, counts, sleeper: &Sleeper| {
        let (keys, ends) = (ClientKeys::new(&keyring), (done.clone(), stop.clone()));
        near.ingress(&plan, socket, keys, counts, about.clone(), ends).reloading(reload.link_ingress(sleeper))
    };
    let (gates, ingresses) =
        ingresses(&plan, &sleepers, order_core, clients.into_iter().zip(blocks.ingresses), ingress);
    let order_at = plan.map.cores().nth(order_core).and_then(|place| at(place, Part::Order)).unwrap_or(0);
    let order = Order::new(order::OrderSetup {
        settings: protocol,
        socket: SocketId::new(first_socket(&plan, order_at)),
        peers,
        whereabouts,
        keys: PeerKeys::new(&keyring),
        payload_max: plan.payload(),
        gates,
        read: (&config.settings().read).into(),
        events: events_in,
        counts: blocks.order,
        clock: plan.clock(blocks.dial)?,
        kept: kept.clone(),
        done: done.clone(),
        stop: stop.clone(),
        slow: plan.config.settings().engine_test.slow,
        slice: SLICE,
    });
    let order = order.reloading(reload.link_order(&sleepers[order_core]));
    let order = order.with_slow_policy(plan.slow_policy()).with_sockets(peer_sockets(&plan, order_at));
    let role = Box::new(order.watching(&config.settings().cluster.vm_clock));
    let (cores, pages) = run(&plan, sleepers, Some(Cast { role, sockets: for_peers }), ingresses, blocks.cores, &stop)?;
    blocks.house.publish(&plan.labels(&cores))?;
    blocks.house.watch(drops, Stages::new(&config.state_dir(id), id.id(), config.settings().hist.disk));
    Ok(Assembly {
        id,
        cores,
        counts,
        figures: blocks.house,
        done,
        events,
        stop,
        memory,
        kept,
        before,
        stamped,
        shortage,
        servers: config.servers().len(),
        house_cpu: plan.map.house_cpu(),
        house: Placement::default(),
        metrics: plan.metrics().first().copied(),
        all_metrics: plan.metrics(),
        shared: config.shared().names(),
        lookout,
        reload,
        table: Table { rows, bytes, pages },
    })
}
