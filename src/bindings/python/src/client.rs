//! `Client`.
use std::collections::BTreeMap;
use std::path::PathBuf;

use ordain_binding::WaitFor;
use ordain_binding::ordain::PARTICIPANTS_MAX;
use ordain_binding::serve::{FreshReads, ReadersConnection};
use ordain_binding::shared::{Channel, SharedClient, retry_token};
use ordain_binding::{Error, Reopening, Request, ordain};
use pyo3::prelude::*;
use pyo3::types::{PyByteArray, PyBytes, PyMemoryView, PyString};

use crate::calls::{blocking, blocking_in_client, check_signals, connector, of_this_process, or_raise};
use crate::convert::{exception, id_text, number, number_or, options, span_of_seconds, tx_id, wrong_type};
use crate::fresh::Wait;
use crate::results::{Ended, Place, outcomes};

/// Values of `ordain._types.WaitFor`.
const PLACE: u8 = 0;
const RESULT: u8 = 1;

/// The arguments of a request, in the types of Rust.
struct Arguments<'a, 'py> {
    tx: ordain::TxId,
    /// A token, or the id that contains one.
    retry_token: Option<&'a str>,
    participants: Vec<u32>,
    data: Option<Bound<'py, PyBytes>>,
    history: u32,
}

impl<'a, 'py> Arguments<'a, 'py> {
    fn of(
        tx: &'a Bound<'py, PyAny>,
        retry_token: Option<&'a str>,
        participants: &Bound<'py, PyAny>,
        data: Option<&Bound<'py, PyAny>>,
        history: Option<&Bound<'py, PyAny>>,
    ) -> PyResult<Self> {
        // Both can be iterated, and bytes would even pass for a list of ids.
        let is_text = participants.is_instance_of::<PyString>() || participants.is_instance_of::<PyBytes>();
        let ids = participants.try_iter().ok().filter(|_| !is_text);
        let ids = ids.ok_or_else(|| wrong_type(participants, "participants", "an iterable of int"))?;
        // The iterator may be endless.
        let participants: Vec<u32> =
            ids.take(PARTICIPANTS_MAX + 1).map(|id| number(&id?, "participant")).collect::<PyResult<_>>()?;
        if participants.len() > PARTICIPANTS_MAX {
            return Err(exception(
                tx.py(),
                &Error::argument(format_args!("more than {PARTICIPANTS_MAX} participants")),
            ));
        }
        let id = id_text(tx);
        if id.is_some() && retry_token.is_some() {
            let text = "an id from new_id() contains its retry token; leave out retry_token";
            return Err(exception(tx.py(), &Error::argument(text)));
        }
        Ok(Self {
            tx: tx_id(tx)?,
            retry_token: id.or(retry_token),
            participants,
            data: data.map(bytes).transpose()?,
            history: number_or(history, "history", 0)?,
        })
    }

    fn request(&self, wait_for: WaitFor) -> Request<'_> {
        let retry_token = self.retry_token;
        let data = self.data.as_ref().map_or(&[][..], |data| data.as_bytes());
        Request { tx: self.tx, participants: &self.participants, data, history: self.history, retry_token, wait_for }
    }
}

/// Data that cannot change while the GIL is released.
pub(crate) fn bytes<'py>(data: &Bound<'py, PyAny>) -> PyResult<Bound<'py, PyBytes>> {
    if data.is_instance_of::<PyByteArray>() || data.is_instance_of::<PyMemoryView>() {
        return Ok(data.py().get_type::<PyBytes>().call1((data,))?.cast_into()?);
    }
    data.cast().cloned().map_err(|_| wrong_type(data, "data", "bytes"))
}

#[pyclass(frozen, subclass, module = "ordain._native")]
pub(crate) struct Client {
    sender: Reopening<SharedClient<Py<PyAny>>>,
    fresh_reads: FreshReads,
    connector: ordain::Connector,
    options: ordain::Options,
}

