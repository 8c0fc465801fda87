//! Keeps cluster time in a running server, by feeding the pure clock the most exact readings that the kernel offers.
//! [`rx_timestamps`] converts the kernel's and the device's timestamps for it, and `boot` says whether the wall clock
//! is to be doubted.
//!
//! **Readings.** The oscillator is `CLOCK_MONOTONIC_RAW`, which nothing steers, plus any faults from `clock.test`. A
//! received datagram is stamped by the device or the kernel ([`Stamps`]), or else when it is read. A sent datagram is
//! stamped by the kernel if possible, or else just before sending. All errors only widen the bound.
//! **Where.** It runs in the `order` role, whose socket receives the peers' datagrams. The kernel stamps them, so a
//! separate thread would gain nothing, and the exchange costs a thousandth of a processor.
//! **Invariants**: clock requests and replies are sent at once, through a separate socket ([`TxTimestampSocket`]).
//! **Not here**: which server to follow and which readings to trust (`clock`).

pub(crate) mod boot;
pub mod rx_timestamps;
pub(crate) mod sealer;

use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{Ordering, fence};

use ordain_clock::fault_injection::Hook;
use ordain_clock::line::Line;
use ordain_clock::machine::{self, Clock, Now as ClockNow, Role};
use ordain_engine::tx_timestamps::TxTimestampSocket;
use ordain_engine::worker::Now as EngineNow;
use ordain_os::{clock, simulated};
use ordain_protocol::replica::{Outbox, Sender, To};
use ordain_protocol::transport::anti_replay::Marker;
use ordain_stats::file::Owner;
use ordain_stats::metrics;
use ordain_stats::warnings::SyncWait;
use ordain_types::{Incarnation, Instance, LocalTime, Reading, SERVERS_MAX, ServerId, ServerSet, Span, Timestamp};
use ordain_wire::anti_replay::Postmark;
use ordain_wire::auth::PeerKey;
use ordain_wire::clock::{ClockMessage, DelayRequest, FollowUp, Wall, WallTrust};
use ordain_wire::envelope::{PeerMac, seal_marked};
use ordain_wire::peer::{PeerMessage, messages};
use ordain_wire::{BodyWriter, ENVELOPE_LEN, OVERHEAD, PeerEnvelope};

use self::boot::BootDoubt;
use self::rx_timestamps::{ReceiveStamps, Stamps};
use self::sealer::Sealer;
use crate::host::addresses::NOWHERE;

/// How long the [`ClockView`] stays valid after an update. An idle server sleeps as long.
const VIEW_VALID_FOR: Span = Span::millis(20);
/// A time that has always passed.
const AT_ONCE: LocalTime = LocalTime::new(0);
/// Longest body of the clock's messages.
const BODY_MAX: usize = 64;
/// The value of an envelope's eps that means "not trusted".
pub const UNTRUSTED: u32 = u32::MAX;

/// Everything needed to create a timekeeper.
#[derive(Debug)]
pub struct TimekeeperSetup {
    /// The pure clock's settings.
    pub settings: machine::Settings,
    /// The oscillator's faults.
    pub hook: Hook,
    /// The source of datagram timestamps.
    pub stamps: Stamps,
    /// The socket that sends and stamps the clock's datagrams; `None` if there is no peer.
    pub socket: Option<TxTimestampSocket>,
    /// Where to publish cluster time at every change, if enabled.
    pub shown: Option<Owner<metrics::ClockProbe>>,
}

/// A read-only copy of the clock's state, from which cluster time is computed.
#[derive(Clone, Copy, Debug, Default)]
pub struct ClockView {
    faults: Hook,
    line: Option<Line>,
    floor: Option<(Timestamp, Reading)>,
    /// The error bound at the last update, the time of that update, and the bound's growth rate in 1e-9.
    eps_ns: u32,
    updated_at: Reading,
    aging_ppb: i64,
}

impl ClockView {
    /// Timestamps, numbers and seals a datagram to peers whose body is in place. Returns its length.
    pub fn seal(
        &self,
        marker: &mut Marker,
        buf: &mut [u8],
        sender: Sender,
        to: Option<ServerId>,
        body_len: usize,
        key: &impl PeerMac,
    ) -> usize {
        let (envelope, postmark) = self.envelope(marker, sender, to);
        seal_marked(buf, &envelope, sender.speaks, postmark, body_len, key)
    }

