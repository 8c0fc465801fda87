//! `ordain backup`: writes a running server's ledger to a file, with what its cursors need of the archives.
//!
//! `follow` is the standby's `--follow`, `copy` is `ordain journal copy`, and `inspect` checks and exports archives.
//! **Not here**: the files ([`ordain_recovery::backup`]), the transfer (`client::query::backup`).

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use ordain_client::Connector;
use ordain_client::query::QueryError;
use ordain_client::query::backup::{Incomplete, Pace};
use ordain_journal::backup::Header;
use ordain_recovery::backup::fetch::{Contents, Source, explain};
use ordain_recovery::backup::file::{self, Draft};
use ordain_recovery::backup::folder::{self, Pruning};
use ordain_recovery::backup::unread::{self, Gap, Unread};
use ordain_recovery::rules::choice::Owner;
use ordain_recovery::standby::Settings;
use ordain_server::config::units::{self, Measure};
use ordain_server::key_rotation::revocations::Revoked;
use ordain_stats::backlogs::size;
use ordain_types::{Instance, ServerId, ServerSet, Span};
use ordain_wire::command::QUOTA_FOR_ANY_DATA;
use ordain_wire::data::cursor::CursorId;
use ordain_wire::snapshot::Head;

use self::follow::Follow;
use crate::error::{Error, Status};
use crate::flags::config::{load, locate};
use crate::flags::expected::Expected;
use crate::flags::{Target, check_server, number, server_id, span};
use crate::out;
use crate::restore::site;

pub(super) mod copy;
mod follow;
pub(super) mod inspect;

const HELP: &str = "Examples:
  ordain backup monday.backup --config d/ordain.toml
  ordain backup last.backup --config d/ordain.toml --server 1      from the last survivor
  ordain backup /mnt/copies --keep 14      a timestamped file; keeps the newest 14 backups
  ordain backup - | gpg --encrypt --recipient ops > monday.backup.gpg
  ordain backup /var/lib/ordain-standby/site-b --follow site-b --size 100GiB --config primary.toml      a standby

A backup reflects every transaction that was acknowledged before the command began, and is enough by itself for a \
restore. Ordering continues during the backup.

The command needs the cluster key. The file is not encrypted, and does not include the keys or the configuration, so \
back those up separately. In a pipeline, use `set -o pipefail`, or you may not notice that the command failed.

With --follow, the command runs as a follower, which keeps a standby directory ready for `ordain restore` at a second \
site. See docs/operate/standby.md for standbys, and docs/operate/recovery.md for backups.

Exit status: 0 written and synced, or the follower was told to stop; 1 a transaction that a registered reader needs is \
gone, the servers' release does not support backups, the follower's cursor is in use, the cluster's history does not \
match the directory's, or the original cluster came back after a failover; 2 usage error, or FILE exists; 69 no answer \
in time, or the follower has met a fault that may pass, such as a full disk, a directory in use, or too small a --size; \
77 permission denied.";

/// The size of a standby's directory, unless one is given, and the least.
const SIZE_DEFAULT: u64 = 10 << 30;
const SIZE_MIN: u64 = 1 << 20;
/// With a smaller quota, the cluster would refuse the longest transactions for good.
const QUOTA_MIN: u64 = QUOTA_FOR_ANY_DATA as u64;

/// How often a server is asked for a new snapshot after it has given one up.
const ATTEMPTS: u32 = 3;
/// A journal on the same disk waits for each sync, so these are kept short.
const SYNC_EVERY: usize = 512 << 10;

#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
pub(super) struct Args {
    /// The file to create, or - for standard output. If you give a directory, a timestamped file is created in it
    file: PathBuf,
    /// After the backup, delete all but the newest N of this cluster's backups. FILE must be a directory
    #[arg(long, value_name = "N", value_parser = |text: &str| number(text, 1..=100_000_usize))]
    keep: Option<usize>,
    /// Continuously copy transactions to a standby with this name. FILE is the standby's directory
    #[arg(long, value_name = "NAME", value_parser = cursor, conflicts_with_all = ["keep", "server", "instance"])]
    follow: Option<CursorId>,
    /// With --follow, the size limit of the directory. The oldest files are deleted first, unless a restore needs them
    /// [default: 10GiB]
    #[arg(long, value_name = "SIZE", requires = "follow", value_parser = |text: &str| bytes(text, SIZE_MIN))]
    size: Option<u64>,
    /// With --follow, the standby's maximum lag, such as 16MiB. At this limit, the cluster refuses new transactions
    /// [default: the cluster never waits for the standby]
    #[arg(long, value_name = "SIZE", requires = "follow", value_parser = |text: &str| bytes(text, QUOTA_MIN))]
    quota: Option<u64>,
    /// The configuration file [default: $ORDAIN_CONFIG, or /etc/ordain/ordain.toml]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Override a setting; may be given several times
    #[arg(long, value_name = "SECTION.KEY=VALUE")]
    set: Vec<String>,
    /// Back up this server's state, even if it cannot reach a majority and may be behind
    #[arg(long, value_name = "N", value_parser = server_id)]
    server: Option<ServerId>,
    /// Write the backup even if no server can supply some transactions that a registered reader still needs
    #[arg(long, conflicts_with = "follow")]
    allow_gaps: bool,
    #[command(flatten)]
    expected: Expected,
    /// How long to wait for a server that does not respond
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = span)]
    timeout: Span,
}

