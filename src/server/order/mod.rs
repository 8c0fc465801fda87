//! The role `order`: runs the replica on the peer socket, to completion.
//!
//! - `runs` passes clients' requests to the replica.
//! - `outbox` takes the replica's output; `delivery_budget` limits how long one turn delivers.
//! - `peer_queue` sends the datagrams to peers, or hands them to the thread `egress`.
//! - `authenticate` and `anti_replay` check peers' datagrams; `duplicate_id` notices a second process with a member's id.
//! - [`peer_resolver`] tracks the peers' addresses; `source_addresses` chooses our own.
//! - [`queries`] serves readers of the order: queries and subscribers.
//! - `backlogs` shows and changes the registrations of participants; `relay` passes their outcomes on.
//! - `journal` connects the replica to the journal's thread, and `archive` to the archive's.
//! - `spare_ledger` gets and frees the memory for a state transfer.
//! - `publish_metrics` and `wait_timing` produce the role's metrics.
//! - `simulated` runs it in the simulator.
//!
//! **Why.** One thread reads a peer's datagram and sends the resulting frames and headers, without a hand-over, because
//! the one round trip that ordering costs is spent here.
//! **Invariants**: unauthenticated data reaches no parser; a broadcast is sealed once for all peers.
//! **Limits**: at most [`OUT_MAX`] datagrams are queued until the next turn sends them. Further ones are counted and
//! dropped, and the protocol repairs that like network loss.
//! **Not here**: clients (`ingress`), the protocol itself (`protocol`).
use std::net::SocketAddr;
use std::sync::mpsc;

use ordain_engine::backend::{Io, Received, SocketId};
use ordain_engine::link::Outlet;
use ordain_engine::ring::{Consumer, Producer, ring};
use ordain_engine::stop::Stop;
use ordain_engine::vm_generation::Generation;
use ordain_engine::waker::Sleeper;
use ordain_engine::worker::{Now as EngineNow, Role, Turn};
use ordain_journal::thread::Link;
use ordain_keys::accepted::PeerKeys;
use ordain_keys::aes_mac::{self, MacChoice};
use ordain_protocol::epoch_change::Stays;
use ordain_protocol::log::stream::Stream;
use ordain_protocol::replica::{Consent, Event, Now, Replica, Sender, Settings, Stamps, To};
use ordain_protocol::replication::blocked::Blocked;
use ordain_protocol::requests::in_flight::RequestKey;
use ordain_protocol::slow_servers::Policy;
use ordain_protocol::transport::anti_replay::{AntiReplay, Arrival};
use ordain_stats::cells::Run;
use ordain_stats::file::Owner;
use ordain_stats::metrics;
use ordain_types::{Instance, LocalTime, RequestNo, SERVERS_MAX, ServerId, ServerSet, Span, Timestamp, WINDOW};
use ordain_wire::anti_replay::Postmark;
use ordain_wire::archive::ArchiveMessage;
use ordain_wire::client::OpenedSession;
use ordain_wire::encryption::Encryption;
use ordain_wire::{Features, PAYLOAD_MAX, PeerEnvelope, since};

use self::delivery_budget::{LONGEST_ANSWER, Slice};
use self::journal::LastState;
use self::peer_resolver::{At, PeerAddresses};
use self::queries::{ReadRules, ReaderLink, Readers, Source, Standing};
pub(super) use self::source_addresses::PeerSocket;
use self::source_addresses::Sources;
use self::wait_timing::Waits;
use super::key_rotation::{NewKeys, Reload};
use super::messages::{Done, Outgoing, Reply, RequestSlot, SavedInstance, Want};
use super::rights::guard::Guard;
use super::supervisor::DRAIN_MAX;
use super::time::rx_timestamps::ReceiveStamps;
use super::time::sealer::Sealer;
use super::time::{self, ClockView, Timekeeper, UNTRUSTED};

