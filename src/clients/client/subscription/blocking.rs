//! [`Subscription`]: a socket and a clock around the subscription's machine.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::panic::AssertUnwindSafe;
use std::time::Duration;

use ordain_os::fork::Owner;
use ordain_os::{clock, poll};
use ordain_session::shared::batch::Batch;
use ordain_session::shared::bookmark::{Bookmark, Position};
use ordain_types::{Instance, LocalTime, NodeId, SERVERS_MAX, ServerId, ServerSet, Span};
use ordain_wire::PAYLOAD_MAX;
use ordain_wire::client::{ToClient, ToClientMessages};
use ordain_wire::data::cursor::CursorId;
use ordain_wire::history::{Ancestry, Landmark};

use super::ack::Acks;
use super::error::SubscriptionError;
use super::machine::{Config, Machine};
use super::outgoing::Outgoing;
use super::search::Obstacle;
use crate::cluster::Cluster;
use crate::connector::Connector;
use crate::query::link::{Buffers, Heard, Link};
use crate::warnings::Warnings;

/// The longest that dropping a subscription waits for its acknowledgement.
const DROP_WAIT: Span = Span::secs(2);
/// How often a server is asked how many there are, until it has answered.
const COUNT_EVERY: Span = Span::secs(1);

/// A participant's transactions with their data, in their order, from a saved position on.
///
/// Every transaction comes once, without a gap. The subscription repairs losses, leaves a server that fails or lags,
/// and waits if all are down. It has no thread, and works only during its calls; however long the caller takes between
/// them, nothing is lost that the servers still retain. `docs/develop/participants.md` is the guide.
///
/// ```no_run
/// use ordain::{Bookmark, Connector, Identity, NodeId, Span};
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let cluster = Connector::new("db-1:7101,db-2:7101,db-3:7101", &Identity::read("shard-12.key".as_ref())?)?;
/// let mut feed = cluster.subscribe(Some(NodeId::new(12)), Bookmark::START)?;
/// loop {
///     let batch = feed.next_batch(1_000, Span::secs(1))?;
///     for tx in batch.iter() {
///         println!("{}: {} bytes", tx.seq, tx.data.len());
///     }
///     // Commit the effects and `batch.bookmark()` together. Then, also after an empty batch:
///     feed.acknowledge(batch.bookmark())?;
/// }
/// # }
/// ```
#[derive(Debug)]
pub struct Subscription {
    link: Link,
    pub(super) machine: Machine,
    buffers: Buffers,
    warnings: Warnings,
    silence_limit: Option<Span>,
    /// How much of the present silence has been returned as an error.
    silence_returned: Span,
    /// Why [`Subscription::ack`] had no effect, until a call can return that.
    bad_ack: AssertUnwindSafe<Option<SubscriptionError>>,
    is_closed: bool,
    /// The instance whose servers have been counted, and when to ask again for another's.
    counted_instance: Instance,
    count_at: LocalTime,
    /// A forked child would take datagrams from the parent's socket, and apply its transactions a second time.
    owner: Owner,
}

impl Subscription {
    /// Subscribes to a participant's transactions after `position`. It does not wait for a server.
    ///
    /// # Errors
    /// If no socket can be created, or the number of servers or the principal's name is invalid.
    pub fn open(cluster: Cluster, participant: NodeId, position: Position) -> Result<Self, SubscriptionError> {
        Connector::from(cluster).subscribe(Some(participant), position.into())
    }

    /// Subscribes to all transactions. The numbers in positions and in [`Transaction::seq`](crate::Transaction::seq)
    /// are then order numbers.
    ///
    /// # Errors
    /// As [`Subscription::open`].
    pub fn of_order(cluster: Cluster, position: Position) -> Result<Self, SubscriptionError> {
        Connector::from(cluster).subscribe(None, position.into())
    }

