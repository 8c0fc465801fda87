//! Calls an object of the Rust client from Python: one thread at a time, without the GIL, and open to signals.
use std::cell::Cell;
use std::sync::{Mutex, MutexGuard, TryLockError};
use std::time::Duration;

use ordain_binding::{Code, Error, Guarded, Result, interruptible};
use pyo3::exceptions::PyRuntimeError;
use pyo3::prelude::*;

use crate::convert::exception;

/// How long a thread sleeps before it tries a lock again. A plain wait could neither see a signal nor survive a fork.
const LOCK_RETRY: Duration = Duration::from_micros(100);

thread_local! {
    /// What a signal handler has raised during this thread's call.
    static RAISED: Cell<Option<PyErr>> = const { Cell::new(None) };
    /// A signal handler is running within a call, which may hold a lock.
    static IS_IN_HANDLER: Cell<bool> = const { Cell::new(false) };
}

fn handle_signals() -> bool {
    let outer = IS_IN_HANDLER.replace(true);
    let raised = Python::try_attach(|py| py.check_signals().err()).flatten();
    IS_IN_HANDLER.set(outer);
    raised.map(|raised| RAISED.set(Some(raised))).is_some()
}

/// Runs a call that may block. What a signal handler raises ends it, and replaces its error.
pub(crate) fn blocking<R: Send>(py: Python<'_>, call: impl FnOnce() -> Result<R> + Send) -> PyResult<R> {
    let result = py.detach(|| interruptible(handle_signals, call));
    RAISED.take().map_or_else(|| result.map_err(|error| exception(py, &error)), Err)
}

pub(crate) struct Shared<T> {
    guarded: Mutex<Guarded<T>>,
    pid: u32,
}

impl<T: Send> Shared<T> {
    pub(crate) fn open(py: Python<'_>, open: impl FnOnce() -> Result<T> + Send) -> PyResult<Self> {
        Ok(Self { guarded: Mutex::new(blocking(py, || Guarded::open(open))?), pid: std::process::id() })
    }

    /// A call that does not block.
    pub(crate) fn quick<R>(&self, py: Python<'_>, call: impl FnOnce(&mut T) -> Result<R>) -> PyResult<R> {
        let result = self.lock(py)?.with(call);
        result.map_err(|error| exception(py, &error))
    }

    /// A call that may block.
    pub(crate) fn slow<R: Send>(&self, py: Python<'_>, call: impl FnOnce(&mut T) -> Result<R> + Send) -> PyResult<R> {
        let mut locked = self.lock(py)?;
        let guarded = &mut *locked;
        blocking(py, || guarded.with(call))
    }

    pub(crate) fn close(&self, py: Python<'_>) -> PyResult<()> {
        match self.lock(py) {
            Ok(mut guarded) => guarded.close(),
            Err(error) if self.pid == std::process::id() => return Err(error),
            Err(_) => {}
        }
        Ok(())
    }

    fn lock(&self, py: Python<'_>) -> PyResult<MutexGuard<'_, Guarded<T>>> {
        loop {
            match self.guarded.try_lock() {
                Ok(guarded) => return Ok(guarded),
                // `Guarded` knows whether a panic has left it broken.
                Err(TryLockError::Poisoned(guarded)) => return Ok(guarded.into_inner()),
                Err(TryLockError::WouldBlock) => {}
            }
            if self.pid != std::process::id() {
                return Err(exception(py, &Error::new(Code::Forked, "this object is in use by the parent process")));
            }
            if IS_IN_HANDLER.get() {
                return Err(PyRuntimeError::new_err("a signal handler cannot use an object during one of its calls"));
            }
            py.detach(|| std::thread::park_timeout(LOCK_RETRY));
            py.check_signals()?;
        }
    }
}
