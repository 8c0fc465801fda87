//! Collects the status of servers: from their stats files if those are on this host, otherwise by asking them.
//!
//! **Why files first.** Reading a file costs the server nothing, gives more than a reply, and shows how a dead server
//! ended. Unless the file shows a live server, the server is asked too: its disk may be stalled, `/proc` may hide
//! it, or it may run on another host now.
//! **Invariants**: a cluster always yields one report for each server, in the order of their ids.
//! **Not here**: what reports mean ([`super::report`], [`super::verdict`]).
use std::io::ErrorKind::{NotADirectory, NotFound};
use std::io::{self};
use std::path::{Path, PathBuf};

use ordain_client::cluster::Cluster;
use ordain_client::connector::Connector;
use ordain_os::clock;
use ordain_server::config::Config;
use ordain_stats::file::draft_path;
use ordain_stats::read::{ReadError, Snapshot};
use ordain_types::{Instance, Span};

use super::background::Background;
use super::condition::is_live;
use super::report::Report;
use super::report::parts::Moment;
use super::verdict::absence::mark_departed;
use super::verdict::{ClusterHealth, refused_sends};
use super::{keys, other_instances, remote};
use crate::error::{Error, Status};
use crate::flags::config::load;
use crate::flags::selection::Selection;
use crate::flags::{Target, instance};
use crate::out;

/// How long a stats file is waited for, if its server can be asked instead, and if not.
const FILE_TIMEOUT: Span = Span::secs(2);
const ONLY_FILE_TIMEOUT: Span = Span::secs(10);
/// A server that others have heard this long after its end here has run on another host since.
const MOVED_MS: f64 = 2_000.0;

/// The flags that select the servers.
#[derive(Debug, clap::Args)]
pub(crate) struct Files {
    /// Show all servers in this configuration file [default: $ORDAIN_CONFIG, or /etc/ordain/ordain.toml]
    #[arg(long, value_name = "FILE", conflicts_with = "files")]
    config: Option<PathBuf>,
    /// Override a setting of the configuration; may be given several times
    #[arg(long, value_name = "SECTION.KEY=VALUE", conflicts_with = "files")]
    set: Vec<String>,
    /// Instead of --config: the client addresses of all servers, in the order of their ids
    /// [default without a configuration: $ORDAIN_SERVERS]
    #[arg(long, value_name = "HOST:PORT,...", num_args = 1.., conflicts_with_all = ["config", "set", "files"])]
    servers: Vec<String>,
    /// Authenticate with a monitor key from `ordain keygen --monitor`, instead of the cluster key
    /// [default without a configuration: $ORDAIN_KEY]
    #[arg(long, value_name = "FILE", conflicts_with = "files")]
    key: Option<PathBuf>,
    /// Read only these stats files, without querying any server
    #[arg(value_name = "STATSFILE")]
    files: Vec<PathBuf>,
}

/// Where the status comes from.
pub(crate) enum Source {
    /// These stats files.
    Files(Vec<PathBuf>),
    /// A whole cluster; without its key no server can be asked.
    Cluster(Box<Config>, Result<Connector, Error>),
    /// A whole cluster, whose servers are all asked.
    Addresses(Connector),
}

impl Files {
    /// What the flags name.
    ///
    /// # Errors
    /// What is wrong with the configuration.
    pub(crate) fn source(&self) -> Result<Source, Error> {
        if !self.files.is_empty() {
            return Ok(Source::Files(self.files.clone()));
        }
        let target = Target {
            config: self.config.clone(),
            set: self.set.clone(),
            servers: self.servers.clone(),
            key: self.key.clone(),
        };
        let key = match target.selection()? {
            Selection::Config { path, key: None } => return Source::cluster(&path, &self.set),
            Selection::Config { key: Some(key), .. } | Selection::Servers { key, .. } => key,
        };
        let (connector, _) = target.connector()?;
        let cluster = connector.probed();
        keys::may_read_status(&key, &cluster.cluster().name)?;
        // Stats files would hide that the servers do not accept the key.
        Ok(Source::Addresses(cluster))
    }
}

/// The collected status of the servers.
pub(crate) struct ServerReports {
    /// The servers.
    pub(crate) servers: Vec<Report>,
    /// Whether these are all servers of a cluster.
    pub(crate) is_cluster: bool,
    /// Files that could not be read.
    pub(crate) unread: Vec<Error>,
}

impl Source {
    /// The cluster of the configuration at `path`, with the overrides in `set`.
    pub(crate) fn cluster(path: &Path, set: &[String]) -> Result<Self, Error> {
        let source = Self::quietly(path, set)?;
        if let Self::Cluster(_, Err(error)) = &source {
            out::note(format_args!(
                "ordain: showing only the servers on this host, because the others cannot be queried: {error}"
            ));
        }
        Ok(source)
    }

