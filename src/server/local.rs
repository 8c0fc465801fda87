//! A whole cluster inside this process, on 127.0.0.1: for tests and examples of programs that use one.
//!
//! ```
//! use ordain_server::local::LocalCluster;
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let cluster = LocalCluster::start(3)?;
//! assert_eq!(cluster.addresses().len(), 3);
//! # Ok(())
//! # }
//! ```
//!
//! **Why.** The servers are those of `ordain serve`: the same roles, wire and keys, on ports the system chose; only
//! their tables are small. So an example that runs here runs against a real cluster.
//! **Invariants.** When it is dropped, its threads have ended and its directory is gone.
//! **Limits**: [`LocalCluster::RETAINED`] records; nothing is logged, the stats files are not updated, and no state is
//! saved at the end.
//! **Not here**: servers that crash and restart, which needs separate processes (`ordain demo`).

use std::fs::{self, DirBuilder};
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use ordain_keys::{self as keys, Identity, KeyError};
use ordain_os::clock;
use ordain_os::net::SocketError;
use ordain_types::Span;

use super::config::Config;
use super::config::error::Faults;
use super::config::template::{Entry, render};
use super::startup::{self, Assembly, StartError};

/// How long the servers may take to find each other.
const TIMEOUT: Span = Span::secs(20);
/// Maximum number of attempts to choose ports, since another process may take them first.
const ATTEMPTS: u32 = 5;

/// What differs from the defaults: small tables.
const SETTINGS: &[(&str, &str)] = &[
    ("ledger.profile", "laptop"),
    ("ledger.retain_entries", "50000"),
    ("ledger.retain_parts", "200000"),
    ("ledger.participants", "16384"),
    ("engine.socket_buffer", "1MiB"),
];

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
    #[error("the servers did not become a cluster within 20 s")]
    NotReady,
}

ordain_types::debug_as_text!(LocalError);

/// A real cluster inside this process, on the loopback, for tests. Its servers run until this value is dropped.
pub struct LocalCluster {
    servers: Vec<Assembly>,
    config: Config,
    /// Removed last.
    dir: Dir,
}

impl LocalCluster {
    /// The number of transactions that the cluster retains.
    pub const RETAINED: usize = 50_000;

    /// Starts 1, 3, 5 or 7 servers and waits until they order.
    ///
    /// # Errors
    /// If the number is invalid, a server cannot start, or the cluster does not form in time.
    pub fn start(servers: usize) -> Result<Self, LocalError> {
        let dir = Dir::make()?;
        let key = dir.0.join("cluster.key");
        keys::create_cluster(&key, &keys::generate()?)?;
        let mut attempt = 1;
        let (servers, config) = loop {
            let config = configure(&dir.0, servers)?;
            match start(&config) {
                Err(StartError::Socket(SocketError::InUse { .. })) if attempt < ATTEMPTS => attempt += 1,
                started => break (started?, config),
            }
        };
        let cluster = Self { servers, config, dir };
        let deadline = clock::monotonic().plus(TIMEOUT);
        while !cluster.is_ready()? {
            if clock::monotonic() > deadline {
                return Err(LocalError::NotReady);
            }
            std::thread::park_timeout(Duration::from_millis(1));
        }
        Ok(cluster)
    }

    fn is_ready(&self) -> Result<bool, LocalError> {
        let mut ready = true;
        for server in &self.servers {
            ready &= server.keep().map_err(StartError::from)? && server.knows_time();
        }
        Ok(ready)
    }

    /// Where the servers listen for clients, server 1 first.
    #[must_use]
    pub fn addresses(&self) -> Vec<SocketAddr> {
        let at = |port| SocketAddr::from(([127, 0, 0, 1], port));
        self.config.servers().iter().map(|server| at(server.client_port)).collect()
    }

    /// The identity of the client called `name`, with a key that this cluster accepts.
    ///
    /// # Errors
    /// If `name` is not a valid principal name.
    pub fn identity(&self, name: &str) -> Result<Identity, KeyError> {
        Identity::derive(&self.config.cluster_key()?, name)
    }

