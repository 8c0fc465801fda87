//! A participant's gate: takes responses in any order and releases the participant's transactions in sequence order.
//!
//! **The problem.** Several Tx hosts forward the places of their transactions to a participant. Forwards arrive late,
//! out of order, more than once, or never, if a Tx host dies. If a participant waits for each predecessor's own
//! response, the waits cascade: it waits for Tx hosts that wait for others. The history in a response prevents that,
//! because it names the preceding transactions.
//!
//! **What may be applied when.** [`Participant::next`] releases place s when s - 1 was released and the identity (transaction
//! and order number) of s is known: from a response for s, from the history of a response for a later place (a history of
//! depth h names the h places before it, so it bridges a gap of h), or from a record fetched from the service. The
//! participant has executed that transaction already, or will when its Tx host sends it: what it lacked was only its place.
//! So a response that overtakes others waits for none of them, as long as fewer are missing than its history is deep.
//!
//! *Why this is right.* The service gives each participant a dense sequence that agrees with the global order, and
//! never assigns a place twice. The gate never skips a place, so by induction the released places are exactly a prefix
//! of the service's sequence. Responses, histories and records all report the same mapping from places to transactions.
//! If two reports differ, one of them does not come from the service, and the gate stops permanently rather than guess
//! ([`GateError::stops`]).
//!
//! **Provisional places** (`insurance.mode = deadline`, and a Tx host that passes such places on). A response may
//! arrive before its place is certain. The gate releases it in its turn with [`Released::provisional`] set, and does
//! the same for places known only from its history. The Tx host sends the certain place later. Offer that too: if the
//! gate accepts it, it is final. A correction that arrives before the release replaces the wrong place. After the
//! release, transactions have been applied in the wrong order, which the gate cannot repair: it stops with a
//! contradiction. To avoid that risk, let the Tx hosts hold back provisional places, as they do by default. The gate
//! ignores a provisional response that contradicts a certain place, because its correction is on its way.
//!
//! **What it costs.** Nothing is allocated after construction. An offer costs about one table lookup for each new place
//! in it. The window bounds memory: the gate refuses places further ahead ([`GateError::FarAhead`]), and remembers one
//! window of released places to detect contradictions. Older places are not compared.
//!
//! **Restart.** A participant that stores the instance and the last applied place with its state starts with
//! [`Participant::resume`]. It gets the places that it missed from histories or from the service:
//! [`Participant::catch_up`] fetches all later places, and [`Participant::fetch`] those in [`Participant::missing`]. If
//! you query the service yourself, pass the results to [`Participant::record`] and [`Participant::retained_from`].
//!
//! ```
//! use ordain::client::gate::{Participant, Place, Response};
//! use ordain::protocol::{Instance, NodeId, OrderNo, ParticipantSeq, TxId};
//!
//! let place = |seq, order, tx| Place {
//!     seq: ParticipantSeq::new(seq),
//!     order: OrderNo::new(order),
//!     tx: TxId::new([tx; 16]),
//! };
//! let of = |place, history: Vec<_>| Response { instance: Instance::new(9), place, provisional: false, history };
//!
//! let mut gate = Participant::new(NodeId::new(7), 1_024);
//! // The response for place 3 comes first. Its history names place 2 only: place 1 is missing.
//! gate.offer(&of(place(3, 12, 3), vec![(OrderNo::new(11), TxId::new([2; 16]))]))?;
//! assert!(gate.next().is_none());
//! assert_eq!(gate.missing().collect::<Vec<_>>(), [ParticipantSeq::new(1)..=ParticipantSeq::new(1)]);
//! // Place 1 comes, and 1, 2, 3 may be applied: 2 without a response of its own.
//! gate.offer(&of(place(1, 10, 1), vec![]))?;
//! let released: Vec<u64> = std::iter::from_fn(|| gate.next()).map(|released| released.place.seq.get()).collect();
//! assert_eq!(released, [1, 2, 3]);
//! // A late response that says otherwise stops the gate.
//! let error = gate.offer(&of(place(2, 11, 8), vec![])).unwrap_err();
//! assert!(error.stops());
//! # Ok::<(), ordain::client::gate::GateError>(())
//! ```
//!
//! **Keys.** A Tx host seals its forwards with the key that it has from [`Identity::forwarding`]; the participant reads the
//! same key with [`Forwarding::read`] from the file that `ordain keygen --client NAME --participant ID` made.
//!
//! **Not here**: transport (a response travels from Tx host to participant as the users like, best as a
//! [`crate::wire::forward`], which also says whom a participant must trust), when to ask the service.
//!
//! [`Identity::forwarding`]: crate::keys::Identity::forwarding
//! [`Forwarding::read`]: crate::keys::Forwarding::read

