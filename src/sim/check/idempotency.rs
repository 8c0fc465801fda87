//! I12: no transaction whose requests say when it was first attempted gets two numbers.
//!
//! **Why apart from the reference ledger.** That one evaluates an entry by the number in it, as the servers do, so it
//! agrees with a server that wrote a wrong number. This check knows only what clients said, and which numbers were
//! given.
//! **Limits**: R-ONCE is not in force while an older build takes part.
use std::collections::BTreeMap;

use super::Broken;
use crate::client::SimulatedClients;
use crate::outbox::StepOutput;

/// The latest number of each transaction.
#[derive(Debug, Default)]
pub(crate) struct Numbers(BTreeMap<[u8; 16], u64>);

impl Numbers {
    /// Checks the numbers that a server gave in one step.
    pub(crate) fn check(
        &mut self,
        server: usize,
        output: &StepOutput,
        workload: &SimulatedClients,
    ) -> Result<(), Broken> {
        for &(order, tx, is_in_force) in &output.delivered {
            let known = self.0.entry(tx.bytes()).or_insert(order);
            if order > *known {
                let may_be_twice = workload.since(tx).is_none() || (workload.meets_older && !is_in_force);
                hold!(may_be_twice, "I12", "server {} gives number {order} to {tx}, which has {known}", server + 1);
                *known = order;
            }
        }
        Ok(())
    }
}
