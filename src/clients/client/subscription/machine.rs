//! The logic of a subscription, without socket or clock: credit, renewal, repair of losses, and failover.
//!
//! **Loss.** A short gap is filled by a READ while the pushed pages go on (`stream`). A long one restarts the
//! subscription where the gap begins. Both count towards the size of the credit (`window`).
//! **Failover.** The subscriber stays with its server until a probe has found a better one (`search`). So an outage of
//! all servers moves nobody, and a subscriber is served again as soon as its server is.
//! **A slow caller.** Credit is given only for what the socket's buffer and the stream can hold. The server drops a
//! subscription that is not renewed, and the next renewal starts it again. A timeout counts once, however late the
//! caller comes, so its absence is not mistaken for the server's.
//! **Restores and rollbacks** (R-LANDMARK). Every message names the last transaction that has come, because a server
//! takes any SUBSCRIBE as a start. If that one is lost, the subscription drops what the caller has not taken, and asks
//! again. If the caller has taken it, the subscription ends for good.
//! **Not here**: the messages and the server's side ([`ordain_wire::data::read`]).

mod cursor;
mod pages;

use ordain_session::instance_quorum::InstanceReports;
use ordain_session::shared::batch::Batch;
use ordain_session::shared::bookmark::{Bookmark, Position};
use ordain_session::version;
use ordain_types::{
    Cut, Instance, LocalTime, NodeId, OrderNo, ParticipantSeq, Refusal, ServerId, ServerSet, SessionId, Span, updated,
};
use ordain_wire::client::{Refused, ToClient};
use ordain_wire::command::Change;
use ordain_wire::data::backlog::{Action, Backlog};
use ordain_wire::data::cursor::CursorId;
use ordain_wire::data::read::{Cursor, RENEW_EVERY, Read, Subscribe};
use ordain_wire::history::{Ancestry, Fit, HistoryView, Landmark};
use ordain_wire::records::Query;
use ordain_wire::since::put_since;
use ordain_wire::{BodyWriter, Full, PAYLOAD_MIN};

use super::ack::Acks;
use super::attachment::{Attachment, Health};
use super::error::SubscriptionError;
use super::outgoing::{Message, Outgoing};
use super::resuming::Resuming;
use super::search::{Obstacle, Search};
use super::sharing::Sharing;
use super::standby::Standby;
use super::stream::Stream;
use super::window::Window;

/// The id of READs and acknowledgements. No subscription has it.
const READ_ID: u32 = 0;
/// After so many attempts to repair one loss, replies have the size that every path carries.
const FAILURES_FOR_SHORTEST: u8 = 4;
/// A caller that is this late may have missed a restart of all servers.
const AWAY: Span = Span::millis(50);

#[derive(Clone, Copy, Debug)]
pub(super) struct Config {
    /// Whose sequence; `None` for the whole order.
    pub(super) participant: Option<NodeId>,
    pub(super) position: Position,
    /// Whether to begin with the oldest retained transaction if the position is past retention.
    pub(super) may_skip: bool,
    /// The servers that may be used; at least one.
    pub(super) servers: ServerSet,
    pub(super) payload_max: usize,
    /// Bytes of the socket's receive buffer.
    pub(super) buffer: usize,
    /// Chooses the first server, and the order of the probes.
    pub(super) seed: u64,
}

fn is_wrong_instance(message: &ToClient<'_>) -> bool {
    matches!(message, ToClient::Refused(refused) if refused.reason == Refusal::WrongInstance)
}

/// The cluster no longer has a transaction that the caller has taken.
#[derive(Clone, Copy, Debug)]
struct Loss {
    running: Instance,
    /// Where a restore has cut the order. `None` after a rollback.
    cut: Option<Cut>,
}

