//! [`Machine`]: its state, and the steps of a turn. Each file here adds the methods of one mechanism.

mod answers;
mod connection;
mod data;
mod finish;
mod handshake;
mod health_checks;
mod history;
mod idempotency;
mod in_order;
mod instances;
mod lookups;
mod path_mtu;
mod provisional;
mod refusals;
mod retries;
mod send;
mod server_health;
mod submit_run;
mod timing;

use std::collections::VecDeque;

use ordain_types::{
    HISTORY_MAX, Instance, LocalTime, OrderNo, PARTICIPANTS_MAX, Principal, RequestNo, SERVERS_MAX, ServerId,
    ServerSet, SessionId, TxId, WINDOW,
};
use ordain_wire::address_validation::Challenge;
use ordain_wire::auth::{NameError, principal_id};
use ordain_wire::client::{OpenedSession, ToClient, parse_to_client};
use ordain_wire::connection::Connection;
use ordain_wire::data::echo::Echo;
use ordain_wire::encryption::Encryption;
use ordain_wire::history::{Ancestry, HistoryView};
use ordain_wire::since::of_session;
use ordain_wire::timing::Timing;
use ordain_wire::{ClientEnvelope, DropReason, Notice, Opened, PAYLOAD_MAX, PAYLOAD_MIN};

use self::lookups::Lookups;
use self::path_mtu::Path;
use super::auth::Authenticator;
use super::backoff::{REFUSED_LEVELS, WAITS};
use super::connection::ServerConnection;
use super::credits::Credits;
use super::in_flight::{InFlight, Links, List, Pool, Queue};
use super::latest_order::LatestOrder;
use super::provisional::Store;
use super::reassembly::Reassembler;
use super::retry_budget::RetryBudget;
use super::sender_order::SenderOrder;
use super::server_health::ServerHealth;
use super::sessions::Sessions;
use super::types::{
    Ask, Choice, Config, Counters, End, Event, Handle, RefusalDetails, RefusedSession, ServerView, SubmitError,
};
use super::uploader::Uploader;
use crate::instance_quorum::InstanceReports;
use crate::retry_token::RetryToken;

/// Number of former instances remembered in order to drop their late datagrams.
const RETIRED_MAX: usize = 8;

/// Maximum number of times that a request moves to a new session because the servers do not know its old one.
const MOVES_MAX: u8 = 3;

/// Where a new request goes.
struct Route {
    server: ServerId,
    /// Its session and its number there, unless it has to wait for those.
    number: Option<(u32, RequestNo)>,
}

/// A datagram that has passed authentication.
#[derive(Clone, Copy)]
struct Authenticated<'a> {
    /// As it was received.
    datagram: &'a [u8],
    envelope: ClientEnvelope,
    /// Its messages, decrypted.
    body: &'a [u8],
}

