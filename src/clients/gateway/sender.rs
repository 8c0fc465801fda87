//! Drives the client that sends and calls, as a task of the event loop.
//!
//! Requests hand their transactions to this task, which runs after all that were ready in the same turn of the loop. So
//! their transactions share datagrams, without any timer.
//!
//! **Invariants.** Every transaction ends within the timeout. It keeps its slot until then, even if its caller has
//! gone, so the slots bound both tables here, and the client never runs out of its own.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io;
use std::os::fd::AsFd as _;
use std::rc::Rc;
use std::task::{Poll, Waker};

use ordain_client::error_codes::{Code, Error};
use ordain_client::{Ask, Client, Handle, OrderError, Place, RetryToken, SendError, Sent, SubmitError};
use ordain_os::clock;
use ordain_types::{Instance, LocalTime, Span, majority_of};
use tokio::sync::oneshot;

use crate::admission::Slot;
use crate::recovery::{Failure, Recovery, may_follow, recover};
use crate::request::Transaction;
use crate::wait::{self, Alarm};

/// A time that has always passed.
const AT_ONCE: LocalTime = LocalTime::new(0);
/// How recently a server must have answered to count towards readiness.
const HEARD_WITHIN: Span = Span::secs(2);
/// How soon the servers are counted again if too few have answered. The client itself is content with one reply.
const COUNT_AGAIN_AFTER: Span = Span::millis(20);

/// A transaction that has ended well.
#[derive(Debug)]
pub(crate) struct Ordered {
    pub(crate) place: Place,
    /// What its caller has waited for besides the place, as the client returns it.
    pub(crate) result: Vec<u8>,
}

#[derive(Debug)]
struct Job {
    transaction: Transaction,
    deadline: LocalTime,
    was_repeated: bool,
    reply: oneshot::Sender<Result<Ordered, Error>>,
    _slot: Slot,
}

/// A request for a retry token that waits for the servers.
#[derive(Debug)]
struct TokenRequest {
    deadline: LocalTime,
    reply: oneshot::Sender<Result<RetryToken, OrderError>>,
}

#[derive(Debug)]
pub(crate) struct Sender {
    state: RefCell<State>,
    timeout: Span,
}

#[derive(Debug)]
struct State {
    client: Client,
    pinned: Option<Instance>,
    /// The jobs that wait for a session or for the servers' credit, and those that the client has. Both are by number
    /// of arrival, so the first is due first.
    waiting: BTreeMap<u64, Job>,
    submitted: BTreeMap<u64, (Handle, Job)>,
    arrivals: u64,
    /// The driver answers these itself. A token is recent for only 100 ms, and a busy event loop may take longer to get
    /// round to the request's own task. Each belongs to an open connection.
    token_requests: Vec<TokenRequest>,
    driver: Option<Waker>,
    /// When the driver takes its next turn; `None` until the client is first needed.
    next_turn: Option<LocalTime>,
    /// The instance that the log has named last.
    logged: Instance,
}

impl Sender {
    pub(crate) fn new(client: Client, timeout: Span, pinned: Option<Instance>) -> Self {
        let state = State {
            logged: client.instance(),
            client,
            pinned,
            waiting: BTreeMap::new(),
            submitted: BTreeMap::new(),
            arrivals: 0,
            token_requests: Vec::new(),
            driver: None,
            next_turn: None,
        };
        Self { state: RefCell::new(state), timeout }
    }

    /// Orders a transaction, and waits for what it asks for.
    pub(crate) async fn order(&self, transaction: Transaction, slot: Slot) -> Result<Ordered, Error> {
        let (reply, ended) = oneshot::channel();
        let deadline = clock::monotonic().plus(self.timeout);
        self.state.borrow_mut().add(Job { transaction, deadline, was_repeated: false, reply, _slot: slot });
        ended.await.unwrap_or_else(|_| Err(dropped()))
    }

    /// Gets a token. Unless a server has just answered, that takes a round trip.
    pub(crate) async fn retry_token(&self) -> Result<RetryToken, Error> {
        self.token_by(clock::monotonic().plus(self.timeout)).await
    }

