//! The client library. Programs use it through the crate `ordain`.

// | module | job |
// |---|---|
// | `tx_host` | the blocking and the async client; the crate `session` has their logic |
// | `query` | reads the order |
// | `subscription` | follows a participant's transactions, with their data |
// | `outcomes` | gives the outcomes of transactions, and waits for them |
// | `service` | a replica that applies transactions with the user's function |
// | `gate` | a participant's reordering buffer |
// | `cluster` | the servers' addresses, and the client's identity |
// | `connector`, `names` | what all of these are opened from; has them follow host names |
// | `superseded` | the instances whose successor this process has seen |
// | `warnings`, `refused_sends` | what no call can return; sends that this host refuses |
// | `io_thread` | the thread behind the async types |
// | `error_codes` | the codes that errors have in other languages, and over HTTP |
// | `stop` | stops all servers of a cluster over the network |
// | `random` | random bits |

pub mod cluster;
pub mod connector;
pub mod error_codes;
pub mod gate;
mod io_thread;
pub mod names;
mod outcomes;
pub mod query;
mod random;
mod refused_sends;
mod service;
pub mod stop;
pub mod subscription;
mod superseded;
pub mod tx_host;
mod warnings;

pub use ordain_session::{channel, instance_quorum, retry_token, version};
pub use ordain_session::{sans_io, trace};

pub use self::cluster::Cluster;
pub use self::connector::{Connector, ConnectorError};
pub use self::gate::backfill::FetchError;
pub use self::gate::{GateError, Participant, Response};
pub use self::outcomes::{AsyncOutcomes, OutcomeError, Outcomes, Question, Ticket};
pub use self::query::{CursorOptions, QueryError, Reader, Registry, RegistryError};
pub use self::random::seed;
pub use self::service::{
    FailCallError, FreshError, FreshReader, FreshStep, FreshWait, KEEP_RESULTS, ServeError, Service,
};
pub use self::subscription::{
    AsyncSubscription, Batch, Bookmark, BookmarkError, Position, Subscription, SubscriptionError, Transaction,
};
pub use self::tx_host::{
    AsyncClient, CallError, Client, OpenError, Options, OrderError, Place, PlacePart, Provisional, RetryId,
    RetryIdError, SendError, SendId, Sent, WaitFor, split_results,
};
#[doc(hidden)]
pub use ordain_service::ENDS_PROCESS;
pub use ordain_service::{
    BatchLost, Call, Commit, Difference, Failure, Kept, Record, Slice, Store, StoreError, StoredId, TableRange,
};
pub use ordain_session::retry_token::{RetryToken, RetryTokenError};
pub use ordain_session::sans_io::{Ask, Choice, Handle, Proof, SubmitError};
