//! A load's interval log: rows without tags. Released programs write and read it through these names.
//!
//! **Not here**: the format, and logs that are too long for memory ([`ordain_hist`]).

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hdrhistogram::Histogram;
use hdrhistogram::serialization::Deserializer;
use hdrhistogram::serialization::interval_log::{IntervalLogIterator, LogEntry, LogIteratorError};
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

/// A row read back.
#[derive(Debug)]
pub struct Row {
    /// Whose histogram it is, in logs that hold several.
    pub tag: Option<String>,
    /// Its beginning: after the base where the log has one, else seconds since 1970.
    pub start: Span,
    /// How long it lasts.
    pub length: Span,
    /// What was recorded.
    pub histogram: Histogram<u64>,
}

/// Why a log could not be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The file cannot be opened or read.
    #[error("{}: {source}", path.display())]
    File {
        /// Which file.
        path: PathBuf,
        /// What the system said.
        source: io::Error,
    },
    /// A line is neither a comment nor a row.
    #[error("{}: byte {offset} begins neither a comment nor a row: is this an HdrHistogram log, whole?", path.display())]
    Line {
        /// Which file.
        path: PathBuf,
        /// Where the line begins.
        offset: usize,
    },
    /// A row's histogram cannot be decoded.
    #[error("{}: row {row}: the histogram is damaged", path.display())]
    Histogram {
        /// Which file.
        path: PathBuf,
        /// Which row, from 1.
        row: usize,
    },
}

/// Reads a whole log.
///
/// # Errors
/// If the file cannot be read or is no such log.
pub fn read(path: &Path) -> Result<Vec<Row>, ReadError> {
    let bytes = std::fs::read(path).map_err(|source| ReadError::File { path: path.to_owned(), source })?;
    let mut deserializer = Deserializer::new();
    let mut rows = Vec::new();
    for entry in IntervalLogIterator::new(&bytes) {
        let interval = match entry {
            Ok(LogEntry::Interval(interval)) => interval,
            Ok(LogEntry::StartTime(_) | LogEntry::BaseTime(_)) => continue,
            Err(LogIteratorError::ParseError { offset }) => {
                return Err(ReadError::Line { path: path.to_owned(), offset });
            }
        };
        let damaged = || ReadError::Histogram { path: path.to_owned(), row: rows.len() + 1 };
        let encoded = STANDARD.decode(interval.encoded_histogram()).map_err(|_| damaged())?;
        let histogram = deserializer.deserialize(&mut encoded.as_slice()).map_err(|_| damaged())?;
        let span = |time: std::time::Duration| Span::new(u64::try_from(time.as_nanos()).unwrap_or(u64::MAX));
        rows.push(Row {
            tag: interval.tag().map(|tag| tag.as_str().to_owned()),
            start: span(interval.start_timestamp()),
            length: span(interval.duration()),
            histogram,
        });
    }
    Ok(rows)
}
