//! The normal path of an entry: R-STAMP, R-ACCEPT, R-ACK, R-TAKE and R-DISCARD. The table in `protocol` states the rules.
//!
//! **Invariants**: a server acknowledges only frames that it holds without a gap.
//! **Not here**: R-PROMISE and broadcasts (`speak`), delivery (`merge`), pulling (`repair`).
use super::heartbeat::REST_BEATS;
use crate::protocol::log::stream::Acceptance;
use crate::protocol::replica::Replica;
use crate::protocol::replica::events::Event;
use crate::protocol::replica::io::{Now, Outbox, Request, Sender, Stamps};
use crate::protocol::replica::mutations::RemovedRule;
use crate::protocol::replica::peer::{News, Peer};
use crate::types::{FrameNo, LocalTime, ServerId, Span, StreamId};
use crate::wire::frame::{EntryView, FrameView};
use crate::wire::header::Header;

impl<W: Copy> Replica<W> {
    /// Records that a peer is alive, whether it hears this server, its clock, and its datagram's delay. Returns false
    /// if the configuration does not name the sender, or if the header is not its newest (it was replayed or
    /// overtaken).
    pub(crate) fn on_header(&mut self, now: Now, from: Sender, stamps: Stamps, header: &Header) -> bool {
        if !self.is_named(from) || (header.from, header.inc) != (from.server, from.incarnation) {
            return false;
        }
        let open =
            self.state.configuration.as_ref().map_or(0, crate::protocol::configuration::Configuration::open_places);
        let way = self.round_trip(from.server).unwrap_or_default().get() / 2;
        let Some(peer) = self.state.peers.get_mut(from.server.index()) else { return false };
        let (of, newest) = peer.heard_of;
        if of == header.inc && header.sent <= newest {
            return false;
        }
        peer.heard_of = (header.inc, header.sent);
        self.delayed_acks.note_peer(from);
        self.slow_servers.on_header(from);
        let before = peer.heard.replace(now.local).unwrap_or_default();
        if self.state.failure_detector.suspects().bits() & (1 << from.server.index()) != 0 {
            peer.back = now.local;
        }
        if now.local.since(before) >= Span::new(self.settings.beat.get() * REST_BEATS * 2) {
            // Reset the pull backoff only when a peer returns from silence. Otherwise failed pulls must keep backing
            // off and move on to other peers.
            self.streams.live_mut().iter_mut().for_each(|stream| stream.pull_anew(now.local));
        }
        let echo = header.echo.as_slice().get(self.settings.me.index()).copied().unwrap_or_default();
        if echo > peer.echoed {
            (peer.echoed, peer.hears) = (echo, Some(now.local));
        }
        if header.flags.draining {
            self.leaving.on_stop_announced(from, self.state.heartbeat.last_sent());
        }
        self.state.retransmit.on_echoes(from.server, echo, header.echo.as_slice());
        let age = now.clock.since(stamps.received).get().saturating_add(way);
        let left = LocalTime::new(now.local.get().saturating_sub(age));
        let shown = header.flags.clock_ok.then_some(stamps.sent);
        self.pace.heard(from.server, shown, left, self.settings.servers);
        if open & (1 << from.server.index()) == 0 {
            self.state.failure_detector.on_heard(from.server);
        }
        // Smooth the one-way delay as in RFC 6298. Only timeouts depend on it. Clock offsets look like long delays, so
        // the timeouts are clamped where they are used.
        let sample = now.clock.since(stamps.sent).get().min(Span::millis(100).get());
        peer.delay = Some(match peer.delay {
            None => (Span::new(sample), Span::new(sample / 2)),
            Some((mean, deviation)) => {
                let off = mean.get().abs_diff(sample);
                (Span::new((mean.get() * 7 + sample) / 8), Span::new((deviation.get() * 3 + off) / 4))
            }
        });
        true
    }

    /// The cluster time to stamp with: this server's clock, capped by the peers' clocks (S36).
    pub(crate) fn pace(&self, now: Now) -> crate::types::Timestamp {
        if self.settings.plant.is(RemovedRule::StampFarAhead) {
            return now.clock;
        }
        let most = self.settings.max_ahead.get() + self.settings.eps.get();
        self.pace.hold(now.clock, now.local, Span::new(most))
    }

    /// R-STAMP: `ts := max(hlc + 1, clock)`, appended to the frame of this round. False if there is no room for it.
    pub(crate) fn stamp_since(&mut self, now: Now, request: &Request<'_>, since: crate::types::OrderNo) -> bool {
        if !self.streams.can_write() {
            return false;
        }
        let entry = EntryView {
            ts: self.hlc.stamp(self.pace(now)),
            principal: request.principal,
            session: request.session,
            request: request.request,
            tx: request.tx,
            participants: request.participants,
        };
        let is_written = self.streams.write(now.local, &entry, self.named(now, since), self.id_share(now));
        self.counters.stamped += u64::from(is_written);
        is_written
    }

