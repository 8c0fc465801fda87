//! Checks the archives' files against the reference ledger, and against what readers and operators are told (I38 to
//! I41).

use std::collections::BTreeSet;
use std::ops::Range;

use ordain_archive::offline::Copy;
use ordain_archive::{Files as _, Memory, Name};
use ordain_wire::Features;
use ordain_wire::archive::ArchiveMessage;
use ordain_wire::peer::{PeerMessage, messages};

use super::{Archive, ArchiveEvent, Filling, Loss, SHORT_PATIENCE};
use crate::check::{Broken, hold};
use crate::world::datagrams::{Datagram, Endpoint, plain_body};
use crate::world::{Event, World};

/// An archive reports within 100 ms, and the archives of its peers hear of that within another 100 ms.
pub(in crate::world) const REPORT_NS: u64 = 200_000_000;

fn has_hole(numbers: &BTreeSet<u64>) -> bool {
    numbers.first().zip(numbers.last()).is_some_and(|(first, last)| last - first >= numbers.len() as u64)
}

impl Archive {
    /// The names of its files, and their size in all. The size alone stays the same if a file replaces another.
    fn listing(&self) -> (Vec<Name>, u64) {
        let names = self.disk.files.clone().list().expect("listing does not fail");
        (names, self.disk.files.bytes())
    }

    /// From when its peers can know that it has this number.
    pub(super) fn reported_from(&self, order: u64) -> Option<u64> {
        if self.is_hidden { None } else { self.held.get(&order).copied() }
    }
}

impl World {
    /// I39: the order numbers on a disk, whose transactions must be those of the order.
    fn archived(&self, files: Memory) -> Result<BTreeSet<u64>, Broken> {
        let mut copy = Copy::of(files).expect("reading does not fail");
        let mut numbers = BTreeSet::new();
        for name in copy.names.clone() {
            let mut checked = Ok(());
            let read = copy.read(name, &mut |transaction| {
                checked = self.checks.is_recorded(transaction);
                numbers.insert(transaction.order.get());
                checked.is_ok()
            });
            read.expect("reading does not fail");
            checked.map_err(|broken| Broken { rule: "I39", ..broken })?;
        }
        Ok(numbers)
    }

    /// Reads the disks that have changed, and notes holes and numbers that have come back.
    pub(super) fn read_archives(&mut self) -> Result<(), Broken> {
        for server in 0..self.servers.len() {
            let has_changed = |archive: &&Archive| Some(archive.listing()) != archive.last_read;
            let Some(archive) = self.each_archive().nth(server).filter(has_changed) else { continue };
            let mut held = self.archived(archive.disk.files.clone())?;
            let remnants = archive.disk.deletions().remnants(&archive.disk.files);
            held.retain(|order| !remnants.contains(*order));
            let Some(archives) = &mut self.archives else { continue };
            // A number that fills a hole can leave retention before a report tells of it.
            let newest = archives.by_server[server].held.keys().next_back().copied();
            for order in held.range(..self.checks.model.retained_from().max(newest.unwrap_or(0))) {
                if archives.by_server.iter().all(|archive| archive.reported_from(*order).is_none()) {
                    archives.blind_spots.note_transit(*order, self.now);
                }
            }
            let archive = &mut archives.by_server[server];
            if !archive.had_hole && has_hole(&held) {
                archive.had_hole = true;
                self.tally.archive_holes += 1;
            }
            let before = std::mem::take(&mut archive.held);
            // Peers expect an archive to get the next numbers of the order. Of others they learn only with its report.
            let known_from = |order: &u64| match before.get(order) {
                Some(known_from) => *known_from,
                None if newest.is_none_or(|newest| *order > newest) => self.now,
                None => self.now + REPORT_NS,
            };
            archive.held = held.iter().map(|order| (*order, known_from(order))).collect();
            archive.last_read = Some(archive.listing());
            for filled in held.range(..newest.unwrap_or(0)).filter(|order| !before.contains_key(order)) {
                archives.blind_spots.note_fill(server, *filled, self.now);
            }
            // A number that this archive has lost is in transit again, unless peers can already know of another copy.
            for lost in before.keys().filter(|order| !held.contains(order)) {
                let is_reported = |archive: &Archive| archive.reported_from(*lost).is_some_and(|from| from <= self.now);
                if !archives.by_server.iter().any(is_reported) {
                    archives.blind_spots.note_transit(*lost, self.now);
                }
            }
        }
        Ok(())
    }

