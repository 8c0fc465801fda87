//! What goes into a [`super::Machine`] and what comes out: configuration, requests, events.
//!
//! **Not here**: behaviour.

use std::error::Error;
use std::fmt;

use crate::client::trace::{Earlier, Line, Outcome, Part};
use crate::types::{
    HISTORY_MAX, Instance, LocalTime, NodeId, PARTICIPANTS_MAX, Refusal, RequestNo, ServerId, SessionId, Span, TxId,
    WINDOW,
};
use crate::wire::answer::AnswerView;
use crate::wire::auth::PrincipalKey;
use crate::wire::{DropReason, PAYLOAD_DEFAULT, Participants};

/// Which server a session's requests are first asked of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Choice {
    /// This one.
    Server(ServerId),
    /// Sessions take turns; a server that fell silent is passed over.
    Spread,
}

/// What a [`super::Machine`] is made for.
#[derive(Clone, Debug)]
pub struct Config {
    /// How many servers there are, 1..[`crate::types::SERVERS_MAX`].
    pub servers: usize,
    /// Whom to ask first.
    pub choice: Choice,
    /// The principal's name.
    pub name: String,
    /// The principal's key.
    pub key: PrincipalKey,
    /// Sessions at most; each has up to [`WINDOW`] requests in flight.
    pub sessions: usize,
    /// Of them, those opened at the start; each further one is opened when requests need it.
    pub sessions_at_once: usize,
    /// Requests in flight in all.
    pub in_flight_max: usize,
    /// Participants of a request, at most [`PARTICIPANTS_MAX`].
    pub participants_max: usize,
    /// Longest datagram to send, in bytes of UDP payload; the servers may tell a shorter one.
    pub payload_max: usize,
    /// Requests in one datagram at most; what fits, if larger.
    pub requests_per_datagram: usize,
    /// Pause before the first retry while no answer of a server was measured; doubled for each later one.
    pub retry_after: Span,
    /// Least time an attempt is waited for, however quick a server's answers are.
    pub notice_min: Span,
    /// Longest time a first attempt is waited for, however slow.
    pub notice_max: Span,
    /// Keep asking after a refusal that time may mend (`overloaded`, `no_quorum`, `not_member`), until the timeout.
    pub insist: bool,
    /// How long a server is waited for to confirm or correct a provisional answer before another is asked.
    pub confirm_wait: Span,
    /// After it a request is [`End::Unanswered`].
    pub timeout: Span,
    /// The instance to be found; [`Instance::NONE`]: whichever it is.
    pub instance: Instance,
    /// For nonces; two clients with the same principal should differ in it.
    pub seed: u64,
}

impl Config {
    /// One session with its window, in flight at whichever of `servers` servers; 50 ms to the first retry while nothing is
    /// known, then 5 ms to 250 ms; 5 s in all; a refusal is told at once.
    #[must_use]
    pub const fn new(servers: usize, name: String, key: PrincipalKey, seed: u64) -> Self {
        Self {
            servers,
            choice: Choice::Spread,
            name,
            key,
            sessions: 1,
            sessions_at_once: usize::MAX,
            in_flight_max: WINDOW,
            participants_max: PARTICIPANTS_MAX,
            payload_max: PAYLOAD_DEFAULT,
            requests_per_datagram: usize::MAX,
            retry_after: Span::millis(50),
            notice_min: Span::millis(5),
            notice_max: Span::millis(250),
            insist: false,
            instance: Instance::NONE,
            confirm_wait: Span::secs(1),
            timeout: Span::secs(5),
            seed,
        }
    }
}

/// What is to be ordered.
#[derive(Clone, Copy, Debug)]
pub struct Ask<'a> {
    /// The transaction.
    pub tx: TxId,
    /// Who takes part.
    pub participants: &'a [NodeId],
    /// How much history to tell each of them.
    pub depth: u8,
    /// The caller's mark; comes back with the end.
    pub user: u64,
}