impl Client {
    fn open(py: Python<'_>, connector: ordain::Connector, options: ordain::Options, wait: bool) -> PyResult<Self> {
        let fresh_reads = FreshReads::new(&connector, options.timeout);
        let own = connector.clone();
        let connect = move || Ok(if wait { own.connect(options)? } else { own.client(options)? });
        let open = move || SharedClient::open(&options, &connect);
        let sender = blocking_in_client(py, || Reopening::open(open))?;
        Ok(Self { sender, fresh_reads, connector, options })
    }

    fn shared(&self, py: Python<'_>) -> PyResult<&SharedClient<Py<PyAny>>> {
        of_this_process(py, &self.sender)
    }

    fn await_call(&self, py: Python<'_>, request: &Request<'_>) -> PyResult<Vec<u8>> {
        let shared = self.shared(py)?;
        blocking(py, || {
            let finished = shared.send(request, check_signals)?;
            finished.place?;
            finished.result.unwrap_or(Ok(Vec::new()))
        })
    }
}

#[pymethods]
impl Client {
    #[new]
    #[pyo3(signature = (servers, key, *, timeout = 5.0, in_flight_max = None, wait = true, instance = None, in_order = false))]
    fn new(
        servers: &Bound<'_, PyAny>,
        key: PathBuf,
        timeout: f64,
        in_flight_max: Option<&Bound<'_, PyAny>>,
        wait: bool,
        instance: Option<&Bound<'_, PyAny>>,
        in_order: bool,
    ) -> PyResult<Self> {
        let options = options(servers.py(), timeout, number_or(in_flight_max, "in_flight_max", 1_024)?)?;
        let connector = connector(servers, &key, instance)?;
        let connector = if in_order { connector.in_order() } else { connector };
        Self::open(servers.py(), connector, options, wait)
    }

    /// Another client with the same servers, key and options, which sends in order.
    fn _open_lane(&self, py: Python<'_>) -> PyResult<Self> {
        Self::open(py, self.connector.clone().in_order(), self.options, true)
    }

    /// Orders a transaction, and returns its place. `tx` is an id from `new_id`, or a `uuid.UUID`.
    #[pyo3(signature = (tx, participants, data = None, *, history = None, retry_token = None))]
    fn send(
        &self,
        tx: &Bound<'_, PyAny>,
        participants: &Bound<'_, PyAny>,
        data: Option<&Bound<'_, PyAny>>,
        history: Option<&Bound<'_, PyAny>>,
        retry_token: Option<&str>,
    ) -> PyResult<Place> {
        let arguments = Arguments::of(tx, retry_token, participants, data, history)?;
        let request = arguments.request(WaitFor::Place);
        let shared = self.shared(tx.py())?;
        blocking(tx.py(), || shared.send(&request, check_signals)?.place).map(Place::from)
    }

    /// Like `send`, but returns the first participant's result. After a timeout, repeat it with the same arguments.
    #[pyo3(signature = (tx, participants, data = None, *, retry_token = None))]
    fn call(
        &self,
        tx: &Bound<'_, PyAny>,
        participants: &Bound<'_, PyAny>,
        data: Option<&Bound<'_, PyAny>>,
        retry_token: Option<&str>,
    ) -> PyResult<Vec<u8>> {
        let arguments = Arguments::of(tx, retry_token, participants, data, None)?;
        self.await_call(tx.py(), &arguments.request(WaitFor::Result))
    }

    /// Like `call`, but returns the result of each participant, by its id.
    #[pyo3(signature = (tx, participants, data = None, *, retry_token = None))]
    fn call_all(
        &self,
        tx: &Bound<'_, PyAny>,
        participants: &Bound<'_, PyAny>,
        data: Option<&Bound<'_, PyAny>>,
        retry_token: Option<&str>,
    ) -> PyResult<BTreeMap<u32, Vec<u8>>> {
        let arguments = Arguments::of(tx, retry_token, participants, data, None)?;
        let joined = self.await_call(tx.py(), &arguments.request(WaitFor::AllResults))?;
        Ok(Self::_split_results(&joined))
    }

    #[staticmethod]
    fn _split_results(joined: &[u8]) -> BTreeMap<u32, Vec<u8>> {
        ordain_binding::split_results(joined)
            .into_iter()
            .map(|(participant, result)| (participant.get(), result))
            .collect()
    }

