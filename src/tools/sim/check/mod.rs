//! Checks the invariants I1 to I9, which the documentation of `sim` lists, after every step of a server.
//!
//! **Why after every step.** A wrong order is then caught at its origin, with the values that show it.
//! **Why it is cheap.** A step changes one server, so only its changes are compared: new frames with their author's
//! originals, new deliveries with one list shared by all servers, and new answers with a reference ledger.
//! **Invariants**: the reference data comes from the authors' replicas, never from what a receiver says about other
//! servers.
//! **Limits**: one instance at a time. **Not here**: checking frames (`frames`), datagrams (`sent`) and answers to
//! clients (`replies`), data and backlogs (`data`), what users are told (`told`), the reference ledger (`model`).
use std::collections::BTreeMap;

use ordain_protocol::configuration::Configuration;
use ordain_protocol::ledger::Limits;
use ordain_protocol::replica::{Event, Replica, SnapshotReason};
use ordain_server::order::Waiter;
use ordain_types::{Epoch, Incarnation, OrderNo, ROWS_MAX, SERVERS_MAX, StreamId, TxId};
use ordain_wire::frame::Since;

use self::provisional::Given;
use super::model::data::Data;
use super::model::{Body, Expected, Key, Model};
use super::outbox::StepOutput;
use super::workload::Workload;

/// A rule that does not hold, and the values that show it.
#[derive(Clone, Debug)]
pub struct Broken {
    /// Which rule.
    pub rule: &'static str,
    /// The values.
    pub what: String,
}

/// Returns a violation of the rule, with a `format!` message, unless the condition holds.
macro_rules! hold {
    ($condition:expr, $rule:expr, $($message:tt)+) => {
        if !$condition {
            return Err(Broken { rule: $rule, what: format!($($message)+) });
        }
    };
}
pub(super) use hold;

mod data;
mod frames;
pub(crate) mod idempotency;
pub(crate) mod in_order;
mod long_data;
mod paxos;
pub(crate) mod provisional;
mod recovery;
pub(crate) mod replies;
mod runs;
mod sent;
pub(crate) mod time;
pub(crate) mod told;

/// A frame as its author made it.
#[derive(Debug)]
struct Frame {
    bytes: Box<[u8]>,
    first_ts: u64,
}

/// An entry as its author stamped it.
#[derive(Debug)]
struct Stamped {
    /// The percentage of participant ids that its principal must leave.
    leaves: u8,
    since: Option<Since>,
    is_in_tail: bool,
    /// Its data is the last piece of long data, until it is placed in the order. Then it has the whole.
    is_continuation: bool,
    ts: u64,
    frame: u64,
    key: Key,
    body: Body,
}

/// A stream as its author made it.
#[derive(Debug)]
struct Row {
    id: StreamId,
    frames: Vec<Frame>,
    entries: Vec<Stamped>,
    /// The largest promise that any server has sent for it, in a header or as a frame's last timestamp.
    promised: u64,
    /// How many of its entries are in the common order.
    placed: usize,
    /// Where it ends, once some server has installed a configuration that closed it.
    cut: Option<u64>,
}

impl Row {
    /// The next entry of it in the order, unless its cut leaves it out.
    fn next(&self) -> Option<&Stamped> {
        self.entries.get(self.placed).filter(|entry| self.cut.is_none_or(|cut| entry.frame <= cut))
    }

    /// The frame of its last entry in the order.
    fn placed_frame(&self) -> u64 {
        self.placed.checked_sub(1).and_then(|at| self.entries.get(at)).map_or(0, |entry| entry.frame)
    }
}

/// An entry in the common order.
#[derive(Clone, Copy, Debug)]
struct Placed {
    row: usize,
    server: usize,
    ts: u64,
    /// Which entry of the row it is.
    entry: usize,
    /// The last number given when it was delivered, and the first that is retained then.
    last: u64,
    from: u64,
    /// How many sessions there are then.
    sessions: usize,
}

/// What was seen of a process.
#[derive(Clone, Debug, Default)]
struct View {
    /// By stream: frames held.
    lens: Vec<u64>,
    delivered: usize,
    last: u64,
    clock: u64,
    /// The process.
    inc: Incarnation,
    has_whole_ledger: bool,
    /// Grows whenever it installs a snapshot.
    installed: u64,
    living: bool,
    is_heir: bool,
    epoch: Option<Epoch>,
    /// The epoch of its last report, and the lengths by row in its first report of that epoch.
    reported: Option<(Epoch, [u64; ROWS_MAX])>,
    /// The highest ballot that it promised, in which epoch.
    fence: (Epoch, u32),
}

