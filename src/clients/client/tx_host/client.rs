//! [`Client`]: opens the socket, and drives the machine in turns.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, RawFd};
use std::time::Duration;

use ordain_os::fork::Owner;
use ordain_os::net::gather::{Gather, Inbox};
use ordain_os::net::portable::{self, ClientSocket};
use ordain_os::{clock, poll};
use ordain_session::retry_token::RetryToken;
use ordain_session::sans_io::Machine;
use ordain_session::sans_io::{Ask, Completion, Config, End, Event, Handle, RefusalDetails, ServerView, SubmitError};
use ordain_types::{Instance, LocalTime, Refusal, ServerId, ServerSet, Span, majority_of};
use ordain_wire::PAYLOAD_MAX;

use super::error::{OpenError, OrderError};
use super::open_calls::{Calls, WaitFor};
use super::options::{Options, Provisional};
use super::place::Sent;
use super::send_error::SendError;
use super::undecided::Undecided;
use crate::cluster::Cluster;
use crate::connector::Connector;
use crate::names::Names;
use crate::outcomes::sides::Sides;
use crate::refused_sends::RefusedSends;
use crate::superseded::Superseded;
use crate::warnings::Warnings;

/// Datagrams read before retries and sends have their turn.
const RECEIVE_BATCH: usize = 256;
/// Delay before retrying a send that would have blocked.
const SEND_RETRY: Span = Span::millis(1);
/// The most that the time between two turns counts as the servers' silence: the caller may have been away.
const TURN_GAP_MAX: Span = Span::secs(1);
/// Bytes of the socket's receive buffer for each request in flight.
const ANSWER_BYTES: usize = 1_024;

/// Counts of a client's traffic and failures.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Datagrams, retries and failovers.
    pub machine: ordain_session::sans_io::Counters,
    /// Datagrams that were dropped because they did not come from a server's address.
    pub foreign: u64,
    /// Datagrams that the kernel refused to send. Their requests are retried.
    pub send_failed: u64,
}

/// Collects the events of a turn. Separate from the machine, which is borrowed meanwhile.
#[derive(Debug, Default)]
pub(super) struct TurnResults {
    pub(super) done: VecDeque<Sent>,
    provisional: Provisional,
    /// The request that a blocking call waits for, and how it ended.
    awaited: Option<Handle>,
    awaited_result: Option<Sent>,
    /// A new instance that the program has not accepted yet.
    pub(super) changed: Option<Instance>,
    /// The last server that the client could not work with since it had a session, and the version that it reported.
    other_version: Option<(ServerId, u8)>,
    /// All such servers since a call last failed because of them.
    incompatible: ServerSet,
    pub(super) undecided: Undecided,
    pub(super) calls: Calls,
}

impl TurnResults {
    #[inline]
    pub(super) fn finish(&mut self, sent: Sent) {
        if self.awaited == Some(sent.handle) {
            self.awaited_result = Some(sent);
        } else {
            self.done.push_back(sent);
        }
    }

    /// Records an event of the machine: a result for the program, a call's ended request, or news of the cluster.
    pub(super) fn on_event(&mut self, now: LocalTime, event: Event<'_>) {
        if let Event::Done(Completion { tx, token: Some(token), end: End::Unanswered, loss, .. }) = event {
            // The transaction may have a place, so its retry must carry the same token.
            self.undecided.keep(tx, token);
            if loss.is_some() {
                self.undecided.lost.insert(tx);
            }
        }
        match event {
            Event::Done(done) => {
                let mut sent = Sent::of(now, &done);
                if sent.result.is_err() {
                    sent.result = sent.result.map_err(|error| self.undecided.qualify(sent.tx, error));
                }
                if self.calls.has(sent.handle) {
                    self.calls.on_sent(sent, done.token);
                } else {
                    self.finish(sent);
                }
            }
            Event::InstanceChanged { to, .. } => {
                self.changed = Some(to);
                self.undecided.clear();
            }
            Event::OtherVersion(server, version) => {
                self.other_version = Some((server, version));
                self.incompatible.insert(server);
            }
            Event::Provisional(done) => {
                // A blocking call returns only a certain place.
                if self.provisional == Provisional::PassOn && self.awaited != Some(done.handle) {
                    self.done.push_back(Sent::of(now, &done));
                }
            }
        }
    }
}