    #[inline(always)]
    fn envelope(&self, marker: &mut Marker, sender: Sender, to: Option<ServerId>) -> (PeerEnvelope, Postmark) {
        let now = clock::oscillator();
        let mark = marker.mark(self.at(now), self.is_trusted());
        let eps_ns = self.eps_at(now);
        let Sender { server, incarnation, instance, .. } = sender;
        let envelope = PeerEnvelope { from: server, instance, inc: incarnation, sent: mark.sent, eps_ns };
        (envelope, Postmark { to, mark })
    }

    /// The error bound at `host`. It grows with the time since the last update.
    pub(super) fn eps_at(&self, host: Reading) -> u32 {
        if self.eps_ns == UNTRUSTED {
            return UNTRUSTED;
        }
        let more = aged(host.since(self.updated_at), self.aging_ppb);
        u32::try_from(u64::from(self.eps_ns).saturating_add(more)).unwrap_or(UNTRUSTED).min(UNTRUSTED - 1)
    }

    /// Cluster time at the oscillator reading `host`. If the clock is not trusted, a time that is certainly past, or
    /// the servers' guess; zero while there is neither.
    #[inline]
    #[must_use]
    pub fn at(&self, host: Reading) -> Timestamp {
        let here = self.faults.reading(host);
        match (self.line, self.floor) {
            (Some(line), _) => line.at(here),
            (None, Some((sent, at))) => sent.plus(here.since(at)),
            (None, None) => Timestamp::default(),
        }
    }

    /// Cluster time `age` before the oscillator reading `host`.
    #[must_use]
    pub fn ago(&self, host: Reading, age: Span) -> Timestamp {
        self.at(Reading::new(host.get().saturating_sub(age.get())))
    }

    /// Whether cluster time is known at all.
    #[must_use]
    pub fn is_known(&self) -> bool {
        self.line.is_some() || self.floor.is_some()
    }

    /// Whether it is trusted.
    #[must_use]
    pub fn is_trusted(&self) -> bool {
        self.line.is_some()
    }
}

/// How much an error bound grows during `span`, at a rate of `ppb` (in 1e-9).
fn aged(span: Span, ppb: i64) -> u64 {
    // Beyond 18 s a bound says nothing anyway.
    span.get().checked_mul(ppb.unsigned_abs()).map_or(u64::MAX, |grown| grown / 1_000_000_000)
}

/// The clock of a running server.
pub struct Timekeeper {
    clock: Clock,
    /// Adds the faults of `clock.test`, if any, to a reading of the host's oscillator.
    faults: Hook,
    stamps: Stamps,
    socket: Option<TxTimestampSocket>,
    shown: Option<Owner<metrics::ClockProbe>>,
    peers: [Option<SocketAddr>; SERVERS_MAX],
    /// The address of this host from which each peer is sent to.
    sources: [Option<IpAddr>; SERVERS_MAX],
    pub(super) sealer: Sealer,
    me: ServerId,
    /// The error bound that each peer last stated, and when that peer was heard.
    peer_error_bounds: [(u32, LocalTime); SERVERS_MAX],
    live_for: Span,
    view: ClockView,
    /// When the view expires, and when the clock's next turn is due.
    view_valid_until: Reading,
    next_turn_at: LocalTime,
    /// Whether cluster time has ever been known.
    known: bool,
    /// Whether sent datagrams have got kernel timestamps.
    has_tx_timestamps: bool,
    /// Whether received datagrams have carried kernel timestamps.
    has_rx_timestamps: bool,
    /// The simulator sets cluster time.
    is_set_by_simulator: bool,
    boot: BootDoubt,
}

