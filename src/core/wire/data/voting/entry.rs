//! A vote's answer for one call, or for consecutive successes that name only the voter's service.
//!
//! A *mask* has a bit for each of a call's participants, by its index in the call's list.
use ordain_types::{OrderNo, Participants};

use super::decision::Verdict;
use super::fields::{Input, Item, Output};
use super::{REASON_MAX, VERDICT_MAX};

/// The bits of an entry's first byte. The lowest two are the kind of its answer.
const KIND: u8 = 0b11;
const YES: u8 = 0;
const NO: u8 = 1;
const MISSING: u8 = 2;
const ABANDON: u8 = 3;
const IS_KEPT: u8 = 1 << 2;
const IS_NEWS: u8 = 1 << 3;
const HAS_VERDICT: u8 = 1 << 4;
const HAS_READ: u8 = 1 << 5;
const HAS_STRANGERS: u8 = 1 << 6;
const RESERVED: u8 = 1 << 7;

/// What a replica says to a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer<'a> {
    /// The function has succeeded.
    Yes {
        /// What the call adds to the service's checksum.
        digest: u64,
        /// What it has passed to the later shards.
        verdict: Option<&'a [u8]>,
    },
    /// The function has declined or failed, for this reason.
    No(&'a str),
    /// The function has not run to its end, because it lacks a verdict, or an earlier shard is expected to say no.
    Missing,
    /// The call fails for this reason, whatever the other shards say.
    Abandon(&'a str),
}

/// The verdicts on which an answer depends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct VerdictsRead {
    /// The mask of the participants whose verdicts the function has asked for.
    pub givers: u64,
    /// A hash of what it has got. It means nothing in [`Answer::Missing`].
    pub hash: u64,
}

impl VerdictsRead {
    /// Adds the verdict of the participant with this index, which is below 64. The order does not matter.
    #[must_use]
    pub fn with(self, index: usize, verdict: Verdict<'_>) -> Self {
        let mut hasher = blake3::Hasher::new();
        hasher.update(&(index as u64).to_le_bytes()).update(&[verdict.kind()]);
        if let Verdict::Given(bytes) = verdict {
            hasher.update(bytes);
        }
        let hash = u64::from_le_bytes(hasher.finalize().as_bytes().as_chunks().0[0]);
        Self { givers: self.givers | 1 << index, hash: self.hash.wrapping_add(hash) }
    }
}

/// One part of a vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry<'a> {
    /// The order number of its last call.
    pub order: OrderNo,
    /// How many calls it covers. Only a yes without participants covers more than one.
    pub calls: u16,
    /// The call's participants. It is empty if the call names only the voter's service.
    pub participants: Participants<'a>,
    /// The replica's answer.
    pub answer: Answer<'a>,
    /// The later entries rest on the call's effects. Only a yes can be kept.
    pub is_kept: bool,
    /// The call's other shards should get this answer as a hint.
    pub is_news: bool,
    /// The verdicts on which the answer depends.
    pub read: VerdictsRead,
    /// The mask of the participants with which the replica must not commit. If one is a service, the call fails.
    pub strangers: u64,
}

impl Entry<'_> {
    /// Appends the entry's bytes.
    pub fn write(&self, bytes: &mut impl Extend<u8>) {
        let (kind, has_verdict) = match self.answer {
            Answer::Yes { verdict, .. } => (YES, verdict.is_some()),
            Answer::No(_) => (NO, false),
            Answer::Missing => (MISSING, false),
            Answer::Abandon(_) => (ABANDON, false),
        };
        let flags = [
            (IS_KEPT, self.is_kept),
            (IS_NEWS, self.is_news),
            (HAS_VERDICT, has_verdict),
            (HAS_READ, self.read.givers != 0),
            (HAS_STRANGERS, self.strangers != 0),
        ];
        let flags: u8 = flags.into_iter().map(|(bit, is_set)| bit * u8::from(is_set)).sum();
        let mut out = Output(bytes);
        out.byte(kind | flags).word(self.order.get()).participants(self.participants);
        if self.participants.is_empty() {
            out.short(self.calls);
        }
        if self.read.givers != 0 {
            out.word(self.read.givers).word(self.read.hash);
        }
        if self.strangers != 0 {
            out.word(self.strangers);
        }
        match self.answer {
            Answer::Yes { digest, verdict: Some(verdict) } => out.word(digest).counted(verdict),
            Answer::Yes { digest, verdict: None } => out.word(digest),
            Answer::No(reason) | Answer::Abandon(reason) => out.text(reason),
            Answer::Missing => &mut out,
        };
    }

    fn is_valid(&self) -> bool {
        let is_yes = matches!(self.answer, Answer::Yes { .. });
        let masks = self.read.givers | self.strangers;
        let names_only_participants = (u64::BITS - masks.leading_zeros()) as usize <= self.participants.len();
        let has_valid_count = self.calls == 1 || (self.calls > 1 && self.is_kept);
        names_only_participants && has_valid_count && (is_yes || !self.is_kept)
    }
}

impl<'a> Item<'a> for Entry<'a> {
    fn read(input: &mut Input<'a>) -> Option<Self> {
        let flags = input.byte()?;
        let has = |bit| flags & bit != 0;
        if has(RESERVED) || (has(HAS_VERDICT) && flags & KIND != YES) {
            return None;
        }
        let order = input.order()?;
        let participants = input.participants()?;
        let calls = if participants.is_empty() { input.short()? } else { 1 };
        let mut read = VerdictsRead::default();
        if has(HAS_READ) {
            read = VerdictsRead { givers: input.word().filter(|givers| *givers != 0)?, hash: input.word()? };
        }
        let strangers = if has(HAS_STRANGERS) { input.word().filter(|strangers| *strangers != 0)? } else { 0 };
        let answer = match flags & KIND {
            YES => {
                let digest = input.word()?;
                let verdict = if has(HAS_VERDICT) { Some(input.counted(VERDICT_MAX)?) } else { None };
                Answer::Yes { digest, verdict }
            }
            NO => Answer::No(input.text(REASON_MAX)?),
            MISSING => Answer::Missing,
            _ => Answer::Abandon(input.text(REASON_MAX)?),
        };
        let is_kept = has(IS_KEPT);
        let is_news = has(IS_NEWS);
        Some(Self { order, calls, participants, answer, is_kept, is_news, read, strangers }).filter(Self::is_valid)
    }
}
