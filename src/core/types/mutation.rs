//! The hook for mutation tests: a deliberate bug that the tests must catch. Outside test builds it has no size.

use core::marker::PhantomData;

/// Plants a deliberate bug that a test must catch. **To read the product, skip every line that begins with this.**
/// Other builds than those of the tests compile it to nothing.
///
/// ```text
/// mutate!(CommitOnlyDecided => return Ok(()));               a `Fix`, which a test undoes for its whole thread
/// mutate!(IgnoreQuota in self.mutation => return true);      a `RemovedRule`, which it removes in one server
/// mutate!(OmittedTerm::NoDrift in mutation => return 0);     a mutation of another list
/// mutate!(CompareDigests => let differs = false);            replaces a variable, which need not be `mut`
/// mutate!(RefuseHoles if is_gap => return Outcome::Done);    only under a condition
/// ```
#[macro_export]
macro_rules! mutate {
    (@when $is_on:expr => let $variable:ident = $wrong:expr) => {
        let $variable = if $is_on { $wrong } else { $variable };
    };
    (@when $is_on:expr => $bug:expr) => {
        if $is_on {
            $bug;
        }
    };
    ($list:ident::$name:ident in $mutation:expr $(, if $case:expr)? => $($bug:tt)+) => {
        $crate::mutate!(@when $mutation.is($list::$name) $(&& $case)? => $($bug)+);
    };
    ($name:ident in $mutation:expr $(, if $case:expr)? => $($bug:tt)+) => {
        $crate::mutate!(@when $mutation.is($crate::RemovedRule::$name) $(&& $case)? => $($bug)+);
    };
    ($name:ident $(if $case:expr)? => $($bug:tt)+) => {
        $crate::mutate!(@when $crate::Fix::$name.is_undone() $(&& $case)? => $($bug)+);
    };
}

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
