//! Measures both ways to commit, in turns, so that a change in the machine's speed affects both.

use std::time::Duration;

use super::answers::{Answer, now_micros};
use super::roles::Load;
use super::serial::Serial;
use super::site::Site;
use super::{ACCOUNTS, OPENING_BALANCE, ensure, wait_until};
use crate::bank::transfer::SHARDS;
use crate::bank::{Result, store};
use crate::two_phase::Variant;

/// Clients, accounts, and how many times the rate of two-phase commit Ordain should reach.
const WORKLOADS: [(u32, u32, Option<f64>); 3] = [(1, ACCOUNTS, None), (32, ACCOUNTS, Some(2.0)), (32, 6, Some(5.0))];
const METHODS: [Option<Variant>; 3] = [Some(Variant::Parallel), Some(Variant::LastAgent), None];

#[derive(Clone, Copy)]
struct Figures {
    rate: f64,
    p99_millis: f64,
}

pub(super) async fn run(site: &mut Site, serial: &mut Serial, quick: bool) -> Result<()> {
    let (rounds, window) = if quick { (1, Duration::from_millis(700)) } else { (5, Duration::from_millis(1500)) };
    println!("\nTransfers between shards, each until both have committed and the client knows.");
    println!("Medians of {rounds} x {window:?}, in turns. Two-phase commit is the faster of two variants.\n");
    println!("{:18}{:>34}{:>22}", "", "two-phase commit", "Ordain");
    println!("clients  accounts  variant     a second   p99 ms     a second   p99 ms   times");
    for (clients, accounts, target) in WORKLOADS {
        let mut runs = METHODS.map(|_| Vec::new());
        for _ in 0..rounds {
            for (two_phase, runs) in METHODS.into_iter().zip(&mut runs) {
                let load = Load { host: 0, clients, accounts, local_too: false, two_phase };
                runs.push(measure(site, load, window).await?);
                let answers = std::mem::take(site.answers.read()?);
                if two_phase.is_none() {
                    serial.check(site, &answers).await?;
                }
            }
        }
        let [parallel, last_agent, ours] = runs.map(|runs| Figures {
            rate: median(runs.iter().map(|run| run.rate)),
            p99_millis: median(runs.iter().map(|run| run.p99_millis)),
        });
        let (variant, theirs) =
            if parallel.rate > last_agent.rate { ("parallel", parallel) } else { ("last agent", last_agent) };
        let times = ours.rate / theirs.rate;
        let verdict = |target| format!("   target {target}: {}", if times >= target { "met" } else { "MISSED" });
        let [theirs, ours] = [theirs, ours].map(|it| format!("{:>9.0}{:>9.1}", it.rate, it.p99_millis));
        let verdict = target.map(verdict).unwrap_or_default();
        println!("{clients:>7}{accounts:>10}  {variant:11}{theirs}    {ours}{times:>8.1}{verdict}");
    }
    check_two_phase(site).await
}

/// Splits the clients between two Tx hosts.
async fn measure(site: &mut Site, load: Load, window: Duration) -> Result<Figures> {
    let hosts = load.clients.min(2);
    for host in 1..=hosts {
        site.launch_tx_host(Load { host, clients: load.clients / hosts, ..load })?;
    }
    let warm = async || {
        site.check_running()?;
        site.answers.each_completed(hosts, 2 * load.clients as usize, 0)
    };
    wait_until("the first transfers", warm).await?;
    tokio::time::sleep(window / 4).await;
    let start = now_micros();
    tokio::time::sleep(window).await;
    let end = now_micros();
    site.stop_tx_hosts().await?;
    let latency = |answer: &Answer| match *answer {
        Answer::Done { at, micros, .. } if (start..end).contains(&at) => Some(micros),
        _ => None,
    };
    let mut latencies: Vec<u64> = site.answers.read()?.iter().filter_map(latency).collect();
    latencies.sort_unstable();
    let p99 = latencies.get(latencies.len() * 99 / 100).ok_or_else(|| format!("no transfer ended in {window:?}"))?;
    Ok(Figures { rate: latencies.len() as f64 * 1e6 / (end - start) as f64, p99_millis: *p99 as f64 / 1e3 })
}

fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

/// Two-phase commit has done the work that it is credited with.
async fn check_two_phase(site: &Site) -> Result<()> {
    let mut money = 0;
    let mut unmatched = 0;
    for shard in 1..=SHARDS {
        let db = store::connect(&site.layout.database(shard, "two_phase")).await?;
        let query = "SELECT (SELECT sum(balance) FROM accounts)::int8, (SELECT count(*) FROM pg_prepared_xacts),
                            (SELECT sum(CASE WHEN debit THEN amount ELSE -amount END) FROM entries)::int8";
        let row = db.query_one(query, &[]).await?;
        ensure(row.get::<_, i64>(1) == 0, || format!("two-phase commit has left transactions at shard {shard}"))?;
        money += row.get::<_, i64>(0);
        unmatched += row.get::<_, i64>(2);
    }
    let whole = money == i64::from(ACCOUNTS) * OPENING_BALANCE && unmatched == 0;
    ensure(whole, || format!("after two-phase commit the bank has {money}, and {unmatched} is booked on one side"))
}
