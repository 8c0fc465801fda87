//! `stages`: the roles of a cluster's servers and its client, in one thread, exchanging datagrams in memory.
//!
//! **Why.** Without sockets and sleep, only the work per entry remains. The roles are the real ones. A step passes a
//! host its datagrams and then runs its roles' turns, as a worker does.
//! **How.** A native run measures time by stage. If valgrind is installed, a callgrind run counts instructions by stage
//! and, more usefully, by part of the source. Results are per entry, summed over all servers. A second run with
//! failure handling gives its cost as a ratio.
//! **Limits**: one address space, warm caches, no contention; times include the clock reads around stages (some
//! nanoseconds).

use std::collections::{BTreeMap, VecDeque};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::Command;

use ordain::{DATA_MAX, Instance, NodeId, ServerId, Span, Timestamp, TxId};
use ordain_client::sans_io::{Ask, Choice, Config, Event, Machine};
use ordain_clock::fault_injection::Hook;
use ordain_engine::backend::{Io, Received, SendRefused, SocketId};
use ordain_engine::link::link;
use ordain_engine::ring::{Consumer, ring};
use ordain_engine::stop::Stop;
use ordain_engine::waker::Sleeper;
use ordain_engine::worker::{Now, Role};
use ordain_flow as flow;
use ordain_keys::accepted::{ClientKeys, PeerKeys};
use ordain_keys::keyring::Keyring;
use ordain_keys::{Identity, LOCAL};
use ordain_os::clock;
use ordain_os::resolver::Resolver;
use ordain_protocol::failure_detector::timeout;
use ordain_protocol::ledger::Limits;
use ordain_protocol::mutations::Mutation;
use ordain_protocol::replica::{Event as CoreEvent, Insurance, Redundancy, Settings};
use ordain_server::ingress::{self, About, Ingress};
use ordain_server::messages::{Done, SavedInstance};
use ordain_server::order::peer_resolver::track_peers;
use ordain_server::order::queries::{self, ReaderLink};
use ordain_server::order::{self, IngressLink, Order};
use ordain_server::time;
use ordain_server::time::rx_timestamps::{Device, Stamps};
use ordain_stats::file::{Owner, View};
use ordain_stats::metrics;
use ordain_types::principal::principal_id;
use ordain_types::{LocalTime, SERVERS_MAX, SessionId};
use ordain_wire::auth::ClusterKey;
use ordain_wire::bootstrap::Terms;
use ordain_wire::data::read::{Cursor, Subscribe};
use ordain_wire::{BodyWriter, ClientEnvelope, ENVELOPE_LEN, Few, PAYLOAD_DEFAULT, body_max, seal_client_proving};
use serde_json::{Map, Value, json};

use super::{callgrind, parts};
use crate::support::metrics::{Metrics, count, round, spreads};
use crate::support::{Args, Failure, Found, process};

/// First argument of the driver.
pub(crate) const DRIVER: &str = "stages-driver";
/// Requests handed over for each server in a round.
const BURST: usize = 32;
/// Records that a ledger retains. It is full before the count begins, as in a server that has run for a while.
const RETAINED: usize = 4_000;
/// Timeout for forming an instance, opening sessions and finishing open requests, even under callgrind.
const SETTLING_MAX: Span = Span::secs(120);
/// The maximum allowed ratio of instructions per entry with failure handling to those without.
const FAILURE_HANDLING_MAX: f64 = 1.10;
const PEERS: SocketId = SocketId::new(0);
const CLIENTS: SocketId = SocketId::new(1);
const CLIENT: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::new(10, 0, 0, 100)), 9);

/// Stages, in the order of an entry's way; each is one call into the product.
const STAGES: [&str; 6] =
    ["client_ask", "ingress_datagram", "order_datagram", "order_turn", "ingress_turn", "client_answer"];

/// What a run of the driver is to do.
#[derive(Clone, Copy, Debug)]
struct Plan {
    entries: usize,
    servers: usize,
    per_datagram: usize,
    participants: usize,
    history: u8,
    /// Whether silent servers are suspected, after a D that is measured.
    handles_failures: bool,
    data_bytes: usize,
    /// Subscribers at each server, of participants that no entry names.
    idle_subscribers: usize,
}

