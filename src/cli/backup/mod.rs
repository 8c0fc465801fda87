//! `ordain backup`: writes a snapshot of a running server's ledger to a file.
//!
//! `file` writes and reads such files, and `folder` keeps several. `copy` is for archives and journals.
//! **Not here**: the format ([`ordain_journal::backup`]), the transfer (`client::query::backup`).

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use ordain_client::query::backup::Incomplete;
use ordain_client::query::{QueryError, Reader, Registry};
use ordain_journal::backup::Header;
use ordain_server::key_rotation::revocations::Revoked;
use ordain_types::{Instance, ServerId, ServerSet, Span};
use ordain_wire::snapshot::{Head, Row, rows};

use self::file::Draft;
use crate::error::{Error, Status};
use crate::flags::config::{load, locate};
use crate::flags::expected::Expected;
use crate::flags::{Target, check_server, number, server_id, span};
use crate::out;
use crate::restore::site::Site;

pub(super) mod copy;
pub(super) mod file;
pub(super) mod folder;

const HELP: &str = "Examples:
  ordain backup monday.backup --config d/ordain.toml
  ordain backup last.backup --config d/ordain.toml --server 1      from the last survivor
  ordain backup /mnt/copies --keep 14      names the file by the time, and deletes old ones
  ordain backup - | gpg --encrypt --recipient ops > monday.backup.gpg

The file holds what the servers keep at one position of the order: records, data, sequences, remembered ids, \
registrations and backlogs. It includes every transaction that was answered before the command began. Ordering \
continues during the backup.

It needs the cluster key. The file is not encrypted, and only its owner may read it. It holds the revocations that this host knows, but no keys and no configuration: \
back those up too. In a pipe, check the exit status of this command, as with `set -o pipefail`: what it has written is useless \
if it fails. See `ordain journal export` and `ordain restore`.

Exit status: 0 written and synced; 1 the servers' release has no backups; 2 usage, or FILE exists; 69 no answer in time; 77 \
permission.";

/// How often a server is asked for a new snapshot after it has given one up.
const ATTEMPTS: u32 = 3;
/// A journal on the same disk waits for each sync, so these are kept short.
const SYNC_EVERY: usize = 512 << 10;

#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
pub(super) struct Args {
    /// The file to create; or a directory, in which the file is named after the current time; or - for standard output
    file: PathBuf,
    /// If FILE is a directory, delete its oldest backups afterwards, so that this many remain
    #[arg(long, value_name = "N", value_parser = |text: &str| number(text, 1..=100_000_usize))]
    keep: Option<usize>,
    /// The configuration [default: $ORDAIN_CONFIG, or /etc/ordain/ordain.toml]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Override a setting; may be given several times
    #[arg(long, value_name = "SECTION.KEY=VALUE")]
    set: Vec<String>,
    /// Ask only this server, even if it has no majority and may be behind
    #[arg(long, value_name = "N", value_parser = server_id)]
    server: Option<ServerId>,
    #[command(flatten)]
    expected: Expected,
    /// How long to wait for a server that sends nothing
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = span)]
    timeout: Span,
}

pub(super) fn run(args: &Args) -> Result<ExitCode, Error> {
    let is_folder = args.file.is_dir() && !file::is_standard(&args.file);
    if args.keep.is_some() && !is_folder {
        return Err(Error::usage(format!("--keep: {} is no directory; make it first", args.file.display())));
    }
    let path = if is_folder { folder::next(&args.file) } else { args.file.clone() };
    write(args, &path)?;
    args.keep.map_or(Ok(()), |keep| folder::prune(&args.file, &path, keep)).map(|()| Status::Done.into())
}

