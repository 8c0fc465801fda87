//! Paths that released programs use. Unit tests are built without them, so our own code cannot.

pub use crate::gate::backfill as fetch;
/// The released name of `sans_io`.
pub mod machine {
    pub use ordain_session::sans_io::{ServerView as PeerView, *};
}