mod access;
mod anti_replay;
#[doc(hidden)]
pub mod archive;
mod authenticate;
mod backlogs;
pub(super) mod delivery_budget;
mod duplicate_id;
pub(super) mod egress;
pub(super) mod journal;
mod outbox;
mod peer_queue;
pub mod peer_resolver;
mod publish_metrics;
pub mod queries;
pub(super) mod relay;
mod runs;
#[doc(hidden)]
pub mod simulated;
mod source_addresses;
pub(super) mod spare_ledger;
mod wait_timing;

/// Maximum number of datagrams queued for the next turn. One PULL is answered with up to 64.
pub const OUT_MAX: usize = 256;
/// The value of the gauge `needed` when this server has stopped together with all others, so nothing is ordered until
/// they are started again.
pub const ENDS_ORDER: u64 = 2;
/// Minimum and maximum time for which a server that is free to end waits for its peers' last entries, beyond the round
/// trip. Servers that get their signals together notice them within the minimum, and so hear of each other.
const LINGER: Span = Span::millis(100);
const LINGER_MAX: Span = Span::secs(1);
/// Maximum number of requests taken in one turn, so that peers' datagrams are read in between.
const TAKE_MAX: usize = 1_024;
/// Maximum interval between turns, even when idle. The service manager treats a server without turns as dead.
pub const TURN_EVERY: Span = Span::millis(100);
/// Number of requests taken between two checks of the free space for answers.
const TOGETHER: usize = 8;
/// Unread datagrams are assumed to be no older than this.
const BACKLOG_MAX: Span = Span::millis(100);

/// The destination of an answer: the ingress and the client.
#[derive(Clone, Copy, Debug)]
pub struct Waiter {
    ingress: u8,
    reply: Reply,
}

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

/// What decides whether a request of this turn reaches the replica.
#[derive(Clone, Copy)]
struct Rules {
    /// The instance is saved on disk, so numbers may be assigned.
    may_number: bool,
    payload_max: usize,
}

/// The role.
pub struct Order {
    replica: Replica<Waiter>,
    out: Out,
    requests: Vec<Consumer<RequestSlot>>,
    readers: Readers,
    waiting_reads: backlogs::WaitingReads,
    archive: Box<archive::Archive>,
    saved_instance: SavedInstance,
    done: Done,
    stop: Stop,
    keys: PeerKeys,
    new_keys: NewKeys<PeerKeys>,
    encryption: Encryption,
    /// The messages of a decrypted datagram.
    plain: Box<[u8]>,
    payload_max: usize,
    /// When the most recently read datagram arrived at this host.
    received: LocalTime,
    clock: Timekeeper,
    addresses: PeerAddresses,
    /// After a stop request: since when the order does not need this server, and whether that is because all stop.
    free_since: Option<(LocalTime, bool)>,
    published: publish_metrics::Published,
    claims: [duplicate_id::Claim; SERVERS_MAX],
    replies: anti_replay::Replies,
    generation: Option<Generation>,
    /// What the replica knows of the journal's thread: the synced bytes, and whether it has failed.
    journal_seen: (u64, bool),
    /// How many entries are delivered, and since when.
    delivered: (u64, LocalTime),
    ended: Option<mpsc::Sender<LastState>>,
}

