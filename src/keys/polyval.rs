#![expect(unsafe_code, reason = "carry-less multiplication, which `Polyval::new` proves to be there")]
//! POLYVAL (RFC 8452) with one reduction for every [`STRIDE`] blocks, on x86-64.
//!
//! **Why not the crate `polyval`.** It reduces after every four blocks and after each block of the tail, and knows no
//! wide multiplication. That was a tenth of all instructions under load. It serves the other processors, and the tests
//! compare the two.
//! **Invariants**: no branch or address depends on the key or the data.
//! Source: Gueron, Langley, Lindell, "AES-GCM-SIV: Specification and Analysis" (2017).
use std::arch::x86_64::{
    __m128i, __m256i, _mm_clmulepi64_si128, _mm_setzero_si128, _mm_shuffle_epi32, _mm_slli_si128, _mm_srli_si128,
    _mm_xor_si128, _mm256_castsi256_si128, _mm256_clmulepi64_epi128, _mm256_extracti128_si256, _mm256_setzero_si256,
    _mm256_xor_si256,
};
use std::mem::transmute;

type Block = [u8; 16];
/// The low, middle and high parts of a sum of products.
type Product = [__m128i; 3];

const STRIDE: usize = 16;

/// A key, as its powers.
#[derive(Clone)]
pub(super) struct Polyval {
    /// The highest first.
    powers: [Block; STRIDE],
    /// The processor multiplies two blocks at once.
    is_wide: bool,
}

const fn vector(block: Block) -> __m128i {
    // SAFETY: both are 16 bytes, and every bit pattern is valid in both.
    unsafe { transmute::<Block, __m128i>(block) }
}

const fn block(vector: __m128i) -> Block {
    // SAFETY: as in `vector`.
    unsafe { transmute::<__m128i, Block>(vector) }
}

#[inline]
#[target_feature(enable = "avx,pclmulqdq")]
fn add_product([low, middle, high]: Product, one: __m128i, other: __m128i) -> Product {
    let crossed = _mm_xor_si128(_mm_clmulepi64_si128(one, other, 0x01), _mm_clmulepi64_si128(one, other, 0x10));
    [
        _mm_xor_si128(low, _mm_clmulepi64_si128(one, other, 0x00)),
        _mm_xor_si128(middle, crossed),
        _mm_xor_si128(high, _mm_clmulepi64_si128(one, other, 0x11)),
    ]
}

/// Divides by x^128 modulo the field's polynomial, in two steps of 64 bits.
#[inline]
#[target_feature(enable = "avx,pclmulqdq")]
fn reduce([low, middle, high]: Product) -> __m128i {
    let polynomial = vector((0xc2_u128 << 120).to_le_bytes());
    let step = |it| _mm_xor_si128(_mm_shuffle_epi32(it, 0x4e), _mm_clmulepi64_si128(it, polynomial, 0x10));
    let (low, high) = (_mm_xor_si128(low, _mm_slli_si128(middle, 8)), _mm_xor_si128(high, _mm_srli_si128(middle, 8)));
    _mm_xor_si128(step(step(low)), high)
}

/// The sum of the products of blocks and powers.
#[inline]
#[target_feature(enable = "avx,pclmulqdq")]
fn sum(blocks: &[Block], powers: &[Block]) -> Product {
    let pairs = blocks.iter().zip(powers);
    pairs.fold([_mm_setzero_si128(); 3], |sum, (block, power)| add_product(sum, vector(*block), vector(*power)))
}

