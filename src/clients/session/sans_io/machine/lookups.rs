//! Asks where a transaction was placed, after the ledger has refused its retry as too late (R-LATE).
//!
//! The request is held meanwhile, and a FIND goes to one server after the other until one can tell. The reply is the
//! place, or that nobody can tell any more, or that the transaction is absent up to some number. That number becomes
//! the request's token, and the request is sent again like any other.
//!
//! **In a sender's order**, the retries behind the refused one are looked up with it. After a long outage they are
//! likely to be as late, and each would otherwise take a round of its own.
//! **Otherwise**, a request is looked up before it is sent, if an earlier refusal has shown that its token is too old.
//! That refusal has cost an entry in the order, and an upload of the data.
//! **Invariant**: a request gets a later token only from an ABSENT, and never if it was told that its id is in use
//! (R-LATE-REPEAT).
//! **Limits**: [`ASKED_MAX`] lookups are under way at once. FINDs go in the smallest datagrams, which every path carries.

use std::collections::VecDeque;

use ordain_types::{LocalTime, OrderNo, Participants, Refusal, RequestNo, ServerId, SessionId, Span, mutate};
use ordain_wire::BodyWriter;
use ordain_wire::client::{Refused, ToClient, put_session};
use ordain_wire::data::find::{Contents, Find};
use ordain_wire::history::Landmark;

use super::refusals::to_verdict;
use super::{Machine, next};
use crate::retry_token::RetryToken;
use crate::sans_io::in_flight::{Lateness, Queue};
use crate::sans_io::types::{End, Event, RefusalDetails};

const ASKED_MAX: usize = 64;
/// A server gets at least this long for its next reply, since it may have to read its disk.
const WAIT_MIN: Span = Span::millis(20);
/// It also gets the timeout of a request at this level of backoff.
const WAIT_LEVEL: u8 = 1;
/// The pause after all servers were asked in vain.
const PAUSE: Span = Span::millis(50);
const UNKNOWN: RefusalDetails =
    RefusalDetails { refusal: Refusal::WindowExceeded, retry_after: Span::new(0), detail: 0 };

/// What an ABSENT means for a request. That depends on why the ledger has refused it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum IfAbsent {
    /// Only its token was too old. The ledger has refused it when it remembered the ids after this number.
    SendAgainFrom(OrderNo),
    /// It is behind a refused request, and was not refused itself.
    SendInTurn,
    /// It was not refused itself, and so keeps its number. It is also sent if the lookup settles nothing, because the
    /// ledger may know more.
    SendTo(ServerId),
    /// A later token would not remove the refusal's cause. A server that has not reached this number only lags.
    GiveUpFrom(OrderNo),
}

/// What the present server has been asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Unsent,
    Asked,
    /// It cannot tell.
    TurnedAway,
}

#[derive(Clone, Copy, Debug)]
struct Lookup {
    slot: u32,
    /// The number that the replies name.
    request: RequestNo,
    after: OrderNo,
    /// Known once it was first asked for. A request gets its data only after it was submitted.
    contents: Option<Contents>,
    if_absent: IfAbsent,
    stage: Stage,
}

#[derive(Debug, Default)]
pub(super) struct Lookups {
    /// One for each request that is [`Lateness::Sought`]. The first [`ASKED_MAX`] are under way.
    open: VecDeque<Lookup>,
    begun: u64,
    server: ServerId,
    /// When to turn to the next server.
    moves_on_at: LocalTime,
    is_pausing: bool,
    /// How many servers were asked since one has last settled a lookup.
    asked_in_vain: usize,
    /// The ledger has said that it has forgotten the ids up to this number. It only saves work, and proves nothing.
    pub(super) forgotten: OrderNo,
}

impl Lookups {
    #[inline]
    pub(super) fn due(&self) -> Option<LocalTime> {
        (!self.open.is_empty()).then_some(self.moves_on_at)
    }

