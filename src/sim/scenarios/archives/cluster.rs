//! Real servers with real archives on disks in memory. Nothing goes wrong unless the script says so.
//!
//! **No journals**: a server that restarts gets its ledger from a peer, and keeps only its archive's files.
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use ordain_archive::offline::Copy;
use ordain_archive::{Files as _, Worker};
use ordain_keys::keyring::Keyring;
use ordain_os::simulated::Host;
use ordain_protocol::ledger::{DataLimits, Limits};
use ordain_protocol::mutations::Mutation;
use ordain_protocol::replica::{Insurance, Settings};
use ordain_server::order::archive::Buffers;
use ordain_server::order::simulated::Roles;
use ordain_types::{Instance, LocalTime, Reading, ServerId, Span, Timestamp};
use ordain_wire::archive::ArchiveMessage;
use ordain_wire::auth::{ClusterKey, TAG_LEN};
use ordain_wire::client::{ToClient, parse_to_client};
use ordain_wire::encryption::Encryption;
use ordain_wire::peer::{PeerMessage, messages};
use ordain_wire::{ENVELOPE_LEN, Features, PAYLOAD_DEFAULT, body_max};

use super::users::User;
use crate::journaled::{MS, Transit};
use crate::outbox::StepOutput;
use crate::world::archives::deletions::AGE;
use crate::world::archives::disk::Disk;
use crate::world::datagrams::Endpoint;
use crate::world::draw_settings;
use crate::world::servers::clock_settings;
use crate::{Faults, Schedule};

pub(super) const SECOND: u64 = 1_000 * MS;
/// What all clocks show at time 0.
pub(super) const BOOT_NS: u64 = 1 << 40;
/// The least time between two steps of a process.
pub(super) const WAKE_NS: u64 = 20_000;
const LINK_NS: u64 = 50_000;
const DISK_NS: u64 = 100_000;
/// The longest wait for a condition.
const WAIT_MAX_NS: u64 = 30 * SECOND;

/// The size of an archive that deletes nothing. Each of its files has some twenty transactions.
pub(super) const AMPLE: Option<u64> = Some(256 << 10);
/// One that keeps fewer than a hundred transactions.
pub(super) const SHORT: Option<u64> = Some(32 << 10);
/// One that is full from the start. It stores only the transaction with which it marks the end at a stop.
pub(super) const FULL: Option<u64> = Some(3 << 10);
pub(super) const OFF: Option<u64> = None;

/// The servers that a script begins with.
#[derive(Clone, Copy, Debug)]
pub(super) struct Setup {
    /// The size of each server's archive.
    pub(super) archives: &'static [Option<u64>],
    /// How many chunks each cache has, and the size of each.
    pub(super) chunks: usize,
    pub(super) chunk_bytes: usize,
    /// How many ids a ledger remembers.
    pub(super) retain_entries: usize,
    pub(super) data: DataLimits,
    /// What the first server supports.
    pub(super) first_speaks: Features,
}

impl Setup {
    /// A ledger then has 32 ids, and the records of about half of them.
    pub(super) const fn of(archives: &'static [Option<u64>]) -> Self {
        let data = DataLimits::new(4 << 10, 1 << 20);
        Self { archives, chunks: 4, chunk_bytes: 4 << 10, retain_entries: 32, data, first_speaks: Features::ALL }
    }
}

struct Process {
    roles: Box<Roles>,
    host: Host,
    wake_at: u64,
    worker: Option<Worker<Disk>>,
    /// When the worker does its next step, if it has work.
    work_at: Option<u64>,
}

impl Process {
    fn set_time(&mut self, now: u64) {
        set_clocks(&mut self.host, now);
        self.roles.impose_time(&self.host, self.host.wall);
    }
}

/// A server's host.
#[derive(Default)]
pub(super) struct Machine {
    process: Option<Process>,
    pub(super) disk: Disk,
    /// The size of its next process's archive.
    pub(super) archive: Option<u64>,
    /// Its worker does only the steps of [`Cluster::step_disk`].
    pub(super) is_disk_stalled: bool,
    /// How much longer its datagrams take, in both directions.
    pub(super) distance_ns: u64,
}

