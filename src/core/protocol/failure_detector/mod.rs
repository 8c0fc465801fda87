//! The failure detector (R-SUSPECT): a timeout detector whose timeout D adapts to the measured delays.
//!
//! **Rule.** A server is suspected when an entry held here has waited for its promise for longer than D, or when it has
//! been silent or deaf for too long. One server's suspicion has no effect; a majority's starts an epoch change. The
//! detector also tells which peers lag, and whether a majority is reachable.
//! **Invariants**: a suspicion only ever costs time. Time in which this process was stalled, or left its input unread,
//! does not count against peers, unless they stay silent over several stalls.
//! **Limits**: the check runs at the earliest deadline, and in every turn while a server is suspected or lags.
//!
//! | file | contents |
//! |---|---|
//! | `sampling`, `clock_steps` | samples delays while the clocks are trusted, and keeps D up to date |
//! | [`timeout`], [`quantile`], [`histogram`] | the arithmetic of D |
//! | `bursts` | prolongs the wait for promises that are queued behind long data |
//! | [`deadline_misses`] | counts the entries that D alone would have misordered |

mod bursts;
mod clock_steps;
pub mod deadline_misses;
pub mod histogram;
pub mod quantile;
pub(crate) mod sampling;
pub mod timeout;

use ordain_types::{FrameNo, LocalTime, SERVERS_MAX, ServerId, ServerSet, Span, Timestamp};

use self::bursts::Bursts;
use super::configuration::Configuration;
use super::interface::events::Waited;
use super::interface::io::Now;
use super::interface::settings::Settings;
use super::log::Streams;
use super::log::stream::Stream;
use super::peer::Peer;
use super::quorum::Quorum;
use super::replication::acks::Acks;
use super::replication::heartbeat::IDLE_BEATS;
use super::transport::round_trip::RoundTrips;

/// A silent server is suspected after this many idle heartbeat intervals, or after D if that is longer.
const HEARTBEATS_MISSED: u64 = 4;
/// The quorum is lost if no majority was heard within this multiple of D or of the heartbeat interval, whichever is
/// longer. (A D of a few hundred microseconds says nothing about how long an idle server may be silent.)
const QUORUM_TIMEOUTS: u64 = 20;
/// A peer that was not heard between so many stalls of this process is not given a new timeout. Otherwise a server that
/// stutters would never suspect a dead one.
const STALLS_EXCUSED: usize = 3;
/// A server that is set aside (R-ASIDE) may be silent or behind for this much longer than others.
const GRACE: Span = Span::secs(1);
/// A deaf writer is not suspected sooner than this. Its promises keep the order going, so there is no hurry.
const DEAF_MIN: Span = Span::secs(1);

/// The timeouts that follow from a value of D.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timeouts<'a> {
    pub(crate) d: Span,
    pub(crate) clock_is_trusted: bool,
    /// Timestamps are far ahead of the clock (R-PACE).
    pub(crate) is_paced: bool,
    pub(crate) settings: &'a Settings,
}

impl Timeouts<'_> {
    /// How long an entry may wait for a promise: D plus the clock error. D is doubled if the clock is not trusted.
    pub(crate) fn promise(self) -> Span {
        let d = if self.clock_is_trusted { self.d.get() } else { 2 * self.d.get() };
        Span::new(d + self.settings.eps.get())
    }

    /// How far a peer's timestamp may plausibly be ahead of this server's clock: the configured limit plus the clock
    /// error. It is zero if timestamps cannot be compared with the clock.
    #[inline(always)]
    fn timestamp_lead_max(self) -> Span {
        let Settings { max_ahead, eps: clock_error, .. } = self.settings;
        // Paced timestamps do not follow the clock: they are far ahead of it, and advance at half its rate (R-PACE).
        let is_comparable = self.clock_is_trusted && !self.is_paced;
        Span::new(if is_comparable { max_ahead.get() + clock_error.get() } else { 0 })
    }

    /// How long an idle server may be silent.
    fn silence(self) -> Span {
        let idle = Span::new(self.settings.beat.get() * IDLE_BEATS * HEARTBEATS_MISSED);
        Self { d: self.d.max(idle), ..self }.promise()
    }

    /// How old news of a peer may be, and still count as recent.
    pub(crate) fn recent(self) -> Span {
        Span::new(2 * self.silence().get())
    }
}