/// Where the replica's output goes: datagrams wait here until the turn sends them.
struct Out {
    /// Each queued datagram's destination, whether it probes the path MTU, and its start and end in `bytes`.
    waiting: Vec<(To, bool, usize, usize)>,
    bytes: Box<[u8]>,
    /// The longest datagram, and the thread that sends them under load, if there is one.
    payload_max: usize,
    egress: Option<egress::Egress>,
    sealer: Sealer,
    macs: MacChoice,
    peers: [Option<SocketAddr>; SERVERS_MAX],
    sources: Sources,
    replies: Vec<Outlet<Outgoing>>,
    events: Producer<Option<Event>>,
    metrics: Owner<metrics::Order>,
    me: ServerId,
    others: ServerSet,
    /// The instance that answers carry.
    instance: Instance,
    /// The lost instance, if any. Refusals name it.
    lost: Instance,
    /// The packet that `forbidden` is about to answer.
    forbidden_packet: u32,
    /// The peer heard last in this turn, which gets each datagram first. At light load it wrote the frame that is being
    /// acknowledged and its client is waiting, so it should wake before the other peers.
    heard: u32,
    /// The turn's time.
    now: LocalTime,
    /// Cluster time.
    clock_view: ClockView,
    /// Whether a datagram came from a second process of a running server.
    second: bool,
    /// The peers whose path MTU is lower than configured.
    narrow: ServerSet,
    /// The index, socket and destination of a queued datagram that goes to an address of no known server.
    to_unknown: Option<(usize, SocketId, SocketAddr)>,
    /// Extra busy-wait time per ordered entry.
    slow: Span,
    /// The turn's cluster time. It is set while the replica delivers, when answers are for entries just ordered.
    delivering: Option<Timestamp>,
    slice: Slice,
    waits: Waits,
    relays: Box<relay::Relays>,
    anti_replay: AntiReplay<SocketAddr>,
    journal: Option<Link>,
    /// The first is there if this server's archive is on, and the second also if only a peer's is.
    feed: Option<Box<archive::feed::Feed>>,
    late: Option<archive::retries::LateRetries>,
    builder: Option<spare_ledger::LedgerBuilder>,
    guard: Guard,
    tap: Option<Box<dyn simulated::Tap>>,
}

impl Order {
    /// Sets what is done about slow servers.
    pub(super) fn with_slow_policy(mut self, policy: Policy) -> Self {
        self.replica.set_slow_policy(policy);
        self
    }

    /// Makes the role, whose worker has this sleeper, take its rights and new keys from `reload`.
    pub(super) fn reloading(mut self, reload: &mut Reload, sleeper: &Sleeper) -> Self {
        self.out.guard = reload.guard(sleeper);
        self.readers.denials = reload.denials.link();
        self.give_readers_their_rights();
        Self { new_keys: reload.link_order(sleeper), ..self }
    }

    pub(super) fn with_egress(mut self, egress: egress::Egress) -> Self {
        self.out.egress = Some(egress);
        self
    }

    /// Names all the role's sockets. It then answers each peer from the address at which that peer asks.
    pub(super) fn with_sockets(mut self, sockets: Vec<PeerSocket>) -> Self {
        self.out.sources.set_sockets(sockets, &self.out.peers);
        self
    }

    /// Creates the role and allocates all its memory.
    #[must_use]
    pub fn new(setup: OrderSetup) -> Self {
        let replica = Replica::new(setup.settings.clone());
        Self::with_replica(setup, replica)
    }

