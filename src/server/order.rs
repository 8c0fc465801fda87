//! The role `order`: the protocol core and the peer socket, run to completion.
//!
//! **Why.** One thread reads a peer's datagram and sends the resulting frames and headers, without a hand-over, because
//! the one round trip that ordering costs is spent here.
//! **Invariants**: unauthenticated data reaches no parser; a broadcast is sealed once and copied to each peer.
//! **Limits**: at most [`OUT_MAX`] datagrams are queued until the next turn sends them. Further ones are counted and
//! dropped, and the protocol repairs that like network loss.
//! **Not here**: clients (`ingress`), the protocol itself (`protocol`).
use std::net::SocketAddr;

use super::readers::{ReadRules, ReaderLink, Readers, Source};
use super::room;
use super::slice::{LONGEST_ANSWER, Slice, slots};
use super::slots::{Done, Outgoing, Reply, RequestSlot, SavedInstance, Trust, Want};
use super::stamps::ReceiveStamps;
use super::timekeeper::{self, Dial, Timekeeper, UNTRUSTED};
use super::waits::Waits;
use super::whereabouts::{At, NOWHERE, Whereabouts};
use crate::engine::backend::{Io, Received, SocketId};
use crate::engine::clock;
use crate::engine::cores::{Now as EngineNow, Role, Turn};
use crate::engine::generation::Generation;
use crate::engine::link::Outlet;
use crate::engine::ring::{Consumer, Producer};
use crate::engine::stop::Stop;
use crate::keys::accepted::PeerKeys;
use crate::keys::aes_tag::{self, TagChoice};
use crate::protocol::epoch::Stays;
use crate::protocol::fresh::{Arrival, Freshness};
use crate::protocol::inflight::RequestKey;
use crate::protocol::ledger::Participants;
use crate::protocol::machine::{
    Answer, Core, Event, Now, Outbox, Refused, Request, Sender, Settings, Stamps, Standing, To,
};
use crate::protocol::merge::Blocked;
use crate::stats::file::Owner;
use crate::stats::metrics;
use crate::types::{Instance, LocalTime, Refusal, RequestNo, SERVERS_MAX, ServerId, Span, StreamId, Timestamp, WINDOW};
use crate::wire::answer::{AnswerHead, AnswerKind, put_parts};
use crate::wire::auth::PeerKey;
use crate::wire::bytes::HEAD_LEN;
use crate::wire::client::{Confirmed, OpenedSession, Refused as RefusedMessage};
use crate::wire::fresh::Postmark;
use crate::wire::path::PathMessage;
use crate::wire::peer::SettingsMismatch;
use crate::wire::{BodyWriter, DropReason, ENVELOPE_LEN, OVERHEAD, PAYLOAD_MAX, Speaks};

mod freshness;
mod shown;

/// Maximum number of datagrams queued for the next turn. One PULL is answered with up to 64.
pub const OUT_MAX: usize = 256;
/// The value of the gauge `needed` when stopping this server ends the order.
pub const ENDS_ORDER: u64 = 2;
/// Minimum and maximum time for which a drained server waits for its peers' last entries.
const LINGER: Span = Span::millis(50);
const LINGER_MAX: Span = Span::secs(1);
/// Maximum number of requests taken in one turn, so that peers' datagrams are read in between.
const TAKE_MAX: usize = 1_024;
/// Maximum interval between turns, even when idle. The service manager treats a server without turns as dead.
pub const TURN_EVERY: Span = Span::millis(100);
/// Number of requests taken between two checks of the free space for answers.
const TOGETHER: usize = 8;
/// Unread datagrams are assumed to be no older than this.
const BACKLOG_MAX: Span = Span::millis(100);

/// The destination of an answer: the ingress and the client.
#[derive(Clone, Copy, Debug)]
pub struct Waiter {
    ingress: u8,
    reply: Reply,
}

