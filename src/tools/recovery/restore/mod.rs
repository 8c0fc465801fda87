//! `ordain restore` on a real host: reads it for the [rules](crate::rules), and executes what they approve.
//!
//! - [`read`] reads the sources, and `transfer` copies archive files.
//! - [`install`] gives servers a successor, and `receipts` remembers that; [`stopped`] changes their files.
//!
//! **Why a file in between.** Journals end at different places, and each restore draws a new instance. So there is one
//! restore, which writes the successor's file, and every server installs that. A restore that installs the servers
//! itself keeps the file in a state directory until it has, so a repeat finishes it.

use std::fs::File;
use std::path::{Path, PathBuf};

use ordain_disk::paths::look_at;
use ordain_journal::backup::Header;
use ordain_protocol::restore::{RecoveredState, Successor};
use ordain_server::startup::holding::{Holding, unfinished, unfinished_path};
use ordain_server::startup::permissions;
use ordain_types::{Cut, Instance, OrderNo, ServerId, ServerSet};

use self::install::{Install, Installed};
use self::read::Directories;
use crate::archives::Archives;
use crate::backup::file::{self, Draft};
use crate::error::{Error, misused};
use crate::paths::is_same_path;
use crate::rules::Request;
use crate::rules::install::Intent;
use crate::rules::parent::Parent;
use crate::rules::plan::{Approved, Host, Plan};
use crate::site::Site;
use crate::standby::{self, standbys_among};

pub mod install;
pub mod read;
mod receipts;
pub mod stopped;
pub(crate) mod transfer;

/// One call of the command.
pub struct Restore<'a> {
    pub site: &'a Site,
    pub sources: &'a [PathBuf],
    pub request: Request<'a>,
    /// The standbys among the sources go on following.
    pub is_drill: bool,
    /// The server, if the operator has named one.
    pub id: Option<u8>,
    /// Where the successor's file goes, unless the command installs it.
    pub out: Option<&'a Path>,
    /// The settings that the command overrides.
    pub overrides: &'a [String],
}

/// What the command turns out to mean.
pub enum Task {
    /// It makes a new successor.
    Begin(Box<Plan>),
    /// Its only source is a successor's file.
    Install(Box<SuccessorFile>),
    /// It repeats a restore that was interrupted after it had written this file.
    Finish(Box<SuccessorFile>),
}

pub struct SuccessorFile {
    pub path: PathBuf,
    pub header: Header,
    pub state: RecoveredState,
    /// The archive files within it.
    pub archives: Archives,
}