pub(super) struct Cluster {
    pub(super) now: u64,
    pub(super) machines: Vec<Machine>,
    pub(super) users: Vec<User>,
    pub(super) rng: fastrand::Rng,
    /// How many ids the senders have used.
    pub(super) ids_used: u64,
    /// The principal of the programs that begin from now on.
    pub(super) client_name: &'static str,
    /// The datagrams that have arrived, and those that were lost.
    pub(super) arrived: Vec<Transit>,
    pub(super) lost: Vec<Transit>,
    setup: Setup,
    settings: Settings,
    /// By arrival, and order of sending.
    transit: BTreeMap<(u64, u64), Transit>,
    sent: u64,
    is_lost: Box<dyn Fn(&Transit) -> bool>,
}

pub(super) fn id(server: usize) -> ServerId {
    ServerId::from_index(server).unwrap()
}

pub(super) fn set_clocks(host: &mut Host, now: u64) {
    host.monotonic = LocalTime::new(BOOT_NS + now);
    host.oscillator = Reading::new(BOOT_NS + now);
    host.wall = Timestamp::new(BOOT_NS + now);
}

const fn server_at(endpoint: Endpoint) -> Option<usize> {
    match endpoint {
        Endpoint::ForPeers(server, _) | Endpoint::ForClients(server) => Some(server),
        Endpoint::User(..) | Endpoint::Recorder => None,
    }
}

impl Transit {
    fn ends(&self) -> [Endpoint; 2] {
        [Endpoint::at(self.from), self.to]
    }

    /// Whether it is from or to this server.
    pub(super) fn is_of_server(&self, server: usize) -> bool {
        self.ends().into_iter().any(|end| server_at(end) == Some(server))
    }

    /// Whether it is from or to this user.
    pub(super) fn is_of_user(&self, user: usize) -> bool {
        self.ends().into_iter().any(|end| matches!(end, Endpoint::User(index, _) if index == user))
    }

    pub(super) fn is_from_user(&self, user: usize) -> bool {
        let [from, _] = self.ends();
        matches!(from, Endpoint::User(index, _) if index == user)
    }

    fn body(&self) -> &[u8] {
        self.bytes.get(ENVELOPE_LEN..self.bytes.len() - TAG_LEN).unwrap_or_default()
    }

    /// Its message, if one archive sends it to another.
    pub(super) fn for_archive(&self) -> Option<ArchiveMessage<'_>> {
        match (self.to, messages(self.body()).next()) {
            (Endpoint::ForPeers(..), Some(Ok(PeerMessage::Archive(message)))) => Some(message),
            _ => None,
        }
    }

    /// Whether it brings a user such a message.
    pub(super) fn tells(&self, is_wanted: impl Fn(&ToClient<'_>) -> bool) -> bool {
        let Endpoint::User(..) = self.to else { return false };
        let Ok(mut messages) = parse_to_client(self.body(), Default::default()) else { return false };
        messages.any(|(_, message)| is_wanted(&message))
    }
}

impl Cluster {
    /// A cluster whose archives have all heard of each other.
    pub(super) fn formed(setup: Setup, seed: u64, mutation: Mutation) -> Self {
        let servers = setup.archives.len();
        let mut rng = fastrand::Rng::with_seed(seed);
        let drawn = draw_settings(&mut rng, &Schedule::new(seed, servers, Faults::All));
        let settings = Settings {
            limits: Limits {
                retain_entries: setup.retain_entries,
                retain_parts: 4_096,
                participants: 64,
                ..drawn.limits
            },
            body_max: body_max(PAYLOAD_DEFAULT),
            frames: 1 << 20,
            insurance: Insurance::Fixed(Span::millis(100)),
            beat: Span::millis(10),
            plant: mutation,
            ..drawn
        };
        let mut cluster = Self {
            now: 0,
            machines: setup.archives.iter().map(|size| Machine { archive: *size, ..Machine::default() }).collect(),
            users: Vec::new(),
            rng,
            ids_used: 0,
            client_name: "user",
            arrived: Vec::new(),
            lost: Vec::new(),
            setup,
            settings,
            transit: BTreeMap::new(),
            sent: 0,
            is_lost: Box::new(|_| false),
        };
        for server in 0..servers {
            cluster.boot(server);
        }
        cluster.run_until("the cluster to form", |it| (0..servers).all(|server| it.roles(server).is_member()));
        cluster.settings.remembered = cluster.roles(0).instance();
        cluster.run(300 * MS);
        cluster
    }

