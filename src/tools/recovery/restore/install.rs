//! Makes the servers of this host servers of a successor.
//!
//! **Invariant**: the servers are locked from before the plan until it is executed, so the evidence stays true.
//! **Not here**: what each server gets (`rules::install`).

use std::path::{Path, PathBuf};

use ordain_journal::backup::Header;
use ordain_os::clock;
use ordain_protocol::ledger::Ledger;
use ordain_protocol::restore::{RecoveredState, Successor};
use ordain_server::config::Config;
use ordain_server::key_rotation::revocations::Revoked;
use ordain_server::startup::holding::{Holding, Location, unfinished_path};
use ordain_server::startup::instance_file::Remembered;
use ordain_server::startup::{LastRun, preflight};
use ordain_types::{Instance, OrderNo, ServerId, ServerSet};
use ordain_wire::data::votes;

use super::receipts::Receipts;
use super::stopped::{Next, Stopped};
use crate::archives::Archives;
use crate::backup::file;
use crate::error::{Error, misused};
use crate::paths::is_same_path;
use crate::resources::side_by_side;
use crate::rules::Running;
use crate::rules::inherited::InheritedArchives;
use crate::rules::install::{Evidence, Intent, Step, Target};
use crate::rules::left_behind::LeftBehind;
use crate::site::Site;

/// One successor, on this host.
#[derive(Clone, Copy)]
pub struct Install<'a> {
    pub site: &'a Site,
    /// The server, if the operator has named one.
    pub id: Option<u8>,
    /// The instances that have ended.
    pub confirmed: &'a [Instance],
    pub header: &'a Header,
    pub file: &'a Path,
    pub intent: Intent,
}

/// What an install would do.
pub struct Plan<'a> {
    install: Install<'a>,
    servers: Vec<(Stopped<'a>, Step)>,
    /// There is none unless a server gets it.
    first_state: Option<FirstState>,
}

struct FirstState {
    successor: Successor,
    servers: ServerSet,
    /// A server that comes later fetches them from those.
    inherited: InheritedArchives,
}

/// What has become of a server.
pub struct Installed {
    pub id: ServerId,
    pub step: Step,
    /// Its instance file named the successor before.
    pub was_there: bool,
    /// Where its old journals are now.
    pub moved: Vec<PathBuf>,
}

impl Plan<'_> {
    pub fn execute(mut self) -> Result<Vec<Installed>, Error> {
        let site = self.install.site;
        if let Some(first) = &mut self.first_state {
            first.inherited.give_to(&site.config, first.servers, site.notices)?;
        }
        self.install.apply(self.servers, self.first_state.as_ref().map(|first| &first.successor))
    }
}

