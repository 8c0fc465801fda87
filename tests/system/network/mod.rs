//! Networks with distance, loss, small MTUs and changing addresses.

pub(crate) mod address_change;
pub(crate) mod addresses_and_names;
pub(crate) mod bulk_transfer;
pub(crate) mod distance;
pub(crate) mod emulator;
pub(crate) mod mtu;
