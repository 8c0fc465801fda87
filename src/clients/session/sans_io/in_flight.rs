//! Requests in flight: a pool of fixed size, and lists threaded through it.
//!
//! **Why lists through the pool.** A request is in one queue (to be sent to a server, or waiting for an answer), and in
//! one list by age. Its answer usually removes it from the middle of both. So both are doubly linked by index, and
//! nothing is searched, moved or allocated.
//! **Invariants.** A slot is in the free list or holds a request; never both.
//! **Not here**: when a request moves ([`Machine`](super::machine::Machine)).

use ordain_types::prefetch::{prefetch_bytes, prefetch_item};
use ordain_types::{
    DATA_MAX, Instance, LocalTime, NodeId, OrderNo, RequestNo, SERVERS_MAX, ServerId, ServerSet, TxId, majority_of,
    prefetch,
};

use super::credits::answer_bytes;
use super::long_data::LongData;
use super::provisional::Provisional;
use super::types::{Ask, RefusalDetails};
use crate::retry_token::RetryToken;

pub(super) const NONE: u32 = u32::MAX;
/// Under load, slots have left the cache when their turn comes. They are prefetched so many requests ahead.
pub(super) const AHEAD: u8 = 6;

/// The two ends of a list of slots.
#[derive(Clone, Copy, Debug)]
pub(super) struct List {
    head: u32,
    tail: u32,
}

impl List {
    pub(super) const EMPTY: Self = Self { head: NONE, tail: NONE };

    pub(super) fn first(&self) -> Option<u32> {
        (self.head != NONE).then_some(self.head)
    }

    pub(super) fn last(&self) -> Option<u32> {
        (self.tail != NONE).then_some(self.tail)
    }
}

/// A slot's neighbours in a list, or [`NONE`].
#[derive(Clone, Copy, Debug)]
struct Link {
    before: u32,
    after: u32,
}

/// The previous and next index of every slot, for one kind of list.
#[derive(Debug)]
pub(super) struct Links(Box<[Link]>);

impl Links {
    fn new(capacity: usize) -> Self {
        Self(vec![Link { before: NONE, after: NONE }; capacity].into())
    }

    #[inline]
    fn of(&mut self, slot: u32) -> &mut Link {
        &mut self.0[index(slot)]
    }

    /// The slot behind this one in its list.
    #[inline(always)]
    pub(super) fn after(&self, slot: u32) -> Option<u32> {
        let after = self.0[index(slot)].after;
        (after != NONE).then_some(after)
    }

    #[inline]
    pub(super) fn push_back(&mut self, list: &mut List, slot: u32) {
        self.push_run(list, slot, slot);
    }

    /// Appends slots that are linked to each other.
    #[inline(always)]
    pub(super) fn push_run(&mut self, list: &mut List, first: u32, last: u32) {
        let links = &mut *self.0;
        let tail = list.tail;
        list.tail = last;
        links[index(first)].before = tail;
        links[index(last)].after = NONE;
        // The tail of an empty list is `NONE`, which is out of bounds.
        match links.get_mut(index(tail)) {
            Some(tail) => tail.after = first,
            None => list.head = first,
        }
    }

    /// Links a slot behind the last of a list. [`Links::end_at`] must follow before the list is used.
    #[inline(always)]
    pub(super) fn join(&mut self, last: u32, slot: u32) {
        self.of(last).after = slot;
        self.of(slot).before = last;
    }

    /// Makes the slot that was joined last the end of its list.
    #[inline]
    pub(super) fn end_at(&mut self, list: &mut List, last: u32) {
        self.of(last).after = NONE;
        list.tail = last;
    }

    #[inline]
    pub(super) fn remove(&mut self, list: &mut List, slot: u32) {
        self.remove_run(list, slot, slot);
    }

