//! The client of a Tx host: it asks for transactions' places, one or thousands at a time, from any program.
//!
//! # One at a time
//! ```
//! use ordain::{Client, Cluster, NodeId, Options, TxId};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let local = ordain::LocalCluster::start(3)?;
//! # let (addresses, identity) = (local.addresses(), local.identity("bank-3")?);
//! // let addresses = vec!["10.0.0.1:7101".parse()?, "10.0.0.2:7101".parse()?, "10.0.0.3:7101".parse()?];
//! // let identity = Identity::read("bank-3.key".as_ref())?;
//! let mut client = Client::connect(Cluster::new(addresses, &identity), Options::default())?;
//! let tx = TxId::new(*b"transaction 4711");
//! let place = client.order(tx, &[NodeId::new(12), NodeId::new(30)], 4)?;
//! assert_eq!(place.order.get(), 1);
//! for part in place.parts() {
//!     println!("participant {}: {tx} is its number {}", part.id, part.seq);
//! }
//! // Asked again while the servers retain its record: the same place.
//! assert_eq!(client.order(tx, &[NodeId::new(12), NodeId::new(30)], 4)?, place);
//! # Ok(())
//! # }
//! ```
//!
//! # Many at once
//! Call [`Client::try_submit`] until it returns [`SubmitError::Full`], [`Client::poll`] to send, wait and receive, and
//! [`Client::next`] to collect the results. Requests submitted between two polls share datagrams.
//! ```
//! # use ordain::{Ask, Client, Cluster, NodeId, Options, Span, SubmitError, TxId};
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let local = ordain::LocalCluster::start(1)?;
//! # let cluster = Cluster::new(local.addresses(), &local.identity("bank-3")?);
//! let mut client = Client::connect(cluster, Options { in_flight_max: 512, ..Options::default() })?;
//! let (mut submitted, mut ordered) = (0_u64, 0);
//! while ordered < 2_000 {
//!     while submitted < 2_000 {
//!         let tx = TxId::new(u128::from(submitted).to_be_bytes());
//!         match client.try_submit(&Ask { tx, participants: &[NodeId::new(7)], depth: 1, user: submitted }) {
//!             Ok(_) => submitted += 1,
//!             Err(SubmitError::Full) => break,
//!             Err(error) => return Err(error.into()),
//!         }
//!     }
//!     client.poll(Span::millis(100))?;
//!     while let Some(done) = client.next() {
//!         let place = done.result?;
//!         assert!(place.order.get() <= 2_000 && done.user < 2_000);
//!         ordered += 1;
//!     }
//! }
//! # Ok(())
//! # }
//! ```
//!
//! # When there is too much to do
//! [`SubmitError::Full`] says at once that a transaction has to wait: nothing was sent, and nothing is queued. Either
//! this client has [`Options::in_flight_max`] requests in flight, or the servers accept no more from it now: then
//! [`Client::held_back`] says how long to wait at most. A caller that sleeps for [`Client::sleep_max`], or in
//! [`Client::poll`], wakes up in time. Pass the backpressure on to the code that starts transactions: a queue here
//! would only make all of them late.
//! ```
//! # use ordain::{Ask, Client, Cluster, NodeId, Options, SubmitError, TxId};
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let local = ordain::LocalCluster::start(1)?;
//! # let cluster = Cluster::new(local.addresses(), &local.identity("bank-3")?);
//! let mut client = Client::connect(cluster, Options { in_flight_max: 1, ..Options::default() })?;
//! for number in 0..2 {
//!     let ask = Ask { tx: TxId::new([number; 16]), participants: &[NodeId::new(7)], depth: 0, user: 0 };
//!     match (client.try_submit(&ask), client.held_back()) {
//!         (Err(SubmitError::Full), Some(wait)) => println!("503 Service Unavailable, Retry-After: {wait:?}"),
//!         (Err(SubmitError::Full), None) => println!("503 Service Unavailable: as many are in flight as may be"),
//!         (submitted, _) => drop(submitted?),
//!     }
//! }
//! # Ok(())
//! # }
//! ```
//!
//! # In an event loop
//! A client is one descriptor ([`AsFd`]) and one deadline. A turn of the loop: submit what there is, [`Client::drive`], take
//! what ended, then sleep until the descriptor can be read or [`Client::sleep_max`] has passed. Neither threads nor a
//! runtime are needed; async programs can use [`AsyncClient`] instead.
//! ```
//! # use std::os::fd::AsFd as _;
//! # use ordain::{Ask, Client, Cluster, NodeId, Options, TxId};
//! # fn wait(_: std::os::fd::BorrowedFd<'_>, at_most: Option<std::time::Duration>) {
//! #     std::thread::park_timeout(at_most.unwrap_or_default().min(std::time::Duration::from_millis(1)));
//! # }
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let local = ordain::LocalCluster::start(1)?;
//! # let cluster = Cluster::new(local.addresses(), &local.identity("bank-3")?);
//! let mut client = Client::open(cluster, Options::default())?;
//! let mut asked = false;
//! let place = loop {
//!     if !asked && client.is_ready() {
//!         let ask = Ask { tx: TxId::new([9; 16]), participants: &[NodeId::new(7)], depth: 0, user: 0 };
//!         asked = client.try_submit(&ask).is_ok();
//!     }
//!     let more = client.drive()?;
//!     if let Some(done) = client.next() {
//!         break done.result?;
//!     }
//!     if !more {
//!         wait(client.as_fd(), client.sleep_max()); // poll(2), epoll, AsyncFd ..
//!     }
//! };
//! assert_eq!(place.order.get(), 1);
//! # Ok(())
//! # }
//! ```
//!
//! # What is its job, and what is yours
//! The client handles sessions, request numbers, packing, flow control, retries with the same number, noticing a dead
//! server ([`crate::client::sans_io`] says how long that takes), and the deadline. It ends every request exactly once.
//!
//! You must give every transaction a unique id, pass places on to participants, and ask again with the same id after
//! [`OrderError::Deadline`]. That returns the same place, or [`OrderError::WindowExceeded`] once the servers can no longer
//! tell. To ask again through another client, as after a restart of your own, save a [`RetryToken`] with the id.
//!
//! # Provisional places
//! Servers with `insurance.mode = deadline` answer in time even while one of them is silent, and such an answer is provisional:
//! nearly always right, and confirmed or corrected shortly after. A client holds it back until then, unless
//! [`Options::provisional`] says otherwise: [`Provisional::PassOn`] says what may be done with it, and what that costs.
//! ```
//! # use ordain::{Ask, Client, Cluster, NodeId, Options, Proof, Provisional, Span, TxId};
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let local = ordain::LocalCluster::start(1)?;
//! # let cluster = Cluster::new(local.addresses(), &local.identity("bank-3")?);
//! let mut client = Client::connect(cluster, Options { provisional: Provisional::PassOn, ..Options::default() })?;
//! client.try_submit(&Ask { tx: TxId::new([9; 16]), participants: &[NodeId::new(7)], depth: 1, user: 0 })?;
//! let mut in_flight = true;
//! while in_flight {
//!     client.poll(Span::millis(100))?;
//!     while let Some(done) = client.next() {
//!         in_flight = !done.is_last();
//!         let order = done.result?.order;
//!         match done.early.map(|early| early.proof) {
//!             Some(Proof::Open) => println!("prepare {} as number {order}, and tell nobody", done.tx),
//!             Some(Proof::Corrected) => println!("undo that: {} is number {order}", done.tx),
//!             Some(Proof::Confirmed) | None => println!("{} is number {order}, for certain", done.tx),
//!         }
//!     }
//! }
//! # Ok(())
//! # }
//! ```
//!
//! **Why one socket.** A server tells clients apart by session and key, not by port.
//! **Why no ring.** A library must run where `io_uring` is forbidden, and be driven by its host's loop.
//! **Invariants.** [`Client::order`] returns within the timeout, give or take one datagram. Datagrams that are not from
//! a server to this principal are dropped and counted. Only answers of the current instance are reported as places.
//! After the instance changes, the client accepts no request until [`Client::accept_instance`].
//! **Limits**: see [`Options`]. Requests in flight plus uncollected results are limited to [`Options::in_flight_max`].
//! A request whose place is still provisional counts as in flight.
//! **Not here**: participants ([`crate::client`]), queries, reading configurations (`cli::target`).

