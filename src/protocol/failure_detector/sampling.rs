//! Keeps the bound D up to date: samples delays, publishes sketches, recomputes D and counts completions.
//!
//! **Samples.** A sample is a datagram's transit time plus the time it then waited unread. Transit time is the kernel's
//! receive stamp minus the send stamp, capped at the round trip that the header's echo shows. The unread time uses this
//! host's clock alone. A peer that waits for this server waits for both, and on a shared machine the unread time is far
//! longer.
//! **Not sampled.** A datagram that is not the newest from its process: it was replayed or overtaken. Unread time above
//! the maximum D: the process was stalled, the others continued without it, and no D could have covered that. Any
//! datagram while either clock is untrusted, because the caller says so ([`Replica::set_clock`]), it stepped ([`Steady`]),
//! or its owner says so. A link's statistics restart when trust returns.
//! **Cost**: a few divisions and one counter per datagram. Every 100 ms a server computes the sketches of its links and
//! the worst pair of them. That takes 30 us with three servers and 130 us with seven, on a 2.6 GHz virtual processor.
//! **Not here**: how D is used as a timeout (`epoch::suspect`), the arithmetic (`bound`).
//!
//! **Budget**: 275 instructions an entry for clocks, delays and metrics (`bench/budget.rs`).
use super::deadline_misses::{Case2, Cause, FrameArrival};
use super::histogram::Delays;
use super::quantile::SAMPLES_MIN;
use super::timeout::{Bound, BoundTerms, Hops, PUBLISH_EVERY};
use crate::protocol::configuration::Configuration;
use crate::protocol::log::stream::Stream;
use crate::protocol::replica::Replica;
use crate::protocol::replica::io::{Now, Outbox, Sender, Stamps, To};
use crate::protocol::replica::settings::{Insurance, Settings};
use crate::types::{FrameNo, LocalTime, SERVERS_MAX, ServerId, Span, Timestamp};
use crate::wire::bytes::HEAD_LEN;
use crate::wire::frame::FrameView;
use crate::wire::header::Header;
use crate::wire::peer::Sketch;
use alloc::vec::Vec;

/// Maximum number of frames sampled from one acknowledgement.
const ACKNOWLEDGED_MAX: u64 = 64;
/// Between two checks, two clocks of one host drift apart by less than this, unless one is stepped.
const STEP: u64 = 1_000_000;
/// After a step, a clock is untrusted until it has run this long without another.
const SETTLE: Span = Span::millis(50);

/// Detects steps of the cluster clock by comparing it with the local clock.
#[derive(Clone, Copy, Debug, Default)]
struct Steady {
    /// Cluster time minus local time: the usual offset, and the offset of a single check that disagreed.
    usual: Option<u64>,
    odd: Option<u64>,
    looked: LocalTime,
    /// Not trusted until then.
    until: LocalTime,
    /// Whether the last check matched the usual offset.
    fits: bool,
}

/// The result of comparing the two clocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Look {
    Fits,
    /// The reading is unusable: it was interrupted between the two clocks, or it is the first sign of a step.
    Odd,
    /// The clock was set.
    Stepped,
}

impl Steady {
    /// Compares the two clocks. A second call with the same local time changes nothing.
    fn look(&mut self, now: Now) -> Look {
        if self.looked == now.local && self.usual.is_some() {
            return if self.fits { Look::Fits } else { Look::Odd };
        }
        self.looked = now.local;
        if now.clock == Timestamp::default() {
            // Nobody knows cluster time yet.
            self.fits = false;
            return Look::Odd;
        }
        let offset = now.clock.get().wrapping_sub(now.local.get());
        let near = |other: u64| offset.wrapping_sub(other).min(other.wrapping_sub(offset)) <= STEP;
        self.fits = self.usual.is_none_or(near);
        if self.fits {
            (self.usual, self.odd) = (Some(offset), None);
            return Look::Fits;
        }
        if !self.odd.is_some_and(near) {
            self.odd = Some(offset);
            return Look::Odd;
        }
        (self.usual, self.odd) = (Some(offset), None);
        self.until = now.local.plus(SETTLE);
        Look::Stepped
    }

    fn is_trusted(&self, now: LocalTime) -> bool {
        now >= self.until
    }
}

