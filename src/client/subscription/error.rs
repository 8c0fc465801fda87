//! Why a subscription cannot go on, and the fix.

use std::error::Error;
use std::{fmt, io};

use crate::types::{Instance, ParticipantSeq, SERVERS_MAX};
use crate::wire::VERSION;
use crate::wire::auth::NameError;

/// Why a subscription cannot go on. Lost datagrams and failed servers are no errors: it waits for the cluster.
///
/// A reason that servers give is reported only when a majority gives it, and after every transaction before it has been
/// returned. The position stays as it is, and a later call tries again.
#[non_exhaustive]
pub enum SubscriptionError {
    /// The cluster runs another instance than the position's, so its numbers mean other transactions. Check the
    /// addresses. If the cluster began a new order, start again from [`Position::START`](crate::Position::START).
    OtherInstance {
        /// The position's instance.
        expected: Instance,
        /// The instance that the cluster runs.
        running: Instance,
    },
    /// The next transaction is past retention. Restore the participant from a newer copy, and register it.
    Gone {
        /// The number of the first transaction that is missing.
        next: ParticipantSeq,
        /// The oldest number that the servers still have.
        oldest: ParticipantSeq,
    },
    /// The sequence has not come as far as the position, for some seconds now. The position is another participant's,
    /// or `ledger.participant_ttl` has restarted the sequence.
    PastTheEnd {
        /// The position's number.
        position: ParticipantSeq,
        /// The last number that the sequence has given.
        last: ParticipantSeq,
    },
    /// This principal may not read that sequence: see the servers' `read.allowed`.
    Forbidden,
    /// The servers run a release without subscriptions. Upgrade them.
    Unsupported,
    /// The servers use this other wire version. Use the client of their release.
    Version(u8),
    /// The cluster was given this number of addresses, which no cluster has.
    Servers(usize),
    /// The principal's name is invalid.
    Name(NameError),
    /// The socket failed, or the system refused a thread or a descriptor.
    Io(io::Error),
}

impl fmt::Display for SubscriptionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::OtherInstance { expected, running } => write!(
                f,
                "the position is of instance {expected}, but the cluster runs instance {running}; check the addresses, \
                 and if the cluster began a new order, reconcile the participants and subscribe from the start"
            ),
            Self::Gone { next, oldest } => write!(
                f,
                "transaction {next} of the sequence is past retention, which begins at {oldest}; restore the \
                 participant from a newer copy, and register it (`ordain participant add`) so that the servers keep \
                 what it has not acknowledged"
            ),
            Self::PastTheEnd { position, last } => write!(
                f,
                "the position is {position}, but the sequence has only come to {last}; check that the position is this \
                 participant's, and that `ledger.participant_ttl` has not restarted its sequence"
            ),
            Self::Forbidden => write!(
                f,
                "the servers do not let this principal read that; an operator can allow it in `read.allowed`, unless \
                 the key is a monitor's, which can only read status"
            ),
            Self::Unsupported => write!(f, "the servers run a release without subscriptions; upgrade all of them"),
            Self::Version(version) => write!(
                f,
                "the servers use wire version {version}, this client {VERSION}; use the client of their release"
            ),
            Self::Servers(count) => {
                write!(f, "{count} server addresses: list each of the cluster's 1 to {SERVERS_MAX} servers once")
            }
            Self::Name(error) => write!(f, "{error}"),
            Self::Io(error) => write!(f, "socket: {error}"),
        }
    }
}

impl Error for SubscriptionError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        match self {
            Self::Name(error) => error.source(),
            Self::Io(error) => Some(error),
            _ => None,
        }
    }
}

error_from!(SubscriptionError: Name(NameError), Io(io::Error));

debug_as_text!(SubscriptionError);
