//! `ordain install-successor`: makes the servers of this host servers of a successor (R-INSTALL).
//!
//! | a server | gets |
//! |---|---|
//! | has its vote in the successor | nothing but what an interrupted install has left out |
//! | has never had it, and nothing shows that it has begun | the first state, which is a vote |
//! | any other, if a majority of the others has the state | no state: it fetches theirs |
//! | is not in the configuration any more | retired: it belongs to the successor, so it never joins the parent again |
//!
//! Any other is refused. **Invariants**: each server of a successor gets the first state at most once, at the address in the
//! file. Where no file and no server shows an earlier install, the file's age is the last guard.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use ordain_hist::time::utc;
use ordain_journal::backup::Header;
use ordain_keys::keyring::KeyId;
use ordain_os::clock;
use ordain_protocol::ledger::Ledger;
use ordain_protocol::restore::{Remains, Successor};
use ordain_server::key_rotation::revocations::Revoked;
use ordain_server::startup::holding::{Holding, Location, unfinished_path};
use ordain_server::startup::instance_file::Remembered;
use ordain_server::startup::preflight;
use ordain_types::{Instance, ServerId, ServerSet, Span, majority_of};

use super::outlook;
use super::receipts::Receipts;
use super::site::{Beyond, Running, Site};
use super::sources::side_by_side;
use super::stopped::Stopped;
use crate::backup::file;
use crate::error::{Error, Status, unchanged};
use crate::flags::OneServer;
use crate::flags::instance::Confirmed;
use crate::out;
use crate::status::condition::{is_heir, is_member};

const HELP: &str = "Examples:
  ordain install-successor successor --id 2
  ssh host-2 ordain install-successor - --id 2 < successor

Run this on each host, with the file that `ordain restore --out` has written, and then start the server. A server that the \
configuration no longer lists is retired. Old journals are moved to aside-TIME in journal.dir; nothing is deleted.

You may interrupt and repeat it. Once the successor has begun, a server that lacks its state fetches that from the \
others, which must run. Before that, the file is valid for an hour, and can be installed once for each server. A \
receipt of each install stays in the state directory, beside the configuration, and in FILE.installed.

Exit status: 0 the server is ready to start; 1 a server is still running, or installing could assign an order number \
twice; 2 usage, or not confirmed; 77 permission.";

/// How long a first state may be installed from a file.
const FILE_TTL: Span = Span::secs(3_600);

#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
pub(crate) struct Args {
    /// The file that `ordain restore --out` wrote, or - for standard input
    file: PathBuf,
    #[command(flatten)]
    server: OneServer,
    #[command(flatten)]
    confirmed: Confirmed,
}

pub(crate) fn run(args: &Args) -> Result<ExitCode, Error> {
    let (site, (header, own)) = (Site::new(args.server.load()?)?, file::read(&args.file)?);
    if header.parent == Instance::NONE {
        return Err(Error::usage(format!(
            "{0}: this is a backup, not a successor's file; write one with `ordain restore {0} --out FILE`",
            out::quoted(&args.file)
        )));
    }
    Install { site: &site, server: &args.server, yes: &args.confirmed.yes, header: &header, file: &args.file }
        .run(own)?;
    Ok(Status::Done.into())
}

/// What becomes of a server.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    Keep,
    First,
    Fetch,
    Retire,
}

/// One successor, on this host.
pub(super) struct Install<'a> {
    pub(super) site: &'a Site,
    pub(super) server: &'a OneServer,
    pub(super) yes: &'a [Instance],
    pub(super) header: &'a Header,
    pub(super) file: &'a Path,
}

impl<'a> Install<'a> {
    /// Installs the ledger that was read from the file.
    pub(super) fn run(&self, own: Remains) -> Result<(), Error> {
        let (site, instance) = (self.site, self.header.instance);
        if own.servers() != site.servers() {
            return Err(unchanged(
                Status::Usage,
                format!(
                    "the file is installed with a configuration of its {} servers, and this has {}; copy the new \
                     configuration here first, also to a host that you give up",
                    own.servers(),
                    site.servers()
                ),
            ));
        }
        let (holdings, stopped) = (site.holdings()?, self.lock()?);
        let steps = self.plan(&stopped, &holdings, &site.running([self.header])?)?;
        let is_lossless = own.ledger().ancestry().parent().is_some_and(|cut| cut.is_lossless);
        // Once the successor has begun, its promise cannot be taken back.
        let is_strict = is_lossless && (steps.contains(&Step::First) || !self.yes.contains(&self.header.parent));
        let is_news = stopped.iter().any(|server| !server.unconfirmed(&[instance]).is_empty());
        if is_news || steps.contains(&Step::First) {
            let beyond = Beyond::of(holdings, (self.header.parent, instance), own.ledger(), self.header.written)?;
            outlook::judge(&beyond, is_strict).map_err(|error| {
                let or = format!(". To give that up instead, add --yes {}", self.header.parent);
                Error::new(error.status(), format!("{error}{}", if steps.contains(&Step::First) { "" } else { &or }))
            })?;
        }
        self.warn(own.ledger(), &steps);
        let first = steps.contains(&Step::First).then(|| Successor::again(own)).flatten();
        Ok(out::text(self.apply(stopped, steps, first.as_ref())?)?)
    }

