//! Random bits, which the simulator can replace.

/// Random bits that differ in every process and call, also after a fork: for nonces and for ids that must be unique.
#[doc(hidden)]
#[must_use]
pub fn seed() -> u64 {
    ordain_os::simulated::seed().unwrap_or_else(ordain_keys::random_bits)
}
