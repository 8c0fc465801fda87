//! `Outcomes`.
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::path::PathBuf;

use ordain_binding::ordain::{self, NodeId, Question, Span};
use ordain_binding::shared::SharedOutcomes;
use ordain_binding::{Error, Reopening, Result};
use pyo3::prelude::*;

use crate::calls::{blocking, check_signals, connector, or_raise};
use crate::client::bytes;
use crate::convert::{self, Imports, exception, number_or, span_of_seconds};

/// The id of a question, with its outcome or its error.
type Ended = (u32, Vec<u8>, Option<PyErr>);

fn question(py: Python<'_>, found: Option<Question>) -> PyResult<Option<Bound<'_, PyAny>>> {
    found.map(|found| Imports::get(py)?.question.bind(py).call1((found.order.get(), found.number))).transpose()
}

#[pyclass(frozen, subclass, module = "ordain._native")]
pub(crate) struct Outcomes(Reopening<SharedOutcomes>);

impl Outcomes {
    fn with<R>(&self, call: impl FnOnce(&mut ordain::Outcomes) -> Result<R>) -> Result<R> {
        self.0.get()?.with(call)
    }
}

#[pymethods]
impl Outcomes {
    #[new]
    #[pyo3(signature = (servers, key, participant = None))]
    fn new(servers: &Bound<'_, PyAny>, key: PathBuf, participant: Option<&Bound<'_, PyAny>>) -> PyResult<Self> {
        let id = participant.map(|id| convert::number(id, "participant").map(NodeId::new)).transpose()?;
        let connector = connector(servers, &key, None)?;
        blocking(servers.py(), || Reopening::open(move || SharedOutcomes::open(&connector, id))).map(Self)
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
        // The question has the timeout, so the wait needs none.
        let outcome = blocking(participant.py(), || self.0.get()?.take(id, Span::new(u64::MAX), check_signals));
        if outcome.is_err() {
            self._cancel(id);
        }
        outcome
    }

    #[pyo3(signature = (ticket, outcome, *, number = None))]
    fn give(&self, ticket: &str, outcome: &Bound<'_, PyAny>, number: Option<&Bound<'_, PyAny>>) -> PyResult<()> {
        let outcome = bytes(outcome)?;
        let number = number_or(number, "number", 0)?;
        or_raise(outcome.py(), self.with(|outcomes| Ok(outcomes.give(&ticket.parse()?, number, outcome.as_bytes())?)))
    }

    /// The next turn sends it.
    fn _queue(&self, ticket: &str, outcome: &Bound<'_, PyAny>, number: &Bound<'_, PyAny>) -> PyResult<()> {
        let outcome = bytes(outcome)?;
        let number = convert::number(number, "number")?;
        let result = self.with(|outcomes| {
            let queued = outcomes.queue(&ticket.parse()?, number, Ok(outcome.as_bytes()));
            let checked = outcomes.check();
            Ok(queued.and(checked)?)
        });
        or_raise(outcome.py(), result)
    }

    fn _flush(&self, py: Python<'_>) -> PyResult<()> {
        let Some(shared) = self.0.opened() else { return Ok(()) };
        or_raise(py, shared.with(|outcomes| Ok(outcomes.give_all([])?)))
    }

    #[pyo3(signature = (*, timeout = None))]
    fn next_question<'py>(&self, py: Python<'py>, timeout: Option<f64>) -> PyResult<Option<Bound<'py, PyAny>>> {
        let wait = span_of_seconds(py, timeout)?;
        question(py, blocking(py, || self.0.get()?.next_question(wait, check_signals))?)
    }

    fn close(&self, py: Python<'_>) {
        if let Some(shared) = self.0.stop_reopening() {
            py.detach(|| shared.close());
        }
    }

    fn _ask(
        &self,
        ticket: &str,
        participant: &Bound<'_, PyAny>,
        number: Option<&Bound<'_, PyAny>>,
        timeout: Option<f64>,
    ) -> PyResult<u32> {
        let py = participant.py();
        let id = NodeId::new(convert::number(participant, "participant")?);
        let number = number_or(number, "number", 0)?;
        let timeout = span_of_seconds(py, timeout)?;
        or_raise(py, self.with(|outcomes| Ok(outcomes.ask(&ticket.parse()?, id, number, timeout)?)))
    }

    fn _cancel(&self, id: u32) {
        if let Some(shared) = self.0.opened() {
            shared.cancel(id);
        }
    }

    fn _question<'py>(&self, py: Python<'py>) -> PyResult<Option<Bound<'py, PyAny>>> {
        question(py, or_raise(py, self.with(|outcomes| Ok(outcomes.next_question()?)))?)
    }

    fn _attach(&self, py: Python<'_>) -> PyResult<i32> {
        or_raise(py, self.0.get().and_then(SharedOutcomes::leave_to_caller))?;
        or_raise(py, self.with(|outcomes| Ok(outcomes.as_fd().as_raw_fd())))
    }

    fn _turn(&self, py: Python<'_>) -> PyResult<(Vec<Ended>, bool, Option<f64>)> {
        let (ended, has_question, sleep) = blocking(py, || {
            self.with(|outcomes| {
                outcomes.poll(Span::default())?;
                let ended: Vec<_> = std::iter::from_fn(|| outcomes.next_outcome()).collect();
                Ok((ended, outcomes.has_question(), outcomes.sleep_max()))
            })
        })?;
        let ended = ended.into_iter().map(|(id, result)| match result {
            Ok(outcome) => (id, outcome, None),
            Err(error) => (id, Vec::new(), Some(exception(py, &Error::from(error)))),
        });
        Ok((ended.collect(), has_question, sleep.map(|sleep| sleep.as_secs_f64())))
    }
}
