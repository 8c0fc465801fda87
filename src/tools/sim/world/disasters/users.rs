//! The programs that live through a disaster, as the manual says, and the checks of what they are told (I30).
//!
//! **Their faults.** They are killed, and stay away for so long that the new history overtakes the old one.
use std::collections::BTreeMap;

use ordain_client::{
    Ask, Bookmark, Client, Options, OrderError, RetryToken, SendError, Sent, SubmitError, Subscription,
    SubscriptionError,
};
use ordain_types::{DATA_MAX, NodeId, OrderNo, Span, TxId};
use ordain_wire::history::Landmark;

use super::{Disasters, Order, REGISTERED, sequence};
use crate::check::{Broken, hold};
use crate::cluster::{BOOT_NS, LONG_DATA_MOST, MS, UserHost, WAKE_NS};

const IDS: [NodeId; 2] = [REGISTERED, NodeId::new(2)];

pub(super) struct User {
    pub(super) host: UserHost,
    program: Program,
}

enum Program {
    Sender(Box<Sender>),
    Participant(Box<Participant>),
}

#[derive(Default)]
struct Sender {
    client: Option<Client>,
    /// The places that this process has got since it was last told of a loss.
    places: BTreeMap<OrderNo, TxId>,
    /// The transactions whose tokens it has saved, and the first place of each.
    saved: BTreeMap<TxId, (RetryToken, Option<OrderNo>)>,
}

#[derive(Default)]
struct Participant {
    id: Option<NodeId>,
    feed: Option<Subscription>,
    /// How many restores there had been when that was opened.
    opened_in: u64,
    /// Its database.
    applied: Vec<(Landmark, Bookmark)>,
}

impl Participant {
    fn landmarks(&self) -> impl Iterator<Item = Landmark> {
        self.applied.iter().map(|(landmark, _)| *landmark)
    }

    /// Whether all that it has applied is of this history.
    fn is_within(&self, order: &Order) -> bool {
        self.landmarks().eq(sequence(order, self.id).take(self.applied.len()))
    }
}

impl User {
    pub(super) fn all(rng: &mut fastrand::Rng) -> Vec<Self> {
        let participant = |id| Program::Participant(Box::new(Participant { id, ..Participant::default() }));
        let programs = [Some(IDS[0]), Some(IDS[1]), None].map(participant).into_iter();
        let senders = [(); 2].map(|()| Program::Sender(Box::default()));
        let speed = 1;
        let mut users = Vec::new();
        for program in programs.chain(senders) {
            let mut host = UserHost::new(users.len(), rng.u64(..), speed);
            host.wake(0);
            users.push(Self { host, program });
        }
        users
    }

    /// Ends its process. The next one goes on from what this has saved.
    pub(super) fn kill(&mut self, now: u64) {
        match &mut self.program {
            Program::Sender(sender) => {
                self.host.discard(sender.client.take());
                sender.places.clear();
            }
            Program::Participant(participant) => self.host.discard(participant.feed.take()),
        }
        self.host.wake(now);
    }

    pub(super) fn is_done(&self, order: &Order) -> bool {
        match &self.program {
            Program::Sender(sender) => sender.client.as_ref().is_none_or(|client| client.in_flight() == 0),
            Program::Participant(participant) => {
                participant.feed.as_ref().is_some_and(Subscription::is_acked)
                    && participant.landmarks().eq(sequence(order, participant.id))
            }
        }
    }
}

impl Drop for User {
    fn drop(&mut self) {
        self.kill(0);
    }
}

impl std::fmt::Debug for User {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.program {
            Program::Sender(it) => write!(f, "{:?} in flight", it.client.as_ref().map(Client::in_flight)),
            Program::Participant(it) => write!(f, "{:?}", it.feed.as_ref().map(|it| (it.bookmark(), it.is_acked()))),
        }
    }
}

impl Disasters {
    pub(super) fn step_user(&mut self, user: &mut User) -> Result<(), Broken> {
        let now = self.cluster.now;
        if user.host.wake_at > now {
            return Ok(());
        }
        let sleep = user.host.run(now, || match &mut user.program {
            Program::Sender(it) => self.step_sender(it),
            Program::Participant(it) => self.step_participant(it),
        })?;
        user.host.transmit(&mut self.cluster);
        user.host.wake_at = now.saturating_add(sleep.max(WAKE_NS));
        // Now and then a user crashes, or goes away for a while when the servers are stopped.
        match self.rng.u32(0..200) {
            0 if !self.is_healed => user.kill(now),
            1..10 if self.cluster.servers().next().is_none() => user.host.pause(now + self.rng.u64(0..500 * MS)),
            _ => {}
        }
        Ok(())
    }