    /// Uses only the server `only`, if given. With `may_skip`, it begins with the oldest retained transaction if the
    /// position is past retention.
    #[doc(hidden)]
    pub fn open_with(
        connector: &Connector,
        participant: Option<NodeId>,
        position: Position,
        only: Option<ServerId>,
        may_skip: bool,
    ) -> Result<Self, SubscriptionError> {
        let cluster = &connector.cluster;
        let count = cluster.servers.len();
        let payload_max = cluster.payload_max.min(PAYLOAD_MAX);
        if !(1..=SERVERS_MAX).contains(&count) {
            return Err(SubscriptionError::Servers(count));
        }
        let servers = only.map_or(ServerSet::all(count), ServerSet::of);
        let address = cluster.servers[0];
        let link = Link::open::<SubscriptionError>(connector, address)?;
        let buffer = link.buffer_bytes;
        let seed = crate::random::seed();
        let config = Config { participant, position, may_skip, servers, payload_max, buffer, seed };
        let mut machine = Machine::new(&config, clock::monotonic());
        if let Some(standby) = connector.standby {
            machine.stay_behind(standby);
        }
        Ok(Self {
            buffers: link.buffers(),
            link,
            machine,
            warnings: connector.warnings.clone(),
            silence_limit: None,
            silence_returned: Span::default(),
            bad_ack: AssertUnwindSafe(None),
            is_closed: false,
            counted_instance: Instance::NONE,
            count_at: LocalTime::default(),
            owner: Owner::claim(),
        })
    }

    /// Names the cursor, and the transaction at the position that it was just opened at.
    pub(crate) fn knowing(mut self, cursor: CursorId, landmark: Landmark) -> Self {
        self.machine.acks = Acks::new(cursor, self.position().seq.get() > 0);
        self.machine.set_landmark(landmark);
        self
    }

    /// Returns the next transactions as soon as there are any: at most `most`, but at least one. The batch is empty if
    /// none came within `wait`. With a `wait` of zero it does not block.
    ///
    /// ```
    /// use ordain::{Batch, Interrupter, Span, Subscription, SubscriptionError};
    ///
    /// /// Waits until there are transactions, or somebody calls `stop.interrupt()`.
    /// fn next(feed: &mut Subscription, stop: &Interrupter) -> Result<Batch, SubscriptionError> {
    ///     stop.watch(|| feed.next_batch(1_000, Span::secs(60)))
    /// }
    /// ```
    ///
    /// # Errors
    /// If the subscription cannot go on from its position. An outage is only
    /// [a warning](Connector::on_warning), unless you [set a limit](Subscription::set_silence_limit).
    pub fn next_batch(&mut self, most: usize, wait: Span) -> Result<Batch, SubscriptionError> {
        let until = clock::monotonic().plus(wait);
        loop {
            let now = self.receive()?;
            let batch = self.take(most);
            self.send(now);
            if now >= until || !batch.as_ref().is_ok_and(Batch::is_empty) {
                return batch;
            }
            poll::readable(self.as_fd(), self.machine.due().min(until))?;
        }
    }

    /// Works without returning transactions, and says whether a server has accepted the position.
    pub(crate) fn is_accepted(&mut self) -> Result<bool, SubscriptionError> {
        let now = self.receive()?;
        self.send(now);
        self.check()?;
        Ok(self.server().is_some() || self.machine.has_transactions())
    }

    pub(crate) fn take(&mut self, most: usize) -> Result<Batch, SubscriptionError> {
        if let Some(error) = self.bad_ack.take() {
            return Err(error);
        }
        if self.machine.acks.has_new_refusal() {
            return Err(self.machine.acks.report_refusal());
        }
        if self.is_too_silent() && !self.machine.is_ready() {
            self.silence_returned = self.machine.unserved();
            return Err(self.machine.why_unserved(self.link.ignored));
        }
        self.machine.take(most.max(1))
    }