mod async_client;
mod error;
mod forward;
mod place;
mod resolver;
mod retry_tokens;

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, RawFd};
use std::time::Duration;

pub use self::async_client::AsyncClient;
pub use self::error::{OpenError, OrderError};
pub use self::place::{Done, Place, PlacePart};
use super::cluster::Cluster;
use super::retry_token::RetryToken;
use super::sans_io::{self, End, Event, Machine, PeerView, Verdict};
pub use super::sans_io::{Ask, Choice, Early, Handle, Proof, SubmitError};
use crate::engine::net::{Coalesce, Socket, SocketOptions};
use crate::engine::route::{self, Fragments};
use crate::engine::{clock, poll};
use crate::types::{Instance, LocalTime, NodeId, PARTICIPANTS_MAX, Refusal, SERVERS_MAX, ServerId, Span, TxId, WINDOW};
use crate::wire::{PAYLOAD_MAX, PAYLOAD_MIN};

/// Most requests in flight of one client.
pub const IN_FLIGHT_MAX: usize = 1 << 16;
/// The allowed range of [`Options::timeout`].
const TIMEOUT: (Span, Span) = (Span::millis(1), Span::secs(3_600));
/// The allowed range of [`Options::notice`]: a retry sooner than a quick round trip would only double the load.
const NOTICE: (Span, Span) = (Span::micros(100), Span::secs(60));
/// The allowed range of [`Options::confirm_wait`].
const CONFIRM_WAIT: (Span, Span) = (Span::millis(1), Span::secs(60));
/// Datagrams read before retries and sends have their turn.
const RECEIVE_BATCH: usize = 256;
/// Delay before retrying a send that would have blocked.
const SEND_AGAIN: Span = Span::millis(1);
/// Room in the socket for answers, for each request in flight.
const ANSWER_ROOM: usize = 1_024;

