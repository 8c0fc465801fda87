//! The servers and the network under the services, and the order that they have delivered.
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::rc::Rc;

use ordain_client::Connector;
use ordain_journal::memory::{Loss, Memory};
use ordain_keys::Identity;
use ordain_protocol::ledger::{DataLimits, Ledger, Limits};
use ordain_protocol::replica::{Insurance, Settings};
use ordain_recovery::rules::Request;
use ordain_types::{Instance, NodeId, OrderNo, ServerId, Span, Timestamp, TxId};
use ordain_wire::auth::ClusterKey;

use super::log::CallId;
use super::plan::{Plan, Retention, pick};
use crate::check::{Broken, hold};
use crate::journaled::{CLOCK_BASE, MS, Server, Transit};
use crate::net::{Network, OUTSIDE};
use crate::outbox::StepOutput;
use crate::world::datagrams::Endpoint;
use crate::world::draw_settings;
use crate::{Faults, Schedule, Tally, operator};

/// How many records a server retains, unless it retains all.
const FEW: usize = 24;

/// A transaction of the order.
#[derive(Clone)]
pub(super) struct Ordered {
    pub(super) order: OrderNo,
    pub(super) ts: Timestamp,
    pub(super) tx: TxId,
    pub(super) participants: Vec<NodeId>,
    pub(super) data: Vec<u8>,
    /// When the first server delivered it.
    pub(super) at: u64,
}

/// A restore. The transactions up to its cut are in both histories; the later ones are either *lost* or *new*.
pub(super) struct Restore {
    /// All that the servers had delivered before.
    pub(super) old_order: Vec<Ordered>,
    /// How many of those it has kept.
    pub(super) cut: usize,
    pub(super) instance: Instance,
    /// When the restored servers start.
    pub(super) boots_at: u64,
}

impl Restore {
    pub(super) fn is_lost(&self, call: CallId) -> bool {
        self.old_order[self.cut..].iter().any(|lost| (lost.order, lost.ts) == call)
    }

    pub(super) fn is_new(&self, call: CallId) -> bool {
        call.0.get() > self.cut as u64 && !self.is_lost(call)
    }
}

/// A server's host.
struct Machine {
    /// `None` while the power is off.
    server: Option<Server>,
    boots_at: u64,
    disk: Memory,
    archive: Option<ordain_archive::Memory>,
}

pub(super) struct Cluster {
    pub(super) now: u64,
    pub(super) order: Vec<Ordered>,
    rng: fastrand::Rng,
    pub(super) settings: Settings,
    machines: Vec<Machine>,
    pub(super) network: Network,
    /// By arrival, and order of sending.
    transit: BTreeMap<(u64, u64), Transit>,
    sent: u64,
    tally: Tally,
}

impl Cluster {
    pub(super) fn new(schedule: &Schedule, plan: &Plan, mut rng: fastrand::Rng) -> Self {
        let drawn = draw_settings(&mut rng, schedule);
        let retain_entries = if plan.retention == Retention::All { 1_024 } else { FEW };
        let settings = Settings {
            limits: Limits {
                retain_entries,
                retain_parts: 4_096,
                participants: 64,
                sessions: 1_024,
                sessions_per_key: 1_024,
                ..drawn.limits
            },
            insurance: Insurance::Fixed(Span::millis(20)),
            beat: Span::millis(10),
            ..drawn
        };
        let machine = |_| Machine {
            server: None,
            boots_at: 0,
            disk: Memory::default(),
            archive: (plan.retention == Retention::Archives).then(Default::default),
        };
        Self {
            now: 0,
            order: Vec::new(),
            settings,
            machines: (0..schedule.servers).map(machine).collect(),
            network: Network::draw(&mut rng, if plan.has_server_faults { Faults::All } else { Faults::None }),
            transit: BTreeMap::new(),
            sent: 0,
            tally: Tally::default(),
            rng,
        }
    }

