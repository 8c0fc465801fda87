//! Which server a request is asked of, and when it is asked again.
//!
//! **First** a request goes to its session's home, if that has room (`grants`), else to another server that has.
//! **A slow answer** is asked for again at the same server while that server lives: the copy joins the first there, where at
//! another server it would be one more entry for all. Only after [`ATTEMPTS_HERE`] attempts is another server asked. Answers pay
//! for all of these copies (`budget`).
//! **A silent server** is one that said nothing for as long as an answer is waited for (`peers`). Its requests move to servers
//! that speak steadily, all at once and at no cost: there are only so many, and each moves so once. While nobody speaks, a move
//! would help nobody and be one more entry, so it is paid for.
//! **After a stall** the servers speak again one after the other, and answer what they have. So nothing moves to them before they
//! speak steadily, nor are they asked again for what they had before. Then they are, once and at no cost: it may have been lost.
//! **A refused request** waits for as long as the server advised and a random part of that time more, so that clients which were
//! refused together do not come back together.
//!
//! **Invariants.** Refused requests come before new ones. Whatever waits here ends by its timeout.
//! **Not here**: what a refusal means (`refusals`).

use super::budget::{ELSEWHERE, HERE};
use super::flight::Queue;
use super::peers::RETRIES_SPAN;
use super::{Choice, LEVELS, Machine, TOLD, next, pause, server};
use crate::types::{LocalTime, ServerId, Span};

/// Attempts at a server that lives before another one is asked.
const ATTEMPTS_HERE: u8 = 3;
/// Queues of refused requests: each waits twice as long as the one before, the first for a millisecond.
pub(super) const REFUSED: usize = 10;

impl Machine {
    /// All servers, this one first.
    pub(super) fn turn_from(&self, first: ServerId) -> impl Iterator<Item = ServerId> + use<> {
        let servers = self.config.servers;
        (0..servers).map(move |step| server((first.place() + step) % servers))
    }

    /// `server`, or the next one that is not to be avoided; `server` if all are.
    pub(super) fn up_from(&self, server: ServerId) -> ServerId {
        self.turn_from(server).find(|server| !self.peers[server.place()].avoid).unwrap_or(server)
    }

    /// The server to ask, `home` if it has room.
    ///
    /// # Errors
    /// From when on one has room if nothing is heard until then.
    #[inline]
    pub(super) fn pick(&mut self, home: ServerId, now: LocalTime) -> Result<ServerId, LocalTime> {
        self.rooms[..self.config.servers].iter_mut().for_each(|room| room.refresh(now));
        let home_opens = self.rooms[home.place()].opens_at();
        let is_choice = self.config.choice != Choice::Spread;
        if home_opens <= now && (is_choice || self.peers[home.place()].probe(now)) {
            return Ok(home);
        }
        let open = |server: &ServerId| self.is_eligible(*server) && self.rooms[server.place()].opens_at() <= now;
        self.turn_from(home).find(open).ok_or_else(|| self.opens_at())
    }

    /// Whether requests may go there: all servers, if all are to be avoided.
    fn is_eligible(&self, server: ServerId) -> bool {
        let avoid = |server: ServerId| self.peers[server.place()].avoid;
        !avoid(server) || self.turn_from(server).all(avoid)
    }

    /// From when on some server has room for one more request if nothing is heard until then.
    pub(super) fn opens_at(&self) -> LocalTime {
        let eligible = self.turn_from(ServerId::default()).filter(|server| self.is_eligible(*server));
        eligible.map(|server| self.rooms[server.place()].opens_at()).min().unwrap_or(LocalTime::NEVER)
    }

    /// How long an attempt of this level at this server is waited for. (It may change between two requests of a level,
    /// which are then retried in the order they were sent.)
    pub(super) fn attempt_pause(&self, server: ServerId, level: u8) -> Span {
        pause(self.peers[server.place()].notice(&self.config), level)
    }

    /// Since when each level of requests at this server waits without a word of it, and how long it may.
    fn waits_at(&self, at: usize) -> impl Iterator<Item = (LocalTime, Span)> {
        (0..LEVELS).filter_map(move |level| {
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

    /// What waits for this server at this level and is due first, and when.
    pub(super) fn next_due(&self, at: usize, level: usize) -> Option<(u32, LocalTime)> {
        let slot = self.wait[at][level].first()?;
        let (flight, peer) = (self.pool.get(slot), &self.peers[at]);
        let due = match peer.silent_since {
            // It settles nothing that it told provisionally.
            _ if level == usize::from(TOLD) => {
                if peer.avoid {
                    LocalTime::default()
                } else {
                    flight.expires
                }
            }
            // What was sent later is to find out whether it still is.
            Some(since) if flight.resent < since => LocalTime::default(),
            None if flight.resent < peer.back => flight.expires.max(peer.steady),
            _ => flight.expires,
        };
        Some((slot, due))
    }

    /// Asks again for what waits for this server at this level and is due, as far as that is allowed now.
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

    /// The server to ask for an answer that was told provisionally by one that does not settle it.
    fn settler(&mut self, slot: u32, now: LocalTime) -> Result<ServerId, LocalTime> {
        let to = self.up_from(next(self.pool.get(slot).asked, self.config.servers));
        self.peers[to.place()].takes_retry(now).map(|()| to)
    }

    /// The server to ask for an answer that did not come.
    fn helper(&mut self, slot: u32, now: LocalTime) -> Result<ServerId, LocalTime> {
        let flight = self.pool.get(slot);
        let (asked, here) = (flight.asked, flight.here);
        let lives = !self.peers[asked.place()].avoid;
        let moves_freely = !lives && flight.is_asked_of_one();
        if lives && here < ATTEMPTS_HERE {
            if flight.resent >= self.peers[asked.place()].back {
                self.budget.pay(now, HERE)?;
            }
            return Ok(asked);
        }
        let mut opens = None;
        for other in self.turn_from(asked).skip(1) {
            let (peer, at) = (&self.peers[other.place()], other.place());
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
        // Nobody speaks.
        let to = self.up_from(next(asked, self.config.servers));
        self.budget.pay(now, if to == asked { HERE } else { ELSEWHERE })?;
        self.peers[to.place()].takes_retry(now).map(|()| to)
    }

    /// Has a request sent again, to this server.
    pub(super) fn ask(&mut self, slot: u32, server: ServerId) {
        self.dequeue(slot);
        let flight = self.pool.get_mut(slot);
        if flight.asked != server {
            (flight.asked, flight.here) = (server, 0);
        }
        self.enqueue(slot, Queue::Out);
    }

    /// How long to wait after a refusal: a random part longer than advised.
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

    /// Asks again for what was refused and is due, as far as servers have room; who waited longest comes first.
    pub(super) fn ask_refused(&mut self, now: LocalTime) {
        for level in (0..REFUSED).rev() {
            while let Some(slot) = self.refused[level].first().filter(|slot| self.pool.get(*slot).expires <= now) {
                let Ok(server) = self.pick(next(self.pool.get(slot).asked, self.config.servers), now) else { return };
                self.ask(slot, server);
            }
        }
    }

    /// When refused requests are due and have room, if nothing is heard until then.
    pub(super) fn refused_due(&self) -> Option<LocalTime> {
        let due = self.refused.iter().filter_map(|list| Some(self.pool.get(list.first()?).expires)).min()?;
        Some(due.max(self.opens_at()))
    }
}
