//! Finds out whether the files of an archive are whole. `ordain journal check`, `export` and `copy` all judge by this.
//!
//! It also finds out whether a backup has all that its cursors need.

use std::collections::HashMap;
use std::fmt;
use std::ops::ControlFlow;

use ordain_archive::Name;
use ordain_archive::chain::Fork;
use ordain_archive::holdings::Numbers;
use ordain_archive::offline::{Branch, BranchStatus, numbers_in};
use ordain_protocol::restore::RecoveredState;
use ordain_types::{Instance, NodeId};
use ordain_wire::transaction::TransactionView;

use super::enclosed::Enclosed;
use crate::archives::{Archives, list_of};
use crate::error::Error;
use crate::notices::Notices;
use crate::rules::inherited::InheritedArchives;

/// Why some files are not whole.
#[derive(Debug)]
pub enum Flaw {
    Damaged(Name),
    Missing {
        instance: Instance,
        numbers: Numbers,
    },
    Forked {
        instance: Instance,
        fork: Fork,
        files: Vec<Name>,
    },
    /// A participant's sequence does not go on at this number. Where files have no origin, only that may show a fork.
    Spliced {
        instance: Instance,
        order: u64,
    },
    Empty,
}

impl fmt::Display for Flaw {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Damaged(name) => write!(f, "{name} is damaged"),
            Self::Missing { instance, numbers } => {
                write!(f, "order numbers {numbers} are missing or damaged in instance {instance}")
            }
            Self::Forked { instance, fork, files } => {
                let files = list_of(files.iter().copied());
                write!(
                    f,
                    "instance {instance} was rolled back, so it has two histories: {fork}. The second history is \
                     older, and is stored in {files}"
                )
            }
            Self::Spliced { instance, order } => write!(
                f,
                "the files mix two histories of instance {instance}: at order number {order}, a participant's sequence \
                 numbers do not continue from the earlier files"
            ),
            Self::Empty => f.write_str("no file contains an intact transaction"),
        }
    }
}

/// The flaws that show without following the transactions.
pub(crate) fn flaws_of(archives: &Archives, branches: &[Branch]) -> Vec<Flaw> {
    let damaged = archives.files().iter().filter(|file| file.needs_repair());
    let mut flaws: Vec<Flaw> = damaged.map(|file| Flaw::Damaged(file.name)).collect();
    for branch in branches {
        let instance = branch.instance;
        if let BranchStatus::Forked(fork) = branch.status {
            flaws.push(Flaw::Forked { instance, fork, files: branch.pieces.iter().map(|piece| piece.name).collect() });
        }
        if !branch.missing.is_empty() {
            flaws.push(Flaw::Missing { instance, numbers: branch.missing.clone() });
        }
    }
    flaws
}

/// Follows the transactions of a branch.
#[derive(Default)]
struct Walk {
    seen: Numbers,
    /// Each participant's last sequence number since the last hole.
    sequences: HashMap<NodeId, u64>,
    first_splice: Option<u64>,
}

impl Walk {
    /// Records a transaction. The first that does not continue its participants' sequences is kept as `first_splice`.
    fn note(&mut self, transaction: &TransactionView<'_>) {
        let order = transaction.order.get();
        if self.seen.last() != Some(order - 1) {
            // The missing transactions may have advanced any sequence, so nothing is compared across a hole.
            self.sequences.clear();
        }
        self.seen.insert(order..=order);
        for (participant, seq) in transaction.parts() {
            let previous = self.sequences.insert(participant, seq.get());
            // A participant that was forgotten begins again with 1.
            if seq.get() > 1 && previous.is_some_and(|previous| previous != seq.get() - 1) {
                self.first_splice.get_or_insert(order);
            }
        }
    }
}

/// Passes on each transaction of a branch. Returns the flaws that only this shows.
pub fn walk<E: From<Error>>(
    archives: &mut Archives,
    branch: &Branch,
    each: &mut dyn FnMut(&TransactionView<'_>) -> Result<(), E>,
) -> Result<Vec<Flaw>, E> {
    let mut walk = Walk::default();
    let mut result = Ok(());
    let mut visit = |transaction: &TransactionView<'_>| {
        walk.note(transaction);
        result = each(transaction);
        if result.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    };
    archives.read(|copies| copies.follow(&branch.pieces, 1, &mut visit))?;
    result?;

    let instance = branch.instance;
    let mut flaws = Vec::from_iter(walk.first_splice.map(|order| Flaw::Spliced { instance, order }));
    // A running server deletes its oldest files. That leaves a hole only if it has overtaken us.
    let expected = numbers_in(&branch.pieces).within(walk.seen.first().unwrap_or(0)..=u64::MAX);
    let numbers = expected.without(&walk.seen);
    if !numbers.is_empty() {
        flaws.push(Flaw::Missing { instance, numbers });
    }
    Ok(flaws)
}

/// The histories of the files, and the flaws that show without following their transactions.
pub fn survey(archives: &mut Archives) -> Result<(Vec<Branch>, Vec<Flaw>), Error> {
    let branches = archives.read(|copies| copies.branches())?;
    let mut flaws = flaws_of(archives, &branches);
    if branches.is_empty() {
        flaws.push(Flaw::Empty);
    }
    Ok((branches, flaws))
}

/// What the archive files within some backups hold of a ledger's history.
pub fn inherited_from(
    backups: impl IntoIterator<Item = Enclosed>,
    state: &RecoveredState,
    notices: Notices,
) -> Result<InheritedArchives, Error> {
    let mut archives = Archives::default();
    archives.add_enclosed(backups)?;
    InheritedArchives::of(archives, state, notices)
}

/// What the cursors would be missing after a restore from this backup alone, in words.
pub fn missing_in(
    state: &mut RecoveredState,
    enclosed: Option<Enclosed>,
    notices: Notices,
) -> Result<Option<String>, Error> {
    state.settle_backlogs();
    let lacking = inherited_from(enclosed, state, notices)?.lacking;
    Ok((!lacking.is_empty()).then(|| lacking.to_string()))
}
