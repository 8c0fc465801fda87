//! The normal path: R-STAMP, R-PROMISE, R-ACCEPT, R-ACK, R-TAKE, and when to speak.
//!
//! The rules' full statements are the table in `protocol`. **Why one file.** These five rules carry every entry; together they
//! are the one round trip that ordering costs.
//! **Invariants**: a header is only made when the frame of the round is closed, so that its promise speaks of all that
//! was stamped; acknowledgements count what is held without a gap, nothing else.
//! **Limits**: a header goes out at most once a round, and at least once a `beat`; at rest, once in two.
//! **Not here**: delivery (`merge`), pulling (`repair`).
use super::machine::{Core, Event, News, Now, Outbox, Request, Sender, Stamps, To};
use super::plant::RemovedRule;
use super::stream::Acceptance;
use super::{Epoch, FrameNo, LocalTime, OrderNo, ROWS_MAX, SERVERS_MAX, ServerId, Span, StreamId};
use crate::wire::Few;
use crate::wire::bytes::HEAD_LEN;
use crate::wire::frame::{EntryView, FrameView, put_frame};
use crate::wire::header::{Header, HeaderFlags, OwnPart};
use crate::wire::path::PathMessage;
use crate::wire::peer::{PeerMessage, messages};

/// A cluster is at rest when for so long nothing was delivered or waited for, no change was under way, and D was known.
const REST: Span = Span::secs(1);
/// At rest a server speaks once in so many beats: what is said then only shows that it lives. Waking a processor is nearly
/// all that a cluster at rest costs.
pub(super) const REST_BEATS: u64 = 2;

impl<W: Copy> Core<W> {
    /// A datagram of a peer, authenticated: who sent it, its body. Messages that do not parse are counted and dropped.
    ///
    /// Frames are taken before the header they came with: the header's promise speaks of them.
    ///
    /// True if it shows that its sender lives: its header is newer than all that this process sent before, or there is no
    /// configuration yet in which anybody could be missed. What anybody may have kept and sent again shows nothing, nor
    /// what another overtook.
    pub fn datagram(&mut self, now: Now, from: Sender, stamps: Stamps, body: &[u8], out: &mut impl Outbox<W>) -> bool {
        if from.server == self.settings.me || from.server.place() >= self.settings.servers {
            self.stranger(now, from, body, out);
            return false;
        }
        self.meet(now, &from);
        self.note_speech(now, from);
        if PathMessage::is_all_of(body) {
            return self.path_datagram(now, from, stamps, body, out);
        }
        if from.instance != self.instance() || self.configuration.is_none() {
            self.foreign_datagram(now, from, body, out);
            return self.configuration.is_none();
        }
        let (mut header, mut heard) = (None, false);
        let mut repeated = false;
        self.measure.note_read(now, stamps);
        for message in messages(body) {
            match message {
                Ok(PeerMessage::Header(got)) => {
                    heard |= self.hear(now, from, stamps, &got);
                    header = Some(got);
                }
                // It comes behind the header that it was sent with, and says no more than that of now.
                Ok(PeerMessage::Sketch(_)) if !heard => {}
                Ok(PeerMessage::Frame(frame)) => {
                    repeated |= self.accept(now, from.server, stamps, &frame, out) == Some(Acceptance::Duplicate)
                }
                Ok(other) => self.request_of_peer(now, from, &other, out),
                Err(_) => {
                    self.counters.messages_refused += 1;
                    break;
                }
            }
        }
        if let Some(header) = header.as_ref().filter(|_| heard) {
            self.sample(now, from.server, stamps, header);
        }
        if let Some(header) = header {
            self.take(now, &header, header.from == from.server, out);
        }
        if repeated {
            // R-ACCEPT: its sender has not heard that it is held. Once, however many of its frames were held.
            self.owe_header(from.server);
        }
        heard
    }

    /// A peer is to hear a header by the end of the round: one, however often it asked, and none if all hear one.
    pub(super) fn owe_header(&mut self, to: ServerId) {
        self.owed_to |= 1 << to.place();
    }