    /// Whether [`Self::take`] has transactions or an error.
    pub(crate) fn is_ready(&self) -> bool {
        self.machine.is_ready() || self.bad_ack.is_some() || self.machine.acks.has_new_refusal() || self.is_too_silent()
    }

    fn is_too_silent(&self) -> bool {
        let unreported = self.machine.unserved().get().saturating_sub(self.silence_returned.get());
        self.silence_limit.is_some_and(|limit| unreported > limit.get())
    }

    /// Makes [`Subscription::next_batch`] fail with [`SubscriptionError::Silent`] each time that no server with a
    /// quorum has served the subscription for this long. An idle sequence is not silence. Default: `None`.
    ///
    /// If a [standby](Connector::behind) withholds a transaction for this long, the error is
    /// [`SubscriptionError::Withheld`].
    pub const fn set_silence_limit(&mut self, limit: Option<Span>) {
        self.silence_limit = limit;
    }

    /// Tells the servers that a registered participant no longer needs the transactions up to `bookmark`. Call it only
    /// when their effects are durable. If the cursor does not exist, a later call fails with
    /// [`SubscriptionError::NoCursor`].
    ///
    /// It does not block. [`Subscription::next_batch`], [`Subscription::wait_acked`] and closing repeat it until the
    /// servers confirm it.
    ///
    /// # Errors
    /// If the bookmark is of another instance or sequence, or beyond what was returned. Nothing is acknowledged then.
    pub fn acknowledge(&mut self, bookmark: Bookmark) -> Result<(), SubscriptionError> {
        let position = super::error::position_in(bookmark, self.machine.participant())?;
        self.machine.ack(position)?;
        // Send the acknowledgement now, since the caller may not call again for long. Send nothing else: a full poll
        // would fire timeouts before the replies that wait in the socket are read.
        if let Some(ack) = self.machine.poll_ack(clock::monotonic()) {
            self.transmit(&ack);
        }
        Ok(())
    }

    /// Like [`Subscription::acknowledge`], for a caller that waits until [the servers have
    /// replied](Subscription::is_ack_accepted).
    #[doc(hidden)]
    pub fn acknowledge_at_once(&mut self, bookmark: Bookmark) -> Result<(), SubscriptionError> {
        // Replies to earlier acknowledgements must not pass for that to this one.
        let now = self.receive()?;
        self.machine.ack(super::error::position_in(bookmark, self.machine.participant())?)?;
        self.machine.acks.await_reply();
        self.send(now);
        Ok(())
    }

    /// Whether a server has accepted that acknowledgement. It may not be in force yet.
    #[doc(hidden)]
    #[must_use]
    pub fn is_ack_accepted(&self) -> bool {
        self.machine.acks.is_accepted()
    }

    /// Like [`Subscription::acknowledge`], but takes a position, and leaves an error to the next call of
    /// `next_batch`, `wait_acked` or `close`.
    pub fn ack(&mut self, position: Position) {
        if let Err(error) = self.acknowledge(position.into()) {
            *self.bad_ack = Some(error);
        }
    }

    /// Repeats the last acknowledgement until [it is in force](Subscription::is_acked), at most for `wait`, and says
    /// whether it is. Call it before a long time away. With a `wait` of zero it does not block.
    ///
    /// # Errors
    /// If the socket failed, the wait was interrupted, or a server refused the acknowledgement during the wait.
    pub fn wait_acked(&mut self, wait: Span) -> Result<bool, SubscriptionError> {
        let until = clock::monotonic().plus(wait);
        if wait > Span::default() {
            self.machine.acks.hurry();
        }
        loop {
            let now = self.receive()?;
            self.send(now);
            if wait > Span::default() && self.machine.acks.is_refused() {
                return Err(self.machine.acks.report_refusal());
            }
            if now >= until || self.machine.is_acked() {
                break;
            }
            self.machine.check_history()?;
            poll::readable(self.as_fd(), self.machine.due().min(until))?;
        }
        if let Some(error) = self.bad_ack.take() {
            return Err(error);
        }
        Ok(self.machine.is_acked())
    }

