//! Seals and opens the client's datagrams, with the extras that each server offers ([`crate::wire::bulk`]).
//!
//! **Why an offer expires.** An older build may take a server's place, and could not read such a datagram.
use crate::types::{LocalTime, Principal, SERVERS_MAX, ServerId, Span};
use crate::wire::auth::PrincipalKey;
use crate::wire::bulk::{AesMac, Extras, Seal, open_server_aes};
use crate::wire::{DropReason, Opened, open_server};

/// How long a server's offer holds after its last datagram.
const OFFER_HOLDS: Span = Span::millis(50);

/// The principal's keys, and each server's offer with its end.
#[derive(Debug)]
pub(super) struct Seals {
    key: PrincipalKey,
    aes: Option<Box<dyn AesMac>>,
    offers: [(Extras, LocalTime); SERVERS_MAX],
}

impl Seals {
    pub(super) fn new(key: PrincipalKey) -> Self {
        Self { key, aes: aes_key(&key), offers: Default::default() }
    }

    /// Opens a server's datagram, whichever tag it has.
    #[inline]
    pub(super) fn open<'a>(&self, datagram: &'a [u8], me: Principal) -> Result<Opened<'a>, DropReason> {
        match (open_server(datagram, me, &self.key), &self.aes) {
            (Err(DropReason::Kind), Some(aes)) => open_server_aes(datagram, me, aes.as_ref()),
            (opened, _) => opened,
        }
    }

    /// Takes a server's offer from an opened datagram.
    pub(super) fn note(&mut self, now: LocalTime, server: ServerId, datagram: &[u8]) {
        self.offers[server.index()] = (Extras::of(datagram), now.plus(OFFER_HOLDS));
    }

    /// What a server is known to read.
    pub(super) fn offered(&self, now: LocalTime, server: ServerId) -> Extras {
        let (extras, until) = self.offers[server.index()];
        if now < until { extras } else { Extras::default() }
    }

    /// The seal of a body of this length, for a server that reads `offered`.
    pub(super) fn seal(&self, offered: Extras, body_len: usize) -> Seal<'_> {
        let aes = self.aes.as_deref().filter(|_| offered.wants_aes(body_len));
        Seal { key: &self.key, aes, offer: Extras::offer(self.aes.is_some()) }
    }
}

#[cfg(feature = "aes-tag")]
fn aes_key(key: &PrincipalKey) -> Option<Box<dyn AesMac>> {
    use crate::keys::aes_mac::{AesKey, is_accelerated};
    if is_accelerated() { Some(Box::new(AesKey::of_principal(key))) } else { None }
}

#[cfg(not(feature = "aes-tag"))]
fn aes_key(_: &PrincipalKey) -> Option<Box<dyn AesMac>> {
    None
}
