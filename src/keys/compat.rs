//! Paths that released programs use. Unit tests are built without them, so our own code cannot.

#[cfg(feature = "aes-tag")]
pub use crate::keys::aes_mac as aes_tag;
