//! `Outcomes`.
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::path::PathBuf;

use ordain_binding::Error;
use ordain_binding::ordain::{NodeId, Question, Span};
use ordain_binding::shared::SharedOutcomes;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::PyType;

use crate::calls::{blocking, check, connector, returned};
use crate::client::bytes;
use crate::convert::{self, exception, named, number_or, wait};

/// The id of a question, with its outcome or its error.
type Ended = (u32, Vec<u8>, Option<PyErr>);

fn question(py: Python<'_>, found: Option<Question>) -> PyResult<Option<Bound<'_, PyAny>>> {
    static QUESTION: PyOnceLock<Py<PyType>> = PyOnceLock::new();
    found.map(|it| named(py, &QUESTION, "Question")?.call1((it.order.get(), it.number))).transpose()
}

#[pyclass(frozen, subclass, module = "ordain._native")]
pub(crate) struct Outcomes(SharedOutcomes);

#[pymethods]
impl Outcomes {
    #[new]
    #[pyo3(signature = (servers, key, participant = None))]
    fn new(servers: &Bound<'_, PyAny>, key: PathBuf, participant: Option<&Bound<'_, PyAny>>) -> PyResult<Self> {
        let id = participant.map(|id| convert::number(id, "participant").map(NodeId::new)).transpose()?;
        let connector = connector(servers, &key, None)?;
        blocking(servers.py(), || SharedOutcomes::open(&connector, id)).map(Self)
    }

    #[pyo3(signature = (ticket, participant, *, number = None, timeout = None))]
    fn wait(
        &self,
        ticket: &str,
        participant: &Bound<'_, PyAny>,
        number: Option<&Bound<'_, PyAny>>,
        timeout: Option<f64>,
    ) -> PyResult<Option<Vec<u8>>> {
        let id = self._ask(ticket, participant, number, timeout)?;
        blocking(participant.py(), || self.0.take(id, Span::new(u64::MAX), check)).inspect_err(|_| self.0.cancel(id))
    }

    #[pyo3(signature = (ticket, outcome, *, number = None))]
    fn give(&self, ticket: &str, outcome: &Bound<'_, PyAny>, number: Option<&Bound<'_, PyAny>>) -> PyResult<()> {
        let (outcome, number) = (bytes(outcome)?, number_or(number, "number", 0)?);
        returned(outcome.py(), self.0.with(|it| Ok(it.give(&ticket.parse()?, number, outcome.as_bytes())?)))
    }

    /// The next turn sends it.
    fn _queue(&self, ticket: &str, outcome: &Bound<'_, PyAny>, number: &Bound<'_, PyAny>) -> PyResult<()> {
        let (outcome, number) = (bytes(outcome)?, convert::number(number, "number")?);
        returned(
            outcome.py(),
            self.0.with(|it| Ok(it.queue(&ticket.parse()?, number, Ok(outcome.as_bytes())).and(it.check())?)),
        )
    }

    fn _flush(&self, py: Python<'_>) -> PyResult<()> {
        returned(py, self.0.with(|it| Ok(it.give_all([])?)))
    }

    #[pyo3(signature = (*, timeout = None))]
    fn next_question<'py>(&self, py: Python<'py>, timeout: Option<f64>) -> PyResult<Option<Bound<'py, PyAny>>> {
        let wait = wait(py, timeout)?;
        question(py, blocking(py, || self.0.next_question(wait, check))?)
    }

    fn close(&self, py: Python<'_>) {
        py.detach(|| self.0.close());
    }

    fn _ask(
        &self,
        ticket: &str,
        participant: &Bound<'_, PyAny>,
        number: Option<&Bound<'_, PyAny>>,
        timeout: Option<f64>,
    ) -> PyResult<u32> {
        let (py, id) = (participant.py(), NodeId::new(convert::number(participant, "participant")?));
        let (number, timeout) = (number_or(number, "number", 0)?, wait(py, timeout)?);
        returned(py, self.0.with(|it| Ok(it.ask(&ticket.parse()?, id, number, timeout)?)))
    }

    fn _cancel(&self, id: u32) {
        self.0.cancel(id);
    }

    fn _question<'py>(&self, py: Python<'py>) -> PyResult<Option<Bound<'py, PyAny>>> {
        question(py, returned(py, self.0.with(|it| Ok(it.next_question()?)))?)
    }

    fn _attach(&self, py: Python<'_>) -> PyResult<i32> {
        returned(py, self.0.leave_to_caller().and_then(|()| self.0.with(|it| Ok(it.as_fd().as_raw_fd()))))
    }

    fn _turn(&self, py: Python<'_>) -> PyResult<(Vec<Ended>, bool, Option<f64>)> {
        let (ended, has_question, sleep) = blocking(py, || {
            self.0.with(|it| {
                it.poll(Span::default())?;
                Ok((Vec::from_iter(std::iter::from_fn(|| it.next_outcome())), it.has_question(), it.sleep_max()))
            })
        })?;
        let ended = ended.into_iter().map(|(id, result)| match result {
            Ok(outcome) => (id, outcome, None),
            Err(error) => (id, Vec::new(), Some(exception(py, &Error::from(error)))),
        });
        Ok((ended.collect(), has_question, sleep.map(|sleep| sleep.as_secs_f64())))
    }
}
