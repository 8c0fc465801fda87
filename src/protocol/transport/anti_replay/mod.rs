//! Replay protection (R-FRESH, R-RESTORED): decides which datagrams of peers reach the core and the clock.
//!
//! **Why.** A tag shows who wrote a datagram, not when. With one check for all datagrams, no message type needs its
//! own.
//!
//! **How.** A server accepts an incarnation's datagrams only after that incarnation has answered a challenge, here
//! called a *question* (CHECK). The question consists of the asker's incarnation and monotonic time. So no recorded
//! datagram contains the answer, and the asker keeps no state that a flood could evict. After the answer, the server
//! accepts each later mark once. This *proof* expires when the sender is silent for [`LAPSE`], or its marks jump ahead
//! by that much. The check never compares the clocks of two servers.
//!
//! **Addresses.** If a datagram was lost, a replay of it looks fresh, from whichever address it comes. So a peer's new
//! address counts only once the peer has answered a question that was sent only there, as in QUIC (RFC 9000, section
//! 8.2).
//!
//! **A restored virtual machine** has forgotten what it sent after its snapshot. It sees its peers' marks jump ahead,
//! so it accepts nothing from them until it has read a CHECK. Every CHECK echoes the newest mark and count of proofs
//! received from its addressee. A process whose own values are lower was restored. Its marks may catch up while it is
//! cut off; its count cannot, because only a CHECK raises it.
//!
//! **Older builds** support neither marks nor CHECK. They get the question in a DELAY_REQ, which they answer once they
//! know of an instance. That stops replays of their earlier incarnations, but not of the running one. An older build
//! that knows of no instance cannot answer. Its datagrams are accepted only if no newer build has replaced it at its
//! place.
//!
//! **Invariants**: a refused datagram causes one reply at most, of at most twice its length; nothing is allocated after
//! [`Freshness::new`].
//! **Limits**: [`LIVES`] incarnations a place. **Not here**: the bytes ([`crate::wire::anti_replay`]), sending (the caller).
use alloc::boxed::Box;

pub use self::window::{Marker, OVERTAKEN_MAX};
use self::window::{Seen, Window};
use crate::protocol::replica::io::Sender;
use crate::types::{Incarnation, Instance, LocalTime, Reading, SERVERS_MAX, ServerId, Span};
use crate::wire::anti_replay::{Check, Mark, Postmark};
use crate::wire::bytes::HEAD_LEN;
use crate::wire::clock::{ClockMessage, DelayRequest};
use crate::wire::peer::{PeerMessage, messages};
use crate::wire::{BodyWriter, Features, OVERHEAD};

#[cfg(test)]
mod tests;
mod window;

/// A proof ends after a silence of this length, and an answer counts for as long after its question.
pub const LAPSE: Span = Span::secs(1);
/// Incarnations known for each place: a member, and processes that claim its place.
pub const LIVES: usize = 3;
/// Longest body of a [`Reply`].
pub const REPLY_MAX: usize = HEAD_LEN + Check::LEN;
/// How often living peers are asked. It keeps the proof of a peer with a slow beat, and raises the count of proofs.
const RENEW_EVERY: Span = Span::millis(400);
/// A burst of refused datagrams from one source causes one question in this time.
const ASK_EVERY: Span = Span::millis(1);
/// Marks a DELAY_REQ as a question to an older build. A real clock reading never has this bit.
const QUESTION: u64 = 1 << 63;

const _: () = assert!(REPLY_MAX <= OVERHEAD);

/// An authentic datagram of a peer. `A` is the caller's type of addresses.
#[derive(Clone, Copy, Debug)]
pub struct Arrival<'a, A> {
    /// Who wrote it.
    pub from: Sender,
    /// Its mark and addressee.
    pub postmark: Postmark,
    /// Where it came from.
    pub source: A,
    /// When it reached this host. A server that was paused must not take its backlog for a silence.
    pub came: LocalTime,
    /// Its messages.
    pub body: &'a [u8],
}

/// What to do with a datagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Hand it to the core or the clock.
    Fresh,
    /// Drop it: it may be a recording.
    Stale,
    /// It was a question or an answer, and is dealt with.
    Checked,
    /// It was a question or an answer, and made first contact: one of the two servers has dropped the other's earlier
    /// datagrams.
    Met,
    /// The sender has received more from this process than this process remembers sending.
    Restored,
}

