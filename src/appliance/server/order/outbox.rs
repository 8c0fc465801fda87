//! Takes the replica's output: seals and queues datagrams for peers, and encodes replies into the rings to ingress.
//!
//! The *tap* is the simulator's view of this output; a real server has none. The anti-replay *marker* gives each
//! datagram its packet number.
//!
//! **Limits**: [`OUT_MAX`] queued datagrams. **Not here**: sending them (`peer_queue`).
use std::net::SocketAddr;

use ordain_engine::backend::SocketId;
use ordain_engine::link::Outlet;
use ordain_engine::ring::Producer;
use ordain_journal::thread::Link;
use ordain_keys::aes_mac::MacChoice;
use ordain_os::clock;
use ordain_protocol::ledger::Ledger;
use ordain_protocol::replica::{Answer, Event, Finality, LedgerPlan, Outbox, Refused, Sender, To};
use ordain_protocol::requests::in_flight::RequestKey;
use ordain_protocol::transport::anti_replay::AntiReplay;
use ordain_stats::file::Owner;
use ordain_stats::metrics;
use ordain_types::{
    Cause, Instance, LocalTime, NodeId, Principal, Refusal, SERVERS_MAX, ServerId, ServerSet, Span, StreamId, Timestamp,
};
use ordain_wire::answer::{AnswerHead, AnswerKind, put_parts};
use ordain_wire::answer_run::put_run;
use ordain_wire::bytes::HEAD_LEN;
use ordain_wire::client::{Confirmed, Refused as RefusedMessage};
use ordain_wire::path::PathMessage;
use ordain_wire::peer::SettingsMismatch;
use ordain_wire::{BodyWriter, ENVELOPE_LEN, OVERHEAD, aegis};

use super::delivery_budget::{CHECK_EVERY, DeliveryBudget};
use super::simulated::Tap;
use super::source_addresses::Sources;
use super::timing::Timings;
use super::uploads::Uploads;
use super::wait_timing::Waits;
use super::{OUT_MAX, Waiter, archive, egress, relay, spare_ledger};
use crate::config::acl::Allowed;
use crate::host::memory_check;
use crate::limits::slots;
use crate::messages::{Outgoing, REPLY_MAX};
use crate::rights::Right;
use crate::rights::guard::Guard;
use crate::time::sealer::Sealer;
use crate::time::{ClockView, Timekeeper};

/// A datagram that waits to be sent.
#[derive(Clone, Copy)]
pub(super) struct Queued {
    pub(super) to: To,
    /// It probes the path MTU, so it must leave by itself.
    pub(super) is_probe: bool,
    /// Where it lies in [`Out::bytes`].
    pub(super) start: usize,
    pub(super) end: usize,
}

/// Sends one queued datagram to an address of no known server.
#[derive(Clone, Copy)]
pub(super) struct Redirect {
    /// Its index in [`Out::waiting`].
    pub(super) index: usize,
    pub(super) socket: SocketId,
    pub(super) to: SocketAddr,
}

