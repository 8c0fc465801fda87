//! Runs a batch's next call, and undoes the calls that rest on a wrong assumption (R-ASSUME).
//!
//! A decided call follows its decision. Any other assumes that the other shards agree, unless a hint says otherwise.
//! **Invariant**: a false state fails no call. A no counts only if the ledger finds its assumptions true, and an
//! exception becomes a no only through `doubt`.
use ordain_session::shared::decline;
use ordain_types::{LocalTime, NodeId, mutate};
use ordain_wire::data::voting::{Verdict, VerdictsRead};

use super::ServiceReplica;
use super::batch::{Said, Tried};
use super::calls::WaitingCall;
use super::decisions::Failed;
use crate::call::Received;
use crate::ids::first_word;
use crate::run::{Program, Run, Setting, run};
use crate::stop::{Difference, Stop};
use crate::store::{Kept, Store, StoreError};

/// Whether the verdicts in hints count.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    Ledger,
    LedgerOrHints,
}

/// Which other shard is expected to say no to a call.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ExpectedNo {
    None,
    /// The ledger will not even look at this shard's answer.
    Earlier,
    /// The ledger needs this shard's yes first, and that shard may have read its verdict.
    Later,
}

/// What a call adds to its service's checksum.
fn digest(call: &WaitingCall, result: &Result<Vec<u8>, String>, verdict: Option<&[u8]>, read: VerdictsRead) -> u64 {
    let (bytes, length) = match result {
        Ok(result) => (result.as_slice(), result.len() as u64),
        // No result has such a length, so none is taken for a decline.
        Err(reason) => (reason.as_bytes(), !(reason.len() as u64)),
    };
    mutate!(CompareVerdicts => let verdict = None::<&[u8]>);
    mutate!(CompareVerdictsRead => let read = VerdictsRead::default());
    let mut hasher = blake3::Hasher::new();
    for word in [call.order.get(), length, read.givers, read.hash, verdict.is_some().into()] {
        hasher.update(&word.to_le_bytes());
    }
    first_word(hasher.update(bytes).update(verdict.unwrap_or_default()))
}

/// A call with a result. `kept` is `None` if the store does not have its effects.
fn yes(
    call: &WaitingCall,
    result: Result<Vec<u8>, String>,
    verdict: Option<Vec<u8>>,
    read: VerdictsRead,
    kept: Option<Kept>,
) -> Tried {
    let verdict = verdict.filter(|_| !call.is_local);
    let digest = digest(call, &result, verdict.as_deref(), read);
    Tried {
        is_kept: kept.is_some() || result.is_err(),
        has_effects: kept.is_some(),
        is_last: kept == Some(Kept::Last),
        ..Tried::without_effects(Said::Yes { result, verdict, digest }, read)
    }
}

/// A store that cannot write stops the replica, instead of failing the call.
fn test_write(store: &mut dyn Store) -> Result<(), StoreError> {
    mutate!(TestWrite => return Ok(()));
    store.test_write()
}

impl ServiceReplica {
    pub(super) fn run_next(&mut self, now: LocalTime, program: &mut dyn Program) -> Result<(), Stop> {
        let index = self.batch.tried.len();
        let tried = if index < self.decided_count() {
            let Some(tried) = self.follow(index, program)? else { return Ok(()) };
            Tried { was_decided: true, ..tried }
        } else {
            self.calls.timing_mut(index).tried_at.get_or_insert(now);
            let Some(tried) = self.try_call(index, now, program)? else { return Ok(()) };
            self.pace.gives_verdicts |= matches!(tried.said, Said::Yes { verdict: Some(_), .. });
            self.voting.on_tried(&self.calls[index], &tried.said, now);
            tried
        };
        if tried.is_last {
            self.batch.cut_at(index + 1);
        }
        self.batch.push(tried);
        self.batch.last_run_at = Some(now);
        Ok(())
    }

    fn run_function(
        &mut self,
        index: usize,
        setting: Setting,
        program: &mut dyn Program,
    ) -> Result<(Run, VerdictsRead), StoreError> {
        self.batch.is_store_open = true;
        let ended = run(program, self.calls[index].transaction(), setting);
        self.batch.is_amid_call = ended.is_err();
        ended
    }

    /// R-EVIDENCE: runs a call that has just failed once more, alone in its batch. The failure may have come from the
    /// calls before it, from the age of the store's connection, or by chance. `None` if the batch ends before the call.
    fn run_again_alone(
        &mut self,
        index: usize,
        reason: &str,
        setting: Setting,
        program: &mut dyn Program,
    ) -> Result<Option<(Run, VerdictsRead)>, StoreError> {
        self.batch.cut_at(index.max(1));
        if index > 0 {
            return Ok(None);
        }
        mutate!(RunAgainBeforeDoubt => return Ok(Some((Run::Raised(reason.to_owned()), VerdictsRead::default()))));
        let (run, read) = self.run_function(0, Setting { is_tentative: false, ..setting }, program)?;
        if matches!(run, Run::Succeeded { .. }) {
            self.warnings.push(format!(
                "transaction {} has succeeded at the second attempt. If that happens often, check this replica's host \
                 and database. The first attempt failed with: {reason}",
                self.calls[0].order
            ));
        }
        Ok(Some((run, read)))
    }

