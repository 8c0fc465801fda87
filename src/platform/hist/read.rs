//! Reads an interval log, one row after the other, so that a log of a day needs no more memory than one of a second.
//!
//! **Accepted input.** Everything that the format's Java and Python readers accept: logs without `BaseTime` or
//! `StartTime`, with either one after the first rows, with tags, or without a header. Also any text that
//! [`text::decode`] accepts, and spreadsheet exports: quoted fields, semicolons or tabs as separators, and decimal
//! commas.
//! Also what logrotate leaves: gzip, a header again after some rows, and zero bytes before a line.
//! Also what the format's other writers get wrong ([`super::dialect`]).
//! **Limits.** A line has at most 64 MiB. At most 256 MiB of zero bytes are skipped.
//! **A truncated last row** is left by a writer that was killed or whose disk was full. The complete rows before it are
//! returned, and [`Reader::is_cut`] reports the loss.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::{Path, PathBuf};

use flate2::bufread::MultiGzDecoder;
use hdrhistogram::serialization::Deserializer;
use ordain_os::text::{self, Text};
use ordain_types::{Span, Timestamp};

use super::about::About;
use super::activity::{self, Activity};
use super::decode::{self, SHORT};
use super::dialect::{self, Dialect, Evidence, Origin, SecondColumn, Unit};
pub use super::item::{Item, Row};
use super::losses::{self, Losses};
use super::runs::{self, Runs};
use super::select::Repeats;

/// Maximum line length. Even a five-digit histogram with a value in every bucket is shorter.
const LINE_MAX: usize = 64 << 20;
/// Maximum number of zero bytes: twice the longest log of a server with the default `hist.disk`.
const ZEROS_MAX: u64 = 256 << 20;
const BUFFER_BYTES: usize = 128 << 10;
/// Without a base, times that are this much before the start time are relative to it, as in the other readers.
const YEAR_S: f64 = 365.0 * 86_400.0;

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
/// The name of the last column, for writers that call the first something else.
const LAST_COLUMN: &str = "Interval_Compressed_Histogram";

const NO_ROW: &str = "this line is not in HdrHistogram log format; `ordain load --hist` writes logs in that format";
const TABLE: &str = "this file is a table of percentiles and has no histograms; use the original interval log";
const NO_END: &str = "a line is longer than 64 MiB, so this file is probably not an HdrHistogram log";
const ZEROS: &str =
    "found NUL bytes and no line break: is this an HdrHistogram log? If it is, remove the NUL bytes with `tr -d '\\0'`";
const GZIP: &str =
    "the gzip data is damaged or truncated: copy the file again, or recover the readable part with `zcat`";
/// How the files of other compressors begin.
const COMPRESSED: [(&[u8], &str); 3] = [
    (b"\xfd7zXZ", "compressed with xz, but only gzip is supported: unpack it with `unxz`"),
    (b"\x28\xb5\x2f\xfd", "compressed with zstd, but only gzip is supported: unpack it with `unzstd`"),
    (b"BZh", "compressed with bzip2, but only gzip is supported: unpack it with `bunzip2`"),
];
const ERROR_CELL: &str = "found an error value (such as #REF!) in place of a number, probably because the log was \
    saved from a spreadsheet; copy the original log again, or delete this line";
const LOSSES: &str = "the count of lost requests is damaged: copy the log again, or delete this line";

/// The rows and events that a reader returns; all by default.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Filter {
    pub(super) from: Option<Timestamp>,
    pub(super) to: Option<Timestamp>,
    pub(super) tags: Vec<Option<String>>,
}

impl Filter {
    pub(super) fn has_tag(&self, tag: Option<&str>) -> bool {
        self.tags.is_empty() || self.tags.iter().any(|chosen| chosen.as_deref() == tag)
    }

    pub(super) fn has_row(&self, at: Timestamp, length: Span) -> bool {
        let middle = Timestamp::new(at.get().saturating_add(length.get() / 2));
        let has_middle = self.from.is_none_or(|from| from <= middle) && self.to.is_none_or(|to| middle < to);
        // A period that is shorter than a server's interval gets that interval.
        let end = Timestamp::new(at.get().saturating_add(length.get()));
        let is_within = self.from.zip(self.to).is_some_and(|(from, to)| {
            (at..end).contains(&Timestamp::new(from.get().midpoint(to.get()))) && length > Span::secs(2)
        });
        has_middle || is_within
    }