/// A blocking or polled client, which has transactions ordered, one or thousands at a time.
///
/// The client handles sessions, batching, flow control, retries and failover, and ends every request exactly once. It
/// has one UDP socket, and needs no runtime. A [`Connector`] opens one by host names.
/// On Linux it sends and receives many datagrams with one system call (UDP GSO and GRO), where the path allows that.
///
/// | to send | call |
/// |---|---|
/// | one transaction, and wait | [`Client::send`] |
/// | many at once | [`Client::try_send`] |
/// | from async code | [`AsyncClient::send`](crate::AsyncClient::send) |
/// | and get the participant's result | [`Client::call`], [`Client::try_call`], [`AsyncClient::call`](crate::AsyncClient::call) |
///
/// The first three fail with [`SendError`]. Their variants add a retry token or a history.
///
/// Give every transaction an id from [`Client::new_id`], and retry with the same id after [`OrderError::Deadline`], also
/// through another client. The retry returns the same place, or [`OrderError::WindowExceeded`] once the servers can no
/// longer tell. `docs/develop/clients.md` is the guide.
///
/// # One at a time
/// ```
/// use ordain::{Client, Cluster, NodeId, Options};
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let local = ordain::LocalCluster::start(3)?;
/// # let (addresses, identity) = (local.addresses(), local.identity("bank-3")?);
/// // let addresses = vec!["10.0.0.1:7101".parse()?, "10.0.0.2:7101".parse()?, "10.0.0.3:7101".parse()?];
/// // let identity = Identity::read("bank-3.key".as_ref())?;
/// let mut client = Client::connect(Cluster::new(addresses, &identity), Options::default())?;
/// let tx = client.new_id()?;
/// let place = client.send(tx, &[NodeId::new(12), NodeId::new(30)], b"move 5 from a to b")?;
/// assert_eq!(place.order.get(), 1);
/// for part in place.parts() {
///     println!("participant {}: {tx} is its number {}", part.id, part.seq);
/// }
/// // A retry returns the same place.
/// assert_eq!(client.send(tx, &[NodeId::new(12), NodeId::new(30)], b"move 5 from a to b")?, place);
/// # Ok(())
/// # }
/// ```
///
/// # Many at once
/// Call [`Client::try_send`] until it returns [`SubmitError::Full`], [`Client::poll`] to send, wait and receive, and
/// [`Client::next_sent`] to collect the results. Requests submitted between two polls share datagrams.
///
/// **Transactions that are in flight together are ordered in any order**, unless the client is
/// [in order](Connector::in_order).
/// ```
/// # use ordain::{Ask, Client, Cluster, NodeId, Options, Span, SendError, SubmitError, TxId};
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let local = ordain::LocalCluster::start(1)?;
/// # let cluster = Cluster::new(local.addresses(), &local.identity("bank-3")?);
/// let mut client = Client::connect(cluster, Options { in_flight_max: 512, ..Options::default() })?;
/// let (mut submitted, mut ordered) = (0_u64, 0);
/// while ordered < 2_000 {
///     while submitted < 2_000 {
///         let tx = TxId::new(u128::from(submitted).to_be_bytes());
///         match client.try_send(&Ask { tx, participants: &[NodeId::new(7)], depth: 1, user: submitted }, b"") {
///             Ok(_) => submitted += 1,
///             Err(SendError::Submit(SubmitError::Full)) => break,
///             Err(error) => return Err(error.into()),
///         }
///     }
///     client.poll(Span::millis(100))?;
///     while let Some(done) = client.next_sent() {
///         let place = done.result?;
///         assert!(place.order.get() <= 2_000 && done.user < 2_000);
///         ordered += 1;
///     }
/// }
/// # Ok(())
/// # }
/// ```
///
/// # Backpressure
/// [`SubmitError::Full`] says at once that a transaction has to wait: nothing was sent, and nothing is queued. Either
/// this client has [`Options::in_flight_max`] requests in flight, or the servers accept no more from it now; then
/// [`Client::held_back`] returns the longest time to wait. A caller that sleeps for [`Client::sleep_max`], or in
/// [`Client::poll`], wakes up in time. Pass the backpressure on to the code that starts transactions: a queue here
/// would only make all of them late.
/// ```
/// # use ordain::{Ask, Client, Cluster, NodeId, Options, SendError, SubmitError, TxId};
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let local = ordain::LocalCluster::start(1)?;
/// # let cluster = Cluster::new(local.addresses(), &local.identity("bank-3")?);
/// let mut client = Client::connect(cluster, Options { in_flight_max: 1, ..Options::default() })?;
/// for number in 0..2 {
///     let ask = Ask { tx: TxId::new([number; 16]), participants: &[NodeId::new(7)], depth: 0, user: 0 };
///     match (client.try_send(&ask, b""), client.held_back()) {
///         (Err(SendError::Submit(SubmitError::Full)), Some(wait)) => println!("503, Retry-After: {wait:?}"),
///         (Err(SendError::Submit(SubmitError::Full)), None) => println!("503"),
///         (submitted, _) => drop(submitted?),
///     }
/// }
/// # Ok(())
/// # }
/// ```
///
/// # In an event loop
/// A client is one file descriptor ([`AsFd`]) and one deadline. In each turn of your loop, submit new requests, call
/// [`Client::drive`] and collect the results. Then sleep until the descriptor is readable or [`Client::sleep_max`] has
/// passed.
/// ```
/// # use std::os::fd::AsFd as _;
/// # use ordain::{Ask, Client, Cluster, NodeId, Options, TxId};
/// # fn wait(_: std::os::fd::BorrowedFd<'_>, at_most: Option<std::time::Duration>) {
/// #     std::thread::park_timeout(at_most.unwrap_or_default().min(std::time::Duration::from_millis(1)));
/// # }
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let local = ordain::LocalCluster::start(1)?;
/// # let cluster = Cluster::new(local.addresses(), &local.identity("bank-3")?);
/// let mut client = Client::open(cluster, Options::default())?;
/// let mut asked = false;
/// let place = loop {
///     if !asked && client.is_ready() {
///         let ask = Ask { tx: TxId::new([9; 16]), participants: &[NodeId::new(7)], depth: 0, user: 0 };
///         asked = client.try_send(&ask, b"").is_ok();
///     }
///     let more = client.drive()?;
///     if let Some(done) = client.next_sent() {
///         break done.result?;
///     }
///     if !more {
///         wait(client.as_fd(), client.sleep_max()); // poll(2), epoll, AsyncFd ..
///     }
/// };
/// assert_eq!(place.order.get(), 1);
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Client {
    pub(super) machine: Machine,
    pub(super) cluster: Cluster,
    pub(super) socket: ClientSocket,
    pub(super) in_flight_max: usize,
    pub(super) timeout: Span,
    pub(super) results: TurnResults,
    /// The questions for the results of calls, from the first call on.
    pub(super) sides: Option<Box<Sides>>,
    inbox: Inbox,
    out: Gather,
    /// When to try again to send what a full send buffer has left in `out`.
    send_at: LocalTime,
    counters: Counters,
    pub(super) names: Names,
    superseded: Superseded,
    pub(super) warnings: Warnings,
    refused_sends: RefusedSends,
    /// How long the client has been trying to open a session, and up to when that is counted.
    unserved: Span,
    counted_until: LocalTime,
    /// A forked child would number its requests as the parent does, and take the parent's places for its own.
    pub(super) owner: Owner,
}

