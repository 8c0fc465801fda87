//! Collects the status of servers: from their stats files if those are on this host, otherwise by asking them.
//!
//! **Why files first.** Reading a file costs the server nothing, gives more than a reply, and shows how a dead server
//! ended. If the file's process is not running, the server is asked too, because it may run on another host now.
//! **Invariants**: a cluster always yields one report for each server, in the order of their ids.
//! **Not here**: what reports mean ([`super::report`], [`super::verdict`]).
use std::path::{Path, PathBuf};

use super::super::target::Target;
use super::super::{
    Error, Status,
    config::{load, locate},
};
use super::report::{Moment, Report};
use super::verdict::is_live;
use super::{ask, keys};
use crate::client::cluster::Cluster;
use crate::engine::clock;
use crate::server::config::Config;
use crate::stats::file_name;
use crate::stats::read::{ReadError, Snapshot};

/// The flags that select the servers.
#[derive(Debug, clap::Args)]
pub(in crate::cli) struct Files {
    /// The configuration: all its servers are shown [default: $ORDAIN_CONFIG, or /etc/ordain/ordain.toml]
    #[arg(long, value_name = "FILE", conflicts_with = "files")]
    config: Option<PathBuf>,
    /// Override a setting of the configuration; may be given several times
    #[arg(long, value_name = "SECTION.KEY=VALUE", conflicts_with = "files")]
    set: Vec<String>,
    /// Stats files: show only these servers, and ask none
    #[arg(value_name = "STATSFILE")]
    files: Vec<PathBuf>,
}

/// Where the status comes from.
pub(in crate::cli) enum Source {
    /// These stats files.
    Files(Vec<PathBuf>),
    /// A whole cluster; without its key no server can be asked.
    Cluster(Box<Config>, Option<Cluster>),
}

impl Files {
    /// What the flags name.
    ///
    /// # Errors
    /// What is wrong with the configuration.
    pub(in crate::cli) fn source(&self) -> Result<Source, Error> {
        if !self.files.is_empty() {
            return Ok(Source::Files(self.files.clone()));
        }
        Source::cluster(&locate(self.config.as_deref())?, &self.set)
    }
}

/// The collected status of the servers.
pub(in crate::cli) struct ServerReports {
    /// The servers.
    pub(in crate::cli) servers: Vec<Report>,
    /// Whether these are all servers of a cluster.
    pub(in crate::cli) is_cluster: bool,
    /// Files that could not be read.
    pub(in crate::cli) unread: Vec<Error>,
}

impl Source {
    /// The cluster of the configuration at `path`, with the overrides in `set`.
    pub(in crate::cli) fn cluster(path: &Path, set: &[String]) -> Result<Self, Error> {
        let config = load(path, set)?;
        let target = Target { config: Some(path.to_owned()), set: set.to_vec(), servers: Vec::new(), key: None };
        let cluster = match target.cluster() {
            Ok(cluster) => Some(cluster),
            Err(error) => {
                super::super::out::note(format_args!("ordain: {error}; only servers of this host are shown"));
                None
            }
        };
        Ok(Self::Cluster(Box::new(config), cluster))
    }

    /// The source's name, for display.
    pub(in crate::cli) fn name(&self) -> String {
        match self {
            Self::Files(_) => "stats files".to_owned(),
            Self::Cluster(config, _) => config.path().display().to_string(),
        }
    }

    /// Collects the status once.
    pub(in crate::cli) fn look(&self) -> ServerReports {
        match self {
            Self::Files(files) => {
                let mut seen = ServerReports { servers: Vec::new(), is_cluster: false, unread: Vec::new() };
                for file in files {
                    match read(file) {
                        Ok(report) => seen.servers.push(report),
                        Err(error) => seen.unread.push(told(file, error)),
                    }
                }
                seen
            }
            Self::Cluster(config, cluster) => look_at(config, cluster.as_ref()),
        }
    }

