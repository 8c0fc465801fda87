//! This server's copy of one stream: its stored frames, its promise, its delivery position and its missing frames.
//!
//! **Why.** Frames are accepted without gaps, so one number says which frames a server holds. Acknowledgements,
//! promises and NACKs need only that number (R-ACCEPT, R-TAKE).
//! **Invariants**, asserted where the order depends on them: timestamps rise along the stream; the promise never
//! falls; truncation never drops an undelivered frame (R-DISCARD).
//! **Limits**: the sizes of its frame ring and its reorder buffer.
//! **Not here**: which streams there are (`configuration`), when an entry may be delivered (`replication::delivery`).
//!
//! **Budget**: 400 instructions an entry to check, hold and read frames at three servers (`bench/budget.rs`).
use ordain_types::{FrameNo, LocalTime, ServerId, Span, StreamId, Timestamp, mutate};
use ordain_wire::builder::FrameWriter;
use ordain_wire::frame::{EntryView, FRAME_HEAD_LEN, FrameView, LONG_FRAME_MAX};
use ordain_wire::peer::PULL_MAX;
use ordain_wire::snapshot::StreamRow;

use super::frame_ring::{FrameMeta, FrameRing};
pub use super::reorder_buffer::REORDER_MAX;
use super::reorder_buffer::ReorderBuffer;
use crate::failure_detector::deadline_misses::FrameArrival;
use crate::mutations::Mutation;
use crate::repair::selective_repeat::{Received, SelectiveRepeat};

/// The result of offering a frame to a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Acceptance {
    /// Stored, possibly along with early frames that waited for it.
    Accepted,
    /// Already held.
    Duplicate,
    /// A frame before it is missing: it waits, unacknowledged.
    Early,
    /// Undelivered frames fill the ring, or the reorder buffer is full. The frame will be pulled later.
    NoRoom,
    /// Its timestamps do not rise above what the stream holds: its author is defective.
    NotRising,
}

/// What comes next in a stream, when looking ahead of delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    /// An entry of this timestamp.
    Entry(Timestamp),
    /// A missing frame of a closed stream. It may hold the smallest entry of all.
    Lacking,
    /// Nothing, as far as is known here.
    Nothing,
}

/// Whether the position that a snapshot gives for a stream is possible.
pub(super) fn is_possible(position: &StreamRow) -> bool {
    /// No stream gets so long, and counting on from here cannot overflow.
    const LEN_MAX: u64 = 1 << 63;
    let end = position.fin.map_or(LEN_MAX, FrameNo::get);
    // Frames count from 1, and `next` is one past the end once all are delivered.
    end <= LEN_MAX && (1..=end + 1).contains(&position.next.get())
}

/// Where an entry begins: its frame, and its offset there.
type Position = (FrameNo, usize);

/// A promise that takes effect once the stream is held up to frame `last`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct DeferredPromise {
    last: FrameNo,
    promise: Timestamp,
}

/// One stream of the log.
#[derive(Debug)]
pub struct Stream {
    /// Its writer and the epoch that opened it.
    pub id: StreamId,
    /// Its frames.
    pub store: FrameRing,
    /// The frames up to this one are appended to the journal, or covered by its checkpoint.
    pub(crate) journaled: FrameNo,
    /// Where it ends, once a configuration has closed it.
    fin: Option<FrameNo>,
    /// For a closed own stream: the position of the next entry past the cut, which must be stamped again.
    pending: Position,
    /// Whether this holds a stream, as opposed to being a free slot.
    used: bool,
    pub(crate) repair: SelectiveRepeat,
    /// All its timestamps are above this one.
    ts0: Timestamp,
    /// Timestamp of the last frame that is delivered whole.
    done_ts: Timestamp,
    promise: Timestamp,
    deferred_promise: Option<DeferredPromise>,
    last_ts: Timestamp,
    /// The first undelivered entry: its frame, its offset there, and its timestamp if it is held.
    next: FrameNo,
    offset: usize,
    head: Option<Timestamp>,
    /// Entries up to here were executed speculatively, if that is past the head.
    speculated: Position,
    early: ReorderBuffer,
    /// The bytes that a long request has found no space for, at the writer; 0 once they are free.
    pub(super) wanted_bytes: usize,
    mutation: Mutation,
}