    fn has(&self, item: &Item) -> bool {
        match item {
            Item::Row(row) => self.has_tag(row.tag.as_deref()) && self.has_row(row.at, row.length),
            Item::Event(at, _) => self.has_row(*at, Span::default()),
            Item::Activity(activity) => self.has_row(activity.at, activity.length()),
        }
    }
}

/// Reads a log.
pub struct Reader {
    path: PathBuf,
    input: BufReader<Text<'static>>,
    line: Vec<u8>,
    number: u64,
    deserializer: Deserializer,
    start_s: Option<f64>,
    /// The earliest `StartTime` of all headers so far.
    stated_start: Option<Timestamp>,
    base_s: Option<f64>,
    /// The base, where no header names it: the first row decides.
    implied_base_s: Option<f64>,
    /// The start of the latest row, as the file has it.
    last_start_s: f64,
    filter: Filter,
    repeats: Repeats,
    skips_rows: bool,
    /// The losses of the row that comes next.
    losses: Option<Losses>,
    runs: Runs,
    about: About,
    dialect: Dialect,
    evidence: Evidence,
    origin: Origin,
    /// When the earliest row begins, if an earlier pass has found that.
    earliest: Option<Timestamp>,
    /// Zero bytes skipped.
    zeros: u64,
    is_gzip: bool,
    is_cut: bool,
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
        let file = File::open(path).map_err(|source| ReadError::File { path: path.to_owned(), source })?;
        Self::unpacking(path, file)
    }

    /// Reads from any input, which may be compressed with gzip.
    pub(super) fn unpacking(path: &Path, input: impl Read + 'static) -> Result<Self, ReadError> {
        let mut input = BufReader::with_capacity(BUFFER_BYTES, input);
        let first = input.fill_buf().map_err(|source| ReadError::File { path: path.to_owned(), source })?;
        let is_gzip = first.starts_with(&[0x1f, 0x8b]);
        let text = if is_gzip { text::decode(MultiGzDecoder::new(input)) } else { text::decode(input) };
        let text = text.map_err(|source| input_error(path, 1, is_gzip, source))?;
        Ok(Self {
            path: path.to_owned(),
            input: BufReader::with_capacity(BUFFER_BYTES, text),
            line: Vec::new(),
            number: 0,
            deserializer: Deserializer::new(),
            start_s: None,
            stated_start: None,
            base_s: None,
            implied_base_s: None,
            last_start_s: 0.0,
            filter: Filter::default(),
            repeats: Repeats::default(),
            skips_rows: false,
            losses: None,
            runs: Runs::default(),
            about: About::default(),
            dialect: Dialect::default(),
            evidence: Evidence::default(),
            origin: Origin::default(),
            earliest: None,
            zeros: 0,
            is_gzip,
            is_cut: false,
        })
    }

    /// Returns only what passes `filter`; rows before the first header count from `base`.
    pub(super) fn only(self, filter: Filter, base: Option<Timestamp>) -> Self {
        let implied_base_s = base.map(|base| std::time::Duration::from_nanos(base.get()).as_secs_f64());
        Self { implied_base_s, filter, ..self }
    }

    /// Leaves out what another file has too.
    pub(super) fn without(self, repeats: Repeats) -> Self {
        Self { repeats, ..self }
    }

    /// Reads the rows as `dialect` says.
    pub(super) fn in_dialect(self, dialect: Dialect) -> Self {
        Self { dialect, ..self }
    }

    /// Notes when the earliest row begins, which need not be the first.
    pub(super) fn beginning_at(self, earliest: Option<Timestamp>) -> Self {
        Self { earliest, ..self }
    }

    pub(super) const fn earliest(&self) -> Option<Timestamp> {
        self.earliest
    }

    /// What the log has said about its runs so far.
    pub(super) const fn about(&self) -> &About {
        &self.about
    }

    /// What the rows so far have in their second column.
    pub(super) fn second_column(&self) -> SecondColumn {
        self.evidence.second_column()
    }

    /// Whether the log has shown that its values are nanoseconds.
    pub(super) fn is_unit_known(&self) -> bool {
        self.origin != Origin::Unknown
    }

    /// Whether its values are taken for nanoseconds only because nobody has stated their unit.
    pub(super) const fn is_unit_assumed(&self) -> bool {
        self.dialect.is_unit_assumed
    }

    /// When the log began, if a header has said so.
    pub(super) const fn stated_start(&self) -> Option<Timestamp> {
        self.stated_start
    }

    /// Returns only events.
    pub(super) fn without_rows(self) -> Self {
        Self { skips_rows: true, ..self }
    }

    /// Zero bytes skipped so far.
    pub(super) const fn zeros(&self) -> u64 {
        self.zeros
    }

    /// The log's name in messages.
    pub(super) fn path(&self) -> &Path {
        &self.path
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
        while let Some(item) = self.next_unfiltered()? {
            if self.filter.has(&item) && !self.repeats.has(&item) {
                return Ok(Some(item));
            }
        }
        Ok(None)
    }

    fn next_unfiltered(&mut self) -> Result<Option<Item>, ReadError> {
        loop {
            if let Some(item) = self.runs.pop() {
                return Ok(Some(item));
            }
            let Some(item) = self.next_parsed()? else {
                self.runs.on_end_of_log();
                return Ok(self.runs.pop());
            };
            self.runs.push(item);
        }
    }

    fn next_parsed(&mut self) -> Result<Option<Item>, ReadError> {
        while self.next_line()? {
            match self.parse() {
                Ok(Some(item)) => return Ok(Some(item)),
                Ok(None) => {}
                Err(what) => {
                    let line = self.number;
                    if self.may_be_cut(what) {
                        // Only the last line can have been cut.
                        let has_more = self.next_line()?;
                        if !has_more {
                            self.is_cut = true;
                            return Ok(None);
                        }
                    }
                    return Err(ReadError::Line { path: self.path.clone(), line, what });
                }
            }
        }
        // A count of losses is written with the row that follows it, so one that is left over shows a cut.
        let lacks_row = self.losses.take().is_some() && !self.skips_rows;
        self.is_cut |= lacks_row;
        Ok(None)
    }

    /// Whether the current line, which has the error `what`, may be the beginning of a row. A first line without a
    /// histogram rather means another kind of file.
    fn may_be_cut(&self, what: &str) -> bool {
        if what == LOSSES {
            return true;
        }
        let begins_like_a_row = self.line.iter().take(4).all(|byte| b"Tag=0123456789.,;\"".contains(byte));
        begins_like_a_row && (what == SHORT || (what == NO_ROW && self.number > 1))
    }

    /// Reads the next line that is not blank. Returns false at the end of the input.
    fn next_line(&mut self) -> Result<bool, ReadError> {
        loop {
            let has_line_ending = self.read_line()?;
            let is_only_zeros = !has_line_ending && self.number == 0 && self.line.is_empty() && self.zeros > 0;
            if is_only_zeros {
                return Err(self.wrong(ZEROS));
            }
            self.number += 1;
            if text::line(&self.line).is_some() {
                return Ok(true);
            }
            if !has_line_ending {
                return Ok(false);
            }
        }
    }

    /// Reads one line, without the zero bytes before it. Returns false if the input ended before a line end.
    fn read_line(&mut self) -> Result<bool, ReadError> {
        self.line.clear();
        self.skip_zeros()?;
        let read = self.input.by_ref().take(LINE_MAX as u64 + 1).read_until(b'\n', &mut self.line);
        read.map_err(|source| self.input_error(source))?;
        let has_line_ending = self.line.pop_if(|last| *last == b'\n').is_some();
        if self.line.len() > LINE_MAX {
            return Err(self.wrong(NO_END));
        }
        Ok(has_line_ending)
    }

    fn skip_zeros(&mut self) -> Result<(), ReadError> {
        loop {
            let zeros = match self.input.fill_buf() {
                Ok(bytes @ [0, ..]) => leading_zeros(bytes),
                Ok(_) => return Ok(()),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => return Err(self.input_error(error)),
            };
            self.input.consume(zeros);
            self.zeros += zeros as u64;
            if self.zeros > ZEROS_MAX {
                return Err(self.wrong(ZEROS));
            }
        }
    }

    fn input_error(&self, source: io::Error) -> ReadError {
        input_error(&self.path, self.number + 1, self.is_gzip, source)
    }

    /// An error in the line that is being read.
    fn wrong(&self, what: &'static str) -> ReadError {
        ReadError::Line { path: self.path.clone(), line: self.number + 1, what }
    }

    fn parse(&mut self) -> Result<Option<Item>, &'static str> {
        // The line is taken out meanwhile, since parsing changes the rest of the reader.
        let line = std::mem::take(&mut self.line);
        let parsed = self.parse_line(&line);
        self.line = line;
        parsed
    }

    /// Parses a comment, the head of the columns, or a row.
    fn parse_line(&mut self, line: &[u8]) -> Result<Option<Item>, &'static str> {
        if let Some((_, what)) = COMPRESSED.iter().find(|(first, _)| line.starts_with(first)) {
            return Err(what);
        }
        // The date in a header, or a tag, may be in the writer's own code page.
        let text = String::from_utf8_lossy(text::line(line).unwrap_or_default());
        let text = text.trim_end_matches('\0').trim();
        let separator = separator(text);
        let unquoted = text.trim_start_matches('"');
        if let Some(comment) = unquoted.strip_prefix('#') {
            return self.parse_comment(comment, separator);
        }
        let is_head = unquoted.get(..HEAD.len()).is_some_and(|head| head.eq_ignore_ascii_case(HEAD));
        if is_head || text.contains(LAST_COLUMN) {
            self.evidence.legend = if text.contains("EndTimestamp") { SecondColumn::End } else { SecondColumn::Length };
            return Ok(None);
        }
        if self.skips_rows {
            return Ok(None);
        }
        if unquoted.starts_with("Value") && text.contains("Percentile") {
            return Err(TABLE);
        }
        let fields = Fields::split(text, separator.unwrap_or(',')).ok_or(NO_ROW)?;
        self.row(fields).map(|row| Some(Item::Row(row)))
    }

    fn row(&mut self, fields: Fields<'_>) -> Result<Row, &'static str> {
        let Fields { tag, first, second, encoded } = fields;
        let recorded = decode::histogram(encoded, &mut self.deserializer)?;
        let histogram = match self.origin {
            Origin::Ordain => recorded,
            Origin::JHiccup => dialect::normalised(recorded, Unit::Nanoseconds),
            Origin::Unknown => dialect::normalised(recorded, self.dialect.unit.unwrap_or(Unit::Nanoseconds)),
        };
        self.evidence.on_row(tag.as_deref(), first, second);
        // A row without a time stays beside the row before it.
        let times = dialect::start_and_length(first, second, self.dialect.second_column);
        let (start, length) = times.unwrap_or((self.last_start_s, 0.0));
        self.last_start_s = start;
        let start_s = *self.start_s.get_or_insert(start);
        // Without a base, a time long before the start counts from the start, and any other from 1970.
        let implied = *self.implied_base_s.get_or_insert(if start < start_s - YEAR_S { start_s } else { 0.0 });
        // Some writers name a base, and do not subtract it.
        let base = if dialect::is_absolute(start) { 0.0 } else { self.base_s.unwrap_or(implied) };
        let losses = self.losses.take().unwrap_or(Losses::UNKNOWN);
        Ok(Row { tag, start: span(start), at: timestamp(start + base), length: span(length), histogram, losses })
    }

    /// Notes what a comment says about the log. Only an event or an activity is an item. `separator` is that of the
    /// line, if it looks like a row.
    fn parse_comment(&mut self, comment: &str, separator: Option<char>) -> Result<Option<Item>, &'static str> {
        self.origin = Origin::of(comment).unwrap_or(self.origin);
        if comment.starts_with("[Histogram log format") {
            // Another log follows, which may name no base.
            self.base_s = None;
        } else if let Some(seconds) = seconds_after(comment, "[StartTime:") {
            self.start_s = Some(seconds);
            let start = timestamp(seconds);
            self.stated_start = Some(self.stated_start.map_or(start, |earlier| earlier.min(start)));
            self.implied_base_s = None;
        } else if let Some(seconds) = seconds_after(comment, "[BaseTime:") {
            self.base_s = Some(seconds);
        } else if let Some(seconds) = seconds_after(comment, "[Event:") {
            let words = comment.trim_start_matches("[Event:").trim_start().split_once(' ').map_or("", |(_, text)| text);
            return Ok(Some(Item::Event(self.comment_time(seconds), words.trim_end_matches(']').to_owned())));
        } else if let Some(seconds) = seconds_after(comment, activity::COMMENT) {
            let activity = Activity::parse(comment, self.comment_time(seconds));
            return Ok(activity.map(|activity| Item::Activity(Box::new(activity))));
        } else if comment.starts_with(runs::BEGAN) {
            self.runs.on_began();
        } else if comment.starts_with(runs::ENDED) {
            self.runs.on_ended();
        } else if let Some(counts) = comment.strip_prefix(losses::COMMENT) {
            // If somebody has deleted a damaged row, its losses count in the next.
            let losses = Losses::parse(counts).ok_or(LOSSES)?;
            self.losses = Some(self.losses.unwrap_or(Losses::NONE).then(losses));
        } else if separator.is_some_and(|separator| is_error_cell(comment, separator)) {
            return Err(ERROR_CELL);
        } else {
            self.about.read(comment);
        }
        Ok(None)
    }

    /// The wall clock time for the seconds that a comment states.
    fn comment_time(&self, seconds: f64) -> Timestamp {
        timestamp(seconds + self.base_s.or(self.implied_base_s).or(self.start_s).unwrap_or(0.0))
    }
}

