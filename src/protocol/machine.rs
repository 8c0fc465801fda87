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
pub use super::answer::{Answer, Standing};
use super::case2::Cause;
use super::config::Configuration;
pub use super::copies::Redundancy;
pub use super::epoch::Waited;
use super::hlc::{Hlc, Pace};
use super::inflight::{Inflight, RequestKey};
pub use super::join::GaveUp;
use super::ledger::{Ledger, Limits, Overlay, Participants};
pub use super::measure::{Insurance, Stamps};
pub use super::offers::{Apart, Differs};
use super::plant::Plant;
pub use super::provisional::InForce;
use super::stream::Stream;
use super::{
    Epoch, FrameNo, Incarnation, Instance, LocalTime, OrderNo, Principal, ROWS_MAX, Refusal, RequestNo, SERVERS_MAX,
    ServerId, SessionId, Span, Timestamp, TxId, genesis,
};
use crate::flow;
use crate::wire::builder::FrameBuilder;
use crate::wire::change::Reason;
use crate::wire::header::Header;
use crate::wire::peer::{SETTINGS_MAX, Terms};
use crate::wire::{BodyWriter, PAYLOAD_MAX, Speaks, body_max};
use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;

/// What a core is told at construction.
#[derive(Clone, Debug)]
pub struct Settings {
    /// This server's place.
    pub me: ServerId,
    /// How many places there are: 1, 3, 5 or 7.
    pub servers: usize,
    /// Randomness: incarnations and the instance are drawn from it. Never the same twice in production.
    pub seed: u64,
    /// Largest body of a datagram to a peer: the payload less envelope and tag.
    pub body_max: usize,
    /// A header when nothing else was sent for so long.
    pub beat: Span,
    /// Waits of repair and relays, and what D is at least and at most. Its omega is how long what is missing may still be on
    /// its way.
    pub delays: super::bound::Limits,
    /// How long an acknowledgement may wait for a frame to ride on, under load.
    pub ack_delay: Span,
    /// Who is sent a frame twice.
    pub redundancy: Redundancy,
    /// What is done about a server that keeps the order waiting.
    pub insurance: Insurance,
    /// Most provisional answers that are neither confirmed nor corrected; 0: none is given.
    pub provisional_max: usize,
    /// How far two clocks may be apart: added to D once.
    pub eps: Span,
    /// How far, beyond eps, time stamps may lie ahead of the others' clocks.
    pub max_ahead: Span,
    /// An admission waits so long after the last change of configuration.
    pub min_gap: Span,
    /// Most own requests under way.
    pub inflight: usize,
    /// Bytes of frames held, all streams together.
    pub frames: usize,
    /// The ledger's sizes.
    pub limits: Limits,
    /// How many requests are admitted, and whose.
    pub flow: flow::Settings,
    /// What this server says it speaks beyond wire version 1.
    pub speaks: Speaks,
    /// What this server is configured with, as far as others are told.
    pub terms: Terms,
    /// What follows if others are configured differently, for each of the terms' settings.
    pub differ: [Differs; SETTINGS_MAX],
    /// The instance this server belongs to by what an earlier life of it left; none: it may help to form one.
    pub remembered: Instance,
    /// A rule removed, in tests.
    pub plant: Plant,
}

/// The two clocks, read once per round.
#[derive(Clone, Copy, Debug, Default)]
pub struct Now {
    /// Cluster time.
    pub clock: Timestamp,
    /// This host's monotonic clock.
    pub local: LocalTime,
    /// By the same clock: all that had come in by then was handed over. Who is silent is judged by that.
    pub heard: LocalTime,
}

/// Who a datagram is from: what the envelope says of its sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sender {
    /// The place.
    pub server: ServerId,
    /// The life.
    pub incarnation: Incarnation,
    /// The instance it belongs to; none before genesis.
    pub instance: Instance,
    /// What it speaks beyond wire version 1.
    pub speaks: Speaks,
}

/// Who a datagram goes to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum To {
    /// Every other place.
    Others,
    /// One place.
    One(ServerId),
}

/// A request, as a client sent it. Its content has been validated on parsing.
#[derive(Clone, Copy, Debug)]
pub struct Request<'a> {
    /// Whose it is.
    pub principal: Principal,
    /// Its session.
    pub session: SessionId,
    /// Its number in the session.
    pub request: RequestNo,
    /// The transaction.
    pub tx: TxId,
    /// Its participants.
    pub participants: Participants<'a>,
    /// How deep a history the answer shall have.
    pub depth: u8,
    /// The instance the client believes in; none if it does not know yet.
    pub instance: Instance,
    /// It may have been sent before.
    pub is_retry: bool,
}

