//! Follows a cluster into its successor, and notices when places that the client knows of are gone (R-LANDMARK).
//!
//! **Which requests name a landmark.** A rollback stops all servers, so a client that is answered steadily needs none.
//! Retries name one, as do requests with a token that is not the client's latest, and all requests after a silence,
//! until a server has confirmed it.
//! **After a loss** the client sends all requests with its last token from before. So the servers refuse them, and the
//! program is told by each, until it accepts the loss.

use ordain_types::{Cut, Instance, OrderNo, Refusal, Span, Timestamp, mutate};
use ordain_wire::client::Refused;
use ordain_wire::history::{Ancestry, Fit, History, HistoryView, Landmark};

use super::Machine;
use crate::retry_token::RetryToken;
use crate::sans_io::in_flight::Queue;
use crate::sans_io::latest_order::LatestOrder;
use crate::sans_io::types::{Loss, RefusalDetails};

impl Machine {
    /// Lets new transactions be ordered again after a loss.
    pub const fn accept_loss(&mut self) {
        self.before_loss = None;
    }

    /// For transactions that speak of others by their numbers. After a restore those numbers may mean other
    /// transactions, so even a request that was still waiting for its first attempt must not be ordered there.
    pub const fn tie_to_history(&mut self) {
        self.ties_unsent = true;
    }

    /// Whether this is the client's instance, or one that it continues.
    #[must_use]
    pub fn continues(&self, instance: Instance) -> bool {
        instance == self.instance || self.ancestry.has(instance)
    }

    /// A token of the history that the client follows.
    #[inline(always)]
    pub(super) fn token_since(&self, since: OrderNo) -> RetryToken {
        RetryToken::new(self.instance, since).knowing(self.latest.landmark)
    }

    /// Handles the HISTORY that came with an OPENED of the client's instance. `nonce` is that of the OPEN.
    #[cold]
    pub(super) fn on_history(&mut self, nonce: u64, history: &HistoryView<'_>) {
        self.ancestry = history.ancestry();
        let History { asked, newest, fit } = history.head;
        // The OPEN has asked about the client's current landmark, or about an earlier one that is still unchecked.
        let is_current = asked == self.latest.landmark;
        // `Ahead` means that the landmark is ahead of the server, which therefore cannot judge it.
        let settles_earlier = self.latest.unchecked == Some(asked) && fit != Fit::Ahead;
        if settles_earlier {
            self.latest.unchecked = None;
        }
        if (is_current || settles_earlier) && fit == Fit::Lost {
            self.on_rollback(asked);
        }
        // All servers reply to a probe. The first confirmation moves the landmark on, so the other replies name an
        // earlier one.
        let was_confirmed = self.latest.confirmed_by == Some(nonce) && fit != Fit::Lost;
        // The server's newest landmark is safe to take if that server has the client's, or the client has none to lose.
        if (is_current && fit == Fit::Held) || self.latest.landmark == Landmark::NONE {
            self.latest.confirm(newest);
            self.latest.confirmed_by = LatestOrder::is_probe(nonce).then_some(nonce);
        } else if !was_confirmed {
            // The current landmark is unconfirmed, even if an earlier one is held. So the next requests name it.
            self.latest.is_doubted = true;
        }
    }

    /// The order lacks a landmark of the client's own.
    #[cold]
    pub(super) fn on_rollback(&mut self, lost: Landmark) {
        self.latest.landmark = lost;
        self.tie_requests_to_old_history();
        self.note_loss();
    }

    /// Prepares to go on with a successor: an instance that was restored from the client's. The successor has the
    /// sessions, so requests stay in flight. Notes a loss if the restore may have dropped a place that the program
    /// knows.
    pub(super) fn on_successor(&mut self, ancestry: &Ancestry) {
        self.tie_requests_to_old_history();
        let highest_seen = self.latest.last;
        // A cut is the last number that a restore has kept. This is the first cut that may have lost any transaction,
        // though perhaps none that the program knows of.
        let Some(cut) = ancestry.first_loss(self.instance, highest_seen) else { return };
        let has_lost_seen_number = cut.order < highest_seen;
        // A client that has never opened a session got its instance from the program. The program may remember numbers
        // from an earlier run, so any loss may concern it.
        if has_lost_seen_number || !self.latest.has_opened {
            self.note_loss();
        }
    }

    fn note_loss(&mut self) {
        if self.before_loss.is_none() {
            self.before_loss = Some(self.token_since(self.latest.last));
        }
        self.latest.forget();
    }