    /// R-ACCEPT: stores a frame if and only if its stream accepts frames here and it is the next one. Early frames
    /// wait. Returns `None` if the stream accepts no frames here.
    pub(crate) fn on_frame(
        &mut self,
        now: Now,
        from: ServerId,
        stamps: Stamps,
        frame: &FrameView<'_>,
        out: &mut impl Outbox<W>,
    ) -> Option<Acceptance> {
        if self.streams.writes(frame.stream()) {
            // This server already has every frame of its own streams.
            return None;
        }
        let id = frame.stream();
        let Some(row) = self.streams.row_of(id) else {
            // The stream belongs to a configuration that is not entered yet, or finished long ago.
            self.counters.frames_unknown += 1;
            if id.opened > self.epoch() {
                self.note_later_epoch(from);
            }
            return None;
        };
        let stream = &self.streams[row];
        if row >= self.streams.listed().len() && self.settings.plant.is(RemovedRule::RefuseCarried) {
            return None;
        }
        let past = stream.fin().is_some_and(|fin| frame.number() > fin);
        if past && !self.settings.plant.is(RemovedRule::TakeFramesPastCut) {
            // R-ACCEPT: a stream accepts no frames past its cut (S13).
            self.counters.frames_past_cut += 1;
            return None;
        }
        let came = self.delays.arrival(now, from, stamps, frame, stream);
        // R-QUIET: a server that relayed this frame also waits for its acknowledgement, as does the author of a later
        // entry.
        let concerns_all = from != id.server || frame.first_ts() <= self.streams.max_ts();
        let accepted = self.streams.accept(row, frame, came, self.settings.delays.omega);
        let stream = &mut self.streams[row];
        match accepted {
            Acceptance::Accepted => {
                if !self.settings.plant.is(RemovedRule::StampAnywhere) {
                    self.hlc.raise(stream.last_ts());
                }
                self.delayed_acks.note_frame(id.server, concerns_all);
                self.counters.frames_accepted += 1;
            }
            Acceptance::Duplicate => {
                self.counters.frame_duplicate += 1;
            }
            Acceptance::Early => {
                stream.note_known(frame.number(), now.local, self.settings.delays.omega);
                self.counters.frame_early += 1;
            }
            Acceptance::NoRoom => {
                stream.note_known(frame.number(), now.local, self.settings.delays.omega);
                self.counters.frame_no_room += 1;
            }
            Acceptance::NotRising => {
                self.counters.frame_defect += 1;
                out.event(Event::PeerDefect { server: frame.stream().server });
            }
        }
        Some(accepted)
    }

    /// R-ACK: acknowledges the length of each open stream, unless this server has promised a ballot in this epoch.
    pub(crate) fn acknowledge(&mut self) {
        if !self.is_member() || self.is_fenced() {
            return;
        }
        let mine = self.streams.lens();
        if let Some(acks) = self.state.acks.as_mut() {
            acks.take(self.settings.me, mine.as_slice());
        }
    }

    /// R-TAKE: a header's acknowledgements count only if its epoch and incarnation match the configuration (I9). Its
    /// promise counts only if that same stream is open here and the prefix is held (S16, S29). Missing frames that the
    /// header reveals will be pulled.
    pub(crate) fn apply_header(&mut self, now: Now, header: &Header, first_hand: bool, out: &mut impl Outbox<W>) {
        let Some(configuration) = &self.state.configuration else { return };
        let epoch = configuration.epoch;
        if header.from == self.settings.me || header.from.index() >= self.settings.servers {
            return;
        }
        self.counters.headers_taken += 1;
        let named = header.epoch == configuration.epoch && configuration.incarnation(header.from) == Some(header.inc);
        if named || self.settings.plant.is(RemovedRule::CountForeignAcks) {
            if first_hand {
                self.sample_acks(now, header.from, header.acks.as_slice());
            }
            if let Some(acks) = self.state.acks.as_mut() {
                acks.take(header.from, header.acks.as_slice());
            }
            let own = self.streams.own_row();
            for (row, (stream, held)) in self.streams.open_mut().iter_mut().zip(header.acks.as_slice()).enumerate() {
                if Some(row) != own {
                    stream.note_known(*held, now.local, self.settings.delays.omega);
                }
            }
        }
        if let Some(own) = header.own {
            let stream = StreamId { server: header.from, opened: own.opened };
            self.on_own(now, stream, own.last, own.promise);
        }
        if header.epoch > epoch && first_hand {
            self.note_later_epoch(header.from);
            let Peer { later, heard_later, .. } = &mut self.state.peers[header.from.index()];
            *heard_later = header.flags.member.then_some(now.local);
            if later.is_none_or(|held| (held.epoch, held.sent) <= (header.epoch, header.sent)) {
                *later = Some(*header);
            }
        }
        // Take the status and the prefix hash only from their author, not from a relay.
        if named && first_hand {
            self.state.heartbeat.note_woken();
            self.take_news(now, header, out);
        }
    }

