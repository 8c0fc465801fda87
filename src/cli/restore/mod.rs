//! `ordain restore`: begins a successor from what is left of an instance. `docs/operate/recovery.md` is the runbook.
//!
//! `summary` shows the plan, `site` asks the servers, and `install` is the command that gives servers a successor.
//! **Not here**: making and executing the plan ([`ordain_recovery`]).

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use ordain_engine::huge_pages;
use ordain_recovery::backup::file;
use ordain_recovery::restore::{Restore, SuccessorFile, Task, begun, check_is_no_successor};
use ordain_recovery::rules::plan::Plan;
use ordain_recovery::rules::{Point, Request};
use ordain_recovery::site::Site;

use self::summary::Summary;
use crate::error::{Error, Status};
use crate::flags::instance::Confirmed;
use crate::flags::{DATE, OneServer, date};
use crate::out;

pub(super) mod install;
pub(super) mod site;
mod summary;

const HELP: &str = "Examples:
  ordain restore monday.backup --config d/ordain.toml              shows what would be lost; changes nothing
  ordain restore monday.backup copy-of-archive --to 2026-12-26T14:03 --config d/ordain.toml --yes 00c0ffee00c0ffee
  ordain restore d/state-1 --config d/ordain.toml --yes 00c0ffee00c0ffee
  ordain restore d/state-* --config d/ordain.toml --lossless --yes 00c0ffee00c0ffee      to resize

With servers on several hosts, restore once, copy the file, and install it on each host within an hour:
  ordain restore monday.backup --yes 00c0ffee00c0ffee --out successor
  ordain install-successor successor --id 2

A restore creates a new instance, called the successor, that continues the order of the old instance, called the \
parent. The last order number that the restore keeps is called the cut. By default, the cut is the last number in the \
newest source. If you also give a copy of an archive, the cut moves to the end of that archive, or to the point that \
you choose with --to.

If a source is a directory of backups, the command also reads the archive copies in that directory and in its \
immediate subdirectories. The command then follows the history of this cluster's newest backup, and --to selects a \
point in that history. (`ordain backup --help` says which backups count as this cluster's.) A second restore therefore \
does not bring back the transactions that the first restore discarded. To recover them, give the parent's backup and \
the archive instead of the directory. If the servers have started over with a new order, you can still restore the \
last backup of the previous order: put that backup's instance id first in --yes.

Journals in a source's aside-TIME directories are read too. If a journal or an archive on this host goes beyond the \
cut, the command reports it. Without --out, the command also copies the newest archive files from the sources to the \
successor, as many as fit into archive.size and on the disk.

The successor consists of the servers in the configuration, so it can have more or fewer servers than the parent. It \
keeps the parent's order numbers, shard sequence numbers, recent transaction ids, participant registrations, backlogs \
and revocations. It also gets the archive files that subscribers have yet to acknowledge. A client that has seen a \
number beyond the cut gets an error that names the cut.

All servers of the parent must be stopped, and must stay stopped. If one of those servers is still running, first save \
its state: `ordain backup FILE --server N`. Old journals are moved to aside-TIME in journal.dir; nothing is deleted. \
If the command is interrupted, run it again. If the restore had already finished, the second run changes nothing, says \
why, and exits with 2. The runbook is docs/operate/recovery.md.

To fail over to a standby, stop its follower (`ordain backup --follow`), and give the standby's directory as the \
source. The restore marks that directory as ended, so that the follower can never acknowledge another transaction. The \
successor does not inherit the follower's cursor. To rehearse a failover without changing the directory, add --drill.

If the only source is a successor's file, the command acts like `ordain install-successor`, unless --yes names that \
successor.

Exit status: 0 success; 1 a server is still running, or the sources are not enough for this restore; 2 usage error, or \
not confirmed; 77 permission denied.";

