//! Converts arguments and errors.
use ordain_binding::ordain::{Options, Span, TxId};
use ordain_binding::{ClientOptions, Error};
use pyo3::exceptions::{PyOverflowError, PyTypeError};
use pyo3::intern;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::{PyBytes, PyType};

/// Longer waits are as good as endless, and could overflow a deadline.
const WAIT_MAX_S: f64 = 1e9;

/// The arguments of `ordain._errors.make`.
pub(crate) type ErrorFields = (i32, String, String, bool, bool, Option<u32>, Vec<(String, u64)>);

pub(crate) fn error_fields(error: &Error) -> ErrorFields {
    let Error { code, text, may_have_place, retry, participant, facts, .. } = error.clone();
    let facts = facts.into_iter().map(|(fact, value)| (fact.name().to_owned(), value)).collect();
    (code as i32, code.name().to_string_lossy().into(), text, may_have_place, retry, participant, facts)
}

/// The exception for an error.
pub(crate) fn exception(py: Python<'_>, error: &Error) -> PyErr {
    exception_of(py, error_fields(error))
}

pub(crate) fn exception_of(py: Python<'_>, fields: ErrorFields) -> PyErr {
    static MAKE: PyOnceLock<Py<PyAny>> = PyOnceLock::new();
    let made = MAKE.import(py, "ordain._errors", "make").and_then(|make| make.call1(fields));
    made.map_or_else(|failed| failed, PyErr::from_value)
}

/// A class of `ordain._types`.
pub(crate) fn named<'py>(
    py: Python<'py>,
    cell: &'static PyOnceLock<Py<PyType>>,
    name: &str,
) -> PyResult<&'py Bound<'py, PyType>> {
    cell.import(py, "ordain._types", name)
}

/// A whole number. One that is out of range is an invalid argument like any other.
pub(crate) fn number<T: TryFrom<u64>>(value: &Bound<'_, PyAny>, name: &str) -> PyResult<T> {
    let outside = || exception(value.py(), &Error::argument(format_args!("{name} {value} is out of range")));
    match value.extract::<u64>() {
        Ok(number) => T::try_from(number).map_err(|_| outside()),
        Err(error) if error.is_instance_of::<PyOverflowError>(value.py()) => Err(outside()),
        Err(_) => Err(wrong_type(value, name, "an int")),
    }
}

/// The same for an optional argument.
pub(crate) fn number_or<T: TryFrom<u64>>(value: Option<&Bound<'_, PyAny>>, name: &str, default: T) -> PyResult<T> {
    value.map_or(Ok(default), |value| number(value, name))
}

pub(crate) fn wrong_type(value: &Bound<'_, PyAny>, name: &str, wanted: &str) -> PyErr {
    let found = value.get_type().name().map(|name| name.to_string()).unwrap_or_default();
    PyTypeError::new_err(format!("{name} must be {wanted}, not {found}"))
}

/// A time in seconds; `None` is endless.
pub(crate) fn wait(py: Python<'_>, seconds: Option<f64>) -> PyResult<Span> {
    match seconds.unwrap_or(WAIT_MAX_S) {
        seconds if seconds >= 0.0 => Ok(Span::new((seconds.min(WAIT_MAX_S) * 1e9) as u64)),
        seconds => {
            Err(exception(py, &Error::argument(format_args!("timeout {seconds} is invalid; give 0 or more seconds"))))
        }
    }
}

fn uuid_class(py: Python<'_>) -> PyResult<&Bound<'_, PyType>> {
    static UUID: PyOnceLock<Py<PyType>> = PyOnceLock::new();
    UUID.import(py, "uuid", "UUID")
}

pub(crate) fn tx_id(value: &Bound<'_, PyAny>) -> PyResult<TxId> {
    if !value.is_instance(uuid_class(value.py())?)? {
        return Err(wrong_type(value, "tx", "a uuid.UUID"));
    }
    Ok(TxId::new(value.getattr(intern!(value.py(), "int"))?.extract::<u128>()?.to_be_bytes()))
}

pub(crate) fn uuid(py: Python<'_>, tx: TxId) -> PyResult<Bound<'_, PyAny>> {
    uuid_class(py)?.call1((py.None(), PyBytes::new(py, &tx.bytes())))
}

pub(crate) fn options(py: Python<'_>, timeout: f64, in_flight_max: usize) -> PyResult<Options> {
    if !(0.001..=3_600.0).contains(&timeout) || in_flight_max == 0 {
        let text = format_args!(
            "timeout {timeout} or in_flight_max {in_flight_max} is out of range; give a timeout of 0.001 to 3600 \
                 s, and an in_flight_max of at least 1"
        );
        return Err(exception(py, &Error::argument(text)));
    }
    Ok(ClientOptions { timeout_ms: (timeout * 1e3).ceil() as u64, in_flight_max }.into())
}
