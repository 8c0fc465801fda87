//! Subscriptions: a participant's transactions, or all of them, with their data, from a saved position on.
//!
//! | file | job |
//! |---|---|
//! | `mod` | [`Subscription`]: the socket, and waiting |
//! | `async_subscription` | [`AsyncSubscription`]: a thread that drives one |
//! | `machine` | the logic, without I/O: credit, renewal, repair of losses, failover |
//! | `search` | probes of the other servers, and when their replies are an error |
//! | `stream` | joins pages into transactions |
//! | `ack` | repeats an acknowledgement until it is in force |
//! | `batch`, `error` | what the caller gets |
//!
//! **Invariants**: every transaction after the position is returned once and in order, or an error says why not.
//! **Limits**: what is in flight or waits for the caller fits the socket's receive buffer, of at most 4 MiB.

mod ack;
mod async_subscription;
pub(crate) mod batch;
mod error;
mod machine;
mod search;
mod stream;
#[cfg(test)]
mod tests;

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;

pub use self::async_subscription::AsyncSubscription;
pub use self::batch::{Batch, Position, Transaction};
pub use self::error::SubscriptionError;
use self::machine::{Config, Machine, Outgoing};
use self::search::Obstacle;
use super::cluster::Cluster;
use super::query::link::{Heard, Link};
use crate::engine::{clock, poll};
use crate::types::{LocalTime, NodeId, SERVERS_MAX, ServerId, ServerSet, Span};
use crate::wire::PAYLOAD_MAX;

/// Maximum number of datagrams that are read in a row: more than credit allows, so it only bounds a flood.
const RECEIVE_MAX: usize = 8_192;

/// A participant's transactions with their data, in their order, from a saved position on.
///
/// Every transaction comes once, without a gap. The subscription repairs losses, leaves a server that fails or lags,
/// and waits if all are down. It has no thread, and works only during its calls; however long the caller takes between
/// them, nothing is lost that the servers still retain. `docs/develop/participants.md` is the guide.
///
/// ```no_run
/// use ordain::{Cluster, Identity, NodeId, Position, Span, Subscription};
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let servers = vec!["10.0.0.1:7101".parse()?, "10.0.0.2:7101".parse()?, "10.0.0.3:7101".parse()?];
/// let cluster = Cluster::new(servers, &Identity::read("shard-12.key".as_ref())?);
/// let mut feed = Subscription::open(cluster, NodeId::new(12), Position::START)?;
/// loop {
///     let batch = feed.next_batch(1_000, Span::secs(1))?;
///     for tx in batch.iter() {
///         println!("{}: {} bytes", tx.seq, tx.data.len());
///     }
///     // Commit the effects and `batch.position()` together. Then:
///     feed.ack(batch.position());
/// }
/// # }
/// ```
#[derive(Debug)]
pub struct Subscription {
    link: Link,
    machine: Machine,
    buffer: Vec<u8>,
}

impl Subscription {
    /// Subscribes to a participant's transactions after `position`. It does not wait for a server.
    ///
    /// # Errors
    /// If no socket can be created, or the number of servers or the principal's name is invalid.
    pub fn open(cluster: Cluster, participant: NodeId, position: Position) -> Result<Self, SubscriptionError> {
        Self::open_with(cluster, Some(participant), position, None, false)
    }

    /// Subscribes to all transactions. The numbers in positions and in [`Transaction::seq`] are then order numbers.
    ///
    /// # Errors
    /// As [`Subscription::open`].
    pub fn of_order(cluster: Cluster, position: Position) -> Result<Self, SubscriptionError> {
        Self::open_with(cluster, None, position, None, false)
    }

    /// Uses only the server `only`, if given. With `may_skip`, it begins with the oldest retained transaction if the
    /// position is past retention.
    pub(crate) fn open_with(
        cluster: Cluster,
        participant: Option<NodeId>,
        position: Position,
        only: Option<ServerId>,
        may_skip: bool,
    ) -> Result<Self, SubscriptionError> {
        let (count, payload_max) = (cluster.servers.len(), cluster.payload_max.min(PAYLOAD_MAX));
        if !(1..=SERVERS_MAX).contains(&count) {
            return Err(SubscriptionError::Servers(count));
        }
        let servers = only.map_or(ServerSet::all(count), ServerSet::of);
        let address = cluster.servers[0];
        let link = Link::open::<SubscriptionError>(cluster, address)?;
        let (buffer, seed) = (link.buffer_bytes, super::seed());
        let config = Config { participant, position, may_skip, servers, payload_max, buffer, seed };
        Ok(Self { link, machine: Machine::new(&config, clock::monotonic()), buffer: vec![0; PAYLOAD_MAX] })
    }

