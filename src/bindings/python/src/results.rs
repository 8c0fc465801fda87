//! What calls return. Fields become Python objects only when they are read. The constructors are for `pickle`.
use ordain_binding::ordain::{self, Bookmark, Ticket, TxId};
use ordain_binding::{Error, shared};
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyIterator, PyTuple};

use crate::calls::or_raise;
use crate::convert::{ErrorFields, Imports, error_fields, exception_of, uuid};

type Id = [u8; 16];
/// Each participant's id, sequence number and history.
type Parts = Vec<(u32, u64, Vec<(u64, Id)>)>;

/// A tuple of `ordain.Part`.
fn parts<'py>(py: Python<'py>, parts: &Parts) -> PyResult<Bound<'py, PyTuple>> {
    let class = Imports::get(py)?.part.bind(py);
    let parts = parts.iter().map(|(id, seq, history)| {
        let history = history.iter().map(|(order, tx)| Ok((order, uuid(py, TxId::new(*tx))?)));
        class.call1((id, seq, PyTuple::new(py, history.collect::<PyResult<Vec<_>>>()?)?))
    });
    PyTuple::new(py, parts.collect::<PyResult<Vec<_>>>()?)
}

pub(crate) fn bookmark(py: Python<'_>, text: &str) -> PyResult<Bookmark> {
    or_raise(py, text.parse().map_err(Error::argument))
}

#[pyclass(frozen, eq, hash, module = "ordain")]
#[derive(PartialEq, Hash)]
pub(crate) struct Place {
    tx: Id,
    #[pyo3(get)]
    instance: u64,
    #[pyo3(get)]
    order: u64,
    #[pyo3(get)]
    ts_ns: u64,
    parts: Parts,
}

impl From<ordain::Place> for Place {
    fn from(place: ordain::Place) -> Self {
        let parts = place.parts().map(|part| {
            (part.id.get(), part.seq.get(), part.history.iter().map(|(order, tx)| (order.get(), tx.bytes())).collect())
        });
        Self::new(place.tx.bytes(), place.instance.get(), place.order.get(), place.ts.get(), parts.collect())
    }
}

#[pymethods]
impl Place {
    #[new]
    fn new(tx: Id, instance: u64, order: u64, ts_ns: u64, parts: Parts) -> Self {
        Self { tx, instance, order, ts_ns, parts }
    }

    #[getter]
    fn tx<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        uuid(py, TxId::new(self.tx))
    }

    #[getter]
    fn parts<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyTuple>> {
        parts(py, &self.parts)
    }

    #[getter]
    fn ticket(&self) -> String {
        Ticket::new((self.order, self.ts_ns, TxId::new(self.tx)), 0, self.parts.iter().map(|(id, ..)| *id)).to_string()
    }

    fn __reduce__<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyTuple>> {
        (py.get_type::<Self>(), (self.tx, self.instance, self.order, self.ts_ns, self.parts.clone())).into_pyobject(py)
    }

    fn __repr__(&self, py: Python<'_>) -> PyResult<String> {
        Ok(format!("Place(tx={}, order={}, parts={})", self.tx(py)?, self.order, self.parts(py)?))
    }
}

/// How a send has ended.
#[pyclass(frozen, name = "Outcome", module = "ordain")]
pub(crate) struct SendOutcome {
    tx: Id,
    #[pyo3(get)]
    user: Py<PyAny>,
    result: Result<Py<Place>, ErrorFields>,
}

/// How a call has ended.
#[pyclass(frozen, module = "ordain")]
pub(crate) struct Reply {
    tx: Id,
    #[pyo3(get)]
    user: Py<PyAny>,
    place: Option<ordain::Place>,
    result: Result<Vec<u8>, ErrorFields>,
}

