//! `ordain hist`: tools for interval logs, which `ordain load --hist` and servers write in the HdrHistogram format.
//!
//! **Files**: `show` and `diff`; `merge` and `plot` are here. **Not here**: the format and the algorithms
//! ([`ordain_hist`]).

mod diff;
mod show;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use ordain_hist::merge::{MergeError, merge_from};
use ordain_hist::plot;
use ordain_hist::read::ReadError;
use ordain_hist::select::{Selection, Source};
use ordain_hist::series::Log;
use ordain_hist::time::{Time, is_dated};
use ordain_types::{Span, Timestamp};
use ordain_workload::output_file::{Kind, Output, OutputError};

use super::target::span;
use super::{Error, Status, out};

const EXAMPLES: &str = "Examples:
  ordain hist show run.hlog
  ordain hist show --tag order --from 14:03 --to 14:05 d/state-1/server-1.hlog
  ordain hist merge a.hlog b.hlog -o both.hlog
  ordain hist plot before.hlog after.hlog -o runs.svg
  ordain hist diff --before a1.hlog a2.hlog a3.hlog a4.hlog a5.hlog --after b1.hlog b2.hlog b3.hlog b4.hlog b5.hlog";

/// What `ordain hist` takes.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Show the percentiles of each log
    Show(show::Args),
    /// Tell whether later runs are slower than earlier ones, beyond the noise between runs
    Diff(diff::Args),
    /// Make one log of several that were written at the same time
    Merge(Merge),
    /// Plot the latency distribution, and latency over time
    Plot(Plot),
}

#[derive(Debug, clap::Args)]
#[command(after_help = "Example:
  ordain hist merge a.hlog b.hlog -o both.hlog

What the logs have for the same second, and the same tag, becomes one row.")]
struct Merge {
    /// Interval logs
    #[arg(value_name = "FILE", required = true)]
    files: Vec<PathBuf>,
    /// The new log
    #[arg(short, long, value_name = "OUT")]
    output: PathBuf,
    #[command(flatten)]
    part: Part,
}

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  ordain hist plot before.hlog after.hlog -o runs.svg
  ordain hist plot run.hlog d/state-1/server-1.hlog -o run.svg   epoch changes are marked

Logs that overlap in time share their time axis; others each begin at 0. Seconds given to --from and --to are those of this axis.")]
struct Plot {
    /// Interval logs
    #[arg(value_name = "FILE", required = true)]
    files: Vec<PathBuf>,
    /// The picture, as SVG; without it, it goes to stdout
    #[arg(short, long, value_name = "OUT")]
    output: Option<PathBuf>,
    #[command(flatten)]
    part: Part,
}

/// The flags that choose a part of the logs.
#[derive(Debug, clap::Args)]
struct Part {
    /// Only rows from this time on: since the beginning (90s, 2m), or UTC (14:03, 14:03:20, 2026-12-26T14:03)
    #[arg(long, value_name = "TIME", value_parser = time)]
    from: Option<Time>,
    /// Only rows before this time, which is written like that of --from
    #[arg(long, value_name = "TIME", value_parser = time)]
    to: Option<Time>,
    /// Only rows with one of these tags, such as `order` in a server's log; `-` means rows without a tag
    #[arg(long, value_name = "TAG,..", value_delimiter = ',')]
    tag: Vec<String>,
}

impl Part {
    /// Reads the logs, and chooses the part. Returns the logs, and where `zeros` says that each begins.
    fn choose<'a>(
        &self,
        paths: impl IntoIterator<Item = &'a PathBuf>,
        zeros: fn(&[Source]) -> Vec<Timestamp>,
    ) -> Result<(Vec<Source>, Vec<Timestamp>), Error> {
        let mut sources = paths.into_iter().map(|path| read(path)).collect::<Result<Vec<_>, _>>()?;
        let zeros = zeros(&sources);
        let selection = Selection { from: self.from, to: self.to, tags: self.tag.clone() };
        selection.apply(&mut sources, &zeros).map_err(Error::usage)?;
        for (source, zero) in sources.iter().zip(&zeros) {
            if !source.log.series.is_empty() && !source.has_chosen() {
                out::note(format_args!("ordain: none of its rows is chosen: {}", source.contents(*zero)));
            }
        }
        Ok((sources, zeros))
    }
}

/// Each log counts from its own beginning.
fn own_zeros(sources: &[Source]) -> Vec<Timestamp> {
    sources.iter().map(Source::beginning).collect()
}

/// Logs that overlap count from the same time, as on the axis of a plot.
fn shared_zeros(sources: &[Source]) -> Vec<Timestamp> {
    plot::zeros(sources.iter().map(|source| &source.log))
}

fn chosen(sources: Vec<Source>) -> Result<Vec<Log>, ReadError> {
    sources.into_iter().map(Source::into_chosen).collect()
}