/// The link with one ingress.
#[derive(Debug)]
pub struct IngressLink {
    /// Requests from its clients.
    pub asked: Consumer<RequestSlot>,
    /// Replies to its clients.
    pub told: Outlet<Outgoing>,
    /// The rings for its clients that read the order.
    pub desk: ReaderLink,
}

/// Size of the buffer for queued datagrams, most of which are no longer than `payload` bytes.
#[must_use]
pub const fn out_bytes(payload: usize) -> usize {
    OUT_MAX * payload + PAYLOAD_MAX
}

/// Everything needed to create the role.
#[derive(Debug)]
pub struct OrderSetup {
    /// The core's settings.
    pub settings: Settings,
    /// The peer socket.
    pub socket: SocketId,
    /// The initial peer address of each place. This server's own entry is unused.
    pub peers: [Option<SocketAddr>; SERVERS_MAX],
    /// Tracks later changes of those addresses.
    pub whereabouts: Whereabouts,
    /// The keys among servers.
    pub keys: PeerKeys,
    /// Longest datagram.
    pub payload_max: usize,
    /// One per ingress.
    pub gates: Vec<IngressLink>,
    /// What readers may do.
    pub read: ReadRules,
    /// Changes of state, for the log.
    pub events: Producer<Option<Event>>,
    /// The role's metrics.
    pub counts: Owner<metrics::Order>,
    /// Cluster time.
    pub clock: timekeeper::TimekeeperSetup,
    /// The instance that is saved on disk.
    pub kept: SavedInstance,
    /// Set when the role ends.
    pub done: Done,
    /// The stop signal. The role then finishes the entries it holds, and ends.
    pub stop: Stop,
    /// Extra busy-wait time per ordered entry; for tests.
    pub slow: Span,
    /// How long a round may deliver. Runs that count instructions use a longer time, because they are slower.
    pub slice: Span,
}

/// The role.
pub struct Order {
    core: Core<Waiter>,
    out: Out,
    gates: Vec<Consumer<RequestSlot>>,
    readers: Readers,
    socket: SocketId,
    kept: SavedInstance,
    done: Done,
    stop: Stop,
    keys: PeerKeys,
    payload_max: usize,
    /// When the most recently read datagram arrived at this host.
    received: LocalTime,
    clock: Timekeeper,
    whereabouts: Whereabouts,
    /// After a stop request: when the last request of this server's clients was finished.
    drained: Option<LocalTime>,
    /// When the shares of the busiest principals were last published.
    shares_told: LocalTime,
    replies: freshness::Replies,
    generation: Option<Generation>,
}

/// Where the core's output goes: datagrams wait here until the turn sends them.
struct Out {
    /// Each queued datagram's destination, and its start and end in `bytes`, where they are stored back to back.
    waiting: Vec<(To, usize, usize)>,
    bytes: Box<[u8]>,
    key: PeerKey,
    tags: TagChoice,
    peers: [Option<SocketAddr>; SERVERS_MAX],
    told: Vec<Outlet<Outgoing>>,
    events: Producer<Option<Event>>,
    counts: Owner<metrics::Order>,
    place: usize,
    /// The instance that answers carry.
    instance: Instance,
    /// The lost instance, if any. Refusals name it.
    lost: Instance,
    /// The peer heard last in this turn, which gets each datagram first. At light load it wrote the frame that is being
    /// acknowledged and its client is waiting, so it should wake before the other peers.
    heard: usize,
    /// The turn's time.
    now: LocalTime,
    /// Cluster time.
    dial: Dial,
    /// Whether a datagram came from a second process of a running server.
    second: bool,
    /// Bit k is set if the path to place k carries only smaller datagrams than configured.
    narrow: u8,
    /// The index and destination of a queued datagram that goes to an address of no known server.
    astray: Option<(usize, SocketAddr)>,
    /// Extra busy-wait time per ordered entry.
    slow: Span,
    /// The turn's cluster time. It is set while the core delivers, when answers are for entries just ordered.
    delivering: Option<Timestamp>,
    slice: Slice,
    waits: Waits,
    freshness: Freshness<SocketAddr>,
}