pub mod backfill;
mod bitmap;
mod error;
mod forward;

use std::collections::HashMap;
use std::ops::RangeInclusive;

pub use self::error::GateError;
pub use self::forward::forwarded;
use crate::types::{HISTORY_MAX, Instance, NodeId, OrderNo, ParticipantSeq, TxId};

/// The largest window. A gate of this size takes about 200 MB.
pub const WINDOW_MAX: usize = 1 << 20;

/// One place of a participant's sequence, and the transaction that has it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Place {
    /// The place, from 1.
    pub seq: ParticipantSeq,
    /// The transaction's number in the one order.
    pub order: OrderNo,
    /// The transaction.
    pub tx: TxId,
}

/// A response, as far as it concerns one participant.
#[derive(Clone, Copy, Debug)]
pub struct Response<H> {
    /// The instance whose numbers these are.
    pub instance: Instance,
    /// The participant's place for the transaction.
    pub place: Place,
    /// The place and its history may still be corrected: see the [module documentation](self).
    pub provisional: bool,
    /// The preceding transactions, newest first: the places seq - 1, seq - 2 ..
    pub history: H,
}

/// Where the gate learned of a place.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Source {
    /// Its own response.
    #[default]
    Response,
    /// The history of a later response.
    History,
    /// A record of the service.
    Record,
}

/// A transaction that may be applied now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Released {
    /// Its place.
    pub place: Place,
    /// Where the gate first learned of it.
    pub source: Source,
    /// The place may still be corrected: wait, or apply the transaction so that it can be undone. See the [module
    /// documentation](self).
    pub provisional: bool,
}

/// A slot of the ring; empty if its sequence number is zero.
#[derive(Clone, Copy, Debug, Default)]
struct Slot {
    place: Place,
    source: Source,
    provisional: bool,
}

/// The gate of one participant. See the [module's text](self) for what it guarantees.
#[derive(Debug)]
pub struct Participant {
    me: NodeId,
    instance: Instance,
    window: usize,
    /// Places, indexed by sequence number modulo twice the window: one window ahead and one of released places.
    ring: Box<[Slot]>,
    /// Which places after `released` are known and not provisional.
    known: bitmap::Known,
    /// Where a transaction in the ring is.
    places: HashMap<TxId, ParticipantSeq>,
    released: ParticipantSeq,
    highest: ParticipantSeq,
    stopped: Option<GateError>,
}

impl Participant {
    /// The gate of a participant that has applied nothing. `window`: how many places ahead of the last released one are
    /// held, rounded up to a power of two, at least 32 and at most [`WINDOW_MAX`]. The first response fixes the instance.
    #[must_use]
    pub fn new(me: NodeId, window: usize) -> Self {
        Self::resume(me, window, Instance::NONE, ParticipantSeq::default())
    }

