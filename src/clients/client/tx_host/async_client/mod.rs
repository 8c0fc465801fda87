//! A client for async programs: any number of tasks await their places, under any runtime.
//!
//! **Why a thread.** A future cannot wait for a socket or a timer without knowing its runtime. So one thread drives a
//! [`Client`] and wakes the tasks. That costs two hand-overs between threads for each request; a program that cannot
//! afford them drives a `Client` in its own event loop.
//! **Invariants**: every call ends exactly once, also if the thread fails. The thread holds no lock while it sleeps or
//! wakes a task.
//! **Limits**: [`Options::in_flight_max`] requests are in flight, as many are queued, and one is between the two.
//! **Files**: `driver` is the thread; `oneshot` carries a result to its task.

mod driver;
mod oneshot;

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{self, TrySendError};
use std::sync::{Arc, Mutex};

use ordain_os::clock;
use ordain_session::retry_token::RetryToken;
use ordain_session::sans_io::{Ask, SubmitError};
use ordain_types::{Instance, NodeId, TxId};

use self::driver::{Job, Request, Shared, Tail};
use super::all_results::split_results;
use super::call::CallError;
use super::client::{Client, Counters};
use super::error::OrderError;
use super::open_calls::WaitFor;
use super::options::{Options, Provisional};
use super::place::{Place, Sent};
use super::retry_id::{RetryId, SendId};
use super::send_error::SendError;
use crate::cluster::Cluster;
use crate::connector::Connector;
use crate::io_thread::{IoThread, lock};

/// A client for async programs, under any runtime.
///
/// A background thread drives a [`Client`] and wakes the tasks, which costs two thread switches for each request.
/// Clones share the thread and its socket, which close with the last clone. Only certain places are reported, whatever
/// [`Options::provisional`] says. See [`Client`] for the rules on retries.
///
/// Calls that overlap are ordered in any order, or with
/// [`Connector::in_order`] as their futures are first polled.
///
/// If futures were dropped while their requests were in flight, dropping the last clone blocks for
/// those at most 2 s, and [warns](Connector::on_warning) of any that got no place.
///
/// ```
/// use ordain::{AsyncClient, NodeId, OrderNo, SendError, TxId};
///
/// async fn number(client: &AsyncClient, tx: TxId) -> Result<OrderNo, SendError> {
///     Ok(client.send(tx, &[NodeId::new(12), NodeId::new(30)], b"move 5 from a to b").await?.order)
/// }
/// ```
#[derive(Clone, Debug)]
pub struct AsyncClient {
    shared: Arc<Shared>,
    thread: Arc<IoThread>,
}

/// Has the client keep the token of a call whose future is dropped, because nobody learns how that call ends.
struct Abandoned<'a> {
    client: &'a Mutex<Client>,
    tx: TxId,
    watch: Option<oneshot::Watch<Sent>>,
}

impl Drop for Abandoned<'_> {
    fn drop(&mut self) {
        if let Some(token) = self.watch.take().and_then(|watch| watch.abandon()) {
            lock(self.client).keep_token(self.tx, token);
        }
    }
}

impl AsyncClient {
    /// Creates a client and starts its thread. It does not wait: the first request waits for a session.
    ///
    /// # Errors
    /// [`OrderError::Open`], or [`OrderError::Io`] if the system refuses a thread or a descriptor.
    pub fn open(cluster: Cluster, options: Options) -> Result<Self, OrderError> {
        Connector::from(cluster).async_client(options)
    }

    fn start(client: Client) -> io::Result<Self> {
        let (queue, queued) = mpsc::sync_channel(client.in_flight_max);
        let shared = Arc::new(Shared {
            timeout: client.timeout,
            tail: client.machine.keeps_order().then(|| Mutex::new(Tail::Nothing)),
            client: Mutex::new(client),
            queue,
            queue_full: AtomicU64::new(0),
            is_woken: AtomicBool::new(false),
        });
        let thread = driver::start(Arc::clone(&shared), queued)?;
        Ok(Self { shared, thread: Arc::new(thread) })
    }