    /// Whether no transaction follows the position that it was opened at, and the servers still wait for that
    /// position's acknowledgement. A loop that also acknowledges empty batches need not ask.
    #[must_use]
    pub fn is_ack_due(&self) -> bool {
        self.machine.is_ack_due()
    }

    /// Waits at most `wait` until the last acknowledgement is in force, and ends the subscription.
    ///
    /// # Errors
    /// [`SubscriptionError::Unconfirmed`] if it gave up.
    pub fn close(mut self, wait: Span) -> Result<(), SubscriptionError> {
        self.finish(wait)
    }

    /// Ends the subscription without waiting for its acknowledgement, which a new one is going to repeat.
    #[doc(hidden)]
    pub fn abandon(&mut self) {
        self.is_closed = true;
        for outgoing in self.machine.close() {
            self.transmit(&outgoing);
        }
    }

    /// Works without returning transactions, and fails if the cluster has lost one that it has returned.
    pub(crate) fn keep_up(&mut self) -> Result<(), SubscriptionError> {
        let now = self.receive()?;
        self.send(now);
        self.machine.check_history()
    }

    /// Returns the error that [`Self::take`] would, unless transactions come before it.
    pub(crate) fn check(&mut self) -> Result<(), SubscriptionError> {
        if self.is_ready() && !self.machine.has_transactions() {
            self.take(1)?;
        }
        Ok(())
    }

    /// For how long no server with a quorum has served it.
    pub(crate) fn unserved(&self) -> Span {
        self.machine.unserved()
    }

    /// For how long the standby that it stays behind has withheld a transaction that has arrived.
    pub(crate) fn hold(&self) -> Span {
        self.machine.hold()
    }

    /// Why transactions that have arrived are not returned, if a standby withholds them.
    #[doc(hidden)]
    #[must_use]
    pub fn why_held(&self) -> Option<SubscriptionError> {
        self.machine.why_held()
    }

    /// Chooses the first server of a subscription that was just opened.
    #[doc(hidden)]
    pub const fn begin_at(&mut self, server: ServerId) {
        self.machine.begin_at(server);
    }

    /// Limits how many bytes it fetches ahead of the caller, for a program with many subscriptions.
    #[doc(hidden)]
    pub fn limit_window(&mut self, bytes: usize) {
        self.machine.limit_window(bytes as u64);
    }

    /// Whether a server with a quorum has said that nothing follows the transactions that were returned.
    #[doc(hidden)]
    #[must_use]
    pub fn is_at_end(&self) -> bool {
        self.machine.is_at_end()
    }

    /// When it has something to send.
    #[doc(hidden)]
    #[must_use]
    pub fn due(&self) -> LocalTime {
        self.machine.due()
    }

    fn finish(&mut self, wait: Span) -> Result<(), SubscriptionError> {
        if self.is_closed {
            return Ok(());
        }
        self.is_closed = true;
        let waited = self.wait_acked(wait).map(drop);
        self.abandon();
        if self.machine.acks.is_refused() {
            return Err(self.machine.acks.refusal());
        }
        if let Some(error) = self.machine.take_sharing_error() {
            return Err(error);
        }
        let Some(seq) = self.machine.unconfirmed() else { return waited };
        // A lost position is the better reason, since it explains why nothing was confirmed.
        self.machine.check_history()?;
        Err(SubscriptionError::Unconfirmed { seq })
    }

    fn warn(&self, error: impl std::fmt::Display) {
        let sequence = self.machine.acks.cursor;
        let Cluster { name, servers, .. } = &self.link.cluster;
        self.warnings.say(format_args!("{error} ({sequence}, principal {name}, servers {servers:?})"));
    }

    /// The bookmark after the last transaction that was returned.
    #[must_use]
    pub const fn bookmark(&self) -> Bookmark {
        self.machine.bookmark()
    }

