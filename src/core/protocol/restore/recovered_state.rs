//! R-CUT: what is left of an instance, and how much of it a successor may keep.
//!
//! **Why one journal yields only what it shows as delivered.** It may lack an earlier entry of another stream, so its
//! later entries could get other numbers than their clients were told.
//! **Why the last journals of a majority yield all.** They are the reports of an epoch change that closes every stream
//! (R-CHOOSE): each decided frame is in one of them, and so is a configuration that may have been decided.
//!
//! A damaged journal counts from its newest whole checkpoint to the next damage. The journal of a cluster of one is
//! always delivered to its end.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use ordain_types::{FrameNo, Instance, LocalTime, OrderNo, ServerId, ServerSet, Span, StreamId, Timestamp};
use ordain_wire::data::cursor::CursorId;
use ordain_wire::frame::{Entries, EntryView, IdShare, Since};
use ordain_wire::history::Ancestry;
use ordain_wire::peer::SETTINGS_MAX;
use ordain_wire::snapshot::{Row, rows};
use ordain_wire::transaction::TransactionView;
use ordain_wire::{PAYLOAD_MAX, PAYLOAD_MIN, body_max};
use thiserror::Error;

use crate::configuration::Configuration;
use crate::failure_detector::timeout;
use crate::interface::counters::Counters;
use crate::interface::settings::{Differs, Insurance, Redundancy, Settings};
use crate::journal::record::Record;
use crate::ledger::data::roster::Roster;
use crate::ledger::{Format, Ledger, Limits, SnapshotLoader};
use crate::replica::Replica;
use crate::replica::recovery::{RecoveryError, Silent};
use crate::requests::barriers::Barriers;
use crate::requests::control;

/// A ledger grows to the limits of what it loads.
const LEAST: Limits = Limits {
    retain_entries: 1,
    retain_parts: 64,
    sessions: 1,
    sessions_per_key: 1,
    session_ttl: Span::secs(1),
    participants: 1,
};

/// Passes a journal's records to a visitor. A generic would compile the replay into the commands, unoptimised.
type Read<'a> = dyn FnMut(&mut dyn FnMut(Record<'_>) -> bool) + 'a;

/// Where an entry lies in the merge of the streams.
type Position = (Timestamp, ServerId);

/// What one journal says about the entries that it has not delivered.
#[derive(Debug)]
struct Report {
    /// Its server, if the journal is whole and holds that server's vote.
    voter: Option<ServerId>,
    installed: Configuration,
    accepted: Option<(u32, Configuration)>,
    /// The streams that are not delivered to their end, and that end if they are closed.
    streams: BTreeMap<StreamId, Option<FrameNo>>,
    /// The largest timestamp of any entry that it holds or has delivered.
    max_ts: Timestamp,
}

impl Report {
    /// Whether this journal shows that a frame lies past its stream's cut, or that the stream is delivered to its end.
    fn rules_out(&self, stream: StreamId, frame: FrameNo) -> bool {
        match self.streams.get(&stream) {
            Some(cut) => cut.is_some_and(|cut| frame > cut),
            // R-FINISHED: a server forgets a stream of an epoch that it has reached only once it has delivered it all.
            None => stream.opened <= self.installed.epoch,
        }
    }
}

/// Why two sources cannot be of one order.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
pub enum Mismatch {
    /// They name these instances.
    #[error("the two sources belong to different instances, {0} and {1}")]
    Instances(Instance, Instance),
    /// Their hashes of the order differ.
    #[error(
        "the two sources disagree at or before order number {0}, so the cluster was rolled back after the older source \
         was written"
    )]
    Histories(OrderNo),
}

/// The furthest ledger among some journals and backups, and what the journals hold beyond it.
#[derive(Debug)]
pub struct RecoveredState {
    instance: Instance,
    servers: usize,
    ledger: Ledger,
    /// The ledger's last entry, if it is from a journal.
    delivered: Option<Position>,
    reports: Vec<Report>,
    frames: BTreeMap<(StreamId, FrameNo), Vec<u8>>,
    /// Once an archive has continued the ledger: the last number when its registrations were known.
    registrations_as_of: Option<OrderNo>,
    /// The order has ended with this ledger for a move, whose cursor has since been removed.
    has_moved: bool,
}

