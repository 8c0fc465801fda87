//! A cluster of whole servers: the real roles, journals and archives, on one network.
//!
//! The schedules of `services` and `standby`, the disasters in `world::disasters` and the scripts on
//! `scenarios::testbed` all run on it. They bring their own users, faults and checks. Each lets time pass with
//! [`Cluster::advance`], hands the datagrams that have arrived to its users, and runs the users that are due.
//!
//! | file | job |
//! |---|---|
//! | `options` | how clusters differ |
//! | `process` | a server's process, with its clocks and the threads of its journal and archive |
//! | `machine` | a server's host with its disks |
//! | `faults` | cut links, power cuts, failing journals and clock steps |
//! | `order` | what the servers have delivered, and restores of it |
//! | `user` | a user's host, and the blocking programs that run on it |
//!
//! **Invariants**: I7 and I13 after every turn or start of a server, and I30 for what a restore keeps.
//! **Not here**: the checks of the protocol's messages. Those are in [`World`](crate::world::World), since they rest on
//! one history and one number of servers.
mod faults;
mod machine;
mod options;
mod order;
pub(crate) mod process;
mod user;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::rc::Rc;

use ordain_client::Connector;
use ordain_journal::memory::Memory;
use ordain_keys::Identity;
use ordain_protocol::ledger::Ledger;
use ordain_protocol::replica::Settings;
use ordain_types::ServerId;
use ordain_wire::auth::ClusterKey;

pub(crate) use self::faults::Fault;
pub(crate) use self::machine::Machine;
pub(crate) use self::options::{LONG_DATA_MOST, Options, draw_settings, enlarge_rings};
pub(crate) use self::order::{Ordered, needless};
pub(crate) use self::process::ServerProcess;
pub(crate) use self::user::{Crashed, Process, Step, UserHost};
use crate::Tally;
use crate::check::Broken;
use crate::net::{Network, OUTSIDE};
use crate::world::datagrams::Endpoint;

pub(crate) const MS: u64 = 1_000_000;
/// About what all clocks show at time 0.
pub(crate) const BOOT_NS: u64 = 1 << 40;
/// The least time between two steps of a process.
pub(crate) const WAKE_NS: u64 = 20_000;
/// The time of something that is not planned.
const NEVER: u64 = u64::MAX;

/// A datagram in transit.
#[derive(Clone)]
pub(crate) struct Transit {
    pub(crate) from: Endpoint,
    pub(crate) to: Endpoint,
    pub(crate) bytes: Rc<[u8]>,
}

pub(crate) struct Cluster {
    pub(crate) now: u64,
    /// It decides about the disks and the network.
    pub(crate) rng: fastrand::Rng,
    /// Those of the next server that starts. They have the present number of servers, and the instance.
    pub(crate) settings: Settings,
    /// After a restore to fewer servers, the last ones stay off and keep their disks.
    pub(crate) machines: Vec<Machine>,
    /// What the servers have delivered in the present history.
    pub(crate) order: Vec<Ordered>,
    pub(crate) network: Network,
    /// Chooses datagrams to lose, beside those that the network loses. They are kept in `lost`.
    pub(crate) is_lost: Box<dyn Fn(&Transit) -> bool>,
    pub(crate) lost: Vec<Transit>,
    /// How many processes have ended with a journal that had failed.
    pub(crate) failed_journals: u64,
    pub(crate) options: Options,
    /// By arrival, and order of sending.
    pub(crate) transit: BTreeMap<(u64, u64), Transit>,
    sent: u64,
    tally: Tally,
}

pub(crate) fn identity(principal: &str) -> Identity {
    Identity::derive(&ClusterKey::PUBLIC, principal).expect("the name is valid")
}

impl Cluster {
    /// The servers have empty disks, and start at the first [`Self::advance`].
    pub(crate) fn new(settings: Settings, options: Options, network: Network, rng: fastrand::Rng) -> Self {
        Self {
            now: 0,
            rng,
            machines: (0..settings.servers).map(|_| Machine::new(&options)).collect(),
            settings,
            order: Vec::new(),
            network,
            is_lost: Box::new(|_| false),
            lost: Vec::new(),
            failed_journals: 0,
            options,
            transit: BTreeMap::new(),
            sent: 0,
            tally: Tally::default(),
        }
    }

    pub(crate) fn connector(&self, principal: &str) -> Connector {
        let servers = (0..self.settings.servers).map(|index| Endpoint::ForClients(index).address());
        Connector::from(ordain_client::Cluster::new(servers.collect(), &identity(principal))).on_warning(|_| {})
    }

    /// The servers that run.
    pub(crate) fn servers(&self) -> impl Iterator<Item = &ServerProcess> {
        self.machines.iter().filter_map(|machine| machine.server.as_ref())
    }

    /// The ledger that has come furthest.
    pub(crate) fn ledger(&self) -> Option<&Ledger> {
        self.servers().map(|server| server.replica.ledger()).max_by_key(|ledger| ledger.delivered())
    }