    fn with_replica(setup: OrderSetup, mut replica: Replica<Waiter>) -> Self {
        let OrderSetup { settings, socket, peers, keys, payload_max, read, events, clock, .. } = setup;
        let OrderSetup { done, stop, slow, slice, .. } = setup;
        let clock = Timekeeper::new(clock, peers, keys.current());
        let (requests, replies, readers) = setup.gates.into_iter().map(|to| (to.asked, to.told, to.desk)).collect();
        let (me, servers) = (settings.me, settings.servers);
        replica.set_clock(false, Span::default());
        replica.consent_to_runs(Consent::IfNew);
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
            heard: 0,
            now: LocalTime::default(),
            clock_view: clock.dial(),
            second: false,
            narrow: ServerSet::EMPTY,
            to_unknown: None,
            slow,
            delivering: None,
            slice: Slice::new(slice),
            waits: Waits::default(),
            relays: relay::Relays::new(),
            anti_replay: AntiReplay::new(),
            journal: None,
            feed: None,
            late: None,
            builder: None,
            guard: Guard::default(),
            tap: None,
        };
        Self {
            replica,
            out,
            requests,
            readers: Readers::new(readers, payload_max, read),
            waiting_reads: backlogs::WaitingReads::new(),
            archive: archive::Archive::new(me, servers),
            saved_instance: setup.kept,
            done,
            stop,
            keys,
            new_keys: ring(1).1,
            encryption: Encryption::Off,
            plain: vec![0; PAYLOAD_MAX].into(),
            payload_max,
            received: LocalTime::default(),
            clock,
            addresses: setup.whereabouts,
            free_since: None,
            published: publish_metrics::Published::default(),
            claims: Default::default(),
            replies: anti_replay::Replies::new(),
            generation: None,
            journal_seen: (0, false),
            delivered: Default::default(),
            ended: None,
        }
    }

    /// Switches to a peer's new address, if one has moved.
    fn set_address(&mut self, moved: Option<At>, now: LocalTime) {
        let Some((at, address)) = moved else { return };
        self.out.peers[at] = Some(address);
        self.out.sources.aim(at, address.ip(), now);
        self.clock.place(at, address);
    }

    fn has_requests(&self) -> bool {
        self.requests.iter().any(|ring| !ring.is_empty())
    }

    fn take_requests(&mut self, now: Now) -> usize {
        let rules = Rules { may_number: self.may_number(), payload_max: self.payload_max };
        let Self { replica, out, requests, .. } = self;
        out.instance = replica.instance();
        out.lost = if replica.is_lost() { replica.instance() } else { Instance::NONE };
        if rules.may_number {
            replica.poll_runs(now);
        }
        let (mut taken, mut arrivals) = (0, Run::default());
        for (ingress, ring) in requests.iter_mut().enumerate() {
            let depth = wide(ring.len());
            if let (Some(last), Some(most)) =
                (out.metrics.asked_depth.get(ingress), out.metrics.asked_high.get(ingress))
            {
                last.set(depth);
                most.raise(depth);
            }
            let ingress = u8::try_from(ingress).unwrap_or(u8::MAX);
            let mut left = ring.len().min(TAKE_MAX);
            // Take small batches, as long as the reply ring could hold an immediate answer to every request.
            while left > 0
                && let Some(replies) = out.replies.get_mut(usize::from(ingress))
            {
                let most = [TOGETHER, 1].into_iter().find(|most| replies.has_room(most * LONGEST_ANSWER));
                let got = ring.pop_weighted(most.unwrap_or(0).min(left), |slot| {
                    arrivals.add_n(slot.at, slot.count().into(), |at, count| {
                        waited(replica, now.local.since(at), count, out)
                    });
                    take(replica, now, slot, Waiter { ingress, reply: slot.reply }, rules, out);
                    slot.count().into()
                });
                if got == 0 {
                    break;
                }
                (left, taken) = (left.saturating_sub(got), taken + got);
            }
        }
        arrivals.end(|at, count| waited(replica, now.local.since(at), count, out));
        out.metrics.under_way_high.raise(wide(replica.under_way()));
        taken
    }

    /// At very light load, sends the turn's frames and headers at once, so that peers wake while this server finishes
    /// its turn. Returns their number. Measured at 1,000 requests a second on an idle host: without this, p50 is 4 %
    /// higher and p99 13 %. On a busy host it makes no difference.
    fn hurry(&mut self, io: &mut dyn Io) -> usize {
        if self.out.waiting.is_empty() || !self.replica.is_nearly_idle() {
            return 0;
        }
        self.out.narrow = ServerSet::from_bits(self.replica.narrow_paths());
        let sent = self.out.send(io);
        io.hurry();
        sent
    }

    /// Returns the work done, and when more is due. `is_prompt`: the replica was told of the readers before its turn.
    #[inline(never)]
    fn serve_readers(&mut self, now: Now, is_prompt: bool) -> (usize, LocalTime) {
        let replica = &self.replica;
        let standing = Standing {
            instance: replica.instance(),
            is_member: replica.is_member(),
            is_stalled: !replica.has_quorum(now) || replica.is_catching_up() || replica.steps_aside(),
            is_draining: replica.is_draining(),
        };
        let stale_until = if is_prompt { replica.catches_up_until(now.local) } else { Some(now.local) };
        let served = self.readers.turn(Source { ledger: replica.ledger(), standing, stale_until }, now.local);
        if self.readers.has_backups() {
            self.readers.serve_backups(&mut self.replica, now.local);
        }
        served
    }

    /// Handles a peer's clock datagram. Ignores one from another instance, or sent by another cluster by mistake.
    #[inline(never)]
    fn clock_datagram(&mut self, from: Sender, body: &[u8], came: ReceiveStamps) {
        let mine = self.replica.sender();
        let known = mine.instance != Instance::NONE && from.instance == mine.instance;
        if !known || !self.clock.has_peer(from.server) {
            return;
        }
        if self.clock.datagram(from, mine, self.out.anti_replay.marker(), body, came) {
            self.out.clock_view = self.clock.dial();
        } else {
            self.out.metrics.clock_refused.add(1);
        }
    }

    /// Runs the timekeeper's turn, after all other work; its datagrams leave at once. Returns when its next turn is
    /// due.
    fn poll_clock(&mut self, now: EngineNow) -> LocalTime {
        if let Some(again) = self.clock.rests_until(now) {
            return again;
        }
        self.clock.not_before(self.replica.hlc().max(self.replica.ledger().time()));
        let again =
            self.clock.turn(now, self.replica.sender(), self.out.anti_replay.marker(), self.replica.is_member());
        self.out.clock_view = self.clock.dial();
        // Only servers with open streams stamp entries.
        let writers = self.replica.configuration().map_or(ServerSet::from_bits(u8::MAX), |held| held.writers());
        self.replica.set_clock(self.out.clock_view.is_trusted(), self.clock.pairwise_among(now, writers));
        let told = self.clock.tell_wall(now, self.replica.sender(), &mut self.out);
        // What is queued leaves with the next turn.
        if told.is_empty() { again } else { LocalTime::default() }
    }

    /// The time up to which all input has been read: now, or the arrival of the last datagram read if more input is
    /// pending. That input may be on other sockets, so the result is at most [`BACKLOG_MAX`] ago.
    fn heard(&self, now: EngineNow, more_input: bool) -> LocalTime {
        if !more_input {
            return now.read;
        }
        let lag = now.local.since(self.received).min(BACKLOG_MAX);
        LocalTime::new(now.local.get().saturating_sub(lag.get())).min(now.read)
    }

    /// Whether the role may end: a stop was requested, and the order does not need this server (R-LEAVE). It then waits
    /// up to [`DRAIN_MAX`] for its clients' answers, and up to [`LINGER_MAX`] until no peer's entry waits here.
    fn is_done(&mut self, now: Now) -> bool {
        if !self.replica.is_draining() {
            return false;
        }
        if self.replica.configuration().is_none() || self.replica.is_lost() {
            // Either there is nothing to finish, or it can never be finished.
            self.out.metrics.needed.set(0);
            return true;
        }
        let is_needed = self.replica.stays(now) != Stays::No;
        self.out.metrics.needed.set(u64::from(is_needed));
        if is_needed {
            self.free_since = None;
            return false;
        }
        // When all turn out to stop, linger anew: the others must hear from this server after that.
        let ends_order = self.replica.ends_order();
        self.free_since.take_if(|(_, ended)| *ended != ends_order);
        let free_since = self.free_since.get_or_insert((now.local, ends_order)).0;
        let since = now.local.since(free_since.plus(self.replica.max_round_trip(now.local)));
        let complete = self.replica.streams().iter().all(Stream::is_complete);
        let is_quiet = complete && self.replica.blocked() == Blocked::Nothing;
        let linger = if is_quiet { LINGER } else { LINGER_MAX };
        since >= if self.replica.is_drained() { linger } else { DRAIN_MAX }
    }

    #[cold]
    fn finish(&mut self, began: EngineNow, now: Now) -> Turn {
        // The stop may have been requested since the metrics were published.
        self.publish_when_due(began, now);
        if self.replica.ends_order() {
            self.out.metrics.needed.set(ENDS_ORDER);
        }
        // Set this before the wake-up so that ingress sees it: there may be no later datagram to wake ingress.
        self.done.set();
        self.out.replies.iter().for_each(Outlet::wake);
        Turn::FINISHED
    }

    /// Nothing may be numbered until the instance is saved on disk. Cluster time or a guess at it must also be known,
    /// or new sessions would get a creation time that is too old.
    fn may_number(&self) -> bool {
        self.saved_instance.get() == self.replica.instance() && self.clock.is_known()
    }
}