impl RecoveredState {
    /// What a backup holds.
    #[must_use]
    pub fn of_ledger(instance: Instance, servers: usize, ledger: Ledger) -> Self {
        Self {
            instance,
            servers,
            ledger,
            delivered: None,
            reports: Vec::new(),
            frames: BTreeMap::new(),
            registrations_as_of: None,
            has_moved: false,
        }
    }

    /// Replays the journal of `server`, as [`Replica::recover`] does. `seed` lays out the hash tables.
    pub fn of_journal(
        server: ServerId,
        seed: u64,
        read: &mut Read<'_>,
        has_memory: &mut dyn FnMut(usize) -> bool,
    ) -> Result<Self, RecoveryError> {
        // A replica is built for one size of cluster, so that is read first.
        let servers = cluster_size(server, read).ok_or(RecoveryError::Invalid("a checkpoint"))?;
        let mut replica = offline(server, servers, seed);
        let max_ts = replica.recover(LocalTime::default(), read, has_memory)?.max_ts;
        let installed = *replica.configuration().ok_or(RecoveryError::Invalid("the configuration"))?;
        let report = Report {
            voter: replica.is_heir().then_some(server),
            installed,
            accepted: replica.state.change.acceptor_state().accepted.map(|(ballot, value)| (ballot, *value)),
            streams: replica.streams().iter().map(|stream| (stream.id, stream.final_cut())).collect(),
            max_ts,
        };
        let frames = undelivered_frames(&replica);
        let delivered = Some(replica.streams.last_delivered());
        let reports = [report].into();
        let bare = Self::of_ledger(installed.instance, installed.servers(), replica.ledger);
        let recovered = Self { delivered, reports, frames, ..bare };
        // All that the only server has written down is decided.
        Ok(if recovered.servers == 1 { recovered.deliver_all() } else { recovered })
    }

    /// Continues with the next transaction from an archive. Returns false if it does not follow. What journals hold
    /// beyond the ledger is then given up.
    pub fn replay(&mut self, next: &TransactionView<'_>) -> bool {
        self.leave_journals();
        self.ledger.replay(next)
    }

    /// Takes the registrations that an archive has recorded after the ledger's last number.
    pub fn adopt(&mut self, roster: &Roster) {
        self.leave_journals();
        self.ledger.adopt(roster);
        self.registrations_as_of = Some(roster.last);
    }

    /// Drops what the journals hold beyond the ledger, since an archive continues it. Later calls do nothing.
    fn leave_journals(&mut self) {
        if self.registrations_as_of.is_none() {
            self.registrations_as_of = Some(self.ledger.last_order());
            self.ledger.settle_backlogs();
            self.delivered = None;
            self.reports.clear();
            self.frames.clear();
        }
    }

    /// The last number when the registrations were known, if an archive has continued the ledger from there.
    #[must_use]
    pub const fn registrations_as_of(&self) -> Option<OrderNo> {
        self.registrations_as_of
    }

    /// Makes this what is left of a descendant with that ancestry. Its whole order must be the descendant's too.
    pub fn pass_to(&mut self, descendant: Instance, servers: usize, ancestry: &Ancestry) {
        self.instance = descendant;
        self.servers = servers;
        self.ledger.adopt_ancestry(ancestry);
    }

    /// Gives up the entries that would have followed, so that the backlogs are those that a successor begins with.
    pub fn settle_backlogs(&mut self) {
        self.ledger.settle_backlogs();
    }

    /// Removes a cursor, if it exists. The backlogs must be settled.
    pub fn remove_cursor(&mut self, id: CursorId) {
        self.ledger.remove_cursor(id);
    }

