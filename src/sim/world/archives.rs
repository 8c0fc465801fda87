//! Archives (S261 to S263), in a third of the schedules with data: the real files and the real worker, on disks in memory.
//!
//! **Faults.** Disks are slow, freeze, fail, and lose what is not synced. In half of the schedules they are so small
//! that files are deleted. Some servers get an archive only when they restart.
//! **The fault budget.** Only a minority is ever wiped, damaged or turned off again, and then all servers come back.

use std::collections::BTreeSet;

use ordain_archive::offline::Copy;
use ordain_archive::{Limits, Memory, Worker};
use ordain_server::order::archive::Buffers;
use ordain_server::order::simulated::Roles;
use ordain_types::{DATA_MAX, Span};
use ordain_wire::Features;

use super::data::WATCHED;
use super::{Event, World};
use crate::Faults;
use crate::check::{Broken, hold};
use crate::clock::Resolution;

const SALT: u64 = 0x6172_6368_6976;
/// A full backlog waits for 2 s before it refuses. Before that, a failed disk is tried again after 1 s, and a peer that
/// did not answer after 2 s.
const GRACE_NS: u64 = 2_000_000_000;
pub(super) const LIVENESS_MORE_NS: u64 = GRACE_NS + 3_000_000_000;
const AMPLE: u64 = 8 << 20;

#[derive(Clone, Copy, Debug)]
pub(super) enum ArchiveEvent {
    Work(usize),
    Fault,
    /// Looks whether the holes are filled.
    Look,
}

#[derive(Debug, Default)]
struct Archive {
    files: Memory,
    worker: Option<Worker<Memory>>,
    size: u64,
    /// The longest time that a step of its worker takes.
    slowest_ns: u64,
    frozen_until: u64,
    is_busy: bool,
    /// Its next process has no archive.
    is_off: bool,
    is_spoilt: bool,
}

/// The archives of a schedule that has some.
pub(super) struct Archives {
    random: fastrand::Rng,
    of: Vec<Archive>,
    faults: u32,
    /// The schedule goes on until all have the same transactions. That takes seconds, so few do.
    has_holes: bool,
    /// How many transactions had left the backlogs at the last check.
    checked: u64,
}

impl std::fmt::Debug for Archives {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let each = self.of.iter().map(|it| (it.worker.is_some(), it.is_spoilt, it.files.bytes(), it.size));
        write!(f, "archives (on, spoilt, bytes, size) {:?}", each.collect::<Vec<_>>())
    }
}

/// Gives a process an archive of this size, with few and small buffers.
pub(crate) fn start(roles: &mut Roles, files: Memory, size: u64, random: &mut fastrand::Rng) -> Worker<Memory> {
    let buffers = Buffers { count: [4, 8][random.usize(0..2)], bytes: [4 << 10, 16 << 10][random.usize(0..2)] };
    let limits = Limits { size, age: Some(Span::secs(3_600)) };
    let (link, mut worker) = ordain_archive::link(files, limits, random.u64(..), buffers.jobs());
    worker.set_patience(Span::secs(1));
    roles.start_archive(link, buffers);
    worker
}

impl World {
    #[cfg(test)]
    pub(crate) const fn has_archives(&self) -> bool {
        self.archives.is_some()
    }

    pub(super) fn has_spoilt_archives(&self) -> bool {
        self.archives.iter().flat_map(|archives| &archives.of).any(|it| it.is_spoilt)
    }

    /// What a schedule may take longer because full backlogs wait.
    pub(super) const fn time_for_backlogs(&self) -> u64 {
        match self.archives {
            Some(_) => LIVENESS_MORE_NS,
            None if self.checks.model.data.is_extended && self.checks.model.tally.backlogs_waited > 0 => GRACE_NS,
            None => 0,
        }
    }

