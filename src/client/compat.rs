//! Paths that released programs use. Unit tests are built without them, so our own code cannot.

pub use crate::client::gate::backfill as fetch;
/// The released name of `sans_io`.
pub mod machine {
    pub use crate::client::sans_io::{ServerView as PeerView, *};
}
#[cfg(feature = "server")]
pub use crate::workload::{load, load::interval_log, longest_gap as stall, output_file as output, verify};

/// The released name of a load's report.
#[cfg(feature = "server")]
pub mod stats {
    pub use crate::hist::{LATENCY_NS_MAX, histogram};
    pub use crate::workload::load::report::*;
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
