//! Which server a request goes to, and when it is retried.
//!
//! **First** a request goes to its session's home, if that has room (`grants`), else to another server that has.
//! **A slow request** is retried at the same server while that server is alive. There the retry is merged with the
//! first attempt; at another server it would create one more entry for all servers. The request moves only after
//! [`ATTEMPTS_HERE`] attempts. All these retries are charged to the `budget`.
//! **A silent server** has sent nothing for the length of the timeout (`peers`). Its requests all move at once to
//! servers that respond steadily. These moves are free, because the number of requests is bounded and each has one free
//! move. While all servers are silent, a move would only add an entry, so it is charged.
//! **After a stall** the servers come back one after the other and answer the requests that they hold. So until a
//! server responds steadily, no request moves to it and its earlier requests are not retried. Then those get one free
//! retry, because they may have been lost.
//! **A refused request** waits for as long as the server advised and a random part of that time more, so that clients which were
//! refused together do not come back together.
//!
//! **Invariants.** Refused requests come before new ones. Whatever waits here ends by its timeout.
//! **Not here**: what a refusal means (`refusals`).

use super::in_flight::Queue;
use super::retry_budget::{ELSEWHERE, HERE};
use super::server_health::RETRIES_SPAN;
use super::{Choice, LEVELS, Machine, TOLD, next, pause, server};
use crate::types::{LocalTime, ServerId, Span};

/// Number of attempts at a live server before the request moves to another.
const ATTEMPTS_HERE: u8 = 3;
/// Queues of refused requests: each waits twice as long as the one before, the first for a millisecond.
pub(super) const REFUSED: usize = 10;

impl Machine {
    /// All servers, this one first.
    pub(super) fn turn_from(&self, first: ServerId) -> impl Iterator<Item = ServerId> + use<> {
        let servers = self.config.servers;
        (0..servers).map(move |step| server((first.index() + step) % servers))
    }

    /// `server`, or the next one that is not to be avoided; `server` if all are.
    pub(super) fn up_from(&self, server: ServerId) -> ServerId {
        self.turn_from(server).find(|server| !self.peers[server.index()].avoid).unwrap_or(server)
    }

    /// The server to ask, `home` if it has room.
    ///
    /// # Errors
    /// If no server has room: the time at which one will, unless a datagram changes that.
    #[inline]
    pub(super) fn pick(&mut self, home: ServerId, now: LocalTime) -> Result<ServerId, LocalTime> {
        self.rooms[home.index()].refresh(now);
        let home_opens = self.rooms[home.index()].opens_at();
        let is_choice = self.config.choice != Choice::Spread;
        if home_opens <= now && (is_choice || !self.peers[home.index()].avoid || self.peers[home.index()].probe(now)) {
            return Ok(home);
        }
        self.pick_another(home, now)
    }

    #[inline(never)]
    fn pick_another(&mut self, home: ServerId, now: LocalTime) -> Result<ServerId, LocalTime> {
        self.rooms[..self.config.servers].iter_mut().for_each(|room| room.refresh(now));
        let open = |server: &ServerId| self.is_eligible(*server) && self.rooms[server.index()].opens_at() <= now;
        self.turn_from(home).find(open).ok_or_else(|| self.opens_at())
    }

    /// Whether requests may go to this server: it is not avoided, or all servers are.
    fn is_eligible(&self, server: ServerId) -> bool {
        let avoid = |server: ServerId| self.peers[server.index()].avoid;
        !avoid(server) || self.turn_from(server).all(avoid)
    }

    /// When some server will have room for one more request, unless a datagram changes that.
    pub(super) fn opens_at(&self) -> LocalTime {
        let eligible = self.turn_from(ServerId::default()).filter(|server| self.is_eligible(*server));
        eligible.map(|server| self.rooms[server.index()].opens_at()).min().unwrap_or(LocalTime::NEVER)
    }

    /// The timeout of an attempt of this level at this server. (It may change between two requests of a level; they are
    /// still retried in the order they were sent.)
    pub(super) fn attempt_pause(&self, server: ServerId, level: u8) -> Span {
        pause(self.peers[server.index()].notice(&self.config), level)
    }

    /// For each backoff level at this server: since when its oldest request has heard nothing from the server, and the
    /// timeout.
    fn waits_at(&self, at: usize) -> impl Iterator<Item = (LocalTime, Span)> {
        (0..LEVELS).take(self.waits_used[at]).filter_map(move |level| {
            let slot = self.wait[at][usize::from(level)].first()?;
            let since = self.pool.get(slot).resent.max(self.peers[at].heard);
            Some((since, self.attempt_pause(server(at), level)))
        })
    }

    /// When this server counts as silent, if nothing is heard of it until then.
    pub(super) fn silent_at(&self, at: usize) -> LocalTime {
        let known = self.peers[at].silent_since.is_some();
        let silent = self.waits_at(at).map(|(since, pause)| since.plus(pause)).min();
        silent.filter(|_| !known).unwrap_or(LocalTime::NEVER)
    }

    /// Whether a server owes an answer for half the time after which it counts as silent, or longer.
    pub(super) fn is_quiet(&self, at: usize, now: LocalTime) -> bool {
        self.waits_at(at).any(|(since, pause)| since.plus(Span::new(pause.get() / 2)) <= now)
    }