    pub(super) fn draw_archives(&mut self, resolution: Resolution) {
        let mut random = fastrand::Rng::with_seed(self.schedule.seed ^ SALT);
        if self.data.is_none() || random.u32(0..3) > 0 {
            return;
        }
        // By such clocks, a backlog that full archives cannot relieve would wait for hours.
        let is_ample = resolution.has_ties() || random.bool();
        let is_new = self.schedule.faults.come_back() && random.u32(0..8) == 0;
        let has_holes = is_ample && self.schedule.faults.come_back() && random.u32(0..4) == 0;
        let archive = |_| Archive {
            size: if is_ample { AMPLE } else { random.u64(24..64) << 10 },
            slowest_ns: [50_000, 500_000, 500_000, 10_000_000][random.usize(0..4)],
            is_off: is_new && random.bool(),
            ..Archive::default()
        };
        let of = (0..self.schedule.servers).map(archive).collect();
        self.archives = Some(Archives { of, faults: random.u32(0..8), has_holes, checked: 0, random });
        (self.checks.has_archives, self.tally.with_archives) = (true, 1);
    }

    /// Registers participants early, and lets their transactions fill the backlogs.
    pub(super) fn begin_archives(&mut self) {
        let Some(mut random) = self.archives.as_mut().map(|archives| archives.random.fork()) else { return };
        let (most, span_ns) = (random.usize(0..64), self.span_ns());
        for ask in self.workload.asks.iter_mut().take(most) {
            ask.body.data = ask.body.data.iter().copied().chain([0; DATA_MAX]).take(DATA_MAX).collect();
            ask.start_ns = random.u64(0..4 * span_ns);
        }
        (0..WATCHED).for_each(|_| self.add_operator(0, random.u64(0..4_000_000)));
        if self.schedule.faults != Faults::None {
            self.enqueue(
                self.now + self.distances.trips(6) + random.u64(0..span_ns),
                Event::Archive(ArchiveEvent::Fault),
            );
        }
    }

    pub(super) fn start_archive(&mut self, roles: &mut Roles, speaks: Features) {
        let Some(Archives { of, random, .. }) = &mut self.archives else { return };
        let archive = &mut of[roles.sender().server.index()];
        let is_on = !std::mem::take(&mut archive.is_off) && speaks.has(Features::AFTER_8CEFF1D);
        archive.worker = is_on.then(|| start(roles, archive.files.clone(), archive.size, random));
    }

    pub(super) fn close_archive(&mut self, server: usize, is_clean: bool) {
        let Some(Archives { of, random, .. }) = &mut self.archives else { return };
        let Archive { files, worker, .. } = &mut of[server];
        if let Some(mut worker) = worker.take() {
            // It may end at any point of its work.
            files.fail_after(Some(random.u32(0..8)).filter(|_| !is_clean));
            worker.step(&|| {});
            if is_clean {
                worker.close();
            }
            files.fail_after(None);
        }
        if !is_clean && random.bool() {
            files.cut_power(random);
        }
    }

    /// After a step of a server: lets its worker do the new jobs.
    pub(super) fn feed_archive(&mut self, server: usize) -> Result<(), Broken> {
        let Some(Archives { of, random, checked, .. }) = &mut self.archives else { return Ok(()) };
        let (archive, left) = (&mut of[server], self.checks.model.tally.left_to_archives);
        let has_news = std::mem::replace(checked, left) != left;
        if archive.worker.as_ref().is_some_and(Worker::has_work) && !std::mem::replace(&mut archive.is_busy, true) {
            let at = self.now + random.u64(1..archive.slowest_ns);
            self.enqueue(at, Event::Archive(ArchiveEvent::Work(server)));
        }
        if has_news { self.check_archives() } else { Ok(()) }
    }

    pub(super) fn heal_archives(&mut self) {
        for archive in self.archives.iter_mut().flat_map(|archives| &mut archives.of) {
            archive.files.fail_after(None);
            (archive.frozen_until, archive.is_off) = (0, false);
        }
        if !self.are_archives_filled() {
            self.enqueue(self.now, Event::Archive(ArchiveEvent::Look));
        }
    }

    pub(super) fn are_archives_filled(&self) -> bool {
        self.archives.as_ref().is_none_or(|archives| !archives.has_holes)
    }

