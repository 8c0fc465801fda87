//! Paths that released programs use. Unit tests are built without them, so our own code cannot.
#![expect(missing_docs, reason = "hidden from the documentation")]

#[cfg(feature = "server")]
pub use server::*;

pub mod names {
    pub use crate::engine::resolver::{Resolver as Names, *};
}

#[cfg(feature = "server")]
mod server {
    pub use crate::engine::{huge_pages as pages, sleep_state as doze, vm_generation as generation};

    crate::types::macros::released_modules! {
        cores = engine::worker {
            Worker as Core, WorkerConfig as CoreConfig, WorkerError as CoreError, WorkerReport as CoreReport,
            WorkerStats as CoreStats, *
        }
        place = engine::affinity { Placement as Placed, * }
        stamped = engine::tx_timestamps { TxTimestampSocket as Stamped, * }
        wake = engine::waker { Sleeper as Bell, * }
    }

    #[doc(hidden)]
    impl crate::engine::backend::SocketId {
        #[must_use]
        pub const fn place(self) -> usize {
            self.index()
        }
    }

    #[doc(hidden)]
    impl crate::engine::uring::Uring {
        /// Does nothing: each sleep has its own timeout.
        #[must_use]
        pub fn with_alarm(self) -> Self {
            self
        }
    }

    #[doc(hidden)]
    impl crate::engine::waker::Sleeper {
        pub fn hear(&self) {
            self.clear();
        }
    }
}
