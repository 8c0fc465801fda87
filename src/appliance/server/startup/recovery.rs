//! Reads the journal at the start, says what was found, and starts the thread that goes on with it.
//!
//! The *lineage* is a file in the state directory that says which journal this server had. It exposes a journal that is
//! missing or an old copy.
//!
//! **Why also with the journal off.** A clean stop leaves a journal that holds one checkpoint.
//! **Not here**: which journal may be used (`journal::start`), replaying records (`protocol`), writing at a stop
//! (`journal_watch::save`).
use std::io;
use std::path::{Path, PathBuf};

use nix::unistd::{AccessFlags, access};
use ordain_disk::is_media_error;
use ordain_engine::waker::Sleeper;
use ordain_engine::{affinity, huge_pages};
use ordain_journal::thread::{self, Job};
use ordain_journal::{
    self as journal, Dir, Found, Journal, JournalError, Known, Progress, Space, Start, free_bytes, space,
};
use ordain_os::clock;
use ordain_protocol::journal::Options;
use ordain_protocol::journal::record::Record;
use ordain_protocol::replica::recovery::Recovered;
use ordain_protocol::replica::{Replica, Settings};
use ordain_stats::findings::Finding;
use ordain_stats::metrics::Ended;
use ordain_types::{Instance, LocalTime, Span};
use tracing::info;

use super::first_start::Marker;
use super::holding::{check_is_finished, check_is_not_retired};
use super::retry::is_shortage;
use super::sizing::Plan;
use super::{StartError, seed};
use crate::host::lineage_file::LineageFile;
use crate::host::memory_check;
use crate::order::Waiter;
use crate::order::journal::Started;
use crate::order::spare_ledger::LedgerBuilder;
use crate::reporting::stats_file::StatsFile;
use crate::reporting::systemd;

/// A recovery that takes longer reports its progress, and then again at the second interval.
const PROGRESS_AFTER: Span = Span::secs(1);
const PROGRESS_EVERY: Span = Span::secs(5);
/// So many records are replayed between two looks at the time and the signals.
const RECORDS_UNWATCHED: u64 = 256;

/// Creates the replica, recovers its state, and starts the journal's thread, which wakes `order`. `objection` is why it
/// must not help to form an instance.
pub(super) fn start(
    plan: &Plan<'_>,
    settings: &mut Settings,
    objection: Option<Finding>,
    stats: &mut StatsFile,
    sleepers: &[Sleeper],
) -> Result<Started, StartError> {
    // The server must not start if the install of a successor instance was interrupted.
    check_is_finished(&plan.config.state_dir(plan.id), settings.remembered)?;
    check_is_not_retired(&plan.config.state_dir(plan.id))?;
    let loaded = Recovery::new(plan).load(settings, stats, &mut fastrand::Rng::with_seed(seed()?));
    let (mut started, journal_job) = match loaded {
        Ok(loaded) => loaded,
        Err(_) if (plan.is_stopped)() => return Err(StartError::Stopped),
        Err(problem) => {
            // The stats file lets `ordain status` say why this server does not run. If it fails, the log still does.
            stats.block().disk_finding.set(finding(&problem).unwrap_or(Finding::JournalUnusable) as u64);
            let _ = stats.publish(&plan.labels(&[]));
            // `Drained` says only that no request was left unanswered, and this server has taken none.
            stats.ended(Ended::Drained);
            return Err(refusal(&problem));
        }
    };
    if let Some(objection) = objection
        && settings.remembered == Instance::NONE
    {
        started.replica.forbid_bootstrap();
        stats.block().disk_finding.set(objection as u64);
        stats.warn("no_state", &objection_message(plan, objection));
    }
    let order_waker = sleepers[plan.order_worker()].waker();
    // A worker may spin at real-time priority, and every vote waits for this thread.
    let pinned: Vec<usize> = plan.map.threads().filter_map(|worker| worker.cpu).collect();
    if let Some(job) = journal_job {
        // It wakes several times for each sync, and must not wait each time until a busy thread's slice has ended.
        let spawn = || thread::spawn(job, plan.journal_ring(), affinity::shorten_slice, move || order_waker.wake());
        let link = affinity::spawn_avoiding(&pinned, spawn);
        started.link = Some(link.map_err(|cause| StartError::System { what: "the journal's thread", cause })?);
    }
    if settings.servers > 1 {
        let builder = affinity::spawn_avoiding(&pinned, LedgerBuilder::spawn);
        started.builder = Some(builder.map_err(|cause| StartError::System { what: "the thread for memory", cause })?);
    }
    Ok(started)
}

