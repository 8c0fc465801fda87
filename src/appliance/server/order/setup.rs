//! Creates the role `order`, and switches its optional parts on. All its memory is allocated here.
use std::net::SocketAddr;
use std::path::Path;
use std::sync::mpsc;

use ordain_engine::backend::SocketId;
use ordain_engine::link::Outlet;
use ordain_engine::ring::{Consumer, Producer};
use ordain_engine::stop::Stop;
use ordain_engine::waker::Sleeper;
use ordain_keys::accepted::PeerKeys;
use ordain_keys::aes_mac::{self, MacChoice};
use ordain_protocol::replica::{Event, Replica, Settings};
use ordain_protocol::slow_servers::Policy;
use ordain_protocol::transport::anti_replay::AntiReplay;
use ordain_stats::file::Owner;
use ordain_stats::metrics;
use ordain_types::{Instance, LocalTime, SERVERS_MAX, ServerSet, Span};
use ordain_wire::encryption::Encryption;
use ordain_wire::{PAYLOAD_MAX, aegis};

use super::delivery_budget::DeliveryBudget;
use super::journal::{LastState, Started};
use super::outbox::Out;
use super::peer_resolver::PeerAddresses;
use super::queries::{ReadRules, ReaderLink, Readers};
use super::source_addresses::Sources;
use super::timing::Timings;
use super::wait_timing::Waits;
use super::{
    OUT_MAX, Order, PeerSocket, Waiter, access, anti_replay, archive, authenticate, backlogs, duplicate_id, egress,
    journal, publish_metrics, relay, requests, stopping, uploads,
};
use crate::key_rotation::Reload;
use crate::messages::{Done, Outgoing, RequestSlot, SavedInstance};
use crate::rights::guard::Guard;
use crate::time::boot::BootDoubt;
use crate::time::sealer::Sealer;
use crate::time::{self, Timekeeper};

/// The link with one ingress.
#[derive(Debug)]
pub struct IngressLink {
    /// Requests from its clients.
    pub asked: Consumer<RequestSlot>,
    /// Replies to its clients.
    pub told: Outlet<Outgoing>,
    /// The rings for its clients that read the order.
    pub desk: ReaderLink,
}

/// Size of the buffer for queued datagrams, most of which are no longer than `payload` bytes.
#[must_use]
pub const fn out_bytes(payload: usize) -> usize {
    OUT_MAX * payload + PAYLOAD_MAX
}

/// Everything needed to create the role.
#[derive(Debug)]
pub struct OrderSetup {
    /// The replica's settings.
    pub settings: Settings,
    /// The peer socket.
    pub socket: SocketId,
    /// Each server's initial address, by index. This server's own entry is unused.
    pub peers: [Option<SocketAddr>; SERVERS_MAX],
    /// Tracks later changes of those addresses.
    pub whereabouts: PeerAddresses,
    /// The keys among servers.
    pub keys: PeerKeys,
    /// Longest datagram.
    pub payload_max: usize,
    /// The link with each ingress.
    pub gates: Vec<IngressLink>,
    /// What readers may do.
    pub read: ReadRules,
    /// Changes of state, for the log.
    pub events: Producer<Option<Event>>,
    /// The role's metrics.
    pub counts: Owner<metrics::Order>,
    /// Cluster time.
    pub clock: time::TimekeeperSetup,
    /// The instance that is saved on disk.
    pub kept: SavedInstance,
    /// Set when the role ends.
    pub done: Done,
    /// The stop signal. The role then finishes the entries it holds, and ends.
    pub stop: Stop,
    /// Extra busy-wait time per ordered entry; for tests.
    pub slow: Span,
    /// How long a turn may deliver. Runs that count instructions use a longer time, because they are slower.
    pub slice: Span,
}

impl Order {
    /// Creates the role around a replica that has read its journal. Its last state goes to `ended`.
    pub(crate) fn resume(setup: OrderSetup, started: Started, ended: mpsc::Sender<LastState>) -> Self {
        let mut order = Self::with_replica(setup, started.replica);
        order.out.journal = started.link;
        order.out.builder = started.builder;
        order.ended = Some(ended);
        order.out.metrics.journal_in_memory.set(started.is_in_memory.into());
        if let Some(recovered) = started.recovered {
            order.clock.not_before(recovered.max_ts);
            order.out.metrics.journal_recovered.set(recovered.last_order.get());
        }
        order
    }

    /// Makes the server discard its state and rejoin whenever this device shows that its virtual machine was restored.
    #[must_use]
    pub fn watching(mut self, device: &Path) -> Self {
        self.replay_guard.watch(device);
        self
    }

    pub(crate) fn with_encryption(mut self, encryption: Encryption) -> Self {
        self.replica.set_trailer(if encryption == Encryption::Off { 0 } else { aegis::NONCE_LEN });
        self.authenticator.set_encryption(encryption, &mut self.clock, &mut self.out);
        self
    }

