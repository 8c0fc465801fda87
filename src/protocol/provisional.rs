//! R-PROVISIONAL and R-CONFIRM: answers in time, before they are certain, and what becomes of them.
//!
//! **Why.** An entry is certain when every open stream has promised past it; when a server has died, that takes a change of
//! configuration. Who would rather be answered at its time stamp + D and the clocks' error, and be told in the rare case
//! that it was wrong, is answered from an [`Overlay`]: the entries known here, numbered on in the order of the merge as
//! if nothing smaller could come any more. All else goes on as without it.
//! **Why it cannot go unnoticed.** Only decided entries are told of, so every one of them is delivered by R-DELIVER at this
//! very server, and compared then. If it is as foreseen, its client hears CONFIRMED; else the true answer. Should this
//! server die before, the client asks another, which answers when it is certain.
//! **Who asked again is told only what is certain**, and so is a second copy of a request: no two servers, and no two lives
//! of one, ever give provisional answers to one request, whose confirmations could be taken for each other.
//! **Invariants**, asserted in release: no entry that was told of is cut off or passed over.
//! **Limits**: [`Settings::provisional_max`](super::machine::Settings) entries; none while the clock is not trusted, while D
//! is unknown or at its ceiling, or while the oldest has waited for longer than [`PATIENCE`] times D: nothing gets decided then.
//! **Not here**: what the next entries would get ([`super::ledger::Overlay`]); D (`bound`).
use super::answer::{Answer, Standing};
use super::inflight::{AnswerState, RequestKey};
use super::ledger::{Outcome, Overlay};
use super::machine::{Core, Insurance, Now, Outbox};
use super::stream::Next;
use super::{LocalTime, OrderNo, ServerId, Span, Timestamp};

/// When the oldest provisional answer has waited for so many times D, there are no new ones.
const PATIENCE: u64 = 20;

/// What insures the order against a silent server now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u64)]
pub enum InForce {
    /// Nothing: all wait until it speaks again.
    Off = 0,
    /// A majority goes on without it; answers are certain.
    Quorum = 1,
    /// So it does, and clients are answered at the deadline, provisionally.
    Deadline = 2,
    /// They would be, but cluster time is not trusted here.
    DeadlineWithoutClock = 3,
    /// They would be, but D is not known, or at its ceiling.
    DeadlineWithoutBound = 4,
}

impl InForce {
    /// All of them, by number.
    pub const ALL: [Self; 5] =
        [Self::Off, Self::Quorum, Self::Deadline, Self::DeadlineWithoutClock, Self::DeadlineWithoutBound];

    /// The word in `ordain status`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::Quorum => "quorum",
            Self::Deadline => "deadline",
            Self::DeadlineWithoutClock => "deadline_without_clock",
            Self::DeadlineWithoutBound => "deadline_without_bound",
        }
    }
}

impl<W: Copy> Core<W> {
    /// What insures the order now.
    #[must_use]
    pub fn in_force(&self, now: Now) -> InForce {
        let Some(bound) = self.bound() else { return InForce::Off };
        let is_measured = self.settings.insurance == Insurance::Measured;
        match self.overlay {
            None => InForce::Quorum,
            Some(_) if !self.trusts_clock(now) => InForce::DeadlineWithoutClock,
            Some(_) if is_measured && bound >= self.settings.delays.ceil => InForce::DeadlineWithoutBound,
            Some(_) => InForce::Deadline,
        }
    }

    /// R-PROVISIONAL, again and again until it fails. Returns when the next deadline comes.
    pub(super) fn answer_early(&mut self, now: Now, out: &mut impl Outbox<W>) -> LocalTime {
        if self.overlay.is_none() || !self.is_member() || self.in_force(now) != InForce::Deadline {
            return LocalTime::NEVER;
        }
        let Some(mut overlay) = self.overlay.take() else { return LocalTime::NEVER };
        let again = self.foresee(now, &mut overlay, out);
        self.overlay = Some(overlay);
        again
    }

