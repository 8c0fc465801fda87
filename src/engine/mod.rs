//! The engine: pinned worker threads that poll roles, rings between roles, and datagram I/O through io_uring.
//!
//! **Map.** [`sync`] atomics (loom's in models); [`ring`] bounded single-producer single-consumer rings;
//! [`wake`] how a thread ends another's sleep ([`doze`] its protocol); [`link`] a ring and a waker in one; [`clock`] the only reader of time;
//! [`net`] UDP sockets, [`names`] of hosts, [`stamped`] one that says when its datagrams left, [`device`] the clock of what they came through; [`backend`] what a core asks of the kernel; [`uring`] its answer; [`cores`] roles and the
//! threads that poll them, [`poll`] for threads that have none, [`place`] where those run, [`pages`] what their tables lie in, [`stop`] how they end;
//! [`generation`] whether the virtual machine was restored.
//!
//! **Why.** A datagram costs microseconds whatever its size and waking an idle processor ten times that, so the engine
//! spends one `io_uring_enter` a turn, which both sends what is queued and, when there is nothing to do, sleeps.
//!
//! **Invariants.** After start nothing here allocates, locks or makes a system call per message. A full queue refuses
//! and counts the message. No wake-up is lost (`wake`, modelled with loom).
//!
//! **Limits** are arguments of constructors; memory is taken at construction ([`uring::UringConfig::bytes`]).
//!
//! **Not here**: what the datagrams mean (`wire`), what roles do (`server`, `client`).

#[cfg(feature = "server")]
pub mod backend;
pub mod clock;
#[cfg(feature = "server")]
pub mod cores;
#[cfg(feature = "server")]
pub mod device;
#[cfg(feature = "server")]
pub mod doze;
#[cfg(feature = "server")]
pub mod generation;
#[cfg(feature = "server")]
pub mod link;
pub mod names;
pub mod net;
#[cfg(feature = "server")]
pub mod pages;
#[cfg(feature = "server")]
pub mod place;
pub mod poll;
#[cfg(feature = "server")]
pub mod ring;
#[cfg(feature = "server")]
pub mod stamped;
#[cfg(feature = "server")]
pub mod stop;
#[cfg(feature = "server")]
pub mod sync;
#[cfg(feature = "server")]
pub mod uring;
#[cfg(feature = "server")]
pub mod wake;
