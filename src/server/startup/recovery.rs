//! Reads the journal at the start, decides whether it may be used, and starts the thread that goes on with it.
//!
//! **Why also with the journal off.** A clean stop leaves a journal that holds one checkpoint.
//! **Why it is safe to ignore one.** The process then has no state and a new incarnation, so what the journal says of the
//! old one stays true. With the journal off, no problem with it keeps a server from starting.
//! **Invariants**: nothing is deleted here; only a journal of the instance file's instance is used; a damaged one never
//! votes. **Not here**: the files (`journal`), replaying records (`protocol`), writing at a stop (`supervisor::journal`).
use std::io;
use std::path::{Path, PathBuf};

use nix::sys::statfs::{TMPFS_MAGIC, statfs};
use tracing::{info, warn};

use super::retry::is_shortage;
use super::sizing::Plan;
use super::{StartError, memory_check, seed};
use crate::engine::waker::Waker;
use crate::engine::{affinity, clock, huge_pages};
use crate::journal::thread::{self, Job, Link};
use crate::journal::{Dir, Found, Journal, JournalError, Space, free_bytes, move_aside};
use crate::protocol::journal::Options;
use crate::protocol::journal::record::Record;
use crate::protocol::replica::recovery::{Recovered, RecoveryError};
use crate::protocol::replica::{Replica, Settings};
use crate::server::order::Waiter;
use crate::server::supervisor::stats_file::StatsFile;
use crate::server::supervisor::systemd;
use crate::types::{Instance, LocalTime, Span};

/// A recovery that takes longer reports its progress, and then again at the second interval.
const PROGRESS_AFTER: Span = Span::secs(1);
const PROGRESS_EVERY: Span = Span::secs(5);
/// So many records are replayed between two looks at the time and the signals.
const RECORDS_UNWATCHED: u64 = 256;
/// The type of a ramfs in `statfs`.
const RAMFS_MAGIC: u32 = 0x8584_58f6;

/// Why a journal is not used.
#[derive(Debug, thiserror::Error)]
enum Problem {
    #[error(transparent)]
    Disk(#[from] JournalError),
    #[error("the journal in {} is damaged: {what}", .dir.display())]
    Damaged { dir: PathBuf, what: String },
    #[error("the journal in {} is of instance {found}, and the file `instance` names {}", .dir.display(), name(*.named))]
    OtherInstance { dir: PathBuf, found: Instance, named: Instance, is_unused: bool },
    #[error(
        "the journal in {} is of a cluster of {found} servers, and {configured} are configured; put the list of servers back, \
         since an order keeps its number of servers. To begin a new order instead, run `ordain new-instance` for each server",
        .dir.display()
    )]
    Servers { dir: PathBuf, found: usize, configured: usize },
    #[error(
        "the state in {} needs {} MiB more memory than this server has, since it was written under larger limits; free some \
         memory, and start this server again",
        .dir.display(), .bytes.div_ceil(1 << 20)
    )]
    NoMemory { dir: PathBuf, bytes: usize },
    #[error("asked to stop")]
    Stopped,
}

fn name(instance: Instance) -> String {
    if instance == Instance::NONE { "none".to_owned() } else { instance.to_string() }
}

impl Problem {
    /// The error of a server that does not start because of this.
    fn refusal(self) -> StartError {
        let fix = match &self {
            Self::Stopped => return StartError::Stopped,
            Self::Damaged { .. } => {
                ". No other server has the order, and going on from what is readable could give a number twice. Check the \
                 disk. To begin a new order, run `ordain new-instance`, which keeps the journal's files"
            }
            Self::OtherInstance { .. } => {
                ". One of the two was copied here, or journal.dir is wrong: put the right one back. To give up the journal's \
                 order, move its directory `segments` elsewhere"
            }
            _ => "",
        };
        let cause = if let Self::Disk(JournalError::Io { cause, .. }) = &self { Some(cause) } else { None };
        let is_short = matches!(self, Self::NoMemory { .. } | Self::Disk(JournalError::NoRoom { .. }));
        StartError::Journal {
            text: format!("{self}{fix}"),
            is_transient: is_short || cause.is_some_and(is_shortage),
            is_denied: cause.is_some_and(|cause| cause.kind() == io::ErrorKind::PermissionDenied),
        }
    }
}

/// A replica with all that its journal held, before its first turn.
pub(crate) struct Started {
    pub(crate) replica: Replica<Waiter>,
    pub(crate) recovered: Option<Recovered>,
    /// There is none if the journal is off and held nothing.
    pub(crate) link: Option<Link>,
    pub(crate) is_in_memory: bool,
}

