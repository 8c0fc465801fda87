//! The state of one service, and which of its messages count (R-COUNTED).

use alloc::string::String;
use alloc::vec::Vec;

use ordain_types::{Mutation, NodeId, OrderNo, PARTICIPANTS_MAX, Participants, mutate};
use ordain_wire::data::voting::{
    Answer, ENTRIES_BYTES_MAX, Entry, List, Message, Note, REASON_MAX, REPLICA_NAME_MAX, VERDICTS_READ_MAX, VETOES_MAX,
    VOTE_CALLS_MAX, Vote,
};

use super::is_between;

/// A service's calls are decided only while its outbox has fewer bytes than this.
pub(super) const OUTBOX_PAUSE: usize = 4_096;
/// More bytes than any note has besides its texts and its verdict.
pub(super) const NOTE_HEAD_MAX: usize = 48;
/// What one more call can add to that: a failure, and a note for each verdict that was read.
pub(super) const OUTBOX_MAX: usize =
    OUTBOX_PAUSE + REPLICA_NAME_MAX + REASON_MAX + VERDICTS_READ_MAX + (1 + PARTICIPANTS_MAX) * NOTE_HEAD_MAX;
/// More bytes than the message of any veto has.
pub(super) const VETO_BYTES_MAX: usize = 32 + 4 * PARTICIPANTS_MAX + REASON_MAX;

/// What a message cannot know of, because it lies in the future.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bounds {
    /// The message's own order number.
    pub(super) order: OrderNo,
    /// The position of the service's last call.
    pub(super) last_call: u64,
}

/// The operator's message for a call whose turn has not come.
#[derive(Debug)]
pub(super) struct Veto {
    /// The call's position.
    pub(super) call: u64,
    len: usize,
    bytes: [u8; VETO_BYTES_MAX],
}

impl Veto {
    pub(super) fn data(&self) -> &[u8] {
        &self.bytes[..self.len]
    }

    /// The call's order number and participants, and the reason.
    pub(super) fn fields(&self) -> (OrderNo, Participants<'_>, &str) {
        let Some(Message::Veto { order, participants, reason, .. }) = Message::parse(self.data()) else {
            unreachable!("only vetoes are kept");
        };
        (order, participants, reason)
    }
}

#[derive(Debug)]
pub(super) struct Slot {
    pub(super) id: NodeId,
    /// The position and the order number of the last decided call.
    pub(super) decided: u64,
    pub(super) passed: OrderNo,
    /// The sum of the digests of all successes.
    pub(super) checksum: u64,
    /// The position and the order number of the last call that an earlier release has applied.
    pub(super) skipped: u64,
    pub(super) base: OrderNo,
    /// `decided` in the last decision.
    pub(super) told: u64,
    /// The entries of the latest vote that counts. Those before the byte `head_at` are decided.
    entries: Vec<u8>,
    head_at: usize,
    /// The replica that has sent them.
    pub(super) voter: String,
    /// The notes for the next decision.
    pub(super) outbox: Vec<u8>,
    /// By position.
    pub(super) vetoes: Vec<Veto>,
    /// The highest order number in a veto that has found no room there.
    pub(super) lost_veto: OrderNo,
    /// The replica that was overruled last, and by whom. Both are empty if there is none.
    pub(super) overruled: String,
    pub(super) overruled_by: String,
}

fn replace_text(text: &mut String, new: &str) {
    text.clear();
    text.push_str(new);
}

/// What an entry adds to the checksum if its call succeeds.
const fn digest_of(entry: &Entry<'_>) -> u64 {
    if let Answer::Yes { digest, .. } = entry.answer { digest } else { 0 }
}

impl Slot {
    pub(super) const BYTES: usize =
        size_of::<Self>() + ENTRIES_BYTES_MAX + OUTBOX_MAX + VETOES_MAX * size_of::<Veto>() + 3 * REPLICA_NAME_MAX;