/// What a start would warn of, or why it would fail. Changes nothing, and works while the server runs.
pub(super) fn preflight(plan: &Plan<'_>, settings: &Settings) -> Result<Vec<String>, StartError> {
    check_is_finished(&plan.config.state_dir(plan.id), settings.remembered)?;
    check_is_not_retired(&plan.config.state_dir(plan.id))?;
    let mut recovery = Recovery::new(plan);
    let mut warnings = Vec::new();
    if let Some(objection) = Marker::new(plan.config, plan.id).objection()
        && settings.remembered == Instance::NONE
    {
        warnings.push(objection_message(plan, objection));
    }
    match recovery.dry_run(settings, &mut warnings) {
        Err(problem) if plan.journal().on => return Err(refusal(&problem)),
        // With the journal off the process would run, but without its saved state, and it could never join.
        Err(problem @ JournalError::Servers { .. }) => return Err(refusal(&problem)),
        Err(problem) => warnings.push(problem.to_string()),
        Ok(()) => {}
    }
    Ok(warnings)
}

fn objection_message(plan: &Plan<'_>, objection: Finding) -> String {
    let dir = plan.config.state_dir(plan.id);
    let what = objection.what();
    let fix = objection.fix();
    let outlook = match plan.config.servers().len() {
        1 => "The server will not start a new order, because that could reuse order numbers",
        _ => {
            "The server can join a running cluster, but will not form a new one, because a new cluster could reuse \
             order numbers"
        }
    };
    format!("{}: this server found {what}. {outlook}. What to do: {fix}", dir.display())
}

fn finding(problem: &JournalError) -> Option<Finding> {
    match problem {
        JournalError::Missing { .. } => Some(Finding::JournalMissing),
        JournalError::Outdated { .. } => Some(Finding::JournalOutdated),
        JournalError::Damaged { .. } => Some(Finding::JournalDamaged),
        JournalError::OtherServer { .. } | JournalError::OtherInstance { is_unused: false, .. } => {
            Some(Finding::JournalForeign)
        }
        _ => None,
    }
}

/// The error of a server that does not start because of its journal.
fn refusal(problem: &JournalError) -> StartError {
    let fix = finding(problem).map_or("", Finding::fix);
    let text = match problem {
        JournalError::Damaged { .. } | JournalError::Outdated { .. } => format!(
            "{problem}. The server will not start, because it could assign an order number twice, and no other server \
             has a copy of the data. To fix this, {fix}. If that is not possible, restore the surviving data (see \
             `ordain restore --help`). Alternatively, start over with `ordain new-instance`, which does not delete the \
             journal's files"
        ),
        JournalError::OtherInstance { .. } => {
            format!("{problem}: {fix}. To discard this journal instead, move its `segments` directory elsewhere")
        }
        JournalError::NoRoom { dir, .. } if space::aside_bytes(dir) > 0 => format!(
            "{problem}. Old journals that were moved aside use {} MiB in {}/aside-*; move them to another disk, or \
             delete them",
            space::aside_bytes(dir).div_ceil(1 << 20),
            dir.display()
        ),
        _ => problem.to_string(),
    };
    let cause = match problem {
        JournalError::Io { cause, .. } | JournalError::UnreadLineage { cause, .. } => Some(cause),
        _ => None,
    };
    let may_pass = cause.is_some_and(|cause| is_shortage(cause) || is_media_error(cause));
    let has_kind = |kind| cause.is_some_and(|cause| cause.kind() == kind);
    let is_short = matches!(problem, JournalError::NoMemory { .. } | JournalError::NoRoom { .. });
    StartError::Journal {
        text,
        // Files vanish when a disk is mounted or cleaned during the start.
        is_transient: is_short || may_pass || has_kind(io::ErrorKind::NotFound),
        is_denied: has_kind(io::ErrorKind::PermissionDenied),
    }
}

struct Recovery<'a> {
    plan: &'a Plan<'a>,
    dir: PathBuf,
    lineage: LineageFile,
    since: LocalTime,
    /// When progress was last reported.
    reported: Option<LocalTime>,
}

impl<'a> Recovery<'a> {
    fn new(plan: &'a Plan<'a>) -> Self {
        let lineage = LineageFile::read(&plan.config.state_dir(plan.id), plan.id);
        Self { plan, dir: plan.config.journal_dir(plan.id), lineage, since: clock::monotonic(), reported: None }
    }