    const fn setting(&self, received: Vec<(NodeId, Received)>) -> Setting {
        Setting { service: self.options.service, received, is_tentative: true, keeps_effects: true }
    }

    /// R-FOLLOW: applies a decided call, or stops the replica. `None` if the batch has ended before it instead.
    fn follow(&mut self, index: usize, program: &mut dyn Program) -> Result<Option<Tried>, Stop> {
        let position = self.position_of(index);
        if self.decisions.failures.contains_key(&position) {
            self.check_peers_decline(index, program)?;
            return Ok(Some(Tried::without_effects(Said::Nothing, VerdictsRead::default())));
        }
        let is_skipped = self.decisions.is_skipped(position);
        let received = if is_skipped { self.unknown_verdicts(index) } else { self.received(index, Source::Ledger) };
        let setting = self.setting(received);
        let (mut run, mut read) = self.run_function(index, setting.clone(), program)?;
        if let Run::Raised(reason) = &run {
            let Some(second) = self.run_again_alone(index, reason, setting, program)? else { return Ok(None) };
            (run, read) = second;
        }
        let call = &self.calls[index];
        let difference = match run {
            Run::Succeeded { result, verdict, kept } => return Ok(Some(yes(call, Ok(result), verdict, read, kept))),
            Run::Declined(reason) if call.is_local || is_skipped => {
                return Ok(Some(yes(call, Err(reason), None, read, None)));
            }
            Run::Raised(reason) if is_skipped => return self.on_skipped_call_raised(reason, program).map(Some),
            Run::Declined(reason) | Run::Raised(reason) => Difference::Raised(reason),
            Run::Lacks(giver) if is_skipped => return Err(Stop::VerdictGone(call.order, giver)),
            Run::Lacks(_) => Difference::OtherVerdicts,
        };
        // R-TRUST: the operator has said that this replica is the right one.
        let is_trusted = call.order <= self.options.trust_through;
        mutate!(StopDespiteYes => let is_trusted = true);
        if !is_trusted {
            return Err(Stop::Differs(call.order, difference));
        }
        let reason = match difference {
            Difference::Raised(reason) => reason,
            _ => "the function needs a verdict that the deciding replica did not read".to_owned(),
        };
        Ok(Some(yes(call, Err(reason), None, read, None)))
    }

    /// No vote says what became of a call that an earlier release has applied. If it fails here, and that is not this
    /// replica's own fault, it has failed there too.
    fn on_skipped_call_raised(&mut self, reason: String, program: &mut dyn Program) -> Result<Tried, Stop> {
        test_write(program.store())?;
        self.batch.roll_back(0, program.store())?;
        let call = &self.calls[0];
        self.warnings.push(format!(
            "transaction {} has failed here ({reason}). An earlier release applied it without a vote, so check that it \
             failed at the other replicas too",
            call.order
        ));
        Ok(yes(call, Err(reason), None, VerdictsRead::default(), None))
    }

    fn unknown_verdicts(&self, index: usize) -> Vec<(NodeId, Received)> {
        self.others(index).map(|id| (id, Received::Unknown)).collect()
    }

    /// The peer that has declined a call to several shards, if this replica should see whether it agrees.
    fn peers_decline(&self, index: usize) -> Option<&Failed> {
        let failed = self.decisions.failures.get(&self.position_of(index))?;
        let is_peers = !failed.replica.is_empty() && failed.replica != self.options.name;
        // After a start, no function runs that does not have to, since it may have killed the previous process.
        let may_run = !self.is_ramping_up() && failed.order > self.options.trust_through;
        mutate!(CheckPeersDecline => return None);
        (is_peers && may_run && decline::text_of(&failed.reason).is_some()).then_some(failed)
    }

    /// R-DECLINE: reports it if a peer has declined a call that succeeds here. Nobody else can notice that mistake.
    fn check_peers_decline(&mut self, index: usize, program: &mut dyn Program) -> Result<(), StoreError> {
        let Some(Failed { order, replica: peer, reason, .. }) = self.peers_decline(index) else { return Ok(()) };
        let text = format!(
            "transaction {order} succeeded here, but replica {peer} declined it first ({}), so the transaction has no \
             effect. The two replicas have diverged. Compare their code and databases, and rebuild the faulty replica \
             from the correct one",
            decline::text_of(reason).unwrap_or_default()
        );
        let peer = peer.clone();
        let received = self.received(index, Source::Ledger);
        let setting = Setting { keeps_effects: false, ..self.setting(received) };
        if let (Run::Succeeded { .. }, _) = self.run_function(index, setting, program)? {
            self.warnings.push(text);
            self.voting.on_overruled(peer);
        }
        Ok(())
    }