    /// Longest datagram, in bytes of UDP payload.
    #[must_use]
    pub fn payload_max(&self) -> usize {
        self.config.settings().wire.payload
    }

    /// The directory with the cluster's configuration, keys and state.
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.dir.0
    }
}

impl std::fmt::Debug for LocalCluster {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LocalCluster").field("addresses", &self.addresses()).finish_non_exhaustive()
    }
}

impl Drop for LocalCluster {
    fn drop(&mut self) {
        end(std::mem::take(&mut self.servers));
    }
}

fn end(servers: Vec<Assembly>) {
    servers.iter().for_each(|server| server.stop.force());
    for worker in servers.into_iter().flat_map(|server| server.cores) {
        // A worker that panicked has already reported it.
        let _ended = worker.join();
    }
}

/// Starts all servers, or none if one fails.
fn start(config: &Config) -> Result<Vec<Assembly>, StartError> {
    let mut servers = Vec::new();
    for server in config.servers() {
        match startup::start(config, server.id) {
            Ok(server) => servers.push(server),
            Err(error) => {
                end(servers);
                return Err(error);
            }
        }
    }
    Ok(servers)
}

/// A configuration on ports that are free now.
fn configure(dir: &Path, servers: usize) -> Result<Config, LocalError> {
    let system = |what| move |cause| LocalError::System { what, cause };
    let bind = || UdpSocket::bind("127.0.0.1:0").and_then(|socket| Ok((socket.local_addr()?.port(), socket)));
    // Keep all sockets open until the last port is found, so that no port is chosen twice.
    let ports: Vec<(u16, UdpSocket)> =
        (0..2 * servers).map(|_| bind()).collect::<io::Result<_>>().map_err(system("a port on 127.0.0.1"))?;
    let (pairs, _) = ports.as_chunks::<2>();
    let entry = |[(peer_port, _), (client_port, _)]: &[(u16, UdpSocket); 2]| Entry {
        host: "127.0.0.1".to_owned(),
        peer_port: *peer_port,
        client_port: *client_port,
    };
    let text = render(&pairs.iter().map(entry).collect::<Vec<_>>(), SETTINGS);
    let path = dir.join("ordain.toml");
    fs::write(&path, &text).map_err(system("a configuration"))?;
    Ok(Config::parse(&path, &text, &[])?)
}

/// A temporary directory that is removed on drop.
struct Dir(PathBuf);

impl Dir {
    fn make() -> Result<Self, LocalError> {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        loop {
            // Relaxed: the counter guards no other data; its partners are the other calls of this function.
            let name = format!("ordain-{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
            let path = std::env::temp_dir().join(name);
            match DirBuilder::new().mode(0o700).create(&path) {
                Ok(()) => return Ok(Self(path)),
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                Err(cause) => return Err(LocalError::System { what: "a temporary directory", cause }),
            }
        }
    }
}

impl Drop for Dir {
    fn drop(&mut self) {
        // What cannot be removed stays in the system's temporary directory.
        let _removed = fs::remove_dir_all(&self.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cluster_starts_beside_another_and_leaves_nothing() {
        let (one, two) = (LocalCluster::start(1).unwrap(), LocalCluster::start(3).unwrap());
        assert_eq!((one.addresses().len(), two.addresses().len()), (1, 3));
        assert!(two.addresses().iter().all(|address| !one.addresses().contains(address)));
        assert_eq!(one.config.settings().ledger.retain_entries, LocalCluster::RETAINED);
        let dirs = [one.dir().to_owned(), two.dir().to_owned()];
        assert!(dirs.iter().all(|dir| dir.join("cluster.key").exists()));
        drop((one, two));
        assert!(dirs.iter().all(|dir| !dir.exists()));
    }

    #[test]
    fn cluster_of_two_is_refused_by_name() {
        let error = LocalCluster::start(2).unwrap_err().to_string();
        assert!(error.contains("1, 3, 5 or 7"), "{error}");
    }
}