impl Client {
    /// Creates a client without waiting for the servers. It opens its first session once it is driven.
    ///
    /// # Errors
    /// If the cluster or an option is invalid, or the socket cannot be created.
    pub fn open(cluster: Cluster, options: Options) -> Result<Self, OpenError> {
        Connector::from(cluster).client(options)
    }

    fn open_with(connector: &Connector, options: Options) -> Result<Self, OpenError> {
        let cluster = connector.cluster.clone();
        let mut names = connector.names();
        let config = options.config(&cluster)?;
        let first_server = cluster.servers.first().copied().ok_or(OpenError::Servers(0))?;
        if cluster.servers.iter().any(|server| server.is_ipv4() != first_server.is_ipv4()) {
            return Err(OpenError::Families);
        }
        let buffer_bytes = (options.in_flight_max * ANSWER_BYTES).clamp(256 << 10, 4 << 20);
        let socket = ClientSocket::bind(names.bind_address(&cluster, first_server), buffer_bytes)?;
        let config = Config { receive_buffer: socket.receive_bytes(), ..config };
        let mut machine = if connector.is_in_order { Machine::in_order(config)? } else { Machine::new(config)? };
        if connector.reads_answer_runs {
            machine.read_answer_runs();
        }
        for instance in connector.superseded.all() {
            machine.retire(instance);
        }
        cluster.measure_paths(&mut machine);
        let inbox = Inbox::new(socket.plain(), PAYLOAD_MAX);
        let out = Gather::new(socket.plain(), PAYLOAD_MAX);
        let passes_on = options.provisional == Provisional::PassOn;
        Ok(Self {
            machine,
            cluster,
            socket,
            in_flight_max: options.in_flight_max,
            timeout: options.timeout,
            results: TurnResults {
                // A request with a provisional answer may have two results queued.
                done: VecDeque::with_capacity(options.in_flight_max * (1 + usize::from(passes_on))),
                provisional: options.provisional,
                ..TurnResults::default()
            },
            sides: None,
            inbox,
            out,
            send_at: LocalTime::default(),
            counters: Counters::default(),
            names,
            superseded: connector.superseded.clone(),
            warnings: connector.warnings.clone(),
            refused_sends: RefusedSends::new(connector.warnings.clone()),
            unserved: Span::default(),
            counted_until: clock::monotonic(),
            owner: Owner::claim(),
        })
    }