/// Where the replica's output goes: datagrams wait here until the turn sends them.
pub(super) struct Out {
    pub(super) waiting: Vec<Queued>,
    pub(super) bytes: Box<[u8]>,
    /// The longest datagram, and the thread that sends them under load, if there is one.
    pub(super) payload_max: usize,
    pub(super) egress: Option<egress::Egress>,
    pub(super) sealer: Sealer,
    pub(super) macs: MacChoice,
    pub(super) peers: [Option<SocketAddr>; SERVERS_MAX],
    pub(super) sources: Sources,
    pub(super) replies: Vec<Outlet<Outgoing>>,
    pub(super) events: Producer<Option<Event>>,
    pub(super) metrics: Owner<metrics::Order>,
    pub(super) me: ServerId,
    pub(super) others: ServerSet,
    /// The instance that answers carry.
    pub(super) instance: Instance,
    /// The lost instance, if any. Refusals name it.
    pub(super) lost: Instance,
    /// The packet that `forbidden` is about to answer.
    pub(super) forbidden_packet: u32,
    /// The peer heard last in this turn, which gets each datagram first. At light load it wrote the frame that is being
    /// acknowledged and its client is waiting, so it should wake before the other peers.
    pub(super) last_heard: u32,
    /// The turn's time.
    pub(super) now: LocalTime,
    /// Cluster time.
    pub(super) clock_view: ClockView,
    /// Whether a datagram came from a second process of a running server.
    pub(super) is_second_process: bool,
    /// The peers whose path MTU is lower than configured.
    pub(super) narrow: ServerSet,
    pub(super) to_unknown: Option<Redirect>,
    /// Extra busy-wait time per ordered entry.
    pub(super) slow: Span,
    /// The turn's cluster time. It is set while the replica delivers, when answers are for entries just ordered.
    pub(super) delivering: Option<Timestamp>,
    pub(super) slice: DeliveryBudget,
    pub(super) waits: Waits,
    pub(super) timings: Timings,
    pub(super) relays: Box<relay::Relays>,
    pub(super) anti_replay: AntiReplay<SocketAddr>,
    pub(super) journal: Option<Link>,
    /// It exists if this server's archive is on.
    pub(super) feed: Option<Box<archive::feed::Feed>>,
    pub(super) lookups: archive::lookups::Lookups,
    pub(super) uploads: Uploads,
    pub(super) builder: Option<spare_ledger::LedgerBuilder>,
    pub(super) guard: Guard,
    pub(super) tap: Option<Box<dyn Tap>>,
}

impl Outbox<Waiter> for Out {
    fn datagram(&mut self, to: To, sender: Sender, body: &[u8]) {
        let Some(space) = self.body_space(body.len()) else {
            self.tap_output(|tap| tap.datagram(to, sender, body));
            self.metrics.peer_out_full.add(1);
            return;
        };
        space.copy_from_slice(body);
        self.datagram_in_place(to, sender, body.len());
    }

    #[inline]
    fn body_space(&mut self, len: usize) -> Option<&mut [u8]> {
        let start = self.queued_bytes();
        let slot = self.bytes.get_mut(start..start + OVERHEAD + len)?;
        if self.waiting.len() >= OUT_MAX {
            return None;
        }
        Some(&mut slot[ENVELOPE_LEN..][..len])
    }

    /// Seals and queues the datagram whose body the caller has written into `body_space`.
    fn datagram_in_place(&mut self, to: To, sender: Sender, body_len: usize) {
        debug_assert!(self.waiting.len() < OUT_MAX, "`body_space` has found room");
        let start = self.queued_bytes();
        let slot = &mut self.bytes[start..];
        let body = &slot[ENVELOPE_LEN..][..body_len];
        if let Some(tap) = &mut self.tap {
            tap.datagram(to, sender, body);
        }
        let is_probe = PathMessage::is_probe(body);
        // What the peers receive of these shows each link's loss. Probes may be lost by design, and the clock has a
        // socket of its own for most of its messages.
        if !is_probe && !Timekeeper::is_clock_message(body) {
            to.one().map_or(&self.metrics.peer_broadcasts, |peer| &self.metrics.peer_unicasts[peer.index()]).add(1);
        }
        // The replica does not know which MACs and ciphers this server offers, so they are added to its features.
        let sender = Sender { speaks: sender.speaks.with(self.macs.offer()).with(self.sealer.offer), ..sender };
        // Where a path's size matters, nothing may make a datagram longer than the replica has planned.
        let has_room_for_nonce = !is_probe
            && self.narrow.is_empty()
            && OVERHEAD + aegis::NONCE_LEN + body_len <= self.payload_max.min(slot.len());
        let datagram_len = if has_room_for_nonce && self.sealer.wants_aegis(to.one(), body_len) {
            // Whichever thread sends it encrypts it.
            Sealer::begin_aegis(&self.clock_view, self.anti_replay.marker(), slot, sender, to.one(), body_len)
        } else if let Some(key) = self.macs.key(to.one(), body_len)
            && self.sealer.cipher(to.one()).is_none()
        {
            // It goes in clear, with an AES tag.
            self.metrics.peer_aes_tags.add(1);
            self.clock_view.seal(self.anti_replay.marker(), slot, sender, to.one(), body_len, key)
        } else {
            // The general case: the sealer decides whether these recipients get it encrypted.
            self.sealer.seal(&self.clock_view, self.anti_replay.marker(), slot, sender, to.one(), body_len)
        };
        self.waiting.push(Queued { to, is_probe, start, end: start + datagram_len });
    }

