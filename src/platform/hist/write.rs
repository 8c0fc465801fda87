//! Writes an interval log, row by row.
//!
//! **Why unbuffered.** A log is of use while it is written, and most of all after its writer was killed: so each row
//! goes to the kernel whole, in one call, as soon as its interval is over.
//! **Why rows are formatted here.** The crate's log writer borrows its file for its whole lifetime. A row is only one
//! line, and the crate still encodes its histogram.
//! **Invariants.** After a partial write, the file is truncated to its last complete row. If somebody else truncates
//! it, as logrotate's `copytruncate` does, the next row comes after a new header.

use std::fs::File;
use std::io::{self, Seek as _, Write as _};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use flate2::Compression;
use flate2::write::ZlibEncoder;
use hdrhistogram::Histogram;
use hdrhistogram::serialization::{Serializer as _, V2Serializer};
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use ordain_types::{Span, Timestamp};

use super::about::{Load, Remark, within_comment};
use super::activity::{self, Activity};
use super::dialect::UNIT_UNKNOWN;
use super::losses::Losses;
use super::runs;

/// The first word of a compressed histogram in HdrHistogram's encoding V2.
const COMPRESSED: u32 = 0x1c84_9314;

/// Writes a log.
pub struct Writer {
    file: File,
    /// Whether it is a regular file, to which each write appends.
    is_append_mode: bool,
    header: String,
    /// Bytes of whole lines in the file.
    complete_len: u64,
    serializer: V2Serializer,
    /// It is kept, because making one costs more than compressing a row.
    compressor: ZlibEncoder<Vec<u8>>,
    line: String,
}

impl std::fmt::Debug for Writer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Writer").field("file", &self.file).finish_non_exhaustive()
    }
}

impl Writer {
    /// Begins a log in an empty file; rows count from `base`, a wall clock.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn begin(file: File, base: Timestamp) -> io::Result<Self> {
        Self::go_on(file, 0, base)
    }

    /// Appends to a log after its first `whole` bytes, which end with a complete line. New rows count from `base`.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn go_on(file: File, whole: u64, base: Timestamp) -> io::Result<Self> {
        let is_append_mode = append_only(&file);
        if is_append_mode {
            file.set_len(whole)?;
        }
        let base = decimal(base.get() / 1_000_000);
        let header = format!(
            "#[Histogram log format version 1.3]\n#[StartTime: {base} (seconds since epoch)]\n\
             #[BaseTime: {base} (seconds since epoch)]\n#[MaxValueDivisor: 1000000.000]\n\
             \"StartTimestamp\",\"Interval_Length\",\"Interval_Max\",\"Interval_Compressed_Histogram\"\n"
        );
        let serializer = V2Serializer::new();
        let compressor = ZlibEncoder::new(Vec::new(), Compression::default());
        let mut writer =
            Self { file, is_append_mode, line: header.clone(), header, complete_len: whole, serializer, compressor };
        writer.write_line()?;
        Ok(writer)
    }

    /// Writes the row that begins `start` after the base and lasts `length`. A `tag` has no comma, space or line end.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn row(&mut self, tag: Option<&str>, start: Span, length: Span, histogram: &Histogram<u64>) -> io::Result<()> {
        self.row_with_losses(tag, start, length, histogram, Losses::UNKNOWN)
    }

    /// The same, for a writer that counts the requests which got no answer.
    pub fn row_with_losses(
        &mut self,
        tag: Option<&str>,
        start: Span,
        length: Span,
        histogram: &Histogram<u64>,
        losses: Losses,
    ) -> io::Result<()> {
        self.serializer.serialize(histogram, &mut self.compressor).map_err(io::Error::other)?;
        let compressed = self.compressor.reset(Vec::new())?;
        let len = u32::try_from(compressed.len()).map_err(io::Error::other)?;
        let bytes = [&COMPRESSED.to_be_bytes(), &len.to_be_bytes(), &compressed[..]].concat();
        let tag = tag.map(|tag| format!("Tag={tag},")).unwrap_or_default();
        // `decimal` takes thousandths, so the times are written in seconds, and the maximum in milliseconds.
        let start = decimal(start.get() / 1_000_000);
        let length = decimal(length.get() / 1_000_000);
        // Both lines go in one write, so that no row is left without its losses.
        self.line = format!("{}{tag}{start},{length},{},", losses.comment(), decimal(histogram.max() / 1_000));
        STANDARD.encode_string(bytes, &mut self.line);
        self.line.push('\n');
        self.write_line()
    }

    /// Records an event at the offset `at` from the base. Plots mark it.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn event(&mut self, at: Span, text: &str) -> io::Result<()> {
        self.line = format!("#[Event: {} {}]\n", decimal(at.get() / 1_000_000), within_comment(text));
        self.write_line()
    }

    /// Records a server's activity in the interval that begins `start` after the base.
    pub fn activity(&mut self, start: Span, activity: &Activity) -> io::Result<()> {
        let json = serde_json::to_string(activity)?;
        self.line = format!("#{} {} {json}]\n", activity::COMMENT, decimal(start.get() / 1_000_000));
        self.write_line()
    }

    /// Says that the values of the rows that follow need not be nanoseconds.
    pub(super) fn disclaim_unit(&mut self) -> io::Result<()> {
        self.line = format!("#{UNIT_UNKNOWN}\n");
        self.write_line()
    }

    /// Records which load the rows are of.
    pub fn describe(&mut self, load: &Load) -> io::Result<()> {
        self.line = load.comment();
        self.write_line()
    }

    /// Records a remark on the whole run.
    pub fn remark(&mut self, remark: &Remark) -> io::Result<()> {
        self.line = remark.comment();
        self.write_line()
    }

    /// Says that the rows of a load follow. Without [`Self::end_run`] after them, readers call the log unfinished.
    pub fn begin_run(&mut self) -> io::Result<()> {
        self.line = format!("#{}\n", runs::BEGAN);
        self.write_line()
    }

    /// Says that each request of the load has been counted.
    pub fn end_run(&mut self) -> io::Result<()> {
        self.line = format!("#{}\n", runs::ENDED);
        self.write_line()
    }

    /// Bytes written so far.
    #[must_use]
    pub const fn len(&self) -> u64 {
        self.complete_len
    }

    /// Whether nothing was written. Always false, because a log has a header.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.complete_len == 0
    }

    /// The file that is written.
    #[must_use]
    pub const fn file(&self) -> &File {
        &self.file
    }

    fn write_line(&mut self) -> io::Result<()> {
        self.append()?;
        if !self.is_append_mode {
            return Ok(());
        }
        // Where the line went reveals a truncation without a race, unlike checking the length before the write.
        let end = self.file.stream_position()?;
        if end < self.complete_len {
            // Somebody has truncated the file. Take the line back, and write it again after a header.
            self.complete_len = end.saturating_sub(self.line.len() as u64);
            self.file.set_len(self.complete_len)?;
            self.line.insert_str(0, &self.header);
            return self.append();
        }
        self.complete_len = end;
        Ok(())
    }

    /// Writes the line. After a failure, cuts the file back to `complete_len`, so that no partial line stays.
    fn append(&mut self) -> io::Result<()> {
        if let Err(error) = self.file.write_all(self.line.as_bytes()) {
            // A pipe or a device cannot be truncated. That is harmless, because nobody reads it again.
            if let Ok(found) = self.file.metadata() {
                let _ = self.file.set_len(self.complete_len.min(found.len()));
            }
            return Err(error);
        }
        self.complete_len += self.line.len() as u64;
        Ok(())
    }
}

