#![expect(unsafe_code, reason = "vector instructions, used only after the processor was asked for them")]
//! POLYVAL (RFC 8452, section 3) with 256-bit carry-less multiplication.
//!
//! **Why our own.** The crate `polyval` multiplies one block at a time and reduces after every fourth. This multiplies two
//! at a time and reduces after every sixteenth, by giving each block its own power of the key. The crate stays the plain
//! path for other processors, and a test compares the two at every length.
//! **Invariants**: no branch and no address depends on the key or the data, only on the length.

use std::arch::x86_64::{
    __m128i, __m256i, _mm_clmulepi64_si128, _mm_set_epi64x, _mm_setzero_si128, _mm_shuffle_epi32, _mm_xor_si128,
    _mm256_castsi256_si128, _mm256_clmulepi64_epi128, _mm256_extracti128_si256, _mm256_set_m128i, _mm256_setzero_si256,
    _mm256_xor_si256,
};
use std::mem::transmute;

/// Two blocks.
type Pair = [u8; 32];

/// Pairs between two reductions. The end of a message may take one more, for the block with its length.
const RUN: usize = 8;

/// The powers of a key, two in a vector, the highest first. It exists only on a processor that has the instructions.
#[derive(Clone)]
pub(super) struct Powers([__m256i; RUN + 1]);

impl Powers {
    /// `None` if this processor lacks the instructions.
    pub(super) fn new(key: [u8; 16]) -> Option<Self> {
        let has_all = is_x86_feature_detected!("avx2")
            && is_x86_feature_detected!("pclmulqdq")
            && is_x86_feature_detected!("vpclmulqdq");
        // SAFETY: the processor has the instructions.
        has_all.then(|| unsafe { powers(key) })
    }

    /// The hash of `bytes`, filled up to whole blocks with zeros, and of one more block with their length in bits.
    pub(super) fn hash(&self, bytes: &[u8]) -> [u8; 16] {
        // SAFETY: `new` found the instructions.
        unsafe { hash(self, bytes) }
    }
}

#[target_feature(enable = "avx2,pclmulqdq,vpclmulqdq")]
fn powers(key: [u8; 16]) -> Powers {
    // SAFETY: both types are 16 plain bytes.
    let key = unsafe { transmute::<[u8; 16], __m128i>(key) };
    let alone = |block| _mm256_set_m128i(_mm_setzero_si128(), block);
    let next = |power| absorb(alone(power), &[[0; 32]], &[alone(key)]);
    let (mut all, mut lower) = ([_mm256_setzero_si256(); RUN + 1], key);
    for pair in all.iter_mut().rev() {
        let higher = next(lower);
        (*pair, lower) = (_mm256_set_m128i(lower, higher), next(higher));
    }
    Powers(all)
}

#[target_feature(enable = "avx2,pclmulqdq,vpclmulqdq")]
fn hash(Powers(powers): &Powers, bytes: &[u8]) -> [u8; 16] {
    let (runs, rest) = bytes.as_chunks::<{ RUN * size_of::<Pair>() }>();
    // The last block must meet the first power. So an odd number of blocks starts in the second half of a pair.
    let blocks = rest.len().div_ceil(16) + 1;
    let (skipped, pairs) = (blocks % 2, blocks.div_ceil(2));
    let mut end: [Pair; RUN + 1] = [[0; 32]; RUN + 1];
    end.as_flattened_mut()[16 * skipped..][..rest.len()].copy_from_slice(rest);
    end[pairs - 1][16..].copy_from_slice(&(bytes.len() as u128 * 8).to_le_bytes());

    let zero = _mm_setzero_si128();
    let mut sum = zero;
    for run in runs {
        sum = absorb(_mm256_set_m128i(zero, sum), run.as_chunks().0, &powers[1..]);
    }
    let before = if skipped == 0 { _mm256_set_m128i(zero, sum) } else { _mm256_set_m128i(sum, zero) };
    let sum = absorb(before, &end[..pairs], &powers[RUN + 1 - pairs..]);
    // SAFETY: both types are 16 plain bytes.
    unsafe { transmute::<__m128i, [u8; 16]>(sum) }
}

/// The sum of each block times its power, reduced. `before` is added to the first pair.
#[inline]
#[target_feature(enable = "avx2,pclmulqdq,vpclmulqdq")]
fn absorb(mut before: __m256i, pairs: &[Pair], powers: &[__m256i]) -> __m128i {
    let zero = _mm256_setzero_si256();
    let (mut low, mut middle, mut high) = (zero, zero, zero);
    for (pair, power) in pairs.iter().zip(powers) {
        // SAFETY: both types are 32 plain bytes.
        let pair = _mm256_xor_si256(unsafe { transmute::<Pair, __m256i>(*pair) }, before);
        before = zero;
        low = _mm256_xor_si256(low, _mm256_clmulepi64_epi128::<0x00>(pair, *power));
        middle = _mm256_xor_si256(middle, _mm256_clmulepi64_epi128::<0x01>(pair, *power));
        middle = _mm256_xor_si256(middle, _mm256_clmulepi64_epi128::<0x10>(pair, *power));
        high = _mm256_xor_si256(high, _mm256_clmulepi64_epi128::<0x11>(pair, *power));
    }
    let both = |wide| _mm_xor_si128(_mm256_castsi256_si128(wide), _mm256_extracti128_si256::<1>(wide));
    // Montgomery reduction modulo x^128 + x^127 + x^126 + x^121 + 1: each step divides by x^64.
    let modulus = _mm_set_epi64x(0, (0xc2_u64 << 56).cast_signed());
    let step = |sum| _mm_xor_si128(_mm_shuffle_epi32::<0x4e>(sum), _mm_clmulepi64_si128::<0x00>(sum, modulus));
    _mm_xor_si128(both(high), step(_mm_xor_si128(both(middle), step(both(low)))))
}
