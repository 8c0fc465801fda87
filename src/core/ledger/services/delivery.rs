//! The ledger's part: it refuses what the roles forbid (R-ROLES), applies each numbered message, and appends the
//! decisions that there is room for (R-TELL).
//!
//! **Why a decision may wait.** It cannot be refused like a request, and a dead service must not hold up the votes of
//! others with its full backlog. So its notes stay in their outbox until a later message finds room.

use ordain_types::{Cause, NodeId, OrderNo, Participants, Principal, Refusal, TxId, mutate};
use ordain_wire::Features;
use ordain_wire::data::cursor::CursorId;
use ordain_wire::data::votes;
use ordain_wire::data::voting::{self, LEDGER, Message, Standing};
use ordain_wire::frame::EntryView as Entry;
use ordain_wire::transaction::TransactionView;

use super::slot::Bounds;
use super::slot_set::SlotSet;
use super::{Numbered, Role};
use crate::state::Ledger;
use crate::state::verdict::Why;

/// The most decisions after one message: one for each participant of the widest call.
pub const DECISIONS_MAX: usize = ordain_types::PARTICIPANTS_MAX;
/// The decisions after one message stop once they fill this fraction of any limit of retention. So the message stays
/// retained until it is answered, and the messages in flight leave the archives time to sync (R-STALL).
const RETENTION_SHARE: usize = 64;
/// How the id of every decision begins.
const ID_PREFIX: [u8; 4] = *b"\xffdec";

/// The message in a transaction from `sender`, with the service whose vote sequence it names.
fn message_in<'a>(sender: Principal, participants: Participants<'_>, data: &'a [u8]) -> Option<(NodeId, Message<'a>)> {
    let service = voting::addressee(participants, data).filter(|_| participants.len() == 1)?;
    let message = Message::parse(data)?;
    let is_valid = match message {
        Message::Decision(_) => sender == LEDGER,
        Message::Observers(first, last) => first <= last,
        _ => true,
    };
    is_valid.then_some((service, message))
}

/// The message in an archived transaction.
fn archived_message<'a>(archived: &TransactionView<'a>, ids: Participants<'_>) -> Option<(NodeId, Message<'a>)> {
    message_in(archived.sender?, ids, archived.data)
}

impl Ledger {
    /// Whether the ledger reads the messages of vote sequences, and decides calls.
    #[must_use]
    pub const fn decides_calls(&self) -> bool {
        self.data.rules.decides_calls()
    }

    /// A participant's role, if it has one.
    #[must_use]
    pub fn role(&self, id: NodeId) -> Option<Role> {
        self.services.roles.of(id)
    }

    /// Where a service stands; `None` if the participant is no service.
    #[must_use]
    pub fn standing(&self, service: NodeId) -> Option<Standing> {
        Some(self.services.standing(self.services.roles.index_of(service)?))
    }

    /// The replica of a service that was overruled last and has not started since, and the peer that has overruled it.
    fn overruled(&self, service: NodeId) -> Option<(&str, &str)> {
        let slot = &self.services.slots[self.services.roles.index_of(service)?];
        (!slot.overruled.is_empty()).then_some((&slot.overruled, &slot.overruled_by))
    }

    /// If this cursor reports the replica that was overruled last, the cursor of the peer that has overruled it.
    #[must_use]
    pub fn overruler_of(&self, report: CursorId) -> Option<CursorId> {
        let service = report.participant()?;
        let (replica, peer) = self.overruled(service)?;
        // Names come from clients, so one that no cursor can have is not shown.
        let cursor = |name| CursorId::new(Some(service), name).ok().filter(CursorId::is_named);
        cursor(peer).filter(|_| cursor(replica).map(votes::stopped_cursor) == Some(report))
    }