impl Stream {
    /// An empty stream whose timestamps will be above `ts0`, with `bytes` of room for frames of at most `frame_max`.
    #[must_use]
    pub fn new(id: StreamId, ts0: Timestamp, bytes: usize, frame_max: usize, mutation: Mutation) -> Self {
        Self {
            id,
            store: FrameRing::new(bytes),
            journaled: FrameNo::default(),
            fin: None,
            pending: (FrameNo::default(), FRAME_HEAD_LEN),
            used: false,
            repair: SelectiveRepeat::default(),
            ts0,
            done_ts: ts0,
            promise: ts0,
            deferred_promise: None,
            last_ts: ts0,
            next: FrameNo::new(1),
            offset: 0,
            head: None,
            speculated: (FrameNo::default(), 0),
            early: ReorderBuffer::new(bytes, frame_max),
            wanted_bytes: 0,
            mutation,
        }
    }

    /// The number of bytes that `new` allocates.
    #[must_use]
    pub fn memory(bytes: usize, frame_max: usize) -> usize {
        FrameRing::memory(bytes) + ReorderBuffer::memory(bytes, frame_max)
    }

    /// Reuses the memory of a finished stream for a new one.
    ///
    /// # Panics
    /// If the previous stream is not finished: its entries would be lost.
    pub fn begin(&mut self, id: StreamId, ts0: Timestamp) {
        assert!(self.is_over(), "stream {} is not over", self.id);
        self.store.clear();
        self.early.clear();
        self.wanted_bytes = 0;
        self.id = id;
        self.journaled = FrameNo::default();
        self.fin = None;
        self.pending = (FrameNo::default(), FRAME_HEAD_LEN);
        self.used = true;
        self.repair = SelectiveRepeat::default();
        self.ts0 = ts0;
        self.done_ts = ts0;
        self.promise = ts0;
        self.last_ts = ts0;
        self.deferred_promise = None;
        self.next = FrameNo::new(1);
        self.offset = 0;
        self.head = None;
        self.clear_predictions();
    }

    /// Starts a stream in unused memory, at the position given by a snapshot. Returns `None` if that position is
    /// impossible.
    pub fn begin_at(&mut self, position: &StreamRow) -> Option<()> {
        if self.used || !is_possible(position) {
            return None;
        }
        self.begin(position.stream, position.ts0);
        // It may be this server's own, opened and closed in epochs that it skips.
        if let Some(fin) = position.fin {
            let may_be_own = true;
            self.end_at(fin, may_be_own);
        }
        self.skip_to(position, LocalTime::default());
        Some(())
    }

    /// R-SNAP: moves the delivery position forward to a snapshot's. Frames that are held beyond it stay, because they
    /// may have been acknowledged (S25).
    pub(crate) fn skip_to(&mut self, position: &StreamRow, now: LocalTime) {
        let covers_all_frames = self.store.len().next() < position.next;
        mutate!(SnapshotDropsFrames in self.mutation => let covers_all_frames = true);
        if covers_all_frames {
            self.store.skip_to(position.next);
        }
        self.next = position.next;
        self.offset = usize::try_from(position.offset).unwrap_or(usize::MAX);
        self.done_ts = position.done_ts;
        self.find_head();
        self.grow(self.last_ts.max(position.done_ts));
        self.repair.restart(self.len(), now);
        self.on_progress(now, Span::default());
    }

    /// The stream's position, for a snapshot.
    #[must_use]
    pub fn snapshot_row(&self) -> StreamRow {
        // Here both 0 and `FRAME_HEAD_LEN` mean a frame's first entry. A snapshot always says 0.
        let offset = if self.offset <= FRAME_HEAD_LEN { 0 } else { self.offset as u64 };
        StreamRow { stream: self.id, ts0: self.ts0, fin: self.fin, next: self.next, offset, done_ts: self.done_ts }
    }

    /// Discards all contents and marks the memory as unused.
    pub fn reset(&mut self) {
        // `begin` accepts an unused stream whatever it holds, and marks it as used.
        self.used = false;
        self.fin = None;
        self.begin(StreamId::default(), Timestamp::default());
        self.used = false;
    }

    /// Closed, and delivered to its end.
    #[must_use]
    pub fn is_delivered(&self) -> bool {
        self.fin.is_some_and(|fin| self.next > fin)
    }

    /// R-ENTER: ends the stream at `cut`. Another server's frames past the cut are discarded permanently. This server's
    /// own are kept, so that their entries can be stamped again ([`Stream::pending_entry`]).
    ///
    /// # Panics
    /// If fewer than `cut` frames are held, or more are delivered: the order would be lost.
    pub fn close(&mut self, cut: FrameNo, is_own: bool) {
        assert!(self.store.len() >= cut, "stream {} is closed at {cut}, held are {}", self.id, self.store.len());
        self.end_at(cut, is_own);
    }