impl Restore<'_> {
    /// Keeps the followers of the standbys among the sources from running, for as long as the result lives. Fails if
    /// one runs. Call it before [`Self::plan`], or the follower could acknowledge more than the plan has.
    pub fn lock_standbys(&self) -> Result<Vec<File>, Error> {
        let notices = self.site.notices;
        let standbys = standbys_among(self.sources)?;
        if self.is_drill && standbys.is_empty() {
            return Err(Error::usage(
                "none of the sources is a standby's directory, so --drill does not apply; omit --drill",
            ));
        }
        let mut locks = Vec::new();
        for found in &standbys {
            locks.push(standby::lock(found, notices)?);
            let dir = found.folder.0.display();
            if self.is_drill {
                found.check_drill(&self.site.key_ids())?;
                notices.note(format_args!(
                    "this is a drill, so {dir} is left as it is, and `ordain backup --follow` can keep running"
                ));
            } else {
                notices.note(format_args!(
                    "{dir} is a standby's directory, so a restore permanently ends replication to this standby. To \
                     rehearse instead, add --drill"
                ));
            }
        }
        Ok(locks)
    }

    /// R-STANDBY-END: this comes before anything of the successor is written.
    fn end_standbys(&self, successor: &Successor) -> Result<(), Error> {
        if self.is_drill {
            return Ok(());
        }
        for standby in standbys_among(self.sources)? {
            standby.end(successor, self.site.notices)?;
        }
        Ok(())
    }

    /// Reads the sources and the host, and changes nothing.
    pub fn plan(&self) -> Result<Task, Error> {
        let holdings = self.site.holdings()?;
        if let Some(path) = self.interrupted(&holdings)? {
            return Ok(Task::Finish(Box::new(self.plan_to_finish(path)?)));
        }
        let (parent, directories) = read::parent(self.sources, self.request, self.site, None)?;
        // A successor's file is a backup only once the operator has said that the successor has ended.
        let is_to_install =
            |header: &&Header| header.parent != Instance::NONE && !self.request.confirmed.contains(&header.instance);
        let Some(header) = parent.sources.headers.iter().find(is_to_install).cloned() else {
            return Ok(Task::Begin(Box::new(self.plan_successor(parent, directories, holdings)?)));
        };
        if let [path] = self.sources
            && self.out.is_none()
        {
            let file = SuccessorFile {
                path: path.clone(),
                header,
                state: parent.sources.recovered,
                archives: parent.archives,
            };
            return Ok(Task::Install(Box::new(file)));
        }
        let instance = header.instance;
        Err(misused(format!(
            "one of the sources is the output file of an earlier restore. To finish that restore, install the file \
             with `ordain install-successor`. If instance {instance} has stopped for good and you want to use the file \
             as a backup, add --yes {instance}"
        )))
    }

    /// Draws the successor's instance, gathers what this host shows, and has the rules judge the restore.
    fn plan_successor(
        &self,
        mut parent: Parent,
        directories: Directories,
        holdings: Vec<Holding>,
    ) -> Result<Plan, Error> {
        let site = self.site;
        let notices = site.notices;
        let Directories { state_dirs, in_use, .. } = directories;
        for holding in &holdings {
            // Those of the sources were named when they were read.
            if !state_dirs.iter().any(|dir| is_same_path(dir, &holding.state_dir)) {
                for problem in holding.problems() {
                    notices.warn(problem);
                }
            }
        }
        // The successor also inherits from archives that the operator has not named.
        for dir in site.archive_dirs() {
            parent.archives.add_found(&dir, notices);
        }
        for dir in &state_dirs {
            parent.archives.add_found_under(dir, notices);
        }

        let instance = Instance::new(ordain_client::seed().max(1));
        let revoked = site.revoked(&state_dirs, &parent.sources.headers)?;
        let header = site.header(instance, parent.sources.recovered.instance(), &revoked);
        let running = site.running(&parent.sources.headers)?;
        let in_use_here = holdings.iter().find(|holding| holding.is_in_use()).map(|holding| holding.state_dir.clone());
        let has_all_servers = site.servers() == 1 || (site.is_one_host() && self.id.is_none());
        let serves_all_servers = self.out.is_some() || has_all_servers;
        let host = Host { holdings, running, in_use: in_use.or(in_use_here), serves_all_servers };
        Plan::new(parent, header, host, self.request, notices)
    }

    /// The file of a restore that was interrupted on this host, unless the operator gives it up or names it as a
    /// source.
    fn interrupted(&self, holdings: &[Holding]) -> Result<Option<PathBuf>, Error> {
        let mut begun = Vec::new();
        for Holding { state_dir, .. } in holdings {
            begun.extend(unfinished(state_dir).map_err(|cause| Error::file("state_dir", state_dir, cause))?);
        }
        for (instance, path) in begun {
            let is_source = self.sources.iter().any(|source| is_same_path(source, &path));
            // With `--yes INSTANCE`, the operator confirms that this successor has ended.
            let is_given_up = self.request.confirmed.contains(&instance);
            if is_source || is_given_up {
                continue;
            }
            let found = look_at(&path).map_err(|cause| Error::io(path.display(), cause))?;
            // An empty file holds no successor. It is a placeholder that keeps a half-installed server from starting.
            if found.is_some_and(|found| found.len() > 0) {
                return Ok(Some(path));
            }
        }
        Ok(None)
    }

    /// Reads the successor's file that an interrupted restore has left at `path`. Fails unless this command repeats
    /// that restore, with the same parent, options and number of servers, and a cut that fits.
    fn plan_to_finish(&self, path: PathBuf) -> Result<SuccessorFile, Error> {
        let (header, state) = file::read(&path)?;
        let cut = state.ledger().ancestry().parent().unwrap_or_default();
        let instance = header.instance;
        // Only a restore without `--out` installs servers itself, and so leaves such a file.
        let is_same_request = self.request.confirmed.contains(&header.parent)
            && self.out.is_none()
            && self.request.is_lossless == cut.is_lossless;
        // Without --to, the sources may end before the cut: the interrupted install may have moved the newest away.
        let fits_cut = |last_order: OrderNo| {
            if self.request.to.is_some() { last_order == cut.order } else { last_order <= cut.order }
        };
        let has_same_server_count = state.servers() == self.site.servers();
        if is_same_request && has_same_server_count && self.cut_from_sources(header.parent)?.is_none_or(fits_cut) {
            // That restore has filled the servers' archives before it wrote the file, which therefore has none.
            return Ok(SuccessorFile { path, header, state, archives: Archives::default() });
        }
        let finish = if has_same_server_count {
            format!("Finish it with `{}`", self.install_command(&path))
        } else {
            format!("To finish that restore, use its configuration, which had {} servers", state.servers())
        };
        let other = format!("another restore was interrupted. In that restore, the new {}", begun(instance, cut));
        Err(misused(format!("{other}. {finish}. To discard that restore instead, add --yes {instance}")))
    }

    /// The cut that this command would give in an instance, if any: an install may have moved the sources away.
    fn cut_from_sources(&self, instance: Instance) -> Result<Option<OrderNo>, Error> {
        match read::parent(self.sources, self.request, self.site, Some(instance)) {
            Ok((parent, _)) => Ok(Some(parent.sources.recovered.ledger().last_order())),
            Err(error) if error.is_disk_failure() => Err(error),
            Err(_) => Ok(None),
        }
    }

    #[must_use]
    pub fn install<'a>(&'a self, header: &'a Header, file: &'a Path) -> Install<'a> {
        Install {
            site: self.site,
            id: self.id,
            confirmed: self.request.confirmed,
            header,
            file,
            intent: Intent::Install,
        }
    }

    /// The command that installs a file, with this one's configuration.
    #[must_use]
    pub fn install_command(&self, file: &Path) -> String {
        let config = ordain_os::shell::path(self.site.config.path());
        let mut command = format!("ordain install-successor {} --config {config}", ordain_os::shell::path(file));
        for setting in self.overrides {
            command += &format!(" --set {}", ordain_types::shell::word(setting.as_bytes()));
        }
        command
    }

    /// Writes the successor's file, with the archive files that cursors need.
    pub fn write_out(&self, approved: &Approved, out: &Path) -> Result<(), Error> {
        let Approved { header, successor, inherited } = approved;
        let notices = self.site.notices;
        self.end_standbys(successor)?;
        let archive_size = self.site.config.settings().archive.size;
        let left = inherited.held().without(&inherited.enclosed(archive_size));
        if !left.is_empty() {
            notices.note(format_args!(
                "transactions {left} remain only in the old archive, because no registered reader needs them. To keep \
                 them on the new hosts, copy the old archive's files into archive.dir on at least one server"
            ));
        }
        save(successor, header, out, |draft| inherited.enclose(draft, archive_size))
    }

    /// Installs all servers, which are on this host.
    pub fn install_here(&self, approved: Approved) -> Result<Vec<Installed>, Error> {
        let Approved { header, successor, mut inherited } = approved;
        let site = self.site;
        let dir = site.config.state_dir(ServerId::default());
        let file = unfinished_path(&dir, header.instance);
        let install = self.install(&header, &file);
        // The instance is new, so nothing else can show that it has begun.
        let servers = install.with_steps(install.lock()?, &[], &[])?;
        self.end_standbys(&successor)?;
        // The archives come first: once the file exists, a repeat only installs that.
        inherited.give_to(&site.config, ServerSet::all(site.servers()), site.notices)?;
        permissions::make_dir(&dir).map_err(|cause| Error::file("state_dir", &dir, cause))?;
        save(&successor, &header, &file, |_| Ok(()))?;
        install.apply(servers, Some(&successor)).map_err(|error| error.advise("Then repeat this command"))
    }
}

