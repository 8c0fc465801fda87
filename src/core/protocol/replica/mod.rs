//! The state machine of one server: datagrams, requests and time in; datagrams, answers and timers out.
//!
//! A [`Replica`] holds the mechanisms of the protocol and polls them once per turn. It does no I/O, so the same code
//! runs under the engine and under the simulator, and every run can be replayed.
//!
//! | file | what it does |
//! |---|---|
//! | `dispatch` | every message, and its handler |
//! | `state`, `reset` | what belongs to one incarnation, and how a process discards it |
//! | `recovery` | rebuilds a predecessor's state from its journal |
//! | `wiring/` | calls each mechanism, and sends what it returns |
//! | `archive` | what the server's archive needs of it |
//! | `keep_up` | tells flow control how far this server and its peers are behind |
//! | `fast_turn` | lets most turns at light load skip the polls |
//! | `harness` | entry points that only the simulator and tests call |
//!
//! **Invariants**: the entries stamped in a turn are in a closed frame before that turn sends a header or delivers, so
//! a promise never overtakes the entries it covers. Nothing is allocated after [`Replica::new`], unless peers are
//! configured for more memory than this server, or it needs a second ledger for a snapshot (R-SPARE).
//! **Limits**: [`Settings::inflight`] own requests in flight, [`Settings::frames`] bytes of frames. Beyond that,
//! requests are refused as `overloaded` and counted.
use alloc::boxed::Box;
use alloc::vec;

use ordain_flow as flow;
use ordain_types::{Incarnation, Instance, LocalTime, Timestamp};
use ordain_wire::frame::IdShare;
use ordain_wire::{BodyWriter, Features, Full, PAYLOAD_MAX, StateFlags, body_max};

use self::fast_turn::FastTurn;
use self::state::State;
use super::configuration::Configuration;
use super::epoch_change::drain::Drain;
use super::failure_detector::sampling::DelaySampler;
use super::journal::{Health, Journal};
use super::ledger::Ledger;
use super::log::Streams;
use super::log::stream::Stream;
use super::membership::instance_loss::InstanceLoss;
use super::quorum::Quorum;
use super::replication::acks::Acks;
use super::replication::blocked::Delivery;
use super::replication::delayed_acks::DelayedAcks;
use super::replication::hlc::{HalfSpeed, Hlc, PeerClocks};
use super::requests::commands::Commands;
use super::requests::deadline_mode::DeadlineMode;
use super::requests::in_flight::InFlight;
use super::requests::reported_order::ReportedOrder;
use super::slow_servers::SlowServers;
use super::state_transfer::receiver::SnapshotReceiver;
use super::state_transfer::sender::SnapshotSender;
use super::transport::{Transport, frame_max};

mod archive;
mod dispatch;
pub(crate) mod fast_turn;
mod harness;
mod keep_up;
pub mod recovery;
mod reset;
pub(crate) mod state;
mod wiring;

pub use super::interface::counters::Counters;
pub use super::interface::events::{Apart, Event, SnapshotReason, Step, Waited};
pub use super::interface::io::{Now, Outbox, Refused, Request, Sender, Stamps, To};
pub use super::interface::ledger_plan::LedgerPlan;
pub use super::interface::settings::{Differs, InForce, Insurance, Redundancy, Settings};
pub use super::requests::answer::{Answer, Finality};
pub use super::requests::commands::WhoWaits;
pub use super::requests::submission::Submission;

/// One server's protocol state machine. `W` is the caller's type for the destination of an answer.
///
/// # Call order
/// The caller works in turns. In each turn it:
/// 1. reads the clocks ([`Now`]);
/// 2. calls [`datagram`](Self::datagram) for each datagram of a peer and [`submit`](Self::submit) for each run of
///    requests of a client, in any order. Both may reply at once, but neither delivers anything;
/// 3. calls [`turn`](Self::turn) once. Only this call broadcasts the new entries, delivers, and runs the timers;
/// 4. sends what the three calls have put into the [`Outbox`].
///
/// The next turn begins when there is input, and at the latest at the time that `turn` returned.
#[derive(Debug)]
pub struct Replica<W> {
    // Who this process is.
    pub(super) settings: Settings,
    pub(super) quorum: Quorum,
    pub(super) incarnation: Incarnation,
    /// What belongs to this incarnation. A reset replaces it whole. The other fields either outlive a reset, or own
    /// memory and are cleared in place.
    pub(super) state: State,