    /// Called when the client learns of a rollback or a restore, before it forgets the old history.
    ///
    /// A request that was sent may have got a place that is now lost. So it gets a retry token that names the old
    /// history. With that token, the servers refuse a retry that could order the transaction a second time.
    fn tie_requests_to_old_history(&mut self) {
        self.lookups.forgotten = OrderNo::default();
        for slot in self.pool.slots() {
            let flight = self.pool.get_mut(slot);
            if flight.queue == Queue::Nowhere {
                continue;
            }
            // `since` is an order number from before the request's first attempt. An unsent request usually has none.
            let since = match flight.since {
                Some(since) => since,
                // This client's transactions refer to others by number, so even an unsent one needs the old history.
                None if self.ties_unsent => self.latest.last,
                // The request cannot have a place yet, so it may be ordered in the new history.
                None => continue,
            };
            // Parts of an answer from the old history must not be joined with parts from the new one.
            if let Some(assembly) = flight.assembly.take() {
                self.answers.release(assembly);
            }
            // Likewise, forget which servers have agreed on a provisional answer.
            if let Some(provisional) = &mut flight.early {
                provisional.renumber();
            }
            if !flight.has_token {
                self.pool.set_token(slot, self.token_since(since));
            }
        }
    }

    /// Brings a request's retry token up to date, and returns the landmark for its next attempt: the transaction that
    /// the servers must find in their history.
    #[inline(never)]
    pub(super) fn landmark_for(&mut self, slot: u32) -> Landmark {
        self.replace_token_after_loss(slot);
        let Some(token) = self.pool.token(slot) else { return self.latest.landmark };
        // If a restore may have lost the transaction, the attempt asks only for a place from before that cut.
        self.cut_for(token).map_or(token.landmark, |cut| Landmark::only_through(cut.order))
    }

    /// After a rollback or a restore has lost places, no new transaction may be ordered until the program has called
    /// `accept_loss`. Until then a request gets the client's last token from before the loss, for which the servers
    /// refuse a new place. The request keeps its own token if that restricts it at least as much.
    #[inline(always)]
    fn replace_token_after_loss(&mut self, slot: u32) {
        if let Some(before_loss) = self.before_loss
            && self.overrides_token(before_loss, slot)
        {
            self.pool.set_token(slot, before_loss);
        }
    }

    /// Whether the client's token from before a loss replaces a request's own. The earlier cut counts, as in
    /// `takes_answer`. Otherwise the servers would repeat an answer that is not taken.
    fn overrides_token(&self, before_loss: RetryToken, slot: u32) -> bool {
        let Some(request_cut) = self.cut_of_request(slot) else { return true };
        self.cut_for(before_loss).is_some_and(|cut| cut.order < request_cut.order)
    }

    fn cut_of_request(&self, slot: u32) -> Option<Cut> {
        self.cut_for(self.pool.token(slot)?)
    }

    /// The cut at which a transaction with this token may have been lost.
    pub(super) fn cut_for(&self, token: RetryToken) -> Option<Cut> {
        self.ancestry.first_loss(token.instance(), token.order())
    }

    /// Whether the number `order` is safe to report, in the answer to a request with a retry token of its own.
    ///
    /// The server has checked its history only against that token, which may be older than what the client knows. So an
    /// unnoticed rollback may have given the request a number that the program knows for another transaction. If that
    /// is possible, this returns false, and the request's retry settles the question.
    #[inline(never)]
    pub(super) fn takes_answer(&mut self, slot: u32, order: OrderNo, ts: Timestamp) -> bool {
        if let Some(lost) = self.latest.on_unchecked_answer(order, ts) {
            self.on_rollback(lost);
        }
        if let Some(before_loss) = self.before_loss {
            return self.has_survived_loss(before_loss, slot, order);
        }
        if let Some(token) = self.token_to_check_number(slot, order) {
            // The retry carries this token, so the servers will refuse it if there was a rollback.
            self.pool.set_token(slot, token);
            self.pool.get_mut(slot).has_new_landmark = true;
            return false;
        }
        // An earlier copy of this answer may have set the flag above. No answer counts until the retry has been sent.
        !self.pool.get(slot).has_new_landmark
    }

    /// Whether the number `order`, which the request in `slot` has got, means the same as before a loss of places. That
    /// is certain only up to a cut, the last number that a restore has kept. `before_loss` is the client's last token
    /// from before the loss.
    #[inline(always)]
    fn has_survived_loss(&self, before_loss: RetryToken, slot: u32, order: OrderNo) -> bool {
        // If the loss was a restore, its cut counts. A rollback has no cut. But the request may date from before an
        // earlier restore, and no rollback of the restored instance goes back beyond that restore's cut.
        let cut = self.cut_for(before_loss).or(self.cut_of_request(slot));
        cut.is_some_and(|cut| order <= cut.order)
    }