    #[inline(always)]
    fn goes_on(&mut self, delivered: u32) -> bool {
        self.slice.goes_on(delivered, self.now, &mut self.replies)
    }

    #[inline(always)]
    fn tail_max(&mut self, delivered: u32) -> usize {
        if self.slow == Span::default() {
            return usize::MAX;
        }
        // A slowed server splits its runs, so that it still reads the clock every `CHECK_EVERY` entries, the head
        // included.
        self.tap.as_mut().map_or(CHECK_EVERY as usize - 1, |tap| tap.tail_max(delivered))
    }

    #[inline(never)]
    fn answer(&mut self, waiter: Waiter, answer: &Answer<'_>) {
        self.answer_run(waiter, answer, 1);
    }

    /// Queues the answers to `count` consecutive requests, of which `answer` is the first. Those that do not fit the
    /// ring are dropped and counted.
    #[inline(always)]
    fn answer_run(&mut self, waiter: Waiter, answer: &Answer<'_>, count: u32) {
        self.tap_output(|tap| tap.answer_run(waiter.into(), &{ *answer }, count));
        let Some(record) = answer.record() else {
            // The replica answers only from retained records. If the record was evicted meanwhile, the client retries.
            self.metrics.answer_dropped.add(count.into());
            return;
        };
        match (self.delivering, answer.standing) {
            (Some(clock), Finality::Certain) => self.waits.answered(record.ts(), count, clock, &self.metrics),
            (Some(clock), Finality::Provisional) => self.metrics.order_ns.record(clock.since(record.ts()).get()),
            _ => {}
        }
        let answer_slots = slots(usize::from(record.total()), usize::from(answer.depth));
        if waiter.is_timed {
            self.queue_timing(waiter, answer.key, answer_slots);
        }
        self.queue_answers(waiter, answer, count, answer_slots);
    }

    fn may_read(&self, principal: Principal, participant: NodeId) -> bool {
        self.guard.rights.to(Right::Read).names(principal, participant)
    }

    fn confirm(&mut self, waiter: Waiter, key: &RequestKey) {
        self.tap_output(|tap| tap.confirm(waiter.into(), key));
        let message = Confirmed { request: key.request };
        self.reply(waiter, self.instance, 0, |body| {
            let fits = message.put(body);
            debug_assert!(fits.is_ok(), "a CONFIRMED fits every slot");
        });
    }

    fn refuse(&mut self, waiter: Waiter, refused: &Refused) {
        self.tap_output(|tap| tap.refuse(waiter.into(), refused));
        if waiter.is_timed && refused.is_final {
            self.timings.forget(refused.key);
        }
        // If this server is no member because the state of its instance is lost, an operator must decide. The client
        // learns of that from the detail `LOST`, and from the envelope which instance is meant.
        let lost_instance = if refused.why == Refusal::NotMember { self.lost } else { Instance::NONE };
        let mut message = RefusedMessage {
            request: refused.key.request,
            retry_after_us: u32::try_from(refused.retry_after.get() / 1_000).unwrap_or(u32::MAX),
            reason: refused.why,
            is_final: refused.is_final,
            detail: if lost_instance == Instance::NONE { refused.detail } else { RefusedMessage::LOST },
        };
        #[expect(clippy::cast_possible_truncation, reason = "the client knows a number nearby")]
        if let Some(order) = refused.order {
            // On the wire, this refusal has no delay, and carries the low half of the number in that field.
            message.retry_after_us = order.get() as u32;
        }
        match Cause::of(refused.why, refused.detail) {
            Some(Cause::Forbidden) => {
                self.metrics.write_forbidden.add(1);
                // R-RIGHTS: this server's own refusal answers one datagram. On the wire it has no delay, and carries
                // the packet number in that field. The ledger's refusal is final, and so holds for every attempt.
                if !refused.is_final {
                    message.retry_after_us = self.forbidden_packet;
                }
            }
            Some(Cause::DataTooLong) => {
                self.metrics.uploads_too_long.add(1);
                // On the wire, a `data_too_long` has no delay, and carries the limit in that field.
                message.retry_after_us = u32::try_from(self.uploads.data_max).unwrap_or(u32::MAX);
            }
            _ => {}
        }
        // Request 0 stands for an OPEN. A client learns the current instance from the replies of a majority to its
        // OPEN, and refusals count too, so they name the instance.
        let named_instance = if refused.key.request.get() == 0 { self.instance } else { lost_instance };
        self.reply(waiter, named_instance, refused.grant, |body| {
            let fits = message.put(body);
            debug_assert!(fits.is_ok(), "a REFUSED fits every slot");
        });
    }

