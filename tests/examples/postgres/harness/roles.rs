//! What the processes of the run do. Their working directory is the site's.

use std::io::Write as _;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use fastrand::Rng;
use nix::sys::prctl::set_pdeathsig;
use nix::sys::signal::Signal;
use nix::unistd::{setgid, setgroups, setuid};
use ordain::{Connector, NodeId, Options, SendError, TxId};
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

use super::answers::{Answer, now_micros};
use super::site::{Layout, TELLERS, postgres_user};
use crate::bank::teller::Teller;
use crate::bank::transfer::{SHARDS, Transfer, shard_of};
use crate::bank::{Result, participant};
use crate::two_phase::{Coordinator, Variant};

/// Nothing outlives the harness, however that ends.
pub(crate) fn end_with_parent() -> Result<()> {
    Ok(set_pdeathsig(Signal::SIGKILL)?)
}

/// Becomes one of PostgreSQL's programs.
pub(crate) fn postgres(program: &str, args: &[&str]) -> Result<()> {
    if let Some(user) = postgres_user()? {
        setgroups(&[])?;
        setgid(user.gid)?;
        setuid(user.uid)?;
    }
    set_pdeathsig(Signal::SIGQUIT)?;
    Err(Command::new(program).args(args).current_dir("/").exec().into())
}

pub(crate) async fn participant(shard: &str) -> Result<()> {
    end_with_parent()?;
    let layout = Layout(std::env::current_dir()?);
    let shard = shard.parse()?;
    participant::run(participant::Settings {
        me: NodeId::new(shard),
        cluster: layout.cluster(&format!("shard-{shard}"))?.into(),
        database: layout.database(shard, "ordered"),
        tellers: TELLERS.into_iter().map(ordain::Principal::of).collect::<std::result::Result<_, _>>()?,
    })
    .await
}

/// What a Tx host does. Each client sends its next transfer when it knows the outcome of the last.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Load {
    pub(super) host: u32,
    pub(super) clients: u32,
    /// Transfers are among the first so many accounts.
    pub(super) accounts: u32,
    /// Whether some transfers stay within one shard.
    pub(super) local_too: bool,
    /// `None`: by Ordain.
    pub(super) two_phase: Option<Variant>,
}

impl Load {
    fn draw(self, random: &mut Rng) -> Transfer {
        loop {
            let from = random.u32(..self.accounts);
            let to = random.u32(..self.accounts);
            if self.local_too || shard_of(from) != shard_of(to) {
                return Transfer { from, to, amount: random.u32(1..=100) };
            }
        }
    }
}

pub(super) fn teller(layout: &Layout, name: &str) -> Result<Teller> {
    let cluster = Connector::from(layout.cluster(name)?);
    Ok(Teller { ordain: cluster.async_client(Options::default())?, outcomes: cluster.outcomes(None)?.into_async()? })
}

pub(super) fn random_id() -> Result<TxId> {
    let mut id = [0; 16];
    getrandom::fill(&mut id)?;
    Ok(TxId::new(id))
}

enum Client {
    Ordered(Rc<Teller>),
    TwoPhase(Coordinator, u32),
}

impl Client {
    /// Returns the transfer's number, and whether it was paid.
    async fn transfer(&self, transfer: Transfer) -> Result<(u64, bool)> {
        match self {
            Self::TwoPhase(coordinator, client) => {
                // Ids rise like order numbers, so that both columns have the same work in the index.
                let id = now_micros() * 256 + u64::from(*client);
                Ok((id, coordinator.transfer(id, transfer).await?))
            }
            Self::Ordered(teller) => {
                let tx = random_id()?;
                let ticket = loop {
                    match teller.send(tx, transfer).await {
                        Err(error) if error.downcast_ref().is_some_and(SendError::may_mend) => {
                            eprintln!("retrying: {error}");
                            tokio::time::sleep(Duration::from_millis(20)).await;
                        }
                        result => break result?,
                    }
                };
                report(&Answer::placed(ticket.order(), tx, transfer))?;
                Ok((ticket.order().get(), teller.outcome(&ticket, transfer).await?))
            }
        }
    }
}

/// Writes it at once, so that a kill cannot hide what the Tx host was told.
fn report(answer: &Answer) -> Result<()> {
    Ok(std::io::stdout().write_all((serde_json::to_string(answer)? + "\n").as_bytes())?)
}

/// Runs until SIGTERM.
pub(crate) async fn tx_host(load: &str) -> Result<()> {
    end_with_parent()?;
    let stop = super::on_signal(&[signal_hook::consts::SIGTERM])?;
    let layout = Layout(std::env::current_dir()?);
    let load = serde_json::from_str::<Load>(load)?;
    let mut clients = Vec::new();
    if let Some(variant) = load.two_phase {
        for client in 0..load.clients {
            let databases = (1..=SHARDS).map(|shard| layout.database(shard, "two_phase"));
            clients.push(Client::TwoPhase(Coordinator::connect(databases, variant).await?, load.host * 64 + client));
        }
    } else {
        let teller = Rc::new(teller(&layout, TELLERS[load.host as usize - 1])?);
        clients.extend((0..load.clients).map(|_| Client::Ordered(Rc::clone(&teller))));
    }
    let mut tasks = JoinSet::<Result<()>>::new();
    for client in clients {
        let stop = stop.clone();
        let mut random = Rng::with_seed(getrandom::u64()?);
        tasks.spawn_local(async move {
            while !stop.load(Ordering::Relaxed) {
                let start = Instant::now();
                let (number, paid) = client.transfer(load.draw(&mut random)).await?;
                let micros = start.elapsed().as_micros().try_into()?;
                report(&Answer::Done { host: load.host, number, paid, at: now_micros(), micros })?;
            }
            Ok(())
        });
    }
    while let Some(ended) = tasks.join_next().await {
        ended??;
    }
    Ok(())
}
