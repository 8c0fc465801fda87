//! R-SNAP and R-JUMP for a server that has state: it is too far behind for pulls, and catches up by a snapshot.
//!
//! **Why it stays who it is.** Only death takes a vote away. A server that forgot its acknowledgements would count as
//! crashed, so a pause and one real crash would end the order. It therefore keeps its incarnation, fence, accepted
//! value and frames, and goes on voting with its old ledger while the new one arrives.
//! **How.** A snapshot brings two things, and each is taken only if it is ahead: the ledger with the delivery position
//! of every stream, and the configuration. So a server may jump to the epoch of a source that has delivered less (S23).
//! **Invariants**: nothing changes before the snapshot is whole; no frame is dropped unless the new ledger covers it or
//! it lies past a cut (S25); after a jump the server does not vote until it holds the bases (I3).
//! **Limits**: one snapshot at a time, into the spare ledger that is allocated at start.
//! **Not here**: the transfer (`take`, `give`).
use super::receiver::SnapshotFetch;
use super::receiver::WAIT_MIN;
use crate::protocol::log::frame_ring::FrameRing;
use crate::protocol::replica::Replica;
use crate::protocol::replica::events::{Event, SnapshotReason};
use crate::protocol::replica::io::{Now, Outbox};
use crate::protocol::replica::mutations::RemovedRule;
use crate::protocol::replica::peer::Peer;
use crate::types::{Epoch, LocalTime, ServerId, Span};

/// Why a snapshot was requested, and where the server stood then.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Lag {
    why: SnapshotReason,
    epoch: Epoch,
    delivered: u64,
}

/// What a server remembers between attempts to catch up.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CatchUp {
    /// Bit k: place k has failed as a source, or was no further than this server.
    failed: u8,
    /// No attempt begins before this time.
    rests_until: LocalTime,
    /// While a change waits for room here: the entries delivered, and since when.
    stalled: Option<(u64, LocalTime)>,
}

impl CatchUp {
    /// Prefers other sources from now on.
    pub(crate) fn pass_over(&mut self, now: LocalTime, source: ServerId) {
        self.failed |= 1 << source.index();
        self.rests_until = now.plus(WAIT_MIN);
    }

    /// The first of the places in `candidates` that has not failed. Once all have, each gets another turn.
    fn source(&mut self, candidates: u8) -> Option<ServerId> {
        if candidates & !self.failed == 0 {
            self.failed &= !candidates;
        }
        ServerId::from_index((candidates & !self.failed).trailing_zeros() as usize)
    }
}

impl<W: Copy> Replica<W> {
    /// Whether this server has state, and is copying a snapshot because it is too far behind.
    pub(crate) fn is_catching_up(&self) -> bool {
        self.state.receiving.as_ref().is_some_and(|seek| seek.lag.is_some())
    }

    /// Begins to copy a snapshot from one of the places in `sources`. The cause shows again if that fails.
    #[cold]
    pub(crate) fn catch_up_by_snapshot(
        &mut self,
        now: Now,
        why: SnapshotReason,
        sources: u8,
        out: &mut impl Outbox<W>,
    ) {
        if self.is_taking() {
            return self.fetch_failed(now, why, out);
        }
        if self.settings.plant.is(RemovedRule::ForgetWhenBehind) {
            return self.reset(why, out);
        }
        if self.is_catching_up() || now.local < self.join.rests_until.max(self.state.lagging.rests_until) {
            return;
        }
        let lag = Lag { why, epoch: self.epoch(), delivered: self.ledger.delivered() };
        let sources = sources & self.members_heard(now);
        let Some(source) = self.state.lagging.source(sources) else { return };
        self.state.receiving = Some(SnapshotFetch::new(self.instance(), source, Some(lag)));
        self.fast_turn.invalidate();
        out.event(Event::CatchesUp { why, source });
    }

    /// Bit k: a member at place k was heard recently. The failure detector cannot tell: it does not know the processes of
    /// later epochs.
    fn members_heard(&self, now: Now) -> u8 {
        let is_heard = |peer: &Peer| {
            peer.heard.max(peer.heard_later).is_some_and(|at| now.heard.since(at) <= self.timeouts().recent())
        };
        self.state.peers.iter().enumerate().fold(0, |bits, (place, peer)| bits | u8::from(is_heard(peer)) << place)
    }

    /// Ends a copy that is not needed any more, or whose source has fallen silent.
    pub(crate) fn review_catch_up(&mut self, now: Now, out: &mut impl Outbox<W>) {
        let Some(SnapshotFetch { lag: Some(lag), source, .. }) = self.state.receiving else { return };
        let is_needed = match lag.why {
            SnapshotReason::Gone { stream, frame } => self.streams.row_of(stream).is_some_and(|row| {
                self.streams[row].len() < frame && self.streams[row].fin().is_none_or(|fin| frame <= fin)
            }),
            SnapshotReason::NoRoom { .. } => lag.delivered == self.ledger.delivered() && self.lacks_room(),
            _ => lag.epoch == self.epoch(),
        };
        if !is_needed {
            self.end_fetch(out);
        } else if self.members_heard(now) & (1 << source.index()) == 0 {
            self.fetch_failed(now, SnapshotReason::Unanswered, out);
        }
    }

