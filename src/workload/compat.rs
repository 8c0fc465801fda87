//! Paths that were released under `ordain::client`.

pub use crate::load::interval_log;
pub use crate::{load, longest_gap as stall, output_file as output, verify};

/// The released name of a load's report.
pub mod stats {
    pub use ordain_hist::{LATENCY_NS_MAX, histogram};

    pub use crate::load::report::*;
}