    pub(super) fn connector(&self, principal: &str) -> Connector {
        let identity = Identity::derive(&ClusterKey::PUBLIC, principal).expect("the name is valid");
        let servers = (0..self.machines.len()).map(|index| Endpoint::ForClients(index).address());
        Connector::from(ordain_client::Cluster::new(servers.collect(), &identity)).on_warning(|_| {})
    }

    fn servers(&self) -> impl Iterator<Item = &Server> {
        self.machines.iter().filter_map(|machine| machine.server.as_ref())
    }

    /// The ledger that has come furthest.
    pub(super) fn ledger(&self) -> Option<&Ledger> {
        self.servers().map(|server| server.roles.ledger()).max_by_key(|ledger| ledger.delivered())
    }

    /// Whether all servers are members, and would survive a power cut.
    pub(super) fn is_durable(&self) -> bool {
        self.servers().filter(|server| server.is_durable()).count() == self.machines.len()
    }

    /// The calls to a shard.
    pub(super) fn sequence(&self, shard: NodeId) -> impl Iterator<Item = &Ordered> {
        self.order.iter().filter(move |ordered| ordered.participants.contains(&shard))
    }

    pub(super) fn send(&mut self, from: Endpoint, to: SocketAddr, bytes: &Rc<[u8]>) {
        let host = |endpoint| match endpoint {
            Endpoint::ForPeers(index, _) | Endpoint::ForClients(index) => index,
            _ => OUTSIDE,
        };
        let to = Endpoint::at(to);
        for arrival in self.network.send(&mut self.rng, &mut self.tally, host(from), host(to), self.now) {
            self.sent += 1;
            self.transit.insert((arrival, self.sent), Transit { from: from.address(), to, bytes: Rc::clone(bytes) });
        }
    }

    /// Handles all that is due next, at `until` at the latest. Returns the datagrams that have reached users.
    pub(super) fn advance(&mut self, until: u64) -> Result<Vec<Transit>, Broken> {
        let wakes = self.machines.iter().map(|it| it.server.as_ref().map_or(it.boots_at, |server| server.wake_at));
        let arrival = self.transit.keys().next().map(|(arrival, _)| *arrival);
        self.now = wakes.chain(arrival).fold(until, u64::min).max(self.now);
        let mut for_users = Vec::new();
        while let Some(first) = self.transit.first_entry().filter(|first| first.key().0 <= self.now) {
            let datagram = first.remove();
            let (Endpoint::ForPeers(index, _) | Endpoint::ForClients(index)) = datagram.to else {
                for_users.push(datagram);
                continue;
            };
            if let Some(server) = &mut self.machines[index].server {
                server.receive(self.now, &datagram);
            }
        }
        for index in 0..self.machines.len() {
            match &self.machines[index].server {
                None if self.machines[index].boots_at <= self.now => self.boot(index)?,
                Some(server) if server.wake_at <= self.now => self.step(index)?,
                _ => {}
            }
        }
        Ok(for_users)
    }

    fn boot(&mut self, index: usize) -> Result<(), Broken> {
        let me = ServerId::from_index(index).expect("a cluster has no more servers");
        let seed = self.rng.u64(..);
        let settings = Settings { me, seed, table_seed: seed, ..self.settings.clone() };
        let machine = &mut self.machines[index];
        // With archives, backlogs are small enough to spill into them.
        let data = DataLimits::new(256 << 10, if machine.archive.is_some() { 64 << 10 } else { 1 << 20 });
        let started =
            Server::start(settings, data, machine.disk.clone(), machine.archive.clone(), self.now, &mut self.rng);
        let mut server = started.map_err(|error| Broken { rule: "I13", what: format!("server {me}: {error}") })?;
        // So that `step` sees each record before it leaves retention.
        server.roles.tap::<StepOutput>().expect("that is its tap").slice = 4;
        machine.server = Some(server);
        Ok(())
    }

