//! Repair: frames that are missing are pulled, promises that are missing are asked for (PULL, ASK).
//!
//! **Why.** Datagrams get lost. The frame numbers in the next frame, header or acknowledgement reveal a gap at once.
//! Ordering waits until the gap is filled, so repair cannot wait for a timeout of seconds.
//! **Limits**: a PULL names at most 64 frames; a sweep (`stream`) sends as many PULLs as the gaps need. Retries back off by
//! doubling: up to D for a PULL, up to a beat for an ASK, but never to less than the round trip. Frames that the peers
//! have discarded come by snapshot (`join`).
//! **Not here**: second copies and relays on a failing sender's behalf (`copies`).
use crate::protocol::configuration::Configuration;
use crate::protocol::log::stream::Burst;
use crate::protocol::replica::Replica;
use crate::protocol::replica::events::SnapshotReason;
use crate::protocol::replica::io::{Now, Outbox, To};
use crate::protocol::replica::mutations::RemovedRule;
use crate::protocol::replication::blocked::Blocked;
use crate::types::{FrameNo, LocalTime, ServerId, Span, StreamId};
use crate::wire::bytes::HEAD_LEN;
use crate::wire::frame::put_frame;
use crate::wire::peer::{Ask as AskMessage, Gone, Own, Pull};

const ETA_MIN: Span = Span::micros(100);
/// The minimum delay before a retry.
const WAIT_MIN: Span = Span::micros(200);

/// Once a peer has discarded a frame, so many unanswered pulls show that the others cannot send it either.
const PULLS_AFTER_GONE: u32 = 6;

/// The retry state of ASK, which requests promises and acknowledgements.
#[derive(Clone, Copy, Debug, Default)]
pub struct AskTimer {
    /// The time stamp and row of the entry that the last ASK was for.
    head: (crate::types::Timestamp, usize),
    /// When to ask again.
    due: LocalTime,
    /// How often it was asked for.
    tries: u32,
}

impl AskTimer {
    pub(crate) fn reset(&mut self) {
        *self = Self::default();
    }
}

impl<W: Copy> Replica<W> {
    /// How long a peer's acknowledgement may take before it counts as late, unless eta is configured: the 99th
    /// percentile of its recent acknowledgements plus `ack_delay`. With too few samples, the smoothed delay provides
    /// the estimate. It is at least 100 us and a little more than the round trip, and at most a beat and two round trips.
    #[must_use]
    pub fn eta_of(&self, server: ServerId) -> Span {
        if let Some(eta) = self.settings.delays.eta {
            return eta;
        }
        let delay = self.state.peers.get(server.index()).and_then(|peer| peer.delay);
        let smoothed = delay.map_or(0, |(mean, off)| 2 * (mean.get() + 4 * off.get()));
        let usual = self.delays.ack_delay_p99(server).map_or(smoothed, Span::get);
        let trip = self.round_trip(server).unwrap_or_default().get();
        let eta = usual.saturating_add(self.settings.ack_delay.get()).min(self.settings.beat.get() + 2 * trip);
        Span::new(eta.max(trip + trip / 8)).max(ETA_MIN)
    }

    /// The largest eta of a peer that ordering waits for: one with an open stream that is not suspected.
    #[must_use]
    pub fn eta(&self) -> Span {
        let awaited = self.state.configuration.as_ref().map_or(u8::MAX, Configuration::open_places) & !self.suspects();
        let awaited = self.others().filter(|server| awaited & (1 << server.index()) != 0);
        awaited.map(|server| self.eta_of(server)).max().unwrap_or(ETA_MIN)
    }

    fn wait(&self, tries: u32) -> Span {
        let first = self.eta().max(WAIT_MIN);
        Span::new(first.get() << tries.min(6)).min(self.settings.beat.max(first))
    }