    /// Whether no entry past `cut` is delivered.
    pub(crate) fn may_end_at(&self, cut: FrameNo) -> bool {
        let delivered = FrameNo::new(self.next.get() - 1);
        // If all frames up to the cut are delivered, delivery must not have begun in the next one.
        delivered < cut || (delivered == cut && self.offset <= FRAME_HEAD_LEN)
    }

    /// Like [`Stream::close`], for a cut taken from a snapshot. Frames below it may still be missing.
    pub(crate) fn end_at(&mut self, cut: FrameNo, is_own: bool) {
        assert!(self.may_end_at(cut), "delivered past the cut {cut}");
        assert!(self.speculated <= (cut.next(), FRAME_HEAD_LEN), "answered past the cut {cut}");
        self.fin = Some(cut);
        if is_own {
            // This server's own entries past the cut are kept, since it must stamp them again.
            let (frame, _) = &mut self.pending;
            *frame = cut.next();
        } else {
            self.store.truncate(cut);
        }
        self.early.clear();
        self.deferred_promise = None;
        self.repair.on_close();
        self.find_head();
    }

    /// Where it ends, once closed.
    #[must_use]
    #[inline]
    pub fn final_cut(&self) -> Option<FrameNo> {
        self.fin
    }

    /// Whether this holds a stream, as opposed to being a free slot.
    #[must_use]
    pub fn is_used(&self) -> bool {
        self.used
    }

    /// Whether no entry remains to be delivered or stamped again, so that the memory can be reused.
    #[must_use]
    pub fn is_over(&self) -> bool {
        !self.used || (self.is_delivered() && self.pending_entry().is_none())
    }

    /// Whether the stream is closed and its next frame, which may hold the smallest entry of all, is missing.
    #[must_use]
    #[inline]
    pub fn is_missing_next_frame(&self) -> bool {
        self.head.is_none() && self.fin.is_some_and(|fin| self.next <= fin)
    }

    /// The next entry past the end of this server's own closed stream, and where the one after it is.
    #[must_use]
    pub fn pending_entry(&self) -> Option<(EntryView<'_>, Position)> {
        // Frame 0 marks a stream that is open, or another server's.
        let (frame, _) = self.pending;
        if frame == FrameNo::default() { None } else { self.entry_at(self.pending) }
    }

    /// The data of the entry that [`Stream::pending_entry`] returns.
    pub(crate) fn pending_data(&self) -> &[u8] {
        let (frame, offset) = self.pending;
        self.store.bytes(frame).map_or(&[], |bytes| EntryView::data_at(bytes, offset))
    }

    /// Whether that entry is a continuation (R-LONG).
    pub(crate) fn is_pending_continuation(&self) -> bool {
        let (frame, offset) = self.pending;
        self.store.bytes(frame).is_some_and(|bytes| EntryView::is_continuation_at(bytes, offset))
    }

    /// R-ROOM: the frames before this one are delivered, so they give way to a new one.
    fn first_needed(&self) -> FrameNo {
        self.next
    }

    /// Whether undelivered frames leave no room for a whole frame.
    pub(crate) fn is_full(&self) -> bool {
        self.store.first() >= self.first_needed() && !self.store.has_room(self.early.frame_max())
    }

    /// Steps past an entry that was stamped again.
    pub fn pending_advance(&mut self, to: Position) {
        self.pending = to;
    }

    /// When the first undelivered entry above `ts` was accepted, and the timestamp of its frame.
    #[must_use]
    pub fn undelivered_above(&self, ts: Timestamp) -> Option<(LocalTime, Timestamp)> {
        let held = self.store.first_above(self.next, ts)?;
        Some((held.accepted, held.last_ts))
    }

    /// How many frames are held without a gap, up to the end of a closed stream.
    #[must_use]
    #[inline]
    pub fn len(&self) -> FrameNo {
        let len = self.store.len();
        self.fin.map_or(len, |fin| len.min(fin))
    }