/// What a client does with an answer that is not certain yet (`insurance.mode = deadline`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Provisional {
    /// Holds it until it is certain. Only certain places are reported.
    #[default]
    Hold,
    /// Passes it on: the place comes at once as a [`Done`] with [`Place::provisional`], and later, exactly once, another `Done`
    /// with the same handle and the request's end. [`Done::early`] says there whether the place had been right
    /// ([`Proof::Confirmed`]), wrong ([`Proof::Corrected`]: the true place or refusal is in [`Done::result`]), or whether
    /// nobody could tell in time ([`Proof::Open`]: ask again with the same id). [`Client::order`] returns certain places only.
    ///
    /// **What may be done with a provisional place**: whatever can be undone. Forward it to the participants, whose gates carry
    /// the flag; have them lock, execute and prepare in that order; begin what follows. **What may not**: tell anybody outside
    /// that the transaction is done, or let anything become durable that no correction can reach. For that, wait for the second
    /// `Done`, and forward the certain place too.
    ///
    /// **The price.** That a transaction is in the order is certain; only its place may be wrong, if a server that fell silent
    /// had an earlier one that nobody knew. A participant that has applied a provisional place by then cannot take that back by
    /// itself: the correction stops its gate as a contradiction ([`GateError`]), and its state must be restored from before.
    ///
    /// [`GateError`]: crate::client::gate::GateError
    PassOn,
}

/// The settings of a client.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Maximum number of requests in flight plus uncollected results: 1 to [`IN_FLIGHT_MAX`]; 1,024 if not set. The
    /// client opens one session at first, and one more for every 32 requests in flight. Each used session counts
    /// against `ledger.sessions_per_key` until the client ends or, if it was killed, until `ledger.session_ttl` has
    /// passed.
    pub in_flight_max: usize,
    /// Maximum number of participants of a transaction: 1 to [`PARTICIPANTS_MAX`], which is the default. Memory is
    /// reserved for them.
    pub participants_max: usize,
    /// How long a request is tried, 1 ms to 1 h; 5 s if not set.
    pub timeout: Span,
    /// Which server to ask first: name the nearest if there is one, or use all in turn (the default).
    pub choice: Choice,
    /// Keep retrying after a temporary refusal, until the timeout (the default). If false, refusals are reported at
    /// once.
    pub insist: bool,
    /// The instance that the program knows from an earlier run. One server of it is then enough, and a majority of
    /// another causes [`OrderError::InstanceChanged`]. With [`Instance::NONE`] (the default), the client waits until a
    /// majority of the servers names an instance.
    pub instance: Instance,
    /// Minimum and maximum time to wait for a server's first answer before asking another, within 100 us and 60 s; 5 ms
    /// and 250 ms if not set. The maximum rises above the usual response time of a distant server, up to 1 s.
    pub notice: (Span, Span),
    /// What is done with places that are not certain yet; they are held if not set.
    pub provisional: Provisional,
    /// How long to wait for a server to confirm or correct a provisional place before asking another, 1 ms to 60 s; 1 s
    /// if not set. The client does not wait for a silent server.
    pub confirm_wait: Span,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            in_flight_max: 1_024,
            participants_max: PARTICIPANTS_MAX,
            timeout: Span::secs(5),
            choice: Choice::Spread,
            insist: true,
            instance: Instance::NONE,
            notice: (Span::millis(5), Span::millis(250)),
            provisional: Provisional::Hold,
            confirm_wait: Span::secs(1),
        }
    }
}

