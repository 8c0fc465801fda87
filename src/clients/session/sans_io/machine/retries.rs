//! Which server a request goes to, and when it is retried.
//!
//! **First** a request goes to its session's home server, if that has credit (`credits`), else to another that has.
//! An avoided server gets no new request while there is another, even if the program prefers it. `health_checks` finds
//! out when it is back.
//! **A slow request** is retried at the same server while that server is alive. There the retry is merged with the
//! first attempt; at another server it would create one more entry for all servers. The request moves only after
//! [`ATTEMPTS_HERE`] attempts, or at once if the server is [`FAR_SLOWER`] than another. A server may respond and yet
//! never answer, as one does that keeps restarting. So retries also cause health checks of the avoided servers.
//! All these retries are charged to the retry budget.
//! **A silent server** has sent nothing for the length of the timeout (`server_health`). Its requests all fail over at
//! once to servers that respond steadily. These moves are free, because the number of requests is bounded and each has
//! one free move. While all servers are silent, a move would only add an entry, so it is charged.
//! **After a stall** the servers come back one after the other and answer the requests that they hold. So until a
//! server responds steadily, no request moves to it and its earlier requests are not retried. Then those get one free
//! retry, because they may have been lost.
//! **A refused request** waits as long as the server advised, plus jitter, so that clients which were refused together
//! do not retry together. If the server could not serve at all, the request goes round all servers that respond,
//! avoided or not. One that has turned it away may be the first that can serve it. If it was refused for a reason that
//! waiting does not cure, its round includes the avoided servers that respond and may have admitted an attempt.
//!
//! **Invariants.** Refused requests come before new ones. Every request ends by its timeout.
//! **Not here**: what a refusal means (`refusals`).

use ordain_types::{LocalTime, Refusal, ServerId, Span};

use super::{Machine, Route, next, server};
use crate::sans_io::backoff::{CONFIRMING, LEVELS, REFUSED_LEVELS, backoff};
use crate::sans_io::credits::CREDIT_TTL;
use crate::sans_io::in_flight::{InFlight, Queue};
use crate::sans_io::retry_budget::{ELSEWHERE, HERE};
use crate::sans_io::server_health::RETRIES_SPAN;
use crate::sans_io::types::{RefusalDetails, SubmitError};

/// Number of attempts at a live server before the request moves to another.
const ATTEMPTS_HERE: u8 = 3;
/// A server's timeout is so many times another's if it keeps being set aside. It then holds the requests that it has
/// admitted until it returns, and further attempts there would take seconds.
const FAR_SLOWER: u64 = 8;

/// Where the retry of an unanswered request goes, and what it costs.
#[derive(Clone, Copy)]
enum Retry {
    /// To the live server that has it, which merges the attempts. It is free after a stall of that server.
    Repeat { is_free: bool },
    /// From a silent server to a steady one, as the request's one free move.
    FailOver(ServerId),
    /// To this server, at the usual price.
    Ordinary(ServerId),
    /// The servers that respond lack credit, or are not steady, until this time.
    Wait(LocalTime),
}

/// Whether a request's last refusal came from a server that could serve no request at all.
#[inline(always)]
fn was_server_unavailable(last_refusal: Option<RefusalDetails>) -> bool {
    last_refusal.is_some_and(RefusalDetails::is_of_unavailable_server)
}

impl Machine {
    /// All servers in round-robin order, starting with `first`.
    pub(super) fn round_robin(&self, first: ServerId) -> impl Iterator<Item = ServerId> + use<> {
        let servers = self.config.servers;
        (0..servers).map(move |step| server((first.index() + step) % servers))
    }

    /// `server`, or the next one that is not to be avoided; `server` if all are.
    pub(super) fn first_healthy(&self, server: ServerId) -> ServerId {
        self.round_robin(server).find(|server| !self.health[server.index()].avoid).unwrap_or(server)
    }

