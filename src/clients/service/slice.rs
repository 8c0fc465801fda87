//! The parts of a store's data that replicas compare.
use ordain_wire::data::voting::{RANGES_BYTES_MAX, RANGES_MAX, Range, SLICE_END_MAX};

use crate::store::StoreError;

/// Some rows of one table.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TableRange {
    /// The name by which errors call the table.
    pub table: String,
    /// Which rows, in the store's own notation. A peer has written it, so the store must not trust it.
    pub rows: String,
}

impl TableRange {
    /// From its fields.
    pub fn new(table: impl Into<String>, rows: impl Into<String>) -> Self {
        Self { table: table.into(), rows: rows.into() }
    }

    pub(crate) fn as_range(&self) -> Range<'_> {
        Range { table: &self.table, rows: &self.rows }
    }
}

/// As much of a store's data as it can hash in some tens of milliseconds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Slice {
    /// At most 64, with at most 8,000 bytes of text in all.
    pub ranges: Vec<TableRange>,
    /// Where the next slice begins, in up to 2,048 bytes; empty if this one ends the pass over all data.
    pub next: String,
}

impl Slice {
    /// From its fields.
    pub fn new(ranges: Vec<TableRange>, next: impl Into<String>) -> Self {
        Self { ranges, next: next.into() }
    }

    /// The ranges as a message has them. Fails if the slice exceeds its limits.
    pub(crate) fn encode_ranges(&self) -> Result<Vec<u8>, StoreError> {
        let size: usize = self.ranges.iter().map(|range| range.as_range().size()).sum();
        if self.ranges.len() > RANGES_MAX || size > RANGES_BYTES_MAX || self.next.len() > SLICE_END_MAX {
            return Err("`Store::next_slice` has returned too many ranges, or too much text; see `Slice`".into());
        }
        let mut bytes = Vec::with_capacity(size);
        for range in &self.ranges {
            range.as_range().write(&mut bytes);
        }
        Ok(bytes)
    }
}
