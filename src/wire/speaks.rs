//! What a process can do beyond version 1, told in the bytes of the envelope that version 1 reserves.
//!
//! ```text
//! between servers, bytes 36..39                 from a server to a client, bytes 4..7
//! | speaks, u32 |                               | grant, u16 | speaks, u8 | reserved, 0 |
//!
//! speaks, between servers: 1 the end of a session as an entry of the order
//!                          2 marks in the envelope, and CHECK ([`super::fresh`])
//!                          8 settings that differ: OFFER, and new limits as an entry of the order
//!                          32 the quota of participant ids, in frames and snapshots
//!                          64 the sender wants the AES tag on long datagrams
//!                          128 the sender can wait for acknowledgements of frames that are not its own
//!                          256 the messages of [`super::path`]
//! speaks, to a client:     1 END (message 0x46)
//! grant: how many requests of this client may be under way at this server
//!        0: the server says nothing about it; 65,535: as many as the client likes
//! ```
//!
//! A client's bytes 4 and 5 are drawn in [`super::path`], and its byte 6 in [`super::proof`].
//!
//! **Why here.** Version 1 sends these bytes as zero and never looks at them, so old and new processes understand each
//! other. An unknown message or flag is an error in version 1: nobody sends one before the receiver has said that it
//! speaks it.
//!
//! **When a feature is in force.** Between servers: in a configuration whose every member is known to speak it, and while
//! no process of another kind asks to join. So a cluster is upgraded one server after the other, and can go back the same
//! way. A feature needs no vote: whoever speaks it understands it at any time, and only the sender has to hold back.
//!
//! **Invariants**: these bytes are under the datagram's tag. Read them only after the datagram was opened.
//! **Not here**: what a grant is worth (`flow`), when an entry ends a session (`protocol`).

/// Where a server's word to a client stands in the datagram.
const TO_CLIENT: usize = 4;
/// Where a server's word to a server stands in the datagram.
const TO_PEER: usize = 36;

/// What a server speaks with other servers beyond version 1, a bit each.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Speaks(u32);

impl Speaks {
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
    /// All that this build speaks.
    pub const ALL: Self =
        Self(Self::SESSION_END.0 | Self::FRESH.0 | Self::SETTINGS.0 | Self::QUOTA.0 | Self::QUIET.0 | Self::PATHS.0);

    /// Whether all of `other` is spoken.
    #[must_use]
    pub const fn has(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    /// What both speak.
    #[must_use]
    pub const fn and(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }

    /// All of this and `other`.
    #[must_use]
    pub const fn with(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// All of this but `other`.
    #[must_use]
    pub const fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    /// What the sender of an opened datagram between servers speaks.
    #[must_use]
    pub fn of(datagram: &[u8]) -> Self {
        let bytes = datagram.get(TO_PEER..).and_then(<[u8]>::first_chunk);
        Self(bytes.map_or(0, |bytes| u32::from_le_bytes(*bytes)))
    }

    /// As it travels.
    pub(super) const fn word(self) -> u32 {
        self.0
    }
}

/// What a server tells a client beside its messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Notice {
    /// How many requests of this client may be under way at this server; 0: it does not say; [`Notice::FREELY`]: any number.
    pub grant: u16,
    /// It takes END.
    pub ends_sessions: bool,
}

impl Notice {
    /// A grant without limit.
    pub const FREELY: u16 = u16::MAX;
    const END: u8 = 1;

    /// What the server said in this datagram, which was opened.
    #[must_use]
    pub fn of(datagram: &[u8]) -> Self {
        let bytes = datagram.get(TO_CLIENT..).and_then(<[u8]>::first_chunk::<4>);
        let [low, high, speaks, _] = bytes.copied().unwrap_or_default();
        Self { grant: u16::from_le_bytes([low, high]), ends_sessions: speaks & Self::END != 0 }
    }

    /// As it travels.
    pub(super) const fn word(self) -> u32 {
        let [low, high] = self.grant.to_le_bytes();
        u32::from_le_bytes([low, high, if self.ends_sessions { Self::END } else { 0 }, 0])
    }
}

#[cfg(test)]
mod tests {
    use super::super::auth::{ClusterKey, KeyCache};
    use super::super::{
        ClientEnvelope, ENVELOPE_LEN, OVERHEAD, Opened, PeerEnvelope, envelope, open_peer, open_server,
    };
    use super::*;
    use crate::types::{Incarnation, Instance, Principal, ServerId, SessionId, Timestamp};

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
        let _len = envelope::seal_peer_with(&mut datagram, &peer, Speaks::ALL, 0, &key.peer());
        assert_eq!(open_peer(&datagram, &key.peer()), Ok((peer, &[][..])));
        assert_eq!(Speaks::of(&datagram), Speaks::ALL);
        let _len = super::super::seal_peer(&mut datagram, &peer, 0, &key.peer());
        assert_eq!(Speaks::of(&datagram), Speaks::NOTHING);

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
