//! Paths that released programs use. Unit tests are built without them, so our own code cannot.
#![expect(missing_docs, reason = "hidden from the documentation")]

pub use crate::protocol::replication::acks;
pub use crate::protocol::transport::peer_addresses as addresses;

pub mod bound {
    pub use crate::protocol::failure_detector::histogram;
    pub use crate::protocol::failure_detector::quantile;
    pub use crate::protocol::failure_detector::timeout::{BoundTerms as Parts, *};
}

pub use crate::protocol::configuration as config;
pub use crate::protocol::log::stream;
pub use crate::protocol::replication::blocked as merge;
pub use crate::types::*;

pub mod genesis {
    pub use crate::protocol::membership::bootstrap::{ASK_EVERY, Bootstrap as Genesis, PLEDGE_TTL};
}

pub mod hlc {
    pub use crate::protocol::replication::hlc::{Hlc, PeerClocks as Pace};
}

pub mod inflight {
    pub use crate::protocol::requests::in_flight::{AnswerState as Told, InFlight as Inflight, *};
}

pub mod case2 {
    pub use crate::protocol::failure_detector::deadline_misses::{DeadlineMisses as Case2, FrameArrival as Came, *};
}

pub mod store {
    pub use crate::protocol::log::frame_ring::{FRAME_BYTES_MIN, FrameMeta as Held, FrameRing as Store};
}

pub mod fresh {
    pub use crate::protocol::transport::anti_replay::{
        AntiReplay as Freshness, INCARNATIONS_MAX as LIVES, PROOF_TTL as LAPSE, *,
    };
}

pub mod path {
    pub use crate::protocol::transport::path_mtu::{
        BASE_MTU as LEAST, CHECK_INTERVAL as CHECK, MISSES_MAX as MISSES, PROBES_MAX as SIZES, PathMtu as Path,
        RAISE_INTERVAL as RAISE, Round, TRIES_MAX as TRIES,
    };
}

pub mod machine {
    pub use crate::protocol::replica::*;
    pub use crate::protocol::replica::{Replica as Core, SnapshotReason as GaveUp};
}

pub mod plant {
    pub use crate::protocol::replica::mutations::{Mutation as Plant, RemovedRule as Fault, *};
}

pub mod epoch {
    pub use crate::protocol::epoch_change::*;
    pub use crate::protocol::replica::Waited;
}
