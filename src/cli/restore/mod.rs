//! `ordain restore`: begins a successor from what is left of an instance. `docs/operate/recovery.md` is the runbook.
//!
//! - `sources` reads journals and backups; `install` changes one server's files.
//!
//! **Why a file in between.** Journals end at different places, and each restore draws a new instance. So there is one
//! restore, which writes the successor's file, and every server installs that.
//! **Why that file expires.** Installing it again after the successor has ordered would give those numbers twice.
//! **Not here**: the cut, and the first state (`protocol::restore`).

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use ordain_client::cluster::Cluster;
use ordain_hist::time::utc;
use ordain_journal::backup::Header;
use ordain_journal::{Dir, Journal};
use ordain_keys::keyring::KeyId;
use ordain_os::clock;
use ordain_protocol::restore::{Remains, Successor};
use ordain_server::config::Config;
use ordain_types::{Instance, SERVERS_MAX, ServerSet, Span, Timestamp, majority_of};

use self::install::Stopped;
use self::sources::Sources;
use super::backup::{check_is_free, write_file};
use super::new_instance::journal_error;
use super::status::ask_all;
use super::status::report::Report;
use super::target::{OneServer, Target, instance};
use super::{Error, Status, out};

mod install;
pub(super) mod sources;

const HELP: &str = "Examples:
  ordain restore monday.backup --config d/ordain.toml              says what would be lost; changes nothing
  ordain restore d/state-1 --config d/ordain.toml --yes 00c0ffee00c0ffee
  ordain restore d/state-* --config d/ordain.toml --lossless --yes 00c0ffee00c0ffee      to resize

With servers on several hosts, restore once, copy the file, and install it on each host within an hour:
  ordain restore monday.backup --yes 00c0ffee00c0ffee --out successor
  ordain restore successor --id 2

A successor is a new instance that continues its parent from a cut: the last number of the newest source. It has the servers \
of the configuration, however many the parent had. It keeps numbers, sequences, remembered ids, registrations and backlogs. \
A client that has got beyond the cut gets an error that names it.

All servers of the parent must be stopped, and stay so. If one has survived and still runs, first save what it has: `ordain \
backup FILE --server N`. Old journals are moved to aside-TIME in journal.dir; nothing is deleted. The runbook is \
docs/operate/recovery.md.

Exit status: 0 done; 1 a server runs, or the sources do not suffice; 2 usage, or not confirmed; 77 permission.";

/// How long the file of a successor may be installed.
const FILE_TTL: Span = Span::secs(3_600);

#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
pub(super) struct Args {
    /// Backups, state directories or journals of the parent, of which the newest counts; or the file of a successor
    #[arg(value_name = "SOURCE", required = true)]
    sources: Vec<PathBuf>,
    #[command(flatten)]
    server: OneServer,
    /// The parent's id, to confirm that it is stopped for good; also that of any other instance that a server here leaves
    #[arg(long, value_name = "ID,...", value_delimiter = ',', value_parser = instance::parse)]
    yes: Vec<Instance>,
    /// Lose nothing, or fail. You assert that the sources are the journals that a majority left when it last ran
    #[arg(long)]
    lossless: bool,
    /// Only write the file of the successor, to install on each host
    #[arg(long, value_name = "FILE", conflicts_with = "id")]
    out: Option<PathBuf>,
}

pub(super) fn run(args: &Args) -> Result<ExitCode, Error> {
    args.out.as_deref().map_or(Ok(()), check_is_free)?;
    let config = args.server.load()?;
    let cluster = Target::of_config(config.path(), &args.server.set).cluster()?;
    let (restore, sources) = (Restore { args, config, cluster }, Sources::read(&args.sources)?);
    match sources.headers.iter().find(|header| header.parent != Instance::NONE) {
        // With its own id confirmed, the file is a backup of the successor.
        Some(header) if !args.yes.contains(&header.instance) => restore.install_file(header, sources.remains)?,
        _ => restore.begin(sources)?,
    }
    Ok(Status::Done.into())
}

struct Restore<'a> {
    args: &'a Args,
    config: Config,
    cluster: Cluster,
}

