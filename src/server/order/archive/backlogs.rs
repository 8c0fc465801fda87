//! Orders the commands by which archives relieve the backlogs (R-ARCHIVED).
//!
//! **Why every server does.** No server is special, and a command that comes second does nothing.
//! **Why only on first use.** The archive's format keeps older builds out, so it waits for the first cursor.
//!
//! **Terms.** `first`, `last`, `from` and `synced` are order numbers. `seen` and `changed_at` count delivered entries.

use ordain_archive::rules::reports::{Access, Reliance};
use ordain_os::simulated::Fix;
use ordain_protocol::ledger::InArchive;
use ordain_protocol::mutations::RemovedRule;
use ordain_protocol::replica::Now;
use ordain_types::{OrderNo, Span, Timestamp};
use ordain_wire::archive::Health;
use ordain_wire::command::Declined;

use super::backfill;
use crate::order::Order;

/// How often a server asks to drop cursors while the archives are full.
const FULL_EVERY: Span = Span::millis(250);

impl Order {
    pub(super) fn relieve_backlogs(&mut self, now: Now) {
        self.archive.is_sync_awaited = false;
        if !self.may_number() || self.replica.ledger().backlogs().len() == 0 || self.replica.is_catching_up() {
            return;
        }
        // If it is declined, the next poll asks again.
        _ = self.prepare_for_cursors(now);
        self.replica.tick(now);
        self.replica.vouch_for_voters(now, |service| self.out.relays.has_steady_responder(service, now.local));
        self.note_full_archives(now);
        // R-HELD: the entries from before a change of members must drain first.
        if self.archive.peers.is_settled() {
            self.free_archived(now);
        }
    }

    /// R-DROP: lets the ledger drop cursors while a majority of the archives stores nothing.
    fn note_full_archives(&mut self, now: Now) {
        let peers = &self.archive.peers;
        // Only a server whose own archive is full says so, and only if a majority can be read but no majority works.
        if now.local >= self.archive.full_noted_at.plus(FULL_EVERY)
            && self.archive_health(now.local) == Health::Full
            && !peers.is_majority(|report| report.health == Health::Working)
            && peers.is_majority(|report| report.health.is_readable())
            && self.replica.ledger().may_drop_from_archive()
        {
            self.archive.full_noted_at = now.local;
            self.replica.note_archives(now, Health::Full);
        }
    }

    /// Frees each filling backlog that a majority has archived. For the others, this archive does its part.
    fn free_archived(&mut self, now: Now) {
        let Some(feed) = &mut self.out.feed else { return };
        let replica = &mut self.replica;
        let archive = &mut *self.archive;
        let own = &archive.status;
        let mut archives_needed = archive.peers.majority();
        if replica.mutation().is(RemovedRule::TrustOneArchive) {
            archives_needed = 1;
        }
        // The first backlog that no majority has archived, and whose beginning this archive lacks.
        let mut to_backfill = None;
        for index in 0.. {
            let backlog = match replica.ledger().filling(index) {
                Some(Some(filling)) => filling,
                // This backlog needs no relief, or can get none from the archives.
                Some(None) => continue,
                // There are no more backlogs.
                None => break,
            };
            let reliance =
                Reliance { first: backlog.first, backlog: Some(backfill::code(backlog.of)), seen: backlog.changed_at };
            if let Some(last) = archive.peers.synced(reliance, archives_needed) {
                let is_in_flight = replica.note_archived(now, backlog.of, last);
                if is_in_flight {
                    continue;
                }
            } else if backlog.first < own.from && to_backfill.is_none() {
                // This archive lacks the backlog's beginning too, so that is backfilled from the ledger.
                to_backfill = Some(backlog);
            }
            // This archive can be one of the majority only if it has the backlog's beginning, or is about to get it.
            let can_join_majority = own.from <= backlog.first || to_backfill == Some(backlog);
            if !can_join_majority {
                continue;
            }
            // Sync early if what this archive has synced so far cannot free anything.
            let knows_latest_cursors = own.seen >= backlog.changed_at;
            let has_synced_enough = knows_latest_cursors && replica.ledger().frees(backlog.of, own.synced);
            if !has_synced_enough {
                archive.is_sync_awaited = true;
            }
        }
        archive.backfill.poll(to_backfill, own, replica.ledger(), &mut feed.link);
    }

    /// Puts in force what cursors need. A change that came first would follow the old rules.
    ///
    /// # Errors
    /// [`Declined::NotNow`] until that is done. With a member of an older release, nothing is to be done.
    pub(in crate::order) fn prepare_for_cursors(&mut self, now: Now) -> Result<(), Declined> {
        let replica = &mut self.replica;
        let peers = &self.archive.peers;
        // A peer's envelopes tell of its archive before any report does.
        let mut has_peer_archive = peers.is_any_on() || self.readers.cache().access() == Access::NotHere;
        if Fix::HeedWordForCursors.is_undone() {
            has_peer_archive = peers.is_any_on();
        }
        let is_wanted = self.out.feed.is_some() || has_peer_archive || replica.is_founded_with_archive_format();
        if !replica.ledger().has_archive_format() {
            if !is_wanted {
                return Ok(());
            }
            return match replica.require_archive_format(now) {
                Err(Declined::NotNow) => Err(Declined::NotNow),
                // Waiting helps with no other refusal.
                Ok(()) | Err(_) => Ok(()),
            };
        }
        // The ledger must first agree with a majority of the servers on whether there are archives.
        let is_archiving = replica.ledger().is_archiving();
        let news = if is_archiving && peers.is_majority(|report| report.health == Health::Off) {
            Health::Off
        } else if !is_archiving && peers.is_majority(|report| report.health.is_readable()) {
            Health::Working
        } else {
            return Ok(());
        };
        replica.note_archives(now, news);
        Err(Declined::NotNow)
    }

    /// What the archives say about a transaction that a client's change leads up to.
    pub(in crate::order) fn in_archive(&self, order: OrderNo, ts: Timestamp) -> InArchive {
        let peers = &self.archive.peers;
        InArchive { ts, through: peers.synced(Reliance { first: order, backlog: None, seen: 0 }, peers.majority()) }
    }

    /// Whether a cursor that cannot begin at this archived transaction now may be able to in a moment.
    pub(in crate::order) fn awaits_archives(&self, order: OrderNo) -> bool {
        self.replica.ledger().is_archiving() && self.archive.peers.may_soon_have(order)
    }
}