/// A refusal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Refused {
    /// Which request.
    pub key: RequestKey,
    /// Why.
    pub why: Refusal,
    /// Asking again, here or elsewhere, cannot end otherwise.
    pub is_final: bool,
    /// When to ask again, if it is not.
    pub retry_after: Span,
    /// How many requests the client may have under way here; 0: that is not said.
    pub grant: u16,
}

/// One step from a configuration to a later one, as a server saw it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Step {
    /// What it was for; of several, what others had to wait for most.
    pub reason: Reason,
    /// How long the entry that had waited longest here had waited when it was entered; 0 if none waited.
    pub blocked: Span,
}

/// A change of state worth telling an operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// A server left in good order: its stream is closed at its full length.
    Left {
        /// Which server.
        server: ServerId,
        /// The configuration that goes on without it.
        epoch: Epoch,
    },
    /// A configuration was entered.
    Entered {
        /// The configuration's number.
        epoch: Epoch,
        /// The life of the numbering.
        instance: Instance,
        /// What changed; `None`: it is this process's first.
        step: Option<Step>,
    },
    /// An instance lives in which this process has no place: it was restarted, and begins as a learner.
    NotNamed {
        /// The instance that lives.
        instance: Instance,
        /// The life that fills this server's place in it.
        standing: Incarnation,
    },
    /// This process could not go on from what it had: it begins anew, as another incarnation.
    GaveUp {
        /// What it lacked.
        why: GaveUp,
    },
    /// The memory of this server's instance is lost: no majority of members can be in touch any more.
    Lost {
        /// The instance.
        instance: Instance,
    },
    /// Another instance lives than the one this server belongs to.
    OtherInstance {
        /// The one it belongs to.
        remembered: Instance,
        /// The one that lives.
        living: Instance,
    },
    /// A peer without a configuration belongs to another instance than this server does: it helps to form none.
    PeerRemembers {
        /// Which server.
        server: ServerId,
        /// Its instance.
        instance: Instance,
    },
    /// A peer's process is not the one in the configuration: it was restarted, and counts for nothing until admitted.
    PeerNotNamed {
        /// Which server.
        server: ServerId,
        /// The life that asked.
        incarnation: Incarnation,
        /// The process that has its place was heard meanwhile: there are two.
        is_second: bool,
    },
    /// A server is configured differently, and so kept out.
    SettingsDiffer {
        /// Which peer differs.
        server: ServerId,
        /// Which value: its place in [`Terms::settings`], or one of `SettingsMismatch`'s names.
        index: u8,
        /// This server's.
        mine: u64,
        /// The peer's.
        theirs: u64,
        /// Why it matters.
        why: Apart,
    },
    /// All members offered another limit of the ledger: from this place of the order on it is in force.
    InForce {
        /// Which: its place in [`Limits::words`].
        limit: usize,
        /// The limit.
        value: u64,
    },
    /// This server has waited for another for longer than D; alone that changes nothing.
    Suspected {
        /// Which server.
        server: ServerId,
        /// For how long, if it has a stream.
        waited: Option<Waited>,
    },
    /// A configuration closed a server's stream: it is not waited for any more.
    Closed {
        /// Whose.
        server: ServerId,
        /// By which configuration.
        epoch: Epoch,
        /// How long this server had waited for it, if it suspected it too.
        waited: Option<Waited>,
    },
    /// A configuration opened a stream for a server whose stream had been closed.
    Opened {
        /// Whose.
        server: ServerId,
        /// By which configuration.
        epoch: Epoch,
    },
    /// A peer sent a frame or header that no server following the protocol sends.
    PeerDefect {
        /// Which server.
        server: ServerId,
    },
    /// It was found that the path to a peer carries more or less than before.
    PathCarries {
        /// Which server.
        server: ServerId,
        /// The largest datagram that arrives there.
        bytes: usize,
        /// The largest that is configured.
        configured: usize,
    },
}

