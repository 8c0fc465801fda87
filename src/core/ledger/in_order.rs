//! R-TURN: a request that keeps its sender's order gets a place only if its predecessor has one.
//!
//! **How.** Such a client has one session, and its request numbers say it all ([`RequestNo::predecessor`]). After a
//! failure it begins a new chain of numbers, whose first entry fences off all that is left of the earlier ones.
//! **Why no larger window.** Within a chain, all requests below the highest have a place, which their ids find.
//! **Not here**: keeping hopeless requests out of the order (`requests::admission`), and sending them again (the
//! client).

use ordain_types::{OrderNo, Participants, Principal, RequestNo, SessionId, TxId, mutate};

use super::sessions::RequestOutcome;
use super::state::Ledger;
use super::state::verdict::InSession;

impl Ledger {
    /// Whether a request must follow its predecessor.
    #[inline(always)]
    fn keeps_order_of(&self, request: RequestNo) -> bool {
        request.is_in_order() && self.data.rules.checks_turns()
    }

    /// Whether a request that is new to its session must be refused.
    #[inline(always)]
    pub(super) fn is_out_of_turn(&self, row: u32, request: RequestNo) -> bool {
        mutate!(IgnoreTurn in self.data.backlogs.mutation => return false);
        self.keeps_order_of(request) && request.predecessor().is_some_and(|before| !self.is_answered(row, before))
    }

    #[inline(never)]
    fn is_answered(&self, row: u32, request: RequestNo) -> bool {
        matches!(self.sessions.recall(row, request), RequestOutcome::Answered(_))
    }

    /// Lets a session remember `order` as the answer to a request. Only servers of 0.1.5 and earlier order this command,
    /// for a late retry whose place they have found in their archive.
    pub(super) fn note_place(&mut self, principal: Principal, session: SessionId, request: RequestNo, order: OrderNo) {
        if !(1..=self.last_order().get()).contains(&order.get()) {
            // This ledger has never given that number, so the command is invalid.
            return;
        }
        // If the session is refused, for example because it has ended, there is nowhere to remember the answer.
        let Ok(row) = self.sessions.enter(principal, session, self.time, self.counters.delivered) else { return };
        // An outcome that another copy of the request has got meanwhile must stand. And a request that keeps its
        // sender's order may count as answered only if its predecessor does (R-TURN).
        if self.is_open(row, request) && !self.is_out_of_turn(row, request) {
            self.sessions.remember(row, request, RequestOutcome::Answered(order));
        }
    }

    /// Whether a copy of this request would still be evaluated: it is above all that the session has seen, or its slot
    /// is empty. An empty slot does not count for a request that keeps its sender's order, which was overtaken.
    fn is_open(&self, row: u32, request: RequestNo) -> bool {
        self.sessions.is_new(row, request)
            || (!request.is_in_order() && self.sessions.recall(row, request) == RequestOutcome::Open)
    }

    /// What a session remembers of a request.
    #[must_use]
    pub fn in_session(&self, principal: Principal, session: SessionId, request: RequestNo) -> InSession {
        let Some(Ok(row)) = self.sessions.find(principal, session) else { return InSession::Open };
        match self.sessions.recall(row, request) {
            RequestOutcome::Open => InSession::Open,
            RequestOutcome::Answered(order) | RequestOutcome::Foreign(order) => InSession::Placed(order),
            RequestOutcome::Refused(..) => InSession::Refused,
            RequestOutcome::TooOld => InSession::Forgotten,
        }
    }

    /// Whether a session remembers a place for this request.
    #[must_use]
    pub fn has_place(&self, principal: Principal, session: SessionId, request: RequestNo) -> bool {
        matches!(self.sessions.find(principal, session), Some(Ok(row)) if self.is_answered(row, request))
    }

