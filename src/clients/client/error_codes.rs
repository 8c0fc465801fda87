//! One flat error type, for the bindings and the HTTP gateway. The numbers and names of its codes never change; later
//! releases may add some.
use std::{fmt, io};

use ordain_keys::KeyError;
use ordain_types::{NodeId, Refusal, Span, TxId};

use crate::connector::ConnectorError;
use crate::outcomes::OutcomeError;
use crate::query::{QueryError, RegistryError};
use crate::service::{FreshError, ServeError};
use crate::subscription::{BookmarkError, SubscriptionError};
use crate::tx_host::{CallError, Client, OpenError, OrderError, SendError, SubmitError};

macro_rules! codes {
    ($($(#[$doc:meta])* $variant:ident = $number:literal $name:literal,)+) => {
        /// What kind of error it is. 0 is success.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[repr(i32)]
        #[non_exhaustive]
        pub enum Code {
            $($(#[$doc])* $variant = $number,)+
        }

        impl Code {
            /// All of them, by number.
            pub const ALL: &[Self] = &[$(Self::$variant),+];

            /// Its name, in lower case.
            #[must_use]
            pub const fn name(self) -> &'static std::ffi::CStr {
                match self {
                    $(Self::$variant => $name,)+
                }
            }
        }
    };
}

codes! {
    /// An argument is invalid.
    InvalidArgument = 1 c"invalid_argument",
    /// The key file cannot be read, or is not a client's key.
    Key = 2 c"key",
    /// The object was closed.
    Closed = 3 c"closed",
    /// The object was made before a fork, in the parent.
    Forked = 4 c"forked",
    /// A defect in the library. The object cannot be used any more.
    Internal = 5 c"internal",
    /// A socket failed.
    Io = 6 c"io",
    /// A signal ended the wait.
    Interrupted = 7 c"interrupted",
    /// Backpressure, or no session is open yet: nothing was sent. Collect results, and try again.
    Full = 8 c"full",
    /// No answer came in time.
    Timeout = 9 c"timeout",
    /// No server answered.
    Unreachable = 10 c"unreachable",
    /// The servers cannot order at the moment, or a standby withholds a subscription. With a
    /// [participant](Error::participant), a call was abandoned for good because that shard was down.
    Unavailable = 11 c"unavailable",
    /// The servers are overloaded.
    Overloaded = 12 c"overloaded",
    /// The limit on sessions is reached.
    SessionsFull = 13 c"sessions_full",
    /// The limit on participant ids is reached.
    ParticipantsFull = 14 c"participants_full",
    /// A registered participant has no quota left.
    Backlogged = 15 c"backlogged",
    /// The key may not do this.
    Forbidden = 16 c"forbidden",
    /// The data is too long for the cluster, or for the quota of a backlog.
    DataTooLong = 17 c"data_too_long",
    /// A server, the library or the program is too old for this.
    Unsupported = 18 c"unsupported",
    /// The id has a place, with other participants or data.
    TxDiffers = 19 c"tx_differs",
    /// The servers can no longer tell whether the transaction has a place.
    WindowExceeded = 20 c"window_exceeded",
    /// The cluster runs another instance of the order.
    InstanceChanged = 21 c"instance_changed",
    /// What was asked for is past retention.
    Gone = 22 c"gone",
    /// The position is beyond the end of the sequence.
    PastTheEnd = 23 c"past_the_end",
    /// The servers refused for another reason, which the text gives.
    Refused = 24 c"refused",
    /// The cluster was restored, and has lost what followed the cut that the text names.
    BeyondCut = 25 c"beyond_cut",
    /// The cluster lacks a transaction that this client has seen: its disks were rolled back.
    RolledBack = 26 c"rolled_back",
    /// The client keeps its order, and an earlier transaction has failed.
    OutOfTurn = 27 c"out_of_turn",
    /// The participant has failed to apply the transaction.
    Failed = 28 c"failed",
    /// A replica has stopped for a fault of its own, as of its store.
    Store = 29 c"store",
    /// The service has declined the call. The error's text is the service's own.
    Declined = 30 c"declined",
}

/// A number that an error may have. The numbers and names of these never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Fact {
    /// The last order number that a restore has kept.
    Cut = 1,
    /// The instance that the cluster runs.
    Instance = 2,
    /// The order number of a transaction that a rollback has lost.
    Order = 3,
    /// The oldest number of the sequence that the servers have.
    Oldest = 4,
    /// The last number of the sequence.
    Last = 5,
    /// How long to wait before a retry.
    RetryAfterNs = 6,
}

impl Fact {
    /// All of them, by number.
    pub const ALL: [Self; 6] = [Self::Cut, Self::Instance, Self::Order, Self::Oldest, Self::Last, Self::RetryAfterNs];

    /// Its name in every language.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Cut => "cut",
            Self::Instance => "instance",
            Self::Order => "order",
            Self::Oldest => "oldest",
            Self::Last => "last",
            Self::RetryAfterNs => "retry_after_ns",
        }
    }
}