    // The log, and the replicated state machine that it is delivered to.
    pub(super) streams: Streams,
    pub(super) ledger: Ledger,
    pub(super) journal: Box<Journal>,
    pub(super) hlc: Hlc,
    pub(super) half_speed: HalfSpeed,
    pub(super) peer_clocks: PeerClocks,
    pub(super) delayed_acks: DelayedAcks,

    // Clients' requests.
    pub(super) flow: Box<flow::Control>,
    pub(super) in_flight: InFlight<W>,
    pub(super) reported_order: ReportedOrder,
    pub(super) commands: Commands,
    pub(super) deadline_mode: DeadlineMode,

    // The links to the peers, and how fast those respond.
    pub(super) transport: Box<Transport>,
    pub(super) delays: Box<DelaySampler>,
    pub(super) slow_servers: Box<SlowServers>,

    // Joining and leaving.
    pub(super) instance_loss: InstanceLoss,
    pub(super) snapshot_sender: Box<SnapshotSender>,
    pub(super) snapshot_receiver: SnapshotReceiver,
    /// The configuration came with a snapshot, and its bases are not all held yet (R-JUMP).
    pub(super) lacks_bases: bool,
    pub(super) drain: Drain,

    // Housekeeping.
    pub(super) fast_turn: FastTurn,
    pub(super) rng: fastrand::Rng,
    pub(super) counters: Counters,
    /// The body of the datagram being written.
    scratch: Box<[u8]>,
}

impl<W: Copy> Replica<W> {
    /// Ends a turn: closes its frame, sends frames and headers, delivers entries, and repairs gaps.
    /// `more_input` means that more input is waiting, so an acknowledgement may wait for the next frame. Returns the
    /// latest time for the next call.
    pub fn turn(&mut self, now: Now, more_input: bool, out: &mut impl Outbox<W>) -> LocalTime {
        let due = self.begin_turn(now, more_input, out);
        self.end_turn(now, due, out)
    }

    /// The first half of [`turn`](Self::turn): it sends what peers wait for. A caller may put these datagrams on the
    /// wire, and must then pass the result to [`end_turn`](Self::end_turn) before any other call.
    #[must_use]
    pub fn begin_turn(&mut self, now: Now, more_input: bool, out: &mut impl Outbox<W>) -> LocalTime {
        if !self.is_fast_turn(now) {
            return self.begin_full_turn(now, more_input, out);
        }
        self.streams.close_frame(now.local);
        self.delays.end_turn();
        self.poll_replication(now, more_input, out).min(self.fast_turn.due())
    }

    /// Polls the mechanisms that a fast turn skips. Each `poll_*` that has a timer returns when it is due.
    #[inline(never)]
    fn begin_full_turn(&mut self, now: Now, more_input: bool, out: &mut impl Outbox<W>) -> LocalTime {
        self.poll_instance_loss(now, out);
        if self.has_spare_ledger() {
            self.snapshot_receiver.release_unused_spare(now.local, out);
        }
        if self.state.configuration.is_none() {
            return self.poll_bootstrap(now, out);
        }
        let mut due = self.poll_rejoin(now, out);
        if self.state.configuration.is_none() {
            return now.local; // The process has reset.
        }
        due = due.min(self.poll_settings_exchange(now, out));
        due = due.min(self.poll_participant_expiry(now));
        // The polls below may send a header, whose promise must cover all that is stamped.
        self.streams.close_frame(now.local);
        due = due.min(self.poll_delays(now, out));
        due = due.min(self.poll_slow_servers(now, out));
        self.update_deadline(now);
        self.poll_delayed_acks(now);
        due = due.min(self.poll_epoch_change(now, out));
        if self.state.configuration.is_none() {
            return now.local; // The process has reset.
        }
        if self.streams.has_backlog() {
            self.restamp_backlog(now);
        }
        if self.journal.has_leftover() {
            self.poll_leftover(out);
        }
        // The change may have had entries stamped again.
        self.streams.close_frame(now.local);
        self.plan_fast_turns(now, due);
        due.min(self.poll_replication(now, more_input, out))
    }

    /// Appends the turn's changes to the journal, and sends the frames and headers that are due.
    fn poll_replication(&mut self, now: Now, more_input: bool, out: &mut impl Outbox<W>) -> LocalTime {
        debug_assert!(self.streams.is_frame_closed(), "the journal and the peers must get all that is stamped");
        let due = if self.journal.is_on() { self.poll_journal(now.local, out) } else { LocalTime::NEVER };
        self.acknowledge();
        let due = due.min(self.poll_broadcast(now, more_input, out));
        self.send_scheduled_headers(now, out);
        due
    }

