//! The client's errors, and what a Tx host should do about each.
//!
//! **Not here**: which refusal ends a request and which is retried ([`ordain_session::sans_io`]).

use std::error::Error;
use std::{fmt, io};

use ordain_os::net::SocketError;
use ordain_session::instance_quorum::OtherOrder;
use ordain_session::sans_io::{RefusalDetails, SubmitError};
use ordain_session::version::OtherVersion;
use ordain_types::duration::exact;
use ordain_types::{Instance, Refusal, SERVERS_MAX, ServerId, Span};
use ordain_wire::auth::NameError;
use ordain_wire::client::Fault;

use crate::cluster::SessionRefusals;

/// Why a client could not be created.
pub enum OpenError {
    /// The principal's name is invalid.
    Name(NameError),
    /// The socket could not be created; the message says how to fix that.
    Socket(SocketError),
    /// The list has this many servers, which is not 1 to 7.
    Servers(usize),
    /// The servers' addresses mix IPv4 and IPv6, which one socket cannot reach.
    Families,
    /// A limit in the options is out of range.
    Limit {
        /// The option's name.
        what: &'static str,
        /// The value given.
        got: usize,
        /// The minimum.
        least: usize,
        /// The maximum.
        most: usize,
    },
    /// A duration in the options is out of range.
    Time {
        /// The option's name.
        what: &'static str,
        /// The value given.
        got: Span,
        /// The minimum.
        least: Span,
        /// The maximum.
        most: Span,
    },
}

impl fmt::Display for OpenError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Name(error) => write!(f, "{error}"),
            Self::Socket(error) => write!(f, "{error}"),
            Self::Servers(count) => {
                write!(f, "{count} servers were given, but a cluster has 1 to {SERVERS_MAX} servers")
            }
            Self::Families => {
                write!(f, "the servers' addresses mix IPv4 and IPv6; use the same address family for all of them")
            }
            Self::Limit { what, got, least, most } => write!(f, "{what} = {got}; allowed: {least} to {most}"),
            Self::Time { what, got, least, most } => {
                write!(f, "{what} = {}; allowed: {} to {}", exact(*got), exact(*least), exact(*most))
            }
        }
    }
}

impl Error for OpenError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        match self {
            Self::Name(error) => error.source(),
            Self::Socket(error) => error.source(),
            _ => None,
        }
    }
}

ordain_types::error_from!(OpenError: Name(NameError), Socket(SocketError));

/// Why a request returned no place. Each variant says what to do.
///
/// If [`OrderError::is_undecided`] is true (mainly after [`OrderError::Deadline`]), the transaction
/// **may have been ordered**. Retry with the same id until you get a place or a refusal, and neither commit nor abort
/// before. [`OrderError::WindowExceeded`] and [`OrderError::TxDiffers`] concern an earlier request, which may have a
/// place. After any other error the transaction was not ordered, and [`OrderError::may_mend`] says whether to retry or
/// to abort.
pub enum OrderError {
    /// The request timed out. The transaction may have been ordered: **retry with the same id**, as often as needed,
    /// through this client or with its [`RetryToken`](crate::RetryToken). It gets only one place. If the error
    /// persists, an operator must check the servers.
    ///
    /// If a server got an attempt and then falls silent, the request ends like this even if the other servers refuse
    /// it, because the silent one may have accepted it. The client avoids that server for the next `timeout`, so a
    /// retry gets a definite answer.
    Deadline(
        /// The latest refusal from any server.
        Option<Refusal>,
    ),
    /// No server replied, and the request was not sent. Check the addresses, the servers and the key, and retry later.
    Unreachable,
    /// No session could be opened: the servers have no quorum, or no majority reports the same instance. The request
    /// was not sent. Retry later; an operator must check the servers.
    NoSession(SessionRefusals),
    /// The servers are overloaded. Nothing was ordered. Retry after the given time, with fewer requests in flight.
    Overloaded(Span),
    /// The servers that replied cannot reach a majority. Nothing was ordered. Retry later; an operator must bring
    /// servers back.
    NoQuorum,
    /// The servers that replied are joining or leaving the cluster. Nothing was ordered. Retry later.
    NotMember,
    /// The servers can no longer tell whether the transaction has a place: its first attempt is older than the records
    /// that they retain (`ledger.retain_entries`, `ledger.retain_parts`; a higher rate uses them up sooner).
    /// **Do not retry without its token**: it could get a second place. If it has a place, its participants learn that
    /// once they receive later ones. Raise those limits, or shorten the timeout.
    ///
    /// With an archive, the servers also search that. Without one, even a first attempt can end like this if it waits
    /// at a paused server. With one, it can only if the client keeps its order, or misses the server's first reply.
    WindowExceeded,
    /// The servers did not recognise several sessions that they had just opened. Nothing was ordered. Retry later. If
    /// the error persists, an operator must check the servers' clocks and session tables.
    SessionUnknown,
    /// The limit on sessions is reached, for the cluster or for this principal. Close other clients, or have
    /// `ledger.sessions` or `ledger.sessions_per_key` raised.
    SessionsFull,
    /// The table of participants is full. Abort the transaction; an operator must raise `ledger.participants`.
    ParticipantsFull,
    /// The request number was used for another transaction, so two clients share a session. Create a new client.
    RequestDiffers,
    /// The transaction already has a place, with other data, other participants or the same in another order. Either
    /// its id is not unique, or it changed between attempts. Or another principal has sent it, and this one may not
    /// read it or sends in order. Look it up with [`Reader::tx`](crate::Reader::tx).
    TxDiffers,
    /// The request is invalid. Abort the transaction: a retry would fail too.
    Malformed(Option<Fault>),
    /// The cluster lost its state and began a new order: earlier places are void, and this transaction has none. Make
    /// the participants discard what they know of the old order, then call
    /// [`Client::accept_instance`](crate::Client::accept_instance) and retry.
    InstanceChanged(Instance),
    /// A server is too old for this client, or uses another wire version. Nothing was ordered. Upgrade the older side.
    Version {
        /// Which server.
        server: ServerId,
        /// Its wire version; 0 if it, or another server of its cluster, is too old.
        version: u8,
    },
    /// The request was not submitted; nothing was sent.
    Submit(SubmitError),
    /// The client could not be created.
    Open(OpenError),
    /// The socket failed. Requests in flight may still be ordered. Create a new client, and retry them with the same
    /// ids and their tokens.
    Io(io::Error),
}

