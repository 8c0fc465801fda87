//! Paths that released programs use. Unit tests are built without them, so our own code cannot.

pub use crate::serve::log;

#[doc(hidden)]
impl crate::status::report::Report {
    #[must_use]
    pub fn untold(id: u8, servers: usize, why: &'static str) -> Self {
        Self::unavailable(id, servers, why)
    }
}
