//! Three servers of `ordain init`, and the key of their clients.
use std::fs;
use std::path::{Path, PathBuf};

use ordain::{Client, Connector, Identity, Options};
use ordain_support::cluster::START_STOP_MAX;
use ordain_support::hosts::Host;
use tempfile::TempDir;

use super::{Case, SENDS};
use crate::runs::bindings::output;
use crate::runs::journal::scratch;
use crate::support::cluster::{Cluster, spawn_on_hosts};
use crate::support::{self, Failure, process};

/// The name of the clients' key.
pub(super) const PRINCIPAL: &str = "app";

pub(crate) struct Site {
    pub(crate) cluster: Cluster,
    _journals: TempDir,
}

impl Site {
    /// Today's servers in the production setting, with all their files under `disk`.
    pub(crate) fn production(disk: &Path) -> Result<Self, Failure> {
        Self::start(support::ordain(), Case { is_on_disk: true, ..SENDS }, disk)
    }

    /// The same, with more settings.
    pub(super) fn production_with(settings: &[&str], disk: &Path) -> Result<Self, Failure> {
        Self::start_on(&[], settings, support::ordain(), Case { is_on_disk: true, ..SENDS }, disk)
    }

    /// The same, with a server on each of these hosts.
    pub(super) fn production_on_hosts(hosts: &[Host], disk: &Path) -> Result<Self, Failure> {
        Self::start_on(hosts, &[], support::ordain(), Case { is_on_disk: true, ..SENDS }, disk)
    }

    /// Starts the servers, with their journals under `journals`, and waits until they are ready.
    pub(super) fn start(ordain: &Path, case: Case, journals: &Path) -> Result<Self, Failure> {
        Self::start_on(&[], &[], ordain, case, journals)
    }

    /// The same, with a server on each of `hosts`. Without any, the servers use the loopback.
    pub(super) fn start_on(
        hosts: &[Host],
        more: &[&str],
        ordain: &Path,
        case: Case,
        journals: &Path,
    ) -> Result<Self, Failure> {
        let dir = if case.is_on_disk { scratch(journals)? } else { tempfile::tempdir()? };
        let journals = scratch(journals)?;
        let journal_dir = format!("journal.dir={}", journals.path().join("{id}").display());
        let settings = ["ledger.profile=standard", "wire.payload=1472", "engine.waiting=park", &journal_dir];
        let map = case.map().map(|map| format!("engine.map={map}"));
        let settings: Vec<&str> = settings.into_iter().chain(map.as_deref()).chain(more.iter().copied()).collect();
        let program = ordain.to_owned();
        let cluster = Cluster::empty(dir, 3, &settings).with_program(move || process::command(&program));
        fs::create_dir(cluster.dir())?;
        let mut site = Self { cluster, _journals: journals };

        let production = if case.is_production { "--production" } else { "--no-journal" };
        site.ordain(&format!("init . --base-port {} {production}", site.cluster.first_port()))?;
        if !hosts.is_empty() {
            let addresses: Vec<_> = hosts.iter().map(Host::own_address).collect();
            site.cluster = site.cluster.at(move |id| addresses[usize::from(id) - 1]);
        }
        let rights = "--write all --read all --act all";
        site.ordain(&format!("keygen --config ordain.toml --client {PRINCIPAL} {rights} app.key"))?;
        if case.is_production {
            for id in site.cluster.ids() {
                site.ordain(&format!("new-instance --config ordain.toml --id {id} --set {journal_dir}"))?;
            }
        }
        if hosts.is_empty() {
            site.cluster.spawn_all();
        } else {
            spawn_on_hosts(&mut site.cluster, hosts);
        }
        site.cluster.try_ready(START_STOP_MAX)?;
        Ok(site)
    }

    pub(super) fn key(&self) -> PathBuf {
        self.cluster.file("app.key")
    }

    pub(crate) fn connect(&self, options: Options) -> Result<Client, Failure> {
        let connector = Connector::new(&self.cluster.server_list(), &Identity::read(&self.key())?)?;
        Ok(connector.connect(options)?)
    }

    /// Runs a command in the cluster's directory, which must succeed.
    pub(super) fn ordain(&self, arguments: &str) -> Result<(), Failure> {
        output(&mut self.cluster.command(arguments)).map_err(|why| format!("ordain {arguments}: {why}"))?;
        Ok(())
    }
}
