//! What servers know of votes (R-VOTERS): the id of a service's vote sequence, whose vote a transaction is, and the
//! names of the cursors that accompany a replica's own.
//!
//! **Not here**: what a vote says. `voting` has that.

use ordain_types::{NodeId, Participants};
use siphasher::sip::SipHasher13;

use super::cursor::{CursorId, NAME_MAX};

/// The vote sequence of service 0. Those of the others follow.
pub const FIRST_SEQUENCE: NodeId = NodeId::new(4_250_000_000);
/// How the data of every vote begins. It is not valid UTF-8, so no text is taken for a vote.
pub const MAGIC: [u8; 8] = *b"\xffvote\x9c\x17\xe5";

const VOTES: &str = "votes.";
const STOPPED: &str = "stopped.";
/// How many characters at the end of a shortened name are a hash of the whole.
const HASH_DIGITS: usize = 8;

/// The vote sequence of a service; `None` if its id is too large to have one.
#[must_use]
pub fn sequence_of(service: NodeId) -> Option<NodeId> {
    service.get().checked_add(FIRST_SEQUENCE.get()).map(NodeId::new)
}

/// The service for whose votes this id is reserved.
#[must_use]
pub fn service_of(sequence: NodeId) -> Option<NodeId> {
    sequence.get().checked_sub(FIRST_SEQUENCE.get()).map(NodeId::new)
}

/// Whether any of these ids is reserved for votes.
#[inline(always)]
#[must_use]
pub fn any_reserved(participants: Participants<'_>) -> bool {
    participants.iter().any(|id| id >= FIRST_SEQUENCE)
}

/// Whether data begins like a vote, or like any other message of a vote sequence.
#[inline(always)]
#[must_use]
pub fn has_magic(data: &[u8]) -> bool {
    data.first_chunk() == Some(&MAGIC)
}

/// The service in whose name a transaction votes; `None` if it is no vote.
#[must_use]
pub fn voter(participants: impl IntoIterator<Item = NodeId>, data: &[u8]) -> Option<NodeId> {
    if !has_magic(data) {
        return None;
    }
    service_of(participants.into_iter().next()?)
}

/// The cursor that keeps the votes for a replica; `None` if its service can have no vote sequence.
#[must_use]
pub fn vote_cursor(replica: CursorId) -> Option<CursorId> {
    let sequence = sequence_of(replica.participant()?)?;
    Some(with_prefix(Some(sequence), VOTES, replica.name()))
}

/// The cursor by which a replica reports that it has stopped.
#[must_use]
pub fn stopped_cursor(replica: CursorId) -> CursorId {
    with_prefix(replica.participant(), STOPPED, replica.name())
}

/// A replica's vote cursor and its stopped cursor. Only a named cursor of a participant can be a replica's.
pub fn companions(replica: CursorId) -> impl Iterator<Item = CursorId> {
    let is_replica = replica.is_named() && replica.participant().is_some();
    vote_cursor(replica).into_iter().chain([stopped_cursor(replica)]).filter(move |_| is_replica)
}

/// Whether a cursor keeps the votes for a replica.
#[must_use]
pub fn is_vote_cursor(cursor: CursorId) -> bool {
    cursor.participant().and_then(service_of).is_some() && cursor.padded().starts_with(VOTES.as_bytes())
}

/// Whether a cursor reports that a replica has stopped.
#[must_use]
pub fn is_stopped(cursor: CursorId) -> bool {
    cursor.participant().is_some() && cursor.padded().starts_with(STOPPED.as_bytes())
}

/// The name of the replica that a cursor reports as stopped. A long name is shortened.
#[must_use]
pub fn stopped_replica(cursor: &CursorId) -> Option<&str> {
    cursor.participant()?;
    cursor.name().strip_prefix(STOPPED)
}

/// The service of the replica that a cursor accompanies; `None` for an ordinary cursor.
#[must_use]
pub fn service_of_companion(cursor: CursorId) -> Option<NodeId> {
    let participant = cursor.participant()?;
    if is_vote_cursor(cursor) { service_of(participant) } else { is_stopped(cursor).then_some(participant) }
}

/// The cursor named `prefix` and then `name`. If that is too long, it is cut, and ends with a hash of `name`.
fn with_prefix(participant: Option<NodeId>, prefix: &str, name: &str) -> CursorId {
    let mut joined = [0; NAME_MAX];
    for (slot, byte) in joined.iter_mut().zip(prefix.bytes().chain(name.bytes())) {
        *slot = byte;
    }
    if prefix.len() + name.len() > NAME_MAX {
        // Long names often differ only at their end, as those of pods do.
        let hash = SipHasher13::new().hash(name.as_bytes()).to_le_bytes();
        for (slot, byte) in joined[NAME_MAX - HASH_DIGITS..].iter_mut().zip(hash) {
            *slot = b"0123456789abcdefghijklmnopqrstuv"[usize::from(byte % 32)];
        }
    }
    CursorId::from_padded(participant, &joined).expect("all parts have only the characters of a name")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replica(service: u32, name: &str) -> CursorId {
        CursorId::new(Some(NodeId::new(service)), name).unwrap()
    }

    #[test]
    fn a_vote_is_in_the_name_of_its_first_participant() {
        let ids = [4_250_000_007, 4_250_000_008, 7].map(NodeId::new);
        assert_eq!(voter(ids, &MAGIC), Some(NodeId::new(7)));
        assert_eq!(voter(ids, b"other data"), None);
        assert_eq!(voter(ids.into_iter().rev(), &MAGIC), None);
    }

    #[test]
    fn every_replica_has_companions_of_its_own() {
        assert!(companions(replica(7, "a")).eq([replica(4_250_000_007, "votes.a"), replica(7, "stopped.a")]));
        assert!(companions(replica(44_967_296, "a")).eq([replica(44_967_296, "stopped.a")]));
        let one = companions(replica(7, "payments-replica-in-frankfurt-01"));
        let other = companions(replica(7, "payments-replica-in-frankfurt-02"));
        for (one, other) in one.zip(other) {
            assert_ne!(one, other);
            assert_eq!(service_of_companion(one), Some(NodeId::new(7)));
        }
    }
}