/// Why a call failed.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Error {
    /// Its kind.
    pub code: Code,
    /// What happened, and what to do.
    pub text: String,
    /// The transaction may have a place despite the error: neither commit nor abort it.
    pub may_have_place: bool,
    /// The same call may succeed later. A transaction must be retried with the same id.
    pub retry: bool,
    /// For [`Code::Backlogged`] and [`Code::DataTooLong`], the participant whose backlog is the reason. For
    /// [`Code::Declined`], the shard that has declined, if that is known. For [`Code::Unavailable`], the
    /// shard whose absence has failed a call. For [`Code::Refused`], the one that has no role, or another.
    pub participant: Option<u32>,
    /// The numbers that its text names; at most two.
    pub facts: Vec<(Fact, u64)>,
}

impl Error {
    /// An error after which nothing has a place, and that a retry would repeat.
    pub fn new(code: Code, text: impl fmt::Display) -> Self {
        Self { code, text: text.to_string(), may_have_place: false, retry: false, participant: None, facts: Vec::new() }
    }

    /// An invalid argument.
    pub fn argument(text: impl fmt::Display) -> Self {
        Self::new(Code::InvalidArgument, text)
    }

    /// The object was closed.
    #[must_use]
    pub fn closed() -> Self {
        Self::new(Code::Closed, "this object is closed")
    }

    /// Why a request has found no room in `client` for as long as it could wait. Nothing was sent.
    #[must_use]
    pub fn no_room(client: &Client) -> Self {
        Self::why_no_room(client).into()
    }

    /// Like [`Self::no_room`], for a transaction of which an earlier attempt may have a place.
    #[must_use]
    pub fn no_room_for(client: &Client, tx: TxId) -> Self {
        client.in_context(tx, Self::why_no_room(client).into()).into()
    }

    fn why_no_room(client: &Client) -> OrderError {
        let wait = Span::new(client.held_back().map_or(0, |wait| u64::try_from(wait.as_nanos()).unwrap_or(u64::MAX)));
        if client.is_ready() { OrderError::Overloaded(wait) } else { client.no_session() }
    }

    /// Why a call that has a place has no result. `declined_by` is [`crate::Sent::declined_by`].
    #[must_use]
    pub fn of_call(error: OutcomeError, declined_by: Option<NodeId>) -> Self {
        let error = Self::from(error);
        Self { participant: declined_by.map(NodeId::get).or(error.participant), ..error }
    }

    /// The same error with one more fact.
    #[must_use]
    pub fn with(mut self, fact: Fact, value: u64) -> Self {
        self.facts.push((fact, value));
        self
    }