#[pymethods]
impl Reply {
    #[getter]
    fn tx<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        uuid(py, TxId::new(self.tx))
    }

    #[getter]
    fn place(&self) -> Option<Place> {
        self.place.clone().map(Place::from)
    }

    #[getter]
    fn error(&self, py: Python<'_>) -> Option<PyErr> {
        self.result(py).err()
    }

    fn result(&self, py: Python<'_>) -> PyResult<&[u8]> {
        self.result.as_deref().map_err(|error| exception_of(py, error.clone()))
    }

    fn __repr__(&self, py: Python<'_>) -> PyResult<String> {
        let result = match self.result(py) {
            Ok(bytes) => format!("result={}", PyBytes::new(py, bytes).repr()?),
            Err(error) => format!("error={}", error.value(py).repr()?),
        };
        Ok(format!("Reply(tx={}, user={}, {result})", self.tx(py)?, self.user.bind(py).repr()?))
    }
}

#[derive(IntoPyObject)]
pub(crate) enum Ended {
    Send(SendOutcome),
    Call(Reply),
}

pub(crate) fn outcomes(py: Python<'_>, ended: Vec<shared::Finished<Py<PyAny>>>) -> PyResult<Vec<Ended>> {
    let mut outcomes = Vec::with_capacity(ended.len());
    for finished in ended {
        let tx = finished.tx.bytes();
        let user = finished.user.unwrap_or_else(|| py.None());
        if let Some(result) = finished.result {
            let result = result.map_err(|error| error_fields(&error));
            outcomes.push(Ended::Call(Reply { tx, user, place: finished.place.ok(), result }));
        } else {
            let result = match finished.place {
                Ok(place) => Ok(Py::new(py, Place::from(place))?),
                Err(error) => Err(error_fields(&error)),
            };
            outcomes.push(Ended::Send(SendOutcome { tx, user, result }));
        }
    }
    Ok(outcomes)
}

#[pymethods]
impl SendOutcome {
    #[new]
    fn new(tx: Id, user: Py<PyAny>, place: Option<Py<Place>>, error: Option<ErrorFields>) -> Self {
        Self { tx, user, result: place.ok_or(error.unwrap_or_default()) }
    }

    #[getter]
    fn tx<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        uuid(py, TxId::new(self.tx))
    }

    #[getter]
    fn error(&self, py: Python<'_>) -> Option<PyErr> {
        self.result(py).err()
    }

    fn result(&self, py: Python<'_>) -> PyResult<Py<Place>> {
        self.result.as_ref().map(|place| place.clone_ref(py)).map_err(|error| exception_of(py, error.clone()))
    }

    fn __reduce__<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyTuple>> {
        let result = self.result.as_ref();
        (py.get_type::<Self>(), (self.tx, &self.user, result.ok(), result.err().cloned())).into_pyobject(py)
    }

    fn __eq__(&self, py: Python<'_>, other: &Self) -> PyResult<bool> {
        self.__reduce__(py)?.eq(other.__reduce__(py)?)
    }

    fn __hash__(&self, py: Python<'_>) -> PyResult<isize> {
        PyBytes::new(py, &self.tx).hash()
    }

    fn __repr__(&self, py: Python<'_>) -> PyResult<String> {
        let result = match self.result(py) {
            Ok(place) => format!("place={}", place.get().__repr__(py)?),
            Err(error) => format!("error={}", error.value(py).repr()?),
        };
        Ok(format!("Outcome(tx={}, user={}, {result})", self.tx(py)?, self.user.bind(py).repr()?))
    }
}

#[pyclass(frozen, eq, hash, module = "ordain")]
#[derive(PartialEq, Hash)]
pub(crate) struct Transaction {
    tx: Id,
    #[pyo3(get)]
    order: u64,
    #[pyo3(get)]
    ts_ns: u64,
    #[pyo3(get)]
    sender: Option<u64>,
    #[pyo3(get)]
    data: Vec<u8>,
    parts: Parts,
    bookmark: Bookmark,
}

impl Transaction {
    /// What its random numbers are derived from.
    pub(crate) const fn seed(&self) -> (ordain::TxId, ordain::Timestamp) {
        (ordain::TxId::new(self.tx), ordain::Timestamp::new(self.ts_ns))
    }
}