#[derive(Debug)]
pub(super) struct Machine {
    instance: Instance,
    /// Who has named which instance: at first, and later in a HISTORY.
    reports: InstanceReports,
    /// The ancestors of the successor, if the subscription has met one, and the last number handed out before.
    ancestors: Ancestry,
    last_inherited: ParticipantSeq,
    lost: Option<Loss>,
    /// The caller has been [`AWAY`] since the last poll.
    was_caller_away: bool,
    stream: Stream,
    may_skip: bool,
    current: Attachment,
    /// The id of the current run of pages.
    id: u32,
    /// The cancellation for the server that was left.
    farewell: Option<Outgoing>,
    search: Search,
    pub(super) acks: Acks,
    /// Set until the servers have said where the cursor stands, if reading is to begin there.
    resuming: Option<Resuming>,
    /// `None` if the cursor may be shared.
    sharing: Option<Sharing>,
    /// The standby that the subscription stays behind, if any.
    standby: Option<Standby>,
    /// The number of the position that it was opened at.
    opened: ParticipantSeq,
    window: Window,
    payload_max: usize,
    /// The silence after which the server is asked whether it is alive.
    quiet_timeout: Span,
    /// How long the subscriber has waited for a page, and up to when that is counted.
    silence: Span,
    counted_until: LocalTime,
    /// Like `silence`, but the pages of a server without a quorum do not end it. `is_stalled`: the last page was one.
    unserved: Span,
    is_stalled: bool,
}

impl Machine {
    pub(super) fn new(config: &Config, now: LocalTime) -> Self {
        let Config { participant, position, may_skip, servers, payload_max, buffer, seed } = *config;
        let pick = |random: u8| servers.into_iter().cycle().nth(random.into()).unwrap_or_default();
        let [first, probed, ..] = seed.to_le_bytes();
        // Without an instance, `Down` starts a search among the servers, whose majority then names one.
        let health = if position.instance == Instance::NONE { Health::Down } else { Health::Unknown };
        Self {
            instance: position.instance,
            reports: InstanceReports::new(servers.len()),
            ancestors: Ancestry::default(),
            last_inherited: ParticipantSeq::default(),
            lost: None,
            was_caller_away: false,
            stream: Stream::after(participant, position.seq.get()),
            may_skip,
            current: Attachment::drawn(pick(first), health),
            id: READ_ID + 1,
            farewell: None,
            search: Search::new(servers, pick(probed), now),
            acks: Acks::new(CursorId::unnamed(participant), position.seq.get() > 0),
            resuming: None,
            sharing: None,
            standby: None,
            opened: position.seq,
            window: Window::new(payload_max.max(PAYLOAD_MIN), buffer),
            payload_max: payload_max.max(PAYLOAD_MIN),
            quiet_timeout: RENEW_EVERY,
            silence: Span::default(),
            counted_until: now,
            unserved: Span::default(),
            is_stalled: false,
        }
    }

    pub(super) const fn position(&self) -> Position {
        self.bookmark().position()
    }

    pub(super) const fn bookmark(&self) -> Bookmark {
        if self.resuming.is_some() {
            return Bookmark::at_cursor(self.stream.participant, Position::new(self.instance, self.opened));
        }
        self.stream.bookmark(self.instance)
    }

    /// Chooses the first server. Nothing must have been sent yet.
    pub(super) const fn begin_at(&mut self, server: ServerId) {
        self.current.server = server;
        self.current.is_drawn = false;
    }

    /// Withholds what this cursor of the whole order has not passed. Nothing must have been sent yet.
    pub(super) fn stay_behind(&mut self, cursor: CursorId) {
        self.standby = Some(Standby::new(cursor, self.search.servers, self.current.server));
    }

    pub(super) fn limit_window(&mut self, bytes: u64) {
        self.window.lower_limit(bytes);
    }

    pub(super) fn is_at_end(&self) -> bool {
        let has_all = match &self.standby {
            // For this subscription, the sequence ends at the standby's cursor.
            Some(standby) if self.stream.waiting() > 0 => standby.has_position(),
            _ => self.current.end <= self.stream.next(),
        };
        self.current.health == Health::Good && has_all && !self.is_ready() && self.resuming.is_none()
    }