fn write(args: &Args, path: &Path) -> Result<(), Error> {
    file::check_is_free(path)?;
    let config = load(&locate(args.config.as_deref())?, &args.set)?;
    let (connector, _) = Target::of_config(config.path(), &args.set).connector()?;
    args.server.map_or(Ok(()), |server| check_server(connector.cluster(), server))?;
    let instance = args.expected.reader((&connector, Some(&config)), args.server, args.timeout)?.instance();
    let site = Site::new(config)?;
    let revoked = site.revoked(&[], &[]).unwrap_or_else(|problem| {
        out::warning(format_args!("ordain: warning: {problem}. The backup has only the key file's revocations"));
        Revoked::of_keys(&site.ring)
    });
    let header = site.header(instance, Instance::NONE, &revoked);
    let (mut problems, mut status, mut is_spent) = (Vec::new(), Status::No, false);
    for server in args.server.map_or(ServerSet::all(header.servers.len()), ServerSet::of) {
        let reader = || Ok(Reader::open_with(&connector, Some(server), args.timeout)?.with_instance(instance));
        let problem = match from_server(args, (path, &header), &mut is_spent, reader) {
            Ok(head) => {
                let (file, last, records) = (path.display(), head.last, head.last.get() + 1 - head.first.get());
                let said = format!(
                    "{file}: instance {instance} up to number {last}, with {records} records, from server {server}"
                );
                return file::report(path, said);
            }
            Err(problem) => problem,
        };
        if !matches!(problem, Incomplete::Unsupported) {
            status = Status::Unreachable;
        }
        let why = match problem {
            Incomplete::Store(cause) => return Err(Error::file("backup", path, &cause)),
            Incomplete::Unsupported => "runs a release without backups: upgrade it",
            Incomplete::Overtaken => {
                "gave its snapshot up, for a peer or because records left retention faster than they were \
                 sent: try again, from a nearer host or at a lower load"
            }
            Incomplete::Query(QueryError::Overloaded(_)) => {
                "is busy with another backup, a checkpoint or a peer: try again"
            }
            Incomplete::Query(QueryError::NotMember(_)) if args.server.is_some() => "has no state",
            Incomplete::Query(QueryError::NotMember(_)) => "is not part of a majority: --server takes what it has",
            Incomplete::Query(QueryError::Unreachable) => "does not answer",
            Incomplete::Query(other) => &format!("fails: {other}"),
        };
        problems.push(format!("server {server} {why}"));
        if is_spent {
            break;
        }
    }
    let what = if is_spent { "the output is no whole backup" } else { "no backup was written" };
    Err(Error::new(status, format!("{what}: {}", problems.join("; "))))
}

/// `is_spent` is set once standard output has a beginning, since no other attempt can follow that.
fn from_server(
    args: &Args,
    to: (&Path, &Header),
    is_spent: &mut bool,
    reader: impl Fn() -> Result<Reader, QueryError>,
) -> Result<Head, Incomplete> {
    // R-BARRIER: once a server has listed the registrations, it has delivered all that was answered before.
    if let Err(ordain_client::RegistryError::Query(error)) = Registry::from(reader()?).list() {
        let Some(server) = args.server else { return Err(error.into()) };
        out::warning(format_args!(
            "ordain: warning: server {server} reaches no majority, so it may lack answered transactions"
        ));
    }
    for _ in 1..ATTEMPTS {
        match fetch(reader()?, to, is_spent) {
            Err(Incomplete::Overtaken) if !*is_spent => {}
            result => return result,
        }
    }
    fetch(reader()?, to, is_spent)
}

fn fetch(reader: Reader, (path, header): (&Path, &Header), is_spent: &mut bool) -> Result<Head, Incomplete> {
    let (mut draft, mut head, mut unsynced) = (Draft::new(path, header)?, None, 0);
    reader.backup(|chunk| {
        head =
            head.or_else(|| rows(chunk).find_map(|row| if let Ok(Row::Head(head)) = row { Some(head) } else { None }));
        (unsynced, *is_spent) = (unsynced + chunk.len(), file::is_standard(path));
        if unsynced >= SYNC_EVERY {
            unsynced = 0;
            draft.sync()?;
        }
        draft.rows(chunk)
    })?;
    Ok(draft.finish().map(|()| head.unwrap_or_default())?)
}
