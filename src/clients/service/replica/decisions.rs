//! What the ledger has said about the calls that a replica has yet to commit.
//!
//! **Limits**: [`AHEAD_MAX`] decisions and [`AHEAD_BYTES_MAX`] of them beyond the last commit, and [`HINTS_MAX`] hints.
use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;

use ordain_session::shared::batch::Transaction;
use ordain_session::shared::bookmark::Bookmark;
use ordain_session::shared::decline;
use ordain_types::{LocalTime, NodeId, OrderNo, ParticipantSeq, Timestamp};
use ordain_wire::data::voting::{Decision, Failure, FailureCause, Hint, Note, Standing, VERDICTS_READ_MAX};

use crate::call::Received;

const AHEAD_MAX: usize = 4_096;
const AHEAD_BYTES_MAX: usize = 8 << 20;
const HINTS_MAX: usize = 4_096;

/// A position at which a decision has stated the service's checksum.
#[derive(Clone, Copy, Debug)]
pub(super) struct Milestone {
    pub(super) position: u64,
    pub(super) checksum: u64,
    /// The first such decision, its timestamp, and when it was read.
    pub(super) decision: Bookmark,
    pub(super) ts: Timestamp,
    pub(super) read_at: LocalTime,
    /// The number of the last such decision in the vote sequence.
    pub(super) last_read: ParticipantSeq,
    bytes: usize,
}

/// Why a decided call has no effect.
#[derive(Debug)]
pub(super) struct Failed {
    pub(super) order: OrderNo,
    pub(super) service: NodeId,
    /// The replica that has given the reason, if it is one of this service.
    pub(super) replica: String,
    pub(super) reason: String,
}

impl From<Failure<'_>> for Failed {
    fn from(Failure { order, service, replica, cause, .. }: Failure<'_>) -> Self {
        let reason = match cause {
            FailureCause::Reason(reason) => reason.to_owned(),
            FailureCause::Passed { .. } => decline::failed_elsewhere(service),
            FailureCause::Stranger(stranger) => decline::reason_of(&format!(
                "the call names service {stranger}, which is not in the `together` list of service {service}"
            )),
            FailureCause::TooManyVerdicts => {
                format!("the function of service {service} reads more than {VERDICTS_READ_MAX} bytes of verdicts")
            }
        };
        let is_own_answer = matches!(cause, FailureCause::Reason(_));
        Self { order, service, replica: if is_own_answer { replica.to_owned() } else { String::new() }, reason }
    }
}

#[derive(Debug, Default)]
pub(super) struct Decisions {
    /// From the last decision that was read.
    pub(super) standing: Standing,
    /// Ascending. Only the first can lie at or before the last commit.
    pub(super) milestones: VecDeque<Milestone>,
    milestone_bytes: usize,
    /// By position.
    pub(super) failures: BTreeMap<u64, Failed>,
    skipped: Vec<RangeInclusive<u64>>,
    vetoed: Vec<u64>,
    /// For some other services, the order numbers of calls that they have failed without this one.
    passed: BTreeMap<NodeId, RangeInclusive<OrderNo>>,
    /// These two are by call and giver. A hint of `None` is a no.
    verdicts: BTreeMap<(OrderNo, NodeId), Received>,
    hints: BTreeMap<(OrderNo, NodeId), Option<Received>>,
    /// The call at which the service's entries were last dropped for their verdicts, until the batch has been checked.
    pub(super) stale: Option<OrderNo>,
}

impl Decisions {
    pub(super) fn has_room(&self) -> bool {
        self.milestones.len() < AHEAD_MAX && self.milestone_bytes < AHEAD_BYTES_MAX
    }

    /// Takes the decision that `transaction` carries.
    pub(super) fn add(&mut self, decision: &Decision<'_>, transaction: &Transaction<'_>, now: LocalTime) {
        self.standing = decision.standing;
        self.vetoed.clear();
        for note in decision.notes {
            self.add_note(note);
        }
        let Standing { decided: position, checksum, .. } = decision.standing;
        if let Some(last) = self.milestones.back_mut().filter(|last| last.position == position) {
            last.last_read = transaction.seq;
            return;
        }
        let bytes = transaction.data.len();
        self.milestone_bytes += bytes;
        self.milestones.push_back(Milestone {
            position,
            checksum,
            decision: transaction.bookmark(),
            ts: transaction.ts,
            read_at: now,
            last_read: transaction.seq,
            bytes,
        });
    }

