//! `ordain dev`: a cluster on the loopback for development and tests, until it is told to end.
//!
//! **Invariants**: its servers and its HTTP gateway end with it, also when it is killed. Only then does its temporary
//! directory stay.
//! **Not here**: the servers' processes (`demo::servers`).
use std::io::{self, Read as _};
use std::net::{Ipv4Addr, TcpListener};
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use ordain_client::cluster::Cluster;
use ordain_client::tx_host::{Client, Options, OrderError};
use ordain_gateway::{Gateway, Secrets, Settings};
use ordain_keys::{self as keys, Identity};
use ordain_os::{clock, poll};
use ordain_types::Span;
use serde::Serialize;

use crate::demo::servers::{Servers, count};
use crate::error::{Error, Status};
use crate::flags::number;
use crate::gateway::DEFAULT_ADDRESS;
use crate::out;
use crate::signals::Interrupt;

const EXAMPLES: &str = "Examples:
  ordain dev
  ordain dev --base-port 7100
  ordain dev --json --exit-with-stdin

The command prints the connection details as soon as the cluster is ready, and runs until Ctrl-C or SIGTERM. It then \
removes its files, so every run starts with an empty cluster and a new key. A server that you kill stays down.

The command also runs an HTTP gateway on port 7080. If that port is in use, or if you pass --json, the gateway picks \
a free port.

The cluster has a 256 MiB archive, and capacity for 300 services. docs/develop/languages.md has first programs in \
Python, Java and C, and docs/develop/http.md shows how to use the gateway.

In a test fixture, pass --json --exit-with-stdin, read one line of output, and close standard input when the test \
ends.";

/// An archive and long data as after `ordain init`, and room for 300 services that share one key, as those of a test
/// suite do.
const SETTINGS: [(&str, &str); 4] = [
    ("archive.size", "256MiB"),
    ("write.data_max", "64000"),
    ("ledger.backlog", "32MiB"),
    ("read.followers_per_key", "2048"),
];
/// How often it looks for signals and for servers that have ended.
const LOOK_EVERY: Span = Span::millis(50);

/// What `ordain dev` takes.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// The number of servers: 1, 3, 5 or 7
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = count)]
    servers: u8,
    /// The first UDP port; each server uses two [default: any free ports]
    #[arg(long, value_name = "PORT", value_parser = |text: &str| number(text, 1..=u16::MAX))]
    base_port: Option<u16>,
    /// Override a setting of the servers; may be given several times
    #[arg(long, value_name = "SECTION.KEY=VALUE")]
    set: Vec<String>,
    /// Also exit when standard input is closed, so that a crashed test leaves no cluster behind
    #[arg(long)]
    exit_with_stdin: bool,
    /// Print one line of JSON: servers, key, config, instance, pids, gateway and secret_file
    #[arg(long)]
    json: bool,
}

#[derive(Serialize)]
struct Ready {
    servers: Vec<String>,
    key: PathBuf,
    config: PathBuf,
    instance: String,
    pids: Vec<u32>,
    /// The gateway's URL.
    gateway: String,
    secret_file: PathBuf,
}

/// Runs the cluster until it is told to end.
///
/// # Errors
/// If the servers do not start.
pub fn run(args: &Args) -> Result<ExitCode, Error> {
    let stop = Interrupt::catch()?;
    // Unless told otherwise, whoever may read may also give outcomes here.
    let given = |key: &str| args.set.iter().rev().find_map(|set| set.strip_prefix(key)?.trim_start().strip_prefix('='));
    let mut set = args.set.clone();
    if given("act.allowed").is_none() {
        set.push(format!("act.allowed={}", given("read.allowed").unwrap_or("all")));
    }
    let mut servers = Servers::start("dev", args.servers, args.base_port, &SETTINGS, &set, &stop)?;
    servers.wait_for_archives(&stop)?;
    let ready = ready(&servers, args)?;
    if args.json {
        out::line(serde_json::to_string(&ready).map_err(Error::no)?)?;
    } else {
        out::text(text(&ready))?;
    }
    let mut running = servers.processes.running();
    while !stop.is_set() {
        if args.exit_with_stdin {
            let stdin = watch_stdin();
            if stdin == Stdin::Ended {
                break;
            }
        } else {
            std::thread::park_timeout(std::time::Duration::from_nanos(LOOK_EVERY.get()));
        }
        let still_running = servers.processes.running();
        for id in running.iter().filter(|id| !still_running.contains(id)) {
            out::note(format_args!(
                "ordain: server {id} has exited and will not be restarted; its log is {}",
                servers.processes.log_path(*id).display()
            ));
        }

        running = still_running;
    }
    Ok(Status::Done.into())
}

