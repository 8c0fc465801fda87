//! The servers of a disaster: real roles with journals, whose ledgers are compared after every step.
use std::collections::BTreeMap;

use ordain_archive::offline::Copy;
use ordain_archive::{Kind, Memory as ArchiveDisk, Name};
use ordain_journal::memory::{Loss, Memory};
use ordain_protocol::ledger::{DataLimits, Limits};
use ordain_protocol::replica::{Insurance, Settings};
use ordain_types::{OrderNo, ServerSet, Span};
use ordain_wire::command::Change;
use ordain_wire::encryption::Encryption;
use ordain_wire::history::Landmark;
use ordain_wire::transaction::TransactionView;

use super::{Disasters, Endpoint, REGISTERED, sequence};
use crate::check::{Broken, hold};
use crate::journaled::Server;
use crate::world::draw_settings;
use crate::{Faults, Mode, Schedule};

const DATA: DataLimits = DataLimits::new(256 << 10, 64 << 10);

impl Disasters {
    pub(super) fn start_all(&mut self, disks: Vec<Memory>) -> Result<(), Broken> {
        let schedule = Schedule { mode: Mode::Quorum, ..self.schedule };
        let drawn = draw_settings(&mut fastrand::Rng::with_seed(schedule.seed), &schedule);
        let limits = Limits { retain_entries: 256, retain_parts: 512, session_ttl: Span::secs(3_600), ..drawn.limits };
        let insurance = Insurance::Fixed(Span::millis(20));
        let beat = Span::millis(10);
        let shared = Settings { limits, insurance, beat, remembered: self.instance, ..drawn };
        let encryption = if schedule.faults == Faults::Production { Encryption::Required } else { Encryption::Off };
        for (me, disk) in ServerSet::all(disks.len()).into_iter().zip(disks) {
            let seed = self.rng.u64(..);
            let settings = Settings { me, seed, table_seed: seed, ..shared.clone() };
            let files = Some(self.archives[me.index()].clone());
            let server = Server::start_with(encryption, settings, DATA, disk, files, self.now, &mut self.rng);
            self.servers.push(server.map_err(|error| Broken { rule: "I13", what: format!("server {me}: {error}") })?);
        }
        Ok(())
    }

    pub(super) fn are_all_durable(&self) -> bool {
        self.servers.iter().all(Server::is_durable)
    }

    /// Ends all servers, and returns their disks.
    pub(super) fn cut_power(&mut self) -> Vec<Memory> {
        self.instance = self.servers[0].roles.instance();
        self.ended_instances.push(self.instance);
        let disks: Vec<_> = self.servers.drain(..).map(|server| server.disk).collect();
        for disk in &disks {
            disk.cut_power(Loss::ALL[self.rng.usize(0..Loss::ALL.len())], &mut self.rng);
        }
        for files in &self.archives {
            files.cut_power(&mut self.rng);
        }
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
            let mut copy = Copy::of(files.clone()).expect("the disk is sound");
            let mut all = BTreeMap::new();
            for name in copy.names.clone().into_iter().filter(is_own) {
                let mut note = |read: &TransactionView<'_>| {
                    all.insert(read.order, Landmark::of(read.order, read.ts, read.tx));
                    true
                };
                copy.read(name, &mut note).expect("the disk is sound");
            }
            // An archive cannot know that a rollback has taken a number back until that number is given again.
            all.into_values().filter(|it| it.order.get() <= self.order.len() as u64).collect::<Vec<_>>()
        };
        let all: Vec<_> = self.archives[..self.servers.len()].iter().map(held).collect();
        all.iter().all(|own| *own == all[0])
            && all[0].last() == self.order.last().map(|(last, _)| last)
            && all[0].iter().all(|it| self.order.iter().any(|(own, _)| own == it))
    }

    pub(super) fn step_server(&mut self, index: usize) -> Result<(), Broken> {
        let Some(server) = self.servers.get_mut(index).filter(|server| server.wake_at <= self.now) else {
            return Ok(());
        };
        server.sync(self.now);
        if server.roles.ledger().backlog(REGISTERED).is_none() && server.checked > 0 {
            let time = server.roles.now(&server.host);
            let add = Change::Add { quota: 64 << 10, seen: 0 };
            // It is repeated until it is in force.
            server.roles.change_cursor(time, REGISTERED.into(), add, None).ok();
        }
        server.take_turn(self.now, &mut self.rng);
        for (to, bytes) in std::mem::take(&mut server.host.sent) {
            let is_reply = matches!(Endpoint::at(to), Endpoint::User(..));
            self.send(if is_reply { Endpoint::ForClients(index) } else { Endpoint::ForPeers(index, 0) }, to, &bytes);
        }
        self.check_server(index)
    }

    /// Compares a server's new records with the order, or extends the order by them (I7). Checks that it frees only
    /// what was applied, and reports a rollback only if there was one (I30).
    fn check_server(&mut self, index: usize) -> Result<(), Broken> {
        let Server { roles, checked, .. } = &mut self.servers[index];
        // A restore that replays the first data retains little of it, until the servers' limits come into force.
        let dropped = usize::try_from(roles.ledger().retained_from().get() - 1).expect("the order is short");
        hold!(dropped <= self.order.len(), "I7", "server {} has dropped number {dropped} unchecked", index + 1);
        *checked = dropped.max(*checked);
        while let Some(record) = roles.ledger().record(OrderNo::new(*checked as u64 + 1)) {
            let landmark = Landmark::of(record.order(), record.ts(), record.tx());
            match self.order.get(*checked) {
                Some((known, _)) => {
                    hold!(*known == landmark, "I7", "server {} has {landmark:?} for {known:?}", index + 1)
                }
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
