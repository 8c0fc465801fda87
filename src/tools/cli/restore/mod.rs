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

A restore starts a new cluster state, with a new instance id, that continues the order of the original cluster. The \
restore point (`cut` in the output) is the last order number that is kept. The restored cluster consists of the \
servers in the configuration, so you can use a restore to add or remove servers.

All servers of the original cluster must be stopped, and must stay stopped. If a server is still running, save its \
state before you stop it: `ordain backup FILE --server N`. Old journals are moved to aside-TIME in journal.dir; \
nothing is deleted. If the command is interrupted, run it again.

The runbook is docs/operate/recovery.md. To fail over to a standby site, follow docs/operate/standby.md. \
docs/reference/commands.md says how the command chooses among its sources.

Exit status: 0 success; 1 a server is still running, or the sources are not enough for this restore; 2 usage error, or \
not confirmed; 77 permission denied.";

#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
pub(super) struct Args {
    /// A backup, a directory of backups, a state directory or a journal. If you give several sources, the newest is
    /// restored. If you also give an archive, its later transactions are replayed on top. Use - for standard input
    #[arg(value_name = "SOURCE", required = true)]
    sources: Vec<PathBuf>,
    #[command(flatten)]
    server: OneServer,
    #[command(flatten)]
    confirmed: Confirmed,
    /// Fail if any transaction would be lost. With this flag, you confirm that the sources include journals from a
    /// majority of the servers, and that none of those journals is an old copy. For a standby, you confirm that the
    /// move which `ordain stop --all --standby` began was not called off
    #[arg(long)]
    lossless: bool,
    /// Restore even if a registered reader needs transactions that no source has. That reader gets an error when it
    /// reaches the gap
    #[arg(long, conflicts_with = "lossless")]
    allow_gaps: bool,
    /// Restore up to and including this order number or time. A time without an offset is in UTC [default: the last
    /// transaction in the sources]
    #[arg(long, value_name = "NUMBER|TIME", value_parser = point, conflicts_with = "lossless")]
    to: Option<Point>,
    /// Rehearse a failover to a standby. The standby's directory is not changed, so `ordain backup --follow` can keep
    /// running. The configuration must have a different cluster key than the live cluster
    #[arg(long)]
    drill: bool,
    /// Write the restored state to this file instead of installing it. Then run `ordain install-successor` on each
    /// host. Use - for standard output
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
            request: Request {
                to: self.to,
                is_lossless: self.lossless,
                allows_gaps: self.allow_gaps,
                confirmed: &self.confirmed.yes,
            },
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
        Task::Install(file) => install::complete(restore.install(&file.header, &file.path), file.state, file.archives)?,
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
    restore.write_out(&approved, out)?;
    let command = restore.install_command(out);
    let next = format!(
        "next, copy the output file to each server's host. Within an hour, run this command on each host, replacing N \
         with the server's id: {command} --id N"
    );
    Ok(out::result_beside(out, format_args!("{begun}\n{next}"))?)
}

fn finish(restore: &Restore<'_>, SuccessorFile { path, header, state, archives }: SuccessorFile) -> Result<(), Error> {
    let cut = state.ledger().ancestry().parent().unwrap_or_default();
    out::note(format_args!("ordain: resuming an interrupted restore from {}", path.display()));
    install::complete(restore.install(&header, &path), state, archives)?;
    Ok(out::line(begun(header.instance, cut))?)
}