    /// Finds this replica's answer for an undecided call. `None` if the batch has ended before it instead.
    fn try_call(&mut self, index: usize, now: LocalTime, program: &mut dyn Program) -> Result<Option<Tried>, Stop> {
        let without_run = |said| Ok(Some(Tried::without_effects(said, VerdictsRead::default())));
        if let Some(reason) = self.why_abandon(index) {
            return without_run(Said::Abandon(reason));
        }
        if let Some((reason, read)) = self.doubts.failure_of(self.position_of(index)) {
            return Ok(Some(Tried::without_effects(Said::No(reason), read)));
        }
        let expected_no = self.expected_no(index);
        if expected_no == ExpectedNo::Earlier {
            return without_run(Said::Missing);
        }
        let received = self.received(index, self.source_for(index));
        let keeps_effects = expected_no == ExpectedNo::None;
        let setting = Setting { keeps_effects, ..self.setting(received) };
        let (mut run, mut read) = self.run_function(index, setting.clone(), program)?;
        if let Run::Raised(reason) = &run {
            mutate!(DoubtFirst => return Ok(Some(Tried::without_effects(Said::No(reason.clone()), read))));
            if index > 0 || self.has_read_only_the_ledger(index, read) {
                let Some(second) = self.run_again_alone(index, reason, setting, program)? else { return Ok(None) };
                (run, read) = second;
            }
        }
        let call = &self.calls[index];
        Ok(Some(match run {
            Run::Succeeded { result, verdict, kept } => yes(call, Ok(result), verdict, read, kept),
            // R-DECLINE: if no other shard has to hear of a decline, it is a result like any other.
            Run::Declined(reason) if call.is_local => yes(call, Err(reason), None, read, None),
            Run::Declined(reason) if self.may_abandon_declined(index, read) => {
                Tried::without_effects(Said::Abandon(reason), read)
            }
            Run::Declined(reason) => Tried::without_effects(Said::No(reason), read),
            Run::Lacks(giver) if self.decisions.verdict(call.order, giver) == Some(&Received::Unknown) => {
                return Err(Stop::VerdictGone(call.order, giver));
            }
            Run::Lacks(_) => Tried::without_effects(Said::Missing, read),
            Run::Raised(reason) => return self.on_raised(reason, read, now, program),
        }))
    }

    /// R-UNAVAILABLE: whether a decline need not wait for an absent shard, which could only change the reason. The
    /// ledger does not check the verdicts behind an abandon, so they must have come from the ledger, not from hints.
    fn may_abandon_declined(&self, index: usize, read: VerdictsRead) -> bool {
        mutate!(AbandonOnDecidedVerdicts => return self.names_absent_shard(index));
        self.names_absent_shard(index) && self.has_read_only_the_ledger(index, read)
    }

    fn has_read_only_the_ledger(&self, index: usize, read: VerdictsRead) -> bool {
        self.read_now(index, read, Source::Ledger) == read
    }

    /// R-DOUBT: an exception counts only in the batch's first call, and with verdicts from the ledger.
    fn on_raised(
        &mut self,
        reason: String,
        read: VerdictsRead,
        now: LocalTime,
        program: &mut dyn Program,
    ) -> Result<Option<Tried>, Stop> {
        if !self.has_read_only_the_ledger(0, read) {
            // The ledger answers this entry with the true verdicts.
            self.doubts.distrust_hints(self.position_of(0));
            return Ok(Some(Tried::without_effects(Said::Missing, self.read_now(0, read, Source::Ledger))));
        }
        test_write(program.store())?;
        self.abort_batch(program.store())?;
        self.doubts.begin(self.position_of(0), reason, read, now);
        Ok(None)
    }

    /// Why an undecided call is to fail without running.
    pub(super) fn why_abandon(&self, index: usize) -> Option<String> {
        let call = &self.calls[index];
        if let Some(reason) = call.why_taken() {
            return Some(reason.to_owned());
        }
        // In these two cases the ledger has the reason.
        let is_passed = !call.is_local && self.others(index).any(|id| self.decisions.has_passed(id, call.order));
        if is_passed || self.decisions.is_vetoed(self.position_of(index)) {
            return Some("the call has failed elsewhere".to_owned());
        }
        self.why_unavailable(index)
    }

    pub(super) fn others(&self, index: usize) -> impl Iterator<Item = NodeId> {
        self.calls[index].participants().filter(|id| *id != self.options.service)
    }

