//! `_serve`: runs a replica on the host that `ordain._serve` makes of a connection and a function.
use std::path::PathBuf;

use ordain_binding::ordain::{self, NodeId, OrderNo};
use ordain_binding::serve::{
    Cause, Exception, Host, OnFailure, Options, Row, Sql, Statement, Statements, Stored, Value, draw, ends_transaction,
    give_verdict, is_about_rows, serve, verdict_of, warn,
};
use ordain_binding::{Error, Received};
use pyo3::intern;
use pyo3::prelude::*;
use pyo3::types::{PyByteArray, PyBytes, PyDict, PyFloat, PyInt, PyString, PyTuple};

use crate::calls::{blocking, check_signals, connector, or_raise};
use crate::convert::{number, span_of_seconds, wrong_type};
use crate::results::Transaction;

#[pyclass(name = "_Verdicts", module = "ordain._native")]
pub(crate) struct Verdicts(ordain_binding::Verdicts);

#[pymethods]
impl Verdicts {
    #[staticmethod]
    fn by_hand(
        own: &Bound<'_, PyAny>,
        participants: Vec<Bound<'_, PyAny>>,
        verdicts: &Bound<'_, PyDict>,
    ) -> PyResult<Self> {
        let participants = participants.iter().map(participant_id).collect::<PyResult<_>>()?;
        let mut received = Vec::new();
        for (participant, verdict) in verdicts {
            let verdict = if verdict.is_none() {
                Received::Absent
            } else {
                let bytes = verdict.cast::<PyBytes>();
                let bytes = bytes.map_err(|_| wrong_type(&verdict, "a verdict", "bytes or None"))?;
                Received::Given(bytes.as_bytes().to_vec())
            };
            received.push((participant_id(&participant)?, verdict));
        }
        let made = ordain_binding::Verdicts::by_hand(participant_id(own)?, participants, received);
        or_raise(own.py(), made.map_err(Error::argument)).map(Self)
    }

    fn participant(&self) -> u32 {
        self.0.participant().get()
    }

    fn give(&mut self, py: Python<'_>, verdict: &[u8]) -> PyResult<()> {
        or_raise(py, give_verdict(&mut self.0, verdict))
    }

    fn of(&mut self, participant: &Bound<'_, PyAny>) -> PyResult<Option<Vec<u8>>> {
        let id = participant_id(participant)?;
        or_raise(participant.py(), verdict_of(&mut self.0, id))
    }
}

fn participant_id(value: &Bound<'_, PyAny>) -> PyResult<NodeId> {
    number(value, "participant").map(NodeId::new)
}

fn shards(together: &[Bound<'_, PyAny>]) -> PyResult<Vec<NodeId>> {
    together.iter().map(|id| number(id, "a shard in together").map(NodeId::new)).collect()
}

/// The classes of `ordain._faults`.
#[derive(FromPyObject)]
enum PyCause {
    Sql { state: String, routine: String },
    Sqlite { code: i32, message: String },
    System { strerror: String },
    Declined { decline: String },
}

impl From<PyCause> for Cause {
    fn from(cause: PyCause) -> Self {
        match cause {
            PyCause::Sql { state, routine } => Self::Sql { state, routine },
            PyCause::Sqlite { code, message } => Self::Sqlite { code, message },
            PyCause::System { strerror } => Self::System(strerror),
            PyCause::Declined { decline } => Self::Declined(decline),
        }
    }
}

/// An exception's class, text and causes.
#[derive(FromPyObject)]
struct Description(String, String, Vec<PyCause>);

impl From<Description> for Exception {
    fn from(Description(class, text, causes): Description) -> Self {
        Self::new(&class, text, causes.into_iter().map(Cause::from).collect())
    }
}

/// A run's statements, whether they are all, whether its transaction is sound, and the errors that they have raised.
#[derive(FromPyObject)]
struct LastRun(Vec<String>, bool, bool, Vec<Description>);

struct PyHost {
    host: Py<PyAny>,
    /// What has been raised to end the program, such as `KeyboardInterrupt`.
    exit: Option<PyErr>,
}

impl PyHost {
    fn call<R>(&mut self, method: impl FnOnce(&Bound<'_, PyAny>) -> PyResult<R>) -> Sql<R> {
        Python::attach(|py| {
            let host = self.host.bind(py);
            let raised = match method(host) {
                Ok(result) => return Ok(result),
                Err(raised) => raised,
            };
            // An ordinary exception fails only this call. Any other, such as `KeyboardInterrupt`, ends the program, so
            // it is kept for `_serve` to raise.
            let exit = match describe(host, raised) {
                Ok(exception) => return Err(exception),
                Err(exit) => exit,
            };
            let exception = Exception::found(&exit).fatal();
            // The rollback that follows may be interrupted too. The first exception is the reason.
            if self.exit.is_none() {
                self.exit = Some(exit);
            }
            Err(exception)
        })
    }
}

/// The error is what ends the program.
fn describe(host: &Bound<'_, PyAny>, raised: PyErr) -> PyResult<Exception> {
    let described: Option<Description> = host.call_method1("describe", (raised.clone_ref(host.py()),))?.extract()?;
    described.map(Exception::from).ok_or(raised)
}

fn parameters<'py>(py: Python<'py>, statement: &Statement) -> PyResult<Bound<'py, PyTuple>> {
    let values = statement.values.iter().map(|value| match value {
        Value::Number(number) => PyInt::new(py, *number).into_any(),
        Value::Text(text) => PyString::new(py, text).into_any(),
    });
    PyTuple::new(py, values)
}