/// Datagrams on their way; buffers are used again.
#[derive(Default)]
struct Net {
    sent: VecDeque<(SocketId, SocketAddr, Vec<u8>)>,
    spare: Vec<Vec<u8>>,
    /// The amount of work that the roles reported.
    work: usize,
}

impl Io for Net {
    fn send(
        &mut self,
        socket: SocketId,
        to: SocketAddr,
        fill: &mut dyn FnMut(&mut [u8]) -> usize,
    ) -> Result<(), SendRefused> {
        let mut buffer = self.spare.pop().unwrap_or_default();
        buffer.resize(PAYLOAD_DEFAULT, 0);
        let len = fill(&mut buffer);
        buffer.truncate(len);
        self.sent.push_back((socket, to, buffer));
        Ok(())
    }

    fn payload_max(&self) -> usize {
        PAYLOAD_DEFAULT
    }
}

/// A server: its roles, its received datagrams and its metrics.
struct Host {
    ingress: Box<dyn Role>,
    order: Box<dyn Role>,
    from_clients: Vec<Vec<u8>>,
    from_peers: Vec<(SocketAddr, Vec<u8>)>,
    counts: View<metrics::Order>,
    kept: SavedInstance,
    _events: Consumer<Option<CoreEvent>>,
}

struct Driver {
    hosts: Vec<Host>,
    client: Machine,
    answers: Vec<(usize, Vec<u8>)>,
    net: Net,
    plan: Plan,
    asked: u64,
    answered: usize,
    spent_ns: [u64; STAGES.len()],
    datagrams: u64,
}

fn peer_address(index: usize) -> SocketAddr {
    SocketAddr::from((Ipv4Addr::new(10, 0, 0, u8::try_from(index + 1).unwrap_or(0)), 1))
}

/// A timekeeper for a single host, which needs to read no other clock.
fn clock_alone(me: ServerId) -> time::TimekeeperSetup {
    let settings = ordain_clock::Settings {
        me,
        servers: 1,
        drift_ppm: 50,
        interval: Span::millis(100),
        silence: Span::millis(70),
        limit: Span::millis(1),
        mutation: ordain_clock::mutations::Mutation::NONE,
    };
    let stamps = Stamps::new((0, None), Err(Device::Off));
    time::TimekeeperSetup { settings, hook: Hook::default(), stamps, socket: None, shown: None }
}

fn protocol_settings(me: ServerId, servers: usize, handles_failures: bool) -> Result<Settings, Failure> {
    Ok(Settings {
        me,
        servers,
        seed: 7 + u64::from(me.byte()),
        table_seed: 7 + u64::from(me.byte()),
        body_max: body_max(PAYLOAD_DEFAULT),
        beat: Span::millis(10),
        ack_delay: Span::micros(20),
        redundancy: Redundancy::Missing,
        insurance: if handles_failures { Insurance::Measured } else { Insurance::Off },
        provisional_max: 0,
        delays: timeout::Limits { omega: Span::millis(100), ..timeout::Limits::DEFAULT },
        eps: Span::default(),
        max_ahead: Span::millis(2),
        min_gap: Span::millis(50),
        inflight: 65_536,
        frames: 16 << 20,
        limits: Limits { retain_entries: RETAINED, retain_parts: 3 * RETAINED, ..Limits::laptop() },
        id_share: Default::default(),
        participant_ttl: None,
        // Callgrind is about fifty times slower. That would look like overload, and smaller batches cost more per
        // entry.
        flow: flow::Settings { target: Some(Span::secs(1)), ..flow::Settings::default() },
        terms: Terms { servers: u8::try_from(servers)?, vacant: 0, settings: Few::new() },
        differ: Default::default(),
        remembered: Instance::NONE,
        mutation: Mutation::NONE,
    })
}

