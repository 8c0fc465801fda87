//! R-DELIVER: the total order is the merge of the streams by (timestamp, server).
//!
//! **Terms.** A *row* is a stream's index in the log. A stream's *head* is its first undelivered entry. A *run* is a
//! series of entries with consecutive timestamps: a full entry, also called its head, and a *tail* of entries in a
//! shorter form.
//!
//! **Why it is right.** An entry is delivered when every open stream has promised past it, so nothing smaller can
//! follow, and when it is decided, so no crash of a minority can lose it. Both together are one round trip.
//! **Why by frames.** Neither promises nor acknowledgements change during delivery. So the rule is applied in full to
//! one entry, and each run behind it in its frame needs one comparison (`last_deliverable`).
//! **Invariants**, asserted in release: delivered timestamps rise strictly by (ts, server).
//! It stops at the first entry that may not be delivered, and when [`Outbox::goes_on`] says so.
//! **R-MEMORY.** It also stops at an entry for which the ledger has to grow, while the host lacks that memory.
//!
//! **Budget**: 1,600 instructions an entry for merge and ledger at three servers (`bench/budget.rs`).
use ordain_types::prefetch::prefetch_bytes;
use ordain_types::{Cause, OrderNo, Refusal, ServerId, SessionId, Span, StreamId, Timestamp, mutate};
use ordain_wire::command::LeadingPiece;
use ordain_wire::data::voting;
use ordain_wire::frame::{ENTRY_HEAD_LEN, Entries, EntryView, FRAME_HEAD_LEN, Tail, TailEntry};

use super::blocked::{Blocked, Delivery};
use super::merge::Merge;
use crate::interface::events::{Event, SnapshotReason};
use crate::interface::io::{Now, Outbox, Refused};
use crate::ledger::{DetailedOutcome, Format, Ledger, Why};
use crate::replica::Replica;
use crate::requests::admission::count_refusal;
use crate::requests::answer::{Answer, Finality};
use crate::requests::control;
use crate::requests::deadline_mode::Prediction;
use crate::requests::in_flight::AnswerState;
use crate::requests::other_senders::place_for_reader;
use crate::state_transfer::receiver::Shortage;

/// How the delivery of one frame has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FrameDelivery {
    /// The turn's time is up, or memory is short.
    Interrupted,
    /// All entries up to the given timestamp are delivered.
    Done,
}

/// What the runs of one frame share.
#[derive(Clone, Copy)]
struct Origin {
    stream: StreamId,
    format: Format,
    /// Their requests are in flight at this server, which must answer them.
    must_answer: bool,
}

/// The entries of a frame that may be delivered: the one at `first_offset`, and those after it up to `through_ts`.
#[derive(Clone, Copy)]
struct Deliverable<'a> {
    frame: &'a [u8],
    first_offset: usize,
    through_ts: Timestamp,
}

/// How far delivery has come in a frame.
struct FrameProgress {
    outcome: FrameDelivery,
    /// How many entries were delivered, and how many of those were in the tails of runs.
    entry_count: u32,
    entries_in_tails: usize,
    /// Where in the frame the first undelivered entry begins.
    next_offset: usize,
}

/// The length that `bytes` of entries would have if those in tails were written in full. Flow control counts that.
#[inline(always)]
fn len_without_runs(bytes: usize, entries_in_tails: usize) -> usize {
    bytes + entries_in_tails * (ENTRY_HEAD_LEN - TailEntry::FIXED_LEN)
}