impl fmt::Display for OrderError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Deadline(said) => {
                write!(
                    f,
                    "no answer in time{}: the transaction may or may not have been ordered; retry with the same id",
                    last(*said)
                )
            }
            Self::Unreachable => write!(
                f,
                "no server answered in time. Either the servers are down or unreachable, or the key does not match \
                 theirs. Check that each address has the server's client port (7101 by default, not the peer port)"
            ),
            Self::NoSession(said) if said.lacks_majority() => write!(f, "{said}"),
            Self::NoSession(said) => {
                write!(f, "no server can order transactions: {said}; the servers' logs say what they are waiting for")
            }
            Self::Overloaded(wait) if wait.get() == 0 => f.write_str(
                "overloaded: the servers had no spare capacity before the timeout, or this client already had \
                 `in_flight_max` requests in flight; retry later, or send fewer at once",
            ),
            Self::Overloaded(wait) => write!(f, "overloaded: retry in {}", exact(*wait)),
            Self::NoQuorum => write!(
                f,
                "no quorum: the servers cannot reach a majority of the cluster; retry later, and check `ordain \
                 status`"
            ),
            Self::NotMember => write!(
                f,
                "none of the servers that answered is currently a member of the cluster; retry later, and check \
                 `ordain status`"
            ),
            Self::WindowExceeded => write!(
                f,
                "the servers can no longer tell whether the transaction was ordered, usually because the first attempt \
                 was too long ago. Another possible cause is that the client's key has lost write access since that \
                 attempt. Check whether the participants have received the transaction. If it is a call that names \
                 only services, you can also repeat it while each of them has a running replica"
            ),
            Self::SessionUnknown => {
                write!(
                    f,
                    "the servers do not recognise sessions that they have just opened for this client, so nothing was \
                     ordered; retry later. If this persists, check the servers' clocks and session tables"
                )
            }
            Self::SessionsFull => write!(
                f,
                "too many sessions are open. Close other clients, or wait for unused sessions to expire \
                 (ledger.session_ttl, 60 s by default). To allow more sessions, raise ledger.sessions or \
                 ledger.sessions_per_key"
            ),
            Self::ParticipantsFull => write!(
                f,
                "the servers refused the transaction, because too many participant ids are in use; raise \
                 ledger.participants to allow more"
            ),
            Self::RequestDiffers => {
                write!(
                    f,
                    "this request's number was already used for another transaction, probably because two clients \
                     share a session; create a new client"
                )
            }
            Self::TxDiffers => {
                write!(
                    f,
                    "this id was already used with other participants or another payload, or by a key of another name; \
                     new data needs a new id"
                )
            }
            Self::Malformed(Some(fault)) => write!(f, "invalid request: {}", fault.text()),
            Self::Malformed(None) => f.write_str("invalid request"),
            Self::InstanceChanged(instance) => {
                write!(f, "{}", OtherOrder(*instance))
            }
            Self::Version { version, .. } => write!(f, "{}", OtherVersion(*version)),
            Self::Submit(error) => write!(f, "{error}"),
            Self::Open(error) => write!(f, "{error}"),
            Self::Io(error) => write!(f, "socket error: {error}"),
        }
    }
}

