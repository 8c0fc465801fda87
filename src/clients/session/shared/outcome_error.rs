//! [`OutcomeError`].
use std::error::Error;
use std::{fmt, io};

use ordain_types::{NodeId, SERVERS_MAX};
use ordain_wire::auth::NameError;
use ordain_wire::data::relay::OUTCOME_MAX;

use crate::version::OtherVersion;

/// The most questions that may be open at once.
pub const OPEN_MAX: usize = 1 << 20;

/// Why an outcome did not come, or could not be given. None of these undoes the transaction.
#[non_exhaustive]
pub enum OutcomeError {
    /// No outcome came in time. Ask again.
    Timeout,
    /// The same, and a server has said that no responder of this participant listens.
    Unattended(NodeId),
    /// This principal has not sent the transaction, and may read none of its participants.
    Forbidden,
    /// `act.allowed` does not let this principal give that participant's outcomes.
    MayNotAct(NodeId),
    /// The order lacks the transaction: the cluster was restored or rolled back, or began a new order.
    Lost,
    /// A server uses this other wire version, or with 0 is too old for this client. Upgrade the older side.
    Version(u8),
    /// This is not one of the transaction's participants.
    NotNamed(NodeId),
    /// It was opened without a participant, so it can only ask.
    NoParticipant,
    /// The outcome has this many bytes, which is more than 1,024.
    TooLong(usize),
    /// Other bytes were given for this outcome before.
    Changed,
    /// Too many questions are open.
    Full,
    /// The text is not a ticket.
    InvalidTicket,
    /// A cluster cannot have this many servers.
    Servers(usize),
    /// The principal's name is invalid.
    Name(NameError),
    /// The socket failed, or the wait was interrupted.
    Io(io::Error),
    /// The participant has failed to apply the transaction, for this reason. A retry gets the same answer.
    Failed(String),
    /// The service has finished the call, and has since deleted its result. The call may have taken effect
    /// once, and will not again.
    Expired,
    /// The service has declined the call, with this text. A retry gets the same answer.
    Declined(String),
    /// No result came in time, and a replica has said why: for example, which shard the call waits for. Ask again.
    Stalled(String),
    /// The call was abandoned because one of its shards was down, so no service has applied it. A retry gets the same
    /// answer, and a new attempt needs a new id.
    Unavailable {
        /// The shard that was down.
        shard: NodeId,
        /// How the replica that abandoned the call knew that.
        text: String,
    },
}

impl OutcomeError {
    /// Whether the time has run out, so that the outcome may still come if it is requested again.
    #[must_use]
    pub const fn is_timeout(&self) -> bool {
        matches!(self, Self::Timeout | Self::Unattended(_) | Self::Stalled(_))
    }
}

impl fmt::Display for OutcomeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Timeout => f.write_str(
                "timed out waiting for the result, but the transaction is already ordered. Request the result again, \
                 or repeat the call with the same id. If the timeouts continue, check `ordain status` and `ordain \
                 participant list`, and make sure that a replica still stores the result",
            ),
            Self::Unattended(id) => write!(
                f,
                "timed out waiting for the result, because participant {id} has no responder (a process that publishes \
                 its results). The transaction is already ordered. Start one of the participant's replicas (see \
                 `ordain participant list`). Then request the result again, or repeat the call with the same id. With \
                 the option `vote_timeout`, a call's other shards fail it instead of waiting. If participant {id} \
                 is an observer, it gives no result: name a service first, and wait only for that one"
            ),
            Self::Forbidden => f.write_str(
                "this principal may not read the transaction's results. It has no read access to any of the \
                 participants, and is not recorded as the sender. That record needs a transaction with a payload, and \
                 a result that was published with the ticket from the participant's own subscription. An operator can \
                 grant access in `read.allowed`",
            ),
            Self::MayNotAct(id) => write!(
                f,
                "this principal may not publish results for participant {id}. An operator must grant that right \
                 explicitly in `act.allowed`; the value `inherit` does not grant it"
            ),
            Self::Lost => f.write_str(
                "this transaction is no longer in the order, because the cluster was restored, rolled back or started \
                 afresh. The transaction's participants may have applied it before that, so check their data",
            ),
            Self::Version(version) => write!(f, "{}", OtherVersion(*version)),
            Self::NotNamed(id) => {
                write!(f, "participant {id} is not in this transaction; use one of the transaction's participants")
            }
            Self::NoParticipant => f.write_str(
                "this handle can only request results, because it was opened without a participant id. To publish \
                 results, pass the id when you open the handle",
            ),
            Self::TooLong(len) => write!(
                f,
                "a result of {len} bytes is too long; split it into parts of at most {OUTCOME_MAX} bytes, and publish \
                 each part under its own outcome number"
            ),
            Self::Changed => f.write_str(
                "a different result was already published under this outcome number, and cannot be changed; publish \
                 the new result under another number",
            ),
            Self::Full => write!(
                f,
                "{OPEN_MAX} requests for results are already open, which is the limit; collect or cancel some of the \
                 open requests"
            ),
            Self::InvalidTicket => f.write_str(
                "the ticket is invalid or truncated; pass the ticket exactly as the client library returned it",
            ),
            Self::Servers(count) => {
                write!(f, "{count} servers were given, but a cluster has 1 to {SERVERS_MAX} servers")
            }
            Self::Name(error) => write!(f, "{error}"),
            Self::Io(error) => write!(f, "socket error: {error}"),
            Self::Failed(reason) => write!(f, "the participant failed to apply the transaction: {reason}"),
            Self::Expired => f.write_str(
                "the service has already finished this call, but the result has expired. The call may have taken \
                 effect once, and a repeat with this id will not apply it again. Read the service's data to find out \
                 what the call did. To keep results for longer, raise `keep_results`",
            ),
            Self::Declined(text) => write!(f, "the call was declined: {text}"),
            Self::Stalled(why) => write!(
                f,
                "timed out waiting for the result: {why}. The transaction is already ordered, and may still take \
                 effect. Request the result again, or repeat the call with the same id"
            ),
            Self::Unavailable { shard, text } => write!(
                f,
                "the call was abandoned because shard {shard} is unavailable: {text}. Nothing was applied. A repeat \
                 with the same id gets this error again, so use a new id for a new attempt"
            ),
        }
    }
}

impl Error for OutcomeError {}

ordain_types::error_from!(OutcomeError: Io(io::Error));
ordain_types::error_from!(OutcomeError: Name(NameError));

ordain_types::debug_as_text!(OutcomeError);