    /// Whether all servers are members, and their journals are sound and current if they have any.
    pub(crate) fn is_ready(&self) -> bool {
        self.machines.iter().filter(|machine| machine.is_ready()).count() == self.settings.servers
    }

    pub(crate) fn send(&mut self, from: Endpoint, to: SocketAddr, bytes: &Rc<[u8]>) {
        let to = Endpoint::at(to);
        let datagram = || Transit { from, to, bytes: Rc::clone(bytes) };
        if (self.is_lost)(&datagram()) {
            self.lost.push(datagram());
            return;
        }
        let ends = [from.server(), to.server()];
        let distance_ns: u64 = ends.into_iter().flatten().map(|index| self.machines[index].distance_ns).sum();
        let [source, target] = ends.map(|server| server.unwrap_or(OUTSIDE));
        for arrival in self.network.send(&mut self.rng, &mut self.tally, [source, target], bytes.len(), self.now) {
            self.sent += 1;
            self.transit.insert((arrival + distance_ns, self.sent), datagram());
        }
    }

    /// Handles all that is due next, at `until` at the latest. Returns the datagrams that have arrived. The servers
    /// have read theirs, and the caller hands the others to its users.
    pub(crate) fn advance(&mut self, until: u64) -> Result<Vec<Transit>, Broken> {
        let arrival = self.transit.keys().next().map(|(arrival, _)| *arrival);
        self.now = self.machines.iter().map(Machine::due_at).chain(arrival).fold(until, u64::min).max(self.now);
        let mut arrived = Vec::new();
        while let Some(first) = self.transit.first_entry().filter(|first| first.key().0 <= self.now) {
            let datagram = first.remove();
            if let Some(index) = datagram.to.server() {
                self.machines[index].receive(self.now, &datagram);
            }
            arrived.push(datagram);
        }
        for index in 0..self.machines.len() {
            if self.machines[index].repaired_at <= self.now {
                self.kill(index);
                self.boot(index)?;
            }
            if self.machines[index].boots_at <= self.now {
                self.boot(index)?;
            }
            if self.machines[index].archive_due_at() <= self.now {
                self.machines[index].step_archive(self.now);
            }
            if self.machines[index].turn_due_at() <= self.now {
                self.step_server(index)?;
            }
        }
        Ok(arrived)
    }

    /// Starts a server from what its disks have.
    pub(crate) fn boot(&mut self, index: usize) -> Result<(), Broken> {
        let me = ServerId::from_index(index).expect("a cluster has no more servers");
        let seed = self.rng.u64(..);
        let machine = &mut self.machines[index];
        let settings = Settings { me, seed, table_seed: seed, ..self.settings.clone() };
        machine.boot(settings, &self.options, self.now, &mut self.rng)
    }

    /// Gives a server a turn, sends its datagrams, and checks what it has delivered.
    fn step_server(&mut self, index: usize) -> Result<(), Broken> {
        let server = self.machines[index].take_turn(self.now, &self.options, &mut self.rng);
        for (to, bytes) in std::mem::take(&mut server.host.sent) {
            let is_reply = matches!(Endpoint::at(to), Endpoint::User(..));
            self.send(if is_reply { Endpoint::ForClients(index) } else { Endpoint::ForPeers(index, 0) }, to, &bytes);
        }
        self.check_ledger(index)
    }

    /// Ends a server's process, whose disks keep all that it has written.
    pub(crate) fn kill(&mut self, index: usize) {
        let Some(server) = self.machines[index].kill() else { return };
        self.failed_journals += u64::from(server.journal.has_failed);
        if server.replica.is_member() {
            // This stands for the instance files of all servers.
            self.settings.remembered = server.replica.instance();
        }
    }

    /// Cuts a server's power. It stays off until its `boots_at` is set.
    pub(crate) fn cut_power(&mut self, index: usize) {
        self.kill(index);
        self.machines[index].lose_unsynced(&mut self.rng);
    }

    pub(crate) fn cut_all_power(&mut self) {
        for index in 0..self.settings.servers {
            self.cut_power(index);
        }
    }

    /// Gives these journals to the first servers while all are off, and has those start at that time.
    pub(crate) fn start_from(&mut self, journals: Vec<Memory>, boots_at: u64) {
        assert!(self.servers().next().is_none() && journals.len() <= self.settings.servers);
        for (machine, journal) in self.machines.iter_mut().zip(journals) {
            machine.journal = journal;
            machine.boots_at = boots_at;
        }
    }

    /// Takes the settings for another number of servers, before a restore. The hosts that are added have empty disks.
    pub(crate) fn resize(&mut self, settings: Settings) {
        while self.machines.len() < settings.servers {
            let mut machine = Machine::new(&self.options);
            machine.boots_at = NEVER;
            self.machines.push(machine);
        }
        self.settings = Settings { remembered: self.settings.remembered, ..settings };
    }

    /// A copy of each server's journal.
    pub(crate) fn backups(&self) -> Vec<Memory> {
        self.machines[..self.settings.servers].iter().map(|machine| machine.journal.copy()).collect()
    }
}