impl<W: Copy> Replica<W> {
    #[inline(always)]
    pub(crate) fn merge(&self) -> Merge<'_> {
        Merge {
            settings: &self.settings,
            streams: &self.streams,
            acks: &self.state.acks,
            hlc: &self.hlc,
            change: &self.state.change,
        }
    }

    /// What the order waits for now.
    #[must_use]
    pub fn blocked(&self) -> Blocked {
        if let Some(row) = self.merge().row_missing_frames() {
            return Blocked::Lacking { row };
        }
        self.streams.smallest().map_or(Blocked::Nothing, |(row, ts)| self.merge().blocked_at(row, ts))
    }

    /// Delivers entries (R-DELIVER) until one is blocked or the caller ends the turn. Peers wait for this server's
    /// headers, so a backlog must not prolong the turn.
    pub(crate) fn deliver(&mut self, now: Now, out: &mut impl Outbox<W>) -> Delivery {
        assert!(self.streams.is_frame_closed(), "stamped entries must be in the stream before the merge looks at it");
        if self.merge().row_missing_frames().is_some() || self.awaits_first_snapshot() {
            return Delivery::Waiting;
        }
        let promised_ts = self.merge().promises().min().unwrap_or(Timestamp::new(u64::MAX));
        let mut entries_in_turn = 0;
        while let Some((row, ts)) = self.streams.smallest() {
            // The first test is a shortcut for the second, which states the rule in full.
            let is_deliverable = ts <= promised_ts && self.merge().is_decided(row, self.streams[row].head_frame());
            if !is_deliverable && !self.merge().blocked_at(row, ts).is_deliverable() {
                return Delivery::Waiting;
            }
            if !out.goes_on(entries_in_turn) {
                return self.on_delivery_interrupted(now, out);
            }
            let through_ts = self.merge().last_deliverable(row, promised_ts);
            if self.deliver_frame(now, row, through_ts, &mut entries_in_turn, out) == FrameDelivery::Interrupted {
                return self.on_delivery_interrupted(now, out);
            }
            // The next frame of this closed stream is missing, and may hold the smallest entry of all (S39).
            if !self.streams.is_open(row) && self.merge().row_missing_frames() == Some(row) {
                return Delivery::Waiting;
            }
        }
        Delivery::Waiting
    }

    /// Replays a journal: delivers again the entries up to and including `last`, which an earlier process of this
    /// server had delivered. Entries are ordered by timestamp, and then by server.
    pub(crate) fn deliver_through(&mut self, now: Now, last: (Timestamp, ServerId), out: &mut impl Outbox<W>) {
        let (last_ts, _) = last;
        let before_last = Timestamp::new(last_ts.get().saturating_sub(1));
        while let Some((row, ts)) = self.streams.smallest()
            && (ts, self.streams[row].id.server) <= last
        {
            // `deliver_frame` delivers the stream's first entry whatever the bound, which limits only the entries after
            // it. So each entry at `last_ts` takes a pass of its own, and the loop's condition checks its server.
            let through_ts = self.merge().last_deliverable(row, before_last);
            // A replay has no turns to keep short, so the count is not carried over.
            let mut entries_in_turn = 0;
            if self.deliver_frame(now, row, through_ts, &mut entries_in_turn, out) == FrameDelivery::Interrupted {
                return;
            }
        }
    }

    /// Delivers the head of `row`, which must be deliverable, and the following entries of its frame up to
    /// `through_ts`. Answers this server's requests among them, and adds the count of all to `entries_in_turn`. Stops
    /// early if the turn's time is up or memory is short; the stream then goes on with the first entry that is left.
    #[inline(never)]
    fn deliver_frame(
        &mut self,
        now: Now,
        row: usize,
        through_ts: Timestamp,
        entries_in_turn: &mut u32,
        out: &mut impl Outbox<W>,
    ) -> FrameDelivery {
        let stream = &self.streams[row];
        let Some((held, first_offset)) = stream.head_position() else {
            panic!("stream {} lost its undelivered frame {}", stream.id, stream.head_frame());
        };
        let id = stream.id;
        let first_ts = stream.head().unwrap_or_default();
        // The bytes are moved out of the ring, so that `self` can change while they are read. Both exits put them back.
        let ring_bytes = self.streams[row].store.lend();
        let frame = ring_bytes.get(held.range()).unwrap_or_default();
        if first_offset == FRAME_HEAD_LEN {
            // Nothing of this frame is delivered yet.
            self.prefetch_for_frame(row, frame, &ring_bytes);
        }
        let format = Format::of(frame);
        let timing = self.timing(now, held.arrival(), id.server == self.settings.me);
        // Not every entry of this server has a waiting client: it may be from before a restart or a snapshot.
        let must_answer = self.streams.is_awaited(id, first_ts);
        if must_answer {
            self.report_if_stamped_ahead(now, first_ts, timing.held, out);
        }
        let origin = Origin { stream: id, format, must_answer };

        // `note_delivered` asserts that the order rises, so it runs before any client is answered. Timestamps rise
        // within a frame, so only the first and the last entry are noted.
        let position_before = self.streams.last_delivered();
        self.streams.note_delivered((first_ts, id.server));
        let deliverable = Deliverable { frame, first_offset, through_ts };
        let Some(progress) = self.deliver_entries(now, origin, deliverable, entries_in_turn, out) else {
            // The first entry lacks memory, so it was not delivered after all.
            self.streams[row].store.take_back(ring_bytes);
            self.streams.undo_delivered(position_before);
            return FrameDelivery::Interrupted;
        };
        self.streams[row].store.take_back(ring_bytes);

        let FrameProgress { outcome, entry_count, entries_in_tails, next_offset } = progress;
        if entry_count > 1 {
            // The ledger's time is the timestamp of the entry that was delivered last.
            self.streams.note_delivered((self.ledger.time(), id.server));
        }
        if !must_answer {
            // Flow control has counted the requests in flight here since their admission. It learns of others only now.
            self.flow.on_peer_entries(entry_count, len_without_runs(next_offset - first_offset, entries_in_tails));
        }
        self.count_completions(now, first_ts, entry_count, &timing);
        self.streams[row].advance(next_offset);
        outcome
    }

    /// Delivers entries run by run, until all are delivered, the turn's time is up, or memory is short. Adds their
    /// count to `entries_in_turn`. Returns `None` if there is no memory even for the first entry.
    #[inline(always)]
    fn deliver_entries(
        &mut self,
        now: Now,
        origin: Origin,
        deliverable: Deliverable<'_>,
        entries_in_turn: &mut u32,
        out: &mut impl Outbox<W>,
    ) -> Option<FrameProgress> {
        let Deliverable { frame, first_offset, through_ts } = deliverable;
        let id = origin.stream;
        let mut entries = Entries::from(frame, first_offset);
        let mut entries_in_tails = 0;
        // `entries_in_turn` keeps its old value until after the loop, so the difference is what this call delivers.
        let mut turn_total = *entries_in_turn;
        let outcome = loop {
            let entry_offset = entries.offset();
            let retry_token = entries.since();
            let Some((entry, data)) = entries.next_with_data() else { panic!("stream {id} lost an undelivered entry") };
            if self.may_allocate_for(&entry, data) && !self.request_memory_for(now, &entry, data, out) {
                let is_first_entry = turn_total == *entries_in_turn;
                if is_first_entry {
                    return None;
                }
                // Step back, so that the stream goes on with this entry.
                entries = Entries::from(frame, entry_offset);
                break FrameDelivery::Interrupted;
            }
            // R-ONCE: the ledger needs the entry's retry token, if it has one, before the entry itself.
            self.ledger.expect(retry_token);
            // `entries` has moved past `entry`, so this asks whether the following entry continues its run.
            let has_tail = entries.is_in_tail();
            if has_tail {
                // As much of the tail as the limits allow is delivered together with the entry.
                let mut tail = entries.tail();
                tail.limit(out.tail_max(turn_total));
                self.limit_tail(&entry, &mut tail, through_ts, origin.must_answer);
                let tail_len = self.deliver_run(origin, &entry, data, Some(&mut tail), out);
                entries.catch_up(&tail);
                turn_total += tail_len;
                entries_in_tails += tail_len as usize;
            } else if !data.is_empty() && EntryView::is_continuation_at(frame, entry_offset) {
                self.deliver_continuation(origin, &entry, data, out);
            } else {
                self.deliver_run(origin, &entry, data, None, out);
            }
            turn_total += 1;
            if entries.next_ts().is_none_or(|ts| ts > through_ts) {
                break FrameDelivery::Done;
            }
            if !out.goes_on(turn_total) {
                break FrameDelivery::Interrupted;
            }
        };
        let entry_count = turn_total - *entries_in_turn;
        *entries_in_turn = turn_total;
        Some(FrameProgress { outcome, entry_count, entries_in_tails, next_offset: entries.offset() })
    }

    /// Prefetches what the delivery of `frame`, the head frame of `row`, and of the next ones will read.
    #[inline(always)]
    fn prefetch_for_frame(&mut self, row: usize, frame: &[u8], ring_bytes: &[u8]) {
        self.ledger.warm_frame(frame);
        let stream = &self.streams[row];
        if let Some(next) = stream.store.held(stream.head_frame().next()) {
            let next_frame = ring_bytes.get(next.range()).unwrap_or_default();
            self.ledger.warm_later_frame(next_frame);
            // This loads the bytes behind the next frame, where the one after it probably lies.
            prefetch_bytes(next_frame, next_frame.len(), next_frame.len());
        }
    }

    /// Own timestamps that run ahead of the clock do not show an entry's age, so `out` is told their lead.
    #[inline(always)]
    fn report_if_stamped_ahead(&self, now: Now, first_ts: Timestamp, held_for: Span, out: &mut impl Outbox<W>) {
        if first_ts > now.clock || self.is_paced() {
            core::hint::cold_path();
            out.stamped_ahead(first_ts.plus(held_for).since(now.clock));
        }
    }

    /// R-MEMORY: whether the ledger may have to grow for this entry.
    #[inline(always)]
    fn may_allocate_for(&self, entry: &EntryView<'_>, data: &[u8]) -> bool {
        let is_control = entry.participants.is_empty();
        is_control || (!data.is_empty() && (self.ledger.may_grow_for_data() || voting::may_give_role(data)))
    }

    /// R-RUN: splits a run after the timestamp `end`, and wherever its entries need care one by one.
    #[inline(always)]
    fn limit_tail(&self, head: &EntryView<'_>, tail: &mut Tail<'_>, end: Timestamp, must_answer: bool) {
        // A run's timestamps are consecutive, so their difference is a count: from 100 to 103, the tail has 3.
        let count = usize::try_from(end.since(head.ts).get()).unwrap_or(usize::MAX);
        mutate!(DeliverWholeRuns in self.settings.mutation() => let count = usize::MAX);
        tail.limit(count);
        if self.deadline_mode.has_predictions() {
            // Each entry is compared with its provisional answer (R-CONFIRM), so the run is split.
            tail.limit(0);
        }
        if must_answer {
            // This only prefetches the requests that the run is about to answer.
            self.in_flight.warm_oldest();
            // Answers are read from the records after the run, so the run must not push its own out of the ledger.
            self.ledger.limit_to_retention(head, tail);
        }
    }

    /// Delivers an entry and what the ledger takes of its tail, and answers them. Returns how many it took of the tail.
    #[inline(always)]
    #[expect(clippy::cast_possible_truncation, reason = "a run is short")]
    fn deliver_run<'a>(
        &mut self,
        mut origin: Origin,
        head: &EntryView<'a>,
        data: &'a [u8],
        tail: Option<&mut Tail<'a>>,
        out: &mut impl Outbox<W>,
    ) -> u32 {
        let order_before = self.ledger.last_order();
        let has_tail = tail.is_some();
        let last_verdict = if head.participants.is_empty() {
            control::deliver(&mut self.ledger, &mut self.commands.barriers, &mut self.counters, head, data, out);
            // A leading piece has no place in the in-flight table. Its continuation stands for the request (R-LONG).
            origin.must_answer &= LeadingPiece::of(head).is_none();
            None
        } else {
            Some(self.ledger.deliver_run(head, data, tail, origin.format))
        };
        // The timestamps of a run are consecutive, so the ledger's time shows how far it has come.
        let tail_len = if has_tail { self.ledger.time().since(head.ts).get() as u32 } else { 0 };
        self.report_run(origin, head, order_before, tail_len, last_verdict, out);
        tail_len
    }

    /// R-LONG: delivers the transaction that has the last piece of long data, and answers it.
    #[inline(never)]
    fn deliver_continuation(
        &mut self,
        origin: Origin,
        entry: &EntryView<'_>,
        last_piece: &[u8],
        out: &mut impl Outbox<W>,
    ) {
        let order_before = self.ledger.last_order();
        let verdict = self.ledger.deliver_continuation(origin.stream.server, entry, last_piece, origin.format);
        let tail_len = 0;
        self.report_run(origin, entry, order_before, tail_len, Some(verdict), out);
    }

    /// Tells `out` and the clients of a run that the ledger has just taken. `order_before` was its last number before.
    #[inline(always)]
    fn report_run(
        &mut self,
        origin: Origin,
        head: &EntryView<'_>,
        order_before: OrderNo,
        tail_len: u32,
        last_verdict: Option<DetailedOutcome>,
        out: &mut impl Outbox<W>,
    ) {
        let prediction =
            self.deadline_mode.settle(head, origin.stream.server, last_verdict, &mut self.streams, &mut self.counters);

        out.merged(origin.stream, head.ts);
        if tail_len > 0 {
            out.merged_tail(origin.stream, head.ts, tail_len);
        }
        for previous_order in order_before.get()..self.ledger.last_order().get() {
            out.delivered(OrderNo::new(previous_order + 1), &self.ledger);
        }
        out.delivered_run(&self.ledger);
        if origin.must_answer {
            self.finish_own_run(head.request.get(), order_before, tail_len, last_verdict, prediction, out);
        }
    }

    /// Answers a run of `tail_len + 1` requests of this server. The ledger ends a run at an entry that gets no new
    /// number, so the first `tail_len` have the numbers that follow `order_before`, and the last has `last_verdict`.
    #[inline(always)]
    fn finish_own_run(
        &mut self,
        first_request: u64,
        order_before: OrderNo,
        tail_len: u32,
        last_verdict: Option<DetailedOutcome>,
        prediction: Prediction,
        out: &mut impl Outbox<W>,
    ) {
        if tail_len > 0 {
            self.ledger.warm_answers(OrderNo::new(order_before.get() + 1));
        }
        // One pass is enough, unless a retry has split the run in the in-flight table.
        let mut finished_count = 0;
        while finished_count < tail_len {
            let request = first_request + u64::from(finished_count);
            let verdict = DetailedOutcome::Numbered(OrderNo::new(order_before.get() + 1 + u64::from(finished_count)));
            // If the last request has a new number too, it may be answered together with the others.
            let is_last_numbered = matches!(last_verdict, Some(DetailedOutcome::Numbered(_)));
            let numbered_left = tail_len + u32::from(is_last_numbered) - finished_count;
            // Tails are delivered only while there are no predictions, so there is none to confirm.
            finished_count += self.finish_own(request, Some(verdict), numbered_left, Prediction::Unconfirmed, out);
        }
        // The last request remains, unless it was answered with those before it.
        if finished_count == tail_len {
            self.finish_own(first_request + u64::from(tail_len), last_verdict, 1, prediction, out);
        }
    }

    /// R-MEMORY: asks the host for what the ledger allocates for this entry. Returns whether it may be delivered.
    #[cold]
    fn request_memory_for(&mut self, now: Now, entry: &EntryView<'_>, data: &[u8], out: &mut impl Outbox<W>) -> bool {
        if self.state.shortage.is_some_and(|shortage| now.local < shortage.ask_at) {
            return false;
        }
        let was_short = self.state.shortage.is_some();
        self.state.shortage = None;
        let bytes = self.ledger.growth_for_entry(entry, data);
        if bytes == 0 {
            return true;
        }
        if self.is_memory_granted(bytes, out) {
            // The overlay refers to the tables that are replaced.
            self.deadline_mode.discard(&mut self.streams);
            return true;
        }
        if !was_short {
            out.event(Event::LacksMemory { bytes });
        }
        self.state.shortage = Some(Shortage::new(now.local, bytes));
        false
    }

    fn is_memory_granted(&self, bytes: usize, out: &mut impl Outbox<W>) -> bool {
        mutate!(AllocateUnasked in self.settings.mutation() => return true);
        out.has_memory(bytes)
    }

    /// Tells a lack of time from a lack of memory, and acts on the latter.
    #[cold]
    fn on_delivery_interrupted(&mut self, now: Now, out: &mut impl Outbox<W>) -> Delivery {
        let Some(Shortage { bytes, .. }) = self.state.shortage else { return Delivery::OutOfTime };
        // The memory may never come. A peer's snapshot may lead past the entry, to lower limits.
        if self.snapshot_receiver.may_begin(now.local) {
            self.catch_up_by_snapshot(now, SnapshotReason::NoMemory { bytes }, self.quorum.peers(), out);
            self.snapshot_receiver.on_no_memory(now.local, bytes);
        }
        Delivery::Waiting
    }

    /// Ends the oldest request in flight, whose entry has just been delivered, and more of its run that got the next
    /// numbers, up to `most` in all. Answers their client, and returns how many they were. One with a provisional
    /// answer gets a confirmation or a correction.
    #[inline(never)]
    fn finish_own(
        &mut self,
        request: u64,
        verdict: Option<DetailedOutcome>,
        most: u32,
        prediction: Prediction,
        out: &mut impl Outbox<W>,
    ) -> u32 {
        let instance = self.instance();
        let Some((waiting, count)) = self.in_flight.pop_run(most) else {
            panic!("own entry of request {request} is missing from the in-flight table");
        };
        let key = waiting.key;
        assert_eq!(key.request.get(), request, "own entries and requests in flight are out of step");
        self.flow.complete_many(waiting.share, count);
        // A control entry has no client and no verdict.
        let (Some(waiter), Some(verdict)) = (waiting.waiter, verdict) else { return count };
        let was_provisional = waiting.told == AnswerState::Provisionally;
        let depth = waiting.depth;
        let share = waiting.share;
        let (tx, body) = (waiting.tx, waiting.body);
        if was_provisional {
            if prediction == Prediction::Confirmed {
                self.counters.confirmed += 1;
                out.confirm(waiter, &key);
                return count;
            }
            // R-CONFIRM: the provisional answer was wrong, and the answer or the refusal below corrects it.
            self.counters.corrected += 1;
            mutate!(WithholdCorrections in self.settings.mutation() => return count);
        }
        let verdict = match verdict {
            DetailedOutcome::Refused(why) => {
                place_for_reader(&self.ledger, why, key, tx, body, out).map_or(verdict, DetailedOutcome::Repeated)
            }
            placed => placed,
        };
        match verdict {
            DetailedOutcome::Numbered(order) | DetailedOutcome::Repeated(order) => {
                let standing = if was_provisional { Finality::Corrected } else { Finality::Certain };
                let ledger = &self.ledger;
                let grant = self.flow.credit(share);
                let first = Answer { key, order, depth, instance, standing, grant, ledger, overlay: None };
                out.answer_run(waiter, &first, count);
                if !was_provisional {
                    self.counters.answered += u64::from(count);
                }
            }
            DetailedOutcome::Refused(why) => {
                if let Why::Plain(refusal) = why {
                    self.state.participant_expiry.on_refusal(refusal);
                }
                count_refusal(&mut self.counters, why);
                let retry_after = retry_after(&self.ledger, why, key.session);
                let refused = Refused::new(key, why, retry_after, self.flow.credit(share));
                out.refuse(waiter, &self.explain_lateness(refused, tx, why == Why::TokenTooOld));
            }
        }
        count
    }
}

/// When a request that the ledger has refused may be sent again; `None` if the refusal is final.
fn retry_after(ledger: &Ledger, why: Why, session: SessionId) -> Option<Span> {
    // A session that was created after the ledger's time is only unknown so far, unless it has been ended.
    let is_early = || session.created > ledger.time() && !ledger.has_ended(session);
    match why {
        // A backlog or the session table may have room later, and a session from the future becomes valid.
        Why::NoRoomYet { retry_after_ms } => Some(Span::millis(retry_after_ms.into())),
        Why::Plain(Refusal::SessionsFull) => Some(Span::secs(1)),
        Why::Plain(Refusal::SessionUnknown) if is_early() => Some(Span::secs(1)),
        // A request that has left the window may have been numbered. One that is out of turn is taken once its
        // predecessor has a place.
        Why::Plain(Refusal::WindowExceeded) | Why::TokenTooOld | Why::Cause(Cause::OutOfTurn) => Some(Span::default()),
        _ => None,
    }
}