/// All that is known of a schedule so far.
#[derive(Debug)]
pub(super) struct Checks {
    limits: Limits,
    /// How many instances were formed.
    pub(super) instances: u32,
    /// The first configuration.
    pub(super) configuration: Option<Configuration>,
    /// All configurations that any server installed.
    entered: BTreeMap<Epoch, Configuration>,
    rows: Vec<Row>,
    order: Vec<Placed>,
    pub(super) model: Model,
    /// The reference ledger's limits and backlogs after each entry.
    data_states: Vec<Data>,
    pub(super) has_archives: bool,
    /// Prefix hash by order number.
    hashes: Vec<u64>,
    views: [View; SERVERS_MAX],
    voted: [recovery::Voted; SERVERS_MAX],
    votes: paxos::Votes,
    /// The processes that have ended.
    ended: Vec<Incarnation>,
    /// By server and stream: the most frames that any process there ever held.
    most_held: [Vec<u64>; SERVERS_MAX],
    /// The largest order number answered anywhere.
    pub(super) answered: u64,
    /// Provisional answers.
    pub(super) given: Vec<Given>,
    pub(super) numbers: idempotency::Numbers,
    pub(super) turns: in_order::Turns,
    /// The requests whose users were told that they have no place, and in which words.
    without_place: BTreeMap<Key, String>,
}

impl Checks {
    pub(super) fn new(limits: Limits) -> Self {
        Self {
            limits,
            instances: 0,
            configuration: None,
            entered: BTreeMap::new(),
            rows: Vec::new(),
            order: Vec::new(),
            model: Model::new(limits),
            data_states: Vec::new(),
            has_archives: false,
            hashes: Vec::new(),
            views: Default::default(),
            voted: Default::default(),
            votes: Default::default(),
            ended: Vec::new(),
            most_held: Default::default(),
            answered: 0,
            given: Vec::new(),
            numbers: Default::default(),
            turns: Default::default(),
            without_place: BTreeMap::new(),
        }
    }

    /// Entries in the common order, those without a number included.
    pub(super) fn ordered(&self) -> usize {
        self.order.len()
    }

    /// How many configurations came after the first.
    pub(super) fn epochs(&self) -> u64 {
        (self.entered.len() as u64).saturating_sub(1)
    }

    /// Whether every living member has delivered all that any has, and no entry waits.
    pub(super) fn is_level(&self) -> bool {
        let mut living = self.views.iter().filter(|view| view.living);
        living.all(|view| view.delivered == self.order.len()) && self.rows.iter().all(|row| row.next().is_none())
    }

    /// Records that the process of this server died. Its acknowledgements stay valid.
    pub(super) fn died(&mut self, server: usize) {
        self.ended.push(self.views[server].inc);
        self.views[server] = View::default();
    }

    /// Whether a process of this server has installed a configuration and is alive.
    pub(super) fn is_living(&self, server: usize) -> bool {
        self.views[server].living
    }

    /// I1: one value per epoch; and never two instances with living members. I5: no configuration cuts off, or leaves
    /// out of its bases, what any server has delivered.
    fn install(&mut self, server: usize, configuration: &Configuration) -> Result<(), Broken> {
        if self.configuration.is_some_and(|held| held.instance != configuration.instance) {
            let living = self.views.iter().position(|view| view.living);
            hold!(
                living.is_none(),
                "I1",
                "server {} installed {configuration:?} while a member of {:?} lives (index {living:?})",
                server + 1,
                self.configuration
            );
            // The new instance has an order of its own, so the reference data begins anew.
            let inc = self.views[server].inc;
            let origin = self.model.origin;
            *self = Self { instances: self.instances, ..Self::new(self.limits) };
            self.views[server].inc = inc;
            self.model.origin = origin;
        }
        if self.configuration.is_none() {
            self.configuration = Some(*configuration);
            self.instances += 1;
        }
        self.views[server].epoch = Some(configuration.epoch);
        if let Some(held) = self.entered.get(&configuration.epoch) {
            hold!(
                held == configuration,
                "I1",
                "epoch {}: server {} installed {configuration:?}, another {held:?}",
                configuration.epoch,
                server + 1
            );
            return Ok(());
        }
        self.entered.insert(configuration.epoch, *configuration);
        self.votes.new.push(configuration.epoch);
        for configured in configuration.rows() {
            let row_index = self.row(configured.stream);
            let row = &mut self.rows[row_index];
            let placed = row.placed_frame();
            hold!(
                configured.base.get() >= placed,
                "I5",
                "epoch {} has base {} for {}, of which frame {placed} is delivered",
                configuration.epoch,
                configured.base,
                configured.stream
            );
            if !configured.open {
                hold!(row.cut.is_none(), "I1", "{} is closed twice", configured.stream);
                row.cut = Some(configured.base.get());
            }
        }
        Ok(())
    }