    async fn token_by(&self, deadline: LocalTime) -> Result<RetryToken, Error> {
        let (reply, given) = oneshot::channel();
        self.state.borrow_mut().token_requests.push(TokenRequest { deadline, reply });
        self.wake();
        Ok(given.await.map_err(|_| dropped())??)
    }

    /// Succeeds once the client can order, and has just heard from a majority of the servers.
    pub(crate) async fn check_ready(&self, timeout: Span) -> Result<(), Error> {
        let deadline = clock::monotonic().plus(timeout);
        loop {
            // To get a token, an idle client asks all servers. One without a quorum gives a token too, so they are
            // counted.
            self.token_by(deadline).await?;
            let heard = self.state.borrow().check_majority();
            if heard.is_ok() || clock::monotonic() >= deadline {
                return heard;
            }
            tokio::time::sleep(wait::until(deadline.min(clock::monotonic().plus(COUNT_AGAIN_AFTER)))).await;
        }
    }

    /// Has the driver take a turn. Its first one opens a session.
    pub(crate) fn wake(&self) {
        self.state.borrow_mut().wake();
    }

    /// The driver. It ends only if the socket fails.
    pub(crate) async fn drive(self: Rc<Self>) -> io::Result<()> {
        let socket = self.state.borrow().client.as_fd().try_clone_to_owned()?;
        let socket = wait::watch(socket.as_fd())?;
        let mut alarm = Alarm::new();
        poll_fn(|context| {
            let mut state = self.state.borrow_mut();
            state.driver = Some(context.waker().clone());
            if state.next_turn.is_none() {
                return Poll::Pending;
            }
            // The readiness is cleared before the socket is read, so that any later datagram wakes the task.
            while let Poll::Ready(ready) = socket.poll_read_ready(context) {
                ready?.clear_ready();
            }
            let due = state.turn()?;
            state.next_turn = Some(due);
            alarm.wake_by(due, context);
            Poll::Pending
        })
        .await
    }
}

impl State {
    fn add(&mut self, job: Job) {
        self.arrivals += 1;
        self.waiting.insert(self.arrivals, job);
        self.wake();
    }

    /// Wakes the driver, unless that has been done since its last turn.
    fn wake(&mut self) {
        if self.next_turn == Some(AT_ONCE) {
            return;
        }
        self.next_turn = Some(AT_ONCE);
        if let Some(driver) = self.driver.take() {
            driver.wake();
        }
    }

    /// A token of the running instance; `None` while the servers are asked for one.
    fn retry_token(&mut self, deadline: LocalTime) -> Result<Option<RetryToken>, OrderError> {
        let running = self.client.instance();
        let mut token = self.client.token_by(deadline);
        // A client that has not accepted a restore gives its last token from before, which would fail every request.
        let is_outdated = match &token {
            Ok(token) => token.is_some_and(|token| token.instance() != running),
            Err(error) => matches!(error, OrderError::InstanceChanged(_)),
        };
        if is_outdated {
            if !may_follow(running, self.pinned) {
                return Err(OrderError::InstanceChanged(running));
            }
            self.reset();
            token = self.client.token_by(deadline);
        }
        token
    }

    fn give_tokens(&mut self) {
        for request in std::mem::take(&mut self.token_requests) {
            if request.reply.is_closed() {
                continue;
            }
            match self.retry_token(request.deadline).transpose() {
                Some(result) => drop(request.reply.send(result)),
                None => self.token_requests.push(request),
            }
        }
    }

    /// Fails unless a majority of the servers has just been heard.
    fn check_majority(&self) -> Result<(), Error> {
        let now = clock::monotonic();
        let last_heard = self.client.servers().filter_map(|server| server.heard);
        let heard = last_heard.filter(|heard| now.since(*heard) < HEARD_WITHIN).count();
        let servers = self.client.servers().len();
        if heard >= majority_of(servers) {
            return Ok(());
        }
        Err(Error::new(
            Code::Unavailable,
            format_args!("only {heard} of {servers} servers are responding; see `ordain status`"),
        ))
    }

    /// Lets the client go on with the history that the cluster has now.
    fn reset(&mut self) {
        let is_accepted = self.client.accept_instance(self.client.instance());
        assert!(is_accepted, "a client accepts its own instance");
    }

