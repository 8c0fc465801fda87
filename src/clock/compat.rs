//! Paths that released programs use. Unit tests are built without them, so our own code cannot.

pub use crate::clock::fault_injection as hook;
pub use crate::clock::mutations as plant;
pub use crate::clock::other_clocks as beside;
