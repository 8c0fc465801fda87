//! Replaces what a stopped server holds. `restore`, `install-successor` and `new-instance` all do it here.
//!
//! **Invariants.** The server is locked out meanwhile. No instance is given up unless the operator has named it.
//! Journals are moved aside, never deleted. The instance file comes last. Every step before it can be repeated, and
//! until then a server that is to get a successor does not start.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use ordain_journal::{Dir, JournalError, install, move_aside};
use ordain_protocol::restore::Successor;
use ordain_server::config::Config;
use ordain_server::startup::first_start::Marker;
use ordain_server::startup::holding::{
    Holding, Location, leave_mark, moved_path, retired_path, unfinished, unfinished_path,
};
use ordain_server::startup::instance_file::{InstanceFile, InstanceFileError, Remembered};
use ordain_types::{Instance, ServerId};

use crate::error::Error;
use crate::notices::Notices;
use crate::paths::sync_dir;

/// What a server goes on with.
#[derive(Clone, Copy)]
pub enum Next<'a> {
    /// No instance. All its journals are moved aside.
    Nothing,
    /// An instance of which it keeps the journal that it has, if any.
    Instance(Instance),
    /// The same, but another host has its id in that instance, so it must not start.
    Replaced(Instance),
    /// The first state of a successor, in the place of all its journals.
    FirstState(&'a Successor),
}

impl Next<'_> {
    fn instance(self) -> Option<Instance> {
        match self {
            Self::Nothing => None,
            Self::Instance(instance) | Self::Replaced(instance) => Some(instance),
            Self::FirstState(successor) => Some(successor.configuration().instance),
        }
    }

    /// Whether a file of this instance stays in its place.
    fn keeps(self, held: Option<Instance>) -> bool {
        matches!(self, Self::Instance(instance) | Self::Replaced(instance) if held == Some(instance))
    }
}

/// A server that does not run, and its files.
pub struct Stopped<'a> {
    config: &'a Config,
    pub id: ServerId,
    pub holding: Holding,
    /// Why the instance file names nothing, if it is damaged.
    pub damage: Option<InstanceFileError>,
    /// There is none without a state directory, since a command that refuses must not create one.
    file: Option<InstanceFile>,
}

fn lock(config: &Config, id: ServerId) -> Result<InstanceFile, Error> {
    InstanceFile::open(&config.state_dir(id), id, &config.keyring()?).map_err(|error| match error {
        InstanceFileError::Running { .. } => Error::no(format!(
            "{error}. While the server is still running, save its state with `ordain backup FILE --server {id}`"
        )),
        other => other.into(),
    })
}

/// Creates or removes the file that keeps a replaced server from starting. That of a move has served its purpose.
fn update_marks(state_dir: &Path, next: Next<'_>) -> io::Result<()> {
    if matches!(next, Next::Replaced(_)) {
        leave_mark(&retired_path(state_dir))?;
    } else {
        remove_mark(state_dir, &retired_path(state_dir))?;
    }
    remove_mark(state_dir, &moved_path(state_dir))
}

fn remove_mark(state_dir: &Path, path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Ok(()) => sync_dir(state_dir),
        Err(cause) if cause.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(cause) => Err(cause),
    }
}