    /// Gives a server a turn, notes the transactions that it is the first to deliver, and sends its datagrams.
    fn step(&mut self, index: usize) -> Result<(), Broken> {
        let server = self.machines[index].server.as_mut().expect("it has booted");
        server.sync(self.now);
        server.take_turn(self.now, &mut self.rng);
        let ledger = server.roles.ledger();
        while let Some(record) = ledger.record(OrderNo::new(self.order.len() as u64 + 1)) {
            self.order.push(Ordered {
                order: record.order(),
                ts: record.ts(),
                tx: record.tx(),
                participants: record.parts().map(|part| part.id).collect(),
                data: record.data().to_vec(),
                at: self.now,
            });
        }
        let last = ledger.last_order();
        hold!(last.get() <= self.order.len() as u64, "I7", "a server is at {last}, and none has shown all before");
        for (to, bytes) in std::mem::take(&mut server.host.sent) {
            let is_reply = matches!(Endpoint::at(to), Endpoint::User(..));
            self.send(if is_reply { Endpoint::ForClients(index) } else { Endpoint::ForPeers(index, 0) }, to, &bytes);
        }
        Ok(())
    }

    /// Cuts links for a while, or the power of one server or of all.
    pub(super) fn strike(&mut self) {
        let count = self.machines.len();
        let victim = self.rng.usize(..count);
        let until = self.now + self.rng.u64(MS..60 * MS);
        match self.rng.u32(0..10) {
            0 if self.is_durable() => (0..count).for_each(|index| self.cut_power(index, until)),
            1..4 if self.is_durable() => self.cut_power(victim, until),
            4 => self.network.cut(victim, self.rng.usize(..count), until),
            5 => self.network.cut(OUTSIDE, victim, until),
            6 | 7 => self.isolate(victim, until),
            _ => self.network.cut(victim, OUTSIDE, until),
        }
    }

    /// Cuts a server off from its peers. Readers still reach it, and it must not tell them what it has last known.
    pub(super) fn isolate(&mut self, victim: usize, until: u64) {
        for peer in (0..self.machines.len()).filter(|peer| *peer != victim) {
            self.network.cut(victim, peer, until);
            self.network.cut(peer, victim, until);
        }
    }

    fn cut_power(&mut self, index: usize, until: u64) {
        let machine = &mut self.machines[index];
        machine.boots_at = until;
        let Some(server) = machine.server.take() else { return };
        if server.roles.is_member() {
            self.settings.remembered = server.roles.instance();
        }
        drop(server);
        machine.disk.cut_power(pick(&mut self.rng, &Loss::ALL), &mut self.rng);
        if let Some(archive) = &machine.archive {
            archive.cut_power(&mut self.rng);
        }
    }

    pub(super) fn heal(&mut self) {
        self.network.heal();
    }

    pub(super) fn backup(&self) -> Memory {
        self.machines[0].disk.copy()
    }

    /// Stops all servers, and restores them from a backup.
    pub(super) fn restore(&mut self, backup: Memory) -> Result<Restore, Broken> {
        let refused = |refusal| Broken { rule: "I30", what: format!("a sound backup gives no successor: {refusal}") };
        let confirmed = [operator::read_backup(&backup).map_err(refused)?.0.instance];
        let request = Request { confirmed: &confirmed, ..Request::default() };
        let command = operator::Restore { request, backups: vec![backup], ..Default::default() };
        let now = Timestamp::new(CLOCK_BASE + self.now);
        let file = command.run(self.machines.len(), now, &mut self.rng).map_err(refused)?;
        let disks = operator::Install::at_once(&file).run(&file, &mut self.rng).map_err(refused)?;
        let instance = file.header.instance;
        let old_order = self.order.clone();
        self.order.retain(|ordered| ordered.order <= file.successor.ledger().last_order());
        let boots_at = self.now + self.rng.u64(110 * MS..150 * MS);
        for (index, disk) in disks.into_iter().enumerate() {
            self.cut_power(index, boots_at);
            self.machines[index].disk = disk;
        }
        self.settings.remembered = instance;
        Ok(Restore { old_order, cut: self.order.len(), instance, boots_at })
    }
}
