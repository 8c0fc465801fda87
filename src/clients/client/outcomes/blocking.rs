//! [`Outcomes`]: a socket and a clock around the askers and the responder.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;

use ordain_os::net::gather::Gather;
use ordain_os::{clock, poll};
use ordain_session::channel::CLEAR_TTL;
use ordain_session::shared::outcome_error::OutcomeError;
use ordain_session::shared::ticket::Ticket;
use ordain_types::{Instance, LocalTime, NodeId, OrderNo, SERVERS_MAX, ServerSet, Span, Timestamp};
use ordain_wire::client::ToClient;

use super::responder::{Question, Reply};
use super::sides::Sides;
use crate::connector::Connector;
use crate::query::link::{Buffers, Heard, Link};
use crate::warnings::Warnings;

/// Waits for the outcomes of transactions, and gives those of one participant. `docs/develop/outcomes.md` is the guide.
///
/// An outcome is up to 1,024 bytes, and a transaction can have several at each participant, by number. This type has no
/// thread, and works only during its calls. A participant that also waits for other things uses
/// [`Outcomes::into_async`], or an event loop.
///
/// # Limits and timers
/// An object sends at most 1,024 questions a millisecond, and fails with `Full` beyond 1,048,576 open ones. A responder
/// keeps 16,384 outcomes and as many waiting askers in memory; beyond that, your program gets the question. If a
/// participant has more than 16 responders, each copy of a question goes to a random 16.
///
/// A question without an answer is retransmitted to the next server. The first timeout is four times the usual wait for
/// an outcome, within 20 to 100 ms. It then doubles, up to 250 ms with three servers. That ceiling is lower with more
/// servers, and higher with thousands of open questions. A wait logs a warning after 10 s, and then each minute.
///
/// A client that often calls a participant *watches* it, and then gets each result without a question. A client watches
/// at most 1,024 participants, and at most 1,024 principals watch one responder.
#[derive(Debug)]
pub struct Outcomes {
    link: Link,
    buffers: Buffers,
    out: Gather,
    pub(super) sides: Sides,
    warnings: Warnings,
    /// When a server was last heard.
    heard: Option<LocalTime>,
}

impl Connector {
    /// Opens [`Outcomes`], without waiting for a server. With a participant it is also a *responder*, which gives that
    /// participant's outcomes, and needs `act.allowed` for it.
    ///
    /// # Errors
    /// If no socket can be created, or the number of servers or the principal's name is invalid.
    pub fn outcomes(&self, participant: Option<NodeId>) -> Result<Outcomes, OutcomeError> {
        let servers = &self.cluster.servers;
        if !(1..=SERVERS_MAX).contains(&servers.len()) {
            return Err(OutcomeError::Servers(servers.len()));
        }
        let link = Link::open::<OutcomeError>(self, servers[0])?;
        let sides = Sides::new(servers.len(), participant);
        let warnings = self.warnings.clone();
        Ok(Outcomes { buffers: link.buffers(), out: link.gather(), link, sides, warnings, heard: None })
    }
}

impl Outcomes {
    /// Waits until a participant gives this outcome, through failures of servers and of that participant.
    ///
    /// # Errors
    /// If it has not come within `timeout`, or cannot come.
    pub fn wait(
        &mut self,
        ticket: &Ticket,
        participant: NodeId,
        number: u8,
        timeout: Span,
    ) -> Result<Vec<u8>, OutcomeError> {
        let id = self.ask(ticket, participant, number, timeout)?;
        let waited = self.drive_until(LocalTime::NEVER, |outcomes| outcomes.has_ended(id));
        let result = self.take(id);
        self.cancel(id);
        waited?;
        result.unwrap_or(Err(OutcomeError::Timeout))
    }

    /// Queues a question, and returns an id for it. [`Outcomes::poll`] sends it, and [`Outcomes::next_outcome`] returns
    /// its one result.
    ///
    /// # Errors
    /// If the transaction does not name the participant, or too many questions are open.
    pub fn ask(
        &mut self,
        ticket: &Ticket,
        participant: NodeId,
        number: u8,
        timeout: Span,
    ) -> Result<u32, OutcomeError> {
        self.sides.questions.ask(ticket.clone(), participant, number, clock::monotonic().plus(timeout))
    }

    /// Forgets a question, and its result.
    pub fn cancel(&mut self, id: u32) {
        self.sides.questions.cancel(id);
    }

    /// The id and result of a question that has ended. It does no I/O.
    pub fn next_outcome(&mut self) -> Option<(u32, Result<Vec<u8>, OutcomeError>)> {
        self.sides.questions.table.collect_next().map(|(id, answer)| (id, answer.outcome))
    }