/// A question or an answer to send.
#[derive(Clone, Copy, Debug)]
pub struct Reply {
    /// The addressee.
    pub to: ServerId,
    /// What the envelope says of the sender.
    pub sender: Sender,
    bytes: [u8; REPLY_MAX],
    len: usize,
}

impl Reply {
    fn new<E>(to: ServerId, sender: Sender, put: impl FnOnce(&mut BodyWriter<'_>) -> Result<(), E>) -> Self {
        let mut bytes = [0; REPLY_MAX];
        let mut body = BodyWriter::new(&mut bytes);
        let fits = put(&mut body);
        debug_assert!(fits.is_ok(), "a CHECK is the longest reply");
        let len = body.len();
        Self { to, sender, bytes, len }
    }

    /// Its message.
    #[must_use]
    pub fn body(&self) -> &[u8] {
        &self.bytes[..self.len]
    }
}

/// An incarnation that has answered.
#[derive(Clone, Debug, Default)]
struct Life {
    /// None: the slot is free.
    inc: Option<Incarnation>,
    is_marking: bool,
    window: Window,
    heard: LocalTime,
    /// The largest count of proofs that it has told.
    proofs: u64,
}

impl Life {
    fn is_proven(&self, now: LocalTime) -> bool {
        self.is_marking && now.since(self.heard) < LAPSE
    }
}

/// What is known of the processes at one place.
#[derive(Clone, Debug, Default)]
struct Peer {
    lives: [Life; LIVES],
    /// Answers taken. It never falls, not even when this process becomes another incarnation.
    proofs: u64,
    /// When an incarnation was last evicted. A replay of its answer must not bring it back with an empty window.
    forgot: LocalTime,
    /// Whether the most recently added incarnation marks its datagrams.
    is_upgraded: bool,
}

impl Peer {
    fn life(&mut self, inc: Incarnation) -> Option<&mut Life> {
        self.lives.iter_mut().find(|life| life.inc == Some(inc))
    }

    /// Whether an answer repeats a recent question.
    fn is_timely(&self, answer: u64, came: LocalTime) -> bool {
        let asked = LocalTime::new(answer);
        asked > self.forgot && came.since(asked) < LAPSE
    }

    /// Adds an incarnation, and evicts the one that was silent longest.
    fn meet(&mut self, now: LocalTime, from: Sender) {
        self.is_upgraded = from.speaks.has(Features::FRESH);
        let oldest = (0..LIVES).min_by_key(|at| self.lives[*at].inc.map(|_| self.lives[*at].heard)).unwrap_or(0);
        for (at, life) in self.lives.iter_mut().enumerate() {
            // Replays could make a dead older build look alive for ever, so evict it. If it is alive, it answers again.
            let is_succeeded = self.is_upgraded && !life.is_marking;
            if (at == oldest || is_succeeded) && life.inc.take().is_some() {
                self.forgot = now;
            }
        }
        let life = &mut self.lives[oldest];
        (life.inc, life.is_marking, life.heard, life.proofs) = (Some(from.incarnation), self.is_upgraded, now, 0);
    }

    #[inline]
    fn take<A>(&mut self, got: &Arrival<'_, A>) -> Seen {
        let Some(life) = self.life(got.from.incarnation).filter(|life| life.is_proven(got.came)) else {
            return Seen::Unknown;
        };
        let seen = life.window.take(got.postmark.mark);
        if seen == Seen::Never {
            life.heard = life.heard.max(got.came);
        }
        seen
    }

    /// Starts accepting the datagrams that follow a timely answer. Returns false if a later datagram was already
    /// accepted.
    fn prove<A>(&mut self, now: LocalTime, got: &Arrival<'_, A>) -> bool {
        match self.life(got.from.incarnation) {
            Some(life) if got.postmark.mark <= life.window.newest() => return false,
            Some(_) => {}
            None => self.meet(now, got.from),
        }
        if let Some(life) = self.life(got.from.incarnation) {
            life.window.begin_at(got.postmark.mark);
            life.heard = got.came;
        }
        true
    }

