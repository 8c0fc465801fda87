//! `Registry`.
use std::path::PathBuf;

use ordain_binding::ordain::{self, BacklogState, NodeId, ParticipantSeq};
use ordain_binding::shared::Exclusive;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::PyType;

use crate::calls::{blocking, check, returned};
use crate::convert::{connector, named, number, options};

fn backlog(py: Python<'_>, state: BacklogState) -> PyResult<Bound<'_, PyAny>> {
    static BACKLOG: PyOnceLock<Py<PyType>> = PyOnceLock::new();
    let BacklogState { id, acked, last, bytes, quota, oldest, .. } = state;
    named(py, &BACKLOG, "Backlog")?.call1((id.get(), acked.get(), last.get(), bytes, quota, oldest.map(|ts| ts.get())))
}

#[pyclass(frozen, subclass, module = "ordain._native")]
pub(crate) struct Registry(Exclusive<ordain::Registry>);

#[pymethods]
impl Registry {
    #[new]
    #[pyo3(signature = (servers, key, *, timeout = 5.0, instance = None))]
    fn new(
        servers: &Bound<'_, PyAny>,
        key: PathBuf,
        timeout: f64,
        instance: Option<&Bound<'_, PyAny>>,
    ) -> PyResult<Self> {
        let (timeout, connector) = (options(servers.py(), timeout, 1)?.timeout, connector(servers, &key, instance)?);
        returned(servers.py(), Exclusive::open(timeout, || Ok(connector.reader(timeout)?.into()))).map(Self)
    }

    #[pyo3(signature = (participant, quota = None))]
    fn add<'py>(
        &self,
        participant: &Bound<'py, PyAny>,
        quota: Option<&Bound<'_, PyAny>>,
    ) -> PyResult<Bound<'py, PyAny>> {
        let (py, id) = (participant.py(), NodeId::new(number(participant, "participant")?));
        let quota = quota.map(|quota| number(quota, "quota")).transpose()?;
        backlog(py, blocking(py, || self.0.call(check, |registry| Ok(registry.add(id, quota)?)))?)
    }

    fn ack<'py>(&self, participant: &Bound<'py, PyAny>, seq: &Bound<'_, PyAny>) -> PyResult<Bound<'py, PyAny>> {
        let (py, id) = (participant.py(), NodeId::new(number(participant, "participant")?));
        let seq = ParticipantSeq::new(number(seq, "seq")?);
        backlog(py, blocking(py, || self.0.call(check, |registry| Ok(registry.ack(id, seq)?)))?)
    }

    fn remove(&self, participant: &Bound<'_, PyAny>) -> PyResult<()> {
        let id = NodeId::new(number(participant, "participant")?);
        blocking(participant.py(), || self.0.call(check, |registry| Ok(registry.remove(id)?)))
    }

    fn list<'py>(&self, py: Python<'py>) -> PyResult<Vec<Bound<'py, PyAny>>> {
        let states = blocking(py, || self.0.call(check, |registry| Ok(registry.list()?)))?;
        states.into_iter().map(|state| backlog(py, state)).collect()
    }

    fn close(&self) {
        self.0.close();
    }
}
