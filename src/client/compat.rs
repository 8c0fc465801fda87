//! Paths that released programs use. Unit tests are built without them, so our own code cannot.

pub use crate::gate::backfill as fetch;
/// The released name of `sans_io`.
pub mod machine {
    pub use crate::sans_io::{ServerView as PeerView, *};
}
#[doc(hidden)]
impl super::trace::Writer {
    /// Creates or empties the file.
    ///
    /// # Errors
    /// If it cannot be created.
    pub fn create(path: &std::path::Path) -> std::io::Result<Self> {
        std::fs::File::create(path).map(Self::begin)
    }
}
