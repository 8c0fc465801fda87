#![cfg(test)]
//! Thousands of schedules of real servers, clients and subscribers under faults.
//!
//! The seed is `ORDAIN_SEED`, else made from the test's name, so that the same source gives the same result everywhere.
//! New schedules are tried with `ordain sim`.

use ordain_protocol::mutations::Mutation;
use ordain_sim::{Campaign, Faults, Mode, Schedule, Tally, run, run_all, schedule_seed, servers_of};

/// Prints the command that reproduces a failed test.
struct Reproduce {
    test: &'static str,
    seed: u64,
}

impl Drop for Reproduce {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let Self { test, seed } = self;
            eprintln!("reproduce: ORDAIN_SEED={seed} cargo test --test simulate -- --include-ignored --exact {test}");
        }
    }
}

fn seed(test: &'static str) -> Reproduce {
    if let Ok(text) = std::env::var("ORDAIN_SEED") {
        return Reproduce { test, seed: text.parse().expect("ORDAIN_SEED is a number") };
    }
    let fold = |sum: u64, byte: &u8| (sum ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01B3);
    Reproduce { test, seed: test.as_bytes().iter().fold(0xCBF2_9CE4_8422_2325, fold) }
}

fn play(seed: &Reproduce, schedules: u64, faults: Faults) -> Tally {
    play_in(Mode::Quorum, seed, schedules, faults)
}

/// Plays the schedules in halves, side by side.
fn play_in(mode: Mode, seed: &Reproduce, schedules: u64, faults: Faults) -> Tally {
    let half = |seed: u64| {
        let schedules = schedules / 2;
        let campaign = Campaign { seed, schedules, servers: None, faults, mode, restarts: 0, mutation: Mutation::NONE };
        let report = run_all(&campaign, |_| {});
        if let Some(violation) = report.violation {
            panic!("{violation}");
        }
        report.tally
    };
    let tally = std::thread::scope(|scope| {
        let other = scope.spawn(|| half(!seed.seed));
        let mut tally = half(seed.seed);
        tally.add(&other.join().expect("no violation in the other half"));
        tally
    });
    assert_eq!(tally.schedules, schedules);
    println!("{tally:?}");
    tally
}

/// Like `play`, but with one tally for the schedules without disks, and one for those with them.
fn play_by_disks(seed: &Reproduce, schedules: u64, faults: Faults) -> [Tally; 2] {
    let half = |seed: u64| {
        let mut tallies = [Tally::default(); 2];
        for seed in (0..schedules / 2).map(|at| schedule_seed(seed, at)) {
            let tally =
                run(&Schedule::new(seed, servers_of(seed), faults)).unwrap_or_else(|violation| panic!("{violation}"));
            tallies[usize::from(tally.with_disks > 0)].add(&tally);
        }
        tallies
    };
    std::thread::scope(|scope| {
        let other = scope.spawn(|| half(!seed.seed));
        let mut tallies = half(seed.seed);
        let other = other.join().expect("no violation in the other half");
        for (tally, other) in tallies.iter_mut().zip(&other) {
            tally.add(other);
        }
        println!("{tallies:?}");
        tallies
    })
}

/// Data must push records out, and backlogs must fill up and change, or their checks show nothing.
fn assert_enough_data(tally: &Tally) {
    let some = tally.with_data;
    assert!(tally.outcomes >= some / 2 && tally.lost_tickets >= some / 8, "{tally:?}");
    assert!(some >= tally.schedules / 8 && tally.entries_with_data >= 20 * some, "{tally:?}");
    assert!(tally.data_limits >= some && tally.registrations >= some && tally.acks >= some, "{tally:?}");
    assert!(tally.backlogged >= some / 8 && tally.read >= 20 * some && tally.read_past_retention >= some, "{tally:?}");
    assert!(tally.cursors >= some / 4 && tally.cursor_acks >= some / 4 && tally.cursors_dropped > 0, "{tally:?}");
    assert!(tally.decisions >= some, "{tally:?}");
    let long = tally.with_long_data;
    assert!(long >= some / 3 && tally.entries_with_long_data >= 3 * long, "{tally:?}");
    let some = tally.with_archives;
    assert!(some >= tally.with_data / 4 && tally.left_to_archives >= some, "{tally:?}");
    assert!(tally.late_retries >= some / 8, "{tally:?}");
}

#[test]
fn schedules_with_the_production_setting_violate_nothing() {
    let seed = seed("schedules_with_the_production_setting_violate_nothing");
    let mut tally = Tally::default();
    for at in 0..96 {
        let schedule = Schedule::new(schedule_seed(seed.seed, at), 3, Faults::Production);
        tally.add(&run(&schedule).unwrap_or_else(|violation| panic!("{violation}")));
    }
    assert_eq!([tally.with_disks, tally.with_data, tally.with_archives], [tally.schedules; 3]);
    assert_eq!(ordain_sim::too_rare(&tally), None);
}