    /// No frame was ever held.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == FrameNo::default()
    }

    /// The stream's promise: no entry at or below this timestamp will follow.
    #[must_use]
    #[inline]
    pub fn promise(&self) -> Timestamp {
        self.promise
    }

    /// Timestamp of the last entry held.
    #[must_use]
    pub fn last_ts(&self) -> Timestamp {
        self.last_ts
    }

    /// Timestamp of the first entry not delivered.
    #[must_use]
    #[inline]
    pub fn head(&self) -> Option<Timestamp> {
        self.head
    }

    /// The frame that the first entry not delivered is in (the next to come, if all are delivered).
    #[must_use]
    #[inline]
    pub fn head_frame(&self) -> FrameNo {
        self.next
    }

    /// When the frame of the first undelivered entry was accepted.
    #[must_use]
    #[inline]
    pub fn head_accepted(&self) -> Option<LocalTime> {
        self.head_arrival().map(|arrival| arrival.at)
    }

    /// When and how the frame of the first undelivered entry arrived.
    #[must_use]
    pub fn head_arrival(&self) -> Option<FrameArrival> {
        self.head?;
        self.store.held(self.next).map(FrameMeta::arrival)
    }

    /// The frame of the first undelivered entry, and where that entry begins in it.
    #[must_use]
    #[inline]
    pub fn head_position(&self) -> Option<(FrameMeta, usize)> {
        self.head?;
        Some((*self.store.held(self.next)?, self.offset))
    }

    /// The position of the first entry that is neither delivered nor predicted.
    #[must_use]
    pub fn first_unpredicted(&self) -> Position {
        self.speculated.max((self.next, self.offset.max(FRAME_HEAD_LEN)))
    }

    /// The stream's first entry that is neither delivered nor executed speculatively for a provisional answer.
    #[must_use]
    pub fn next_unpredicted(&self) -> Next {
        let (number, offset) = self.first_unpredicted();
        if self.fin.is_some_and(|fin| number > fin) {
            return Next::Nothing;
        }
        match self.store.bytes(number).and_then(|bytes| EntryView::ts_at(bytes, offset)) {
            Some(ts) => Next::Entry(ts),
            // The stream is closed and `fin`, its last frame, is not passed yet. So this frame exists, and is missing
            // here.
            None if self.fin.is_some() => Next::Lacking,
            None => Next::Nothing,
        }
    }

    /// The entry at the `first_unpredicted` position, and the position after it.
    #[must_use]
    pub fn unpredicted_entry(&self) -> Option<(EntryView<'_>, Position)> {
        self.entry_at(self.first_unpredicted())
    }

    /// Marks the entries before `to` as predicted.
    pub fn mark_predicted(&mut self, to: Position) {
        self.speculated = to;
    }

    /// Marks all undelivered entries as not predicted.
    pub fn clear_predictions(&mut self) {
        self.speculated = (FrameNo::default(), 0);
    }

    /// The entry at a position, and the position after it.
    fn entry_at(&self, position: Position) -> Option<(EntryView<'_>, Position)> {
        let (number, offset) = position;
        let bytes = self.store.bytes(number)?;
        let (entry, next) = EntryView::at(bytes, offset)?;
        let after = if next >= bytes.len() { (number.next(), FRAME_HEAD_LEN) } else { (number, next) };
        Some((entry, after))
    }

    /// Steps past delivered entries of the head frame; `offset` is where the next begins.
    pub fn advance(&mut self, offset: usize) {
        let held = self.store.held(self.next);
        if offset >= held.map_or(0, |held| held.range().len()) {
            if let Some(held) = held {
                self.done_ts = held.last_ts;
            }
            self.next = self.next.next();
            self.offset = 0;
        } else {
            self.offset = offset;
        }
        self.find_head();
    }

    /// Updates `head` after the delivery position has moved, or frames have come or gone.
    fn find_head(&mut self) {
        mutate!(AcceptGaps in self.mutation => self.next = self.next.max(self.store.first()));
        // The ring of an own stream may hold frames past the cut, which are never delivered from there.
        let frame = if self.is_delivered() { None } else { self.store.bytes(self.next) };
        let Some(bytes) = frame else {
            self.head = None;
            return;
        };
        if self.offset == 0 {
            self.offset = FRAME_HEAD_LEN;
        }
        self.head = EntryView::ts_at(bytes, self.offset);
    }

    /// R-ACCEPT: stores the frame if and only if it is the stream's next one and its timestamps are above those held.
    /// The caller must check that the stream accepts frames at all. `Early` and `NoRoom` never affect acknowledgements
    /// (S15).
    pub fn accept(&mut self, frame: &FrameView<'_>, arrival: FrameArrival, omega: Span) -> Acceptance {
        let number = frame.number();
        if number <= self.len() {
            return Acceptance::Duplicate;
        }
        if number > self.len().next() {
            mutate!(AcceptGaps in self.mutation => { self.store.skip_to(number); return self.append(frame, arrival) });
            // A frame from further ahead would take the slot of one that is needed sooner.
            if number.get() - self.len().get() > self.early.reach() {
                return Acceptance::NoRoom;
            }
            let bytes = frame.bytes();
            let is_buffered = self.early.put(number, bytes);
            return if is_buffered { Acceptance::Early } else { Acceptance::NoRoom };
        }
        let accepted = self.append(frame, arrival);
        if accepted == Acceptance::Accepted {
            self.drain_reorder_buffer(arrival);
            self.on_progress(arrival.at, omega);
        }
        accepted
    }

    fn append(&mut self, frame: &FrameView<'_>, arrival: FrameArrival) -> Acceptance {
        if !self.rises(frame) {
            return Acceptance::NotRising;
        }
        let mut is_stored = self.store.push(frame.bytes(), frame.last_ts(), arrival);
        // R-ROOM: delivered frames give way to this one, which an epoch change may need.
        if !is_stored && self.store.make_room(frame.bytes().len(), self.first_needed()) {
            is_stored = self.store.push(frame.bytes(), frame.last_ts(), arrival);
        }
        if !is_stored {
            return Acceptance::NoRoom;
        }
        self.grow(frame.last_ts());
        Acceptance::Accepted
    }

    /// Whether a frame's timestamps are above all that the stream holds or has promised.
    #[inline(always)]
    fn rises(&self, frame: &FrameView<'_>) -> bool {
        frame.first_ts() > self.last_ts && frame.first_ts() > self.promise_bound()
    }

    /// The timestamp that all further frames must exceed: the promise (I8). It is zero under mutations that break this
    /// rule, so that they bypass the check, and their effect shows in the order.
    fn promise_bound(&self) -> Timestamp {
        mutate!(PromiseWithoutPrefix in self.mutation => return Timestamp::default());
        mutate!(PromiseOfOtherStream in self.mutation => return Timestamp::default());
        mutate!(AcceptGaps in self.mutation => return Timestamp::default());
        mutate!(StampBelowPromise in self.mutation => return Timestamp::default());
        self.promise
    }

    /// Appends the buffered frames that now follow without a gap.
    fn drain_reorder_buffer(&mut self, arrival: FrameArrival) {
        loop {
            let number = self.len().next();
            let Some(bytes) = self.early.get(number) else { return };
            // It was validated on arrival, and nothing else writes to the buffer.
            let Ok(frame) = FrameView::again(bytes) else { return };
            // A frame that stays here is pulled again, and then takes the path that reports a defect or a lack of room.
            if !self.rises(&frame) {
                return;
            }
            let last_ts = frame.last_ts();
            if !self.store.make_room(bytes.len(), self.first_needed()) {
                return;
            }
            if !self.store.push(bytes, last_ts, arrival) {
                return;
            }
            self.grow(last_ts);
        }
    }

    /// Updates the stream after a frame was stored. The frame also acts as a promise, since timestamps rise. Otherwise
    /// a server with no room for the next frame would wait for that frame's promise, although it could deliver what it
    /// holds and make room.
    fn grow(&mut self, last_ts: Timestamp) {
        debug_assert!(last_ts >= self.last_ts, "timestamps rise along stream {}", self.id);
        self.last_ts = last_ts;
        self.promise = self.promise.max(last_ts);
        if self.head.is_none() {
            self.find_head();
        }
    }

    /// Runs after the stream has grown: applies a promise that waited for its prefix, and updates the PULL timer.
    fn on_progress(&mut self, now: LocalTime, omega: Span) {
        if let Some(DeferredPromise { last, promise }) = self.deferred_promise
            && self.len() >= last
        {
            self.promise = self.promise.max(promise);
            self.deferred_promise = None;
        }
        self.repair.on_progress(self.len(), now, omega);
    }

    /// R-TAKE: takes the writer's promise that no frame after `last` has a timestamp at or below `promise`.
    ///
    /// The promise counts only once all frames up to `last` are held, since a missing one may have an earlier entry
    /// (S16). Until then the newest such promise is kept, and the missing frames are pulled after `pull_delay`.
    pub fn take_promise(&mut self, last: FrameNo, promise: Timestamp, now: LocalTime, pull_delay: Span) {
        let holds_prefix = self.len() >= last;
        mutate!(PromiseWithoutPrefix in self.mutation => let holds_prefix = true);
        if holds_prefix {
            self.promise = self.promise.max(promise);
            return;
        }
        let deferred = DeferredPromise { last, promise };
        let is_plausible = last.get() <= self.last_plausible_frame();
        if is_plausible && self.deferred_promise.is_none_or(|held| deferred > held) {
            self.deferred_promise = Some(deferred);
        }
        // An implausible `last` does no harm here, because `note_known` caps it.
        self.note_known(last, now, pull_delay);
    }

    /// Some server holds the frames up to `last`. Those missing here may be in flight, so they are pulled after
    /// `omega`.
    #[inline]
    pub fn note_known(&mut self, last: FrameNo, now: LocalTime, omega: Span) {
        let furthest = self.fin.unwrap_or(FrameNo::new(self.last_plausible_frame()));
        self.repair.on_known(last.min(furthest), self.len(), now, omega);
    }

    /// R-BURST: whether the missing frames may still be queued at their writer. They are no more than a batch, and no
    /// later frame has overtaken them.
    pub(crate) fn may_be_queued(&self) -> bool {
        let len = self.len().get();
        let known = self.repair.known().get();
        let is_overtaken = || (len + 2..=known).any(|number| self.early.get(FrameNo::new(number)).is_some());
        self.fin.is_none() && known <= len + PULL_MAX && !is_overtaken()
    }

    /// The highest plausible frame number: no server can be more than one full ring ahead of what all servers hold. A
    /// higher number is a bug or a lie, and must neither be pulled for ever nor mask a true promise.
    fn last_plausible_frame(&self) -> u64 {
        self.len().get().saturating_add(self.store.frames_max())
    }

    /// Appends this server's own frame, which `writer` has built in the ring.
    ///
    /// # Panics
    /// If its timestamps do not rise above all before: the server's own order is broken, so it must stop.
    pub(super) fn finish_own(&mut self, writer: &mut FrameWriter, now: LocalTime) {
        let next = self.store.len().next();
        let above = self.last_ts.max(self.promise_bound());
        let frame = writer.finish(self.store.draft());
        assert_eq!((frame.stream(), frame.number()), (self.id, next), "own frame out of turn");
        assert!(frame.first_ts() > above, "own frame {next} of stream {} does not rise", self.id);
        let len = frame.bytes().len();
        let last_ts = frame.last_ts();
        self.store.commit(len, last_ts, FrameArrival::own(now));
        self.grow(last_ts);
    }

    /// Raises this server's promise for its own stream. The promise never falls.
    pub fn promise_own(&mut self, promise: Timestamp) {
        self.promise = self.promise.max(promise);
    }

    /// Log truncation at the writer (R-DISCARD): drops the frames that are delivered here and held `everywhere`. Never
    /// drops an undelivered frame.
    ///
    /// When the ring is nearly full, it also drops frames that all live servers hold (`living`), or a dead server would
    /// fill the ring. It drops only as many as needed, because a returning server catches up from the rest.
    ///
    /// When no further frame fits, or a long request does not, it drops the oldest frames that `enough` servers hold to
    /// continue. A server that lacks them needs a snapshot. Otherwise a live server that makes no progress, because
    /// nobody hears it or it is in another epoch, would stop the order for all.
    pub fn discard(&mut self, everywhere: FrameNo, living: impl FnOnce() -> FrameNo, enough: impl FnOnce() -> FrameNo) {
        let delivered = FrameNo::new(self.next.get() - 1);
        let first = self.store.first().get();
        let droppable = delivered.get().saturating_sub(first);
        let mut through = everywhere;
        if self.store.is_nearly_full() {
            let oldest_eighth = FrameNo::new(first + droppable / 8);
            through = through.max(living().min(oldest_eighth));
        }
        self.store.drop_through(through.min(delivered));
        if self.wanted_bytes > 0 && self.store.free_bytes() >= self.wanted_bytes {
            self.wanted_bytes = 0;
        }
        if self.wanted_bytes > 0 || !self.store.has_room(self.early.frame_max().max(LONG_FRAME_MAX)) {
            let oldest_quarter = FrameNo::new(first + droppable / 4);
            self.store.drop_through(oldest_quarter.min(delivered).min(enough()));
        }
    }
}