impl From<&ordain::Transaction<'_>> for Transaction {
    fn from(found: &ordain::Transaction<'_>) -> Self {
        Self {
            tx: found.tx.bytes(),
            order: found.order.get(),
            ts_ns: found.ts.get(),
            sender: found.sender.map(|sender| sender.get()),
            data: found.data.to_vec(),
            parts: found.parts().map(|(id, seq)| (id.get(), seq.get(), Vec::new())).collect(),
            bookmark: found.bookmark(),
        }
    }
}

pub(crate) fn transactions(batch: &ordain::Batch) -> Vec<Transaction> {
    batch.iter().map(|found| Transaction::from(&found)).collect()
}

#[pymethods]
impl Transaction {
    #[new]
    fn new(py: Python<'_>, fields: (Id, u64, u64, Option<u64>, Vec<u8>, Parts), bookmark: &str) -> PyResult<Self> {
        let (tx, order, ts_ns, sender, data, parts) = fields;
        Ok(Self { tx, order, ts_ns, sender, data, parts, bookmark: self::bookmark(py, bookmark)? })
    }

    #[getter]
    fn tx<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        uuid(py, TxId::new(self.tx))
    }

    #[getter]
    fn ticket(&self) -> String {
        Ticket::new(
            (self.order, self.ts_ns, TxId::new(self.tx)),
            self.sender.unwrap_or(0),
            self.parts.iter().map(|(id, ..)| *id),
        )
        .to_string()
    }

    #[getter]
    fn seq(&self) -> u64 {
        self.bookmark.position().seq.get()
    }

    #[getter]
    fn parts<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyTuple>> {
        parts(py, &self.parts)
    }

    #[getter]
    fn bookmark(&self) -> String {
        self.bookmark.to_string()
    }

    fn __reduce__<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyTuple>> {
        let fields = (self.tx, self.order, self.ts_ns, self.sender, &self.data, self.parts.clone());
        (py.get_type::<Self>(), (fields, self.bookmark())).into_pyobject(py)
    }

    fn __repr__(&self, py: Python<'_>) -> PyResult<String> {
        let data = PyBytes::new(py, &self.data).repr()?;
        Ok(format!("Transaction(tx={}, order={}, seq={}, data={data})", self.tx(py)?, self.order, self.seq()))
    }
}

#[pyclass(frozen, module = "ordain")]
pub(crate) struct Batch {
    #[pyo3(get)]
    transactions: Py<PyTuple>,
    bookmark: Bookmark,
}

impl Batch {
    pub(crate) fn of(py: Python<'_>, batch: &ordain::Batch) -> PyResult<Self> {
        Ok(Self { transactions: PyTuple::new(py, transactions(batch))?.unbind(), bookmark: batch.bookmark() })
    }
}

#[pymethods]
impl Batch {
    #[new]
    fn new(py: Python<'_>, transactions: Py<PyTuple>, bookmark: &str) -> PyResult<Self> {
        Ok(Self { transactions, bookmark: self::bookmark(py, bookmark)? })
    }

    #[getter]
    fn position<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        let position = self.bookmark.position();
        Imports::get(py)?.position.bind(py).call1((position.instance.get(), position.seq.get()))
    }

    #[getter]
    fn bookmark(&self) -> String {
        self.bookmark.to_string()
    }

    fn __len__(&self, py: Python<'_>) -> usize {
        self.transactions.bind(py).len()
    }

    fn __iter__<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyIterator>> {
        self.transactions.bind(py).try_iter()
    }

    fn __reduce__<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyTuple>> {
        (py.get_type::<Self>(), (&self.transactions, self.bookmark())).into_pyobject(py)
    }

    fn __eq__(&self, py: Python<'_>, other: &Self) -> PyResult<bool> {
        self.__reduce__(py)?.eq(other.__reduce__(py)?)
    }

    fn __hash__(&self, py: Python<'_>) -> PyResult<isize> {
        self.position(py)?.hash()
    }

    fn __repr__(&self, py: Python<'_>) -> PyResult<String> {
        Ok(format!("Batch({} transactions, position={})", self.__len__(py), self.position(py)?))
    }
}
