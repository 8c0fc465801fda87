//! A hint to the processor to fetch memory while it goes on working. It changes nothing but speed.

/// Starts to load the cache lines of `value`.
#[inline(always)]
#[cfg(target_arch = "x86_64")]
#[expect(unsafe_code, reason = "the standard library has no safe prefetch")]
pub fn prefetch(value: &impl Copy) {
    use core::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
    for offset in (0..size_of_val(value)).step_by(64) {
        // SAFETY: every x86-64 processor has SSE, and a prefetch reads nothing that the program can see.
        unsafe { _mm_prefetch::<_MM_HINT_T0>(core::ptr::from_ref(value).cast::<i8>().wrapping_add(offset)) };
    }
}

/// Reads `value`, so that several cache misses can overlap.
#[inline(always)]
#[cfg(not(target_arch = "x86_64"))]
pub fn prefetch(value: &impl Copy) {
    core::hint::black_box(*value);
}