fn wide(count: usize) -> u64 {
    u64::try_from(count).unwrap_or(u64::MAX)
}

/// Records how long `count` requests have waited in their ring.
fn waited(replica: &mut Replica<Waiter>, wait: Span, count: u32, out: &Out) {
    out.metrics.ring_wait_ns.record_n(wait.get(), count.into());
    replica.flow().all_waited(wait, count);
}

/// Handles one client request, or a run of them.
#[inline(always)]
fn take(
    replica: &mut Replica<Waiter>,
    now: Now,
    slot: &RequestSlot,
    waiter: Waiter,
    Rules { may_number, payload_max }: Rules,
    out: &mut Out,
) {
    match slot.want {
        Want::End if may_number => replica.end_session(now, slot.reply.principal, slot.reply.session),
        Want::End => {}
        Want::Relay if !may_number => {}
        _ if !may_number => refuse(replica, slot, waiter, out),
        Want::Open => open(replica, now, slot, waiter, payload_max, out),
        Want::Relay => out.on_relay(replica, now, slot.payload(), waiter),
        Want::Place => runs::submit(replica, now, slot, waiter, out),
    }
}

/// Refuses requests because this server is not a member yet, or no longer.
fn refuse(replica: &mut Replica<Waiter>, slot: &RequestSlot, waiter: Waiter, out: &mut Out) {
    let Reply { principal, session, .. } = slot.reply;
    let request = if slot.want == Want::Open { RequestNo::default() } else { slot.request() };
    for request in (0..slot.count()).map(|steps| RequestNo::new(request.get() + u64::from(steps))) {
        replica.turn_away(RequestKey { principal, session, request }, waiter, out);
    }
}