#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
pub(super) struct Args {
    /// Backups, directories of backups, state directories or journals; the newest one is restored. You can also add
    /// copies of archives. Use - for standard input
    #[arg(value_name = "SOURCE", required = true)]
    sources: Vec<PathBuf>,
    #[command(flatten)]
    server: OneServer,
    #[command(flatten)]
    confirmed: Confirmed,
    /// Fail if any transaction would be lost. With this flag, you confirm that the sources include journals from a
    /// majority of the servers, and that none of those journals is an old copy
    #[arg(long)]
    lossless: bool,
    /// Restore up to this order number, or up to the last transaction at or before this time (UTC unless it has an
    /// offset) [default: the end]
    #[arg(long, value_name = "NUMBER|TIME", value_parser = point, conflicts_with = "lossless")]
    to: Option<Point>,
    /// Rehearse the restore of a standby's directory without changing it, so that its follower can keep running. The
    /// configuration must have a different cluster key
    #[arg(long)]
    drill: bool,
    /// Only write the restored state to this file, for `ordain install-successor` on each host; - is standard output
    #[arg(long, value_name = "FILE", conflicts_with = "id")]
    out: Option<PathBuf>,
}

fn point(text: &str) -> Result<Point, String> {
    if let Some(time) = date(text) {
        return Ok(Point::Time(time));
    }
    text.trim().parse().map(Point::Number).map_err(|_| format!("give an order number, or {DATE}"))
}

impl Args {
    fn restore_at<'a>(&'a self, site: &'a Site) -> Restore<'a> {
        Restore {
            site,
            sources: &self.sources,
            request: Request { to: self.to, is_lossless: self.lossless, confirmed: &self.confirmed.yes },
            is_drill: self.drill,
            id: self.server.id,
            out: self.out.as_deref(),
            overrides: &self.server.set,
        }
    }
}

pub(super) fn run(args: &Args) -> Result<ExitCode, Error> {
    if let Some(out) = &args.out {
        check_is_free(args, out)?;
    }
    // A ledger loads much faster into huge pages, and clients wait.
    huge_pages::use_one_heap();
    let site = site::of(args.server.load()?)?;
    let restore = args.restore_at(&site);
    let _locks = restore.lock_standbys()?;
    match restore.plan()? {
        Task::Begin(plan) => begin(&restore, *plan)?,
        Task::Install(file) => install::complete(restore.install(&file.header, &file.path), file.state)?,
        Task::Finish(file) => finish(&restore, *file)?,
    }
    Ok(Status::Done.into())
}

/// Fails if the file of `--out` exists. A successor's file gets an error of its own, since the advice to choose another
/// name would lead to a second successor.
fn check_is_free(args: &Args, out: &Path) -> Result<(), Error> {
    let Err(taken) = file::check_is_free(out, out::NOTICES) else { return Ok(()) };
    let site = args.server.load().and_then(site::of).ok();
    check_is_no_successor(out, site.as_ref().map(|site| args.restore_at(site)).as_ref())?;
    Err(taken.into())
}

/// Nothing is written until the losses are shown, and the operator has confirmed.
fn begin(restore: &Restore<'_>, plan: Plan) -> Result<(), Error> {
    out::notes(Summary { plan: &plan, config: &restore.site.config }.table());
    let approved = plan.approve()?;
    let instance = approved.header.instance;
    let begun = begun(instance, approved.successor.ledger().ancestry().parent().unwrap_or_default());
    let Some(out) = restore.out else {
        let installed = restore.install_here(approved)?;
        return Ok(out::text(format_args!("{begun}\n{}", install::lines(&installed, instance)))?);
    };
    let what = match restore.write_out(&approved, out)? {
        Some(dir) => format!("the successor's file and the archive files in {}", dir.display()),
        None => "the successor's file".to_owned(),
    };
    let command = restore.install_command(out);
    let next = format!(
        "next, within an hour, copy {what} to each server's host, and run this command there with the server's id as \
         N: {command} --id N"
    );
    Ok(out::result_beside(out, format_args!("{begun}\n{next}"))?)
}

fn finish(restore: &Restore<'_>, SuccessorFile { path, header, state }: SuccessorFile) -> Result<(), Error> {
    let cut = state.ledger().ancestry().parent().unwrap_or_default();
    out::note(format_args!("ordain: resuming an interrupted restore from {}", path.display()));
    install::complete(restore.install(&header, &path), state)?;
    Ok(out::line(begun(header.instance, cut))?)
}
