//! What a follower logs, and why it stops.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::{fmt, io};

use ordain_archive::Fault;
use ordain_archive::holdings::Numbers;
use ordain_client::{QueryError, RegistryError, SubscriptionError};
use ordain_stats::backlogs::size;
use ordain_types::Instance;
use ordain_wire::data::cursor::CursorId;

use crate::notices::Level;

/// Why a backup is taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Occasion {
    First,
    Gap,
    Damage,
    Successor,
    Cursors,
    Key,
    Space,
    Age,
}

impl fmt::Display for Occasion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::First => "the directory had no backup",
            Self::Gap => "the standby's copy had a gap after the last backup",
            Self::Damage => "a file was damaged",
            Self::Successor => "the first site was restored",
            Self::Cursors => "the registered readers have changed",
            Self::Key => "the cluster key has changed",
            Self::Space => "the standby's transaction files have grown large",
            Self::Age => "the last backup was old",
        })
    }
}

/// A line of the log.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Event {
    BackedUp {
        path: PathBuf,
        last: u64,
        occasion: Occasion,
    },
    BackupFailed(String),
    DamagedBackup(String),
    /// The name of a file that was sound once.
    Damaged(String),
    /// The servers cannot lift the quota that an earlier follower has set.
    QuotaStays(CursorId),
    Ready {
        cursor: CursorId,
        acked: u64,
    },
    CursorLost(CursorId),
    /// Cursors need these numbers, and the servers no longer have them.
    Unavailable(Numbers),
    /// `lag` is how many transactions the order had beyond `reach`, at most, or why that is not known.
    Lag {
        reach: Option<u64>,
        lag: Result<u64, String>,
    },
}

impl Event {
    #[must_use]
    pub const fn level(&self) -> Level {
        match self {
            Self::BackedUp { .. } | Self::Ready { .. } | Self::Lag { lag: Ok(_), .. } => Level::Note,
            _ => Level::Warning,
        }
    }
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::BackedUp { path, last, occasion } => {
                write!(f, "wrote a backup up to number {last} ({occasion}): {}", path.display())
            }
            Self::BackupFailed(why) => write!(f, "a backup failed, and will be retried: {why}"),
            Self::DamagedBackup(why) => {
                write!(f, "{why}. The standby will replace that file by itself, with its next backup")
            }
            Self::Damaged(name) => write!(
                f,
                "DAMAGE: {name} is damaged or missing; check the disk. If a restore needs that file, the standby \
                 stops acknowledging transactions until it has fetched a replacement from the first site"
            ),
            Self::QuotaStays(cursor) => write!(
                f,
                "an earlier --quota still limits how much the servers keep for the standby. The limit cannot be \
                 removed, because the servers have no archive and must keep these transactions in memory. To change \
                 the limit, run `ordain participant add all --cursor {} --quota SIZE`",
                cursor.name()
            ),
            Self::Ready { cursor, acked } => {
                write!(
                    f,
                    "the standby is ready: its cursor {} has acknowledged the transactions up to number {acked}",
                    cursor.name()
                )
            }
            Self::CursorLost(cursor) => write!(
                f,
                "the standby's cursor {} was dropped or removed, so the servers no longer keep a backlog for it. The \
                 standby will add the cursor again as soon as it has caught up",
                cursor.name()
            ),
            Self::Unavailable(numbers) => write!(
                f,
                "the servers no longer have transactions {numbers}, so the standby cannot copy them. A restore from \
                 this directory will be missing those transactions, which some registered readers may still need"
            ),
            Self::Lag { reach, lag } => {
                match reach {
                    Some(reach) => write!(f, "a restore from this standby would reach number {reach}")?,
                    None => write!(f, "the directory has no intact backup yet, so it cannot be restored")?,
                }
                match lag {
                    Ok(lag) => write!(f, "; lag: at most {lag} transactions"),
                    Err(why) => write!(f, "; lag: unknown, because {why}"),
                }
            }
        }
    }
}

/// What to do about a first site that does not continue the directory's history.
const KEEP_THE_COPY: &str = "The directory is left as it is, and you can still restore from it. To set up a new \
                             standby, run `ordain backup --follow` on an empty directory. If the old standby's cursor \
                             still exists, remove it";