/// The state of delay measurement.
#[derive(Debug)]
pub(crate) struct DelaySampler {
    bound: Bound,
    /// By place: how long own frames took to be acknowledged, and the 99th percentile of that, if known.
    acknowledged: Vec<Delays>,
    waits: [Option<Span>; SERVERS_MAX],
    parts: BoundTerms,
    /// This server has not measured its links yet, and a peer has just stated a new delay.
    is_hinted: bool,
    steady: Steady,
    /// Whether the caller trusts cluster time on this server.
    trusted: bool,
    /// Bit k: place k says that its clock is not to be trusted.
    distrusted: u8,
    /// By place: the largest eta it states.
    etas: [Span; SERVERS_MAX],
    /// Datagrams received before this time waited unread while this process was stalled.
    away: Timestamp,
    /// The incarnations whose links these are.
    of: [crate::types::Incarnation; SERVERS_MAX],
    /// The Case 2 counter, and the D that it uses; `None` while the paper's rule is not in force.
    case2: Case2,
    ruling: Option<Span>,
    /// How long input had waited unread when this round began to read; `None` before the round's first datagram.
    unread_ns: Option<u32>,
}

impl DelaySampler {
    pub(crate) fn new(settings: &Settings) -> Self {
        let hops = if settings.provisional_max > 0 { Hops::AnyDependence } else { Hops::Independent };
        let bound = Bound::new(settings.me, settings.servers, settings.delays, hops);
        let parts = bound.parts(0, Span::default(), LocalTime::default());
        Self {
            bound,
            acknowledged: (0..settings.servers).map(|_| Delays::new(settings.delays.window)).collect(),
            waits: [None; SERVERS_MAX],
            parts,
            is_hinted: false,
            steady: Steady::default(),
            trusted: true,
            distrusted: 0,
            etas: [Span::default(); SERVERS_MAX],
            away: Timestamp::default(),
            of: Default::default(),
            case2: Case2::default(),
            ruling: None,
            unread_ns: None,
        }
    }

    /// Notes that a peer's datagram is read. The first one of a round shows how long input has been waiting.
    pub(crate) fn on_datagram(&mut self, now: Now, stamps: Stamps) {
        let since = || u32::try_from(now.clock.since(stamps.received).get()).unwrap_or(u32::MAX);
        self.unread_ns.get_or_insert_with(since);
    }

    /// The next datagram is the first of its round.
    pub(crate) fn end_turn(&mut self) {
        self.unread_ns = None;
    }

    /// Describes the arrival of a frame that is read now, in a datagram from `from`.
    pub(crate) fn arrival(
        &self,
        now: Now,
        from: ServerId,
        stamps: Stamps,
        frame: &FrameView<'_>,
        stream: &Stream,
    ) -> FrameArrival {
        let lay = stamps.sent.since(frame.last_ts());
        let cause = if from != stream.id.server || stream.fin().is_some() {
            Cause::Crash
        } else if stream.is_complete() && lay > stamps.received.since(stamps.sent) {
            Cause::Sender
        } else {
            // This includes a frame that other servers are known to hold: the copy sent along with theirs was lost or
            // late.
            Cause::Link
        };
        FrameArrival { at: now.local, unread_ns: self.unread_ns.unwrap_or_default(), cause }
    }

    /// Memory it takes.
    pub(crate) const fn memory(servers: usize) -> usize {
        2 * servers * Delays::bytes() + size_of::<Self>()
    }

    /// On entering a configuration, resets the link statistics of every place that has a new incarnation.
    pub(crate) fn enter(&mut self, entered: &Configuration) {
        for (place, of) in self.of.iter_mut().enumerate().take(entered.servers()) {
            let Some(server) = ServerId::from_index(place) else { continue };
            let standing = entered.incarnation(server).unwrap_or_default();
            if *of != standing {
                *of = standing;
                self.bound.restart_link(server);
                self.etas[place] = Span::default();
                self.waits[place] = None;
                if let Some(acknowledged) = self.acknowledged.get_mut(place) {
                    acknowledged.restart();
                }
                self.distrusted &= !(1 << place);
            }
        }
    }
}

/// What the entries of one frame share when their delivery is counted.
pub(crate) struct Timing {
    came: FrameArrival,
    /// D and eps, in nanoseconds.
    patience: u64,
    /// For how many nanoseconds the frame has been here.
    here: u64,
    /// Cluster time, or zero if it is not trusted.
    clock: Timestamp,
    /// The frame has waited on purpose (R-QUIET).
    is_quiet: bool,
}

impl<W: Copy> Replica<W> {
    /// D: the time within which all but one in ten thousand promises arrive. `None` if servers are never suspected.
    #[must_use]
    pub fn bound(&self) -> Option<Span> {
        let bound = match self.settings.insurance {
            Insurance::Off => None,
            Insurance::Fixed(bound) => Some(bound),
            Insurance::Measured => Some(self.delays.parts.d),
        };
        bound.filter(|_| self.settings.servers > 1)
    }