    /// The index of a stream in `rows`. Adds the stream if it is new.
    fn row(&mut self, id: StreamId) -> usize {
        if let Some(at) = self.rows.iter().rposition(|row| row.id == id) {
            return at;
        }
        self.rows.push(Row { id, frames: Vec::new(), entries: Vec::new(), promised: 0, placed: 0, cut: None });
        let at = self.rows.len() - 1;
        for (view, most_held) in self.views.iter_mut().zip(&mut self.most_held) {
            view.lens.resize(at + 1, 0);
            most_held.resize(at + 1, 0);
        }
        at
    }

    /// Checks a server's state and output after one of its steps.
    pub(super) fn after(
        &mut self,
        server: usize,
        replica: &Replica<Waiter>,
        output: &StepOutput,
        workload: &Workload,
    ) -> Result<(), Broken> {
        self.step(server, replica, output, workload)?;
        let is_lost = output.events.iter().any(|event| matches!(event, Event::Lost { .. }));
        let living = self.views.iter().filter(|view| view.living).count();
        let lives =
            self.configuration.is_some_and(|held| living >= held.majority() && held.instance == replica.instance());
        hold!(!is_lost || !lives, "I11", "server {} calls an instance with {living} members lost", server + 1);
        let defect = output.events.iter().find(|event| matches!(event, Event::PeerDefect { .. }));
        hold!(defect.is_none(), "defect", "server {} rejects what a peer has sent: {defect:?}", server + 1);
        self.votes(server, replica, output)
    }

    /// Checks one step by what the process is: without a configuration, a learner or an heir, or a member.
    fn step(
        &mut self,
        server: usize,
        replica: &Replica<Waiter>,
        output: &StepOutput,
        workload: &Workload,
    ) -> Result<(), Broken> {
        // A new incarnation is a new process, or one that has discarded its state.
        if self.views[server].inc != replica.sender().incarnation {
            let is_new = !self.ended.contains(&replica.sender().incarnation);
            hold!(is_new, "I11", "server {} goes on as a process that has ended", server + 1);
            let was_unused = output.events.contains(&Event::GaveUp { why: SnapshotReason::Unused });
            let is_member = self.views[server].living && !was_unused;
            hold!(!is_member, "I11", "server {} is a member and discards its state: {:?}", server + 1, output.events);
            self.views[server] = View { inc: replica.sender().incarnation, ..View::default() };
        }
        let Some(configuration) = replica.configuration() else {
            hold!(output.answers.is_empty(), "membership", "server {} answers without a configuration", server + 1);
            return Ok(());
        };
        // A snapshot makes the ledger jump: the process does not deliver the entries in between.
        let installed = replica.counters().catch_ups + replica.counters().snapshots_taken;
        let has_jumped = self.views[server].installed != installed;
        self.views[server].installed = installed;
        if has_jumped {
            self.views[server].has_whole_ledger = false;
            self.release(server);
        }
        // An heir may have voted before it installed a configuration in this step.
        self.views[server].is_heir |= replica.is_heir();
        if !replica.is_member() && !self.views[server].is_heir {
            return self.learner(server, replica, output, workload);
        }
        // An heir begins in the epoch of its journal. Any other process may have passed several epochs in one step.
        let recovered = if self.views[server].is_heir { configuration.epoch.get() } else { 0 };
        let first = self.views[server].epoch.map_or(recovered, |epoch| epoch.get() + 1);
        for epoch in first..=configuration.epoch.get() {
            match replica.kept(Epoch::new(epoch)) {
                Some(entered) => self.install(server, entered)?,
                None => hold!(has_jumped, "I1", "server {} skipped epoch {epoch}", server + 1),
            }
        }
        if !replica.is_member() {
            self.learner(server, replica, output, workload)?;
            return if replica.is_heir() { self.bases_held(server, configuration) } else { Ok(()) };
        }
        self.views[server].living = true;
        self.views[server].lens.resize(self.rows.len(), 0);
        let fence = (configuration.epoch, replica.fence());
        let before = self.views[server].fence;
        hold!(fence >= before, "I4", "the fence of server {} falls from {before:?} to {fence:?}", server + 1);
        self.views[server].fence = fence;
        self.own_frames(server, replica)?;
        self.frames_held(server, replica)?;
        self.bases_held(server, configuration)?;
        self.datagrams(server, output)?;
        self.promises_held(server, replica)?;
        self.acknowledgements(server, replica, configuration)?;
        self.follow(server, replica, output, workload)?;
        self.replies(server, output, replica.ledger().retained_from().get(), workload)?;
        self.provisional(server, replica.sender().incarnation, output, workload)
    }

