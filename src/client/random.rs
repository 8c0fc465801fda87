//! Random bits, which the simulator can replace.

use std::hash::{BuildHasher as _, Hasher as _};

/// Random bits that differ in every process and call: for nonces and for ids that must be unique.
#[doc(hidden)]
#[must_use]
pub fn seed() -> u64 {
    ordain_os::simulated::seed().unwrap_or_else(|| std::hash::RandomState::new().build_hasher().finish())
}
