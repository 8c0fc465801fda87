//! Decides which cluster a command talks to, from its flags and its environment.
//!
//! The first of these counts: `--servers`, `--config`, `ORDAIN_CONFIG`, the installed configuration, `ORDAIN_SERVERS`.
//! **Why that variable is last.** A host that runs servers may also export it for its applications, with a key that has
//! few rights. The operator's commands must use the configuration and the cluster key there. If the variable
//! lists other servers than that configuration, the command asks the user to choose.

use std::path::{Path, PathBuf};

use super::config::{NoConfig, locate, variable};
use crate::error::Error;

pub(super) const SERVERS_VARIABLE: &str = "ORDAIN_SERVERS";
const KEY_VARIABLE: &str = "ORDAIN_KEY";

/// The flags that take part in the decision.
pub(super) struct Given<'a> {
    pub(super) config: Option<&'a Path>,
    pub(super) has_settings: bool,
    pub(super) servers: &'a [String],
    pub(super) key: Option<PathBuf>,
}

/// Where a command finds its cluster.
pub(crate) enum Selection {
    /// A configuration. Without a key, its cluster key is used.
    Config { path: PathBuf, key: Option<PathBuf> },
    /// A list of servers, from the flag or variable `origin`.
    Servers { origin: &'static str, list: Vec<String>, key: PathBuf },
}

pub(super) fn select(given: Given<'_>) -> Result<Selection, Error> {
    if !given.servers.is_empty() {
        if given.has_settings {
            return Err(Error::usage(
                "--set cannot be used with --servers, because it overrides a setting of the configuration; use --config",
            ));
        }
        return with_key("--servers", given.servers.to_vec(), given.key);
    }
    let error = match locate(given.config) {
        Ok(path) => return Ok(Selection::Config { path, key: given.key }),
        Err(error) => error,
    };
    // A misspelt ORDAIN_CONFIG must not lead to another cluster, and `--set` needs a configuration.
    if error.cause::<NoConfig>().is_none() || given.has_settings {
        return Err(error);
    }
    match exported_servers() {
        Some(list) => with_key(SERVERS_VARIABLE, vec![list], given.key),
        None => Err(error),
    }
}

fn with_key(origin: &'static str, list: Vec<String>, key: Option<PathBuf>) -> Result<Selection, Error> {
    match key.or_else(|| variable(KEY_VARIABLE).map(PathBuf::from)) {
        Some(key) => Ok(Selection::Servers { origin, list, key }),
        None => Err(Error::usage(format!("{origin} needs a client's key: give --key <FILE>, or set {KEY_VARIABLE}"))),
    }
}

pub(super) fn exported_servers() -> Option<String> {
    variable(SERVERS_VARIABLE).map(|list| list.to_string_lossy().into_owned())
}