    /// Sends the PULLs and ASKs that are due. Returns when to call again.
    pub(crate) fn poll_nacks(&mut self, now: Now, out: &mut impl Outbox<W>) -> LocalTime {
        let mut next = LocalTime::NEVER;
        for row in 0..self.streams.live().len() {
            let Some(due) = self.streams[row].pull_due() else { continue };
            if due <= now.local {
                self.pull(now, row, out);
                if self.state.configuration.is_none() {
                    // A learner without a ledger has started over.
                    return now.local;
                }
            }
            if let Some(bound) = self.bound() {
                let answered =
                    Span::new(2 * self.farthest(!self.state.failure_detector.silent().bits(), now.local).get());
                self.streams[row].pull_again_by(now.local.plus(bound.max(self.settings.beat).max(answered)));
            }
            next = next.min(self.streams[row].pull_due().unwrap_or(LocalTime::NEVER));
        }
        next.min(self.ask(now, out))
    }

    /// Sends a PULL: first to the stream's owner, then in turn to the peers that acknowledged the missing frames.
    /// Postponed while there is no room for a whole frame, unless a change waits: the frames may be shorter.
    #[inline(never)]
    fn pull(&mut self, now: Now, row: usize, out: &mut impl Outbox<W>) {
        let has_room = self.streams.has_room(row) || self.is_changing();
        let Some((from, _)) = self.streams[row].missing().filter(|_| has_room) else {
            self.streams[row].put_off(now.local, self.settings.beat);
            return;
        };
        if let Some((target, burst)) = self.streams[row].continue_sweep(now.local) {
            return self.send_pulls(now, row, target, &burst, out);
        }
        let (tries, without) = (self.streams[row].pull_tries(), self.streams[row].gone_from(from));
        let target = self.holder(row, from, tries);
        let eta = self.eta().max(self.eta_of(target));
        let burst = self.streams[row].begin_sweep(target, now.local, eta);
        let answerable = now.local.plus(self.round_trip(target).unwrap_or_default());
        self.streams[row].pull_again_from(answerable);
        self.send_pulls(now, row, target, &burst, out);
        let others = self.holders(row, from) & self.everybody_else() & !self.suspects() & !without;
        // A later configuration may end the stream before that frame.
        let is_needed = !self.is_behind() || from <= self.required_len(row);
        if without != 0 && is_needed && (others == 0 || tries >= PULLS_AFTER_GONE) {
            self.catch_up_by_snapshot(
                now,
                SnapshotReason::Gone { stream: self.streams[row].id, frame: from },
                without,
                out,
            );
        }
    }

    fn send_pulls(&mut self, now: Now, row: usize, target: ServerId, burst: &Burst, out: &mut impl Outbox<W>) {
        let (stream, header) = (self.streams[row].id, self.header(now));
        self.counters.pulls_sent += burst.len() as u64;
        self.send(To::One(target), out, |body, _| {
            let mut pulls = burst.as_slice().iter().map(|&(from, to)| Pull { stream, from, to });
            let fits = header.put(body).and_then(|()| pulls.try_for_each(|pull| pull.put(body)));
            assert!(fits.is_ok(), "a header and a burst of PULLs must fit a datagram");
        });
    }

    /// Handles GONE: the peer has discarded a frame that is missing here.
    pub(crate) fn on_gone(&mut self, now: Now, from: ServerId, got: &Gone) {
        if let Some(row) = self.streams.row_of(got.stream).filter(|_| !self.settings.plant.is(RemovedRule::IgnoreGone))
        {
            self.streams[row].gone_at(got.s, from, now.local);
        }
    }

