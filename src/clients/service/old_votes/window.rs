//! Decodes a window. It has an entry for each call that names exactly the shards to which it went. The calls between
//! two entries name only its own shard, and have succeeded there.
use ordain_types::{OrderNo, ParticipantSeq};

use super::message::{CALLS_MAX, CallNo, Digest, Fields, VERDICT_MAX};

const TEXT_MAX: usize = 900;

/// The bits of an entry's first byte. The lowest two are the kind of its answer.
const KIND: u8 = 0b11;
const KEPT_YES: u8 = 0;
const DECLINE: u8 = 2;
const ABSTENTION: u8 = 3;
const HAS_VERDICT: u8 = 1 << 2;
const HAS_LOCAL_CALLS: u8 = 1 << 3;
const HAS_ASSUMED_VERDICTS: u8 = 1 << 4;

/// What a shard says to a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    /// The function has succeeded, perhaps with a verdict.
    Yes(Option<Vec<u8>>),
    /// It has declined, with this text.
    Decline(String),
    /// It has not run, because another shard was expected to decline.
    Abstention,
}

#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub(super) call: CallNo,
    pub(super) answer: Answer,
    /// The digests of a yes, and of any local calls before it.
    pub(super) digest: Option<Digest>,
    pub(super) local_digest: Option<Digest>,
    /// The later entries rest on this call's effects.
    pub(super) assumes_success: bool,
    /// A bit for each shard whose verdict the function was given, and a hash of those verdicts.
    pub(super) givers: u64,
    pub(super) verdicts_hash: u64,
}

/// Returns at least one entry, of which the first is for the call `first`.
pub(super) fn decode(first: CallNo, mut fields: Fields<'_>) -> Option<Vec<Entry>> {
    let _capacity = fields.byte()?;
    let mut previous = CallNo {
        seq: ParticipantSeq::new(first.seq.get().saturating_sub(1)),
        order: OrderNo::new(first.order.get().saturating_sub(1)),
    };
    let mut entries = Vec::new();
    for _ in 0..varint(&mut fields)? {
        let entry = decode_entry(previous, &mut fields)?;
        previous = entry.call;
        entries.push(entry);
    }
    let is_valid = entries.first()?.call == first && previous.seq.get() - first.seq.get() < CALLS_MAX;
    is_valid.then_some(entries)
}

fn decode_entry(previous: CallNo, fields: &mut Fields<'_>) -> Option<Entry> {
    let flags = fields.byte()?;
    let distance = varint(fields)?;
    let mut local_calls = 0;
    let mut local_digest = None;
    if flags & HAS_LOCAL_CALLS != 0 {
        local_calls = varint(fields).filter(|count| *count > 0)?;
        local_digest = Some(digest_in(fields)?);
    }
    // Each local call has an order number between those of the two entries.
    if local_calls >= distance {
        return None;
    }
    let call = CallNo {
        seq: ParticipantSeq::new(previous.seq.get().checked_add(local_calls + 1)?),
        order: OrderNo::new(previous.order.get().checked_add(distance)?),
    };
    let (givers, verdicts_hash) =
        if flags & HAS_ASSUMED_VERDICTS == 0 { (0, 0) } else { (varint(fields)?, fields.word()?) };
    let mut digest = None;
    let answer = match flags & KIND {
        DECLINE => Answer::Decline(String::from_utf8(bytes(fields, TEXT_MAX)?).ok()?),
        ABSTENTION => Answer::Abstention,
        _ => {
            digest = Some(digest_in(fields)?);
            Answer::Yes(if flags & HAS_VERDICT == 0 { None } else { Some(bytes(fields, VERDICT_MAX)?) })
        }
    };
    Some(Entry { call, answer, digest, local_digest, assumes_success: flags & KIND == KEPT_YES, givers, verdicts_hash })
}

/// A window has only the first sum of a digest.
fn digest_in(fields: &mut Fields<'_>) -> Option<Digest> {
    Some(Digest { outputs: fields.word()?, inputs: None })
}

/// Reads seven bits from each byte, the lowest first. The top bit says that more follow.
fn varint(fields: &mut Fields<'_>) -> Option<u64> {
    let mut number = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let byte = fields.byte()?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some(number);
        }
    }
    None
}

fn bytes(fields: &mut Fields<'_>, most: usize) -> Option<Vec<u8>> {
    let len = usize::try_from(varint(fields)?).ok().filter(|len| *len <= most)?;
    Some(fields.take(len)?.to_vec())
}
