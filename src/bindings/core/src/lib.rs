//! What the bindings for C, Python and Java share: error numbers, checks of arguments, and the guard around each object.
//!
//! Sessions, retries and backpressure are those of the Rust client, which a binding calls through [`Guarded::with`].

mod arguments;
mod error;
mod guarded;

pub use arguments::{ClientOptions, Query, cluster, participants, retry_token};
pub use error::{Code, Error, Result};
pub use guarded::{Guarded, catch};
pub use ordain;
pub use ordain::engine::poll::interruptible;
