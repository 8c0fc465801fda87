//! Provisional answers: that each comes to its end where it was given, and that no client believes a wrong one.
//!
//! **Why apart.** When it is given, nobody can say whether a provisional answer is right. So it is kept, and judged when the
//! server that gave it delivers the entry: in that very step its client must be told how it stands.
//! **Invariants**: a request is answered provisionally once at most, by all servers and lives of servers together.
//! **Not here**: certain answers (`told`), what a client does meanwhile (`client`).
use super::check::{Broken, Checks, hold};
use super::client::{Desk, Done};
use super::model::Key;
use super::outbox::{Answered, Said};
use super::told::plain;
use super::{STANDS, Tally};
use crate::protocol::inflight::RequestKey;
use crate::protocol::machine::Standing;
use crate::types::Incarnation;

/// A provisional answer that was given.
#[derive(Debug)]
pub(super) struct Given {
    server: usize,
    inc: Incarnation,
    ask: usize,
    answer: Answered,
    /// Its entry is delivered where it was given; and its client was told how it stands.
    due: bool,
    ended: bool,
}

impl Checks {
    /// A server has delivered the entry of this request that was stamped `ts` in its own stream.
    pub(super) fn own_delivered(&mut self, server: usize, inc: Incarnation, key: &Key, ts: u64) {
        let is_it = |given: &&mut Given| {
            let of = given.answer.record.as_ref().map(|record| record.0);
            (given.server, given.inc, of) == (server, inc, Some(ts)) && plain(&given.answer.key) == *key
        };
        self.given.iter_mut().filter(is_it).for_each(|given| given.due = true);
    }

    /// What a server said in a step of answers that were not certain.
    pub(super) fn provisional(
        &mut self,
        server: usize,
        inc: Incarnation,
        said: &Said,
        desk: &Desk,
    ) -> Result<(), Broken> {
        for answer in said.answers.iter().filter(|answer| answer.standing == Standing::Provisional) {
            let ask = desk.ask_of(answer.waiter);
            let before = self.given.iter().find(|given| given.ask == ask);
            hold!(before.is_none(), "R-PROVISIONAL", "server {} gives {answer:?} after {before:?}", server + 1);
            self.given.push(Given { server, inc, ask, answer: answer.clone(), due: false, ended: false });
        }
        for (_, key) in &said.confirmed {
            let right = self.end(server, inc, key, desk);
            hold!(right == Some(true), STANDS, "server {} confirms {key:?}: {right:?}", server + 1);
        }
        for answer in said.answers.iter().filter(|answer| answer.standing != Standing::Provisional) {
            let ended = self.end(server, inc, &answer.key, desk);
            let corrects = answer.standing == Standing::Corrected;
            hold!(!corrects || ended.is_some(), "R-CONFIRM", "server {} corrects {answer:?}, never given", server + 1);
        }
        for (_, refused) in &said.refusals {
            self.end(server, inc, &refused.key, desk);
        }
        let left =
            self.given.iter().find(|given| (given.server, given.inc, given.due) == (server, inc, true) && !given.ended);
        hold!(
            left.is_none(),
            STANDS,
            "server {} has delivered what it answered, and does not say: {left:?}",
            server + 1
        );
        Ok(())
    }

    /// The client of a provisional answer whose entry is delivered is told how it stands. Whether it was right; `None` if there
    /// was none.
    fn end(&mut self, server: usize, inc: Incarnation, key: &RequestKey, desk: &Desk) -> Option<bool> {
        let is_it = |given: &Given| given.due && !given.ended && given.answer.key == *key;
        let at = self.given.iter().position(|given| (given.server, given.inc) == (server, inc) && is_it(given))?;
        self.given[at].ended = true;
        Some(self.is_right(&self.given[at].answer, desk))
    }

    fn is_right(&self, answer: &Answered, desk: &Desk) -> bool {
        self.judge(answer, desk).is_ok()
    }

    /// At the end of a schedule: how many provisional answers there were, and how many wrong ones came to their clients, each
    /// of which must have learnt better.
    pub(super) fn count_provisional(&self, tally: &mut Tally, desk: &Desk) -> Result<(), Broken> {
        tally.provisional = self.given.len() as u64;
        for given in &self.given {
            let ask = &desk.asks[given.ask];
            if ask.held_until.is_some() && !self.is_right(&given.answer, desk) {
                hold!(ask.done != Some(Done::Confirmed), STANDS, "a client believes {given:?}");
                tally.corrected += 1;
            }
        }
        Ok(())
    }
}