impl<'a> Stopped<'a> {
    /// Locks a server's state directory, if that exists, reads what it holds, and warns of what is wrong with it.
    /// Fails if the files are another cluster's or another server's.
    pub fn lock(config: &'a Config, id: ServerId, notices: Notices) -> Result<Self, Error> {
        // The marker remembers which state directory the server has used.
        let wrong_dir_warning = Marker::new(config, id).doubt();
        let is_missing =
            config.state_dir(id).symlink_metadata().is_err_and(|cause| cause.kind() == io::ErrorKind::NotFound);
        let file = if is_missing { None } else { Some(lock(config, id)?) };
        let damage = match file.as_ref().map(InstanceFile::read) {
            Some(Err(damaged @ InstanceFileError::Damaged { .. })) => Some(damaged),
            Some(Err(error)) => return Err(error.into()),
            Some(Ok(_)) | None => None,
        };
        let holding = Holding::of(config, id)?;
        for held in holding.journals.iter().filter(|held| held.location != Location::Aside) {
            let dir = held.journal.path();
            if held.is_in_use {
                // A process that was just killed keeps its lock for a moment, and this waits for that.
                Dir::open(&dir)?;
            }
            if let Some(found) = held.journal.found().server.filter(|found| *found != u32::from(id.id())) {
                return Err(JournalError::OtherServer { dir, found, me: id }.into());
            }
        }
        let missing_journal = holding.lacks_journal().then(|| {
            let dir = config.journal_dir(id);
            let last = holding.lineage.elsewhere(&dir).unwrap_or(&dir).display();
            format!("its previous journal is not in {last}; if that disk is unmounted, mount it first")
        });
        for text in wrong_dir_warning.into_iter().chain(missing_journal).chain(holding.problems()) {
            notices.warn(format_args!("server {id}: {text}"));
        }
        Ok(Self { config, id, holding, damage, file })
    }

    /// The instances that it belongs to, and that are not among those `known` to the operator.
    #[must_use]
    pub fn unconfirmed(&self, known: &[Instance]) -> Vec<Instance> {
        self.holding.instances().into_iter().filter(|held| !known.contains(held)).collect()
    }

    /// Moves aside the journals that `next` does not keep, and writes the first state if `next` has one.
    /// Returns the instance of each journal that it has moved aside, and where that is now. The server belongs to
    /// `next` only after [`Self::commit`].
    pub fn replace(&mut self, next: Next<'_>) -> Result<Vec<(Option<Instance>, PathBuf)>, Error> {
        if self.file.is_none() {
            self.file = Some(lock(self.config, self.id)?);
        }
        let dir = &self.holding.state_dir;
        let failed = |cause| Error::file("state_dir", dir, cause);
        if let Some(instance) = next.instance() {
            // While this file exists, the server does not start.
            leave_mark(&unfinished_path(dir, instance)).map_err(failed)?;
        }
        update_marks(dir, next).map_err(failed)?;
        let mut moved = Vec::new();
        let lineage = &self.holding.lineage;
        for held in self.holding.journals.iter().filter(|held| held.location != Location::Aside) {
            let path = held.journal.path();
            if next.keeps(held.instance()) {
                // The command that wrote it may have been killed before its sync.
                let synced = File::open(&path).and_then(|dir| Ok(nix::unistd::syncfs(dir)?));
                synced.map_err(|cause| JournalError::io(&path, "sync", cause))?;
            } else if let Some(aside) = move_aside(&mut Dir::open(&path)?)? {
                moved.push((held.instance(), aside));
            }
        }
        if !next.keeps(lineage.lineage().map(|lineage| lineage.vote.instance)) {
            lineage.remove().map_err(|cause| Error::file("state_dir", lineage.path(), cause))?;
        }
        if let Next::FirstState(first) = next {
            let dir = Dir::open(&self.config.journal_dir(self.id))?;
            install(first, dir, self.id, &mut fastrand::Rng::with_seed(ordain_client::seed()))?;
        }
        Ok(moved)
    }

    /// Writes the instance file and the marker, and lets the server start.
    pub fn commit(self, next: &Remembered) -> Result<Marker, Error> {
        let file = match self.file {
            Some(file) => file,
            None => lock(self.config, self.id)?,
        };
        file.write(next)?;
        // A successor's own file may still be needed for the other servers of this host.
        let state_dir = &self.holding.state_dir;
        for (instance, path) in unfinished(state_dir).map_err(|cause| Error::file("state_dir", state_dir, cause))? {
            // `replace` has created an empty file, to keep this server from starting until now.
            let is_placeholder = || path.metadata().is_ok_and(|metadata| metadata.len() == 0);
            let is_given_up = instance != next.instance;
            if is_given_up || is_placeholder() {
                fs::remove_file(&path).map_err(|cause| Error::file("state_dir", &path, cause))?;
            }
        }
        let marker = Marker::new(self.config, self.id);
        // This writes the marker file, by which a later start notices that the state directory's disk is missing.
        marker.leave();
        Ok(marker)
    }
}