fn open(
    replica: &mut Replica<Waiter>,
    now: Now,
    slot: &RequestSlot,
    mut waiter: Waiter,
    payload_max: usize,
    out: &mut Out,
) {
    let Some(session) = replica.open_session(now).filter(|_| !replica.is_lost()) else {
        return refuse(replica, slot, waiter, out);
    };
    let sender = replica.sender();
    let servers = replica.configuration().map_or(0, |held| u8::try_from(held.servers()).unwrap_or(0));
    let message = OpenedSession {
        nonce: slot.number,
        session,
        window: u16::try_from(WINDOW).unwrap_or(u16::MAX),
        payload_max: u16::try_from(payload_max).unwrap_or(u16::MAX),
        // Credits travel in the envelope. Version 1 clients do not read them there, and their excess is refused.
        credit: u32::MAX,
        server: sender.server.id(),
        servers,
    };
    replica.flow().name(now.local, slot.reply.principal, slot.payload());
    let grant = replica.flow().grant_of(slot.reply.principal);
    if slot.reply.extras.reads_since() {
        waiter.reply.session = since::as_session(replica.last_given());
    }
    let history = slot.landmark().map(|asked| replica.history_for(now, slot.instance, *asked));
    out.reply(waiter, sender.instance, grant, |body| {
        let fits = history.map_or(Ok(()), |it| it.put(body, replica.ledger().ancestry())).and(message.put(body));
        debug_assert!(fits.is_ok(), "an OPENED fits every slot");
    });
}