    fn check(&self, inc: Incarnation, question: u64, answer: u64) -> Check {
        let life = self.lives.iter().find(|life| life.inc == Some(inc));
        let (heard, heard_proofs) = life.map(|life| (life.window.newest(), life.proofs)).unwrap_or_default();
        Check { inc, question, answer, heard_era: heard.era, heard_sent: heard.sent, proofs: self.proofs, heard_proofs }
    }
}

/// A question that went to one address alone.
#[derive(Clone, Copy, Debug)]
struct Route<A> {
    to: (Incarnation, A),
    question: u64,
    sent: LocalTime,
    is_answered: bool,
}

/// Questions are even numbers, except those of a [`Route`], so that no other answer can validate an address.
const fn question(now: LocalTime) -> u64 {
    now.get() & !1
}

/// One process's check of all that its peers send.
#[derive(Clone, Debug)]
pub struct Freshness<A> {
    marker: Marker,
    peers: Box<[Peer; SERVERS_MAX]>,
    /// By place: whom the last question went to, where, and when.
    asked: [Option<(Incarnation, A, LocalTime)>; SERVERS_MAX],
    routes: [Option<Route<A>>; SERVERS_MAX],
    renew_at: LocalTime,
}

impl<A: Copy + Eq> Default for Freshness<A> {
    fn default() -> Self {
        Self::new()
    }
}

impl<A: Copy + Eq> Freshness<A> {
    /// Creates a check that knows no peer yet. Allocates all its memory here.
    #[must_use]
    pub fn new() -> Self {
        let (marker, peers, renew_at) = Default::default();
        Self { marker, peers, asked: [None; SERVERS_MAX], routes: [None; SERVERS_MAX], renew_at }
    }

    /// Every datagram that this process sends to a peer takes its mark from here.
    pub const fn marker(&mut self) -> &mut Marker {
        &mut self.marker
    }

    /// Checks a datagram. Send the reply to its source address, because the sender may have moved.
    #[inline]
    pub fn judge(&mut self, now: LocalTime, me: Sender, got: &Arrival<'_, A>) -> (Verdict, Option<Reply>) {
        if !got.from.speaks.has(Features::FRESH) {
            return self.judge_older(now, me, got);
        }
        if got.from.server == me.server || got.postmark.to.is_some_and(|to| to != me.server) {
            return (Verdict::Stale, None);
        }
        if let Some(check) = Check::of(got.body) {
            return self.judge_check(now, me, got, &check);
        }
        // An attacker who replays an older build receives such questions, and could resend them to exhaust the clock's
        // reply limit.
        if matches!(clock_message(got.body), Some(ClockMessage::Request(ask)) if ask.sent.get() >= QUESTION) {
            return (Verdict::Stale, None);
        }
        match self.peers[got.from.server.index()].take(got) {
            Seen::Never => (Verdict::Fresh, None),
            Seen::Before => (Verdict::Stale, None),
            Seen::Unknown => (Verdict::Stale, self.ask(now, me, got)),
        }
    }

    fn judge_check(
        &mut self,
        now: LocalTime,
        me: Sender,
        got: &Arrival<'_, A>,
        check: &Check,
    ) -> (Verdict, Option<Reply>) {
        if check.inc != me.incarnation {
            return (Verdict::Stale, None);
        }
        let peer = &mut self.peers[got.from.server.index()];
        let heard = Mark { era: check.heard_era, sent: check.heard_sent };
        if heard > self.marker.last() || check.heard_proofs > peer.proofs {
            return (Verdict::Restored, None);
        }
        let is_answer = peer.is_timely(check.answer, got.came);
        let verdict = match peer.take(got) {
            Seen::Before => return (Verdict::Stale, None),
            Seen::Never if heard == Mark::default() => Verdict::Met,
            Seen::Never => Verdict::Checked,
            Seen::Unknown if is_answer && peer.prove(now, got) => Verdict::Met,
            Seen::Unknown => Verdict::Stale,
        };
        if let Some(life) = peer.life(got.from.incarnation).filter(|_| verdict != Verdict::Stale) {
            life.proofs = life.proofs.max(check.proofs);
            peer.proofs += u64::from(is_answer);
            if let Some(route) = &mut self.routes[got.from.server.index()] {
                route.is_answered |= route.question == check.answer && route.to.0 == got.from.incarnation;
            }
        }
        // An answer that did not count causes no question: two servers would ask each other for ever.
        let back = if verdict == Verdict::Stale && check.answer == 0 { question(now) } else { 0 };
        let reply = peer.check(got.from.incarnation, back, check.question);
        (verdict, (check.question != 0).then(|| Reply::new(got.from.server, me, |body| reply.put(body))))
    }

