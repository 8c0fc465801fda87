//! A server with a journal on a sound disk, for the schedules in which a whole cluster loses its power or is restored.
use std::net::SocketAddr;
use std::rc::Rc;

use ordain_archive::{Memory as ArchiveDisk, Worker};
use ordain_journal::memory::Memory;
use ordain_journal::{Journal, JournalError, Known, Space, Writer};
use ordain_keys::keyring::Keyring;
use ordain_os::simulated::Host;
use ordain_protocol::journal::Options;
use ordain_protocol::ledger::DataLimits;
use ordain_protocol::replica::Settings;
use ordain_server::order::simulated::Roles;
use ordain_types::{LocalTime, Reading, Span, Timestamp};
use ordain_wire::auth::ClusterKey;
use ordain_wire::encryption::Encryption;

use crate::outbox::StepOutput;
use crate::world::archives;
use crate::world::datagrams::Endpoint;
use crate::world::servers::clock_settings;

pub(crate) const MS: u64 = 1_000_000;
/// About what all clocks show at time 0.
pub(crate) const CLOCK_BASE: u64 = 1 << 40;
const SPACE: Space = Space { reserved: 65_536, file_bytes: 32_768 };
const JOURNAL_ROOM: usize = 1 << 20;

/// A datagram in transit.
pub(crate) struct Transit {
    pub(crate) from: SocketAddr,
    pub(crate) to: Endpoint,
    pub(crate) bytes: Rc<[u8]>,
}

pub(crate) struct Server {
    pub(crate) roles: Box<Roles>,
    pub(crate) host: Host,
    /// What its clocks show at time 0.
    clock_base: u64,
    pub(crate) disk: Memory,
    writer: Writer<Memory>,
    archive: Option<Worker<ArchiveDisk>>,
    written: u64,
    sync_at: u64,
    pub(crate) wake_at: u64,
    /// Its ledger was compared up to here.
    pub(crate) checked: usize,
}

fn set_clocks(host: &mut Host, ns: u64) {
    host.monotonic = LocalTime::new(ns);
    host.oscillator = Reading::new(ns);
    host.wall = Timestamp::new(ns);
}

impl Server {
    /// Starts a server that does not encrypt.
    pub(crate) fn start(
        settings: Settings,
        data: DataLimits,
        disk: Memory,
        files: Option<ArchiveDisk>,
        now: u64,
        rng: &mut fastrand::Rng,
    ) -> Result<Self, JournalError> {
        Self::start_with(Encryption::Off, settings, data, disk, files, now, rng)
    }

    pub(crate) fn start_with(
        encryption: Encryption,
        settings: Settings,
        data: DataLimits,
        disk: Memory,
        files: Option<ArchiveDisk>,
        now: u64,
        rng: &mut fastrand::Rng,
    ) -> Result<Self, JournalError> {
        let Settings { me, servers, remembered: instance, seed, .. } = settings;
        let mut host = Host { seed, ..Host::default() };
        let clock_base = CLOCK_BASE + rng.u64(0..2 * MS);
        set_clocks(&mut host, clock_base + now);
        let peer = |at| (at < servers && at != me.index()).then(|| Endpoint::ForPeers(at, 0).address());
        let clock = clock_settings(&settings);
        let access = (&Keyring::new(ClusterKey::PUBLIC), encryption, Default::default());
        let tap = StepOutput { journal_room: JOURNAL_ROOM, ..StepOutput::default() };
        let mut roles = Box::new(Roles::new(&mut host, (settings, clock), std::array::from_fn(peer), access, 16, tap));
        roles.reserve_data(data);
        let archive = files.map(|files| archives::start(&mut roles, files, 1 << 20, rng));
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

    pub(crate) fn receive(&mut self, now: u64, datagram: &Transit) {
        let Transit { from, to, bytes } = datagram;
        self.set_time(now);
        let is_of_peer = matches!(to, Endpoint::ForPeers(..));
        let arrived_at = self.host.wall;
        self.roles.receive(&mut self.host, is_of_peer, *from, arrived_at, bytes);
        self.wake_at = now;
    }

    /// Whether it is a member, and its journal is whole and current.
    pub(crate) fn is_durable(&self) -> bool {
        let durable = self.roles.journal_status(self.host.monotonic).durable;
        self.roles.is_member() && durable.contains(self.roles.sender().server)
    }

    /// Sets its clocks, and ends a sync of the journal that is due.
    pub(crate) fn sync(&mut self, now: u64) {
        self.set_time(now);
        if now >= self.sync_at {
            self.writer.sync().and_then(|()| self.writer.recycle()).expect("the disk is sound");
            self.roles.on_journal_synced(self.host.monotonic, self.written);
            self.sync_at = u64::MAX;
        }
    }

    /// Gives the archive and the roles a turn, after [`Self::sync`].
    pub(crate) fn take_turn(&mut self, now: u64, rng: &mut fastrand::Rng) {
        if let Some(archive) = &mut self.archive {
            archive.step(&|| {});
        }
        let more_input = false;
        let again = self.roles.take_turns(&mut self.host, more_input).expect("nobody has stopped it");
        let output: &mut StepOutput = self.roles.tap().expect("that is its tap");
        if !output.journal.is_empty() {
            self.writer.write(&output.journal).expect("the disk is sound");
            self.written += output.journal.len() as u64;
            self.sync_at = self.sync_at.min(now + rng.u64(1..MS));
        }
        output.clear();
        output.journal_room = JOURNAL_ROOM;
        self.wake_at = again.get().saturating_sub(self.clock_base).max(now + 20_000).min(self.sync_at);
        if self.archive.as_ref().is_some_and(Worker::has_work) {
            self.wake_at = self.wake_at.min(now + rng.u64(20_000..MS));
        }
    }
}