    /// Names the transaction at the position that it was opened at.
    pub(super) fn set_landmark(&mut self, landmark: Landmark) {
        self.stream.reset(landmark);
    }

    /// Writes a message of `session`, behind what the subscription has seen.
    pub(super) fn put(&self, message: &Message, session: SessionId, body: &mut BodyWriter<'_>) -> Result<(), Full> {
        let (seq, landmark) = self.stream.seen();
        // A server looks for the landmark in the sequence that the message is about.
        let number = if matches!(message, Message::Question(_)) { landmark.order } else { OrderNo::new(seq) };
        put_since(body, &mut { session }, number)?;
        landmark.put_for(body, session)?;
        message.put(body)
    }

    /// Why the subscription has ended for good, if it has.
    pub(super) fn check_history(&self) -> Result<(), SubscriptionError> {
        let position = self.stream.last();
        let seen = self.bookmark().landmark.order;
        match self.lost {
            None => Ok(()),
            Some(Loss { running, cut: Some(cut) }) => Err(SubscriptionError::BeyondCut { position, cut, running }),
            Some(Loss { running, cut: None }) => Err(SubscriptionError::RolledBack { position, seen, running }),
        }
    }

    pub(super) const fn server(&self) -> Option<ServerId> {
        if matches!(self.current.health, Health::Good | Health::Poor) { Some(self.current.server) } else { None }
    }

    pub(super) const fn silence(&self) -> Span {
        self.silence
    }

    pub(super) fn is_acked(&self) -> bool {
        self.acks.is_settled()
    }

    pub(super) const fn participant(&self) -> Option<NodeId> {
        self.stream.participant
    }

    /// For how long the servers, or the standby, have kept the caller waiting.
    pub(super) fn unserved(&self) -> Span {
        self.unserved.max(self.standby.as_ref().map_or(Span::default(), Standby::confirmed_hold))
    }

    pub(super) fn why_unserved(&self, superseded: Option<Instance>) -> SubscriptionError {
        let is_stalled = self.is_stalled && self.server().is_some();
        let is_standby_slower = self.unserved() > self.unserved;
        let withheld = self.why_held().filter(|_| is_standby_slower);
        withheld.unwrap_or(SubscriptionError::Silent { silence: self.unserved, is_stalled, superseded })
    }

    pub(super) fn why_held(&self) -> Option<SubscriptionError> {
        self.standby.as_ref()?.why_held()
    }

    /// How long the oldest transaction that the standby withholds has been here.
    pub(super) fn hold(&self) -> Span {
        self.standby.as_ref().map_or(Span::default(), |standby| standby.hold_at(self.counted_until))
    }

    /// Acknowledging frees transactions for good, so it never goes past what the caller was handed.
    pub(super) fn ack(&mut self, Position { instance, seq, .. }: Position) -> Result<(), SubscriptionError> {
        self.check_history()?;
        let is_inherited = self.ancestors.has(instance) && seq <= self.last_inherited;
        // The position that it was opened at need not name an instance.
        let is_initial = instance == Instance::NONE && seq <= self.opened;
        if instance != self.instance && !is_inherited && !is_initial {
            return Err(SubscriptionError::ForeignAck { given: instance, subscribed: self.instance });
        }
        let last = self.position().seq;
        if seq > last {
            return Err(SubscriptionError::NotDelivered { given: seq, last });
        }
        self.acks.raise(seq)
    }

    pub(super) fn unconfirmed(&self) -> Option<ParticipantSeq> {
        if self.is_acked() { None } else { self.acks.pending() }
    }

    pub(super) fn is_ack_due(&self) -> bool {
        self.acks.is_owed(self.opened) && self.current.end.checked_sub(1) == Some(self.opened.get())
    }

