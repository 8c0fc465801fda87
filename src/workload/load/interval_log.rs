//! A load's interval log: rows without tags.
//!
//! **Not here**: the format, and reading ([`ordain_hist`]).

use std::fs::File;
use std::io;
use std::path::Path;

use hdrhistogram::Histogram;
use ordain_hist::write;
use ordain_types::{Span, Timestamp};

/// Writes a log, row by row.
#[derive(Debug)]
pub struct Writer(pub(super) write::Writer);

impl Writer {
    /// Creates or empties the file; rows count from `base`, a wall-clock time.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn create(path: &Path, base: Timestamp) -> io::Result<Self> {
        write::Writer::begin(File::create(path)?, base).map(Self)
    }

    /// Writes the row that begins `start` after the base and lasts `length`.
    ///
    /// # Errors
    /// If the write fails.
    pub fn row(&mut self, start: Span, length: Span, histogram: &Histogram<u64>) -> io::Result<()> {
        self.0.row(None, start, length, histogram)
    }

    /// Has nothing to do, because rows are not buffered.
    ///
    /// # Errors
    /// Never.
    pub fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
