//! Data, registered participants and subscribers (S100 to S105), in about a fifth of the schedules.
//!
//! **Limits.** Each process offers its own, so small that data pushes records out and backlogs fill up.
//! **Operators** add participants, change their quotas and remove them, several at once. Each repeats its message until
//! a server shows the result or declines it. Copies arrive much later.
//! **Subscribers** read their participants' sequences at any member, and acknowledge. They move between servers, and
//! stay away for long. In the end each must have read all.
//! **Older builds.** In some schedules servers begin without data, and are upgraded one by one. Once data is in force, a
//! server now and then comes back as an older build, and must stay out until it is upgraded again.
//! **Not simulated**: a downgrade at the very moment at which data is first used.
use ordain_protocol::replica::{Now, Replica, Settings};
use ordain_types::{Incarnation, NodeId, ParticipantSeq, SERVERS_MAX};
use ordain_wire::Features;
use ordain_wire::command::{Change, Declined, QUOTA_MIN};
use ordain_wire::frame::LONG_FRAME_MAX;

use super::memory::Memory;
use super::{Event, Input, World};
use crate::check::{Broken, hold};
use crate::client::SimulatedClients;
use crate::{Faults, Schedule};

/// With this value, no seed of `tests/simulate/seeds.txt` from before data has any.
const SALT: u64 = 0x6461_7461_0012;
/// The participants with lower ids have subscribers, and get registered.
const WATCHED: u32 = 3;
const KIB: usize = 1 << 10;

/// What happens next.
#[derive(Clone, Copy, Debug)]
pub(super) enum DataEvent {
    /// An operator sends its change, or sends it again.
    Operate {
        operator: usize,
        tries: u32,
    },
    Read {
        id: u32,
    },
    Upgrade,
}

/// A message that asks for a change, and the operator that waits for it, if any.
#[derive(Clone, Copy, Debug)]
pub(super) struct ChangeRequest {
    id: u32,
    change: Change,
    operator: Option<usize>,
}

#[derive(Clone, Copy, Debug)]
enum Operator {
    Idle,
    Waits(ChangeRequest),
    Done,
}

#[derive(Clone, Copy, Debug, Default)]
struct Subscriber {
    server: usize,
    /// The sequence number and the order number that it has applied last.
    seq: u64,
    order: u64,
    away_until: u64,
}

/// The actors of a schedule with data.
#[derive(Debug)]
pub(super) struct DataUse {
    pub(super) random: fastrand::Rng,
    /// The time within which the requests begin.
    span_ns: u64,
    operators: Vec<Operator>,
    subscribers: [Subscriber; WATCHED as usize],
    pub(super) memory: Memory,
    /// By server: the process at which a reader waits, its barrier, and how many entries were in the order when it came.
    readers: [Option<(Incarnation, u64, u64)>; SERVERS_MAX],
}

/// Whether a schedule has data. One that may lose its instance has none.
pub(super) fn is_drawn(schedule: &Schedule) -> bool {
    schedule.restarts == 0 && fastrand::Rng::with_seed(schedule.seed ^ SALT).u32(0..4) == 0
}

fn is_older(replica: &Replica<u32>) -> bool {
    !replica.sender().supports(Features::DATA)
}

impl DataUse {
    /// Gives the requests data, and the frame memory room for as many frames as before.
    pub(super) fn draw(schedule: &Schedule, settings: &mut Settings, workload: &mut SimulatedClients) -> Self {
        let mut random = fastrand::Rng::with_seed(!schedule.seed ^ SALT);
        // Data may take only half of it.
        settings.frames = settings.frames / settings.body_max * 2 * settings.body_max.max(LONG_FRAME_MAX);
        // Every build with data can send fragments.
        settings.speaks = Features::ALL;
        let span_ns = workload.asks.iter().map(|ask| ask.start_ns).max().unwrap_or(0).max(8_000_000);
        if workload.clients.len() <= 5 && random.u32(0..4) == 0 {
            // Enough to fill a backlog several times.
            *workload = SimulatedClients::draw(&mut random, Faults::Long);
            workload.asks.iter_mut().for_each(|ask| ask.start_ns = random.u64(0..2 * span_ns));
        }
        workload.add_data(&mut random, WATCHED);
        let operators = vec![Operator::Idle; [0, 2, 6, 16][random.usize(0..4)]];
        Self {
            random,
            span_ns,
            operators,
            subscribers: Default::default(),
            memory: Memory::draw(schedule),
            readers: Default::default(),
        }
    }

    /// The servers that begin as a build without data, a bit each.
    pub(super) fn first_older(&mut self, schedule: &Schedule) -> u32 {
        let can_be = schedule.faults.come_back() && schedule.servers > 1;
        if can_be && self.random.u32(0..16) == 0 { self.random.u32(..) } else { 0 }
    }
}

