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
//! | `fields` | how numbers and texts are written |

mod decision;
mod entry;
mod fields;

use ordain_types::{NodeId, OrderNo, Participants};

pub use self::decision::{Decision, Failure, FailureCause, Hint, Note, Standing, Verdict};
pub use self::entry::{Answer, Entry, VerdictsRead};
pub use self::fields::List;
use self::fields::{Input, Output};
use super::cursor::NAME_MAX;
use super::votes::MAGIC;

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
        let mut input = Input(data.strip_prefix(&MAGIC)?.strip_prefix(&[FORMAT])?);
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
            Self::Veto { call, order, participants, reason } => {
                out.byte(b'F').word(call).word(order.get()).participants(participants).text(reason)
            }
            Self::Observers(first, last) => out.byte(b'O').id(first).id(last),
            Self::Decision(decision) => decision.write(out.byte(b'=')),
        };
    }
}