/// What the failure detector reads of the replica.
pub(crate) struct View<'a> {
    pub(crate) quorum: Quorum,
    pub(crate) timeouts: Timeouts<'a>,
    pub(crate) configuration: &'a Configuration,
    pub(crate) streams: &'a Streams,
    pub(crate) acks: &'a Acks,
    pub(crate) peers: &'a [Peer; SERVERS_MAX],
    pub(crate) round_trips: &'a RoundTrips,
    pub(crate) set_aside: ServerSet,
    /// The peers of which an heir was heard last, and not the member.
    pub(crate) inherited: ServerSet,
    /// No entry's wait for a promise counts before this time; `None` while no promises are expected.
    pub(crate) awaits_promises_since: Option<LocalTime>,
}

impl View<'_> {
    /// An heir shows that its member has ended, so D, which a slow third server may make long, need not pass (S270).
    fn timeouts_of<'t>(&self, server: ServerId, usual: Timeouts<'t>) -> Timeouts<'t> {
        if self.inherited.contains(server) { Timeouts { d: Span::default(), ..usual } } else { usual }
    }

    fn grace(&self, server: ServerId) -> Span {
        if (self.set_aside - self.inherited).contains(server) { GRACE } else { Span::default() }
    }

    fn heard(&self, server: ServerId) -> LocalTime {
        self.peers[server.index()].heard.unwrap_or_default()
    }
}

/// When a suspicion was raised, and the D at that time.
#[derive(Clone, Copy, Debug, Default)]
struct Raised {
    at: LocalTime,
    d: Span,
}

/// What the timeouts say of the writer of an open stream.
#[derive(Clone, Copy, Debug)]
enum Finding {
    /// Nothing times out before `due`.
    InTime { due: LocalTime },
    /// It is heard, but an entry has waited too long for its promise, or it has been deaf for too long.
    Late(Waited),
    /// It has not been heard for too long.
    Silent(Waited),
    /// It is suspected already, and has not been heard since.
    StillSilent,
}

/// Whom this server suspects, and its timers.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct FailureDetector {
    suspects: ServerSet,
    silent: ServerSet,
    lagging: ServerSet,
    since: LocalTime,
    /// Like `since`, but a stall of this process does not move it.
    listens_since: LocalTime,
    /// By server: when its timeouts last restarted.
    watched_since: [LocalTime; SERVERS_MAX],
    /// By server: when its silence last exceeded the timeout.
    silent_at: [LocalTime; SERVERS_MAX],
    /// When this process resumed after its last few stalls in this configuration, the oldest first.
    stalls: [LocalTime; STALLS_EXCUSED],
    /// The earliest time at which anything can time out, also an entry that has not arrived yet.
    check_at: LocalTime,
    /// The earliest deadline for a peer's silence, or for an entry that was waiting at the last check.
    deadline: LocalTime,
    /// When the replica asked to be polled. A much later poll shows a stall.
    expected: Option<LocalTime>,
    /// By server: the wait that caused its first suspicion in this configuration.
    waits: [Option<Waited>; SERVERS_MAX],
    /// By server: its current suspicion.
    raised: [Raised; SERVERS_MAX],
    /// The time up to which all received datagrams have been processed. It never moves backwards.
    read_until: LocalTime,
    /// How long a majority may be out of touch; `None` if servers are never suspected.
    quorum_timeout: Option<Span>,
    pub(crate) bursts: Bursts,
}

impl FailureDetector {
    #[inline]
    pub(crate) fn suspects(&self) -> ServerSet {
        self.suspects
    }

    /// The suspects that are not heard either.
    #[inline]
    pub(crate) fn silent(&self) -> ServerSet {
        self.silent
    }

    /// The peers that did not keep up at the last check, suspected or not.
    #[inline]
    pub(crate) fn lagging(&self) -> ServerSet {
        self.lagging
    }

