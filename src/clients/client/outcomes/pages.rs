//! How a long result travels: in pages, which are outcomes 192 to 254 under the id of the question for outcome 0.
//!
//! **Why pages.** A server relays no outcome above 1,024 bytes.
//! **Why each piece names the whole.** Its digest holds the length and a hash of the whole result. So any piece can
//! begin a join, and the pages of replicas that differ are never mixed.
//! **Who sends when.** The first answer has the [first pages](EAGER_PAGES), which is all of most results. The asker
//! requests the others, and whatever was lost (`joins`).
use std::ops::Range;

use ordain_wire::data::relay::{OUTCOME_MAX, Piece, RESULT_MAX};

/// The outcome number of page 0.
const FIRST_NUMBER: u8 = 192;
pub(super) const PAGES_MAX: usize = RESULT_MAX.div_ceil(OUTCOME_MAX);
/// How many pages come without a request.
const EAGER_PAGES: usize = 8;
/// The bits of a digest that hold the result's length.
const LEN_MASK: u64 = 0xffff;

const _: () = assert!(FIRST_NUMBER as usize + PAGES_MAX <= super::notice::NUMBER as usize);
const _: () = assert!(RESULT_MAX as u64 <= LEN_MASK);

/// The page that an outcome number stands for.
pub(super) fn page_of(number: u8) -> Option<usize> {
    number.checked_sub(FIRST_NUMBER).map(usize::from).filter(|page| *page < PAGES_MAX)
}

pub(super) fn number_of(page: usize) -> u8 {
    FIRST_NUMBER + u8::try_from(page).expect("there are few pages")
}

/// The length and the hash of a long result, as the digest of each of its pieces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Label(u64);

impl Label {
    pub(super) fn of(result: &[u8]) -> Self {
        debug_assert!((OUTCOME_MAX + 1..=RESULT_MAX).contains(&result.len()), "only a long result has pages");
        Self(Piece::digest_of(result, false) & !LEN_MASK | result.len() as u64)
    }

    /// The label of a piece, if that can belong to this page of a long result.
    pub(super) fn read(page: usize, piece: &Piece<'_>) -> Option<Self> {
        let label = Self(piece.digest);
        let is_long = (OUTCOME_MAX + 1..=RESULT_MAX).contains(&label.len());
        let fits = is_long && page < label.pages() && label.range(page).len() == usize::from(piece.total);
        (fits && !piece.is_failure).then_some(label)
    }

    pub(super) const fn len(self) -> usize {
        (self.0 & LEN_MASK) as usize
    }

    pub(super) const fn pages(self) -> usize {
        self.len().div_ceil(OUTCOME_MAX)
    }

    /// The last page of the first answer.
    pub(super) fn last_eager_page(self) -> usize {
        self.pages().min(EAGER_PAGES) - 1
    }

    /// Where a page lies in the result.
    pub(super) fn range(self, page: usize) -> Range<usize> {
        page * OUTCOME_MAX..self.len().min((page + 1) * OUTCOME_MAX)
    }

    /// The pieces of one page of `result`, which this labels.
    pub(super) fn pieces(self, result: &[u8], page: usize) -> impl Iterator<Item = Piece<'_>> {
        Piece::split_with(&result[self.range(page)], false, self.0)
    }
}