impl<'a> Install<'a> {
    /// Locks the servers, and decides what each gets.
    /// `file_state` is the ledger that was read from the file, and `archives` has the archive files within it.
    pub fn plan(self, file_state: RecoveredState, archives: Archives) -> Result<Plan<'a>, Error> {
        let site = self.site;
        if self.intent == Intent::Install && file_state.servers() != site.servers() {
            return Err(misused(format!(
                "the restored state is for a cluster of {} servers, but this configuration has {}. Copy the new \
                 configuration to this host first. If you are decommissioning the host, add --retire instead",
                file_state.servers(),
                site.servers()
            )));
        }
        let holdings = site.holdings()?;
        let stopped = self.lock()?;
        let servers = self.with_steps(stopped, &holdings, &site.running([self.header])?)?;
        let founders: ServerSet =
            servers.iter().filter(|(_, step)| *step == Step::First).map(|(server, _)| server.id).collect();
        let gives_first_state = !founders.is_empty();
        // `unconfirmed` lists a server's instances other than those given: here, all that the successor replaces.
        let gives_up_something =
            servers.iter().any(|(server, _)| !server.unconfirmed(&[self.header.instance]).is_empty());
        // Otherwise no state is replaced, so nothing can be lost.
        if gives_first_state || gives_up_something {
            self.check_later_journals(holdings, file_state.ledger(), gives_first_state)?;
        }
        if self.intent == Intent::Install {
            self.warn(file_state.ledger(), gives_first_state);
        }
        let mut first_state = None;
        if gives_first_state {
            let inherited = self.inherited(&file_state, archives)?;
            // The restore has made the successor already. This only rebuilds it from its file.
            let successor = Successor::again(file_state).expect("it has the servers of a configuration");
            first_state = Some(FirstState { successor, servers: founders, inherited });
        }
        Ok(Plan { install: self, servers, first_state })
    }

    /// Gives each server its step. `holdings` are all of this host.
    pub(super) fn with_steps(
        &self,
        stopped: Vec<Stopped<'a>>,
        holdings: &[Holding],
        running: &[Running],
    ) -> Result<Vec<(Stopped<'a>, Step)>, Error> {
        let mut targets = Vec::new();
        for Stopped { id, holding, .. } in &stopped {
            let last_host = LastRun::of(&self.site.config, *id).and_then(|last_run| last_run.host);
            targets.push(Target { id: *id, holding, receipt: self.receipts(*id).find(), last_host });
        }
        // An old file gives no first state, since it may have been installed elsewhere meanwhile. The file that an
        // unfinished restore keeps in a state directory has never left this host, so its age does not matter.
        let age = if self.is_unfinished() { None } else { Some(clock::realtime().since(self.header.written)) };
        let Self { file, header, confirmed, intent, .. } = *self;
        let addresses = &self.site.addresses();
        let steps = Evidence { file, header, age, addresses, targets, holdings, running, confirmed, intent }.steps()?;
        let servers: Vec<_> = stopped.into_iter().zip(steps).collect();
        if intent == Intent::Install {
            self.explain_replaced(&servers);
        }
        Ok(servers)
    }

    /// Says why a server is retired although the configuration lists it, since the operator may expect it to start.
    fn explain_replaced(&self, servers: &[(Stopped<'_>, Step)]) {
        let listed = ServerSet::all(self.site.servers());
        for (server, _) in servers.iter().filter(|(server, step)| *step == Step::Retire && listed.contains(server.id)) {
            let id = server.id;
            self.site.notices.note(format_args!(
                "the old server in {} is retired, because the restored cluster runs server {id} at {}, not here",
                server.holding.state_dir.display(),
                self.site.config.server(id).host
            ));
        }
    }

    /// Warns if a journal of this host goes beyond the successor's cut, or fails if the restore has promised no loss.
    fn check_later_journals(
        &self,
        holdings: Vec<Holding>,
        ledger: &Ledger,
        gives_first_state: bool,
    ) -> Result<(), Error> {
        let notices = self.site.notices;
        let left_behind = LeftBehind::of(holdings, self.header, ledger, notices);
        let is_lossless = ledger.ancestry().parent().is_some_and(|cut| cut.is_lossless);
        if gives_first_state {
            return left_behind.check(is_lossless, notices);
        }
        // Once the successor has begun, its promise cannot be taken back, so the operator may accept the loss.
        let parent = self.header.parent;
        let checked = left_behind.check(is_lossless && !self.confirmed.contains(&parent), notices);
        checked.map_err(|error| error.advise(format!("To discard that journal instead, add --yes {parent}")))
    }

    /// What the archives of this host, and those within the file, hold for the successor.
    fn inherited(&self, own: &RecoveredState, mut archives: Archives) -> Result<InheritedArchives, Error> {
        for dir in self.site.archive_dirs() {
            archives.add_found(&dir, self.site.notices);
        }
        let inherited = InheritedArchives::of(archives, own, self.site.notices)?;
        if let Some(dispute) = inherited.dispute() {
            self.site.notices.warn(format_args!(
                "{dispute}. The restored cluster continues the first history and discards the second. To keep a copy \
                 of the second history, save its archive files elsewhere"
            ));
        }
        // The restore has put all that it found into the file, and was told to accept this gap.
        if let Some(lack) = inherited.lack() {
            self.site.notices.warn(format_args!(
                "{lack}. If no other restored server has those transactions, the readers will miss them. If you find \
                 the missing files in the original cluster's archive, copy them into archive.dir"
            ));
        }
        Ok(inherited)
    }

    fn warn(&self, ledger: &Ledger, gives_first_state: bool) {
        if !self.site.key_ids().contains(&self.header.cluster) {
            self.site.notices.warn(format_args!(
                "the restored state was written with a cluster key that is not in {}. Make sure that all servers have \
                 the same key, or they will be unable to communicate",
                self.site.config.key_path().display()
            ));
        }
        if gives_first_state && let Some(dropped) = dropped(ledger, &self.site.config) {
            self.site.notices.warn(format_args!("the servers will drop {dropped}"));
        }
        if gives_first_state && let Some(lower) = lower_limits(ledger, &self.site.config) {
            self.site.notices.warn(format_args!("the limits in this configuration are {lower}"));
        }
    }

    /// Locks the servers that are meant. On one host these include the parent's that the successor does without.
    pub(super) fn lock(&self) -> Result<Vec<Stopped<'a>>, Error> {
        let site = self.site;
        let successor_ids = match self.intent {
            Intent::Install => ServerSet::all(site.servers()),
            Intent::Retire => ServerSet::EMPTY,
        };
        let retired = site.local_ids() - successor_ids;
        let selected_retired = retired.filter(|id| self.id.is_none_or(|given| given == id.id()));
        let ids = match self.id {
            None if self.intent == Intent::Retire => site.servers_with_state()?,
            None if site.is_one_host() => successor_ids | selected_retired,
            // `--id` names a retired server, which the configuration no longer lists.
            Some(_) if !selected_retired.is_empty() => selected_retired,
            _ => ServerSet::of(site.config.whoami(self.id)?),
        };
        let stopped = side_by_side(ids.into_iter().collect(), |id| Stopped::lock(&site.config, id, site.notices));
        let mut stopped = stopped.into_iter().collect::<Result<Vec<_>, _>>()?;
        if self.id.is_none() {
            // A retired server that belongs to no instance has nothing to give up, and the operator has not named it.
            stopped.retain(|server| successor_ids.contains(server.id) || !server.holding.instances().is_empty());
        }
        for server in stopped.iter().filter(|server| successor_ids.contains(server.id)) {
            self.check_journal_dir(server)?;
        }
        self.check_given_up_instances(&stopped)?;
        Ok(stopped)
    }

    /// Fails if a server's journal is not where this configuration expects it.
    fn check_journal_dir(&self, server: &Stopped<'_>) -> Result<(), Error> {
        let Stopped { id, holding, .. } = server;
        let own = &holding.journals[holding.own()];
        if own.location == Location::Elsewhere {
            let there = own.journal.path();
            let here = self.site.config.journal_dir(*id);
            return Err(misused(format!(
                "server {id} has its journal in {}, but this command expects it in {}. If the systemd unit sets \
                 journal.dir, pass the same value with --set. If you want to relocate the journal, move its `segments` \
                 directory first",
                there.display(),
                here.display()
            )));
        }
        Ok(())
    }

    /// No other instance than the parent is given up, unless the operator has named it.
    fn check_given_up_instances(&self, stopped: &[Stopped<'_>]) -> Result<(), Error> {
        let known = [&[self.header.parent, self.header.instance], self.confirmed].concat();
        let Some(server) = stopped.iter().find(|server| !server.unconfirmed(&known).is_empty()) else {
            return Ok(());
        };
        let held = Vec::from_iter(server.unconfirmed(&known).iter().map(ToString::to_string)).join(",");
        Err(misused(format!(
            "this command would replace instance {held} on server {}. That instance may come from an earlier restore. \
             To keep it, do not restore again: install the file from that restore on the remaining servers, and start \
             them. To discard that instance and all its transactions, add --yes {held}",
            server.id
        )))
    }

    fn receipts(&self, id: ServerId) -> Receipts {
        // Only a file that stays gets a receipt beside it: not a pipe, and not the one that a restore deletes at its
        // end.
        let beside = Some(self.file).filter(|file| file.is_file() && !file::is_standard(file) && !self.is_unfinished());
        Receipts::new(&self.site.config, id, self.header.instance, beside)
    }

    /// Whether the file is one that `ordain restore` keeps until it has installed all servers of this host.
    fn is_unfinished(&self) -> bool {
        let kept_for = |id| unfinished_path(&self.site.config.state_dir(id), self.header.instance);
        self.site.local_ids().into_iter().any(|id| is_same_path(self.file, &kept_for(id)))
    }

    /// Carries out each server's step, side by side.
    /// `first` is needed if a server's step is [`Step::First`].
    pub(super) fn apply(
        &self,
        servers: Vec<(Stopped<'_>, Step)>,
        first: Option<&Successor>,
    ) -> Result<Vec<Installed>, Error> {
        let config = &self.site.config;
        let mut revoked = Revoked::default();
        revoked.add(&self.header.revoked).map_err(|cause| Error::io(self.file.display(), cause))?;
        let covers_all_servers =
            servers.iter().filter(|(_, step)| *step != Step::Retire).count() == self.site.servers();
        let installed = side_by_side(servers, |(server, step)| self.apply_to(server, step, first, &revoked));
        let installed = installed.into_iter().collect::<Result<Vec<_>, Error>>()?;
        let names = Vec::from_iter(revoked.lacking_in(&self.site.ring));
        if !names.is_empty() {
            self.site.notices.warn(format_args!(
                "{} does not list these keys as revoked: {}. The restored state records the revocations, so the \
                 servers will reject those keys anyway. To update the key file, copy the newest key file here, or \
                 repeat `ordain key revoke`",
                config.key_path().display(),
                names.join(", ")
            ));
        }
        // `ordain restore` keeps the successor's file here, so that a repeat can finish. It goes once all servers have
        // it.
        let kept_file = unfinished_path(&config.state_dir(ServerId::default()), self.header.instance);
        if !kept_file.exists() {
            return Ok(installed);
        }
        if !covers_all_servers {
            self.site.notices.note(format_args!(
                "keeping {}, which other servers may still need; delete it once all servers have installed it",
                kept_file.display()
            ));
        } else if let Err(cause) = std::fs::remove_file(&kept_file) {
            self.site
                .notices
                .note(format_args!("{} could not be removed ({cause}); delete it by hand", kept_file.display()));
        }
        Ok(installed)
    }

    /// Carries out one server's step. Unless the server retires, this also checks that its files let it start.
    fn apply_to(
        &self,
        mut server: Stopped<'_>,
        step: Step,
        first: Option<&Successor>,
        revoked: &Revoked,
    ) -> Result<Installed, Error> {
        let config = &self.site.config;
        let instance = self.header.instance;
        let id = server.id;
        let was_there = server.holding.named == instance;
        let moved = server.replace(match step {
            Step::First => Next::FirstState(first.expect("the plan has the first state")),
            // The successor itself turns away an id that it does not have.
            Step::Retire if id.index() < self.header.servers.len() => Next::Replaced(instance),
            Step::Keep | Step::Fetch | Step::Retire => Next::Instance(instance),
        })?;
        if step != Step::Retire {
            self.receipts(id).leave(self.site.notices)?;
            revoked.leave_in(&config.state_dir(id))?;
        }
        server.commit(&Remembered { instance, vacant: 0 })?;
        if step != Step::Retire {
            let will_not =
                |why| Error::no(format!("instance {instance} is installed, but server {id} will not start: {why}"));
            preflight::check_files(config, id).map_err(will_not)?;
        }
        Ok(Installed { id, step, was_there, moved: moved.into_iter().map(|(_, to)| to).collect() })
    }
}

/// The records that the limits of this configuration have no room for, and the fix.
#[must_use]
pub fn dropped(ledger: &Ledger, config: &Config) -> Option<String> {
    let from = ledger.retained_from();
    let first = ledger.retained_under(&config.ledger_limits(), config.data_limits());
    (first > from).then(|| {
        format!(
            "the oldest transactions ({from} to {}), because this configuration's retention limits are too low. Any \
             that a registered reader still needs are kept. To retain them all, copy these settings from the original \
             cluster before you start the servers: ledger.profile, retain_entries, retain_parts and retain_data",
            first.get() - 1
        )
    })
}

/// The limits that are lower in this configuration than they were in the parent, and the fix. The successor's servers
/// put their own in force, so it could refuse what its parent has accepted.
#[must_use]
pub fn lower_limits(ledger: &Ledger, config: &Config) -> Option<String> {
    let before = ledger.limits();
    let after = config.ledger_limits();
    let mut limits = vec![
        ("ledger.retain_entries", before.retain_entries, after.retain_entries),
        ("ledger.retain_parts", before.retain_parts, after.retain_parts),
        ("ledger.sessions", before.sessions, after.sessions),
        ("ledger.sessions_per_key", before.sessions_per_key, after.sessions_per_key),
        ("ledger.participants", before.participants, after.participants),
    ];
    if let Some(before) = ledger.data_limits() {
        let after = config.data_limits();
        limits.push(("ledger.retain_data", before.retain_data, after.retain_data));
        limits.push(("ledger.backlog", before.backlog, after.backlog));
    }
    limits.retain(|(_, before, after)| after < before);
    let mut lower: Vec<_> =
        limits.iter().map(|(name, before, after)| format!("{name} is {after}, and was {before}")).collect();
    if after.session_ttl < before.session_ttl {
        lower.push(format!("ledger.session_ttl is {}, and was {}", after.session_ttl, before.session_ttl));
    }
    // The ledger does not have this setting, but its transactions show what the parent has accepted.
    let data_max = config.settings().write.data_max;
    let longest = longest_payload(ledger);
    if data_max < longest {
        lower.push(format!("write.data_max is {data_max}, and was at least {longest}"));
    }
    (!lower.is_empty()).then(|| {
        format!(
            "lower than in the original cluster: {}. To keep the original limits, change these settings on all hosts \
             before you start the servers",
            lower.join("; ")
        )
    })
}

/// The bytes of the longest retained payload. Votes and decisions do not count, since no setting limits them.
fn longest_payload(ledger: &Ledger) -> usize {
    let retained = ledger.retained_from().get()..=ledger.last_order().get();
    let records = retained.filter_map(|order| ledger.record(OrderNo::new(order)));
    let sent = records.filter(|record| record.parts().all(|part| votes::service_of(part.id).is_none()));
    sent.map(|record| record.data().len()).max().unwrap_or(0)
}
