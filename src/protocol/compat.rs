//! Paths that released programs use. Unit tests are built without them, so our own code cannot.
#![expect(missing_docs, reason = "hidden from the documentation")]

use ordain_wire::frame::{EntryView, Tail};

use crate::failure_detector::deadline_misses::FrameArrival;
use crate::log::frame_ring::FrameMeta;
use crate::log::stream::Next;
use crate::replica::{Now, Outbox, Request, Submission};
pub use crate::replication::acks;
pub use crate::transport::peer_addresses as addresses;

pub mod bound {
    pub use crate::failure_detector::timeout::{BoundTerms as Parts, *};
    pub use crate::failure_detector::{histogram, quantile};
}

pub use ordain_types::*;

pub use crate::configuration as config;
pub use crate::log::stream;
pub use crate::replication::blocked as merge;

pub mod genesis {
    pub use crate::membership::bootstrap::{ASK_EVERY, Bootstrap as Genesis, PLEDGE_TTL};
}

pub mod hlc {
    pub use crate::replication::hlc::{Hlc, PeerClocks as Pace};
}

pub mod inflight {
    pub use crate::requests::in_flight::{AnswerState as Told, InFlight as Inflight, *};
}

pub mod case2 {
    pub use crate::failure_detector::deadline_misses::{DeadlineMisses as Case2, FrameArrival as Came, *};
}

pub mod store {
    pub use crate::log::frame_ring::{FRAME_BYTES_MIN, FrameMeta as Held, FrameRing as Store};
}

pub mod fresh {
    pub use crate::transport::anti_replay::{
        AntiReplay as Freshness, INCARNATIONS_MAX as LIVES, PROOF_TTL as LAPSE, *,
    };
}

pub mod path {
    pub use crate::transport::path_mtu::{
        BASE_MTU as LEAST, CHECK_INTERVAL as CHECK, MISSES_MAX as MISSES, PROBES_MAX as SIZES, PathMtu as Path,
        RAISE_INTERVAL as RAISE, Round, TRIES_MAX as TRIES,
    };
}

pub mod machine {
    pub use crate::interface::counters;
    pub use crate::mutations;
    pub use crate::replica::{Replica as Core, SnapshotReason as GaveUp, *};
}

pub mod plant {
    pub use crate::mutations::{Mutation as Plant, RemovedRule as Fault, *};
}

pub mod epoch {
    pub use crate::epoch_change::*;
    pub use crate::replica::Waited;
}

#[doc(hidden)]
impl config::Configuration {
    #[must_use]
    pub fn vacant_places(&self) -> u8 {
        self.vacant().bits()
    }
}

#[doc(hidden)]
impl stream::Stream {
    #[must_use]
    pub fn pull_tries(&self) -> u32 {
        self.repair.tries()
    }

    pub fn pulled(&mut self, to: FrameNo, now: LocalTime, eta: Span) {
        self.repair.on_pull_sent(to, now, eta);
    }
}

#[doc(hidden)]
impl<W: Copy> machine::Core<W> {
    #[must_use]
    pub fn is_taking(&self) -> bool {
        self.awaits_first_snapshot()
    }

    pub fn request(&mut self, now: Now, request: &Request<'_>, waiter: W, out: &mut impl Outbox<W>) {
        self.submit(now, &Submission::new(*request, None, &[]), Tail::new(&[], 0), waiter, out);
    }

    #[must_use]
    pub fn heard_by(&self, server: ServerId) -> LocalTime {
        self.last_heard_by(server).max(self.state.failure_detector.since())
    }
}

#[doc(hidden)]
impl<A: Copy + Eq> addresses::Addresses<A> {
    pub fn came(
        &mut self,
        from: A,
        sender: (ServerId, Incarnation, Timestamp),
        is_newest: bool,
        now: LocalTime,
    ) -> Option<A> {
        self.on_datagram(from, sender, is_newest, now)
    }
}

ordain_types::released_methods! {
    impl stream::Stream {
        fn fin(self: &Self) -> Option<FrameNo> = final_cut;
        fn is_lacking(self: &Self) -> bool = is_missing_next_frame;
        fn head_came(self: &Self) -> Option<FrameArrival> = head_arrival;
        fn head_place(self: &Self) -> Option<(FrameMeta, usize)> = head_position;
        fn unforeseen(self: &Self) -> (FrameNo, usize) = first_unpredicted;
        fn next_unforeseen(self: &Self) -> Next = next_unpredicted;
        fn unforeseen_entry(self: &Self) -> Option<(EntryView<'_>, (FrameNo, usize))> = unpredicted_entry;
        fn foresee(self: &mut Self, to: (FrameNo, usize)) = mark_predicted;
        fn forget_foreseen(self: &mut Self) = clear_predictions;
        fn put_off(self: &mut Self, now: LocalTime, wait: Span) = postpone_pull;
        fn told(self: &Self) -> ordain_wire::snapshot::StreamRow = snapshot_row;
    }
    impl store::Held {
        const fn came(self: &Self) -> FrameArrival = arrival;
    }
    impl hlc::Pace {
        fn heard(
            self: &mut Self, from: ServerId, sent: Option<Timestamp>, received: LocalTime, servers: usize,
        ) = on_datagram;
    }
    impl path::Path {
        fn met(self: &mut Self, now: LocalTime) = on_new_incarnation;
        fn came(self: &mut Self, nonce: u64, bytes: usize, now: LocalTime) -> bool = on_probe_reply;
    }
}