    /// The bytes that a transaction allocates if it gives a role (R-MEMORY).
    pub(crate) fn growth_for_role(&self, participants: Participants<'_>, data: &[u8]) -> usize {
        if !self.decides_calls() || !voting::may_give_role(data) {
            return 0;
        }
        let roles = &self.services.roles;
        match message_in(LEDGER, participants, data) {
            Some((service, Message::Hello { .. })) if roles.of(service).is_none() => {
                self.services.growth_for(roles.services() + 1)
            }
            Some((_, Message::Observers(..))) => self.services.growth_for(0),
            _ => 0,
        }
    }

    /// False if the roles cannot stand against a transaction. This is all that they cost other transactions.
    #[inline(always)]
    pub(crate) fn may_concern_services(&self, participants: Participants<'_>, data: &[u8]) -> bool {
        votes::has_magic(data) || self.services.roles.may_include_service(participants)
    }

    /// Why a client's transaction must be refused, as far as services are concerned.
    #[inline(never)]
    pub(crate) fn objection_of_services(&self, participants: Participants<'_>, data: &[u8]) -> Option<Why> {
        if !self.decides_calls() {
            return None;
        }
        let roles = &self.services.roles;
        if voting::addressee(participants, data).is_some() {
            return match message_in(LEDGER, participants, data) {
                None | Some((_, Message::Decision(_))) => Some(Refusal::Malformed.into()),
                Some((service, message)) => roles.objection(service, &message).map(Why::from),
            };
        }
        // Replicas of an earlier release would decide calls among themselves. They stop at `forbidden`.
        let is_old_vote = votes::voter(participants.iter(), data).is_some();
        mutate!(AcceptOldVotes in self.services.mutation => let is_old_vote = false);
        if is_old_vote && participants.iter().filter_map(votes::service_of).any(|id| roles.index_of(id).is_some()) {
            return Some(Cause::Forbidden.into());
        }
        mutate!(OrderWithoutRoles in self.services.mutation => return None);
        roles.first_without_role(participants).map(|seat| Cause::NoRole(seat).into())
    }

    /// Applies the transaction that has just got its number, if it is a message, and appends decisions.
    #[inline(never)]
    pub(crate) fn on_message(&mut self, entry: &Entry<'_>, data: &[u8]) {
        if !self.decides_calls() {
            return;
        }
        let Some((service, message)) = message_in(entry.principal, entry.participants, data) else { return };
        let is_counted_vote = self.apply_message(service, message, data);
        let sender = self.services.sender_of(service, &message);
        self.append_decisions(sender.unwrap_or(0), sender.filter(|_| is_counted_vote));
    }

    /// Applies the message that has the last order number. Returns whether it is a vote that counts.
    fn apply_message(&mut self, service: NodeId, message: Message<'_>, data: &[u8]) -> bool {
        let bounds = Bounds { order: self.last_order(), last_call: self.last_of(Some(service)) };
        self.services.apply(Numbered { service, message, data, bounds })
    }

    /// Tells the services that have news, or for which `hinter` has hints. It goes round from the index `next`.
    fn append_decisions(&mut self, mut next: usize, hinter: Option<usize>) {
        let retained = self.limits.retain_entries.min(self.limits.retain_parts);
        let mut count_left = retained.div_ceil(RETENTION_SHARE).min(retained - 1).min(DECISIONS_MAX);
        let mut bytes_left = self.data_limits().map_or(0, |limits| limits.retain_data / RETENTION_SHARE);
        let mut hinted = hinter.map(|giver| self.services.hinted_by(giver)).unwrap_or_default();
        let mut without_room = SlotSet::default();
        while count_left > 0 && bytes_left > 0 {
            let due = self.services.with_news.with(hinted).without(without_room);
            let Some(index) = due.lowest_from(next).or_else(|| due.lowest_from(0)) else { return };
            let hinter = hinter.filter(|_| hinted.contains(index));
            hinted.remove(index);
            next = index + 1;
            if let Some(len) = self.append_decision(index, hinter) {
                count_left -= 1;
                bytes_left = bytes_left.saturating_sub(len);
            } else {
                without_room.insert(index);
            }
        }
    }