    /// When the configuration was installed, or this process last resumed after a stall.
    #[inline]
    pub(crate) fn since(&self) -> LocalTime {
        self.since
    }

    /// How long this server waited for a peer before it last began to suspect it, if it did in this configuration.
    pub(crate) fn waited_for(&self, server: ServerId) -> Option<Waited> {
        self.waits[server.index()]
    }

    /// When a peer last showed that it hears this server. If it never did, when this server began to listen in this
    /// configuration. Stalls do not count, or a deaf server that stutters would always believe that it is heard.
    pub(crate) fn last_heard_by(&self, peer: &Peer) -> LocalTime {
        peer.echoed_at.unwrap_or(self.listens_since)
    }

    /// Whether a majority, including this server, was recently reachable in both directions.
    #[inline]
    pub(crate) fn has_quorum(&self, now: LocalTime, quorum: Quorum, peers: &[Peer; SERVERS_MAX]) -> bool {
        let Some(timeout) = self.quorum_timeout else { return true };
        let is_in_touch = |server: &ServerId| {
            let peer = &peers[server.index()];
            let last_contact = peer.heard.unwrap_or_default().min(peer.echoed_at.unwrap_or_default());
            // The timeout restarts at `self.since`, the last install or the end of the last stall of this process. It
            // does not restart for a peer that was out of contact through all `STALLS_EXCUSED` remembered stalls.
            // Otherwise a server that stutters would never tell its clients that it is cut off.
            now.since(last_contact) < timeout
                || (last_contact >= self.oldest_stall() && now.since(self.since) < timeout)
        };
        quorum.peers().into_iter().filter(is_in_touch).count() + 1 >= quorum.majority()
    }

    /// A peer that was last heard before this time has used up the [excuse](STALLS_EXCUSED) of this process's stalls.
    #[inline]
    fn oldest_stall(&self) -> LocalTime {
        self.stalls[0]
    }

    /// Adapts [`has_quorum`](Self::has_quorum) to a new D. The part of D that is distance does not vary, so it is not
    /// multiplied.
    pub(crate) fn set_quorum_timeout(&mut self, d: Option<Span>, round_trip: Span, heartbeat: Span) {
        let distance = 3 * round_trip.get();
        let varying = |d: Span| d.get().saturating_sub(distance).max(heartbeat.get());
        self.quorum_timeout = d.map(|d| Span::new(varying(d) * QUORUM_TIMEOUTS + distance));
    }

    /// Restarts the timeouts after an epoch change. A server without an open stream stays suspected until it is heard.
    ///
    /// If the new epoch has the same members and streams as the old, `joined_noop_change_at` is when this server joined
    /// that epoch change. Only the peers that were already suspected then get new timeouts. Otherwise servers with a
    /// shorter failure timeout could, by a series of such changes, keep this server from ever suspecting a dead peer.
    pub(crate) fn on_install(
        &mut self,
        now: LocalTime,
        installed: &Configuration,
        joined_noop_change_at: Option<LocalTime>,
    ) {
        let restarted = match joined_noop_change_at {
            Some(joined) => self.suspects.filter(|server| self.raised[server.index()].at <= joined),
            None => ServerSet::all(SERVERS_MAX),
        };
        self.suspects -= installed.writers() & restarted;
        self.silent -= installed.writers() & restarted;
        for server in restarted {
            self.watched_since[server.index()] = now;
            self.waits[server.index()] = None;
        }
        self.since = now;
        self.listens_since = now;
        self.check_at = now;
        self.stalls = Default::default();
    }

    /// A server without an open stream was heard.
    pub(crate) fn on_heard(&mut self, server: ServerId) {
        self.suspects.remove(server);
        self.silent.remove(server);
    }

    /// Restarts the timeouts, because this server could not watch its peers until now.
    pub(crate) fn restart(&mut self, now: LocalTime) {
        self.listens_since = now;
        self.restart_timeouts(now);
    }

