//! Outcomes: what a participant has made of a transaction, relayed by the servers to those who wait for it.
//!
//! | file | job |
//! |---|---|
//! | `mod` | [`Outcomes`]: the socket, and waiting |
//! | `async_outcomes` | [`AsyncOutcomes`]: a thread that drives one |
//! | `asker`, `responder` | the logic of each side, without I/O |
//! | `outbox` | what they send |
//! | `ticket`, `error` | what the caller gets |

mod asker;
mod async_outcomes;
mod error;
mod outbox;
mod responder;
mod ticket;

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;

use ordain_os::net::gather::Gather;
use ordain_os::{clock, poll};
use ordain_types::{LocalTime, NodeId, Refusal, SERVERS_MAX, ServerId, ServerSet, Span, majority_of};
use ordain_wire::client::ToClient;
use ordain_wire::data::relay::{Relay, Verb};

use self::asker::Questions;
pub use self::async_outcomes::AsyncOutcomes;
pub use self::error::OutcomeError;
use self::outbox::Outbox;
pub use self::responder::Question;
use self::responder::Responder;
pub use self::ticket::Ticket;
use crate::Connector;
use crate::query::is_unreadable;
use crate::query::link::{Buffers, Heard, Link};
use crate::warnings::Warnings;

/// The first pause before a question or a renewal is repeated, and the longest between renewals.
const BACKOFF: (Span, Span) = (Span::millis(20), Span::millis(500));

/// Waits for the outcomes of transactions, and gives those of one participant. `docs/develop/outcomes.md` is the guide.
///
/// An outcome is up to 256 bytes, and a transaction can have several at each participant, by number. This type has no
/// thread, and works only during its calls. A participant that also waits for other things uses
/// [`Outcomes::into_async`], or an event loop.
#[derive(Debug)]
pub struct Outcomes {
    link: Link,
    buffers: Buffers,
    out: Gather,
    sides: Sides,
    warnings: Warnings,
}

/// Both sides, without I/O.
#[derive(Debug)]
struct Sides {
    servers: usize,
    questions: Questions,
    responder: Option<Responder>,
    outbox: Outbox,
    /// The servers that last said that they cannot read RELAY.
    older: ServerSet,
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
        let sides = Sides {
            servers: servers.len(),
            questions: Questions::new(servers.len(), crate::seed()),
            responder: participant.map(Responder::new),
            outbox: Outbox::default(),
            older: ServerSet::EMPTY,
        };
        Ok(Outcomes { buffers: link.buffers(), out: link.gather(), link, sides, warnings: self.warnings.clone() })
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
        let ended = self.drive_until(LocalTime::NEVER, |it| it.take(id));
        self.cancel(id);
        ended?.unwrap_or(Err(OutcomeError::Timeout))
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
        self.sides.questions.ask(ticket, participant, number, clock::monotonic().plus(timeout))
    }

    /// Forgets a question, and its result.
    pub fn cancel(&mut self, id: u32) {
        self.sides.questions.cancel(id);
    }

    /// The id and result of a question that has ended. It does no I/O.
    pub fn next_outcome(&mut self) -> Option<(u32, Result<Vec<u8>, OutcomeError>)> {
        self.sides.questions.ended.pop_first()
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
        let responder = self.sides.responder.as_mut().ok_or(OutcomeError::NoParticipant)?;
        let given = all
            .into_iter()
            .try_for_each(|(ticket, number, bytes)| responder.give(ticket, number, bytes, &mut self.sides.outbox));
        self.flush();
        given.and(self.sides.refusal().map_or(Ok(()), Err))
    }

    /// A question that only the program's storage can answer, the lowest order number first. It does no I/O.
    ///
    /// # Errors
    /// If this is no responder, or for as long as a majority of the servers refuses it.
    pub fn next_question(&mut self) -> Result<Option<Question>, OutcomeError> {
        self.sides.refusal().map_or(Ok(()), Err)?;
        Ok(self.sides.responder.as_mut().ok_or(OutcomeError::NoParticipant)?.questions.pop_first())
    }

    /// Sends, receives and answers. Waits at most `wait` until there is an outcome or a question to collect.
    ///
    /// # Errors
    /// If the socket failed, or the wait was interrupted.
    pub fn poll(&mut self, wait: Span) -> io::Result<()> {
        let is_ready = |it: &mut Self| (!it.sides.questions.ended.is_empty() || it.has_question()).then_some(());
        self.drive_until(clock::monotonic().plus(wait), is_ready).map(drop)
    }

    /// For event loops: how long to wait for [the descriptor](AsFd) before the next [`Outcomes::poll`], once all is
    /// collected. `None` is no limit.
    #[must_use]
    pub fn sleep_max(&self) -> Option<Duration> {
        (self.due() != LocalTime::NEVER).then(|| Duration::from_nanos(self.due().since(clock::monotonic()).get()))
    }

    /// Hands it to a background thread, for async code.
    ///
    /// # Errors
    /// If the system refuses a thread or a descriptor.
    pub fn into_async(self) -> io::Result<AsyncOutcomes> {
        AsyncOutcomes::start(self)
    }

    /// The result of one question, if that has ended.
    #[doc(hidden)]
    pub fn take(&mut self, id: u32) -> Option<Result<Vec<u8>, OutcomeError>> {
        self.sides.questions.ended.remove(&id)
    }

    /// When it has something to send.
    #[doc(hidden)]
    #[must_use]
    pub fn due(&self) -> LocalTime {
        self.sides.questions.due().min(self.sides.responder.as_ref().map_or(LocalTime::NEVER, |it| it.renew_at))
    }

    /// Whether [`Outcomes::next_question`] has a question or a refusal.
    #[doc(hidden)]
    #[must_use]
    pub fn has_question(&self) -> bool {
        self.sides.responder.as_ref().is_some_and(|it| !it.questions.is_empty()) || self.sides.refusal().is_some()
    }

    fn drive_until<T>(&mut self, until: LocalTime, find: impl Fn(&mut Self) -> Option<T>) -> io::Result<Option<T>> {
        loop {
            let now = self.receive()?;
            self.send(now);
            let found = find(self);
            if found.is_some() || now >= until {
                return Ok(found);
            }
            poll::readable(self.as_fd(), self.due().min(until))?;
        }
    }

    fn send(&mut self, now: LocalTime) {
        self.sides.questions.poll(now, &mut self.sides.outbox);
        if let Some(responder) = &mut self.sides.responder {
            responder.poll(now, self.link.cluster.servers.len(), &mut self.sides.outbox);
            if self.warnings.is_due(responder.silence) {
                let fix = "check the servers, their addresses, the key and `act.allowed`";
                self.warnings.say(format_args!("no server takes the outcomes of participant {}; {fix}", responder.id));
            }
        }
        self.flush();
    }

    fn flush(&mut self) {
        self.sides.outbox.send(clock::monotonic(), &mut self.link, &mut self.out);
    }

    fn receive(&mut self) -> io::Result<LocalTime> {
        let now = clock::monotonic();
        self.link.receive_all(&mut self.buffers, |server, heard| match heard {
            Heard::Messages(_, messages) => messages.for_each(|(_, it)| self.sides.on_message(now, server, &it)),
            Heard::OtherVersion(_) => self.sides.on_older(server),
            Heard::Challenge | Heard::Nothing => {}
        })?;
        Ok(now)
    }
}

