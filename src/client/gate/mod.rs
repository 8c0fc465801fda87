//! A participant's gate: responses in, in any order; this participant's transactions out, in its own sequence's order.
//!
//! **The problem.** Several Tx hosts forward to a participant the places its transactions got. They come late, out of order,
//! more than once, or never, if a Tx host dies. A participant that waits for each predecessor's own response waits in a
//! cascade: for Tx hosts that wait for others. The history in a response ends that: it says which transactions precede.
//!
//! **What may be applied when.** [`Participant::next`] releases place s when s - 1 was released and the identity (transaction
//! and order number) of s is known: from a response for s, from the history of a response for a later place (a history of
//! depth h names the h places before it, so it bridges a gap of h), or from a record fetched from the service. The
//! participant has executed that transaction already, or will when its Tx host sends it: what it lacked was only its place.
//! So a response that overtakes others waits for none of them, as long as fewer are missing than its history is deep.
//!
//! *Why this is right.* The service gives each participant a dense sequence whose order is that of the one global order,
//! and never gives a place twice. Every place below a released one was released before it (the gate counts, it does not
//! skip), so by induction what was released is exactly the beginning of the service's sequence. A response, a history and
//! a record are three tellings of the same function from places to transactions; if two tellings differ, one of them is not
//! the service's, and the gate stops for good rather than guess ([`GateError::stops`]).
//!
//! **Provisional places** (`insurance.mode = deadline`, and a Tx host that passes such places on). A response may come before its
//! place is certain. It is released in its turn, with [`Released::provisional`], and so are places known from its history only.
//! The Tx host tells the certain place later: offer that too; taken without an error, it is the place. Before the release it
//! replaces what was wrong; after it, what was applied is in the wrong order, which nothing here can mend: the gate stops with
//! a contradiction. That is the price of this mode, and who will not pay it has his Tx hosts hold provisional places, as they
//! do if not told otherwise. A provisional response that contradicts what is certain is ignored: its correction is on its way.
//!
//! **What it costs.** Nothing is allocated after construction; an offer costs about one table lookup a place that it tells
//! for the first time. Memory is bounded by the window: places further ahead are refused ([`GateError::FarAhead`]), and as
//! many released ones are remembered, to notice that they are told otherwise. What is older is not compared.
//!
//! **Restart.** A participant that keeps the instance and the last applied place with its state begins with
//! [`Participant::resume`]. What it missed meanwhile comes from histories, or from the service, which
//! [`Participant::catch_up`] asks for all that follows, as [`Participant::fetch`] does for what [`Participant::missing`]
//! names. Whoever asks in a way of his own feeds what he got to [`Participant::record`] and [`Participant::retained_from`].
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

mod error;
mod forward;
mod known;

use std::collections::HashMap;
use std::ops::RangeInclusive;

pub use self::error::GateError;
pub use self::forward::forwarded;
use crate::types::{HISTORY_MAX, Instance, NodeId, OrderNo, ParticipantSeq, TxId};

/// The widest window: a gate of this takes about 200 MB.
pub const WINDOW_MAX: usize = 1 << 20;

/// One place of a participant's sequence, and who has it.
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
    /// It may be corrected yet, and so may its history: see the [module's text](self).
    pub provisional: bool,
    /// What precedes it, newest first: the places seq - 1, seq - 2 ..
    pub history: H,
}

/// What told a place.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Source {
    /// Its own response.
    #[default]
    Response,
    /// The history of a later one.
    History,
    /// A record of the service.
    Record,
}

/// A transaction that may be applied now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Released {
    /// Its place.
    pub place: Place,
    /// What told it first.
    pub source: Source,
    /// It may be corrected yet: apply it only so that it can be undone, or wait. See the [module's text](self).
    pub provisional: bool,
}

/// A place in the ring; number zero: nothing.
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
    /// Places by number, modulo its length of twice the window: what is ahead, and as many that were released.
    ring: Box<[Slot]>,
    /// Which places after `released` are known and not provisional.
    known: known::Known,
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
            known: known::Known::new(2 * window),
            // Twice what it ever holds: then removals never make it grow.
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

    /// Whether it is known who has a place; the gate remembers some released ones too.
    #[must_use]
    pub fn knows(&self, seq: ParticipantSeq) -> bool {
        // An empty slot has the number zero, which is no place.
        seq.get() > 0 && self.slot(seq).is_some()
    }

    /// The service is of this instance, whatever it told.
    ///
    /// # Errors
    /// [`GateError::OtherInstance`], which stops the gate, if the gate is of another; what stopped it before.
    pub fn heard_from(&mut self, instance: Instance) -> Result<(), GateError> {
        if let Some(stopped) = self.stopped {
            return Err(stopped);
        }
        if self.instance == Instance::NONE || instance == Instance::NONE || self.instance == instance {
            return Ok(());
        }
        Err(self.stop(GateError::OtherInstance { me: self.me, ours: self.instance, told: instance }))
    }

    /// Takes a response. What it tells again changes nothing, in whatever order.
    ///
    /// # Errors
    /// [`GateError`]: nothing was taken of the response. If it [stops the gate](GateError::stops), or something did
    /// before, nothing will be released any more.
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
                return Err(malformed("its history is deeper than any is"));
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
        // What is known already is told again by every history: it is neither compared with the rest nor taken.
        let mut new = [Slot::default(); HISTORY_MAX + 1];
        let mut count = 0;
        for (at, place) in told.iter().enumerate() {
            // A provisional response lacks a transaction that nobody knew in time: its history is no more certain than itself.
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
                // Known to be wrong already, all of it: the correction is on its way.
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

    /// Takes a record of the service, as a query for this participant's sequence tells it.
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

    /// The service answers places from `from` on only.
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

    /// The places that hold up known ones: below the highest known, not released and not known. Rising, as ranges.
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

    /// Known just so, and not to be confirmed by this.
    fn is_known(&self, told: &Slot) -> bool {
        self.slot(told.place.seq).is_some_and(|held| held.place == told.place && held.provisional <= told.provisional)
    }

    /// Known, provisional and not released: may be told otherwise.
    fn is_replaceable(&self, seq: ParticipantSeq) -> bool {
        seq > self.released && self.slot(seq).is_some_and(|slot| slot.provisional)
    }

    /// What is known and cannot be true together with `told`.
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

    /// The nearest places on either side that are known for certain: among all that are, order numbers rise, so these two
    /// contradict what any would.
    fn neighbours(&self, seq: ParticipantSeq) -> [Option<Place>; 2] {
        let place = |seq| self.slot(seq).map(|slot| slot.place);
        let (before, after) = (ParticipantSeq::new(seq.get() - 1), seq.next());
        // All that is remembered of the past is known without a gap.
        let past = before.min(self.released);
        let before = self.known.last(self.released.next(), before).unwrap_or(past);
        let after = if after <= self.released { Some(after) } else { self.known.first(after, self.highest) };
        [place(before), after.and_then(place)]
    }

    /// Keeps what was checked. Places up to the last released one are of the past: remembered ones stay as they are.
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
        // What stood here is another lap's, released more than a window ago and forgotten now; or it was provisional.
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
