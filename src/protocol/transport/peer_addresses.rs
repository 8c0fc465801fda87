//! Where a server sends to each of its peers. `A` is the caller's type of addresses.
//!
//! **The rule.** While a member is heard, only its own newest header can change its address, so a second process cannot
//! divert its datagrams. Once a server has been silent for [`SILENT`], replies go to the source of its latest datagram.
//! That lets a restarted server rejoin from a new address.
//! **Not here**: checking that a datagram is fresh and that its sender is reachable at the source address
//! ([`super::anti_replay`]); looking up names (`server::whereabouts`).
use crate::types::{Incarnation, LocalTime, SERVERS_MAX, ServerId, Span, Timestamp};

/// A server that has been silent for this long may have moved.
pub const SILENT: Span = Span::secs(1);

/// What is known of a server.
#[derive(Clone, Copy, Debug)]
struct Known<A> {
    address: Option<A>,
    /// Where it was heard last.
    heard_at: Option<A>,
    /// When its current process was last heard.
    heard: LocalTime,
    /// When any datagram last came from its address.
    spoke: LocalTime,
    /// The incarnation and send time of the last datagram accepted from it.
    by: (Incarnation, Timestamp),
}

/// The addresses of all peers.
#[derive(Clone, Copy, Debug)]
pub struct Addresses<A> {
    known: [Known<A>; SERVERS_MAX],
}

impl<A: Copy + Eq> Addresses<A> {
    /// Begins with the configured ones. A place without an address never gets one.
    #[must_use]
    pub fn new(peers: [Option<A>; SERVERS_MAX]) -> Self {
        let (heard, spoke, by) = Default::default();
        Self { known: peers.map(|address| Known { address, heard_at: None, heard, spoke, by }) }
    }

    /// The address of a place.
    #[must_use]
    pub fn of(&self, place: usize) -> Option<A> {
        self.known.get(place)?.address
    }

    /// A datagram of a server came. Returns the server's new address, if it has moved. `lives`: the datagram is newer than
    /// all that its member sent before.
    pub fn came(
        &mut self,
        from: A,
        (server, process, sent): (ServerId, Incarnation, Timestamp),
        lives: bool,
        now: LocalTime,
    ) -> Option<A> {
        let at = server.index();
        let known = self.known.get_mut(at).filter(|known| known.address.is_some())?;
        if known.address == Some(from) {
            known.spoke = now;
        }
        let is_silent = known.heard == LocalTime::default() || now.since(known.heard) >= SILENT;
        // An older build sets every send time to zero until it knows cluster time.
        let is_old =
            known.by.0 == process && (sent < known.by.1 || (sent == known.by.1 && sent != Timestamp::default()));
        if lives {
            known.heard = now;
        } else if !is_silent || is_old {
            return None;
        }
        (known.by, known.heard_at, known.spoke) = ((process, sent), Some(from), now);
        (known.address.replace(from) != Some(from)).then_some(from)
    }

    /// Records that a server's name resolved to `address`. Returns the new address if the server is silent and its
    /// address changes.
    pub fn looked_up(&mut self, place: usize, address: A, now: LocalTime) -> Option<A> {
        let known = self.known.get_mut(place).filter(|known| now.since(known.spoke) >= SILENT)?;
        let next = known.heard_at.filter(|_| known.address == Some(address)).unwrap_or(address);
        (known.address.replace(next) != Some(next)).then_some(next)
    }
}