    /// Whether [`Self::take`] has transactions or an error.
    pub(super) fn is_ready(&self) -> bool {
        let is_forbidden = self.standby.as_ref().is_some_and(Standby::is_forbidden);
        self.available(1) > 0
            || self.verdict().is_some()
            || self.lost.is_some()
            || is_forbidden
            || self.has_cursor_error()
    }

    pub(super) fn has_transactions(&self) -> bool {
        self.available(1) > 0 && self.lost.is_none()
    }

    /// How many transactions the caller may be handed now, up to `most`. Nothing else decides that (R-BEHIND).
    fn available(&self, most: usize) -> usize {
        if self.resuming.is_some() {
            return 0;
        }
        let limit = self.standby.as_ref().map_or(OrderNo::new(u64::MAX), Standby::limit);
        self.stream.count_through(limit, most)
    }

    pub(super) fn take(&mut self, most: usize) -> Result<Batch, SubscriptionError> {
        self.check_history()?;
        if let Some(error) = self.take_cursor_error() {
            return Err(error);
        }
        // The caller gets all transactions before it is told why no more come.
        let available = self.available(most);
        if available > 0 {
            return Ok(self.stream.take(available, self.instance));
        }
        if let Some(standby) = self.standby.as_mut().filter(|standby| standby.is_forbidden()) {
            return Err(standby.report_refusal());
        }
        let Some(obstacle) = self.verdict() else {
            return Ok(Batch::new(Vec::new(), 0, self.bookmark()));
        };
        self.search.forget_verdict();
        let seq = ParticipantSeq::new;
        Err(match obstacle {
            Obstacle::OtherInstance(running) => SubscriptionError::OtherInstance { expected: self.instance, running },
            Obstacle::Gone(from) => SubscriptionError::Gone { next: seq(self.stream.next()), oldest: seq(from) },
            Obstacle::Behind(end) => {
                SubscriptionError::PastTheEnd { position: self.stream.last(), last: seq(end.saturating_sub(1)) }
            }
            Obstacle::Forbidden => SubscriptionError::Forbidden,
            Obstacle::Version(version) => SubscriptionError::Version(version),
        })
    }

    fn verdict(&self) -> Option<Obstacle> {
        if !self.is_searching() {
            return None;
        }
        // A gap comes after the transactions that the standby withholds, and is reported after them.
        let is_next = |obstacle: &Obstacle| self.stream.waiting() == 0 || !matches!(obstacle, Obstacle::Gone(_));
        self.search.verdict(self.stream.next()).filter(is_next)
    }

    const fn is_searching(&self) -> bool {
        matches!(self.current.health, Health::Poor | Health::Down)
    }

    /// Adds the time since the last call to three waits: for any page (`silence`), for a page that is not stalled
    /// (`unserved`), and for the current server (`current.waited`). Time past `due` is the caller's delay: it does not
    /// count against a server, but may set `was_caller_away`. Call this before anything else.
    pub(super) fn advance(&mut self, now: LocalTime) {
        if self.lost.is_some() {
            return;
        }
        self.was_caller_away |= now.since(self.counted_until) >= AWAY && now.since(self.due()) >= AWAY;
        let is_silent = self.current.tries > 0 || self.current.health == Health::Down;
        let waited = if is_silent || self.is_stalled { now.min(self.due()).since(self.counted_until).get() } else { 0 };
        self.unserved = Span::new(self.unserved.get() + waited);
        if is_silent {
            self.silence = Span::new(self.silence.get() + waited);
            self.current.waited = Span::new(self.current.waited.get() + waited);
        }
        self.counted_until = now;
    }

