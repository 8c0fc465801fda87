//! Timestamps and seals datagrams to peers, and decides which of them are encrypted.
//!
//! With `encryption = "on"`, a peer gets datagrams in clear only while it sends some without [`Features::ENCRYPTS`].
//! That is noted before the check for replays, since such a peer must be able to read the challenge.
//! Long datagrams get AEGIS.
//! **Invariant**: with `required`, nothing that a peer says or an attacker replays has any effect here.
use ordain_protocol::replica::Sender;
use ordain_protocol::transport::anti_replay::Marker;
use ordain_types::{ServerId, ServerSet};
use ordain_wire::auth::PeerKey;
use ordain_wire::bulk::AES_BODY_MIN;
use ordain_wire::encryption::{Cipher, Encryption, begin_aegis, finish_aegis, is_aegis};
use ordain_wire::{Features, aegis};

use super::ClockView;

/// The current keys, and the peers that want no encryption.
#[derive(Clone, Debug)]
pub(crate) struct Sealer {
    key: PeerKey,
    /// `None` if encryption is off.
    cipher: Option<Cipher>,
    /// What this server adds to the features that it offers.
    pub(crate) offer: Features,
    pub(crate) in_clear: ServerSet,
}

impl Sealer {
    pub(crate) const fn new(key: PeerKey) -> Self {
        Self { key, cipher: None, offer: Features::NOTHING, in_clear: ServerSet::EMPTY }
    }

    pub(crate) fn set_keys(&mut self, key: PeerKey, cipher: &Cipher, encryption: Encryption) {
        let is_on = encryption != Encryption::Off;
        self.key = key;
        self.cipher = is_on.then(|| cipher.clone());
        self.offer = if is_on { Features::ENCRYPTS } else { Features::NOTHING };
    }

    /// The cipher for a datagram to one peer or to all, unless it goes in clear.
    #[inline]
    pub(crate) fn cipher(&self, to: Option<ServerId>) -> Option<&Cipher> {
        self.cipher.as_ref().filter(|_| to.map_or(self.in_clear.is_empty(), |to| !self.in_clear.contains(to)))
    }

    /// Whether a body for one peer or for all gets AEGIS, given that there is room for the nonce.
    #[inline]
    pub(crate) fn wants_aegis(&self, to: Option<ServerId>, body_len: usize) -> bool {
        body_len >= AES_BODY_MIN && self.cipher(to).is_some()
    }

    /// Writes the envelope of an AEGIS datagram, and returns its length. It must pass [`finish`] before it is sent.
    pub(crate) fn begin_aegis(
        clock: &ClockView,
        marker: &mut Marker,
        buf: &mut [u8],
        sender: Sender,
        to: Option<ServerId>,
        body_len: usize,
    ) -> usize {
        let (envelope, postmark) = clock.envelope(marker, sender, to);
        begin_aegis(buf, &envelope, sender.speaks, postmark, body_len)
    }

    /// The keys for [`finish`].
    pub(crate) fn aegis(&self) -> Option<&aegis::Keys> {
        self.cipher.as_ref().map(Cipher::aegis)
    }

    /// Like [`ClockView::seal`].
    #[inline]
    pub(crate) fn seal(
        &self,
        clock: &ClockView,
        marker: &mut Marker,
        buf: &mut [u8],
        sender: Sender,
        to: Option<ServerId>,
        body_len: usize,
    ) -> usize {
        let sender = Sender { speaks: sender.speaks.with(self.offer), ..sender };
        let Some(cipher) = self.cipher(to) else { return clock.seal(marker, buf, sender, to, body_len, &self.key) };
        let (envelope, postmark) = clock.envelope(marker, sender, to);
        cipher.seal_peer(buf, &envelope, sender.speaks, postmark, body_len)
    }
}

/// Encrypts a datagram that [`Sealer::begin_aegis`] has begun, and leaves any other as it is. That is a step of its own
/// so that another thread can take it.
#[inline]
pub(crate) fn finish(keys: Option<&aegis::Keys>, datagram: &mut [u8]) {
    if is_aegis(datagram) {
        finish_aegis(keys.expect("only a server that encrypts begins one"), datagram);
    }
}
