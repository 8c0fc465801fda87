//! The configuration and the key of a new cluster, in a temporary directory.

use std::fs::{self, Permissions};
use std::io;
use std::net::Ipv4Addr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use ordain_keys::{self as keys, KeyError};

use super::ports::Ports;
use crate::config::choices::JOURNAL;
use crate::config::error::Faults;
use crate::config::template;
use crate::startup::StartError;

/// Why the cluster did not start.
#[derive(thiserror::Error)]
pub enum LocalError {
    /// A directory, a key or a port was not available.
    #[error("{what}: {cause}")]
    System {
        /// The resource that was needed.
        what: &'static str,
        /// What the system said.
        #[source]
        cause: io::Error,
    },
    /// The key could not be written.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// The configuration is invalid: a cluster has 1, 3, 5 or 7 servers.
    #[error(transparent)]
    Config(#[from] Faults),
    /// A server did not start.
    #[error(transparent)]
    Start(#[from] StartError),
    /// The servers did not find each other in time.
    #[error("the servers did not form a cluster within 20 s")]
    NotReady,
}

ordain_types::debug_as_text!(LocalError);

/// A cluster's directory, and the ports that its configuration names.
#[derive(Debug)]
pub struct Files {
    dir: tempfile::TempDir,
    _ports: Option<Ports>,
}

impl Files {
    /// For a server on each host, on reserved ports unless the first is given. The directory is named after `purpose`.
    pub fn create(
        purpose: &str,
        hosts: &[Ipv4Addr],
        base_port: Option<u16>,
        settings: &[(&str, &str)],
    ) -> Result<Self, LocalError> {
        let system = |what| move |cause| LocalError::System { what, cause };
        let (base_port, ports) = match base_port {
            Some(port) => (port, None),
            None => Ports::reserve().map(|ports| (ports.first(), Some(ports))).map_err(system("ports on 127.0.0.1"))?,
        };
        let entries = template::entries(&hosts.iter().map(ToString::to_string).collect::<Vec<_>>(), base_port);
        let entries = entries.ok_or_else(|| {
            system("the base port")(io::Error::other("too high, so the servers' ports would exceed 65535"))
        })?;
        let name = format!("ordain-{purpose}-{}-", std::process::id());
        let dir = tempfile::Builder::new().prefix(&name).permissions(Permissions::from_mode(0o700)).tempdir();
        let files = Self { dir: dir.map_err(system("a temporary directory"))?, _ports: ports };
        // The directory is deleted with the cluster, so a journal would only cost time. The first value of a key counts.
        let settings = [settings, &[(JOURNAL, "false")]].concat();
        fs::write(files.config(), template::render(&entries, &settings)).map_err(system("a configuration"))?;
        keys::create_cluster(&files.dir().join("cluster.key"), &keys::generate()?)?;
        Ok(files)
    }

    /// The directory.
    #[must_use]
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// The file of the configuration.
    #[must_use]
    pub fn config(&self) -> PathBuf {
        self.dir().join("ordain.toml")
    }
}
