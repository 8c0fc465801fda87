//! The hosts of one site, their files, and the servers that run there.
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use ordain::{Connector, Span};
use ordain_server::launch::{Ports, Servers, serve};

use crate::support::outage::{JOURNAL, SMALL};
use crate::support::{addresses_in, ordain, write_config};

/// A site has at most so many servers.
pub(super) const HOSTS: u8 = 3;
const STOP_TIMEOUT: Span = Span::secs(60);

/// How all hosts are set up.
#[derive(Clone, Copy, Debug)]
pub(super) struct Layout {
    /// All servers of a site share one configuration, as after `ordain init d`. Otherwise no host sees another's files.
    pub(super) is_one_host: bool,
    pub(super) has_journal: bool,
    /// `journal.dir` and `archive.dir` are outside the state directory.
    pub(super) has_own_disk: bool,
    pub(super) has_archive: bool,
}

pub(super) struct Site {
    dir: PathBuf,
    layout: Layout,
    ports: Ports,
    /// How many servers the configuration lists.
    pub(super) size: u8,
    pub(super) servers: Servers,
    /// Whether each server's last process was given the time to write its files.
    pub(super) has_stopped_cleanly: bool,
}

pub(super) fn copy(from: &Path, to: &Path) {
    assert!(Command::new("cp").args(["-a", "--sparse=always"]).args([from, to]).status().unwrap().success());
}

pub(super) fn remove(path: &Path) {
    drop(fs::remove_dir_all(path).or_else(|_| fs::remove_file(path)));
}

impl Site {
    pub(super) fn new(dir: PathBuf, layout: Layout, size: u8) -> Self {
        let ports = Ports::reserve().unwrap();
        let servers = Servers::new(HOSTS, &dir);
        let mut site = Self { dir, layout, ports, size, servers, has_stopped_cleanly: true };
        for id in 1..=HOSTS {
            fs::create_dir_all(site.host(id)).unwrap();
        }
        site.configure(size);
        site
    }

    pub(super) fn host(&self, id: u8) -> PathBuf {
        self.dir.join(format!("host-{}", if self.layout.is_one_host { 1 } else { id }))
    }

    pub(super) fn config(&self, id: u8) -> PathBuf {
        self.host(id).join("ordain.toml")
    }

    pub(super) fn state_dir(&self, id: u8) -> PathBuf {
        self.host(id).join(format!("state-{id}"))
    }

    pub(super) fn journal_dir(&self, id: u8) -> PathBuf {
        if self.layout.has_own_disk {
            self.host(id).join(format!("disk-{id}"))
        } else {
            self.state_dir(id).join("journal")
        }
    }

    pub(super) fn archive_dir(&self, id: u8) -> PathBuf {
        if self.layout.has_own_disk {
            self.host(id).join(format!("archive-{id}"))
        } else {
            self.state_dir(id).join("archive")
        }
    }

    /// Leaves a host nothing but the configuration and the key.
    pub(super) fn wipe(&self, id: u8) {
        for entry in fs::read_dir(self.host(id)).unwrap() {
            let path = entry.unwrap().path();
            if path != self.config(id) && !path.ends_with("cluster.key") {
                remove(&path);
            }
        }
    }

    /// The directories in which a server has its state and its journal.
    pub(super) fn disks(&self, id: u8) -> Vec<PathBuf> {
        let own = self.layout.has_own_disk.then(|| self.journal_dir(id));
        [self.state_dir(id)].into_iter().chain(own).filter(|dir| dir.exists()).collect()
    }

    /// The instance in which the server last had a vote.
    pub(super) fn voted_in(&self, id: u8) -> Option<String> {
        let lineage = fs::read_to_string(self.state_dir(id).join("lineage")).ok()?;
        lineage.lines().find_map(|line| line.strip_prefix("instance ")).map(str::to_owned)
    }

    pub(super) fn configure(&mut self, size: u8) {
        self.size = size;
        let mut settings = SMALL.to_vec();
        settings.retain(|setting| !setting.starts_with("ledger.retain_entries="));
        settings.extend(["ledger.retain_entries=1000", "journal.patience=300ms"]);
        settings.extend(self.layout.has_journal.then_some(JOURNAL));
        settings.extend(self.layout.has_own_disk.then_some("journal.dir=disk-{id}"));
        if self.layout.has_archive {
            let dir =
                if self.layout.has_own_disk { "archive.dir=archive-{id}" } else { "archive.dir={state_dir}/archive" };
            settings.extend(["archive.size=16MiB", dir]);
        }
        for id in 1..=HOSTS {
            write_config(&self.config(id), size, self.ports.first(), &settings);
        }
    }

    pub(super) fn give_key(&self, key: &Path) {
        for id in 1..=HOSTS {
            fs::copy(key, self.host(id).join("cluster.key")).unwrap();
        }
    }

    pub(super) fn connector(&self) -> Connector {
        Connector::from(addresses_in(&self.config(1), "local")).on_warning(|_| {})
    }

    pub(super) fn start(&mut self, id: u8) {
        if !self.servers.running().contains(&id) {
            self.servers.spawn(id, &mut serve(ordain(), &self.config(id), id, &[""; 0])).unwrap();
        }
    }

    pub(super) fn stop(&mut self, is_clean: bool) {
        if !self.servers.running().is_empty() {
            self.has_stopped_cleanly = is_clean;
        }
        assert!(!is_clean || self.servers.terminate_all(STOP_TIMEOUT), "a server does not stop");
        self.servers.kill_all();
    }
}