#[ignore = "long"]
#[test]
fn schedules_with_losses_violate_nothing() {
    let seed = seed("schedules_with_losses_violate_nothing");
    let tally = play(&seed, 2_500, Faults::Loss);
    // A simulator that does little finds little.
    assert!(tally.entries >= 20 * tally.schedules, "{} entries", tally.entries);
    assert!(tally.losses >= 5 * tally.schedules, "{} losses", tally.losses);
    assert!(tally.duplicated >= tally.schedules && tally.reordered >= tally.schedules, "{tally:?}");
    assert!(tally.retries >= tally.schedules && tally.pauses >= tally.schedules, "{tally:?}");
    assert_enough_data(&tally);
}

/// Up to f servers of each schedule are killed under load and stay away: the others go on, and nothing is ordered
/// twice.
#[ignore = "long"]
#[test]
fn crashes_cost_the_survivors_nothing_but_time() {
    let seed = seed("crashes_cost_the_survivors_nothing_but_time");
    let tally = play(&seed, 1_250, Faults::Crash);
    assert!(tally.entries >= 20 * tally.schedules && tally.losses >= 5 * tally.schedules, "{tally:?}");
    assert!(tally.crashes >= tally.schedules / 2 && tally.epochs >= tally.crashes * 9 / 10, "{tally:?}");
}

/// All faults at once: servers pause and go on with what they had, are killed and come back with nothing, are cut off
/// and cannot hear; after the faults everything is answered and every server is a member again (I1 to I9 after every
/// step).
#[ignore = "long"]
#[test]
fn schedules_with_all_faults_violate_nothing() {
    let seed = seed("schedules_with_all_faults_violate_nothing");
    let [tally, disks] = play_by_disks(&seed, 6_000, Faults::All);
    assert!(disks.schedules >= 1_500 && disks.entries >= 20 * disks.schedules, "{disks:?}");
    assert!(disks.power_cuts_of_all >= disks.schedules / 2 && disks.stops_of_all >= disks.schedules / 4, "{disks:?}");
    assert!(disks.disk_failures >= disks.schedules / 20 && disks.journals_spoilt >= disks.schedules / 10, "{disks:?}");
    let accidents = [disks.disks_missing, disks.disks_unreadable, disks.disks_swapped, disks.disks_back];
    assert!(accidents.iter().all(|count| *count >= disks.schedules / 200), "{disks:?}");
    assert!(disks.journals_outdated.min(disks.journals_trusted) >= disks.schedules / 200, "{disks:?}");
    assert!(
        disks.with_slow_disks >= disks.schedules / 100 && disks.slow_syncs >= 10 * disks.with_slow_disks,
        "{disks:?}"
    );
    assert_eq!(disks.restarts, disks.crashes + disks.drains, "whoever ended came back: {disks:?}");
    assert!(disks.recoveries >= disks.restarts / 2 && disks.checkpoints >= 3 * disks.schedules, "{disks:?}");
    assert!(tally.entries >= 20 * tally.schedules && tally.losses >= 5 * tally.schedules, "{tally:?}");
    assert!(tally.crashes >= tally.schedules / 2 && tally.drains >= tally.schedules / 10, "{tally:?}");
    assert_eq!(tally.restarts, tally.crashes + tally.drains, "whoever ended came back: {tally:?}");
    assert_eq!(tally.restored + tally.ended_unrestored, tally.restarts, "nobody rejoins without a snapshot: {tally:?}");
    assert!(tally.epochs >= tally.restarts && tally.snapshots >= tally.restarts * 9 / 10, "{tally:?}");
    assert!(tally.pauses >= tally.schedules / 2 && tally.cuts >= tally.schedules / 2, "{tally:?}");
    assert!(tally.replays >= 10 * tally.schedules && tally.moves >= tally.schedules / 1_000, "{tally:?}");
    assert!(tally.partitions >= tally.schedules / 20 && tally.catch_ups >= tally.schedules / 25, "{tally:?}");
    assert!(tally.set_asides >= tally.schedules / 20, "{tally:?}");
    assert!(tally.distances >= tally.schedules / 20, "{tally:?}");
    assert!(tally.runs_split_by_cuts + disks.runs_split_by_cuts >= 20, "{tally:?} {disks:?}");
    assert!(tally.runs_split_by_snapshots + disks.runs_split_by_snapshots >= 15, "{tally:?} {disks:?}");
    assert!(
        tally.runs_split_by_promises >= 60 && disks.runs_split_by_promises >= disks.schedules / 100,
        "{tally:?} {disks:?}"
    );
    // Only both halves together have enough schedules for a minimum this near the mean.
    let with_data = tally.with_data + disks.with_data;
    assert!(tally.outcomes + disks.outcomes >= with_data, "{tally:?} {disks:?}");
    assert!(tally.lost_tickets + disks.lost_tickets >= with_data / 4, "{tally:?} {disks:?}");
    for it in [tally, disks] {
        assert_enough_data(&it);
        assert!(
            it.places_in_order >= it.schedules / 2 && it.resumes.min(it.out_of_turn) >= it.schedules / 50,
            "{it:?}"
        );
        assert!(it.with_lasting_faults.min(it.with_high_numbers) >= it.schedules / 10, "{it:?}");
        assert!(it.entries_in_tails >= it.schedules && it.runs_split_by_credit >= it.schedules / 100, "{it:?}");
        assert!(it.marathons >= it.schedules / 1_000 && it.sessions_evicted >= it.marathons, "{it:?}");
    }
}

