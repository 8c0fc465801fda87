//! `ordain dev`: a cluster on the loopback for development and tests, until it is told to end.
//!
//! **Invariants**: its servers end with it, also when it is killed. Only then does its temporary directory stay.
//! **Not here**: the servers' processes (`demo::servers`).
use std::io::{self, Read as _};
use std::os::fd::AsFd as _;
use std::path::PathBuf;
use std::process::ExitCode;

use ordain_client::cluster::Cluster;
use ordain_client::tx_host::{Client, Options};
use ordain_keys::{self as keys, Identity};
use ordain_os::{clock, poll};
use ordain_types::Span;
use serde::Serialize;

use crate::demo::servers::{Servers, count};
use crate::error::{Error, Status};
use crate::flags::number;
use crate::out;
use crate::signals::Interrupt;

const EXAMPLES: &str = "Examples:
  ordain dev
  ordain dev --base-port 7100
  ordain dev --json --exit-with-stdin

It prints how to reach the cluster as soon as the cluster is ready, and runs until Ctrl-C or SIGTERM. Then it removes \
its files: every run is a new order with a new key. A server that you kill stays down.

The cluster has an archive of 256 MiB, and room for 300 services. For `ordain status`, give the --config that is \
printed. For a test fixture, give --json --exit-with-stdin, read one line, and close standard input at the end.";

/// An archive and long data as after `ordain init`, and room for 300 services that share one key, as those of a test suite do.
const SETTINGS: [(&str, &str); 4] = [
    ("archive.size", "256MiB"),
    ("write.data_max", "64000"),
    ("ledger.backlog", "32MiB"),
    ("read.followers_per_key", "2048"),
];
/// How often it looks for signals and for servers that have ended.
const LOOK_EVERY: Span = Span::millis(50);
/// For each language: how to run its program, and the program.
const SNIPPETS: [(&str, &str); 3] = [
    ("Python: python hello.py", include_str!("../bindings/python/examples/hello.py")),
    ("Java: java -cp ordain.jar Hello.java", include_str!("../bindings/java/examples/Hello.java")),
    ("C: cc hello.c $(pkg-config --cflags --libs ordain) && ./a.out", include_str!("../bindings/c/examples/hello.c")),
];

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
    /// Also end when standard input is closed, so that a test that dies leaves no cluster behind
    #[arg(long)]
    exit_with_stdin: bool,
    /// Print one line of JSON: servers, key, config, instance and pids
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
    let ready = ready(&servers)?;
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
                "ordain: server {id} has ended; its log is {}",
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

/// Makes a client's key, and waits until that gets a session.
fn ready(servers: &Servers) -> Result<Ready, Error> {
    let identity = Identity::derive(&keys::read_cluster(&servers.files.dir().join("cluster.key"))?, "dev")?;
    let key = servers.files.dir().join("dev.key");
    identity.create(&key)?;
    let addresses = servers.target().cluster()?.servers;
    let client = Client::connect(Cluster::new(addresses.clone(), &identity), Options::default())?;
    let addresses = addresses.iter().map(ToString::to_string).collect();
    let instance = client.instance().to_string();
    Ok(Ready { servers: addresses, key, config: servers.files.config(), instance, pids: servers.processes.pids() })
}

/// Scripts that cut a path out of these lines expect quotes even around a plain one.
fn in_quotes(path: &std::path::Path) -> String {
    let word = out::quoted(path);
    if word.contains('\'') { word } else { format!("'{word}'") }
}

fn text(ready: &Ready) -> String {
    let snippets = SNIPPETS.map(|(how, program)| format!("--- {how}\n{program}\n")).concat();
    let servers = ready.servers.join(",");
    let key = in_quotes(&ready.key);
    let config = in_quotes(&ready.config);
    format!(
        "{snippets}--- The cluster orders, until Ctrl-C. In another shell:\n\
         export ORDAIN_SERVERS={servers} ORDAIN_KEY={key}\n\
         ordain order --config {config} --participants 12 --data hello\n\
         ordain status --config {config}\n"
    )
}