/// Creates the replica, recovers its state, and starts the journal's thread, which wakes `order`.
pub(super) fn start(
    plan: &Plan<'_>,
    settings: &mut Settings,
    stats: &mut StatsFile,
    order: Waker,
) -> Result<Started, StartError> {
    let (dir, is_on) = (plan.config.journal_dir(plan.id), plan.journal().on);
    let mut recovery = Recovery { plan, dir: &dir, since: clock::monotonic(), reported: None };
    let rng = &mut fastrand::Rng::with_seed(seed()?);
    let loaded = recovery.load(settings, rng).or_else(|problem| {
        set_aside(plan, &dir, problem, stats)?;
        recovery.load(settings, rng)
    });
    let (replica, recovered, job) = match loaded {
        Ok(loaded) => loaded,
        Err(problem) if is_on || matches!(problem, Problem::Stopped) => return Err(problem.refusal()),
        Err(problem) => {
            stats.error("journal_unused", &format!("{problem}. Meanwhile this server runs without that state"));
            (recovery.replica(settings), None, None)
        }
    };
    let is_in_memory = is_on && is_in_memory(&dir);
    if is_in_memory {
        let text = format!(
            "the journal in {} is on a file system in memory, so it does not survive a power cut; set journal.dir to a disk",
            dir.display()
        );
        stats.warn("journal_in_memory", &text);
    }
    // A worker may spin at real-time priority, and every vote waits for this thread.
    let pinned: Vec<usize> = plan.map.cores().filter_map(|worker| worker.cpu).collect();
    let spawn = |job| affinity::away_from(&pinned, || thread::spawn(job, plan.journal_ring(), move || order.wake()));
    let link =
        job.map(spawn).transpose().map_err(|cause| StartError::System { what: "the journal's thread", cause })?;
    Ok(Started { replica, recovered, link, is_in_memory })
}

/// Moves the journal aside if the server can do without it; otherwise returns the problem.
fn set_aside(plan: &Plan<'_>, dir: &Path, problem: Problem, stats: &mut StatsFile) -> Result<(), Problem> {
    let (is_off, has_peers) = (!plan.journal().on, plan.config.servers().len() > 1);
    let is_damaged = match problem {
        Problem::Damaged { .. } if is_off || has_peers => true,
        Problem::OtherInstance { is_unused, .. } if is_off || is_unused => false,
        _ => return Err(problem),
    };
    let aside = move_aside(dir)?.unwrap_or_default();
    let text = format!("{problem}. It was moved to {}, and this server starts without state", aside.display());
    if is_damaged {
        stats.error("journal_damaged", &format!("{text}. Check the disk; remove those files once the cluster orders"));
    } else {
        stats.warn("journal_moved", &format!("{text}. Remove those files unless you need that order"));
    }
    Ok(())
}

fn is_in_memory(dir: &Path) -> bool {
    let kind = statfs(dir).map(|found| found.filesystem_type());
    kind.is_ok_and(|kind| kind == TMPFS_MAGIC || i128::from(kind.0) == RAMFS_MAGIC.into())
}

/// The replica, what it has recovered, and the work for the journal's thread.
type Loaded = (Replica<Waiter>, Option<Recovered>, Option<Job<Dir>>);

struct Recovery<'a> {
    plan: &'a Plan<'a>,
    dir: &'a Path,
    since: LocalTime,
    /// When progress was last reported.
    reported: Option<LocalTime>,
}

