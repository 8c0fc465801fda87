//! Participants: each follows its sequence through a [`Subscription`], saves its bookmark, and acknowledges.
//!
//! **Their faults.** They stay away for long, and are stopped or killed. One that is told that it has missed
//! transactions goes on after the gap. One whose sequence has begun again (`participant_ttl`) gives up.
use ordain_client::{Batch, Bookmark, CursorOptions, Position, Subscription, SubscriptionError};
use ordain_types::{ParticipantSeq, ServerId, Span};
use ordain_wire::client::ToServer;
use ordain_wire::command::Change;
use ordain_wire::data::backlog::Action;
use ordain_wire::data::cursor::CursorId;

use super::operators::Call;
use super::{Process, Program, World};
use crate::check::told::Asked;
use crate::check::{Broken, hold};
use crate::model::Model;
use crate::model::data::owner;
use crate::world::crashes::Exit;

/// A reader of one participant's sequence, or of the whole order.
pub(super) struct Subscriber {
    id: Option<u32>,
    cursor: CursorId,
    /// How many entries were in the order when this process began.
    began: u64,
    pub(super) feed: Option<Subscription>,
    saved: Bookmark,
    /// What this process has acknowledged, and what it was told is in force.
    acknowledged: u64,
    confirmed: u64,
    /// How far this process or its cursor was at its start, and whether the cursor has passed that before the process's
    /// first acknowledgement.
    opened_at: u64,
    was_overtaken: bool,
    server: Option<ServerId>,
}

impl Subscriber {
    const fn seq(&self) -> u64 {
        self.saved.position().seq.get()
    }

    fn has_given_up(&self, model: &Model) -> bool {
        self.id.is_some_and(|id| model.was_forgotten(id))
    }

    pub(super) fn is_done(&self, model: &Model) -> bool {
        // An unregistered participant goes on reading, and nothing can confirm its acknowledgements.
        let is_unregistered = !self.cursor.is_named() && !model.data.cursors.contains_key(&self.cursor);
        let is_settled = self.confirmed == self.acknowledged || is_unregistered;
        self.has_given_up(model) || (self.seq() == model.last_of(self.id) && is_settled)
    }
}

impl std::fmt::Debug for Subscriber {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { cursor, acknowledged, confirmed, .. } = self;
        let server = self.feed.as_ref().map(Subscription::server);
        write!(f, "{cursor} at {} of server {server:?}, {confirmed} of {acknowledged} confirmed", self.seq())
    }
}

impl World {
    pub(in crate::world) fn add_subscriber(&mut self, cursor: CursorId) {
        let at = self.rng.u64(0..self.span_ns());
        self.add_subscriber_at(cursor, at);
    }

    pub(in crate::world) fn add_subscriber_at(&mut self, cursor: CursorId, at: u64) {
        let subscriber = Subscriber {
            id: owner(&cursor),
            cursor,
            began: 0,
            feed: None,
            saved: Bookmark::START,
            acknowledged: 0,
            confirmed: 0,
            opened_at: 0,
            was_overtaken: false,
            server: None,
        };
        self.add_user("subscriber", Program::Subscriber(Box::new(subscriber)), at);
    }

    /// The last number of its sequence that a participant has applied.
    pub(super) fn applied(&self, id: u32) -> u64 {
        let seq = |program: &Program| match program {
            Program::Subscriber(subscriber) if subscriber.id == Some(id) => Some(subscriber.seq()),
            _ => None,
        };
        self.users.programs().find_map(seq).unwrap_or(0)
    }

    /// Starts a process, which knows only the bookmark that its predecessor has saved.
    fn start_subscriber(&mut self, process: &mut Process, subscriber: &mut Subscriber) {
        self.bind(process);
        let saved = subscriber.saved.to_string().parse().expect("a bookmark can be read");
        let feed = process.host.run(|| process.connector.subscribe_at(subscriber.cursor, saved));
        subscriber.began = self.checks.model.delivered;
        subscriber.feed = Some(feed.expect("the bookmark is its own"));
        subscriber.acknowledged = 0;
        subscriber.confirmed = 0;
        let cursor = self.checks.model.data.cursors.get(&subscriber.cursor);
        subscriber.opened_at = saved.position().seq.get().max(cursor.map_or(0, |cursor| cursor.acked));
        subscriber.was_overtaken = false;
        subscriber.server = None;
    }

