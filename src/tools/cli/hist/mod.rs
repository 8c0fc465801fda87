//! `ordain hist`: tools for interval logs, which `ordain load --hist` and servers write in the HdrHistogram format.
//!
//! **Files**: `show` with `explain`, `diff`, `lost` for what both say of losses, and `part` with `rotated`, which read
//! the logs; `merge` and `plot` are here.
//! **Not here**: the format and the algorithms ([`ordain_hist`]).

mod diff;
mod explain;
mod lost;
mod part;
mod rotated;
mod show;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use ordain_hist::losses::UNFINISHED_NOTE;
use ordain_hist::merge::{MergeError, merge_from};
use ordain_hist::percentiles::grouped;
use ordain_hist::plot::{self, Servers, Subjects};
use ordain_hist::select::Source;
use ordain_workload::output_file::{Kind, Output, OutputError};

use self::part::{Part, check_distinct, tell};
use crate::error::{Error, Status};
use crate::out;

const EXAMPLES: &str = "Examples:
  ordain hist show run.hlog
  ordain hist show --from 14:02 --to 14:03 d/state-*/server-?.hlog
  ordain hist merge a.hlog b.hlog -o both.hlog
  ordain hist plot before.hlog after.hlog -o runs.svg
  ordain hist diff --before a1.hlog a2.hlog a3.hlog a4.hlog a5.hlog --after b1.hlog b2.hlog b3.hlog b4.hlog b5.hlog

To combine several logs, merge them: percentiles cannot be averaged.

docs/operate/histograms.md explains the logs of load tests, and docs/operate/incidents.md explains the servers' logs \
and their tags. docs/reference/commands.md covers lost requests and unfinished logs.";

/// What `ordain hist` takes.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Show the percentiles of each log, and explain a slow period from the servers' logs
    Show(show::Args),
    /// Compare runs before and after a change, and fail if the later runs lost requests or are significantly slower
    Diff(diff::Args),
    /// Merge several logs that cover the same period
    Merge(Merge),
    /// Plot the latency distribution, and latency over time
    Plot(Plot),
}

#[derive(Debug, clap::Args)]
#[command(after_help = "Example:
  ordain hist merge a.hlog b.hlog -o both.hlog

Rows that cover the same second and have the same tag are merged into one row. The rotated logs of servers are found \
automatically, unless you give a relative time.")]
struct Merge {
    /// The histogram logs (.hlog files) to read
    #[arg(value_name = "FILE", required = true)]
    files: Vec<PathBuf>,
    /// The file to write the merged log to
    #[arg(short, long, value_name = "OUT")]
    output: PathBuf,
    #[command(flatten)]
    part: Part,
}

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  ordain hist plot before.hlog after.hlog -o runs.svg
  ordain hist plot run.hlog d/state-*/server-?.hlog -o run.svg
  ordain hist plot --separate --tag disk_sync d/state-*/server-?.hlog -o servers.svg

Each load test is drawn as one curve. Server logs that cover the same period are merged into one curve. That curve \
shows the tag `total`, unless you choose other tags with --tag. docs/operate/histograms.md explains how to read the \
plot.")]
struct Plot {
    /// The histogram logs (.hlog files) to read
    #[arg(value_name = "FILE", required = true)]
    files: Vec<PathBuf>,
    /// The SVG file to write [default: standard output]
    #[arg(short, long, value_name = "OUT")]
    output: Option<PathBuf>,
    /// Draw a curve for each server, instead of merging their logs
    #[arg(long)]
    separate: bool,
    #[command(flatten)]
    part: Part,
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
    let rotated = args.part.rotated(&args.files);
    let inputs = args.files.iter().chain(&rotated).filter_map(|path| path.canonicalize().ok());
    if args.output.canonicalize().is_ok_and(|out| out.is_file() && inputs.into_iter().any(|path| path == out)) {
        return Err(Error::usage(format!(
            "-o {}: this file is one of the logs to be merged; choose another name",
            args.output.display()
        )));
    }
    check_distinct(&args.files)?;
    let (sources, _) = args.part.choose(args.part.read_with_rotated(&args.files)?, plot::zeros_of_files)?;
    tell(args.part.note_on_units(&sources).as_deref());
    let readers = sources.iter().map(Source::reader).collect::<Result<_, _>>()?;
    let done = output.whole(|file| {
        merge_from(readers, file).map_err(|error| match error {
            MergeError::Read(error) => Error::from(error),
            MergeError::Write(error) => output.failed(error).into(),
        })
    })?;
    let lost = if done.losses.total() > 0 { format!("; {}", done.losses) } else { String::new() };
    out::note(format_args!(
        "{}: merged {} latencies from {} logs{lost}",
        args.output.display(),
        grouped(done.count),
        sources.len()
    ));
    if done.losses.is_unfinished {
        out::note(format_args!("ordain: at least one input log is {UNFINISHED_NOTE}"));
    }
    Ok(Status::Done.into())
}

fn plotted(args: &Plot) -> Result<ExitCode, Error> {
    let output = args.output.as_deref().map(|path| Output::plan("-o", path, Kind::Picture)).transpose()?;
    let foreign = args.output.as_deref().and_then(foreign_ending);
    let (sources, zeros) = args.part.choose(args.part.read_with_rotated(&args.files)?, plot::zeros_of_files)?;
    let servers = if args.separate { Servers::Separate } else { Servers::Merged };
    let on_units = args.part.note_on_units(&sources);
    tell(on_units.as_deref());
    let Subjects { logs, zeros, mut notes, .. } = Subjects::of(sources, &zeros, servers)?;
    notes.extend(on_units.as_deref().map(plot::plain));
    if !logs.iter().any(|(_, log)| log.has_requests()) {
        return Err(Error::no("nothing to draw: these logs contain no latencies"));
    }
    let is_stretch = args.part.from.or(args.part.to).is_some();
    let picture = plot::svg_of_part(&logs, &zeros, is_stretch, &notes).map_err(Error::no)?;
    match output {
        Some(output) => output.whole(|mut file| -> Result<(), OutputError> {
            std::io::Write::write_all(&mut file, picture.as_bytes()).map_err(|error| output.failed(error))
        })?,
        None => out::text(picture)?,
    }
    if let (Some(path), Some(ending)) = (&args.output, foreign) {
        let path = path.display();
        out::note(format_args!(
            "ordain: {path} contains SVG, not {ending}; rename it to .svg if your viewer cannot open it"
        ));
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
