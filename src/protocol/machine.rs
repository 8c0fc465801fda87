//! The protocol core of one server: datagrams, requests and time in; datagrams, answers and timers out.
//!
//! **Why.** No I/O inside, so the same code runs under the engine and under the simulator, and every run can be
//! replayed. The caller's duties: hand in authenticated datagrams and validated requests, then call [`Core::turn`] once
//! per round of its loop, and again at the time it returned at the latest.
//! **Invariants**: entries stamped in a round are in a closed frame before any header or delivery of that round, so a
//! promise never overtakes what it speaks of; nothing is allocated after [`Core::new`].
//! **Limits**: [`Settings::inflight`] own requests under way, [`Settings::frames`] bytes of frames; full is refused as
//! `overloaded` and counted.
//! **Not here**: which requests are taken (`admit`); the rules themselves: `normal` (R-STAMP to R-TAKE), `merge` (R-DELIVER), `repair` (PULL, ASK),
//! `genesis`, `epoch` (what changes when a server falls silent).
use super::acks::Acks;
use super::broadcast::Broadcast;
use super::config::Configuration;
use super::hlc::{Hlc, Pace};
use super::inflight::{Inflight, RequestKey};
use super::ledger::{Ledger, Overlay};
use super::peer::Peer;
use super::stream::{Acceptance, Stream};
use super::streams::Streams;
use super::{Incarnation, Instance, LocalTime, SERVERS_MAX, Timestamp, genesis};
use crate::flow;
use crate::wire::path::PathMessage;
use crate::wire::peer::{PeerMessage, messages};
use crate::wire::{BodyWriter, PAYLOAD_MAX, Speaks, body_max};
use alloc::boxed::Box;
use alloc::vec;

pub(crate) mod counters;
mod events;
mod io;
mod settings;

pub use super::answer::{Answer, Standing};
pub use super::copies::Redundancy;
pub use super::epoch::Waited;
pub use super::join::GaveUp;
pub use super::measure::{Insurance, Stamps};
pub use super::offers::{Apart, Differs};
pub use super::provisional::InForce;
pub use counters::Counters;
pub use events::{Event, Step};
pub use io::{Now, Outbox, Refused, Request, Sender, To};
pub use settings::Settings;

/// One server's protocol. `W` says where an answer goes; it is the caller's.
///
/// # Call order
/// The caller works in rounds. In each round it:
/// 1. reads the clocks ([`Now`]);
/// 2. calls [`datagram`](Self::datagram) for each datagram of a peer and [`request`](Self::request) for each request of a
///    client, in any order. Both may reply at once, but neither delivers anything;
/// 3. calls [`turn`](Self::turn) once. Only this call broadcasts the new entries, delivers, and runs the timers;
/// 4. sends what the three calls have put into the [`Outbox`].
///
/// The next round begins when there is input, and at the latest at the time that `turn` returned.
#[derive(Debug)]
pub struct Core<W> {
    pub(super) settings: Settings,
    pub(super) rng: fastrand::Rng,
    pub(super) incarnation: Incarnation,
    pub(super) genesis: genesis::Genesis,
    pub(super) memory: super::lost::Memory,
    pub(super) configuration: Option<Configuration>,
    pub(super) streams: Streams,
    pub(super) broadcast: Broadcast,
    pub(super) quiet: super::quiet::Quiet,
    pub(super) change: Box<super::epoch::Change>,
    pub(super) chain: Box<super::epoch::Chain>,
    pub(super) watch: super::epoch::Watch,
    pub(super) measure: Box<super::measure::Measure>,
    pub(super) copies: Box<super::copies::Copies>,
    pub(super) paths: Box<super::paths::Paths>,
    pub(super) behind: super::epoch::Behind,
    pub(super) reopening: super::epoch::Reopening,
    pub(super) join: Box<super::join::Join>,
    pub(super) offers: Box<super::offers::Offers>,
    pub(super) idle: super::idle::Idle,
    pub(super) acks: Option<Acks>,
    pub(super) hlc: Hlc,
    pub(super) pace: Pace,
    pub(super) ledger: Ledger,
    /// What is answered before it is certain, if anything ever is.
    pub(super) overlay: Option<Box<Overlay>>,
    pub(super) inflight: Inflight<W>,
    pub(super) flow: Box<flow::Control>,
    pub(super) ask: super::repair::Ask,
    pub(super) peers: [Peer; SERVERS_MAX],
    pub(super) draining: bool,
    pub(super) scratch: Box<[u8]>,
    pub(super) counters: Counters,
}

