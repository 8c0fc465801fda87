//! What the ledger tells a service: how far its calls are decided, and all that a replica cannot work out itself.
//!
//! A decided call has succeeded unless a note says otherwise. The notes about a call are in the decision that first
//! covers it.
use ordain_types::{NodeId, OrderNo};

use super::fields::{Input, Item, List, Output};
use super::{REASON_MAX, VERDICT_MAX};
use crate::data::cursor::NAME_MAX;

/// Where a service stands in the ledger.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Standing {
    /// The position up to which its calls are decided.
    pub decided: u64,
    /// The sum of the digests of all successes up to there.
    pub checksum: u64,
    /// The position of the last call that an earlier release has applied, and that has had no vote here.
    pub skipped: u64,
    /// That call's order number.
    pub base: OrderNo,
    /// How many of the following calls have an entry that waits.
    pub pending: u16,
    /// The mask of the participants that have yet to vote on the first of those.
    pub awaited: u64,
}

/// The transaction that the ledger appends to a service's vote sequence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Decision<'a> {
    /// The position in the previous decision. A reader that has come this far needs none of the earlier ones.
    pub after: u64,
    /// The service's state.
    pub standing: Standing,
    /// In the order in which they have come about.
    pub notes: List<'a, Note<'a>>,
}

/// What a shard has passed on for a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict<'a> {
    /// This value.
    Given(&'a [u8]),
    /// Nothing. It may be an observer.
    Absent,
    /// It has applied the call under an earlier release, so the ledger does not know.
    Unknown,
}

/// What another shard has said to a call that is not decided yet. It may still change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hint<'a> {
    /// It has succeeded, with this verdict.
    Yes(Verdict<'a>),
    /// It has declined or failed.
    No,
}

/// Why a call has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureCause<'a> {
    /// A replica or the operator has given this reason.
    Reason(&'a str),
    /// The service has gone on without it. So it has failed all its calls in this range that the reader has yet to reach.
    Passed {
        /// The range begins after this order number.
        after: OrderNo,
        /// It ends with this one.
        through: OrderNo,
    },
    /// The service must not commit together with this one.
    Stranger(NodeId),
    /// The service's function has asked for more verdicts than fit a decision.
    TooManyVerdicts,
}

/// A call that has no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Failure<'a> {
    /// Its position.
    pub call: u64,
    /// Its order number.
    pub order: OrderNo,
    /// The service at which it has failed.
    pub service: NodeId,
    /// If that is the reader's service, the replica that has voted. It is empty for the operator and for other shards.
    pub replica: &'a str,
    /// Why.
    pub cause: FailureCause<'a>,
}

/// One part of a decision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Note<'a> {
    /// A call has failed.
    Failed(Failure<'a>),
    /// A verdict that the service has read or asked for. It replaces any earlier note of it.
    Verdict {
        /// The call's order number.
        order: OrderNo,
        /// The participant that has given it.
        giver: NodeId,
        /// What it has given.
        verdict: Verdict<'a>,
    },
    /// The service's entries were dropped at this call, for which no earlier shard says no. Its verdicts follow.
    Stale(OrderNo),
    /// The calls at the positions after the first number, up to the second, were applied by an earlier release.
    Skipped(u64, u64),
    /// The call at this position will fail, because the operator has said so. Every decision repeats this.
    Vetoed(u64),
    /// Another shard's answer. Hints only save time, and may be left out.
    Hint {
        /// The call's order number.
        order: OrderNo,
        /// The service that has voted. It need not be among the call's true participants.
        giver: NodeId,
        /// What it has said.
        hint: Hint<'a>,
    },
}

impl<'a> Decision<'a> {
    pub(super) fn read(input: &mut Input<'a>) -> Option<Self> {
        let after = input.word()?;
        let standing = Standing {
            decided: input.word()?,
            checksum: input.word()?,
            skipped: input.word()?,
            base: OrderNo::new(input.word()?),
            pending: input.short()?,
            awaited: input.word()?,
        };
        Some(Self { after, standing, notes: List::parse(input.rest())? })
    }

