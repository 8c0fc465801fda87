//! The role `order`: runs the replica on the peer socket, to completion.
//!
//! [`Order`] owns the parts below, and calls them in a turn. Each part keeps its own state, and borrows what else it
//! needs.
//!
//! - `requests` takes clients' requests; `runs` passes their transactions to the replica, if `access` allows them.
//! - `uploads` joins the pieces of long data.
//! - `outbox` takes the replica's output; `delivery_budget` limits how long one turn delivers.
//! - `peer_queue` sends the datagrams to peers, or hands them to the thread `egress`.
//! - `peer_checks` checks peers' datagrams, and notices a second process with a member's id.
//! - [`peer_resolver`] tracks the peers' addresses; `source_addresses` chooses our own.
//! - [`queries`] serves readers of the order: queries and subscribers.
//! - `backlogs` shows and changes the registrations of participants; `relay` passes their outcomes on.
//! - `journal` connects the replica to the journal's thread, and `archive` to the archive's.
//! - `spare_ledger` gets and frees the memory for a state transfer.
//! - `publish_metrics` and `wait_timing` produce the role's metrics; `timing` finds where requests wait.
//! - `readiness` says whether requests may be numbered yet.
//! - `stopping` decides when a server that was asked to stop may end.
//! - `setup` creates the role, and `simulated` runs it in the simulator.
//!
//! **Why.** One thread reads a peer's datagram and sends the resulting frames and headers, without a hand-over, because
//! the one round trip that ordering costs is spent here.
//! **Invariants**: unauthenticated data reaches no parser; a broadcast is sealed once for all peers.
//! **Limits**: at most [`OUT_MAX`] datagrams are queued until the next turn sends them. Further ones are counted and
//! dropped, and the protocol repairs that like network loss.
//! **Not here**: clients (`ingress`), the protocol itself (`protocol`).
use std::net::SocketAddr;
use std::sync::mpsc;

use ordain_engine::backend::{Io, Received};
use ordain_engine::link::Outlet;
use ordain_engine::stop::Stop;
use ordain_engine::worker::{Now as EngineNow, Role, Turn};
use ordain_protocol::replica::{Now, Replica, Sender, Stamps};
use ordain_protocol::transport::anti_replay::Arrival;
use ordain_types::{Instance, LocalTime, ServerId, ServerSet, Span};
use ordain_wire::anti_replay::Postmark;
use ordain_wire::archive::ArchiveMessage;
use ordain_wire::path::PathMessage;
use ordain_wire::{Features, PeerEnvelope};

use self::journal::LastState;
use self::outbox::Out;
use self::peer_checks::{anti_replay, authenticate, duplicate_id};
use self::peer_resolver::{At, PeerAddresses};
use self::queries::{Readers, ServingState, Source};
use self::readiness::Readiness;
pub use self::setup::{IngressLink, OrderSetup, out_bytes};
pub(super) use self::source_addresses::PeerSocket;
use crate::messages::{Done, Reply, SavedInstance};
use crate::time::rx_timestamps::ReceiveStamps;
use crate::time::{Timekeeper, UNTRUSTED};

mod access;
pub mod archive;
mod backlogs;
pub(super) mod delivery_budget;
pub(super) mod egress;
pub(super) mod journal;
mod outbox;
mod peer_checks;
mod peer_queue;
pub mod peer_resolver;
mod publish_metrics;
pub mod queries;
mod readiness;
pub(super) mod relay;
mod requests;
mod runs;
mod setup;
pub mod simulated;
mod source_addresses;
pub(super) mod spare_ledger;
mod stopping;
mod timing;
pub(super) mod uploads;
mod wait_timing;

/// Maximum number of datagrams queued for the next turn. One PULL is answered with up to 64.
pub const OUT_MAX: usize = 256;
/// The value of the gauge `needed` when this server has stopped together with all others, so nothing is ordered until
/// they are started again.
pub const ENDS_ORDER: u64 = 2;
/// Maximum interval between turns, even when idle. The service manager treats a server without turns as dead.
pub const TURN_EVERY: Span = Span::millis(100);
/// Unread datagrams are assumed to be no older than this.
const BACKLOG_MAX: Span = Span::millis(100);
/// As the time of the next turn: without delay.
const AT_ONCE: LocalTime = LocalTime::new(0);

