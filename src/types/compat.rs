//! Names that released programs use. Unit tests are built without them, so our own code cannot.

pub use super::Mutated as Planted;
use super::ServerId;

#[doc(hidden)]
impl ServerId {
    #[must_use]
    pub fn from_place(place: usize) -> Option<Self> {
        Self::from_index(place)
    }

    #[must_use]
    pub const fn place(self) -> usize {
        self.index()
    }
}
