//! `_Wait`: the steps of a fresh read, which `ordain._fresh` takes.
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use ordain_binding::serve::{Row, SqlStep, SqlWait};
use ordain_binding::{Error, Result, catch};
use pyo3::prelude::*;

use crate::calls::{blocking, or_raise};

/// Only `sleep` releases the GIL, and it takes no shared lock. So no such lock is held during a fork.
#[pyclass(name = "_Wait", module = "ordain._native")]
pub(crate) struct Wait {
    /// `None` once it is closed.
    wait: Mutex<Option<SqlWait>>,
    #[pyo3(get)]
    is_done: bool,
}

impl Wait {
    pub(crate) const fn new(wait: SqlWait) -> Self {
        Self { wait: Mutex::new(Some(wait)), is_done: false }
    }

    fn with<R>(&mut self, call: impl FnOnce(&mut SqlWait) -> Result<R>) -> Result<R> {
        let wait = self.wait.get_mut().unwrap_or_else(PoisonError::into_inner);
        let wait = wait.as_mut().ok_or_else(|| Error::argument("this wait has ended"))?;
        catch(|| call(wait))
    }
}

#[pymethods]
impl Wait {
    fn step(&mut self, py: Python<'_>) -> PyResult<Option<&'static str>> {
        match or_raise(py, self.with(SqlWait::step))? {
            SqlStep::Query(query) => return Ok(Some(query)),
            SqlStep::Sleep => {}
            SqlStep::Done => self.is_done = true,
        }
        Ok(None)
    }

    fn on_rows(&mut self, py: Python<'_>, rows: Vec<Row>) -> PyResult<()> {
        or_raise(py, self.with(|wait| wait.on_rows(rows)))
    }

    fn sleep(&mut self, py: Python<'_>) -> PyResult<()> {
        blocking(py, || self.with(SqlWait::sleep))
    }

    fn socket(&mut self, py: Python<'_>) -> PyResult<Option<i32>> {
        or_raise(py, self.with(|wait| Ok(wait.socket())))
    }

    fn sleep_max(&mut self, py: Python<'_>) -> PyResult<f64> {
        let span = or_raise(py, self.with(|wait| Ok(wait.sleep_max())))?;
        Ok(Duration::from_nanos(span.get()).as_secs_f64())
    }

    fn close(&mut self) {
        self.wait = Mutex::new(None);
    }
}
