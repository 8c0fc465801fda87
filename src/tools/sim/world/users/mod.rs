//! Users: programs that call the public library, each on a simulated host.
//!
//! - `senders` order the workload through a [`Client`](ordain_client::Client).
//! - `subscribers` follow a sequence through a [`Subscription`](ordain_client::Subscription), and acknowledge.
//! - `operators` make the blocking calls of [`Registry`](ordain_client::Registry) and
//!   [`Reader`](ordain_client::Reader).
//! - `replicas` gives some of both named cursors.
//! - `outcomes` give and wait for [`Outcomes`](ordain_client::Outcomes).
//! - `twins` are the requests that this library would never send.
//!
//! **Fast clocks.** Most hosts' clocks run several times too fast. Their timeouts then strike amid the faults, and a
//! schedule does not spend its steps waiting for them.
//! **Late datagrams.** A datagram of or for a user, or a copy of it, may take any time, and outlive the process at its
//! other end. A copy may also reach another server.
//! **Not here**: whether what they are told is true (`check::told`).
mod operators;
mod outcomes;
mod replicas;
mod senders;
mod subscribers;
mod twins;

use std::net::SocketAddr;
use std::rc::Rc;

use ordain_client::{Cluster, Connector};
use ordain_keys::Identity;
use ordain_keys::accepted::ClientKeys;
use ordain_keys::keyring::Keyring;
use ordain_os::simulated::Host;
use ordain_types::{LocalTime, OrderNo, SessionId, Span};
use ordain_wire::auth::ClusterKey;
use ordain_wire::client::{ToServer, parse_to_server};
use ordain_wire::data::backlog::Action;
use ordain_wire::encryption::is_encrypted;
use ordain_wire::{ClientEnvelope, Opened, PAYLOAD_DEFAULT, PAYLOAD_MIN};

pub(super) use self::operators::Call;
use self::operators::Operator;
pub(super) use self::replicas::load_replicas;
use self::senders::Sender;
pub(super) use self::senders::name_of;
use self::subscribers::Subscriber;
use super::datagrams::{Datagram, Endpoint};
use super::{Event, World};
use crate::Faults;
use crate::check::Broken;
use crate::net::OUTSIDE;
use crate::world::crashes::Exit;

/// What the users' clocks show when a schedule begins.
const BOOT_NS: u64 = 1 << 40;
/// A timeout that no schedule reaches, so that a call which hangs shows as stuck.
const NO_TIMEOUT: Span = Span::secs(3_600);

/// All users of a schedule.
pub(super) struct Users {
    /// The senders come first. A user is missing during its own step.
    all: Vec<Option<Box<User>>>,
    /// Each process has a port of its own.
    last_port: u16,
    /// How many datagrams with twins were sent, which numbers them.
    twin_packets: u64,
    /// To read what they send.
    keys: ClientKeys,
}

struct User {
    process: Process,
    program: Program,
}

#[derive(Debug)]
enum Program {
    Sender(Box<Sender>),
    Subscriber(Box<Subscriber>),
    Operator(Box<Operator>),
    Outcomes(Box<outcomes::Party>),
}

/// A user's host, and its place in the network.
struct Process {
    user: usize,
    port: u16,
    /// When it got that port. All that it receives was sent later.
    started_at: u64,
    host: Host,
    connector: Connector,
    /// How many times too fast its clock runs.
    speed: u64,
    /// Its path drops longer datagrams, also after the faults.
    carries: usize,
    wake_at: u64,
    /// It makes no call before this time, unless the faults end.
    away_until: u64,
}

impl Process {
    /// The true time at which its clock will show `local`.
    const fn when(&self, local: LocalTime) -> u64 {
        local.get().saturating_sub(BOOT_NS).div_ceil(self.speed)
    }

    /// Drops an object of the library. What that sends is lost if the process is killed.
    fn close<T>(&mut self, object: T, exit: Exit) {
        let sent = self.host.sent.len();
        self.host.suspend = None;
        self.host.run(|| drop(object));
        if exit == Exit::Killed {
            self.host.sent.truncate(sent);
        }
    }
}

/// Off their host, the library's destructors would wait in real time.
impl Drop for User {
    fn drop(&mut self) {
        match &mut self.program {
            Program::Sender(sender) => self.process.close(sender.client.take(), Exit::Killed),
            Program::Subscriber(subscriber) => self.process.close(subscriber.feed.take(), Exit::Killed),
            Program::Operator(operator) => self.process.close(operator.running.take(), Exit::Killed),
            Program::Outcomes(party) => self.process.close(party.outcomes.take(), Exit::Killed),
        }
    }
}

impl Users {
    pub(super) fn new(keyring: &Keyring) -> Self {
        Self { all: Vec::new(), last_port: twins::PORT, twin_packets: 0, keys: ClientKeys::new(keyring) }
    }

    fn programs(&self) -> impl Iterator<Item = &Program> {
        self.all.iter().flatten().map(|user| &user.program)
    }
}

impl std::fmt::Debug for Users {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.programs()).finish()
    }
}