    /// Without its lineage, the server could take an old copy of its journal for the current one.
    fn read_lineage(&mut self) -> Result<(), JournalError> {
        self.lineage
            .ensure_read()
            .map_err(|cause| JournalError::UnreadLineage { path: self.lineage.path().into(), cause })
    }

    fn known(&self, settings: &Settings) -> Known {
        let is_on = self.plan.journal().on;
        let has_peers = settings.servers > 1;
        Known { is_on, has_peers, instance: settings.remembered, lineage: self.lineage.lineage() }
    }

    fn replica(&self, settings: &Settings) -> Replica<Waiter> {
        let mut replica = Replica::new(settings.clone());
        let journal = self.plan.journal();
        replica.reserve_data(self.plan.data_limits());
        replica.allow_data(self.plan.config.settings().write.data_max);
        replica.set_journal(Options { is_on: journal.on, checkpoint_bytes: journal.size, patience: journal.patience });
        replica
    }

    /// Reads the journal into a new replica, and sets `settings.remembered` to the instance that the server goes on
    /// with. Also returns the work for the journal's thread.
    fn load(
        mut self,
        settings: &mut Settings,
        stats: &mut StatsFile,
        rng: &mut fastrand::Rng,
    ) -> Result<(Started, Option<Job<Dir>>), JournalError> {
        let lineage_read = self.read_lineage();
        let known = self.known(settings);
        let progress = Progress::default();
        // An unread lineage counts as a journal that cannot be opened. `journal::start` decides whether a problem ends
        // the start, or the server goes on without its state.
        let opened = lineage_read.and_then(|()| self.open_journal(&progress));
        let Start { journal, state, instance, problem, aside } = journal::start(&known, opened, |journal| {
            let mut replica = self.replica(settings);
            let recovered = self.replay(journal, &mut replica)?;
            self.log_recovered(journal.found(), &recovered, &replica);
            Ok((replica, Some(recovered)))
        })?;
        // A stop interrupts the reading, and that must not be reported as a problem of the journal.
        self.unless_stopped()?;
        if let Some(problem) = problem {
            self.report(&problem, aside.as_deref(), stats);
        }
        // If no state was recovered, the server begins with an empty replica.
        let (mut replica, recovered) = state.unwrap_or_else(|| (self.replica(settings), None));
        replica.remember(instance);
        settings.remembered = instance;
        // How far the journal reached when it was read, before this process writes to it.
        let read = journal.as_ref().map(Journal::mark).unwrap_or_default();
        let job = match journal {
            Some(mut journal) if known.is_on => {
                let space = self.reserve_space(&mut journal, settings, stats);
                replica.set_checkpoint_room(space.checkpoint_room(self.plan.journal().size));
                Some(Job::Write(Box::new(journal.into_writer(space, rng)?)))
            }
            // The journal is off, so the saved state will be out of date as soon as this server votes.
            Some(journal) => Some(Job::Discard(journal.into_storage())),
            None => None,
        };
        if known.is_on && recovered.is_none() {
            info!("journal in {}: no saved state yet", self.dir.display());
        }
        let is_in_memory = known.is_on && space::is_in_memory(&self.dir);
        let lineage = self.lineage;
        // `start` fills in `link` and `builder` when it spawns their threads.
        Ok((Started { replica, recovered, link: None, builder: None, is_in_memory, read, lineage, progress }, job))
    }

    /// Checks a journal that no server uses. A problem that would not end the start becomes a warning.
    fn inspect(&self, dir: Dir, known: &Known, warnings: &mut Vec<String>) -> Result<Found, JournalError> {
        let journal = Journal::open(dir, self.plan.id, |_, _| {})?;
        let problem = match known.check(&journal) {
            Err(problem) if !known.moves_aside(&problem) => return Err(problem),
            Err(problem) => Some(problem),
            Ok(()) => known.missing(&journal).map(|_| JournalError::Missing { dir: self.dir.clone() }),
        };
        // A start replays only a journal without a problem, and notices its number of servers then.
        let configured = self.plan.config.servers().len();
        if problem.is_none()
            && let Some(found) = journal.found().checkpoint.and_then(|contents| contents.servers)
            && found != configured
        {
            return Err(JournalError::Servers { dir: self.dir.clone(), found, configured });
        }
        warnings.extend(problem.map(|problem| self.message(&problem, None)));
        Ok(*journal.found())
    }