/// The destination of an answer: the ingress and the client.
#[derive(Clone, Copy, Debug)]
pub struct Waiter {
    ingress: u8,
    reply: Reply,
    /// The request may be timed, so that a TIMING goes before its answer.
    is_timed: bool,
}

/// What a step of a turn has done.
#[derive(Clone, Copy)]
struct Step {
    /// How many datagrams, entries or pages it has handled.
    work: usize,
    /// When it needs the next turn.
    wake: LocalTime,
}

/// What the readers need of a turn.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Demand {
    /// There is no subscriber and no request.
    None,
    /// They can do with delayed acknowledgements.
    Relaxed,
    /// The replica must have its peers acknowledge at once (R-QUIET).
    Prompt,
}

/// The role.
pub struct Order {
    replica: Replica<Waiter>,
    out: Out,
    intake: requests::Intake,
    readers: Readers,
    waiting_reads: backlogs::WaitingReads,
    archive: Box<archive::Archive>,
    saved_instance: SavedInstance,
    done: Done,
    stop: Stop,
    authenticator: authenticate::Authenticator,
    /// The messages of a decrypted datagram.
    plain: Box<[u8]>,
    /// When the most recently read datagram arrived at this host.
    last_arrival: LocalTime,
    pauses: timing::pauses::Pauses,
    clock: Timekeeper,
    addresses: PeerAddresses,
    stopping: stopping::Stopping,
    published: publish_metrics::Published,
    claims: duplicate_id::Claims,
    replay_guard: anti_replay::ReplayGuard,
    journal: journal::JournalProgress,
    ended: Option<mpsc::Sender<LastState>>,
}

impl Order {
    /// Switches to a peer's new address, if one has moved.
    fn set_address(&mut self, moved: Option<At>, now: LocalTime) {
        let Some((index, address)) = moved else { return };
        self.out.peers[index] = Some(address);
        self.out.sources.choose_source(index, address.ip(), now);
        self.clock.set_address(index, address);
    }

    /// Takes what other threads have changed since the last turn: keys, rights and addresses. Also looks at the clock.
    #[inline(always)]
    fn take_changes(&mut self, now: EngineNow, io: &mut dyn Io) {
        self.authenticator.take_keys(&mut self.clock, &mut self.out);
        access::take_rights(&self.replica, &mut self.readers, &mut self.out);
        self.clock.sample_clocks(now);
        let moved = self.addresses.looked_up(now.local);
        self.set_address(moved, now.local);
        self.out.sources.apply(io, &mut self.clock);
    }

    /// Gives the replica its turn, in which it closes frames and delivers entries, and sends what that has queued.
    #[inline(always)]
    fn run_replica(&mut self, now: Now, has_more_input: bool, io: &mut dyn Io) -> Step {
        self.out.delivering = Some(now.clock);
        let wake = self.replica.begin_turn(now, has_more_input, &mut self.out);
        // The journal goes before anything is sent, because the disk takes longer than the network.
        self.out.flush_journal();
        let mut work = 0;
        if !has_more_input {
            work += self.send_early_if_idle(io);
        }
        let wake = self.replica.end_turn(now, wake, &mut self.out);
        self.out.flush_journal();
        // Sending must know the peers whose path MTU is lower than configured.
        self.out.narrow = ServerSet::from_bits(self.replica.narrow_paths());
        self.out.delivering = None;
        self.out.waits.end_turn(now.clock, &self.out.metrics);
        // The slice is the turn's time budget for delivery. It has measured how long how many entries took.
        if let Some((busy, delivered)) = self.out.slice.end() {
            self.replica.note_work(busy, delivered);
            work += usize::try_from(delivered).unwrap_or(0);
        }
        if self.out.timings.is_active() {
            self.update_request_timings(now);
        }
        work += self.out.send(io);
        Step { work, wake }
    }

    /// Gives the readers their turn. `demand` is from before the replica's turn.
    #[inline(always)]
    fn run_readers(&mut self, now: Now, demand: Demand) -> Step {
        match demand {
            Demand::Relaxed | Demand::Prompt => self.serve_readers(now, demand),
            // The first request has come during this turn.
            Demand::None if self.readers.has_requests() => Step { work: 0, wake: now.local },
            Demand::None => Step { work: 0, wake: LocalTime::NEVER },
        }
    }

