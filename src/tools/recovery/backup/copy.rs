//! Copies an archive, or the state of a stopped server, where there is no rsync.
//!
//! **Invariants**: it changes no source. A file, and a state as a whole, gets its name only once it is synced. A state
//! never replaces anything, since a server that is given an old one may give a number twice.
//! **Not here**: archives (`mirror`).

use std::path::Path;
use std::{fs, io};

use ordain_archive::Name;
use ordain_archive::offline::Copy;
use ordain_disk::paths::look_at;
use ordain_journal::Dir;
use ordain_server::config::Config;
use ordain_server::startup::holding::{Held, Holding};
use ordain_server::startup::permissions;

use super::file;
use super::mirror::{self, Mirrored};
use crate::archives::Archives;
use crate::error::Error;
use crate::notices::Notices;
use crate::paths::{is_same_path, sync_dir};
use crate::rules::inherited::InheritedArchives;
use crate::rules::sources::replay;

/// What the source has turned out to be.
pub enum Copied {
    Archive(Mirrored),
    State { is_whole: bool },
}

/// Copies what `from` holds to `to`: an archive, or else the state of a stopped server.
/// `bytes_max` limits the bytes of an archive's copy. `config` is this host's, if it has one that can be read.
pub fn run(
    from: &Path,
    to: &Path,
    bytes_max: Option<u64>,
    config: Option<&Config>,
    notices: Notices,
) -> Result<Copied, Error> {
    let unreadable = |cause| Error::io(from.display(), cause);
    let is_empty = fs::read_dir(from).map_err(unreadable)?.next().transpose().map_err(unreadable)?.is_none();
    if is_same_path(from, to) {
        return Err(Error::usage(format!(
            "{}: this is the source directory; choose a different destination",
            to.display()
        )));
    }
    // An empty mount point must not pass for an archive that has nothing new.
    if is_empty && matches!(Copy::open(to), Ok(Some(_))) {
        return Err(Error::no(format!(
            "the source {} is empty, but the destination {} has archive files; check that the source disk is mounted",
            from.display(),
            to.display()
        )));
    }
    // The archive of a new cluster is empty, and its schedule should not fail for that.
    if is_empty || Copy::open(from).map_err(unreadable)?.is_some() {
        return mirror::run(from, to, bytes_max.unwrap_or(u64::MAX), config, notices).map(Copied::Archive);
    }
    let mut holding = Holding::at(from)?;
    let own = holding.journals.swap_remove(holding.own());
    // A journal on another disk would not be in the copy.
    if own.journal.found().files == 0 || !own.journal.path().starts_with(from) {
        return Err(Error::no(format!(
            "{} has neither archive files nor a journal; the source must be a server's archive.dir, journal.dir or \
             state directory",
            from.display()
        )));
    }
    if bytes_max.is_some() {
        return Err(Error::usage(format!("--size applies only to archives, but {} holds a journal", from.display())));
    }
    if to.symlink_metadata().is_ok() {
        return Err(Error::usage(format!(
            "{}: already exists, and was not changed. To make an up-to-date copy, choose a new directory. If an \
             earlier `ordain journal copy` created this directory, it holds a complete copy as of that time",
            to.display()
        )));
    }
    copy_state(own, from, to, notices)
}

fn copy_state(own: Held, from: &Path, to: &Path, notices: Notices) -> Result<Copied, Error> {
    let failed = |cause| Error::io(format!("copying {} to {}", from.display(), to.display()), cause);
    // This fails while the server runs, and keeps it from starting.
    let _lock = Dir::open(&own.journal.path())?;
    let found = *own.journal.found();

    let draft = to.with_added_extension("partial");
    if draft.exists() {
        fs::remove_dir_all(&draft).map_err(failed)?;
    }
    copy_tree(from, &draft, &draft).map_err(failed)?;
    copy_needed_files(own, from, &draft.join("archive"), notices)?;
    fs::rename(&draft, to).map_err(failed)?;
    sync_dir(permissions::parent(to)).map_err(failed)?;
    Ok(Copied::State { is_whole: found.damage.or(found.old_damage).is_none() && found.checkpoint.is_some() })
}

/// Copies what cursors need of an archive in a state directory.
fn copy_needed_files(own: Held, state_dir: &Path, to: &Path, notices: Notices) -> Result<(), Error> {
    let recovered = match replay(own) {
        Ok(Some(recovered)) => recovered,
        Ok(None) => return Ok(()),
        Err(error) if error.is_disk_failure() => return Err(error),
        // This host may lack the memory, and the journal is still worth having. A restore judges again.
        Err(error) => {
            notices.warn(format_args!(
                "the copy may be missing archived transactions that registered readers still need, so copy archive.dir \
                 too. This command could not load the journal to find out which ones they need: {error}"
            ));
            return Ok(());
        }
    };
    let mut archives = Archives::default();
    archives.add_found_under(state_dir, notices);
    let inherited = InheritedArchives::of(archives, &recovered, notices)?;
    if let Some(lack) = inherited.lack() {
        notices.warn(format_args!("{lack}. Copy archive.dir too, and give it to `ordain restore`"));
    }
    inherited.copy_needed(to)
}

/// Copies all but archive files and old journals. `root` is the whole copy, which may lie within the source.
fn copy_tree(from: &Path, to: &Path, root: &Path) -> io::Result<()> {
    permissions::make_dir(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let path = entry.path();
        let name = entry.file_name().to_string_lossy().into_owned();
        if name.starts_with('.') || name.starts_with("aside-") || Name::parse(&name).is_some() {
            continue;
        }
        let Some(found) = look_at(&path)? else { continue };
        if found.is_file() {
            file::copy_into(&path, to, &name)?;
        } else if found.is_dir() && name != "lost+found" && !is_same_path(&path, root) {
            copy_tree(&path, &to.join(name), root)?;
        }
    }
    sync_dir(to)
}