    /// Turns the archive on. The link must have room for [`archive::Buffers::jobs`].
    pub(crate) fn with_archive(mut self, archive: Option<(ordain_archive::Link, archive::Buffers)>) -> Self {
        if let Some((link, buffers)) = archive {
            self.archive.resume(&mut self.replica, &mut self.out, self.readers.cache(), link, buffers);
        }
        self
    }

    /// Sets what is done about slow servers.
    pub(crate) fn with_slow_policy(mut self, policy: Policy) -> Self {
        self.replica.set_slow_policy(policy);
        self
    }

    /// Makes the role, whose worker has this sleeper, take its rights and new keys from `reload`.
    pub(crate) fn reloading(mut self, reload: &mut Reload, sleeper: &Sleeper) -> Self {
        self.out.guard = reload.guard(sleeper);
        self.readers.denials = reload.denials.link();
        access::give_readers_their_rights(&self.replica, &mut self.readers, &self.out);
        self.authenticator.reload_from(reload.link_order(sleeper));
        self
    }

    pub(crate) fn with_boot_doubt(mut self, boot: BootDoubt) -> Self {
        self.clock.set_boot_doubt(boot);
        self
    }

    pub(crate) fn with_egress(mut self, egress: egress::Egress) -> Self {
        self.out.egress = Some(egress);
        self
    }

    /// Names all the role's sockets. It then answers each peer from the address at which that peer asks.
    pub(crate) fn with_sockets(mut self, sockets: Vec<PeerSocket>) -> Self {
        self.out.sources.set_sockets(sockets, &self.out.peers);
        self
    }

    /// Creates the role and allocates all its memory.
    #[must_use]
    pub fn new(setup: OrderSetup) -> Self {
        let replica = Replica::new(setup.settings.clone());
        Self::with_replica(setup, replica)
    }

    /// Creates the role around `replica`. Optional parts, such as the journal and encryption, begin switched off.
    fn with_replica(setup: OrderSetup, mut replica: Replica<Waiter>) -> Self {
        let OrderSetup { settings, socket, peers, keys, payload_max, read, events, clock, .. } = setup;
        let OrderSetup { done, stop, slow, slice, .. } = setup;
        let clock = Timekeeper::new(clock, peers, keys.current());
        let (requests, replies, readers) = setup.gates.into_iter().map(|to| (to.asked, to.told, to.desk)).collect();
        let me = settings.me;
        let servers = settings.servers;
        // The clock is not trusted until `poll_clock` says so.
        replica.set_clock(false, Span::default());
        let out = Out {
            waiting: Vec::with_capacity(OUT_MAX),
            bytes: vec![0; out_bytes(payload_max)].into_boxed_slice(),
            payload_max,
            egress: None,
            sealer: Sealer::new(keys.current()),
            macs: MacChoice::new(aes_mac::is_accelerated().then(|| keys.current_aes()), me, servers),
            peers,
            sources: Sources::new(socket),
            replies,
            events,
            metrics: setup.counts,
            me,
            others: ServerSet::all(servers).without(me),
            instance: Instance::NONE,
            lost: Instance::NONE,
            forbidden_packet: 0,
            last_heard: 0,
            now: LocalTime::default(),
            clock_view: clock.clock_view(),
            is_second_process: false,
            narrow: ServerSet::EMPTY,
            to_unknown: None,
            slow,
            delivering: None,
            slice: DeliveryBudget::new(slice),
            waits: Waits::default(),
            timings: Timings::new(me, servers),
            relays: relay::Relays::new(),
            anti_replay: AntiReplay::new(),
            journal: None,
            feed: None,
            lookups: archive::lookups::Lookups::new(),
            uploads: uploads::Uploads::new(),
            builder: None,
            guard: Guard::default(),
            tap: None,
        };
        Self {
            replica,
            out,
            intake: requests::Intake::new(requests),
            readers: Readers::new(readers, payload_max, read),
            waiting_reads: backlogs::WaitingReads::new(),
            archive: archive::Archive::new(me, servers),
            saved_instance: setup.kept,
            done,
            stop,
            authenticator: authenticate::Authenticator::new(keys),
            plain: vec![0; PAYLOAD_MAX].into(),
            last_arrival: LocalTime::default(),
            clock,
            addresses: setup.whereabouts,
            pauses: super::timing::pauses::Pauses::new(),
            stopping: stopping::Stopping::default(),
            published: publish_metrics::Published::default(),
            claims: duplicate_id::Claims::default(),
            replay_guard: anti_replay::ReplayGuard::new(),
            journal: journal::JournalProgress::default(),
            ended: None,
        }
    }
}
