//! Starts a server: puts its roles on worker threads, with the sockets, rings and memory they need.
//!
//! - `sizing` turns the configuration into sizes, addresses and protocol settings.
//! - `listen_addresses` chooses the addresses to bind; `retry` waits for a port or the network.
//! - `recovery` reads the journal, and starts its thread.
//! - `archive` starts the archive's thread.
//! - `first_start` decides whether the server may begin an order.
//! - `holding` tells the commands what all of a server's files hold together.
//! - [`socket_buffers`] warns of buffers that are too small.
//! - `preflight` runs these checks without a start; `service` tells it what a running server holds.
//!
//! **Why here.** Roles know their links and workers know their roles. Only this file knows both, and the configuration.
//! **Invariants**: all memory but the spare ledger is allocated before the first datagram is read; the printed table of
//! roles shows what actually runs.
//! **Limits**: those of a [`Map`](super::config::thread_map::Map).
//! **Not here**: signals, readiness, the log (`supervisor`).
use std::fmt;
use std::net::SocketAddr;

use ordain_engine::affinity::Placement;
use ordain_engine::backend::{Backend as _, SocketId};
use ordain_engine::huge_pages::{self, Advised};
use ordain_engine::link::{Outlet, link, local_link};
use ordain_engine::path::{Backends, XdpError};
use ordain_engine::ring::{Consumer, ring};
use ordain_engine::stop::Stop;
use ordain_engine::tx_timestamps::TxTimestampSocket;
use ordain_engine::uring::UringError;
use ordain_engine::waker::Sleeper;
use ordain_engine::worker::{Role, Running, Worker, WorkerConfig, WorkerError, WorkerReport, WorkerStats};
use ordain_keys::KeyError;
use ordain_keys::accepted::{ClientKeys, PeerKeys};
use ordain_keys::keyring::{KeyId, Keyring};
use ordain_os::clock;
use ordain_os::net::refusal::LastRefusal;
use ordain_os::net::{Drops, Socket, SocketError};
use ordain_protocol::replica::Event;
use ordain_stats::digest::Digest;
use ordain_stats::file::{FileError, Owner};
use ordain_stats::metrics;
use ordain_types::{Instance, ServerId, Span};
use ordain_wire::peer::SETTINGS_MAX;

use self::first_start::Marker;
use self::retry::with_retries;
use self::sizing::{Plan, shares};
use self::socket_buffers::Shortage;
use crate::config::thread_map::{EGRESS, Part, WorkerPlan};
use crate::config::{Config, shared};
use crate::description::Description;
use crate::host::addresses::NOWHERE;
use crate::host::instance_file::{InstanceFile, InstanceFileError, Remembered, make_dir};
use crate::host::memory_check::NotEnoughMemory;
use crate::ingress::{self, About, Ingress};
use crate::journal_watch::JournalWatch;
use crate::key_rotation::{Reload, usage};
use crate::messages::{Done, Outgoing, PageSlot, QuerySlot, RequestSlot, SavedInstance};
use crate::order::delivery_budget::SLICE;
use crate::order::egress::Egress;
use crate::order::peer_resolver::PeerResolver;
use crate::order::queries::{self, ReaderLink};
use crate::order::{self, IngressLink, Order, PeerSocket};
use crate::reporting::POLL_EVERY;
use crate::reporting::client_table;
use crate::reporting::intervals::Intervals;
use crate::reporting::latency_logs::LatencyLogs;
use crate::reporting::metrics_view::RoleMetrics;
use crate::reporting::stats_file::{self, StatsFile};

mod archive;
pub mod first_start;
pub mod holding;
pub mod listen_addresses;
pub mod preflight;
pub(crate) mod recovery;
pub mod retry;
mod service;
mod sizing;
pub mod socket_buffers;

// The commands prepare a start with these.
pub use self::service::LastRun;
pub use crate::host::{instance_file, lineage_file, memory_check, permissions};

/// Maximum number of events queued for the log.
const EVENTS: usize = 256;

