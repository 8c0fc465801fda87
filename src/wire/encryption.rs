//! Encrypted datagrams: AEAD_AES_128_GCM_SIV (RFC 8452), with the envelope as associated data.
//!
//! ```text
//! between servers, kind 8             | envelope | encrypted messages | tag |
//! from and to a client, kinds 9, 10   | envelope | encrypted messages | nonce | tag |
//! ```
//!
//! `docs/reference/wire.md` specifies keys, nonces and negotiation, and `docs/operate/security.md` has the argument.
//!
//! **Why servers send no nonce.** Their envelope is unique already, and frames that were built before encryption was
//! turned on must still fit a datagram.

use aes_gcm_siv::aead::inout::InOutBuf;
use aes_gcm_siv::aes::Aes128Enc;
use aes_gcm_siv::{AeadInOut as _, AesGcmSiv, KeyInit as _};
use ordain_types::Principal;

use super::address_validation::{FLAGS_AT, PROVES};
use super::anti_replay::Postmark;
use super::auth::{ClusterKey, PrincipalKey, TAG_LEN};
use super::bulk::Extras;
use super::envelope::{Sealed, opened, put_client, put_peer, read_client, read_peer, seal_either, split};
use super::{
    ClientEnvelope, DropReason, ENVELOPE_LEN, Features, Kind, Notice, OVERHEAD, Opened, PeerEnvelope, VERSION,
};

/// Bytes of a nonce. An encrypted datagram from or to a client has that much less room for messages.
pub const NONCE_LEN: usize = 12;

const KIND_PEER: u8 = 8;
const KIND_CLIENT: u8 = 9;
const KIND_SERVER: u8 = 10;
/// The flag of a client that can encrypt, and of a server that asks it to.
pub(super) const ENCRYPTS: u8 = 0x20;
/// The flag of a server that requires it.
const REQUIRES: u8 = 0x40;

/// Whether a server encrypts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Encryption {
    /// Only its replies to encrypted datagrams.
    #[default]
    Off,
    /// With all who can.
    On,
    /// It refuses the others.
    Required,
}

impl Encryption {
    /// The words of the setting, in the order of the variants.
    pub const WORDS: &[&str] = &["off", "on", "required"];

    /// What a server says in an opened datagram to a client.
    #[inline]
    #[must_use]
    pub fn of(datagram: &[u8]) -> Self {
        match datagram.get(FLAGS_AT).map_or(0, |flags| flags & (ENCRYPTS | REQUIRES)) {
            0 => Self::Off,
            ENCRYPTS => Self::On,
            _ => Self::Required,
        }
    }

    pub(super) const fn flags(self) -> u8 {
        match self {
            Self::Off => 0,
            Self::On => ENCRYPTS,
            Self::Required => ENCRYPTS | REQUIRES,
        }
    }
}

/// Whether a datagram claims to be encrypted.
#[inline]
#[must_use]
pub fn is_encrypted(datagram: &[u8]) -> bool {
    matches!(datagram.get(3), Some(KIND_PEER..=KIND_SERVER))
}

/// Whether the client that sealed this opened datagram says that it can encrypt.
#[must_use]
pub fn can_encrypt(datagram: &[u8]) -> bool {
    datagram.get(FLAGS_AT).is_some_and(|flags| flags & ENCRYPTS != 0)
}

/// The nonces of one sender: a counter of 96 bits.
#[derive(Debug)]
pub struct Nonces(u128);

impl Nonces {
    /// The start must be random, since many processes share a key.
    #[must_use]
    pub const fn starting_at(first: u128) -> Self {
        Self(first)
    }

    fn take(&mut self) -> [u8; NONCE_LEN] {
        let [nonce @ .., _, _, _, _] = self.0.to_le_bytes();
        self.0 = self.0.wrapping_add(1);
        nonce
    }
}