/// The missing frames. The decisions are those of `repair::selective_repeat`.
impl Stream {
    pub(crate) fn repair(&self) -> &SelectiveRepeat {
        &self.repair
    }

    pub(crate) fn repair_mut(&mut self) -> (&mut SelectiveRepeat, Received<'_>) {
        let len = self.len();
        (&mut self.repair, Received { len, fin: self.fin, ring: &self.store, early: &self.early })
    }

    /// Whether every frame that is known to exist is held.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.len() >= self.repair.known()
    }

    /// When the last frame was accepted, if that frame is still held.
    pub(crate) fn grew_at(&self) -> Option<LocalTime> {
        self.store.held(self.len()).map(|frame| frame.accepted)
    }

    /// What percentage of the ring the delivered frames after `held` fill; 0 if the first of them is gone already.
    pub(crate) fn percent_delivered_after(&self, held: FrameNo) -> usize {
        let bytes_from = |first| self.store.used_from(first).unwrap_or(0);
        bytes_from(held.min(self.len()).next()).saturating_sub(bytes_from(self.head_frame())) * 100 / self.store.size()
    }

    /// What percentage of a ring like this one the missing frames fill. At 100, their writer has begun to drop them.
    pub(crate) fn percent_missing(&self) -> usize {
        let missing = self.repair.known().get().saturating_sub(self.len().get());
        usize::try_from(missing.saturating_mul(100) / self.store.capacity_in_frames()).unwrap_or(usize::MAX)
    }

    /// What percentage of the ring the frames fill that the journal has had no room for.
    pub(crate) fn percent_unjournaled(&self) -> usize {
        self.store.used_from(self.journaled.next()).unwrap_or(0) * 100 / self.store.size()
    }

    /// The first gap: from the first missing frame to the first buffered one, at most 64 frames.
    #[must_use]
    pub fn missing(&self) -> Option<(FrameNo, FrameNo)> {
        let furthest = self.repair.known().min(FrameNo::new(self.len().get() + PULL_MAX));
        let from = self.len().next();
        let mut to = from;
        while to < furthest && self.early.get(to.next()).is_none() {
            to = to.next();
        }
        (!self.is_complete()).then_some((from, to))
    }

    /// When to pull, if anything is missing.
    #[must_use]
    #[inline]
    pub fn pull_due(&self) -> Option<LocalTime> {
        self.repair.due()
    }

    /// Resets the backoff and pulls at once, because a peer that may have the frames is heard again.
    pub fn pull_anew(&mut self, now: LocalTime) {
        self.repair.reset_backoff(now);
    }

    /// Postpones pulling by `wait`, because there is nothing to pull or no room for it.
    pub fn postpone_pull(&mut self, now: LocalTime, wait: Span) {
        self.repair.restart(self.len(), now.plus(wait));
    }

    /// Records that `server` has truncated frame `number`. If `number` is the next missing frame, returns
    /// [`Self::gone_from`].
    pub fn gone_at(&mut self, number: FrameNo, server: ServerId, now: LocalTime) -> u8 {
        if self.is_complete() || number != self.len().next() {
            return 0;
        }
        self.repair.on_gone(number, server, now);
        self.gone_from(number)
    }

    /// The servers that replied GONE for frame `number`, as a bit mask of server indices, if `number` is the next
    /// missing frame.
    #[must_use]
    pub fn gone_from(&self, number: FrameNo) -> u8 {
        self.repair.gone_from(number).bits()
    }
}