    /// Creates a client and waits until it has a session, at most for [`Options::timeout`].
    ///
    /// # Errors
    /// [`OrderError::Open`] if the client cannot be created; otherwise the reason why no server opened a session.
    pub fn connect(cluster: Cluster, options: Options) -> Result<Self, OrderError> {
        Connector::from(cluster).connect(options)
    }

    fn await_session(mut self) -> Result<Self, OrderError> {
        let deadline = clock::monotonic().plus(self.timeout);
        loop {
            if let Some(to) = self.results.changed {
                return Err(OrderError::InstanceChanged(to));
            }
            if self.is_ready() {
                return Ok(self);
            }
            if self.take_incompatibility() || clock::monotonic() >= deadline {
                return Err(self.no_session());
            }
            self.turn(deadline)?;
        }
    }

    /// Whether a majority of the servers are too old, or of another version, so that it is useless to wait for a
    /// session. It then forgets them: they may have been upgraded by the next call.
    pub(super) fn take_incompatibility(&mut self) -> bool {
        let is_majority = self.results.incompatible.len() >= majority_of(self.cluster.servers.len());
        if is_majority {
            self.results.incompatible = ServerSet::EMPTY;
        }
        is_majority
    }

    /// Submits a request, and waits until it has ended, all within the timeout.
    #[doc(hidden)]
    pub fn run_request(
        &mut self,
        ask: &Ask<'_>,
        data: &[u8],
        token: Option<RetryToken>,
        wait_for: WaitFor,
    ) -> Result<Sent, SendError> {
        let deadline = clock::monotonic().plus(self.timeout);
        let handle = loop {
            self.check_not_out_of_turn(ask.tx)?;
            match self.submit_by(ask, data, token, deadline) {
                Ok(Some(handle)) => break handle,
                Ok(None) => self.turn(deadline)?,
                Err(error) => return Err(self.in_context(ask.tx, error.into())),
            }
        };
        // This extends what the request waits for, from its place to any results. `deadline` still applies.
        self.extend_wait(handle, data, wait_for);
        self.results.awaited = Some(handle);
        let done = self.wait_until_ended(handle, deadline);
        // This does nothing if the request has ended. If the socket has failed instead, it ends the request, so that
        // the client remembers the retry token for another attempt.
        self.give_up(handle);
        self.results.awaited = None;
        self.results.awaited_result = None;
        Ok(done?)
    }

