//! Messages between clients and servers: sessions, requests and refusals, and the parsers of both directions.
//!
//! `docs/reference/wire.md` lists the messages, with their layouts and a client's rules. Each
//! message's **Replay** note says what happens if a server or client does process a replay.
//!
//! **Replay.** SESSION and CLOSE change nothing. END ends a session that its client has given up, and no session's id
//! is used twice. DRAINING makes a client avoid that server until it hears it again.
//!
//! **Invalid requests.** An invalid REQUEST comes from an authenticated client, so the server replies with the
//! [`Fault`]. A body that cannot be parsed at all is dropped whole; the server may reply with [`Fault::Unreadable`].
//!
//! **Invariants**: what [`parse_to_server`] and [`parse_to_client`] return cannot fail to be read.

use core::error::Error;
use core::fmt;

use ordain_types::{
    HISTORY_MAX, OrderNo, PARTICIPANTS_MAX, Refusal, RequestNo, SessionId, Timestamp, TxId, enum_with_text,
};

use super::answer::{ANSWER, AnswerKind, AnswerView, CORRECTED};
use super::answer_run::AnswerRun;
use super::auth::{NAME_MAX, NameError, check_name};
use super::backup::{Backup, BackupRows};
use super::bulk::is_pad;
use super::bytes::{BodyWriter, Field, Fields, Full, HEAD_LEN, Raw, RawMessages, Reader, fixed_message};
use super::data::backlog::{Backlog, BacklogsView};
use super::data::echo::Echo;
use super::data::find::{Absent, Find};
use super::data::missing::Missing;
use super::data::read::{Read, Subscribe, Transactions};
use super::data::relay::Relay;
use super::data::send::SendView;
use super::history::{History, HistoryView, Landmark};
use super::records::{Query, RECORDS, RecordsView};
use super::since::of_session;
use super::status::{Look, StateView};
use super::stop::{Stop, StopWord};
use super::timing::{Timed, Timing};
use super::{Participants, WireError, body_max};

/// Message type of SESSION, in both directions.
pub const SESSION: u8 = 0x40;
/// Message type of CLOSE.
pub const CLOSE: u8 = 0x45;
/// Message type of END.
pub const END: u8 = 0x46;
/// Message type of DRAINING.
pub const DRAINING: u8 = 0x68;
/// Bytes of a SESSION message with its head.
pub const SESSION_LEN: usize = HEAD_LEN + SessionId::LEN;
/// Bytes of a REQUEST before its participants.
pub const REQUEST_HEAD_LEN: usize = 28;

const RETRY: u8 = 1;
/// The request keeps its sender's order, as its number shows too.
const IN_ORDER: u8 = 2;

const _: () = {
    assert!(RequestNo::LEN + TxId::LEN + 4 == REQUEST_HEAD_LEN);
    let longest = 5 * SESSION_LEN + HEAD_LEN + REQUEST_HEAD_LEN + 4 * PARTICIPANTS_MAX;
    assert!(longest + super::aegis::NONCE_LEN <= body_max(super::PAYLOAD_MIN));
};

impl Field for Refusal {
    const LEN: usize = 1;
    fn read(r: &mut Reader<'_>, name: &'static str) -> Result<Self, WireError> {
        let code: u8 = r.field(name)?;
        Self::from_code(code).ok_or_else(|| r.out_of_range(name, code, 1, Self::ALL.len()))
    }
    fn write(self, f: &mut Fields<'_>) {
        f.field(self.code());
    }
}

impl Field for bool {
    const LEN: usize = 1;
    fn read(r: &mut Reader<'_>, name: &'static str) -> Result<Self, WireError> {
        match r.field::<u8>(name)? {
            0 => Ok(false),
            1 => Ok(true),
            other => Err(r.out_of_range(name, other, 0, 1)),
        }
    }
    fn write(self, f: &mut Fields<'_>) {
        f.field(u8::from(self));
    }
}

/// OPEN: requests a session. The envelope's principal must be the digest of the name.
///
/// **Replay**: the sender gets the id of a new session. That takes no memory until a request uses it, which needs the
/// key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Open<'a> {
    /// A random number, echoed in OPENED.
    pub nonce: u64,
    /// The principal's name.
    pub name: &'a str,
}

