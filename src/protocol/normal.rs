//! The normal path of an entry: R-STAMP, R-ACCEPT, R-ACK, R-TAKE and R-DISCARD. The table in `protocol` states the rules.
//!
//! **Invariants**: a server acknowledges only frames that it holds without a gap.
//! **Not here**: R-PROMISE and broadcasts (`speak`), delivery (`merge`), pulling (`repair`).
use super::broadcast::REST_BEATS;
use super::machine::{Core, Event, Now, Outbox, Request, Sender, Stamps};
use super::peer::News;
use super::plant::RemovedRule;
use super::stream::Acceptance;
use super::{FrameNo, LocalTime, ServerId, Span, StreamId};
use crate::wire::frame::{EntryView, FrameView};
use crate::wire::header::Header;

impl<W: Copy> Core<W> {
    /// Notes that a peer lives, whether it hears this server, how its clock goes, and how long its datagram took. False if
    /// it is not the process that stands at its place, or this header is no newer than one that it was heard by before: a
    /// replay, or overtaken on the way.
    pub(super) fn hear(&mut self, now: Now, from: Sender, stamps: Stamps, header: &Header) -> bool {
        if !self.is_named(from) || (header.from, header.inc) != (from.server, from.incarnation) {
            return false;
        }
        let open = self.configuration.as_ref().map_or(0, super::config::Configuration::open_places);
        let Some(peer) = self.peers.get_mut(from.server.place()) else { return false };
        let (of, newest) = peer.heard_of;
        if of == header.inc && header.sent <= newest {
            return false;
        }
        peer.heard_of = (header.inc, header.sent);
        self.quiet.note_peer(from);
        let before = peer.heard.replace(now.local).unwrap_or_default();
        if self.watch.suspects_now() & (1 << from.server.place()) != 0 {
            peer.back = now.local;
        }
        if now.local.since(before) >= Span::new(self.settings.beat.get() * REST_BEATS * 2) {
            // Once: who is asked in vain must go on to be asked less, and others in its place.
            self.streams.live_mut().iter_mut().for_each(|stream| stream.pull_anew(now.local));
        }
        let echo = header.echo.as_slice().get(self.settings.me.place()).copied().unwrap_or_default();
        if echo > peer.echoed {
            (peer.echoed, peer.hears) = (echo, Some(now.local));
        }
        let came = LocalTime::new(now.local.get().saturating_sub(now.clock.since(stamps.received).get()));
        let shown = header.flags.clock_ok.then_some(stamps.sent);
        self.pace.heard(from.server, shown, came, self.settings.servers);
        if open & (1 << from.server.place()) == 0 {
            self.watch.heard(from.server.place());
        }
        // RFC 6298's smoothing, of one-way delays: only waits depend on it. Clocks out of step show as long delays,
        // and waits are clamped where they are used.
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

    /// Cluster time as it may go into the order: what this server's clock shows, held to what the others' do (S36).
    pub(super) fn pace(&self, now: Now) -> super::Timestamp {
        if self.settings.plant.is(RemovedRule::StampFarAhead) {
            return now.clock;
        }
        let most = self.settings.max_ahead.get() + self.settings.eps.get();
        self.pace.hold(now.clock, now.local, Span::new(most))
    }

    /// R-STAMP: `ts := max(hlc + 1, clock)`, appended to the frame of this round. False if there is no room for it.
    pub(super) fn stamp(&mut self, now: Now, request: &Request<'_>) -> bool {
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
        let is_written = self.streams.write(now.local, &entry, self.id_share(now));
        self.counters.stamped += u64::from(is_written);
        is_written
    }

    /// R-ACCEPT: a frame is stored iff its stream takes frames here and it is the next of it. What is early waits.
    /// `None`: its stream takes no frames here.
    pub(super) fn accept(
        &mut self,
        now: Now,
        from: ServerId,
        stamps: Stamps,
        frame: &FrameView<'_>,
        out: &mut impl Outbox<W>,
    ) -> Option<Acceptance> {
        if self.streams.writes(frame.stream()) {
            // Of the own streams there is nothing to learn.
            return None;
        }
        let id = frame.stream();
        let Some(row) = self.streams.row_of(id) else {
            // Opened by a configuration that is not entered yet, or over long ago.
            self.counters.frames_unknown += 1;
            if id.opened > self.epoch() {
                self.lags(from);
            }
            return None;
        };
        let stream = &self.streams[row];
        if row >= self.streams.listed().len() && self.settings.plant.is(RemovedRule::RefuseCarried) {
            return None;
        }
        let past = stream.fin().is_some_and(|fin| frame.number() > fin);
        if past && !self.settings.plant.is(RemovedRule::TakeFramesPastCut) {
            // R-ACCEPT: past its cut a stream takes nothing any more (S13).
            self.counters.frames_past_cut += 1;
            return None;
        }
        let came = self.measure.came(now, from, stamps, frame, stream);
        // R-QUIET: whoever relays a frame waits for it, and so does the author of a later entry.
        let concerns_all = from != id.server || frame.first_ts() <= self.streams.max_ts();
        let accepted = self.streams.accept(row, frame, came, self.settings.delays.omega);
        let stream = &mut self.streams[row];
        match accepted {
            Acceptance::Accepted => {
                if !self.settings.plant.is(RemovedRule::StampAnywhere) {
                    self.hlc.raise(stream.last_ts());
                }
                self.quiet.note_frame(id.server, concerns_all);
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

    /// R-ACK: `ack[me] := own lens`, in the configuration entered, unless a ballot is promised in it.
    pub(super) fn acknowledge(&mut self) {
        if !self.is_member() || self.is_fenced() {
            return;
        }
        let mine = self.streams.lens();
        if let Some(acks) = self.acks.as_mut() {
            acks.take(self.settings.me, mine.as_slice());
        }
    }

    /// R-TAKE: a header's acknowledgements count iff epoch and incarnation are those of the configuration (I9), its
    /// promise iff its very stream is open here and the prefix is held (S16, S29). What it shows to exist and is
    /// missing will be pulled.
    pub(super) fn take(&mut self, now: Now, header: &Header, first_hand: bool, out: &mut impl Outbox<W>) {
        let Some(configuration) = &self.configuration else { return };
        let epoch = configuration.epoch;
        if header.from == self.settings.me || header.from.place() >= self.settings.servers {
            return;
        }
        self.counters.headers_taken += 1;
        let named = header.epoch == configuration.epoch && configuration.incarnation(header.from) == Some(header.inc);
        if named || self.settings.plant.is(RemovedRule::CountForeignAcks) {
            if first_hand {
                self.note_acknowledged(now, header.from, header.acks.as_slice());
            }
            if let Some(acks) = self.acks.as_mut() {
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
            self.take_own_part(now, stream, own.last, own.promise);
        }
        if header.epoch > epoch && first_hand {
            self.lags(header.from);
            let later = &mut self.peers[header.from.place()].later;
            if later.is_none_or(|held| (held.epoch, held.sent) <= (header.epoch, header.sent)) {
                *later = Some(*header);
            }
        }
        // News, and the word on whose order is right, are taken from their author alone, not from who relays them.
        if named && first_hand {
            self.broadcast.note_woken();
            self.take_news(now, header, out);
        }
    }

    /// The own-part of a header, or an OWN, whoever relays it.
    pub(super) fn take_own_part(&mut self, now: Now, stream: StreamId, last: FrameNo, promise: super::Timestamp) {
        let omega = self.settings.delays.omega;
        let own = self.streams.own_id();
        let other_life = self.settings.plant.is(RemovedRule::PromiseOfOtherStream);
        let open =
            |held: &&mut super::stream::Stream| held.id == stream || (other_life && held.id.server == stream.server);
        if let Some(held) = self.streams.open_mut().iter_mut().find(open)
            && Some(held.id) != own
        {
            held.take_promise(last, promise, now.local, omega);
        }
    }

    /// Of its news only the newest of an incarnation counts; its prefix hash is compared at every occasion.
    fn take_news(&mut self, now: Now, header: &Header, out: &mut impl Outbox<W>) {
        // A ledger that is not whole yet has no order to compare.
        let differs = !self.is_taking() && self.ledger.hash_at(header.ordered).is_some_and(|hash| hash != header.hash);
        let Some(peer) = self.peers.get_mut(header.from.place()) else { return };
        // A time stamp from far ahead would make all later news look stale.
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
        let against = self.peers.iter().filter(|peer| peer.hash_differs).count();
        let majority = self.settings.servers / 2 + 1;
        // Section 11: a server whose hash differs from f + 1 others' is the one that erred, and stops.
        assert!(against < majority, "this server's order differs from a majority's at number {}", header.ordered);
    }

    /// R-DISCARD: a frame is dropped once delivered here and held by every place; by every one that is not suspected, when
    /// memory gets short; by a majority of places among these, when there is none left. Never one that fewer hold: whoever lacks it
    /// must begin anew, and if it is one of the last f + 1, the order would be lost with it.
    pub(super) fn discard(&mut self) {
        let Some(acks) = self.acks.as_ref() else { return };
        let left = self.reopening.left();
        let living = !self.watch.suspects_now() & !left;
        // Who is heard holds what it acknowledged, also while it is suspected for a promise: that may be late since there is no
        // room here for the frames before it. Who leaves counts only where too few would be left without it.
        let heard = self.everybody() & !self.watch.silent_now();
        let stay = heard & !left;
        let me = self.settings.me;
        let in_touch = if stay.count_ones() as usize >= self.majority() { stay } else { heard };
        // Nobody counts on what a learner holds, and less on what those ahead hold too.
        let (is_learner, is_behind) = (!self.is_member(), self.is_behind());
        // Without insurance nobody who begins anew is ever a member again.
        let begins_anew = self.bound().is_some();
        // What is to go to everybody twice is kept until it has.
        let always = self.settings.redundancy == super::machine::Redundancy::Always;
        let twice = self.copies.least(self.settings.me, self.settings.servers);
        let own = self.streams.own_row();
        for (row, stream) in self.streams.listed_mut().iter_mut().enumerate() {
            let all = FrameNo::new(u64::MAX);
            let enough = || if is_learner || is_behind { all } else { acks.by_majority(row, in_touch, me) };
            let short = || if is_learner { all } else { acks.among(row, living).min(enough()) };
            let none_left = || if begins_anew { enough() } else { FrameNo::default() };
            let everywhere = acks.everywhere(row);
            let kept = always && Some(row) == own;
            stream.discard(if kept { everywhere.min(twice) } else { everywhere }, short, none_left);
        }
    }
}
