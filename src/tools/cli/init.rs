//! `ordain init`: a directory with the configuration of a new cluster and its key.
//!
//! **Invariants.** Nothing is overwritten; the result passes `ordain config check`. What root writes belongs to the
//! owner of the directory, and everybody may read the configuration, whatever the umask.

use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use ordain_keys as keys;
use ordain_os::resolver::Resolver;
use ordain_server::config::choices::{CHOICES, JOURNAL};
use ordain_server::config::server_list::{LOOKUP_TIMEOUT, mixed_families};
use ordain_server::config::value::{Kind, Wrong, is_loopback};
use ordain_server::config::{Config, template};
use ordain_server::startup::permissions;
use ordain_types::{NodeId, SERVERS_MAX, typed};

use crate::error::Error;
use crate::flags::number;
use crate::{keygen, out};

const EXAMPLES: &str = "Examples:
  ordain init d                                   three servers on this host, ports 7100 to 7105
  ordain init /etc/ordain --hosts 10.0.0.1,10.0.0.2,10.0.0.3   a production cluster, ports 7100 and 7101
  ordain init d --development --hosts a,b,c       an open cluster on three hosts

A cluster that other hosts can reach gets the production settings. It requires encryption, and its clients have only \
the rights that you grant them. You must run `ordain new-instance` for each server before its first start, so that \
servers with empty disks never form a new cluster by accident. Metrics are served on each host's loopback address.";

/// The port that the manual's configuration for Prometheus scrapes.
const METRICS_PORT: &str = "9464";

/// What `ordain init` takes.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// The directory to write ordain.toml and cluster.key to; it is created if necessary
    #[arg(value_name = "DIR")]
    dir: PathBuf,
    /// The number of servers: 1, 3, 5 or 7. All listen on this host's loopback address
    #[arg(long, value_name = "N", default_value_t = 3, conflicts_with = "hosts", value_parser = |text: &str| number(text, 0..=u8::MAX))]
    servers: u8,
    /// The servers' hosts, separated by commas: IP addresses or host names
    #[arg(long, value_name = "A,B,C")]
    hosts: Option<Vec<String>>,
    /// The first UDP port. Each server uses two, and servers on one host get consecutive ports
    #[arg(long, value_name = "PORT", default_value_t = template::BASE_PORT, value_parser = |text: &str| number(text, 1..=u16::MAX))]
    base_port: u16,
    /// Sync each transaction to disk before it is answered, so that it survives a power cut of all servers. This is
    /// the default
    #[arg(long)]
    journal: bool,
    /// Turn the journal off. Answers come sooner, but the order is lost if a majority of the servers crashes
    #[arg(long, conflicts_with = "journal")]
    no_journal: bool,
    /// Use the production settings even for servers on the loopback address
    #[arg(long)]
    production: bool,
    /// Create an open cluster even on real hosts: nothing is encrypted, every key has every right, and servers with
    /// empty disks start a new order by themselves
    #[arg(long, conflicts_with = "production")]
    development: bool,
}

/// Why the cluster's files were not created.
#[derive(Debug, thiserror::Error)]
enum InitError {
    #[error(
        "a cluster must have 1, 3, 5 or 7 servers, not {got}; it keeps running as long as a majority of them are up"
    )]
    Servers { got: usize },
    #[error("--hosts: '{host}' is not a valid host: {why}use IP addresses or host names, separated by commas")]
    Host { host: String, why: Wrong },
    #[error(
        "--hosts: {loopback} is a loopback address, which the server at {other} cannot reach; list each host by an \
         address that the other hosts can reach"
    )]
    Loopback { loopback: IpAddr, other: IpAddr },
    #[error("--base-port {base_port}: the servers would need ports up to {last}; choose a base port from 1 to {most}")]
    Ports { base_port: u16, last: u32, most: u32 },
    #[error("{}: already exists and was not overwritten; remove it first, or choose another directory", .0.display())]
    Exists(PathBuf),
}