/// Python's `sqlite3` gives a text as a `bytearray`, so that it need not be valid, and yet differs from a blob.
fn pass_on_stored(value: &Bound<'_, PyAny>, on_value: &mut dyn FnMut(Stored<'_>)) -> PyResult<()> {
    if let Ok(text) = value.cast_exact::<PyByteArray>() {
        on_value(Stored::Text(&text.to_vec()));
    } else if let Ok(blob) = value.cast_exact::<PyBytes>() {
        on_value(Stored::Blob(blob.as_bytes()));
    } else if let Ok(real) = value.cast_exact::<PyFloat>() {
        on_value(Stored::Real(real.value()));
    } else if let Ok(text) = value.cast_exact::<PyString>() {
        on_value(Stored::Text(text.to_str()?.as_bytes()));
    } else if value.is_none() {
        on_value(Stored::Null);
    } else {
        on_value(Stored::Integer(value.extract()?));
    }
    Ok(())
}

impl Host for PyHost {
    fn execute(&mut self, sql: &str) -> Sql<i64> {
        self.call(|host| host.call_method1(intern!(host.py(), "execute"), (sql,))?.extract())
    }

    fn query(&mut self, sql: &str) -> Sql<Vec<Row>> {
        self.call(|host| host.call_method1(intern!(host.py(), "query"), (sql,))?.extract())
    }

    fn execute_bound(&mut self, statement: &Statement) -> Sql<i64> {
        self.call(|host| {
            let values = parameters(host.py(), statement)?;
            host.call_method1(intern!(host.py(), "execute"), (&statement.text, values))?.extract()
        })
    }

    fn query_bound(&mut self, statement: &Statement) -> Sql<Vec<Row>> {
        self.call(|host| {
            let values = parameters(host.py(), statement)?;
            host.call_method1(intern!(host.py(), "query"), (&statement.text, values))?.extract()
        })
    }

