//! The follower's blocking calls to the servers. Each runs on a thread of its own, so that none stalls the following.
//!
//! **Invariant**: a task writes nothing but the draft of a backup, which no restore reads.

use std::io::{self, Write};
use std::sync::Arc;

use ordain_client::query::backup::{Incomplete, Pace};
use ordain_client::query::{Reader, Registry};
use ordain_client::{Connector, CursorOptions, QueryError, RegistryError, Subscription, SubscriptionError};
use ordain_journal::backup::{BackupError, Header, Writer};
use ordain_protocol::restore::RecoveredState;
use ordain_types::{Instance, ParticipantSeq, ServerId, ServerSet, Span, mutate};
use ordain_wire::command::BacklogState;
use ordain_wire::records::Lookup;

use super::base::{Base, Doubt, Need, Tip};
use super::folder::Folder;
use super::machine::{Listing, Scope, Settings};
use super::report::Stop;
use super::verifier::Subject;
use crate::backup::fetch::{Source, explain};

/// The name of a backup until the follower has accepted it.
pub(super) const DRAFT: &str = "backup.partial";
/// The archive files on the same disk wait for each sync of a draft, so these are kept short.
const SYNC_EVERY: u64 = 4 << 20;
/// How often a check of the history looks whether a server has said that nothing follows.
const CONFIRM_WAIT: Span = Span::millis(5);

/// The result of a task.
pub(super) enum Done {
    Listed(Result<Listing, RegistryError>),
    Added(Result<BacklogState, RegistryError>),
    /// The cursor does not count as added, since the servers may have another history.
    Unconfirmed(Doubt),
    Located(Result<Option<u64>, String>),
    Fetched(Result<Box<(Base, RecoveredState)>, NoBackup>),
    /// Whether it is damaged.
    Verified(Subject, io::Result<bool>),
}

pub(super) enum NoBackup {
    /// Another attempt may succeed.
    NotNow(String),
    Never(Stop),
}

/// All that a task needs.
#[derive(Clone)]
pub(super) struct TaskContext {
    pub(super) connector: Connector,
    pub(super) folder: Arc<dyn Folder>,
    pub(super) settings: Settings,
}

impl TaskContext {
    /// Without an instance, it reads the one that a majority of the servers runs.
    fn reader(&self, instance: Instance) -> Result<Reader, QueryError> {
        Ok(self.connector.reader(self.settings.timeout)?.with_instance(instance))
    }

    /// Lists the cursors. `tip` is the directory's newest transaction, if it has any.
    pub(super) fn list(&self, tip: Option<Tip>, scope: Scope) -> Result<Listing, RegistryError> {
        let mut registry = Registry::from(self.reader(tip.map_or(Instance::NONE, |tip| tip.instance))?);
        let cursors = match scope {
            Scope::Own => Vec::from_iter(registry.cursor(self.settings.cursor)?),
            Scope::All => registry.cursors_with_votes()?,
        };
        // Only the follower's own cursor yields a lag. The check comes second, so that it covers a rollback between
        // them.
        let has_own = cursors.iter().any(|state| state.cursor == self.settings.cursor);
        let doubt = tip.filter(|_| has_own).and_then(|tip| self.confirm(tip).err());
        Ok(Listing { instance: registry.instance(), scope, cursors, doubt })
    }

    /// R-STANDBY-CONFIRM: each attempt lies between two checks of the history, since the request has only a bare
    /// number.
    pub(super) fn add(&self, tip: Tip, options: CursorOptions) -> Done {
        self.add_between_checks(tip, options).map_or_else(Done::Unconfirmed, Done::Added)
    }

