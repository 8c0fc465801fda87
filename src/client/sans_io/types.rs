//! What goes into a [`super::Machine`] and what comes out: configuration, requests, events.
//!
//! **Not here**: behaviour.

use std::error::Error;
use std::fmt;

use crate::client::retry_token::RetryToken;
use crate::client::trace::{Earlier, Line, Outcome, Part};
use crate::types::{
    HISTORY_MAX, Instance, LocalTime, NodeId, PARTICIPANTS_MAX, Refusal, RequestNo, ServerId, SessionId, Span, TxId,
    WINDOW,
};
use crate::wire::answer::AnswerView;
use crate::wire::auth::PrincipalKey;
use crate::wire::{DropReason, PAYLOAD_DEFAULT, Participants};

/// Which server a session's requests go to first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Choice {
    /// This one.
    Server(ServerId),
    /// Sessions take turns; a server that fell silent is passed over.
    Spread,
}

/// The settings of a [`super::Machine`].
#[derive(Clone, Debug)]
pub struct Config {
    /// How many servers there are, 1..[`crate::types::SERVERS_MAX`].
    pub servers: usize,
    /// Which server to ask first.
    pub choice: Choice,
    /// The principal's name.
    pub name: String,
    /// The principal's key.
    pub key: PrincipalKey,
    /// Maximum number of sessions; each has up to [`WINDOW`] requests in flight.
    pub sessions: usize,
    /// Number of sessions opened at the start; more are opened when requests need them.
    pub sessions_at_once: usize,
    /// Maximum number of requests in flight, over all sessions.
    pub in_flight_max: usize,
    /// Bytes of the socket's receive buffer. Large answers in flight are kept within it.
    pub receive_buffer: usize,
    /// Participants of a request, at most [`PARTICIPANTS_MAX`].
    pub participants_max: usize,
    /// Longest datagram to send, in bytes of UDP payload; the servers may lower it.
    pub payload_max: usize,
    /// Maximum number of requests in one datagram; its size limits them too.
    pub requests_per_datagram: usize,
    /// Pause before the first retry while no answer of a server was measured; doubled for each later one.
    pub retry_after: Span,
    /// Minimum timeout of an attempt, however fast the server is.
    pub notice_min: Span,
    /// Maximum timeout of a first attempt, unless the server's answers usually take longer.
    pub notice_max: Span,
    /// Keep retrying after a temporary refusal (`overloaded`, `no_quorum`, `not_member`), until the timeout.
    pub insist: bool,
    /// How long to wait for a server to confirm or correct a provisional answer before asking another.
    pub confirm_wait: Span,
    /// Time after which a request ends as [`End::Unanswered`].
    pub timeout: Span,
    /// The expected instance; with [`Instance::NONE`], the one that a majority of the servers names.
    pub instance: Instance,
    /// Seed for nonces; two clients with the same principal should use different seeds.
    pub seed: u64,
}

impl Config {
    /// The defaults: one session with one window of requests, sent to any of `servers` servers. The first retry comes
    /// after 50 ms until a response time is measured, then after 5 ms to 250 ms. Requests time out after 5 s. Refusals
    /// are reported at once.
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
            receive_buffer: usize::MAX,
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

/// A request to order a transaction.
#[derive(Clone, Copy, Debug)]
pub struct Ask<'a> {
    /// The transaction.
    pub tx: TxId,
    /// Its participants.
    pub participants: &'a [NodeId],
    /// The history depth for each participant.
    pub depth: u8,
    /// The caller's mark, returned when the request ends.
    pub user: u64,
}

/// Why a request was not accepted. Nothing was sent. Each variant says what a Tx host should do.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum SubmitError {
    /// Backpressure: too many requests are in flight or finished but not collected, or the servers accept no more now.
    /// Collect the finished ones. Try again when a request has ended, or at the time that
    /// [`crate::client::tx_host::Client::held_back`] returns. Meanwhile start fewer transactions.
    Full,
    /// No session is open yet, or none is any more: try again after the next turn. If it goes on for seconds, no server
    /// can be reached that is a member of the cluster.
    NoSession,
    /// The cluster began a new order. The client accepts no requests until the program calls
    /// [`crate::client::tx_host::Client::accept_instance`].
    InstanceChanged(Instance),
    /// More participants than this client was made for, or none: a defect of the Tx host.
    Participants {
        /// The number given.
        got: usize,
        /// The maximum.
        most: usize,
    },
    /// The history depth exceeds the maximum: a defect of the Tx host.
    Depth {
        /// The requested depth.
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

/// Identifies a request in flight, so that the caller can abandon it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Handle {
    pub(super) slot: u32,
    pub(super) generation: u32,
}