    /// When [`Self::poll`] has something to send, if nothing arrives.
    pub(super) fn due(&self) -> LocalTime {
        if self.lost.is_some() {
            return LocalTime::NEVER;
        }
        let lead = self.current.lead.map_or(LocalTime::NEVER, |lead| lead.until);
        let served = self.server().map_or(LocalTime::NEVER, |_| self.cursor_due().min(self.stream.repair_due()));
        self.subscribe_due().min(self.search.due(self.is_searching())).min(served).min(lead).min(self.question_due())
    }

    /// When to ask where the standby's cursor stands.
    fn question_due(&self) -> LocalTime {
        let Some(standby) = &self.standby else { return LocalTime::NEVER };
        // Without a landmark, a question would pass for that of a reader that has seen nothing, and any successor would
        // invite it. No transaction has come then, so none is withheld.
        let (_, landmark) = self.stream.seen();
        if landmark == Landmark::NONE { LocalTime::NEVER } else { standby.due(&self.current.round_trip) }
    }

    /// When the next SUBSCRIBE is due: to grant credit, to retry, or to check on a quiet server. Time 0 means at once.
    fn subscribe_due(&self) -> LocalTime {
        let current = &self.current;
        if self.instance == Instance::NONE || (current.health == Health::Down && !current.must_ask) {
            return LocalTime::NEVER;
        }
        let has_new_credit = current.spent + self.credit() >= current.granted + self.window.step();
        if current.must_ask || has_new_credit {
            return LocalTime::default();
        }
        // The last SUBSCRIBE is still unanswered.
        if let Some(tries) = current.tries.checked_sub(1) {
            return current.asked.plus(current.round_trip.timeout(tries));
        }
        // Pages that the server has, and has credit for, are overdue after a round trip: the credit may be lost.
        let pause = if current.more && current.spent < current.granted {
            current.round_trip.timeout(0)
        } else {
            self.quiet_timeout
        };
        current.heard.plus(pause).min(current.asked.plus(RENEW_EVERY))
    }

    fn credit(&self) -> u64 {
        self.window.size().saturating_sub(self.stream.held() as u64)
    }

    /// The next datagram to send. Call it until it returns `None`, after all that has arrived was handled.
    pub(super) fn poll(&mut self, now: LocalTime) -> Option<Outgoing> {
        if self.lost.is_some() {
            return None;
        }
        self.run_timers(now);
        if now >= self.subscribe_due() {
            return Some(self.subscribe(now));
        }
        if let Some(server) = self.search.poll() {
            let probe = self.read(Cursor::new(self.stream.next(), 0), 1);
            return Some(Message::Read(probe).to(server));
        }
        let outgoing = self.poll_repair(now).or_else(|| self.farewell.take()).or_else(|| self.poll_ack(now));
        outgoing.or_else(|| self.poll_question(now)).or_else(|| self.poll_cursor(now))
    }

    fn poll_question(&mut self, now: LocalTime) -> Option<Outgoing> {
        self.standby.as_mut()?.note_waiting(self.stream.newest_waiting(), now);
        if now < self.question_due() {
            return None;
        }
        Some(self.standby.as_mut()?.ask(now))
    }

    /// Called whenever the next pages may be of another history.
    fn forget_standby_position(&mut self) {
        if let Some(standby) = &mut self.standby {
            standby.begin_again(self.current.server);
        }
    }

    /// Does what is due by `now`: moves to another server, takes a silent one for down, and schedules probes.
    #[inline(always)]
    fn run_timers(&mut self, now: LocalTime) {
        // `lead` is a pending move to a server that is ahead. The current server has had its time to catch up.
        if let Some(lead) = self.current.lead.filter(|lead| now >= lead.until) {
            self.move_to(lead.server, now);
        }
        if self.current.is_at_last_try() && self.current.health != Health::Down && now >= self.subscribe_due() {
            self.current.health = Health::Down;
        }
        // The server may have restarted with another history meanwhile. It could not check the *loose* bytes against
        // that history: pages behind a gap, or a partial transaction without its head.
        if self.was_caller_away || self.current.health == Health::Down {
            self.was_caller_away = false;
            self.drop_loose_bytes();
        }
        if now >= self.search.due(self.is_searching()) {
            self.search.probe(now, self.servers_to_probe(), self.is_searching());
            let is_overdue = now >= self.current.asked.plus(self.current.round_trip.timeout(self.current.tries));
            if self.current.health == Health::Down && is_overdue {
                // The current server may have come back, so it is asked again too.
                self.current.must_ask = true;
            }
        }
    }