impl Timekeeper {
    /// A clock that knows nothing yet.
    #[must_use]
    pub fn new(setup: TimekeeperSetup, peers: [Option<SocketAddr>; SERVERS_MAX], key: PeerKey) -> Self {
        let TimekeeperSetup { settings, hook, stamps, socket, shown } = setup;
        Self {
            clock: Clock::new(settings),
            faults: hook,
            stamps,
            socket,
            shown,
            peers,
            sources: [None; SERVERS_MAX],
            sealer: Sealer::new(key),
            me: settings.me,
            peer_error_bounds: [(UNTRUSTED, LocalTime::default()); SERVERS_MAX],
            live_for: Span::new(4 * settings.silence.get()),
            view: ClockView { faults: hook, eps_ns: UNTRUSTED, ..ClockView::default() },
            view_valid_until: Reading::default(),
            next_turn_at: AT_ONCE,
            known: false,
            has_tx_timestamps: false,
            has_rx_timestamps: false,
            is_set_by_simulator: false,
            boot: BootDoubt::default(),
        }
    }

    /// A copy of the clock's state, for reading cluster time.
    #[must_use]
    pub fn clock_view(&self) -> ClockView {
        self.view
    }

    /// Whether cluster time, or a guess at it, was known here at any time.
    #[must_use]
    pub fn is_known(&self) -> bool {
        self.known
    }

    /// Has cluster time wait, just after a boot, for wall clocks to be synchronised.
    pub(super) fn set_boot_doubt(&mut self, boot: BootDoubt) {
        self.boot = boot;
        self.clock.set_sync_wait(boot.wait);
        self.clock.set_wall_trust(boot.trust());
    }

    /// Lets the waits for wall clocks begin, before the servers are members.
    pub(super) fn note_majority_in_touch(&mut self, now: EngineNow) {
        self.clock.note_majority_in_touch(self.faults.reading(now.oscillator));
    }

    /// Ends the doubt about the wall clock once that is synchronised. It matters only until cluster time is known.
    fn poll_boot_doubt(&mut self, now: Reading) {
        if self.known || self.boot.trust() == WallTrust::Trusted {
            return;
        }
        self.boot.poll(now);
        // The last sample may be from before the clock was set, and must not go out as trusted.
        self.stamps.sample_wall();
        self.clock.set_wall_trust(self.boot.trust());
    }

    fn sync_wait(&self) -> SyncWait {
        if !self.clock.has_awaited_sync() {
            SyncWait::None
        } else if !self.known {
            SyncWait::Waiting
        } else if self.boot.trust() == WallTrust::Doubted {
            SyncWait::EndedUnsynchronised
        } else {
            SyncWait::None
        }
    }

    /// Records a timestamp that the order has reached, for the start of cluster time.
    pub(super) fn not_before(&mut self, reached: Timestamp) {
        self.clock.set_not_before(reached);
    }

    /// Shows this time from the reading `host` on, as exact, and synchronizes no more.
    pub(super) fn set_simulated_time(&mut self, host: Reading, time: Timestamp) {
        let line = Some(Line::through(self.faults.reading(host), time, 0));
        self.view = ClockView { line, ..ClockView::default() };
        self.known = true;
        self.is_set_by_simulator = true;
        self.next_turn_at = LocalTime::NEVER;
        self.view_valid_until = Reading::new(u64::MAX);
    }

    /// The role of a trusted clock, and how often it has lost trust or taken another reference.
    pub(super) fn trusted_role(&self) -> Option<(Role, u64)> {
        let counted = self.clock.counters();
        self.clock.is_trusted().then(|| (self.clock.role(), counted.losses + counted.handovers))
    }

    pub(super) fn send_from(&mut self, sources: [Option<IpAddr>; SERVERS_MAX]) {
        self.sources = sources;
    }

    /// Updates a peer's address.
    pub fn set_address(&mut self, at: usize, address: SocketAddr) {
        self.peers[at] = Some(address);
    }

    /// Whether `server` is a peer of this server.
    #[must_use]
    pub fn has_peer(&self, server: ServerId) -> bool {
        self.peers.get(server.index()).is_some_and(Option::is_some)
    }

    /// Samples the other clocks. Called at the start of a turn.
    pub fn sample_clocks(&mut self, now: EngineNow) {
        self.stamps.sample_clocks(now.oscillator);
    }

    /// How long ago a datagram arrived according to the kernel; zero if it has no stamp.
    #[must_use]
    pub fn age(&mut self, stamps: ReceiveStamps, now: EngineNow) -> Span {
        self.stamps.age(stamps, now.oscillator)
    }