/// The error for a failure of the input while this `line` was being read.
fn input_error(path: &Path, line: u64, is_gzip: bool, source: io::Error) -> ReadError {
    // The system's errors have a number, a failed copy of a pipe is `Other`, and damaged text is `InvalidData`. The
    // rest are the decompressor's.
    let is_foreign = matches!(source.kind(), io::ErrorKind::Other | io::ErrorKind::InvalidData);
    if is_gzip && !is_foreign && source.raw_os_error().is_none() {
        return ReadError::Line { path: path.to_owned(), line, what: GZIP };
    }
    ReadError::File { path: path.to_owned(), source }
}

/// Whether what follows a `#` is the rest of a spreadsheet's error, such as `#REF!`, and not a row that was commented
/// out.
fn is_error_cell(comment: &str, separator: char) -> bool {
    let cell = comment.split(separator).next().unwrap_or_default();
    cell.starts_with(|first: char| first.is_ascii_uppercase()) && !cell.contains(char::is_lowercase)
}

/// The fields of a row. The column of maxima is left out, since the histogram has the same.
struct Fields<'a> {
    tag: Option<String>,
    /// The two columns of times.
    first: f64,
    second: f64,
    encoded: &'a str,
}

impl<'a> Fields<'a> {
    fn split(text: &'a str, separator: char) -> Option<Self> {
        let mut fields = text.split(separator).map(|field| field.trim().trim_matches('"').trim()).peekable();
        let tag = fields.next_if(|first| first.starts_with("Tag=")).map(|tag| tag["Tag=".len()..].to_owned());
        let fields: Vec<&str> = fields.collect();
        let is_digits = |field: &&str| field.bytes().all(|byte| byte.is_ascii_digit());
        let (first, second, encoded) = match fields[..] {
            // A writer that follows its locale has decimal commas, although commas also separate the fields.
            [first, first_part, second, second_part, _, _, encoded] if fields[..6].iter().all(is_digits) => {
                (number(&format!("{first}.{first_part}"))?, number(&format!("{second}.{second_part}"))?, encoded)
            }
            // The maximum of an empty histogram is not always a number.
            [first, second, max, encoded, ..] if number(max).is_some() || encoded.contains("HIST") => {
                (number(first)?, number(second)?, encoded)
            }
            _ => return None,
        };
        // Python 3 prints bytes as `b'..'`.
        let encoded = encoded.strip_prefix("b'").map_or(encoded, |quoted| quoted.trim_end_matches('\''));
        Some(Self { tag: tag.filter(|tag| !tag.is_empty()), first, second, encoded })
    }
}

