//! Brings a store that has followed no decision to where the ledger takes over (R-OLD-VOTES). It gives the messages and
//! calls to `ordain_service::old_votes`, and sends the hello and the vetoes.
//!
//! **Why the hello is late.** It is sent once the earlier messages are read, so none is needed if a peer has sent one.
//! **Limits**: one message is in flight.
use std::collections::VecDeque;
use std::os::fd::AsFd as _;

use ordain_os::{clock, poll};
use ordain_service::old_votes::{Checkpoint, Followed, Follower, Found, OldPosition, OldVeto, Search};
use ordain_service::{Program, Store, VotePosition};
use ordain_session::sans_io::Ask;
use ordain_types::{Instance, LocalTime, NodeId, ParticipantSeq, Participants, Span};
use ordain_wire::command::BacklogState;
use ordain_wire::data::voting::Message;

use super::decisions::read_retained;
use super::error::ServeError;
use super::settings::Settings;
use super::voter::random_id;
use crate::subscription::batch::Batch;
use crate::subscription::blocking::Subscription;
use crate::subscription::bookmark::Position;
use crate::subscription::error::SubscriptionError;
use crate::tx_host::client::Client;
use crate::tx_host::error::OrderError;
use crate::tx_host::options::Options;
use crate::tx_host::send_error::SendError;
use crate::warnings::Warnings;

/// The most calls or messages that are taken at once, and the time after which a batch gets no further call.
const BATCH_MAX: usize = 1_000;
const BATCH_TIME: Span = Span::millis(100);
/// The pause after a message was refused.
const RETRY_AFTER: Span = Span::millis(50);

/// What a turn has done.
pub(super) enum Upgrading {
    Committed(usize),
    Waiting,
    Done(VotePosition),
}

/// The steps, in their order.
#[derive(Debug)]
enum Step {
    Search(Box<Search>),
    /// With the subscription to the calls. That first brings the store's last calls again, and is then replaced.
    Follow {
        follower: Box<Follower>,
        calls: Box<Subscription>,
        is_recalling: bool,
    },
    /// Waits until all messages are in the order.
    Flush(VotePosition),
}

#[derive(Debug)]
pub(super) struct Upgrade {
    step: Step,
    instance: Instance,
    /// The store and the vote cursor at the start.
    stored: OldPosition,
    cursor: BacklogState,
    votes: Subscription,
    sender: Sender,
}

impl Upgrade {
    pub(super) fn open(
        settings: &Settings,
        instance: Instance,
        votes: &BacklogState,
        store: &mut dyn Store,
    ) -> Result<Self, ServeError> {
        let stored = OldPosition::read(store)?;
        // After a restore, the store's number may lie beyond the sequence.
        let after = stored.compared.min(votes.acked);
        Ok(Self {
            step: Step::Search(Box::new(Search::new(settings.options.service, stored, after, votes.last))),
            instance,
            stored,
            cursor: *votes,
            votes: read_retained(&settings.connector_to(instance), votes.id, after)?,
            sender: Sender::open(settings, instance, votes)?,
        })
    }

    /// Goes as far as it can without waiting, but commits at most one batch.
    pub(super) fn turn(&mut self, settings: &Settings, program: &mut dyn Program) -> Result<Upgrading, ServeError> {
        self.search(settings)?;
        self.recall(settings)?;
        // The caller must hear of a commit, so nothing that could fail follows it.
        if let Some(count) = self.follow(settings, program)? {
            return Ok(Upgrading::Committed(count));
        }
        self.sender.drive(settings)?;
        Ok(match self.step {
            Step::Flush(position) if self.sender.outbox.is_empty() => Upgrading::Done(position),
            _ => Upgrading::Waiting,
        })
    }

    fn search(&mut self, settings: &Settings) -> Result<(), ServeError> {
        let Step::Search(search) = &mut self.step else { return Ok(()) };
        let batch = take(&mut self.votes, self.instance)?;
        match search.read(&batch).map_err(|stop| ServeError::of_stop(stop, settings))? {
            Found::NotYet => {}
            Found::TooLate => {
                let start = ParticipantSeq::default();
                **search = Search::new(settings.options.service, self.stored, start, self.cursor.last);
                self.votes = read_retained(&settings.connector_to(self.instance), self.cursor.id, start)?;
            }
            Found::AsksLedger => self.sender.say_hello(),
            Found::Start(checkpoint) => self.begin_at(settings, checkpoint)?,
            Found::Upgraded(position) => self.step = Step::Flush(position),
        }
        Ok(())
    }