    /// Submits a request that may wait for credit or a session until `deadline`; `None` if it has to wait.
    pub(super) fn submit_by(
        &mut self,
        ask: &Ask<'_>,
        data: &[u8],
        token: Option<RetryToken>,
        deadline: LocalTime,
    ) -> Result<Option<Handle>, OrderError> {
        match self.submit(ask, data, token) {
            Ok(handle) => Ok(Some(handle)),
            Err(SubmitError::InstanceChanged(to)) => Err(OrderError::InstanceChanged(to)),
            Err(SubmitError::NoSession) if self.take_incompatibility() => Err(self.no_session()),
            Err(SubmitError::Full | SubmitError::NoSession) if clock::monotonic() < deadline => Ok(None),
            Err(SubmitError::NoSession) => Err(self.no_session()),
            Err(SubmitError::Full) if let Some(until) = self.machine.held_back() => {
                Err(OrderError::Overloaded(until.since(clock::monotonic())))
            }
            Err(error) => Err(error.into()),
        }
    }

    fn wait_until_ended(&mut self, handle: Handle, deadline: LocalTime) -> Result<Sent, OrderError> {
        loop {
            if let Some(done) = self.results.awaited_result.take() {
                return Ok(done);
            }
            if clock::monotonic() >= deadline {
                // This ends the request, so the next pass finds its result.
                self.give_up(handle);
            } else {
                self.turn(deadline)?;
            }
        }
    }

    pub(super) fn submit(
        &mut self,
        ask: &Ask<'_>,
        data: &[u8],
        token: Option<RetryToken>,
    ) -> Result<Handle, SubmitError> {
        if let Some(to) = self.results.changed {
            return Err(SubmitError::InstanceChanged(to));
        }
        if self.in_flight() + self.results.done.len() >= self.in_flight_max {
            return Err(SubmitError::Full);
        }
        let token = self.earliest(ask.tx, token);
        self.machine.send(clock::monotonic(), ask, data, token)
    }

    /// After [`SubmitError::Full`]: the longest time to wait before trying again, if the servers apply backpressure. It
    /// may end earlier, whenever a request ends. `None` if [`Options::in_flight_max`] is the reason, or once the
    /// servers accept more.
    #[must_use]
    pub fn held_back(&self) -> Option<Duration> {
        let until = self.machine.held_back()?;
        Some(Duration::from_nanos(until.since(clock::monotonic()).get()))
    }

    /// Sends queued requests and due retries, then waits at most `wait` for a result. Returns the number of results to
    /// collect, without waiting if there are some already. Returns 0 early when the servers'
    /// [backpressure](Client::held_back) ends.
    ///
    /// # Errors
    /// If the socket failed: see [`OrderError::Io`].
    pub fn poll(&mut self, wait: Span) -> io::Result<usize> {
        let until = clock::monotonic().plus(wait);
        let had_backpressure = self.machine.held_back().is_some();
        loop {
            self.turn(if self.results.done.is_empty() { until } else { LocalTime::default() })?;
            let takes_more = had_backpressure && self.machine.held_back().is_none();
            if !self.results.done.is_empty() || takes_more || clock::monotonic() >= until {
                return Ok(self.results.done.len());
            }
        }
    }

    /// Receives, retries and sends, without waiting. Returns true if more datagrams may be queued: then call it again
    /// before sleeping, because an edge-triggered event loop would not wake up for them.
    ///
    /// # Errors
    /// If the socket failed: see [`OrderError::Io`].
    pub fn drive(&mut self) -> io::Result<bool> {
        self.owner.check()?;
        let more = self.receive()?;
        self.flush();
        Ok(more)
    }

    /// When [`Client::drive`] must be called even if no datagram arrives, on `CLOCK_MONOTONIC`; `LocalTime::NEVER` if
    /// no timer is set. [`Client::sleep_max`] returns the same as a duration.
    #[must_use]
    pub fn deadline(&self) -> LocalTime {
        let sides = self.sides.as_deref();
        let timers = self.machine.deadline().min(sides.map_or(LocalTime::NEVER, |sides| sides.questions.due()));
        if !self.out.is_empty() {
            return self.send_at.min(timers);
        }
        let has_output =
            self.machine.output().is_some() || sides.is_some_and(|sides| sides.outbox.next_server().is_some());
        if has_output { LocalTime::default() } else { timers }
    }

