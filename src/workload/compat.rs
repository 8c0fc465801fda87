//! Paths that were released under `ordain::client`.

pub use crate::{load, longest_gap as stall, output_file as output, verify};

/// The released name of a load's report.
pub mod stats {
    pub use ordain_hist::{LATENCY_NS_MAX, histogram};

    pub use crate::load::report::*;
}

/// A load's interval log, read whole.
pub mod interval_log {
    use std::io;
    use std::path::{Path, PathBuf};

    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD;
    use hdrhistogram::Histogram;
    use hdrhistogram::serialization::Deserializer;
    use hdrhistogram::serialization::interval_log::{IntervalLogIterator, LogEntry, LogIteratorError};
    use ordain_types::Span;

    pub use crate::load::interval_log::Writer;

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
        #[error("{}: invalid line at byte {offset}: is this a complete HdrHistogram log?", path.display())]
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
}