fn host(me: ServerId, servers: usize, handles_failures: bool) -> Result<Host, Failure> {
    let keyring = Keyring::new(ClusterKey::PUBLIC);
    let done = Done::default();
    let stop = Stop::new();
    let counted = Owner::<metrics::Order>::in_memory();
    let counts = counted.view();
    let order_sleeper = Sleeper::new()?;
    let ingress_sleeper = Sleeper::new()?;
    let (asked_in, asked) = link(4_096, order_sleeper.waker());
    let (told_in, told) = link(4_096, ingress_sleeper.waker());
    let (queries_in, queries) = link(queries::QUERY_SLOTS, order_sleeper.waker());
    let (pages_in, pages) = link(queries::PAGE_SLOTS, ingress_sleeper.waker());
    let (events_in, events) = ring(64);
    let settings = protocol_settings(me, servers, handles_failures)?;
    let is_peer = |index: usize| index < servers && index != me.index();
    let peers: [_; SERVERS_MAX] = std::array::from_fn(|index| is_peer(index).then(|| peer_address(index)));
    let kept = SavedInstance::of(Instance::NONE);
    let order = Order::new(order::OrderSetup {
        settings,
        kept: kept.clone(),
        socket: PEERS,
        peers,
        whereabouts: track_peers(Resolver::new([]), peers).0,
        keys: PeerKeys::new(&keyring),
        payload_max: PAYLOAD_DEFAULT,
        gates: vec![IngressLink { asked, told: told_in, desk: ReaderLink { queries, pages: pages_in } }],
        read: queries::ReadRules::default(),
        events: events_in,
        counts: counted,
        clock: clock_alone(me),
        done: done.clone(),
        stop: stop.clone(),
        slow: Span::default(),
        slice: Span::secs(1),
    });
    let ingress = Ingress::new(ingress::IngressSetup {
        socket: CLIENTS,
        keys: ClientKeys::new(&keyring),
        payload_max: PAYLOAD_DEFAULT,
        asked: asked_in,
        told,
        queries: queries_in,
        queries_per_key: queries::QUERY_SLOTS,
        pages,
        counts: Owner::in_memory(),
        about: About { server: me, servers: 1, started_ns: 0, digest: None, description: String::new() },
        done,
        stop,
    });
    Ok(Host {
        ingress: Box::new(ingress),
        order: Box::new(order),
        from_clients: Vec::new(),
        from_peers: Vec::new(),
        counts,
        kept,
        _events: events,
    })
}

impl Driver {
    fn new(plan: Plan) -> Result<Self, Failure> {
        let places = (0..plan.servers).filter_map(ServerId::from_index);
        let hosts: Result<Vec<_>, _> = places.map(|me| host(me, plan.servers, plan.handles_failures)).collect();
        let identity = Identity::derive(&ClusterKey::PUBLIC, LOCAL)?;
        let mut config = Config::new(plan.servers, identity.name().to_owned(), *identity.key(), 11);
        config.choice = Choice::Spread;
        config.sessions = 16 * plan.servers;
        config.in_flight_max = 16 * 64 * plan.servers;
        config.requests_per_datagram = plan.per_datagram;
        // Nothing is lost here, and servers are slow under callgrind, so retries would only inflate the cost per entry.
        config.retry_after = Span::secs(2);
        config.notice_min = Span::secs(2);
        config.notice_max = Span::secs(2);
        let mut client = Machine::new(config)?;
        client.read_answer_runs();
        Ok(Self {
            hosts: hosts?,
            client,
            answers: Vec::new(),
            net: Net::default(),
            plan,
            asked: 0,
            answered: 0,
            spent_ns: [0; STAGES.len()],
            datagrams: 0,
        })
    }

    /// Bootstrap, then sessions, then enough requests to fill the ledgers.
    fn prepare(&mut self) -> Result<(), Failure> {
        let end = clock::monotonic().plus(SETTLING_MAX);
        while self.client.sessions_open() < self.client.sessions() {
            self.round(0);
            // These hosts have no disk, so treat the instance as saved.
            for host in &self.hosts {
                host.kept.set(Instance::new(host.counts.look(|order| order.remembered.get())));
            }
            if clock::monotonic() > end {
                let formed = self.hosts.iter().filter(|host| host.counts.look(|order| order.member.get()) == 1).count();
                return Err(
                    format!("{formed} servers formed an instance, {} sessions", self.client.sessions_open()).into()
                );
            }
        }
        let goal = self.answered + 2 * RETAINED;
        while self.answered < goal {
            if clock::monotonic() > end {
                return Err("the servers do not answer".into());
            }
            self.round(BURST * self.plan.servers);
        }
        self.drain();
        self.subscribe(end)?;
        self.spent_ns = Default::default();
        self.datagrams = Default::default();
        self.answered = Default::default();
        Ok(())
    }

