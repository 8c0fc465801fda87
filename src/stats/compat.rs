//! Paths that released programs use. Unit tests are built without them, so our own code cannot.

pub use crate::stats::clock_probe as dial;
pub use crate::stats::poisson_bounds as rare;