    /// Checks that a learner, an heir, or a member that lacks its bases after a jump, neither answers nor acknowledges,
    /// and that its frames and deliveries match everybody else's.
    fn learner(
        &mut self,
        server: usize,
        replica: &Replica<Waiter>,
        output: &StepOutput,
        workload: &Workload,
    ) -> Result<(), Broken> {
        hold!(output.answers.is_empty(), "membership", "server {} answers as a learner", server + 1);
        let Some(configuration) = replica.configuration() else { return Ok(()) };
        if self.configuration.is_none_or(|held| held.instance != configuration.instance) {
            return Ok(());
        }
        let held = self.entered.get(&configuration.epoch);
        hold!(held == Some(configuration), "I1", "server {} follows {configuration:?}, not {held:?}", server + 1);
        if self.views[server].living {
            self.own_frames(server, replica)?;
        }
        self.views[server].epoch = Some(configuration.epoch);
        self.views[server].lens.resize(self.rows.len(), 0);
        self.frames_held(server, replica)?;
        self.datagrams(server, output)?;
        self.promises_held(server, replica)?;
        self.acknowledgements(server, replica, configuration)?;
        if replica.awaits_first_snapshot() {
            hold!(output.merged.is_empty(), "I6", "server {} delivers before its ledger is complete", server + 1);
            return Ok(());
        }
        self.follow(server, replica, output, workload)
    }

    /// Checks a step's deliveries, counting from the position of the last snapshot that the process installed.
    fn follow(
        &mut self,
        server: usize,
        replica: &Replica<Waiter>,
        output: &StepOutput,
        workload: &Workload,
    ) -> Result<(), Broken> {
        let Some(configuration) = replica.configuration() else { return Ok(()) };
        let has_changed = !self.views[server].has_whole_ledger || !output.merged.is_empty();
        if !self.views[server].has_whole_ledger {
            self.continue_from_snapshot(server, replica, output)?;
        }
        for (stream, ts) in &output.merged {
            self.delivery(server, *stream, ts.get(), configuration, workload)?;
        }
        let reported = replica.ledger().delivered();
        let seen = self.views[server].delivered;
        hold!(seen as u64 == reported, "I6", "server {} delivered {reported} entries, but reported {seen}", server + 1);
        self.drops(server, replica.ledger())?;
        self.ledger(server, replica)?;
        if has_changed {
            self.count_wait_in_run(replica);
            self.backlogs(server, replica.ledger())?;
        }
        Ok(())
    }

    /// Moves a process's view to where its ledger stood before this step's deliveries, and checks what it retains.
    fn continue_from_snapshot(
        &mut self,
        server: usize,
        replica: &Replica<Waiter>,
        output: &StepOutput,
    ) -> Result<(), Broken> {
        let restored = replica.ledger().delivered() - output.merged.len() as u64;
        let last = self.order.get(index(restored)).map_or(0, |placed| placed.last);
        let view = &mut self.views[server];
        hold!(restored >= view.delivered as u64, "I6", "server {} goes back to entry {restored}", server + 1);
        view.has_whole_ledger = true;
        view.delivered = usize::try_from(restored).unwrap_or(usize::MAX);
        // The last record is left to `ledger`, which also compares its hash.
        view.last = last.saturating_sub(1);
        for order in replica.ledger().retained_from().get()..last {
            self.retained(replica, OrderNo::new(order))?;
        }
        if self.views[server].installed > 0 && self.is_within_run(server) {
            self.model.tally.runs_split_by_snapshots += 1;
        }
        self.count_snapshot_amid_pieces(server);
        Ok(())
    }

