//! Two optional extensions that make long datagrams cheaper: an AES-based MAC, and padding.
//!
//! `docs/reference/wire.md` specifies both, and the flags with which clients and servers announce their [`Extras`].
//! Servers announce both extensions to each other in [`super::features`].
//!
//! **Replay**: PAD has no effect. Only a validated address gets it.

use core::fmt::Debug;
use core::panic::{RefUnwindSafe, UnwindSafe};

use ordain_types::Principal;

use super::address_validation::{FLAGS_AT, PROVES};
use super::auth::{self, PrincipalKey, TAG_LEN};
use super::bytes::{BodyWriter, Raw};
use super::envelope::{ClientEnvelope, Kind, Opened, open_either, seal_by};
use super::{DropReason, Notice, aegis};

/// Message type of PAD.
pub const PAD: u8 = 0x60;
/// Byte 3 of a client's datagram that has the AES MAC.
pub const KIND_CLIENT_AES: u8 = 6;
/// Byte 3 of a datagram to a client that has the AES MAC.
pub const KIND_SERVER_AES: u8 = 7;
/// Shorter bodies get SipHash. The AES MAC would save them little.
pub const AES_BODY_MIN: usize = 384;

/// A flag that goes with that of SINCE. Every sender sets it, and no receiver reads it.
const DATA: u8 = 16;
/// A server's flag for [MISSING](super::data::missing) and [FIND](super::data::find), in the byte after the others.
const UPLOAD_ACKS: u8 = 1;

/// The extensions that the sender of a datagram supports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Extras(pub(super) u8);

impl Extras {
    const AES: u8 = 2;
    const PAD: u8 = 4;
    const SINCE: u8 = 8;
    /// On the wire, this is a flag of the second byte. Here it takes the bit of [`DATA`], so that a set fits one byte.
    const UPLOAD_ACKS: u8 = DATA;
    /// Only in a client's datagram. In a server's, this flag requires encryption.
    const ANSWER_RUNS: u8 = 0x40;
    const AEGIS: u8 = 0x80;
    /// Readers announce this in the body. The bit is that of a flag which is no extension.
    const LONG_DATA: u8 = PROVES;

    /// What this release supports: PAD, SINCE, and the AES MAC if `has_aes`.
    #[must_use]
    pub const fn offer(has_aes: bool) -> Self {
        Self(Self::PAD | Self::SINCE | if has_aes { Self::AES } else { 0 })
    }

    /// What a client without a session supports.
    #[must_use]
    pub const fn of_reader() -> Self {
        Self(Self::PAD).with_aegis()
    }

    /// The extensions announced in an opened datagram between a client and a server.
    #[must_use]
    pub fn of(datagram: &[u8]) -> Self {
        let [first, second] = datagram.get(FLAGS_AT..).and_then(<[u8]>::first_chunk).copied().unwrap_or_default();
        let upload_acks = if second & UPLOAD_ACKS == 0 { 0 } else { Self::UPLOAD_ACKS };
        Self(first & (Self::offer(true).0 | Self::AEGIS) | upload_acks)
    }

    /// Their flags within bytes 4 to 7 of an envelope.
    #[inline]
    pub(super) const fn word(self) -> u32 {
        let first = self.0 & !Self::UPLOAD_ACKS | if self.reads_since() { DATA } else { 0 };
        let second = if self.has_upload_acks() { UPLOAD_ACKS } else { 0 };
        u32::from_le_bytes([0, 0, first, second])
    }

    /// The same for a client's datagram, which may also announce ANSWERS.
    #[inline]
    #[must_use]
    pub fn of_client(datagram: &[u8]) -> Self {
        let answer_runs = datagram.get(FLAGS_AT).map_or(0, |flags| flags & Self::ANSWER_RUNS);
        // Clients of 0.1.5 have a serial number in the second byte, so a client asks for MISSING in the body.
        Self(Self::of(datagram).0 & !Self::UPLOAD_ACKS | answer_runs)
    }

    /// These extensions of a client, and [ANSWERS](super::answer_run).
    #[must_use]
    pub const fn with_answer_runs(self) -> Self {
        Self(self.0 | Self::ANSWER_RUNS)
    }

    /// Whether the sender, a client, reads ANSWERS.
    #[inline]
    #[must_use]
    pub const fn reads_answer_runs(self) -> bool {
        self.0 & Self::ANSWER_RUNS != 0
    }

    /// These extensions, and [MISSING](super::data::missing).
    #[must_use]
    pub const fn with_upload_acks(self) -> Self {
        Self(self.0 | Self::UPLOAD_ACKS)
    }

    /// Whether the sender, a client, has asked for MISSING; or the sender, a server, sends it.
    #[inline]
    #[must_use]
    pub const fn has_upload_acks(self) -> bool {
        self.0 & Self::UPLOAD_ACKS != 0
    }

    /// These extensions of a reader, and [long data](super::data::reads_long). The result must not be sent.
    #[must_use]
    pub const fn with_long_data(self) -> Self {
        Self(self.0 | Self::LONG_DATA)
    }

    /// Whether [`Self::with_long_data`] has added long data.
    #[inline]
    #[must_use]
    pub const fn reads_long_data(self) -> bool {
        self.0 & Self::LONG_DATA != 0
    }

    /// Whether a body of this length should get the AES MAC.
    #[must_use]
    pub const fn wants_aes(self, body_len: usize) -> bool {
        self.0 & Self::AES != 0 && body_len >= AES_BODY_MIN
    }

    /// These extensions, and AEGIS if this build has it.
    #[must_use]
    pub const fn with_aegis(self) -> Self {
        Self(self.0 | if aegis::IS_BUILT { Self::AEGIS } else { 0 })
    }