    /// Looks again and again, until all archives that are on are alike.
    pub(super) fn look_for_holes(&mut self) -> Result<(), Broken> {
        if self.are_archives_filled() {
            return Ok(());
        }
        self.read_archives()?;
        let on = self.each_archive().filter(|archive| archive.worker.is_some());
        let are_alike = on.map(|archive| Vec::from_iter(archive.held.keys())).collect::<BTreeSet<_>>().len() <= 1;
        let is_at_rest = self.workload.open == 0 && self.all_back() && self.are_hosts_replaced();
        match &mut self.archives {
            Some(archives) if are_alike && is_at_rest => archives.filling = Filling::Done,
            _ => self.enqueue(self.now + 50_000_000, Event::Archive(ArchiveEvent::Look)),
        }
        Ok(())
    }

    /// I38 and I39. A disk that has lost a number is excused until it has synced that number again.
    pub(in crate::world) fn check_archives(&mut self) -> Result<(), Broken> {
        let synced = self.read_synced()?;
        self.check_needed("I38", &synced, |_, archive, order| {
            archive.loss.is_some() || archive.inherited.contains(&order)
        })
    }

    /// I41: all servers say that one may be stopped, so an archive on a new host has no excuse any more. R-HELD asks it
    /// only for what has left its server's ledger, so a number that the host has inherited counts while it is there.
    pub(in crate::world) fn check_may_stop(&mut self) -> Result<(), Broken> {
        let needed = self.needed_of_archives();
        let each = self.archives.iter_mut().flat_map(|archives| &mut archives.by_server);
        for (archive, server) in each.zip(&self.servers) {
            if archive.loss == Some(Loss::Replaced) {
                archive.loss = None;
                archive.inherited = needed.range(server.replica.ledger().retained_from().get()..).copied().collect();
            }
        }
        self.read_archives()?;
        let synced = self.read_synced()?;
        self.check_needed("I41", &synced, |server, archive, order| {
            let is_in_ledger = order >= self.servers[server].replica.ledger().retained_from().get();
            let is_on_host = is_in_ledger || archive.held.contains_key(&order);
            archive.loss.is_some() || (archive.inherited.contains(&order) && is_on_host)
        })
    }

    /// The numbers that each archive has synced. Those need no excuse from now on.
    fn read_synced(&mut self) -> Result<Vec<BTreeSet<u64>>, Broken> {
        let synced =
            self.each_archive().map(|it| self.archived(it.disk.files.synced())).collect::<Result<Vec<_>, _>>()?;
        let each = self.archives.iter_mut().flat_map(|archives| &mut archives.by_server);
        for (archive, numbers) in each.zip(&synced) {
            archive.inherited.retain(|order| !numbers.contains(order));
        }
        Ok(synced)
    }

    /// The numbers that cursors need and no backlog holds.
    fn needed_of_archives(&self) -> BTreeSet<u64> {
        let model = &self.checks.model;
        let of_sequence = |&id: &Option<u32>| model.data.left_to_archives(id).map(move |seq| model.order_of(id, seq));
        model.data.registered.keys().flat_map(of_sequence).collect()
    }

    /// Checks that a majority of the archives has synced, or is excused for, each number that only they hold for a
    /// cursor.
    fn check_needed(
        &self,
        rule: &'static str,
        synced: &[BTreeSet<u64>],
        is_excused: impl Fn(usize, &Archive, u64) -> bool,
    ) -> Result<(), Broken> {
        let Some(archives) = &self.archives else { return Ok(()) };
        for order in self.needed_of_archives() {
            let counts = |server: &usize| {
                synced[*server].contains(&order) || is_excused(*server, &archives.by_server[*server], order)
            };
            let count = (0..synced.len()).filter(counts).count();
            hold!(
                2 * count > synced.len(),
                rule,
                "{count} archives have number {order}, which a cursor needs\n{archives:?}\n{synced:?}\n{:?}",
                self.checks.model.data
            );
        }
        Ok(())
    }