impl Order {
    /// Handles a peer's authentic datagram.
    #[inline(always)]
    fn on_opened(&mut self, now: EngineNow, got: &Received<'_>, envelope: PeerEnvelope, body: &[u8]) {
        let speaks = Features::of(got.data);
        let from = Sender { server: envelope.from, incarnation: envelope.inc, instance: envelope.instance, speaks };
        let came = ReceiveStamps { kernel: got.stamp, device: got.device_stamp };
        let (engine, age) = (now, self.clock.age(came, now));
        let (postmark, since) =
            (Postmark::of(got.data, &envelope), LocalTime::new(now.local.get().saturating_sub(age.get())));
        let arrival = Arrival { from, postmark, source: got.from, came: since, body };
        if !self.is_fresh(now.local, &arrival, got.socket) {
            return;
        }
        if Timekeeper::is_its(body) {
            return self.clock_datagram(from, body, came);
        } else if ArchiveMessage::is_in(body) {
            return self.archive_datagram(from, body, arrival.came);
        }
        self.received = arrival.came;
        self.out.macs.note(now.local, from.server, from.features());
        self.out.sealer.note(from.server, from.features());
        let at = envelope.from.index();
        self.out.sources.on_datagram(envelope.from, got.socket, got.from, from.features(), now.local);
        let clock_view = self.clock.dial();
        let now = Now { clock: clock_view.at(now.oscillator), local: now.local, heard: now.local };
        let received = if age == Span::default() { now.clock } else { clock_view.ago(engine.oscillator, age) };
        let stamps = Stamps { sent: envelope.sent, received };
        self.out.heard = envelope.from.byte().into();
        let waiting = self.out.waiting.len();
        let lives = self.replica.datagram(now, from, stamps, body, &mut self.out);
        // Before the first configuration, `lives` is true for every datagram and proves nothing.
        let is_news = lives && self.replica.configuration().is_some();
        if self.is_at_source(now.local, &arrival, got.socket) {
            let moved = self.addresses.came(got.from, (envelope.from, envelope.inc, envelope.sent), is_news, now.local);
            self.set_address(moved, now.local);
        }
        if lives {
            self.clock.note_release(from);
            self.clock.heard(engine, envelope.from, envelope.inc, envelope.sent, envelope.eps_ns);
            let metrics = &self.out.metrics;
            metrics.heard_ns[at].set(now.local.get());
            self.claims[at].member_heard = now.local;
            // Nobody echoes an heir.
            let hears = if self.replica.is_heir() { now.local } else { self.replica.last_heard_by(envelope.from) };
            metrics.hears_ns[at].set(hears.get());
            if clock_view.is_trusted() && envelope.eps_ns != UNTRUSTED {
                metrics.delay_ns[at].record(received.since(envelope.sent).get());
            }
        } else if !self.note_heir(from, now) {
            self.note_claim(from, got.from, now.local);
        }
        if self.out.peers[at].is_none() && self.out.waiting.len() > waiting {
            // A server that is not in this configuration gets the reply at its source address. At most once per turn,
            // as for a second process.
            self.out.to_unknown.get_or_insert((waiting, got.socket, got.from));
        }
        if std::mem::take(&mut self.out.second) {
            self.out.send_exclusion(self.replica.sender(), envelope.from, got.socket, got.from);
        }
    }
}

