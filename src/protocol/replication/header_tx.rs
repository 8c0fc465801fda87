//! R-PROMISE: when a server broadcasts, and what its header says.
//!
//! **Invariants**: a header is made only when the frame of the turn is closed, so its promise covers all stamped entries.
//! **Limits**: a header is sent at most once per turn, and at least once per `beat` (once per two beats when idle).
use ordain_types::{FrameNo, LocalTime, OrderNo, ServerSet, Span};
use ordain_wire::bulk::pad;
use ordain_wire::bytes::HEAD_LEN;
use ordain_wire::frame::put_frame;
use ordain_wire::header::{Header, HeaderFlags, Held, OwnPart};
use ordain_wire::{Features, Few};

use super::delayed_acks::Audience;
use super::heartbeat::Advertised;
use crate::interface::io::{Now, Outbox, To};
use crate::log::stream::Stream;
use crate::replica::Replica;

impl<W: Copy> Replica<W> {
    /// Broadcasts unsent own frames together with a header. Without frames, sends a header *now* if acknowledgements or
    /// flags changed since the last broadcast, or if an accepted undelivered timestamp exceeds the last broadcast
    /// promise; otherwise at the next beat. So an acknowledgement is never itself acknowledged. Under load
    /// (`more_input`), a due header waits up to `ack_delay` for a frame to travel with. Returns when to call again.
    ///
    /// An idle server woken by a peer's header sends its heartbeat in the same turn if more than half its beat has passed.
    /// This aligns the heartbeats of an idle cluster, so one wake-up serves several of them. A server's heartbeats are
    /// still between half a beat and a whole beat apart.
    ///
    /// While acknowledgements are delayed, a header that is due goes only to the author that waits for it (R-QUIET).
    pub(crate) fn poll_broadcast(&mut self, now: Now, more_input: bool, out: &mut impl Outbox<W>) -> LocalTime {
        let beat = self.heartbeat_interval(now);
        let (beat_at, is_beat_due) = self.state.heartbeat.poll(now.local, beat);
        if self.quorum.servers() == 1 {
            self.state.heartbeat.note_frames(self.streams.own().map(Stream::len).unwrap_or_default());
            return LocalTime::NEVER;
        }
        if !self.is_member_or_heir() {
            // A learner's headers would not count.
            return LocalTime::NEVER;
        }
        if self.streams.own().is_some_and(|own| own.len() > self.state.heartbeat.sent_through()) {
            let all = self.broadcast_frames(now, out);
            return if all { now.local.plus(beat) } else { now.local };
        }
        let advertised = self.advertised();
        let audience = match self.state.heartbeat.has_advertised(advertised) {
            // An heir's headers only show its epoch, and that it is alive.
            true if self.is_heir() => Audience::Nobody,
            true => self.delayed_acks.audience(),
            false => Audience::All,
        };
        let is_outdated = audience != Audience::Nobody && self.state.heartbeat.is_outdated(advertised, &self.streams);
        if is_outdated {
            let until = self.state.heartbeat.waiting_since(now.local).plus(self.settings.ack_delay);
            if more_input && now.local < until.min(beat_at) {
                return until.min(beat_at);
            }
            if let Audience::Author(author) = audience
                && now.local < beat_at
            {
                self.counters.headers_to_author += 1;
                self.send_header(now, To::One(author), false, out);
                self.delayed_acks.note_unicast();
                return self.state.heartbeat.note_unicast(now.local, author, self.quorum.peers()).plus(beat);
            }
            self.counters.headers_alone += 1;
        } else if is_beat_due {
            self.counters.headers_beat += 1;
        } else {
            return beat_at;
        }
        self.send_header(now, To::Others, !is_outdated, out);
        now.local.plus(beat)
    }

    /// The longest time for which this server may be silent now.
    fn heartbeat_interval(&mut self, now: Now) -> Span {
        let is_changing = || self.is_draining() || self.wants_open() || self.is_fenced() || self.suspects() != 0;
        let is_busy = self.streams.has_undelivered() || is_changing() || self.own_delay() == 0;
        self.state.heartbeat.interval(now.local, self.settings.beat, is_busy, self.streams.last_delivered().0)
    }