impl<'a> Open<'a> {
    /// Message type.
    pub const KIND: u8 = 0x41;

    /// Appends it to a body. An invalid name is written unchecked; the receiver refuses it.
    ///
    /// # Errors
    /// [`Full`] if it does not fit; nothing is written then.
    pub fn put(&self, body: &mut BodyWriter<'_>) -> Result<(), Full> {
        let name = self.name.as_bytes();
        let mut f = body.message(Self::KIND, 0, 9 + name.len())?;
        f.field(self.nonce).field(u8::try_from(name.len()).unwrap_or(u8::MAX)).bytes(name).done();
        Ok(())
    }

    fn read(payload: &'a [u8]) -> Result<Self, WireError> {
        let mut r = Reader::new(Self::KIND, payload);
        let nonce: u64 = r.field("nonce")?;
        let length: u8 = r.field("length")?;
        let bytes = r.slice(usize::from(length))?;
        r.end()?;
        let name = match (check_name(bytes), str::from_utf8(bytes)) {
            (Ok(()), Ok(name)) => name,
            (Err(NameError::Character { byte, .. }), _) => return Err(WireError::Name { kind: Self::KIND, byte }),
            _ => return Err(r.out_of_range("length", length, 1, NAME_MAX)),
        };
        Ok(Self { nonce, name })
    }
}

fixed_message! {
    /// OPENED: the session, and the limits of the server that opened it.
    ///
    /// **Replay**: a client accepts it only while it waits for this nonce.
    OpenedSession = 0x61, 34 {
        /// The nonce of the OPEN.
        nonce: u64,
        /// The session.
        session: SessionId,
        /// Requests in flight at most, in this session.
        window: u16,
        /// Longest datagram in bytes of UDP payload, in both directions.
        payload_max: u16,
        /// Requests that may be sent before the first CREDIT.
        credit: u32,
        /// Id of the server, 1..n.
        server: u8,
        /// How many servers there are, n.
        servers: u8,
    }
}

fixed_message! {
    /// CONFIRMED: the provisional answer to this request was right.
    ///
    /// **Replay**: it names one request of one session, and stays true.
    Confirmed = 0x63, 8 {
        /// Which request.
        request: RequestNo,
    }
}

fixed_message! {
    /// REFUSED: why a request got no number.
    ///
    /// **Replay**: it names one request of one session. A final refusal stays true. A client that has retried at this
    /// server concludes nothing from a non-final one. A refusal with request 0 ends no request.
    Refused = 0x65, 15 {
        /// Which request; 0: all of the datagram.
        request: RequestNo,
        /// When to try again, us; 0: no advice. In `forbidden`: the low half of the packet number.
        /// In `data_too_long`: the most bytes that the cluster takes. In `window_exceeded`: see
        /// [`Refused::order_near`].
        retry_after_us: u32,
        /// The reason.
        reason: Refusal,
        /// Whether no attempt at it was or can be admitted anywhere.
        is_final: bool,
        /// Depends on the reason: a [`Fault`], a [`Cause`](ordain_types::Cause), [`Refused::LOST`] or a version.
        detail: u8,
    }
}

impl Refused {
    /// `detail` of `not_member`: the state of the instance that the envelope names is lost, and an operator must
    /// decide.
    pub const LOST: u8 = 1;
    /// The detail of `not_member` from a server without an archive, for a read that only an archive can answer.
    pub const NO_ARCHIVE: u8 = 2;
    /// The detail of `not_member` from a member that lacks transactions which a FIND needs. Another may have them.
    pub const ARCHIVE_GAP: u8 = 3;
    /// `detail` of `malformed`, beside the codes of [`Fault`]: this principal may not read what it asks for.
    pub const FORBIDDEN: u8 = 9;
    /// `detail` of `window_exceeded`: the request may only have a place up to a cut, and has none.
    pub const BEYOND_CUT: u8 = 1;
    /// `detail` of `window_exceeded`: the order has gone on without the request's landmark.
    pub const ROLLED_BACK: u8 = 2;
    /// `detail` of `window_exceeded`: the ledger lacks the id, but has forgotten ids after the request's token. It
    /// names the last number whose id it has forgotten.
    pub const TOKEN_TOO_OLD: u8 = 3;
    /// `detail` of `window_exceeded`, in reply to FIND: nobody can tell whether the transaction has a place.
    pub const UNKNOWN: u8 = 4;
    /// `detail` of `window_exceeded`: the ledger names a place for the id, but has dropped its record.
    pub const ID_IN_USE: u8 = 5;
    /// `detail` of `version`: the client sends a request without a connection, or has come to a long transaction that
    /// it [does not take](super::data::reads_long). A client takes it for the servers' wire version, and so tells its
    /// user to upgrade.
    pub const UPGRADE: u8 = 2;