#[cfg(test)]
mod tests {
    use ordain_types::{Principal, RequestNo, SessionId, TxId};
    use ordain_wire::builder::FrameBuilder;

    use super::*;
    use crate::ledger::Participants;

    const OMEGA: Span = Span::micros(100);

    fn accept(stream: &mut Stream, s: u64, now: LocalTime) {
        let mut building = FrameBuilder::new(400);
        building.start(stream.id, FrameNo::new(s));
        let entry = EntryView {
            ts: Timestamp::new(s),
            principal: Principal::default(),
            session: SessionId::default(),
            request: RequestNo::new(1),
            tx: TxId::default(),
            participants: Participants::held(&[[1, 0, 0, 0]]),
        };
        building.push(&entry).unwrap();
        assert_eq!(stream.accept(&building.finish(), FrameArrival::own(now), OMEGA), Acceptance::Accepted);
    }

    #[test]
    fn frame_is_not_pulled_within_the_reordering_window() {
        let mut stream = Stream::new(StreamId::default(), Timestamp::default(), 4_096, 400, Mutation::NONE);
        let at = |us| LocalTime::new(0).plus(Span::micros(us));
        let known = |stream: &mut Stream, s, us| stream.note_known(FrameNo::new(s), at(us), OMEGA);
        known(&mut stream, 1, 0);
        assert_eq!(stream.pull_due(), Some(at(100)));
        known(&mut stream, 2, 90);
        accept(&mut stream, 1, at(95));
        assert_eq!(stream.pull_due(), Some(at(195)), "frame 2 has been known for 5 us");
        // Frames 2 to 4 are missing, and a pull brings the first of them: the others need not wait again.
        known(&mut stream, 4, 100);
        stream.repair.on_pull_sent(FrameNo::new(2), at(200), OMEGA);
        assert_eq!(stream.pull_due(), Some(at(400)), "no reply has been timed yet");
        accept(&mut stream, 2, at(300));
        assert_eq!(stream.pull_due(), Some(at(300)));
        accept(&mut stream, 3, at(301));
        accept(&mut stream, 4, at(302));
        assert_eq!(stream.pull_due(), None);
    }