    #[inline(always)]
    fn drain_if_asked_to_stop(&mut self) {
        if self.stop.is_requested() {
            if self.stop.is_with_all() {
                self.replica.drain_with_all();
            } else {
                self.replica.drain();
            }
        }
    }

    /// Ends a turn for the timed requests, before its frames are sent.
    #[cold]
    fn update_request_timings(&mut self, now: Now) {
        let Self { out, replica, clock, .. } = self;
        let round_trip = |peer| clock.round_trip_to(peer).or(replica.round_trip(peer)).unwrap_or_default();
        out.timings.end_turn(now, replica, round_trip);
        out.timings.on_send();
    }

    /// At very light load, sends the turn's frames and headers at once, so that peers wake while this server finishes
    /// its turn. Returns their number. Measured at 1,000 requests a second on an idle host: without this, p50 is 4 %
    /// higher and p99 13 %. On a busy host it makes no difference.
    fn send_early_if_idle(&mut self, io: &mut dyn Io) -> usize {
        if self.out.waiting.is_empty() || !self.replica.is_nearly_idle() {
            return 0;
        }
        self.out.narrow = ServerSet::from_bits(self.replica.narrow_paths());
        if self.out.timings.is_active() {
            self.out.timings.on_send();
        }
        let sent = self.out.send(io);
        io.hurry();
        sent
    }

    #[inline(always)]
    fn readers_demand(&self, now: LocalTime) -> Demand {
        if self.readers.is_idle() {
            Demand::None
        } else if self.readers.needs_prompt_acks(now) {
            Demand::Prompt
        } else {
            Demand::Relaxed
        }
    }

    /// Serves a few readers. `demand` is what they needed before the replica's turn.
    #[inline(never)]
    fn serve_readers(&mut self, now: Now, demand: Demand) -> Step {
        let replica = &self.replica;
        let serving = ServingState {
            instance: replica.instance(),
            is_member: replica.is_member(),
            is_stalled: !replica.has_quorum(now) || replica.is_catching_up() || replica.steps_aside(),
            is_draining: replica.is_draining(),
        };
        let next_turn = now.local;
        let stale_until = match demand {
            Demand::Prompt => replica.catches_up_until(now.local),
            // The replica is told to catch up only on `Prompt`, so the ledger may be stale. A query that is put off
            // makes the demand of the next turn `Prompt`.
            Demand::None | Demand::Relaxed => Some(next_turn),
        };
        let (work, wake) = self.readers.turn(Source { ledger: replica.ledger(), serving, stale_until }, now.local);
        if self.readers.has_backups() {
            self.readers.serve_backups(&mut self.replica, now.local);
        }
        Step { work, wake }
    }

    /// Handles a peer's clock datagram. Ignores one from another instance, or sent by another cluster by mistake.
    #[inline(never)]
    fn clock_datagram(&mut self, from: Sender, body: &[u8], stamps: ReceiveStamps) {
        let own = self.replica.sender();
        let is_same_instance = own.instance != Instance::NONE && from.instance == own.instance;
        if !is_same_instance || !self.clock.has_peer(from.server) {
            return;
        }
        let is_accepted = self.clock.datagram(from, own, self.out.anti_replay.marker(), body, stamps);
        if is_accepted {
            self.out.clock_view = self.clock.clock_view();
        } else {
            self.out.metrics.clock_refused.add(1);
        }
    }

    /// Runs the timekeeper's turn, after all other work, and copies its view of cluster time. Returns when its next
    /// turn is due.
    fn poll_clock(&mut self, now: EngineNow) -> LocalTime {
        if let Some(again) = self.clock.next_turn_at(now) {
            return again;
        }
        if !self.clock.is_known() {
            // The clock hears only members. It would not begin its waits until heirs had waited for one more server.
            let local = Now { local: now.local, heard: now.local, ..Now::default() };
            if self.replica.hears_majority_with_heirs(local) {
                self.clock.note_majority_in_touch(now);
            }
        }
        // Cluster time must not start behind the order's timestamps, as it could after a restart of all servers.
        self.clock.not_before(self.replica.hlc().max(self.replica.ledger().time()));
        let again =
            self.clock.turn(now, self.replica.sender(), self.out.anti_replay.marker(), self.replica.is_member());
        self.out.clock_view = self.clock.clock_view();
        let has_cluster_time = self.out.clock_view.is_known();
        if has_cluster_time {
            let clock = self.out.clock_view.at(now.oscillator);
            self.replica.pace_timestamps(Now { clock, local: now.local, heard: now.local });
        }
        // Only servers with open streams stamp entries, so only their clocks count. Without a configuration, all do.
        let writers = self.replica.configuration().map_or(ServerSet::from_bits(u8::MAX), |held| held.writers());
        let max_skew = self.clock.pairwise_among(now, writers);
        self.replica.set_clock(self.out.clock_view.is_trusted(), max_skew);
        // The timekeeper sends its requests at once. But this host's wall clock is only queued for the peers, and needs
        // another turn to leave.
        let recipients = self.clock.send_wall_clock(now, self.replica.sender(), &mut self.out);
        if recipients.is_empty() { again } else { AT_ONCE }
    }

