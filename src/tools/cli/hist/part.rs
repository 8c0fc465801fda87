//! Reads interval logs, and chooses the part that `--from`, `--to` and `--tag` name.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use ordain_hist::dialect::Unit;
use ordain_hist::read::ReadError;
use ordain_hist::select::{Selection, Source, drop_repeats};
use ordain_hist::series::Log;
use ordain_hist::time::{Time, is_dated};
use ordain_types::{Span, Timestamp};

use super::rotated;
use crate::error::Error;
use crate::flags::span;
use crate::out;

/// The flags that choose a part of the logs, and say how to read them.
#[derive(Debug, clap::Args)]
pub(super) struct Part {
    /// Skip the rows before this time. Give an offset from the start of the log (90s, 2m), or a UTC time (14:03,
    /// 14:03:20, 2026-12-26T14:03)
    #[arg(long, value_name = "TIME", value_parser = time)]
    pub(super) from: Option<Time>,
    /// Skip the rows from this time on (same formats as --from)
    #[arg(long, value_name = "TIME", value_parser = time)]
    pub(super) to: Option<Time>,
    /// Use only rows with one of these tags, such as `order` in a server's log; `-` means rows without a tag
    #[arg(long, value_name = "TAG,..", value_delimiter = ',')]
    tag: Vec<String>,
    /// The unit of the values in logs from other programs; the log format does not record a unit [default: ns]
    #[arg(long, value_name = "ns|us|ms", value_parser = unit)]
    unit: Option<Unit>,
}

/// The logs that were read, and where each begins.
type Chosen = (Vec<Source>, Vec<Timestamp>);
/// Says where each log begins.
type Zeros = fn(&[Source]) -> Vec<Timestamp>;

impl Part {
    /// Reads exactly these logs.
    pub(super) fn read<'a>(&self, paths: impl IntoIterator<Item = &'a PathBuf>) -> Result<Vec<Source>, ReadError> {
        paths.into_iter().map(|path| read(path, self.unit)).collect()
    }

    /// Reads these logs, and their older files. Nobody has asked for those, so one that is of no use is only noted.
    pub(super) fn read_with_rotated(&self, given: &[PathBuf]) -> Result<Vec<Source>, ReadError> {
        let mut sources = self.read(given)?;
        for path in self.rotated(given) {
            match read(&path, self.unit) {
                // Reading it has noted that it cannot be placed among the other files.
                Ok(source) if source.lacks_header() => {}
                Ok(source) => sources.push(source),
                Err(error) => out::note(format_args!("ordain: skipped the rotated log {error}")),
            }
        }
        Ok(sources)
    }

    /// The older files of the servers' logs among `given`. Offsets count from the start of a given file, so with
    /// those, there are none.
    pub(super) fn rotated(&self, given: &[PathBuf]) -> Vec<PathBuf> {
        let has_offset = [self.from, self.to].iter().any(|time| matches!(time, Some(Time::After(_))));
        if has_offset { Vec::new() } else { rotated::beside(given) }
    }

    /// Chooses the part, which must have rows.
    pub(super) fn choose(&self, sources: Vec<Source>, zeros: Zeros) -> Result<Chosen, Error> {
        self.select(sources, zeros, false)
    }

    /// Chooses the part, which may also be a gap in the servers' logs.
    pub(super) fn choose_or_gap(&self, sources: Vec<Source>, zeros: Zeros) -> Result<Chosen, Error> {
        self.select(sources, zeros, true)
    }

    fn select(&self, mut sources: Vec<Source>, zeros: Zeros, allows_gap: bool) -> Result<Chosen, Error> {
        drop_repeats(&mut sources)?;
        for source in sources.iter().filter(|source| source.has_repeats()) {
            let path = source.path.display();
            out::note(format_args!("ordain: {path}: skipped the rows that another file of this log has too"));
        }
        let zeros = zeros(&sources);
        let selection = Selection { from: self.from, to: self.to, tags: self.tag.clone(), allows_gap };
        selection.apply(&mut sources, &zeros).map_err(Error::usage)?;
        if !sources.iter().any(Source::has_chosen) {
            return Ok((sources, zeros));
        }
        for (source, zero) in sources.iter().zip(&zeros) {
            // A period lies in only one or two of the files of a server's log.
            let is_beside_chosen = sources.iter().any(|other| other.has_chosen() && source.is_of_same_log(other));
            if !source.log.series.is_empty() && !source.has_chosen() && !is_beside_chosen {
                let contents = source.contents(*zero);
                let untagged = source.log.series.iter().filter(|series| series.tag.is_none()).count();
                let is_mixed = untagged > 0 && untagged < source.log.series.len();
                let legend = if is_mixed { " (`-` means rows without a tag)" } else { "" };
                out::note(format_args!("ordain: nothing in this log matches your filters: {contents}{legend}"));
            }
        }
        Ok((sources, zeros))
    }

    /// A note if a unit had to be assumed, or if `--unit` applies to no log. It belongs beside the numbers.
    pub(super) fn note_on_units(&self, sources: &[Source]) -> Option<String> {
        let mut unknown = sources.iter().filter(|source| !source.is_unit_known && !source.log.series.is_empty());
        match (unknown.next(), self.unit) {
            (Some(first), None) => {
                let more = match unknown.count() {
                    0 => String::new(),
                    count => format!(" and {count} more"),
                };
                Some(format!(
                    "{}{more}: no unit is stated, so nanoseconds are assumed; for microseconds, use --unit us",
                    out::one_line(first.path.display())
                ))
            }
            (None, Some(unit)) if unit != Unit::Nanoseconds => {
                Some("--unit is ignored, because these logs are known to be in nanoseconds".to_owned())
            }
            _ => None,
        }
    }
}