    pub(super) fn new() -> Self {
        Self {
            id: NodeId::default(),
            decided: 0,
            passed: OrderNo::default(),
            checksum: 0,
            skipped: 0,
            base: OrderNo::default(),
            told: 0,
            entries: Vec::with_capacity(ENTRIES_BYTES_MAX),
            head_at: 0,
            voter: String::with_capacity(REPLICA_NAME_MAX),
            outbox: Vec::with_capacity(OUTBOX_MAX),
            vetoes: Vec::with_capacity(VETOES_MAX),
            lost_veto: OrderNo::default(),
            overruled: String::with_capacity(REPLICA_NAME_MAX),
            overruled_by: String::with_capacity(REPLICA_NAME_MAX),
        }
    }

    /// Makes this the slot of a new service.
    pub(super) fn reset(&mut self, id: NodeId) {
        self.id = id;
        self.decided = 0;
        self.passed = OrderNo::default();
        self.checksum = 0;
        self.skipped = 0;
        self.base = OrderNo::default();
        self.told = 0;
        self.set_pending("", &[]);
        self.outbox.clear();
        self.vetoes.clear();
        self.lost_veto = OrderNo::default();
        self.on_overruled("", "");
    }

    /// The entries that wait for a decision.
    pub(super) fn pending(&self) -> List<'_, Entry<'_>> {
        List::trusted(&self.entries[self.head_at..])
    }