    /// The server for a new request, and its session and number unless it has to wait for those.
    #[inline(always)]
    pub(super) fn route(&mut self, now: LocalTime) -> Result<Route, SubmitError> {
        if self.order.is_on {
            return self.route_in_order(now);
        }
        let mut number = self.sessions.next();
        if self.sessionless.first().is_some() {
            // Requests that already wait for a session come first.
            number = None;
        }
        if number.is_none() && self.sessions.open() == self.sessions.len() {
            // No further session will open for it.
            return Err(SubmitError::Full);
        }
        // A request that waits for a session takes credit as if it were in the first.
        let (session, _) = number.unwrap_or_default();
        match self.pick(self.sessions.get(session).home, now) {
            Ok(server) => Ok(Route { server, number }),
            Err(opens) => Err(self.apply_backpressure(now, opens)),
        }
    }

    /// Notes that no server has credit before `opens`, and returns the error for the caller.
    #[inline]
    pub(super) fn apply_backpressure(&mut self, now: LocalTime, opens: LocalTime) -> SubmitError {
        // The answer that would bring credit may never come, so the caller always gets a time to try again.
        self.backpressure = Some(if opens == LocalTime::NEVER { now.plus(CREDIT_TTL) } else { opens });
        SubmitError::Full
    }

    /// The server to ask, `home` if it is healthy and has credit.
    ///
    /// # Errors
    /// If no server has credit: the time at which one will, unless a datagram changes that.
    #[inline]
    pub(super) fn pick(&mut self, home: ServerId, now: LocalTime) -> Result<ServerId, LocalTime> {
        self.credits[home.index()].refresh(now);
        if self.health[home.index()].avoid || self.credits[home.index()].opens_at() > now {
            return self.pick_another(home, now);
        }
        Ok(home)
    }

    #[inline(never)]
    fn pick_another(&mut self, home: ServerId, now: LocalTime) -> Result<ServerId, LocalTime> {
        self.check_avoided(now);
        for credits in &mut self.credits[..self.config.servers] {
            credits.refresh(now);
        }
        let open = |server: &ServerId| self.is_eligible(*server) && self.credits[server.index()].opens_at() <= now;
        self.round_robin(home).find(open).ok_or_else(|| self.opens_at())
    }

    /// Whether requests may go to this server: it is not avoided, or all servers are.
    pub(super) fn is_eligible(&self, server: ServerId) -> bool {
        let avoid = |server: ServerId| self.health[server.index()].avoid;
        !avoid(server) || self.round_robin(server).all(avoid)
    }

    /// Whether some requests leave this server out because of its health. Only a health check may then bring it back,
    /// so this must cover both ways to choose a server: [`Self::is_eligible`] and [`Self::can_take_retry`].
    pub(super) fn may_be_passed_over(&self, server: ServerId) -> bool {
        let is_silent = |server: ServerId| self.health[server.index()].silent_since.is_some();
        let is_left_out_after_refusal = is_silent(server) && !self.round_robin(server).all(is_silent);
        !self.is_eligible(server) || is_left_out_after_refusal
    }

    /// When some server will have credit for one more request, unless a datagram changes that.
    pub(super) fn opens_at(&self) -> LocalTime {
        let eligible = self.round_robin(ServerId::default()).filter(|server| self.is_eligible(*server));
        eligible.map(|server| self.credits[server.index()].opens_at()).min().unwrap_or(LocalTime::NEVER)
    }

    /// When a retry may go to this server. Credit that only requests without a session hold does not count: they may be
    /// waiting for the window that this very request blocks.
    fn opens_for_retry(&self, server: ServerId) -> LocalTime {
        let server_index = server.index();
        let unsent = [&self.out[server_index], &self.uploading[server_index]];
        let is_idle = self.wait[server_index].iter().chain(unsent).all(|list| list.first().is_none());
        if is_idle { self.credits[server_index].opens_when_idle() } else { self.credits[server_index].opens_at() }
    }

    /// The server that takes a refused request soonest, and when.
    fn soonest_for_retry(&self, first: ServerId) -> Option<(ServerId, LocalTime)> {
        let eligible = self.round_robin(first).filter(|server| self.is_eligible(*server));
        eligible.map(|server| (server, self.opens_for_retry(server))).min_by_key(|(_, opens)| *opens)
    }

    /// The timeout of an attempt of this level at this server. (It may change between two requests of a level; they are
    /// still retried in the order they were sent.)
    pub(super) fn attempt_timeout(&self, server: ServerId, level: u8) -> Span {
        backoff(self.health[server.index()].timeout(&self.config), level)
    }