    fn restart_timeouts(&mut self, now: LocalTime) {
        self.since = now;
        self.check_at = now;
        self.watched_since = [now; SERVERS_MAX];
    }

    /// A deadline may have come closer, so the next poll must check.
    pub(crate) fn reset_timer(&mut self) {
        self.check_at = LocalTime::default();
    }

    /// Records when the replica asked to be polled.
    pub(crate) fn expect_poll(&mut self, at: LocalTime) {
        self.expected = Some(at);
    }

    /// Notices a stall of this process. Returns whether a [`check`](Self::check) is due.
    #[inline]
    pub(crate) fn poll(&mut self, now: Now, d: Span) -> bool {
        // A poll that comes more than D / 2 after it was asked for shows that this process did not run.
        let has_stalled = self.expected.is_some_and(|at| now.local.since(at).get() * 2 > d.get());
        if has_stalled {
            self.restart_timeouts(now.local);
            self.stalls.rotate_left(1);
            self.stalls[STALLS_EXCUSED - 1] = now.local;
        }
        !(self.suspects | self.lagging).is_empty() || now.local >= self.check_at
    }

    /// When to poll again. While no entry waits, only silence can time out, so an idle server is not woken for entries
    /// that may never arrive.
    pub(crate) fn poll_at(&self, entries_wait: bool) -> LocalTime {
        if entries_wait { self.check_at } else { self.deadline }
    }

    /// Checks all deadlines, and records who [lags](Self::lagging_at). Returns the new suspects.
    pub(crate) fn check(&mut self, now: Now, view: &View<'_>) -> ServerSet {
        self.read_until = self.read_until.max(now.heard);
        let View { timeouts, streams, .. } = *view;
        let writers = view.configuration.writers();
        let vacant = view.configuration.vacant();
        // Writers are judged anew below. A suspect without a stream stays one until `on_heard`.
        let mut silent = (self.suspects - writers) | vacant;
        let mut late = ServerSet::EMPTY;
        let mut next_deadline = LocalTime::NEVER;
        for row in streams.open_rows().filter(|row| Some(*row) != streams.own_row()) {
            let server = streams[row].id.server;
            if self.read_until.since(view.heard(server)) >= timeouts.silence() {
                // This raises no suspicion. It only keeps `deafness` from counting the time in which the writer was not
                // heard, so it makes none of the allowances that `judge_writer` makes.
                self.silent_at[server.index()] = now.local;
            }
            match self.judge_writer(now, &streams[row], view) {
                Finding::InTime { due } => next_deadline = next_deadline.min(due),
                Finding::Late(waited) => {
                    late.insert(server);
                    self.note_wait(server, waited);
                }
                Finding::Silent(waited) => {
                    silent.insert(server);
                    self.note_wait(server, waited);
                }
                Finding::StillSilent => silent.insert(server),
            }
        }
        // A server without a stream blocks no entry, but promoting a successor depends on whether it is alive.
        for server in view.quorum.peers() - writers - vacant {
            let silence = view.timeouts_of(server, timeouts).silence();
            let due = self.silent_since(server, view).plus(silence).plus(view.grace(server));
            if due <= self.read_until {
                silent.insert(server);
            } else {
                next_deadline = next_deadline.min(due);
            }
        }
        let new_suspects = (silent | late) - self.suspects - vacant;
        for server in new_suspects {
            self.raised[server.index()] = Raised { at: now.local, d: timeouts.d };
        }
        self.lagging = self.lagging_at(self.read_until, view);
        self.suspects = silent | late;
        self.silent = silent;
        self.deadline = next_deadline;
        // An entry that is accepted after this check cannot time out sooner than one promise timeout from now.
        self.check_at = next_deadline.min(now.local.plus(timeouts.promise()));
        new_suspects
    }

