//! Services pass their random schedules.
use super::plan::{Plan, Retention, Trouble};
use super::{replay, run, run_all};

/// The seeds whose plans suit a test.
fn seeds(suits: fn(&Plan) -> bool) -> impl Iterator<Item = u64> {
    (0..).filter(move |seed| suits(&Plan::draw(&mut fastrand::Rng::with_seed(*seed))))
}

#[test]
fn services_agree_with_a_serial_execution() {
    for (servers, schedules) in [(1, 40), (3, 15)] {
        let report = run_all(servers as u64, schedules, servers, crate::AfterViolation::Stop, |_| {});
        if let Some(violation) = report.findings.first() {
            panic!("{}: {}\n{}", violation.broken.rule, violation.broken.what, replay(&violation.schedule));
        }
        assert_eq!(report.coverage.schedules, schedules);
    }
}

/// Late replicas add their cursors while their first calls are in an archive that has yet to sync or report them.
#[ignore = "long"]
#[test]
fn a_late_replica_starts_from_the_archives() {
    for seed in
        seeds(|plan| plan.retention == Retention::Archives && plan.has_crashes && plan.has_server_faults).take(300)
    {
        run(seed, 1).unwrap();
    }
}

/// The second process reports its stop under the name of the first, which may then become idle.
#[ignore = "long"]
#[test]
fn the_report_of_a_namesake_is_withdrawn() {
    for seed in seeds(|plan| plan.trouble == Trouble::Namesake).take(300) {
        run(seed, 3).unwrap();
    }
}

#[test]
fn a_seed_gives_the_same_schedule_again() {
    for seed in 0..5 {
        assert_eq!(run(seed, 3).unwrap(), run(seed, 3).unwrap());
    }
}