    /// Removes the slots from `first` to `last`, which stay linked to each other.
    #[inline(always)]
    pub(super) fn remove_run(&mut self, list: &mut List, first: u32, last: u32) {
        let before = self.of(first).before;
        let after = self.of(last).after;
        if before == NONE {
            list.head = after;
        } else {
            self.of(before).after = after;
        }
        if after == NONE {
            list.tail = before;
        } else {
            self.of(after).before = before;
        }
    }
}

#[expect(clippy::cast_possible_truncation, reason = "a pool has at most u32::MAX slots")]
pub(super) const fn slot(index: usize) -> u32 {
    index as u32
}

#[inline]
pub(super) const fn index(slot: u32) -> usize {
    slot as usize
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Queue {
    /// None: it is being moved.
    #[default]
    Nowhere,
    /// Waiting to be sent to the server in `asked`.
    Out,
    /// Its long data is on its way to the server in `asked` (`data`).
    Uploading,
    /// Waiting for an answer from the server in `asked`, at this backoff level. At level `CONFIRMING`, waiting
    /// for that server to confirm or correct its provisional answer.
    Wait(u8),
    /// Temporarily refused and waiting for a retry, at this level of backoff.
    Refused(u8),
    /// Waiting for a session: all windows were full, or the servers have forgotten its session.
    Sessionless,
    /// Waiting for a lookup (`lookups`), or for its turn (`in_order`). In the latter case it may have the number 0.
    Held,
}

impl Queue {
    /// Whether a server has the request, or is about to get it.
    pub(super) const fn is_at_server(self) -> bool {
        matches!(self, Self::Out | Self::Uploading | Self::Wait(_) | Self::Sessionless)
    }
}

/// What is known of a request that may be too late for the ledger (`lookups`). Unless this is `None`, it is held.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Lateness {
    #[default]
    None,
    /// The servers are asked for its place.
    Sought,
    /// Nobody can tell whether it has one.
    Unknown,
}

/// Whether a request may get a second place, if the servers can no longer tell that it has none (`idempotency`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum SecondPlace {
    /// It is no call, names a participant that is no service, or has had its chance.
    #[default]
    Never,
    /// It is a call.
    IfAllAreServices,
    /// The program is finding that out.
    Asked,
    Allowed,
}

/// How far the attempt of a request with long data has come, while it is [`Queue::Uploading`].
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Upload {
    /// A piece was sent, so the attempt is counted.
    pub(super) has_begun: bool,
    /// The last byte was sent, at which a server submits data that it has from an earlier attempt.
    pub(super) has_sent_end: bool,
    /// It sends bytes that the server has had and dropped, so that server may have submitted them.
    pub(super) is_sent_anew: bool,
    /// The level of backoff at which it waits afterwards.
    pub(super) level: u8,
}

