//! Reads journals, saved states and backups, says what each holds, and finds the newest.
//!
//! **Invariants**: it changes nothing, and needs neither the configuration nor the key.
//! **Limits**: two ledgers are in memory at a time, as in a server.

use std::path::{Path, PathBuf};

use ordain_hist::time::utc;
use ordain_journal::backup::{self, BackupError, Header};
use ordain_journal::{Dir, Journal, Known};
use ordain_keys::regular;
use ordain_protocol::restore::Remains;
use ordain_server::startup::lineage_file::LineageFile;
use ordain_server::startup::memory_check;
use ordain_types::{Instance, ServerId};

use crate::new_instance::journal_error;
use crate::{Error, out};

/// What some sources hold together.
pub(crate) struct Sources {
    pub(crate) remains: Remains,
    pub(crate) newest: PathBuf,
    /// Of those that are files.
    pub(crate) headers: Vec<Header>,
    /// A journal that a server has open.
    pub(crate) in_use: Option<PathBuf>,
    /// Whether all of them could be read to their ends.
    pub(crate) is_whole: bool,
}

fn has_memory(bytes: usize) -> bool {
    memory_check::check(bytes, &[]).is_ok()
}

/// The journal's directory, if `dir` is a state directory.
pub(crate) fn journal_in(dir: &Path) -> PathBuf {
    Some(dir.join("journal")).filter(|inner| inner.is_dir() && !dir.join("segments").exists()).unwrap_or(dir.to_owned())
}

/// Verifies and loads a backup, or the file of a successor.
pub(crate) fn read_file(path: &Path) -> Result<(Header, Remains), Error> {
    let read = regular::open(path)
        .map_err(BackupError::Io)
        .and_then(|file| backup::read(file, ordain_client::seed(), has_memory));
    read.map_err(|error| match error {
        BackupError::Io(cause) => Error::io(path.display(), &cause),
        BackupError::NoBackup | BackupError::Version(_) => Error::usage(format!("{}: {error}", path.display())),
        _ => Error::no(format!("{}: {error}", path.display())),
    })
}

/// How far it has got, in words.
pub(crate) fn extent(remains: &Remains) -> String {
    let (ledger, instance) = (remains.ledger(), remains.instance());
    let time = ledger.record(ledger.last_order()).map(|last| format!(" ({}Z)", utc(last.ts()))).unwrap_or_default();
    let parent =
        ledger.ancestry().parent().map(|cut| format!(", which continues {} after number {}", cut.parent, cut.order));
    format!("instance {instance} up to number {}{time}{}", ledger.last_order(), parent.unwrap_or_default())
}

#[derive(Default)]
struct Findings {
    headers: Vec<Header>,
    in_use: Option<PathBuf>,
    has_damage: bool,
}

impl Findings {
    fn read(&mut self, path: &Path) -> Result<Option<(String, Remains)>, Error> {
        if path.is_dir() {
            return self.read_journal(path);
        }
        let (header, remains) = read_file(path)?;
        let what = if header.parent == Instance::NONE { "a backup" } else { "the file of a successor" };
        self.headers.push(header);
        Ok(Some((what.to_owned(), remains)))
    }

    fn read_journal(&mut self, path: &Path) -> Result<Option<(String, Remains)>, Error> {
        let warn =
            |text: &dyn std::fmt::Display| out::warning(format_args!("ordain: warning: {}: {text}", path.display()));
        let (dir, is_in_use) = Dir::open_read_only(&journal_in(path)).map_err(journal_error)?;
        let journal = Journal::inspect(dir, |_, _| {}).map_err(journal_error)?;
        let server = journal.found().server.unwrap_or(0);
        let id = (server as usize).checked_sub(1).and_then(ServerId::from_index);
        let lineage = id.and_then(|id| LineageFile::read(path, id).lineage());
        let problem = Known { is_on: true, has_peers: true, instance: Instance::NONE, lineage }.check(&journal).err();
        if is_in_use {
            warn(&"a server is writing it, so its end is missing; `ordain backup` reads a running cluster");
            self.in_use = Some(path.to_owned());
        } else if let Some(damage) = journal.found().damage {
            warn(&format_args!("{damage}, so nothing from there on can be read"));
            self.has_damage = true;
        } else if problem.is_some() {
            warn(&"an old copy: by the file `lineage`, its server has had a newer journal");
        }
        let Some(mut remains) = journal.remains(ordain_client::seed(), has_memory).map_err(journal_error)? else {
            return Ok(None);
        };
        if problem.is_some() {
            remains.distrust();
        }
        Ok(Some((format!("the journal of server {server} of {}", remains.servers()), remains)))
    }
}

impl Sources {
    /// Describes each on stderr. A directory without a state is passed over.
    pub(crate) fn read(paths: &[PathBuf]) -> Result<Self, Error> {
        let (mut findings, mut best) = (Findings::default(), None::<(Remains, &PathBuf)>);
        for path in paths {
            let Some((what, remains)) = findings.read(path)? else {
                out::note(format_args!("ordain: {}: no journal with a complete checkpoint", path.display()));
                continue;
            };
            out::note(format_args!("ordain: {}: {what}; {}", path.display(), extent(&remains)));
            let Some((before, other)) = best else {
                best = Some((remains, path));
                continue;
            };
            let newest = if remains.is_ahead_of(&before) { path } else { other };
            let older = [(&before, &remains, path), (&remains, &before, other)]
                .into_iter()
                .find(|(new, old, _)| new.ledger().ancestry().has(old.instance()));
            let fix = older.map_or("leave one out".to_owned(), |(.., path)| {
                format!("leave out {}, which is from before a restore", path.display())
            });
            let differ = |why| Error::no(format!("{} and {}: {why}; {fix}", other.display(), path.display()));
            best = Some((before.merge(remains).map_err(differ)?, newest));
        }
        let (remains, newest) = best.ok_or_else(|| {
            Error::no("there is nothing to read; give a backup, a state directory, a journal.dir, or an aside-TIME in that. With \
                       the journal off, a server leaves its state only at a clean stop")
        })?;
        if paths.len() > 1 {
            out::note(format_args!("ordain: the newest is {}", newest.display()));
        }
        let Findings { headers, in_use, has_damage } = findings;
        Ok(Self { remains, newest: newest.clone(), headers, in_use, is_whole: !has_damage })
    }
}