impl World {
    pub(super) fn begin_data(&mut self) {
        let Some(DataUse { random, span_ns, operators, .. }) = &mut self.data else { return };
        let operate = |operator| {
            let at = random.u64(0..if operator < 2 { 4_000_000 } else { 2 * *span_ns });
            (at, DataEvent::Operate { operator, tries: 0 })
        };
        let mut events: Vec<_> = (0..operators.len()).map(operate).collect();
        events.extend((0..WATCHED).map(|id| (0, DataEvent::Read { id })));
        events.push((random.u64(0..2 * *span_ns), DataEvent::Upgrade));
        events.into_iter().for_each(|(at, event)| self.enqueue(at, Event::Data(event)));
        (0..self.servers.len()).for_each(|server| self.reserve_data(server));
        self.tally.with_data = 1;
    }

    /// I18: behind its barrier, a reader sees every entry that any server had delivered when it came.
    pub(super) fn check_barrier(&mut self, server: usize) -> Result<(), Broken> {
        let (Some(data), replica) = (&mut self.data, &self.servers[server].replica) else { return Ok(()) };
        let reader = &mut data.readers[server];
        reader.take_if(|(process, ..)| *process != replica.sender().incarnation);
        if let Some((.., least)) = reader.take_if(|(_, barrier, _)| replica.barriers().is_passed(*barrier)) {
            let seen = replica.ledger().delivered();
            hold!(seen >= least, "I18", "a reader at server {} sees {seen} of {least} entries", server + 1);
        }
        Ok(())
    }

    /// Whether a server comes back as an older build. With a disk, that would not even read its journal.
    pub(super) fn is_downgraded(&mut self) -> bool {
        let mut ledgers = (0..self.servers.len()).filter(|at| !self.servers[*at].dead);
        let is_in_force = self.checks.model.data.limits.is_some()
            && ledgers.all(|at| self.servers[at].replica.ledger().data_limits().is_some() || self.is_fresh(at));
        let can_be = is_in_force && self.disks.is_none() && self.healed_at.is_none();
        let is_downgraded = can_be && self.data.as_mut().is_some_and(|data| data.random.u32(0..6) == 0);
        self.tally.kept_out += u64::from(is_downgraded);
        is_downgraded
    }

    fn is_fresh(&self, server: usize) -> bool {
        self.servers[server].replica.configuration().is_none()
    }

    /// I16: from the first entry with data or a command, no older build has a configuration. So none is sent an entry or
    /// a row that it has to read and cannot.
    pub(super) fn check_older_builds(&self) -> Result<(), Broken> {
        for (at, server) in self.servers.iter().enumerate().filter(|_| self.checks.has_stamped_data) {
            let is_in = !server.dead && is_older(&server.replica) && !self.is_fresh(at);
            hold!(!is_in, "I16", "data is in use, and server {} takes part as an older build", at + 1);
        }
        Ok(())
    }

    /// Whether all changes are made, all subscribers have read all, and the agreed limits are in force.
    pub(super) fn is_data_settled(&self) -> bool {
        let (Some(data), model) = (&self.data, &self.checks.model) else { return true };
        let has_all = |(id, subscriber): (u32, &Subscriber)| {
            model.was_forgotten(id) || model.sequence(id, u64::MAX).len() as u64 == subscriber.seq
        };
        data.operators.iter().all(|operator| matches!(operator, Operator::Done))
            && (0..).zip(&data.subscribers).all(has_all)
            && self.are_data_limits_settled()
    }

    pub(super) fn on_data_event(&mut self, event: DataEvent) -> Result<(), Broken> {
        let Some(mut data) = self.data.take() else { return Ok(()) };
        match event {
            DataEvent::Operate { operator, tries } => self.operate(&mut data, operator, tries),
            DataEvent::Read { id } => self.read(&mut data, id)?,
            DataEvent::Upgrade => {
                let server = data.random.usize(0..self.servers.len());
                let is_due = !self.servers[server].dead && is_older(&self.servers[server].replica);
                if is_due && self.checks.has_stamped_data {
                    // It is kept out, so it counts as down already.
                    self.tally.crashes += 1;
                    self.end(server, false);
                } else if is_due && self.checks.instances > 0 {
                    self.kill(server);
                }
                self.enqueue(self.now + data.random.u64(1..20_000_000), Event::Data(event));
            }
        }
        self.data = Some(data);
        Ok(())
    }

    /// The replica of a server, if it answers readers.
    fn member(&self, server: usize) -> Option<&Replica<u32>> {
        Some(&self.servers[server].replica).filter(|replica| !self.servers[server].dead && replica.is_member())
    }