fn within_time(what: &'static str, got: Span, (least, most): (Span, Span)) -> Result<Span, OpenError> {
    let fits = (least..=most).contains(&got);
    if fits { Ok(got) } else { Err(OpenError::Time { what, got, least, most }) }
}

impl Options {
    fn config(&self, cluster: &Cluster) -> Result<sans_io::Config, OpenError> {
        let within = |what, got, (least, most)| {
            let fits = (least..=most).contains(&got);
            if fits { Ok(got) } else { Err(OpenError::Limit { what, got, least, most }) }
        };
        let servers = cluster.servers.len();
        if !(1..=SERVERS_MAX).contains(&servers) {
            return Err(OpenError::Servers(servers));
        }
        let mut config = sans_io::Config::new(servers, cluster.name.clone(), cluster.key, crate::client::seed());
        config.choice = self.choice;
        if let Choice::Server(server) = self.choice {
            within("choice", usize::from(server.id()), (1, servers))?;
        }
        config.in_flight_max = within("in_flight_max", self.in_flight_max, (1, IN_FLIGHT_MAX))?;
        // A slow request blocks its session's window, so allow an eighth more sessions than needed.
        config.sessions = self.in_flight_max.div_ceil(WINDOW - WINDOW / 8).max(servers);
        config.sessions_at_once = 1;
        config.participants_max = within("participants_max", self.participants_max, (1, PARTICIPANTS_MAX))?;
        config.payload_max = within("payload_max", cluster.payload_max, (PAYLOAD_MIN, PAYLOAD_MAX))?;
        config.timeout = within_time("timeout", self.timeout, TIMEOUT)?;
        config.confirm_wait = within_time("confirm_wait", self.confirm_wait, CONFIRM_WAIT)?;
        config.insist = self.insist;
        config.instance = self.instance;
        let (least, most) = self.notice;
        config.notice_max = within_time("notice.1", most, NOTICE)?;
        config.notice_min = within_time("notice.0", least, (NOTICE.0, config.notice_max))?;
        Ok(config)
    }
}

/// Counts of a client's traffic and failures.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Requests, retries, and how long it took to notice silent servers.
    pub machine: sans_io::Counters,
    /// Datagrams that came from no server's address; they were not looked at.
    pub foreign: u64,
    /// Datagrams the system would not send; their requests are retried.
    pub send_failed: u64,
}

/// Collects the events of a turn. Separate from the machine, which is borrowed meanwhile.
#[derive(Debug, Default)]
struct TurnResults {
    done: VecDeque<Done>,
    provisional: Provisional,
    /// The request that [`Client::order`] waits for, and how it ended.
    awaited: Option<Handle>,
    found: Option<Done>,
    /// A new instance that the program has not accepted yet.
    changed: Option<Instance>,
    other_version: Option<(ServerId, u8)>,
    undecided: retry_tokens::Undecided,
}

impl TurnResults {
    fn take(&mut self, now: LocalTime, event: Event<'_>) {
        if let Event::Done(sans_io::Completion { tx, token: Some(token), end: End::Unanswered, .. }) = event {
            self.undecided.keep(tx, token);
        }
        match event {
            Event::Done(done) if self.awaited == Some(done.handle) => self.found = Some(Done::of(now, &done)),
            Event::Done(done) => self.done.push_back(Done::of(now, &done)),
            Event::InstanceChanged { to, .. } => {
                self.changed = Some(to);
                self.undecided.clear();
            }
            Event::OtherVersion(server, version) => self.other_version = Some((server, version)),
            Event::Provisional(done) => {
                if self.provisional == Provisional::PassOn && self.awaited != Some(done.handle) {
                    self.done.push_back(Done::of(now, &done));
                }
            }
        }
    }
}

