//! `Subscription` and `Reader`, and the transactions that they return.
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::path::PathBuf;

use ordain_binding::ordain::{self, Instance, Lookup, NodeId, OrderNo, ParticipantSeq, Position};
use ordain_binding::{Query, next_batch};
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::{PyBytes, PyIterator, PyTuple, PyType};

use crate::client::parts;
use crate::convert::{configured, named, number, number_or, tx_id, uuid, wait, wrong_type};
use crate::shared::Shared;

#[pyclass(frozen, module = "ordain")]
pub(crate) struct Transaction {
    id: ordain::TxId,
    #[pyo3(get)]
    order: u64,
    #[pyo3(get)]
    ts_ns: u64,
    #[pyo3(get)]
    seq: u64,
    #[pyo3(get)]
    sender: Option<u64>,
    #[pyo3(get)]
    data: Py<PyBytes>,
    places: Vec<(NodeId, ParticipantSeq)>,
}

#[pymethods]
impl Transaction {
    #[getter]
    fn tx<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        uuid(py, self.id)
    }

    #[getter]
    fn parts<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyTuple>> {
        parts(py, self.places.iter().map(|(id, seq)| Ok((id.get(), seq.get(), PyTuple::empty(py)))))
    }

    fn __repr__(&self, py: Python<'_>) -> PyResult<String> {
        Ok(format!("Transaction(tx={}, order={}, seq={}, data={})", self.tx(py)?, self.order, self.seq, self.data))
    }
}

fn transactions(py: Python<'_>, batch: &ordain::Batch) -> Vec<Transaction> {
    let owned = |found: ordain::Transaction<'_>| Transaction {
        id: found.tx,
        order: found.order.get(),
        ts_ns: found.ts.get(),
        seq: found.seq.get(),
        sender: found.sender.map(|sender| sender.get()),
        data: PyBytes::new(py, found.data).unbind(),
        places: found.parts().collect(),
    };
    batch.iter().map(owned).collect()
}

#[pyclass(frozen, module = "ordain")]
pub(crate) struct Batch {
    #[pyo3(get)]
    transactions: Py<PyTuple>,
    #[pyo3(get)]
    position: Py<PyAny>,
}

#[pymethods]
impl Batch {
    fn __len__(&self, py: Python<'_>) -> usize {
        self.transactions.bind(py).len()
    }

    fn __iter__<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyIterator>> {
        self.transactions.bind(py).try_iter()
    }
}

fn position(value: &Bound<'_, PyAny>) -> PyResult<Position> {
    let pair: (Bound<'_, PyAny>, Bound<'_, PyAny>) =
        value.extract().map_err(|_| wrong_type(value, "position", "an ordain.Position"))?;
    Ok(Position::new(Instance::new(number(&pair.0, "instance")?), ParticipantSeq::new(number(&pair.1, "seq")?)))
}

#[pyclass(frozen, subclass, module = "ordain._native")]
pub(crate) struct Subscription(Shared<ordain::Subscription>);

#[pymethods]
impl Subscription {
    #[new]
    #[pyo3(signature = (servers, key, participant, position = None))]
    fn new(
        servers: &Bound<'_, PyAny>,
        key: PathBuf,
        participant: &Bound<'_, PyAny>,
        position: Option<&Bound<'_, PyAny>>,
    ) -> PyResult<Self> {
        let (id, from) = (NodeId::new(number(participant, "participant")?), position.map(self::position).transpose()?);
        let (cluster, _) = configured(servers, &key, 1.0, 1)?;
        Shared::open(servers.py(), || Ok(ordain::Subscription::open(cluster, id, from.unwrap_or(Position::START))?))
            .map(Self)
    }

    fn _next_batch(&self, most: &Bound<'_, PyAny>, timeout: Option<f64>) -> PyResult<Batch> {
        static POSITION: PyOnceLock<Py<PyType>> = PyOnceLock::new();
        let py = most.py();
        let (most, wait) = (number(most, "most")?, wait(py, timeout)?);
        let batch = self.0.slow(py, |feed| next_batch(feed, most, wait))?;
        let position =
            named(py, &POSITION, "Position")?.call1((batch.position().instance.get(), batch.position().seq.get()))?;
        Ok(Batch { transactions: PyTuple::new(py, transactions(py, &batch))?.unbind(), position: position.unbind() })
    }

    fn ack(&self, position: &Bound<'_, PyAny>) -> PyResult<()> {
        let through = self::position(position)?;
        self.0.quick(position.py(), |feed| {
            feed.ack(through);
            Ok(())
        })
    }

    fn silence(&self, py: Python<'_>) -> PyResult<f64> {
        self.0.quick(py, |feed| Ok(feed.silence().get() as f64 / 1e9))
    }

    fn fileno(&self, py: Python<'_>) -> PyResult<i32> {
        self.0.quick(py, |feed| Ok(feed.as_fd().as_raw_fd()))
    }

    fn sleep_max(&self, py: Python<'_>) -> PyResult<f64> {
        self.0.quick(py, |feed| Ok(feed.sleep_max().as_secs_f64()))
    }

    fn close(&self, py: Python<'_>) -> PyResult<()> {
        self.0.close(py)
    }
}

#[pyclass(frozen, subclass, module = "ordain._native")]
pub(crate) struct Reader(Shared<ordain::Reader>);

impl Reader {
    fn query(&self, py: Python<'_>, lookup: Lookup, limit: Option<&Bound<'_, PyAny>>) -> PyResult<Vec<Transaction>> {
        let query = Query { lookup, limit: number_or(limit, "limit", 1_000)? };
        Ok(transactions(py, &self.0.slow(py, |reader| query.run(reader))?))
    }
}

#[pymethods]
impl Reader {
    #[new]
    #[pyo3(signature = (servers, key, *, timeout = 5.0))]
    fn new(servers: &Bound<'_, PyAny>, key: PathBuf, timeout: f64) -> PyResult<Self> {
        let (cluster, options) = configured(servers, &key, timeout, 1)?;
        Shared::open(servers.py(), || Ok(ordain::Reader::new(cluster, None, options.timeout)?)).map(Self)
    }

    fn tx(&self, tx: &Bound<'_, PyAny>) -> PyResult<Option<Transaction>> {
        Ok(self.query(tx.py(), Lookup::Tx(tx_id(tx)?), None)?.pop())
    }

    #[pyo3(signature = (participant, first = None, limit = None))]
    fn participant(
        &self,
        participant: &Bound<'_, PyAny>,
        first: Option<&Bound<'_, PyAny>>,
        limit: Option<&Bound<'_, PyAny>>,
    ) -> PyResult<Vec<Transaction>> {
        let (id, first) = (NodeId::new(number(participant, "participant")?), number_or(first, "first", 0)?);
        self.query(participant.py(), Lookup::Participant(id, ParticipantSeq::new(first)), limit)
    }

    #[pyo3(signature = (first = None, limit = None))]
    fn order(
        &self,
        py: Python<'_>,
        first: Option<&Bound<'_, PyAny>>,
        limit: Option<&Bound<'_, PyAny>>,
    ) -> PyResult<Vec<Transaction>> {
        self.query(py, Lookup::Order(OrderNo::new(number_or(first, "first", 0)?)), limit)
    }

    fn close(&self, py: Python<'_>) -> PyResult<()> {
        self.0.close(py)
    }
}
