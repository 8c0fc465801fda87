//! Counts what schedules of services have tried, so that a run which tries too little does not pass for a proof.

/// Something that a run must have tried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tried {
    Answer,
    LaterResult,
    LongResult,
    Expired,
    SuccessAlone,
    SuccessTogether,
    FailureTogether,
    Observer,
    Verdict,
    LongVerdict,
    AbsentVerdict,
    DeclineAlone,
    DeclineTogether,
    Repeat,
    Hint,
    Stale,
    Passed,
    Guard,
    Unavailable,
    Doubt,
    Overruled,
    Comparison,
    StopForData,
    ForcedFailure,
    Veto,
    SharedCommit,
    PartialRollback,
    WholeRollback,
    KeptLast,
    LostBatch,
    Crash,
    CrashAmidBatch,
    Copy,
    EmptyStore,
    DeadShard,
    RetiredShard,
    UpgradedStore,
    OldVote,
    Skip,
    ServerFault,
    ClockStep,
    FailedJournal,
    Restore,
    CutBeforeDecision,
    Failover,
    WriteAcrossRestore,
    StopAfterRaising,
    StopForResults,
    StopForName,
    StopForStore,
    StopBeyondCut,
    FreshRead,
    FreshAfterWait,
    FreshAcrossRestore,
    FreshTimeout,
    FreshBeyondCut,
    ManyShards,
    NoSpeculation,
    SmallBacklogs,
    Encryption,
    Journals,
    Archives,
    RestartFromJournal,
    RestartWithoutJournal,
}

/// Each with its name, and the least count in 1,000 schedules, which is at most a third of the usual one.
const ROWS: [(Tried, &str, u64); 64] = [
    (Tried::Answer, "answers", 5_400),
    (Tried::LaterResult, "results_of_later_shards", 750),
    (Tried::LongResult, "long_results", 150),
    (Tried::Expired, "expired_results", 16),
    (Tried::SuccessAlone, "successes_alone", 2_100),
    (Tried::SuccessTogether, "successes_together", 3_200),
    (Tried::FailureTogether, "failures_together", 1_800),
    (Tried::Observer, "calls_with_an_observer", 350),
    (Tried::Verdict, "calls_with_verdicts", 760),
    (Tried::LongVerdict, "calls_with_long_verdicts", 19),
    (Tried::AbsentVerdict, "calls_with_absent_verdicts", 250),
    (Tried::DeclineAlone, "declines_alone", 310),
    (Tried::DeclineTogether, "declines_together", 990),
    (Tried::Repeat, "ids_ordered_again", 150),
    (Tried::Hint, "hints", 4_200),
    (Tried::Stale, "stale_entries", 1_700),
    (Tried::Passed, "calls_that_a_shard_has_passed", 680),
    (Tried::Guard, "declines_by_a_guard", 420),
    (Tried::Unavailable, "calls_abandoned_for_a_dead_shard", 280),
    (Tried::Doubt, "doubts", 740),
    (Tried::Overruled, "replicas_overruled", 7),
    (Tried::Comparison, "slices_hashed", 1_000),
    (Tried::StopForData, "stops_for_other_data", 5),
    (Tried::ForcedFailure, "failures_by_faulty_replicas", 220),
    (Tried::Veto, "failed_by_the_operator", 56),
    (Tried::SharedCommit, "commits_of_several_calls", 2_100),
    (Tried::PartialRollback, "partial_rollbacks", 680),
    (Tried::WholeRollback, "whole_rollbacks", 2_800),
    (Tried::KeptLast, "batches_ended_by_the_store", 990),
    (Tried::LostBatch, "batches_lost_by_the_store", 840),
    (Tried::Crash, "crashes", 270),
    (Tried::CrashAmidBatch, "crashes_amid_a_batch", 15),
    (Tried::Copy, "starts_from_a_copy", 100),
    (Tried::EmptyStore, "starts_from_an_empty_store", 240),
    (Tried::DeadShard, "dead_shards", 9),
    (Tried::RetiredShard, "retired_shards", 5),
    (Tried::UpgradedStore, "upgraded_stores", 230),
    (Tried::OldVote, "votes_of_the_first_format", 240),
    (Tried::Skip, "skips", 170),
    (Tried::ServerFault, "server_faults", 290),
    (Tried::ClockStep, "clock_steps", 120),
    // The journal of a single server never fails, since that is outside the fault budget.
    (Tried::FailedJournal, "failed_journals", 0),
    (Tried::Restore, "restores", 68),
    (Tried::CutBeforeDecision, "restores_cut_before_a_decision", 8),
    (Tried::Failover, "failovers", 13),
    (Tried::WriteAcrossRestore, "commits_frozen_across_a_restore", 17),
    (Tried::StopAfterRaising, "stops_after_raising", 120),
    (Tried::StopForResults, "stops_for_other_results", 5),
    (Tried::StopForName, "stops_for_a_name_in_use", 4),
    (Tried::StopForStore, "stops_for_the_store", 17),
    (Tried::StopBeyondCut, "stops_beyond_a_cut", 150),
    (Tried::FreshRead, "fresh_reads", 2_100),
    (Tried::FreshAfterWait, "fresh_reads_that_waited", 340),
    (Tried::FreshAcrossRestore, "fresh_reads_across_a_restore", 4),
    (Tried::FreshTimeout, "fresh_reads_timed_out", 1_200),
    (Tried::FreshBeyondCut, "fresh_reads_refused_beyond_a_cut", 61),
    (Tried::ManyShards, "schedules_with_five_to_eight_shards", 19),
    (Tried::NoSpeculation, "schedules_without_speculation", 62),
    (Tried::SmallBacklogs, "schedules_with_small_backlogs", 53),
    (Tried::Encryption, "schedules_with_encryption", 120),
    (Tried::Journals, "schedules_with_journals", 200),
    (Tried::Archives, "schedules_with_archives", 140),
    (Tried::RestartFromJournal, "restarts_from_a_journal", 56),
    // A single server is never restarted without a journal, since it would lose the order.
    (Tried::RestartWithoutJournal, "restarts_without_a_journal", 0),
];

/// What has happened in schedules of services.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Coverage {
    /// The schedules that have passed.
    pub schedules: u64,
    counts: [u64; ROWS.len()],
}

impl Default for Coverage {
    fn default() -> Self {
        Self { schedules: 0, counts: [0; ROWS.len()] }
    }
}

impl Coverage {
    /// In a shorter run, a low count may be chance.
    const SIGNIFICANT: u64 = 1_000;

    pub(super) const fn count(&mut self, tried: Tried) {
        self.counts[tried as usize] += 1;
    }

    pub(super) const fn has(&self, tried: Tried) -> bool {
        self.counts[tried as usize] > 0
    }

    pub(super) fn add(&mut self, other: &Self) {
        self.schedules += other.schedules;
        for (count, more) in self.counts.iter_mut().zip(other.counts) {
            *count += more;
        }
    }

    /// All counts, with their names.
    pub fn counts(&self) -> impl Iterator<Item = (&'static str, u64)> {
        ROWS.iter().map(|(tried, name, _)| (*name, self.counts[*tried as usize]))
    }

    /// Says what so many schedules should have tried more often, if anything.
    #[must_use]
    pub fn shortfall(&self) -> Option<String> {
        for (tried, name, least) in ROWS {
            let least = least * (self.schedules / Self::SIGNIFICANT);
            let count = self.counts[tried as usize];
            if count < least {
                return Some(format!(
                    "{name} is {count}, but {} schedules should have at least {least}",
                    self.schedules
                ));
            }
        }
        None
    }
}
