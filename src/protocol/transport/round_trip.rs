//! Measures the round trip to each peer. Every timeout that waits for a peer allows for it.
//!
//! **How.** A *ping* is a PROBE without padding whose nonce is the local time. Every process answers it at once, member or
//! not, and only the local clock is read. So the result depends neither on cluster time nor on an open stream.
//! **Cost.** A ping is sent only when a datagram of that peer arrives, so it wakes nobody, and a dead peer gets none.
//! **Limits**: one ping to a peer in [`EVERY`], or in [`AT_FIRST`] while there are few samples. A peer that does not
//! support [`Features::PATHS`] is not measured, and counts as near.
//! **Not here**: the variation of delays, which D and eta cover (`measure`).
use crate::protocol::configuration::Configuration;
use crate::protocol::quorum::reached_by_majority;
use crate::protocol::replica::Replica;
use crate::protocol::replica::io::{Now, Outbox, Sender};
use crate::types::{LocalTime, RoundTrip, SERVERS_MAX, ServerId, Span};
use crate::wire::path::{PathMessage, Probe};
use crate::wire::{Features, OVERHEAD};

const EVERY: Span = Span::millis(250);
const AT_FIRST: Span = Span::millis(50);
/// The round trip that is assumed while the first answer is awaited, and for how long at most.
const FAR: Span = Span::millis(200);
const AWAITED: Span = Span::millis(500);

/// The length of a ping's datagram. Probes of a path's size are longer.
pub(crate) const PING_LEN: usize = OVERHEAD + Probe::BODY_MIN;

/// What is known of the distance to one place. It outlives the processes there.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Distance {
    ping_at: LocalTime,
    round_trip: RoundTrip,
    first_ping: Option<LocalTime>,
}

impl Distance {
    fn assumed(&self, now: LocalTime) -> Span {
        let awaited = self.first_ping.filter(|at| now.since(*at) < AWAITED).map(|_| FAR);
        self.round_trip.get().or(awaited).unwrap_or_default()
    }
}

impl<W: Copy> Replica<W> {
    /// The recent minimum of the round trip to a peer; `None` until it has answered a ping.
    pub(crate) fn round_trip(&self, server: ServerId) -> Option<Span> {
        self.round_trips.get(server.index())?.round_trip.get()
    }

    /// The longest round trip to a server with an open stream: what ordering an entry takes at least.
    pub(crate) fn ordering_round_trip(&self, now: LocalTime) -> Span {
        self.farthest(self.state.configuration.as_ref().map_or(0, Configuration::open_places), now)
    }

    /// The longest round trip to any peer.
    pub(crate) fn max_round_trip(&self, now: LocalTime) -> Span {
        self.farthest(u8::MAX, now)
    }

    /// The longest round trip to these places (a bit mask).
    pub(crate) fn farthest(&self, places: u8, now: LocalTime) -> Span {
        let among = self.others().filter(|server| places & (1 << server.index()) != 0);
        among.map(|server| self.round_trips[server.index()].assumed(now)).max().unwrap_or_default()
    }

    /// The round trip to the nearest majority that is not silent: what a phase of a change takes at least. Without such
    /// a majority, the longest round trip.
    pub(crate) fn majority_round_trip(&self) -> Span {
        let (mut heard, mut longest) = ([Span::new(u64::MAX); SERVERS_MAX], Span::default());
        heard[self.settings.me.index()] = Span::default();
        for server in self.others() {
            let trip = self.round_trip(server).unwrap_or_default();
            longest = longest.max(trip);
            if self.state.failure_detector.silent().bits() & (1 << server.index()) == 0 {
                heard[server.index()] = trip;
            }
        }
        reached_by_majority(&mut heard[..self.settings.servers]).min(longest)
    }

    /// Pings the sender of a datagram, if that is due.
    #[inline]
    pub(crate) fn ping_when_due(&mut self, now: Now, from: &Sender, out: &mut impl Outbox<W>) {
        if now.local >= self.round_trips[from.server.index()].ping_at {
            self.ping(now.local, from, out);
        }
    }

    #[cold]
    fn ping(&mut self, now: LocalTime, to: &Sender, out: &mut impl Outbox<W>) {
        let distance = &mut self.round_trips[to.server.index()];
        distance.ping_at = now.plus(if distance.round_trip.is_settled() { EVERY } else { AT_FIRST });
        if self.settings.speaks.and(to.speaks).has(Features::PATHS) {
            distance.first_ping.get_or_insert(now);
            self.say(to.server, &PathMessage::Probe(Probe { nonce: now.get(), padding: 0 }), out);
        }
    }

    /// Handles the answer to a ping. One to an earlier process of this server may name any time.
    pub(crate) fn pinged(&mut self, now: Now, from: ServerId, nonce: u64) {
        let (distance, sent) = (&mut self.round_trips[from.index()], LocalTime::new(nonce));
        if distance.first_ping.is_some_and(|first| (first..=now.local).contains(&sent)) {
            let (was_settled, before) = (distance.round_trip.is_settled(), distance.round_trip.get());
            distance.round_trip.note(now.local.since(sent));
            if distance.round_trip.get() < before {
                self.fast_turn.invalidate();
            }
            if !was_settled {
                self.update_timeout(now);
            }
        }
    }
}
