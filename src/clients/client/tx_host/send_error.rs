//! [`SendError`]: says precisely why a transaction was not ordered.

use std::error::Error;
use std::{fmt, io};

use ordain_session::sans_io::{Completion, Loss, RefusalDetails, SubmitError};
use ordain_session::version::TOO_OLD;
use ordain_types::{Cause, Cut, Instance, LONG_DATA_MAX, NodeId, OrderNo};
use ordain_wire::command::{QUOTA_FOR_ANY_DATA, REGISTERED_MAX};
use ordain_wire::data::votes;

use super::error::OrderError;

/// Why [`Client::send`](crate::Client::send) returned no place. Each variant says what to do.
///
/// If [`SendError::is_undecided`] is true, the transaction **may have been ordered**: retry with the same id,
/// participants and data. [`OrderError`] has the rules.
#[non_exhaustive]
pub enum SendError {
    /// This participant is registered, and the transactions that it has not acknowledged fill its quota. Nothing was
    /// ordered. Retry once it has caught up; transactions that do not name it are not affected.
    Backlogged(NodeId),
    /// The transactions that a cursor of the whole order has not acknowledged fill its quota. Nothing was ordered.
    /// Retry once it has caught up.
    OrderBacklogged,
    /// The servers do not let this principal name these participants (`write.allowed`). Nothing was ordered.
    Forbidden,
    /// The data is longer than the servers' `write.data_max`, which is 1,024 to 64,000 bytes. Nothing was ordered.
    #[non_exhaustive]
    DataTooLong {
        /// The length of the data, in bytes.
        len: usize,
        /// The limit that it exceeds, in bytes.
        max: usize,
    },
    /// The servers refuse the data as too long, but this call **may have been ordered** all the same. It was also sent
    /// to a server that is silent or has restarted, and that may have had a higher limit. Ask the transaction's
    /// participants. A retry with the same id gets the place if there is one, and otherwise stays undecided.
    #[non_exhaustive]
    TooLongButUndecided {
        /// The length of the data, in bytes.
        len: usize,
        /// The limit that it exceeds, in bytes.
        max: usize,
    },
    /// The transaction would fill more than half of a quota, so it can never be ordered. Nothing was ordered. Send less
    /// data, or have the quota raised: 136 KiB take any transaction.
    #[non_exhaustive]
    QuotaTooSmall {
        /// The registered participant that has this quota; `None` for the cursors of the whole order.
        participant: Option<NodeId>,
        /// The length of the data, in bytes.
        len: usize,
    },
    /// The transaction names a service beside this participant, which has been neither a service nor an observer up to
    /// the timeout. Nothing was ordered. Start its replica, declare it an observer, or correct the id.
    NoRole(NodeId),
    /// This participant cannot become a service because it is an observer, or the reverse. A role never changes.
    /// Nothing was ordered.
    OtherRole(NodeId),
    /// The cluster has as many services, or as many ranges of observers, as it can have. Nothing was ordered.
    RolesFull,
    /// The client keeps its order, and an earlier transaction has failed. Nothing was ordered. Deal with that one, call
    /// [`Client::resume`](crate::Client::resume), and send this one again.
    OutOfTurn,
    /// The request was not submitted; nothing was sent.
    Submit(SubmitError),
    /// An error that a transaction without data can have too. Never [`OrderError::Submit`].
    Order(OrderError),
    /// The cluster was restored, and does not know the transaction at its cut. The token is from before the restore, or
    /// the client knows of places beyond the cut. Participants may have applied those: reconcile them, call
    /// [`Client::accept_instance`](crate::Client::accept_instance), and send with a new token.
    /// `docs/develop/restores.md` is the guide.
    #[non_exhaustive]
    BeyondCut {
        /// What the cluster has kept.
        cut: Cut,
        /// The instance that it runs now.
        running: Instance,
    },
    /// The cluster lacks a transaction that the client or the token knows of: its disks were rolled back. Alert an
    /// operator, and go on as after [`SendError::BeyondCut`].
    #[non_exhaustive]
    RolledBack {
        /// The order number that the transaction had. Earlier ones may be lost too.
        seen: OrderNo,
        /// The instance that the cluster runs.
        running: Instance,
    },
    /// An earlier attempt through this client has ended undecided, so the transaction may have a place, whatever this
    /// error of the latest attempt says.
    StillUndecided(Box<SendError>),
}

impl SendError {
    /// The error of the latest attempt alone.
    #[must_use]
    pub fn into_latest(self) -> Self {
        if let Self::StillUndecided(latest) = self { *latest } else { self }
    }

