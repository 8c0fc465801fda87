//! Data, registered participants and subscribers (S100 to S105), in about a fifth of the schedules.
//!
//! **Limits.** Each process offers its own, so small that data pushes records out and backlogs fill up.
use ordain_protocol::replica::{Now, Settings};
use ordain_types::{Incarnation, NodeId, SERVERS_MAX};
use ordain_wire::data::cursor::CursorId;
use ordain_wire::frame::LONG_FRAME_MAX;

use self::long::LongData;
use super::World;
use super::memory::Memory;
use super::users::load_replicas;
use crate::check::{Broken, hold};
use crate::workload::Workload;
use crate::{Faults, Schedule};

mod long;

const SALT: u64 = 0x6461_7461_0012;
/// The participants with lower ids have subscribers, and get registered.
pub(super) const WATCHED: u32 = 3;

/// What a schedule with data has.
#[derive(Debug)]
pub(super) struct DataUse {
    pub(super) random: fastrand::Rng,
    /// The time within which the requests begin.
    span_ns: u64,
    pub(super) memory: Memory,
    pub(super) long: Option<LongData>,
    /// The reader that waits at each server.
    readers: [Option<WaitingReader>; SERVERS_MAX],
}

#[derive(Clone, Copy, Debug)]
struct WaitingReader {
    process: Incarnation,
    barrier: u64,
    /// How many entries were in the order when it arrived.
    least: u64,
}

/// Whether a schedule has data. One that may lose its instance has none.
pub(super) fn is_drawn(schedule: &Schedule) -> bool {
    let is_lucky = fastrand::Rng::with_seed(schedule.seed ^ SALT).u32(0..4) == 0;
    schedule.restarts == 0 && (is_lucky || schedule.faults == Faults::Production)
}

impl DataUse {
    /// Gives the requests data, and the frame memory room for as many frames as before.
    pub(super) fn draw(schedule: &Schedule, settings: &mut Settings, workload: &mut Workload) -> Self {
        let mut random = fastrand::Rng::with_seed(!schedule.seed ^ SALT);
        settings.frames = settings.frames / settings.body_max * 2 * settings.body_max.max(LONG_FRAME_MAX);
        // Archives tell each other what they have only every 100 ms.
        let least_ns = if schedule.faults == Faults::Production { 60_000_000 } else { 8_000_000 };
        let span_ns = workload.asks.iter().map(|ask| ask.start_ns).max().unwrap_or(0).max(least_ns);
        let long_one_in = if schedule.faults == Faults::Production { 16 } else { 4 };
        if workload.clients <= 5 && random.u32(0..long_one_in) == 0 {
            // Enough to fill a backlog several times.
            *workload = Workload::draw(&mut random, Faults::Long);
            for ask in &mut workload.asks {
                ask.start_ns = random.u64(0..2 * span_ns);
            }
        }
        workload.add_data(&mut random, WATCHED);
        load_replicas(schedule, workload, span_ns);
        let long = LongData::draw(schedule, settings);
        Self { random, span_ns, memory: Memory::draw(schedule), long, readers: Default::default() }
    }
}

impl World {
    pub(super) fn begin_data(&mut self) {
        let Some(DataUse { random, span_ns, .. }) = &mut self.data else { return };
        let mut random = random.fork();
        let span_ns = *span_ns;
        let operators = [0, 2, 8, 16][random.usize(0..4)];
        for number in 0..operators {
            // The first two register participants, so they come early.
            let latest_ns = if number < 2 { 4_000_000 } else { 2 * span_ns };
            self.add_operator(number, random.u64(0..latest_ns));
        }
        for id in 0..WATCHED {
            self.add_subscriber(CursorId::unnamed(Some(NodeId::new(id))));
        }
        if random.u32(0..4) == 0 {
            self.add_subscriber(CursorId::unnamed(None));
        }
        self.begin_replicas();
        self.begin_archives();
        self.begin_long_data();
        if random.u32(0..3) == 0 {
            self.workload.add_messages(&mut random);
        }
        for server in 0..self.servers.len() {
            self.reserve_data(server);
        }
        self.tally.with_data = 1;
        self.begin_outcomes();
    }

    /// The time within which the requests of a schedule with data begin.
    pub(super) fn span_ns(&self) -> u64 {
        self.data.as_ref().map_or(1, |data| data.span_ns)
    }

    /// I18 before a step: behind its barrier, a reader sees every entry that any server had delivered when it came.
    /// Operators notice only the few entries that change a registration, so now and then such a reader comes besides
    /// them.
    pub(super) fn check_barrier(&mut self, server: usize, now: Now) -> Result<(), Broken> {
        let Some(data) = &mut self.data else { return Ok(()) };
        let replica = &mut self.servers[server].replica;
        let reader = &mut data.readers[server];
        let process = replica.sender().incarnation;
        if reader.is_some_and(|reader| reader.process != process) {
            // Its barrier has ended with that process.
            *reader = None;
        }
        let may_come = self.healed_at.is_none() && replica.ledger().data_limits().is_some();
        if may_come && data.random.u32(0..100) == 0 {
            let barrier = replica.barriers().next();
            reader.get_or_insert(WaitingReader { process, barrier, least: self.checks.model.delivered });
            replica.append_barrier(now);
        }
        if let Some(WaitingReader { barrier, least, .. }) = *reader
            && replica.barriers().is_passed(barrier)
        {
            *reader = None;
            let seen = replica.ledger().delivered();
            hold!(seen >= least, "I18", "a reader at server {} sees {seen} of {least} entries", server + 1);
        }
        Ok(())
    }

    /// Whether all changes are made, all subscribers have read all, and the agreed limits are in force.
    pub(super) fn is_data_settled(&self) -> bool {
        self.are_users_done() && self.are_data_limits_settled()
    }
}