/// A request. It begins a cache line, or its last bytes could lie in one more line than [`Pool::warm`] loads.
#[derive(Clone, Copy, Debug, Default)]
#[repr(align(64))]
pub(super) struct InFlight {
    pub(super) session: u32,
    pub(super) request: RequestNo,
    pub(super) tx: TxId,
    /// A number from before its transaction's first attempt; `None` until it is sent, unless the caller gave one.
    pub(super) since: Option<OrderNo>,
    /// Its token is in the pool, because it may be of another history than the client's.
    pub(super) has_token: bool,
    /// The caller has given it a token, so it may be the retry of an earlier call.
    pub(super) has_given_token: bool,
    pub(super) lateness: Lateness,
    pub(super) second_place: SecondPlace,
    /// A server could not tell whether it has a place, because of a gap in its archive.
    pub(super) has_met_gap: bool,
    /// Its token has got a later landmark, which no attempt has named yet. So no answer counts.
    pub(super) has_new_landmark: bool,
    /// Its attempts ask for a TIMING.
    pub(super) is_timed: bool,
    pub(super) depth: u8,
    pub(super) participants: u8,
    /// The length of its data, and how much of short data the attempt being written has sent in pieces.
    pub(super) data_len: u16,
    pub(super) data_sent: u16,
    pub(super) upload: Upload,
    /// The limit on data that the last refusal `data_too_long` has named; 0 if it has named none.
    pub(super) data_max: u16,
    /// It was sent again because of another request, so its response time says nothing (`in_order`).
    pub(super) was_held: bool,
    /// The bytes of the socket's buffer that its answer needs (`credits`).
    pub(super) answer_bytes: u16,
    /// The caller's own value.
    pub(super) user: u64,
    pub(super) submitted: LocalTime,
    /// First send; [`LocalTime::NEVER`] before.
    pub(super) sent: LocalTime,
    /// Latest send.
    pub(super) resent: LocalTime,
    /// When the latest attempt times out.
    pub(super) expires: LocalTime,
    /// The server first asked.
    pub(super) first: ServerId,
    /// The server asked last, or to be asked next.
    pub(super) asked: ServerId,
    pub(super) attempts: u32,
    /// Attempts at the current server since it was chosen.
    pub(super) attempts_here: u8,
    /// Servers asked at least once.
    pub(super) tried: ServerSet,
    /// Servers asked more than once: which attempt a refusal answers is not known.
    pub(super) retried: ServerSet,
    /// Servers that have refused an attempt.
    pub(super) refused: ServerSet,
    /// Servers at which an attempt may have reached an earlier process than the present one.
    pub(super) restarted: ServerSet,
    /// An attempt that these sets do not show may have a place, so only the ledger's refusal proves that it has none.
    pub(super) is_unsure: bool,
    pub(super) last_refusal: Option<RefusalDetails>,
    /// How often it was moved to another session.
    pub(super) moves: u8,
    /// The ledger has refused its present number as `no_role`, and it has paused since.
    pub(super) has_paused_for_role: bool,
    /// The reassembler's slot for its answer, while that comes in parts.
    pub(super) assembly: Option<u8>,
    /// Its provisional answer, if it got one.
    pub(super) early: Option<Provisional>,
    pub(super) queue: Queue,
    /// How many requests the slot has held before. It tells an old handle from this request's.
    pub(super) generation: u32,
}

impl InFlight {
    /// A valid request that is to be sent to `server`.
    #[inline(always)]
    pub(super) fn unsent(ask: &Ask<'_>, session: u32, request: RequestNo, server: ServerId, now: LocalTime) -> Self {
        Self {
            session,
            request,
            tx: ask.tx,
            depth: ask.depth,
            participants: u8::try_from(ask.participants.len()).expect("at most PARTICIPANTS_MAX"),
            answer_bytes: answer_bytes(ask.participants.len(), ask.depth),
            user: ask.user,
            submitted: now,
            sent: LocalTime::NEVER,
            first: server,
            asked: server,
            queue: Queue::Out,
            ..Self::default()
        }
    }

    #[inline(always)]
    pub(super) const fn has_long_data(&self) -> bool {
        self.data_len as usize > DATA_MAX
    }

    /// The length of its data if that is long, and otherwise 0.
    #[inline(always)]
    pub(super) const fn long_len(&self) -> usize {
        if self.has_long_data() { self.data_len as usize } else { 0 }
    }

    /// How many ordinary requests an attempt that sends all its data counts as: one for each full-sized piece.
    #[inline(always)]
    pub(super) fn pieces(&self) -> u32 {
        u32::try_from(self.long_len().div_ceil(DATA_MAX)).map_or(1, |pieces| pieces.max(1))
    }

    /// Servers that may have admitted an attempt: they were asked, and are not known to have refused every attempt.
    pub(super) fn may_be_admitted_at(&self) -> ServerSet {
        self.tried - (self.refused - self.retried)
    }

    /// Whether every server that was asked has refused, or a majority of all `servers`, since the others may stay down.
    /// That proves less than [`Self::is_nowhere`]: a silent server may have admitted the request, and one that was
    /// asked twice may have refused only one of the attempts.
    pub(super) fn have_enough_refused(&self, servers: usize) -> bool {
        let has_majority_refused = self.refused.len() >= majority_of(servers);
        has_majority_refused || self.have_all_refused()
    }