/// Why a request was not taken. Nothing was sent; each says what a Tx host does about it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum SubmitError {
    /// As many requests are in flight, or ended and not taken, as may be, or the servers take no more now: backpressure. Take
    /// what ended, and try again when one ended, or at the time that [`crate::client::tx_host::Client::held_back`] tells;
    /// meanwhile have fewer transactions begin.
    Full,
    /// No session is open yet, or none is any more: try again after the next turn. If it goes on for seconds, no server
    /// can be reached that is a member of the cluster.
    NoSession,
    /// The cluster began a new order, and nobody has said that this is known: see
    /// [`crate::client::tx_host::Client::accept_instance`]. Nothing is taken before.
    InstanceChanged(Instance),
    /// More participants than this client was made for, or none: a defect of the Tx host.
    Participants {
        /// How many there were.
        got: usize,
        /// How many there may be.
        most: usize,
    },
    /// A deeper history than there is: a defect of the Tx host.
    Depth {
        /// What was asked for.
        got: u8,
    },
}

impl fmt::Display for SubmitError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Full => write!(f, "as many requests are in flight as may be; try again when one has ended"),
            Self::NoSession => write!(f, "no session is open yet"),
            Self::InstanceChanged(instance) => write!(
                f,
                "the cluster began a new order (instance {instance}): places told before are void; accept it first"
            ),
            Self::Participants { got, most } => write!(f, "{got} participants; 1 to {most} are allowed"),
            Self::Depth { got } => write!(f, "a history of depth {got}; the deepest is {HISTORY_MAX}"),
        }
    }
}

impl Error for SubmitError {}

debug_as_text!(SubmitError);

/// A request in flight, to give it up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Handle {
    pub(super) slot: u32,
    pub(super) generation: u32,
}

/// A place that was told before it was certain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Early {
    /// When it was told.
    pub told: LocalTime,
    /// What is known of it now.
    pub proof: Proof,
}

/// What a provisional answer turned out to be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Proof {
    /// Nothing is known yet; or ever, if the request ended so: then asking for the transaction again tells it.
    Open,
    /// Right: the end tells the same place.
    Confirmed,
    /// Wrong: the end tells what is true.
    Corrected,
}

/// How a request ended.
#[derive(Clone, Copy, Debug)]
pub enum End<'a> {
    /// It has its place; the view is whole, and certain but in [`Event::Provisional`].
    Ordered(AnswerView<'a>),
    /// Nobody said anything final in time: it may have a place, and asking for the transaction again tells it. Or its place
    /// is forgotten: then [`Completion::said`] is [`Refusal::WindowExceeded`].
    Unanswered,
    /// It has no place, and no attempt at it can get one any more.
    Refused(Verdict),
    /// The cluster's memory was lost and numbers begin anew; what place it had in the old order, if any, is void.
    InstanceChanged(Instance),
}

impl End<'_> {
    /// The word for it in a trace.
    #[must_use]
    pub const fn outcome(&self) -> Outcome {
        match self {
            End::Ordered(_) => Outcome::Ordered,
            End::Unanswered => Outcome::Unanswered,
            End::Refused(verdict) => Outcome::Refused(verdict.refusal),
            End::InstanceChanged(_) => Outcome::Refused(Refusal::WrongInstance),
        }
    }
}

/// A refusal, with what the server advised.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Verdict {
    /// Why.
    pub refusal: Refusal,
    /// When to come again; zero: no advice.
    pub retry_after: Span,
    /// For [`Refusal::Malformed`] the code of a [`crate::wire::client::Fault`].
    pub detail: u8,
}