impl Recovery<'_> {
    fn replica(&self, settings: &Settings) -> Replica<Waiter> {
        let (mut replica, journal) = (Replica::new(settings.clone()), self.plan.journal());
        replica.reserve_data(self.plan.data_limits());
        replica.set_journal(Options { is_on: journal.on, checkpoint_bytes: journal.size, patience: journal.patience });
        replica
    }

    fn load(&mut self, settings: &mut Settings, rng: &mut fastrand::Rng) -> Result<Loaded, Problem> {
        let opened = Journal::open_while(Dir::open(self.dir)?, self.plan.id, |done, most| {
            self.goes_on(|| format!("{} of at most {} MiB are checked", done >> 20, most >> 20))
        });
        self.unless_stopped()?;
        let (mut journal, is_on) = (opened?, self.plan.journal().on);
        let found = *journal.found();
        self.check(&found, settings)?;
        let mut replica = self.replica(settings);
        let recovered = found.checkpoint.map(|_| self.replay(&mut journal, &mut replica)).transpose()?;
        let job = if is_on {
            Some(Job::Write(Box::new(journal.into_writer(self.space(&found, settings), rng)?)))
        } else {
            drop(journal);
            recovered.map(|_| Dir::open(self.dir).map(Job::Discard)).transpose()?
        };
        match recovered {
            Some(recovered) => {
                info!("{}", found_message(self.dir, &found, &recovered, clock::monotonic().since(self.since)))
            }
            None if is_on => info!("journal in {}: it holds no state yet", self.dir.display()),
            None => {}
        }
        Ok((replica, recovered, job))
    }

    /// The disk space to reserve. A checkpoint is smaller than the tables that it is made of. A journal that holds an
    /// order goes on without the reserve for data if the disk lacks it: the order may never have any.
    fn space(&self, found: &Found, settings: &Settings) -> Space {
        let with = |data: usize| Space::new(self.plan.journal().size, (settings.limits.bytes() + data) as u64);
        let whole = with(self.plan.data_limits().bytes());
        let missing = whole.reserved.saturating_sub(found.allocated_bytes).next_multiple_of(whole.file_bytes.into());
        let lacks = missing.saturating_sub(free_bytes(self.dir).unwrap_or(u64::MAX));
        if lacks == 0 || found.checkpoint.is_none() {
            return whole;
        }
        warn!(
            "the disk of {} lacks {} MiB for checkpoints with data, so the journal can fail once transactions carry \
             much of it; free some space, or lower ledger.retain_data and ledger.backlog",
            self.dir.display(),
            lacks.div_ceil(1 << 20)
        );
        with(0)
    }

    /// Checks that the journal is whole, and of this server's instance. If the instance file names none, a journal
    /// that is on supplies it.
    fn check(&self, found: &Found, settings: &mut Settings) -> Result<(), Problem> {
        let (dir, contents) = (self.dir.to_owned(), found.checkpoint.unwrap_or_default());
        if let Some(instance) = contents.instance.filter(|instance| *instance != settings.remembered) {
            let is_unused = contents.frames == 0 && contents.last_order.is_none_or(|last| last.get() == 0);
            if settings.remembered != Instance::NONE || !self.plan.journal().on {
                return Err(Problem::OtherInstance { dir, found: instance, named: settings.remembered, is_unused });
            }
            // Otherwise the power may have failed during bootstrap, and the servers must be free to start over.
            if !is_unused {
                (settings.remembered, settings.terms.vacant) = (instance, 0);
            }
        }
        found.damage.map_or(Ok(()), |damage| Err(Problem::Damaged { dir, what: damage.to_string() }))
    }

    fn replay(&mut self, journal: &mut Journal<Dir>, replica: &mut Replica<Waiter>) -> Result<Recovered, Problem> {
        // The tables are filled much faster once they are in huge pages.
        let _reported_later = huge_pages::advise();
        let (most, mut failure) = (journal.found().records, None);
        let read = |visit: &mut dyn FnMut(Record<'_>) -> bool| {
            let mut done = 0_u64;
            let result = journal.read(&mut |record| {
                done += 1;
                let is_watched = done.is_multiple_of(RECORDS_UNWATCHED);
                (!is_watched || self.goes_on(|| format!("{done} of at most {most} records are replayed")))
                    && visit(record)
            });
            failure = failure.take().or(result.err());
        };
        let recovered = replica.recover(clock::monotonic(), read, |bytes| memory_check::check(bytes, &[]).is_ok());
        // A replay that was cut short looks like a shorter journal.
        self.unless_stopped()?;
        failure.map_or(Ok(()), Err)?;
        let dir = self.dir.to_owned();
        recovered.map_err(|error| match error {
            RecoveryError::Servers { found, configured } => Problem::Servers { dir, found, configured },
            RecoveryError::NoMemory { bytes } => Problem::NoMemory { dir, bytes },
            RecoveryError::Invalid(_) => Problem::Damaged { dir, what: error.to_string() },
        })
    }

    /// Reports progress if that is due. Returns false once the server was asked to stop.
    fn goes_on(&mut self, progress: impl FnOnce() -> String) -> bool {
        let now = clock::monotonic();
        if now >= self.reported.map_or(self.since.plus(PROGRESS_AFTER), |at| at.plus(PROGRESS_EVERY)) {
            self.reported = Some(now);
            let text = format!("reading the journal: {}", progress());
            info!("{text}");
            systemd::still_starting(&text);
        }
        !(self.plan.is_stopped)()
    }

    fn unless_stopped(&self) -> Result<(), Problem> {
        if (self.plan.is_stopped)() { Err(Problem::Stopped) } else { Ok(()) }
    }
}

fn found_message(dir: &Path, found: &Found, recovered: &Recovered, took: Span) -> String {
    let Recovered { instance, epoch, last_order, records, is_heir, .. } = recovered;
    let tail = match found.torn_tail_bytes {
        0 => "no torn tail".to_owned(),
        bytes => format!("a torn tail of {bytes} bytes was never synced, and is dropped"),
    };
    format!(
        "journal in {}: recovered instance {instance} up to number {last_order}, in epoch {epoch}{}, from {records} records \
         ({} bytes read) in {} ms; {tail}",
        dir.display(),
        if *is_heir { "" } else { " (not as a member)" },
        found.bytes,
        took.get() / 1_000_000
    )
}
