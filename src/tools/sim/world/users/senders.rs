//! Tx hosts: each orders its part of the workload through a [`Client`], and retries as the manual says.
//!
//! **Their faults.** They give calls up, have short timeouts, stall, lose their link to a server, and are killed. They
//! save the retry tokens of some transactions, and leave the others to the client.
//! **In order.** In one schedule in eight, most of them keep their order. They resume as soon as they are stopped.
use std::collections::{BTreeMap, BTreeSet};

use ordain_client::{
    Ask, Choice, Client, Handle, Options, OrderError, Place, Proof, Provisional, SendError, Sent, SubmitError,
};
use ordain_types::{NodeId, ServerId, Span, TxId};
use ordain_wire::client::ToServer;
use ordain_wire::data::send::SendView;

use super::{Message, NO_TIMEOUT, Process, Program, User, World};
use crate::check::in_order::Turn;
use crate::check::{Broken, hold};
use crate::model::Key;
use crate::net::OUTSIDE;
use crate::workload::{Attempt, Workload};
use crate::world::crashes::Exit;
use crate::{Mode, STANDS};

/// How long a sender waits after `SessionsFull`, as the servers advise. No session expires sooner, and each refusal is
/// an entry of the order.
const SESSIONS_FULL_NS: u64 = 1_000_000_000;
/// How many requests a sender may have left to submit when a marathon's faults end, retries included. With 8 in flight
/// and 10 ms for each round, it needs less than half of the time that it has from then on. The other half is for a
/// sender in order, which submits a request again if one ahead of it has expired.
const DUE_MAX: usize = 1_024;
/// How many of those a retry of a sender in order counts for. It may be too late for the servers' window, and then has
/// a round to itself: the requests behind it are refused until its search of the archives has ended.
const RETRY_IN_ORDER: usize = 8;

/// A Tx host.
#[derive(Default)]
pub(super) struct Sender {
    pub(super) client: Option<Client>,
    /// Its requests that are not submitted, by when they are due. They are counted from its first session.
    due: BTreeSet<(u64, usize)>,
    has_begun: bool,
    /// At most one for each transaction.
    calls: BTreeMap<TxId, Call>,
    /// Its timeout may be shorter than the servers need.
    is_hasty: bool,
    /// The server that gets all its first attempts.
    preferred: Option<ServerId>,
    /// It has just given a transaction up, and gives up those that have failed behind it too. Each refusal costs a
    /// sender in order a round trip, and a marathon can have thousands. Expired requests are not meant: they fail
    /// together.
    leaves_rest: bool,
    /// Its next call, if it keeps its order.
    turn: Option<Turn>,
}

/// A request that the client has accepted, and has yet to end.
#[derive(Debug)]
struct Call {
    ask: usize,
    handle: Handle,
    /// The largest number answered anywhere before the call.
    floor: u64,
    /// The oldest number that the ledger retained then.
    retained_from: u64,
    /// The sessions and numbers under which it was sent.
    keys: Vec<Key>,
    /// The servers were asked for its place with a FIND.
    was_sought: bool,
    provisional: Option<Place>,
    turn: Option<Turn>,
}

impl Sender {
    pub(super) fn is_idle(&self) -> bool {
        self.due.is_empty() && self.calls.is_empty()
    }

    /// Leaves out requests that wait to be submitted, down to [`DUE_MAX`]. A long outage can leave it more than a
    /// healthy cluster would answer in time, and all may be retries, since a sender in order fails many calls at once.
    pub(super) fn limit_due(&mut self, workload: &mut Workload) {
        let mut due: Vec<_> = self.due.iter().copied().collect();
        // Retries are kept first, because their results show what became of the attempts amid the faults.
        due.sort_by_key(|(_, ask)| workload.asks[*ask].tries == 0);
        let mut work = 0;
        for (at, ask) in due {
            work += if self.turn.is_some() && workload.asks[ask].tries > 0 { RETRY_IN_ORDER } else { 1 };
            if work > DUE_MAX {
                self.due.remove(&(at, ask));
                workload.finish(ask);
            }
        }
    }
}

