//! A service's replica and its store, without sockets or a clock. The crate `client` gives it transactions and the time,
//! and sends what it has to say. `docs/internals/services.md` has the rules.
//!
//! | module | job |
//! |---|---|
//! | `store`, `record`, `call` | what the user implements, stores and gets |
//! | `replica` | runs the waiting calls, votes, and commits what was decided |
//! | `run` | runs the user's function once |
//! | `slice` | the parts of a store that replicas compare |
//! | `ids` | recognises a repeated id |
//! | `position` | what a store knows of its service's decisions |
//! | `sql` | with the feature of that name: the store on an SQL connection |
//! | `stop` | why a replica cannot go on |
//! | `old_votes` | follows the votes of earlier releases |
#![expect(clippy::missing_errors_doc, reason = "an internal crate, whose public items have that section")]

mod call;
mod ids;
pub mod old_votes;
mod position;
mod record;
mod replica;
mod run;
mod slice;
#[cfg(any(test, feature = "sql"))]
pub mod sql;
mod stop;
mod store;

pub use self::call::{Call, Received, VerdictError, Verdicts};
pub use self::position::{DataState, VotePosition};
pub use self::record::{Record, escaped};
pub use self::replica::{ENDS_PROCESS, Options, Peer, Presence, ServiceReplica, Step, Voters, decision_in};
pub use self::run::{Program, shortened};
pub use self::slice::{Slice, TableRange};
pub use self::stop::{Difference, Stop};
pub use self::store::{BatchLost, Commit, Failure, Kept, Store, StoreError, StoredId};
