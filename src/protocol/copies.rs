//! Second copies, and relays on another's behalf.
//!
//! **Why.** Who lacks a frame may not know that it exists, and its sender may be gone: so a frame goes again, eta after the
//! first copy, to each peer that has not acknowledged it; and whoever holds a frame of another that some peer has not
//! acknowledged in that time, and omega more, sends it there in the sender's stead. Those next to the sender speak first, the
//! others a slot later each, put off a little by chance, so that normally one speaks and its success silences the rest.
//! **Whom**: members that have acknowledged something in this epoch and are not suspected. Learners, suspected and silent
//! places get none, nor does anybody while a ballot is promised here: then nobody acknowledges.
//! **Invariants**: a frame is sent again at most once to a peer by its sender, and relayed at most once to it by each other.
//! **Limits**: [`FRAMES_MAX`] frames of a stream to a peer in a round.
//! **Cost**: looked at when the earliest wait is over, not in every round.
//! **Not here**: what is missing is pulled (`repair`); frames that go with a change of epoch (`epoch`).
use super::config::Configuration;
use super::machine::{Core, Now, Outbox};
use super::{FrameNo, LocalTime, SERVERS_MAX, ServerId, Span, StreamId};

/// Most frames of a stream that go to a peer again in one round.
const FRAMES_MAX: u64 = 64;
/// When what found no room is tried again.
const ROOM_WAIT: Span = Span::micros(200);

/// Who is sent a frame a second time by its sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Redundancy {
    /// Nobody, and nobody relays either: what is missing is pulled. For comparison.
    Off,
    /// Who has not acknowledged it.
    Missing,
    /// Everybody, as the paper has it.
    Always,
}

/// How far copying has come.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Copies {
    /// The open stream of each place.
    of: [Option<StreamId>; SERVERS_MAX],
    /// By writer, by peer: frames up to here went to the peer again from here, or it is known to hold them.
    through: [[FrameNo; SERVERS_MAX]; SERVERS_MAX],
    /// By writer: by how much the next relay is put off.
    jitter: [Span; SERVERS_MAX],
    /// Bit k: place k was to be copied to when that was looked at last.
    live: u8,
    /// When something is due of what was held when that was looked at last: then, with so many frames held.
    due: LocalTime,
    looked: LocalTime,
    held: u64,
    /// The shortest eta: what came since is not due before so long after that look.
    least: Span,
}

impl Copies {
    /// A configuration was entered: who entered it too holds the bases.
    pub(super) fn enter(&mut self, entered: &Configuration) {
        let mut of = [None; SERVERS_MAX];
        for row in entered.rows().iter().filter(|row| row.open) {
            let place = row.stream.server.place();
            of[place] = Some(row.stream);
            if self.of[place] != of[place] {
                self.through[place] = [FrameNo::default(); SERVERS_MAX];
            }
            self.through[place].iter_mut().for_each(|through| *through = (*through).max(row.base));
        }
        self.of = of;
        self.live = 0;
        (self.due, self.held) = (LocalTime::default(), 0);
    }

    /// What went from `writer`, this server, to `peer` is taken to be lost: all that is not acknowledged goes again, at once.
    pub(super) fn anew(&mut self, writer: ServerId, peer: ServerId) {
        self.through[writer.place()][peer.place()] = FrameNo::default();
        self.due = LocalTime::default();
    }

    /// The waits have changed.
    pub(super) fn look_again(&mut self) {
        self.due = LocalTime::default();
    }

    /// How far the stream of `writer` has gone to all peers a second time.
    pub(super) fn least(&self, writer: ServerId, servers: usize) -> FrameNo {
        let through = self.through[writer.place()].iter().enumerate().take(servers);
        let living = through.filter(|(place, _)| self.live & (1 << place) != 0);
        living.map(|(_, through)| *through).min().unwrap_or(FrameNo::new(u64::MAX))
    }
}

impl<W: Copy> Core<W> {
    /// Who gets second copies; bit k: place k.
    fn copied_to(&self) -> u8 {
        let Some(acks) = &self.acks else { return 0 };
        acks.entered() & self.everybody_else() & !self.suspects()
    }

    /// R-QUIET: in a quiet cluster, only the author knows who lacks a frame.
    fn is_copied(&self, row: usize) -> bool {
        !self.quiet.is_on() || Some(row) == self.streams.own_row()
    }