    /// The latest computed D and its terms, whether or not it is used as the timeout.
    #[must_use]
    pub fn bound_parts(&self) -> BoundTerms {
        self.delays.parts
    }

    /// Whether D is as long as it may be.
    pub(crate) fn is_at_ceiling(&self) -> bool {
        self.delays.parts.d >= self.delays.bound.ceiling()
    }

    /// This server's own worst delay, in ns, as its headers state it; 0: unknown.
    #[must_use]
    pub fn own_delay(&self) -> u32 {
        self.delays.bound.own_d()
    }

    /// By how much clocks may differ: counted once, on top of D.
    #[must_use]
    pub fn eps(&self) -> Span {
        self.settings.eps
    }

    /// Sets what is done about silent servers.
    pub fn set_insurance(&mut self, insurance: Insurance) {
        self.settings.insurance = insurance;
        self.set_quorum_lapse(self.delays.bound.round_trip());
    }

    /// Sets whether cluster time is trusted here, and its maximum difference from a peer's. While it is untrusted,
    /// timeouts use the local clock alone and are doubled.
    pub fn set_clock(&mut self, trusted: bool, eps: Span) {
        if trusted && !self.delays.trusted {
            self.delays.bound.restart();
        }
        self.delays.trusted = trusted;
        self.settings.eps = eps;
    }

    /// Whether the caller trusts cluster time here.
    pub(crate) fn clock_is_trusted(&self) -> bool {
        self.delays.trusted
    }

    /// Whether the caller trusts the cluster clock, and the clock has not stepped recently.
    pub(crate) fn trusts_clock(&self, now: Now) -> bool {
        self.delays.trusted && self.delays.steady.is_trusted(now.local)
    }

    /// Checks whether the cluster clock has stepped. Returns whether this reading can be trusted.
    pub(crate) fn look_at_clock(&mut self, now: Now) -> bool {
        let look = self.delays.steady.look(now);
        if look == Look::Stepped {
            self.counters.clock_steps += 1;
            self.delays.bound.restart();
            self.update_timeout(now);
        }
        look == Look::Fits && self.trusts_clock(now)
    }

    /// Samples the delay of a member's datagram. Its header must be the newest from that member so far.
    pub(crate) fn sample_delay(&mut self, now: Now, from: ServerId, stamps: Stamps, header: &Header) {
        let me = self.settings.me.index();
        let trusted = self.look_at_clock(now);
        let is_news = || self.delays.parts.hops.is_none() || header.d_ns != self.delays.bound.stated(from);
        if self.own_delay() == 0 && header.d_ns > 0 && is_news() {
            self.delays.is_hinted = true;
            self.fast_turn.invalidate();
        }
        let DelaySampler { bound, distrusted, etas, away, .. } = &mut *self.delays;
        let bit = 1 << from.index();
        bound.take_stated(from, header.d_ns);
        etas[from.index()] = Span::new(u64::from(header.eta_ns));
        if header.flags.clock_ok {
            *distrusted &= !bit;
        } else if *distrusted & bit == 0 {
            *distrusted |= bit;
            bound.restart_link(from);
        }
        if !trusted || *distrusted & bit != 0 {
            return;
        }
        let mut unread = now.clock.since(stamps.received);
        if unread > bound.ceiling() {
            *away = now.clock;
        }
        if stamps.received <= *away {
            unread = Span::default();
        }
        let echoed = header.echo.as_slice().get(me).copied().filter(|echo| echo.get() > 0);
        if echoed.is_some_and(|echo| echo > stamps.received) {
            // The echo is from the future, so a clock was set back since the echoed header was sent.
            return;
        }
        let lain = |span: Span| Span::new(span.get().saturating_add(unread.get()));
        let round_trip = echoed.map(|echo| lain(stamps.received.since(echo)));
        bound.sample(from, lain(stamps.received.since(stamps.sent)), round_trip, now.local);
    }