    /// I6: all servers deliver one sequence, rising in (ts, server).
    fn delivery(
        &mut self,
        server: usize,
        stream: StreamId,
        ts: u64,
        configuration: &Configuration,
        workload: &Workload,
    ) -> Result<(), Broken> {
        let row = self.row(stream);
        let position = self.views[server].delivered;
        if let Some(placed) = self.order.get(position) {
            hold!(
                (placed.row, placed.ts) == (row, ts),
                "I6",
                "two orders: entry {} is {placed:?} of {}; server {} delivers {ts} of {stream}",
                position + 1,
                self.rows[placed.row].id,
                server + 1
            );
        } else {
            self.check_deliverable(server, row, ts, configuration)?;
            self.extend_order(row, workload)?;
        }
        self.views[server].delivered += 1;
        let Placed { row, server: owner, ts, entry, .. } = self.order[position];
        if owner == server && !self.given.is_empty() {
            let inc = self.views[server].inc;
            let key = self.rows[row].entries[entry].key;
            self.own_delivered(server, inc, &key, ts);
        }
        Ok(())
    }

    /// Checks an entry that this server is the first to deliver. It must be the smallest that is stamped anywhere,
    /// every other stream must have promised past it, and a majority must have held it.
    fn check_deliverable(
        &mut self,
        server: usize,
        row: usize,
        ts: u64,
        configuration: &Configuration,
    ) -> Result<(), Broken> {
        let next = |row: &Row| row.next().map(|entry| (entry.ts, row.id.server.index()));
        let smallest = self.rows.iter().filter_map(next).min();
        let head = next(&self.rows[row]);
        let stream = self.rows[row].id;
        hold!(
            head.is_some_and(|(head_ts, _)| head_ts == ts),
            "I6",
            "server {} delivers {ts} of {stream}; next in that is {head:?}",
            server + 1
        );
        hold!(
            head == smallest,
            "I6",
            "server {} delivers {head:?} of {stream} before {smallest:?}, which is stamped and smaller",
            server + 1
        );
        let owner = stream.server.index();
        let before = self.order.last().map(|last| (last.ts, last.server));
        hold!(before < Some((ts, owner)), "I6", "server {} delivers {ts} of {stream} after {before:?}", server + 1);
        for peer in configuration.rows().iter().filter(|peer| peer.open && peer.stream.server.index() != server) {
            let other = self.row(peer.stream);
            let promised = self.rows[other].promised.max(peer.ts0.get());
            hold!(
                promised >= ts,
                "R-DELIVER",
                "server {} delivers {ts}; {} has promised {promised}",
                server + 1,
                peer.stream
            );
        }
        let entry = &self.rows[row].entries[self.rows[row].placed];
        let frame = entry.frame;
        let holders =
            self.most_held.iter().filter(|most_held| most_held.get(row).is_some_and(|held| *held >= frame)).count();
        let servers = configuration.servers();
        hold!(holders * 2 > servers, "I5", "frame {frame} of {stream}: delivered, held by {holders} of {servers}");
        Ok(())
    }

