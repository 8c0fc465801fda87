//! R-KEEP-UP: clients offer more than one server can take. Its processor, its socket's buffer and its disk are limited,
//! while the other two are a majority that could order it all.
use std::collections::VecDeque;

use ordain_protocol::journal::{Health, Options};
use ordain_protocol::ledger::{DataLimits, Limits};
use ordain_types::Span;

use super::{MS, Timed};
use crate::script::{A, B, C, Datagram, LIMITS, Sim, Traffic};

const STEP: u64 = MS;
/// What each server's clients offer in a step. That is 20,000 requests or 6 MB per second.
const OFFERED: u64 = 20;
const DATA: usize = 256;
/// The bytes that wait in a socket. Further datagrams are dropped.
const SOCKET_BYTES: usize = 400 << 10;

/// What limits a server.
#[derive(Clone, Debug, Default)]
struct Host {
    /// The processor time for each byte that it receives, and until when it is busy.
    cpu_ns_per_byte: u64,
    busy_until: u64,
    socket: VecDeque<Datagram>,
    queued_bytes: usize,
    /// Zero stands for a disk without a limit.
    disk_ns_per_byte: u64,
    is_down: bool,
}

struct Loaded {
    sim: Sim,
    hosts: [Host; 3],
    now: u64,
    /// When each request was sent, and how long those took that were answered.
    sent_at: Vec<u64>,
    took: Vec<u64>,
    /// Whether a journal has had a gap since the cluster formed.
    had_gap: bool,
}

impl Loaded {
    fn new(has_journal: bool) -> Self {
        let mut sim = Sim::fresh_with(3, None, 0, Traffic::All);
        sim.file = Some(Limits { retain_entries: 20_000, retain_parts: 40_000, ..LIMITS });
        sim.data_limits = Some(DataLimits::LAPTOP);
        sim.data = vec![7; DATA];
        sim.has_flow = true;
        sim.inflight = 4_096;
        sim.frame_bytes = 16 << 20;
        sim.journal = Options { is_on: has_journal, ..Options::default() };
        for server in [A, B, C] {
            sim.restart(server);
        }
        let mut sim = sim.form();
        sim.set_failure_timeout(Span::millis(100));
        for disk in &mut sim.disks {
            disk.room = Some(512 << 10);
        }
        let hosts = Default::default();
        let mut loaded = Self { sim, hosts, now: 0, sent_at: Vec::new(), took: Vec::new(), had_gap: false };
        loaded.run(50 * MS, 1);
        loaded.had_gap = false;
        loaded
    }

    /// Offers each server so many requests in each step. Returns how many were ordered per second.
    fn run(&mut self, long: u64, offered: u64) -> u64 {
        self.took.clear();
        let until = self.now + long;
        while self.now < until {
            self.now += STEP;
            self.sim.wait(Span::new(STEP));
            self.fill_sockets();
            for server in [A, B, C] {
                if !self.hosts[server].is_down {
                    self.sync_disk(server);
                    self.take_turn(server, offered);
                }
            }
            for (waiter, _) in std::mem::take(&mut self.sim.answers) {
                self.took.push(self.now - self.sent_at[waiter as usize]);
            }
            self.sim.refusals.clear();
            self.sim.delivered.clear();
        }
        self.took.len() as u64 * 1_000 * MS / long
    }

    fn fill_sockets(&mut self) {
        for datagram in std::mem::take(&mut self.sim.queue) {
            let host = &mut self.hosts[datagram.to];
            if !host.is_down && host.queued_bytes + datagram.body.len() <= SOCKET_BYTES {
                host.queued_bytes += datagram.body.len();
                host.socket.push_back(datagram);
            }
        }
    }

    fn sync_disk(&mut self, server: usize) {
        let disk = &mut self.sim.disks[server];
        let most = STEP.checked_div(self.hosts[server].disk_ns_per_byte).unwrap_or(u64::MAX);
        disk.synced = disk.bytes.len().min(disk.synced.saturating_add(usize::try_from(most).unwrap()));
        let synced = disk.synced as u64;
        let now = self.sim.at(server).local;
        let replica = &mut self.sim.replicas[server];
        replica.on_journal_synced(now, synced);
        self.had_gap |= replica.journal_status(now).health == Health::Rewriting;
    }

