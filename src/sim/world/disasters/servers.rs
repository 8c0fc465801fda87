//! The servers of a disaster: real roles with journals, whose ledgers are compared after every step.
use std::collections::BTreeMap;

use ordain_archive::offline::Copy;
use ordain_archive::{Kind, Memory as ArchiveDisk, Name, Worker};
use ordain_journal::memory::{Loss, Memory};
use ordain_journal::{Journal, JournalError, Known, Space, Writer};
use ordain_keys::keyring::Keyring;
use ordain_os::simulated::Host;
use ordain_protocol::journal::Options;
use ordain_protocol::ledger::{DataLimits, Limits};
use ordain_protocol::replica::{Insurance, Settings};
use ordain_server::order::simulated::Roles;
use ordain_types::{LocalTime, OrderNo, Reading, ServerSet, Span, Timestamp};
use ordain_wire::auth::ClusterKey;
use ordain_wire::command::Change;
use ordain_wire::encryption::Encryption;
use ordain_wire::history::Landmark;
use ordain_wire::transaction::TransactionView;

use super::{Disasters, Endpoint, MS, REGISTERED, Transit, sequence};
use crate::check::{Broken, hold};
use crate::outbox::StepOutput;
use crate::world::servers::clock_settings;
use crate::world::{archives, draw_settings};
use crate::{Mode, Schedule};

const SPACE: Space = Space { reserved: 65_536, file_bytes: 32_768 };
const DATA: DataLimits = DataLimits::new(256 << 10, 64 << 10);
const JOURNAL_ROOM: usize = 1 << 20;

pub(super) struct Server {
    roles: Box<Roles>,
    host: Host,
    /// What its clocks show at time 0.
    clock_base: u64,
    pub(super) disk: Memory,
    writer: Writer<Memory>,
    archive: Worker<ArchiveDisk>,
    written: u64,
    sync_at: u64,
    pub(super) wake_at: u64,
    /// Its ledger was compared up to here.
    checked: usize,
}

fn set_clocks(host: &mut Host, ns: u64) {
    (host.monotonic, host.oscillator, host.wall) = (LocalTime::new(ns), Reading::new(ns), Timestamp::new(ns));
}

impl Server {
    fn start(
        settings: Settings,
        (disk, files): (Memory, ArchiveDisk),
        now: u64,
        rng: &mut fastrand::Rng,
    ) -> Result<Self, JournalError> {
        let Settings { me, servers, remembered: instance, seed, .. } = settings;
        let (mut host, clock_base) = (Host { seed, ..Host::default() }, (1 << 40) + rng.u64(0..2 * MS));
        set_clocks(&mut host, clock_base + now);
        let peer = |at| (at < servers && at != me.index()).then(|| Endpoint::ForPeers(at, 0).address());
        let (clock, access) =
            (clock_settings(&settings), (&Keyring::new(ClusterKey::PUBLIC), Encryption::Off, Default::default()));
        let tap = StepOutput { journal_room: JOURNAL_ROOM, ..StepOutput::default() };
        let mut roles = Box::new(Roles::new(&mut host, (settings, clock), std::array::from_fn(peer), access, 16, tap));
        roles.reserve_data(DATA);
        let archive = archives::start(&mut roles, files, 1 << 20, rng);
        let checkpoint_bytes = [8_000, 1 << 20][rng.usize(0..2)];
        roles.set_journal(Options { is_on: true, checkpoint_bytes, patience: Some(Span::millis(50)) });
        // A rollback takes the lineage back too, so that tells nothing.
        let known = Known { is_on: true, has_peers: servers > 1, instance, lineage: None };
        let start = ordain_journal::start(&known, Journal::open(disk.clone(), me, |_, _| {}), |journal| {
            let read = roles.recover(host.monotonic, |visit| journal.read(visit).expect("it was verified"), |_| true);
            read.map_err(|error| JournalError::of_recovery(journal.path(), error))
        })?;
        let writer = start.journal.expect("it is on").into_writer(SPACE, rng)?;
        Ok(Self {
            roles,
            host,
            clock_base,
            disk,
            writer,
            archive,
            written: 0,
            sync_at: u64::MAX,
            wake_at: now,
            checked: 0,
        })
    }

    fn set_time(&mut self, now: u64) {
        set_clocks(&mut self.host, self.clock_base + now);
        self.roles.impose_time(&self.host, self.host.wall);
    }

    pub(super) fn receive(&mut self, now: u64, Transit { from, to, bytes }: &Transit) {
        self.set_time(now);
        let (is_of_peer, came) = (matches!(to, Endpoint::ForPeers(..)), self.host.wall);
        self.roles.receive(&mut self.host, is_of_peer, *from, came, bytes);
        self.wake_at = now;
    }

    fn step(&mut self, now: u64, rng: &mut fastrand::Rng) {
        self.set_time(now);
        if now >= self.sync_at {
            self.writer.sync().and_then(|()| self.writer.recycle()).expect("the disk is sound");
            self.roles.on_journal_synced(self.host.monotonic, self.written);
            self.sync_at = u64::MAX;
        }
        if self.roles.ledger().backlog(REGISTERED).is_none() && self.checked > 0 {
            let (time, add) = (self.roles.now(&self.host), Change::Add { quota: 64 << 10, seen: 0 });
            let _repeated_until_it_is_in_force = self.roles.change_cursor(time, REGISTERED.into(), add, None);
        }
        self.archive.step(&|| {});
        let again = self.roles.take_turns(&mut self.host, false).expect("nobody has stopped it");
        let output: &mut StepOutput = self.roles.tap().expect("that is its tap");
        if !output.journal.is_empty() {
            self.writer.write(&output.journal).expect("the disk is sound");
            self.written += output.journal.len() as u64;
            self.sync_at = self.sync_at.min(now + rng.u64(1..MS));
        }
        output.clear();
        output.journal_room = JOURNAL_ROOM;
        self.wake_at = again.get().saturating_sub(self.clock_base).max(now + 20_000).min(self.sync_at);
        if self.archive.has_work() {
            self.wake_at = self.wake_at.min(now + rng.u64(20_000..MS));
        }
    }
}

