//! `ordain journal copy`: copies an archive, or the state of a stopped server, where there is no rsync.
//!
//! **Invariants**: it changes no source. A file, and a state as a whole, gets its name only once it is synced. A state
//! never replaces anything, since a server that is given an old one may give a number twice.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use ordain_archive::{Kind, Name};
use ordain_journal::Dir;
use ordain_server::startup::holding::Holding;
use ordain_server::startup::permissions;
use ordain_stats::backlogs::size;

use crate::error::Error;
use crate::out;

pub(crate) const HELP: &str = "Examples:
  ordain journal copy d/archive-1 /mnt/copies --size 500GiB
  ordain journal copy d/state-1 /mnt/copies/state-1

Of an archive, it copies the files that DIR lacks or has only a part of, and the open one again. The server may run. Repeat it as often as you \
like. With --size, DIR ends up with the newest archive files that fit, and its older ones are deleted.

Of a state directory, it copies the journal for `ordain restore --lossless`, but not the archive. The server must be \
stopped, and DIR must be new. Never give such a copy to a server.

If the command is interrupted, repeat it.

Exit status: 0 copied and synced; 1 the server runs, or there is nothing to copy; 2 usage, or a file failed; 77 permission.";

/// A server closes its open file now and then, and so gives it another name.
const ATTEMPTS: u32 = 3;

pub(crate) fn run(from: &Path, to: &Path, most: Option<u64>) -> Result<(), Error> {
    let failed = |cause: io::Error| Error::io(format!("copying {} to {}", from.display(), to.display()), &cause);
    let is_empty = fs::read_dir(from).map_err(|cause| Error::io(from.display(), &cause))?.next().is_none();
    if to.canonicalize().ok().zip(from.canonicalize().ok()).is_some_and(|(to, from)| to == from) {
        return Err(Error::usage(format!("{}: this is the source; give another directory", to.display())));
    }
    if is_empty || !listing(from).map_err(failed)?.is_empty() {
        let (copied, deleted, bytes) = archive(from, to, most.unwrap_or(u64::MAX)).map_err(failed)?;
        let said = format!("{copied} files copied, {deleted} deleted; it has {} of archives", size(bytes));
        return Ok(out::line(format_args!("{}: {said}", to.display()))?);
    }
    let holding = Holding::at(from)?;
    let own = &holding.journals[holding.own()].journal;
    if own.found().files == 0 || !own.path().starts_with(from) {
        return Err(Error::no(format!(
            "{} has neither archive files nor a journal; give archive.dir, a state directory, or journal.dir",
            from.display()
        )));
    } else if most.is_some() {
        return Err(Error::usage(format!("--size is for archives, and {} has a journal", from.display())));
    } else if to.symlink_metadata().is_ok() {
        return Err(Error::usage(format!(
            "{}: exists, and is left alone. If you are repeating that copy, it is done; but if the server has run since, \
             give the name of a new directory",
            to.display()
        )));
    }
    // This fails while the server runs, and keeps it from starting.
    let _locked = Dir::open(&own.path())?;
    let draft = to.with_added_extension("partial");
    let state = || {
        draft.exists().then(|| fs::remove_dir_all(&draft)).transpose()?;
        tree(from, &draft, &draft)?;
        fs::rename(&draft, to)?;
        File::open(permissions::parent(to))?.sync_all()
    };
    state().map_err(failed)?;
    Ok(out::line(format_args!("{}: has the state of {}", to.display(), from.display()))?)
}

/// Copies a file into a directory, for that directory's owner.
pub(crate) fn file(from: &Path, dir: &Path, name: &str) -> io::Result<()> {
    let draft = dir.join(format!(".{name}"));
    let write = || {
        // Unlike `fs::copy`, this needs no `chmod`, which some network file systems refuse.
        let (mut source, mut options) = (File::open(from)?, File::options());
        let mut copy =
            std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600).write(true).create_new(true).open(&draft)?;
        io::copy(&mut source, &mut copy)?;
        permissions::hand_over(&draft, 0o600, 0);
        copy.sync_all().and_then(|()| fs::rename(&draft, dir.join(name)))
    };
    let _left_by_an_interruption = fs::remove_file(&draft);
    write().inspect_err(|_| drop(fs::remove_file(&draft)))
}