    fn servers_to_probe(&self) -> ServerSet {
        let all = self.search.servers;
        if self.instance == Instance::NONE || self.probes_own_server() { all } else { all.without(self.current.server) }
    }

    /// A server without an archive counts towards the majority for "gone". Its stalled pages do not say that it has
    /// none; only its refusal of a READ does.
    fn probes_own_server(&self) -> bool {
        self.is_stalled && self.search.has_any_said_gone(self.stream.next())
    }

    fn poll_repair(&mut self, now: LocalTime) -> Option<Outgoing> {
        let server = self.server()?;
        let (start, gap) = self.stream.repair(now, &self.current.round_trip)?;
        let count = gap.end.number - start.number + u64::from(gap.end.offset > 0);
        let message = Message::Read(self.read(start, u16::try_from(count).unwrap_or(u16::MAX)));
        Some(Outgoing { server, reply_max: self.reply_max(gap.tries), message })
    }

    fn read(&self, from: Cursor, limit: u16) -> Read {
        let lookup = updated!(self.subscription(), from).lookup();
        Read::new(Query { id: READ_ID, limit, lookup }, from.offset)
    }

    /// Repairs that fail again and again may mean that the path drops long datagrams.
    fn reply_max(&self, failures: u8) -> usize {
        self.current.size.below(self.payload_max, failures / 2)
    }

    /// The acknowledgement to send now, if any.
    pub(super) fn poll_ack(&mut self, now: LocalTime) -> Option<Outgoing> {
        self.server()?;
        self.acks.poll(now).map(|seq| self.acknowledgement(seq))
    }

    /// What to send when the subscription ends.
    pub(super) fn close(&self) -> impl Iterator<Item = Outgoing> + use<> {
        let pending = self.acks.pending().filter(|_| self.instance != Instance::NONE && self.lost.is_none());
        pending.map(|seq| self.acknowledgement(seq)).into_iter().chain([self.cancellation()])
    }

    fn subscription(&self) -> Subscribe {
        let credit = u32::try_from(self.credit()).unwrap_or(u32::MAX);
        let participant = self.stream.participant;
        let from = self.stream.frontier();
        Subscribe::from_parts(self.id, participant, from, self.current.spent, credit, false)
    }

    fn cancellation(&self) -> Outgoing {
        Message::Subscribe(updated!(self.subscription(), cancel = true)).to(self.current.server)
    }

    const fn acknowledgement(&self, seq: ParticipantSeq) -> Outgoing {
        Message::Ack(Backlog::about(READ_ID, self.acks.cursor, Action::Change(Change::Ack { seq })))
            .to(self.current.server)
    }

    /// Builds a SUBSCRIBE, and notes it as sent.
    fn subscribe(&mut self, now: LocalTime) -> Outgoing {
        let subscribe = self.subscription();
        let current = &mut self.current;
        let granted = current.spent + u64::from(subscribe.credit);
        if granted > current.granted {
            self.window.on_grant(now, current.granted);
            current.granted = granted;
        }
        current.must_ask = false;
        current.asked = now;
        current.tries = current.tries.saturating_add(1);
        // The longer a sequence is idle, the more rarely its server is asked whether it is alive.
        self.quiet_timeout = Span::new(4 * self.quiet_timeout.get()).min(RENEW_EVERY);
        current.size.expire(now);
        // Each second failure shortens the pages. `expects_gone` means that a READ has found transactions past
        // retention. Only the first page of a run reports that, so it gets the shortest size, which every path carries.
        let failures = if current.expects_gone { FAILURES_FOR_SHORTEST } else { current.restarts };
        Outgoing { server: current.server, reply_max: self.reply_max(failures), message: Message::Subscribe(subscribe) }
    }