    /// Subscribes from the client's address, which is validated by now.
    fn subscribe(&mut self, end: LocalTime) -> Result<(), Failure> {
        let identity = Identity::derive(&ClusterKey::PUBLIC, LOCAL)?;
        let wanted = u32::try_from(self.plan.idle_subscribers)?;
        for id in 1..=wanted {
            let session = SessionId { created: Timestamp::new(1), nonce: id.into() };
            let envelope = ClientEnvelope { instance: Instance::NONE, principal: principal_id(LOCAL)?, session };
            let mut datagram = vec![0; PAYLOAD_DEFAULT];
            let mut body = BodyWriter::new(&mut datagram[ENVELOPE_LEN..]);
            let mut subscribe = Subscribe::default();
            subscribe.participant = Some(NodeId::new(1_000_000 + id));
            subscribe.from = Cursor::new(1, 0);
            subscribe.credit = 1 << 16;
            subscribe.put(&mut body)?;
            let len = body.len();
            let len = seal_client_proving(&mut datagram, &envelope, 0, len, identity.key());
            for host in &mut self.hosts {
                host.from_clients.push(datagram[..len].to_vec());
            }
            self.round(0);
        }
        while !self.has_subscribers() && clock::monotonic() <= end {
            self.round(0);
        }
        Ok(())
    }

    fn has_subscribers(&self) -> bool {
        let wanted = self.plan.idle_subscribers as u64;
        self.hosts.iter().all(|host| host.counts.look(|order| order.followers.get()) == wanted)
    }

    fn drain(&mut self) {
        let end = clock::monotonic().plus(SETTLING_MAX);
        while self.client.in_flight() > 0 && clock::monotonic() <= end {
            self.round(0);
        }
    }

    /// Submits requests, runs one step of every host, then passes the client its answers.
    fn round(&mut self, requests: usize) {
        let start = clock::monotonic();
        client_ask(self, start, requests);
        let mut at = self.spend(0, start);
        self.route(0);
        for index in 0..self.hosts.len() {
            at = clock::monotonic();
            let now = Now::read();
            let host = &mut self.hosts[index];
            let net = &mut self.net;
            ingress_datagram(host, now, net);
            at = self.spend(1, at);
            let host = &mut self.hosts[index];
            let net = &mut self.net;
            order_datagram(host, now, net);
            at = self.spend(2, at);
            let host = &mut self.hosts[index];
            let net = &mut self.net;
            ingress_turn(host, now, net);
            at = self.spend(4, at);
            let host = &mut self.hosts[index];
            let net = &mut self.net;
            order_turn(host, now, net);
            self.spend(3, at);
            self.route(index);
        }
        at = at.max(clock::monotonic());
        client_answer(self, at);
        self.spend(5, at);
    }

    fn spend(&mut self, stage: usize, since: LocalTime) -> LocalTime {
        let now = clock::monotonic();
        self.spent_ns[stage] += now.since(since).get();
        now
    }

    /// Routes sent datagrams to their recipients. Answers are attributed to `sender`.
    fn route(&mut self, sender: usize) {
        while let Some((socket, to, datagram)) = self.net.sent.pop_front() {
            self.datagrams += 1;
            if to == CLIENT {
                self.answers.push((sender, datagram));
            } else if let Some(host) = (0..self.hosts.len()).find(|index| peer_address(*index).ip() == to.ip()) {
                if socket == PEERS {
                    self.hosts[host].from_peers.push((peer_address(sender), datagram));
                } else {
                    self.hosts[host].from_clients.push(datagram);
                }
            }
        }
    }
}