    /// The gate of a participant that has applied its sequence up to `applied` in `instance`: places up to it are ignored.
    #[must_use]
    pub fn resume(me: NodeId, window: usize, instance: Instance, applied: ParticipantSeq) -> Self {
        let window = window.clamp(2 * HISTORY_MAX, WINDOW_MAX).next_power_of_two();
        Self {
            me,
            instance,
            window,
            ring: vec![Slot::default(); 2 * window].into_boxed_slice(),
            known: bitmap::Known::new(2 * window),
            // Twice the maximum number of entries, so that removals never make the map grow.
            places: HashMap::with_capacity(4 * window),
            released: applied,
            highest: applied,
            stopped: None,
        }
    }

    /// As [`Participant::resume`], from the whole last place. This gate also notices if the servers have forgotten the
    /// participant (`ledger.participant_ttl`) and its sequence has begun again.
    #[must_use]
    pub fn resume_after(me: NodeId, window: usize, instance: Instance, applied: Place) -> Self {
        let mut gate = Self::resume(me, window, instance, applied.seq);
        let at = gate.index(applied.seq);
        gate.ring[at].place = applied;
        gate
    }

    /// The last place released.
    #[must_use]
    pub fn released(&self) -> ParticipantSeq {
        self.released
    }

    /// The instance; [`Instance::NONE`] before the first response.
    #[must_use]
    pub fn instance(&self) -> Instance {
        self.instance
    }

    /// Why it stopped, if it did.
    #[must_use]
    pub fn stopped(&self) -> Option<GateError> {
        self.stopped
    }

    /// The participant.
    #[must_use]
    pub fn me(&self) -> NodeId {
        self.me
    }

    /// How many places ahead of the last released one are held.
    #[must_use]
    pub fn window(&self) -> usize {
        self.window
    }

    /// Whether the gate knows which transaction has this place. It also remembers some released places.
    #[must_use]
    pub fn knows(&self, seq: ParticipantSeq) -> bool {
        // An empty slot has the number zero, which is no place.
        seq.get() > 0 && self.slot(seq).is_some()
    }

    /// Checks the instance named in a reply of the service against the gate's own.
    ///
    /// # Errors
    /// [`GateError::OtherInstance`], which stops the gate, if they differ; or the error that stopped the gate earlier.
    pub fn heard_from(&mut self, instance: Instance) -> Result<(), GateError> {
        if let Some(stopped) = self.stopped {
            return Err(stopped);
        }
        if self.instance == Instance::NONE || instance == Instance::NONE || self.instance == instance {
            return Ok(());
        }
        Err(self.stop(GateError::OtherInstance { me: self.me, ours: self.instance, told: instance }))
    }

    /// Takes a response. Repeated places change nothing, in whatever order they arrive.
    ///
    /// # Errors
    /// [`GateError`]: the gate used none of the response. After an error that [stops the gate](GateError::stops),
    /// nothing is released any more.
    pub fn offer<H>(&mut self, response: &Response<H>) -> Result<(), GateError>
    where
        H: Clone + IntoIterator<Item = (OrderNo, TxId)>,
    {
        let Response { instance, place, provisional, ref history } = *response;
        let me = self.me;
        self.heard_from(instance)?;
        let malformed = |what| GateError::Malformed { me, seq: place.seq, what };
        if instance == Instance::NONE {
            return Err(malformed("it names no instance"));
        }
        let mut told = [Place::default(); HISTORY_MAX + 1];
        told[0] = place;
        let mut count = 1;
        for (order, tx) in history.clone() {
            let before = told[count - 1];
            let seq = ParticipantSeq::new(before.seq.get().saturating_sub(1));
            if count > HISTORY_MAX {
                return Err(malformed("its history exceeds the maximum depth"));
            }
            if seq == ParticipantSeq::default() {
                return Err(malformed("its history goes back beyond place 1"));
            }
            let earlier = Place { seq, order, tx };
            if order >= before.order {
                return Err(self.stop(GateError::NotRising { me, earlier, later: before }));
            }
            told[count] = earlier;
            count += 1;
        }
        let told = &told[..count];
        if place.seq == ParticipantSeq::default() || told.iter().any(|place| place.order == OrderNo::default()) {
            return Err(malformed("places and order numbers begin at 1"));
        }
        self.check_window(place.seq)?;
        // Every history repeats places that are already known. Skip those: they need no check and no storing.
        let mut new = [Slot::default(); HISTORY_MAX + 1];
        let mut count = 0;
        for (at, place) in told.iter().enumerate() {
            // A provisional response may lack a transaction that arrived late, so its history is provisional too.
            let slot =
                Slot { place: *place, source: if at == 0 { Source::Response } else { Source::History }, provisional };
            if self.is_known(&slot) {
                continue;
            }
            let Place { seq, tx, .. } = slot.place;
            if let Some(later) = new[..count].iter().find(|later| later.place.tx == tx) {
                return Err(self.stop(GateError::TwoPlaces { me, tx, held: seq, told: later.place.seq }));
            }
            match self.conflict(place) {
                None => {}
                // The whole response is already known to be wrong; its correction is on its way.
                Some(_) if provisional => return Ok(()),
                Some(error) => return Err(self.stop(error)),
            }
            new[count] = slot;
            count += 1;
        }
        self.instance = instance;
        new[..count].iter().for_each(|slot| self.take(*slot));
        Ok(())
    }