    fn anew(&self) -> String {
        let file = out::quoted(self.file);
        let instance = self.header.instance;
        format!("To restore again, with this file as a backup: `ordain restore {file} --yes {instance} --out NEW_FILE`")
    }

    fn warn(&self, ledger: &Ledger, steps: &[Step]) {
        if self.site.ring.keys().all(|key| KeyId::of(key).0 != self.header.cluster) {
            out::warning(format_args!(
                "ordain: warning: the file was written under another cluster key than {}; the servers hear each other only \
                 if all have the same",
                self.site.config.key_path().display()
            ));
        }
        if let Some(dropped) = outlook::dropped(ledger, &self.site.config).filter(|_| steps.contains(&Step::First)) {
            out::warning(format_args!("ordain: warning: the servers will drop {dropped}"));
        }
    }

    /// Locks the servers that are meant. On one host these include the parent's that the successor does without.
    pub(super) fn lock(&self) -> Result<Vec<Stopped<'a>>, Error> {
        let (site, all) = (self.site, ServerSet::all(self.site.servers()));
        let retired = (site.local_ids() - all).filter(|id| self.server.id.is_none_or(|given| given == id.id()));
        let ids = match self.server.id {
            None if site.is_one_host() => all | retired,
            Some(_) if !retired.is_empty() => retired,
            _ => ServerSet::of(self.server.id(&site.config)?),
        };
        let stopped = side_by_side(ids.into_iter().collect(), |id| Stopped::lock(&site.config, id));
        let mut stopped = stopped.into_iter().collect::<Result<Vec<_>, _>>()?;
        stopped.retain(|it| all.contains(it.id) || self.server.id.is_some() || !it.holding.instances().is_empty());
        let known = [&[self.header.parent, self.header.instance], self.yes].concat();
        for Stopped { id, holding, .. } in stopped.iter().filter(|it| all.contains(it.id)) {
            let own = &holding.journals[holding.own()];
            if own.location == Location::Elsewhere {
                let (there, here) = (own.journal.path(), site.config.journal_dir(*id));
                return Err(unchanged(
                    Status::Usage,
                    format!(
                        "server {id} has its journal in {}, and journal.dir is {} here. If its unit sets journal.dir, give \
                         the same --set; if the journal is to move, move its directory `segments` first",
                        there.display(),
                        here.display()
                    ),
                ));
            }
        }
        let Some(server) = stopped.iter().find(|server| !server.unconfirmed(&known).is_empty()) else {
            return Ok(stopped);
        };
        let held = Confirmed::list(&server.unconfirmed(&known));
        Err(unchanged(
            Status::Usage,
            format!(
                "server {} belongs to instance {held}, which is not the parent. If that is the restore that you want, \
                 do not restore again, but install it where it is lacking, and start the servers. To give it up, with all that it has ordered, add --yes {held}",
                server.id
            ),
        ))
    }

    fn receipts(&self, id: ServerId) -> Receipts {
        let beside = Some(self.file).filter(|file| file.is_file() && !file::is_standard(file) && !self.is_unfinished());
        Receipts::new(&self.site.config, id, self.header.instance, beside)
    }

    /// Whether the file is one that `ordain restore` keeps until it has installed all servers of this host.
    fn is_unfinished(&self) -> bool {
        let real = |path: &Path| path.canonicalize().ok();
        let is_it =
            |id| real(self.file) == real(&unfinished_path(&self.site.config.state_dir(id), self.header.instance));
        self.file.exists() && self.site.local_ids().into_iter().any(is_it)
    }

    /// Why a server must not get the first state.
    fn objection(&self, server: &Stopped<'_>, has_begun: bool) -> Option<String> {
        let (id, Header { instance, written, .. }) = (server.id, self.header);
        if let Some(there) = self.site.moved_from(self.header, id) {
            Some(format!(
                "the file has server {id} at {there}, and at two places an instance would give its numbers twice"
            ))
        } else if has_begun {
            Some(format!("instance {instance} has begun, and server {id} lacks its state"))
        } else if let Some(receipt) = self.receipts(id).find() {
            Some(format!(
                "server {id} has installed instance {instance} before, as {} shows, and lacks that state",
                receipt.display()
            ))
        } else if server.holding.may_have_voted_in(*instance) {
            Some(format!("server {id} has been in instance {instance}, and its state is missing, damaged or outdated"))
        } else if clock::realtime().since(*written) > FILE_TTL && !self.is_unfinished() {
            Some(format!("the file was written at {}Z, and instance {instance} may have ordered since", utc(*written)))
        } else {
            None
        }
    }

    /// The step of each server. `holdings` are all of this host.
    pub(super) fn plan(
        &self,
        stopped: &[Stopped<'_>],
        holdings: &[Holding],
        running: &[Running],
    ) -> Result<Vec<Step>, Error> {
        let (site, Header { instance, parent, .. }) = (self.site, self.header);
        let own = || running.iter().filter(|server| server.instance == *instance);
        let has_begun = own().any(|server| server.report.epoch > Some(0))
            || holdings.iter().any(|holding| holding.has_seen_begin(*instance));
        let is_given_up = |server: &&Running| server.instance == *parent || self.yes.contains(&server.instance);
        if let Some(Running { at, instance: other, .. }) =
            running.iter().filter(|server| !has_begun && server.instance != *instance).find(is_given_up)
        {
            let again =
                if other == parent { "of the parent runs again" } else { "of an instance that you give up runs" };
            return Err(unchanged(
                Status::No,
                format!("a server {again}, at {at}. Stop it; if instance {other} has ordered since, restore again"),
            ));
        }
        let all = ServerSet::all(site.servers());
        let alone = |server: &Stopped<'_>| match all.contains(server.id) {
            false => Ok(Step::Retire),
            true if server.holding.has_vote_in(*instance) => Ok(Step::Keep),
            true => self.objection(server, has_begun).map_or(Ok(Step::First), Err),
        };
        let steps: Vec<_> = stopped.iter().map(alone).collect();
        let answers = |id: ServerId| own().find(|server| server.at == site.addresses[id.index()]).map(|it| &it.report);
        let has_state = |id: ServerId| match stopped.iter().position(|server| server.id == id) {
            Some(at) => steps[at].is_ok(),
            None => {
                let is_here = |it: &Holding| it.state_dir == site.config.state_dir(id) && it.has_vote_in(*instance);
                answers(id).is_some_and(|it| is_member(it) || is_heir(it)) || holdings.iter().any(is_here)
            }
        };
        let can_fetch = all.filter(has_state).len() >= majority_of(site.servers());
        let decide = |(server, step): (&Stopped<'_>, &Result<Step, String>)| match step {
            _ if all.contains(server.id) && answers(server.id).is_some() => Err(unchanged(
                Status::No,
                format!(
                    "server {} of instance {instance} runs at its address, with another state_dir or on another host",
                    server.id
                ),
            )),
            Ok(step) => Ok(*step),
            Err(_) if can_fetch => Ok(Step::Fetch),
            Err(why) => Err(unchanged(
                Status::No,
                format!(
                    "{why}. If a majority of the servers has that state, start them, and repeat this. If not, restore again, \
                     from the newest that is left of instance {instance} or of its parent. {}",
                    self.anew()
                ),
            )),
        };
        stopped.iter().zip(&steps).map(decide).collect()
    }

    /// Returns a line for each server.
    pub(super) fn apply(
        &self,
        stopped: Vec<Stopped<'_>>,
        steps: Vec<Step>,
        first: Option<&Successor>,
    ) -> Result<String, Error> {
        let (config, instance, mut revoked) = (&self.site.config, self.header.instance, Revoked::default());
        revoked.add(&self.header.revoked).map_err(|cause| Error::io(self.file.display(), &cause))?;
        let is_all =
            stopped.iter().filter(|server| server.id.index() < self.site.servers()).count() == self.site.servers();
        let one = |(mut server, step): (Stopped<'_>, Step)| {
            let id = server.id;
            let was_there = server.holding.named == instance;
            let moved = server.replace(instance, first.filter(|_| step == Step::First))?;
            if step != Step::Retire {
                self.receipts(id).leave();
                revoked.leave_in(&config.state_dir(id))?;
            }
            server.commit(&Remembered { instance, vacant: 0 })?;
            if step != Step::Retire {
                let will_not =
                    |why| Error::no(format!("server {id} has instance {instance}, but will not start: {why}"));
                preflight::check_files(config, id).map_err(will_not)?;
            }
            let mut line = match step {
                Step::Keep if was_there => {
                    format!("server {id} belongs to instance {instance} already, and is left as it is")
                }
                Step::Keep | Step::First => format!("server {id} is ready to start in instance {instance}"),
                Step::Fetch => format!(
                    "server {id} is ready to start in instance {instance}, whose state it fetches from the others"
                ),
                Step::Retire => format!("server {id} is retired"),
            };
            line.extend(moved.iter().map(|(_, to)| format!("; its old journal is in {}", to.display())));
            Ok(line + "\n")
        };
        let lines =
            side_by_side(stopped.into_iter().zip(steps).collect(), one).into_iter().collect::<Result<_, Error>>()?;
        if let names @ [_, ..] = &Vec::from_iter(revoked.lacking_in(&self.site.ring))[..] {
            out::warning(format_args!(
                "ordain: warning: {} lacks revocations of {}. The servers keep those keys revoked; copy the newest key \
                 file here, or repeat `ordain key revoke`",
                config.key_path().display(),
                names.join(", ")
            ));
        }
        let own = unfinished_path(&config.state_dir(ServerId::default()), instance);
        if own.exists() && !(is_all && std::fs::remove_file(&own).is_ok()) {
            out::note(format_args!("ordain: {} is left; delete it once all servers have it", own.display()));
        }
        Ok(lines)
    }
}