/// Reads the time of `--from` or `--to`. A bare number means seconds, as in the logs, and since 1970 if it is large.
fn time(text: &str) -> Result<Time, String> {
    let units = [("s", 1.0), ("m", 60.0), ("min", 60.0), ("h", 3_600.0), ("d", 86_400.0), ("", 1.0)];
    let seconds = units.iter().find_map(|(unit, long)| Some(text.strip_suffix(unit)?.parse::<f64>().ok()? * long));
    let seconds = seconds.and_then(|seconds| std::time::Duration::try_from_secs_f64(seconds).ok());
    let ns =
        seconds.and_then(|seconds| u64::try_from(seconds.as_nanos()).ok()).or_else(|| span(text).ok().map(Span::get));
    let counted = ns
        .map(|ns| if is_dated(Timestamp::new(ns)) { Time::At(Timestamp::new(ns)) } else { Time::After(Span::new(ns)) });
    counted.or_else(|| Time::of_clock(text)).ok_or_else(|| {
        "allowed: a time since the beginning, such as 90s or 2m, or a time in UTC, such as 14:03 or 2026-12-26T14:03:20".into()
    })
}

/// Runs the subcommand.
///
/// # Errors
/// If a log cannot be read, or the result cannot be written.
pub fn run(args: &Args) -> Result<ExitCode, Error> {
    match &args.command {
        Command::Show(args) => show::run(args),
        Command::Diff(args) => diff::run(args),
        Command::Merge(args) => merged(args),
        Command::Plot(args) => plotted(args),
    }
}

fn merged(args: &Merge) -> Result<ExitCode, Error> {
    let output = Output::plan("-o", &args.output, Kind::Log)?;
    let inputs = args.files.iter().filter_map(|path| path.canonicalize().ok());
    if args.output.canonicalize().is_ok_and(|out| out.is_file() && inputs.into_iter().any(|path| path == out)) {
        return Err(Error::usage(format!(
            "-o {}: is one of the logs to be merged; choose another name",
            args.output.display()
        )));
    }
    let (sources, _) = args.part.choose(&args.files, shared_zeros)?;
    let readers = sources.iter().map(Source::reader).collect::<Result<_, _>>()?;
    let done = output.whole(|file| {
        merge_from(readers, file).map_err(|error| match error {
            MergeError::Read(error) => Error::from(error),
            MergeError::Write(error) => output.failed(error).into(),
        })
    })?;
    out::note(format_args!("{}: {} latencies of {} logs", args.output.display(), done.count, args.files.len()));
    Ok(Status::Done.into())
}

fn plotted(args: &Plot) -> Result<ExitCode, Error> {
    let output = args.output.as_deref().map(|path| Output::plan("-o", path, Kind::Picture)).transpose()?;
    let foreign = args.output.as_deref().and_then(foreign_ending);
    let (sources, zeros) = args.part.choose(&args.files, shared_zeros)?;
    let logs: Vec<_> = args.files.iter().map(|path| path.display().to_string()).zip(chosen(sources)?).collect();
    if logs.iter().all(|(_, log)| log.series.iter().all(|series| series.total.is_empty())) {
        return Err(Error::no("nothing to draw: no latency in these logs"));
    }
    let picture = plot::svg_of_part(&logs, &zeros, args.part.from.or(args.part.to).is_some()).map_err(Error::no)?;
    match output {
        Some(output) => output.whole(|mut file| -> Result<(), OutputError> {
            std::io::Write::write_all(&mut file, picture.as_bytes()).map_err(|error| output.failed(error))
        })?,
        None => out::text(picture)?,
    }
    if let (Some(path), Some(ending)) = (&args.output, foreign) {
        let path = path.display();
        out::note(format_args!("ordain: {path}: holds SVG, not {ending}; some programs open it only as .svg"));
    }
    Ok(Status::Done.into())
}

/// The image format that a file's extension implies, unless it is SVG or unknown.
fn foreign_ending(path: &Path) -> Option<&'static str> {
    let ending = path.extension()?.to_str()?.to_ascii_lowercase();
    [("png", "PNG"), ("jpg", "JPEG"), ("jpeg", "JPEG"), ("gif", "GIF"), ("webp", "WebP"), ("pdf", "PDF")]
        .into_iter()
        .find_map(|(known, format)| (known == ending).then_some(format))
}

/// Reads a log, and says what is missing in it.
fn read(path: &Path) -> Result<Source, Error> {
    let source = Source::read(path)?;
    let note = |what: &str| out::note(format_args!("ordain: {}: {what}", path.display()));
    if source.zeros > 0 {
        note(&format!(
            "{} zero bytes are skipped; logrotate's copytruncate or a power failure leaves such",
            source.zeros
        ));
    }
    if source.assumed_base.is_some() {
        note("the first rows have no header, so their time of day is unknown; they are put just before the others");
    }
    if source.log.is_cut {
        note("the last row is cut short, and left out");
    } else if source.log.series.is_empty() {
        note("has no row");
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_promise_another_format_are_known() {
        assert_eq!(foreign_ending(Path::new("d.svg/run.PNG")), Some("PNG"));
        for svg in ["run.svg", "run", "png", "/dev/stdout", "run.png.svg"] {
            assert_eq!(foreign_ending(Path::new(svg)), None, "{svg}");
        }
    }
}
