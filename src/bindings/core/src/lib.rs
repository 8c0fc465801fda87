//! What the bindings for C, Python and Java share: error numbers, checks of arguments, and the guard around each
//! object.
//!
//! Sessions, retries and backpressure are those of the Rust client, which a binding calls through [`Guarded::with`].

mod arguments;
mod error;
mod guarded;
mod process;
pub mod serve;
pub mod shared;

pub use arguments::{ClientOptions, Query, Request, behind, cursor_id, cursor_options};
pub use error::{Code, Error, Fact, Result};
pub use guarded::{Guarded, catch};
pub use ordain;
pub use ordain_client::{WaitFor, split_results};
pub use ordain_os::poll::interruptible;
pub use ordain_service::{Received, Verdicts};
pub use process::{ProcessLocal, Reopening};

use ordain::{Batch, Client, Span, Subscription};

/// Batches of datagrams that are read without a pause. A flood must not hold up the caller's event loop for ever.
const BATCHES_MAX: usize = 256;

/// Sends, retries and receives, and waits at most `wait` for a result. Without a wait it empties the socket, as an
/// edge-triggered event loop needs.
///
/// # Errors
/// If the socket failed. What is in flight may then have a place.
pub fn drive(client: &mut Client, wait: Span) -> Result<()> {
    let failed = |error: std::io::Error| Error::from(error).undecided();
    if wait > Span::default() {
        return client.poll(wait).map(drop).map_err(failed);
    }
    for _ in 0..BATCHES_MAX {
        let has_more = client.drive().map_err(failed)?;
        if !has_more {
            break;
        }
    }
    Ok(())
}

/// [`Subscription::next_batch`], for a caller that may ask for nothing.
///
/// # Errors
/// Also if `most` is 0.
pub fn next_batch(subscription: &mut Subscription, most: usize, wait: Span) -> Result<Batch> {
    if most == 0 {
        return Err(Error::argument(
            "the argument most is 0, but it sets the maximum batch size; ask for at least one transaction",
        ));
    }
    Ok(subscription.next_batch(most, wait)?)
}
