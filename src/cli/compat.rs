//! Paths that released programs use. Unit tests are built without them, so our own code cannot.

pub use crate::serve::log;
