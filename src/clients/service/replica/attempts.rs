//! Fails a call that keeps ending the replica's process, or its connection to the database (R-ATTEMPTS).
//!
//! Such a call leaves no error behind. So after a start, the replica counts its first call as an *attempt* in the store
//! before it runs it, and takes that back if it lives on. A start runs that call alone, and batches then double, so a
//! few restarts make the culprit the first call.
use ordain_types::{LocalTime, mutate};
use ordain_wire::data::voting::VerdictsRead;

use super::ServiceReplica;
use crate::store::{Store, StoreError};

/// One death may be chance, as when the operator kills the process.
const ATTEMPTS_MAX: u8 = 2;
/// Why such a call fails.
pub const ENDS_PROCESS: &str = "the call has repeatedly ended the replica's process or its database connection";

impl ServiceReplica {
    /// Before a batch of undecided calls. Returns false if the first of them must not run.
    pub(super) fn begin_attempt(&mut self, now: LocalTime, store: &mut dyn Store) -> Result<bool, StoreError> {
        let call = self.position_of(0);
        let will_run = self.doubts.failure_of(call).is_none() && self.why_abandon(0).is_none();
        mutate!(CountAttempts => let will_run = false);
        if !will_run || !self.pace.is_first_batch() {
            return Ok(true);
        }
        // A vote on the call shows that its function has returned, here or at a peer.
        let has_returned = self.decisions.standing.pending > 0;
        let earlier = if has_returned { 0 } else { self.position.attempts };
        if earlier >= ATTEMPTS_MAX {
            self.warnings.push(format!(
                "call {call} (transaction {}) does not run again, because this replica's process or its database \
                 connection has ended during each of the last {earlier} attempts. The call fails, unless another \
                 replica applies it",
                self.calls[0].order
            ));
            self.doubts.begin(call, ENDS_PROCESS.to_owned(), VerdictsRead::default(), now);
            return Ok(false);
        }
        self.commit_marks(self.position.data, earlier + 1, store)?;
        self.is_attempting = true;
        Ok(true)
    }

    /// Between two batches: the process has outlived its attempt.
    pub(super) fn end_attempt(&mut self, store: &mut dyn Store) -> Result<(), StoreError> {
        if self.is_attempting {
            self.commit_marks(self.position.data, 0, store)?;
        }
        self.is_attempting = false;
        Ok(())
    }

    /// The replica stops or starts over while its process lives on, as for a lock timeout or a restore. That must not
    /// count against the call. If the connection has ended, this fails, and the attempt counts.
    pub fn withdraw_attempt(&mut self, store: &mut dyn Store) {
        mutate!(WithdrawAttempt => return);
        if !self.is_attempting || (self.batch.is_amid_call && store.undo().is_err()) {
            return;
        }
        if matches!(store.roll_back(0), Ok(0)) {
            drop(self.end_attempt(store));
        }
    }
}