    /// The time up to which all input has been read: now, or the arrival of the last datagram read if more input is
    /// pending. That input may be on other sockets, so the result is at most [`BACKLOG_MAX`] ago.
    fn read_until(&self, now: EngineNow, more_input: bool) -> LocalTime {
        if !more_input {
            return now.read;
        }
        let lag = now.local.since(self.last_arrival).min(BACKLOG_MAX);
        LocalTime::new(now.local.get().saturating_sub(lag.get())).min(now.read)
    }

    /// Publishes the metrics if they are due. Returns when to call again: `NEVER` once they are up to date.
    #[inline]
    fn publish_when_due(&mut self, engine: EngineNow, now: Now) -> LocalTime {
        if let Some(again) = self.published.postponed_until(&self.replica, &self.out, &self.stop, now.local) {
            return again;
        }
        // This step is no metric. It only shares their timer.
        self.journal.journal_delivered_when_idle(&mut self.replica, now.local);
        let readiness = Readiness::new(&self.saved_instance, &self.clock);
        self.published.publish_order(
            &mut self.replica,
            &mut self.out,
            self.readers.cache(),
            &self.archive,
            readiness,
            now,
        );
        self.publish(engine);
        LocalTime::NEVER
    }

    #[inline(never)]
    fn publish(&mut self, now: EngineNow) {
        let readiness = Readiness::new(&self.saved_instance, &self.clock);
        self.published.publish_flow(&mut self.replica, &self.out, now.local);
        journal::publish(&self.replica, now.local, &self.out);
        self.published.publish_membership(&self.replica, &self.out, &self.archive, &self.stop, readiness);
        publish_metrics::Published::publish_timing(&self.replica, &self.out, &self.clock, now);
        publish_metrics::Published::publish_readers(&mut self.out, &self.readers, &self.waiting_reads);
        publish_metrics::Published::publish_peers(&self.replica, &self.out);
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

    fn readiness(&self) -> Readiness<'_> {
        Readiness::new(&self.saved_instance, &self.clock)
    }
}

/// A count, as the value of a metric.
fn wide(count: usize) -> u64 {
    u64::try_from(count).unwrap_or(u64::MAX)
}

impl Order {
    /// Handles a peer's authentic datagram.
    #[inline(always)]
    fn on_opened(&mut self, now: EngineNow, got: &Received<'_>, envelope: PeerEnvelope, body: &[u8]) {
        let speaks = Features::of(got.data);
        let from = Sender { server: envelope.from, incarnation: envelope.inc, instance: envelope.instance, speaks };
        if self.replica.is_too_old(from) {
            self.replica.report_too_old(now.local, from, &mut self.out);
            return;
        }
        let host_stamps = ReceiveStamps { kernel: got.stamp, device: got.device_stamp };
        let age = self.clock.age(host_stamps, now);
        let postmark = Postmark::of(got.data, &envelope);
        let received_at = LocalTime::new(now.local.get().saturating_sub(age.get()));
        let arrival = Arrival { from, postmark, source: got.from, came: received_at, body };
        if !self.replay_guard.check_replay(&mut self.replica, now.local, &arrival, got.socket, &mut self.out) {
            return;
        }
        self.pauses.on_due(received_at);
        if Timekeeper::is_clock_message(body) {
            self.clock_datagram(from, body, host_stamps);
            return;
        }
        // The sender does not count its probes either.
        self.out.metrics.peer_received[from.server.index()].add(u64::from(!PathMessage::is_probe(body)));
        if ArchiveMessage::is_in(body) {
            self.archive.archive_datagram(&self.replica, &mut self.out, self.readers.cache(), from, body, received_at);
        } else {
            self.replica_datagram(now, got, envelope, &arrival, age);
        }
    }

