//! The keys that a running server accepts from other servers and from clients.
//!
//! A datagram does not say which key sealed it. The server tries the current key first. During a key change it then tries
//! the second one, which costs one more tag.
//! **Invariants**: a server seals with its current key for other servers, and with the client's own key for a client.
//! **Not here**: the steps of a change ([`super::keyring`]).

use super::keyring::{KeySlot, Keyring};
use crate::types::Principal;
use crate::wire::auth::{KeyCache, PeerKey, PrincipalKey};
use crate::wire::{DropReason, Opened, PeerEnvelope, open_client, open_peer};

/// The keys between servers.
#[derive(Clone, Copy, Debug)]
pub struct PeerKeys {
    current: PeerKey,
    second: Option<PeerKey>,
}

impl PeerKeys {
    /// Derives them from `ring`.
    #[must_use]
    pub fn new(ring: &Keyring) -> Self {
        Self { current: ring.current().peer(), second: ring.second.as_ref().map(|(_, entry)| entry.key.peer()) }
    }

    /// The key that this server seals with.
    #[must_use]
    pub const fn current(&self) -> PeerKey {
        self.current
    }

    /// Opens another server's datagram.
    ///
    /// # Errors
    /// The reason to drop it.
    #[inline]
    pub fn open<'a>(&self, datagram: &'a [u8]) -> Result<(PeerEnvelope, &'a [u8]), DropReason> {
        match (open_peer(datagram, &self.current), &self.second) {
            (Err(DropReason::Tag), Some(second)) => open_peer(datagram, second),
            (opened, _) => opened,
        }
    }
}

/// The keys of all principals.
#[derive(Debug)]
pub struct ClientKeys {
    current: KeyCache,
    second: Option<(KeySlot, KeyCache)>,
}

impl ClientKeys {
    /// Derives them from `ring`.
    #[must_use]
    pub fn new(ring: &Keyring) -> Self {
        let second = ring.second.as_ref().map(|(slot, entry)| (*slot, entry.principal_keys()));
        Self { current: ring.current.principal_keys(), second }
    }

    /// Opens a client's datagram, and says which cluster key the client's key derives from.
    ///
    /// # Errors
    /// The reason to drop it.
    #[inline]
    pub fn open<'a>(&mut self, datagram: &'a [u8]) -> Result<(Opened<'a>, KeySlot), DropReason> {
        match (open_client(datagram, &mut self.current), &mut self.second) {
            (Err(DropReason::Tag), Some((slot, second))) => Ok((open_client(datagram, second)?, *slot)),
            (opened, _) => Ok((opened?, KeySlot::Current)),
        }
    }

    /// The key for an answer to a datagram that was opened with `slot`.
    #[must_use]
    pub fn key(&self, principal: Principal, slot: KeySlot) -> PrincipalKey {
        match &self.second {
            Some((held, second)) if *held == slot => second.key(principal),
            _ => self.current.key(principal),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::Identity;
    use crate::types::{Incarnation, Instance, ServerId, SessionId, Timestamp};
    use crate::wire::auth::ClusterKey;
    use crate::wire::{ClientEnvelope, OVERHEAD, seal_client, seal_peer};

    /// The keyring before a change, and after each of its steps.
    fn steps() -> [Keyring; 4] {
        let before = Keyring::new(ClusterKey::from_bytes([1; 32]));
        let added = before.clone().add_key(ClusterKey::from_bytes([2; 32])).unwrap();
        let switched = added.clone().switch().unwrap();
        [before, added, switched.clone(), switched.end().unwrap()]
    }

    fn hears(receiver: &Keyring, sender: &Keyring) -> bool {
        let (from, inc, sent) = (ServerId::default(), Incarnation::new(1), Timestamp::new(1));
        let envelope = PeerEnvelope { from, instance: Instance::NONE, inc, sent, eps_ns: 0 };
        let mut datagram = [0; OVERHEAD];
        let len = seal_peer(&mut datagram, &envelope, 0, &PeerKeys::new(sender).current());
        PeerKeys::new(receiver).open(&datagram[..len]).is_ok()
    }

    fn serves(ring: &Keyring, client: &Identity) -> Option<KeySlot> {
        let principal = client.principal();
        let envelope = ClientEnvelope { instance: Instance::NONE, principal, session: SessionId::default() };
        let (mut datagram, mut keys) = ([0; OVERHEAD], ClientKeys::new(ring));
        let len = seal_client(&mut datagram, &envelope, 0, client.key());
        let (_, slot) = keys.open(&datagram[..len]).ok()?;
        assert_eq!(&keys.key(principal, slot), client.key(), "the client can open its answer");
        Some(slot)
    }

    #[test]
    fn servers_hear_each_other_exactly_if_they_are_at_most_one_step_apart() {
        let steps = steps();
        for (a, b) in (0..4_usize).flat_map(|a| (0..4).map(move |b| (a, b))) {
            assert_eq!(hears(&steps[a], &steps[b]) && hears(&steps[b], &steps[a]), a.abs_diff(b) <= 1, "{a}, {b}");
        }
        assert!(!hears(&steps[3], &steps[0]));
    }

    #[test]
    fn clients_of_both_keys_are_served_until_the_change_ends() {
        use KeySlot::{Current, Next, Old};
        let steps = steps();
        let served = |by: &Keyring| steps.each_ref().map(|ring| serves(ring, &by.identity("a").unwrap()));
        assert_eq!(served(&steps[0]), [Some(Current), Some(Current), Some(Old), None]);
        assert_eq!(served(&steps[3]), [None, Some(Next), Some(Current), Some(Current)]);
    }

    #[test]
    fn revoking_refuses_all_earlier_keys_of_that_principal_only() {
        let [before, _, mut ring, _] = steps();
        let (mut stolen, other) = (vec![before.identity("a").unwrap()], before.identity("b").unwrap());
        for name in ["c", "d", "e"] {
            stolen.push(ring.identity("a").unwrap());
            ring = ring.revoke("a").unwrap().revoke(name).unwrap();
            assert!(stolen.iter().all(|key| serves(&ring, key).is_none()));
            assert!(serves(&ring, &ring.identity("a").unwrap()).is_some() && serves(&ring, &other).is_some());
        }
        let (valid, ended) = (ring.identity("a").unwrap(), ring.end().unwrap());
        assert!(stolen.iter().all(|key| serves(&ended, key).is_none()) && serves(&ended, &valid).is_some());
    }
}
