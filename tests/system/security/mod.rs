//! Forged, replayed and malformed datagrams; keys and principals.

pub(crate) mod aes_mac;
pub(crate) mod client_replay;
pub(crate) mod flood;
pub(crate) mod isolation;
pub(crate) mod key_reload;
pub(crate) mod key_rotation;
pub(crate) mod malformed;
pub(crate) mod misconfigured_peer;
pub(crate) mod other_cluster;
pub(crate) mod peer_replay;
pub(crate) mod quota;