    /// Applies one batch, or undoes what the participant is told is lost. Returns how long it sleeps.
    fn step_participant(&mut self, participant: &mut Participant) -> Result<u64, Broken> {
        let saved = participant.applied.last().map_or(Bookmark::START, |(_, bookmark)| *bookmark);
        let feed = participant.feed.get_or_insert_with(|| {
            participant.opened_in = self.tally.restores;
            let saved = saved.to_string().parse().expect("a bookmark can be read");
            self.cluster.connector("user").subscribe(participant.id, saved).expect("the bookmark is its own")
        });
        let read = feed.next_batch(self.rng.usize(1..8), Span::default());
        // Only a registered participant has a cursor to acknowledge on.
        let read = read.and_then(|batch| match participant.id {
            Some(REGISTERED) => feed.acknowledge(batch.bookmark()).map(|()| batch),
            _ => Ok(batch),
        });
        let sleep = u64::try_from(feed.sleep_max().as_nanos()).unwrap_or(u64::MAX);
        let kept_through = match read {
            Ok(batch) if batch.is_empty() => return Ok(sleep),
            Ok(batch) => {
                for tx in batch.iter() {
                    hold!(tx.data == content(tx.tx).1, "I14", "{tx:?} has data that nobody has sent");
                    let landmark = Landmark::of(tx.order, tx.ts, tx.tx);
                    participant.applied.push((landmark, tx.bookmark()));
                    if participant.id == Some(REGISTERED) {
                        self.applied.push(landmark);
                    }
                }
                let is_of_one_history = participant.is_within(&self.cluster.order)
                    || self.ended.iter().any(|order| participant.is_within(order));
                hold!(is_of_one_history, "I30", "after {saved}, a participant gets {batch:?} of another history");
                return Ok(sleep);
            }
            Err(SubscriptionError::BeyondCut { cut, .. }) => cut.order,
            Err(SubscriptionError::RolledBack { seen, .. }) if self.tally.rollbacks > 0 => OrderNo::new(seen.get() - 1),
            // A subscription names what it has fetched, which may be more than was taken. Only a bookmark must be
            // accepted.
            Err(SubscriptionError::OtherInstance { .. })
                if self.has_branches
                    && participant.opened_in < self.tally.restores
                    && participant.is_within(&self.cluster.order) =>
            {
                participant.feed = None;
                return Ok(0);
            }
            // No cut is told, so it undoes one transaction and tries again.
            Err(SubscriptionError::OtherInstance { .. }) if self.has_branches => {
                OrderNo::new(participant.landmarks().last().map_or(0, |last| last.order.get() - 1))
            }
            // The participant is registered some time after a start, and a restore may lose that. Reading goes on.
            Err(SubscriptionError::NoCursor(id)) if id == REGISTERED.into() => return Ok(0),
            Err(error) => return Err(Broken { rule: "I30", what: format!("{saved} is told: {error}") }),
        };
        hold!(
            !participant.is_within(&self.cluster.order),
            "I30",
            "{saved} is said to be lost after {kept_through}, but is not"
        );
        self.tally.losses_told += 1;
        // As the manual says, it undoes what is lost, and subscribes again from there.
        participant.applied.retain(|(landmark, _)| landmark.order <= kept_through);
        participant.feed = None;
        Ok(0)
    }

    /// A new id. Its first bytes decide the [`content`].
    fn draw_id(&mut self) -> TxId {
        let mut bytes = self.rng.u128(..).to_le_bytes();
        bytes[2] = u8::from(self.has_long_data && bytes[2] < 50);
        TxId::new(bytes)
    }

