//! A client without I/O. It takes time and datagrams, and returns datagrams, request outcomes and the next deadline.
//! The blocking client, the load generator and the tests all drive it, so what is measured and tested is what users
//! run.
//!
//! In each turn the caller takes these steps in order, with one clock reading taken after receiving began:
//! 1. [`Machine::receive`] for each datagram that arrived;
//! 2. [`Machine::tick`]: retries, timeouts;
//! 3. [`Machine::submit`] or [`Machine::send`] for each new request; [`SubmitError::Full`] is backpressure;
//! 4. while [`Machine::output`] names a server: [`Machine::fill`] a datagram and send it there;
//! 5. sleep until a datagram arrives, or until [`Machine::deadline`].
//!
//! The files of this folder hold state, and know nothing of the machine. Those in `machine/` drive it.
//!
//! | state | in `machine/` | job |
//! |---|---|---|
//! | `types` | `mod` | configuration, requests and events; the steps of a turn |
//! | `in_flight` | `send` | the pool of requests; packing them into datagrams |
//! | | `submit_run` | submitting many requests of one session in one step |
//! | `long_data`, `uploader` | `data` | requests with data; uploading long data in acknowledged pieces |
//! | `sessions` | `handshake` | windows of request numbers; OPEN and END |
//! | `credits`, `bandwidth_delay` | | flow control, the source of backpressure |
//! | `backoff`, `retry_budget` | `retries` | which server gets a request, and when it is retried or fails over |
//! | `server_health` | `server_health` | response times, and detection of silent servers |
//! | | `health_checks` | finding out that an avoided server is back |
//! | `connection` | `connection`, `refusals` | packet numbers, which make refusals final; what to do about each |
//! | `sender_order` | `in_order` | a sender's order |
//! | `latest_order` | `idempotency`, `lookups` | the order number that makes a late retry safe; finding its place |
//! | `reassembly`, `provisional` | `answers`, `provisional` | answers, by runs or in parts; those not certain yet |
//! | | `instances`, `history` | which instance of the order to trust; successors and rollbacks |
//! | `auth` | `connection` | MACs; the reply to a CHALLENGE |
//! | | `path_mtu` | probing for the longest datagram that a path carries |
//!
//! **Retries** carry the same number in the same session, so that a request cannot be ordered twice. A request ends as
//! [`End::Refused`] only if every attempt was refused: a server that got two attempts may have admitted either, so its
//! refusal proves nothing. If a request's session has expired and no server admitted the request, it moves to another
//! session with a new number. To retry a request that has ended, pass its [`Completion::token`] to
//! [`Machine::submit_with`].
//!
//! **Invariants.** Every submitted request ends exactly once. The clock is read before a send and after an answer
//! arrives, so that the recorded times enclose the true ones. After construction nothing is allocated, except for
//! session ids, answers that come in parts, and once for data (all bounded, and kept).
//!
//! **Budget**: 700 instructions an entry in the client (`bench/budget.rs`).

mod auth;
mod backoff;
mod bandwidth_delay;
mod connection;
mod credits;
mod in_flight;
mod latest_order;
mod long_data;
pub(crate) mod machine;
mod provisional;
mod reassembly;
mod retry_budget;
mod sender_order;
mod server_health;
mod sessions;
pub(crate) mod types;
mod uploader;

pub use self::machine::Machine;
pub use self::types::RefusedSession;
pub use self::types::{
    Ask, Choice, Completion, Config, Counters, Early, End, Event, Handle, Loss, Measured, Proof, RefusalDetails,
    ServerView, SubmitError,
};