/// The client. See the module for how to drive it.
#[derive(Debug)]
pub struct Machine {
    config: Config,
    principal: Principal,
    auth: Authenticator,
    /// The messages of a decrypted datagram.
    plain: Box<[u8]>,
    random: fastrand::Rng,
    instance: Instance,
    reports: InstanceReports,
    retired: VecDeque<Instance>,
    ancestry: Ancestry,
    /// The servers whose last datagram was of an instance that is over.
    superseded: ServerSet,
    /// The last token from before a loss that the program has not accepted yet.
    before_loss: Option<RetryToken>,
    /// Whether requests that were never sent also end with the history in which they were submitted.
    ties_unsent: bool,
    sessions: Sessions,
    pool: Pool,
    /// Requests that are still to be sent, by server.
    out: [List; SERVERS_MAX],
    /// Requests whose long data is being uploaded, by server, and how many there are in all.
    uploading: [List; SERVERS_MAX],
    upload_count: usize,
    uploaders: [Uploader; SERVERS_MAX],
    /// Sessions whose OPEN is still to be sent, by server.
    opens: [VecDeque<u32>; SERVERS_MAX],
    /// Sessions whose OPEN was sent, oldest first.
    opening: VecDeque<(u32, LocalTime)>,
    /// Attempts to open a session since one was opened.
    open_attempts: u8,
    open_refused: Option<RefusalDetails>,
    lookups: Lookups,
    /// How many requests are [`Lateness::Unknown`](super::in_flight::Lateness).
    unknown_count: usize,
    /// See [`Machine::take_fallback`].
    has_fallen_back: bool,
    /// See [`Machine::take_left_at_gap`].
    left_at_gap: Option<TxId>,
    /// See [`Machine::next_late_call`]. A call is added only once.
    late_calls: Vec<Handle>,
    /// The latest refusal of a session, by server.
    refusals: [Option<RefusedSession>; SERVERS_MAX],
    /// Waiting for an answer: by the server asked last, and level of backoff, or
    /// [`CONFIRMING`](super::backoff::CONFIRMING).
    wait: [[List; WAITS]; SERVERS_MAX],
    /// By server: its lists in `wait` from this index on are empty. Without retries, only one list needs checking.
    waits_used: [usize; SERVERS_MAX],
    /// Temporarily refused, by level of backoff.
    refused: [List; REFUSED_LEVELS],
    /// Waiting for a session, oldest first.
    sessionless: List,
    /// All requests in flight, oldest first.
    age: List,
    health: [ServerHealth; SERVERS_MAX],
    /// The servers whose health check is still to be sent.
    unsent_checks: ServerSet,
    credits: [Credits; SERVERS_MAX],
    paths: [Path; SERVERS_MAX],
    /// No path is probed before this time.
    probes_due: LocalTime,
    /// The CHALLENGE of each server that is still to be answered.
    challenges: [Option<Challenge>; SERVERS_MAX],
    connections: [ServerConnection; SERVERS_MAX],
    budget: RetryBudget,
    /// Set if no server had credit for the last request submitted: the latest time at which to try again.
    backpressure: Option<LocalTime>,
    /// Retries that are due wait until then, or until a server is heard.
    retries_blocked_until: LocalTime,
    answers: Reassembler,
    store: Store,
    latest: LatestOrder,
    order: SenderOrder,
    /// Each server's latest TIMING, with its session.
    timings: [Option<(SessionId, Timing)>; SERVERS_MAX],
    counters: Counters,
    /// How many servers the cluster has, by the last session that was opened; 0 before.
    pub cluster_size: u8,
}

/// What becomes of the messages in a datagram that names another instance.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Messages {
    Read,
    Drop,
}