    /// Notes that a member has heard of a readable archive, if this datagram is such a report.
    pub(in crate::world) fn note_archive_report(&mut self, server: usize, datagram: &Datagram) {
        let Some(archives) = &mut self.archives else { return };
        let Endpoint::ForPeers(peer, _) = Endpoint::at(datagram.source) else { return };
        if !self.servers[server].replica.is_member() {
            return;
        }
        let body = plain_body(&self.cipher, &datagram.bytes);
        if let Some(Ok(PeerMessage::Archive(ArchiveMessage::Report(report)))) = messages(&body).next()
            && report.health.is_readable()
        {
            let archive = &mut archives.by_server[peer];
            let sent_at = datagram.written.unwrap_or(0);
            if sent_at >= archive.heard_at[server] {
                archive.heard_at[server] = sent_at;
                archive.oldest_heard[server] = report.oldest.get();
            }
            archives.blind_spots.note_report(peer, server, archive.heard_at[server], self.now);
        }
    }

    /// After a step of a server: notes what it may rightly call gone, although an archive has it.
    pub(super) fn note_blind_spots(&mut self, server: usize) {
        let Some(archives) = &mut self.archives else { return };
        let replica = &self.servers[server].replica;
        archives.blind_spots.note_step(server, self.checks.model.retained_from(), self.now);
        let own = &archives.by_server[server];
        if own.is_hidden && own.disk.files.bytes() > 0 {
            archives.blind_spots.note_off(server, self.now);
        }
        if !replica.sender().supports(Features::RELEASE_0_1_2) {
            archives.blind_spots.note_older_release(replica.ledger().retained_from().get(), self.now);
        }
        if archives.timeout > SHORT_PATIENCE {
            // The servers' timeout is longer than a schedule.
            return;
        }
        for (peer, archive) in archives.by_server.iter().enumerate() {
            // A server may have discarded the latest reports as replays.
            let silence_ns = self.now - archive.heard_at[server] + REPORT_NS;
            // No silence is longer than the schedule so far.
            if peer != server && self.now.min(silence_ns) >= SHORT_PATIENCE.get() {
                archives.blind_spots.note_silent(peer, self.now);
            }
        }
    }

    /// I40: no archive has what a reader is told is gone, of a participant's sequence or of the whole order. The word
    /// takes time to reach the reader, and may be as old as its process, which has started at `started_at`.
    pub(in crate::world) fn check_gone(
        &mut self,
        participant: Option<u32>,
        gone: Range<u64>,
        started_at: u64,
    ) -> Result<(), Broken> {
        self.read_archives()?;
        let model = &self.checks.model;
        // A sequence that has begun again has each position twice.
        if participant.is_some_and(|id| model.was_forgotten(id)) {
            return Ok(());
        }
        let Some(archives) = &self.archives else { return Ok(()) };
        // An order may begin at a high number.
        let first = if participant.is_none() { gone.start.max(model.origin + 1) } else { gone.start };
        let mut is_checked = false;
        for order in (first..gone.end).map_while(|seq| model.order_at(participant, seq)) {
            let mut is_any_exempt = false;
            for (server, archive) in archives.by_server.iter().enumerate() {
                let known_from = archive.held.get(&order).copied();
                let is_exempt =
                    archive.is_hidden || archives.blind_spots.hide(server, order, known_from.unwrap_or(0), started_at);
                hold!(
                    is_exempt || known_from.is_none(),
                    "I40",
                    "{gone:?} of {participant:?} are said to be gone, but server {} has number {order}\n{archives:?}\n{:?}",
                    server + 1,
                    archive.held.keys()
                );
                is_any_exempt |= is_exempt;
            }
            // For the tally, an answer counts as checked if no archive was exempt for at least one of its numbers.
            is_checked |= !is_any_exempt;
        }
        self.tally.gone_checked += u64::from(is_checked);
        Ok(())
    }
}
