//! Decodes the messages of format 1. It checks the fields that it skips, so that the same messages count as before.
use ordain_session::shared::batch::Transaction;
use ordain_session::shared::bookmark::Bookmark;
use ordain_types::{NodeId, OrderNo, ParticipantSeq};
use ordain_wire::data::votes::{self, MAGIC};
use ordain_wire::data::voting;

use super::window::{self, Entry};
use crate::ids::first_word;

const FORMAT: u8 = 1;
/// The most bytes of a verdict.
pub(super) const VERDICT_MAX: usize = 800;
/// The most calls that a yes or a window covers.
pub(super) const CALLS_MAX: u64 = 1_000;
/// The upper half of the number of every process that read windows.
const READS_WINDOWS: u64 = 0x7769_6e64;
/// This byte follows the first sum of a digest if all its bits are inverted. That made release 0.1.3 stop.
const MARKED: u8 = 2;

pub(super) fn hash(bytes: &[u8]) -> u64 {
    first_word(blake3::Hasher::new().update(bytes))
}

/// Names a call, within its service and for other shards.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct CallNo {
    pub(super) seq: ParticipantSeq,
    pub(super) order: OrderNo,
}

impl From<Bookmark> for CallNo {
    fn from(bookmark: Bookmark) -> Self {
        Self { seq: bookmark.position().seq, order: bookmark.landmark.order }
    }
}

/// The state of a vote sequence after one of its messages. A reader can begin there, without the earlier ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Checkpoint {
    /// That message's number in the vote sequence.
    pub read: ParticipantSeq,
    /// No further vote counts for the calls up to this one.
    pub(super) voted: ParticipantSeq,
    /// The earlier messages may have said more about the calls up to this one, such as another shard's vote.
    pub(super) mentioned: OrderNo,
}

impl Checkpoint {
    /// Whether the earlier messages say nothing of the calls after `call`.
    pub(super) fn suffices_after(self, call: CallNo) -> bool {
        self.voted <= call.seq && self.mentioned <= call.order
    }
}

/// What replicas compared of some calls that have succeeded, or that their only shard has declined.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Digest {
    /// The sum of the hashes of their results and verdicts.
    pub(super) outputs: u64,
    /// That of the calls, and of the verdicts of separate commits that they have read, if it is known.
    pub(super) inputs: Option<u64>,
}

impl Digest {
    pub(super) fn plus(self, other: Self) -> Self {
        let inputs = self.inputs.zip(other.inputs).map(|(own, other)| own.wrapping_add(other));
        Self { outputs: self.outputs.wrapping_add(other.outputs), inputs }
    }
}

/// What a message says about a call.
#[derive(Clone, Debug)]
pub(super) enum Body {
    /// The calls from `first` up to that one have succeeded.
    Yes { first: ParticipantSeq, digest: Digest, verdict: Option<Vec<u8>> },
    /// The votes on that call and on later ones.
    Window(Vec<Entry>),
    /// It has no effect. The explanation is the pieces with these hashes, and then `rest`.
    No { pieces: Vec<u64>, rest: Vec<u8> },
    /// A part of an explanation that is too long for one no.
    Piece(Vec<u8>),
    /// This result stands for the vote of a shard that has sent none.
    Witness { shard: NodeId, result: Result<(), String> },
    /// The operator's no, which need not wait for the votes on earlier calls.
    Veto(String),
}

#[derive(Clone, Debug)]
pub(super) struct Message {
    /// The service in whose name it was sent.
    pub(super) service: NodeId,
    /// The services in whose vote sequences it is, ascending. Empty if that is only its own.
    pub(super) shards: Vec<NodeId>,
    /// Otherwise the operator has sent it.
    pub(super) is_of_replica: bool,
    pub(super) reads_windows: bool,
    /// How far its author had read.
    pub(super) checkpoint: Checkpoint,
    /// `None` for a hello and a doubt, which decide nothing.
    pub(super) about: Option<(CallNo, Body)>,
}

/// Whether a transaction of a vote sequence shows that the ledger decides the service's calls.
pub(super) fn ends_old_votes(transaction: &Transaction<'_>) -> bool {
    let message = voting::Message::parse(transaction.data).filter(|_| transaction.parts().len() == 1);
    matches!(message, Some(voting::Message::Hello { .. } | voting::Message::Decision(_)))
}

