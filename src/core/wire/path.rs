//! Path MTU discovery and fragmentation between servers: PROBE, PROBED, PIECE.
//!
//! ```text
//! PROBE   offset  0            8
//!                 | nonce, u64 | zeros, as many as are wanted |            answered with PROBED
//! PROBED  offset  0            8
//!                 | nonce, u64 | bytes, u32 |                               bytes: the whole datagram's, as it came
//! PIECE   offset  0         8         9          10          12
//!                 | id, u64 | part u8 | parts u8 | whole u16 | bytes |      2 <= parts <= 32, part < parts
//! ```
//!
//! The body of a datagram that is too long for its path is split into `parts` fragments of `whole / parts` bytes,
//! rounded up; the last may be shorter. Each of these messages is alone in its datagram, and goes only to a server that
//! supports them ([`super::features`]).
//!
//! **Clients** do not use these messages, because all theirs fit [`super::PAYLOAD_MIN`] bytes. A client probes with
//! [ECHO](super::data::echo), and sets a size limit for replies in its envelope ([`room_of`]).
//!
//! **Why not IP fragmentation.** A network that silently drops large datagrams often drops IP fragments too.
//!
//! **Limits**: [`PARTS_MAX`] fragments.
use super::WireError;
use super::bytes::{BodyWriter, Full, HEAD_LEN, Raw, Reader, fixed_message};

/// The maximum number of fragments of a body.
pub const PARTS_MAX: usize = 32;

/// The size limit for replies in a client's opened datagram, if it sets one.
#[must_use]
pub fn room_of(datagram: &[u8]) -> Option<u16> {
    let bytes = datagram.get(4..)?.first_chunk()?;
    Some(u16::from_le_bytes(*bytes)).filter(|room| *room > 0)
}

/// PROBE: a datagram of a certain length.
///
/// Replayed: one short PROBED goes to the server that asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Probe {
    /// Echoed in PROBED.
    pub nonce: u64,
    /// How many zeros follow, to make it as long as is wanted.
    pub padding: usize,
}

impl Probe {
    /// Message type.
    pub const KIND: u8 = 40;
    /// Bytes of its body without padding.
    pub const BODY_MIN: usize = HEAD_LEN + 8;

    /// Appends it to a body.
    ///
    /// # Errors
    /// [`Full`] if it does not fit; nothing is written then.
    pub fn put(&self, body: &mut BodyWriter<'_>) -> Result<(), Full> {
        let mut f = body.message(Self::KIND, 0, 8 + self.padding)?;
        f.field(self.nonce).zeros(self.padding).done();
        Ok(())
    }

    fn read(payload: &[u8]) -> Result<Self, WireError> {
        let mut r = Reader::new(Self::KIND, payload);
        let nonce = r.field("nonce")?;
        if r.rest().iter().any(|byte| *byte != 0) {
            return Err(r.not_zero("padding"));
        }
        Ok(Self { nonce, padding: r.rest().len() })
    }
}

fixed_message! {
    /// PROBED: the reply to a PROBE.
    ///
    /// Replayed: its nonce counts only for the probe that it answers.
    Probed = 41, 12 {
        /// Its nonce.
        nonce: u64,
        /// How long its datagram was.
        bytes: u32,
    }
}

/// PIECE: a fragment of another datagram's body.
///
/// Replayed: at most its whole datagram comes again, or another one loses its fragments and is retransmitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Piece<'a> {
    /// Identifies the body among those of this sender.
    pub id: u64,
    /// Which part of it, from 0.
    pub part: u8,
    /// The number of parts.
    pub parts: u8,
    /// Bytes of the whole body.
    pub whole: u16,
    /// The bytes of this part.
    pub bytes: &'a [u8],
}

impl<'a> Piece<'a> {
    /// Message type.
    pub const KIND: u8 = 42;
    /// Bytes of its body before the part.
    pub const BEFORE: usize = HEAD_LEN + 12;

    /// Where part `part` of `parts` lies in a body of `whole` bytes.
    #[must_use]
    pub const fn place(part: usize, parts: usize, whole: usize) -> core::ops::Range<usize> {
        let step = whole.div_ceil(parts);
        let from = part * step;
        let to = (part + 1) * step;
        let end = if to < whole { to } else { whole };
        let start = if from < end { from } else { end };
        start..end
    }

    /// Appends it to a body.
    ///
    /// # Errors
    /// [`Full`] if it does not fit; nothing is written then.
    pub fn put(&self, body: &mut BodyWriter<'_>) -> Result<(), Full> {
        let mut f = body.message(Self::KIND, 0, 12 + self.bytes.len())?;
        f.field(self.id).field(self.part).field(self.parts).field(self.whole).bytes(self.bytes).done();
        Ok(())
    }