    /// Records a peer's datagram that is known not to be a replay.
    pub fn on_peer_datagram(&mut self, now: EngineNow, from: ServerId, inc: Incarnation, sent: Timestamp, eps_ns: u32) {
        if let Some(bound) = self.peer_error_bounds.get_mut(from.index()) {
            *bound = (eps_ns, now.local);
        }
        let trusted = eps_ns != UNTRUSTED;
        let here = self.faults.reading(now.oscillator);
        self.clock.on_datagram(here, from, inc, trusted.then_some(sent));
        if !trusted {
            self.clock.on_untrusted_datagram(here, sent);
        }
        // This datagram may give the first idea of cluster time, so the clock does not wait for its timer.
        let has_cluster_time = self.view.is_known();
        if !has_cluster_time {
            self.update_view(now.oscillator);
            self.next_turn_at = AT_ONCE;
        }
    }

    /// What this host's wall clock shows at a reading of its oscillator.
    pub(crate) fn wall(&self, host: Reading) -> Timestamp {
        self.stamps.wall_at(host)
    }

    fn read_clocks(&self, host: Reading) -> ClockNow {
        ClockNow { here: self.faults.reading(host), wall: self.wall(host) }
    }

    /// Queues this host's wall clock for the peers, if that is due. Returns the peers that get it.
    pub(super) fn send_wall_clock<W>(&mut self, now: EngineNow, mine: Sender, out: &mut impl Outbox<W>) -> ServerSet {
        if mine.instance == Instance::NONE || self.is_set_by_simulator {
            return ServerSet::EMPTY;
        }
        let Some((wall, listeners)) = self.clock.poll_wall_clock(self.read_clocks(now.oscillator)) else {
            return ServerSet::EMPTY;
        };
        for server in listeners {
            let mut bytes = [0; BODY_MAX];
            let mut body = BodyWriter::new(&mut bytes);
            wall.put_with(self.boot.trust(), &mut body).expect("a message of the clock is short");
            let len = body.len();
            out.datagram(To::One(server), mine, &bytes[..len]);
        }
        listeners
    }

    /// Whether a body is a clock message.
    #[must_use]
    pub fn is_clock_message(body: &[u8]) -> bool {
        body.first().is_some_and(|kind| ClockMessage::is(*kind) || *kind == Wall::KIND)
    }

    /// Handles a clock datagram from a peer of this instance. Returns false if it is malformed.
    pub fn datagram(
        &mut self,
        from: Sender,
        mine: Sender,
        marker: &mut Marker,
        body: &[u8],
        stamps: ReceiveStamps,
    ) -> bool {
        if let Some((wall, trust)) = Wall::of(body) {
            let (_, received) = self.stamps.arrival_time(stamps);
            self.clock.on_wall_clock(from.server, wall, trust, self.faults.reading(received));
            // The start of cluster time may have waited for this.
            self.next_turn_at = AT_ONCE;
            return true;
        }
        let Some(Ok(PeerMessage::Clock(message))) = messages(body).next() else { return false };
        self.has_rx_timestamps |= stamps.kernel.is_some();
        // `arrival_time` reads the host's oscillator again, since the reading from the start of the turn may precede
        // the datagram's arrival. The clock gets both readings with the faults of `clock.test` added, if there are any.
        let (now, received) = self.stamps.arrival_time(stamps);
        let here = self.faults.reading(now);
        let received = self.faults.reading(received);
        match message {
            ClockMessage::Request(request) => self.answer(from, mine, marker, request, received),
            ClockMessage::Sync(sync) => self.clock.on_reply(here, from.server, from.incarnation, &sync, received),
            ClockMessage::FollowUp(got) => self.clock.on_follow_up(here, from.server, from.incarnation, &got),
        }
        self.update_view(now);
        self.next_turn_at = AT_ONCE;
        true
    }

    /// Answers a peer's request for the time. If the kernel says when the answer left, a follow-up brings that more
    /// exact time.
    fn answer(&mut self, from: Sender, mine: Sender, marker: &mut Marker, request: DelayRequest, received: Reading) {
        let here = self.faults.reading(clock::oscillator());
        let Some(sync) = self.clock.build_reply(here, from.server, from.incarnation, request, received) else { return };
        if let Some(left) = self.send(mine, marker, from.server, ClockMessage::Sync(sync)) {
            let follow = FollowUp { asker: sync.asker, asked: sync.asked, sent: left.max(sync.sent) };
            self.send(mine, marker, from.server, ClockMessage::FollowUp(follow));
        }
    }

