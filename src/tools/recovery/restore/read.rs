//! Reads the sources of a restore from the disk, and hands them to the rules.
//!
//! **Invariants**: it changes nothing. Journals and backups need neither the configuration nor the key.
//! **Limits**: two ledgers are in memory at a time, as in a server, unless the host has room for all.
//!
//! A *source* is a path that the operator gives. The *parent* is the instance that is restored, and the *cut* is the
//! last order number that its successor takes over. A *holding* is the files of one server, with all its journals.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use ordain_archive::offline::Depth;
use ordain_disk::paths::is_disk_failure;
use ordain_journal::{Dir, JournalError};
use ordain_server::config::Config;
use ordain_server::startup::holding::Holding;
use ordain_server::startup::lineage_file::LineageFile;
use ordain_types::{Instance, SERVERS_MAX, ServerId, ServerSet};

use crate::archives::Archives;
use crate::backup::enclosed::Enclosed;
use crate::backup::file::{self, Loaded};
use crate::backup::folder;
use crate::error::{Error, misused, refused};
use crate::notices::Notices;
use crate::paths::dirs_under;
use crate::resources::{has_memory, side_by_side};
use crate::rules::Request;
use crate::rules::choice::{Backup, Choice, Configured, choose};
use crate::rules::parent::Parent;
use crate::rules::sources::{Candidate, Journals, Newest, Sources, extent};
use crate::site::Site;
use crate::standby::standbys_among;

/// A journal reserves more than its ledger takes, but a saved state reserves nothing. So much is assumed for one.
const LEDGER_BYTES: u64 = 1 << 30;

/// The directories among some sources.
pub struct Directories {
    pub(super) state_dirs: Vec<PathBuf>,
    /// One that a server has open.
    pub(super) in_use: Option<PathBuf>,
    /// Whether none of their journals is damaged.
    pub is_whole: bool,
}

/// What some journals and backups hold.
pub struct Gathered {
    pub sources: Sources,
    pub directories: Directories,
    /// The archive files within the backups.
    pub enclosed: Vec<Enclosed>,
}

/// Reads all sources, and brings the parent to the cut. Journals and backups of any instance but `only` are passed
/// over. If `--to` takes the history of `only` back to an ancestor's backup, that ancestor takes its place.
pub(super) fn parent(
    paths: &[PathBuf],
    mut request: Request<'_>,
    site: &Site,
    only: Option<Instance>,
) -> Result<(Parent, Directories), Error> {
    let notices = site.notices;
    let (mut archives, mut state_paths) = Archives::among(paths, Depth::Ends, notices)?;
    let backups = list_backup_directories(paths, &mut state_paths, &mut archives, notices)?;
    for standby in standbys_among(paths)? {
        archives.note_standby(&standby.folder.0, standby.marker.cursor, notices)?;
        // Any other source may have what the directory lacks.
        if paths == [standby.folder.0.clone()] {
            request = standby.request(request, notices);
        }
    }
    let mut instance_to_read = only;
    // Until a successor has a backup of its own, its file takes the place of its parent's.
    let mut choice = None;
    if !backups.is_empty() && !has_successor(&state_paths)? {
        let chosen = choose_among(backups, request, site, &mut archives)?;
        state_paths.push(chosen.base.path.clone());
        if only == Some(chosen.newest.header.instance) {
            // The base may be an ancestor's backup, and must not be passed over for that.
            instance_to_read = Some(chosen.base.header.instance);
        }
        choice = Some(chosen);
    }
    if state_paths.is_empty() {
        return Err(misused(
            "an archive alone is not enough, because it does not contain the readers' positions or every participant's \
             sequence number. Add a backup as a source, even if it is old",
        ));
    }
    let Gathered { sources, directories, enclosed } =
        journals_and_backups(&state_paths, Some(&site.config), instance_to_read, notices)?;
    let mut parent = Parent::at_cut(sources, archives, choice.as_ref(), request, notices)?;
    // A backup's archive files have no say in where the cut lies, since they end where its ledger ends.
    parent.archives.add_enclosed(enclosed)?;
    Ok((parent, directories))
}