    /// Submits the clients' requests, and reads as many datagrams as the processor has time for.
    fn take_turn(&mut self, server: usize, offered: u64) {
        // Each server's clients have a session of their own.
        self.sim.principal = server as u64 + 1;
        for _ in 0..offered {
            let waiter = u32::try_from(self.sent_at.len()).unwrap();
            self.sent_at.push(self.now);
            self.sim.ask_without_turn(server, Timed::tx(waiter), u64::from(waiter) + 1, waiter);
        }
        let host = &mut self.hosts[server];
        host.busy_until = host.busy_until.max(self.now);
        let mut batch = Vec::new();
        while let Some(datagram) = host.socket.pop_front_if(|_| host.busy_until < self.now + STEP) {
            host.queued_bytes -= datagram.body.len();
            host.busy_until += datagram.body.len() as u64 * host.cpu_ns_per_byte;
            batch.push(datagram);
        }
        // Flow control sizes its window by the time that delivery alone takes, which is short on every host.
        self.sim.replicas[server].flow().record_cost(Span::micros(8), 8);
        if batch.is_empty() {
            self.sim.turn(server);
        } else {
            self.sim.deliver_all(&batch);
        }
    }

    fn p99(&mut self) -> u64 {
        self.took.sort_unstable();
        self.took[self.took.len() * 99 / 100]
    }

    /// The transfers that were begun, and the epoch.
    fn upsets(&self) -> (u64, u64) {
        (self.sim.replicas.iter().map(|replica| replica.counters().snapshots_given).sum(), self.sim.epoch(A))
    }
}

/// C reads 5 MB per second, and its peers are offered 12 MB. If that lasted for seconds, C would be excluded as slow.
#[test]
fn s372_a_slower_processor_slows_the_senders_and_needs_no_state_transfer() {
    let mut loaded = Loaded::new(false);
    loaded.hosts[C].cpu_ns_per_byte = 200;
    let rate = loaded.run(900 * MS, OFFERED);
    assert_eq!(loaded.upsets(), (0, 0));
    let p99 = loaded.p99();
    assert!(rate > 12_000 && p99 < 150 * MS, "{rate} per second, p99 {p99} ns");
}

/// C's disk writes 8 MB per second, and the cluster is offered 18 MB.
#[test]
fn s373_a_slower_disk_slows_the_senders_and_its_journal_gets_no_gap() {
    let mut loaded = Loaded::new(true);
    loaded.hosts[C].disk_ns_per_byte = 125;
    let rate = loaded.run(2_000 * MS, OFFERED);
    assert!(!loaded.had_gap);
    assert_eq!(loaded.upsets(), (0, 0));
    let p99 = loaded.p99();
    assert!(rate > 20_000 && p99 < 20 * MS, "{rate} per second, p99 {p99} ns");
}

/// C's disk writes 0.2 MB per second.
#[test]
fn s374_a_disk_that_stays_far_too_slow_holds_the_others_back_only_once() {
    let mut loaded = Loaded::new(true);
    loaded.hosts[C].disk_ns_per_byte = 5_000;
    loaded.run(700 * MS, OFFERED);
    let rate = loaded.run(800 * MS, OFFERED);
    assert!(rate > 59_000, "{rate} per second");
}

/// C reads 20 MB per second, which leaves little for the snapshot while its peers are offered 12 MB.
#[test]
fn s375_a_state_transfer_under_overload_succeeds_the_first_time() {
    let mut loaded = Loaded::new(false);
    loaded.hosts[C].is_down = true;
    loaded.run(800 * MS, OFFERED);
    loaded.sim.restart(C);
    loaded.hosts[C] = Host { cpu_ns_per_byte: 50, ..Host::default() };
    while !loaded.sim.replicas[C].is_member() {
        assert!(loaded.now < 5_000 * MS, "{:?}", loaded.sim.replicas[C].counters());
        loaded.run(10 * MS, OFFERED);
    }
    loaded.run(300 * MS, OFFERED);
    let rate = loaded.run(200 * MS, OFFERED);
    let (transfers, _) = loaded.upsets();
    assert!(transfers == 1 && rate > 55_000, "{transfers} transfers, and then {rate} per second");
}