    /// A change may need room that only delivery can make, while delivery waits for that change. After `patience`
    /// without progress, a peer that has delivered more has to help. Returns when to look again.
    pub(crate) fn watch_room(&mut self, now: Now, patience: Span, out: &mut impl Outbox<W>) -> LocalTime {
        let lacks_room = self.lacks_room();
        let (stalled, delivered) = (&mut self.state.lagging.stalled, self.ledger.delivered());
        stalled.take_if(|(then, _)| !lacks_room || *then != delivered);
        if !lacks_room {
            return LocalTime::NEVER;
        }
        let (_, since) = stalled.get_or_insert((delivered, now.local));
        if now.local < since.plus(patience) {
            return since.plus(patience);
        }
        *since = now.local;
        self.catch_up_by_snapshot(
            now,
            SnapshotReason::NoRoom { epoch: self.epoch().next() },
            self.everybody_else(),
            out,
        );
        now.local
    }

    /// Installs the snapshot that has arrived; its ledger only if that `is_further`. Returns `None`, and changes
    /// nothing, if it contradicts what is held here.
    pub(crate) fn catch_up(&mut self, now: Now, is_further: bool, out: &mut impl Outbox<W>) -> Option<()> {
        let seek = self.state.receiving.as_ref()?;
        if !is_further && seek.configuration?.epoch <= self.epoch() {
            self.state.lagging.pass_over(now.local, seek.source);
            self.enlarge_stores(out);
            return Some(());
        }
        self.install_streams(now, is_further, out)?;
        if is_further {
            self.adopt_spare();
        }
        self.state.lagging = CatchUp::default();
        self.counters.catch_ups += 1;
        self.state.failure_detector.restart(now.local);
        out.event(Event::CaughtUp { epoch: self.epoch(), order: self.ledger.last_order() });
        Some(())
    }

    /// The last resort for a change that waits for room, when no snapshot helps: a peer's `ledger.frames` may be larger,
    /// or its frames may lie closer together. No store grows beyond twice what that peer needs.
    fn enlarge_stores(&mut self, out: &mut impl Outbox<W>) {
        for row in 0..self.streams.live().len() {
            if self.is_too_full(row) && out.has_memory(FrameRing::memory(2 * self.streams[row].store.size())) {
                self.streams[row].store.enlarge();
                self.counters.stores_enlarged += 1;
            }
        }
    }

    /// Takes the snapshot's configuration if that is later, and its delivery positions if it `is_further`.
    pub(crate) fn install_streams(&mut self, now: Now, is_further: bool, out: &mut impl Outbox<W>) -> Option<()> {
        let SnapshotFetch { configuration, moment, streams, .. } = self.state.receiving.as_ref()?.clone();
        let (theirs, moment) = (configuration?, moment?);
        let mine = self.state.configuration.as_ref().map(|held| held.epoch);
        if !self.streams.fits_snapshot(mine, &theirs, streams.as_slice(), is_further) {
            return None;
        }
        self.streams.close_frame(now.local);
        self.release_clients();
        self.streams.merge_snapshot(now.local, mine, theirs.epoch, &moment, streams.as_slice(), is_further);
        if !self.settings.plant.is(RemovedRule::SnapshotWithoutClock) {
            self.hlc.raise(moment.hlc);
        }
        if Some(theirs.epoch) > mine {
            let has_room = self.install(now, theirs, out);
            assert!(has_room, "the streams of a snapshot's configuration are held");
        } else if self.settings.plant.is(RemovedRule::SnapshotWithoutFence) {
            self.state.change = Default::default();
        }
        // The entries that follow the snapshot are old, which says nothing about load.
        self.flow.excuse(now.local);
        Some(())
    }

    /// Puts the spare ledger in service. The old one becomes the spare.
    pub(crate) fn adopt_spare(&mut self) {
        if let Some(spare) = self.join.spare.as_mut() {
            self.ledger.trade_places(spare);
            self.state.sending = None;
            self.counters.snapshots_taken += 1;
        }
    }

    /// Forgets the clients of all requests in flight: their entries may be delivered within a snapshot, where no answer is
    /// made. They get no refusal, since that would say that nothing was ordered. A retry finds the answer in the ledger.
    pub(crate) fn release_clients(&mut self) {
        while self.in_flight.pop().is_some() {}
        self.flow.clear();
        self.discard_speculation();
        self.streams.release_through(self.hlc.last());
    }
}
