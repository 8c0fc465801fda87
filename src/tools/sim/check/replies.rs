//! Checks the replies to clients: places, sequences and histories must be exact, and refusals must have a cause.
//!
//! **Why.** Servers that agree with each other may still answer wrongly: an answer of another request, a history one
//! record short, a final refusal of what is then numbered.
//! **Not here**: real-time order, which is asserted where numbers are given (`check`).
use ordain_protocol::replica::{Finality, Refused};
use ordain_protocol::requests::in_flight::RequestKey;
use ordain_types::{Cause, Refusal};

use super::{Broken, Checks};
use crate::model::{Key, is_in_order};
use crate::outbox::{Answered, StepOutput};
use crate::workload::{Attempt, Workload};

/// Converts a request key to the reference ledger's form.
pub(crate) fn plain(key: &RequestKey) -> Key {
    Key { principal: key.principal.get(), session: key.session, request: key.request.get() }
}

/// What the client at this port has sent under a key, to which it gets a reply.
fn attempt<'w>(key: &Key, port: u32, workload: &'w Workload) -> Result<&'w Attempt, Broken> {
    let attempt = workload.attempts(key).iter().find(|attempt| u32::from(attempt.port) == port);
    attempt.ok_or_else(|| Broken {
        rule: "answers",
        what: format!("port {port} gets a reply to {key:?}, which it never sent"),
    })
}

impl Checks {
    /// Checks the answers and refusals of one step.
    pub(crate) fn replies(
        &mut self,
        server: usize,
        output: &StepOutput,
        from: u64,
        workload: &Workload,
    ) -> Result<(), Broken> {
        for answer in output.answers.iter().filter(|answer| answer.standing != Finality::Provisional) {
            self.judge(answer, workload)
                .map_err(|broken| Broken { what: format!("server {}: {}", server + 1, broken.what), ..broken })?;
            self.answered = self.answered.max(answer.order);
        }
        // Request 0 stands for an OPEN.
        for (waiter, refused) in output.refusals.iter().filter(|(_, refused)| refused.key.request.get() > 0) {
            self.refusal(server, *waiter, refused, from, workload)?;
        }
        Ok(())
    }

    /// Checks an answer against the entries delivered so far at any server.
    pub(crate) fn judge(&self, answer: &Answered, workload: &Workload) -> Result<(), Broken> {
        let key = plain(&answer.key);
        let &Attempt { ref body, depth, .. } = attempt(&key, answer.waiter, workload)?;
        let known = self.model.answer(&key);
        let order = answer.order;
        hold!(
            self.model.is_answer(&key, order),
            "I7",
            "{key:?} is answered with number {order}; its number is {known:?}"
        );
        hold!(answer.depth == depth, "answers", "asked for depth {depth} by {key:?}, answered to {}", answer.depth);
        let instance = self.configuration.map(|held| held.instance);
        hold!(Some(answer.instance) == instance, "answers", "an answer of instance {}", answer.instance);
        let Some((ts, tx, answered)) = &answer.record else {
            return Err(Broken { rule: "answers", what: format!("there is no record of number {order}") });
        };
        let parts: Vec<(u32, u64)> = answered.iter().map(|part| (part.id, part.seq)).collect();
        self.record(order, *ts, *tx, &parts)?;
        hold!(*tx == body.tx, "answers", "{key:?} asked for {}, is answered with {tx}", body.tx);
        let same = parts.iter().map(|(id, _)| *id).eq(body.participants.iter().copied());
        hold!(same, "answers", "{key:?} asked for participants {:?}, is answered with {parts:?}", body.participants);
        let same = self.model.record(order).is_some_and(|record| record.body.data == body.data);
        hold!(same, "I14", "{key:?} sent {body:?}, is answered with number {order}, which has other data");
        for part in answered {
            let expected = self.model.history(part.id, order, usize::from(depth), answer.from);
            hold!(
                part.history == expected,
                "histories",
                "from {}: participant {} before number {order} to depth {depth} is {:?}; it is {expected:?}",
                answer.from,
                part.id,
                part.history
            );
        }
        Ok(())
    }

    /// Checks that a refusal has a cause.
    fn refusal(
        &self,
        server: usize,
        waiter: u32,
        refused: &Refused,
        retained_from: u64,
        workload: &Workload,
    ) -> Result<(), Broken> {
        let key = plain(&refused.key);
        let id = server + 1;
        let Attempt { body, since, client, .. } = attempt(&key, waiter, workload)?;
        let may_be_forbidden = workload.were_revoked.contains(client);
        let may_be_too_long = workload.lowest_data_max.is_some_and(|lowest| body.data.len() > lowest);
        let why = refused.why;
        let has_cause = match why {
            Refusal::Overloaded | Refusal::NotMember | Refusal::NoQuorum => !refused.is_final,
            Refusal::WindowExceeded => {
                // Its record is gone, or later requests of its session have pushed it out.
                let place = self.model.answer(&key).or(self.model.foreign_place(&key));
                let has_left_window = place.is_some_and(|order| order < retained_from) || workload.is_overtaken(&key);
                // It may have a place that is no longer retained, or its id has a place and its sender may lack the
                // right, or its server the room.
                let is_late = since.is_some_and(|since| since.get() + 1 < retained_from)
                    || ((may_be_forbidden || may_be_too_long) && self.numbers.has(body.tx));
                (has_left_window || is_late || self.model.was_refused(&key, body.tx, why, 0)) && !refused.is_final
            }
            Refusal::WrongInstance => self.instances > 1,
            _ if Cause::of(why, refused.detail) == Some(Cause::OutOfTurn) => is_in_order(&key) && !refused.is_final,
            Refusal::RequestDiffers => workload.attempts(&key).len() > 1,
            Refusal::TxDiffers | Refusal::ParticipantsFull => {
                self.model.was_refused(&key, body.tx, why, refused.detail)
            }
            _ if Cause::of(why, refused.detail).is_some_and(Cause::is_about_small_quota) => {
                self.model.was_refused(&key, body.tx, why, refused.detail)
            }
            Refusal::SessionsFull => !refused.is_final && self.model.was_refused(&key, body.tx, why, 0),
            Refusal::SessionUnknown => refused.is_final && self.model.has_ended(&key),
            _ if Cause::of(why, refused.detail) == Some(Cause::DataTooLong) => may_be_too_long && !refused.is_final,
            _ => may_be_forbidden && Cause::of(why, refused.detail) == Some(Cause::Forbidden) && !refused.is_final,
        };
        hold!(has_cause, "refusals", "server {id} refuses {key:?} as {why} (final: {}) for no cause", refused.is_final);
        Ok(())
    }
}
