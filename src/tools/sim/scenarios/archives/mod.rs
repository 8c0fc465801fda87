//! S264: faults of the archive that random schedules have found, each as a script on the [`Testbed`].
//!
//! | file | holds |
//! |---|---|
//! | `backups` | what a backup fetches of the archives, and when a restore refuses to leave a cursor with a gap |
//! | `deletions` | which files are deleted when reads fail, disks fill up, or clocks are wrong (R-DELETE, R-REREAD) |
//! | `expired` | how a sender that keeps its order recovers from a long outage (R-RESUME) |
//! | `gone` | when a reader is told that a transaction is gone (R-GONE) |
//! | `long_data` | long transactions in files, reads, fetches, late retries and replays (R-LONG-ARCHIVE, R-LONG-REPLAY) |
//! | `races` | what happens between a late retry's refusal, its lookup, and its next attempt (R-LATE) |
//! | `reads` | how peers, readers and late retries share the disk and the cache |
//! | `retries` | what late retries are told (R-LATE) |
//! | `slow_server` | S362: late retries at a server that is set aside (R-ASIDE) |
//! | `stalls` | S269: archives that store nothing, and what senders and operators are told (R-STALL, R-HOLE, R-HELD) |
//!
//! A script sets its situation up with `assert!`, which must hold with the mutation too. It judges with `hold!`.
mod backups;
mod deletions;
mod expired;
mod gone;
mod long_data;
mod races;
mod reads;
mod retries;
mod slow_server;
mod stalls;

use ordain_protocol::mutations::{Mutation, RemovedRule};
use ordain_types::{Fix, Mutated};

use crate::check::Broken;
use crate::scenarios::testbed::{Setup, Testbed};

/// Seeds vary ids, salts and the protocol's timers. A script must show its fault with each of them.
const SEEDS: u64 = 3;

type Script = fn(&mut Testbed) -> Result<(), Broken>;

/// Asserts that a script passes with every seed.
pub(super) fn passes(setup: Setup, script: Script) {
    for seed in 0..SEEDS {
        let played = script(&mut Testbed::formed(setup, seed, Mutation::NONE));
        played.unwrap_or_else(|broken| panic!("seed {seed} fails: {broken:?}"));
    }
}

/// Asserts that a script passes, and that without the fix it fails with these words.
pub(super) fn needs_fix(fix: Fix, words: &str, setup: Setup, script: Script) {
    assert_needed(Mutated::new(fix), Mutation::NONE, words, setup, script);
}

/// The same for a rule of the protocol.
pub(super) fn needs_rule(rule: RemovedRule, words: &str, setup: Setup, script: Script) {
    assert_needed(Mutated::NONE, Mutation::new(rule), words, setup, script);
}

fn assert_needed(fix: Mutated<Fix>, rule: Mutation, words: &str, setup: Setup, script: Script) {
    passes(setup, script);
    for seed in 0..SEEDS {
        Fix::undo(fix);
        let mutated = script(&mut Testbed::formed(setup, seed, rule));
        Fix::undo(Mutated::NONE);
        let Err(broken) = mutated else { panic!("seed {seed} passes with the mutation") };
        println!("{broken:?}");
        assert!(broken.what.contains(words), "seed {seed} fails in another way: {broken:?}");
    }
}