#[inline(never)]
fn client_ask(driver: &mut Driver, now: LocalTime, requests: usize) {
    let Driver { client, net, plan, asked, .. } = driver;
    for _ in 0..requests {
        let first = u32::try_from(*asked % 997).unwrap_or(0);
        let ids: [NodeId; 3] =
            std::array::from_fn(|at| NodeId::new(1 + first + u32::try_from(at).unwrap_or(0) * 1_000));
        let tx = TxId::new(u128::from(*asked).to_be_bytes());
        let ask = Ask { tx, participants: &ids[..plan.participants.min(3)], depth: plan.history, user: 0 };
        if client.send(now, &ask, &[7; DATA_MAX][..plan.data_bytes], None).is_err() {
            break;
        }
        *asked += 1;
    }
    while let Some(server) = client.output() {
        let to = SocketAddr::new(peer_address(server.index()).ip(), 2);
        let sent = net.send(CLIENTS, to, &mut |buffer| client.fill(now, server, buffer));
        debug_assert!(sent.is_ok(), "memory takes all");
    }
}

#[inline(never)]
fn ingress_datagram(host: &mut Host, now: Now, net: &mut Net) {
    for datagram in host.from_clients.drain(..) {
        host.ingress.datagram(
            now,
            Received { socket: CLIENTS, from: CLIENT, stamp: None, device_stamp: None, data: &datagram },
        );
        net.spare.push(datagram);
    }
}

#[inline(never)]
fn order_datagram(host: &mut Host, now: Now, net: &mut Net) {
    for (from, datagram) in host.from_peers.drain(..) {
        host.order.datagram(now, Received { socket: PEERS, from, stamp: None, device_stamp: None, data: &datagram });
        net.spare.push(datagram);
    }
}

#[inline(never)]
fn ingress_turn(host: &mut Host, now: Now, net: &mut Net) {
    // Use the result to prevent a tail call, which callgrind would attribute to the caller.
    let done = host.ingress.turn(now, false, net);
    net.work += done.work;
}

#[inline(never)]
fn order_turn(host: &mut Host, now: Now, net: &mut Net) {
    let done = host.order.turn(now, false, net);
    net.work += done.work;
}

#[inline(never)]
fn client_answer(driver: &mut Driver, now: LocalTime) {
    let Driver { client, answers, net, answered, plan, .. } = driver;
    for (index, datagram) in answers.drain(..) {
        let server = ServerId::from_index(index % plan.servers).expect("at most seven servers");
        client.receive(now, server, &datagram, &mut |event| *answered += usize::from(matches!(event, Event::Done(_))));
        net.spare.push(datagram);
    }
    client.tick(now, &mut |_| ());
}

/// The function that callgrind measures.
#[inline(never)]
fn measured_rounds(driver: &mut Driver) {
    let end = clock::monotonic().plus(SETTLING_MAX);
    while driver.answered < driver.plan.entries && clock::monotonic() <= end {
        driver.round(BURST * driver.plan.servers);
    }
}

/// Runs the driver process. Arguments: entries, servers, requests per datagram, participants, history, 1 for failure
/// handling; then, unless both are 0, bytes of data and idle subscribers.
pub(crate) fn driver(arguments: &[String]) -> Result<(), Failure> {
    let numbers: Vec<usize> = arguments.iter().map(|text| text.parse()).collect::<Result<_, _>>()?;
    let Some((&[entries, servers, per_datagram, participants, history, handles_failures], more)) =
        numbers.split_first_chunk()
    else {
        return Err("six or eight numbers".into());
    };
    let [data_bytes, idle_subscribers] = more.first_chunk().copied().unwrap_or_default();
    let history = u8::try_from(history)?;
    let handles_failures = handles_failures == 1;
    let plan =
        Plan { entries, servers, per_datagram, participants, history, handles_failures, data_bytes, idle_subscribers };
    let mut driver = Driver::new(plan)?;
    driver.prepare()?;
    measured_rounds(&mut driver);
    if !driver.has_subscribers() {
        return Err("the servers do not have all subscribers".into());
    }
    let entries = count(u64::try_from(driver.answered)?);
    let stages = STAGES.iter().zip(driver.spent_ns).map(|(name, ns)| ((*name).to_owned(), json!(count(ns) / entries)));
    let retries = driver.client.counters().retries;
    let object = json!({
        "entries": driver.answered, "retries": retries, "datagrams": count(driver.datagrams) / entries,
        "ns": Value::Object(stages.collect()),
    });
    std::io::Write::write_all(&mut std::io::stdout().lock(), format!("{object}\n").as_bytes())?;
    Ok(())
}