    fn holder(&self, row: usize, s: FrameNo, tries: u32) -> ServerId {
        let owner = self.streams[row].id.server;
        let (places, without) = (self.holders(row, s), self.streams[row].gone_from(s));
        // If only silent peers remain, also ask those that replied GONE: they may have the frame by now, and repeat
        // GONE if not. Otherwise a dead peer would be asked for ever.
        let left = places & !without;
        let places = if left & !self.suspects() == 0 { places } else { left };
        let holders = || self.others().filter(|server| places & (1 << server.index()) != 0);
        let suspected = |server: &ServerId| self.suspects() & (1 << server.index()) != 0;
        // Cycle through the owner, the other holders in order of place, and then the silent ones.
        let turn = usize::try_from(tries).unwrap_or(0) % holders().count().max(1);
        let living = || holders().filter(|server| !suspected(server));
        let first = living().filter(|server| *server == owner);
        let rest = living().filter(|server| *server != owner);
        let any = || self.others().find(|server| !suspected(server)).or(self.others().next());
        let holder = first.chain(rest).chain(holders().filter(suspected)).nth(turn);
        holder.or_else(any).unwrap_or(owner)
    }

    /// The servers that may hold frame `s` of `row`, as a bit mask of places.
    fn holders(&self, row: usize, s: FrameNo) -> u8 {
        if !self.is_member() {
            // A learner's streams start where its snapshot source stood. The source may hold frames that their owners
            // have discarded.
            return self.everybody_else();
        }
        let owner = self.streams[row].id.server;
        let told = self.base_holders(row, s) | (1 << owner.index());
        let Some(acks) = self.state.acks.as_ref() else { return told };
        if !self.streams.is_open(row) {
            // Whoever has entered this configuration holds, or held, all of its closed streams.
            return told | acks.entered();
        }
        let acked = |server: &ServerId| acks.of(*server).get(row).is_some_and(|held| *held >= s);
        self.others().filter(acked).fold(told, |places, server| places | (1 << server.index()))
    }

    /// Sends ASK once the blocked entry has waited eta + omega since it was accepted. Requests a missing promise from
    /// its owner and from all peers that may have heard it, and a missing acknowledgement from the peers that owe it.
    fn ask(&mut self, now: Now, out: &mut impl Outbox<W>) -> LocalTime {
        let Blocked::Head { row, ts, unpromised, undecided } = self.blocked() else { return LocalTime::NEVER };
        if (unpromised == 0 && !undecided) || self.delayed_acks.is_on() {
            return LocalTime::NEVER;
        }
        let accepted = self.streams[row].head_accepted().unwrap_or(now.local);
        // R-QUIET: all peers must learn that such an entry is late, because they have not watched it.
        let was_quiet = self.delayed_acks.covers(accepted);
        if self.state.nack.head != (ts, row) {
            let eta = self.eta();
            let first =
                if was_quiet { self.late_after(eta) } else { Span::new(eta.get() + self.settings.delays.omega.get()) };
            self.state.nack =
                AskTimer { head: (ts, row), due: accepted.max(self.delayed_acks.waits_from()).plus(first), tries: 0 };
        }
        if now.local < self.state.nack.due {
            return self.state.nack.due;
        }
        let header = self.header(now);
        for at in self.streams.open_rows() {
            let missing = unpromised & (1 << at) != 0;
            let owes = undecided && self.owes_acknowledgement(at, row);
            if Some(at) == self.streams.own_row() || !(missing || owes) {
                continue;
            }
            let id = self.streams[at].id;
            // First ask only the owner, if it was heard since the entry arrived. Later ask all peers, because the owner
            // may be unreachable from here.
            let heard = self.state.peers[id.server.index()].heard >= Some(accepted);
            let alone =
                ((self.state.nack.tries == 0 && heard && !was_quiet) || !missing) && id.server != self.settings.me;
            let to = if alone { To::One(id.server) } else { To::Others };
            self.counters.asks_sent += 1;
            self.send(to, out, |body, _| {
                let fits = header.put(body).and_then(|()| AskMessage { stream: id }.put(body));
                assert!(fits.is_ok(), "a header and an ASK must fit a datagram");
            });
        }
        let wait = self.wait(self.state.nack.tries);
        self.state.nack.tries = self.state.nack.tries.saturating_add(1);
        self.state.nack.due = now.local.plus(wait);
        self.state.nack.due
    }