/// The client of a Tx host. See the module documentation for how to use it.
#[derive(Debug)]
pub struct Client {
    machine: Machine,
    cluster: Cluster,
    socket: Socket,
    in_flight_max: usize,
    timeout: Span,
    told: TurnResults,
    buffer: Vec<u8>,
    /// A datagram whose send would have blocked: its server, its length, and when to try again.
    unsent: Option<(ServerId, usize, LocalTime)>,
    out: Vec<u8>,
    counters: Counters,
    lookout: Option<resolver::NameResolver>,
}

impl Client {
    /// Opens a client, which asks for its sessions once it is driven. Waits for nothing.
    ///
    /// # Errors
    /// [`OpenError`].
    pub fn open(cluster: Cluster, options: Options) -> Result<Self, OpenError> {
        let config = options.config(&cluster)?;
        let first = cluster.servers.first().copied().ok_or(OpenError::Servers(0))?;
        if cluster.servers.iter().any(|server| server.is_ipv4() != first.is_ipv4()) {
            return Err(OpenError::Families);
        }
        // Bind to the loopback only if all servers are on it.
        let locals = cluster.servers.iter().copied().map(Cluster::local_for);
        let local = locals.clone().find(|local| !local.ip().is_loopback()).unwrap_or(Cluster::local_for(first));
        let room = (options.in_flight_max * ANSWER_ROOM).clamp(256 << 10, 4 << 20);
        let (receive_bytes, send_bytes) = (Some(room), Some(room / 2));
        let socket = SocketOptions { receive_bytes, send_bytes, coalesce: Coalesce::Off, ..SocketOptions::default() };
        let socket = Socket::bind_with(local, socket, Fragments::LastResort, true)?;
        let mut machine = Machine::new(sans_io::Config { receive_buffer: socket.receive_buffer().got, ..config })?;
        cluster.measure_paths(&mut machine);
        let passes_on = options.provisional == Provisional::PassOn;
        Ok(Self {
            machine,
            cluster,
            socket,
            in_flight_max: options.in_flight_max,
            timeout: options.timeout,
            told: TurnResults {
                // A request with a provisional answer may have two results queued.
                done: VecDeque::with_capacity(options.in_flight_max * (1 + usize::from(passes_on))),
                provisional: options.provisional,
                ..TurnResults::default()
            },
            // One byte more than any datagram of a server, so that a longer one is known as such.
            buffer: vec![0; PAYLOAD_MAX + 1],
            unsent: None,
            out: vec![0; PAYLOAD_MAX],
            counters: Counters::default(),
            lookout: None,
        })
    }

    /// Opens a client and waits for its first session, for the timeout at most.
    ///
    /// # Errors
    /// [`OrderError::Open`]; or why no server opens a session.
    pub fn connect(cluster: Cluster, options: Options) -> Result<Self, OrderError> {
        let mut client = Self::open(cluster, options)?;
        let deadline = clock::monotonic().plus(client.timeout);
        loop {
            if let Some(to) = client.told.changed {
                return Err(OrderError::InstanceChanged(to));
            }
            if client.is_ready() {
                return Ok(client);
            }
            if clock::monotonic() >= deadline {
                return Err(client.no_session());
            }
            client.turn(deadline)?;
        }
    }

    /// Orders a transaction. Returns its certain place, with each participant's last `depth` transactions before it,
    /// within the timeout. Requests submitted earlier continue meanwhile; collect their results with [`Client::next`].
    ///
    /// # Errors
    /// [`OrderError`]: see there whether the transaction may have its place all the same.
    pub fn order(&mut self, tx: TxId, participants: &[NodeId], depth: u8) -> Result<Place, OrderError> {
        self.order_by(&Ask { tx, participants, depth, user: 0 }, None)
    }

    fn order_by(&mut self, ask: &Ask<'_>, token: Option<RetryToken>) -> Result<Place, OrderError> {
        let deadline = clock::monotonic().plus(self.timeout);
        let handle = loop {
            match self.submit_by(ask, token, deadline)? {
                Some(handle) => break handle,
                None => self.turn(deadline)?,
            }
        };
        self.told.awaited = Some(handle);
        let done = self.await_found(deadline);
        // After a failure of the socket, this keeps the request's token.
        self.give_up(handle);
        (self.told.awaited, self.told.found) = (None, None);
        done?.result
    }