/// Bytes 4 to 7 of the envelope of a client that can encrypt.
#[derive(Clone, Copy, Debug, Default)]
pub struct ClientHead {
    /// The size limit for replies, or 0.
    pub reply_max: u16,
    /// Whether it answers CHALLENGE.
    pub proves: bool,
    /// The other extensions that it supports.
    pub offer: Extras,
    /// The serial number, or 0.
    pub serial: u8,
}

impl ClientHead {
    const fn word(self) -> u32 {
        let ([low, high], proves) = (self.reply_max.to_le_bytes(), if self.proves { PROVES } else { 0 });
        u32::from_le_bytes([low, high, self.offer.0 | proves | ENCRYPTS, self.serial])
    }

    /// Like [`super::seal_client`], for a server that has not asked for encryption.
    #[must_use]
    pub fn seal_in_clear(self, buf: &mut [u8], envelope: &ClientEnvelope, len: usize, key: &PrincipalKey) -> usize {
        seal_either(buf, Kind::ClientToServer, envelope, self.word(), len, key)
    }
}

/// A key that encrypts and decrypts datagrams.
///
/// Sealing encrypts the `len` bytes at [`ENVELOPE_LEN`] in place, and returns the datagram's length. It panics if the
/// buffer is too short. Opening writes the messages to `plain`.
#[derive(Clone, Debug)]
pub struct Cipher(AesGcmSiv<Aes128Enc>);

impl Cipher {
    /// The key between servers.
    #[must_use]
    pub fn of_peers(key: &ClusterKey) -> Self {
        Self::derive("ordain 2026 peer encryption", key.expose())
    }

    /// The key between a principal and the servers.
    #[must_use]
    pub fn of_principal(key: &PrincipalKey) -> Self {
        Self::derive("ordain 2026 client encryption", key.expose())
    }

    fn derive(context: &str, key: &[u8]) -> Self {
        let derived = blake3::derive_key(context, key);
        let half: [u8; 16] = core::array::from_fn(|at| derived[at]);
        Self(AesGcmSiv::new(&half.into()))
    }

    /// Seals a datagram between servers.
    #[must_use]
    pub fn seal_peer(
        &self,
        buf: &mut [u8],
        envelope: &PeerEnvelope,
        features: Features,
        postmark: Postmark,
        len: usize,
    ) -> usize {
        put_peer(buf, KIND_PEER, envelope, features, postmark);
        let nonce = peer_nonce(buf);
        self.encrypt(&mut buf[..OVERHEAD + len], nonce, len)
    }

    /// Seals a client's datagram.
    #[must_use]
    pub fn seal_client(
        &self,
        buf: &mut [u8],
        envelope: &ClientEnvelope,
        head: ClientHead,
        len: usize,
        nonces: &mut Nonces,
    ) -> usize {
        put_client(buf, KIND_CLIENT, envelope, head.word());
        self.encrypt_with_nonce(buf, nonces.take(), len)
    }

    /// Seals a datagram to a client.
    #[must_use]
    pub fn seal_server(
        &self,
        buf: &mut [u8],
        envelope: &ClientEnvelope,
        (notice, offer): (Notice, Extras),
        len: usize,
        nonces: &mut Nonces,
    ) -> usize {
        put_client(buf, KIND_SERVER, envelope, notice.word() | u32::from(offer.0) << 16);
        self.encrypt_with_nonce(buf, nonces.take(), len)
    }

    fn encrypt_with_nonce(&self, buf: &mut [u8], nonce: [u8; NONCE_LEN], len: usize) -> usize {
        buf[ENVELOPE_LEN + len..][..NONCE_LEN].copy_from_slice(&nonce);
        self.encrypt(&mut buf[..OVERHEAD + NONCE_LEN + len], nonce, len)
    }

