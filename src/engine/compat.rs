//! Paths that released programs use. Unit tests are built without them, so our own code cannot.
#![expect(missing_docs, reason = "hidden from the documentation")]

pub use ordain_os::{clock, names, net, poll, resolver};

pub use crate::{huge_pages as pages, sleep_state as doze, vm_generation as generation};

ordain_types::released_modules! {
    cores = crate::worker {
        Worker as Core, WorkerConfig as CoreConfig, WorkerError as CoreError, WorkerReport as CoreReport,
        WorkerStats as CoreStats, *
    }
    place = crate::affinity { Placement as Placed, * }
    stamped = crate::tx_timestamps { TxTimestampSocket as Stamped, * }
    wake = crate::waker { Sleeper as Bell, * }
}

#[doc(hidden)]
impl crate::backend::SocketId {
    #[must_use]
    pub const fn place(self) -> usize {
        self.index()
    }
}

#[doc(hidden)]
impl crate::uring::Uring {
    /// Does nothing: each sleep has its own timeout.
    #[must_use]
    pub fn with_alarm(self) -> Self {
        self
    }
}

#[doc(hidden)]
impl crate::waker::Sleeper {
    pub fn hear(&self) {
        self.clear();
    }
}