    /// Reserves disk space for the journal's existing files, and returns the space that its writer is to reserve.
    fn reserve_space(&self, journal: &mut Journal<Dir>, settings: &Settings, stats: &mut StatsFile) -> Space {
        if let Err(cause) = journal.storage().reserve() {
            stats.warn("journal_unreserved", &self.unreserved(&format!("its files are sparse ({cause})")));
        }
        self.space(journal.found(), settings, &mut |key, text| stats.warn(key, &text))
    }

    /// Opens and checks the journal, for as long as the server is not told to stop.
    fn open_journal(&mut self, progress: &Progress) -> Result<Journal<Dir>, JournalError> {
        let dir = Dir::open(&self.dir)?;
        Journal::open_while(dir.reporting(progress.clone()), self.plan.id, |done, most| {
            self.report_progress(|| format!("checked {} of at most {} MiB", done >> 20, most >> 20));
            !(self.plan.is_stopped)()
        })
    }

    /// Says what the journal held, and which instance that continues, if any.
    fn log_recovered(&self, found: &Found, recovered: &Recovered, replica: &Replica<Waiter>) {
        info!("{}", found_message(&self.dir, found, recovered, clock::monotonic().since(self.since)));
        if let Some(cut) = replica.ledger().ancestry().parent() {
            let loss = if cut.is_lossless {
                "nothing was lost"
            } else {
                "any later transactions of the original cluster are lost"
            };
            info!(
                "this cluster was created by a restore: instance {} continues {} after number {}; {loss}",
                recovered.instance, cut.parent, cut.order
            );
        }
    }

    /// Like `load`, as far as that goes without writing or replaying.
    fn dry_run(&mut self, settings: &Settings, warnings: &mut Vec<String>) -> Result<(), JournalError> {
        self.read_lineage()?;
        let known = self.known(settings);
        let (dir, is_in_use) = Dir::open_read_only(&self.dir)?;
        access(space::nearest(&self.dir), AccessFlags::W_OK)
            .map_err(|cause| JournalError::io(&self.dir, "write", cause.into()))?;
        // A running server has checked its journal, and changes it while it is read.
        let found = if is_in_use {
            // The checkpoint is a placeholder. `space` asks only whether there is one, as the sign that the journal
            // holds an order.
            Found { allocated_bytes: dir.bytes(), checkpoint: Some(Default::default()), ..Found::default() }
        } else {
            self.inspect(dir, &known, warnings)?
        };
        if !known.is_on {
            // A journal that is switched off needs no disk space.
            return Ok(());
        }
        let needed = self.space(&found, settings, &mut |_, text| warnings.push(text)).missing(found.allocated_bytes);
        let free = free_bytes(&self.dir).unwrap_or(u64::MAX);
        if needed > free { Err(JournalError::NoRoom { dir: self.dir.clone(), needed, free }) } else { Ok(()) }
    }

    /// Says why this server starts without its state.
    fn report(&self, problem: &JournalError, aside: Option<&Path>, stats: &mut StatsFile) {
        let text = self.message(problem, aside);
        let finding = finding(problem);
        stats.block().disk_finding.set(finding.map_or(0, |finding| finding as u64));
        match finding {
            Some(Finding::JournalMissing) => stats.error("journal_missing", &text),
            Some(Finding::JournalOutdated) => stats.error("journal_outdated", &text),
            Some(Finding::JournalDamaged) => stats.error("journal_damaged", &text),
            _ if aside.is_some() => stats.warn("journal_moved", &text),
            _ => stats.error("journal_unused", &text),
        }
    }

    /// The log message for a start without the journal's state. `aside` is where the journal was moved to, if it was.
    fn message(&self, problem: &JournalError, aside: Option<&Path>) -> String {
        let mut text = problem.to_string();
        if let Some(dir) = self.lineage.elsewhere(&self.dir) {
            text += &format!(" (journal.dir was {})", dir.display());
        }
        if let Some(aside) = aside {
            text += &format!(
                ". The rejected journal was moved to {}; keep that directory until the cluster is ordering again, and \
                 then delete it",
                aside.display()
            );
        }
        text += match self.plan.config.servers().len() {
            1 => ". This server cannot resume ordering without its saved state",
            _ => {
                ". This server is starting without its saved state, and will rejoin if the other servers still have \
                 the cluster's state"
            }
        };
        if let Some(finding) = finding(problem) {
            text += &format!(". To get the saved state back, {}", finding.fix());
        }
        text
    }

    fn unreserved(&self, why: &str) -> String {
        format!(
            "disk space for the journal in {} is not reserved, because {why}. The journal will fail if the disk fills \
             up. Keep other writers off that disk, or put journal.dir on an ext4 or XFS file system with enough free \
             space",
            self.dir.display()
        )
    }