impl Outbox<Waiter> for Out {
    fn datagram(&mut self, to: To, sender: Sender, body: &[u8]) {
        let start = self.waiting.last().map_or(0, |(.., end)| *end);
        let slot = self.bytes.get_mut(start..start + OVERHEAD + body.len());
        let Some(slot) = slot.filter(|_| self.waiting.len() < OUT_MAX) else {
            self.counts.peer_out_full.add(1);
            return;
        };
        slot[ENVELOPE_LEN..ENVELOPE_LEN + body.len()].copy_from_slice(body);
        let sender = Sender { speaks: sender.speaks.with(self.tags.offer()), ..sender };
        let len = if let Some(key) = self.tags.key(to.one(), body.len()) {
            self.counts.peer_aes_tags.add(1);
            self.dial.seal(self.freshness.marker(), slot, sender, to.one(), body.len(), key)
        } else {
            self.dial.seal(self.freshness.marker(), slot, sender, to.one(), body.len(), &self.key)
        };
        self.waiting.push((to, start, start + len));
    }

    #[inline(always)]
    fn goes_on(&mut self, delivered: u32) -> bool {
        self.slice.goes_on(delivered, self.now, &mut self.told)
    }

    fn answer(&mut self, mut waiter: Waiter, answer: &Answer<'_>) {
        if self.delivering.is_some() {
            waiter.reply.trust = waiter.reply.trust.max(Trust::Ordered);
        }
        let Some(record) = answer.record() else {
            // The core answers only from retained records. If the record was evicted meanwhile, the client retries.
            self.counts.answer_dropped.add(1);
            return;
        };
        if let Some(clock) = self.delivering.filter(|_| answer.standing != Standing::Corrected) {
            self.counts.order_ns.record(clock.since(record.ts()).get());
            if answer.standing == Standing::Certain {
                self.waits.answered(record.ts(), clock, &self.counts);
            }
        }
        let head = AnswerHead {
            request: answer.key.request,
            order: answer.order,
            ts: record.ts(),
            instance: answer.instance,
            provisional: answer.standing == Standing::Provisional,
        };
        let kind = if answer.standing == Standing::Corrected { AnswerKind::Corrected } else { AnswerKind::Answer };
        // Queue the whole answer or nothing: a client that gets only a part requests all of it again.
        let needs = slots(usize::from(record.total()), usize::from(answer.depth));
        if !self.told.get_mut(usize::from(waiter.ingress)).is_some_and(|told| told.has_room(needs)) {
            self.counts.answer_dropped.add(1);
            return;
        }
        let mut first = 0;
        while first < record.total() {
            let mut next = record.total();
            self.tell(waiter, answer.instance, answer.grant, |body| {
                let left = first..record.total();
                let parts = left.clone().map(|place| record.part_at(place));
                let parts = parts.map(|part| (part.id, part.seq, answer.history(part)));
                next = put_parts(body, kind, &head, left, parts).unwrap_or(next);
            });
            first = next;
        }
    }

    fn confirm(&mut self, waiter: Waiter, key: &RequestKey) {
        let message = Confirmed { request: key.request };
        self.tell(waiter, self.instance, 0, |body| {
            let fits = message.put(body);
            debug_assert!(fits.is_ok(), "a CONFIRMED fits every slot");
        });
    }

    fn refuse(&mut self, waiter: Waiter, refused: &Refused) {
        let lost = if refused.why == Refusal::NotMember { self.lost } else { Instance::NONE };
        let message = RefusedMessage {
            request: refused.key.request,
            retry_after_us: u32::try_from(refused.retry_after.get() / 1_000).unwrap_or(u32::MAX),
            reason: refused.why,
            is_final: refused.is_final,
            detail: if lost == Instance::NONE { 0 } else { RefusedMessage::LOST },
        };
        self.tell(waiter, lost, refused.grant, |body| {
            let fits = message.put(body);
            debug_assert!(fits.is_ok(), "a REFUSED fits every slot");
        });
    }