    /// Disowns the pages in flight. The next SUBSCRIBE starts a new run from the frontier.
    fn restart(&mut self) {
        self.id = self.id.wrapping_add(1).max(READ_ID + 1);
        self.current.granted = self.current.spent;
        self.window.forget_grants();
    }

    fn move_to(&mut self, server: ServerId, now: LocalTime) {
        self.farewell = Some(self.cancellation());
        self.search.avoid(self.current.server, now);
        self.current = Attachment::to(server, Health::Unknown);
        self.window.forget_path();
        self.forget_standby_position();
        self.stream.rewind();
        self.restart();
    }

    /// Handles a message of `server`, whose envelope names `instance`.
    pub(super) fn on_message(&mut self, now: LocalTime, server: ServerId, instance: Instance, message: &ToClient<'_>) {
        if !self.search.servers.contains(server) || self.lost.is_some() {
            return;
        }
        if self.instance == Instance::NONE && instance != Instance::NONE {
            self.learn_instance(server, instance);
            return;
        }
        let is_ancestor = self.ancestors.has(instance);
        let is_other_instance = instance != self.instance && instance != Instance::NONE;
        let obstacle = Obstacle::OtherInstance(instance);
        match message {
            ToClient::Refused(refused) => {
                // Only `WrongInstance` says whether the server continues the subscription's instance.
                if is_other_instance && is_wrong_instance(message) {
                    self.on_obstacle(server, obstacle);
                } else {
                    self.on_refusal(server, refused);
                }
            }
            _ if is_ancestor => self.on_ancestor_message(server, instance, message),
            ToClient::History(history) => self.on_history(server, instance, history),
            _ if instance == Instance::NONE => {}
            _ if is_other_instance => self.on_obstacle(server, obstacle),
            // From here on, the message is of the subscription's own instance.
            ToClient::Transactions(page) => self.route_page(now, server, page),
            ToClient::Backlogs(reply) => match &mut self.standby {
                Some(standby) if reply.head.id != READ_ID && reply.head.id < Backlog::RESUME_ID => {
                    standby.on_reply(server, reply)
                }
                _ => self.on_cursor_reply(server, reply),
            },
            _ => {}
        }
    }

    /// Handles a message, other than a refusal, of an instance from which the subscription's own was restored.
    ///
    /// Most are late, and are ignored. But a server may still run the ancestor, which knows nothing of the restore. It
    /// may take our instance for a side branch of its own history, and list it in a HISTORY as an invitation to
    /// follow. The subscription must not go back, so it notes that this server runs another instance.
    #[inline(always)]
    fn on_ancestor_message(&mut self, server: ServerId, ancestor: Instance, message: &ToClient<'_>) {
        if matches!(message, ToClient::History(history) if history.ancestry().has(self.instance)) {
            self.on_obstacle(server, Obstacle::OtherInstance(ancestor));
        }
    }

    /// Counts a server's vote while the subscription has no instance, and adopts the one that a majority names.
    fn learn_instance(&mut self, server: ServerId, instance: Instance) {
        self.reports.record(server, instance);
        if let Some(agreed) = self.reports.majority() {
            self.instance = agreed;
            let is_drawn = self.current.is_drawn;
            self.current = Attachment::to(self.current.server, Health::Unknown);
            self.current.is_drawn = is_drawn;
            self.search.end();
        }
    }