/// A finite number, which may have a decimal comma.
fn number(field: &str) -> Option<f64> {
    field.replace(',', ".").parse::<f64>().ok().filter(|number| number.is_finite())
}

/// How many zero bytes `bytes` begins with.
fn leading_zeros(bytes: &[u8]) -> usize {
    const BLOCK: [u8; 1024] = [0; 1024];
    let blocks = bytes.as_chunks().0.iter().take_while(|block| **block == BLOCK).count() * BLOCK.len();
    blocks + bytes[blocks..].iter().take_while(|byte| **byte == 0).count()
}

/// A row's field separator, taken from the character before its histogram; `None` if there is none.
fn separator(text: &str) -> Option<char> {
    // In base64, a compressed histogram begins with `HIST`, or with `DHIST` if it is of doubles.
    let before = text[..text.find("HIST")?].trim_end_matches([' ', '"', 'D']);
    before.chars().next_back().filter(|last| [',', ';', '\t'].contains(last))
}

/// Parses the seconds in a comment that starts with `kind`.
fn seconds_after(comment: &str, kind: &str) -> Option<f64> {
    let (start, rest) = comment.split_at_checked(kind.len())?;
    if !start.eq_ignore_ascii_case(kind) {
        return None;
    }
    let time = number(rest.split_whitespace().next()?.trim_end_matches([']', ',']))?;
    Some(time / dialect::per_second(time))
}

