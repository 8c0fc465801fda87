//! Address validation with CHALLENGE and PROOF: a client shows a server that it receives at its address.
//!
//! ```text
//! client                                          server
//!   | any datagram, with bit 1 set in byte 6        |
//!   |---------------------------------------------->| buffers it
//!   |<----------------------------------- CHALLENGE |
//!   | PROOF, with the same cookie ----------------->| handles the buffered datagram
//! ```
//!
//! A client sets the bit to announce that it answers every CHALLENGE. It keeps no other state: the server challenges it
//! again after a restart, when the address has changed, and before the validation expires. If either message is lost,
//! the client's usual retry causes another CHALLENGE. Each of the two messages is alone in its datagram.
//!
//! **Why.** A MAC shows who wrote a datagram, but not who sent it or from where. Without validation, whoever recorded a
//! datagram could take its answer, or aim a much longer answer at another host (RFC 9000, section 8).
//!
//! # Clients that do not set the bit
//! They never get a CHALLENGE, and the server acts on their datagrams at once. It limits what it sends back:
//!
//! - An address gets one datagram for each that it sent, or more as long as they stay within three times its bytes.
//! - The answer of a request that is newly ordered goes, whole, to the address from which the server first heard that
//!   request. That lifts the limit for this address.
//! - A subscriber gets one page for each FOLLOW, until one of its FOLLOWs starts exactly where a non-empty page ended.
//! - Answers to retries, and the second half of a split record, may draw on a small reserve that all such addresses
//!   share.
//!
//! **Compatibility**: a server without CHALLENGE ignores the bit, and so never gets a PROOF.

use super::bytes::{RawMessages, fixed_message};

/// The byte of a client's envelope that has [`PROVES`].
pub(super) const FLAGS_AT: usize = 6;
/// The client answers CHALLENGE.
pub(super) const PROVES: u8 = 1;

/// Whether the client that sealed this datagram answers CHALLENGE. The datagram must have been opened.
#[must_use]
pub fn proves(datagram: &[u8]) -> bool {
    datagram.get(FLAGS_AT).is_some_and(|flags| flags & PROVES != 0)
}

fixed_message! {
    /// CHALLENGE, from a server.
    ///
    /// ```text
    /// offset  0
    ///         | cookie, u64 |
    /// ```
    ///
    /// **Replay**: the client sends the server one PROOF of the same length.
    Challenge = 0x69, 8 {
        /// The value that PROOF must echo.
        cookie: u64,
    }
}

fixed_message! {
    /// PROOF, from a client. The server does not answer it.
    ///
    /// ```text
    /// offset  0
    ///         | cookie, u64 |
    /// ```
    ///
    /// **Replay**: a cookie is good for one principal, one address and one server process, and for 20 s at most.
    AddressProof = 0x47, 8 {
        /// The cookie of CHALLENGE.
        cookie: u64,
    }
}

impl Challenge {
    /// Reads a body that is one CHALLENGE and nothing else.
    #[must_use]
    pub fn of(body: &[u8]) -> Option<Self> {
        Self::read(alone(body, Self::KIND)?).ok()
    }

    /// The message that answers it.
    #[must_use]
    pub const fn proof(self) -> AddressProof {
        AddressProof { cookie: self.cookie }
    }
}

impl AddressProof {
    /// Reads a body that is one PROOF and nothing else.
    #[must_use]
    pub fn of(body: &[u8]) -> Option<Self> {
        Self::read(alone(body, Self::KIND)?).ok()
    }
}

/// The payload of a body's only message, if that is of this type.
fn alone(body: &[u8], kind: u8) -> Option<&[u8]> {
    let mut messages = RawMessages::new(body);
    let raw = messages.next()?.ok()?;
    (raw.kind == kind && raw.aux == 0 && messages.next().is_none()).then_some(raw.payload)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_message_alone_in_its_body_is_read() {
        let proof = [0x47, 0, 8, 0, 1, 2, 0, 0, 0, 0, 0, 0];
        assert_eq!(AddressProof::of(&proof), Some(AddressProof { cookie: 0x201 }));
        assert_eq!(Challenge::of(&proof), None);
        assert_eq!(AddressProof::of(&proof.repeat(2)), None);
        assert!((0..proof.len()).all(|len| AddressProof::of(&proof[..len]).is_none()));
        let challenge = [&[0x69], &proof[1..]].concat();
        assert_eq!(Challenge::of(&challenge), Some(Challenge { cookie: 0x201 }));
    }
}
