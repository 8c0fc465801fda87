//! `ordain restore`: begins a successor from what is left of an instance. `docs/operate/recovery.md` is the runbook.
//!
//! - `sources` reads journals and backups, and `archives` continues them;
//!   `site` finds what else runs and lies here; `outlook` tells the operator.
//! - `install` is the command that gives servers a successor, and `receipts` remembers that; `stopped` changes their files.
//!
//! **Why a file in between.** Journals end at different places, and each restore draws a new instance. So there is one
//! restore, which writes the successor's file, and every server installs that. A restore that installs the servers itself
//! keeps the file in a state directory until it has, so a repeat finishes it.
//! **Not here**: the cut, and the first state (`protocol::restore`); what a host holds (`server::startup::holding`).

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use ordain_engine::huge_pages;
use ordain_journal::backup::Header;
use ordain_protocol::restore::{Remains, Successor};
use ordain_server::startup::holding::{Holding, unfinished, unfinished_path};
use ordain_server::startup::permissions;
use ordain_types::{Instance, ServerSet, majority_of};

use self::archives::{Archives, Point};
use self::install::Install;
use self::site::{Beyond, Site};
use self::sources::Sources;
use crate::backup::file::{self, Draft};
use crate::backup::folder;
use crate::error::{Error, Status, unchanged};
use crate::flags::OneServer;
use crate::flags::instance::Confirmed;
use crate::out;

pub(super) mod archives;
pub(super) mod install;
mod outlook;
mod receipts;
pub(super) mod site;
pub(super) mod sources;
pub(super) mod stopped;

const HELP: &str = "Examples:
  ordain restore monday.backup --config d/ordain.toml              says what would be lost; changes nothing
  ordain restore monday.backup copy-of-archive --to 2026-12-26T14:03 --config d/ordain.toml --yes 00c0ffee00c0ffee
  ordain restore d/state-1 --config d/ordain.toml --yes 00c0ffee00c0ffee
  ordain restore d/state-* --config d/ordain.toml --lossless --yes 00c0ffee00c0ffee      to resize

With servers on several hosts, restore once, copy the file, and install it on each host within an hour:
  ordain restore monday.backup --yes 00c0ffee00c0ffee --out successor
  ordain install-successor successor --id 2

A restore creates a successor: a new instance that continues the order of the old one, its parent. The last order \
number that it keeps is called the cut, and is the last number in the newest source. If you also give a copy of an \
archive, the cut moves to the archive's end, or to --to. For a directory of backups, that includes the copies in it \
and in the directories directly under it.

The successor has the servers that the configuration lists, however many the parent had. It keeps numbers, sequences, \
remembered ids, registrations, backlogs and revocations. A client that has seen a number beyond the cut gets an error \
that names the cut.

All servers of the parent must be stopped, and stay so. If one has survived and still runs, first save what it has: `ordain \
backup FILE --server N`. Old journals are moved to aside-TIME in journal.dir; nothing is deleted. If the command is \
interrupted, repeat it. The runbook is docs/operate/recovery.md.

Given only a successor's file, it does what `ordain install-successor` does, unless --yes names that successor.

Exit status: 0 done; 1 a server is still running, or the sources do not suffice; 2 usage, or not confirmed; 77 \
permission.";

#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
pub(super) struct Args {
    /// What to restore from: backups, directories of backups, state directories or journals, of which the newest is
    /// used, and copies of archives; - is standard input
    #[arg(value_name = "SOURCE", required = true)]
    sources: Vec<PathBuf>,
    #[command(flatten)]
    server: OneServer,
    #[command(flatten)]
    confirmed: Confirmed,
    /// Fail unless no transaction is lost. You assert that the sources are the latest journals of a majority of the
    /// servers
    #[arg(long)]
    lossless: bool,
    /// End with this order number, or with the last transaction at or before this time in UTC [default: the end]
    #[arg(long, value_name = "NUMBER|TIME", value_parser = Point::parse, conflicts_with = "lossless")]
    to: Option<Point>,
    /// Only write the restored state to this file, for `ordain install-successor` on each host; - is standard output
    #[arg(long, value_name = "FILE", conflicts_with = "id")]
    out: Option<PathBuf>,
}

