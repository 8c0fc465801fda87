//! What a service's caller waits for: a call that is declined takes no longer than one that succeeds.
//!
//! **How.** Each shard has one replica on a thread, which commits to memory, and a peer that is dead. A decline that
//! were taken for a fault would wait for that peer, and then for its vote. Calls of both kinds take turns.
use std::sync::atomic::{AtomicBool, Ordering};

use ordain::{Call, CallError, Client, Connector, CursorId, NodeId, Options, OutcomeError, Service, Span, TxId};
use ordain_os::clock;

use super::table::Limit::{MostPlus, MostTimes};
use super::table::Table;
use super::{STEADY, settings};
use crate::runs::calls::Memory;
use crate::support::Failure;
use crate::support::cluster::{self};
use crate::support::metrics::percentile_us;
use ordain_support::wan::Wan;

const SHARDS: [NodeId; 2] = [NodeId::new(1), NodeId::new(2)];
/// Of each kind, in one round.
const CALLS: usize = 300;
/// What two medians of the same work may differ by.
const NOISE: f64 = 1.1;
/// A third of the wait for a dead peer.
const SLOWEST_MORE_MS: f64 = 1_000.0;

fn function(_: &mut Memory, call: &mut Call<'_>) -> Result<Vec<u8>, ordain::Failure> {
    match call.data {
        b"no" => Err(ordain::Failure::Declined("sold_out".to_owned())),
        _ => Ok(b"booked".to_vec()),
    }
}

pub(super) fn declines(_: &Wan, rounds: u32, table: &mut Table) -> Result<(), Failure> {
    for _ in 0..rounds {
        let cluster = cluster::start(3, &settings(&[STEADY]))?;
        let connector = Connector::from(cluster.addresses());
        let mut client = connector.connect(Options { timeout: Span::secs(30), ..Options::default() })?;
        // The first replicas end after one call, and leave their cursors behind.
        with_replicas(&connector, "dead", || time_call(&mut client, &SHARDS, b"yes").map(drop))?;
        with_replicas(&connector, "alive", || {
            time_call(&mut client, &SHARDS, b"yes")?;
            compare(&mut client, "one shard", &SHARDS[..1], table)?;
            compare(&mut client, "two shards", &SHARDS, table)
        })?;
    }
    Ok(())
}

fn compare(client: &mut Client, name: &str, shards: &[NodeId], table: &mut Table) -> Result<(), Failure> {
    let mut succeeded = Vec::new();
    let mut declined = Vec::new();
    for _ in 0..CALLS {
        succeeded.push(time_call(client, shards, b"yes")?);
        declined.push(time_call(client, shards, b"no")?);
    }
    succeeded.sort_unstable();
    declined.sort_unstable();
    let [success_us, decline_us] = [&succeeded, &declined].map(|times| percentile_us(times, 50));
    table.add(&format!("{name}: a decline's median, beside a success's, us"), MostTimes(NOISE), success_us, decline_us);
    let [success_ms, decline_ms] = [&succeeded, &declined].map(|times| percentile_us(times, 100) / 1e3);
    table.add(
        &format!("{name}: the slowest decline, and success, ms"),
        MostPlus(SLOWEST_MORE_MS),
        success_ms,
        decline_ms,
    );
    Ok(())
}

fn time_call(client: &mut Client, shards: &[NodeId], data: &[u8]) -> Result<Span, Failure> {
    let tx = TxId::random()?;
    let begun = clock::monotonic();
    let told = client.call(tx, shards, data);
    let took = clock::monotonic().since(begun);
    match (data, told) {
        (b"yes", Ok(_)) | (b"no", Err(CallError::Outcome(OutcomeError::Declined(_)))) => Ok(took),
        (_, told) => Err(format!("a call was told {told:?}").into()),
    }
}

/// Runs a replica of this name for each shard during `work`.
fn with_replicas(connector: &Connector, name: &str, work: impl FnOnce() -> Result<(), Failure>) -> Result<(), Failure> {
    let mut services = Vec::new();
    for shard in SHARDS {
        services.push(connector.service(CursorId::new(Some(shard), name)?, Memory)?);
    }
    let is_done = AtomicBool::new(false);
    let serve = |mut service: Service<Memory>| {
        // Relaxed: only a flag.
        while !is_done.load(Ordering::Relaxed) {
            service.poll(Span::millis(20), function).map_err(|error| error.to_string())?;
        }
        Ok::<_, String>(())
    };
    std::thread::scope(|scope| {
        let replicas: Vec<_> = services.into_iter().map(|service| scope.spawn(|| serve(service))).collect();
        let worked = work();
        // Relaxed: as above.
        is_done.store(true, Ordering::Relaxed);
        for replica in replicas {
            replica.join().map_err(|_| "a replica has panicked")??;
        }
        worked
    })
}
