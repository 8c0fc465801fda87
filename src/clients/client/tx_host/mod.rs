//! The client of a Tx host: a socket and a clock around [`ordain_session::sans_io`].
//!
//! | file | job |
//! |---|---|
//! | `client`, `options` | [`Client`] and its [`Options`] |
//! | `call`, `open_calls`, `all_results` | transactions whose result is awaited too |
//! | `late_calls` | calls whose ids the servers have forgotten |
//! | `caller` | the same for a program with sockets of its own, such as the load generator |
//! | `async_client` | [`AsyncClient`]: a thread that drives a `Client` for async tasks |
//! | `send`, `send_error` | transactions with data, and [`SendError`] |
//! | `place`, `error` | the results of a request |
//! | `retry_tokens`, `undecided` | the tokens that make late retries idempotent |
//! | `forward` | passes a place on to its participants |
//! | `close` | waits for what is in flight, and reports what is given up |
//!
//! **Why one socket.** A server tells clients apart by session and key, not by port.
//! **Why no `io_uring`.** A library must run where it is forbidden, and be driven by its host's event loop.

// First, so that `cargo doc` lists its calls first.
mod send;

mod all_results;
mod async_client;
mod call;
mod caller;
pub(crate) mod client;
mod close;
pub(crate) mod error;
mod forward;
mod late_calls;
mod open_calls;
pub(crate) mod options;
pub(crate) mod place;
mod retry_id;
mod retry_tokens;
pub(crate) mod send_error;
mod undecided;

pub use self::all_results::split_results;
pub use self::async_client::AsyncClient;
pub use self::call::CallError;
pub use self::caller::Caller;
pub use self::client::{Client, Counters};
pub use self::error::{OpenError, OrderError};
pub use self::open_calls::WaitFor;
pub use self::options::{IN_FLIGHT_MAX, Options, Provisional};
pub use self::place::{Place, PlacePart, Sent};
pub use self::retry_id::{RetryId, RetryIdError, SendId};
pub use self::send_error::SendError;
pub use ordain_session::sans_io::{Ask, Choice, Early, Handle, Proof, SubmitError};