/// Fails if `out` is a successor's file already. There is no `restore` if the configuration cannot be read.
///
/// The error suggests another file name only if the file is out of date. Otherwise an operator who merely repeats the
/// command would follow that advice, and create a second successor of the same parent.
pub fn check_is_no_successor(out: &Path, restore: Option<&Restore<'_>>) -> Result<(), Error> {
    let Some((header, file_state)) = file::successor_in(out)? else { return Ok(()) };
    let last_in_sources = match restore {
        Some(restore) => restore.cut_from_sources(header.parent)?,
        None => None,
    };
    let cut = file_state.ledger().last_order();
    let out = out.display();
    Err(misused(match last_in_sources {
        Some(last) if last > cut => format!(
            "{out} exists, and is OUT OF DATE: it ends at number {cut}, but the sources reach {last}. If no server has \
             installed this file yet, delete the file, or choose another name for --out. If a server has already \
             installed it, install it on the others too, because all servers must start from the same file"
        ),
        _ => format!(
            "{out} already exists, and holds a complete restored state, in which the new {}. If you are repeating the \
             same restore, there is nothing left to write, so continue with `ordain install-successor`. If you want a \
             different restore, delete the file and its copies first",
            begun(header.instance, file_state.ledger().ancestry().parent().unwrap_or_default())
        ),
    }))
}

/// What a successor continues, in words.
#[must_use]
pub fn begun(instance: Instance, cut: Cut) -> String {
    let loss = if cut.is_lossless { "; nothing is lost" } else { "" };
    format!("instance {instance} continues {} after number {}{loss}", cut.parent, cut.order)
}

/// Writes the file of a successor, and has `enclose` add the archive files.
fn save(
    successor: &Successor,
    header: &Header,
    file: &Path,
    enclose: impl FnOnce(&mut Draft<'_>) -> std::io::Result<()>,
) -> Result<(), Error> {
    let failed = |cause| Error::file("the restore's output file", file, cause);
    let mut draft = Draft::new(file, header).map_err(failed)?;
    for rows in successor.rows() {
        draft.rows(rows).map_err(failed)?;
    }
    enclose(&mut draft).map_err(|cause| Error::io(format!("copying archive files to {}", file.display()), cause))?;
    draft.finish().map_err(failed)
}