    /// Records a stream's promise, from a header's `own` field or from an OWN message. Either may be relayed.
    pub(crate) fn on_own(&mut self, now: Now, stream: StreamId, last: FrameNo, promise: crate::types::Timestamp) {
        let omega = self.settings.delays.omega;
        let own = self.streams.own_id();
        let other_life = self.settings.plant.is(RemovedRule::PromiseOfOtherStream);
        let open = |held: &&mut crate::protocol::log::stream::Stream| {
            held.id == stream || (other_life && held.id.server == stream.server)
        };
        if let Some(held) = self.streams.open_mut().iter_mut().find(open)
            && Some(held.id) != own
        {
            held.take_promise(last, promise, now.local, omega);
        }
    }

    /// Stores a peer's status if this is its newest header. Compares the prefix hash of every header.
    fn take_news(&mut self, now: Now, header: &Header, out: &mut impl Outbox<W>) {
        // While a snapshot is still arriving, the ledger has no order to compare.
        let differs = !self.is_taking() && self.ledger.hash_at(header.ordered).is_some_and(|hash| hash != header.hash);
        self.note_reported(header.ordered);
        let Some(peer) = self.state.peers.get_mut(header.from.index()) else { return };
        // A send time far in the future would make all later headers look stale.
        let sent = header.sent.min(now.clock.plus(Span::secs(1)));
        if sent >= peer.newest {
            peer.newest = sent;
            peer.news = News {
                suspects: header.suspects,
                want_open: header.flags.want_open,
                leaves: header.flags.draining,
                lag: header.load,
            };
        }
        if differs && !peer.hash_differs {
            peer.hash_differs = true;
            out.event(Event::PeerDefect { server: header.from });
        }
        let against = self.state.peers.iter().filter(|peer| peer.hash_differs).count();
        let majority = self.quorum.majority();
        // A server whose hash differs from f + 1 others' is the one that erred, and stops.
        assert!(against < majority, "this server's order differs from a majority's at number {}", header.ordered);
    }

    /// R-DISCARD: discards a frame once it is delivered here and every place holds it. When memory is short, all
    /// unsuspected places are enough; when it is exhausted, a majority is. A server that lacks the frame then needs a
    /// snapshot, so the order would wait for that if it were one of the last f + 1.
    pub(crate) fn discard(&mut self) {
        let Some(acks) = self.state.acks.as_ref() else { return };
        let left = self.state.reopening.left();
        let living = !self.state.failure_detector.suspects().bits() & !left;
        // A peer that is still heard holds what it acknowledged, even while it is suspected for a late promise: the
        // promise may be late because this server has no room for the preceding frames. A leaving peer counts only if
        // there is no majority without it.
        let heard = self.everybody() & !self.state.failure_detector.silent().bits();
        let stay = heard & !left;
        let me = self.settings.me;
        let in_touch = if stay.count_ones() as usize >= self.majority() { stay } else { heard };
        // No server relies on a learner's frames, or on frames that servers in a later epoch also hold.
        let (is_learner, is_behind) = (!self.is_member(), self.is_behind());
        // A change cannot end without the frames that it lacks, so room for those comes first.
        let is_changing = self.is_changing();
        // Without insurance, all wait for a server that lags.
        let goes_on_without = self.bound().is_some();
        // If every frame is sent twice, keep it until all second copies have gone out.
        let always = self.settings.redundancy == crate::protocol::replica::Redundancy::Always;
        let twice = self.state.retransmit.sent_through(self.settings.me, self.settings.servers);
        let own = self.streams.own_row();
        let streams = if is_learner { self.streams.live_mut() } else { self.streams.listed_mut() };
        for (row, stream) in streams.iter_mut().enumerate() {
            let all = FrameNo::new(u64::MAX);
            let needs_room = is_learner || is_behind || (is_changing && !stream.is_complete());
            let enough = || if needs_room { all } else { acks.by_majority(row, in_touch, me) };
            let short = || if is_learner { all } else { acks.among(row, living).min(enough()) };
            let none_left = || if goes_on_without { enough() } else { FrameNo::default() };
            let everywhere = acks.everywhere(row);
            let kept = always && Some(row) == own;
            stream.discard(if kept { everywhere.min(twice) } else { everywhere }, short, none_left);
        }
    }
}