    /// Gives the replica a fresh datagram that has waited here for `age`, and notes what it shows of its sender.
    #[inline(always)]
    fn replica_datagram(
        &mut self,
        engine: EngineNow,
        datagram: &Received<'_>,
        envelope: PeerEnvelope,
        arrival: &Arrival<'_, SocketAddr>,
        age: Span,
    ) {
        let from = arrival.from;
        let peer = envelope.from;
        self.last_arrival = arrival.came;
        self.out.macs.note(engine.local, peer, from.features());
        self.out.sources.on_datagram(peer, datagram.socket, datagram.from, engine.local);

        let clock_view = self.clock.clock_view();
        let now = Now { clock: clock_view.at(engine.oscillator), local: engine.local, heard: engine.local };
        let cluster_arrival = if age == Span::default() { now.clock } else { clock_view.ago(engine.oscillator, age) };
        let stamps = Stamps { sent: envelope.sent, received: cluster_arrival };
        // The peer that was heard last gets each of this turn's datagrams first.
        self.out.last_heard = peer.byte().into();
        let queued_before = self.out.waiting.len();
        let proves_alive = self.replica.datagram(now, from, stamps, arrival.body, &mut self.out);
        if self.out.timings.is_active() {
            // `arrival.came` is local time too, but leaves out the wait of a datagram that has sat through a long
            // stall.
            let local_arrival = datagram.stamp.and_then(ordain_os::clock::arrival).unwrap_or(arrival.came);
            self.out.timings.note_progress(peer, local_arrival, &self.replica);
        }

        // Before the first configuration, even a replayed datagram has `proves_alive`, and that must not change the
        // address of a peer.
        let is_news = proves_alive && self.replica.configuration().is_some();
        if self.replay_guard.check_source(&self.replica, now.local, arrival, datagram.socket, &mut self.out) {
            let moved =
                self.addresses.on_datagram(datagram.from, (peer, envelope.inc, envelope.sent), is_news, now.local);
            self.set_address(moved, now.local);
        }
        if proves_alive {
            self.clock.on_peer_datagram(engine, peer, envelope.inc, envelope.sent, envelope.eps_ns);
            self.note_member(peer, now.local);
            // A one-way delay is the difference of two clocks, so both must be good.
            if clock_view.is_trusted() && envelope.eps_ns != UNTRUSTED {
                self.out.metrics.delay_ns[peer.index()].record(cluster_arrival.since(envelope.sent).get());
            }
        } else {
            self.claims.note_non_member(&self.replica, from, datagram.from, now, &self.out);
        }
        self.answer_at_source(peer, datagram, queued_before);
    }

    /// Records that a member is alive, and when it last heard this server.
    #[inline(always)]
    fn note_member(&mut self, peer: ServerId, now: LocalTime) {
        let metrics = &self.out.metrics;
        metrics.heard_ns[peer.index()].set(now.get());
        self.claims.note_member(peer, now);
        // Nobody echoes an heir, and that must not look like a one-way fault.
        let heard_by_peer = if self.replica.is_heir() { now } else { self.replica.last_heard_by(peer) };
        metrics.hears_ns[peer.index()].set(heard_by_peer.get());
    }

    /// Answers at the source address of a datagram, if ordinary replies would not reach its sender. That is done once
    /// in a turn at most. The replica's reply, if any, has the index `reply_index` in the queue.
    #[inline(always)]
    fn answer_at_source(&mut self, peer: ServerId, got: &Received<'_>, reply_index: usize) {
        let is_unlisted = self.out.peers[peer.index()].is_none();
        if is_unlisted && self.out.waiting.len() > reply_index && self.out.to_unknown.is_none() {
            self.out.to_unknown = Some(outbox::Redirect { index: reply_index, socket: got.socket, to: got.from });
        }
        // The sender is a second process with the id of a running server, so it is told that it is kept out.
        if self.out.is_second_process {
            self.out.is_second_process = false;
            self.out.send_exclusion(self.replica.sender(), peer, got.socket, got.from);
        }
    }
}

