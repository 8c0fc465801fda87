//! A notice tells an asker why its result has yet to come. It travels as outcome 255, under the question's id.
//!
//! **Why its pieces have the digest 0.** A server reports replicas that give different digests for one outcome, and a
//! notice may change. So the hash that keeps two notices apart comes before the text instead.
use ordain_wire::data::relay::Piece;

pub(super) const NUMBER: u8 = 255;
const HASH_LEN: usize = size_of::<u64>();
/// The most bytes of a text, which then fills two pieces. The rest is cut off.
const TEXT_MAX: usize = 2 * Piece::LEN - HASH_LEN;

/// A notice as it travels: the hash of its text, and the text.
#[derive(Debug, Default)]
pub(super) struct Notice(Vec<u8>);

impl Notice {
    pub(super) fn new(text: &str) -> Self {
        let text = &text.as_bytes()[..text.floor_char_boundary(TEXT_MAX)];
        Self([&Piece::digest_of(text, false).to_le_bytes(), text].concat())
    }

    pub(super) fn pieces(&self) -> impl Iterator<Item = Piece<'_>> {
        Piece::split_with(&self.0, false, 0)
    }

    /// Takes a piece, and returns the text if the pieces so far are one whole notice.
    pub(super) fn add(&mut self, piece: &Piece<'_>) -> Option<String> {
        self.0.resize(piece.total.into(), 0);
        self.0[usize::from(piece.index) * Piece::LEN..][..piece.bytes.len()].copy_from_slice(piece.bytes);
        let (hash, text) = self.0.split_first_chunk()?;
        let is_whole = u64::from_le_bytes(*hash) == Piece::digest_of(text, false);
        is_whole.then(|| String::from_utf8_lossy(text).into_owned())
    }
}