    #[inline]
    fn merged(&mut self, _: StreamId, _: Timestamp) {
        if self.slow > Span::default() {
            let until = clock::monotonic().plus(self.slow);
            while clock::monotonic() < until {
                std::hint::spin_loop();
            }
        }
    }

    fn room(&self, to: To) -> usize {
        // Replies to single peers' pulls must not crowd out broadcasts, which all peers wait for.
        let most = if to == To::Others { OUT_MAX } else { OUT_MAX / 4 * 3 };
        most.saturating_sub(self.waiting.len())
    }

    fn has_memory(&mut self, bytes: usize) -> bool {
        room::check(bytes, &[]).is_ok()
    }

    fn event(&mut self, event: Event) {
        self.second |= matches!(event, Event::PeerNotNamed { is_second: true, .. });
        if self.events.push(Some(event)).is_err() {
            self.counts.event_dropped.add(1);
        }
    }
}

impl Out {
    /// Encodes one message into the ring to the waiter's ingress. If the ring is full, the message is dropped and
    /// counted, and the client retries.
    fn tell(&mut self, waiter: Waiter, instance: Instance, grant: u16, write: impl FnOnce(&mut BodyWriter<'_>)) {
        let Some(told) = self.told.get_mut(usize::from(waiter.ingress)) else { return };
        let pushed = told.push_with(|slot| {
            slot.reply = waiter.reply;
            slot.instance = instance;
            slot.grant = grant;
            slot.at = self.now;
            let mut body = BodyWriter::new(&mut slot.bytes);
            write(&mut body);
            slot.len = body.len();
        });
        if pushed.is_err() {
            self.counts.answer_dropped.add(1);
        }
    }

    /// Tells a second process of a running server that it is excluded. Normal replies go to the first process, so the
    /// second would hear nothing and suspect the network. At most once per turn, because a recorded datagram can be
    /// replayed from any address.
    fn tell_second(&mut self, me: Sender, server: ServerId, from: SocketAddr) {
        if self.astray.is_some() || self.peers.get(server.place()).copied().flatten() == Some(from) {
            return;
        }
        self.astray = Some((self.waiting.len(), from));
        let mut bytes = [0; HEAD_LEN + SettingsMismatch::LEN];
        let mut body = BodyWriter::new(&mut bytes);
        let fits = SettingsMismatch { mine: 0, yours: 0, index: SettingsMismatch::SECOND }.put(&mut body);
        debug_assert!(fits.is_ok(), "the memory is of its size");
        self.datagram(To::One(server), me, &bytes);
    }

    /// Sends the queued datagrams, each to one peer or to all.
    fn send(&mut self, io: &mut dyn Io, socket: SocketId) -> usize {
        let count = self.waiting.len();
        self.counts.out_high.raise(wide(count));
        for (at, (to, start, end)) in self.waiting.iter().enumerate() {
            let datagram = &self.bytes[*start..*end];
            let (before, from_heard) = self.peers.split_at(self.heard.min(self.peers.len()));
            let places = (self.heard..).zip(from_heard).chain((0..).zip(before));
            for (place, peer) in places {
                let wanted = match to {
                    To::Others => place != self.place,
                    To::One(server) => place == server.place(),
                };
                let astray = self.astray.filter(|(which, _)| *which == at).map(|(_, astray)| astray);
                let address = astray.or(*peer).filter(|address| wanted && *address != NOWHERE);
                let Some(address) = address else { continue };
                let mut fill = |buffer: &mut [u8]| {
                    buffer[..datagram.len()].copy_from_slice(datagram);
                    datagram.len()
                };
                let is_alone = self.narrow & (1 << place) != 0 || PathMessage::is_probe(&datagram[ENVELOPE_LEN..]);
                let sent = if is_alone {
                    io.send_alone(socket, address, &mut fill)
                } else {
                    io.send(socket, address, &mut fill)
                };
                if sent.is_err() {
                    self.counts.peer_out_full.add(1);
                }
            }
        }
        self.waiting.clear();
        self.astray = None;
        self.heard = 0;
        count
    }
}

impl Order {
    /// Creates the role and allocates all its memory.
    #[must_use]
    pub fn new(parts: OrderSetup) -> Self {
        let OrderSetup {
            settings,
            socket,
            peers,
            keys,
            payload_max,
            gates,
            read,
            events,
            counts,
            clock,
            kept,
            done,
            stop,
            slow,
            slice,
            whereabouts,
        } = parts;
        let clock = Timekeeper::new(clock, peers, keys.current());
        let (asked, told, desks) = gates.into_iter().map(|gate| (gate.asked, gate.told, gate.desk)).collect();
        let out = Out {
            waiting: Vec::with_capacity(OUT_MAX),
            bytes: vec![0; out_bytes(payload_max)].into_boxed_slice(),
            key: keys.current(),
            tags: TagChoice::new(aes_tag::is_accelerated().then(|| keys.current_aes()), settings.me, settings.servers),
            peers,
            told,
            events,
            counts,
            place: settings.me.place(),
            instance: Instance::NONE,
            lost: Instance::NONE,
            heard: 0,
            now: LocalTime::default(),
            dial: clock.dial(),
            second: false,
            narrow: 0,
            astray: None,
            slow,
            delivering: None,
            slice: Slice::new(slice),
            waits: Waits::default(),
            freshness: Freshness::new(),
        };
        let (mut core, readers) = (Core::new(settings), Readers::new(desks, payload_max, read));
        core.set_clock(false, Span::default());
        Self {
            core,
            out,
            gates: asked,
            readers,
            socket,
            kept,
            done,
            stop,
            keys,
            payload_max,
            received: LocalTime::default(),
            clock,
            whereabouts,
            drained: None,
            shares_told: LocalTime::default(),
            replies: freshness::Replies::new(),
            generation: None,
        }
    }