    /// Orders a transaction together with its data, like [`Client::send`]. The future completes within
    /// [`Options::timeout`].
    ///
    /// Dropping the future does not withdraw the request. Treat that like [`OrderError::Deadline`]: the transaction may
    /// have a place, so retry with the same id and data.
    ///
    /// # Errors
    /// As [`Client::send`], and [`SubmitError::Full`] at once if [`Options::in_flight_max`] calls are already queued.
    pub async fn send(&self, id: impl SendId, participants: &[NodeId], data: &[u8]) -> Result<Place, SendError> {
        let (tx, token) = id.split();
        self.send_ask(&Ask { tx, participants, depth: 0, user: 0 }, data, token).await
    }

    /// Like [`AsyncClient::send`], with a token from before the transaction's first attempt.
    ///
    /// # Errors
    /// As [`AsyncClient::send`], and [`OrderError::InstanceChanged`] if the token is of another instance.
    pub async fn send_with(
        &self,
        token: RetryToken,
        tx: TxId,
        participants: &[NodeId],
        data: &[u8],
    ) -> Result<Place, SendError> {
        self.send_ask(&Ask { tx, participants, depth: 0, user: 0 }, data, Some(token)).await
    }

    /// Like [`AsyncClient::send`] or [`AsyncClient::send_with`], and the place lists the predecessors that `ask` wants.
    /// [`Ask::user`] is not used.
    ///
    /// # Errors
    /// As these.
    pub async fn send_ask(&self, ask: &Ask<'_>, data: &[u8], token: Option<RetryToken>) -> Result<Place, SendError> {
        self.run(token, ask.tx, ask.participants, ask.depth, data, WaitFor::Place).await?.result
    }

    /// Orders a transaction, and returns the result that its first participant gives, like [`Client::call`]. Dropping
    /// the future does not withdraw it.
    ///
    /// # Errors
    /// As [`Client::call`] and [`AsyncClient::send`].
    pub async fn call(&self, id: impl SendId, participants: &[NodeId], data: &[u8]) -> Result<Vec<u8>, CallError> {
        let (tx, token) = id.split();
        self.run(token, tx, participants, 0, data, WaitFor::Result).await?.into_result()
    }

    /// Like [`AsyncClient::call`], with a token from before the transaction's first attempt.
    ///
    /// # Errors
    /// As [`AsyncClient::call`].
    pub async fn call_with(
        &self,
        token: RetryToken,
        tx: TxId,
        participants: &[NodeId],
        data: &[u8],
    ) -> Result<Vec<u8>, CallError> {
        self.run(Some(token), tx, participants, 0, data, WaitFor::Result).await?.into_result()
    }

    /// Like [`AsyncClient::call`], but returns the result of each participant.
    ///
    /// # Errors
    /// As [`Client::call_all`] and [`AsyncClient::send`].
    pub async fn call_all(
        &self,
        id: impl SendId,
        participants: &[NodeId],
        data: &[u8],
    ) -> Result<BTreeMap<NodeId, Vec<u8>>, CallError> {
        let (tx, token) = id.split();
        let sent = self.run(token, tx, participants, 0, data, WaitFor::AllResults).await?;
        Ok(split_results(&sent.into_result()?))
    }

    /// Gets a token for transactions that have not been attempted yet. See [`Client::retry_token`].
    ///
    /// # Errors
    /// Why no server replied within the timeout, or [`SubmitError::Full`] as for [`AsyncClient::send`].
    pub async fn retry_token(&self) -> Result<RetryToken, OrderError> {
        let (reply, result) = oneshot::pair();
        self.enqueue(Job::Token(clock::monotonic().plus(self.shared.timeout), reply))?;
        result.await
    }

    /// See [`Client::new_id`].
    ///
    /// # Errors
    /// As [`AsyncClient::retry_token`].
    pub async fn new_id(&self) -> Result<RetryId, OrderError> {
        self.retry_token().await.map(RetryId::random)
    }

    /// See [`Client::retry_token_of`].
    #[must_use]
    pub fn retry_token_of(&self, tx: TxId) -> Option<RetryToken> {
        lock(&self.shared.client).retry_token_of(tx)
    }

