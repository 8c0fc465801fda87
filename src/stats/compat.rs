//! Paths that released programs use. Unit tests are built without them, so our own code cannot.
#![allow(missing_docs, reason = "hidden aliases")]

pub use crate::poisson_bounds as rare;

pub mod dial {
    pub use crate::clock_probe::{ClockState as Shown, *};
}

pub(super) mod old_metrics {
    pub use crate::metrics::{
        ClockProbe as Dial, IoCounters as IoFigures, Supervisor as House, Worker as Core, Worker as WorkerFigures,
        WorkerCounters as CoreFigures,
    };
}

pub(super) mod old_digest {
    pub use crate::digest::ROWS as FIGURES;
}

pub(super) mod old_errors {
    pub use crate::errors::PanicMessage as LastWords;
}