    /// R-SUSPECT: whether a writer is overdue. A deadline has passed only once all input up to it has been read.
    fn judge_writer(&self, now: Now, stream: &Stream, view: &View<'_>) -> Finding {
        let server = stream.id.server;
        let Some(timeouts) = self.timeouts_for(server, view) else {
            // No timeout runs for a suspect that has not been heard since the suspicion began.
            return Finding::StillSilent;
        };
        let timeouts = view.timeouts_of(server, timeouts);
        let silence_due = self.silent_since(server, view).plus(timeouts.silence());
        // An `inherited` server has restarted from its journal, so `timeouts_of` has set the failure timeout of its old
        // process to zero. Any promise would then be late, so silence alone decides.
        let promise_due = if view.inherited.contains(server) {
            LocalTime::NEVER
        } else {
            self.promise_due(now, stream, timeouts, view)
        };
        let due = silence_due.min(promise_due);
        if due > self.read_until {
            return self.deafness(server, timeouts, view).map_or(Finding::InTime { due }, Finding::Late);
        }
        // The log names the timeout that has expired first.
        let is_silence_first = silence_due <= promise_due;
        let bound = if is_silence_first { timeouts.silence() } else { timeouts.promise() };
        let overdue = now.local.since(due);
        let waited = Waited { waited: Span::new(bound.get() + overdue.get()), bound, silent: is_silence_first };
        // The writer is silent once the silence timeout has expired, even if the promise timeout expired first.
        if silence_due <= self.read_until { Finding::Silent(waited) } else { Finding::Late(waited) }
    }

    /// How long a writer has been deaf, if that is too long. A deaf writer is heard here, but hears none of its peers.
    ///
    /// The caller suspects such a writer, so that an epoch change closes its stream. The writer cannot serve clients,
    /// and if it slows the order down, its peers cannot tell it to step aside (R-ASIDE).
    ///
    /// This needs no timer, because a deaf peer lags, and a lagging peer is checked in every turn.
    fn deafness(&self, server: ServerId, timeouts: Timeouts<'_>, view: &View<'_>) -> Option<Waited> {
        let peer = &view.peers[server.index()];
        let heard_by_writer = view.quorum.all().without(server) - peer.status.suspects;
        if !heard_by_writer.is_empty() {
            // The writer still hears some peer. Closing its stream would be futile: the writer would learn of that from
            // the peer, and ask for a new stream each time.
            return None;
        }
        // Deafness counts only from the end of the writer's last silence. When a partition heals, the writer is heard a
        // round trip before it can show that it hears this server.
        let silence_ended_at = self.silent_at[server.index()];
        let audible_since = self.watched_since[server.index()].max(silence_ended_at);
        let deaf_since = self.last_heard_by(peer).max(audible_since);
        // Count only up to the time until which input has been read: an unread datagram may show that the writer hears.
        let waited = self.read_until.since(deaf_since);
        let bound = timeouts.recent().max(DEAF_MIN);
        let is_deaf = waited > bound;
        is_deaf.then_some(Waited { waited, bound, silent: false })
    }

    /// Keeps the wait with which a suspicion began.
    fn note_wait(&mut self, server: ServerId, waited: Waited) {
        if !self.suspects.contains(server) || self.waits[server.index()].is_none() {
            self.waits[server.index()] = Some(waited);
        }
    }

    /// The peers that do not keep up: they have not [recently](Timeouts::recent) shown that they hear this server, or
    /// have not acknowledged a frame that arrived before that and is delivered here.
    pub(crate) fn lagging_at(&self, now: LocalTime, view: &View<'_>) -> ServerSet {
        let recent = view.timeouts.recent();
        view.quorum.peers().filter(|peer| {
            let allowed = view.round_trips.to(peer).unwrap_or_default().max(view.grace(peer));
            let is_old = |at: LocalTime| now.since(at.plus(allowed)) > recent;
            if is_old(self.last_heard_by(&view.peers[peer.index()])) {
                return true;
            }
            let lacks_old_frame = |(stream, held_through): (&Stream, &FrameNo)| {
                let first_unacked = held_through.next();
                let is_delivered = first_unacked < stream.head_frame();
                // A frame that has been truncated here counts as old.
                is_delivered && stream.store.held(first_unacked).is_none_or(|frame| is_old(frame.accepted))
            };
            // Which frames a peer holds is known only once that peer has installed this configuration.
            view.acks.installed().contains(peer)
                && view.streams.open().iter().zip(view.acks.held_by(peer)).any(lacks_old_frame)
        })
    }

