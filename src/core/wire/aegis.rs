//! The second cipher: AEGIS-128L, with a nonce that is computed from the datagram.
//!
//! ```text
//! kinds 11 to 13    | envelope | encrypted messages | nonce, 16 bytes | tag |
//! ```
//!
//! **Why such a nonce.** AEGIS must not use one nonce for two different texts, and a restored virtual machine repeats
//! counters and random numbers. The MAC of the text differs whenever the text does. `docs/internals/cryptography.md`
//! has the argument.
//! **Not here**: who reads it, and the envelope (`encryption`).
#[cfg(feature = "aegis")]
use aegis::aegis128l::{Aegis128L, Aegis128LMac};

use super::DropReason;
#[cfg(feature = "aegis")]
use super::{ENVELOPE_LEN, aegis_without_avx as without_avx, auth::TAG_LEN};

/// Bytes of a nonce.
pub const NONCE_LEN: usize = 16;
/// Whether this build has the cipher. It needs a C compiler, so a client may leave it out.
pub const IS_BUILT: bool = cfg!(feature = "aegis");

/// One key encrypts, and the other computes nonces.
#[derive(Clone, Copy)]
#[cfg_attr(not(feature = "aegis"), expect(dead_code, reason = "only the cipher reads them"))]
pub struct Keys {
    cipher: [u8; 16],
    nonces: [u8; 16],
}

impl core::fmt::Debug for Keys {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.write_str("Keys(..)")
    }
}

impl Keys {
    pub(super) fn derive(context: &str, key: &[u8]) -> Self {
        let derived = blake3::derive_key(context, key);
        let halves = derived.as_chunks().0;
        Self { cipher: halves[0], nonces: halves[1] }
    }
}

#[cfg(feature = "aegis")]
impl Keys {
    /// Encrypts the messages of a datagram whose envelope is written, and fills in its nonce and tag. `salt` is the
    /// nonce of the MAC, so it must be new for each datagram.
    pub(super) fn seal(&self, datagram: &mut [u8], salt: u128) {
        let (text, trailer) = datagram.split_at_mut(datagram.len() - NONCE_LEN - TAG_LEN);
        let nonce = self.nonce_for(text, &salt.to_le_bytes());
        let (envelope, messages) = text.split_at_mut(ENVELOPE_LEN);
        let tag = if without_avx::is_needed() {
            without_avx::encrypt(&self.cipher, &nonce, envelope, messages)
        } else {
            Aegis128L::<TAG_LEN>::new(&self.cipher, &nonce).encrypt_in_place(messages, envelope)
        };
        trailer.copy_from_slice([nonce, tag].as_flattened());
    }

    fn nonce_for(&self, text: &[u8], salt: &[u8; 16]) -> [u8; NONCE_LEN] {
        if without_avx::is_needed() {
            return without_avx::mac(&self.nonces, salt, text);
        }
        let mut mac = Aegis128LMac::<NONCE_LEN>::new(&self.nonces, salt);
        mac.update(text);
        mac.finalize()
    }

    /// Decrypts `messages` in place.
    pub(super) fn open(
        &self,
        envelope: &[u8],
        messages: &mut [u8],
        nonce: &[u8; NONCE_LEN],
        tag: &[u8; 16],
    ) -> Result<(), DropReason> {
        if without_avx::is_needed() {
            return without_avx::decrypt(&self.cipher, nonce, envelope, messages, tag);
        }
        let cipher = Aegis128L::new(&self.cipher, nonce);
        cipher.decrypt_in_place(messages, tag, envelope).or(Err(DropReason::Tag))
    }
}

#[cfg(not(feature = "aegis"))]
impl Keys {
    /// Is never called, because such a build finds that nobody reads the cipher.
    pub(super) fn seal(&self, _: &mut [u8], _: u128) {
        unreachable!("this build has no AEGIS");
    }

    pub(super) const fn open(&self, _: &[u8], _: &mut [u8], _: &[u8; 16], _: &[u8; 16]) -> Result<(), DropReason> {
        Err(DropReason::Kind)
    }
}