    /// Whether the last acknowledgement is in force.
    #[must_use]
    pub fn is_acked(&self) -> bool {
        self.machine.is_acked() && self.bad_ack.is_none()
    }

    /// Whether the servers have refused the last acknowledgement.
    #[doc(hidden)]
    #[must_use]
    pub fn is_ack_refused(&self) -> bool {
        self.machine.acks.is_refused()
    }

    /// Returns that refusal, without asking the servers again as a wait would.
    #[doc(hidden)]
    pub fn check_ack(&mut self) -> Result<(), SubscriptionError> {
        if self.is_ack_refused() { Err(self.machine.acks.report_refusal()) } else { Ok(()) }
    }

    /// The highest number that anybody is known to have acknowledged on the cursor since this subscription began.
    #[doc(hidden)]
    #[must_use]
    pub fn acknowledged_meanwhile(&self) -> Position {
        Position::new(self.machine.position().instance, self.machine.acks.acknowledged_meanwhile())
    }

    /// Whether a call has already returned the refusal of an acknowledgement.
    #[doc(hidden)]
    #[must_use]
    pub const fn has_reported_refusal(&self) -> bool {
        self.machine.acks.has_reported_refusal()
    }

    /// Whether the cluster has lost the position, so that every call fails.
    #[doc(hidden)]
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.machine.check_history().is_err()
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
        let due = if self.is_ready() { LocalTime::default() } else { self.machine.due() };
        Duration::from_nanos(due.since(clock::monotonic()).get())
    }

    /// Handles all datagrams that have arrived, and returns the time.
    pub(super) fn receive(&mut self) -> io::Result<LocalTime> {
        self.owner.check()?;
        let now = clock::monotonic();
        self.machine.advance(now);
        let listed_servers = self.link.cluster.servers.len();
        if self.link.superseded.has(self.position().instance) {
            self.machine.leave_instance();
        }
        let mut ancestry = Ancestry::default();
        self.link.receive_all(&mut self.buffers, |server, heard| match heard {
            Heard::Messages(instance, mut messages) => {
                while let Some((_, message)) = messages.next() {
                    match message {
                        ToClient::Opened(opened) => {
                            self.counted_instance = instance;
                            self.warnings.check_list(listed_servers, opened.servers);
                        }
                        // This is a part of the reply to a greeting, and says nothing about the position.
                        ToClient::History(history) if has_opened(messages.clone()) => {
                            if instance == self.machine.position().instance {
                                ancestry = history.ancestry();
                            }
                        }
                        _ => self.machine.on_message(now, server, instance, &message),
                    }
                }
            }
            Heard::OtherVersion(version) => self.machine.on_obstacle(server, Obstacle::Version(version)),
            Heard::Challenge => self.machine.on_challenge(server),
            Heard::Nothing => {}
        })?;
        self.link.superseded.add_all(&ancestry);
        self.link.superseded.add_all(self.machine.ancestors());
        // Once a silence has ended, the part that was returned as an error must not count for the next one.
        self.silence_returned = self.silence_returned.min(self.machine.unserved());
        if self.warnings.is_due(self.machine.unserved()) {
            self.warn(self.machine.why_unserved(self.link.ignored));
        }
        Ok(now)
    }

    pub(super) fn send(&mut self, now: LocalTime) {
        while let Some(outgoing) = self.machine.poll(now) {
            self.transmit(&outgoing);
        }
        // The reply to a greeting tells the number of servers, against which the client's list is checked. Only a new
        // instance can have another number, so one reply for each is enough.
        let must_count = self.counted_instance != self.position().instance && now >= self.count_at;
        if must_count && let Some(server) = self.server() {
            self.count_at = now.plus(COUNT_EVERY);
            self.link.greet(server);
        }
    }

    fn transmit(&mut self, outgoing: &Outgoing) {
        let reply_max = u16::try_from(outgoing.reply_max).unwrap_or(u16::MAX);
        let machine = &self.machine;
        let session = self.link.session;
        // A route that is down or a firewall's veto is a loss like any other.
        drop(self.link.send_reads(outgoing.server, machine.position().instance, reply_max, |body| {
            machine.put(&outgoing.message, session, body)
        }));
    }
}

