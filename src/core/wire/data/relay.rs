//! RELAY: questions for outcomes and their answers, which a server passes between clients.
//!
//! `docs/reference/wire.md` has the layout and the rules.
//!
//! **Replay.** An outcome stays true, and names the asker's random session. A question changes nothing. Servers take
//! RELAY only from validated addresses.

use ordain_types::{NodeId, Principal};

use crate::WireError;
use crate::bytes::{BodyWriter, Full, Reader};
use crate::history::Landmark;

/// Bytes of the longest outcome.
pub const OUTCOME_MAX: usize = ordain_types::DATA_MAX;
/// The most bytes of a service's result, which travels in several outcomes if it is long.
pub const RESULT_MAX: usize = ordain_types::LONG_DATA_MAX;
/// The most bytes in one RELAY. A longer outcome goes in [pieces](Piece).
pub const BYTES_MAX: usize = 256;

const _: () = assert!(4 * ordain_types::PARTICIPANTS_MAX <= BYTES_MAX);

/// What a RELAY says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    /// A responder wants its participant's questions. The server echoes it.
    Listen = 1,
    /// A question. To a server, the bytes are the transaction's participants. To a responder, they are one that the
    /// asker may read, or none if it may only write.
    Ask = 2,
    /// The bytes are the outcome.
    Outcome = 3,
    /// The asker may not know the outcome.
    Forbidden = 4,
    /// The order does not have the transaction.
    Lost = 5,
    /// No responder of the participant listens at this server.
    Unattended = 6,
    /// The responder lacks the right.
    MayNotAct = 7,
    /// The asker waits for the results of all that it sends to the participant.
    Watch = 8,
    /// The answer to that. The number is 1 if the responder sends them unasked, and otherwise 0.
    Watched = 9,
    /// The bytes are a [`Piece`].
    Piece = 10,
}

/// What the digest of a failure's pieces says beside its hash. An asker that does not look for this only compares the
/// digests of pieces.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Marks {
    /// For a decline: the shard that has declined.
    pub declined_by: Option<NodeId>,
    /// The servers have decided that the call fails at all of its services.
    pub is_decided: bool,
}

impl Marks {
    /// The bits below this one hold the shard's id plus 1.
    const DECIDED: u64 = 1 << 33;

    /// The marks in the `digest` of a failure's pieces. `reason` is the whole outcome.
    #[must_use]
    pub fn read(digest: u64, reason: &[u8]) -> Self {
        let is_failure = true;
        let bits = digest ^ Piece::digest_of(reason, is_failure);
        if bits >= 2 * Self::DECIDED {
            return Self::default();
        }
        let shard = (bits & !Self::DECIDED).checked_sub(1).and_then(|id| u32::try_from(id).ok());
        Self { declined_by: shard.map(NodeId::new), is_decided: bits & Self::DECIDED != 0 }
    }

    fn bits(self) -> u64 {
        let shard = self.declined_by.map_or(0, |shard| u64::from(shard.get()) + 1);
        if self.is_decided { shard | Self::DECIDED } else { shard }
    }
}

/// A part of an outcome that is long, or is the text of a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Piece<'a> {
    /// The participant has failed to apply the transaction, and the outcome says why.
    pub is_failure: bool,
    /// Which piece, from 0.
    pub index: u8,
    /// Bytes of the whole outcome.
    pub total: u16,
    /// A hash of the whole outcome, so that the pieces of replicas that differ are never joined. That of a failure may
    /// also carry [`Marks`].
    pub digest: u64,
    /// [`Piece::LEN`] bytes, or fewer in the last piece.
    pub bytes: &'a [u8],
}

impl<'a> Piece<'a> {
    const HEAD_LEN: usize = 12;
    /// Bytes of the outcome in each piece but the last.
    pub const LEN: usize = BYTES_MAX - Self::HEAD_LEN;

    /// How many pieces an outcome of this length has.
    #[must_use]
    pub fn count(total: usize) -> usize {
        total.div_ceil(Self::LEN).max(1)
    }

    /// The pieces of an outcome of at most [`OUTCOME_MAX`] bytes.
    pub fn split(outcome: &'a [u8], is_failure: bool) -> impl Iterator<Item = Self> {
        Self::split_with(outcome, is_failure, Self::digest_of(outcome, is_failure))
    }

