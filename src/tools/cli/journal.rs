//! `ordain journal check`: verifies a server's journal, and says what it holds.
//!
//! **Invariants**: it changes nothing, and needs neither the configuration nor the key.
//! **Not here**: the format, and what counts as damage ([`ordain_journal`]).

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use ordain_archive::offline::Depth;
use ordain_journal::{Damage, Found, JournalError};
use ordain_recovery::archives::Archives;
use ordain_recovery::backup::file::{self, Loaded};
use ordain_recovery::backup::inspect::missing_in;
use ordain_recovery::rules::sources::extent;
use ordain_server::config::units::{self, Measure};
use ordain_server::startup::holding::Holding;

use crate::backup::{copy, inspect};
use crate::error::{Error, Status};
use crate::out::table::Table;
use crate::{export, out};

const EXAMPLES: &str = "Examples:
  ordain journal check monday.backup
  ordain journal export d/archive-1 --json > order.jsonl
  ordain journal copy d/archive-1 /mnt/copies";

const CHECK: &str = "Examples:
  ordain journal check d/state-1
  ordain journal check d/archive-1
  ordain journal check /var/lib/ordain/journal --json

A journal is reported as damaged if it has lost data that was already synced. docs/reference/commands.md says what \
else is checked.

Exit status:
  0   The data is intact.
  1   The data is missing, damaged, incomplete or outdated, or contains conflicting histories.
  2   The arguments are invalid, or the input cannot be read.
  77  Permission was denied.";

/// A running server may reuse a file while it is being read.
const ATTEMPTS: u32 = 5;

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Verify a journal, a backup or an archive, and show its contents (read-only)
    #[command(after_help = CHECK)]
    Check {
        /// The journal directory, state directory, backup, archive or archive file to check. Use - for standard input
        dir: PathBuf,
        /// Print one JSON object
        #[arg(long)]
        json: bool,
    },
    /// Print the contents of a journal, a backup or an archive, such as its transactions (read-only)
    #[command(after_help = export::HELP)]
    Export {
        /// The journals, state directories, backups or archives to read. Archives cannot be mixed with the other kinds.
        /// Use - for standard input
        #[arg(value_name = "SOURCE", required = true)]
        sources: Vec<PathBuf>,
        /// Print one JSON object per line
        #[arg(long)]
        json: bool,
    },
    /// Copy an archive incrementally, or copy the state of a stopped server
    #[command(after_help = copy::HELP)]
    Copy {
        /// The archive, archive copy or state directory to copy from
        source: PathBuf,
        /// The directory to copy into
        dir: PathBuf,
        /// Keep only the newest archive files in DIR, up to this size, such as 500GiB
        #[arg(long, value_name = "SIZE", value_parser = size)]
        size: Option<u64>,
    },
}

fn size(text: &str) -> Result<u64, String> {
    let bytes = units::read(text, Measure::Size).map_err(|flaw| flaw.to_string())?;
    // A number without its unit would delete nearly all.
    if bytes >= 1 << 20 {
        Ok(bytes)
    } else {
        Err("the size must be at least 1MiB and include a unit, such as 500GiB".to_owned())
    }
}

/// The output of `--json`. Of a damaged journal, the numbers describe what can be salvaged.
#[derive(Debug, serde::Serialize)]
struct Report {
    dir: String,
    whole: bool,
    /// A server has the journal open.
    in_use: bool,
    server: Option<u32>,
    instance: Option<String>,
    epoch: Option<u32>,
    checkpoint: Option<Checkpoint>,
    files: u64,
    allocated_bytes: u64,
    bytes: u64,
    blocks: u64,
    records: u64,
    torn_tail_bytes: u64,
    damage: Option<String>,
    /// Its server has had a newer journal.
    outdated: bool,
}

#[derive(Debug, serde::Serialize)]
struct Checkpoint {
    last_order: u64,
    /// What follows its beginning, which includes all that it had not delivered.
    frames_after: u64,
    entries_after: u64,
}

pub(super) fn run(args: &Args) -> Result<ExitCode, Error> {
    let status = match &args.command {
        Command::Check { dir, json } => check(dir, *json)?,
        Command::Export { sources, json } => export::run(sources, *json)?,
        Command::Copy { source, dir, size } => {
            copy::run(source, dir, *size)?;
            Status::Done
        }
    };
    Ok(status.into())
}

/// Checks whatever is at `path`: an archive, a backup file, or a journal.
fn check(path: &Path, json: bool) -> Result<Status, Error> {
    let (archives, non_archives) = Archives::among(&[path.to_owned()], Depth::EveryByte, out::NOTICES)?;
    if non_archives.is_empty() {
        inspect::check(archives, json)
    } else if file::is_file(path) {
        check_backup(path, json)
    } else {
        check_journal(path, json)
    }
}

fn check_journal(dir: &Path, json: bool) -> Result<Status, Error> {
    let report = read_journal(dir)?;
    if json {
        out::line(serde_json::to_string(&report).expect("numbers and strings"))?;
    } else if report.files == 0 {
        let missing = if dir.exists() { "" } else { " (that path does not exist)" };
        return Err(Error::no(format!(
            "there is no journal or archive in {}{missing}. Specify a server's journal.dir, archive.dir or state \
             directory. If journal.on = false, the server saves its state only at a clean shutdown, so there is \
             nothing to check until then",
            report.dir
        )));
    } else {
        out::text(report.text())?;
    }
    Ok(if report.whole { Status::Done } else { Status::No })
}