    /// The same error for a transaction that was sent, and whose answer will not be read.
    #[must_use]
    pub fn undecided(self) -> Self {
        Self { may_have_place: true, ..self }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl std::error::Error for Error {}

fn code_of_io(error: &io::Error) -> Code {
    if error.kind() == io::ErrorKind::Interrupted { Code::Interrupted } else { Code::Io }
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        Self { retry: true, ..Self::new(code_of_io(&error), format_args!("socket error: {error}")) }
    }
}

impl From<KeyError> for Error {
    fn from(error: KeyError) -> Self {
        Self::new(Code::Key, error)
    }
}

impl From<OpenError> for Error {
    fn from(error: OpenError) -> Self {
        OrderError::Open(error).into()
    }
}

impl From<OrderError> for Error {
    fn from(error: OrderError) -> Self {
        let code = match &error {
            OrderError::Deadline(_) => Code::Timeout,
            OrderError::Unreachable => Code::Unreachable,
            OrderError::NoSession(_) | OrderError::NoQuorum | OrderError::NotMember | OrderError::SessionUnknown => {
                Code::Unavailable
            }
            OrderError::Overloaded(_) => Code::Overloaded,
            OrderError::WindowExceeded => Code::WindowExceeded,
            OrderError::SessionsFull => Code::SessionsFull,
            OrderError::ParticipantsFull => Code::ParticipantsFull,
            OrderError::TxDiffers => Code::TxDiffers,
            OrderError::RequestDiffers | OrderError::Malformed(_) => Code::Refused,
            OrderError::InstanceChanged(to) | OrderError::Submit(SubmitError::InstanceChanged(to)) => {
                let text = format_args!("{}; then open a new client", OrderError::InstanceChanged(*to));
                return Self::new(Code::InstanceChanged, text).with(Fact::Instance, to.get());
            }
            OrderError::Version { .. } => Code::Unsupported,
            OrderError::Submit(SubmitError::Full | SubmitError::NoSession) => Code::Full,
            OrderError::Open(OpenError::Socket(_)) => Code::Io,
            OrderError::Submit(_) | OrderError::Open(_) => Code::InvalidArgument,
            OrderError::Io(cause) => code_of_io(cause),
        };
        let facts =
            if let OrderError::Overloaded(wait) = error { vec![(Fact::RetryAfterNs, wait.get())] } else { vec![] };
        Self { may_have_place: error.is_undecided(), retry: error.may_mend(), facts, ..Self::new(code, &error) }
    }
}

impl From<SendError> for Error {
    fn from(error: SendError) -> Self {
        let facts = match &error {
            SendError::BeyondCut { cut, running, .. } => {
                vec![(Fact::Cut, cut.order.get()), (Fact::Instance, running.get())]
            }
            SendError::RolledBack { seen, running, .. } => {
                vec![(Fact::Order, seen.get()), (Fact::Instance, running.get())]
            }
            _ => Vec::new(),
        };
        let (code, participant) = match error {
            // The code is that of the latest attempt, but an earlier one may have a place.
            SendError::StillUndecided(_) => {
                return Self { text: error.to_string(), ..Self::from(error.into_latest()).undecided() };
            }
            SendError::Order(error) => return error.into(),
            SendError::Submit(error) => return OrderError::Submit(error).into(),
            SendError::Backlogged(id) => (Code::Backlogged, Some(id.get())),
            SendError::OrderBacklogged => (Code::Backlogged, None),
            SendError::Forbidden => (Code::Forbidden, None),
            SendError::DataTooLong { .. } | SendError::TooLongButUndecided { .. } => (Code::DataTooLong, None),
            SendError::QuotaTooSmall { participant, .. } => (Code::DataTooLong, participant.map(NodeId::get)),
            SendError::NoRole(id) | SendError::OtherRole(id) => (Code::Refused, Some(id.get())),
            SendError::RolesFull => (Code::ParticipantsFull, None),
            SendError::OutOfTurn => (Code::OutOfTurn, None),
            SendError::BeyondCut { .. } => (Code::BeyondCut, None),
            SendError::RolledBack { .. } => (Code::RolledBack, None),
        };
        Self {
            may_have_place: error.is_undecided(),
            retry: error.may_mend(),
            participant,
            facts,
            ..Self::new(code, &error)
        }
    }
}

impl From<SubscriptionError> for Error {
    fn from(error: SubscriptionError) -> Self {
        let code = match error {
            SubscriptionError::Io(cause) => return cause.into(),
            SubscriptionError::OtherInstance { .. } | SubscriptionError::ForeignAck { .. } => Code::InstanceChanged,
            SubscriptionError::BeyondCut { .. } => Code::BeyondCut,
            SubscriptionError::RolledBack { .. } => Code::RolledBack,
            SubscriptionError::Gone { .. }
            | SubscriptionError::NoCursor(_)
            | SubscriptionError::CursorNameNeeded(_) => Code::Gone,
            SubscriptionError::SharedCursor(_) => Code::Refused,
            SubscriptionError::PastTheEnd { .. } | SubscriptionError::NotDelivered { .. } => Code::PastTheEnd,
            SubscriptionError::Forbidden | SubscriptionError::MayNotAct | SubscriptionError::StandbyForbidden(_) => {
                Code::Forbidden
            }
            SubscriptionError::Version(_) => Code::Unsupported,
            SubscriptionError::Servers(_) | SubscriptionError::Name(_) | SubscriptionError::OtherSequence { .. } => {
                Code::InvalidArgument
            }
            SubscriptionError::Silent { .. } => Code::Unreachable,
            SubscriptionError::Withheld { .. } => Code::Unavailable,
            SubscriptionError::Unconfirmed { .. } => Code::Timeout,
        };
        let facts = match &error {
            SubscriptionError::BeyondCut { cut, running, .. } => {
                vec![(Fact::Cut, cut.order.get()), (Fact::Instance, running.get())]
            }
            SubscriptionError::RolledBack { seen, running, .. } => {
                vec![(Fact::Order, seen.get()), (Fact::Instance, running.get())]
            }
            SubscriptionError::OtherInstance { running, .. } => vec![(Fact::Instance, running.get())],
            SubscriptionError::Gone { oldest, .. } => vec![(Fact::Oldest, oldest.get())],
            SubscriptionError::PastTheEnd { last, .. } | SubscriptionError::NotDelivered { last, .. } => {
                vec![(Fact::Last, last.get())]
            }
            _ => Vec::new(),
        };
        Self { retry: matches!(code, Code::Unreachable | Code::Unavailable), facts, ..Self::new(code, error) }
    }
}

impl From<OutcomeError> for Error {
    fn from(error: OutcomeError) -> Self {
        use OutcomeError::{Forbidden, Full, Io, Lost, MayNotAct, Stalled, Timeout, TooLong, Unattended, Version};
        let code = match &error {
            Io(cause) => code_of_io(cause),
            Timeout | Unattended(_) | Stalled(_) => Code::Timeout,
            Forbidden | MayNotAct(_) => Code::Forbidden,
            Lost => Code::RolledBack,
            Version(_) => Code::Unsupported,
            TooLong(_) => Code::DataTooLong,
            Full => Code::Full,
            OutcomeError::Expired => Code::Gone,
            OutcomeError::Failed(_) => Code::Failed,
            // Programs compare this text, so nothing is added to it.
            OutcomeError::Declined(text) => return Self::new(Code::Declined, text).undecided(),
            OutcomeError::Unavailable { shard, .. } => {
                return Self { participant: Some(shard.get()), ..Self::new(Code::Unavailable, &error).undecided() };
            }
            _ => Code::InvalidArgument,
        };
        // A handler that also covers the send must not take the transaction for aborted.
        Self { retry: error.is_timeout() || matches!(error, Io(_) | Full), ..Self::new(code, &error).undecided() }
    }
}

impl From<CallError> for Error {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Send(error) => error.into(),
            CallError::Outcome(error) => error.into(),
        }
    }
}

