//! `_serve`: runs a replica on the host that `ordain._serve` makes of a connection and a function.
use std::path::PathBuf;

use ordain_binding::ordain::{self, NodeId};
use ordain_binding::serve::{End, Host, Verdict, serve};
use ordain_binding::{Code, Error, Result};
use pyo3::exceptions::PyException;
use pyo3::prelude::*;

use crate::calls::{blocking, check, connector};
use crate::convert::{number, wait};
use crate::results::Transaction;

struct PyHost {
    host: Py<PyAny>,
    /// What has been raised to end the program, such as `KeyboardInterrupt`.
    exit: Option<PyErr>,
}

impl PyHost {
    fn call<R>(&mut self, method: impl FnOnce(&Bound<'_, PyAny>) -> PyResult<R>) -> Result<R> {
        Python::attach(|py| {
            method(self.host.bind(py)).map_err(|raised| {
                let is_exit = !raised.is_instance_of::<PyException>(py);
                let error = Error::new(if is_exit { Code::Interrupted } else { Code::Store }, &raised);
                self.exit = self.exit.take().or(is_exit.then_some(raised));
                error
            })
        })
    }
}

/// How the function has ended: its verdict, result, the participant that it waits for, and its exception's text,
/// SQLSTATE and SQLite code. The SQLSTATE is `None` for an exception of its own.
type Applied = (Option<Vec<u8>>, Option<Vec<u8>>, Option<u32>, String, Option<String>, i32);

impl Host for PyHost {
    fn execute(&mut self, sql: &str) -> Result<i64> {
        self.call(|host| host.call_method1("execute", (sql,))?.extract())
    }

    fn query(&mut self, sql: &str) -> Result<Option<String>> {
        self.call(|host| host.call_method1("query", (sql,))?.extract())
    }

    fn finish(&mut self, commits: bool) -> Result<()> {
        self.call(|host| host.call_method1("finish", (commits,)).map(drop))
    }

    fn apply(&mut self, transaction: &ordain::Transaction<'_>, verdicts: &[Verdict]) -> Result<(Option<Vec<u8>>, End)> {
        let verdicts: Vec<_> =
            verdicts.iter().map(|(id, it)| (id.get(), it.as_ref().ok(), it.as_ref().err())).collect();
        let applied: Applied =
            self.call(|host| host.call_method1("apply", (Transaction::from(transaction), verdicts))?.extract())?;
        let (verdict, result, lacks, text, sql_state, sqlite_code) = applied;
        let end = match (lacks, result, sql_state) {
            (Some(participant), ..) => End::Lacks(NodeId::new(participant)),
            (_, Some(result), _) => End::Returned(result),
            (.., Some(sql_state)) => End::Fault(text, sql_state, sqlite_code),
            _ => End::Raised(text),
        };
        Ok((verdict, end))
    }

    fn goes_on(&mut self) -> Result<bool> {
        check().and_then(|()| self.call(|host| host.call_method0("goes_on")?.extract()))
    }
}

#[pyfunction]
pub(crate) fn _serve(
    servers: &Bound<'_, PyAny>,
    key: PathBuf,
    participant: &Bound<'_, PyAny>,
    replica: &str,
    keep_results: f64,
    host: Py<PyAny>,
) -> PyResult<()> {
    let (py, mut host) = (servers.py(), PyHost { host, exit: None });
    let (id, keep, connector) =
        (number(participant, "participant")?, wait(py, Some(keep_results))?, connector(servers, &key, None)?);
    let served = blocking(py, || serve(&connector, (id, replica), keep, &mut host));
    host.exit.map_or(served, Err)
}
