//! Lets a call go on although the servers can no longer tell whether it has a place, as when its id is very old.
//!
//! **Why that is safe.** A service remembers the id of every call. It answers a second place with the first one's
//! result, and never applies it.
//! **Why all participants are asked first.** Any other participant would apply both places. So unless each says that it
//! is a service, the refusal stands. It also stands for a token from the time of an earlier release, whose replicas
//! deleted old ids.
use ordain_session::sans_io::{Handle, Machine};
use ordain_types::{LocalTime, NodeId, OrderNo, Span};

use crate::outcomes::id_map::IdMap;
use crate::outcomes::sides::Sides;

/// How long the participants have to answer. One without a responder never does.
const ANSWER_WITHIN: Span = Span::secs(2);

/// The open questions whether a participant is a service. Each ends within [`ANSWER_WITHIN`].
#[derive(Debug, Default)]
pub(super) struct LateCalls {
    call_of_question: IdMap<u32, Handle>,
    calls: IdMap<Handle, LateCall>,
}

#[derive(Debug)]
struct LateCall {
    /// The order number of its token. Any place that it has comes after that.
    since: OrderNo,
    /// How many of its participants have yet to answer.
    unconfirmed: usize,
}

impl LateCalls {
    /// Asks the participants of each call that the servers have just refused as too late.
    #[inline]
    pub(super) fn ask(&mut self, now: LocalTime, machine: &mut Machine, sides: &mut Sides) {
        while let Some((call, since, participants)) = machine.next_late_call() {
            let ask = |id: &NodeId| sides.questions.ask_if_service(*id, now.plus(ANSWER_WITHIN));
            match participants.iter().map(ask).collect::<Result<Vec<_>, _>>() {
                Ok(questions) => {
                    self.calls.insert(call, LateCall { since, unconfirmed: questions.len() });
                    self.call_of_question.extend(questions.into_iter().map(|question| (question, call)));
                }
                Err(_) => machine.settle_late_call(call, false),
            }
        }
    }

    /// Takes the end of a question, if it is one of these.
    #[cold]
    pub(super) fn on_answer(&mut self, question: u32, knows_ids_after: Option<OrderNo>, machine: &mut Machine) {
        let Some(handle) = self.call_of_question.remove(&question) else { return };
        let Some(call) = self.calls.get_mut(&handle) else { return };
        call.unconfirmed -= 1;
        let would_know_it = knows_ids_after.is_some_and(|order| order <= call.since);
        if !would_know_it || call.unconfirmed == 0 {
            self.calls.remove(&handle);
            machine.settle_late_call(handle, would_know_it);
        }
    }
}