    fn begin_at(&mut self, settings: &Settings, checkpoint: Checkpoint) -> Result<(), ServeError> {
        let connector = settings.connector_to(self.instance);
        let service = settings.options.service;
        let follower = Follower::new(service, self.stored, checkpoint, settings.options.trust_through);
        self.votes =
            connector.subscribe_at(self.cursor.cursor, Position::new(self.instance, checkpoint.read).into())?;
        let calls = Box::new(read_retained(&connector, service, follower.recalls_after())?);
        self.step = Step::Follow { follower: Box::new(follower), calls, is_recalling: true };
        Ok(())
    }

    fn recall(&mut self, settings: &Settings) -> Result<(), ServeError> {
        let Step::Follow { follower, calls, is_recalling: is_recalling @ true } = &mut self.step else { return Ok(()) };
        let applied = Position::new(self.instance, self.stored.bookmark.position().seq);
        if calls.position().seq < applied.seq {
            follower.recall(&take(calls, self.instance)?);
        }
        if calls.position().seq >= applied.seq {
            // The start has checked the bookmark in this instance. From there on, no call may be skipped.
            **calls = settings.connector_to(self.instance).subscribe_at(settings.cursor, applied.into())?;
            *is_recalling = false;
        }
        Ok(())
    }

    /// Lets the follower take a step. Returns the number of calls that it has committed, unless it has to wait.
    fn follow(&mut self, settings: &Settings, program: &mut dyn Program) -> Result<Option<usize>, ServeError> {
        self.votes.keep_up()?;
        let Step::Follow { follower, calls, is_recalling: false } = &mut self.step else { return Ok(None) };
        calls.keep_up()?;
        let (applied, read) = follower.needs_after();
        calls.acknowledge(Position::new(self.instance, applied).into())?;
        // Until the ledger has skipped their calls, the old votes are freed only to make room.
        if self.sender.is_full {
            self.votes.acknowledge(Position::new(self.instance, read).into())?;
        }
        if follower.wants_messages() {
            if self.votes.position().seq >= self.cursor.last {
                self.sender.say_hello();
            }
            match take(&mut self.votes, self.instance) {
                Ok(messages) => follower.add_messages(&messages),
                // No cursor has kept the messages from which it has begun. A new search tells whether it needs them.
                Err(SubscriptionError::Gone { .. }) => {
                    *self = Self::open(settings, self.instance, &self.cursor, program.store())?;
                    return Ok(None);
                }
                Err(error) => return Err(error.into()),
            }
        }
        if follower.wants_calls() {
            follower.add_calls(take(calls, self.instance)?);
        }
        let until = clock::monotonic().plus(BATCH_TIME);
        let followed = follower.step(program, &|| clock::monotonic() < until);
        for veto in follower.take_vetoes() {
            self.sender.veto(&veto);
        }
        match followed.map_err(|stop| ServeError::of_stop(stop, settings))? {
            Followed::Committed(count) => return Ok(Some(count)),
            Followed::Waiting => {}
            Followed::Ended(position) => {
                // The replica's own subscription repeats the acknowledgement.
                calls.abandon();
                self.step = Step::Flush(position);
            }
        }
        Ok(None)
    }

    /// Waits until the next turn has something to do, or until `until`.
    pub(super) fn sleep(&self, until: LocalTime) -> Result<(), ServeError> {
        let (wants_messages, calls) = match &self.step {
            Step::Search(_) => (true, None),
            Step::Follow { follower, calls, is_recalling } => {
                if calls.is_ready() && (*is_recalling || follower.wants_calls()) {
                    return Ok(());
                }
                (!is_recalling && follower.wants_messages(), Some(&**calls))
            }
            Step::Flush(_) => (false, None),
        };
        if !(wants_messages && self.votes.is_ready()) {
            let calls = calls.unwrap_or(&self.votes);
            let until = until.min(self.votes.due()).min(calls.due()).min(self.sender.due());
            poll::any_readable([self.votes.as_fd(), calls.as_fd(), self.sender.client.as_fd()], until)?;
        }
        Ok(())
    }
}

/// Whatever follows sends the acknowledgements and messages again.
impl Drop for Upgrade {
    fn drop(&mut self) {
        self.votes.abandon();
        if let Step::Follow { calls, .. } = &mut self.step {
            calls.abandon();
        }
        drop(self.sender.client.drain(Span::default()));
    }
}

