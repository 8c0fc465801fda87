//! Subscriptions: a participant's transactions, or all of them, with their data, from a saved position on.
//!
//! | file | job |
//! |---|---|
//! | `blocking` | [`Subscription`]: the socket, and waiting |
//! | `async_subscription` | [`AsyncSubscription`]: a thread that drives one |
//! | `machine` | the logic, without I/O: credit, renewal, repair of losses, failover |
//! | `machine/pages` | what it does with a page |
//! | `machine/cursor`, `resuming` | how it begins at its cursor |
//! | `sharing` | notices another subscriber on the same cursor |
//! | `outgoing` | the messages that it sends |
//! | `search` | probes of the other servers, and when their replies are an error |
//! | `stream` | joins pages into transactions |
//! | `ack` | repeats an acknowledgement until it is in force |
//! | `standby` | withholds what a standby does not have yet |
//! | `error` | what the caller gets |
//!
//! **Invariants**: every transaction after the position is returned once and in order, or an error says why not.
//! **Limits**: what is in flight or waits for the caller fits the socket's receive buffer, of at most 4 MiB.

mod ack;
mod async_subscription;
mod attachment;
pub(crate) mod blocking;
pub(crate) mod error;
mod machine;
mod outgoing;
mod page_size;
mod resuming;
mod search;
mod sharing;
mod standby;
mod stream;
#[cfg(test)]
mod tests;
mod window;

pub(crate) use ordain_session::shared::{batch, bookmark};

pub use self::async_subscription::AsyncSubscription;
pub use self::batch::{Batch, Transaction};
pub use self::blocking::Subscription;
pub(crate) use self::bookmark::checksum;
pub use self::bookmark::{Bookmark, BookmarkError, Position};
pub use self::error::SubscriptionError;
