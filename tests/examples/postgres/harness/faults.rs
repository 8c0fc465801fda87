//! What the bank must survive: transactions to skip, a shard that is down, a paused twin, and kill -9 under load.

use std::rc::Rc;
use std::time::Duration;

use ordain::{NodeId, Registry, SendError, Ticket};
use tokio::task::JoinSet;

use super::answers::{Answer, now_micros};
use super::roles::{Load, random_id, teller};
use super::serial::Serial;
use super::site::Process::{self, Ordain, Participant, Postgres, TxHost};
use super::site::{Site, TELLERS};
use super::{ACCOUNTS, ensure, wait_for, wait_until, within};
use crate::bank::teller::Teller;
use crate::bank::transfer::Transfer;
use crate::bank::{Result, store};

/// Few accounts, so that outcomes depend on the order.
const LOAD: Load = Load { host: 0, clients: 16, accounts: 60, local_too: true, two_phase: None };

pub(super) async fn run(site: &mut Site, serial: &mut Serial, quick: bool) -> Result<()> {
    println!();
    skipped_transactions(site, serial).await?;
    shard_down(site, serial).await?;
    paused_twin(site, serial).await?;
    println!("\n{:32}until both Tx hosts complete new transfers", "kill -9 under load, and restart");
    for round in 0..if quick { 1 } else { 3 } {
        kills(site, 1 + round % 3).await?;
        let answers = std::mem::take(site.answers.read()?);
        serial.check(site, &answers).await?;
    }
    println!("\n{}", serial.summary());
    Ok(())
}

async fn skipped_transactions(site: &mut Site, serial: &mut Serial) -> Result<()> {
    let visitor = teller(&site.layout, "visitor")?;
    let teller = teller(&site.layout, TELLERS[0])?;
    let shards = [1, 2, 3].map(NodeId::new);
    let theft = Transfer { from: 300, to: 301, amount: 1 }.encode();
    let cases: [(&Teller, &[NodeId], &[u8]); _] = [
        (&visitor, &shards, &[]),
        (&visitor, &shards, &[0xff; 1024]),
        (&visitor, &shards, &theft),
        (&teller, &shards, b"garbage"),
        (&teller, &shards[..1], &theft),
        (&teller, &shards[1..], &theft),
    ];
    for (sender, shards, data) in cases {
        sender.ordain.send(random_id()?, shards, data).await?;
    }
    serial.check(site, &[]).await?;
    ensure(serial.skipped() == cases.len(), || format!("{} transactions were skipped", serial.skipped()))?;
    println!("Skipped: no data, garbage, a transfer by another sender, a transfer that names only one of its shards.");
    Ok(())
}

async fn send(teller: &Teller, transfer: Transfer, answers: &mut Vec<Answer>) -> Result<Ticket> {
    let tx = random_id()?;
    let ticket = teller.send(tx, transfer).await?;
    answers.push(Answer::placed(ticket.order(), tx, transfer));
    Ok(ticket)
}

async fn outcome(teller: &Teller, ticket: &Ticket, transfer: Transfer, answers: &mut Vec<Answer>) -> Result<bool> {
    let paid = within("the outcome of a transfer", teller.outcome(ticket, transfer)).await?;
    answers.push(Answer::Done { host: 1, number: ticket.order().get(), paid, at: 0, micros: 0 });
    Ok(paid)
}

/// Sends transfers from shard 3, which is down, until its quota is full.
async fn fill_quota(teller: Rc<Teller>) -> Result<Vec<Answer>> {
    let mut answers = Vec::new();
    loop {
        let Err(error) = send(&teller, Transfer { from: 305, to: 306, amount: 1 }, &mut answers).await else {
            continue;
        };
        let is_full = matches!(error.downcast_ref(), Some(SendError::Backlogged(id)) if id.get() == 3);
        return if is_full { Ok(answers) } else { Err(error) };
    }
}

