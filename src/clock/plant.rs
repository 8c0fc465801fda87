//! Planted overconfidence: one part of the error bound left out at a time, to test the tests. Outside test builds there is
//! none, and the compiler removes the question.
//!
//! **Not here**: faults of the world (delays, oscillators, liars), which are the trial's.

/// What is left out of the bound in test builds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OmittedTerm {
    /// Half the bound is stated.
    HalvedBound,
    /// A reading does not age: oscillators are taken to run alike.
    NoDrift,
    /// The way there is taken to be as long as the way back.
    Symmetric,
}

/// Which part, if any, is left out.
#[derive(Clone, Copy, Debug, Default)]
pub struct Plant {
    #[cfg(test)]
    fault: Option<OmittedTerm>,
}

impl Plant {
    /// None: the bound is whole.
    pub const NONE: Self = Self {
        #[cfg(test)]
        fault: None,
    };

    /// This part is left out.
    #[cfg(test)]
    #[must_use]
    pub fn new(fault: OmittedTerm) -> Self {
        Self { fault: Some(fault) }
    }

    /// Whether `fault` is planted here; always false outside test builds.
    #[cfg(test)]
    #[must_use]
    pub fn is(self, fault: OmittedTerm) -> bool {
        self.fault == Some(fault)
    }

    /// Whether `fault` is planted here; always false outside test builds.
    #[cfg(not(test))]
    #[must_use]
    #[inline]
    pub const fn is(self, _: OmittedTerm) -> bool {
        false
    }
}