    /// The token with which a request must be retried before the number `order` in its answer can be trusted; `None` if
    /// no retry is needed. A token has a landmark: a transaction that the servers must find in their history.
    ///
    /// Suppose that the client knows the numbers up to 24, and then hears nothing for a while. A request with the
    /// landmark 9 now gets the number 12. A rollback during the silence may have given 12 out again, and the timestamp
    /// need not show that. A retry with the landmark 24 finds out.
    #[inline(always)]
    fn token_to_check_number(&self, slot: u32, order: OrderNo) -> Option<RetryToken> {
        mutate!(CheckKnownNumbers => return None);
        // This is the client's landmark from before a silence (24 above), unless a server has confirmed it since.
        let unconfirmed = self.latest.doubted()?;
        let token = self.pool.token(slot)?;
        // The server has checked all numbers up to the token's landmark. If the token is from before a restore that may
        // have lost places, the attempt has asked only for a place that the restore has kept, so any number is checked.
        let is_checked = order <= token.landmark.order || self.cut_for(token).is_some();
        if is_checked || order > unconfirmed.order {
            return None;
        }
        Some(token.knowing(unconfirmed))
    }

    /// Turns an answer into a refusal if it proves a rollback, and returns whether it has done so.
    ///
    /// `before_loss` names the newest place that the client knew before a restore. Numbers rise with timestamps, so an
    /// answer with a later timestamp but no higher number is of another history. The old instance was then rolled back
    /// before it was restored, which the servers cannot tell.
    #[inline(never)]
    pub(super) fn refuses_answer(&mut self, slot: u32, order: OrderNo, ts: Timestamp) -> bool {
        let contradicts = |known: &RetryToken| order <= known.landmark.order && known.landmark.is_before(ts);
        let Some(known) = self.before_loss.filter(contradicts) else { return false };
        // Record the refusal that a server sends for a rollback. `loss_of` reads it, and the lost place from the token.
        let refusal = Refusal::WindowExceeded;
        let detail = Refused::ROLLED_BACK;
        self.pool.set_token(slot, known);
        self.pool.get_mut(slot).last_refusal = Some(RefusalDetails { refusal, retry_after: Span::default(), detail });
        true
    }

