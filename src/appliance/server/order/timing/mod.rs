//! Follows the requests that a client or ingress has marked as timed, and finds where each of them has waited.
//!
//! For each such request, this notes when each server was first known to hold it, to have synced it, and to have
//! promised past it. `split` turns those times into the waits of a TIMING. `pauses` measures the host's pauses.
//!
//! **Why the kernel's times.** A peer's progress is dated by the arrival of its datagram. So the time for which that
//! lay unread counts against this server, and not against the peer.
//! **Invariants**: it only reads the replica. While no request is timed, it costs a few branches.
//! **Limits**: [`TIMED_MAX`] requests at a time, each for [`FOLLOWED_FOR`]. Others are answered without a TIMING.
//! **Not here**: the histograms of all requests (`wait_timing`).
use std::collections::VecDeque;

use ordain_os::clock;
use ordain_protocol::replica::{Now, Replica};
use ordain_protocol::replication::blocked::Blocked;
use ordain_protocol::requests::in_flight::RequestKey;
use ordain_types::{FrameNo, LocalTime, SERVERS_MAX, ServerId, ServerSet, Span, Timestamp, majority_of};
use ordain_wire::timing::Timing;

use self::split::{Obstacle, Progress, Timeline};

pub(super) mod pauses;
mod split;

const TIMED_MAX: usize = 512;
const FOLLOWED_FOR: Span = Span::secs(30);
/// How long a quick reply shows that its link is quick.
const QUICKEST_FOR: Span = Span::secs(2);

/// What a server does with an entry.
#[derive(Clone, Copy)]
enum Milestone {
    Held,
    Synced,
    Promised,
}

/// A timed request.
#[derive(Clone, Copy, Debug)]
struct TimedRequest {
    key: RequestKey,
    echo: u64,
    /// When its datagram reached this host.
    arrived: LocalTime,
    /// Its timestamp, once the replica has given it one.
    ts: Option<Timestamp>,
    /// When its frame left for the peers. This and the next times are [`LocalTime::NEVER`] until then.
    sent: LocalTime,
    /// By [`Milestone`] and server.
    reached: [[LocalTime; SERVERS_MAX]; 3],
}

/// What is known of the link to a peer.
#[derive(Clone, Copy, Debug, Default)]
struct Link {
    /// As the clocks measure it. A peer that is starved of processor time for long may add to that.
    round_trip: Span,
    /// The peer's quickest recent reply to a frame, and when that came. The link takes no longer.
    quickest: Option<(Span, LocalTime)>,
}

impl Link {
    fn recent_quickest(&self, now: LocalTime) -> Option<Span> {
        let (took, at) = self.quickest?;
        (now.since(at) < QUICKEST_FOR).then_some(took)
    }

    fn on_reply(&mut self, took: Span, now: LocalTime) {
        if self.recent_quickest(now).is_none_or(|quickest| took <= quickest) {
            self.quickest = Some((took, now));
        }
    }

    /// The round trip, without the time that datagrams wait on either host.
    fn pure_round_trip(&self, now: LocalTime) -> Span {
        self.recent_quickest(now).map_or(self.round_trip, |quickest| quickest.min(self.round_trip))
    }
}

/// The timed requests that are not answered yet, in the order of their timestamps.
pub(super) struct Timings {
    followed: VecDeque<TimedRequest>,
    me: ServerId,
    servers: usize,
    links: [Link; SERVERS_MAX],
    /// When the order last had to wait although all input was read, and for what.
    last_obstacle: Option<(LocalTime, Obstacle)>,
}

/// Why a request is not followed.
pub(super) struct TooMany;

impl Timings {
    pub(super) fn new(me: ServerId, servers: usize) -> Self {
        let followed = VecDeque::with_capacity(TIMED_MAX);
        Self { followed, me, servers, links: Default::default(), last_obstacle: None }
    }

    #[inline(always)]
    pub(super) fn is_active(&self) -> bool {
        !self.followed.is_empty()
    }