    /// Appends a service's decision, and returns its length; `None` if a backlog has no room for it.
    fn append_decision(&mut self, index: usize, hinter: Option<usize>) -> Option<usize> {
        let service = self.services.slots[index].id;
        let sequence = votes::sequence_of(service).expect("a service has sent a hello");
        // The buffer is taken out, so that the ledger can change while it is read. It keeps its memory.
        let mut data = core::mem::take(&mut self.services.decision);
        self.services.write_decision(index, &mut data);
        let len_without_hints = data.len();
        if let Some(giver) = hinter {
            self.services.write_hints(giver, index, &mut data);
        }
        let mut has_room = self.has_spare_room(sequence, data.len());
        if !has_room && self.services.with_news.contains(index) {
            data.truncate(len_without_hints);
            has_room = self.make_room_for_decision(sequence, data.len());
        }
        if has_room {
            self.number_decision(sequence, &data);
            let message = Message::parse(&data).expect("the ledger writes valid decisions");
            self.apply_message(service, message, &data);
        }
        let len = data.len();
        self.services.decision = data;
        has_room.then_some(len)
    }

    fn number_decision(&mut self, sequence: NodeId, data: &[u8]) {
        let order = self.last_order().next();
        let ids = [sequence.get().to_le_bytes()];
        self.append_without_session(LEDGER, self.unused_id(order), Participants::held(&ids), data);
        if !self.data.backlogs.is_empty() {
            self.copy_to_backlogs(order);
        }
    }

    /// The id for the decision that gets this order number. A client that has taken the usual one gains nothing, and
    /// one that uses it later is refused (R-SENDER).
    fn unused_id(&self, order: OrderNo) -> TxId {
        let mut candidates = (0..=u32::MAX).map(|attempt| {
            let mut id = [0; 16];
            id[..4].copy_from_slice(&ID_PREFIX);
            id[4..8].copy_from_slice(&attempt.to_be_bytes());
            id[8..].copy_from_slice(&order.get().to_be_bytes());
            TxId::new(id)
        });
        candidates.find(|id| !self.has_id(*id)).expect("the ledger remembers fewer ids")
    }

    /// For a restore: false if an archived transaction is a decision that does not follow from this ledger.
    pub(crate) fn may_have_decided(&self, archived: &TransactionView<'_>, ids: Participants<'_>) -> bool {
        let Some((service, Message::Decision(decision))) = archived_message(archived, ids) else { return true };
        self.services.roles.index_of(service).is_some_and(|index| self.services.would_tell(index, &decision))
    }

    /// For a restore: puts the rules for messages in force before the first, since the backup may be older than they.
    pub(crate) fn prepare_for_message(&mut self, archived: &TransactionView<'_>, ids: Participants<'_>) {
        if !self.decides_calls() && archived_message(archived, ids).is_some() {
            self.require_for_restore(archived.ts, Features::LATEST.with(Features::LONG_DATA));
        }
    }

    /// For a restore: applies the transaction that was just replayed. Its decisions follow in the archive, or else are
    /// appended after the successor's first message.
    pub(crate) fn replay_message(&mut self, archived: &TransactionView<'_>, ids: Participants<'_>) {
        mutate!(ReplayWithoutMessages in self.services.mutation => return);
        if let Some((service, message)) = archived_message(archived, ids) {
            self.apply_message(service, message, archived.data);
        }
    }
}

impl super::Services {
    /// Whether a participant's sequence must never start again, because positions count in it, or it carries votes.
    pub(crate) fn needs_sequence(&self, id: NodeId) -> bool {
        mutate!(ExpireRoles in self.mutation => return false);
        let is_vote_sequence = votes::service_of(id).is_some_and(|service| self.roles.index_of(service).is_some());
        is_vote_sequence || self.roles.of(id).is_some()
    }
}
