//! What a host holds of one server: the one reading of all its files, for every command that reads, replaces or gives
//! up state.
//!
//! | evidence | what it shows |
//! |---|---|
//! | the instance file | the instance, under whichever key it was written |
//! | the journal in `journal.dir` | the instance, and how far it has come, also if it is damaged |
//! | `lineage` | that the server has voted; which journal is its own, how long that was, and where it lay |
//! | `aside-TIME` | what a start or a command has moved out of the way |
//! | `successor-ID` | an install that was interrupted |
//! | `retired`, `moved` | that the server must not start again |
//!
//! **Why.** A missing file is not missing state, and a present one is not whole state. Journals are judged with the
//! start's own rules ([`Known`]). **Invariants**: reading changes nothing, and needs neither a key nor a name.
//! **Not here**: whether the state directory is the server's at all (`first_start`).
#![expect(clippy::missing_errors_doc, reason = "an internal module")]
use std::collections::BTreeSet;
use std::fs::{File, TryLockError};
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use ordain_disk::ReadRetries;
use ordain_disk::paths::{is_dir, is_file, look_at, visible_entries};
use ordain_journal::{Dir, Journal, JournalError, Known, Storage, Volume, space};
use ordain_types::{Instance, ServerId};

use super::StartError;
use crate::config::Config;
use crate::host::instance_file::{InstanceFileError, Written};
use crate::host::lineage_file::LineageFile;

const UNFINISHED: &str = "successor-";

/// The file that lies in a state directory while a successor is being installed there. It is empty, or the successor's
/// own.
#[must_use]
pub fn unfinished_path(state_dir: &Path, successor: Instance) -> PathBuf {
    state_dir.join(format!("{UNFINISHED}{successor}"))
}

/// The successors whose install has begun in a state directory and is not finished, each with that file.
pub fn unfinished(state_dir: &Path) -> io::Result<Vec<(Instance, PathBuf)>> {
    let parse_name = |name: &str| u64::from_str_radix(name.strip_prefix(UNFINISHED)?, 16).ok().map(Instance::new);
    let entries = visible_entries(state_dir)?.into_iter();
    let all = entries.filter_map(|path| Some((parse_name(path.file_name()?.to_str()?)?, path)));
    Ok(all.filter(|(successor, path)| *path == unfinished_path(state_dir, *successor)).collect())
}

/// Keeps a server from starting between two instances. It would go on with the one that has ended, or begin a third.
pub(super) fn check_is_finished(state_dir: &Path, named: Instance) -> Result<(), StartError> {
    let begun = ReadRetries::default().read(|| unfinished(state_dir)).map_err(|cause| {
        let text = format!("{} cannot be listed: {cause}; check the disk and the kernel's log", state_dir.display());
        StartError::Journal { text, is_transient: true, is_denied: false }
    })?;
    let Some((successor, path)) = begun.into_iter().find(|(successor, _)| *successor != named) else { return Ok(()) };
    let text = format!(
        "{}: the installation of instance {successor} was interrupted; repeat `ordain restore` or `ordain \
         install-successor`. To abandon the installation instead, delete this file",
        path.display()
    );
    Err(StartError::Journal { text, is_transient: false, is_denied: false })
}

/// The empty file that marks a server whose id belongs to another host since a restore.
#[must_use]
pub fn retired_path(state_dir: &Path) -> PathBuf {
    state_dir.join("retired")
}

/// The empty file that marks a server which was stopped so that its cluster can move to another site (R-MOVE).
#[must_use]
pub fn moved_path(state_dir: &Path) -> PathBuf {
    state_dir.join("moved")
}

/// Creates an empty file in a state directory, and makes it survive a power cut.
pub fn leave_mark(path: &Path) -> io::Result<()> {
    File::options().append(true).create(true).custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK).open(path)?;
    File::open(ordain_os::durable::parent(path))?.sync_all()
}