impl Disasters {
    pub(super) fn start_all(&mut self, disks: Vec<Memory>) -> Result<(), Broken> {
        let schedule = Schedule { mode: Mode::Quorum, ..self.schedule };
        let drawn = draw_settings(&mut fastrand::Rng::with_seed(schedule.seed), &schedule);
        let limits = Limits { retain_entries: 256, retain_parts: 512, session_ttl: Span::secs(3_600), ..drawn.limits };
        let (insurance, beat) = (Insurance::Fixed(Span::millis(20)), Span::millis(10));
        let shared = Settings { limits, insurance, beat, remembered: self.instance, ..drawn };
        for (me, disk) in ServerSet::all(disks.len()).into_iter().zip(disks) {
            let seed = self.rng.u64(..);
            let settings = Settings { me, seed, table_seed: seed, ..shared.clone() };
            let server = Server::start(settings, (disk, self.archives[me.index()].clone()), self.now, &mut self.rng);
            self.servers.push(server.map_err(|error| Broken { rule: "I13", what: format!("server {me}: {error}") })?);
        }
        Ok(())
    }

    pub(super) fn are_all_durable(&self) -> bool {
        let is_durable =
            |it: &Server| it.roles.journal_status(it.host.monotonic).durable.contains(it.roles.sender().server);
        self.servers.iter().all(|server| server.roles.is_member() && is_durable(server))
    }

    /// Ends all servers, and returns their disks.
    pub(super) fn cut_power(&mut self) -> Vec<Memory> {
        self.instance = self.servers[0].roles.instance();
        let disks: Vec<_> = self.servers.drain(..).map(|server| server.disk).collect();
        disks.iter().for_each(|disk| disk.cut_power(Loss::ALL[self.rng.usize(0..Loss::ALL.len())], &mut self.rng));
        self.archives.iter().for_each(|files| files.cut_power(&mut self.rng));
        disks
    }

    /// I39: whether all archives have come to hold the same part of this history, up to its end, and nothing of another.
    pub(super) fn are_archives_whole(&self) -> bool {
        let ancestry = *self.servers[0].roles.ledger().ancestry();
        let is_shared = |name: &Name| ancestry.cut_of(name.instance).is_some_and(|cut| name.most() <= cut.order.get());
        let is_own = |name: &Name| {
            name.kind != Kind::Lost && (name.instance == self.servers[0].roles.instance() || is_shared(name))
        };
        let held = |files: &ArchiveDisk| {
            let (mut copy, mut all) = (Copy::of(files.clone()).expect("the disk is sound"), BTreeMap::new());
            for name in copy.names.clone().into_iter().filter(is_own) {
                let mut note = |it: &TransactionView<'_>| {
                    all.insert(it.order, Landmark::of(it.order, it.ts, it.tx));
                    true
                };
                copy.read(name, &mut note).expect("the disk is sound");
            }
            // It cannot know that a rollback has taken a number back until that is given again.
            all.into_values().filter(|it| it.order.get() <= self.order.len() as u64).collect::<Vec<_>>()
        };
        let all: Vec<_> = self.archives[..self.servers.len()].iter().map(held).collect();
        all.iter().all(|own| *own == all[0])
            && all[0].last() == self.order.last().map(|(last, _)| last)
            && all[0].iter().all(|it| self.order.iter().any(|(own, _)| own == it))
    }

    pub(super) fn step_server(&mut self, at: usize) -> Result<(), Broken> {
        let Some(server) = self.servers.get_mut(at).filter(|server| server.wake_at <= self.now) else { return Ok(()) };
        server.step(self.now, &mut self.rng);
        for (to, bytes) in std::mem::take(&mut server.host.sent) {
            let is_reply = matches!(Endpoint::at(to), Endpoint::User(..));
            self.send(if is_reply { Endpoint::ForClients(at) } else { Endpoint::ForPeers(at, 0) }, to, &bytes);
        }
        self.check_server(at)
    }

    fn check_server(&mut self, at: usize) -> Result<(), Broken> {
        let Server { roles, checked, .. } = &mut self.servers[at];
        while let Some(record) = roles.ledger().record(OrderNo::new(*checked as u64 + 1)) {
            let landmark = Landmark::of(record.order(), record.ts(), record.tx());
            match self.order.get(*checked) {
                Some((known, _)) => hold!(*known == landmark, "I7", "server {} has {landmark:?} for {known:?}", at + 1),
                None => self.order.push((landmark, record.parts().map(|part| part.id).collect())),
            }
            *checked += 1;
        }
        let acked = roles.ledger().backlog(REGISTERED).map_or(0, |state| state.acked.get());
        if let Some((freed, _)) = sequence(&self.order, Some(REGISTERED)).zip(0..acked).last() {
            hold!(self.applied.contains(&freed), "I30", "{freed:?} is freed, which the participant has never applied");
        }
        let alarm = roles.counters().rolled_back_from;
        hold!(alarm == 0 || self.tally.rollbacks > 0, "I30", "a false alarm of a rollback from {alarm}");
        Ok(())
    }
}
