//! ECHO: a client's probe of the path MTU, which the server sends back at the same length (R-CLIENT-MTU).
//!
//! `docs/reference/wire.md` has the layout and the rules.
//!
//! **Compatibility**: a server of 0.1.5 cannot read it, so clients send it none.
//! **Replay**: the reply is no longer than the probe, and a client takes it only while it waits for this nonce.
use crate::WireError;
use crate::address_validation::alone;
use crate::bytes::{BodyWriter, Full, HEAD_LEN, Reader};

/// A probe, or its reply. It is alone in its datagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Echo {
    /// Matches the reply to the probe.
    pub nonce: u64,
    /// The size that is being tried. The server does not read it.
    pub size: u16,
    /// How many zeros follow.
    pub padding: usize,
}

impl Echo {
    /// Message type, in both directions.
    pub const KIND: u8 = 0x51;
    /// The length of a body with an ECHO without padding.
    pub const BODY_MIN: usize = HEAD_LEN + 10;

    /// The ECHO that a body consists of, if any.
    #[inline]
    #[must_use]
    pub fn of(body: &[u8]) -> Option<Self> {
        Self::read(alone(body, Self::KIND)?).ok()
    }

    /// Appends it to a body.
    ///
    /// # Errors
    /// [`Full`] if it does not fit; nothing is written then.
    pub fn put(&self, body: &mut BodyWriter<'_>) -> Result<(), Full> {
        let mut f = body.message(Self::KIND, 0, Self::BODY_MIN - HEAD_LEN + self.padding)?;
        f.field(self.nonce).field(self.size);
        for _ in 0..self.padding {
            f.field(0_u8);
        }
        f.done();
        Ok(())
    }

    pub(crate) fn read(payload: &[u8]) -> Result<Self, WireError> {
        let mut r = Reader::new(Self::KIND, payload);
        let nonce = r.field("nonce")?;
        let size = r.field("size")?;
        Ok(Self { nonce, size, padding: payload.len() + HEAD_LEN - Self::BODY_MIN })
    }
}