    /// Records how long after stamping a peer acknowledged each of this server's frames. A late acknowledgement delays
    /// all frames it covers, so each one counts. Skips a peer that was suspected or has no stream: it was absent, not
    /// slow, and a flapping server would otherwise lengthen the timeouts of all (S35).
    pub(crate) fn sample_acks(&mut self, now: Now, from: ServerId, held: &[FrameNo]) {
        let (Some(own), Some(acks)) = (self.streams.own_row(), &self.state.acks) else { return };
        let before = acks.of(from).get(own).copied().unwrap_or_default();
        let through = held.get(own).copied().unwrap_or_default();
        let Some(delays) = self.delays.acknowledged.get_mut(from.index()) else { return };
        let open = self.state.configuration.as_ref().map_or(0, Configuration::open_places);
        if open & (1 << from.index()) == 0 {
            return;
        }
        // Frames stamped before the configuration was entered could not be acknowledged in it until then.
        let since = self.state.failure_detector.since().max(self.state.peers[from.index()].back);
        let mut s = before.max(FrameNo::new(through.get().saturating_sub(ACKNOWLEDGED_MAX))).next();
        while s <= through {
            let stamped = self.streams[own].store.held(s).map(|held| held.accepted);
            if let Some(stamped) = stamped.filter(|stamped| *stamped >= since) {
                delays.record(now.local.since(stamped), now.local);
            }
            s = s.next();
        }
    }

    /// The 99th percentile of a peer's acknowledgement delay, if there are enough samples.
    pub(crate) fn ack_delay_p99(&self, server: ServerId) -> Option<Span> {
        self.delays.waits.get(server.index()).copied().flatten()
    }

    /// Handles SKETCH.
    pub(crate) fn on_sketch(&mut self, now: Now, from: Sender, got: &Sketch) {
        if !self.is_named(from) {
            return;
        }
        let samples = u64::from(got.samples);
        if self.delays.bound.take_sketch(from.server, got.link, samples, &got.points, now.local).is_err() {
            self.counters.messages_refused += 1;
        }
    }

    pub(crate) fn update_timeout(&mut self, now: Now) {
        let counted = self.state.configuration.as_ref().map_or(0, Configuration::open_places);
        let others = self.delays.etas.iter().enumerate().filter(|(place, _)| counted & (1 << place) != 0);
        let eta = others.map(|(_, eta)| *eta).max().unwrap_or_default().max(self.eta());
        // Entries also wait for links between other servers. No measured eta is a beat longer than two round trips.
        let theirs =
            if self.settings.delays.eta.is_some() { 0 } else { eta.get().saturating_sub(self.settings.beat.get()) };
        let round_trip = self.ordering_round_trip(now.local).max(Span::new(theirs / 2));
        self.delays.bound.set_round_trip(round_trip);
        let parts = self.delays.bound.parts(counted, eta, now.local);
        if parts.d < self.delays.parts.d {
            self.state.failure_detector.reset_timer();
            self.fast_turn.invalidate();
        }
        self.delays.parts = parts;
        self.set_quorum_lapse(round_trip);
        self.flow.set_round_trip(now.local, round_trip);
    }

    /// When due, recomputes D and tells the peers how long their datagrams take. Returns when to call again.
    pub(crate) fn poll_delays(&mut self, now: Now, out: &mut impl Outbox<W>) -> LocalTime {
        if self.settings.servers == 1 {
            return LocalTime::NEVER;
        }
        self.look_at_clock(now);
        // Until D is known it is the ceiling, and with three servers a crash would pause the order for that long.
        if core::mem::take(&mut self.delays.is_hinted) {
            self.update_timeout(now);
        }
        if now.local < self.delays.bound.due() {
            return self.delays.bound.due();
        }
        self.delays.bound.refresh(now.local);
        let DelaySampler { acknowledged, waits, .. } = &mut *self.delays;
        for (wait, delays) in waits.iter_mut().zip(acknowledged) {
            let samples = delays.samples();
            let [late] = delays.exceeded_by(&[samples / 100]);
            *wait = (samples >= SAMPLES_MIN).then_some(Span::new(late));
        }
        self.update_timeout(now);
        if self.is_member() {
            self.tell_sketches(now, out);
        }
        now.local.plus(PUBLISH_EVERY)
    }

    /// Broadcasts the sketches of this server's links, as many per datagram as fit.
    fn tell_sketches(&mut self, now: Now, out: &mut impl Outbox<W>) {
        let mut header = self.header(now);
        let room = self.settings.body_max.saturating_sub(header.len() + HEAD_LEN) / (Sketch::LEN + HEAD_LEN);
        let told = self.delays.bound.sketches().count();
        for first in (0..told).step_by(room.max(1)) {
            // Each datagram needs its own `sent`, because receivers ignore one that is not newer than the last.
            header = if first == 0 { header } else { self.header(now) };
            self.send(To::Others, out, |body, core| {
                let mut fits = header.put(body);
                for (link, samples, points) in core.delays.bound.sketches().skip(first).take(room) {
                    let samples = u32::try_from(samples).unwrap_or(u32::MAX);
                    fits = fits.and_then(|()| Sketch { link, samples, points: *points }.put(body));
                }
                assert!(fits.is_ok(), "a header and {room} sketches must fit a datagram");
            });
        }
        if told > 0 {
            self.note_broadcast(now, &header);
        }
    }

