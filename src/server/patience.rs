//! What a start waits for: a port that an earlier life of the server still holds, and a network that is not up yet.
//!
//! **Why.** The kernel takes a ring down some time after the process that was killed with it has gone. And a host that boots
//! may start its services before it has its addresses, or can look up those of others.
//! **Limits**: [`PORT_PATIENCE`] for a port. The network is waited for only under a service manager, which limits the start
//! itself; a person at a terminal is told at once. **Not here**: what is started (`assembly`).
use std::time::Duration;

use super::assembly::StartError;
use crate::engine::clock;
use crate::engine::net::SocketError;
use crate::types::Span;

/// How long a start waits for a port that is in use. The kernel took up to 1.9 s to take down the ring of a server that had
/// ended, on a host with five times as much to do as it had processors.
const PORT_PATIENCE: Span = Span::secs(10);
/// After so long it says what it waits for.
const SAID: Span = Span::secs(1);

/// What is waited for: how long, how often it is tried again, and its name.
struct Awaited {
    most: Span,
    again: Duration,
    what: String,
}

fn awaited(error: &StartError) -> Option<Awaited> {
    let is_managed = std::env::var_os("NOTIFY_SOCKET").is_some();
    let network = |what| Awaited { most: Span::secs(86_400), again: Duration::from_millis(200), what };
    match error {
        StartError::Socket(SocketError::InUse { address }) => Some(Awaited {
            most: PORT_PATIENCE,
            again: Duration::from_millis(5),
            what: format!("udp {address} is in use, perhaps by a server that has just ended"),
        }),
        StartError::Socket(SocketError::NotHere { .. }) | StartError::Address { .. } if is_managed => {
            Some(network(format!("{error}; or the network is not up yet")))
        }
        _ => None,
    }
}

/// Tries until it succeeds, or fails for good, or `is_stopped` says so.
pub(super) fn until_there<T>(
    is_stopped: &dyn Fn() -> bool,
    attempt: impl Fn() -> Result<T, StartError>,
) -> Result<T, StartError> {
    let (since, mut said) = (clock::monotonic(), false);
    loop {
        let error = match attempt() {
            Err(error) => error,
            there => return there,
        };
        let waited = clock::monotonic().since(since);
        let Some(awaited) = awaited(&error).filter(|awaited| waited < awaited.most) else { return Err(error) };
        if is_stopped() {
            return Err(StartError::Stopped);
        }
        if waited >= SAID && !said {
            said = true;
            tracing::info!("{}: waiting for it", awaited.what);
        }
        std::thread::park_timeout(awaited.again);
    }
}