/// Where a core's output goes.
pub trait Outbox<W> {
    /// A datagram to peers: an envelope that says `sender`, and this body.
    fn datagram(&mut self, to: To, sender: Sender, body: &[u8]);
    /// The answer for who waits.
    fn answer(&mut self, waiter: W, answer: &Answer<'_>);
    /// For who waits: the provisional answer was right.
    fn confirm(&mut self, waiter: W, key: &RequestKey);
    /// A refusal for who waits.
    fn refuse(&mut self, waiter: W, refused: &Refused);
    /// Something for the log.
    fn event(&mut self, event: Event);
    /// Whether this process can have so many more bytes of memory.
    fn has_memory(&mut self, _bytes: usize) -> bool {
        true
    }
    /// How many more datagrams to `to` would leave in this round; what is beyond would be lost.
    fn room(&self, _to: To) -> usize {
        usize::MAX
    }
    /// Whether the next entry may be delivered in this round, after so many: there is time for it, and room for its answer.
    fn goes_on(&mut self, _delivered: u32) -> bool {
        true
    }
    /// An entry got its number here: every server tells this, in the total order.
    fn delivered(&mut self, _order: OrderNo, _ledger: &Ledger) {}
    /// An entry was delivered here, numbered or not: the next of the total order.
    fn merged(&mut self, _stream: super::StreamId, _ts: Timestamp) {}
}

/// What is counted. All only ever grow.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counters {
    /// Requests stamped.
    pub stamped: u64,
    /// Own frames broadcast.
    pub frames_sent: u64,
    /// Datagrams that carried own frames.
    pub frame_datagrams: u64,
    /// Headers broadcast with no frame to ride on.
    pub headers_alone: u64,
    /// Headers sent because their beat had come.
    pub headers_beat: u64,
    /// Frames of others accepted.
    pub frames_accepted: u64,
    /// Frames that were held already.
    pub frame_duplicate: u64,
    /// Frames that came before an earlier one.
    pub frame_early: u64,
    /// Frames there was no room for.
    pub frame_no_room: u64,
    /// Frames of streams that are not known here: not opened yet, or over.
    pub frames_unknown: u64,
    /// Frames past the end of a closed stream.
    pub frames_past_cut: u64,
    /// Frames no protocol-following server sends.
    pub frame_defect: u64,
    /// Headers taken.
    pub headers_taken: u64,
    /// Own frames sent a second time, counted for every peer.
    pub frames_again: u64,
    /// Frames of others sent in their stead, counted for every peer.
    pub frames_relayed: u64,
    /// PULLs sent.
    pub pulls_sent: u64,
    /// Frames sent because they were pulled.
    pub frames_pulled: u64,
    /// ASKs sent.
    pub asks_sent: u64,
    /// Probes of paths sent.
    pub probes_sent: u64,
    /// Datagrams sent in pieces, since they were too large for their path; counted for every peer.
    pub datagrams_cut: u64,
    /// Datagrams of another instance.
    pub other_instance: u64,
    /// Messages that did not parse or are not for this version's rules.
    pub messages_refused: u64,
    /// Requests refused, by [`Refusal::code`].
    pub refused: [u64; Refusal::ALL.len() + 1],
    /// Answers given.
    pub answered: u64,
    /// Retries that found their request under way.
    pub retries_joined: u64,
    /// Configurations entered.
    pub epochs: u64,
    /// Suspicions raised here.
    pub suspicions: u64,
    /// Entries delivered.
    pub completions: u64,
    /// ... of them, those that took longer than D.
    pub over_d: u64,
    /// ... of them, those delivered while the paper's rule could be used.
    pub judged: u64,
    /// ... of these, those it would have ordered before a smaller one was known, by what made that one late.
    pub case2: [u64; Cause::ALL.len()],
    /// The latest that such a smaller one ever was.
    pub case2_late_ns: u64,
    /// Times the cluster clock was set.
    pub clock_steps: u64,
    /// Changes of configuration led from here, every attempt counted.
    pub ballots: u64,
    /// Own entries stamped anew, since their stream was closed before them.
    pub restamped: u64,
    /// Snapshots begun for others.
    pub snapshots_given: u64,
    /// Snapshots taken whole.
    pub snapshots_taken: u64,
    /// Times this process has become another, to begin anew: what it lacked nobody had any more.
    pub given_up: u64,
    /// Provisional answers given: those of `answered` that were not certain then.
    pub provisional: u64,
    /// ... of them, those that were right, and whose client was told so.
    pub confirmed: u64,
    /// ... those whose client was told another answer, or a refusal.
    pub corrected: u64,
    /// Times the certain order was another than foreseen.
    pub misorders: u64,
}

