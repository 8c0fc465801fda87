//! Gives the program a failing exit status, which an exit handler in Python cannot do.
use std::ffi::c_int;
use std::sync::atomic::{AtomicU32, Ordering};

use pyo3::prelude::*;

/// The process that is to fail, or 0. A forked child inherits the handler, but not the failure.
static FAILING_PROCESS: AtomicU32 = AtomicU32::new(0);

unsafe extern "C" {
    /// Unlike `exit`, it may be called from one of C's exit handlers, which is where uWSGI ends Python.
    safe fn _exit(status: c_int) -> !;
}

extern "C" fn fail() {
    // Relaxed: it is written and read with the GIL, or after the other threads have lost that for good.
    if FAILING_PROCESS.load(Ordering::Relaxed) == std::process::id() {
        _exit(1);
    }
}

#[pyfunction]
pub(crate) fn _fail_at_exit() {
    let is_registered = FAILING_PROCESS.swap(std::process::id(), Ordering::Relaxed) != 0;
    if !is_registered {
        // Python calls this last of all, when its exit handlers have run and its files are flushed.
        // SAFETY: this thread has the GIL, and `fail` uses nothing of Python.
        unsafe { pyo3::ffi::Py_AtExit(Some(fail)) };
    }
}
