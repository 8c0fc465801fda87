//! Encrypted datagrams: AEAD_AES_128_GCM_SIV (RFC 8452), with the envelope as associated data.
//!
//! ```text
//! between servers, kind 8             | envelope | encrypted messages | tag |
//! from and to a client, kinds 9, 10   | envelope | encrypted messages | nonce | tag |
//! ```
//!
//! `docs/reference/wire.md` specifies the keys, nonces and negotiation of clients, and has test vectors.
//! `docs/internals/cryptography.md` has the argument.
//! Everybody who encrypts reads this cipher. Long datagrams may use a cheaper one, [`super::aegis`].
//!
//! **Between servers**, the key derives like a client's, but from the cluster key and `"ordain 2026 peer encryption"`.
//! The nonce is bytes 4 to 7 of the envelope, then bytes 16 to 23 XOR bytes 24 to 31. The keys for AEGIS derive with
//! `"ordain 2026 peer aegis"`, and that nonce, padded with zeros, serves as its counter. A datagram gets AEGIS if it has
//! at least 384 bytes of messages and room for the nonce.
//!
//! **Why servers send no nonce.** Their envelope is unique already, and frames that were built before encryption was
//! turned on must still fit a datagram.

use aes_gcm_siv::aead::inout::InOutBuf;
use aes_gcm_siv::aes::Aes128Enc;
use aes_gcm_siv::{AeadInOut as _, AesGcmSiv, KeyInit as _};
use ordain_types::Principal;
use ordain_types::prefetch::prefetch_bytes;

use super::address_validation::{FLAGS_AT, PROVES};
use super::aegis;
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
/// With AEGIS, each of these kinds is so much higher.
const WITH_AEGIS: u8 = 3;
/// The flag of a client that can encrypt, and of a server that asks it to.
const ENCRYPTS: u8 = 0x20;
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

    const fn flags(self) -> u8 {
        match self {
            Self::Off => 0,
            Self::On => ENCRYPTS,
            Self::Required => ENCRYPTS | REQUIRES,
        }
    }
}

impl Extras {
    /// These extensions, and the flags of `encryption`.
    #[inline]
    #[must_use]
    pub const fn with(self, encryption: Encryption) -> Self {
        Self(self.0 | encryption.flags())
    }

    /// Whether [`Self::with`] has added encryption.
    #[inline]
    #[must_use]
    pub const fn encrypts(self) -> bool {
        self.0 & ENCRYPTS != 0
    }

    /// The bytes that a nonce takes from the room for messages; 0 without encryption.
    #[inline]
    #[must_use]
    pub const fn nonce_len(self) -> usize {
        match (self.encrypts(), self.reads_aegis()) {
            (false, _) => 0,
            (true, false) => NONCE_LEN,
            (true, true) => aegis::NONCE_LEN,
        }
    }
}

/// Whether a datagram claims to be encrypted.
#[inline]
#[must_use]
pub fn is_encrypted(datagram: &[u8]) -> bool {
    datagram.get(3).is_some_and(|kind| (KIND_PEER..=KIND_SERVER + WITH_AEGIS).contains(kind))
}

/// Whether a datagram that [`is_encrypted`] claims to be so with AEGIS.
#[inline]
#[must_use]
pub fn is_aegis(datagram: &[u8]) -> bool {
    datagram.get(3).is_some_and(|kind| *kind > KIND_SERVER)
}

/// Writes the envelope of a datagram between servers that [`finish_aegis`] is yet to encrypt. Returns its length.
#[must_use]
pub fn begin_aegis(
    buf: &mut [u8],
    envelope: &PeerEnvelope,
    features: Features,
    postmark: Postmark,
    len: usize,
) -> usize {
    put_peer(buf, KIND_PEER + WITH_AEGIS, envelope, features, postmark);
    OVERHEAD + aegis::NONCE_LEN + len
}