    pub(super) const fn instance(&self) -> Instance {
        self.settings.remembered
    }

    fn process(&mut self, server: usize) -> &mut Process {
        self.machines[server].process.as_mut().expect("the server runs")
    }

    pub(super) fn roles(&mut self, server: usize) -> &mut Roles {
        &mut self.process(server).roles
    }

    fn boot(&mut self, server: usize) {
        let seed = self.rng.u64(..);
        let speaks = if server == 0 { self.setup.first_speaks } else { Features::ALL };
        let settings = Settings { me: id(server), seed, table_seed: seed, speaks, ..self.settings.clone() };
        let mut host = Host { seed, ..Host::default() };
        set_clocks(&mut host, self.now);
        let servers = self.machines.len();
        let peers =
            std::array::from_fn(|at| (at < servers && at != server).then(|| Endpoint::ForPeers(at, 0).address()));
        let clock = clock_settings(&settings);
        let access = (&Keyring::new(ClusterKey::PUBLIC), Encryption::Off, Default::default());
        let mut roles = Box::new(Roles::new(&mut host, (settings, clock), peers, access, 64, StepOutput::default()));
        roles.reserve_data(self.setup.data);

        let machine = &mut self.machines[server];
        let mut worker = None;
        if let Some(size) = machine.archive {
            let buffers = Buffers { count: self.setup.chunks, bytes: self.setup.chunk_bytes };
            let limits = ordain_archive::Limits { size, age: Some(AGE) };
            machine.disk.deletions().note_start(size);
            let (link, started) = ordain_archive::link(machine.disk.clone(), limits, seed, buffers.jobs());
            roles.start_archive(link, buffers);
            worker = Some(started);
        }
        machine.process = Some(Process { roles, host, wake_at: self.now, worker, work_at: None });
    }

    /// Ends a server, whose archive closes its files.
    pub(super) fn stop(&mut self, server: usize) {
        let process = self.machines[server].process.take().expect("the server runs");
        if let Some(mut worker) = process.worker {
            self.machines[server].disk.step(&mut worker, Timestamp::new(BOOT_NS + self.now));
            worker.close();
        }
    }

    /// Starts a server that was stopped, and waits until it is a member.
    pub(super) fn rejoin(&mut self, server: usize) {
        self.boot(server);
        self.run_until("the server to rejoin", |it| it.roles(server).is_member());
    }

    /// The same, and waits until its archive has reported.
    pub(super) fn start(&mut self, server: usize) {
        self.rejoin(server);
        self.run(300 * MS);
    }

    /// From now on, the network loses these datagrams and no others.
    pub(super) fn lose(&mut self, is_lost: impl Fn(&Transit) -> bool + 'static) {
        self.lost.clear();
        self.is_lost = Box::new(is_lost);
    }

    pub(super) fn heal(&mut self) {
        self.lose(|_| false);
    }

    /// The order numbers in a server's files.
    pub(super) fn archived(&self, server: usize) -> BTreeSet<u64> {
        let mut copy = Copy::of(self.machines[server].disk.files.clone()).unwrap();
        let mut numbers = BTreeSet::new();
        for name in copy.names.clone() {
            let read = copy.read(name, &mut |transaction| {
                numbers.insert(transaction.order.get());
                true
            });
            read.unwrap();
        }
        numbers
    }

    /// The numbers of the closed file that has this one.
    pub(super) fn file_with(&self, server: usize, number: u64) -> RangeInclusive<u64> {
        let names = self.machines[server].disk.files.clone().list().unwrap();
        let mut files = names.into_iter().map(|name| name.first..=name.last);
        files.find(|numbers| numbers.contains(&number)).expect("a closed file has the number")
    }

    /// Deletes the file with this number at each of these servers. Returns its numbers.
    pub(super) fn delete_file(&mut self, servers: &[usize], number: u64) -> RangeInclusive<u64> {
        let hole = self.file_with(servers[0], number);
        for server in servers {
            assert_eq!(self.file_with(*server, number), hole, "the archives have cut their files alike");
            let files = &mut self.machines[*server].disk.files;
            let name = files.list().unwrap().into_iter().find(|name| name.last == *hole.end()).unwrap();
            files.delete(&name).unwrap();
        }
        hole
    }

