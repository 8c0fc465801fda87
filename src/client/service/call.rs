//! What a service's function gets, and the rules for its verdicts.
//!
//! **Why the function runs again.** It cannot wait for another participant's verdict: its open transaction would keep
//! back earlier results, for which that participant may be waiting.
use std::fmt;
use std::ops::Deref;

use ordain_types::NodeId;
use ordain_wire::data::relay::OUTCOME_MAX;

use super::store::Failure;
use crate::subscription::batch::Transaction;

/// A participant's verdict, or the reason of its failure.
pub(super) type Received = (NodeId, Result<Vec<u8>, String>);

/// Why a verdict cannot be given or read.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum VerdictError {
    /// The function has broken a rule.
    Invalid(String),
    /// The other participant has failed without a verdict.
    Failed(String),
    /// It has yet to come. The function is undone, and runs again then.
    Pending(NodeId),
}

impl fmt::Display for VerdictError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Invalid(text) | Self::Failed(text) => f.write_str(text),
            Self::Pending(participant) => write!(f, "the verdict of participant {participant} has yet to come"),
        }
    }
}

/// The verdicts of one run of the function. It owns its data, so that a function in another language can hold it.
#[doc(hidden)]
#[derive(Clone, Debug, Default)]
pub struct Verdicts {
    pub(super) own: NodeId,
    pub(super) participants: Vec<NodeId>,
    pub(super) commits_together: bool,
    pub(super) received: Vec<Received>,
    pub(super) given: Option<Vec<u8>>,
    /// The participant whose verdict the function needs.
    pub(super) missing: Option<NodeId>,
}

impl Verdicts {
    /// Those of a call that a unit test makes, without a cluster.
    #[doc(hidden)]
    pub fn by_hand(own: NodeId, participants: Vec<NodeId>, received: Vec<Received>) -> Result<Self, VerdictError> {
        for id in received.iter().map(|(id, _)| id).chain([&own]) {
            if !participants.contains(id) {
                return Err(VerdictError::Invalid(format!("participant {id} is not among this call's participants")));
            }
        }
        Ok(Self { own, participants, received, ..Self::default() })
    }

    /// See [`Call::give_verdict`].
    #[doc(hidden)]
    pub fn give(&mut self, verdict: &[u8]) -> Result<(), VerdictError> {
        self.check_allowed()?;
        check_length("verdict", verdict).map_err(VerdictError::Invalid)?;
        if self.given.as_deref().is_some_and(|given| given != verdict) {
            return Err(VerdictError::Invalid("a transaction has only one verdict at each participant".to_owned()));
        }
        // A function that goes on without a verdict that it has asked for is only guessing.
        if self.missing.is_none() {
            self.given = Some(verdict.to_vec());
        }
        Ok(())
    }

    /// See [`Call::verdict_of`].
    #[doc(hidden)]
    pub fn of(&mut self, participant: NodeId) -> Result<Vec<u8>, VerdictError> {
        let received = self.received.clone();
        self.look_up(participant, &received).map(<[u8]>::to_vec)
    }

    fn look_up<'a>(&mut self, participant: NodeId, received: &'a [Received]) -> Result<&'a [u8], VerdictError> {
        self.check_allowed()?;
        let index = |id| self.participants.iter().position(|named| *named == id);
        if participant == self.own || index(participant).is_none() {
            let text = format!("participant {participant} is not another participant of this transaction");
            return Err(VerdictError::Invalid(text));
        }
        if self.given.is_none() && index(participant) > index(self.own) {
            return Err(VerdictError::Invalid(format!(
                "participant {participant} is named after this one, so give a verdict before you wait for its verdict"
            )));
        }
        match received.iter().find(|(id, _)| *id == participant) {
            Some((_, Ok(verdict))) => Ok(verdict),
            Some((_, Err(reason))) => Err(VerdictError::Failed(format!("participant {participant} failed: {reason}"))),
            None => {
                self.missing.get_or_insert(participant);
                Err(VerdictError::Pending(participant))
            }
        }
    }

    fn check_allowed(&self) -> Result<(), VerdictError> {
        if self.commits_together {
            let text = "shards that commit together have no verdicts; let the function fail, and the call fails at all";
            return Err(VerdictError::Invalid(text.to_owned()));
        }
        Ok(())
    }
}

pub(super) fn check_length(what: &str, bytes: &[u8]) -> Result<(), String> {
    let len = bytes.len();
    if len > OUTCOME_MAX { Err(format!("the {what} has {len} bytes; at most {OUTCOME_MAX}")) } else { Ok(()) }
}

/// The [`Transaction`] that a service's function is to apply.
#[derive(Debug)]
pub struct Call<'a> {
    pub(super) transaction: Transaction<'a>,
    pub(super) received: &'a [Received],
    pub(super) verdicts: Verdicts,
}

impl<'a> Deref for Call<'a> {
    type Target = Transaction<'a>;

    fn deref(&self) -> &Transaction<'a> {
        &self.transaction
    }
}

impl<'a> Call<'a> {
    /// Tells the transaction's other participants what this one has decided. Without this call, its verdict is its
    /// result. It is sent when the function succeeds, or waits for another verdict. The others then act on it, so check
    /// everything that could fail before.
    ///
    /// # Errors
    /// If it has more than 1,024 bytes, another was given, or the shards [commit together](crate::Service::together).
    pub fn give_verdict(&mut self, verdict: &[u8]) -> Result<(), Failure> {
        self.verdicts.give(verdict).map_err(|error| error.to_string().into())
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
        self.verdicts.look_up(participant, self.received).map_err(|error| error.to_string().into())
    }

    /// The verdicts that have come.
    #[doc(hidden)]
    pub const fn verdicts(&self) -> &'a [Received] {
        self.received
    }

    /// For a function in another language, which works on a copy.
    #[doc(hidden)]
    pub const fn verdicts_mut(&mut self) -> &mut Verdicts {
        &mut self.verdicts
    }
}