    /// How long an event loop may sleep before the next [`Client::drive`] if no datagram arrives; `None` for no limit.
    #[must_use]
    pub fn sleep_max(&self) -> Option<Duration> {
        let deadline = self.deadline();
        (deadline != LocalTime::NEVER).then(|| Duration::from_nanos(deadline.since(clock::monotonic()).get()))
    }

    /// Ends a request as [`OrderError::Deadline`], if it is still in flight. The transaction may still be ordered. Use
    /// this to enforce your own deadlines.
    pub fn give_up(&mut self, handle: Handle) {
        let now = clock::monotonic();
        self.machine.give_up(handle, &mut |event| self.results.on_event(now, event));
        self.give_up_calls(now, Some(handle));
        self.report_gap(now);
    }

    /// Whether a session is open, so that requests can be submitted.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.machine.sessions_open() > 0
    }

    /// The number of requests in flight, including those whose place is still provisional, and calls that wait for
    /// their result.
    #[must_use]
    pub fn in_flight(&self) -> usize {
        self.machine.in_flight() + self.results.calls.waiting()
    }

    /// The instance that reported places belong to; [`Instance::NONE`] before a majority of the servers has reported
    /// it.
    #[must_use]
    pub fn instance(&self) -> Instance {
        self.machine.instance()
    }

    /// The servers that last replied as part of another instance, each with that instance. The client avoids them.
    /// Alert an operator: another cluster uses this one's key and one of its addresses.
    pub fn other_instances(&self) -> impl Iterator<Item = (ServerId, Instance)> + '_ {
        self.machine.other_instances()
    }

    /// Acknowledges that the cluster began a new order or has lost places, and that those are void. Returns true if
    /// `instance` is the current one; the client then accepts requests again.
    pub fn accept_instance(&mut self, instance: Instance) -> bool {
        let is_current = self.machine.instance() == instance;
        if is_current {
            self.results.changed = None;
            self.results.undecided.forget_lost();
            self.machine.accept_loss();
        }
        is_current
    }

    /// The client's view of each server, server 1 first.
    pub fn servers(&self) -> impl ExactSizeIterator<Item = ServerView> {
        (0..self.cluster.servers.len()).map(|index| self.machine.peer(ServerId::from_index(index).unwrap_or_default()))
    }

    /// The client's counters.
    #[must_use]
    pub fn counters(&self) -> Counters {
        Counters { machine: self.machine.counters(), ..self.counters }
    }

    /// Why no session is open, for an event loop that has waited long enough for [`Client::is_ready`].
    #[must_use]
    pub fn no_session(&self) -> OrderError {
        if let Some((server, version)) = self.results.other_version {
            return OrderError::Version { server, version };
        }
        let machine = &self.machine;
        match machine.no_session() {
            None => OrderError::Unreachable,
            Some(RefusalDetails { refusal: Refusal::NotMember | Refusal::NoQuorum, .. }) => OrderError::NoSession(
                self.cluster.heard(machine.open_refusals(), machine.instance_reports(), machine.instance()),
            ),
            Some(verdict) => OrderError::from_verdict(verdict, ServerId::default()),
        }
    }

    /// Sends, waits for a datagram until `until` or the next deadline, and handles what has arrived.
    pub(super) fn turn(&mut self, until: LocalTime) -> io::Result<()> {
        self.owner.check()?;
        self.flush();
        poll::readable(self.socket.plain().as_fd(), until.min(self.deadline()))?;
        self.receive()?;
        self.flush();
        Ok(())
    }

    /// Handles at most one batch of datagrams, then the timers; returns true if more may be queued. Reads the clock
    /// after each datagram has arrived, so that no answer is dated too early.
    pub(super) fn receive(&mut self) -> io::Result<bool> {
        let Self { machine, cluster, socket, results, sides, inbox, counters, names, .. } = self;
        let mut taken = 0;
        while taken < RECEIVE_BATCH {
            let (from, datagrams) = match inbox.receive(socket.plain()) {
                Ok(received) => received,
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(error) => return Err(error),
            };
            let count = datagrams.len().max(1);
            taken += count;
            let Some(server) = names.server_at(cluster, from) else {
                counters.foreign += count as u64;
                continue;
            };
            let now = clock::monotonic();
            for datagram in datagrams {
                machine.receive_all(
                    now,
                    server,
                    datagram,
                    &mut |event| results.on_event(now, event),
                    &mut |instance, relay| {
                        if let Some(sides) = sides {
                            sides.on_message(now, server, instance, relay);
                        }
                    },
                );
            }
            // Another cluster may have taken this address, so its replies must not end the search for the server.
            if names.is_following() && !machine.is_foreign(server) {
                names.on_reply(server);
            }
        }
        let now = clock::monotonic();
        machine.tick(now, &mut |event| results.on_event(now, event));
        self.superseded.add_all(self.machine.ancestry());
        self.turn_calls(now);
        self.report_silence(now);
        self.report_gap(now);
        self.warnings.check_list(self.cluster.servers.len(), self.machine.cluster_size);
        Ok(taken >= RECEIVE_BATCH)
    }

    /// Warns if a late retry has timed out because no server could search all transactions after its token.
    #[inline]
    fn report_gap(&mut self, now: LocalTime) {
        if let Some(tx) = self.machine.take_left_at_gap() {
            self.warnings.tell_of_gap(tx, now);
        }
    }

    /// Warns if the client has long had no session. Nothing is submitted then, so no request would time out and tell
    /// why.
    fn report_silence(&mut self, now: LocalTime) {
        if self.is_ready() {
            self.unserved = Span::default();
            self.results.other_version = None;
            self.results.incompatible = ServerSet::EMPTY;
        } else {
            let waited = now.since(self.counted_until).min(TURN_GAP_MAX);
            self.unserved = Span::new(self.unserved.get() + waited.get());
        }
        self.counted_until = now;
        if self.warnings.is_due(self.unserved) {
            let seconds = Duration::from_nanos(self.unserved.get()).as_secs();
            self.warnings.say(format_args!(
                "the client has been unable to open a session for {seconds} s: {}",
                self.no_session()
            ));
        }
    }

    /// Sends until nothing is left or the socket would block. A failed send counts as a lost datagram, so another
    /// server is asked.
    pub(crate) fn flush(&mut self) {
        let now = clock::monotonic();
        loop {
            self.gather_datagrams(now);
            let Self { machine, cluster, socket, out, send_at, counters, names, refused_sends, .. } = self;
            let Some(destination) = out.destination() else { return };
            if machine.take_fallback() {
                socket.suspect_paths(&cluster.servers, now);
            }
            let mut sent = Ok(());
            // A datagram that fails is lost, and its requests are retried.
            let socket_had_room = out.send(socket.plain(), |error, to, datagram| {
                if portable::is_too_long(&error) {
                    // The path has become narrower. Later datagrams will fit it, and this one goes in fragments.
                    cluster.measure_paths(machine);
                    let resent = socket.send_in_fragments(to, datagram);
                    if resent.is_ok() {
                        return;
                    }
                }
                counters.send_failed += 1;
                sent = Err(error);
            });
            if !socket_had_room {
                *send_at = now.plus(SEND_RETRY);
                return;
            }
            refused_sends.note(names, cluster, destination, &sent);
        }
    }

    /// Fills `out` while it has room: first with the machine's datagrams, then with relayed messages.
    #[inline(always)]
    fn gather_datagrams(&mut self, now: LocalTime) {
        let Self { machine, cluster, sides, out, names, .. } = self;
        while out.has_room()
            && let Some(server) = machine.output()
        {
            let to = names.route(cluster, server, now);
            let may_batch = !machine.sends_alone(server);
            out.push(to, may_batch, |buffer| machine.fill(now, server, buffer));
        }
        while out.has_room()
            && let Some(outbox) = sides.as_mut().map(|sides| &mut sides.outbox)
            && let Some(server) = outbox.next_server()
        {
            let to = names.route(cluster, server, now);
            let may_batch = outbox.is_bulk(now);
            out.push(to, may_batch, |buffer| machine.fill_relays(now, server, outbox, buffer));
        }
    }
}