    /// Makes one call at most: a new one with or without a token, or a retry. Returns how long it sleeps.
    fn step_sender(&mut self, sender: &mut Sender) -> Result<u64, Broken> {
        let options = Options { in_flight_max: 4, timeout: Span::secs(3_600), ..Options::default() };
        let client = sender
            .client
            .get_or_insert_with(|| self.cluster.connector("user").client(options).expect("the options are valid"));
        let new = self.draw_id();
        let call = match self.rng.u32(0..4) {
            _ if self.calls_left == 0 => None,
            0 => self.rng.choice(&sender.saved).map(|(tx, (token, _))| (*tx, Some(*token))),
            1 => client.try_retry_token().map(|token| (new, Some(token))),
            _ => Some((new, None)),
        };
        if let Some((tx, token)) = call {
            let (participants, data) = content(tx);
            let ask = Ask { tx, participants, depth: 0, user: 0 };
            let submitted = match token {
                Some(token) => client.try_send_with(token, &ask, &data),
                None => client.try_send(&ask, &data),
            };
            match submitted {
                Ok(_) => {
                    self.calls_left -= 1;
                    if let Some(token) = token
                        && tx == new
                    {
                        sender.saved.insert(tx, (token, None));
                    }
                }
                Err(SendError::Submit(SubmitError::Full | SubmitError::NoSession)) => {}
                Err(SendError::Submit(SubmitError::InstanceChanged(running))) if self.has_branches => {
                    sender.places.clear();
                    client.accept_instance(running);
                }
                Err(error) => hold!(false, "I30", "{tx} with {token:?} is not submitted: {error}"),
            }
        }
        while client.drive().expect("a simulated socket does not fail") {}
        let sleep = client.deadline().get().saturating_sub(BOOT_NS + self.cluster.now);
        while let Some(mut sent) = sender.client.as_mut().and_then(Client::next_sent) {
            sent.result = sent.result.map_err(SendError::into_latest);
            self.on_result(sender, &sent)?;
        }
        Ok(if self.calls_left > 0 { sleep.min(self.rng.u64(0..4 * MS)) } else { sleep })
    }

    /// Whether the order has the landmark of the token that the client keeps for a transaction.
    fn has_landmark_of(&self, sender: &Sender, tx: TxId) -> bool {
        let token = sender.client.as_ref().and_then(|client| client.retry_token_of(tx));
        let landmark = token.and_then(|token| Landmark::parse(token.to_string().rsplit_once('-')?.1));
        landmark.is_none_or(|landmark| sequence(&self.cluster.order, None).any(|own| own == landmark))
    }

    /// I30: a place agrees with the sender's earlier ones, and a loss is told only after a disaster that can cause it.
    /// After a loss, the sender goes on in the running instance.
    fn on_result(&mut self, sender: &mut Sender, Sent { tx, result, .. }: &Sent) -> Result<(), Broken> {
        let was_rolled_back = self.tally.rollbacks > 0;
        let running = match result {
            Ok(place) => {
                let order = place.order;
                let before = sender.places.insert(place.order, *tx).unwrap_or(*tx);
                hold!(before == *tx, "I30", "number {order} is given to {before} and to {tx}");
                let first = sender.saved.get_mut(tx).map_or(order, |(_, first)| *first.get_or_insert(order));
                // A token from before the snapshot cannot show a rollback.
                hold!(first == order || was_rolled_back, "I30", "{tx} had number {first}, and its retry gets {order}");
                return Ok(());
            }
            Err(SendError::Backlogged(_)) => return Ok(()),
            // The snapshot lies between the token's landmark and its number.
            Err(SendError::Order(OrderError::WindowExceeded))
                if was_rolled_back && self.has_landmark_of(sender, *tx) =>
            {
                return Ok(());
            }
            Err(SendError::BeyondCut { cut, running, .. }) if !cut.is_lossless || was_rolled_back => {
                let is_known =
                    sender.saved.get(tx).and_then(|(_, first)| *first).is_some_and(|first| first <= cut.order);
                hold!(!is_known || was_rolled_back, "I30", "{tx} is known at {cut}, and does not get its place");
                running
            }
            Err(SendError::Order(OrderError::InstanceChanged(running))) if self.has_branches => running,
            Err(SendError::RolledBack { running, .. }) if was_rolled_back => running,
            Err(error) => return Err(Broken { rule: "I30", what: format!("{tx} is told: {error}") }),
        };
        self.tally.losses_told += 1;
        sender.places.clear();
        if let Some(client) = &mut sender.client {
            client.accept_instance(*running);
        }
        Ok(())
    }
}

/// A transaction's participants and data. Some span two pages.
fn content(tx: TxId) -> (&'static [NodeId], Vec<u8>) {
    let [who, size, is_long, ..] = tx.bytes();
    let participants = [&IDS[..1], &IDS[1..], &IDS[..]][usize::from(who % 3)];
    let lens = if is_long == 1 { [DATA_MAX + 1, 2 * DATA_MAX, 4_000, LONG_DATA_MOST] } else { [0, 16, 32, 640] };
    // A period of 15 bytes makes all pieces differ.
    let data = tx.bytes().into_iter().skip(1).cycle().take(lens[usize::from(size % 4)]).collect();
    (participants, data)
}