    fn judge_older(&mut self, now: LocalTime, me: Sender, got: &Arrival<'_, A>) -> (Verdict, Option<Reply>) {
        let peer = &mut self.peers[got.from.server.index()];
        if let Some(ClockMessage::Sync(sync)) = clock_message(got.body)
            && let Some(answer) = sync.asked.get().checked_sub(QUESTION)
        {
            let is_answer = sync.asker == me.incarnation && peer.is_timely(answer, got.came);
            if !is_answer || peer.life(got.from.incarnation).is_some() {
                return (Verdict::Stale, None);
            }
            peer.meet(now, got.from);
            return (Verdict::Met, None);
        }
        if let Some(life) = peer.life(got.from.incarnation) {
            life.heard = got.came;
            return (Verdict::Fresh, None);
        }
        if got.from.instance != Instance::NONE {
            return (Verdict::Stale, self.ask(now, me, got));
        }
        // Before there is an instance, an operator may still put an older build in the place of one that has ended.
        let is_settled = me.instance != Instance::NONE || peer.lives.iter().any(|life| life.is_proven(got.came));
        (if peer.is_upgraded && is_settled { Verdict::Stale } else { Verdict::Fresh }, None)
    }

    /// The question for the sender of a refused datagram.
    #[cold]
    fn ask(&mut self, now: LocalTime, me: Sender, got: &Arrival<'_, A>) -> Option<Reply> {
        let Sender { server, incarnation, instance, speaks } = got.from;
        let asked = &mut self.asked[server.index()];
        let is_asked =
            asked.is_some_and(|(inc, at, when)| (inc, at) == (incarnation, got.source) && now.since(when) < ASK_EVERY);
        // The clock sends from a socket that reads nothing.
        if is_asked || clock_message(got.body).is_some() {
            return None;
        }
        *asked = Some((incarnation, got.source, now));
        if speaks.has(Features::FRESH) {
            let check = self.peers[server.index()].check(incarnation, question(now), 0);
            return Some(Reply::new(server, me, |body| check.put(body)));
        }
        // Its clock answers only within its own instance.
        let request = DelayRequest { sent: Reading::new(QUESTION | question(now)) };
        Some(Reply::new(server, Sender { instance, ..me }, |body| request.put(body)))
    }

    /// Whether the sender of a fresh datagram has shown that it receives at its source; if not, the question to send there.
    /// An older build cannot show it, and is believed.
    pub fn receives_at(&mut self, now: LocalTime, me: Sender, got: &Arrival<'_, A>) -> (bool, Option<Reply>) {
        if !got.from.speaks.has(Features::FRESH) {
            return (true, None);
        }
        let (place, to) = (got.from.server.index(), (got.from.incarnation, got.source));
        let question = match self.routes[place].filter(|route| route.to == to) {
            Some(route) if route.is_answered || now.since(route.sent) < ASK_EVERY => return (route.is_answered, None),
            Some(route) => route.question,
            None => question(now) | 1,
        };
        self.routes[place] = Some(Route { to, question, sent: now, is_answered: false });
        let check = self.peers[place].check(to.0, question, 0);
        (false, Some(Reply::new(got.from.server, me, |body| check.put(body))))
    }

    /// Asks the living peers again when that is due, each at its known address. Call it ten times a second or more.
    #[inline]
    pub fn renew(&mut self, now: LocalTime, me: Sender, mut send: impl FnMut(&mut Marker, &Reply)) {
        if now < self.renew_at {
            return;
        }
        self.renew_at = now.plus(RENEW_EVERY);
        for (server, peer) in (0..SERVERS_MAX).filter_map(ServerId::from_index).zip(self.peers.iter()) {
            let living = peer.lives.iter().filter(|life| peer.is_upgraded && life.is_proven(now));
            for inc in living.filter_map(|life| life.inc) {
                send(&mut self.marker, &Reply::new(server, me, |body| peer.check(inc, question(now), 0).put(body)));
            }
        }
    }
}

#[inline]
fn clock_message(body: &[u8]) -> Option<ClockMessage> {
    if !ClockMessage::is(*body.first()?) {
        return None;
    }
    match messages(body).next()? {
        Ok(PeerMessage::Clock(message)) => Some(message),
        _ => None,
    }
}