    /// The first of them.
    pub(super) fn head(&self) -> Option<Entry<'_>> {
        self.pending().next()
    }

    pub(super) fn set_pending(&mut self, voter: &str, entries: &[u8]) {
        replace_text(&mut self.voter, voter);
        self.entries.clear();
        self.entries.extend_from_slice(entries);
        self.head_at = 0;
    }

    pub(super) const fn drop_pending(&mut self) {
        self.head_at = self.entries.len();
    }

    /// Whether the outbox can take the notes of one more call.
    pub(super) const fn has_room(&self) -> bool {
        self.outbox.len() < OUTBOX_PAUSE
    }

    /// The veto for the next call, if there is one.
    pub(super) fn due_veto(&self) -> Option<&Veto> {
        self.vetoes.first().filter(|veto| veto.call == self.decided + 1)
    }

    pub(super) fn on_hello(&mut self, replica: &str) {
        if self.overruled == replica {
            self.on_overruled("", "");
        }
    }

    pub(super) fn on_overruled(&mut self, replica: &str, by: &str) {
        replace_text(&mut self.overruled, replica);
        replace_text(&mut self.overruled_by, by);
    }

    /// A decision has told the service all that there was to tell.
    pub(super) fn on_told(&mut self) {
        self.told = self.decided;
        self.outbox.clear();
    }

    /// Lets a vote's undecided entries replace the pending ones, unless it is void. Returns whether it has.
    pub(super) fn on_vote(&mut self, vote: Vote<'_>, bounds: Bounds, mutation: Mutation) -> bool {
        let calls: usize = vote.entries.map(|entry| usize::from(entry.calls)).sum();
        let is_within_sequence = vote.after.checked_add(calls as u64).is_some_and(|last| last <= bounds.last_call);
        if calls > VOTE_CALLS_MAX || !is_within_sequence {
            return false;
        }
        let Some(undecided) = self.undecided_part(vote, mutation) else { return false };
        let Some(first) = undecided.into_iter().next() else { return false };
        let overrules_peer = self.head().is_some_and(|head| {
            matches!((head.answer, first.answer), (Answer::Yes { .. }, Answer::No(_))) && head.read == first.read
        });
        mutate!(NoReplacesYes in mutation => let overrules_peer = false);
        if overrules_peer || !self.may_follow(undecided, bounds) {
            return false;
        }
        self.set_pending(vote.replica, undecided.bytes());
        true
    }

    /// A vote's entries after the decided calls; `None` unless they rest on just what was decided.
    fn undecided_part<'a>(&self, vote: Vote<'a>, mutation: Mutation) -> Option<List<'a, Entry<'a>>> {
        let Vote { after: mut position, mut checksum, mut entries, .. } = vote;
        while position < self.decided {
            let entry = entries.next()?;
            position += u64::from(entry.calls);
            if entry.is_kept {
                checksum = checksum.wrapping_add(digest_of(&entry));
            }
        }
        mutate!(IgnoreChecksum in mutation => checksum = self.checksum);
        (position == self.decided && checksum == self.checksum).then_some(entries)
    }

    /// Whether these entries can be those of the service's next calls.
    pub(super) fn may_follow<'a>(&self, entries: List<'a, Entry<'a>>, bounds: Bounds) -> bool {
        let mut previous = self.passed;
        for entry in entries {
            if !is_between(entry.order, previous, bounds) || !self.is_among(entry.participants) {
                return false;
            }
            previous = entry.order;
        }
        true
    }

    /// An empty list stands for the service alone.
    fn is_among(&self, participants: Participants<'_>) -> bool {
        participants.is_empty() || participants.iter().any(|id| id == self.id)
    }

    /// Passes over calls that an earlier release has applied, unless the message is void. Returns whether it has.
    pub(super) fn on_skip(&mut self, decided: u64, through: u64, order: OrderNo, bounds: Bounds) -> bool {
        // It ends before a vetoed call, which a replica that is behind would otherwise apply.
        let veto = self.vetoes.first().filter(|veto| veto.call <= through);
        let (through, order) = veto.map_or((through, order), |veto| {
            (veto.call - 1, order.min(OrderNo::new(veto.fields().0.get().saturating_sub(1))))
        });
        let is_next = decided == self.decided && decided < through && through <= bounds.last_call;
        if !is_next || !is_between(order, self.passed, bounds) || !self.has_room() {
            return false;
        }
        Note::Skipped(decided, through).write(&mut self.outbox);
        self.skipped = through;
        self.base = order;
        self.drop_pending();
        self.advance_to(through, order);
        true
    }

    /// Keeps the veto in `data` until its turn, unless it is void.
    pub(super) fn on_veto(&mut self, data: &[u8], bounds: Bounds) {
        let Some(Message::Veto { call, order, participants, .. }) = Message::parse(data) else { return };
        let is_waiting = self.decided < call && call <= bounds.last_call && is_between(order, self.passed, bounds);
        let is_known = self.vetoes.iter().any(|veto| veto.call == call);
        if is_waiting && !is_known && self.is_among(participants) && !self.keep_veto(call, data) {
            self.lost_veto = self.lost_veto.max(order);
        }
    }

    /// Keeps a veto's message, unless its call has one already or there are too many. Returns whether it has.
    pub(super) fn keep_veto(&mut self, call: u64, data: &[u8]) -> bool {
        let Err(place) = self.vetoes.binary_search_by_key(&call, |veto| veto.call) else { return false };
        if self.vetoes.len() == VETOES_MAX {
            return false;
        }
        let mut veto = Veto { call, len: data.len(), bytes: [0; VETO_BYTES_MAX] };
        veto.bytes[..data.len()].copy_from_slice(data);
        self.vetoes.insert(place, veto);
        true
    }

    /// Records the outcome of the next call, which has this order number, or of all calls that share its entry.
    pub(super) fn settle(&mut self, order: OrderNo, has_succeeded: bool, mutation: Mutation) {
        let mut rest = self.pending();
        let Some(head) = rest.next().filter(|head| head.order == order) else {
            assert!(!has_succeeded, "only a veto decides a call without its entry");
            self.drop_pending();
            return self.advance_to(self.decided + 1, order);
        };
        let position = self.decided + u64::from(head.calls);
        let digest = if has_succeeded { digest_of(&head) } else { 0 };
        // The later entries were made on a state with this call's effects, or without them.
        let was_assumed = head.is_kept == has_succeeded;
        mutate!(KeepWrongAssumptions in mutation => let was_assumed = true);
        let bytes_left = if was_assumed { rest.bytes().len() } else { 0 };
        self.head_at = self.entries.len() - bytes_left;
        self.checksum = self.checksum.wrapping_add(digest);
        self.advance_to(position, order);
    }

    fn advance_to(&mut self, position: u64, order: OrderNo) {
        self.decided = position;
        // A veto may name a wrong order number, and `passed` must never fall.
        self.passed = self.passed.max(order);
        self.vetoes.retain(|veto| veto.call > position);
    }
}
