//! What a service's function gets, and the rules for its verdicts (R-VERDICT).
//!
//! **Why the function runs again.** It cannot wait for another shard's verdict: its open transaction would keep back
//! earlier votes, for which that shard may be waiting.
use std::fmt;
use std::ops::Deref;

use ordain_session::shared::batch::Transaction;
use ordain_types::{NodeId, mutate};
use ordain_wire::data::voting::{VERDICT_MAX, Verdict, VerdictsRead};

use crate::store::Failure;

/// What is known of an earlier shard's verdict.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Received {
    /// This is it.
    Given(Vec<u8>),
    /// The shard gives none.
    Absent,
    /// The shard has applied the call under an earlier release, whose verdicts are not in the order.
    Unknown,
}

impl Received {
    pub(crate) fn as_verdict(&self) -> Verdict<'_> {
        match self {
            Self::Given(bytes) => Verdict::Given(bytes),
            Self::Absent => Verdict::Absent,
            Self::Unknown => Verdict::Unknown,
        }
    }
}

impl From<Verdict<'_>> for Received {
    fn from(verdict: Verdict<'_>) -> Self {
        match verdict {
            Verdict::Given(bytes) => Self::Given(bytes.to_vec()),
            Verdict::Absent => Self::Absent,
            Verdict::Unknown => Self::Unknown,
        }
    }
}

/// Why a verdict cannot be given or read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum VerdictError {
    /// The function has broken a rule.
    Invalid(String),
    /// The other participant gives no verdict.
    Failed(String),
    /// It has yet to come. The function is undone, and runs again then.
    Pending(NodeId),
}

impl fmt::Display for VerdictError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Invalid(text) | Self::Failed(text) => f.write_str(text),
            Self::Pending(participant) => write!(f, "participant {participant}'s verdict has not arrived yet"),
        }
    }
}

/// The verdicts of one run of the function. It owns its data, so that a function in another language can hold it.
#[derive(Clone, Debug, Default)]
pub struct Verdicts {
    own: NodeId,
    participants: Vec<NodeId>,
    received: Vec<(NodeId, Received)>,
    pub(crate) given: Option<Vec<u8>>,
    /// The verdicts that the function has asked for.
    pub(crate) read: VerdictsRead,
    /// The first participant whose verdict it has not got.
    pub(crate) missing: Option<NodeId>,
}

impl Verdicts {
    pub(crate) fn new(own: NodeId, participants: Vec<NodeId>, received: Vec<(NodeId, Received)>) -> Self {
        Self { own, participants, received, ..Self::default() }
    }

    /// Those of a call that a unit test makes, without a cluster.
    pub fn by_hand(
        own: NodeId,
        participants: Vec<NodeId>,
        received: Vec<(NodeId, Received)>,
    ) -> Result<Self, VerdictError> {
        for id in received.iter().map(|(id, _)| id).chain([&own]) {
            if !participants.contains(id) {
                return Err(VerdictError::Invalid(format!("participant {id} is not among this call's participants")));
            }
        }
        Ok(Self::new(own, participants, received))
    }

    /// The participant whose function is running.
    #[must_use]
    pub const fn participant(&self) -> NodeId {
        self.own
    }

    /// See [`Call::give_verdict`].
    pub fn give(&mut self, verdict: &[u8]) -> Result<(), VerdictError> {
        check_length("verdict", verdict, VERDICT_MAX).map_err(VerdictError::Invalid)?;
        if self.given.as_deref().is_some_and(|given| given != verdict) {
            return Err(VerdictError::Invalid("a transaction has only one verdict at each participant".to_owned()));
        }
        self.given = Some(verdict.to_vec());
        Ok(())
    }

    /// See [`Call::verdict_of`].
    pub fn of(&mut self, participant: NodeId) -> Result<Vec<u8>, VerdictError> {
        let received = self.received.clone();
        self.look_up(participant, &received).map(<[u8]>::to_vec)
    }

