//! Opens peers' datagrams, applies the setting `encryption` to them, and puts reloaded keys in force.
//!
//! **Not here**: replays (`anti_replay`), sealing (`time::sealer`).
use ordain_engine::backend::Received;
use ordain_types::ServerId;
use ordain_wire::encryption::{Encryption, is_encrypted};
use ordain_wire::{DropReason, Features, PeerEnvelope, aegis};

use super::Order;

impl Order {
    pub(crate) fn with_encryption(mut self, encryption: Encryption) -> Self {
        self.encryption = encryption;
        self.out.metrics.encryption.set(encryption as u64);
        self.replica.set_trailer(if encryption == Encryption::Off { 0 } else { aegis::NONCE_LEN });
        self.use_keys();
        self
    }

    #[inline]
    pub(super) fn take_keys(&mut self) {
        if self.new_keys.pop_batch(1, |new| new.take().into_iter().for_each(|keys| self.keys = keys)) > 0 {
            self.use_keys();
        }
    }

    #[cold]
    fn use_keys(&mut self) {
        self.out.macs.replace_key(self.keys.current_aes());
        self.out.sealer.set_keys(self.keys.current(), self.keys.cipher(), self.encryption);
        self.clock.sealer.clone_from(&self.out.sealer);
    }

    /// Returns the envelope and the messages, which may be in `plain`, or counts why the datagram is dropped.
    #[inline(always)]
    pub(super) fn open<'a>(&mut self, got: &Received<'a>, plain: &'a mut [u8]) -> Option<(PeerEnvelope, &'a [u8])> {
        let opened = if is_encrypted(got.data) { self.keys.decrypt(got.data, plain) } else { self.keys.open(got.data) };
        let reason = match opened {
            Ok((envelope, _)) if envelope.from == self.out.me => DropReason::Own,
            Ok(opened) => {
                return (self.encryption == Encryption::Off || self.admits(opened.0.from, got.data)).then_some(opened);
            }
            Err(reason) => reason,
        };
        self.out.metrics.peer_dropped[reason.index()].add(1);
        let peer = self.out.peers.iter().position(|peer| *peer == Some(got.from));
        if let Some(at) = peer.filter(|_| reason == DropReason::Tag) {
            self.out.metrics.peer_unverified[at].add(1);
        }
        None
    }

    /// Whether a server that encrypts reads this authentic datagram.
    fn admits(&mut self, from: ServerId, datagram: &[u8]) -> bool {
        self.out.metrics.peer_unencrypted[from.index()].add((!is_encrypted(datagram)).into());
        if self.encryption == Encryption::Required {
            return is_encrypted(datagram);
        }
        let in_clear = &mut self.out.sealer.in_clear;
        if Features::of(datagram).has(Features::ENCRYPTS) {
            in_clear.remove(from);
        } else if self.out.others.contains(from) {
            in_clear.insert(from);
        }
        self.clock.sealer.in_clear = *in_clear;
        true
    }
}
