//! Paths that released programs use. Unit tests are built without them, so our own code cannot.
#![expect(missing_docs, reason = "hidden from the documentation")]

use ordain_types::{Incarnation, Look, Reading, ServerId, Timestamp};
use ordain_wire::clock::{DelayRequest, FollowUp, Sync};

use crate::ClockStatus;
pub use crate::fault_injection as hook;

pub mod plant {
    pub use crate::mutations::{Mutation as Plant, OmittedTerm as Fault, *};
}

pub mod beside {
    pub use crate::other_clocks::{ForeignClock as Beside, *};
}

ordain_types::released_methods! {
    impl crate::Clock {
        fn ask(self: &mut Self, now: Reading, server: ServerId) -> DelayRequest = build_request;
        fn left(self: &mut Self, server: ServerId, request: DelayRequest, left: Reading) = on_transmitted;
        fn take(
            self: &mut Self, now: Reading, from: ServerId, inc: Incarnation, sync: &Sync, received: Reading,
        ) = on_reply;
        fn answer(
            self: &mut Self, now: Reading, from: ServerId, inc: Incarnation, request: DelayRequest, received: Reading,
        ) -> Option<Sync> = build_reply;
        fn follow_up(self: &mut Self, now: Reading, from: ServerId, inc: Incarnation, got: &FollowUp) = on_follow_up;
        fn heard(
            self: &mut Self, now: Reading, from: ServerId, inc: Incarnation, sent: Option<Timestamp>,
        ) = on_datagram;
        fn cluster(self: &Self, here: Reading) -> Option<Timestamp> = cluster_time;
        fn safe(self: &Self, here: Reading) -> Option<Timestamp> = lower_bound;
        fn apart(self: &Self, now: Reading, server: ServerId) -> Option<(i64, i64)> = offset_bounds;
        fn standing(self: &Self, now: Reading) -> ClockStatus = status;
    }
    impl beside::Beside {
        fn date(self: &Self, stamp: Timestamp) -> Option<(Reading, Reading)> = reading_bounds;
        fn look(self: &mut Self, sample: &Look) = add_sample;
        fn looked(self: &Self) -> Option<Reading> = last_sampled;
        fn set(self: &Self) -> u64 = steps;
        fn shows(self: &Self, own: Reading) -> Timestamp = time_at;
    }
}
