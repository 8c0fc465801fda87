//! Tests the tests: random schedules must detect each removed rule within a stated number of seeds.
//!
//! **Scripted instead**, in `scenarios`, because random schedules rarely or never trigger them:
//! - well-timed acknowledgements of another epoch (I9);
//! - frames past a cut (S13);
//! - refused frames of a stream carried over from an earlier epoch (S22);
//! - a snapshot that does not raise the clock (S24: the first time stamp of the stream opened on admission also raises
//!   it);
//! - delivery past a closed stream that lacks a frame (S39);
//! - omitting only ts0 (S5, in `epoch::choose`: the logical clock masks it);
//! - proposals under another server's ballot (S10 e);
//! - pledges to several coordinators, or from only a majority (S37).
//!
//! **Rules that hold by construction** cannot be removed. Only a configuration creates a stream, never a frame, so a
//! finished stream cannot restart (S19). A snapshot is of one moment and is installed only by a process without state,
//! so it never replaces newer frames or a later configuration (S21, S23, S25, S30: a server that lags too far discards
//! its state and rejoins). A report is built from the frames held when it is sent (S28).
//!
//! **Redundant, but kept**: only reports and votes of the configuration's incarnations count (I9), and a long-delayed
//! JOIN admits nobody. As long as only members vote, neither check guards against anything that can happen.
use std::panic::{AssertUnwindSafe, catch_unwind};

use super::{Faults, Mode, STANDS, Schedule, run, schedule_seed, servers_of};
use crate::protocol::plant::{Plant, RemovedRule};

const SEED: u64 = 20_260_701;

/// Returns how many schedules it took to detect the fault, and how it showed: as a violated rule or a core's own
/// assertion.
fn caught(fault: RemovedRule, faults: Faults, most: u64) -> (u64, &'static str) {
    for at in 0..most {
        let seed = schedule_seed(SEED, at);
        let servers = if faults == Faults::Loss { servers_of(seed) } else { [3, 5][usize::from(at % 4 == 3)] };
        let mode = if fault == RemovedRule::WithholdCorrections { Mode::Deadline } else { Mode::Quorum };
        let schedule = Schedule { mode, plant: Plant::new(fault), ..Schedule::new(seed, servers, faults) };
        match catch_unwind(AssertUnwindSafe(|| run(&schedule))) {
            Ok(Ok(_)) => {}
            Ok(Err(violation)) => return (at + 1, violation.broken.rule),
            Err(_) => return (at + 1, "a core's own assertion"),
        }
    }
    panic!("{fault:?} is not seen within {most} schedules");
}

fn within(fault: RemovedRule, most: u64) {
    within_of(fault, Faults::Loss, most);
}

fn within_of(fault: RemovedRule, faults: Faults, most: u64) {
    let (schedules, seen_as) = caught(fault, faults, most);
    println!("{fault:?}: seen after {schedules} schedules as {seen_as}");
}

#[test]
fn delivery_without_promises_is_seen_within_10_schedules() {
    within(RemovedRule::DeliverWithoutPromise, 10);
}

#[test]
fn delivery_on_a_promise_of_one_less_is_seen_within_10_schedules() {
    within(RemovedRule::DeliverWithEarlierPromise, 10);
}

#[test]
fn delivery_of_the_undecided_is_seen_within_10_schedules() {
    within(RemovedRule::DeliverUndecided, 10);
}

#[test]
fn stamps_by_the_clock_alone_are_seen_within_10_schedules() {
    within(RemovedRule::StampBelowPromise, 10);
}

#[test]
fn accepted_gaps_are_seen_within_10_schedules() {
    within(RemovedRule::AcceptGaps, 10);
}

#[test]
fn promises_without_their_prefix_are_seen_within_10_schedules() {
    within(RemovedRule::PromiseWithoutPrefix, 10);
}

#[test]
fn duplicates_kept_by_the_ledger_are_seen_within_10_schedules() {
    within(RemovedRule::LedgerKeepsDuplicates, 10);
}

#[test]
fn s4_acknowledgements_after_the_fence_are_seen_within_10_schedules() {
    within_of(RemovedRule::AcknowledgeFenced, Faults::All, 10);
}

