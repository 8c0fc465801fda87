//! Runs the user's function once, and classifies how it has ended.
use std::panic::{AssertUnwindSafe, catch_unwind};

use ordain_session::shared::batch::Transaction;
use ordain_session::shared::decline;
use ordain_types::{NodeId, OrderNo};
use ordain_wire::data::relay::RESULT_MAX;
use ordain_wire::data::voting::{REASON_MAX, VerdictsRead};

use crate::call::{Call, Received, Verdicts, check_length};
use crate::record::escaped;
use crate::store::{Failure, Kept, Store, StoreError};

/// The user's store and function.
pub trait Program {
    /// The store.
    fn store(&mut self) -> &mut dyn Store;
    /// Calls the function.
    fn run(&mut self, call: &mut Call<'_>) -> Result<Vec<u8>, Failure>;
}

/// What a run of the function is given, besides its transaction.
#[derive(Clone)]
pub(crate) struct Setting {
    pub(crate) service: NodeId,
    pub(crate) received: Vec<(NodeId, Received)>,
    /// See [`Call::is_tentative`].
    pub(crate) is_tentative: bool,
    /// Whether the effects of a success join the batch. Otherwise they are only checked.
    pub(crate) keeps_effects: bool,
}

/// How one run of the function has ended. Only a success can leave effects.
#[derive(Debug)]
pub(crate) enum Run {
    Succeeded {
        result: Vec<u8>,
        verdict: Option<Vec<u8>>,
        kept: Option<Kept>,
    },
    /// These two have the reason.
    Declined(String),
    Raised(String),
    /// It needs this participant's verdict.
    Lacks(NodeId),
}

/// Runs the function after a new savepoint, and also returns the verdicts that it has asked for. A panic counts as a
/// failure of the function.
pub(crate) fn run(
    program: &mut dyn Program,
    transaction: Transaction<'_>,
    setting: Setting,
) -> Result<(Run, VerdictsRead), StoreError> {
    let Setting { service, received, is_tentative, keeps_effects } = setting;
    program.store().savepoint()?;
    let verdicts = Verdicts::new(service, transaction.parts().map(|(id, _)| id).collect(), received.clone());
    let mut call = Call { participant: service, is_tentative, transaction, received: &received, verdicts };
    // The panic's message may quote the store's data. Rust has already written it to standard error.
    let returned = catch_unwind(AssertUnwindSafe(|| program.run(&mut call)))
        .unwrap_or_else(|_| Err(reason_without_text("a panic", transaction.order).into()));
    let Verdicts { given, read, missing, .. } = call.verdicts;
    let store = program.store();
    let ended = match (returned, missing) {
        (Err(Failure::Store(error)), _) => return Err(error),
        // The function has asked for a verdict that has yet to come, so what it returned does not count.
        (_, Some(participant)) => Ok(Run::Lacks(participant)),
        (Err(failure), None) => Err(failure),
        (Ok(result), None) => accept(store, result, given, keeps_effects),
    };
    let run = match ended {
        Ok(run) => run,
        Err(Failure::Store(error)) => return Err(error),
        Err(Failure::Call(reason)) => Run::Raised(shortened(&escaped(reason)).to_owned()),
        Err(Failure::Declined(text)) => Run::Declined(decline::reason_of(&text)),
    };
    if !matches!(run, Run::Succeeded { kept: Some(_), .. }) {
        store.undo()?;
    }
    Ok((run, read))
}

/// The function has returned. The call can still fail, for its result's length or by the store's checks.
fn accept(store: &mut dyn Store, result: Vec<u8>, verdict: Option<Vec<u8>>, keeps: bool) -> Result<Run, Failure> {
    check_length("result", &result, RESULT_MAX)?;
    let kept = if keeps {
        Some(store.keep()?)
    } else {
        store.check()?;
        None
    };
    Ok(Run::Succeeded { result, verdict, kept })
}

/// The reason for an exception whose text only the replica's log may have.
pub(crate) fn reason_without_text(class: &str, order: OrderNo) -> String {
    format!("{class} in transaction {order}; the replica's log has the details")
}

/// As much of a reason as a vote can carry.
#[must_use]
pub fn shortened(reason: &str) -> &str {
    &reason[..reason.floor_char_boundary(REASON_MAX)]
}
