//! Generates load, and verifies the traces that it leaves.

pub mod load;
pub mod longest_gap;
pub mod output_file;
pub mod verify;