impl AsFd for Client {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.plain().as_fd()
    }
}

impl AsRawFd for Client {
    fn as_raw_fd(&self) -> RawFd {
        self.as_fd().as_raw_fd()
    }
}

impl Connector {
    /// Creates a client, and waits until it has a session.
    ///
    /// # Errors
    /// As [`Client::connect`].
    pub fn connect(&self, options: Options) -> Result<Client, OrderError> {
        self.client(options)?.await_session()
    }

    /// Creates a client without waiting for the servers.
    ///
    /// # Errors
    /// As [`Client::open`].
    pub fn client(&self, options: Options) -> Result<Client, OpenError> {
        let instance = if options.instance == Instance::NONE { self.instance } else { options.instance };
        Client::open_with(self, Options { instance, ..options })
    }
}

#[cfg(test)]
mod tests {
    use ordain_types::{NodeId, TxId};
    use ordain_wire::auth::PrincipalKey;

    use super::*;
    use ordain_session::sans_io::Choice;

    fn cluster() -> Cluster {
        let servers = vec!["127.0.0.1:7101".parse().unwrap(); 3];
        Cluster { servers, name: "x".to_owned(), key: PrincipalKey::from_bytes([1; 32]), payload_max: 1_472 }
    }

    fn error(cluster: Cluster, options: Options) -> String {
        Client::open(cluster, options).unwrap_err().to_string()
    }

