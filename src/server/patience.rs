//! Retries a server's start while an earlier incarnation still holds a port, or the network is not up yet.
//!
//! **Why.** The kernel tears down an `io_uring` some time after its process was killed. And a booting host may start
//! its services before it has its addresses or can resolve other hosts.
//! **Limits**: [`PORT_PATIENCE`] for a port. The server waits for the network only under a service manager, which has
//! its own start timeout; at a terminal it fails at once. **Not here**: what is started (`assembly`).
use std::time::Duration;

use super::assembly::StartError;
use crate::engine::clock;
use crate::engine::net::SocketError;
use crate::types::Span;

/// How long a starting server waits for a port that is in use. The kernel took up to 1.9 s to tear down an ended
/// server's `io_uring`, on a host whose load was five times its number of processors.
const PORT_PATIENCE: Span = Span::secs(10);
/// After this time the server logs what it is waiting for.
const SAID: Span = Span::secs(1);

/// A condition to wait for: its timeout, retry interval and description.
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

/// Retries `attempt` until it succeeds, fails permanently, or `is_stopped` returns true.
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
