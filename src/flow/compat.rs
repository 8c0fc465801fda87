//! Methods that released programs use. Unit tests are built without them, so our own code cannot.

use ordain_types::{LocalTime, Principal, Span};

use crate::shares::{Asker, Share};

ordain_types::released_methods! {
    impl crate::Control {
        fn enter_always(self: &mut Self, now: LocalTime, principal: Principal) -> Share = force_admit;
        fn leave(self: &mut Self, share: Share) = complete;
        fn delivered(self: &mut Self, now: LocalTime, age: Span, count: u32) = on_delivered;
        fn excuse(self: &mut Self, now: LocalTime) = ignore_earlier_lag;
        fn waited(self: &mut Self, wait: Span) = record_wait;
        fn took(self: &mut Self, busy: Span, count: u32) = record_cost;
        fn stated(self: &Self) -> u16 = advertised_lag;
        fn grant(self: &Self, share: Share) -> u16 = credit;
        fn grant_of(self: &Self, principal: Principal) -> u16 = credit_of;
        const fn brakes(self: &Self) -> bool = is_braking;
        fn largest(self: &Self, found: &mut [Asker]) -> usize = busiest;
        fn name(self: &mut Self, now: LocalTime, principal: Principal, name: &[u8]) = record_name;
    }
}