    /// The order number that [`Refused::TOKEN_TOO_OLD`] and [`Refused::ID_IN_USE`] name. Of all numbers with its low
    /// half, it is the one nearest to `recent`.
    #[must_use]
    #[expect(clippy::cast_possible_truncation, reason = "the low halves are compared")]
    pub fn order_near(&self, recent: OrderNo) -> OrderNo {
        let ahead = self.retry_after_us.wrapping_sub(recent.get() as u32).cast_signed();
        OrderNo::new(recent.get().saturating_add_signed(ahead.into()))
    }

    /// Whether it says that the state of the instance its envelope names is lost.
    #[must_use]
    pub fn tells_loss(&self) -> bool {
        self.reason == Refusal::NotMember && self.detail == Self::LOST
    }
}

fixed_message! {
    /// CREDIT: how many requests may be sent in this session to this server until a time; replaces the credit before.
    ///
    /// **Replay**: its time has passed, or it says what the client knows.
    Credit = 0x66, 12 {
        /// Number of requests.
        amount: u32,
        /// When the credit expires.
        until: Timestamp,
    }
}

enum_with_text! {
    /// What is wrong with the content of a REQUEST: the detail of REFUSED `malformed`.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    #[repr(u8)]
    pub enum Fault {
        /// No participants.
        NoParticipants = 1 => "no participants are listed, but a request needs 1 to 64",
        /// More than 64 participants.
        TooManyParticipants = 2 => "more than 64 participants",
        /// A participant twice.
        DuplicateParticipant = 3 => "a participant is listed twice",
        /// A history deeper than 16.
        DepthTooLarge = 4 => "the requested history depth exceeds 16",
        /// Request number 0.
        RequestZero = 5 => "request number 0 is invalid: request numbers start at 1",
        /// The payload is not as long as its fields say.
        BadLength = 6 => "the encoded request is truncated or has extra bytes",
        /// A flag or reserved byte that this version does not have.
        BadFlags = 7 => "the request sets a flag or reserved byte that the server's version does not support",
        /// The datagram's messages cannot be split or parsed; concerns no single request (REFUSED with request 0).
        Unreadable = 8 => "the messages in the datagram cannot be parsed",
        /// The principal is a monitor. It also gets this for a query and for STOP, with request 0.
        Monitor = 10 => "a monitor's key can only read status; use a key from `ordain keygen --client`",
        /// A SEND with more data than a transaction can carry, or than one piece can.
        DataTooLong = 11 => "the payload is larger than a transaction can carry",
        /// A SEND whose bytes are missing, or end beyond its total.
        BadPiece = 13 => "a payload fragment is empty or extends past the end of the payload",
    }
    /// A description for error messages.
    pub const fn text;
}

impl Fault {
    /// The code on the wire.
    #[must_use]
    pub const fn code(self) -> u8 {
        self as u8
    }
    /// From the code on the wire.
    #[must_use]
    pub fn from_code(code: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|fault| fault.code() == code)
    }
}

/// An invalid REQUEST and its number (0 if even that cannot be read).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestFault {
    /// Which request.
    pub request: RequestNo,
    /// What is wrong.
    pub fault: Fault,
}

impl fmt::Display for RequestFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { request, fault } = self;
        write!(f, "request {request}: {}", fault.text())
    }
}

impl Error for RequestFault {}

