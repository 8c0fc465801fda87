//! The wire format: the byte layout and authentication of every datagram. **To write a client**, read
//! `docs/reference/wire.md`, which specifies all that passes between clients and servers. The modules here specify the
//! rest.
//!
//! A UDP datagram has an envelope of 40 bytes, then messages, then a MAC of 16 bytes over all that precedes it.
//! Integers are little-endian. Nothing is aligned, and nothing is padded unless a diagram shows it. The set of messages
//! belongs to the [`VERSION`], so an unknown message type is an error.
//!
//! | used by | module | covers |
//! |---|---|---|
//! | all | [`envelope`], [`bytes`] | the envelope; the header of a message |
//! | | [`auth`] | keys, principals and MACs |
//! | | `encryption` | encrypted datagrams |
//! | | [`features`], [`bulk`] | releases, state flags and credit; a faster MAC, and padding |
//! | | [`congestion`], [`transfer`] | the pace of bulk transfers; fetching ranges by selective repeat |
//! | | [`mod@error`] | what can be wrong with a datagram |
//! | clients | [`client`], [`answer`] | sessions, requests and answers |
//! | | `answer_run` | one answer for a run of requests |
//! | | [`since`] | idempotent retries |
//! | | `connection` | reading each datagram at most once |
//! | | `history` | restores and rollbacks |
//! | | `timing` | where a request has spent its time |
//! | | [`address_validation`] | CHALLENGE and PROOF |
//! | | [`records`] | reading records, without data |
//! | | [`data`], [`transaction`] | transactions with data: sending, reading, subscriptions and backlogs |
//! | | [`status`], [`stop`] | an operator's commands |
//! | participants | [`forward`] | places that a Tx host forwards |
//! | servers | [`peer`] | the list of all messages between servers |
//! | | [`header`], [`frame`], [`builder`] | replication |
//! | | [`config`], [`epoch_change`], [`bootstrap`] | configurations, the epoch change, and membership |
//! | | [`command`] | entries about registered participants |
//! | | [`snapshot`], `archive` | state transfer; what archives hold, and filling their holes |
//! | | [`anti_replay`], [`path`], [`path_mtu`] | replay protection; path MTU discovery and fragmentation |
//! | | [`ping`], [`clock`] | detection of slow servers; clock synchronisation |
//!
//! Names such as R-FRESH refer to the rules in `docs/internals/protocol.md`.
//!
//! Parsing borrows from the datagram, and never panics. A body is validated once, so iterating over the result cannot
//! fail. A message is written whole or not at all, and no writer allocates.
#![cfg_attr(not(test), no_std)]

extern crate alloc;

pub mod address_validation;
pub mod aegis;
#[cfg(feature = "aegis")]
mod aegis_without_avx;
pub mod answer;
pub mod answer_run;
pub mod anti_replay;
pub mod archive;
pub mod auth;
pub mod backup;
pub mod bootstrap;
pub mod builder;
pub mod bulk;
pub mod bytes;
pub mod client;
pub mod clock;
pub mod command;
pub mod config;
pub mod congestion;
pub mod connection;
pub mod data;
pub mod encryption;
pub mod envelope;
pub mod epoch_change;
pub mod error;
pub mod features;
pub mod forward;
pub mod frame;
pub mod header;
pub mod history;
pub mod path;
pub mod path_mtu;
pub mod peer;
pub mod ping;
pub mod records;
pub mod since;
pub mod snapshot;
pub mod status;
pub mod stop;
pub mod timing;
pub mod transaction;
pub mod transfer;

pub use bytes::{BodyWriter, Few, Full};
pub use envelope::{
    ClientEnvelope, Kind, Opened, PeerEnvelope, open_client, open_peer, open_server, seal_client, seal_client_proving,
    seal_peer, seal_peer_with, seal_server, seal_server_with,
};
pub use error::{DropReason, WireError};
pub use features::{Features, Notice, StateFlags};
pub use ordain_types::Participants;

/// First two bytes of every datagram: `4f 44`, "OD".
pub const MAGIC: u16 = u16::from_le_bytes(*b"OD");
/// Version of the layouts in this module.
pub const VERSION: u8 = 1;
/// Bytes before the body.
pub const ENVELOPE_LEN: usize = 40;
/// Bytes of a datagram that are not body.
pub const OVERHEAD: usize = ENVELOPE_LEN + auth::TAG_LEN;
/// The smallest UDP payload that can be configured. Every message fits it; the largest is a header with the longest
/// entry.
pub const PAYLOAD_MIN: usize = 592;
/// The UDP payload of an Ethernet packet: 1,500 bytes less the IP and UDP headers.
pub const PAYLOAD_DEFAULT: usize = 1472;
/// The largest UDP payload that can be configured: a jumbo frame. Longer datagrams are dropped.
pub const PAYLOAD_MAX: usize = 8972;

const _: () =
    assert!(PAYLOAD_MIN < PAYLOAD_DEFAULT && PAYLOAD_DEFAULT < PAYLOAD_MAX && PAYLOAD_MAX < u16::MAX as usize);

/// The maximum bytes of messages in a datagram of `payload` bytes.
#[must_use]
pub const fn body_max(payload: usize) -> usize {
    payload.saturating_sub(OVERHEAD)
}