    /// Takes a record returned by a query for this participant's sequence.
    ///
    /// # Errors
    /// As [`Participant::offer`].
    pub fn record(&mut self, instance: Instance, place: Place) -> Result<(), GateError> {
        let me = self.me;
        self.heard_from(instance)?;
        if place.seq == ParticipantSeq::default() || place.order == OrderNo::default() || instance == Instance::NONE {
            return Err(GateError::Malformed { me, seq: place.seq, what: "places and order numbers begin at 1" });
        }
        self.check_window(place.seq)?;
        if let Some(error) = self.conflict(&place) {
            return Err(self.stop(error));
        }
        self.instance = instance;
        self.take(Slot { place, source: Source::Record, provisional: false });
        Ok(())
    }

    /// Checks whether the gate can continue when the service retains only the places from `from` on.
    ///
    /// # Errors
    /// [`GateError::PastRetention`] if the place needed next is before that and not known. The gate goes on: a Tx host may
    /// still have its response.
    pub fn retained_from(&self, from: ParticipantSeq) -> Result<(), GateError> {
        let needed = self.released.next();
        if needed < from && self.slot(needed).is_none() {
            return Err(GateError::PastRetention { me: self.me, needed, from });
        }
        Ok(())
    }

    /// The next transaction to apply, if it is known which one that is.
    #[expect(clippy::should_implement_trait, reason = "None is not an end: more may come")]
    pub fn next(&mut self) -> Option<Released> {
        if self.stopped.is_some() {
            return None;
        }
        let Slot { place, source, provisional } = *self.slot(self.released.next())?;
        self.released = place.seq;
        self.known.set(place.seq, false);
        Some(Released { place, source, provisional })
    }

