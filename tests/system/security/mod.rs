//! Forged, replayed and malformed datagrams; keys and principals.

mod aes_mac;
mod client_replay;
mod encryption;
mod flood;
mod isolation;
mod key_reload;
mod key_rotation;
mod malformed;
mod misconfigured_peer;
mod other_cluster;
mod peer_replay;
mod quota;
mod rights;
mod senders;
mod votes;