    #[pyo3(signature = (tx, participants, data = None, *, history = None, retry_token = None, user = None))]
    fn submit(
        &self,
        tx: &Bound<'_, PyAny>,
        participants: &Bound<'_, PyAny>,
        data: Option<&Bound<'_, PyAny>>,
        history: Option<&Bound<'_, PyAny>>,
        retry_token: Option<&str>,
        user: Option<Py<PyAny>>,
    ) -> PyResult<bool> {
        let wait = false;
        self._submit_to(0, tx, participants, data, history, retry_token, user, PLACE, wait)
    }

    #[expect(clippy::too_many_arguments, reason = "a tuple would cost Python an allocation for each request")]
    fn _submit_to(
        &self,
        channel: u64,
        tx: &Bound<'_, PyAny>,
        participants: &Bound<'_, PyAny>,
        data: Option<&Bound<'_, PyAny>>,
        history: Option<&Bound<'_, PyAny>>,
        retry_token: Option<&str>,
        mut user: Option<Py<PyAny>>,
        wait_for: u8,
        wait: bool,
    ) -> PyResult<bool> {
        let arguments = Arguments::of(tx, retry_token, participants, data, history)?;
        let wait_for = match wait_for {
            PLACE => WaitFor::Place,
            RESULT => WaitFor::Result,
            _ => WaitFor::AllResults,
        };
        let request = arguments.request(wait_for);
        let channel = Channel::Polled(channel);
        let shared = self.shared(tx.py())?;
        if wait {
            return blocking(tx.py(), || shared.submit(&request, channel, user, check_signals)).map(|()| true);
        }
        // False tells Python that there is no room, so the request is not queued.
        or_raise(tx.py(), shared.try_submit(&request, channel, &mut user))
    }

    #[pyo3(signature = (timeout = Some(0.0)))]
    fn poll(&self, py: Python<'_>, timeout: Option<f64>) -> PyResult<Vec<Ended>> {
        self._poll(py, 0, timeout)
    }

    fn _poll(&self, py: Python<'_>, channel: u64, timeout: Option<f64>) -> PyResult<Vec<Ended>> {
        let wait = span_of_seconds(py, timeout)?;
        let shared = self.shared(py)?;
        outcomes(py, blocking(py, || shared.poll(Channel::Polled(channel), wait, check_signals))?)
    }

    fn _begin_wait(
        &self,
        participant: &Bound<'_, PyAny>,
        timeout: Option<f64>,
        product: &str,
        is_in_transaction: bool,
    ) -> PyResult<Wait> {
        let py = participant.py();
        let service = ordain::NodeId::new(number(participant, "participant")?);
        let timeout = timeout.map(|seconds| span_of_seconds(py, Some(seconds))).transpose()?;
        let connection = ReadersConnection { product, is_in_transaction };
        or_raise(py, self.fresh_reads.begin(service, timeout, &connection)).map(Wait::new)
    }

    fn resume(&self, py: Python<'_>) -> PyResult<bool> {
        or_raise(py, self.shared(py)?.with(|client| Ok(client.resume())))
    }

    fn _stop(&self) {
        let Some(shared) = self.sender.opened() else { return };
        // This fails only for a client that sends nothing any more.
        let _ = shared.with(|client| {
            client.stop();
            Ok(())
        });
    }

    fn _wait_for_exit(&self, py: Python<'_>) -> PyResult<Vec<Ended>> {
        let Some(shared) = self.sender.opened() else { return Ok(Vec::new()) };
        outcomes(py, blocking(py, || Ok(shared.finish(check_signals)))?)
    }

    fn _abandon(&self, channel: u64) {
        if let Some(shared) = self.sender.opened() {
            shared.abandon(Channel::Polled(channel));
        }
    }

    fn retry_token(&self, py: Python<'_>) -> PyResult<String> {
        let shared = self.shared(py)?;
        blocking(py, || shared.retry_token(check_signals))
    }