fn cursor(name: &str) -> Result<CursorId, String> {
    let cursor = CursorId::new(None, name).map_err(|error| error.to_string())?;
    if cursor.is_named() { Ok(cursor) } else { Err("give the standby a name, such as site-b".to_owned()) }
}

fn bytes(text: &str, least: u64) -> Result<u64, String> {
    let allowed = format!("give a size of {} or more, in bytes or with the unit KiB, MiB or GiB", size(least));
    let bytes = units::read(text, Measure::Size).map_err(|flaw| format!("{flaw}; {allowed}"))?;
    if bytes >= least { Ok(bytes) } else { Err(allowed) }
}

pub(super) fn run(args: &Args) -> Result<ExitCode, Error> {
    match args.follow {
        Some(cursor) => follow(args, cursor)?,
        None => back_up(args)?,
    }
    Ok(Status::Done.into())
}

fn follow(args: &Args, cursor: CursorId) -> Result<(), Error> {
    if file::is_standard(&args.file) {
        return Err(Error::usage("--follow needs a directory, and cannot write to standard output"));
    }
    let config = load(&locate(args.config.as_deref())?, &args.set)?;
    let target = Target::of_config(config.path(), &args.set);
    let settings = Settings::new(cursor, args.size.unwrap_or(SIZE_DEFAULT), args.quota, args.timeout);
    Follow { dir: &args.file, settings, site: &site::of(config)?, target }.run()
}

fn back_up(args: &Args) -> Result<(), Error> {
    let is_folder = args.file.is_dir() && !file::is_standard(&args.file);
    if args.keep.is_some() && !is_folder {
        return Err(Error::usage(format!("--keep: {} is not a directory; create it first", args.file.display())));
    }
    let path = if is_folder { folder::next(&args.file) } else { args.file.clone() };
    file::check_is_free(&path, out::NOTICES)?;
    let config = load(&locate(args.config.as_deref())?, &args.set)?;
    let (connector, _) = Target::of_config(config.path(), &args.set).connector()?;
    if let Some(server) = args.server {
        check_server(connector.cluster(), server)?;
    }
    let instance = args.expected.reader(&connector, Some(&config), args.server, args.timeout)?.instance();
    let site = site::of(config)?;
    let revoked = site.revoked(&[], &[]).unwrap_or_else(|problem| {
        out::warning(format_args!(
            "ordain: warning: the backup may be missing some key revocations, so a restored cluster might accept a \
             revoked key. Only the revocations in the key file are included, because of this error: {problem}"
        ));
        Revoked::of_keys(&site.ring)
    });
    let header = site.header(instance, Instance::NONE, &revoked);
    let archive_size = site.config.settings().archive.size;
    let mut transfer =
        Transfer { args, connector: &connector, path: &path, header: &header, archive_size, has_used_stdout: false };
    let written = transfer.run()?;
    if let Some(keep) = args.keep {
        let owner = Owner { header: &header, ancestry: &written.ancestry, keys: &site.key_ids() };
        let pruning = Pruning::plan(&args.file, &path, keep, &owner, out::NOTICES)?;
        pruning.execute::<Error>(|old| Ok(out::line(format_args!("{}: deleted", old.display()))?))?;
    }
    Ok(())
}

/// Fetches one backup from some server.
struct Transfer<'a> {
    args: &'a Args,
    connector: &'a Connector,
    path: &'a Path,
    header: &'a Header,
    archive_size: u64,
    /// Standard output has got a beginning, and no other attempt can follow that.
    has_used_stdout: bool,
}

/// A backup that has everything but its end, and so does not count as one yet.
struct Fetched<'a> {
    draft: Draft<'a>,
    contents: Contents,
    unread: Unread,
}

impl<'a> Transfer<'a> {
    fn run(&mut self) -> Result<Contents, Error> {
        let mut problems = Vec::new();
        for server in self.args.server.map_or(ServerSet::all(self.header.servers.len()), ServerSet::of) {
            let problem = match self.try_server(server) {
                Ok(fetched) => return self.finish(fetched, server),
                // No other server would help.
                Err(Incomplete::Store(cause)) => return Err(Error::file("backup", self.path, &cause)),
                Err(problem) => problem,
            };
            problems.push(format!("server {server} {}", self.explain(&problem)));
            if self.has_used_stdout {
                break;
            }
        }
        Err(Error::new(Status::Unreachable, format!("{}: {}", self.failure(), problems.join("; "))))
    }