impl Message {
    /// `None` for anything else that has got into a vote sequence.
    pub(super) fn of(transaction: &Transaction<'_>) -> Option<Self> {
        let participants = transaction.parts().map(|(id, _)| id);
        let service = votes::voter(participants.clone(), transaction.data)?;
        let mut shards: Vec<_> = participants.filter_map(votes::service_of).collect();
        shards.sort_unstable();
        if shards.len() == 1 {
            shards.clear();
        }
        let mut fields = Fields(transaction.data.strip_prefix(&MAGIC)?.strip_prefix(&[FORMAT])?);
        let name_len = fields.byte()?;
        let replica = Fields(fields.take(name_len.into())?).text()?;
        let process = fields.word()?;
        let _first_message = fields.word()?;
        let checkpoint = Checkpoint { read: fields.seq()?, voted: fields.seq()?, mentioned: fields.order()? };
        let _ids_after = fields.word()?;
        let kind = fields.byte()?;
        let about = match kind {
            b'H' => fields.take(8).map(|_| None)?,
            b'D' => fields.take(16).map(|_| None)?,
            _ => {
                let call = CallNo { seq: fields.seq()?, order: fields.order()? };
                Some((call, Body::decode(kind, call, fields)?))
            }
        };
        let reads_windows = process >> 32 == READS_WINDOWS;
        Some(Self { service, shards, is_of_replica: !replica.is_empty(), reads_windows, checkpoint, about })
    }
}

impl Body {
    fn decode(kind: u8, call: CallNo, mut fields: Fields<'_>) -> Option<Self> {
        match kind {
            b'Y' => {
                let first = fields.seq()?;
                let first_sum = fields.word()?;
                let flag = fields.byte()?;
                let outputs = if flag == MARKED { !first_sum } else { first_sum };
                let inputs = if flag == 0 { None } else { Some(fields.word()?) };
                // Release 0.1.3 ignored these bytes, so a malformed verdict does not invalidate the vote.
                let verdict = fields.counted(VERDICT_MAX).map(<[u8]>::to_vec);
                let is_valid = call.seq.get().checked_sub(first.get())? < CALLS_MAX;
                is_valid.then_some(Self::Yes { first, digest: Digest { outputs, inputs }, verdict })
            }
            b'R' => window::decode(call, fields).map(Self::Window),
            b'N' => {
                let pieces = (0..fields.byte()?).map(|_| fields.word()).collect::<Option<_>>()?;
                Some(Self::No { pieces, rest: fields.0.to_vec() })
            }
            b'P' => Some(Self::Piece(fields.0.to_vec())),
            b'W' => {
                let shard = NodeId::new(u32::try_from(fields.word()?).ok()?);
                let result = if fields.byte()? == 0 { Ok(()) } else { Err(fields.text()?) };
                Some(Self::Witness { shard, result })
            }
            b'V' => fields.text().map(Self::Veto),
            _ => None,
        }
    }
}

/// The bytes that are yet to be read.
pub(super) struct Fields<'a>(pub(super) &'a [u8]);

impl<'a> Fields<'a> {
    pub(super) fn take(&mut self, len: usize) -> Option<&'a [u8]> {
        self.0.split_off(..len)
    }

    pub(super) fn byte(&mut self) -> Option<u8> {
        self.0.split_off_first().copied()
    }

    pub(super) fn word(&mut self) -> Option<u64> {
        Some(u64::from_le_bytes(self.take(8)?.try_into().ok()?))
    }

    /// A length of at most `most`, and so many bytes.
    pub(super) fn counted(&mut self, most: usize) -> Option<&'a [u8]> {
        let len = usize::try_from(self.word()?).ok().filter(|len| *len <= most)?;
        self.take(len)
    }

    fn seq(&mut self) -> Option<ParticipantSeq> {
        self.word().map(ParticipantSeq::new)
    }

    pub(super) fn order(&mut self) -> Option<OrderNo> {
        self.word().map(OrderNo::new)
    }

    pub(super) fn text(self) -> Option<String> {
        String::from_utf8(self.0.to_vec()).ok()
    }
}
