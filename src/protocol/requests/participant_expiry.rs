//! When to forget idle participants. This is off unless `participant_ttl` is set.
//!
//! **How.** A member regularly notes its last order number. When it has refused a request as `participants_full`, it puts an
//! entry into the order that names the number of one time to live ago. At that entry, every ledger forgets the participants
//! that no later record names.
//! **Why by the local clock.** The entry alone decides, so servers need not agree on the time, and a cluster clock that jumps
//! ahead makes nobody idle.
//! **Limits**: [`STEPS`] entries of a server in a time to live, because each makes all ledgers pass over their participants.
use super::admission::control_entry;
use super::in_flight::RequestKey;
use crate::protocol::replica::Replica;
use crate::protocol::replica::io::Now;
use crate::types::{LocalTime, OrderNo, Principal, Refusal, RequestNo, SessionId, Span, Timestamp, TxId};
use crate::wire::Features;

const STEPS: usize = 4;

/// How far the order had come during the last time to live.
#[derive(Debug, Default)]
pub(crate) struct Idle {
    /// The last order number at each step, oldest first. The first is at least a time to live old.
    marks: [OrderNo; STEPS + 1],
    step_at: LocalTime,
    /// This server has refused a request for lack of ids since its last entry.
    is_short: bool,
}

impl Idle {
    pub(crate) fn note_refusal(&mut self, why: Refusal) {
        self.is_short |= why == Refusal::ParticipantsFull;
    }

    /// Takes the next step if it is due. Returns the number up to which to forget, if there is a need.
    fn due(&mut self, now: LocalTime, ttl: Span, last: OrderNo) -> Option<OrderNo> {
        if now >= self.step_at {
            self.marks.rotate_left(1);
            self.marks[STEPS] = last;
            self.step_at = now.plus(Span::new(ttl.get().div_ceil(STEPS as u64)));
        }
        (self.is_short && self.marks[0].get() > 0).then_some(self.marks[0])
    }
}

impl<W: Copy> Replica<W> {
    /// A part of every round. Returns when to look again.
    #[inline]
    pub(crate) fn idle_turn(&mut self, now: Now) -> LocalTime {
        let Some(ttl) = self.settings.participant_ttl.filter(|_| self.is_member()) else { return LocalTime::NEVER };
        let Some(through) = self.state.participant_expiry.due(now.local, ttl, self.ledger.last_order()) else {
            return self.state.participant_expiry.step_at;
        };
        let session = SessionId { created: Timestamp::default(), nonce: through.get() };
        let key = RequestKey { principal: Principal::default(), session, request: RequestNo::default() };
        let has_room = !self.draining && !self.streams.has_backlog() && !self.in_flight.is_full();
        let is_ready = has_room && self.all_support(Features::QUOTA, now) && self.has_quorum(now);
        if is_ready && self.append_control_entry(now, &control_entry(key, TxId::default())) {
            (self.state.participant_expiry.is_short, self.state.participant_expiry.marks[0]) =
                (false, OrderNo::default());
        }
        self.state.participant_expiry.step_at
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_forgotten_without_need_or_before_its_time() {
        let (mut idle, mut random) = (Idle::default(), fastrand::Rng::with_seed(1));
        // The order number equals the time.
        let due = |idle: &mut Idle, now| idle.due(LocalTime::new(now), Span::new(101), OrderNo::new(now));
        idle.note_refusal(Refusal::SessionsFull);
        assert!((1..500).all(|now| due(&mut idle, now).is_none()));
        idle.note_refusal(Refusal::ParticipantsFull);
        for now in (500..5_000).filter(|_| random.bool()) {
            assert!((101..200).contains(&(now - due(&mut idle, now).unwrap().get())));
        }
    }
}
