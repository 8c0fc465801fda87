//! Mutation tests: within a stated number of random schedules, each removed rule must be caught by the check that is
//! meant for it. The same schedules with all rules are the control, and must pass.
//!
//! **Scripted instead**, in `scenarios`, because random schedules rarely or never trigger them:
//! - well-timed acknowledgements of another epoch (I9);
//! - frames past a cut (S13);
//! - refused frames of a stream carried over from an earlier epoch (S22);
//! - a snapshot that does not raise the clock (S24: the first timestamp of the stream opened on promotion also raises
//!   it);
//! - delivery past a closed stream that lacks a frame (S39);
//! - omitting only ts0 (S5, in `epoch_change`: the logical clock masks it);
//! - proposals under another server's ballot (S10 e);
//! - bootstrap votes for several coordinators, or from only a majority (S37);
//! - a snapshot that lifts the fence (S21, in `timed`);
//! - a stop on old news of a peer that has just died (S63, in `timed`);
//! - a dead learner that is promoted over a live member (S65, in `timed`);
//! - a vote for a value whose streams have no room, now or after a restart (S89);
//! - an heir that leads its predecessor's ballot (S93);
//! - a snapshot of cells that were overwritten (S105);
//! - ballots that outrun a slow disk (S130);
//! - a back-off that delays recovery (S64, in `timed`: it costs only time).
//!
//! **Rules that hold by construction** cannot be removed. Only a configuration creates a stream, never a frame, so a
//! finished stream cannot restart (S19). A report is built from the frames held when it is sent (S28).
//!
//! **Redundant, but kept**: only reports and votes of the configuration's incarnations count (I9). As long as only
//! members vote, that check guards against nothing that can happen.
use std::panic::{AssertUnwindSafe, catch_unwind};

use ordain_protocol::replica::mutations::{Mutation, RemovedRule};

use super::world::World;
use super::{Faults, Mode, Schedule, play, schedule_seed, servers_of};

const SEED: u64 = 20_260_701;

/// What a schedule violates: the rule and its values, or the message of a replica's own assertion.
fn violation(schedule: &Schedule, has_data: bool) -> Option<String> {
    match catch_unwind(AssertUnwindSafe(|| play(schedule, World::with(schedule, has_data)))) {
        Ok(outcome) => outcome.err().map(|violation| format!("{}: {}", violation.broken.rule, violation.broken.what)),
        Err(panic) => {
            let text = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref::<&str>().copied());
            Some(format!("assertion: {}", text.unwrap_or_default()))
        }
    }
}

/// Plays schedules until one violates `check` with a message that contains `words`. They have data if and only if the
/// rule is about data, which I14 to I18 check.
fn is_caught(removed: RemovedRule, faults: Faults, most: u64, check: &str, words: &str) {
    let has_data = matches!(check, "I14" | "I15" | "I16" | "I17" | "I18") || removed == RemovedRule::IgnoreQuota;
    let needs_disks = check == "I13" || removed == RemovedRule::NoOneMore;
    let mut others = Vec::new();
    for at in 0..most {
        let seed = schedule_seed(SEED, at);
        let servers = if faults == Faults::Loss { servers_of(seed) } else { [3, 5][usize::from(at % 4 == 3)] };
        let mode = if removed == RemovedRule::WithholdCorrections { Mode::Deadline } else { Mode::Quorum };
        let control = Schedule { mode, ..Schedule::new(seed, servers, faults) };
        if needs_disks && !World::with(&control, has_data).has_disks() {
            continue;
        }
        let Some(seen) = violation(&Schedule { plant: Mutation::new(removed), ..control }, has_data) else { continue };
        assert_eq!(violation(&control, has_data), None, "the control run of {control:?}");
        if seen.split_once(": ").is_some_and(|(rule, what)| rule == check && what.contains(words)) {
            return println!("{removed:?}: after {} schedules, {seen:.200}", at + 1);
        }
        others.push(format!("{at}: {seen:.130}"));
    }
    panic!("{removed:?} is not caught by {check} ({words}) within {most} schedules, only as {others:#?}");
}