    fn scan(&mut self, sql: &str, on_value: &mut dyn FnMut(Stored<'_>)) -> Sql<()> {
        self.call(|host| {
            for row in host.call_method1(intern!(host.py(), "scan"), (sql,))?.try_iter()? {
                for value in row?.cast::<PyTuple>()? {
                    pass_on_stored(&value, on_value)?;
                }
            }
            Ok(())
        })
    }

    fn run_command(&mut self, sql: &str) -> Sql<()> {
        self.call(|host| host.call_method1(intern!(host.py(), "run_command"), (sql,)).map(drop))
    }

    fn query_once(&mut self, sql: &str) -> Sql<Vec<Row>> {
        self.call(|host| host.call_method1(intern!(host.py(), "query_once"), (sql,))?.extract())
    }

    fn commit(&mut self) -> Sql<()> {
        self.call(|host| host.call_method0(intern!(host.py(), "commit")).map(drop))
    }

    fn rollback(&mut self) -> Sql<()> {
        self.call(|host| host.call_method0("rollback").map(drop))
    }

    fn apply(
        &mut self,
        call: &ordain::Transaction<'_>,
        verdicts: &mut ordain_binding::Verdicts,
        on_failure: OnFailure,
    ) -> Sql<Vec<u8>> {
        let logs_failure = on_failure == OnFailure::Log;
        self.call(|host| {
            // A Python object cannot borrow, so the verdicts move into one, and back even if the function raises.
            let lent = Bound::new(host.py(), Verdicts(std::mem::take(verdicts)))?;
            let applied =
                host.call_method1(intern!(host.py(), "apply"), (Transaction::from(call), &lent, logs_failure));
            *verdicts = std::mem::take(&mut lent.try_borrow_mut()?.0);
            let result: Bound<'_, PyBytes> = applied?.extract()?;
            Ok(result.as_bytes().to_vec())
        })
    }

    fn statements(&mut self) -> Sql<Statements> {
        let LastRun(texts, are_all, is_sound, errors) =
            self.call(|host| host.call_method0(intern!(host.py(), "statements"))?.extract())?;
        Ok(Statements::new(texts, are_all, is_sound, errors.into_iter().map(Exception::from).collect()))
    }

    fn allow_prepared(&mut self, is_allowed: bool) -> Sql<()> {
        self.call(|host| host.call_method1(intern!(host.py(), "allow_prepared"), (is_allowed,)).map(drop))
    }

    fn goes_on(&mut self) -> Sql<bool> {
        // `blocking` raises what the signal's handler has raised.
        check_signals().map_err(|interrupted| Exception::found(interrupted).fatal())?;
        self.call(|host| host.call_method0(intern!(host.py(), "goes_on"))?.extract())
    }

    fn warn(&mut self, text: &str) {
        warn(text);
    }
}

#[pyfunction]
pub(crate) fn _draw<'py>(
    transaction: &Bound<'py, Transaction>,
    earlier: u64,
    count: usize,
) -> PyResult<Bound<'py, PyBytes>> {
    let (tx, ts) = transaction.get().seed();
    PyBytes::new_with(transaction.py(), count, |bytes| {
        draw(tx, ts, earlier, bytes);
        Ok(())
    })
}

#[pyfunction]
pub(crate) fn _ends_transaction(text: &str) -> bool {
    ends_transaction(text)
}

#[pyfunction]
pub(crate) fn _is_about_rows(statement: &str) -> bool {
    is_about_rows(statement)
}

#[pyfunction]
#[expect(clippy::too_many_arguments, reason = "they are those of `ordain.serve`")]
pub(crate) fn _serve(
    servers: &Bound<'_, PyAny>,
    key: PathBuf,
    participant: &Bound<'_, PyAny>,
    replica: String,
    keep_results: Option<f64>,
    together: Vec<Bound<'_, PyAny>>,
    trust_through: &Bound<'_, PyAny>,
    speculate: bool,
    vote_timeout: Option<f64>,
    behind: Option<String>,
    local_tables: Vec<String>,
    host: Py<PyAny>,
) -> PyResult<()> {
    let py = servers.py();
    let options = Options {
        participant: number(participant, "participant")?,
        replica,
        keep_results: keep_results.map(|seconds| span_of_seconds(py, Some(seconds))).transpose()?,
        together: shards(&together)?,
        trust_through: OrderNo::new(number(trust_through, "trust_through")?),
        speculate,
        vote_timeout: vote_timeout.map(|seconds| span_of_seconds(py, Some(seconds))).transpose()?,
        behind,
        local_tables,
    };
    let connector = connector(servers, &key, None)?;
    let mut host = PyHost { host, exit: None };
    let served = blocking(py, || serve(&connector, &options, &mut host));
    // To the library, an exception that ends the program was only a fault of the store.
    if let Some(exit) = host.exit {
        return Err(exit);
    }
    served
}
