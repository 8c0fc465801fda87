//! What the decisions in one history of the order say of each call.
//!
//! It only reads them. Whether they are right is judged against the serial execution.
use std::collections::BTreeMap;

use ordain_types::{NodeId, OrderNo};
use ordain_wire::data::votes;
use ordain_wire::data::voting::{Decision, FailureCause, Message, Note};

use crate::check::{Broken, hold};
use crate::cluster::Ordered;
use crate::services::callers::UNAVAILABLE;
use crate::services::coverage::Tried;
use crate::services::replicas::{DECLINED_BY_MISTAKE, RAISED};

/// The message in a transaction, and the service that it concerns.
pub(in crate::services) fn message_in(ordered: &Ordered) -> Option<(NodeId, Message<'_>)> {
    Some((votes::service_of(*ordered.participants.first()?)?, Message::parse(&ordered.data)?))
}

pub(in crate::services) fn is_decision(ordered: &Ordered) -> bool {
    matches!(message_in(ordered), Some((_, Message::Decision(_))))
}

/// What a service has been told of one of its calls.
#[derive(Clone, Copy, Debug)]
pub(super) struct Told<'a> {
    /// When the decision was delivered.
    pub(super) at: u64,
    pub(super) failure: Option<FailureCause<'a>>,
    /// An earlier release has applied it, so it has had no vote.
    pub(super) is_skipped: bool,
}

#[derive(Default)]
pub(super) struct Decisions<'a> {
    pub(super) told: BTreeMap<(NodeId, OrderNo), Told<'a>>,
    pub(super) tried: Vec<Tried>,
    /// The order numbers of each participant's calls, and how many of those are decided.
    calls: BTreeMap<NodeId, (Vec<OrderNo>, usize)>,
}

impl<'a> Decisions<'a> {
    /// I51: each decision goes on where its service's last has ended, and covers only calls that exist.
    pub(super) fn read(order: &'a [Ordered]) -> Result<Self, Broken> {
        let mut decisions = Self::default();
        for ordered in order {
            match message_in(ordered) {
                Some((service, Message::Decision(decision))) => decisions.add(service, &decision, ordered)?,
                Some((_, Message::Doubt { .. })) => decisions.tried.push(Tried::Doubt),
                Some((_, Message::Overruled { .. })) => decisions.tried.push(Tried::Overruled),
                Some(_) => {}
                None => {
                    for participant in &ordered.participants {
                        decisions.calls.entry(*participant).or_default().0.push(ordered.order);
                    }
                }
            }
        }
        Ok(decisions)
    }

    fn add(&mut self, service: NodeId, decision: &Decision<'a>, ordered: &Ordered) -> Result<(), Broken> {
        let (calls, decided) = self.calls.entry(service).or_default();
        let number = ordered.order;
        let through = usize::try_from(decision.standing.decided).unwrap_or(usize::MAX);
        hold!(decision.after == *decided as u64, "I51", "decision {number} does not follow that on call {decided}");
        hold!((*decided..=calls.len()).contains(&through), "I51", "decision {number} goes to call {through}");
        let mut told = vec![Told { at: ordered.at, failure: None, is_skipped: false }; through - *decided];
        let positions = decision.after + 1..=decision.standing.decided;
        for note in decision.notes {
            match note {
                Note::Failed(failure) => {
                    let Some(index) = positions.clone().position(|position| position == failure.call) else {
                        return Err(Broken { rule: "I51", what: format!("decision {number} fails another's call") });
                    };
                    told[index].failure = Some(failure.cause);
                    self.tried.extend(tried_in(failure.cause));
                }
                Note::Skipped(after, last) => {
                    for (position, told) in positions.clone().zip(&mut told) {
                        told.is_skipped |= (after + 1..=last).contains(&position);
                    }
                    self.tried.push(Tried::Skip);
                }
                Note::Stale(_) => self.tried.push(Tried::Stale),
                Note::Hint { .. } => self.tried.push(Tried::Hint),
                Note::Verdict { .. } | Note::Vetoed(_) => {}
            }
        }
        self.told.extend(calls[*decided..through].iter().map(|order| (service, *order)).zip(told));
        *decided = through;
        Ok(())
    }
}

fn tried_in(cause: FailureCause<'_>) -> Option<Tried> {
    match cause {
        FailureCause::Passed { .. } => Some(Tried::Passed),
        FailureCause::Stranger(_) => Some(Tried::Guard),
        FailureCause::Reason(RAISED | DECLINED_BY_MISTAKE) => Some(Tried::ForcedFailure),
        FailureCause::Reason(reason) if reason.starts_with(UNAVAILABLE) => Some(Tried::Unavailable),
        FailureCause::Reason(_) | FailureCause::TooManyVerdicts => None,
    }
}
