//! Converts arguments and errors.
use ordain_binding::ordain::{Options, RetryId, Span, TxId};
use ordain_binding::{ClientOptions, Error};
use pyo3::exceptions::{PyOverflowError, PyTypeError};
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::{PyBytes, PyString};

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
    let made = Imports::get(py).and_then(|imports| imports.make_error.bind(py).call1(fields));
    made.map_or_else(|failed| failed, PyErr::from_value)
}

/// What this module uses of Python code. It is looked up at import, because a child that is forked during another
/// thread's first lookup would wait for that for ever.
pub(crate) struct Imports {
    make_error: Py<PyAny>,
    uuid: Py<PyAny>,
    /// The name of a UUID's attribute.
    int: Py<PyString>,
    pub(crate) backlog: Py<PyAny>,
    pub(crate) cursor: Py<PyAny>,
    pub(crate) part: Py<PyAny>,
    pub(crate) position: Py<PyAny>,
    pub(crate) question: Py<PyAny>,
}

impl Imports {
    pub(crate) fn get(py: Python<'_>) -> PyResult<&'static Self> {
        static IMPORTS: PyOnceLock<Imports> = PyOnceLock::new();
        let import = |module: &str, name: &str| py.import(module)?.getattr(name).map(Bound::unbind);
        IMPORTS.get_or_try_init(py, || {
            Ok(Self {
                make_error: import("ordain._errors", "make")?,
                uuid: import("uuid", "UUID")?,
                int: PyString::intern(py, "int").unbind(),
                backlog: import("ordain._types", "Backlog")?,
                cursor: import("ordain._types", "Cursor")?,
                part: import("ordain._types", "Part")?,
                position: import("ordain._types", "Position")?,
                question: import("ordain._types", "Question")?,
            })
        })
    }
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

/// Like [`number`], for an optional argument.
pub(crate) fn number_or<T: TryFrom<u64>>(value: Option<&Bound<'_, PyAny>>, name: &str, default: T) -> PyResult<T> {
    value.map_or(Ok(default), |value| number(value, name))
}

pub(crate) fn wrong_type(value: &Bound<'_, PyAny>, name: &str, wanted: &str) -> PyErr {
    let found = value.get_type().name().map(|name| name.to_string()).unwrap_or_default();
    PyTypeError::new_err(format!("{name} must be {wanted}, not {found}"))
}

/// A time in seconds; `None` is endless.
pub(crate) fn span_of_seconds(py: Python<'_>, seconds: Option<f64>) -> PyResult<Span> {
    match seconds.unwrap_or(WAIT_MAX_S) {
        seconds if seconds >= 0.0 => Ok(Span::new((seconds.min(WAIT_MAX_S) * 1e9) as u64)),
        seconds => {
            Err(exception(py, &Error::argument(format_args!("timeout {seconds} is invalid; give 0 or more seconds"))))
        }
    }
}

/// The text of a value that is meant as an id from `new_id`.
pub(crate) fn id_text<'a>(value: &'a Bound<'_, PyAny>) -> Option<&'a str> {
    value.cast::<PyString>().ok()?.to_str().ok().filter(|text| text.trim_start().starts_with(RetryId::PREFIX))
}

pub(crate) fn tx_id(value: &Bound<'_, PyAny>) -> PyResult<TxId> {
    let py = value.py();
    let imports = Imports::get(py)?;
    if let Some(text) = id_text(value) {
        let id = text.parse::<RetryId>().map_err(|error| exception(py, &Error::argument(error)))?;
        return Ok(id.tx());
    }
    if !value.is_instance(imports.uuid.bind(py))? {
        if value.is_instance_of::<PyString>() {
            return Err(PyTypeError::new_err("tx must be a uuid.UUID, since this string is not an id from new_id()"));
        }
        return Err(wrong_type(value, "tx", "a uuid.UUID or an id from new_id()"));
    }
    let number: u128 = value.getattr(imports.int.bind(py))?.extract()?;
    Ok(TxId::new(number.to_be_bytes()))
}

pub(crate) fn uuid(py: Python<'_>, tx: TxId) -> PyResult<Bound<'_, PyAny>> {
    // The arguments of `uuid.UUID` are `hex` and then `bytes`.
    Imports::get(py)?.uuid.bind(py).call1((py.None(), PyBytes::new(py, &tx.bytes())))
}

pub(crate) fn options(py: Python<'_>, timeout: f64, in_flight_max: usize) -> PyResult<Options> {
    if !(0.001..=3_600.0).contains(&timeout) || in_flight_max == 0 {
        let text = format_args!(
            "an option is out of range (timeout {timeout}, in_flight_max {in_flight_max}). The timeout must be 0.001 \
             to 3600 s, and in_flight_max must be at least 1"
        );
        return Err(exception(py, &Error::argument(text)));
    }
    Ok(ClientOptions { timeout_ms: (timeout * 1e3).ceil() as u64, in_flight_max }.into())
}