/// Why a follower cannot go on. The command puts the directory's path before it.
#[derive(Debug, thiserror::Error)]
pub enum Stop {
    /// The follower only watches from now on.
    #[error("it was restored as instance {0}")]
    Ended(Instance),
    #[error(
        "TWO CLUSTERS: this directory was restored as instance {successor}, but the server at {at} runs instance \
         {running}, so both clusters may assign the same order numbers. Keep clients away from the first site, stop \
         its servers, and run `ordain install-successor FILE --retire` on each of its hosts"
    )]
    TwoClusters { at: SocketAddr, running: Instance, successor: Instance },
    #[error(
        "this directory holds instance {own}, but the servers run instance {running}, which was not restored from \
         {own}. Either this is another cluster's directory, or the first site has started over with an empty history. \
         {KEEP_THE_COPY}"
    )]
    OtherInstance { own: Instance, running: Instance },
    #[error(
        "the first site was restored as instance {running} with the transactions up to number {cut}, but this \
         directory also has later transactions, up to number {newest}. {KEEP_THE_COPY}"
    )]
    BeyondCut { running: Instance, cut: u64, newest: u64 },
    #[error(
        "the first site was rolled back: it no longer has all the transactions that this directory holds up to number \
         {0}. {KEEP_THE_COPY}"
    )]
    RolledBack(u64),
    #[error(
        "the name {0} is taken: the cluster already has a cursor with that name, which this directory's follower did \
         not add. Give --follow another name. Or, if nothing will use the existing cursor again, remove it with \
         `ordain participant remove all --cursor {0}`"
    )]
    ForeignCursor(String),
    #[error(
        "the standby's cursor {name} has acknowledged transactions up to number {acked}, but this directory ends at \
         number {newest}. If another follower uses the same cursor name, give each follower its own name. If the \
         directory has lost files, remove the cursor with `ordain participant remove all --cursor {name}`"
    )]
    CursorAhead { name: String, acked: u64, newest: u64 },
    #[error(
        "another follower is also using the name {0}, so its cursor no longer shows what this directory holds. Stop \
         the other follower, or give it a name and a directory of its own. Then start this one again"
    )]
    SharedCursor(String),
    #[error("this directory belongs to the cursor {0}; use --follow {0}, or choose another directory")]
    OtherName(String),
    #[error(
        "this directory contains {0}, which was not written by a follower of this cluster; give the standby a \
         directory of its own"
    )]
    ForeignFile(String),
    #[error(
        "no server answers, and this directory's backup was written with a different cluster key. Either the \
         configured key is wrong, or this is another cluster's directory"
    )]
    OtherKey,
    #[error(
        "a cluster has been restored from this directory, so the follower's only job is to warn you if the first site \
         comes back. But it cannot see the first site, because the key file no longer has that site's cluster key. \
         Configure a key file that has the old key, or stop the follower if all the old hosts are retired"
    )]
    CannotWatch,
    #[error("the standby cannot start: {0}")]
    Unreachable(RegistryError),
    #[error("cannot add the standby's cursor: {0}")]
    Cursor(RegistryError),
    #[error("cannot follow the servers: {0}")]
    Subscription(SubscriptionError),
    #[error(transparent)]
    Query(QueryError),
    #[error(
        "--size {} is too small for this cluster's backup. The backup exceeds {}, the most that one backup may use \
         (3/8 of --size). Raise --size",
        size(*.size_bytes),
        size(*.backup_max)
    )]
    BackupTooLarge { size_bytes: u64, backup_max: u64 },
    #[error(
        "--size {} is too small for two backups plus the transactions that registered readers still need (number \
         {needed_from} and later). Raise --size, or remove the readers' cursors that `ordain participant list` shows \
         as far behind",
        size(*.size_bytes)
    )]
    CursorsNeedMore { size_bytes: u64, needed_from: u64 },
    #[error(
        "the file `{0}` was deleted while the follower was running. Put the file back. If you cannot, remove the \
         standby's cursor, and start the follower on an empty directory"
    )]
    Vanished(String),
    #[error("the disk is full. Free some space, or lower --size. You can still restore from this directory")]
    DiskFull,
    #[error("{0}")]
    Disk(io::Error),
    #[error("the operating system failed to start a thread or to wait for events: {0}")]
    Host(io::Error),
}

impl From<io::Error> for Stop {
    fn from(cause: io::Error) -> Self {
        match cause.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Self::DiskFull,
            _ => Self::Disk(cause),
        }
    }
}

impl From<Fault> for Stop {
    fn from(fault: Fault) -> Self {
        match fault {
            Fault::Io(cause) => cause.into(),
            damaged @ Fault::Damaged(_) => Self::Disk(io::Error::other(damaged.to_string())),
        }
    }
}