    /// Sends a message. Returns a lower bound on the oscillator's reading when it left, from the kernel's timestamp.
    /// `None` if it was not sent, or was sent without a usable timestamp.
    fn send(&mut self, mine: Sender, marker: &mut Marker, to: ServerId, message: ClockMessage) -> Option<Reading> {
        let address = self.peers.get(to.index()).copied().flatten().filter(|address| *address != NOWHERE)?;
        let mut datagram = [0; OVERHEAD + BODY_MAX];
        let mut body = BodyWriter::new(&mut datagram[ENVELOPE_LEN..ENVELOPE_LEN + BODY_MAX]);
        let fits = message.put(&mut body);
        debug_assert!(fits.is_ok(), "a message of the clock is short");
        let len = body.len();
        let len = self.sealer.seal(&self.view, marker, &mut datagram, mine, Some(to), len);
        let Some(socket) = &mut self.socket else {
            return simulated::send(address, &datagram[..len]).map(|sent_at| self.faults.reading(sent_at));
        };
        let stamp = send_stamped(socket, self.sources[to.index()], address, &datagram[..len])?;
        let sent_at = self.stamps.departure_time(stamp)?;
        self.has_tx_timestamps = true;
        Some(self.faults.reading(sent_at))
    }

    /// When the clock's next turn is due, unless it needs one now.
    #[must_use]
    pub fn next_turn_at(&self, now: EngineNow) -> Option<LocalTime> {
        (now.local < self.next_turn_at && now.oscillator < self.view_valid_until).then_some(self.next_turn_at)
    }

    /// Runs the clock's timers, after the protocol. Returns when the next turn is due.
    pub fn turn(&mut self, now: EngineNow, mine: Sender, marker: &mut Marker, is_member: bool) -> LocalTime {
        if mine.instance == Instance::NONE || self.is_set_by_simulator {
            return LocalTime::NEVER;
        }
        self.clock.set_member(mine.incarnation, is_member);
        self.poll_boot_doubt(now.oscillator);
        let turn_began = self.faults.reading(now.oscillator);
        let are_requests_due = self.clock.turn(self.read_clocks(now.oscillator));
        if are_requests_due {
            self.send_delay_requests(mine, marker);
        }
        self.update_view(now.oscillator);
        // The clock's timer counts by the oscillator, and the caller's by the local clock, which may be a thousandth
        // faster. The margin allows for that. If the caller still comes early, another turn follows.
        let wait_ns = self.clock.due().since(turn_began).get();
        let margin_ns = wait_ns / 1_000;
        self.next_turn_at = now.local.plus(Span::new(wait_ns.saturating_add(margin_ns)));
        self.next_turn_at
    }

    /// Asks every peer for its time, and tells the clock when each request was sent, if the kernel says so.
    fn send_delay_requests(&mut self, mine: Sender, marker: &mut Marker) {
        for server in ServerSet::all(SERVERS_MAX).filter(|server| self.has_peer(server)) {
            let request = self.clock.build_request(self.faults.reading(clock::oscillator()), server);
            if let Some(sent_at) = self.send(mine, marker, server, ClockMessage::Request(request)) {
                self.clock.on_transmitted(server, request, sent_at);
            }
        }
    }

    /// Copies the clock's time and error bound into `self.view`, from which datagrams get their timestamps.
    fn update_view(&mut self, now: Reading) {
        if self.is_set_by_simulator {
            return;
        }
        // The clock counts in readings that include a test's faults. The view's own age counts in those of the host.
        let here = self.faults.reading(now);
        let trusted = self.clock.is_trusted();
        let eps = self.clock.eps(here).filter(|_| trusted);
        let eps_at_expiry = self.clock.eps(here.plus(VIEW_VALID_FOR));
        self.view.updated_at = now;
        // The bound keeps growing at its current rate, and at least as fast as oscillators drift apart.
        let growth = growth_ppb(eps.unwrap_or_default(), eps_at_expiry.unwrap_or_default());
        self.view.aging_ppb = growth.max(self.clock.aging_ppb());
        self.view_valid_until = now.plus(VIEW_VALID_FOR);
        self.known |= trusted || self.clock.estimate().is_some();
        self.view.line = self.clock.line().filter(|_| trusted);
        // Without a trusted line, the view counts on from a time that is certainly past, or else from a guess.
        self.view.floor = self.clock.estimate();
        self.view.eps_ns = eps.map_or(UNTRUSTED, |eps| u32::try_from(eps.get()).unwrap_or(UNTRUSTED - 1));
        self.publish_probe(now, here);
    }