    fn read(payload: &'a [u8]) -> Result<Self, WireError> {
        let mut r = Reader::new(Self::KIND, payload);
        let id = r.field("id")?;
        let part: u8 = r.field("part")?;
        let parts: u8 = r.field("parts")?;
        let whole: u16 = r.field("whole")?;
        r.within("parts", parts.into(), 2, PARTS_MAX)?;
        r.within("part", part.into(), 0, usize::from(parts) - 1)?;
        let len = Self::place(part.into(), parts.into(), whole.into()).len();
        let bytes = r.slice(len)?;
        r.end()?;
        // This part would begin at or past the end, so the body is too short for so many parts.
        if len == 0 {
            return Err(r.out_of_range("whole", whole, u64::from(parts), usize::from(u16::MAX)));
        }
        Ok(Self { id, part, parts, whole, bytes })
    }
}

/// A message about a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PathMessage<'a> {
    /// PROBE.
    Probe(Probe),
    /// PROBED.
    Probed(Probed),
    /// PIECE.
    Piece(Piece<'a>),
}

impl<'a> PathMessage<'a> {
    /// Appends it to a body.
    ///
    /// # Errors
    /// [`Full`] if it does not fit; nothing is written then.
    pub fn put(&self, body: &mut BodyWriter<'_>) -> Result<(), Full> {
        match self {
            Self::Probe(message) => message.put(body),
            Self::Probed(message) => message.put(body),
            Self::Piece(message) => message.put(body),
        }
    }

    /// Whether a body begins with a path message, and therefore contains nothing else.
    #[must_use]
    #[inline]
    pub fn is_all_of(body: &[u8]) -> bool {
        body.first().is_some_and(|kind| matches!(*kind, Probe::KIND | Probed::KIND | Piece::KIND))
    }

    /// Whether a body is a PROBE.
    #[must_use]
    pub fn is_probe(body: &[u8]) -> bool {
        body.first() == Some(&Probe::KIND)
    }

    pub(super) fn read(raw: &Raw<'a>) -> Option<Result<Self, WireError>> {
        Some(match raw.kind {
            Probe::KIND => Probe::read(raw.payload).map(Self::Probe),
            Probed::KIND => Probed::read(raw.payload).map(Self::Probed),
            Piece::KIND => Piece::read(raw.payload).map(Self::Piece),
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::{PeerMessage, messages};

    fn read(body: &[u8]) -> Result<PeerMessage<'_>, WireError> {
        messages(body).next().unwrap()
    }

    #[test]
    fn probe_has_the_length_that_is_asked_for_and_is_read_back() {
        for padding in [0, 1, 63, 64, 65, 1_400] {
            let mut buf = [7; 2_000];
            let mut body = BodyWriter::new(&mut buf);
            let probe = Probe { nonce: 9, padding };
            probe.put(&mut body).unwrap();
            assert_eq!(body.len(), Probe::BODY_MIN + padding);
            assert!(PathMessage::is_probe(body.bytes()));
            assert_eq!(read(body.bytes()), Ok(PeerMessage::Path(PathMessage::Probe(probe))));
        }
    }

    #[test]
    fn fragments_cover_a_body_without_gap_or_overlap() {
        for (parts, whole) in [(2, 1_416), (2, 1_417), (3, 1_416), (21, 8_916), (32, 4_000)] {
            let mut end = 0;
            for part in 0..parts {
                let range = Piece::place(part, parts, whole);
                assert_eq!(range.start, end);
                assert!(!range.is_empty());
                end = range.end;
            }
            assert_eq!(end, whole);
        }
    }

    #[test]
    fn invalid_fragment_is_refused() {
        let bytes = [5; 100];
        let good = Piece { id: 3, part: 1, parts: 2, whole: 199, bytes: &bytes[..99] };
        let bad = [
            Piece { parts: 1, part: 0, ..good },
            Piece { parts: 33, ..good },
            Piece { part: 2, ..good },
            Piece { whole: 200, ..good },
            Piece { whole: 198, bytes: &bytes, ..good },
            Piece { parts: 4, part: 3, whole: 5, bytes: &[], ..good },
        ];
        for (piece, is_good) in [(good, true)].into_iter().chain(bad.map(|piece| (piece, false))) {
            let mut buf = [0; 200];
            let mut body = BodyWriter::new(&mut buf);
            piece.put(&mut body).unwrap();
            assert_eq!(read(body.bytes()).is_ok(), is_good, "{piece:?}");
        }
    }
}
