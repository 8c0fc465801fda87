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
pub const OUTCOME_MAX: usize = 256;

const _: () = assert!(4 * ordain_types::PARTICIPANTS_MAX <= OUTCOME_MAX);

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
    /// Its number for the question.
    pub id: u32,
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
    /// At most [`OUTCOME_MAX`].
    pub bytes: &'a [u8],
}

impl<'a> Relay<'a> {
    /// Message type.
    pub const KIND: u8 = 0x52;
    /// Bytes of the payload before `bytes`.
    pub const FIXED_LEN: usize = 42;
    /// Bytes of the longest payload.
    pub const LEN_MAX: usize = Self::FIXED_LEN + OUTCOME_MAX;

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
        use Verb::{Ask, Forbidden, Listen, Lost, MayNotAct, Outcome, Unattended};
        let mut r = Reader::new(Self::KIND, payload);
        let (code, verbs) = (r.field::<u8>("verb")?, [Listen, Ask, Outcome, Forbidden, Lost, Unattended, MayNotAct]);
        let verb = verbs.into_iter().find(|verb| *verb as u8 == code);
        let verb = verb.ok_or_else(|| r.range("verb", code, 1, verbs.len()))?;
        let (participant, landmark, number) = (r.field("participant")?, r.field("landmark")?, r.field("number")?);
        let asker = Asker { principal: r.field("principal")?, nonce: r.field("nonce")?, id: r.field("id")? };
        let len = r.rest().len().min(OUTCOME_MAX);
        let bytes = r.slice(match verb {
            Ask => len - len % 4,
            Outcome => len,
            _ => 0,
        })?;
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
                let (message, mut buf) = (Relay { verb, subject, asker, bytes: &[9; 300][..len] }, [0; 400]);
                let mut body = BodyWriter::new(&mut buf);
                message.put(&mut body).unwrap();
                assert_eq!(Relay::read(&body.bytes()[HEAD_LEN..]).ok(), (len == valid).then_some(message));
            }
        }
        assert!(Relay::read(&[8; Relay::FIXED_LEN]).is_err() && Relay::read(&[1; Relay::FIXED_LEN - 1]).is_err());
    }
}
