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
use ordain_types::{Instance, LocalTime, ParticipantSeq, Participants, Span, mutate};
use ordain_wire::command::BacklogState;
use ordain_wire::data::voting::Message;

use super::cursors::Cursors;
use super::decisions::read_retained;
use super::error::ServeError;
use super::sender::{Fate, Sender};
use super::settings::Settings;
use crate::subscription::batch::Batch;
use crate::subscription::blocking::Subscription;
use crate::subscription::bookmark::Position;
use crate::subscription::error::SubscriptionError;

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
    outbox: Outbox,
    /// The messages from which it has begun have left retention, since no cursor has kept them.
    has_lost_votes: bool,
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
            outbox: Outbox::new(Sender::open(settings, instance, votes.id)?),
            has_lost_votes: false,
        })
    }

    /// Whether it cannot go on from what it has read. A new search tells what the store still needs.
    pub(super) fn is_outdated(&self) -> bool {
        let has_other_history = |subscription: &Subscription| subscription.position().instance != self.instance;
        self.has_lost_votes
            || self.outbox.sender.has_lost_history
            || has_other_history(&self.votes)
            || matches!(&self.step, Step::Follow { calls, .. } if has_other_history(calls))
    }

    /// Goes as far as it can without waiting, but commits at most one batch.
    pub(super) fn turn(
        &mut self,
        settings: &Settings,
        cursors: &mut Cursors,
        program: &mut dyn Program,
    ) -> Result<Upgrading, ServeError> {
        self.search(settings)?;
        self.recall(settings)?;
        // The caller must hear of a commit, so nothing that could fail follows it.
        if let Some(count) = self.follow(settings, program)? {
            return Ok(Upgrading::Committed(count));
        }
        let now = clock::monotonic();
        self.outbox.drive(settings, now)?;
        if matches!(self.outbox.sender.last_fate, Some(Fate::TooLong | Fate::NoRoom)) {
            cursors.raise_quota_of_votes(now)?;
        }
        Ok(match self.step {
            Step::Flush(position) if self.outbox.messages.is_empty() => Upgrading::Done(position),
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
            Found::AsksLedger => self.outbox.say_hello(),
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
        if self.outbox.has_lacked_room {
            self.votes.acknowledge(Position::new(self.instance, read).into())?;
        }
        if follower.wants_messages() {
            if self.votes.position().seq >= self.cursor.last {
                self.outbox.say_hello();
            }
            match take(&mut self.votes, self.instance) {
                Ok(messages) => follower.add_messages(&messages),
                Err(SubscriptionError::Gone { .. }) => {
                    mutate!(RepeatStart => return Err(ServeError::VotesGone));
                    self.has_lost_votes = true;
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
            self.outbox.veto(&veto);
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
            let until = until.min(self.votes.due()).min(calls.due()).min(self.outbox.due());
            poll::any_readable([self.votes.as_fd(), calls.as_fd(), self.outbox.sender.as_fd()], until)?;
        }
        Ok(())
    }
}

/// Whatever follows sends the acknowledgements again.
impl Drop for Upgrade {
    fn drop(&mut self) {
        self.votes.abandon();
        if let Step::Follow { calls, .. } = &mut self.step {
            calls.abandon();
        }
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

/// Sends messages one after the other, and each until it has its place.
#[derive(Debug)]
struct Outbox {
    sender: Sender,
    messages: VecDeque<Vec<u8>>,
    has_said_hello: bool,
    /// When to send the first of them; never while that is in flight.
    send_at: LocalTime,
    /// The votes have filled their backlog.
    has_lacked_room: bool,
}

impl Outbox {
    fn new(sender: Sender) -> Self {
        Self {
            sender,
            messages: VecDeque::new(),
            has_said_hello: false,
            send_at: LocalTime::default(),
            has_lacked_room: false,
        }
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
        self.messages.push_back(bytes);
    }

    fn due(&self) -> LocalTime {
        let can_send = !self.messages.is_empty() && self.sender.is_ready();
        self.sender.due().min(if can_send { self.send_at } else { LocalTime::NEVER })
    }

    /// Handles the answer to the message in flight, and sends the next one if that is due.
    fn drive(&mut self, settings: &Settings, now: LocalTime) -> Result<(), ServeError> {
        let answered = self.sender.drive(settings, now);
        self.on_answer(answered, now)?;
        if let Some(message) = self.messages.front()
            && now >= self.send_at
            && self.sender.is_ready()
        {
            self.send_at = LocalTime::NEVER;
            let answered = self.sender.send(settings, message, now);
            self.on_answer(answered, now)?;
        }
        Ok(())
    }

    fn on_answer(&mut self, answered: Result<Option<Fate>, ServeError>, now: LocalTime) -> Result<(), ServeError> {
        match answered {
            Ok(None) => {}
            Ok(Some(Fate::Ordered)) => {
                self.messages.pop_front();
                self.send_at = now;
            }
            // The program may poll again after an error, once the operator has granted a right.
            Ok(Some(_)) | Err(ServeError::Vote(_)) => self.send_at = now.plus(RETRY_AFTER),
            Err(_) => {}
        }
        self.has_lacked_room |= matches!(answered, Ok(Some(Fate::NoRoom)));
        answered.map(drop)
    }
}