fn has_opened(mut messages: ToClientMessages<'_>) -> bool {
    messages.any(|(_, message)| matches!(message, ToClient::Opened(_)))
}

/// The socket, for `poll` or `epoll`: see [`Subscription::sleep_max`].
impl AsFd for Subscription {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.link.as_fd()
    }
}

/// [Closes](Subscription::close) it with a wait of at most 2 s, and [warns](Connector::on_warning) if it gave up.
impl Drop for Subscription {
    fn drop(&mut self) {
        if self.owner.is_me()
            && let Err(error) = self.finish(DROP_WAIT)
        {
            self.warn(error);
        }
    }
}

impl Connector {
    /// Subscribes to a participant's transactions after a bookmark, or with `None` to the whole order. It does not wait
    /// for a server. For async code, there is [`Subscription::into_async`].
    ///
    /// # Errors
    /// As [`Subscription::open`], and if the bookmark is of another sequence, or not of the expected instance.
    pub fn subscribe(&self, participant: Option<NodeId>, after: Bookmark) -> Result<Subscription, SubscriptionError> {
        self.subscribe_at(CursorId::unnamed(participant), after)
    }

    /// Like [`Connector::subscribe`], but acknowledgements move this [cursor](crate::Registry::add_cursor). The
    /// bookmark alone says where reading begins, and may be another replica's.
    ///
    /// # Errors
    /// As [`Connector::subscribe`].
    pub fn subscribe_at(&self, cursor: CursorId, after: Bookmark) -> Result<Subscription, SubscriptionError> {
        let participant = cursor.participant();
        let mut position = super::error::position_in(after, participant)?;
        if position.instance == Instance::NONE {
            position.instance = self.instance;
        } else if self.instance != Instance::NONE && self.instance != position.instance {
            return Err(SubscriptionError::OtherInstance { expected: position.instance, running: self.instance });
        }
        let mut feed =
            Subscription::open_with(self, participant, position, None, false)?.knowing(cursor, after.landmark);
        if !self.shares_cursors {
            feed.machine.watch_for_sharing();
        }
        if after.is_at_cursor() {
            feed.machine.begin_at_cursor();
        }
        Ok(feed)
    }

    /// Subscribes after the last transaction that was acknowledged on this cursor, for a program that stores no
    /// bookmark. After a crash, it gets again what it had applied but not yet acknowledged. For a participant that has
    /// no cursor at all, reading begins at the start. It does not wait for a server.
    ///
    /// # Errors
    /// As [`Subscription::open`]. If a named cursor is missing, [`Subscription::next_batch`] fails.
    pub fn subscribe_from_cursor(&self, cursor: impl Into<CursorId>) -> Result<Subscription, SubscriptionError> {
        let cursor = cursor.into();
        self.subscribe_at(cursor, Bookmark::at_cursor(cursor.participant(), Position::START))
    }

    /// [`Connector::subscribe_at`] if there is a bookmark, and otherwise [`Connector::subscribe_from_cursor`].
    #[doc(hidden)]
    pub fn subscribe_after(
        &self,
        cursor: CursorId,
        after: Option<Bookmark>,
    ) -> Result<Subscription, SubscriptionError> {
        after.map_or_else(|| self.subscribe_from_cursor(cursor), |after| self.subscribe_at(cursor, after))
    }

    /// For a program that opens several subscriptions on one cursor, or has its own rule for rivals.
    #[doc(hidden)]
    #[must_use]
    pub fn sharing_cursors(self) -> Self {
        Self { shares_cursors: true, ..self }
    }
}
