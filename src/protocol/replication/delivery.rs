//! R-DELIVER: the total order is the merge of the streams by (timestamp, server).
//!
//! **Why it is right.** An entry is delivered when every open stream has promised past it, so nothing smaller can
//! follow, and when it is decided, so no crash of a minority can lose it. Both together are one round trip.
//! **Why in runs.** Neither promises nor acknowledgements change during delivery. So the rule is applied in full to one
//! entry, and those behind it in its frame need one comparison each (`run_end`).
//! **Invariants**, asserted in release: delivered timestamps rise strictly by (ts, server).
//! It stops at the first entry that may not be delivered, and when [`Outbox::goes_on`] says so.
//! **R-MEMORY.** It also stops at an entry for which the ledger has to grow, while the host lacks that memory.
//!
//! **Budget**: 2,250 instructions an entry for merge and ledger at three servers (`bench/budget.rs`).
use ordain_types::{Cause, FrameNo, OrderNo, Refusal, RequestNo, ServerId, Span, Timestamp};
use ordain_wire::command::required_by;
use ordain_wire::frame::{Entries, EntryView, FRAME_HEAD_LEN, Purpose, Since, id_share};

use super::blocked::Blocked;
use crate::ledger::{Command, Ledger, Limits, Outcome};
use crate::replica::Replica;
use crate::replica::events::{Event, SnapshotReason};
use crate::replica::io::{Now, Outbox, Refused};
use crate::replica::mutations::RemovedRule;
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

    /// Up to this timestamp, the entries of `row` precede those of all other streams, and none of `limits`.
    #[inline]
    fn run_end(&self, row: usize, limits: impl Iterator<Item = Timestamp>) -> Timestamp {
        let others = self.streams.live().iter().enumerate().filter(|(at, _)| *at != row);
        let before_heads =
            others.filter_map(|(_, stream)| Some(Timestamp::new(stream.head()?.get().saturating_sub(1))));
        limits.chain(before_heads).fold(Timestamp::new(u64::MAX), Timestamp::min)
    }

    /// R-DELIVER's two conditions for the entry `ts` at the head of `row`.
    fn blocked_at(&self, row: usize, ts: Timestamp) -> Blocked {
        let mutation = self.settings.plant;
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
        let mut delivered = 0;
        while let Some((row, ts)) = self.streams.smallest() {
            let Blocked::Head { unpromised: 0, undecided: false, .. } = self.blocked_at(row, ts) else { return true };
            if !out.goes_on(delivered)
                || !self.deliver_run(now, row, self.run_end(row, self.promises()), &mut delivered, out)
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
            if !self.deliver_run(now, row, self.run_end(row, [before].into_iter()), &mut 0, out) {
                return;
            }
        }
    }

    /// Delivers the head of `row`, which must satisfy R-DELIVER, and the following entries of its frame up to `end`.
    /// Returns false if the caller ends the turn first, or memory is short.
    #[inline(never)]
    fn deliver_run(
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
            self.ledger.warm(Entries::of(frame));
        }
        let share = id_share(frame);
        let timing = self.timing(now, held.came(), id.server == self.settings.me);
        let (mut entries, mut so_far, has_overlay) =
            (Entries::from(frame, first), *delivered, self.speculation.is_some());
        let is_own = self.streams.is_awaited(id, oldest);
        let previous = self.streams.last_delivered();
        // Timestamps rise within a frame, so the ends of a run stand for all of it.
        self.streams.note_delivered((oldest, id.server));
        let goes_on = loop {
            let since = Since::at(entries.rest(), 0);
            let Some((entry, data)) = entries.next_with_data() else { panic!("stream {id} lost an undelivered entry") };
            if (entry.participants.is_empty() || (!data.is_empty() && self.ledger.may_grow_for_data()))
                && !self.has_memory_for(now, &entry, data, out)
            {
                if so_far == *delivered {
                    self.streams[row].store.take_back(bytes);
                    self.streams.undo_delivered(previous);
                    return false;
                }
                entries = entries_after(frame, first, so_far - *delivered);
                break false;
            }
            self.ledger.expect(since);
            so_far += 1;
            // Control entries have no waiter, so their refusals are never sent.
            let outcome = if entry.participants.is_empty() {
                self.deliver_control(&entry, data, out)
            } else {
                self.ledger.deliver_data(&entry, share, data)
            };
            let (request, position) = (entry.request, (entry.ts, id.server));
            let predicted = has_overlay && self.was_predicted(position, outcome);
            if has_overlay && entry.purpose() == Purpose::Forget {
                // The overlay may have continued a sequence that is now forgotten.
                self.discard_speculation();
            }
            out.merged(id, position.0);
            if let Outcome::Numbered(order) = outcome {
                out.delivered(order, &self.ledger);
            }
            if is_own {
                self.finish_own(request, outcome, predicted, out);
            }
            if entries.next_ts().is_none_or(|ts| ts > end) {
                break true;
            }
            if !out.goes_on(so_far) {
                break false;
            }
        };
        let (count, offset) = (so_far - core::mem::replace(delivered, so_far), frame.len() - entries.rest().len());
        self.streams[row].store.take_back(bytes);
        if count > 1 {
            self.streams.note_delivered((self.ledger.time(), id.server));
        }
        if !is_own {
            self.flow.merged(count, offset - first);
        }
        self.count_completions(now, oldest, count, &timing);
        self.streams[row].advance(offset);
        goes_on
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
    pub(crate) fn deliver_control(&mut self, entry: &EntryView<'_>, data: &[u8], out: &mut impl Outbox<W>) -> Outcome {
        match entry.purpose() {
            Purpose::Order => unreachable!("it asks for a number"),
            Purpose::End => {
                self.ledger.end_session(entry.ts, entry.principal, entry.session);
                self.commands.barriers.on_session_end(entry.session);
                return Outcome::Refused(Refusal::SessionUnknown);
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
        Outcome::Refused(Refusal::Malformed)
    }

    /// Ends the oldest request in flight, whose entry has just been delivered, and answers its client. One with a
    /// provisional answer gets a confirmation if `predicted`, otherwise a correction.
    #[inline(never)]
    fn finish_own(&mut self, request: RequestNo, outcome: Outcome, predicted: bool, out: &mut impl Outbox<W>) {
        let instance = self.instance();
        let Some(waiting) = self.in_flight.pop_in_place() else {
            panic!("own entry of request {request} is missing from the in-flight table");
        };
        assert_eq!(waiting.key.request, request, "own entries and requests in flight are out of step");
        self.flow.leave(waiting.share);
        let Some(waiter) = waiting.waiter else { return };
        let was_provisional = waiting.told == AnswerState::Provisionally;
        if was_provisional && predicted {
            self.counters.confirmed += 1;
            return out.confirm(waiter, &waiting.key);
        }
        if was_provisional {
            self.counters.corrected += 1;
            if self.settings.omits(RemovedRule::WithholdCorrections) {
                return;
            }
        }
        match outcome {
            Outcome::Numbered(order) | Outcome::Repeated(order) => {
                let (key, depth) = (waiting.key, waiting.depth);
                let standing = if was_provisional { Standing::Corrected } else { Standing::Certain };
                let (ledger, grant) = (&self.ledger, self.flow.grant(waiting.share));
                out.answer(waiter, &Answer { key, order, depth, instance, standing, grant, ledger, overlay: None });
                self.counters.answered += u64::from(!was_provisional);
            }
            Outcome::Refused(why) => {
                let cause = self.ledger.cause(why);
                if cause.is_none() {
                    self.state.participant_expiry.on_refusal(why);
                }
                // Four refusals are not final: a full session table may have room later, a session from the future
                // becomes valid, a turn may come, and a request that has left the window may have been numbered.
                let session = waiting.key.session;
                let early = why == Refusal::SessionUnknown
                    && session.created > self.ledger.time()
                    && (!self.ledger.has_ended(session) || self.settings.omits(RemovedRule::RetryEndedSessions));
                let is_final = !matches!(why, Refusal::SessionsFull | Refusal::WindowExceeded)
                    && !early
                    && cause != Some(Cause::OutOfTurn);
                let retry_after = if why == Refusal::SessionsFull || early { Span::secs(1) } else { Span::default() };
                let (grant, detail) = (self.flow.grant(waiting.share), cause.map_or(0, Cause::detail));
                self.counters.count_refusal(why, detail);
                out.refuse(waiter, &Refused { key: waiting.key, why, detail, is_final, retry_after, grant });
            }
        }
    }
}

/// The entries of a frame from `offset` on, without the first `count`.
#[cold]
fn entries_after(frame: &[u8], offset: usize, count: u32) -> Entries<'_> {
    let mut entries = Entries::from(frame, offset);
    (0..count).for_each(|_| _ = entries.next_with_data());
    entries
}

/// Delivers an entry that forgets idle participants. Reports and returns how many they were.
#[cold]
fn forget_idle<W>(ledger: &mut Ledger, entry: &EntryView<'_>, out: &mut impl Outbox<W>) -> u64 {
    let count = ledger.forget_idle(entry.ts, OrderNo::new(entry.session.nonce));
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