impl std::fmt::Debug for Sender {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} due, {} in flight", self.due.len(), self.calls.len())?;
        let Some(client) = &self.client else { return f.write_str(", no client") };
        write!(f, ", {} retries", client.counters().machine.retries)?;
        if let Some(server) = self.preferred {
            write!(f, ", prefers server {server}")?;
        }
        if !client.is_ready() {
            f.write_str(", no session")?;
        }
        if self.is_hasty {
            f.write_str(", hasty")?;
        }
        if self.turn.is_some() {
            f.write_str(", in order")?;
        }
        Ok(())
    }
}

/// The principal of a sender.
pub(in crate::world) fn name_of(client: usize) -> String {
    format!("sender-{client}")
}

/// Reduces an error to that of the latest attempt, which must be true however much the client doubts earlier ones.
fn of_latest_attempt(mut sent: Sent) -> Sent {
    sent.result = sent.result.map_err(SendError::into_latest);
    sent
}

impl World {
    pub(in crate::world) fn begin_senders(&mut self) {
        for client in 0..self.workload.clients {
            let at = self.rng.u64(0..4_000_000);
            self.add_user(&name_of(client), Program::Sender(Box::default()), at);
        }
    }

    pub(crate) fn has_senders_in_order(&self) -> bool {
        self.schedule.restarts == 0 && fastrand::Rng::with_seed(self.schedule.seed ^ 0x7475_726e).u32(0..8) == 0
    }

    /// Gives the senders the requests of the workload from this index on.
    pub(in crate::world) fn hand_out(&mut self, first: usize) {
        for ask in first..self.workload.asks.len() {
            let client = self.workload.asks[ask].client;
            let start_ns = self.workload.asks[ask].start_ns;
            if let Some(User { program: Program::Sender(sender), .. }) = self.users.all[client].as_deref_mut() {
                let start = start_ns + if sender.has_begun { self.now } else { 0 };
                sender.due.insert((start, ask));
                if sender.has_begun {
                    self.workload.note_due(start);
                }
                self.wake_user(client, start.max(self.now));
            }
        }
    }

    /// Whether a request cannot end before another of its sender: it has a later turn, or the client has no room.
    pub(in crate::world) fn is_behind(&self, ask: usize, other: usize) -> bool {
        let client = self.workload.asks[ask].client;
        if client != self.workload.asks[other].client {
            return false;
        }
        let user = self.users.all[client].as_deref();
        let Some(User { program: Program::Sender(sender), .. }) = user else { return false };
        let turn_of = |index: usize| {
            let call = sender.calls.values().find(|call| call.ask == index);
            // A request that is not submitted yet gets the next turn at the earliest.
            call.map_or(sender.turn, |call| call.turn).map(|turn| turn.call)
        };
        let is_held_back = sender.due.range(..(self.now, 0)).any(|(_, overdue)| *overdue == ask);
        is_held_back || turn_of(ask) > turn_of(other)
    }

    /// A new instance numbers from 1: what was answered in the old one counts for nothing.
    pub(in crate::world) fn forget_calls(&mut self) {
        for user in self.users.all.iter_mut().flatten() {
            if let Program::Sender(sender) = &mut user.program {
                for call in sender.calls.values_mut() {
                    call.floor = 0;
                }
            }
        }
    }