    /// The same for a command that wants only the servers of this host, and need not reach the others.
    pub(crate) fn quietly(path: &Path, set: &[String]) -> Result<Self, Error> {
        let config = load(path, set)?;
        let connector = Target::of_config(path, set).connector().map(|(connector, _)| connector.probed());
        Ok(Self::Cluster(Box::new(config), connector))
    }

    /// Where the servers are asked, if they are.
    pub(crate) const fn connector(&mut self) -> Option<&mut Connector> {
        if let Self::Cluster(_, Ok(connector)) | Self::Addresses(connector) = self { Some(connector) } else { None }
    }

    /// The source's name, for display.
    pub(crate) fn name(&self) -> String {
        match self {
            Self::Files(_) => "stats files".to_owned(),
            Self::Addresses(cluster) => cluster.cluster().name.clone(),
            Self::Cluster(config, _) => config.path().display().to_string(),
        }
    }

    /// Collects the status once.
    pub(crate) fn collect(&self) -> ServerReports {
        let mut seen = self.reports();
        if seen.is_cluster {
            super::journal::discount_memory(&mut seen.servers);
            mark_departed(&mut seen.servers);
        }
        seen
    }

    fn reports(&self) -> ServerReports {
        match self {
            Self::Files(files) => {
                let mut seen = ServerReports { servers: Vec::new(), is_cluster: false, unread: Vec::new() };
                // They are read one by one, so that each file has the whole timeout.
                let reads = files.chunks(1).flat_map(|one| read_all(one, ONLY_FILE_TIMEOUT));
                for (file, read) in files.iter().zip(reads) {
                    match read {
                        Ok(report) => seen.servers.push(report),
                        Err(error) => seen.unread.push(file_error(file, error)),
                    }
                }
                seen
            }
            Self::Cluster(config, cluster) => collect_cluster(config, cluster),
            Self::Addresses(cluster) => {
                let (servers, _) = ask_all(cluster.cluster(), None);
                ServerReports { servers, is_cluster: true, unread: Vec::new() }
            }
        }
    }

    /// An error if no server answers and none has run on this host.
    pub(crate) fn nobody(&self, seen: &ServerReports) -> Option<Error> {
        if matches!(self, Self::Addresses(_)) && seen.servers.iter().all(|server| server.running.is_none()) {
            return Some(Error::unreachable(ClusterHealth::of(&seen.servers).line));
        }
        let Self::Cluster(config, _) = self else { return None };
        let may_run = |server: &Report| {
            let has_status = server.source.is_some();
            // `why_unavailable` says why a server gave no status. `stranger` means that one of another instance has answered.
            has_status || server.denied.is_some() || matches!(server.why_unavailable, Some("stranger" | "starting"))
        };
        let has_unreadable_file = !seen.unread.is_empty();
        if has_unreadable_file || seen.servers.iter().any(may_run) {
            return None;
        }
        if seen.servers.iter().any(|server| server.why_unavailable == Some("no_key")) {
            return Some(Error::no(
                "no status is available. This host has no stats files, and the servers cannot be queried (the previous \
                 message says why)",
            ));
        }
        if let Some(refusal) = refused_sends::warning(&seen.servers) {
            return Some(Error::no(format!("no server listed in {} answers, and {refusal}", config.path().display())));
        }
        let range = file_range(config);
        // A closed port is reported at once, so a silent server may still be running.
        let others = if seen.servers.iter().any(|server| server.why_unavailable == Some("no_answer")) {
            ". If servers run on other hosts, check that this host can reach their client ports (UDP) and has the same \
             cluster key"
        } else {
            ""
        };
        Some(Error::no(format!(
            "no server listed in {} answers, and this host has no stats files (looked for {}). Start a server with \
             `ordain serve`. If you started a server with --set state_dir=..., pass the same option to this \
             command{others}",
            config.path().display(),
            range
        )))
    }
}

/// Where the stats files of a configuration's servers would lie on this host.
fn files(config: &Config) -> impl Iterator<Item = PathBuf> + '_ {
    let ids = config.servers().iter().map(|server| server.id);
    ids.map(|id| config.stats_path(id))
}