/// REQUEST: asks for a transaction's place.
///
/// **Replay**: a request gets one place. Its session remembers the answer, or refuses a number that is too old. A
/// session that has ended never begins again, and another instance refuses the one that the envelope names. Besides, a
/// server reads a request only within a [connection](super::connection).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestView<'a> {
    /// Its number in its session.
    pub request: RequestNo,
    /// The transaction.
    pub tx: TxId,
    /// Depth of the histories wanted.
    pub depth: u8,
    /// It may have been sent before.
    pub retry: bool,
    /// The transaction's participants.
    pub participants: Participants<'a>,
}

impl<'a> RequestView<'a> {
    /// Message type.
    pub const KIND: u8 = 0x42;

    /// Bytes of the payload.
    #[must_use]
    pub const fn len(&self) -> usize {
        REQUEST_HEAD_LEN + 4 * self.participants.len()
    }

    /// Always false: a request has a fixed part.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        false
    }

    /// Appends it to a body. Invalid content is written unchecked; the receiver refuses it.
    ///
    /// # Errors
    /// [`Full`] if it does not fit; nothing is written then.
    #[inline(always)]
    pub fn put(&self, body: &mut BodyWriter<'_>) -> Result<(), Full> {
        let mut f = body.message(Self::KIND, 0, self.len())?;
        self.write(&mut f);
        f.done();
        Ok(())
    }

    #[inline(always)]
    pub(super) fn write(&self, f: &mut Fields<'_>) {
        let count = self.participants.len();
        let flags = u8::from(self.retry) * RETRY + u8::from(self.request.is_in_order()) * IN_ORDER;
        f.field(self.request).field(self.tx).field(self.depth).field(flags);
        f.field(u8::try_from(count).unwrap_or(u8::MAX)).field(0_u8).participants(self.participants);
    }

    #[inline(always)]
    pub(super) fn read(payload: &'a [u8]) -> Result<Self, RequestFault> {
        // The number is read first, so that even the refusal of a payload that is too short can name it.
        let request = payload.first_chunk().map_or(0, |number| u64::from_le_bytes(*number));
        let request = RequestNo::new(request);
        let fail = |fault| {
            core::hint::cold_path();
            Err(RequestFault { request, fault })
        };
        let Some((head, ids)) = payload.split_first_chunk::<REQUEST_HEAD_LEN>() else { return fail(Fault::BadLength) };
        let [_, _, _, _, _, _, _, _, tx @ .., depth, flags, count, reserved] = *head;
        let count = usize::from(count);
        if count == 0 {
            return fail(Fault::NoParticipants);
        }
        if count > PARTICIPANTS_MAX {
            return fail(Fault::TooManyParticipants);
        }
        if ids.len() != 4 * count {
            return fail(Fault::BadLength);
        }
        if usize::from(depth) > HISTORY_MAX {
            return fail(Fault::DepthTooLarge);
        }
        // `IN_ORDER` may be left out, but it must not be set on a number outside the range for such requests.
        let other_flags = flags & !RETRY;
        let are_flags_valid = other_flags == 0 || (other_flags == IN_ORDER && request.is_in_order());
        if !are_flags_valid || reserved != 0 {
            return fail(Fault::BadFlags);
        }
        if request.get() == 0 {
            return fail(Fault::RequestZero);
        }
        let participants = Participants::new(ids);
        if participants.repeated().is_some() {
            return fail(Fault::DuplicateParticipant);
        }
        Ok(Self { request, tx: TxId::new(tx), depth, retry: flags & RETRY != 0, participants })
    }
}

