//! Gives a server of this host the first state of a successor.
//!
//! **Invariants.** The server is locked out meanwhile. Its journal is moved aside, never deleted. The instance file comes
//! last: until then the server does not take the new journal for its parent's, and the step can be repeated.

use ordain_journal::{Dir, install, move_aside};
use ordain_protocol::restore::Successor;
use ordain_server::config::Config;
use ordain_server::startup::first_start::Marker;
use ordain_server::startup::instance_file::{InstanceFile, InstanceFileError, Remembered};
use ordain_server::startup::lineage_file::LineageFile;
use ordain_types::{Instance, ServerId};

use crate::Error;
use crate::new_instance::journal_error;

/// The files of a server that does not run.
pub(super) struct Stopped {
    pub(super) id: ServerId,
    /// The instance that it belongs to.
    pub(super) held: Instance,
    file: InstanceFile,
    journal: Dir,
}

impl Stopped {
    pub(super) fn lock(config: &Config, id: ServerId) -> Result<Self, Error> {
        let file = InstanceFile::open(&config.state_dir(id), id, &config.keyring()?)?;
        let held = match file.read() {
            Err(InstanceFileError::Damaged { .. }) => Instance::NONE,
            read => read?.instance,
        };
        Ok(Self { id, held, file, journal: Dir::open(&config.journal_dir(id)).map_err(journal_error)? })
    }

    /// Makes it a server of `instance`, with this first state or with none. Returns where its journal is now, in words.
    pub(super) fn bind(
        mut self,
        config: &Config,
        instance: Instance,
        first: Option<&Successor>,
    ) -> Result<String, Error> {
        let aside = match first {
            Some(first) => install(first, self.journal, self.id, &mut fastrand::Rng::with_seed(ordain_client::seed())),
            None => move_aside(&mut self.journal),
        };
        let aside = aside.map_err(journal_error)?;
        let lineage = LineageFile::read(&config.state_dir(self.id), self.id);
        lineage.remove().map_err(|cause| Error::file("state_dir", lineage.path(), &cause))?;
        self.file.write(&Remembered { instance, vacant: 0 })?;
        Marker::new(config, self.id, &config.keyring()?).leave();
        Ok(aside.map(|to| format!("; its old journal is in {}", to.display())).unwrap_or_default())
    }
}