impl Role for Order {
    fn name(&self) -> &'static str {
        "order"
    }

    fn datagram(&mut self, now: EngineNow, got: Received<'_>) {
        let mut plain = std::mem::take(&mut self.plain);
        if let Some((envelope, body)) = self.open(&got, &mut plain) {
            self.on_opened(now, &got, envelope, body);
        }
        self.plain = plain;
    }

    fn may_have_work(&self) -> bool {
        self.has_requests()
            || self.readers.has_requests()
            || self.stop.is_requested()
            || self.has_journal_news()
            || self.has_archive_news()
    }

    fn end(mut self: Box<Self>) {
        self.finish_archive();
        if let Some(ended) = self.ended {
            let _nobody_may_want_it = ended.send(LastState { replica: self.replica, link: self.out.journal });
        }
    }

    fn turn(&mut self, now: EngineNow, more_input: bool, io: &mut dyn Io) -> Turn {
        let began = now;
        self.take_keys();
        self.take_rights(now.local);
        self.clock.look(began);
        let moved = self.addresses.looked_up(now.local);
        self.set_address(moved, now.local);
        self.out.sources.apply(io, &mut self.clock);
        let now =
            Now { clock: self.clock.dial().at(now.oscillator), local: now.local, heard: self.heard(now, more_input) };
        if self.stop.is_requested() {
            if self.stop.is_with_all() { self.replica.drain_with_all() } else { self.replica.drain() }
        }
        self.out.now = now.local;
        self.poll_anti_replay(now.local, io);
        if self.has_journal_news() {
            self.take_journal_news(now.local);
        }
        if self.has_archive_news() {
            self.take_archive_news(now);
        }
        let taken = self.take_requests(now);
        let more = more_input || self.has_requests();
        if self.replica.under_way() > 0 {
            self.out.waits.look(now.clock, &self.replica);
        }
        let has_readers = !self.readers.is_idle();
        let is_prompt = has_readers && self.readers.needs_prompt_acks(now.local);
        if is_prompt {
            self.replica.note_reader(now.local);
        }
        self.out.delivering = Some(now.clock);
        let wake = self.replica.begin_turn(now, more, &mut self.out);
        // Before anything is sent: the disk takes longer than the network.
        self.out.flush_journal();
        let hurried = if more { 0 } else { self.hurry(io) };
        let wake = self.replica.end_turn(now, wake, &mut self.out);
        self.out.flush_journal();
        self.out.narrow = ServerSet::from_bits(self.replica.narrow_paths());
        self.out.delivering = None;
        self.out.waits.end_turn(now.clock, &self.out.metrics);
        let delivered = self.out.slice.end();
        if let Some((busy, count)) = delivered {
            self.replica.note_work(busy, count);
        }
        let sent = hurried + self.out.send(io);
        // After the protocol, so that no reader delays a frame that is ready.
        let (read, wake_readers) = if has_readers {
            self.serve_readers(now, is_prompt)
        } else {
            (0, if self.readers.has_requests() { now.local } else { LocalTime::NEVER })
        };
        let has_backlogs = read > 0 || !self.waiting_reads.is_empty();
        let wake = if has_backlogs && self.serve_backlogs(now) { LocalTime::default() } else { wake };
        let wake_archive = self.poll_archive(now, began.oscillator);
        let wake_clock = self.poll_clock(began);
        let wake = wake.min(wake_archive).min(wake_clock).min(self.publish_when_due(began, now));
        if self.is_done(now) {
            return self.finish(began, now);
        }
        self.out.replies.iter_mut().for_each(Outlet::flush);
        self.out.metrics.turns.add(1);
        let wake = wake.min(wake_readers).min(now.local.plus(TURN_EVERY));
        let delivered = delivered.map_or(0, |(_, count)| usize::try_from(count).unwrap_or(0));
        // These two ask for the next turn at once only after they have queued something.
        let queued = usize::from(wake_archive.min(wake_clock) == LocalTime::default());
        Turn::new(taken + sent + read + delivered + queued, if more { LocalTime::default() } else { wake })
    }
}

#[doc(hidden)]
pub use {IngressLink as Gate, OrderSetup as Parts};