    #[test]
    fn invalid_option_is_refused_with_its_name_and_range() {
        let valid = cluster();
        let usual = Options::default();
        assert!(Client::open(valid.clone(), usual).is_ok());
        let other = "[::1]:7101".parse().unwrap();
        let clusters = [
            (Cluster { servers: Vec::new(), ..valid.clone() }, "0 servers were given, but a cluster has 1 to 7"),
            (
                Cluster { servers: vec![valid.servers[0]; 8], ..valid.clone() },
                "8 servers were given, but a cluster has 1 to 7",
            ),
            (Cluster { servers: vec![valid.servers[0], other], ..valid.clone() }, "use the same address family"),
            (Cluster { payload_max: 10, ..valid.clone() }, "payload_max = 10; allowed: "),
            (Cluster { payload_max: 1 << 20, ..valid.clone() }, "payload_max = 1048576; allowed: "),
            (Cluster { name: String::new(), ..valid.clone() }, "name"),
        ];
        for (cluster, want) in clusters {
            let text = error(cluster, usual);
            assert!(text.contains(want), "{text}: {want}");
        }
        let server = ServerId::from_index(3).unwrap();
        let options = [
            (Options { in_flight_max: 0, ..usual }, "in_flight_max = 0; allowed: 1 to 65536"),
            (Options { in_flight_max: 65_537, ..usual }, "in_flight_max = 65537; allowed: 1 to 65536"),
            (Options { participants_max: 65, ..usual }, "participants_max = 65; allowed: 1 to 64"),
            (Options { choice: Choice::Server(server), ..usual }, "choice = 4; allowed: 1 to 3"),
            (Options { timeout: Span::default(), ..usual }, "timeout = 0"),
            (Options { timeout: Span::new(u64::MAX), ..usual }, "timeout = "),
            (Options { notice: (Span::secs(2), Span::secs(1)), ..usual }, "notice.0 = 2"),
            (Options { notice: (Span::secs(2), Span::secs(61)), ..usual }, "notice.1 = 61"),
        ];
        for (options, want) in options {
            let text = error(valid.clone(), options);
            assert!(text.contains(want), "{text}: {want}");
        }
    }

    #[test]
    fn idle_client_has_a_deadline_only_for_opening_sessions() {
        let mut client = Client::open(cluster(), Options::default()).unwrap();
        assert_eq!(client.sleep_max(), Some(Duration::ZERO), "an OPEN is to be sent");
        assert!(!client.drive().unwrap());
        assert!(client.sleep_max().is_some_and(|most| most > Duration::ZERO), "the OPEN is to be retried");
        let ask = Ask { tx: TxId::default(), participants: &[NodeId::new(1)], depth: 0, user: 0 };
        assert_eq!(client.submit(&ask, b"", None), Err(SubmitError::NoSession));
    }
}
