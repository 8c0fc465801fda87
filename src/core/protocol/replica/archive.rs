//! What a server's archive needs of its replica: commands that free backlogs (R-ARCHIVED), and the ticks and signs of
//! life by which cursors time out (R-DROP).
//!
//! **Not here**: what the archives decide (`archive::rules`), and when each of these is due (`server::order::archive`).

use ordain_types::{NodeId, OrderNo, Refusal, ServerId, Span, mutate};
use ordain_wire::StateFlags;
use ordain_wire::archive::Health;

use crate::interface::io::Now;
use crate::ledger::Command;
use crate::log::stream::Stream;
use crate::mutations::Mutation;
use crate::replica::Replica;

/// How long service time may stand still while a rule waits. Each further server waits [`TICK_STAGGER`] longer.
const TICK_AFTER: Span = Span::millis(200);
const TICK_STAGGER: Span = Span::millis(50);

impl<W: Copy> Replica<W> {
    /// Whether limits of data are in force, which the archive's commands need. If none are, it appends the first.
    fn poll_data_limits(&mut self, now: Now) -> bool {
        self.begin_data(now);
        self.ledger.data_limits().is_some()
    }

    /// R-GONE: tells the peers, with each datagram, whether this server has an archive or the report of one.
    pub const fn set_knows_archive(&mut self, knows: bool) {
        self.commands.knows_archive = knows;
    }

    /// Whether a peer has last said that it has an archive, or the report of one. `None` if it was not heard.
    #[must_use]
    pub fn knows_archive(&self, peer: ServerId) -> Option<bool> {
        let last = self.state.announcements.of(peer);
        (!last.is_missing()).then(|| last.flags.has(StateFlags::ARCHIVE))
    }

    /// R-HELD: whether all entries are delivered by which this server, or a former member, has freed backlogs.
    pub fn has_delivered_freeing(&mut self) -> bool {
        let mut closed = self.streams.live().iter().filter(|stream| stream.final_cut().is_some());
        closed.all(Stream::is_delivered) && !self.is_freeing()
    }

    /// Whether the ledger has come past all that a predecessor of this process has delivered.
    #[must_use]
    pub fn is_past_predecessor(&self) -> bool {
        // R-CHOOSE: a stream's `ts0` is at or above every entry that was decided before the stream opened.
        self.streams.own().is_some_and(|own| self.ledger.time() > own.snapshot_row().ts0)
    }

    /// Whether a sequence may have begun again, so that an archive can hold one of its numbers twice.
    #[must_use]
    pub fn may_renumber(&self) -> bool {
        // Only such a refusal makes ids expire. A restore from an archive does not count refusals.
        let refusals = self.ledger.counters().refused[usize::from(Refusal::ParticipantsFull.code()) - 1];
        let may_have_run_short = refusals > 0 || !self.ledger.ancestry().cuts().is_empty();
        (self.settings.participant_ttl.is_some() && may_have_run_short) || self.counters.ids_forgotten > 0
    }

    /// The rule that a test has removed, if any.
    #[must_use]
    pub const fn mutation(&self) -> Mutation {
        self.settings.mutation()
    }

    /// Backpressure: new requests of these senders are refused as `overloaded`.
    pub const fn wait_for_archives(&mut self, who: super::WhoWaits) {
        self.commands.waits_for_archives = who;
    }

    /// R-LIMITS: while this holds, this server puts no limit of data in force that would drop records.
    pub const fn set_archive_starting(&mut self, is_starting: bool) {
        self.commands.is_archive_starting = is_starting;
    }

    /// Puts the health of a majority of the archives into the order. Returns whether that command is in flight.
    pub fn note_archives(&mut self, now: Now, health: Health) -> bool {
        self.poll_data_limits(now) && self.append_command(now, Command::Archives(health))
    }

    /// R-ARCHIVED: frees a backlog up to an order number, if that is worth a command. Returns whether one is in flight.
    pub fn note_archived(&mut self, now: Now, participant: Option<NodeId>, last: OrderNo) -> bool {
        let Some(archived) = self.ledger.archived(participant, last) else { return false };
        self.append_command(now, Command::Archived(archived))
    }

    /// R-DROP: appends an entry without effect if the order is idle while a cursor's timeout runs. Such timeouts count
    /// service time, which advances only with the timestamps of delivered entries. Returns whether it has appended an
    /// entry.
    pub fn tick(&mut self, now: Now) -> bool {
        // Servers wait longer the higher their index is, so that the first one's tick usually spares the others theirs.
        let rank = u64::from(self.settings.me.byte());
        let idle = Span::new(TICK_AFTER.get() + rank * TICK_STAGGER.get());
        // The present time on the scale of timestamps. That is usually the clock. But timestamps that are far ahead of
        // the clock advance from where they are, at half its speed (R-PACE).
        let timestamp_now = self.half_speed.at_least(now.clock, now.local);
        if !self.ledger.needs_tick(timestamp_now, idle) {
            return false;
        }
        self.append_barrier(now)
    }

    /// R-DROP-VOTER: gives a sign of life for a service whose votes are full, if a replica of it `listens` here.
    pub fn report_live_services(&mut self, now: Now, listens: impl Fn(NodeId) -> bool) {
        if !self.ledger.are_votes_filling_up() {
            return;
        }
        mutate!(NoSignOfLife in self.settings.mutation() => return);
        let service = self.ledger.awaiting_sign_of_life().find(|service| listens(*service));
        if let Some(service) = service {
            self.append_command(now, Command::Listens(service));
        }
    }
}