    pub(super) fn write<'r, 'o, E: Extend<u8>>(&self, out: &'r mut Output<'o, E>) -> &'r mut Output<'o, E> {
        let Standing { decided, checksum, skipped, base, pending, awaited } = self.standing;
        out.word(self.after).word(decided).word(checksum).word(skipped).word(base.get()).short(pending).word(awaited);
        out.raw(self.notes.bytes())
    }
}

impl<'a> Verdict<'a> {
    pub(super) const fn kind(self) -> u8 {
        match self {
            Self::Given(_) => 0,
            Self::Absent => 1,
            Self::Unknown => 2,
        }
    }

    fn read(input: &mut Input<'a>) -> Option<Self> {
        match input.byte()? {
            0 => input.counted(VERDICT_MAX).map(Self::Given),
            1 => Some(Self::Absent),
            2 => Some(Self::Unknown),
            _ => None,
        }
    }

    fn write(self, out: &mut Output<'_, impl Extend<u8>>) {
        out.byte(self.kind());
        if let Self::Given(bytes) = self {
            out.counted(bytes);
        }
    }
}

impl<'a> Failure<'a> {
    fn read(input: &mut Input<'a>) -> Option<Self> {
        Some(Self {
            call: input.word()?,
            order: input.order()?,
            service: input.id()?,
            replica: input.text(NAME_MAX)?,
            cause: match input.byte()? {
                0 => FailureCause::Reason(input.text(REASON_MAX)?),
                1 => FailureCause::Passed { after: input.order()?, through: input.order()? },
                2 => FailureCause::Stranger(input.id()?),
                3 => FailureCause::TooManyVerdicts,
                _ => return None,
            },
        })
    }

    fn write(self, out: &mut Output<'_, impl Extend<u8>>) {
        out.word(self.call).word(self.order.get()).id(self.service).text(self.replica);
        match self.cause {
            FailureCause::Reason(reason) => out.byte(0).text(reason),
            FailureCause::Passed { after, through } => out.byte(1).word(after.get()).word(through.get()),
            FailureCause::Stranger(id) => out.byte(2).id(id),
            FailureCause::TooManyVerdicts => out.byte(3),
        };
    }
}

impl Note<'_> {
    /// Appends the note's bytes.
    pub fn write(&self, bytes: &mut impl Extend<u8>) {
        let out = &mut Output(bytes);
        match *self {
            Self::Failed(failure) => failure.write(out.byte(b'F')),
            Self::Verdict { order, giver, verdict } => verdict.write(out.byte(b'V').word(order.get()).id(giver)),
            Self::Stale(order) => _ = out.byte(b'T').word(order.get()),
            Self::Skipped(after, through) => _ = out.byte(b'S').word(after).word(through),
            Self::Vetoed(call) => _ = out.byte(b'O').word(call),
            Self::Hint { order, giver, hint: Hint::Yes(verdict) } => {
                verdict.write(out.byte(b'Y').word(order.get()).id(giver));
            }
            Self::Hint { order, giver, hint: Hint::No } => _ = out.byte(b'N').word(order.get()).id(giver),
        }
    }
}

impl<'a> Item<'a> for Note<'a> {
    fn read(input: &mut Input<'a>) -> Option<Self> {
        Some(match input.byte()? {
            b'F' => Self::Failed(Failure::read(input)?),
            b'V' => Self::Verdict { order: input.order()?, giver: input.id()?, verdict: Verdict::read(input)? },
            b'T' => Self::Stale(input.order()?),
            b'S' => Self::Skipped(input.word()?, input.word()?),
            b'O' => Self::Vetoed(input.word()?),
            b'Y' => Self::Hint { order: input.order()?, giver: input.id()?, hint: Hint::Yes(Verdict::read(input)?) },
            b'N' => Self::Hint { order: input.order()?, giver: input.id()?, hint: Hint::No },
            _ => return None,
        })
    }
}