    /// An error if no server answers and none has run on this host.
    pub(in crate::cli) fn nobody(&self, seen: &ServerReports) -> Option<Error> {
        let Self::Cluster(config, _) = self else { return None };
        if !seen.unread.is_empty() || seen.servers.iter().any(|server| server.running.is_some()) {
            return None;
        }
        if seen.servers.iter().any(|server| server.not_told == Some("older_version")) {
            return None;
        }
        let files: Vec<PathBuf> = files(config).collect();
        let range = files.first().zip(files.last()).map(|(first, last)| {
            if first == last {
                first.display().to_string()
            } else {
                format!("{} to {}", first.display(), last.display())
            }
        });
        // A closed port is reported at once, so a silent server may still be running.
        let others = if seen.servers.iter().any(|server| server.not_told == Some("no_answer")) {
            ". If servers run on other hosts, look whether this one reaches their client ports (UDP), and whether the cluster key \
             here is theirs"
        } else {
            ""
        };
        Some(Error::no(format!(
            "no server of {} answers, and none has run on this host: none of {} is there; start one with `ordain serve`, or \
             give the --set state_dir=... that it was started with{others}",
            config.path().display(),
            range.unwrap_or_default()
        )))
    }
}

/// Where the stats files of a configuration's servers would lie on this host.
fn files(config: &Config) -> impl Iterator<Item = PathBuf> + '_ {
    let ids = config.servers().iter().map(|server| server.id);
    ids.map(|id| config.state_dir(id).join(file_name(id.id())))
}

fn read(file: &Path) -> Result<Report, ReadError> {
    let moment = || Moment { wall_ns: clock::realtime().get(), local_ns: clock::monotonic().get() };
    Snapshot::read(file).map(|snapshot| Report::new(file, &snapshot, moment()))
}

fn look_at(config: &Config, cluster: Option<&Cluster>) -> ServerReports {
    // A file that exists but cannot be read is reported by name.
    let files = files(config).map(|file| (file.symlink_metadata().is_ok()).then(|| (read(&file), file)));
    let mut local: Vec<Option<(Result<Report, ReadError>, PathBuf)>> = files.collect();
    let is_known = |found: &Option<(Result<Report, ReadError>, PathBuf)>| {
        found.as_ref().is_some_and(|(read, _)| read.as_ref().is_ok_and(is_live))
    };
    let unknown: Vec<usize> = (0..local.len()).filter(|at| !is_known(&local[*at])).collect();
    let asked = match cluster {
        Some(cluster) => ask::all(cluster, &unknown),
        None => unknown.iter().map(|at| Report::untold(id(*at), local.len(), "no_key")).collect(),
    };
    let mut asked = unknown.into_iter().zip(asked).peekable();
    let mut seen = ServerReports { servers: Vec::new(), is_cluster: true, unread: Vec::new() };
    for (at, found) in local.iter_mut().enumerate() {
        let answer = asked.next_if(|(of, _)| *of == at).map(|(_, answer)| answer);
        let server = match (answer, found.take()) {
            // A server that replies is running, so the local file is from an earlier incarnation.
            (Some(answer), _) if answer.running.is_some() => answer,
            (answer, Some((Ok(report), _))) => Report { not_told: answer.and_then(|answer| answer.not_told), ..report },
            (answer, Some((Err(error), file))) => {
                seen.unread.push(told(&file, error));
                answer.unwrap_or_else(|| Report::untold(id(at), 0, "no_answer"))
            }
            (answer, None) => answer.unwrap_or_else(|| Report::untold(id(at), 0, "no_answer")),
        };
        seen.servers.push(server);
    }
    keys::name_users(&mut seen.servers, config);
    seen
}

fn id(place: usize) -> u8 {
    u8::try_from(place + 1).unwrap_or(0)
}

fn told(file: &Path, error: ReadError) -> Error {
    match error {
        ReadError::Io { cause, .. } => Error::file("STATSFILE", file, &cause),
        error @ ReadError::Replaced { .. } => Error::unreachable(error),
        error @ ReadError::Front { .. } => Error::new(Status::Usage, error),
    }
}
