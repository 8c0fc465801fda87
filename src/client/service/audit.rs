//! Compares what a replica has made of its calls with the votes (R-FOLLOW, R-PARTNERS), without I/O.
//!
//! A call is *settled* once it is decided, and the replica agrees.
//! **Invariant**: the unsettled calls are consecutive, and end with the last that the replica has finished.
//! **Limits**: [`UNSETTLED_MAX`] calls.
//!
//! After a restart, a replica compares the unsettled calls from its records. Each commit stores how far the votes have
//! been compared, and a start goes back there, as far as the servers have those votes. The store may be a copy from a
//! peer that had yet to notice a difference (R-KEEP-VOTES).
use std::collections::VecDeque;
use std::ops::RangeInclusive;

use ordain_os::simulated::Fix;
use ordain_types::OrderNo;

use super::error::{Difference, ServeError};
use super::store::{Record, StoredId};
use super::tally::{Decision, Successes, Tally};
use super::together::Together;
use super::vote::{Body, CallNo, Digest, Rejection, YES_MAX, hash, put_words};

pub(super) const UNSETTLED_MAX: usize = 4 * YES_MAX;

/// What a replica has made of a call.
#[derive(Clone, Debug)]
pub(super) enum Effect {
    Applied(Digest),
    /// The same, or it was a repeat that got its original's result. A record alone does not tell.
    Answered(Digest),
    /// R-DECLINE: a yes covers it like a result, but it has no effects that would keep it from following a no.
    Declined(Digest),
    Rejected(Rejection),
}

impl Effect {
    const fn digest(&self) -> Option<Digest> {
        match self {
            Self::Applied(digest) | Self::Answered(digest) | Self::Declined(digest) => Some(*digest),
            Self::Rejected(_) => None,
        }
    }
}

pub(super) fn digest(record: &Record, id: Option<&StoredId>) -> Digest {
    let (result, length) = match record.result() {
        Ok(result) => (result, result.len() as u64),
        // No result has such a length, so none is taken for a decline.
        Err(reason) => (reason.as_bytes(), !(reason.len() as u64)),
    };
    let mut verdict = record.verdict().unwrap_or_default();
    if Fix::CompareVerdicts.is_undone() {
        verdict = &[];
    }
    let mut bytes = Vec::with_capacity(16 + result.len() + verdict.len());
    put_words(&mut bytes, &[record.order().get(), length]);
    bytes.extend(result);
    bytes.extend(verdict);
    Digest { outputs: hash(&bytes), inputs: id.map(|id| id.request.cast_unsigned()) }
}

#[derive(Debug, Default)]
pub(super) struct Audit {
    settled: CallNo,
    unsettled: VecDeque<(CallNo, Effect)>,
    /// R-TRUST: the first and the last call of yeses for several calls, whose difference was passed over.
    pub(super) excused: Vec<RangeInclusive<OrderNo>>,
}

impl Audit {
    /// Takes the calls up to this one for settled.
    pub(super) const fn after(settled: CallNo) -> Self {
        Self { settled, unsettled: VecDeque::new(), excused: Vec::new() }
    }

    pub(super) const fn settled(&self) -> CallNo {
        self.settled
    }

    pub(super) fn unsettled(&self) -> usize {
        self.unsettled.len()
    }

    pub(super) fn oldest(&self) -> Option<CallNo> {
        self.unsettled.front().map(|(call, _)| *call)
    }

    pub(super) fn push(&mut self, call: CallNo, effect: Effect) {
        assert!(self.unsettled.back().is_none_or(|(last, _)| last.seq.next() == call.seq), "calls have no gap");
        assert!(self.unsettled.len() < UNSETTLED_MAX, "a batch begins only if there is room");
        self.unsettled.push_back((call, effect));
    }