/// Encrypts a datagram that [`begin_aegis`] has begun.
#[inline]
pub fn finish_aegis(keys: &aegis::Keys, datagram: &mut [u8]) {
    let mut counter = [0; 16];
    counter[..NONCE_LEN].copy_from_slice(&peer_nonce(datagram));
    keys.seal(datagram, u128::from_le_bytes(counter));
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

    /// Returns the counter, and advances it.
    const fn take(&mut self) -> u128 {
        self.0 = self.0.wrapping_add(1);
        self.0.wrapping_sub(1)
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
}

impl ClientHead {
    const fn word(self) -> u32 {
        let [low, high] = self.reply_max.to_le_bytes();
        let proves = if self.proves { PROVES } else { 0 };
        u32::from_le_bytes([low, high, proves | ENCRYPTS, 0]) | self.offer.word()
    }

    /// Like [`super::seal_client`], for a server that has not asked for encryption.
    #[must_use]
    pub fn seal_in_clear(self, buf: &mut [u8], envelope: &ClientEnvelope, len: usize, key: &PrincipalKey) -> usize {
        seal_either(buf, Kind::ClientToServer, envelope, self.word(), len, key)
    }
}

/// What a server's envelope tells a client.
#[derive(Clone, Copy, Debug)]
pub struct ServerHead {
    notice: Notice,
    offer: Extras,
}

impl ServerHead {
    /// The head of a server that supports the extensions `offer`.
    #[must_use]
    pub const fn new(notice: Notice, offer: Extras) -> Self {
        Self { notice, offer }
    }

    fn word(self) -> u32 {
        self.notice.word() | self.offer.word()
    }
}

/// Where a datagram goes, with its sender's head.
#[derive(Clone, Copy)]
enum Towards {
    Server(ClientHead),
    Client(ServerHead),
}

/// A key that encrypts and decrypts datagrams.
///
/// Sealing encrypts the `len` bytes at [`ENVELOPE_LEN`] in place, and returns the datagram's length. It panics if the
/// buffer is too short. Opening writes the messages to `plain`.
#[derive(Clone, Debug)]
pub struct Cipher(AesGcmSiv<Aes128Enc>, aegis::Keys);

impl Cipher {
    /// The key between servers.
    #[must_use]
    pub fn of_peers(key: &ClusterKey) -> Self {
        Self::derive(["ordain 2026 peer encryption", "ordain 2026 peer aegis"], key.expose())
    }

    /// The key between a principal and the servers.
    #[must_use]
    pub fn of_principal(key: &PrincipalKey) -> Self {
        Self::derive(["ordain 2026 client encryption", "ordain 2026 client aegis"], key.expose())
    }

    fn derive([context, of_aegis]: [&str; 2], key: &[u8]) -> Self {
        let derived = blake3::derive_key(context, key);
        let half: [u8; 16] = core::array::from_fn(|at| derived[at]);
        Self(AesGcmSiv::new(&half.into()), aegis::Keys::derive(of_aegis, key))
    }

    /// Its keys for AEGIS.
    #[must_use]
    pub const fn aegis(&self) -> &aegis::Keys {
        &self.1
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

    /// Seals a client's datagram for a server that supports the extensions `to`.
    #[must_use]
    pub fn seal_client(
        &self,
        buf: &mut [u8],
        envelope: &ClientEnvelope,
        head: ClientHead,
        to: Extras,
        len: usize,
        nonces: &mut Nonces,
    ) -> usize {
        self.seal_either(buf, Towards::Server(head), to, envelope, len, nonces.take())
    }

    /// Seals a datagram to a client that supports the extensions `to`.
    #[must_use]
    pub fn seal_server(
        &self,
        buf: &mut [u8],
        envelope: &ClientEnvelope,
        head: ServerHead,
        to: Extras,
        len: usize,
        nonces: &mut Nonces,
    ) -> usize {
        self.seal_either(buf, Towards::Client(head), to, envelope, len, nonces.take())
    }

    /// Encrypts `len` bytes of messages in place, with AEGIS if `to` reads that. Returns the datagram's length.
    fn seal_either(
        &self,
        buf: &mut [u8],
        towards: Towards,
        to: Extras,
        envelope: &ClientEnvelope,
        len: usize,
        count: u128,
    ) -> usize {
        let (kind, word) = match towards {
            Towards::Server(head) => (KIND_CLIENT, head.word()),
            Towards::Client(head) => (KIND_SERVER, head.word()),
        };
        if to.reads_aegis() {
            put_client(buf, kind + WITH_AEGIS, envelope, word);
            let datagram = &mut buf[..OVERHEAD + aegis::NONCE_LEN + len];
            self.1.seal(datagram, count);
            return datagram.len();
        }
        put_client(buf, kind, envelope, word);
        // The nonce of AES-GCM-SIV is the low 12 bytes of the count, and follows the messages.
        let [nonce @ .., _, _, _, _] = count.to_le_bytes();
        buf[ENVELOPE_LEN + len..][..NONCE_LEN].copy_from_slice(&nonce);
        self.encrypt(&mut buf[..OVERHEAD + NONCE_LEN + len], nonce, len)
    }

    fn encrypt(&self, datagram: &mut [u8], nonce: [u8; NONCE_LEN], len: usize) -> usize {
        let end = datagram.len();
        let (envelope, rest) = datagram.split_at_mut(ENVELOPE_LEN);
        let tag = self.0.encrypt_inout_detached(&nonce.into(), envelope, (&mut rest[..len]).into());
        datagram[end - TAG_LEN..].copy_from_slice(&tag.expect("a datagram is shorter than 64 GiB"));
        end
    }

    /// Opens a datagram between servers. Returns its envelope, and the length of its messages.
    ///
    /// # Errors
    /// Why it is dropped.
    pub fn open_peer(&self, datagram: &[u8], plain: &mut [u8]) -> Result<(PeerEnvelope, usize), DropReason> {
        let (sealed, nonce) = split_nonce(datagram, KIND_PEER)?;
        if sealed.version != VERSION {
            return Err(DropReason::Version);
        }
        let envelope = read_peer(&sealed.envelope).ok_or(DropReason::Place)?;
        Ok((envelope, self.decrypt(&sealed, nonce, plain)?.len()))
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
        let (sealed, nonce) = split_nonce(datagram, KIND_CLIENT)?;
        let envelope = read_client(&sealed.envelope).ok_or(DropReason::TooShort)?;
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
        let (sealed, nonce) = split_nonce(datagram, KIND_SERVER)?;
        let envelope = read_client(&sealed.envelope).ok_or(DropReason::TooShort)?;
        if envelope.principal != me {
            return Err(DropReason::Principal);
        }
        Ok(opened(sealed.version, envelope, self.decrypt(&sealed, nonce, plain)?))
    }

    fn decrypt<'a>(&self, sealed: &Sealed<'_>, nonce: Nonce, plain: &'a mut [u8]) -> Result<&'a [u8], DropReason> {
        let plain = plain.get_mut(..sealed.body.len()).ok_or(DropReason::TooLong)?;
        let envelope = &sealed.covered[..ENVELOPE_LEN];
        match nonce {
            Nonce::Siv(nonce) => {
                let (text, tag) =
                    (InOutBuf::new(sealed.body, plain).expect("the lengths are equal"), sealed.mac.into());
                self.0.decrypt_inout_detached(&nonce.into(), envelope, text, tag).or(Err(DropReason::Tag))?;
            }
            Nonce::Aegis(nonce) => {
                plain.copy_from_slice(sealed.body);
                // Under load, the next datagram lies right behind this one. It loads while the cipher runs.
                prefetch_bytes(sealed.body, plain.len(), plain.len());
                self.1.open(envelope, plain, &nonce, sealed.mac)?;
            }
        }
        Ok(plain)
    }
}

/// A datagram's nonce, which also says which cipher it has.
#[derive(Clone, Copy)]
enum Nonce {
    Siv([u8; NONCE_LEN]),
    Aegis([u8; aegis::NONCE_LEN]),
}

/// Splits an encrypted datagram of `kind`, with either cipher, into its parts and its nonce. The nonce follows the
/// messages, but with AES-GCM-SIV between servers it is computed from the envelope.
fn split_nonce(datagram: &[u8], kind: u8) -> Result<(Sealed<'_>, Nonce), DropReason> {
    let is_aegis = is_aegis(datagram);
    let sealed = split(datagram, if is_aegis { kind + WITH_AEGIS } else { kind })?;
    let parts = if is_aegis {
        sealed.body.split_last_chunk().map(|(body, nonce)| (body, Nonce::Aegis(*nonce)))
    } else if kind == KIND_PEER {
        Some((sealed.body, Nonce::Siv(peer_nonce(datagram))))
    } else {
        sealed.body.split_last_chunk().map(|(body, nonce)| (body, Nonce::Siv(*nonce)))
    };
    let (body, nonce) = parts.ok_or(DropReason::TooShort)?;
    Ok((Sealed { body, ..sealed }, nonce))
}

/// Sender, addressee and era; then the random incarnation XOR the time of sending, which rises within an era.
fn peer_nonce(envelope: &[u8]) -> [u8; NONCE_LEN] {
    let head = &envelope[4..8];
    let incarnation = &envelope[16..24];
    let sent = &envelope[24..32];
    core::array::from_fn(|at| if at < 4 { head[at] } else { incarnation[at - 4] ^ sent[at - 4] })
}