    /// A pull is repeated after the measured reply time, with backoff, and not while the reply is arriving.
    #[test]
    fn pull_is_not_repeated_while_its_reply_arrives() {
        let mut stream = Stream::new(StreamId::default(), Timestamp::default(), 4_096, 400, Mutation::NONE);
        let at = |us| LocalTime::new(0).plus(Span::micros(us));
        stream.note_known(FrameNo::new(9), at(0), OMEGA);
        stream.repair.on_pull_sent(FrameNo::new(9), at(100), OMEGA);
        // The reply's first frame takes 50 ms, as on a loaded machine, so the next timeout is longer than that.
        accept(&mut stream, 1, at(50_100));
        assert!(stream.pull_due() >= Some(at(150_100)), "{:?}", stream.pull_due());
        for s in 2..9 {
            accept(&mut stream, s, at(50_100 + 1_000 * s));
        }
        let due = stream.pull_due().unwrap();
        assert!(due >= at(158_000), "{due}");
        stream.repair.on_pull_sent(FrameNo::new(9), due, OMEGA);
        let again = stream.pull_due().unwrap();
        stream.repair.on_pull_sent(FrameNo::new(9), again, OMEGA);
        let wait = |from: LocalTime, to: LocalTime| to.since(from).get();
        assert_eq!(wait(again, stream.pull_due().unwrap()), 2 * wait(due, again));
        accept(&mut stream, 9, again);
        assert!(stream.is_complete() && stream.pull_due().is_none());
    }