impl Error for OrderError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        match self {
            Self::Submit(error) => error.source(),
            Self::Open(error) => error.source(),
            Self::Io(error) => Some(error),
            _ => None,
        }
    }
}

ordain_types::error_from!(OrderError: Submit(SubmitError), Open(OpenError), Io(io::Error));

ordain_types::debug_as_text!(OpenError, OrderError);

/// Formats the latest refusal for an error message.
fn last(said: Option<Refusal>) -> String {
    said.map(|refusal| format!(" (last refusal: {refusal})")).unwrap_or_default()
}

impl OrderError {
    /// Converts a server's refusal into an error.
    pub(crate) fn from_verdict(verdict: RefusalDetails, server: ServerId) -> Self {
        match verdict.refusal {
            Refusal::Overloaded => Self::Overloaded(verdict.retry_after),
            Refusal::NoQuorum => Self::NoQuorum,
            Refusal::NotMember => Self::NotMember,
            Refusal::WindowExceeded => Self::WindowExceeded,
            Refusal::SessionUnknown => Self::SessionUnknown,
            Refusal::SessionsFull => Self::SessionsFull,
            Refusal::ParticipantsFull => Self::ParticipantsFull,
            Refusal::RequestDiffers => Self::RequestDiffers,
            Refusal::TxDiffers => Self::TxDiffers,
            Refusal::Malformed => Self::Malformed(Fault::from_code(verdict.detail)),
            Refusal::WrongInstance => Self::InstanceChanged(Instance::NONE),
            Refusal::Version => Self::Version { server, version: verdict.detail },
        }
    }

    /// Whether the transaction may have been ordered despite the error. To find out, retry with the same id; after
    /// [`OrderError::WindowExceeded`], ask its participants instead.
    #[must_use]
    pub const fn is_undecided(&self) -> bool {
        matches!(self, Self::Deadline(_) | Self::WindowExceeded | Self::Io(_))
    }

    /// Whether the error is retryable: the same request may succeed later. If not, the program or the configuration
    /// must change.
    #[must_use]
    pub const fn may_mend(&self) -> bool {
        match self {
            Self::Deadline(_) | Self::Unreachable | Self::NoSession(_) | Self::Overloaded(_) | Self::NoQuorum => true,
            Self::NotMember | Self::SessionUnknown | Self::SessionsFull => true,
            Self::InstanceChanged(_) | Self::Io(_) => true,
            Self::Submit(error) => {
                matches!(error, SubmitError::Full | SubmitError::NoSession | SubmitError::InstanceChanged(_))
            }
            Self::ParticipantsFull | Self::RequestDiffers | Self::TxDiffers | Self::Malformed(_) => false,
            Self::WindowExceeded | Self::Version { .. } | Self::Open(_) => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Formats the error the way Rust prints an error returned from `main`.
    #[test]
    fn debug_prints_the_message() {
        let error: Box<dyn Error> = OrderError::Unreachable.into();
        assert!(format!("{error:?}").contains("the key does not match theirs"), "{error:?}");
    }

    #[test]
    fn every_refusal_has_its_own_message() {
        let mut texts: Vec<String> = Vec::new();
        for refusal in Refusal::ALL {
            let verdict = RefusalDetails { refusal, retry_after: Span::millis(5), detail: 2 };
            let error = OrderError::from_verdict(verdict, ServerId::default());
            assert_eq!(error.is_undecided(), refusal == Refusal::WindowExceeded, "{error}");
            texts.push(error.to_string());
        }
        texts.sort_unstable();
        texts.dedup();
        assert_eq!(texts.len(), Refusal::ALL.len());
        let overdue = OrderError::Deadline(Some(Refusal::NoQuorum));
        assert!(overdue.is_undecided() && overdue.may_mend() && overdue.to_string().contains("no_quorum"));
    }
}