#[derive(PartialEq, Eq)]
enum Stdin {
    Open,
    /// It was closed, or cannot be read.
    Ended,
}

/// Waits a moment for standard input, and discards what comes.
fn watch_stdin() -> Stdin {
    match poll::readable(io::stdin().as_fd(), clock::monotonic().plus(LOOK_EVERY)) {
        Ok(false) => Stdin::Open,
        Ok(true) => match io::stdin().read(&mut [0; 1 << 13]) {
            Ok(0) | Err(_) => Stdin::Ended,
            Ok(_) => Stdin::Open,
        },
        Err(_) => Stdin::Ended,
    }
}

/// Makes a client's key, waits until that gets a session, and starts a gateway with it.
fn ready(servers: &Servers, args: &Args) -> Result<Ready, Error> {
    let identity = Identity::derive(&keys::read_cluster(&servers.files.dir().join("cluster.key"))?, "dev")?;
    let key = servers.files.dir().join("dev.key");
    identity.create(&key)?;
    let cluster = Cluster::new(servers.target().cluster()?.servers, &identity);
    let client = Client::connect(cluster.clone(), Options::default())?;

    let listener = gateway_port(args).map_err(|cause| Error::io("cannot open a port for the gateway", &cause))?;
    let address = listener.local_addr().map_err(|cause| Error::io("cannot open a port for the gateway", &cause))?;
    let secret_file = servers.files.dir().join("dev.secret");
    start_gateway(listener, cluster.clone(), &secret_file)?;
    Ok(Ready {
        servers: cluster.servers.iter().map(ToString::to_string).collect(),
        key,
        config: servers.files.config(),
        instance: client.instance().to_string(),
        pids: servers.processes.pids(),
        gateway: format!("http://{address}"),
        secret_file,
    })
}

/// The usual port if it is free, and otherwise any. A test's fixture leaves the usual one to the developer.
fn gateway_port(args: &Args) -> io::Result<TcpListener> {
    let any = || ordain_gateway::listen((Ipv4Addr::LOCALHOST, 0).into());
    if args.json { any() } else { ordain_gateway::listen(DEFAULT_ADDRESS).or_else(|_| any()) }
}

/// Writes a new secret, and runs a gateway with it in a thread, until the process ends.
fn start_gateway(listener: TcpListener, cluster: Cluster, secret_file: &Path) -> Result<(), Error> {
    Secrets::create(secret_file).map_err(|cause| Error::io(secret_file.display(), &cause))?;
    let mut settings = Settings::new(cluster.into(), Secrets::read(secret_file).map_err(Error::no)?);
    // A test may count the sessions, or allow only those that it needs.
    settings.is_lazy = true;
    let gateway = Gateway::open(listener, settings).map_err(OrderError::Open)?;
    let serve = move || {
        if let Err(cause) = gateway.run(|| false) {
            out::note(format_args!("ordain: the gateway has failed: {cause}"));
        }
    };
    let thread = std::thread::Builder::new().name("gateway".to_owned()).spawn(serve);
    thread.map(drop).map_err(|cause| Error::io("cannot start the gateway's thread", &cause))
}

/// Scripts that cut a path out of these lines expect quotes even around a plain one.
fn in_quotes(path: &Path) -> String {
    let word = ordain_os::shell::path(path);
    if word.contains('\'') { word } else { format!("'{word}'") }
}

fn text(ready: &Ready) -> String {
    let gateway = &ready.gateway;
    let servers = ready.servers.join(",");
    let key = in_quotes(&ready.key);
    let config = in_quotes(&ready.config);
    format!(
        "The cluster is ready, and runs until Ctrl-C. Its HTTP gateway is at {gateway}\n\
         To order a transaction and check the cluster, run this in another shell:\n\n\
         export ORDAIN_SERVERS={servers} ORDAIN_KEY={key}\n\
         ordain order --config {config} --participants 12 --data hello\n\
         ordain status --config {config}\n"
    )
}
