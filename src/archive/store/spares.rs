//! The files that are not in use, and why not.

use std::collections::BTreeMap;

use ordain_types::{LocalTime, Timestamp};

use crate::chain::Fork;
use crate::holdings::Extent;
use crate::name::Name;
use crate::numbers::Numbers;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Standing {
    /// It is yet to be compared with the history.
    Unjudged,
    /// It has appeared lately, and has no proper end. Somebody is probably still copying it.
    Arriving,
    /// It cannot be opened, and is tried again.
    Unreadable,
    /// A checksum was wrong, and it is yet to be renamed.
    Damaged,
    /// Its transactions belong in a new file, but the disk takes no writes.
    Unsaved,
    /// Somebody has copied it in, and nothing shows yet which history it is of.
    Unproven,
    /// It contradicts the files in use. It is lost as soon as the ledger has confirmed those.
    Rival(Fork),
    /// It is of a history that the cluster has lost, and is yet to be renamed.
    Lost(Fork),
    /// The files in use had all that it shares with this history. It is judged again if one of them goes.
    Redundant,
    /// It shares nothing with this history.
    Foreign,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Spare {
    pub(super) name: Name,
    pub(super) standing: Standing,
    pub(super) size: u64,
    /// It has no number of this history after this one.
    pub(super) last: u64,
    /// The timestamp of its last transaction. For an open file that is zero until it is judged.
    pub(super) last_ts: Timestamp,
    /// When somebody else was last seen to write it.
    pub(super) changed_at: Option<LocalTime>,
}

impl Spare {
    pub(super) const fn new(name: Name, size: u64, standing: Standing) -> Self {
        Self { name, standing, size, last: name.most(), last_ts: name.ts, changed_at: None }
    }

    pub(super) const fn extent(&self) -> Extent {
        Extent { first: self.name.first, last: self.last, first_ts: None, last_ts: self.last_ts }
    }

    /// Whether deleting it costs nothing of this history.
    pub(super) const fn is_dispensable(&self) -> bool {
        matches!(self.standing, Standing::Redundant | Standing::Foreign)
    }
}

/// Whether a doubt would outlast a restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Marker {
    Unwritten,
    Written,
}

/// The spares that need proof, by the names of their markers.
pub(super) type Doubts = BTreeMap<Name, Marker>;

#[derive(Debug, Default)]
pub(super) struct Spares(BTreeMap<Name, Spare>);

impl Spares {
    /// By their first numbers.
    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = Spare> + '_ {
        self.0.values().copied()
    }

    pub(super) fn matching(&self, is_wanted: impl Fn(&Spare) -> bool) -> Vec<Spare> {
        self.iter().filter(is_wanted).collect()
    }

    pub(super) fn count(&self, standing: Standing) -> usize {
        self.iter().filter(|spare| spare.standing == standing).count()
    }

    /// Adds a spare, or replaces the one with its name.
    pub(super) fn put(&mut self, spare: Spare) {
        self.0.insert(spare.name, spare);
    }

    pub(super) fn remove(&mut self, name: &Name) -> Option<Spare> {
        self.0.remove(name)
    }

    pub(super) fn judge_again(&mut self, is_due: impl Fn(Standing) -> bool) {
        for spare in self.0.values_mut().filter(|spare| is_due(spare.standing)) {
            spare.standing = Standing::Unjudged;
        }
    }

    /// The numbers of this history that spares may still yield.
    pub(super) fn undecided(&self) -> Numbers {
        let range_of = |spare: Spare| match spare.standing {
            Standing::Rival(_) | Standing::Redundant | Standing::Foreign => None,
            Standing::Lost(fork) => Some(spare.name.first..=spare.last.min(fork.shared)),
            Standing::Unproven
            | Standing::Unjudged
            | Standing::Arriving
            | Standing::Unreadable
            | Standing::Damaged
            | Standing::Unsaved => Some(spare.name.first..=spare.last),
        };
        self.iter().filter_map(range_of).collect()
    }
}