/// A request that ended, or was answered provisionally.
#[derive(Clone, Copy, Debug)]
pub struct Completion<'a> {
    /// What [`super::Machine::submit`] returned.
    pub handle: Handle,
    /// The caller's mark.
    pub user: u64,
    /// Its session.
    pub session: SessionId,
    /// Its number there.
    pub request: RequestNo,
    /// The transaction.
    pub tx: TxId,
    /// The history depth asked for.
    pub depth: u8,
    /// Who takes part.
    pub participants: Participants<'a>,
    /// The server first asked.
    pub server: ServerId,
    /// The instance known when it ended.
    pub instance: Instance,
    /// When it was taken.
    pub submitted: LocalTime,
    /// When it was first sent; [`LocalTime::NEVER`] if it was not.
    pub sent: LocalTime,
    /// How often it was sent.
    pub attempts: u32,
    /// What it was last refused with, if it was; the end tells whether that was all there was to it.
    pub said: Option<Refusal>,
    /// What it was told before that was certain.
    pub early: Option<Early>,
    /// How it ended.
    pub end: End<'a>,
}

impl Completion<'_> {
    /// Writes it into a trace line, as ended at `done`, or told provisionally then.
    ///
    /// # Panics
    /// Never: a history is at most [`HISTORY_MAX`] deep.
    pub fn describe(&self, line: &mut Line, done: LocalTime) {
        line.session = self.session;
        line.req = self.request;
        line.tx = self.tx;
        line.server = self.server.id();
        line.instance = self.instance;
        line.sent_ns = if self.sent == LocalTime::NEVER { done.get() } else { self.sent.get() };
        line.done_ns = done.get();
        line.provisional = self.early.is_some_and(|early| early.proof == Proof::Open);
        line.told_ns = self.early.map(|early| early.told.get());
        line.h = self.depth;
        line.warmup = false;
        line.parts.clear();
        line.history.clear();
        line.asked.clear();
        (line.order, line.ts) = Default::default();
        line.outcome = self.end.outcome();
        let End::Ordered(view) = self.end else { return line.asked.extend(self.participants.iter()) };
        let head = view.head();
        (line.order, line.ts, line.instance) = (head.order, head.ts, head.instance);
        for part in view.parts() {
            let depth = u8::try_from(part.history.len()).expect("at most HISTORY_MAX");
            line.parts.push(Part { id: part.id, seq: part.seq, depth });
            line.history.extend(part.history.iter().map(|(order, tx)| Earlier { order, tx }));
        }
    }
}

/// What a [`super::Machine`] has to tell.
#[derive(Clone, Copy, Debug)]
pub enum Event<'a> {
    /// A request ended.
    Done(Completion<'a>),
    /// A request is told its place before that is certain, once at most. It stays in flight, and ends as any other: with its
    /// certain place, whether that is the same or not.
    Provisional(Completion<'a>),
    /// Another instance than before: every request in flight has ended, numbers begin anew.
    InstanceChanged {
        /// The one that is gone.
        from: Instance,
        /// The one in force.
        to: Instance,
    },
    /// A server speaks another version of the wire.
    OtherVersion(ServerId, u8),
}

/// What is known of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerView {
    /// When it was last heard.
    pub heard: Option<LocalTime>,
    /// It did not answer in time, or is about to stop: others are asked first.
    pub silent: bool,
    /// Its usual round trip, if it was measured.
    pub round_trip: Option<Span>,
    /// How long a first attempt at it is waited for.
    pub notice: Span,
}

/// What was done, and what went wrong.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Datagrams that came in.
    pub received: u64,
    /// Of them, dropped, by [`DropReason::index`].
    pub dropped: [u64; DropReason::COUNT],
    /// Datagrams to be sent.
    pub sent: u64,
    /// Requests sent again.
    pub retries: u64,
    /// Answers to requests that had ended, or that nobody asked.
    pub late: u64,
    /// How often a server was found silent: nothing heard of it since it was asked, for as long as is waited.
    pub noticed: u64,
    /// How long that took the last time.
    pub notice_last: Span,
    /// How long it took at most.
    pub notice_longest: Span,
    /// Requests moved to another session, as servers did not know theirs any more.
    pub moved: u64,
    /// Requests that were told a place before it was certain.
    pub provisional: u64,
    /// Of them, those that have another place, or none.
    pub corrected: u64,
    /// Requests that were told two different places as certain: never, unless the cluster is broken.
    pub duplicates: u64,
}