/// Reads stats files at the same time. A disk that hangs costs `timeout`, and the thread that waits for it.
fn read_all(files: &[PathBuf], timeout: Span) -> Vec<Result<Report, ReadError>> {
    let until = clock::monotonic().plus(timeout);
    let readers: Vec<_> = files.iter().cloned().map(|file| Background::start(move || read(&file))).collect();
    let late = |file: &PathBuf| {
        let cause = io::Error::new(io::ErrorKind::TimedOut, "the disk is not responding");
        Err(ReadError::Io { path: file.clone(), cause })
    };
    readers.into_iter().zip(files).map(|(reader, file)| reader.result(until).unwrap_or_else(|| late(file))).collect()
}

fn read(file: &Path) -> Result<Report, ReadError> {
    let moment = || Moment { wall_ns: clock::realtime().get(), local_ns: clock::monotonic().get() };
    Snapshot::read(file).map(|snapshot| Report::new(file, &snapshot, moment()))
}

fn collect_cluster(config: &Config, cluster: &Result<Connector, Error>) -> ServerReports {
    let files: Vec<PathBuf> = files(config).collect();
    let local = read_all(&files, FILE_TIMEOUT);
    let remembered = remembered(&local);

    // Ask the servers whose files do not show them live.
    let unknown: Vec<usize> = (0..local.len()).filter(|at| !local[*at].as_ref().is_ok_and(is_live)).collect();
    let denied_key = cluster.as_ref().err().filter(|error| error.status() == Status::Permission);
    let denied = denied_key.map(|_| config.key_path().display().to_string());
    let no_key = |at: &usize| Report { denied: denied.clone(), ..Report::unavailable(id(*at), files.len(), "no_key") };
    let asked = match cluster {
        Ok(connector) => remote::all(connector.cluster(), &unknown),
        Err(_) => unknown.iter().map(no_key).collect(),
    };
    let (mut servers, unread) = combine_all(local, asked, &files);
    let own = other_instances::mark(&mut servers, remembered);

    // An outdated file says nothing about its server. All that is known is why it has not answered.
    for index in 0..servers.len() {
        if is_outdated(index, &servers, own)
            && let Some(why) = servers[index].why_unavailable
        {
            servers[index] =
                if why == "no_key" { no_key(&index) } else { Report::unavailable(id(index), files.len(), why) };
        }
    }
    keys::name_users(&mut servers, config);
    ServerReports { servers, is_cluster: true, unread }
}

/// One report for each server, and the errors of unreadable files. `local` has what was found in each of the `files`.
/// `asked` has, in the same order, an answer for each server whose file does not show it live.
fn combine_all(
    local: Vec<Result<Report, ReadError>>,
    asked: Vec<Report>,
    files: &[PathBuf],
) -> (Vec<Report>, Vec<Error>) {
    let mut asked = asked.into_iter();
    let mut unread = Vec::new();
    let mut servers = Vec::new();
    for (found, file) in local.into_iter().zip(files) {
        match found {
            Ok(report) if is_live(&report) => servers.push(report),
            found => {
                let answer = asked.next().expect("every server that is not live was asked");
                servers.push(combine(answer, found, file, &mut unread));
            }
        }
    }
    (servers, unread)
}

/// The instance that this host's stats files name. Those of live servers decide, because the others may be copies.
fn remembered(local: &[Result<Report, ReadError>]) -> Option<Instance> {
    let reports = || local.iter().flatten();
    instance::agreed(reports().filter(|report| is_live(report)).filter_map(instance_of))
        .or_else(|| instance::agreed(reports().filter_map(instance_of)))
}

fn instance_of(report: &Report) -> Option<Instance> {
    instance::parse(report.instance.as_ref()?).ok()
}

/// Whether a server's stats file shows an end that is not its latest. The server may have moved to another host, or the
/// file may be a copy from there, as a resize makes. `own` is the cluster's instance.
fn is_outdated(index: usize, servers: &[Report], own: Option<Instance>) -> bool {
    let report = &servers[index];
    let Some(ended_ms) = report.written_ago_ms.filter(|_| report.running == Some(false)) else { return false };
    let is_of_other_instance = instance_of(report).zip(own).is_some_and(|(named, own)| named != own);
    let peers = servers.iter().filter(|server| is_live(server)).flat_map(|server| &server.peers);
    let mut heard_ms = peers.filter(|peer| peer.id == u64::from(id(index))).filter_map(|peer| peer.heard);
    is_of_other_instance || heard_ms.any(|heard_ms| ended_ms > heard_ms + MOVED_MS)
}

/// The paths of a cluster's stats files, as "FIRST to LAST".
fn file_range(config: &Config) -> String {
    let files: Vec<PathBuf> = files(config).collect();
    let (Some(first), Some(last)) = (files.first(), files.last()) else { return String::new() };
    if first == last { first.display().to_string() } else { format!("{} to {}", first.display(), last.display()) }
}

