//! `cost`: the processor time of a transaction at saturation, against that of the program of `--before`.
//!
//! **How.** Each program is the servers and the generator. They take turns within each case, and at going first.
//! **Limits**: the clients that have one request in flight are always today's.

use std::path::Path;
use std::thread;

use ordain::types::Span;
use ordain::{Client, NodeId, Options, TxId};
use ordain_engine::clock;
use serde_json::json;

use super::journal::{scratch, still_writes};
use crate::support::cluster::Cluster;
use crate::support::metrics::{Metrics, against_before, count, spreads};
use crate::support::process::Meter;
use crate::support::{self, Args, Failure, Found, load};

/// Name, whether there is a journal on tmpfs, and the generator's flags. Without a generator, [`CLIENTS`] block.
const CASES: [(&str, bool, Option<&str>); 6] = [
    ("bare", false, Some("")),
    ("data", false, Some("--data-bytes 256")),
    ("journal", true, Some("")),
    ("data_and_journal", true, Some("--data-bytes 256")),
    ("one_a_datagram", false, Some("--per-datagram 1")),
    ("one_in_flight", false, None),
];
const CLIENTS: u32 = 64;

pub(crate) fn run(args: &Args) -> Result<Found, Failure> {
    let duration = Span::millis(if args.quick { 1_000 } else { 3_000 });
    let programs = [args.before.as_deref(), Some(support::ordain())];
    let mut runs = CASES.map(|_| [Vec::new(), Vec::new()]);
    let mut engine = String::new();
    for round in 0..usize::try_from(args.rounds(1, 7))? {
        for ((_, has_journal, flags), runs) in CASES.iter().zip(&mut runs) {
            for side in [round % 2, 1 - round % 2] {
                let (Some(program), scratch) = (programs[side], scratch(Path::new("/dev/shm"))?) else { continue };
                let dir = format!("{}/{{id}}", scratch.path().display());
                let on = has_journal.to_string();
                let settings = [("engine.waiting", "park"), ("journal.on", &on), ("journal.dir", &dir)];
                let cluster = Cluster::start_program(program, 3, &settings)?;
                runs[side].push(match flags {
                    Some(flags) => load::work_off(program, &cluster, flags, duration)?,
                    None => one_in_flight(&cluster, duration)?,
                });
                still_writes(&cluster)?;
                engine = cluster.engine();
            }
        }
    }
    let metrics = CASES.iter().zip(&runs).map(|((name, ..), [before, today])| {
        let before = against_before(before, today, &["ordered_per_s", "cpu_us", "server_cpu_us"]);
        ((*name).to_owned(), json!({"today": spreads(today), "before": before}))
    });
    Ok(Found { engine, waiting: "park", floor: json!({}), metrics: metrics.collect() })
}

fn one_in_flight(cluster: &Cluster, duration: Span) -> Result<Metrics, Failure> {
    let connect = |id| Ok((id, Client::connect(cluster.addresses().clone(), Options::default())?));
    let clients = (1..=CLIENTS).map(connect).collect::<Result<Vec<_>, Failure>>()?;
    let meter = Meter::start(cluster.pids());
    let end = clock::monotonic().plus(duration);
    let send = move |(id, mut client): (u32, Client)| {
        let mut sent = 0_u64;
        while clock::monotonic() < end {
            let tx = TxId::new((u128::from(id) << 64 | u128::from(sent)).to_be_bytes());
            client.send(tx, &[id, id + 1].map(NodeId::new), &[]).map_err(|error| error.to_string())?;
            sent += 1;
        }
        Ok::<_, String>(sent)
    };
    let sent = thread::scope(|scope| {
        let threads: Vec<_> = clients.into_iter().map(|client| scope.spawn(move || send(client))).collect();
        let sent = threads.into_iter().map(|thread| thread.join().map_err(|_| "a client panicked".to_owned())?);
        sent.sum::<Result<u64, _>>()
    })?;
    // The meter does not count threads that have ended, so the clients' time is left out.
    let ordered = count(sent);
    let (_, servers) = meter.used_us();
    Ok(Metrics::from([
        ("ordered_per_s", ordered * 1e9 / count(duration.get())),
        ("server_cpu_us", servers / ordered),
        ("cpu_us", servers / ordered),
    ]))
}
