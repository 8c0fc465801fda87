//! `Client`, and the places and outcomes that it returns.
use std::collections::HashMap;
use std::os::fd::AsRawFd as _;
use std::path::PathBuf;

use ordain_binding::ordain::types::PARTICIPANTS_MAX;
use ordain_binding::ordain::{self, Span};
use ordain_binding::{Code, Error, Request, drive};
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::{PyByteArray, PyBytes, PyMemoryView, PyString, PyTuple, PyType};

use crate::convert::{configured, exception, named, number, number_or, tx_id, uuid, wait, wrong_type};
use crate::shared::Shared;

#[pyclass(frozen, eq, module = "ordain")]
#[derive(PartialEq)]
pub(crate) struct Place(ordain::Place);

/// A tuple of `ordain.Part`.
pub(crate) fn parts<'py>(
    py: Python<'py>,
    parts: impl Iterator<Item = PyResult<(u32, u64, Bound<'py, PyTuple>)>>,
) -> PyResult<Bound<'py, PyTuple>> {
    static PART: PyOnceLock<Py<PyType>> = PyOnceLock::new();
    let class = named(py, &PART, "Part")?;
    PyTuple::new(py, parts.map(|part| class.call1(part?)).collect::<PyResult<Vec<_>>>()?)
}

#[pymethods]
impl Place {
    #[getter]
    fn tx<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        uuid(py, self.0.tx)
    }

    #[getter]
    fn instance(&self) -> u64 {
        self.0.instance.get()
    }

    #[getter]
    fn order(&self) -> u64 {
        self.0.order.get()
    }

    #[getter]
    fn ts_ns(&self) -> u64 {
        self.0.ts.get()
    }

    #[getter]
    fn parts<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyTuple>> {
        parts(
            py,
            self.0.parts().map(|part| {
                let history = part.history.iter().map(|(order, tx)| Ok((order.get(), uuid(py, *tx)?)));
                Ok((part.id.get(), part.seq.get(), PyTuple::new(py, history.collect::<PyResult<Vec<_>>>()?)?))
            }),
        )
    }

    fn __repr__(&self, py: Python<'_>) -> PyResult<String> {
        Ok(format!("Place(tx={}, order={}, parts={})", self.tx(py)?, self.order(), self.parts(py)?))
    }
}

#[pyclass(frozen, module = "ordain")]
pub(crate) struct Outcome {
    tx: ordain::TxId,
    #[pyo3(get)]
    user: Option<Py<PyAny>>,
    result: Result<Py<Place>, Error>,
}

#[pymethods]
impl Outcome {
    #[getter]
    fn tx<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        uuid(py, self.tx)
    }

    #[getter]
    fn error(&self, py: Python<'_>) -> Option<PyErr> {
        self.result.as_ref().err().map(|error| exception(py, error))
    }

    fn result(&self, py: Python<'_>) -> PyResult<Py<Place>> {
        self.result.as_ref().map(|place| place.clone_ref(py)).map_err(|error| exception(py, error))
    }
}

/// The arguments of a request, in the types of Rust.
struct Arguments<'py> {
    tx: ordain::TxId,
    participants: Vec<u32>,
    data: Option<Bound<'py, PyBytes>>,
    history: u32,
}

impl<'py> Arguments<'py> {
    fn of(
        tx: &Bound<'py, PyAny>,
        participants: &Bound<'py, PyAny>,
        data: Option<&Bound<'py, PyAny>>,
        history: Option<&Bound<'py, PyAny>>,
    ) -> PyResult<Self> {
        let is_text = participants.is_instance_of::<PyString>() || participants.is_instance_of::<PyBytes>();
        let ids = participants.try_iter().ok().filter(|_| !is_text);
        let ids = ids.ok_or_else(|| wrong_type(participants, "participants", "an iterable of int"))?;
        // It may be endless.
        let participants: Vec<u32> =
            ids.take(PARTICIPANTS_MAX + 1).map(|id| number(&id?, "participant")).collect::<PyResult<_>>()?;
        if participants.len() > PARTICIPANTS_MAX {
            return Err(exception(
                tx.py(),
                &Error::argument(format_args!("more than {PARTICIPANTS_MAX} participants")),
            ));
        }
        Ok(Self {
            tx: tx_id(tx)?,
            participants,
            data: data.map(bytes).transpose()?,
            history: number_or(history, "history", 0)?,
        })
    }

    fn request<'a>(&'a self, retry_token: Option<&'a str>) -> Request<'a> {
        let data = self.data.as_ref().map_or(&[][..], |data| data.as_bytes());
        Request { tx: self.tx, participants: &self.participants, data, history: self.history, retry_token }
    }
}

/// Data that cannot change while the GIL is released.
fn bytes<'py>(data: &Bound<'py, PyAny>) -> PyResult<Bound<'py, PyBytes>> {
    if data.is_instance_of::<PyByteArray>() || data.is_instance_of::<PyMemoryView>() {
        return Ok(data.py().get_type::<PyBytes>().call1((data,))?.cast_into()?);
    }
    data.cast().cloned().map_err(|_| wrong_type(data, "data", "bytes"))
}