    #[inline]
    fn merged(&mut self, stream: StreamId, ts: Timestamp) {
        if self.slow > Span::default() {
            self.slow_down(stream, ts);
        }
    }

    fn stamped_ahead(&mut self, lead: Span) {
        if let Some(clock) = self.delivering {
            self.waits.set_lead(lead, clock, &self.metrics);
        }
    }

    #[inline]
    fn merged_tail(&mut self, stream: StreamId, head: Timestamp, count: u32) {
        self.slice.add(count);
        // Only tests and the simulator slow a server. The timestamps of a tail follow its head's, 1 ns apart.
        if self.slow > Span::default() {
            for steps in 1..=count {
                self.slow_down(stream, head.plus(Span::new(steps.into())));
            }
        }
    }

    #[inline(always)]
    fn delivered_run(&mut self, ledger: &Ledger) {
        if let Some(feed) = &mut self.feed {
            feed.on_run(ledger);
        }
    }

    fn room(&self, to: To) -> usize {
        // Replies to single peers' pulls must not crowd out broadcasts, which all peers wait for.
        let most = if to == To::Others { OUT_MAX } else { OUT_MAX / 4 * 3 };
        most.saturating_sub(self.waiting.len())
    }

    fn has_memory(&mut self, bytes: usize) -> bool {
        match &mut self.tap {
            Some(tap) => tap.has_memory(bytes),
            None => memory_check::check(bytes, &[]).is_ok(),
        }
    }

    fn build_ledger(&mut self, plan: &LedgerPlan) -> Option<Box<Ledger>> {
        match (&mut self.builder, &mut self.tap) {
            (Some(builder), _) => builder.build(plan),
            (None, Some(tap)) => tap.build_ledger(plan),
            (None, None) => Some(Box::new(plan.build())),
        }
    }

    fn free_ledger(&mut self, ledger: Box<Ledger>) {
        if let Some(builder) = &self.builder {
            builder.free(ledger);
        }
    }

    #[inline]
    fn journal_room(&self) -> usize {
        match (&self.journal, &self.tap) {
            (Some(link), _) => link.room(),
            (None, Some(tap)) => tap.journal_room(),
            (None, None) => 0,
        }
    }

    #[inline]
    fn journal_append(&mut self, head: &[u8], body: &[u8]) {
        match &mut self.journal {
            Some(link) => link.append(head, body),
            None => self.tap.as_mut().expect("there is no room without a journal").journal_append(head, body),
        }
    }

    fn event(&mut self, event: Event) {
        self.tap_output(|tap| tap.event(event));
        if let Event::PeerNotNamed { is_second: true, .. } = event {
            self.is_second_process = true;
        }
        if self.events.push(Some(event)).is_err() {
            self.metrics.event_dropped.add(1);
        }
    }
}

/// A position in the answers to a run.
#[derive(Clone, Copy)]
struct RunPosition {
    answer: u32,
    part: u8,
}

/// R-SENDER: how much of a participant's history an answer may show. A history lists other senders' ids, so it takes
/// the right to read. `readers` is `None` if there is nothing to withhold.
#[inline(always)]
fn depth_for(answer: &Answer<'_>, participant: NodeId, readers: Option<&Allowed>) -> u8 {
    if readers.is_none_or(|readers| readers.names(answer.key.principal, participant)) { answer.depth } else { 0 }
}

