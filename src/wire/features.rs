//! The features that a process supports beyond version 1, announced in the envelope bytes that version 1 reserves.
//!
//! ```text
//! between servers, bytes 36..39                 from a server to a client, bytes 4..7
//! | speaks, u32 |                               | grant, u16 | speaks, u8 | reserved, 0 |
//!
//! speaks, between servers: 1 the end of a session as an entry of the order
//!                          2 marks in the envelope, and CHECK ([`super::anti_replay`])
//!                          4 PAD ([`super::bulk`])
//!                          8 settings that differ: OFFER, and new limits as an entry of the order
//!                          16 the sender has 512 in force
//!                          32 the quota of participant ids, in frames and snapshots
//!                          64 the sender wants the AES tag on long datagrams
//!                          128 the sender can wait for acknowledgements of frames that are not its own
//!                          256 the messages of [`super::path`]
//!                          512 entries that name a number from before the first attempt, and ids in snapshots
//!                          1024 SNAP_RANGE: snapshots by selective repeat
//!                          2048 PING and PONG ([`super::ping`])
//!                          8192 the sender is slow, and wants no stream
//! speaks, to a client:     1 END (message 0x46); 2 and 4: see [`super::bulk`]; 8: see [`super::since`]
//! grant: how many requests of this client may be under way at this server
//!        0: the server says nothing about it; 65,535: as many as the client likes
//! ```
//!
//! A client's bytes 4 and 5 are drawn in [`super::path`], and its byte 6 in [`super::address_validation`] and [`super::bulk`].
//!
//! **Why here.** Version 1 sends these bytes as zero and never looks at them, so old and new processes understand each
//! other. An unknown message or flag is an error in version 1: nobody sends one before the receiver has said that it
//! speaks it.
//!
//! **When a feature is in force.** Between servers: when every member of the configuration is known to support it, and
//! no process without it asks to join. So a cluster can be upgraded, and downgraded, one server at a time. A feature
//! needs no vote: a server that supports it accepts it at any time, and only the sender has to hold back.
//!
//! **Invariants**: these bytes are under the datagram's tag. Read them only after the datagram was opened.
//! **Not here**: how large a grant is (`flow`), when an entry ends a session (`protocol`).

/// Offset of these bytes in a datagram to a client.
const TO_CLIENT: usize = 4;
/// Offset of these bytes in a datagram between servers.
const TO_PEER: usize = 36;

/// The features between servers that a server supports beyond version 1, one bit each.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Features(u32);

impl Features {
    /// Version 1 and nothing more.
    pub const NOTHING: Self = Self(0);
    /// An entry without participants ends its session.
    pub const SESSION_END: Self = Self(1);
    /// Every datagram has a mark, and CHECK is answered. It is in force between any two processes that speak it.
    pub const FRESH: Self = Self(2);
    /// The sender wants the AES tag on long datagrams. That depends on its processor, so it is no part of [`Self::ALL`].
    pub const AES_TAG: Self = Self(64);
    /// Servers may be configured differently where the order allows it: they tell each other what they have (OFFER), and an
    /// entry puts new limits in force.
    pub const SETTINGS: Self = Self(8);
    /// Frames carry a quota of participant ids, and snapshots carry its counts.
    pub const QUOTA: Self = Self(32);
    /// The sender consents to R-QUIET. Unlike the other bits, this one comes and goes while a process runs.
    pub const QUIET: Self = Self(128);
    /// Probes of a path, and large datagrams in pieces.
    pub const PATHS: Self = Self(256);
    /// Entries name an order number from before their first attempt, and snapshots carry ids without a record.
    pub const ONCE: Self = Self(512);
    /// The sender has [`Self::ONCE`] in force. That comes and goes, so it is no part of [`Self::ALL`].
    pub const ONCE_IN_FORCE: Self = Self(16);
    /// SNAP_RANGE is answered.
    pub const RANGES: Self = Self(1024);
    /// A datagram may end in PAD.
    pub const PAD: Self = Self(4);
    /// PING and PONG, and a slow server that steps aside.
    pub const SLOW: Self = Self(2048);
    /// The sender has stepped aside (R-ASIDE). That comes and goes, so it is no part of [`Self::ALL`].
    pub const ASIDE: Self = Self(8192);
    /// All features that this build supports.
    pub const ALL: Self = Self(
        Self::SESSION_END.0
            | Self::FRESH.0
            | Self::SETTINGS.0
            | Self::QUOTA.0
            | Self::SLOW.0
            | Self::QUIET.0
            | Self::PATHS.0
            | Self::ONCE.0
            | Self::RANGES.0
            | Self::PAD.0,
    );