impl Plan {
    fn arguments(self) -> Vec<String> {
        let history = usize::from(self.history);
        let handles_failures = usize::from(self.handles_failures);
        let numbers = [self.entries, self.servers, self.per_datagram, self.participants, history, handles_failures];
        // The driver of an older commit takes only these.
        let more = Some([self.data_bytes, self.idle_subscribers]).filter(|more| *more != [0; 2]);
        let numbers = numbers.into_iter().chain(more.into_iter().flatten());
        std::iter::once(DRIVER.to_owned()).chain(numbers.map(|number| number.to_string())).collect()
    }

    /// Nanoseconds per entry by stage, and datagrams.
    fn times(self) -> Result<Metrics, Failure> {
        let output = Command::new(std::env::current_exe()?).args(self.arguments()).output()?;
        let said = String::from_utf8_lossy(&output.stdout);
        let object: Value = serde_json::from_str(&said)
            .map_err(|_| format!("the driver said: {said} {}", String::from_utf8_lossy(&output.stderr)))?;
        let number = |value: &Value| value.as_f64().unwrap_or_else(|| panic!("the driver left a metric out: {said}"));
        let ns = |name: &str| number(&object["ns"][name]);
        let mut metrics: Metrics = STAGES.iter().map(|name| (*name, ns(name))).collect();
        let servers: f64 = STAGES[1..5].iter().map(|name| ns(name)).sum();
        metrics.extend([("servers", servers), ("all", servers + ns(STAGES[0]) + ns(STAGES[5]))]);
        // On a host of its own, this thread limits a server.
        let order = ns("order_datagram") + ns("order_turn");
        metrics.insert("one_order_thread", order / count(u64::try_from(self.servers)?));
        metrics.insert("datagrams", number(&object["datagrams"]));
        Ok(metrics)
    }

    /// Instructions per entry, by stage and by part; `None` without valgrind.
    fn instructions(self) -> Result<Option<Value>, Failure> {
        self.instructions_of(&std::env::current_exe()?)
    }

    fn instructions_of(self, program: &Path) -> Result<Option<Value>, Failure> {
        if Command::new("valgrind").arg("--version").output().is_err() {
            return Ok(None);
        }
        let dir = tempfile::tempdir()?;
        let out = dir.path().join("callgrind.out");
        let mut command = process::command("valgrind");
        command.args(["--tool=callgrind", "--toggle-collect=*measured_rounds*", "--compress-pos=no"]);
        command.arg(format!("--callgrind-out-file={}", out.display()));
        command.arg(program).args(self.arguments());
        // The driver ends by itself.
        let output = command.output()?;
        let said = String::from_utf8([output.stdout, output.stderr].concat())?;
        let entries = said
            .lines()
            .find_map(|line| serde_json::from_str::<Value>(line.get(line.find('{')?..)?).ok()?["entries"].as_f64());
        let entries = entries.ok_or_else(|| format!("callgrind said: {said}"))?;
        let text = std::fs::read_to_string(&out)?;
        Ok(Some(by_stage_and_part(&callgrind::read(&text), entries)))
    }
}

/// The part of a file, as callgrind names it.
fn part_of(file: &str) -> &'static str {
    match file {
        callgrind::COPYING => callgrind::COPYING,
        _ if file.contains("/registry/") => parts::TAGS,
        _ if file.contains("bench/") => "driver",
        _ => file.rsplit_once("src/").and_then(|(_, file)| parts::of(file)).map_or("library", |part| part.name),
    }
}

