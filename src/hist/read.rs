//! Reads an interval log, one row after the other, so that a log of a day needs no more memory than one of a second.
//!
//! **Accepted input.** Everything that the format's Java and Python readers accept: logs without `BaseTime` or
//! `StartTime`, with either one after the first rows, with tags, or without a header. Also blank lines, a byte order
//! mark, any line ending, and spreadsheet exports: quoted fields, semicolons or tabs as separators, and decimal commas.
//! **A truncated last row** is left by a writer that was killed or whose disk was full. The complete rows before it are
//! returned, and [`Reader::is_cut`] reports the loss.

use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hdrhistogram::Histogram;
use hdrhistogram::serialization::Deserializer;

use crate::types::{Span, Timestamp};

/// Maximum line length. Even a five-digit histogram with a value in every bucket is shorter.
const LINE_MAX: usize = 64 << 20;
/// Without a base, times that are this much before the start time are relative to it, as in the other readers.
const YEAR_S: f64 = 365.0 * 86_400.0;

/// A row.
#[derive(Debug)]
pub struct Row {
    /// The tag, in logs that hold several histograms.
    pub tag: Option<String>,
    /// Its start as written in the file: relative to the base if there is one, else in seconds since 1970.
    pub start: Span,
    /// Its beginning by the wall clock, as far as the log tells.
    pub at: Timestamp,
    /// How long it lasts.
    pub length: Span,
    /// What was recorded.
    pub histogram: Histogram<u64>,
}

/// One item of a log.
#[derive(Debug)]
pub enum Item {
    /// A row.
    Row(Row),
    /// An event, with its wall clock time.
    Event(Timestamp, String),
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
    /// A line is neither a comment nor a row, or its histogram is damaged.
    #[error("{}:{line}: {what}", path.display())]
    Line {
        /// Which file.
        path: PathBuf,
        /// Which line, from 1.
        line: u64,
        /// What is wrong with it.
        what: &'static str,
    },
}

/// The start of the line that names the columns.
const HEAD: &str = "StartTimestamp";

const NO_ROW: &str = "neither a comment nor a row: is this an HdrHistogram log? `ordain load --hist` writes one";
const DAMAGED: &str = "the histogram is damaged, or of another version than 2: copy the log again, or delete this line";
const ERROR_CELL: &str = "a spreadsheet has put an error in place of a number: copy the log again, or delete this line";
const WIDE: &str = "text in UTF-16, as some programs on Windows save it: save it as UTF-8";

/// Reads a log.
pub struct Reader {
    path: PathBuf,
    input: Box<dyn BufRead>,
    line: Vec<u8>,
    number: u64,
    deserializer: Deserializer,
    start_s: Option<f64>,
    base_s: Option<f64>,
    is_cut: bool,
    /// The line before ended with a carriage return: a line feed after it belongs to the same end.
    after_return: bool,
}

impl std::fmt::Debug for Reader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Reader").field("path", &self.path).field("line", &self.number).finish_non_exhaustive()
    }
}

impl Reader {
    /// Opens a log.
    ///
    /// # Errors
    /// [`ReadError::File`].
    pub fn open(path: &Path) -> Result<Self, ReadError> {
        let fail = |source| ReadError::File { path: path.to_owned(), source };
        let file = File::open(path).map_err(fail)?;
        if file.metadata().map_err(fail)?.is_dir() {
            return Err(fail(io::ErrorKind::IsADirectory.into()));
        }
        Ok(Self::new(path, BufReader::with_capacity(128 * 1024, file)))
    }

    /// Reads from any input. `path` is its name in error messages.
    #[must_use]
    pub fn new(path: &Path, input: impl BufRead + 'static) -> Self {
        Self {
            path: path.to_owned(),
            input: Box::new(input),
            line: Vec::new(),
            number: 0,
            deserializer: Deserializer::new(),
            start_s: None,
            base_s: None,
            is_cut: false,
            after_return: false,
        }
    }

    /// Whether the last row was cut short, and so is missing.
    #[must_use]
    pub const fn is_cut(&self) -> bool {
        self.is_cut
    }

