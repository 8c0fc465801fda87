//! Configuration errors. Each is one line that says where it is, what is wrong, what is allowed and how to fix it.
//!
//! **Why all at once.** A user who fixes a file wants to see every error in it, so [`Faults`] holds them all.
//! **Limits.** At most [`FAULTS_MAX`] are kept.

use std::path::PathBuf;
use std::{fmt, io};

use crate::value::Wrong;

/// Maximum number of errors reported for one file.
pub const FAULTS_MAX: usize = 50;

/// Where a value was written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ValueSource {
    /// A file.
    File(PathBuf),
    /// A line of a file, from 1.
    Line(PathBuf, usize),
    /// The command line.
    Set,
    /// This environment variable.
    Variable(String),
}

impl fmt::Display for ValueSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(path) => write!(f, "{}", path.display()),
            Self::Line(path, line) => write!(f, "{}:{line}", path.display()),
            Self::Set => f.write_str("--set"),
            Self::Variable(name) => f.write_str(name),
        }
    }
}

/// One configuration error.
#[derive(Debug, thiserror::Error)]
pub enum ConfigFault {
    /// No such file.
    #[error("{}: no such configuration file; create one with `ordain init DIR`", .0.display())]
    Missing(PathBuf),
    /// The system refused to read it.
    #[error("{}: cannot be read: {source}", .path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// What the system said.
        source: io::Error,
    },
    /// A directory, a pipe or the like.
    #[error("{}: {source}; specify the path of ordain.toml", .path.display())]
    NotRegular {
        /// The path that was given.
        path: PathBuf,
        /// An error that names the file type.
        source: io::Error,
    },
    /// Too long.
    #[error("{}: larger than {limit} bytes, so it is not a configuration file; specify the path of \
        ordain.toml", .path.display())]
    TooLong {
        /// The file.
        path: PathBuf,
        /// The maximum size in bytes.
        limit: u64,
    },
    /// Not TOML.
    #[error("{place}: not valid TOML: {message}; `ordain init` writes a valid file to start from")]
    Syntax {
        /// Where.
        place: ValueSource,
        /// What the parser said.
        message: String,
    },
    /// An unknown key.
    #[error("{place}: unknown key `{key}`; {}", advise_key(nearest.as_deref()))]
    UnknownKey {
        /// Where.
        place: ValueSource,
        /// The key.
        key: String,
        /// The most similar known key.
        nearest: Option<String>,
    },
    /// A value that is not allowed.
    #[error("{place}: {key} = {value}: {why}expected {allowed}; {mend}")]
    Value {
        /// Where.
        place: ValueSource,
        /// The key.
        key: String,
        /// The value, as written.
        value: String,
        /// Whether it cannot be read, or is out of range.
        why: Wrong,
        /// The allowed values.
        allowed: String,
        /// The fix.
        mend: String,
    },
    /// An override that cannot be read.
    #[error("--set {0}: not of the form section.key=value; for example, write --set wire.payload=1472")]
    Override(String),
    /// A list where there should be one value, or the like.
    #[error("{place}: {key} is of type {found}; write {expected}")]
    Shape {
        /// Where.
        place: ValueSource,
        /// The key.
        key: String,
        /// The type that was found.
        found: &'static str,
        /// The expected form.
        expected: String,
    },
    /// A wrong number of servers.
    #[error("{}: a cluster must have 1, 3, 5 or 7 servers, not {got}; add or remove [[server]] \
        entries", .path.display())]
    ServerCount {
        /// The file.
        path: PathBuf,
        /// The number of servers in the file.
        got: usize,
    },
    /// An entry without one of its keys.
    #[error("{place}: this [[server]] has no `{key}`; every entry needs id, host, peer_port and client_port")]
    ServerKey {
        /// Where the entry begins.
        place: ValueSource,
        /// What is missing.
        key: &'static str,
    },
    /// Ids that are not 1..n.
    #[error("{place}: server id {id} is {problem}; number the servers 1 to {servers}, each once")]
    ServerId {
        /// Where.
        place: ValueSource,
        /// The id.
        id: u64,
        /// What is wrong with it.
        problem: &'static str,
        /// The number of servers.
        servers: usize,
    },
    /// Two sockets at one address.
    #[error(
        "{place}: server {id}: {host}:{port} is used twice in this file; give every peer_port and client_port on a \
         host a different number"
    )]
    Port {
        /// Where the second use is.
        place: ValueSource,
        /// The server that it belongs to.
        id: u8,
        /// The host.
        host: String,
        /// The port.
        port: u16,
    },
    /// Encryption together with `auth = "none"`.
    #[error(
        "{0}: encryption needs a secret key, but auth = \"none\" turns keys off; remove that setting, or set \
         encryption = \"off\""
    )]
    EncryptionWithoutKey(ValueSource),
    /// A fault-injection setting that is not explicitly enabled.
    #[error("{place}: {key} = {value} injects a fault; remove this setting, or set {aloud} = true if this is a test")]
    NotAloud {
        /// Where it is, or the file.
        place: ValueSource,
        /// The key.
        key: &'static str,
        /// Its value.
        value: String,
        /// The setting that enables it.
        aloud: &'static str,
    },
    /// A setting exceeds another setting that is its upper bound.
    #[error("{place}: {key} = {value} is more than {bound} = {most}; lower {key}, or raise {bound}")]
    Above {
        /// Where the first is, or the file.
        place: ValueSource,
        /// The setting that is too large.
        key: &'static str,
        /// Its value.
        value: String,
        /// The setting that bounds it.
        bound: &'static str,
        /// The value of that bound.
        most: String,
    },
    /// One journal directory for two servers of a host.
    #[error("{place}: journal.dir = {}: servers {} and {} are on the same host and would share this directory; give \
        each journal its own directory, like /mnt/ordain/journal-{{id}}", .dir.display(), .ids[0], .ids[1])]
    SharedJournal {
        /// Where it is, or the file.
        place: ValueSource,
        /// The directory, as written.
        dir: PathBuf,
        /// The two servers.
        ids: [u8; 2],
    },
    /// No server of that id.
    #[error("--id {id}: {} has servers 1 to {servers}; choose one of them", .path.display())]
    NoSuchId {
        /// The file.
        path: PathBuf,
        /// The requested id.
        id: u8,
        /// The number of servers.
        servers: usize,
    },
    /// No host in the file is this one.
    #[error("{}: no [[server]] has an address of this host; correct `host` in this server's entry, or select the \
        entry with --id N. If this host is behind NAT, pass --id N and also set listen = \"all\"", .0.display())]
    NotHere(PathBuf),
    /// Several servers in the file have an address of this host.
    #[error("{}: servers {ids} all have addresses of this host; select one of them with --id N", .path.display())]
    Several {
        /// The file.
        path: PathBuf,
        /// Their ids.
        ids: String,
    },
    /// A host name that does not resolve.
    #[error("{}: server {id}: cannot resolve the host name {host} ({source}); use an IP address, or fix name \
        resolution", .path.display())]
    Resolve {
        /// The file.
        path: PathBuf,
        /// The server's id.
        id: u8,
        /// The name.
        host: String,
        /// What the resolver said.
        source: io::Error,
    },
}