    /// Updates the Case 2 counter once per round, before delivery. The paper's rule is in force at any member that
    /// trusts its clock and knows D, in every insurance mode.
    pub(crate) fn update_deadline(&mut self, now: Now) {
        self.delays.end_turn();
        let known = self.delays.parts.hops.is_some() || matches!(self.settings.insurance, Insurance::Fixed(_));
        let usable = known && self.settings.servers > 1 && self.is_member() && self.trusts_clock(now);
        let ruling = usable.then(|| self.bound().unwrap_or(self.delays.parts.d));
        if ruling != self.delays.ruling {
            self.delays.ruling = ruling;
            let patience = ruling.map(|bound| Span::new(bound.get().saturating_add(self.settings.eps.get())));
            self.delays.case2.set(now.local, patience);
        }
    }

    /// Works out what the entries of one frame share, if they are delivered now.
    pub(crate) fn timing(&self, now: Now, came: FrameArrival, is_own: bool) -> Timing {
        let bound = self.bound().unwrap_or(self.delays.parts.d);
        Timing {
            came,
            patience: bound.get().saturating_add(self.settings.eps.get()),
            here: now.local.since(came.at).get(),
            clock: if self.trusts_clock(now) { now.clock } else { Timestamp::default() },
            is_quiet: !is_own && self.delayed_acks.covers(came.at),
        }
    }

    /// Counts delivered entries of one frame: whether they took longer than D (by time stamp or by the local clock), and
    /// whether the paper's rule would have ordered them too early. They were stamped in one round, so the oldest time
    /// stamp `ts` stands for all.
    #[inline]
    pub(crate) fn count_completions(&mut self, now: Now, ts: Timestamp, count: u32, timing: &Timing) {
        let Timing { patience, here, clock, .. } = *timing;
        let there = clock.since(ts).get();
        let mut took = Span::new(here.max(there));
        if timing.is_quiet {
            // R-QUIET: it has waited on purpose, which says nothing about load or D.
            took = took.min(self.delayed_acks.waited(now.local));
        } else {
            self.flow.delivered(now.local, took, count);
            self.slow_servers.note_delivered(took);
        }
        let count = u64::from(count);
        self.counters.completions += count;
        self.counters.over_d += count * u64::from(took.get() > patience);
        self.counters.judged += count * u64::from(self.delays.case2.is_in_force());
        if self.delays.case2.is_late(Span::new(there)) {
            let shown = LocalTime::new(now.local.get().saturating_sub(there));
            if let Some(miss) = self.delays.case2.delivered(shown, timing.came) {
                self.counters.case2[miss.cause as usize] += count;
                self.counters.case2_late_ns = self.counters.case2_late_ns.max(miss.late.get());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(clock_us: u64, local_us: u64) -> Now {
        let local = LocalTime::new(local_us * 1_000);
        Now { clock: Timestamp::new(clock_us * 1_000), local, heard: local }
    }

    #[test]
    fn a_clock_that_shows_nothing_yet_has_not_stepped_when_it_does() {
        let mut steady = Steady::default();
        let dark = Now { clock: Timestamp::default(), ..at(0, 50) };
        assert_eq!(steady.look(dark), Look::Odd);
        assert_eq!(steady.look(at(5_000_000, 100)), Look::Fits);
        assert!(steady.is_trusted(LocalTime::new(100_000)));
    }

    /// An interrupted reading is ignored. A clock that stepped is untrusted for a while, then trusted again.
    #[test]
    fn one_odd_reading_is_left_out_and_a_step_is_noticed_at_the_second() {
        let mut steady = Steady::default();
        assert_eq!(steady.look(at(5_000_000, 100)), Look::Fits);
        assert_eq!(steady.look(at(5_020_000, 10_100)), Look::Odd, "between the two readings 10 ms went by");
        assert_eq!(steady.look(at(5_020_100, 20_200)), Look::Fits);
        assert_eq!(steady.look(at(5_010_200, 20_300)), Look::Odd);
        assert_eq!(steady.look(at(5_010_200, 20_300)), Look::Odd, "the same look again is no second one");
        assert!(steady.is_trusted(LocalTime::new(20_300_000)));
        assert_eq!(steady.look(at(5_010_300, 20_400)), Look::Stepped);
        assert_eq!(steady.look(at(5_010_400, 20_500)), Look::Fits);
        assert!(!steady.is_trusted(LocalTime::new(60_000_000)) && steady.is_trusted(LocalTime::new(70_400_000)));
    }
}
