//! R-DELIVER: the total order is the merge of the streams by (timestamp, server).
//!
//! **Why it is right.** An entry is delivered when every open stream has promised past it, so nothing smaller can
//! follow, and when it is decided, so no crash of a minority can lose it. Both together are one round trip.
//! **Why by frames.** Neither promises nor acknowledgements change during delivery. So the rule is applied in full to one
//! entry, and each run behind it in its frame needs one comparison (`last_deliverable`).
//! **Invariants**, asserted in release: delivered timestamps rise strictly by (ts, server).
//! It stops at the first entry that may not be delivered, and when [`Outbox::goes_on`] says so.
//! **R-MEMORY.** It also stops at an entry for which the ledger has to grow, while the host lacks that memory.
//!
//! **Budget**: 1,600 instructions an entry for merge and ledger at three servers (`bench/budget.rs`).
use ordain_types::prefetch::prefetch_bytes;
use ordain_types::{Cause, FrameNo, OrderNo, Refusal, ServerId, SessionId, Span, StreamId, Timestamp};
use ordain_wire::command::{forgotten_through, required_by};
use ordain_wire::frame::{ENTRY_HEAD_LEN, Entries, EntryView, FRAME_HEAD_LEN, Purpose, Tail, TailEntry};

use super::blocked::Blocked;
use crate::interface::events::{Event, SnapshotReason};
use crate::interface::io::{Now, Outbox, Refused};
use crate::ledger::{Command, Format, Ledger, Limits, Verdict, Why};
use crate::mutations::RemovedRule;
use crate::replica::Replica;
use crate::requests::admission::NO_ROOM;
use crate::requests::answer::{Answer, Standing};
use crate::requests::in_flight::AnswerState;
use crate::state_transfer::receiver::MEMORY_EVERY;

impl<W: Copy> Replica<W> {
    /// A closed or carried stream whose next frame is not held.
    fn lacking_row(&self) -> Option<usize> {
        let skips = self.settings.omits(RemovedRule::DeliverPastLacking);
        let closed = self.streams.closed_rows();
        closed.filter(|_| !skips).find(|row| self.streams[*row].is_lacking())
    }

    /// What each open stream has promised, by row.
    fn promises(&self) -> impl Iterator<Item = Timestamp> {
        let open = self.streams.open().iter().enumerate();
        open.map(|(at, stream)| if Some(at) == self.streams.own_row() { self.hlc.last() } else { stream.promise() })
    }

    /// Up to this timestamp, the entries of `row` precede those of all other streams, and are not above `limit`.
    #[inline]
    fn last_deliverable(&self, row: usize, limit: Timestamp) -> Timestamp {
        let others = self.streams.live().iter().enumerate().filter(|(at, _)| *at != row);
        let before_heads =
            others.filter_map(|(_, stream)| Some(Timestamp::new(stream.head()?.get().saturating_sub(1))));
        before_heads.fold(limit, Timestamp::min)
    }

    /// R-DELIVER's two conditions for the entry `ts` at the head of `row`.
    fn blocked_at(&self, row: usize, ts: Timestamp) -> Blocked {
        let mutation = self.settings.mutation();
        let needed = if mutation.is(RemovedRule::DeliverWithEarlierPromise) {
            Timestamp::new(ts.get().saturating_sub(1))
        } else {
            ts
        };
        let mut unpromised = 0_u16;
        if !mutation.is(RemovedRule::DeliverWithoutPromise) {
            for (at, promise) in self.promises().enumerate() {
                if promise < needed {
                    unpromised |= 1 << at;
                }
            }
        }
        let undecided =
            !self.is_decided(row, self.streams[row].head_frame()) && !mutation.is(RemovedRule::DeliverUndecided);
        Blocked::Head { row, ts, unpromised, undecided }
    }

    /// Whether a majority is known to hold a frame. A closed stream is decided up to its end. So are the bases of the
    /// next configuration, which matters because servers that have installed it no longer acknowledge in this one.
    pub(crate) fn is_decided(&self, row: usize, frame: FrameNo) -> bool {
        !self.streams.is_open(row)
            || self.state.acks.as_ref().is_some_and(|acks| frame <= acks.decided(row))
            || frame <= self.next_base(row)
    }

    /// What the order waits for now.
    #[must_use]
    pub fn blocked(&self) -> Blocked {
        if let Some(row) = self.lacking_row() {
            return Blocked::Lacking { row };
        }
        self.streams.smallest().map_or(Blocked::Nothing, |(row, ts)| self.blocked_at(row, ts))
    }