    fn earlier_shards(&self, index: usize) -> impl Iterator<Item = NodeId> {
        self.calls[index].participants().take_while(|id| *id != self.options.service)
    }

    fn expected_no(&self, index: usize) -> ExpectedNo {
        let call = &self.calls[index];
        let says_no = |id| self.decisions.is_no_hinted(call.order, id);
        if call.is_local || !self.others(index).any(says_no) {
            ExpectedNo::None
        } else if self.earlier_shards(index).any(says_no) {
            ExpectedNo::Earlier
        } else {
            ExpectedNo::Later
        }
    }

    fn source_for(&self, index: usize) -> Source {
        // A hinted verdict may come from another shard's false state.
        let takes_hints = self.options.speculate && !self.doubts.distrusts_hints(self.position_of(index));
        mutate!(IgnoreHints => let takes_hints = true);
        if takes_hints { Source::LedgerOrHints } else { Source::Ledger }
    }

    fn verdict(&self, index: usize, giver: NodeId, source: Source) -> Option<&Received> {
        let order = self.calls[index].order;
        let hinted = || self.decisions.hinted_verdict(order, giver).filter(|_| source == Source::LedgerOrHints);
        self.decisions.verdict(order, giver).or_else(hinted)
    }

    fn received(&self, index: usize, source: Source) -> Vec<(NodeId, Received)> {
        if self.calls[index].is_local {
            return Vec::new();
        }
        self.earlier_shards(index).filter_map(|id| Some((id, self.verdict(index, id, source)?.clone()))).collect()
    }

    /// What a function would get now if it asked for the same verdicts as in `read`.
    pub(super) fn read_now(&self, index: usize, read: VerdictsRead, source: Source) -> VerdictsRead {
        let mut now = VerdictsRead::default();
        if read.givers == 0 {
            return now;
        }
        for (place, giver) in self.calls[index].participants().enumerate() {
            if read.givers & 1 << place != 0 {
                now =
                    now.with(place, self.verdict(index, giver, source).map_or(Verdict::Unknown, Received::as_verdict));
            }
        }
        now
    }

    /// Undoes the batch back to the first call that a decision or a hint contradicts.
    pub(super) fn undo_wrong_calls(&mut self, store: &mut dyn Store) -> Result<(), StoreError> {
        let wrong = (0..self.batch.tried.len()).find(|index| self.is_wrong(*index));
        self.decisions.stale = None;
        if let Some(index) = wrong {
            // A yes stays true if only another shard's no is news, so its function need not run again.
            let stays_true = index >= self.decided_count() && self.is_answer_current(index);
            let undone = self.batch.roll_back(index, store)?;
            self.voting.on_corrected();
            if let Some(tried) = undone.filter(|tried| stays_true && tried.is_kept) {
                self.batch.push(Tried { is_kept: false, has_effects: false, is_last: false, ..tried });
            }
        }
        let mut undecided = self.decided_count()..self.batch.tried.len();
        self.batch.first_lacking = undecided.find(|index| self.batch.tried[*index].lacks_verdict());
        Ok(())
    }

    fn is_wrong(&self, index: usize) -> bool {
        let tried = &self.batch.tried[index];
        if tried.was_decided {
            return false;
        }
        if index >= self.decided_count() {
            let expects_success = self.expected_no(index) == ExpectedNo::None;
            let has_wrong_outcome = matches!(tried.said, Said::Yes { .. }) && tried.is_kept != expects_success;
            return has_wrong_outcome || !self.is_answer_current(index);
        }
        if self.decisions.failures.contains_key(&self.position_of(index)) {
            mutate!(UndoFailedCall => return false);
            let must_compare = self.peers_decline(index).is_some() && !matches!(tried.said, Said::No(_));
            return tried.has_effects || must_compare;
        }
        !tried.is_kept || self.read_now(index, tried.read, Source::Ledger) != tried.read
    }

    /// Whether an undecided call would get the same answer if it were tried now.
    fn is_answer_current(&self, index: usize) -> bool {
        let tried = &self.batch.tried[index];
        let has_same_verdicts = self.read_now(index, tried.read, self.source_for(index)) == tried.read;
        match tried.said {
            Said::Abandon(_) | Said::Nothing => true,
            _ if self.why_abandon(index).is_some() => false,
            Said::Yes { .. } => has_same_verdicts,
            Said::No(ref reason) => {
                let would_abandon = decline::text_of(reason).is_some() && self.may_abandon_declined(index, tried.read);
                has_same_verdicts && !would_abandon
            }
            Said::Missing if self.decisions.stale == Some(self.calls[index].order) => false,
            Said::Missing if self.expected_no(index) == ExpectedNo::Earlier => !tried.lacks_verdict(),
            Said::Missing => tried.lacks_verdict() && has_same_verdicts,
        }
    }
}