/// Writes the files.
///
/// # Errors
/// If a file exists already or cannot be written, or the requested cluster is invalid.
pub fn run(args: &Args) -> Result<ExitCode, Error> {
    let loopback = || vec!["127.0.0.1".to_owned(); usize::from(args.servers)];
    let hosts = args.hosts.as_deref().map_or_else(loopback, hosts);
    let has_real_host = !hosts.iter().all(|host| is_loopback(host));
    let is_production = args.production || (has_real_host && !args.development);
    let mut set = settings_for(args, &hosts)?;
    if args.no_journal {
        set.push((JOURNAL, "false"));
    }
    if is_production || has_real_host {
        // The first value of a key counts, so this does not undo `--no-journal`.
        set.push((JOURNAL, "true"));
        let others = CHOICES.iter().filter(|choice| choice.key != JOURNAL);
        set.extend(others.map(|choice| (choice.key, if is_production { choice.safe } else { choice.open })));
    }
    if has_real_host {
        set.push(("metrics.port", METRICS_PORT));
    }
    let text = text(&hosts, args.base_port, &set)?;
    let config = args.dir.join("ordain.toml");
    let key = args.dir.join("cluster.key");
    // The text is only checked here, so that an invalid configuration is never written.
    Config::parse(&config, &text, &[])?;
    if let Some(there) = [&config, &key].into_iter().find(|path| path.symlink_metadata().is_ok()) {
        return Err(Error::usage(InitError::Exists(there.clone())));
    }
    permissions::make_dir(&args.dir).map_err(|error| Error::file("DIR", &args.dir, &error))?;
    keys::generate()
        .and_then(|new| keys::create_cluster(&key, &new))
        .map_err(|error| keygen::created("DIR", &key, error))?;
    if let Err(error) = ordain_os::durable::create_new(&config, &text, 0o666) {
        // A leftover key would make the next attempt fail.
        let _ = fs::remove_file(&key);
        return Err(Error::file("DIR", &config, &error));
    }
    permissions::hand_over(&config, 0o644, 0);
    permissions::hand_over(&key, 0o600, 0);
    out::line(config.display())?;
    out::line(key.display())?;
    say_what_follows(args, &config, is_production);
    Ok(ExitCode::SUCCESS)
}

/// The sizes and paths that suit these hosts, each with its value.
fn settings_for(args: &Args, hosts: &[String]) -> Result<Vec<(&'static str, &'static str)>, Error> {
    // Without `--hosts`, all servers share the memory and the disk of this host.
    let mut set = match args.hosts {
        None => vec![("ledger.profile", "laptop"), ("archive.size", "256MiB")],
        Some(_) => vec![("archive.size", "100GiB")],
    };
    // The default is lower for the sake of existing readers in C with short buffers. A new cluster has none.
    set.push(("write.data_max", "64000"));
    if is_ipv6(hosts)? {
        // IPv6 headers are 20 bytes longer.
        set.push(("wire.payload", "1452"));
    }
    // State does not belong in /etc, and servers run by the systemd unit cannot write there.
    if std::path::absolute(&args.dir).is_ok_and(|dir| dir.starts_with("/etc")) {
        set.push(("state_dir", "/var/lib/ordain/state-{id}"));
    } else if args.hosts.is_none() {
        // Unlike a server's state, an archive may be copied, moved and put back.
        set.push(("archive.dir", "archive-{id}"));
    }
    Ok(set)
}

