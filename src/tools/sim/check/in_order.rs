//! I35: the calls of a client that keeps its order get their places in that order, and none passes a failure unless the
//! program has resumed.
//!
//! **Why apart from the reference ledger.** That one trusts request numbers. This knows only what the programs did.
use std::collections::BTreeMap;

use super::Broken;
use crate::model::Key;

/// Which call of which process.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Turn {
    pub(crate) port: u16,
    /// From 1.
    pub(crate) call: u64,
    pub(crate) is_resumed: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Turns {
    /// The calls without a place, by the keys under which they were sent.
    pub(crate) open: BTreeMap<Key, Turn>,
    /// The last call of each process that has a place.
    placed: BTreeMap<u16, u64>,
    /// The calls that have a place already, by port and call, and whether the program had resumed before each.
    settled: BTreeMap<(u16, u64), bool>,
}

impl Turns {
    /// Checks an entry that is answered with a place.
    pub(super) fn check(&mut self, key: &Key) -> Result<(), Broken> {
        let Some(turn) = self.open.remove(key) else { return Ok(()) };
        if self.settled.insert((turn.port, turn.call), turn.is_resumed).is_some() {
            // Its client has begun a new chain before it heard of the place. I12 forbids a second number.
            return Ok(());
        }
        let last = self.placed.insert(turn.port, turn.call).unwrap_or(0);
        hold!(turn.call > last, "I35", "{turn:?} is overtaken by call {last}");
        // Lookups may have found the places of the calls in between. No call before a resumption needs one.
        for call in (last + 1..=turn.call).rev() {
            match self.settled.get(&(turn.port, call)) {
                Some(true) => break,
                state => hold!(state.is_some(), "I35", "{turn:?} passes call {call}, which has no place"),
            }
        }
        Ok(())
    }

    /// Notes a call whose place a lookup has found.
    pub(crate) fn note_found(&mut self, turn: Turn) {
        self.settled.insert((turn.port, turn.call), turn.is_resumed);
    }
}