    /// The disk space to reserve. A checkpoint is smaller than the tables that it is made of. A journal that holds an
    /// order goes on without the reserve for data if the disk lacks it: the order may never have any.
    fn space(&self, found: &Found, settings: &Settings, warn: &mut dyn FnMut(&str, String)) -> Space {
        let dir = self.dir.display();
        if space::is_in_memory(&self.dir) {
            let text = format!(
                "the journal in {dir} is on an in-memory file system, so it will not survive a power cut; set \
                 journal.dir to a directory on a disk"
            );
            warn("journal_in_memory", text);
        }
        if let Some(name) = space::copy_on_write(&self.dir) {
            warn("journal_unreserved", self.unreserved(&format!("{name} is a copy-on-write file system")));
        }
        let with_data = |data: usize| Space::new(self.plan.journal().size, (settings.limits.bytes() + data) as u64);
        let whole = with_data(self.plan.checkpoint_data_bytes());
        let shortfall = whole.missing(found.allocated_bytes).saturating_sub(free_bytes(&self.dir).unwrap_or(u64::MAX));
        if shortfall == 0 || found.checkpoint.is_none() {
            return whole;
        }
        let text = format!(
            "the journal in {dir} may run out of disk space. The journal periodically saves the payloads that the \
             server holds in memory, and the disk is up to {} MiB too small for them. Free up disk space, or lower \
             ledger.retain_data and ledger.backlog",
            shortfall.div_ceil(1 << 20)
        );
        warn("journal_unreserved", text);
        let without_data = with_data(0);
        Space { reserved: without_data.reserved.max(found.allocated_bytes), ..without_data }
    }

    /// Replays the journal's records into `replica`. Fails if the server is told to stop meanwhile.
    fn replay(&mut self, journal: &mut Journal<Dir>, replica: &mut Replica<Waiter>) -> Result<Recovered, JournalError> {
        // The tables are filled much faster once they are in huge pages. A later call reports how that went.
        let _ = huge_pages::advise();
        let records_max = journal.found().records;
        let mut failure = None;
        let read = |visit: &mut dyn FnMut(Record<'_>) -> bool| {
            let mut replayed = 0_u64;
            let result = journal.read(&mut |record| {
                replayed += 1;
                if replayed.is_multiple_of(RECORDS_UNWATCHED) {
                    self.report_progress(|| format!("replayed {replayed} of at most {records_max} records"));
                    if (self.plan.is_stopped)() {
                        return false;
                    }
                }
                visit(record)
            });
            // This closure cannot return an error, so the first one is kept for afterwards.
            if failure.is_none() {
                failure = result.err();
            }
        };
        let recovered = replica.recover(clock::monotonic(), read, |bytes| memory_check::check(bytes, &[]).is_ok());
        // A replay that was cut short looks like a shorter journal.
        self.unless_stopped()?;
        if let Some(failure) = failure {
            return Err(failure);
        }
        recovered.map_err(|error| JournalError::of_recovery(self.dir.clone(), error))
    }

    /// Reports progress if that is due.
    fn report_progress(&mut self, progress: impl FnOnce() -> String) {
        let now = clock::monotonic();
        let due_at = self.reported.map_or(self.since.plus(PROGRESS_AFTER), |at| at.plus(PROGRESS_EVERY));
        if now >= due_at {
            self.reported = Some(now);
            let text = format!("reading the journal: {}", progress());
            info!("{text}");
            systemd::still_starting(&text);
        }
    }

    fn unless_stopped(&self) -> Result<(), JournalError> {
        if (self.plan.is_stopped)() {
            Err(JournalError::io(&self.dir, "read", io::ErrorKind::Interrupted.into()))
        } else {
            Ok(())
        }
    }
}

fn found_message(dir: &Path, found: &Found, recovered: &Recovered, took: Span) -> String {
    let Recovered { instance, epoch, last_order, records, is_heir, .. } = recovered;
    let tail = match found.torn_tail_bytes {
        0 => "no torn tail".to_owned(),
        bytes => format!("a torn tail of {bytes} bytes (an incomplete write that was never synced) was discarded"),
    };
    format!(
        "journal in {}: recovered instance {instance} up to number {last_order}, in epoch {epoch}{}, from {records} \
         records ({} bytes read) in {} ms; {tail}",
        dir.display(),
        if *is_heir { "" } else { " (not as a member)" },
        found.bytes,
        took.get() / 1_000_000
    )
}