/// Keeps a server from starting that has been retired, or whose cluster has moved.
///
/// Without its state, a retired server looks like one with a new disk. So the successor would admit it as soon as the
/// rightful one is down, and then keep that one out. A cluster that has moved orders nothing, but would hold up the
/// clients that find it before its successor.
pub(super) fn check_is_not_retired(state_dir: &Path) -> Result<(), StartError> {
    const RETIRED: &str = "this server was retired after a restore, and another host now has its id. Disable its \
        systemd unit. To use this host again, give it the new configuration, and run `ordain install-successor`";
    const MOVED: &str = "this server was stopped because its cluster has moved to a standby. Disable its systemd unit, \
        and retire the host with `ordain install-successor --retire`. To call the move off instead, make sure that \
        nobody has restored the standby, and delete this file";
    for (path, why) in [(retired_path(state_dir), RETIRED), (moved_path(state_dir), MOVED)] {
        let (text, is_transient) = match ReadRetries::default().read(|| path.try_exists()) {
            Ok(false) => continue,
            Ok(true) => (why.to_owned(), false),
            Err(cause) => (format!("{cause}; check the disk and the kernel's log"), true),
        };
        return Err(StartError::Journal {
            text: format!("{}: {text}", path.display()),
            is_transient,
            is_denied: false,
        });
    }
    Ok(())
}

/// Where a journal lies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Location {
    /// Where the server looks.
    Configured,
    /// Where it looked when it last ran, as by `--set` in its unit.
    Elsewhere,
    /// In a directory `aside-TIME`.
    Aside,
}

/// One journal.
#[non_exhaustive]
pub struct Held<S = Dir> {
    /// A damaged one describes what can be salvaged.
    pub journal: Journal<S>,
    /// Where it lies.
    pub location: Location,
    /// A server has it open.
    pub is_in_use: bool,
}

impl Held {
    fn read(dir: &Path, location: Location) -> Result<Self, JournalError> {
        let (dir, is_in_use) = Dir::open_read_only(dir)?;
        Self::inspect(dir, location, is_in_use)
    }
}

impl<S: Storage> Held<S> {
    fn inspect(storage: S, location: Location, is_in_use: bool) -> Result<Self, JournalError> {
        let mut journal = Journal::inspect(storage, |_, _| {})?;
        // A journal that is being written only looks damaged.
        if !is_in_use {
            journal.salvage()?;
        }
        Ok(Self { journal, location, is_in_use })
    }

    /// The instance whose state it has, if it has any.
    #[must_use]
    pub fn instance(&self) -> Option<Instance> {
        self.journal.found().checkpoint?.instance
    }

    fn has_begun(&self, instance: Instance) -> bool {
        let epoch = self.journal.found().checkpoint.and_then(|contents| contents.epoch);
        self.instance() == Some(instance) && epoch.is_some_and(|epoch| epoch.get() > 0)
    }
}

/// Where to look for journals.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Search {
    /// In the given directory, and in what lies aside there.
    OnlyHere,
    /// Also where the lineage says that the journal last was.
    AlsoElsewhere,
}

fn is_state_dir(dir: &Path) -> io::Result<bool> {
    Ok(is_file(&dir.join("instance"))? || is_file(&dir.join("lineage"))?)
}

/// The state directory and the journal's directory that a path stands for.
fn locate(path: &Path) -> io::Result<(PathBuf, PathBuf, Search)> {
    let journal = path.join("journal");
    // A directory with `segments` is itself a journal, whatever else it holds.
    if look_at(&path.join("segments"))?.is_none() && (is_state_dir(path)? || is_dir(&journal)?) {
        return Ok((path.to_owned(), journal, Search::AlsoElsewhere));
    }
    let real = if look_at(path)?.is_some() { path.canonicalize()? } else { PathBuf::new() };
    // A journal lies up to two levels below its state directory, as `journal/aside-TIME` does.
    for dir in real.ancestors().take(3) {
        if is_state_dir(dir)? {
            return Ok((dir.to_owned(), path.to_owned(), Search::OnlyHere));
        }
    }
    Ok((path.to_owned(), path.to_owned(), Search::OnlyHere))
}