async fn shard_down(site: &mut Site, serial: &mut Serial) -> Result<()> {
    const INDEPENDENT: u32 = 100;
    let teller = Rc::new(teller(&site.layout, TELLERS[0])?);
    let mut answers = Vec::new();
    let mut registry = Registry::open(site.layout.cluster("operator")?)?;
    let acknowledged = async || Ok(registry.list()?.pop().filter(|last| last.bytes == 0));
    let shard_3 = wait_for("shard 3 to acknowledge everything", acknowledged).await?;
    // A small quota is soon full.
    registry.add(shard_3.id, Some(64 << 10))?;
    site.kill(&[Participant(3), Postgres(3)])?;
    // From shard 3 to a new account on shard 1, and from there to shard 2: the second needs the money of the first.
    let chain = [(302, ACCOUNTS), (ACCOUNTS, ACCOUNTS + 1)].map(|(from, to)| Transfer { from, to, amount: 1 });
    let places = [send(&teller, chain[0], &mut answers).await?, send(&teller, chain[1], &mut answers).await?];
    let senders: JoinSet<_> = (0..64).fold(JoinSet::new(), |mut senders, _| {
        senders.spawn_local(fill_quota(Rc::clone(&teller)));
        senders
    });
    for sent in within("the quota to fill", async { Ok(senders.join_all().await) }).await? {
        answers.extend(sent?);
    }
    let waiting = answers.len();
    for pair in 0..INDEPENDENT {
        if pair == INDEPENDENT / 2 {
            // Its saved position is past the entries that wait, so it must find them in its database.
            site.kill(&[Participant(1)])?;
            site.launch(&[Participant(1)]).await?;
        }
        let transfer = Transfer { from: 600 + 3 * pair + pair % 2, to: 601 + 3 * pair - pair % 2, amount: 5 };
        let ticket = send(&teller, transfer, &mut answers).await?;
        outcome(&teller, &ticket, transfer, &mut answers).await?;
    }
    let db = store::connect(&site.layout.database(1, "ordered")).await?;
    let found: i64 = db.query_one("SELECT count(*) FROM entries WHERE paid IS NULL", &[]).await?.get(0);
    // Shard 1 has the credit of each transfer from shard 3, and the debit of the chain's second.
    ensure(usize::try_from(found)? == waiting, || format!("{found} entries wait at shard 1, not {waiting}"))?;
    println!("Shard 3 is down: {waiting} transfers that depend on it wait, and more are refused as `backlogged`.");
    println!("  Behind them, shards 1 and 2 commit {INDEPENDENT} others, also after kill -9 of participant 1.");
    site.launch(&[Postgres(3), Participant(3)]).await?;
    for (ticket, transfer) in places.into_iter().zip(chain) {
        outcome(&teller, &ticket, transfer, &mut answers).await?;
    }
    serial.check(site, &answers).await?;
    registry.add(shard_3.id, Some(shard_3.quota))?;
    println!("  Shard 3 is back, and all that waited are applied.");
    Ok(())
}

async fn paused_twin(site: &mut Site, serial: &mut Serial) -> Result<()> {
    let teller = teller(&site.layout, TELLERS[0])?;
    let mut answers = Vec::new();
    let transfer = Transfer { from: 3, to: 4, amount: 1 };
    let before = send(&teller, transfer, &mut answers).await?;
    let paid = outcome(&teller, &before, transfer, &mut answers).await?;
    site.replace(1)?;
    let stored = within("an outcome from the database", teller.outcome(&before, transfer)).await?;
    ensure(stored == paid, || "the successor gives another outcome".into())?;
    for _ in 0..20 {
        let ticket = send(&teller, transfer, &mut answers).await?;
        outcome(&teller, &ticket, transfer, &mut answers).await?;
    }
    ensure(site.wake_twin(1).await?.contains("fenced off"), || "the twin has ended for another reason".into())?;
    serial.check(site, &answers).await?;
    println!("Participant 1 is paused and replaced. When it wakes up, its database fences it off.");
    Ok(())
}

/// One round of kills. `n` picks the victims.
async fn kills(site: &mut Site, n: u32) -> Result<()> {
    let hosts = [TxHost(1), TxHost(2)];
    let other = 1 + n % 3;
    let [participants, databases, servers] = [Participant, Postgres, Ordain].map(|kind| [1, 2, 3].map(kind));
    let faults: [(String, &[Process]); _] = [
        ("both Tx hosts".into(), &hosts),
        (format!("participant {n}"), &[Participant(n)]),
        ("all participants".into(), &participants),
        (format!("PostgreSQL {other}"), &[Postgres(other)]),
        (format!("Ordain server {n} (stays down)"), &[Ordain(n)]),
        ("all Ordain servers".into(), &servers),
        ("everything at once".into(), &[&hosts[..], &participants, &databases, &servers].concat()),
    ];
    for host in 1..=2 {
        site.launch_tx_host(Load { host, ..LOAD })?;
    }
    let mut random = fastrand::Rng::with_seed(getrandom::u64()?);
    for (name, victims) in faults {
        served(site, 200, now_micros()).await?;
        tokio::time::sleep(Duration::from_millis(random.u64(..200))).await;
        site.kill(victims)?;
        let killed = now_micros();
        match *victims {
            [Ordain(_)] => {}
            // A participant ends when it loses its database.
            [Postgres(shard)] => {
                site.ended(Participant(shard)).await?;
                site.launch(&[Postgres(shard), Participant(shard)]).await?;
            }
            _ => site.launch(victims).await?,
        }
        if victims.contains(&TxHost(1)) {
            for host in 1..=2 {
                site.launch_tx_host(Load { host, ..LOAD })?;
            }
        }
        served(site, 1, killed).await?;
        println!("  {name:30}{:>6} ms", (now_micros() - killed) / 1000);
        if let [Ordain(_)] = victims {
            site.launch(victims).await?;
        }
    }
    served(site, 200, now_micros()).await?;
    // What the Tx hosts leave behind must be applied without them, and without any later traffic.
    site.kill(&hosts)
}

async fn served(site: &mut Site, transfers: usize, since: u64) -> Result<()> {
    let check = async || {
        site.check_running()?;
        site.answers.each_completed(2, transfers, since)
    };
    wait_until("transfers to complete", check).await
}