pub(super) fn run(args: &Args) -> Result<ExitCode, Error> {
    args.out.as_deref().map_or(Ok(()), |out| file::check_is_free(out).map_err(|error| exists(args, out, error)))?;
    // A ledger loads much faster into huge pages, and clients wait.
    huge_pages::gather();
    let site = Site::new(args.server.load()?)?;
    let (restore, holdings) = (Restore { args, site: &site, yes: &args.confirmed.yes }, site.holdings()?);
    let is_source = |path: &Path| args.sources.iter().any(|it| it.canonicalize().ok() == path.canonicalize().ok());
    let has_ledger = |(_, path): &(Instance, PathBuf)| path.metadata().is_ok_and(|it| it.len() > 0);
    let mut begun = holdings.iter().flat_map(|holding| unfinished(&holding.state_dir)).filter(has_ledger);
    if let Some((_, path)) = begun.find(|(of, path)| !restore.yes.contains(of) && !is_source(path)) {
        return restore.finish(&path).map(|()| Status::Done.into());
    }
    let (sources, archives) = restore.read(None)?;
    match sources.headers.iter().find(|it| it.parent != Instance::NONE && !restore.yes.contains(&it.instance)) {
        None => restore.begin(sources, &archives, holdings)?,
        Some(header) if args.sources.len() == 1 && args.out.is_none() => {
            restore.install(header, &args.sources[0]).run(sources.remains)?;
        }
        Some(Header { instance, .. }) => {
            let fix = format!(
                "Install it with `ordain install-successor`; or if instance {instance} has ended, add --yes {instance}"
            );
            return Err(unchanged(Status::Usage, format!("a source is the file of a successor. {fix}")));
        }
    }
    Ok(Status::Done.into())
}

/// The error for an `--out` that exists. Advising another name would lead a repeat to a second successor.
fn exists(args: &Args, out: &Path, error: Error) -> Error {
    let reach = |parent| {
        let site = Site::new(args.server.load().ok()?).ok()?;
        let (sources, _) = Restore { args, site: &site, yes: &[] }.read(Some(parent)).ok()?;
        Some(sources.remains.ledger().last_order())
    };
    match successor_in(out) {
        Some((header, own))
            if let Some(last) = reach(header.parent).filter(|last| *last > own.ledger().last_order()) =>
        {
            let (out, cut) = (out.display(), own.ledger().last_order());
            unchanged(
                Status::Usage,
                format!(
                    "{out} exists, and is OUT OF DATE: it ends at number {cut}, and the sources reach {last}. If a server has \
                     installed it, go on with that restore. If not, never install it: delete it, or give --out another name"
                ),
            )
        }
        Some((header, own)) => unchanged(
            Status::Usage,
            format!(
                "{} exists, and is whole: by it, {}. If you are repeating that restore, it is done: go on with `ordain \
                 install-successor`. If you want another one, delete the file and its copies first",
                out.display(),
                begun(header.instance, own.ledger().ancestry().parent().unwrap_or_default())
            ),
        ),
        _ => error,
    }
}

/// What a file holds, if it is a successor's.
fn successor_in(path: &Path) -> Option<(Header, Remains)> {
    let read = (path.is_file() && !file::is_standard(path)).then(|| file::read(path));
    read?.ok().filter(|(header, _)| header.parent != Instance::NONE)
}

struct Restore<'a> {
    args: &'a Args,
    site: &'a Site,
    yes: &'a [Instance],
}

