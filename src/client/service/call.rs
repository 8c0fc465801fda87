//! What a service's function gets, and how it fails.
//!
//! **Why the function runs again.** It cannot wait for another participant's verdict: its open transaction would keep
//! back earlier results, for which that participant may be waiting.
use std::ops::Deref;

use ordain_types::NodeId;
use ordain_wire::data::relay::OUTCOME_MAX;

use super::store::StoreError;
use crate::subscription::batch::Transaction;

/// Why a service's function returns no result. Its effects are undone.
#[derive(Debug)]
#[non_exhaustive]
pub enum Failure {
    /// The transaction fails, at every replica alike. Its caller gets this reason, and the replica goes on.
    Call(String),
    /// Something is wrong with this replica alone, such as a full disk. It stops, and tries again after a restart.
    Store(StoreError),
}

impl From<String> for Failure {
    fn from(reason: String) -> Self {
        Self::Call(reason)
    }
}

impl From<&str> for Failure {
    fn from(reason: &str) -> Self {
        Self::Call(reason.to_owned())
    }
}

/// The verdicts that have come for one transaction: each participant's, or the reason of its failure.
pub(super) type Verdicts = Vec<(NodeId, Result<Vec<u8>, String>)>;

/// The [`Transaction`] that a service's function is to apply.
#[derive(Debug)]
pub struct Call<'a> {
    pub(super) transaction: Transaction<'a>,
    pub(super) own: NodeId,
    pub(super) verdicts: &'a Verdicts,
    pub(super) verdict: Option<Vec<u8>>,
    /// The participant whose verdict the function needs.
    pub(super) missing: Option<NodeId>,
}

impl<'a> Deref for Call<'a> {
    type Target = Transaction<'a>;

    fn deref(&self) -> &Transaction<'a> {
        &self.transaction
    }
}

pub(super) fn check_length(what: &str, bytes: &[u8]) -> Result<(), Failure> {
    let len = bytes.len();
    if len > OUTCOME_MAX { Err(format!("the {what} has {len} bytes; at most {OUTCOME_MAX}").into()) } else { Ok(()) }
}

impl<'a> Call<'a> {
    /// Tells the transaction's other participants what this one has decided. Without this call, its verdict is its
    /// result. The others act on it, so check everything that could fail before.
    ///
    /// # Errors
    /// If it has more than 1,024 bytes, or another was given.
    pub fn give_verdict(&mut self, verdict: &[u8]) -> Result<(), Failure> {
        check_length("verdict", verdict)?;
        let is_same = self.verdict.get_or_insert_with(|| verdict.to_vec()) == verdict;
        if is_same { Ok(()) } else { Err("a transaction has only one verdict at each participant".into()) }
    }

    /// Another participant's verdict. Pass any error on with `?`: if the verdict has yet to come, the function's
    /// effects are undone, and it runs again then.
    ///
    /// To wait for a participant that the transaction names after this one, [give a verdict](Call::give_verdict)
    /// first. That rule keeps participants from waiting for each other for ever.
    ///
    /// # Errors
    /// Also if that participant has failed without a verdict, or is not another of this transaction.
    pub fn verdict_of(&mut self, participant: NodeId) -> Result<&'a [u8], Failure> {
        let index = |id| self.parts().position(|(named, _)| named == id);
        if participant == self.own || index(participant).is_none() {
            return Err(format!("participant {participant} is not another participant of this transaction").into());
        }
        if self.verdict.is_none() && index(participant) > index(self.own) {
            return Err(format!(
                "participant {participant} is named after this one, so give a verdict before you wait for its verdict"
            )
            .into());
        }
        match self.verdicts.iter().find(|(id, _)| *id == participant) {
            Some((_, Ok(verdict))) => Ok(verdict),
            Some((_, Err(reason))) => Err(format!("participant {participant} failed: {reason}").into()),
            None => {
                self.missing.get_or_insert(participant);
                Err(format!("the verdict of participant {participant} has yet to come").into())
            }
        }
    }

    /// The verdicts that have come, for a function in another language.
    #[doc(hidden)]
    pub fn verdicts(&self) -> &'a [(NodeId, Result<Vec<u8>, String>)] {
        self.verdicts
    }
}
