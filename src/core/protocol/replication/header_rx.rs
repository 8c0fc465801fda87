//! R-TAKE: what a server learns from a peer's header: that the peer is alive, its acknowledgements, its promise and its
//! status.
//!
//! **Why two steps.** [`Replica::on_header`] runs when the header is parsed. The rest waits for the frames of the same
//! datagram, because the promise refers to them.
use ordain_types::{FrameNo, LocalTime, ServerId, Span, StreamId, Timestamp, mutate};
use ordain_wire::StateFlags;
use ordain_wire::header::Header;

use super::acks::Acks;
use super::heartbeat::IDLE_BEATS;
use crate::configuration::Configuration;
use crate::interface::events::Event;
use crate::interface::io::{Now, Outbox, Sender, Stamps};
use crate::interface::settings::Settings;
use crate::log::Streams;
use crate::log::stream::Stream;
use crate::peer::HeaderKind;
use crate::replica::Replica;

/// From whom a header has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    Relayed,
    /// From its author.
    Direct,
}

impl<W: Copy> Replica<W> {
    /// Records that a peer is alive, whether it hears this server, its clock, and its datagram's delay. Returns false
    /// if the configuration does not name the sender, or if the header is not its newest (it was replayed or
    /// overtaken).
    #[inline(never)]
    pub(crate) fn on_header(&mut self, now: Now, from: Sender, stamps: Stamps, header: &Header) -> bool {
        // The echo is the send time of the newest header that the peer has had from this server.
        let echoed = header.echo.as_slice().get(self.settings.me.index()).copied().unwrap_or_default();
        let credible_echo = credible_echo(echoed, self.state.heartbeat.last_sent());
        if !self.is_named(from) || (header.from, header.inc) != (from.server, from.incarnation) {
            // The sender may be an heir: a restarted process that votes in the name of the member that it replaces.
            self.state.heirs.on_header(now.local, from, credible_echo);
            // R-KEEP-UP: a learner's headers come with its PULLs, and only to the servers that it asks.
            if self.is_member() && self.slow_servers.keeps_vote() {
                self.flow.relay_brake(now.local, header.load);
            }
            return false;
        }
        let writers = self.state.configuration.as_ref().map(Configuration::writers).unwrap_or_default();
        let one_way_ns = self.round_trip(from.server).unwrap_or_default().get() / 2;
        let Some(peer) = self.state.peers.by_server.get_mut(from.server.index()) else { return false };
        if peer.newest_incarnation == header.inc && header.sent <= peer.newest_sent {
            return false;
        }

        peer.newest_incarnation = header.inc;
        peer.newest_sent = header.sent;
        peer.flags = from.flags();
        peer.member_of = header.flags.member.then_some(header.epoch);
        self.delayed_acks.on_header(from);
        self.slow_servers.on_header(from);
        let others_without_vote = self.state.peers.no_vote.without(from.server);
        self.state.peers.no_vote = if from.flags().has(StateFlags::NO_VOTE) {
            others_without_vote.with(from.server)
        } else {
            others_without_vote
        };

        let silence = now.local.since(peer.heard.unwrap_or_default());
        peer.heard = Some(now.local);
        if self.state.failure_detector.suspects().contains(from.server) {
            peer.returned_at = now.local;
        }
        reset_pull_backoff_after_silence(&mut self.streams, &self.settings, now.local, silence);
        if credible_echo > peer.echoed {
            peer.echoed = credible_echo;
            peer.echoed_at = Some(now.local);
        }
        if header.flags.draining {
            self.drain.on_stop_announced(from, self.state.heartbeat.last_sent());
        }
        // The loss probe gets the echoes unfiltered. A false echo can end it early, which affects only retransmissions.
        self.state.retransmit.on_echoes(from.server, echoed, header.echo.as_slice());

        let sent_at = local_send_time(now, stamps, one_way_ns);
        let clock = header.flags.clock_ok.then_some(stamps.sent);
        self.peer_clocks.on_datagram(from.server, clock, sent_at, self.settings.servers);
        if !writers.contains(from.server) {
            // It owes no promise, so being heard is enough to end a suspicion.
            self.state.failure_detector.on_heard(from.server);
        }
        peer.sample_delay(now.clock.since(stamps.sent));
        true
    }

    /// Applies a header once the frames of its datagram are handled; `on_header` runs before them. `stamps` is `None`
    /// unless the header is its sender's newest.
    #[inline(never)]
    pub(crate) fn on_header_after_frames(
        &mut self,
        now: Now,
        from: ServerId,
        stamps: Option<Stamps>,
        header: &Header,
        kind: HeaderKind,
        out: &mut impl Outbox<W>,
    ) {
        if let Some(stamps) = stamps {
            self.sample_delay(now, from, stamps, header);
        }
        if header.epoch != self.epoch() {
            self.fast_turn.invalidate();
        }
        let route = if header.from == from { Route::Direct } else { Route::Relayed };
        self.apply_header(now, header, route, kind, out);
    }