    /// For each backoff level at this server: since when its oldest request has heard nothing from the server, and the
    /// timeout.
    fn waits_at(&self, server_index: usize) -> impl Iterator<Item = (LocalTime, Span)> {
        (0..LEVELS).take(self.waits_used[server_index]).filter_map(move |level| {
            let slot = self.wait[server_index][usize::from(level)].first()?;
            let since = self.pool.get(slot).resent.max(self.health[server_index].heard);
            Some((since, self.attempt_timeout(server(server_index), level)))
        })
    }

    /// When this server will count as silent, unless it sends something first.
    pub(super) fn silent_at(&self, server_index: usize) -> LocalTime {
        if self.health[server_index].silent_since.is_some() {
            // Its silence has been noticed already.
            return LocalTime::NEVER;
        }
        self.waits_at(server_index).map(|(since, timeout)| since.plus(timeout)).min().unwrap_or(LocalTime::NEVER)
    }

    /// Whether an answer has been outstanding for at least half the time after which the server counts as silent.
    pub(super) fn is_quiet(&self, server_index: usize, now: LocalTime) -> bool {
        self.waits_at(server_index).any(|(since, backoff)| since.plus(Span::new(backoff.get() / 2)) <= now)
    }

    /// Notes which servers have fallen silent.
    pub(super) fn detect_silent(&mut self, now: LocalTime) {
        for server_index in 0..self.config.servers {
            if self.silent_at(server_index) > now {
                continue;
            }
            let first_overdue = self.waits_at(server_index).min_by_key(|(since, timeout)| since.plus(*timeout));
            let since = first_overdue.map_or(now, |(since, _)| since);
            self.counters.noticed += 1;
            self.counters.notice_last = now.since(since);
            self.counters.notice_longest = self.counters.notice_longest.max(self.counters.notice_last);
            self.health[server_index].mark_silent(now);
            self.retries_blocked_until = LocalTime::default();
        }
    }

    /// The first request that waits for this server at this level, and when its retry is due.
    pub(super) fn next_due(&self, server_index: usize, level: usize) -> Option<(u32, LocalTime)> {
        let slot = self.wait[server_index][level].first()?;
        let flight = self.pool.get(slot);
        let health = &self.health[server_index];
        let at_once = LocalTime::default();
        if level == usize::from(CONFIRMING) {
            // An avoided server will not confirm or correct its provisional answers.
            let due = if health.avoid { at_once } else { flight.expires };
            return Some((slot, due));
        }
        let due = match health.silent_since {
            // The requests of a silent server fail over. Those that were sent later wait for their own timeout.
            Some(since) if flight.resent < since => at_once,
            // A server that is back from a stall gets time to answer what it holds.
            None if flight.resent < health.recovered => flight.expires.max(health.steady),
            _ => flight.expires,
        };
        Some((slot, due))
    }

    /// Retries the due requests that wait for this server at this level, as far as the limits allow.
    pub(super) fn retry_due(&mut self, server_index: usize, level: usize, now: LocalTime) {
        while let Some((slot, _)) = self.next_due(server_index, level).filter(|(_, due)| *due <= now) {
            if self.is_follower(slot) {
                // Only the head is retried, and its answer lets the followers go again.
                self.hold_from(slot);
                continue;
            }
            self.suspect_size(server(server_index), now);
            let target = if level == usize::from(CONFIRMING) {
                self.confirm_target(slot, now)
            } else {
                self.retry_target(slot, now)
            };
            match target {
                Ok(server) => {
                    self.resend(slot, server);
                }
                Err(until) => {
                    // The requests behind this one wait too. The earliest time of all blocked queues counts.
                    let until = until.min(now.plus(RETRIES_SPAN));
                    self.retries_blocked_until =
                        if self.retries_blocked_until > now { self.retries_blocked_until.min(until) } else { until };
                    return;
                }
            }
        }
    }

    /// Where to retry a request whose provisional answer was neither confirmed nor corrected.
    fn confirm_target(&mut self, slot: u32, now: LocalTime) -> Result<ServerId, LocalTime> {
        let to = self.first_healthy(next(self.pool.get(slot).asked, self.config.servers));
        self.health[to.index()].count_retry(now)?;
        Ok(to)
    }

