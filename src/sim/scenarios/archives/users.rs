//! The programs of a script. Each calls the library on a host of its own.
//!
//! All transactions name [`PARTICIPANT`] alone, so its sequence numbers are the order numbers.
use std::cell::RefCell;
use std::rc::Rc;

use corosensei::CoroutineResult;
use ordain_client::{
    Bookmark, Choice, Client, Connector, CursorOptions, Options, Position, QueryError, Reader, Registry, RetryToken,
    SendError, Subscription, SubscriptionError,
};
use ordain_keys::Identity;
use ordain_os::simulated::{Host, Ports};
use ordain_types::{NodeId, OrderNo, ParticipantSeq, Span, TxId};
use ordain_wire::auth::ClusterKey;
use ordain_wire::data::cursor::CursorId;
use ordain_wire::records::Lookup;

use super::cluster::{BOOT_NS, Cluster, WAKE_NS, id, set_clocks};
use crate::coroutine::{Running, suspend};
use crate::journaled::{MS, Transit};
use crate::script::A;
use crate::world::datagrams::Endpoint;

pub(super) const PARTICIPANT: NodeId = NodeId::new(1);
pub(super) const DATA: &[u8] = &[7; 256];
/// A reader gives up after this time.
const READ_TIMEOUT: Span = Span::millis(200);

pub(super) struct User {
    index: usize,
    host: Host,
    /// `None` once the program has returned.
    running: Option<Running<()>>,
    wake_at: u64,
}

impl User {
    pub(super) const fn wake_at(&self) -> u64 {
        self.wake_at
    }

    const fn ports(&mut self) -> &mut Ports {
        self.host.ports.as_mut().expect("the host was made with ports")
    }

    pub(super) fn receive(&mut self, now: u64, port: u16, datagram: &Transit) {
        let Some(queue) = self.ports().received.get_mut(&port) else { return };
        queue.push_back((datagram.from, Rc::clone(&datagram.bytes)));
        self.wake_at = self.wake_at.min(now);
    }

    /// If the program is due, runs it until it waits. Returns what it has sent.
    pub(super) fn step(&mut self, now: u64) -> Vec<Transit> {
        let Some(running) = self.running.as_mut().filter(|_| self.wake_at <= now) else { return Vec::new() };
        set_clocks(&mut self.host, now);
        match self.host.run(|| running.resume()) {
            CoroutineResult::Yield(until) => self.wake_at = until.get().saturating_sub(BOOT_NS).max(now + WAKE_NS),
            CoroutineResult::Return(()) => {
                self.running = None;
                self.wake_at = u64::MAX;
            }
        }
        let mut sent = Vec::new();
        for (port, (to, bytes)) in std::mem::take(&mut self.ports().sent) {
            sent.push(Transit { from: Endpoint::User(self.index, port).address(), to: Endpoint::at(to), bytes });
        }
        sent
    }
}

/// Scripts join their programs, so one still runs only if its script has panicked. It is leaked: ending it would
/// interrupt its call, and a second panic would abort all tests.
impl Drop for User {
    fn drop(&mut self) {
        if let Some(running) = self.running.take() {
            Box::leak(Box::new(running));
            assert!(std::thread::panicking(), "the script has not joined user {}", self.index);
        }
    }
}

/// A program that has begun.
pub(super) struct Task<T> {
    pub(super) user: usize,
    result: Rc<RefCell<Option<T>>>,
}

impl<T> Task<T> {
    pub(super) fn is_done(&self) -> bool {
        self.result.borrow().is_some()
    }
}

/// What a reader is told of the transaction that it asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Told {
    Transaction,
    Gone,
    AskElsewhere,
    Error(String),
}

/// How a subscription ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum End {
    /// Nothing has come after this number, for as long as the subscriber waits.
    SilenceAfter(u64),
    /// The transactions from this number on are said to be gone.
    GoneFrom(u64),
    Error(String),
}

/// How a request ends.
#[derive(Debug)]
pub(super) struct Attempt {
    /// Its order number.
    pub(super) result: Result<u64, SendError>,
    /// How often the client has found its server silent.
    pub(super) timeouts: u64,
}

fn tx(number: u64) -> TxId {
    TxId::new(u128::from(number).to_le_bytes())
}

/// A client that prefers the first server, and outlasts any script.
fn connect(connector: &Connector) -> Client {
    let choice = Choice::Server(id(A));
    connector.connect(Options { in_flight_max: 16, timeout: Span::secs(60), choice, ..Options::default() }).unwrap()
}

pub(super) fn open_reader(connector: &Connector, server: usize) -> Reader {
    Reader::open_with(connector, Some(id(server)), READ_TIMEOUT).unwrap()
}

pub(super) fn read_one(reader: &mut Reader, number: u64) -> Told {
    let mut records = Vec::new();
    match reader.page(Lookup::Order(OrderNo::new(number)), 1, &mut records) {
        Ok(page) if page.gone_below => Told::Gone,
        Ok(_) if records.first().is_some_and(|record| record.order.get() == number) => Told::Transaction,
        Err(QueryError::NotMember(_)) => Told::AskElsewhere,
        other => Told::Error(format!("{other:?}")),
    }
}