    fn encrypt(&self, datagram: &mut [u8], nonce: [u8; NONCE_LEN], len: usize) -> usize {
        let (end, (envelope, rest)) = (datagram.len(), datagram.split_at_mut(ENVELOPE_LEN));
        let tag = self.0.encrypt_inout_detached(&nonce.into(), envelope, (&mut rest[..len]).into());
        datagram[end - TAG_LEN..].copy_from_slice(&tag.expect("a datagram is shorter than 64 GiB"));
        end
    }

    /// Opens a datagram between servers. Returns its envelope, and the length of its messages.
    ///
    /// # Errors
    /// Why it is dropped.
    pub fn open_peer(&self, datagram: &[u8], plain: &mut [u8]) -> Result<(PeerEnvelope, usize), DropReason> {
        let sealed = split(datagram, KIND_PEER)?;
        if sealed.version != VERSION {
            return Err(DropReason::Version);
        }
        let envelope = read_peer(&sealed.envelope).ok_or(DropReason::Place)?;
        Ok((envelope, self.decrypt(&sealed, peer_nonce(datagram), plain)?.len()))
    }

    /// Opens a client's datagram with the first of these keys that fits. Returns that key too, with its label.
    ///
    /// # Errors
    /// Why it is dropped.
    pub fn open_client<'a, L, K: core::borrow::Borrow<Self>>(
        datagram: &[u8],
        plain: &'a mut [u8],
        mut keys: impl Iterator<Item = (L, K)>,
    ) -> Result<(Opened<'a>, (L, K)), DropReason> {
        let (sealed, envelope, nonce) = split_nonce(datagram, KIND_CLIENT)?;
        let key = keys.find(|(_, key)| key.borrow().decrypt(&sealed, nonce, plain).is_ok()).ok_or(DropReason::Tag)?;
        Ok((opened(sealed.version, envelope, &plain[..sealed.body.len()]), key))
    }

    /// Opens a server's datagram, at a client that is `me`.
    ///
    /// # Errors
    /// Why it is dropped.
    pub fn open_server<'a>(
        &self,
        datagram: &[u8],
        me: Principal,
        plain: &'a mut [u8],
    ) -> Result<Opened<'a>, DropReason> {
        let (sealed, envelope, nonce) = split_nonce(datagram, KIND_SERVER)?;
        if envelope.principal != me {
            return Err(DropReason::Principal);
        }
        Ok(opened(sealed.version, envelope, self.decrypt(&sealed, nonce, plain)?))
    }

    fn decrypt<'a>(
        &self,
        sealed: &Sealed<'_>,
        nonce: [u8; NONCE_LEN],
        plain: &'a mut [u8],
    ) -> Result<&'a [u8], DropReason> {
        let plain = plain.get_mut(..sealed.body.len()).ok_or(DropReason::TooLong)?;
        let text = InOutBuf::new(sealed.body, plain).expect("the lengths are equal");
        let envelope = &sealed.covered[..ENVELOPE_LEN];
        self.0.decrypt_inout_detached(&nonce.into(), envelope, text, sealed.mac.into()).or(Err(DropReason::Tag))?;
        Ok(plain)
    }
}

fn split_nonce(datagram: &[u8], kind: u8) -> Result<(Sealed<'_>, ClientEnvelope, [u8; NONCE_LEN]), DropReason> {
    let sealed = split(datagram, kind)?;
    let envelope = read_client(&sealed.envelope).ok_or(DropReason::TooShort)?;
    let (body, nonce) = sealed.body.split_last_chunk().ok_or(DropReason::TooShort)?;
    Ok((Sealed { body, ..sealed }, envelope, *nonce))
}

/// Sender, addressee and era; then the random incarnation XOR the time of sending, which rises within an era.
fn peer_nonce(envelope: &[u8]) -> [u8; NONCE_LEN] {
    let (head, incarnation, sent) = (&envelope[4..8], &envelope[16..24], &envelope[24..32]);
    core::array::from_fn(|at| if at < 4 { head[at] } else { incarnation[at - 4] ^ sent[at - 4] })
}