    /// Applies R-DELIVER until an entry is blocked or the caller ends the turn. Peers wait for this server's headers,
    /// so a backlog must not prolong the turn. Returns false if more entries are deliverable.
    pub(crate) fn deliver(&mut self, now: Now, out: &mut impl Outbox<W>) -> bool {
        assert!(self.streams.is_frame_closed(), "stamped entries must be in the stream before the merge looks at it");
        if self.lacking_row().is_some() || self.is_taking() {
            return true;
        }
        let (mut delivered, promised) = (0, self.promises().min().unwrap_or(Timestamp::new(u64::MAX)));
        while let Some((row, ts)) = self.streams.smallest() {
            if ts > promised || !self.is_decided(row, self.streams[row].head_frame()) {
                let Blocked::Head { unpromised: 0, undecided: false, .. } = self.blocked_at(row, ts) else {
                    return true;
                };
            }
            if !out.goes_on(delivered)
                || !self.deliver_frame(now, row, self.last_deliverable(row, promised), &mut delivered, out)
            {
                return self.waits_for_memory(now, out);
            }
            // The next frame of this closed stream may be missing (S39).
            if !self.streams.is_open(row) && self.lacking_row() == Some(row) {
                return true;
            }
        }
        true
    }

    /// Delivers the entries up to `last` again, which a predecessor has delivered and journaled.
    pub(crate) fn deliver_through(&mut self, now: Now, last: (Timestamp, ServerId), out: &mut impl Outbox<W>) {
        let before = Timestamp::new(last.0.get().saturating_sub(1));
        while let Some((row, _)) =
            self.streams.smallest().filter(|(row, ts)| (*ts, self.streams[*row].id.server) <= last)
        {
            if !self.deliver_frame(now, row, self.last_deliverable(row, before), &mut 0, out) {
                return;
            }
        }
    }

    /// Delivers the head of `row`, which must satisfy R-DELIVER, and the following entries of its frame up to `end`.
    /// Returns false if the caller ends the turn first, or memory is short.
    #[inline(never)]
    fn deliver_frame(
        &mut self,
        now: Now,
        row: usize,
        end: Timestamp,
        delivered: &mut u32,
        out: &mut impl Outbox<W>,
    ) -> bool {
        let stream = &self.streams[row];
        let Some((held, first)) = stream.head_place() else {
            panic!("stream {} lost its undelivered frame {}", stream.id, stream.head_frame());
        };
        let (id, oldest) = (stream.id, stream.head().unwrap_or_default());
        let bytes = self.streams[row].store.lend();
        let frame = bytes.get(held.range()).unwrap_or_default();
        if first == FRAME_HEAD_LEN {
            self.ledger.warm_frame(frame);
            prefetch_bytes(frame, frame.len(), frame.len());
        }
        let (format, mut in_tails) = (Format::of(frame), 0);
        let timing = self.timing(now, held.came(), id.server == self.settings.me);
        let (mut entries, mut so_far) = (Entries::from(frame, first), *delivered);
        let is_own = self.streams.is_awaited(id, oldest);
        let previous = self.streams.last_delivered();
        // Timestamps rise within a frame, so the first and the last entry stand for all.
        self.streams.note_delivered((oldest, id.server));
        let goes_on = loop {
            let (at, since) = (entries.offset(), entries.since());
            let Some((entry, data)) = entries.next_with_data() else { panic!("stream {id} lost an undelivered entry") };
            if (entry.participants.is_empty() || (!data.is_empty() && self.ledger.may_grow_for_data()))
                && !self.has_memory_for(now, &entry, data, out)
            {
                if so_far == *delivered {
                    self.streams[row].store.take_back(bytes);
                    self.streams.undo_delivered(previous);
                    return false;
                }
                entries = Entries::from(frame, at);
                break false;
            }
            self.ledger.expect(since);
            if entries.is_in_tail() {
                let mut tail = entries.tail();
                tail.limit(out.tail_max(so_far));
                self.limit_tail(&entry, &mut tail, end, is_own);
                let more = self.deliver_run((id, format, is_own), &entry, data, Some(&mut tail), out);
                entries.catch_up(&tail);
                (so_far, in_tails) = (so_far + more, in_tails + more as usize);
            } else {
                self.deliver_run((id, format, is_own), &entry, data, None, out);
            }
            so_far += 1;
            if entries.next_ts().is_none_or(|ts| ts > end) {
                break true;
            }
            if !out.goes_on(so_far) {
                break false;
            }
        };
        let (count, offset) = (so_far - core::mem::replace(delivered, so_far), entries.offset());
        self.streams[row].store.take_back(bytes);
        if count > 1 {
            self.streams.note_delivered((self.ledger.time(), id.server));
        }
        if !is_own {
            self.flow.merged(count, offset - first + in_tails * (ENTRY_HEAD_LEN - TailEntry::FIXED_LEN));
        }
        self.count_completions(now, oldest, count, &timing);
        self.streams[row].advance(offset);
        goes_on
    }

