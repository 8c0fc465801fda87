//! Calls the Rust client from Python: without the GIL if the call waits, open to signals, and with its warnings logged.
use std::cell::Cell;
use std::mem::ManuallyDrop;
use std::path::Path;

use ordain_binding::ordain::Connector;
use ordain_binding::shared::{self, warnings};
use ordain_binding::{Code, Error, Reopening, Result, interruptible};
use pyo3::prelude::*;
use pyo3::types::PyString;

use crate::convert::{exception, number_or, wrong_type};

thread_local! {
    /// What a signal handler has raised during this thread's call.
    ///
    /// It is empty between calls. With a destructor it would be gone when C's `exit` runs Python's exit handlers, as
    /// under uWSGI.
    static RAISED: Cell<Option<ManuallyDrop<PyErr>>> = const { Cell::new(None) };
}

fn log_warnings(py: Python<'_>) -> PyResult<()> {
    for text in warnings::take() {
        py.import("logging")?.call_method1("getLogger", ("ordain",))?.call_method1("warning", (text,))?;
    }
    Ok(())
}

/// Runs Python's signal handlers during a wait. If a handler raises an exception, this fails, to end the wait. The
/// program then gets that exception in place of the wait's error.
pub(crate) fn check_signals() -> Result<()> {
    let handle = || Python::try_attach(|py| py.check_signals().and_then(|()| log_warnings(py)).err()).flatten();
    // A handler may itself call the client and wait. That inner wait must not use the outer wait's check for signals.
    let never_interrupted = || false;
    let raised = interruptible(never_interrupted, handle);
    let Some(raised) = raised else { return Ok(()) };
    // `blocking` raises the exception once the wait has ended. `ManuallyDrop` spares the thread-local a destructor,
    // with which it would be gone when C's `exit` runs Python's exit handlers.
    let earlier = RAISED.replace(Some(ManuallyDrop::new(raised)));
    drop(earlier.map(ManuallyDrop::into_inner));
    Err(Error::new(Code::Interrupted, "a signal ended the wait"))
}

/// The result of a call, for Python.
pub(crate) fn or_raise<R>(py: Python<'_>, result: Result<R>) -> PyResult<R> {
    result.map_err(|error| exception(py, &error))
}

/// Runs a call that waits, and that calls [`check_signals`] meanwhile.
pub(crate) fn blocking<R: Send>(py: Python<'_>, call: impl FnOnce() -> Result<R> + Send) -> PyResult<R> {
    let result = py.detach(call);
    let raised = RAISED.take().map(ManuallyDrop::into_inner);
    if let Err(error) = log_warnings(py) {
        // Raising it would lose the result.
        error.write_unraisable(py, None);
    }
    match raised {
        Some(raised) => Err(raised),
        None => or_raise(py, result),
    }
}

/// Like [`blocking`], for a call that waits inside the Rust client.
pub(crate) fn blocking_in_client<R: Send>(py: Python<'_>, call: impl FnOnce() -> Result<R> + Send) -> PyResult<R> {
    blocking(py, || interruptible(|| check_signals().is_err(), call))
}

/// This process's object. In a forked child, the first call opens it, which may wait.
#[inline]
pub(crate) fn of_this_process<'a, T: Send + Sync>(py: Python<'_>, object: &'a Reopening<T>) -> PyResult<&'a T> {
    match object.opened() {
        Some(opened) => Ok(opened),
        None => blocking_in_client(py, || object.get()),
    }
}

/// `servers` is one string or several. Names are resolved without the GIL.
pub(crate) fn connector(
    servers: &Bound<'_, PyAny>,
    key: &Path,
    instance: Option<&Bound<'_, PyAny>>,
) -> PyResult<Connector> {
    let instance = number_or(instance, "instance", 0)?;
    let list =
        if servers.is_instance_of::<PyString>() { servers.extract().map(|one| vec![one]) } else { servers.extract() };
    let list: Vec<String> = list.map_err(|_| wrong_type(servers, "servers", "a str or a sequence of str"))?;
    blocking_in_client(servers.py(), || shared::connector(&list.join(","), key, instance))
}