    /// Sends the headers that single peers are owed, unless a broadcast of this round was one.
    pub(super) fn pay_headers(&mut self, now: Now, out: &mut impl Outbox<W>) {
        let owed = core::mem::take(&mut self.owed_to);
        for server in (0..self.settings.servers).filter_map(ServerId::from_place) {
            if owed & (1 << server.place()) != 0 {
                self.send_header(now, To::One(server), out);
            }
        }
    }

    /// Notes that a peer lives, whether it hears this server, how its clock goes, and how long its datagram took. False if
    /// it is not the process that stands at its place, or this header is no newer than one that it was heard by before: a
    /// replay, or overtaken on the way.
    fn hear(&mut self, now: Now, from: Sender, stamps: Stamps, header: &Header) -> bool {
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
        let before = peer.heard.replace(now.local).unwrap_or_default();
        if self.watch.suspects_now() & (1 << from.server.place()) != 0 {
            peer.back = now.local;
        }
        if now.local.since(before) >= Span::new(self.settings.beat.get() * REST_BEATS * 2) {
            // Once: who is asked in vain must go on to be asked less, and others in its place.
            self.streams[..self.live].iter_mut().for_each(|stream| stream.pull_anew(now.local));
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

    /// Where what is stamped goes: to the own stream; while there is none, past the end of the one that was closed last,
    /// which nobody is sent, and from there into the next one that is opened.
    fn written(&self) -> Option<usize> {
        self.own.or_else(|| {
            // Not a stream of an earlier life at this place: what is put past its end nobody would stamp anew.
            let mine = |row: &usize| self.writes(self.streams[*row].id);
            let latest = (0..self.live).filter(mine).max_by_key(|row| self.streams[*row].id.opened)?;
            // What was left out of an older one would have to come first.
            let older = |row: usize| row != latest && self.streams[row].pending_entry().is_some();
            let is_first = !(0..self.live).filter(mine).any(older);
            is_first.then_some(latest)
        })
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
        let Some(own) = self.written().and_then(|row| self.streams.get(row)) else { return false };
        // Room is asked for a whole frame, so that what is stamped can always be closed.
        if !own.store.has_room(self.building.capacity()) {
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
        if self.building.is_empty() {
            self.building.start(own.id, own.store.len().next());
        }
        if self.building.push(&entry).is_err() {
            // Full: it closes, and the entry begins the next one, if that still finds room.
            self.close_frame(now);
            let Some(own) = self.written().and_then(|row| self.streams.get(row)) else { return false };
            if !own.store.has_room(self.building.capacity()) {
                return false;
            }
            self.building.start(own.id, own.store.len().next());
            let pushed = self.building.push(&entry);
            assert!(pushed.is_ok(), "an entry must fit an empty frame");
        }
        self.counters.stamped += 1;
        true
    }

    /// Closes the frame of this round, if anything was stamped.
    ///
    /// # Panics
    /// If the frame does not continue the own stream: its order is broken, so this server must stop.
    pub(super) fn close_frame(&mut self, now: Now) {
        if self.building.is_empty() {
            return;
        }
        let written = self.written();
        let Some(own) = written.and_then(|row| self.streams.get_mut(row)) else { return };
        let appended = own.append_own(&self.building.finish(), now.local);
        assert!(appended, "room for the frame was asked for before stamping");
        self.max_ts = self.max_ts.max(own.last_ts());
        // Not the clock's last: the entry that did not fit this frame any more is stamped already.
        own.promise_own(own.last_ts());
    }

    /// R-ACCEPT: a frame is stored iff its stream takes frames here and it is the next of it. What is early waits.
    /// `None`: its stream takes no frames here.
    fn accept(
        &mut self,
        now: Now,
        from: ServerId,
        stamps: Stamps,
        frame: &FrameView<'_>,
        out: &mut impl Outbox<W>,
    ) -> Option<Acceptance> {
        if self.writes(frame.stream()) {
            // Of the own streams there is nothing to learn.
            return None;
        }
        let id = frame.stream();
        let Some(row) = self.streams[..self.live].iter().position(|stream| stream.id == id) else {
            // Opened by a configuration that is not entered yet, or over long ago.
            self.counters.frames_unknown += 1;
            if id.opened > self.epoch() {
                self.lags(from);
            }
            return None;
        };
        let stream = self.streams.get_mut(row)?;
        if row >= self.rows && self.settings.plant.is(RemovedRule::RefuseCarried) {
            return None;
        }
        let past = stream.fin().is_some_and(|fin| frame.number() > fin);
        if past && !self.settings.plant.is(RemovedRule::TakeFramesPastCut) {
            // R-ACCEPT: past its cut a stream takes nothing any more (S13).
            self.counters.frames_past_cut += 1;
            return None;
        }
        let came = self.measure.came(now, from, stamps, frame, stream);
        let accepted = stream.accept(frame, came, self.settings.delays.omega);
        match accepted {
            Acceptance::Accepted => {
                if !self.settings.plant.is(RemovedRule::StampAnywhere) {
                    self.hlc.raise(stream.last_ts());
                }
                self.max_ts = self.max_ts.max(stream.last_ts());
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
        let mine = self.lens();
        if let Some(acks) = self.acks.as_mut() {
            acks.take(self.settings.me, mine.as_slice());
        }
    }

    pub(super) fn lens(&self) -> Few<FrameNo, SERVERS_MAX> {
        let mut lens = Few::new();
        for stream in &self.streams[..self.open_rows] {
            // At most one open stream a server.
            let fits = lens.push(stream.len());
            assert!(fits.is_ok(), "more open streams than servers");
        }
        lens
    }

    /// R-TAKE: a header's acknowledgements count iff epoch and incarnation are those of the configuration (I9), its
    /// promise iff its very stream is open here and the prefix is held (S16, S29). What it shows to exist and is
    /// missing will be pulled.
    pub(super) fn take(&mut self, now: Now, header: &Header, first_hand: bool, out: &mut impl Outbox<W>) {
        let Some(configuration) = &self.configuration else { return };
        let (epoch, open_rows) = (configuration.epoch, self.open_rows);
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
            let own = self.own;
            for (row, (stream, held)) in self.streams[..open_rows].iter_mut().zip(header.acks.as_slice()).enumerate() {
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
            self.spoken.roused = true;
            self.take_news(now, header, out);
        }
    }

    /// The own-part of a header, or an OWN, whoever relays it.
    pub(super) fn take_own_part(&mut self, now: Now, stream: StreamId, last: FrameNo, promise: super::Timestamp) {
        let omega = self.settings.delays.omega;
        let own = self.own.map(|row| self.streams[row].id);
        let other_life = self.settings.plant.is(RemovedRule::PromiseOfOtherStream);
        let open =
            |held: &&mut super::stream::Stream| held.id == stream || (other_life && held.id.server == stream.server);
        if let Some(held) = self.streams[..self.open_rows].iter_mut().find(open)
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

    /// Speaks, if there is reason to: own frames with a header on top; else a header *now* iff acknowledgements or flags
    /// changed since the last broadcast, or an accepted undelivered time stamp exceeds the promise last broadcast; else
    /// at the beat. Under load (`more_input`) a header that is due waits up to `ack_delay` for a frame to ride on.
    /// So no acknowledgement is ever acknowledged. Returns when to look again.
    ///
    /// A server that a peer's header woke speaks in that same turn if more than half its beat is over: so the beats of a
    /// cluster at rest fall together, and one wake-up serves several of them. Each still speaks at most once in half a
    /// beat and at least once in a whole one.
    pub(super) fn speak(&mut self, now: Now, more_input: bool, out: &mut impl Outbox<W>) -> LocalTime {
        let beat = self.present_beat(now);
        let beat_at = self.spoken.at.plus(beat);
        let roused = core::mem::take(&mut self.spoken.roused);
        let joins_in = roused && now.local >= self.spoken.at.plus(Span::new(beat.get() / 2));
        if self.settings.servers == 1 {
            self.sent_through = self.own.and_then(|row| self.streams.get(row)).map(|own| own.len()).unwrap_or_default();
            return LocalTime::NEVER;
        }
        if !self.is_member() {
            // A learner has nothing to say that counts.
            return LocalTime::NEVER;
        }
        let own_len = self.own.and_then(|row| self.streams.get(row)).map(super::stream::Stream::len);
        if own_len.is_some_and(|len| len > self.sent_through) {
            let all = self.broadcast_frames(now, out);
            return if all { now.local.plus(beat) } else { now.local };
        }
        if self.header_due() {
            let owed = *self.owed.get_or_insert(now.local);
            let until = owed.plus(self.settings.ack_delay);
            if more_input && now.local < until.min(beat_at) {
                return until.min(beat_at);
            }
            self.counters.headers_alone += 1;
        } else if joins_in || now.local >= beat_at || !self.spoken.ever {
            self.counters.headers_beat += 1;
        } else {
            return beat_at;
        }
        self.send_header(now, To::Others, out);
        now.local.plus(beat)
    }

    /// How long this server may be silent now: a beat, or a [rest beat](REST_BEATS) while the cluster is at [rest](REST).
    fn present_beat(&mut self, now: Now) -> Span {
        let waits = self.streams[..self.live].iter().any(|stream| stream.head().is_some());
        let moves = waits || self.draining || self.wants_open() || self.is_fenced() || self.suspects() != 0;
        let delivered = self.merged.0;
        if moves || self.own_delay() == 0 || self.spoken.rest.1 != delivered {
            self.spoken.rest = (now.local, delivered);
        }
        let rests = now.local.since(self.spoken.rest.0) >= REST;
        if rests { Span::new(self.settings.beat.get() * REST_BEATS) } else { self.settings.beat }
    }

    fn header_due(&self) -> bool {
        let lens = self.lens();
        let acks_changed = lens.as_slice().iter().zip(&self.spoken.acks).any(|(now, then)| now != then);
        let unpromised =
            |stream: &super::stream::Stream| stream.head().is_some() && stream.last_ts() > self.spoken.promise;
        let fenced = self.is_fenced();
        (acks_changed && !fenced)
            || self.leaves() != self.spoken.leaves
            || self.state() != self.spoken.state
            || self.streams[..self.live].iter().any(unpromised)
    }

    /// What a header says beside acknowledgements and promises that others act on.
    fn state(&self) -> (Epoch, bool, u8, bool) {
        (self.epoch(), self.is_fenced(), self.suspects(), self.wants_open())
    }

    /// Broadcasts the own frames not sent yet, as many to a datagram as fit beside the header. False if some must wait for
    /// the next round: no more datagrams would leave in this one.
    ///
    /// The header of a datagram speaks of the frames up to its last, with that one's time stamp as the promise; only the
    /// last datagram promises all: so a receiver is not told of frames that are behind it in the same burst.
    fn broadcast_frames(&mut self, now: Now, out: &mut impl Outbox<W>) -> bool {
        let mut header = self.header(now);
        let Some(row) = self.own else { return true };
        let (last, promised) = (self.streams[row].len(), header.own);
        let room = self.room_for_all() - header.len() - HEAD_LEN;
        while self.sent_through < last {
            if out.room(To::Others) == 0 {
                return false;
            }
            let first = self.sent_through.next();
            let through = self.fitting(row, first, room);
            let held = self.streams[row].store.held(through).map(|held| held.last_ts);
            let (Some(opened), Some(promise)) = (promised.map(|own| own.opened), held) else { return true };
            header.own = if through == last { promised } else { Some(OwnPart { opened, last: through, promise }) };
            self.send(To::Others, out, |body, core| {
                let mut fits = header.put(body);
                let mut next = first;
                while next <= through {
                    let bytes = core.streams[row].store.bytes(next).unwrap_or_default();
                    fits = fits.and_then(|()| put_frame(body, bytes));
                    next = next.next();
                }
                assert!(fits.is_ok(), "frames {first} to {through} must fit a datagram");
            });
            self.counters.frames_sent += through.get() - self.sent_through.get();
            self.counters.frame_datagrams += 1;
            self.sent_through = through;
        }
        self.note_spoken(now, &header);
        true
    }

    /// The last of the own frames from `first` on that fit into `room` bytes together; `first` itself always does.
    fn fitting(&self, row: usize, first: FrameNo, room: usize) -> FrameNo {
        let size = |s| self.streams[row].store.bytes(s).map(|bytes| bytes.len() + HEAD_LEN);
        let (mut through, mut used) = (first, size(first).unwrap_or_default());
        while let Some(more) = size(through.next())
            && used + more <= room
        {
            used += more;
            through = through.next();
        }
        through
    }

    /// Sends a header alone. The frame of the round must be closed.
    pub(super) fn send_header(&mut self, now: Now, to: To, out: &mut impl Outbox<W>) {
        let header = self.header(now);
        self.send(to, out, |body, _| {
            let fits = header.put(body);
            assert!(fits.is_ok(), "a header must fit a datagram");
        });
        if to == To::Others {
            self.note_spoken(now, &header);
        }
    }

    pub(super) fn note_spoken(&mut self, now: Now, header: &Header) {
        self.owed_to = 0;
        self.spoken.at = now.local;
        self.spoken.ever = true;
        self.spoken.leaves = header.flags.draining;
        self.spoken.state = self.state();
        self.spoken.promise = self.hlc.last();
        self.spoken.acks = [FrameNo::default(); ROWS_MAX];
        self.spoken.acks.iter_mut().zip(header.acks.as_slice()).for_each(|(to, from)| *to = *from);
        self.owed = None;
    }

    /// R-PROMISE: `own := (g, last frame number, promise := hlc := max(hlc, clock))`, and what else a header says.
    ///
    /// # Panics
    /// If stamped entries are not in a closed frame: the promise would not speak of them.
    pub(super) fn header(&mut self, now: Now) -> Header {
        assert!(self.building.is_empty(), "a promise must not overtake what is stamped");
        let promise = self.hlc.promise(self.pace(now));
        let own = self.own.and_then(|row| self.streams.get_mut(row)).map(|own| {
            own.promise_own(promise);
            OwnPart { opened: own.id.opened, last: own.len(), promise }
        });
        let (is_member, fenced) = (self.is_member(), self.is_fenced());
        // Always above the last, though the clock be set back: by it others know what is new.
        self.spoken.sent = self.spoken.sent.plus(Span::new(1)).max(now.clock);
        let mut echo = Few::new();
        for peer in self.peers.iter().take(self.settings.servers) {
            let fits = echo.push(peer.heard_of.1);
            assert!(fits.is_ok(), "more peers than servers");
        }
        Header {
            from: self.settings.me,
            inc: self.incarnation,
            epoch: self.configuration.as_ref().map(|held| held.epoch).unwrap_or_default(),
            own,
            acks: match (is_member, self.acks.as_ref()) {
                (true, _) if !fenced => self.lens(),
                // What it acknowledged before the fence: others may not have heard it, and all that it decided is delivered.
                (true, Some(acks)) => Few::from_slice(acks.of(self.settings.me)).unwrap_or_default(),
                _ => Few::new(),
            },
            ordered: if self.is_taking() { OrderNo::default() } else { self.ledger.last_order() },
            hash: self.ledger.hash(),
            sent: self.spoken.sent,
            flags: HeaderFlags {
                member: is_member,
                fenced,
                want_open: self.wants_open(),
                draining: self.leaves(),
                clock_ok: self.trusts_clock(now),
            },
            suspects: self.suspects(),
            load: self.flow.stated(),
            d_ns: self.own_delay(),
            eta_ns: u32::try_from(self.eta().get()).unwrap_or(u32::MAX),
            echo,
            ..Header::default()
        }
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
        for (row, stream) in self.streams[..self.rows].iter_mut().enumerate() {
            let all = FrameNo::new(u64::MAX);
            let enough = || if is_learner || is_behind { all } else { acks.by_majority(row, in_touch, me) };
            let short = || if is_learner { all } else { acks.among(row, living).min(enough()) };
            let none_left = || if begins_anew { enough() } else { FrameNo::default() };
            let everywhere = acks.everywhere(row);
            let kept = always && Some(row) == self.own;
            stream.discard(if kept { everywhere.min(twice) } else { everywhere }, short, none_left);
        }
    }
}
