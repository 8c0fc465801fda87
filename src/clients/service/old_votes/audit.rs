//! Compares a store's results with the digest in an old yes.
//!
//! A digest is a sum over all calls of its yes, so a difference shows only at the last of them.
//! **Limits**: a yes is not compared if one of its calls is left out, since it is trusted or its record has expired.
use ordain_session::shared::decline;
use ordain_types::{ParticipantSeq, mutate};

use super::message::{CallNo, Digest, hash};
use super::tally::Successes;
use crate::record::Record;
use crate::stop::{Difference, Stop};
use crate::store::StoredId;

/// The sum over the calls of the present yes, so far.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Audit {
    /// The sum goes on only with this call.
    next: ParticipantSeq,
    sum: Digest,
    has_decline: bool,
}

impl Audit {
    /// Takes the outcome of one of the calls in `voted`, and its id if that is at hand.
    pub(super) fn add(
        &mut self,
        voted: &Successes,
        call: CallNo,
        record: &Record,
        id: Option<&StoredId>,
    ) -> Result<(), Stop> {
        mutate!(CompareOldResults => return Ok(()));
        let differs = |how| Err(Stop::Differs(call.order, how));
        if let Err(reason) = record.result()
            && decline::text_of(reason).is_none()
        {
            return differs(Difference::Raised(reason.to_owned()));
        }
        let own = digest_of(record, id);
        let is_declined = record.result().is_err();
        if call.seq == voted.first {
            self.sum = own;
            self.has_decline = is_declined;
        } else if call.seq == self.next {
            self.sum = self.sum.plus(own);
            self.has_decline |= is_declined;
        } else {
            return Ok(());
        }
        self.next = call.seq.next();
        if call.seq < voted.last {
            return Ok(());
        }
        // This comes first, since it would explain other results too.
        if self.sum.inputs.zip(voted.digest.inputs).is_some_and(|(own, voted)| own != voted) {
            return differs(Difference::OtherVerdicts);
        }
        match (self.sum.outputs == voted.digest.outputs, self.has_decline) {
            (true, _) => Ok(()),
            (false, true) => differs(Difference::OtherResultsOrDeclines),
            (false, false) => differs(Difference::OtherResults),
        }
    }
}

fn digest_of(record: &Record, id: Option<&StoredId>) -> Digest {
    let (outcome, length) = match record.result() {
        Ok(result) => (result, result.len() as u64),
        // No result has such a length, so none is taken for a decline.
        Err(reason) => (reason.as_bytes(), !(reason.len() as u64)),
    };
    // If the function gave no verdict, its result stood for one.
    let verdict = record.old_verdict.as_deref().or(record.result().ok()).unwrap_or_default();
    let bytes = [&record.order().get().to_le_bytes(), &length.to_le_bytes(), outcome, verdict].concat();
    Digest { outputs: hash(&bytes), inputs: id.map(|id| id.request.cast_unsigned()) }
}