    /// Appends the next entry of a row to the common order, and delivers it to the reference ledger.
    fn extend_order(&mut self, row: usize, workload: &Workload) -> Result<(), Broken> {
        self.join_pieces(row)?;
        let entry = &self.rows[row].entries[self.rows[row].placed];
        let ts = entry.ts;
        let owner = self.rows[row].id.server.index();
        entry.check_origin(workload)?;
        let last = self.model.last();
        // The entry has only the low bits of the number that it names (R-ONCE). The last number gives the rest.
        self.model.expect(entry.since.map(|since| last.saturating_sub(since.behind(OrderNo::new(last)))));
        let outcome = self.model.deliver(ts, entry.key, &entry.body, entry.leaves);
        if matches!(outcome, Expected::Numbered(_) | Expected::Repeated(_)) {
            self.turns.check(&entry.key)?;
        }
        if let Expected::Numbered(order) = outcome {
            self.stays_without_place(&entry.key)?;
            self.numbers.check(order, entry.body.tx, workload)?;
            let floor = workload.sent(&entry.key, &entry.body).map(|attempt| attempt.floor);
            hold!(
                floor.is_some_and(|floor| order > floor),
                "real time",
                "{:?} got number {order}, was sent after {floor:?} had been answered",
                entry.key
            );
        }
        let entry = self.rows[row].placed;
        let last = self.model.last();
        let from = self.model.retained_from();
        self.order.push(Placed { row, server: owner, ts, entry, last, from, sessions: self.model.sessions() });
        self.data_states.push(self.model.data.clone());
        self.rows[row].placed += 1;
        Ok(())
    }

    /// The prefix hash of the first server that came to `order`.
    fn hash(&self, order: u64) -> Option<u64> {
        self.hashes.get(index(order.checked_sub(self.model.origin)?)).copied()
    }

    /// I7: at equal N the ledgers are equal, record by record and by their hash.
    fn ledger(&mut self, server: usize, replica: &Replica<Waiter>) -> Result<(), Broken> {
        let delivered = self.views[server].delivered;
        let before = self.views[server].last.max(self.model.origin);
        let ledger = replica.ledger();
        let last = ledger.last_order().get();
        let expected = delivered.checked_sub(1).map_or(self.model.origin, |at| self.order[at].last);
        hold!(last == expected, "I7", "server {} gave {last} of {expected} numbers to {delivered} entries", server + 1);
        let from = ledger.retained_from().get();
        let expected = delivered.checked_sub(1).map_or(self.model.origin + 1, |at| self.order[at].from);
        hold!(from == expected, "I7", "server {} retains from {from}, not {expected}, of {last}", server + 1);
        for order in before + 1..=last {
            let number = OrderNo::new(order);
            let hash = ledger.hash_at(number).unwrap_or_default();
            match self.hash(order) {
                Some(known) => hold!(known == hash, "I7", "hash {hash:x} of server {} at {order}", server + 1),
                None => self.hashes.push(hash),
            }
            self.retained(replica, number)?;
        }
        let held = ledger.sessions_len();
        let expected = delivered.checked_sub(1).map_or(0, |at| self.order[at].sessions);
        hold!(held == expected, "I7", "server {} has {held} sessions, not {expected}", server + 1);
        self.views[server].last = last;
        Ok(())
    }

    /// Checks the record of a number with its data, if the server retains it.
    fn retained(&self, replica: &Replica<Waiter>, order: OrderNo) -> Result<(), Broken> {
        let Some(record) = replica.ledger().record(order) else { return Ok(()) };
        let parts: Vec<(u32, u64)> = record.parts().map(|part| (part.id.get(), part.seq.get())).collect();
        self.record(order.get(), record.ts().get(), record.tx(), &parts)?;
        self.record_data(order, record.sender(), record.data())
    }

    /// Checks a server's record against the reference ledger.
    pub(super) fn record(&self, order: u64, ts: u64, tx: TxId, parts: &[(u32, u64)]) -> Result<(), Broken> {
        let Some(known) = self.model.record(order) else {
            return Err(Broken { rule: "I7", what: format!("number {order} was never given") });
        };
        let same_parts = parts.len() == known.seqs.len()
            && parts
                .iter()
                .zip(known.body.participants.iter().zip(&known.seqs))
                .all(|(reported, (id, seq))| *reported == (*id, *seq));
        hold!(
            known.ts == ts && known.body.tx == tx && same_parts,
            "I7",
            "number {order} is reported as {tx} at {ts} with {parts:?}; it is {known:?}"
        );
        Ok(())
    }
}

/// Converts a number counted from 1 to an index. For 0, that index is beyond every list.
fn index(number: u64) -> usize {
    usize::try_from(number).unwrap_or(usize::MAX).wrapping_sub(1)
}

/// The indices of the servers that a datagram goes to.
#[cfg(test)]
pub(super) fn receivers(to: ordain_protocol::replica::To, from: usize, servers: usize) -> impl Iterator<Item = usize> {
    (0..servers).filter(move |index| to.one().map_or(*index != from, |one| one.index() == *index))
}