impl From<ServeError> for Error {
    fn from(error: ServeError) -> Self {
        let text = error.to_string();
        // The match chooses only the code and its details. The text is always that of the whole error.
        let error = match error {
            ServeError::Subscription(error) => error.into(),
            ServeError::Cursor(error) => error.into(),
            ServeError::Outcome(error) => error.into(),
            ServeError::Io(error) => error.into(),
            ServeError::Vote(error) => error.into(),
            ServeError::Together(_) | ServeError::Unfit(_) | ServeError::NameInUse(_) => Self::argument(""),
            _ => Self::new(Code::Store, ""),
        };
        Self { text, may_have_place: false, ..error }
    }
}

impl From<FreshError> for Error {
    fn from(error: FreshError) -> Self {
        use FreshError::{Forbidden, OtherHistory, Query, Timeout};
        let text = error.to_string();
        match error {
            Timeout(_) => Self { retry: true, ..Self::new(Code::Timeout, text) },
            OtherHistory(cause) => Self { text, ..cause.into() },
            Forbidden(_) => Self::new(Code::Forbidden, text),
            Query(cause) => cause.into(),
            _ => Self::new(Code::Store, text),
        }
    }
}

impl From<ConnectorError> for Error {
    fn from(error: ConnectorError) -> Self {
        match error {
            ConnectorError::Io(cause) => cause.into(),
            _ => Self { retry: matches!(error, ConnectorError::Unresolved(_)), ..Self::argument(error) },
        }
    }
}