    /// Like [`Piece::split`], with a digest of the caller's choice.
    pub fn split_with(outcome: &'a [u8], is_failure: bool, digest: u64) -> impl Iterator<Item = Self> {
        let total = u16::try_from(outcome.len()).unwrap_or(u16::MAX);
        // An empty outcome has one empty piece.
        let chunks = outcome.chunks(Self::LEN).chain(outcome.is_empty().then_some(outcome));
        chunks.zip(0..).map(move |(bytes, index)| Self { is_failure, index, total, digest, bytes })
    }

    /// The hash of an outcome.
    #[must_use]
    pub fn digest_of(outcome: &[u8], is_failure: bool) -> u64 {
        siphasher::sip::SipHasher13::new_with_keys(is_failure.into(), 0).hash(outcome)
    }

    /// This piece of a failure, with marks in its digest.
    #[must_use]
    pub fn marked(self, marks: Marks) -> Self {
        Self { digest: self.digest ^ marks.bits(), ..self }
    }

    /// Writes it as the bytes of a RELAY.
    pub fn write<'b>(&self, buffer: &'b mut [u8; BYTES_MAX]) -> &'b [u8] {
        let len = Self::HEAD_LEN + self.bytes.len();
        buffer[0] = self.is_failure.into();
        buffer[1] = self.index;
        buffer[2..4].copy_from_slice(&self.total.to_le_bytes());
        buffer[4..Self::HEAD_LEN].copy_from_slice(&self.digest.to_le_bytes());
        buffer[Self::HEAD_LEN..len].copy_from_slice(self.bytes);
        &buffer[..len]
    }

    /// Reads the bytes of a RELAY.
    ///
    /// # Errors
    /// What is wrong with them.
    pub fn read(bytes: &'a [u8]) -> Result<Self, WireError> {
        let mut r = Reader::new(Relay::KIND, bytes);
        let flag: u8 = r.field("failure")?;
        let index: u8 = r.field("index")?;
        let total: u16 = r.field("total")?;
        let digest = r.field("digest")?;
        let count = Self::count(total.into());
        if flag > 1 {
            return Err(r.out_of_range("failure", flag, 0, 1));
        } else if usize::from(total) > OUTCOME_MAX {
            return Err(r.out_of_range("total", total, 0, OUTCOME_MAX));
        } else if usize::from(index) >= count {
            return Err(r.out_of_range("index", index, 0, count - 1));
        }
        let left = usize::from(total) - usize::from(index) * Self::LEN;
        let bytes = r.slice(left.min(Self::LEN))?;
        r.end()?;
        Ok(Self { is_failure: flag == 1, index, total, digest, bytes })
    }
}

/// Which outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Subject {
    /// Who gives it.
    pub participant: NodeId,
    /// The transaction.
    pub landmark: Landmark,
    /// Which of its outcomes.
    pub number: u8,
}

/// Whose question it is. The server fills in the first two.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Asker {
    /// Its principal.
    pub principal: Principal,
    /// The nonce of its session.
    pub nonce: u64,
    /// Its number for the question; 0 in an outcome that comes unasked.
    pub id: u32,
}

impl Asker {
    /// In its own messages, a client that reads all verbs gives this as the nonce.
    pub const EXTENDED: Self = Self { principal: Principal::new(0), nonce: 1, id: 0 };
}

/// RELAY, in either direction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Relay<'a> {
    /// What it says.
    pub verb: Verb,
    /// About which outcome.
    pub subject: Subject,
    /// For whom.
    pub asker: Asker,
    /// At most [`BYTES_MAX`].
    pub bytes: &'a [u8],
}

impl<'a> Relay<'a> {
    /// Message type.
    pub const KIND: u8 = 0x52;
    /// Bytes of the payload before `bytes`.
    pub const FIXED_LEN: usize = 42;
    /// Bytes of the longest payload.
    pub const LEN_MAX: usize = Self::FIXED_LEN + BYTES_MAX;

    /// Appends it to a body.
    ///
    /// # Errors
    /// [`Full`] if it does not fit; nothing is written then.
    pub fn put(&self, body: &mut BodyWriter<'_>) -> Result<(), Full> {
        let Self { verb, subject, asker, bytes } = *self;
        let mut f = body.message(Self::KIND, 0, Self::FIXED_LEN + bytes.len())?;
        f.field(verb as u8).field(subject.participant).field(subject.landmark).field(subject.number);
        f.field(asker.principal).field(asker.nonce).field(asker.id).bytes(bytes).done();
        Ok(())
    }