struct Inner {
    client: ordain::Client,
    /// The `user` objects of the requests in flight.
    users: HashMap<u64, Py<PyAny>>,
    submitted: u64,
}

#[pyclass(frozen, subclass, module = "ordain._native")]
pub(crate) struct Client(Shared<Inner>);

#[pymethods]
impl Client {
    #[new]
    #[pyo3(signature = (servers, key, *, timeout = 5.0, in_flight_max = None, wait = true))]
    fn new(
        servers: &Bound<'_, PyAny>,
        key: PathBuf,
        timeout: f64,
        in_flight_max: Option<&Bound<'_, PyAny>>,
        wait: bool,
    ) -> PyResult<Self> {
        let (cluster, options) = configured(servers, &key, timeout, number_or(in_flight_max, "in_flight_max", 1_024)?)?;
        Shared::open(servers.py(), || {
            let client =
                if wait { ordain::Client::connect(cluster, options)? } else { ordain::Client::open(cluster, options)? };
            Ok(Inner { client, users: HashMap::new(), submitted: 0 })
        })
        .map(Self)
    }

    #[pyo3(signature = (tx, participants, data = None, *, history = None, retry_token = None))]
    fn send(
        &self,
        tx: &Bound<'_, PyAny>,
        participants: &Bound<'_, PyAny>,
        data: Option<&Bound<'_, PyAny>>,
        history: Option<&Bound<'_, PyAny>>,
        retry_token: Option<&str>,
    ) -> PyResult<Place> {
        let arguments = Arguments::of(tx, participants, data, history)?;
        let request = arguments.request(retry_token);
        self.0.slow(tx.py(), |inner| request.send(&mut inner.client)).map(Place)
    }

    #[pyo3(signature = (tx, participants, data = None, *, history = None, retry_token = None, user = None))]
    fn submit(
        &self,
        tx: &Bound<'_, PyAny>,
        participants: &Bound<'_, PyAny>,
        data: Option<&Bound<'_, PyAny>>,
        history: Option<&Bound<'_, PyAny>>,
        retry_token: Option<&str>,
        user: Option<&Bound<'_, PyAny>>,
    ) -> PyResult<bool> {
        let arguments = Arguments::of(tx, participants, data, history)?;
        self.0.quick(tx.py(), |inner| match arguments.request(retry_token).submit(&mut inner.client, inner.submitted) {
            Ok(()) => {
                inner.users.extend(user.map(|user| (inner.submitted, user.clone().unbind())));
                inner.submitted += 1;
                Ok(true)
            }
            Err(error) if error.code == Code::Full => Ok(false),
            Err(error) => Err(error),
        })
    }

    #[pyo3(signature = (timeout = Some(0.0)))]
    fn poll(&self, py: Python<'_>, timeout: Option<f64>) -> PyResult<Vec<Outcome>> {
        let wait: Span = wait(py, timeout)?;
        let ended: Vec<_> = self.0.slow(py, |Inner { client, users, .. }| {
            drive(client, wait)?;
            Ok(std::iter::from_fn(|| client.next_sent()).map(|sent| (users.remove(&sent.user), sent)).collect())
        })?;
        let outcome = |(user, sent): (_, ordain::Sent)| {
            let result = match sent.result {
                Ok(place) => Ok(Py::new(py, Place(place))?),
                Err(error) => Err(error.into()),
            };
            Ok(Outcome { tx: sent.tx, user, result })
        };
        ended.into_iter().map(outcome).collect()
    }

    fn retry_token(&self, py: Python<'_>) -> PyResult<String> {
        self.0.slow(py, |inner| Ok(inner.client.retry_token()?.to_string()))
    }

    fn _try_retry_token(&self, py: Python<'_>) -> PyResult<Option<String>> {
        self.0.quick(py, |inner| Ok(inner.client.try_retry_token().map(|token| token.to_string())))
    }

    fn _is_ready(&self, py: Python<'_>) -> PyResult<bool> {
        self.0.quick(py, |inner| Ok(inner.client.is_ready()))
    }

    fn _no_room(&self, py: Python<'_>) -> PyResult<PyErr> {
        Ok(exception(py, &self.0.quick(py, |inner| Ok(Error::no_room(&inner.client)))?))
    }

    fn fileno(&self, py: Python<'_>) -> PyResult<i32> {
        self.0.quick(py, |inner| Ok(inner.client.as_raw_fd()))
    }

    fn sleep_max(&self, py: Python<'_>) -> PyResult<Option<f64>> {
        self.0.quick(py, |inner| Ok(inner.client.sleep_max().map(|sleep| sleep.as_secs_f64())))
    }

    fn close(&self, py: Python<'_>) -> PyResult<()> {
        self.0.close(py)
    }
}