#[test]
fn a_sample_of_schedules_with_all_faults_violates_nothing() {
    let tally = play(&seed("a_sample_of_schedules_with_all_faults_violates_nothing"), 300, Faults::All);
    assert!(tally.entries >= 20 * tally.schedules && tally.crashes >= tally.schedules / 2, "{tally:?}");
}

/// The same with round trips of up to 200 ms, equal and unequal.
#[ignore = "long"]
#[test]
fn distances_cost_only_time() {
    let seed = seed("distances_cost_only_time");
    let [tally, disks] = play_by_disks(&seed, 250, Faults::Far);
    assert!(disks.distances == disks.schedules && disks.power_cuts_of_all >= disks.schedules / 2, "{disks:?}");
    assert!(tally.distances == tally.schedules && tally.entries >= 10 * tally.schedules, "{tally:?}");
    assert!(tally.restarts >= tally.schedules / 2 && tally.epochs >= tally.restarts, "{tally:?}");
}

/// Frame memory fills up repeatedly, also during configuration changes, yet no server gets stuck and nothing is lost.
#[ignore = "long"]
#[test]
fn full_memory_stops_nobody() {
    let seed = seed("full_memory_stops_nobody");
    let tally = play(&seed, 200, Faults::Long);
    assert!(tally.entries >= 100 * tally.schedules && tally.epochs >= tally.schedules, "{tally:?}");
    assert!(tally.restarts >= tally.schedules / 2 && tally.catch_ups >= tally.schedules / 5, "{tally:?}");
}

/// Answers at the deadline, with a D that is often too short: every wrong one is corrected at its client, or found by
/// asking another server; and all else holds as without them.
#[ignore = "long"]
#[test]
fn wrong_answers_at_the_deadline_are_corrected() {
    let seed = seed("wrong_answers_at_the_deadline_are_corrected");
    let tally = play_in(Mode::Deadline, &seed, 1_000, Faults::All);
    assert!(tally.provisional >= tally.schedules / 2 && tally.corrected >= tally.schedules / 200, "{tally:?}");
    for faults in [Faults::None, Faults::Loss, Faults::Crash] {
        let tally = play_in(Mode::Deadline, &seed, 150, faults);
        assert!(tally.provisional > 0, "{tally:?}");
    }
}

#[test]
fn schedules_without_losses_violate_nothing_either() {
    let seed = seed("schedules_without_losses_violate_nothing_either");
    let tally = play(&seed, 300, Faults::None);
    assert!(tally.entries >= 20 * tally.schedules, "{} entries", tally.entries);
    assert_eq!((tally.losses, tally.duplicated, tally.reordered, tally.pauses, tally.clock_jumps), (0, 0, 0, 0, 0));
}

#[test]
fn schedule_gives_the_same_again() {
    let seed = seed("schedule_gives_the_same_again");
    for servers in [1, 3, 5, 7] {
        let schedule = Schedule::new(seed.seed, servers, Faults::Loss);
        assert_eq!(run(&schedule).unwrap(), run(&schedule).unwrap(), "{servers} servers");
    }
}

/// Without failure handling nobody closes the stream of a restarted server, so it stays a learner; what was answered
/// stays right, and no two instances live at once.
#[ignore = "long"]
#[test]
fn restarts_while_the_cluster_forms_and_later_misorder_nothing() {
    let seed = seed("restarts_while_the_cluster_forms_and_later_misorder_nothing");
    for restarts in [1, 2, 5] {
        let campaign = Campaign {
            seed: seed.seed,
            schedules: 100,
            servers: None,
            faults: Faults::Loss,
            mode: Mode::Quorum,
            restarts,
            mutation: Mutation::NONE,
        };
        let report = run_all(&campaign, |_| {});
        if let Some(violation) = report.violation {
            panic!("{violation} (with {restarts} restarts)");
        }
        // A planned restart may fall after the schedule's end; half of them do.
        assert!(report.tally.restarts > report.tally.schedules / 4, "{:?}", report.tally);
        assert!(report.tally.instances > report.tally.schedules / 2, "{:?}", report.tally);
    }
}
