//! Three servers of `ordain init`, and the key of their clients.
use std::path::{Path, PathBuf};
use std::process::Command;

use ordain::{Client, Connector, Identity, Options};
use ordain_server::launch::{Ports, Servers, serve};
use ordain_stats::file_name;
use ordain_stats::read::Snapshot;
use tempfile::TempDir;

use super::side::Build;
use super::{Case, SENDS};
use crate::runs::bindings::output;
use crate::runs::journal::{FAILED, scratch};
use crate::support::cluster::WAIT_MAX;
use crate::support::metrics::count;
use crate::support::{Failure, process};

/// The name of the clients' key.
pub(super) const PRINCIPAL: &str = "app";

pub(super) struct Site {
    pub(super) servers: Servers,
    program: PathBuf,
    settings: Vec<String>,
    /// It has the configuration, the keys and the archives.
    dir: TempDir,
    _journals: TempDir,
    ports: Ports,
}

impl Site {
    /// Today's servers in the production setting, with all their files under `disk`.
    pub(super) fn production(disk: &Path) -> Result<Self, Failure> {
        Self::start(&Build::today()?, Case { is_on_disk: true, ..SENDS }, disk)
    }

    /// Starts the servers, with their journals under `journals`, and waits until they are ready.
    pub(super) fn start(build: &Build, case: Case, journals: &Path) -> Result<Self, Failure> {
        let dir = if case.is_on_disk { scratch(journals)? } else { tempfile::tempdir()? };
        let journals = scratch(journals)?;
        let journal_dir = format!("journal.dir={}", journals.path().join("{id}").display());
        let settings = ["ledger.profile=standard", "wire.payload=1472", "engine.waiting=park", &journal_dir];
        let mut settings = settings.map(str::to_owned).to_vec();
        settings.extend(case.map(build.is_today).map(|map| format!("engine.map={map}")));
        let servers = Servers::new(3, dir.path());
        let ports = Ports::reserve()?;
        let mut site = Self { servers, program: build.ordain.clone(), settings, dir, _journals: journals, ports };

        let production = if case.is_production { "--production" } else { "" };
        site.ordain(&format!("init c --base-port {} {production}", site.ports.first()))?;
        let rights = "--write all --read all --act all";
        site.ordain(&format!("keygen --config c/ordain.toml --client {PRINCIPAL} {rights} app.key"))?;
        if case.is_production {
            for id in site.servers.ids() {
                site.ordain(&format!("new-instance --config c/ordain.toml --id {id} --set {journal_dir}"))?;
            }
        }
        for id in site.servers.ids() {
            site.spawn(id)?;
        }
        site.servers.wait_ready(WAIT_MAX, || false)?;
        Ok(site)
    }

    pub(super) fn spawn(&mut self, id: u8) -> Result<(), Failure> {
        let config = self.dir.path().join("c/ordain.toml");
        self.servers.spawn(id, &mut serve(process::command(&self.program), &config, id, &self.settings))?;
        Ok(())
    }

    /// The servers' addresses, as clients name them.
    pub(super) fn addresses(&self) -> String {
        [1, 3, 5].map(|offset| format!("127.0.0.1:{}", self.ports.first() + offset)).join(",")
    }

    pub(super) fn key(&self) -> PathBuf {
        self.dir.path().join("app.key")
    }

    pub(super) fn connect(&self, options: Options) -> Result<Client, Failure> {
        let connector = Connector::new(&self.addresses(), &Identity::read(&self.key())?)?;
        Ok(connector.connect(options)?)
    }

    /// A command of `ordain`, for which the configuration is `c/ordain.toml`.
    pub(super) fn command(&self, arguments: &str) -> Command {
        let mut command = process::command(&self.program);
        command.args(arguments.split_whitespace()).current_dir(&self.dir);
        command
    }

    /// Runs such a command, which must succeed.
    pub(super) fn ordain(&self, arguments: &str) -> Result<(), Failure> {
        output(&mut self.command(arguments)).map_err(|why| format!("ordain {arguments}: {why}"))?;
        Ok(())
    }

    /// Fails if a journal has failed, since the servers then go on without it, and faster.
    pub(super) fn still_writes(&self) -> Result<(), Failure> {
        for id in self.servers.ids() {
            let stats = Snapshot::read(&self.dir.path().join(format!("c/state-{id}")).join(file_name(id)))?;
            let state = stats.block("order").and_then(|order| order.value("journal_state"));
            if count(state.ok_or("no journal_state in the stats")?) >= FAILED {
                return Err(format!("a journal failed; server {id} said: {}", self.servers.log(id)).into());
            }
        }
        Ok(())
    }
}
