//! Why a load cannot run, and how to fix that.

use std::io;

use ordain_client::cluster::SessionRefusals;
use ordain_client::sans_io::RefusalDetails;
use ordain_engine::path::XdpError;
use ordain_engine::uring::UringError;
use ordain_os::net::SocketError;
use ordain_os::net::refusal::RefusedSend;
use ordain_types::{Refusal, ServerId, Span};
use ordain_wire::VERSION;
use ordain_wire::auth::NameError;

use super::report::human;
use crate::output_file::OutputError;

/// Why the load cannot run.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// The principal's name is invalid.
    #[error(transparent)]
    Name(#[from] NameError),
    /// A socket could not be created.
    #[error(transparent)]
    Socket(#[from] SocketError),
    /// The ring could not be created.
    #[error(transparent)]
    Ring(#[from] UringError),
    /// AF_XDP was asked for, and is not possible.
    #[error(transparent)]
    Path(#[from] XdpError),
    /// Another system call failed.
    #[error("io_uring: {0}")]
    Io(#[from] io::Error),
    /// A file cannot be opened.
    #[error(transparent)]
    File(#[from] OutputError),
    /// No session was opened in time.
    #[error(
        "no answer from any of {servers} in {}: are the servers running, and is the key theirs? If so, check that UDP \
         gets through to these ports and back",
        human(*waited)
    )]
    Unreachable {
        /// The servers' addresses.
        servers: String,
        /// How long the generator waited.
        waited: Span,
    },
    /// No session was opened, and this host refuses the sends.
    #[error("no server is reached, because this host {0}")]
    SendsRefused(RefusedSend),
    /// Sessions were refused.
    #[error("sessions are refused: {open} of {wanted} are open; {said}{}", advice(verdict.refusal))]
    Refused {
        /// The latest refusal.
        verdict: RefusalDetails,
        /// What each server said.
        said: SessionRefusals,
        /// Number of open sessions.
        open: usize,
        /// Number of sessions wanted.
        wanted: usize,
    },
    /// A server uses another wire version.
    #[error(
        "server {server} uses wire version {version}, this client {VERSION}: use the client of the servers' release"
    )]
    Version {
        /// Which server.
        server: ServerId,
        /// Its version.
        version: u8,
    },
    /// Interrupted before anything was measured.
    #[error("interrupted before the load began")]
    Interrupted,
}

/// What to do about refused sessions.
const fn advice(refusal: Refusal) -> &'static str {
    match refusal {
        Refusal::SessionsFull => {
            "; give fewer --clients than ledger.sessions_per_key, or wait ledger.session_ttl, 60 s if not set, for sessions \
             of earlier runs to end; other keys' sessions may also have filled ledger.sessions"
        }
        Refusal::NotMember | Refusal::NoQuorum => "; the servers' logs say what they wait for",
        _ => "",
    }
}