/// A subscription that begins at this server.
pub(super) fn subscribe(connector: &Connector, server: usize, after: Bookmark) -> Subscription {
    let mut subscription = connector.subscribe(Some(PARTICIPANT), after).unwrap();
    subscription.begin_at(id(server));
    subscription
}

/// Takes transactions until there is an error, or none has come for the time `wait`.
pub(super) fn read_to_end(subscription: &mut Subscription, wait: Span) -> End {
    loop {
        match subscription.next_batch(100, wait) {
            Ok(batch) if batch.is_empty() => return End::SilenceAfter(subscription.position().seq.get()),
            Ok(_) => {}
            Err(SubscriptionError::Gone { next, .. }) => return End::GoneFrom(next.get()),
            Err(error) => return End::Error(error.to_string()),
        }
    }
}

impl Cluster {
    pub(super) fn spawn<T: 'static>(&mut self, program: impl FnOnce(&Connector) -> T + 'static) -> Task<T> {
        let identity = Identity::derive(&ClusterKey::PUBLIC, self.client_name).unwrap();
        let servers = (0..self.machines.len()).map(|server| Endpoint::ForClients(server).address()).collect();
        let connector = Connector::from(ordain_client::Cluster::new(servers, &identity)).on_warning(|_| {});
        let task = Task { user: self.users.len(), result: Rc::new(RefCell::new(None)) };
        let result = Rc::clone(&task.result);
        let running = Running::new(move || {
            let returned = program(&connector);
            *result.borrow_mut() = Some(returned);
        });
        let ports = Some(Ports::default());
        let host = Host { seed: self.rng.u64(..), suspend: Some(suspend), ports, ..Host::default() };
        self.users.push(User { index: task.user, host, running: Some(running), wake_at: self.now });
        task
    }

    /// Waits for a program's result.
    pub(super) fn join<T>(&mut self, task: &Task<T>) -> T {
        self.run_until("a program to return", |_| task.is_done());
        task.result.take().unwrap()
    }

    pub(super) fn call<T: 'static>(&mut self, program: impl FnOnce(&Connector) -> T + 'static) -> T {
        let task = self.spawn(program);
        self.join(&task)
    }

    pub(super) fn new_tx(&mut self) -> TxId {
        self.ids_used += 1;
        tx(self.ids_used)
    }

    /// Has a sender order so many new transactions, one at a time. It returns the last order number.
    pub(super) fn begin_send(&mut self, count: usize) -> Task<u64> {
        let ids: Vec<_> = (0..count).map(|_| self.new_tx()).collect();
        self.spawn(move |connector| {
            let mut client = connect(connector);
            let mut last = 0;
            for tx in ids {
                last = client.send(tx, &[PARTICIPANT], DATA).unwrap().order.get();
            }
            last
        })
    }

    /// Orders so many new transactions, and gives the archives time for them. Returns the last order number.
    pub(super) fn send(&mut self, count: usize) -> u64 {
        let sender = self.begin_send(count);
        let last = self.join(&sender);
        self.run(150 * MS);
        last
    }

    /// Has a new process send a transaction, with this token or else with one of its own.
    pub(super) fn begin_attempt(&mut self, tx: TxId, data: &'static [u8], token: Option<RetryToken>) -> Task<Attempt> {
        self.spawn(move |connector| {
            let mut client = connect(connector);
            let result = match token {
                Some(token) => client.send_with(token, tx, &[PARTICIPANT], data),
                None => client.send(tx, &[PARTICIPANT], data),
            };
            Attempt { result: result.map(|place| place.order.get()), timeouts: client.counters().machine.noticed }
        })
    }

    pub(super) fn attempt(&mut self, tx: TxId, data: &'static [u8], token: Option<RetryToken>) -> Attempt {
        let task = self.begin_attempt(tx, data, token);
        self.join(&task)
    }

    pub(super) fn token(&mut self) -> RetryToken {
        self.call(|connector| connect(connector).retry_token().unwrap())
    }

    /// Adds a cursor that nobody moves.
    pub(super) fn add_cursor(&mut self, participant: Option<NodeId>) {
        self.call(move |connector| {
            let mut registry = Registry::from(connector.reader(Span::secs(5)).unwrap());
            registry.add_cursor(CursorId::new(participant, "away").unwrap(), CursorOptions::default()).unwrap();
        });
    }

    /// Has a reader ask one server for a transaction.
    pub(super) fn begin_read(&mut self, server: usize, number: u64) -> Task<Told> {
        self.spawn(move |connector| read_one(&mut open_reader(connector, server), number))
    }

    pub(super) fn read(&mut self, server: usize, number: u64) -> Told {
        let task = self.begin_read(server, number);
        self.join(&task)
    }

    /// A bookmark that names no transaction, only the number before this one.
    pub(super) fn before(&self, number: u64) -> Bookmark {
        Position::new(self.instance(), ParticipantSeq::new(number - 1)).into()
    }

    /// Has a subscriber begin at this server, and [read to the end](read_to_end).
    pub(super) fn begin_follow(&mut self, server: usize, after: Bookmark, wait: Span) -> Task<End> {
        self.spawn(move |connector| read_to_end(&mut subscribe(connector, server, after), wait))
    }

    pub(super) fn follow(&mut self, server: usize, after: Bookmark, wait: Span) -> End {
        let task = self.begin_follow(server, after, wait);
        self.join(&task)
    }
}