    /// Broadcasts the unsent own frames, as many per datagram as fit beside the header. Returns false if the outbox is
    /// full and some must wait for the next turn.
    ///
    /// Each datagram's header covers the stream only up to that datagram's last frame, and promises that frame's time
    /// stamp. Only the last datagram carries the full promise. So a receiver does not learn of frames that come later
    /// in the same burst. Builds with runs take a frame for that promise, so only the ends of a burst need a header.
    fn broadcast_frames(&mut self, now: Now, out: &mut impl Outbox<W>) -> bool {
        let mut header = self.header(now);
        let kind = self.header_kind(now, &mut header, To::Others, false);
        let Some(row) = self.streams.own_row() else { return true };
        let (last, promised) = (self.streams[row].len(), header.own);
        // After a jump, peers may have pulled frames that were then delivered and discarded before any broadcast.
        let discarded = FrameNo::new(self.streams[row].store.first().get() - 1);
        self.state.heartbeat.note_frames(self.state.heartbeat.sent_through().max(discarded));
        let full = self.transport.broadcast_body_max() - self.transport.trailer;
        let room = full - header.len() - HEAD_LEN;
        let start = self.state.heartbeat.sent_through().next();
        let pads = start < last && self.all_support(Features::PAD, now);
        while self.state.heartbeat.sent_through() < last {
            if out.room(To::Others) == 0 {
                return false;
            }
            let first = self.state.heartbeat.sent_through().next();
            let through = self.last_that_fits(row, first, room);
            let held = self.streams[row].store.held(through).map(|held| held.last_ts);
            let (Some(opened), Some(promise)) = (promised.map(|own| own.opened), held) else { return true };
            header.own = if through == last { promised } else { Some(OwnPart { opened, last: through, promise }) };
            // A frame of one long entry may exceed a datagram, and is then fragmented.
            let len = self.streams[row].store.bytes(first).map_or(0, <[u8]>::len);
            self.send_within(
                self.settings.body_max.max(header.len() + len + 2 * HEAD_LEN),
                To::Others,
                out,
                |body, replica| {
                    // A datagram that is too short is not padded, and would leave in a batch of its own.
                    let is_bare = start < first && through < last && replica.has_runs() && len > room / 6 * 5;
                    let mut fits = if is_bare { Ok(()) } else { header.put_as(kind, body) };
                    let mut next = first;
                    while next <= through {
                        let bytes = replica.streams[row].store.bytes(next).unwrap_or_default();
                        fits = fits.and_then(|()| put_frame(body, bytes));
                        next = next.next();
                    }
                    assert!(fits.is_ok(), "frames {first} to {through} must fit a datagram");
                    if through < last && pads {
                        pad(body, full);
                    }
                },
            );
            self.counters.frames_sent += through.get() - self.state.heartbeat.sent_through().get();
            self.counters.frame_datagrams += 1;
            self.state.heartbeat.note_frames(through);
        }
        self.note_broadcast(now, &header);
        true
    }