    fn add_between_checks(
        &self,
        tip: Tip,
        options: CursorOptions,
    ) -> Result<Result<BacklogState, RegistryError>, Doubt> {
        let Settings { cursor, timeout, retry_pause, .. } = self.settings;
        // An attempt should give up sooner than a first site can be rolled back. Only a slow path gets more time.
        let mut attempt_timeout = retry_pause.min(timeout);
        let mut confirmed_by = self.confirm(tip)?;
        loop {
            let server = confirmed_by.ok_or(Doubt::Silence)?;
            let source = Source { timeout: attempt_timeout, ..self.source(server, tip.instance) };
            let reader = source.reader().map_err(RegistryError::from);
            let added = reader.and_then(|reader| Registry::from(reader).add_cursor(cursor, options));
            confirmed_by = self.confirm_or_withdraw(tip)?;
            let is_late =
                matches!(added, Err(RegistryError::Undecided | RegistryError::Query(QueryError::Unreachable)));
            if !is_late || attempt_timeout >= timeout {
                return Ok(added);
            }
            attempt_timeout = Span::new(attempt_timeout.get().saturating_mul(2)).min(timeout);
        }
    }

    /// The check after an attempt, which may have reached another history.
    fn confirm_or_withdraw(&self, tip: Tip) -> Result<Option<ServerId>, Doubt> {
        let confirmed = self.confirm(tip);
        if matches!(confirmed, Err(Doubt::Lost)) {
            // If this fails, the message with which the follower stops tells the operator to remove the cursor.
            drop(self.withdraw(tip));
        }
        confirmed
    }

    /// Removes the cursor if it stands at a transaction that the servers have lost.
    fn withdraw(&self, lost: Tip) -> Result<(), RegistryError> {
        let own = self.settings.cursor;
        let mut registry = Registry::from(self.reader(lost.instance)?);
        if registry.cursor(own)?.is_some_and(|state| state.acked.get() == lost.order) {
            registry.remove_cursor(own)?;
        }
        Ok(())
    }

    /// R-STANDBY-CONFIRM: fails unless the servers accept the landmark of `tip` now. Returns the server that has, if it
    /// is known. The subscription is a new one, because the follower's own may not have heard of a rollback yet.
    fn confirm(&self, tip: Tip) -> Result<Option<ServerId>, Doubt> {
        let mut subscription = self.connector.subscribe_at(self.settings.cursor, tip.bookmark())?;
        let confirmed = await_acceptance(&mut subscription, self.settings.timeout);
        let server = subscription.server();
        let running = subscription.position().instance;
        subscription.abandon();
        confirmed?;
        if running == tip.instance { Ok(server) } else { Err(Doubt::Restored) }
    }

    /// R-STANDBY-KEEP: the lowest order number among these needs.
    pub(super) fn locate(&self, instance: Instance, needs: &[Need]) -> Result<Option<u64>, String> {
        let first_answer = self.reader(instance).and_then(|reader| find_lowest(reader, needs));
        match first_answer.map_err(|error| error.to_string())? {
            LowestOrder::Exact(lowest) => Ok(lowest),
            LowestOrder::Gone(_) | LowestOrder::Unknown => {
                mutate!(LocateAtMajority => return Ok(None));
                self.locate_at_majority(instance, needs)
            }
        }
    }

    /// One server may be behind, or have a shorter archive than the others. So each is asked behind a barrier.
    fn locate_at_majority(&self, instance: Instance, needs: &[Need]) -> Result<Option<u64>, String> {
        let servers = ServerSet::all(self.connector.cluster().servers.len());
        let mut stand_ins = Vec::new();
        let mut problems = Vec::new();
        for server in servers {
            let source = self.source(server, instance);
            match source.catch_up().and_then(|()| find_lowest(source.reader()?, needs)) {
                Ok(LowestOrder::Exact(lowest)) => return Ok(lowest),
                Ok(LowestOrder::Gone(lowest)) => stand_ins.push(lowest),
                Ok(LowestOrder::Unknown) => problems.push(format!("server {server} now has a different sequence")),
                Err(error) => problems.push(format!("server {server}: {error}")),
            }
        }
        let is_majority = stand_ins.len() > servers.len() / 2;
        if is_majority { Ok(stand_ins.into_iter().flatten().min()) } else { Err(problems.join("; ")) }
    }

