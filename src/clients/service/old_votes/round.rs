//! Decides how far a round counts. No vote counts that rests on a state which never existed.
//!
//! **Invariant**: all shards of a round read all messages that decide it, in the same order, so it ends at the same
//! call for all of them.
use ordain_types::{NodeId, ParticipantSeq};

use super::message::{CallNo, hash};
use super::window::{Answer, Entry};

/// A window whose first entry has counted.
#[derive(Clone, Debug)]
pub(super) struct Window {
    pub(super) service: NodeId,
    pub(super) shards: Vec<NodeId>,
    /// Its number in the vote sequence.
    pub(super) number: ParticipantSeq,
    pub(super) entries: Vec<Entry>,
}

/// How many entries of each window count. `windows` has one of each shard, in their order. `has_voted` says whether a
/// shard has an earlier vote on a call, which can only be the operator's.
pub(super) fn counted_entries(windows: &[Window], has_voted: impl Fn(NodeId, CallNo) -> bool) -> usize {
    let mut counted = 1;
    while let Some(previous) = entries_at(windows, counted - 1)
        && let Some(next) = entries_at(windows, counted)
        && is_outcome_assumed(&previous)
        && decide_one_call(&next)
        && next.iter().all(|entry| has_read_true_verdicts(entry, &next))
        && !windows.iter().zip(&next).any(|(window, entry)| has_voted(window.service, entry.call))
    {
        counted += 1;
    }
    counted
}

/// The entries of all shards on one call, in the order of the shards.
fn entries_at(windows: &[Window], index: usize) -> Option<Vec<&Entry>> {
    windows.iter().map(|window| window.entries.get(index)).collect()
}

/// Whether every shard has gone on from this call with its true outcome.
fn is_outcome_assumed(entries: &[&Entry]) -> bool {
    let succeeds = entries.iter().all(|entry| matches!(entry.answer, Answer::Yes(_)));
    entries.iter().all(|entry| entry.assumes_success == succeeds)
}

/// Whether these entries are about the same call, and give it an outcome. An abstention needs another shard's decline.
fn decide_one_call(entries: &[&Entry]) -> bool {
    let is_one_call = entries.iter().all(|entry| entry.call.order == entries[0].call.order);
    let has_decline = entries.iter().any(|entry| matches!(entry.answer, Answer::Decline(_)));
    let has_abstention = entries.iter().any(|entry| entry.answer == Answer::Abstention);
    is_one_call && (has_decline || !has_abstention)
}

/// Whether the verdicts that `reader` has assumed are those in `entries`.
fn has_read_true_verdicts(reader: &Entry, entries: &[&Entry]) -> bool {
    let mut givers = 0;
    let mut bytes = Vec::new();
    for (index, entry) in entries.iter().enumerate() {
        if let Answer::Yes(Some(verdict)) = &entry.answer
            && reader.givers & 1 << index != 0
        {
            givers |= 1 << index;
            bytes.extend((verdict.len() as u64).to_le_bytes());
            bytes.extend(verdict);
        }
    }
    let verdicts_hash = if givers == 0 { 0 } else { hash(&bytes) };
    (reader.givers, reader.verdicts_hash) == (givers, verdicts_hash)
}