impl<W: Copy> Core<W> {
    /// A request of a client. Answered at once if the ledger has its answer, joined if it is under way, else stamped
    /// (R-STAMP) into the frame of this round.
    ///
    /// # Panics
    /// If what was stamped finds no place among those under way: a defect, and the order is at stake.
    pub fn request(&mut self, now: Now, request: &Request<'_>, waiter: W, out: &mut impl Outbox<W>) {
        let key = RequestKey { principal: request.principal, session: request.session, request: request.request };
        if let Some((why, is_final, retry_after)) = self.unwilling(request) {
            self.refuse(key, waiter, why, is_final, retry_after, out);
        } else if !self.answer_known(key, request, waiter, out) {
            self.admit(now, key, request, waiter, out);
        }
    }

    /// A datagram of a peer, authenticated: who sent it, its body. Messages that do not parse are counted and dropped.
    ///
    /// Frames are taken before the header they came with: the header's promise speaks of them.
    ///
    /// True if it shows that its sender lives: its header is newer than all that this process sent before, or there is no
    /// configuration yet in which anybody could be missed. What anybody may have kept and sent again shows nothing, nor
    /// what another overtook.
    pub fn datagram(&mut self, now: Now, from: Sender, stamps: Stamps, body: &[u8], out: &mut impl Outbox<W>) -> bool {
        if from.server == self.settings.me || from.server.place() >= self.settings.servers {
            self.stranger(now, from, body, out);
            return false;
        }
        self.meet(now, &from);
        self.note_speech(now, from);
        if PathMessage::is_all_of(body) {
            return self.path_datagram(now, from, stamps, body, out);
        }
        if from.instance != self.instance() || self.configuration.is_none() {
            self.foreign_datagram(now, from, body, out);
            return self.configuration.is_none();
        }
        let (mut header, mut heard) = (None, false);
        let mut repeated = false;
        self.measure.note_read(now, stamps);
        for message in messages(body) {
            match message {
                Ok(PeerMessage::Header(got)) => {
                    heard |= self.hear(now, from, stamps, &got);
                    header = Some(got);
                }
                // It comes behind the header that it was sent with, and says no more than that of now.
                Ok(PeerMessage::Sketch(_)) if !heard => {}
                Ok(PeerMessage::Frame(frame)) => {
                    repeated |= self.accept(now, from.server, stamps, &frame, out) == Some(Acceptance::Duplicate)
                }
                Ok(other) => self.request_of_peer(now, from, &other, out),
                Err(_) => {
                    self.counters.messages_refused += 1;
                    break;
                }
            }
        }
        if let Some(header) = header.as_ref().filter(|_| heard) {
            self.sample(now, from.server, stamps, header);
        }
        if let Some(header) = header {
            self.take(now, &header, header.from == from.server, out);
        }
        if repeated {
            // R-ACCEPT: its sender has not heard that it is held. Once, however many of its frames were held.
            self.broadcast.owe_header(from.server);
        }
        heard
    }

    /// Ends a round: closes the frame of this round, speaks, delivers what may be delivered, repairs what is missing.
    /// `more_input`: more is waiting, so an acknowledgement may wait for a frame to ride on. Returns when to call again
    /// at the latest.
    pub fn turn(&mut self, now: Now, more_input: bool, out: &mut impl Outbox<W>) -> LocalTime {
        let again = self.turn_of_order(now, more_input, out);
        again.min(self.paths_turn(now, out))
    }