/// What this server knows of a peer.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Peer {
    /// When anything new was last heard of it, if ever.
    pub(super) heard: Option<LocalTime>,
    /// The newest `sent` of a header that showed it alive, and of which process that was. As that process said it: its
    /// clock may be far ahead.
    pub(super) heard_of: (Incarnation, Timestamp),
    /// When it was heard again after it had been suspected: what it owed before says nothing of how long it takes.
    pub(super) back: LocalTime,
    /// The newest `sent` of this server that its headers show it to have heard, and when one showed a newer one than before:
    /// so who is heard, and does not hear, is known.
    pub(super) echoed: Timestamp,
    pub(super) hears: Option<LocalTime>,
    /// The newest `sent` of its headers: news older than that is stale.
    pub(super) newest: Timestamp,
    /// Smoothed one-way delay and its mean deviation (RFC 6298's way), for repair waits.
    pub(super) delay: Option<(Span, Span)>,
    /// Its prefix hash differed from ours at the same number.
    pub(super) hash_differs: bool,
    /// Of its newest header in the configuration entered.
    pub(super) news: News,
    /// Its newest header of a later epoch: taken on entering that.
    pub(super) later: Option<Header>,
    /// What the process in that incarnation speaks beyond wire version 1.
    pub(super) speaks: (Incarnation, Speaks),
    /// When a process that speaks less than this one was last heard from that place.
    pub(super) spoke_less: Option<LocalTime>,
}

/// What a member said last of itself and of others, in the configuration entered.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct News {
    /// Bit k: it suspects place k.
    pub(super) suspects: u8,
    pub(super) want_open: bool,
    /// It has finished what it held, and wants its stream closed.
    pub(super) leaves: bool,
    /// Its lag, as [`flow::Control::stated`] tells it.
    pub(super) lag: u16,
}

/// What the last broadcast header said: another is due when this has changed.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Spoken {
    pub(super) at: LocalTime,
    pub(super) promise: Timestamp,
    pub(super) acks: [FrameNo; ROWS_MAX],
    pub(super) leaves: bool,
    /// Epoch, fence, suspects and wish for a stream.
    pub(super) state: (Epoch, bool, u8, bool),
    /// The clock's largest reading in any header: news must not look older than what was said before.
    pub(super) sent: Timestamp,
    pub(super) ever: bool,
    /// A peer has spoken since this server last looked whether to: it is awake anyway.
    pub(super) roused: bool,
    /// Since when the cluster is at rest, as far as this server knows, and the last time stamp delivered by then.
    pub(super) rest: (LocalTime, Timestamp),
}

/// One server's protocol. `W` says where an answer goes; it is the caller's.
#[derive(Debug)]
pub struct Core<W> {
    pub(super) settings: Settings,
    pub(super) rng: fastrand::Rng,
    pub(super) incarnation: Incarnation,
    pub(super) genesis: genesis::Genesis,
    pub(super) memory: super::lost::Memory,
    pub(super) configuration: Option<Configuration>,
    /// The streams of the configuration in the order of its rows, open ones first; closed ones of earlier epochs that are
    /// not forgotten yet; memory for further ones.
    pub(super) streams: Vec<Stream>,
    /// How many of these are open, rows of the configuration, in use.
    pub(super) open_rows: usize,
    pub(super) rows: usize,
    pub(super) live: usize,
    /// The largest time stamp of any entry ever held.
    pub(super) max_ts: Timestamp,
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
    /// Own entries wait to be stamped anew: no request is admitted before.
    pub(super) pending: bool,
    pub(super) own: Option<usize>,
    pub(super) acks: Option<Acks>,
    pub(super) hlc: Hlc,
    pub(super) pace: Pace,
    pub(super) ledger: Ledger,
    /// What is answered before it is certain, if anything ever is.
    pub(super) overlay: Option<Box<Overlay>>,
    /// The last entry delivered: the order rises in (time stamp, server).
    pub(super) merged: (Timestamp, ServerId),
    pub(super) inflight: Inflight<W>,
    pub(super) flow: Box<flow::Control>,
    pub(super) building: FrameBuilder,
    pub(super) sent_through: FrameNo,
    pub(super) spoken: Spoken,
    pub(super) owed: Option<LocalTime>,
    /// Bit k: the peer at place k is to hear a header by the end of the round.
    pub(super) owed_to: u8,
    pub(super) ask: super::repair::Ask,
    pub(super) peers: [Peer; SERVERS_MAX],
    pub(super) draining: bool,
    pub(super) scratch: Box<[u8]>,
    pub(super) counters: Counters,
}

