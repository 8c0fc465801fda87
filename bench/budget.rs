//! `cargo bench -p ordain-bench -- budget`: fails if an entry costs more instructions than the code states.
//!
//! **Why a program of its own.** It replaces the system's clocks by a counter. So heartbeats, timers and batches are
//! the same in every run, however busy the machine is.
//! **Not here**: the budgets and their check (`runs/budget.rs`).
#![expect(unsafe_code, reason = "takes the place of the C library's clock_gettime")]

use std::process::ExitCode;
use std::sync::atomic::{AtomicI64, Ordering};

const SECOND_NS: i64 = 1_000_000_000;
/// Each reading of a clock takes so long. A round of the driver then takes about as long as on a real processor.
const STEP_NS: i64 = 1_000;

static NOW_NS: AtomicI64 = AtomicI64::new(1_000_000_000 * SECOND_NS);

/// Every clock of this program.
///
/// # Safety
/// `time` must be valid for a write.
#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(_: libc::clockid_t, time: *mut libc::timespec) -> libc::c_int {
    // Relaxed: it publishes nothing else, so it needs no partner.
    let now = NOW_NS.fetch_add(STEP_NS, Ordering::Relaxed);
    // SAFETY: the caller gives a valid place.
    unsafe { time.write(libc::timespec { tv_sec: now / SECOND_NS, tv_nsec: now % SECOND_NS }) };
    0
}

fn main() -> ExitCode {
    ordain_measure::budget()
}
