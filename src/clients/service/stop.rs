//! Why a replica cannot go on.
use ordain_types::{NodeId, OrderNo};

use crate::store::StoreError;

/// How a replica differs from what its service has decided.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Difference {
    /// Its function has failed or declined for this reason, but the call has succeeded.
    Raised(String),
    /// Under an earlier release, it has applied a call that has failed.
    AppliedFailedCall,
    /// Its result or verdict is not the one that was decided.
    OtherResults,
    /// Its function does not ask for the same verdicts as the function of the deciding replica.
    OtherVerdicts,
    /// Like [`Difference::OtherResults`], and it has declined one of the compared calls. Perhaps only that text
    /// differs.
    OtherResultsOrDeclines,
    /// A majority of the service's replicas has other rows in the table with this name.
    OtherData(String),
}

/// What stops a replica. The crate `client` turns it into the error that the program gets.
#[derive(Debug)]
pub enum Stop {
    /// The store has failed.
    Store(StoreError),
    /// The replica cannot follow the decision on the call with this order number, or on those just before it.
    Differs(OrderNo, Difference),
    /// An earlier process still runs under this replica's name.
    NameInUse,
    /// The servers no longer have the decisions on the calls that the replica has yet to apply.
    VotesGone,
    /// The function needs the verdict that this participant gave to this transaction under an earlier release.
    VerdictGone(OrderNo, NodeId),
}

impl From<StoreError> for Stop {
    fn from(error: StoreError) -> Self {
        Self::Store(error)
    }
}