    fn turn_of_order(&mut self, now: Now, more_input: bool, out: &mut impl Outbox<W>) -> LocalTime {
        self.remember(now, out);
        if self.configuration.is_none() {
            return self.genesis_turn(now, out);
        }
        let join_at = self.join_turn(now, out);
        if self.configuration.is_none() {
            // It has given itself up.
            return now.local;
        }
        let offers_at = self.offers_turn(now, out).min(self.idle_turn(now));
        self.streams.close_frame(now.local);
        let measure_at = self.measure_turn(now, out);
        self.set_rule(now);
        self.quiet_turn(now);
        let change_at = self.change_turn(now, out);
        if self.configuration.is_none() {
            return now.local;
        }
        if self.streams.has_backlog() {
            self.stamp_pending(now);
        }
        self.streams.close_frame(now.local);
        self.acknowledge();
        let speak_at = self.speak(now, more_input, out);
        self.pay_headers(now, out);
        // What earlier rounds delivered: so whoever looks at a core between rounds sees every frame at least once.
        self.discard();
        let deliver_at = if self.deliver(now, out) {
            LocalTime::NEVER
        } else {
            self.quiet.note_backlog(now.local);
            now.local
        };
        self.control_flow(now);
        let answer_at = self.answer_early(now, out);
        let repair_at = self.repair(now, out).min(self.copy_turn(now, out));
        let again = speak_at.min(repair_at).min(change_at).min(join_at).min(measure_at).min(answer_at).min(deliver_at);
        let again = again.min(offers_at).min(self.quiet_until());
        self.watch.expect(again.max(now.local));
        again
    }

    /// A fresh process: it remembers nothing, draws an incarnation and waits for genesis. Takes all its memory here.
    #[must_use]
    pub fn new(settings: Settings) -> Self {
        let mut rng = fastrand::Rng::with_seed(settings.seed);
        let incarnation = Incarnation::new(rng.u64(1..));
        let mut paths_rng = fastrand::Rng::with_seed(!settings.seed);
        Self {
            incarnation,
            genesis: genesis::Genesis::default(),
            memory: super::lost::Memory::new(settings.remembered),
            configuration: None,
            streams: Streams::new(&settings, Self::frame_room(settings.body_max)),
            broadcast: Broadcast::default(),
            quiet: super::quiet::Quiet::default(),
            change: Box::default(),
            chain: Box::default(),
            watch: super::epoch::Watch::default(),
            measure: Box::new(super::measure::Measure::new(&settings)),
            copies: Box::default(),
            paths: Box::new(super::paths::Paths::new(settings.servers, settings.body_max, &mut paths_rng)),
            behind: super::epoch::Behind::default(),
            reopening: super::epoch::Reopening::default(),
            join: Box::new(super::join::Join::new(settings.body_max)),
            offers: Box::default(),
            idle: super::idle::Idle::default(),
            acks: None,
            hlc: Hlc::new(settings.plant),
            pace: Pace::default(),
            ledger: planted_ledger(&settings),
            overlay: (settings.provisional_max > 0)
                .then(|| Box::new(Overlay::new(settings.provisional_max, settings.table_seed))),
            inflight: Inflight::new(settings.inflight, settings.table_seed),
            flow: Box::new(flow::Control::new(&settings.flow, settings.inflight, settings.me.byte())),
            ask: super::repair::Ask::default(),
            peers: [Peer::default(); SERVERS_MAX],
            draining: false,
            scratch: vec![0; body_max(PAYLOAD_MAX)].into_boxed_slice(),
            counters: Counters::default(),
            rng,
            settings,
        }
    }

    /// Memory a core of these settings takes, in bytes, as far as its tables go.
    #[must_use]
    pub fn memory(settings: &Settings) -> usize {
        Streams::memory(settings)
            + settings.limits.bytes()
            + super::measure::Measure::memory(settings.servers)
            + super::paths::Paths::memory(settings.servers, settings.body_max)
            + Inflight::<W>::memory(settings.inflight)
            + flow::Control::memory()
            + if settings.provisional_max > 0 { Overlay::bytes(settings.provisional_max) } else { 0 }
            + settings.body_max
            + body_max(PAYLOAD_MAX)
    }

