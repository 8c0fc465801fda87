//! The messages by which a service's replicas compare their data. The ledger only orders them.
use super::fields::{Input, Item, List, Output};
use crate::data::cursor::NAME_MAX;

/// The most ranges in one comparison, and the most bytes that they take together.
pub const RANGES_MAX: usize = 64;
/// See [`RANGES_MAX`].
pub const RANGES_BYTES_MAX: usize = 8_192;
/// The most bytes of the text that says where a slice begins or ends.
pub const SLICE_END_MAX: usize = 2_048;

/// Some rows of one table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Range<'a> {
    /// The table's name.
    pub table: &'a str,
    /// Which rows. Only the store understands this.
    pub rows: &'a str,
}

impl<'a> Item<'a> for Range<'a> {
    fn read(input: &mut Input<'a>) -> Option<Self> {
        Some(Self { table: input.text(RANGES_BYTES_MAX)?, rows: input.text(RANGES_BYTES_MAX)? })
    }
}

impl Range<'_> {
    /// The bytes that it takes in a message.
    #[must_use]
    pub const fn size(&self) -> usize {
        4 + self.table.len() + self.rows.len()
    }

    /// Appends the range's bytes.
    pub fn write(&self, bytes: &mut impl Extend<u8>) {
        Output(bytes).text(self.table).text(self.rows);
    }
}

/// Asks all replicas to hash a slice of their data, after the calls that are decided when this is ordered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Compare<'a> {
    /// The replica that asks.
    pub replica: &'a str,
    /// The number of the last request that it had read. If another has come since, this one is void.
    pub follows: u64,
    /// Where the slice begins in a pass over all data; empty at the start.
    pub from: &'a str,
    /// Where the next one begins; empty if this one ends the pass.
    pub to: &'a str,
    /// What is to be hashed.
    pub ranges: List<'a, Range<'a>>,
}

impl<'a> Compare<'a> {
    pub(super) fn read(input: &mut Input<'a>) -> Option<Self> {
        let compare = Self {
            replica: input.text(NAME_MAX)?,
            follows: input.word()?,
            from: input.text(SLICE_END_MAX)?,
            to: input.text(SLICE_END_MAX)?,
            ranges: List::parse(input.rest())?,
        };
        (compare.ranges.bytes().len() <= RANGES_BYTES_MAX && compare.ranges.count() <= RANGES_MAX).then_some(compare)
    }

    pub(super) fn write<'o, 'b, E: Extend<u8>>(&self, out: &'o mut Output<'b, E>) -> &'o mut Output<'b, E> {
        out.text(self.replica).word(self.follows).text(self.from).text(self.to).raw(self.ranges.bytes())
    }
}

/// A replica's reply to a [`Compare`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hashes<'a> {
    /// The replica's name.
    pub replica: &'a str,
    /// The request's number in the vote sequence.
    pub request: u64,
    /// The time that the comparison has cost the replica, in nanoseconds.
    pub cost_ns: u64,
    /// One for each range, where 0 stands for none. `None` if the replica has taken no part.
    pub hashes: Option<&'a [[u8; 8]]>,
}

impl<'a> Hashes<'a> {
    pub(super) fn read(input: &mut Input<'a>) -> Option<Self> {
        let replica = input.text(NAME_MAX)?;
        let request = input.word()?;
        let cost_ns = input.word()?;
        let hashes = match (input.byte()?, input.rest().as_chunks()) {
            (0, ([], [])) => None,
            (1, (hashes, [])) if hashes.len() <= RANGES_MAX => Some(hashes),
            _ => return None,
        };
        Some(Self { replica, request, cost_ns, hashes })
    }

    pub(super) fn write<'o, 'b, E: Extend<u8>>(&self, out: &'o mut Output<'b, E>) -> &'o mut Output<'b, E> {
        out.text(self.replica).word(self.request).word(self.cost_ns);
        out.byte(self.hashes.is_some().into()).raw(self.hashes.unwrap_or_default().as_flattened())
    }
}