    /// Switches to a peer's new address, if one has moved.
    fn place(&mut self, moved: Option<At>) {
        let Some((at, address)) = moved else { return };
        self.out.peers[at] = Some(address);
        self.clock.place(at, address);
    }

    fn take_requests(&mut self, now: Now) -> usize {
        let kept = self.may_number();
        let Self { core, out, gates, payload_max, .. } = self;
        out.instance = core.instance();
        out.lost = if core.is_lost() { core.instance() } else { Instance::NONE };
        let mut taken = 0;
        for (ingress, gate) in gates.iter_mut().enumerate() {
            let depth = wide(gate.len());
            if let (Some(last), Some(most)) = (out.counts.asked_depth.get(ingress), out.counts.asked_high.get(ingress))
            {
                last.set(depth);
                most.raise(depth);
            }
            let ingress = u8::try_from(ingress).unwrap_or(u8::MAX);
            let mut left = TAKE_MAX;
            // Take small batches, as long as the reply ring could hold an immediate answer to every request.
            while left > 0
                && let Some(told) = out.told.get_mut(usize::from(ingress))
            {
                let most = [TOGETHER, 1].into_iter().find(|most| told.has_room(most * LONGEST_ANSWER));
                let got = gate.pop_batch(most.unwrap_or(0).min(left), |asked| {
                    take(core, now, asked, Waiter { ingress, reply: asked.reply }, kept, *payload_max, out);
                });
                if got == 0 {
                    break;
                }
                left -= got;
            }
            taken += TAKE_MAX - left;
        }
        out.counts.under_way_high.raise(wide(core.under_way()));
        taken
    }

    /// Handles a peer's clock datagram. Ignores one from another instance, or sent by another cluster by mistake.
    fn clock_datagram(&mut self, from: Sender, body: &[u8], came: ReceiveStamps) {
        let mine = self.core.sender();
        let known = mine.instance != Instance::NONE && from.instance == mine.instance;
        if !known || !self.clock.has_peer(from.server) {
            return;
        }
        if self.clock.datagram(from, mine, self.out.freshness.marker(), body, came) {
            self.out.dial = self.clock.dial();
        } else {
            self.out.counts.clock_refused.add(1);
        }
    }

