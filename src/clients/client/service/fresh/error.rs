//! Why a store must not be read as fresh, and what to do.
use std::error::Error;
use std::{fmt, io};

use ordain_service::StoreError;
use ordain_types::{NodeId, ParticipantSeq, Refusal, ServerId};

use crate::query::error::QueryError;
use crate::subscription::error::SubscriptionError;

/// Why [`FreshReader::wait_applied`](crate::FreshReader::wait_applied) has failed. The store may be stale.
#[non_exhaustive]
pub enum FreshError {
    /// The time is up. The text says what was still missing. Try again, or at another replica.
    Timeout(String),
    /// The store is of another participant or cluster, or has applied what a restore or a rollback has lost.
    OtherHistory(SubscriptionError),
    /// The store's data differs from another replica's. Read from a replica that accepts the read, if any does.
    Differs,
    /// The key may not read this participant.
    Forbidden(NodeId),
    /// The store cannot be read.
    Store(StoreError),
    /// A socket failed, the wait was interrupted, or the cluster is not the one that the connector expects.
    Query(QueryError),
}

impl fmt::Display for FreshError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Timeout(reason) => f.write_str(reason),
            Self::OtherHistory(error) => {
                write!(
                    f,
                    "this database does not match the cluster's transaction history, so read from another replica \
                     until this one is repaired. Cause of the mismatch: {error}"
                )
            }
            Self::Differs => f.write_str(
                "this database differs from that of another replica, so it may be wrong. Read from another replica. \
                 The replica's log names the table, and says how to repair it",
            ),
            Self::Forbidden(id) => write!(
                f,
                "a fresh read needs permission to read participant {id}; create the key with `--read {id}`, or grant \
                 access in `read.allowed`"
            ),
            Self::Store(error) => write!(f, "cannot read the replica's position: {error}"),
            Self::Query(error) => write!(f, "{error}"),
        }
    }
}

impl Error for FreshError {}

impl From<io::Error> for FreshError {
    fn from(error: io::Error) -> Self {
        Self::Query(error.into())
    }
}

ordain_types::error_from!(FreshError: OtherHistory(SubscriptionError), Store(StoreError), Query(QueryError));

ordain_types::debug_as_text!(FreshError);

/// What keeps a wait from ending. It may pass, so it is only the reason of a timeout.
#[derive(Clone, Copy, Debug)]
pub(super) enum Obstacle {
    Silence,
    Refused(ServerId, Refusal),
    Version(ServerId, u8),
    NoSocket,
    NeverServed,
    NoReplica,
    Ahead,
    Behind { applied: ParticipantSeq, needed: ParticipantSeq },
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Silence => {
                f.write_str("too few servers answered; check `ordain status`, the server addresses and the key")
            }
            Self::Refused(server, reason) => {
                write!(
                    f,
                    "the servers cannot confirm the latest position (server {server} refused the request: {reason}); \
                     see `ordain status`"
                )
            }
            Self::Version(server, version) => write!(f, "{}", QueryError::Version { server, version }),
            Self::NoSocket => f.write_str(
                "this client already has too many other fresh reads waiting for the servers; see `ordain status`",
            ),
            Self::NeverServed => {
                f.write_str("no replica has ever run on this database; check the database's name, or start its replica")
            }
            Self::NoReplica => f.write_str("no replica of this participant is registered; start a replica"),
            Self::Ahead => f.write_str(
                "the database has applied more calls than the servers have recorded. The servers may have reset the \
                 participant's sequence because `ledger.participant_ttl` expired. Check that setting and `ordain \
                 status`",
            ),
            Self::Behind { applied, needed } => write!(
                f,
                "the database has applied {applied} of {needed} calls. Its replica may be down, slow, or waiting for \
                 another shard; see the replica's log. If the replica is up to date, this connection is probably \
                 reading an old snapshot. In that case, end its open transaction and any unfinished queries"
            ),
        }
    }
}