/// A message of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ToServer<'a> {
    /// OPEN.
    Open(Open<'a>),
    /// REQUEST.
    Request(RequestView<'a>),
    /// A REQUEST or SEND whose content is not allowed: to be answered with REFUSED `malformed`.
    Fault(RequestFault),
    /// QUERY.
    Query(Query),
    /// READ.
    Read(Read),
    /// SUBSCRIBE.
    Subscribe(Subscribe),
    /// CLOSE.
    Close,
    /// LOOK.
    Look(Look),
    /// END.
    End,
    /// STOP.
    Stop(Stop),
    /// SEND.
    Send(SendView<'a>),
    /// BACKLOG.
    Backlog(Backlog),
    /// BACKUP.
    Backup(Backup),
    /// RELAY.
    Relay(Relay<'a>),
    /// FIND.
    Find(Find),
    /// ECHO.
    Echo(Echo),
}

/// A message of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ToClient<'a> {
    /// OPENED.
    Opened(OpenedSession),
    /// ANSWER.
    Answer(AnswerView<'a>),
    /// CONFIRMED.
    Confirmed(Confirmed),
    /// CORRECTED.
    Corrected(AnswerView<'a>),
    /// REFUSED.
    Refused(Refused),
    /// CREDIT.
    Credit(Credit),
    /// RECORDS.
    Records(RecordsView<'a>),
    /// TRANSACTIONS.
    Transactions(Transactions<'a>),
    /// HISTORY.
    History(HistoryView<'a>),
    /// DRAINING.
    Draining,
    /// STOP_WORD.
    StopWord(StopWord),
    /// STATE.
    State(StateView<'a>),
    /// BACKLOGS.
    Backlogs(BacklogsView<'a>),
    /// BACKUP_ROWS.
    BackupRows(BackupRows<'a>),
    /// RELAY.
    Relay(Relay<'a>),
    /// TIMING.
    Timing(Timing),
    /// ANSWERS.
    Answers(AnswerRun<'a>),
    /// MISSING.
    Missing(Missing<'a>),
    /// ABSENT.
    Absent(Absent),
}

fn read_session(payload: &[u8]) -> Result<SessionId, WireError> {
    let mut r = Reader::new(SESSION, payload);
    let session = r.field("session")?;
    r.end()?;
    Ok(session)
}

/// The session that a valid SESSION message names. Nearly every datagram of a client has some.
#[inline(always)]
pub(super) fn as_switch(raw: Raw<'_>) -> Option<SessionId> {
    if raw.kind != SESSION || raw.aux != 0 {
        return None;
    }
    raw.payload.try_into().ok().map(SessionId::from_bytes)
}

impl<'a> ToServer<'a> {
    /// Whether this is a REQUEST, the usual message, or a SEND. No content of these makes a body unreadable.
    #[inline(always)]
    fn is_usual(raw: Raw<'a>) -> bool {
        (raw.kind == RequestView::KIND || raw.kind == SendView::KIND) && raw.aux == 0
    }

    /// Reads a message of a validated body, if it is the usual one.
    #[inline(always)]
    fn usual(raw: Raw<'a>) -> Option<Self> {
        if raw.kind == RequestView::KIND { RequestView::read(raw.payload).ok().map(Self::Request) } else { None }
    }

    /// `None` for SESSION.
    fn read(raw: Raw<'a>) -> Result<Option<Self>, WireError> {
        let Raw { kind, payload, .. } = raw.without_aux()?;
        let message = match kind {
            SESSION => return read_session(payload).map(|_| None),
            Open::KIND => Self::Open(Open::read(payload)?),
            RequestView::KIND => RequestView::read(payload).map_or_else(Self::Fault, Self::Request),
            SendView::KIND => SendView::read(payload).map_or_else(Self::Fault, Self::Send),
            Query::KIND => Self::Query(Query::read(payload)?),
            Read::KIND => Self::Read(Read::parse(payload)?),
            Subscribe::KIND => Self::Subscribe(Subscribe::parse(payload)?),
            CLOSE => Reader::new(kind, payload).end().map(|()| Self::Close)?,
            Look::KIND => Self::Look(Look::read(payload)?),
            END => Reader::new(kind, payload).end().map(|()| Self::End)?,
            Backup::KIND => Self::Backup(Backup::read(payload)?),
            Relay::KIND => Self::Relay(Relay::read(payload)?),
            Echo::KIND => Self::Echo(Echo::read(payload)?),
            Find::KIND => Self::Find(Find::read(payload)?),
            Stop::KIND => Self::Stop(Stop::read(payload)?),
            Backlog::KIND => Self::Backlog(Backlog::read(payload)?),
            _ => return Err(WireError::Unknown { kind }),
        };
        Ok(Some(message))
    }
}

impl<'a> ToClient<'a> {
    /// Whether this is a valid and whole ANSWER, the usual message.
    #[inline(always)]
    fn is_usual(raw: Raw<'a>) -> bool {
        raw.kind == ANSWER && raw.aux == 0 && AnswerView::is_whole_and_valid(raw.payload)
    }

    /// Reads a message of a validated body, if it has answers.
    #[inline(always)]
    fn usual(raw: Raw<'a>) -> Option<Self> {
        match raw.kind {
            ANSWER => AnswerView::again(raw.payload).map(Self::Answer),
            AnswerRun::KIND => AnswerRun::again(raw.payload).map(Self::Answers),
            _ => None,
        }
    }

    /// `None` for SESSION.
    fn read(raw: Raw<'a>) -> Result<Option<Self>, WireError> {
        let Raw { kind, payload, .. } = raw.without_aux()?;
        let message = match kind {
            SESSION => return read_session(payload).map(|_| None),
            OpenedSession::KIND => Self::Opened(OpenedSession::read(payload)?),
            ANSWER => Self::Answer(AnswerView::parse(AnswerKind::Answer, payload)?),
            AnswerRun::KIND => Self::Answers(AnswerRun::parse(payload)?),
            Confirmed::KIND => Self::Confirmed(Confirmed::read(payload)?),
            CORRECTED => Self::Corrected(AnswerView::parse(AnswerKind::Corrected, payload)?),
            Refused::KIND => Self::Refused(Refused::read(payload)?),
            Credit::KIND => Self::Credit(Credit::read(payload)?),
            RECORDS => Self::Records(RecordsView::parse(payload)?),
            Transactions::KIND => Self::Transactions(Transactions::parse(payload)?),
            History::KIND => Self::History(HistoryView::read(payload)?),
            DRAINING => Reader::new(kind, payload).end().map(|()| Self::Draining)?,
            BackupRows::KIND => Self::BackupRows(BackupRows::read(payload)?),
            Relay::KIND => Self::Relay(Relay::read(payload)?),
            Missing::KIND => Self::Missing(Missing::read(payload)?),
            Absent::KIND => Self::Absent(Absent::read(payload)?),
            Timing::KIND => Self::Timing(Timing::read(payload)?),
            StopWord::KIND => Self::StopWord(StopWord::read(payload)?),
            StateView::KIND => Self::State(StateView::read(payload)?),
            BacklogsView::KIND => Self::Backlogs(BacklogsView::read(payload)?),
            _ => return Err(WireError::Unknown { kind }),
        };
        Ok(Some(message))
    }
}

macro_rules! direction {
    ($(#[$doc:meta])* $parse:ident, $messages:ident, $message:ident) => {
        $(#[$doc])*
        ///
        /// # Errors
        /// The first thing that is wrong with it.
        pub fn $parse(body: &[u8], session: SessionId) -> Result<$messages<'_>, WireError> {
            for raw in RawMessages::new(body) {
                let raw = raw?;
                // These quick tests pass only what leaves the body readable. Anything else is read in full.
                if !$message::is_usual(raw) && !is_pad(&raw) && as_switch(raw).is_none() {
                    $message::read(raw)?;
                }
            }
            let left = RawMessages::new(body);
            Ok($messages { left, session, since: of_session(session), landmark: None, timed: None })
        }

        /// The messages of a validated body, each with its session as set by the SESSION messages.
        #[derive(Clone, Debug)]
        pub struct $messages<'a> {
            left: RawMessages<'a>,
            session: SessionId,
            since: Option<OrderNo>,
            landmark: Option<Landmark>,
            timed: Option<Timed>,
        }

        impl $messages<'_> {
            /// The number of the last [SINCE](super::since) before the message that was just returned.
            #[must_use]
            pub const fn since(&self) -> Option<OrderNo> {
                self.since
            }

            /// The last LANDMARK before the message that was just returned.
            #[must_use]
            pub const fn landmark(&self) -> Option<Landmark> {
                self.landmark
            }

            /// The TIMED that has come since the last call.
            #[inline(always)]
            pub fn take_timed(&mut self) -> Option<Timed> {
                let timed = self.timed?;
                self.timed = None;
                Some(timed)
            }
        }

        impl<'a> Iterator for $messages<'a> {
            type Item = (SessionId, $message<'a>);
            #[inline(always)]
            fn next(&mut self) -> Option<Self::Item> {
                loop {
                    let raw = self.left.next()?.ok()?;
                    if let Some(message) = $message::usual(raw) {
                        return Some((self.session, message));
                    }
                    if let Some(session) = as_switch(raw) {
                        // SINCE and LANDMARK have the form of a session, and stay in force past later sessions.
                        self.session = session;
                        self.since = of_session(session).or(self.since);
                        if let Some(landmark) = Landmark::of_session(session) {
                            core::hint::cold_path();
                            self.landmark = Some(landmark);
                        } else if let Some(timed) = Timed::of_session(session) {
                            core::hint::cold_path();
                            self.timed = Some(timed);
                        }
                    } else if !is_pad(&raw) {
                        let message = $message::read(raw);
                        debug_assert!(matches!(message, Ok(Some(_))), "validated when parsed");
                        return Some((self.session, message.ok()??));
                    }
                }
            }
        }
    };
}

direction! {
    /// Validates the body of a client's datagram, whose envelope names `session`.
    parse_to_server, ToServerMessages, ToServer
}

direction! {
    /// Validates the body of a server's datagram, whose envelope names `session`.
    parse_to_client, ToClientMessages, ToClient
}

impl<'a> ToServerMessages<'a> {
    /// Whether a REQUEST or SEND comes next.
    #[inline(always)]
    #[must_use]
    pub fn is_at_request(&self) -> bool {
        matches!(self.left.clone().next(), Some(Ok(raw)) if ToServer::is_usual(raw))
    }

    /// Passes the next messages to `take`, while they are valid requests with all of their data and it takes them.
    #[inline(always)]
    pub fn take_requests(&mut self, mut take: impl FnMut(&RequestView<'a>, &'a [u8]) -> bool) {
        let mut left = self.left.clone();
        while let Some(Ok(Raw { kind, payload, .. })) = left.next() {
            let (request, data) = match kind {
                RequestView::KIND if let Ok(request) = RequestView::read(payload) => (request, &payload[..0]),
                SendView::KIND
                    if let Ok(send) = SendView::read(payload)
                        && send.is_whole() =>
                {
                    (send.request, send.bytes)
                }
                _ => return,
            };
            if !take(&request, data) {
                return;
            }
            self.left = left.clone();
        }
    }
}

impl<'a> ToClientMessages<'a> {
    /// Takes the next message if it is an ANSWER, in the same session, that `is_wanted`.
    #[inline(always)]
    pub fn next_answer_if(&mut self, is_wanted: impl FnOnce(&AnswerView<'a>) -> bool) -> Option<AnswerView<'a>> {
        let mut left = self.left.clone();
        let raw = left.next()?.ok().filter(|raw| raw.kind == ANSWER)?;
        let view = AnswerView::again(raw.payload).filter(is_wanted)?;
        self.left = left;
        Some(view)
    }
}

/// Writes a SESSION message if `session` is not the one in force, and notes it.
///
/// # Errors
/// [`Full`] if it does not fit; nothing is written or noted then.
#[inline]
pub fn put_session(body: &mut BodyWriter<'_>, in_force: &mut SessionId, session: SessionId) -> Result<(), Full> {
    if *in_force != session {
        body.message(SESSION, 0, SessionId::LEN)?.field(session).done();
        *in_force = session;
    }
    Ok(())
}

/// Appends CLOSE.
///
/// # Errors
/// [`Full`] if it does not fit; nothing is written then.
pub fn put_close(body: &mut BodyWriter<'_>) -> Result<(), Full> {
    body.put_payload(CLOSE, 0, &[])
}

/// Appends END.
///
/// # Errors
/// [`Full`] if it does not fit; nothing is written then.
pub fn put_end(body: &mut BodyWriter<'_>) -> Result<(), Full> {
    body.put_payload(END, 0, &[])
}

/// Appends DRAINING.
///
/// # Errors
/// [`Full`] if it does not fit; nothing is written then.
pub fn put_draining(body: &mut BodyWriter<'_>) -> Result<(), Full> {
    body.put_payload(DRAINING, 0, &[])
}
