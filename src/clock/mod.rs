//! The clock, pure: what time it is in the cluster, and how wrong that can be.
//!
//! **Cluster time** is the time of one server, the *reference*: its own oscillator, run on at a rate that it does not change
//! while it is the reference. The others follow it: each steers a [`line::Line`] over its own oscillator along it. The
//! reference is the lowest live member that is trusted; it begins with its host's wall clock only if nobody who is heard
//! has cluster time, else it goes on where it was, so that the next one takes over without a step. System clocks are never
//! touched, and once cluster time is known nothing depends on them: they may be set at will.
//!
//! **The bound.** A server's eps bounds how far its cluster time is from the reference's: how wide the readings leave it
//! open, plus what two oscillators drift apart in the readings' age, plus how far its own line is from their middle. A
//! server that follows one that is not itself the reference adds that one's eps, and what its line may bend before it is
//! heard again. A new reference states what it last knew of the old one, growing, until all that are heard follow it; one
//! that does not hear a majority states no less. So for two servers whose clocks are both trusted, **the sum of both eps bounds
//! how far their cluster times are apart**: that sum, the largest over the others, is the eps that waits are lengthened by.
//! It rests on [`Settings::drift_ppm`]: an oscillator that is further off than that from the true second makes it worthless.
//!
//! **Trust.** A clock is trusted once a few readings in a row agree and eps is below [`Settings::limit`]. It is not when eps
//! grows past that, when readings of most others cannot be explained at once (its own clock jumped, then), when it goes
//! backwards. It recovers by itself. Until it is trusted cluster time steps; from then on it is slewed.
//! A jump of the own oscillator itself cannot be known before the next reading: until then this server's eps is not true;
//! no other's is concerned. (An oscillator does not jump; that of a virtual machine that was suspended stood still meanwhile.)
//!
//! # The map of this room
//! | file | what is there |
//! |---|---|
//! | [`machine`] | one server's clock: readings and time in, questions and cluster time out |
//! | `words` | what it is told and tells |
//! | `pair` | what is known of one other server's oscillator: bounds, jumps, the fitted line |
//! | [`mod@line`] | cluster time over the own oscillator |
//! | `loss` | what the link with one other server loses |
//! | [`beside`] | other clocks of the same host, whose stamps are dated by the own oscillator |
//! | [`hook`] | faults of an oscillator, for tests |
//! | [`plant`] | parts of the bound left out, in test builds only |
//!
//! **Why pure.** As in [`crate::protocol`]: a million readings of a simulated network are tested in seconds.
//! **Limits**: [`SERVERS_MAX`](crate::types::SERVERS_MAX) servers, a fixed memory of a few KB each.
//! **Not here**: sockets, stamps of the kernel and what a reading is made of (`server`); the hybrid clock that stamps
//! (`protocol`), which never falls, whatever this does.

pub mod beside;
pub mod hook;
pub mod line;
mod loss;
pub mod machine;
mod pair;
pub mod plant;
#[cfg(test)]
mod trial;
mod words;

pub use machine::{Clock, Reason, Role, Settings, Standing};
