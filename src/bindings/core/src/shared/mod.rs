//! Objects that threads share, for Python and Java. Calls are served in turn and honour their timeout, and `close` ends
//! a wait, from any thread or signal handler.
//!
//! | file | job |
//! |---|---|
//! | `socket` | many threads wait on one socket; the background thread |
//! | `client`, `subscription`, `outcomes` | these three, on `socket` |
//! | `exclusive` | readers and registries, which serve one call at a time |
//! | `warnings` | warnings on their way to the language's logging |

mod client;
mod exclusive;
mod outcomes;
mod socket;
mod subscription;
pub mod warnings;

use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ordain::{Connector, Identity, Instance, Span};

pub use self::client::{Channel, Outcome, SharedClient, retry_token};
pub use self::exclusive::Exclusive;
pub use self::outcomes::SharedOutcomes;
pub use self::subscription::SharedSubscription;
use crate::error::Result;

/// Called during a wait, without any lock, so that the language can handle signals. An error ends the wait.
pub type Check = fn() -> Result<()>;

const CHECK_EVERY: Span = Span::millis(50);

/// A connector whose warnings go to [`warnings`]. An `instance` of 0 accepts any.
///
/// # Errors
/// If the key cannot be read, an address is invalid, or no majority of the names resolves.
pub fn connector(servers: &str, key_file: &Path, instance: u64) -> Result<Connector> {
    let connector = Connector::new(servers, &Identity::read(key_file)?)?;
    Ok(connector.on_warning(warnings::push).with_instance(Instance::new(instance)))
}

/// Ignores poisoning, because `Guarded` knows whether a panic has left an object broken.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

const fn duration(span: Span) -> Duration {
    Duration::from_nanos(span.get())
}