    /// Whether all features of `other` are included.
    #[must_use]
    pub const fn has(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    /// The features that both support.
    #[must_use]
    pub const fn and(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }

    /// All of this and `other`.
    #[must_use]
    pub const fn with(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// These features without those of `other`.
    #[must_use]
    pub const fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    /// The features announced in an opened datagram between servers.
    #[must_use]
    pub fn of(datagram: &[u8]) -> Self {
        let bytes = datagram.get(TO_PEER..).and_then(<[u8]>::first_chunk);
        Self(bytes.map_or(0, |bytes| u32::from_le_bytes(*bytes)))
    }

    /// The value on the wire.
    pub(super) const fn word(self) -> u32 {
        self.0
    }
}

/// The grant and the features that a server sends to a client in the envelope.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Notice {
    /// How many requests this client may have in flight at this server; 0: not stated; [`Notice::FREELY`]: any number.
    pub grant: u16,
    /// The server supports END.
    pub ends_sessions: bool,
}

impl Notice {
    /// A grant without limit.
    pub const FREELY: u16 = u16::MAX;
    const END: u8 = 1;

    /// Reads the notice from an opened datagram.
    #[must_use]
    pub fn of(datagram: &[u8]) -> Self {
        let bytes = datagram.get(TO_CLIENT..).and_then(<[u8]>::first_chunk::<4>);
        let [low, high, speaks, _] = bytes.copied().unwrap_or_default();
        Self { grant: u16::from_le_bytes([low, high]), ends_sessions: speaks & Self::END != 0 }
    }

    /// The value on the wire.
    pub(super) const fn word(self) -> u32 {
        let [low, high] = self.grant.to_le_bytes();
        u32::from_le_bytes([low, high, if self.ends_sessions { Self::END } else { 0 }, 0])
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Incarnation, Instance, Principal, ServerId, SessionId, Timestamp};
    use crate::wire::auth::{ClusterKey, KeyCache};
    use crate::wire::{ClientEnvelope, ENVELOPE_LEN, OVERHEAD, Opened, PeerEnvelope, envelope, open_peer, open_server};

    #[test]
    fn bytes_that_version_1_reserves_carry_what_is_said_and_change_nothing_else() {
        let key = ClusterKey::PUBLIC;
        let peer = PeerEnvelope {
            from: ServerId::default(),
            instance: Instance::new(5),
            inc: Incarnation::new(6),
            sent: Timestamp::new(7),
            eps_ns: 8,
        };
        let mut datagram = [0; OVERHEAD];
        let _len = envelope::seal_peer_with(&mut datagram, &peer, Features::ALL, 0, &key.peer());
        assert_eq!(open_peer(&datagram, &key.peer()), Ok((peer, &[][..])));
        assert_eq!(Features::of(&datagram), Features::ALL);
        let _len = crate::wire::seal_peer(&mut datagram, &peer, 0, &key.peer());
        assert_eq!(Features::of(&datagram), Features::NOTHING);

        let principal = Principal::new(3);
        let keys = KeyCache::new(&key);
        let client = ClientEnvelope { instance: Instance::new(5), principal, session: SessionId::default() };
        let notice = Notice { grant: 300, ends_sessions: true };
        let _len = envelope::seal_server_with(&mut datagram, &client, notice, 0, &keys.key(principal));
        let opened = open_server(&datagram, principal, &keys.key(principal));
        assert_eq!(opened, Ok(Opened::Body(client, &[][..])));
        assert_eq!(Notice::of(&datagram), notice);
        assert_eq!(Notice::of(&datagram[..ENVELOPE_LEN / 20]), Notice::default(), "too short says nothing");
    }
}