    /// The next row or event; `None` at the end.
    ///
    /// # Errors
    /// [`ReadError`].
    pub fn next_item(&mut self) -> Result<Option<Item>, ReadError> {
        while self.next_line()? {
            match self.parse() {
                Ok(None) => {}
                Ok(found) => return Ok(found),
                Err(what) => {
                    let line = self.number;
                    // A bad first line means a different kind of file, not a truncated row, unless it looks like a row.
                    let like_a_row = self.line.iter().take(4).all(|byte| b"Tag=0123456789.,;\"".contains(byte));
                    let is_last = !self.next_line()?;
                    if is_last && (like_a_row && (line > 1 || what == DAMAGED)) {
                        self.is_cut = true;
                        return Ok(None);
                    }
                    return Err(ReadError::Line { path: self.path.clone(), line, what });
                }
            }
        }
        Ok(None)
    }

    /// Reads the next non-blank line, with any line ending. Returns false at the end of the input.
    fn next_line(&mut self) -> Result<bool, ReadError> {
        loop {
            self.line.clear();
            let mut ended = false;
            while !ended {
                let bytes = match self.input.fill_buf() {
                    Ok([]) => break,
                    Ok(bytes) => bytes,
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                    Err(source) => return Err(ReadError::File { path: self.path.clone(), source }),
                };
                if std::mem::take(&mut self.after_return) && bytes[0] == b'\n' {
                    self.input.consume(1);
                    continue;
                }
                let end = bytes.iter().position(|byte| matches!(byte, b'\n' | b'\r'));
                self.line.extend_from_slice(&bytes[..end.unwrap_or(bytes.len())]);
                self.after_return = end.is_some_and(|end| bytes[end] == b'\r');
                ended = end.is_some();
                let taken = end.map_or(bytes.len(), |end| end + 1);
                self.input.consume(taken);
                if self.line.len() > LINE_MAX {
                    return Err(ReadError::Line { path: self.path.clone(), line: self.number + 1, what: NO_ROW });
                }
            }
            self.number += 1;
            if self.line.iter().any(|byte| !byte.is_ascii_whitespace()) {
                return Ok(true);
            }
            if !ended {
                return Ok(false);
            }
        }
    }

    fn parse(&mut self) -> Result<Option<Item>, &'static str> {
        if self.line.starts_with(&[0xff, 0xfe]) || self.line.starts_with(&[0xfe, 0xff]) {
            return Err(WIDE);
        }
        let text = std::str::from_utf8(&self.line).map_err(|_| NO_ROW)?;
        let text = text.trim_start_matches('\u{feff}').trim();
        let separator = separator(text);
        if let Some(comment) = text.trim_start_matches('"').strip_prefix('#') {
            if let Some(seconds) = said(comment, "[StartTime:") {
                self.start_s = Some(seconds);
            } else if let Some(seconds) = said(comment, "[BaseTime:") {
                self.base_s = Some(seconds);
            } else if let Some(seconds) = said(comment, "[Event:") {
                let words =
                    comment.trim_start_matches("[Event:").trim_start().split_once(' ').map_or("", |(_, text)| text);
                let at = timestamp(seconds + self.base_s.or(self.start_s).unwrap_or(0.0));
                return Ok(Some(Item::Event(at, words.trim_end_matches(']').to_owned())));
            } else if separator.is_some() && comment.starts_with(|first: char| first.is_ascii_uppercase()) {
                // `#REF!,1.000,..` is a row with a spreadsheet error, not a comment.
                return Err(ERROR_CELL);
            }
            return Ok(None);
        }
        let head = text.trim_start_matches('"').get(..HEAD.len());
        if head.is_some_and(|head| head.eq_ignore_ascii_case(HEAD)) {
            return Ok(None);
        }
        let separator = separator.unwrap_or(',');
        let plain = |field: &'_ str| field.trim().trim_matches('"').trim().to_owned();
        let mut fields = text.split(separator).map(plain).peekable();
        let tag = fields.next_if(|first| first.starts_with("Tag=")).map(|tag| tag["Tag=".len()..].to_owned());
        let mut number = || {
            let field = fields.next()?;
            let field = if separator == ',' { field } else { field.replace(',', ".") };
            field.parse::<f64>().ok().filter(|number| number.is_finite())
        };
        let (Some(start), Some(length), Some(_max)) = (number(), number(), number()) else { return Err(NO_ROW) };
        let encoded = fields.next().ok_or(NO_ROW)?;
        let bytes = STANDARD.decode(encoded).map_err(|_| DAMAGED)?;
        let histogram = self.deserializer.deserialize(&mut bytes.as_slice()).map_err(|_| DAMAGED)?;
        let start_s = *self.start_s.get_or_insert(start);
        let base_s = *self.base_s.get_or_insert(if start < start_s - YEAR_S { start_s } else { 0.0 });
        let at = timestamp(start + base_s);
        Ok(Some(Item::Row(Row { tag, start: span(start), at, length: span(length), histogram })))
    }
}