    /// Begins to follow a request, before the replica gets it. A retry of one that is followed changes nothing.
    pub(super) fn begin(&mut self, key: RequestKey, echo: u64, arrived: LocalTime) -> Result<(), TooMany> {
        if self.followed.iter().any(|request| request.key == key) {
            return Ok(());
        }
        if self.followed.len() == TIMED_MAX {
            return Err(TooMany);
        }
        let reached = [[LocalTime::NEVER; SERVERS_MAX]; 3];
        let sent = LocalTime::NEVER;
        self.followed.push_back(TimedRequest { key, echo, arrived, ts: None, sent, reached });
        Ok(())
    }

    /// Gives the request that `begin` has just added its timestamp. Without one, the replica has refused or answered it
    /// at once, and it is no longer followed.
    pub(super) fn on_submitted(&mut self, ts: Option<Timestamp>) {
        if let Some(request) = self.followed.pop_back_if(|request| request.ts.is_none())
            && ts.is_some()
        {
            self.followed.push_back(TimedRequest { ts, ..request });
        }
    }

    /// The frames of this turn are about to be sent.
    #[cold]
    pub(super) fn on_send(&mut self) {
        for request in self.followed.iter_mut().rev().take_while(|request| request.sent == LocalTime::NEVER) {
            request.sent = clock::monotonic();
        }
    }

    /// Notes what has happened without a peer's datagram, such as a sync of the own journal, or a closed stream.
    #[cold]
    pub(super) fn end_turn<W: Copy>(&mut self, now: Now, replica: &Replica<W>, round_trip: impl Fn(ServerId) -> Span) {
        // A request that the ledger refuses gets no answer, and neither do those of a server that discards its state.
        let is_over = |request: &mut TimedRequest| {
            replica.requests_in_flight() == 0 || now.local.since(request.arrived) > FOLLOWED_FOR
        };
        while self.followed.pop_front_if(is_over).is_some() {}
        for server in ServerSet::all(self.servers) {
            self.note_progress(server, now.local, replica);
        }
        for peer in ServerSet::all(self.servers).without(self.me) {
            self.links[peer.index()].round_trip = round_trip(peer);
        }
        if let Some(obstacle) = self.obstacle(replica) {
            self.last_obstacle = Some((now.heard, obstacle));
        }
    }

    /// Ends a request that will get no answer.
    #[cold]
    pub(super) fn forget(&mut self, key: RequestKey) {
        // One without a timestamp is being submitted, and `on_submitted` ends it.
        self.followed.retain(|request| request.key != key || request.ts.is_none());
    }

    /// Ends a request that is answered at `now`, and returns its TIMING if it was followed.
    pub(super) fn finish(&mut self, key: RequestKey, now: LocalTime) -> Option<Timing> {
        let index = self.followed.iter().position(|request| request.key == key)?;
        let request = self.followed.remove(index)?;
        let sent = request.sent.min(now);
        // What is not known to have happened earlier has happened in this turn, or not at all.
        let since_sent = |time: LocalTime| time.min(now).since(sent);
        let [held, synced, promised] = request.reached;
        for (link, held_at) in self.links.iter_mut().zip(held) {
            if sent < held_at && held_at != LocalTime::NEVER {
                link.on_reply(held_at.since(sent), now);
            }
        }
        let progress: [Progress; SERVERS_MAX] = std::array::from_fn(|index| Progress {
            held: since_sent(held[index]),
            synced: since_sent(synced[index]),
            promised: since_sent(promised[index]),
            round_trip: self.links[index].pure_round_trip(now),
        });
        let waits = split::split(&Timeline {
            me: self.me,
            servers: &progress[..self.servers],
            answered: now.since(sent),
            last_obstacle: self.last_obstacle.map(|(at, obstacle)| (since_sent(at), obstacle)),
        });
        let for_others = Span::new(waits.network.get() + waits.disk.get() + waits.peer.get());
        Some(Timing {
            request: key.request,
            echo: request.echo,
            queues: now.since(request.arrived.plus(for_others)),
            network: waits.network,
            disk: waits.disk,
            peer: waits.peer,
            slow_links: waits.slow_links,
            slow_disks: waits.slow_disks,
            slow_peers: waits.slow_peers,
        })
    }