    /// Chooses the server for the retry of an unanswered request, and pays for it. Fails with the time to check again.
    fn retry_target(&mut self, slot: u32, now: LocalTime) -> Result<ServerId, LocalTime> {
        self.check_avoided(now);
        let asked = self.pool.get(slot).asked;
        // An upload that is acknowledged repeats only what is missing, and its window limits the load.
        let pieces = if self.auth.acknowledges_pieces(asked) { 1 } else { self.pool.get(slot).pieces() };
        let target = match self.plan_retry(slot, now) {
            Retry::Wait(until) => return Err(until),
            Retry::Repeat { is_free } => {
                if !is_free {
                    self.budget.pay(now, slot, pieces * HERE)?;
                }
                // `count_retry` below limits the retries to a server that may be silent. This server is alive.
                return Ok(asked);
            }
            Retry::FailOver(target) => target,
            Retry::Ordinary(target) => {
                let price = if target == asked { HERE } else { ELSEWHERE };
                self.budget.pay(now, slot, pieces * price)?;
                target
            }
        };
        // If the target has had too many retries since it was last heard, the request waits, and gets no refund.
        self.health[target.index()].count_retry(now)?;
        Ok(target)
    }

    /// Decides where the retry of an unanswered request goes, and whether the budget of retries pays for it.
    fn plan_retry(&self, slot: u32, now: LocalTime) -> Retry {
        let flight = self.pool.get(slot);
        let asked = flight.asked;
        let is_alive = !self.health[asked.index()].avoid;
        // A lost datagram is likelier than a dead server, and the same server joins the copies of a request.
        if is_alive && flight.attempts_here < ATTEMPTS_HERE && !self.is_far_slower(asked) {
            // The retry is free if the server has come back from a stall since the last attempt.
            let last_sent_at = flight.resent;
            let recovered_at = self.health[asked.index()].recovered;
            return Retry::Repeat { is_free: last_sent_at < recovered_at };
        }
        // Move to the first other server that responds steadily and has credit, or else wait for the soonest.
        let mut soonest = None;
        for other in self.round_robin(asked).skip(1) {
            let health = &self.health[other.index()];
            if health.avoid || self.is_quiet(other.index(), now) {
                continue;
            }
            let credit_at = self.opens_for_retry(other);
            let steady_at = health.steady;
            let ready = credit_at.max(steady_at);
            if ready <= now {
                // Each request has one free move away from a silent server.
                let is_free = !is_alive && flight.is_asked_of_one();
                return if is_free { Retry::FailOver(other) } else { Retry::Ordinary(other) };
            }
            soonest = Some(soonest.unwrap_or(LocalTime::NEVER).min(ready));
        }
        match soonest {
            Some(ready) => Retry::Wait(ready),
            // No other server is responding.
            None => Retry::Ordinary(self.first_healthy(next(asked, self.config.servers))),
        }
    }

    /// Whether a server's answers take far longer than those of some other that responds.
    fn is_far_slower(&self, server: ServerId) -> bool {
        let timeout = |server: ServerId| self.health[server.index()].timeout(&self.config).get();
        // A short stall can make it seem slower than a server that was last measured long ago.
        if timeout(server) <= self.config.notice_max.get() {
            return false;
        }
        let mut responding = self.round_robin(server).filter(|other| !self.health[other.index()].avoid);
        responding.any(|other| timeout(other).saturating_mul(FAR_SLOWER) < timeout(server))
    }

    /// Queues a request to be sent again, to this server.
    pub(super) fn resend(&mut self, slot: u32, server: ServerId) {
        self.dequeue(slot);
        self.hold_behind(slot);
        let flight = self.pool.get_mut(slot);
        flight.data_sent = 0;
        if flight.asked != server {
            flight.asked = server;
            flight.attempts_here = 0;
        }
        self.enqueue(slot, Queue::Out);
    }

    /// Adds random jitter to the advised wait after a refusal.
    pub(super) fn with_jitter(&mut self, wait: Span) -> Span {
        Span::new(wait.get().saturating_add(self.random.u64(0..=wait.get() / 2)))
    }