    /// The loss for which a request with this token was refused, if any.
    #[inline(never)]
    pub(super) fn loss_of(&self, slot: u32, token: RetryToken) -> Option<Loss> {
        let verdict = self.pool.get(slot).last_refusal?;
        if verdict.refusal != Refusal::WindowExceeded {
            return None;
        }
        match verdict.detail {
            Refused::BEYOND_CUT => self.cut_for(token).map(Loss::BeyondCut),
            Refused::ROLLED_BACK => Some(Loss::RolledBack(token.landmark.order)),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use ordain_types::Fix;
    use ordain_types::Mutated;
    use ordain_wire::auth::PrincipalKey;

    use super::*;
    use crate::sans_io::Config;

    #[test]
    fn an_answer_before_a_cut_shows_a_rollback_that_came_before_the_restore() {
        let parent = Instance::new(7);
        let known = Landmark { order: OrderNo::new(30), stamp: 1 << 30 };
        for (ts, loss) in [(1 << 29, None), (1 << 31, Some(Loss::RolledBack(known.order)))] {
            let mut client = Machine::new(Config::new(3, "user".into(), PrincipalKey::from_bytes([1; 32]), 1)).unwrap();
            client.instance = parent;
            client.latest.has_opened = true;
            client.latest.confirm(known);
            client.on_successor(&Ancestry::default().then(Cut::new(parent, OrderNo::new(15), false)));
            client.pool.set_token(0, RetryToken::new(parent, OrderNo::new(12)));
            assert_eq!(client.refuses_answer(0, OrderNo::new(15), Timestamp::new(ts)), loss.is_some());
            assert_eq!(client.loss_of(0, client.pool.token(0).unwrap()), loss);
        }
    }

    /// The program knows the numbers up to 24. Its retry gets 12, with a timestamp from before the silence.
    #[test]
    fn after_a_silence_a_number_that_the_program_may_know_waits_for_the_clients_landmark() {
        let landmark = |order| Landmark { order: OrderNo::new(order), stamp: 1 << 30 };
        let undone = Mutated::new(Fix::CheckKnownNumbers);
        for (case, mutation, is_doubted, order, is_taken) in [
            ("it may be another transaction's", Mutated::NONE, true, 12, false),
            ("without the fix", undone, true, 12, true),
            ("there was no silence", Mutated::NONE, false, 12, true),
            ("the token covers it", Mutated::NONE, true, 9, true),
            ("it is new", Mutated::NONE, true, 25, true),
        ] {
            Fix::undo(mutation);
            let mut client = Machine::new(Config::new(3, "user".into(), PrincipalKey::from_bytes([1; 32]), 1)).unwrap();
            client.latest.confirm(landmark(24));
            client.latest.is_doubted = is_doubted;
            client.pool.set_token(0, RetryToken::new(client.instance, OrderNo::new(9)).knowing(landmark(9)));
            for copy in 0..2 {
                let ts = Timestamp::new(1 << 29);
                assert_eq!(client.takes_answer(0, OrderNo::new(order), ts), is_taken, "{case}, copy {copy}");
            }
            assert_eq!(client.landmark_for(0), landmark(if is_taken { 9 } else { 24 }), "{case}");
        }
    }

    #[test]
    fn an_unsent_request_gets_no_place_beyond_a_cut_if_it_is_tied_to_its_history() {
        let parent = Instance::new(7);
        let cut = Cut::new(parent, OrderNo::new(15), false);
        for is_tied in [false, true] {
            let mut client = Machine::new(Config::new(3, "user".into(), PrincipalKey::from_bytes([1; 32]), 1)).unwrap();
            client.instance = parent;
            client.latest.has_opened = true;
            if is_tied {
                client.tie_to_history();
            }
            client.pool.get_mut(0).queue = Queue::Out;
            let ancestry = Ancestry::default().then(cut);
            client.on_successor(&ancestry);
            client.ancestry = ancestry;
            assert_eq!(client.landmark_for(0) == Landmark::only_through(cut.order), is_tied);
        }
    }

    #[test]
    fn a_landmark_from_a_late_opened_is_not_carried_past_a_cut() {
        let instance = Instance::new(7);
        let newest = Landmark { order: OrderNo::new(2), stamp: 9 };
        for is_doubted in [false, true] {
            for (cut, kept) in [(0, Landmark::NONE), (1, Landmark::NONE), (2, newest)] {
                let mut client =
                    Machine::new(Config::new(3, "user".into(), PrincipalKey::from_bytes([1; 32]), 1)).unwrap();
                client.instance = instance;
                client.latest.has_opened = true;
                client.latest.is_doubted = is_doubted;
                client.latest.confirm(newest);
                client.on_successor(&Ancestry::default().then(Cut::new(instance, OrderNo::new(cut), false)));
                assert_eq!((client.latest.landmark, client.before_loss.is_some()), (kept, cut < 2), "cut at {cut}");
            }
        }
    }

    #[test]
    fn after_a_rollback_of_a_successor_only_answers_from_before_its_cut_are_taken() {
        let parent = Instance::new(7);
        let successor = Instance::new(8);
        for (of, order, is_taken) in [(parent, 5, true), (parent, 6, false), (successor, 5, false)] {
            let mut client = Machine::new(Config::new(3, "user".into(), PrincipalKey::from_bytes([1; 32]), 1)).unwrap();
            client.instance = successor;
            client.ancestry = Ancestry::default().then(Cut::new(parent, OrderNo::new(5), false));
            client.on_rollback(Landmark { order: OrderNo::new(9), stamp: 9 });
            client.pool.set_token(0, RetryToken::new(of, OrderNo::new(2)));
            assert_eq!(client.takes_answer(0, OrderNo::new(order), Timestamp::new(1)), is_taken, "{order} of {of}");
        }
    }

    /// The client has followed a restore at 10. That is given up for another of the same parent, at 40.
    #[test]
    fn a_retry_asks_for_no_place_that_the_client_would_not_take() {
        let mut machine = Machine::new(Config::new(3, "user".into(), PrincipalKey::from_bytes([1; 32]), 1)).unwrap();
        let [parent, branch] = [1, 2].map(Instance::new);
        let [early, late] = [10, 40].map(OrderNo::new);
        machine.ancestry = Ancestry::default().then(Cut::new(parent, late, false)).with_branch(branch, early);
        machine.before_loss = Some(RetryToken::new(branch, OrderNo::new(19)));
        machine.pool.set_token(0, RetryToken::new(parent, OrderNo::new(5)));
        let asked = machine.landmark_for(0);
        assert!(machine.takes_answer(0, asked.order, Timestamp::new(1)), "{asked:?}");
        assert_eq!(asked, Landmark::only_through(early));
    }
}