/// Makes every write to a regular file go to its end, so that a truncation leaves no hole. Returns whether it is so.
#[must_use]
pub fn append_only(file: &File) -> bool {
    if !file.metadata().is_ok_and(|found| found.is_file()) {
        return false;
    }
    let Ok(flags) = fcntl(file, FcntlArg::F_GETFL) else { return false };
    fcntl(file, FcntlArg::F_SETFL(OFlag::from_bits_retain(flags) | OFlag::O_APPEND)).is_ok()
}

/// Thousandths as a decimal.
fn decimal(thousandths: u64) -> String {
    format!("{}.{:03}", thousandths / 1_000, thousandths % 1_000)
}

#[cfg(test)]
mod tests {
    use hdrhistogram::serialization::V2DeflateSerializer;

    use super::*;

    #[test]
    fn a_truncated_log_gets_its_header_again() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut writer = Writer::begin(file.reopen().unwrap(), Timestamp::new(7_000_000_000)).unwrap();
        writer.event(Span::secs(1), "before").unwrap();
        file.as_file().set_len(0).unwrap();
        for second in 2..=3 {
            writer.event(Span::secs(second), "after").unwrap();
        }
        let text = std::fs::read_to_string(file.path()).unwrap();
        assert_eq!(text, format!("{}#[Event: 2.000 after]\n#[Event: 3.000 after]\n", writer.header));
        assert_eq!(writer.len(), text.len() as u64);
    }

    #[test]
    fn every_row_is_encoded_as_the_crate_does_it() {
        let mut writer = Writer::begin(tempfile::tempfile().unwrap(), Timestamp::default()).unwrap();
        let mut histogram = Histogram::<u64>::new(3).unwrap();
        let mut random = fastrand::Rng::with_seed(1);
        for count in [0, 1, 100_000, 10] {
            histogram.reset();
            for _ in 0..count {
                histogram.record(random.u64(..1 << 36) >> random.u32(..30)).unwrap();
            }
            writer.row(None, Span::default(), Span::secs(1), &histogram).unwrap();
            let mut bytes = Vec::new();
            V2DeflateSerializer::new().serialize(&histogram, &mut bytes).unwrap();
            assert!(writer.line.ends_with(&format!(",{}\n", STANDARD.encode(bytes))), "{count}");
        }
    }
}