    /// Submits a request that may wait for room or a session until `deadline`; `None` if it has to wait.
    fn submit_by(
        &mut self,
        ask: &Ask<'_>,
        token: Option<RetryToken>,
        deadline: LocalTime,
    ) -> Result<Option<Handle>, OrderError> {
        match self.submit(ask, token) {
            Ok(handle) => Ok(Some(handle)),
            Err(SubmitError::InstanceChanged(to)) => Err(OrderError::InstanceChanged(to)),
            Err(SubmitError::Full | SubmitError::NoSession) if clock::monotonic() < deadline => Ok(None),
            Err(SubmitError::NoSession) => Err(self.no_session()),
            Err(SubmitError::Full) if let Some(until) = self.machine.held_back() => {
                Err(OrderError::Overloaded(until.since(clock::monotonic())))
            }
            Err(error) => Err(error.into()),
        }
    }

    fn await_found(&mut self, deadline: LocalTime) -> Result<Done, OrderError> {
        loop {
            if let Some(done) = self.told.found.take() {
                return Ok(done);
            }
            if clock::monotonic() >= deadline
                && let Some(handle) = self.told.awaited
            {
                self.give_up(handle);
            } else {
                self.turn(deadline)?;
            }
        }
    }

    /// Takes a request, to be sent with others by the next [`Client::poll`] or [`Client::drive`].
    ///
    /// # Errors
    /// [`SubmitError`]: nothing was taken. [`SubmitError::Full`] is backpressure; [`Client::held_back`] says more.
    pub fn try_submit(&mut self, ask: &Ask<'_>) -> Result<Handle, SubmitError> {
        self.submit(ask, None)
    }

    fn submit(&mut self, ask: &Ask<'_>, token: Option<RetryToken>) -> Result<Handle, SubmitError> {
        if let Some(to) = self.told.changed {
            return Err(SubmitError::InstanceChanged(to));
        }
        if self.machine.in_flight() + self.told.done.len() >= self.in_flight_max {
            return Err(SubmitError::Full);
        }
        match self.earliest(ask.tx, token) {
            Some(token) => self.machine.submit_with(clock::monotonic(), ask, token),
            None => self.machine.submit(clock::monotonic(), ask),
        }
    }

    /// After [`SubmitError::Full`]: the longest time to wait before trying again, if the servers accept no more now.
    /// There may be room earlier whenever a request ends. `None` if [`Options::in_flight_max`] is the reason, or once
    /// the servers accept more.
    #[must_use]
    pub fn held_back(&self) -> Option<Duration> {
        let until = self.machine.held_back()?;
        Some(Duration::from_nanos(until.since(clock::monotonic()).get()))
    }

    /// Sends submitted requests and due retries, then waits at most `wait` for a result. Returns the number of results
    /// to collect, without waiting if there are some already. Returns 0 early when the servers have room again after
    /// the latest request was [held back](Client::held_back).
    ///
    /// # Errors
    /// If the socket failed: see [`OrderError::Io`].
    pub fn poll(&mut self, wait: Span) -> io::Result<usize> {
        let until = clock::monotonic().plus(wait);
        let was_held_back = self.machine.held_back().is_some();
        loop {
            self.turn(if self.told.done.is_empty() { until } else { LocalTime::default() })?;
            let takes_more = was_held_back && self.machine.held_back().is_none();
            if !self.told.done.is_empty() || takes_more || clock::monotonic() >= until {
                return Ok(self.told.done.len());
            }
        }
    }

    /// The oldest result not taken yet.
    #[expect(clippy::should_implement_trait, reason = "an iterator would end; this only has nothing now")]
    pub fn next(&mut self) -> Option<Done> {
        self.told.done.pop_front()
    }

    /// Receives, retries and sends, without waiting. Returns true if more datagrams may be queued: then call it again
    /// before sleeping, because an edge-triggered event loop would not wake up for them.
    ///
    /// # Errors
    /// If the socket failed: see [`OrderError::Io`].
    pub fn drive(&mut self) -> io::Result<bool> {
        let more = self.receive()?;
        self.send();
        Ok(more)
    }

