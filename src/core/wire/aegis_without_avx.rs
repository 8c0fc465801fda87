//! AEGIS-128L and its MAC, for x86 processors that have AES instructions but no AVX.
//!
//! **Why.** There libaegis computes AES in software, at about 70 times its usual cost. Offering only the other cipher
//! would not help, since peers choose this one without asking. The AES rounds are those of the crate `aes`.
//! **Invariant**: every result equals that of libaegis. No branch or index depends on a key or a text.

use aes::hazmat::{Block8, cipher_round_par};

use super::DropReason;

type Block = [u8; 16];

/// The bytes that one update of the state takes in.
const RATE: usize = 32;
/// The constants of the specification: the Fibonacci numbers modulo 256.
const C0: Block = 0x0001_0102_0305_080d_1522_3759_90e9_7962_u128.to_be_bytes();
const C1: Block = 0xdb3d_1855_6dc2_2ff1_2011_3142_73b5_28dd_u128.to_be_bytes();

/// Whether this is an x86 processor that has AES instructions but no AVX.
#[inline]
pub(super) fn is_needed() -> bool {
    #[cfg(any(target_arch = "x86", target_arch = "x86_64"))]
    {
        cpufeatures::new!(has_avx, "avx");
        !has_avx::get() && aes::hardware_accelerated()
    }
    #[cfg(not(any(target_arch = "x86", target_arch = "x86_64")))]
    false
}

#[inline(never)]
pub(super) fn mac(key: &Block, nonce: &Block, text: &[u8]) -> Block {
    let mut state = State::new(*key, *nonce);
    state.absorb(text);
    state.tag(text.len(), size_of::<Block>())
}

/// Encrypts `text` in place, and returns the tag.
#[inline(never)]
pub(super) fn encrypt(key: &Block, nonce: &Block, associated: &[u8], text: &mut [u8]) -> Block {
    let mut state = State::new(*key, *nonce);
    state.absorb(associated);
    let (chunks, rest) = text.as_chunks_mut::<RATE>();
    for chunk in chunks {
        state.encrypt(chunk);
    }
    if !rest.is_empty() {
        state.encrypt(rest);
    }
    state.tag(associated.len(), text.len())
}

/// Decrypts `text` in place.
#[inline(never)]
pub(super) fn decrypt(
    key: &Block,
    nonce: &Block,
    associated: &[u8],
    text: &mut [u8],
    tag: &Block,
) -> Result<(), DropReason> {
    let mut state = State::new(*key, *nonce);
    state.absorb(associated);
    let (chunks, rest) = text.as_chunks_mut::<RATE>();
    for chunk in chunks {
        state.decrypt(chunk);
    }
    if !rest.is_empty() {
        state.decrypt(rest);
    }
    let expected = state.tag(associated.len(), text.len());
    if constant_time_eq::constant_time_eq_16(&expected, tag) {
        return Ok(());
    }
    // The decryption of a forgery would reveal the keystream.
    text.fill(0);
    Err(DropReason::Tag)
}

struct State([Block; 8]);

impl State {
    /// The step Init of the AEGIS specification, which fixes the order of the blocks and the ten rounds.
    fn new(key: Block, nonce: Block) -> Self {
        let keyed = |block| xor(key, block);
        let mut state = Self([keyed(nonce), C1, C0, C1, keyed(nonce), keyed(C0), keyed(C1), keyed(C0)]);
        for _ in 0..10 {
            state.update([nonce, key]);
        }
        state
    }

    /// Each block becomes one AES round of the block before it, with itself as the round key.
    #[inline(always)]
    fn update(&mut self, input: [Block; 2]) {
        let [s0, s1, s2, s3, s4, s5, s6, s7] = self.0;
        let mut blocks = Block8::from([s7, s0, s1, s2, s3, s4, s5, s6].map(Into::into));
        let round_keys = [xor(s0, input[0]), s1, s2, s3, xor(s4, input[1]), s5, s6, s7];
        cipher_round_par(&mut blocks, &Block8::from(round_keys.map(Into::into)));
        self.0 = blocks.0.map(Into::into);
    }

