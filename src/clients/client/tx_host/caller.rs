//! [`Caller`]: the results of calls, for a program that drives a [`Machine`] over sockets of its own.
//!
//! It uses the same messages as [`Client::call`](crate::Client::call), on the sockets of the requests.
use ordain_session::sans_io::Event;
use ordain_session::sans_io::Machine;
use ordain_session::shared::outcome_error::OutcomeError;
use ordain_session::shared::ticket::Ticket;
use ordain_types::{LocalTime, ServerId};

use crate::outcomes::sides::Sides;

/// The open questions for the results of one machine's calls.
#[derive(Debug)]
pub struct Caller(Sides);

impl Caller {
    /// A caller in a cluster of so many servers.
    #[must_use]
    pub fn new(servers: usize) -> Self {
        Self(Sides::new(servers, None))
    }

    /// Takes the place of [`Machine::receive`].
    pub fn receive(
        &mut self,
        machine: &mut Machine,
        now: LocalTime,
        server: ServerId,
        datagram: &[u8],
        sink: &mut impl FnMut(Event<'_>),
    ) {
        let sides = &mut self.0;
        machine.receive_all(now, server, datagram, sink, &mut |instance, relay| {
            sides.on_message(now, server, instance, relay);
        });
    }

    /// Begins to wait for the result of a call that has got its place. Returns the id of the question.
    ///
    /// # Errors
    /// If too many questions are open.
    pub fn ask(
        &mut self,
        machine: &Machine,
        now: LocalTime,
        deadline: LocalTime,
        ticket: Ticket,
        has_data: bool,
    ) -> Result<u32, OutcomeError> {
        let sides = &mut self.0;
        sides.questions.begin_in(machine.instance());
        sides.questions.ask_for_call(now, deadline, ticket, has_data, &mut sides.outbox)
    }

    /// Queues the questions that are due, and ends those whose time is up.
    pub fn tick(&mut self, now: LocalTime) {
        self.0.questions.poll(now, &mut self.0.outbox);
    }

    /// The id and the result of a question that has ended.
    pub fn next_result(&mut self) -> Option<(u32, Result<Vec<u8>, OutcomeError>)> {
        self.0.questions.table.collect_next().map(|(id, answer)| (id, answer.outcome))
    }

    /// When it has something to do.
    #[must_use]
    pub fn deadline(&self) -> LocalTime {
        if self.output().is_some() { LocalTime::default() } else { self.0.questions.due() }
    }

    /// A server for which [`Caller::fill`] has a datagram.
    #[must_use]
    pub fn output(&self) -> Option<ServerId> {
        self.0.outbox.next_server()
    }

    /// Whether that datagram must not be batched with others.
    #[must_use]
    pub fn sends_alone(&self, now: LocalTime) -> bool {
        !self.0.outbox.is_bulk(now)
    }

    /// Writes that datagram, and returns its length.
    pub fn fill(&mut self, machine: &mut Machine, now: LocalTime, server: ServerId, buf: &mut [u8]) -> usize {
        machine.fill_relays(now, server, &mut self.0.outbox, buf)
    }
}