impl Sides {
    fn is_majority(&self, servers: ServerSet) -> bool {
        servers.len() >= majority_of(self.servers)
    }

    fn refusal(&self) -> Option<OutcomeError> {
        let responder = self.responder.as_ref()?;
        let forbidden = self.is_majority(responder.refused).then_some(OutcomeError::MayNotAct(responder.id));
        forbidden.or(self.is_majority(self.older).then_some(OutcomeError::Unsupported))
    }

    fn on_message(&mut self, now: LocalTime, server: ServerId, message: &ToClient<'_>) {
        match message {
            ToClient::Relay(relay) => self.on_relay(now, server, relay),
            ToClient::Refused(refused) if is_unreadable(refused) => self.on_older(server),
            // A monitor's key, which no server accepts.
            ToClient::Refused(refused) if refused.reason == Refusal::Malformed => {
                self.questions.fail_all(|| OutcomeError::Forbidden);
                self.responder.iter_mut().for_each(|it| it.refused.insert(server));
            }
            _ => {}
        }
    }

    fn on_older(&mut self, server: ServerId) {
        self.older.insert(server);
        if self.is_majority(self.older) {
            self.questions.fail_all(|| OutcomeError::Unsupported);
            // Only a responder keeps hearing all servers, and so learns of their upgrade.
            if self.responder.is_none() {
                self.older = ServerSet::EMPTY;
            }
        }
    }

    fn on_relay(&mut self, now: LocalTime, server: ServerId, message: &Relay<'_>) {
        self.older.remove(server);
        match (message.verb, self.responder.as_mut().filter(|it| it.id == message.subject.participant)) {
            (Verb::Outcome | Verb::Forbidden | Verb::Lost | Verb::Unattended, _) => {
                self.questions.on_reply(now, server, message)
            }
            (Verb::Ask, Some(responder)) => responder.on_question(now, server, message, &mut self.outbox),
            (Verb::MayNotAct, Some(responder)) => responder.refused.insert(server),
            (Verb::Listen, Some(responder)) => {
                responder.refused.remove(server);
                responder.silence = Span::default();
            }
            (_, None) => {}
        }
    }
}

/// The socket, for `poll` or `epoll`: see [`Outcomes::sleep_max`].
impl AsFd for Outcomes {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.link.as_fd()
    }
}