    /// Whether a FIND waits to be sent to this server.
    #[inline]
    pub(super) fn has_unsent(&self, server: ServerId) -> bool {
        !self.open.is_empty() && self.server == server && !self.is_pausing && self.has_any(Stage::Unsent)
    }

    /// Whether more of the open lookups are likely to be settled soon.
    pub(super) fn is_making_progress(&self, servers: usize) -> bool {
        !self.open.is_empty() && self.asked_in_vain < 2 * servers
    }

    fn has_any(&self, stage: Stage) -> bool {
        self.open.iter().take(ASKED_MAX).any(|lookup| lookup.stage == stage)
    }
}

impl Machine {
    /// The session of this client's FINDs. It is random, so that no recorded reply is taken.
    pub(super) fn lookup_session(&self) -> SessionId {
        SessionId { nonce: self.config.seed & !(1 << 63) | 1, ..SessionId::default() }
    }

    /// Holds a request that `server` has refused as too late, and begins to look for its place.
    #[cold]
    pub(super) fn look_up(&mut self, now: LocalTime, server: ServerId, slot: u32, refused: &Refused) {
        if self.order.is_on {
            // The refusal may have put all later numbers of this chain out of turn.
            self.give_back_numbers(slot);
            self.order.is_broken = true;
        } else {
            self.dequeue(slot);
            self.enqueue(slot, Queue::Held);
        }
        if !self.auth.answers_lookups(server) {
            // A server of the previous release has searched its archive before it has refused.
            return self.note_unknown(slot);
        }
        self.choose_first_server(now, server);
        let token = self.pool.get(slot).since.unwrap_or_default();
        let named = refused.order_near(token.max(self.latest.last));
        let detail = refused.detail;
        if detail == Refused::TOKEN_TOO_OLD {
            self.lookups.forgotten = named;
        }
        mutate!(KeepTokenOfKnownId => let detail = Refused::TOKEN_TOO_OLD);
        let (after, if_absent) = match detail {
            Refused::TOKEN_TOO_OLD => (token, IfAbsent::SendAgainFrom(named)),
            // A repeat that has lost its first token brings one that is later than its place.
            Refused::ID_IN_USE => (token.min(OrderNo::new(named.get().saturating_sub(1))), IfAbsent::GiveUpFrom(named)),
            _ => (token, IfAbsent::GiveUpFrom(OrderNo::default())),
        };
        self.begin_lookup(slot, after, if_absent);
        if self.order.is_on {
            self.look_up_followers(slot);
        }
    }

    /// Holds a request that is about to be sent to `server` and looks it up, if the ledger would only refuse its token.
    /// Returns whether it has.
    #[inline]
    pub(super) fn look_up_if_late(&mut self, now: LocalTime, server: ServerId, slot: u32) -> bool {
        let Some(token) = self.pool.get(slot).since.filter(|token| *token < self.lookups.forgotten) else {
            return false;
        };
        let is_of_this_history =
            self.before_loss.is_none() && self.pool.token(slot).is_none_or(|token| token.instance() == self.instance);
        if self.order.is_on || !is_of_this_history || !self.auth.answers_lookups(server) {
            return false;
        }
        self.dequeue(slot);
        self.enqueue(slot, Queue::Held);
        self.choose_first_server(now, server);
        self.begin_lookup(slot, token, IfAbsent::SendTo(server));
        true
    }

    fn choose_first_server(&mut self, now: LocalTime, server: ServerId) {
        if self.lookups.open.is_empty() {
            self.lookups.asked_in_vain = 0;
            self.turn_to(now, server);
        }
    }

    /// Looks up the retries behind `head`. A first attempt is not worth that, since its token is recent.
    fn look_up_followers(&mut self, head: u32) {
        let mut next = self.pool.ages.after(head);
        while let Some(slot) = next {
            next = self.pool.ages.after(slot);
            let flight = self.pool.get(slot);
            if let Some(token) = flight.since.filter(|_| flight.has_given_token && flight.lateness == Lateness::None) {
                self.begin_lookup(slot, token, IfAbsent::SendInTurn);
            }
        }
    }