    /// Settles as many calls as the votes allow. Differences up to `trusted` are passed over.
    pub(super) fn settle(&mut self, tally: &Tally, together: &Together, trusted: OrderNo) -> Result<(), ServeError> {
        while let Some((oldest, effect)) = self.unsettled.front() {
            let (call_count, compared) = match tally.decision(*oldest) {
                Decision::Open | Decision::Awaits(_) => break,
                Decision::Unvoted => (1, Ok(())),
                Decision::No(rejection) => (1, compare_with_no(*oldest, effect, &rejection)),
                Decision::Yes(successes) => {
                    let call_count = usize::try_from(successes.last.get() - oldest.seq.get() + 1).unwrap_or(usize::MAX);
                    // The digest covers all calls of the yes, so it cannot be compared before all are finished here.
                    if call_count > self.unsettled.len() {
                        break;
                    }
                    (call_count, self.compare_with_yes(call_count, successes))
                }
            };
            if oldest.order > trusted {
                compared?;
            } else if compared.is_err() && call_count > 1 {
                self.excused.push(oldest.order..=self.unsettled[call_count - 1].0.order);
            }
            together.check_partners(tally.partners(*oldest)).map_err(ServeError::Together)?;
            self.settled = self.unsettled[call_count - 1].0;
            self.unsettled.drain(..call_count);
        }
        Ok(())
    }

    /// Fails if the oldest `count` unsettled calls, which are the last that a yes covers, differ from that yes: one has
    /// failed here, or their digest is another.
    fn compare_with_yes(&self, count: usize, successes: Successes) -> Result<(), ServeError> {
        let mut sum = Digest::EMPTY;
        for (call, effect) in self.unsettled.range(..count) {
            if let Effect::Rejected(Rejection::Failed { reason, .. }) = effect {
                if Fix::StopDespiteYes.is_undone() {
                    return Ok(());
                }
                return Err(ServeError::Differs { order: call.order, how: Difference::Raised(reason.clone()) });
            }
            sum = sum.plus(effect.digest().unwrap_or(Digest::EMPTY));
        }
        // After a start, the yes may begin with calls whose results have expired. Then the sums cannot be compared.
        let is_whole = self.unsettled[0].0.seq == successes.first;
        match difference(sum, successes.digest) {
            _ if Fix::CompareDigests.is_undone() => Ok(()),
            Some(how) if is_whole => Err(ServeError::Differs { order: self.unsettled[count - 1].0.order, how }),
            _ => Ok(()),
        }
    }

    /// Whether the service has yet to vote on the oldest unsettled call.
    pub(super) fn owes_vote(&self, tally: &Tally) -> bool {
        self.oldest().is_some_and(|call| tally.decision(call) == Decision::Open)
    }

    /// The vote on the oldest unsettled calls.
    pub(super) fn next_vote(&self, tally: &Tally) -> Option<Body> {
        let (first, effect) = self.unsettled.front()?;
        if let Effect::Rejected(rejection) = effect {
            return Some(tally.next_for_no(*first, rejection));
        }
        let mut last = *first;
        let mut sum = Digest::EMPTY;
        for (call, effect) in self.unsettled.iter().take(YES_MAX) {
            // A yes that covered a vetoed call would be void.
            let Some(digest) = effect.digest().filter(|_| tally.own_vote(*call).is_none()) else { break };
            last = *call;
            sum = sum.plus(digest);
        }
        Some(Body::Yes { first: first.seq, last, digest: sum, verdict: None })
    }
}

fn difference(own: Digest, voted: Digest) -> Option<Difference> {
    // This comes first, since it would explain other results too.
    if own.inputs.zip(voted.inputs).is_some_and(|(own, voted)| own != voted) {
        return Some(Difference::OtherVerdicts);
    }
    (own.outputs != voted.outputs).then_some(Difference::OtherResults)
}

/// Fails if this replica has applied a call that the votes reject. A rejected or declined call has no effects, and an
/// answered one may be the repeat that the no says it is.
fn compare_with_no(call: CallNo, effect: &Effect, rejection: &Rejection) -> Result<(), ServeError> {
    let agrees = match (effect, rejection) {
        (Effect::Rejected(_), _) | (Effect::Answered(_), Rejection::Repeats(_)) => true,
        _ if Fix::StopAfterFailedCall.is_undone() => true,
        _ if Fix::FollowNoAfterDecline.is_undone() => false,
        (Effect::Declined(_), _) => true,
        _ => false,
    };
    if agrees {
        return Ok(());
    }
    Err(ServeError::Differs { order: call.order, how: Difference::AppliedFailedCall })
}