    /// Delays the retry of a refused request by `wait`.
    pub(super) fn back_off(&mut self, slot: u32, now: LocalTime, wait: Span) {
        self.dequeue(slot);
        self.hold_behind(slot);
        self.pool.get_mut(slot).expires = now.plus(wait);
        // Only the first of a queue is looked at, so each queue holds waits of about the same length.
        let level =
            (0..REFUSED_LEVELS - 1).find(|level| wait <= Span::millis(1 << level)).unwrap_or(REFUSED_LEVELS - 1);
        self.enqueue(slot, Queue::Refused(u8::try_from(level).unwrap_or(0)));
    }

    /// Retries the refused requests that are due, as far as servers have credit; the longest waits come first.
    pub(super) fn retry_refused(&mut self, now: LocalTime) {
        for level in (0..REFUSED_LEVELS).rev() {
            while let Some(slot) = self.refused[level].first().filter(|slot| self.pool.get(*slot).expires <= now) {
                let Some(server) = self.target_after_refusal(slot, now) else { return };
                if !self.look_up_if_late(now, server, slot) {
                    self.resend(slot, server);
                }
            }
        }
    }

    /// The server for the retry of a refused request; `None` if none has credit for it now. In order of preference:
    ///
    /// 1. If the last server could not serve at all, the next that responds. An avoided one may be the first to
    ///    recover.
    /// 2. An avoided server whose reply the request needs in order to end, if it is that server's turn.
    /// 3. The next healthy server with credit, as for a new request.
    /// 4. A server whose credit is held only by requests that wait for a session. Those may be waiting for this very
    ///    request to end and make room in its session, so to wait for their credit would be a deadlock.
    fn target_after_refusal(&mut self, slot: u32, now: LocalTime) -> Option<ServerId> {
        // The servers that respond may be a minority, so the others need a chance to show that they are back.
        self.check_avoided(now);
        let flight = self.pool.get(slot);
        let following = next(flight.asked, self.config.servers);
        if was_server_unavailable(flight.last_refusal)
            && let Some(server) = self.first_responding(following, now)
        {
            return Some(server);
        }
        if let Some(server) = self.awaited_before_next_healthy(flight, following, now) {
            return Some(server);
        }
        let next_healthy = self.first_healthy(following);
        if let Ok(server) = self.pick(next_healthy, now) {
            return Some(server);
        }
        // Unlike `pick`, this does not count credit that only requests without a session hold.
        let (server, credit_at) = self.soonest_for_retry(next_healthy)?;
        (credit_at <= now).then_some(server)
    }

    /// R-AWAITED: an avoided server that may have admitted an attempt, among those from `first` up to the next healthy
    /// one. The healthy servers keep their turns, because one of them may learn that the request has a place.
    ///
    /// The healthy servers may refuse this request for ever, and it cannot end while such a server has not replied to
    /// it. A health check does not help, since its reply says nothing about the request.
    fn awaited_before_next_healthy(&self, flight: &InFlight, first: ServerId, now: LocalTime) -> Option<ServerId> {
        if flight.last_refusal?.refusal == Refusal::Overloaded {
            // A healthy server will order the request once it has capacity.
            return None;
        }
        let awaited = flight.may_be_admitted_at();
        let mut passed_over = self.round_robin(first).take_while(|server| !self.is_eligible(*server));
        passed_over.find(|server| awaited.contains(*server) && self.can_take_retry(*server, now))
    }

    /// `first`, or the next server that can take a retry.
    fn first_responding(&self, first: ServerId, now: LocalTime) -> Option<ServerId> {
        self.round_robin(first).find(|server| self.can_take_retry(*server, now))
    }

    /// Whether a server is not silent, and has credit for a retry. It may be avoided.
    fn can_take_retry(&self, server: ServerId, now: LocalTime) -> bool {
        self.health[server.index()].silent_since.is_none() && self.opens_for_retry(server) <= now
    }

    /// When the next refused request is due and a server has credit, unless a datagram changes that.
    pub(super) fn refused_due(&self) -> Option<LocalTime> {
        let due = self.refused.iter().filter_map(|list| Some(self.pool.get(list.first()?).expires)).min()?;
        let (_, opens) = self.soonest_for_retry(ServerId::default())?;
        Some(due.max(opens))
    }
}