    /// Notes which servers have fallen silent.
    pub(super) fn find_silent(&mut self, now: LocalTime) {
        for at in 0..self.config.servers {
            if self.silent_at(at) > now {
                continue;
            }
            let since =
                self.waits_at(at).min_by_key(|(since, pause)| since.plus(*pause)).map_or(now, |(since, _)| since);
            self.counters.noticed += 1;
            self.counters.notice_last = now.since(since);
            self.counters.notice_longest = self.counters.notice_longest.max(self.counters.notice_last);
            self.peers[at].fall_silent(now);
            self.held_until = LocalTime::default();
        }
    }

    /// The first request that waits for this server at this level, and when its retry is due.
    pub(super) fn next_due(&self, at: usize, level: usize) -> Option<(u32, LocalTime)> {
        let slot = self.wait[at][level].first()?;
        let (flight, peer) = (self.pool.get(slot), &self.peers[at]);
        let due = match peer.silent_since {
            // An avoided server will not confirm or correct its provisional answers.
            _ if level == usize::from(TOLD) => {
                if peer.avoid {
                    LocalTime::default()
                } else {
                    flight.expires
                }
            }
            // Requests sent after it fell silent are probes, and wait for their own timeout.
            Some(since) if flight.resent < since => LocalTime::default(),
            None if flight.resent < peer.back => flight.expires.max(peer.steady),
            _ => flight.expires,
        };
        Some((slot, due))
    }

    /// Retries the due requests that wait for this server at this level, as far as the limits allow.
    pub(super) fn retry_due(&mut self, at: usize, level: usize, now: LocalTime) {
        while let Some((slot, _)) = self.next_due(at, level).filter(|(_, due)| *due <= now) {
            let target = if level == usize::from(TOLD) { self.settler(slot, now) } else { self.helper(slot, now) };
            match target {
                Ok(server) => {
                    self.may_be_too_long(slot, now);
                    self.ask(slot, server);
                }
                Err(until) => {
                    let until = until.min(now.plus(RETRIES_SPAN));
                    self.held_until = if self.held_until > now { self.held_until.min(until) } else { until };
                    return;
                }
            }
        }
    }

    /// The server to ask when another has neither confirmed nor corrected its provisional answer.
    fn settler(&mut self, slot: u32, now: LocalTime) -> Result<ServerId, LocalTime> {
        let to = self.up_from(next(self.pool.get(slot).asked, self.config.servers));
        self.peers[to.index()].takes_retry(now).map(|()| to)
    }

    /// The server to ask for an answer that did not come.
    fn helper(&mut self, slot: u32, now: LocalTime) -> Result<ServerId, LocalTime> {
        let flight = self.pool.get(slot);
        let (asked, here) = (flight.asked, flight.here);
        let lives = !self.peers[asked.index()].avoid;
        let moves_freely = !lives && flight.is_asked_of_one();
        if lives && here < ATTEMPTS_HERE {
            if flight.resent >= self.peers[asked.index()].back {
                self.budget.pay(now, HERE)?;
            }
            return Ok(asked);
        }
        let mut opens = None;
        for other in self.turn_from(asked).skip(1) {
            let (peer, at) = (&self.peers[other.index()], other.index());
            if peer.avoid || self.is_quiet(at, now) {
                continue;
            }
            let ready = self.rooms[at].opens_at().max(peer.steady);
            if ready <= now {
                if !moves_freely {
                    self.budget.pay(now, ELSEWHERE)?;
                }
                return self.peers[at].takes_retry(now).map(|()| other);
            }
            opens = Some(opens.unwrap_or(LocalTime::NEVER).min(ready));
        }
        if let Some(opens) = opens {
            return Err(opens);
        }
        // No other server is responding.
        let to = self.up_from(next(asked, self.config.servers));
        self.budget.pay(now, if to == asked { HERE } else { ELSEWHERE })?;
        self.peers[to.index()].takes_retry(now).map(|()| to)
    }

    /// Queues a request to be sent again, to this server.
    pub(super) fn ask(&mut self, slot: u32, server: ServerId) {
        self.dequeue(slot);
        let flight = self.pool.get_mut(slot);
        if flight.asked != server {
            (flight.asked, flight.here) = (server, 0);
        }
        self.enqueue(slot, Queue::Out);
    }

    /// Adds random jitter to the advised wait after a refusal.
    pub(super) fn spread_out(&mut self, wait: Span) -> Span {
        Span::new(wait.get().saturating_add(self.random.u64(0..=wait.get() / 2)))
    }

    /// Puts a refused request off for this long.
    pub(super) fn put_off(&mut self, slot: u32, now: LocalTime, wait: Span) {
        self.dequeue(slot);
        self.pool.get_mut(slot).expires = now.plus(wait);
        let level = (0..REFUSED - 1).find(|level| wait <= Span::millis(1 << level)).unwrap_or(REFUSED - 1);
        self.enqueue(slot, Queue::Refused(u8::try_from(level).unwrap_or(0)));
    }

    /// Retries the refused requests that are due, as far as servers have room; the longest waits come first.
    pub(super) fn ask_refused(&mut self, now: LocalTime) {
        for level in (0..REFUSED).rev() {
            while let Some(slot) = self.refused[level].first().filter(|slot| self.pool.get(*slot).expires <= now) {
                let Ok(server) = self.pick(next(self.pool.get(slot).asked, self.config.servers), now) else { return };
                self.ask(slot, server);
            }
        }
    }

    /// When the next refused request is due and a server has room, unless a datagram changes that.
    pub(super) fn refused_due(&self) -> Option<LocalTime> {
        let due = self.refused.iter().filter_map(|list| Some(self.pool.get(list.first()?).expires)).min()?;
        Some(due.max(self.opens_at()))
    }
}