    /// Whether the sender and this build both have AEGIS.
    #[inline]
    #[must_use]
    pub const fn reads_aegis(self) -> bool {
        aegis::IS_BUILT && self.announces_aegis()
    }

    /// Whether the sender has AEGIS, whatever this build has. A server without it is too old for a client.
    #[inline]
    #[must_use]
    pub const fn announces_aegis(self) -> bool {
        self.0 & Self::AEGIS != 0
    }

    /// Whether PAD may be sent.
    #[must_use]
    pub const fn reads_pad(self) -> bool {
        self.0 & Self::PAD != 0
    }

    /// Whether the sender reads [SINCE](super::since).
    #[must_use]
    pub const fn reads_since(self) -> bool {
        self.0 & Self::SINCE != 0
    }
}

/// A principal's key for the AES MAC.
pub trait AesMac: Debug + Send + Sync + UnwindSafe + RefUnwindSafe {
    /// The MAC of `bytes`.
    fn aes_tag(&self, bytes: &[u8]) -> [u8; TAG_LEN];
}

/// How one datagram between a client and a server is authenticated.
#[derive(Clone, Copy, Debug)]
pub struct Seal<'a> {
    /// The principal's key.
    pub key: &'a PrincipalKey,
    /// If present, it computes the MAC instead.
    pub aes: Option<&'a dyn AesMac>,
    /// The extensions that the sender supports.
    pub offer: Extras,
}

impl Seal<'_> {
    /// Like [`super::seal_client_proving`].
    ///
    /// `reply_max` is the size limit for replies.
    #[must_use]
    pub fn for_server(&self, buf: &mut [u8], envelope: &ClientEnvelope, reply_max: u16, body_len: usize) -> usize {
        // These are bytes 4 to 6 of the envelope: two for the size limit, and the flags.
        let word = u32::from(reply_max) | u32::from(PROVES) << 16;
        self.put(buf, Kind::ClientToServer, KIND_CLIENT_AES, envelope, word, body_len)
    }

    /// Like [`super::seal_server_with`].
    #[must_use]
    pub fn for_client(&self, buf: &mut [u8], envelope: &ClientEnvelope, notice: Notice, body_len: usize) -> usize {
        self.put(buf, Kind::ServerToClient, KIND_SERVER_AES, envelope, notice.word(), body_len)
    }

    fn put(&self, buf: &mut [u8], kind: Kind, aes_kind: u8, envelope: &ClientEnvelope, word: u32, len: usize) -> usize {
        let word = word | self.offer.word();
        match self.aes {
            Some(aes) => seal_by(buf, aes_kind, envelope, word, len, |covered| aes.aes_tag(covered)),
            None => seal_by(buf, kind as u8, envelope, word, len, |covered| auth::tag(self.key, covered)),
        }
    }
}

/// Opens a client's datagram that has the AES MAC. `mac` computes the MAC of some bytes under a principal's key.
///
/// # Errors
/// Why it is dropped; [`DropReason::Kind`] if it has the other MAC.
pub fn open_client_aes(
    datagram: &[u8],
    mac: impl FnOnce(Principal, &[u8]) -> [u8; TAG_LEN],
) -> Result<Opened<'_>, DropReason> {
    open_either(datagram, KIND_CLIENT_AES, |principal, covered| Ok(mac(principal, covered)))
}

/// Opens a server's datagram that has the AES MAC, at a client that is `me`.
///
/// # Errors
/// As [`open_client_aes`].
pub fn open_server_aes<'a>(datagram: &'a [u8], me: Principal, key: &dyn AesMac) -> Result<Opened<'a>, DropReason> {
    open_either(datagram, KIND_SERVER_AES, |principal, covered| {
        if principal == me { Ok(key.aes_tag(covered)) } else { Err(DropReason::Principal) }
    })
}

/// Fills a body up to `full` bytes with PAD. Does nothing if that would take more than a third of it, or if PAD does
/// not fit.
pub fn pad(body: &mut BodyWriter<'_>, full: usize) {
    let gap = full.saturating_sub(body.len());
    if gap > full / 3 {
        return;
    }
    let Some(len) = gap.checked_sub(super::bytes::HEAD_LEN) else { return };
    let Some(payload) = body.spare().get_mut(..len) else { return };
    // The buffer may still hold bytes that were meant for somebody else.
    payload.fill(0);
    // If even the head of PAD does not fit, the body stays short, which is as valid.
    let _ = body.message(PAD, 0, len);
}

#[inline]
pub(super) const fn is_pad(raw: &Raw<'_>) -> bool {
    raw.kind == PAD && raw.aux == 0
}

#[cfg(test)]
mod tests {
    use ordain_types::SessionId;

    use super::*;
    use crate::client::{parse_to_client, parse_to_server};

    #[test]
    fn pad_fills_only_a_small_gap_and_leaks_nothing() {
        for used in 4..=600 {
            let mut buf = [0xff; 700];
            let mut body = BodyWriter::new(&mut buf);
            body.put_payload(PAD, 0, &[0; 600][..used - 4]).unwrap();
            pad(&mut body, 600);
            assert_eq!(body.len(), if (400..=596).contains(&used) { 600 } else { used });
            assert!(body.bytes().iter().skip(used + 4).all(|byte| *byte == 0));
            assert_eq!(parse_to_server(body.bytes(), SessionId::default()).unwrap().count(), 0);
            assert_eq!(parse_to_client(body.bytes(), SessionId::default()).unwrap().count(), 0);
            assert_eq!(crate::peer::messages(body.bytes()).count(), 0);
        }
    }
}