/// The files of one server.
#[non_exhaustive]
pub struct Holding<S = Dir> {
    /// It need not exist.
    pub state_dir: PathBuf,
    /// What the instance file names; none if that is missing or damaged.
    pub named: Instance,
    /// Which journal the server had.
    pub lineage: LineageFile,
    /// The first is where the server looks, and may be empty.
    pub journals: Vec<Held<S>>,
    /// Why journals that lie aside or elsewhere could not be read.
    pub unread: Vec<JournalError>,
    /// Why the instance file or the lineage could not be read. Then they show nothing, and rule nothing out.
    pub failed_read: Option<String>,
    /// The successors whose install is not finished.
    unfinished: Vec<Instance>,
}

impl Holding {
    /// What this host holds of a server, which the configuration need not list.
    pub fn of(config: &Config, id: ServerId) -> Result<Self, JournalError> {
        let state_dir = config.state_dir(id);
        Self::read(LineageFile::read(&state_dir, id), state_dir, &config.journal_dir(id), Search::AlsoElsewhere)
    }

    /// What a state directory holds, or a `journal.dir`, or one journal in that, or a copy of any of them.
    pub fn at(path: &Path) -> Result<Self, JournalError> {
        let (state_dir, dir, search) = locate(path).map_err(|cause| JournalError::io(path, "find", cause))?;
        Self::read(LineageFile::of_any(&state_dir), state_dir, &dir, search)
    }

    fn read(lineage: LineageFile, state_dir: PathBuf, dir: &Path, search: Search) -> Result<Self, JournalError> {
        let mut failed_read = lineage.failed_read().map(str::to_owned);
        let named = match Written::read(&state_dir) {
            Ok(Some(written)) => written.remembered.instance,
            Ok(None) | Err(InstanceFileError::Damaged { .. }) => Instance::NONE,
            Err(failure) => {
                failed_read = Some(failure.to_string());
                Instance::NONE
            }
        };
        let begun = unfinished(&state_dir).map_err(|cause| JournalError::io(&state_dir, "find", cause))?;
        let unfinished = begun.into_iter().map(|(successor, _)| successor).collect();
        let journals = vec![Held::read(dir, Location::Configured)?];
        let mut holding = Self { state_dir, named, lineage, journals, unread: Vec::new(), failed_read, unfinished };
        holding.add_asides(dir);
        // A copy of a whole state directory must leave the original's journal alone.
        if search != Search::OnlyHere {
            holding.search_elsewhere(dir);
        }
        Ok(holding)
    }

    /// Looks where the lineage last saw its journal, unless that journal was found at `dir` or among its asides.
    fn search_elsewhere(&mut self, dir: &Path) {
        let own_journal = self.lineage.lineage().map(|lineage| lineage.journal);
        let is_own = |held: &Held| Some(held.journal.mark().journal) == own_journal;
        if self.journals.iter().any(is_own) {
            return;
        }
        let Some(last_dir) = self.lineage.elsewhere(dir).map(Path::to_owned) else { return };
        match Held::read(&last_dir, Location::Elsewhere) {
            Ok(held) if is_own(&held) => self.journals.push(held),
            Ok(_) => {}
            Err(problem) => self.unread.push(problem),
        }
        self.add_asides(&last_dir);
    }

    fn add_asides(&mut self, dir: &Path) {
        let asides = space::asides(dir).unwrap_or_else(|cause| {
            self.unread.push(JournalError::io(dir, "list", cause));
            Vec::new()
        });
        for aside in asides {
            match Held::read(&aside, Location::Aside) {
                Ok(held) => self.journals.push(held),
                Err(problem) => self.unread.push(problem),
            }
        }
    }