impl Machine {
    /// A client that opens its first sessions in its first turn. All memory is allocated here.
    ///
    /// # Errors
    /// If the principal's name is invalid.
    ///
    /// # Panics
    /// If a value in the configuration is out of range.
    pub fn new(config: Config) -> Result<Self, NameError> {
        assert!((1..=SERVERS_MAX).contains(&config.servers), "{} servers", config.servers);
        assert!((1..=PARTICIPANTS_MAX).contains(&config.participants_max), "{} participants", config.participants_max);
        assert!(config.payload_max >= PAYLOAD_MIN, "datagrams of {} bytes", config.payload_max);
        assert!(config.requests_per_datagram > 0 && config.sessions > 0, "no requests or no sessions");
        if let Choice::Server(server) = config.choice {
            assert!(server.index() < config.servers, "server {server} of {}", config.servers);
        }
        let principal = principal_id(&config.name)?;
        let mut random = fastrand::Rng::with_seed(config.seed);
        // Clients with one session each must not all begin with the same server.
        let first = if config.sessions_at_once < config.servers { random.usize(0..config.servers) } else { 0 };
        let homes = (0..config.sessions).map(|session| match config.choice {
            Choice::Server(server) => server,
            Choice::Spread => server((first + session) % config.servers),
        });
        let requests = config.in_flight_max.min(config.sessions * WINDOW);
        let mut machine = Self {
            principal,
            auth: Authenticator::new(principal, config.key),
            plain: vec![0; PAYLOAD_MAX].into(),
            random,
            instance: config.instance,
            reports: InstanceReports::new(config.servers),
            retired: VecDeque::with_capacity(RETIRED_MAX),
            superseded: ServerSet::EMPTY,
            ancestry: Ancestry::default(),
            before_loss: None,
            ties_unsent: false,
            sessions: Sessions::new(homes),
            pool: Pool::new(requests, config.participants_max),
            out: [List::EMPTY; SERVERS_MAX],
            uploading: [List::EMPTY; SERVERS_MAX],
            upload_count: 0,
            uploaders: std::array::from_fn(|_| Uploader::new()),
            opens: std::array::from_fn(|_| VecDeque::new()),
            opening: VecDeque::with_capacity(config.sessions),
            open_attempts: 0,
            open_refused: None,
            lookups: Lookups::default(),
            unknown_count: 0,
            has_fallen_back: false,
            left_at_gap: None,
            late_calls: Vec::new(),
            refusals: [None; SERVERS_MAX],
            waits_used: [0; SERVERS_MAX],
            wait: [[List::EMPTY; WAITS]; SERVERS_MAX],
            refused: [List::EMPTY; REFUSED_LEVELS],
            sessionless: List::EMPTY,
            age: List::EMPTY,
            health: [ServerHealth::default(); SERVERS_MAX],
            unsent_checks: ServerSet::EMPTY,
            credits: [Credits::new(config.receive_buffer / config.servers); SERVERS_MAX],
            paths: [Path::new(config.payload_max, config.seed); SERVERS_MAX],
            probes_due: LocalTime::NEVER,
            challenges: [None; SERVERS_MAX],
            connections: Default::default(),
            budget: RetryBudget::default(),
            backpressure: None,
            retries_blocked_until: LocalTime::default(),
            answers: Reassembler::default(),
            store: Store::new(requests),
            latest: LatestOrder::default(),
            order: SenderOrder::default(),
            timings: [None; SERVERS_MAX],
            counters: Counters::default(),
            cluster_size: 0,
            config,
        };
        let at_once = machine.config.sessions_at_once.max(1);
        machine.open_up_to(at_once);
        Ok(machine)
    }

    /// Queues a request; it is sent with the next [`Machine::fill`].
    ///
    /// # Errors
    /// [`SubmitError`]: the request was not queued.
    #[inline]
    pub fn submit(&mut self, now: LocalTime, ask: &Ask<'_>) -> Result<Handle, SubmitError> {
        self.submit_since(now, ask, None)
    }

    /// Queues a new request. `since` is an order number from before its transaction's first attempt, if one is given.
    #[inline]
    fn submit_since(&mut self, now: LocalTime, ask: &Ask<'_>, since: Option<OrderNo>) -> Result<Handle, SubmitError> {
        let got = ask.participants.len();
        let most = self.config.participants_max;
        if got == 0 || got > most {
            return Err(SubmitError::Participants { got, most });
        }
        if usize::from(ask.depth) > HISTORY_MAX {
            return Err(SubmitError::Depth { got: ask.depth });
        }
        self.backpressure = None;
        if self.pool.is_full() {
            return Err(SubmitError::Full);
        }
        if self.sessions.open() == 0 {
            return Err(SubmitError::NoSession);
        }
        let Route { server: first_server, number } = self.route(now)?;
        let (session, request) = number.unwrap_or_default();
        let flight = InFlight { since, ..InFlight::unsent(ask, session, request, first_server, now) };
        let slot = self.pool.take(&flight, ask.participants).expect("the pool is not full");
        self.pool.ages.push_back(&mut self.age, slot);
        // Only a request that has a session and a number there can be sent. Any other waits for those.
        if number.is_some() {
            self.sessions.start_request(session, request, slot);
            self.pool.queues.push_back(&mut self.out[first_server.index()], slot);
            self.credits[first_server.index()].enter(flight.answer_bytes);
        } else if self.order.is_on {
            self.hold_last(slot);
        } else {
            self.enqueue(slot, Queue::Sessionless);
        }
        self.open_enough();
        if since.is_none() {
            self.ensure_recent(now);
        }
        Ok(Handle { slot, generation: self.pool.get(slot).generation })
    }