    /// The outcome of a request that is not new to its session, where that differs from what its window says.
    pub(super) fn recall_in_chain(
        &self,
        row: u32,
        request: RequestNo,
        tx: TxId,
        participants: Participants<'_>,
        data: &[u8],
    ) -> Option<RequestOutcome> {
        if !self.keeps_order_of(request) {
            return None;
        }
        if request.chain() != self.sessions.highest(row).chain() {
            // A later chain has begun, which fences off this one.
            return Some(RequestOutcome::TooOld);
        }
        if self.sessions.recall(row, request) != RequestOutcome::TooOld {
            return None;
        }
        // The request has left the window. But all below the highest of a chain have a place, which the id finds.
        let order = self.by_tx(tx)?;
        self.record(order)?.matches(tx, participants, data).then_some(RequestOutcome::Answered(order))
    }
}

#[cfg(test)]
mod tests {
    use ordain_types::{Cause, OrderNo, Refusal, Span, Timestamp};

    use super::*;
    use crate::{DetailedOutcome, Entry, Limits};

    use crate::Why;
    use ordain_wire::Features;
    use ordain_wire::frame::IdShare;

    const CHAIN: u64 = RequestNo::CHAIN_LEN;
    const OUT_OF_TURN: DetailedOutcome = DetailedOutcome::Refused(Why::Cause(Cause::OutOfTurn));

    fn ledger() -> Ledger {
        let sessions = 4;
        let session_ttl = Span::secs(10);
        let mut ledger = Ledger::new(Limits {
            retain_entries: 128,
            retain_parts: 128,
            sessions,
            sessions_per_key: sessions,
            session_ttl,
            participants: 64,
        });
        ledger.require(Timestamp::new(1), Features::IN_ORDER);
        ledger
    }

    fn deliver(ledger: &mut Ledger, index: u64, tx: u8, participant: u8) -> DetailedOutcome {
        let principal = Default::default();
        let session = Default::default();
        let ts = Timestamp::new(1);
        let request = RequestNo::new(RequestNo::FIRST_IN_ORDER.get() + index);
        let tx = TxId::new([tx; 16]);
        let ids = [participant, 0, 0, 0];
        let entry = Entry { ts, principal, session, request, tx, participants: Participants::new(&ids) };
        ledger.judge(&entry, IdShare::ALL, &[])
    }

    fn numbered(order: u64) -> DetailedOutcome {
        DetailedOutcome::Numbered(OrderNo::new(order))
    }

    #[test]
    fn a_request_gets_a_place_only_behind_its_predecessor() {
        let ledger = &mut ledger();
        assert_eq!(deliver(ledger, 1, 1, 7), OUT_OF_TURN);
        assert_eq!([0, 1].map(|at| deliver(ledger, at.into(), at, 7)), [1, 2].map(numbered));
        assert_eq!(deliver(ledger, 2, 0, 8), DetailedOutcome::Refused(Refusal::TxDiffers.into()));
        // This goes through a snapshot.
        ledger.move_into(ledger.capacity, None);
        assert_eq!(deliver(ledger, 3, 3, 7), OUT_OF_TURN);
        assert_eq!(deliver(ledger, CHAIN, 3, 7), numbered(3));
    }

    #[test]
    fn a_new_chain_fences_off_the_earlier_ones() {
        let ledger = &mut ledger();
        assert_eq!([deliver(ledger, 0, 0, 7), deliver(ledger, 2 * CHAIN, 1, 7)], [1, 2].map(numbered));
        for late in [1, CHAIN, 2 * CHAIN - 1] {
            assert_eq!(deliver(ledger, late, 2, 7), DetailedOutcome::Refused(Refusal::WindowExceeded.into()));
        }
    }

    #[test]
    fn a_retry_below_the_window_gets_its_place_while_that_is_retained() {
        let ledger = &mut ledger();
        for at in 0..200 {
            assert_eq!(deliver(ledger, at.into(), at, 7), numbered(u64::from(at) + 1));
        }
        assert_eq!(deliver(ledger, 100, 100, 7), DetailedOutcome::Repeated(OrderNo::new(101)));
        for (at, participant) in [(100, 8), (5, 7)] {
            assert_eq!(
                deliver(ledger, at.into(), at, participant),
                DetailedOutcome::Refused(Refusal::WindowExceeded.into())
            );
        }
    }
}
