//! Paths that released programs use. Unit tests are built without them, so our own code cannot.
#![expect(missing_docs, reason = "hidden from the documentation")]

pub use crate::fault_injection as hook;

pub mod plant {
    pub use crate::mutations::{Mutation as Plant, OmittedTerm as Fault, *};
}

pub mod beside {
    pub use crate::other_clocks::{ForeignClock as Beside, *};
}