    fn absorb(&mut self, bytes: &[u8]) {
        let (chunks, rest) = bytes.as_chunks::<RATE>();
        for chunk in chunks {
            self.update(padded(chunk));
        }
        if !rest.is_empty() {
            self.update(padded(rest));
        }
    }

    #[inline(always)]
    fn encrypt(&mut self, chunk: &mut [u8]) {
        let plain = padded(chunk);
        self.apply_keystream(chunk);
        self.update(plain);
    }

    #[inline(always)]
    fn decrypt(&mut self, chunk: &mut [u8]) {
        self.apply_keystream(chunk);
        self.update(padded(chunk));
    }

    #[inline(always)]
    fn apply_keystream(&self, chunk: &mut [u8]) {
        let [_, s1, s2, s3, _, s5, s6, s7] = self.0;
        let keystream = [xor(xor(s1, s6), and(s2, s3)), xor(xor(s2, s5), and(s6, s7))];
        for (byte, mask) in chunk.iter_mut().zip(keystream.as_flattened()) {
            *byte ^= mask;
        }
    }

    /// Computes the 128-bit tag, by the step Finalize of the AEGIS specification.
    /// `second_len` is the length of the encrypted text, or for the MAC that of the tag.
    fn tag(mut self, absorbed_len: usize, second_len: usize) -> Block {
        let bits = |len: usize| 8 * len as u128;
        let lengths = bits(absorbed_len) | (bits(second_len) << 64);
        let input = xor(self.0[2], lengths.to_le_bytes());
        for _ in 0..7 {
            self.update([input, input]);
        }
        self.0[..7].iter().copied().fold([0; 16], xor)
    }
}

#[inline(always)]
fn padded(chunk: &[u8]) -> [Block; 2] {
    let mut blocks = [[0; 16]; 2];
    blocks.as_flattened_mut()[..chunk.len()].copy_from_slice(chunk);
    blocks
}

#[inline(always)]
fn xor(left: Block, right: Block) -> Block {
    core::array::from_fn(|index| left[index] ^ right[index])
}

#[inline(always)]
fn and(left: Block, right: Block) -> Block {
    core::array::from_fn(|index| left[index] & right[index])
}

#[cfg(test)]
mod tests {
    use aegis::aegis128l::{Aegis128L, Aegis128LMac};

    use super::{DropReason, decrypt, encrypt, mac};

    #[test]
    fn every_length_gives_the_results_of_libaegis() {
        let mut random = fastrand::Rng::with_seed(1);
        for len in 0..1_500 {
            let key = random.u128(..).to_le_bytes();
            let nonce = random.u128(..).to_le_bytes();
            let bytes: Vec<u8> = (0..len + len % 67).map(|_| random.u8(..)).collect();
            let (plain, associated) = bytes.split_at(len);

            let mut reference = Aegis128LMac::<16>::new(&key, &nonce);
            reference.update(plain);
            assert_eq!(mac(&key, &nonce, plain), reference.finalize(), "{len} bytes");

            let mut encrypted = plain.to_vec();
            let tag = Aegis128L::<16>::new(&key, &nonce).encrypt_in_place(&mut encrypted, associated);
            let mut text = plain.to_vec();
            assert_eq!(encrypt(&key, &nonce, associated, &mut text), tag, "{len} bytes");
            assert_eq!(text, encrypted);
            assert_eq!(decrypt(&key, &nonce, associated, &mut text, &tag), Ok(()));
            assert_eq!(text, plain);
        }
    }

    #[test]
    fn any_changed_bit_is_refused_and_leaves_no_text() {
        let mut sealed = [7; 16 + 40 + 45];
        let (associated, text) = sealed[16..].split_at_mut(40);
        let tag = encrypt(&[1; 16], &[2; 16], associated, text);
        sealed[..16].copy_from_slice(&tag);
        for bit in 0..8 * sealed.len() {
            let mut forged = sealed;
            forged[bit / 8] ^= 1 << (bit % 8);
            let (tag, rest) = forged.split_first_chunk_mut().unwrap();
            let (associated, text) = rest.split_at_mut(40);
            assert_eq!(decrypt(&[1; 16], &[2; 16], associated, text, tag), Err(DropReason::Tag));
            assert_eq!(text, [0; 45]);
        }
    }
}