    /// The reason as traces name it, without the participant.
    #[doc(hidden)]
    #[must_use]
    pub const fn cause(&self) -> Option<Cause> {
        match self {
            Self::Backlogged(_) => Some(Cause::Backlogged(0)),
            Self::OrderBacklogged => Some(Cause::OrderBacklogged),
            Self::Forbidden => Some(Cause::Forbidden),
            Self::DataTooLong { .. } | Self::TooLongButUndecided { .. } => Some(Cause::DataTooLong),
            Self::QuotaTooSmall { participant: Some(_), .. } => Some(Cause::QuotaTooSmall(0)),
            Self::QuotaTooSmall { participant: None, .. } => Some(Cause::OrderQuotaTooSmall),
            Self::NoRole(_) => Some(Cause::NoRole(0)),
            Self::OtherRole(_) => Some(Cause::OtherRole),
            Self::RolesFull => Some(Cause::RolesFull),
            Self::OutOfTurn => Some(Cause::OutOfTurn),
            Self::StillUndecided(latest) => Self::cause(latest),
            Self::Submit(_) | Self::Order(_) | Self::BeyondCut { .. } | Self::RolledBack { .. } => None,
        }
    }

    /// Checks the length of the data before it is copied.
    #[doc(hidden)]
    pub const fn check(data: &[u8]) -> Result<(), Self> {
        Self::check_len(data.len())
    }

    /// The same for data that has yet to be read.
    #[doc(hidden)]
    pub const fn check_len(len: usize) -> Result<(), Self> {
        if len > LONG_DATA_MAX { Err(Self::DataTooLong { len, max: LONG_DATA_MAX }) } else { Ok(()) }
    }

    /// The error for a request that was refused.
    pub(super) fn of(verdict: RefusalDetails, request: &Completion<'_>) -> Self {
        let named = |index: u8| request.participants.iter().nth(index.into());
        let len = request.data_len.into();
        let too_old = || Self::Order(OrderError::Version { server: request.server, version: TOO_OLD });
        let precise = Cause::of(verdict.refusal, verdict.detail).and_then(|cause| match cause {
            Cause::Backlogged(index) => named(index).map(Self::Backlogged),
            Cause::OrderBacklogged => Some(Self::OrderBacklogged),
            Cause::Forbidden => Some(Self::Forbidden),
            // A server that names no limit knows no long data.
            Cause::DataTooLong if request.data_max == 0 => Some(too_old()),
            Cause::DataTooLong => Some(Self::DataTooLong { len, max: request.data_max.into() }),
            Cause::QuotaTooSmall(index) => named(index).map(|id| Self::QuotaTooSmall { participant: Some(id), len }),
            Cause::OrderQuotaTooSmall => Some(Self::QuotaTooSmall { participant: None, len }),
            Cause::NoRole(index) => named(index).map(Self::NoRole),
            Cause::OtherRole => named(0).and_then(votes::service_of).map(Self::OtherRole),
            Cause::RolesFull => Some(Self::RolesFull),
            Cause::OutOfTurn => Some(Self::OutOfTurn),
            Cause::DataUnsupported | Cause::InOrderUnsupported => Some(too_old()),
            _ => None,
        });
        precise.unwrap_or_else(|| OrderError::from_verdict(verdict, request.server).into())
    }

    pub(super) const fn of_loss(loss: Loss, running: Instance) -> Self {
        match loss {
            Loss::BeyondCut(cut) => Self::BeyondCut { cut, running },
            Loss::RolledBack(seen) => Self::RolledBack { seen, running },
        }
    }

    /// Whether the transaction may have been ordered despite the error. See [`OrderError::is_undecided`].
    #[must_use]
    pub const fn is_undecided(&self) -> bool {
        matches!(self, Self::Order(error) if error.is_undecided())
            || matches!(self, Self::BeyondCut { .. } | Self::RolledBack { .. } | Self::StillUndecided(_))
            || matches!(self, Self::TooLongButUndecided { .. })
    }

    /// Whether the error is retryable: the same request may succeed later. If not, the program or the configuration
    /// must change.
    #[must_use]
    pub fn may_mend(&self) -> bool {
        match self {
            Self::Backlogged(_) | Self::OrderBacklogged | Self::NoRole(_) => true,
            Self::OtherRole(_) | Self::RolesFull => false,
            Self::Forbidden | Self::DataTooLong { .. } | Self::QuotaTooSmall { .. } => false,
            // A loop that only repeats the call would never end.
            Self::OutOfTurn | Self::TooLongButUndecided { .. } => false,
            Self::BeyondCut { .. } | Self::RolledBack { .. } => false,
            Self::Submit(error) => OrderError::Submit(*error).may_mend(),
            Self::Order(error) => error.may_mend(),
            Self::StillUndecided(latest) => latest.may_mend(),
        }
    }
}

