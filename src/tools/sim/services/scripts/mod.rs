//! Scripts of single cases. One for a rule passes with all rules, and fails without its own.
//!
//! The ledger's rules have such tests in its own crate. Replicas are numbered by shard, and then by name.
mod attempts;
mod comparing;
mod deciding;
mod differing;
mod doubts;
mod restores;
mod starts;
pub(super) mod steps;
mod upgrades;

use ordain_types::{Fix, Mutated, NodeId};
use ordain_wire::encryption::Encryption;

use super::plan::{Disaster, Legacy, Plan, Retention, Speculation, Trouble};
use super::world::World;
use crate::check::Broken;
use crate::{Faults, Schedule};

pub(super) const SHARD: NodeId = NodeId::new(1);
pub(super) const OTHER: NodeId = NodeId::new(2);
/// A script's timing depends a little on its seed.
const SEEDS: u64 = 3;
/// The end of a fault that the script ends itself.
const FOR_EVER: u64 = u64::MAX;

pub(super) const fn calm_plan(shards: u32, replicas: usize) -> Plan {
    Plan {
        shards,
        replicas,
        speculation: Speculation::All,
        trouble: Trouble::None,
        trouble_from: 0,
        retention: Retention::All,
        disaster: Disaster::None,
        legacy: Legacy::None,
        has_crashes: false,
        has_awkward_stores: false,
        has_server_faults: false,
        has_stragglers: false,
        encryption: Encryption::Off,
        has_journals: true,
        always_archives: false,
        has_long_data: false,
        has_small_backlogs: false,
        has_observer: false,
        has_guard: false,
        has_vote_timeout: false,
        expires_results: false,
    }
}

pub(super) fn world_of(seed: u64, servers: usize, plan: Plan) -> World {
    World::with_plan(&Schedule::new(seed, servers, Faults::All), plan, fastrand::Rng::with_seed(seed))
}

fn play(mut world: World, script: impl Fn(&mut World) -> Result<(), Broken>) -> Result<(), Broken> {
    script(&mut world).map_err(|broken| Broken { what: broken.what + &world.describe(), ..broken })
}

/// The script passes with every seed.
fn assert_passes(plan: Plan, script: impl Fn(&mut World) -> Result<(), Broken>) {
    assert_passes_on(1, plan, script);
}

fn assert_passes_on(servers: usize, plan: Plan, script: impl Fn(&mut World) -> Result<(), Broken>) {
    for seed in 0..SEEDS {
        if let Err(Broken { rule, what }) = play(world_of(seed, servers, plan), &script) {
            panic!("with seed {seed}, {rule}: {what}");
        }
    }
}

/// With every seed, the script passes with the rule, and fails with these words without it.
fn assert_needed(plan: Plan, rule: Fix, words: &str, script: impl Fn(&mut World) -> Result<(), Broken>) {
    assert_passes(plan, &script);
    for seed in 0..SEEDS {
        Fix::undo(Mutated::new(rule));
        let played = play(world_of(seed, 1, plan), &script);
        Fix::undo(Mutated::NONE);
        let Err(Broken { what, .. }) = played else { panic!("with seed {seed}, it passes without {rule:?}") };
        assert!(what.lines().next().unwrap().contains(words), "with seed {seed}, and without {rule:?}: {what}");
    }
}