    /// Sends, receives and ends jobs. Returns when the next turn is due.
    fn turn(&mut self) -> io::Result<LocalTime> {
        self.submit();
        let has_more = self.client.drive()?;
        self.log_instance();
        self.give_tokens();

        // The client's own timeout does not count the time for which a job has waited here.
        let now = clock::monotonic();
        for (handle, _) in self.submitted.values().take_while(|(_, job)| job.deadline <= now) {
            self.client.give_up(*handle);
        }
        while let Some(sent) = self.client.next_sent() {
            let number = sent.user;
            let (_, job) = self.submitted.remove(&number).expect("the client ends each request once");
            self.end(number, job, ordered(sent));
        }
        // What has arrived may have brought credit or a session.
        self.submit();

        if has_more {
            return Ok(AT_ONCE);
        }
        let first_waiting = self.waiting.values().next().map_or(LocalTime::NEVER, |job| job.deadline);
        let first_submitted = self.submitted.values().next().map_or(LocalTime::NEVER, |(_, job)| job.deadline);
        let first_token = self.token_requests.iter().map(|request| request.deadline).min().unwrap_or(LocalTime::NEVER);
        Ok(self.client.deadline().min(first_waiting).min(first_submitted).min(first_token))
    }

    fn log_instance(&mut self) {
        let running = self.client.instance();
        if running == self.logged {
            return;
        }
        if self.logged == Instance::NONE {
            tracing::info!("connected to the cluster (instance {running})");
        } else {
            tracing::warn!(
                "the cluster was restored or reinitialized: its instance id changed from {} to {running}. The gateway \
                 keeps working, unless it was started with --instance",
                self.logged
            );
        }
        self.logged = running;
    }

    /// Hands jobs to the client until it takes no more.
    fn submit(&mut self) {
        while let Some((number, job)) = self.waiting.pop_first() {
            match self.offer(number, &job) {
                Ok(Some(handle)) => {
                    self.submitted.insert(number, (handle, job));
                }
                Ok(None) => {
                    self.waiting.insert(number, job);
                    return;
                }
                Err(error) => self.end(number, job, Err(error)),
            }
        }
    }

    /// Offers a job to the client; `None` if it has to wait.
    fn offer(&mut self, number: u64, job: &Job) -> Result<Option<Handle>, Error> {
        let Transaction { tx, token, ref participants, ref data, wait_for } = job.transaction;
        // The token may be of a restore that only another gateway has seen so far. An idle client would take it for a
        // foreign one, so it must first hear from the servers.
        let is_of_other_instance = token.is_some_and(|token| token.instance() != self.client.instance());
        if is_of_other_instance && self.client.token_by(job.deadline)?.is_none() {
            return Ok(None);
        }
        let ask = Ask { tx, participants, depth: 0, user: number };
        let offered = match token {
            Some(token) => self.client.try_send_with(token, &ask, data),
            None => self.client.try_send(&ask, data),
        };
        match offered {
            Ok(handle) => {
                self.client.extend_wait(handle, data, wait_for);
                Ok(Some(handle))
            }
            Err(SendError::Submit(SubmitError::Full | SubmitError::NoSession)) => {
                if clock::monotonic() < job.deadline {
                    Ok(None)
                } else {
                    Err(Error::no_room(&self.client))
                }
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Gives a job's caller its result, unless the job is to be repeated.
    fn end(&mut self, number: u64, job: Job, result: Result<Ordered, Error>) {
        if let Err(error) = &result {
            let failure = Failure {
                code: error.code,
                running: self.client.instance(),
                pinned: self.pinned,
                was_repeated: job.was_repeated,
            };
            match recover(failure) {
                Recovery::Report => {}
                Recovery::ResetAndReport => self.reset(),
                Recovery::ResetAndRepeat => {
                    self.reset();
                    self.waiting.insert(number, Job { was_repeated: true, ..job });
                    return;
                }
            }
        }
        // A caller that has gone learns the result by repeating its request.
        drop(job.reply.send(result));
    }
}

fn dropped() -> Error {
    Error::new(Code::Internal, "the gateway unexpectedly dropped the request")
}

fn ordered(sent: Sent) -> Result<Ordered, Error> {
    let place = sent.result?;
    let result = sent.outcome.transpose().map_err(|error| Error::of_call(error, sent.declined_by))?;
    Ok(Ordered { place, result: result.unwrap_or_default() })
}