fn advise_key(nearest: Option<&str>) -> String {
    match nearest {
        Some(nearest) => format!("the nearest known key is `{nearest}`"),
        None => "`ordain config show FILE` lists the known keys".to_owned(),
    }
}

impl ConfigFault {
    /// True if the system denied access.
    #[must_use]
    pub fn is_denied(&self) -> bool {
        matches!(self, Self::Read { source, .. } if source.kind() == io::ErrorKind::PermissionDenied)
    }
}

/// All errors in a configuration; at least one. Displays as the first error and the number of further ones.
#[derive(Debug, Default)]
pub struct Faults(Vec<ConfigFault>);

impl Faults {
    /// Adds a fault, up to [`FAULTS_MAX`].
    pub fn push(&mut self, fault: ConfigFault) {
        self.push_with(|| fault);
    }

    /// The same for a fault that takes time to describe, which is only spent if the fault is kept.
    pub(crate) fn push_with(&mut self, describe: impl FnOnce() -> ConfigFault) {
        if self.0.len() < FAULTS_MAX {
            self.0.push(describe());
        }
    }

    /// True if nothing is wrong so far.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Each fault, in the order found.
    pub fn iter(&self) -> impl Iterator<Item = &ConfigFault> {
        self.0.iter()
    }

    /// True if the system denied access.
    #[must_use]
    pub fn is_denied(&self) -> bool {
        self.0.iter().any(ConfigFault::is_denied)
    }
}

impl From<ConfigFault> for Faults {
    fn from(fault: ConfigFault) -> Self {
        Self(vec![fault])
    }
}

impl fmt::Display for Faults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some((first, others)) = self.0.split_first() else { return Ok(()) };
        first.fmt(f)?;
        let more = others.len();
        if more > 0 {
            write!(f, " (and {more} more; `ordain config check FILE` lists all errors)")?;
        }
        Ok(())
    }
}

impl std::error::Error for Faults {}