    pub(super) fn on_archive_event(&mut self, event: ArchiveEvent) -> Result<(), Broken> {
        let Some(Archives { of, .. }) = &mut self.archives else { return Ok(()) };
        match event {
            ArchiveEvent::Work(server) if self.now < of[server].frozen_until => {
                self.enqueue(self.now + 5_000_000, Event::Archive(event));
            }
            ArchiveEvent::Work(server) => {
                let Archive { files, worker, is_busy, .. } = &mut of[server];
                let before = files.bytes();
                *is_busy = false;
                worker.iter_mut().for_each(|worker| drop((worker.step(&|| {}), worker.take_notes())));
                if files.bytes() < before {
                    self.check_archives()?;
                }
                if self.servers[server].wake_at > self.now + 2_000 {
                    self.wake(server, self.now + 2_000);
                }
            }
            ArchiveEvent::Fault => self.archive_fault(),
            ArchiveEvent::Look => self.look_for_holes()?,
        }
        Ok(())
    }

    fn archive_fault(&mut self) {
        let (may_spoil, span_ns) = (self.schedule.faults.come_back() && self.slow_disks.is_none(), self.span_ns());
        let Some(Archives { of, random, faults, has_holes, .. }) = &mut self.archives else { return };
        let Some(left) = faults.checked_sub(1).filter(|_| self.healed_at.is_none()) else { return };
        let (server, spoilt) = (random.usize(0..of.len()), of.iter().filter(|it| it.is_spoilt).count());
        let may_spoil = may_spoil && (of[server].is_spoilt || 2 * (spoilt + 1) < of.len());
        let (archive, kind) = (&mut of[server], random.u32(0..if may_spoil { 8 } else { 2 }));
        match kind {
            0 => archive.frozen_until = self.now + random.u64(0..4 * span_ns),
            1 => archive.files.fail_after(Some(random.u32(0..8))),
            2 => archive.is_off = true,
            // Damage is found only where somebody reads, or after hours.
            3..6 if !*has_holes => archive.files.damage(random),
            _ => archive.files.wipe(),
        }
        (archive.is_spoilt, *faults) = (archive.is_spoilt || kind >= 2, left);
        self.tally.archive_faults += 1;
        let at = self.now + self.distances.stretch(random.u64(0..span_ns));
        self.enqueue(at, Event::Archive(ArchiveEvent::Fault));
    }

    /// I39: the order numbers on a disk, whose transactions must be those of the order.
    fn archived(&self, files: Memory) -> Result<BTreeSet<u64>, Broken> {
        let (mut copy, mut numbers, mut checked) =
            (Copy::of(files).expect("reading does not fail"), BTreeSet::new(), Ok(()));
        for name in copy.names.clone() {
            let read = copy.read(name, &mut |it| {
                checked = self.checks.is_recorded(it).map_err(|broken| Broken { rule: "I39", ..broken });
                numbers.insert(it.order.get());
                checked.is_ok()
            });
            read.expect("reading does not fail");
            checked.clone()?;
        }
        Ok(numbers)
    }

    fn look_for_holes(&mut self) -> Result<(), Broken> {
        let on = self.archives.iter().flat_map(|archives| &archives.of).filter(|it| it.worker.is_some());
        let all = on.map(|it| self.archived(it.files.clone())).collect::<Result<Vec<_>, _>>()?;
        if self.workload.open == 0 && self.all_back() && all.windows(2).all(|two| two[0] == two[1]) {
            self.archives.iter_mut().for_each(|archives| archives.has_holes = false);
        } else {
            self.enqueue(self.now + 50_000_000, Event::Archive(ArchiveEvent::Look));
        }
        Ok(())
    }

    /// I38 and I39.
    pub(super) fn check_archives(&self) -> Result<(), Broken> {
        let (Some(Archives { of, .. }), model) = (&self.archives, &self.checks.model) else { return Ok(()) };
        let synced = of.iter().map(|it| self.archived(it.files.synced())).collect::<Result<Vec<_>, _>>()?;
        for id in model.data.registered.keys() {
            for order in model.data.left_to_archives(*id).map(|seq| model.order_of(*id, seq)) {
                let count =
                    of.iter().zip(&synced).filter(|(it, numbers)| it.is_spoilt || numbers.contains(&order)).count();
                hold!(2 * count > of.len(), "I38", "{count} archives have number {order} for {id:?}: {:?}", model.data);
            }
        }
        Ok(())
    }
}