    /// What this server says of itself in every envelope.
    #[must_use]
    pub fn sender(&self) -> Sender {
        let speaks = self.settings.speaks.without(if self.quiet.consents() { Speaks::NOTHING } else { Speaks::QUIET });
        Sender { server: self.settings.me, incarnation: self.incarnation, instance: self.instance(), speaks }
    }

    /// The instance this server belongs to; none before genesis.
    #[must_use]
    pub fn instance(&self) -> Instance {
        let entered = self.configuration.as_ref().map(|configuration| configuration.instance);
        entered.or(self.sought()).unwrap_or(self.remembered())
    }

    /// The configuration entered.
    #[must_use]
    pub fn configuration(&self) -> Option<&Configuration> {
        self.configuration.as_ref()
    }

    /// This process stands in the configuration it entered, so it may acknowledge and order.
    #[must_use]
    pub fn is_member(&self) -> bool {
        let held = self.configuration.as_ref();
        held.is_some_and(|held| held.incarnation(self.settings.me) == Some(self.incarnation))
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

    /// What each place acknowledged in the configuration entered.
    #[must_use]
    pub fn acks(&self) -> Option<&Acks> {
        self.acks.as_ref()
    }

    /// What was counted.
    #[must_use]
    pub fn counters(&self) -> &Counters {
        &self.counters
    }

    /// The largest time stamp given, accepted or promised.
    #[must_use]
    pub fn hlc(&self) -> Timestamp {
        self.hlc.last()
    }

    /// Requests stamped here and not delivered yet.
    #[must_use]
    pub fn under_way(&self) -> usize {
        self.inflight.len()
    }

    /// Stops admitting requests; what is held is finished.
    pub fn drain(&mut self) {
        self.draining = true;
    }

    /// It was asked to leave.
    #[must_use]
    pub fn is_draining(&self) -> bool {
        self.draining
    }

    /// Everything this server held for its clients is answered, and its peers were sent the acknowledgements and the
    /// promise that theirs wait for.
    #[must_use]
    pub fn is_drained(&self) -> bool {
        self.draining && self.inflight.is_empty() && !self.broadcast.is_header_waiting()
    }

    /// It was asked to leave, and all that it stamped is delivered: from now on its stream may be closed where it is, and
    /// nobody waits for what it might have said. Flagged as `draining` in its headers.
    pub(super) fn leaves(&self) -> bool {
        let is_delivered = || self.streams.own().is_none_or(|own| own.head().is_none());
        self.draining && self.inflight.is_empty() && !self.streams.has_backlog() && is_delivered()
    }

    /// Writes a body into the scratch memory and sends it.
    pub(super) fn send(&mut self, to: To, out: &mut impl Outbox<W>, write: impl FnOnce(&mut BodyWriter<'_>, &Self)) {
        self.send_within(self.settings.body_max, to, out, write);
    }

    /// The same with a body of so many bytes at most: a frame of another server may be longer than this one's datagrams are.
    pub(super) fn send_within(
        &mut self,
        most: usize,
        to: To,
        out: &mut impl Outbox<W>,
        write: impl FnOnce(&mut BodyWriter<'_>, &Self),
    ) {
        let mut scratch = core::mem::take(&mut self.scratch);
        let most = most.min(scratch.len());
        let mut body = BodyWriter::new(&mut scratch[..most]);
        write(&mut body, self);
        let len = body.len();
        self.post(to, scratch.get(..len).unwrap_or_default(), out);
        self.scratch = scratch;
    }
}

fn planted_ledger(settings: &Settings) -> Ledger {
    // The tables are laid out by a random number, so that no client can choose ids that crowd them.
    let ledger = Ledger::seeded(settings.limits, settings.table_seed);
    #[cfg(test)]
    let ledger = {
        let mut ledger = ledger;
        ledger.plant_forget_duplicates(settings.plant.is(super::plant::RemovedRule::LedgerKeepsDuplicates));
        ledger.plant_forget_ends(settings.plant.is(super::plant::RemovedRule::LedgerForgetsEnds));
        ledger
    };
    ledger
}
