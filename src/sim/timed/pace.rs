//! R-PACE: cluster time begins anew far below the order's timestamps.
use ordain_protocol::mutations::RemovedRule;

use super::*;

const LEAD: u64 = 2_000 * MS;

/// Orders a transaction every 50 ms for so long. Returns how far the timestamps are then ahead of the clocks, in ms.
fn lead_after(timed: &mut Timed, length: u64) -> u64 {
    let until = timed.now + length;
    while timed.now < until {
        for server in [A, B, C] {
            let now = timed.sim.at(server);
            timed.sim.replicas[server].pace_timestamps(now);
        }
        let before = timed.sim.replicas[A].ledger().time();
        timed.load(&[[A, B, C][timed.asked.len() % 3]], 50 * MS, 1);
        assert!(timed.sim.replicas[A].ledger().time() > before, "each is ordered, with a later timestamp");
    }
    timed.sim.replicas[A].hlc().get().saturating_sub(timed.sim.clocks[A]) / MS
}

/// The lead after 2 s, 4 s and 5 s.
fn leads(removed: Option<RemovedRule>) -> [u64; 3] {
    let mut timed = Timed::of(Sim::formed(3, removed), 100 * US);
    timed.off = vec![LEAD; 3];
    lead_after(&mut timed, 100 * MS);
    timed.off = vec![0; 3];
    timed.at(timed.now);
    let leads = [2_000, 2_000, 1_000].map(|ms| lead_after(&mut timed, ms * MS));
    assert_eq!(timed.took.len(), timed.asked.len(), "all are answered");
    for server in [A, B, C] {
        assert_eq!(timed.sim.replicas[server].timestamp_lead(timed.sim.at(server)), Span::default());
    }
    leads
}

#[test]
fn timestamps_that_are_ahead_run_at_half_speed_until_the_clock_has_caught_up() {
    let leads = leads(None);
    assert!((950..=1_000).contains(&leads[0]) && leads[1..] == [0, 0], "{leads:?}");
}

#[test]
fn without_pacing_no_time_passes_in_the_order() {
    assert_eq!(leads(Some(RemovedRule::StandStillAhead)), [0; 3]);
}

/// Pacing by cluster time would carry timestamps ahead by half of the step.
#[test]
fn a_clock_that_was_far_behind_and_is_put_right_takes_nobody_ahead() {
    let mut timed = Timed::formed(3, 100 * US);
    lead_after(&mut timed, 100 * MS);
    timed.off[B] = LEAD.wrapping_neg();
    lead_after(&mut timed, 200 * MS);
    timed.off[B] = 0;
    assert_eq!(lead_after(&mut timed, 100 * MS), 0);
}
