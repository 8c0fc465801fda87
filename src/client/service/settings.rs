//! What a replica was told, and what it stores beside its bookmark.
use std::collections::BTreeSet;
use std::fmt;

use ordain_types::{Instance, NodeId, OrderNo, ParticipantSeq, Span, Timestamp};
use ordain_wire::data::cursor::CursorId;

use super::store::{Store, StoreError};
use super::together::Together;
use crate::connector::Connector;
use crate::subscription::bookmark::Bookmark;

#[derive(Clone, Debug)]
pub(super) struct Settings {
    pub(super) connector: Connector,
    pub(super) cursor: CursorId,
    pub(super) service: NodeId,
    pub(super) keep_results: Span,
    pub(super) together: Together,
    pub(super) trust_through: OrderNo,
    pub(super) speculate: bool,
}

impl Settings {
    pub(super) fn warn(&self, text: impl fmt::Display) {
        let name = self.cursor.name();
        self.connector.warnings.say(format_args!("replica {name} of participant {}: {text}", self.service));
    }

    pub(super) fn connector_to(&self, instance: Instance) -> Connector {
        self.connector.clone().with_instance(instance)
    }
}

/// A store's position among the votes. Its text is `v1 IDS_AFTER TOGETHER_AT COMPARED BASIS`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct VotePosition {
    /// The store has the ids of the calls after this one.
    pub(super) ids_after: OrderNo,
    /// The timestamp of the last call that was committed together with other shards; 0 if there is none.
    pub(super) together_at: Timestamp,
    /// The votes up to this one say nothing of a call that was unsettled at the last commit. A cursor cannot tell that
    /// of a store that was copied from a peer.
    pub(super) compared: ParticipantSeq,
    /// The last vote on which a commit rests. If a restore loses it, that call may be decided differently.
    pub(super) basis: Bookmark,
}

impl VotePosition {
    /// Reads what [`Store::votes`] has returned.
    pub(super) fn read(stored: &str) -> Result<Option<Self>, StoreError> {
        let invalid = "the stored position among the votes is damaged, or of a later release; start this replica from \
                       a copy of a peer's store";
        match stored.trim() {
            "" => Ok(None),
            text => Ok(Some(Self::parse(text).ok_or(invalid)?)),
        }
    }

    fn parse(text: &str) -> Option<Self> {
        let (ids_after, rest) = text.strip_prefix("v1 ")?.split_once(' ')?;
        let (together_at, rest) = rest.split_once(' ')?;
        let (compared, basis) = rest.split_once(' ')?;
        Some(Self {
            ids_after: OrderNo::new(ids_after.parse().ok()?),
            together_at: Timestamp::new(together_at.parse().ok()?),
            compared: ParticipantSeq::new(compared.parse().ok()?),
            basis: basis.parse().ok()?,
        })
    }
}

impl fmt::Display for VotePosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "v1 {} {} {} {}", self.ids_after, self.together_at.get(), self.compared, self.basis)
    }
}

/// What a replica has learnt for good. Its text is `n1 TRUSTED ALL_STORE_IDS PARTNER...`.
///
/// It is apart from the [`VotePosition`], because release 0.1.3 refuses any addition to that.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Notes {
    /// R-TRUST: the last call that the operator has excused from the comparison.
    pub(super) trusted: OrderNo,
    /// R-ID-ONCE: the service was seen to have no replica that would apply a repeated id.
    pub(super) all_store_ids: bool,
    /// R-PARTNERS: the shards of all calls that it has committed together, its own among them.
    pub(super) partners: BTreeSet<NodeId>,
}

impl Notes {
    /// Reads what [`Store::notes`] has returned.
    fn read(stored: &str) -> Result<Self, StoreError> {
        let invalid =
            "the stored notes are damaged, or of a later release; start this replica from a copy of a peer's store";
        match stored.trim() {
            "" => Ok(Self::default()),
            text => Ok(Self::parse(text).ok_or(invalid)?),
        }
    }

    fn parse(text: &str) -> Option<Self> {
        let mut words = text.strip_prefix("n1 ")?.split(' ');
        let trusted = OrderNo::new(words.next()?.parse().ok()?);
        let all_store_ids = words.next()?.parse().ok()?;
        let partners = words.map(|word| word.parse().ok().map(NodeId::new)).collect::<Option<_>>()?;
        Some(Self { trusted, all_store_ids, partners })
    }
}

impl fmt::Display for Notes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n1 {} {}", self.trusted, self.all_store_ids)?;
        for partner in &self.partners {
            write!(f, " {partner}")?;
        }
        Ok(())
    }
}

/// How far a store has come.
#[derive(Clone, Debug)]
pub(super) struct Progress {
    pub(super) bookmark: Bookmark,
    /// `None` if it has never followed votes, or does not store this.
    pub(super) votes: Option<VotePosition>,
    pub(super) notes: Notes,
}

impl Progress {
    pub(super) fn read(store: &mut dyn Store) -> Result<Self, StoreError> {
        let bookmark = store.bookmark()?;
        let votes = VotePosition::read(&store.votes()?)?;
        let notes = Notes::read(&store.notes()?)?;
        Ok(Self { bookmark, votes, notes })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notes_are_read_back_from_their_text() {
        let notes = Notes { trusted: OrderNo::new(812), all_store_ids: true, partners: [1, 7].map(NodeId::new).into() };
        assert_eq!(notes.to_string(), "n1 812 true 1 7");
        for notes in [notes, Notes::default()] {
            assert_eq!(Notes::read(&notes.to_string()).unwrap(), notes);
        }
        for text in ["n2 0 true", "n1 0", "n1 x true", "n1 0 true 1,7"] {
            assert!(Notes::read(text).is_err(), "{text}");
        }
    }
}