/// A message of a user, as it has left its host.
struct Message<'a> {
    envelope: ClientEnvelope,
    session: SessionId,
    since: Option<OrderNo>,
    content: ToServer<'a>,
}

impl World {
    fn add_user(&mut self, name: &str, program: Program, at: u64) {
        let identity = Identity::derive(&ClusterKey::PUBLIC, name).expect("the name is valid");
        let servers = (0..self.servers.len()).map(|server| Endpoint::ForClients(server).address());
        let is_narrow = self.holes.are_drawn() && self.rng.u32(0..4) == 0;
        let process = Process {
            user: self.users.all.len(),
            port: 0,
            started_at: 0,
            host: Host { seed: self.rng.u64(..), ..Host::default() },
            connector: Connector::from(Cluster::new(servers.collect(), &identity)).on_warning(|_| {}),
            speed: self.draw_clock_speed(&program),
            carries: if is_narrow { self.rng.usize(PAYLOAD_MIN..PAYLOAD_DEFAULT) } else { PAYLOAD_DEFAULT },
            wake_at: at,
            away_until: 0,
        };
        self.enqueue(at, Event::User(process.user));
        self.users.all.push(Some(Box::new(User { process, program })));
    }

    /// How many times too fast a user's clock runs.
    fn draw_clock_speed(&mut self, program: &Program) -> u64 {
        let is_slow = self.distances.are_drawn() || self.slow_disks.is_some();
        // Clocks are true where answers take long, and in one of 17 other schedules.
        if is_slow || self.schedule.seed % 17 == 3 {
            return 1;
        }
        let speeds = match program {
            // An operator polls for as long as the servers are away, and there are up to twenty.
            Program::Operator(_) => [1, 1, 2],
            // These schedules last long enough for timeouts to strike anyway.
            _ if self.is_production() => [2, 4, 8],
            _ => [4, 8, 16],
        };
        speeds[self.rng.usize(0..speeds.len())]
    }

    /// Gives a user's next process its socket.
    fn bind(&mut self, process: &mut Process) {
        self.users.last_port = self.users.last_port.checked_add(1).expect("a schedule starts fewer processes");
        process.port = self.users.last_port;
        process.started_at = self.now;
        process.host.received.clear();
    }

    /// Whether a user suffers a fault of its own now, which it does once in so many times.
    fn is_unlucky(&mut self, one_in: u32) -> bool {
        self.schedule.faults != Faults::None && self.healed_at.is_none() && self.rng.u32(0..one_in) == 0
    }

    /// Like `is_unlucky`, for a fault that may strike in any step. With ticks, a user takes about half as many steps,
    /// so the chance doubles.
    fn is_unlucky_in_step(&mut self, one_in: u32) -> bool {
        self.is_unlucky(if self.has_ticks() { one_in / 2 } else { one_in })
    }

    fn wake_user(&mut self, user: usize, at: u64) {
        let Some(User { process, .. }) = self.users.all[user].as_deref_mut() else { return };
        let at = at.max(process.away_until);
        if at < process.wake_at {
            process.wake_at = at;
            self.enqueue(at, Event::User(user));
        }
    }

    /// The faults end, so those who are away come back.
    pub(super) fn heal_users(&mut self) {
        let is_marathon = self.is_marathon();
        for index in 0..self.users.all.len() {
            let Some(user) = &mut self.users.all[index] else { continue };
            if is_marathon && let Program::Sender(sender) = &mut user.program {
                sender.limit_due(&mut self.workload);
            }
            let was_away = user.process.away_until > self.now;
            user.process.away_until = 0;
            if was_away {
                self.wake_user(index, self.now);
            }
        }
    }

    /// Whether all operators are done, and all subscribers have read and acknowledged all.
    pub(super) fn are_users_done(&self) -> bool {
        self.users.programs().all(|program| matches!(program, Program::Sender(_)) || self.is_done(program))
    }

    fn is_done(&self, program: &Program) -> bool {
        match program {
            Program::Sender(sender) => sender.is_idle(),
            Program::Subscriber(subscriber) => subscriber.is_done(&self.checks.model),
            Program::Operator(operator) => operator.is_done,
            Program::Outcomes(party) => party.is_done(),
        }
    }

    /// A line for each user that is not done.
    pub(super) fn waiting_users(&self) -> Vec<String> {
        let waiting = self.users.all.iter().flatten().filter(|user| !self.is_done(&user.program));
        let line = |User { process: Process { user, speed, carries, .. }, program }: &User| {
            format!("user {user} (clock x{speed}, path of {carries} bytes): {program:?}")
        };
        waiting.map(|user| line(user)).collect()
    }

    /// When a datagram of or for a user arrives. By the time of a late one, the reason for a refusal may have passed,
    /// or the server may have restarted (S151).
    fn arrivals(&mut self, from: usize, to: usize, len: usize) -> impl Iterator<Item = u64> + use<> {
        let late = self.is_unlucky(8).then(|| {
            // From 10 ms to 10 s at most. Short schedules are the many, and only see the short delays end.
            let most = 10_000_000 << self.rng.u32(0..=10).min(self.rng.u32(0..=10));
            self.now + self.distances.trips(1) + self.rng.u64(0..most)
        });
        // Mostly the late datagram is a duplicate. One time in eight, it is the only copy that arrives.
        let is_only_late = late.is_some() && self.rng.u32(0..8) == 0;
        let usual = self.network.send(&mut self.rng, &mut self.tally, [from, to], len, self.now);
        usual.filter(move |_| !is_only_late).chain(late)
    }

