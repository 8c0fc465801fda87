//! `ordain backup`: writes a snapshot of a running server's ledger to a file.
//!
//! **Invariants**: the file gets its name only once it is whole and synced, and replaces no other.
//! **Not here**: the format ([`ordain_journal::backup`]), the transfer (`client::query::backup`).

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use ordain_client::query::backup::Incomplete;
use ordain_client::query::{QueryError, Reader, Registry};
use ordain_journal::backup::{Header, Writer};
use ordain_keys::keyring::KeyId;
use ordain_os::clock;
use ordain_server::startup::permissions::parent;
use ordain_types::{Instance, ServerId, ServerSet, Span};
use ordain_wire::snapshot::{Head, Row, rows};

use super::config::{load, locate};
use super::target::instance::Expected;
use super::target::{Target, check_server, server_id, span};
use super::{Error, Status, out};

const HELP: &str = "Examples:
  ordain backup monday.backup --config d/ordain.toml
  ordain backup last.backup --config d/ordain.toml --server 1      from the last survivor

The file holds what the servers keep at one position of the order: records, data, sequences, remembered ids, registrations \
and backlogs. That position is after every answer from before the command. Ordering goes on meanwhile.

It needs the cluster key. The file is not encrypted, and only its owner may read it. It holds no keys and no configuration: \
back those up too. See `ordain journal export` and `ordain restore`.

Exit status: 0 written and synced; 1 the servers' release has no backups; 2 usage, or FILE exists; 69 no answer in time; 77 \
permission.";

/// How often a server is asked for a new snapshot after it has given one up.
const ATTEMPTS: u32 = 3;
/// A journal on the same disk waits for each sync, so these are kept short.
const SYNC_EVERY: usize = 512 << 10;

#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
pub(super) struct Args {
    /// The file to create
    file: PathBuf,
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
    check_is_free(&args.file)?;
    let config = load(&locate(args.config.as_deref())?, &args.set)?;
    let (connector, _) = Target::of_config(config.path(), &args.set).connector()?;
    args.server.map_or(Ok(()), |server| check_server(connector.cluster(), server))?;
    let instance = args.expected.reader((&connector, Some(&config)), args.server, args.timeout)?.instance();
    let (cluster, servers) = (KeyId::of(&config.cluster_key()?).0, connector.cluster().servers.clone());
    let header = Header { instance, parent: Instance::NONE, written: clock::realtime(), cluster, servers };
    let (mut problems, mut status) = (Vec::new(), Status::No);
    for server in args.server.map_or(ServerSet::all(header.servers.len()), ServerSet::of) {
        let reader = || Ok(Reader::open_with(&connector, Some(server), args.timeout)?.with_instance(instance));
        let problem = match from_server(args, &header, reader) {
            Ok(head) => {
                let (file, last, records) = (args.file.display(), head.last, head.last.get() + 1 - head.first.get());
                out::line(format_args!(
                    "{file}: instance {instance} up to number {last}, with {records} records, from server {server}"
                ))?;
                return Ok(Status::Done.into());
            }
            Err(problem) => problem,
        };
        if !matches!(problem, Incomplete::Unsupported) {
            status = Status::Unreachable;
        }
        let why = match problem {
            Incomplete::Store(cause) => return Err(Error::file("backup", &args.file, &cause)),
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
    }
    Err(Error::new(status, format!("no backup was written: {}", problems.join("; "))))
}

fn from_server(
    args: &Args,
    header: &Header,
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
        match fetch(reader()?, &args.file, header) {
            Err(Incomplete::Overtaken) => {}
            result => return result,
        }
    }
    fetch(reader()?, &args.file, header)
}

fn fetch(reader: Reader, path: &Path, header: &Header) -> Result<Head, Incomplete> {
    let (mut head, mut unsynced) = (None, 0);
    write_file(path, header, |writer| {
        reader.backup(|chunk| {
            head = head
                .or_else(|| rows(chunk).find_map(|row| if let Ok(Row::Head(head)) = row { Some(head) } else { None }));
            unsynced += chunk.len();
            if unsynced >= SYNC_EVERY {
                unsynced = 0;
                writer.get_ref().sync_data()?;
            }
            writer.rows(chunk)
        })
    })?;
    Ok(head.unwrap_or_default())
}

/// Fails early where [`write_file`] would fail late.
pub(super) fn check_is_free(path: &Path) -> Result<(), Error> {
    match path.symlink_metadata() {
        Ok(_) => {
            Err(Error::usage(format!("{}: exists, and is left alone; give the name of a new file", path.display())))
        }
        Err(_) => Ok(()),
    }
}

/// Creates a file in the format of a backup, with the rows that `fill` appends.
pub(super) fn write_file<E: From<std::io::Error>>(
    path: &Path,
    header: &Header,
    fill: impl FnOnce(&mut Writer<&File>) -> Result<(), E>,
) -> Result<(), E> {
    let draft = tempfile::Builder::new().prefix("ordain-").suffix(".partial").tempfile_in(parent(path))?;
    let mut writer = Writer::new(draft.as_file(), header)?;
    fill(&mut writer)?;
    writer.finish().and_then(|()| draft.as_file().sync_all())?;
    draft.persist_noclobber(path).map_err(|failed| failed.error)?;
    Ok(File::open(parent(path))?.sync_all()?)
}