    /// R-MOVE: removes the cursor of a move, which would keep a successor from ordering. The backlogs must be settled.
    pub fn end_move(&mut self) {
        self.has_moved = self.is_moved();
        self.ledger.remove_cursor(CursorId::MOVING);
    }

    /// Whether the order has ended with this ledger, given that nobody has called the move off afterwards.
    #[must_use]
    pub const fn is_moved(&self) -> bool {
        // An archive that continues the ledger shows that the move was called off.
        self.has_moved || (self.ledger.is_moving() && self.registrations_as_of.is_none())
    }

    /// Notes that these journals have lost their ends, so they count towards no majority.
    pub fn distrust(&mut self) {
        for report in &mut self.reports {
            report.voter = None;
        }
    }

    /// The instance that this is left of.
    #[must_use]
    pub fn instance(&self) -> Instance {
        self.instance
    }

    /// How many servers that had.
    #[must_use]
    pub fn servers(&self) -> usize {
        self.servers
    }

    /// All that is known to be decided.
    #[must_use]
    pub fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    pub(super) fn into_ledger(self) -> Ledger {
        self.ledger
    }

    /// Whether this has delivered more than `other`. Of equals, a journal goes before a backup.
    #[must_use]
    pub fn is_ahead_of(&self, other: &Self) -> bool {
        (self.ledger.delivered(), self.delivered) > (other.ledger.delivered(), other.delivered)
    }

    /// Whether the two have different transactions under one number.
    #[must_use]
    pub fn contradicts(&self, other: &Self) -> bool {
        let (ahead, behind) = if other.is_ahead_of(self) { (other, self) } else { (self, other) };
        let last = behind.ledger.last_order();
        if last > ahead.ledger.last_order() {
            // In one order, more entries never have fewer numbers.
            return true;
        }
        let last_transaction = |ledger: &Ledger| ledger.record(last).map(|record| (record.ts(), record.tx()));
        if let Some(in_ahead) = last_transaction(&ahead.ledger)
            && let Some(in_behind) = last_transaction(&behind.ledger)
            && in_ahead != in_behind
        {
            return true;
        }
        ahead.ledger.hash_at(last).is_some_and(|hash| hash != behind.ledger.hash())
    }

    /// What both hold together.
    pub fn merge(self, other: Self) -> Result<Self, Mismatch> {
        if self.instance != other.instance {
            return Err(Mismatch::Instances(self.instance, other.instance));
        }
        if self.contradicts(&other) {
            return Err(Mismatch::Histories(self.ledger.last_order().min(other.ledger.last_order())));
        }
        let (mut ahead, behind) = if other.is_ahead_of(&self) { (other, self) } else { (self, other) };
        ahead.reports.extend(behind.reports);
        ahead.frames.extend(behind.frames);
        Ok(ahead)
    }

    /// The reports of the latest epoch.
    fn latest(&self) -> impl Iterator<Item = &Report> {
        let epoch = self.reports.iter().map(|report| report.installed.epoch).max();
        self.reports.iter().filter(move |report| Some(report.installed.epoch) == epoch)
    }

    /// The members of the latest epoch whose journals are here, and count as their votes.
    #[must_use]
    pub fn voters(&self) -> ServerSet {
        if self.delivered.is_none() {
            // The ledger is from a backup or an archive, so it is not known where the streams go on.
            return ServerSet::EMPTY;
        }
        // A journal has a `voter` only if it is whole, and holds the frames that its epoch began with (the bases). At
        // least one such journal must be of the latest epoch.
        let Some(latest) = self.latest().find(|report| report.voter.is_some()) else { return ServerSet::EMPTY };
        // A journal of an earlier epoch counts too, unless its member has been replaced since.
        let voter = |report: &Report| {
            let server = report.voter?;
            (report.installed.incarnation(server) == latest.installed.incarnation(server)).then_some(server)
        };
        self.reports.iter().filter_map(voter).collect()
    }