    /// The timeouts that apply to a server; `None` if it is suspected and has not been heard since. Only a message ends
    /// a suspicion, not a grown D or a stall of this process. Otherwise an epoch change that is already running would
    /// find no stream to close, and all servers would wait for D again.
    fn timeouts_for<'a>(&self, server: ServerId, view: &View<'a>) -> Option<Timeouts<'a>> {
        if !self.suspects.contains(server) {
            return Some(view.timeouts);
        }
        let raised = self.raised[server.index()];
        (view.heard(server) > raised.at).then(|| Timeouts { d: raised.d.min(view.timeouts.d), ..view.timeouts })
    }

    /// From when the silence of a peer counts.
    fn silent_since(&self, server: ServerId, view: &View<'_>) -> LocalTime {
        let heard = view.heard(server);
        // Each stall of this process moves `watched_since`. A peer that was silent through the last few is not excused.
        if heard < self.oldest_stall() { self.oldest_stall() } else { heard.max(self.watched_since[server.index()]) }
    }

    /// When the writer of `awaited` is overdue with its promise, judged by the entry that has waited longest for it.
    /// The entries of all streams count, not only the next to be delivered, so that a second crash cannot hide behind
    /// the first.
    fn promise_due(&self, now: Now, awaited: &Stream, timeouts: Timeouts<'_>, view: &View<'_>) -> LocalTime {
        let Some(expected_since) = view.awaits_promises_since else { return LocalTime::NEVER };
        let ahead_max = timeouts.timestamp_lead_max();
        let waiting = view.streams.live().iter().filter_map(|stream| stream.undelivered_above(awaited.promise()));
        let begins = waiting.map(|(accepted, ts)| Self::wait_begins_at(now, accepted, ts, ahead_max));
        // The writer is not to blame for the time before prompt promises were expected (R-QUIET), nor for the time
        // before an epoch change or a stall of this process restarted its timeouts.
        let counts_from = expected_since.max(self.watched_since[awaited.id.server.index()]);
        let Some(awaited_since) = begins.min().map(|begin| begin.max(counts_from)) else { return LocalTime::NEVER };
        self.bursts.timeout_begins_for(awaited_since, view.heard(awaited.id.server)).plus(timeouts.promise())
    }

    /// The local time from which an entry with timestamp `ts`, which arrived at `accepted`, waits for promises.
    ///
    /// The wait begins when the cluster clock reaches `ts`, but not before the entry's arrival. It begins at most
    /// `ahead_max` after the arrival, so that a timestamp far in the future cannot put off a suspicion. For example,
    /// with an arrival at 100 and an `ahead_max` of 5, timestamps that are reached at 98, 103 and 200 give 100, 103 and
    /// 105.
    #[inline(always)]
    fn wait_begins_at(now: Now, accepted: LocalTime, ts: Timestamp, ahead_max: Span) -> LocalTime {
        // Convert `ts` to local time. It is ahead of the cluster clock or behind it, so one of these two is zero.
        let ahead = ts.since(now.clock);
        let behind = now.clock.since(ts);
        let reached_at = LocalTime::new(now.local.plus(ahead).get().saturating_sub(behind.get()));
        let latest = accepted.plus(ahead_max);
        accepted.max(reached_at.min(latest))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_few_stalls_excuse_a_majority_that_is_out_of_touch() {
        let mut detector = FailureDetector::default();
        let d = Span::millis(1);
        detector.set_quorum_timeout(Some(d), Span::default(), d);
        for stall in 1..=STALLS_EXCUSED {
            let local = LocalTime::default().plus(Span::secs(stall as u64));
            detector.expect_poll(detector.since());
            detector.poll(Now { local, ..Now::default() }, d);
            let has_quorum = detector.has_quorum(local, Quorum::new(ServerId::default(), 3), &Default::default());
            assert_eq!(has_quorum, stall < STALLS_EXCUSED);
        }
    }
}
