//! `ordain backup`: writes a snapshot of a running server's ledger to a file.
//!
//! `copy` is `ordain journal copy`, and `inspect` checks and exports archives.
//! **Not here**: the files ([`ordain_recovery::backup`]), the transfer (`client::query::backup`).

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use ordain_client::Connector;
use ordain_client::query::backup::Incomplete;
use ordain_client::query::{QueryError, Reader, Registry};
use ordain_journal::backup::Header;
use ordain_protocol::restore::LateAcks;
use ordain_recovery::backup::file::{self, Draft};
use ordain_recovery::backup::folder::{self, Pruning};
use ordain_recovery::rules::choice::Owner;
use ordain_server::key_rotation::revocations::Revoked;
use ordain_types::{Instance, ServerId, ServerSet, Span};
use ordain_wire::history::Ancestry;
use ordain_wire::snapshot::{Head, Row, rows};

use crate::error::{Error, Status};
use crate::flags::config::{load, locate};
use crate::flags::expected::Expected;
use crate::flags::{Target, check_server, number, server_id, span};
use crate::out;
use crate::restore::site;

pub(super) mod copy;
pub(super) mod inspect;

const HELP: &str = "Examples:
  ordain backup monday.backup --config d/ordain.toml
  ordain backup last.backup --config d/ordain.toml --server 1      from the last survivor
  ordain backup /mnt/copies --keep 14      names the file by the time, and deletes old ones
  ordain backup - | gpg --encrypt --recipient ops > monday.backup.gpg

The file holds what the servers keep at one position of the order: records, data, sequences, remembered ids, \
registrations and backlogs. It includes every transaction that was answered before the command began. Ordering \
continues during the backup. The state crosses the network encrypted, unless `encryption` is off.

Clusters with different keys may share a directory. A backup there counts as this cluster's if it is of the present \
instance. It also counts if it was written under one of this cluster's keys, and either is of an ancestor of the \
present instance or lists the same server addresses. If the servers have begun a new order, --keep also leaves the \
last backup of the order before it.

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
    /// If FILE is a directory, delete this cluster's oldest backups in it afterwards, so that this many remain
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
    file::check_is_free(&path, out::NOTICES)?;
    let config = load(&locate(args.config.as_deref())?, &args.set)?;
    let (connector, _) = Target::of_config(config.path(), &args.set).connector()?;
    if let Some(server) = args.server {
        check_server(connector.cluster(), server)?;
    }
    let instance = args.expected.reader(&connector, Some(&config), args.server, args.timeout)?.instance();
    let site = site::of(config)?;
    let revoked = site.revoked(&[], &[]).unwrap_or_else(|problem| {
        out::warning(format_args!("ordain: warning: {problem}. The backup has only the key file's revocations"));
        Revoked::of_keys(&site.ring)
    });
    let header = site.header(instance, Instance::NONE, &revoked);
    let mut transfer = Transfer { args, connector: &connector, path: &path, header: &header, has_used_stdout: false };
    let written = transfer.run()?;
    if let Some(keep) = args.keep {
        let owner = Owner { header: &header, ancestry: &written.ancestry, keys: &site.key_ids() };
        let pruning = Pruning::plan(&args.file, &path, keep, &owner, out::NOTICES)?;
        pruning.execute::<Error>(|old| Ok(out::line(format_args!("{}: deleted", old.display()))?))?;
    }
    Ok(Status::Done.into())
}

/// What the rows of a backup have said of it.
#[derive(Default)]
struct Written {
    head: Head,
    ancestry: Ancestry,
}

/// Fetches one backup from some server.
struct Transfer<'a> {
    args: &'a Args,
    connector: &'a Connector,
    path: &'a Path,
    header: &'a Header,
    /// Standard output has got a beginning, and no other attempt can follow that.
    has_used_stdout: bool,
}