    /// Returns when its next step is due.
    pub(super) fn step_sender(&mut self, process: &mut Process, sender: &mut Sender) -> Result<u64, Broken> {
        if sender.is_idle() && sender.client.is_none() {
            return Ok(u64::MAX);
        }
        if sender.client.is_none() || (sender.has_begun && self.is_unlucky_in_step(300)) {
            self.restart_sender(process, sender);
        }
        self.trouble_sender(process, sender);
        self.drive(process, sender)?;
        loop {
            self.submit_due(process, sender)?;
            // A result may make room for another request, or make its own due again.
            let has_results = self.drive(process, sender)?;
            if !has_results {
                break;
            }
        }
        if sender.is_idle() && self.conditions.ends_sessions() {
            process.close(sender.client.take(), Exit::Clean);
            self.transmit(process, |_, _| Ok(()))?;
        }
        // Requests that are due already wait for the client. Until the sender has begun, its times are only relative.
        let next = sender.due.range((self.now + 1, 0)..).next().filter(|_| sender.has_begun);
        let timer = sender.client.as_ref().map_or(u64::MAX, |client| process.when(client.deadline()));
        Ok(next.map_or(timer, |(at, _)| timer.min(*at)))
    }

    /// Kills its process, if it has one, and starts another, which retries all that was in flight.
    fn restart_sender(&mut self, process: &mut Process, sender: &mut Sender) {
        self.tally.client_restarts += u64::from(sender.client.is_some());
        process.close(sender.client.take(), Exit::Killed);
        sender.due.extend(std::mem::take(&mut sender.calls).into_values().map(|call| (self.now, call.ask)));
        self.bind(process);
        sender.is_hasty = self.is_unlucky(4);
        let rng = &mut self.rng;
        let true_ms = |ms| Span::millis(ms * process.speed);
        sender.preferred = ServerId::from_index(rng.usize(0..self.servers.len())).filter(|_| rng.u32(0..4) == 0);
        let options = Options {
            in_flight_max: [8, 64, 64, 128][rng.usize(0..4)],
            timeout: if sender.is_hasty {
                true_ms(rng.u64(2..30))
            } else if self.rights.is_some() {
                // A forbidden request stays undecided for as long as a server that got it is silent.
                true_ms(500)
            } else {
                NO_TIMEOUT
            },
            choice: sender.preferred.map_or(Choice::Spread, Choice::Server),
            insist: rng.u32(0..3) > 0,
            provisional: if rng.u32(0..4) == 0 { Provisional::Hold } else { Provisional::PassOn },
            // A retry never gets a provisional answer.
            notice: if self.schedule.mode == Mode::Deadline {
                (true_ms(5), true_ms(20))
            } else {
                Options::default().notice
            },
            ..Options::default()
        };
        let is_in_order = self.has_senders_in_order() && process.user % 3 != 2;
        sender.turn = is_in_order.then_some(Turn { port: process.port, call: 1, is_resumed: false });
        let connector = if is_in_order { process.connector.clone().in_order() } else { process.connector.clone() };
        // A third of the processes get one message for each answer, as a minimal client would.
        let connector = if process.port.is_multiple_of(3) { connector.without_answer_runs() } else { connector };
        sender.client = Some(process.host.run(|| connector.client(options)).expect("the options are valid"));
    }

    /// Now and then makes the process go away for a while, cuts a server's link to the users, or gives up a call.
    fn trouble_sender(&mut self, process: &mut Process, sender: &mut Sender) {
        if !self.is_unlucky_in_step(24) {
            return;
        }
        let server = self.rng.usize(0..self.servers.len());
        let until = self.now + self.rng.u64(0..10_000_000);
        match (self.rng.u32(0..6), &mut sender.client) {
            (0, _) => process.away_until = until,
            (1, _) => self.network.cut(server, OUTSIDE, until),
            (_, Some(client)) if let Some(call) = self.rng.choice(sender.calls.values()) => {
                process.host.run(|| client.give_up(call.handle));
            }
            _ => {}
        }
    }