/// Converts seconds to nanoseconds, rounded to a microsecond: a double holds present-day times no more precisely.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "the cast saturates")]
fn nanos(seconds: f64) -> u64 {
    (seconds.max(0.0) * 1e6).round() as u64 * 1_000
}

fn span(seconds: f64) -> Span {
    Span::new(nanos(seconds.min(1e10)))
}

fn timestamp(seconds: f64) -> Timestamp {
    Timestamp::new(nanos(seconds.min(1e10)))
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use super::*;
    use crate::histogram;
    use crate::write::Writer;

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
        let mut reader = Reader::unpacking(Path::new("x"), Cursor::new(text.to_vec())).unwrap();
        let mut rows = Vec::new();
        let mut events = Vec::new();
        while let Some(item) = reader.next_item().map_err(|error| error.to_string())? {
            match item {
                Item::Row(row) => rows.push(row),
                Item::Event(at, text) => events.push((at, text)),
                Item::Activity(activity) => panic!("{activity:?}"),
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
        assert_eq!(read(&wide).unwrap().0.len(), 3);
    }

    /// The Java and Python readers interpret times the same way.
    #[test]
    fn times_without_a_base_are_those_since_1970_unless_the_start_is_a_year_later() {
        let text = String::from_utf8(log()).unwrap();
        let rows: Vec<&str> = text.lines().filter(|line| line.contains("HISTF")).collect();
        let first = |text: &str| read(text.as_bytes()).unwrap().0[0].at.get() / 1_000_000;
        assert_eq!(first(rows[1]), 1_000);
        assert_eq!(first(&format!("1700000000.5{}", rows[1][1..].replacen(".000", "", 1))), 1_700_000_000_500);
        assert_eq!(
            first(&format!("#[StartTime: 1700000000.000 (seconds since epoch), now]\n{}", rows[1])),
            1_700_000_001_000
        );
        let (late, ..) =
            read(format!("{}\n#[BaseTime: 1700000000.000 (x)]\n{}\n", rows[0], rows[1]).as_bytes()).unwrap();
        assert_eq!(late.iter().map(|row| row.at.get() / 1_000_000_000).collect::<Vec<_>>(), [0, 1_700_000_001]);
    }

    #[test]
    fn cut_last_row_is_left_out_and_reported() {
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
            ("what\n".to_owned(), "x:1: this line is not in HdrHistogram"),
            (format!("#x\n\n0.0,1.0,1.0,!!!\n{row}"), "x:3: the histogram is damaged"),
            (format!("#x\n0.0,1.0\n{row}\n"), "x:2: this line is not in HdrHistogram"),
            (format!("#x\n#REF!{}\n{row}\n", &row[5..]), "x:2: found an error value"),
            ("{\"session\":\"6cd9\"}".to_owned(), "x:1: this line is not in HdrHistogram"),
        ] {
            let error = read(text.as_bytes()).unwrap_err();
            assert!(error.contains(want), "{error}");
        }
    }
}