    /// The gaps that block known places, as ascending ranges: unknown places between the last released one and the
    /// highest known one.
    pub fn missing(&self) -> impl Iterator<Item = RangeInclusive<ParticipantSeq>> + '_ {
        let mut at = self.released.next();
        std::iter::from_fn(move || {
            while at < self.highest && self.slot(at).is_some() {
                at = at.next();
            }
            if at >= self.highest {
                return None;
            }
            let first = at;
            let mut last = at;
            at = at.next();
            while at < self.highest && self.slot(at).is_none() {
                last = at;
                at = at.next();
            }
            Some(first..=last)
        })
    }

    fn stop(&mut self, error: GateError) -> GateError {
        self.stopped = Some(error);
        error
    }

    fn index(&self, seq: ParticipantSeq) -> usize {
        let mask = self.ring.len() - 1;
        usize::try_from(seq.get() & u64::try_from(mask).unwrap_or(u64::MAX)).unwrap_or(0)
    }

    /// What is known of a place.
    fn slot(&self, seq: ParticipantSeq) -> Option<&Slot> {
        let slot = &self.ring[self.index(seq)];
        (slot.place.seq == seq).then_some(slot)
    }

    fn check_window(&self, seq: ParticipantSeq) -> Result<(), GateError> {
        let ahead = seq.get().saturating_sub(self.released.get());
        if usize::try_from(ahead).unwrap_or(usize::MAX) > self.window {
            return Err(GateError::FarAhead { me: self.me, seq, released: self.released, window: self.window });
        }
        Ok(())
    }

    /// Whether the gate already holds this exact place, with at least the same certainty.
    fn is_known(&self, told: &Slot) -> bool {
        self.slot(told.place.seq).is_some_and(|held| held.place == told.place && held.provisional <= told.provisional)
    }

    /// Whether the place is provisional and not released yet, so that a correction may replace it.
    fn is_replaceable(&self, seq: ParticipantSeq) -> bool {
        seq > self.released && self.slot(seq).is_some_and(|slot| slot.provisional)
    }

    /// The contradiction between `told` and the known places, if there is one.
    fn conflict(&self, told: &Place) -> Option<GateError> {
        let (me, told) = (self.me, *told);
        if let Some(&Slot { place: held, provisional, .. }) = self.slot(told.seq) {
            if held == told && !provisional {
                return None;
            }
            if held != told && !self.is_replaceable(told.seq) {
                return Some(GateError::TwoTransactions { me, seq: told.seq, held, told });
            }
        }
        if let Some(held) = self.places.get(&told.tx).copied()
            && held != told.seq
            && !self.is_replaceable(held)
        {
            return Some(GateError::TwoPlaces { me, tx: told.tx, held, told: told.seq });
        }
        // An old place with a later order number is no duplicate: the sequence has begun again.
        let last = self.slot(self.released).filter(|_| told.seq < self.released).map(|slot| slot.place);
        for held in self.neighbours(told.seq).into_iter().flatten().chain(last) {
            let (earlier, later) = if held.seq < told.seq { (held, told) } else { (told, held) };
            if earlier.order >= later.order {
                return Some(GateError::NotRising { me, earlier, later });
            }
        }
        None
    }

    /// The nearest certain places on either side. Order numbers rise across all certain places, so checking these two
    /// finds every contradiction.
    fn neighbours(&self, seq: ParticipantSeq) -> [Option<Place>; 2] {
        let place = |seq| self.slot(seq).map(|slot| slot.place);
        let (before, after) = (ParticipantSeq::new(seq.get() - 1), seq.next());
        // The remembered released places have no gaps.
        let past = before.min(self.released);
        let before = self.known.last(self.released.next(), before).unwrap_or(past);
        let after = if after <= self.released { Some(after) } else { self.known.first(after, self.highest) };
        [place(before), after.and_then(place)]
    }

    /// Stores a place that has been checked. Released places are never changed.
    fn take(&mut self, new: Slot) {
        let Place { seq, tx, .. } = new.place;
        if seq <= self.released || self.conflict(&new.place).is_some() {
            return;
        }
        let at = self.index(seq);
        let held = self.ring[at];
        if held.place == new.place {
            self.ring[at].provisional &= new.provisional;
            self.known.set(seq, !self.ring[at].provisional);
            return;
        }
        // The slot's old place was either released more than a window ago or provisional.
        self.forget(held.place);
        if let Some(elsewhere) = self.places.get(&tx).copied() {
            let other = self.index(elsewhere);
            self.ring[other] = Slot::default();
            self.known.set(elsewhere, false);
        }
        self.places.insert(tx, seq);
        self.ring[at] = new;
        self.known.set(seq, !new.provisional);
        self.highest = self.highest.max(seq);
    }

    fn forget(&mut self, place: Place) {
        if place.seq != ParticipantSeq::default() && self.places.get(&place.tx) == Some(&place.seq) {
            self.places.remove(&place.tx);
        }
    }
}