    /// When [`Client::drive`] is due even if nothing comes in; [`LocalTime::NEVER`] if it is not.
    #[must_use]
    pub fn deadline(&self) -> LocalTime {
        match self.unsent {
            Some((_, _, again)) => again.min(self.machine.deadline()),
            None if self.machine.output().is_some() => LocalTime::default(),
            None => self.machine.deadline(),
        }
    }

    /// How long a loop may sleep before the next [`Client::drive`] if nothing comes in; `None`: for ever.
    #[must_use]
    pub fn sleep_max(&self) -> Option<Duration> {
        let deadline = self.deadline();
        (deadline != LocalTime::NEVER).then(|| Duration::from_nanos(deadline.since(clock::monotonic()).get()))
    }

    /// Ends a request as [`OrderError::Deadline`], if it is still in flight. Use it to enforce your own deadlines.
    pub fn give_up(&mut self, handle: Handle) {
        let (Self { machine, told, .. }, now) = (self, clock::monotonic());
        machine.give_up(handle, &mut |event| told.take(now, event));
    }

    /// Ends the client once nothing is in flight any more, which takes as long as the timeout at most; returns the results that
    /// were not taken.
    ///
    /// A client that is dropped ends too, but at once: what is in flight then may be ordered, and its sessions count against
    /// `ledger.sessions_per_key` for `ledger.session_ttl` more.
    ///
    /// # Errors
    /// If the socket failed: see [`OrderError::Io`].
    pub fn end(mut self) -> io::Result<Vec<Done>> {
        while self.machine.in_flight() > 0 {
            self.turn(LocalTime::NEVER)?;
        }
        Ok(std::mem::take(&mut self.told.done).into())
    }

