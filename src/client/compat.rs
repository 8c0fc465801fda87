//! Paths that released programs use. Unit tests are built without them, so our own code cannot.

pub use crate::client::gate::backfill as fetch;
/// The released name of `sans_io`.
pub mod machine {
    pub use crate::client::sans_io::{ServerView as PeerView, *};
}
#[cfg(feature = "server")]
pub use crate::workload::load;
#[cfg(feature = "server")]
pub use crate::workload::load::report as stats;
#[cfg(feature = "server")]
pub use crate::workload::longest_gap as stall;
#[cfg(feature = "server")]
pub use crate::workload::output_file as output;
#[cfg(feature = "server")]
pub use crate::workload::verify;
