//! `ordain journal copy`: copies an archive, or the state of a stopped server, where there is no rsync.

use std::path::Path;

use ordain_recovery::backup::copy::{self, Copied};
use ordain_recovery::backup::mirror::Mirrored;
use ordain_stats::backlogs::size;

use crate::error::Error;
use crate::flags::config::{load, locate};
use crate::out;

pub(crate) const HELP: &str = "Examples:
  ordain journal copy d/archive-1 /mnt/copies --size 500GiB
  ordain journal copy d/state-1 /mnt/copies/state-1

If the source is an archive, the command verifies and copies each file that is missing or incomplete in DIR. The \
server can keep running, and you can repeat the command as often as you like. See docs/operate/archive.md.

If the source is a state directory, the command copies the journal, for use with `ordain restore --lossless`. The \
server must be stopped, and DIR must be new. Never start a server directly from the copy.

Exit status: 0 copied, synced and complete; 1 the copy has a gap or is damaged, the histories differ, the server is \
running, or there is nothing to copy; 2 usage or file error; 77 permission denied.";

pub(crate) fn run(from: &Path, to: &Path, most: Option<u64>) -> Result<(), Error> {
    // The command needs no configuration. If the host has one, that shows which directories are archives of servers.
    let config = locate(None).and_then(|path| load(&path, &[])).ok();
    match copy::run(from, to, most, config.as_ref(), out::NOTICES)? {
        Copied::Archive(mirrored) => show_archive(&mirrored, to),
        Copied::State { is_whole } => {
            out::line(format_args!("{}: copied the state of {}", to.display(), from.display()))?;
            if is_whole {
                return Ok(());
            }
            Err(Error::no(format!(
                "the source journal is incomplete or damaged, and so is the copy; for details, run `ordain journal \
                 check {}`",
                ordain_os::shell::path(from)
            )))
        }
    }
}

fn show_archive(Mirrored { copied, deleted, bytes, flaws }: &Mirrored, to: &Path) -> Result<(), Error> {
    let to = to.display();
    out::line(format_args!(
        "{to}: {copied} files copied, {deleted} deleted; the archive files now total {}",
        size(*bytes)
    ))?;
    if flaws.is_empty() {
        return Ok(());
    }
    let flaws: Vec<String> = flaws.iter().map(ToString::to_string).collect();
    Err(Error::no(format!(
        "{to} is incomplete: {}. A restore would stop at the gap. To fill the gap, copy another server's archive into \
         this directory. If no server has the missing transactions, take a new backup, and move the files that precede \
         the gap out of this directory",
        flaws.join("; ")
    )))
}