impl<W: Copy> Core<W> {
    /// A fresh process: it remembers nothing, draws an incarnation and waits for genesis. Takes all its memory here.
    #[must_use]
    pub fn new(settings: Settings) -> Self {
        let mut rng = fastrand::Rng::with_seed(settings.seed);
        let incarnation = Incarnation::new(rng.u64(1..));
        let mut paths_rng = fastrand::Rng::with_seed(!settings.seed);
        let stream_bytes = settings.frames / Self::streams_max(&settings);
        let frame_max = settings.body_max;
        let id = super::StreamId::default();
        let streams = (0..Self::streams_max(&settings))
            .map(|_| Stream::new(id, Timestamp::default(), stream_bytes, frame_max, settings.plant))
            .collect();
        Self {
            incarnation,
            genesis: genesis::Genesis::default(),
            memory: super::lost::Memory::new(settings.remembered),
            configuration: None,
            streams,
            open_rows: 0,
            rows: 0,
            live: 0,
            max_ts: Timestamp::default(),
            change: Box::default(),
            chain: Box::new([None; super::epoch::CHAIN]),
            watch: super::epoch::Watch::default(),
            measure: Box::new(super::measure::Measure::new(&settings)),
            copies: Box::default(),
            paths: Box::new(super::paths::Paths::new(settings.servers, settings.body_max, &mut paths_rng)),
            behind: super::epoch::Behind::default(),
            reopening: super::epoch::Reopening::default(),
            join: Box::new(super::join::Join::new(settings.body_max)),
            offers: Box::default(),
            pending: false,
            own: None,
            acks: None,
            hlc: Hlc::new(settings.plant),
            pace: Pace::default(),
            ledger: planted_ledger(&settings),
            overlay: (settings.provisional_max > 0)
                .then(|| Box::new(Overlay::new(settings.provisional_max, settings.seed))),
            merged: Default::default(),
            inflight: Inflight::new(settings.inflight, settings.seed),
            flow: Box::new(flow::Control::new(&settings.flow, settings.inflight, settings.me.byte())),
            building: FrameBuilder::new(Self::frame_room(settings.body_max)),
            sent_through: FrameNo::default(),
            spoken: Spoken::default(),
            owed: None,
            owed_to: 0,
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
        let stream = Stream::memory(settings.frames / Self::streams_max(settings), settings.body_max);
        stream * Self::streams_max(settings)
            + settings.limits.bytes()
            + super::measure::Measure::memory(settings.servers)
            + super::paths::Paths::memory(settings.servers, settings.body_max)
            + Inflight::<W>::memory(settings.inflight)
            + flow::Control::memory()
            + if settings.provisional_max > 0 { Overlay::bytes(settings.provisional_max) } else { 0 }
            + settings.body_max
            + body_max(PAYLOAD_MAX)
    }

    /// How many streams there is memory for: one open for every place, and one of each that is closed and not delivered
    /// to its end yet.
    const fn streams_max(settings: &Settings) -> usize {
        if settings.servers <= 1 { 1 } else { 2 * settings.servers }
    }

    /// What this server says of itself in every envelope.
    #[must_use]
    pub fn sender(&self) -> Sender {
        let speaks = self.settings.speaks;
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
        &self.streams[..self.live]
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
        self.draining && self.inflight.is_empty() && self.owed.is_none()
    }

    /// It was asked to leave, and all that it stamped is delivered: from now on its stream may be closed where it is, and
    /// nobody waits for what it might have said. Flagged as `draining` in its headers.
    pub(super) fn leaves(&self) -> bool {
        let delivered = |row: usize| self.streams.get(row).is_some_and(|own| own.head().is_none());
        self.draining && self.inflight.is_empty() && !self.pending && self.own.is_none_or(delivered)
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
        let offers_at = self.offers_turn(now, out);
        self.close_frame(now);
        let measure_at = self.measure_turn(now, out);
        self.set_rule(now);
        let change_at = self.change_turn(now, out);
        if self.configuration.is_none() {
            return now.local;
        }
        if self.pending {
            self.stamp_pending(now);
        }
        self.close_frame(now);
        self.acknowledge();
        let speak_at = self.speak(now, more_input, out);
        self.pay_headers(now, out);
        // What earlier rounds delivered: so whoever looks at a core between rounds sees every frame at least once.
        self.discard();
        let deliver_at = if self.deliver(now, out) { LocalTime::NEVER } else { now.local };
        self.control_flow(now);
        let answer_at = self.answer_early(now, out);
        let repair_at = self.repair(now, out).min(self.copy_turn(now, out));
        let again = speak_at.min(repair_at).min(change_at).min(join_at).min(measure_at).min(answer_at).min(deliver_at);
        let again = again.min(offers_at);
        self.watch.expect(again.max(now.local));
        again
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
    let ledger = Ledger::seeded(settings.limits, settings.seed);
    #[cfg(test)]
    let ledger = {
        let mut ledger = ledger;
        ledger.plant_forget_duplicates(settings.plant.is(super::plant::RemovedRule::LedgerKeepsDuplicates));
        ledger.plant_forget_ends(settings.plant.is(super::plant::RemovedRule::LedgerForgetsEnds));
        ledger
    };
    ledger
}
