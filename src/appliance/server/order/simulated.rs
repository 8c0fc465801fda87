//! A server for the simulator: the roles `order` and `ingress` on one worker, on a [simulated host](Host).
//!
//! The simulator takes the places of the worker's loop, the supervisor and the journal's thread. Through a [`Tap`] it
//! sees what the replica puts out, before any ring or network can lose it.
use std::any::Any;
use std::net::SocketAddr;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use ordain_engine::backend::{Io, Received, SendRefused, SocketId};
use ordain_engine::link::local_link;
use ordain_engine::ring::{Producer, ring};
use ordain_engine::stop::Stop;
use ordain_engine::worker::{Now as EngineNow, Role as _};
use ordain_keys::accepted::{ClientKeys, PeerKeys};
use ordain_keys::keyring::Keyring;
use ordain_os::resolver::Resolver;
use ordain_os::simulated::{self, Host};
use ordain_protocol::replica::{Now, Outbox, Replica, Settings};
use ordain_protocol::transport::anti_replay::{Arrival, ReplayCheck};
use ordain_stats::file::Owner;
use ordain_types::{LocalTime, Principal, SERVERS_MAX, Span, Timestamp};
use ordain_wire::encryption::Encryption;
use ordain_wire::{OVERHEAD, PAYLOAD_MAX};

use super::delivery_budget::SLICE;
use super::peer_resolver::track_peers;
use super::queries::{ReadRules, ReaderLink};
use super::{IngressLink, Order, OrderSetup, Waiter};
use crate::config::acl::Allowed;
use crate::ingress::{About, Ingress, IngressSetup};
use crate::limits::LONGEST_ANSWER;
use crate::messages::{Done, SavedInstance};
use crate::rights::Rights;
use crate::rights::guard::Guard;
use crate::time::TimekeeperSetup;
use crate::time::rx_timestamps::{Device, Stamps};

const PEERS: SocketId = SocketId::new(0);
const CLIENTS: SocketId = SocketId::new(1);

/// Sees the replica's output, with each client's port as its waiter. It also decides how much a turn delivers and
/// whether there is memory, and takes the journal's records.
pub trait Tap: Outbox<u32> + Any + Send + Sync {
    /// Whether replay protection (R-FRESH) runs. If not, every datagram reaches the replica.
    fn checks_replays(&self) -> bool;

    /// Sees the result of a replay check, and returns the one to act on.
    fn verdict(&mut self, got: &Arrival<'_, SocketAddr>, verdict: ReplayCheck) -> ReplayCheck;
}

/// A server's process. It dereferences to its replica.
pub struct Roles {
    order: Order,
    ingress: Ingress,
    new_rights: Producer<Option<Arc<Rights>>>,
    sockets: Sockets,
}

/// Sends through the host, from a buffer for one datagram.
struct Sockets(Box<[u8]>);

impl Io for Sockets {
    fn send(
        &mut self,
        _: SocketId,
        to: SocketAddr,
        fill: &mut dyn FnMut(&mut [u8]) -> usize,
    ) -> Result<(), SendRefused> {
        match fill(&mut self.0) {
            0 => Ok(()),
            len => simulated::send(to, &self.0[..len]).map(drop).ok_or(SendRefused::Full),
        }
    }

    fn payload_max(&self) -> usize {
        self.0.len()
    }
}

impl Roles {
    /// Starts a process, whose rings from `ingress` have `depth` slots.
    pub fn new(
        host: &mut Host,
        (settings, clock): (Settings, ordain_clock::Settings),
        peers: [Option<SocketAddr>; SERVERS_MAX],
        (keyring, encryption, writers): (&Keyring, Encryption, Allowed),
        depth: usize,
        tap: impl Tap,
    ) -> Self {
        let done = Done::default();
        let stop = Stop::new();
        let payload_max = settings.body_max + OVERHEAD;
        let reply_slots = (LONGEST_ANSWER + depth).next_power_of_two();
        let (requests_tx, requests_rx) = local_link(depth);
        let (replies_tx, replies_rx) = local_link(reply_slots);
        let (queries_tx, queries_rx) = local_link(depth);
        let (pages_tx, pages_rx) = local_link(4);
        let ingress = IngressSetup {
            socket: CLIENTS,
            keys: ClientKeys::new(keyring),
            payload_max,
            asked: requests_tx,
            told: replies_rx,
            queries: queries_tx,
            queries_per_key: depth / 2,
            pages: pages_rx,
            counts: Owner::in_memory(),
            about: About {
                server: settings.me,
                servers: settings.servers,
                started_ns: host.monotonic.get(),
                digest: None,
                description: String::new(),
            },
            done: done.clone(),
            stop: stop.clone(),
        };
        let stamps = host.run(|| Stamps::new((0, None), Err(Device::Off)));
        let order = OrderSetup {
            kept: SavedInstance::of(settings.remembered),
            settings,
            socket: PEERS,
            peers,
            whereabouts: track_peers(Resolver::new([]), peers).0,
            keys: PeerKeys::new(keyring),
            payload_max,
            gates: vec![IngressLink {
                asked: requests_rx,
                told: replies_tx,
                desk: ReaderLink { queries: queries_rx, pages: pages_tx },
            }],
            read: ReadRules::default(),
            events: ring(1).0,
            counts: Owner::in_memory(),
            clock: TimekeeperSetup { settings: clock, hook: Default::default(), stamps, socket: None, shown: None },
            done,
            stop,
            // Only a slowed server looks for a tap when it delivers.
            slow: Span::new(1),
            slice: SLICE,
        };
        let (mut order, ingress) = host.run(|| {
            let order = Order::new(order).with_encryption(encryption);
            let ingress = Ingress::new(ingress).with_encryption(encryption).without_measuring();
            (order, ingress)
        });
        let (new_rights, incoming) = ring(1);
        order.out.guard = Guard::new(Arc::new(Rights::of_writers(writers)), incoming, Default::default());
        order.out.tap = Some(Box::new(tap));
        Self { order, ingress, new_rights, sockets: Sockets(vec![0; PAYLOAD_MAX].into()) }
    }

