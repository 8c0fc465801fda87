//! The messages of a vote sequence: what replicas and the operator say, and what the ledger decides.
//! `docs/reference/vote-format.md` has the layout.
//!
//! **Invariants**: parsing never panics, since anybody with a service's key can send anything. A message that parses
//! has only valid entries or notes.
//! **Numbers.** A *position* counts a service's calls, so it is also the sequence number of the last of them.
//!
//! | file | holds |
//! |---|---|
//! | `mod` | the messages |
//! | `entry` | a vote's answer for one call |
//! | `decision` | what the ledger appends after a vote |
//! | `comparison` | how replicas compare their data |
//! | `fields` | how numbers and texts are written |

mod comparison;
mod decision;
mod entry;
mod fields;
#[cfg(test)]
mod tests;

use alloc::vec::Vec;

use ordain_types::{NodeId, OrderNo, Participants, Principal};

pub use self::comparison::{Compare, Hashes, RANGES_BYTES_MAX, RANGES_MAX, Range, SLICE_END_MAX};
pub use self::decision::{Decision, Failure, FailureCause, Hint, Note, Standing, Verdict};
pub use self::entry::{Answer, Entry, VerdictsRead};
pub use self::fields::List;
use self::fields::{Input, Output};
use super::cursor::NAME_MAX;
use super::votes::{self, FIRST_SEQUENCE, MAGIC};

/// The version of the messages, and of the rules by which the ledger decides. Replay fixes those rules for ever.
pub const FORMAT: u8 = 2;
/// The most calls that one vote covers.
pub const VOTE_CALLS_MAX: usize = 1_000;
/// The most bytes of a vote's entries.
pub const ENTRIES_BYTES_MAX: usize = 16_384;
/// The most bytes of a verdict.
pub const VERDICT_MAX: usize = 8_192;
/// The most bytes of all verdicts that one function reads. They must fit one decision.
pub const VERDICTS_READ_MAX: usize = 6 * VERDICT_MAX;
/// The most bytes of the reason for a failure.
pub const REASON_MAX: usize = 1_024;
/// The most bytes of a replica's name.
pub const REPLICA_NAME_MAX: usize = NAME_MAX;
/// The most bytes of a message that a client sends, which is a vote. `write.data_max` does not limit messages.
pub const MESSAGE_MAX: usize = MAGIC.len() + 2 + (2 + NAME_MAX) + 2 * 8 + ENTRIES_BYTES_MAX;
/// The most vetoes that wait for their turn at one service.
pub const VETOES_MAX: usize = 16;
/// The sender of every decision. No key has this principal, so a decision from any other sender is a forgery.
pub const LEDGER: Principal = Principal::new(0);

/// The part of a transaction's data that follows the format, if that is this one.
#[inline]
fn body_of(data: &[u8]) -> Option<&[u8]> {
    data.strip_prefix(&MAGIC)?.strip_prefix(&[FORMAT])
}

/// The service that a transaction concerns, if it claims to be a message of this format. It may still be invalid.
#[must_use]
pub fn addressee(participants: Participants<'_>, data: &[u8]) -> Option<NodeId> {
    body_of(data)?;
    votes::service_of(participants.get(0)?)
}

/// Whether data begins like a hello, or like a declaration of observers.
#[inline]
#[must_use]
pub fn may_give_role(data: &[u8]) -> bool {
    matches!(body_of(data), Some([b'H' | b'O', ..]))
}

/// The vote sequence on which the observers from `first` on are declared: that of `first`, if it has one.
#[must_use]
pub fn sequence_for_observers(first: NodeId) -> NodeId {
    votes::sequence_of(first).unwrap_or(FIRST_SEQUENCE)
}

