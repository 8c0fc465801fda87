//! Paths that released programs use. Unit tests are built without them, so our own code cannot.
#![expect(missing_docs, reason = "hidden from the documentation")]

pub use ordain_os::{clock, names, net, poll, resolver};
use ordain_types::{Look, Timestamp};

use crate::affinity::Placement;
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
impl crate::uring::Uring {
    /// Does nothing: each sleep has its own timeout.
    #[must_use]
    pub fn with_alarm(self) -> Self {
        self
    }
}

ordain_types::released_methods! {
    impl crate::device::DeviceClock {
        fn look(self: &Self) -> Option<Look> = sample;
    }
    impl stamped::Stamped {
        fn left(self: &mut Self) -> Option<(u32, Timestamp)> = next_timestamp;
        fn stamps(self: &Self) -> bool = has_timestamps;
    }
    impl cores::Running {
        fn placed(self: &Self) -> &Placement = placement;
    }
    impl crate::backend::SocketId {
        const fn place(self: Self) -> usize = index;
    }
    impl wake::Bell {
        fn hear(self: &Self) = clear;
    }
}