/// The transactions that have arrived, unless a restore has put the subscription into another instance.
fn take(subscription: &mut Subscription, instance: Instance) -> Result<Batch, SubscriptionError> {
    let batch = subscription.next_batch(BATCH_MAX, Span::default())?;
    match batch.position().instance {
        running if running == instance => Ok(batch),
        running => Err(SubscriptionError::OtherInstance { expected: instance, running }),
    }
}

/// Gets messages into the vote sequence, one after the other.
#[derive(Debug)]
struct Sender {
    client: Client,
    instance: Instance,
    sequence: NodeId,
    /// A message stays here until it has its place.
    outbox: VecDeque<Vec<u8>>,
    has_said_hello: bool,
    /// When to send the first of them; never while that is in flight.
    send_at: LocalTime,
    refused_since: Option<LocalTime>,
    warnings: Warnings,
    /// A message was refused, since the votes fill their backlog.
    is_full: bool,
}

impl Sender {
    fn open(settings: &Settings, instance: Instance, votes: &BacklogState) -> Result<Self, ServeError> {
        let connector = settings.connector_to(instance);
        let options = Options { in_flight_max: 16, ..Options::default() };
        let mut client = connector.client(options).map_err(|error| ServeError::Vote(OrderError::from(error).into()))?;
        // A veto names its call by number, which a restore may give to another call.
        client.tie_to_history();
        Ok(Self {
            client,
            instance,
            sequence: votes.id,
            outbox: VecDeque::new(),
            has_said_hello: false,
            send_at: LocalTime::default(),
            refused_since: None,
            warnings: connector.warnings,
            is_full: false,
        })
    }

    fn say_hello(&mut self) {
        if !std::mem::replace(&mut self.has_said_hello, true) {
            // It has no name, so that no replica takes it for a namesake's. The replica sends its own hello later.
            self.add(Message::Hello { replica: "", process: 0 });
        }
    }

    fn veto(&mut self, veto: &OldVeto) {
        let ids: Vec<_> = veto.participants.iter().map(|id| id.get().to_le_bytes()).collect();
        let participants = Participants::held(&ids);
        self.add(Message::Veto { call: veto.call, order: veto.order, participants, reason: &veto.reason });
    }

    fn add(&mut self, message: Message<'_>) {
        let mut bytes = Vec::new();
        message.write(&mut bytes);
        self.outbox.push_back(bytes);
    }

    fn due(&self) -> LocalTime {
        let can_send = !self.outbox.is_empty() && self.client.instance() == self.instance;
        self.client.deadline().min(if can_send { self.send_at } else { LocalTime::NEVER })
    }

    /// Handles the answer to the message in flight, and sends the next one if that is due.
    fn drive(&mut self, settings: &Settings) -> Result<(), ServeError> {
        self.client.drive()?;
        let now = clock::monotonic();
        match self.client.next_sent().map(|sent| sent.result) {
            Some(Ok(_)) => {
                self.outbox.pop_front();
                self.send_at = now;
                self.refused_since = None;
            }
            Some(Err(error)) => self.on_failure(error, settings, now)?,
            None => {}
        }
        if let Some(message) = self.outbox.front()
            && now >= self.send_at
            && self.client.instance() == self.instance
        {
            self.send_at = LocalTime::NEVER;
            let ask = Ask { tx: random_id(), participants: &[self.sequence], depth: 0, user: 0 };
            if let Err(error) = self.client.try_send(&ask, message) {
                self.on_failure(error, settings, now)?;
            }
            self.client.flush();
        }
        Ok(())
    }

    /// After a restore the message fails again and again, until the start hears of that restore and begins anew.
    fn on_failure(&mut self, error: SendError, settings: &Settings, now: LocalTime) -> Result<(), ServeError> {
        if matches!(error, SendError::Forbidden | SendError::OtherRole(_) | SendError::RolesFull) {
            return Err(ServeError::Vote(error));
        }
        self.send_at = now.plus(RETRY_AFTER);
        self.is_full |= matches!(error, SendError::Backlogged(id) if id == self.sequence);
        let since = *self.refused_since.get_or_insert(now);
        if self.warnings.is_due(now.since(since)) {
            settings.warn(format_args!("waiting to start, because the replica cannot vote yet: {error}"));
        }
        Ok(())
    }
}