    /// Whether the owner of the stream in row `at` has not acknowledged the undelivered head frame of `row`.
    fn owes_acknowledgement(&self, at: usize, row: usize) -> bool {
        let Some(acks) = self.state.acks.as_ref() else { return false };
        let held = acks.of(self.streams[at].id.server).get(row).copied().unwrap_or_default();
        held < self.streams[row].head_frame()
    }

    pub(crate) fn on_pull(&mut self, now: Now, to: ServerId, pull: &Pull, out: &mut impl Outbox<W>) {
        let (stream, first) = (pull.stream, pull.from);
        self.streams.close_frame(now.local);
        let Some(row) = self.streams.row_of(stream) else {
            // R-FINISHED: a stream of a past epoch that is no longer held is finished.
            if self.is_member() && stream.opened <= self.epoch() {
                self.send(To::One(to), out, |body, _| {
                    let fits = Gone { stream, s: first }.put(body);
                    assert!(fits.is_ok(), "a GONE must fit a datagram");
                });
            }
            return;
        };
        let held_first = self.streams[row].store.first();
        let last = pull.to.min(self.streams[row].len());
        if first < held_first && !self.is_member() {
            // A learner never held the frames before its snapshot, but the members may, so do not reply GONE.
            return;
        }
        if first < held_first {
            let header = self.header(now);
            self.send(To::One(to), out, |body, _| {
                let fits = header.put(body).and_then(|()| Gone { stream, s: first }.put(body));
                assert!(fits.is_ok(), "a header and a GONE must fit a datagram");
            });
        }
        self.counters.frames_pulled += self.send_frames(now, to, row, first.max(held_first), last, out);
    }

    /// Sends frames `first` to `last` of a stream to one peer, as many per datagram as fit. Returns how many were sent.
    pub(crate) fn send_frames(
        &mut self,
        now: Now,
        to: ServerId,
        row: usize,
        first: FrameNo,
        last: FrameNo,
        out: &mut impl Outbox<W>,
    ) -> u64 {
        let header = self.header(now);
        let stream = self.streams[row].id;
        let (begin, room) = (first.max(self.streams[row].store.first()), self.body_max_to(to));
        let mut next = begin;
        while next <= last && out.room(To::One(to)) > 0 {
            let start = next;
            // A frame that is longer than this server's own frames gets a datagram to itself.
            let first = self.streams[row].store.bytes(next).map_or(0, <[u8]>::len);
            let most = self.settings.body_max.max(header.len() + first + 2 * HEAD_LEN);
            self.send_within(most, To::One(to), out, |body, core| {
                let fits = header.put(body);
                assert!(fits.is_ok(), "a header must fit a datagram");
                while next <= last {
                    let Some(bytes) = core.streams[row].store.bytes(next) else { break };
                    // A single frame may exceed the path's size, if it was built before that size was known.
                    let is_more = next > start && body.len() + HEAD_LEN + bytes.len() > room;
                    if is_more || put_frame(body, bytes).is_err() {
                        break;
                    }
                    next = next.next();
                }
            });
            assert!(next > start, "frame {next} of {stream} does not fit a datagram");
        }
        next.get() - begin.get()
    }

    /// Answers an ASK: with a header for this server's own stream, otherwise with the newest own-part held.
    pub(crate) fn on_ask(&mut self, now: Now, to: ServerId, stream: StreamId, out: &mut impl Outbox<W>) {
        self.delayed_acks.note_ask();
        self.streams.close_frame(now.local);
        let Some(held) = self.streams.open().iter().find(|held| held.id == stream) else { return };
        if self.streams.writes(stream) {
            self.state.heartbeat.schedule_header(to);
            return;
        }
        // A promise for one prefix of the stream also holds for any longer prefix.
        let (last, promise) = (held.len(), held.promise());
        let header = self.header(now);
        self.send(To::One(to), out, |body, _| {
            let fits = header.put(body).and_then(|()| Own { stream, last, promise }.put(body));
            assert!(fits.is_ok(), "a header and an OWN must fit a datagram");
        });
    }
}