impl Transfer<'_> {
    fn run(&mut self) -> Result<Written, Error> {
        let mut problems = Vec::new();
        let mut status = Status::No;
        for server in self.args.server.map_or(ServerSet::all(self.header.servers.len()), ServerSet::of) {
            let problem = match self.try_server(server) {
                Ok(written) => {
                    self.report(&written.head, server)?;
                    return Ok(written);
                }
                // No other server would help.
                Err(Incomplete::Store(cause)) => return Err(Error::file("backup", self.path, &cause)),
                Err(problem) => problem,
            };
            // A later attempt may succeed, unless every server runs a release without backups.
            if !matches!(problem, Incomplete::Unsupported) {
                status = Status::Unreachable;
            }
            problems.push(format!("server {server} {}", self.explain(&problem)));
            if self.has_used_stdout {
                break;
            }
        }
        let what = if self.has_used_stdout { "the output is no whole backup" } else { "no backup was written" };
        Err(Error::new(status, format!("{what}: {}", problems.join("; "))))
    }

    fn report(&self, head: &Head, server: ServerId) -> Result<(), Error> {
        let records = head.last.get() + 1 - head.first.get();
        let contents = format!("instance {} up to number {}, with {records} records", self.header.instance, head.last);
        Ok(out::result_beside(self.path, format_args!("{}: {contents}, from server {server}", self.path.display()))?)
    }

    fn explain(&self, problem: &Incomplete) -> String {
        let why = match problem {
            Incomplete::Unsupported => "runs a release without backups: upgrade it",
            Incomplete::Overtaken => {
                "gave its snapshot up, for a peer or because records left retention faster than they were \
                 sent: try again, from a nearer host or at a lower load"
            }
            Incomplete::Query(QueryError::Overloaded(_)) => {
                "is busy with another backup, a checkpoint or a peer: try again"
            }
            Incomplete::Query(QueryError::NotMember(_)) if self.args.server.is_some() => "has no state",
            Incomplete::Query(QueryError::NotMember(_)) => "is not part of a majority: --server takes what it has",
            Incomplete::Query(QueryError::Unreachable) => "does not answer",
            Incomplete::Query(other) => return format!("fails: {other}"),
            Incomplete::Store(cause) => return format!("fails: {cause}"),
        };
        why.to_owned()
    }

    fn reader(&self, server: ServerId) -> Result<Reader, QueryError> {
        Ok(Reader::open_with(self.connector, Some(server), self.args.timeout)?.with_instance(self.header.instance))
    }

    fn try_server(&mut self, server: ServerId) -> Result<Written, Incomplete> {
        // R-BARRIER: once a server has listed the registrations, it has delivered all that was answered before.
        if let Err(ordain_client::RegistryError::Query(error)) = Registry::from(self.reader(server)?).list() {
            // Only with `--server` does the operator accept a state that may be behind.
            if self.args.server.is_none() {
                return Err(error.into());
            }
            out::warning(format_args!(
                "ordain: warning: server {server} reaches no majority, so it may lack answered transactions"
            ));
        }
        for _ in 1..ATTEMPTS {
            match self.fetch(server) {
                Err(Incomplete::Overtaken) if !self.has_used_stdout => {}
                result => return result,
            }
        }
        self.fetch(server)
    }

    /// Makes one attempt to write the backup from this server's snapshot.
    fn fetch(&mut self, server: ServerId) -> Result<Written, Incomplete> {
        let reader = self.reader(server)?;
        let mut draft = Draft::new(self.path, self.header)?;
        let mut written = Written::default();
        let mut unsynced = 0;
        let mut late_acks = LateAcks::default();
        // From the first cursor that `late_acks` concerns, chunks are kept here and written last, so that `record_acks`
        // can add what was acknowledged during the transfer.
        let mut deferred_chunks = Vec::new();
        reader.backup(|chunk| {
            let mut is_deferred = !deferred_chunks.is_empty();
            for row in rows(chunk).map_while(Result::ok) {
                late_acks.note(&row);
                match row {
                    Row::Head(head) => written.head = head,
                    Row::Ancestry(ancestry) => written.ancestry = ancestry,
                    Row::LongCursor((cursor, _)) => is_deferred |= late_acks.concerns(&cursor),
                    _ => {}
                }
            }
            if is_deferred {
                deferred_chunks.push(chunk.to_vec());
                return Ok(());
            }
            // A file can be begun again, but what goes to standard output cannot be taken back.
            self.has_used_stdout = file::is_standard(self.path);
            unsynced += chunk.len();
            if unsynced >= SYNC_EVERY {
                unsynced = 0;
                draft.sync()?;
            }
            draft.rows(chunk)
        })?;
        if !deferred_chunks.is_empty() {
            self.record_acks(server, &late_acks, &mut deferred_chunks)?;
        }
        for chunk in &deferred_chunks {
            draft.rows(chunk)?;
        }
        draft.finish()?;
        Ok(written)
    }

    /// Puts the present positions of the cursors into their rows.
    fn record_acks(&self, server: ServerId, late_acks: &LateAcks, chunks: &mut [Vec<u8>]) -> Result<(), QueryError> {
        let Ok(states) = Registry::from(self.reader(server)?).cursors_with_votes() else {
            out::warning(format_args!(
                "ordain: warning: server {server} does not list its cursors, so a restore needs the archive for what \
                 they have acknowledged during the backup"
            ));
            return Ok(());
        };
        for chunk in chunks {
            let mut offset = 0;
            for mut row in rows(&chunk.clone()).map_while(Result::ok) {
                if let Row::LongCursor((cursor, _)) = &mut row
                    && let Some(state) = states.iter().find(|state| state.cursor == cursor.id)
                {
                    late_acks.record(cursor, state.acked.get());
                    row.write(&mut chunk[offset..]).expect("the row keeps its length");
                }
                offset += row.bytes();
            }
        }
        Ok(())
    }
}