    /// Runs the timekeeper's turn, after all other work; its datagrams leave at once. Returns when its next turn is
    /// due.
    fn keep_time(&mut self, now: EngineNow) -> LocalTime {
        let again = self.clock.turn(now, self.core.sender(), self.out.freshness.marker(), self.core.is_member());
        self.out.dial = self.clock.dial();
        self.core.set_clock(self.out.dial.is_trusted(), self.clock.pairwise(now));
        again
    }

    /// The time up to which all input has been read: now, or the arrival of the last datagram read if more input is
    /// pending. That input may be on other sockets, so the result is at most [`BACKLOG_MAX`] ago.
    fn heard(&self, now: EngineNow, more_input: bool) -> LocalTime {
        if !more_input {
            return now.read;
        }
        let lag = now.local.since(self.received).min(BACKLOG_MAX);
        LocalTime::new(now.local.get().saturating_sub(lag.get())).min(now.read)
    }

    /// Whether the role may end: a stop was requested, its clients are answered, and no peer's entry waits here. Peers
    /// that stop at the same time may still need its promises, so it waits [`LINGER`] for their last entries. Peers
    /// that keep running never stop sending, so it leaves after [`LINGER_MAX`] anyway, unless too few servers would
    /// remain.
    fn is_done(&mut self, now: Now) -> bool {
        if !self.stop.is_requested() {
            return false;
        }
        if self.core.configuration().is_none() || self.core.is_lost() {
            // Either there is nothing to finish, or it can never be finished.
            return true;
        }
        if !self.core.is_drained() {
            return false;
        }
        let since = now.local.since(*self.drained.get_or_insert(now.local));
        let complete = self.core.streams().iter().all(crate::protocol::stream::Stream::is_complete);
        let stays = self.core.stays(now);
        self.out.counts.needed.set(u64::from(stays == Stays::UntilReplaced));
        match stays {
            Stays::UntilReplaced => false,
            // Once a change of configuration closes its stream, no peer waits for it. Until then it helps with that
            // change.
            Stays::UntilClosed => since >= LINGER_MAX,
            Stays::No => {
                since >= LINGER_MAX || (since >= LINGER && complete && self.core.blocked() == Blocked::Nothing)
            }
        }
    }

