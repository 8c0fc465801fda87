//! The hook for mutation tests: a deliberate bug that the tests must catch. Outside test builds it has no size.

use core::marker::PhantomData;

/// Which fault of kind `F`, if any, is injected.
#[derive(Clone, Copy, Debug)]
pub struct Mutated<F> {
    #[cfg(feature = "mutations")]
    fault: Option<F>,
    kind: PhantomData<F>,
}

impl<F: Copy + PartialEq> Mutated<F> {
    /// No fault.
    pub const NONE: Self = Self {
        #[cfg(feature = "mutations")]
        fault: None,
        kind: PhantomData,
    };

    /// Injects this fault.
    #[cfg(feature = "mutations")]
    #[must_use]
    #[inline]
    pub fn new(fault: F) -> Self {
        Self { fault: Some(fault), kind: PhantomData }
    }

    /// Whether `fault` is injected here; always false outside test builds.
    #[cfg(feature = "mutations")]
    #[must_use]
    #[inline]
    pub fn is(self, fault: F) -> bool {
        self.fault == Some(fault)
    }

    /// Whether `fault` is injected here; always false outside test builds.
    #[cfg(not(feature = "mutations"))]
    #[must_use]
    #[inline]
    pub const fn is(self, _: F) -> bool {
        false
    }
}

impl<F: Copy + PartialEq> Default for Mutated<F> {
    #[inline]
    fn default() -> Self {
        Self::NONE
    }
}