fn check_backup(path: &Path, json: bool) -> Result<Status, Error> {
    let Loaded { header, mut state, enclosed } = match file::load(path).map_err(Error::from) {
        Err(damage) if json && damage.status() == Status::No => {
            out::line(serde_json::json!({"whole": false, "damage": damage.to_string()}))?;
            return Err(damage);
        }
        read => read?,
    };
    let missing = missing_in(&mut state, enclosed, out::NOTICES)?;
    if json {
        out::line(serde_json::json!({
            "whole": missing.is_none(),
            "instance": header.instance.to_string(),
            "checkpoint": {"last_order": state.ledger().last_order().get()},
            "missing": missing,
        }))?;
    } else if let Some(missing) = &missing {
        out::line(format_args!(
            "{}: INCOMPLETE: the file is undamaged, but is missing transactions that registered readers still need: \
             {missing}. A restore from it also needs a copy of the archive that has them; {}",
            path.display(),
            extent(&state)
        ))?;
    } else {
        out::line(format_args!("{}: intact; {}", path.display(), extent(&state)))?;
    }
    Ok(if missing.is_none() { Status::Done } else { Status::No })
}

/// Reports on the journal in `dir`. It reads again after an error, or after damage in a journal that is in use, since a
/// running server can cause both.
fn read_journal(dir: &Path) -> Result<Report, JournalError> {
    let read = || Holding::at(dir).map(|holding| Report::new(&holding));
    for _ in 1..ATTEMPTS {
        if let Ok(report) = read()
            && (!report.in_use || report.damage.is_none())
        {
            return Ok(report);
        }
    }
    read()
}

/// The damage to report, if any. A lost block does not count in a journal that is in use: while a server writes, later
/// blocks appear behind what was the end a moment ago.
fn damage(found: &Found, in_use: bool) -> Option<Damage> {
    found.old_damage.or(found.damage).filter(|damage| !(in_use && matches!(damage, Damage::LostBlock { .. })))
}

impl Report {
    fn new(holding: &Holding) -> Self {
        let own = &holding.journals[holding.own()];
        let found = own.journal.found();
        let in_use = own.is_in_use;
        let outdated = !in_use && found.damage.is_none() && holding.lineage.outdates(&own.journal);
        let damage = damage(found, in_use);
        let contents = found.checkpoint;
        Self {
            dir: own.journal.path().display().to_string(),
            whole: damage.is_none() && contents.is_some() && !outdated,
            outdated,
            in_use,
            server: found.server,
            instance: contents.and_then(|contents| contents.instance).map(|instance| instance.to_string()),
            epoch: contents.and_then(|contents| contents.epoch).map(|epoch| epoch.get()),
            checkpoint: contents.map(|contents| Checkpoint {
                last_order: contents.last_order.unwrap_or_default().get(),
                frames_after: contents.frames,
                entries_after: contents.entries,
            }),
            files: found.files,
            allocated_bytes: found.allocated_bytes,
            bytes: found.bytes,
            blocks: found.blocks,
            records: found.records,
            // In a journal that is in use, such bytes may be a write in progress.
            torn_tail_bytes: if in_use { 0 } else { found.torn_tail_bytes },
            damage: damage.map(|damage| damage.to_string()),
        }
    }

    fn text(&self) -> String {
        let Self { records, blocks, bytes, allocated_bytes, files, torn_tail_bytes: torn, .. } = self;
        let checkpoint = self.checkpoint.as_ref();
        let verdict = match (&self.damage, checkpoint) {
            (Some(damage), _) => format!(
                "DAMAGED: {damage}. Check the disk. Do not replace the journal with an older copy, because the server \
                 would forget votes that the other servers rely on"
            ),
            (None, None) => {
                "INCOMPLETE: the journal has no complete checkpoint (a full copy of the server's state), so nothing \
                 can be recovered from it"
                    .to_owned()
            }
            (None, Some(_)) if self.outdated => {
                "OUTDATED: this is an old copy; the server has since written a newer journal".to_owned()
            }
            (None, Some(_)) if self.in_use => "intact so far (the server may still be writing)".to_owned(),
            (None, Some(_)) => "intact".to_owned(),
        };
        let rows = [
            ("journal", Some(out::name(&self.dir))),
            (
                "in use",
                self.in_use.then(|| "a server has the journal open; stop that server for a complete check".to_owned()),
            ),
            ("server", self.server.map(|server| server.to_string())),
            ("instance", self.instance.clone()),
            ("epoch", self.epoch.map(|epoch| epoch.to_string())),
            ("checkpoint", checkpoint.map(|checkpoint| format!("up to order number {}", checkpoint.last_order))),
            (
                "followed by",
                checkpoint.map(|checkpoint| {
                    format!("{} log entries in {} batches", checkpoint.entries_after, checkpoint.frames_after)
                }),
            ),
            (
                "",
                checkpoint.filter(|checkpoint| checkpoint.entries_after > 0).map(|checkpoint| {
                    let most = checkpoint.last_order.saturating_add(checkpoint.entries_after);
                    format!("the journal ends at order number {most} or earlier (not every entry is a transaction)")
                }),
            ),
            ("read", Some(format!("{bytes} bytes (records: {records}, blocks: {blocks})"))),
            ("allocated", Some(format!("{allocated_bytes} bytes (files: {files})"))),
            ("torn tail", (*torn > 0).then(|| format!("{torn} bytes, ignored because they were never synced to disk"))),
            ("result", Some(verdict)),
        ];
        Table::of_facts(11, rows).to_string()
    }
}