    /// Whether a server has its lock, or one of the journals open.
    #[must_use]
    pub fn is_in_use(&self) -> bool {
        let is_locked = |lock: File| matches!(lock.try_lock_shared(), Err(TryLockError::WouldBlock));
        self.journals.iter().any(|held| held.is_in_use)
            || ordain_keys::regular::open(&self.state_dir.join("lock")).is_ok_and(is_locked)
    }
}

impl<S: Volume> Holding<S> {
    /// What a simulated host holds, on one disk.
    pub fn simulated(
        state_dir: PathBuf,
        named: Instance,
        lineage: LineageFile,
        mut disk: S,
    ) -> Result<Self, JournalError> {
        let asides = disk.asides().map_err(|cause| JournalError::io(disk.path(), "list", cause))?;
        let mut journals = vec![Held::inspect(disk, Location::Configured, false)?];
        for aside in asides {
            journals.push(Held::inspect(aside, Location::Aside, false)?);
        }
        let failed_read = lineage.failed_read().map(str::to_owned);
        Ok(Self { state_dir, named, lineage, journals, unread: Vec::new(), failed_read, unfinished: Vec::new() })
    }
}

impl<S: Storage> Holding<S> {
    /// What could not be read, in words.
    #[must_use]
    pub fn problems(&self) -> Vec<String> {
        self.unread.iter().map(ToString::to_string).chain(self.failed_read.clone()).collect()
    }

    /// The index of the server's own journal: the first, unless the lineage shows that another should be in its place.
    #[must_use]
    pub fn own(&self) -> usize {
        let missed = self.lineage.lineage().filter(|lineage| lineage.misses(self.journals[0].journal.mark()));
        let is_missed = |held: &Held<S>| missed.is_some_and(|lineage| lineage.journal == held.journal.mark().journal);
        self.journals.iter().position(is_missed).unwrap_or(0)
    }

    /// Whether the server has had a journal that is nowhere here.
    #[must_use]
    pub fn lacks_journal(&self) -> bool {
        self.lineage.lineage().is_some_and(|lineage| lineage.misses(self.journals[self.own()].journal.mark()))
    }

    /// The instances that the server belongs to by any of its files. It has left those that only lie aside.
    #[must_use]
    pub fn instances(&self) -> BTreeSet<Instance> {
        let journals = self.journals.iter().filter(|held| held.location != Location::Aside).filter_map(Held::instance);
        let voted = self.lineage.lineage().map(|lineage| lineage.vote.instance);
        let begun = self.unfinished.iter().copied();
        journals.chain(voted).chain(begun).chain([self.named]).filter(|instance| *instance != Instance::NONE).collect()
    }

    /// Whether the server would start with a whole and current vote in this instance.
    #[must_use]
    pub fn has_vote_in(&self, instance: Instance) -> bool {
        let known = Known { is_on: true, has_peers: true, instance, lineage: self.lineage.lineage() };
        let journal = &self.journals[self.own()].journal;
        known.check(journal).is_ok() && journal.mark().vote.is_some_and(|vote| vote.instance == instance)
    }

    /// Whether any file shows that the instance has got past its first state.
    #[must_use]
    pub fn has_seen_begin(&self, instance: Instance) -> bool {
        let voted = self
            .lineage
            .lineage()
            .is_some_and(|lineage| lineage.vote.instance == instance && lineage.vote.epoch.get() > 0);
        voted || self.journals.iter().any(|held| held.has_begun(instance))
    }

    /// Whether the server may have had a vote in this instance. One that has only copied its first state has had none.
    #[must_use]
    pub fn may_have_voted_in(&self, instance: Instance) -> bool {
        let mut journals = self.journals.iter().filter(|held| held.instance() == Some(instance)).peekable();
        // Without a journal of the instance that it belongs to, nothing shows that it has not voted.
        let is_unexplained = self.named == instance && journals.peek().is_none();
        is_unexplained
            || self.lineage.lineage().is_some_and(|lineage| lineage.vote.instance == instance)
            || journals.any(|held| held.journal.mark().vote.is_some() || held.journal.found().damage.is_some())
    }
}