    fn operate(&mut self, data: &mut DataUse, operator: usize, tries: u32) {
        let DataUse { random, operators, .. } = data;
        let server = random.usize(0..self.servers.len());
        if let (Operator::Idle, Some(member)) = (operators[operator], self.member(server)) {
            let (id, seen) = (random.u32(0..WATCHED), member.ledger().delivered());
            let quota = [0, 0, QUOTA_MIN, QUOTA_MIN + 1, 20 * KIB, 30 * KIB, KIB][random.usize(0..7)] as u64;
            let change = if operator % 3 == 2 { Change::Remove { seen } } else { Change::Add { quota, seen } };
            operators[operator] = Operator::Waits(ChangeRequest { id, change, operator: Some(operator) });
        }
        match operators[operator] {
            Operator::Idle => {}
            Operator::Waits(request) => self.send_change(data, server, request),
            Operator::Done => return,
        }
        let at = self.now + self.retry_timeout(tries);
        self.enqueue(at, Event::Data(DataEvent::Operate { operator, tries: tries + 1 }));
    }

    fn send_change(&mut self, data: &mut DataUse, server: usize, request: ChangeRequest) {
        if !self.workload.changes.contains(&(request.id, request.change)) {
            self.workload.changes.push((request.id, request.change));
        }
        self.ask_server(server, &Input::Change(request));
        if self.schedule.faults != Faults::None && data.random.u32(0..3) == 0 {
            let (at, server) = (data.random.u64(0..2 * data.span_ns), data.random.usize(0..self.servers.len()));
            self.enqueue(self.now + at, Event::Arrive { server, input: Input::Change(request) });
        }
    }

    /// A server is asked for a change. Its operator is done if the server declines it or shows the result.
    pub(super) fn change_backlog(&mut self, server: usize, now: Now, request: ChangeRequest) {
        let (replica, id) = (&mut self.servers[server].replica, NodeId::new(request.id));
        let is_done = match (replica.change_backlog(now, id, request.change), request.change) {
            (Err(declined), _) => !matches!(declined, Declined::NotNow | Declined::Unsupported),
            (Ok(()), Change::Add { quota, .. }) => {
                replica.ledger().backlog(id).is_some_and(|it| quota == 0 || it.quota == quota.next_multiple_of(64))
            }
            (Ok(()), _) => replica.ledger().backlog(id).is_none(),
        };
        if let (Some(data), Some(_), true, Ok(())) =
            (&mut self.data, request.operator, is_done, replica.supports_data(now))
        {
            let reader = (replica.sender().incarnation, replica.barriers().next(), self.checks.model.delivered);
            data.readers[server].get_or_insert(reader);
            replica.append_barrier(now);
        }
        if let (Some(data), Some(operator), true) = (&mut self.data, request.operator, is_done) {
            data.operators[operator] = Operator::Done;
        }
    }

    /// A subscriber reads a batch, and acknowledges. It gives up if its sequence has begun again (`participant_ttl`).
    fn read(&mut self, data: &mut DataUse, id: u32) -> Result<(), Broken> {
        let DataUse { random, subscribers, span_ns, .. } = data;
        let (subscriber, is_healed) = (&mut subscribers[id as usize], self.healed_at.is_some());
        if self.checks.model.was_forgotten(id) {
            return Ok(());
        }
        let pause = random.u64(1..(*span_ns / 8).min(20_000_000));
        self.enqueue(self.now + pause, Event::Data(DataEvent::Read { id }));
        match random.u32(0..16) {
            0 => subscriber.away_until = subscriber.away_until.max(self.now + random.u64(0..*span_ns)),
            1..=4 => subscriber.server = random.usize(0..self.servers.len()),
            _ => {}
        }
        let (server, is_there) = (subscriber.server, is_healed || self.now >= subscriber.away_until);
        let Some(ledger) = self.member(server).filter(|_| is_there).map(Replica::ledger) else { return Ok(()) };
        let most = if is_healed { 64 } else { random.usize(1..=32) };
        let (page, orders) = self.checks.read(server, ledger, id, subscriber.seq + 1, most)?;
        let is_new = orders.first().is_none_or(|first| *first > subscriber.order);
        hold!(is_new, "I15", "the subscriber of participant {id} gets {orders:?} after {subscriber:?}");
        subscriber.seq = subscriber.seq.max(page.next - 1);
        subscriber.order = orders.last().copied().unwrap_or(subscriber.order);
        let seq = ParticipantSeq::new(subscriber.seq);
        let must_ack = ledger.backlog(NodeId::new(id)).is_some_and(|backlog| backlog.acked < seq);
        let past_retention = orders.partition_point(|order| *order < ledger.retained_from().get());
        self.tally.read += orders.len() as u64;
        self.tally.read_past_retention += past_retention as u64;
        if must_ack && random.bool() {
            self.send_change(data, server, ChangeRequest { id, change: Change::Ack { seq }, operator: None });
        }
        Ok(())
    }
}