    /// Nothing may be numbered until the instance is saved on disk. Cluster time must also be known, or new sessions
    /// would get a creation time that is too old.
    fn may_number(&self) -> bool {
        self.kept.get() == self.core.instance() && self.clock.is_known()
    }
}

fn wide(count: usize) -> u64 {
    u64::try_from(count).unwrap_or(u64::MAX)
}

/// Handles one client request. `kept` means that the instance is saved on disk, so numbers may be assigned.
fn take(
    core: &mut Core<Waiter>,
    now: Now,
    asked: &RequestSlot,
    waiter: Waiter,
    kept: bool,
    payload_max: usize,
    out: &mut Out,
) {
    let wait = now.local.since(asked.at);
    out.counts.ring_wait_ns.record(wait.get());
    match asked.want {
        Want::End if kept => core.end_session(now, asked.reply.principal, asked.reply.session),
        Want::End => {}
        _ if !kept => turn_away(core, asked, waiter, out),
        Want::Open => open(core, now, asked, waiter, payload_max, out),
        Want::Place => {
            core.flow().waited(wait);
            place(core, now, asked, waiter, out);
        }
    }
}

fn place(core: &mut Core<Waiter>, now: Now, asked: &RequestSlot, waiter: Waiter, out: &mut Out) {
    let Reply { address, principal, session, trust, .. } = asked.reply;
    let key = RequestKey { principal, session, request: asked.request() };
    if trust != Trust::Proved && core.waiter(&key).is_some_and(|first| first.reply.address != address) {
        // This copy may be a replay. A client that has really moved gets the answer when it retries.
        return out.counts.copies_from_elsewhere.add(1);
    }
    let request = Request {
        principal,
        session,
        request: asked.request(),
        tx: asked.tx,
        participants: Participants::new(asked.participants()),
        depth: asked.depth,
        instance: asked.instance,
        is_retry: asked.is_retry,
    };
    core.request(now, &request, waiter, out);
}

/// Refuses a request because this server is not a member yet, or no longer.
fn turn_away(core: &mut Core<Waiter>, asked: &RequestSlot, waiter: Waiter, out: &mut Out) {
    let Reply { principal, session, .. } = asked.reply;
    let request = if asked.want == Want::Open { RequestNo::default() } else { asked.request() };
    core.turn_away(RequestKey { principal, session, request }, waiter, out);
}

fn open(core: &mut Core<Waiter>, now: Now, asked: &RequestSlot, waiter: Waiter, payload_max: usize, out: &mut Out) {
    let Some(session) = core.open_session(now).filter(|_| !core.is_lost()) else {
        return turn_away(core, asked, waiter, out);
    };
    let sender = core.sender();
    let servers = core.configuration().map_or(0, |held| u8::try_from(held.servers()).unwrap_or(0));
    let message = OpenedSession {
        nonce: asked.number,
        session,
        window: u16::try_from(WINDOW).unwrap_or(u16::MAX),
        payload_max: u16::try_from(payload_max).unwrap_or(u16::MAX),
        // Grants travel in the envelope. Version 1 clients do not know grants, and are refused beyond theirs.
        credit: u32::MAX,
        server: sender.server.id(),
        servers,
    };
    core.flow().name(now.local, asked.reply.principal, asked.participants());
    let grant = core.flow().grant_of(asked.reply.principal);
    out.tell(waiter, sender.instance, grant, |body| {
        let fits = message.put(body);
        debug_assert!(fits.is_ok(), "an OPENED fits every slot");
    });
}

impl Role for Order {
    fn name(&self) -> &'static str {
        "order"
    }

    fn datagram(&mut self, now: EngineNow, got: Received<'_>) {
        let (envelope, body) = match self.keys.open(got.data) {
            Ok(opened) => opened,
            Err(reason) => {
                self.out.counts.peer_dropped[reason.index()].add(1);
                let peer = self.out.peers.iter().position(|peer| *peer == Some(got.from));
                if let Some(at) = peer.filter(|_| reason == DropReason::Tag) {
                    self.out.counts.peer_unverified[at].add(1);
                }
                return;
            }
        };
        if envelope.from.place() == self.out.place {
            self.out.counts.peer_dropped[DropReason::Own.index()].add(1);
            return;
        }
        let speaks = Speaks::of(got.data);
        let from = Sender { server: envelope.from, incarnation: envelope.inc, instance: envelope.instance, speaks };
        let came = ReceiveStamps { kernel: got.stamp, device: got.device_stamp };
        let (engine, age) = (now, self.clock.age(came, now));
        let (postmark, since) =
            (Postmark::of(got.data, &envelope), LocalTime::new(now.local.get().saturating_sub(age.get())));
        let arrival = Arrival { from, postmark, source: got.from, came: since, body };
        if !self.is_fresh(now.local, &arrival) {
            return;
        }
        if Timekeeper::is_its(body) {
            self.clock_datagram(from, body, came);
            return;
        }
        self.received = arrival.came;
        self.out.tags.note(now.local, from.server, speaks);
        let at = envelope.from.place();
        let dial = self.clock.dial();
        let received = dial.ago(now.oscillator, age);
        let stamps = Stamps { sent: envelope.sent, received };
        let now = Now { clock: dial.at(now.oscillator), local: now.local, heard: now.local };
        self.out.heard = at;
        let waiting = self.out.waiting.len();
        let lives = self.core.datagram(now, from, stamps, body, &mut self.out);
        // Before the first configuration, `lives` is true for every datagram and proves nothing.
        let is_news = lives && self.core.configuration().is_some();
        if self.is_at_source(now.local, &arrival) {
            let moved =
                self.whereabouts.came(got.from, (envelope.from, envelope.inc, envelope.sent), is_news, now.local);
            self.place(moved);
        }
        if lives {
            self.clock.heard(engine, envelope.from, envelope.inc, envelope.sent, envelope.eps_ns);
            let counts = &self.out.counts;
            counts.heard_ns[at].set(now.local.get());
            counts.hears_ns[at].set(self.core.last_heard_by(envelope.from).get());
            if dial.is_trusted() && envelope.eps_ns != UNTRUSTED {
                counts.delay_ns[at].record(received.since(envelope.sent).get());
            }
        }
        if self.out.peers[at].is_none() && self.out.waiting.len() > waiting {
            // Tell a server that is not in this configuration so, at its source address. At most once per turn, as for
            // a second process.
            self.out.astray.get_or_insert((waiting, got.from));
        }
        if core::mem::take(&mut self.out.second) {
            self.out.tell_second(self.core.sender(), envelope.from, got.from);
        }
    }

