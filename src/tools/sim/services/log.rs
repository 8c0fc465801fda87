//! What the programs of a schedule have done and heard, for the checks.
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use ordain_types::{Instance, NodeId, OrderNo, ParticipantSeq, Timestamp};

use super::bank::{Account, Outcome, Transfer};
use super::coverage::Coverage;

/// Names a call. After a restore, its order number alone may be another's.
pub(super) type CallId = (OrderNo, Timestamp);

/// A program must not borrow it across a wait.
pub(super) type SharedLog = Rc<RefCell<Log>>;

/// A call in a database.
#[derive(Debug)]
pub(super) struct Row {
    pub(super) call: CallId,
    pub(super) outcome: Outcome,
    /// The call that it repeats.
    pub(super) original: Option<OrderNo>,
    /// As a database has it: as text.
    pub(super) record: String,
}

/// A replica has committed calls.
pub(super) struct Committed {
    pub(super) replica: usize,
    pub(super) shard: NodeId,
    /// The instance of the order from which it had them. That is the old one if it has not heard of a restore.
    pub(super) instance: Instance,
    /// How many calls its database had before.
    pub(super) after: usize,
    pub(super) rows: Vec<Rc<Row>>,
    pub(super) account: Account,
    pub(super) at: u64,
}

/// The operator has been told that a call fails.
pub(super) struct FailedByVeto {
    pub(super) shard: NodeId,
    pub(super) call: CallId,
    pub(super) at: u64,
}

/// A caller has got an outcome.
#[derive(Clone)]
pub(super) struct Heard {
    pub(super) shard: NodeId,
    pub(super) call: CallId,
    pub(super) outcome: Outcome,
    pub(super) declined_by: Option<NodeId>,
    pub(super) at: u64,
}

/// A reader has been told that a database is fresh.
pub(super) struct FreshRead {
    pub(super) shard: NodeId,
    /// How many transactions were in the order when it began to wait.
    pub(super) ordered: usize,
    /// Whether it began after a restore.
    pub(super) is_after_restore: bool,
    pub(super) ended_at: u64,
    pub(super) rows: Vec<Rc<Row>>,
}

/// A place in the user's code at which replicas can be made to stand still.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum FreezePoint {
    FindIds,
    /// The store, before each batch.
    Prepare,
    Function,
    /// The function, while its batch has an earlier call.
    FunctionAmidBatch,
    /// The store, before it commits calls.
    Commit,
}

#[derive(Default)]
pub(super) struct Log {
    pub(super) now: u64,
    /// How many transactions are in the order.
    pub(super) ordered: usize,
    pub(super) is_healed: bool,
    /// Whether a database has been given other data than its peers.
    pub(super) is_damaged: bool,
    /// The last call from before the upgrade. No fault may fail one of those, since a store may have applied it.
    pub(super) upgraded_at: OrderNo,
    /// The shard that is dead. Callers do not wait for its answers.
    pub(super) dead_shard: Option<NodeId>,
    /// Where replicas freeze, each time that they get there, and how often one has.
    pub(super) freezes_in: Option<FreezePoint>,
    pub(super) freezes: usize,
    /// When the restored servers start.
    pub(super) restored_at: Option<u64>,
    pub(super) fresh_reads: Vec<FreshRead>,
    pub(super) commits: Vec<Committed>,
    /// How a replica has broken the contract of `Store`.
    pub(super) misuse: Option<String>,
    /// The datagrams that replicas have sent while their databases had a lost call.
    pub(super) sent_with_lost_call: Vec<Rc<[u8]>>,
    pub(super) heard: Vec<Heard>,
    /// The transfers that callers have begun, each with its sender.
    pub(super) sent: Vec<(&'static str, Transfer)>,
    /// The calls that a faulty replica has failed or declined.
    pub(super) wronged: BTreeSet<(NodeId, CallId)>,
    /// The calls that have killed a replica, until the operator sees to them.
    pub(super) deadly: BTreeSet<(NodeId, ParticipantSeq)>,
    /// How many processes have ended while their stores counted an attempt at a call.
    pub(super) deaths: BTreeMap<(NodeId, CallId), usize>,
    /// The calls that the operator has tried to fail.
    pub(super) vetoed: BTreeSet<CallId>,
    pub(super) failed_by_veto: Vec<FailedByVeto>,
    pub(super) coverage: Coverage,
}