    /// A server sends a datagram to a user.
    pub(super) fn send_to_user(&mut self, server: usize, user: usize, port: u16, bytes: &Rc<[u8]>) {
        let Some(to) = self.users.all[user].as_deref_mut().filter(|to| to.process.port == port) else { return };
        if bytes.len() > to.process.carries {
            self.tally.too_long += 1;
            return;
        }
        for at in self.arrivals(server, OUTSIDE, bytes.len()) {
            self.enqueue(at, Event::Reply { server, user, port, bytes: Rc::clone(bytes) });
        }
    }

    pub(super) fn reach_user(&mut self, server: usize, user: usize, port: u16, bytes: Rc<[u8]>) {
        if let Some(to) = self.users.all[user].as_mut().filter(|to| to.process.port == port) {
            to.process.host.received.push_back((Endpoint::ForClients(server).address(), bytes));
            let soon = self.now + self.rng.u64(0..20_000);
            self.wake_user(user, self.noticed_at(user, soon));
        }
    }

    /// Runs a user's program until it waits.
    pub(super) fn step_user(&mut self, index: usize) -> Result<(), Broken> {
        // An event for any other time than `wake_at` is stale.
        let Some(mut user) = self.users.all[index].take_if(|user| user.process.wake_at == self.now) else {
            return Ok(());
        };
        let User { process, program } = &mut *user;
        process.host.monotonic = LocalTime::new(BOOT_NS + self.now * process.speed);
        process.wake_at = u64::MAX;
        let next = match program {
            Program::Sender(sender) => self.step_sender(process, sender),
            Program::Subscriber(subscriber) => self.step_subscriber(process, subscriber),
            Program::Operator(operator) => self.step_operator(process, operator),
            Program::Outcomes(party) => self.step_party(process, party),
        }?;
        self.users.all[index] = Some(user);
        self.wake_user(index, self.noticed_at(index, next.max(self.now + 5_000)));
        Ok(())
    }

    /// Passes a process's datagrams to the network, and their messages to `see`.
    fn transmit(
        &mut self,
        process: &mut Process,
        mut see: impl FnMut(&mut Self, &Message<'_>) -> Result<(), Broken>,
    ) -> Result<(), Broken> {
        let source = Endpoint::User(process.user, process.port).address();
        for (to, bytes) in process.host.sent.drain(..).filter(|(_, bytes)| !bytes.is_empty()) {
            let keys = &mut self.users.keys;
            let mut plain = [0; PAYLOAD_DEFAULT];
            let opened = if is_encrypted(&bytes) { keys.decrypt(&bytes, &mut plain) } else { keys.open(&bytes) };
            let (Ok((Opened::Body(envelope, body), _)), Endpoint::ForClients(server)) = (opened, Endpoint::at(to))
            else {
                return Err(Broken { rule: "wire", what: format!("a client sends {bytes:?} to {to}") });
            };
            // A PROOF does not parse as messages to a server, so an error is no violation.
            let mut messages = parse_to_server(body, envelope.session);
            while let Ok(messages) = &mut messages
                && let Some((session, content)) = messages.next()
            {
                if let ToServer::Backlog(backlog) = content
                    && let Action::Change(change) = backlog.action
                {
                    self.workload.note_change(backlog.subject(), change);
                    self.repeat_much_later(source, &bytes);
                }
                see(self, &Message { envelope, session, since: messages.since(), content })?;
            }
            if bytes.len() > process.carries {
                self.tally.too_long += 1;
            } else {
                self.send_to_server(server, Datagram::of_user(source, Rc::clone(&bytes), self.now));
            }
        }
        Ok(())
    }

    /// Passes a user's datagram to the network. Now and then, a copy reaches any server.
    fn send_to_server(&mut self, server: usize, datagram: Datagram) {
        for at in self.arrivals(OUTSIDE, server, datagram.bytes.len()) {
            self.enqueue(at, Event::Arrive { server, datagram: datagram.clone() });
        }
        if self.is_unlucky(64) {
            let at = self.now + self.rng.u64(0..10_000_000);
            let server = self.rng.usize(0..self.servers.len());
            self.enqueue(at, Event::Arrive { server, datagram });
        }
    }

    /// Now and then, a copy of a change reaches any server when it is long out of date (S103).
    fn repeat_much_later(&mut self, source: SocketAddr, bytes: &Rc<[u8]>) {
        if self.schedule.faults != Faults::None && self.rng.u32(0..4) == 0 {
            let at = self.now + self.rng.u64(0..2 * self.span_ns());
            let server = self.rng.usize(0..self.servers.len());
            self.enqueue(at, Event::Arrive { server, datagram: Datagram::of_user(source, Rc::clone(bytes), at) });
        }
    }
}