    fn turn(&mut self, now: EngineNow, more_input: bool, io: &mut dyn Io) -> Turn {
        let began = now;
        self.clock.look(began);
        let moved = self.whereabouts.looked_up(now.local);
        self.place(moved);
        let now =
            Now { clock: self.clock.dial().at(now.oscillator), local: now.local, heard: self.heard(now, more_input) };
        if self.stop.is_requested() {
            self.core.drain();
        }
        self.out.now = now.local;
        self.keep_fresh(now.local, io);
        let taken = self.take_requests(now);
        let more = more_input || self.gates.iter().any(|gate| !gate.is_empty());
        self.out.waits.look(now.clock, &self.core);
        let has_readers = !self.readers.is_idle();
        if has_readers {
            self.core.note_reader(now.local);
        }
        self.out.delivering = Some(now.clock);
        let wake = self.core.turn(now, more, &mut self.out);
        self.out.narrow = self.core.narrow_paths();
        self.out.delivering = None;
        let delivered = self.out.slice.end();
        if let Some((busy, count)) = delivered {
            self.core.flow().took(busy, count);
        }
        let sent = self.out.send(io, self.socket);
        // After the protocol, so that no reader delays a frame that is ready.
        let core = &self.core;
        let source = Source { ledger: core.ledger(), instance: core.instance(), is_member: core.is_member() };
        let (read, wake_readers) = match has_readers.then(|| core.catches_up_until(now.local)) {
            Some(None) => self.readers.turn(source, now.local),
            Some(Some(until)) => (0, until),
            // Notify the core of a reader before serving it, even if the reader arrived during this turn.
            None => (0, if self.readers.is_idle() { LocalTime::NEVER } else { now.local }),
        };
        let wake = wake.min(self.keep_time(began));
        self.out.counts.insurance.set(self.core.in_force(now) as u64);
        self.publish(began);
        if self.is_done(now) {
            if self.core.ends_order() {
                self.out.counts.needed.set(ENDS_ORDER);
            }
            // Set this before the wake-up so that ingress sees it: there may be no later datagram to wake ingress.
            self.done.set();
            self.out.told.iter().for_each(Outlet::wake);
            return Turn::FINISHED;
        }
        self.out.told.iter_mut().for_each(Outlet::flush);
        self.out.counts.turns.add(1);
        let wake = wake.min(wake_readers).min(now.local.plus(TURN_EVERY));
        // Poll again soon while lingering.
        let wake = self.drained.map_or(wake, |_| wake.min(now.local.plus(LINGER)));
        let delivered = delivered.map_or(0, |(_, count)| usize::try_from(count).unwrap_or(0));
        Turn::new(taken + sent + read + delivered, if more { LocalTime::default() } else { wake })
    }
}