    fn begin_lookup(&mut self, slot: u32, after: OrderNo, if_absent: IfAbsent) {
        let flight = self.pool.get_mut(slot);
        debug_assert!(flight.queue == Queue::Held && flight.lateness != Lateness::Sought);
        flight.lateness = Lateness::Sought;
        // If the request times out now, the servers have not said that nobody can tell.
        flight.last_refusal = None;
        self.lookups.begun += 1;
        let request = RequestNo::new(self.lookups.begun);
        self.lookups.open.push_back(Lookup { slot, request, after, contents: None, if_absent, stage: Stage::Unsent });
    }

    fn contents_of(&self, slot: u32) -> Contents {
        let data = if self.pool.get(slot).data_len == 0 { &[] } else { self.pool.data(slot) };
        Contents::of(Participants::new(self.pool.participants(slot)).iter(), data)
    }

    /// Ends the lookup of a request, if it has one.
    pub(super) fn end_lookup(&mut self, slot: u32) {
        let flight = self.pool.get_mut(slot);
        if flight.lateness == Lateness::Sought {
            flight.lateness = Lateness::None;
            let index = self.lookups.open.iter().position(|lookup| lookup.slot == slot);
            self.lookups.open.remove(index.expect("a request that is sought has a lookup"));
        }
    }

    /// Writes the unsent FINDs, as far as they fit.
    #[cold]
    pub(super) fn put_lookups(&mut self, now: LocalTime, server: ServerId, body: &mut BodyWriter<'_>) {
        let mut in_force = self.connections[server.index()].packet().as_session();
        put_session(body, &mut in_force, self.lookup_session()).expect("the datagram is empty");
        for index in 0..self.lookups.open.len().min(ASKED_MAX) {
            let Lookup { slot, request, after, contents, stage, .. } = self.lookups.open[index];
            if stage != Stage::Unsent {
                continue;
            }
            let contents = contents.unwrap_or_else(|| self.contents_of(slot));
            self.lookups.open[index].contents = Some(contents);
            let landmark = self.landmark_for(slot);
            let flight = self.pool.get_mut(slot);
            if (Find { request, tx: flight.tx, contents, after, landmark, depth: flight.depth }).put(body).is_err() {
                break;
            }
            flight.has_new_landmark = false;
            flight.sent = flight.sent.min(now);
            self.lookups.open[index].stage = Stage::Asked;
        }
        self.wait_for_reply(now);
    }

    fn wait_for_reply(&mut self, now: LocalTime) {
        self.lookups.moves_on_at = now.plus(self.attempt_timeout(self.lookups.server, WAIT_LEVEL).max(WAIT_MIN));
    }

    /// Asks `server` for all that are under way, or the next one that reads a FIND.
    fn turn_to(&mut self, now: LocalTime, server: ServerId) {
        let able = self.round_robin(server).find(|server| self.auth.answers_lookups(*server));
        self.lookups.server = able.unwrap_or(server);
        self.lookups.is_pausing = able.is_none();
        for lookup in &mut self.lookups.open {
            lookup.stage = Stage::Unsent;
        }
        self.wait_for_reply(now);
    }

    /// Turns to the next server if the present one has no more to say, or has said nothing for too long.
    #[cold]
    pub(super) fn poll_lookups(&mut self, now: LocalTime) {
        let lookups = &mut self.lookups;
        let expects_more = lookups.is_pausing || lookups.has_any(Stage::Unsent) || lookups.has_any(Stage::Asked);
        if expects_more && now < lookups.moves_on_at {
            return;
        }
        if !lookups.is_pausing {
            lookups.asked_in_vain += 1;
            if lookups.asked_in_vain.is_multiple_of(self.config.servers) {
                // Those that no server can settle now must not keep the others waiting.
                if lookups.open.len() > ASKED_MAX {
                    lookups.open.rotate_left(ASKED_MAX);
                }
                lookups.is_pausing = true;
                lookups.moves_on_at = now.plus(PAUSE);
                return self.leave_to_ledger();
            }
        }
        self.turn_to(now, next(self.lookups.server, self.config.servers));
    }

