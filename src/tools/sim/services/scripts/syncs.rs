//! Commits that do not wait for the disk (R-LAZY-COMMIT).
use ordain_types::Fix;

use super::steps::{order_new, resume, start, wait_ms};
use super::{OTHER, SHARD, assert_needed, calm_plan};
use crate::check::{Broken, hold};
use crate::services::bank::Kind;
use crate::services::log::FreezePoint;
use crate::services::plan::Plan;
use crate::services::world::World;

/// A replica asks about the journals after its first calls.
const CALLS_MAX: usize = 5;

/// Makes calls until the first replica has skipped the sync of a commit, and freezes as it makes up for that. Returns
/// whether it has.
fn freezes_before_a_late_sync(world: &mut World) -> Result<bool, Broken> {
    world.replicas[0].is_lazy = true;
    start(world)?;
    world.log.borrow_mut().freezes_in = Some(FreezePoint::Sync);
    for _ in 0..CALLS_MAX {
        order_new(world, Kind::Sound, &[SHARD, OTHER])?;
        // Shorter than a freeze, but so long that the servers take each acknowledgement at once.
        wait_ms(world, 250)?;
        if world.log.borrow().freezes > 0 {
            break;
        }
    }
    world.log.borrow_mut().freezes_in = None;
    Ok(world.log.borrow().freezes > 0)
}

#[test]
fn a_store_that_loses_its_unsynced_commits_finds_their_calls_again() {
    assert_needed(calm_plan(2, 1), Fix::SyncBeforeCursors, "has passed", |world| {
        hold!(freezes_before_a_late_sync(world)?, "stuck", "every commit has waited for the disk");
        world.replicas[0].process.kill();
        world.replicas[0].disk.borrow_mut().lose_unsynced();

        let replica = &world.replicas[0];
        let cursor = world.cluster.ledger().unwrap().backlog(replica.cursor).unwrap();
        let applied = replica.disk.borrow().rows.len() as u64;
        assert!(applied < cursor.last.get(), "the crash has lost a call");
        hold!((cursor.acked.get() <= applied), "I54", "the cursor has passed a call that was not synced");
        resume(world, 0);
        world.finish()
    });
}

#[test]
fn without_journals_every_commit_is_synced() {
    assert_needed(Plan { has_journals: false, ..calm_plan(2, 1) }, Fix::SyncWithoutJournals, "skipped", |world| {
        hold!(!freezes_before_a_late_sync(world)?, "I54", "a commit has skipped its sync");
        world.finish()
    });
}