/// A transaction of a vote sequence. It concerns the service whose sequence is its only participant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Message<'a> {
    /// A replica has started. The first makes its participant a service. The ledger replies with a decision.
    Hello {
        /// The replica's name.
        replica: &'a str,
        /// A random number, new at each start.
        process: u64,
    },
    /// The process that has sent the hello with this number must stop, since an earlier one runs under its name.
    Rival(u64),
    /// A replica's answers for its next calls.
    Vote(Vote<'a>),
    /// A store of an earlier release has applied calls on which the ledger has not decided. They need no vote.
    Skip {
        /// The position that the ledger must have, or the message is void.
        decided: u64,
        /// The store's position.
        through: u64,
        /// The order number of its last call.
        order: OrderNo,
    },
    /// The function has failed at this replica, which now waits for its peers. The ledger takes no notice.
    Doubt {
        /// The replica's name.
        replica: &'a str,
        /// The call's position.
        call: u64,
    },
    /// A call that has succeeded at one replica was declined by a peer.
    Overruled {
        /// The name of the replica at which it has succeeded.
        replica: &'a str,
        /// The name of the peer.
        by: &'a str,
    },
    /// A replica asks all replicas to hash some of their data.
    Compare(Compare<'a>),
    /// A replica has done so.
    Hashes(Hashes<'a>),
    /// The operator fails a call, which the ledger does when it is that call's turn.
    Veto {
        /// The call's position.
        call: u64,
        /// Its order number.
        order: OrderNo,
        /// Its participants.
        participants: Participants<'a>,
        /// What its caller is told.
        reason: &'a str,
    },
    /// The participants in this inclusive range only listen, unless they are services already.
    Observers(NodeId, NodeId),
    /// Only the ledger writes these.
    Decision(Decision<'a>),
}

/// A replica's answers for consecutive calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Vote<'a> {
    /// The replica's name.
    pub replica: &'a str,
    /// The position before its first call.
    pub after: u64,
    /// The replica's checksum at that position.
    pub checksum: u64,
    /// It may have none, and then only asks for a decision.
    pub entries: List<'a, Entry<'a>>,
}

impl<'a> Message<'a> {
    /// The message in a transaction's data; `None` if that is anything else.
    #[must_use]
    pub fn parse(data: &'a [u8]) -> Option<Self> {
        let mut input = Input(body_of(data)?);
        let message = match input.byte()? {
            b'H' => Self::Hello { replica: input.text(NAME_MAX)?, process: input.word()? },
            b'R' => Self::Rival(input.word()?),
            b'V' => Self::Vote(Vote {
                replica: input.text(NAME_MAX)?,
                after: input.word()?,
                checksum: input.word()?,
                entries: List::parse(input.rest()).filter(|entries| entries.bytes().len() <= ENTRIES_BYTES_MAX)?,
            }),
            b'S' => Self::Skip { decided: input.word()?, through: input.word()?, order: input.order()? },
            b'D' => Self::Doubt { replica: input.text(NAME_MAX)?, call: input.word()? },
            b'U' => Self::Overruled { replica: input.text(NAME_MAX)?, by: input.text(NAME_MAX)? },
            b'C' => Self::Compare(Compare::read(&mut input)?),
            b'K' => Self::Hashes(Hashes::read(&mut input)?),
            b'F' => Self::Veto {
                call: input.word()?,
                order: input.order()?,
                participants: input.participants()?,
                reason: input.text(REASON_MAX)?,
            },
            b'O' => Self::Observers(input.id()?, input.id()?),
            b'=' => Self::Decision(Decision::read(&mut input)?),
            _ => return None,
        };
        input.rest().is_empty().then_some(message)
    }

    /// The message's bytes, for a sender that may allocate.
    #[must_use]
    pub fn to_vec(self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.write(&mut bytes);
        bytes
    }

    /// Appends the message's bytes.
    pub fn write(&self, bytes: &mut impl Extend<u8>) {
        let mut out = Output(bytes);
        out.raw(&MAGIC).byte(FORMAT);
        match *self {
            Self::Hello { replica, process } => out.byte(b'H').text(replica).word(process),
            Self::Rival(process) => out.byte(b'R').word(process),
            Self::Vote(Vote { replica, after, checksum, entries }) => {
                out.byte(b'V').text(replica).word(after).word(checksum).raw(entries.bytes())
            }
            Self::Skip { decided, through, order } => out.byte(b'S').word(decided).word(through).word(order.get()),
            Self::Doubt { replica, call } => out.byte(b'D').text(replica).word(call),
            Self::Overruled { replica, by } => out.byte(b'U').text(replica).text(by),
            Self::Compare(compare) => compare.write(out.byte(b'C')),
            Self::Hashes(hashes) => hashes.write(out.byte(b'K')),
            Self::Veto { call, order, participants, reason } => {
                out.byte(b'F').word(call).word(order.get()).participants(participants).text(reason)
            }
            Self::Observers(first, last) => out.byte(b'O').id(first).id(last),
            Self::Decision(decision) => decision.write(out.byte(b'=')),
        };
    }
}
