//! Applies the rows of a snapshot, and puts it in force (R-SNAP, R-JUMP).
//!
//! **How.** A stateless process installs the streams as soon as the preamble has arrived, so that it can store frames
//! while the ledger is still arriving. Any other changes nothing before the last row, because the source may die. It
//! then takes two things, each only if it is ahead: the ledger with the delivery position of every stream, and the
//! configuration. So a server may jump to the epoch of a source that has delivered less (S23).
//! **Invariants**: no frame is dropped unless the new ledger covers it or it lies past a cut (S25); after a jump the
//! server does not vote until it holds the bases (I3).
use ordain_types::ServerId;
use ordain_wire::snapshot::rows;

use super::lagging::Lagging;
use super::receiver::Preamble;
use crate::interface::events::{Event, SnapshotReason};
use crate::interface::io::{Now, Outbox};
use crate::log::frame_ring::FrameRing;
use crate::mutations::RemovedRule;
use crate::replica::Replica;

impl<W: Copy> Replica<W> {
    /// Applies the rows that come next in the snapshot.
    pub(crate) fn apply_rows(&mut self, now: Now, encoded: &[u8], out: &mut impl Outbox<W>) {
        let Some(source) = self.snapshot_receiver.source() else { return };
        if self.is_taking() {
            self.snapshot_receiver.spare.borrow(&mut self.ledger);
        }
        let bytes = self.snapshot_receiver.memory_needed(encoded);
        if bytes > 0 && !out.has_memory(bytes) {
            return self.fail_transfer(now, SnapshotReason::NoMemory { bytes }, out);
        }
        let loaded = rows(encoded).try_for_each(|row| {
            let ends_preamble = self.snapshot_receiver.load(&row.ok()?, &self.settings)?;
            if ends_preamble && self.is_taking() { self.install_received_preamble(now, true, out) } else { Some(()) }
        });
        if loaded.and_then(|()| self.try_install_snapshot(now, out)).is_none() {
            self.report_defect(source, out);
            self.fail_transfer(now, SnapshotReason::Refused, out);
        }
    }

    /// Installs the snapshot if it is whole, or if its ledger is no further than this server's and so is not needed.
    /// Returns `None` if it contradicts itself, or what is held here.
    fn try_install_snapshot(&mut self, now: Now, out: &mut impl Outbox<W>) -> Option<()> {
        let is_further = self.snapshot_receiver.needs_ledger(self.ledger.delivered())?;
        if is_further && !self.snapshot_receiver.try_complete_ledger()? {
            return Some(());
        }
        if self.is_taking() {
            self.install_ledger();
        } else if is_further || self.snapshot_receiver.preamble()?.configuration?.epoch > self.epoch() {
            self.install_received_preamble(now, is_further, out)?;
            if is_further {
                self.install_ledger();
            }
            self.state.lagging = Lagging::default();
            self.counters.catch_ups += 1;
            self.state.failure_detector.restart(now.local);
            out.event(Event::CaughtUp { epoch: self.epoch(), order: self.ledger.last_order() });
        } else {
            let source = self.snapshot_receiver.source()?;
            self.state.lagging.on_source_failed(now.local, source);
            self.match_rings_of(source, out);
        }
        self.finish_transfer(out);
        if self.settings.omits(RemovedRule::ResumePlace) {
            let predecessor = self.configuration().and_then(|installed| installed.incarnation(self.quorum.me()));
            self.incarnation = predecessor.unwrap_or(self.incarnation);
        }
        Some(())
    }

    fn install_received_preamble(&mut self, now: Now, is_further: bool, out: &mut impl Outbox<W>) -> Option<()> {
        let preamble = self.snapshot_receiver.preamble()?.clone();
        self.install_preamble(now, &preamble, is_further, out)
    }

    /// Takes the snapshot's configuration if that is later, and its delivery positions if it `is_further`. Returns
    /// `None`, and changes nothing, if they contradict what is held here.
    pub(crate) fn install_preamble(
        &mut self,
        now: Now,
        preamble: &Preamble,
        is_further: bool,
        out: &mut impl Outbox<W>,
    ) -> Option<()> {
        let (theirs, moment, streams) = (preamble.configuration?, preamble.moment?, &preamble.streams);
        let mine = self.configuration().map(|installed| installed.epoch);
        if !self.streams.fits_snapshot(mine, &theirs, streams.as_slice(), is_further) {
            return None;
        }
        self.streams.close_frame(now.local);
        self.release_clients();
        self.journal.on_gap();
        self.streams.merge_snapshot(now.local, mine, theirs.epoch, &moment, streams.as_slice(), is_further);
        if !self.settings.omits(RemovedRule::SnapshotWithoutClock) {
            self.hlc.raise(moment.hlc);
        }
        if Some(theirs.epoch) > mine {
            let is_installed = self.install(now, theirs, out);
            assert!(is_installed, "the streams of a snapshot's configuration are held");
        } else if self.settings.omits(RemovedRule::SnapshotWithoutFence) {
            self.state.change = Default::default();
        }
        // The entries that follow the snapshot are old, which says nothing about load.
        self.flow.excuse(now.local);
        Some(())
    }

    fn install_ledger(&mut self) {
        self.snapshot_receiver.spare.install(&mut self.ledger);
        self.state.shortage = None;
        self.snapshot_sender.abort();
        self.counters.snapshots_taken += 1;
    }

    /// R-ROOM: `peer` has delivered no more than this server. If it holds a frame that does not fit here, its
    /// `ledger.frames` is larger, and the ring doubles. So none grows beyond twice what a peer has.
    fn match_rings_of(&mut self, peer: ServerId, out: &mut impl Outbox<W>) {
        let position = self.position();
        let Some(stall) = self.state.lagging.stall.filter(|stall| stall.position == position) else { return };
        for (stream, senders) in self.streams.live_mut().iter_mut().zip(stall.senders) {
            if senders.contains(peer) && out.has_memory(FrameRing::memory(2 * stream.store.size())) {
                stream.store.enlarge();
                self.state.lagging.stall = None;
                self.counters.stores_enlarged += 1;
            }
        }
    }
}