impl Restore<'_> {
    fn read(&self, only: Option<Instance>) -> Result<(Sources, Archives), Error> {
        let (mut archives, mut others) = Archives::among(&self.args.sources)?;
        let folders: Vec<_> = self.args.sources.iter().filter(|dir| !folder::list(dir).is_empty()).collect();
        folders.iter().try_for_each(|dir| archives.add_below(dir))?;
        others.retain(|it| !folders.contains(&it));
        // Until a successor has a backup of its own, its file takes the place of its parent's.
        if !folders.is_empty() && others.iter().all(|it| successor_in(it).is_none()) {
            others.extend(folders.iter().filter_map(|dir| archives::backup_in(dir, self.args.to)));
        }
        if others.is_empty() {
            return Err(unchanged(
                Status::Usage,
                "an archive has no cursors and not all sequences; give a backup too, however old",
            ));
        } else if self.args.lossless && !archives.is_empty() {
            return Err(unchanged(
                Status::Usage,
                "--lossless takes only journals: an archive may lack the last transactions",
            ));
        }
        let mut sources = Sources::read(&others, Some(&self.site.config), only)?;
        if archives.continue_to(&mut sources.remains, self.args.to)? {
            sources.newest = "the archive".into();
        }
        Ok((sources, archives))
    }

    fn install<'a>(&'a self, header: &'a Header, file: &'a Path) -> Install<'a> {
        Install { site: self.site, server: &self.args.server, yes: self.yes, header, file }
    }

    /// The command that installs a file, with this one's configuration.
    fn command(&self, file: &Path) -> String {
        let config = out::quoted(self.site.config.path());
        let mut command = format!("ordain install-successor {} --config {config}", out::quoted(file));
        for setting in &self.args.server.set {
            command += &format!(" --set {}", out::quoted(setting));
        }
        command
    }

    /// Finishes an interrupted restore, if this command asks for no more than that gives.
    fn finish(&self, path: &Path) -> Result<(), Error> {
        let (header, own) = file::read(path)?;
        let (cut, instance) = (own.ledger().ancestry().parent().unwrap_or_default(), header.instance);
        let is_newer = || {
            let last = self.read(Some(header.parent)).map(|(sources, _)| sources.remains.ledger().last_order());
            last.is_ok_and(|last| last > cut.order || (self.args.to.is_some() && last != cut.order))
        };
        let is_same =
            self.yes.contains(&header.parent) && self.args.out.is_none() && self.args.lossless == cut.is_lossless;
        let fits = own.servers() == self.site.servers();
        if !is_same || !fits || is_newer() {
            let finish = if fits {
                format!("Finish it with `{}`", self.command(path))
            } else {
                format!("Configure its {} servers again to finish it", own.servers())
            };
            let other = format!("another restore was interrupted: {}", begun(instance, cut));
            return Err(unchanged(Status::Usage, format!("{other}. {finish}; or to give it up, add --yes {instance}")));
        }
        out::note(format_args!("ordain: finishing the restore that was interrupted, from {}", path.display()));
        self.install(&header, path).run(own)?;
        Ok(out::line(begun(instance, cut))?)
    }

    fn begin(&self, sources: Sources, archives: &Archives, holdings: Vec<Holding>) -> Result<(), Error> {
        let (args, site, parent) = (self.args, self.site, sources.remains.instance());
        self.check_parent(&sources.remains, &holdings)?;
        self.check_lossless(&sources.remains)?;
        let in_use = holdings.iter().find(|holding| holding.is_in_use()).map(|holding| holding.state_dir.clone());
        let instance = Instance::new(ordain_client::seed().max(1));
        let header = site.header(instance, parent, &site.revoked(&sources.state_dirs, &sources.headers)?);
        let table = outlook::table(&sources, &site.config, args.lossless);
        let Sources { remains, headers, in_use: source_in_use, .. } = sources;
        let remains = if args.lossless { remains.deliver_all() } else { remains };
        let beyond = Beyond::of(holdings, (parent, instance), remains.ledger(), header.written)?;
        let stopped = self.check_is_stopped(&headers, source_in_use.or(in_use));
        if stopped.is_ok() {
            outlook::judge(&beyond, args.lossless)?;
        }
        out::notes(table);
        stopped.and_then(|()| self.check_confirmed(parent))?;
        let successor = || {
            Successor::in_place_of(&beyond.branches, remains, instance, site.servers(), args.lossless)
                .expect("it was checked")
        };
        let Some(out) = &args.out else { return self.install_here(&header, archives, successor) };
        if !archives.is_empty() {
            out::note(
                "ordain: before the servers start, also copy the archive's files into archive.dir of at least one server",
            );
        }
        let (begun, command) = (save(&successor(), &header, out)?, self.command(out));
        file::report(
            out,
            format_args!("{begun}\nwithin an hour, copy the file to each server N, and run there: {command} --id N"),
        )
    }

    fn install_here(
        &self,
        header: &Header,
        archives: &Archives,
        successor: impl FnOnce() -> Successor,
    ) -> Result<(), Error> {
        let dir = self.site.config.state_dir(Default::default());
        let file = unfinished_path(&dir, header.instance);
        let install = self.install(header, &file);
        let stopped = install.lock()?;
        let (steps, successor) = (install.plan(&stopped, &[], &[])?, successor());
        let config = &self.site.config;
        for id in ServerSet::all(self.site.servers()).filter(|_| !archives.is_empty()) {
            let dir = config.archive_dir(id);
            if config.settings().archive.size > 0 {
                archives.copy_into(&dir).map_err(|cause| Error::file("archive.dir", &dir, &cause))?;
            } else {
                out::warning(format_args!(
                    "ordain: warning: server {id} has no archive (archive.size), so it keeps only what its memory holds"
                ));
            }
        }
        permissions::make_dir(&dir).map_err(|cause| Error::file("state_dir", &dir, &cause))?;
        let begun = save(&successor, header, &file)?;
        let unfinished = |error: Error| Error::new(error.status(), format!("{error}. Then repeat this command"));
        let lines = install.apply(stopped, steps, Some(&successor)).map_err(unfinished)?;
        Ok(out::text(format_args!("{begun}\n{lines}"))?)
    }

    /// Fails if `--yes` names other instances, and not the sources'.
    fn check_parent(&self, remains: &Remains, holdings: &[Holding]) -> Result<(), Error> {
        let parent = remains.instance();
        let Some(other) = self.yes.first().filter(|_| !self.yes.contains(&parent)) else { return Ok(()) };
        let is_ready = |holding: &&Holding| holding.named == parent && holding.has_vote_in(parent);
        let is_done = holdings.iter().filter(is_ready).count() >= majority_of(self.site.servers());
        let more = match (self.yes.iter().any(|it| remains.ledger().ancestry().has(*it)), is_done) {
            (false, _) => &format!(". If they are the right ones, and that has ended, add --yes {parent}"),
            (true, true) => ", which continues it: that restore is done, so start the servers",
            (true, false) => {
                ", which continues it: run `ordain install-successor` with its file for each server, and start them"
            }
        };
        Err(unchanged(Status::Usage, format!("--yes names {other}, but the sources are of instance {parent}{more}")))
    }

    fn check_confirmed(&self, parent: Instance) -> Result<(), Error> {
        let is_whole = self.site.servers() == 1 || (self.site.is_one_host() && self.args.server.id.is_none());
        let with_out = (self.args.out.is_none() && !is_whole).then_some(
            "All servers must start from one restore: give --out FILE and no --id, and install that file on each host",
        );
        if self.yes.contains(&parent) {
            return with_out.map_or(Ok(()), |text| Err(Error::usage(format!("nothing was changed. {text}"))));
        }
        let ask = "no server of the parent answers, but one may be cut off. Once all are stopped for good, add --yes";
        Err(unchanged(
            Status::Usage,
            format!("{ask} {parent}{}", with_out.map(|it| format!(". {it}")).unwrap_or_default()),
        ))
    }

    fn check_lossless(&self, remains: &Remains) -> Result<(), Error> {
        if !self.args.lossless || remains.has_majority() {
            return Ok(());
        }
        let (voters, servers): (ServerSet, _) = (remains.voters(), remains.servers());
        let found = match voters.len() {
            enough if enough >= majority_of(servers) => "another source shows that these are old copies".to_owned(),
            found => format!("{found} are among the sources"),
        };
        Err(unchanged(
            Status::No,
            format!(
                "--lossless needs the last journals of {} of the parent's {servers} servers, whole, and {found}. Give more \
                 state directories, or do without --lossless",
                majority_of(servers)
            ),
        ))
    }

    /// A drill has another key, so the cluster that it rehearses does not answer it.
    fn check_is_stopped(&self, headers: &[Header], in_use: Option<PathBuf>) -> Result<(), Error> {
        let running = self.site.running(headers)?;
        let running: Vec<_> =
            running.iter().map(|server| format!("{} (instance {})", server.at, server.instance)).collect();
        let why = match in_use {
            _ if !running.is_empty() => format!(
                "a server still runs at {}. Save what it has with `ordain backup FILE --server N`, and stop it",
                running.join(", ")
            ),
            Some(dir) => format!("the server of {} still runs; stop it", dir.display()),
            None => return Ok(()),
        };
        Err(unchanged(Status::No, why))
    }
}

fn begun(instance: Instance, cut: ordain_types::Cut) -> String {
    let loss = if cut.is_lossless { "; nothing is lost" } else { "" };
    format!("instance {instance} continues {} after number {}{loss}", cut.parent, cut.order)
}

/// Writes the successor's file, and says what that begins.
fn save(successor: &Successor, header: &Header, file: &Path) -> Result<String, Error> {
    let written = Draft::new(file, header).and_then(|mut draft| {
        successor.rows().try_for_each(|rows| draft.rows(rows))?;
        draft.finish()
    });
    written.map_err(|cause| Error::file("the successor's file", file, &cause))?;
    Ok(begun(header.instance, successor.ledger().ancestry().parent().unwrap_or_default()))
}