fn by_stage_and_part(counted: &callgrind::Counted, entries: f64) -> Value {
    let per_entry = |value: u64| json!(round(count(value) / entries));
    let stages: Map<String, Value> =
        STAGES.iter().map(|stage| ((*stage).to_owned(), per_entry(counted.of(&format!("stages::{stage}"))))).collect();
    let mut parts: BTreeMap<&str, u64> = BTreeMap::new();
    for (file, value) in &counted.by_file {
        *parts.entry(part_of(file)).or_insert(0) += value;
    }
    let parts: Map<String, Value> =
        parts.into_iter().map(|(name, value)| (name.to_owned(), per_entry(value))).collect();
    json!({"total": per_entry(counted.total), "by_stage": stages, "by_part": parts})
}

/// Requests packed into datagrams, three servers, without failure handling.
const PACKED: Plan = Plan {
    entries: 0,
    servers: 3,
    per_datagram: 1 << 20,
    participants: 2,
    history: 1,
    handles_failures: false,
    data_bytes: 0,
    idle_subscribers: 0,
};

/// Instructions that an entry costs in a benchmark program, by stage and by part; `None` without valgrind.
pub(super) fn counted_in(program: &Path, entries: usize) -> Result<Option<Value>, Failure> {
    Plan { entries, ..PACKED }.instructions_of(program)
}

/// The total with this many idle subscribers at each server. They are not renewed, so it needs a program with a clock
/// of its own.
pub(super) fn beside_subscribers(
    program: &Path,
    entries: usize,
    idle_subscribers: usize,
) -> Result<Option<f64>, Failure> {
    let counted = Plan { entries, idle_subscribers, ..PACKED }.instructions_of(program)?;
    Ok(counted.and_then(|counted| counted["total"].as_f64()))
}

pub(crate) fn run(args: &Args) -> Result<Found, Failure> {
    let rounds = args.rounds(3, 7);
    let entries = if args.quick { 50_000 } else { 500_000 };
    let counted = if args.quick { 3_000 } else { 30_000 };
    let plain = Plan { entries, ..PACKED };
    let mut shapes = vec![
        ("packed", plain),
        ("packed_insured", Plan { handles_failures: true, ..plain }),
        ("one_a_datagram", Plan { per_datagram: 1, ..plain }),
        ("three_four", Plan { participants: 3, history: 4, ..plain }),
        ("data_256", Plan { data_bytes: 256, ..plain }),
        ("servers_5", Plan { servers: 5, ..plain }),
        ("servers_7", Plan { servers: 7, ..plain }),
    ];
    if args.quick {
        shapes.truncate(4);
    }
    let mut times: Vec<Vec<Metrics>> = vec![Vec::new(); shapes.len()];
    for _ in 0..rounds {
        for ((_, plan), times) in shapes.iter().zip(&mut times) {
            times.push(plan.times()?);
        }
    }
    let mut metrics = Map::new();
    let mut totals = BTreeMap::new();
    for ((name, plan), times) in shapes.iter().zip(&times) {
        let instructions = Plan { entries: counted, ..*plan }.instructions()?;
        if let Some(total) = instructions.as_ref().and_then(|counted| counted["total"].as_f64()) {
            totals.insert(*name, total);
        }
        metrics.insert(
            (*name).to_owned(),
            json!({
                "servers": plan.servers, "participants": plan.participants, "history": plan.history,
                "ns_an_entry": spreads(times),
                "instructions_an_entry": instructions.unwrap_or_else(
                    || json!({"unavailable": "valgrind is not installed: times only; apt-get install valgrind"})),
            }),
        );
    }
    if let (Some(off), Some(on)) = (totals.get("packed"), totals.get("packed_insured")) {
        let ratio = round(on / off);
        let against = json!({"instructions_ratio": ratio, "target_max": FAILURE_HANDLING_MAX, "reached": ratio <= FAILURE_HANDLING_MAX});
        metrics.insert("insured_against_off".to_owned(), against);
    }
    Ok(found(metrics))
}

/// Metrics of the driver, with their conditions.
pub(super) fn found(metrics: Map<String, Value>) -> Found {
    let floor = json!("none: no sockets, no sleep");
    Found { engine: "memory: the roles without sockets".to_owned(), waiting: "none", floor, metrics }
}