/// A test for each row: the rule that is removed, the faults, the most schedules, the check and words of its message.
macro_rules! caught {
    ($($(#[$tier:meta])? $test:ident: $removed:ident, $faults:ident, $most:literal, $check:literal, $words:literal;)*) => {
        $($(#[$tier])?
        #[test]
        fn $test() {
            is_caught(RemovedRule::$removed, Faults::$faults, $most, $check, $words);
        })*
    };
}

caught! {
    s1_delivery_without_promises: DeliverWithoutPromise, Loss, 10, "R-DELIVER", "has promised";
    s1t_delivery_on_a_promise_of_one_less: DeliverWithEarlierPromise, Loss, 10, "R-DELIVER", "has promised";
    s2_delivery_of_the_undecided: DeliverUndecided, Loss, 10, "I5", "held by";
    s14_stamps_by_the_clock_alone: StampBelowPromise, Loss, 10, "hlc", "fell";
    s15_accepted_gaps: AcceptGaps, Loss, 10, "I6", "two orders";
    s16_promises_without_their_prefix: PromiseWithoutPrefix, Loss, 10, "R-TAKE", "promise";
    s70_first_attempts_that_are_ignored: IgnoreFirstAttempt, All, 100, "I12", "which has";
    s27_duplicates_kept_by_the_ledger: LedgerKeepsDuplicates, Loss, 10, "I7", "numbers";
    s3_foreign_acknowledgements: CountForeignAcks, All, 50, "I9", "counts";
    s4_acknowledgements_after_the_fence: AcknowledgeFenced, All, 10, "I4", "had reported";
    s5_stamps_below_what_was_accepted: StampAnywhere, All, 50, "I6", "stamps";
    s6_cuts_at_the_proposers_length: CutAtOwnLength, All, 500, "I5", "has base";
    s7_open_streams_without_a_base: NoBaseForOpen, All, 50, "I5", "has base";
    s8_installing_without_the_bases: EnterWithoutBase, All, 500, "I3", "base";
    s9_accepting_without_the_bases: AcceptWithoutBase, All, 500, "I5", "held by";
    #[ignore = "long"]
    s10_accepted_values_forgotten: ForgetAccepted, All, 1_000, "I1", "installed";
    #[ignore = "long"]
    s10_lower_ballots_accepted: TakeLowerBallots, All, 8_000, "I1", "installed";
    s10_too_few_reports: TooFewReports, All, 500, "I5", "has base";
    #[ignore = "long"]
    s10_ballots_added_up: AddUpBallots, All, 4_000, "I1", "installed";
    s11_s12_a_predecessor_resumed_after_a_snapshot: ResumePlace, All, 10, "I11", "has ended";
    s13_streams_kept_past_their_cut: KeepPastCut, All, 500, "I1", "ends";
    s17_votes_of_learners: LearnerVotes, All, 10, "I9", "votes";
    s18_predecessors_streams_written_on: ContinueStream, All, 500, "defect", "rejects";
    s20_gone_ignored: IgnoreGone, Long, 500, "stuck", "lacks Some";
    s25_a_snapshot_that_drops_held_frames: SnapshotDropsFrames, Long, 500, "I2", "held";
    s26_snapshots_without_what_is_delivered: SnapshotWithoutDone, All, 10, "assertion", "delivered";
    s26_snapshots_without_sessions: SnapshotWithoutSessions, All, 10, "defect", "rejects";
    s29_promises_of_another_incarnation_of_the_stream: PromiseOfOtherStream, All, 4_000, "R-TAKE", "promise";
    s30_votes_after_a_jump_without_the_bases: JumpWithoutBase, Long, 500, "I3", "base";
    s31_corrections_withheld: WithholdCorrections, All, 100, "a wrong answer stands", "";
    s50_sessions_that_begin_again_after_their_end: LedgerForgetsEnds, All, 200, "I7", "sessions";
    s53_replays_that_reach_the_replica: TakeReplays, All, 100, "I10", "accepts";
    s60_a_member_that_forgets_when_it_is_behind: ForgetWhenBehind, All, 100, "I11", "discards";
    s62_silence_mistaken_for_a_stop: SilenceMeansStop, All, 500, "R-LEAVE", "members are left";
    s90_acknowledgements_before_the_sync: AcknowledgeUnsynced, All, 100, "I13", "frames";
    s90_reports_before_the_sync: ReportUnsynced, All, 100, "I13", "ballots";
    s90_accepting_before_the_sync: AcceptUnsynced, All, 100, "I13", "ballots";
    s91_a_predecessor_resumed_from_its_journal: ResumeIncarnation, All, 50, "I11", "has ended";
    s92_predecessors_forgotten: ForgetPredecessors, All, 50, "I11", "lost";
    #[ignore = "long"]
    s93_a_bare_majority_that_trusts_a_journal_set_back: NoOneMore, All, 12_000, "I1", "installed";
    s94_checkpoints_without_the_votes: CheckpointWithoutVotes, All, 500, "I13", "ballots";
    s94_checkpoints_without_the_frames: CheckpointWithoutFrames, All, 100, "I13", "recover";
    #[ignore = "long"]
    s95_records_replayed_past_a_gap: ReplayPastGap, All, 8_000, "I13", "recover";
    s97_votes_after_a_failed_sync: VoteAfterDiskFailure, All, 4_000, "I13", "recover";
    s99_a_saved_state_that_outlives_a_vote: KeepStopFile, All, 4_000, "I13", "recover";
    s100_data_lost_when_stamped_again: RestampWithoutData, All, 100, "I14", "no client has sent";
    s101_data_without_the_support_of_all: DataWithoutSupport, All, 200, "I16", "older build";
    s102_an_older_build_let_in: AdmitWithoutData, All, 200, "I16", "older build";
    s103_a_late_duplicate_of_a_remove: RemoveUnseen, All, 200, "I15", "has the backlogs";
    s104_quotas_ignored: IgnoreQuota, All, 100, "assertion", "backlog of participant";
    s140_an_offer_in_force_alone: OfferAlone, All, 100, "I17", "are in force";
    s143_allocation_without_asking: AllocateUnasked, All, 1000, "I17", "grows";
    s144_a_read_without_a_barrier: ReadWithoutBarrier, All, 100, "I18", "a reader";
}
