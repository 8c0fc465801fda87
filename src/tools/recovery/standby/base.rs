//! What a follower remembers of the backup that a restore would start from, and of the newest transaction.

use std::collections::BTreeMap;
use std::fmt;

use ordain_archive::End;
use ordain_archive::chain::Mark;
use ordain_client::{Bookmark, Position, SubscriptionError};
use ordain_journal::backup::{self, BackupError, Header};
use ordain_protocol::ledger::Ledger;
use ordain_protocol::restore::RecoveredState;
use ordain_types::{Instance, NodeId, OrderNo, ParticipantSeq, Span, Timestamp, mutate};
use ordain_wire::command::BacklogState;
use ordain_wire::data::cursor::CursorId;
use ordain_wire::history::Ancestry;

use super::folder::Folder;
use crate::archives::mark_at;
use crate::resources::has_memory;

/// A place in a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Tip {
    pub(super) instance: Instance,
    pub(super) order: u64,
    /// The transaction with that number. An order that is still empty has none.
    pub(super) end: Option<End>,
}

impl Tip {
    pub(super) fn mark(self) -> Option<Mark> {
        self.end.map(|end| end.mark)
    }

    /// R-STANDBY-HISTORY: with the transaction in it, the servers notice if they no longer have that.
    pub(super) fn bookmark(self) -> Bookmark {
        let seq = ParticipantSeq::new(self.order);
        let bare = Bookmark::from(Position::new(self.instance, seq));
        mutate!(ResumeFromLandmark => return bare);
        self.end.map_or(bare, |End { mark, tx }| bare.after(seq, OrderNo::new(self.order), mark.ts, tx))
    }

    /// Whether a backup shows that its history does not lead through here.
    pub(super) fn is_ruled_out_by(self, ledger: &Ledger) -> bool {
        let Some(own) = self.mark() else { return false };
        let nearest = self.order.max(ledger.retained_from().get()).min(ledger.last_order().get());
        mark_at(ledger, OrderNo::new(nearest)).is_some_and(|theirs| theirs.contradicts(own))
    }
}

/// Why the servers are not known to have the directory's newest transaction.
#[derive(Debug)]
pub(super) enum Doubt {
    Lost,
    Restored,
    Silence,
    Failed(String),
}

impl From<SubscriptionError> for Doubt {
    fn from(error: SubscriptionError) -> Self {
        match error {
            SubscriptionError::RolledBack { .. } => Self::Lost,
            other => Self::Failed(other.to_string()),
        }
    }
}

impl fmt::Display for Doubt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Lost => write!(f, "the first site no longer has this directory's newest transaction"),
            Self::Restored => write!(f, "the first site has been restored"),
            Self::Silence => write!(f, "no server has confirmed this directory's newest transaction"),
            Self::Failed(why) => write!(f, "this directory's newest transaction could not be confirmed: {why}"),
        }
    }
}

/// What a restore keeps of a cursor, apart from its position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Terms {
    quota: u64,
    drop_after: Option<Span>,
    /// For the cursor of a move, where the order ends. That tells it from an earlier move, which was called off.
    end_of_order: Option<ParticipantSeq>,
}

/// All cursors but the follower's own, with the numbers that they have acknowledged.
#[derive(Clone, Debug, Default)]
pub(super) struct Cursors(BTreeMap<CursorId, (Terms, ParticipantSeq)>);

impl Cursors {
    pub(super) fn of(states: impl Iterator<Item = BacklogState>, own: CursorId) -> Self {
        let mut cursors = BTreeMap::new();
        for state in states.filter(|state| state.cursor != own) {
            let end_of_order = (state.cursor == CursorId::MOVING).then_some(state.last);
            let terms = Terms { quota: state.quota, drop_after: state.drop_after, end_of_order };
            cursors.insert(state.cursor, (terms, state.acked));
        }
        Self(cursors)
    }

    /// Whether these have become `later` by acknowledging alone. One that has moved back was removed and added again.
    pub(super) fn lead_to(&self, later: &Self) -> bool {
        let has_only_advanced = |(id, (terms, acked)): (&CursorId, &(Terms, ParticipantSeq))| {
            later.0.get(id).is_some_and(|(later_terms, later_acked)| later_terms == terms && later_acked >= acked)
        };
        self.0.len() == later.0.len() && self.0.iter().all(has_only_advanced)
    }
}

/// The first number that the cursors of a participant, or of the whole order, need and that a backup does not hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Need {
    pub(super) participant: Option<NodeId>,
    pub(super) seq: u64,
    /// The time of the backup. A later transaction has been given that number anew.
    pub(super) as_of: Timestamp,
}

/// A backup that has been loaded, and so was sound at that time.
#[derive(Clone, Debug)]
pub(super) struct Base {
    pub(super) name: String,
    pub(super) bytes: u64,
    pub(super) header: Header,
    pub(super) tip: Tip,
    /// The time of its last entry of any kind.
    pub(super) time: Timestamp,
    pub(super) ancestry: Ancestry,
    pub(super) cursors: Cursors,
    pub(super) needs: Vec<Need>,
    /// The lowest order number that a restore from it needs of the files, once the needs are located.
    pub(super) needed_from: Option<u64>,
    /// Its file has been damaged since it was loaded.
    pub(super) is_damaged: bool,
}

impl Base {
    /// Loads a backup as a restore would, without the follower's cursor `own`.
    pub(super) fn load(folder: &dyn Folder, name: &str, own: CursorId) -> Result<(Self, RecoveredState), BackupError> {
        let (header, mut recovered) = backup::read(folder.open(name)?, ordain_client::seed(), has_memory)?;
        recovered.settle_backlogs();
        recovered.remove_cursor(own);
        let ledger = recovered.ledger();
        let last = ledger.last_order();
        let end = ledger.record(last).and_then(|record| record.with_encoded(End::of));
        let as_of = ledger.time();
        let needs =
            ledger.sequences_in_archives().map(|(participant, seqs)| Need { participant, seq: *seqs.start(), as_of });
        let needs: Vec<_> = needs.collect();
        let base = Self {
            name: name.to_owned(),
            bytes: folder.size(name)?,
            tip: Tip { instance: header.instance, order: last.get(), end },
            header,
            time: ledger.time(),
            ancestry: *ledger.ancestry(),
            cursors: Cursors::of(ledger.backlogs(), own),
            needed_from: if needs.is_empty() { Some(last.get() + 1) } else { None },
            needs,
            is_damaged: false,
        };
        Ok((base, recovered))
    }

    /// Takes the lowest order number among its needs, if the servers have any of them.
    pub(super) fn locate(&mut self, lowest: Option<u64>) {
        self.needed_from = Some(lowest.unwrap_or(u64::MAX).min(self.tip.order + 1));
    }

    /// Whether it is of this instance, or of a successor of that.
    pub(super) fn continues(&self, instance: Instance) -> bool {
        instance == self.tip.instance || self.ancestry.has(instance)
    }

    /// R-STANDBY-HISTORY: whether a transaction comes after its last one, yet before its last entry. A rollback lies
    /// between the two then, even if they share all numbers, and a restore could not replay the transaction.
    pub(super) fn has_passed_over(&self, order: u64, ts: Timestamp) -> bool {
        mutate!(CheckBackupTime => return false);
        order > self.tip.order && ts < self.time
    }

    /// Whether a restore would prefer it to another backup of its lineage.
    pub(super) fn supersedes(&self, other: &Self) -> bool {
        if self.tip.instance == other.tip.instance {
            return (self.time, &self.name) > (other.time, &other.name);
        }
        self.ancestry.has(other.tip.instance)
    }
}