    /// The second half of [`turn`](Self::turn): it delivers and repairs.
    pub fn end_turn(&mut self, now: Now, mut due: LocalTime, out: &mut impl Outbox<W>) -> LocalTime {
        if self.state.configuration.is_some() {
            let is_full = self.fast_turn.take_full();
            if is_full {
                // Before delivery, so that an observer between turns sees every frame at least once.
                self.truncate_log();
            }
            if self.deliver(now, out) == Delivery::OutOfTime {
                self.delayed_acks.note_backlog(now.local);
                due = due.min(now.local);
            }
            self.poll_flow_control(now);
            // A full turn always looks at the waiting frames; a fast turn only once one of them may be late.
            let mut repair_due = if is_full { now.local } else { self.repair_due() };
            if repair_due <= now.local {
                repair_due = self.poll_waiting_frames(now, out);
            }
            due = due.min(repair_due);
            due = due.min(self.snapshot_receiver.due());
            self.fast_turn.expect_poll(due);
            self.state.failure_detector.expect_poll(due.max(now.local));
        }
        due.min(self.poll_transport(now, out))
    }

    /// Does what is due for frames that are undelivered, missing or unacknowledged.
    #[inline(never)]
    fn poll_waiting_frames(&mut self, now: Now, out: &mut impl Outbox<W>) -> LocalTime {
        let mut due = self.poll_provisional(now, out);
        due = due.min(self.poll_nacks(now, out));
        due = due.min(self.poll_retransmit(now, out));
        due.min(self.delayed_acks_due())
    }

    /// Creates a replica without state, which picks a random incarnation and waits for bootstrap. Allocates all its
    /// memory here.
    #[must_use]
    pub fn new(settings: Settings) -> Self {
        let mut rng = fastrand::Rng::with_seed(settings.seed);
        let incarnation = Incarnation::new(rng.u64(1..));
        let plan = LedgerPlan {
            limits: settings.limits,
            data: None,
            seed: settings.table_seed,
            mutation: settings.mutation(),
        };
        Self {
            incarnation,
            quorum: Quorum::new(settings.me, settings.servers),
            state: State::default(),
            streams: Streams::new(&settings, frame_max(settings.body_max)),
            ledger: plan.build(),
            journal: Box::default(),
            deadline_mode: DeadlineMode::new(&settings),
            in_flight: InFlight::new(settings.inflight, settings.table_seed),
            snapshot_sender: Box::new(SnapshotSender::new(&settings)),
            snapshot_receiver: SnapshotReceiver::new(&settings, plan),
            lacks_bases: false,
            instance_loss: InstanceLoss::new(settings.remembered),
            delayed_acks: DelayedAcks::default(),
            delays: Box::new(DelaySampler::new(&settings)),
            transport: Box::new(Transport::new(&settings)),
            reported_order: ReportedOrder::default(),
            commands: Commands::new(),
            hlc: Hlc::new(settings.mutation()),
            half_speed: HalfSpeed::default(),
            peer_clocks: PeerClocks::default(),
            flow: Box::new(flow::Control::new(&settings.flow, settings.inflight, settings.me.byte())),
            drain: Drain::default(),
            slow_servers: Box::new(SlowServers::new(&settings)),
            fast_turn: FastTurn::default(),
            scratch: vec![0; body_max(PAYLOAD_MAX)].into_boxed_slice(),
            counters: Counters::default(),
            rng,
            settings,
        }
    }

    /// The size in bytes of the tables of a replica with these settings, while it has a spare ledger.
    #[must_use]
    pub fn memory(settings: &Settings) -> usize {
        let ledgers = if settings.servers > 1 { 2 } else { 1 };
        Streams::memory(settings)
            + settings.limits.bytes() * ledgers
            + DelaySampler::memory(settings.servers)
            + Transport::memory(settings)
            + InFlight::<W>::memory(settings.inflight)
            + flow::Control::memory()
            + Commands::BYTES
            + DeadlineMode::memory(settings)
            + SnapshotSender::memory(settings)
            + SnapshotReceiver::memory(settings)
            + body_max(PAYLOAD_MAX)
    }