impl Role for Order {
    fn name(&self) -> &'static str {
        "order"
    }

    fn datagram(&mut self, now: EngineNow, got: Received<'_>) {
        // The body may borrow this buffer, while its handler needs all of `self`.
        let mut plain = std::mem::take(&mut self.plain);
        if let Some((envelope, body)) = self.authenticator.open(&got, &mut plain, &mut self.clock, &mut self.out) {
            self.on_opened(now, &got, envelope, body);
        }
        self.plain = plain;
    }

    fn may_have_work(&self) -> bool {
        self.intake.has_requests()
            || self.readers.has_requests()
            || self.stop.is_requested()
            || self.journal.has_news(&self.out)
            || archive::Archive::has_archive_news(&self.out)
    }

    fn end(mut self: Box<Self>) {
        archive::Archive::finish_archive(&self.replica, &mut self.out);
        if let Some(ended) = self.ended {
            // This fails only if nobody waits for the state.
            let _ = ended.send(LastState { replica: self.replica, link: self.out.journal });
        }
    }

    fn turn(&mut self, began: EngineNow, more_input: bool, io: &mut dyn Io) -> Turn {
        if let Some(pause) = self.pauses.on_turn(began.local) {
            self.out.metrics.host_pause_ns.record(pause.get());
        }
        self.take_changes(began, io);
        let clock = self.clock.clock_view().at(began.oscillator);
        let now = Now { clock, local: began.local, heard: self.read_until(began, more_input) };
        self.drain_if_asked_to_stop();
        self.out.now = now.local;
        self.replay_guard.poll(&mut self.replica, now.local, &mut self.out, io);
        if self.journal.has_news(&self.out) {
            self.journal.take_news(&mut self.replica, now.local, &mut self.out);
        }
        if archive::Archive::has_archive_news(&self.out) {
            self.archive.take_archive_news(&self.replica, &mut self.out, &mut self.readers, now);
        }

        if self.readiness().may_stamp(&self.replica) {
            self.replica.poll_require(now);
        }
        let may_number = self.readiness().may_number(&self.replica);
        let requests_taken = self.intake.take_requests(&mut self.replica, now, may_number, &mut self.out);
        // `more_input` is what the engine reports. Requests may also still wait in the rings.
        let has_more_input = more_input || self.intake.has_requests();
        if self.replica.requests_in_flight() > 0 {
            self.out.waits.record_progress(now.clock, &self.replica);
        }
        let demand = self.readers_demand(now.local);
        if demand == Demand::Prompt {
            self.replica.note_reader(now.local);
        }
        let mut protocol = self.run_replica(now, has_more_input, io);

        // Readers come after the protocol, so that none delays a frame that is ready.
        let readers = self.run_readers(now, demand);
        if readers.work > 0 || !self.waiting_reads.is_empty() {
            let may_have_appended = self.waiting_reads.serve_backlogs(
                &mut self.replica,
                &mut self.out,
                &mut self.readers,
                &self.archive,
                Readiness::new(&self.saved_instance, &self.clock),
                now,
            );
            if may_have_appended {
                protocol.wake = AT_ONCE;
            }
        }

        let host = archive::HostClock { clock: &self.clock, oscillator: began.oscillator };
        let wake_archive = self.archive.poll_archive(
            &mut self.replica,
            &mut self.out,
            self.readers.cache(),
            Readiness::new(&self.saved_instance, &self.clock),
            now,
            host,
        );
        let wake_clock = self.poll_clock(began);
        let wake_metrics = self.publish_when_due(began, now);
        if self.stopping.poll(&self.replica, now, &self.out.metrics) {
            return self.finish(began, now);
        }
        self.out.replies.iter_mut().for_each(Outlet::flush);
        self.out.metrics.turns.add(1);

        // The archive and the clock ask for a turn at once only if they have queued something, which counts as work.
        let wake_background = wake_archive.min(wake_clock);
        let work = requests_taken + protocol.work + readers.work + usize::from(wake_background == AT_ONCE);
        let wake = protocol.wake.min(readers.wake).min(wake_background).min(wake_metrics);
        let wake = if has_more_input { AT_ONCE } else { wake.min(now.local.plus(TURN_EVERY)) };
        self.pauses.on_due(wake);
        Turn::new(work, wake)
    }
}
