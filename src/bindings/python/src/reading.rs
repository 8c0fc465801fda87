//! `Subscription` and `Reader`.
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::path::PathBuf;

use ordain_binding::ordain::{self, Bookmark, Instance, Lookup, NodeId, OrderNo, ParticipantSeq, Position, Principal};
use ordain_binding::shared::{Exclusive, SharedSubscription};
use ordain_binding::{Error, Query, Reopening};
use pyo3::prelude::*;
use pyo3::types::PyString;

use crate::calls::{blocking, blocking_in_client, check_signals, connector, or_raise};
use crate::convert::{number, number_or, options, span_of_seconds, tx_id, wrong_type};
use crate::results::{Batch, Transaction, bookmark, transactions};

#[pyfunction]
pub(crate) fn principal(py: Python<'_>, name: &str) -> PyResult<u64> {
    Ok(or_raise(py, Principal::of(name).map_err(Error::argument))?.get())
}

fn position(value: &Bound<'_, PyAny>) -> PyResult<Bookmark> {
    if let Ok(text) = value.cast::<PyString>() {
        return bookmark(value.py(), text.to_str()?);
    }
    let (instance, seq): (Bound<'_, PyAny>, Bound<'_, PyAny>) =
        value.extract().map_err(|_| wrong_type(value, "position", "an ordain.Position or a bookmark"))?;
    let instance = Instance::new(number(&instance, "instance")?);
    let seq = ParticipantSeq::new(number(&seq, "seq")?);
    Ok(Position::new(instance, seq).into())
}

#[pyclass(frozen, subclass, module = "ordain._native")]
pub(crate) struct Subscription(SharedSubscription);

#[pymethods]
impl Subscription {
    #[new]
    #[pyo3(signature = (servers, key, participant, position = None, *, instance = None, silence_limit = None, cursor = "", behind = None))]
    #[expect(clippy::too_many_arguments, reason = "they are those of `ordain.Subscription`")]
    fn new(
        servers: &Bound<'_, PyAny>,
        key: PathBuf,
        participant: Option<&Bound<'_, PyAny>>,
        position: Option<&Bound<'_, PyAny>>,
        instance: Option<&Bound<'_, PyAny>>,
        silence_limit: Option<f64>,
        cursor: &str,
        behind: Option<&str>,
    ) -> PyResult<Self> {
        let id = crate::registry::cursor_id(servers.py(), participant, cursor)?;
        let from = position.map(self::position).transpose()?;
        let limit = silence_limit.map(|seconds| span_of_seconds(servers.py(), Some(seconds))).transpose()?;
        let connector = connector(servers, &key, instance)?;
        let connector = or_raise(servers.py(), ordain_binding::behind(connector, behind))?;
        let open = || {
            let mut feed = connector.subscribe_after(id, from)?;
            feed.set_silence_limit(limit);
            Ok(feed)
        };
        blocking(servers.py(), || SharedSubscription::open(open)).map(Self)
    }

    fn _next_batch(
        &self,
        most: &Bound<'_, PyAny>,
        timeout: Option<f64>,
        ends_for_ack: bool,
    ) -> PyResult<(Batch, bool)> {
        let py = most.py();
        let most = number(most, "most")?;
        let wait = span_of_seconds(py, timeout)?;
        let (batch, is_ack_due) = blocking(py, || self.0.next_batch(most, wait, ends_for_ack, check_signals))?;
        Ok((Batch::of(py, &batch)?, is_ack_due))
    }

    fn ack(&self, position: &Bound<'_, PyAny>) -> PyResult<()> {
        let through = self::position(position)?;
        or_raise(position.py(), self.0.with(|feed| Ok(feed.acknowledge(through)?)))
    }

    fn is_acked(&self, py: Python<'_>) -> PyResult<bool> {
        or_raise(py, self.0.is_acked())
    }

    fn _ack_state(&self, py: Python<'_>) -> PyResult<Option<bool>> {
        let (is_acked, is_refused) = or_raise(py, self.0.with(|feed| Ok((feed.is_acked(), feed.is_ack_refused()))))?;
        Ok((is_acked || is_refused).then_some(is_acked))
    }

    fn silence(&self, py: Python<'_>) -> PyResult<f64> {
        or_raise(py, self.0.with(|feed| Ok(feed.silence().get() as f64 / 1e9)))
    }

    fn fileno(&self, py: Python<'_>) -> PyResult<i32> {
        or_raise(py, self.0.with(|feed| Ok(feed.as_fd().as_raw_fd())))
    }

    fn sleep_max(&self, py: Python<'_>) -> PyResult<f64> {
        Ok(or_raise(py, self.0.sleep_max())?.get() as f64 / 1e9)
    }

    #[pyo3(signature = (timeout = 2.0))]
    fn close(&self, py: Python<'_>, timeout: f64) -> PyResult<()> {
        let wait = span_of_seconds(py, Some(timeout))?;
        blocking_in_client(py, || self.0.close(wait))
    }
}

#[pyclass(frozen, subclass, module = "ordain._native")]
pub(crate) struct Reader(Reopening<Exclusive<ordain::Reader>>);

impl Reader {
    fn query(&self, py: Python<'_>, lookup: Lookup, limit: Option<&Bound<'_, PyAny>>) -> PyResult<Vec<Transaction>> {
        let query = Query { lookup, limit: number_or(limit, "limit", 1_000)? };
        Ok(transactions(&blocking(py, || self.0.get()?.call(check_signals, |reader| query.run(reader)))?))
    }
}

#[pymethods]
impl Reader {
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
        let open = move || Exclusive::open(timeout, || Ok(connector.reader(timeout)?));
        or_raise(servers.py(), Reopening::open(open)).map(Self)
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
        let id = NodeId::new(number(participant, "participant")?);
        let first = number_or(first, "first", 0)?;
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

    #[pyo3(signature = (time_ns, participant = None))]
    fn bookmark_before(&self, time_ns: &Bound<'_, PyAny>, participant: Option<&Bound<'_, PyAny>>) -> PyResult<String> {
        let id = participant.map(|id| number(id, "participant")).transpose()?.map(NodeId::new);
        let time = ordain::Timestamp::new(number(time_ns, "time_ns")?);
        Ok(blocking(time_ns.py(), || {
            self.0.get()?.call(check_signals, |reader| Ok(reader.bookmark_before(id, time)?))
        })?
        .to_string())
    }

    fn close(&self) {
        if let Some(reader) = self.0.stop_reopening() {
            reader.close();
        }
    }
}