    /// R-TAKE: a header's acknowledgements count only if its epoch and incarnation match the configuration (I9). Its
    /// promise counts only if that same stream is open here and the prefix is held (S16, S29). Missing frames that the
    /// header reveals will be requested.
    pub(crate) fn apply_header(
        &mut self,
        now: Now,
        header: &Header,
        route: Route,
        kind: HeaderKind,
        out: &mut impl Outbox<W>,
    ) {
        let Some(configuration) = &self.state.configuration else { return };
        let epoch = configuration.epoch;
        if header.from == self.settings.me || header.from.index() >= self.quorum.servers() {
            return;
        }
        self.counters.headers_taken += 1;
        let is_direct = route == Route::Direct;
        let is_current =
            header.epoch == configuration.epoch && configuration.incarnation(header.from) == Some(header.inc);
        let do_acks_count = is_current;
        mutate!(CountForeignAcks in self.settings.mutation() => let do_acks_count = true);
        if do_acks_count {
            if header.flags.draining {
                let left = self.state.peers.on_leaving(header.from, configuration);
                if let Some(event) = left {
                    out.event(event);
                }
            }
            if is_direct {
                self.sample_acks(now, header.from, header.acks.as_slice());
            }
            take_lengths(&mut self.streams, self.state.acks.as_mut(), self.settings.delays.omega, now, header, kind);
        }
        if let Some(own) = header.own {
            let stream = StreamId { server: header.from, opened: own.opened };
            take_promise(&mut self.streams, &self.settings, now, stream, own.last, own.promise);
        }
        if header.epoch > epoch && is_direct {
            self.state.history.note_later_epoch(header.from);
            self.state.peers.by_server[header.from.index()].on_later_epoch(now.local, header, kind);
        }
        // Take the status and the prefix hash only from their author, not from a relay.
        if is_current && is_direct {
            self.state.heartbeat.on_peer_header();
            self.apply_status(now, header, out);
        }
    }

    /// Stores a peer's status if this is its newest header. Compares the prefix hash of every header.
    fn apply_status(&mut self, now: Now, header: &Header, out: &mut impl Outbox<W>) {
        // While a snapshot is still arriving, the ledger has no order to compare.
        let differs = !self.awaits_first_snapshot()
            && self.ledger.hash_at(header.ordered).is_some_and(|hash| hash != header.hash);
        self.reported_order.raise(self.instance(), header.ordered);
        let Some(peer) = self.state.peers.by_server.get_mut(header.from.index()) else { return };
        peer.update_status(now.clock, header);
        // The last check of who lags may be from before the peer said what it holds in this epoch (S350).
        if header.flags.want_open {
            self.state.failure_detector.reset_timer();
        }
        if differs && !peer.hash_differs {
            peer.hash_differs = true;
            out.event(Event::PeerDefect { server: header.from });
        }
        let disagreeing = self.state.peers.iter().filter(|peer| peer.hash_differs).count();
        let majority = self.quorum.majority();
        // A server whose hash differs from f + 1 others' is the one that erred, and stops.
        assert!(disagreeing < majority, "this server's order differs from a majority's at number {}", header.ordered);
    }
}

/// The echo, or zero for "no echo" if it is above all that this process has sent. Such an echo is of a predecessor
/// whose clock was ahead, and would pass for an answer to headers yet to be sent.
#[inline(always)]
fn credible_echo(echoed: Timestamp, last_sent: Timestamp) -> Timestamp {
    if echoed <= last_sent { echoed } else { Timestamp::default() }
}

/// Resets the NACK backoff if a peer returns from a long silence. Otherwise failed requests must keep backing off and
/// move on to other peers.
#[inline(always)]
fn reset_pull_backoff_after_silence(streams: &mut Streams, settings: &Settings, now: LocalTime, silence: Span) {
    if silence >= Span::new(settings.beat.get() * IDLE_BEATS * 2) {
        for stream in streams.live_mut() {
            stream.pull_anew(now);
        }
    }
}

/// The local time at which a peer read its clock: before its datagram travelled, and then waited here unread.
#[inline(always)]
fn local_send_time(now: Now, stamps: Stamps, one_way_ns: u64) -> LocalTime {
    let age_ns = now.clock.since(stamps.received).get().saturating_add(one_way_ns);
    LocalTime::new(now.local.get().saturating_sub(age_ns))
}

/// Records how much of each open stream a peer holds. The frames that are missing here will be pulled.
#[inline(always)]
fn take_lengths(
    streams: &mut Streams,
    acks: Option<&mut Acks>,
    omega: Span,
    now: Now,
    header: &Header,
    kind: HeaderKind,
) {
    let lens = header.acks.as_slice();
    if let Some(acks) = acks {
        match kind {
            HeaderKind::Vote => {
                acks.take(header.from, lens);
            }
            HeaderKind::Held => acks.take_held(header.from, lens),
        }
    }
    let own_row = streams.own_row();
    for (row, (stream, len)) in streams.open_mut().iter_mut().zip(lens).enumerate() {
        if Some(row) != own_row {
            stream.note_known(*len, now.local, omega);
        }
    }
}

/// Records a stream's promise, from a header's `own` field or from an OWN message. Either may be relayed.
pub(crate) fn take_promise(
    streams: &mut Streams,
    settings: &Settings,
    now: Now,
    stream: StreamId,
    last: FrameNo,
    promise: Timestamp,
) {
    let omega = settings.delays.omega;
    let own = streams.own_id();
    let is_meant = |held: &&mut Stream| {
        mutate!(PromiseOfOtherStream in settings.mutation() => return held.id.server == stream.server);
        held.id == stream
    };
    if let Some(held) = streams.open_mut().iter_mut().find(is_meant)
        && Some(held.id) != own
    {
        held.take_promise(last, promise, now.local, omega);
    }
}