    fn look_up<'a>(&mut self, giver: NodeId, received: &'a [(NodeId, Received)]) -> Result<&'a [u8], VerdictError> {
        let found = received.iter().find(|(id, _)| *id == giver).map(|(_, verdict)| verdict);
        // Earlier releases also let a function read a later participant's verdict. That must not fail the call now.
        if found == Some(&Received::Unknown) {
            self.missing.get_or_insert(giver);
            return Err(VerdictError::Pending(giver));
        }
        let index = self.index_of_readable(giver).map_err(VerdictError::Invalid)?;
        if self.read.givers & 1 << index == 0 {
            self.read = self.read.with(index, found.map_or(Verdict::Unknown, Received::as_verdict));
        }
        match found {
            Some(Received::Given(verdict)) => Ok(verdict),
            Some(_) => Err(VerdictError::Failed(format!(
                "participant {giver} gives no verdict for this call; let its function call `give_verdict`"
            ))),
            None => {
                self.missing.get_or_insert(giver);
                Err(VerdictError::Pending(giver))
            }
        }
    }

    /// The participant's index in the call. Refuses a wait that might never end.
    fn index_of_readable(&self, participant: NodeId) -> Result<usize, String> {
        let index_of = |id| self.participants.iter().position(|named| *named == id);
        let Some(index) = index_of(participant).filter(|_| participant != self.own) else {
            return Err(format!("participant {participant} is not another participant of this transaction"));
        };
        mutate!(ReadEarlierVerdicts => return Ok(index));
        // A verdict leaves only with its shard's vote, so two shards cannot wait for each other.
        if Some(index) > index_of(self.own) {
            return Err(format!(
                "a shard can read verdicts only from participants that are listed before it; name participant \
                 {participant} before {} in the call",
                self.own
            ));
        }
        Ok(index)
    }
}

pub(crate) fn check_length(what: &str, bytes: &[u8], most: usize) -> Result<(), String> {
    let len = bytes.len();
    if len > most { Err(format!("the {what} has {len} bytes; at most {most}")) } else { Ok(()) }
}

/// The [`Transaction`] that a service's function is to apply.
#[derive(Debug)]
pub struct Call<'a> {
    /// The service, or shard, whose function is running.
    pub participant: NodeId,
    /// The function may be seeing a state that will never exist, so a failure is not worth a line in the log. A true
    /// failure comes again.
    #[doc(hidden)]
    pub is_tentative: bool,
    pub(crate) transaction: Transaction<'a>,
    pub(crate) received: &'a [(NodeId, Received)],
    pub(crate) verdicts: Verdicts,
}

impl<'a> Deref for Call<'a> {
    type Target = Transaction<'a>;

    fn deref(&self) -> &Transaction<'a> {
        &self.transaction
    }
}

impl<'a> Call<'a> {
    /// Passes a value, such as a price, to the shards that the call names after this one. They get it only if the
    /// function succeeds.
    ///
    /// # Errors
    /// If another was given, or it has more than 8,192 bytes.
    pub fn give_verdict(&mut self, verdict: &[u8]) -> Result<(), Failure> {
        self.verdicts.give(verdict).map_err(|error| error.to_string().into())
    }

    /// The verdict of a shard that the call names before this one. Pass any error on with `?`: if the verdict has yet
    /// to come, the function's effects are undone, and it runs again then.
    ///
    /// # Errors
    /// Also if that shard gives no verdict, or the call does not name it before this one.
    pub fn verdict_of(&mut self, participant: NodeId) -> Result<&'a [u8], Failure> {
        self.verdicts.look_up(participant, self.received).map_err(|error| error.to_string().into())
    }

    /// For a function in another language, which works on a copy.
    #[doc(hidden)]
    pub const fn verdicts_mut(&mut self) -> &mut Verdicts {
        &mut self.verdicts
    }
}