    fn source(&self, server: ServerId, instance: Instance) -> Source<'_> {
        Source { connector: &self.connector, server, instance, timeout: self.settings.timeout }
    }

    /// Writes, syncs and loads the draft of a backup. The servers are tried in turn, from the one with index `first`.
    pub(super) fn back_up(&self, header: &Header, first: usize) -> Result<Box<(Base, RecoveredState)>, NoBackup> {
        let size = self.settings.size;
        let servers = ServerSet::all(self.connector.cluster().servers.len());
        let mut problems = Vec::new();
        for server in servers.into_iter().cycle().skip(first % servers.len()).take(servers.len()) {
            let source = self.source(server, header.instance);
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
            problems.push(format!("server {server} {}", explain(&problem)));
        }
        Err(NoBackup::NotNow(problems.join("; ")))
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
            Err(error) => return Err(NoBackup::NotNow(format!("this host cannot load the backup: {error}"))),
        };
        match self.locate(base.tip.instance, &base.needs) {
            Ok(lowest) => base.locate(lowest),
            Err(error) => {
                return Err(NoBackup::NotNow(format!(
                    "cannot read the transactions that the backup's registered readers still need: {error}"
                )));
            }
        }
        Ok(Box::new((base, recovered)))
    }
}

/// Waits for a reply that a server gives only after it has checked the subscription's landmark.
fn await_acceptance(subscription: &mut Subscription, timeout: Span) -> Result<(), Doubt> {
    // The waits are counted, so that a time in which this process was stopped is not taken for the servers' silence.
    for _ in 0..timeout.get().div_ceil(CONFIRM_WAIT.get()) {
        match subscription.next_batch(1, CONFIRM_WAIT) {
            Ok(batch) if batch.is_empty() && !subscription.is_at_end() => {}
            // The follower may have acknowledged the next transaction meanwhile, and so have freed it.
            Ok(_) | Err(SubscriptionError::Gone { .. }) => return Ok(()),
            Err(error) => return Err(error.into()),
        }
    }
    Err(Doubt::Silence)
}

/// What a server says about the lowest order number among some needs.
enum LowestOrder {
    Exact(Option<u64>),
    /// It no longer has a transaction. A cursor has acknowledged that since the backup, or it is lost; so the next one
    /// that the server does have stands in for it.
    Gone(Option<u64>),
    /// A transaction is not in its sequence. The server is behind, or was rolled back, or the participant was removed.
    Unknown,
}

fn find_lowest(mut reader: Reader, needs: &[Need]) -> Result<LowestOrder, QueryError> {
    let mut orders = Vec::new();
    let mut is_any_gone = false;
    // The needs whose order numbers are not known yet, each with the number in its sequence to ask for next.
    let mut open = Vec::new();
    for need in needs {
        match need.participant {
            Some(participant) => open.push((need, participant, need.seq)),
            None => orders.push(need.seq),
        }
    }
    while !open.is_empty() {
        let lookups: Vec<_> =
            open.iter().map(|(_, id, seq)| Lookup::Participant(*id, ParticipantSeq::new(*seq))).collect();
        let firsts = reader.firsts(&lookups)?;
        for ((need, participant, seq), (page, record)) in std::mem::take(&mut open).into_iter().zip(firsts) {
            if record.is_none() && page.next > seq {
                // This page only says which numbers are gone.
                open.push((need, participant, page.next));
            } else if page.from.max(seq) > need.seq {
                is_any_gone = true;
                orders.extend(record.map(|record| record.order.get()));
            } else if let Some(needed) = record.filter(|record| record.ts <= need.as_of) {
                orders.push(needed.order.get());
            } else {
                return Ok(LowestOrder::Unknown);
            }
        }
    }
    let lowest = orders.into_iter().min();
    Ok(if is_any_gone { LowestOrder::Gone(lowest) } else { LowestOrder::Exact(lowest) })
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