fn explain_small_quota(f: &mut fmt::Formatter<'_>, participant: Option<NodeId>, len: usize) -> fmt::Result {
    let owner = participant.map_or_else(|| "a subscriber".to_owned(), |id| format!("participant {id}"));
    let argument = participant.map_or_else(|| "all".to_owned(), |id| id.to_string());
    let quota_kib = QUOTA_FOR_ANY_DATA >> 10;
    write!(
        f,
        "a payload of {len} bytes is too large, because it would fill more than half of the quota of {owner}. Send a \
         smaller payload, or raise the quota with `ordain participant add {argument} --quota {quota_kib}KiB` (add \
         --cursor NAME for a named cursor). That quota is enough for any payload. If you never set a quota, the \
         default comes from ledger.backlog, so raise that setting on all servers instead"
    )
}

impl fmt::Display for SendError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Backlogged(id) => write!(
                f,
                "participant {id} is backlogged: its unacknowledged transactions have filled its quota or the servers' \
                 backlog space. Retry once the participant has caught up (see `ordain participant list`)"
            ),
            Self::OrderBacklogged => write!(
                f,
                "a subscriber to the whole order is backlogged: its unacknowledged transactions have filled its quota \
                 or the servers' backlog space. Retry once the subscriber has caught up or has been removed (see \
                 `ordain participant list`)"
            ),
            Self::Forbidden => write!(
                f,
                "forbidden: this client's key may not write to these participants. Use another key, or grant this key \
                 access in write.allowed on the servers"
            ),
            Self::DataTooLong { len, max } if *len > LONG_DATA_MAX => write!(
                f,
                "the payload has {len} bytes, but a transaction carries at most {max}, and no setting can raise \
                 this limit"
            ),
            Self::DataTooLong { len, max } => write!(
                f,
                "the payload has {len} bytes, but in this cluster a transaction carries at most {max}. To send more, \
                 raise write.data_max on all servers, up to {LONG_DATA_MAX}"
            ),
            Self::TooLongButUndecided { len, max } => write!(
                f,
                "the transaction may or may not have been ordered. One server refused its payload of {len} bytes \
                 (write.data_max is {max} there), but a server with a higher limit may have accepted it before \
                 restarting or becoming unreachable. Do not commit or abort the transaction yet. Once all servers are \
                 up, ask the participants whether they received it"
            ),
            Self::QuotaTooSmall { participant, len } => explain_small_quota(f, *participant, *len),
            Self::NoRole(id) => write!(
                f,
                "not ordered, because the transaction names a service together with participant {id}, which is \
                 neither a service nor an observer. If {id} is a service, start its replica. If it only listens, run \
                 `ordain participant observe {id}`. Otherwise, correct the id"
            ),
            Self::OtherRole(id) => write!(
                f,
                "participant {id} already has another role: an observer cannot become a service, and a service cannot \
                 become an observer. Use another id"
            ),
            Self::RolesFull => write!(
                f,
                "the cluster has reached its limit of {REGISTERED_MAX} services, or of {REGISTERED_MAX} separate \
                 ranges of observers. Reuse the id of a retired service, or declare observers in adjoining ranges"
            ),
            Self::OutOfTurn => write!(
                f,
                "not ordered by this attempt, because an earlier transaction from this client failed. Wait for the \
                 results of all pending transactions, and call `resume` if you opened the client to send in order. \
                 Then resend the first failed transaction and all later ones, with the same ids"
            ),
            Self::BeyondCut { cut, running } => write!(
                f,
                "the restored cluster (instance {running}) does not have this transaction. The restore kept the \
                 transactions up to {cut}, and discarded all later ones. Undo the discarded transactions at the \
                 participants. Then resend this transaction with the same id, using a new client and a new retry token"
            ),
            Self::RolledBack { seen, .. } => write!(
                f,
                "the cluster was rolled back, and has lost the transaction with order number {seen}. Alert an \
                 operator, and reconcile the participants' data with the cluster. If the participants do not have the \
                 transaction that you are sending, resend it with the same id, using a new client and a new retry token"
            ),
            Self::Submit(error) => write!(f, "{error}"),
            Self::Order(error) => write!(f, "{error}"),
            Self::StillUndecided(latest) => write!(
                f,
                "an earlier attempt may have been ordered, so neither commit nor abort the transaction. The latest \
                 attempt failed: {}",
                latest.to_string().trim_start_matches("not ordered, because ")
            ),
        }
    }
}

impl Error for SendError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        if let Self::Order(error) = self { error.source() } else { None }
    }
}

impl From<OrderError> for SendError {
    fn from(error: OrderError) -> Self {
        if let OrderError::Submit(error) = error { Self::Submit(error) } else { Self::Order(error) }
    }
}

impl From<io::Error> for SendError {
    fn from(error: io::Error) -> Self {
        Self::Order(error.into())
    }
}

ordain_types::debug_as_text!(SendError);

ordain_types::error_from!(SendError: Submit(SubmitError));
