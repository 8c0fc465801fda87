//! Changes on request: a new stream for a member whose stream was closed, the promotion of a learner, and closing the
//! stream of a member that stops or steps aside.
//!
//! **Why a back-off.** A change stalls all servers for about one and a half round trips, and a flapping server must
//! cost only a bounded share of the time (S35). Without a back-off, a reopening is immediate. A
//! crash stalls them for D, so the back-off also holds for the successor of a member that died young (S254). That one
//! waits for at least twice D, up to 1 s, since a slow third server can make D longer than the first back-offs (S377).
//! **Why it never delays recovery.** It holds only while a majority writes, keeps up and stays. Otherwise the order
//! waits for the flapping server anyway, so that gets its stream at once (S64).
//! **Limits**: the back-off doubles from 10 ms to 10 s, and halves with every quiet minute.
use ordain_types::{Incarnation, LocalTime, SERVERS_MAX, ServerId, Span};

use super::choose::RequestedChanges;
use super::roster::Roster;
use crate::configuration::Configuration;
use crate::membership::promotion::{Candidate, Candidates};

const BACKOFF_MIN: Span = Span::millis(10);
const BACKOFF_MAX: Span = Span::secs(10);
const HALF_LIFE: Span = Span::secs(60);
/// A member that dies sooner than this after its stream was opened counts against the promotion of a successor.
const SHORT_LIFE: Span = Span::secs(1);

/// The back-off of one server.
#[derive(Clone, Copy, Debug, Default)]
struct Backoff {
    opened_at: Option<LocalTime>,
    closed_at: LocalTime,
    wait: Span,
}

impl Backoff {
    /// Sets how long the server must wait for its next stream, after the one that opens now is closed.
    ///
    /// The first opening sets 10 ms, and openings in quick succession set 20 ms, 40 ms and so on, up to 10 s. If the
    /// wait is 40 ms and the next opening comes 2 minutes later, it becomes 80 / 4 = 20 ms. After 4 minutes it would be
    /// 80 / 16 = 5 ms, which is below the minimum and so becomes zero.
    fn on_open(&mut self, now: LocalTime) {
        let passed = self.opened_at.map_or(0, |last| now.since(last).get());
        self.opened_at = Some(now);
        // Only time that has really passed is doubled. So a back-off that was cut short, because the order needed the
        // server, does not grow.
        let doubled = (2 * self.wait.get().min(passed)).max(self.wait.get());
        // The wait halves with each `HALF_LIFE` since the last opening. A `u64` shifts by at most 63.
        let halvings = (passed / HALF_LIFE.get()).min(63);
        let wait = doubled.clamp(BACKOFF_MIN.get(), BACKOFF_MAX.get()) >> halvings;
        self.wait = if wait < BACKOFF_MIN.get() { Span::default() } else { Span::new(wait) };
    }
}

#[derive(Debug, Default)]
pub(crate) struct Reopen {
    backoff: [Backoff; SERVERS_MAX],
    /// Since when this process has been a member without a stream.
    pub(super) lacks_stream_since: Option<LocalTime>,
}

impl Reopen {
    /// Updates the back-offs of the servers whose streams a new configuration closes or opens. The streams of epoch 0
    /// are no reopenings. `lacks_stream` is about this server.
    pub(super) fn on_install(&mut self, now: LocalTime, installed: &Configuration, lacks_stream: bool) {
        self.lacks_stream_since = lacks_stream.then(|| self.lacks_stream_since.unwrap_or(now));
        for row in installed.rows() {
            let Some(backoff) = self.backoff.get_mut(row.stream.server.index()) else { continue };
            if !row.open {
                backoff.closed_at = now;
            } else if row.stream.opened == installed.epoch && installed.epoch.get() > 0 {
                backoff.on_open(now);
            }
        }
    }

    /// When `server` may have a stream, if it asks for one.
    fn opens_at(&self, server: ServerId, roster: &Roster) -> Option<LocalTime> {
        if !(roster.want_stream - roster.writers).contains(server) {
            return None;
        }
        let Backoff { closed_at, wait, .. } = self.backoff[server.index()];
        // Without enough writers the order waits for this server anyway, so it gets its stream without a back-off.
        let is_needed = !roster.has_enough_writers();
        if is_needed {
            return Some(closed_at);
        }
        // All would wait for the first promise of a server that still has much to pull.
        (!roster.lagging.contains(server)).then(|| closed_at.plus(wait))
    }

    /// The learner that may replace `server`, with the back-off added to its time.
    fn promotion(&self, server: ServerId, roster: &Roster, learners: &Candidates) -> Option<Candidate> {
        let candidate = learners[server.index()]?;
        let Backoff { opened_at, closed_at, wait } = self.backoff[server.index()];
        // The back-off holds only while the order goes on without this server. That takes a majority of writers that
        // are not about to leave, and also a majority of writers that can vote in this epoch.
        let can_wait = roster.has_enough_writers() && roster.quorum.is_majority(roster.healthy() & roster.writers);
        let Some(opened_at) = opened_at else { return Some(candidate) };
        if !can_wait {
            return Some(candidate);
        }
        let wait = wait.max(Span::new(2 * roster.crash_stall.get()).min(SHORT_LIFE));
        // A stream stays open until its writer's death is noticed, which is no part of that writer's life.
        let life_counts_from = opened_at.plus(roster.crash_stall);
        let allowed_at = if roster.writers.contains(server) {
            // The promotion would close the predecessor's stream, so the back-off counts from that stream's opening. It
            // ends early once the stream has lasted for `SHORT_LIFE`, since only short lives are penalized.
            life_counts_from.plus(wait.min(SHORT_LIFE))
        } else if closed_at.since(life_counts_from) < SHORT_LIFE {
            closed_at.plus(wait)
        } else {
            candidate.ready_at
        };
        Some(Candidate { ready_at: candidate.ready_at.max(allowed_at), ..candidate })
    }

    /// The openings, closings and promotions that a change proposed now should include.
    pub(crate) fn requested_changes(&self, now: LocalTime, roster: &Roster, learners: &Candidates) -> RequestedChanges {
        let may_open = |server| self.opens_at(server, roster).is_some_and(|at| at <= now);
        let mut admit = [Incarnation::default(); SERVERS_MAX];
        for server in roster.quorum.all() {
            if let Some(candidate) = self.promotion(server, roster, learners)
                && candidate.ready_at <= now
            {
                admit[server.index()] = candidate.learner;
            }
        }
        RequestedChanges { open: roster.quorum.all().filter(may_open).bits(), drain: roster.closable().bits(), admit }
    }

    /// When the first request may be granted.
    pub(crate) fn due(&self, roster: &Roster, learners: &Candidates) -> LocalTime {
        if !roster.closable().is_empty() {
            // Closing a stream has no back-off.
            return LocalTime::default();
        }
        let promotes_at = |server| Some(self.promotion(server, roster, learners)?.ready_at);
        let allowed_at = |server| self.opens_at(server, roster).or_else(|| promotes_at(server));
        roster.quorum.all().into_iter().filter_map(allowed_at).min().unwrap_or(LocalTime::NEVER)
    }
}
