//! What a replica was told, and what it stores beside its bookmark.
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
    /// The timestamp of the last call that was decided together with other shards; 0 if there is none.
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

/// How far a store has come.
#[derive(Clone, Copy, Debug)]
pub(super) struct Progress {
    pub(super) bookmark: Bookmark,
    /// `None` if it has never followed votes, or does not store this.
    pub(super) votes: Option<VotePosition>,
}

impl Progress {
    pub(super) fn read(store: &mut dyn Store) -> Result<Self, StoreError> {
        let bookmark = store.bookmark()?;
        let votes = VotePosition::read(&store.votes()?)?;
        Ok(Self { bookmark, votes })
    }
}