    /// Reads a payload.
    ///
    /// # Errors
    /// What is wrong with it.
    #[inline(never)]
    pub fn read(payload: &'a [u8]) -> Result<Self, WireError> {
        use Verb::{Ask, Forbidden, Listen, Lost, MayNotAct, Outcome, Unattended, Watch, Watched};
        let mut r = Reader::new(Self::KIND, payload);
        let verbs = [Listen, Ask, Outcome, Forbidden, Lost, Unattended, MayNotAct, Watch, Watched, Verb::Piece];
        let code = r.field::<u8>("verb")?;
        let verb = verbs.into_iter().find(|verb| *verb as u8 == code);
        let verb = verb.ok_or_else(|| r.out_of_range("verb", code, 1, verbs.len()))?;
        let participant = r.field("participant")?;
        let landmark = r.field("landmark")?;
        let number = r.field("number")?;
        let asker = Asker { principal: r.field("principal")?, nonce: r.field("nonce")?, id: r.field("id")? };
        let len = r.rest().len().min(BYTES_MAX);
        // Take only what the verb allows, so that `end` reports anything more.
        let allowed = match verb {
            // A question carries participant ids, of four bytes each.
            Ask => len - len % 4,
            Outcome => len,
            Verb::Piece => {
                Piece::read(r.rest())?;
                len
            }
            _ => 0,
        };
        let bytes = r.slice(allowed)?;
        r.end()?;
        Ok(Self { verb, subject: Subject { participant, landmark, number }, asker, bytes })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bytes::HEAD_LEN;

    #[test]
    fn each_verb_is_read_back_with_only_the_bytes_that_it_may_have() {
        let subject = Subject { participant: NodeId::new(1), number: 2, ..Subject::default() };
        let asker = Asker { principal: Principal::new(3), nonce: 4, id: 5 };
        for (verb, valid, invalid) in
            [(Verb::Ask, 8, 7), (Verb::Ask, 256, 260), (Verb::Outcome, 256, 257), (Verb::Lost, 0, 1)]
        {
            for len in [valid, invalid] {
                let message = Relay { verb, subject, asker, bytes: &[9; 300][..len] };
                let mut buf = [0; 400];
                let mut body = BodyWriter::new(&mut buf);
                message.put(&mut body).unwrap();
                assert_eq!(Relay::read(&body.bytes()[HEAD_LEN..]).ok(), (len == valid).then_some(message));
            }
        }
        assert!(Relay::read(&[11; Relay::FIXED_LEN]).is_err() && Relay::read(&[1; Relay::FIXED_LEN - 1]).is_err());
    }

    #[test]
    fn the_digest_of_a_failure_can_name_any_shard_and_say_that_it_is_decided() {
        let piece = Piece::split(b"no", true).next().unwrap();
        assert_eq!(Marks::read(piece.digest, b"no"), Marks::default());
        for declined_by in [None, Some(0), Some(7), Some(u32::MAX)].map(|id| id.map(NodeId::new)) {
            for is_decided in [false, true] {
                let marks = Marks { declined_by, is_decided };
                assert_eq!(Marks::read(piece.marked(marks).digest, b"no"), marks);
                assert_eq!(Marks::read(piece.marked(marks).digest, b"another reason"), Marks::default());
            }
        }
    }

    #[test]
    fn pieces_are_read_back_but_not_with_another_length() {
        for total in [0, 1, Piece::LEN, Piece::LEN + 1, OUTCOME_MAX] {
            let outcome = &[7; OUTCOME_MAX][..total];
            assert_eq!(Piece::split(outcome, true).map(|piece| piece.bytes.len()).sum::<usize>(), total);
            assert_eq!(Piece::split(outcome, true).count(), Piece::count(total));
            for piece in Piece::split(outcome, true) {
                let mut buffer = [0; BYTES_MAX];
                let bytes = piece.write(&mut buffer);
                assert_eq!(Piece::read(bytes), Ok(piece));
                assert!(Piece::read(&bytes[..bytes.len() - 1]).is_err());
            }
        }
    }
}