    /// R-RUN: splits a run after the timestamp `end`, and wherever its entries need care one by one.
    #[inline(always)]
    fn limit_tail(&self, head: &EntryView<'_>, tail: &mut Tail<'_>, end: Timestamp, is_own: bool) {
        if !self.settings.omits(RemovedRule::DeliverWholeRuns) {
            tail.limit(usize::try_from(end.since(head.ts).get()).unwrap_or(usize::MAX));
        }
        if self.deadline_mode.has_predictions() {
            tail.limit(0);
        }
        if is_own {
            self.in_flight.warm_oldest();
            self.ledger.limit_to_retention(head, tail);
        }
    }

    /// Delivers an entry and what the ledger takes of its tail, and answers them. Returns how many it took of the tail.
    #[inline(always)]
    #[expect(clippy::cast_possible_truncation, reason = "a run is short")]
    fn deliver_run<'a>(
        &mut self,
        (stream, format, is_own): (StreamId, Format, bool),
        head: &EntryView<'a>,
        data: &'a [u8],
        tail: Option<&mut Tail<'a>>,
        out: &mut impl Outbox<W>,
    ) -> u32 {
        let (before, has_tail) = (self.ledger.last_order().get(), tail.is_some());
        let last = if head.participants.is_empty() {
            self.deliver_control(head, data, out);
            None
        } else {
            Some(self.ledger.deliver_run(head, data, tail, format))
        };
        let more = if has_tail { self.ledger.time().since(head.ts).get() as u32 } else { 0 };
        let predicted = self.was_predicted(head, stream.server, last);
        out.merged(stream, head.ts);
        if more > 0 {
            out.merged_tail(stream, head.ts, more);
        }
        (before..self.ledger.last_order().get()).for_each(|order| out.delivered(OrderNo::new(order + 1), &self.ledger));
        out.delivered_run(&self.ledger);
        if is_own && more > 0 {
            self.ledger.warm_answers(OrderNo::new(before + 1));
        }
        let mut done = 0;
        while is_own && done < more {
            let verdict = Some(Verdict::Numbered(OrderNo::new(before + 1 + u64::from(done))));
            let numbered = more + u32::from(matches!(last, Some(Verdict::Numbered(_)))) - done;
            done += self.finish_own(head.request.get() + u64::from(done), verdict, numbered, false, out);
        }
        if is_own && done == more {
            self.finish_own(head.request.get() + u64::from(more), last, 1, predicted, out);
        }
        more
    }

    /// R-MEMORY: whether the host has what the ledger allocates for this entry.
    #[cold]
    fn has_memory_for(&mut self, now: Now, entry: &EntryView<'_>, data: &[u8], out: &mut impl Outbox<W>) -> bool {
        if self.state.shortage.is_some_and(|(_, ask_at)| now.local < ask_at) {
            return false;
        }
        let (bytes, was_short) = (self.ledger.growth_for_entry(entry, data), self.state.shortage.take().is_some());
        if bytes == 0 {
            return true;
        }
        if self.settings.omits(RemovedRule::AllocateUnasked) || out.has_memory(bytes) {
            // The overlay refers to the tables that are replaced.
            self.discard_speculation();
            return true;
        }
        if !was_short {
            out.event(Event::LacksMemory { bytes });
        }
        self.state.shortage = Some((bytes, now.local.plus(MEMORY_EVERY)));
        false
    }

    /// Whether delivery waits for memory. A peer's snapshot may lead past the entry, to lower limits.
    #[cold]
    fn waits_for_memory(&mut self, now: Now, out: &mut impl Outbox<W>) -> bool {
        let Some((bytes, _)) = self.state.shortage else { return false };
        if self.snapshot_receiver.may_begin(now.local) {
            self.catch_up_by_snapshot(now, SnapshotReason::NoMemory { bytes }, self.quorum.peers(), out);
            self.snapshot_receiver.on_no_memory(now.local, bytes);
        }
        true
    }

    /// Delivers an entry that asks for no number.
    #[cold]
    pub(crate) fn deliver_control(&mut self, entry: &EntryView<'_>, data: &[u8], out: &mut impl Outbox<W>) {
        match entry.purpose() {
            Purpose::Order => unreachable!("it asks for a number"),
            Purpose::End => {
                self.ledger.end_session(entry.ts, entry.principal, entry.session);
                self.commands.barriers.on_session_end(entry.session);
            }
            Purpose::Forget => self.counters.ids_forgotten += forget_idle(&mut self.ledger, entry, out),
            Purpose::Limits => put_in_force(&mut self.ledger, entry, out),
            Purpose::Command if let Some(features) = required_by(entry.session) => {
                self.ledger.require(entry.ts, features)
            }
            Purpose::Command => {
                let before = self.ledger.data_limits();
                self.ledger.deliver_command(entry.ts, Command::of(entry, data));
                if let Some(limits) = self.ledger.data_limits().filter(|limits| Some(*limits) != before) {
                    out.event(Event::DataInForce { retain_data: limits.retain_data, backlog: limits.backlog });
                }
            }
        }
    }

    /// Ends the oldest request in flight, whose entry has just been delivered, and more of its run that got the next
    /// numbers, up to `most` in all. Answers their client, and returns how many they were. One with a provisional answer
    /// gets a confirmation if `predicted`, otherwise a correction.
    #[inline(never)]
    fn finish_own(
        &mut self,
        request: u64,
        verdict: Option<Verdict>,
        most: u32,
        predicted: bool,
        out: &mut impl Outbox<W>,
    ) -> u32 {
        let instance = self.instance();
        let Some((key, count, waiting)) = self.in_flight.pop_run(most) else {
            panic!("own entry of request {request} is missing from the in-flight table");
        };
        assert_eq!(key.request.get(), request, "own entries and requests in flight are out of step");
        self.flow.all_leave(waiting.share, count);
        // A control entry has neither.
        let (Some(waiter), Some(verdict)) = (waiting.waiter, verdict) else { return count };
        let was_provisional = waiting.told == AnswerState::Provisionally;
        let (depth, share) = (waiting.depth, waiting.share);
        if was_provisional && !self.needs_correction(&key, predicted, waiter, out) {
            return count;
        }
        match verdict {
            Verdict::Numbered(order) | Verdict::Repeated(order) => {
                let standing = if was_provisional { Standing::Corrected } else { Standing::Certain };
                let (ledger, grant) = (&self.ledger, self.flow.grant(share));
                let first = Answer { key, order, depth, instance, standing, grant, ledger, overlay: None };
                out.answer_run(waiter, &first, count);
                self.counters.answered += if was_provisional { 0 } else { count.into() };
            }
            Verdict::Refused(why) => {
                if let Why::Plain(refusal) = why {
                    self.state.participant_expiry.on_refusal(refusal);
                }
                self.counters.count_refusal(why);
                out.refuse(waiter, &Refused::new(key, why, self.retry_after(why, key.session), self.flow.grant(share)));
            }
        }
        count
    }

    /// When a request that the ledger has refused may be sent again; `None` if the refusal is final.
    fn retry_after(&self, why: Why, session: SessionId) -> Option<Span> {
        let is_early = || {
            session.created > self.ledger.time()
                && (!self.ledger.has_ended(session) || self.settings.omits(RemovedRule::RetryEndedSessions))
        };
        match why {
            // A backlog or the session table may have room later, and a session from the future becomes valid.
            Why::Plain(Refusal::Overloaded) => Some(NO_ROOM),
            Why::Plain(Refusal::SessionsFull) => Some(Span::secs(1)),
            Why::Plain(Refusal::SessionUnknown) if is_early() => Some(Span::secs(1)),
            // A request that has left the window may have been numbered, and a turn may come.
            Why::Plain(Refusal::WindowExceeded) | Why::Cause(Cause::OutOfTurn) => Some(Span::default()),
            _ => None,
        }
    }
}

/// Delivers an entry that forgets idle participants. Reports and returns how many they were.
#[cold]
fn forget_idle<W>(ledger: &mut Ledger, entry: &EntryView<'_>, out: &mut impl Outbox<W>) -> u64 {
    let count = ledger.forget_idle(entry.ts, forgotten_through(entry.session));
    if count > 0 {
        out.event(Event::IdsForgotten { count });
    }
    count
}

/// Delivers an entry that brings new limits, and reports those that change.
#[cold]
fn put_in_force<W>(ledger: &mut Ledger, entry: &EntryView<'_>, out: &mut impl Outbox<W>) {
    let before = ledger.limits().words();
    ledger.put_in_force(entry.ts, Limits::of_entry(entry));
    let now = ledger.limits().words();
    let changed = before.iter().zip(now).enumerate().filter(|(_, (before, now))| *before != now);
    changed.for_each(|(limit, (_, value))| out.event(Event::InForce { limit, value }));
}