fn say_what_follows(args: &Args, config: &Path, is_production: bool) {
    out::note(if args.no_journal {
        "The journal is off: transactions survive a clean shutdown, but can be lost if a majority of the servers lose \
         power. See [journal] in ordain.toml."
    } else {
        "The journal is on: transactions survive even if all servers lose power, but each answer waits for a disk sync."
    });
    out::note(
        "The archive is on: each server keeps up to seven days of transactions on disk. See [archive] in ordain.toml.",
    );
    if args.hosts.is_some() {
        out::note("Copy both files to every host. The key must have mode 600.");
    }
    if is_production {
        out::note(format_args!(
            "Initialize each server once before its first start, and never from a startup script. Run this on the \
             server's host, where N is the server's id: ordain new-instance --config {} --id N",
            ordain_os::shell::path(config)
        ));
    }
    match args.hosts {
        None => out::note(format_args!(
            "Start each server with this command, where N is the server's id: ordain serve --config {} --id N",
            ordain_os::shell::path(config)
        )),
        Some(_) if args.dir == Path::new("/etc/ordain") => {
            out::note("Then run this on each host, where N is the id of its server: systemctl enable --now ordain@N");
        }
        Some(_) => {
            out::note(format_args!(
                "Then run this on each host: ordain serve --config {}",
                ordain_os::shell::path(config)
            ));
        }
    }
    if args.hosts.is_some() {
        let config = ordain_os::shell::path(config);
        let id = NodeId::FIRST_TEST;
        out::note(format_args!(
            "To check the cluster, send a transaction to a test participant: ordain order --config {config} \
             --participants {id}"
        ));
    }
    if is_production {
        out::note(format_args!(
            "Clients have no rights yet. To write a new client key to FILE and grant it access to the participants \
             (shards) in IDS, run: ordain keygen --config {} --client NAME --write IDS --read IDS --act IDS FILE",
            ordain_os::shell::path(config)
        ));
    } else {
        out::note("This cluster is for development: nothing is encrypted, and every key has every right.");
    }
}

/// Whether the servers will use IPv6, as far as this host can resolve their names.
fn is_ipv6(hosts: &[String]) -> Result<bool, Error> {
    let hosts: Vec<&str> = hosts.iter().map(|host| host.trim_matches(['[', ']'])).take(SERVERS_MAX).collect();
    let mut names = Resolver::new(hosts.iter().map(|host| ((*host).to_owned(), 0)));
    // A name that does not resolve here may resolve on the servers' hosts.
    let _ = names.all(LOOKUP_TIMEOUT);
    if let Some(text) = mixed_families(&names) {
        return Err(Error::usage(format!("--hosts: {text}")));
    }
    // `Some(true)` stands for IPv6. A host with a colon is an IPv6 address, even if it did not resolve here.
    Ok(names.common_family() == Some(true) || hosts.iter().any(|host| host.contains(':')))
}

/// Splits the list of hosts. Keeps an empty item so that it is refused: a shell variable may have been empty.
fn hosts(list: &[String]) -> Vec<String> {
    let mut hosts = Vec::new();
    for text in list.iter().flat_map(|text| typed::list(text)) {
        let before = hosts.len();
        hosts.extend(text.split_whitespace().map(str::to_owned));
        if hosts.len() == before {
            hosts.push(String::new());
        }
    }
    hosts
}

/// The file's text.
fn text(hosts: &[String], base_port: u16, set: &[(&str, &str)]) -> Result<String, Error> {
    if !matches!(hosts.len(), 1 | 3 | 5 | 7) {
        return Err(Error::usage(InitError::Servers { got: hosts.len() }));
    }
    if let Some((host, why)) = hosts.iter().find_map(|host| Some((host, Kind::Host.read(host).err()?))) {
        return Err(Error::usage(InitError::Host { host: host.clone(), why }));
    }
    let addresses = || hosts.iter().filter_map(|host| host.parse::<IpAddr>().ok());
    let loopback = addresses().find(IpAddr::is_loopback);
    if let Some((loopback, other)) = loopback.zip(addresses().find(|address| !address.is_loopback())) {
        return Err(Error::usage(InitError::Loopback { loopback, other }));
    }
    let entries = template::entries(hosts, base_port).ok_or_else(|| {
        // The ports would go beyond 65535. The host with the most servers decides how high they may begin.
        let on_one = |host: &String| hosts.iter().filter(|other| *other == host).count();
        let servers_on_one =
            hosts.iter().map(on_one).max().and_then(|servers| u32::try_from(servers).ok()).unwrap_or(1);
        let span = servers_on_one * u32::from(template::PORTS);
        let most = u32::from(u16::MAX) + 1 - span;
        Error::usage(InitError::Ports { base_port, last: u32::from(base_port) + span - 1, most })
    })?;
    Ok(template::render(&entries, set))
}