/// Returns the backups in the directories among `paths`. A directory that has any is taken out of `state_paths`, and
/// the copies of archives under it are added to `archives`.
fn list_backup_directories(
    paths: &[PathBuf],
    state_paths: &mut Vec<PathBuf>,
    archives: &mut Archives,
    notices: Notices,
) -> Result<Vec<PathBuf>, Error> {
    let mut backups = Vec::new();
    for dir in paths {
        let listed = folder::list(dir)?;
        if !listed.is_empty() {
            backups.extend(listed);
            state_paths.retain(|path| path != dir);
            add_copies_under(dir, archives, notices)?;
        }
    }
    Ok(backups)
}

fn has_successor(paths: &[PathBuf]) -> Result<bool, Error> {
    for path in paths {
        if file::successor_in(path)?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

fn add_copies_under(dir: &Path, archives: &mut Archives, notices: Notices) -> Result<(), Error> {
    for inner in dirs_under(dir).map_err(|cause| Error::io(dir.display(), cause))? {
        match inner.read_dir() {
            Ok(_) => archives.add_given(&inner, Depth::Ends, notices)?,
            Err(cause) if is_disk_failure(&cause) => return Err(Error::io(inner.display(), cause)),
            // A share may also have the directories of other users.
            Err(cause) => notices.warn(format_args!("{}: {cause}; any archive in it is skipped", inner.display())),
        }
    }
    Ok(())
}

/// Chooses among the sound backups, of which there must be one.
fn choose_among(
    paths: Vec<PathBuf>,
    request: Request<'_>,
    site: &Site,
    archives: &mut Archives,
) -> Result<Choice, Error> {
    let mut backups = Vec::new();
    let mut left_out = Vec::new();
    for path in paths {
        match file::read(&path) {
            Ok((header, recovered)) => backups.push(Backup::new(path, header, &recovered)),
            Err(error) => {
                site.notices.warn(&error);
                left_out.push((path, error));
            }
        }
    }
    if backups.is_empty() {
        let (_, last_error) = left_out.pop().expect("a directory has listed a backup");
        return Err(last_error);
    }
    let configured = Configured { keys: &site.key_ids(), addresses: &site.addresses };
    let choice = choose(backups, configured, request, archives, site.notices)?;
    // A damaged backup is of no use, but one that cannot be read may be sound. Only its name tells its age.
    for (path, error) in left_out {
        if error.is_disk_failure() && path.file_name() > choice.newest.path.file_name() {
            return Err(refused(format!(
                "{} cannot be read, and may be newer than {}. Try again. To restore without the unreadable file, move \
                 it elsewhere, or name the backup file that you want",
                path.display(),
                choice.newest.path.display()
            )));
        }
    }
    Ok(choice)
}

/// Reads the backups and replays the journals at `paths`. Returns the state that reaches furthest, and what was found
/// out about the directories.
///
/// Describes each source in a notice. A directory without a state is passed over, as is any instance but `only`.
pub fn journals_and_backups(
    paths: &[PathBuf],
    config: Option<&Config>,
    only: Option<Instance>,
    notices: Notices,
) -> Result<Gathered, Error> {
    if paths.iter().filter(|path| file::is_standard(path)).count() > 1 {
        return Err(Error::usage("standard input can be read only once; give `-` only once"));
    }
    let (files, dirs): (Vec<_>, Vec<_>) = paths.iter().partition(|path| file::is_file(path));
    // The directories are only inspected here. Their journals are replayed after the files are read.
    let holdings = side_by_side(dirs, |path| Ok((path.clone(), holding(path, config, notices)?)));
    let holdings = holdings.into_iter().collect::<Result<Vec<_>, Error>>()?;
    let state_dirs = holdings.iter().map(|(_, holding)| holding.state_dir.clone()).collect();
    let in_use = holdings.iter().find(|(_, holding)| holding.is_in_use()).map(|(path, _)| path.clone());
    // A lineage file says which journal a server had last, so those of this host can show that one is an old copy.
    let mut journals = Journals::of(holdings, &config.map(lineages_on_host).unwrap_or_default(), only);
    drop_duplicates(&mut journals);
    let is_whole = journals.describe(notices);

    let mut newest = Newest::new(notices);
    let mut enclosed = Vec::new();
    for path in files {
        let Loaded { header, state: recovered, enclosed: files_within } = match file::load(path) {
            // Going on without it could lose more than the operator knows.
            Err(error) if paths.len() > 1 => {
                return Err(error.advise("To restore from the other sources, omit this source"));
            }
            read => read?,
        };
        let what = if header.parent == Instance::NONE { "a backup" } else { "a restored state" };
        notices.note(format_args!("{}: {what}; {}", path.display(), extent(&recovered)));
        if only.is_none_or(|only| only == header.instance) {
            newest.add_file(path.clone(), header, recovered)?;
            enclosed.extend(files_within);
        }
    }
    // Each server's own journal is a source. Any other, such as one that lies aside, counts only if it reaches further.
    add_journals(&mut newest, journals.own, notices)?;
    let sources = newest.finish(journals.others)?;
    if paths != [sources.newest.clone()] {
        notices.note(format_args!("the newest source is {}", sources.newest.display()));
    }
    Ok(Gathered { sources, directories: Directories { state_dirs, in_use, is_whole }, enclosed })
}

/// Keeps each journal once: a state directory and its journal.dir may both be given.
fn drop_duplicates(journals: &mut Journals<Dir>) {
    let mut seen = BTreeSet::new();
    journals.own.retain(|own| {
        let real_path = own.held.journal.path().canonicalize().unwrap_or(own.path.clone());
        seen.insert(real_path)
    });
}

fn lineages_on_host(config: &Config) -> Vec<LineageFile> {
    ServerSet::all(SERVERS_MAX).into_iter().map(|id| LineageFile::read(&config.state_dir(id), id)).collect()
}

/// Replays journals, side by side if the host has the memory for that.
fn add_journals(newest: &mut Newest, mut journals: Vec<Candidate<Dir>>, notices: Notices) -> Result<(), Error> {
    let sizes = journals.iter().map(|candidate| candidate.held.journal.found().allocated_bytes.max(LEDGER_BYTES));
    let bytes = sizes.fold(0, u64::saturating_add);
    let at_once = if bytes.try_into().is_ok_and(has_memory) { SERVERS_MAX } else { 1 };
    while !journals.is_empty() {
        let some: Vec<_> = journals.drain(..at_once.min(journals.len())).collect();
        for loaded in side_by_side(some, |candidate| candidate.load(notices)) {
            if let Some(loaded) = loaded? {
                newest.add(loaded)?;
            }
        }
    }
    Ok(())
}

/// What a directory holds. The configuration knows where the journal of one of its own state directories lies.
fn holding(path: &Path, config: Option<&Config>, notices: Notices) -> Result<Holding, Error> {
    let real = path.canonicalize().map_err(|cause| Error::io(path.display(), cause))?;
    let mut holding = Holding::at(path)?;
    if let Some(config) = config
        && holding.journals[holding.own()].instance().is_none()
        && let Some(id) = sole_owner(config, &real)
    {
        holding = Holding::of(config, id)?;
    }
    report_problems(path, &holding, notices)?;
    Ok(holding)
}

/// The one server whose state directory has this canonical path. Without `{id}` in state_dir, the path does not tell.
fn sole_owner(config: &Config, real: &Path) -> Option<ServerId> {
    let is_owner = |id| config.state_dir(id).canonicalize().is_ok_and(|dir| dir == real);
    let owners = Vec::from_iter(ServerSet::all(SERVERS_MAX).filter(is_owner));
    if let [id] = owners[..] { Some(id) } else { None }
}

/// Warns of what is wrong with the directory at `path`. Fails if a disk failure may hide a newer journal.
fn report_problems(path: &Path, holding: &Holding, notices: Notices) -> Result<(), Error> {
    let shown = path.display();
    let is_of_disk =
        |problem: &JournalError| matches!(problem, JournalError::Io { cause, .. } if is_disk_failure(cause));
    if let Some(problem) = holding.unread.iter().find(|problem| is_of_disk(problem)) {
        return Err(refused(format!(
            "{shown} may hold a newer journal, but its disk returned an error. Try again, or omit that source. The \
             error was: {problem}"
        )));
    }
    for problem in holding.problems() {
        notices.warn(format_args!("{shown}: {problem}"));
    }
    if holding.lacks_journal() {
        let last = holding.lineage.elsewhere(&holding.journals[0].journal.path());
        let at = last.map(|dir| format!(" or in {}", dir.display())).unwrap_or_default();
        notices.warn(format_args!(
            "the server's latest journal was not found in {shown}{at}. If the disk with that journal still exists, add \
             the journal's directory as a source"
        ));
    }
    Ok(())
}
