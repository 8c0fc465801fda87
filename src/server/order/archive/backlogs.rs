//! Orders the commands by which archives relieve the backlogs (R-ARCHIVED).
//!
//! **Why every server does.** No server is special, and a command that comes second does nothing.
//! **Why only on first use.** The archive's format keeps older builds out, so it waits for the first cursor.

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
    /// Returns whether a backlog waits for this server's archive to sync.
    pub(super) fn relieve_backlogs(&mut self, now: Now) -> bool {
        if self.replica.ledger().backlogs().len() == 0 || self.replica.is_catching_up() {
            return false;
        }
        let _asked_again_in_the_next_poll = self.prepare_for_cursors(now);
        let (replica, archive) = (&mut self.replica, &mut self.archive);
        replica.tick(now);
        let is_full = |it: ordain_wire::archive::Report| it.health == Health::Full;
        if now.local >= archive.full_noted_at.plus(FULL_EVERY)
            && archive.peers.of(self.out.me).is_some_and(is_full)
            && !archive.peers.is_majority(|it| it.health == Health::Working)
            && archive.peers.is_majority(|it| it.health.is_readable())
            && replica.ledger().may_drop_from_archive()
        {
            archive.full_noted_at = now.local;
            replica.note_archives(now, Health::Full);
        }

        let (mut needs_sync, mut at, mut stranded) = (false, 0, None);
        while let Some(filling) = replica.ledger().filling(at).filter(|_| self.out.feed.is_some()) {
            at += 1;
            let Some(it) = filling else { continue };
            let synced = archive.peers.synced(
                it.first,
                (Some(backfill::code(it.of)), it.changed_at),
                replica.omits(RemovedRule::TrustOneArchive),
            );
            if !synced.is_some_and(|last| replica.note_archived(now, it.of, last)) {
                let own = &archive.status;
                stranded = stranded.or((synced.is_none() && it.first < own.from).then_some(it));
                needs_sync |= (own.from <= it.first || stranded == Some(it))
                    && (own.seen < it.changed_at || !replica.ledger().frees(it.of, own.synced));
            }
        }
        if let Some(feed) = &mut self.out.feed {
            archive.backfill.poll(stranded, &archive.status, replica.ledger(), &mut feed.link);
        }
        needs_sync
    }

    /// Puts in force what cursors need. A change that came first would follow the old rules.
    ///
    /// # Errors
    /// [`Declined::NotNow`] until that is done. With a member of an older release, nothing is to be done.
    pub(in crate::order) fn prepare_for_cursors(&mut self, now: Now) -> Result<(), Declined> {
        let (replica, peers) = (&mut self.replica, &self.archive.peers);
        let is_wanted = self.out.feed.is_some() || peers.is_any_on() || replica.is_founded_with_archive_format();
        if !replica.ledger().has_archive_format() {
            let required = if is_wanted { replica.require_archive_format(now) } else { Ok(()) };
            return if required == Err(Declined::NotNow) { required } else { Ok(()) };
        }
        let (has_majority, is_off) =
            (peers.is_majority(|it| it.health.is_readable()), peers.is_majority(|it| it.health == Health::Off));
        let news = if replica.ledger().is_archiving() {
            is_off.then_some(Health::Off)
        } else {
            has_majority.then_some(Health::Working)
        };
        news.map_or(Ok(()), |health| {
            replica.note_archives(now, health);
            Err(Declined::NotNow)
        })
    }

    /// What the archives say about a transaction that a client's change leads up to.
    pub(in crate::order) fn in_archive(&self, (order, ts): (OrderNo, Timestamp)) -> InArchive {
        InArchive { ts, through: self.archive.peers.synced(order, (None, 0), false) }
    }
}