    /// Submits the requests that are due, until the client applies backpressure.
    fn submit_due(&mut self, process: &mut Process, sender: &mut Sender) -> Result<(), Broken> {
        let Sender { client: Some(client), due, calls, has_begun, turn, .. } = sender else { return Ok(()) };
        if !*has_begun {
            if !client.is_ready() {
                return Ok(());
            }
            // Its first session is open, and the times of its requests count from now.
            *has_begun = true;
            let last = self.distances.last_start().max(self.now);
            *due = due.iter().map(|(start_ns, ask)| ((self.now + start_ns).min(last), *ask)).collect();
            for (at, _) in due.iter() {
                self.workload.note_due(*at);
            }
        }
        // `from` is where the search in `due` goes on. An arm that sets it back has the same request tried again.
        let mut from = (0, 0);
        while let Some(&(when, index)) = due.range(from..).next()
            && when <= self.now
        {
            from = (when, index + 1);
            let tx = self.workload.asks[index].body.tx;
            if calls.contains_key(&tx) {
                // It stays due until the other call for this transaction has ended.
                continue;
            }
            let Some(token) = self.workload.token(tx, || process.host.run(|| client.try_retry_token())) else { break };
            let ask = &mut self.workload.asks[index];
            if ask.tries == 0 && ask.body.message().is_some() && !self.checks.model.decides_calls() {
                // No message is admitted until all servers have been members at once, which may never happen.
                ask.body.data = Default::default();
            }
            let ask = &self.workload.asks[index];
            let participants: Vec<_> = ask.body.participants.iter().copied().map(NodeId::new).collect();
            let request = Ask { tx, participants: &participants, depth: ask.depth, user: index as u64 };
            let data = &ask.body.data;
            let submitted = process.host.run(|| match token {
                Some(token) => client.try_send_with(token, &request, data),
                None => client.try_send(&request, data),
            });
            match submitted.map_err(SendError::into_latest) {
                Ok(handle) => {
                    due.remove(&(when, index));
                    calls.insert(
                        tx,
                        Call {
                            ask: index,
                            handle,
                            floor: self.checks.answered,
                            retained_from: self.checks.model.retained_from(),
                            keys: Vec::new(),
                            was_sought: false,
                            provisional: None,
                            turn: *turn,
                        },
                    );
                    *turn = turn.map(|last| Turn { call: last.call + 1, is_resumed: false, ..last });
                    self.workload.note_call(index, process.port, token.is_some());
                    self.tally.calls += 1;
                }
                Err(SendError::OutOfTurn) if let Some(turn) = turn.as_mut() => {
                    turn.is_resumed = client.resume();
                    from = (when, index);
                    self.tally.resumes += 1;
                }
                Err(SendError::Submit(SubmitError::Full | SubmitError::NoSession)) => break,
                Err(SendError::Submit(SubmitError::InstanceChanged(to))) if self.checks.instances > 1 => {
                    client.accept_instance(to);
                    self.workload.lose_token(tx);
                    from = (when, index);
                }
                Err(error) => hold!(false, "I19", "{request:?} is not submitted: {error}"),
            }
        }
        Ok(())
    }

    /// Lets the client receive and send, and collects its results. Returns whether there were any.
    fn drive(&mut self, process: &mut Process, sender: &mut Sender) -> Result<bool, Broken> {
        let Sender { client: Some(client), calls, .. } = sender else { return Ok(false) };
        let before = client.counters().machine;
        while process.host.run(|| client.drive()).expect("a simulated socket does not fail") {}
        let counted = client.counters().machine;
        let port = process.port;
        hold!(counted.duplicates == 0, "I20", "a client has seen two places for one request");
        self.tally.retries += counted.retries - before.retries;
        self.tally.failovers += counted.noticed - before.noticed;
        self.tally.corrected += counted.corrected - before.corrected;
        self.transmit(process, |world, message| world.note_attempt(port, calls, message))?;
        let results = std::iter::from_fn(|| client.next_sent().map(of_latest_attempt)).collect::<Vec<_>>();
        let in_flight = client.in_flight();
        for sent in &results {
            self.on_result(sender, sent)?;
        }
        // A failure ends all calls behind it at once, so all that were to be given up were among these results.
        sender.leaves_rest = false;
        hold!(in_flight == sender.calls.len(), "I19", "{in_flight} are in flight of {:?}", sender.calls);
        let is_late = |sent: &Sent| matches!(sent.result, Err(SendError::Order(OrderError::Deadline(_))));
        // A short timeout is a fault like the others, and ends with them.
        if sender.is_hasty && results.iter().any(is_late) && (self.healed_at.is_some() || self.rng.u32(0..8) == 0) {
            self.restart_sender(process, sender);
        }
        Ok(!results.is_empty())
    }

