//! Objects that threads share, for Python and Java. Calls are served in turn and honour their timeout, and `close` ends
//! a wait, from any thread or signal handler.
//!
//! | file | job |
//! |---|---|
//! | `socket` | many threads wait on one socket; the background thread |
//! | `client`, `subscription`, `outcomes` | these three, on `socket` |
//! | `exclusive` | readers and registries, which serve one call at a time |
//! | `waiting` | the check for signals during a wait; locks |
//! | `warnings` | warnings on their way to the language's logging |

mod client;
mod exclusive;
mod outcomes;
mod socket;
mod subscription;
mod waiting;
pub mod warnings;

use std::path::Path;

use ordain::{Connector, Identity, Instance};

pub use self::client::{Channel, Finished, SharedClient, retry_token};
pub use self::exclusive::Exclusive;
pub use self::outcomes::SharedOutcomes;
pub use self::subscription::SharedSubscription;
pub use self::waiting::Check;
use crate::error::Result;

/// A connector whose warnings go to [`warnings`]. An `instance` of 0 accepts any.
///
/// # Errors
/// If the key cannot be read, an address is invalid, or no majority of the names resolves.
pub fn connector(servers: &str, key_file: &Path, instance: u64) -> Result<Connector> {
    let connector = Connector::new(servers, &Identity::read(key_file)?)?;
    Ok(connector.on_warning(warnings::push).with_instance(Instance::new(instance)))
}