    /// Sends the requests that the ledger has not refused yet, since no server has answered their lookups.
    fn leave_to_ledger(&mut self) {
        let mut kept = 0;
        for _ in 0..self.lookups.open.len() {
            let lookup = self.lookups.open[kept];
            match lookup.if_absent {
                // This ends the lookup, so the next one takes its place in the queue.
                IfAbsent::SendTo(target) => self.resend(lookup.slot, target),
                _ => kept += 1,
            }
        }
    }

    /// Whether a reply would end a request that the ledger has not refused, although the ledger might end it otherwise.
    fn is_for_ledger_to_say(&self, slot: u32, reply: &ToClient<'_>) -> bool {
        match reply {
            ToClient::Refused(refused) => matches!(refused.reason, Refusal::WindowExceeded | Refusal::TxDiffers),
            // If the id has two places, the ledger may be about to tell an earlier attempt the other one.
            ToClient::Answer(_) => !self.pool.get(slot).is_nowhere(),
            _ => false,
        }
    }

    /// Handles a reply to a FIND. It counts from any server, even from one that the client has turned away from.
    #[cold]
    pub(super) fn on_lookup_reply(
        &mut self,
        now: LocalTime,
        server: ServerId,
        reply: &ToClient<'_>,
        sink: &mut impl FnMut(Event<'_>),
    ) {
        let request = match reply {
            ToClient::Answer(view) => view.head().request,
            ToClient::Absent(absent) => absent.request,
            ToClient::Refused(refused) => refused.request,
            _ => return,
        };
        let Some(index) = self.lookups.open.iter().position(|lookup| lookup.request == request) else { return };
        let lookup = self.lookups.open[index];
        let slot = lookup.slot;
        match reply {
            _ if let IfAbsent::SendTo(target) = lookup.if_absent
                && self.is_for_ledger_to_say(slot, reply) =>
            {
                self.resend(slot, target);
            }
            ToClient::Answer(view) if view.head().instance == self.instance => {
                self.on_unusual(now, server, slot, view, sink);
            }
            ToClient::Absent(absent) => self.on_absent(&lookup, absent.through),
            ToClient::Refused(refused) => self.on_lookup_refused(now, server, slot, refused, sink),
            _ => {}
        }
        let is_present_server = server == self.lookups.server && !self.lookups.is_pausing;
        // If the lookup is still open, it has not moved back. Searching the whole queue would take quadratic time.
        match self.lookups.open.iter_mut().take(index + 1).find(|lookup| lookup.request == request) {
            // The place counts only once the servers have checked a later landmark.
            Some(open) if self.pool.get(slot).has_new_landmark => {
                self.lookups.begun += 1;
                *open = Lookup { request: RequestNo::new(self.lookups.begun), stage: Stage::Unsent, ..lookup };
            }
            Some(open) if is_present_server && self.pool.get(slot).assembly.is_none() => open.stage = Stage::TurnedAway,
            Some(_) => {}
            None => {
                self.lookups.asked_in_vain = 0;
                if is_present_server {
                    self.wait_for_reply(now);
                } else {
                    self.turn_to(now, server);
                }
            }
        }
        // In a sender's order, this may let held requests go, or end them.
        self.order.due = self.order.is_on.then_some(now);
    }

    fn on_absent(&mut self, lookup: &Lookup, through: Landmark) {
        let slot = lookup.slot;
        if self.before_loss.is_some() || self.pool.get(slot).has_new_landmark {
            // The server has not checked what the client has learnt of the order's history since it has asked.
            return;
        }
        // A late call has skipped the numbers after its token, so it may have a place whatever this search has found.
        let has_skipped = self.pool.token(slot).is_some_and(|token| token.order() < lookup.after);
        match lookup.if_absent {
            // The search has covered all ids that the ledger had forgotten, and it had not got this one. So no attempt
            // with the old token has a place, or can get one.
            IfAbsent::SendAgainFrom(forgotten) if through.order >= forgotten => {
                let flight = self.pool.get_mut(slot);
                flight.settle_all_attempts();
                flight.is_unsure = has_skipped;
            }
            IfAbsent::SendInTurn | IfAbsent::SendTo(_) => {}
            IfAbsent::GiveUpFrom(place) if through.order >= place => return self.note_unknown(slot),
            IfAbsent::SendAgainFrom(_) | IfAbsent::GiveUpFrom(_) => return,
        }
        self.end_lookup(slot);
        if through.order > lookup.after {
            self.pool.get_mut(slot).since = Some(through.order);
            if !has_skipped {
                // With the landmark, the servers refuse the token if a rollback has changed what was searched.
                self.pool.set_token(slot, RetryToken::new(self.instance, through.order).knowing(through));
            }
        }
        if let IfAbsent::SendTo(target) = lookup.if_absent {
            self.resend(slot, target);
        } else if !self.order.is_on {
            // Its session remembers the refusal of its present number.
            self.renumber(slot);
        }
    }

    fn on_lookup_refused(
        &mut self,
        now: LocalTime,
        server: ServerId,
        slot: u32,
        refused: &Refused,
        sink: &mut impl FnMut(Event<'_>),
    ) {
        match refused.reason {
            Refusal::WindowExceeded if refused.detail == Refused::UNKNOWN => self.note_unknown(slot),
            // Only the oldest request may fail. This one is sent when its turn has come, and is then refused again.
            Refusal::WindowExceeded | Refusal::TxDiffers if self.is_follower(slot) => self.end_lookup(slot),
            Refusal::WindowExceeded => self.on_place_lost(slot, refused, sink),
            Refusal::TxDiffers => self.finish(slot, End::Refused(to_verdict(refused)), OrderNo::default(), sink),
            Refusal::WrongInstance => self.on_wrong_instance(now, server),
            _ => self.pool.get_mut(slot).has_met_gap |= to_verdict(refused).is_at_gap(),
        }
    }

    /// Notes that nobody can tell whether a request has a place. [`Machine::end_unknown`] ends it.
    fn note_unknown(&mut self, slot: u32) {
        self.end_lookup(slot);
        let flight = self.pool.get_mut(slot);
        flight.lateness = Lateness::Unknown;
        flight.last_refusal = Some(UNKNOWN);
        self.unknown_count += 1;
    }

    /// Ends the requests of which nobody can tell whether they have a place, except for calls that may go on.
    #[cold]
    pub(super) fn end_unknown(&mut self, now: LocalTime, sink: &mut impl FnMut(Event<'_>)) {
        if self.order.is_on && self.lookups.is_making_progress(self.config.servers) {
            // A failure ends all requests, and the program should hear at once which others are as late (R-RESUME).
            return;
        }
        let mut next = self.age.first();
        while let Some(slot) = next.filter(|_| self.unknown_count > 0) {
            // In a sender's order, only the oldest request may fail.
            next = self.pool.ages.after(slot).filter(|_| !self.order.is_on);
            if self.pool.get(slot).lateness == Lateness::Unknown && !self.keeps_late_call(now, slot) {
                self.finish(slot, End::Unanswered, OrderNo::default(), sink);
            }
        }
    }

    /// Forgets that a request was too late, because it ends or goes on.
    pub(super) fn forget_lateness(&mut self, slot: u32) {
        self.end_lookup(slot);
        let lateness = std::mem::take(&mut self.pool.get_mut(slot).lateness);
        self.unknown_count -= usize::from(lateness == Lateness::Unknown);
    }
}