/// A row's field separator, taken from the character before its histogram; `None` if there is none.
fn separator(text: &str) -> Option<char> {
    let before = text[..text.find("HIST")?].trim_end_matches([' ', '"']);
    before.chars().next_back().filter(|last| [',', ';', '\t'].contains(last))
}

/// Parses the seconds in a comment that starts with `kind`.
fn said(comment: &str, kind: &str) -> Option<f64> {
    comment.strip_prefix(kind)?.split_whitespace().next()?.trim_end_matches(']').parse().ok()
}

/// Converts seconds to nanoseconds, rounded to a microsecond: a double holds present-day times no more precisely.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "the cast saturates")]
fn nanos(seconds: f64) -> u64 {
    (seconds.max(0.0) * 1e6).round() as u64 * 1_000
}

fn span(seconds: f64) -> Span {
    Span::new(nanos(seconds.min(1e9)))
}

fn timestamp(seconds: f64) -> Timestamp {
    Timestamp::new(nanos(seconds.min(1e10)))
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use super::*;
    use crate::hist::{histogram, write::Writer};

    /// A log of three rows with ten values each (k ms in row k), and an event during the second row.
    fn log() -> Vec<u8> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("run.hlog");
        let mut writer =
            Writer::begin(File::create(&path).unwrap(), Timestamp::new(1_700_000_000_123_456_789)).unwrap();
        for second in 0..3 {
            let mut recorded = histogram();
            recorded.record_n(1_000_000 * (second + 1), 10).unwrap();
            writer.row(None, Span::secs(second), Span::secs(1), &recorded).unwrap();
        }
        writer.event(Span::millis(1_500), "epoch 2: server 3]\nfell silent").unwrap();
        std::fs::read(&path).unwrap()
    }

    /// Rows and events of a text; whether its last row was cut.
    type Read = (Vec<Row>, Vec<(Timestamp, String)>, bool);

    fn read(text: &[u8]) -> Result<Read, String> {
        let mut reader = Reader::new(Path::new("x"), Cursor::new(text.to_vec()));
        let (mut rows, mut events) = (Vec::new(), Vec::new());
        while let Some(item) = reader.next_item().map_err(|error| error.to_string())? {
            match item {
                Item::Row(row) => rows.push(row),
                Item::Event(at, text) => events.push((at, text)),
            }
        }
        Ok((rows, events, reader.is_cut()))
    }

    #[test]
    fn rows_read_back_with_times_counts_and_events() {
        let text = log();
        let (rows, events, is_cut) = read(&text).unwrap();
        assert_eq!((rows.len(), is_cut), (3, false));
        assert_eq!((rows[2].start, rows[2].length), (Span::secs(2), Span::secs(1)));
        assert_eq!(rows[2].at, Timestamp::new(1_700_000_002_123_000_000));
        assert_eq!((rows[2].histogram.len(), rows[2].histogram.max() / 10_000), (10, 300));
        assert_eq!(events, [(Timestamp::new(1_700_000_001_623_000_000), "epoch 2: server 3  fell silent".to_owned())]);
        let text = String::from_utf8(text).unwrap();
        assert!(
            text.contains("[BaseTime: 1700000000.123 (") && text.contains("\n1.000,1.000,2.000,HISTFAAA"),
            "{text}"
        );
    }

    #[test]
    fn a_log_reads_the_same_however_an_editor_saved_it() {
        let text = String::from_utf8(log()).unwrap();
        let want = |text: &str| {
            let (rows, events, is_cut) = read(text.as_bytes()).unwrap();
            let times: Vec<u64> = rows.iter().map(|row| row.at.get() / 1_000_000).collect();
            assert_eq!(times, [1_700_000_000_123, 1_700_000_001_123, 1_700_000_002_123], "{text}");
            assert_eq!((rows.iter().map(|row| row.histogram.len()).sum::<u64>(), events.len(), is_cut), (30, 1, false));
        };
        want(&text.replace('\n', "\r\n"));
        want(&text.replace('\n', "\r"));
        want(&text.replace('\n', "\n\n \n"));
        want(&format!("\u{feff}{text}"));
        want(text.trim_end());
        want(&text.replace(",HIST", ", HIST"));
        want(&text.replace("\"StartTimestamp\"", "starttimestamp"));
        let rows = |change: &dyn Fn(&str) -> String| {
            let line = |line: &str| if line.contains("HISTF") { change(line) } else { line.to_owned() };
            text.lines().map(line).collect::<Vec<_>>().join("\n")
        };
        want(&rows(&|row| row.replace(',', "\t")));
        want(&rows(&|row| row.replace(',', ";").replace('.', ",")));
        want(&rows(&|row| format!("\"{}\"", row.replace(',', "\",\""))));
        want(&text.replace("#[", "\"#[").replace(")]", ")]\""));
        let wide: Vec<u8> = [0xff, 0xfe].into_iter().chain(text.bytes().flat_map(|byte| [byte, 0])).collect();
        assert!(read(&wide).unwrap_err().contains("save it as UTF-8"));
    }

    /// The Java and Python readers interpret times the same way.
    #[test]
    fn times_without_a_base_are_those_since_1970_unless_the_start_is_a_year_later() {
        let text = String::from_utf8(log()).unwrap();
        let rows: Vec<&str> = text.lines().filter(|line| line.contains("HISTF")).collect();
        let first = |text: &str| read(text.as_bytes()).unwrap().0[0].at.get() / 1_000_000;
        assert_eq!(first(rows[1]), 1_000);
        assert_eq!(first(&format!("1700000000.5{}", &rows[1][1..].replacen(".000", "", 1))), 1_700_000_000_500);
        assert_eq!(
            first(&format!("#[StartTime: 1700000000.000 (seconds since epoch), now]\n{}", rows[1])),
            1_700_000_001_000
        );
        let (late, ..) =
            read(format!("{}\n#[BaseTime: 1700000000.000 (x)]\n{}\n", rows[0], rows[1]).as_bytes()).unwrap();
        assert_eq!(late.iter().map(|row| row.at.get() / 1_000_000_000).collect::<Vec<_>>(), [0, 1_700_000_001]);
    }

    #[test]
    fn cut_last_row_is_left_out_and_told() {
        let text = log();
        let end = text.len() - b"#[Event: 1.500 epoch 2: server 3  fell silent]\n".len();
        let row = text[..end - 1].iter().rposition(|byte| *byte == b'\n').unwrap() + 1;
        for cut in [row + 1, row + 3, row + 9, row + 20, row + 60, end - 20] {
            let (rows, _, is_cut) = read(&text[..cut]).unwrap();
            assert_eq!((rows.len(), is_cut), (2, true), "{}", String::from_utf8_lossy(&text[row..cut]));
        }
    }

    #[test]
    fn damage_is_named_with_its_line() {
        let text = String::from_utf8(log()).unwrap();
        let row = text.lines().find(|line| line.contains("HISTF")).unwrap();
        for (text, want) in [
            ("what\n".to_owned(), "x:1: neither"),
            (format!("#x\n\n0.0,1.0,1.0,!!!\n{row}"), "x:3: the histogram is damaged"),
            (format!("#x\n0.0,1.0\n{row}\n"), "x:2: neither"),
            (format!("#x\n#REF!{}\n{row}\n", &row[5..]), "x:2: a spreadsheet"),
            ("{\"session\":\"6cd9\"}".to_owned(), "x:1: neither"),
        ] {
            let error = read(text.as_bytes()).unwrap_err();
            assert!(error.contains(want), "{error}");
        }
    }
}
