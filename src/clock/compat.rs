//! Paths that released programs use. Unit tests are built without them, so our own code cannot.
#![expect(missing_docs, reason = "hidden from the documentation")]

pub use crate::clock::fault_injection as hook;
pub use crate::clock::other_clocks as beside;

pub mod plant {
    pub use crate::clock::mutations::{Mutation as Plant, *};
}