/// Fills a slot with the answers to a run of `count` requests, from `next` on. Returns where the next slot goes on.
#[inline(always)]
fn put_answers(
    slot: &mut Outgoing,
    first: &Answer<'_>,
    readers: Option<&Allowed>,
    mut next: RunPosition,
    count: u32,
) -> RunPosition {
    let kind = if first.standing == Finality::Corrected { AnswerKind::Corrected } else { AnswerKind::Answer };
    let instance = first.instance;
    let provisional = first.standing == Finality::Provisional;
    slot.len = 0;
    slot.count = 0;
    while next.answer < count
        && let Some(space) = slot.bytes[slot.len..].first_chunk_mut::<REPLY_MAX>()
    {
        let answer = first.later(next.answer);
        let mut body = BodyWriter::new(space);
        let record = answer.record().expect("it is newer than the first");
        let head =
            AnswerHead { request: answer.key.request, order: answer.order, ts: record.ts(), instance, provisional };
        let parts = (next.part..record.total()).map(
            #[inline(always)]
            |index| {
                let part = record.part_at(index);
                (part.id, part.seq, answer.history_of_depth(part, depth_for(first, part.id, readers)))
            },
        );
        next.part =
            put_parts(&mut body, kind, &head, next.part..record.total(), parts).expect("a part fits every message");
        slot.len += body.len();
        slot.count = slot.count.wrapping_add(1);
        if next.part < record.total() {
            // The message is full, so this answer continues in the next slot.
            break;
        }
        next = RunPosition { answer: next.answer + 1, part: 0 };
    }
    next
}

/// Fills a slot with one message for up to `count` certain answers, from `first` on. Returns how many it holds.
#[inline(never)]
fn put_answer_run(slot: &mut Outgoing, first: &Answer<'_>, readers: Option<&Allowed>, count: u32) -> u32 {
    let &Answer { key, order, instance, ledger, .. } = first;
    let record_at = |steps: u32| ledger.record(first.later(steps).order).expect("it is no older than the run's first");
    let ts = record_at(0).ts();
    let answers = (0..count).map(
        #[inline(always)]
        |steps| {
            let record = record_at(steps);
            debug_assert_eq!(record.ts(), ts.plus(Span::new(steps.into())), "the timestamps of a run are consecutive");
            record.parts().map(
                #[inline(always)]
                |part| (part.id, part.seq, ledger.history(part, depth_for(first, part.id, readers).into())),
            )
        },
    );
    let mut body = BodyWriter::new(&mut slot.bytes);
    let written =
        put_run(&mut body, &AnswerHead { request: key.request, order, ts, instance, provisional: false }, answers);
    assert!(written > 0, "an answer that takes one slot fits it");
    slot.len = body.len();
    slot.count = written.into();
    written.into()
}

/// The client's port, by which a [`Tap`] knows it.
impl From<Waiter> for u32 {
    #[inline(always)]
    fn from(waiter: Waiter) -> Self {
        waiter.reply.address.port().into()
    }
}

impl Out {
    fn queued_bytes(&self) -> usize {
        self.waiting.last().map_or(0, |last| last.end)
    }

    /// Queues the TIMING that goes before the answer to a timed request.
    #[cold]
    #[inline(never)]
    fn queue_timing(&mut self, waiter: Waiter, key: RequestKey, answer_slots: usize) {
        let Some(timing) = self.timings.finish(key, self.now) else { return };
        let ring = self.replies.get_mut(usize::from(waiter.ingress));
        if !ring.is_some_and(|ring| ring.has_room(answer_slots + 1)) {
            // The answer needs the space.
            self.metrics.timings_dropped.add(1);
            return;
        }
        self.reply(waiter, self.instance, 0, |body| {
            let fits = timing.put(body);
            debug_assert!(fits.is_ok(), "a TIMING fits every slot");
        });
    }

    /// Shows output to the simulator, if that runs this server.
    #[inline(always)]
    fn tap_output(&mut self, output: impl FnOnce(&mut dyn Tap)) {
        if let Some(tap) = &mut self.tap {
            std::hint::cold_path();
            output(tap.as_mut());
        }
    }