    /// Records a request when the library first sends it under a key. I19: its call is open, and the key is unused.
    fn note_attempt(
        &mut self,
        port: u16,
        calls: &mut BTreeMap<TxId, Call>,
        message: &Message<'_>,
    ) -> Result<(), Broken> {
        if let ToServer::Find(find) = &message.content {
            let call = calls.get_mut(&find.tx);
            hold!(call.is_some(), "I19", "the place of {} is sought after it has ended", find.tx);
            call.into_iter().for_each(|call| call.was_sought = true);
        }
        let (ToServer::Request(request) | ToServer::Send(SendView { request, .. })) = &message.content else {
            return Ok(());
        };
        let key = Key {
            principal: message.envelope.principal.get(),
            session: message.session,
            request: request.request.get(),
        };
        let Some(call) = calls.get_mut(&request.tx) else {
            return Err(Broken { rule: "I19", what: format!("{key:?} is sent for {}, which has ended", request.tx) });
        };
        if !call.keys.contains(&key) {
            call.keys.push(key);
            let ask = &self.workload.asks[call.ask];
            let client = ask.client;
            let body = ask.body.clone();
            let depth = ask.depth;
            let attempt = Attempt { client, port, body, depth, floor: call.floor, since: message.since };
            hold!(self.workload.attempts(&key).is_empty(), "I19", "{key:?} is used again, for {attempt:?}");
            if let Some(turn) = call.turn {
                // Its sender keeps its order, which is checked when the request is delivered.
                self.checks.turns.open.insert(key, turn);
            } else {
                self.maybe_send_twin(message.envelope, key, &attempt);
            }
            self.workload.note_attempt(key, attempt);
        }
        Ok(())
    }

