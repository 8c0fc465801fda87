//! Networks with distance, loss, small MTUs and changing addresses.

mod address_change;
mod addresses_and_names;
mod af_xdp;
mod bulk_transfer;
mod distance;
mod emulator;
mod mtu;