    fn add_note(&mut self, note: Note<'_>) {
        match note {
            Note::Failed(failure) => {
                if let FailureCause::Passed { after, through } = failure.cause {
                    self.passed.insert(failure.service, after.next()..=through);
                }
                self.failures.insert(failure.call, failure.into());
            }
            Note::Verdict { order, giver, verdict } => drop(self.verdicts.insert((order, giver), verdict.into())),
            Note::Stale(order) => {
                self.hints.retain(|(hinted, _), _| *hinted != order);
                self.stale = Some(order);
            }
            Note::Skipped(after, through) => self.skipped.push(after + 1..=through),
            Note::Vetoed(call) => self.vetoed.push(call),
            Note::Hint { .. } if self.hints.len() == HINTS_MAX => {}
            Note::Hint { order, giver, hint: Hint::No } => drop(self.hints.insert((order, giver), None)),
            Note::Hint { order, giver, hint: Hint::Yes(verdict) } => {
                self.hints.insert((order, giver), Some(verdict.into()));
            }
        }
    }

    /// Whether an earlier release has applied the call at this position, which therefore counts in no checksum.
    pub(super) fn is_skipped(&self, position: u64) -> bool {
        self.skipped.iter().any(|calls| calls.contains(&position))
    }

    /// Whether the decided call at this position adds its digest to the checksum.
    pub(super) fn counts(&self, position: u64) -> bool {
        !self.failures.contains_key(&position) && !self.is_skipped(position)
    }

    /// The first position after this one that has neither failed nor been skipped. It may still be undecided.
    pub(super) fn next_counted(&self, after: u64) -> u64 {
        let mut position = after + 1;
        while !self.counts(position) {
            // A skip may cover millions of calls.
            let skip = self.skipped.iter().find(|calls| calls.contains(&position));
            position = skip.map_or(position, |calls| *calls.end()) + 1;
        }
        position
    }

    pub(super) fn is_vetoed(&self, position: u64) -> bool {
        self.vetoed.contains(&position)
    }

    pub(super) fn has_passed(&self, service: NodeId, call: OrderNo) -> bool {
        self.passed.get(&service).is_some_and(|calls| calls.contains(&call))
    }

    /// A verdict as the ledger has told it.
    pub(super) fn verdict(&self, call: OrderNo, giver: NodeId) -> Option<&Received> {
        self.verdicts.get(&(call, giver))
    }

    pub(super) fn hinted_verdict(&self, call: OrderNo, giver: NodeId) -> Option<&Received> {
        self.hints.get(&(call, giver))?.as_ref()
    }

    pub(super) fn is_no_hinted(&self, call: OrderNo, giver: NodeId) -> bool {
        self.hints.get(&(call, giver)) == Some(&None)
    }

    /// The first milestone at or after a position.
    pub(super) fn milestone_from(&self, position: u64) -> Option<&Milestone> {
        self.milestones.get(self.milestones.partition_point(|milestone| milestone.position < position))
    }

    /// The last milestone at or before a position.
    pub(super) fn milestone_through(&self, position: u64) -> Option<&Milestone> {
        let count = self.milestones.partition_point(|milestone| milestone.position <= position);
        self.milestones.get(count.checked_sub(1)?)
    }

    /// Drops what concerns only the calls up to this one.
    pub(super) fn forget_through(&mut self, position: u64, order: OrderNo) {
        while self.milestones.get(1).is_some_and(|next| next.position <= position) {
            self.milestone_bytes -= self.milestones.pop_front().map_or(0, |milestone| milestone.bytes);
        }
        self.failures = self.failures.split_off(&(position + 1));
        self.skipped.retain(|calls| *calls.end() > position);
        self.passed.retain(|_, calls| *calls.end() > order);
        let later = (order.next(), NodeId::default());
        self.verdicts = self.verdicts.split_off(&later);
        self.hints = self.hints.split_off(&later);
    }
}
