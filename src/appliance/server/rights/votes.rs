//! The rights that follow from giving a service's outcomes (R-VOTERS): to vote in its name, and to use its vote
//! sequence.
//!
//! **Why not `write.allowed`.** A vote decides a call's outcome, and a false one can create money. So no list grants it
//! but the one that grants outcomes.
//! **Why by data and cursors.** A cluster may use a reserved id as an ordinary participant, and that must go on.
//!
//! Adding or removing a cursor `votes.NAME` changes who may vote, so it counts as a reload of the rights (R-RIGHTS).
use ordain_protocol::ledger::Ledger;
use ordain_types::{NodeId, Participants, Principal};
use ordain_wire::command::Change;
use ordain_wire::data::cursor::CursorId;
use ordain_wire::data::votes;
use ordain_wire::data::voting::{self, Message};

use super::{Right, Rights};

/// Why a principal may not send a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Objection {
    /// It lacks this right for this participant.
    Lacks(Right, NodeId),
    /// The transaction names the vote sequence of another's service, which has been one since this entry.
    VoteSequence { service: NodeId, since: u64 },
}

/// The range that a transaction declares as observers.
fn declared_observers(data: &[u8]) -> Option<(NodeId, NodeId)> {
    if !voting::may_give_role(data) {
        return None;
    }
    let Message::Observers(first, last) = Message::parse(data)? else { return None };
    Some((first, last))
}

impl Rights {
    /// Why a principal may not send this transaction; `None` if it may.
    #[cold]
    pub(crate) fn objection(
        &self,
        principal: Principal,
        participants: Participants<'_>,
        data: &[u8],
        ledger: &Ledger,
    ) -> Option<Objection> {
        if let Some((first, last)) = declared_observers(data)
            && voting::addressee(participants, data).is_some()
        {
            // An observer's calls commit without it, and it can never become a service.
            if let Some(id) = self.to(Right::Admin).first_unnamed(principal, first, last) {
                return Some(Objection::Lacks(Right::Admin, id));
            }
            if participants.iter().eq([voting::sequence_for_observers(first)]) {
                return None;
            }
        }
        // If the transaction is a vote, this is the service in whose name it votes.
        let voting_service = votes::voter(participants.iter(), data);
        if let Some(service) = voting_service
            && !self.may_respond(principal, service)
        {
            return Some(Objection::Lacks(Right::Act, service));
        }
        for id in participants.iter() {
            // A vote may name any service's vote sequence, since shards that commit together vote into each other's.
            // It cannot pass for a vote of that service: it names its own, for which the right was checked above.
            let is_vote_into_vote_sequence = voting_service.is_some() && self.voters.service_of(id).is_some();
            if is_vote_into_vote_sequence {
                continue;
            }
            if !self.to(Right::Write).names(principal, id) {
                return Some(Objection::Lacks(Right::Write, id));
            }
            // Once replicas follow this id for votes, the right to write is not enough to name it.
            if let Some(service) = self.voters.service_of(id)
                && !self.may_respond(principal, service)
                && let Some(since) = ledger.vote_sequence_since(id)
            {
                return Some(Objection::VoteSequence { service, since });
            }
        }
        None
    }

    /// Whether a service's replica may make this change without a further right. It may acknowledge, remove and add the
    /// companions of its own cursor: that on its vote sequence, and that which marks it as stopped.
    pub(crate) fn is_replicas_change(
        &self,
        principal: Principal,
        cursor: CursorId,
        change: Change,
        ledger: &Ledger,
    ) -> bool {
        let Some(participant) = cursor.participant() else { return false };
        let is_own = if votes::is_vote_cursor(cursor) {
            self.voters.may_use(principal, participant)
        } else {
            votes::is_stopped(cursor) && self.may_respond(principal, participant)
        };
        match change {
            Change::Ack { .. } | Change::Remove { .. } => is_own,
            // The operator has granted the replica's cursor, and that bounds the room which its key can take.
            Change::AddCursor { quota: 0, drop_after: None, .. } => is_own && ledger.has_replica_of(cursor),
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use ordain_protocol::ledger::Limits;

    use super::*;
    use crate::config::acl::Allowed;

    fn rights(write: &str, read: &str, act: &str) -> Rights {
        let list = |text| Allowed::read(text).unwrap();
        Rights::of_lists([write, read, act, "none"].map(list), list(act))
    }

    #[test]
    fn exactly_those_who_act_for_a_service_vote_in_its_name() {
        let ledger = Ledger::new(Limits::laptop());
        for (write, name, ids, is_allowed) in [
            ("none", "seven", &[4_250_000_007_u32][..], true),
            ("none", "seven", &[4_250_000_007, 4_250_000_008], true),
            ("all", "seven", &[4_250_000_008, 4_250_000_007], false),
            ("all", "caller", &[4_250_000_007], false),
            ("none", "seven", &[4_250_000_007, 8], false),
            ("other=4250000008", "seven", &[4_250_000_007, 4_250_000_008], false),
        ] {
            let ids: Vec<_> = ids.iter().map(|id| id.to_le_bytes()).collect();
            let principal = Principal::of(name).unwrap();
            let objection =
                rights(write, "all", "seven=7").objection(principal, Participants::held(&ids), &votes::MAGIC, &ledger);
            assert_eq!(objection.is_none(), is_allowed, "{write}, {name}: {objection:?}");
        }
    }

    #[test]
    fn a_service_reads_its_vote_sequence_unless_the_id_is_given_to_another() {
        for (read, is_allowed) in [
            ("seven=7", true),
            ("seven=7, audit=all, load=4200000001..4294967295", true),
            ("seven=7, audit=7+4250000007", true),
            ("seven=7, other=4250000007", false),
            ("seven=7, other=4249999999..4250000100", false),
        ] {
            let rights = rights("none", read, "seven=7");
            let may_read = |id| rights.to(Right::Read).names(Principal::of("seven").unwrap(), NodeId::new(id));
            assert_eq!(may_read(4_250_000_007), is_allowed, "{read}");
            assert!(!may_read(4_250_000_008));
        }
    }
}
