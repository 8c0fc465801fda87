//! Paths that released programs use. Unit tests are built without them, so our own code cannot.
#![expect(missing_docs, reason = "hidden from the documentation")]

pub use crate::wire::features::Features as Speaks;
pub use crate::wire::{
    address_validation as proof, anti_replay as fresh, bootstrap as genesis, epoch_change as change, status as state,
};

crate::types::macros::released_modules! {
    participants = types { Participants }
    speaks = wire::features { Features as Speaks, * }
}