    /// I19: a result ends its call, once.
    fn on_result(&mut self, sender: &mut Sender, sent: &Sent) -> Result<(), Broken> {
        let is_same_call = |call: &Call| call.handle == sent.handle && call.ask as u64 == sent.user;
        let Some(mut call) = sender.calls.remove(&sent.tx).filter(is_same_call) else {
            return Err(Broken { rule: "I19", what: format!("nobody waits for {sent:?}") });
        };
        // A request that is not done is submitted again below, unless its sender gives up the rest.
        let is_done = match &sent.result {
            Ok(place) if place.provisional => {
                hold!(call.provisional.is_none(), "I19", "{sent:?} is reported twice");
                call.provisional = Some(place.clone());
                sender.calls.insert(sent.tx, call);
                return Ok(());
            }
            Ok(place) => {
                self.checks.told_place(&self.workload.asks[call.ask], &call.keys, call.was_sought, place)?;
                if let Some(turn) = call.turn.filter(|_| call.was_sought) {
                    self.checks.turns.note_found(turn);
                }
                self.tally.places += 1;
                self.tally.late_retries +=
                    u64::from(self.checks.has_archives && place.order.get() < call.retained_from);
                self.tally.places_in_order += u64::from(call.turn.is_some());
                true
            }
            Err(SendError::Order(OrderError::InstanceChanged(_))) if self.checks.instances > 1 => false,
            Err(error) if error.is_undecided() => {
                self.tally.undecided += 1;
                !error.may_mend()
            }
            Err(error) => {
                self.checks.told_no_place(&call.keys, error, &self.workload)?;
                self.tally.without_place += 1;
                match error {
                    // A backlog may stay full to the end of the schedule.
                    SendError::Backlogged(_) | SendError::OrderBacklogged => true,
                    SendError::OutOfTurn => false,
                    _ => !error.may_mend(),
                }
            }
        };
        if let Some((mut early, place)) = call.provisional.zip(sent.result.as_ref().ok()) {
            early.provisional = false;
            let proof = if early == *place { Proof::Confirmed } else { Proof::Corrected };
            hold!(sent.early.is_some_and(|early| early.proof == proof), STANDS, "{early:?} ends as {sent:?}");
        }
        let is_given_up_in_order = is_done && sent.result.is_err() && call.turn.is_some();
        let has_expired = matches!(sent.result, Err(SendError::Order(OrderError::WindowExceeded)));
        sender.leaves_rest |= is_given_up_in_order && !has_expired && self.is_marathon();
        if is_given_up_in_order && self.healed_at.is_some() {
            self.distances.allow_for_resuming();
        }
        if is_done || sender.leaves_rest {
            self.workload.finish(call.ask);
            return Ok(());
        }
        let pause = match sent.result {
            Err(SendError::OutOfTurn) => 0,
            Err(SendError::Order(OrderError::SessionsFull)) => SESSIONS_FULL_NS,
            _ => self.retry_pause(self.workload.asks[call.ask].tries),
        };
        sender.due.insert((self.now + pause, call.ask));
        Ok(())
    }

    /// How long a user waits before it repeats a call that has failed so many times.
    pub(super) fn retry_pause(&mut self, tries: u32) -> u64 {
        (self.rng.u64(500_000..2_500_000) << tries.min(5)) + self.distances.trips(1) + self.retry_delay_for_slow_disks()
    }
}

#[cfg(test)]
mod tests {
    use super::{DUE_MAX, RETRY_IN_ORDER, Sender, Turn, Workload};

    /// Limits a sender whose retries are due after its new requests. Returns how many of each it has left.
    fn left_of(new: usize, retries: usize) -> (usize, usize) {
        left_in_turn(None, new, retries)
    }

    fn left_in_turn(turn: Option<Turn>, new: usize, retries: usize) -> (usize, usize) {
        let mut workload = Workload::of(&mut fastrand::Rng::with_seed(0), 1, new + retries, 1);
        for ask in &mut workload.asks[new..] {
            ask.tries = 1;
        }
        let mut sender = Sender { due: (0..new + retries).map(|ask| (0, ask)).collect(), turn, ..Sender::default() };
        sender.limit_due(&mut workload);
        assert_eq!(workload.open, sender.due.len());
        let new_left = sender.due.range(..(0, new)).count();
        (new_left, sender.due.len() - new_left)
    }

    #[test]
    fn retries_count_towards_a_senders_work_after_a_marathon_and_are_kept_first() {
        assert_eq!(left_of(10, 20), (10, 20));
        assert_eq!(left_of(DUE_MAX + 1, 0), (DUE_MAX, 0));
        assert_eq!(left_of(DUE_MAX, 20), (DUE_MAX - 20, 20));
        assert_eq!(left_of(10, DUE_MAX + 1), (0, DUE_MAX));
    }

    #[test]
    fn a_retry_of_a_sender_in_order_counts_for_a_round() {
        let turn = Some(Turn { port: 1, call: 1, is_resumed: false });
        assert_eq!(left_in_turn(turn, DUE_MAX, 0), (DUE_MAX, 0));
        assert_eq!(left_in_turn(turn, DUE_MAX, 20), (DUE_MAX - 20 * RETRY_IN_ORDER, 20));
        assert_eq!(left_in_turn(turn, 10, DUE_MAX), (0, DUE_MAX / RETRY_IN_ORDER));
    }
}