/// The instance of a server that answers.
fn instance_of(server: &Report) -> Option<Instance> {
    instance::parse(server.stranger.as_ref().or(server.instance.as_ref())?).ok()
}

fn unchanged(status: Status, why: impl std::fmt::Display) -> Error {
    Error::new(status, format!("nothing was changed: {why}"))
}

fn restored_already(remains: &Remains, ancestor: Instance) -> &'static str {
    if remains.ledger().ancestry().has(ancestor) {
        ", which continues it: that restore is done, so start the servers"
    } else {
        ""
    }
}

impl Restore<'_> {
    fn servers(&self) -> usize {
        self.cluster.servers.len()
    }

    fn is_one_host(&self) -> bool {
        self.cluster.servers.iter().all(|address| address.ip().is_loopback())
    }

    fn begin(&self, sources: Sources) -> Result<(), Error> {
        let (args, parent) = (self.args, sources.remains.instance());
        self.check_lossless(&sources.remains)?;
        out::notes(self.outlook(&sources));
        if !args.lossless {
            self.check_journals(parent, sources.remains.ledger().time(), clock::realtime(), false)?;
        }
        self.check_is_stopped(&sources)?;
        if let Some(other) = args.yes.first().filter(|_| !args.yes.contains(&parent)) {
            return Err(unchanged(
                Status::Usage,
                format!(
                    "--yes names {other}, but the sources are of instance {parent}{}",
                    restored_already(&sources.remains, *other)
                ),
            ));
        }
        let lacks_out = args.out.is_none() && self.servers() > 1 && (!self.is_one_host() || args.server.id.is_some());
        let with_out =
            "All servers must start from one restore: give --out FILE and no --id, and install that file on each host";
        if !args.yes.contains(&parent) {
            let ask =
                "no server of the parent answers, but one may be cut off. Once all are stopped for good, add --yes";
            let more = if lacks_out { format!(". {with_out}") } else { String::new() };
            return Err(unchanged(Status::Usage, format!("{ask} {parent}{more}")));
        } else if lacks_out {
            return Err(Error::usage(format!("nothing was changed. {with_out}")));
        }
        let instance = Instance::new(ordain_client::seed().max(1));
        let (cluster, servers) = (KeyId::of(&self.config.cluster_key()?).0, self.cluster.servers.clone());
        let header = Header { instance, parent, written: clock::realtime(), cluster, servers };
        let stopped = if args.out.is_none() { self.lock(&header)? } else { Vec::new() };
        let successor =
            Successor::new(sources.remains, instance, self.servers(), args.lossless).expect("it was checked");
        if args.lossless {
            self.check_journals(parent, successor.ledger().time(), header.written, true)?;
        }
        let here = || self.config.state_dir(stopped[0].id).join(format!("successor-{instance}"));
        let file = args.out.clone().unwrap_or_else(here);
        save(&successor, &header, &file)?;
        let (cut, loss) = (successor.ledger().last_order(), if args.lossless { "; nothing is lost" } else { "" });
        let begun = format!("instance {instance} continues {parent} after number {cut}{loss}");
        let command = format!("ordain restore {} --config {}", file.display(), self.config.path().display());
        if args.out.is_some() {
            return Ok(out::text(format_args!(
                "{begun}\nwithin an hour, copy the file to each server N, and run there: {command} --id N\n"
            ))?);
        }
        let unfinished = |error: Error| Error::new(error.status(), format!("{error}. Then finish with `{command}`"));
        let lines = self.install(stopped, instance, Some(&successor)).map_err(unfinished)?;
        std::fs::remove_file(&file).map_err(|cause| Error::file("state_dir", &file, &cause))?;
        Ok(out::text(format_args!("{begun}\n{lines}"))?)
    }

    /// Looks at the parent's journals on this host that are no sources. A restore that promises to lose nothing fails
    /// if one goes beyond the time of its cut, and any other warns.
    fn check_journals(
        &self,
        parent: Instance,
        cut: Timestamp,
        written: Timestamp,
        is_lossless: bool,
    ) -> Result<(), Error> {
        let mut seen: Vec<_> =
            self.args.sources.iter().flat_map(|path| sources::journal_in(path).canonicalize()).collect();
        for dir in ServerSet::all(SERVERS_MAX).into_iter().map(|id| self.config.journal_dir(id)) {
            let Some(real) = dir.canonicalize().ok().filter(|real| !seen.contains(real)) else { continue };
            seen.push(real);
            let journal = Dir::open_read_only(&dir).and_then(|(dir, _)| Journal::inspect(dir, |_, _| {}));
            let found = journal.map_err(journal_error)?.found().checkpoint;
            if found.is_some_and(|found| found.instance == Some(parent) && found.goes_beyond(cut, written)) {
                let newer = format!("the journal in {} goes beyond the cut", dir.display());
                if is_lossless {
                    return Err(unchanged(
                        Status::No,
                        format!("{newer}, so the parent has run since. Restore again, from the current journals"),
                    ));
                }
                out::warning(format_args!("ordain: warning: {newer}; a restore with it as a source loses less"));
            }
        }
        Ok(())
    }

    fn check_lossless(&self, remains: &Remains) -> Result<(), Error> {
        if !self.args.lossless || remains.has_majority() {
            return Ok(());
        }
        let (found, servers) = (remains.voters().len(), remains.servers());
        Err(unchanged(
            Status::No,
            format!(
                "--lossless needs the last journals of {} of the parent's {servers} servers, whole, and {found} are among the \
             sources. Give more state directories, or do without --lossless",
                majority_of(servers)
            ),
        ))
    }

    /// What the operator is told before anything changes.
    fn outlook(&self, Sources { remains, newest, .. }: &Sources) -> String {
        let (ledger, last) = (remains.ledger(), remains.ledger().last_order());
        let (more, loss) = match (self.args.lossless, remains.undecided()) {
            (true, 0) => (String::new(), "nothing".to_owned()),
            (true, count) => (format!(", and up to {count} more that were in flight"), "nothing".to_owned()),
            (false, count) => {
                let mut loss = format!("all that the parent ordered after number {last}");
                loss.extend((count > 0).then(|| format!("; the sources hold {count} transactions without a number")));
                loss.extend(
                    remains.has_majority().then_some(". If no journal here is an old copy, --lossless loses nothing"),
                );
                (String::new(), loss)
            }
        };
        let (records, registered) = (ledger.records_len(), ledger.registered());
        let rows = [
            ("parent", remains.instance().to_string()),
            ("cut", format!("number {last}, from {}{more}", newest.display())),
            ("kept", format!("all sequences; records: {records}; registered participants: {registered}")),
            ("lost", loss),
            ("servers", format!("{} before, {} after", remains.servers(), self.servers())),
        ];
        rows.map(|(name, value)| format!("{name:<9}{value}")).join("\n")
    }

    /// Asks at the configured addresses, and at those in a backup. A drill has another key, and leaves those alone.
    fn check_is_stopped(&self, sources: &Sources) -> Result<(), Error> {
        let (parent, key) = (sources.remains.instance(), KeyId::of(&self.config.cluster_key()?).0);
        let former = sources.headers.iter().filter(|it| it.cluster == key && it.servers != self.cluster.servers);
        for servers in former.map(|header| &header.servers).chain([&self.cluster.servers]) {
            let (seen, _) = ask_all(&Cluster { servers: servers.clone(), ..self.cluster.clone() }, Some(parent));
            let running = seen
                .iter()
                .zip(servers)
                .filter_map(|(server, at)| Some(format!("{at} (instance {})", instance_of(server)?)));
            let running: Vec<_> = running.collect();
            if !running.is_empty() {
                return Err(unchanged(
                    Status::No,
                    format!(
                        "a server still runs at {}. Save what it has with `ordain backup FILE --server N`, and stop it",
                        running.join(", ")
                    ),
                ));
            }
        }
        let in_use =
            |dir: &PathBuf| unchanged(Status::No, format!("the server of {} still runs; stop it", dir.display()));
        sources.in_use.as_ref().map(in_use).map_or(Ok(()), Err)
    }

    fn install_file(&self, header: &Header, own: Remains) -> Result<(), Error> {
        let (args, instance) = (self.args, header.instance);
        let anew = format!("To use it as a backup of that instance instead, add --yes {instance}");
        if args.sources.len() > 1 || args.out.is_some() || own.servers() != self.servers() {
            return Err(unchanged(
                Status::Usage,
                format!(
                    "the file of a successor is installed alone, without --out, and with a configuration of its {} servers. {anew}",
                    own.servers()
                ),
            ));
        }
        let stopped = self.lock(header)?;
        let (seen, _) = ask_all(&self.cluster, Some(instance));
        // Once it has begun, this server may have voted in it and lost its disk.
        let has_begun = seen.iter().any(|server| instance_of(server) == Some(instance) && server.epoch > Some(0));
        if !has_begun && clock::realtime().since(header.written) > FILE_TTL {
            return Err(unchanged(
                Status::No,
                format!(
                    "the file was written at {}Z, and instance {instance} may have ordered since. If other servers have \
                 that instance, start them first. {anew}",
                    utc(header.written)
                ),
            ));
        }
        if !has_begun && seen.iter().any(|server| instance_of(server) == Some(header.parent)) {
            return Err(unchanged(
                Status::No,
                "a server of the parent runs again. Stop it; if the parent has ordered since, restore again",
            ));
        }
        let is_lossless = own.ledger().ancestry().parent().is_some_and(|cut| cut.is_lossless);
        self.check_journals(header.parent, own.ledger().time(), header.written, is_lossless)?;
        let first = Successor::again(own).filter(|_| !has_begun);
        Ok(out::text(self.install(stopped, instance, first.as_ref())?)?)
    }

    /// The servers of this host. On one host these include the parent's that the successor does without.
    fn lock(&self, header: &Header) -> Result<Vec<Stopped>, Error> {
        let (config, all) = (&self.config, ServerSet::all(self.servers()));
        let ids = if self.is_one_host() && self.args.server.id.is_none() {
            let has_own_dir = |id| config.state_dir(id) != config.state_dir(Default::default());
            all | ServerSet::all(SERVERS_MAX)
                .filter(|id| has_own_dir(id) && config.state_dir(id).join("instance").exists())
        } else {
            ServerSet::of(self.args.server.id(config)?)
        };
        let mut stopped = ids.into_iter().map(|id| Stopped::lock(config, id)).collect::<Result<Vec<_>, _>>()?;
        stopped.retain(|server| all.contains(server.id) || server.held != Instance::NONE);
        let known = [&[Instance::NONE, header.parent, header.instance], &self.args.yes[..]].concat();
        match stopped.iter().find(|server| !known.contains(&server.held)) {
            Some(Stopped { id, held, .. }) => Err(unchanged(
                Status::Usage,
                format!(
                    "server {id} belongs to instance {held}, which is not the parent. If you have restored already, just start \
                     the servers. To give up that instance and all that it has ordered, add --yes {held}"
                ),
            )),
            None => Ok(stopped),
        }
    }

    /// Returns a line for each server. They are written side by side, since clients wait.
    fn install(&self, stopped: Vec<Stopped>, instance: Instance, first: Option<&Successor>) -> Result<String, Error> {
        let one = |server: Stopped| {
            let id = server.id;
            let (what, aside) = if server.held == instance {
                (format!("belongs to instance {instance} already, and is left as it is"), String::new())
            } else if id.index() >= self.servers() {
                ("is retired".to_owned(), server.bind(&self.config, Instance::NONE, None)?)
            } else {
                let how = if first.is_some() { "" } else { ", whose state it fetches from the others" };
                (format!("is ready to start in instance {instance}{how}"), server.bind(&self.config, instance, first)?)
            };
            Ok(format!("server {id} {what}{aside}\n"))
        };
        std::thread::scope(|scope| {
            let threads: Vec<_> = stopped.into_iter().map(|server| scope.spawn(|| one(server))).collect();
            threads
                .into_iter()
                .map(|thread| thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
                .collect()
        })
    }
}

fn save(successor: &Successor, header: &Header, file: &Path) -> Result<(), Error> {
    let written = write_file(file, header, |writer| {
        let mut failure = None;
        successor.rows(|rows| failure = failure.take().or_else(|| writer.rows(rows).err()));
        failure.map_or(Ok(()), Err)
    });
    written.map_err(|cause| Error::file("the successor's file", file, &cause))
}