    /// The id for a new transaction, as text. Keep it, and use it for every attempt.
    fn new_id(&self, py: Python<'_>) -> PyResult<String> {
        Self::_id_with(py, &self.retry_token(py)?)
    }

    #[staticmethod]
    fn _id_with(py: Python<'_>, token: &str) -> PyResult<String> {
        Ok(ordain::RetryId::random(or_raise(py, token.parse().map_err(Error::argument))?).to_string())
    }

    fn _is_idle(&self, py: Python<'_>) -> PyResult<bool> {
        or_raise(py, self.shared(py)?.with(|client| Ok(client.in_flight() == 0)))
    }

    /// Copies the tokens of all undecided transactions, or of one, so that `other` can retry those safely too.
    fn _pass_tokens_to(&self, py: Python<'_>, other: &Self, only: Option<&Bound<'_, PyAny>>) -> PyResult<()> {
        let only = only.map(tx_id).transpose()?;
        let find = |client: &mut ordain::Client| {
            Ok(match only {
                Some(tx) => client.retry_token_of(tx).map(|token| (tx, token)).into_iter().collect(),
                None => client.kept_tokens().collect(),
            })
        };
        let kept: Vec<_> = or_raise(py, self.shared(py)?.with(find))?;
        let keep = |client: &mut ordain::Client| {
            for (tx, token) in kept {
                client.keep_token(tx, token);
            }
            Ok(())
        };
        or_raise(py, other.shared(py)?.with(keep))
    }

    fn _try_retry_token(&self, py: Python<'_>) -> PyResult<Option<String>> {
        or_raise(py, self.shared(py)?.with(|client| retry_token(client, false)))
    }

    fn _last_token(&self, py: Python<'_>) -> PyResult<Option<String>> {
        or_raise(py, self.shared(py)?.with(|client| Ok(client.last_token().map(|token| token.to_string()))))
    }

    fn _keep_token(&self, tx: &Bound<'_, PyAny>, token: &str) -> PyResult<()> {
        if id_text(tx).is_some() {
            // Its repeat brings the token along.
            return Ok(());
        }
        let id = tx_id(tx)?;
        let Some(shared) = self.sender.opened() else { return Ok(()) };
        let kept = shared.with(|client| {
            client.keep_token(id, token.parse().map_err(Error::argument)?);
            Ok(())
        });
        or_raise(tx.py(), kept)
    }

    fn _no_room(&self, py: Python<'_>, tx: Option<&Bound<'_, PyAny>>) -> PyResult<PyErr> {
        let tx = tx.map(tx_id).transpose()?;
        let why = |client: &mut ordain::Client| {
            Ok(tx.map_or_else(|| Error::no_room(client), |tx| Error::no_room_for(client, tx)))
        };
        Ok(exception(py, &or_raise(py, self.shared(py)?.with(why))?))
    }

    /// Asking for a token reports another instance than the expected one.
    fn _is_ready(&self, py: Python<'_>) -> PyResult<bool> {
        or_raise(py, self.shared(py)?.with(|client| Ok(client.is_ready() && retry_token(client, false)?.is_some())))
    }

    fn instance(&self, py: Python<'_>) -> PyResult<u64> {
        or_raise(py, self.shared(py)?.with(|client| Ok(client.instance().get())))
    }

    fn fileno(&self, py: Python<'_>) -> PyResult<i32> {
        or_raise(py, self.shared(py)?.socket())
    }

    fn sleep_max(&self, py: Python<'_>) -> PyResult<Option<f64>> {
        Ok(or_raise(py, self.shared(py)?.sleep_max())?.map(|sleep| sleep.as_secs_f64()))
    }

    #[pyo3(signature = (timeout = None))]
    fn close(&self, py: Python<'_>, timeout: Option<f64>) -> PyResult<Vec<Ended>> {
        let wait = timeout.map(|seconds| span_of_seconds(py, Some(seconds))).transpose()?;
        self.fresh_reads.close();
        let Some(shared) = self.sender.stop_reopening() else { return Ok(Vec::new()) };
        outcomes(py, blocking(py, || Ok(shared.close(wait, check_signals)))?)
    }
}
