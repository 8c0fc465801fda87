//! Paths that released programs use. Unit tests are built without them, so our own code cannot.

#[cfg(feature = "server")]
pub use crate::engine::affinity as place;
#[cfg(feature = "server")]
pub use crate::engine::huge_pages as pages;
pub use crate::engine::resolver as names;
#[cfg(feature = "server")]
pub use crate::engine::sleep_state as doze;
#[cfg(feature = "server")]
pub use crate::engine::tx_timestamps as stamped;
#[cfg(feature = "server")]
pub use crate::engine::vm_generation as generation;
#[cfg(feature = "server")]
pub use crate::engine::worker as cores;

#[cfg(feature = "server")]
#[doc(hidden)]
impl super::uring::Uring {
    /// Does nothing: each sleep has its own timeout.
    #[must_use]
    pub fn with_alarm(self) -> Self {
        self
    }
}