    /// Notes what the replica knows of a server, as having happened `at` this time.
    #[cold]
    pub(super) fn note_progress<W: Copy>(&mut self, server: ServerId, at: LocalTime, replica: &Replica<W>) {
        let open_stream = |writer: ServerId| {
            let mut streams = replica.streams().iter().enumerate();
            streams.find(|(_, stream)| stream.id.server == writer && stream.final_cut().is_none())
        };
        // Nobody waits for the promise of a server without an open stream, or for the own one.
        let awaited = open_stream(server).filter(|_| server != self.me);
        let promise = awaited.map_or(Timestamp::new(u64::MAX), |(_, stream)| stream.promise());
        self.advance(Milestone::Promised, server, promise, at);

        let (Some((row, own)), Some(acks)) = (open_stream(self.me), replica.acks()) else { return };
        // Both give the number of a last frame for each stream. A server acknowledges only what it has synced.
        let held = acks.held_by(server);
        let synced = acks.of(server);
        for (milestone, last_frames) in [(Milestone::Held, held), (Milestone::Synced, synced)] {
            if let Some(frame) = last_frames.get(row).and_then(|number| own.store.held(*number)) {
                self.advance(milestone, server, frame.last_ts, at);
            }
        }
    }

    /// Notes that a server has reached a milestone with all entries up to the timestamp `upto`.
    fn advance(&mut self, milestone: Milestone, server: ServerId, upto: Timestamp, at: LocalTime) {
        let waiting = self.first_without(milestone, server)..;
        let is_covered = |request: &&mut TimedRequest| request.ts.is_some_and(|ts| ts <= upto);
        for request in self.followed.range_mut(waiting).take_while(is_covered) {
            request.reached[milestone as usize][server.index()] = at;
        }
    }

    /// A server reaches each milestone in the order of the timestamps, so the requests that have it come first.
    fn first_without(&self, milestone: Milestone, server: ServerId) -> usize {
        self.followed.partition_point(|request| request.reached[milestone as usize][server.index()] != LocalTime::NEVER)
    }

    /// What the first undelivered entry of any server waits for, if it waits for more than this server's time.
    fn obstacle<W: Copy>(&self, replica: &Replica<W>) -> Option<Obstacle> {
        match replica.blocked() {
            Blocked::Nothing | Blocked::Head { unpromised: 0, undecided: false, .. } => None,
            Blocked::Head { row, unpromised: 0, undecided: true, .. } => {
                let frame = replica.streams().get(row)?.head_frame();
                let acks = replica.acks()?;
                let holds = |server| acks.held_by(server).get(row).is_some_and(|length: &FrameNo| *length >= frame);
                let holders = ServerSet::all(self.servers).filter(holds);
                // If a majority holds the frame and it is still undecided, only their syncs are missing.
                Some(if holders.len() >= majority_of(self.servers) { Obstacle::Disk } else { Obstacle::Peer })
            }
            Blocked::Head { .. } | Blocked::Lacking { .. } => Some(Obstacle::Peer),
        }
    }
}

#[cfg(test)]
mod tests {
    use ordain_types::RequestNo;

    use super::*;

    fn key(request: u64) -> RequestKey {
        RequestKey { principal: Default::default(), session: Default::default(), request: RequestNo::new(request) }
    }

    fn follow(timings: &mut Timings, request: u64, ts: Option<u64>) -> bool {
        let begun = timings.begin(key(request), request, LocalTime::new(request));
        timings.on_submitted(ts.map(Timestamp::new));
        begun.is_ok()
    }

    #[test]
    fn a_retry_keeps_the_first_attempt_and_a_refused_request_is_forgotten() {
        let mut timings = Timings::new(ServerId::default(), 3);
        assert!(follow(&mut timings, 1, Some(10)) && follow(&mut timings, 2, None));
        assert!(timings.begin(key(1), 77, LocalTime::new(50)).is_ok());
        timings.on_submitted(None);
        assert_eq!(timings.finish(key(2), LocalTime::new(100)), None);
        let timing = timings.finish(key(1), LocalTime::new(100)).unwrap();
        assert_eq!((timing.echo, timing.queues), (1, Span::new(99)), "its frame was never sent");
        assert!(!timings.is_active());
    }

    #[test]
    fn requests_beyond_the_limit_are_not_followed() {
        let mut timings = Timings::new(ServerId::default(), 3);
        let followed = (1..=2 * TIMED_MAX as u64).filter(|request| follow(&mut timings, *request, Some(*request)));
        assert_eq!(followed.count(), TIMED_MAX);
        assert_eq!(timings.followed.len(), TIMED_MAX);
    }
}