    /// Whether a session is open.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.machine.sessions_open() > 0
    }

    /// Requests in flight.
    #[must_use]
    pub fn in_flight(&self) -> usize {
        self.machine.in_flight()
    }

    /// The instance that reported places belong to; [`Instance::NONE`] before a majority has named it.
    #[must_use]
    pub fn instance(&self) -> Instance {
        self.machine.instance()
    }

    /// The servers that were last heard to be of another instance, each with that instance. The client passes over
    /// them. Tell an operator: another cluster has this one's key, and one of its addresses.
    pub fn strangers(&self) -> impl Iterator<Item = (ServerId, Instance)> + '_ {
        self.machine.strangers()
    }

    /// Acknowledges that the cluster began a new order, and that earlier places are void. Returns true if `instance` is
    /// the current one; the client then accepts requests again.
    pub fn accept_instance(&mut self, instance: Instance) -> bool {
        let is_current = self.machine.instance() == instance;
        if is_current {
            self.told.changed = None;
        }
        is_current
    }

    /// What is known of each server, server 1 first.
    #[must_use]
    pub fn servers(&self) -> impl ExactSizeIterator<Item = PeerView> {
        let server = |place| ServerId::from_index(place).unwrap_or_default();
        (0..self.cluster.servers.len()).map(move |place| self.machine.peer(server(place)))
    }

    /// The client's counters.
    #[must_use]
    pub fn counters(&self) -> Counters {
        Counters { machine: self.machine.counters(), ..self.counters }
    }

    /// Why no session was opened in time.
    fn no_session(&self) -> OrderError {
        if let Some((server, version)) = self.told.other_version {
            return OrderError::Version { server, version };
        }
        let machine = &self.machine;
        match machine.no_session() {
            None => OrderError::Unreachable,
            Some(Verdict { refusal: Refusal::NotMember | Refusal::NoQuorum, .. }) => {
                OrderError::NoSession(self.cluster.heard(machine.open_refusals(), machine.census(), machine.instance()))
            }
            Some(verdict) => OrderError::from_verdict(verdict, ServerId::default()),
        }
    }

    /// Sends, waits for a datagram until `until` or the next deadline, takes what has come.
    fn turn(&mut self, until: LocalTime) -> io::Result<()> {
        self.send();
        poll::readable(self.socket.plain().as_fd(), until.min(self.deadline()))?;
        self.receive()?;
        self.send();
        Ok(())
    }

    /// Handles at most one batch of datagrams, then the timers; returns true if more may be queued. Reads the clock
    /// after each datagram has arrived, so that no answer is dated too early.
    fn receive(&mut self) -> io::Result<bool> {
        let Self { machine, cluster, socket, told, buffer, counters, .. } = self;
        let mut taken = 0;
        while taken < RECEIVE_BATCH {
            match socket.plain().recv_from(buffer) {
                Ok((len, from)) => {
                    taken += 1;
                    let Some(server) = cluster.server_at(from) else {
                        counters.foreign += 1;
                        continue;
                    };
                    let now = clock::monotonic();
                    machine.receive(now, server, &buffer[..len], &mut |event| told.take(now, event));
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        let now = clock::monotonic();
        machine.tick(now, &mut |event| told.take(now, event));
        self.look_for_silent(now);
        Ok(taken == RECEIVE_BATCH)
    }

    /// Sends until nothing is left or the socket would block. A failed send counts as a lost datagram, so another
    /// server is asked.
    fn send(&mut self) {
        let Self { machine, cluster, socket, unsent, out, counters, .. } = self;
        let now = clock::monotonic();
        loop {
            let (server, len) = match (unsent.take(), machine.output()) {
                (Some((server, len, _)), _) => (server, len),
                (None, Some(server)) => (server, machine.fill(now, server, out)),
                (None, None) => return,
            };
            match socket.plain().send_to(&out[..len], cluster.servers[server.index()]) {
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    *unsent = Some((server, len, now.plus(SEND_AGAIN)));
                    return;
                }
                Err(error) if route::is_too_long(&error) => {
                    cluster.measure_paths(machine);
                    let sent = socket.send_in_fragments(None, cluster.servers[server.index()], [&out[..len]]);
                    counters.send_failed += u64::from(sent.is_err());
                }
                Err(_) => counters.send_failed += 1,
            }
        }
    }
}

/// Ends the sessions, so that servers which support this free them at once.
impl Drop for Client {
    fn drop(&mut self) {
        while let Some(server) = self.machine.ends_at() {
            let len = self.machine.fill_ends(&mut self.out);
            if len == 0 || self.socket.plain().send_to(&self.out[..len], self.cluster.servers[server.index()]).is_err()
            {
                return;
            }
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
        self.socket.as_raw_fd()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::auth::PrincipalKey;

    fn cluster() -> Cluster {
        let servers = vec!["127.0.0.1:7101".parse().unwrap(); 3];
        Cluster { servers, name: "x".to_owned(), key: PrincipalKey::from_bytes([1; 32]), payload_max: 1_472 }
    }

    fn error(cluster: Cluster, options: Options) -> String {
        Client::open(cluster, options).unwrap_err().to_string()
    }

    #[test]
    fn what_cannot_be_is_refused_by_name_with_what_is_allowed() {
        let (it, usual) = (cluster(), Options::default());
        assert!(Client::open(it.clone(), usual).is_ok());
        let other = "[::1]:7101".parse().unwrap();
        let clusters = [
            (Cluster { servers: Vec::new(), ..it.clone() }, "0 servers; a cluster has 1 to 7"),
            (Cluster { servers: vec![it.servers[0]; 8], ..it.clone() }, "8 servers; a cluster has 1 to 7"),
            (Cluster { servers: vec![it.servers[0], other], ..it.clone() }, "give all in one family"),
            (Cluster { payload_max: 10, ..it.clone() }, "payload_max = 10; allowed: "),
            (Cluster { payload_max: 1 << 20, ..it.clone() }, "payload_max = 1048576; allowed: "),
            (Cluster { name: String::new(), ..it.clone() }, "name"),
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
            let text = error(it.clone(), options);
            assert!(text.contains(want), "{text}: {want}");
        }
    }

    #[test]
    fn nothing_in_flight_is_nothing_due_but_sessions() {
        let mut client = Client::open(cluster(), Options::default()).unwrap();
        assert_eq!(client.sleep_max(), Some(Duration::ZERO), "sessions are to be asked for");
        assert!(!client.drive().unwrap());
        assert!(client.sleep_max().is_some_and(|most| most > Duration::ZERO), "asked; to be asked again");
        let ask = Ask { tx: TxId::default(), participants: &[NodeId::new(1)], depth: 0, user: 0 };
        assert_eq!(client.try_submit(&ask), Err(SubmitError::NoSession));
    }
}