    /// Publishes the clock's state for tests. A read is consistent if the version is even and the same before and
    /// after.
    fn publish_probe(&self, now: Reading, here: Reading) {
        let Some(to) = &self.shown else { return };
        let standing = self.clock.status(here);
        let version = to.version.get();
        to.version.set(version.wrapping_add(1));
        // Release: none of what follows is seen before the odd version; its partner is the reader's fence.
        fence(Ordering::Release);
        to.host_ns.set(now.get());
        // This is the injected drift in 1e-9: what the faulty oscillator gains in one second of the host's.
        let drift = self.faults.reading(now.plus(Span::secs(1))).less(here) - 1_000_000_000;
        let line = self.clock.line();
        let cluster_time = self.clock.cluster_time(here);
        to.cluster_ns.set(cluster_time.map_or(0, Timestamp::get));
        to.rate_ppb.set(line.map_or(0, |line| line.rate_ppb().saturating_add(drift)).cast_unsigned());
        let (slew, slew_remaining) = line.map_or((0, Span::default()), |line| line.slew(here));
        to.slew_ppb.set(slew.cast_unsigned());
        to.slew_for_ns.set(slew_remaining.get());
        to.error_ns.set(standing.eps.filter(|_| standing.distrust.is_none()).map_or(u64::MAX, Span::get));
        to.aging_ppb.set(self.clock.aging_ppb().cast_unsigned());
        to.reference.set(self.reference(standing.role));
        // Release: all of it is seen before the even version; its partner is the reader's fence.
        fence(Ordering::Release);
        to.version.set(version.wrapping_add(2));
    }

    fn reference(&self, role: Role) -> u64 {
        match role {
            Role::Free => 0,
            Role::Reference => u64::from(self.me.id()),
            Role::Follows(server) => u64::from(server.id()),
        }
    }

    /// Maximum difference between cluster time here and at the server with this index; `None` if either is untrusted or
    /// the peer is silent.
    fn pair(&self, now: EngineNow, index: usize) -> Option<Span> {
        // The result is the sum of both error bounds, plus what the peer's may have grown since it was stated.
        let (eps, at) = self.peer_error_bounds.get(index).copied()?;
        let mine = self.view.eps_at(now.oscillator);
        let age = now.local.since(at);
        let is_known = mine != UNTRUSTED && eps != UNTRUSTED && age < self.live_for && at != LocalTime::default();
        is_known
            .then(|| Span::new((u64::from(mine) + u64::from(eps)).saturating_add(aged(age, self.clock.aging_ppb()))))
    }

    /// Maximum difference between cluster time here and at these servers: the sum of both bounds. Zero while this
    /// clock is not trusted, because nothing relies on cluster time then.
    pub(crate) fn pairwise_among(&self, now: EngineNow, servers: ServerSet) -> Span {
        let mine = Some(self.view.eps_at(now.oscillator)).filter(|eps| *eps != UNTRUSTED);
        let pairs = servers.into_iter().filter_map(|server| self.pair(now, server.index()));
        pairs.max().unwrap_or(Span::new(mine.map_or(0, u64::from)))
    }

    /// The round trip of the link to a peer. It rests on the kernels' timestamps, so a slow peer does not add to it.
    pub(crate) fn round_trip_to(&self, peer: ServerId) -> Option<Span> {
        self.clock.round_trip_to(peer)
    }