    fn foresee(&mut self, now: Now, overlay: &mut Overlay, out: &mut impl Outbox<W>) -> LocalTime {
        let patience = Span::new(self.bound().unwrap_or_default().get() + self.settings.eps.get());
        // What has come in and is not read yet may be smaller: the clock counts as it stood when all had been read.
        let unread = now.local.since(now.heard);
        let clock = Timestamp::new(now.clock.get().saturating_sub(unread.get()));
        while let Some((row, ts)) = self.next_known() {
            let server = self.streams[row].id.server;
            if overlay.last().is_some_and(|last| (ts, server) < last.place) {
                // It came late, and what was told is wrong: R-CONFIRM will say so, and there is nothing more to tell before.
                return LocalTime::NEVER;
            }
            let due = ts.plus(patience);
            if clock < due {
                return now.local.plus(due.since(clock));
            }
            let oldest = overlay.first().map_or(ts, |first| first.place.0);
            let is_stuck = now.clock.since(oldest).get() > patience.get().saturating_mul(PATIENCE);
            if is_stuck || !self.is_decided(row, self.streams[row].unforeseen().0) {
                return LocalTime::NEVER;
            }
            let Some((entry, next)) = self.streams[row].unforeseen_entry() else { return LocalTime::NEVER };
            let share = self.streams.id_share(row, self.streams[row].unforeseen().0);
            let Some(outcome) = overlay.foresee(&self.ledger, &entry, share, server) else {
                return LocalTime::NEVER;
            };
            let key = RequestKey { principal: entry.principal, session: entry.session, request: entry.request };
            self.streams[row].foresee(next);
            if let Outcome::Numbered(order) = outcome
                && self.streams.writes(self.streams[row].id)
            {
                self.tell_early(overlay, key, order, out);
            }
        }
        LocalTime::NEVER
    }

    /// The smallest entry, by (time stamp, server), that is neither delivered nor foreseen. As in R-DELIVER, none is while a
    /// closed stream lacks a frame.
    fn next_known(&self) -> Option<(usize, Timestamp)> {
        let mut best: Option<(Timestamp, ServerId, usize)> = None;
        for (row, stream) in self.streams.live().iter().enumerate() {
            match stream.next_unforeseen() {
                Next::Entry(ts) => {
                    let candidate = (ts, stream.id.server, row);
                    best = Some(best.map_or(candidate, |best| best.min(candidate)));
                }
                Next::Lacking => return None,
                Next::Nothing => {}
            }
        }
        best.map(|(ts, _, row)| (row, ts))
    }

    fn tell_early(&mut self, overlay: &mut Overlay, key: RequestKey, order: OrderNo, out: &mut impl Outbox<W>) {
        let instance = self.instance();
        let Some(waiting) = self.inflight.find(&key) else {
            panic!("own entry of request {} has no place among those under way", key.request);
        };
        let Some(waiter) = waiting.waiter.filter(|_| waiting.told == AnswerState::Nothing) else { return };
        waiting.told = AnswerState::Provisionally;
        let depth = waiting.depth;
        let grant = self.flow.grant(waiting.share);
        overlay.tell_last();
        let (standing, ledger) = (Standing::Provisional, &self.ledger);
        out.answer(waiter, &Answer { key, order, depth, instance, standing, grant, ledger, overlay: Some(overlay) });
        self.counters.answered += 1;
        self.counters.provisional += 1;
    }

    /// R-CONFIRM: an entry was delivered. True if its client was told of it, and rightly: it was the next one foreseen, with the
    /// same outcome, and so were all with a number before it.
    #[inline]
    pub(super) fn was_foreseen(&mut self, place: (Timestamp, ServerId), outcome: Outcome) -> bool {
        let Some(overlay) = self.overlay.as_deref_mut() else { return false };
        let Some(first) = overlay.first().copied() else { return false };
        assert!(
            place <= first.place,
            "{place:?} is delivered, and {:?} before it was not, though decided",
            first.place
        );
        if (first.place, first.outcome) == (place, outcome) {
            overlay.settle();
            return first.told;
        }
        // A smaller one that came late. If it uses no number, no answer is other than it was told.
        if first.place == place || matches!(outcome, Outcome::Numbered(_)) {
            self.counters.misorders += 1;
            self.forget_foreseen();
        }
        false
    }

    /// Nothing is foreseen any more. Whoever was told is told the truth when that is known.
    pub(super) fn forget_foreseen(&mut self) {
        if let Some(overlay) = self.overlay.as_deref_mut() {
            overlay.clear();
            self.streams.forget_foreseen();
        }
    }
}