impl From<BookmarkError> for Error {
    fn from(error: BookmarkError) -> Self {
        Self::argument(error)
    }
}

impl From<RegistryError> for Error {
    fn from(error: RegistryError) -> Self {
        let code = match error {
            RegistryError::Query(cause) => return cause.into(),
            RegistryError::PastTheEnd { last } => {
                return Self::new(Code::PastTheEnd, error).with(Fact::Last, last.get());
            }
            RegistryError::Forbidden(_)
            | RegistryError::MayNotAct(_)
            | RegistryError::MayNotAdminister(_)
            | RegistryError::OrderForbidden => Code::Forbidden,
            RegistryError::StartAhead(_) => Code::PastTheEnd,
            RegistryError::Gone(_) => Code::Gone,
            RegistryError::Unnamed => Code::InvalidArgument,
            RegistryError::Undecided => Code::Timeout,
            _ => Code::Refused,
        };
        Self { retry: code == Code::Timeout, ..Self::new(code, error) }
    }
}

impl From<QueryError> for Error {
    fn from(error: QueryError) -> Self {
        let (code, retry) = match error {
            QueryError::Io(cause) => return cause.into(),
            QueryError::Unreachable => (Code::Unreachable, true),
            QueryError::NotMember(_) => (Code::Unavailable, true),
            QueryError::Overloaded(_) => (Code::Overloaded, true),
            QueryError::Gone { .. } => (Code::Gone, false),
            QueryError::InstanceChanged(to) => {
                return Self::new(Code::InstanceChanged, error).with(Fact::Instance, to.get());
            }
            QueryError::Version { .. } => (Code::Unsupported, false),
            QueryError::Refused(_, Refusal::Malformed) => (Code::Forbidden, false),
            QueryError::Refused(..) => (Code::Refused, false),
            QueryError::Name(_) => (Code::InvalidArgument, false),
        };
        Self { retry, ..Self::new(code, error) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manual_lists_every_code_with_its_number() {
        let page = include_str!("../../../docs/develop/languages.md");
        for (number, code) in (1..).zip(Code::ALL) {
            let row = format!("| {number} | `{}` |", code.name().to_string_lossy());
            assert!(*code as i32 == number && page.contains(&row), "{row}");
        }
        assert!(Fact::ALL.iter().all(|fact| page.contains(&format!("| `{}` |", fact.name()))));
    }

    #[test]
    fn errors_say_whether_there_may_be_a_place_and_whether_to_retry() {
        let flags = |error: Error| (error.code, error.may_have_place, error.retry);
        assert_eq!(flags(OrderError::Deadline(None).into()), (Code::Timeout, true, true));
        assert_eq!(flags(OrderError::WindowExceeded.into()), (Code::WindowExceeded, true, false));
        assert_eq!(flags(SendError::Submit(SubmitError::Full).into()), (Code::Full, false, true));
        assert_eq!(flags(SendError::Forbidden.into()), (Code::Forbidden, false, false));
        let interrupted = OrderError::Io(io::ErrorKind::Interrupted.into());
        assert_eq!(flags(interrupted.into()), (Code::Interrupted, true, true));
    }
}