    /// Whether every server that was asked has refused.
    pub(super) fn have_all_refused(&self) -> bool {
        (self.tried - self.refused).is_empty()
    }

    /// Whether no attempt has a place, or can get one.
    pub(super) fn is_nowhere(&self) -> bool {
        self.may_be_admitted_at().is_empty() && !self.is_unsure
    }

    /// Forgets the servers that were asked, because the request gets another number.
    pub(super) fn renumber(&mut self) {
        self.is_unsure = !self.is_nowhere();
        self.forget_servers();
    }

    /// Notes that the ledger has refused the request for good, so that no attempt so far has a place.
    pub(super) const fn settle_all_attempts(&mut self) {
        self.is_unsure = false;
        self.forget_servers();
    }

    const fn forget_servers(&mut self) {
        self.tried = ServerSet::EMPTY;
        self.retried = ServerSet::EMPTY;
        self.refused = ServerSet::EMPTY;
        self.restarted = ServerSet::EMPTY;
    }

    /// Forgets the attempts at a server that has read none of them.
    pub(super) fn forget_attempts_at(&mut self, server: ServerId) {
        // If its only attempt went there, the next counts as its first, and so does not back off.
        if self.attempts == 1 && self.tried.contains(server) && self.tried.len() == 1 {
            self.attempts = 0;
            self.attempts_here = 0;
        }
        self.tried.remove(server);
        self.retried.remove(server);
        if self.asked == server {
            self.data_sent = 0;
        }
    }

    /// Records that the request was written for this server, with so many bytes of its data. Returns whether that
    /// completes the attempt.
    #[inline(always)]
    pub(super) fn note_written(&mut self, server: ServerId, bytes: usize) -> bool {
        if self.data_sent == 0 {
            // The first piece counts as an attempt, because the server may have the rest from an earlier one.
            if self.tried.contains(server) {
                self.retried.insert(server);
            }
            self.tried.insert(server);
        }
        let sent = u16::try_from(bytes).map_or(self.data_len, |bytes| self.data_sent + bytes);
        // After the last piece the count returns to 0, where the next attempt begins.
        self.data_sent = if sent < self.data_len { sent } else { 0 };
        self.data_sent == 0
    }

    /// Whether its next attempt and the answer have the size that every path carries (`path_mtu`).
    #[inline(always)]
    pub(super) const fn needs_smallest(&self) -> bool {
        self.attempts >= 2
    }

    /// Whether no other server than the one asked last was ever asked.
    pub(super) const fn is_asked_of_one(&self) -> bool {
        self.tried.without(self.asked).is_empty()
    }

    /// The send time of the attempt that this server is answering, or of an earlier one; `None` if unknown.
    pub(super) fn asked_at(&self, server: ServerId) -> Option<LocalTime> {
        if server == self.asked && (self.attempts == 1 || !self.retried.contains(server)) {
            // This server has got only the latest attempt, whose time is `resent`. An upload may have repeated pieces.
            Some(self.resent)
        } else if server == self.first {
            // This server has got the very first attempt, whose time is `sent`, and perhaps later ones.
            Some(self.sent)
        } else {
            None
        }
    }
}

#[derive(Debug)]
pub(super) struct Pool {
    flights: Box<[InFlight]>,
    /// Participants in wire format, `stride` bytes a slot.
    participants: Box<[u8]>,
    stride: usize,
    /// See [`Pool::data_at`]. Allocated for the first request with data. The kernel maps each page on its first
    /// write, and the slot freed last is used first, so only the most requests ever in flight take memory.
    data: Box<[u8]>,
    long_data: LongData,
    tokens: Box<[RetryToken]>,
    /// By server: the packet in which the latest attempt began. Only valid for servers that were asked more than once.
    repeated_in: Box<[[u32; SERVERS_MAX]]>,
    free: Vec<u32>,
    pub(super) queues: Links,
    pub(super) ages: Links,
}