    /// Whether every answered transaction is here, given that no journal is an old copy. If another source has
    /// delivered an entry that none of the voters holds, some of their journals are such copies.
    #[must_use]
    pub fn has_majority(&self) -> bool {
        let holds_last = |report: &Report| report.voter.is_some() && report.max_ts >= self.ledger.time();
        self.voters().len() >= ordain_types::majority_of(self.servers) && self.reports.iter().any(holds_last)
    }

    /// How many transactions the journals hold without a number.
    #[must_use]
    pub fn undecided(&self) -> usize {
        let entries =
            self.undelivered().into_values().filter_map(|(frame, offset)| Entries::from(frame, offset).next());
        let new = entries.filter(|entry| !entry.participants.is_empty() && self.ledger.by_tx(entry.tx).is_none());
        new.map(|entry| entry.tx.bytes()).collect::<BTreeSet<_>>().len()
    }

    /// Whether a frame lies past the end of its stream, or in one that is delivered to its end.
    fn is_over(&self, stream: StreamId, frame: FrameNo) -> bool {
        // R-CHOOSE: the accepted value with the highest ballot may have been decided, so its cuts hold.
        let accepted = self.latest().filter_map(|report| report.accepted.as_ref()).max_by_key(|(ballot, _)| *ballot);
        let cuts_frame =
            |next: &Configuration| next.rows().iter().any(|row| row.stream == stream && !row.open && frame > row.base);
        accepted.is_some_and(|(_, next)| cuts_frame(next))
            || self.reports.iter().any(|report| report.rules_out(stream, frame))
    }

    /// The frame and the offset of each entry that follows the ledger.
    fn undelivered(&self) -> BTreeMap<Position, (&[u8], usize)> {
        let last_delivered = self.delivered.unwrap_or((self.ledger.time(), ServerId::default()));
        let mut found = BTreeMap::new();
        for (&(stream, number), frame) in &self.frames {
            if self.is_over(stream, number) {
                continue;
            }
            let mut entries = Entries::of(frame);
            loop {
                let offset = frame.len() - entries.rest().len();
                let Some(entry) = entries.next() else { break };
                let position = (entry.ts, stream.server);
                if position > last_delivered {
                    found.insert(position, (frame.as_slice(), offset));
                }
            }
        }
        found
    }

    /// Numbers all that the journals hold. They must be the last ones of a majority.
    #[must_use]
    pub fn deliver_all(mut self) -> Self {
        // No reader waits for a barrier here, and nothing is counted.
        let mut barriers = Barriers::default();
        let mut counters = Counters::default();
        let mut last = self.delivered;
        // The entries borrow `self`, so the ledger is taken out while they are delivered.
        let mut ledger = core::mem::replace(&mut self.ledger, Ledger::seeded(LEAST, 0));
        for (position, (frame, offset)) in self.undelivered() {
            let Some((entry, data)) = Entries::from(frame, offset).next_with_data() else { continue };
            // R-ONCE: the ledger needs the entry's retry token, if it has one, before the entry itself.
            let retry_token = Since::at(frame, offset);
            ledger.expect(retry_token);
            // An entry without participants is a control entry, and no transaction.
            if entry.participants.is_empty() {
                // This outbox sends nothing, and grants every request for memory.
                let mut outbox = Silent(|_bytes: usize| true);
                control::deliver::<()>(&mut ledger, &mut barriers, &mut counters, &entry, data, &mut outbox);
            } else if EntryView::is_continuation_at(frame, offset) {
                let (_, server) = position;
                ledger.deliver_continuation(server, &entry, data, Format::of(frame));
            } else {
                ledger.deliver_run(&entry, data, None, Format::of(frame));
            }
            last = Some(position);
        }
        Self { ledger, delivered: last, ..self }
    }
}

/// The size of the cluster, by the first record of a checkpoint.
fn servers_in(head: &[u8]) -> Option<usize> {
    // The record has a count, that many incarnations of 8 bytes, and then rows, of which the configuration is first.
    let (incarnation_count, rest) = head.split_first()?;
    let after_incarnations = rest.get(8 * usize::from(*incarnation_count)..)?;
    match rows(after_incarnations).next()? {
        Ok(Row::Configuration(body)) => Some(body.incs.len()),
        _ => None,
    }
}