    /// Handles the reply of a successor, or of a server that lacks what the subscription has seen.
    fn on_history(&mut self, server: ServerId, running: Instance, history: &HistoryView<'_>) {
        let fit = history.head.fit;
        let ancestry = history.ancestry();
        let is_own = running == self.instance;
        let (seen_seq, landmark) = self.stream.seen();
        let is_rollback = is_own && fit == Fit::Lost;
        let is_successor = !is_own && ancestry.has(self.instance);
        let is_outdated = history.head.asked != landmark;
        if is_outdated || !(is_rollback || is_successor) {
            return;
        }
        if server == self.current.server {
            self.current.health = Health::Down;
        }
        // A successor needs a majority, because one server may be a rehearsal of a restore, at a reused address.
        self.reports.record(server, running);
        if is_successor && self.reports.majority() != Some(running) {
            return;
        }
        match fit {
            // Nothing that was seen is known to be lost, so the subscription goes on in the successor.
            Fit::Held | Fit::Ahead => {
                self.instance = running;
                self.ancestors = ancestry;
                self.last_inherited = self.stream.last();
                self.acks.begin_again(seen_seq > 0 && self.resuming.is_none());
                self.sharing = self.sharing.as_ref().map(|_| Sharing::new(self.search.servers));
                self.stream.rewind();
            }
            // The caller has not taken the lost transaction, so ask again about the last one that it has taken.
            Fit::Lost | Fit::BeyondCut if seen_seq > self.stream.last().get() => {
                self.stream.reset(self.bookmark().landmark);
            }
            // The caller has taken it, so the subscription ends for good.
            Fit::Lost => self.lost = Some(Loss { running, cut: None }),
            Fit::BeyondCut => {
                self.lost = Some(Loss { running, cut: ancestry.cut_of(self.instance) });
                self.ancestors = ancestry;
            }
        }
        self.current = Attachment::to(server, Health::Unknown);
        self.window.forget_path();
        self.forget_standby_position();
        self.search.end();
        self.restart();
    }

    pub(super) const fn ancestors(&self) -> &Ancestry {
        &self.ancestors
    }

    /// R-SUPERSEDED: the instance has a successor, which may not have the transactions that are waiting here.
    pub(super) fn leave_instance(&mut self) {
        if self.server().is_some() || self.stream.waiting() > 0 {
            self.stream.reset(self.bookmark().landmark);
            self.current = Attachment::to(self.current.server, Health::Down);
            self.forget_standby_position();
            self.restart();
        }
    }

    pub(super) fn on_obstacle(&mut self, server: ServerId, obstacle: Obstacle) {
        self.search.record(server, Some(obstacle));
        if server == self.current.server {
            self.current.health = Health::Down;
        }
    }

    fn on_refusal(&mut self, server: ServerId, refused: &Refused) {
        if refused.reason == Refusal::NotMember && refused.detail == Refused::NO_ARCHIVE {
            self.search.note_no_archive(server);
        }
        match refused.reason {
            _ if let Some(version) = version::refused_for(refused) => {
                self.on_obstacle(server, Obstacle::Version(version))
            }
            // A server also says `Malformed` to a readable request for which the key lacks the right.
            Refusal::Malformed => self.on_obstacle(server, Obstacle::Forbidden),
            // A stalled server refuses probes, but still takes acknowledgements, so it does not count as down. If it
            // has really left the cluster, the SUBSCRIBEs to it time out.
            Refusal::NotMember if self.probes_own_server() => {}
            Refusal::NotMember if server == self.current.server => self.current.health = Health::Down,
            // A server that stays overloaded counts as silent, and its pages show if it has no quorum.
            _ => {}
        }
    }

    /// A new process sends a CHALLENGE before any page, and may have another history.
    pub(super) fn on_challenge(&mut self, server: ServerId) {
        if server == self.current.server {
            self.current.on_challenge();
            self.drop_loose_bytes();
            self.forget_standby_position();
        }
    }

    fn drop_loose_bytes(&mut self) {
        if self.stream.has_loose_bytes() {
            self.stream.rewind();
            self.restart();
            self.current.must_ask = true;
        }
    }
}