/// Fails if a file is given twice, under whatever names, because its requests would count twice.
pub(super) fn check_distinct<'a>(paths: impl IntoIterator<Item = &'a PathBuf>) -> Result<(), Error> {
    let mut seen = BTreeSet::new();
    for path in paths {
        // Reading the file will report why it cannot be found.
        let Ok(file) = path.metadata() else { continue };
        let is_new = seen.insert((file.dev(), file.ino()));
        if file.is_file() && !is_new {
            return Err(Error::usage(format!("{}: given twice; list each log only once", path.display())));
        }
    }
    Ok(())
}

/// Prints a note for a command whose output has no place for it.
pub(super) fn tell(note: Option<&str>) {
    if let Some(note) = note {
        out::note(format_args!("ordain: {note}"));
    }
}

/// Each log counts from its own beginning.
pub(super) fn own_zeros(sources: &[Source]) -> Vec<Timestamp> {
    sources.iter().map(Source::beginning).collect()
}

pub(super) fn chosen(sources: Vec<Source>) -> Result<Vec<Log>, ReadError> {
    sources.into_iter().map(Source::into_chosen).collect()
}

/// Reads the time of `--from` or `--to`. A bare number means seconds, as in the logs, and since 1970 if it is large.
fn time(text: &str) -> Result<Time, String> {
    let units = [("s", 1.0), ("m", 60.0), ("min", 60.0), ("h", 3_600.0), ("d", 86_400.0), ("", 1.0)];
    let seconds = units.iter().find_map(|(unit, long)| Some(text.strip_suffix(unit)?.parse::<f64>().ok()? * long));
    let seconds = seconds.and_then(|seconds| std::time::Duration::try_from_secs_f64(seconds).ok());
    // `span` reads the units that the list above lacks, such as `ms`.
    let ns =
        seconds.and_then(|seconds| u64::try_from(seconds.as_nanos()).ok()).or_else(|| span(text).ok().map(Span::get));
    if let Some(ns) = ns {
        let date = Timestamp::new(ns);
        return Ok(if is_dated(date) { Time::At(date) } else { Time::After(Span::new(ns)) });
    }
    Time::of_clock(text).ok_or_else(|| {
        "allowed: a time since the start of the log, such as 90s or 2m, or a time in UTC, such as 14:03 or \
         2026-12-26T14:03:20"
            .into()
    })
}

fn unit(text: &str) -> Result<Unit, String> {
    match text {
        "ns" => Ok(Unit::Nanoseconds),
        "us" | "µs" => Ok(Unit::Microseconds),
        "ms" => Ok(Unit::Milliseconds),
        _ => Err("allowed: ns, us, ms".to_owned()),
    }
}

/// Reads a log, and says what is missing in it.
fn read(path: &Path, unit: Option<Unit>) -> Result<Source, ReadError> {
    let source = Source::read(path, unit)?;
    let note = |what: &str| out::note(format_args!("ordain: {}: {what}", path.display()));
    if source.zeros > 0 {
        note(&format!(
            "skipped {} NUL bytes, which may come from a power failure or from logrotate's copytruncate",
            source.zeros
        ));
    }
    if source.assumed_base.is_some() {
        note(
            "no header gives the start time of the rows at the top of the file, so they are assumed to end where the \
             rows with a known time begin",
        );
    }
    if source.lacks_header() {
        note(
            "the file has no header, so its rows have no time of day and are not used to find a cause; copy the whole log",
        );
    }
    if source.log.is_cut {
        note("the last row is truncated, and was skipped");
    } else if source.log.series.is_empty() && source.log.activities.is_empty() {
        note("the log has no rows");
    }
    Ok(source)
}

/// An unreadable log is a usage or permission error.
impl From<ReadError> for Error {
    fn from(error: ReadError) -> Self {
        match &error {
            ReadError::File { path, source } => Self::file("FILE", path, source),
            ReadError::Line { .. } => Self::usage(error),
        }
    }
}