/// A replica that only replays. No setting decides an outcome (R-LIMITS), and its memory grows as needed.
fn offline(me: ServerId, servers: usize, seed: u64) -> Replica<()> {
    Replica::new(Settings {
        me,
        servers,
        seed,
        table_seed: seed,
        body_max: body_max(PAYLOAD_MIN),
        beat: Span::secs(1),
        delays: timeout::Limits::DEFAULT,
        ack_delay: Span::default(),
        redundancy: Redundancy::Off,
        insurance: Insurance::Off,
        provisional_max: 0,
        eps: Span::default(),
        max_ahead: Span::default(),
        min_gap: Span::default(),
        inflight: 64,
        frames: servers * 4 * PAYLOAD_MAX,
        limits: LEAST,
        id_share: IdShare::ALL,
        participant_ttl: None,
        flow: Default::default(),
        terms: Default::default(),
        differ: [Differs::Never; SETTINGS_MAX],
        remembered: Instance::NONE,
        mutation: Default::default(),
    })
}

/// A copy of each frame that the replica holds and has not wholly delivered.
fn undelivered_frames(replica: &Replica<()>) -> BTreeMap<(StreamId, FrameNo), Vec<u8>> {
    let mut frames = BTreeMap::new();
    for stream in replica.streams() {
        for number in (stream.head_frame().get()..=stream.len().get()).map(FrameNo::new) {
            if let Some(bytes) = stream.store.bytes(number) {
                frames.insert((stream.id, number), bytes.to_vec());
            }
        }
    }
    frames
}

/// The number of servers that a journal's first record states, if `server` is among them.
fn cluster_size(server: ServerId, read: &mut Read<'_>) -> Option<usize> {
    let mut servers = None;
    read(&mut |head| {
        servers = servers_in(head.body).filter(|servers| server.index() < *servers);
        // Read no further record.
        false
    });
    servers
}

/// Builds a ledger from the rows of a backup: its limits, then a snapshot.
#[derive(Debug)]
pub struct LedgerLoader {
    ledger: Ledger,
    /// There is none before the limits.
    snapshot: Option<SnapshotLoader>,
}

impl LedgerLoader {
    const INVALID: RecoveryError = RecoveryError::Invalid("a row of the ledger");

    /// `seed` lays out the hash tables.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self { ledger: Ledger::seeded(LEAST, seed), snapshot: None }
    }

    /// Applies the next rows.
    pub fn load(&mut self, encoded: &[u8], has_memory: &mut dyn FnMut(usize) -> bool) -> Result<(), RecoveryError> {
        for row in rows(encoded) {
            let row = row.map_err(|_| Self::INVALID)?;
            let bytes = self.ledger.growth_for(&row);
            if bytes > 0 && !has_memory(bytes) {
                return Err(RecoveryError::NoMemory { bytes });
            }
            // The first row must have the limits, which prepare the ledger for the others.
            match (&mut self.snapshot, &row) {
                (Some(snapshot), row) => snapshot.row(&mut self.ledger, row).map_err(|_| Self::INVALID)?,
                (None, Row::Limits(limits)) => {
                    if !self.ledger.prepare(limits) {
                        return Err(Self::INVALID);
                    }
                    self.snapshot = Some(SnapshotLoader::new());
                }
                (None, _) => return Err(Self::INVALID),
            }
        }
        Ok(())
    }

    /// The ledger, if the rows add up.
    pub fn finish(mut self) -> Result<Ledger, RecoveryError> {
        const INCOMPLETE: RecoveryError = RecoveryError::Invalid("the ledger's total");
        let mut snapshot = self.snapshot.ok_or(INCOMPLETE)?;
        snapshot.finish(&mut self.ledger).map_err(|_| INCOMPLETE)?;
        Ok(self.ledger)
    }
}
