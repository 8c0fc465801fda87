//! A hint to the processor to fetch memory while it goes on working. It changes nothing but speed.

/// Starts to bring the cache line of `value` near.
#[inline(always)]
#[cfg(target_arch = "x86_64")]
#[expect(unsafe_code, reason = "the standard library has no safe prefetch")]
pub fn prefetch(value: &impl Copy) {
    use core::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
    // SAFETY: every x86-64 processor has SSE, and a prefetch reads nothing that the program can see.
    unsafe { _mm_prefetch::<_MM_HINT_T0>(core::ptr::from_ref(value).cast()) };
}

/// Reads `value`, so that several cache misses can overlap.
#[inline(always)]
#[cfg(not(target_arch = "x86_64"))]
pub fn prefetch(value: &impl Copy) {
    core::hint::black_box(*value);
}