    /// Turns the archive on. The simulator takes the place of its thread.
    pub fn start_archive(&mut self, link: ordain_archive::Link, buffers: super::archive::Buffers) {
        self.order.archive.start_archive(
            &mut self.order.replica,
            &mut self.order.out,
            self.order.readers.cache(),
            link,
            buffers,
        );
    }

    /// Whether the archives let any one server be stopped, as far as this one hears.
    #[must_use]
    pub fn archives_allow_stop(&self) -> bool {
        self.order.archive.archive_redundancy(&self.order.replica, &self.order.out)
            == ordain_wire::archive::ArchiveRedundancy::Safe
    }

    /// The newest of the holes that all archives share, as this server reports it.
    #[must_use]
    pub const fn archive_hole(&self) -> Option<ordain_archive::Hole> {
        self.order.archive.hole()
    }

    /// Whether senders wait because no archive keeps up.
    #[must_use]
    pub fn is_stalled_by_archives(&self) -> bool {
        self.order.archive.who_waits() != ordain_protocol::replica::WhoWaits::Nobody
    }

    /// Sets the longest such wait.
    pub const fn set_stall_limit(&mut self, limit: Span) {
        self.order.archive.set_stall_limit(limit);
    }

    /// Sets how long this server waits for a silent archive if it has none that it can read.
    pub const fn set_archive_timeout(&mut self, timeout: Span) {
        self.order.archive.set_silence_timeout(timeout);
    }

    /// How many reads the archive's thread has been given.
    pub const fn archive_reads(&mut self) -> u64 {
        super::archive::reads_given(self.order.readers.cache())
    }

    /// The metrics of the role `order`.
    #[must_use]
    pub fn metrics(&self) -> &ordain_stats::metrics::Order {
        &self.order.out.metrics
    }

    /// The tap, if it has this type.
    pub fn tap<T: Tap>(&mut self) -> Option<&mut T> {
        (self.order.out.tap.as_deref_mut()? as &mut dyn Any).downcast_mut()
    }

    /// Reloads `write.allowed`. Returns false while the last reload is not in force.
    pub fn reload(&mut self, writers: Allowed) -> bool {
        if self.order.out.guard.is_changing() {
            return false;
        }
        self.new_rights.push(Some(Arc::new(Rights::of_writers(writers)))).is_ok()
    }

    /// Ends clock synchronization, and makes the server trust this time, however wrong it is.
    pub fn impose_time(&mut self, host: &Host, time: Timestamp) {
        self.order.clock.set_simulated_time(host.oscillator, time);
        self.order.out.clock_view = self.order.clock.clock_view();
        self.order.replica.set_clock(true, Span::default());
    }

    /// The time that the replica would be given.
    #[must_use]
    pub fn now(&self, host: &Host) -> Now {
        Now { clock: self.order.clock.clock_view().at(host.oscillator), local: host.monotonic, heard: host.monotonic }
    }

    /// The server's role in keeping cluster time, if it trusts its clock, and how often that role or the trust has
    /// ended.
    #[must_use]
    pub fn clock_role(&self) -> Option<(ordain_clock::Role, u64)> {
        self.order.clock.trusted_role()
    }

    /// Where the server believes that its peers are.
    #[must_use]
    pub const fn peer_addresses(&self) -> &[Option<SocketAddr>] {
        &self.order.out.peers
    }

    /// Validates a client's address without the exchange, and returns the id of its connection.
    pub fn connect(&mut self, host: &Host, address: SocketAddr, principal: Principal) -> u64 {
        self.ingress.connect(address, principal, host.monotonic)
    }

    /// Reads a datagram that came at `stamp`, by the wall clock, to the port for peers or to that for clients.
    pub fn receive(&mut self, host: &mut Host, is_of_peer: bool, from: SocketAddr, stamp: Timestamp, data: &[u8]) {
        let now = engine_now(host);
        let socket = if is_of_peer { PEERS } else { CLIENTS };
        let got = Received { socket, from, stamp: Some(stamp), device_stamp: None, data };
        host.run(|| if is_of_peer { self.order.datagram(now, got) } else { self.ingress.datagram(now, got) });
    }

    /// Gives both roles a turn. Returns when the next is due; `None` once the process ends.
    pub fn take_turns(&mut self, host: &mut Host, more_input: bool) -> Option<LocalTime> {
        let Self { order, ingress, sockets, .. } = self;
        let now = engine_now(host);
        let (order_turn, ingress_turn) = host.run(|| {
            let order_turn = order.turn(now, more_input, sockets);
            let ingress_turn = ingress.turn(now, more_input, sockets);
            (order_turn, ingress_turn)
        });
        // In a real server, the supervisor saves the instance.
        order.saved_instance.set(order.replica.remembered());
        let wake = if order.intake.has_requests() { now.local } else { order_turn.wake.min(ingress_turn.wake) };
        (!order_turn.finished).then_some(wake)
    }
}

const fn engine_now(host: &Host) -> EngineNow {
    EngineNow { oscillator: host.oscillator, local: host.monotonic, read: host.monotonic }
}

impl Deref for Roles {
    type Target = Replica<Waiter>;

    #[inline]
    fn deref(&self) -> &Self::Target {
        &self.order.replica
    }
}

impl DerefMut for Roles {
    #[inline]
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.order.replica
    }
}

impl std::fmt::Debug for Roles {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.order.replica.fmt(f)
    }
}
