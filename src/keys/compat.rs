//! Paths that released programs use. Unit tests are built without them, so our own code cannot.

#[cfg(feature = "aes-tag")]
#[expect(missing_docs, reason = "hidden from the documentation")]
pub mod aes_tag {
    pub use crate::aes_mac::{MacChoice as TagChoice, *};
}