    /// Returns the next transactions as soon as there are any: at most `most`, but at least one. The batch is empty if
    /// none came within `wait`. With a `wait` of zero it does not block.
    ///
    /// # Errors
    /// If the subscription cannot go on from its position. An outage is no error: see [`Subscription::silence`].
    pub fn next_batch(&mut self, most: usize, wait: Span) -> Result<Batch, SubscriptionError> {
        let until = clock::monotonic().plus(wait);
        loop {
            let now = self.receive()?;
            let batch = self.machine.take(most.max(1));
            self.send(now);
            if now >= until || !batch.as_ref().is_ok_and(Batch::is_empty) {
                return batch;
            }
            poll::readable(self.as_fd(), self.machine.due().min(until))?;
        }
    }

    /// Tells the servers that a registered participant no longer needs the transactions up to `position`. Call it only
    /// when their effects are durable.
    ///
    /// It does not block: calls of [`Subscription::next_batch`] repeat it until it is in force. It has no effect if the
    /// participant is not registered, on a position of another instance, or beyond [`Subscription::position`].
    pub fn ack(&mut self, position: Position) {
        self.machine.ack(position);
        // The caller may be away for long. Timers must wait until what has arrived is read.
        if let Some(ack) = self.machine.poll_ack(clock::monotonic()) {
            self.transmit(&ack);
        }
    }

    /// Whether the last acknowledgement is in force, or a server has said that the participant is not registered.
    #[must_use]
    pub fn is_acked(&self) -> bool {
        self.machine.is_acked()
    }

    /// The position after the last transaction that was returned.
    #[must_use]
    pub const fn position(&self) -> Position {
        self.machine.position()
    }

    /// The server that serves the subscription; `None` while it is looking for one.
    #[must_use]
    pub const fn server(&self) -> Option<ServerId> {
        self.machine.server()
    }

    /// How long the subscription has been waiting for a server to serve it. It is near zero while one does, also if
    /// nothing is ordered. Seconds mean that all servers are down or full, or that the addresses or the key are wrong.
    #[must_use]
    pub const fn silence(&self) -> Span {
        self.machine.silence()
    }

    /// For event loops: how long to wait for [the descriptor](AsFd) to become readable. Then, or when it is, call
    /// [`Subscription::next_batch`] with a `wait` of zero. It is zero while transactions are waiting to be returned.
    #[must_use]
    pub fn sleep_max(&self) -> Duration {
        let due = if self.machine.is_ready() { LocalTime::default() } else { self.machine.due() };
        Duration::from_nanos(due.since(clock::monotonic()).get())
    }

    /// Handles all datagrams that have arrived, and returns the time.
    fn receive(&mut self) -> io::Result<LocalTime> {
        let now = clock::monotonic();
        self.machine.advance(now);
        for _ in 0..RECEIVE_MAX {
            let Some((from, datagram)) = self.link.receive(&mut self.buffer)? else { break };
            let Some(server) = self.link.cluster.server_at(from) else { continue };
            match self.link.read(from, datagram) {
                Heard::Messages(instance, messages) => {
                    messages.for_each(|(_, message)| self.machine.on_message(now, server, instance, &message));
                }
                Heard::OtherVersion(version) => self.machine.on_obstacle(server, Obstacle::Version(version)),
                Heard::Challenge | Heard::Nothing => {}
            }
        }
        Ok(now)
    }

    fn send(&mut self, now: LocalTime) {
        while let Some(outgoing) = self.machine.poll(now) {
            self.transmit(&outgoing);
        }
    }

    fn transmit(&self, outgoing: &Outgoing) {
        let to = self.link.cluster.servers[outgoing.server.index()];
        let reply_max = u16::try_from(outgoing.reply_max).unwrap_or(u16::MAX);
        // A route that is down or a firewall's veto is a loss like any other.
        drop(self.link.send(to, self.position().instance, reply_max, |body| outgoing.message.put(body)));
    }
}

/// The socket, for `poll` or `epoll`: see [`Subscription::sleep_max`].
impl AsFd for Subscription {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.link.as_fd()
    }
}

/// Sends the last acknowledgement once more, and frees the subscription's slot at its server.
impl Drop for Subscription {
    fn drop(&mut self) {
        self.machine.close().for_each(|outgoing| self.transmit(&outgoing));
    }
}
