//! What a store knows of its service's decisions.
//!
//! **Format.** `v3 CHECKSUM COMPARED READ DATA ATTEMPTS BASIS`, where an unknown checksum is `-`. The texts of earlier
//! releases begin with `v1` or `v2`, and also end with their basis.
use std::fmt;

use ordain_session::shared::bookmark::Bookmark;
use ordain_types::{OrderNo, ParticipantSeq};

use crate::store::StoreError;

pub(crate) const INVALID: &str = "the voting state in the replica's store is damaged, or uses the format of a later release; \
    start this replica from a copy of another replica's store";

/// What comparisons with its peers have shown of a store's data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DataState {
    /// No difference is known.
    #[default]
    Sound,
    /// It differs from a peer's, and no majority says which is right. Fresh reads are refused.
    Disputed,
    /// It differs from that of a majority. Fresh reads are refused, and its replica does not vote.
    Outvoted,
}

impl DataState {
    const fn word(self) -> &'static str {
        match self {
            Self::Sound => "sound",
            Self::Disputed => "disputed",
            Self::Outvoted => "outvoted",
        }
    }
}

/// A store's position among the decisions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VotePosition {
    /// The sum of the digests of its successes. A store of an earlier release has none until it adopts a decision's.
    pub checksum: Option<u64>,
    /// The last call at which that checksum has equalled a decision's. Later calls are not answered yet.
    pub compared: OrderNo,
    /// The store needs no message of the vote sequence up to this one.
    pub read: ParticipantSeq,
    /// Whether its data may be read.
    pub data: DataState,
    /// How many processes in a row have begun the next call, and have not lived to say more.
    pub attempts: u8,
    /// The last decision on which a commit rests. If a restore loses it, those calls may be decided differently.
    pub basis: Bookmark,
}

impl VotePosition {
    /// Reads what [`Store::votes`](crate::Store::votes) has returned. `None` if the store has followed no decision yet.
    pub fn read(stored: &str) -> Result<Option<Self>, StoreError> {
        match stored.split_whitespace().collect::<Vec<_>>()[..] {
            [] | ["v1" | "v2", ..] => Ok(None),
            ["v3", ref words @ ..] => Ok(Some(Self::of_words(words).ok_or(INVALID)?)),
            _ => Err(INVALID.into()),
        }
    }

    fn of_words(words: &[&str]) -> Option<Self> {
        let [checksum, compared, read, data, attempts, basis] = *words else { return None };
        let states = [DataState::Sound, DataState::Disputed, DataState::Outvoted];
        Some(Self {
            checksum: if checksum == "-" { None } else { Some(checksum.parse().ok()?) },
            compared: OrderNo::new(compared.parse().ok()?),
            read: ParticipantSeq::new(read.parse().ok()?),
            data: states.into_iter().find(|state| state.word() == data)?,
            attempts: attempts.parse().ok()?,
            basis: basis.parse().ok()?,
        })
    }

    /// The basis in the text of any release.
    pub fn basis_in(stored: &str) -> Result<Bookmark, StoreError> {
        match stored.split_whitespace().collect::<Vec<_>>()[..] {
            [] => Ok(Bookmark::START),
            ["v1" | "v2" | "v3", .., basis] => Ok(basis.parse().map_err(|_| INVALID)?),
            _ => Err(INVALID.into()),
        }
    }
}

impl fmt::Display for VotePosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { checksum, compared, read, data, attempts, basis } = self;
        let checksum = checksum.map_or("-".to_owned(), |checksum| checksum.to_string());
        write!(f, "v3 {checksum} {compared} {read} {} {attempts} {basis}", data.word())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_position_is_read_back_from_its_text() {
        let basis = Bookmark::START;
        for text in [format!("v3 1 2 3 sound 0 {basis}"), format!("v3 - 2 3 outvoted 2 {basis}")] {
            assert_eq!(VotePosition::read(&text).unwrap().unwrap().to_string(), text);
        }
        for text in [format!("v4 1 2 3 sound 0 {basis}"), format!("v3 1 2 {basis}"), format!("v3 1 2 3 fine 0 {basis}")]
        {
            assert!(VotePosition::read(&text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_position_of_an_earlier_release_has_only_a_basis() {
        let text = format!("v2 1 2 3 4 5 6 true {}", Bookmark::START);
        assert_eq!(VotePosition::read(&text).unwrap(), None);
        assert_eq!(VotePosition::basis_in(&text).unwrap(), Bookmark::START);
    }
}