fn tree(from: &Path, to: &Path, root: &Path) -> io::Result<()> {
    permissions::make_dir(to)?;
    for entry in fs::read_dir(from)? {
        let (path, name) = entry.map(|it| (it.path(), it.file_name().to_string_lossy().into_owned()))?;
        if name.starts_with(['.']) || name.starts_with("aside-") || Name::parse(&name).is_some() {
            continue;
        } else if path.is_file() {
            file(&path, to, &name)?;
        } else if path.is_dir() && name != "lost+found" && path.canonicalize()? != root.canonicalize()? {
            tree(&path, &to.join(name), root)?;
        }
    }
    File::open(to)?.sync_all()
}

/// The archive files that are in use, each with its size and the time of its last transaction.
fn listing(dir: &Path) -> io::Result<BTreeMap<Name, (u64, u64)>> {
    let mut all = BTreeMap::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name().to_str().and_then(Name::parse);
        let Some(name) = name.filter(|name| matches!(name.kind, Kind::Closed | Kind::Open)) else { continue };
        let Ok(found) = entry.metadata() else { continue };
        let written = found.mtime().unsigned_abs().saturating_add(1).saturating_mul(1_000_000_000);
        all.insert(name, (found.len(), if name.kind == Kind::Open { written } else { name.ts.get() }));
    }
    Ok(all)
}

/// Returns how many files were copied and deleted, and the size of those in `to`.
fn archive(from: &Path, to: &Path, most: u64) -> io::Result<(usize, usize, u64)> {
    permissions::make_dir(to)?;
    let (mut copied, mut deleted) = (0, 0);
    for _ in 0..ATTEMPTS {
        let (source, held) = (listing(from)?, listing(to)?);
        let closed = |open: &Name| {
            let is_it = |it: &&Name| it.kind == Kind::Closed && (it.first, it.salt) == (open.first, open.salt);
            source.keys().chain(held.keys()).find(is_it).copied().filter(|_| open.kind == Kind::Open)
        };
        let all: BTreeMap<_, _> = held.iter().chain(&source).filter(|(name, _)| closed(name).is_none()).collect();
        let mut newest_first: Vec<_> = all.into_iter().collect();
        newest_first.sort_by_key(|(name, (_, ts))| std::cmp::Reverse((*ts, name.first)));
        let (mut sum, mut bytes, mut has_all) = (0_u64, 0, true);
        let (kept, old): (Vec<_>, Vec<_>) = newest_first.into_iter().partition(|(_, (size, _))| {
            let is_first = sum == 0;
            sum = sum.saturating_add(*size);
            is_first || sum <= most
        });
        // These go first, to make room.
        for (name, _) in old.into_iter().filter(|(name, _)| held.contains_key(name)) {
            fs::remove_file(to.join(name.to_string()))?;
            deleted += 1;
        }
        // The oldest first, so that an interruption leaves no hole.
        for (name, (size, _)) in kept.into_iter().rev() {
            bytes += size;
            if source.contains_key(name) && (name.kind == Kind::Open || held.get(name).is_none_or(|it| it.0 < *size)) {
                match file(&from.join(name.to_string()), to, &name.to_string()) {
                    Err(cause) if cause.kind() == io::ErrorKind::NotFound => has_all = false,
                    done => copied += done.map(|()| 1)?,
                }
            }
        }
        File::open(to)?.sync_all()?;
        for open in held.keys().filter(|open| closed(open).is_some_and(|it| to.join(it.to_string()).exists())) {
            fs::remove_file(to.join(open.to_string()))?;
        }
        if has_all {
            return Ok((copied, deleted, bytes));
        }
    }
    Err(io::Error::other("the server deletes files faster than they are copied; raise archive.size"))
}