    /// Lets a stalled disk do the jobs that wait and one read, and its server act on that.
    pub(super) fn step_disk(&mut self, server: usize) {
        assert!(self.machines[server].is_disk_stalled);
        self.step_worker(server);
        self.run(MS);
    }

    pub(super) fn run(&mut self, span_ns: u64) {
        let until = self.now + span_ns;
        while self.now < until {
            self.advance(until);
        }
    }

    pub(super) fn run_until(&mut self, what: &str, is_done: impl Fn(&mut Self) -> bool) {
        let until = self.now + WAIT_MAX_NS;
        while !is_done(self) {
            assert!(self.now < until, "the script waits in vain for {what}");
            self.advance(until);
        }
    }

    /// Handles all that is due next, at `until` at the latest.
    fn advance(&mut self, until: u64) {
        self.now = self.next_due().clamp(self.now, until);
        while let Some(first) = self.transit.first_entry().filter(|first| first.key().0 <= self.now) {
            let datagram = first.remove();
            self.deliver(datagram);
        }
        for server in 0..self.machines.len() {
            if self.machines[server].work_at().is_some_and(|at| at <= self.now) {
                self.step_worker(server);
            }
            if self.machines[server].process.as_ref().is_some_and(|process| process.wake_at <= self.now) {
                self.step_server(server);
            }
        }
        for user in 0..self.users.len() {
            for datagram in self.users[user].step(self.now) {
                self.transmit(datagram);
            }
        }
    }

    fn next_due(&self) -> u64 {
        let arrival = self.transit.keys().next().map(|(arrival, _)| *arrival);
        let turns = self.machines.iter().filter_map(|machine| Some(machine.process.as_ref()?.wake_at));
        let work = self.machines.iter().filter_map(Machine::work_at);
        let users = self.users.iter().map(User::wake_at);
        turns.chain(work).chain(users).chain(arrival).min().unwrap_or(u64::MAX)
    }

    fn transmit(&mut self, datagram: Transit) {
        if (self.is_lost)(&datagram) {
            self.lost.push(datagram);
            return;
        }
        let servers = datagram.ends().into_iter().filter_map(server_at);
        let distance_ns: u64 = servers.map(|server| self.machines[server].distance_ns).sum();
        self.sent += 1;
        self.transit.insert((self.now + LINK_NS + distance_ns, self.sent), datagram);
    }

    fn deliver(&mut self, datagram: Transit) {
        if let Endpoint::User(user, port) = datagram.to {
            self.users[user].receive(self.now, port, &datagram);
        } else if let Some(server) = server_at(datagram.to)
            && let Some(process) = &mut self.machines[server].process
        {
            process.set_time(self.now);
            let is_of_peer = matches!(datagram.to, Endpoint::ForPeers(..));
            let arrived_at = process.host.wall;
            process.roles.receive(&mut process.host, is_of_peer, datagram.from, arrived_at, &datagram.bytes);
            process.wake_at = self.now;
        }
        self.arrived.push(datagram);
    }

    fn step_worker(&mut self, server: usize) {
        let now = self.now;
        let disk = self.machines[server].disk.clone();
        let process = self.process(server);
        disk.step(process.worker.as_mut().expect("it has an archive"), Timestamp::new(BOOT_NS + now));
        process.work_at = None;
        process.wake_at = now;
    }

    fn step_server(&mut self, server: usize) {
        let now = self.now;
        let process = self.process(server);
        process.set_time(now);
        let again = process.roles.take_turns(&mut process.host, false).expect("nobody has asked it to stop");
        process.roles.tap::<StepOutput>().expect("that is its tap").clear();
        process.wake_at = again.get().saturating_sub(BOOT_NS).max(now + WAKE_NS);
        if process.worker.as_ref().is_some_and(Worker::has_work) {
            process.work_at.get_or_insert(now + DISK_NS);
        }
        for (to, bytes) in std::mem::take(&mut process.host.sent) {
            let to = Endpoint::at(to);
            let is_reply = matches!(to, Endpoint::User(..));
            let from = if is_reply { Endpoint::ForClients(server) } else { Endpoint::ForPeers(server, 0) };
            self.transmit(Transit { from: from.address(), to, bytes });
        }
    }
}

impl Machine {
    fn work_at(&self) -> Option<u64> {
        if self.is_disk_stalled { None } else { self.process.as_ref()?.work_at }
    }
}