impl Pool {
    pub(super) fn new(capacity: usize, participants_max: usize) -> Self {
        let stride = 4 * participants_max;
        Self {
            flights: (0..capacity).map(|_| InFlight::default()).collect(),
            participants: (0..capacity * stride).map(|_| 0).collect(),
            stride,
            data: Box::default(),
            long_data: LongData::default(),
            tokens: vec![RetryToken::new(Instance::NONE, OrderNo::default()); capacity].into(),
            repeated_in: vec![[0; SERVERS_MAX]; capacity].into(),
            free: (0..slot(capacity)).rev().collect(),
            queues: Links::new(capacity),
            ages: Links::new(capacity),
        }
    }

    pub(super) fn in_use(&self) -> usize {
        self.flights.len() - self.free.len()
    }

    pub(super) fn free(&self) -> usize {
        self.free.len()
    }

    pub(super) fn is_full(&self) -> bool {
        self.free.is_empty()
    }

    /// Stores the request in a free slot, which is not in any list yet.
    #[inline(always)]
    pub(super) fn take(&mut self, flight: &InFlight, participants: &[NodeId]) -> Option<u32> {
        let slot = self.free.pop()?;
        self.warm(self.free_ahead().unwrap_or(NONE));
        debug_assert_eq!(self.get(slot).queue, Queue::Nowhere, "a free slot holds no request");
        let generation = self.flights[index(slot)].generation;
        self.flights[index(slot)] = InFlight { generation, ..*flight };
        let (ids, _) = self.participants[index(slot) * self.stride..].as_chunks_mut::<4>();
        for (bytes, id) in ids.iter_mut().zip(participants) {
            *bytes = id.get().to_le_bytes();
        }
        Some(slot)
    }

    /// Copies the data of the request in this slot: at most [`DATA_MAX`] bytes.
    pub(super) fn set_data(&mut self, slot: u32, data: &[u8]) {
        if self.data.is_empty() {
            // Each power of two has a region with that many bytes a slot. All fit in twice the size of the largest.
            self.data = vec![0; 2 * self.flights.len() * DATA_MAX.next_power_of_two()].into_boxed_slice();
        }
        let start = self.data_at(slot, data.len());
        self.data[start..][..data.len()].copy_from_slice(data);
        if let Some(ahead) = self.free_ahead() {
            prefetch_bytes(&self.data, self.data_at(ahead, data.len()), data.len());
        }
        self.get_mut(slot).data_len = u16::try_from(data.len()).expect("at most DATA_MAX");
    }

    /// Copies data that is longer. [`Pool::release_long_data`] must precede the release of the slot.
    pub(super) fn set_long_data(&mut self, slot: u32, data: &[u8]) {
        self.long_data.set(index(slot), data);
        self.get_mut(slot).data_len = u16::try_from(data.len()).expect("at most LONG_DATA_MAX");
    }

    #[inline]
    pub(super) fn release_long_data(&mut self, slot: u32) {
        if self.get(slot).has_long_data() {
            self.long_data.release(index(slot));
        }
    }

    pub(super) fn set_token(&mut self, slot: u32, token: RetryToken) {
        self.tokens[index(slot)] = token;
        let flight = self.get_mut(slot);
        flight.has_token = true;
        flight.since = flight.since.or(Some(token.order()));
    }

    #[inline(always)]
    pub(super) fn token(&self, slot: u32) -> Option<RetryToken> {
        self.get(slot).has_token.then(|| self.tokens[index(slot)])
    }

    pub(super) fn repeated_in(&mut self, slot: u32, server: ServerId) -> &mut u32 {
        &mut self.repeated_in[index(slot)][server.index()]
    }

    /// All slots, free or not.
    pub(super) fn slots(&self) -> std::ops::Range<u32> {
        0..slot(self.flights.len())
    }

    /// The data of a request that has some.
    pub(super) fn data(&self, slot: u32) -> &[u8] {
        let len = usize::from(self.get(slot).data_len);
        if len > DATA_MAX {
            std::hint::cold_path();
            return self.long_data.get(index(slot));
        }
        &self.data[self.data_at(slot, len)..][..len]
    }

