//! Adds and checks the MACs of the client's datagrams, and tracks which extensions each server supports
//! ([`ordain_wire::bulk`]).

use ordain_types::{Principal, SERVERS_MAX, ServerId};
use ordain_wire::auth::PrincipalKey;
use ordain_wire::bulk::{AesMac, Extras, Seal, open_server_aes};
use ordain_wire::encryption::{ClientHead, Encryption};
use ordain_wire::{DropReason, Opened};

use crate::channel::Channel;
use crate::version::unless_too_old;

/// The principal's keys, and each server's extensions.
#[derive(Debug)]
pub(super) struct Authenticator {
    pub(super) channel: Channel,
    key: PrincipalKey,
    aes: Option<Box<dyn AesMac>>,
    /// The extensions that this client announces.
    offer: Extras,
    offers: [Extras; SERVERS_MAX],
}

impl Authenticator {
    pub(super) fn new(principal: Principal, key: PrincipalKey) -> Self {
        let aes = aes_key(&key);
        let offer = Extras::offer(aes.is_some()).with_aegis().with(Encryption::On);
        Self { channel: Channel::new(principal, key), key, aes, offer, offers: Default::default() }
    }

    pub(super) const fn announce_answer_runs(&mut self) {
        self.offer = self.offer.with_answer_runs();
    }

    /// Authenticates a server's datagram, with either kind of MAC, or decrypts it into `plain`.
    #[inline]
    pub(super) fn open<'a>(
        &self,
        datagram: &'a [u8],
        me: Principal,
        plain: &'a mut [u8],
    ) -> Result<Opened<'a>, DropReason> {
        let opened = match (self.channel.open(datagram, plain), &self.aes) {
            (Err(DropReason::Kind), Some(aes)) => open_server_aes(datagram, me, aes.as_ref()),
            (opened, _) => opened,
        }?;
        Ok(unless_too_old(opened, datagram))
    }

    /// Records the extensions that an authenticated datagram announces.
    pub(super) fn on_datagram(&mut self, server: ServerId, datagram: &[u8]) {
        self.offers[server.index()] = Extras::of(datagram);
    }

    /// The extensions in the server's latest datagram. If they are out of date, a datagram is more expensive than it
    /// need be, or an upload stalls and is retried.
    pub(super) const fn offered(&self, server: ServerId) -> Extras {
        self.offers[server.index()]
    }

    /// Whether a server acknowledges the pieces of long data. One that was never heard is expected to.
    pub(super) fn acknowledges_pieces(&self, server: ServerId) -> bool {
        let offered = self.offered(server);
        offered.has_upload_acks() || offered == Extras::default()
    }

    /// Whether a server reads FIND, or has yet to say what it supports. It announces that with the same flag.
    pub(super) fn answers_lookups(&self, server: ServerId) -> bool {
        self.acknowledges_pieces(server)
    }

    /// How to authenticate a body of this length for a server that supports `offered`.
    pub(super) fn seal(&self, offered: Extras, body_len: usize) -> Seal<'_> {
        let aes = if offered.wants_aes(body_len) { self.aes.as_deref() } else { None };
        Seal { key: &self.key, aes, offer: self.offer }
    }

    /// The head of an encrypted datagram, which carries the client's offer of extensions.
    pub(super) const fn head(&self, reply_max: u16) -> ClientHead {
        ClientHead { reply_max, proves: true, offer: self.offer }
    }
}

#[cfg(feature = "aes-tag")]
fn aes_key(key: &PrincipalKey) -> Option<Box<dyn AesMac>> {
    use ordain_keys::aes_mac::{AesKey, is_accelerated};
    if is_accelerated() { Some(Box::new(AesKey::of_principal(key))) } else { None }
}

#[cfg(not(feature = "aes-tag"))]
fn aes_key(_: &PrincipalKey) -> Option<Box<dyn AesMac>> {
    None
}