    /// The sender fields that this server puts in every envelope.
    #[must_use]
    pub fn sender(&self) -> Sender {
        let health = self.journal.health();
        let flags = StateFlags::ONCE_IN_FORCE
            .with(StateFlags::QUIET, self.delayed_acks.consents())
            .with(StateFlags::ASIDE, self.is_aside())
            .with(StateFlags::HEIR, self.state.heirs.is_heir())
            .with(StateFlags::SYNCING, self.is_syncing_vote())
            .with(StateFlags::CHECKPOINT, self.journal.claims_turn())
            .with(StateFlags::ARCHIVE, self.commands.knows_archive)
            .with(StateFlags::DURABLE, matches!(health, Health::Synced))
            .with(StateFlags::NO_VOTE, self.journal.withholds_votes() || self.state.change.is_removal_stalled);
        let speaks = flags.beside(Features::ALL);
        Sender { server: self.settings.me, incarnation: self.incarnation, instance: self.instance(), speaks }
    }

    /// The instance this server belongs to; none before bootstrap.
    #[must_use]
    pub fn instance(&self) -> Instance {
        let installed = self.state.configuration.as_ref().map(|configuration| configuration.instance);
        installed.or_else(|| self.snapshot_receiver.instance()).unwrap_or_else(|| self.remembered())
    }

    /// The installed configuration.
    #[must_use]
    pub fn configuration(&self) -> Option<&Configuration> {
        self.state.configuration.as_ref()
    }

    /// Whether this process has installed a configuration that names it, so that it may acknowledge and order.
    #[must_use]
    pub fn is_member(&self) -> bool {
        self.is_in_configuration() && !self.lacks_bases
    }

    /// Whether it is a member that was not asked to stop, so that it may begin new work.
    #[inline]
    pub(crate) fn is_staying(&self) -> bool {
        self.is_member() && !self.is_draining()
    }

    /// Whether it is a member that needs no snapshot, so that its ledger may judge a request.
    #[inline]
    pub(crate) fn is_up_to_date(&self) -> bool {
        self.is_member() && !self.is_catching_up()
    }

    /// Whether the current configuration names this process.
    #[must_use]
    pub fn is_in_configuration(&self) -> bool {
        self.configuration().is_some_and(|installed| installed.incarnation(self.settings.me) == Some(self.incarnation))
    }

    /// The share of participant ids that this server writes into its frames.
    #[must_use]
    pub fn id_share(&self) -> IdShare {
        self.settings.id_share
    }

    /// The ledger.
    #[must_use]
    pub fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    /// The streams, those of the configuration first, in the order of its rows.
    #[must_use]
    pub fn streams(&self) -> &[Stream] {
        self.streams.live()
    }

    /// What each server acknowledged in the installed configuration.
    #[must_use]
    pub fn acks(&self) -> Option<&Acks> {
        self.state.acks.as_ref()
    }

    /// The counters.
    #[must_use]
    pub fn counters(&self) -> &Counters {
        &self.counters
    }

    /// The largest timestamp given, accepted or promised.
    #[must_use]
    pub fn hlc(&self) -> Timestamp {
        self.hlc.last()
    }

    /// Requests stamped here and not delivered yet.
    #[must_use]
    pub fn requests_in_flight(&self) -> usize {
        self.in_flight.len()
    }

    /// Sends a message that always fits a datagram.
    pub(super) fn send_message(
        &mut self,
        to: To,
        out: &mut impl Outbox<W>,
        put: impl FnOnce(&mut BodyWriter<'_>) -> Result<(), Full>,
    ) {
        self.send(to, out, |body, _| put(body).expect("a message must fit a datagram"));
    }

    /// Writes a body into the scratch memory and sends it.
    pub(super) fn send(&mut self, to: To, out: &mut impl Outbox<W>, write: impl FnOnce(&mut BodyWriter<'_>, &Self)) {
        self.send_within(self.settings.body_max, to, out, write);
    }

    /// Like `send`, with a body of at most `limit` bytes. Another server's frame may be longer than this server's
    /// datagrams.
    pub(super) fn send_within(
        &mut self,
        limit: usize,
        to: To,
        out: &mut impl Outbox<W>,
        write: impl FnOnce(&mut BodyWriter<'_>, &Self),
    ) {
        // The buffer is moved out, so that `write` can read the replica while it fills it.
        let mut scratch = core::mem::take(&mut self.scratch);
        let limit = limit.min(scratch.len());
        // A body that needs no fragments is written straight into the outbox, which saves a copy.
        let space = if self.transport.carries_whole(limit) { out.body_space(limit) } else { None };
        let is_in_place = space.is_some();
        let mut body = BodyWriter::new(space.unwrap_or(&mut scratch[..limit]));
        write(&mut body, self);
        let len = body.len();
        if is_in_place {
            self.transport.on_send(to, len);
            out.datagram_in_place(to, self.sender(), len);
        } else {
            self.send_body(to, &scratch[..len], out);
        }
        self.scratch = scratch;
    }
}
