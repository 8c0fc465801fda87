//! The client's errors, and what a Tx host should do about each.
//!
//! **Not here**: which refusal ends a request and which is retried ([`crate::client::sans_io`]).

use std::error::Error;
use std::fmt;
use std::io;

use crate::client::cluster::SessionRefusals;
use crate::client::human;
use crate::client::sans_io::{SubmitError, Verdict};
use crate::engine::net::SocketError;
use crate::types::{Instance, Refusal, SERVERS_MAX, ServerId, Span};
use crate::wire::auth::NameError;
use crate::wire::client::Fault;

/// Why a client could not be opened.
pub enum OpenError {
    /// The principal's name is invalid: the key was written wrongly.
    Name(NameError),
    /// The socket could not be created; the message says how to fix that.
    Socket(SocketError),
    /// The list of servers is empty or too long: correct it.
    Servers(usize),
    /// Addresses of IPv4 and of IPv6: one socket cannot reach both. Give all in one family.
    Families,
    /// A limit in the options is out of range: correct it.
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
    /// A duration in the options is out of range: correct it.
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
            Self::Servers(count) => write!(f, "{count} servers; a cluster has 1 to {SERVERS_MAX}"),
            Self::Families => write!(f, "the servers' addresses are of IPv4 and of IPv6; give all in one family"),
            Self::Limit { what, got, least, most } => write!(f, "{what} = {got}; allowed: {least} to {most}"),
            Self::Time { what, got, least, most } => {
                write!(f, "{what} = {}; allowed: {} to {}", human(*got), human(*least), human(*most))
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

error_from!(OpenError: Name(NameError), Socket(SocketError));

/// Why a transaction has no place, or no known one. Each variant says what a Tx host should do.
///
/// In short: if [`OrderError::is_undecided`] is true (mainly after [`OrderError::Deadline`]), the transaction **may
/// have its place**. Ask again with the same id until you get a place or a refusal, and neither commit nor abort
/// before. [`OrderError::WindowExceeded`] and [`OrderError::TxDiffers`] concern an earlier request, which may have a
/// place. After any other error it has no place, and the variant says whether to ask again or to abort
/// ([`OrderError::may_mend`]).
pub enum OrderError {
    /// No final reply came in time. The transaction may have its place: **ask again with the same id**, as often as
    /// needed, through this client or with its [`RetryToken`](crate::RetryToken). It gets only one place. If the error
    /// persists, an operator must check the servers.
    Deadline(
        /// The latest refusal from any server.
        Option<Refusal>,
    ),
    /// No server could be reached, nothing was sent. Check addresses, servers and key; ask again later.
    Unreachable,
    /// No session is open, as no server is a member of a cluster with a majority, or no majority names one instance.
    /// Nothing was sent. Ask again later; an operator must see to the servers.
    NoSession(SessionRefusals),
    /// The servers were overloaded the whole time. Nothing was ordered. Wait for the advised time, then ask again; keep
    /// fewer requests in flight.
    Overloaded(Span),
    /// The servers reached hear no majority. Nothing was ordered. Ask again later; an operator must bring servers back.
    NoQuorum,
    /// The servers reached are not members of the cluster, yet or any more. Nothing was ordered. Ask again later.
    NotMember,
    /// The servers can no longer tell whether the transaction has a place, or which: its first attempt is further back
    /// than they retain records (`ledger.retain_entries`, `ledger.retain_parts`; a higher rate uses them up sooner).
    /// **Do not ask again without its token**: it could get a second place. If it has one, its participants know it once
    /// they have received later ones. Raise the limits, or shorten the timeout.
    WindowExceeded,
    /// Servers open sessions and then do not know them. Nothing was ordered; the client tried several. Ask again later; if it
    /// goes on, the servers' clocks or tables are at fault: an operator must look.
    SessionUnknown,
    /// There is no room for another session, in all or of this principal. Close clients, or have the limit raised.
    SessionsFull,
    /// There is no room for another participant id. Abort the transaction; an operator must raise `ledger.participants`.
    ParticipantsFull,
    /// The request number was used for something else: two clients share a session, a defect. Make a new client.
    RequestDiffers,
    /// The transaction has a place with other participants, or the same in another order. Its id is not unique, or its
    /// participants changed between two attempts: a defect of the Tx host. Query the transaction to see its place.
    TxDiffers,
    /// The content is not allowed: a defect of the Tx host. Abort; asking again is of no use.
    Malformed(Option<Fault>),
    /// The cluster lost its memory and began a new order: earlier places are void, and this transaction has none. Make
    /// the participants discard what they know of the old order, then call [`super::Client::accept_instance`] and ask
    /// again.
    InstanceChanged(Instance),
    /// Servers speak another version of the wire. Nothing was ordered. Use the client of their release.
    Version {
        /// Which server.
        server: ServerId,
        /// Its version.
        version: u8,
    },
    /// The request was not taken; nothing was sent.
    Submit(SubmitError),
    /// The client could not be opened.
    Open(OpenError),
    /// The socket failed; requests stay in flight, and may be ordered. Make a new client, and ask again with the same ids
    /// and their tokens.
    Io(io::Error),
}

impl fmt::Display for OrderError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Deadline(said) => write!(
                f,
                "no answer in time{}: the transaction may be ordered; ask again with the same id",
                last(*said)
            ),
            Self::Unreachable => write!(
                f,
                "no server answered in time: none runs, none can be reached at its address and client port (7101 by \
                 default, not the peer port), or the key is another than theirs"
            ),
            Self::NoSession(said) if said.lacks_majority() => write!(f, "{said}"),
            Self::NoSession(said) => write!(f, "no server can order: {said}; their logs say what they wait for"),
            Self::Overloaded(wait) => write!(f, "overloaded: ask again in {}", human(*wait)),
            Self::NoQuorum => write!(f, "no quorum: ask again later"),
            Self::NotMember => write!(f, "no server reached is a member of the cluster; ask again later"),
            Self::WindowExceeded => write!(
                f,
                "the servers can no longer tell whether the transaction has a place: its first attempt is past retention; \
                 ask its participants, not the servers"
            ),
            Self::SessionUnknown => {
                write!(f, "servers open sessions that they do not know afterwards; ask again later")
            }
            Self::SessionsFull => write!(
                f,
                "no room for another session: wait ledger.session_ttl, 60 s if not set, for those of earlier \
                 clients to end, close other clients, or raise ledger.sessions or ledger.sessions_per_key"
            ),
            Self::ParticipantsFull => write!(f, "no room for another participant id: raise ledger.participants"),
            Self::RequestDiffers => write!(f, "the request number was used for another transaction: make a new client"),
            Self::TxDiffers => {
                write!(f, "the transaction has a place already, with other participants: is its id unique?")
            }
            Self::Malformed(fault) => {
                write!(f, "not allowed: {}", fault.map_or("the servers do not say why", Fault::text))
            }
            Self::InstanceChanged(instance) => {
                write!(f, "the cluster began a new order (instance {instance}): places told before are void")
            }
            Self::Version { server, version } => {
                write!(f, "server {server} speaks wire version {version}, this client {}", crate::wire::VERSION)
            }
            Self::Submit(error) => write!(f, "{error}"),
            Self::Open(error) => write!(f, "{error}"),
            Self::Io(error) => write!(f, "socket: {error}"),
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

error_from!(OrderError: Submit(SubmitError), Open(OpenError), Io(io::Error));

debug_as_text!(OpenError, OrderError);

/// Formats the latest refusal for an error message.
fn last(said: Option<Refusal>) -> String {
    said.map(|refusal| format!(" (a server said {refusal} last)")).unwrap_or_default()
}

impl OrderError {
    /// Converts a refusal into an error.
    #[must_use]
    pub fn from_verdict(verdict: Verdict, server: ServerId) -> Self {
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

    /// Whether the transaction may have a place despite the error. To find out, ask again with the same id; after
    /// [`OrderError::WindowExceeded`], ask its participants instead.
    #[must_use]
    pub const fn is_undecided(&self) -> bool {
        matches!(self, Self::Deadline(_) | Self::WindowExceeded | Self::Io(_))
    }

    /// Whether the same request may succeed later. If not, the program or the configuration must change.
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
    fn error_is_its_text_also_where_a_program_ends_with_it() {
        let error: Box<dyn Error> = OrderError::Unreachable.into();
        assert!(format!("{error:?}").contains("the key is another than theirs"), "{error:?}");
    }

    #[test]
    fn every_refusal_is_an_error_of_its_own_that_says_what_helps() {
        let mut texts: Vec<String> = Vec::new();
        for refusal in Refusal::ALL {
            let verdict = Verdict { refusal, retry_after: Span::millis(5), detail: 2 };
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