    /// The last of the own frames from `first` on that fit into `room` bytes together; `first` itself always does.
    fn last_that_fits(&self, row: usize, first: FrameNo, room: usize) -> FrameNo {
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

    /// Sends the headers scheduled for single peers, unless this turn has broadcast one.
    pub(crate) fn send_scheduled_headers(&mut self, now: Now, out: &mut impl Outbox<W>) {
        for peer in self.state.heartbeat.take_scheduled() {
            self.send_header(now, To::One(peer), true, out);
        }
    }

    /// Turns a header into HELD if frames wait for the journal and the acknowledgements are no news. It `repeats` them
    /// if they may have been lost. Returns the message type.
    #[inline]
    fn header_kind(&self, now: Now, header: &mut Header, to: To, repeats: bool) -> u8 {
        if !self.journal.is_on() || !self.is_member() || self.is_fenced() {
            return Header::KIND;
        }
        let (held, is_owed) = (self.streams.lens(), repeats || self.state.heartbeat.owes_acks(to == To::Others));
        if header.acks == held || (is_owed && !header.acks.is_empty()) || !self.may_send_held(now) {
            return Header::KIND;
        }
        header.acks = held;
        Held::KIND
    }

    /// Sends a header alone. The frame of the turn must be closed.
    fn send_header(&mut self, now: Now, to: To, repeats: bool, out: &mut impl Outbox<W>) {
        let mut header = self.header(now);
        let kind = self.header_kind(now, &mut header, to, repeats);
        self.send_message(to, out, |body| header.put_as(kind, body));
        if to == To::Others {
            self.note_broadcast(now, &header);
        }
    }

    /// Builds a header. R-PROMISE: `own := (g, last frame number, promise := hlc := max(hlc, clock))`.
    ///
    /// # Panics
    /// If stamped entries are not in a closed frame: the promise would not cover them.
    pub(crate) fn header(&mut self, now: Now) -> Header {
        assert!(self.streams.is_frame_closed(), "a promise must not overtake what is stamped");
        let promise = self.hlc.promise(self.capped_clock(now));
        let own = self.streams.own_mut().map(|own| {
            own.promise_own(promise);
            OwnPart { opened: own.id.opened, last: own.len(), promise }
        });
        let (is_member, fenced) = (self.is_member(), self.is_fenced());
        let sent = self.state.heartbeat.next_sent(now.clock);
        let mut echo = Few::new();
        for peer in self.state.peers.iter().take(self.quorum.servers()) {
            let fits = echo.push(peer.newest_header.1);
            assert!(fits.is_ok(), "more peers than servers");
        }
        Header {
            from: self.settings.me,
            inc: self.incarnation,
            epoch: self.state.configuration.as_ref().map(|held| held.epoch).unwrap_or_default(),
            own,
            acks: match (is_member, self.state.acks.as_ref()) {
                (true, _) if !fenced && !self.journal.is_on() => self.streams.lens(),
                // Repeat the acknowledgements from before the fence: peers may have missed them, and the entries they
                // decided are still delivered.
                (true, Some(acks)) if !self.journal.is_on() || acks.voters().contains(self.settings.me) => {
                    Few::from_slice(acks.of(self.settings.me)).unwrap_or_default()
                }
                _ => Few::new(),
            },
            ordered: if self.is_taking() { OrderNo::default() } else { self.ledger.last_order() },
            hash: self.ledger.hash(),
            sent,
            flags: HeaderFlags {
                member: is_member,
                fenced,
                want_open: self.wants_open(),
                draining: self.leaves(),
                clock_ok: self.delays.trusts_clock(now),
            },
            suspects: self.suspects(),
            load: self.flow.stated(),
            d_ns: self.own_delay(),
            eta_ns: u32::try_from(self.eta().get()).unwrap_or(u32::MAX),
            echo,
            ..Header::default()
        }
    }

    /// Records that `header` went to all peers.
    pub(crate) fn note_broadcast(&mut self, now: Now, header: &Header) {
        let advertised = Advertised { leaves: header.flags.draining, ..self.advertised() };
        let lens = if self.journal.is_on() { &self.streams.lens() } else { &header.acks };
        self.state.heartbeat.note_header(now.local, advertised, self.hlc.last(), lens.as_slice());
        self.delayed_acks.note_broadcast();
        if header.flags.draining {
            self.drain.on_stop_announced(self.sender(), header.sent);
        }
    }

    fn advertised(&self) -> Advertised {
        Advertised {
            epoch: self.epoch(),
            fenced: self.is_fenced(),
            suspects: ServerSet::from_bits(self.suspects()),
            wants_open: self.wants_open(),
            leaves: self.leaves(),
            accepts_delayed_acks: self.delayed_acks.consents(),
        }
    }
}
