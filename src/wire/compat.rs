//! Paths that released programs use. Unit tests are built without them, so our own code cannot.

pub use crate::wire::address_validation as proof;
pub use crate::wire::anti_replay as fresh;
pub use crate::wire::bootstrap as genesis;
pub use crate::wire::epoch_change as change;
pub use crate::wire::features as speaks;
pub use crate::wire::status as state;