/// The same, two at a time.
#[inline]
#[target_feature(enable = "avx2,pclmulqdq,vpclmulqdq")]
fn wide_sum(blocks: &[Block], powers: &[Block]) -> Product {
    // SAFETY: as in `vector`, with 32 bytes.
    let wide = |pair: &[Block; 2]| unsafe { transmute::<[Block; 2], __m256i>(*pair) };
    let ((pairs, rest), [mut low, mut middle, mut high]) = (blocks.as_chunks(), [_mm256_setzero_si256(); 3]);
    for (one, other) in pairs.iter().map(wide).zip(powers.as_chunks().0.iter().map(wide)) {
        low = _mm256_xor_si256(low, _mm256_clmulepi64_epi128(one, other, 0x00));
        middle = _mm256_xor_si256(middle, _mm256_clmulepi64_epi128(one, other, 0x01));
        middle = _mm256_xor_si256(middle, _mm256_clmulepi64_epi128(one, other, 0x10));
        high = _mm256_xor_si256(high, _mm256_clmulepi64_epi128(one, other, 0x11));
    }
    let halves = |both| _mm_xor_si128(_mm256_castsi256_si128(both), _mm256_extracti128_si256(both, 1));
    let sum = [halves(low), halves(middle), halves(high)];
    rest.first().map_or(sum, |last| add_product(sum, vector(*last), vector(powers[blocks.len() - 1])))
}

/// Declares `hash` for the instructions that a sum needs.
macro_rules! hash_with {
    ($name:ident, $sum:ident, $features:literal) => {
        #[target_feature(enable = $features)]
        fn $name(powers: &[Block; STRIDE], blocks: &[Block], end: &[Block]) -> Block {
            let ((strides, rest), mut state) = (blocks.as_chunks::<STRIDE>(), _mm_setzero_si128());
            for stride in strides {
                state = reduce(add_product($sum(stride, powers), state, vector(powers[0])));
            }
            for part in [rest, end] {
                if let powers @ [highest, ..] = &powers[STRIDE - part.len()..] {
                    state = reduce(add_product($sum(part, powers), state, vector(*highest)));
                }
            }
            block(state)
        }
    };
}
hash_with!(narrow_hash, sum, "avx,pclmulqdq");
hash_with!(wide_hash, wide_sum, "avx2,pclmulqdq,vpclmulqdq");

impl Polyval {
    /// `None` if this processor lacks the instructions.
    pub(super) fn new(key: Block) -> Option<Self> {
        if !(is_x86_feature_detected!("avx") && is_x86_feature_detected!("pclmulqdq")) {
            return None;
        }
        let mut powers = [key; STRIDE];
        for at in (1..STRIDE).rev() {
            // SAFETY: the processor has the instructions. The hash of one block is its product with the key.
            powers[at - 1] = unsafe { narrow_hash(&powers, &[], &[powers[at]]) };
        }
        Some(Self { powers, is_wide: is_x86_feature_detected!("avx2") && is_x86_feature_detected!("vpclmulqdq") })
    }

    /// The hash of `blocks`, followed by the few of `end`.
    pub(super) fn hash(&self, blocks: &[Block], end: &[Block]) -> Block {
        let hash = if self.is_wide { wide_hash } else { narrow_hash };
        // SAFETY: `new` has found the instructions.
        unsafe { hash(&self.powers, blocks, end) }
    }
}

#[cfg(test)]
mod tests {
    use polyval::universal_hash::UniversalHash as _;

    use super::*;

    #[test]
    fn every_length_hashes_as_in_the_crate() {
        let mut random = fastrand::Rng::with_seed(1);
        for (len, end) in (0..6 * STRIDE).flat_map(|len| [(len, 1), (len, 2)]) {
            let blocks: Vec<Block> = (0..=len + end).map(|_| random.u128(..).to_le_bytes()).collect();
            let (key, blocks) = blocks.split_first().unwrap();
            let mut theirs = polyval::Polyval::new(key.into());
            theirs.update_padded(blocks.as_flattened());
            let (theirs, ours): (Block, _) = (theirs.finalize().into(), Polyval::new(*key).unwrap());
            for ours in [Polyval { is_wide: false, ..ours }, ours] {
                assert_eq!(ours.hash(&blocks[..len], &blocks[len..]), theirs, "{len} and {end}, {}", ours.is_wide);
            }
        }
    }
}
