//! The follower's blocking calls to the servers. Each runs on a thread of its own, so that none stalls the following.
//!
//! **Invariant**: an errand writes nothing but the draft of a backup, which no restore reads.

use std::io::{self, Write};
use std::sync::Arc;

use ordain_client::query::backup::{Incomplete, Pace};
use ordain_client::query::{Reader, Registry};
use ordain_client::{Connector, CursorOptions, QueryError, RegistryError};
use ordain_journal::backup::{BackupError, Header, Writer};
use ordain_protocol::restore::RecoveredState;
use ordain_types::{Instance, ParticipantSeq, ServerSet, mutate};
use ordain_wire::command::BacklogState;
use ordain_wire::records::Lookup;

use super::base::{Base, Need};
use super::folder::Folder;
use super::machine::{Listing, Settings};
use super::report::Stop;
use super::verifier::Subject;
use crate::backup::fetch::{Source, explain};
use crate::notices::Notices;

/// The name of a backup until the follower has accepted it.
pub(super) const DRAFT: &str = "backup.partial";
/// The archive files on the same disk wait for each sync of a draft, so these are kept short.
const SYNC_EVERY: u64 = 4 << 20;

/// The result of an errand.
pub(super) enum Done {
    Listed(Result<Listing, RegistryError>),
    Added(Result<BacklogState, RegistryError>),
    Located(Result<Option<u64>, QueryError>),
    Fetched(Result<Box<(Base, RecoveredState)>, NoBackup>),
    /// Whether it is damaged.
    Verified(Subject, io::Result<bool>),
}

pub(super) enum NoBackup {
    /// Another attempt may succeed.
    NotNow(String),
    Never(Stop),
}

/// All that an errand needs.
#[derive(Clone)]
pub(super) struct Errands {
    pub(super) connector: Connector,
    pub(super) folder: Arc<dyn Folder>,
    pub(super) settings: Settings,
}

impl Errands {
    /// Without an instance, it reads the one that a majority of the servers runs.
    fn reader(&self, instance: Instance) -> Result<Reader, QueryError> {
        Ok(self.connector.reader(self.settings.timeout)?.with_instance(instance))
    }

    pub(super) fn list(&self, instance: Instance) -> Result<Listing, RegistryError> {
        let mut registry = Registry::from(self.reader(instance)?);
        let cursors = registry.cursors_with_votes()?;
        Ok(Listing { instance: registry.instance(), cursors })
    }

    pub(super) fn add(&self, instance: Instance, options: CursorOptions) -> Result<BacklogState, RegistryError> {
        Registry::from(self.reader(instance)?).add_cursor(self.settings.cursor, options)
    }

    /// The lowest order number among these needs. What the servers no longer have, a cursor has acknowledged since the
    /// backup, or it is lost; so the next transaction that they do have stands in for it.
    pub(super) fn locate(&self, instance: Instance, needs: &[Need]) -> Result<Option<u64>, QueryError> {
        let mut reader = self.reader(instance)?;
        let mut orders = Vec::new();
        for &Need { participant, mut seq } in needs {
            let Some(participant) = participant else {
                orders.push(seq);
                continue;
            };
            let mut records = Vec::new();
            loop {
                let page = reader.page(Lookup::Participant(participant, ParticipantSeq::new(seq)), 1, &mut records)?;
                // A page may only say which numbers are gone.
                if !records.is_empty() || page.next <= seq {
                    break;
                }
                seq = page.next;
            }
            orders.extend(records.first().map(|record| record.order.get()));
        }
        Ok(orders.into_iter().min())
    }

    /// Writes, syncs and loads the draft of a backup. The servers are tried in turn, from the one with index `first`.
    pub(super) fn back_up(&self, header: &Header, first: usize) -> Result<Box<(Base, RecoveredState)>, NoBackup> {
        let Settings { timeout, size, .. } = self.settings;
        let servers = ServerSet::all(self.connector.cluster().servers.len());
        let mut problems = Vec::new();
        let mut is_supported = false;
        for server in servers.into_iter().cycle().skip(first % servers.len()).take(servers.len()) {
            // The follower fetches all that the backup's cursors need, so a notice about them would be in error.
            let notices = Notices::IGNORED;
            let source = Source { connector: &self.connector, server, instance: header.instance, timeout, notices };
            let written = match self.write_draft(&source, header, Pace::Gentle) {
                // The load may stay this high, and a standby without new backups would fill up.
                Err(Incomplete::Overtaken) => self.write_draft(&source, header, Pace::Urgent),
                written => written,
            };
            let problem = match written {
                Ok(()) => return self.load_draft(),
                Err(Incomplete::Store(cause)) if cause.kind() == io::ErrorKind::FileTooLarge => {
                    let backup_max = self.settings.backup_max();
                    return Err(NoBackup::Never(Stop::BackupTooLarge { size_bytes: size, backup_max }));
                }
                Err(Incomplete::Store(cause)) => return Err(NoBackup::Never(cause.into())),
                Err(problem) => problem,
            };
            is_supported |= !matches!(problem, Incomplete::Unsupported);
            problems.push(format!("server {server} {}", explain(&problem)));
        }
        Err(if is_supported { NoBackup::NotNow(problems.join("; ")) } else { NoBackup::Never(Stop::Unsupported) })
    }

    fn write_draft(&self, source: &Source<'_>, header: &Header, pace: Pace) -> Result<(), Incomplete> {
        source.catch_up()?;
        self.folder.create(DRAFT)?;
        let sync_every = match pace {
            Pace::Gentle => SYNC_EVERY,
            // A slow sync could take longer than the server keeps the snapshot's oldest records.
            Pace::Urgent => u64::MAX,
        };
        let bytes_max = self.settings.backup_max();
        let draft = Draft { folder: &*self.folder, bytes: 0, synced: 0, sync_every, bytes_max };
        let mut writer = Writer::new(draft, header)?;
        source.fetch(pace, &mut |rows| writer.rows(rows))?;
        writer.finish()?;
        mutate!(SyncBackupFirst => return Ok(()));
        Ok(self.folder.sync(DRAFT)?)
    }

    fn load_draft(&self) -> Result<Box<(Base, RecoveredState)>, NoBackup> {
        let (mut base, recovered) = match Base::load(&*self.folder, DRAFT, self.settings.cursor) {
            Ok(loaded) => loaded,
            Err(BackupError::Io(cause)) => return Err(NoBackup::Never(cause.into())),
            Err(error) => return Err(NoBackup::NotNow(format!("this host cannot load it: {error}"))),
        };
        match self.locate(base.tip.instance, &base.needs) {
            Ok(lowest) => base.locate(lowest),
            Err(error) => return Err(NoBackup::NotNow(format!("what its cursors need cannot be read: {error}"))),
        }
        Ok(Box::new((base, recovered)))
    }
}

/// The file of a backup that is being fetched.
struct Draft<'a> {
    folder: &'a dyn Folder,
    bytes: u64,
    synced: u64,
    sync_every: u64,
    bytes_max: u64,
}

impl Write for Draft<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.bytes += bytes.len() as u64;
        if self.bytes > self.bytes_max {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        self.folder.append(DRAFT, bytes)?;
        if self.bytes - self.synced >= self.sync_every {
            self.flush()?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.synced = self.bytes;
        self.folder.sync(DRAFT)
    }
}
