//! Calls the Rust client from Python: without the GIL if the call waits, open to signals, and with its warnings logged.
use std::cell::Cell;

use ordain_binding::shared::warnings;
use ordain_binding::{Code, Error, Result, interruptible};
use pyo3::prelude::*;

use crate::convert::exception;

thread_local! {
    /// What a signal handler has raised during this thread's call.
    static RAISED: Cell<Option<PyErr>> = const { Cell::new(None) };
}

fn log_warnings(py: Python<'_>) -> PyResult<()> {
    for text in warnings::take() {
        py.import("logging")?.call_method1("getLogger", ("ordain",))?.call_method1("warning", (text,))?;
    }
    Ok(())
}

/// Runs signal handlers during a wait. What one raises ends the wait, and replaces its error.
pub(crate) fn check() -> Result<()> {
    let handle = || Python::try_attach(|py| py.check_signals().and_then(|()| log_warnings(py)).err()).flatten();
    // What ends this wait must not end those of a handler.
    let raised = interruptible(|| false, handle);
    raised.map_or(Ok(()), |raised| {
        RAISED.set(Some(raised));
        Err(Error::new(Code::Interrupted, "a signal ended the wait"))
    })
}

/// The result of a call, for Python.
pub(crate) fn returned<R>(py: Python<'_>, result: Result<R>) -> PyResult<R> {
    result.map_err(|error| exception(py, &error))
}

/// Runs a call that waits, and that calls [`check`] meanwhile.
pub(crate) fn blocking<R: Send>(py: Python<'_>, call: impl FnOnce() -> Result<R> + Send) -> PyResult<R> {
    let (result, raised) = (py.detach(call), RAISED.take());
    if let Err(error) = log_warnings(py) {
        // Raising it would lose the result.
        error.write_unraisable(py, None);
    }
    raised.map_or_else(|| returned(py, result), Err)
}

/// Like [`blocking`], for a call that waits inside the Rust client.
pub(crate) fn checked<R: Send>(py: Python<'_>, call: impl FnOnce() -> Result<R> + Send) -> PyResult<R> {
    blocking(py, || interruptible(|| check().is_err(), call))
}
