//! What a client gets beside invalid datagrams, beside other principals, and during and after an overload.

use std::net::SocketAddr;

use ordain::{Choice, Client, NodeId, Options, ServerId, Span, TxId};

use super::table::Limit::{LeastTimes, MostPlus};
use super::table::Table;
use super::{STEADY, add_calm, brief_load, ms_of, start};
use crate::runs::production::overload::Servers;
use crate::support::Failure;
use crate::support::cluster::WAIT_MAX;
use crate::support::rig::Rig;
use ordain_support::flooder::Flooder;
use ordain_support::wan::Wan;

/// What each receive ring holds by default.
const RING: u64 = 1_024;

/// A flooder of server 1.
fn flooder(rig: &Rig<'_>) -> Flooder {
    let client_address = rig.cluster.addresses().servers[0];
    Flooder::new(1, client_address, SocketAddr::new(client_address.ip(), rig.cluster.peer_address(1).port()))
}

/// A client that asks the server `id` first, and outlasts a change of configuration.
pub(super) fn client_of(rig: &Rig<'_>, id: usize) -> Result<Client, Failure> {
    let choice = Choice::Server(ServerId::from_index(id - 1).ok_or("no such server")?);
    let options = Options { choice, timeout: Span::secs(30), insist: true, ..Options::default() };
    Ok(Client::connect(rig.cluster.addresses(), options)?)
}

/// How long it takes to order a new transaction, in milliseconds.
pub(super) fn order_ms(client: &mut Client) -> Result<f64, Failure> {
    let tx = TxId::new(u128::from(ordain_client::seed()).to_le_bytes());
    ms_of(|| {
        client.send(tx, &[NodeId::new(7)], b"")?;
        Ok(())
    })
}

/// Forty rings of invalid datagrams reach each port of a server that orders 5,000 requests a second.
pub(super) fn garbage(wan: &Wan, rounds: u32, table: &mut Table) -> Result<(), Failure> {
    let rig = start(wan, &[])?;
    let load = || rig.load("load", "--rate 5000 --server 1 --warmup 0s --duration 800ms");
    for _ in 0..rounds {
        let calm = load()?.report()?;
        add_calm(table, "5,000 a second", calm.served());
        let flooded = load()?;
        rig.wait_ordered(100)?;
        flooder(&rig).flood(40 * RING);
        table.add("share ordered during a flood", LeastTimes(1.0), calm.served(), flooded.report()?.served());
    }
    Ok(())
}

/// A paused server finds ten times as many datagrams as it has buffers. The baseline is a pause without them.
pub(super) fn dry_buffers(wan: &Wan, rounds: u32, table: &mut Table) -> Result<(), Failure> {
    let rig = start(wan, &[("engine.receive_buffers", "64"), STEADY])?;
    let mut client = client_of(&rig, 1)?;
    let mut resumed_ms = |datagrams| {
        rig.cluster.signal(1, "-STOP");
        flooder(&rig).flood(datagrams);
        rig.cluster.signal(1, "-CONT");
        order_ms(&mut client)
    };
    for _ in 0..rounds * 3 {
        table.add("the first answer after the buffers ran dry, ms", MostPlus(95.0), resumed_ms(0)?, resumed_ms(640)?);
    }
    Ok(())
}

/// A modest principal keeps its rate beside a noisy one within the servers' capacity, and beside a flood of the largest
/// requests. The baseline is its load alone.
pub(super) fn principals(wan: &Wan, rounds: u32, table: &mut Table) -> Result<(), Failure> {
    let rig = start(wan, &[])?;
    rig.command("keygen", "keygen --client modest --config ordain.toml modest.key")?.output(WAIT_MAX)?;
    let modest = format!("load --json --key modest.key --servers {} --duration 500ms", rig.cluster.server_list());
    let neighbours = [
        ("100 a second beside 2,000", "--rate 100 --warmup 0s", "--rate 2000", 1.0),
        (
            "10,000 a second beside a flood",
            "--rate 10000 --warmup 500ms",
            "--rate 200000 --participants 64..64 --history 16",
            0.9,
        ),
    ];
    for (name, own, other, share) in neighbours {
        let served =
            || -> Result<f64, Failure> { Ok(rig.command("modest", &format!("{modest} {own}"))?.report()?.served()) };
        for _ in 0..rounds {
            let alone = served()?;
            add_calm(table, name, alone);
            let _other = rig.load("other", &format!("{other} --warmup 0s --duration 60s"))?;
            rig.wait_ordered(200)?;
            table.add(&format!("{name}: share ordered"), LeastTimes(share), alone, served()?);
        }
    }
    Ok(())
}

/// Slowed servers are offered ten times their capacity. The baseline is a light load before that.
pub(super) fn overload(wan: &Wan, rounds: u32, table: &mut Table) -> Result<(), Failure> {
    let rig = start(wan, &[("engine.test.enabled", "true"), ("engine.test.slow", "150us")])?;
    let load =
        |flags: &str| rig.load("load", &format!("--clients 48 --warmup 500ms --duration 500ms {flags}"))?.report();
    for _ in 0..rounds {
        let before = brief_load(&rig, "--clients 48 --rate 200")?;
        let flood = load("--rate 60000")?;
        let after = load("--rate 200")?;
        let [light, flooded] = [&before, &flood].map(|report| report.of("/ordered_per_s"));
        table.add("ordered a second in an overload, beside a light load", LeastTimes(2.0), light, flooded);
        table.add("share ordered of a light load afterwards", LeastTimes(1.0), 1.0, after.served());
    }
    Ok(())
}

/// Servers in the production setting are offered three times their capacity. Nothing fails, so none may fall behind.
pub(super) fn saturation(_: &Wan, rounds: u32, table: &mut Table) -> Result<(), Failure> {
    let servers = Servers::start(true, &std::env::current_exe()?.with_file_name(""))?;
    let capacity = servers.capacity()?;
    let mut upsets = 0.0;
    for _ in 0..rounds {
        let flood = servers.offer(3.0 * capacity, Span::secs(10))?;
        upsets += flood["upsets"];
        table.add("ordered a second at three times the capacity", LeastTimes(0.8), capacity, flood["ordered_per_s"]);
        table.add("their p99, ms", MostPlus(100.0), 0.0, flood["ordered_p99_ms"]);
    }
    // The rows judge medians, which would hide an upset in one round.
    table.add("state transfers and exclusions in all rounds", MostPlus(0.0), 0.0, upsets);
    Ok(())
}