    /// See [`Client::retry_tokens_dropped`].
    #[must_use]
    pub fn retry_tokens_dropped(&self) -> u64 {
        lock(&self.shared.client).retry_tokens_dropped()
    }

    /// Queues a request for the thread, and waits for its end. The time in the queue counts towards the timeout.
    async fn run(
        &self,
        token: Option<RetryToken>,
        tx: TxId,
        participants: &[NodeId],
        depth: u8,
        data: &[u8],
        wait_for: WaitFor,
    ) -> Result<Sent, SendError> {
        let (reply, result) = oneshot::pair();
        let deadline = clock::monotonic().plus(self.shared.timeout);
        let watch = reply.watch();
        self.in_turn(|resumes| {
            SendError::check(data)?;
            let participants = participants.to_vec();
            let data = data.to_vec();
            let request = Request { tx, token, participants, depth, data, deadline, resumes, wait_for, reply };
            Ok(self.enqueue(Job::Order(request))?)
        })
        .map_err(|error| match error {
            // Backpressure says nothing of the transaction.
            SendError::Submit(SubmitError::Full) => error,
            _ => lock(&self.shared.client).in_context(tx, error),
        })?;
        // If this future is dropped while it waits, the guard has the client keep the token for a retry.
        let mut abandoned = Abandoned { client: &self.shared.client, tx, watch: Some(watch) };
        let result = result.await;
        abandoned.watch = None;
        result
    }

    /// Queues a call, unless it would pass one that has failed. `queue` is told whether the program has just resumed.
    fn in_turn(&self, queue: impl FnOnce(bool) -> Result<(), SendError>) -> Result<(), SendError> {
        let Some(mut tail) = self.shared.tail.as_ref().map(lock) else { return queue(false) };
        let result = if *tail == Tail::Failed { Err(SendError::OutOfTurn) } else { queue(*tail == Tail::Resumed) };
        *tail = if result.is_ok() { Tail::Nothing } else { Tail::Failed };
        result
    }

    /// See [`Client::resume`]. Await all earlier calls first. Here every error is a failure, also a full queue.
    pub fn resume(&self) {
        let has_stopped = lock(&self.shared.client).machine.is_stopped();
        let Some(mut tail) = self.shared.tail.as_ref().map(lock) else { return };
        // Otherwise this would excuse a failure that is yet to come.
        if has_stopped || *tail == Tail::Failed {
            *tail = Tail::Resumed;
        }
    }

    fn enqueue(&self, job: Job) -> Result<(), OrderError> {
        let Shared { queue, queue_full, is_woken, .. } = &*self.shared;
        // If the thread has ended, the call is dropped here, and its reply says so.
        if let Err(TrySendError::Full(_)) = queue.try_send(job) {
            // Relaxed: only a count.
            queue_full.fetch_add(1, Ordering::Relaxed);
            return Err(SubmitError::Full.into());
        }
        // AcqRel: pairs with the thread's swap, after which the thread sees this request.
        if !is_woken.swap(true, Ordering::AcqRel) {
            self.thread.wake();
        }
        Ok(())
    }

    /// See [`Client::instance`].
    #[must_use]
    pub fn instance(&self) -> Instance {
        lock(&self.shared.client).instance()
    }

    /// See [`Client::accept_instance`].
    #[must_use]
    pub fn accept_instance(&self, instance: Instance) -> bool {
        lock(&self.shared.client).accept_instance(instance)
    }

    /// See [`Client::counters`].
    #[must_use]
    pub fn counters(&self) -> Counters {
        lock(&self.shared.client).counters()
    }

    /// How many calls failed with [`SubmitError::Full`] because the queue was full.
    #[must_use]
    pub fn queue_full(&self) -> u64 {
        // Relaxed: only a count.
        self.shared.queue_full.load(Ordering::Relaxed)
    }
}

impl Connector {
    /// Creates a client for async code, without waiting for the servers.
    ///
    /// # Errors
    /// As [`AsyncClient::open`].
    pub fn async_client(&self, options: Options) -> Result<AsyncClient, OrderError> {
        Ok(AsyncClient::start(self.client(Options { provisional: Provisional::Hold, ..options })?)?)
    }
}