    /// Whether somebody has yet to acknowledge something.
    fn is_owed_acks(&self) -> bool {
        let (Some(acks), live) = (&self.acks, self.copies.live) else { return false };
        let always = self.settings.redundancy == Redundancy::Always;
        let behind = |row: usize| {
            let stream = &self.streams[row];
            let twice = Some(row) == self.streams.own_row() && always;
            let through =
                if twice { self.copies.least(stream.id.server, self.settings.servers) } else { acks.among(row, live) };
            through < stream.len() && self.is_copied(row)
        };
        live != 0 && self.streams.open_rows().any(behind)
    }

    /// Sends again what is due. Returns when to look again.
    pub(super) fn copy_turn(&mut self, now: Now, out: &mut impl Outbox<W>) -> LocalTime {
        let off = self.settings.redundancy == Redundancy::Off;
        if off || self.settings.servers == 1 || !self.is_member() || self.fence() != 0 {
            return LocalTime::NEVER;
        }
        let held = self.streams.open().iter().map(|stream| stream.len().get()).sum();
        let newer = self.copies.looked.plus(self.copies.least);
        let due = if held == self.copies.held { self.copies.due } else { self.copies.due.min(newer) };
        if now.local < due {
            return if self.is_owed_acks() { due } else { LocalTime::NEVER };
        }
        let live = self.copied_to();
        let (mut least, mut next) = (self.settings.beat, LocalTime::NEVER);
        for peer in self.others().filter(|peer| live & (1 << peer.place()) != 0) {
            let eta = self.eta_of(peer);
            least = least.min(eta);
            for row in self.streams.open_rows() {
                if self.streams[row].id.server != peer && self.is_copied(row) {
                    next = next.min(self.copy(now, row, peer, eta, out));
                }
            }
        }
        let copies = &mut *self.copies;
        (copies.live, copies.due, copies.looked, copies.held, copies.least) = (live, next, now.local, held, least);
        next
    }

    /// How long after its acceptance a frame of `writer` is sent to a peer again.
    fn copy_wait(&self, writer: ServerId, eta: Span) -> Span {
        let (n, me) = (self.settings.servers, self.settings.me);
        if writer == me {
            return eta;
        }
        let rank = (me.place() + n - writer.place()) % n - 1;
        let slots = self.settings.delays.slot.get() * rank as u64;
        let put_off = self.settings.delays.omega.get() + slots + self.copies.jitter[writer.place()].get();
        Span::new(eta.get() + put_off)
    }

    /// Sends the frames of `row` that are due to one peer. Returns when the next one is.
    fn copy(&mut self, now: Now, row: usize, peer: ServerId, eta: Span, out: &mut impl Outbox<W>) -> LocalTime {
        let stream = &self.streams[row];
        let writer = stream.id.server;
        let is_own = Some(row) == self.streams.own_row();
        let acked = self.acks.as_ref().and_then(|acks| acks.of(peer).get(row).copied()).unwrap_or_default();
        let done = self.copies.through[writer.place()][peer.place()];
        let always = is_own && self.settings.redundancy == Redundancy::Always;
        let known = if always { done } else { done.max(acked) };
        let first = known.next().max(stream.store.first());
        let last = if is_own { self.broadcast.sent_through() } else { stream.len() };
        let wait = self.copy_wait(writer, eta);
        let since = if is_own { self.watch.since() } else { self.watch.since().max(self.quiet.waits_from()) };
        let (mut through, mut next) = (None, LocalTime::NEVER);
        let mut s = first;
        while s <= last && s.get() - first.get() < FRAMES_MAX {
            let Some(held) = stream.store.held(s) else { break };
            // In an epoch that was entered later, nothing could be acknowledged before.
            let due = held.accepted.max(since).plus(wait);
            if due > now.local {
                next = due;
                break;
            }
            through = Some(s);
            s = s.next();
        }
        let Some(through) = through else { return next };
        let sent = self.send_frames(now, peer, row, first, through, out);
        if is_own {
            self.counters.frames_again += sent;
        } else {
            self.counters.frames_relayed += sent;
            self.copies.jitter[writer.place()] = Span::new(self.rng.u64(0..=self.settings.delays.jitter_max.get()));
        }
        let copied = FrameNo::new(first.get() + sent - u64::from(sent > 0));
        if sent > 0 {
            self.copies.through[writer.place()][peer.place()] = copied;
        }
        if sent == 0 || copied < through || s <= last { next.min(now.local.plus(ROOM_WAIT)) } else { next }
    }
}
