//! Paths that released programs use. Unit tests are built without them, so our own code cannot.
#![expect(missing_docs, reason = "hidden from the documentation")]

pub use crate::wire::address_validation as proof;
pub use crate::wire::anti_replay as fresh;
pub use crate::wire::bootstrap as genesis;
pub use crate::wire::epoch_change as change;
pub use crate::wire::features::Features as Speaks;
pub use crate::wire::status as state;

pub mod participants {
    pub use crate::types::Participants;
}

pub mod speaks {
    pub use crate::wire::features::{Features as Speaks, *};
}