    /// What a failure has left behind, in words.
    const fn failure(&self) -> &'static str {
        if self.has_used_stdout {
            "the backup on standard output is incomplete, so do not use it"
        } else {
            "no backup was written"
        }
    }

    /// Completes the file, unless a restore from it would leave a cursor with a gap that the operator has not allowed.
    fn finish(&self, fetched: Fetched<'_>, server: ServerId) -> Result<Contents, Error> {
        let Fetched { draft, contents, unread } = fetched;
        match &unread.gap {
            // The archives of all servers have been asked, so another server's snapshot would not help.
            Some(gap) if !self.args.allow_gaps => return Err(self.refuse(gap)),
            Some(gap) => out::warning(format_args!(
                "ordain: warning: the backup is missing archived transactions that registered readers still need: {}. \
                 A restore will also need a copy of the archive that has them, or --allow-gaps",
                gap.missing
            )),
            None => {}
        }
        draft.finish().map_err(|cause| Error::file("backup", self.path, &cause))?;
        self.report(&contents.head, unread.older, server)?;
        Ok(contents)
    }

    fn refuse(&self, gap: &Gap) -> Error {
        let problem = format!(
            "{}: registered readers still need archived transactions that no server has supplied: {}",
            self.failure(),
            gap.missing
        );
        let (status, advice) = match &gap.obstacle {
            Some(error) => (
                Status::Unreachable,
                format!(
                    "Reading them failed ({error}). Try again when `ordain status --check` passes. To back up \
                     everything else now, add --allow-gaps, and keep a copy of archive.dir for the restore"
                ),
            ),
            None => (
                Status::No,
                "The archives no longer have them. If those readers have caught up in the meantime, try again. \
                 Otherwise, copy the missing files back into archive.dir, or remove those readers' cursors with \
                 `ordain participant remove`. To back up everything else now, add --allow-gaps"
                    .to_owned(),
            ),
        };
        Error::new(status, format!("{problem}. {advice}"))
    }

    /// `older` counts the transactions from the archives that the snapshot does not retain.
    fn report(&self, head: &Head, older: u64, server: ServerId) -> Result<(), Error> {
        let records = head.last.get() + 1 - head.first.get() + older;
        let instance = self.header.instance;
        let mut contents = format!("instance {instance} up to order number {}, with {records} transactions", head.last);
        if older > 0 {
            contents += &format!(" ({older} of them from the archive, for registered readers that are behind)");
        }
        Ok(out::result_beside(
            self.path,
            format_args!("{}: backed up {contents}, from server {server}", out::name(self.path)),
        )?)
    }

    fn explain(&self, problem: &Incomplete) -> String {
        match problem {
            Incomplete::Query(QueryError::NotMember(_)) if self.args.server.is_some() => {
                "has no state to back up".to_owned()
            }
            Incomplete::Query(QueryError::NotMember(_)) => {
                format!("{} (use --server to back up its state anyway)", explain(problem))
            }
            _ => explain(problem),
        }
    }

    fn try_server(&mut self, server: ServerId) -> Result<Fetched<'a>, Incomplete> {
        let instance = self.header.instance;
        let timeout = self.args.timeout;
        let source = Source { connector: self.connector, server, instance, timeout };
        if let Err(error) = source.catch_up() {
            // Only with `--server` does the operator accept a state that may be behind.
            if self.args.server.is_none() {
                return Err(error.into());
            }
            out::warning(format_args!(
                "ordain: warning: server {server} cannot reach a majority, so the backup may be missing transactions \
                 that were already acknowledged to clients"
            ));
        }
        for _ in 1..ATTEMPTS {
            match self.fetch(&source) {
                Err(Incomplete::Overtaken) if !self.has_used_stdout => {}
                result => return result,
            }
        }
        self.fetch(&source)
    }

    /// Makes one attempt to write the backup from this server's snapshot.
    fn fetch(&mut self, source: &Source<'_>) -> Result<Fetched<'a>, Incomplete> {
        let mut draft = Draft::new(self.path, self.header)?;
        let mut unsynced = 0;
        let contents = source.fetch(Pace::Gentle, &mut |chunk| {
            // A file can be begun again, but what goes to standard output cannot be taken back.
            self.has_used_stdout = file::is_standard(self.path);
            unsynced += chunk.len();
            if unsynced >= SYNC_EVERY {
                unsynced = 0;
                draft.sync()?;
            }
            draft.rows(chunk)
        })?;
        let unread =
            unread::fetch(source, &contents, self.archive_size, &mut |name, bytes| draft.enclose(name, bytes))?;
        Ok(Fetched { draft, contents, unread })
    }
}