/// Either ts0 or raising the clock is enough. Without both, a new stream begins below delivered entries.
#[test]
fn s5_stamps_below_what_was_accepted_are_seen_within_50_schedules() {
    within_of(RemovedRule::StampAnywhere, Faults::All, 50);
}

#[test]
fn s6_cuts_at_the_proposers_length_are_seen_within_500_schedules() {
    within_of(RemovedRule::CutAtOwnLength, Faults::All, 500);
}

#[test]
fn s7_open_streams_without_a_base_are_seen_within_50_schedules() {
    within_of(RemovedRule::NoBaseForOpen, Faults::All, 50);
}

#[test]
fn s8_entering_without_the_bases_are_seen_within_500_schedules() {
    within_of(RemovedRule::EnterWithoutBase, Faults::All, 500);
}

#[test]
fn s9_accepting_without_the_bases_are_seen_within_500_schedules() {
    within_of(RemovedRule::AcceptWithoutBase, Faults::All, 500);
}

#[test]
fn s13_streams_kept_past_their_cut_are_seen_within_500_schedules() {
    within_of(RemovedRule::KeepPastCut, Faults::All, 500);
}

#[test]
fn s10_accepted_values_forgotten_are_seen_within_1000_schedules() {
    within_of(RemovedRule::ForgetAccepted, Faults::All, 1000);
}

#[test]
fn s10_lower_ballots_taken_are_seen_within_8000_schedules() {
    within_of(RemovedRule::TakeLowerBallots, Faults::All, 8_000);
}

#[test]
fn s10_too_few_reports_are_seen_within_500_schedules() {
    within_of(RemovedRule::TooFewReports, Faults::All, 500);
}

#[test]
fn s10_ballots_added_up_are_seen_within_4000_schedules() {
    within_of(RemovedRule::AddUpBallots, Faults::All, 4000);
}

#[test]
fn s3_foreign_acknowledgements_are_seen_within_50_schedules() {
    within_of(RemovedRule::CountForeignAcks, Faults::All, 50);
}

#[test]
fn s29_promises_of_another_life_of_the_stream_are_seen_within_4000_schedules() {
    within_of(RemovedRule::PromiseOfOtherStream, Faults::All, 4000);
}

#[test]
fn s11_s12_a_place_resumed_after_a_snapshot_are_seen_within_10_schedules() {
    within_of(RemovedRule::ResumePlace, Faults::All, 10);
}

#[test]
fn s17_votes_of_learners_are_seen_within_10_schedules() {
    within_of(RemovedRule::LearnerVotes, Faults::All, 10);
}

#[test]
fn s18_predecessors_streams_written_on_are_seen_within_500_schedules() {
    within_of(RemovedRule::ContinueStream, Faults::All, 500);
}

#[test]
fn s20_gone_not_listened_to_are_seen_within_500_schedules() {
    within_of(RemovedRule::IgnoreGone, Faults::Long, 500);
}

#[test]
fn s26_snapshots_without_what_is_delivered_are_seen_within_10_schedules() {
    within_of(RemovedRule::SnapshotWithoutDone, Faults::All, 10);
}

#[test]
fn s26_snapshots_without_sessions_are_seen_within_10_schedules() {
    within_of(RemovedRule::SnapshotWithoutSessions, Faults::All, 10);
}

#[test]
fn s31_corrections_withheld_are_seen_within_100_schedules() {
    let (schedules, seen_as) = caught(RemovedRule::WithholdCorrections, Faults::All, 100);
    println!("WithholdCorrections: seen after {schedules} schedules as {seen_as}");
    assert_eq!(seen_as, STANDS);
}

#[test]
fn s50_sessions_that_begin_again_after_their_end_are_seen_within_200_schedules() {
    within_of(RemovedRule::LedgerForgetsEnds, Faults::All, 200);
}

#[test]
fn s53_replays_that_reach_the_core_are_seen_within_100_schedules() {
    within_of(RemovedRule::TakeReplays, Faults::All, 100);
}

/// With no rule removed, no violation is reported.
#[test]
fn same_schedules_with_all_rules_show_nothing() {
    for at in 0..100 {
        let seed = schedule_seed(SEED, at);
        if let Err(violation) = run(&Schedule::new(seed, servers_of(seed), Faults::Loss)) {
            panic!("{violation}");
        }
    }
}