    /// Handles a datagram from `server`'s address.
    pub fn receive(&mut self, now: LocalTime, server: ServerId, datagram: &[u8], sink: &mut impl FnMut(Event<'_>)) {
        self.receive_all(now, server, datagram, sink, &mut |_, _| {});
    }

    /// Handles a datagram like `receive`, and passes the replies to [`Machine::fill_relays`] on to `relays`.
    pub fn receive_all(
        &mut self,
        now: LocalTime,
        server: ServerId,
        datagram: &[u8],
        sink: &mut impl FnMut(Event<'_>),
        relays: &mut impl FnMut(Instance, &ToClient<'_>),
    ) {
        self.counters.received += 1;
        // A decrypted body borrows this buffer while the rest of the machine changes.
        let mut plain = std::mem::take(&mut self.plain);
        match self.auth.open(datagram, self.principal, &mut plain) {
            Ok(Opened::Body(envelope, body)) => {
                self.on_body(now, server, Authenticated { datagram, envelope, body }, sink, relays)
            }
            Ok(Opened::OtherVersion(_, version)) => sink(Event::OtherVersion(server, version)),
            Err(reason) => self.drop(reason),
        }
        self.plain = plain;
    }

    /// Handles an authenticated datagram: checks its instance, and passes each message to its handler.
    fn on_body(
        &mut self,
        now: LocalTime,
        server: ServerId,
        received: Authenticated<'_>,
        sink: &mut impl FnMut(Event<'_>),
        relays: &mut impl FnMut(Instance, &ToClient<'_>),
    ) {
        let Authenticated { datagram, envelope, body } = received;
        self.auth.channel.note(Encryption::of(datagram));
        self.auth.on_datagram(server, datagram);
        if let Some(challenge) = Challenge::of(body) {
            return self.on_challenge(now, server, challenge);
        }
        if let Some(connection) = Connection::of(body) {
            return self.on_connection(now, server, connection);
        }
        if let Some(echo) = Echo::of(body) {
            return self.on_echo(now, server, echo);
        }
        let Ok(mut messages) = parse_to_client(body, envelope.session) else { return self.drop(DropReason::Malformed) };
        if envelope.instance != Instance::NONE && envelope.instance != self.instance {
            let verdict = self.on_other_instance(now, server, &envelope, body, sink);
            if verdict == Messages::Drop {
                return self.drop(DropReason::Instance);
            }
        }
        // That may have changed the client's instance.
        if envelope.instance == self.instance && self.instance != Instance::NONE {
            self.reports.record(server, self.instance);
            self.superseded.remove(server);
        }
        self.on_envelope(now, server, datagram);
        // A HISTORY counts only together with the OPENED that follows it.
        let mut history = None;
        while let Some((session, message)) = messages.next() {
            match message {
                _ if session == self.lookup_session() => {
                    if envelope.instance == self.instance || matches!(message, ToClient::Refused(_)) {
                        self.on_lookup_reply(now, server, &message, sink);
                    }
                }
                ToClient::History(view) => history = Some(view),
                ToClient::Opened(opened) => {
                    self.credits[server.index()].bdp.opened(now, opened.nonce);
                    self.judge_delay(now, server, opened.nonce);
                    self.judge_progress(now, server, of_session(session));
                    self.on_open_reply(now, envelope.instance, session, opened, history.take());
                }
                ToClient::Answer(view) | ToClient::Corrected(view) => {
                    self.on_answer(now, server, session, view, &mut messages, sink)
                }
                ToClient::Answers(run) => self.on_answers(now, server, session, run, sink),
                ToClient::Relay(_) | ToClient::Refused(_) if session == self.relay_session() => {
                    relays(envelope.instance, &message)
                }
                // No request has the number 0, so this is taken for the refusal of an OPEN.
                ToClient::Refused(refused) if refused.request.get() == 0 => {
                    self.on_session_refused(now, server, envelope.instance, &refused);
                }
                ToClient::Refused(refused) => self.on_refused(now, server, session, &refused, sink),
                ToClient::Confirmed(confirmed) => self.on_confirmed(server, session, confirmed.request, sink),
                ToClient::Missing(missing) => self.on_missing(now, server, session, &missing),
                ToClient::Timing(timing) => self.timings[server.index()] = Some((session, timing)),
                ToClient::Draining => self.health[server.index()].avoid(now),
                ToClient::Credit(_)
                | ToClient::Absent(_)
                | ToClient::Backlogs(_)
                | ToClient::BackupRows(_)
                | ToClient::Relay(_)
                | ToClient::Records(_)
                | ToClient::Transactions(_)
                | ToClient::State(_)
                | ToClient::StopWord(_) => {}
            }
        }
    }

    /// Handles an OPENED from a server of `instance`, with the HISTORY that came before it.
    fn on_open_reply(
        &mut self,
        now: LocalTime,
        instance: Instance,
        session: SessionId,
        opened: OpenedSession,
        history: Option<HistoryView<'_>>,
    ) {
        if health_checks::is_check(opened.nonce) {
            return;
        }
        if instance == self.instance {
            // The nonce shows that the HISTORY is no replay.
            if let Some(history) = history
                && self.concerns(session, &ToClient::Opened(opened))
            {
                self.on_history(opened.nonce, &history);
            }
            self.on_opened(now, &opened, of_session(session));
        } else if instance == Instance::NONE {
            // An order number means nothing without its instance.
            self.on_opened(now, &opened, None);
        }
    }

    /// Takes what a server says of itself in every datagram.
    #[inline]
    fn on_envelope(&mut self, now: LocalTime, server: ServerId, datagram: &[u8]) {
        let server_index = server.index();
        self.on_heard(now, server_index);
        self.credits[server_index].bdp.update(now, self.health[server_index].round_trip());
        self.credits[server_index].on_credit(now, Notice::of(datagram));
        self.latest.expect_within(self.health[server_index].usual_within());
    }

    /// Handles the retries and timeouts that are due.
    pub fn tick(&mut self, now: LocalTime, sink: &mut impl FnMut(Event<'_>)) {
        while let Some(slot) = self.age.first().filter(|slot| self.times_out(*slot) <= now) {
            if let flight @ InFlight { queue: Queue::Wait(_), .. } = self.pool.get(slot) {
                // A deadline may be too short for a retry, and so for any other sign of loss.
                self.suspect_size(flight.asked, now);
            }
            self.time_out(slot, sink);
        }
        if self.upload_count > 0 {
            self.advance_uploads(now);
        }
        self.detect_silent(now);
        if self.retries_blocked_until <= now {
            self.retries_blocked_until = LocalTime::default();
            for server_index in 0..self.config.servers {
                self.retry_all_due(server_index, now);
            }
        }
        self.retry_refused(now);
        if self.lookups.due().is_some() {
            self.poll_lookups(now);
        }
        if self.unknown_count > 0 {
            self.end_unknown(now, sink);
        }
        self.assign_sessions(now);
        self.send_held(now);
        self.reopen(now);
        if self.probes_due <= now {
            self.poll_paths(now);
        }
        if self.latest.due().is_some() {
            self.poll_probe(now);
        }
        if self.backpressure.is_some_and(|until| until <= now || self.opens_for_new() <= now) {
            self.backpressure = None;
        }
    }

    /// Retries the due requests that wait for one server, level by level.
    #[inline]
    fn retry_all_due(&mut self, server_index: usize, now: LocalTime) {
        let lists = &self.wait[server_index];
        let used = &mut self.waits_used[server_index];
        // Drop the empty levels at the top, so that later turns need not look at them.
        while lists[..*used].last().is_some_and(|list| list.first().is_none()) {
            *used -= 1;
        }
        for level in 0..*used {
            self.retry_due(server_index, level, now);
        }
    }

    /// Ends a request as [`End::Unanswered`], if it is still in flight.
    pub fn give_up(&mut self, handle: Handle, sink: &mut impl FnMut(Event<'_>)) {
        let flight = self.pool.get(handle.slot);
        if flight.generation == handle.generation && flight.queue != Queue::Nowhere {
            self.finish(handle.slot, End::Unanswered, OrderNo::default(), sink);
        }
    }

    /// Ends all requests in flight as [`End::Unanswered`].
    pub fn give_up_all(&mut self, sink: &mut impl FnMut(Event<'_>)) {
        while let Some(slot) = self.age.first() {
            self.finish(slot, End::Unanswered, OrderNo::default(), sink);
        }
    }

    /// A server for which there is something to send.
    #[must_use]
    pub fn output(&self) -> Option<ServerId> {
        // Requests may have to wait for the reply to a probe for the latest order number. Nothing else waits for it.
        let is_blocked = self.latest.blocks_requests(self.config.servers);
        let has_output = |index: &usize| {
            let opens = self.has_unsent_open(server(*index));
            let has_request = self.out[*index].first().is_some() && self.may_pass_uploads(server(*index));
            ((has_request || self.has_piece_ready(server(*index))) && !is_blocked)
                || opens
                || self.paths[*index].has_unsent_probe()
                || (self.lookups.has_unsent(server(*index)) && !is_blocked)
                || self.challenges[*index].is_some()
        };
        (0..self.config.servers).find(has_output).map(server)
    }

    /// When [`Machine::tick`] next has work; [`LocalTime::NEVER`] if only a datagram or a request can cause any.
    #[must_use]
    pub fn deadline(&self) -> LocalTime {
        let waits = (0..self.config.servers).flat_map(|server_index| {
            (0..self.waits_used[server_index]).filter_map(move |level| self.next_due(server_index, level))
        });
        let waits = waits.map(|(_, due)| due.max(self.retries_blocked_until));
        let age = self.age.first().map(|slot| self.times_out(slot));
        let opening = self.opening.front().map(|(_, sent)| sent.plus(self.open_timeout()));
        let silent = (0..self.config.servers).map(|server_index| self.silent_at(server_index));
        let others = silent.chain(self.refused_due()).chain(self.backpressure).chain(self.latest.due());
        let waits = waits.chain(if self.upload_count > 0 { self.uploads_due() } else { None });
        waits
            .chain(age)
            .chain(opening)
            .chain(others)
            .chain(self.order.due)
            .chain(self.lookups.due())
            .fold(self.probes_due, LocalTime::min)
    }

    /// After [`SubmitError::Full`]: the latest time at which to try again, if the servers apply backpressure. An answer
    /// may end it earlier. `None` if the client's own limits are the reason, or the backpressure has ended.
    #[must_use]
    pub const fn held_back(&self) -> Option<LocalTime> {
        self.backpressure
    }

    /// The server that a newly submitted request goes to first.
    #[must_use]
    #[inline]
    pub fn first_server(&self, handle: Handle) -> ServerId {
        self.pool.get(handle.slot).first
    }

    /// Requests in flight.
    #[must_use]
    #[inline]
    pub fn in_flight(&self) -> usize {
        self.pool.in_use()
    }

    /// Sessions that can be used.
    #[must_use]
    pub fn sessions_open(&self) -> usize {
        self.sessions.open()
    }

    /// Maximum number of sessions.
    #[must_use]
    pub fn sessions(&self) -> usize {
        self.sessions.len()
    }

    /// How each server last refused a session, server 1 first; `None` for one that never did.
    #[must_use]
    pub fn open_refusals(&self) -> &[Option<RefusedSession>] {
        &self.refusals[..self.config.servers]
    }

    /// What is known of a server.
    #[must_use]
    pub fn peer(&self, server: ServerId) -> ServerView {
        let health = &self.health[server.index()];
        ServerView {
            heard: (health.heard != LocalTime::default()).then_some(health.heard),
            silent: health.avoid,
            round_trip: health.round_trip(),
            notice: health.timeout(&self.config),
        }
    }

    /// The instance the servers are in, as far as is known.
    #[must_use]
    pub const fn instance(&self) -> Instance {
        self.instance
    }

    /// The client's counters.
    #[must_use]
    pub const fn counters(&self) -> Counters {
        self.counters
    }

    fn envelope(&self, session: SessionId) -> ClientEnvelope {
        ClientEnvelope { instance: self.instance, principal: self.principal, session }
    }

    /// Whether the next request to be sent to this server is a retry.
    #[inline]
    fn next_is_retry(&self, server: ServerId) -> bool {
        self.out[server.index()].first().is_some_and(|slot| self.pool.get(slot).attempts > 0)
    }

    /// Records a sign of life from the server with index `server_index`.
    fn on_heard(&mut self, now: LocalTime, server_index: usize) {
        if self.is_quiet(server_index, now) {
            let timeout = self.health[server_index].timeout(&self.config);
            self.health[server_index].recover(now, timeout);
        }
        self.health[server_index].on_datagram(now);
        self.retries_blocked_until = LocalTime::default();
    }

    /// A CHALLENGE or a connection shows that a process runs, not that it serves: it may keep restarting.
    fn on_handshake(&mut self, now: LocalTime, server_index: usize) {
        let avoid = self.health[server_index].avoid;
        self.on_heard(now, server_index);
        self.health[server_index].avoid = avoid;
    }

    const fn drop(&mut self, reason: DropReason) {
        self.counters.dropped[reason.index()] += 1;
    }

    fn times_out(&self, slot: u32) -> LocalTime {
        self.pool.get(slot).submitted.plus(self.config.timeout)
    }

    /// Ends a request that timed out: as refused if no server can have admitted it, otherwise as unanswered.
    fn time_out(&mut self, slot: u32, sink: &mut impl FnMut(Event<'_>)) {
        let flight = self.pool.get(slot);
        let end = match flight.last_refusal {
            Some(verdict) if flight.attempts > 0 && flight.is_nowhere() && !flight.has_met_gap => End::Refused(verdict),
            _ => End::Unanswered,
        };
        self.finish(slot, end, OrderNo::default(), sink);
    }

    /// The list of a queue at the server with index `server_index`, and the links that all queues share.
    fn list(&mut self, queue: Queue, server_index: usize) -> Option<(&mut Links, &mut List)> {
        let list = match queue {
            Queue::Out => &mut self.out[server_index],
            Queue::Uploading => &mut self.uploading[server_index],
            Queue::Wait(level) => &mut self.wait[server_index][usize::from(level)],
            Queue::Refused(level) => &mut self.refused[usize::from(level)],
            Queue::Sessionless => &mut self.sessionless,
            Queue::Held | Queue::Nowhere => return None,
        };
        Some((&mut self.pool.queues, list))
    }

    /// Puts a request at the end of a queue.
    #[inline(always)]
    fn enqueue(&mut self, slot: u32, queue: Queue) {
        let flight = self.pool.get_mut(slot);
        flight.queue = queue;
        let server_index = flight.asked.index();
        let answer_bytes = flight.answer_bytes;
        let long_len = flight.long_len();
        let Some((links, list)) = self.list(queue, server_index) else { return };
        links.push_back(list, slot);
        if let Queue::Wait(level) = queue {
            self.waits_used[server_index] = self.waits_used[server_index].max(usize::from(level) + 1);
        }
        self.upload_count += usize::from(queue == Queue::Uploading);
        if queue.is_at_server() {
            self.credits[server_index].enter(answer_bytes);
            self.credits[server_index].add_long_data(long_len);
        }
    }

    /// Takes a request out of the queue it is in.
    #[inline(always)]
    fn dequeue(&mut self, slot: u32) {
        let flight = self.pool.get_mut(slot);
        let queue = std::mem::take(&mut flight.queue);
        let server_index = flight.asked.index();
        let answer_bytes = flight.answer_bytes;
        let long_len = flight.long_len();
        // A held request is in no list, but may be noted as the first that is held.
        let Some((links, list)) = self.list(queue, server_index) else { return self.unhold(slot) };
        links.remove(list, slot);
        if queue == Queue::Uploading {
            self.upload_count -= 1;
            self.uploaders[server_index].remove(slot);
        }
        if queue.is_at_server() {
            self.credits[server_index].leave(answer_bytes);
            self.credits[server_index].remove_long_data(long_len);
        }
    }
}

fn server(index: usize) -> ServerId {
    ServerId::from_index(index).expect("below SERVERS_MAX")
}

fn next(after: ServerId, servers: usize) -> ServerId {
    server((after.index() + 1) % servers)
}
