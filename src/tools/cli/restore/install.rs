//! `ordain install-successor`: makes the servers of this host servers of a successor.
//!
//! **Not here**: what each of them gets ([`ordain_recovery::rules::install`]).

use std::path::PathBuf;
use std::process::ExitCode;

use ordain_protocol::restore::RecoveredState;
use ordain_recovery::archives::Archives;
use ordain_recovery::backup::file;
use ordain_recovery::restore::install::{Install, Installed};
use ordain_recovery::rules::install::{Intent, Step};
use ordain_types::Instance;

use super::site;
use crate::error::{Error, Status};
use crate::flags::OneServer;
use crate::flags::instance::Confirmed;
use crate::out;

const HELP: &str = "Examples:
  ordain install-successor successor --id 2
  ssh host-2 ordain install-successor - --id 2 < successor
  ordain install-successor successor --retire
  ssh new-host ordain backup - | ordain install-successor - --retire

This command installs the restored state (the \"successor\") on one host. First write that state to a file with \
`ordain restore --out FILE`. Then copy the file to each host, run this command there, and start the server. Until the \
restored cluster first starts, the file expires an hour after the restore.

Old journals are moved to aside-TIME in journal.dir; nothing is deleted. If the command is interrupted, run it again. \
The runbook is docs/operate/recovery.md.

Exit status: 0 the server is ready to start, or retired; 1 a server is still running, or installing could assign an \
order number twice; 2 usage error, or not confirmed; 77 permission denied.";

#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
pub(crate) struct Args {
    /// The file that `ordain restore --out` wrote, or - for standard input
    file: PathBuf,
    #[command(flatten)]
    server: OneServer,
    #[command(flatten)]
    confirmed: Confirmed,
    /// Decommission this host. Its server will not join the restored cluster, and can never rejoin the original cluster
    #[arg(long)]
    retire: bool,
}

pub(crate) fn run(args: &Args) -> Result<ExitCode, Error> {
    let site = site::of(args.server.load()?)?;
    let mut archives = Archives::default();
    let (mut header, own) = if args.retire {
        file::read(&args.file)?
    } else {
        let loaded = file::load(&args.file)?;
        archives.add_enclosed(loaded.enclosed)?;
        (loaded.header, loaded.state)
    };
    // The successor's file may be deleted by the time that an old host returns. A retired server gets no state, so a
    // backup of the successor says enough.
    if args.retire
        && header.parent == Instance::NONE
        && let Some(cut) = own.ledger().ancestry().parent()
    {
        header.parent = cut.parent;
    }
    if header.parent == Instance::NONE {
        return Err(Error::usage(format!(
            "{0}: this is a backup, which must be restored before it can be installed. Run `ordain restore {0} --out \
             FILE`, and then install FILE",
            ordain_os::shell::path(&args.file)
        )));
    }
    let mut confirmed = args.confirmed.yes.clone();
    if args.retire {
        // A host may return only after further restores, and all that the successor descends from has ended.
        let ancestors = own.ledger().ancestry().cuts().iter().map(|cut| cut.parent);
        confirmed.extend(ancestors.filter(|ancestor| *ancestor != header.parent));
    }
    let confirmed = &confirmed;
    let intent = if args.retire { Intent::Retire } else { Intent::Install };
    let install = Install { site: &site, id: args.server.id, confirmed, header: &header, file: &args.file, intent };
    complete(install, own, archives)?;
    Ok(Status::Done.into())
}

/// Installs the ledger and the archive files that were read from the file, and says what has become of each server.
pub(super) fn complete(install: Install<'_>, own: RecoveredState, archives: Archives) -> Result<(), Error> {
    let installed = install.plan(own, archives)?.execute()?;
    Ok(out::text(lines(&installed, install.header.instance))?)
}

pub(super) fn lines(installed: &[Installed], instance: Instance) -> String {
    let mut text = String::new();
    for Installed { id, step, was_there, moved } in installed {
        text += &match step {
            Step::Keep if *was_there => {
                format!("server {id} already belongs to instance {instance}, so its state was left as it is")
            }
            Step::Keep | Step::First => format!("server {id} is ready to start in instance {instance}"),
            Step::Fetch => {
                format!(
                    "server {id} is ready to start in instance {instance}, and will fetch its state from the other \
                     servers"
                )
            }
            Step::Retire => format!("server {id} is retired on this host"),
        };
        text.extend(moved.iter().map(|to| format!("; its old journal is in {}", out::name(to))));
        text.push('\n');
    }
    text
}