    /// Publishes the clock's state as metrics.
    pub fn publish(&self, now: EngineNow, metrics: &metrics::Order) {
        let here = self.faults.reading(now.oscillator);
        let standing = self.clock.status(here);
        metrics.clock_reference.set(self.reference(standing.role));
        metrics.clock_distrust.set(standing.distrust.map_or(0, |why| why as u64));
        metrics.clock_error_ns.set(standing.eps.map_or(u64::MAX, Span::get));
        metrics.clock_drift_ppb.set(standing.drift_ppb.cast_unsigned());
        let wall = self.stamps.wall_at(now.oscillator).get();
        let cluster_ns = self.clock.cluster_time(here).map_or(0, Timestamp::get);
        metrics.clock_offset_ns.set(if cluster_ns == 0 { 0 } else { wall.wrapping_sub(cluster_ns) });
        let majority_offset = self.clock.majority_offset(self.read_clocks(now.oscillator));
        metrics.clock_majority_offset_ns.set(majority_offset.cast_unsigned());
        metrics.clock_cluster_ns.set(cluster_ns);
        metrics.clock_sync_wait.set(self.sync_wait() as u64);
        metrics.clock_stamps.set(u64::from(self.has_rx_timestamps) | (u64::from(self.has_tx_timestamps) << 1));
        let (device, refused) = self.stamps.device();
        metrics.clock_device.set(device as u64);
        metrics.clock_device_refused.set(refused);
        for (index, cell) in metrics.clock_pair_ns.iter().enumerate() {
            cell.set(self.pair(now, index).map_or(0, Span::get));
        }
        for (index, cell) in metrics.round_trip_ns.iter().enumerate() {
            cell.set(ServerId::from_index(index).and_then(|peer| self.round_trip_to(peer)).map_or(0, Span::get));
        }
        for (index, cell) in metrics.clock_loss_ppm.iter().enumerate() {
            let loss = ServerId::from_index(index).and_then(|server| self.clock.loss_ppm(server));
            cell.set(loss.map_or(u64::MAX, u64::from));
        }
        let counted = self.clock.counters();
        metrics.clock_exchanges.set(counted.exchanges);
        metrics.clock_odd.set(counted.odd + counted.jumps);
        metrics.clock_steps_made.set(counted.steps);
        metrics.clock_losses.set(counted.losses);
        metrics.clock_handovers.set(counted.handovers);
        metrics.clock_wall_set.set(self.stamps.wall_steps());
    }
}

/// Sends a datagram. Returns the kernel's timestamp, unless the send has failed or the kernel has given none yet.
fn send_stamped(
    socket: &mut TxTimestampSocket,
    source: Option<IpAddr>,
    to: SocketAddr,
    datagram: &[u8],
) -> Option<Timestamp> {
    let id = match socket.send_from(source, to, datagram) {
        Some(id) => id,
        // The host may have lost the source address.
        None if source.is_some() => socket.send(to, datagram)?,
        None => return None,
    };
    // Skip the unused stamps of earlier follow-ups, which are queued before this one.
    let mut sent_at = None;
    while let Some((stamped_id, stamp)) = socket.next_timestamp() {
        if stamped_id == id {
            sent_at = Some(stamp);
        }
    }
    sent_at
}

/// The rate, in ns a second, of an error bound that grows from `before` to `after` during `VIEW_VALID_FOR`.
#[inline(always)]
fn growth_ppb(before: Span, after: Span) -> i64 {
    let growth_ns = after.get().saturating_sub(before.get());
    let periods_per_second = 1_000_000_000 / VIEW_VALID_FOR.get();
    i64::try_from(growth_ns.saturating_mul(periods_per_second)).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A server that slept states its error bound at wake-up, not the one from before it slept.
    #[test]
    fn a_bound_grows_between_updates() {
        let shown = Reading::new(1 << 60);
        let view = ClockView { eps_ns: 1_000, updated_at: shown, aging_ppb: 100_000, ..ClockView::default() };
        assert_eq!(view.eps_at(shown), 1_000);
        assert_eq!(view.eps_at(shown.plus(Span::secs(1))), 101_000);
        assert_eq!(view.eps_at(shown.plus(Span::secs(1_000_000))), UNTRUSTED - 1, "trusted, and worth nothing");
        assert_eq!(ClockView { eps_ns: UNTRUSTED, ..view }.eps_at(shown.plus(Span::secs(1))), UNTRUSTED);
    }
}