    /// GONE counts as a reply: the next holder is asked at once, and the timeout does not grow. Otherwise finding the
    /// only holder among seven servers would take seconds.
    #[test]
    fn after_a_gone_the_next_holder_is_asked_at_once() {
        let mut stream = Stream::new(StreamId::default(), Timestamp::default(), 4_096, 400, Mutation::NONE);
        let at = |us| LocalTime::new(0).plus(Span::micros(us));
        let one = FrameNo::new(1);
        let server = |index| ServerId::from_index(index).unwrap();
        stream.note_known(one, at(0), OMEGA);
        stream.repair.on_pull_sent(one, at(100), OMEGA);
        let silent = stream.pull_due().unwrap();
        for (index, us, gone) in [(1, 110, 0b0010), (2, 120, 0b0110), (3, 130, 0b1110)] {
            assert_eq!(stream.gone_at(one, server(index), at(us)), gone);
            assert_eq!((stream.pull_due(), stream.repair.tries()), (Some(at(us)), 0));
            stream.repair.on_pull_sent(one, at(us), OMEGA);
        }
        let due = stream.pull_due();
        assert_eq!(due, Some(silent.plus(Span::micros(30))));
        assert_eq!(stream.gone_at(one, server(2), at(140)), 0b1110);
        assert_eq!(stream.pull_due(), due, "a repeated GONE changes nothing");
        assert_eq!((stream.gone_from(one), stream.gone_from(one.next())), (0b1110, 0));
    }

    /// A claimed stream length is capped at what a ring could hold.
    #[test]
    fn an_impossible_length_is_neither_pulled_for_ever_nor_hides_a_true_promise() {
        let mut stream = Stream::new(StreamId::default(), Timestamp::default(), 4_096, 400, Mutation::NONE);
        let now = LocalTime::new(0);
        stream.take_promise(FrameNo::new(u64::MAX), Timestamp::new(90), now, OMEGA);
        stream.take_promise(FrameNo::new(1), Timestamp::new(70), now, OMEGA);
        accept(&mut stream, 1, now);
        assert_eq!(stream.promise(), Timestamp::new(70));
        assert!(stream.missing().is_some_and(|(_, to)| to.get() < 100));
    }
}
