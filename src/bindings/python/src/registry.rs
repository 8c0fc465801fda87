//! `Registry`.
use std::path::PathBuf;

use ordain_binding::Reopening;
use ordain_binding::ordain::{self, BacklogState, CursorId, NodeId, ParticipantSeq};
use ordain_binding::shared::Exclusive;
use pyo3::prelude::*;

use crate::calls::{blocking, check_signals, connector, or_raise};
use crate::convert::{Imports, number, options, span_of_seconds};

fn backlog(py: Python<'_>, state: BacklogState) -> PyResult<Bound<'_, PyAny>> {
    let BacklogState { id, acked, last, bytes, quota, oldest, .. } = state;
    Imports::get(py)?.backlog.bind(py).call1((
        id.get(),
        acked.get(),
        last.get(),
        bytes,
        quota,
        oldest.map(|ts| ts.get()),
    ))
}

fn cursor(py: Python<'_>, state: BacklogState) -> PyResult<Bound<'_, PyAny>> {
    let BacklogState { cursor, acked, last, bytes, quota, oldest, drop_after, .. } = state;
    let id = cursor.participant().map(NodeId::get);
    let oldest = oldest.map(|ts| ts.get());
    let seconds = drop_after.map(|span| span.get() as f64 / 1e9);
    Imports::get(py)?.cursor.bind(py).call1((id, cursor.name(), acked.get(), last.get(), bytes, quota, oldest, seconds))
}

pub(crate) fn cursor_id(py: Python<'_>, participant: Option<&Bound<'_, PyAny>>, name: &str) -> PyResult<CursorId> {
    or_raise(py, ordain_binding::cursor_id(participant.map(|id| number(id, "participant")).transpose()?, name))
}

#[pyclass(frozen, subclass, module = "ordain._native")]
pub(crate) struct Registry(Reopening<Exclusive<ordain::Registry>>);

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
        let timeout = options(servers.py(), timeout, 1)?.timeout;
        let connector = connector(servers, &key, instance)?;
        let open = move || Exclusive::open(timeout, || Ok(connector.reader(timeout)?.into()));
        or_raise(servers.py(), Reopening::open(open)).map(Self)
    }

    #[pyo3(signature = (participant, quota = None))]
    fn add<'py>(
        &self,
        participant: &Bound<'py, PyAny>,
        quota: Option<&Bound<'_, PyAny>>,
    ) -> PyResult<Bound<'py, PyAny>> {
        let py = participant.py();
        let id = NodeId::new(number(participant, "participant")?);
        let quota = quota.map(|quota| number(quota, "quota")).transpose()?;
        backlog(py, blocking(py, || self.0.get()?.call(check_signals, |registry| Ok(registry.add(id, quota)?)))?)
    }

    fn ack<'py>(&self, participant: &Bound<'py, PyAny>, seq: &Bound<'_, PyAny>) -> PyResult<Bound<'py, PyAny>> {
        let py = participant.py();
        let id = NodeId::new(number(participant, "participant")?);
        let seq = ParticipantSeq::new(number(seq, "seq")?);
        backlog(py, blocking(py, || self.0.get()?.call(check_signals, |registry| Ok(registry.ack(id, seq)?)))?)
    }

    fn remove(&self, participant: &Bound<'_, PyAny>) -> PyResult<()> {
        let id = NodeId::new(number(participant, "participant")?);
        blocking(participant.py(), || self.0.get()?.call(check_signals, |registry| Ok(registry.remove(id)?)))
    }

    fn list<'py>(&self, py: Python<'py>) -> PyResult<Vec<Bound<'py, PyAny>>> {
        let states = blocking(py, || self.0.get()?.call(check_signals, |registry| Ok(registry.list()?)))?;
        states.into_iter().map(|state| backlog(py, state)).collect()
    }

    #[pyo3(signature = (participant, name, *, after = None, quota = None, drop_after = None))]
    fn add_cursor<'py>(
        &self,
        py: Python<'py>,
        participant: Option<&Bound<'_, PyAny>>,
        name: &str,
        after: Option<&Bound<'_, PyAny>>,
        quota: Option<&Bound<'_, PyAny>>,
        drop_after: Option<f64>,
    ) -> PyResult<Bound<'py, PyAny>> {
        let options = ordain_binding::cursor_options(
            after.map(|after| number(after, "after")).transpose()?,
            quota.map(|quota| number(quota, "quota")).transpose()?,
            drop_after.map(|seconds| span_of_seconds(py, Some(seconds))).transpose()?,
        );
        let id = cursor_id(py, participant, name)?;
        cursor(
            py,
            blocking(py, || self.0.get()?.call(check_signals, |registry| Ok(registry.add_cursor(id, options)?)))?,
        )
    }

    fn ack_cursor<'py>(
        &self,
        participant: Option<&Bound<'_, PyAny>>,
        name: &str,
        seq: &Bound<'py, PyAny>,
    ) -> PyResult<Bound<'py, PyAny>> {
        let py = seq.py();
        let seq = ParticipantSeq::new(number(seq, "seq")?);
        let id = cursor_id(py, participant, name)?;
        cursor(py, blocking(py, || self.0.get()?.call(check_signals, |registry| Ok(registry.ack_cursor(id, seq)?)))?)
    }

    fn remove_cursor(&self, py: Python<'_>, participant: Option<&Bound<'_, PyAny>>, name: &str) -> PyResult<()> {
        let id = cursor_id(py, participant, name)?;
        blocking(py, || self.0.get()?.call(check_signals, |registry| Ok(registry.remove_cursor(id)?)))
    }

    fn cursors<'py>(&self, py: Python<'py>) -> PyResult<Vec<Bound<'py, PyAny>>> {
        let states = blocking(py, || self.0.get()?.call(check_signals, |registry| Ok(registry.cursors()?)))?;
        states.into_iter().map(|state| cursor(py, state)).collect()
    }

    fn close(&self) {
        if let Some(registry) = self.0.stop_reopening() {
            registry.close();
        }
    }
}