/// The report of a server whose stats file does not show it live, from its `answer` and what was `found` in the file. A
/// file that cannot be read is added to `unread`, unless it is only missing or denied, or the server has replied.
fn combine(answer: Report, found: Result<Report, ReadError>, file: &Path, unread: &mut Vec<Error>) -> Report {
    // Without a status, `running` is `None`, and `why_unavailable` has the reason.
    let has_replied = answer.running.is_some();
    if has_replied {
        // The server is running, so its file is held up by the disk, or is of an earlier incarnation.
        return answer;
    }
    // A server holds its port from the start, and publishes its stats file only once its journal is ready.
    let has_ended = found.as_ref().is_ok_and(|report| report.running == Some(false));
    if has_ended && answer.why_unavailable == Some("no_answer") && draft_path(file).exists() {
        return Report { why_unavailable: Some("starting"), ..answer };
    }
    // `denied` is the path of a file that this user may not read: the key for asking, or else the stats file.
    match found {
        Ok(report) => {
            // A denied key hides nothing if the file shows that the server has ended or is paused.
            let denied = answer.denied.filter(|_| report.running != Some(false) && !report.paused);
            Report { why_unavailable: answer.why_unavailable, denied, refused_here: answer.refused_here, ..report }
        }
        Err(ReadError::Io { cause, .. }) if cause.kind() == io::ErrorKind::PermissionDenied => {
            // A closed port shows that the server is down, so the denied file is not needed for that.
            let denied_stats_file = (answer.why_unavailable != Some("port_closed")).then(|| file.display().to_string());
            Report { denied: answer.denied.clone().or(denied_stats_file), ..answer }
        }
        Err(ReadError::Io { cause, .. }) if [NotFound, NotADirectory].contains(&cause.kind()) => answer,
        Err(error) => {
            unread.push(file_error(file, error));
            answer
        }
    }
}

fn id(index: usize) -> u8 {
    u8::try_from(index + 1).unwrap_or(0)
}

fn file_error(file: &Path, error: ReadError) -> Error {
    match error {
        ReadError::Io { cause, .. } if cause.kind() == io::ErrorKind::PermissionDenied => Error::permission(format!(
            "{}: permission denied; use sudo, or query the server with --config FILE",
            file.display()
        )),
        ReadError::Io { ref cause, .. } if cause.kind() == io::ErrorKind::TimedOut => Error::unreachable(error),
        ReadError::Io { cause, .. } => Error::file("STATSFILE", file, &cause),
        error @ ReadError::Replaced { .. } => Error::unreachable(error),
        error @ ReadError::Front { .. } => Error::new(Status::Usage, error),
    }
}

/// Asks every server for its status. Also returns the cluster's instance: the majority's, or else the `known` one.
pub(crate) fn ask_all(cluster: &Cluster, known: Option<Instance>) -> (Vec<Report>, Option<Instance>) {
    let mut servers = remote::all(cluster, &(0..cluster.servers.len()).collect::<Vec<_>>());
    let own = other_instances::mark(&mut servers, known);
    (servers, own)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::report::parts::Peer;
    use crate::status::verdict::absence::Absence;

    #[test]
    fn a_server_that_is_starting_is_not_taken_for_its_killed_predecessor() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("stats");
        let absence = |why| {
            let killed = Report { running: Some(false), ..Report::unavailable(1, 3, why) };
            Absence::of(&combine(Report::unavailable(1, 3, why), Ok(killed), &file, &mut Vec::new()))
        };
        assert_eq!(absence("no_answer"), Absence::Killed);
        std::fs::write(draft_path(&file), "").unwrap();
        assert_eq!((absence("no_answer"), absence("port_closed")), (Absence::Starting, Absence::Killed));
    }

    #[test]
    fn a_copy_of_a_stats_file_is_not_taken_for_its_server() {
        let (old, new) = (Instance::new(7), Instance::new(8));
        let of = |id, instance: Instance, running| Report {
            running: Some(running),
            frozen: Some(false),
            instance: Some(instance.to_string()),
            written_ago_ms: Some(60_000.0),
            ..Report::unavailable(id, 3, "port_closed")
        };
        assert_eq!(remembered(&[Ok(of(1, new, true)), Ok(of(2, old, false))]), Some(new));
        for (instance, heard_ms, expected) in [(old, 90_000.0, true), (new, 5_000.0, true), (new, 59_900.0, false)] {
            let peers = vec![Peer { id: 2, heard: Some(heard_ms), ..Peer::default() }];
            let servers = [Report { peers, ..of(1, new, true) }, of(2, instance, false)];
            assert_eq!(is_outdated(1, &servers, Some(new)), expected, "{instance} {heard_ms}");
        }
    }
}