/// Why a server does not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The cluster key cannot be read.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// The configuration does not say how safe the cluster is to be.
    #[error(transparent)]
    Unchosen(#[from] crate::config::choices::Unchosen),
    /// An address of the configuration does not resolve.
    #[error("server {id}: {host}: {cause}; use an IP address, or a name that this host can resolve")]
    Address {
        /// The server whose address it is.
        id: ServerId,
        /// As configured.
        host: String,
        /// The resolver's answer.
        #[source]
        cause: std::io::Error,
    },
    /// The server's name does not lead to this host, or this host is another server's.
    #[error("{text}")]
    #[non_exhaustive]
    Elsewhere {
        /// What is wrong, and the fix.
        text: String,
        /// Whether the server's host is a name, which may soon lead here.
        is_name: bool,
        /// Whether this host has the address of another server.
        is_anothers: bool,
    },
    /// A socket cannot be opened.
    #[error(transparent)]
    Socket(#[from] SocketError),
    /// The `io_uring` cannot be set up.
    #[error(transparent)]
    Ring(#[from] UringError),
    /// `engine.path` asks for AF_XDP, and that is not possible.
    #[error("engine.path = {0}")]
    Path(#[from] XdpError),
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
    /// The instance file cannot be used, or the server is already running.
    #[error(transparent)]
    Memory(#[from] InstanceFileError),
    /// There is not enough memory for the tables.
    #[error(transparent)]
    Room(#[from] NotEnoughMemory),
    /// The journal cannot be used.
    #[error("{text}")]
    #[non_exhaustive]
    Journal {
        /// What is wrong, and the fix.
        text: String,
        /// Whether the same start may succeed later.
        is_transient: bool,
        /// Whether a permission is missing.
        is_denied: bool,
    },
    /// It was asked to stop while it waited for a port or a lock, or read its journal.
    #[error("received a stop request before startup was complete")]
    Stopped,
    /// The stats file cannot be created.
    #[error(transparent)]
    Stats(#[from] FileError),
    /// There are more shared settings than a handshake can carry. This is a bug.
    #[error("bug in Ordain: {0} shared settings, but the handshake fits {max}; please report it", max = SETTINGS_MAX)]
    TooManyShared(usize),
}

/// A server that runs.
pub struct Assembly {
    /// The server's id.
    pub id: ServerId,
    /// Its worker threads.
    pub cores: Vec<Running>,
    /// Its metrics.
    pub counts: RoleMetrics,
    /// Its stats file.
    pub figures: StatsFile,
    /// Set once `order` has ended.
    pub done: Done,
    /// Changes of state, for the log.
    pub events: Consumer<Option<Event>>,
    /// Asks the server to stop.
    pub stop: Stop,
    /// How long it stays after that, while the order needs it.
    pub(crate) stay: Span,
    /// Its instance file: the state that survives a restart.
    pub memory: InstanceFile,
    saved_instance: SavedInstance,
    /// What the instance file said at start.
    before: Remembered,
    marker: Marker,
    /// Whether datagrams carry the kernel's receive timestamps, as probed at start.
    pub stamped: bool,
    /// Socket buffers smaller than asked for.
    pub shortage: Option<Shortage>,
    /// How many servers there are.
    pub servers: usize,
    /// The processor requested for the supervisor.
    pub house_cpu: Option<usize>,
    /// The affinity that the supervisor really got.
    pub house: Placement,
    /// The address at which Prometheus reads the metrics; `None` if disabled.
    pub metrics: Option<SocketAddr>,
    /// All such addresses, if the server has several.
    pub(super) all_metrics: Vec<SocketAddr>,
    /// The names of the shared settings, in the order by which events index them.
    pub shared: Vec<&'static str>,
    /// Tracks the addresses of the other servers.
    pub lookout: PeerResolver,
    /// Rereads the keys while the server runs.
    pub reload: Reload,
    /// What its latency log gets.
    pub(crate) intervals: Intervals,
    pub(super) journal: JournalWatch,
    pub(super) last_refusals: LastRefusals,
    table: Table,
}

/// For each socket, the latest send that the host has refused.
#[derive(Clone, Debug)]
pub(crate) struct LastRefusals {
    pub(crate) to_peers: Vec<LastRefusal>,
    pub(crate) to_clients: Vec<LastRefusal>,
}

impl LastRefusals {
    fn of(for_peers: &[Socket], clock: Option<&TxTimestampSocket>, clients: &[Vec<Socket>]) -> Self {
        let of_clock = clock.map(TxTimestampSocket::last_refusal);
        Self {
            to_peers: for_peers.iter().map(Socket::last_refusal).chain(of_clock).cloned().collect(),
            to_clients: clients.iter().flatten().map(Socket::last_refusal).cloned().collect(),
        }
    }
}

/// What runs where: printed at start.
struct Table {
    rows: Vec<Row>,
    egress: Option<EgressRow>,
    /// The size of the ring to the journal's thread, if the journal is on.
    journal_ring: Option<usize>,
    /// With the `spare` ledger.
    bytes: usize,
    spare: usize,
    pages: Advised,
}

/// How the thread `egress` was asked to run, and where it does.
struct EgressRow {
    thread: WorkerConfig,
    placed: Placement,
}

/// One role, with its worker, rings and socket.
struct Row {
    role: Part,
    thread: usize,
    rings: String,
    socket: String,
}

impl Assembly {
    /// The counters of all workers since their start, added up.
    #[must_use]
    pub fn report(&self) -> WorkerReport {
        self.cores.iter().map(Running::report).fold(WorkerReport::default(), |sum, thread| sum.plus(&thread))
    }

    /// Saves to disk which instance the server belongs to, if that is certain and not yet saved. Until then the server
    /// admits no request. Returns true once the instance is saved.
    ///
    /// # Errors
    /// If it cannot be written.
    pub fn keep(&self) -> Result<bool, InstanceFileError> {
        let instance = Instance::new(self.counts.order.remembered.get());
        if instance != Instance::NONE && instance != self.saved_instance.get() {
            let instance_file = &self.memory;
            // `vacant` names the servers to leave out when an instance forms, and this one has formed.
            instance_file.update(&Remembered { instance, vacant: 0 })?;
            // Write the marker by which a later start notices that the state directory's disk is missing.
            self.marker.leave();
            self.saved_instance.set(instance);
        }
        Ok(instance != Instance::NONE)
    }

    /// What the instance file must say.
    pub(super) fn saved(&self) -> Remembered {
        let instance = self.saved_instance.get();
        if instance == Instance::NONE { self.before } else { Remembered { instance, vacant: 0 } }
    }

    /// Whether this server has learned cluster time. It admits no request before that.
    #[must_use]
    pub fn knows_time(&self) -> bool {
        self.counts.order.clock_known.get() == 1
    }

    /// Bytes of all tables, rings and buffers.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.table.bytes - self.table.spare
    }

    /// Log lines about requested processors or priorities that the system did not grant.
    pub fn refusals(&self) -> impl Iterator<Item = String> + '_ {
        let cores = self.cores.iter().map(|thread| (thread.name(), thread.placement()));
        cores
            .chain(self.table.egress.iter().map(|egress| (egress.thread.name.as_str(), &egress.placed)))
            .chain([("house", &self.house)])
            .filter(|(_, placed)| !placed.is_granted())
            .map(|(name, placed)| format!("the thread `{name}` runs on {placed}"))
    }
}

impl fmt::Display for Assembly {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "{:<8} {:<11} {:<4} {:<8} {:<13} {:<36} socket",
            "role", "thread", "cpu", "priority", "waiting", "outgoing queues (slots)"
        )?;
        let mut write_row = |role: &str, thread: &str, placed: &Placement, waiting: &str, rings: &str, socket: &str| {
            let cpu = placed.processor();
            let priority = placed.priority();
            let line = format!("{role:<8} {thread:<11} {cpu:<4} {priority:<8} {waiting:<13} {rings:<36} {socket}");
            writeln!(f, "{}", line.trim_end())
        };
        for row in &self.table.rows {
            let Some(thread) = self.cores.get(row.thread) else { continue };
            let waiting = thread.waiting().to_string();
            write_row(row.role.name(), thread.name(), thread.placement(), &waiting, &row.rings, &row.socket)?;
            if row.role == Part::Order {
                write_row("clock", thread.name(), thread.placement(), &waiting, "", "shared with order")?;
            }
        }
        if let Some(EgressRow { thread, placed }) = &self.table.egress {
            let waiting = thread.waiting.to_string();
            let ring = format!("from order {}", order::egress::SLOTS);
            write_row(EGRESS, &thread.name, placed, &waiting, &ring, "shared with order")?;
        }
        if let Some(bytes) = self.table.journal_ring {
            write_row(
                "journal",
                "journal",
                &Placement::default(),
                "park",
                &format!("from order {} MiB", bytes >> 20),
                "",
            )?;
        }
        let events = format!("from order {EVENTS}");
        let waiting = format!("park {} ms", POLL_EVERY.as_millis());
        write_row(Part::House.name(), "main", &self.house, &waiting, &events, "")?;
        for thread in &self.cores {
            writeln!(f, "{thread}")?;
        }
        let bytes = self.bytes();
        writeln!(f, "allocated {} MiB for tables, rings and buffers ({bytes} bytes)", bytes.div_ceil(1 << 20))?;
        if self.table.spare > 0 {
            writeln!(
                f,
                "if this server has to catch up by state transfer, it will need another {} MiB of memory",
                self.table.spare.div_ceil(1 << 20)
            )?;
        }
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
    for sleeper in &sleepers {
        stop.watch(sleeper.waker());
    }
    Ok(sleepers)
}

/// A role with its sockets, one for each address, before it is assigned to a worker.
struct RoleWithSockets {
    role: Box<dyn Role>,
    sockets: Vec<Socket>,
}

struct Sockets {
    for_peers: Vec<Socket>,
    /// By ingress.
    clients: Vec<Vec<Socket>>,
    shortage: Option<Shortage>,
}

/// Binds the sockets of `order`, and those of each ingress, at every address of the server. It needs only the first.
fn sockets(plan: &mut Plan<'_>, peers: &[Option<SocketAddr>]) -> Result<Sockets, StartError> {
    let mut roles: Vec<Vec<Socket>> = (0..=plan.map.ingresses()).map(|_| Vec::new()).collect();
    let addresses = with_retries(plan.is_stopped, || listen_addresses::addresses(plan.config, plan.id, peers))?;
    for own in addresses {
        let parts = (0..roles.len()).map(|at| if at == 0 { Part::Order } else { Part::Ingress });
        match parts.map(|part| plan.socket(own, part)).collect::<Result<Vec<_>, _>>() {
            Ok(sockets) => {
                for (role, socket) in roles.iter_mut().zip(sockets) {
                    role.push(socket);
                }
                plan.own.push(own);
            }
            // The first address is bound already, and the server can do without this one.
            Err(StartError::Socket(error)) if !plan.own.is_empty() => {
                tracing::warn!(
                    "server {} cannot listen on one of its addresses, and uses only the others: {error}",
                    plan.id
                );
            }
            Err(error) => return Err(error),
        }
    }
    let for_peers = roles.remove(0);
    let shortage = Shortage::of(&roles.iter().flatten().chain(&for_peers).collect::<Vec<_>>());
    Ok(Sockets { for_peers, clients: roles, shortage })
}

/// The id of the first socket of a worker's role. The role's other sockets follow it.
fn first_socket(plan: &Plan<'_>, role: usize) -> u16 {
    u16::try_from(role * plan.own.len()).unwrap_or(0)
}

/// The sockets of `order`, which is its worker's first role.
fn peer_sockets(plan: &Plan<'_>) -> Vec<PeerSocket> {
    let all = (0..).map(SocketId::new).zip(&plan.own);
    all.map(|(id, own)| PeerSocket { id, address: own.address.ip(), is_here: own.is_here }).collect()
}

/// The table row of each role in the map: its worker, rings and socket.
fn rows(plan: &Plan<'_>, peer: &[Socket], clients: &[Vec<Socket>], stamped: bool) -> Vec<Row> {
    let depth = plan.depth();
    let about = |sockets: &[Socket]| {
        let socket = &sockets[0];
        let addresses: Vec<_> = sockets.iter().map(|socket| socket.local().to_string()).collect();
        let receive = socket.receive_buffer().got >> 10;
        let send = socket.send_buffer().got >> 10;
        let dated = if stamped && socket.stamps() { "kernel timestamps" } else { "no kernel timestamps" };
        format!("udp {}, buffers {receive} + {send} KiB, {dated}", addresses.join(" and "))
    };
    let mut clients = clients.iter().map(Vec::as_slice);
    let mut rows = Vec::new();
    for (thread, worker) in plan.map.cores().enumerate() {
        for role in &worker.roles {
            let (rings, socket) = match role {
                Part::Order => (format!("{depth} per ingress, {EVENTS} for logging"), about(peer)),
                _ => (format!("{depth} to the `order` role"), clients.next().map(about).unwrap_or_default()),
            };
            rows.push(Row { role: *role, thread, rings, socket });
        }
    }
    rows
}

/// Deals out what belongs to `order` and to each ingress: for each worker, in the order of its roles.
fn by_worker<T>(plan: &Plan<'_>, order: T, ingresses: impl IntoIterator<Item = T>) -> Vec<Vec<T>> {
    let mut order = Some(order);
    let mut ingresses = ingresses.into_iter();
    let mut next = |part: &Part| if *part == Part::Order { order.take() } else { ingresses.next() };
    plan.map.cores().map(|worker| worker.roles.iter().filter_map(&mut next).collect()).collect()
}

/// Starts the workers of a map, each with the sockets of its roles, once all their memory is in place.
fn run(
    plan: &Plan<'_>,
    sleepers: Vec<Sleeper>,
    mut backends: Backends,
    roles: Vec<Vec<RoleWithSockets>>,
    stats: Vec<WorkerStats>,
    file: &mut StatsFile,
    stop: &Stop,
) -> Result<(Vec<Running>, Advised), StartError> {
    let mut workers = Vec::new();
    let mut drops = Drops::default();
    let named = plan.map.cores().zip(plan.worker_names());
    for ((((worker, name), sleeper), roles), counting) in named.zip(sleepers).zip(roles).zip(stats) {
        let (roles, sockets): (Vec<_>, Vec<_>) =
            roles.into_iter().map(|RoleWithSockets { role, sockets }| (role, sockets)).unzip();
        let backend = backends.make(plan.uring(), sockets.into_iter().flatten().collect(), sleeper)?;
        let watched = backend.watch_drops(&mut drops);
        watched.map_err(|cause| StartError::System { what: "descriptors to watch the sockets", cause })?;
        let mut thread = Worker::new(plan.thread(&name, worker.cpu), backend).counting(counting);
        for (at, role) in roles.into_iter().enumerate() {
            let sockets: Vec<_> = (first_socket(plan, at)..first_socket(plan, at + 1)).map(SocketId::new).collect();
            thread = thread.with(role, &sockets);
        }
        workers.push(thread);
    }
    if let Some(warning) = backends.fallback() {
        tracing::warn!("engine.path = auto: {warning}");
    }
    if let Some(note) = backends.note_on_iowait() {
        tracing::info!("{note}");
    }
    let pages = huge_pages::advise();
    let running: Vec<_> = workers.into_iter().map(|thread| thread.spawn(stop)).collect::<Result<_, _>>()?;
    publish(plan, file, &running, drops)?;
    Ok((running, pages))
}

/// An ingress' ends of its rings with `order`.
struct IngressEnds {
    requests: Outlet<RequestSlot>,
    replies: Consumer<Outgoing>,
    queries: Outlet<QuerySlot>,
    pages: Consumer<PageSlot>,
}

/// Creates the rings between `order` and an ingress that runs on `worker`, given the sleepers of their two threads.
fn rings(plan: &Plan<'_>, worker: &WorkerPlan, order: &Sleeper, ingress: &Sleeper) -> (IngressLink, IngressEnds) {
    // A shared worker needs no wake-up: requests are pushed before the turn begins, and `order` goes first.
    fn link_to<T: Default + Send>(reader: Option<&Sleeper>, slots: usize) -> (Outlet<T>, Consumer<T>) {
        reader.map_or_else(|| local_link(slots), |reader| link(slots, reader.waker()))
    }
    let has_own_thread = !worker.roles.contains(&Part::Order);
    let order = has_own_thread.then_some(order);
    let ingress = has_own_thread.then_some(ingress);
    let (requests_tx, requests_rx) = link_to(order, plan.depth());
    let (replies_tx, replies_rx) = link_to(ingress, plan.depth());
    let (queries_tx, queries_rx) = link_to(order, queries::QUERY_SLOTS);
    let (pages_tx, pages_rx) = link_to(ingress, plan.page_slots());
    let reader_ends = ReaderLink { queries: queries_rx, pages: pages_tx };
    let order_ends = IngressLink { asked: requests_rx, told: replies_tx, desk: reader_ends };
    let ingress_ends = IngressEnds { requests: requests_tx, replies: replies_rx, queries: queries_tx, pages: pages_rx };
    (order_ends, ingress_ends)
}

/// Creates every ingress of the map with `make`, each with its sockets, its metrics and its link to `order`.
/// Also returns their tables of clients.
fn ingresses(
    plan: &Plan<'_>,
    sleepers: &[Sleeper],
    parts: impl Iterator<Item = (Vec<Socket>, Owner<metrics::Ingress>)>,
    mut make: impl FnMut(IngressEnds, SocketId, Owner<metrics::Ingress>, &Sleeper) -> Ingress,
) -> (Vec<IngressLink>, Vec<RoleWithSockets>, Vec<client_table::Table>) {
    let workers = plan.map.cores().zip(sleepers).flat_map(|(worker, sleeper)| {
        (0..worker.roles.len()).filter(|at| worker.roles[*at] == Part::Ingress).map(move |at| (worker, sleeper, at))
    });
    let mut links = Vec::new();
    let mut traffic = Vec::new();
    let mut roles = Vec::new();
    for ((worker, sleeper, role_index), (sockets, metrics)) in workers.zip(parts) {
        let (link, ends) = rings(plan, worker, &sleepers[plan.order_worker()], sleeper);
        let socket = SocketId::new(first_socket(plan, role_index));
        let role = Box::new(make(ends, socket, metrics, sleeper));
        traffic.push(role.traffic());
        links.push(link);
        roles.push(RoleWithSockets { role, sockets });
    }
    (links, roles, traffic)
}

/// Gives `order` its sockets, and the thread `egress` if there is to be one. Also returns how that runs.
fn connect(plan: &Plan<'_>, order: Order, sockets: &[Socket]) -> Result<(Order, Option<EgressRow>), StartError> {
    let order = order.with_sockets(peer_sockets(plan)).with_slow_policy(plan.slow_policy());
    let Some(thread) = plan.egress() else { return Ok((order, None)) };
    let (egress, placed) = Egress::spawn(thread.clone(), sockets)
        .map_err(|cause| StartError::System { what: "the thread `egress`", cause })?;
    Ok((order.with_egress(egress), Some(EgressRow { thread, placed })))
}

/// Chooses the network path. Threads that start after this lack the capabilities that it needs.
fn backends(
    plan: &Plan<'_>,
    order: &[Socket],
    clients: &[Vec<Socket>],
    peers: &[Option<SocketAddr>],
) -> Result<Backends, XdpError> {
    let roles = by_worker(plan, order, clients.iter().map(Vec::as_slice));
    let workers: Vec<Vec<&Socket>> = roles.into_iter().map(|roles| roles.into_iter().flatten().collect()).collect();
    Backends::open(plan.path(), &workers, peers.iter().flatten().copied().find(|peer| *peer != NOWHERE))
}

/// Creates the stats file. Call this after binding the ports, so that a running server's file is not replaced.
fn blocks(plan: &Plan<'_>, keyring: &Keyring) -> Result<stats_file::Blocks, StartError> {
    let dir = plan.config.state_dir(plan.id);
    make_dir(&dir)?;
    let blocks = plan.stats_file().make(&dir, plan.id.id())?;
    shared::publish(&plan.config.shared(), &blocks.order);
    blocks.order.journal_patience_ns.set(plan.journal().patience.map_or(u64::MAX, Span::get));
    usage::show_keys(keyring, blocks.file.block());
    Ok(blocks)
}

/// Gives the stats file its name, now that the workers run, and starts the interval logs.
fn publish(plan: &Plan<'_>, file: &mut StatsFile, cores: &[Running], drops: Drops) -> Result<(), StartError> {
    let config = plan.config;
    let id = plan.id;
    file.publish(&plan.labels(cores))?;
    file.watch(id, drops, LatencyLogs::new(&config.state_dir(id), id.id(), config.settings().hist.disk));
    Ok(())
}

/// The information about this server that operators can query.
fn about(plan: &Plan<'_>, metrics: &RoleMetrics, file: &StatsFile) -> About {
    let digest = Some(Digest::new(&metrics.order, &file.view(), &metrics.ingresses));
    let servers = plan.config.servers().len();
    let started_ns = clock::realtime().get();
    let address = plan.own.first().map(|own| own.address.ip());
    let description = Description::of(plan.config, plan.id, address, &plan.map).text();
    About { server: plan.id, servers, started_ns, digest, description }
}

/// Locks the state directory, and reads the instance file.
fn open_instance_file(
    config: &Config,
    id: ServerId,
    keyring: &Keyring,
    marker: &Marker,
) -> Result<(InstanceFile, Remembered, SavedInstance), InstanceFileError> {
    let file = InstanceFile::open(&config.state_dir(id), id, keyring)?;
    let (before, named_by) = file.read_with_key()?;
    if before.instance != Instance::NONE {
        marker.leave();
    }
    // A file that names the second key counts as unwritten, so the server rewrites it before that key is removed.
    let written = if named_by == KeyId::of(keyring.current()) { before.instance } else { Instance::NONE };
    Ok((file, before, SavedInstance::of(written)))
}

/// Starts server `id` of the cluster: binds its sockets, allocates its memory and starts its workers.
///
/// # Errors
/// If a resource is not available. The error says how to fix that.
pub fn start(config: &Config, id: ServerId) -> Result<Assembly, StartError> {
    start_unless(config, id, &|| false)
}

/// Like `start`, but stops waiting for a port, or reading the journal, once `is_stopped` returns true.
///
/// # Errors
/// As [`start`], and [`StartError::Stopped`].
pub fn start_unless(config: &Config, id: ServerId, is_stopped: &dyn Fn() -> bool) -> Result<Assembly, StartError> {
    config.check_choices()?;
    let mut plan = Plan::new(config, id, is_stopped);
    let settings = config.settings();
    let (mut reload, keyring) = Reload::open(config, id)?;
    let peers = plan.peers();
    let Sockets { for_peers, clients, shortage } = sockets(&mut plan, &peers)?;
    let (peer_addresses, resolver) = plan.peer_tracking(peers);
    let encryption = settings.cluster.encryption;
    let done = Done::default();
    let stop = Stop::new();
    let (events_in, events) = ring(EVENTS);

    // Take over the state directory. The marker is judged first, since `blocks` creates that directory.
    let marker = Marker::new(config, id);
    let why_not_bootstrap = marker.at_start();
    let mut blocks = blocks(&plan, &keyring)?;
    let (instance_file, before, saved_instance) = open_instance_file(config, id, &keyring, &marker)?;

    // Check that the memory suffices, before the recovery allocates the tables.
    let mut protocol = plan.settings(seed()?, seed()?, &before)?;
    let backends = backends(&plan, &for_peers, &clients, &peers)?;
    let spare = plan.spare_bytes(&protocol);
    memory_check::check(plan.bytes(&protocol), &shares(&plan, &protocol))?;
    let stamped = plan.has_stamps();
    let metrics = stats_file::views(&blocks.order, &blocks.ingresses);
    let rows = rows(&plan, &for_peers, &clients, stamped);
    let bytes = plan.bytes(&protocol) + backends.bytes();

    // Recover the replica's state from the disk.
    let about = about(&plan, &metrics, &blocks.file);
    let sleepers = sleepers(&plan, &stop)?;
    let started = recovery::start(&plan, &mut protocol, why_not_bootstrap, &mut blocks.file, &sleepers)?;
    let (journal, last_state) = JournalWatch::new(config, id, protocol.limits.bytes() as u64, &started);

    // Create the roles, and the rings between them.
    let clock = plan.clock(blocks.probe)?;
    let last_refusals = LastRefusals::of(&for_peers, clock.socket.as_ref(), &clients);
    let ingress = |ends: IngressEnds, socket, metrics, sleeper: &Sleeper| {
        let setup = ingress::IngressSetup {
            socket,
            keys: ClientKeys::new(&keyring),
            payload_max: plan.payload(),
            asked: ends.requests,
            told: ends.replies,
            queries: ends.queries,
            queries_per_key: settings.read.queries_per_key,
            pages: ends.pages,
            counts: metrics,
            about: about.clone(),
            done: done.clone(),
            stop: stop.clone(),
        };
        Ingress::new(setup).with_encryption(encryption).reloading(reload.link_ingress(sleeper), reload.denials.link())
    };
    let (links, ingresses, traffic) = ingresses(&plan, &sleepers, clients.into_iter().zip(blocks.ingresses), ingress);
    let setup = order::OrderSetup {
        settings: protocol,
        socket: SocketId::new(0),
        peers,
        whereabouts: peer_addresses,
        keys: PeerKeys::new(&keyring),
        payload_max: plan.payload(),
        gates: links,
        read: (&settings.read).into(),
        events: events_in,
        counts: blocks.order,
        clock,
        kept: saved_instance.clone(),
        done: done.clone(),
        stop: stop.clone(),
        slow: settings.engine_test.slow,
        slice: SLICE,
    };
    // On a host that has just booted, the wall clock is doubted until a time service may have set it.
    let boot = plan.boot_doubt(&setup.clock);
    let order = Order::resume(setup, started, last_state).reloading(&mut reload, &sleepers[plan.order_worker()]);
    let order = order.with_boot_doubt(boot);
    let order = order.with_encryption(encryption).watching(&settings.cluster.vm_clock);
    let (order, egress) = connect(&plan, order.with_archive(archive::start(&plan, &sleepers)?), &for_peers)?;

    let roles = by_worker(&plan, RoleWithSockets { role: Box::new(order), sockets: for_peers }, ingresses);
    let (cores, pages) = run(&plan, sleepers, backends, roles, blocks.cores, &mut blocks.file, &stop)?;
    Ok(Assembly {
        id,
        cores,
        counts: metrics,
        figures: blocks.file,
        done,
        events,
        stop,
        stay: settings.cluster.stay,
        memory: instance_file,
        saved_instance,
        before,
        marker,
        stamped,
        shortage,
        servers: config.servers().len(),
        house_cpu: plan.map.house_cpu(),
        house: Placement::default(),
        metrics: plan.metrics().first().copied(),
        all_metrics: plan.metrics(),
        shared: config.shared().names(),
        lookout: resolver,
        reload,
        intervals: Intervals::new(id, config.servers().len(), traffic, clock::monotonic()),
        journal,
        last_refusals,
        table: Table { rows, egress, journal_ring: plan.used_ring(), bytes, spare, pages },
    })
}