    /// Gives an outcome to those who wait for it, and keeps it in memory for a while. It does not block. Store the
    /// [transaction's ticket](crate::Transaction::ticket) with the outcome, to give it again for a later [`Question`].
    ///
    /// # Errors
    /// If the outcome is invalid, or a majority of the servers refuses this responder.
    pub fn give(&mut self, ticket: &Ticket, number: u8, outcome: &[u8]) -> Result<(), OutcomeError> {
        self.give_all([(ticket, number, outcome)])
    }

    /// Gives several outcomes, which share datagrams.
    ///
    /// # Errors
    /// As [`Outcomes::give`]. Those before an invalid one are given.
    pub fn give_all<'a>(
        &mut self,
        all: impl IntoIterator<Item = (&'a Ticket, u8, &'a [u8])>,
    ) -> Result<(), OutcomeError> {
        // Reading the clock takes about as long as queueing an outcome.
        let now = clock::monotonic();
        let given = all
            .into_iter()
            .try_for_each(|(ticket, number, bytes)| self.queue_at(now, ticket, number, Reply::by_hand(Ok(bytes))?));
        self.flush();
        given.and(self.check())
    }

    /// Gives a failure in place of an outcome. Those who wait get [`OutcomeError::Failed`] with the first 1,024 bytes
    /// of `reason`.
    ///
    /// # Errors
    /// As [`Outcomes::give`].
    pub fn fail(&mut self, ticket: &Ticket, number: u8, reason: &str) -> Result<(), OutcomeError> {
        self.queue(ticket, number, Err(reason))?;
        self.flush();
        self.check()
    }

    /// Gives an outcome or a failure, which the next [`Outcomes::poll`] sends.
    #[doc(hidden)]
    pub fn queue(&mut self, ticket: &Ticket, number: u8, outcome: Result<&[u8], &str>) -> Result<(), OutcomeError> {
        self.queue_reply(ticket, number, Reply::by_hand(outcome)?)
    }

    /// Like [`Outcomes::queue`], for a service. Its result, which is outcome 0, may be as long as a payload.
    pub(crate) fn queue_reply(&mut self, ticket: &Ticket, number: u8, reply: Reply<'_>) -> Result<(), OutcomeError> {
        self.queue_at(clock::monotonic(), ticket, number, reply)
    }

    fn queue_at(&mut self, now: LocalTime, ticket: &Ticket, number: u8, reply: Reply<'_>) -> Result<(), OutcomeError> {
        let responder = self.sides.responder.as_mut().ok_or(OutcomeError::NoParticipant)?;
        responder.give(now, ticket, number, reply, &mut self.sides.outbox)
    }

    /// Fails for as long as a majority of the servers refuses this responder.
    #[doc(hidden)]
    pub fn check(&self) -> Result<(), OutcomeError> {
        self.sides.refusal().map_or(Ok(()), Err)
    }

    /// A question that only the program's storage can answer, the lowest order number first. It does no I/O.
    ///
    /// # Errors
    /// If this is no responder, or for as long as a majority of the servers refuses it.
    pub fn next_question(&mut self) -> Result<Option<Question>, OutcomeError> {
        self.check()?;
        let responder = self.sides.responder.as_mut().ok_or(OutcomeError::NoParticipant)?;
        Ok(responder.questions.pop_first())
    }

    /// Sends, receives and answers. Waits at most `wait` until there is an outcome or a question to collect.
    ///
    /// # Errors
    /// If the socket failed, or the wait was interrupted.
    pub fn poll(&mut self, wait: Span) -> io::Result<()> {
        let is_ready =
            |outcomes: &Self| outcomes.sides.questions.table.with_results().next().is_some() || outcomes.has_question();
        self.drive_until(clock::monotonic().plus(wait), is_ready)
    }

    /// For event loops: how long to wait for [the descriptor](AsFd) before the next [`Outcomes::poll`], once all is
    /// collected. `None` is no limit.
    #[must_use]
    pub fn sleep_max(&self) -> Option<Duration> {
        (self.due() != LocalTime::NEVER).then(|| Duration::from_nanos(self.due().since(clock::monotonic()).get()))
    }

    /// The result of one question, if that has ended.
    #[doc(hidden)]
    pub fn take(&mut self, id: u32) -> Option<Result<Vec<u8>, OutcomeError>> {
        self.sides.questions.table.collect(id).map(|answer| answer.outcome)
    }

    /// Whether [`Outcomes::take`] has a result.
    #[doc(hidden)]
    #[must_use]
    pub fn has_ended(&self, id: u32) -> bool {
        self.sides.questions.table.has_result(id)
    }

    /// When it has something to send.
    #[doc(hidden)]
    #[must_use]
    pub fn due(&self) -> LocalTime {
        if self.sides.outbox.has_news {
            return LocalTime::default();
        }
        let renew_at = self.sides.responder.as_ref().map_or(LocalTime::NEVER, |responder| responder.renew_at);
        self.sides.questions.due().min(renew_at)
    }

    /// Whether [`Outcomes::next_question`] has a question or a refusal.
    #[doc(hidden)]
    #[must_use]
    pub fn has_question(&self) -> bool {
        self.sides.responder.as_ref().is_some_and(|responder| !responder.questions.is_empty())
            || self.sides.refusal().is_some()
    }

    /// For a program that has deleted an outcome: see `Responder::tell_expired`.
    pub(crate) fn tell_expired(&mut self, question: Question, through: Timestamp) {
        if let Some(responder) = &self.sides.responder {
            responder.tell_expired(question, through, &mut self.sides.outbox);
        }
    }

    /// Tells those who wait for a result why it has yet to come. If their time runs out, they get
    /// [`OutcomeError::Stalled`] with the first 480 bytes of the latest text.
    pub(crate) fn tell_waiting(&mut self, question: Question, why: &str) {
        if let Some(responder) = &self.sides.responder {
            responder.tell_waiting(question, why, &mut self.sides.outbox);
        }
    }

    /// For a program whose outcomes a restore may change: see `Responder::answer_only`.
    pub(crate) fn answer_only(&mut self, instance: Instance) {
        if let Some(responder) = &mut self.sides.responder {
            responder.answer_only(instance);
        }
    }

    /// For a service's replica: lets callers retry without their tokens, if those are of this order number or later.
    pub(crate) const fn know_ids_after(&mut self, order: OrderNo) {
        if let Some(responder) = &mut self.sides.responder {
            responder.knows_ids_after = Some(order);
        }
    }

    fn drive_until(&mut self, until: LocalTime, is_done: impl Fn(&Self) -> bool) -> io::Result<()> {
        loop {
            let now = self.receive()?;
            self.send(now);
            if is_done(self) || now >= until {
                return Ok(());
            }
            poll::readable(self.as_fd(), self.due().min(until))?;
        }
    }

    fn send(&mut self, now: LocalTime) {
        self.sides.questions.poll(now, &mut self.sides.outbox);
        if let Some(text) = self.sides.overdue(self.heard.is_some()) {
            self.warnings.say(text);
        }
        if let Some(responder) = &mut self.sides.responder {
            responder.poll(now, self.link.cluster.servers.len(), &mut self.sides.outbox);
            if self.warnings.is_due(responder.silence) {
                let fix = "check the servers, their addresses, the key and `act.allowed`";
                self.warnings
                    .say(format_args!("no server is accepting results from participant {}; {fix}", responder.id));
            }
        }
        self.flush();
    }

    /// Sends the queued messages. They name participants, so unless a server has said whether to encrypt, they wait,
    /// and the servers are greeted instead.
    pub(crate) fn flush(&mut self) {
        let now = clock::monotonic();
        let has_news = std::mem::take(&mut self.sides.outbox.has_news);
        // Consent to clear text expires, except for a responder: it hears the servers whenever it has something to
        // answer.
        let is_current = |at| self.link.is_encrypted() || self.sides.responder.is_some() || now.since(at) < CLEAR_TTL;
        if self.heard.is_some_and(is_current) {
            self.link.send_relays(&mut self.out, &mut self.sides.outbox, now);
        } else if has_news {
            for server in ServerSet::all(self.link.cluster.servers.len()) {
                self.link.greet(server);
            }
        }
    }

    /// Handles the datagrams that have arrived, and returns the time at which it began.
    fn receive(&mut self) -> io::Result<LocalTime> {
        let now = clock::monotonic();
        let listed_servers = self.link.cluster.servers.len();
        self.link.receive_all(&mut self.buffers, |server, heard| {
            match heard {
                Heard::Messages(instance, messages) => {
                    for (_, message) in messages {
                        self.sides.on_message(now, server, instance, &message);
                        if let ToClient::Opened(opened) = message {
                            self.warnings.check_list(listed_servers, opened.servers);
                        }
                    }
                }
                Heard::OtherVersion(version) => self.sides.on_other_version(server, version),
                Heard::Challenge => {}
                Heard::Nothing => return,
            }
            self.heard = Some(now);
        })?;
        Ok(now)
    }
}

/// The socket, for `poll` or `epoll`: see [`Outcomes::sleep_max`].
impl AsFd for Outcomes {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.link.as_fd()
    }
}