    /// Lets a delivered entry take time, in a test or in the simulator.
    #[cold]
    #[inline(never)]
    fn slow_down(&mut self, stream: StreamId, ts: Timestamp) {
        if let Some(tap) = &mut self.tap {
            // Simulated time does not pass by spinning. The simulator is shown the entry instead, and decides whether
            // the turn's time budget allows another one.
            tap.merged(stream, ts);
            self.slice.overrule(|delivered| tap.goes_on(delivered));
            return;
        }
        let until = clock::monotonic().plus(self.slow);
        while clock::monotonic() < until {
            std::hint::spin_loop();
        }
    }

    /// Encodes one message into the ring to the waiter's ingress. If the ring is full, the message is dropped and
    /// counted, and the client retries.
    #[inline(always)]
    pub(super) fn reply(
        &mut self,
        waiter: Waiter,
        instance: Instance,
        grant: u16,
        write: impl FnOnce(&mut BodyWriter<'_>),
    ) {
        let Some(replies) = self.replies.get_mut(usize::from(waiter.ingress)) else { return };
        let pushed = replies.push_with(
            #[inline(always)]
            |slot| {
                slot.reply = waiter.reply;
                slot.instance = instance;
                slot.grant = grant;
                slot.at = self.now;
                let mut body = BodyWriter::new(&mut slot.bytes[..REPLY_MAX]);
                write(&mut body);
                slot.len = body.len();
                slot.count = 1;
            },
        );
        if pushed.is_err() {
            self.metrics.answer_dropped.add(1);
        }
    }

    /// Encodes `count` answers, from `answer` on, into the ring to the waiter's ingress, and counts those that do not
    /// fit. Each answer alone would take `answer_slots` slots.
    #[inline(always)]
    pub(super) fn queue_answers(&mut self, waiter: Waiter, answer: &Answer<'_>, count: u32, answer_slots: usize) {
        let Some(replies) = self.replies.get_mut(usize::from(waiter.ingress)) else { return };
        // Queue the whole answer or nothing: a client that gets only a part requests all of it again.
        let mut has_room = replies.has_room(answer_slots);
        // Answers share a message only if each takes one slot. Such an answer fits any datagram, so ingress can split
        // the message between any two.
        let is_run = count > 1 && answer.standing == Finality::Certain && answer_slots == 1;
        let shares_message = is_run && waiter.reply.extras.reads_answer_runs();
        let readers = Some(self.guard.rights.to(Right::Read))
            .filter(|readers| answer.depth > 0 && !readers.names(answer.key.principal, None));
        let mut next = RunPosition { answer: 0, part: 0 };
        while has_room && next.answer < count {
            let pushed = replies.push_with(
                #[inline(always)]
                |slot| {
                    slot.reply = waiter.reply;
                    slot.instance = answer.instance;
                    slot.grant = answer.grant;
                    slot.at = self.now;
                    if shares_message {
                        next.answer += put_answer_run(slot, &answer.later(next.answer), readers, count - next.answer);
                    } else {
                        next = put_answers(slot, answer, readers, next, count);
                    }
                },
            );
            has_room = pushed.is_ok();
        }
        if !has_room {
            self.metrics.answer_dropped.add((count - next.answer).into());
        }
    }

    /// Tells a second process of a running server that it is excluded. Normal replies go to the first process, so the
    /// second would hear nothing and suspect the network. At most once per turn, because a recorded datagram can be
    /// replayed from any address.
    #[inline(never)]
    pub(super) fn send_exclusion(&mut self, me: Sender, server: ServerId, socket: SocketId, from: SocketAddr) {
        if self.to_unknown.is_some() || self.peers.get(server.index()).copied().flatten() == Some(from) {
            return;
        }
        self.to_unknown = Some(Redirect { index: self.waiting.len(), socket, to: from });
        let mut bytes = [0; HEAD_LEN + SettingsMismatch::LEN];
        let mut body = BodyWriter::new(&mut bytes);
        let fits = SettingsMismatch { mine: 0, yours: 0, index: SettingsMismatch::SECOND }.put(&mut body);
        debug_assert!(fits.is_ok(), "the memory is of its size");
        self.datagram(To::One(server), me, &bytes);
    }
}
