//! What the programs of a schedule have done and heard, for the checks.
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;

use ordain_types::{NodeId, OrderNo, ParticipantSeq, Timestamp};

use super::bank::Outcome;
use super::coverage::Coverage;

/// Names a call. After a restore, its order number alone may be another's.
pub(super) type CallId = (OrderNo, Timestamp);

/// A program must not borrow it across a wait.
pub(super) type SharedLog = Rc<RefCell<Log>>;

/// A replica has kept the effects of a call.
pub(super) struct Kept {
    pub(super) shard: NodeId,
    pub(super) call: CallId,
    /// How many transactions were in the order when its process started.
    pub(super) ordered_at_start: usize,
    /// How many were in the order when it kept the call.
    pub(super) ordered: usize,
    pub(super) at: u64,
}

/// A caller has got an outcome.
pub(super) struct Heard {
    pub(super) shard: NodeId,
    pub(super) call: CallId,
    pub(super) outcome: Outcome,
    pub(super) was_durable: bool,
    pub(super) at: u64,
}

/// A call in a database.
#[derive(Debug)]
pub(super) struct Row {
    pub(super) call: CallId,
    pub(super) outcome: Outcome,
    /// As a database has it: as text.
    pub(super) record: String,
}

/// A reader has been told that a database is fresh.
pub(super) struct FreshRead {
    pub(super) shard: NodeId,
    /// How many transactions were in the order when it began to wait.
    pub(super) ordered: usize,
    pub(super) is_after_restore: bool,
    pub(super) rows: Vec<Rc<Row>>,
}

/// A place in the user's code at which a script can make replicas stand still.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Place {
    FindIds,
    Function,
    /// The function, while an earlier call is kept but not synced.
    FunctionAmidBatch,
}

#[derive(Default)]
pub(super) struct Log {
    pub(super) now: u64,
    /// How many transactions are in the order.
    pub(super) ordered: usize,
    pub(super) is_healed: bool,
    /// Where replicas freeze, each time that they get there, and how often one has.
    pub(super) freezes_in: Option<Place>,
    pub(super) freezes: usize,
    /// When the restored servers start.
    pub(super) restored_at: Option<u64>,
    /// How many transactions the restore has kept.
    pub(super) cut: Option<usize>,
    pub(super) fresh_reads: Vec<FreshRead>,
    pub(super) kept: Vec<Kept>,
    pub(super) heard: Vec<Heard>,
    /// The outcomes that a database has synced.
    pub(super) durable: BTreeSet<(NodeId, CallId, Outcome)>,
    /// The calls at which a faulty replica has raised.
    pub(super) raised: BTreeSet<(NodeId, CallId)>,
    /// The calls that have killed a replica, until the operator sees to them.
    pub(super) deadly: BTreeSet<(NodeId, ParticipantSeq)>,
    /// The calls that the operator has tried to fail, and those that it was told have failed.
    pub(super) vetoed: BTreeSet<(NodeId, CallId)>,
    pub(super) failed_by_veto: BTreeSet<(NodeId, CallId)>,
    pub(super) coverage: Coverage,
}
