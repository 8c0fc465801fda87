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
pub type Plant = crate::types::Planted<OmittedTerm>;