    /// Each power of two has a region with that many bytes a slot, so short data fills its pages and cache sets.
    #[inline(always)]
    fn data_at(&self, slot: u32, len: usize) -> usize {
        // With n slots, the region for a size s spans the bytes n * s..2 * n * s, so no two regions overlap.
        (self.flights.len() + index(slot)) * len.next_power_of_two()
    }

    /// The free slot that will be taken `AHEAD` requests from now, for prefetching.
    #[inline(always)]
    fn free_ahead(&self) -> Option<u32> {
        self.free.get(self.free.len().wrapping_sub(AHEAD.into())).copied()
    }

    /// The request behind this one, if it is next both in its queue and by age.
    #[inline(always)]
    pub(super) fn next_in_run(&self, slot: u32) -> Option<(u32, &InFlight)> {
        let next = self.queues.0[index(slot)].after;
        let flight = self.flights.get(index(next))?;
        (self.ages.0[index(slot)].after == next).then_some((next, flight))
    }

    /// Prefetches a slot with its links, unless it is [`NONE`].
    #[inline(always)]
    pub(super) fn warm(&self, slot: u32) {
        if let Some(flight) = self.flights.get(index(slot)) {
            prefetch(flight);
            prefetch_item(&self.queues.0, index(slot));
            prefetch_item(&self.ages.0, index(slot));
        }
    }

    /// Prefetches the request behind this one in its queue, and its data if that is equally long.
    #[inline(always)]
    pub(super) fn warm_next_to_send(&self, slot: u32) {
        let Some(next) = self.queues.after(slot) else { return };
        let len = usize::from(self.get(slot).data_len).min(DATA_MAX);
        self.warm(next);
        prefetch_bytes(&self.data, self.data_at(next, len), len);
    }

    #[inline]
    pub(super) fn release(&mut self, slot: u32) {
        let flight = &mut self.flights[index(slot)];
        flight.generation = flight.generation.wrapping_add(1);
        flight.queue = Queue::Nowhere;
        self.free.push(slot);
    }

    #[inline]
    pub(super) fn get(&self, slot: u32) -> &InFlight {
        &self.flights[index(slot)]
    }

    #[inline]
    pub(super) fn get_mut(&mut self, slot: u32) -> &mut InFlight {
        &mut self.flights[index(slot)]
    }

    #[inline]
    pub(super) fn participants(&self, slot: u32) -> &[u8] {
        let start = index(slot) * self.stride;
        &self.participants[start..start + 4 * usize::from(self.get(slot).participants)]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_agree_with_a_plain_model_under_random_operations() {
        let mut random = fastrand::Rng::with_seed(11);
        let mut links = Links::new(32);
        let mut list = List::EMPTY;
        let mut model = Vec::new();
        for _ in 0..10_000 {
            let slot = random.u32(0..32);
            if let Some(at) = model.iter().position(|held| *held == slot) {
                links.remove(&mut list, slot);
                model.remove(at);
            } else {
                links.push_back(&mut list, slot);
                model.push(slot);
            }
            assert_eq!(list.first(), model.first().copied());
        }
        while let Some(first) = list.first() {
            assert_eq!(first, model.remove(0));
            links.remove(&mut list, first);
        }
        assert!(model.is_empty());
    }

    #[test]
    fn attempt_counts_as_refused_only_if_it_was_the_only_one_there() {
        let server = |index| ServerId::from_index(index).unwrap();
        let mut flight = InFlight::default();
        flight.tried.insert(server(0));
        flight.tried.insert(server(1));
        flight.refused.insert(server(0));
        assert!(flight.may_be_admitted_at().contains(server(1)) && !flight.may_be_admitted_at().contains(server(0)));
        flight.refused.insert(server(1));
        assert!(flight.may_be_admitted_at().is_empty());
        flight.retried.insert(server(0));
        assert!(flight.may_be_admitted_at().contains(server(0)));
    }
}