/// The status of a provisional answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Early {
    /// When it was reported.
    pub told: LocalTime,
    /// What is known of it now.
    pub proof: Proof,
}

/// What a provisional answer turned out to be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Proof {
    /// Not known yet. If the request ended in this state, ask for the transaction again to find out.
    Open,
    /// It was right: the final result has the same place.
    Confirmed,
    /// It was wrong: the final result replaces it.
    Corrected,
}

/// How a request ended.
#[derive(Clone, Copy, Debug)]
pub enum End<'a> {
    /// The transaction has its place. The view is complete, and certain except in [`Event::Provisional`].
    Ordered(AnswerView<'a>),
    /// No final reply came in time. The transaction may have a place; ask for it again to find out. Also used when the
    /// servers can no longer tell: then [`Completion::said`] is [`Refusal::WindowExceeded`].
    Unanswered,
    /// It has no place, and no attempt at it can get one any more.
    Refused(Verdict),
    /// The cluster lost its memory and the numbering restarts. Any place in the old order is void.
    InstanceChanged(Instance),
}

impl End<'_> {
    /// The outcome to write into a trace.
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
    /// The reason.
    pub refusal: Refusal,
    /// How long to wait before a retry; zero if the server gave no advice.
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
    /// Its number in the session.
    pub request: RequestNo,
    /// The transaction.
    pub tx: TxId,
    /// The history depth asked for.
    pub depth: u8,
    /// Its participants.
    pub participants: Participants<'a>,
    /// The server first asked.
    pub server: ServerId,
    /// The instance known when it ended.
    pub instance: Instance,
    /// When it was submitted.
    pub submitted: LocalTime,
    /// When it was first sent; [`LocalTime::NEVER`] if it was not.
    pub sent: LocalTime,
    /// How often it was sent.
    pub attempts: u32,
    /// Its latest refusal, if any; `end` says whether that was the final result.
    pub said: Option<Refusal>,
    /// The status of its provisional answer, if it got one.
    pub early: Option<Early>,
    /// What to pass to [`super::Machine::submit_with`] to ask again; `None` if the next attempt counts as the first.
    pub token: Option<RetryToken>,
    /// How it ended.
    pub end: End<'a>,
}

impl Completion<'_> {
    /// Fills a trace line; `done` is when the request ended or was answered provisionally.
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

/// An event that a [`super::Machine`] reports.
#[derive(Clone, Copy, Debug)]
pub enum Event<'a> {
    /// A request ended.
    Done(Completion<'a>),
    /// A request got a provisional place; reported at most once. The request stays in flight and ends like any other,
    /// with its certain place, which may differ.
    Provisional(Completion<'a>),
    /// The instance changed: every request in flight has ended, and the numbering restarts.
    InstanceChanged {
        /// The old instance.
        from: Instance,
        /// The new instance.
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
    /// The timeout of a first attempt at this server.
    pub notice: Span,
}

/// Counts of the client's traffic and failures.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Datagrams that came in.
    pub received: u64,
    /// Received datagrams that were dropped, by [`DropReason::index`].
    pub dropped: [u64; DropReason::COUNT],
    /// Datagrams to be sent.
    pub sent: u64,
    /// Requests sent again.
    pub retries: u64,
    /// Answers to requests that had ended, or that nobody asked.
    pub late: u64,
    /// How often a server was found silent: it sent nothing between a request and its timeout.
    pub noticed: u64,
    /// How long it took to notice the latest silence.
    pub notice_last: Span,
    /// The longest time it took to notice a silence.
    pub notice_longest: Span,
    /// Requests moved to another session, as servers did not know theirs any more.
    pub moved: u64,
    /// Requests that got a provisional place.
    pub provisional: u64,
    /// Requests whose provisional place turned out wrong.
    pub corrected: u64,
    /// Requests that got two different certain places; zero unless the cluster is broken.
    pub duplicates: u64,
}