    /// Returns when its next step is due.
    pub(super) fn step_subscriber(
        &mut self,
        process: &mut Process,
        subscriber: &mut Subscriber,
    ) -> Result<u64, Broken> {
        if subscriber.has_given_up(&self.checks.model) {
            return Ok(u64::MAX);
        }
        let Some(feed) = &mut subscriber.feed else {
            self.start_subscriber(process, subscriber);
            return Ok(self.now);
        };
        let most = self.rng.usize(1..=32);
        let mut ends_process = self.is_unlucky_in_step(100);
        match process.host.run(|| feed.next_batch(most, Span::default())) {
            Ok(batch) => self.apply(process, subscriber, &batch)?,
            Err(SubscriptionError::Gone { next, oldest }) => {
                self.checks.told_gone(
                    subscriber.id,
                    subscriber.saved.position().seq.get(),
                    next.get()..oldest.get(),
                )?;
                self.check_gone(subscriber.id, next.get()..oldest.get(), process.started_at)?;
                subscriber.saved =
                    Position::new(feed.position().instance, ParticipantSeq::new(oldest.get() - 1)).into();
                self.tally.gaps_reported += 1;
                ends_process = true;
            }
            Err(SubscriptionError::NoCursor(id)) if id == subscriber.cursor && id.is_named() => {
                self.checks.told_registered(subscriber.began, Asked::One(id), &[])?;
                if self.is_unlucky(2) {
                    self.add_call(
                        Call::Add(id, CursorOptions::default().with_after(subscriber.saved.position().seq)),
                        self.now + 1,
                    );
                }
                ends_process = true;
            }
            Err(SubscriptionError::NoCursor(id) | SubscriptionError::CursorNameNeeded(id))
                if id == subscriber.cursor =>
            {
                self.checks.told_registered(subscriber.began, Asked::One(id), &[])?;
            }
            Err(SubscriptionError::SharedCursor(id)) if id == subscriber.cursor => {
                let is_rival = |other: &Program| matches!(other, Program::Subscriber(other) if other.cursor == id);
                let has_rival = self.users.programs().any(is_rival);
                // An operator's acknowledgement also moves the cursor, and so does adding it again.
                let was_moved_ahead = self.checks.told_acknowledged(id, subscriber.acknowledged + 1).is_ok();
                let has_cause = has_rival || was_moved_ahead || std::mem::take(&mut subscriber.was_overtaken);
                hold!(has_cause, "I22", "{subscriber:?} is told of a rival, but has none");
            }
            Err(error) => hold!(false, "I21", "the subscriber {subscriber:?} is told: {error}"),
        }
        if ends_process {
            process.close(subscriber.feed.take(), Exit::draw(&mut self.rng));
            self.tally.client_restarts += 1;
        }
        self.transmit(process, |_, message| {
            if let ToServer::Backlog(backlog) = message.content
                && let Action::Change(Change::Ack { seq }) = backlog.action
            {
                let is_own = backlog.subject() == subscriber.cursor && seq.get() <= subscriber.acknowledged;
                hold!(is_own, "I22", "{seq} is acknowledged for the subscriber {subscriber:?}");
            }
            Ok(())
        })?;
        if self.is_unlucky_in_step(24) {
            process.away_until = self.now + self.rng.u64(0..self.span_ns());
        }
        let sleep = subscriber.feed.as_ref().map_or(0, |feed| process.host.run(|| feed.sleep_max().as_nanos()));
        Ok(process.when(process.host.monotonic.plus(Span::new(u64::try_from(sleep).unwrap_or(u64::MAX)))))
    }

    /// Checks a batch, saves its bookmark, and mostly acknowledges it.
    fn apply(&mut self, process: &mut Process, subscriber: &mut Subscriber, batch: &Batch) -> Result<(), Broken> {
        self.checks.told_batch(subscriber.id, subscriber.seq(), batch)?;
        if let Some(id) = subscriber.id
            && !batch.is_empty()
        {
            self.read_at_any_member(id, subscriber.seq() + 1)?;
        }
        self.tally.read += batch.len() as u64;
        let ledger = self.servers[subscriber.server.unwrap_or_default().index()].replica.ledger();
        self.tally.read_past_retention += batch.iter().filter(|tx| tx.order < ledger.retained_from()).count() as u64;
        subscriber.saved = batch.bookmark();
        let seq = subscriber.seq();
        let Some(feed) = &mut subscriber.feed else { return Ok(()) };
        if let Some(server) = feed.server() {
            self.tally.failovers += u64::from(subscriber.server.is_some_and(|before| before != server));
            subscriber.server = Some(server);
        }
        if subscriber.confirmed < subscriber.acknowledged && feed.is_acked() {
            subscriber.confirmed = subscriber.acknowledged;
            self.checks.told_acknowledged(subscriber.cursor, subscriber.confirmed)?;
            self.tally.acks_confirmed += 1;
        }
        let may_have_cursor = subscriber.cursor != CursorId::unnamed(None);
        if may_have_cursor && (feed.is_ack_due() || (!batch.is_empty() && !self.is_unlucky(3))) {
            if subscriber.acknowledged == 0 {
                // A subscription reports that only once it acknowledges, and may have caught up by then.
                let next = subscriber.opened_at + 1;
                subscriber.was_overtaken = self.checks.told_acknowledged(subscriber.cursor, next).is_ok();
            }
            let taken = process.host.run(|| feed.acknowledge(subscriber.saved));
            hold!(taken.is_ok(), "I22", "the bookmark of a batch cannot be acknowledged: {taken:?}");
            subscriber.acknowledged = seq;
        }
        Ok(())
    }

    /// I15 holds at every member, not only at those that subscribers choose.
    fn read_at_any_member(&mut self, id: u32, from: u64) -> Result<(), Broken> {
        let at = self.rng.usize(0..self.servers.len());
        let most = self.rng.usize(1..=32);
        let server = &self.servers[at];
        if !server.dead && server.replica.is_member() {
            self.checks.read(at, server.replica.ledger(), id, from, most)?;
        }
        Ok(())
    }
}
